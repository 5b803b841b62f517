//! Kafka's classic group protocol on the node that leads a shard: executes the effects of [`ClassicGroups`].

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use varve_authz::{Action, Object};
use varve_controller::TopicKind;
use varve_groups::{
    ClassicEffect, ClassicGroupError, ClassicGroups, ClassicState, Command, CommittingMember,
    GenerationChange, Groups, JoinGroup, JoinedGroup, MemberIdentity, RequestId, SyncGroup, SyncedGroup,
};
use varve_types::{ApiError, NodeId, Reason, Term, TopicName};

use super::coordinator::group_name;
use super::error::no_leader;
use super::shard::Shard;
use super::types::PartitionOffset;
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::shards::{RETRY_PAUSE, shard_of};
use crate::shutdown::Shutdown;
use crate::transactions::{Protocol, TransactionalProducer};

/// The classic groups of a shard, while this node serves it.
#[derive(Debug)]
pub(super) struct ClassicCoordinator {
    /// A random number: when this node serves the shard again later, results from before do not count.
    id: u64,
    term: Term,
    groups: ClassicGroups,
    began: Instant,
    waiting: HashMap<RequestId, Waiting>,
    /// Changes of generations that are being stored. They are aborted with the coordinator.
    storing: JoinSet<()>,
}

/// A request that waits, with the channel for its answer.
#[derive(Debug)]
enum Waiting {
    Join(oneshot::Sender<Result<JoinedGroup, ClassicGroupError>>),
    Sync(oneshot::Sender<Result<SyncedGroup, ClassicGroupError>>),
    Leave(oneshot::Sender<Vec<Result<(), ClassicGroupError>>>),
}

impl ClassicCoordinator {
    /// Takes the groups over from the former leader.
    pub(super) fn new(id: u64, term: Term, state: &Groups) -> Self {
        Self {
            id,
            term,
            groups: ClassicGroups::new(Duration::ZERO, state),
            began: Instant::now(),
            waiting: HashMap::new(),
            storing: JoinSet::new(),
        }
    }
}

impl Shard {
    pub(super) fn classic(&self) -> MutexGuard<'_, Option<ClassicCoordinator>> {
        self.classic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one step of the classic groups, and executes its effects. Does nothing if the coordinator with this id has
    /// been replaced.
    fn step_classic(
        self: &Arc<Self>,
        id: u64,
        step: impl FnOnce(&mut ClassicGroups, Duration, &Groups) -> Vec<ClassicEffect>,
    ) {
        let mut coordinator = self.classic();
        let Some(coordinator) = coordinator.as_mut().filter(|coordinator| coordinator.id == id) else {
            return;
        };
        let former_deadline = coordinator.groups.next_deadline();
        let effects = step(&mut coordinator.groups, coordinator.began.elapsed(), &self.log.state());
        for effect in effects {
            match effect {
                // A request does not wait any more if the connection of its client broke.
                ClassicEffect::Joined { request, result } => {
                    if let Some(Waiting::Join(answer)) = coordinator.waiting.remove(&request) {
                        drop(answer.send(result));
                    }
                }
                ClassicEffect::Synced { request, result } => {
                    if let Some(Waiting::Sync(answer)) = coordinator.waiting.remove(&request) {
                        drop(answer.send(result));
                    }
                }
                ClassicEffect::Left { request, results } => {
                    if let Some(Waiting::Leave(answer)) = coordinator.waiting.remove(&request) {
                        drop(answer.send(results));
                    }
                }
                ClassicEffect::Propose { group, change, subject } => {
                    let storing =
                        Arc::clone(self).store_generation(id, coordinator.term, group, change, subject);
                    coordinator.storing.spawn(storing.boxed());
                }
            }
        }
        while coordinator.storing.try_join_next().is_some() {}
        let deadline = coordinator.groups.next_deadline();
        if deadline.is_some_and(|deadline| former_deadline.is_none_or(|former| deadline < former)) {
            self.changed.notify_one();
        }
    }

    /// Stores a change of a group's generation. A repeated change has no effect, so that it is proposed until its
    /// outcome is known, or this node no longer serves the shard: [`ClassicCoordinator::storing`] then ends the task.
    async fn store_generation(
        self: Arc<Self>,
        id: u64,
        term: Term,
        group: Arc<str>,
        change: GenerationChange,
        subject: Option<Arc<str>>,
    ) {
        let outcome = loop {
            let command = Command::ChangeGeneration {
                group: Arc::clone(&group),
                change: change.clone(),
                subject: subject.clone(),
                now: self.now(),
            };
            match self.log.propose(term, command).await {
                Ok(outcome) => break outcome,
                Err(error) => {
                    tracing::debug!(%error, "a generation of a consumer group was not stored: trying again");
                    sleep(RETRY_PAUSE).await;
                }
            }
        };
        if outcome.is_ok() && matches!(change, GenerationChange::Start(_)) {
            self.context.metrics.count_rebalance();
        }
        self.step_classic(id, |groups, now, state| groups.proposal_completed(now, state, &group, outcome));
    }

    /// Removes members whose sessions have expired, and completes rebalances after their deadlines.
    pub(super) fn tick_classic_groups(self: &Arc<Self>) {
        let id = self.classic().as_ref().map(|coordinator| coordinator.id);
        if let Some(id) = id {
            self.step_classic(id, ClassicGroups::tick);
        }
    }

    /// When [`Shard::tick_classic_groups`] must be called next.
    pub(super) fn next_classic_deadline(&self) -> Option<Instant> {
        let coordinator = self.classic();
        let coordinator = coordinator.as_ref()?;
        coordinator.groups.next_deadline().map(|deadline| coordinator.began + deadline)
    }

    /// The state of a group that uses the classic protocol.
    pub(super) fn classic_state(&self, group: &str) -> ClassicState {
        self.classic().as_ref().map_or(ClassicState::Empty, |coordinator| coordinator.groups.state(group))
    }

    /// The number of a group's members that use the classic protocol.
    pub(super) fn classic_member_count(&self, group: &str) -> usize {
        self.classic().as_ref().map_or(0, |coordinator| coordinator.groups.member_count(group))
    }

    /// Gives a request to a classic group, and waits for its answer. A refusal by the group is part of the answer.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node does not lead the shard.
    async fn ask_classic<T>(
        self: &Arc<Self>,
        group: &Arc<str>,
        waiting: fn(oneshot::Sender<T>) -> Waiting,
        step: impl FnOnce(&mut ClassicGroups, Duration, &Groups, RequestId) -> Vec<ClassicEffect>,
    ) -> Result<T, ApiError> {
        self.log.serving_term().await?;
        let (sender, answer) = oneshot::channel();
        let request = RequestId(self.context.env.entropy.next_u64());
        let id = {
            let mut coordinator = self.classic();
            let coordinator = coordinator.as_mut().ok_or_else(no_leader)?;
            coordinator.waiting.insert(request, waiting(sender));
            coordinator.id
        };
        let _waiting = WaitingRequest { shard: self, coordinator: id, group, request };
        self.step_classic(id, |groups, now, state| step(groups, now, state, request));
        tokio::select! {
            biased;
            // Without an answer, this node no longer serves the shard.
            answer = answer => answer.map_err(|_| no_leader()),
            () = self.context.shutdown.begun() => Err(Shutdown::error()),
        }
    }

    /// Handles a member's heartbeat.
    ///
    /// # Errors
    /// As [`Shard::ask_classic`].
    pub(super) async fn heartbeat_classic(
        &self,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<Result<(), ClassicGroupError>, ApiError> {
        self.log.serving_term().await?;
        let mut coordinator = self.classic();
        let coordinator = coordinator.as_mut().ok_or_else(no_leader)?;
        Ok(coordinator.groups.heartbeat(coordinator.began.elapsed(), group, member, generation))
    }

    /// Whether a member uses the protocol of KIP-848.
    fn is_consumer_member(&self, group: &str, member: &str) -> bool {
        self.log.state().get(group).is_some_and(|group| group.members().get(member).is_some())
    }

    /// Checks a commit of offsets. Returns the member for [`Command::Commit`].
    ///
    /// # Errors
    /// As [`Shard::ask_classic`].
    pub(super) async fn check_classic_commit(
        &self,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<Result<Option<CommittingMember>, ClassicGroupError>, ApiError> {
        self.log.serving_term().await?;
        let state = self.log.state();
        if self.is_consumer_member(group, &member.member) {
            let epoch = u32::try_from(generation).unwrap_or_default();
            return Ok(Ok(Some(CommittingMember { member: Arc::clone(&member.member), epoch, sequence: 0 })));
        }
        let mut coordinator = self.classic();
        let coordinator = coordinator.as_mut().ok_or_else(no_leader)?;
        let now = coordinator.began.elapsed();
        Ok(coordinator.groups.check_commit(now, &state, group, member, generation))
    }
}

/// Cancels a waiting request when the client's connection breaks: the request is then dropped without an answer.
struct WaitingRequest<'a> {
    shard: &'a Arc<Shard>,
    /// The id of the coordinator that has to answer it.
    coordinator: u64,
    group: &'a Arc<str>,
    request: RequestId,
}

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        let is_waiting =
            |coordinator: &mut ClassicCoordinator| coordinator.waiting.remove(&self.request).is_some();
        if self.shard.classic().as_mut().is_some_and(is_waiting) {
            let cancel = |groups: &mut ClassicGroups, now, state: &Groups| {
                groups.cancel(now, state, self.group, self.request)
            };
            self.shard.step_classic(self.coordinator, cancel);
        }
    }
}

/// Requests of Kafka's clients. They go to the node that coordinates the group, and are not forwarded: the clients look
/// for the coordinator again when the answer is `NOT_LEADER` or `NO_LEADER`.
impl Broker {
    /// The node that coordinates a consumer group. Waits until there is one.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `NO_LEADER`; `DATA_LOSS`.
    pub async fn group_coordinator(&self, ctx: &RequestContext, group: &str) -> Result<NodeId, ApiError> {
        // Tools only need permission to describe the group. If that is missing, the error names the permission that
        // consumers need.
        if !ctx.is_allowed(Action::Describe, Object::Group(group)).await {
            ctx.authorize_object(Action::Consume, Object::Group(group)).await?;
        }
        let shard =
            shard_of(&self.topics.get_or_create_internal(TopicKind::Groups).await?, &group_name(group)?);
        self.groups.leader(self, ctx, &shard).await
    }

    /// Checks that the caller may consume with a group. Returns the group's shard.
    async fn classic_shard(&self, ctx: &RequestContext, group: &str) -> Result<Arc<Shard>, ApiError> {
        ctx.authorize_object(Action::Consume, Object::Group(group)).await?;
        self.local_shard(group)
    }

    /// Handles a JoinGroup request. The answer waits until all members have joined.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `NOT_LEADER` or `NO_LEADER`; `DATA_LOSS`. A refusal by the group is part of the answer,
    /// here and in the following functions.
    pub async fn join_classic_group(
        &self,
        ctx: &RequestContext,
        join: JoinGroup,
    ) -> Result<Result<JoinedGroup, ClassicGroupError>, ApiError> {
        if group_name(&join.group).is_err() {
            return Ok(Err(ClassicGroupError::InvalidGroupId));
        }
        let shard = self.classic_shard(ctx, &join.group).await?;
        let step = |groups: &mut ClassicGroups, now, state: &Groups, request| {
            groups.join(now, state, request, &join)
        };
        shard.ask_classic(&join.group, Waiting::Join, step).await
    }

    /// Handles a SyncGroup request, which fetches a member's assignment. The answer waits until the leader's assignment
    /// is stored.
    ///
    /// # Errors
    /// As [`Broker::join_classic_group`].
    pub async fn sync_classic_group(
        &self,
        ctx: &RequestContext,
        sync: SyncGroup,
    ) -> Result<Result<SyncedGroup, ClassicGroupError>, ApiError> {
        let shard = self.classic_shard(ctx, &sync.group).await?;
        let group = Arc::clone(&sync.group);
        // Moved, so that the assignments take no memory while the request waits.
        let step = move |groups: &mut ClassicGroups, now, state: &Groups, request| {
            groups.sync(now, state, request, &sync)
        };
        shard.ask_classic(&group, Waiting::Sync, step).await
    }

    /// Handles a LeaveGroup request. The answer has a result for each member.
    ///
    /// # Errors
    /// As [`Broker::join_classic_group`].
    pub async fn leave_classic_group(
        &self,
        ctx: &RequestContext,
        group: &str,
        members: &[MemberIdentity],
    ) -> Result<Vec<Result<(), ClassicGroupError>>, ApiError> {
        let shard = self.classic_shard(ctx, group).await?;
        let group: Arc<str> = group.into();
        let step = |groups: &mut ClassicGroups, now, state: &Groups, request| {
            groups.leave(now, state, request, &group, members)
        };
        shard.ask_classic(&group, Waiting::Leave, step).await
    }

    /// Handles a member's heartbeat.
    ///
    /// # Errors
    /// As [`Broker::join_classic_group`].
    pub async fn classic_heartbeat(
        &self,
        ctx: &RequestContext,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
    ) -> Result<Result<(), ClassicGroupError>, ApiError> {
        self.classic_shard(ctx, group).await?.heartbeat_classic(group, member, generation).await
    }

    /// Commits offsets for a member of a generation, or with a negative `generation` for a client that is no member.
    /// Members that use the protocol of KIP-848 send their epoch as the generation. Returns the offsets that were
    /// refused, with the reasons.
    ///
    /// # Errors
    /// As [`Broker::join_classic_group`] and [`Broker::commit_offsets`].
    pub async fn commit_classic_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        member: &MemberIdentity,
        generation: i32,
        offsets: Vec<PartitionOffset>,
    ) -> Result<Result<Vec<(TopicName, u32, ApiError)>, ClassicGroupError>, ApiError> {
        let shard = self.classic_shard(ctx, group).await?;
        match shard.check_classic_commit(group, member, generation).await? {
            Ok(committing) => {
                let ctx = RequestContext { may_forward: false, ..ctx.clone() };
                let committed = self.commit_offsets(&ctx, group, committing, offsets).await;
                let is_stale = matches!(&committed, Err(error) if error.reason == Reason::StaleMemberEpoch);
                if is_stale && !shard.is_consumer_member(group, &member.member) {
                    // The generation has ended since the check.
                    return Ok(Err(ClassicGroupError::IllegalGeneration));
                }
                committed.map(Ok)
            }
            Err(refused) => Ok(Err(refused)),
        }
    }

    /// As [`Broker::commit_classic_offsets`], in a producer's transaction. A producer that names neither a member nor a
    /// generation may commit while the group has members.
    ///
    /// # Errors
    /// As [`Broker::join_classic_group`] and [`Broker::commit_offsets_in_transaction`].
    pub async fn commit_classic_offsets_in_transaction(
        &self,
        ctx: &RequestContext,
        (producer, protocol): (&TransactionalProducer, Protocol),
        group: &str,
        member: &MemberIdentity,
        generation: i32,
        offsets: Vec<PartitionOffset>,
    ) -> Result<Result<Vec<(TopicName, u32, ApiError)>, ClassicGroupError>, ApiError> {
        let shard = self.classic_shard(ctx, group).await?;
        let committing = if generation < 0 && member.member.is_empty() {
            None
        } else {
            match shard.check_classic_commit(group, member, generation).await? {
                Ok(committing) => committing,
                // The generation is not stored yet, or has ended. Java's producer would take this error as fatal.
                Err(ClassicGroupError::RebalanceInProgress) => {
                    return Ok(Err(ClassicGroupError::IllegalGeneration));
                }
                Err(refused) => return Ok(Err(refused)),
            }
        };
        let ctx = RequestContext { may_forward: false, ..ctx.clone() };
        self.commit_offsets_in_transaction(&ctx, producer, protocol, group, committing, offsets).await.map(Ok)
    }
}
