//! The commands in a shard's log, and their responses.
//!
//! Postcard encodes variants and fields by position. Add variants only at the end, and change no existing one.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_types::{
    Marker, PartitionId, ProducerEpoch, ProducerId, Timestamp, TransactionNumber, TransactionOutcome,
};

use crate::DecodeError;

/// A change of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Changes nothing.
    NoOp,
    /// A request of a producer.
    Request(Request),
    /// Aborts a transaction after its timeout or for an operator, and fences its epoch. Has no effect, and no response,
    /// unless this very transaction is open.
    Abort {
        /// The transactional id.
        name: Arc<str>,
        /// The transaction's producer. Numbers start again when an id was forgotten, with another producer id.
        producer: ProducerId,
        /// The transaction's number.
        number: TransactionNumber,
    },
    /// Completes transactions whose markers are committed in all their partitions. Other transactions of the same ids
    /// are not affected.
    Written {
        /// Transactional ids, and their markers.
        markers: Vec<(Arc<str>, Marker)>,
    },
    /// Forgets idle ids, at most 1,000. Repeat it while [`has_expired`](crate::Transactions::has_expired) is true.
    Expire {
        /// Ids that have been idle since before this time are forgotten.
        before: Timestamp,
    },
}

impl Command {
    /// Encodes the command for the shard's log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("the format supports all types in commands")
    }

    /// Decodes a command from the shard's log.
    ///
    /// # Errors
    /// If the bytes are malformed, or of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Ok(postcard::from_bytes(bytes)?)
    }
}

/// A request of a producer for its transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The transactional id.
    pub name: Arc<str>,
    /// The sender.
    pub caller: Caller,
    /// A marker of this id that is committed in all its partitions. It saves a [`Command::Written`], but only if the
    /// request changes the state.
    pub written: Option<Marker>,
    /// The requested change.
    pub operation: Operation,
}

/// The sender of a request. A transactional id belongs to the first subject that initializes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Its subject. `None` without authentication: such a caller may use every id, and owns none.
    pub subject: Option<Arc<str>>,
    /// Whether it may use the id even if another subject owns it. The owner does not change.
    pub may_use_others: bool,
}

/// The change that a [`Request`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Starts a producer with a new epoch, and aborts the open transaction. The epoch is 0 only for an unknown id: Flink
    /// relies on that to find the ids that it has used.
    Init {
        /// The longest time for which a transaction may be open, up to [`TIMEOUT_MAX`](crate::TIMEOUT_MAX).
        timeout: Duration,
        /// The id and epoch of a running producer that recovers from an error. It cannot fence a newer instance.
        current: Option<Producer>,
        /// An unused producer id, for the case that the transactional id is unknown.
        fresh_id: ProducerId,
    },
    /// Adds all partitions to the transaction, or none. Opens a transaction with the next number if none is open.
    Add {
        /// The producer.
        producer: Producer,
        /// Partitions of topics, and shards of consumer groups.
        partitions: Vec<PartitionId>,
    },
    /// Decides the outcome of the transaction. A retry gets the same response, even before the markers are written.
    End {
        /// The producer.
        producer: Producer,
        /// The outcome.
        outcome: TransactionOutcome,
        /// The protocol of this request. A producer may change it between transactions.
        protocol: Protocol,
    },
}

/// The version of Kafka's protocol for transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// `transaction.version` 0 and 1. A producer keeps its epoch, so a late request can affect its next transaction.
    Old,
    /// `transaction.version` 2 (KIP-890). Each transaction has its own epoch. A producer may abort a transaction that
    /// has no partition, but cannot commit it.
    New,
}

/// An instance of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// Its id.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: ProducerEpoch,
}

/// A transactional id after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// The id and epoch for the producer's next request.
    pub producer: Producer,
    /// The number of the open transaction, or else of the last one.
    pub number: TransactionNumber,
    /// As [`TransactionalId::last_outcome`](crate::TransactionalId::last_outcome).
    pub last_outcome: Option<TransactionOutcome>,
    /// The marker that has to be written before the next transaction can begin.
    pub marker: Option<Marker>,
}
