//! Writes the segments of an open log. No other code changes them.
//!
//! Entries that are written together are a group. Before a small group reaches the end of the file's allocated blocks,
//! the writer extends the file with zeros and syncs them. Syncing the group then commits no file metadata.

use super::LogInner;
use super::state::Op;
use super::truncate::Cut;
use crate::atomic_file::{AtomicFileKind, write_atomic};
use crate::chain::TAIL_FILE;
use crate::frame::{FRAME_HEADER_BYTES, FrameHeader, FrameKind, Salt, frame_len};
use crate::pool::OLD_DATA_TICKS;
use crate::segment::Segment;
use crate::segment_file::{ShutdownCheckpoint, create_segment, delete_segment, write_index};
use crate::space::Headroom;
use crate::sparse_index::SparseIndex;
use crate::tail_cache::memory_bytes;
use crate::write_buffer::WriteBuffer;
use crate::writer_queue::{Completion, reject_op};
use crate::{AppendDone, AppendError, EndState, Entry, FileError, StopReason, TruncateError};
use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Instant;
use varve_env::disk::{DiskFile, OpenMode};
use varve_types::Index;

/// A larger group does not benefit from writing zeros first.
const SMALL_GROUP_BYTES: u64 = 64 * 1024;
/// Number of zeros by which a file is first extended. It doubles each time, up to [`GROWTH_BYTES_MAX`].
const GROWTH_BYTES_MIN: u64 = 16 * 1024;
const GROWTH_BYTES_MAX: u64 = 1024 * 1024;
/// Unused bytes that a file may have after the entries when its segment is completed, or when the log is idle and the
/// segment has no records. A reused file can be much too long for such a segment, and is then shortened.
const SPARE_BYTES_MAX: u64 = 2 * GROWTH_BYTES_MAX;
/// The end of the zeros is a multiple of this.
const BLOCK_BYTES: u64 = 4096;

/// An append that is being written.
struct PendingAppend {
    op_number: u64,
    entry_count: usize,
    memory_bytes: usize,
    done: Option<AppendDone>,
}

/// Writes the segments of an open log.
pub(crate) struct LogWriter {
    segment: Arc<Segment>,
    /// Opened by the first write, and closed while the log is idle.
    file: Option<Arc<dyn DiskFile>>,
    /// Whether the writer's queue has this log in its list of open files.
    is_listed: bool,
    /// The position of the next frame.
    position: u64,
    /// The end of the allocated blocks. They contain frames, zeros, or data of the file's earlier use.
    allocated_end: u64,
    /// Number of zeros by which the file is extended next.
    growth_bytes: u64,
    /// The file is extended when fewer allocated bytes than this are left after a small group.
    growth_threshold_bytes: u64,
    /// Whether [`LogWriter::grow_ahead`] must extend the file.
    needs_growth: bool,
    /// Entries for the next write.
    collected: Vec<(PendingAppend, Vec<Entry>)>,
    /// Written entries that are not synced yet.
    unsynced: Vec<PendingAppend>,
    /// All entries below this index are written.
    written_below: Index,
    /// Whether the last entry is followed by a marker that confirms it as durable.
    has_marker: bool,
    /// Sparse indexes to save.
    pub(super) unsaved_indexes: Vec<(Arc<Segment>, Arc<SparseIndex>)>,
    /// Segments to delete, oldest first. One that cannot be deleted delays newer ones, so that no gap arises.
    deleted_segments: VecDeque<Arc<Segment>>,
    /// Whether the next cleanup deletes them. After a failure, they wait for the next deletion or until the log is
    /// idle.
    must_delete: bool,
    buffer: WriteBuffer,
    /// Whether the log was closed. The partition may have been opened again since, with another writer.
    closed: bool,
    /// The error that prevented the write of entries, or of the checkpoint of a clean shutdown. Closing the log returns
    /// it.
    close_error: Option<FileError>,
}

impl LogWriter {
    pub(crate) fn new(segment: Arc<Segment>, position: u64, allocated_end: u64) -> Self {
        Self {
            segment,
            file: None,
            is_listed: false,
            position,
            allocated_end,
            growth_bytes: GROWTH_BYTES_MIN,
            growth_threshold_bytes: 0,
            needs_growth: false,
            collected: Vec::new(),
            unsynced: Vec::new(),
            written_below: Index::new(0),
            has_marker: false,
            unsaved_indexes: Vec::new(),
            deleted_segments: VecDeque::new(),
            must_delete: false,
            buffer: WriteBuffer::default(),
            closed: false,
            close_error: None,
        }
    }

    pub(crate) fn take_close_error(&mut self) -> Option<FileError> {
        self.close_error.take()
    }

    /// Marks the open file as listed by the writer's queue. Returns false if no file is open, or if it was marked
    /// before.
    pub(crate) fn mark_listed(&mut self) -> bool {
        if self.file.is_none() || self.is_listed {
            return false;
        }
        self.is_listed = true;
        true
    }

    /// Closes the file until the next write, because the queue has removed this log from its list.
    pub(crate) fn release_file(&mut self) {
        // A sync through a new handle may not report the error of an earlier write.
        debug_assert!(self.unsynced.is_empty(), "the file has unsynced entries");
        self.is_listed = false;
        self.file = None;
    }

    /// Executes operations. Appended entries are written together, and [`LogWriter::sync`] makes them durable.
    pub(crate) fn write(&mut self, log: &LogInner, ops: Vec<(u64, Op)>, completed: &mut Vec<Completion>) {
        for (op_number, op) in ops {
            if let Some(reason) = self.rejection(log, &op) {
                reject_op(op_number, op, &reason, completed);
            } else if let Err(error) = self.execute(log, op_number, op, completed) {
                self.fail(log, error, completed);
            }
        }
        if let Err(error) = self.flush(log) {
            self.fail(log, error, completed);
        }
    }

    /// Syncs the written entries.
    pub(crate) fn sync(&mut self, log: &LogInner, completed: &mut Vec<Completion>) {
        if let Err(error) = self.sync_now(log, completed) {
            self.fail(log, error, completed);
        }
    }

    /// Saves indexes and deletes segments. No acknowledgement depends on that.
    pub(crate) fn cleanup(&mut self, log: &LogInner) {
        for (segment, index) in std::mem::take(&mut self.unsaved_indexes) {
            if let Err(error) = save_index(log, &segment, &index) {
                tracing::warn!(%error, "cannot save an index: it will be rebuilt when it is needed");
            }
        }
        if std::mem::take(&mut self.must_delete)
            && let Err(error) = self.delete_segments(log)
        {
            tracing::warn!(%error, "cannot delete a segment: retrying later");
        }
    }

    /// Extends the file with zeros if the next small groups need it. Must be called after the last group was
    /// acknowledged: syncing the zeros can take many times as long as syncing a small group. The next group waits here
    /// meanwhile, but not on the other replicas, which extend their files at other entries. Returns false if there was
    /// nothing to do.
    pub(crate) fn grow_ahead(&mut self, log: &LogInner, completed: &mut Vec<Completion>) -> bool {
        if !self.needs_growth || self.closed {
            return false;
        }
        let Some(file) = self.file.clone() else { return false };
        self.needs_growth = false;
        let zeros = self.zeros_after(self.allocated_end, log.segment_bytes());
        if zeros == 0 || !log.shared.space.fits(zeros as u64, Headroom::Whole) {
            return false;
        }
        let written = file.write_all_at(&mut WriteBuffer::default().slices(zeros), self.allocated_end);
        match written.and_then(|()| file.sync_data()) {
            Ok(()) => {
                self.allocated_end += zeros as u64;
                self.plan_growth(log, zeros as u64);
            }
            Err(error) => {
                let error = FileError::new("extend", &self.segment.path, error);
                self.fail(log, error, completed);
            }
        }
        true
    }

    /// Deletes segments in order, so that neither a crash nor a failure leaves a gap.
    fn delete_segments(&mut self, log: &LogInner) -> Result<(), FileError> {
        while let Some(segment) = self.deleted_segments.front() {
            delete_segment(&log.shared, segment)?;
            self.deleted_segments.pop_front();
        }
        Ok(())
    }

    /// Why an operation must not be executed, if the log has failed or was closed. Closing is always possible.
    fn rejection(&self, log: &LogInner, op: &Op) -> Option<StopReason> {
        if matches!(op, Op::Close | Op::CloseWithoutCheckpoint) {
            return None;
        }
        let failed = log.lock().failed();
        if failed.is_none() && self.closed { Some(StopReason::Closed) } else { failed }
    }

    /// Executes one operation. Appended entries are only collected.
    fn execute(
        &mut self,
        log: &LogInner,
        op_number: u64,
        op: Op,
        completed: &mut Vec<Completion>,
    ) -> Result<(), FileError> {
        match op {
            Op::Append { entries, position, done } => {
                debug_assert_eq!(position, self.end_of_collected(), "readers expect the entries elsewhere");
                let memory_bytes = entries.iter().map(memory_bytes).sum();
                let pending = PendingAppend { op_number, entry_count: entries.len(), memory_bytes, done };
                self.collected.push((pending, entries));
            }
            Op::Roll { segment, state } => self.roll(log, &segment, &state, completed)?,
            Op::Truncate { last_kept, done } => {
                let result = self.truncate(log, || log.plan_truncation(last_kept), completed);
                log.lock().truncating = false;
                completed.push(Completion::truncation(op_number, done, result));
            }
            Op::Reset { state, done } => {
                let result = self.truncate(log, || Ok(Some(Cut::reset(state))), completed);
                log.lock().truncating = false;
                completed.push(Completion::truncation(op_number, done, result));
            }
            Op::DeleteSegments { segments } => self.schedule_delete(segments),
            Op::SaveIndex { segment, index } => self.unsaved_indexes.push((segment, index)),
            Op::Idle => self.go_idle(log, completed)?,
            Op::EraseOldData => self.erase_old_data(log)?,
            Op::Close => {
                self.close(log, completed)?;
                self.file = None;
                self.closed = true;
            }
            Op::CloseWithoutCheckpoint => {
                self.flush_and_sync(log, completed)?;
                self.file = None;
                self.closed = true;
            }
        }
        Ok(())
    }

    /// Makes all entries durable, and then continues the log at the cut that `plan` returns. A failed write stops the
    /// log.
    fn truncate(
        &mut self,
        log: &LogInner,
        plan: impl FnOnce() -> Result<Option<Cut>, TruncateError>,
        completed: &mut Vec<Completion>,
    ) -> Result<(), TruncateError> {
        if let Err(error) = self.flush_and_sync(log, completed) {
            return Err(TruncateError::Stopped(self.fail(log, error, completed)));
        }
        let Some(cut) = plan()? else { return Ok(()) };
        self.replace(log, cut).map_err(|error| TruncateError::Stopped(self.fail(log, error, completed)))
    }

    /// The position after the collected entries.
    fn end_of_collected(&self) -> u64 {
        let entries = self.collected.iter().flat_map(|(_, entries)| entries);
        self.position + entries.map(|entry| frame_len(entry.body.len())).sum::<u64>()
    }

    fn flush_and_sync(&mut self, log: &LogInner, completed: &mut Vec<Completion>) -> Result<(), FileError> {
        self.flush(log)?;
        self.sync_now(log, completed)
    }

    /// Writes the collected entries with one call.
    fn flush(&mut self, log: &LogInner) -> Result<(), FileError> {
        let Some(last) = self.collected.iter().rev().find_map(|(_, entries)| entries.last()) else {
            // There may be appends without entries, which wait until all earlier entries are durable.
            self.unsynced.extend(self.collected.drain(..).map(|(pending, _)| pending));
            return Ok(());
        };
        let written_below = last.log_id.index.next();
        let file = self.file(log)?;
        let salt = self.segment.salt().expect("a damaged segment is not written to");
        let durable_below = log.lock().durable_below;
        self.buffer.clear();
        for entry in self.collected.iter().flat_map(|(_, entries)| entries) {
            self.buffer.push(entry, durable_below, salt);
        }
        let len_bytes = self.buffer.len_bytes();
        let end = self.position + len_bytes;
        let is_small = len_bytes < SMALL_GROUP_BYTES;
        let mut zeros = 0;
        if is_small && end > self.allocated_end {
            zeros = self.zeros_after(end, log.segment_bytes());
            // Do not use the last free space for zeros.
            if !log.shared.space.fits(zeros as u64, Headroom::Whole) {
                zeros = 0;
            }
        }
        let written = file.write_all_at(&mut self.buffer.slices(zeros), self.position);
        self.buffer.clear();
        written.map_err(|e| FileError::new("write", &self.segment.path, e))?;
        if zeros > 0 {
            self.plan_growth(log, zeros as u64);
        }
        self.position = end;
        self.allocated_end = self.allocated_end.max(end + zeros as u64);
        self.needs_growth = is_small && self.allocated_end - end < self.growth_threshold_bytes;
        self.written_below = written_below;
        self.has_marker = false;
        self.unsynced.extend(self.collected.drain(..).map(|(pending, _)| pending));
        Ok(())
    }

    /// Records that zeros were written, and plans when to write the next ones. The threshold is random, so that the
    /// replicas, which write the same entries, extend their files at different ones.
    fn plan_growth(&mut self, log: &LogInner, zeros: u64) {
        log.shared.space.add_accepted(zeros);
        log.shared.space.add_written(zeros);
        self.growth_bytes = (self.growth_bytes * 2).min(GROWTH_BYTES_MAX);
        self.growth_threshold_bytes = zeros / 8 + log.shared.entropy.below(zeros / 2);
    }

    /// The number of zeros with which to extend the file from `end`.
    fn zeros_after(&self, end: u64, segment_bytes: u64) -> usize {
        let until = (end + self.growth_bytes).next_multiple_of(BLOCK_BYTES).min(segment_bytes.max(end));
        usize::try_from(until - end).expect("growth is bounded")
    }

    /// Syncs the written entries and completes their appends.
    fn sync_now(&mut self, log: &LogInner, completed: &mut Vec<Completion>) -> Result<(), FileError> {
        if self.unsynced.is_empty() {
            return Ok(());
        }
        let entry_count: usize = self.unsynced.iter().map(|pending| pending.entry_count).sum();
        if entry_count > 0 {
            let file = self.file(log)?;
            let since = Instant::now();
            file.sync_data().map_err(|e| FileError::new("sync", &self.segment.path, e))?;
            log.shared.sync_duration.record(since.elapsed().as_secs_f64(), &[]);
            log.shared.sync_entries.record(entry_count as f64, &[]);
        }
        let mut state = log.lock();
        state.durable_below = state.durable_below.max(self.written_below);
        for pending in &self.unsynced {
            state.queued_entries -= pending.entry_count;
            state.queued_bytes -= pending.memory_bytes;
            log.shared.space.add_written(pending.memory_bytes as u64);
        }
        let durable_below = state.durable_below;
        // If the owner reports no commits, durable entries count as committed.
        let committed_below = state.committed.map_or(durable_below, Index::next);
        state.cache.evict(committed_below, durable_below);
        drop(state);
        for pending in self.unsynced.drain(..) {
            if let Some(done) = pending.done {
                completed.push(Completion::append(pending.op_number, done, Ok(())));
            }
        }
        Ok(())
    }

    fn roll(
        &mut self,
        log: &LogInner,
        segment: &Arc<Segment>,
        state: &EndState,
        completed: &mut Vec<Completion>,
    ) -> Result<(), FileError> {
        // Recovery relies on all segments but the last being completely durable.
        self.flush_and_sync(log, completed)?;
        self.return_spare_blocks(log)?;
        let previous = Arc::clone(&self.segment);
        self.continue_in(log, segment, state)?;
        let mut log_state = log.lock();
        let slot = log_state.segments.find_mut(previous.sequence);
        if let Some(index) = slot.and_then(|slot| slot.sparse_index.clone()) {
            self.unsaved_indexes.push((previous, index));
        }
        if let Some(slot) = log_state.segments.find_mut(segment.sequence) {
            slot.checkpoint = None;
        }
        Ok(())
    }

    /// Creates a segment and continues in it.
    pub(super) fn continue_in(
        &mut self,
        log: &LogInner,
        segment: &Arc<Segment>,
        state: &EndState,
    ) -> Result<(), FileError> {
        self.erase_old_data(log)?;
        let header = segment.header.as_ref().expect("a planned segment has a header");
        let (file, len_bytes) =
            create_segment(&log.shared, &segment.path, header, state, log.segment_bytes())?;
        log.shared.files.insert(segment.key(), Arc::clone(&file));
        self.segment = Arc::clone(segment);
        self.file = Some(file);
        self.position = header.first_position;
        self.allocated_end = len_bytes;
        self.growth_bytes = GROWTH_BYTES_MIN;
        self.growth_threshold_bytes = 0;
        self.needs_growth = false;
        // A truncation may have removed earlier entries.
        self.written_below = Index::new(0);
        self.has_marker = false;
        log.lock().old_data_ticks = self.old_data_ticks();
        Ok(())
    }

    /// The value of [`LogState::old_data_ticks`](super::LogState::old_data_ticks) for a file that this writer has just
    /// begun to use. It has no old data if at most a marker follows the entries.
    pub(super) fn old_data_ticks(&self) -> Option<u64> {
        (self.allocated_end > self.position + FRAME_HEADER_BYTES as u64).then_some(OLD_DATA_TICKS)
    }

    /// Removes the allocated blocks after the last entry if they may contain the records of a deleted segment.
    fn erase_old_data(&mut self, log: &LogInner) -> Result<(), FileError> {
        let has_old_data = log.lock().old_data_ticks.take().is_some();
        if has_old_data { self.shorten_file(log) } else { Ok(()) }
    }

    /// Removes the allocated blocks after the last entry if they exceed [`SPARE_BYTES_MAX`].
    fn return_spare_blocks(&mut self, log: &LogInner) -> Result<(), FileError> {
        if self.allocated_end > self.position + SPARE_BYTES_MAX {
            self.shorten_file(log)?;
        }
        Ok(())
    }

    /// Removes the allocated blocks after the last entry.
    fn shorten_file(&mut self, log: &LogInner) -> Result<(), FileError> {
        let marker_bytes = if self.has_marker { FRAME_HEADER_BYTES as u64 } else { 0 };
        let end = self.position + marker_bytes;
        self.file(log)?.set_len(end).map_err(|e| FileError::new("shorten", &self.segment.path, e))?;
        self.allocated_end = end;
        Ok(())
    }

    pub(super) fn schedule_delete(&mut self, segments: Vec<Arc<Segment>>) {
        self.must_delete |= !segments.is_empty();
        self.deleted_segments.extend(segments);
    }

    /// Writes a marker that all entries are durable, so that later damage at the end is detected, and closes the file.
    fn go_idle(&mut self, log: &LogInner, completed: &mut Vec<Completion>) -> Result<(), FileError> {
        self.flush_and_sync(log, completed)?;
        self.write_marker(log)?;
        // After retention has deleted all records, there may be no new ones for long.
        if !log.lock().last_has_records() {
            self.return_spare_blocks(log)?;
        }
        self.file = None;
        // A node can have thousands of idle logs.
        self.buffer = WriteBuffer::default();
        self.collected.shrink_to_fit();
        self.unsynced.shrink_to_fit();
        self.must_delete = true;
        Ok(())
    }

    /// Writes a marker after the last entry, without a sync. The next entry overwrites it.
    fn write_marker(&mut self, log: &LogInner) -> Result<(), FileError> {
        let Ok(header) = &self.segment.header else { return Ok(()) };
        if self.has_marker || self.position == header.first_position {
            return Ok(());
        }
        let salt = Salt::new(header.incarnation);
        let frame = {
            let state = log.lock();
            FrameHeader {
                kind: FrameKind::Marker,
                body_len: 0,
                body_crc: salt.body_crc(&[]),
                record_count: 0,
                term: state.end_state.last.unwrap_or_default().term,
                index: state.durable_below,
                append_time: state.end_state.last_append_time,
                base_offset: state.end_state.next_offset,
                durable_below: state.durable_below,
            }
        };
        let file = self.file(log)?;
        let written = file.write_all_at(&mut [IoSlice::new(&frame.encode(salt))], self.position);
        written.map_err(|e| FileError::new("write", &self.segment.path, e))?;
        self.has_marker = true;
        self.allocated_end = self.allocated_end.max(self.position + FRAME_HEADER_BYTES as u64);
        Ok(())
    }

    /// Writes and syncs all entries, and marks the log as cleanly shut down.
    fn close(&mut self, log: &LogInner, completed: &mut Vec<Completion>) -> Result<(), FileError> {
        {
            let state = log.lock();
            // After a failure, the state in memory contains entries that may be missing on disk: the next start must
            // recover as after a crash.
            if self.closed || state.failed().is_some() {
                return Ok(());
            }
        }
        self.flush_and_sync(log, completed)?;
        self.write_marker(log)?;
        self.close_error = self.save_checkpoint(log).err();
        Ok(())
    }

    /// Saves the checkpoint of a clean shutdown, so that the next start only reads the end of the log.
    fn save_checkpoint(&mut self, log: &LogInner) -> Result<(), FileError> {
        let (state, sparse_index) = {
            let log_state = log.lock();
            (log_state.end_state.clone(), log_state.sparse_index.clone())
        };
        let Ok(header) = self.segment.header else { return Ok(()) };
        let file = self.file(log)?;
        // Remove the zeros, which the next start would have to search.
        self.shorten_file(log)?;
        file.sync_data().map_err(|e| FileError::new("sync", &self.segment.path, e))?;
        let checkpoint = ShutdownCheckpoint {
            sequence: header.sequence,
            incarnation: header.incarnation,
            position: self.position,
            sparse_index,
            state,
        };
        let path = log.dir.join(TAIL_FILE);
        write_atomic(&*log.shared.disk, &path, AtomicFileKind::Tail, &checkpoint.encode())?;
        self.must_delete = true;
        self.cleanup(log);
        Ok(())
    }

    fn file(&mut self, log: &LogInner) -> Result<Arc<dyn DiskFile>, FileError> {
        if let Some(file) = &self.file {
            return Ok(Arc::clone(file));
        }
        let file = log.shared.disk.open(&self.segment.path, OpenMode::Write);
        let file = file.map_err(|e| FileError::new("open", &self.segment.path, e))?;
        self.file = Some(Arc::clone(&file));
        Ok(file)
    }

    /// Stops the log after a write or a sync has failed, and completes the pending appends with the reason. The content
    /// of the disk is unknown until the log is opened again.
    fn fail(&mut self, log: &LogInner, error: FileError, completed: &mut Vec<Completion>) -> StopReason {
        let reason = log.shared.fail(&error);
        self.close_error = Some(error);
        {
            let mut state = log.lock();
            state.stopped = Some(reason.clone());
            state.truncating = false;
            log.shared.space.add_written(state.queued_bytes as u64);
            state.queued_bytes = 0;
            state.queued_entries = 0;
        }
        let unsynced = self.unsynced.drain(..).chain(self.collected.drain(..).map(|(pending, _)| pending));
        for pending in unsynced {
            let error = AppendError::Stopped(reason.clone());
            completed
                .extend(pending.done.map(|done| Completion::append(pending.op_number, done, Err(error))));
        }
        self.file = None;
        reason
    }
}

fn save_index(log: &LogInner, segment: &Segment, index: &Arc<SparseIndex>) -> Result<(), FileError> {
    if segment.is_dropped() {
        return Ok(());
    }
    write_index(&log.shared, segment, index)?;
    log.shared.indexes.insert(segment.key(), Arc::clone(index));
    // It can be loaded from its file now.
    if let Some(slot) = log.lock().segments.find_mut(segment.sequence) {
        slot.sparse_index = None;
    }
    Ok(())
}
