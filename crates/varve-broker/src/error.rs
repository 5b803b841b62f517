//! Errors: the broker's answers to clients, made from the errors of the lower layers.

use std::fmt;
use std::time::Duration;

use varve_controller::MetadataError;
use varve_env::store::{StoreError, StoreErrorKind};
use varve_replica::{ArchiveWorkError, OpenReplicaError, ProduceError, RaftGroupError, ReadError};
use varve_storage::{Damage, OpenError, StopReason};
use varve_types::{ApiError, BatchError, BuildError, NodeId, Offset, PushError, Reason, meta};

use crate::limits::{DISK_FULL_RETRY, OVERLOADED_RETRY};

/// A batch that was not appended, or whose outcome is unknown. The message begins with the location `at`.
pub(crate) fn produce_error(error: ProduceError, at: impl fmt::Display) -> ApiError {
    let message = format!("{at}: {error}");
    let api = |reason| ApiError::new(reason, message.clone());
    match error {
        ProduceError::ExpectedOffsetMismatch { expected, actual } => api(Reason::ExpectedOffsetMismatch)
            .with(meta::EXPECTED_OFFSET, expected)
            .with(meta::ACTUAL_OFFSET, actual),
        ProduceError::Fenced { id, found: _, current } => {
            api(Reason::Fenced).with(meta::PRODUCER_ID, id).with(meta::CURRENT_EPOCH, current)
        }
        ProduceError::OutOfOrderSequence { id, expected, found } => api(Reason::OutOfOrderSequence)
            .with(meta::PRODUCER_ID, id)
            .with(meta::EXPECTED_SEQUENCE, expected)
            .with(meta::ACTUAL_SEQUENCE, found),
        ProduceError::UnknownProducer { id } => api(Reason::UnknownProducer).with(meta::PRODUCER_ID, id),
        ProduceError::TransactionNotOpen { id }
        | ProduceError::TransactionOpen { id }
        | ProduceError::EpochOutsideTransaction { id } => {
            api(Reason::TransactionState).with(meta::PRODUCER_ID, id)
        }
        ProduceError::TooManyTransactions => overloaded("partition-transactions", message),
        ProduceError::NotLeader { leader } => not_leader(message, leader),
        ProduceError::CommitUnknown => api(Reason::CommitUnknown),
        ProduceError::TooLarge { size_bytes, max_bytes } => {
            too_large(Reason::BatchTooLarge, message, size_bytes as u64, max_bytes as u64)
        }
        ProduceError::DiskFull => api(Reason::DiskFull).retry_after(DISK_FULL_RETRY),
        ProduceError::Stopped(reason) => stopped(message, &reason),
        ProduceError::ShuttingDown => api(Reason::ShuttingDown),
        ProduceError::Internal(_) => api(Reason::Internal),
    }
}

/// A failed read.
pub(crate) fn read_error(error: ReadError, at: impl fmt::Display) -> ApiError {
    let message = format!("{at}: {error}");
    match error {
        ReadError::Trimmed { offset: _, log_start_offset, high_watermark } => {
            out_of_range(Reason::OffsetTrimmed, message, log_start_offset, high_watermark)
        }
        ReadError::BeyondTail { offset: _, log_start_offset, high_watermark } => {
            out_of_range(Reason::OffsetBeyondTail, message, log_start_offset, high_watermark)
        }
        ReadError::Damaged(damage) => data_loss(message, &damage),
        // The replica is fetching the file. After this reason, readers try other replicas, and later this one again.
        ReadError::Missing { .. } => ApiError::new(Reason::StorageStopped, message),
        ReadError::NotLeader { leader } => not_leader(message, leader),
        ReadError::Stopped(StopReason::Closed) | ReadError::ShuttingDown => {
            ApiError::new(Reason::ShuttingDown, message)
        }
        ReadError::Stopped(_) => ApiError::new(Reason::StorageStopped, message),
        ReadError::Io { .. } => file_error(&message),
        // Whatever the cause, a reader can only wait until an operator has repaired the store.
        ReadError::Store(_) => ApiError::new(Reason::StoreUnavailable, message),
        ReadError::NotCached(_) => ApiError::new(Reason::StoreUnavailable, message).with(LOADING, true),
    }
}

/// Marks the error of a read whose records are being loaded from a store.
const LOADING: &str = "loading";

/// Whether a read has only failed because its records are being loaded from a store, on this node or on another one.
pub(crate) fn is_loading(error: &ApiError) -> bool {
    error.reason == Reason::StoreUnavailable && error.get(LOADING).is_some()
}

/// A failed call of an object store. Where a missing or damaged object means more than this, such as in a backup, the
/// caller handles these kinds first.
#[must_use]
pub fn store_error(error: StoreError) -> ApiError {
    ApiError::new(store_reason(error.kind), error.message)
}

fn store_reason(kind: StoreErrorKind) -> Reason {
    match kind {
        StoreErrorKind::Denied | StoreErrorKind::Invalid => Reason::StoreRejected,
        StoreErrorKind::Unavailable | StoreErrorKind::NotFound | StoreErrorKind::Corrupt => {
            Reason::StoreUnavailable
        }
    }
}

/// Failed work on the archive of a partition. The message begins with the location `at`.
pub(crate) fn archive_work_error(error: ArchiveWorkError, at: impl fmt::Display) -> ApiError {
    let message = format!("{at}: {error}");
    match error {
        ArchiveWorkError::Store(error) | ArchiveWorkError::Read(ReadError::Store(error)) => {
            ApiError::new(store_reason(error.kind), message)
        }
        ArchiveWorkError::Read(error) => read_error(error, at),
        ArchiveWorkError::NotLeader { leader } => not_leader(message, leader),
        ArchiveWorkError::TooManyFiles => quota("partition-files", message),
        ArchiveWorkError::NotEmpty => ApiError::new(Reason::ChangeRefused, message),
        // As after a change of the leader, the request can be repeated.
        ArchiveWorkError::NoMajority => ApiError::new(Reason::NoLeader, message),
        error if error.is_interruption() => ApiError::new(Reason::NoLeader, message),
        // This node cannot read or write a file.
        _ => ApiError::new(Reason::StorageStopped, message),
    }
}

/// A change that the metadata refused.
pub(crate) fn metadata_error(error: MetadataError) -> ApiError {
    let message = error.to_string();
    match error {
        MetadataError::TopicExists(topic) => {
            ApiError::new(Reason::TopicExists, message).with(meta::TOPIC, topic)
        }
        MetadataError::TopicNotFound(topic) => {
            ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, topic)
        }
        MetadataError::TopicName(topic) | MetadataError::InternalTopic(topic) => {
            ApiError::new(Reason::InvalidTopicName, message).with(meta::TOPIC, topic)
        }
        // Clients treat it like a new topic whose partitions have no leaders yet.
        MetadataError::TopicIncomplete(_) => ApiError::new(Reason::NoLeader, message),
        MetadataError::TooManyBackupStores => quota("cluster-backup-stores", message),
        MetadataError::NoPartition | MetadataError::FewerPartitions { .. } => invalid("partitions", message),
        MetadataError::ProducerName | MetadataError::UserName => invalid("name", message),
        MetadataError::TooManyPartitions { .. } => quota("cluster-partitions", message),
        MetadataError::TooManyProducers | MetadataError::ProducerNamesTooLong => {
            quota("cluster-named-producers", message)
        }
        MetadataError::CompactionLags { .. } => invalid("settings.max_compaction_lag_ms", message),
        MetadataError::RemoteStorageWithCompaction | MetadataError::NoStore => {
            invalid("settings.remote_storage", message)
        }
        MetadataError::StoreInUse(_) => ApiError::new(Reason::ChangeRefused, message),
        MetadataError::SettingsTooLong => quota("cluster-settings-without-effect", message),
        MetadataError::TooManyProducersOfSubject { .. } => quota("subject-named-producers", message),
        MetadataError::ProducerOwned { .. } | MetadataError::NodeNameRemoved(_) => {
            ApiError::new(Reason::PermissionDenied, message)
        }
        MetadataError::SecretTooLong => ApiError::new(Reason::Internal, message),
        MetadataError::UserExists(_) => ApiError::new(Reason::UserExists, message),
        MetadataError::UserNotFound(_) | MetadataError::VerifierNotFound(_) => {
            ApiError::new(Reason::UserNotFound, message)
        }
        MetadataError::TooManyUsers => quota("cluster-users", message),
        MetadataError::ProducerIdsExhausted => quota("cluster-producer-ids", message),
        MetadataError::TooManyNodes => quota("cluster-nodes", message),
        MetadataError::ReplicaCount { .. } => invalid("replication_factor", message),
        MetadataError::ReplicaTwice { .. } => invalid("replicas", message),
        MetadataError::ReportTooLong { .. } => invalid("report", message),
        MetadataError::NodeText { field, .. } => invalid(field, message),
        MetadataError::NodeNotFound(node) | MetadataError::NodeRemoved(node) => {
            ApiError::new(Reason::NodeNotFound, message).with(meta::NODE_ID, node)
        }
        MetadataError::NodeNameNotRemoved(_) => ApiError::new(Reason::NodeNotFound, message),
        MetadataError::NodeNameTaken { node, .. } => {
            ApiError::new(Reason::NodeNameTaken, message).with(meta::NODE_ID, node)
        }
        MetadataError::NodeTooOld { cluster, .. } => {
            ApiError::new(Reason::VersionTooOld, message).with(meta::FEATURE_LEVEL, cluster)
        }
        MetadataError::NoNodes
        | MetadataError::LevelTooLow { .. }
        | MetadataError::LevelNotSupported { .. }
        | MetadataError::NodeLost(_)
        | MetadataError::NodeActive(_)
        | MetadataError::NodeDraining(_)
        | MetadataError::NodeInUse { .. }
        | MetadataError::LastActiveNode(_)
        | MetadataError::PartitionNotFound(_)
        | MetadataError::NotRecoverable { .. }
        | MetadataError::StaleGeneration { .. } => ApiError::new(Reason::ChangeRefused, message),
    }
}

/// A change of the metadata that was not committed, or whose outcome is unknown.
pub(crate) fn command_error(error: ProduceError) -> ApiError {
    produce_error(error, "the cluster's metadata")
}

/// An answer of the metadata or of a coordinator that does not belong to the request.
pub(crate) fn unexpected_answer() -> ApiError {
    ApiError::new(Reason::Internal, "the metadata or a coordinator gave an unexpected answer")
}

/// A failed change of a Raft group's members or leader.
pub(crate) fn group_error(error: RaftGroupError) -> ApiError {
    let message = error.to_string();
    match error {
        RaftGroupError::NotLeader { leader } => not_leader(message, leader),
        RaftGroupError::Unknown => ApiError::new(Reason::CommitUnknown, message),
        RaftGroupError::Stopped => ApiError::new(Reason::ShuttingDown, message),
        _ => ApiError::new(Reason::ChangeRefused, message),
    }
}

/// The error for an id that no server of the cluster has.
pub(crate) fn node_not_found(node: NodeId) -> ApiError {
    let message = format!("the cluster has no server {node}: list its members for the ids");
    ApiError::new(Reason::NodeNotFound, message).with(meta::NODE_ID, node)
}

/// A partition that this node could not open.
pub(crate) fn open_error(error: &OpenReplicaError, at: impl fmt::Display) -> ApiError {
    let message = format!("{at} could not be opened: {error}");
    match error {
        OpenReplicaError::Storage(OpenError::DamagedFile { path, .. }) => {
            ApiError::new(Reason::DataLoss, message).with(meta::FILE, path.display()).with(meta::POSITION, 0)
        }
        OpenReplicaError::FilesMissing { id } | OpenReplicaError::DataLost { id, .. } => {
            ApiError::new(Reason::DataLoss, message)
                .with(meta::FILE, format!("partitions/{:010}", id.get()))
                .with(meta::POSITION, 0)
        }
        OpenReplicaError::Storage(OpenError::Stopped(reason)) => stopped(message, reason),
        OpenReplicaError::Storage(OpenError::DiskFull) => {
            ApiError::new(Reason::DiskFull, message).retry_after(DISK_FULL_RETRY)
        }
        OpenReplicaError::Failed { .. } | OpenReplicaError::Replaced { .. } => {
            ApiError::new(Reason::NoLeader, message)
        }
        OpenReplicaError::Storage(OpenError::Damaged(damage)) => data_loss(message, damage),
        OpenReplicaError::Storage(OpenError::File(_)) => file_error(&message),
        _ => ApiError::new(Reason::Internal, message),
    }
}

/// A file that the operating system does not let this node use. The cause is on the machine, not in the server.
fn file_error(message: &str) -> ApiError {
    let advice = "check the disk, and that the user of the server owns all files in its data directory";
    ApiError::new(Reason::StorageStopped, format!("{message}: {advice}"))
}

/// An invalid batch of a client.
pub fn batch_error(error: &BatchError) -> ApiError {
    let message = error.to_string();
    match *error {
        BatchError::OverLimit { field: "record size in bytes", found, limit } => {
            too_large(Reason::RecordTooLarge, message, found, limit)
        }
        BatchError::OverLimit { field: _, found, limit } => {
            too_large(Reason::BatchTooLarge, message, found, limit)
        }
        BatchError::KeyMissing => ApiError::new(Reason::KeyMissing, message),
        _ => ApiError::new(Reason::InvalidBatch, message),
    }
}

/// A record that does not fit into its batch.
#[must_use]
pub fn push_error(error: PushError, batch_bytes: usize, batch_bytes_max: usize) -> ApiError {
    let message = error.to_string();
    match error {
        PushError::RecordTooLarge { found, limit } => {
            too_large(Reason::RecordTooLarge, message, found as u64, limit as u64)
        }
        PushError::TooManyHeaders { .. } => invalid("records.headers", message),
        PushError::KeyMissing => ApiError::new(Reason::KeyMissing, message),
        PushError::Full => {
            let message =
                format!("the records come to more than the {batch_bytes_max} bytes of a batch: send fewer");
            too_large(Reason::BatchTooLarge, message, batch_bytes as u64, batch_bytes_max as u64)
        }
        PushError::Timestamp => invalid("records.create_time", message),
    }
}

/// Records that cannot form a batch.
pub fn build_error(error: &BuildError) -> ApiError {
    match error {
        BuildError::Empty => invalid("records", error),
        BuildError::Header(_) => invalid("producer", error),
        BuildError::Compress { .. } => ApiError::new(Reason::Internal, error.to_string()),
    }
}

/// A request with an invalid field.
pub fn invalid(field: &str, message: impl fmt::Display) -> ApiError {
    ApiError::new(Reason::InvalidRequest, format!("{field}: {message}")).with(meta::FIELD, field)
}

/// This node has reached a limit for the moment.
pub fn overloaded(limit: &str, message: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Overloaded, message).with(meta::LIMIT, limit).retry_after(OVERLOADED_RETRY)
}

/// A request that took too long. It may be a change that has happened, so the message does not suggest to try again.
pub fn timed_out(what: impl fmt::Display, after: Duration) -> ApiError {
    ApiError::new(Reason::Deadline, format!("{what} took more than {} s: check the server", after.as_secs()))
}

fn out_of_range(reason: Reason, message: String, log_start: Offset, high_watermark: Offset) -> ApiError {
    ApiError::new(reason, message)
        .with(meta::LOG_START_OFFSET, log_start)
        .with(meta::HIGH_WATERMARK, high_watermark)
}

fn not_leader(message: String, leader: Option<NodeId>) -> ApiError {
    match leader {
        Some(leader) => ApiError::new(Reason::NotLeader, message).with(meta::LEADER_ID, leader),
        None => ApiError::new(Reason::NoLeader, message),
    }
}

fn data_loss(message: String, damage: &Damage) -> ApiError {
    ApiError::new(Reason::DataLoss, message)
        .with(meta::FILE, damage.file.display())
        .with(meta::POSITION, damage.position)
}

/// A log that has closed or failed. It may have written what was in flight.
fn stopped(message: String, reason: &StopReason) -> ApiError {
    match reason {
        StopReason::Closed => ApiError::new(Reason::CommitUnknown, message),
        _ => ApiError::new(Reason::StorageStopped, message),
    }
}

fn too_large(reason: Reason, message: String, size_bytes: u64, size_bytes_max: u64) -> ApiError {
    ApiError::new(reason, message)
        .with(meta::SIZE_BYTES, size_bytes)
        .with(meta::SIZE_BYTES_MAX, size_bytes_max)
}

pub(crate) fn quota(limit: &str, message: String) -> ApiError {
    ApiError::new(Reason::Quota, message).with(meta::LIMIT, limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_env::Env;
    use varve_env::disk::{FaultyDisk, OpKind};
    use varve_storage::{Storage, StorageConfig};
    use varve_types::{Compression, Index, PartitionId, ProducerEpoch, ProducerId, Sequence};

    const AT: &str = "topic events partition 3";

    fn damage() -> Damage {
        let first_index = Index::new(5);
        let last_index = None;
        Damage { file: "/data/x.log".into(), position: 4096, first_index, last_index, reason: "torn" }
    }

    fn failed() -> StopReason {
        StopReason::Failed("no".into())
    }

    #[test]
    fn produce_errors_keep_their_details() {
        let id = ProducerId::new(7);
        let expected = Offset::new(4);
        let actual = Offset::new(9);
        let found = ProducerEpoch::new(1);
        let current = ProducerEpoch::new(2);
        let cases = [
            (ProduceError::ExpectedOffsetMismatch { expected, actual }, Reason::ExpectedOffsetMismatch),
            (ProduceError::Fenced { id, found, current }, Reason::Fenced),
            (
                ProduceError::OutOfOrderSequence { id, expected: Sequence::new(4), found: Sequence::new(9) },
                Reason::OutOfOrderSequence,
            ),
            (ProduceError::UnknownProducer { id }, Reason::UnknownProducer),
            (ProduceError::TransactionNotOpen { id }, Reason::TransactionState),
            (ProduceError::TransactionOpen { id }, Reason::TransactionState),
            (ProduceError::EpochOutsideTransaction { id }, Reason::TransactionState),
            (ProduceError::TooManyTransactions, Reason::Overloaded),
            (ProduceError::NotLeader { leader: None }, Reason::NoLeader),
            (ProduceError::NotLeader { leader: Some(NodeId::new(2)) }, Reason::NotLeader),
            (ProduceError::CommitUnknown, Reason::CommitUnknown),
            (ProduceError::TooLarge { size_bytes: 2, max_bytes: 1 }, Reason::BatchTooLarge),
            (ProduceError::DiskFull, Reason::DiskFull),
            (ProduceError::Stopped(failed()), Reason::StorageStopped),
            (ProduceError::Stopped(StopReason::Closed), Reason::CommitUnknown),
            (ProduceError::ShuttingDown, Reason::ShuttingDown),
            (ProduceError::Internal("x".to_owned()), Reason::Internal),
        ];
        for (error, reason) in cases {
            let api = produce_error(error, AT);
            assert_eq!(api.reason, reason);
            assert!(api.message.starts_with("topic events partition 3: "), "{api}");
            // The leader's address and term are added elsewhere.
            let unknown = [meta::LEADER_ADDR, meta::TERM];
            for key in reason.metadata_keys().iter().filter(|key| !unknown.contains(key)) {
                assert!(api.get(key).is_some(), "{reason} lacks {key}");
            }
        }
    }

    #[test]
    fn errors_of_the_metadata_name_no_topic_and_no_batch() {
        let too_large = ProduceError::TooLarge { size_bytes: 2, max_bytes: 1 };
        for error in [ProduceError::DiskFull, ProduceError::CommitUnknown, too_large] {
            let error = command_error(error);
            assert!(error.message.starts_with("the cluster's metadata: the "), "{error}");
            assert!(!error.message.contains("batch"), "{error}");
        }
    }

    #[test]
    fn read_errors_keep_their_details() {
        let offset = Offset::new(1);
        let log_start_offset = Offset::new(10);
        let high_watermark = Offset::new(20);
        let trimmed = read_error(ReadError::Trimmed { offset, log_start_offset, high_watermark }, AT);
        assert_eq!(trimmed.reason, Reason::OffsetTrimmed);
        assert_eq!(trimmed.number(meta::LOG_START_OFFSET), Some(10));
        assert_eq!(trimmed.number(meta::HIGH_WATERMARK), Some(20));
        let beyond = read_error(ReadError::BeyondTail { offset, log_start_offset, high_watermark }, AT);
        assert_eq!(beyond.reason, Reason::OffsetBeyondTail);
        let lost = read_error(ReadError::Damaged(damage()), AT);
        assert_eq!((lost.reason, lost.get(meta::FILE)), (Reason::DataLoss, Some("/data/x.log")));
        assert_eq!(lost.number(meta::POSITION), Some(4096));
        assert!(read_error(ReadError::Missing { offset }, AT).reason.retryable(true));
        assert_eq!(read_error(ReadError::NotLeader { leader: None }, AT).reason, Reason::NoLeader);
        assert_eq!(read_error(ReadError::Stopped(failed()), AT).reason, Reason::StorageStopped);
        assert_eq!(read_error(ReadError::ShuttingDown, AT).reason, Reason::ShuttingDown);
        let io = ReadError::Io { file: "/data/x.log".into(), reason: "no".to_owned() };
        assert_eq!(read_error(io, AT).reason, Reason::StorageStopped);
    }

    #[test]
    fn a_replica_without_its_data_reports_data_loss() {
        let id = PartitionId::new(7);
        let reason = "entry 5 is missing".to_owned();
        for lost in [OpenReplicaError::FilesMissing { id }, OpenReplicaError::DataLost { id, reason }] {
            let error = open_error(&lost, AT);
            assert_eq!(error.reason, Reason::DataLoss);
            assert_eq!(error.get(meta::FILE), Some("partitions/0000000007"));
        }
        let damaged = OpenReplicaError::from(damage());
        assert_eq!(open_error(&damaged, AT).reason, Reason::DataLoss);
    }

    #[test]
    fn a_file_of_another_owner_is_no_bug() {
        let disk = FaultyDisk::new(1);
        disk.fail_from(OpKind::Open, 0, std::io::ErrorKind::PermissionDenied);
        let env = Env { disk: std::sync::Arc::new(disk), ..Env::real() };
        let denied = Storage::open(&env, "/data".as_ref(), StorageConfig::default()).unwrap_err();
        let error = open_error(&denied.into(), AT);
        assert_eq!(error.reason, Reason::StorageStopped);
        assert!(error.message.contains("owns all files"), "{error}");
    }

    #[test]
    fn invalid_batches_get_the_reason_that_fits() {
        let limit = |field| BatchError::OverLimit { field, found: 2, limit: 1 };
        assert_eq!(batch_error(&limit("record size in bytes")).reason, Reason::RecordTooLarge);
        assert_eq!(batch_error(&limit("decompressed size in bytes")).reason, Reason::BatchTooLarge);
        let checksum = BatchError::Checksum { found: 1, computed: 2 };
        assert_eq!(batch_error(&checksum).reason, Reason::InvalidBatch);
        let decompress = BatchError::Decompress { compression: Compression::Zstd };
        assert_eq!(batch_error(&decompress).reason, Reason::InvalidBatch);
    }
}
