//! Reads of a compacted topic, whose offsets have gaps.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use varve_api::{log_v1, v1};
use varve_client::{Client, ReadFrom};
use varve_env::disk::FaultyDisk;
use varve_kafka::ErrorCode;
use varve_types::{Batch, Limits, Offset};

use crate::kafka::{self, KafkaClient};
use crate::support::{TOPIC, TestNode, config, consume_from, record, within};
use crate::test_cluster::until;

/// The keys of the records of each batch. Each batch has four offsets.
const BATCHES: [&str; 6] = ["xxxx", "xabx", "xxxx", "cxdx", "xxxx", "exfx"];

/// The offsets that compaction keeps. Batches lack their first, middle and last records, and some are gone.
const KEPT: [u64; 7] = [5, 6, 12, 14, 20, 22, 23];

/// The high watermark.
const END: u64 = 24;

/// Ranges of offsets that begin or end at all kinds of missing offsets.
const RANGES: [Range<u64>; 9] = [0..END, 0..3, 0..5, 6..8, 7..8, 7..10, 7..13, 13..14, 15..22];

/// Starts a node, and waits until it has compacted [`BATCHES`] in this topic.
async fn start_compacted(topic: &str) -> TestNode {
    let mut config = config();
    config.retention_interval = Duration::from_millis(20);
    let mut node = TestNode::start_with(FaultyDisk::new(1), config).await;
    let settings = Some(v1::TopicSettings {
        cleanup_policy: Some(v1::CleanupPolicy::Compact.into()),
        segment_ms: Some(1),
        min_cleanable_dirty_ratio: Some(0.0),
        ..Default::default()
    });
    let request =
        v1::CreateTopicRequest { name: topic.into(), partitions: 1, settings, ..Default::default() };
    within(node.cluster.create_topic(request)).await.unwrap();
    for keys in BATCHES {
        let keyed = |key| v1::ProduceRecord { key: Some(Bytes::from(vec![key])), ..record("value") };
        let records = keys.bytes().map(keyed).collect();
        let request = v1::ProduceRequest { topic: topic.into(), records, ..Default::default() };
        within(node.log.produce(request)).await.unwrap();
    }
    until(async || {
        let all = v1::ConsumeRequest { topic: topic.into(), ..consume_from(0) };
        let piece = node.log.consume(all).await.unwrap().into_inner();
        let offsets: Vec<u64> = piece.records.iter().map(|record| record.offset).collect();
        (offsets == KEPT, offsets)
    })
    .await;
    node
}

fn kept_in(range: Range<u64>) -> Vec<u64> {
    KEPT.into_iter().filter(|offset| range.contains(offset)).collect()
}

fn offsets_of(batch: &Batch) -> Vec<u64> {
    let records = batch.records(&Limits::default()).unwrap();
    records.iter().map(|record| record.unwrap().offset.get()).collect()
}

/// The offsets of the records of a response to a read from `from`, in either format.
fn offsets_in(piece: &v1::ConsumeResponse, from: u64) -> Vec<u64> {
    let batches = piece.batches.iter().map(|encoded| Batch::decode(encoded.data.clone()).unwrap());
    let in_batches = batches.flat_map(|batch| offsets_of(&batch));
    let in_batches = in_batches.filter(|offset| (from..piece.next_offset).contains(offset));
    piece.records.iter().map(|record| record.offset).chain(in_batches).collect()
}

/// Reads a stream to its end. Returns the offsets of its records, and the last `next_offset`.
async fn read_stream(
    node: &mut TestNode,
    from: u64,
    format: v1::ReadFormat,
    bounds: v1::ReadBounds,
) -> (Vec<u64>, u64) {
    let read = Some(v1::ConsumeRequest { format: format.into(), bounds: Some(bounds), ..consume_from(from) });
    let request = v1::ConsumeStreamRequest { read, heartbeat_interval: None };
    let mut stream = within(node.log.consume_stream(request)).await.unwrap().into_inner();
    let mut offsets = Vec::new();
    let mut next = from;
    while let Some(response) = within(stream.message()).await.unwrap() {
        let piece = response.batch.unwrap();
        offsets.extend(offsets_in(&piece, next));
        next = piece.next_offset;
    }
    (offsets, next)
}

async fn connect(node: &TestNode) -> Client {
    within(Client::connect(&format!("varve://{}", node.node.rpc_addr()))).await.unwrap()
}

#[tokio::test]
async fn grpc_reads_begin_and_end_at_missing_offsets() {
    let mut node = start_compacted(TOPIC).await;
    for format in [v1::ReadFormat::Records, v1::ReadFormat::Batches] {
        for range in RANGES {
            let bounds = v1::ReadBounds { until_offset: Some(range.end), ..Default::default() };
            let streamed = read_stream(&mut node, range.start, format, bounds).await;
            assert_eq!(streamed, (kept_in(range.clone()), range.end), "{format:?} {range:?}");
        }
        // These single reads need no record to reach their end.
        for range in [0..3, 7..8, 9..12, 13..14] {
            let bounds = Some(v1::ReadBounds { until_offset: Some(range.end), ..Default::default() });
            let request = v1::ConsumeRequest { format: format.into(), bounds, ..consume_from(range.start) };
            let piece = within(node.log.consume(request)).await.unwrap().into_inner();
            let found = (offsets_in(&piece, range.start), piece.next_offset);
            assert_eq!(found, (Vec::new(), range.end), "{format:?} {range:?}");
        }
    }
}

#[tokio::test]
async fn grpc_limit_counts_records_and_not_offsets() {
    let mut node = start_compacted(TOPIC).await;
    for format in [v1::ReadFormat::Records, v1::ReadFormat::Batches] {
        for (from, count) in [(0, 1), (0, 3), (0, 7), (6, 2), (7, 1), (13, 3)] {
            let bounds = v1::ReadBounds { max_records: Some(count as u64), ..Default::default() };
            let (offsets, next) = read_stream(&mut node, from, format, bounds).await;
            let kept = kept_in(from..END);
            assert_eq!(offsets, kept[..count], "{format:?} from {from}");
            assert_eq!(kept_in(next..END), kept[count..], "the next read skips and repeats nothing");
        }
    }
}

#[tokio::test]
async fn log_v1_returns_the_next_record_for_a_missing_offset() {
    let mut node = start_compacted("default").await;
    for offset in [0, 6, 7, 13, 16] {
        let read = within(node.book.consume(log_v1::ConsumeRequest { offset })).await.unwrap().into_inner();
        assert_eq!(read.record.unwrap().offset, kept_in(offset..END)[0]);
    }
}

#[tokio::test]
async fn rust_consumer_reads_ranges_with_missing_offsets() {
    let node = start_compacted(TOPIC).await;
    let client = connect(&node).await;
    let from = |offset| client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(offset)));
    let ranges = RANGES.map(|range| (from(range.start).until_offset(Offset::new(range.end)), kept_in(range)));
    let others = [
        (from(7).max_records(3), vec![12, 14, 20]),
        (client.consumer(TOPIC).until_end(), KEPT.to_vec()),
        (client.consumer(TOPIC).from(ReadFrom::Last(6)).until_end(), vec![20, 22, 23]),
    ];
    for (builder, expected) in ranges.into_iter().chain(others) {
        let mut consumer = within(builder.build()).await.unwrap();
        let mut offsets = Vec::new();
        while let Some(record) = within(consumer.next()).await.unwrap() {
            offsets.push(record.offset.get());
        }
        assert_eq!(offsets, expected);
    }
}

#[tokio::test]
async fn group_continues_at_a_missing_offset_and_ends_without_lag() {
    let node = start_compacted(TOPIC).await;
    let client = connect(&node).await;
    // The first member commits offset 7, which is missing.
    for (offsets, lag) in [(&KEPT[..2], END - 7), (&KEPT[2..], 0)] {
        let mut member = within(client.group("readers").topics([TOPIC]).join()).await.unwrap();
        for offset in offsets {
            assert_eq!(within(member.next()).await.unwrap().offset.get(), *offset);
        }
        within(member.leave()).await.unwrap();
        until(async || {
            let group = client.admin().describe_group("readers").await.ok();
            let found = group.and_then(|group| group.positions.first()?.lag_records);
            (found == Some(lag), found)
        })
        .await;
    }
}

#[tokio::test]
async fn kafka_fetch_makes_progress_from_every_offset() {
    let node = start_compacted(TOPIC).await;
    let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
    for from in 0..END {
        let mut offsets = Vec::new();
        let mut next = from;
        while next < END {
            let partition = kafka::read(&mut client, i64::try_from(next).unwrap()).await;
            assert_eq!(partition.error_code, ErrorCode::NONE);
            let before = next;
            for mut batches in partition.records {
                // As Kafka's clients do: they skip earlier records, and continue after the last offset of the batch.
                while let Some(batch) = Batch::split_first(&mut batches).unwrap() {
                    offsets.extend(offsets_of(&batch).into_iter().filter(|offset| *offset >= next));
                    next = batch.last_offset().get() + 1;
                }
            }
            assert!(next > before, "a fetch from {before} returns a batch");
        }
        assert_eq!(offsets, kept_in(from..END));
    }
}
