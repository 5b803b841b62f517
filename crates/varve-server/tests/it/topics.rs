//! ClusterService.

use std::sync::Arc;
use std::time::Duration;

use varve_api::prost_types;
use varve_api::v1;
use varve_env::disk::{FaultyDisk, OpKind};
use varve_env::{Env, ManualClock, SystemClock, WallClock};
use varve_types::{Reason, meta};

use crate::support::{TOPIC, TestNode, config, consume_from, env_on, refused, stream_from, values, within};
use crate::test_cluster::{TestCluster, until};

async fn describe(node: &mut TestNode, name: &str) -> v1::Topic {
    let request = v1::DescribeTopicRequest { name: name.to_owned(), create_missing: false };
    node.cluster.describe_topic(request).await.unwrap().into_inner().topic.unwrap()
}

#[tokio::test]
async fn get_servers_describes_the_server() {
    let mut node = TestNode::start().await;
    let answer = node.cluster.get_servers(v1::GetServersRequest {}).await.unwrap().into_inner();
    assert_eq!(answer.cluster_id, node.node.identity().cluster_id);
    let server = &answer.servers[0];
    assert_eq!((server.id, server.name.as_str(), server.is_leader), (1, "node-1", true));
    assert_eq!(server.rpc_addr, node.node.rpc_addr().to_string());
}

#[tokio::test]
async fn topics_are_created_described_altered_and_deleted() {
    let mut node = TestNode::start().await;
    let settings = v1::TopicSettings { retention_ms: Some(60_000), ..Default::default() };
    let request = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 2,
        replication_factor: 3,
        settings: Some(settings),
    };
    let created = node.cluster.create_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(created, describe(&mut node, TOPIC).await);
    assert_eq!(
        (created.name.as_str(), created.replication_factor, created.settings),
        (TOPIC, 3, Some(settings))
    );
    let numbers: Vec<_> = created.partitions.iter().map(|partition| partition.partition).collect();
    assert_eq!(numbers, [0, 1]);
    assert_eq!(created.partitions[0].leader, Some(1));
    assert_eq!(
        (created.partitions[0].log_start_offset, created.partitions[0].high_watermark),
        (Some(0), Some(0))
    );

    node.produce("a").await;
    let change = v1::TopicSettings { retention_bytes: Some(1_000_000), ..Default::default() };
    let request = v1::AlterTopicRequest {
        name: TOPIC.to_owned(),
        settings: Some(change),
        partitions: Some(3),
        replication_factor: Some(2),
        reset_settings: Vec::new(),
    };
    let altered = node.cluster.alter_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!((altered.partitions.len(), altered.replication_factor), (3, 2));
    let both = v1::TopicSettings { retention_bytes: Some(1_000_000), ..settings };
    assert_eq!(altered.settings, Some(both));
    assert_eq!(altered.partitions[0].high_watermark, Some(1), "existing records are kept");
    let request = v1::ProduceRequest { partition: Some(2), ..values(&["b"]) };
    assert_eq!(node.log.produce(request).await.unwrap().into_inner().first_offset, Some(0));

    let reset = |setting: &str| v1::AlterTopicRequest {
        name: TOPIC.to_owned(),
        reset_settings: vec![setting.to_owned()],
        ..Default::default()
    };
    let altered = node.cluster.alter_topic(reset("retention_ms")).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(altered.settings, Some(change));
    refused(node.cluster.alter_topic(reset("retention")).await, Reason::InvalidRequest);

    let request = v1::DeleteTopicRequest { name: TOPIC.to_owned() };
    node.cluster.delete_topic(request).await.unwrap();
    refused(node.log.consume(consume_from(0)).await, Reason::TopicNotFound);
    assert_eq!(node.produce("again").await, 0, "a new topic of the same name is empty");
    assert_eq!(node.all_values().await, ["again"]);
}

#[tokio::test]
async fn deleting_a_topic_ends_its_streams() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let mut stream = node.log.consume_stream(stream_from(1)).await.unwrap().into_inner();
    let request = v1::DeleteTopicRequest { name: TOPIC.to_owned() };
    node.cluster.delete_topic(request).await.unwrap();
    refused(within(stream.message()).await, Reason::TopicNotFound);
}

/// Reads partition 0 of the topic with this id.
fn of_topic(id: &str) -> v1::ConsumeRequest {
    v1::ConsumeRequest { topic_id: id.to_owned(), ..consume_from(0) }
}

#[tokio::test]
async fn recreated_topic_has_another_id() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let former = describe(&mut node, TOPIC).await.id;
    let mut node = node.restart(config()).await;
    assert_eq!(describe(&mut node, TOPIC).await.id, former, "the id survives a restart");
    let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), partitions: Some(2), ..Default::default() };
    let altered = node.cluster.alter_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(altered.id, former);
    assert_eq!(node.log.consume(of_topic(&former)).await.unwrap().into_inner().records.len(), 1);

    node.cluster.delete_topic(v1::DeleteTopicRequest { name: TOPIC.to_owned() }).await.unwrap();
    refused(node.log.consume(of_topic(&former)).await, Reason::TopicNotFound);
    node.produce("b").await;
    let new = describe(&mut node, TOPIC).await.id;
    assert_ne!(new, former);
    let error = refused(node.log.consume(of_topic(&former)).await, Reason::TopicRecreated);
    assert_eq!(error.get(meta::TOPIC_ID), Some(new.as_str()));
    let stream = v1::ConsumeStreamRequest { read: Some(of_topic(&former)), heartbeat_interval: None };
    refused(node.log.consume_stream(stream).await, Reason::TopicRecreated);
    refused(node.log.consume(of_topic("7")).await, Reason::InvalidRequest);
    assert_eq!(node.log.consume(of_topic(&new)).await.unwrap().into_inner().records.len(), 1);
    let listed = node.cluster.list_topics(v1::ListTopicsRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.topics[0].id, new);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_rejects_reads_with_the_id_of_a_deleted_topic() {
    let cluster = TestCluster::start(2).await;
    // One of the nodes has no replica, and forwards reads.
    cluster.create(1).await;
    let former = cluster.describe(TOPIC).await.id;
    let mut controller = cluster.any().cluster.clone();
    controller.delete_topic(v1::DeleteTopicRequest { name: TOPIC.to_owned() }).await.unwrap();
    cluster.create(1).await;
    cluster.produce(1, "new").await;
    for member in cluster.members.values() {
        // The node that does not lead the controller applies the changes later.
        let new = until(async || {
            let id = cluster.describe_by(member, TOPIC).await.id;
            (id != former, id)
        })
        .await;
        let error =
            refused(within(member.log.clone().consume(of_topic(&former))).await, Reason::TopicRecreated);
        assert_eq!(error.get(meta::TOPIC_ID), Some(new.as_str()));
        let read = within(member.log.clone().consume(of_topic(&new))).await.unwrap().into_inner();
        assert_eq!(read.records.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_time_is_right_if_the_clock_of_the_requested_node_is_wrong() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let now = SystemClock.now_unix_ms();
    let mut cluster = TestCluster::start(2).await;
    cluster.clocks.insert(3, Arc::new(ManualClock::new(now + 30 * DAY_MS)));
    cluster.join(3).await;
    cluster.until_healthy().await;
    let mut client_of_3 = cluster.member(3).cluster.clone();
    let request = v1::CreateTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    let topic = within(client_of_3.create_topic(request)).await.unwrap().into_inner().topic.unwrap();
    let ahead_ms = topic.create_time.unwrap().seconds * 1000 - now;
    assert!(ahead_ms.abs() < DAY_MS, "{ahead_ms}");
}

#[tokio::test]
async fn streams_report_added_partitions_at_once() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    // So long that no heartbeat reports the change.
    let heartbeat_interval = Some(prost_types::Duration { seconds: 60, nanos: 0 });
    let request = v1::ConsumeStreamRequest { heartbeat_interval, ..stream_from(0) };
    let mut stream = node.log.consume_stream(request).await.unwrap().into_inner();
    assert_eq!(within(stream.message()).await.unwrap().unwrap().partitions, 1);
    let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), partitions: Some(3), ..Default::default() };
    node.cluster.alter_topic(request).await.unwrap();
    let response = tokio::time::timeout(Duration::from_secs(30), stream.message())
        .await
        .expect("a message before the next heartbeat");
    assert_eq!(response.unwrap().unwrap().partitions, 3);
}

#[tokio::test]
async fn topics_are_listed_page_by_page() {
    let mut node = TestNode::start().await;
    for name in ["b", "a", "d", "c", "e"] {
        node.create_topic(name, 1).await;
    }
    let mut names = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = v1::ListTopicsRequest { page_size: 2, page_token };
        let page = node.cluster.list_topics(request).await.unwrap().into_inner();
        assert!(page.topics.len() <= 2 && page.topics.iter().all(|topic| topic.partitions == 1));
        names.extend(page.topics.into_iter().map(|topic| topic.name));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    assert_eq!(names, ["a", "b", "c", "d", "e"]);
}

#[tokio::test]
async fn describe_topic_can_create_it() {
    let mut node = TestNode::start().await;
    let ask = |create_missing| v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing };
    refused(node.cluster.describe_topic(ask(false)).await, Reason::TopicNotFound);
    let topic = node.cluster.describe_topic(ask(true)).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(topic.partitions.len(), 1);
}

#[tokio::test]
async fn trim_never_moves_the_start_back() {
    let mut node = TestNode::start().await;
    node.log.produce(values(&["a", "b", "c"])).await.unwrap();
    let trim = |before_offset| v1::TrimTopicRequest { topic: TOPIC.to_owned(), partition: 0, before_offset };
    assert_eq!(node.cluster.trim_topic(trim(2)).await.unwrap().into_inner().log_start_offset, 2);
    assert_eq!(node.cluster.trim_topic(trim(1)).await.unwrap().into_inner().log_start_offset, 2);
    assert_eq!(node.all_values().await, ["c"]);
    assert_eq!(node.produce("d").await, 3, "offsets continue");
    let mut node = node.restart(config()).await;
    assert_eq!(node.all_values().await, ["c", "d"]);
}

#[tokio::test]
async fn retention_trims_the_oldest_segments() {
    let mut settings = config();
    settings.segment_bytes = 64 * 1024;
    settings.retention_bytes = Some(128 * 1024);
    settings.retention_interval = Duration::from_millis(1);
    let mut node = TestNode::start_with(FaultyDisk::new(1), settings).await;
    let value = "x".repeat(10_000);
    for _ in 0..50 {
        node.produce(&value).await;
    }
    until(async || {
        let start = describe(&mut node, TOPIC).await.partitions[0].log_start_offset;
        (start != Some(0), start)
    })
    .await;
    refused(node.log.consume(consume_from(0)).await, Reason::OffsetTrimmed);
    let count = node.all_values().await.len();
    assert!((5..50).contains(&count), "{count} records are kept");
}

#[tokio::test]
async fn clock_that_shows_next_year_changes_no_append_time_and_deletes_nothing_after_a_restart() {
    const NOW_MS: i64 = 1_700_000_000_000;
    const DAY_MS: i64 = 24 * 3_600_000;
    let clock = Arc::new(ManualClock::new(NOW_MS));
    let disk = FaultyDisk::new(1);
    let env = Env { clock: Arc::clone(&clock) as _, ..env_on(&disk) };
    let mut settings = config();
    settings.retention_interval = Duration::from_millis(1);
    let mut node = TestNode::start_in(env.clone(), disk.clone(), settings.clone()).await;
    // The second topic shows that retention has run.
    for (name, age_ms) in [(TOPIC, 7 * DAY_MS as u64), ("short", 1000)] {
        let settings = v1::TopicSettings { retention_ms: Some(age_ms), ..Default::default() };
        let request =
            v1::CreateTopicRequest { name: name.to_owned(), settings: Some(settings), ..Default::default() };
        within(node.cluster.create_topic(request)).await.unwrap();
    }
    clock.advance(365 * DAY_MS);
    let produced = within(node.log.produce(values(&["kept"]))).await.unwrap().into_inner();
    assert!(produced.append_time.unwrap().seconds * 1000 < NOW_MS + DAY_MS, "{produced:?}");
    within(node.node.shutdown()).await.unwrap();

    let mut node = TestNode::start_in(env, disk, settings).await;
    within(node.log.produce(v1::ProduceRequest { topic: "short".to_owned(), ..values(&["a"]) }))
        .await
        .unwrap();
    clock.advance(2000);
    until(async || {
        let start = describe(&mut node, "short").await.partitions[0].log_start_offset;
        (start == Some(1), start)
    })
    .await;
    assert_eq!(node.all_values().await, ["kept"]);
}

#[tokio::test]
async fn slow_deletion_does_not_block_other_topics() {
    let mut node = TestNode::start().await;
    // More partitions than the node removes at the same time.
    node.create_topic(TOPIC, 16).await;
    let blocked = node.disk.block(OpKind::Remove);
    let request = v1::DeleteTopicRequest { name: TOPIC.to_owned() };
    within(node.cluster.delete_topic(request)).await.unwrap();
    let other = v1::ProduceRequest { topic: "other".to_owned(), ..values(&["a"]) };
    within(node.log.produce(other)).await.unwrap();
    // Nor a new topic with the same name.
    assert_eq!(node.produce("new").await, 0);
    drop(blocked);
    within(node.node.shutdown()).await.unwrap();
}

#[tokio::test]
async fn produce_waits_until_the_partition_is_open() {
    let mut node = TestNode::start().await;
    let blocked = node.disk.block(OpKind::CreateDir);
    let mut cluster = node.cluster.clone();
    let mut log = node.log.clone();
    let request = v1::CreateTopicRequest { name: TOPIC.to_owned(), partitions: 1, ..Default::default() };
    let creation = tokio::spawn(async move { cluster.create_topic(request).await });
    let list = async |node: &mut TestNode| {
        let topics = node.cluster.list_topics(v1::ListTopicsRequest::default()).await;
        topics.unwrap().into_inner().topics
    };
    within(async { while list(&mut node).await.is_empty() {} }).await;
    let produced = tokio::spawn(async move { log.produce(values(&["a"])).await });
    // The request has arrived once later requests are answered.
    for _ in 0..10 {
        list(&mut node).await;
    }
    drop(blocked);
    within(produced).await.unwrap().unwrap();
    within(creation).await.unwrap().unwrap();
}
