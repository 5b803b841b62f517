//! Nodes that replace others get every record.

use varve_api::v1;

use crate::support::{TOPIC, idempotent_batch, within};
use crate::test_cluster::{TestCluster, until};

const BATCHES: u64 = 200;
const BATCH_BYTES: usize = 1024 * 1024;
const RECORDS: usize = 16;

/// A batch with unique pseudorandom records.
fn numbered(number: u64) -> varve_types::Batch {
    let mut state = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut bytes = Vec::with_capacity(BATCH_BYTES);
    while bytes.len() < BATCH_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    let records: Vec<&[u8]> = bytes.chunks(BATCH_BYTES / RECORDS).collect();
    idempotent_batch(number as i64, &records)
}

/// A cluster of three on real directories, with a topic that retention has trimmed. Also returns the end offset.
async fn start_trimmed() -> (TestCluster, u64) {
    let cluster = TestCluster::start_on_directories(3, |settings| {
        settings.retention_interval = std::time::Duration::from_millis(100);
    })
    .await;
    let settings = v1::TopicSettings {
        segment_bytes: Some(2 * BATCH_BYTES as u64 + 4096),
        retention_bytes: Some(BATCHES / 2 * BATCH_BYTES as u64),
        ..Default::default()
    };
    cluster
        .create_topic(v1::CreateTopicRequest {
            name: TOPIC.to_owned(),
            partitions: 1,
            replication_factor: 3,
            settings: Some(settings),
        })
        .await;
    for number in 0..BATCHES {
        let first = cluster.produce_batch(1, &numbered(number)).await;
        assert_eq!(first, number * RECORDS as u64);
    }
    let end = BATCHES * RECORDS as u64;
    for number in 1..=3 {
        until(async || {
            let mut client = cluster.member(number).cluster.clone();
            let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false };
            let described = within(client.describe_topic(request)).await.unwrap().into_inner();
            let partition = described.topic.unwrap().partitions.remove(0);
            (partition.log_start_offset.is_some_and(|start| start >= end / 4), partition)
        })
        .await;
    }
    // Retention ends here. A new leader can have other segments, and could trim while the replicas are compared.
    let settings = Some(v1::TopicSettings { retention_bytes: Some(0), ..Default::default() });
    let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), settings, ..Default::default() };
    let mut client = cluster.any().cluster.clone();
    let _altered = until(async || {
        let altered = client.alter_topic(request.clone()).await;
        (altered.is_ok(), altered)
    })
    .await;
    (cluster, end)
}

/// Checks that all running nodes have exactly the produced batches.
async fn assert_nothing_is_lost(cluster: &TestCluster, end: u64) {
    let first = cluster.stored(1, end).await;
    assert!(first.log_start_offset > 0, "retention has trimmed it");
    let retained = (end - first.log_start_offset) / RECORDS as u64;
    assert_eq!(first.batches.len() as u64, retained);
    for (index, found) in first.batches.iter().enumerate() {
        let number = end / RECORDS as u64 - retained + index as u64;
        let expected = numbered(number).with_base_offset(varve_types::Offset::new(number * RECORDS as u64));
        assert!(*found == *expected.as_bytes(), "batch {number} differs");
    }
    for number in cluster.members.keys() {
        let found = cluster.stored(*number, end).await;
        assert_eq!(found.log_start_offset, first.log_start_offset, "node {number}");
        assert!(found == first, "node {number} has other batches");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_of_a_decommissioned_node_gets_every_record() {
    let (mut cluster, end) = start_trimmed().await;
    cluster.join(4).await;
    let leaver = 3;
    let id = cluster.member(leaver).id();
    let failed = cluster.member(leaver).node.failed();
    let mut client = cluster.member(1).cluster.clone();
    within(client.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    within(failed).await;
    cluster.kill(leaver);
    cluster.until_healthy().await;
    let mut replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
    replicas.sort_unstable();
    assert_eq!(replicas, [1, 2, cluster.member(4).id()]);
    assert_nothing_is_lost(&cluster, end).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_lost_disk_gets_a_new_id_and_every_record() {
    let (mut cluster, end) = start_trimmed().await;
    cluster.kill_and_wait_for_leader(3).await;
    cluster.lose_disk(3);
    cluster.join(3).await;
    assert_eq!(cluster.member(3).id(), 4);
    until(async || {
        let servers = cluster.servers().await;
        (servers.iter().all(|server| server.id != 3), servers)
    })
    .await;
    cluster.until_healthy().await;
    assert_nothing_is_lost(&cluster, end).await;
}
