//! The storage engine: segments, frames, indexes, checkpoints and recovery of partition logs.
//!
//! A [`Storage`] is an open data directory. It owns the directory's lock, the writer threads, and the resources that
//! its partitions share. A [`PartitionLog`] is one log in it, which is the Raft log and the data log at the same time:
//! each entry is written once. An append returns when the entries can be read by index, and calls back when they are
//! durable. Damage is detected by checksums and never served. A [`ReadOnlyStorage`] is a data directory that is not in
//! use. `docs/disk-format.md` describes the bytes on disk.
//!
//! A compacted partition also has an [`Archive`] of immutable files with its older records. Its log is then only the
//! tail of the partition. `varve-archive` defines the files, and this crate stores them.
//!
//! This crate must not depend on Raft or the network. The log's owner interprets memberships and commands, and decides
//! what is committed. Files, threads and randomness come from `varve-env`.
//!
//! Start reading at `examples/embedded.rs` and [`PartitionLog`]; inside, at `frame` (the format), `scan` (recovery) and
//! `log::append` (writes).

mod archive_file;
mod archive_scan;
mod atomic_file;
mod chain;
mod checkpoint;
mod config;
mod entry;
mod error;
mod frame;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod log;
mod lru;
mod open_logs;
mod pool;
mod producers;
mod read_only;
mod removal;
mod scan;
mod segment;
mod segment_file;
mod segment_header;
mod shared;
mod space;
mod sparse_index;
mod storage;
mod tail_cache;
mod transactions;
mod verify;
mod votes;
mod window;
mod write_buffer;
mod writer_queue;

pub use archive_scan::ArchivePart;
pub use checkpoint::{EndState, StoredMembership};
pub use config::{
    BODY_BYTES_MAX, PartitionConfig, Retention, SEGMENT_AGE_PARTS, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    StorageConfig, TransactionLimits, WRITERS_MAX,
};
pub use entry::{Entry, EntryKind, LogId};
pub use error::{
    AppendError, ArchiveError, Damage, FileError, OpenError, ReadError, StopReason, TruncateError,
};
pub use log::{AppendDone, Appended, Archive, NewFile, PartitionLog, SegmentInfo, TruncateDone};
pub use producers::{EndedTransaction, ProducerCheck, ProducerStatus, ProducerTable};
pub use read_only::ReadOnlyStorage;
pub use storage::{QUARANTINED_MAX, Storage, list_files, nested_data_dirs};
pub use transactions::{OpenTransaction, Transactions, gap_marker};
pub use varve_archive::{BoundedRead, Place, StoredBatch, TimestampedOffset};
pub use verify::{Finding, Severity, Summary, verify};
pub use votes::{Vote, VoteDone, VoteStore};
