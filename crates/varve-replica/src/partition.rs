//! [`Partition`]: one replica of a partition, as the broker uses it.

use crate::erased_arc::ErasedArc;
use crate::produce::{CommitWaiter, Pending, Proposal};
use crate::raft::{Peers, Proposer, RaftGroup};
use crate::settings::{IN_FLIGHT_BATCH_BYTES_MIN, IN_FLIGHT_BYTES_MAX, PartitionSettings};
use crate::status::CommitState;
use crate::{
    Consistency, FileStores, FollowerState, Isolation, LaggingFollower, OpenReplicaError, PartitionStatus,
    Produce, ProduceError, Produced, Progress, RaftGroupError, RaftMembers, RaftSettings, ReadError,
    RejectedProduce, Start,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use varve_env::Env;
use varve_storage::{BoundedRead, Damage, Entry, LogId, OpenError, PartitionConfig, PartitionLog, Storage};
use varve_types::{NodeId, Offset, PartitionId, Timestamp};

/// Pause between attempts to reach a leader in [`Partition::wait_initial_sync`].
const INITIAL_SYNC_PAUSE: Duration = Duration::from_millis(20);

/// One replica of a partition with its proposer. Clones share the replica.
#[derive(Clone, Debug)]
pub struct Partition {
    shared: ErasedArc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    group: Arc<RaftGroup>,
    /// The queue of the proposer. It needs no limit of its own, because `in_flight_bytes` limits the batches. Boxed,
    /// because tokio reserves memory for 32 items.
    proposals: mpsc::UnboundedSender<Box<Proposal>>,
    /// Limits the bytes of batches that are not committed yet. Closed by [`Partition::close`].
    in_flight_bytes: Arc<Semaphore>,
    /// Held by the batch that [`Partition::enqueue_in_order`] enqueues next.
    turn: tokio::sync::Mutex<()>,
    /// Whether the initial sync is complete: see [`Partition::wait_initial_sync`].
    has_initial_sync: AtomicBool,
    stores: Mutex<FileStores>,
}

impl Partition {
    /// Opens the partition's log, or creates it, and joins its group: with the other voters of a new group, or as a
    /// learner that waits for its leader.
    ///
    /// # Errors
    /// If the files cannot be read or written, are damaged, or are missing although this node has voted in the group.
    pub async fn join(
        env: &Env,
        storage: &Storage,
        id: PartitionId,
        peers: &Peers,
        settings: PartitionSettings,
        group: &RaftSettings,
    ) -> Result<Self, OpenReplicaError> {
        let log = open_log(env, storage, id, settings.log).await?;
        log.set_retention(settings.retention);
        let group = RaftGroup::start(env, storage, id, peers, group, log, None).await?;
        let (proposals, queue) = mpsc::unbounded_channel();
        let proposer = Proposer::new(Arc::clone(&group));
        drop(varve_env::spawn_task(proposer.run(queue)));
        Ok(Self::new(env, group, proposals))
    }

    /// A partition that holds commands: it has no proposer, and rejects records.
    pub(crate) fn of_commands(env: &Env, group: Arc<RaftGroup>) -> Self {
        let (proposals, _) = mpsc::unbounded_channel();
        Self::new(env, group, proposals)
    }

    fn new(env: &Env, group: Arc<RaftGroup>, proposals: mpsc::UnboundedSender<Box<Proposal>>) -> Self {
        let shared = Shared {
            env: env.clone(),
            group,
            proposals,
            in_flight_bytes: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)),
            turn: tokio::sync::Mutex::default(),
            has_initial_sync: AtomicBool::new(false),
            stores: Mutex::default(),
        };
        Self { shared: ErasedArc::new(shared) }
    }

    /// Queues a batch for the proposer. Waits while [`IN_FLIGHT_BYTES_MAX`] bytes are in flight. Sequential calls keep
    /// their order.
    ///
    /// # Errors
    /// If the partition is shutting down.
    pub async fn enqueue(&self, produce: Produce) -> Result<Pending, RejectedProduce> {
        let size_bytes = produce.batch.size_bytes().max(IN_FLIGHT_BATCH_BYTES_MIN);
        let size_bytes = u32::try_from(size_bytes).unwrap_or(u32::MAX);
        let acquired = Arc::clone(&self.shared.in_flight_bytes).acquire_many_owned(size_bytes).await;
        let Ok(in_flight_bytes) = acquired else {
            return Err(RejectedProduce { error: ProduceError::ShuttingDown, produce: Some(produce) });
        };
        let group = self.group();
        let timer = group.metrics().start_timer();
        let (answer, outcome) = oneshot::channel();
        let append_time = Timestamp::default();
        let proposal =
            Box::new(Proposal { produce, answer: Some(answer), in_flight_bytes, timer, append_time });
        if let Err(refused) = self.shared.proposals.send(proposal) {
            refused.0.finish(Err(self.closed()));
        }
        let commit = CommitWaiter { state: self.group().state().subscribe(), log: self.log().clone() };
        Ok(Pending { outcome, commit })
    }

    /// Like [`Partition::enqueue`], for callers that poll many of these futures concurrently: the batches are appended
    /// in the order in which the futures are first polled.
    ///
    /// # Errors
    /// As for [`Partition::enqueue`].
    pub async fn enqueue_in_order(&self, produce: Produce) -> Result<Pending, RejectedProduce> {
        // Without `unconstrained`, a task that has used up its cooperative budget would wait here and be woken in any
        // order.
        let _turn = tokio::task::unconstrained(self.shared.turn.lock()).await;
        self.enqueue(produce).await
    }

    /// Appends a batch and waits for the acknowledgement that its [`Acks`](crate::Acks) require.
    ///
    /// # Errors
    /// If the batch is rejected, or its outcome is unknown.
    pub async fn produce(&self, produce: Produce) -> Result<Produced, ProduceError> {
        self.enqueue(produce).await.map_err(|rejected| rejected.error)?.wait().await
    }

    /// Whether both handles belong to the same replica.
    #[must_use]
    pub fn is_same_replica(&self, other: &Self) -> bool {
        self.shared.ptr_eq(&other.shared)
    }

    /// High watermark, log start, leader and term.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.group().progress()
    }

    /// Performs the initial sync: returns once the high watermark includes what was committed before this replica was
    /// opened. Until then it may be lower than readers have already seen. Requires a leader, so the caller sets a
    /// timeout.
    ///
    /// # Errors
    /// If the partition shuts down first.
    pub async fn wait_initial_sync(&self) -> Result<(), ReadError> {
        let group = self.group();
        if group.has_stopped() {
            return Err(ReadError::ShuttingDown);
        }
        if group.has_applied_entry_as_leader() {
            self.shared.has_initial_sync.store(true, Ordering::Release);
        }
        while !self.shared.has_initial_sync.load(Ordering::Acquire) {
            match group.barrier().await {
                Ok(()) => self.shared.has_initial_sync.store(true, Ordering::Release),
                Err(RaftGroupError::NotLeader { .. }) => tokio::time::sleep(INITIAL_SYNC_PAUSE).await,
                Err(_) => return Err(ReadError::ShuttingDown),
            }
        }
        Ok(())
    }

    /// Watches the high watermark, log start, leader and term.
    #[must_use]
    pub fn follow(&self) -> ProgressWatcher {
        ProgressWatcher(self.group().state().subscribe())
    }

    /// Reads whole committed batches, starting with the one that contains `from`, up to about `max_bytes`. Returns no
    /// batches at the end of the log, and only the size of a first batch that exceeds `max_bytes`. `until` is an
    /// exclusive upper offset.
    ///
    /// Compaction leaves gaps. Below `until` and the high watermark, there always is a first batch, but it may begin after
    /// `from`, even after `until`, or have no records from `from` on.
    ///
    /// # Errors
    /// If `from` was deleted or is beyond the high watermark, or the data is damaged or not on this replica yet. Never
    /// waits for a store, but fails with [`ReadError::NotCached`].
    pub async fn read_within(
        &self,
        from: Offset,
        until: Option<Offset>,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        // This error lets the reader continue with another replica.
        if self.has_stopped()
            && let Some(damage) = self.damage()
        {
            return Err(ReadError::Damaged(damage));
        }
        let high_watermark = self.progress().high_watermark;
        self.check_range(from)?;
        let until = until.map_or(high_watermark, |until| until.min(high_watermark));
        if from >= until {
            return Ok(BoundedRead::EMPTY);
        }
        if from >= self.group().archive_end()
            && let Some(batches) = self.log().try_read_cached(from, until, max_bytes)
        {
            return Ok(BoundedRead::of(batches, max_bytes));
        }
        let partition = self.clone();
        self.shared.env.blocking.run(move || partition.read_sequential(from, until, max_bytes)).await
    }

    /// Returns the high watermark, after making it as fresh as `consistency` requires.
    ///
    /// # Errors
    /// If this replica cannot provide that consistency, for example without a leader.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Offset, ReadError> {
        if consistency == Consistency::Linearizable {
            self.group().barrier().await.map_err(|error| match error {
                RaftGroupError::NotLeader { leader } => ReadError::NotLeader { leader },
                _ => ReadError::ShuttingDown,
            })?;
        }
        Ok(self.progress().high_watermark)
    }

    /// Resolves a start position to an offset. `clamp` moves a deleted or future offset to the nearest valid one. A
    /// search by time may wait for a store.
    ///
    /// # Errors
    /// If the offset is deleted or beyond the high watermark, or the log cannot be read.
    pub async fn resolve(&self, start: Start, clamp: bool) -> Result<Offset, ReadError> {
        let offset = match start {
            Start::Offset(offset) if !clamp => {
                self.check_range(offset)?;
                return Ok(offset);
            }
            Start::Offset(offset) => offset,
            Start::Earliest => Offset::default(),
            Start::Tail => Offset::MAX,
            Start::TailMinus(n) => Offset::new(self.progress().high_watermark.get().saturating_sub(n)),
            Start::Time(time) => {
                // If no record has this time yet, a record that is appended during the search may be the first one.
                let high_watermark = self.progress().high_watermark;
                let found = self.run_blocking(move |partition| partition.offset_at_time(time)).await?;
                found.unwrap_or(high_watermark)
            }
        };
        // Read now: the log may have been trimmed during the search.
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        Ok(offset.clamp(log_start_offset, high_watermark))
    }

    /// Deletes the records before `before`, or before the high watermark if that is lower, and frees the segments that
    /// contain no other records. Returns the new log start offset.
    ///
    /// # Errors
    /// If this replica does not lead, or the outcome is unknown.
    pub async fn trim(&self, before: Offset) -> Result<Offset, ProduceError> {
        let group = self.group();
        if group.has_stopped() {
            return Err(self.closed());
        }
        let term = group.leading().ok_or_else(|| ProduceError::NotLeader { leader: group.leader() })?;
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        // Only committed records can be deleted.
        let before = before.min(high_watermark);
        if before <= log_start_offset {
            return Ok(log_start_offset);
        }
        // Without a time, the entry gets that of the one before it. So a trim makes no batch in flight invalid, and
        // need not pass the proposer.
        group.commit_entry(term, Entry::trim(LogId::default(), Timestamp::default(), before)).await?;
        Ok(self.progress().log_start_offset)
    }

    /// If this replica leads, deletes the records that retention does not keep at time `now` (see
    /// [`Peers::retention_time`]), on all replicas. Returns the new log start offset if it has changed. Any replica also
    /// deletes its segments that earlier trims have left.
    ///
    /// # Errors
    /// As for [`Partition::trim`].
    pub async fn apply_retention(&self, now: Timestamp) -> Result<Option<Offset>, ProduceError> {
        let group = self.group();
        group.purge_trimmed();
        if group.leading().is_none() {
            return Ok(None);
        }
        let start = self.progress().log_start_offset;
        let mut before = self.log().prepare_trim(now).unwrap_or(start);
        if group.archive_end() > start {
            let partition = self.clone();
            let point = self.shared.env.blocking.run(move || partition.archive_trim_point(now)).await;
            // A file that cannot be read is trimmed after it was fetched again, or when all its records have expired.
            before = before.max(point.unwrap_or(start));
        }
        if before <= start {
            return Ok(None);
        }
        // Deletes nothing right after a start, while the high watermark is not known yet.
        let new_start = self.trim(before).await?;
        Ok((new_start > start).then_some(new_start))
    }

    /// Changes the settings that can change while the partition is open: retention, and the size of new segments.
    pub fn alter(&self, settings: &PartitionSettings) {
        self.log().set_retention(settings.retention);
        self.log().set_segment_bytes(settings.log.segment_bytes);
    }

    /// The state of the replica for status reports.
    #[must_use]
    pub fn status(&self) -> PartitionStatus {
        let log = self.log();
        PartitionStatus {
            progress: self.progress(),
            last: log.last_log_id(),
            next_offset: log.next_offset(),
            last_append_time: log.last_append_time(),
            size_bytes: log.size_bytes() + log.archive().size_bytes(),
            archive: self.archive_status(),
            damage: log.damage(),
            disk_full: log.is_full(),
            stopped: self.has_stopped(),
        }
    }

    /// The damage that was found in the log since it was opened, if any. The replica continues until its owner stops it,
    /// or until openraft needs a damaged entry. The only voter also continues if it cannot read an entry for a learner.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.log().damage()
    }

    /// Rejects new batches. Batches that are already enqueued are still appended.
    pub fn close(&self) {
        self.shared.in_flight_bytes.close();
    }

    /// The members of the partition's group.
    #[must_use]
    pub fn members(&self) -> RaftMembers {
        self.group().members()
    }

    /// The replication state of the other members. Empty unless this replica leads.
    #[must_use]
    pub fn followers(&self) -> BTreeMap<NodeId, FollowerState> {
        self.group().followers()
    }

    /// The number of archive files that a member still has to fetch, while a change of the members waits for that.
    #[must_use]
    pub fn files_missing_on(&self, node: NodeId) -> u32 {
        self.group().files_missing_on().get(&node).copied().unwrap_or(0)
    }

    /// The followers that lack entries of the log. Empty unless this replica leads.
    pub async fn lagging_followers(&self) -> Vec<LaggingFollower> {
        let behind = self.followers().into_iter().filter(|(_, state)| state.lag_entries > 0);
        let behind: Vec<_> = behind.collect();
        if behind.is_empty() {
            return Vec::new();
        }
        let log = self.log().clone();
        let end = self.progress().high_watermark;
        let lagging = self.shared.env.blocking.run(move || {
            let lag = |(node, state): (NodeId, FollowerState)| LaggingFollower::of(&log, end, node, &state);
            behind.into_iter().map(lag).collect()
        });
        lagging.await
    }

    /// Adds a learner, unless the node is already a member, and waits until it has caught up: until it lags behind by
    /// less than one election timeout, and has all archive files. The caller sets a timeout; a learner that was added remains after it, and a
    /// repeated call continues to wait.
    ///
    /// # Errors
    /// If this replica does not lead, or the change is rejected or its outcome unknown.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        self.group().add_learner(node).await
    }

    /// Removes a learner.
    ///
    /// # Errors
    /// As for [`Partition::add_learner`].
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        self.group().remove_learner(node).await
    }

    /// Replaces the set of voters at once. New voters must already be learners with entries. A removed voter leaves the
    /// group. If the new set is smaller, this first waits until a majority of it has caught up. It always waits until a
    /// majority of it has all archive files. Cancelling this future
    /// does not cancel a change that has begun; repeating the call completes a change that a failed leader has left half
    /// done ([`RaftMembers::changing`]).
    ///
    /// # Errors
    /// As for [`Partition::add_learner`].
    pub async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), RaftGroupError> {
        self.group().change_voters(voters).await
    }

    /// Asks another voter to become the leader, once it has the committed entries; [`Partition::follow`] shows the
    /// result. `None` chooses the reachable voter with the most entries. Does nothing if `to` is this node.
    ///
    /// # Errors
    /// As for [`Partition::add_learner`]. Rejected if `to` is no voter, does not respond, or lags far behind.
    pub async fn transfer_leadership(&self, to: impl Into<Option<NodeId>>) -> Result<(), RaftGroupError> {
        let to = to.into();
        self.group().transfer_leadership(to).await
    }

    /// Whether the replica votes in its group. A new one only does so after the leader has copied all records to it. It
    /// knows no leader before the copying begins, which may take long.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.group().is_voter()
    }

    /// Whether the replica has stopped, by request or after a failure.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.group().has_stopped()
    }

    /// Rejects new batches and leaves consensus.
    pub async fn stop(&self) {
        self.close();
        self.group().stop().await;
    }

    pub(crate) fn env(&self) -> &Env {
        &self.shared.env
    }

    pub(crate) fn group(&self) -> &Arc<RaftGroup> {
        &self.shared.group
    }

    pub(crate) fn log(&self) -> &PartitionLog {
        self.group().log()
    }

    pub(crate) fn stores(&self) -> MutexGuard<'_, FileStores> {
        self.shared.stores.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why this replica accepts no proposals.
    fn closed(&self) -> ProduceError {
        self.log().stopped().map_or(ProduceError::ShuttingDown, ProduceError::Stopped)
    }

    fn check_range(&self, offset: Offset) -> Result<(), ReadError> {
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        if offset < log_start_offset {
            Err(ReadError::Trimmed { offset, log_start_offset, high_watermark })
        } else if offset > high_watermark {
            Err(ReadError::BeyondTail { offset, log_start_offset, high_watermark })
        } else {
            Ok(())
        }
    }
}

/// Opens a log, or creates it if the replica is new.
pub(crate) async fn open_log(
    env: &Env,
    storage: &Storage,
    id: PartitionId,
    config: PartitionConfig,
) -> Result<PartitionLog, OpenReplicaError> {
    let storage = storage.clone();
    let open = move || {
        match storage.open_partition(id, config.clone()) {
            Err(OpenError::NoSuchPartition { .. }) => {}
            opened => return Ok(opened?),
        }
        // A vote means that this node had the log. Only a log that was removed deliberately may be created again.
        if storage.votes().get(id).is_some() && !storage.was_removed(id)? {
            return Err(OpenReplicaError::FilesMissing { id });
        }
        Ok(storage.create_partition(id, config)?)
    };
    env.blocking.run(open).await
}

/// Watches the high watermark, log start, leader and term of a partition.
#[derive(Clone, Debug)]
pub struct ProgressWatcher(watch::Receiver<CommitState>);

impl ProgressWatcher {
    /// The current progress.
    pub fn now(&mut self) -> Progress {
        self.0.borrow_and_update().progress
    }

    /// Returns once the high watermark is at least `offset`. The caller sets a timeout.
    ///
    /// # Errors
    /// If the partition shuts down or fails first.
    pub async fn wait_for_high_watermark(&mut self, offset: Offset) -> Result<Progress, ReadError> {
        self.wait_for_end(offset, Isolation::ReadUncommitted).await
    }

    /// Returns once reads with this isolation end at `offset` or later. The caller sets a timeout.
    ///
    /// # Errors
    /// If the partition shuts down or fails first.
    pub async fn wait_for_end(
        &mut self,
        offset: Offset,
        isolation: Isolation,
    ) -> Result<Progress, ReadError> {
        let is_past = |state: &CommitState| state.progress.end(isolation) >= offset;
        match self.0.wait_for(|state| state.stopped || is_past(state)).await {
            Ok(state) if is_past(&state) => Ok(state.progress),
            _ => Err(ReadError::ShuttingDown),
        }
    }

    /// Returns after the next change, or when the replica stops. A stopped replica has no leader.
    ///
    /// # Errors
    /// If all other handles of the replica are dropped first.
    pub async fn changed(&mut self) -> Result<Progress, ReadError> {
        self.0.changed().await.map_err(|_| ReadError::ShuttingDown)?;
        Ok(self.now())
    }
}
