//! The limits of consumer groups.

use std::time::Duration;

/// Longest name of a group, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 249;

/// Longest id or instance id of a member, and longest client id, in bytes. They can contain the name of the group, to
/// which Kafka Streams appends a UUID and the name of a thread, and the server another UUID.
pub const MEMBER_ID_BYTES_MAX: usize = 512;

/// Members of one group.
pub const MEMBERS_MAX: usize = 10_000;

/// Length of the ids of all members of a group, in bytes. An assignment names every member, and must stay below the
/// largest command that a replicated log accepts (1 MiB).
pub const MEMBER_IDS_BYTES_MAX: usize = 512 * 1024;

/// Longest regular expression that selects topics, in bytes.
pub const PATTERN_BYTES_MAX: usize = 1_000;

/// Topics that one member subscribes to.
pub const SUBSCRIBED_TOPICS_MAX: usize = 1_000;

/// Longest text that a client stores with an offset, in bytes. As in Kafka.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;

/// Size of a shard's state, in bytes of its snapshot. Beyond it the shard accepts neither new groups and members nor
/// offsets of further partitions. A snapshot must stay below the largest one that a replicated log can store (16 MiB).
pub const SHARD_BYTES_MAX: usize = 12 * 1024 * 1024;

/// The same for commands that assign partitions. The limit is higher, because a full shard must still be able to give
/// the partitions of members that have left to others.
pub const ASSIGNED_SHARD_BYTES_MAX: usize = 14 * 1024 * 1024;

/// The part of [`SHARD_BYTES_MAX`] that the groups of one subject may take, so that it cannot fill the shard for all
/// others. Assignments may exceed it as far as they may exceed that limit.
pub(crate) const SUBJECT_SHARE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Open transactions of a shard, and also the ended ones that it remembers. Each takes at most 28 bytes of a snapshot,
/// which do not count for [`SHARD_BYTES_MAX`]: a full shard must still accept markers.
pub const TRANSACTIONS_MAX: usize = 10_000;

/// Size of a generation of Kafka's classic protocol, in bytes: the metadata and assignments of all members. The command
/// that stores it, or a change of its members, must stay below the largest one that a replicated log accepts (1 MiB).
/// Members may fill half of it when they join; the rest is for assignments.
pub const GENERATION_BYTES_MAX: usize = 1_000_000;

/// Memory for the members of a shard that use Kafka's classic protocol, in bytes. Each sends the metadata of all
/// protocols that it supports.
pub(crate) const CLASSIC_MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The part of [`CLASSIC_MEMORY_BYTES_MAX`] that the groups of one subject may take.
pub(crate) const SUBJECT_MEMORY_BYTES_MAX: usize = 20 * 1024 * 1024;

/// Protocols that a member of a classic group may support.
pub(crate) const PROTOCOLS_MAX: usize = 32;

/// Shortest and longest session timeout in Kafka's classic protocol, in milliseconds. As in Kafka.
pub const CLASSIC_SESSION_TIMEOUT_MS: std::ops::RangeInclusive<u32> = 6_000..=1_800_000;

/// How long a new member of a classic group may take to come back after its connection broke. It has no partitions to
/// lose. All other members have their whole session timeout.
pub(crate) const NEW_MEMBER_GRACE: Duration = Duration::from_secs(3);
