//! Truncation and reset: a new segment supersedes the removed entries.

use super::LogInner;
use super::state::{LogState, PreviousSegment, new_slot};
use super::writer::LogWriter;
use crate::frame::Salt;
use crate::scan::{ReplayStart, ScanError, read_header, replay};
use crate::segment::{Segment, Slot};
use crate::segment_file::{load_index, open_for_reading, read_checkpoint};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::sparse_index::SparseIndex;
use crate::window::Window;
use crate::{EndState, FileError, TruncateError};
use std::sync::Arc;
use varve_env::disk::DiskFile;
use varve_types::{Index, Timestamp};

/// The point at which the log continues in a new segment.
pub(super) struct Cut {
    /// The index of the first entry in the new segment.
    from: Index,
    /// The state with which the log continues.
    state: EndState,
    /// The segment that will precede the new one. Its file may already be deleted.
    previous: Option<PreviousSegment>,
    /// The same segment, if its file exists.
    kept: Option<KeptSegment>,
    /// The value of [`SegmentHeader::reset`] for the new segment.
    reset: bool,
}

/// The last segment that a truncation keeps. Some of its entries may be removed.
struct KeptSegment {
    segment: Arc<Segment>,
    /// The position after the last entry that is kept.
    end: u64,
    /// The sparse index up to there.
    sparse_index: Arc<SparseIndex>,
}

impl LogInner {
    /// The cut that removes all entries after `last_kept`. `None` if there are none. All earlier operations must be on
    /// disk.
    pub(super) fn plan_truncation(&self, last_kept: Option<Index>) -> Result<Option<Cut>, TruncateError> {
        let Some(from) = self.lock().first_removed(last_kept)? else { return Ok(None) };
        let cut = find_cut(self, from);
        if let Err(TruncateError::Damaged(damage)) = &cut {
            self.report_damage(damage);
        }
        cut.map(Some)
    }
}

impl LogState {
    /// The first entry that a truncation removes; `None` if it removes nothing.
    fn first_removed(&self, last_kept: Option<Index>) -> Result<Option<Index>, TruncateError> {
        let first = self.first_index();
        let next = self.next_index();
        let from = last_kept.map_or(first, Index::next);
        if let Some(committed) = self.committed.filter(|committed| from <= *committed) {
            return Err(TruncateError::Committed { last_kept, committed });
        }
        // A log whose first entries were deleted cannot be truncated completely.
        let first_header = self.segments.first().segment.header;
        let is_complete = first_header.is_ok_and(|header| header.previous_entry.is_none());
        if from < first || from > next || (last_kept.is_none() && !is_complete) {
            return Err(TruncateError::OutOfRange { last_kept, first, next });
        }
        Ok((from < next).then_some(from))
    }
}

impl LogWriter {
    /// Creates the segment after a cut, and removes those that it supersedes. The change takes effect when the segment
    /// gets its name: until that is durable, a restart finds the old entries.
    pub(super) fn replace(&mut self, log: &LogInner, cut: Cut) -> Result<(), FileError> {
        let Cut { from: next_index, state: end_state, previous, kept, reset } = cut;
        let header = SegmentHeader { reset, ..log.lock().next_header(log, previous, &end_state, next_index) };
        let segment = Arc::new(Segment::new(&log.dir, header));
        self.continue_in(log, &segment, &end_state)?;
        // A reset also removes earlier entries.
        let removed_from = if header.reset { Index::new(0) } else { next_index };
        let mut state = log.lock();
        let superseded = state.segments.take_from(removed_from);
        let superseded: Vec<_> = superseded.into_iter().map(|slot| slot.segment).collect();
        // The kept segment may have been trimmed meanwhile.
        if let Some(kept) = &kept
            && let Some(slot) = state.segments.find_mut(kept.segment.sequence)
        {
            slot.end = kept.end;
            slot.next_index = next_index;
            slot.sparse_index = Some(Arc::clone(&kept.sparse_index));
        }
        state.segments.push(new_slot(&segment, &header));
        state.sparse_index = SparseIndex::default();
        state.cache.truncate(removed_from);
        // The second case: an import is removed.
        if header.reset || header.base_offset < state.tail_start {
            state.tail_start = header.base_offset;
        }
        state.end_state = end_state;
        state.durable_below = next_index;
        // Failed deletions are retried when the log becomes idle.
        state.idle = false;
        drop(state);
        superseded.iter().for_each(|segment| segment.mark_dropped());
        if let Some(kept) = kept {
            log.shared.indexes.remove(kept.segment.key());
            self.unsaved_indexes.push((kept.segment, kept.sparse_index));
        }
        self.schedule_delete(superseded);
        Ok(())
    }
}

impl Cut {
    /// The cut that removes all entries, and continues with `state`.
    pub(super) fn reset(state: EndState) -> Self {
        Self { from: state.next_index(), state, previous: None, kept: None, reset: true }
    }

    /// A cut after the last entry of `kept`, whose create times are at most `max_create_time`.
    fn after(kept: KeptSegment, from: Index, max_create_time: Option<Timestamp>, state: EndState) -> Self {
        let sequence = kept.segment.sequence;
        let end = kept.end;
        let previous = Some(PreviousSegment { sequence, end, max_create_time });
        Self { from, state, previous, kept: Some(kept), reset: false }
    }
}

/// Finds the segment to cut for a truncation whose first removed entry is `from`, and computes the state before `from`.
fn find_cut(log: &LogInner, from: Index) -> Result<Cut, TruncateError> {
    let segments = {
        let state = log.lock();
        let mut segments = state.segments.clone();
        // The slot of the last segment has no index.
        segments.last_mut().sparse_index = Some(Arc::new(state.sparse_index.clone()));
        segments
    };
    let place = segments.place_of_index(from).unwrap_or(0);
    let slot = &segments.all()[place];
    let header = slot.segment.header.map_err(|reason| damaged(slot, 0, slot.segment.first_index, reason))?;
    if from > header.first_index {
        let (state, kept) = replay_until(log, slot, &header, from)?;
        let max_create_time = kept.sparse_index.max_create_time();
        return Ok(Cut::after(kept, from, max_create_time, state));
    }
    // The segment is removed completely. Its checkpoint is the new state.
    let state = state_at_start(log, slot, &header)?;
    let Some(before) = place.checked_sub(1) else {
        // The log no longer contains the previous segment, but its file may still exist. The new segment refers to it,
        // because the next start would otherwise find the file and report a missing segment.
        return Ok(Cut {
            from,
            state,
            previous: PreviousSegment::of(&header),
            kept: None,
            reset: header.reset,
        });
    };
    let slot = &segments.all()[before];
    let sparse_index = load_index(&log.shared, slot)?.index;
    let kept = KeptSegment { segment: Arc::clone(&slot.segment), end: slot.end, sparse_index };
    Ok(Cut::after(kept, from, segments.max_create_time(before), state))
}

/// The state before the first entry of a segment, from its checkpoint.
fn state_at_start(log: &LogInner, slot: &Slot, header: &SegmentHeader) -> Result<EndState, TruncateError> {
    let file = open_for_reading(&log.shared, &slot.segment)?;
    let state = read_checkpoint(&*file, header).map_err(|e| FileError::new("read", &slot.segment.path, e))?;
    state.map_err(|reason| damaged(slot, SEGMENT_HEADER_BYTES as u64, header.first_index, reason))
}

/// Replays the entries of a segment that are before `from`.
fn replay_until(
    log: &LogInner,
    slot: &Slot,
    header: &SegmentHeader,
    from: Index,
) -> Result<(EndState, KeptSegment), TruncateError> {
    let state = state_at_start(log, slot, header)?;
    let file = open_for_reading(&log.shared, &slot.segment)?;
    // The entries after the cut may be damaged, so the replay must not read them.
    let sparse_index = load_index(&log.shared, slot)?.index;
    let mut window = Window::new(&*file, position_of(&*file, slot, header, &sparse_index, from)?);
    let start = ReplayStart { position: header.first_position, state, sparse_index: SparseIndex::default() };
    let replayed = match replay(&mut window, header, start, from, log.producers_max) {
        Ok(replayed) => replayed,
        Err(ScanError::Io(e)) => return Err(FileError::new("read", &slot.segment.path, e).into()),
        Err(ScanError::Newer(_)) => {
            return Err(damaged(slot, header.first_position, from, "a frame was written by a newer version"));
        }
    };
    if let Some(gap) = replayed.scanned.gaps.first() {
        return Err(damaged(slot, gap.position, gap.first_index, gap.reason));
    }
    let next_index = replayed.state.next_index();
    let end = replayed.scanned.end;
    if next_index != from {
        return Err(damaged(slot, end, next_index, "entries before the cut are missing"));
    }
    let sparse_index = Arc::new(replayed.sparse_index);
    Ok((replayed.state, KeptSegment { segment: Arc::clone(&slot.segment), end, sparse_index }))
}

/// The position of entry `from`, found by the headers of the entries between the last indexed one and this one.
fn position_of(
    file: &dyn DiskFile,
    slot: &Slot,
    header: &SegmentHeader,
    sparse_index: &SparseIndex,
    from: Index,
) -> Result<u64, TruncateError> {
    let salt = Salt::new(header.incarnation);
    let mut window = Window::new(file, slot.end);
    let indexed = sparse_index.before_index(from);
    let mut position = indexed.map_or(header.first_position, |point| point.position);
    while position < slot.end {
        let frame = read_header(&mut window, salt, position);
        match frame.map_err(|e| FileError::new("read", &slot.segment.path, e))? {
            Ok(frame) if frame.index >= from => break,
            Ok(frame) => position += frame.frame_len(),
            Err(fault) => return Err(damaged(slot, position, from, fault.reason())),
        }
    }
    Ok(position)
}

fn damaged(slot: &Slot, position: u64, first_index: Index, reason: &'static str) -> TruncateError {
    TruncateError::Damaged(slot.damage(position, first_index, reason))
}
