//! Compatibility with batches that Kafka's client wrote.

use bytes::Bytes;
use varve_types::{Batch, BatchError, Compression, Limits, Record};

use crate::sample;

fn fixture(compression: Compression) -> Batch {
    let path = format!("{}/tests/fixtures/kafka-{compression}.batch", env!("CARGO_MANIFEST_DIR"));
    Batch::decode(std::fs::read(path).unwrap().into()).unwrap()
}

fn owned(batch: &Batch) -> Vec<Record> {
    batch.records(&Limits::default()).unwrap().into_owned().collect::<Result<_, _>>().unwrap()
}

#[test]
fn batches_of_every_codec_are_decoded() {
    for compression in Compression::ALL {
        let batch = fixture(compression);
        batch.validate(&Limits::default()).unwrap();
        assert_eq!(batch.compression(), compression);
        assert_eq!(batch.producer(), Some(sample::PRODUCER));
        assert_eq!(batch.base_offset(), sample::BASE_OFFSET);
        assert_eq!(owned(&batch), sample::records(), "{compression}");
    }
}

#[test]
fn uncompressed_batches_have_the_same_encoding() {
    // Only the partition leader epoch differs, which the checksum does not cover.
    let theirs = fixture(Compression::None);
    let ours = sample::batch(Compression::None);
    assert_eq!(theirs.as_bytes()[..12], ours.as_bytes()[..12]);
    assert_eq!(theirs.as_bytes()[16..], ours.as_bytes()[16..]);
}

#[test]
fn records_of_an_uncompressed_batch_share_its_memory() {
    let batch = fixture(Compression::None);
    let within = |part: &Bytes| batch.as_bytes().as_ptr_range().contains(&part.as_ptr());
    let records = owned(&batch);
    let values: Vec<_> = records.iter().filter_map(|record| record.value.as_ref()).collect();
    assert!(values.iter().all(|value| value.is_empty() || within(value)));
    assert!(values.iter().any(|value| !value.is_empty()));
}

#[test]
fn the_decompressed_size_is_limited() {
    // Java's zstd frames do not contain the decompressed size, so the limit is reached in the middle of the stream.
    let tight = Limits { decompressed_bytes_max: 60_000, ..Limits::default() };
    for compression in Compression::ALL.into_iter().skip(1) {
        let result = fixture(compression).validate(&tight);
        assert!(
            matches!(result, Err(BatchError::OverLimit { limit: 60_000, .. })),
            "{compression}: {result:?}"
        );
    }
}
