//! A shard of the consumer groups. The node that leads it is the coordinator of its groups.
//!
//! The shard's log stores members, assignments and offsets. The leader keeps only session timeouts and waiting
//! heartbeats in memory (`sessions`). A new leader gives every member a full session timeout, so that a change of the
//! leader causes no rebalance.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use varve_controller::Metadata;
use varve_env::{Env, spawn_task};
use varve_groups::{
    ClassicState, Command, CommittedOffset, ConsumerGroupError, GenerationChange, Group, Groups, Heartbeat,
    Member, Members, Response, TopicPartitions,
};
use varve_replica::Peers;
use varve_types::{ApiError, PartitionId, Reason, Term, Timestamp};

use super::classic::ClassicCoordinator;
use super::error::{consumer_group_error, no_leader};
use super::metrics::GroupMetrics;
use super::request::{GroupAnswer, GroupRequest, GroupSummary, LeaveOptions, MemberState};
use super::sessions::{ExpiredMember, Sessions};
use super::state::ShardState;
use super::types::{GroupState, protocol_type};
use crate::cluster::{ClusterView, next_change};
use crate::limits::GROUP_POLL_MAX;
use crate::shards::{RETRY_PAUSE, ShardLog, ShardService};
use crate::shutdown::Shutdown;

/// Changes of members are collected for this time before partitions are assigned again.
const COLLECT_TIME: Duration = Duration::from_millis(20);

/// Assignments, and removals of expired members, that are proposed at the same time. The log syncs them together.
const CHANGES_AT_ONCE: usize = 100;

/// How often expired groups and the offsets of deleted topics are looked for.
pub(super) const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// How long a running group must not read a topic until its expired offsets are deleted, in milliseconds. The only
/// member that reads an idle topic must not lose them while it restarts.
const UNREAD_MS_MIN: i64 = 24 * 3_600_000;

/// How long a read of stable offsets waits for open transactions. The pauses of clients after an error cost more.
const STABLE_WAIT: Duration = Duration::from_secs(1);

/// How long a shard remembers the end of a producer's last transaction, in milliseconds. A commit that is later opens the
/// transaction again, until the sweep for hanging transactions aborts it.
const ENDED_TRANSACTION_MS: i64 = 3_600_000;

/// The settings of the shards, and the parts of the node that they use.
#[derive(Clone, Debug)]
pub(crate) struct ShardContext {
    pub(crate) env: Env,
    pub(crate) view: ClusterView,
    pub(crate) peers: Peers,
    pub(crate) shutdown: Shutdown,
    pub(crate) metrics: GroupMetrics,
    /// A group is deleted after this time without members and commits.
    pub(crate) retention: Duration,
}

/// A shard of the consumer groups, on a node that has a replica of it.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(super) context: ShardContext,
    pub(super) log: ShardLog<ShardState>,
    /// The members that use the protocol of KIP-848.
    sessions: Mutex<Sessions>,
    /// The groups that use Kafka's classic protocol; `None` while this node does not serve the shard.
    pub(super) classic: Mutex<Option<ClassicCoordinator>>,
    /// Wakes the shard's task: a group needs an assignment, or a deadline is earlier than before.
    pub(super) changed: Notify,
    /// Wakes the reads of stable offsets after a marker.
    pub(super) transaction_ended: Notify,
}

impl ShardService for Shard {
    type State = ShardState;

    fn log(&self) -> &ShardLog<ShardState> {
        &self.log
    }

    /// Gives every member a full session timeout.
    fn begin_term(&self, term: Term) {
        *self.sessions() = Sessions::default();
        self.add_missing_sessions();
        *self.classic() =
            Some(ClassicCoordinator::new(self.context.env.entropy.next_u64(), term, &self.log.state()));
    }

    async fn serve_term(self: &Arc<Self>, term: Term) {
        let mut leaders = self.context.peers.follow_leaderships();
        let mut metadata = self.context.view.metadata.follow();
        // Groups can expire while the whole cluster is stopped. Their members need some time to join again.
        let mut assigned_revision = None;
        let mut next_cleanup = Instant::now() + CLEANUP_INTERVAL;
        loop {
            // Before the check, so that a change after it is noticed.
            leaders.borrow_and_update();
            if !self.log.leads_in(term) {
                return;
            }
            let revision = metadata.borrow_and_update().revision();
            let has_new_metadata = assigned_revision.replace(revision) != Some(revision);
            self.assign_partitions(term, has_new_metadata).await;
            self.remove_expired_members(term).await;
            self.tick_classic_groups();
            if Instant::now() >= next_cleanup {
                self.clean_up(term).await;
                next_cleanup = Instant::now() + CLEANUP_INTERVAL;
            }
            let session_deadline = self.sessions().next_deadline();
            let deadlines = [session_deadline, self.next_classic_deadline()];
            let next = deadlines.into_iter().flatten().fold(next_cleanup, Instant::min);
            tokio::select! {
                () = next_change(&mut leaders) => {}
                () = next_change(&mut metadata) => sleep(COLLECT_TIME).await,
                () = self.changed.notified() => sleep(COLLECT_TIME).await,
                () = sleep_until(next) => {}
            }
        }
    }

    fn end_term(&self) {
        *self.sessions() = Sessions::default();
        *self.classic() = None;
    }
}

impl Shard {
    pub(crate) fn new(context: ShardContext, log: ShardLog<ShardState>) -> Self {
        Self {
            context,
            log,
            sessions: Mutex::default(),
            classic: Mutex::default(),
            changed: Notify::new(),
            transaction_ended: Notify::new(),
        }
    }

    /// A copy of each group; none if another node leads the shard.
    pub(super) fn led_groups(&self) -> Vec<(Arc<str>, Group)> {
        if !self.log.is_serving() {
            return Vec::new();
        }
        self.log.state().iter().map(|(name, group)| (Arc::clone(name), group.clone())).collect()
    }

    /// The groups for a list. Only the leader knows their states.
    pub(super) fn summaries(&self) -> Vec<GroupSummary> {
        let summary = |(name, group): (&Arc<str>, &Group)| GroupSummary {
            name: Arc::clone(name),
            members: group.member_count(),
            protocol_type: protocol_type(group),
            state: GroupState::new(group, self.classic_state(name)),
        };
        self.log.state().iter().map(summary).collect()
    }

    /// Gives a session to every member that has none, and schedules the assignments that are due. A command whose
    /// result is unknown may have added members without a session.
    fn add_missing_sessions(&self) {
        let state = self.log.state();
        let mut sessions = self.sessions();
        for (name, group) in state.iter().filter(|(_, group)| !group.members().is_empty()) {
            for (id, member) in group.members().iter() {
                sessions.add(name, id, member);
            }
            if group.members().needs_assignment() {
                sessions.awaiting_assignment.insert(Arc::clone(name));
                self.changed.notify_one();
            }
        }
    }

    pub(super) fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn now(&self) -> Timestamp {
        self.context.peers.append_time()
    }

    /// Assigns partitions in the groups whose members or topics have changed.
    async fn assign_partitions(&self, term: Term, has_new_metadata: bool) {
        let mut groups = std::mem::take(&mut self.sessions().awaiting_assignment);
        if has_new_metadata {
            let state = self.log.state();
            let with_members = state.iter().filter(|(_, group)| !group.members().is_empty());
            groups.extend(with_members.map(|(name, _)| Arc::clone(name)));
        }
        let groups: Vec<Arc<str>> = groups.into_iter().collect();
        let mut chunks = groups.chunks(CHANGES_AT_ONCE);
        while let Some(chunk) = chunks.next() {
            let state = self.log.state();
            let metadata = self.context.view.state();
            let names = chunk.to_vec();
            let assign = move |name: Arc<str>| {
                let (revision, assignment) = compute_assignment(state.get(&name)?.members(), &metadata)?;
                Some((name, revision, assignment))
            };
            // A large group takes some milliseconds.
            let assign_all = move || names.into_iter().filter_map(assign).collect::<Vec<_>>();
            let assigned = self.context.env.blocking.run(assign_all).await.into_iter();
            let stored = assigned
                .map(|(name, revision, assignment)| self.store_assignment(term, name, revision, assignment));
            if join_all(stored).await.contains(&false) {
                // A timeout or a new leader: the other assignments would fail too.
                self.sessions().awaiting_assignment.extend(chunks.by_ref().flatten().cloned());
                sleep(RETRY_PAUSE).await;
            }
        }
        if !self.sessions().awaiting_assignment.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Stores the assignment of a group. Returns false if the log has not committed it.
    async fn store_assignment(
        &self,
        term: Term,
        group: Arc<str>,
        revision: u64,
        assignment: Assignment,
    ) -> bool {
        let command = Command::Assign { group: Arc::clone(&group), revision, assignment };
        match self.log.propose(term, command).await {
            Ok(Ok(_)) => {
                self.context.metrics.count_rebalance();
                self.sessions().wake(&group, None);
            }
            // Tried again after the next change of members or topics.
            Ok(Err(error @ ConsumerGroupError::LimitReached { .. })) => {
                tracing::warn!(%group, %error, "the partitions of a consumer group cannot be assigned");
            }
            // The members have changed again.
            Ok(Err(_)) => {
                self.sessions().awaiting_assignment.insert(group);
            }
            Err(error) if error.reason == Reason::BatchTooLarge => {
                tracing::warn!(%group, %error, "the partitions of a consumer group cannot be assigned");
            }
            Err(error) => {
                tracing::debug!(%group, %error, "the assignment of a consumer group was not stored");
                self.sessions().awaiting_assignment.insert(group);
                return false;
            }
        }
        true
    }

    /// Removes the members that were silent for their session timeout, or have not given up partitions in time.
    async fn remove_expired_members(&self, term: Term) {
        let expired = self.sessions().expired();
        for chunk in expired.chunks(CHANGES_AT_ONCE) {
            let removed = join_all(chunk.iter().map(|member| self.remove_expired_member(term, member))).await;
            if removed.contains(&false) {
                return sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Removes a member, unless it has sent a heartbeat since its session expired. Returns false if that has to be
    /// tried again.
    async fn remove_expired_member(&self, term: Term, expired: &ExpiredMember) -> bool {
        let ExpiredMember { group, member, is_silent } = expired;
        if !self.sessions().is_expired(group, member) {
            return true;
        }
        let reason =
            if *is_silent { "it sent no heartbeat" } else { "it did not give up its partitions in time" };
        let options = LeaveOptions { keep_assignment: false, may_return: true };
        match self.leave(term, group, member, options).await {
            Ok(()) => tracing::info!(%group, %member, reason, "removed a member of a consumer group"),
            // Another member has replaced it, its group was deleted, or an earlier command with an unknown result has
            // removed it. In the last case, others still have to get its partitions.
            Err(error) if matches!(error.reason, Reason::UnknownMember | Reason::GroupNotFound) => {
                self.sessions().end(group, member);
                self.members_changed(group, &[]);
            }
            Err(error) => {
                tracing::debug!(%group, %member, %error, "an expired member was not removed");
                return false;
            }
        }
        true
    }

    /// Deletes groups and offsets that were not used for a long time, the offsets of deleted topics, and transactions that
    /// have ended long ago.
    pub(super) async fn clean_up(&self, term: Term) {
        self.add_missing_sessions();
        let state = self.log.state();
        let metadata = self.context.view.state();
        let partitions = state.deleted_partitions(|partition| metadata.no_longer_exists(partition));
        if !partitions.is_empty() {
            drop(self.log.propose(term, Command::ForgetPartitions { partitions }).await);
        }
        let long_ago = Timestamp::new(self.now().get().saturating_sub(ENDED_TRANSACTION_MS));
        if state.has_transactions_ended_before(long_ago) {
            drop(self.log.propose(term, Command::ForgetTransactions { before: long_ago }).await);
        }
        let retention_ms = i64::try_from(self.context.retention.as_millis()).unwrap_or(i64::MAX);
        let now = self.context.peers.retention_time(self.context.retention);
        let before = Timestamp::new(now.get().saturating_sub(retention_ms));
        let unread_before = Timestamp::new(now.get().saturating_sub(retention_ms.min(UNREAD_MS_MIN)));
        let deletions = self.unread_offsets(before, unread_before).into_iter().take(CHANGES_AT_ONCE);
        // The next cleanup finds those again that fail.
        drop(join_all(deletions.map(|command| self.log.propose(term, command))).await);
        let expired = state.expired(before);
        for group in &expired {
            // The log does not contain members of the classic protocol that have joined since the last rebalance. They
            // need the offsets.
            if self.classic_member_count(group) == 0 {
                continue;
            }
            // Changes only the time of the last use.
            let change = GenerationChange::Update { removed: Vec::new(), returned: Vec::new() };
            let command = Command::ChangeGeneration {
                group: Arc::clone(group),
                change,
                subject: None,
                now: self.now(),
            };
            if !matches!(self.log.propose(term, command).await, Ok(Ok(_))) {
                return;
            }
        }
        if !expired.is_empty() {
            // A classic member may have joined since the check. It gets either all offsets or none, because it fetches
            // them after its generation is stored, and a group with members does not expire.
            drop(self.log.propose(term, Command::Expire { before }).await);
        }
    }

    /// Finds the offsets that running groups have committed before a time, in topics that they do not read. Returns the
    /// commands that delete those that were first found before `unread_before`.
    fn unread_offsets(&self, before: Timestamp, unread_before: Timestamp) -> Vec<Command> {
        let state = self.log.state();
        let metadata = self.context.view.state();
        let former = std::mem::take(&mut self.sessions().unread_since);
        let mut unread_since = BTreeMap::new();
        let mut commands = Vec::new();
        for (name, group) in state.iter().filter(|(_, group)| group.member_count() > 0) {
            let read = LazyCell::new(|| group.read_topics());
            let pending = group.pending_partitions();
            let mut topics = BTreeMap::<Arc<str>, Vec<PartitionId>>::new();
            for (id, _) in group.offsets().iter().filter(|(_, offset)| offset.committed_at < before) {
                let Some((topic, _)) = metadata.partition_name(*id) else { continue };
                if read.contains(topic) || pending.contains(id) {
                    continue;
                }
                let offset = (Arc::clone(name), *id);
                let since = former.get(&offset).copied().unwrap_or_else(|| self.now());
                unread_since.insert(offset, since);
                if since < unread_before {
                    topics.entry(topic.into()).or_default().push(*id);
                }
            }
            if !topics.is_empty() {
                commands.push(Command::DeleteOffsets { group: Arc::clone(name), topics });
            }
        }
        self.sessions().unread_since = unread_since;
        commands
    }

    /// Serves a request for a group of this shard.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node does not lead the shard; if the request is refused.
    pub(super) async fn serve(
        self: &Arc<Self>,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        let term = self.log.serving_term().await?;
        match request {
            GroupRequest::Heartbeat { id, heartbeat, wait_ms } => {
                let wait = Duration::from_millis(wait_ms).min(GROUP_POLL_MAX);
                self.heartbeat(term, id, &heartbeat, wait).await.map(GroupAnswer::Member)
            }
            GroupRequest::Offsets { partitions, require_stable } => {
                self.log.barrier().await?;
                Ok(self.read_offsets(group, partitions, require_stable).await)
            }
            GroupRequest::Describe => {
                self.log.barrier().await?;
                let stored = self.log.state().get(group).cloned();
                let state = self.classic_state(group);
                // The log does not know a group before the end of its first rebalance.
                let group = stored.or_else(|| (state != ClassicState::Empty).then(Group::default));
                Ok(GroupAnswer::Group(group.map(|group| (group, state))))
            }
            GroupRequest::AllOffsets { after } => {
                self.log.barrier().await?;
                Ok(GroupAnswer::AllOffsets(offsets_after(&self.log.state(), after.as_ref())))
            }
            GroupRequest::List => Ok(GroupAnswer::Groups(self.summaries())),
            GroupRequest::Leave { member, options } => {
                // This continues if the member's connection breaks, because others have to get its partitions.
                let shard = Arc::clone(self);
                let group = Arc::clone(group);
                let (sender, left) = oneshot::channel();
                spawn_task(async move {
                    drop(sender.send(shard.leave(term, &group, &member, options).await));
                });
                left.await.unwrap_or_else(|_| Err(no_leader()))?;
                Ok(GroupAnswer::Done { refused: Vec::new() })
            }
            GroupRequest::Commit { member, offsets, subject, transaction } => {
                if member.is_none() && transaction.is_none() {
                    self.check_no_classic_members(group)?;
                }
                self.context.metrics.count_commit();
                let name = Arc::clone(group);
                let now = self.now();
                let command = match transaction {
                    None => Command::Commit { group: name, member, offsets, subject, now },
                    Some(transaction) => Command::CommitInTransaction {
                        group: name,
                        transaction,
                        member,
                        offsets,
                        subject,
                        now,
                    },
                };
                let refused = self.change(term, group, command).await?.refused.into_iter();
                let refused = refused.map(|(id, error)| (id, consumer_group_error(group, error))).collect();
                Ok(GroupAnswer::Done { refused })
            }
            GroupRequest::RestoreOffsets { offsets } => {
                let command = Command::RestoreOffsets { group: Arc::clone(group), offsets, now: self.now() };
                self.change(term, group, command).await?;
                Ok(GroupAnswer::Done { refused: Vec::new() })
            }
            GroupRequest::DeleteOffsets { topics } => {
                let command = Command::DeleteOffsets { group: Arc::clone(group), topics };
                self.change(term, group, command).await?;
                Ok(GroupAnswer::Done { refused: Vec::new() })
            }
            GroupRequest::Delete => {
                self.check_no_classic_members(group)?;
                self.change(term, group, Command::DeleteGroup { group: Arc::clone(group) }).await?;
                Ok(GroupAnswer::Done { refused: Vec::new() })
            }
        }
    }

    /// Answers [`GroupRequest::Offsets`]. Each offset is read as soon as it is stable: with overlapping transactions, there
    /// may be no moment at which all are.
    async fn read_offsets(
        &self,
        name: &str,
        mut wanted: Option<Vec<PartitionId>>,
        require_stable: bool,
    ) -> GroupAnswer {
        let deadline = Instant::now() + STABLE_WAIT;
        let mut committed = BTreeMap::new();
        loop {
            // Before the read, so that a marker after it is noticed.
            let transaction_ended = self.transaction_ended.notified();
            let group = self.log.state().get(name).cloned().unwrap_or_default();
            let mut pending = if require_stable { group.pending_partitions() } else { BTreeSet::new() };
            let partitions: BTreeSet<PartitionId> = match wanted {
                Some(wanted) => wanted.into_iter().collect(),
                None => group.offsets().keys().chain(&pending).copied().collect(),
            };
            pending.retain(|id| partitions.contains(id));
            let stable = partitions.difference(&pending);
            committed.extend(stable.filter_map(|id| Some((*id, group.offsets().get(id)?.clone()))));
            if pending.is_empty() || Instant::now() >= deadline {
                return GroupAnswer::Offsets { committed, pending };
            }
            wanted = Some(pending.into_iter().collect());
            tokio::select! {
                biased;
                () = transaction_ended => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Removes a member from its group.
    async fn leave(
        &self,
        term: Term,
        group: &Arc<str>,
        member: &Arc<str>,
        options: LeaveOptions,
    ) -> Result<(), ApiError> {
        let LeaveOptions { keep_assignment, may_return } = options;
        if !may_return {
            // Before the member is removed, because its request to join may be in progress.
            self.sessions().departed.insert(group, member, keep_assignment);
        }
        let name = Arc::clone(group);
        let id = Arc::clone(member);
        let command = Command::Leave { group: name, member: id, keep_assignment, now: self.now() };
        let response = self.change(term, group, command).await?;
        // A static member that keeps its assignment is still a member.
        if member_of(&self.log.state(), group, member).is_some() {
            self.sessions().release(group, member);
        } else {
            self.sessions().end(group, member);
        }
        self.members_changed(group, &response.ready);
        Ok(())
    }

    /// Commits a change of a group.
    async fn change(&self, term: Term, group: &str, command: Command) -> Result<Response, ApiError> {
        let response = self.log.propose(term, command).await?;
        response.map_err(|error| consumer_group_error(group, error))
    }

    /// Refuses a change that needs an empty group if the group has members of the classic protocol. The log does not
    /// contain the members that have joined since the last rebalance.
    fn check_no_classic_members(&self, group: &str) -> Result<(), ApiError> {
        match self.classic_member_count(group) {
            0 => Ok(()),
            members => Err(consumer_group_error(group, ConsumerGroupError::NotEmpty { members })),
        }
    }

    /// Whether another member with this instance id has sent a heartbeat within a time.
    pub(super) fn has_live_instance(
        &self,
        group: &str,
        instance: &str,
        member: &str,
        within: Duration,
    ) -> bool {
        let state = self.log.state();
        let members = state.get(group).into_iter().flat_map(|group| group.members().iter());
        let mut others = members
            .filter(|(id, other)| id.as_ref() != member && other.instance.as_deref() == Some(instance));
        let sessions = self.sessions();
        others.any(|(id, _)| sessions.is_live(group, id, within))
    }

    /// A member that uses the protocol of KIP-848.
    pub(super) fn member(&self, group: &str, member: &str) -> Option<Arc<Member>> {
        self.log.state().get(group)?.members().get(member).cloned()
    }

    /// Answers a heartbeat, see [`Shard::next_state`]. Afterwards the member has a session timeout until its next one.
    async fn heartbeat(
        self: &Arc<Self>,
        term: Term,
        request: u64,
        heartbeat: &Heartbeat,
        wait: Duration,
    ) -> Result<MemberState, ApiError> {
        let Heartbeat { group, member, .. } = heartbeat;
        self.sessions().begin_heartbeat(group, member, request);
        let mut waiting = WaitingHeartbeat { shard: self, group, member, request, is_answered: false };
        let answer = self.next_state(term, request, heartbeat, Instant::now() + wait).await;
        waiting.is_answered = true;
        answer
    }

    /// Stores what a heartbeat changes. Returns the member's state as soon as its partitions have changed, or at
    /// `until`.
    async fn next_state(
        self: &Arc<Self>,
        term: Term,
        request: u64,
        heartbeat: &Heartbeat,
        until: Instant,
    ) -> Result<MemberState, ApiError> {
        let Heartbeat { group, member: id, epoch, owned, .. } = heartbeat;
        let refuse = |error| consumer_group_error(group, error);
        loop {
            if *epoch == 0 && self.sessions().departed.get(group, id).is_some() {
                return Err(refuse(ConsumerGroupError::UnknownMember { member: id.to_string() }));
            }
            let state = self.log.state();
            let heartbeat = self.release_deleted_partitions(&state, heartbeat);
            if state.would_change(&heartbeat).map_err(refuse)? {
                let members = self.classic_member_count(group);
                if members > 0 {
                    return Err(refuse(ConsumerGroupError::OtherProtocol { members }));
                }
                self.change_member(term, request, heartbeat.into_owned()).await?.map_err(refuse)?;
                continue;
            }
            let Some((members, member)) = member_of(&state, group, id) else {
                return Err(refuse(ConsumerGroupError::UnknownMember { member: id.to_string() }));
            };
            let wake = self.sessions().extend(group, id, member, request, until);
            if let Some(owned) = owned {
                self.sessions().report(group, id, member, owned);
            }
            let awaits_first_partitions = *epoch == 0 && members.needs_assignment();
            let has_changed = member.epoch != *epoch && !awaits_first_partitions;
            match wake {
                Some(wake) if !has_changed && Instant::now() < until => tokio::select! {
                    () = wake.notified() => {}
                    () = sleep_until(until) => {}
                    () = self.context.shutdown.begun() => return Err(Shutdown::error()),
                    () = self.log.term_ended(term) => return Err(no_leader()),
                },
                // Without `wake`, the member does not wait for this answer any more.
                _ => {
                    let partitions = member.owned.keys().copied().collect();
                    return Ok(MemberState { epoch: member.epoch, partitions });
                }
            }
        }
    }

    /// Confirms the release of revoked partitions in a heartbeat without a list of partitions, if all their topics were
    /// deleted, and the last list of the member had none of them.
    ///
    /// Kafka's clients only send the list after their assignment has changed. An answer leaves out the partitions of a
    /// deleted topic, even before they are revoked. The revocation then changes nothing for the client, and it would
    /// never confirm it.
    ///
    /// A client whose last list had such a partition still reads it, and will send another list. Until then, it must not
    /// get the partitions of a new topic with the same name: it would commit its old offsets for them, since most
    /// clients commit by name.
    fn release_deleted_partitions<'a>(&self, state: &Groups, heartbeat: &'a Heartbeat) -> Cow<'a, Heartbeat> {
        let unconfirmed = match member_of(state, &heartbeat.group, &heartbeat.member) {
            Some((_, member)) if heartbeat.owned.is_none() => &member.revoking,
            _ => return Cow::Borrowed(heartbeat),
        };
        let metadata = self.context.view.state();
        let is_released = |partition: &PartitionId| {
            metadata.no_longer_exists(*partition)
                && !self.sessions().has_reported(&heartbeat.group, &heartbeat.member, *partition)
        };
        if unconfirmed.is_empty() || !unconfirmed.keys().all(is_released) {
            return Cow::Borrowed(heartbeat);
        }
        Cow::Owned(Heartbeat { owned: Some(Vec::new()), ..heartbeat.clone() })
    }

    /// Stores the changes in a heartbeat. This continues if the member's connection breaks, because a committed change
    /// has to be followed by a session for the member, and may wake other members.
    async fn change_member(
        self: &Arc<Self>,
        term: Term,
        request: u64,
        heartbeat: Heartbeat,
    ) -> Result<Result<(), ConsumerGroupError>, ApiError> {
        let shard = Arc::clone(self);
        let (sender, result) = oneshot::channel();
        spawn_task(async move {
            let group = Arc::clone(&heartbeat.group);
            let id = Arc::clone(&heartbeat.member);
            let result = shard.log.propose(term, Command::Heartbeat(heartbeat)).await;
            if let Ok(Ok(response)) = &result {
                if let Some((_, member)) = member_of(&shard.log.state(), &group, &id) {
                    shard.sessions().extend(&group, &id, member, request, Instant::now());
                }
                shard.members_changed(&group, &response.ready);
            }
            // The member may have left before its request to join was stored.
            let departed = shard.sessions().departed.get(&group, &id);
            if let Some(keep_assignment) = departed {
                let options = LeaveOptions { keep_assignment, may_return: false };
                drop(shard.leave(term, &group, &id, options).await);
            }
            // The receiver is gone if the member's connection broke.
            drop(sender.send(result.map(|response| response.map(drop))));
        });
        result.await.unwrap_or_else(|_| Err(no_leader()))
    }

    /// After a change of a group's members: schedules a new assignment if necessary, and wakes the members that can
    /// continue.
    fn members_changed(&self, group: &Arc<str>, ready: &[Arc<str>]) {
        if self.log.state().get(group).is_some_and(|group| group.members().needs_assignment()) {
            self.sessions().awaiting_assignment.insert(Arc::clone(group));
            self.changed.notify_one();
        }
        self.sessions().wake(group, Some(ready));
    }
}

/// A heartbeat that waits for a change. It is dropped without an answer when the member's connection breaks. In both
/// cases, the member has a session timeout until its next one.
struct WaitingHeartbeat<'a> {
    shard: &'a Shard,
    group: &'a Arc<str>,
    member: &'a Arc<str>,
    request: u64,
    is_answered: bool,
}

impl Drop for WaitingHeartbeat<'_> {
    fn drop(&mut self) {
        let mut sessions = self.shard.sessions();
        match self.is_answered {
            true => sessions.end_heartbeat(self.group, self.member, self.request),
            false => {
                sessions.disconnect(self.group, self.member, self.request);
                // The session would have lasted from the end of the wait on.
                self.shard.changed.notify_one();
            }
        }
    }
}

fn member_of<'a>(groups: &'a Groups, group: &str, id: &str) -> Option<(&'a Members, &'a Member)> {
    let members = groups.get(group)?.members();
    members.get(id).map(|member| (members, member.as_ref()))
}

type Assignment = Vec<(Arc<str>, Vec<PartitionId>)>;

/// Computes a new assignment for a group. Returns it with the revision of the members that it is for, or `None` if the
/// current one is still right.
fn compute_assignment(members: &Members, metadata: &Metadata) -> Option<(u64, Assignment)> {
    let mut topics: TopicPartitions<'_> = BTreeMap::new();
    for topic in members.iter().flat_map(|(_, member)| &member.subscription.topics) {
        if let Some(found) = metadata.topic(topic).filter(|topic| topic.serves_clients()) {
            topics.insert(topic, &found.partitions);
        }
    }
    if members.is_empty() || (!members.needs_assignment() && members.are_assigned(&topics)) {
        return None;
    }
    Some((members.revision(), members.assignor().assign(&members.subscribers(), &topics)))
}

/// The offsets that follow a group and a partition, as many as fit into one answer.
fn offsets_after(
    groups: &Groups,
    after: Option<&(Arc<str>, PartitionId)>,
) -> Vec<(Arc<str>, PartitionId, CommittedOffset)> {
    /// JSON can take six times as much.
    const ANSWER_BYTES: usize = 2 * 1024 * 1024;
    const OFFSET_BYTES: usize = 32;
    let remaining: BTreeMap<&Arc<str>, &Group> =
        groups.iter().filter(|(name, _)| after.is_none_or(|(last, _)| *name >= last)).collect();
    let mut offsets = Vec::new();
    let mut bytes = 0;
    for (name, group) in remaining {
        for (id, offset) in group.offsets() {
            if bytes >= ANSWER_BYTES {
                return offsets;
            }
            if after.is_none_or(|(last, last_id)| (name, id) > (last, last_id)) {
                bytes += OFFSET_BYTES + name.len() + offset.metadata.as_deref().map_or(0, str::len);
                offsets.push((Arc::clone(name), *id, offset.clone()));
            }
        }
    }
    offsets
}
