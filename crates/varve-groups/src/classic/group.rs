//! The state machine of one classic group.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::member::{ClassicMember, WaitingJoin, empty_assignment};
use super::request::{
    ClassicEffect, ClassicGroupError, JoinGroup, JoinedGroup, JoinedMember, MemberIdentity, RequestId,
    SyncGroup, SyncedGroup,
};
use crate::limits::{GENERATION_BYTES_MAX, MEMBERS_MAX};
use crate::{CommittingMember, ConsumerGroupError, Generation, GenerationChange, ReturnedMember};

/// Time for which the first rebalance of a group waits for more members after each one that joins.
const FIRST_REBALANCE_DELAY: Duration = Duration::from_millis(500);

/// A new coordinator skips this many generation ids. Its predecessor may have announced some of them without storing a
/// generation, and a delayed SyncGroup request for one of them must not match a new generation.
const SKIPPED_GENERATIONS: i32 = 1_000;

/// A group whose members use Kafka's classic protocol, on the coordinator.
#[derive(Debug)]
pub(super) struct ClassicGroup {
    phase: Phase,
    /// The newest generation that was sent to members. It is stored after its leader has assigned the partitions.
    generation: i32,
    next_generation: i32,
    protocol_type: Arc<str>,
    protocol: Arc<str>,
    leader: Arc<str>,
    members: BTreeMap<Arc<str>, ClassicMember>,
    /// Member ids that were assigned to clients that have not joined with them yet (KIP-394), and when they expire.
    pending_ids: BTreeMap<Arc<str>, Duration>,
    /// The next generation to propose, with the leader's assignment.
    assigned: Option<Arc<Generation>>,
    /// Whether members may have left or returned since the stored generation.
    has_unstored_changes: bool,
    proposal: Option<Proposal>,
    leaving: Vec<WaitingLeave>,
    /// The subject of the newest JoinGroup request. The group counts for it.
    pub(super) subject: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Empty,
    /// Members join. The phase ends at `deadline`, or as soon as all members have joined again, apart from those
    /// that are disconnected. Then, all members that have not joined are removed, except for these and static ones.
    ///
    /// It does not end before all changes of members are stored. Otherwise, a new coordinator could know only the
    /// former id of a static member that has returned, and would fence its new process.
    PreparingRebalance {
        deadline: Duration,
        /// Set only in the first rebalance of a group. The first rebalance always lasts until `deadline`, because more
        /// members may join. Each new member extends `deadline`, at most to `latest_deadline`.
        latest_deadline: Option<Duration>,
    },
    /// Members wait for the leader's assignment.
    CompletingRebalance {
        is_assigned: bool,
    },
    Stable,
}

/// A change of the stored generation whose outcome is not known yet.
#[derive(Debug, PartialEq, Eq)]
enum Proposal {
    Start { generation: i32 },
    Update,
}

/// A LeaveGroup request that waits until the stored generation no longer has the members.
#[derive(Debug)]
struct WaitingLeave {
    request: RequestId,
    results: Vec<Result<(), ClassicGroupError>>,
    members: Vec<Arc<str>>,
}

/// The state of a classic group, as Kafka names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClassicState {
    /// The group has no members.
    Empty,
    /// Members join.
    PreparingRebalance,
    /// Members wait for the leader's assignment.
    CompletingRebalance,
    /// Every member has its assignment, or can fetch it.
    Stable,
}

/// The context of one call: the current time, the stored generation, and the effects so far.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) now: Duration,
    pub(super) stored: &'a Generation,
    pub(super) effects: Vec<ClassicEffect>,
}

impl Step<'_> {
    fn answer_join(&mut self, request: RequestId, result: Result<JoinedGroup, ClassicGroupError>) {
        self.effects.push(ClassicEffect::Joined { request, result });
    }

    fn answer_sync(&mut self, request: RequestId, result: Result<SyncedGroup, ClassicGroupError>) {
        self.effects.push(ClassicEffect::Synced { request, result });
    }

    /// Refuses the waiting requests of a member.
    fn refuse(&mut self, member: &mut ClassicMember, error: &ClassicGroupError) {
        if let Some(join) = member.join.take() {
            self.answer_join(join.request, Err(error.clone()));
        }
        if let Some(request) = member.sync.take() {
            self.answer_sync(request, Err(error.clone()));
        }
    }
}

impl ClassicGroup {
    /// Continues a group from the replicated state. Every member has a full session timeout.
    pub(super) fn new(now: Duration, stored: &Generation, subject: Option<Arc<str>>) -> Self {
        let restore = |(id, member)| (Arc::clone(id), ClassicMember::restored(now, &stored.protocol, member));
        let members: BTreeMap<_, _> = stored.members.iter().map(restore).collect();
        let skipped = if members.is_empty() { 0 } else { SKIPPED_GENERATIONS };
        let mut group = Self {
            phase: if members.is_empty() { Phase::Empty } else { Phase::Stable },
            generation: stored.id,
            next_generation: stored.id.checked_add(1 + skipped).unwrap_or(1),
            protocol_type: Arc::clone(&stored.protocol_type),
            protocol: Arc::clone(&stored.protocol),
            leader: Arc::clone(&stored.leader),
            members,
            pending_ids: BTreeMap::new(),
            assigned: None,
            has_unstored_changes: false,
            proposal: None,
            leaving: Vec::new(),
            subject,
        };
        if stored.has_lost_members && !group.members.is_empty() {
            group.phase = group.joining_phase(now);
        }
        group
    }

    pub(super) fn state(&self) -> ClassicState {
        match self.phase {
            Phase::Empty => ClassicState::Empty,
            Phase::PreparingRebalance { .. } => ClassicState::PreparingRebalance,
            Phase::CompletingRebalance { .. } => ClassicState::CompletingRebalance,
            Phase::Stable => ClassicState::Stable,
        }
    }

    pub(super) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Whether the replicated state contains everything about the group, so that this state can be dropped.
    pub(super) fn is_idle(&self) -> bool {
        self.members.is_empty()
            && self.pending_ids.is_empty()
            && self.proposal.is_none()
            && !self.has_unstored_changes
    }

    /// The approximate memory of the group, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let members = self.members.values().map(ClassicMember::memory_bytes).sum::<usize>();
        members + 500 * (1 + self.pending_ids.len() + self.leaving.len())
    }

    /// The time of the next call of [`ClassicGroup::tick`].
    pub(super) fn deadline(&self) -> Option<Duration> {
        let rebalance = match self.phase {
            // Otherwise the phase ends in `propose`.
            Phase::PreparingRebalance { deadline, .. } if !self.has_unstored_changes => Some(deadline),
            _ => None,
        };
        let members = self.members.values().filter_map(ClassicMember::deadline);
        members.chain(self.pending_ids.values().copied()).chain(rebalance).min()
    }

    /// Removes members whose sessions have expired, and completes a rebalance after its deadline.
    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        self.pending_ids.retain(|_, expires| *expires > step.now);
        let has_expired =
            |member: &ClassicMember| member.deadline().is_some_and(|deadline| deadline <= step.now);
        let expired = self.members.iter().filter(|(_, member)| has_expired(member));
        let expired: Vec<Arc<str>> = expired.map(|(id, _)| Arc::clone(id)).collect();
        for id in &expired {
            self.remove(step, id);
        }
        self.after_removal(step, !expired.is_empty());
    }

    // JoinGroup

    pub(super) fn join(&mut self, step: &mut Step<'_>, request: RequestId, join: &JoinGroup) {
        self.subject.clone_from(&join.subject);
        if let Err(error) = self.try_join(step, request, join) {
            step.answer_join(request, Err(error));
        }
    }

    fn try_join(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        join: &JoinGroup,
    ) -> Result<(), ClassicGroupError> {
        let MemberIdentity { member: id, instance } = &join.identity;
        // A new member joins with the id that it was given.
        if !id.is_empty() && instance.is_none() && self.pending_ids.contains_key(id) {
            self.check_join(join, None)?;
            self.pending_ids.remove(id);
            self.add(step, request, id, join);
            return Ok(());
        }
        // A member of the group joins again.
        if !id.is_empty() {
            self.check_identity(&join.identity)?;
            self.check_join(join, Some(id))?;
            self.join_again(step, request, join);
            return Ok(());
        }
        // A client without an id is a static member that returns, or a new member.
        let former = instance.as_ref().and_then(|instance| self.static_member(instance)).cloned();
        self.check_join(join, former.as_ref())?;
        if join.new_id.is_empty() || self.members.contains_key(&join.new_id) {
            return Err(ClassicGroupError::UnknownMember);
        }
        if let Some(former) = former {
            self.return_member(step, request, &former, join);
            return Ok(());
        }
        if self.members.len() + self.pending_ids.len() >= MEMBERS_MAX {
            return Err(ClassicGroupError::GroupFull);
        }
        if join.requires_id && instance.is_none() {
            let member = Arc::clone(&join.new_id);
            self.pending_ids.insert(
                Arc::clone(&member),
                step.now + Duration::from_millis(join.session_timeout_ms.into()),
            );
            self.extend_first_rebalance(step.now);
            return Err(ClassicGroupError::MemberIdRequired { member });
        }
        self.add(step, request, &join.new_id, join);
        Ok(())
    }

    /// Checks that a member has a protocol in common with all others, and that the group does not become too large.
    /// `own_id` is the id that the member already has in the group.
    fn check_join(&self, join: &JoinGroup, own_id: Option<&Arc<str>>) -> Result<(), ClassicGroupError> {
        let others = || self.members.iter().filter(|(id, _)| Some(*id) != own_id).map(|(_, member)| member);
        let is_common = |name: &str| others().all(|member| member.metadata(name).is_some());
        let is_same_type = join.protocol_type == self.protocol_type || others().next().is_none();
        if join.protocol_type.is_empty()
            || !is_same_type
            || !join.protocols.iter().any(|protocol| is_common(&protocol.name))
        {
            return Err(ClassicGroupError::InconsistentProtocol);
        }
        let own_bytes = ClassicMember::new(Duration::ZERO, join).stored_bytes();
        let others_bytes: usize = others().map(ClassicMember::stored_bytes).sum();
        let max = GENERATION_BYTES_MAX / 2;
        if own_bytes + others_bytes > max {
            let what = "the size of all members of the group, in bytes,";
            return Err(ClassicGroupError::LimitReached { what, max });
        }
        Ok(())
    }

    /// Adds a member, which needs a rebalance.
    fn add(&mut self, step: &mut Step<'_>, request: RequestId, id: &Arc<str>, join: &JoinGroup) {
        let mut member = ClassicMember::new(step.now, join);
        member.join = Some(WaitingJoin::new(request, join));
        self.protocol_type = Arc::clone(&join.protocol_type);
        self.members.insert(Arc::clone(id), member);
        self.rebalance(step);
    }

    /// A member joins again. It gets the current generation if nothing has changed. Otherwise it causes a rebalance.
    fn join_again(&mut self, step: &mut Step<'_>, request: RequestId, join: &JoinGroup) {
        let id = &join.identity.member;
        let is_same_type = self.protocol_type == join.protocol_type;
        let Some(member) = self.members.get_mut(id) else { return };
        let is_unchanged = is_same_type && member.has_protocols(&join.protocols);
        let is_current = match self.phase {
            // The member has not received the answer to its first request.
            Phase::CompletingRebalance { .. } => is_unchanged,
            // The leader joins again to start a new assignment, for example for new topics.
            Phase::Stable => is_unchanged && self.leader != *id,
            Phase::Empty | Phase::PreparingRebalance { .. } => false,
        };
        member.update(step.now, join);
        let waiting = WaitingJoin::new(request, join);
        if is_current {
            return step.answer_join(request, Ok(self.join_response(id, &waiting)));
        }
        if let Some(before) = member.join.replace(waiting) {
            step.answer_join(before.request, Err(ClassicGroupError::RebalanceInProgress));
        }
        self.protocol_type = Arc::clone(&join.protocol_type);
        self.rebalance(step);
    }

    /// A static member returns without its id (KIP-345). It gets a new one, and its former process is fenced. A stable
    /// group continues after the new id is stored, unless the member subscribes to other topics.
    fn return_member(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        former: &Arc<str>,
        join: &JoinGroup,
    ) {
        let Some(mut member) = self.members.remove(former) else { return };
        step.refuse(&mut member, &ClassicGroupError::FencedInstance);
        // The rest of the metadata differs in every process, for example the partitions that it owned before.
        let topics =
            |member: &ClassicMember| member.topics(&self.protocol_type, &self.protocol).map(Vec::from);
        let before = topics(&member);
        member.update(step.now, join);
        let is_unchanged = self.protocol_type == join.protocol_type && topics(&member) == before;
        let mut waiting = WaitingJoin::new(request, join);
        if self.leader == *former {
            waiting.returned_leader = Some(Arc::clone(former));
            self.leader = Arc::clone(&join.new_id);
        }
        member.join = Some(waiting);
        self.members.insert(Arc::clone(&join.new_id), member);
        self.has_unstored_changes = true;
        self.protocol_type = Arc::clone(&join.protocol_type);
        if self.phase != Phase::Stable || !is_unchanged || self.common_protocol() != self.protocol {
            self.rebalance(step);
        }
    }

    /// Starts a rebalance, or completes the first phase of the current one if all members have joined.
    fn rebalance(&mut self, step: &mut Step<'_>) {
        match self.phase {
            Phase::Empty => {
                let latest_deadline = Some(step.now + self.rebalance_timeout());
                self.phase = Phase::PreparingRebalance { deadline: step.now, latest_deadline };
                self.extend_first_rebalance(step.now);
            }
            Phase::PreparingRebalance { .. } => {
                self.extend_first_rebalance(step.now);
                self.complete_join_if_ready(step);
            }
            Phase::CompletingRebalance { .. } | Phase::Stable => {
                self.assigned = None;
                for member in self.members.values_mut() {
                    member.sync_deadline = None;
                    if let Some(request) = member.sync.take() {
                        member.renew_session(step.now);
                        step.answer_sync(request, Err(ClassicGroupError::RebalanceInProgress));
                    }
                }
                self.phase = self.joining_phase(step.now);
                self.complete_join_if_ready(step);
            }
        }
    }

    fn joining_phase(&self, now: Duration) -> Phase {
        Phase::PreparingRebalance { deadline: now + self.rebalance_timeout(), latest_deadline: None }
    }

    /// The longest time that a member may take to join again.
    fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    fn extend_first_rebalance(&mut self, now: Duration) {
        if let Phase::PreparingRebalance { deadline, latest_deadline: Some(latest) } = &mut self.phase {
            *deadline = (now + FIRST_REBALANCE_DELAY).min(*latest);
        }
    }

    /// Completes the first phase of the rebalance once all changes of members are stored, and all members have joined
    /// or the deadline has passed.
    fn complete_join_if_ready(&mut self, step: &mut Step<'_>) {
        let Phase::PreparingRebalance { deadline, latest_deadline } = self.phase else { return };
        let have_joined = latest_deadline.is_none()
            && self.pending_ids.is_empty()
            && self.members.values().all(ClassicMember::is_ready);
        if (have_joined || deadline <= step.now) && !self.has_unstored_changes {
            self.complete_join(step);
        }
    }

    /// Starts a generation with the members that have joined. Static and disconnected members remain until their
    /// session expires.
    fn complete_join(&mut self, step: &mut Step<'_>) {
        let before = self.members.len();
        self.members.retain(|_, member| member.is_ready() || member.instance.is_some());
        self.has_unstored_changes |= self.members.len() != before;
        let Some(first) = self.members.iter().find(|(_, member)| member.join.is_some()) else {
            // No member has joined. One has to return before there can be a leader.
            self.phase = if self.members.is_empty() { Phase::Empty } else { self.joining_phase(step.now) };
            return;
        };
        if self.members.get(&self.leader).is_none_or(|leader| leader.join.is_none()) {
            self.leader = Arc::clone(first.0);
        }
        self.protocol = self.common_protocol();
        self.generation = self.next_generation;
        self.next_generation = self.next_generation.checked_add(1).unwrap_or(1);
        self.phase = Phase::CompletingRebalance { is_assigned: false };
        let sync_deadline = step.now + self.rebalance_timeout();
        let mut joins = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(join) = member.join.take() {
                member.renew_session(step.now);
                member.sync_deadline = Some(sync_deadline);
                joins.push((Arc::clone(id), WaitingJoin { returned_leader: None, ..join }));
            }
        }
        for (id, join) in joins {
            step.answer_join(join.request, Ok(self.join_response(&id, &join)));
        }
    }

    /// The protocol that all members support and most prefer.
    fn common_protocol(&self) -> Arc<str> {
        let is_common = |name: &str| self.members.values().all(|member| member.metadata(name).is_some());
        let names = self.members.values().next().into_iter().flat_map(|member| &member.protocols);
        let common: Vec<&Arc<str>> =
            names.map(|protocol| &protocol.name).filter(|name| is_common(name)).collect();
        let mut votes = vec![0; common.len()];
        for member in self.members.values() {
            let mut choices = member.protocols.iter().map(|protocol| &protocol.name);
            if let Some(choice) = choices.find_map(|name| common.iter().position(|common| *common == name)) {
                votes[choice] += 1;
            }
        }
        // The first one with the most votes.
        let best = votes.iter().enumerate().min_by_key(|(_, votes)| Reverse(**votes));
        best.map(|(choice, _)| Arc::clone(common[choice])).unwrap_or_default()
    }

    /// The answer to a JoinGroup request in the current generation.
    fn join_response(&self, id: &Arc<str>, join: &WaitingJoin) -> JoinedGroup {
        // A leader that returns to a stable group must not start a new assignment (KIP-814). If the client does not
        // support this flag, it gets its former id as the leader, so that it acts as a follower.
        let leader = match &join.returned_leader {
            Some(former) if !join.may_skip_assignment => former,
            _ => &self.leader,
        };
        let joined_member = |(id, member): (&Arc<str>, &ClassicMember)| JoinedMember {
            identity: MemberIdentity { member: Arc::clone(id), instance: member.instance.clone() },
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
        };
        // Only the leader gets the list of members.
        let members =
            if leader == id { self.members.iter().map(joined_member).collect() } else { Vec::new() };
        JoinedGroup {
            member: Arc::clone(id),
            generation: self.generation,
            protocol_type: Arc::clone(&self.protocol_type),
            protocol: Arc::clone(&self.protocol),
            leader: Arc::clone(leader),
            members,
            skips_assignment: join.returned_leader.is_some() && join.may_skip_assignment,
        }
    }

    // SyncGroup

    pub(super) fn sync(&mut self, step: &mut Step<'_>, request: RequestId, sync: &SyncGroup) {
        if let Err(error) = self.try_sync(step, request, sync) {
            step.answer_sync(request, Err(error));
        }
    }

    fn try_sync(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        sync: &SyncGroup,
    ) -> Result<(), ClassicGroupError> {
        let is_other = |sent: &Option<Arc<str>>, ours| sent.as_ref().is_some_and(|sent| sent != ours);
        let has_other_protocol =
            is_other(&sync.protocol_type, &self.protocol_type) || is_other(&sync.protocol, &self.protocol);
        let phase = self.phase;
        let member = self.current_member(&sync.identity, sync.generation)?;
        if has_other_protocol {
            return Err(ClassicGroupError::InconsistentProtocol);
        }
        match phase {
            Phase::Empty => Err(ClassicGroupError::UnknownMember),
            Phase::PreparingRebalance { .. } => Err(ClassicGroupError::RebalanceInProgress),
            Phase::Stable => {
                member.renew_session(step.now);
                member.sync_deadline = None;
                let response = sync_response(step.stored, &sync.identity.member)?;
                step.answer_sync(request, Ok(response));
                Ok(())
            }
            Phase::CompletingRebalance { is_assigned } => {
                member.sync_deadline = None;
                if let Some(before) = member.sync.replace(request) {
                    step.answer_sync(before, Err(ClassicGroupError::RebalanceInProgress));
                }
                if self.leader == sync.identity.member && !is_assigned {
                    self.assign(step, sync);
                }
                Ok(())
            }
        }
    }

    /// Creates the new generation from the leader's assignment.
    fn assign(&mut self, step: &mut Step<'_>, sync: &SyncGroup) {
        let assignments: BTreeMap<&Arc<str>, &Arc<[u8]>> =
            sync.assignments.iter().map(|(id, assignment)| (id, assignment)).collect();
        let members = self.members.iter().map(|(id, member)| {
            let assignment = assignments.get(id).filter(|assignment| !assignment.is_empty());
            let assignment =
                assignment.map_or_else(|| empty_assignment(&self.protocol_type), |found| Arc::clone(found));
            (Arc::clone(id), member.to_generation_member(&self.protocol, assignment))
        });
        let generation = Generation {
            id: self.generation,
            protocol_type: Arc::clone(&self.protocol_type),
            protocol: Arc::clone(&self.protocol),
            leader: Arc::clone(&self.leader),
            members: members.collect(),
            has_lost_members: false,
        };
        if generation.size_bytes() > GENERATION_BYTES_MAX {
            let what = "the size of the group's metadata and assignments, in bytes,";
            let error = ClassicGroupError::LimitReached { what, max: GENERATION_BYTES_MAX };
            return self.refuse_generation(step, &error);
        }
        self.phase = Phase::CompletingRebalance { is_assigned: true };
        self.assigned = Some(Arc::new(generation));
    }

    /// Sends an error to all members, because the current generation cannot be stored. They have to join again.
    fn refuse_generation(&mut self, step: &mut Step<'_>, error: &ClassicGroupError) {
        for member in self.members.values_mut() {
            if let Some(request) = member.sync.take() {
                member.renew_session(step.now);
                step.answer_sync(request, Err(error.clone()));
            }
        }
        self.rebalance(step);
    }

    // Heartbeat and OffsetCommit

    pub(super) fn heartbeat(
        &mut self,
        now: Duration,
        identity: &MemberIdentity,
        generation: i32,
    ) -> Result<(), ClassicGroupError> {
        self.current_member(identity, generation)?.renew_session(now);
        match self.phase {
            Phase::PreparingRebalance { .. } => Err(ClassicGroupError::RebalanceInProgress),
            Phase::Empty | Phase::CompletingRebalance { .. } | Phase::Stable => Ok(()),
        }
    }

    pub(super) fn check_commit(
        &mut self,
        now: Duration,
        stored_generation: i32,
        identity: &MemberIdentity,
        generation: i32,
    ) -> Result<Option<CommittingMember>, ClassicGroupError> {
        if generation < 0 && self.members.is_empty() {
            return Ok(None);
        }
        self.current_member(identity, generation)?.renew_session(now);
        // In `PreparingRebalance` a member may still commit what it has processed, unless its generation was never
        // assigned.
        if matches!(self.phase, Phase::CompletingRebalance { .. }) || generation != stored_generation {
            return Err(ClassicGroupError::RebalanceInProgress);
        }
        let epoch = u32::try_from(generation).map_err(|_| ClassicGroupError::IllegalGeneration)?;
        Ok(Some(CommittingMember { member: Arc::clone(&identity.member), epoch, sequence: 0 }))
    }

    fn current_member(
        &mut self,
        identity: &MemberIdentity,
        generation: i32,
    ) -> Result<&mut ClassicMember, ClassicGroupError> {
        self.check_identity(identity)?;
        match self.members.get_mut(&identity.member) {
            Some(member) if generation == self.generation => Ok(member),
            Some(_) => Err(ClassicGroupError::IllegalGeneration),
            None => Err(ClassicGroupError::UnknownMember),
        }
    }

    /// Checks that a member is in the group, and was not replaced by another with the same instance id.
    fn check_identity(&self, identity: &MemberIdentity) -> Result<(), ClassicGroupError> {
        let MemberIdentity { member: id, instance } = identity;
        match (self.members.get(id), instance) {
            (Some(_), None) => Ok(()),
            (Some(member), Some(_)) if member.instance == *instance => Ok(()),
            (_, Some(instance)) if self.static_member(instance).is_some() => {
                Err(ClassicGroupError::FencedInstance)
            }
            _ => Err(ClassicGroupError::UnknownMember),
        }
    }

    /// The member id of the static member with this instance id.
    fn static_member(&self, instance: &str) -> Option<&Arc<str>> {
        let is_instance = |member: &ClassicMember| member.instance.as_deref() == Some(instance);
        self.members.iter().find(|(_, member)| is_instance(member)).map(|(id, _)| id)
    }

    // LeaveGroup

    pub(super) fn leave(&mut self, step: &mut Step<'_>, request: RequestId, identities: &[MemberIdentity]) {
        let mut results = Vec::new();
        let mut members = Vec::new();
        for identity in identities {
            let id = match self.member_to_remove(identity) {
                Ok(id) => id,
                Err(error) => {
                    results.push(Err(error));
                    continue;
                }
            };
            results.push(Ok(()));
            let was_pending = self.pending_ids.remove(&id).is_some();
            if !was_pending {
                self.remove(step, &id);
                members.push(id);
            }
        }
        self.after_removal(step, !members.is_empty());
        let is_stored = |id: &Arc<str>| step.stored.members.contains_key(id);
        // A pending proposal may still store these members.
        if !members.is_empty() && (self.proposal.is_some() || members.iter().any(is_stored)) {
            self.leaving.push(WaitingLeave { request, results, members });
        } else {
            step.effects.push(ClassicEffect::Left { request, results });
        }
    }

    fn member_to_remove(&self, identity: &MemberIdentity) -> Result<Arc<str>, ClassicGroupError> {
        let MemberIdentity { member: id, instance } = identity;
        if id.is_empty() {
            let found = instance.as_ref().and_then(|instance| self.static_member(instance));
            return found.cloned().ok_or(ClassicGroupError::UnknownMember);
        }
        if !self.pending_ids.contains_key(id) {
            self.check_identity(identity)?;
        }
        Ok(Arc::clone(id))
    }

    fn remove(&mut self, step: &mut Step<'_>, id: &Arc<str>) {
        if let Some(mut member) = self.members.remove(id) {
            step.refuse(&mut member, &ClassicGroupError::UnknownMember);
            self.has_unstored_changes = true;
        }
    }

    /// After members or unused member ids were removed: starts a rebalance if the group has lost members, or stops
    /// waiting for them in the current one.
    fn after_removal(&mut self, step: &mut Step<'_>, has_lost_members: bool) {
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.assigned = None;
        } else if has_lost_members && matches!(self.phase, Phase::CompletingRebalance { .. } | Phase::Stable)
        {
            self.rebalance(step);
        } else {
            self.complete_join_if_ready(step);
        }
    }

    /// Removes a waiting request whose client has disconnected.
    pub(super) fn cancel(&mut self, step: &Step<'_>, request: RequestId) {
        for (id, member) in &mut self.members {
            let join = member.join.take_if(|join| join.request == request);
            let sync = member.sync.take_if(|sync| *sync == request);
            if join.is_none() && sync.is_none() {
                continue;
            }
            if member.instance.is_some() || step.stored.members.contains_key(id) {
                member.disconnect(step.now);
            } else {
                member.expire_soon(step.now);
            }
        }
        self.leaving.retain(|leave| leave.request != request);
    }

    // The stored generation

    /// Proposes the next change of the stored generation, if there is one. Otherwise, completes a rebalance that has
    /// waited for the changes.
    pub(super) fn propose(&mut self, step: &mut Step<'_>, group: &Arc<str>) {
        if self.proposal.is_some() {
            return;
        }
        let (proposal, change) = if let Some(generation) = self.assigned.take() {
            (Proposal::Start { generation: generation.id }, GenerationChange::Start(generation))
        } else if !self.has_unstored_changes {
            return;
        } else if let Some(mut update) = self.membership_change(step.stored) {
            if update.size_bytes() > GENERATION_BYTES_MAX {
                // The log would refuse it, for example because a static member has returned with much more metadata.
                // Without its assignment, the member needs a rebalance.
                update = update.without_returned();
                if self.phase == Phase::Stable {
                    self.rebalance(step);
                }
            }
            (Proposal::Update, update)
        } else {
            self.has_unstored_changes = false;
            self.complete_join_if_ready(step);
            // That may have removed members.
            return self.propose(step, group);
        };
        self.proposal = Some(proposal);
        let subject = self.subject.clone();
        step.effects.push(ClassicEffect::Propose { group: Arc::clone(group), change, subject });
    }

    /// Returns the changes of members since the stored generation, if there are any.
    fn membership_change(&self, stored: &Generation) -> Option<GenerationChange> {
        let mut removed = Vec::new();
        let mut returned = Vec::new();
        for (former, before) in &stored.members {
            if self.members.contains_key(former) {
                continue;
            }
            // A static member may have returned with another id.
            if let Some(instance) = &before.instance
                && let Some(id) = self.static_member(instance)
                && let Some(member) = self.members.get(id)
            {
                let member = member.to_generation_member(&stored.protocol, Arc::clone(&before.assignment));
                returned.push(ReturnedMember { former: Arc::clone(former), id: Arc::clone(id), member });
            } else {
                removed.push(Arc::clone(former));
            }
        }
        if removed.is_empty() && returned.is_empty() {
            return None;
        }
        Some(GenerationChange::Update { removed, returned })
    }

    /// Handles the outcome of the last proposal.
    pub(super) fn proposal_completed(
        &mut self,
        step: &mut Step<'_>,
        outcome: Result<(), ConsumerGroupError>,
    ) {
        let proposal = self.proposal.take();
        let is_current = proposal == Some(Proposal::Start { generation: self.generation });
        match (self.phase, outcome) {
            (Phase::CompletingRebalance { .. }, Ok(())) if is_current => {
                self.phase = Phase::Stable;
                for (id, member) in &mut self.members {
                    if let Some(request) = member.sync.take() {
                        member.renew_session(step.now);
                        step.answer_sync(request, sync_response(step.stored, id));
                    }
                }
            }
            (Phase::CompletingRebalance { .. }, Err(error)) if is_current => {
                self.refuse_generation(step, &error.into());
            }
            _ => {}
        }
        self.answer_returned_members(step);
        let is_stored = |id: &Arc<str>| step.stored.members.contains_key(id);
        let left = self.leaving.extract_if(.., |leave| !leave.members.iter().any(is_stored));
        let left = left.map(|WaitingLeave { request, results, .. }| ClassicEffect::Left { request, results });
        step.effects.extend(left);
    }

    /// Answers the static members that have returned, and whose new ids are stored.
    fn answer_returned_members(&mut self, step: &mut Step<'_>) {
        if self.phase != Phase::Stable {
            return;
        }
        let mut joins = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(join) = member.join.take_if(|_| step.stored.members.contains_key(id)) {
                member.renew_session(step.now);
                joins.push((Arc::clone(id), join));
            }
        }
        for (id, join) in joins {
            step.answer_join(join.request, Ok(self.join_response(&id, &join)));
        }
    }
}

/// The answer to a SyncGroup request: the member's assignment in the stored generation.
fn sync_response(stored: &Generation, id: &str) -> Result<SyncedGroup, ClassicGroupError> {
    let member = stored.members.get(id).ok_or(ClassicGroupError::RebalanceInProgress)?;
    Ok(SyncedGroup {
        protocol_type: Arc::clone(&stored.protocol_type),
        protocol: Arc::clone(&stored.protocol),
        assignment: Arc::clone(&member.assignment),
    })
}
