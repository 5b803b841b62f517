//! Errors of commands.

use thiserror::Error;
use varve_types::{PartitionId, ProducerEpoch, ProducerId};

/// Why a command was rejected. A rejected command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConsumerGroupError {
    /// The group does not exist.
    #[error("the group does not exist")]
    GroupNotFound,
    /// The member has left, or was removed because its session has expired.
    #[error("the group has no member {member:?}: it has left, or its session has expired")]
    UnknownMember {
        /// The member's id.
        member: String,
    },
    /// The member's epoch is neither the current one nor the one before.
    #[error("the epoch {epoch} of member {member:?} is not current: its epoch is {current}")]
    StaleEpoch {
        /// The member's id.
        member: String,
        /// The epoch in the request.
        epoch: u32,
        /// The member's epoch.
        current: u32,
    },
    /// Another member with the same instance id has joined since.
    #[error("another member with the instance id {instance:?} has replaced this one")]
    InstanceReplaced {
        /// The instance id.
        instance: String,
    },
    /// The group has members, and the request needs one without.
    #[error("the group has {members} members: stop them first")]
    NotEmpty {
        /// The number of members.
        members: usize,
    },
    /// The group has members that use the other protocol: KIP-848 or Kafka's classic one.
    #[error(
        "the group has {members} members that use another protocol: stop them first, and wait until the sessions of static members expire"
    )]
    OtherProtocol {
        /// The number of members.
        members: usize,
    },
    /// Members or topics have changed since the assignment was computed.
    #[error("the group has changed since the assignment was computed")]
    StaleAssignment,
    /// The partition belongs to another member, or the member's epoch is older than its ownership.
    #[error("partition {partition} no longer belongs to the member")]
    NotOwner {
        /// The partition.
        partition: PartitionId,
    },
    /// The member has sent a newer commit, which arrived first.
    #[error("a newer commit of the member arrived first")]
    Superseded,
    /// The producer has a higher epoch.
    #[error(
        "the epoch {epoch} of producer {producer} is fenced: its transaction has ended, or a newer instance runs"
    )]
    ProducerFenced {
        /// The producer.
        producer: ProducerId,
        /// The epoch in the request.
        epoch: ProducerEpoch,
    },
    /// The commit arrived after the marker of its transaction.
    #[error("the transaction of producer {producer} has already ended: commit the offsets in a new one")]
    TransactionEnded {
        /// The producer.
        producer: ProducerId,
    },
    /// The group has pending offsets, and the request needs one without.
    #[error("an open transaction has committed offsets of the group: wait until it ends, or abort it")]
    InTransaction,
    /// A limit was reached.
    #[error("{what} reached the limit of {max}")]
    LimitReached {
        /// The limited quantity.
        what: &'static str,
        /// The limit.
        max: usize,
    },
}
