//! Archive files return what was written, and detect damage.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use varve_archive::{
    BoundedRead, FileEntry, FileHasher, FileReader, FileWriter, FormatError, ReadAt, StoredBatch,
    TimestampedOffset, key_hash,
};
use varve_types::{BatchBuilder, Compression, Limits, Offset, PartitionId, Record, Term, Timestamp};

use crate::sample::{self, Frame, open, read_all, write};

/// Batches with gaps inside and between them, and with times in any order. Their sizes give blocks with one or several.
fn arbitrary_frames() -> impl Strategy<Value = Vec<Frame>> {
    let record = (option::of(0u8..8), 0i64..50, any::<bool>());
    let value_bytes = prop::sample::select(vec![0, 10, 3_000, 20_000]);
    let codec = prop::sample::select(vec![Compression::None, Compression::None, Compression::Zstd]);
    let batch = (vec(record, 1..5), value_bytes, codec, 0u64..3, 0i64..50, option::of(0i64..50));
    vec(batch, 1..20).prop_map(|batches| {
        let mut frames = Vec::new();
        let mut next = Offset::new(5);
        for (records, value_bytes, codec, gap, append_time, compacted_at) in batches {
            let mut builder = BatchBuilder::new(codec);
            for (key, time, _) in &records {
                let key = key.as_ref().map(std::slice::from_ref);
                builder.push(Timestamp::new(*time), key, Some(&vec![0; value_bytes]), &[]).unwrap();
            }
            let dense = builder.build().unwrap().with_base_offset(next + gap);
            next = dense.last_offset().next();
            let mut kept = records.iter().map(|(.., is_kept)| *is_kept);
            let batch = dense.retain(&Limits::default(), |_| kept.next().unwrap()).unwrap().unwrap_or(dense);
            let stored = StoredBatch { term: Term::new(next.get()), append_time: append_time.into(), batch };
            frames.push((stored, compacted_at.map(Timestamp::new)));
        }
        frames
    })
}

fn records(stored: &StoredBatch) -> impl Iterator<Item = Record> + use<> {
    stored.batch.records(&Limits::default()).unwrap().into_owned().map(Result::unwrap)
}

/// What a read of `batches` returns.
fn bounded(batches: &[&StoredBatch], max_bytes: usize) -> BoundedRead {
    let mut total = 0;
    let fitting = batches.iter().take_while(|stored| {
        total += stored.batch.size_bytes();
        total <= max_bytes
    });
    let count = fitting.count().max(1);
    BoundedRead::of(batches.iter().take(count).map(|stored| (*stored).clone()).collect(), max_bytes)
}

/// An entry for a part of the file. It begins anywhere, and ends before or after a batch.
fn part_of(entry: FileEntry, frames: &[Frame], [start, end]: [prop::sample::Index; 2]) -> FileEntry {
    let start = entry.start + start.index((entry.end.get() - entry.start.get()) as usize) as u64;
    let borders =
        frames.iter().flat_map(|(stored, _)| [stored.batch.base_offset(), stored.batch.last_offset().next()]);
    let ends: Vec<_> = borders.filter(|border| *border > start).collect();
    FileEntry { start, end: *end.get(&ends), ..entry }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn the_entry_describes_the_file(frames in arbitrary_frames()) {
        let (bytes, entry) = write(&frames);
        let mut hasher = FileHasher::default();
        hasher.update(&bytes);
        let batches = || frames.iter().map(|(stored, _)| stored);
        let expected = FileEntry {
            name: hasher.finish(),
            record_count: batches().flat_map(records).count() as u64,
            first_append_time: frames[0].0.append_time,
            last_append_time: batches().map(|stored| stored.append_time).max().unwrap(),
            max_create_time: batches().flat_map(records).map(|record| record.timestamp).max().unwrap(),
            oldest_deletion: frames.iter().filter_map(|(_, compacted_at)| *compacted_at).min(),
            ..entry
        };
        prop_assert_eq!(entry, expected);
        prop_assert_eq!(read_all(&open(bytes, &entry).unwrap()).unwrap(), frames);
    }

    #[test]
    fn reads_and_searches_match_a_model(
        frames in arbitrary_frames(),
        part in option::of(any::<[prop::sample::Index; 2]>()),
        queries in vec((any::<prop::sample::Index>(), 0i64..52, prop_oneof![0usize..300, 0usize..150_000]), 8),
    ) {
        let (bytes, entry) = write(&frames);
        let entry = part.map_or(entry, |borders| part_of(entry, &frames, borders));
        let mut frames = frames;
        frames.retain(|(stored, _)| (entry.start..entry.end).contains(&stored.batch.last_offset()));
        let reader = open(bytes, &entry).unwrap();
        prop_assert_eq!(&read_all(&reader).unwrap(), &frames);
        for (from, time, max_bytes) in queries {
            let from = Offset::new(from.index(entry.end.get() as usize + 2) as u64);
            let time = Timestamp::new(time);
            let batches: Vec<_> =
                frames.iter().map(|(stored, _)| stored).filter(|stored| stored.batch.last_offset() >= from).collect();
            prop_assert_eq!(reader.read(from, Offset::MAX, max_bytes).unwrap(), bounded(&batches, max_bytes));

            let appended = batches.iter().find(|stored| stored.append_time >= time);
            let appended = appended.map(|stored| stored.batch.base_offset().max(from).max(entry.start));
            prop_assert_eq!(reader.offset_at_time(time, from).unwrap(), appended);

            let earlier = frames.iter().take_while(|(stored, _)| stored.append_time <= time);
            let end = earlier.last().map(|(stored, _)| stored.batch.last_offset().next());
            prop_assert_eq!(reader.end_at(time).unwrap(), end);

            let mut created = Vec::new();
            for stored in batches {
                for record in records(stored).filter(|record| record.offset >= from.max(entry.start)) {
                    let term = stored.term;
                    created.push(TimestampedOffset { offset: record.offset, create_time: record.timestamp, term });
                }
            }
            let first = created.iter().copied().find(|record| record.create_time >= time);
            prop_assert_eq!(reader.offset_at_create_time(time, from).unwrap(), first);
            let latest = created.into_iter().min_by_key(|record| Reverse(record.create_time));
            prop_assert_eq!(reader.max_create_time(from).unwrap(), latest);
        }

        let mut prefixes = Vec::new();
        for key in (0u8..9).map(|key| [key]) {
            let has_key = |stored: &StoredBatch| records(stored).any(|record| record.key.as_deref() == Some(&key));
            let batches = frames.iter().filter(|(stored, _)| has_key(stored));
            let offsets: Vec<_> = batches.map(|(stored, _)| stored.batch.base_offset()).collect();
            prefixes.extend(offsets.iter().map(|_| (key_hash(&key) >> 64) as u64));
            prop_assert_eq!(reader.batches_with_key(&key).unwrap(), offsets);
        }
        prefixes.sort_unstable();
        let mut found = Vec::new();
        reader.key_hashes(|prefix| found.push(prefix)).unwrap();
        prop_assert_eq!(found, prefixes);
    }
}

/// Counts the bytes that are read.
#[derive(Debug)]
struct Counting {
    bytes: Bytes,
    read: AtomicUsize,
}

impl Counting {
    fn open(frames: &[Frame]) -> (Arc<Self>, FileReader) {
        let (bytes, entry) = write(frames);
        let source = Arc::new(Self { bytes, read: AtomicUsize::new(0) });
        let reader = FileReader::open(source.clone(), &entry).unwrap();
        (source, reader)
    }

    /// The bytes since the last call.
    fn take(&self) -> usize {
        self.read.swap(0, Ordering::Relaxed)
    }
}

impl ReadAt for Counting {
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.read.fetch_add(buf.len(), Ordering::Relaxed);
        self.bytes.read_exact_at(buf, position)
    }
}

#[test]
fn keys_are_found_across_pages_without_reading_the_whole_index() {
    let frame = |number: u64| (sample::batch(2 * number, &[&number.to_string(), "frequent"], None), None);
    let frames: Vec<_> = (0..700).map(frame).collect();
    let (source, reader) = Counting::open(&frames);
    assert!(source.take() < 1_000);
    for number in 0..800 {
        let expected = (number < 700).then_some(Offset::new(2 * number));
        assert_eq!(reader.batches_with_key(number.to_string().as_bytes()).unwrap(), expected.as_slice());
        assert!(source.take() <= 2 * 4_100);
    }
    let all: Vec<_> = frames.iter().map(|(stored, _)| stored.batch.base_offset()).collect();
    assert_eq!(reader.batches_with_key(b"frequent").unwrap(), all);
}

#[test]
fn a_large_batch_that_exceeds_the_limit_is_not_read() {
    let small = sample::batch(0, &["a"], None);
    let large = sample::batch(1, &["b"], Some(&[0; 100_000]));
    let (source, reader) = Counting::open(&[(small.clone(), None), (large.clone(), None)]);
    let too_large = BoundedRead::TooLarge { bytes: large.batch.size_bytes(), append_time: large.append_time };
    assert_eq!(reader.read(Offset::new(0), Offset::MAX, 50_000).unwrap(), BoundedRead::Batches(vec![small]));
    assert_eq!(reader.read(Offset::new(1), Offset::MAX, 50_000).unwrap(), too_large);
    assert!(source.take() < 1_000);
}

#[test]
fn a_file_without_batches_is_not_written() {
    let mut out = Vec::new();
    assert_eq!(
        FileWriter::new(PartitionId::new(1), 0, Offset::new(0)).finish(Offset::new(9), &mut out),
        None
    );
    assert_eq!(out, []);
}

#[test]
fn a_batch_out_of_order_is_rejected() {
    let mut writer = FileWriter::new(PartitionId::new(1), 0, Offset::new(0));
    writer.push(&sample::batch(0, &["a", "b"], None), None, &mut Vec::new()).unwrap();
    let mut out = Vec::new();
    writer.push(&sample::batch(1, &["c"], None), None, &mut out).unwrap_err();
    assert_eq!((out.len(), writer.record_count()), (0, 2));
}

/// Uses every byte of a file.
fn verify(bytes: impl Into<Bytes>, entry: &FileEntry) -> Result<(), FormatError> {
    let reader = open(bytes, entry)?;
    read_all(&reader)?;
    reader.key_hashes(drop)
}

#[test]
fn every_changed_byte_is_detected() {
    let (bytes, entry) = write(&sample::frames());
    verify(bytes.clone(), &entry).unwrap();
    for position in 0..bytes.len() {
        for flip in [0x01, 0x10, 0x80, 0xff] {
            let mut changed = bytes.to_vec();
            changed[position] ^= flip;
            let result = verify(changed, &entry);
            assert!(matches!(result, Err(FormatError::Damaged { .. })), "byte {position}: {result:?}");
        }
    }
}

#[test]
fn a_truncated_file_does_not_open() {
    let (bytes, entry) = write(&sample::frames());
    for len in 0..bytes.len() {
        for size_bytes in [entry.size_bytes, len as u64] {
            let result = open(bytes.slice(..len), &FileEntry { size_bytes, ..entry });
            assert!(matches!(result, Err(FormatError::Damaged { .. })), "{len} bytes: {result:?}");
        }
    }
}

#[test]
fn another_file_does_not_open() {
    let (bytes, entry) = write(&sample::frames());
    for other in [
        FileEntry { start: entry.start.prev().unwrap(), ..entry },
        FileEntry { end: entry.end.next(), ..entry },
        FileEntry { size_bytes: u64::MAX, ..entry },
    ] {
        assert!(matches!(open(bytes.clone(), &other), Err(FormatError::Damaged { .. })), "{other:?}");
    }
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let (bytes, entry) = write(&sample::frames());
    let mut bytes = bytes.to_vec();
    bytes[8] = 2;
    let checksum = crc32c::crc32c(&[&bytes[..12], &bytes[16..32]].concat());
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    assert!(matches!(open(bytes, &entry), Err(FormatError::Newer { version: 2 })));
}

#[test]
fn batches_before_damage_and_in_later_blocks_are_returned() {
    // Each block has three batches.
    let batches: Vec<_> = (0..6).map(|offset| sample::batch(offset, &["a"], Some(&[0; 10_000]))).collect();
    let (bytes, entry) = write(&batches.iter().map(|stored| (stored.clone(), None)).collect::<Vec<_>>());
    let mut bytes = bytes.to_vec();
    bytes[15_000] = 1;
    let reader = open(bytes, &entry).unwrap();
    let read = |from| reader.read(Offset::new(from), Offset::MAX, usize::MAX);
    assert_eq!(read(0).unwrap(), BoundedRead::Batches(batches[..1].to_vec()));
    assert!(matches!(read(1), Err(FormatError::Damaged { .. })));
    assert_eq!(read(3).unwrap(), BoundedRead::Batches(batches[3..].to_vec()));
}
