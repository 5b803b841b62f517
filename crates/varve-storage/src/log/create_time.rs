//! Searches by create time, which producers set. Unlike append times, create times can be in any order.
//!
//! A search skips segments, then the ranges between two index points, then batches, by the greatest create time in
//! each. It decodes the records of a batch only if one of them may be the result.

use super::LogInner;
use super::state::LogState;
use crate::sparse_index::{ANY_CREATE_TIME, EntryRange, INDEX_INTERVAL_BYTES};
use crate::{Damage, Entry, EntryKind, ReadError, TimestampedOffset, Transactions};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use varve_types::{BatchError, Limits, Offset, Timestamp};

/// The record that a search looks for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    /// The first one with this create time or a later one.
    AtOrAfter(Timestamp),
    /// The one with the greatest create time, and the first of those.
    Latest,
}

/// A search in a range of offsets.
struct Search {
    wanted: Wanted,
    start: Offset,
    end: Offset,
    /// They tell which batches are aborted.
    transactions: Transactions,
    /// The best record so far.
    best: Option<TimestampedOffset>,
}

impl Search {
    /// Whether a record at or after `offset`, with a create time of at most `time`, can be a better result than `best`.
    fn can_improve(&self, time: Timestamp, offset: Offset) -> bool {
        match (self.wanted, self.best) {
            // This search is in the order of offsets, so the first record found is the result.
            (Wanted::AtOrAfter(wanted), best) => best.is_none() && time >= wanted,
            (Wanted::Latest, None) => true,
            (Wanted::Latest, Some(best)) => {
                (time, Reverse(offset)) > (best.create_time, Reverse(best.offset))
            }
        }
    }

    /// Whether a range of entries can contain a better result than `best`.
    fn can_improve_in(&self, range: &EntryRange) -> bool {
        range.base_offset.max(self.start) < range.next_offset.min(self.end)
            && self.can_improve(range.max_create_time, range.base_offset)
    }

    /// The ranges that can contain the result, in the order in which to search them.
    fn candidates(&self, ranges: impl IntoIterator<Item = EntryRange>) -> Vec<EntryRange> {
        let mut candidates: Vec<_> = ranges.into_iter().filter(|range| self.can_improve_in(range)).collect();
        if matches!(self.wanted, Wanted::Latest) {
            // The sort is stable: of ranges with the same time, the earliest remains the first.
            candidates.sort_by_key(|range| Reverse(range.max_create_time));
        }
        candidates
    }

    fn search_entry(&mut self, entry: &Entry) -> Result<(), BatchError> {
        let batch = entry.to_batch()?;
        if !self.can_improve(batch.max_timestamp(), batch.base_offset())
            || self.transactions.is_hidden(&batch)
        {
            return Ok(());
        }
        for record in &batch.records(&Limits::default())? {
            let record = record?;
            let offset = record.offset;
            let create_time = record.timestamp;
            if (self.start..self.end).contains(&offset) && self.can_improve(create_time, offset) {
                self.best = Some(TimestampedOffset { offset, create_time, term: entry.log_id.term });
            }
        }
        Ok(())
    }
}

impl LogInner {
    /// Finds a record among those of these offsets that the tail has.
    pub(super) fn find_by_create_time(
        self: &Arc<Self>,
        wanted: Wanted,
        offsets: Range<Offset>,
        transactions: &Transactions,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let (mut search, segments) = {
            let state = self.lock();
            let transactions = transactions.clone();
            let start = offsets.start.max(state.tail_start);
            let search = Search { wanted, start, end: offsets.end, transactions, best: None };
            let segments = (0..state.segments.all().len()).map(|place| state.segment_range(place));
            let segments = search.candidates(segments);
            (search, segments)
        };
        for segment in segments {
            if !search.can_improve_in(&segment) {
                continue;
            }
            for range in self.ranges_in_segment(&search, segment)? {
                self.search_range(&mut search, range)?;
            }
        }
        Ok(search.best)
    }

    /// The ranges between the index points of a segment that can contain the result, in the order in which to search
    /// them.
    fn ranges_in_segment(
        self: &Arc<Self>,
        search: &Search,
        segment: EntryRange,
    ) -> Result<Vec<EntryRange>, ReadError> {
        // If the segment was deleted meanwhile, `search_range` finds out.
        let whole_segment = || vec![EntryRange { max_create_time: ANY_CREATE_TIME, ..segment }];
        let slot = {
            let state = self.lock();
            let Some(place) = state.segments.place_of_index(segment.first_index) else {
                return Ok(whole_segment());
            };
            if place + 1 == state.segments.all().len() {
                return Ok(search.candidates(state.sparse_index.ranges(segment)));
            }
            state.segments.all()[place].clone()
        };
        match self.sparse_index(&slot) {
            Err(_) if slot.segment.is_dropped() => Ok(whole_segment()),
            index => Ok(search.candidates(index?.ranges(segment))),
        }
    }

    /// Searches the entries of a range until it can contain no better result.
    fn search_range(self: &Arc<Self>, search: &mut Search, mut rest: EntryRange) -> Result<(), ReadError> {
        while rest.first_index < rest.next_index && search.can_improve_in(&rest) {
            let entries = self.entries(rest.first_index, rest.next_index, INDEX_INTERVAL_BYTES as usize);
            let entries = match entries {
                // The entries were trimmed during the search.
                Err(ReadError::Purged { first_index }) if first_index > rest.first_index => {
                    rest.first_index = first_index;
                    continue;
                }
                entries => entries?,
            };
            let Some(last) = entries.last() else { return Ok(()) };
            rest.first_index = last.log_id.index.next();
            rest.base_offset = last.next_offset();
            for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
                search.search_entry(entry).map_err(|_| self.malformed(entry))?;
            }
        }
        Ok(())
    }

    /// The damage to report for an entry without a valid batch. Its checksum is correct, so it was written like this.
    fn malformed(&self, entry: &Entry) -> Damage {
        let index = entry.log_id.index;
        let reason = "an entry contains no valid record batch";
        Damage { file: self.dir.clone(), position: 0, first_index: index, last_index: Some(index), reason }
    }
}

impl LogState {
    /// The entries of a segment, as far as they are known without its index.
    fn segment_range(&self, place: usize) -> EntryRange {
        let slot = &self.segments.all()[place];
        let next_offset = match self.segments.all().get(place + 1) {
            None => self.end_state.next_offset,
            Some(next) => next.segment.base_offset().unwrap_or(Offset::MAX),
        };
        EntryRange {
            first_index: slot.segment.first_index,
            next_index: slot.next_index.min(self.next_index()),
            base_offset: slot.segment.base_offset().unwrap_or_default(),
            next_offset,
            max_create_time: self.segments.max_create_time(place).unwrap_or(ANY_CREATE_TIME),
        }
    }
}
