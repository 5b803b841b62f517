//! Errors of commands and snapshots.

use thiserror::Error;

use crate::limits::{NAME_BYTES_MAX, TIMEOUT_MAX};

/// Why a request was rejected. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TransactionError {
    /// The producer's epoch is not the current one.
    #[error(
        "the producer is fenced: a newer instance has started, or the server has aborted its transaction after the timeout or for an operator"
    )]
    Fenced,
    /// The markers of the previous transaction are not written yet.
    #[error("the previous transaction is still ending: try again")]
    Busy,
    /// No transaction is open, and the request is not a retry of the one that has ended the last transaction.
    #[error("no transaction is open: it has not begun, or has ended already")]
    InvalidState,
    /// The transactional id was never initialized, was forgotten, or has another producer id.
    #[error("the transactional id is unknown, or has another producer id: initialize the producer again")]
    UnknownProducer,
    /// The transactional id belongs to another subject.
    #[error(
        "the transactional id belongs to another subject: use another id, or ask for a rule that allows this one"
    )]
    NotOwner,
    /// The transactional id is empty or too long.
    #[error("a transactional id must have 1 to {NAME_BYTES_MAX} bytes")]
    InvalidName,
    /// The timeout is zero or too long.
    #[error("the timeout of a transaction must be between 1 ms and {} ms", TIMEOUT_MAX.as_millis())]
    InvalidTimeout,
    /// A limit was reached, and forgetting idle ids would not help.
    #[error("{what} reached the limit of {max}: use fewer or smaller transactions")]
    Full {
        /// The limited quantity.
        what: &'static str,
        /// The limit.
        max: usize,
    },
}

/// Data that this version cannot decode as a command or snapshot.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// The data is malformed, or was written by a newer version.
    #[error("malformed, or written by a newer version: {0}")]
    Malformed(#[from] postcard::Error),
    /// The snapshot has another version.
    #[error("the snapshot has version {0}, which this server does not support")]
    Version(u32),
}
