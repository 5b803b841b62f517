//! Errors of replicas, by operation.

use crate::CacheMiss;
use std::path::PathBuf;
use thiserror::Error;
use varve_archive::FormatError;
use varve_env::store::StoreError;
use varve_storage::{ArchiveError, Damage, OpenError, StopReason};
use varve_types::{BatchError, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence};

/// A replica could not be opened.
#[derive(Debug, Error)]
pub enum OpenReplicaError {
    /// The storage layer could not open or create the log.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The log's files are missing, although this node has voted in the group. A new log would assign offsets a second
    /// time.
    #[error(
        "the files of partition {id} are missing: restore its directory, unless another replica has the records"
    )]
    FilesMissing {
        /// The partition.
        id: PartitionId,
    },
    /// The replica has failed. It is opened again once all handles on it are dropped.
    #[error("the replica of partition {id} has failed and is being reopened")]
    Failed {
        /// The partition.
        id: PartitionId,
    },
    /// The controller knows that the replica is damaged. It is never opened again.
    #[error("the replica of partition {id} is damaged and is being replaced")]
    Replaced {
        /// The partition.
        id: PartitionId,
    },
    /// The log or its snapshot lacks entries that were durable here.
    #[error("partition {id} has lost durable data on this node: {reason}")]
    DataLost {
        /// The partition.
        id: PartitionId,
        /// What is missing.
        reason: String,
    },
    /// A newer version wrote the log or its snapshot.
    #[error("partition {id} was written by a newer version of the server: {reason}")]
    Unsupported {
        /// The partition.
        id: PartitionId,
        /// What this version cannot read.
        reason: String,
    },
    /// Consensus could not start.
    #[error("cannot start consensus: {0}")]
    Consensus(String),
}

impl From<Damage> for OpenReplicaError {
    fn from(damage: Damage) -> Self {
        Self::Storage(OpenError::Damaged(damage))
    }
}

impl OpenReplicaError {
    /// The damage that was found in the log, if that is the error.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        match self {
            Self::Storage(OpenError::Damaged(damage)) => Some(damage),
            _ => None,
        }
    }

    /// Whether the replica's data is lost, damaged or unreadable, so that a new copy has to replace it.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::FilesMissing { .. }
            | Self::DataLost { .. }
            | Self::Replaced { .. }
            | Self::Storage(OpenError::Damaged(_) | OpenError::DamagedFile { .. }) => true,
            Self::Storage(OpenError::File(error)) => error.is_disk_failure(),
            _ => false,
        }
    }
}

/// A batch, a trim or a command was not appended, or its outcome is unknown.
#[derive(Clone, Debug, Error)]
pub enum ProduceError {
    /// The expected offset is not the next offset.
    #[error("expected to append at offset {expected}, but the next offset is {actual}")]
    ExpectedOffsetMismatch {
        /// The offset that the caller expected.
        expected: Offset,
        /// The offset that the next record gets.
        actual: Offset,
    },
    /// A newer epoch has fenced this instance of the producer.
    #[error("producer {id} with epoch {found} is fenced: epoch {current} has taken over")]
    Fenced {
        /// The producer.
        id: ProducerId,
        /// The epoch of the batch.
        found: ProducerEpoch,
        /// The current epoch.
        current: ProducerEpoch,
    },
    /// An earlier batch of the producer is missing.
    #[error("producer {id} sent sequence {found}, but {expected} is next: an earlier batch is missing")]
    OutOfOrderSequence {
        /// The producer.
        id: ProducerId,
        /// The expected sequence.
        expected: Sequence,
        /// The sequence of the batch.
        found: Sequence,
    },
    /// The log has no state of the producer, so a sequence above 0 cannot be checked.
    #[error("producer {id} is unknown or has expired: start again with a new producer")]
    UnknownProducer {
        /// The producer.
        id: ProducerId,
    },
    /// A transactional batch belongs to no transaction that is open in the partition, or may begin there.
    #[error("the transaction of producer {id} has ended, or does not contain this partition: abort it")]
    TransactionNotOpen {
        /// The producer.
        id: ProducerId,
    },
    /// A batch does not belong to the transaction that its producer has open in the partition.
    #[error("producer {id} has another transaction open in this partition: end that first")]
    TransactionOpen {
        /// The producer.
        id: ProducerId,
    },
    /// A batch that is not transactional would raise the epoch of a producer that uses transactions.
    #[error("producer {id} has a transactional id: send the first batch of a new epoch in a transaction")]
    EpochOutsideTransaction {
        /// The producer.
        id: ProducerId,
    },
    /// The partition cannot record another transaction now.
    #[error("the partition has too many open or recently aborted transactions: try again later")]
    TooManyTransactions,
    /// Another replica leads.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The outcome is unknown: the entry may have been appended or not.
    #[error("the outcome is unknown: the write may have succeeded or not")]
    CommitUnknown,
    /// The command exceeds [`COMMAND_BYTES_MAX`](crate::COMMAND_BYTES_MAX).
    #[error("the command has {size_bytes} bytes, but at most {max_bytes} are allowed")]
    TooLarge {
        /// Its size.
        size_bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The disk is full.
    #[error("the disk is full: free some space, and appends resume by themselves")]
    DiskFull,
    /// The storage engine has stopped after a failed write. The entry may have been appended or not.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// The replica is shutting down. Nothing was appended.
    #[error("the partition is shutting down")]
    ShuttingDown,
    /// The log rejected the entry. No caller can cause this.
    #[error("the log rejected the entry: {0}")]
    Internal(String),
}

/// A change of a group was not made, or its outcome is unknown.
#[derive(Clone, Debug, Error)]
pub enum RaftGroupError {
    /// Another replica leads.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The change was rejected, and the group is unchanged.
    #[error("the group rejected the change: {reason}")]
    Refused {
        /// Why.
        reason: String,
    },
    /// The change may have been made or not.
    #[error("the outcome is unknown: read the group's members to see whether it changed")]
    Unknown,
    /// The replica has stopped.
    #[error("the replica has stopped")]
    Stopped,
}

/// A read failed.
#[derive(Clone, Debug, Error)]
pub enum ReadError {
    /// The records at this offset were deleted.
    #[error("offset {offset} was trimmed: the log starts at {log_start_offset}")]
    Trimmed {
        /// The requested offset.
        offset: Offset,
        /// The first offset that is kept.
        log_start_offset: Offset,
        /// The first offset that is not committed.
        high_watermark: Offset,
    },
    /// The offset is beyond the high watermark.
    #[error("offset {offset} is beyond the end of the log: the next record gets {high_watermark}")]
    BeyondTail {
        /// The requested offset.
        offset: Offset,
        /// The first offset that is kept.
        log_start_offset: Offset,
        /// The first offset that is not committed.
        high_watermark: Offset,
    },
    /// This replica lacks the archive file with this offset, and tries to fetch it. Another replica may have it.
    #[error("this replica has not fetched the records at offset {offset} yet: try again")]
    Missing {
        /// The first offset that cannot be read.
        offset: Offset,
    },
    /// The records are in a store, and not in the cache yet. Release what other reads need, wait in
    /// [`Partition::load`](crate::Partition::load), and repeat the read.
    #[error("the records are being loaded from the store: try again")]
    NotCached(CacheMiss),
    /// The store has not sent the records, or has sent damaged ones. The replica is intact, and the read can be repeated.
    #[error(transparent)]
    Store(StoreError),
    /// The bytes on disk fail their checksum.
    #[error("the log is damaged: {0}")]
    Damaged(Damage),
    /// The read requires the leader.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The storage engine has stopped after a failed write, and the records may not be durable.
    #[error("storage has stopped: {0}")]
    Stopped(StopReason),
    /// A file could not be read.
    #[error("cannot read {}: {reason}", file.display())]
    Io {
        /// The file.
        file: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The replica is shutting down.
    #[error("the partition is shutting down")]
    ShuttingDown,
}

/// Work on the archive of a partition has ended early. The files that it has committed remain, and the next attempt
/// continues from there.
#[derive(Debug, Error)]
pub enum ArchiveWorkError {
    /// The leader, the members or the manifest have changed, or a trim has deleted the records.
    #[error("the leader, the replicas or the files of the partition have changed meanwhile")]
    Interrupted,
    /// Background work has not begun, because other work is changing the archive. It may still be due.
    #[error("other work is changing the files of the partition")]
    Busy,
    /// This replica does not lead.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The records of a [`Mark`](crate::Mark) had no lease for a time, and some of them may be gone.
    #[error(
        "the leader has changed or a lease has expired, and compaction or a recovery may have removed records since"
    )]
    MarkLost,
    /// The manifest has [`FILES_MAX`](crate::FILES_MAX) files.
    #[error(
        "the partition has the maximum number of archive files: shorten its retention, or add partitions"
    )]
    TooManyFiles,
    /// A partition that should import records has records of its own.
    #[error("the partition already has records")]
    NotEmpty,
    /// An object store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A majority has not confirmed a new file in time.
    #[error("too few replicas have stored a new archive file: check their disks and connections")]
    NoMajority,
    /// An archive file cannot be read or written.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The records cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The tail cannot be read.
    #[error(transparent)]
    Log(#[from] varve_storage::ReadError),
    /// A new file has an invalid format.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The records of a batch cannot be decoded, or not be encoded again.
    #[error("a batch cannot be archived: {0}")]
    Batch(#[from] BatchError),
}

impl ArchiveWorkError {
    /// Whether this happens in normal operation, and needs no attention.
    #[must_use]
    pub fn is_interruption(&self) -> bool {
        matches!(
            self,
            Self::Interrupted | Self::Busy | Self::NotLeader { .. } | Self::Archive(ArchiveError::Closed)
        )
    }
}
