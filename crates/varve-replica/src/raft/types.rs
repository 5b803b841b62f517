//! The types with which openraft is instantiated: entries, their ids, and the outcome of a proposal.

use super::membership;
use crate::Produced;
use crate::metrics::StageTimer;
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_std::LeaderId;
use openraft::impls::{BoxedErrorSource, InlineBatch};
use openraft::raft::responder::Responder;
use openraft::rt::tokio::TokioRuntime;
use openraft::type_config::alias::{CommittedLeaderIdOf, LogIdOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, RaftTypeConfig};
use std::fmt;
use std::sync::Arc;
use varve_env::telemetry::{Stage, TraceContext};
use varve_storage::{Entry, EntryKind};
use varve_types::{Index, Term, Timestamp};

/// The type configuration of all groups. A leader is identified by its term alone, as in the Raft paper, so an entry's
/// id on disk is its term and index. Members have an id and no address: [`PeerNetwork`](crate::PeerNetwork) knows the
/// addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = LogEntry;
    /// The acknowledgement of an applied batch. `None` for an entry without records, such as a batch that was voided
    /// because the log ended at another offset than the proposer expected.
    type R = Option<Produced>;
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<u64, ()>;
    type Payload = EntryPayload<LogEntry, RaftMembership>;
    type Entry = LogEntry;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = OutcomeCallback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(crate) type LeaderTerm = CommittedLeaderIdOf<Types>;
pub(crate) type RaftLogId = LogIdOf<Types>;
pub(crate) type RaftVote = VoteOf<Types>;
pub(crate) type RaftMembership = openraft::Membership<u64, ()>;
pub(crate) type RaftStoredMembership = StoredMembershipOf<Types>;

/// Converts the id of an entry to openraft's type.
pub(crate) fn to_raft(log_id: varve_storage::LogId) -> RaftLogId {
    RaftLogId::new(LeaderTerm::new(log_id.term.get()), log_id.index.get())
}

/// Converts the id of an entry from openraft's type.
pub(crate) fn from_raft(log_id: &RaftLogId) -> varve_storage::LogId {
    varve_storage::LogId::new(Term::new(log_id.leader_id.term), Index::new(log_id.index))
}

/// The callback for the outcome of a proposal. Dropped without a call if openraft stops first.
pub(crate) struct OutcomeCallback<T> {
    call: Box<dyn FnOnce(T) + Send>,
    /// Set if the stages of a batch are measured.
    pub(super) timer: Option<Arc<StageTimer>>,
}

impl<T> OutcomeCallback<T> {
    pub(crate) fn new(call: impl FnOnce(T) + Send + 'static) -> Self {
        Self { call: Box::new(call), timer: None }
    }
}

impl<T: Send + 'static> Responder<Types, T> for OutcomeCallback<T> {
    fn on_commit(&mut self, _log_id: RaftLogId) {
        if let Some(timer) = &self.timer {
            timer.end(Stage::Replicate);
        }
    }

    fn on_complete(self, result: T) {
        (self.call)(result);
    }
}

/// A log entry with the metadata that openraft requires.
#[derive(Clone)]
pub(crate) struct LogEntry {
    leader: LeaderTerm,
    pub(crate) entry: Entry,
    /// Whether this node proposed the entry. Otherwise, it was read from the log or received from the leader, and its
    /// base offset is final.
    pub(super) is_own: bool,
    /// Set if this node proposed the entry, and measures its stages.
    pub(super) timer: Option<Arc<StageTimer>>,
    /// The trace that the entry belongs to, if it is recorded.
    pub(super) trace: Option<TraceContext>,
}

impl LogEntry {
    /// An entry that this node proposes. openraft replaces its id. A batch has the base offset for which the proposer
    /// has checked it.
    pub(crate) fn proposed(entry: Entry) -> Self {
        Self { is_own: true, ..Self::stored(entry) }
    }

    /// An entry that was read from the log or received from the leader.
    pub(crate) fn stored(entry: Entry) -> Self {
        let leader = LeaderTerm::new(entry.log_id.term.get());
        Self { leader, entry, is_own: false, timer: None, trace: None }
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = LeaderTerm;
    type Payload = EntryPayload<LogEntry, RaftMembership>;

    fn new(log_id: RaftLogId, payload: Self::Payload) -> Self {
        let id = from_raft(&log_id);
        let no_time = Timestamp::default();
        match payload {
            EntryPayload::Blank => Self::proposed(Entry::blank(id, no_time)),
            EntryPayload::Membership(members) => {
                Self::proposed(Entry::membership(id, no_time, membership::encode(&members)))
            }
            EntryPayload::Normal(mut proposed) => {
                proposed.leader = log_id.leader_id;
                proposed.entry.log_id = id;
                proposed
            }
        }
    }

    fn log_id_parts(&self) -> (&LeaderTerm, u64) {
        (&self.leader, self.entry.log_id.index.get())
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        if self.entry.kind != EntryKind::Membership {
            return None;
        }
        // Malformed memberships and those of newer versions are rejected when the entry is received.
        membership::decode(&self.entry.body)
    }
}

impl fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never log the body: it is user data.
        write!(f, "{} {:?} of {} bytes", self.entry.log_id, self.entry.kind, self.entry.body.len())
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
