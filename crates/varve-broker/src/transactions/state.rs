//! The replicated state of a shard of the transactions, and its errors.

use std::ops::Deref;

use bytes::Bytes;
use varve_replica::StateMachine;
use varve_transactions::{Command, DecodeError, Response, SHARD_BYTES_MAX, TransactionError, Transactions};
use varve_types::{ApiError, Reason, Timestamp, meta};

use crate::error::quota;
use crate::shards::ShardMachine;

/// The transactional ids of a shard as the state machine of a replicated log.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransactionShardState(Transactions);

impl ShardMachine for TransactionShardState {
    const KEY_NOUN: &str = "transactional id";
    const BYTES_MAX: usize = SHARD_BYTES_MAX;

    fn no_op() -> Command {
        Command::NoOp
    }
}

impl Deref for TransactionShardState {
    type Target = Transactions;

    fn deref(&self) -> &Transactions {
        &self.0
    }
}

impl StateMachine for TransactionShardState {
    type Command = Command;
    type Response = Result<Option<Response>, TransactionError>;
    type DecodeError = DecodeError;

    fn encode(command: &Command) -> Bytes {
        command.encode().into()
    }

    fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        Command::decode(bytes)
    }

    fn apply(&mut self, command: Command, append_time: Timestamp) -> Self::Response {
        self.0.apply(&command, append_time)
    }

    fn snapshot(&self) -> Bytes {
        self.0.encode().into()
    }

    fn restore(snapshot: &[u8]) -> Result<Self, DecodeError> {
        Transactions::decode(snapshot).map(Self)
    }
}

/// A request that was refused for a transactional id.
pub(super) fn transaction_error(name: &str, error: TransactionError) -> ApiError {
    let message = format!("transactional id {name:?}: {error}");
    match error {
        TransactionError::Fenced => ApiError::new(Reason::Fenced, message),
        TransactionError::Busy => ApiError::new(Reason::TransactionBusy, message),
        TransactionError::InvalidState => ApiError::new(Reason::TransactionState, message),
        TransactionError::UnknownProducer => ApiError::new(Reason::TransactionalIdUnknown, message),
        TransactionError::NotOwner => ApiError::new(Reason::PermissionDenied, message),
        TransactionError::InvalidName => {
            ApiError::new(Reason::InvalidRequest, message).with(meta::FIELD, "transactional_id")
        }
        TransactionError::InvalidTimeout => ApiError::new(Reason::TransactionTimeoutInvalid, message),
        TransactionError::Full { .. } => quota("transactions", message),
    }
}

/// A request of an operator for an unknown transactional id.
pub(super) fn not_found(name: &str) -> ApiError {
    let message = format!("the transactional id {name:?} does not exist, or was forgotten");
    ApiError::new(Reason::TransactionNotFound, message)
}
