//! The state of a log in memory, and the operations of its writer.

use super::LogInner;
use crate::segment::{Segment, SegmentList, Slot};
use crate::segment_file::first_position;
use crate::segment_header::SegmentHeader;
use crate::sparse_index::SparseIndex;
use crate::tail_cache::TailCache;
use crate::{AppendDone, Damage, EndState, Entry, Retention, StopReason, TruncateDone};
use std::sync::Arc;
use varve_env::Entropy;
use varve_types::{Index, Offset, PartitionId, Timestamp};

/// An operation in a writer's queue. All changes of files are made by these operations, in order.
pub(crate) enum Op {
    /// Writes entries after the last one. Readers expect them at `position`.
    Append { entries: Vec<Entry>, position: u64, done: Option<AppendDone> },
    /// Creates the segment, which begins with `state`, and continues in it.
    Roll { segment: Arc<Segment>, state: EndState },
    /// Removes the entries after `last_kept`.
    Truncate { last_kept: Option<Index>, done: TruncateDone },
    /// Removes all entries and continues with `state`.
    Reset { state: EndState, done: TruncateDone },
    /// Deletes segments that no longer belong to the log.
    DeleteSegments { segments: Vec<Arc<Segment>> },
    /// Saves the rebuilt index of a segment.
    SaveIndex { segment: Arc<Segment>, index: Arc<SparseIndex> },
    /// Writes a marker that all entries are durable, and closes the file.
    Idle,
    /// Cuts off what the file of the last segment still contains from its earlier use.
    EraseOldData,
    /// Saves the checkpoint of a clean shutdown, closes the file, and rejects all later operations.
    Close,
    /// Like `Close`, but without the checkpoint, because the log's directory is about to be moved or removed.
    CloseWithoutCheckpoint,
}

impl Op {
    /// Bytes of the entries to write.
    pub(crate) fn body_bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|entry| entry.body.len()).sum(),
            _ => 0,
        }
    }
}

/// The state of a log in memory. Its lock is never held during I/O.
#[derive(Debug)]
pub(crate) struct LogState {
    pub(crate) segments: SegmentList,
    /// The sparse index of the last segment.
    pub(crate) sparse_index: SparseIndex,
    /// The state after the last entry, including queued ones.
    pub(crate) end_state: EndState,
    /// All entries below this index are durable.
    pub(crate) durable_below: Index,
    /// The last committed entry; `None` until the owner reports one.
    pub(crate) committed: Option<Index>,
    /// The first offset that can be read: the start of the first segment, the end of an import, or where the owner has
    /// moved it since the log was opened. Other entries do not move it, because they may not be committed.
    pub(crate) tail_start: Offset,
    pub(crate) next_segment_sequence: u64,
    pub(crate) retention: Retention,
    /// The append time of the first record in the last segment. After a start, the highest append time before that
    /// segment, which is not later.
    pub(crate) first_record_time: Timestamp,
    pub(crate) cache: TailCache,
    pub(crate) queued_bytes: usize,
    pub(crate) queued_entries: usize,
    /// Whether a truncation or a reset is queued.
    pub(crate) truncating: bool,
    pub(crate) stopped: Option<StopReason>,
    /// The first damage that was found.
    pub(crate) damage: Option<Damage>,
    /// Whether entries were appended since the last tick.
    pub(crate) has_appended: bool,
    /// Whether [`Op::Idle`] was queued after the last append, and after the last segment was created.
    pub(crate) idle: bool,
    /// The ticks until [`Op::EraseOldData`] is queued. `None` if the file that is being written has no such data.
    pub(crate) old_data_ticks: Option<u64>,
}

impl LogState {
    /// The index of the next entry.
    pub(crate) fn next_index(&self) -> Index {
        self.end_state.next_index().max(self.segments.last().segment.first_index)
    }

    /// The first entry of the log.
    pub(crate) fn first_index(&self) -> Index {
        self.segments.first().segment.first_index
    }

    /// Why the log has failed, if it has. Only durable entries are served then.
    pub(crate) fn failed(&self) -> Option<StopReason> {
        self.stopped.clone().filter(StopReason::is_failure)
    }

    /// Whether the last segment has no entries, including queued ones.
    pub(crate) fn last_is_empty(&self) -> bool {
        self.next_index() == self.segments.last().segment.first_index
    }

    /// Whether the last segment has records, including queued ones.
    pub(crate) fn last_has_records(&self) -> bool {
        self.segments.last().segment.base_offset() < Some(self.end_state.next_offset)
    }

    /// Whether the last segment has records, and all of them are trimmed.
    pub(crate) fn last_is_trimmed(&self) -> bool {
        self.last_has_records() && self.tail_start >= self.end_state.next_offset
    }

    /// Completes the last segment in memory and adds a new one. Returns the operation that creates its file.
    pub(crate) fn roll(&mut self, log: &LogInner) -> Op {
        let next_index = self.next_index();
        self.idle = false;
        let old = self.segments.last_mut();
        old.next_index = next_index;
        let max_create_time = self.sparse_index.max_create_time();
        old.sparse_index = Some(Arc::new(std::mem::take(&mut self.sparse_index)));
        let previous = PreviousSegment { sequence: old.segment.sequence, end: old.end, max_create_time };
        let state = self.end_state.clone();
        let header = self.next_header(log, Some(previous), &state, next_index);
        let segment = Arc::new(Segment::new(&log.dir, header));
        self.segments.push(Slot { checkpoint: Some(state.clone()), ..new_slot(&segment, &header) });
        Op::Roll { segment, state }
    }

    /// Creates the header of a new segment that begins with `state`.
    pub(crate) fn next_header(
        &mut self,
        log: &LogInner,
        previous: Option<PreviousSegment>,
        state: &EndState,
        first_index: Index,
    ) -> SegmentHeader {
        let sequence = self.next_segment_sequence;
        self.next_segment_sequence += 1;
        new_header(log.id, &*log.shared.entropy, sequence, previous, state, first_index)
    }

    /// Removes the first segments, if all their entries are trimmed, durable, committed and before `end`. Returns them.
    /// This also works during a truncation or a reset: a truncation only changes later entries, and a reset removes all.
    pub(crate) fn take_trimmed(&mut self, end: Index) -> Vec<Arc<Segment>> {
        if self.stopped.is_some() {
            return Vec::new();
        }
        let count = self.trimmed_count(end);
        let segments: Vec<_> = self.segments.take_first(count).into_iter().map(|slot| slot.segment).collect();
        segments.iter().for_each(|segment| segment.mark_dropped());
        segments
    }

    /// The number of segments that [`LogState::take_trimmed`] removes.
    pub(crate) fn trimmed_count(&self, end: Index) -> usize {
        let Some(committed) = self.committed else { return 0 };
        let end = end.min(committed.next()).min(self.durable_below);
        self.segments.count_before(self.tail_start, end)
    }

    /// The offset up to which retention deletes records: the start of the first segment that is kept. `None` if there
    /// is nothing to delete. By size, a segment is only deleted if at least `bytes_min` remain.
    pub(crate) fn trim_point(&self, bytes_min: Option<u64>, oldest_kept: Timestamp) -> Option<Offset> {
        let segments = self.segments.all();
        let mut size_bytes = self.segments.size_bytes();
        let mut first_kept = 0;
        while first_kept + 1 < segments.len() {
            let remaining_bytes = size_bytes - segments[first_kept].end;
            let is_surplus = bytes_min.is_some_and(|min| remaining_bytes >= min);
            let is_too_old = self.segments.time_at_end(first_kept).is_some_and(|time| time < oldest_kept);
            if !is_surplus && !is_too_old {
                break;
            }
            size_bytes = remaining_bytes;
            first_kept += 1;
        }
        segments[first_kept].segment.base_offset().filter(|point| *point > self.tail_start)
    }
}

/// The segment before a new one, the position after its last entry, and the greatest create time of its records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreviousSegment {
    pub(crate) sequence: u64,
    pub(crate) end: u64,
    pub(crate) max_create_time: Option<Timestamp>,
}

impl PreviousSegment {
    /// The predecessor that a segment's header names.
    pub(crate) fn of(header: &SegmentHeader) -> Option<Self> {
        let sequence = header.previous_sequence;
        let end = header.previous_end;
        (sequence > 0).then_some(Self { sequence, end, max_create_time: header.previous_create_time })
    }
}

/// Creates the header of a segment that continues the log after `previous` and begins with `state`.
pub(crate) fn new_header(
    partition: PartitionId,
    entropy: &dyn Entropy,
    sequence: u64,
    previous: Option<PreviousSegment>,
    state: &EndState,
    first_index: Index,
) -> SegmentHeader {
    // Makes the incarnation unique, even if a seeded `entropy` repeats its numbers after a restart.
    let segment_id = partition.get().rotate_left(32) ^ sequence.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    SegmentHeader {
        incarnation: entropy.next_u64() ^ segment_id,
        partition,
        sequence,
        previous_sequence: previous.map_or(0, |p| p.sequence),
        previous_end: previous.map_or(0, |p| p.end),
        first_index,
        previous_entry: state.last,
        reset: false,
        base_offset: state.next_offset,
        last_append_time: state.last_append_time,
        first_position: first_position(state),
        previous_create_time: previous.and_then(|p| p.max_create_time),
    }
}

/// The slot of a new last segment.
pub(crate) fn new_slot(segment: &Arc<Segment>, header: &SegmentHeader) -> Slot {
    Slot {
        segment: Arc::clone(segment),
        end: header.first_position,
        next_index: Index::new(u64::MAX),
        sparse_index: None,
        checkpoint: None,
    }
}
