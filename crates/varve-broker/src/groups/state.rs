//! The replicated state of a shard of the consumer groups.

use std::ops::Deref;

use bytes::Bytes;
use varve_groups::{
    ASSIGNED_SHARD_BYTES_MAX, Command, ConsumerGroupError, DecodeError, GENERATION_BYTES_MAX, Groups,
    Response, SHARD_BYTES_MAX,
};
use varve_replica::{COMMAND_BYTES_MAX, StateMachine};
use varve_types::Timestamp;

use crate::shards::ShardMachine;

/// The groups of a shard as the state machine of a replicated log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardState(Groups);

// One command may bring the state above the limit for new groups and members. Assignments must still fit then.
const _: () = assert!(SHARD_BYTES_MAX + COMMAND_BYTES_MAX < ASSIGNED_SHARD_BYTES_MAX);
// A generation is stored with one command.
const _: () = assert!(GENERATION_BYTES_MAX + 16 * 1024 < COMMAND_BYTES_MAX);

impl ShardMachine for ShardState {
    const KEY_NOUN: &str = "consumer group";
    const BYTES_MAX: usize = ASSIGNED_SHARD_BYTES_MAX;

    fn no_op() -> Command {
        Command::ForgetPartitions { partitions: Vec::new() }
    }
}

impl Deref for ShardState {
    type Target = Groups;

    fn deref(&self) -> &Groups {
        &self.0
    }
}

impl StateMachine for ShardState {
    type Command = Command;
    type Response = Result<Response, ConsumerGroupError>;
    type DecodeError = DecodeError;

    fn encode(command: &Command) -> Bytes {
        command.encode().into()
    }

    fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        Command::decode(bytes)
    }

    fn apply(&mut self, command: Command, _append_time: Timestamp) -> Self::Response {
        self.0.apply(&command)
    }

    fn snapshot(&self) -> Bytes {
        self.0.encode().into()
    }

    fn restore(snapshot: &[u8]) -> Result<Self, DecodeError> {
        Groups::decode(snapshot).map(Self)
    }
}
