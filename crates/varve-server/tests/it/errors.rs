//! Errors of a single node, with a real client. Other modules test the errors that belong to their subjects.

use std::io::ErrorKind;

use bytes::Bytes;
use tonic::Request;
use tonic::body::Body;
use tonic::codegen::http;
use tonic_reflection::pb::v1alpha::server_reflection_client::ServerReflectionClient;
use tower::ServiceExt;
use varve_api::headers;
use varve_api::prost_types;
use varve_api::v1;
use varve_env::disk::{CrashMode, FaultyDisk, OpKind};
use varve_server::{FatalError, Node, NodeConfig};
use varve_types::{
    ApiError, BatchBuilder, Compression, ProducerEpoch, ProducerId, Reason, Sequence, Timestamp, meta,
};

use crate::support::{
    TOPIC, TestNode, batch, config, connect, consume_from, encoded, env_on, record, refused, segments,
    stream_from, values, within,
};

#[tokio::test]
async fn offset_beyond_tail() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let error = refused(node.log.consume(consume_from(2)).await, Reason::OffsetBeyondTail);
    assert_eq!(
        (error.number(meta::LOG_START_OFFSET), error.number(meta::HIGH_WATERMARK)),
        (Some(0), Some(1))
    );
    refused(node.log.consume(consume_from(u64::MAX)).await, Reason::OffsetBeyondTail);
    refused(node.log.consume_stream(stream_from(2)).await, Reason::OffsetBeyondTail);
    let trim = v1::TrimTopicRequest { topic: TOPIC.to_owned(), partition: 0, before_offset: 2 };
    refused(node.cluster.trim_topic(trim).await, Reason::OffsetBeyondTail);
}

/// Through a forwarded port, for example, a client can reach the servers of another cluster.
#[tokio::test]
async fn wrong_cluster() {
    let mut node = TestNode::start().await;
    let own_id = node.node.identity().cluster_id.clone();
    let produce_to = |cluster_id: &str| {
        let mut request = Request::new(values(&["v"]));
        request.metadata_mut().insert(headers::CLUSTER, cluster_id.parse().unwrap());
        request
    };
    refused(node.log.produce(produce_to(&"0".repeat(32))).await, Reason::WrongCluster);
    node.log.produce(produce_to(&own_id)).await.unwrap();
    assert_eq!(node.try_tail().await, Some(1));

    let metrics_status = async |cluster_id: &str| {
        let request = http::Request::get("/metrics").header(headers::CLUSTER, cluster_id);
        let request = request.body(Body::empty()).unwrap();
        connect(&node.node).await.oneshot(request).await.unwrap().status().as_u16()
    };
    assert_eq!(metrics_status(&"0".repeat(32)).await, 421);
    assert_ne!(metrics_status(&own_id).await, 421);
}

#[tokio::test]
async fn unknown_producer() {
    let mut node = TestNode::start().await;
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(5));
    builder.push(Timestamp::new(0), None, Some(b"v"), &[]).unwrap();
    let error = refused(node.log.produce(encoded(&builder.build().unwrap())).await, Reason::UnknownProducer);
    assert_eq!(error.number(meta::PRODUCER_ID), Some(7));
}

#[tokio::test]
async fn record_too_large() {
    let mut node = TestNode::start().await;
    let too_large = vec![0; 1024 * 1024 + 1];
    let request = v1::ProduceRequest { records: vec![record(too_large)], ..values(&[]) };
    let error = refused(node.log.produce(request).await, Reason::RecordTooLarge);
    assert_eq!(error.number(meta::SIZE_BYTES_MAX), Some(1024 * 1024));
    assert!(error.number(meta::SIZE_BYTES) > Some(1024 * 1024));

    let settings = Some(v1::TopicSettings { record_bytes_max: Some(10), ..Default::default() });
    let alter = v1::AlterTopicRequest { name: TOPIC.to_owned(), settings, ..Default::default() };
    node.cluster.alter_topic(alter).await.unwrap();
    let error = refused(node.log.produce(values(&["eleven byte"])).await, Reason::RecordTooLarge);
    assert_eq!(error.number(meta::SIZE_BYTES_MAX), Some(10));
    let own = encoded(&batch(&[b"eleven byte"], Compression::Zstd));
    refused(node.log.produce(own).await, Reason::RecordTooLarge);
    node.log.produce(values(&["ten bytes!"])).await.unwrap();
}

#[tokio::test]
async fn batch_too_large() {
    let mut node = TestNode::start().await;
    let records = (0..9).map(|_| record(vec![0; 1_000_000])).collect();
    let request = v1::ProduceRequest { records, ..values(&[]) };
    let error = refused(node.log.produce(request).await, Reason::BatchTooLarge);
    assert_eq!(error.number(meta::SIZE_BYTES_MAX), Some(8 * 1024 * 1024));

    // Exceeds the maximum size of a message, so that it is rejected before it is read.
    let records = (0..20).map(|_| record(vec![0; 1_000_000])).collect();
    let request = v1::ProduceRequest { records, ..values(&[]) };
    let status = node.log.produce(request).await.unwrap_err();
    assert_eq!(varve_api::status::from_status(&status).reason, Reason::BatchTooLarge);
}

#[tokio::test]
async fn key_missing() {
    let mut node = TestNode::start().await;
    node.log.produce(values(&["before"])).await.unwrap();
    for policy in [v1::CleanupPolicy::Compact, v1::CleanupPolicy::CompactDelete] {
        let settings = Some(v1::TopicSettings { cleanup_policy: Some(policy.into()), ..Default::default() });
        let alter = v1::AlterTopicRequest { name: TOPIC.to_owned(), settings, ..Default::default() };
        node.cluster.alter_topic(alter).await.unwrap();
        let mut own = BatchBuilder::new(Compression::None);
        own.push(Timestamp::new(1), None, Some(b"no key"), &[]).unwrap();
        refused(node.log.produce(encoded(&own.build().unwrap())).await, Reason::KeyMissing);
        let mut request = values(&["key", "no key"]);
        request.records[0].key = Some("a".into());
        refused(node.log.produce(request.clone()).await, Reason::KeyMissing);
        request.records.pop();
        node.log.produce(request).await.unwrap();
    }
}

#[tokio::test]
async fn invalid_batch() {
    let mut node = TestNode::start().await;
    let good = batch(&[b"v"], Compression::None).into_bytes();
    for place in [16, 20, good.len() - 1] {
        let mut bad = good.to_vec();
        bad[place] ^= 1;
        let request = v1::ProduceRequest { encoded_batch: Bytes::from(bad), ..values(&[]) };
        refused(node.log.produce(request).await, Reason::InvalidBatch);
    }
    let request = v1::ProduceRequest { encoded_batch: Bytes::from_static(b"no batch"), ..values(&[]) };
    refused(node.log.produce(request).await, Reason::InvalidBatch);
}

#[tokio::test]
async fn invalid_request() {
    let mut node = TestNode::start().await;
    node.create_topic("many", 2).await;
    let whole = batch(&[b"v"], Compression::None);
    let producer = |id, epoch| v1::ProduceRequest {
        producer: Some(v1::ProducerState { producer_id: id, producer_epoch: epoch, first_sequence: 0 }),
        ..values(&["v"])
    };
    let produces = [
        ("records", values(&[])),
        ("encoded_batch", v1::ProduceRequest { records: vec![record("v")], ..encoded(&whole) }),
        ("producer", v1::ProduceRequest { producer: producer(1, 1).producer, ..encoded(&whole) }),
        ("producer.producer_id", producer(-1, 0)),
        ("producer.producer_epoch", producer(1, 40_000)),
        ("producer.producer_epoch", producer(1, -1)),
        ("acks", v1::ProduceRequest { acks: 9, ..values(&["v"]) }),
        ("partition", v1::ProduceRequest { topic: "many".to_owned(), partition: None, ..encoded(&whole) }),
    ];
    for (field, request) in produces {
        let error = refused(node.log.produce(request).await, Reason::InvalidRequest);
        assert_eq!(error.get(meta::FIELD), Some(field));
    }

    node.produce("v").await;
    let bad_time = prost_types::Timestamp { seconds: 0, nanos: -1 };
    let bad_wait = prost_types::Duration { seconds: -1, nanos: 0 };
    let until_time = v1::ReadBounds { until_time: Some(bad_time), ..Default::default() };
    let reads = [
        ("format", v1::ConsumeRequest { format: 9, ..consume_from(0) }),
        ("consistency", v1::ConsumeRequest { consistency: 9, ..consume_from(0) }),
        ("max_wait", v1::ConsumeRequest { max_wait: Some(bad_wait), ..consume_from(0) }),
        ("bounds.until_time", v1::ConsumeRequest { bounds: Some(until_time), ..consume_from(0) }),
    ];
    for (field, request) in reads {
        let error = refused(node.log.consume(request).await, Reason::InvalidRequest);
        assert_eq!(error.get(meta::FIELD), Some(field));
    }
    let nothing = v1::ConsumeStreamRequest::default();
    refused(node.log.consume_stream(nothing).await, Reason::InvalidRequest);

    let settings = Some(v1::TopicSettings { segment_bytes: Some(1), ..Default::default() });
    let create = v1::CreateTopicRequest { name: "new".to_owned(), settings, ..Default::default() };
    let error = refused(node.cluster.create_topic(create).await, Reason::InvalidRequest);
    assert_eq!(error.get(meta::FIELD), Some("settings.segment_bytes"));
    let fewer = v1::AlterTopicRequest { name: "many".to_owned(), partitions: Some(1), ..Default::default() };
    refused(node.cluster.alter_topic(fewer).await, Reason::InvalidRequest);
    for replication_factor in [Some(0), Some(8)] {
        let alter =
            v1::AlterTopicRequest { name: "many".to_owned(), replication_factor, ..Default::default() };
        let error = refused(node.cluster.alter_topic(alter).await, Reason::InvalidRequest);
        assert_eq!(error.get(meta::FIELD), Some("replication_factor"));
    }
    let long = v1::InitProducerRequest { name: "x".repeat(250), ..Default::default() };
    refused(node.log.init_producer(long).await, Reason::InvalidRequest);
}

#[tokio::test]
async fn missing_and_invalid_topics() {
    let mut settings = config();
    settings.auto_create_topics = false;
    let mut node = TestNode::start_with(FaultyDisk::new(1), settings).await;
    let error = refused(node.log.produce(values(&["v"])).await, Reason::TopicNotFound);
    assert_eq!(error.get(meta::TOPIC), Some(TOPIC));
    refused(node.log.consume(consume_from(0)).await, Reason::TopicNotFound);
    refused(node.log.consume_stream(stream_from(0)).await, Reason::TopicNotFound);
    let tail = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
    refused(node.log.get_tail(tail).await, Reason::TopicNotFound);
    let describe = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: true };
    refused(node.cluster.describe_topic(describe).await, Reason::TopicNotFound);
    let alter = v1::AlterTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    refused(node.cluster.alter_topic(alter).await, Reason::TopicNotFound);
    refused(
        node.cluster.delete_topic(v1::DeleteTopicRequest { name: TOPIC.to_owned() }).await,
        Reason::TopicNotFound,
    );

    for name in ["", ".", "a/b", "ä"] {
        let create = v1::CreateTopicRequest { name: name.to_owned(), ..Default::default() };
        let error = refused(node.cluster.create_topic(create).await, Reason::InvalidTopicName);
        assert_eq!(error.get(meta::TOPIC), Some(name));
        let produce = v1::ProduceRequest { topic: name.to_owned(), ..values(&["v"]) };
        refused(node.log.produce(produce).await, Reason::InvalidTopicName);
    }
    node.create_topic(TOPIC, 2).await;
    let create = v1::CreateTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    refused(node.cluster.create_topic(create).await, Reason::TopicExists);
    let error = refused(
        node.log.produce(v1::ProduceRequest { partition: Some(2), ..values(&["v"]) }).await,
        Reason::PartitionNotFound,
    );
    assert_eq!((error.number(meta::PARTITION), error.number(meta::PARTITIONS)), (Some(2), Some(2)));
}

#[tokio::test]
async fn quota() {
    let mut node = TestNode::start().await;
    let create =
        v1::CreateTopicRequest { name: TOPIC.to_owned(), partitions: 1_000_000, ..Default::default() };
    let error = refused(node.cluster.create_topic(create).await, Reason::Quota);
    assert_eq!(error.get(meta::LIMIT), Some("cluster-partitions"));
    assert!(!error.retryable(true), "a retry would fail again");
}

#[tokio::test]
async fn unimplemented() {
    let node = TestNode::start().await;
    // A service that this server does not have.
    let mut client = ServerReflectionClient::new(connect(&node.node).await);
    let call = client.server_reflection_info(futures::stream::empty());
    let status = within(call).await.unwrap_err();
    assert_eq!(varve_api::status::from_status(&status).reason, Reason::Unimplemented);
}

#[tokio::test]
async fn deadline() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let mut request =
        tonic::Request::new(v1::ConsumeRequest { min_applied_offset: Some(9), ..consume_from(0) });
    request.set_timeout(std::time::Duration::from_millis(50));
    let status = within(node.log.consume(request)).await.unwrap_err();
    assert_eq!(varve_api::status::from_status(&status).reason, Reason::Deadline);
}

#[tokio::test]
async fn node_recovers_from_a_full_disk() {
    let mut node = TestNode::start().await;
    node.produce("before").await;
    // Less than the reserve.
    node.disk.set_free_bytes(Some(48 * 1024 * 1024));
    let error = produce_until_full(&node, &values(&["v"])).await;
    assert!(error.retry_after.is_some());
    assert_eq!(node.first_value().await, "before", "existing records can be read");
    node.create_topic("other", 1).await;

    node.disk.set_free_bytes(None);
    produce_once_there_is_space(&node, &values(&["after"])).await;
}

#[tokio::test]
async fn node_without_any_space_stops_and_starts_again_once_there_is_some() {
    let mut node = TestNode::start().await;
    node.produce("before").await;
    let failed = node.node.failed();
    node.disk.fail_from(OpKind::Write, 0, ErrorKind::StorageFull);
    within(node.log.produce(values(&["lost"]))).await.expect_err("the record cannot be written");
    let fatal = within(failed).await.to_string();
    assert!(fatal.contains("the disk is full") && fatal.contains("free space"), "{fatal}");

    let disk = node.disk.crash(CrashMode::ProcessOnly);
    drop(node);
    disk.heal();
    let mut node = TestNode::start_with(disk, config()).await;
    node.produce("after").await;
    assert_eq!(node.all_values().await, ["before", "after"]);
}

#[tokio::test]
async fn start_without_space_for_the_metadata_says_so() {
    let disk = FaultyDisk::new(1);
    // The first two files are the votes and the identity of the node. The third one is the log of the metadata.
    disk.fail_from(OpKind::Rename, 2, ErrorKind::StorageFull);
    let error = within(Node::start(env_on(&disk), config())).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("the disk is full"), "{error}");
    let disk = disk.crash(CrashMode::ProcessOnly);
    disk.heal();
    TestNode::start_with(disk, config()).await.produce("after").await;
}

#[tokio::test]
async fn trim_frees_a_full_disk_after_a_restart() {
    let settings = NodeConfig { segment_bytes: 64 * 1024, ..config() };
    let disk = FaultyDisk::new(1);
    disk.set_capacity(Some(8_000_000));
    let node = TestNode::start_with(disk, settings.clone()).await;
    let large = encoded(&batch(&[&[b'x'; 50_000]], Compression::None));
    produce_until_full(&node, &large).await;
    let mut node = node.crash(CrashMode::SyncedOnly, settings).await;
    let tail = node.try_tail().await.expect("the log can be read");
    assert!(tail > 100, "only {tail} records");
    let trim = v1::TrimTopicRequest { topic: TOPIC.to_owned(), partition: 0, before_offset: tail };
    within(node.cluster.trim_topic(trim)).await.expect("a trim is accepted on a full disk");
    produce_once_there_is_space(&node, &large).await;
}

#[tokio::test]
async fn storage_stopped_ends_the_node() {
    let mut node = TestNode::start().await;
    node.produce("before").await;
    let failed = node.node.failed();
    node.disk.fail_from(OpKind::Sync, 0, ErrorKind::Other);
    let lost = within(node.log.produce(values(&["lost?"]))).await;
    refused(lost, Reason::StorageStopped);
    assert!(matches!(within(failed).await, FatalError::Storage(_)));
    node.disk.heal();
    refused(within(node.log.produce(values(&["never"]))).await, Reason::StorageStopped);
}

#[tokio::test]
async fn data_loss_names_file_and_position_and_affects_no_other_partition() {
    let mut node = TestNode::start().await;
    let large = vec![b'x'; 400_000];
    // Several segments, so that the damaged one is not the last.
    for _ in 0..10 {
        node.log.produce(encoded(&batch(&[&large], Compression::None))).await.unwrap();
    }
    let other = v1::ProduceRequest { topic: "other".to_owned(), ..values(&["sound"]) };
    node.log.produce(other).await.unwrap();
    let TestNode { node: running, disk, .. } = node;
    within(running.shutdown()).await.unwrap();

    let segments = segments(&disk);
    assert!(segments.len() > 1, "{segments:?}");
    disk.flip(&segments[0], 300_000, 0x10).unwrap();
    let mut node = TestNode::start_with(disk, config()).await;
    let error = refused(within(node.log.consume(consume_from(0))).await, Reason::DataLoss);
    assert_eq!(error.get(meta::FILE), segments[0].to_str());
    assert!(error.number(meta::POSITION).is_some());
    let good = v1::ConsumeRequest { topic: "other".to_owned(), ..consume_from(0) };
    assert_eq!(node.log.consume(good).await.unwrap().into_inner().records.len(), 1);
    let last = node.log.consume(consume_from(9)).await.unwrap().into_inner();
    assert_eq!(last.records[0].value.as_ref().unwrap().len(), large.len(), "undamaged records are served");
    assert_eq!(node.produce("more").await, 10, "the only replica continues");
}

/// Repeats a request until it is refused because the disk is full.
async fn produce_until_full(node: &TestNode, request: &v1::ProduceRequest) -> ApiError {
    let mut log = node.log.clone();
    let filled = async {
        loop {
            if let full @ Err(_) = log.produce(request.clone()).await {
                return refused(full, Reason::DiskFull);
            }
        }
    };
    within(filled).await
}

/// Repeats a request until the node has checked the free space again.
async fn produce_once_there_is_space(node: &TestNode, request: &v1::ProduceRequest) {
    let mut log = node.log.clone();
    let produced = async {
        while let full @ Err(_) = log.produce(request.clone()).await {
            drop(refused(full, Reason::DiskFull));
        }
    };
    within(produced).await;
}
