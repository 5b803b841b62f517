//! Runs a pass of compaction on the leader of a partition. `varve-archive` decides what the pass reads and writes.

use crate::raft::{ManifestTurn, RaftGroup};
use crate::{ArchiveWorkError, Partition, ReadError};
use std::io;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_archive::{
    Cleanable, CompactionLimits, CompactionPolicy, FileEntry, FileReader, FormatError, ManifestChange, Pass,
    PassIo, Step,
};
use varve_storage::{self as storage, ArchiveError, NewFile, PartitionLog, StoredBatch, Transactions};
use varve_types::{Offset, Timestamp};

/// The result of a complete pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Bytes that the pass has read and written.
    pub bytes_processed: u64,
    /// Size of the archive after the pass, in bytes.
    pub archive_bytes: u64,
}

impl Partition {
    /// If this replica leads and a pass is due, runs it: moves cleanable records from the tail to the archive, and
    /// removes those that a newer record of their key supersedes. Returns `None` otherwise, while the replicas of the
    /// partition change, during a backup or a branch of it, and while it has files in a store. May be cancelled.
    ///
    /// # Errors
    /// If the pass ends early. Nothing is lost then.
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
            match self.run_passes(&turn, policy, limits).await {
                Err(_) if group.leading() != Some(turn.term) => Err(ArchiveWorkError::Interrupted),
                Err(ArchiveWorkError::Archive(ArchiveError::Missing { end, .. }))
                    if end <= self.progress().log_start_offset =>
                {
                    Err(ArchiveWorkError::Interrupted)
                }
                result => result.inspect_err(|_| group.request_archive_sync()),
            }
        };
        group.in_background(compacting).await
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
        let mut end = self.progress().last_stable_offset;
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
            let inactive_end = first_younger(append_time, policy.segment_ms.min(policy.max_lag_ms))?;
            end = end.min(complete_end.max(inactive_end));
            if policy.min_lag_ms > 0 {
                let now = group.peers().retention_time(Duration::from_millis(policy.min_lag_ms));
                end = end.min(first_younger(now, policy.min_lag_ms)?);
            }
            oldest_dirty = self.append_time_at(dirty_start)?;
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
