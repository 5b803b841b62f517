//! The segments of a log in memory, and the names of their files.

use crate::frame::Salt;
use crate::segment_header::SegmentHeader;
use crate::sparse_index::SparseIndex;
use crate::{Damage, EndState, SegmentInfo};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use varve_types::{Index, Offset, PartitionId, Timestamp};

const LOG_SUFFIX: &str = ".log";
const INDEX_SUFFIX: &str = ".index";

/// Identifies a segment in caches: its partition, and the incarnation of its file. A partition that was removed and
/// created again uses the same sequences, so they are not unique.
pub(crate) type SegmentKey = (PartitionId, u64);

/// The constant properties of a segment. Readers hold a reference while they read, so that the file is not reused
/// meanwhile.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) partition: PartitionId,
    pub(crate) sequence: u64,
    pub(crate) first_index: Index,
    pub(crate) path: PathBuf,
    /// The header, or the reason why it cannot be read.
    pub(crate) header: Result<SegmentHeader, &'static str>,
    /// Whether the segment was removed from the log. Readers must then retry with the current segments.
    dropped: AtomicBool,
}

impl Segment {
    pub(crate) fn new(dir: &Path, header: SegmentHeader) -> Self {
        let name = SegmentName { first_index: header.first_index, sequence: header.sequence };
        Self::found(dir, header.partition, name, Ok(header))
    }

    pub(crate) fn found(
        dir: &Path,
        partition: PartitionId,
        name: SegmentName,
        header: Result<SegmentHeader, &'static str>,
    ) -> Self {
        Self {
            partition,
            sequence: name.sequence,
            first_index: name.first_index,
            path: dir.join(name.log()),
            header,
            dropped: AtomicBool::new(false),
        }
    }

    pub(crate) fn key(&self) -> SegmentKey {
        // A segment with a damaged header is never cached.
        (self.partition, self.header.map_or(0, |header| header.incarnation))
    }

    pub(crate) fn index_path(&self) -> PathBuf {
        self.path.with_extension("index")
    }

    pub(crate) fn base_offset(&self) -> Option<Offset> {
        self.header.ok().map(|header| header.base_offset)
    }

    pub(crate) fn salt(&self) -> Option<Salt> {
        self.header.ok().map(|header| Salt::new(header.incarnation))
    }

    pub(crate) fn mark_dropped(&self) {
        self.dropped.store(true, Ordering::Release);
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }
}

/// A segment in a [`SegmentList`], with the properties that change: appends and truncations move the end of its
/// entries.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) segment: Arc<Segment>,
    /// The position after its last frame, including queued ones.
    pub(crate) end: u64,
    /// The first index after the segment; `u64::MAX` for the last segment.
    pub(crate) next_index: Index,
    /// The sparse index of a completed segment; `None` once it is saved to its own file.
    pub(crate) sparse_index: Option<Arc<SparseIndex>>,
    /// The state before the first entry; `None` once the segment's file exists, because that contains it.
    pub(crate) checkpoint: Option<EndState>,
}

impl Slot {
    /// Damage that extends from an entry to the end of the segment.
    pub(crate) fn damage(&self, position: u64, first_index: Index, reason: &'static str) -> Damage {
        let last_index = self.next_index.prev().filter(|_| self.next_index.get() != u64::MAX);
        Damage { file: self.segment.path.clone(), position, first_index, last_index, reason }
    }
}

/// The segments of a log, oldest first. Entries are appended to the last one. A `place` is a position in this list.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentList(Vec<Slot>);

impl SegmentList {
    pub(crate) fn new(segments: Vec<Slot>) -> Self {
        Self(segments)
    }

    pub(crate) fn all(&self) -> &[Slot] {
        &self.0
    }

    pub(crate) fn push(&mut self, slot: Slot) {
        self.0.push(slot);
    }

    pub(crate) fn first(&self) -> &Slot {
        self.0.first().expect("a log has at least one segment")
    }

    pub(crate) fn last(&self) -> &Slot {
        self.0.last().expect("a log has at least one segment")
    }

    pub(crate) fn last_mut(&mut self) -> &mut Slot {
        self.0.last_mut().expect("a log has at least one segment")
    }

    /// The place of the segment that contains an entry, or would contain it. `None` if the entry is before the first
    /// one.
    pub(crate) fn place_of_index(&self, index: Index) -> Option<usize> {
        self.0.partition_point(|slot| slot.segment.first_index <= index).checked_sub(1)
    }

    /// The place of the segment that contains an offset.
    pub(crate) fn place_of_offset(&self, offset: Offset) -> usize {
        let begins_before = |slot: &Slot| slot.segment.base_offset().is_some_and(|base| base <= offset);
        self.0.iter().rposition(begins_before).unwrap_or(0)
    }

    /// The highest append time up to the end of a segment; `None` for the last one.
    pub(crate) fn time_at_end(&self, place: usize) -> Option<Timestamp> {
        self.0.get(place + 1)?.segment.header.ok().map(|header| header.last_append_time)
    }

    /// An upper bound of the create times in a segment. `None` if it has no records, or if this is unknown, as for the
    /// last one.
    pub(crate) fn max_create_time(&self, place: usize) -> Option<Timestamp> {
        let header = self.0.get(place + 1)?.segment.header.ok()?;
        header.previous_create_time.filter(|_| header.previous_sequence == self.0[place].segment.sequence)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.iter().map(|slot| slot.end).sum()
    }

    pub(crate) fn find_mut(&mut self, sequence: u64) -> Option<&mut Slot> {
        self.0.iter_mut().find(|slot| slot.segment.sequence == sequence)
    }

    /// Removes and returns the first segments.
    pub(crate) fn take_first(&mut self, count: usize) -> Vec<Slot> {
        self.0.drain(..count).collect()
    }

    /// Number of segments whose records are all before `offset` and whose entries are all before `index`, without the
    /// last segment.
    pub(crate) fn count_before(&self, offset: Offset, index: Index) -> usize {
        // A segment ends where the next one starts.
        let starts_before = |next: &&Slot| {
            next.segment.first_index <= index && next.segment.base_offset().is_some_and(|base| base <= offset)
        };
        self.0.iter().skip(1).take_while(starts_before).count()
    }

    /// Removes and returns the segments that start at or after an entry.
    pub(crate) fn take_from(&mut self, index: Index) -> Vec<Slot> {
        let keep = self.0.partition_point(|slot| slot.segment.first_index < index);
        self.0.drain(keep..).collect()
    }

    pub(crate) fn infos(&self) -> Vec<SegmentInfo> {
        let info = |slot: &Slot| SegmentInfo {
            first_index: slot.segment.first_index,
            base_offset: slot.segment.base_offset().unwrap_or_default(),
            size_bytes: slot.end,
        };
        self.0.iter().map(info).collect()
    }
}

/// The name of a segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentName {
    pub(crate) first_index: Index,
    pub(crate) sequence: u64,
}

impl SegmentName {
    pub(crate) fn log(self) -> String {
        format!("{:020}-{:010}{LOG_SUFFIX}", self.first_index.get(), self.sequence)
    }

    pub(crate) fn index(self) -> String {
        format!("{:020}-{:010}{INDEX_SUFFIX}", self.first_index.get(), self.sequence)
    }

    /// Parses the name of a segment file; `None` for any other file.
    pub(crate) fn parse_log(name: &str) -> Option<Self> {
        Self::parse(name, LOG_SUFFIX).filter(|parsed| parsed.log() == name)
    }

    /// Parses the name of an index file; `None` for any other file.
    pub(crate) fn parse_index(name: &str) -> Option<Self> {
        Self::parse(name, INDEX_SUFFIX).filter(|parsed| parsed.index() == name)
    }

    fn parse(name: &str, suffix: &str) -> Option<Self> {
        let (first_index, sequence) = name.strip_suffix(suffix)?.split_once('-')?;
        Some(Self { first_index: Index::new(first_index.parse().ok()?), sequence: sequence.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_of_a_recreated_partition_have_other_keys() {
        let segment = |incarnation| {
            Segment::new(Path::new("d"), SegmentHeader { incarnation, ..SegmentHeader::default() })
        };
        let removed = segment(7);
        let created = segment(8);
        assert_eq!(removed.path, created.path);
        assert_ne!(removed.key(), created.key());
    }

    #[test]
    fn only_valid_segment_names_are_parsed() {
        let name = SegmentName { first_index: Index::new(7), sequence: 3 };
        assert_eq!(name.log(), "00000000000000000007-0000000003.log");
        assert_eq!(SegmentName::parse_log(&name.log()), Some(name));
        assert_eq!(SegmentName::parse_index(&name.index()), Some(name));
        for other in ["7-3.log", "00000000000000000007-0000000003.log.tmp", "tail", "x-y.log", "-.log"] {
            assert_eq!(SegmentName::parse_log(other), None, "{other}");
        }
    }
}
