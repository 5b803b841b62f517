//! The state of a shard's members that is not replicated: their session timeouts, the heartbeats that wait for a
//! change, and the members that have left.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use varve_groups::Member;
use varve_types::{PartitionId, Timestamp};

/// Members in each half of [`DepartedMembers`]. If one was forgotten, a delayed request to join can add it again. It is
/// then removed when its session expires.
const DEPARTED_HALF_MAX: usize = 2_000;

/// The members that use the protocol of KIP-848, on the leader of their shard.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_group: HashMap<Arc<str>, HashMap<Arc<str>, Session>>,
    /// The newest heartbeat of each member, by group and id, while it waits for its answer. It is not in `by_group`,
    /// because a member has no session yet while its first heartbeat is stored.
    waiting: HashMap<(Arc<str>, Arc<str>), u64>,
    /// Groups that need a new assignment.
    pub(super) awaiting_assignment: BTreeSet<Arc<str>>,
    pub(super) departed: DepartedMembers,
    /// The expired offsets of running groups, by group and partition, with the time since which no member has read
    /// their topic.
    pub(super) unread_since: BTreeMap<(Arc<str>, PartitionId), Timestamp>,
}

/// The session of a member.
#[derive(Clone, Debug)]
struct Session {
    /// The id of its newest heartbeat. `None` if the connection broke since, or the process of a static member has
    /// ended.
    heartbeat: Option<u64>,
    timeout: Duration,
    /// When the member is removed, unless it sends a heartbeat before.
    expires: Instant,
    /// Set while the member has to give up partitions.
    revocation: Option<Revocation>,
    /// Those of its partitions that the member has listed in its last heartbeat with a list.
    reported: BTreeSet<PartitionId>,
    /// Wakes the member's waiting heartbeat.
    wake: Arc<Notify>,
}

#[derive(Clone, Copy, Debug)]
struct Revocation {
    /// The member's epoch. Each revocation begins a new one.
    epoch: u32,
    /// When the member is removed, unless it gives up the partitions before.
    deadline: Instant,
}

/// A member whose session has expired.
#[derive(Debug)]
pub(super) struct ExpiredMember {
    pub(super) group: Arc<str>,
    pub(super) member: Arc<str>,
    /// Whether it sent no heartbeat. Otherwise it did not give up its revoked partitions in time.
    pub(super) is_silent: bool,
}

impl Session {
    fn new(member: &Member) -> Self {
        let timeout = session_timeout(member);
        let expires = Instant::now() + timeout;
        Self {
            heartbeat: None,
            timeout,
            expires,
            revocation: None,
            reported: BTreeSet::new(),
            wake: Arc::default(),
        }
    }

    fn deadline(&self) -> Instant {
        self.revocation.map_or(self.expires, |revocation| revocation.deadline.min(self.expires))
    }
}

fn session_timeout(member: &Member) -> Duration {
    Duration::from_millis(member.subscription.session_timeout_ms.into())
}

impl Sessions {
    /// Gives a full session timeout to a member that has no session.
    pub(super) fn add(&mut self, group: &Arc<str>, id: &Arc<str>, member: &Member) {
        let members = self.by_group.entry(Arc::clone(group)).or_default();
        members.entry(Arc::clone(id)).or_insert_with(|| Session::new(member));
    }

    /// When the next session expires.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_group.values().flat_map(HashMap::values).map(Session::deadline).min()
    }

    pub(super) fn expired(&self) -> Vec<ExpiredMember> {
        let now = Instant::now();
        let mut expired = Vec::new();
        for (group, members) in &self.by_group {
            for (member, session) in members.iter().filter(|(_, session)| session.deadline() <= now) {
                let group = Arc::clone(group);
                let member = Arc::clone(member);
                expired.push(ExpiredMember { group, member, is_silent: session.expires <= now });
            }
        }
        expired
    }

    pub(super) fn is_expired(&self, group: &str, member: &str) -> bool {
        self.get(group, member).is_some_and(|session| session.deadline() <= Instant::now())
    }

    /// Whether a member has sent a heartbeat within a time, and its connection has not broken since.
    pub(super) fn is_live(&self, group: &str, member: &str, within: Duration) -> bool {
        self.get(group, member).is_some_and(|session| {
            let left = session.expires.saturating_duration_since(Instant::now());
            session.heartbeat.is_some() && session.timeout.saturating_sub(left) < within
        })
    }

    /// Records that a new heartbeat of a member has arrived, and ends an earlier one that still waits.
    pub(super) fn begin_heartbeat(&mut self, group: &Arc<str>, member: &Arc<str>, request: u64) {
        self.waiting.insert((Arc::clone(group), Arc::clone(member)), request);
        if let Some(session) = self.get_mut(group, member) {
            session.heartbeat = Some(request);
            // Extended now, because it may take long to store the changes in the heartbeat.
            session.expires = session.expires.max(Instant::now() + session.timeout);
            // The answer to the earlier heartbeat may have been lost.
            std::mem::take(&mut session.wake).notify_one();
        }
    }

    /// Records that a member's heartbeat is answered. The member has a session timeout until its next one.
    pub(super) fn end_heartbeat(&mut self, group: &Arc<str>, member: &Arc<str>, request: u64) {
        self.stop_waiting(group, member, request);
        if let Some(session) = self.get_mut(group, member)
            && session.heartbeat == Some(request)
        {
            session.expires = Instant::now() + session.timeout;
        }
    }

    /// Extends a member's session, which begins with its first heartbeat. `until` is when the member can expect its
    /// answer. Returns the notification that wakes the heartbeat. Returns `None`, and does not extend the session, if
    /// the member has sent a newer heartbeat, or its connection broke.
    pub(super) fn extend(
        &mut self,
        group: &Arc<str>,
        id: &Arc<str>,
        member: &Member,
        request: u64,
        until: Instant,
    ) -> Option<Arc<Notify>> {
        let members = self.by_group.entry(Arc::clone(group)).or_default();
        let session = members.entry(Arc::clone(id)).or_insert_with(|| {
            // `None` if the connection broke while the member's request to join was being stored.
            let heartbeat = self.waiting.get(&(Arc::clone(group), Arc::clone(id))).copied();
            let session = Session { heartbeat, ..Session::new(member) };
            // The state may have changed before there was a session to wake.
            session.wake.notify_one();
            session
        });
        // The heartbeat may have changed it.
        session.timeout = session_timeout(member);
        let is_newest = session.heartbeat == Some(request);
        if is_newest {
            session.expires = until + session.timeout;
        }
        if member.revoking.is_empty() {
            session.revocation = None;
        } else if session.revocation.is_none_or(|revocation| revocation.epoch != member.epoch) {
            let rebalance_timeout = Duration::from_millis(member.subscription.rebalance_timeout_ms.into());
            let deadline = Instant::now() + rebalance_timeout;
            session.revocation = Some(Revocation { epoch: member.epoch, deadline });
        }
        is_newest.then(|| Arc::clone(&session.wake))
    }

    /// Records the partitions that a member says it owns.
    pub(super) fn report(&mut self, group: &str, id: &str, member: &Member, owned: &[PartitionId]) {
        if let Some(session) = self.get_mut(group, id) {
            let is_its = |id: &PartitionId| member.owned.contains_key(id) || member.revoking.contains_key(id);
            session.reported = owned.iter().copied().filter(is_its).collect();
        }
    }

    /// Whether a partition was in the last list of a member.
    pub(super) fn has_reported(&self, group: &str, member: &str, partition: PartitionId) -> bool {
        self.get(group, member).is_some_and(|session| session.reported.contains(&partition))
    }

    /// Records that the connection of a member broke, unless it has sent another heartbeat since. The member has its
    /// whole session timeout to come back: it may still process records, for example while a proxy restarts.
    pub(super) fn disconnect(&mut self, group: &Arc<str>, member: &Arc<str>, request: u64) {
        self.stop_waiting(group, member, request);
        if let Some(session) = self.get_mut(group, member)
            && session.heartbeat == Some(request)
        {
            session.heartbeat = None;
            session.expires = Instant::now() + session.timeout;
        }
    }

    fn stop_waiting(&mut self, group: &Arc<str>, member: &Arc<str>, request: u64) {
        let member = (Arc::clone(group), Arc::clone(member));
        if self.waiting.get(&member) == Some(&request) {
            self.waiting.remove(&member);
        }
    }

    /// Records that the process of a static member has ended, so that [`Sessions::is_live`] lets the next one take over
    /// at once. It has released all partitions.
    pub(super) fn release(&mut self, group: &str, member: &str) {
        if let Some(session) = self.get_mut(group, member) {
            session.heartbeat = None;
            session.revocation = None;
        }
    }

    pub(super) fn end(&mut self, group: &str, member: &str) {
        if let Some(members) = self.by_group.get_mut(group) {
            if let Some(session) = members.remove(member) {
                session.wake.notify_one();
            }
            if members.is_empty() {
                self.by_group.remove(group);
            }
        }
    }

    /// Wakes the waiting heartbeats of these members, or of all.
    pub(super) fn wake(&self, group: &str, members: Option<&[Arc<str>]>) {
        let Some(sessions) = self.by_group.get(group) else { return };
        match members {
            Some(members) => {
                members.iter().filter_map(|id| sessions.get(id)).for_each(|session| session.wake.notify_one())
            }
            None => sessions.values().for_each(|session| session.wake.notify_one()),
        }
    }

    fn get(&self, group: &str, member: &str) -> Option<&Session> {
        self.by_group.get(group)?.get(member)
    }

    fn get_mut(&mut self, group: &str, member: &str) -> Option<&mut Session> {
        self.by_group.get_mut(group)?.get_mut(member)
    }
}

/// Members that have left and do not use their id again, by group and id, each with the `keep_assignment` of its
/// [`LeaveOptions`](super::LeaveOptions). Their requests to join may still be on their way. The older half is forgotten
/// when there are too many.
#[derive(Debug, Default)]
pub(super) struct DepartedMembers {
    newer: HashMap<(Arc<str>, Arc<str>), bool>,
    older: HashMap<(Arc<str>, Arc<str>), bool>,
}

impl DepartedMembers {
    pub(super) fn insert(&mut self, group: &Arc<str>, member: &Arc<str>, keep_assignment: bool) {
        if self.newer.len() >= DEPARTED_HALF_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert((Arc::clone(group), Arc::clone(member)), keep_assignment);
    }

    /// The `keep_assignment` with which a member has left; `None` if it has not left, or may use its id again.
    pub(super) fn get(&self, group: &Arc<str>, member: &Arc<str>) -> Option<bool> {
        let member = (Arc::clone(group), Arc::clone(member));
        self.newer.get(&member).or_else(|| self.older.get(&member)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const SECOND: Duration = Duration::from_secs(1);

    fn member(session_timeout: Duration, rebalance_timeout: Duration) -> Member {
        let mut member = Member::default();
        member.subscription.session_timeout_ms = u32::try_from(session_timeout.as_millis()).unwrap();
        member.subscription.rebalance_timeout_ms = u32::try_from(rebalance_timeout.as_millis()).unwrap();
        member
    }

    #[tokio::test(start_paused = true)]
    async fn changed_session_timeout_applies_from_the_next_heartbeat_on() {
        let group: Arc<str> = "group".into();
        let id: Arc<str> = "member".into();
        let mut sessions = Sessions::default();
        sessions.begin_heartbeat(&group, &id, 1);
        sessions.extend(&group, &id, &member(10 * SECOND, SECOND), 1, Instant::now());
        sessions.begin_heartbeat(&group, &id, 2);
        sessions.extend(&group, &id, &member(60 * SECOND, SECOND), 2, Instant::now());
        sessions.end_heartbeat(&group, &id, 2);
        advance(59 * SECOND).await;
        assert!(!sessions.is_expired(&group, &id));
        advance(SECOND).await;
        assert!(sessions.is_expired(&group, &id));
    }

    #[tokio::test(start_paused = true)]
    async fn static_member_that_restarts_during_a_revocation_has_its_whole_session_timeout() {
        let group: Arc<str> = "group".into();
        let id: Arc<str> = "member".into();
        let mut member = member(60 * SECOND, 10 * SECOND);
        member.revoking.insert(PartitionId::new(1), 1);
        let mut sessions = Sessions::default();
        sessions.begin_heartbeat(&group, &id, 1);
        sessions.extend(&group, &id, &member, 1, Instant::now());
        sessions.release(&group, &id);
        advance(59 * SECOND).await;
        assert!(!sessions.is_expired(&group, &id));
        advance(SECOND).await;
        assert!(sessions.is_expired(&group, &id));
    }

    #[tokio::test(start_paused = true)]
    async fn member_whose_connection_breaks_has_its_session_timeout_to_come_back() {
        let group = Arc::from("group");
        let id = Arc::from("member");
        let mut sessions = Sessions::default();
        sessions.begin_heartbeat(&group, &id, 1);
        sessions.extend(&group, &id, &member(60 * SECOND, SECOND), 1, Instant::now() + 20 * SECOND);
        sessions.disconnect(&group, &id, 1);
        advance(59 * SECOND).await;
        assert!(!sessions.is_expired(&group, &id));
        advance(SECOND).await;
        assert!(sessions.is_expired(&group, &id));
    }

    #[tokio::test(start_paused = true)]
    async fn each_revocation_has_the_whole_rebalance_timeout() {
        let group: Arc<str> = "group".into();
        let id: Arc<str> = "member".into();
        let revoking = |epoch: u32| {
            let mut member = member(60 * SECOND, 10 * SECOND);
            member.epoch = epoch;
            member.revoking.insert(PartitionId::new(epoch.into()), 1);
            member
        };
        let mut sessions = Sessions::default();
        sessions.begin_heartbeat(&group, &id, 1);
        sessions.extend(&group, &id, &revoking(2), 1, Instant::now());
        advance(5 * SECOND).await;
        // Another heartbeat in the same epoch does not extend the deadline.
        sessions.extend(&group, &id, &revoking(2), 1, Instant::now());
        advance(4 * SECOND).await;
        assert!(!sessions.is_expired(&group, &id));
        // The member gives up the first partition, and at once has to give up another one.
        sessions.extend(&group, &id, &revoking(3), 1, Instant::now());
        advance(9 * SECOND).await;
        assert!(!sessions.is_expired(&group, &id));
        advance(SECOND).await;
        assert!(sessions.is_expired(&group, &id));
    }
}
