//! Sends the heartbeats of idle groups without openraft.
//!
//! openraft handles each heartbeat in several tasks, which was most of the cost of thousands of idle groups. It needs
//! the answers only to accept new entries. So a group that is not written to sends its heartbeats here, also after an
//! election and while a member is silent: a node that lacks processor time must not get more work.
//!
//! Meanwhile, openraft does not know that a majority still answers, and would reject new entries. Therefore
//! [`RaftGroup::wake`] is called before each write.

use super::heartbeat_cache::HeartbeatContent;
use crate::raft::group::RaftGroup;
use crate::raft::types::{RaftLogId, RaftVote, from_raft, to_raft};
use futures::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_storage::LogId;
use varve_types::{NodeId, Term};

/// Decides whether a leader sends its heartbeats without openraft.
#[derive(Debug, Default)]
pub(crate) struct IdleHeartbeats {
    state: Mutex<IdleState>,
    /// Whether a heartbeat was sent without openraft since the last call of [`IdleHeartbeats::set_awake`]. openraft may
    /// not know that a majority still answers.
    openraft_sleeps: AtomicBool,
}

#[derive(Debug, Default)]
struct IdleState {
    /// The end of the log at the last heartbeat.
    last: Option<LogId>,
    /// When the log has last grown within a term. The first entry of a term does not count.
    written: Option<Instant>,
    /// The last term in which this leader has begun to transfer its leadership.
    transferred_in: Option<Term>,
}

impl IdleHeartbeats {
    /// Whether the next heartbeat is sent without openraft: the log, which ends at `last`, has not grown for
    /// `idle_after`, and `term` was not passed to [`IdleHeartbeats::stop`].
    fn begin_heartbeat(&self, term: Term, last: Option<LogId>, idle_after: Duration) -> bool {
        let now = Instant::now();
        let mut state = self.lock();
        let before = std::mem::replace(&mut state.last, last);
        if before != last && before.is_some_and(|before| before.term == term) {
            state.written = Some(now);
        }
        let is_idle = state.transferred_in != Some(term)
            && state.written.is_none_or(|written| now - written >= idle_after);
        if is_idle {
            self.openraft_sleeps.store(true, Ordering::Relaxed);
        }
        is_idle
    }

    /// Sends no more heartbeats in this term, because the leader transfers its leadership. openraft then sends none
    /// either, and accepts no more entries. If the transfer fails, the other members must elect a leader.
    pub(crate) fn stop(&self, term: Term) {
        self.lock().transferred_in = Some(term);
        // This leader no longer rejects other candidates.
        self.set_awake();
    }

    pub(crate) fn openraft_sleeps(&self) -> bool {
        self.openraft_sleeps.load(Ordering::Relaxed)
    }

    /// Records that openraft knows again whether a majority answers. The answer of one member does not suffice.
    pub(crate) fn set_awake(&self) {
        self.openraft_sleeps.store(false, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, IdleState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftGroup {
    /// Sends a heartbeat to each member, if this replica leads.
    pub(super) fn send_heartbeats(&self) {
        let Some(vote) = self.leader_vote(&self.raft_metrics.borrow_watched()) else { return };
        self.update_leadership();
        // A blocked openraft would only accumulate requests.
        if self.is_blocked_by_disk() || self.member_contacts.is_paused() {
            return;
        }
        let term = Term::new(vote.leader_id.term);
        let applied = self.applied.borrow().last.map(to_raft);
        let metrics = self.raft_data_metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        let mut others = members.filter(|(node, _)| **node != self.node().get()).peekable();
        if others.peek().is_none() {
            return;
        }
        if !self.idle_heartbeats().begin_heartbeat(term, self.log().last_log_id(), self.timing.idle_after()) {
            return self.trigger_heartbeat();
        }
        for (node, matched) in others {
            let heartbeat = idle_heartbeat(vote, *matched, applied).to_heartbeat();
            self.peers().send_idle_heartbeat(NodeId::new(*node), self.id(), heartbeat);
        }
    }

    /// Lets openraft send a heartbeat.
    pub(super) fn trigger_heartbeat(&self) {
        // If openraft's queue is full, it is blocked and could not send heartbeats anyway.
        drop(tokio::task::unconstrained(self.raft().trigger().heartbeat()).now_or_never());
    }
}

/// The heartbeat that openraft would send to a member whose log matches up to `matched`.
///
/// The arguments are read at different times, and the term can change in between. So only entries of the leader's own
/// term are named: they were certainly in its log.
fn idle_heartbeat(
    vote: RaftVote,
    matched: Option<RaftLogId>,
    applied: Option<RaftLogId>,
) -> HeartbeatContent {
    let is_own = |entry: &RaftLogId| from_raft(entry).term == Term::new(vote.leader_id.term);
    let prev_log_id = matched.filter(is_own);
    HeartbeatContent { vote, prev_log_id, leader_commit: prev_log_id.min(applied.filter(is_own)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::messages::{Request, Response};
    use crate::raft::tests::{IdleGroup, until};
    use crate::raft::workarounds::heartbeat_cache::CacheLookup;
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::raft::VoteRequest;
    use tokio::time::{advance, sleep};
    use varve_storage::Entry;
    use varve_types::{Index, Offset, Timestamp};

    const IDLE_AFTER: Duration = Duration::from_secs(1);

    fn entry(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(Term::new(term), Index::new(index)))
    }

    #[tokio::test(start_paused = true)]
    async fn openraft_sends_the_heartbeats_only_after_a_write() {
        let heartbeats = IdleHeartbeats::default();
        let is_idle =
            |term, index| heartbeats.begin_heartbeat(Term::new(term), entry(term, index), IDLE_AFTER);
        assert!(is_idle(1, 5));
        assert!(heartbeats.openraft_sleeps());
        assert!(!is_idle(1, 6));
        advance(IDLE_AFTER).await;
        assert!(is_idle(1, 6));
        assert!(is_idle(2, 7), "an election is no write");
    }

    #[test]
    fn an_idle_heartbeat_names_only_entries_of_its_term() {
        let vote = RaftVote { leader_id: LeaderId { term: 2, voted_for: 1 }, committed: true };
        let named = |matched: Option<LogId>, applied: Option<LogId>| {
            let content = idle_heartbeat(vote, matched.map(to_raft), applied.map(to_raft));
            [content.prev_log_id, content.leader_commit].map(|entry| entry.as_ref().map(from_raft))
        };
        assert_eq!(named(entry(2, 7), entry(2, 6)), [entry(2, 7), entry(2, 6)]);
        assert_eq!(named(entry(2, 6), entry(2, 7)), [entry(2, 6), entry(2, 6)]);
        assert_eq!(named(entry(1, 5), entry(2, 7)), [None, None]);
        assert_eq!(named(entry(2, 7), entry(3, 7)), [entry(2, 7), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_group_accepts_entries() {
        let group = IdleGroup::start().await;
        let leader = group.leader();
        // openraft alone would reject the entry after this time.
        sleep(leader.timing.election_max()).await;
        let term = leader.leading().expect("the leader remains");
        let entry = Entry::trim(LogId::default(), Timestamp::default(), Offset::new(0));
        leader.commit_entry(term, entry).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_group_replaces_a_lost_leader() {
        let group = IdleGroup::start().await;
        group.network.isolate(group.leader);
        until("another replica leads", || group.followers().find(|group| group.leading().is_some())).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_of_leadership_is_followed_by_an_election() {
        let group = IdleGroup::start().await;
        let to = group.followers().next().unwrap().node();
        group.network.cut(group.leader, to);
        group.leader().transfer_leadership(Some(to)).await.unwrap();
        // The request to lead is lost, but the next heartbeat would arrive.
        sleep(Duration::from_millis(10)).await;
        group.network.heal();
        until("another replica leads", || group.followers().find(|group| group.leading().is_some())).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_without_a_quorum_rejects_writes_at_once() {
        let group = IdleGroup::start().await;
        let leader = group.leader();
        group.network.isolate(group.leader);
        until("the leader has lost its quorum", || leader.leading().is_none().then_some(())).await;
        assert!(leader.wake().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn openraft_gets_the_first_heartbeat_after_a_silence() {
        let group = IdleGroup::start().await;
        sleep(group.leader().timing.election_max()).await;
        let follower = group.followers().next().unwrap();
        let vote = group.leader().raft_metrics.borrow_watched().vote;
        let last = follower.log().last_log_id().map(to_raft);
        let heartbeat = HeartbeatContent { vote, prev_log_id: last, leader_commit: last }.to_heartbeat();
        assert!(matches!(follower.look_up_heartbeat(&heartbeat), CacheLookup::Accepted));
        group.network.cut(group.leader, follower.node());
        let has_changed = || matches!(follower.heartbeat_cache.look_up(&heartbeat), CacheLookup::New(_));
        until("the follower starts an election", || has_changed().then_some(())).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_remains_idle_while_a_member_is_silent() {
        let group = IdleGroup::start().await;
        group.network.isolate(group.followers().next().unwrap().node());
        sleep(Duration::from_secs(10)).await;
        let acknowledged = group.leader().raft_data_metrics.borrow_watched().last_quorum_acked.unwrap();
        assert!(acknowledged.elapsed() >= Duration::from_secs(9), "openraft has sent heartbeats");
        assert!(group.leader().leading().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn members_of_an_idle_group_reject_other_candidates() {
        let group = IdleGroup::start().await;
        sleep(group.leader().timing.election_max()).await;
        let term = group.leader().leading().expect("the leader remains").get();
        let last_log_id = group.leader().log().last_log_id().map(to_raft);
        for (_, replica) in group.replicas.values() {
            let candidate = group.followers().find(|other| other.node() != replica.node()).unwrap().node();
            let vote = RaftVote {
                leader_id: LeaderId { term: term + 1, voted_for: candidate.get() },
                committed: false,
            };
            let request = VoteRequest { vote, last_log_id, leadership_transfer_from: None };
            let answer = replica.handle_request(Request::PreVote(request)).await.unwrap();
            assert!(matches!(&answer, Response::Vote(vote) if !vote.vote_granted), "{answer:?}");
        }
    }
}
