//! Consumer groups: members that share the partitions of topics, and their committed offsets.
//!
//! A hash of its name assigns each group to a shard, which is a partition of an internal topic
//! ([`varve_controller::Topic::GROUPS`]). Each shard is a replicated state machine (`shard_log`). The node that leads
//! it coordinates its groups (`shard`). Every node accepts requests for every group and forwards them, except those of
//! Kafka's classic protocol (`classic`): its clients connect to the coordinator.

mod classic;
mod coordinator;
mod describe;
mod error;
mod lag;
mod metrics;
mod pattern;
mod request;
mod sessions;
mod shard;
mod shard_log;
#[cfg(test)]
mod tests;

pub use coordinator::{MemberAssignment, MemberHeartbeat, NamedPartition, PartitionOffset};
pub use describe::{CommittedPosition, CoordinatedGroup, GroupDescription, GroupMember, GroupState};
pub use lag::PartitionLag;
pub use metrics::{GroupLag, GroupMetrics, ShardUsage};
pub use request::{GroupSummary, LeaveOptions};
pub use varve_groups::{
    Assignor, CLASSIC_SESSION_TIMEOUT_MS, CONSUMER_PROTOCOL_TYPE, ClassicGroupError, ClassicState,
    CommittedOffset, CommittingMember, JoinGroup, JoinedGroup, JoinedMember, MemberIdentity,
    OFFSET_METADATA_BYTES_MAX, Protocol, SyncGroup, SyncedGroup, encode_assignment, encode_subscription,
};

pub(crate) use coordinator::Coordinator;
pub(crate) use metrics::measure_groups;
pub(crate) use pattern::PatternCache;
pub(crate) use request::GroupRequest;
pub(crate) use shard::ShardContext;
pub(crate) use shard_log::{ShardState, shard_log_settings};
