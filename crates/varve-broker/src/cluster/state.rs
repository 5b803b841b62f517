//! The state machine of the controller.

use std::ops::Deref;

use bytes::Bytes;
use varve_controller::{Command, DecodeError, Metadata, MetadataError, Response};
use varve_replica::{CommandLog, StateMachine};
use varve_types::Timestamp;

/// The cluster's metadata as the state machine of a replicated log.
#[derive(Clone, Debug, Default)]
pub struct MetadataState(pub(super) Metadata);

/// The replicated log of the metadata.
pub type MetadataLog = CommandLog<MetadataState>;

impl Deref for MetadataState {
    type Target = Metadata;

    fn deref(&self) -> &Metadata {
        &self.0
    }
}

impl StateMachine for MetadataState {
    type Command = Command;
    type Response = Result<Response, MetadataError>;
    type DecodeError = DecodeError;

    fn encode(command: &Command) -> Bytes {
        command.encode().into()
    }

    fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        Command::decode(bytes)
    }

    fn admit(&self, command: &Command) -> Result<(), Self::Response> {
        self.0.admit(command).map_err(Err)
    }

    fn apply(&mut self, mut command: Command, append_time: Timestamp) -> Self::Response {
        // Commands get their time here, because the clock of the node that has created them may be wrong.
        match &mut command {
            Command::CreateTopic { created_ms, .. }
            | Command::CreateInternalTopic { created_ms, .. }
            | Command::BeginTopic { created_ms, .. } => *created_ms = append_time,
            Command::MaintainNode { started_ms, .. } => *started_ms = append_time,
            Command::SetUser { user, .. } => user.password_set_ms = append_time,
            Command::SetVerifiers { password_set_ms, .. } => *password_set_ms = append_time,
            _ => {}
        }
        self.0.apply(&command)
    }

    fn snapshot(&self) -> Bytes {
        self.0.encode().into()
    }

    fn restore(snapshot: &[u8]) -> Result<Self, DecodeError> {
        Metadata::decode(snapshot).map(Self)
    }
}
