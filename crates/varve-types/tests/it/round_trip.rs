//! Encoded records are decoded unchanged, with every codec.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use varve_types::{
    BATCH_BYTES_MAX, Batch, BatchBuilder, BatchError, BuildError, Compression, Header, HeaderRef, Limits,
    Offset, ProducerEpoch, ProducerId, PushError, RECORD_HEADERS_MAX, Record, Sequence, Timestamp,
};

use crate::sample;

fn compression() -> impl Strategy<Value = Compression> {
    proptest::sample::select(Compression::ALL.to_vec())
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![vec(any::<u8>(), 0..200), vec(Just(7u8), 0..9_000)].prop_map(Bytes::from)
}

fn record() -> impl Strategy<Value = Record> {
    let header = (".{0,12}", option::of(bytes())).prop_map(|(name, value)| Header { name, value });
    let timestamp = prop_oneof![any::<i32>().prop_map(i64::from), -(1i64 << 61)..1 << 61];
    (timestamp, option::of(bytes()), option::of(bytes()), vec(header, 0..4)).prop_map(
        |(timestamp, key, value, headers)| Record {
            offset: Offset::default(),
            timestamp: Timestamp::new(timestamp),
            key,
            value,
            headers,
        },
    )
}

/// Records with consecutive offsets from `base`.
fn records(base: Offset) -> impl Strategy<Value = Vec<Record>> {
    vec(record(), 1..20).prop_map(move |mut records| {
        for (index, record) in records.iter_mut().enumerate() {
            record.offset = base + index as u64;
        }
        records
    })
}

fn owned(batch: &Batch) -> Vec<Record> {
    batch.records(&Limits::default()).unwrap().into_owned().collect::<Result<_, _>>().unwrap()
}

proptest! {
    #[test]
    fn records_are_decoded_unchanged(compression in compression(), records in records(Offset::new(9_000))) {
        let mut builder = BatchBuilder::new(compression);
        sample::push_all(&mut builder, &records);
        let batch = builder.build().unwrap().with_base_offset(Offset::new(9_000));
        let received = Batch::decode(batch.clone().into_bytes()).unwrap();
        received.validate(&Limits::default()).unwrap();
        prop_assert_eq!(received.record_count() as usize, records.len());
        prop_assert_eq!(received.max_timestamp(), records.iter().map(|record| record.timestamp).max().unwrap());
        prop_assert_eq!(owned(&received), records);
    }

    #[test]
    fn parts_of_a_batch_have_all_records(
        records in records(Offset::new(9_000)),
        bytes_max in 0..20_000_usize,
    ) {
        let mut builder = BatchBuilder::new(Compression::None);
        sample::push_all(&mut builder, &records);
        let batch = builder.build().unwrap().with_base_offset(Offset::new(9_000));
        let all = batch.records(&Limits::default()).unwrap();
        let mut parts = Vec::new();
        while parts.len() < records.len() {
            let next = records[parts.len()].offset;
            let rest: Vec<Record> = all.clone().into_owned_from(next).collect::<Result<_, _>>().unwrap();
            prop_assert_eq!(&rest, &records[parts.len()..]);
            let part: Vec<Record> = all.copy_part(next, bytes_max).collect::<Result<_, _>>().unwrap();
            let values = part.iter().flat_map(|record| &record.value);
            let is_within_limit = values.map(Bytes::len).sum::<usize>() <= bytes_max;
            prop_assert!(part.len() == 1 || (is_within_limit && !part.is_empty()));
            parts.extend(part);
        }
        prop_assert_eq!(parts, records);
    }

    #[test]
    fn a_reused_builder_encodes_like_a_new_one(
        compression in compression(),
        first in records(Offset::default()),
        second in records(Offset::default()),
    ) {
        let mut used = BatchBuilder::new(compression);
        sample::push_all(&mut used, &first);
        used.build().unwrap();
        sample::push_all(&mut used, &first);
        used.clear();
        sample::push_all(&mut used, &second);
        let mut new = BatchBuilder::new(compression);
        sample::push_all(&mut new, &second);
        prop_assert_eq!(used.build().unwrap(), new.build().unwrap());
    }

    #[test]
    fn concatenated_batches_are_split(counts in vec(1usize..4, 0..6)) {
        let batches: Vec<_> = counts.iter().map(|&count| numbered(count)).collect();
        let mut joined: Bytes = batches.iter().flat_map(|batch| batch.as_bytes().to_vec()).collect();
        for batch in batches {
            prop_assert_eq!(Batch::split_first(&mut joined), Ok(Some(batch)));
        }
        prop_assert_eq!(Batch::split_first(&mut joined), Ok(None));
    }
}

fn numbered(count: usize) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    for number in 0..count {
        builder.push(Timestamp::new(number as i64), None, Some(&[number as u8]), &[]).unwrap();
    }
    builder.build().unwrap()
}

#[test]
fn every_codec_compresses_the_sample() {
    let plain = sample::batch(Compression::None).size_bytes();
    for compression in Compression::ALL.into_iter().skip(1) {
        let batch = sample::batch(compression);
        assert_eq!(batch.compression(), compression);
        assert!(batch.size_bytes() * 10 < plain, "{compression}: {} of {plain} bytes", batch.size_bytes());
    }
}

#[test]
fn a_batch_that_compression_would_enlarge_stays_uncompressed() {
    let mut builder = BatchBuilder::new(Compression::Zstd);
    builder.push(Timestamp::new(0), None, Some(b"!"), &[]).unwrap();
    assert_eq!(builder.build().unwrap().compression(), Compression::None);
}

#[test]
fn a_batch_over_the_ratio_limit_stays_uncompressed() {
    let mut builder = BatchBuilder::new(Compression::Zstd);
    let zeros = vec![0; 1024 * 1024];
    for _ in 0..7 {
        builder.push(Timestamp::new(0), None, Some(&zeros), &[]).unwrap();
    }
    let batch = builder.build().unwrap();
    assert_eq!(batch.compression(), Compression::None);
    batch.validate(&Limits::default()).unwrap();
}

#[test]
fn with_base_offset_copies_shared_batches() {
    let batch = numbered(3);
    let address = batch.as_bytes().as_ptr();
    let alone = batch.with_base_offset(Offset::new(5));
    assert_eq!(alone.as_bytes().as_ptr(), address);

    let shared = alone.clone();
    let stamped = alone.with_base_offset(Offset::new(8));
    assert_ne!(stamped.as_bytes().as_ptr(), address);
    assert_eq!(shared.base_offset(), Offset::new(5));
    assert_eq!(stamped.last_offset(), Offset::new(10));
    assert_eq!(stamped.checksum(), shared.checksum());
    assert_eq!(Batch::decode(stamped.clone().into_bytes()), Ok(stamped.clone()));
}

#[test]
fn with_base_offset_releases_the_memory_of_a_large_request() {
    const OTHER_BYTES: usize = 1 << 20;
    let encoded = numbered(3).into_bytes();
    for (before, after) in [(OTHER_BYTES, 0), (0, OTHER_BYTES)] {
        for offset in [0, 7] {
            let request = Bytes::from([vec![0; before], encoded.to_vec(), vec![0; after]].concat());
            let batch = Batch::decode(request.slice(before..before + encoded.len())).unwrap();
            drop(request);
            let stamped = batch.with_base_offset(Offset::new(offset));
            let mut memory = stamped.into_bytes().try_into_mut().unwrap();
            assert!(!memory.try_reclaim(OTHER_BYTES / 2), "{before} bytes before it, offset {offset}");
        }
    }
}

#[test]
fn the_builder_enforces_its_limits_and_keeps_earlier_records() {
    let limits = Limits { record_bytes_max: 10, batch_bytes_max: 100, records_max: 3, ..Limits::default() };
    let mut builder = BatchBuilder::with_limits(Compression::None, limits);
    let mut push = |bytes: usize| builder.push(Timestamp::new(0), None, Some(&vec![0; bytes]), &[]);
    assert_eq!(push(11), Err(PushError::RecordTooLarge { found: 11, limit: 10 }));
    // The header takes 61 bytes, and each record 7 more than its value: 78, then 95.
    assert_eq!((push(10), push(10), push(10)), (Ok(()), Ok(()), Err(PushError::Full)));
    let batch = builder.build().unwrap();
    assert_eq!((batch.record_count(), batch.size_bytes()), (2, 95));
    batch.validate(&limits).unwrap();

    let mut push = |bytes: usize| builder.push(Timestamp::new(0), None, Some(&vec![0; bytes]), &[]);
    assert_eq!((push(1), push(1), push(1), push(1)), (Ok(()), Ok(()), Ok(()), Err(PushError::Full)));
    builder.build().unwrap().validate(&limits).unwrap();
}

#[test]
fn the_builder_enforces_the_maximum_batch_size() {
    let limits = Limits {
        batch_bytes_max: usize::MAX,
        records_max: u32::MAX,
        record_bytes_max: usize::MAX,
        ..Limits::default()
    };
    let mut builder = BatchBuilder::with_limits(Compression::None, limits);
    let half = vec![0; BATCH_BYTES_MAX / 2];
    builder.push(Timestamp::new(0), None, Some(&half), &[]).unwrap();
    assert_eq!(builder.push(Timestamp::new(0), None, Some(&half), &[]), Err(PushError::Full));
    builder.push(Timestamp::new(0), None, Some(&half[100..]), &[]).unwrap();
    let batch = builder.build().unwrap();
    assert_eq!(Batch::decode(batch.clone().into_bytes()), Ok(batch));
}

#[test]
fn the_builder_enforces_the_maximum_number_of_headers() {
    let headers = vec![HeaderRef { name: "", value: None }; RECORD_HEADERS_MAX + 1];
    let mut builder = BatchBuilder::new(Compression::None);
    let mut push = |headers: &[HeaderRef<'_>]| builder.push(Timestamp::new(0), None, None, headers);
    assert_eq!(push(&headers), Err(PushError::TooManyHeaders { found: headers.len() }));
    assert_eq!(push(&headers[1..]), Ok(()));
    builder.build().unwrap().validate(&Limits::default()).unwrap();
}

#[test]
fn the_builder_rejects_invalid_batches() {
    let mut builder = BatchBuilder::new(Compression::None);
    assert!(matches!(builder.build(), Err(BuildError::Empty)));
    builder.push(Timestamp::new(i64::MAX), None, None, &[]).unwrap();
    assert_eq!(builder.push(Timestamp::new(-2), None, None, &[]), Err(PushError::Timestamp));
    builder.producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(-1));
    let wrong = BatchError::Field {
        field: "base sequence",
        found: -1,
        expected: "0 or more, as it has a producer id",
    };
    assert!(matches!(builder.build(), Err(BuildError::Header(error)) if error == wrong));
    builder.producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(0));
    assert_eq!(builder.build().unwrap().record_count(), 1);
}

#[test]
fn records_are_counted_within_a_range_of_offsets() {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..8 {
        builder.push(Timestamp::new(0), None, None, &[]).unwrap();
    }
    let dense = builder.build().unwrap().with_base_offset(Offset::new(10));
    let compacted = dense.retain(&Limits::default(), |record| [11, 14, 15].contains(&record.offset.get()));
    let compacted = compacted.unwrap().unwrap();
    for (from, until, records_max, of_dense, of_compacted) in [
        (0, 99, 99, (8, 18), (3, 18)),
        (0, 99, 2, (2, 12), (2, 15)),
        (12, 99, 2, (2, 14), (2, 18)),
        (12, 14, 99, (2, 14), (0, 14)),
        (16, 99, 99, (2, 18), (0, 18)),
        (0, 5, 99, (0, 5), (0, 5)),
    ] {
        let count = |batch: &Batch| {
            let (count, end) =
                batch.count_records(Offset::new(from)..Offset::new(until), records_max).unwrap();
            (count, end.get())
        };
        assert_eq!((count(&dense), count(&compacted)), (of_dense, of_compacted), "{from} to {until}");
    }
}
