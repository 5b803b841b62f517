//! Reads of a partition with committed, aborted and open transactions, through all protocols.

use std::time::Duration;

use varve_api::time::{duration_to_proto, timestamp_from_ms};
use varve_api::{log_v1, v1};
use varve_client::{Client, Isolation};
use varve_kafka::{
    EndTxnRequest, ErrorCode, FetchRequest, FetchablePartitionResponse, InitProducerIdRequest,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, ProduceRequest,
};
use varve_types::{Batch, ProducerEpoch, ProducerId, Sequence};

use super::{BY_NAME, KafkaClient, batch, fetch, produce, start};
use crate::support::{TestNode, consume_from, values, within};
use crate::test_cluster::until;

/// The topic of the book's API.
const TOPIC: &str = "default";
const TRANSACTIONAL_ID: &str = "payments";
/// A create time that is later than all others.
const FAR_FUTURE_MS: i64 = 4_000_000_000_000;

/// A transactional producer with Kafka's new protocol. It repeats each request until that succeeds.
struct Producer {
    client: KafkaClient,
    id: i64,
    epoch: i16,
}

impl Producer {
    async fn start(mut client: KafkaClient) -> Self {
        let identity = until(async || {
            let transactional_id = Some(TRANSACTIONAL_ID.to_owned());
            let transaction_timeout_ms = 3_600_000;
            let request =
                InitProducerIdRequest { transactional_id, transaction_timeout_ms, ..Default::default() };
            let identity = client.ask(request).await;
            (identity.error_code == ErrorCode::NONE, identity)
        })
        .await;
        Self { client, id: identity.producer_id, epoch: identity.producer_epoch }
    }

    /// Begins a transaction with one record.
    async fn begin(&mut self) {
        let mut records = batch(&["value"]);
        records.producer(ProducerId::new(self.id), ProducerEpoch::new(self.epoch), Sequence::new(0));
        let records = records.transactional(true).build().unwrap().into_bytes();
        until(async || {
            let transactional_id = Some(TRANSACTIONAL_ID.to_owned());
            let mut request = ProduceRequest { transactional_id, ..produce(-1, records.clone()) };
            request.topic_data[0].name = TOPIC.to_owned();
            let code =
                self.client.ask_in(BY_NAME, request).await.responses[0].partition_responses[0].error_code;
            (code == ErrorCode::NONE, code)
        })
        .await;
    }

    async fn end(&mut self, committed: bool) {
        let ended = until(async || {
            let transactional_id = TRANSACTIONAL_ID.to_owned();
            let request = EndTxnRequest {
                transactional_id,
                producer_id: self.id,
                producer_epoch: self.epoch,
                committed,
            };
            let ended = self.client.ask(request).await;
            (ended.error_code == ErrorCode::NONE, ended)
        })
        .await;
        self.epoch = ended.producer_epoch;
    }
}

fn from(offset: u64) -> v1::ConsumeRequest {
    v1::ConsumeRequest { topic: TOPIC.to_owned(), ..consume_from(offset) }
}

/// The offsets of the records of a response in either format.
fn offsets_in(piece: &v1::ConsumeResponse) -> Vec<u64> {
    let batches = piece.batches.iter().map(|encoded| Batch::decode(encoded.data.clone()).unwrap());
    piece
        .records
        .iter()
        .map(|record| record.offset)
        .chain(batches.map(|batch| batch.base_offset().get()))
        .collect()
}

/// Reads a stream to its end. Returns the offsets of its records, and the last `next_offset`.
async fn read_stream(node: &mut TestNode, read: v1::ConsumeRequest) -> (Vec<u64>, u64) {
    let request = v1::ConsumeStreamRequest { read: Some(read), heartbeat_interval: None };
    let mut stream = within(node.log.consume_stream(request)).await.unwrap().into_inner();
    let mut offsets = Vec::new();
    let mut next = 0;
    while let Some(response) = within(stream.message()).await.unwrap() {
        let piece = response.batch.unwrap();
        offsets.extend(offsets_in(&piece));
        next = piece.next_offset;
    }
    (offsets, next)
}

fn kafka_fetch(offset: i64, isolation_level: i8, max_wait_ms: i32) -> FetchRequest {
    let mut request = FetchRequest { isolation_level, ..fetch(offset, max_wait_ms) };
    request.topics[0].topic = TOPIC.to_owned();
    request
}

async fn receive_fetch(client: &mut KafkaClient) -> FetchablePartitionResponse {
    let partition = client.receive::<FetchRequest>(BY_NAME).await.responses.remove(0).partitions.remove(0);
    assert_eq!(partition.error_code, ErrorCode::NONE);
    partition
}

/// The offsets of the batches with records, and those of the markers.
fn kafka_offsets(partition: &FetchablePartitionResponse) -> (Vec<u64>, Vec<u64>) {
    let mut records = Vec::new();
    let mut markers = Vec::new();
    for mut batches in partition.records.clone() {
        while let Some(batch) = Batch::split_first(&mut batches).unwrap() {
            let offsets = if batch.is_marker() { &mut markers } else { &mut records };
            offsets.push(batch.base_offset().get());
        }
    }
    (records, markers)
}

async fn check_grpc(node: &mut TestNode) {
    let until_offset = |offset| Some(v1::ReadBounds { until_offset: Some(offset), ..Default::default() });
    for format in [v1::ReadFormat::Records, v1::ReadFormat::Batches] {
        let format = format.into();
        let all = v1::ConsumeRequest { format, bounds: until_offset(5), ..from(0) };
        assert_eq!(read_stream(node, all.clone()).await, (vec![0, 3], 5));
        let isolation = v1::ReadIsolation::Uncommitted.into();
        let uncommitted = v1::ConsumeRequest { isolation, bounds: until_offset(7), ..all };
        assert_eq!(read_stream(node, uncommitted).await, (vec![0, 1, 3, 5, 6], 7));
        let bounds = Some(v1::ReadBounds { max_records: Some(1), ..Default::default() });
        assert_eq!(read_stream(node, v1::ConsumeRequest { format, bounds, ..from(1) }).await, (vec![3], 4));
        // An empty answer passes the marker. An offset after the last stable one is valid.
        for (offset, next) in [(4, 5), (6, 6)] {
            let max_wait = Some(duration_to_proto(Duration::from_millis(1)));
            let request = v1::ConsumeRequest { format, max_wait, ..from(offset) };
            let piece = within(node.log.consume(request)).await.unwrap().into_inner();
            assert_eq!((offsets_in(&piece), piece.next_offset), (vec![], next));
            assert_eq!((piece.last_stable_offset, piece.high_watermark), (5, 7));
        }
    }
    let end = Some(v1::ReadFrom { start: Some(v1::read_from::Start::TailOffset(0)), clamp: false });
    let piece = within(node.log.consume(v1::ConsumeRequest { from: end, ..from(0) })).await.unwrap();
    assert_eq!(piece.into_inner().next_offset, 5);
    // A distance from the end does not count the marker.
    let last = Some(v1::ReadFrom { start: Some(v1::read_from::Start::TailOffset(1)), clamp: false });
    let piece = within(node.log.consume(v1::ConsumeRequest { from: last, ..from(0) })).await.unwrap();
    assert_eq!(offsets_in(piece.get_ref()), [3]);
    // A read until a time does not wait for a transaction that began at that time.
    let isolation = v1::ReadIsolation::Uncommitted.into();
    let open = within(node.log.consume(v1::ConsumeRequest { isolation, ..from(5) })).await.unwrap();
    let bounds =
        Some(v1::ReadBounds { until_time: open.get_ref().records[0].append_time, ..Default::default() });
    assert!(read_stream(node, v1::ConsumeRequest { bounds, ..from(5) }).await.0.is_empty());

    let read = within(node.book.consume(log_v1::ConsumeRequest { offset: 1 })).await.unwrap().into_inner();
    assert_eq!(read.record.unwrap().offset, 3);
    within(node.book.consume(log_v1::ConsumeRequest { offset: 4 })).await.unwrap_err();
}

async fn check_kafka(client: &mut KafkaClient) {
    client.send(BY_NAME, &kafka_fetch(0, 1, 0)).await;
    let committed = receive_fetch(client).await;
    assert_eq!(kafka_offsets(&committed), (vec![0, 3], vec![4]));
    assert_eq!((committed.last_stable_offset, committed.high_watermark), (5, 7));
    assert_eq!(committed.aborted_transactions, Some(Vec::new()));
    client.send(BY_NAME, &kafka_fetch(0, 0, 0)).await;
    let uncommitted = receive_fetch(client).await;
    assert_eq!(kafka_offsets(&uncommitted), (vec![0, 1, 3, 5, 6], vec![2, 4]));
    assert_eq!(uncommitted.aborted_transactions, None);

    // The end, and the create time of the last record, which has the greatest one.
    for (timestamp, expected) in [(-1, [7, 5]), (FAR_FUTURE_MS, [6, -1])] {
        for (isolation_level, expected) in (0..).zip(expected) {
            let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
            let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
            let found =
                client.ask(ListOffsetsRequest { isolation_level, topics, ..Default::default() }).await;
            assert_eq!(found.topics[0].partitions[0].offset, expected, "{timestamp} {isolation_level}");
        }
    }
}

#[tokio::test]
async fn readers_wait_for_open_transactions_and_skip_aborted_ones() {
    let (mut node, mut kafka) = start().await;
    let addr = node.node.rpc_addr();
    node.create_topic(TOPIC, 1).await;
    let mut producer = Producer::start(KafkaClient::connect(addr).await).await;
    // Offsets: 0 without a transaction, 1 aborted, 3 committed, 5 open, 6 without a transaction.
    let mut plain = v1::ProduceRequest { topic: TOPIC.to_owned(), ..values(&["value"]) };
    within(node.log.produce(plain.clone())).await.unwrap();
    for committed in [false, true] {
        producer.begin().await;
        producer.end(committed).await;
    }
    producer.begin().await;
    plain.records[0].create_time = Some(timestamp_from_ms(FAR_FUTURE_MS));
    within(node.log.produce(plain)).await.unwrap();

    check_grpc(&mut node).await;
    check_kafka(&mut kafka).await;
    let client = within(Client::connect(&format!("varve://{addr}"))).await.unwrap();
    for (isolation, expected) in
        [(Isolation::ReadCommitted, vec![0, 3]), (Isolation::ReadUncommitted, vec![0, 1, 3, 5, 6])]
    {
        let mut consumer =
            within(client.consumer(TOPIC).isolation(isolation).until_end().build()).await.unwrap();
        let mut offsets = Vec::new();
        while let Some(record) = within(consumer.next()).await.unwrap() {
            offsets.push(record.offset.get());
        }
        assert_eq!(offsets, expected);
    }

    // The abort wakes a fetch that waits.
    kafka.send(BY_NAME, &kafka_fetch(5, 1, i32::MAX)).await;
    producer.end(false).await;
    assert_eq!(kafka_offsets(&receive_fetch(&mut kafka).await), (vec![6], vec![7]));

    // A group commits the offset after the last marker, although it gets no record there.
    let group = client.group("readers").topics([TOPIC]).auto_commit(Some(Duration::ZERO));
    let mut member = within(group.session_timeout(Duration::from_secs(600)).join()).await.unwrap();
    for offset in [0, 3, 6] {
        assert_eq!(within(member.next()).await.unwrap().offset.get(), offset);
    }
    let committed = until(async || {
        let described = client.admin().describe_group("readers").await;
        let offset = described.ok().and_then(|group| group.positions.first()?.committed_offset);
        (offset.is_some_and(|offset| offset.get() == 8), offset)
    });
    tokio::select! {
        record = member.next() => panic!("there is no further record: {record:?}"),
        _ = committed => {}
    }
}
