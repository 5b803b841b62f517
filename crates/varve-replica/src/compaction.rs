//! Runs passes on the leader of a partition: compaction, merges of small files, and the erasure of deleted records.
//! `varve-archive` decides what a pass reads and writes.

use crate::raft::{ManifestTurn, RaftGroup};
use crate::{ArchiveWorkError, Partition, ReadError};
use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_archive::{
    Cleanable, CompactionLimits, CompactionPolicy, FileEntry, FileReader, FormatError, Manifest,
    ManifestChange, Pass, PassIo, Step,
};
use varve_storage::{self as storage, ArchiveError, NewFile, PartitionLog, StoredBatch, Transactions};
use varve_types::{Offset, Timestamp};

/// The longest time for which deleted records stay on the disks because they share a segment or a file with others.
/// The maximum compaction lag of a topic can shorten it. Steady trims cause two rewrites of a file in this time.
const ERASURE_LAG_MAX: Duration = Duration::from_secs(24 * 3600);

/// The result of a complete pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Bytes that the pass has read and written.
    pub bytes_processed: u64,
    /// Size of the archive after the pass, in bytes.
    pub archive_bytes: u64,
}

/// Deleted records that wait for their erasure. A later trim or compaction often frees their segment or file without it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingErasure {
    /// When the leader first saw them.
    since: Instant,
    /// The offset below which records were deleted at that time.
    end: Offset,
}

impl Partition {
    /// If this replica leads and a pass is due, runs it: moves cleanable records from the tail to the archive, and
    /// removes those that a newer record of their key supersedes. Returns `None` otherwise, while the replicas of the
    /// partition change, and while it has files in a store. It stays below each [`Mark`](crate::Mark) that has a lease. May be
    /// cancelled.
    ///
    /// # Errors
    /// If other work is changing the archive, or the pass ends early. Nothing is lost then.
    pub async fn compact(
        &self,
        policy: &CompactionPolicy,
        limits: &CompactionLimits,
    ) -> Result<Option<Compacted>, ArchiveWorkError> {
        let group = self.group();
        let compacting = async |turn: ManifestTurn| {
            if !self.manifest().files().iter().all(FileEntry::is_local) {
                return Ok(None);
            }
            if let Some(FileEntry { start, end, .. }) = group.missing_files().first().copied() {
                return Err(ArchiveError::Missing { start, end }.into());
            }
            let result = self.run_passes(&turn, policy, limits).await;
            result.map_err(|error| self.pass_error(&turn, error))
        };
        group.in_background(compacting).await
    }

    /// If this replica leads, does the work on the archive that any topic can need. Call it regularly. Returns `None`
    /// if nothing is due, and while the replicas change. May be cancelled.
    ///
    /// - It merges small files, such as those that branches leave.
    /// - It erases trimmed and compacted records that share a segment or a local file with others. It copies the others
    ///   to a new file, so that all replicas delete the old one. This begins within a day of the deletion, or within
    ///   the maximum lag of `policy`.
    ///
    /// # Errors
    /// If other work is changing the archive, or a pass ends early. Nothing is lost then.
    pub async fn tidy_archive(
        &self,
        policy: &CompactionPolicy,
        limits: &CompactionLimits,
    ) -> Result<Option<Compacted>, ArchiveWorkError> {
        let group = self.group();
        let (manifest, log_start) = group.applied_archive();
        let tail_end = self.due_erasure(&manifest, log_start, policy);
        let plan_merge = || Pass::merge(&self.manifest(), group.id(), log_start, limits);
        let merging = async |turn: ManifestTurn| {
            let Some(pass) = plan_merge() else { return Ok(None) };
            let result = run_pass(group, &turn, pass).await;
            result.map(|(_, bytes)| Some(bytes)).map_err(|error| self.pass_error(&turn, error))
        };
        // A failed merge must not prevent the erasure. Each has its own turn, because a failure can leave a change pending.
        let merged = if plan_merge().is_some() { group.in_background(merging).await } else { Ok(None) };
        let mut erased = None;
        if let Some(tail_end) = tail_end {
            let erasing = async |turn: ManifestTurn| {
                let result = self.erase(&turn, log_start, tail_end, limits).await;
                result.map(Some).map_err(|error| self.pass_error(&turn, error))
            };
            erased = group.in_background(erasing).await?;
        }
        let bytes_processed = merged?.into_iter().chain(erased).reduce(u64::saturating_add);
        let archive_bytes = self.manifest().size_bytes();
        Ok(bytes_processed.map(|bytes_processed| Compacted { bytes_processed, archive_bytes }))
    }

    /// Runs the passes of an erasure. Returns the bytes that they have read and written.
    async fn erase(
        &self,
        turn: &ManifestTurn,
        log_start: Offset,
        tail_end: Offset,
        limits: &CompactionLimits,
    ) -> Result<u64, ArchiveWorkError> {
        let group = self.group();
        let mut bytes_processed = 0;
        while let Some(pass) = Pass::erase(&self.manifest(), group.id(), log_start, tail_end, limits) {
            bytes_processed += run_pass(group, turn, pass).await?.1;
        }
        if group.archive_end().max(log_start) < tail_end {
            return Err(ArchiveWorkError::TooManyFiles);
        }
        *self.pending_erasure() = None;
        Ok(bytes_processed)
    }

    /// If deleted records have waited long enough, returns the offset up to which their erasure copies the tail.
    fn due_erasure(
        &self,
        manifest: &Manifest,
        log_start: Offset,
        policy: &CompactionPolicy,
    ) -> Option<Offset> {
        let deleted_end = manifest.clean_end().max(log_start);
        let tail_start = manifest.end().max(log_start);
        let stable_end = self.progress().last_stable_offset;
        // The replicas delete the earlier segments by themselves.
        let mut segments = self.log().segments();
        segments.drain(..segments.iter().rposition(|segment| segment.base_offset <= tail_start).unwrap_or(0));
        let in_tail =
            Some(segments.first()?.base_offset).filter(|base| *base < deleted_end && tail_start < stable_end);
        let in_file = manifest.trimmed_file(log_start).map(|file| file.start);

        let mut pending = self.pending_erasure();
        let oldest = in_tail.into_iter().chain(in_file).min();
        pending.take_if(|pending| oldest.is_none_or(|oldest| oldest >= pending.end));
        oldest?;
        let since = pending.get_or_insert(PendingErasure { since: Instant::now(), end: deleted_end }).since;
        // Half of the lag, because a record may first wait behind older ones, which then go without an erasure.
        if since.elapsed() < ERASURE_LAG_MAX.min(Duration::from_millis(policy.max_lag_ms)) / 2 {
            return None;
        }
        if in_tail.is_none() {
            return Some(tail_start);
        }
        // The segment can end later on another replica, by less than the size of a segment.
        let mut margin_bytes = 0;
        for segment in &segments[1..] {
            if margin_bytes >= self.log().segment_bytes() {
                return Some(segment.base_offset.min(stable_end));
            }
            margin_bytes += segment.size_bytes;
        }
        Some(stable_end)
    }

    fn pending_erasure(&self) -> MutexGuard<'_, Option<PendingErasure>> {
        self.group().archive_work.pending_erasure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Distinguishes an interruption of a pass from a failure. After a failure, a damaged file is fetched again.
    fn pass_error(&self, turn: &ManifestTurn, error: ArchiveWorkError) -> ArchiveWorkError {
        let log_start = self.progress().log_start_offset;
        let is_trimmed =
            matches!(error, ArchiveWorkError::Archive(ArchiveError::Missing { end, .. }) if end <= log_start);
        if is_trimmed || self.group().leading() != Some(turn.term) {
            return ArchiveWorkError::Interrupted;
        }
        self.group().request_archive_sync();
        error
    }

    /// Runs the pass that is due, and further ones if it is only [a part](Pass::is_partial).
    async fn run_passes(
        &self,
        turn: &ManifestTurn,
        policy: &CompactionPolicy,
        limits: &CompactionLimits,
    ) -> Result<Option<Compacted>, ArchiveWorkError> {
        let partition = self.clone();
        let policy = *policy;
        let cleanable = self.group().blocking().run(move || partition.cleanable(&policy)).await?;
        let mut bytes_processed = None;
        while let Some(pass) = Pass::plan(&self.manifest(), &cleanable, &policy, limits) {
            if !self.group().archive_work.leases.begin_pass(cleanable.end) {
                return Err(ArchiveWorkError::Interrupted);
            }
            let (pass, bytes) = run_pass(self.group(), turn, pass).await?;
            *bytes_processed.get_or_insert(0) += bytes;
            if !pass.is_partial() {
                break;
            }
        }
        let archive_bytes = self.manifest().size_bytes();
        Ok(bytes_processed.map(|bytes_processed| Compacted { bytes_processed, archive_bytes }))
    }

    /// The records that a pass may cover now. Blocks.
    fn cleanable(&self, policy: &CompactionPolicy) -> Result<Cleanable, ReadError> {
        let group = self.group();
        let (manifest, log_start) = group.applied_archive();
        let append_time = group.peers().append_time();
        let mut end = self.progress().last_stable_offset.min(group.archive_work.leases.compaction_end());
        let mut oldest_dirty = None;
        let dirty_start = manifest.clean_end().max(log_start);
        if dirty_start < end {
            let stable_end = end;
            let first_younger = |now: Timestamp, age_ms: u64| {
                let time = now.get().saturating_sub_unsigned(age_ms).saturating_add(1);
                self.offset_at_time(Timestamp::new(time)).map(|found| found.unwrap_or(stable_end))
            };
            // As in Kafka, complete segments are cleanable. So are records whose segment Kafka would have completed.
            let complete_end = self.log().segments().last().map_or(log_start, |active| active.base_offset);
            oldest_dirty = self.append_time_at(dirty_start)?;
            let inactive_end =
                first_younger(append_time, policy.cleanable_age_ms(oldest_dirty, append_time))?;
            end = end.min(complete_end.max(inactive_end));
            if policy.min_lag_ms > 0 {
                let now = group.peers().retention_time(Duration::from_millis(policy.min_lag_ms));
                end = end.min(first_younger(now, policy.min_lag_ms)?);
            }
        }
        // The archived records of a segment take space until its last record is archived too, so they count as dirty.
        let tail_start = manifest.end().max(log_start);
        let mut segment_starts = self.log().segments().into_iter().map(|segment| segment.base_offset);
        let kept_from = segment_starts.rfind(|start| *start <= tail_start).filter(|_| tail_start < end);
        Ok(Cleanable {
            partition: group.id(),
            log_start,
            end,
            tail_bytes: self.tail_bytes(kept_from.unwrap_or(tail_start)..end),
            oldest_dirty,
            append_time,
            retention_time: group.peers().retention_time(Duration::from_millis(policy.delete_retention_ms)),
        })
    }
}

/// Returns the completed pass, and the bytes that it has read and written.
async fn run_pass(
    group: &Arc<RaftGroup>,
    turn: &ManifestTurn,
    mut pass: Pass,
) -> Result<(Pass, u64), ArchiveWorkError> {
    let progress = PassProgress(group);
    let mut files =
        PassFiles { log: group.log().clone(), transactions: group.applied_transactions().0, new_file: None };
    let mut bytes_processed = 0;
    while group.leading() == Some(turn.term) {
        progress.set(Some(pass.progress()));
        let began = Instant::now();
        let advance = move || {
            let step = pass.advance(&mut files).inspect_err(|error| {
                if matches!(error, ArchiveWorkError::Batch(_)) {
                    tracing::warn!(partition = %files.log.id(), offset = %pass.offset(), "compaction stops at this batch");
                }
            })?;
            if let Step::Change(ManifestChange { file: Some(file), .. }) = &step {
                files.finish(file)?;
            }
            Ok::<_, ArchiveWorkError>((pass, files, step))
        };
        let step;
        (pass, files, step) = group.blocking().run(advance).await?;
        match step {
            Step::Worked { bytes } => {
                bytes_processed += bytes;
                group.peers().archive_budget().spend(bytes, began).await;
            }
            Step::Change(change) => group.change_manifest(turn, change).await?,
            Step::Done => return Ok((pass, bytes_processed)),
        }
    }
    Err(ArchiveWorkError::Interrupted)
}

/// Shows the progress of a pass in the status of its replica, until it is dropped.
struct PassProgress<'a>(&'a RaftGroup);

impl PassProgress<'_> {
    fn set(&self, progress: Option<f64>) {
        *self.0.archive_work.pass_progress.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }
}

impl Drop for PassProgress<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

/// The files of a replica, as a pass reads and writes them.
struct PassFiles {
    log: PartitionLog,
    /// All transactions in the range of the pass had ended in this state.
    transactions: Transactions,
    new_file: Option<NewFile>,
}

impl PassFiles {
    /// Syncs the file that was written, under its final name.
    fn finish(&mut self, file: &FileEntry) -> Result<(), ArchiveWorkError> {
        let unwritten = || FormatError::Io(io::Error::other("the pass has written no file"));
        Ok(self.new_file.take().ok_or_else(unwritten)?.finish(file)?)
    }
}

impl PassIo for PassFiles {
    type Error = ArchiveWorkError;

    fn read_file<T>(
        &mut self,
        file: &FileEntry,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, ArchiveWorkError> {
        Ok(self.log.archive().with_file(file, read)?)
    }

    fn read_tail(
        &mut self,
        mut from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Vec<StoredBatch>, ArchiveWorkError> {
        // A leader has the whole tail from the end of the archive on, so only a trim can have deleted these records.
        loop {
            match self.log.read(from, until, max_bytes) {
                Err(storage::ReadError::Trimmed { tail_start }) => from = tail_start,
                read => {
                    let mut batches = read?;
                    self.transactions.keep_committed(&mut batches);
                    return Ok(batches);
                }
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveWorkError> {
        let new_file = self.new_file.take().map_or_else(|| self.log.archive().new_file(), Ok)?;
        Ok(self.new_file.insert(new_file).write(bytes)?)
    }
}
