//! Settings and fixed limits.

use crate::transactions::{ABORTED_MAX, OPEN_MAX};

/// Minimum size of a segment in bytes, including header and checkpoint. Small segments are useful in tests.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// Maximum size of a segment in bytes. A start after a crash reads the whole last segment.
pub const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of an entry's body in bytes. A batch has at most 8 MiB; memberships and commands are much smaller.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of writer threads.
pub const WRITERS_MAX: usize = 64;

/// The append times in a segment differ by at most this fraction of [`Retention::age_ms`] (1/n).
pub const SEGMENT_AGE_PARTS: i64 = 4;
/// Shortest age in milliseconds at which a segment is completed, because each new one costs several syncs.
const SEGMENT_AGE_MIN_MS: i64 = 60_000;

/// Settings of a [`Storage`](crate::Storage), shared by all its partitions.
#[derive(Clone, Debug)]
pub struct StorageConfig {
    /// Number of threads that write and sync, 1 to [`WRITERS_MAX`]. Each partition is assigned to one of them.
    pub writers: usize,
    /// Bytes of deleted segments that are kept for reuse. Overwriting allocated blocks halves the cost of a sync.
    pub pool_bytes_max: u64,
    /// Maximum number of segments that are kept open for reads. Half as many archive files are kept open too.
    pub read_files_max: usize,
    /// Maximum number of files that all writers together keep open, at least two for each writer. Further partitions
    /// are written too, but their files are opened for each write.
    pub write_files_max: usize,
    /// The disk counts as full when no more than this many bytes are free, or 5 % of the disk if that is less. Batches
    /// that a leader has accepted and archive files may use half of this reserve, and commands and new partitions three
    /// quarters. The rest is for votes, trims and the controller. If a write of a log finds no space, the storage stops
    /// ([`StopReason`](crate::StopReason)).
    pub reserve_bytes: u64,
    /// Limits of the transactions in each partition.
    pub transactions: TransactionLimits,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            writers: 4,
            pool_bytes_max: 512 * 1024 * 1024,
            read_files_max: 256,
            write_files_max: 4096,
            reserve_bytes: 64 * 1024 * 1024,
            transactions: TransactionLimits::default(),
        }
    }
}

/// Limits of the transactions in a partition. Only its leader checks them, so the replicas may have different ones. The
/// defaults of the two maximums are also the highest valid values: they keep a checkpoint within one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionLimits {
    /// Maximum number of open transactions.
    pub open_max: usize,
    /// Maximum number of aborted transactions in the tail, if all open ones were aborted.
    pub aborted_max: usize,
    /// From this number of aborted transactions on, the oldest records should move to the archive. 1 to `aborted_max`.
    pub archive_threshold: usize,
}

impl Default for TransactionLimits {
    fn default() -> Self {
        Self { open_max: OPEN_MAX, aborted_max: ABORTED_MAX, archive_threshold: ABORTED_MAX / 4 }
    }
}

/// Settings of one partition.
#[derive(Clone, Debug)]
pub struct PartitionConfig {
    /// Size in bytes at which a new segment begins, [`SEGMENT_BYTES_MIN`] to [`SEGMENT_BYTES_MAX`]. A larger entry gets
    /// its own segment. A segment is larger if its checkpoint, with the state of the producers, takes more than half of
    /// this size.
    pub segment_bytes: u64,
    /// Maximum bytes of the newest entries in the cache, for consumers at the end of the log. Uncommitted entries may
    /// take four times as many.
    pub tail_cache_bytes: usize,
    /// Maximum number of idempotent producers whose state is kept. Beyond it, the least recently active one expires.
    /// All replicas of a partition must use the same value.
    pub producers_max: usize,
}

impl Default for PartitionConfig {
    fn default() -> Self {
        Self { segment_bytes: 128 * 1024 * 1024, tail_cache_bytes: 4 * 1024 * 1024, producers_max: 10_000 }
    }
}

/// How much of a log is kept. Whole segments are deleted, the oldest first, as soon as one of the fields allows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Minimum size on disk in bytes: the oldest segment is only deleted if the others are at least this large, as with
    /// Kafka's `retention.bytes`.
    pub bytes: Option<u64>,
    /// Maximum age in milliseconds since the append time of a segment's last entry.
    pub age_ms: Option<i64>,
}

impl Retention {
    /// The maximum difference between the append times in a segment, in milliseconds; `None` if there is no limit.
    pub(crate) fn segment_age_max_ms(self) -> Option<i64> {
        self.age_ms.map(|age_ms| (age_ms / SEGMENT_AGE_PARTS).max(SEGMENT_AGE_MIN_MS))
    }
}
