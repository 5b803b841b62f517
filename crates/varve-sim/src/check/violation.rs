//! The guarantees that a history can violate.

use thiserror::Error;
use varve_types::Offset;

/// A violated guarantee. Operations are identified by their numbers in the history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum Violation {
    /// An acknowledged append is not at its offset.
    #[error("append {op} was acknowledged at offset {offset}, where the log holds {found:?}")]
    Lost {
        /// The append.
        op: u64,
        /// The acknowledged offset.
        offset: Offset,
        /// The value at that offset.
        found: Option<u64>,
    },
    /// A value is in the log twice.
    #[error("value {value} is in the log at offset {first} and again at {second}")]
    Duplicated {
        /// The value.
        value: u64,
        /// The first offset.
        first: Offset,
        /// The second offset.
        second: Offset,
    },
    /// The log contains a value that was never appended.
    #[error("the log holds value {value} at offset {offset}, which was never appended")]
    Phantom {
        /// The value.
        value: u64,
        /// Its offset.
        offset: Offset,
    },
    /// The log contains a rejected value.
    #[error("append {op} was rejected, but its value is in the log at offset {offset}")]
    Rejected {
        /// The append.
        op: u64,
        /// Its offset.
        offset: Offset,
    },
    /// A read returned another value than the log contains.
    #[error("read {op} saw value {value} at offset {offset}, where the log holds {found:?}")]
    WrongValue {
        /// The read.
        op: u64,
        /// The offset.
        offset: Offset,
        /// The value read.
        value: u64,
        /// The value in the log.
        found: Option<u64>,
    },
    /// A read returned records at or above its high watermark.
    #[error("read {op} saw offset {offset} although the high watermark was {high_watermark}")]
    Uncommitted {
        /// The read.
        op: u64,
        /// The offset after the last record.
        offset: Offset,
        /// The high watermark in the response.
        high_watermark: Offset,
    },
    /// A high watermark is beyond the end of the final log.
    #[error("read {op} saw the high watermark at {high_watermark}, but the log ends at {end}")]
    BeyondEnd {
        /// The read.
        op: u64,
        /// The high watermark in the response.
        high_watermark: Offset,
        /// The offset after the last record of the log.
        end: Offset,
    },
    /// A session skipped or repeated records.
    #[error(
        "read {op} of session {session} starts at offset {found}, but the previous one ended at {expected}"
    )]
    NotContiguous {
        /// The read.
        op: u64,
        /// Its session.
        session: u64,
        /// The expected offset.
        expected: Offset,
        /// The actual offset.
        found: Offset,
    },
    /// The high watermark decreased in a session.
    #[error("read {op} of session {session} saw the high watermark decrease from {before} to {found}")]
    HighWatermarkDecreased {
        /// The read.
        op: u64,
        /// Its session.
        session: u64,
        /// The previous high watermark.
        before: Offset,
        /// The high watermark in the response.
        found: Offset,
    },
    /// The log has two operations in the wrong order: the later one had ended before the earlier one started.
    #[error("operation {op} is later in the log than operation {earlier}, but ended before that one started")]
    NotLinearizable {
        /// The operation that ended too early.
        op: u64,
        /// The operation that is earlier in the log.
        earlier: u64,
    },
    /// Two acknowledgements have the same offset.
    #[error("appends {first} and {second} were both acknowledged at offset {offset}")]
    SameOffset {
        /// The first append.
        first: u64,
        /// The second append.
        second: u64,
        /// The offset.
        offset: Offset,
    },
    /// A read has passed a record that compaction cannot have removed.
    #[error("read {op} lacks the record at offset {offset}")]
    Missing {
        /// The read.
        op: u64,
        /// The offset.
        offset: Offset,
    },
    /// A compacted log lacks the newest record of a key.
    #[error("the log lacks the newest record of key {key}, at offset {offset}")]
    NewestRemoved {
        /// The key.
        key: u64,
        /// The offset of the record.
        offset: Offset,
    },
    /// A deletion has expired, but an older record of its key is still in the log.
    #[error("key {key} is removed at offset {offset}, but the log holds its older record at offset {older}")]
    DeletionUndone {
        /// The key.
        key: u64,
        /// The offset of the newest known record of the key.
        offset: Offset,
        /// The offset of the older record.
        older: Offset,
    },
    /// A compacted log has more offsets than appends can have taken.
    #[error("no append can have had the offset {offset}")]
    NeverAppended {
        /// The first offset for which no append is left.
        offset: Offset,
    },
    /// A copy lacks records that were acknowledged before it began, or is longer than its source.
    #[error("the copy ends at offset {end}, not between {min} and {max}")]
    CopyEnd {
        /// The offset after the last record of the copy.
        end: Offset,
        /// The offset after the last record that was acknowledged before the copy began.
        min: Offset,
        /// The offset after the last record of the source.
        max: Offset,
    },
    /// A copy has another record than its source.
    #[error("the copy holds {found:?} at offset {offset}, where its source holds {expected:?}")]
    CopyDiffers {
        /// The offset.
        offset: Offset,
        /// The value in the copy.
        found: Option<u64>,
        /// The value in the source.
        expected: Option<u64>,
    },
}
