//! Invalid batches are rejected with the correct error.

use std::io::Write;

use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use varve_types::{
    BATCH_BYTES_MAX, Batch, BatchBuilder, BatchError, Compression, Limits, RecordFault, Timestamp,
};

use crate::raw_batch::RawBatch;

fn decode(batch: &RawBatch) -> Result<Batch, BatchError> {
    Batch::decode(batch.encode().into())
}

fn validate(batch: &RawBatch) -> Result<(), BatchError> {
    decode(batch).expect("the header is valid").validate(&Limits::default())
}

#[track_caller]
fn assert_field(result: Result<Batch, BatchError>, name: &str, value: i64) {
    let Err(BatchError::Field { field, found, .. }) = result else { panic!("{result:?}") };
    assert_eq!((field, found), (name, value));
}

#[test]
fn a_valid_batch_is_accepted() {
    assert_eq!(validate(&RawBatch::one_record()), Ok(()));
}

#[test]
fn other_magic_bytes_are_rejected() {
    for magic in [0, 1, 3, -1] {
        assert_eq!(
            decode(&RawBatch { magic, ..RawBatch::one_record() }),
            Err(BatchError::Magic { found: magic })
        );
    }
}

#[test]
fn unknown_codecs_are_rejected() {
    for code in 5..8 {
        assert_field(
            decode(&RawBatch { attributes: code, ..RawBatch::one_record() }),
            "compression",
            code.into(),
        );
    }
}

#[test]
fn invalid_record_counts_are_rejected() {
    let counts =
        |count, last_offset_delta| decode(&RawBatch { count, last_offset_delta, ..RawBatch::one_record() });
    assert_field(counts(0, -1), "record count", 0);
    assert_field(counts(-1, -2), "record count", -1);
    assert_field(counts(i32::MIN, i32::MAX), "record count", i32::MIN.into());
    assert_field(counts(1, 1_000_000), "last offset delta", 1_000_000);
    assert_field(counts(2, 0), "last offset delta", 0);
    assert_eq!(
        counts(1_000_001, 1_000_000),
        Err(BatchError::OverLimit { field: "record count", found: 1_000_001, limit: 1_000_000 })
    );
}

#[test]
fn producers_cannot_send_a_batch_with_gaps() {
    let raw = RawBatch { last_offset_delta: 1, ..RawBatch::one_record() };
    let batch = decode(&raw).unwrap();
    let limits = Limits::default();
    assert_field(batch.check_dense().map(|()| batch.clone()), "last offset delta", 1);
    assert_field(batch.validate(&limits).map(|()| batch.clone()), "last offset delta", 1);
    assert_field(Batch::decode_and_repair(batch.into_bytes(), &limits), "last offset delta", 1);
}

#[test]
fn offsets_of_a_compacted_batch_must_rise_within_its_range() {
    let offsets = |deltas: [u8; 2]| {
        let records = deltas.map(|delta| [12, 0, 0, 2 * delta, 1, 1, 0]).concat();
        let batch = decode(&RawBatch { last_offset_delta: 4, ..RawBatch::new(0, 2, &records) }).unwrap();
        let records = batch.records(&Limits::default()).unwrap();
        records.iter().map(|record| Ok(record?.offset.get())).collect::<Result<Vec<_>, BatchError>>()
    };
    let malformed = |record| Err(BatchError::Record { record, fault: RecordFault::OffsetDelta });
    assert_eq!(offsets([0, 1]), Ok(vec![0, 1]));
    assert_eq!(offsets([3, 4]), Ok(vec![3, 4]));
    assert_eq!(offsets([2, 2]), malformed(1));
    assert_eq!(offsets([2, 1]), malformed(1));
    assert_eq!(offsets([2, 5]), malformed(1));
    assert_eq!(offsets([4, 5]), malformed(0));
}

#[test]
fn invalid_base_offsets_are_rejected() {
    assert_field(decode(&RawBatch { base_offset: -1, ..RawBatch::one_record() }), "base offset", -1);
    assert!(decode(&RawBatch { base_offset: i64::MAX, ..RawBatch::one_record() }).is_ok());
    let beyond = RawBatch { base_offset: i64::MAX, count: 2, last_offset_delta: 1, ..RawBatch::one_record() };
    assert_field(decode(&beyond), "base offset", i64::MAX);
}

#[test]
fn incomplete_producer_fields_are_rejected() {
    let producer = |producer_id, producer_epoch, base_sequence| {
        decode(&RawBatch { producer_id, producer_epoch, base_sequence, ..RawBatch::one_record() })
    };
    assert!(producer(0, 0, 0).unwrap().producer().is_some());
    assert!(producer(-1, 5, 5).unwrap().producer().is_none());
    assert_field(producer(-2, 0, 0), "producer id", -2);
    assert_field(producer(1, -1, 0), "producer epoch", -1);
    assert_field(producer(1, 0, -1), "base sequence", -1);
}

#[test]
fn invalid_lengths_are_rejected() {
    let peek = |len: i32| Batch::peek_len(&[&[0; 8][..], &len.to_be_bytes()].concat());
    assert_eq!(peek(49), Ok(Some(61)));
    assert_eq!(peek(48), Err(BatchError::Length { found: 12, claimed: 60 }));
    assert_eq!(peek(-1), Err(BatchError::Length { found: 12, claimed: 11 }));
    assert_eq!(peek(i32::MIN), Err(BatchError::Length { found: 12, claimed: i64::from(i32::MIN) + 12 }));
    assert_eq!(peek(BATCH_BYTES_MAX as i32 - 12), Ok(Some(BATCH_BYTES_MAX)));
    assert!(matches!(peek(BATCH_BYTES_MAX as i32 - 11), Err(BatchError::OverLimit { .. })));
    assert!(matches!(peek(i32::MAX), Err(BatchError::OverLimit { .. })));
    assert_eq!(Batch::peek_len(&[0; 11]), Ok(None));
}

#[test]
fn unsupported_features_are_rejected() {
    for (bit, name) in [
        (3, "append times set by the producer"),
        (4, "a transaction without a producer"),
        (5, "control records"),
        (6, "a delete horizon"),
        (7, "an unknown attribute bit"),
        (15, "an unknown attribute bit"),
    ] {
        let attributes = 1 << bit;
        let expected = Err(BatchError::Unsupported { feature: name, attributes });
        assert_eq!(validate(&RawBatch { attributes, ..RawBatch::one_record() }), expected, "bit {bit}");
    }
}

/// Kafka's Java clients cannot read them.
#[test]
fn linked_lz4_blocks_are_rejected() {
    let info = FrameInfo::new().block_mode(BlockMode::Linked);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(&[12, 0, 0, 0, 1, 1, 0]).unwrap();
    let payload = encoder.finish().unwrap();
    let attributes = Compression::Lz4 as u16;
    let expected = Err(BatchError::Unsupported { feature: "linked LZ4 blocks", attributes });
    assert_eq!(validate(&RawBatch::new(attributes, 1, &payload)), expected);
}

#[test]
fn records_that_contradict_the_header_are_rejected() {
    let record = [12, 0, 0, 0, 1, 1, 0];
    assert_eq!(
        validate(&RawBatch::new(0, 1, &[record, record].concat())),
        Err(BatchError::Trailing { found: 7 })
    );
    let repeated = BatchError::Record { record: 1, fault: RecordFault::OffsetDelta };
    assert_eq!(validate(&RawBatch::new(0, 2, &[record, record].concat())), Err(repeated));
    let missing = BatchError::Record { record: 1, fault: RecordFault::Length };
    assert_eq!(validate(&RawBatch::new(0, 2, &record)), Err(missing));
}

#[test]
fn a_record_with_too_many_headers_is_rejected() {
    // A record of 32,778 bytes with 16,385 headers, which have an empty name and no value.
    let fields: [u8; 11] = [0x94, 0x80, 0x04, 0, 0, 0, 1, 1, 0x82, 0x80, 0x02];
    let record = [&fields[..], &[0, 1].repeat(16_385)].concat();
    let expected = Err(BatchError::Record { record: 0, fault: RecordFault::TooManyHeaders });
    assert_eq!(validate(&RawBatch::new(0, 1, &record)), expected);
}

#[test]
fn a_wrong_max_timestamp_is_rejected() {
    for max_timestamp in [999, 1_001, i64::MAX, i64::MIN] {
        let result = validate(&RawBatch { max_timestamp, ..RawBatch::one_record() });
        let Err(BatchError::Field { field: "max timestamp", found, .. }) = result else {
            panic!("{result:?}")
        };
        assert_eq!(found, max_timestamp);
    }
}

#[test]
fn corruption_is_reported_before_invalid_fields() {
    // The codec, the last offset delta and the record count, each set to an invalid value.
    for index in [22, 23, 57] {
        let mut bytes = RawBatch::one_record().encode();
        bytes[index] = 0xff;
        assert!(matches!(Batch::decode(bytes.into()), Err(BatchError::Checksum { .. })), "byte {index}");
    }
}

#[test]
fn batches_over_the_limits_are_rejected() {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    for _ in 0..100 {
        builder.push(Timestamp::new(0), Some(b"key"), Some(&[7; 97]), &[]).unwrap();
    }
    let batch = builder.build().unwrap();
    assert_eq!(batch.compression(), Compression::Lz4);
    let size = batch.size_bytes();
    let raw = batch.records(&Limits::default()).unwrap().size_bytes();
    let with = |limits: Limits| batch.validate(&limits);
    let over = |field, found: usize, limit: usize| {
        Err(BatchError::OverLimit { field, found: found as u64, limit: limit as u64 })
    };
    let all = Limits::default();

    assert_eq!(with(Limits { batch_bytes_max: size, ..all }), Ok(()));
    assert_eq!(with(Limits { batch_bytes_max: size - 1, ..all }), over("size in bytes", size, size - 1));
    assert_eq!(with(Limits { records_max: 100, ..all }), Ok(()));
    assert_eq!(with(Limits { records_max: 99, ..all }), over("record count", 100, 99));
    assert_eq!(with(Limits { record_bytes_max: 100, ..all }), Ok(()));
    assert_eq!(with(Limits { record_bytes_max: 99, ..all }), over("record size in bytes", 100, 99));
    assert_eq!(with(Limits { decompressed_bytes_max: raw, ..all }), Ok(()));
    assert_eq!(
        with(Limits { decompressed_bytes_max: raw - 1, ..all }),
        over("decompressed size in bytes", raw, raw - 1)
    );
}
