//! Errors, by operation.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_types::{Index, Offset, PartitionId, Term};

/// The kind of damage if a read fails with a [disk failure](FileError::is_disk_failure).
pub(crate) const UNREADABLE: &str = "the disk cannot read the file";

/// A file operation failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
pub struct FileError {
    /// The operation.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The operating system's error.
    pub source: Arc<io::Error>,
}

impl FileError {
    pub(crate) fn new(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self { action, path: path.to_path_buf(), source: Arc::new(source) }
    }

    /// The kind of the operating system's error.
    #[must_use]
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// Whether the disk itself has failed, so that another attempt usually fails too.
    #[must_use]
    pub fn is_disk_failure(&self) -> bool {
        varve_env::disk::is_disk_failure(&self.source)
    }

    /// Whether the disk had no space for the operation.
    pub(crate) fn is_no_space(&self) -> bool {
        matches!(self.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// An operation on a data directory or on a whole partition failed: opening, creating, removing or saving a file.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory is open in another process, or by another handle in this process.
    #[error("data directory {} is in use by another process: stop that process, or choose another directory", dir.display())]
    Locked {
        /// The data directory.
        dir: PathBuf,
    },
    /// The partition does not exist.
    #[error("partition {id} does not exist in this data directory")]
    NoSuchPartition {
        /// The partition.
        id: PartitionId,
    },
    /// The partition already exists.
    #[error("partition {id} already exists: open it instead")]
    PartitionExists {
        /// The partition.
        id: PartitionId,
    },
    /// The partition is already open. Clone the existing handle instead.
    #[error("partition {id} is already open: clone the existing handle")]
    PartitionOpen {
        /// The partition.
        id: PartitionId,
    },
    /// A setting is out of range.
    #[error("setting {name} is {found}: it must be {expected}")]
    Setting {
        /// The setting's name.
        name: &'static str,
        /// Its value.
        found: u64,
        /// The valid values.
        expected: &'static str,
    },
    /// A necessary file is missing or damaged. Without it, this node could vote twice or lose acknowledged records.
    #[error(
        "cannot use {}: {reason}; restore it, or give this node an empty data directory and a new identity",
        path.display()
    )]
    DamagedFile {
        /// The file, or the directory that lacks files.
        path: PathBuf,
        /// The kind of damage.
        reason: &'static str,
    },
    /// The log of a partition is damaged. None of its entries were changed.
    #[error("the log is damaged: {0}")]
    Damaged(Damage),
    /// A newer version wrote this file.
    #[error("{} was written by a newer version (format {found}): upgrade to open it", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The unknown format version or frame kind.
        found: u32,
    },
    /// A new partition would use too much of the reserve of the disk. Retry after space was freed.
    #[error("the disk is too full for a new partition: free some space")]
    DiskFull,
    /// The storage has stopped or was closed.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
}

/// Why a log accepts no more writes until it is opened again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// A write or a sync failed, so the content of the disk is unknown.
    #[error("a write failed, and the content of the disk is unknown until the log is opened again: {0}")]
    Failed(Arc<str>),
    /// A write failed because even the reserve of the disk is used up. No durable entry is lost.
    #[error("the disk is full, including its reserve ({0}): free space on it, and start again")]
    DiskFull(Arc<str>),
    /// The log was closed.
    #[error("it was closed")]
    Closed,
}

impl StopReason {
    /// Whether a write or a sync has failed.
    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::DiskFull(_))
    }
}

/// Entries were not appended, or not made durable. Also the error of saving a vote.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The log has stopped. Earlier entries may be durable or not.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// The entries would use too much of the reserve of the disk. Retry after space was freed.
    #[error("disk is full: free some space, and appends resume by themselves")]
    DiskFull,
    /// Too many votes are queued. Retry after some are saved.
    #[error("too many votes are queued: wait until earlier ones are saved")]
    QueueFull,
    /// The entry does not follow the last one.
    #[error("entry {found} does not follow the log's last entry: {expected} is next")]
    NotContiguous {
        /// The index of the next entry.
        expected: Index,
        /// The index of the rejected entry.
        found: Index,
    },
    /// The entry's term is lower than that of the entry before it.
    #[error("term {found} at entry {index} is below term {last} before it")]
    TermDecreased {
        /// The entry.
        index: Index,
        /// The term of the entry before it.
        last: Term,
        /// Its term.
        found: Term,
    },
    /// The entry is too large.
    #[error("entry {index} has {found} bytes: the limit is {limit}")]
    TooLarge {
        /// The entry.
        index: Index,
        /// Size of its body in bytes.
        found: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// The body does not match the entry's kind.
    #[error("entry {index} is malformed: {reason}")]
    Malformed {
        /// The entry.
        index: Index,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The log is being truncated or reset. Append after that has finished.
    #[error("log is being truncated: append after that has finished")]
    Truncating,
}

/// A truncation or a reset failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TruncateError {
    /// The log has stopped.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// The truncation would remove committed entries.
    #[error("cannot {}: entries up to {committed} are committed", truncation(*last_kept))]
    Committed {
        /// The requested last entry.
        last_kept: Option<Index>,
        /// The last committed entry.
        committed: Index,
    },
    /// The requested last entry is not in the log.
    #[error("cannot {}: the log starts at entry {first}, and the next entry is {next}", truncation(*last_kept))]
    OutOfRange {
        /// The requested last entry.
        last_kept: Option<Index>,
        /// The first entry of the log.
        first: Index,
        /// The index of the next entry.
        next: Index,
    },
    /// Another truncation or reset is in progress.
    #[error("log is already being truncated: wait until that has finished")]
    Truncating,
    /// The entries that must be read for the change are damaged.
    #[error("log is damaged: {0}")]
    Damaged(Damage),
    /// A file operation failed. The log is unchanged.
    #[error(transparent)]
    File(#[from] FileError),
}

/// The requested truncation, in words.
fn truncation(last_kept: Option<Index>) -> String {
    match last_kept {
        Some(last_kept) => format!("remove the entries after {last_kept}"),
        None => "remove all entries".to_owned(),
    }
}

/// A read failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The records at this offset are before the start of the tail: they were deleted, or are in the archive.
    #[error("offset is not in the tail, which starts at offset {tail_start}")]
    Trimmed {
        /// The first offset that can be read from this log.
        tail_start: Offset,
    },
    /// The entry was deleted.
    #[error("entry is purged: the log starts at entry {first_index}")]
    Purged {
        /// The first entry that is kept.
        first_index: Index,
    },
    /// The data does not match its checksum.
    #[error("data is damaged: {0}")]
    Damaged(Damage),
    /// The log has stopped after a failed write, and the requested data may not be durable.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
}

impl From<Damage> for ReadError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

/// An operation on the archive of a partition failed. The log is not affected.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// This replica does not have the file.
    #[error("this replica lacks the archive file from offset {start} up to {end}")]
    Missing {
        /// The first offset of the file's range.
        start: Offset,
        /// The offset after that range.
        end: Offset,
    },
    /// The file does not match its checksums, or the disk cannot read it.
    #[error("an archive file is damaged: {0}")]
    Damaged(Damage),
    /// The disk has no space for the file. Retry after space was freed.
    #[error("the disk is too full for an archive file: free some space")]
    DiskFull,
    /// A file operation failed.
    #[error(transparent)]
    File(FileError),
    /// The log was closed.
    #[error("the log was closed")]
    Closed,
}

impl From<FileError> for ArchiveError {
    fn from(error: FileError) -> Self {
        if error.is_no_space() { Self::DiskFull } else { Self::File(error) }
    }
}

/// Damaged data: bytes on disk that were durable and no longer match their checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// Position in the file, in bytes.
    pub position: u64,
    /// The first entry that cannot be read.
    pub first_index: Index,
    /// The last entry that cannot be read; `None` if it is unknown. Less than `first_index` if the file has no entries,
    /// like an archive file.
    pub last_index: Option<Index>,
    /// The kind of damage.
    pub reason: &'static str,
}

impl Damage {
    /// Damage of a file that contains no entries of the log.
    pub(crate) fn without_entries(file: PathBuf, position: u64, reason: &'static str) -> Self {
        Self { file, position, first_index: Index::new(1), last_index: Some(Index::new(0)), reason }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at position {}: {}", self.file.display(), self.position, self.reason)?;
        match self.last_index {
            Some(last) if last < self.first_index => Ok(()),
            Some(last) if last != self.first_index => write!(f, " (entries {} to {last})", self.first_index),
            Some(_) => write!(f, " (entry {})", self.first_index),
            None => write!(f, " (entries from {})", self.first_index),
        }
    }
}
