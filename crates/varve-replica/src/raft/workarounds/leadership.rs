//! The leader of a group, as far as this replica can tell.
//!
//! openraft names the last known leader until another one is elected, and a leader without a quorum continues to call
//! itself the leader. Neither violates consistency, but clients would be sent to a node that does not respond. Three
//! parts improve on that:
//!
//! - [`Leadership`] only names this replica while a majority has answered it recently.
//! - [`RaftGroup::leader`] forgets another leader that was not heard for the longest election timeout.
//! - [`MemberContacts`] pauses a leader without a quorum. If it can still send to its followers, although their answers
//!   do not arrive, its heartbeats would prevent them from electing another leader. After a pause it sends again for
//!   the same time: the others may need entries that only it has, without which none of them can win an election.
//!   openraft's `quorum_loss_probe_interval` is no replacement. openraft does not see the heartbeats of an idle group,
//!   and could pause the first ones after the group was idle. Heartbeats have a connection of their own, which can remain
//!   when new ones fail. So the answers of members that receive no entries do not count towards the quorum.

use crate::raft::failure_detector::RunTime;
use crate::raft::group::RaftGroup;
use crate::raft::types::{RaftVote, Types};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;
use varve_types::{NodeId, Term};

/// How long all requests with entries must fail before a member counts as not reached.
const UNREACHED_TIME_MIN: Duration = Duration::from_secs(15);

/// The leader and the term, as a replica knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The leader. `None` if it is unknown, or if this replica considers itself the leader but has lost its quorum.
    pub(crate) leader: Option<NodeId>,
    /// The current term of this replica.
    pub(crate) term: Term,
}

impl Leadership {
    /// The current term, if `node` leads in it.
    pub(crate) fn led_by(&self, node: NodeId) -> Option<Term> {
        (self.leader == Some(node)).then_some(self.term)
    }
}

impl RaftGroup {
    /// Derives the leadership from openraft's metrics and the answers of the members, and publishes it. Called when the
    /// metrics change, and before each heartbeat.
    pub(super) fn update_leadership(&self) {
        // The lock also keeps two callers from publishing their results in the wrong order.
        let mut leading_since = self.leading_since.lock().unwrap_or_else(PoisonError::into_inner);
        let this = self.node();
        let metrics = self.raft_metrics.borrow_watched();
        let term = Term::new(metrics.vote.leader_id.term);
        let is_leader = self.leader_vote(&metrics).is_some();
        let leader = if is_leader {
            let since = match *leading_since {
                Some((held, since)) if held == term => since,
                _ => self.peers().failure_detector().now(),
            };
            *leading_since = Some((term, since));
            self.has_quorum(&metrics, term, since).then_some(this)
        } else {
            // openraft names this node as the leader slightly before it has taken over.
            metrics.current_leader.map(NodeId::new).filter(|leader| *leader != this)
        };
        drop(metrics);
        self.member_contacts.set_quorum_lost(is_leader && leader.is_none());
        self.set_leadership(Leadership { leader, term });
    }

    /// The vote with which this replica leads, according to openraft. Its metrics show a new leader slightly before
    /// they show that its vote is committed.
    pub(super) fn leader_vote(&self, metrics: &RaftServerMetrics<Types>) -> Option<RaftVote> {
        let vote = metrics.vote;
        let is_own = vote.committed && vote.leader_id.voted_for == self.node().get();
        (metrics.state.is_leader() && is_own).then_some(vote)
    }

    /// Whether a majority has answered this leader recently. The begin of its leadership counts as an answer.
    fn has_quorum(&self, metrics: &RaftServerMetrics<Types>, term: Term, leading_since: RunTime) -> bool {
        let detector = self.peers().failure_detector();
        let answers = |voter: &NodeId| {
            let answered = self.member_contacts.last_answer(*voter, term).unwrap_or(leading_since);
            *voter == self.node() || !detector.has_expired(*voter, answered, self.timing.quorum_loss_max())
        };
        metrics
            .membership_config
            .get_joint_config()
            .iter()
            .all(|voters| voters.iter().copied().map(NodeId::new).filter(answers).count() * 2 > voters.len())
    }

    /// Records a message from the leader with this vote, unless it is of an earlier term.
    pub(crate) fn record_leader_contact(&self, vote: &RaftVote) {
        let known = self.last_leadership();
        let term = Term::new(vote.leader_id.term);
        if term < known.term {
            return;
        }
        let detector = self.peers().failure_detector();
        let now = detector.now();
        let previous = self.leader_contact.replace(now);
        let sender = NodeId::new(vote.leader_id.voted_for);
        let first_election = self.timing.election_max() + Duration::from_millis(self.timing.election_ms);
        // A leader that was restarted has another term.
        if now >= previous + first_election
            && known.led_by(sender) == Some(term)
            && detector.has_expired(sender, previous, first_election)
        {
            detector.record_late_message(sender);
        }
    }
}

/// Publishes the leadership of a group until openraft stops.
pub(crate) async fn observe(
    group: Weak<RaftGroup>,
    mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
) {
    while let Some(running) = group.upgrade() {
        running.update_leadership();
        drop(running);
        if metrics.changed().await.is_err() {
            break;
        }
    }
    if let Some(group) = group.upgrade() {
        group.set_stopped();
    }
}

/// The time of the last message from the leader. The start of the replica, and each change of its [`Leadership`], count
/// as one.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    run_time_ms: AtomicU64,
}

impl LeaderContact {
    pub(crate) fn new(now: RunTime) -> Self {
        Self { run_time_ms: AtomicU64::new(now.as_millis() as u64) }
    }

    pub(crate) fn get(&self) -> RunTime {
        RunTime::from_millis(self.run_time_ms.load(Ordering::Relaxed))
    }

    /// Records a message, and returns the time of the previous one.
    pub(crate) fn replace(&self, now: RunTime) -> RunTime {
        RunTime::from_millis(self.run_time_ms.fetch_max(now.as_millis() as u64, Ordering::Relaxed))
    }
}

/// How the other members answer the requests of this replica, and whether a leader without a quorum may send to them.
#[derive(Debug)]
pub(crate) struct MemberContacts {
    /// Duration of a pause, and of the time between two pauses.
    pause: Duration,
    state: Mutex<ContactState>,
    /// Has a clone for each request for a vote that a running node has not answered yet.
    awaited_votes: Arc<()>,
}

#[derive(Debug, Default)]
struct ContactState {
    quorum_lost_at: Option<Instant>,
    members: BTreeMap<NodeId, MemberContact>,
}

#[derive(Debug, Default)]
struct MemberContact {
    /// The last answer to this replica as the leader, with the term of the request.
    answer: Option<(Term, RunTime)>,
    /// The first and the last request with entries or a snapshot that was lost since one has arrived.
    losses: Option<(Instant, Instant)>,
}

impl MemberContact {
    fn is_unreached(&self) -> bool {
        // The time since the last loss does not count: a large request may still be on its way.
        self.losses.is_some_and(|(first, last)| last - first >= UNREACHED_TIME_MIN)
    }
}

impl MemberContacts {
    pub(crate) fn new(pause: Duration) -> Self {
        Self {
            pause: pause.max(Duration::from_millis(1)),
            state: Mutex::default(),
            awaited_votes: Arc::default(),
        }
    }

    /// Records that a member follows this replica in a term.
    pub(crate) fn record_answer(&self, member: NodeId, term: Term, now: RunTime) {
        let mut state = self.lock();
        let contact = state.members.entry(member).or_default();
        if !contact.is_unreached() {
            contact.answer = contact.answer.max(Some((term, now)));
        }
    }

    /// When a member has last answered this replica as the leader of a term.
    pub(crate) fn last_answer(&self, member: NodeId, term: Term) -> Option<RunTime> {
        let (answered_term, time) = self.lock().members.get(&member)?.answer?;
        (answered_term == term).then_some(time)
    }

    /// Records whether a request with entries or a snapshot has reached a member.
    pub(crate) fn record_delivery(&self, member: NodeId, has_arrived: bool) {
        let mut state = self.lock();
        let losses = &mut state.members.entry(member).or_default().losses;
        if has_arrived {
            *losses = None;
        } else {
            let now = Instant::now();
            losses.get_or_insert((now, now)).1 = now;
        }
    }

    /// Whether a member receives no entries, and does not count towards the quorum although it answers heartbeats.
    pub(crate) fn is_unreached(&self, member: NodeId) -> bool {
        self.lock().members.get(&member).is_some_and(MemberContact::is_unreached)
    }

    /// Counts a request for a vote until the returned guard is dropped.
    pub(crate) fn await_vote(&self) -> impl Sized + use<> {
        Arc::clone(&self.awaited_votes)
    }

    pub(crate) fn awaits_votes(&self) -> bool {
        Arc::strong_count(&self.awaited_votes) > 1
    }

    fn set_quorum_lost(&self, is_lost: bool) {
        let lost_at = &mut self.lock().quorum_lost_at;
        *lost_at = is_lost.then(|| lost_at.unwrap_or_else(Instant::now));
    }

    /// Whether the leader must not send now.
    pub(crate) fn is_paused(&self) -> bool {
        let lost_at = self.lock().quorum_lost_at;
        lost_at.is_some_and(|at| (at.elapsed().as_nanos() / self.pause.as_nanos()).is_multiple_of(2))
    }

    fn lock(&self) -> MutexGuard<'_, ContactState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn pauses_alternate_with_sending_until_the_quorum_returns() {
        let contacts = MemberContacts::new(Duration::from_secs(1));
        assert!(!contacts.is_paused());
        contacts.set_quorum_lost(true);
        for _ in 0..3 {
            assert!(contacts.is_paused());
            advance(Duration::from_secs(1)).await;
            contacts.set_quorum_lost(true);
            assert!(!contacts.is_paused());
            advance(Duration::from_secs(1)).await;
        }
        contacts.set_quorum_lost(false);
        assert!(!contacts.is_paused());
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_receives_no_entries_for_long_does_not_count() {
        let contacts = MemberContacts::new(Duration::from_secs(1));
        let member = NodeId::new(2);
        let term = Term::new(1);
        contacts.record_delivery(member, false);
        advance(UNREACHED_TIME_MIN).await;
        assert!(!contacts.is_unreached(member), "the next request may still be on its way");
        contacts.record_delivery(member, false);
        contacts.record_answer(member, term, RunTime::ZERO);
        assert_eq!(contacts.last_answer(member, term), None);
        contacts.record_delivery(member, true);
        contacts.record_delivery(member, false);
        contacts.record_answer(member, term, RunTime::ZERO);
        assert_eq!(contacts.last_answer(member, term), Some(RunTime::ZERO));
    }
}
