//! Reads from the tail cache and from segments.

use super::LogInner;
use super::segment_reader::{ReadLimits, ReadRange, SegmentQuery, SegmentRead, SegmentReader, Target};
use super::state::{LogState, Op};
use crate::error::UNREADABLE;
use crate::frame::{FrameHeader, FrameKind};
use crate::scan::to_entry;
use crate::segment::Slot;
use crate::segment_file::{LoadedIndex, load_index, open_for_reading, read_checkpoint};
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::sparse_index::SparseIndex;
use crate::{Damage, EndState, Entry, EntryKind, FileError, LogId, ReadError, StopReason};
use bytes::Bytes;
use std::sync::Arc;
use varve_archive::{BoundedRead, StoredBatch};
use varve_env::disk::{Disk, OpenMode};
use varve_types::{Batch, Index, Offset, Timestamp};

/// Number of attempts, since a segment may be deleted while it is read. If all of them fail, the log was closed.
const TRIES_MAX: usize = 8;

impl LogInner {
    pub(crate) fn entries(
        self: &Arc<Self>,
        from: Index,
        until: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut taken: Vec<Entry> = Vec::new();
        loop {
            let next = taken.last().map_or(from, |last| last.log_id.index.next());
            let taken_bytes: usize = taken.iter().map(|entry| entry.body.len()).sum();
            match self.more_entries(next, until, max_bytes.saturating_sub(taken_bytes), &mut taken) {
                Ok(true) => {}
                Ok(false) => return Ok(taken),
                Err(error) if taken.is_empty() => return Err(error),
                // The entries before the damage are valid. The next read reports the damage.
                Err(_) => return Ok(taken),
            }
        }
    }

    /// Adds entries from the cache or from one segment. Returns true if the next segment or the cache may contain more
    /// that are wanted.
    fn more_entries(
        self: &Arc<Self>,
        next: Index,
        until: Index,
        max_bytes: usize,
        taken: &mut Vec<Entry>,
    ) -> Result<bool, ReadError> {
        let len_before = taken.len();
        for _ in 0..TRIES_MAX {
            let query = {
                let state = self.lock();
                let Some(end) = state.end_of_entries(next, until)? else { return Ok(false) };
                if let Some(cached) = state.cache.entries_from_index(next) {
                    let cached = cached.take_while(|entry| entry.log_id.index < end).cloned();
                    take_bounded(cached, max_bytes, taken, |entry| entry.body.len());
                    return Ok(false);
                }
                let Some(place) = state.segments.place_of_index(next) else { return Ok(false) };
                let limits = ReadLimits {
                    index: end.min(state.durable_below),
                    offset: Offset::MAX,
                    max_bytes,
                    at_least_one: len_before == 0,
                };
                state.query(place, Target::Index(next), limits)
            };
            let mut frames = Vec::new();
            let result = self.read_segment(&query, &|_| true, &mut frames);
            if matches!(result, Ok(SegmentRead::Dropped)) {
                continue;
            }
            taken.extend(frames.iter().filter_map(|(frame, body)| to_entry(frame, body)));
            return match result? {
                SegmentRead::EndOfSegment => Ok(taken.len() > len_before),
                SegmentRead::LimitReached | SegmentRead::TooLarge(_) | SegmentRead::Dropped => Ok(false),
            };
        }
        Err(ReadError::Stopped(StopReason::Closed))
    }

    pub(crate) fn try_entries_cached(
        &self,
        from: Index,
        until: Index,
        max_bytes: usize,
    ) -> Option<Vec<Entry>> {
        let state = self.lock();
        let end = state.next_index().min(until);
        if from >= end || state.failed().is_some() {
            return None;
        }
        let mut entries = Vec::new();
        let cached =
            state.cache.entries_from_index(from)?.take_while(|entry| entry.log_id.index < end).cloned();
        take_bounded(cached, max_bytes, &mut entries, |entry| entry.body.len());
        Some(entries)
    }

    pub(crate) fn read(
        self: &Arc<Self>,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        for _ in 0..TRIES_MAX {
            let query = {
                let state = self.lock();
                if from < state.tail_start {
                    return Err(ReadError::Trimmed { tail_start: state.tail_start });
                }
                if from >= until || from >= state.end_state.next_offset {
                    return Ok(BoundedRead::EMPTY);
                }
                if let Some(batches) = state.read_cached(from, until, max_bytes) {
                    return Ok(BoundedRead::of(batches, max_bytes));
                }
                if let Some(reason) = state.failed().filter(|_| !state.is_durable(from)) {
                    return Err(ReadError::Stopped(reason));
                }
                let place = state.segments.place_of_offset(from);
                let index = state.durable_below;
                let limits = ReadLimits { index, offset: until, max_bytes, at_least_one: false };
                state.query(place, Target::Offset(from), limits)
            };
            let mut frames = Vec::new();
            let is_batch = |frame: &FrameHeader| frame.kind == FrameKind::Entry(EntryKind::Batch);
            match self.read_segment(&query, &is_batch, &mut frames) {
                Ok(SegmentRead::Dropped) => {}
                Ok(SegmentRead::TooLarge(frame)) => {
                    let bytes = frame.body_len as usize;
                    return Ok(BoundedRead::TooLarge { bytes, append_time: frame.append_time });
                }
                Err(error) if frames.is_empty() => return Err(error),
                // The batches before the damage are valid. The next read reports the damage.
                Err(_) | Ok(_) => return to_batches(&query.slot, frames).map(BoundedRead::Batches),
            }
        }
        Err(ReadError::Stopped(StopReason::Closed))
    }

    pub(crate) fn offset_at_time(self: &Arc<Self>, time: Timestamp) -> Result<Option<Offset>, ReadError> {
        let mut from = Index::new(0);
        // One iteration per segment, from the first that may contain the time. Usually one or two.
        loop {
            let (query, tail_start) = {
                let state = self.lock();
                let Some(place) = state.place_of_time(time, from) else { return Ok(None) };
                let index = state.durable_below;
                // Every batch is too large, so that only its header is read.
                let limits = ReadLimits { index, offset: Offset::MAX, max_bytes: 0, at_least_one: false };
                (state.query(place, Target::Time(time), limits), state.tail_start)
            };
            let wanted = |frame: &FrameHeader| {
                frame.kind == FrameKind::Entry(EntryKind::Batch)
                    && frame.append_time >= time
                    && frame.next_offset() > tail_start
            };
            match self.read_segment(&query, &wanted, &mut Vec::new())? {
                SegmentRead::Dropped => match self.lock().stopped.clone() {
                    Some(reason) => return Err(ReadError::Stopped(reason)),
                    None => continue,
                },
                SegmentRead::TooLarge(frame) => return Ok(Some(frame.base_offset.max(tail_start))),
                SegmentRead::EndOfSegment | SegmentRead::LimitReached => {}
            }
            let durable_below = query.limits.index;
            if query.slot.next_index >= durable_below {
                // All durable entries were read. The others are in the cache, unless they have become durable since.
                let state = self.lock();
                if durable_below >= state.next_index() {
                    return Ok(None);
                }
                if let Some(mut cached) = state.cache.entries_from_index(durable_below) {
                    let found = cached.find(|entry| {
                        entry.kind == EntryKind::Batch
                            && entry.append_time >= time
                            && entry.next_offset() > state.tail_start
                    });
                    return Ok(found.map(|entry| entry.base_offset.max(state.tail_start)));
                }
            }
            from = query.slot.next_index.min(durable_below);
        }
    }

    pub(crate) fn log_id_at(self: &Arc<Self>, index: Index) -> Result<Option<LogId>, ReadError> {
        let before_first = {
            let state = self.lock();
            if let Some(last) = state.end_state.last.filter(|last| last.index == index) {
                return Ok(Some(last));
            }
            let first_header = state.segments.first().segment.header.ok();
            first_header.and_then(|header| header.previous_entry).filter(|entry| entry.index == index)
        };
        if before_first.is_some() {
            return Ok(before_first);
        }
        match self.entries(index, index.next(), 0) {
            Ok(entries) => Ok(entries.first().map(|entry| entry.log_id)),
            Err(ReadError::Purged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn batch_header(self: &Arc<Self>, index: Index) -> Result<Option<Entry>, ReadError> {
        let query = {
            let state = self.lock();
            let Some(place) = state.segments.place_of_index(index) else { return Ok(None) };
            let end = index.next().min(state.durable_below);
            // Every batch is too large, so that only its header is read.
            let limits = ReadLimits { index: end, offset: Offset::MAX, max_bytes: 0, at_least_one: false };
            state.query(place, Target::Index(index), limits)
        };
        let is_batch = |frame: &FrameHeader| frame.kind == FrameKind::Entry(EntryKind::Batch);
        match self.read_segment(&query, &is_batch, &mut Vec::new())? {
            SegmentRead::TooLarge(frame) => Ok(to_entry(&frame, &Bytes::new())),
            SegmentRead::EndOfSegment | SegmentRead::LimitReached | SegmentRead::Dropped => Ok(None),
        }
    }

    /// The state before the segment that `place` selects by its position in the list. Reports damage.
    pub(super) fn checkpoint_at(&self, place: impl Fn(&LogState) -> usize) -> Result<EndState, ReadError> {
        for _ in 0..TRIES_MAX {
            let slot = {
                let state = self.lock();
                state.segments.all()[place(&state)].clone()
            };
            if let Some(checkpoint) = &slot.checkpoint {
                return Ok(checkpoint.clone());
            }
            match self.try_read_checkpoint(&slot) {
                Err(_) if slot.segment.is_dropped() => {}
                result => return result.map_err(|error| self.report_read_error(&slot, error)),
            }
        }
        Err(ReadError::Stopped(StopReason::Closed))
    }

    fn try_read_checkpoint(&self, slot: &Slot) -> Result<EndState, ReadError> {
        let segment = &slot.segment;
        let damaged = |position, reason| slot.damage(position, segment.first_index, reason);
        let header = segment.header.map_err(|reason| damaged(0, reason))?;
        let file = open_for_reading(&self.shared, segment)?;
        let state = read_checkpoint(&*file, &header).map_err(|e| FileError::new("read", &segment.path, e))?;
        Ok(state.map_err(|reason| damaged(SEGMENT_HEADER_BYTES as u64, reason))?)
    }

    /// Reads the frames of one segment that `accept` returns true for. After an error, `frames` contains those before
    /// it. Reports damage.
    fn read_segment(
        self: &Arc<Self>,
        query: &SegmentQuery,
        accept: &dyn Fn(&FrameHeader) -> bool,
        frames: &mut Vec<(FrameHeader, Bytes)>,
    ) -> Result<SegmentRead, ReadError> {
        match self.try_read_segment(query, accept, frames) {
            Err(_) if query.slot.segment.is_dropped() => {
                frames.clear();
                Ok(SegmentRead::Dropped)
            }
            result => result.map_err(|error| self.report_read_error(&query.slot, error)),
        }
    }

    /// Reports the damage that has caused a read error, if any. Returns the error.
    fn report_read_error(&self, slot: &Slot, error: ReadError) -> ReadError {
        let damage = match error {
            ReadError::Damaged(damage) => damage,
            ReadError::File(error) if error.is_disk_failure() => {
                slot.damage(0, slot.segment.first_index, UNREADABLE)
            }
            error => return error,
        };
        self.report_damage(&damage);
        ReadError::Damaged(damage)
    }

    fn try_read_segment(
        self: &Arc<Self>,
        query: &SegmentQuery,
        accept: &dyn Fn(&FrameHeader) -> bool,
        frames: &mut Vec<(FrameHeader, Bytes)>,
    ) -> Result<SegmentRead, ReadError> {
        let slot = &query.slot;
        if slot.segment.first_index >= query.limits.index {
            // Nothing in it is durable, and the file may not exist yet.
            return Ok(SegmentRead::EndOfSegment);
        }
        let header =
            slot.segment.header.map_err(|reason| slot.damage(0, slot.segment.first_index, reason))?;
        let file = open_for_reading(&self.shared, &slot.segment)?;
        let range = match query.range {
            Some(range) => range,
            None => query.target.range(&query.limits, &header, &*self.sparse_index(slot)?),
        };
        match SegmentReader::new(query, &header, &*file, range, frames).run(accept) {
            Err(ReadError::File(error))
                if error.is_disk_failure() && frames.is_empty() && !slot.segment.is_dropped() => {}
            read => return read,
        }
        // The wanted entries may be after the unreadable part. Read as zeros, it is skipped like other damage.
        let disk = self.shared.salvage_disk();
        let file = disk.open(&slot.segment.path, OpenMode::Read);
        let file = file.map_err(|e| FileError::new("open", &slot.segment.path, e))?;
        let read = SegmentReader::new(query, &header, &*file, range, frames).run(accept);
        // After a short outage of the disk, nothing is damaged.
        if !disk.unreadable().is_empty() {
            self.report_damage(&slot.damage(0, slot.segment.first_index, UNREADABLE));
        }
        read
    }

    /// The sparse index of a completed segment.
    pub(super) fn sparse_index(self: &Arc<Self>, slot: &Slot) -> Result<Arc<SparseIndex>, ReadError> {
        let LoadedIndex { index, must_save } = load_index(&self.shared, slot)?;
        if must_save && slot.next_index.get() != u64::MAX {
            tracing::info!(segment = %slot.segment.path.display(), "rebuilt a missing or invalid sparse index");
            self.enqueue([Op::SaveIndex { segment: Arc::clone(&slot.segment), index: Arc::clone(&index) }]);
        }
        Ok(index)
    }
}

impl LogState {
    /// The end of the entries from `next` on that can be read; `None` if there are none.
    fn end_of_entries(&self, next: Index, until: Index) -> Result<Option<Index>, ReadError> {
        let end = self.next_index().min(until);
        if next >= end {
            return Ok(None);
        }
        if next < self.first_index() {
            return Err(ReadError::Purged { first_index: self.first_index() });
        }
        match self.failed() {
            Some(reason) if next >= self.durable_below => Err(ReadError::Stopped(reason)),
            Some(_) => Ok(Some(end.min(self.durable_below))),
            None => Ok(Some(end)),
        }
    }

    /// Whether a record of the log is durable. Only the cache contains records that are not.
    fn is_durable(&self, offset: Offset) -> bool {
        let entry = self.cache.entries_from_offset(offset).and_then(|mut entries| entries.next());
        entry.is_none_or(|entry| entry.log_id.index < self.durable_below)
    }

    /// Like [`LogInner::read`], from the cache, but at least one batch. `None` if it does not contain `from`, or if the
    /// log has failed before that record was durable.
    pub(super) fn read_cached(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Option<Vec<StoredBatch>> {
        if from < self.tail_start {
            return None;
        }
        if from >= until || from >= self.end_state.next_offset {
            return Some(Vec::new());
        }
        let limit = if self.failed().is_some() { self.durable_below } else { Index::new(u64::MAX) };
        let cached = self.cache.entries_from_offset(from)?;
        let batches = cached
            .take_while(|entry| entry.base_offset < until && entry.log_id.index < limit)
            .filter(|entry| entry.kind == EntryKind::Batch)
            .filter_map(|entry| {
                let batch = entry.to_batch().ok()?;
                Some(StoredBatch { term: entry.log_id.term, append_time: entry.append_time, batch })
            });
        let mut taken = Vec::new();
        take_bounded(batches, max_bytes, &mut taken, |stored| stored.batch.size_bytes());
        (!taken.is_empty()).then_some(taken)
    }

    /// Prepares to read the segment at `place`.
    fn query(&self, place: usize, target: Target, limits: ReadLimits) -> SegmentQuery {
        SegmentQuery {
            slot: self.segments.all()[place].clone(),
            target,
            limits,
            range: self.range_of_read(place, target, &limits),
        }
    }

    /// The part of a segment to read, if its sparse index is in memory: for the last segment, and for those whose
    /// index was not saved yet.
    fn range_of_read(&self, place: usize, target: Target, limits: &ReadLimits) -> Option<ReadRange> {
        let slot = &self.segments.all()[place];
        let is_last = place + 1 == self.segments.all().len();
        let sparse_index = if is_last { &self.sparse_index } else { slot.sparse_index.as_deref()? };
        Some(target.range(limits, &slot.segment.header.ok()?, sparse_index))
    }

    /// The first segment that may contain an entry at or after `from` with this append time or a later one.
    fn place_of_time(&self, time: Timestamp, from: Index) -> Option<usize> {
        let segments = self.segments.all();
        let first = self.segments.place_of_index(from).unwrap_or(0);
        let time_at_end = |place| self.segments.time_at_end(place).unwrap_or(self.end_state.last_append_time);
        (first..segments.len()).find(|place| time_at_end(*place) >= time)
    }
}

/// Adds items with a total size of at most `max_bytes` to `out`, but at least one if `out` is empty.
fn take_bounded<T>(
    items: impl Iterator<Item = T>,
    max_bytes: usize,
    out: &mut Vec<T>,
    size: impl Fn(&T) -> usize,
) {
    let mut taken_bytes = 0;
    for item in items {
        let item_bytes = size(&item);
        if !out.is_empty() && taken_bytes + item_bytes > max_bytes {
            return;
        }
        taken_bytes += item_bytes;
        out.push(item);
    }
}

/// Converts the frames of a segment to batches.
fn to_batches(slot: &Slot, frames: Vec<(FrameHeader, Bytes)>) -> Result<Vec<StoredBatch>, ReadError> {
    let mut batches = Vec::with_capacity(frames.len());
    for (frame, body) in frames {
        let Ok(batch) = Batch::from_trusted(body) else {
            // The checksum is correct, so the entry was written like this.
            let reason = "an entry contains no valid record batch";
            let damage = Damage { last_index: Some(frame.index), ..slot.damage(0, frame.index, reason) };
            return if batches.is_empty() { Err(damage.into()) } else { Ok(batches) };
        };
        batches.push(StoredBatch { term: frame.term, append_time: frame.append_time, batch });
    }
    Ok(batches)
}
