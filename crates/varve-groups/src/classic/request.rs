//! The requests and responses of Kafka's classic group protocol, and the effects of
//! [`ClassicGroups`](crate::ClassicGroups).

use std::sync::Arc;

use thiserror::Error;

use crate::{ConsumerGroupError, GenerationChange};

/// Identifies a request that may have to wait for its answer. Chosen by the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An action that the caller of [`ClassicGroups`](crate::ClassicGroups) has to execute. Each request gets exactly one
/// answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassicEffect {
    /// Answer a JoinGroup request.
    Joined {
        /// The request.
        request: RequestId,
        /// The answer.
        result: Result<JoinedGroup, ClassicGroupError>,
    },
    /// Answer a SyncGroup request.
    Synced {
        /// The request.
        request: RequestId,
        /// The answer.
        result: Result<SyncedGroup, ClassicGroupError>,
    },
    /// Answer a LeaveGroup request.
    Left {
        /// The request.
        request: RequestId,
        /// A result for each member in the request.
        results: Vec<Result<(), ClassicGroupError>>,
    },
    /// Propose [`Command::ChangeGeneration`](crate::Command::ChangeGeneration), and pass the outcome to
    /// [`ClassicGroups::proposal_completed`](crate::ClassicGroups::proposal_completed). While the outcome is unknown
    /// and the term has not ended, propose the command again: a repeated one has no effect. It is never too large for the
    /// log. A group has at most one such command in flight.
    Propose {
        /// The group.
        group: Arc<str>,
        /// The change.
        change: GenerationChange,
        /// The subject of the member that has joined last.
        subject: Option<Arc<str>>,
    },
}

/// A member in a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberIdentity {
    /// The id. Empty if the member has none yet, or an administrator removes a static member.
    pub member: Arc<str>,
    /// The instance id of a static member (KIP-345).
    pub instance: Option<Arc<str>>,
}

/// A JoinGroup request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinGroup {
    /// The group.
    pub group: Arc<str>,
    /// The member. Its id is empty when it joins for the first time.
    pub identity: MemberIdentity,
    /// The subject of the client, see [`Group::subject`](crate::Group::subject).
    pub subject: Option<Arc<str>>,
    /// The id to give to a member without one. It must be new and hard to guess: Kafka appends a UUID to the client id.
    pub new_id: Arc<str>,
    /// Whether a new member has to join again with the id that it is given (KIP-394; version 4 and later).
    pub requires_id: bool,
    /// Whether the client understands [`JoinedGroup::skips_assignment`] (KIP-814; version 9 and later).
    pub may_skip_assignment: bool,
    /// The client id, for display.
    pub client_id: Arc<str>,
    /// The address of the client, for display.
    pub client_host: Arc<str>,
    /// After this time without a heartbeat the member is removed, in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member may take to join again in a rebalance, in milliseconds. At least the session timeout is
    /// used, also for version 0, which has none.
    pub rebalance_timeout_ms: u32,
    /// The kind of the members, such as `consumer` or `connect`.
    pub protocol_type: Arc<str>,
    /// The protocols that the member supports, the preferred one first.
    pub protocols: Vec<Protocol>,
}

/// A protocol that a member supports. For consumers it is an assignor, with their subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name.
    pub name: Arc<str>,
    /// Data for the leader. Opaque, except for the topics of consumers.
    pub metadata: Arc<[u8]>,
}

/// The answer to a JoinGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGroup {
    /// The member's id.
    pub member: Arc<str>,
    /// The id of the generation.
    pub generation: i32,
    /// The kind of the members.
    pub protocol_type: Arc<str>,
    /// The protocol that all members support.
    pub protocol: Arc<str>,
    /// The member that assigns the partitions.
    pub leader: Arc<str>,
    /// For the leader: all members. For the others: empty.
    pub members: Vec<JoinedMember>,
    /// For a static leader that has returned: the assignment is still valid, and the leader must not compute a new one
    /// (KIP-814).
    pub skips_assignment: bool,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// The member.
    pub identity: MemberIdentity,
    /// The metadata of the chosen protocol.
    pub metadata: Arc<[u8]>,
}

/// A SyncGroup request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncGroup {
    /// The group.
    pub group: Arc<str>,
    /// The member.
    pub identity: MemberIdentity,
    /// The id of the generation that the member has joined.
    pub generation: i32,
    /// The kind of the members, if the client sends it (version 5 and later).
    pub protocol_type: Option<Arc<str>>,
    /// The chosen protocol, if the client sends it (version 5 and later).
    pub protocol: Option<Arc<str>>,
    /// From the leader: the assignment of each member.
    pub assignments: Vec<(Arc<str>, Arc<[u8]>)>,
}

/// The answer to a SyncGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncedGroup {
    /// The kind of the members.
    pub protocol_type: Arc<str>,
    /// The protocol that all members support.
    pub protocol: Arc<str>,
    /// The assignment of the member.
    pub assignment: Arc<[u8]>,
}

/// Why a request was rejected. Each variant has its own Kafka error code. The protocol layer adds errors that do not
/// depend on the group, such as `NOT_COORDINATOR` (16) and `COORDINATOR_NOT_AVAILABLE` (15).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ClassicGroupError {
    /// `ILLEGAL_GENERATION` (22): the member has missed a rebalance, and has to join again.
    #[error("the generation is not the current one: join again")]
    IllegalGeneration,
    /// `INCONSISTENT_GROUP_PROTOCOL` (23): the member has no protocol in common with the others.
    #[error("the member supports no protocol that all other members of the group support")]
    InconsistentProtocol,
    /// `INVALID_GROUP_ID` (24).
    #[error("the group's name is empty or too long")]
    InvalidGroupId,
    /// `UNKNOWN_MEMBER_ID` (25): the member was removed, and has to join without an id.
    #[error("the group does not have this member: it has left, or its session has expired")]
    UnknownMember,
    /// `INVALID_SESSION_TIMEOUT` (26).
    #[error("the session timeout must be from 6 seconds to 30 minutes")]
    InvalidSessionTimeout,
    /// `REBALANCE_IN_PROGRESS` (27): the member has to join again.
    #[error("the group is rebalancing: join again")]
    RebalanceInProgress,
    /// `POLICY_VIOLATION` (44): a limit was reached.
    #[error("{what} reached the limit of {max}")]
    LimitReached {
        /// The limited quantity.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// `MEMBER_ID_REQUIRED` (79): the member has to join again with this id (KIP-394).
    #[error("join again as {member:?}")]
    MemberIdRequired {
        /// The id.
        member: Arc<str>,
    },
    /// `GROUP_MAX_SIZE_REACHED` (81).
    #[error("the group cannot have more members")]
    GroupFull,
    /// `FENCED_INSTANCE_ID` (82): another process has joined with the same instance id.
    #[error("another member with the same instance id has replaced this one")]
    FencedInstance,
}

impl ClassicGroupError {
    /// Kafka's error code.
    #[must_use]
    pub fn kafka_code(&self) -> i16 {
        match self {
            Self::IllegalGeneration => 22,
            Self::InconsistentProtocol => 23,
            Self::InvalidGroupId => 24,
            Self::UnknownMember => 25,
            Self::InvalidSessionTimeout => 26,
            Self::RebalanceInProgress => 27,
            Self::LimitReached { .. } => 44,
            Self::MemberIdRequired { .. } => 79,
            Self::GroupFull => 81,
            Self::FencedInstance => 82,
        }
    }
}

/// Converts the error of a rejected [`Command::Commit`](crate::Command::Commit) or
/// [`Command::ChangeGeneration`](crate::Command::ChangeGeneration).
impl From<ConsumerGroupError> for ClassicGroupError {
    fn from(error: ConsumerGroupError) -> Self {
        match error {
            ConsumerGroupError::GroupNotFound
            | ConsumerGroupError::UnknownMember { .. }
            | ConsumerGroupError::NotEmpty { .. }
            | ConsumerGroupError::InTransaction => Self::UnknownMember,
            ConsumerGroupError::StaleEpoch { .. }
            | ConsumerGroupError::StaleAssignment
            | ConsumerGroupError::NotOwner { .. }
            | ConsumerGroupError::ProducerFenced { .. }
            | ConsumerGroupError::TransactionEnded { .. }
            | ConsumerGroupError::Superseded => Self::IllegalGeneration,
            ConsumerGroupError::InstanceReplaced { .. } => Self::FencedInstance,
            ConsumerGroupError::OtherProtocol { .. } => Self::InconsistentProtocol,
            ConsumerGroupError::LimitReached { what, max } => Self::LimitReached { what, max },
        }
    }
}
