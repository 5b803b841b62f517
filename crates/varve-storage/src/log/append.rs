//! Appends entries to a log: checks them, assigns their offsets and positions, and queues them for the writer.

use super::state::{LogState, Op};
use super::{AppendDone, LogInner, PartitionLog};
use crate::frame::frame_len;
use crate::space::Headroom;
use crate::sparse_index::{IndexPoint, NO_CREATE_TIME};
use crate::tail_cache::memory_bytes;
use crate::{AppendError, BODY_BYTES_MAX, Entry, EntryKind};
use varve_archive::FILE_BYTES_MAX;
use varve_types::{Batch, Offset, PartitionId};

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the first record; equal to `next_offset` if there are no records.
    pub first_offset: Offset,
    /// The offset after the last record.
    pub next_offset: Offset,
}

impl PartitionLog {
    /// Appends entries, whose indexes must be contiguous and whose terms must not decrease, and sets their base
    /// offsets. When this returns, [`PartitionLog::entries`] can read them; `done` is called when they are durable.
    /// Does not block and computes no checksums. The caller limits the entries that are not durable yet.
    ///
    /// Entries may use a part of the [reserve](crate::StorageConfig::reserve_bytes). A leader asks
    /// [`PartitionLog::has_room_for_batch`] before it accepts a new batch.
    ///
    /// # Errors
    /// If nothing was appended. `done` is then dropped without a call.
    pub fn append(&self, entries: Vec<Entry>, done: AppendDone) -> Result<Appended, AppendError> {
        let mut state = self.0.lock();
        state.check_writable()?;
        let bytes = entries.iter().map(|entry| frame_len(entry.body.len())).sum();
        if !entries.iter().all(|entry| self.has_room(entry.kind, bytes)) {
            return Err(AppendError::DiskFull);
        }
        let prepared = state.prepare(entries)?;
        let (appended, ops) = state.append(prepared, done, &self.0);
        self.0.enqueue_changes(state, ops);
        Ok(appended)
    }

    /// Whether the disk is full for this log: no more than the reserve is free, and the space for one more file if the
    /// log has an archive.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.0.shared.space.fits(self.archive_room_bytes() + 1, Headroom::Whole)
    }

    /// Whether a leader may accept a batch of this size, after `earlier_bytes` that it has accepted and not appended
    /// yet. The batch may reach into the reserve: a leader only hands over when its disk is full, so it would otherwise
    /// reject large batches and remain the leader.
    #[must_use]
    pub fn has_room_for_batch(&self, bytes: usize, earlier_bytes: usize) -> bool {
        let earlier_bytes = earlier_bytes as u64;
        self.0.shared.space.fits(self.archive_room_bytes() + earlier_bytes + 1, Headroom::Whole)
            && self.has_room(EntryKind::Batch, earlier_bytes + frame_len(bytes))
    }

    /// Whether the marker of a transaction can be appended now. It may use the reserve: while it is missing, committed
    /// reads and compaction cannot advance.
    #[must_use]
    pub fn has_room_for_marker(&self, bytes: usize, earlier_bytes: usize) -> bool {
        self.has_room(EntryKind::Batch, earlier_bytes as u64 + frame_len(bytes))
    }

    /// Whether a file of this size may be copied from a store. Such copies can wait, so they stop long before the disk is
    /// full: 1 GiB before, or a tenth of the disk if that is less.
    #[must_use]
    pub fn has_room_for_copy(&self, size_bytes: u64) -> bool {
        self.0.shared.space.fits_copy(size_bytes.saturating_add(self.archive_room_bytes()))
    }

    /// Whether a command of this size can be appended now.
    #[must_use]
    pub fn has_room_for_command(&self, bytes: usize) -> bool {
        self.has_room(EntryKind::Command, frame_len(bytes))
    }

    /// The space that new records must leave for the next archive file. Compaction writes it before it frees any space.
    fn archive_room_bytes(&self) -> u64 {
        if !self.0.archive.exists() {
            return 0;
        }
        (self.size_bytes() + self.0.archive.size_bytes()).min(FILE_BYTES_MAX)
    }

    /// Whether entries of this kind may use `bytes` of the disk.
    fn has_room(&self, kind: EntryKind, bytes: u64) -> bool {
        let space = &self.0.shared.space;
        match kind {
            EntryKind::Batch => space.fits(bytes, Headroom::Half),
            EntryKind::Command if self.0.id != PartitionId::CONTROLLER => {
                space.fits(bytes, Headroom::Quarter)
            }
            // A start, an election, a trim, a compaction and a change of the retention need these. A log has only one
            // import.
            EntryKind::Command
            | EntryKind::Blank
            | EntryKind::Membership
            | EntryKind::Trim
            | EntryKind::Archive
            | EntryKind::Import => true,
        }
    }
}

impl LogState {
    /// Checks whether the log accepts appends now.
    pub(super) fn check_writable(&self) -> Result<(), AppendError> {
        if let Some(reason) = &self.stopped {
            return Err(AppendError::Stopped(reason.clone()));
        }
        if self.truncating {
            return Err(AppendError::Truncating);
        }
        Ok(())
    }

    /// Checks that the entries follow the last one, and returns them with their base offsets and parsed batches.
    /// Changes nothing.
    fn prepare(&self, entries: Vec<Entry>) -> Result<Vec<(Entry, Option<Batch>)>, AppendError> {
        let mut next_index = self.next_index();
        let mut next_offset = self.end_state.next_offset;
        let mut last_term = self.end_state.last.map(|last| last.term).unwrap_or_default();
        let mut prepared = Vec::with_capacity(entries.len());
        for entry in entries {
            let index = entry.log_id.index;
            let term = entry.log_id.term;
            if index != next_index {
                return Err(AppendError::NotContiguous { expected: next_index, found: index });
            }
            if term < last_term {
                return Err(AppendError::TermDecreased { index, last: last_term, found: term });
            }
            let (entry, batch) = prepare_entry(entry, next_offset)?;
            next_offset = entry.next_offset();
            (next_index, last_term) = (index.next(), term);
            prepared.push((entry, batch));
        }
        Ok(prepared)
    }

    /// Adds prepared entries to the log in memory. Returns the operations that write them.
    fn append(
        &mut self,
        prepared: Vec<(Entry, Option<Batch>)>,
        done: AppendDone,
        log: &LogInner,
    ) -> (Appended, Vec<Op>) {
        let segment_bytes = log.segment_bytes();
        let first_offset = self.end_state.next_offset;
        let mut ops = Vec::with_capacity(1);
        let mut position = self.segments.last().end;
        let mut entries = Vec::with_capacity(prepared.len());
        for (entry, batch) in prepared {
            if self.needs_new_segment(&entry, segment_bytes) {
                if !entries.is_empty() {
                    ops.push(Op::Append { entries: std::mem::take(&mut entries), position, done: None });
                }
                ops.push(self.roll(log));
                position = self.segments.last().end;
            }
            if !self.last_has_records() {
                self.first_record_time = entry.append_time;
            }
            self.sparse_index.note(IndexPoint {
                index: entry.log_id.index,
                base_offset: entry.base_offset,
                time_before: self.end_state.last_append_time,
                position: self.segments.last().end,
                max_create_time: batch.as_ref().map_or(NO_CREATE_TIME, Batch::max_timestamp),
            });
            self.segments.last_mut().end += frame_len(entry.body.len());
            if entry.base_offset > self.end_state.next_offset {
                // An import. Its records are in the archive.
                self.tail_start = entry.base_offset;
            }
            self.end_state.apply(&entry, batch.as_ref(), log.producers_max);
            let memory_bytes = memory_bytes(&entry);
            log.shared.space.add_accepted(memory_bytes as u64);
            self.queued_bytes += memory_bytes;
            self.queued_entries += 1;
            self.cache.push(entry.clone());
            entries.push(entry);
        }
        self.has_appended = true;
        self.idle = false;
        ops.push(Op::Append { entries, position, done: Some(done) });
        (Appended { first_offset, next_offset: self.end_state.next_offset }, ops)
    }

    /// Whether the last segment must be completed before this entry. Only batches and commands start a new segment: the
    /// other entries are accepted on a full disk, and must need little space.
    fn needs_new_segment(&self, entry: &Entry, segment_bytes: u64) -> bool {
        if !matches!(entry.kind, EntryKind::Batch | EntryKind::Command) || self.last_is_empty() {
            return false;
        }
        // New records must not keep trimmed or archived ones on the disk. The entries alone decide this, so all replicas
        // complete the segment at the same offset.
        let needed_from = self.end_state.log_start_offset.max(self.end_state.manifest.end());
        let has_obsolete = self.segments.last().segment.base_offset().is_some_and(|base| base < needed_from);
        let end = self.segments.last().end + frame_len(entry.body.len());
        has_obsolete || end > self.last_segment_bytes_max(segment_bytes) || self.is_last_too_old(entry)
    }

    /// Whether retention would keep the first record of the last segment for too long if this entry followed.
    fn is_last_too_old(&self, entry: &Entry) -> bool {
        let span_ms = entry.append_time.get().saturating_sub(self.first_record_time.get());
        let is_too_old = self.retention.segment_age_max_ms().is_some_and(|max_ms| span_ms > max_ms);
        is_too_old && self.last_has_records()
    }

    /// The maximum size of the last segment. At least half of it is for entries: with many producers, the checkpoint
    /// can be larger than `segment_bytes`, and each entry would start a new segment.
    fn last_segment_bytes_max(&self, segment_bytes: u64) -> u64 {
        let header = self.segments.last().segment.header;
        segment_bytes.max(header.map_or(0, |header| header.first_position.saturating_mul(2)))
    }
}

/// Checks a single entry and sets its base offset.
fn prepare_entry(mut entry: Entry, next_offset: Offset) -> Result<(Entry, Option<Batch>), AppendError> {
    let index = entry.log_id.index;
    let malformed = |reason| AppendError::Malformed { index, reason };
    if entry.body.len() > BODY_BYTES_MAX {
        return Err(AppendError::TooLarge { index, found: entry.body.len(), limit: BODY_BYTES_MAX });
    }
    if index.get() == u64::MAX {
        return Err(malformed("its index is the maximum"));
    }
    if entry.kind == EntryKind::Trim && entry.trim_offset().is_none() {
        return Err(malformed("its body is not an offset"));
    }
    if entry.kind == EntryKind::Archive && entry.manifest_change().is_none() {
        return Err(malformed("its body is not a change of the manifest"));
    }
    if entry.kind == EntryKind::Import && entry.archived_log().is_none() {
        return Err(malformed("its body is not an archived log"));
    }
    let base_offset = entry.base_offset_after(next_offset);
    entry.base_offset = base_offset;
    if entry.kind != EntryKind::Batch {
        entry.record_count = 0;
        return Ok((entry, None));
    }
    let batch = Batch::from_trusted(std::mem::take(&mut entry.body));
    let batch = batch.map_err(|_| malformed("its body is not a record batch"))?;
    if batch.check_dense().is_err() {
        return Err(malformed("its batch has gaps between its offsets"));
    }
    entry.record_count = batch.record_count();
    if base_offset.checked_add(u64::from(entry.record_count)).is_none() {
        return Err(malformed("its records would exceed the maximum offset"));
    }
    let batch = if batch.base_offset() == base_offset { batch } else { batch.with_base_offset(base_offset) };
    entry.body = batch.as_bytes().clone();
    Ok((entry, Some(batch)))
}
