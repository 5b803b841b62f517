//! Errors of commands.

use crate::FeatureLevel;
use crate::limits::{
    NAMED_PRODUCERS_BYTES_MAX, NAMED_PRODUCERS_MAX, NAMED_PRODUCERS_OF_SUBJECT_MAX, NODES_MAX,
    PARTITIONS_MAX, REPLICATION_FACTOR_MAX, REPORT_ENTRIES_MAX, SECRET_BYTES_MAX,
    SETTINGS_WITHOUT_EFFECT_BYTES_MAX, USER_NAME_BYTES_MAX, USERS_MAX,
};
use thiserror::Error;
use varve_types::{NodeId, PRODUCER_NAME_BYTES_MAX, PartitionId};

/// A rejected command, which changed nothing. The state machine is deterministic, so every node rejects it
/// with the same error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MetadataError {
    /// The topic exists.
    #[error("topic {0} already exists")]
    TopicExists(String),
    /// The topic does not exist.
    #[error("topic {0} does not exist: create it first")]
    TopicNotFound(String),
    /// The topic name is invalid.
    #[error("{0:?} is not a valid topic name; use 1 to 249 of A-Z a-z 0-9 . _ -, but not . or ..")]
    TopicName(String),
    /// The topic belongs to the cluster itself.
    #[error("topic {0} holds the cluster's own state: it cannot be created, changed or deleted")]
    InternalTopic(String),
    /// The topic still waits for the records of its origin.
    #[error(
        "topic {0} is being restored or branched: try again. If that was interrupted, repeat it, or delete the topic"
    )]
    TopicIncomplete(String),
    /// The topics would come from more than [`BACKUP_STORES_MAX`](crate::BACKUP_STORES_MAX) stores.
    #[error(
        "the cluster has restored topics from {} different stores: delete those from one of them",
        crate::BACKUP_STORES_MAX
    )]
    TooManyBackupStores,
    /// The topic would have no partition.
    #[error("a topic needs at least one partition")]
    NoPartition,
    /// No node has registered yet.
    #[error("the cluster has no nodes")]
    NoNodes,
    /// The cluster would have too many partitions.
    #[error(
        "the cluster would have {wanted} partitions, at most {PARTITIONS_MAX} are allowed; use fewer partitions, or delete topics"
    )]
    TooManyPartitions {
        /// The resulting number of partitions.
        wanted: usize,
    },
    /// Partitions cannot be removed, since their records would be lost.
    #[error("topic {topic} has {has} partitions, which cannot be reduced to {wanted}")]
    FewerPartitions {
        /// The topic.
        topic: String,
        /// The current number of partitions.
        has: usize,
        /// The requested number of partitions.
        wanted: usize,
    },
    /// A producer name is empty, too long, or contains control characters.
    #[error("a producer name must have 1 to {PRODUCER_NAME_BYTES_MAX} bytes and no control characters")]
    ProducerName,
    /// There are too many named producers.
    #[error(
        "the limit of {NAMED_PRODUCERS_MAX} named producers is reached; use fewer names, or producers without a name"
    )]
    TooManyProducers,
    /// The names of producers are too long in total.
    #[error(
        "the names of producers exceed their limit of {NAMED_PRODUCERS_BYTES_MAX} bytes; use fewer or shorter names, or producers without a name"
    )]
    ProducerNamesTooLong,
    /// The settings without effect take too much space.
    #[error(
        "the topics have more than {SETTINGS_WITHOUT_EFFECT_BYTES_MAX} bytes of settings that have no effect on this server: remove some of these settings"
    )]
    SettingsTooLong,
    /// Records would be due for compaction before they may be compacted.
    #[error(
        "the maximum compaction lag ({max_ms} ms) must be at least the minimum compaction lag ({min_ms} ms)"
    )]
    CompactionLags {
        /// The minimum lag, in milliseconds.
        min_ms: u64,
        /// The maximum lag, in milliseconds.
        max_ms: u64,
    },
    /// Compaction needs all records on the disks.
    #[error("a compacted topic cannot have remote storage: switch one of the two off")]
    RemoteStorageWithCompaction,
    /// Remote storage needs a store.
    #[error(
        "remote storage needs a store, and the cluster has none: set one with `varve cluster archive STORE`"
    )]
    NoStore,
    /// The store cannot change while this topic moves records to it.
    #[error("topic {0} moves its old records to the present store: switch its remote storage off first")]
    StoreInUse(String),
    /// A subject has too many named producers.
    #[error(
        "{subject:?} has reached the limit of {NAMED_PRODUCERS_OF_SUBJECT_MAX} named producers; use fewer names, producers without a name, or another subject"
    )]
    TooManyProducersOfSubject {
        /// The subject.
        subject: String,
    },
    /// The name belongs to another subject, which the error does not disclose.
    #[error(
        "the producer name {name:?} belongs to another subject; use another name, or ask an administrator to transfer it"
    )]
    ProducerOwned {
        /// The name.
        name: String,
    },
    /// A user name is empty, too long, or contains control characters.
    #[error("a user name must have 1 to {USER_NAME_BYTES_MAX} bytes and no control characters")]
    UserName,
    /// A verifier is too long.
    #[error("a verifier must have at most {SECRET_BYTES_MAX} bytes")]
    SecretTooLong,
    /// The user exists.
    #[error("user {0:?} already exists")]
    UserExists(String),
    /// The user does not exist.
    #[error("user {0:?} does not exist")]
    UserNotFound(String),
    /// The user has no verifier for a mechanism, or does not exist.
    #[error("user {0:?} has no password for this mechanism")]
    VerifierNotFound(String),
    /// There are too many users.
    #[error("the limit of {USERS_MAX} users is reached; delete users that are no longer needed")]
    TooManyUsers,
    /// All 2^52 producer ids are allocated.
    #[error("all producer ids are used")]
    ProducerIdsExhausted,
    /// No replicas, or too many.
    #[error("a partition must have 1 to {REPLICATION_FACTOR_MAX} replicas, not {wanted}")]
    ReplicaCount {
        /// The requested number of replicas.
        wanted: usize,
    },
    /// The cluster has too many nodes.
    #[error("the limit of {NODES_MAX} nodes is reached; remove lost nodes")]
    TooManyNodes,
    /// The name, address or rack of a node is invalid.
    #[error(
        "{text:?} is not a valid {field} of a node; use {min} to {max} visible ASCII characters without spaces"
    )]
    NodeText {
        /// The invalid field: `name`, `rpc_addr`, `gossip_addr` or `rack`.
        field: &'static str,
        /// The value, truncated if it is too long.
        text: String,
        /// Minimum length in bytes.
        min: usize,
        /// Maximum length in bytes.
        max: usize,
    },
    /// The name belongs to another node than the one to be replaced.
    #[error(
        "node {node} already has the name {name}; choose another name, or wait until that node is reported dead"
    )]
    NodeNameTaken {
        /// The name.
        name: String,
        /// The node with this name.
        node: NodeId,
    },
    /// An operator has removed the node with this name, or declared it lost.
    #[error(
        "server {0} was removed from the cluster, and cannot join again until an administrator runs `varve cluster readmit {0}`"
    )]
    NodeNameRemoved(String),
    /// The name is not among those of removed nodes.
    #[error("server {0} was not removed from the cluster, or is already readmitted")]
    NodeNameNotRemoved(String),
    /// The version of the node is too old for the cluster.
    #[error(
        "the cluster has feature level {cluster}, and the node supports {node} at most: install the version that the other nodes run"
    )]
    NodeTooOld {
        /// The cluster's level.
        cluster: FeatureLevel,
        /// The highest level that the node supports.
        node: FeatureLevel,
    },
    /// The cluster's feature level cannot be raised yet.
    #[error("node {node} does not support feature level {level}: upgrade it first")]
    LevelNotSupported {
        /// The requested level.
        level: FeatureLevel,
        /// A node that does not support it.
        node: NodeId,
    },
    /// The command needs a higher feature level.
    #[error(
        "this needs feature level {needed}, and the cluster has {cluster}: a server still runs an older version; upgrade it and try again"
    )]
    LevelTooLow {
        /// The required level.
        needed: FeatureLevel,
        /// The cluster's level.
        cluster: FeatureLevel,
    },
    /// The node id was never used.
    #[error("node {0} does not exist")]
    NodeNotFound(NodeId),
    /// The node was removed from the cluster.
    #[error(
        "node {0} was removed from the cluster: it can only join as a new node, with an empty data directory"
    )]
    NodeRemoved(NodeId),
    /// The node was declared lost.
    #[error("node {0} was declared lost: it can only join as a new node, with an empty data directory")]
    NodeLost(NodeId),
    /// At least one node must accept replicas.
    #[error("node {0} is the last active node; add another node first")]
    LastActiveNode(NodeId),
    /// Only a draining or lost node can be removed.
    #[error("node {0} is active; drain it first")]
    NodeActive(NodeId),
    /// The node has replicas.
    #[error("node {node} still has {replicas} replicas, which must be moved first")]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// Number of replicas, including those that may still be members of their groups.
        replicas: usize,
    },
    /// The partition does not exist.
    #[error("partition {0} does not exist")]
    PartitionNotFound(PartitionId),
    /// The placement has changed since the decision.
    #[error(
        "the replicas of partition {partition} have changed: expected generation {generation}, found {current}"
    )]
    StaleGeneration {
        /// The partition.
        partition: PartitionId,
        /// The generation of the decision.
        generation: u64,
        /// The current generation.
        current: u64,
    },
    /// The partition cannot continue with this replica alone.
    #[error(
        "partition {partition} cannot continue with node {node} alone: its replica is damaged or missing, or the others may still have a majority; start their servers, or replace those that are lost"
    )]
    NotRecoverable {
        /// The partition.
        partition: PartitionId,
        /// The node with the replica.
        node: NodeId,
    },
    /// A node occurs twice among the replicas.
    #[error("node {node} occurs twice in the replicas of partition {partition}")]
    ReplicaTwice {
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeId,
    },
    /// A new replica on a draining node.
    #[error("node {0} is draining and accepts no new replicas")]
    NodeDraining(NodeId),
    /// A report is too long.
    #[error("a report can have at most {REPORT_ENTRIES_MAX} entries of each kind, not {entries}")]
    ReportTooLong {
        /// The number of entries.
        entries: usize,
    },
}
