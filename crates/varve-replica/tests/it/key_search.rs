//! Searches by key, in the tail and in the archive.

use crate::fixture::{Fixture, append, within};
use std::ops::Range;
use varve_replica::{CompactionLimits, CompactionPolicy, KeyRead, Newest, Partition, ReadError, Searched};
use varve_storage::BoundedRead;
use varve_types::{BatchBuilder, Compression, Limits, Offset, Timestamp};

/// Appends a batch with a record for each key.
async fn put(partition: &Partition, keys: &[&str], value: Option<&[u8]>) {
    let mut batch = BatchBuilder::new(Compression::None);
    for key in keys {
        batch.push(Timestamp::new(5), Some(key.as_bytes()), value, &[]).unwrap();
    }
    append(partition, batch.build().unwrap()).await.unwrap();
}

/// Appends more bytes than one call searches, as seven records.
async fn fill(partition: &Partition) {
    for _ in 0..7 {
        put(partition, &["filler"], Some(&vec![0; 1_000_000])).await;
    }
}

/// Compacts all records.
async fn compact(fixture: &Fixture, partition: &Partition) {
    let policy = CompactionPolicy { segment_ms: 0, dirty_ratio: 0.0, ..CompactionPolicy::default() };
    let end = partition.progress().high_watermark;
    let passes = async {
        while partition.status().archive.clean_end < end {
            fixture.clock.advance(1);
            if let Err(error) = partition.compact(&policy, &CompactionLimits::default()).await {
                assert!(error.is_interruption(), "{error}");
            }
            tokio::task::yield_now().await;
        }
    };
    within(passes).await;
}

/// The offsets of the records with a key in a range.
fn all(partition: &Partition, key: &str, range: Range<u64>) -> Vec<u64> {
    let mut from = Offset::new(range.start);
    let until = Offset::new(range.end).min(partition.progress().high_watermark);
    let mut offsets = Vec::new();
    while from < until {
        let KeyRead { read, next } = partition.read_key(key.as_bytes(), from..until, 1 << 20).unwrap();
        let BoundedRead::Batches(batches) = read else { panic!("{read:?}") };
        for stored in batches {
            let records = stored.batch.records(&Limits::default()).unwrap();
            offsets.extend(records.iter().map(|record| record.unwrap().offset.get()));
        }
        assert!(next > from);
        from = next;
    }
    offsets
}

/// The offset of the newest record with a key.
pub(crate) fn newest(partition: &Partition, key: &str, mut searched: Option<Searched>) -> Option<u64> {
    for _ in 0..100 {
        match partition.find_newest(key.as_bytes(), searched).unwrap() {
            Newest::Found { offset, .. } => return Some(offset.get()),
            Newest::NotFound => return None,
            Newest::Incomplete(rest) => searched = Some(rest),
        }
    }
    panic!("the search makes no progress")
}

/// The state of a search for the newest record after its first call.
fn begin(partition: &Partition, key: &str) -> Option<Searched> {
    match partition.find_newest(key.as_bytes(), None).unwrap() {
        Newest::Incomplete(searched) => Some(searched),
        complete => panic!("one call has searched everything: {complete:?}"),
    }
}

#[tokio::test]
async fn keys_are_found_in_the_tail_and_in_the_archive() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    assert_eq!(newest(&partition, "a", None), None);
    put(&partition, &["a", "b", "a", "ab"], Some(b"v")).await;
    put(&partition, &["c", "", "a", "d"], Some(b"v")).await;
    put(&partition, &["c"], None).await;
    assert_eq!(all(&partition, "a", 0..100), [0, 2, 6]);
    assert_eq!(all(&partition, "a", 1..6), [2]);
    let keys = ["a", "b", "c", "", "missing"];
    assert_eq!(keys.map(|key| newest(&partition, key, None)), [Some(6), Some(1), Some(8), Some(5), None]);

    compact(&fixture, &partition).await;
    put(&partition, &["b", "b"], Some(b"v")).await;
    assert_eq!(keys.map(|key| newest(&partition, key, None)), [Some(6), Some(10), Some(8), Some(5), None]);
    assert_eq!(all(&partition, "b", 0..100), [1, 9, 10]);
    assert_eq!(all(&partition, "a", 5..100), [6], "the range begins within a batch");
    assert!(all(&partition, "a", 0..6).is_empty() && all(&partition, "a", 7..100).is_empty());

    within(partition.trim(Offset::new(6))).await.unwrap();
    assert_eq!(keys.map(|key| newest(&partition, key, None)), [Some(6), Some(10), Some(8), None, None]);
    let trimmed = partition.read_key(b"a", Offset::new(5)..Offset::MAX, 1 << 20);
    assert!(matches!(trimmed, Err(ReadError::Trimmed { .. })), "{trimmed:?}");
}

#[tokio::test]
async fn a_call_is_bounded_in_work_and_in_its_result() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    put(&partition, &["first"], Some(b"v")).await;
    fill(&partition).await;
    put(&partition, &["last"], Some(b"v")).await;
    let read =
        |key: &[u8], max_bytes| partition.read_key(key, Offset::new(0)..Offset::MAX, max_bytes).unwrap();
    let none = read(b"last", 1 << 20);
    assert!(none.read == BoundedRead::EMPTY && none.next < Offset::new(8), "{none:?}");
    assert_eq!(all(&partition, "last", 0..100), [8]);
    assert_eq!(newest(&partition, "first", begin(&partition, "first")), Some(0));

    let large = read(b"filler", 1_000);
    assert!(matches!(large.read, BoundedRead::TooLarge { .. }) && large.next == Offset::new(1), "{large:?}");
    assert_eq!(read(b"filler", 1 << 20).next, Offset::new(2));
}

#[tokio::test]
async fn the_index_avoids_a_scan() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    for key in ["a", "b", "c", "d", "e", "f"] {
        put(&partition, &[key], Some(&vec![0; 1_000_000])).await;
    }
    compact(&fixture, &partition).await;
    assert!(matches!(partition.find_newest(b"a", None), Ok(Newest::Found { .. })));
    assert_eq!(partition.find_newest(b"missing", None).unwrap(), Newest::NotFound);
    let read = partition.read_key(b"missing", Offset::new(0)..Offset::MAX, 1 << 20).unwrap();
    assert_eq!(read.next, Offset::new(6));
}

#[tokio::test]
async fn a_key_that_is_replaced_during_the_search_is_found() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    put(&partition, &["trimmed", "compacted"], Some(b"old")).await;
    fill(&partition).await;
    let trimmed = begin(&partition, "trimmed");
    let compacted = begin(&partition, "compacted");
    put(&partition, &["trimmed", "compacted"], Some(b"new")).await;

    within(partition.trim(Offset::new(1))).await.unwrap();
    assert_eq!(newest(&partition, "trimmed", trimmed), Some(9));
    compact(&fixture, &partition).await;
    assert_eq!(newest(&partition, "compacted", compacted), Some(10));
}
