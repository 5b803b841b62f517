//! Consumers with Kafka's protocol, without consumer groups.

use std::collections::BTreeSet;

use tokio::net::TcpSocket;
use varve_kafka::{
    ApiKey, EpochEndOffset, ErrorCode, FetchPartition, FetchRequest, FetchTopic, FetchablePartitionResponse,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, MetadataRequest, MetadataRequestTopic,
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic, ProduceRequest, Request,
};
use varve_server::{
    KAFKA_FETCH_ANSWER_BYTES_MAX, KAFKA_FETCH_ANSWER_BYTES_SMALL, KAFKA_FETCH_BYTES_MAX, REQUEST_BYTES_MAX,
    UNREAD_RESPONSE_BYTES_MAX,
};

use super::{
    BY_NAME, KafkaClient, append, batch, create_topic, fetch, produce, read, reserved_bytes, start,
    start_with_metrics, values,
};
use crate::repair::{restart_with_damage, start_with_records};
use crate::support::{TOPIC, TestNode, config, segments, within};
use crate::test_cluster::{STABLE_LEADERS, TestCluster, until, until_stable};

/// Puts a node into a rack of its own. The tests of racks rely on their leaders.
fn own_rack(config: &mut varve_server::NodeConfig) {
    config.rack.clone_from(&config.node_name);
    config.timing = STABLE_LEADERS;
}

/// Starts a cluster with one record, whose nodes are in different racks. Also returns the leader and a follower.
async fn start_in_racks() -> (TestCluster, usize, usize) {
    let cluster = TestCluster::start_with(3, own_rack).await;
    cluster.create(3).await;
    cluster.produce(1, "a").await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    (cluster, leader, follower)
}

async fn read_in_rack(client: &mut KafkaClient, rack: &str, offset: i64) -> FetchablePartitionResponse {
    let request = FetchRequest { rack_id: rack.to_owned(), ..fetch(offset, 0) };
    client.send(BY_NAME, &request).await;
    client.receive::<FetchRequest>(BY_NAME).await.responses.remove(0).partitions.remove(0)
}

/// Finds the offset of a create time, or of one of Kafka's special timestamps. Returns it with the time of its record.
async fn find_offset(client: &mut KafkaClient, timestamp: i64) -> (i64, i64) {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
    let found = client.ask(ListOffsetsRequest { topics, ..Default::default() }).await;
    let partition = &found.topics[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::NONE);
    (partition.offset, partition.timestamp)
}

/// Asks for the end of an epoch, as consumers do after a leader change. They send the leader's epoch too.
async fn find_epoch_end(
    client: &mut KafkaClient,
    version: i16,
    partition: i32,
    epoch: i32,
) -> EpochEndOffset {
    let partition = OffsetForLeaderPartition { partition, current_leader_epoch: epoch, leader_epoch: epoch };
    let topics = vec![OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions: vec![partition] }];
    client.send(version, &OffsetForLeaderEpochRequest { topics, ..Default::default() }).await;
    client.receive::<OffsetForLeaderEpochRequest>(version).await.topics.remove(0).partitions.remove(0)
}

/// Waits until the leader sends the consumers in the rack of node `number` to that node.
async fn until_sent_to(
    cluster: &TestCluster,
    number: usize,
    client: &mut KafkaClient,
) -> FetchablePartitionResponse {
    let rack = TestCluster::name(number);
    let id = cluster.member(number).id();
    until(async || {
        let partition = read_in_rack(client, &rack, 0).await;
        (u64::try_from(partition.preferred_read_replica) == Ok(id), partition)
    })
    .await
}

/// Connects so that the system buffers only a small part of an answer that the client does not read.
async fn connect_with_small_buffer(node: &TestNode) -> KafkaClient {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let stream = socket.connect(node.node.rpc_addr()).await.unwrap();
    KafkaClient { stream, correlation_id: 0 }
}

/// Clients that have sent a request for a large answer, and wait until there are enough records or memory for it.
async fn waiting_consumers(node: &TestNode, count: usize, offset: i64) -> Vec<KafkaClient> {
    let mut waiting = Vec::new();
    for _ in 0..count {
        let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
        let min_bytes = i32::MAX;
        let max_bytes = i32::MAX;
        client.send(BY_NAME, &FetchRequest { min_bytes, max_bytes, ..fetch(offset, i32::MAX) }).await;
        waiting.push(client);
    }
    waiting
}

#[tokio::test]
async fn fetch_waits_for_records() {
    let (mut node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    client.send(BY_NAME, &fetch(0, 50)).await;
    let empty = client.receive::<FetchRequest>(BY_NAME).await;
    assert!(empty.responses[0].partitions[0].records.is_empty(), "the time is over");

    client.send(BY_NAME, &fetch(0, 60_000)).await;
    node.produce("late").await;
    let answer = client.receive::<FetchRequest>(BY_NAME).await;
    assert_eq!(values(&answer.responses[0].partitions[0]), ["late"]);
}

/// Creates a topic with a partition for each of these values.
async fn create_partitions(client: &mut KafkaClient, values: &[&str]) {
    create_topic(client, values.len() as i32, &[]).await;
    for (index, value) in (0..).zip(values) {
        let mut request = produce(-1, batch(&[*value]).build().unwrap().into_bytes());
        request.topic_data[0].partition_data[0].index = index;
        client.send(BY_NAME, &request).await;
        let response = client.receive::<ProduceRequest>(BY_NAME).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
    }
}

/// Reads all partitions of such a topic from their start. Returns the values.
async fn read_partitions(client: &mut KafkaClient, partitions: i32, max_bytes: i32) -> Vec<String> {
    let mut request = FetchRequest { max_bytes, ..fetch(0, 0) };
    let first = request.topics[0].partitions[0].clone();
    let all = (0..partitions).map(|partition| FetchPartition { partition, ..first.clone() });
    request.topics[0].partitions = all.collect();
    client.send(BY_NAME, &request).await;
    let answer = client.receive::<FetchRequest>(BY_NAME).await;
    answer.responses[0].partitions.iter().flat_map(values).collect()
}

#[tokio::test]
async fn fetch_without_room_returns_one_batch() {
    let (_node, mut client) = start().await;
    create_partitions(&mut client, &["a", "a"]).await;
    for max_bytes in [-1, 0, 1] {
        assert_eq!(read_partitions(&mut client, 2, max_bytes).await, ["a"], "{max_bytes}");
    }
}

/// ruby-kafka always sends the partitions in the same order.
#[tokio::test]
async fn fetch_returns_each_partition_in_turn_and_counts_only_what_it_returns() {
    let (_node, mut client, read_metrics) = start_with_metrics().await;
    let large = "b".repeat(1000);
    create_partitions(&mut client, &["a", large.as_str(), "c"]).await;
    let small = i32::try_from(batch(&["a"]).build().unwrap().size_bytes()).unwrap();
    let mut missing = BTreeSet::from(["a".to_owned(), large, "c".to_owned()]);
    let mut count = 0;
    until(async || {
        // Either the small batches have room, or the large one.
        for value in read_partitions(&mut client, 3, 3 * small).await {
            missing.remove(&value);
            count += 1;
        }
        (missing.is_empty(), missing.len())
    })
    .await;
    let metrics = read_metrics();
    let expected = format!("varve_consume_records_total {count}");
    assert!(metrics.lines().any(|line| line == expected), "{expected} is not in: {metrics}");
}

#[tokio::test]
async fn fetch_outside_of_a_session_may_have_a_session_id() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    append(&mut client, &["a"]).await.unwrap();
    let mut fetch_in = async |session_id, session_epoch| {
        client.send(BY_NAME, &FetchRequest { session_id, session_epoch, ..fetch(0, 0) }).await;
        client.receive::<FetchRequest>(BY_NAME).await
    };
    for (session_id, session_epoch) in [(-1, -1), (7, 0)] {
        assert_eq!(values(&fetch_in(session_id, session_epoch).await.responses[0].partitions[0]), ["a"]);
    }
    assert_eq!(fetch_in(7, 1).await.error_code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
}

/// kafka-python 2 sends the epoch of the last record, and some stored batches have the epoch 0.
#[tokio::test]
async fn epoch_of_old_records_is_accepted() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    append(&mut client, &["a"]).await.unwrap();
    let mut request = fetch(0, 0);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    client.send(BY_NAME, &request).await;
    let answer = client.receive::<FetchRequest>(BY_NAME).await;
    assert_eq!(values(&answer.responses[0].partitions[0]), ["a"]);
}

/// Starts a node with ten records, of which the second is damaged. Also returns the value of each record.
async fn start_with_damage() -> (TestNode, KafkaClient, String) {
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let value = "x".repeat(400_000);
    for _ in 0..10 {
        append(&mut client, &[value.as_str()]).await.unwrap();
    }
    let TestNode { node, disk, .. } = node;
    within(node.shutdown()).await.unwrap();
    // This is in the second batch.
    disk.flip(&segments(&disk)[0], 600_000, 0x10).unwrap();

    let node = TestNode::start_with(disk, config()).await;
    let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
    until(async || {
        let last = read(&mut client, 9).await;
        (last.error_code == ErrorCode::NONE, last)
    })
    .await;
    (node, client, value)
}

/// A fetch that waits for more bytes than there are before the damage.
#[tokio::test]
async fn records_before_damaged_ones_are_returned_at_once() {
    let (_node, mut client, value) = start_with_damage().await;
    client.send(BY_NAME, &FetchRequest { min_bytes: 1 << 20, ..fetch(0, i32::MAX) }).await;
    let answer = client.receive::<FetchRequest>(BY_NAME).await;
    assert_eq!(values(&answer.responses[0].partitions[0]), [value]);
}

/// After the code for damaged storage, clients would ask again forever.
#[tokio::test]
async fn consumers_get_an_error_for_a_damaged_record_without_another_replica() {
    let (_node, mut client, _value) = start_with_damage().await;
    assert_eq!(read(&mut client, 1).await.error_code, ErrorCode::CORRUPT_MESSAGE);
}

/// After these codes, clients ask for the leader again. The damaged one stops, and another replica is elected.
#[tokio::test(flavor = "multi_thread")]
async fn consumers_read_a_damaged_record_from_the_next_leader() {
    let (mut cluster, damaged) = start_with_records().await;
    restart_with_damage(&mut cluster, damaged).await;
    cluster.transfer(TOPIC, 0, damaged).await;
    let mut client = KafkaClient::connect(cluster.member(damaged).node.rpc_addr()).await;
    let mut offset = 0;
    let failed = loop {
        let answer = read(&mut client, offset).await;
        if answer.error_code != ErrorCode::NONE {
            break answer;
        }
        offset += 1;
    };
    let codes = [ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NOT_LEADER_OR_FOLLOWER];
    assert!(codes.contains(&failed.error_code), "{failed:?}");
    until(async || {
        let mut client = KafkaClient::connect(cluster.member(cluster.leader().await).node.rpc_addr()).await;
        let answer = read(&mut client, offset).await;
        (!values(&answer).is_empty(), answer.error_code)
    })
    .await;
}

#[tokio::test]
async fn the_only_replica_continues_after_a_read_has_found_damage() {
    let (_node, mut client, value) = start_with_damage().await;
    // The read finds the damage.
    assert_eq!(values(&read(&mut client, 0).await), [value]);
    append(&mut client, &["more"]).await.unwrap();
    assert_eq!(find_offset(&mut client, -1).await, (11, -1), "the end");
    assert_eq!(values(&read(&mut client, 10).await), ["more"]);
}

#[tokio::test]
async fn waiting_consumers_do_not_reduce_the_answers_to_others() {
    let (node, mut client, read_metrics) = start_with_metrics().await;
    create_topic(&mut client, 1, &[]).await;
    let value = "x".repeat(KAFKA_FETCH_ANSWER_BYTES_SMALL);
    for _ in 0..3 {
        append(&mut client, &[value.as_str()]).await.unwrap();
    }
    append(&mut client, &["small"]).await.unwrap();

    // They have read the last record, and wait for more. Their answers could use all of the memory.
    let count = KAFKA_FETCH_BYTES_MAX / KAFKA_FETCH_ANSWER_BYTES_MAX;
    let _waiting = waiting_consumers(&node, count, 3).await;
    let all_active = format!("varve_rpc_active{{rpc_method=\"kafka/Fetch\"}} {count}");
    until(async || {
        let metrics = read_metrics();
        (metrics.lines().any(|line| line == all_active), metrics)
    })
    .await;
    until(async || {
        let found = values(&read(&mut client, 0).await).len();
        (found == 4, found)
    })
    .await;
}

/// The first batch of an answer can be larger than the memory that was reserved for it.
#[tokio::test(flavor = "multi_thread")]
async fn unread_answers_with_large_batches_take_limited_memory() {
    const UNREAD_MAX: usize = KAFKA_FETCH_BYTES_MAX / KAFKA_FETCH_ANSWER_BYTES_MAX;
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let value = "x".repeat(1_000_000);
    append(&mut client, &[value.as_str(); 7]).await.unwrap();
    let value = "x".repeat(KAFKA_FETCH_ANSWER_BYTES_SMALL);
    for _ in 0..3 {
        append(&mut client, &[value.as_str()]).await.unwrap();
    }
    let request = FetchRequest { max_bytes: 1, ..fetch(0, 0) };
    let mut count_records = async || {
        client.send(BY_NAME, &request).await;
        values(&client.receive::<FetchRequest>(BY_NAME).await.responses[0].partitions[0]).len()
    };
    let mut unread = Vec::new();
    let mut empty_answers = 0;
    // A single empty answer proves nothing: the previous one may not have released its memory yet. And a read of the
    // whole batch may be that of the last connection, which has memory for it.
    until(async || {
        if empty_answers == 0 {
            assert!(unread.len() < UNREAD_MAX, "the server holds more and more batches");
            let mut other = connect_with_small_buffer(&node).await;
            other.send(BY_NAME, &request).await;
            unread.push(other);
        }
        let before = node.disk.read_bytes();
        empty_answers = if count_records().await == 0 { empty_answers + 1 } else { 0 };
        let read_bytes = node.disk.read_bytes() - before;
        // Soon, the batch is no longer cached. Without memory, only its header is read then.
        let has_read_header = (1..1_000_000).contains(&read_bytes);
        (empty_answers > 1 && has_read_header, (unread.len(), read_bytes))
    })
    .await;

    let mut waiting = waiting_consumers(&node, 3, 0).await;
    if cfg!(target_os = "linux") {
        let mut other = KafkaClient::connect_as_other(node.node.rpc_addr()).await;
        let large = read(&mut other, 0).await;
        let small = read(&mut other, 7).await;
        assert_eq!((values(&large).len(), values(&small).len()), (7, 3), "another client has its own memory");
    }
    drop(unread);
    for client in &mut waiting {
        let answer = client.receive::<FetchRequest>(BY_NAME).await;
        assert_eq!(values(&answer.responses[0].partitions[0]).len(), 7, "it has waited for the memory");
    }
}

/// Checks that the answers to a request take limited memory while clients do not read them. Each has `bytes` bytes.
async fn check_unread_answers<R: Request>(version: i16, request: &R, bytes: usize) {
    let unread_max = 2 * UNREAD_RESPONSE_BYTES_MAX / bytes;
    let (node, mut client) = start().await;
    let is_refused = async || {
        let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
        client.send(version, request).await;
        client.is_closed().await
    };
    let mut unread = Vec::new();
    until(async || {
        assert!(unread.len() < unread_max, "the server holds more and more answers");
        let mut other = connect_with_small_buffer(&node).await;
        other.send(version, request).await;
        unread.push(other);
        (is_refused().await, unread.len())
    })
    .await;

    let small = client.ask(MetadataRequest::default()).await;
    assert!(small.cluster_id.is_some(), "small answers need no memory");
    if cfg!(target_os = "linux") {
        // Another client has its own memory.
        let mut other = KafkaClient::connect_as_other(node.node.rpc_addr()).await;
        other.send(version, request).await;
        other.receive::<R>(version).await;
    }
    drop(unread);
    until(async || (!is_refused().await, "the memory is not free again")).await;
}

/// The answers repeat the names of topics that do not exist.
#[tokio::test(flavor = "multi_thread")]
async fn unread_answers_without_records_take_limited_memory() {
    const TOPICS: usize = 130;
    const NAME_BYTES: usize = 30_000;
    let names = || (0..TOPICS).map(|number| format!("{number}{}", "x".repeat(NAME_BYTES)));
    let topic = |name| MetadataRequestTopic { name: Some(name), ..Default::default() };
    let metadata = MetadataRequest { topics: Some(names().map(topic).collect()), ..Default::default() };
    check_unread_answers(*ApiKey::Metadata.versions().end(), &metadata, TOPICS * NAME_BYTES).await;
    let topic = |topic| FetchTopic { topic, ..fetch(0, 0).topics.remove(0) };
    let records = FetchRequest { topics: names().map(topic).collect(), ..fetch(0, 0) };
    check_unread_answers(BY_NAME, &records, TOPICS * NAME_BYTES).await;
}

/// A client could otherwise send any number of requests behind one that waits for records.
#[tokio::test]
async fn fetch_requests_reserve_memory_until_their_turn_comes() {
    const NAME_BYTES: usize = REQUEST_BYTES_MAX / 4;
    let (node, mut client, read_metrics) = start_with_metrics().await;
    create_topic(&mut client, 1, &[]).await;
    // A large request, and several small ones.
    for (offset, (requests, names)) in (0..).zip([(1, 5), (3, 3)]) {
        client.send(BY_NAME, &fetch(offset, i32::MAX)).await;
        let mut next = fetch(0, 0);
        let long_name = FetchTopic { topic: "x".repeat(NAME_BYTES), ..Default::default() };
        next.topics.extend(vec![long_name; names]);
        for _ in 0..requests {
            client.send(BY_NAME, &next).await;
        }
        let reserved = async || reserved_bytes(&read_metrics());
        // A stable value alone can be that of the requests that have arrived so far.
        until(async || {
            let bytes = reserved().await;
            (bytes > REQUEST_BYTES_MAX as f64, bytes)
        })
        .await;
        assert!(until_stable(reserved).await > REQUEST_BYTES_MAX as f64);
        append(&mut KafkaClient::connect(node.node.rpc_addr()).await, &["x"]).await.unwrap();
        for _ in 0..=requests {
            client.receive::<FetchRequest>(BY_NAME).await;
        }
        until(async || {
            let bytes = reserved_bytes(&read_metrics());
            (bytes == 0.0, bytes)
        })
        .await;
    }
}

/// Otherwise the leader and the replica would send the consumer to each other.
#[tokio::test(flavor = "multi_thread")]
async fn consumers_are_sent_to_a_replica_in_their_rack_while_it_keeps_up() {
    let (cluster, leader, follower) = start_in_racks().await;
    let rack = TestCluster::name(follower);
    let mut client = KafkaClient::connect(cluster.member(leader).node.rpc_addr()).await;
    let sent = until_sent_to(&cluster, follower, &mut client).await;
    assert_eq!((sent.error_code, sent.high_watermark), (ErrorCode::NONE, 1));
    let mut other = KafkaClient::connect(cluster.member(follower).node.rpc_addr()).await;
    until(async || {
        let partition = read_in_rack(&mut other, &rack, 0).await;
        (values(&partition) == ["a"], partition)
    })
    .await;

    cluster.switchboard.isolate(follower, (1..=3).filter(|number| *number != follower));
    let served = until(async || {
        let partition = read_in_rack(&mut client, &rack, 0).await;
        (partition.preferred_read_replica == -1, partition)
    })
    .await;
    assert_eq!(values(&served), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_are_not_sent_to_a_replica_that_lacks_many_batches() {
    let (cluster, leader, follower) = start_in_racks().await;
    let mut client = KafkaClient::connect(cluster.member(leader).node.rpc_addr()).await;
    until_sent_to(&cluster, follower, &mut client).await;
    cluster.switchboard.isolate(follower, (1..=3).filter(|number| *number != follower));
    let more = produce(-1, batch(&["more"]).build().unwrap().into_bytes());
    for _ in 0..12 {
        for _ in 0..100 {
            client.send(BY_NAME, &more).await;
        }
        for _ in 0..100 {
            let answer = client.receive::<ProduceRequest>(BY_NAME).await;
            assert_eq!(answer.responses[0].partition_responses[0].error_code, ErrorCode::NONE);
        }
    }
    let partition = read_in_rack(&mut client, &TestCluster::name(follower), 0).await;
    assert_eq!((partition.preferred_read_replica, values(&partition)[0].as_str()), (-1, "a"));
}

/// As in Kafka: some clients only look for the new leader after this error.
#[tokio::test(flavor = "multi_thread")]
async fn epoch_of_a_former_leader_is_refused() {
    let (cluster, former, leader) = start_in_racks().await;
    let epoch = i32::try_from(cluster.describe(TOPIC).await.partitions[0].term.unwrap()).unwrap();
    cluster.transfer(TOPIC, 0, leader).await;
    let mut request = fetch(0, 0);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    for number in [former, leader] {
        let mut client = KafkaClient::connect(cluster.member(number).node.rpc_addr()).await;
        until(async || {
            client.send(BY_NAME, &request).await;
            let answer = client.receive::<FetchRequest>(BY_NAME).await;
            (answer.responses[0].partitions[0].error_code == ErrorCode::FENCED_LEADER_EPOCH, answer)
        })
        .await;
        // Then some clients verify their position.
        until(async || {
            let end = find_epoch_end(&mut client, 4, 0, epoch).await;
            ((end.error_code, end.end_offset) == (ErrorCode::NONE, 1) && end.leader_epoch > epoch, end)
        })
        .await;
    }
}

/// Otherwise it would get no new records until it asks the leader again, which can take minutes.
#[tokio::test(flavor = "multi_thread")]
async fn consumer_at_the_end_of_a_replica_that_is_cut_off_returns_to_the_leader() {
    let (cluster, _leader, follower) = start_in_racks().await;
    let mut client = KafkaClient::connect(cluster.member(follower).node.rpc_addr()).await;
    let rack = TestCluster::name(follower);
    until(async || {
        let end = read_in_rack(&mut client, &rack, 1).await;
        ((end.error_code, end.high_watermark) == (ErrorCode::NONE, 1), end)
    })
    .await;
    cluster.switchboard.isolate(follower, (1..=3).filter(|number| *number != follower));
    until(async || {
        let end = read_in_rack(&mut client, &rack, 1).await;
        (end.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER, end)
    })
    .await;
    let kept = read_in_rack(&mut client, &rack, 0).await;
    assert_eq!(values(&kept), ["a"], "it still returns the records that it has");
}

/// After an error, franz-go would ask the same node again for 30 minutes.
#[tokio::test(flavor = "multi_thread")]
async fn consumer_is_sent_to_the_leader_if_the_node_in_its_rack_lacks_the_records() {
    // With one replica, the other nodes have none. With three, they have one, which ends before the offset.
    for (replicas, offset) in [(1, 0), (3, 5)] {
        let cluster = TestCluster::start_with(3, own_rack).await;
        cluster.create(replicas).await;
        let leader = cluster.leader().await;
        let other = (1..=3).find(|number| *number != leader).unwrap();
        let epoch = i32::try_from(cluster.describe(TOPIC).await.partitions[0].term.unwrap()).unwrap();
        let mut request = FetchRequest { rack_id: TestCluster::name(other), ..fetch(offset, 0) };
        let mut client = KafkaClient::connect(cluster.member(other).node.rpc_addr()).await;
        // kafkajs sends no epoch.
        for known_epoch in [epoch, -1] {
            request.topics[0].partitions[0].current_leader_epoch = known_epoch;
            let sent = until(async || {
                client.send(BY_NAME, &request).await;
                let answer = client.receive::<FetchRequest>(BY_NAME).await;
                let preferred = answer.responses[0].partitions[0].preferred_read_replica;
                (u64::try_from(preferred) == Ok(cluster.member(leader).id()), answer)
            })
            .await;
            assert_eq!(sent.responses[0].partitions[0].error_code, ErrorCode::NONE);
        }
    }
}

/// kafkajs does not look for the new leader, because it was sent to the former one.
#[tokio::test(flavor = "multi_thread")]
async fn consumer_without_an_epoch_is_sent_on_by_a_former_leader() {
    let (cluster, former, leader) = start_in_racks().await;
    let other = (1..=3).find(|number| ![former, leader].contains(number)).unwrap();
    cluster.transfer(TOPIC, 0, leader).await;
    let mut client = KafkaClient::connect(cluster.member(former).node.rpc_addr()).await;
    let sent = until(async || {
        let partition = read_in_rack(&mut client, &TestCluster::name(other), 0).await;
        (u64::try_from(partition.preferred_read_replica) == Ok(cluster.member(leader).id()), partition)
    })
    .await;
    assert_eq!(sent.error_code, ErrorCode::NONE);
}

/// The client then looks for the new leaders. The server waits some seconds for the leader of each partition.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_server_answers_for_many_partitions_before_the_client_gives_up() {
    const PARTITIONS: i32 = 40;
    let cluster = TestCluster::start_with(3, |config| config.rack = config.node_name.clone()).await;
    let mut client = KafkaClient::connect(cluster.member(1).node.rpc_addr()).await;
    create_topic(&mut client, PARTITIONS, &[]).await;
    let mut fetch_all = async |fetch_offset| {
        let partition = |partition| FetchPartition { partition, fetch_offset, ..Default::default() };
        let mut request = FetchRequest { rack_id: TestCluster::name(1), ..fetch(0, 0) };
        request.topics[0].partitions = (0..PARTITIONS).map(partition).collect();
        client.send(BY_NAME, &request).await;
        client.receive::<FetchRequest>(BY_NAME).await.responses.remove(0).partitions
    };
    // Neither refused, nor sent to the leader: the server may still know it.
    let is_served = |read: &FetchablePartitionResponse| {
        read.error_code == ErrorCode::NONE && read.preferred_read_replica == -1
    };
    until(async || {
        let partitions = fetch_all(0).await;
        (partitions.iter().all(is_served), partitions)
    })
    .await;
    cluster.switchboard.isolate(1, [2, 3]);
    // Another replica may have a record at this offset.
    let read = fetch_all(1).await;
    assert!((0..PARTITIONS).eq(read.iter().map(|read| read.partition_index)));
    assert!(!read.iter().any(is_served), "{read:?}");
    let latest =
        |partition_index| ListOffsetsPartition { partition_index, timestamp: -1, ..Default::default() };
    let partitions = (0..PARTITIONS).map(latest).collect();
    let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
    let list = ListOffsetsRequest { topics, ..Default::default() };
    let found = client.ask(list).await;
    let partitions = &found.topics[0].partitions;
    assert!((0..PARTITIONS).eq(partitions.iter().map(|found| found.partition_index)));
    assert!(partitions.iter().all(|found| found.error_code != ErrorCode::NONE), "{partitions:?}");

    // The server asks the controller for each unknown topic, and waits some seconds for the answer.
    let unknown = |number| FetchTopic { topic: format!("unknown-{number}"), ..fetch(0, 0).topics.remove(0) };
    let topics = (0..100).map(unknown).collect();
    client.send(BY_NAME, &FetchRequest { topics, ..fetch(0, 0) }).await;
    let topics = client.receive::<FetchRequest>(BY_NAME).await.responses;
    assert_eq!(topics.len(), 100);
    assert!(topics.iter().all(|topic| topic.partitions[0].error_code != ErrorCode::NONE), "{topics:?}");
}

#[tokio::test]
async fn offsets_are_found_by_the_time_that_the_producer_set() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    append(&mut client, &["1000", "1001", "1002"]).await.unwrap();
    assert_eq!(find_offset(&mut client, -1).await, (3, -1), "the end");
    assert_eq!(find_offset(&mut client, -2).await, (0, -1), "the start");
    assert_eq!(find_offset(&mut client, -3).await, (2, 1002), "the newest");
    assert_eq!(find_offset(&mut client, 1001).await, (1, 1001));
    assert_eq!(find_offset(&mut client, 5000).await, (-1, -1), "nothing is found");
}

/// Otherwise, consumers would stop, or read records again.
#[tokio::test]
async fn no_epoch_ends_before_the_last_committed_record() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    append(&mut client, &["a", "b"]).await.unwrap();
    for version in ApiKey::OffsetForLeaderEpoch.versions() {
        // None, that of some stored records, and one that is newer than the leader's.
        for epoch in [-1, 0, 1000] {
            let end = find_epoch_end(&mut client, version, 0, epoch).await;
            assert_eq!((end.error_code, end.end_offset), (ErrorCode::NONE, 2), "epoch {epoch}");
            assert!(end.leader_epoch > 0, "{end:?}");
        }
        let missing = find_epoch_end(&mut client, version, 1, 0).await;
        assert_eq!((missing.error_code, missing.end_offset), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1));
    }
}
