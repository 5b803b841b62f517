//! [`PartitionLog`]: the log of one partition.

mod append;
mod archive;
mod create_time;
mod read;
mod recover;
mod segment_reader;
mod state;
mod truncate;
mod writer;

pub use append::Appended;
pub use archive::{Archive, NewFile};
pub(crate) use recover::{create_first_segment, read_end_state, recover};
pub(crate) use state::{LogState, Op};

use crate::atomic_file::{AtomicFileKind, read_atomic, write_atomic};
use crate::chain::SNAPSHOT_FILE;
use crate::shared::Shared;
use crate::writer_queue::WriterQueue;
use crate::{
    AppendError, Damage, EndState, Entry, LogId, OpenError, OpenTransaction, PartitionConfig, ProducerCheck,
    ProducerStatus, ReadError, Retention, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, StopReason,
    TransactionLimits, Transactions, TruncateError,
};
use archive::ArchiveDir;
use bytes::Bytes;
use create_time::Wanted;
use recover::RecoveredLog;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use varve_archive::{BoundedRead, StoredBatch, TimestampedOffset};
use varve_types::{Index, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp};
use writer::LogWriter;

/// Called when appended entries are durable, or their durability is unknown after a failure.
pub type AppendDone = Box<dyn FnOnce(Result<(), AppendError>) + Send>;

/// Called when a truncation or a reset is durable or has failed.
pub type TruncateDone = Box<dyn FnOnce(Result<(), TruncateError>) + Send>;

/// A segment of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The first entry.
    pub first_index: Index,
    /// The offset of the first record.
    pub base_offset: Offset,
    /// Size in bytes, including the header.
    pub size_bytes: u64,
}

/// The data that all handles of a log share.
pub(crate) struct LogInner {
    pub(crate) id: PartitionId,
    pub(crate) dir: PathBuf,
    producers_max: usize,
    segment_bytes: AtomicU64,
    pub(crate) shared: Arc<Shared>,
    pub(crate) queue: Arc<WriterQueue>,
    state: Mutex<LogState>,
    /// Locked while the writer's queue executes operations of this log.
    writer: Mutex<LogWriter>,
    /// Locked while the owner's snapshot is saved: two saves would write to the same temporary file.
    saving_snapshot: Mutex<()>,
    archive: ArchiveDir,
}

impl LogInner {
    /// Size at which a new segment begins, in bytes.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn new(
        id: PartitionId,
        dir: PathBuf,
        config: &PartitionConfig,
        shared: Arc<Shared>,
        queue: Arc<WriterQueue>,
        recovered: RecoveredLog,
    ) -> Arc<Self> {
        let RecoveredLog { state, writer, archive } = recovered;
        Arc::new(Self {
            id,
            dir,
            producers_max: config.producers_max,
            segment_bytes: AtomicU64::new(config.segment_bytes),
            shared,
            queue,
            state: Mutex::new(state),
            writer: Mutex::new(writer),
            saving_snapshot: Mutex::default(),
            archive,
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writer of the log's files. May wait for disk operations.
    pub(crate) fn writer(&self) -> MutexGuard<'_, LogWriter> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records damage that was found after the log was opened, and calls the hook.
    pub(crate) fn report_damage(&self, damage: &Damage) {
        self.lock().damage.get_or_insert_with(|| {
            tracing::error!(%damage, "damage found");
            damage.clone()
        });
        if let Some(hook) = self.shared.on_damage.get() {
            hook();
        }
    }

    /// Rejects further appends, snapshots and uses of the archive. Waits for a snapshot that is being saved and for a
    /// change of the archive, because the log's directory may be removed next, and created again.
    pub(crate) fn stop(&self, reason: StopReason) {
        self.archive.close(&self.shared, self.id);
        let _saving = self.lock_snapshot();
        self.lock().stopped.get_or_insert(reason);
    }

    fn lock_snapshot(&self) -> MutexGuard<'_, ()> {
        self.saving_snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks all segments of a closed log as dropped. Its files may be changed or removed from now on, so read errors
    /// are no longer reported as damage.
    pub(crate) fn mark_segments_dropped(&self) {
        self.lock().segments.all().iter().for_each(|slot| slot.segment.mark_dropped());
    }

    /// Periodic maintenance, called by [`Storage::tick`](crate::Storage::tick).
    pub(crate) fn tick(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.stopped.is_some() {
            return;
        }
        if let Some(ticks @ 1..) = state.old_data_ticks {
            state.old_data_ticks = Some(ticks - 1);
            if ticks == 1 {
                // A later tick closes the file again.
                state.idle = false;
                drop(state);
                return self.enqueue([Op::EraseOldData]);
            }
        }
        let is_busy = std::mem::take(&mut state.has_appended) || state.queued_entries > 0 || state.truncating;
        if is_busy || state.idle {
            return;
        }
        state.idle = true;
        let durable_below = state.durable_below;
        state.cache.clear_durable(durable_below);
        drop(state);
        self.enqueue([Op::Idle]);
    }

    /// Rejects appends until a truncation or a reset is done, which the caller queues with the returned lock.
    fn start_truncating(&self) -> Result<MutexGuard<'_, LogState>, TruncateError> {
        let mut state = self.lock();
        if let Some(reason) = &state.stopped {
            return Err(TruncateError::Stopped(reason.clone()));
        }
        if state.truncating {
            return Err(TruncateError::Truncating);
        }
        state.truncating = true;
        Ok(state)
    }
}

impl fmt::Debug for LogInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionLog").field("id", &self.id).field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// The log of one partition. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PartitionLog(pub(crate) Arc<LogInner>);

impl PartitionLog {
    /// The partition.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.0.id
    }

    /// The archive files of the partition on this node.
    #[must_use]
    pub fn archive(&self) -> Archive {
        Archive(Arc::clone(&self.0))
    }

    /// The last entry, durable or not; `None` if there never was one.
    #[must_use]
    pub fn last_log_id(&self) -> Option<LogId> {
        self.0.lock().end_state.last
    }

    /// The last durable entry; `None` if there is none.
    #[must_use]
    pub fn durable_index(&self) -> Option<Index> {
        self.0.lock().durable_below.prev()
    }

    /// Memory of the entries that are not durable yet, in bytes.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.0.lock().queued_bytes
    }

    /// The first entry; the next one if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.0.lock().first_index()
    }

    /// The offset of the next record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.0.lock().end_state.next_offset
    }

    /// The first offset that can be read from this log. Earlier records are trimmed, or in the archive. After opening,
    /// this is the start of the first segment until the owner calls [`PartitionLog::set_tail_start`], because the trims
    /// and the changes of the manifest in the log may not be committed. An import moves it at once, committed or not:
    /// the log never has earlier records.
    #[must_use]
    pub fn tail_start(&self) -> Offset {
        self.0.lock().tail_start
    }

    /// Size of all segments in bytes, without the archive.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.0.lock().segments.size_bytes()
    }

    /// The highest append time of any entry.
    #[must_use]
    pub fn last_append_time(&self) -> Timestamp {
        self.0.lock().end_state.last_append_time
    }

    /// The segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.0.lock().segments.infos()
    }

    /// Sets the last committed entry. Entries up to it are never truncated, and entries after it are never deleted by a
    /// trim. Never decreases.
    pub fn set_committed(&self, index: Index) {
        let mut state = self.0.lock();
        state.committed = state.committed.max(Some(index));
    }

    /// The size at which new segments begin, in bytes.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.0.segment_bytes()
    }

    /// Sets the size at which new segments begin, from the next append on. Limited to the range from
    /// [`SEGMENT_BYTES_MIN`](crate::SEGMENT_BYTES_MIN) to [`SEGMENT_BYTES_MAX`](crate::SEGMENT_BYTES_MAX).
    pub fn set_segment_bytes(&self, bytes: u64) {
        let bytes = bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        self.0.segment_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets how much of the log [`PartitionLog::prepare_trim`] keeps. By default, it keeps everything.
    ///
    /// With a maximum age, segments are also completed by time: the append times of their records differ by at most a
    /// quarter of that age, or by a minute if that is longer. Otherwise, an occasional new record would keep the
    /// expired ones in its segment.
    pub fn set_retention(&self, retention: Retention) {
        self.0.lock().retention = retention;
    }

    /// See [`PartitionLog::set_retention`].
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.0.lock().retention
    }

    /// See [`StorageConfig::transactions`](crate::StorageConfig::transactions).
    #[must_use]
    pub fn transaction_limits(&self) -> TransactionLimits {
        self.0.shared.config.transactions
    }

    /// The state after the last entry, durable or not.
    #[must_use]
    pub fn end_state(&self) -> EndState {
        self.0.lock().end_state.clone()
    }

    /// Like [`PartitionLog::end_state`], but without the other producers. So the log and the caller can both apply entries
    /// without copying the table of all producers.
    #[must_use]
    pub fn end_state_for(&self, producer: Option<ProducerId>) -> EndState {
        let state = self.0.lock();
        let producers = producer.map(|id| state.end_state.producers.only(id)).unwrap_or_default();
        EndState { producers: Arc::new(producers), ..state.end_state.clone() }
    }

    /// Checks a batch of an idempotent producer against all entries, durable or not.
    #[must_use]
    pub fn check_producer(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: Sequence,
        record_count: u32,
    ) -> ProducerCheck {
        self.0.lock().end_state.producers.check(id, epoch, first_sequence, record_count)
    }

    /// What all entries, durable or not, say about a producer.
    #[must_use]
    pub fn producer_status(&self, id: ProducerId) -> Option<ProducerStatus> {
        self.0.lock().end_state.producers.status(id)
    }

    /// The transaction of a producer that is open after the last entry, durable or not.
    #[must_use]
    pub fn open_transaction(&self, id: ProducerId) -> Option<OpenTransaction> {
        self.0.lock().end_state.transactions.open_of(id).copied()
    }

    /// The id of the entry at `index`; `None` if the log does not contain it. The id of the last deleted entry, before
    /// the first one, is known too. May block on the disk.
    ///
    /// # Errors
    /// If the entry is damaged or cannot be read.
    pub fn log_id_at(&self, index: Index) -> Result<Option<LogId>, ReadError> {
        self.0.log_id_at(index)
    }

    /// The entry at `index` without its body, if it is a durable batch. The body is not read, and may be damaged. May
    /// block on the disk.
    ///
    /// # Errors
    /// If the header of the entry is damaged or cannot be read.
    pub fn batch_header(&self, index: Index) -> Result<Option<Entry>, ReadError> {
        self.0.batch_header(index)
    }

    /// Reads entries from `from` (inclusive) to `until` (exclusive), up to `max_bytes` of bodies but at least one. May
    /// block on the disk.
    ///
    /// # Errors
    /// If `from` is purged, damaged or cannot be read.
    pub fn entries(&self, from: Index, until: Index, max_bytes: usize) -> Result<Vec<Entry>, ReadError> {
        self.0.entries(from, until, max_bytes)
    }

    /// Like [`PartitionLog::entries`], but only from memory: `None` if `from` is not in the tail cache. Never blocks.
    #[must_use]
    pub fn try_entries_cached(&self, from: Index, until: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        self.0.try_entries_cached(from, until, max_bytes)
    }

    /// Like [`PartitionLog::read`], but only from memory: `None` if `from` is not in the tail cache. Never blocks.
    #[must_use]
    pub fn try_read_cached(&self, from: Offset, until: Offset, max_bytes: usize) -> Option<Vec<StoredBatch>> {
        self.0.lock().read_cached(from, until, max_bytes)
    }

    /// Reads whole batches with records from `from` (inclusive) to `until` (exclusive, the caller's high watermark), up
    /// to `max_bytes` but at least one. The first may start before `from`. May block on the disk.
    ///
    /// # Errors
    /// If `from` is trimmed, damaged or cannot be read.
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        mut max_bytes: usize,
    ) -> Result<Vec<StoredBatch>, ReadError> {
        loop {
            match self.read_within(from, until, max_bytes)? {
                BoundedRead::Batches(batches) => return Ok(batches),
                BoundedRead::TooLarge { bytes, .. } => max_bytes = bytes,
            }
        }
    }

    /// Like [`PartitionLog::read`], but never reads a batch of more than `max_bytes`.
    ///
    /// # Errors
    /// As for [`PartitionLog::read`].
    pub fn read_within(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        self.0.read(from, until, max_bytes)
    }

    /// The first offset with an append time of at least `time`; `None` if all are earlier. May block on the disk.
    ///
    /// # Errors
    /// If the data is damaged or cannot be read.
    pub fn offset_at_time(&self, time: Timestamp) -> Result<Option<Offset>, ReadError> {
        self.0.offset_at_time(time)
    }

    /// The first record in `offsets` with a create time of at least `time`; `None` if there is none.
    /// Producers set the create times, which can be in any order. To find only committed records, end at the high
    /// watermark. Skips markers, and the records that `transactions` know as aborted. May block on the disk.
    ///
    /// # Errors
    /// If a batch that may contain the record is damaged or cannot be read.
    pub fn offset_at_create_time(
        &self,
        time: Timestamp,
        offsets: Range<Offset>,
        transactions: &Transactions,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        self.0.find_by_create_time(Wanted::AtOrAfter(time), offsets, transactions)
    }

    /// The record with the greatest create time in `offsets`, the first one if there are several; `None` if
    /// there are no records. Skips and blocks like [`PartitionLog::offset_at_create_time`].
    ///
    /// # Errors
    /// As for [`PartitionLog::offset_at_create_time`].
    pub fn max_create_time(
        &self,
        offsets: Range<Offset>,
        transactions: &Transactions,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        self.0.find_by_create_time(Wanted::Latest, offsets, transactions)
    }

    /// Durably removes all entries after `last_kept` (`None`: all entries), then calls `done`. Appends are rejected
    /// until then.
    pub fn truncate_after(&self, last_kept: Option<Index>, done: TruncateDone) {
        match self.0.start_truncating() {
            Ok(state) => self.0.enqueue_changes(state, vec![Op::Truncate { last_kept, done }]),
            Err(error) => done(Err(error)),
        }
    }

    /// Durably removes all entries and continues with `state`, then calls `done`: installs a snapshot. Appends are
    /// rejected until then; the next one must have the index `state.next_index()`.
    pub fn reset(&self, state: EndState, done: TruncateDone) {
        match self.0.start_truncating() {
            Ok(log_state) => self.0.enqueue_changes(log_state, vec![Op::Reset { state, done }]),
            Err(error) => done(Err(error)),
        }
    }

    /// Makes records before `new_start` unreadable, because they are trimmed or in the archive. Deletes no segments: the
    /// owner, which may still read entries by index, calls [`PartitionLog::purge`] for that. Does not block.
    pub fn set_tail_start(&self, new_start: Offset) {
        let mut state = self.0.lock();
        state.tail_start = state.tail_start.max(new_start.min(state.end_state.next_offset));
    }

    /// Whether [`PartitionLog::purge`] can delete segments. It may need a call of [`PartitionLog::roll_trimmed`] first.
    #[must_use]
    pub fn has_trimmed_segments(&self) -> bool {
        let state = self.0.lock();
        state.last_is_trimmed() || state.trimmed_count(Index::new(u64::MAX)) > 0
    }

    /// Deletes segments that only contain committed, trimmed entries up to `upto`. Never deletes the last segment. Does
    /// not block.
    pub fn purge(&self, upto: Index) {
        let mut state = self.0.lock();
        let segments = state.take_trimmed(upto.next());
        if !segments.is_empty() {
            self.0.enqueue_changes(state, vec![Op::DeleteSegments { segments }]);
        }
    }

    /// Returns the offset up to which retention deletes records; `None` if there is nothing to delete. If only the
    /// active segment is left and has expired, starts a new one, so that the next call can include it.
    #[must_use]
    pub fn prepare_trim(&self, now: Timestamp) -> Option<Offset> {
        let (trim_point, all_expired) = {
            let state = self.0.lock();
            let Retention { bytes, age_ms } = state.retention;
            let oldest_kept = age_ms.map_or(i64::MIN, |age_ms| now.get().saturating_sub(age_ms.max(0)));
            let oldest_kept = Timestamp::new(oldest_kept);
            // Deleting a segment without records, after a trim or an election, would free almost no space.
            let all_expired = state.last_has_records() && state.end_state.last_append_time < oldest_kept;
            (state.trim_point(bytes, oldest_kept), all_expired)
        };
        // Older segments are deleted first: on a full disk, the new segment may need their space.
        if all_expired && trim_point.is_none() {
            self.roll();
        }
        trim_point
    }

    /// Starts a new segment, which may use the reserve. Does nothing if the active segment is empty, or if the log
    /// accepts no appends now.
    pub fn roll(&self) {
        let mut state = self.0.lock();
        if !state.last_is_empty() && state.check_writable().is_ok() {
            let op = state.roll(&self.0);
            self.0.enqueue_changes(state, vec![op]);
        }
    }

    /// Starts a new segment if all records of the active one are trimmed, so that [`PartitionLog::purge`] can delete
    /// the old one.
    pub fn roll_trimmed(&self) {
        if self.0.lock().last_is_trimmed() {
            self.roll();
        }
    }

    /// The state before the first entry. May block on the disk.
    ///
    /// # Errors
    /// If it is damaged or cannot be read.
    pub fn checkpoint_at_first_segment(&self) -> Result<EndState, ReadError> {
        self.0.checkpoint_at(|_| 0)
    }

    /// The state before the first entry that remains when [`PartitionLog::purge`] has deleted all trimmed segments. May
    /// block on the disk.
    ///
    /// # Errors
    /// If it is damaged or cannot be read.
    pub fn checkpoint_after_purge(&self) -> Result<EndState, ReadError> {
        self.0.checkpoint_at(|state| state.trimmed_count(Index::new(u64::MAX)))
    }

    /// Durably replaces the owner's snapshot. Blocks.
    ///
    /// # Errors
    /// If the log has stopped, or a file operation fails. The previous snapshot then remains.
    pub fn save_snapshot(&self, snapshot: Bytes) -> Result<(), OpenError> {
        let _saving = self.0.lock_snapshot();
        if let Some(reason) = self.stopped() {
            return Err(OpenError::Stopped(reason));
        }
        let path = self.0.dir.join(SNAPSHOT_FILE);
        write_atomic(&*self.0.shared.disk, &path, AtomicFileKind::Snapshot, &snapshot)?;
        Ok(())
    }

    /// The owner's snapshot; `None` if there is none. Blocks.
    ///
    /// # Errors
    /// If it is damaged or cannot be read.
    pub fn read_snapshot(&self) -> Result<Option<Bytes>, OpenError> {
        let path = self.0.dir.join(SNAPSHOT_FILE);
        let snapshot = read_atomic(&*self.0.shared.disk, &path, AtomicFileKind::Snapshot);
        snapshot.map_err(|error| error.into_open_error(path))
    }

    /// The first damage that was found since the log was opened. The other entries can still be read, and new ones can
    /// be appended.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.0.lock().damage.clone()
    }

    /// Records damage that only the owner can detect.
    pub fn report_damage(&self, reason: &'static str) {
        let file = self.0.dir.clone();
        let first_index = self.first_index();
        self.0.report_damage(&Damage { file, position: 0, first_index, last_index: None, reason });
    }

    /// Why the log accepts no more writes; `None` while it does.
    #[must_use]
    pub fn stopped(&self) -> Option<StopReason> {
        self.0.lock().stopped.clone()
    }
}
