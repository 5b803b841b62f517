//! One replica of a consensus group.

use super::archive_files::{ArchiveWork, run_archive_sync};
use super::commands::{FORWARDED_COMMANDS_MAX, SnapshotFile, wait_durable};
use super::failure_detector::RunTime;
use super::log_store::{DiskWait, LogStore};
use super::member_client::MemberClientFactory;
use super::membership::force_sole_voter;
use super::messages::{PeerError, Request, Response};
use super::peers::Peers;
use super::read_index::ReadIndexRequests;
use super::state_machine::{CommandCheck, ErasedStateMachine, MaintenanceRequests, ReplicaStateMachine};
use super::types::Types;
use super::workarounds::elections::ElectionTimer;
use super::workarounds::heartbeat_cache::{CacheInvalidator, HeartbeatCache};
use super::workarounds::idle_heartbeats::IdleHeartbeats;
use super::workarounds::leadership::{LeaderContact, Leadership, MemberContacts, observe};
use super::workarounds::rejoin::{RejoinState, finish_rejoin};
use super::workarounds::slow_votes::ElectionPause;
use crate::metrics::ReplicaMetrics;
use crate::settings::{RaftSettings, RaftTiming};
use crate::status::CommitState;
use crate::{OpenReplicaError, Progress, RaftMembers};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::type_config::alias::WatchReceiverOf;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use varve_env::{Blocking, Env, WallClock};
use varve_storage::{EndState, PartitionLog, Storage, Transactions, VoteStore};
use varve_types::{NodeId, Offset, PartitionId, Term, Timestamp};

/// How long saving the applied position waits for the position to be durable.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between two requests for a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(100);

/// One replica of a consensus group.
pub(crate) struct RaftGroup {
    id: PartitionId,
    peers: Peers,
    raft: Raft<Types, ReplicaStateMachine>,
    pub(super) raft_metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    pub(super) raft_data_metrics: WatchReceiverOf<Types, RaftDataMetrics<Types>>,
    log: PartitionLog,
    pub(super) votes: VoteStore,
    pub(super) blocking: Blocking,
    state: watch::Sender<CommitState>,
    /// The leader and the term, as in `state`. Its watchers are not woken by each commit.
    leadership: watch::Sender<Leadership>,
    pub(super) applied: watch::Receiver<EndState>,
    /// The offset up to which this node has synced its appends, committed or not.
    pub(super) synced: watch::Receiver<Offset>,
    /// Whether the disk is full or does not respond, which blocks openraft.
    blocked_by_disk: Arc<AtomicBool>,
    /// Set when the replica stops, so that a blocked operation of the disk gives up, and requests are refused.
    stopping: Arc<AtomicBool>,
    /// This node's wall clock. `peers` corrects its time by the clocks of the other nodes.
    clock: Arc<dyn WallClock>,
    pub(super) timing: RaftTiming,
    /// `None` for a log of records.
    pub(super) command_check: Option<CommandCheck>,
    /// Limits the commands that this node has forwarded to the leader.
    pub(super) forward_permits: Semaphore,
    pub(super) rejoin: RejoinState,
    pub(super) leader_contact: LeaderContact,
    pub(super) member_contacts: Arc<MemberContacts>,
    /// The last term in which openraft has reported this replica as the leader, and since when.
    pub(super) leading_since: Mutex<Option<(Term, RunTime)>>,
    pub(super) heartbeat_cache: HeartbeatCache,
    pub(super) heartbeat_invalidator: CacheInvalidator,
    idle_heartbeats: IdleHeartbeats,
    pub(super) election_pause: ElectionPause,
    pub(super) read_index_requests: ReadIndexRequests,
    /// Entries before this index are not sent to other members any more.
    trimmed_before: Arc<AtomicU64>,
    /// Size of the log from which `trimmed_before` is raised; 0 for a log of records.
    log_bytes_max: u64,
    pub(super) election_timer: Mutex<ElectionTimer>,
    pub(super) maintenance: Arc<MaintenanceRequests>,
    pub(crate) archive_work: ArchiveWork,
    metrics: Arc<ReplicaMetrics>,
}

impl RaftGroup {
    /// Starts a replica. `commands` is the state machine of a command log.
    pub(crate) fn start<'a>(
        env: &'a Env,
        storage: &'a Storage,
        id: PartitionId,
        peers: &'a Peers,
        settings: &'a RaftSettings,
        log: PartitionLog,
        commands: Option<Box<dyn ErasedStateMachine>>,
    ) -> BoxFuture<'a, Result<Arc<Self>, OpenReplicaError>> {
        // Boxed, so that the futures of the callers do not contain the deeply nested ones of openraft.
        async move {
            let started = Self::start_unboxed(env, storage, id, peers, settings, log.clone(), commands).await;
            // The start reads entries that opening the log has not checked.
            started.map_err(|error| log.damage().map_or(error, OpenReplicaError::from))
        }
        .boxed()
    }

    async fn start_unboxed(
        env: &Env,
        storage: &Storage,
        id: PartitionId,
        peers: &Peers,
        settings: &RaftSettings,
        log: PartitionLog,
        commands: Option<Box<dyn ErasedStateMachine>>,
    ) -> Result<Arc<Self>, OpenReplicaError> {
        let (command_check, entries_kept, log_bytes_max) = match &commands {
            Some(commands) => (Some(commands.check()), commands.entries_kept(), commands.log_bytes_max()),
            None => (None, 0, 0),
        };
        let blocking = env.blocking;
        let is_rejoining = {
            let storage = storage.clone();
            blocking.run(move || storage.is_rejoining(id)).await?
        };
        let mut config = settings.timing.config(entries_kept);
        config.enable_elect = !is_rejoining;
        let config = config.validate().map_err(consensus_error)?;
        if command_check.is_some() {
            let snapshot = SnapshotFile::new(log.clone(), blocking);
            snapshot.finish_install().await.map_err(|error| open_error(id, error))?;
        }
        // A replica that rejoins its group lacks entries.
        if settings.sole_voter && !is_rejoining {
            let votes = storage.votes();
            let node = peers.node();
            let is_first_voter = settings.voters == BTreeSet::from([node]);
            let forced = force_sole_voter(&log, votes, node, settings.min_leader_term, is_first_voter);
            forced.await.map_err(consensus_error)?;
        }
        let is_new = log.last_log_id().is_none();
        let state = watch::Sender::new(CommitState::unknown());
        let maintenance = Arc::new(MaintenanceRequests::default());
        let metrics = Arc::new(ReplicaMetrics::new(&env.telemetry, id == PartitionId::CONTROLLER));
        let mut machine = {
            let log = log.clone();
            let state = state.clone();
            let requests = Arc::clone(&maintenance);
            let metrics = Arc::clone(&metrics);
            let open = move || ReplicaStateMachine::open(log, blocking, state, commands, requests, metrics);
            blocking.run(open).await.map_err(|error| open_error(id, error))?
        };
        let applied = machine.applied_watch.subscribe();
        let store =
            LogStore::new(log.clone(), storage.votes().clone(), id, blocking, env.telemetry.stages.clone());
        let synced = store.synced.subscribe();
        machine.disk_wait = store.disk_wait.clone();
        let DiskWait { is_blocked: blocked_by_disk, stopping } = store.disk_wait.clone();
        let heartbeat_invalidator = store.heartbeat_invalidator.clone();
        let election_pause = store.election_pause.clone();
        let member_contacts = Arc::new(MemberContacts::new(settings.timing.quorum_backoff()));
        let trimmed_before = Arc::new(AtomicU64::new(0));
        let network = MemberClientFactory {
            peers: peers.clone(),
            group: id,
            contacts: Arc::clone(&member_contacts),
            trimmed_before: Arc::clone(&trimmed_before),
            timing: settings.timing,
        };
        let raft = Raft::new(peers.node().get(), Arc::new(config), network, store, machine);
        let raft = raft.await.map_err(consensus_error)?;
        let group = Arc::new(Self {
            id,
            peers: peers.clone(),
            raft_metrics: raft.server_metrics(),
            raft_data_metrics: raft.data_metrics(),
            raft,
            log,
            votes: storage.votes().clone(),
            blocking,
            state,
            leadership: watch::Sender::default(),
            applied,
            synced,
            blocked_by_disk,
            stopping,
            clock: Arc::clone(&env.clock),
            timing: settings.timing,
            command_check,
            forward_permits: Semaphore::new(FORWARDED_COMMANDS_MAX),
            rejoin: RejoinState::new(is_rejoining, settings.min_leader_term),
            leader_contact: LeaderContact::new(peers.failure_detector().now()),
            member_contacts,
            leading_since: Mutex::default(),
            heartbeat_cache: HeartbeatCache::new(heartbeat_invalidator.clone()),
            heartbeat_invalidator,
            idle_heartbeats: IdleHeartbeats::default(),
            election_pause,
            read_index_requests: ReadIndexRequests::default(),
            trimmed_before,
            log_bytes_max,
            election_timer: Mutex::new(ElectionTimer::new(!is_rejoining)),
            maintenance: Arc::clone(&maintenance),
            archive_work: ArchiveWork::default(),
            metrics,
        });
        peers.add(&group);
        drop(varve_env::spawn_task(observe(Arc::downgrade(&group), group.raft.server_metrics())));
        drop(varve_env::spawn_task(run_maintenance(Arc::downgrade(&group), maintenance)));
        if is_rejoining {
            drop(varve_env::spawn_task(finish_rejoin(Arc::downgrade(&group), storage.clone())));
        } else {
            group.start_first_election(settings, is_new).await.map_err(consensus_error)?;
        }
        Ok(group)
    }

    pub(crate) fn id(&self) -> PartitionId {
        self.id
    }

    pub(crate) fn raft(&self) -> &Raft<Types, ReplicaStateMachine> {
        &self.raft
    }

    pub(crate) fn metrics(&self) -> &Arc<ReplicaMetrics> {
        &self.metrics
    }

    pub(crate) fn log(&self) -> &PartitionLog {
        &self.log
    }

    pub(crate) fn state(&self) -> &watch::Sender<CommitState> {
        &self.state
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.state.borrow().stopped
    }

    /// Whether requests of other members are refused, because this replica has stopped or is stopping. openraft logs
    /// an error for each request after its shutdown, and the replicas of a deleted topic do not stop at the same time.
    pub(super) fn refuses_requests(&self) -> bool {
        self.stopping.load(Ordering::Relaxed) || self.has_stopped()
    }

    pub(super) fn is_blocked_by_disk(&self) -> bool {
        self.blocked_by_disk.load(Ordering::Relaxed)
    }

    pub(super) fn node(&self) -> NodeId {
        self.peers.node()
    }

    pub(crate) fn blocking(&self) -> Blocking {
        self.blocking
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn idle_heartbeats(&self) -> &IdleHeartbeats {
        &self.idle_heartbeats
    }

    /// The append time for a new entry.
    pub(crate) fn agreed_time(&self) -> Timestamp {
        self.peers.agreed_time(Timestamp::new(self.clock.now_unix_ms()))
    }

    /// Sends a request to another member. The caller sets a timeout.
    pub(super) fn call(
        &self,
        node: NodeId,
        request: Request,
    ) -> impl Future<Output = Result<Response, PeerError>> + Send + use<> {
        self.peers.call(node, self.id, request)
    }

    /// Returns once this replica no longer leads in `term`.
    pub(super) async fn leadership_lost(&self, term: Term) {
        let this = self.node();
        // Cannot fail, because this struct owns the sender.
        drop(self.leadership().wait_for(|observed| observed.led_by(this) != Some(term)).await);
    }

    /// Watches the leader and the term.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// The leader and the term, however long the leader has been silent.
    pub(super) fn last_leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Publishes the leader and the term, if they have changed.
    pub(super) fn set_leadership(&self, observed: Leadership) {
        let before = self.last_leadership();
        if observed == before || self.has_stopped() {
            return;
        }
        self.leader_contact.replace(self.peers.failure_detector().now());
        if observed.leader != before.leader {
            self.log_leader_change(before.leader, observed);
        }
        // Watchers of the progress may read the leadership, so it is updated first.
        self.leadership.send_replace(observed);
        self.state.send_if_modified(|state| {
            // The replica may have stopped meanwhile. It then has no leader.
            if !state.stopped {
                (state.progress.leader, state.progress.term) = (observed.leader, observed.term);
            }
            !state.stopped
        });
        self.peers.notify_leadership_change();
    }

    /// Logs a change of the leader at `info` on the nodes that gain or lose leadership; for the controller's group, on
    /// all nodes.
    fn log_leader_change(&self, before: Option<NodeId>, observed: Leadership) {
        if observed.leader.is_some() {
            self.metrics.leader_changed();
        }
        let this = Some(self.node());
        let is_controller = self.id == PartitionId::CONTROLLER;
        let partition = self.id;
        let term = observed.term;
        match observed.leader {
            leader if leader == this => {
                tracing::info!(%partition, %term, is_controller, "this node is the new leader")
            }
            Some(leader) if before == this || is_controller => {
                tracing::info!(%partition, %term, %leader, is_controller, "another node is the new leader");
            }
            None if before == this => {
                tracing::info!(%partition, %term, is_controller, "this node has lost its leadership")
            }
            _ => tracing::debug!(%partition, %term, leader = ?observed.leader, "leader changed"),
        }
    }

    /// Marks the replica as stopped. No more entries are applied.
    pub(super) fn set_stopped(&self) {
        self.state.send_modify(|state| {
            state.stopped = true;
            state.progress.leader = None;
        });
        self.leadership.send_modify(|known| known.leader = None);
        self.peers.notify_leadership_change();
    }

    /// The term in which this replica leads with a quorum, if it does.
    pub(crate) fn leading(&self) -> Option<Term> {
        self.leadership.borrow().led_by(self.node())
    }

    /// The leader, if it is known and was heard recently.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.if_recent(self.last_leadership().leader)
    }

    /// High watermark, log start, term, and the leader as [`RaftGroup::leader`] returns it.
    pub(crate) fn progress(&self) -> Progress {
        let progress = self.state.borrow().progress;
        Progress { leader: self.if_recent(progress.leader), ..progress }
    }

    /// The applied transactions, and the last stable offset that belongs to them.
    pub(crate) fn applied_transactions(&self) -> (Transactions, Offset) {
        let applied = self.applied.borrow();
        (applied.transactions.clone(), applied.last_stable_offset())
    }

    /// The state after the last applied entry, without the producers.
    pub(crate) fn applied_state(&self) -> EndState {
        self.applied.borrow().clone()
    }

    /// See [`Partition::records_end`](crate::Partition::records_end).
    pub(crate) fn records_end(&self) -> Offset {
        let applied = self.applied.borrow();
        applied.transactions.records_end(applied.next_offset).max(applied.log_start_offset)
    }

    /// See [`Partition::stable_records_end`](crate::Partition::stable_records_end).
    pub(crate) fn stable_records_end(&self) -> Offset {
        let applied = self.applied.borrow();
        applied.transactions.stable_records_end(applied.next_offset).max(applied.log_start_offset)
    }

    fn if_recent(&self, leader: Option<NodeId>) -> Option<NodeId> {
        let detector = self.peers.failure_detector();
        let is_silent =
            |leader| detector.has_expired(leader, self.leader_contact.get(), self.timing.election_max());
        leader.filter(|leader| *leader == self.node() || !is_silent(*leader))
    }

    /// Lets openraft accept new entries after the group was idle. Called before each write.
    pub(super) async fn wake(&self) {
        // Without leadership, openraft rejects the entry anyway.
        if !self.idle_heartbeats.openraft_sleeps() || self.leading().is_none() {
            return;
        }
        tracing::debug!(partition = %self.id, "first write to an idle group");
        let called = Instant::now();
        let mut metrics = self.raft.data_metrics();
        let answered = async {
            drop(self.raft.trigger().heartbeat().await);
            let is_answered = |metrics: &RaftDataMetrics<Types>| {
                metrics.last_quorum_acked.is_some_and(|sent| sent.elapsed() <= called.elapsed())
            };
            while !is_answered(&metrics.borrow_and_update()) && metrics.changed().await.is_ok() {}
        };
        // Without a majority, openraft rejects the entry.
        drop(tokio::time::timeout(self.timing.heartbeat_timeout(), answered).await);
        self.idle_heartbeats.set_awake();
    }

    /// Stops the replica, so that a new copy replaces it.
    pub(super) fn stop_as_damaged(&self) {
        self.log.report_damage("the leader has other committed entries");
        self.stopping.store(true, Ordering::Relaxed);
        let raft = self.raft.clone();
        drop(varve_env::spawn_task(async move { drop(raft.shutdown().await) }));
    }

    /// Whether this replica leads and has applied an entry of its term, and therefore all entries that were committed
    /// before its election. Unlike [`RaftGroup::barrier`], this needs no answer from openraft.
    pub(crate) fn has_applied_entry_as_leader(&self) -> bool {
        let applied = self.applied.borrow().last;
        self.leading().is_some_and(|term| applied.is_some_and(|last| last.term == term))
    }

    /// The members of the group.
    pub(crate) fn members(&self) -> RaftMembers {
        let metrics = self.raft_metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        RaftMembers {
            voters: membership.voter_ids().map(NodeId::new).collect(),
            learners: membership.non_write_voter_ids().map(NodeId::new).collect(),
            changing: membership.get_joint_config().len() > 1,
            committed: metrics.membership_config.log_id() == metrics.committed_membership_config.log_id(),
        }
    }

    /// Stops the replica. Proposals that are not committed yet may still be committed by the other members.
    pub(crate) fn stop(&self) -> BoxFuture<'_, ()> {
        async move {
            self.stopping.store(true, Ordering::Relaxed);
            self.save_position().await;
            drop(self.raft.shutdown().await);
            self.set_stopped();
        }
        .boxed()
    }

    /// Requests a snapshot, with which openraft deletes trimmed segments, if there are any. Applying a trim does the
    /// same, but openraft keeps the segments that it still sends to a slow follower.
    pub(crate) fn purge_trimmed(&self) {
        // A command log has no trims.
        if self.command_check.is_none() && self.log.has_trimmed_segments() {
            self.maintenance.snapshot.notify_one();
        }
    }

    /// Stops sending the entries that the newest snapshot replaces. Called before the next snapshot is built, so that a
    /// slow follower has the time between two snapshots to receive these entries.
    ///
    /// openraft purges nothing while a member still receives such entries. Each snapshot replaces more of them, so a
    /// follower that is slower than the producers would never have received them all, and the log of the leader would
    /// grow until its disk is full. When a request fails, openraft purges the log and sends the newest snapshot. For a
    /// data partition, that is only a position, and the follower continues with the oldest remaining records. The
    /// snapshot of a command log contains its whole state, which could take longer to send than the missing commands.
    /// Therefore it is only sent once the log is large.
    async fn stop_sending_trimmed_entries(&self) {
        if self.log.size_bytes() < self.log_bytes_max {
            return;
        }
        // openraft sends a snapshot only instead of entries whose purge it has scheduled: those up to the newest
        // snapshot that it knows, without the ones that the log keeps. It would repeat failed requests with later
        // entries.
        let metrics = self.raft.data_metrics();
        let next_index = metrics.borrow_watched().snapshot.as_ref().map_or(0, |last| last.index + 1);
        let trimmed_before = next_index.saturating_sub(self.raft.config().max_in_snapshot_log_to_keep);
        // openraft schedules the purge itself when it has built a snapshot, but not for the one from before a restart.
        if let Some(last) = trimmed_before.checked_sub(1) {
            drop(self.raft.trigger().purge_log(last).await);
        }
        self.trimmed_before.store(trimmed_before, Ordering::Relaxed);
    }

    /// Durably saves the applied position, so that the next start does not begin at the first entry.
    async fn save_position(&self) {
        if self.command_check.is_some() {
            // A command log uses this file for its snapshot.
            return;
        }
        let applied = self.applied.borrow().clone();
        let Some(last) = applied.last else { return };
        // Other members may have committed entries that are not durable on this node yet.
        let held = wait_durable(&self.log, last);
        if !matches!(tokio::time::timeout(SAVE_TIMEOUT, held).await, Ok(Ok(()))) {
            return;
        }
        let log = self.log.clone();
        let saved = self.blocking.run(move || log.save_snapshot(applied.encode())).await;
        if let Err(error) = saved {
            let partition = self.id;
            tracing::warn!(%partition, %error, "cannot save the applied position: the next start takes longer");
        }
    }
}

impl Drop for RaftGroup {
    fn drop(&mut self) {
        self.peers.forget(self.id);
        self.stopping.store(true, Ordering::Relaxed);
        let raft = self.raft.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn(async move { drop(raft.shutdown().await) }));
        }
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Converts an error of opening the log or the snapshot.
fn open_error(id: PartitionId, error: io::Error) -> OpenReplicaError {
    match error.kind() {
        io::ErrorKind::InvalidData => OpenReplicaError::DataLost { id, reason: error.to_string() },
        io::ErrorKind::Unsupported => OpenReplicaError::Unsupported { id, reason: error.to_string() },
        _ => error.downcast().map_or_else(consensus_error, OpenReplicaError::Storage),
    }
}

fn consensus_error(error: impl fmt::Display) -> OpenReplicaError {
    OpenReplicaError::Consensus(error.to_string())
}

/// Does the work that the state machine requests, until the replica stops.
async fn run_maintenance(group: Weak<RaftGroup>, requests: Arc<MaintenanceRequests>) {
    let Some(mut leadership) = group.upgrade().map(|group| group.leadership()) else { return };
    let mut syncs_archive = false;
    loop {
        tokio::select! {
            biased;
            // That task takes the later requests.
            () = requests.archive.notified(), if !syncs_archive => {
                syncs_archive = true;
                drop(varve_env::spawn_task(run_archive_sync(group.clone(), Arc::clone(&requests))));
            }
            () = requests.snapshot.notified() => {
                let Some(group) = running(&group) else { return };
                build_snapshot(group, &requests).await;
            }
            () = requests.save_position.notified() => {
                let Some(group) = running(&group) else { return };
                group.save_position().await;
            }
            // Fails when the group is dropped, which owns the sender.
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// The replica, unless it was dropped or has stopped.
pub(crate) fn running(group: &Weak<RaftGroup>) -> Option<Arc<RaftGroup>> {
    group.upgrade().filter(|group| !group.has_stopped())
}

/// Lets openraft build a snapshot. openraft then purges the log up to it.
async fn build_snapshot(group: Arc<RaftGroup>, requests: &MaintenanceRequests) {
    let begun_before = requests.snapshots_begun.load(Ordering::Relaxed);
    // A blocked openraft would only accumulate requests.
    if !group.is_blocked_by_disk() {
        group.stop_sending_trimmed_entries().await;
        drop(group.raft.trigger().snapshot().await);
    }
    // The pause must not keep the group alive.
    drop(group);
    tokio::time::sleep(SNAPSHOT_PAUSE).await;
    // openraft ignores the request while it builds an earlier snapshot, which does not include the last trim.
    if requests.snapshots_begun.load(Ordering::Relaxed) == begun_before {
        requests.snapshot.notify_one();
    }
}
