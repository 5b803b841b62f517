//! Kafka's classic group protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and OffsetCommit.

mod consumer_protocol;
mod group;
mod member;
mod request;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

pub use consumer_protocol::{
    CONSUMER_PROTOCOL_TYPE, assigned_partitions, encode_assignment, encode_subscription, subscribed_topics,
};
pub use group::ClassicState;
use group::{ClassicGroup, Step};
pub use request::{
    ClassicEffect, ClassicGroupError, JoinGroup, JoinedGroup, JoinedMember, MemberIdentity, Protocol,
    RequestId, SyncGroup, SyncedGroup,
};

use crate::limits::{
    CLASSIC_MEMORY_BYTES_MAX, CLASSIC_SESSION_TIMEOUT_MS, GROUP_NAME_BYTES_MAX, MEMBER_ID_BYTES_MAX,
    PROTOCOLS_MAX, SUBJECT_MEMORY_BYTES_MAX,
};
use crate::usage::Usage;
use crate::{CommittingMember, ConsumerGroupError, Generation, Group, Groups, Response};

/// The coordinator of the groups in a shard that use Kafka's classic protocol, on the node that leads the shard.
///
/// A rebalance has two phases. First all members join again (`PreparingRebalance`), and their JoinGroup requests wait
/// for each other. Then the leader, which is one of the members, assigns the partitions and sends the assignment with
/// its SyncGroup request (`CompletingRebalance`). The SyncGroup requests of the others wait for that. When the new
/// [`Generation`] is stored, all get their assignments, and the group is `Stable`.
///
/// [`Groups`] contains the replicated state: the current generation. This type contains the rest: waiting requests and
/// deadlines. It does no I/O and has no clock. Each method gets the time since an arbitrary start, and the newest
/// replicated state, which must include all commands whose outcomes the caller knows. It returns the effects that the
/// caller has to execute.
///
/// The coordinator lives for one term of the shard's leader. The next leader creates a new one from the replicated
/// state. The caller then answers the requests that still wait with `NOT_COORDINATOR` (16).
#[derive(Debug)]
pub struct ClassicGroups {
    by_name: HashMap<Arc<str>, Tracked>,
    /// The groups with a deadline, the next one first.
    deadlines: BTreeSet<(Duration, Arc<str>)>,
    /// The approximate memory of all groups, in bytes.
    memory: Usage,
}

/// A group, with the deadline and the memory that [`ClassicGroups`] has counted for it.
#[derive(Debug)]
struct Tracked {
    group: ClassicGroup,
    /// The time of the next tick. It may be too early, because heartbeats do not update it.
    deadline: Option<Duration>,
    memory_bytes: usize,
}

impl ClassicGroups {
    /// Continues the groups of the former leader. Every member gets a full session timeout. A group only rebalances if
    /// members have left it since its last rebalance.
    #[must_use]
    pub fn new(now: Duration, groups: &Groups) -> Self {
        let mut coordinator =
            Self { by_name: HashMap::new(), deadlines: BTreeSet::new(), memory: Usage::default() };
        for (name, _) in groups.iter().filter(|(_, group)| !group.generation().members.is_empty()) {
            coordinator.step(now, groups, name, |_, _| {});
        }
        coordinator
    }

    /// When to call [`ClassicGroups::tick`]. Every call except heartbeats and commits can make it earlier.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes members whose sessions have expired, and completes rebalances after their deadlines.
    pub fn tick(&mut self, now: Duration, groups: &Groups) -> Vec<ClassicEffect> {
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        let due: Vec<Arc<str>> = due.map(|(_, name)| Arc::clone(name)).collect();
        let mut effects = Vec::new();
        for name in &due {
            effects.extend(self.step(now, groups, name, ClassicGroup::tick));
        }
        effects
    }

    /// The state of a group.
    #[must_use]
    pub fn state(&self, group: &str) -> ClassicState {
        self.by_name.get(group).map_or(ClassicState::Empty, |found| found.group.state())
    }

    /// The number of a group's members, including those that have joined since its last rebalance.
    #[must_use]
    pub fn member_count(&self, group: &str) -> usize {
        self.by_name.get(group).map_or(0, |found| found.group.member_count())
    }

    /// Handles a JoinGroup request, of a new member or in a rebalance. The answer waits until all members have joined.
    pub fn join(
        &mut self,
        now: Duration,
        groups: &Groups,
        request: RequestId,
        join: &JoinGroup,
    ) -> Vec<ClassicEffect> {
        match self.check_join(groups, join) {
            Ok(()) => self.step(now, groups, &join.group, |group, step| group.join(step, request, join)),
            Err(error) => vec![ClassicEffect::Joined { request, result: Err(error) }],
        }
    }

    /// Checks the limits, and that no members use the other protocol.
    fn check_join(&self, groups: &Groups, join: &JoinGroup) -> Result<(), ClassicGroupError> {
        if join.group.is_empty() || join.group.len() > GROUP_NAME_BYTES_MAX {
            return Err(ClassicGroupError::InvalidGroupId);
        }
        if !CLASSIC_SESSION_TIMEOUT_MS.contains(&join.session_timeout_ms) {
            return Err(ClassicGroupError::InvalidSessionTimeout);
        }
        let limit = |what, max| Err(ClassicGroupError::LimitReached { what, max });
        let MemberIdentity { member, instance } = &join.identity;
        let texts = [member, &join.new_id, &join.client_id, &join.client_host, &join.protocol_type];
        let names = join.protocols.iter().map(|protocol| &protocol.name);
        if texts.into_iter().chain(instance).chain(names).any(|text| text.len() > MEMBER_ID_BYTES_MAX) {
            return limit("the length of a member's id", MEMBER_ID_BYTES_MAX);
        }
        if join.protocols.len() > PROTOCOLS_MAX {
            return limit("the number of a member's protocols", PROTOCOLS_MAX);
        }
        if groups.get(&join.group).is_some_and(|group| !group.members().is_empty()) {
            return Err(ClassicGroupError::InconsistentProtocol);
        }
        // Members that have an id can join until twice the limit is reached: they may send more metadata than before.
        let factor = if member.is_empty() { 1 } else { 2 };
        if self.memory.total() > factor * CLASSIC_MEMORY_BYTES_MAX {
            return limit("the memory for groups, in bytes,", factor * CLASSIC_MEMORY_BYTES_MAX);
        }
        let of_subject = join.subject.as_ref().map_or(0, |subject| self.memory.of(subject));
        if of_subject > factor * SUBJECT_MEMORY_BYTES_MAX {
            return limit(
                "the memory for this client's groups, in bytes,",
                factor * SUBJECT_MEMORY_BYTES_MAX,
            );
        }
        if member.is_empty() {
            groups.check_limits(&join.group, join.subject.as_ref())?;
        }
        Ok(())
    }

    /// Handles a SyncGroup request. The request of the leader contains the assignments of all members. The answers wait
    /// until these are stored.
    pub fn sync(
        &mut self,
        now: Duration,
        groups: &Groups,
        request: RequestId,
        sync: &SyncGroup,
    ) -> Vec<ClassicEffect> {
        self.step(now, groups, &sync.group, |group, step| group.sync(step, request, sync))
    }

    /// Handles a LeaveGroup request, of members or an administrator. The answer waits until the change is stored.
    pub fn leave(
        &mut self,
        now: Duration,
        groups: &Groups,
        request: RequestId,
        group: &Arc<str>,
        members: &[MemberIdentity],
    ) -> Vec<ClassicEffect> {
        self.step(now, groups, group, |group, step| group.leave(step, request, members))
    }

    /// Removes a waiting request whose client has disconnected. The member keeps its place for a session timeout, and a
    /// rebalance does not wait for it. Only a new member, which has no partitions, is removed after a few seconds.
    pub fn cancel(
        &mut self,
        now: Duration,
        groups: &Groups,
        group: &Arc<str>,
        request: RequestId,
    ) -> Vec<ClassicEffect> {
        self.step(now, groups, group, |group, step| group.cancel(step, request))
    }

    /// Handles the outcome of a command that was proposed for [`ClassicEffect::Propose`].
    pub fn proposal_completed(
        &mut self,
        now: Duration,
        groups: &Groups,
        group: &Arc<str>,
        outcome: Result<Response, ConsumerGroupError>,
    ) -> Vec<ClassicEffect> {
        self.step(now, groups, group, |group, step| group.proposal_completed(step, outcome.map(drop)))
    }

    /// Handles a member's heartbeat, which extends its session.
    ///
    /// # Errors
    /// `RebalanceInProgress` if the member has to join again; `IllegalGeneration`; `UnknownMember`; `FencedInstance`.
    pub fn heartbeat(
        &mut self,
        now: Duration,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<(), ClassicGroupError> {
        let found = self.by_name.get_mut(group).ok_or(ClassicGroupError::UnknownMember)?;
        found.group.heartbeat(now, member, generation)
    }

    /// Checks a commit of offsets, and extends the member's session. Returns the member for
    /// [`Command::Commit`](crate::Command::Commit), which checks the generation again; `None` for a client that is not
    /// a member. Such a client sends a negative generation, and may commit while the group has no members.
    ///
    /// # Errors
    /// As for a heartbeat, but in a rebalance a member may still commit until it has joined again. Convert the error of
    /// a refused command with [`ClassicGroupError::from`].
    pub fn check_commit(
        &mut self,
        now: Duration,
        groups: &Groups,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<Option<CommittingMember>, ClassicGroupError> {
        let Some(found) = self.by_name.get_mut(group) else {
            return if generation < 0 { Ok(None) } else { Err(ClassicGroupError::UnknownMember) };
        };
        let stored_id = groups.get(group).map_or(0, |group| group.generation().id);
        found.group.check_commit(now, stored_id, member, generation)
    }

    /// Runs one step of a group, and proposes a change of the replicated state if necessary.
    fn step(
        &mut self,
        now: Duration,
        groups: &Groups,
        name: &Arc<str>,
        run: impl FnOnce(&mut ClassicGroup, &mut Step<'_>),
    ) -> Vec<ClassicEffect> {
        let empty = Generation::default();
        let stored = groups.get(name).map_or(&empty, |group| group.generation());
        let mut group = match self.by_name.remove(name) {
            Some(Tracked { group, deadline, memory_bytes }) => {
                self.memory.remove(group.subject.as_ref(), memory_bytes);
                if let Some(deadline) = deadline {
                    self.deadlines.remove(&(deadline, Arc::clone(name)));
                }
                group
            }
            None => ClassicGroup::new(now, stored, groups.get(name).and_then(Group::subject).cloned()),
        };
        let mut step = Step { now, stored, effects: Vec::new() };
        run(&mut group, &mut step);
        group.propose(&mut step, name);
        if !group.is_idle() {
            let deadline = group.deadline();
            let memory_bytes = group.memory_bytes();
            self.memory.add(group.subject.as_ref(), memory_bytes);
            self.deadlines.extend(deadline.map(|deadline| (deadline, Arc::clone(name))));
            self.by_name.insert(Arc::clone(name), Tracked { group, deadline, memory_bytes });
        }
        step.effects
    }
}
