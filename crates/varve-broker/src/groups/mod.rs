//! Consumer groups: members that share the partitions of topics, and their committed offsets.
//!
//! Groups use the sharded coordinator (`crate::shards`), with their names as keys, and the internal topic
//! [`varve_controller::Topic::GROUPS`]. `state` is the state machine of a shard, and `shard` serves it on its leader.
//! Every node accepts requests for every group and forwards them, except those of Kafka's classic protocol (`classic`):
//! its clients connect to the coordinator. `transactions` connects the shards with the coordinator of transactions.

mod classic;
mod coordinator;
mod describe;
mod error;
mod lag;
mod measure;
mod metrics;
mod pattern;
mod request;
mod sessions;
mod shard;
mod state;
#[cfg(test)]
mod tests;
mod transactions;
mod types;

pub use describe::{CommittedPosition, GroupDescription, GroupMember};
pub use lag::PartitionLag;
pub use metrics::{GroupLag, GroupMetrics, ShardUsage};
pub use request::{GroupSummary, LeaveOptions};
pub use types::{GroupState, MemberAssignment, MemberHeartbeat, NamedPartition, PartitionOffset};
pub use varve_groups::{
    Assignor, CLASSIC_SESSION_TIMEOUT_MS, CONSUMER_PROTOCOL_TYPE, ClassicGroupError, ClassicState,
    CommittedOffset, CommittingMember, JoinGroup, JoinedGroup, JoinedMember, MemberIdentity,
    OFFSET_METADATA_BYTES_MAX, Protocol, SyncGroup, SyncedGroup, encode_assignment, encode_subscription,
};

pub(crate) use measure::measure_groups;
pub(crate) use pattern::PatternCache;
pub(crate) use request::GroupRequest;
pub(crate) use shard::{Shard, ShardContext};
