//! Consumer groups as a pure state machine: members, the assignment of partitions to them, and committed offsets.
//!
//! [`Groups`] is the state of one shard. It only changes through [`Command`]s and [`Groups::apply`]: all replicas of
//! the shard apply the same commands in the same order, and reach the same state.
//!
//! # The protocol of KIP-848
//!
//! Members follow the protocol of [KIP-848]. A member joins and then sends heartbeats. Each one contains the partitions
//! that it owns, and the answer contains those that it should own. The assignment itself is a command too
//! ([`Command::Assign`]): the coordinator computes it with an [`Assignor`] whenever members or topics have changed.
//!
//! A partition never has two owners. It is revoked in two steps: the answer to a heartbeat no longer contains it, and
//! the next heartbeat of the member confirms that it was released. Only then is it assigned to its next owner. Every
//! change of a member's partitions gets a new *epoch*. A heartbeat confirms something only if it has the newest epoch,
//! so that a delayed one has no effect.
//!
//! A commit contains the epoch that the member had when it sent the commit. It is accepted only if the member owned the
//! partition in that epoch and still owns it (KIP-1251). A member that was removed, or that has lost a partition, can
//! therefore not overwrite the offsets of its successor.
//!
//! Sessions and other deadlines are not part of the state: the coordinator watches them, and proposes
//! [`Command::Leave`].
//!
//! # Kafka's classic protocol
//!
//! Most of Kafka's clients still use the protocol before KIP-848: all members join again in each rebalance, and one of
//! them assigns the partitions. The replicated state contains the result of the last rebalance, the [`Generation`].
//! [`ClassicGroups`], which the coordinator keeps in memory, contains the state of a rebalance in progress. A group has
//! members of one protocol at a time.
//!
//! # Transactions
//!
//! The offsets that a [`Transaction`] commits are *pending* until its marker arrives ([`Command::EndTransaction`]), which
//! stores or drops them. Of several commits for a partition, the one that is later in the log wins, whatever the order
//! of their markers.
//!
//! This crate must not depend on I/O, time or the log that carries the commands. Start reading with [`Groups::apply`],
//! or with [`ClassicGroups`] for the classic protocol.
//!
//! [KIP-848]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-848%3A+The+Next+Generation+of+the+Consumer+Rebalance+Protocol

mod assignor;
mod classic;
mod command;
mod error;
mod generation;
mod group;
mod groups;
mod limits;
mod members;
mod transactions;
mod usage;

pub use assignor::{Assignor, Subscriber, TopicPartitions};
pub use classic::{
    CONSUMER_PROTOCOL_TYPE, ClassicEffect, ClassicGroupError, ClassicGroups, ClassicState, JoinGroup,
    JoinedGroup, JoinedMember, MemberIdentity, Protocol, RequestId, SyncGroup, SyncedGroup,
    assigned_partitions, encode_assignment, encode_subscription, subscribed_topics,
};
pub use command::{Command, CommittingMember, Heartbeat, NewOffset, Response, Subscription};
pub use error::ConsumerGroupError;
pub use generation::{Generation, GenerationChange, GenerationMember, ReturnedMember};
pub use group::{CommittedOffset, Group, ReadTopics};
pub use groups::{DecodeError, Groups};
pub use limits::{
    ASSIGNED_SHARD_BYTES_MAX, CLASSIC_SESSION_TIMEOUT_MS, GENERATION_BYTES_MAX, GROUP_NAME_BYTES_MAX,
    MEMBER_ID_BYTES_MAX, MEMBER_IDS_BYTES_MAX, MEMBERS_MAX, OFFSET_METADATA_BYTES_MAX, PATTERN_BYTES_MAX,
    SHARD_BYTES_MAX, SUBSCRIBED_TOPICS_MAX, TRANSACTIONS_MAX,
};
pub use members::{Member, Members};
pub use transactions::Transaction;
