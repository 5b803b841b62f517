//! The requests that the leader of a shard serves, in the form in which nodes forward them to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_groups::{
    ClassicState, CommittedOffset, CommittingMember, Group, Heartbeat, NewOffset, Transaction,
};
use varve_types::{ApiError, PartitionId};

use super::types::GroupState;

/// A request for one consumer group, or for all of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GroupRequest {
    /// A member's heartbeat. The answer waits up to `wait_ms` for a change of the member's partitions. It is
    /// [`GroupAnswer::Member`]. The request has a random id.
    Heartbeat { id: u64, heartbeat: Arc<Heartbeat>, wait_ms: u64 },
    /// Remove a member. The answer is [`GroupAnswer::Done`].
    Leave { member: Arc<str>, options: LeaveOptions },
    /// Store offsets, at once or when a transaction commits. The answer is [`GroupAnswer::Done`].
    Commit {
        member: Option<CommittingMember>,
        offsets: Vec<NewOffset>,
        subject: Option<Arc<str>>,
        transaction: Option<Transaction>,
    },
    /// Store offsets for the partitions that have none. The answer is [`GroupAnswer::Done`].
    RestoreOffsets { offsets: Vec<NewOffset> },
    /// Delete the offsets of partitions, which are listed by topic. The answer is [`GroupAnswer::Done`].
    DeleteOffsets { topics: BTreeMap<Arc<str>, Vec<PartitionId>> },
    /// Delete the group. The answer is [`GroupAnswer::Done`].
    Delete,
    /// Read the offsets of these partitions, or all. With `require_stable`, wait briefly for the transactions that may
    /// replace them. The answer is [`GroupAnswer::Offsets`].
    Offsets { partitions: Option<Vec<PartitionId>>, require_stable: bool },
    /// Describe the group. The answer is [`GroupAnswer::Group`].
    Describe,
    /// List the groups of the shard. The answer is [`GroupAnswer::Groups`].
    List,
    /// Read the next offsets of all groups of the shard, in the order of groups and partitions. The answer is
    /// [`GroupAnswer::AllOffsets`].
    AllOffsets { after: Option<(Arc<str>, PartitionId)> },
}

/// How a member leaves its group.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct LeaveOptions {
    /// The partitions of a static member stay assigned for a session timeout, because its process restarts.
    pub keep_assignment: bool,
    /// The member may join again with the same id, as Kafka's clients do. Otherwise a delayed request to join does not
    /// bring it back.
    pub may_return: bool,
}

/// The answer to a [`GroupRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GroupAnswer {
    Member(MemberState),
    /// The change is committed, except for the offsets of these partitions.
    Done {
        refused: Vec<(PartitionId, ApiError)>,
    },
    /// The offsets that are committed. With `require_stable`, the partitions that are still `pending` have none.
    Offsets {
        committed: BTreeMap<PartitionId, CommittedOffset>,
        pending: BTreeSet<PartitionId>,
    },
    /// The group, with its state in the classic protocol. `None` if it does not exist.
    Group(Option<(Group, ClassicState)>),
    Groups(Vec<GroupSummary>),
    /// Offsets with their groups. Empty if there are no more.
    AllOffsets(Vec<(Arc<str>, PartitionId, CommittedOffset)>),
}

/// The state that a member receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberState {
    /// The epoch for its next heartbeat and commits.
    pub(crate) epoch: u32,
    /// The partitions that it owns. It has to give up all others.
    pub(crate) partitions: Vec<PartitionId>,
}

/// A consumer group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummary {
    /// Its name.
    pub name: Arc<str>,
    /// The number of its members.
    pub members: usize,
    /// The kind of its members, such as `consumer` or `connect`. Empty if it never had members.
    pub protocol_type: Arc<str>,
    /// Its state.
    pub state: GroupState,
}
