//! The sparse index of a segment: finds an entry, an offset, an append time or a create time.

use bytes::{Buf, BufMut, Bytes};
use varve_types::{Index, Offset, Timestamp};

/// Minimum distance between two indexed frames in bytes.
pub(crate) const INDEX_INTERVAL_BYTES: u64 = 32 * 1024;

const POINT_BYTES: usize = 8 + 8 + 8 + 8 + 8;

/// The create time of entries without records: earlier than all others.
pub(crate) const NO_CREATE_TIME: Timestamp = Timestamp::new(i64::MIN);
/// The upper bound of unknown create times.
pub(crate) const ANY_CREATE_TIME: Timestamp = Timestamp::new(i64::MAX);

/// The position of one frame. An index is sorted by each field except the create time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexPoint {
    pub(crate) index: Index,
    /// The offset of the frame's first record, or of the next record if it has none.
    pub(crate) base_offset: Offset,
    /// The highest append time of any entry before this frame.
    pub(crate) time_before: Timestamp,
    pub(crate) position: u64,
    /// An upper bound of the create times from this frame up to the next point. Usually the greatest of them.
    pub(crate) max_create_time: Timestamp,
}

/// Consecutive entries: those of a segment, or those between two points of its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryRange {
    pub(crate) first_index: Index,
    pub(crate) next_index: Index,
    pub(crate) base_offset: Offset,
    pub(crate) next_offset: Offset,
    /// An upper bound of the create times.
    pub(crate) max_create_time: Timestamp,
}

/// The positions of some frames in a segment: the first one, and one for each [`INDEX_INTERVAL_BYTES`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseIndex {
    points: Vec<IndexPoint>,
}

impl SparseIndex {
    /// Records the segment's next frame. `point` becomes a point of the index if it is far enough from the last one.
    /// Otherwise, only its create time is added to the last one.
    pub(crate) fn note(&mut self, point: IndexPoint) {
        match self.points.last_mut() {
            Some(last) if point.position < last.position + INDEX_INTERVAL_BYTES => {
                last.max_create_time = last.max_create_time.max(point.max_create_time);
            }
            _ => self.points.push(point),
        }
    }

    /// Records that the entries after the last one are damaged, so that their create times are unknown.
    pub(crate) fn note_damage(&mut self) {
        if let Some(last) = self.points.last_mut() {
            last.max_create_time = ANY_CREATE_TIME;
        }
    }

    /// The last point at or before an entry.
    pub(crate) fn before_index(&self, index: Index) -> Option<IndexPoint> {
        self.last_where(|point| point.index <= index)
    }

    /// The first point at or after an entry.
    pub(crate) fn after_index(&self, index: Index) -> Option<IndexPoint> {
        self.points.get(self.points.partition_point(|point| point.index < index)).copied()
    }

    /// The last point at or before an offset.
    pub(crate) fn before_offset(&self, offset: Offset) -> Option<IndexPoint> {
        // Entries without records share the base offset of the next batch, so the last such point is correct.
        self.last_where(|point| point.base_offset <= offset)
    }

    /// The last point before which all append times are earlier than `time`.
    pub(crate) fn before_time(&self, time: Timestamp) -> Option<IndexPoint> {
        self.last_where(|point| point.time_before < time)
    }

    /// The greatest create time of all records; `None` if there are none.
    pub(crate) fn max_create_time(&self) -> Option<Timestamp> {
        let times = self.points.iter().map(|point| point.max_create_time);
        times.max().filter(|time| *time > NO_CREATE_TIME)
    }

    /// Divides the entries of the segment at the points.
    pub(crate) fn ranges(&self, segment: EntryRange) -> Vec<EntryRange> {
        // Entries before the first point are damaged. Usually there are none.
        let mut range = EntryRange { max_create_time: ANY_CREATE_TIME, ..segment };
        let mut ranges = Vec::with_capacity(self.points.len() + 1);
        for point in &self.points {
            ranges.push(EntryRange { next_index: point.index, next_offset: point.base_offset, ..range });
            range = EntryRange {
                first_index: point.index,
                base_offset: point.base_offset,
                max_create_time: point.max_create_time,
                ..segment
            };
        }
        ranges.push(range);
        ranges
    }

    /// Removes the points at or after a position at which the segment was truncated.
    pub(crate) fn cut(&mut self, end: u64) {
        let keep = self.points.partition_point(|point| point.position < end);
        self.points.truncate(keep);
    }

    pub(crate) fn points(&self) -> &[IndexPoint] {
        &self.points
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(u32::try_from(self.points.len()).expect("a segment has far fewer than 2^32 points"));
        out.put_u32_le(POINT_BYTES as u32);
        for point in &self.points {
            out.put_u64_le(point.index.get());
            out.put_u64_le(point.base_offset.get());
            out.put_i64_le(point.time_before.get());
            out.put_u64_le(point.position);
            out.put_i64_le(point.max_create_time.get());
        }
    }

    /// Decodes an index from the front of `fields`; `None` if it is malformed.
    pub(crate) fn decode(fields: &mut Bytes) -> Option<Self> {
        let count = usize::try_from(fields.try_get_u32_le().ok()?).ok()?;
        let point_bytes = fields.try_get_u32_le().ok()?;
        if point_bytes != POINT_BYTES as u32 || fields.len() / POINT_BYTES < count {
            return None;
        }
        let points = (0..count).map(|_| IndexPoint {
            index: Index::new(fields.get_u64_le()),
            base_offset: Offset::new(fields.get_u64_le()),
            time_before: Timestamp::new(fields.get_i64_le()),
            position: fields.get_u64_le(),
            max_create_time: Timestamp::new(fields.get_i64_le()),
        });
        let index = Self { points: points.collect() };
        index.is_sorted().then_some(index)
    }

    fn is_sorted(&self) -> bool {
        self.points.windows(2).all(|pair| {
            let a = &pair[0];
            let b = &pair[1];
            a.index < b.index
                && a.base_offset <= b.base_offset
                && a.time_before <= b.time_before
                && a.position < b.position
        })
    }

    fn last_where(&self, at_or_before: impl Fn(&IndexPoint) -> bool) -> Option<IndexPoint> {
        self.points[..self.points.partition_point(at_or_before)].last().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(n: u64) -> IndexPoint {
        IndexPoint {
            index: Index::new(n),
            base_offset: Offset::new(n * 10),
            time_before: Timestamp::new(n as i64 * 100),
            position: 4096 + n * INDEX_INTERVAL_BYTES,
            // Not in order.
            max_create_time: Timestamp::new(if n == 2 { 900 } else { n as i64 }),
        }
    }

    fn index() -> SparseIndex {
        let mut index = SparseIndex::default();
        (1..5).for_each(|n| index.note(point(n)));
        index
    }

    #[test]
    fn finds_the_points_around_an_item() {
        let index = index();
        assert_eq!(index.before_index(Index::new(0)), None);
        assert_eq!(index.before_index(Index::new(3)), Some(point(3)));
        assert_eq!(index.after_index(Index::new(0)), Some(point(1)));
        assert_eq!(index.after_index(Index::new(3)), Some(point(3)));
        assert_eq!(index.after_index(Index::new(5)), None);
        assert_eq!(index.before_offset(Offset::new(29)), Some(point(2)));
        // The highest time before point 3 is 300, so the first entry with 300 may be before it.
        assert_eq!(index.before_time(Timestamp::new(300)), Some(point(2)));
        assert_eq!(index.before_time(Timestamp::new(9999)), Some(point(4)));
    }

    #[test]
    fn indexes_one_frame_per_interval() {
        let mut index = index();
        index.note(IndexPoint { position: point(4).position + 1, ..point(5) });
        assert_eq!(index.points().len(), 4);
        index.cut(point(3).position);
        assert_eq!(index.points().len(), 2);
    }

    #[test]
    fn a_point_covers_the_create_times_up_to_the_next_one() {
        let mut index = index();
        assert_eq!(index.max_create_time(), Some(Timestamp::new(900)));
        let next = IndexPoint { position: point(4).position + 1, ..point(5) };
        for (time, expected) in [(NO_CREATE_TIME, 4), (Timestamp::new(7), 7), (Timestamp::new(6), 7)] {
            index.note(IndexPoint { max_create_time: time, ..next });
            assert_eq!(index.points()[3].max_create_time.get(), expected);
        }
        let segment = EntryRange {
            first_index: Index::new(0),
            next_index: Index::new(9),
            base_offset: Offset::new(0),
            next_offset: Offset::new(90),
            max_create_time: Timestamp::new(900),
        };
        let ranges = index.ranges(segment);
        let entries: Vec<_> = ranges.iter().map(|s| (s.first_index.get(), s.next_index.get())).collect();
        assert_eq!(entries, [(0, 1), (1, 2), (2, 3), (3, 4), (4, 9)]);
        let offsets: Vec<_> = ranges.iter().map(|s| (s.base_offset.get(), s.next_offset.get())).collect();
        assert_eq!(offsets, [(0, 10), (10, 20), (20, 30), (30, 40), (40, 90)]);
        let times: Vec<_> = ranges.iter().map(|s| s.max_create_time.get()).collect();
        assert_eq!(times, [i64::MAX, 1, 900, 3, 7]);
        index.note_damage();
        assert_eq!(index.max_create_time(), Some(ANY_CREATE_TIME));
        // Without an index, nothing is known about the segment.
        let unknown = EntryRange { max_create_time: ANY_CREATE_TIME, ..segment };
        assert_eq!(SparseIndex::default().ranges(segment), [unknown]);
    }

    #[test]
    fn points_of_another_size_are_rejected() {
        let mut out = Vec::new();
        index().encode(&mut out);
        // The size follows the number of points.
        out[4] += 8;
        out.resize(1000, 0);
        assert_eq!(SparseIndex::decode(&mut out.into()), None);
    }

    #[test]
    fn decodes_what_it_encodes_and_rejects_decreasing_points() {
        let mut out = Vec::new();
        index().encode(&mut out);
        assert_eq!(SparseIndex::decode(&mut out.clone().into()), Some(index()));
        assert_eq!(SparseIndex::decode(&mut Bytes::from(out).slice(..40)), None);
        let decreasing = SparseIndex { points: vec![point(2), point(1)] };
        let mut out = Vec::new();
        decreasing.encode(&mut out);
        assert_eq!(SparseIndex::decode(&mut out.into()), None);
    }
}
