//! Compacted batches contain exactly the retained records, and remain readable.

use proptest::collection::vec;
use proptest::prelude::*;
use varve_types::{
    BATCH_BYTES_MAX, Batch, BatchBuilder, Compression, HeaderRef, Limits, Offset, ProducerEpoch, ProducerId,
    Record, Sequence, Timestamp,
};

use crate::raw_batch::RawBatch;

fn records(batch: &Batch, limits: &Limits) -> Vec<Record> {
    batch.records(limits).unwrap().into_owned().map(Result::unwrap).collect()
}

fn batch_of(compression: Compression, limits: Limits, values: &[&[u8]]) -> Batch {
    let mut builder = BatchBuilder::with_limits(compression, limits);
    for value in values {
        builder.push(Timestamp::new(0), None, Some(value), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// Bytes that cannot be compressed (xorshift).
fn noise(len: usize) -> Vec<u8> {
    let mut state = 1u64;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..len).map(next).collect()
}

/// Removes the first record, and checks that a reader gets the others.
fn without_first(batch: &Batch, limits: &Limits) -> Batch {
    let retained = batch.retain(limits, |record| record.offset != batch.base_offset()).unwrap().unwrap();
    let received = Batch::decode(retained.into_bytes()).unwrap();
    assert!(records(&received, limits) == records(batch, limits)[1..]);
    received
}

proptest! {
    /// Each record has a timestamp, and the number of compactions that it survives.
    #[test]
    fn repeated_compaction_keeps_exactly_the_chosen_records(
        codec in 0usize..5,
        inputs in vec((-1_000i64..1_000, 0u8..3), 1..20),
        first in 100u64..122,
    ) {
        let limits = Limits::default();
        let mut builder = BatchBuilder::new(Compression::ALL[codec]);
        builder.producer(ProducerId::new(7), ProducerEpoch::new(1), Sequence::new(3));
        for (number, (time, _)) in inputs.iter().enumerate() {
            let headers = [HeaderRef { name: "name", value: None }];
            builder.push(Timestamp::new(*time), Some(&[number as u8]), Some(&[7; 200]), &headers).unwrap();
        }
        let original = builder.build().unwrap().with_base_offset(Offset::new(100));
        let mut batch = original.clone();
        let mut expected = records(&batch, &limits);
        for round in 0..2 {
            let survives = |offset: Offset| inputs[offset.get() as usize - 100].1 > round;
            let retained = batch.retain(&limits, |record| survives(record.offset)).unwrap();
            expected.retain(|record| survives(record.offset));
            prop_assert_eq!(retained.is_none(), expected.is_empty());
            let Some(retained) = retained else { break };
            batch = Batch::decode(retained.into_bytes()).unwrap();

            prop_assert_eq!(&records(&batch, &limits), &expected);
            prop_assert_eq!(batch.record_count() as usize, expected.len());
            prop_assert_eq!(Some(batch.max_timestamp()), expected.iter().map(|record| record.timestamp).max());
            let unchanged = |batch: &Batch| (batch.base_offset(), batch.last_offset(), batch.producer(), batch.compression());
            prop_assert_eq!(unchanged(&batch), unchanged(&original));
            prop_assert_eq!(batch.validate(&limits).is_ok(), expected.len() == inputs.len());

            let first = Offset::new(first);
            let later = &expected[expected.partition_point(|record| record.offset < first)..];
            let all = batch.records(&limits).unwrap();
            let part: Vec<_> = all.copy_part(first, 0).map(Result::unwrap).collect();
            prop_assert_eq!(&part[..], &later[..later.len().min(1)]);
            let rest: Vec<_> = all.into_owned_from(first).map(Result::unwrap).collect();
            prop_assert_eq!(&rest[..], later);
        }
    }
}

#[test]
fn a_batch_that_keeps_all_records_is_not_copied() {
    let batch = batch_of(Compression::Zstd, Limits::default(), &[&[0; 100], &[1; 100]]);
    let retained = batch.retain(&Limits::default(), |_| true).unwrap().unwrap();
    assert_eq!(retained.as_bytes().as_ptr(), batch.as_bytes().as_ptr());
}

#[test]
fn records_that_do_not_shrink_are_not_compressed() {
    let limits = Limits::default();
    let batch = batch_of(Compression::Gzip, limits, &[&[0; 1_000], b"short"]);
    assert_eq!(batch.compression(), Compression::Gzip);
    assert_eq!(without_first(&batch, &limits).compression(), Compression::None);
}

#[test]
fn the_compression_ratio_stays_within_the_limit() {
    let limits = Limits { ratio_max: 10, ratio_exempt_bytes: 0, ..Limits::default() };
    for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        // Only the first record keeps the ratio low.
        let batch = batch_of(compression, limits, &[&noise(10_000), &[0; 50_000]]);
        assert_eq!(batch.compression(), compression);
        assert!(without_first(&batch, &limits).size_bytes() < 5_100);
    }
}

#[test]
fn records_of_a_stronger_compressor_still_fit_into_a_batch() {
    let limits = Limits { record_bytes_max: usize::MAX, ..Limits::default() };
    // The record repeats at a distance that exceeds the window of zstd's default level.
    let value = noise(BATCH_BYTES_MAX / 3 + 1);
    let mut encoded = vec![12, 0, 0, 0, 1, 1, 0];
    for number in 1..4 {
        let mut record = batch_of(Compression::None, limits, &[&value]).as_bytes()[61..].to_vec();
        // The offset delta follows the length (4 bytes), the attributes and the timestamp delta.
        record[6] = 2 * number;
        encoded.extend(record);
    }
    let mut producer = zstd::bulk::Compressor::new(1).unwrap();
    producer.set_parameter(zstd::zstd_safe::CParameter::WindowLog(24)).unwrap();
    producer.set_parameter(zstd::zstd_safe::CParameter::EnableLongDistanceMatching(true)).unwrap();
    let raw = RawBatch::new(Compression::Zstd as u16, 4, &producer.compress(&encoded).unwrap());
    let batch = Batch::decode(raw.encode().into()).unwrap();
    assert!(without_first(&batch, &limits).size_bytes() < 2 * value.len());
}

#[test]
fn records_that_no_longer_fit_into_one_batch_are_split() {
    let mut builder = BatchBuilder::new(Compression::Zstd);
    builder.producer(ProducerId::new(7), ProducerEpoch::new(1), Sequence::new(i32::MAX - 100));
    for (number, value) in (0..).zip(noise(30_000).chunks(100)) {
        let headers = [HeaderRef { name: "name", value: Some(&[0; 30]) }];
        builder.push(Timestamp::new(number * 7 % 200), Some(b"key"), Some(value), &headers).unwrap();
    }
    let batch = builder.build().unwrap().with_base_offset(Offset::new(1000));
    assert_eq!(batch.compression(), Compression::Zstd);
    // As if the producer had compressed the records to this size.
    let limits = Limits { batch_bytes_max: 10_000, ..Limits::default() };
    let is_kept = |offset: Offset| offset.get() % 13 != 12;
    assert!(batch.retain(&limits, |record| is_kept(record.offset)).is_err());

    let mut next = batch.base_offset();
    let mut found = Vec::new();
    for part in batch.retain_or_split(&limits, |record| is_kept(record.offset)).unwrap() {
        let part = Batch::decode(part.into_bytes()).unwrap();
        assert!(part.size_bytes() <= limits.batch_bytes_max);
        assert_eq!(part.base_offset(), next);
        let (id, epoch, sequence) = batch.producer().unwrap();
        assert_eq!(part.producer(), Some((id, epoch, sequence.wrapping_add(next.get() as u32 - 1000))));
        let records = records(&part, &limits);
        assert_eq!(Some(part.max_timestamp()), records.iter().map(|record| record.timestamp).max());
        found.extend(records);
        next = part.last_offset().next();
    }
    assert_eq!(next, batch.last_offset().next());
    let mut expected = records(&batch, &limits);
    expected.retain(|record| is_kept(record.offset));
    assert!(found == expected);
}
