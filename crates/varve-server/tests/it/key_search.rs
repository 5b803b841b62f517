//! `Get`, and reads with a key.

use bytes::Bytes;
use varve_api::v1;
use varve_client::{Client, ConsumerBuilder};
use varve_types::{Reason, Timestamp};

use crate::certificates::Certificates;
use crate::security::{log, start_secured};
use crate::support::{TOPIC, TestNode, consume_from, refused, stream_from, text, values, within};
use crate::test_cluster::{TestCluster, until};

/// A request for records with keys and values.
fn keyed(partition: u32, records: &[(&str, Option<&str>)]) -> v1::ProduceRequest {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let record = |(key, value): &(&str, Option<&str>)| v1::ProduceRecord {
        key: Some(bytes(key)),
        value: value.map(bytes),
        ..Default::default()
    };
    let records = records.iter().map(record).collect();
    v1::ProduceRequest { partition: Some(partition), records, ..values(&[]) }
}

fn get(key: &'static str) -> v1::GetRequest {
    v1::GetRequest { topic: TOPIC.to_owned(), key: key.into(), ..Default::default() }
}

async fn connect(node: &varve_server::Node) -> Client {
    within(Client::connect(&format!("varve://{}", node.rpc_addr()))).await.unwrap()
}

/// The offsets of all records of a consumer.
async fn offsets(consumer: ConsumerBuilder) -> Vec<u64> {
    let mut consumer = within(consumer.build()).await.unwrap();
    let mut offsets = Vec::new();
    while let Some(record) = within(consumer.next()).await.unwrap() {
        offsets.push(record.offset.get());
    }
    offsets
}

#[tokio::test(flavor = "multi_thread")]
async fn get_returns_the_newest_record_of_all_partitions() {
    let mut node = TestNode::start().await;
    node.create_topic(TOPIC, 3).await;
    let first = keyed(2, &[("a", Some("1")), ("a", Some("2")), ("b", Some("1")), ("b", None)]);
    let time = within(node.log.produce(first)).await.unwrap().into_inner().append_time;
    // Until the clock has advanced.
    until(async || {
        let later = node.log.produce(keyed(0, &[("a", Some("3"))])).await.unwrap().into_inner().append_time;
        (later != time, later)
    })
    .await;

    let client = connect(&node.node).await;
    let newest = within(client.get(TOPIC, "a").into_future()).await.unwrap().unwrap();
    assert_eq!((newest.partition, newest.value), (0, Some("3".into())));
    let chosen = within(client.get(TOPIC, "a").partition(2).into_future()).await.unwrap().unwrap();
    assert_eq!((chosen.offset.get(), chosen.value), (1, Some("2".into())));
    let deleted = within(client.get(TOPIC, "b").into_future()).await.unwrap().unwrap();
    assert_eq!((deleted.offset.get(), deleted.value), (3, None));
    assert_eq!(within(client.get(TOPIC, "c").into_future()).await.unwrap(), None);

    let no_partition = v1::GetRequest { partition: Some(3), ..get("a") };
    refused(within(node.log.get(no_partition)).await, Reason::PartitionNotFound);
    let malformed = v1::GetRequest { continuation: "x".into(), ..get("a") };
    refused(within(node.log.get(malformed)).await, Reason::InvalidRequest);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_with_a_key_keep_their_bounds_and_follow_the_end() {
    let mut node = TestNode::start().await;
    node.create_topic(TOPIC, 1).await;
    let value = Some("v");
    let first = keyed(0, &[("a", value), ("b", value), ("a", value), ("b", value)]);
    let time = within(node.log.produce(first)).await.unwrap().into_inner().append_time;
    // Records of another key, until the clock has advanced.
    let later = until(async || {
        let later = node.log.produce(keyed(0, &[("b", value)])).await.unwrap().into_inner().append_time;
        (later != time, later)
    })
    .await;
    let later = Timestamp::new(varve_api::time::ms_from_timestamp(&later.unwrap()).unwrap());
    let last = keyed(0, &[("a", value), ("b", value)]);
    let last = within(node.log.produce(last)).await.unwrap().into_inner().first_offset.unwrap();

    let client = connect(&node.node).await;
    let consumer = |key| client.consumer(TOPIC).key(key);
    assert_eq!(offsets(consumer("a").until_end()).await, [0, 2, last]);
    assert_eq!(offsets(consumer("a").max_records(2)).await, [0, 2]);
    assert_eq!(offsets(consumer("a").until_time(later)).await, [0, 2]);
    assert!(offsets(consumer("c").until_end()).await.is_empty());

    let read = v1::ConsumeRequest { key: Some("c".into()), ..consume_from(0) };
    let none = within(node.log.consume(read.clone())).await.unwrap().into_inner();
    assert_eq!((none.records.len(), none.next_offset), (0, last + 2));
    let follow = v1::ConsumeStreamRequest { read: Some(read), ..stream_from(0) };
    let mut stream = within(node.log.consume_stream(follow)).await.unwrap().into_inner();
    within(node.log.produce(keyed(0, &[("a", value), ("c", Some("new"))]))).await.unwrap();
    let record = loop {
        let mut piece = within(stream.message()).await.unwrap().unwrap().batch.unwrap();
        if let Some(record) = piece.records.pop() {
            break record;
        }
    };
    assert_eq!((record.offset, text(&record.value.unwrap()).as_str()), (last + 3, "new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_forwards_searches() {
    let cluster = TestCluster::start(2).await;
    cluster.create(1).await;
    let large = "x".repeat(200_000);
    cluster.produce_request(1, keyed(0, &[("a", Some(&large)), ("b", Some("v"))])).await;
    for number in [1, 2] {
        let mut log = cluster.member(number).log.clone();
        // A busy machine can cause an election at any time.
        let found = until(async || {
            let found = log.get(get("a")).await.map(|response| response.into_inner());
            (found.as_ref().is_ok_and(|found| found.continuation.is_empty()), found)
        });
        assert_eq!(found.await.unwrap().record.unwrap().value.unwrap(), large);
        for (key, offset) in [("a", 0), ("b", 1)] {
            let read = v1::ConsumeRequest { key: Some(key.into()), ..consume_from(0) };
            let records = until(async || {
                let records = log.consume(read.clone()).await.map(|response| response.into_inner().records);
                (records.as_ref().is_ok_and(|records| !records.is_empty()), records)
            });
            let offsets: Vec<u64> = records.await.unwrap().iter().map(|record| record.offset).collect();
            assert_eq!(offsets, [offset]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn get_requires_the_permission_to_consume() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let mut root = log(&node, certificates.client("root")).await;
    within(root.produce(keyed(0, &[("a", Some("secret"))]))).await.unwrap();
    let mut writer = log(&node, certificates.client("writer")).await;
    refused(within(writer.get(get("a"))).await, Reason::PermissionDenied);
    let mut reader = log(&node, certificates.client("reader")).await;
    assert!(within(reader.get(get("a"))).await.unwrap().into_inner().record.is_some());
}
