//! Starts elections, and limits how many of them a node runs at a time.
//!
//! openraft's election timer does not see most heartbeats, continues while the node is paused, and would start the
//! elections of thousands of groups at once. Therefore the heartbeat timer calls [`RaftGroup::elect_if_due`], which uses the
//! run time of the [failure detector](crate::raft::failure_detector). The election itself is openraft's.

use super::leadership::Leadership;
use crate::raft::failure_detector::RunTime;
use crate::raft::group::{RaftGroup, running};
use futures::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::timeout;
use varve_types::PartitionId;

/// Elections that one node runs at a time. They mostly wait for the network and for syncs, which they share.
pub(crate) const ELECTIONS_MAX: usize = 128;
/// On a node that lacks processor time, an election takes this many turns.
const TURNS_WHEN_OVERLOADED: u32 = 8;

/// An election has failed when it has had no request in flight for [`IDLE_CHECKS_MAX`] checks in a row. Checks are
/// counted instead of time, because openraft needs several tasks to send a request, and a busy node delays each of them.
const CHECK_PAUSE: Duration = Duration::from_millis(10);
const IDLE_CHECKS_MAX: u32 = 3;

/// When a replica may start an election.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    /// Whether an election is running, or waits for its turn.
    is_campaigning: bool,
    /// When the last election was started.
    last_start: RunTime,
    /// Whether openraft's own election timer runs.
    openraft_elects: bool,
}

impl ElectionTimer {
    pub(crate) fn new(openraft_elects: bool) -> Self {
        Self { is_campaigning: false, last_start: RunTime::ZERO, openraft_elects }
    }
}

/// The part that a replica has in elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionRole {
    /// It starts no elections, usually because it has a leader.
    Passive,
    /// It starts an election after its timeout.
    Voter,
    /// openraft's timer starts its elections. The only voter of a group sends no requests, and only openraft can end the
    /// term of a leader whose transfer of leadership has failed.
    LeftToOpenraft,
}

impl RaftGroup {
    /// Starts an election if one is due. Returns the time until that must be checked again.
    pub(super) fn elect_if_due(self: &Arc<Self>) -> Option<Duration> {
        let mut timer = self.lock_election_timer();
        let role = self.election_role();
        let openraft_elects = role == ElectionRole::LeftToOpenraft;
        if std::mem::replace(&mut timer.openraft_elects, openraft_elects) != openraft_elects {
            self.raft().runtime_config().elect(openraft_elects);
        }
        if role != ElectionRole::Voter || timer.is_campaigning {
            return None;
        }
        let left = self.time_to_election(&timer);
        if !left.is_zero() {
            return Some(left);
        }
        timer.is_campaigning = true;
        let group = Arc::downgrade(self);
        drop(varve_env::spawn_task(async move {
            campaign(&group).await;
            if let Some(group) = group.upgrade() {
                group.lock_election_timer().is_campaigning = false;
            }
        }));
        None
    }

    fn election_role(&self) -> ElectionRole {
        if self.leader().is_some() || self.rejoin.is_rejoining() {
            return ElectionRole::Passive;
        }
        let this = self.node().get();
        let metrics = self.raft_metrics.borrow_watched();
        let current = metrics.membership_config.membership();
        // A voter whose removal is not committed yet may be the only one that can win.
        let committed = metrics.committed_membership_config.membership();
        if !current.voter_ids().chain(committed.voter_ids()).any(|voter| voter == this) {
            ElectionRole::Passive
        } else if metrics.state.is_leader() || current.voter_ids().eq([this]) {
            ElectionRole::LeftToOpenraft
        } else {
            ElectionRole::Voter
        }
    }

    /// The run time until the next election, unless a leader is heard first.
    ///
    /// The other voters reject candidates for the longest election timeout after the last message of their leader. A
    /// second timeout follows, whose length differs between replicas and attempts, so that they do not split the votes.
    fn time_to_election(&self, timer: &ElectionTimer) -> Duration {
        let Leadership { leader, term } = self.last_leadership();
        let mut hasher = DefaultHasher::new();
        (self.node(), self.id(), term, timer.last_start).hash(&mut hasher);
        let election_ms = self.timing.election_ms;
        let random = Duration::from_millis(election_ms + hasher.finish() % election_ms.max(1));
        let detector = self.peers().failure_detector();
        let contact = self.leader_contact.get();
        let to_retry = (contact.max(timer.last_start) + random).saturating_sub(detector.now());
        match leader {
            Some(leader) => {
                detector.time_left(leader, contact, self.timing.election_max() + random).max(to_retry)
            }
            None => to_retry,
        }
    }

    /// Lets openraft send pre-votes, unless the election is no longer due. Returns whether it has.
    fn start_election(&self) -> bool {
        let mut timer = self.lock_election_timer();
        if self.election_role() != ElectionRole::Voter || !self.time_to_election(&timer).is_zero() {
            return false;
        }
        timer.last_start = self.peers().failure_detector().now();
        // If the leader returns, openraft must get its next heartbeat, which ends the pre-vote.
        self.heartbeat_invalidator.invalidate();
        // A blocked openraft would only accumulate requests.
        !self.is_blocked_by_disk()
            && tokio::task::unconstrained(self.raft().trigger().elect(true)).now_or_never().is_some()
    }

    fn lock_election_timer(&self) -> MutexGuard<'_, ElectionTimer> {
        self.election_timer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for the turn of a group, and starts one election. The turn ends with a new leader, or when no node that is
/// running has to answer any more. So a group without a majority does not delay the others.
async fn campaign(group: &Weak<RaftGroup>) -> Option<()> {
    let (peers, id) = running(group).map(|group| (group.peers().clone(), group.id()))?;
    let turns = if peers.failure_detector().is_overloaded() { TURNS_WHEN_OVERLOADED } else { 1 };
    let _turn = match id {
        // The other groups need the controller to announce their leaders.
        PartitionId::CONTROLLER => None,
        _ => Some(peers.election_turns().acquire_many(turns).await.ok()?),
    };
    let (mut leadership, term, turn_end) = {
        let group = running(group).filter(|group| group.start_election())?;
        let turn_end = peers.failure_detector().now() + group.timing.election_max();
        (group.leadership(), group.last_leadership().term, turn_end)
    };
    let mut idle_checks = 0;
    while idle_checks < IDLE_CHECKS_MAX && peers.failure_detector().now() < turn_end {
        let elected = leadership.wait_for(|known| known.term > term && known.leader.is_some());
        if timeout(CHECK_PAUSE, elected).await.is_ok() {
            break;
        }
        idle_checks = if running(group)?.member_contacts.awaits_votes() { 0 } else { idle_checks + 1 };
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{IdleGroup, until};
    use tokio::time::{Instant, advance, sleep};

    /// The time passes at once, as it does for a process that is stopped.
    #[tokio::test(start_paused = true)]
    async fn a_pause_of_all_nodes_causes_no_election() {
        let group = IdleGroup::start().await;
        let mut leadership = group.leader().leadership();
        leadership.mark_unchanged();
        for _ in 0..5 {
            advance(Duration::from_secs(60)).await;
            assert!(group.followers().all(|follower| follower.leader() == Some(group.leader)));
            sleep(Duration::from_secs(3)).await;
        }
        assert!(!leadership.has_changed().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_waits_for_its_turn() {
        let group = IdleGroup::start().await;
        let all_turns =
            |follower: &'_ Arc<RaftGroup>| follower.peers().election_turns().forget_permits(ELECTIONS_MAX);
        assert!(group.followers().map(all_turns).eq([ELECTIONS_MAX; 2]));
        group.network.isolate(group.leader);
        sleep(Duration::from_secs(10)).await;
        assert!(group.followers().all(|follower| follower.leader().is_none()));
        let follower = group.followers().next().unwrap();
        follower.peers().election_turns().add_permits(1);
        until("the replica with a turn leads", || follower.leading()).await;
    }

    /// Its requests take seconds to fail, as they do if a machine is switched off.
    #[tokio::test(start_paused = true)]
    async fn a_group_without_a_majority_does_not_keep_its_turn() {
        let group = IdleGroup::start().await;
        let follower = group.followers().next().unwrap();
        group.network.isolate(follower.node());
        group.network.set_delay(Duration::from_secs(5));
        let turns = follower.peers().election_turns();
        until("an election starts", || (turns.available_permits() < ELECTIONS_MAX).then_some(())).await;
        sleep(CHECK_PAUSE * (IDLE_CHECKS_MAX + 1)).await;
        assert_eq!(turns.available_permits(), ELECTIONS_MAX);
    }

    /// The other follower still hears the leader, and rejects the candidate.
    #[tokio::test(start_paused = true)]
    async fn a_leader_that_is_repeatedly_late_gets_longer_timeouts() {
        let group = IdleGroup::start().await;
        let follower = group.followers().next().unwrap();
        let mut patience = Vec::new();
        for _ in 0..3 {
            group.network.cut(group.leader, follower.node());
            let cut_at = Instant::now();
            until("the leader is lost", || follower.leader().is_none().then_some(())).await;
            patience.push(cut_at.elapsed());
            sleep(Duration::from_secs(2)).await;
            group.network.heal();
            until("the leader is heard", || follower.leader()).await;
        }
        let timeout = follower.timing.election_max();
        assert!(patience[1] < timeout * 3 / 2 && patience[2] > timeout * 3 / 2, "{patience:?}");
    }
}
