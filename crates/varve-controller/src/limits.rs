//! Limits of the metadata.

/// Limit of partitions in a cluster. It also limits the topics, since each has at least one partition.
pub const PARTITIONS_MAX: usize = 10_000;

/// Number of shards of the consumer groups, and of the transactions. A name determines its shard, so this number cannot
/// change.
pub const GROUP_SHARDS: u32 = 8;

/// Number of replicas of each shard. It has fewer while the cluster has fewer nodes. Shards and the controller
/// tolerate the same number of failures.
pub(crate) const SHARD_REPLICAS: u32 = CONTROLLER_VOTERS_MAX;

/// Limit of named producers in a cluster.
pub(crate) const NAMED_PRODUCERS_MAX: usize = 100_000;

/// Limit of named producers per subject, so that one subject cannot use up all of them.
pub(crate) const NAMED_PRODUCERS_OF_SUBJECT_MAX: usize = 5_000;

/// Limit of the named producers in a snapshot, in bytes: 100,000 names of 30 bytes, each with its id and epoch. It
/// ensures that the largest metadata fit into a snapshot; otherwise their log could never be purged.
pub(crate) const NAMED_PRODUCERS_BYTES_MAX: usize = 6 * 1024 * 1024;

/// Limit of users with passwords.
pub const USERS_MAX: usize = 1_000;

/// Limit of the name of a user, in bytes: the same as for the subjects of certificates, which the policy does not
/// distinguish from users.
pub const USER_NAME_BYTES_MAX: usize = 256;

/// Limit of a [`Secret`](crate::Secret) of a user, in bytes. A verifier for SCRAM-SHA-512 with a salt of 64
/// bytes, as librdkafka chooses it, has 286.
pub const SECRET_BYTES_MAX: usize = 288;

/// Number of producer ids that a node allocates at once, to save commands.
pub const PRODUCER_IDS_BLOCK: u32 = 1_000;

/// Ids of partitions and producers that are skipped after the controller has lost its majority: more than the lost
/// commands can have assigned. For nodes, [`NODES_MAX`] ids are enough.
pub(crate) const SKIPPED_IDS: u32 = 1_000_000;

/// Epochs that are skipped at each start of a named producer that is older than such a loss. Once it has used all
/// epochs, it gets a new id, and skips none.
pub(crate) const SKIPPED_EPOCHS: i16 = 1_000;

/// Terms that are skipped when a partition starts again without records: more than its former group can have used since
/// the last report of a leader.
pub(crate) const SKIPPED_TERMS: u64 = 1_000;

/// Limit of all settings without effect ([`crate::TopicSettings::without_effect`]) in a snapshot, in bytes: 100 bytes
/// for each of 10,000 topics.
pub(crate) const SETTINGS_WITHOUT_EFFECT_BYTES_MAX: usize = 1024 * 1024;

/// Limit of the different stores that restored topics and their branches have come from. A snapshot has each address
/// once, because it can have 1 KiB.
pub const BACKUP_STORES_MAX: usize = 100;

/// Limit of replicas per partition.
pub const REPLICATION_FACTOR_MAX: u32 = 7;

/// Limit of nodes in a cluster, including draining and lost ones.
pub const NODES_MAX: usize = 1_000;

/// Limit of the names of removed nodes that the metadata keep. Beyond it, the oldest name can be used again.
pub const REMOVED_NAMES_MAX: usize = 1_000;

/// Limit of a node name, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 249;

/// Limit of a node address, in bytes: a host name of 253, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 259;

/// Limit of a rack name, in bytes.
pub const RACK_BYTES_MAX: usize = 249;

/// Limit of entries of each kind in a [`crate::Command::Report`]. Nodes send several reports if necessary.
pub const REPORT_ENTRIES_MAX: usize = 1_000;

/// Limit of partitions whose members change at the same time, since each change may copy a partition. Changes that
/// cannot make progress do not count.
pub const CHANGES_IN_FLIGHT_MAX: usize = 64;

/// Limit of the partitions that each [`crate::PartitionCount`] lists. Its count is complete.
pub const HEALTH_LISTED_MAX: usize = 100;

/// Limit of voters in the controller's group. More would delay commits without much more safety.
pub(crate) const CONTROLLER_VOTERS_MAX: u32 = 5;
