//! The transaction coordinator as a pure state machine: transactional ids, their producers, and their transactions.
//!
//! [`Transactions`] is the state of one shard. It only changes through [`Command`]s and [`Transactions::apply`]: all
//! replicas of the shard apply the same commands in the same order, and reach the same state.
//!
//! # The life of a transaction
//!
//! ```text
//!         Add            End, Abort, Init            Written
//! idle -------> open ---------------------> ending -----------> idle
//! ```
//!
//! A transaction is a set of partitions, and has a number. The shard of a consumer group is a partition like any other.
//! One command decides the outcome, which never changes afterwards. The leader of the shard then writes the
//! [marker](TransactionalId::marker) to each partition that still exists, and reports that with [`Command::Written`] or
//! with the producer's next [`Request`]. The next transaction cannot begin before.
//!
//! Deadlines are not part of the state: the leader watches them, and proposes [`Command::Abort`].
//!
//! # Epochs
//!
//! Only the current epoch of a transactional id can change its transaction. The epoch rises when a producer starts
//! ([KIP-98]) or recovers from an error ([KIP-360]), when the server aborts a transaction, and in [`Protocol::New`] at
//! each end of a transaction ([KIP-890]). After epoch 32766 the transactional id gets another producer id. Epoch 32767
//! occurs only in the marker that fences the old one.
//!
//! A request is checked in this order: owner, producer id, epoch, state. A former instance of a producer therefore learns
//! that it is fenced, whatever its successor does.
//!
//! This crate must not depend on I/O, time or the log that carries the commands. Start reading with
//! [`Transactions::apply`]. The rules for one id are in `transactional_id.rs`.
//!
//! [KIP-98]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging
//! [KIP-360]: https://cwiki.apache.org/confluence/pages/viewpage.action?pageId=89068820
//! [KIP-890]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-890%3A+Transactions+Server-Side+Defense

mod command;
mod error;
mod limits;
mod transactional_id;
mod transactions;

pub use command::{Caller, Command, Operation, Producer, Protocol, Request, Response};
pub use error::{DecodeError, TransactionError};
pub use limits::{
    IDLE_TIME_MAX, NAME_BYTES_MAX, PARTITIONS_MAX, SHARD_BYTES_MAX, SUBJECT_SHARE_BYTES_MAX, TIMEOUT_MAX,
};
pub use transactional_id::{TransactionState, TransactionalId};
pub use transactions::Transactions;
