//! What front ends pass to the requests for consumer groups, and get from them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_groups::{Assignor, CONSUMER_PROTOCOL_TYPE, ClassicState, Group};
use varve_types::{Offset, TopicName};

use crate::local_topics::TopicPartition;

/// A partition, as a client names it.
#[derive(Clone, Debug)]
pub struct NamedPartition {
    /// The topic.
    pub topic: TopicName,
    /// The topic's id, so that a topic with the same name is not taken for one that was deleted; may be empty.
    pub topic_id: String,
    /// The partition.
    pub partition: u32,
}

/// A heartbeat, as a client sends it.
#[derive(Clone, Debug)]
pub struct MemberHeartbeat {
    /// The group.
    pub group: String,
    /// The member's id, which the client chooses at random each time it joins.
    pub member: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The epoch of the last answer; 0 to join.
    pub epoch: u32,
    /// The topics that it subscribes to. `None` leaves them as they are. To join, a member names topics or a pattern.
    pub topics: Option<Vec<TopicName>>,
    /// A regular expression: the member also subscribes to all topics whose whole name matches, new ones included.
    /// `None` leaves it as it is, and an empty one removes it. The node that receives a heartbeat evaluates the
    /// stored pattern again, which only the coordinator is sure to have. Patterns are therefore only for clients that
    /// connect to the coordinator, as Kafka's do.
    pub pattern: Option<String>,
    /// The assignor that it asks for.
    pub assignor: Option<Assignor>,
    /// After this time without a heartbeat the member is removed.
    pub session_timeout: Duration,
    /// How long the member may take to give up partitions.
    pub rebalance_timeout: Duration,
    /// The client id, for display.
    pub client_id: String,
    /// The address of the client, for display.
    pub client_host: String,
    /// The partitions that it owns. `None` only confirms the release of partitions whose topics were deleted.
    pub owned: Option<Vec<NamedPartition>>,
    /// How long the answer may wait for a change of the member's partitions.
    pub wait: Duration,
}

/// The partitions of a member.
#[derive(Clone, Debug)]
pub struct MemberAssignment {
    /// The epoch for the next heartbeat and commits.
    pub epoch: u32,
    /// The partitions that it owns. It has to give up all others.
    pub partitions: Vec<TopicPartition>,
}

/// An offset to commit.
#[derive(Clone, Debug)]
pub struct PartitionOffset {
    /// The partition.
    pub target: NamedPartition,
    /// The offset of the next record to read. [`Offset::MAX`] deletes the stored offset.
    pub offset: Offset,
    /// Kafka's leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// Text stored by the client.
    pub metadata: String,
}

/// The state of a group, and the protocol that its members use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// The members use Kafka's classic protocol, or there are none.
    Classic(ClassicState),
    /// The members use the protocol of KIP-848.
    Consumer {
        /// Whether every member owns the partitions that it should.
        is_settled: bool,
    },
}

impl GroupState {
    pub(super) fn new(group: &Group, classic: ClassicState) -> Self {
        match group.members().is_empty() {
            true => Self::Classic(classic),
            false => Self::Consumer { is_settled: group.members().are_settled() },
        }
    }

    /// Whether every member has the partitions that it should.
    #[must_use]
    pub fn is_settled(self) -> bool {
        match self {
            Self::Classic(state) => matches!(state, ClassicState::Empty | ClassicState::Stable),
            Self::Consumer { is_settled } => is_settled,
        }
    }

    /// The name that Kafka gives to the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic(ClassicState::Empty) => "Empty",
            Self::Classic(ClassicState::PreparingRebalance) => "PreparingRebalance",
            Self::Classic(ClassicState::CompletingRebalance) => "CompletingRebalance",
            Self::Classic(ClassicState::Stable) | Self::Consumer { is_settled: true } => "Stable",
            Self::Consumer { is_settled: false } => "Reconciling",
        }
    }

    /// The name that Kafka gives to the protocol.
    #[must_use]
    pub fn group_type(self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Consumer { .. } => "consumer",
        }
    }
}

/// The kind of a group's members.
pub(super) fn protocol_type(group: &Group) -> Arc<str> {
    match group.members().is_empty() {
        true => Arc::clone(&group.generation().protocol_type),
        false => CONSUMER_PROTOCOL_TYPE.into(),
    }
}
