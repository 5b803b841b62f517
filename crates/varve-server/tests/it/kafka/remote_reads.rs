//! Reads of records that are in the cluster's store, with both protocols.

use std::time::Duration;

use varve_api::v1;
use varve_api::v1::backup_service_client::BackupServiceClient;
use varve_env::store::StoreFaults;
use varve_kafka::{ErrorCode, FetchPartition};
use varve_types::Reason;

use super::{BY_NAME, KafkaClient, fetch, read, values};
use crate::support::{self, TOPIC, connect, consume_from, refused, text, within};
use crate::test_cluster::{TestCluster, until};

/// The first value from an offset of partition 0 on, through a node.
async fn consume(cluster: &TestCluster, number: usize, offset: u64) -> String {
    let mut log = cluster.member(number).log.clone();
    let piece = until(async || {
        let piece = log.consume(consume_from(offset)).await;
        (piece.as_ref().is_ok_and(|piece| !piece.get_ref().records.is_empty()), piece)
    })
    .await;
    text(piece.unwrap().get_ref().records[0].value.as_ref().unwrap())
}

/// One node with two partitions. Offset 0 of partition 0 is only in the store.
async fn cluster_with_remote_record() -> TestCluster {
    let cluster =
        TestCluster::start_with(1, |settings| settings.retention_interval = Duration::from_millis(100)).await;
    let mut backups = BackupServiceClient::new(connect(&cluster.member(1).node).await);
    let request = v1::SetStoreRequest { store: Some("s3://bucket/log".to_owned()) };
    let _set = until(async || {
        let set = backups.set_store(request.clone()).await;
        (set.is_ok(), set)
    })
    .await;
    let settings = v1::TopicSettings {
        remote_storage: Some(true),
        local_retention_ms: Some(1),
        segment_ms: Some(50),
        ..Default::default()
    };
    let name = TOPIC.to_owned();
    let topic =
        v1::CreateTopicRequest { name, partitions: 2, replication_factor: 1, settings: Some(settings) };
    cluster.create_topic(topic).await;
    cluster.produce(1, "old").await;
    let _status = until(async || {
        let status = backups.describe_store(v1::DescribeStoreRequest {}).await;
        (status.as_ref().is_ok_and(|status| status.get_ref().remote_bytes > 0), status)
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_store_delays_neither_writes_nor_reads_of_recent_records() {
    let mut cluster = cluster_with_remote_record().await;
    cluster.stores.set_faults(StoreFaults { hangs: true, ..StoreFaults::default() });
    let mut log = cluster.member(1).log.clone();
    let waiting = tokio::spawn(async move { log.consume(consume_from(0)).await });

    assert_eq!(cluster.produce(1, "recent").await, 1);
    cluster
        .produce_request(1, v1::ProduceRequest { partition: Some(1), ..support::values(&["other"]) })
        .await;
    assert_eq!(consume(&cluster, 1, 1).await, "recent");
    let mut log = cluster.member(1).log.clone();
    let tail = until(async || {
        let tail = log.get_tail(v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() }).await;
        (tail.is_ok(), tail)
    })
    .await;
    assert!(tail.unwrap().get_ref().log_start_time.is_some());

    let mut client = KafkaClient::connect(cluster.member(1).node.rpc_addr()).await;
    // It would wait for longer than the test does.
    let mut both = fetch(0, 300_000);
    let other = FetchPartition { partition: 1, ..both.topics[0].partitions[0].clone() };
    both.topics[0].partitions.push(other);
    let partitions = until(async || {
        let partitions = client.ask_in(BY_NAME, both.clone()).await.responses.remove(0).partitions;
        (!partitions[1].records.is_empty(), partitions)
    })
    .await;
    assert_eq!(values(&partitions[1]), ["other"]);
    assert!(values(&partitions[0]).is_empty());
    // On a slow machine, the download has timed out by now.
    assert!([ErrorCode::NONE, ErrorCode::KAFKA_STORAGE_ERROR].contains(&partitions[0].error_code));

    cluster.stores.set_faults(StoreFaults { down: true, ..StoreFaults::default() });
    refused(within(waiting).await.unwrap(), Reason::StoreUnavailable);
    until(async || {
        let code = read(&mut client, 0).await.error_code;
        assert_ne!(code, ErrorCode::OFFSET_OUT_OF_RANGE);
        (code == ErrorCode::KAFKA_STORAGE_ERROR, code)
    })
    .await;

    // A node without a replica waits until the other one has loaded the record.
    cluster.stores.set_faults(StoreFaults::default());
    cluster.join(2).await;
    assert_eq!(consume(&cluster, 2, 0).await, "old");
}
