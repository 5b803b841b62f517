//! Limits that servers and clients share.

use std::time::Duration;

/// The maximum size of an encoded batch, including its header: 8 MiB. [`Limits`] cannot raise it, because
/// [`Batch::decode`] checks it too. Readers can choose the size of their buffers by it.
///
/// [`Batch::decode`]: crate::Batch::decode
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum number of records in a batch. [`Limits`] cannot raise it.
pub const RECORDS_MAX: u32 = 1_000_000;

/// The default maximum size of a record: its key, value and encoded headers together. Exactly 1 MiB, so that a value of
/// 1 MiB is accepted.
pub const RECORD_BYTES_MAX: usize = 1024 * 1024;

/// The maximum number of headers of a record. [`Limits`] cannot raise it. An empty header has 2 bytes in a batch, but
/// more than 50 in memory once it is decoded.
pub const RECORD_HEADERS_MAX: usize = 16 * 1024;

/// The greatest value that a topic can set as the maximum size of a record: 8188 KiB. This is the maximum size of a
/// batch, less 4 KiB for the batch header and the encoding of the record.
pub const RECORD_BYTES_SETTING_MAX: usize = BATCH_BYTES_MAX - 4096;

/// The default maximum size of a batch's decompressed records: 64 MiB, eight times the maximum size of a batch.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The default maximum compression ratio. Repetitive logs reach several hundred with zstd, and deflate cannot exceed
/// 1,032. A decompression bomb made of zstd's run-length blocks reaches 30,000.
pub const RATIO_MAX: usize = 1_000;

/// The compression ratio is not limited up to this decompressed size, by default: 1 MiB. A single record of zeros has a
/// ratio of thousands, but is harmless.
pub const RATIO_EXEMPT_BYTES: usize = 1024 * 1024;

/// Maximum length of a producer's name in bytes.
pub const PRODUCER_NAME_BYTES_MAX: usize = 249;

/// The number of batches that a partition remembers of each idempotent producer, to detect duplicates. As in Kafka.
///
/// A producer whose oldest unacknowledged batch is number n must not send batch n + 5 yet, even if those in between are
/// acknowledged: the partition would no longer recognise a retry of batch n.
pub const PRODUCER_BATCHES_MAX: usize = 5;

/// Shortest session timeout of a member of a consumer group.
pub const GROUP_SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Longest session timeout of a member of a consumer group.
pub const GROUP_SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);

/// The limits that [`Batch::validate`](crate::Batch::validate) and [`Batch::records`](crate::Batch::records) enforce.
///
/// Decompression never returns more than [`Limits::decompressed_bytes_allowed`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of the encoded batch. [`BATCH_BYTES_MAX`] by default and at most.
    pub batch_bytes_max: usize,
    /// The maximum number of records. [`RECORDS_MAX`] by default and at most.
    pub records_max: u32,
    /// The maximum size of a record's key, value and encoded headers together. [`RECORD_BYTES_MAX`] by default.
    pub record_bytes_max: usize,
    /// The maximum size of all decompressed records. [`DECOMPRESSED_BYTES_MAX`] by default.
    pub decompressed_bytes_max: usize,
    /// The maximum compression ratio. [`RATIO_MAX`] by default.
    pub ratio_max: usize,
    /// Up to this decompressed size, `ratio_max` does not apply. [`RATIO_EXEMPT_BYTES`] by default.
    pub ratio_exempt_bytes: usize,
    /// Whether each record needs a key, as in a compacted topic. An empty key is a key. Not by default.
    pub requires_key: bool,
}

impl Limits {
    /// The maximum decompressed size of `compressed_bytes` bytes: the lesser of the limits by size and by ratio.
    pub fn decompressed_bytes_allowed(&self, compressed_bytes: usize) -> usize {
        let by_ratio = compressed_bytes.saturating_mul(self.ratio_max).max(self.ratio_exempt_bytes);
        by_ratio.min(self.decompressed_bytes_max)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_bytes_max: BATCH_BYTES_MAX,
            records_max: RECORDS_MAX,
            record_bytes_max: RECORD_BYTES_MAX,
            decompressed_bytes_max: DECOMPRESSED_BYTES_MAX,
            ratio_max: RATIO_MAX,
            ratio_exempt_bytes: RATIO_EXEMPT_BYTES,
            requires_key: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_the_lesser_of_size_and_ratio() {
        let limits = Limits::default();
        assert_eq!(limits.decompressed_bytes_allowed(10), RATIO_EXEMPT_BYTES);
        assert_eq!(limits.decompressed_bytes_allowed(10 * 1024), 10 * 1024 * RATIO_MAX);
        assert_eq!(limits.decompressed_bytes_allowed(usize::MAX), DECOMPRESSED_BYTES_MAX);
    }
}
