//! openraft's log storage, implemented by a partition's log and the node's vote store.

use super::membership::is_sole_voter;
use super::types::{LogEntry, RaftLogId, RaftVote, Types, from_raft, to_raft};
use super::workarounds::heartbeat_cache::CacheInvalidator;
use super::workarounds::slow_votes::ElectionPause;
use bytes::Bytes;
use futures::{Stream, stream};
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use varve_env::Blocking;
use varve_env::telemetry::{Stage, Stages, TraceContext};
use varve_storage::{AppendError, Entry, EntryKind, LogId, PartitionLog, Vote, VoteStore};
use varve_types::{Index, NodeId, Offset, PartitionId, Term, Timestamp};

/// Maximum bytes of entries in one read, for a follower or for the state machine.
pub(crate) const READ_BYTES_MAX: usize = 1024 * 1024;
/// Pause before an append is retried after the disk was full or the log was being truncated, and between the checks
/// whether a snapshot is installed.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Pause between checks of the disk while an operation takes long. A shorter one would cost too much when thousands of
/// groups save votes at the same time.
const DISK_CHECK_PAUSE: Duration = Duration::from_millis(100);
/// How long openraft may wait for a slow disk before requests of other members are rejected.
const SLOW_DISK_TIME_MAX: Duration = Duration::from_secs(1);
/// How long new entries wait until the snapshot of the entries before them is installed, unless the disk does not
/// respond.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause before the only voter reads a damaged entry for a learner again.
const DAMAGED_READ_PAUSE: Duration = Duration::from_secs(1);
/// Number of traces that a leader remembers for its followers. Followers record no spans for older entries.
const TRACES_MAX: usize = 64;

/// Reads a partition's log for openraft. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LogReader {
    log: PartitionLog,
    votes: VoteStore,
    group: PartitionId,
    blocking: Blocking,
    /// The traces of the last traced entries that this node has proposed. The log does not store them.
    traces: Arc<Mutex<BTreeMap<LogId, TraceContext>>>,
    /// The first entry that this node has proposed since its start; `u64::MAX` if there is none.
    first_own: Arc<AtomicU64>,
}

/// Writes a partition's log for openraft. It is the log's only writer; its methods are called one after the other.
#[derive(Debug)]
pub(crate) struct LogStore {
    reader: LogReader,
    stages: Stages,
    /// Number of appends that the log has received.
    submitted: u64,
    /// Number of those that are synced or have failed.
    answered: watch::Sender<u64>,
    /// All records below this offset are synced on this node, committed or not.
    pub(super) synced: watch::Sender<Offset>,
    pub(super) disk_wait: DiskWait,
    /// Invalidates the cached answers to heartbeats before each vote and each truncation.
    pub(super) heartbeat_invalidator: CacheInvalidator,
    /// The pause that follows each vote.
    pub(super) election_pause: ElectionPause,
}

impl LogStore {
    pub(crate) fn new(
        log: PartitionLog,
        votes: VoteStore,
        group: PartitionId,
        blocking: Blocking,
        stages: Stages,
    ) -> Self {
        let first_own = Arc::new(AtomicU64::new(u64::MAX));
        let reader = LogReader { log, votes, group, blocking, traces: Arc::default(), first_own };
        Self {
            reader,
            stages,
            submitted: 0,
            answered: watch::Sender::new(0),
            synced: watch::Sender::new(Offset::default()),
            disk_wait: DiskWait::default(),
            heartbeat_invalidator: CacheInvalidator::default(),
            election_pause: ElectionPause::default(),
        }
    }

    /// Waits until the log has the entry before `index`, or starts at `index`: the snapshot of the entries before it
    /// may not be installed yet.
    async fn wait_for_snapshot(&self, index: Index) -> io::Result<()> {
        let mut since = Instant::now();
        while since.elapsed() < SNAPSHOT_TIME_MAX {
            let next_index = self.reader.log.last_log_id().map_or(Index::new(0), |last| last.index.next());
            if next_index >= index {
                return Ok(());
            }
            self.disk_wait.check_running()?;
            if self.disk_wait.is_blocked.load(Ordering::Relaxed) {
                // The installation waits for the disk.
                since = Instant::now();
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(io::Error::other(format!("the snapshot before entry {index} was not installed in time")))
    }

    /// Records that entries have reached the log, and starts to time their sync.
    fn record_append(&self, entries: &[LogEntry]) -> SyncTimer {
        let mut timer = SyncTimer {
            stages: self.stages.clone(),
            since: std::time::Instant::now(),
            proposed: Vec::new(),
            received: Vec::new(),
        };
        for entry in entries {
            let Some(stage_timer) = &entry.timer else {
                timer.received.extend(entry.trace);
                continue;
            };
            stage_timer.end(Stage::Append);
            timer.proposed.push(entry.trace);
            if let Some(trace) = entry.trace {
                let mut traces = self.reader.traces.lock().unwrap_or_else(PoisonError::into_inner);
                traces.insert(entry.entry.log_id, trace);
                if traces.len() > TRACES_MAX {
                    traces.pop_first();
                }
            }
        }
        timer
    }

    /// Assigns the offset and append time of each entry. The log checks them again.
    fn assign_offsets(&self, entries: Vec<LogEntry>) -> io::Result<Vec<Entry>> {
        let log = &self.reader.log;
        let mut next_offset = log.next_offset();
        let mut last_append_time = log.last_append_time();
        let mut assigned = Vec::with_capacity(entries.len());
        for entry in entries {
            let mut entry = at_offset(entry, next_offset, last_append_time)?;
            if entry.kind == EntryKind::Batch {
                entry.record_count = entry.to_batch().map_err(io::Error::other)?.record_count();
            }
            next_offset = entry
                .base_offset
                .checked_add(u64::from(entry.record_count))
                .ok_or_else(|| io::Error::other("the entry's records exceed the maximum offset"))?;
            last_append_time = last_append_time.max(entry.append_time);
            assigned.push(entry);
        }
        Ok(assigned)
    }

    /// Appends entries. Waits while the disk is full, or while a snapshot is about to replace the log. This blocks the
    /// whole group, including heartbeats, so that a leader which cannot write is replaced. It does not wait for a slow
    /// disk: the bytes in flight are limited by the leader ([`IN_FLIGHT_BYTES_MAX`](crate::IN_FLIGHT_BYTES_MAX)) and
    /// per follower.
    async fn append_entries(
        &mut self,
        entries: Vec<Entry>,
        timer: SyncTimer,
        flushed: IOFlushed<Types>,
    ) -> io::Result<()> {
        let pending = PendingAppend {
            next_offset: entries.last().map_or(Offset::default(), Entry::next_offset),
            timer,
            synced: self.synced.clone(),
            answered: self.answered.clone(),
            flushed,
        };
        // Each attempt needs its own callback, because the log drops that of a rejected append.
        let pending = Arc::new(Mutex::new(Some(pending)));
        loop {
            let shared = Arc::clone(&pending);
            let done = Box::new(move |result: Result<(), AppendError>| {
                let pending = shared.lock().unwrap_or_else(PoisonError::into_inner).take();
                if let Some(pending) = pending {
                    pending.finish(result);
                }
            });
            match self.reader.log.append(entries.clone(), done) {
                Ok(_) => {
                    self.submitted += 1;
                    self.disk_wait.is_blocked.store(false, Ordering::Relaxed);
                    return Ok(());
                }
                Err(AppendError::DiskFull) => self.disk_wait.is_blocked.store(true, Ordering::Relaxed),
                Err(AppendError::Truncating) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            self.disk_wait.check_running()?;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns once all earlier appends are synced or have failed.
    async fn wait_flushed(&self) {
        let submitted = self.submitted;
        // Cannot fail, because this struct owns the sender.
        drop(self.answered.subscribe().wait_for(|answered| *answered >= submitted).await);
    }

    /// Saves a vote durably.
    async fn write_vote(&self, vote: Vote) -> io::Result<()> {
        let LogReader { votes, group, .. } = &self.reader;
        let (sender, saved) = oneshot::channel();
        votes.save(*group, vote, Box::new(move |result| drop(sender.send(result))));
        match saved.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the vote was not saved")),
        }
    }
}

/// Runs operations of the disk for which openraft waits. A clone shares the state.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskWait {
    /// Whether openraft waits for disk space, or has waited long for a slow disk. The whole group is blocked meanwhile.
    pub(super) is_blocked: Arc<AtomicBool>,
    /// Set when the replica stops, so that a blocked operation gives up.
    pub(super) stopping: Arc<AtomicBool>,
}

impl DiskWait {
    /// Waits for an operation. If it takes long, gives up when the replica stops.
    pub(super) async fn run<T>(&self, operation: impl Future<Output = T> + Send) -> io::Result<T> {
        let since = Instant::now();
        let mut operation = pin!(operation);
        loop {
            if since.elapsed() >= SLOW_DISK_TIME_MAX {
                self.is_blocked.store(true, Ordering::Relaxed);
                self.check_running()?;
            }
            if let Ok(result) = tokio::time::timeout(DISK_CHECK_PAUSE, &mut operation).await {
                self.is_blocked.store(false, Ordering::Relaxed);
                return Ok(result);
            }
        }
    }

    fn check_running(&self) -> io::Result<()> {
        match self.stopping.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the replica stops before the disk has written its changes")),
            false => Ok(()),
        }
    }
}

/// Times the sync of an append. It runs at the same time as the replication.
struct SyncTimer {
    stages: Stages,
    since: std::time::Instant,
    /// For each batch that this node has proposed: its trace, if it has one.
    proposed: Vec<Option<TraceContext>>,
    /// The traces of entries from the leader.
    received: Vec<TraceContext>,
}

impl SyncTimer {
    fn finish(self) {
        let duration = self.since.elapsed();
        for trace in self.proposed {
            self.stages.record(Stage::Fsync, duration, trace);
        }
        for trace in self.received {
            self.stages.record_follower(Stage::Fsync, duration, trace);
        }
    }
}

/// An append that is not synced yet.
struct PendingAppend {
    /// The offset after its last record.
    next_offset: Offset,
    timer: SyncTimer,
    synced: watch::Sender<Offset>,
    answered: watch::Sender<u64>,
    /// Reports the sync to openraft.
    flushed: IOFlushed<Types>,
}

impl PendingAppend {
    /// Reports that the entries are synced, or that the append has failed.
    fn finish(self, result: Result<(), AppendError>) {
        if result.is_ok() {
            self.timer.finish();
            self.synced.send_replace(self.next_offset);
        }
        // Must follow `synced`: a vote waits for this, so that all syncs are published before the next term.
        self.answered.send_modify(|count| *count += 1);
        self.flushed.io_completed(result.map_err(io::Error::other));
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.reader.log.clone();
        let before_first = log.first_index().prev();
        let purged = match before_first {
            Some(index) => {
                let found = self.reader.blocking.run(move || log.log_id_at(index)).await;
                Some(found.map_err(io::Error::other)?.ok_or_else(|| {
                    io::Error::other("the first segment does not contain the id of the entry before it")
                })?)
            }
            None => None,
        };
        let last_log_id = self.reader.log.last_log_id().map(to_raft);
        Ok(LogState { last_purged_log_id: purged.map(to_raft), last_log_id })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.heartbeat_invalidator.invalidate();
        let since = Instant::now();
        // openraft assumes that all entries of earlier terms are synced when a vote is.
        self.disk_wait.run(self.wait_flushed()).await?;
        if let Some(reason) = self.reader.log.stopped() {
            // An append may have failed, and openraft may not know that yet.
            return Err(io::Error::other(reason));
        }
        let saved = self.reader.vote();
        if vote.committed && saved.is_some_and(|saved| saved.leader_id == vote.leader_id) {
            // This node has voted for the new leader, and that vote is durable. The result of the election can be saved
            // in the background.
            let LogReader { votes, group, .. } = &self.reader;
            votes.save(*group, to_stored(vote), Box::new(|_| {}));
            return Ok(());
        }
        self.disk_wait.run(self.write_vote(to_stored(vote))).await??;
        self.election_pause.begin(since.elapsed());
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        if let Some(first) = entries.first() {
            // The entries get their offsets from the end of the log.
            self.wait_for_snapshot(first.entry.log_id.index).await?;
        }
        if let Some(own) = entries.iter().find(|entry| entry.is_own) {
            self.reader.first_own.fetch_min(own.entry.log_id.index.get(), Ordering::Relaxed);
        }
        let timer = self.record_append(&entries);
        let entries = self.assign_offsets(entries)?;
        self.append_entries(entries, timer, callback).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        self.heartbeat_invalidator.invalidate();
        let last_kept = last.map(|last| Index::new(last.index));
        let last_found = self.reader.log.last_log_id();
        let Some(last_removed) = last_found.filter(|found| Some(found.index) > last_kept) else {
            return Ok(());
        };
        let first_removed = last_kept.map_or(Index::new(0), Index::next);
        tracing::info!(
            partition = %self.reader.group,
            %first_removed,
            %last_removed,
            "truncating entries that the new leader has replaced"
        );
        let (sender, done) = oneshot::channel();
        self.reader.log.truncate_after(last_kept, Box::new(move |result| drop(sender.send(result))));
        match self.disk_wait.run(done).await? {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the log was not truncated")),
        }
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        // The log only deletes trimmed segments, whatever index openraft passes.
        let upto = from_raft(&upto);
        if self.reader.log.last_log_id().is_none_or(|last| last.index < upto.index) {
            return Err(io::Error::other(format!("refused to purge up to {upto}: the log ends before it")));
        }
        self.reader.log.purge(upto.index);
        Ok(())
    }
}

impl LogReader {
    /// Reads entries up to `max_bytes`, but at least one.
    async fn entries(&self, from: Index, until: Index, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let entries = read_entries(&self.log, self.blocking, from, until, max_bytes).await?;
        let traces = self.traces.lock().unwrap_or_else(PoisonError::into_inner);
        let with_trace = |entry: Entry| {
            let mut entry = LogEntry::stored(entry);
            entry.trace = traces.get(&entry.entry.log_id).copied();
            entry
        };
        Ok(entries.into_iter().map(with_trace).collect())
    }

    /// Streams entries in order, reading ahead as needed, until `until` or the end of the log.
    fn stream(&self, from: Index, until: Index) -> impl Stream<Item = io::Result<LogEntry>> + Send + 'static {
        let reader = self.clone();
        let chunks = stream::unfold(Some(from), move |next| {
            let reader = reader.clone();
            async move {
                let next = next.filter(|next| *next < until)?;
                match reader.entries(next, until, READ_BYTES_MAX).await {
                    Ok(entries) => {
                        let last = entries.last()?.entry.log_id.index;
                        Some((entries.into_iter().map(Ok).collect(), Some(last.next())))
                    }
                    Err(error) => Some((vec![Err(error)], None)),
                }
            }
        });
        futures::StreamExt::flat_map(chunks, stream::iter)
    }

    /// Whether this is the only voter of a partition, and is damaged. Nothing can replace it, so it has to continue.
    fn is_damaged_sole_voter(&self) -> bool {
        let membership = self.log.end_state().membership;
        let is_own =
            |vote: RaftVote| is_sole_voter(membership.as_ref(), NodeId::new(vote.leader_id.voted_for));
        self.group != PartitionId::CONTROLLER
            && self.log.damage().is_some()
            && self.vote().is_some_and(is_own)
    }

    /// The durable vote.
    fn vote(&self) -> Option<RaftVote> {
        let vote = self.votes.get(self.group)?;
        let leader_id = LeaderId { term: vote.term.get(), voted_for: vote.voted_for.map_or(0, NodeId::get) };
        Some(RaftVote { leader_id, committed: vote.committed })
    }

    fn bounds(&self, range: &impl RangeBounds<u64>) -> (Index, Index) {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let until = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(until) => *until,
            Bound::Unbounded => u64::MAX,
        };
        // openraft may request purged entries; they are skipped.
        (Index::new(from).max(self.log.first_index()), Index::new(until))
    }
}

impl RaftLogReader<Types> for LogReader {
    /// Only called while openraft starts. It looks up the ids of single entries, and searches all entries after the
    /// applied position for memberships, 64 at a time. Therefore, this returns batches without their bodies, which can
    /// take hundreds of MiB.
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<LogEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut next, until) = self.bounds(&range);
        // A damaged batch in an old segment must not prevent the start of a partition's only replica.
        if next.next() == until {
            let log = self.log.clone();
            let header = self.blocking.run(move || log.batch_header(next)).await;
            if let Some(header) = header.map_err(io::Error::other)? {
                return Ok(vec![LogEntry::stored(header)]);
            }
        }
        let mut entries = Vec::new();
        while next < until {
            let mut more = self.entries(next, until, READ_BYTES_MAX).await?;
            let Some(last) = more.last() else { break };
            next = last.entry.log_id.index.next();
            for batch in more.iter_mut().filter(|entry| entry.entry.kind == EntryKind::Batch) {
                batch.entry.body = Bytes::new();
            }
            entries.extend(more);
        }
        Ok(entries)
    }

    /// Called by a leader for the entries that it sends. An error stops the replica. Without entries, openraft sends a
    /// heartbeat and asks again, although its documentation forbids that result.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        match self.entries(Index::new(start), Index::new(end), READ_BYTES_MAX).await {
            Err(_) if self.is_damaged_sole_voter() => {
                tokio::time::sleep(DAMAGED_READ_PAUSE).await;
                Ok(Vec::new())
            }
            read => read,
        }
    }

    /// Called for committed entries. openraft collects the result in memory before it passes it to the state machine.
    /// After a restart, the range can extend from the saved position to the end of the log. Therefore, this omits the
    /// entries before the first one that this node has proposed since its start: no proposer waits for them, and the
    /// state machine reads them itself, in small parts. It always gets the last entry of the range, and reads up to it.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, until) = self.bounds(&range);
        let first_own = Index::new(self.first_own.load(Ordering::Relaxed));
        let last = until.prev().unwrap_or(until);
        self.stream(from.max(first_own.min(last)), until)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.vote())
    }
}

/// Reads entries up to `max_bytes`, but at least one.
pub(super) async fn read_entries(
    log: &PartitionLog,
    blocking: Blocking,
    from: Index,
    until: Index,
    max_bytes: usize,
) -> io::Result<Vec<Entry>> {
    if let Some(cached) = log.try_entries_cached(from, until, max_bytes) {
        return Ok(cached);
    }
    let log = log.clone();
    blocking.run(move || log.entries(from, until, max_bytes)).await.map_err(io::Error::other)
}

/// Returns the entry with its offset and append time in a log that ends at `next_offset`. A proposed batch that was
/// checked for another offset becomes a blank entry with the same id, because openraft has already assigned that id.
///
/// # Errors
/// If a leader's entry has another base offset than it would get here: the logs have diverged.
fn at_offset(entry: LogEntry, next_offset: Offset, last_append_time: Timestamp) -> io::Result<Entry> {
    let LogEntry { entry, is_own, .. } = entry;
    // An import lets the offsets jump.
    let next_offset = entry.base_offset_after(next_offset);
    let is_at_end = entry.base_offset == next_offset;
    if is_own {
        // Only batches are checked for an offset.
        let is_void = entry.kind == EntryKind::Batch && !is_at_end;
        let entry = if is_void { Entry::blank(entry.log_id, last_append_time) } else { entry };
        let append_time = entry.append_time.max(last_append_time);
        return Ok(Entry { base_offset: next_offset, append_time, ..entry });
    }
    if is_at_end {
        return Ok(entry);
    }
    let Entry { log_id, base_offset, .. } = entry;
    Err(io::Error::other(format!(
        "entry {log_id} has base offset {base_offset} on the leader and {next_offset} on this node: the logs have \
         diverged"
    )))
}

fn to_stored(vote: &RaftVote) -> Vote {
    Vote {
        term: Term::new(vote.leader_id.term),
        voted_for: Some(NodeId::new(vote.leader_id.voted_for)),
        committed: vote.committed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{create_log, start_replica_on};
    use futures::{FutureExt, StreamExt};
    use std::io::ErrorKind;
    use std::ops::Range;
    use std::path::Path;
    use varve_env::disk::{FaultyDisk, OpKind};
    use varve_env::{Env, TaskSpawn};
    use varve_storage::{EndState, PartitionConfig, Storage, StorageConfig};
    use varve_types::{BatchBuilder, Compression};

    /// Opens a new log. Its writer is a task on this thread, so it only runs when the test awaits.
    fn open(disk: &FaultyDisk) -> (Storage, LogStore) {
        let disk = Arc::new(disk.clone());
        let env = Env { disk, spawn: Arc::new(TaskSpawn), blocking: Blocking::Inline, ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let id = PartitionId::new(1);
        let log = storage.create_partition(id, PartitionConfig::default()).unwrap();
        let store = LogStore::new(log, storage.votes().clone(), id, env.blocking, Stages::off());
        (storage, store)
    }

    fn entry(index: u64) -> LogEntry {
        let log_id = LogId::new(Term::new(1), Index::new(index));
        LogEntry::stored(Entry::blank(log_id, Timestamp::new(5)))
    }

    /// A batch with one record that was checked for the offset `base`.
    fn batch(base: u64) -> Entry {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(Timestamp::new(5), None, Some(b"value"), &[]).unwrap();
        let batch = builder.build().unwrap().with_base_offset(Offset::new(base));
        Entry::batch(LogId::new(Term::new(2), Index::new(7)), Timestamp::new(5), batch)
    }

    #[test]
    fn a_proposed_batch_for_another_offset_becomes_a_blank_entry() {
        let time = Timestamp::new(9);
        let proposed = LogEntry::proposed(batch(3));
        let taken = at_offset(proposed.clone(), Offset::new(3), time).unwrap();
        assert_eq!((taken.kind, taken.record_count, taken.append_time), (EntryKind::Batch, 1, time));
        for end in [2, 4].map(Offset::new) {
            let voided = at_offset(proposed.clone(), end, time).unwrap();
            assert_eq!((voided.kind, voided.record_count, voided.body.len()), (EntryKind::Blank, 0, 0));
            assert_eq!((voided.log_id, voided.base_offset), (taken.log_id, end));
        }
    }

    #[test]
    fn a_proposal_without_records_is_valid_at_any_offset() {
        let command = Entry::command(LogId::default(), Timestamp::new(5), Bytes::from_static(b"body"));
        let taken = at_offset(LogEntry::proposed(command), Offset::new(4), Timestamp::new(0)).unwrap();
        assert_eq!((taken.kind, taken.base_offset), (EntryKind::Command, Offset::new(4)));
    }

    #[test]
    fn an_entry_of_the_leader_is_rejected_at_another_offset() {
        let sent = LogEntry::stored(batch(3));
        assert!(at_offset(sent.clone(), Offset::new(3), Timestamp::new(0)).is_ok());
        assert!(at_offset(sent, Offset::new(4), Timestamp::new(0)).is_err());
    }

    #[tokio::test]
    async fn appends_do_not_wait_for_a_slow_disk() {
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        let log = store.reader.log.clone();
        for index in 0..100 {
            let appended = store.append([entry(index)], IOFlushed::noop()).now_or_never();
            assert!(matches!(appended, Some(Ok(()))), "entry {index} waits for the disk");
        }
        assert_eq!(log.durable_index(), None);
        store.wait_flushed().await;
        assert_eq!(log.durable_index(), Some(Index::new(99)));
    }

    #[tokio::test]
    async fn openraft_gets_only_the_entries_that_it_answers_and_the_last_one() {
        async fn indexes(store: &mut LogStore, range: Range<u64>) -> Vec<u64> {
            let mut reader = store.get_log_reader().await;
            let entries: Vec<_> = reader.entries_stream(range).await.collect().await;
            entries.into_iter().map(|entry| entry.unwrap().entry.log_id.index.get()).collect()
        }
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        store.append((0..4).map(entry), IOFlushed::noop()).await.unwrap();
        assert_eq!(indexes(&mut store, 0..4).await, [3]);
        assert!(indexes(&mut store, 3..3).await.is_empty());
        let own = (4..6).map(|index| LogEntry::proposed(entry(index).entry));
        store.append(own, IOFlushed::noop()).await.unwrap();
        assert_eq!(indexes(&mut store, 1..6).await, [4, 5]);
        assert_eq!(indexes(&mut store, 1..4).await, [3]);
        assert_eq!(indexes(&mut store, 5..6).await, [5]);
    }

    /// openraft searches the entries after the applied position in small steps. If no position was saved before a
    /// crash, these are all entries.
    #[tokio::test]
    async fn a_start_reads_the_log_only_a_few_times() {
        let disk = FaultyDisk::new(1);
        let (env, storage, log) = create_log(&disk);
        let body = Bytes::from(vec![0; 1000]);
        let command = |index| {
            let log_id = LogId::new(Term::new(0), Index::new(index));
            Entry::command(log_id, Timestamp::new(5), body.clone())
        };
        log.append((0..3000).map(command).collect(), Box::new(|_| {})).unwrap();
        // Opened again, so that the entries are not in memory.
        storage.close_partition(log.id()).unwrap();
        let log = storage.open_partition(log.id(), PartitionConfig::default()).unwrap();
        let log_bytes = log.size_bytes();
        let read_before = disk.read_bytes();
        let _group = start_replica_on(&env, &storage, log, None).await;
        let read_bytes = disk.read_bytes() - read_before;
        assert!(read_bytes < 3 * log_bytes, "{read_bytes} bytes were read of a log with {log_bytes}");
    }

    #[tokio::test]
    async fn openraft_starts_without_the_bodies_of_batches() {
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        let at = |index| LogId::new(Term::new(2), Index::new(index));
        let command = Entry::command(at(1), Timestamp::new(5), Bytes::from_static(b"body"));
        let entries = [Entry { log_id: at(0), ..batch(0) }, command].map(LogEntry::proposed);
        store.append(entries, IOFlushed::noop()).await.unwrap();
        let found = store.get_log_reader().await.try_get_log_entries(0..2).await.unwrap();
        let found: Vec<_> = found.iter().map(|entry| (entry.entry.kind, entry.entry.body.len())).collect();
        assert_eq!(found, [(EntryKind::Batch, 0), (EntryKind::Command, 4)]);
    }

    #[tokio::test]
    async fn entries_after_a_snapshot_are_appended_once_it_is_installed() {
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        let log = store.reader.log.clone();
        let last = Some(LogId::new(Term::new(1), Index::new(4)));
        let snapshot = EndState { next_offset: Offset::new(7), last, ..EndState::default() };
        let next = Entry { base_offset: snapshot.next_offset, ..entry(5).entry };
        let mut appended = Box::pin(store.append([LogEntry::stored(next)], IOFlushed::noop()));
        assert!(appended.as_mut().now_or_never().is_none(), "the snapshot is not installed yet");
        log.reset(snapshot, Box::new(|_| {}));
        appended.await.unwrap();
        assert_eq!(log.last_log_id(), Some(LogId::new(Term::new(1), Index::new(5))));
        assert_eq!(log.next_offset(), Offset::new(7));
    }

    #[tokio::test(start_paused = true)]
    async fn entries_wait_for_a_snapshot_for_as_long_as_the_disk_does_not_respond() {
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        let log = store.reader.log.clone();
        store.disk_wait.is_blocked.store(true, Ordering::Relaxed);
        let mut appended = pin!(store.append([entry(5)], IOFlushed::noop()));
        let waited = tokio::time::timeout(2 * SNAPSHOT_TIME_MAX, &mut appended).await;
        assert!(waited.is_err(), "the append has failed, or did not wait for the snapshot");
        let last = Some(LogId::new(Term::new(1), Index::new(4)));
        log.reset(EndState { last, ..EndState::default() }, Box::new(|_| {}));
        appended.await.unwrap();
    }

    #[tokio::test]
    async fn every_vote_is_saved_after_all_earlier_entries() {
        let (_storage, mut store) = open(&FaultyDisk::new(1));
        let leader_id = LeaderId { term: 2, voted_for: 1 };
        for (index, committed) in [(0, false), (1, true)] {
            store.append([entry(index)], IOFlushed::noop()).await.unwrap();
            store.save_vote(&RaftVote { leader_id, committed }).await.unwrap();
            assert_eq!(store.reader.log.durable_index(), Some(Index::new(index)), "committed: {committed}");
        }
    }

    #[tokio::test]
    async fn no_vote_is_saved_after_a_failed_append() {
        let disk = FaultyDisk::new(1);
        let (_storage, mut store) = open(&disk);
        let leader_id = LeaderId { term: 2, voted_for: 1 };
        store.save_vote(&RaftVote { leader_id, committed: false }).await.unwrap();
        disk.fail_from(OpKind::Sync, 0, ErrorKind::Other);
        store.append([entry(0)], IOFlushed::noop()).await.unwrap();
        assert!(store.save_vote(&RaftVote { leader_id, committed: true }).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_replica_does_not_wait_for_a_slow_disk() {
        let disk_wait = DiskWait::default();
        disk_wait.stopping.store(true, Ordering::Relaxed);
        assert!(disk_wait.run(std::future::pending::<()>()).await.is_err());
    }
}
