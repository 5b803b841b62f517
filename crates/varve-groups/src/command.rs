//! The commands that change groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_types::{Marker, Offset, PartitionId, Timestamp};

use crate::{Assignor, ConsumerGroupError, GenerationChange, Transaction};

/// A change of a shard's groups, as an entry of the shard's log.
///
/// The encoding is [postcard](https://postcard.jamesmunns.com/wire-format): variants are numbered in their order, and
/// fields have no names. A change of the format needs a new variant at the end, and a new feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A member joins, changes its subscription, or confirms that it has given up partitions.
    Heartbeat(Heartbeat),
    /// Sets the partitions that each member should own.
    Assign {
        /// The group.
        group: Arc<str>,
        /// [`Members::revision`](crate::Members::revision) when the assignment was computed. Rejected if it has
        /// changed.
        revision: u64,
        /// The partitions of each member. Members that are not listed get none. Rejected if it lists the former id of a
        /// static member that has returned.
        assignment: Vec<(Arc<str>, Vec<PartitionId>)>,
    },
    /// Removes a member.
    Leave {
        /// The group.
        group: Arc<str>,
        /// The member.
        member: Arc<str>,
        /// Whether a static member keeps its assignment, because it will return soon.
        keep_assignment: bool,
        /// The current time.
        now: Timestamp,
    },
    /// Stores offsets.
    Commit {
        /// The group. It is created if it does not exist.
        group: Arc<str>,
        /// The member that commits. `None` for clients and tools that are not members: they may only commit while the
        /// group has none.
        member: Option<CommittingMember>,
        /// The offsets.
        offsets: Vec<NewOffset>,
        /// The subject of the client, see [`Group::subject`](crate::Group::subject).
        subject: Option<Arc<str>>,
        /// The current time.
        now: Timestamp,
    },
    /// Deletes offsets, pending ones too. Rejected if a member reads one of the topics, or still owns one of the partitions.
    DeleteOffsets {
        /// The group.
        group: Arc<str>,
        /// Their partitions, by topic.
        topics: BTreeMap<Arc<str>, Vec<PartitionId>>,
    },
    /// Deletes a group without members and pending offsets, with its offsets.
    DeleteGroup {
        /// The group.
        group: Arc<str>,
    },
    /// Deletes the offsets of partitions whose topics were deleted.
    ForgetPartitions {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Deletes the groups that have had neither members nor commits since a time, and have no pending offsets.
    Expire {
        /// The time.
        before: Timestamp,
    },
    /// Changes the generation of a group that uses Kafka's classic protocol.
    ChangeGeneration {
        /// The group. A new generation creates it if it does not exist.
        group: Arc<str>,
        /// The change.
        change: GenerationChange,
        /// The subject of the member that has joined last, see [`Group::subject`](crate::Group::subject).
        subject: Option<Arc<str>>,
        /// The current time.
        now: Timestamp,
    },
    /// Stores offsets from a backup for the partitions that have none, also while the group has members.
    RestoreOffsets {
        /// The group. It is created if it does not exist.
        group: Arc<str>,
        /// The offsets.
        offsets: Vec<NewOffset>,
        /// The current time.
        now: Timestamp,
    },
    /// Stores offsets as pending until a transaction ends: all of them, or none. Rejected if it has ended already.
    CommitInTransaction {
        /// The group. It is created if it does not exist.
        group: Arc<str>,
        /// The transaction, which contains this shard.
        transaction: Transaction,
        /// The member that has processed the records. `None` is allowed while the group has members too, because
        /// producers from before KIP-447 name none.
        member: Option<CommittingMember>,
        /// The offsets.
        offsets: Vec<NewOffset>,
        /// The subject of the client, see [`Group::subject`](crate::Group::subject).
        subject: Option<Arc<str>>,
        /// The current time.
        now: Timestamp,
    },
    /// Stores or drops the pending offsets of a transaction in all groups. It is never rejected, and has no effect if the
    /// transaction has ended already.
    EndTransaction {
        /// The transaction and its outcome.
        marker: Marker,
        /// The current time.
        now: Timestamp,
    },
    /// Forgets the transactions that have ended before a time. Their late commits are no longer rejected.
    ForgetTransactions {
        /// The time.
        before: Timestamp,
    },
}

/// A heartbeat of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The group.
    pub group: Arc<str>,
    /// The member's id, which it chose at random when it joined.
    pub member: Arc<str>,
    /// The instance id of a static member: a process that restarts with the same one keeps its partitions.
    pub instance: Option<Arc<str>>,
    /// The epoch of the last answer that the member received; 0 to join.
    pub epoch: u32,
    /// What the member subscribes to. Required to join; `None` leaves it unchanged.
    pub subscription: Option<Subscription>,
    /// The partitions that the member owns. `None` confirms nothing.
    pub owned: Option<Vec<PartitionId>>,
    /// The subject of the client, see [`Group::subject`](crate::Group::subject).
    pub subject: Option<Arc<str>>,
}

/// The subscription of a member, and its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The topics, sorted. They need not exist.
    pub topics: Vec<Arc<str>>,
    /// The regular expression that selected topics. The coordinator evaluates it, and adds the matching topics to
    /// `topics`.
    pub pattern: Option<Arc<str>>,
    /// The assignor that the member asks for.
    pub assignor: Option<Assignor>,
    /// After this time without a heartbeat the member is removed, in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member may take to give up partitions, in milliseconds. Then it is removed.
    pub rebalance_timeout_ms: u32,
    /// The client id, for display.
    pub client_id: Arc<str>,
    /// The address of the client, for display.
    pub client_host: Arc<str>,
}

/// The member that commits offsets, and its state when it sent the commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittingMember {
    /// The member's id.
    pub member: Arc<str>,
    /// The epoch of the last answer that it received. In Kafka's classic protocol the id of the generation.
    pub epoch: u32,
    /// Numbers the member's commits, from 1 on: one that arrives after a newer one has no effect. 0 if the client does
    /// not number them.
    pub sequence: u64,
}

/// An offset to store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewOffset {
    /// The partition.
    pub partition: PartitionId,
    /// The offset of the next record to read. [`Offset::MAX`] deletes the stored offset.
    pub offset: Offset,
    /// Kafka's leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// Text stored by the client.
    pub metadata: Arc<str>,
}

/// The result of an accepted command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// Members whose waiting heartbeats should be answered: they can get partitions that this command has freed, or
    /// were replaced.
    pub ready: Vec<Arc<str>>,
    /// The partitions whose offsets were rejected, with the reasons. The other offsets are stored.
    pub refused: Vec<(PartitionId, ConsumerGroupError)>,
}
