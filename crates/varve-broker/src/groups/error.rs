//! Errors of consumer groups.

use varve_groups::ConsumerGroupError;
use varve_types::{ApiError, Reason, meta};

use super::state::ShardState;
use crate::error::quota;
use crate::local_topics::TopicPartition;
use crate::shards::no_shard_leader;

/// A request that a group refused.
pub(super) fn consumer_group_error(group: &str, error: ConsumerGroupError) -> ApiError {
    let message = format!("consumer group {group:?}: {error}");
    let api = |reason| ApiError::new(reason, message.clone()).with(meta::GROUP, group);
    match error {
        ConsumerGroupError::GroupNotFound => api(Reason::GroupNotFound),
        ConsumerGroupError::UnknownMember { .. } => api(Reason::UnknownMember),
        ConsumerGroupError::StaleEpoch { .. }
        | ConsumerGroupError::NotOwner { .. }
        | ConsumerGroupError::Superseded
        | ConsumerGroupError::StaleAssignment => api(Reason::StaleMemberEpoch),
        ConsumerGroupError::InstanceReplaced { .. } => api(Reason::MemberReplaced),
        ConsumerGroupError::NotEmpty { .. }
        | ConsumerGroupError::OtherProtocol { .. }
        | ConsumerGroupError::InTransaction => api(Reason::GroupNotEmpty),
        ConsumerGroupError::ProducerFenced { .. } => api(Reason::Fenced),
        ConsumerGroupError::TransactionEnded { .. } => api(Reason::TransactionState),
        ConsumerGroupError::LimitReached { .. } => quota("consumer-groups", message),
    }
}

/// An offset that an open transaction may still replace.
pub(super) fn offset_pending(group: &str, target: &TopicPartition) -> ApiError {
    let message = format!(
        "consumer group {group:?}: an open transaction may still change the offset of topic {} partition {}: try again",
        target.topic.name, target.partition
    );
    ApiError::new(Reason::OffsetsPending, message).with(meta::GROUP, group)
}

/// A request whose shard has no leader.
pub(super) fn no_leader() -> ApiError {
    no_shard_leader::<ShardState>()
}
