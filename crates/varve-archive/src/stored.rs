//! The results of reads and searches, which are the same for the archive and the tail.

use varve_types::{Batch, Offset, Term, Timestamp};

/// A batch of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatch {
    /// The term of the leader that appended it.
    pub term: Term,
    /// When the leader appended it.
    pub append_time: Timestamp,
    /// The batch, with its final base offset.
    pub batch: Batch,
}

/// The result of a read that never exceeds its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BoundedRead {
    /// Whole batches in order; none at the end of the log.
    Batches(Vec<StoredBatch>),
    /// The first batch alone exceeds the limit, and was not read. The caller can reserve memory for it, and read again.
    TooLarge {
        /// The size of the batch.
        bytes: usize,
        /// When the leader appended it.
        append_time: Timestamp,
    },
}

impl BoundedRead {
    /// The result at the end of the log.
    pub const EMPTY: Self = Self::Batches(Vec::new());

    /// Applies a limit to batches of which only the first may exceed it.
    #[must_use]
    pub fn of(batches: Vec<StoredBatch>, max_bytes: usize) -> Self {
        match batches.first() {
            Some(first) if first.batch.size_bytes() > max_bytes => {
                Self::TooLarge { bytes: first.batch.size_bytes(), append_time: first.append_time }
            }
            _ => Self::Batches(batches),
        }
    }
}

/// A record that was found by its create time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The record's offset.
    pub offset: Offset,
    /// The record's create time.
    pub create_time: Timestamp,
    /// The term of the leader that appended it.
    pub term: Term,
}
