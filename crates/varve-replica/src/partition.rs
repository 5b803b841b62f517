//! [`Partition`]: one replica of a partition, as the broker uses it.

use crate::erased_arc::ErasedArc;
use crate::produce::{CommitWaiter, Pending, Proposal};
use crate::raft::{Peers, Proposer, RaftGroup, last_known_state};
use crate::replica::{Replica, open_log};
use crate::settings::{IN_FLIGHT_BATCH_BYTES_MIN, IN_FLIGHT_BYTES_MAX, PartitionSettings};
use crate::status::CommitState;
use crate::{
    Consistency, FollowerState, LaggingFollower, OpenReplicaError, PartitionStatus, Produce, ProduceError,
    Produced, Progress, RaftGroupError, RaftMembers, RaftSettings, ReadBatches, ReadError, RejectedProduce,
    Start,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use varve_env::Env;
use varve_storage::{
    self as storage, BoundedRead, Damage, Entry, LogId, PartitionLog, Storage, TimestampedOffset,
};
use varve_types::{NodeId, Offset, PartitionId, Timestamp};

/// Pause between attempts to reach a leader in [`Partition::recovered`].
const RECOVERY_PAUSE: Duration = Duration::from_millis(20);

/// One replica of a partition with its proposer. Clones share the replica.
#[derive(Clone, Debug)]
pub struct Partition {
    shared: ErasedArc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    replica: Replica,
    /// The queue of the proposer. It needs no limit of its own, because `in_flight_bytes` limits the batches. Boxed,
    /// because tokio reserves memory for 32 items.
    proposals: mpsc::UnboundedSender<Box<Proposal>>,
    /// Limits the bytes of batches that are not committed yet. Closed by [`Partition::close`].
    in_flight_bytes: Arc<Semaphore>,
    /// Held by the batch that [`Partition::enqueue_in_order`] enqueues next.
    turn: tokio::sync::Mutex<()>,
    /// Whether the high watermark has caught up since the start: see [`Partition::recovered`].
    is_recovered: AtomicBool,
}

impl Partition {
    /// Opens the partition's log, or creates it, and joins its group: with the other voters of a new group, or as a
    /// learner that waits for its leader. A damaged replica also opens: it serves the undamaged records, rejects
    /// produces, and does not participate in the group.
    ///
    /// # Errors
    /// If the files cannot be read or written, or are missing although this node has voted in the group.
    pub async fn join(
        env: &Env,
        storage: &Storage,
        id: PartitionId,
        peers: &Peers,
        settings: PartitionSettings,
        group: &RaftSettings,
    ) -> Result<Self, OpenReplicaError> {
        let producers_max = settings.log.producers_max;
        let log = open_log(env, storage, id, settings.log).await?;
        log.set_retention(settings.retention);
        let member = if log.damage().is_some() {
            None
        } else {
            match RaftGroup::start(env, storage, id, peers, group, log.clone(), None).await {
                Ok(group) => Some(group),
                // The start has read a damaged entry.
                Err(_) if log.damage().is_some() => None,
                Err(error) => return Err(error),
            }
        };
        let Some(group) = member else {
            return Ok(Self::read_only(env, log, Some(peers.node())).await);
        };
        let (proposals, queue) = mpsc::unbounded_channel();
        let proposer = Proposer::new(Arc::clone(&group), producers_max);
        drop(varve_env::spawn_task(proposer.run(queue)));
        Ok(Self::new(env, Replica::Member(group), proposals))
    }

    /// Opens a partition that is known to be damaged, even if opening the log does not detect it. The replica serves
    /// the undamaged records, rejects produces, and does not participate in its group.
    ///
    /// # Errors
    /// As for [`Partition::join`].
    pub async fn open_damaged(
        env: &Env,
        storage: &Storage,
        id: PartitionId,
        settings: PartitionSettings,
    ) -> Result<Self, OpenReplicaError> {
        let log = open_log(env, storage, id, settings.log).await?;
        log.mark_damaged();
        // The end of the log may be damaged too, so only the saved position shows what is committed.
        Ok(Self::read_only(env, log, None).await)
    }

    /// A replica with a damaged log: it has no proposer, and serves the records that are known to be committed. If
    /// `this_node` is set and is the only voter, these are all records.
    async fn read_only(env: &Env, log: PartitionLog, this_node: Option<NodeId>) -> Self {
        let damaged_log = log.clone();
        let state = env.blocking.run(move || last_known_state(&damaged_log, this_node)).await;
        log.set_log_start(state.progress.log_start_offset);
        let replica = Replica::ReadOnly { log, state: watch::Sender::new(state) };
        let (proposals, _) = mpsc::unbounded_channel();
        Self::new(env, replica, proposals)
    }

    /// A partition that holds commands: it has no proposer, and rejects records.
    pub(crate) fn of_commands(env: &Env, group: Arc<RaftGroup>) -> Self {
        let (proposals, _) = mpsc::unbounded_channel();
        Self::new(env, Replica::Member(group), proposals)
    }

    fn new(env: &Env, replica: Replica, proposals: mpsc::UnboundedSender<Box<Proposal>>) -> Self {
        let shared = Shared {
            env: env.clone(),
            replica,
            proposals,
            in_flight_bytes: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)),
            turn: tokio::sync::Mutex::default(),
            is_recovered: AtomicBool::new(false),
        };
        Self { shared: ErasedArc::new(shared) }
    }

    /// Queues a batch for the proposer. Waits while [`IN_FLIGHT_BYTES_MAX`] bytes are in flight. Sequential calls keep
    /// their order.
    ///
    /// # Errors
    /// If the partition is shutting down, or this replica is damaged.
    pub async fn enqueue(&self, produce: Produce) -> Result<Pending, RejectedProduce> {
        let size_bytes = produce.batch.size_bytes().max(IN_FLIGHT_BATCH_BYTES_MIN);
        let size_bytes = u32::try_from(size_bytes).unwrap_or(u32::MAX);
        let acquired = Arc::clone(&self.shared.in_flight_bytes).acquire_many_owned(size_bytes).await;
        let Ok(in_flight_bytes) = acquired else {
            let error = self.fatal_damage().map_or(ProduceError::ShuttingDown, ProduceError::Damaged);
            return Err(RejectedProduce { error, produce: Some(produce) });
        };
        let Ok(group) = self.shared.replica.group() else {
            return Err(RejectedProduce { error: self.closed(), produce: Some(produce) });
        };
        let timer = group.metrics().start_timer();
        let (answer, outcome) = oneshot::channel();
        let proposal = Box::new(Proposal { produce, answer: Some(answer), in_flight_bytes, timer });
        if let Err(refused) = self.shared.proposals.send(proposal) {
            refused.0.finish(Err(self.closed()));
        }
        let commit = CommitWaiter { state: self.shared.replica.watch(), log: self.log().clone() };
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
        self.shared.replica.progress()
    }

    /// Returns once the high watermark has caught up with what was committed before this replica started. Until then it
    /// may be lower than readers have already seen. Requires a leader, so the caller sets a timeout. A damaged replica
    /// that has left its group returns at once.
    ///
    /// # Errors
    /// If the partition shuts down first.
    pub async fn recovered(&self) -> Result<(), ReadError> {
        let Replica::Member(group) = &self.shared.replica else { return Ok(()) };
        if group.has_stopped() {
            return if self.log().damage().is_some() { Ok(()) } else { Err(ReadError::ShuttingDown) };
        }
        if group.has_applied_entry_as_leader() {
            self.shared.is_recovered.store(true, Ordering::Release);
        }
        while !self.shared.is_recovered.load(Ordering::Acquire) {
            match group.barrier().await {
                Ok(()) => self.shared.is_recovered.store(true, Ordering::Release),
                Err(RaftGroupError::NotLeader { .. }) => tokio::time::sleep(RECOVERY_PAUSE).await,
                Err(_) => return Err(ReadError::ShuttingDown),
            }
        }
        Ok(())
    }

    /// Watches the high watermark, log start, leader and term.
    #[must_use]
    pub fn follow(&self) -> ProgressWatcher {
        ProgressWatcher(self.shared.replica.watch())
    }

    /// Reads whole committed batches, starting with the one that contains `from`, up to about `max_bytes` but at least
    /// one batch. Returns no batches at the end of the log. `until` is an exclusive upper offset.
    ///
    /// # Errors
    /// If `from` was deleted or is beyond the high watermark, or the data is damaged.
    pub async fn read(
        &self,
        from: Offset,
        until: Option<Offset>,
        mut max_bytes: usize,
    ) -> Result<ReadBatches, ReadError> {
        loop {
            match self.read_within(from, until, max_bytes).await? {
                BoundedRead::Batches(batches) => {
                    let Progress { high_watermark, log_start_offset, .. } = self.progress();
                    return Ok(ReadBatches { batches, high_watermark, log_start_offset });
                }
                BoundedRead::TooLarge { bytes, .. } => max_bytes = bytes,
            }
        }
    }

    /// Like [`Partition::read`], but never reads a batch of more than `max_bytes`. All reads for clients use this.
    ///
    /// # Errors
    /// As for [`Partition::read`].
    pub async fn read_within(
        &self,
        from: Offset,
        until: Option<Offset>,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        let Progress { high_watermark, leader, .. } = self.progress();
        // A damaged replica that has left its group knows no leader.
        if from >= high_watermark && leader.is_none() {
            self.check_undamaged(from).await?;
        }
        self.check_range(from)?;
        let until = until.map_or(high_watermark, |until| until.min(high_watermark));
        if from >= until { Ok(BoundedRead::EMPTY) } else { self.read_log(from, until, max_bytes).await }
    }

    /// Returns the high watermark, after making it as fresh as `consistency` requires.
    ///
    /// # Errors
    /// If this replica cannot provide that consistency, for example without a leader.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Offset, ReadError> {
        match (consistency, &self.shared.replica) {
            (Consistency::Committed, _) => {}
            (Consistency::Linearizable, Replica::ReadOnly { .. }) => {
                return Err(ReadError::NotLeader { leader: None });
            }
            (Consistency::Linearizable, Replica::Member(group)) => {
                group.barrier().await.map_err(|error| match error {
                    RaftGroupError::NotLeader { leader } => ReadError::NotLeader { leader },
                    // A damaged replica has left its group.
                    _ if self.log().damage().is_some() => ReadError::NotLeader { leader: None },
                    _ => ReadError::ShuttingDown,
                })?;
            }
        }
        Ok(self.progress().high_watermark)
    }

    /// Returns once all records below `offset` are committed here. The caller sets a timeout.
    ///
    /// # Errors
    /// If the partition shuts down first.
    pub async fn wait_committed(&self, offset: Offset) -> Result<(), ReadError> {
        self.follow().wait_for_high_watermark(offset).await.map(|_| ())
    }

    /// Resolves a start position to an offset. `clamp` moves a deleted or future offset to the nearest valid one.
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
                let log = self.log().clone();
                let found = self.shared.env.blocking.run(move || log.offset_at_time(time)).await;
                found.map_err(|error| self.read_error(Offset::default(), error))?.unwrap_or(high_watermark)
            }
        };
        // Read now: the log may have been trimmed during the search.
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        Ok(offset.clamp(log_start_offset, high_watermark))
    }

    /// The first committed record with a create time of at least `time`; `None` if there is none. Producers set the
    /// create times, which can be in any order, while [`Start::Time`] refers to append times.
    ///
    /// Blocks on the disk, and decompresses batches: the caller limits how many searches run at a time.
    ///
    /// # Errors
    /// If the log is damaged or cannot be read.
    pub fn offset_at_create_time(&self, time: Timestamp) -> Result<Option<TimestampedOffset>, ReadError> {
        let found = self.log().offset_at_create_time(time, self.progress().high_watermark);
        found.map_err(|error| self.read_error(Offset::default(), error))
    }

    /// The committed record with the greatest create time, the first one if there are several; `None` if there are no
    /// records. Blocks like [`Partition::offset_at_create_time`].
    ///
    /// # Errors
    /// If the log is damaged or cannot be read.
    pub fn max_create_time(&self) -> Result<Option<TimestampedOffset>, ReadError> {
        let found = self.log().max_create_time(self.progress().high_watermark);
        found.map_err(|error| self.read_error(Offset::default(), error))
    }

    /// Deletes the records before `before`, or before the high watermark if that is lower, and frees the segments that
    /// contain no other records. Returns the new log start offset.
    ///
    /// # Errors
    /// If this replica does not lead, the disk is full, or the outcome is unknown.
    pub async fn trim(&self, before: Offset) -> Result<Offset, ProduceError> {
        let group = match self.shared.replica.group() {
            Ok(group) if !group.has_stopped() => group,
            _ => return Err(self.closed()),
        };
        let term = group.leading().ok_or_else(|| ProduceError::NotLeader { leader: group.leader() })?;
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        // Only committed records can be deleted.
        let before = before.min(high_watermark);
        if before <= log_start_offset {
            return Ok(log_start_offset);
        }
        // openraft blocks the whole group until an accepted entry is written.
        if self.log().waits_for_space() {
            return Err(ProduceError::DiskFull);
        }
        // Without a time, the entry gets that of the one before it. So a trim does not change the state that the
        // proposer checks batches against, and need not pass the proposer.
        group.commit_entry(term, Entry::trim(LogId::default(), Timestamp::default(), before)).await?;
        Ok(self.progress().log_start_offset)
    }

    /// If this replica leads, deletes the records that retention does not keep at time `now` (see
    /// [`Peers::retention_time`]), on all replicas. Returns the new log start offset if it has changed. Any replica also
    /// deletes its segments that earlier trims have left. Does nothing if this replica is damaged.
    ///
    /// # Errors
    /// As for [`Partition::trim`].
    pub async fn apply_retention(&self, now: Timestamp) -> Result<Option<Offset>, ProduceError> {
        let Ok(group) = self.shared.replica.group() else { return Ok(None) };
        if self.damage().is_some() {
            return Ok(None);
        }
        group.purge_trimmed();
        if group.leading().is_none() {
            return Ok(None);
        }
        let start = self.progress().log_start_offset;
        let Some(before) = self.log().prepare_trim(now).filter(|before| *before > start) else {
            return Ok(None);
        };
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
            size_bytes: log.size_bytes(),
            damage: log.damage(),
            disk_full: log.is_full(),
            stopped: self.has_stopped(),
        }
    }

    /// The damage that was found in the log, if any.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.log().damage()
    }

    /// Marks the replica as damaged, for an owner that remembers damage which opening the log has not found again. A
    /// member of a group still votes, but lets another one be elected first: a leader must be able to read all entries.
    pub fn mark_damaged(&self) {
        self.log().mark_damaged();
        if let Replica::Member(group) = &self.shared.replica {
            group.delay_elections();
        }
    }

    /// Rejects new batches. Batches that are already enqueued are still appended.
    pub fn close(&self) {
        self.shared.in_flight_bytes.close();
    }

    /// The members of the partition's group.
    ///
    /// # Errors
    /// If the replica is damaged and does not participate in its group.
    pub fn members(&self) -> Result<RaftMembers, RaftGroupError> {
        Ok(self.shared.replica.group()?.members())
    }

    /// The replication state of the other members. Empty unless this replica leads.
    ///
    /// # Errors
    /// If the replica is damaged and does not participate in its group.
    pub fn followers(&self) -> Result<BTreeMap<NodeId, FollowerState>, RaftGroupError> {
        Ok(self.shared.replica.group()?.followers())
    }

    /// The followers that lack entries of the log. Empty unless this replica leads.
    ///
    /// # Errors
    /// If the replica is damaged and does not participate in its group.
    pub async fn lagging_followers(&self) -> Result<Vec<LaggingFollower>, RaftGroupError> {
        let behind = self.followers()?.into_iter().filter(|(_, state)| state.lag_entries > 0);
        let behind: Vec<_> = behind.collect();
        if behind.is_empty() {
            return Ok(Vec::new());
        }
        let log = self.log().clone();
        let end = self.progress().high_watermark;
        let lagging = self.shared.env.blocking.run(move || {
            let lag = |(node, state): (NodeId, FollowerState)| LaggingFollower::of(&log, end, node, &state);
            behind.into_iter().map(lag).collect()
        });
        Ok(lagging.await)
    }

    /// Adds a learner, unless the node is already a member, and waits until it has caught up: until it lags behind by
    /// less than one election timeout. The caller sets a timeout; a learner that was added remains after it, and a
    /// repeated call continues to wait.
    ///
    /// # Errors
    /// If this replica does not lead, or the change is rejected or its outcome unknown.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        self.shared.replica.group()?.add_learner(node).await
    }

    /// Removes a learner.
    ///
    /// # Errors
    /// As for [`Partition::add_learner`].
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), RaftGroupError> {
        self.shared.replica.group()?.remove_learner(node).await
    }

    /// Replaces the set of voters at once. New voters must already be learners with entries. A removed voter leaves the
    /// group. If the new set is smaller, this first waits until a majority of it has caught up. Cancelling this future
    /// does not cancel a change that has begun; repeating the call completes a change that a failed leader has left half
    /// done ([`RaftMembers::changing`]).
    ///
    /// # Errors
    /// As for [`Partition::add_learner`].
    pub async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), RaftGroupError> {
        self.shared.replica.group()?.change_voters(voters).await
    }

    /// Asks another voter to become the leader, once it has the committed entries; [`Partition::follow`] shows the
    /// result. `None` chooses the reachable voter with the most entries. Does nothing if `to` is this node.
    ///
    /// # Errors
    /// As for [`Partition::add_learner`]. Rejected if `to` is no voter, does not respond, or lags far behind.
    pub async fn transfer_leadership(&self, to: impl Into<Option<NodeId>>) -> Result<(), RaftGroupError> {
        let to = to.into();
        self.shared.replica.group()?.transfer_leadership(to).await
    }

    /// Whether the replica participates in its group: it is neither damaged nor stopped.
    #[must_use]
    pub fn participates(&self) -> bool {
        self.shared.replica.group().is_ok() && !self.has_stopped()
    }

    /// Whether the replica votes in its group. A new one only does so after the leader has copied all records to it. It
    /// knows no leader before the copying begins, which may take long.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.shared.replica.group().is_ok_and(|group| group.is_voter())
    }

    /// Whether the replica has stopped, by request or after a failure.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.shared.replica.has_stopped()
    }

    /// Rejects new batches and leaves consensus. For a damaged replica, like [`Partition::close`].
    pub async fn stop(&self) {
        self.close();
        if let Replica::Member(group) = &self.shared.replica {
            group.stop().await;
        }
    }

    fn log(&self) -> &PartitionLog {
        self.shared.replica.log()
    }

    /// Why this replica accepts no proposals.
    fn closed(&self) -> ProduceError {
        match self.fatal_damage() {
            Some(damage) => ProduceError::Damaged(damage),
            None => self.log().stopped().map_or(ProduceError::ShuttingDown, ProduceError::Stopped),
        }
    }

    /// The damage of this replica, unless its group has other voters: they continue without it. A replica that was
    /// opened damaged does not know the voters, and always returns its damage.
    fn fatal_damage(&self) -> Option<Damage> {
        let has_other_voters = self.members().is_ok_and(|members| members.voters.len() > 1);
        self.log().damage().filter(|_| !has_other_voters)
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

    /// Fails if this replica is damaged and has left its group. It gets no new records then, so a reader at its end would
    /// wait forever.
    async fn check_undamaged(&self, from: Offset) -> Result<(), ReadError> {
        // Reads beyond the high watermark, to find damage that is not known yet.
        let log = self.log().clone();
        let read = self.shared.env.blocking.run(move || log.read(from, Offset::MAX, 1).map(drop)).await;
        read.map_err(|error| self.read_error(from, error))?;
        match self.log().damage().filter(|_| !self.participates()) {
            Some(damage) => Err(ReadError::Damaged(damage)),
            None => Ok(()),
        }
    }

    async fn read_log(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        let log = self.log();
        if let Some(batches) = log.try_read_cached(from, until, max_bytes) {
            return Ok(BoundedRead::of(batches, max_bytes));
        }
        let log = log.clone();
        let read = self.shared.env.blocking.run(move || log.read_within(from, until, max_bytes)).await;
        read.map_err(|error| self.read_error(from, error))
    }

    fn read_error(&self, offset: Offset, error: storage::ReadError) -> ReadError {
        let Progress { high_watermark, log_start_offset, .. } = self.progress();
        match error {
            storage::ReadError::Trimmed { log_start } => {
                ReadError::Trimmed { offset, log_start_offset: log_start, high_watermark }
            }
            storage::ReadError::Purged { .. } => {
                ReadError::Trimmed { offset, log_start_offset, high_watermark }
            }
            storage::ReadError::Damaged(damage) => ReadError::Damaged(damage),
            storage::ReadError::Stopped(reason) => ReadError::Stopped(reason),
            storage::ReadError::File(error) => {
                ReadError::Io { file: error.path.clone(), reason: error.source.to_string() }
            }
            other => ReadError::Io { file: Default::default(), reason: other.to_string() },
        }
    }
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
        let is_past = |state: &CommitState| state.progress.high_watermark >= offset;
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
