//! Consuming: all records once and in order, from the requested position, despite failures.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::Semaphore;
use varve_api::v1::{ReadConsistency, ServerState};
use varve_client::types::{Offset, Timestamp};
use varve_client::{
    Client, ClientError, Consumer, ConsumerBuilder, ProducerRecord, READ_AHEAD_BYTES_MAX, ReadFrom,
};
use varve_types::{ApiError, Reason};

use crate::fake::{FakeCluster, TOPIC};
use crate::faults::ConsumeFault;
use crate::{
    another_runtime, behind_a_gate, connect, deliver, end, with_short_attempts, with_short_timeouts, within,
};

/// A cluster with ten batches of ten records in a partition.
async fn filled(partitions: usize) -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(1, partitions).await;
    let client = connect(&cluster).await;
    for partition in 0..partitions as u32 {
        fill(&client, partition, 0..100).await;
    }
    (cluster, client)
}

async fn fill(client: &Client, partition: u32, numbers: std::ops::Range<u64>) {
    let hour = std::time::Duration::from_secs(3600);
    let producer = client.producer(TOPIC).linger(hour).build().await.expect("the topic exists");
    for number in numbers {
        let record = ProducerRecord::new(number.to_string()).key("key").header("name", "value");
        drop(producer.send(record.partition(partition)).await.expect("the record is accepted"));
        if number % 10 == 9 {
            producer.flush().await.expect("no error");
        }
    }
    producer.close().await.expect("no error");
}

/// Reads to the end and returns the records' numbers. Checks the fields of each record.
async fn read(mut consumer: Consumer) -> Result<Vec<u64>, ClientError> {
    let mut numbers = Vec::new();
    while let Some(record) = consumer.next().await? {
        let value = record.value.expect("the record has a value");
        let number: u64 = String::from_utf8_lossy(&value).parse().expect("a number");
        assert_eq!(record.offset, Offset::new(number));
        assert_eq!(record.append_time, Timestamp::new((number / 10 * 10) as i64));
        assert_eq!(record.key.as_deref(), Some(&b"key"[..]));
        assert_eq!(record.headers[0].name, "name");
        numbers.push(number);
    }
    Ok(numbers)
}

async fn read_from(client: &Client, from: ReadFrom) -> Vec<u64> {
    let consumer = client.consumer(TOPIC).from(from).until_end().build().await.expect("the topic exists");
    read(consumer).await.expect("no error")
}

fn numbers(range: std::ops::Range<u64>) -> Vec<u64> {
    range.collect()
}

#[tokio::test]
async fn starts_at_the_requested_position() {
    within(async {
        let (_cluster, client) = filled(1).await;
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(0..100));
        assert_eq!(read_from(&client, ReadFrom::Offset(Offset::new(37))).await, numbers(37..100));
        assert_eq!(read_from(&client, ReadFrom::Last(5)).await, numbers(95..100));
        assert_eq!(read_from(&client, ReadFrom::Last(1000)).await, numbers(0..100));
        assert_eq!(read_from(&client, ReadFrom::Time(Timestamp::new(50))).await, numbers(50..100));
        assert_eq!(read_from(&client, ReadFrom::End).await, []);
    })
    .await;
}

#[tokio::test]
async fn find_offset_returns_where_a_read_starts() {
    within(async {
        let (_cluster, client) = filled(1).await;
        for (from, offset) in [
            (ReadFrom::Start, 0),
            (ReadFrom::End, 100),
            (ReadFrom::Last(5), 95),
            (ReadFrom::Offset(Offset::new(37)), 37),
            (ReadFrom::Offset(Offset::new(1000)), 100),
            (ReadFrom::Time(Timestamp::new(50)), 50),
        ] {
            let found = client.find_offset(TOPIC, 0, from).await.expect("the topic exists");
            assert_eq!(found, Offset::new(offset), "{from:?}");
        }
    })
    .await;
}

/// Otherwise it would seem to have read everything.
#[tokio::test]
async fn a_consumer_returns_an_error_when_its_runtime_ends() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let runtime = another_runtime();
        let consumer = runtime.spawn(client.consumer(TOPIC).build());
        let consumer = consumer.await.expect("the task ends without a panic").expect("the topic exists");
        end(runtime).await;
        assert!(matches!(read(consumer).await, Err(ClientError::Closed)));
    })
    .await;
}

#[tokio::test]
async fn trimmed_records_of_a_batch_are_skipped() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().partitions[0].log_start = 37;
        cluster.state().quiet = true;
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(37..100));
        assert_eq!(read_from(&client, ReadFrom::Time(Timestamp::new(5))).await, numbers(37..100));
        assert_eq!(read_from(&client, ReadFrom::Offset(Offset::new(38))).await, numbers(38..100));
        for offset in [0, 35] {
            let from = ReadFrom::Offset(Offset::new(offset));
            let consumer = client.consumer(TOPIC).from(from).clamp(true).until_end();
            let consumer = consumer.build().await.expect("the topic exists");
            assert_eq!(read(consumer).await.expect("no error"), numbers(37..100));
        }
        let consumer = client.consumer(TOPIC).max_records(5).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(37..42));
    })
    .await;
}

#[tokio::test]
async fn stops_at_the_requested_bound() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let consumer =
            client.consumer(TOPIC).until_offset(Offset::new(42)).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..42));
        let consumer = client.consumer(TOPIC).max_records(13).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..13));
        let consumer = client.consumer(TOPIC).max_records(0).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), []);
        let consumer = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(35))).max_records(10);
        let consumer = consumer.until_end().build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(35..45));
    })
    .await;
}

#[tokio::test]
async fn an_empty_bounded_read_ends() {
    within(async {
        let (cluster, client) = filled(1).await;
        let nowhere = ReadFrom::Offset(Offset::new(1000));
        let late = ReadFrom::Time(Timestamp::new(1000));
        for builder in [
            client.consumer(TOPIC).from(late).until_end(),
            client.consumer(TOPIC).from(late).until_end().max_records(5),
            client.consumer(TOPIC).from(nowhere).clamp(true).until_end(),
            client.consumer(TOPIC).from(nowhere).clamp(true).until_end().max_records(5),
            client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(50))).until_offset(Offset::new(10)),
        ] {
            let consumer = builder.build().await.expect("the topic exists");
            assert_eq!(read(consumer).await.expect("no error"), []);
        }
        cluster.state().partitions[0].log_start = 100;
        assert_eq!(read_from(&client, ReadFrom::Start).await, []);
        let from = ReadFrom::Offset(Offset::new(10));
        let trimmed = client.consumer(TOPIC).from(from).clamp(true).until_end();
        assert_eq!(read(trimmed.build().await.expect("the topic exists")).await.expect("no error"), []);
        // Each was requested once, except the two that start at the end.
        assert_eq!(cluster.state().calls["consume_stream"], 5);

        let mut refused =
            client.consumer(TOPIC).from(nowhere).until_end().build().await.expect("the topic exists");
        let error = refused.next().await.expect_err("the offset does not exist");
        assert_eq!(error.reason(), Some(Reason::OffsetBeyondTail));
    })
    .await;
}

#[tokio::test]
async fn a_clamped_offset_after_the_end_starts_with_the_next_record() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let nowhere = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(1000))).clamp(true);
        let consumer = nowhere.max_records(10).build().await.expect("the topic exists");
        fill(&client, 0, 100..110).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..110));
    })
    .await;
}

#[tokio::test]
async fn a_stream_that_ends_before_its_bound_is_reopened() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults = vec![ConsumeFault::EndAfter(0), ConsumeFault::EndAfter(3)].into();
        assert_eq!(read_from(&client, ReadFrom::Offset(Offset::new(5))).await, numbers(5..100));
        assert_eq!(cluster.state().calls["consume_stream"], 3);
        cluster.state().consume_faults = vec![ConsumeFault::EndAfter(2)].into();
        let consumer = client.consumer(TOPIC).max_records(30).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..30));
    })
    .await;
}

#[tokio::test]
async fn reads_new_records() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let consumer = client
            .consumer(TOPIC)
            .from(ReadFrom::End)
            .max_records(20)
            .build()
            .await
            .expect("the topic exists");
        let reading = tokio::spawn(read(consumer));
        fill(&client, 0, 100..120).await;
        assert_eq!(
            reading.await.expect("the task ends without a panic").expect("no error"),
            numbers(100..120)
        );
    })
    .await;
}

#[tokio::test]
async fn broken_streams_are_reopened() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults = vec![
            ConsumeFault::BreakAfter(0),
            ConsumeFault::BreakAfter(3),
            ConsumeFault::AdviseReconnectAfter(2),
            ConsumeFault::Fail(ApiError::new(Reason::ShuttingDown, "injected fault")),
        ]
        .into();
        assert_eq!(read_from(&client, ReadFrom::Offset(Offset::new(5))).await, numbers(5..100));
        assert_eq!(cluster.state().calls["consume_stream"], 5);
    })
    .await;
}

#[tokio::test]
async fn a_start_time_is_resolved_to_an_offset_once() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults =
            vec![ConsumeFault::BreakAfter(2), ConsumeFault::BreakAfter(1)].into();
        assert_eq!(read_from(&client, ReadFrom::Time(Timestamp::new(30))).await, numbers(30..100));
    })
    .await;
}

#[tokio::test]
async fn survives_a_server_restart() {
    within(async {
        let (mut cluster, _) = filled(1).await;
        let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        let mut consumer =
            client.consumer(TOPIC).until_offset(Offset::new(120)).build().await.expect("the topic exists");
        for _ in 0..100 {
            consumer.next().await.expect("no error").expect("there are more records");
        }
        cluster.kill(0).await;
        cluster.restart(0);
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
    })
    .await;
}

/// A consumer on a cluster of three that has read all records, and the server it reads from.
async fn at_tail(builder: ConsumerBuilder, cluster: &FakeCluster) -> (Consumer, usize) {
    let mut consumer = builder.build().await.expect("the topic exists");
    for number in 0..100 {
        let record = consumer.next().await.expect("no error").expect("there are more records");
        assert_eq!(record.offset, Offset::new(number));
    }
    let server = cluster.state().readers[0];
    (consumer, server)
}

/// Tests compare the servers that accept its streams, so no attempt of the client may time out on a busy machine.
async fn filled_three() -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(3, 1).await;
    let client = Client::builder().call_timeout(Duration::from_secs(5));
    let client = client.connect(&cluster.address()).await.expect("the cluster is up");
    fill(&client, 0, 0..100).await;
    (cluster, client)
}

/// The follower besides this one, in a cluster of three that the first server leads.
fn other_follower(server: usize) -> usize {
    3 - server
}

/// The servers that accepted consume streams.
fn readers(cluster: &FakeCluster) -> Vec<usize> {
    cluster.state().readers.clone()
}

#[tokio::test]
async fn continues_on_another_server_after_a_crash() {
    within(async {
        let (mut cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let (consumer, server) = at_tail(until, &cluster).await;
        cluster.kill(server).await;
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
        assert_eq!(readers(&cluster), [server, other_follower(server)]);
    })
    .await;
}

#[tokio::test]
async fn leaves_a_draining_server() {
    within(async {
        let (cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let (consumer, server) = at_tail(until, &cluster).await;
        crate::until(|| cluster.watchers() == 1).await;
        cluster.change_server(server, |server| server.set_state(ServerState::Draining));
        crate::until(|| readers(&cluster) == [server, other_follower(server)]).await;
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
    })
    .await;
}

#[tokio::test]
async fn leaves_a_server_that_shuts_down() {
    within(async {
        let (cluster, client) = filled_three().await;
        cluster.state().consume_faults = vec![ConsumeFault::AdviseReconnectAfter(3)].into();
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(0..100));
        let readers = readers(&cluster);
        assert_eq!(readers.len(), 2);
        assert_ne!(readers[0], readers[1]);
    })
    .await;
}

#[tokio::test]
async fn continues_on_the_leader_if_the_follower_lags() {
    within(async {
        let (mut cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let (consumer, server) = at_tail(until, &cluster).await;
        cluster.know_until(other_follower(server), Some(50));
        cluster.kill(server).await;
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
        assert_eq!(readers(&cluster).last(), Some(&0));
    })
    .await;
}

#[tokio::test]
async fn continues_on_a_follower_without_a_leader() {
    within(async {
        let (mut cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let (consumer, server) = at_tail(until, &cluster).await;
        cluster.know_until(server, Some(100));
        fill(&client, 0, 100..120).await;
        for others in [0, other_follower(server)] {
            cluster.know_until(others, Some(50));
        }
        cluster.lead(0, None);
        cluster.kill(server).await;
        crate::until(|| readers(&cluster).len() > 3).await;
        cluster.know_until(other_follower(server), None);
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
    })
    .await;
}

/// Like a client that was paused for longer than its retry timeout: it has made no attempt before it detects
/// the dead stream.
#[tokio::test]
async fn the_retry_timeout_starts_when_silence_is_detected() {
    within(async {
        let (cluster, client) = filled_three().await;
        cluster.state().consume_faults.push_back(ConsumeFault::SilentAfter(1));
        let heartbeat = Duration::from_secs(1);
        let retry = Duration::from_secs(2);
        let consumer = client.consumer(TOPIC).until_offset(Offset::new(100));
        let consumer = consumer
            .heartbeat_interval(heartbeat)
            .retry_timeout(retry)
            .build()
            .await
            .expect("the topic exists");
        assert_eq!(read(consumer).await.expect("it continues on another server"), numbers(0..100));
        assert_eq!(readers(&cluster).len(), 2);
    })
    .await;
}

/// While the application is busy, its unread records can fill the connection, so that other partitions receive nothing.
#[tokio::test]
async fn a_busy_application_fails_no_partition() {
    within(async {
        let (cluster, client) = filled(2).await;
        cluster.state().quiet = true;
        // Both streams send a batch. One waits for the application, and the other one receives nothing more.
        let silent = [1, 1].into_iter().chain([0; 100]).map(ConsumeFault::SilentAfter);
        cluster.state().consume_faults = silent.collect();
        let consumer = client.consumer(TOPIC).until_end().prefetch_responses(1);
        let consumer = consumer.heartbeat_interval(Duration::from_millis(100));
        let consumer =
            consumer.retry_timeout(Duration::from_secs(2)).build().await.expect("the topic exists");
        // Each stream is silent for 300 ms, so this takes longer than the retry timeout.
        crate::until(|| readers(&cluster).len() > 12).await;
        cluster.state().consume_faults.clear();
        let mut found = read(consumer).await.expect("no error");
        found.sort_unstable();
        assert_eq!(found, numbers(0..200).into_iter().map(|number| number / 2).collect::<Vec<_>>());
    })
    .await;
}

/// The application may need more than the retry timeout for the records that it has.
#[tokio::test]
async fn a_busy_application_leaves_a_server_that_shuts_down() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults = vec![ConsumeFault::AdviseReconnectAfter(2)].into();
        let retry = Duration::from_secs(2);
        let consumer = client.consumer(TOPIC).until_end().prefetch_responses(1).retry_timeout(retry);
        let consumer = consumer.build().await.expect("the topic exists");
        // The second batch has the announcement, and waits until the application has taken the first one.
        settled(&client, || cluster.state().batches_sent).await;
        crate::advance(retry + Duration::from_secs(1)).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..100));
    })
    .await;
}

/// The application may need more than the retry timeout until the consumer has room for another partition.
#[tokio::test]
async fn a_partition_that_waits_for_room_does_not_fail() {
    const BATCH_BYTES: usize = 1024 * 1024;
    const BATCHES_AHEAD: usize = READ_AHEAD_BYTES_MAX / BATCH_BYTES;
    within(async {
        let cluster = FakeCluster::start(1, 2).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        for _ in 0..BATCHES_AHEAD + 16 {
            let record = ProducerRecord::new(vec![7; BATCH_BYTES - 64]).partition(0);
            drop(producer.send(record).await.expect("the record is accepted"));
        }
        producer.flush().await.expect("no error");

        // The empty partition receives nothing, not even a heartbeat, before the other one has filled the consumer.
        cluster.state().quiet = true;
        let retry = Duration::from_secs(2);
        let consumer = client.consumer(TOPIC).prefetch_responses(1000).retry_timeout(retry);
        let consumer = consumer.heartbeat_interval(Duration::from_secs(60));
        let mut consumer = consumer.build().await.expect("the topic exists");
        while settled(&client, || cluster.state().batches_sent).await < BATCHES_AHEAD {}
        crate::advance(retry + Duration::from_secs(1)).await;
        cluster.change_server(0, |server| server.set_state(ServerState::Draining));
        crate::until(|| readers(&cluster).len() > 2).await;

        deliver(&producer, ProducerRecord::new("x").partition(1)).await.expect("the record is acknowledged");
        while next(&mut consumer).await != (1, 0) {}
    })
    .await;
}

#[tokio::test]
async fn a_message_may_take_longer_than_the_heartbeats() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let hour = Duration::from_secs(3600);
        let producer = client.producer(TOPIC).linger(hour).batch_bytes(8_000_000);
        let producer = producer.build().await.expect("the topic exists");
        for _ in 0..6 {
            drop(producer.send(ProducerRecord::new(vec![7; 1_000_000])).await.expect("it is accepted"));
        }
        producer.close().await.expect("no error");
        assert_eq!(cluster.state().batch_sizes, [6]);

        let gate = Arc::new(Semaphore::new(0));
        let slow = behind_a_gate(cluster.addrs[0], Arc::clone(&gate)).await;
        // At most 1.6 MB pass in a second.
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
                gate.add_permits(1);
            }
        });
        cluster.change_server(0, |member| member.rpc_addr = slow.to_string());
        let client = Client::connect(&format!("varve://{slow}")).await.expect("the server answers");
        let consumer = client.consumer(TOPIC).until_offset(Offset::new(6));
        // The batch takes almost four seconds.
        let consumer = consumer.heartbeat_interval(Duration::from_secs(1));
        let mut consumer = consumer.build().await.expect("the topic exists");
        for offset in 0..6 {
            let record = consumer.next().await.expect("no error").expect("a record");
            assert_eq!(record.offset, Offset::new(offset));
        }
        assert_eq!(readers(&cluster).len(), 1, "the stream was not opened again");
    })
    .await;
}

#[tokio::test]
async fn leaves_a_lagging_follower() {
    within(async {
        let (cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let heartbeat = Duration::from_secs(1);
        let (consumer, server) = at_tail(until.heartbeat_interval(heartbeat), &cluster).await;
        cluster.know_until(server, Some(100));
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
        assert_eq!(readers(&cluster), [server, other_follower(server)]);
    })
    .await;
}

/// After an operator has accepted the loss, the partition ends earlier than when the consumer was built.
#[tokio::test]
async fn a_read_until_the_end_fails_if_the_last_records_are_lost() {
    within(async {
        let (cluster, client) = filled(1).await;
        let consumer = client.consumer(TOPIC).until_end().heartbeat_interval(Duration::from_millis(100));
        let mut consumer = consumer.build().await.expect("the topic exists");
        // The tasks of the consumer have not run yet.
        cluster.know_until(0, Some(80));
        for number in 0..80 {
            assert_eq!(next(&mut consumer).await, (0, number));
        }
        let error = consumer.next().await.expect_err("the others were lost");
        assert_eq!(error.reason(), Some(Reason::OffsetBeyondTail));
        assert!(error.to_string().contains("ends at offset 80"), "{error}");
    })
    .await;
}

/// The partition now ends before the offset that the consumer has reached.
#[tokio::test]
async fn a_read_fails_if_its_next_offset_is_lost() {
    within(async {
        let (mut cluster, client) = filled_three().await;
        let (mut consumer, server) = at_tail(client.consumer(TOPIC), &cluster).await;
        cluster.lose_last_batch(0);
        cluster.kill(server).await;
        let error = consumer.next().await.expect_err("the partition has no such offset any more");
        assert_eq!(error.reason(), Some(Reason::OffsetBeyondTail));
    })
    .await;
}

#[tokio::test]
async fn reads_from_the_leader_if_all_followers_lag() {
    within(async {
        let (cluster, client) = filled_three().await;
        let until = client.consumer(TOPIC).until_offset(Offset::new(120));
        let heartbeat = Duration::from_secs(1);
        let (consumer, server) = at_tail(until.heartbeat_interval(heartbeat), &cluster).await;
        cluster.know_until(1, Some(100));
        cluster.know_until(2, Some(100));
        fill(&client, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
        assert_eq!(readers(&cluster), [server, other_follower(server), 0]);
    })
    .await;
}

#[tokio::test]
async fn leaves_a_leader_that_is_cut_off() {
    within(async {
        let (cluster, client) = filled_three().await;
        // The consumer starts on the leader, because the others lag.
        cluster.know_until(1, Some(50));
        cluster.know_until(2, Some(50));
        let heartbeat = Duration::from_secs(1);
        let until = client.consumer(TOPIC).until_offset(Offset::new(120)).heartbeat_interval(heartbeat);
        let (consumer, _) = at_tail(until, &cluster).await;
        assert_eq!(readers(&cluster).last(), Some(&0));
        cluster.know_until(0, Some(100));
        cluster.know_until(1, None);
        cluster.know_until(2, None);
        cluster.state().cut_off = Some(0);
        cluster.lead(0, Some(1));
        let other = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        fill(&other, 0, 100..120).await;
        assert_eq!(read(consumer).await.expect("no error"), numbers(100..120));
    })
    .await;
}

#[tokio::test]
async fn an_offset_beyond_a_followers_log_is_read_from_the_leader() {
    within(async {
        let (cluster, client) = filled_three().await;
        cluster.know_until(1, Some(50));
        cluster.know_until(2, Some(50));
        let from = |offset| client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(offset)));
        let consumer = from(90).until_offset(Offset::new(100)).build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(90..100));
        let mut beyond = from(101).build().await.expect("the topic exists");
        let error = beyond.next().await.expect_err("the offset does not exist");
        assert_eq!(error.reason(), Some(Reason::OffsetBeyondTail));
    })
    .await;
}

#[tokio::test]
async fn a_start_time_beyond_a_followers_log_returns_no_older_records() {
    within(async {
        let (cluster, client) = filled_three().await;
        cluster.know_until(1, Some(50));
        cluster.know_until(2, Some(50));
        let since = client.consumer(TOPIC).from(ReadFrom::Time(Timestamp::new(80)));
        let consumer = since.until_offset(Offset::new(100)).build().await.expect("the topic exists");
        let reading = tokio::spawn(read(consumer));
        crate::until(|| !readers(&cluster).is_empty()).await;
        cluster.know_until(1, None);
        cluster.know_until(2, None);
        assert_eq!(
            reading.await.expect("the task ends without a panic").expect("no error"),
            numbers(80..100)
        );
    })
    .await;
}

#[tokio::test]
async fn damaged_records_are_read_from_another_replica() {
    within(async {
        let (cluster, client) = filled_three().await;
        let data_loss = ConsumeFault::Fail(ApiError::new(Reason::DataLoss, "injected fault"));
        cluster.state().consume_faults = vec![ConsumeFault::Damage, data_loss].into();
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(0..100));
        let mut servers = readers(&cluster);
        servers.sort_unstable();
        assert_eq!(servers, [0, 1, 2]);

        cluster.state().consume_faults = vec![ConsumeFault::Damage; 3].into();
        let mut consumer = client.consumer(TOPIC).build().await.expect("the topic exists");
        let error = consumer.next().await.expect_err("all replicas are damaged");
        assert!(matches!(error, ClientError::Damaged { .. }), "{error}");
    })
    .await;
}

#[tokio::test]
async fn batches_before_a_damaged_one_are_not_lost() {
    within(async {
        let (cluster, client) = filled_three().await;
        cluster.state().consume_faults = vec![ConsumeFault::DamageSecond].into();
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(0..100));
        assert_eq!(readers(&cluster).len(), 2);

        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults = vec![ConsumeFault::DamageSecond].into();
        let mut consumer = client.consumer(TOPIC).build().await.expect("the topic exists");
        for number in 0..10 {
            assert_eq!(next(&mut consumer).await, (0, number));
        }
        let error = consumer.next().await.expect_err("there is no other replica");
        assert!(matches!(error, ClientError::Damaged { .. }), "{error}");
    })
    .await;
}

#[tokio::test]
async fn a_linearizable_read_leaves_a_damaged_leader() {
    within(async {
        let (cluster, client) = filled_three().await;
        let data_loss = ConsumeFault::Fail(ApiError::new(Reason::DataLoss, "injected fault"));
        cluster.state().consume_faults = vec![data_loss].into();
        let consumer =
            client.consumer(TOPIC).consistency(varve_client::ReadConsistency::Linearizable).until_end();
        let consumer = consumer.build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..100));
        let readers = readers(&cluster);
        assert_eq!((readers.len(), readers[0]), (2, 0));
        assert_ne!(readers[1], 0, "the leader would be asked again and again");
    })
    .await;
}

/// Retention can be faster than a consumer.
#[tokio::test]
async fn a_read_continues_after_records_that_were_trimmed_meanwhile() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().partitions[0].log_start = 37;
        let trimmed = || ConsumeFault::Fail(ApiError::new(Reason::OffsetTrimmed, "injected fault"));
        cluster.state().consume_faults = vec![trimmed()].into();
        let clamped = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(5))).clamp(true).until_end();
        let clamped = clamped.build().await.expect("the topic exists");
        assert_eq!(read(clamped).await.expect("no error"), numbers(37..100));

        // Nothing was read yet, so nothing is skipped.
        cluster.state().quiet = true;
        cluster.state().consume_faults = vec![trimmed()].into();
        assert_eq!(read_from(&client, ReadFrom::Start).await, numbers(37..100));
    })
    .await;
}

#[tokio::test]
async fn a_permanent_error_ends_the_consumer() {
    within(async {
        let (cluster, client) = filled(1).await;
        cluster.state().consume_faults =
            vec![ConsumeFault::Fail(ApiError::new(Reason::OffsetTrimmed, "injected fault"))].into();
        let mut consumer = client.consumer(TOPIC).until_end().build().await.expect("the topic exists");
        let error = consumer.next().await.expect_err("it was trimmed");
        assert_eq!(error.reason(), Some(Reason::OffsetTrimmed));
        assert!(consumer.next().await.expect("the error is returned once").is_none());
    })
    .await;
}

/// The offsets that [`compacted`] keeps. Batches lack their first, middle and last records, and some are gone.
const KEPT: [u64; 7] = [12, 15, 16, 40, 43, 71, 99];

async fn compacted() -> (FakeCluster, Client) {
    let (cluster, client) = filled(1).await;
    cluster.compact(0, &KEPT);
    (cluster, client)
}

#[tokio::test]
async fn bounds_can_be_missing_offsets() {
    within(async {
        let (_cluster, client) = compacted().await;
        assert_eq!(read_from(&client, ReadFrom::Start).await, KEPT);
        assert_eq!(read_from(&client, ReadFrom::Last(30)).await, [71, 99], "it counts offsets");
        for (from, until) in [(0, 5), (0, 30), (13, 16), (17, 19), (17, 42), (25, 30), (44, 71), (44, 100)] {
            let consumer = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(from)));
            let consumer = consumer.until_offset(Offset::new(until)).build().await.expect("the topic exists");
            let expected: Vec<u64> = KEPT.into_iter().filter(|kept| (from..until).contains(kept)).collect();
            assert_eq!(read(consumer).await.expect("no error"), expected, "{from} to {until}");
        }
    })
    .await;
}

#[tokio::test]
async fn missing_offsets_do_not_count_as_records() {
    within(async {
        let (cluster, client) = compacted().await;
        let from = |offset| client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(offset)));
        for count in 1..KEPT.len() {
            cluster.state().consume_faults = vec![ConsumeFault::BreakAfter(1)].into();
            let consumer = from(13).max_records(count as u64).build().await.expect("the topic exists");
            assert_eq!(read(consumer).await.expect("no error"), KEPT[1..=count]);
        }
        let mut consumer = from(17).until_end().build().await.expect("the topic exists");
        let mut counts = Vec::new();
        while let Some(batch) = consumer.next_batch().await.expect("no error") {
            counts.push(batch.record_count());
        }
        assert_eq!(counts, [2, 1, 1], "the first batch has no record from offset 17 on");
    })
    .await;
}

#[tokio::test]
async fn reads_all_or_the_selected_partitions() {
    within(async {
        let (_cluster, client) = filled(3).await;
        let mut consumer = client.consumer(TOPIC).until_end().build().await.expect("the topic exists");
        let mut next = [0; 3];
        while let Some(record) = consumer.next().await.expect("no error") {
            let due = &mut next[record.partition as usize];
            assert_eq!(record.offset, Offset::new(*due));
            *due += 1;
        }
        assert_eq!(next, [100; 3]);

        let twice = client.consumer(TOPIC).partitions([1, 1]).until_end();
        let consumer = twice.build().await.expect("the topic exists");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..100));
        let nowhere = client.consumer(TOPIC).partitions([3]).build().await.map(drop);
        assert_eq!(
            nowhere.expect_err("the topic has three partitions").reason(),
            Some(Reason::PartitionNotFound)
        );
    })
    .await;
}

/// Returns the next record's partition and number.
async fn next(consumer: &mut Consumer) -> (u32, u64) {
    let record = consumer.next().await.expect("no error").expect("there are more records");
    (record.partition, record.offset.get())
}

#[tokio::test]
async fn added_partitions_are_read_from_their_start() {
    within(async {
        let (cluster, client) = filled(1).await;
        let mut consumer =
            client.consumer(TOPIC).from(ReadFrom::End).build().await.expect("the topic exists");
        let mut chosen = client
            .consumer(TOPIC)
            .partitions([0])
            .from(ReadFrom::End)
            .build()
            .await
            .expect("the topic exists");
        // Both partitions have a start offset now.
        crate::until(|| readers(&cluster).len() == 2).await;
        cluster.add_partition();
        cluster.add_partition();
        let writer = connect(&cluster).await;
        fill(&writer, 2, 0..10).await;
        for number in 0..10 {
            assert_eq!(next(&mut consumer).await, (2, number));
        }
        fill(&writer, 0, 100..110).await;
        for number in 100..110 {
            assert_eq!(next(&mut consumer).await, (0, number));
            assert_eq!(next(&mut chosen).await, (0, number));
        }
    })
    .await;
}

/// Expects the error for a recreated topic.
async fn recreated(consumer: &mut Consumer, cluster: &FakeCluster) {
    let error = consumer.next().await.expect_err("the topic was recreated");
    let ClientError::TopicRecreated { id, .. } = error else { panic!("{error}") };
    assert_eq!(id, cluster.state().topic_id());
}

#[tokio::test]
async fn a_recreated_topic_is_read_from_its_start() {
    within(async {
        let (cluster, client) = filled(2).await;
        let mut consumer =
            client.consumer(TOPIC).from(ReadFrom::Last(1)).build().await.expect("the topic exists");
        let mut last = [next(&mut consumer).await, next(&mut consumer).await];
        last.sort_unstable();
        assert_eq!(last, [(0, 99), (1, 99)]);
        // With fewer partitions, and with more.
        for partitions in [1, 3] {
            cluster.delete_topic();
            cluster.create_topic_again(partitions);
            let partition = partitions as u32 - 1;
            fill(&connect(&cluster).await, partition, 0..120).await;
            recreated(&mut consumer, &cluster).await;
            for number in 0..120 {
                assert_eq!(next(&mut consumer).await, (partition, number));
            }
        }
        cluster.delete_topic();
        let error = consumer.next().await.expect_err("the topic was deleted");
        assert_eq!(error.reason(), Some(Reason::TopicNotFound));
        assert!(consumer.next().await.expect("the error is returned once").is_none());
    })
    .await;
}

#[tokio::test]
async fn an_offset_of_the_old_topic_is_not_used_for_the_new_one() {
    within(async {
        let (cluster, client) = filled(1).await;
        let former = client
            .unstable()
            .describe_topic(TOPIC)
            .await
            .expect("the topic exists")
            .id
            .parse()
            .expect("an id");
        cluster.create_topic_again(1);
        fill(&connect(&cluster).await, 0, 0..120).await;
        let from = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(100))).topic_id(former);
        let mut consumer = from.clone().build().await.expect("the topic exists");
        recreated(&mut consumer, &cluster).await;
        for number in 0..120 {
            assert_eq!(next(&mut consumer).await, (0, number));
        }
        // The end of the old topic says nothing about the new one.
        let mut until_end = from.until_end().build().await.expect("the topic exists");
        let error = until_end.next().await.expect_err("the topic was recreated");
        assert_eq!(error.reason(), Some(Reason::TopicRecreated));
        assert!(until_end.next().await.expect("the error is returned once").is_none());
    })
    .await;
}

#[tokio::test]
async fn next_batch_returns_the_wanted_offsets() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let consumer = client.consumer(TOPIC).from(ReadFrom::Offset(Offset::new(15))).max_records(10);
        let mut consumer = consumer.build().await.expect("the topic exists");
        let mut wanted = Vec::new();
        while let Some(batch) = consumer.next_batch().await.expect("no error") {
            assert_eq!(batch.batch.record_count(), 10);
            let mut offsets = Vec::new();
            batch.for_each(|record| offsets.push(record.offset.get())).expect("the batch is valid");
            assert_eq!(offsets.len() as u64, batch.record_count());
            wanted.extend(offsets);
        }
        assert_eq!(wanted, numbers(15..25));
    })
    .await;
}

#[tokio::test]
async fn prefetching_is_bounded() {
    /// HTTP/2 buffers 8 MiB and the consumer holds one piece; the rest is for buffers in between.
    const AHEAD_MAX: usize = 16;
    const BATCHES: usize = 48;
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        for _ in 0..BATCHES {
            drop(
                producer
                    .send(ProducerRecord::new(vec![7; 1024 * 1024 - 64]))
                    .await
                    .expect("the record is accepted"),
            );
        }
        producer.close().await.expect("no error");

        let consumer =
            client.consumer(TOPIC).prefetch_responses(1).until_end().build().await.expect("the topic exists");
        let ahead = settled(&client, || cluster.state().batches_sent).await;
        assert!(0 < ahead && ahead <= AHEAD_MAX, "{ahead} MiB were read ahead");
        let records: Vec<_> = consumer.collect().await;
        assert_eq!(records.len(), BATCHES);
        assert!(records.iter().all(Result::is_ok));
    })
    .await;
}

/// An application that produces for each record that it reads would otherwise wait forever.
#[tokio::test]
async fn unread_records_delay_no_other_call() {
    const PARTITIONS: u32 = 8;
    /// Together with the other partitions, more than a connection buffers.
    const MIB_PER_PARTITION: usize = 8;
    const MIB_BUFFERED: usize = 32;
    within(async {
        let cluster = FakeCluster::start(1, PARTITIONS as usize).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        for partition in (0..PARTITIONS).cycle().take(PARTITIONS as usize * MIB_PER_PARTITION) {
            let record = ProducerRecord::new(vec![7; 1024 * 1024 - 64]).partition(partition);
            drop(producer.send(record).await.expect("the record is accepted"));
        }
        producer.flush().await.expect("no error");

        let consumer = client.consumer(TOPIC).prefetch_responses(1).build().await.expect("the topic exists");
        crate::until(|| cluster.state().batches_sent > MIB_BUFFERED).await;
        for _ in 0..100 {
            deliver(&producer, ProducerRecord::new("x")).await.expect("the record is acknowledged");
        }
        drop(consumer);
    })
    .await;
}

#[tokio::test]
async fn partitions_without_a_leader_are_waited_for_together() {
    const PARTITIONS: usize = 25;
    within(async {
        let cluster = FakeCluster::start(1, PARTITIONS).await;
        (0..PARTITIONS).for_each(|partition| cluster.lead(partition, None));
        // For each of them, the client asks for a leader until the time limit of a call, which is two seconds.
        let client = with_short_timeouts().connect(&cluster.address()).await.expect("the cluster is up");
        let consumer = client.consumer(TOPIC).until_end().build();
        let consumer = tokio::time::timeout(Duration::from_secs(25), consumer).await.expect("one time limit");
        assert_eq!(read(consumer.expect("the topic exists")).await.expect("no error"), []);
    })
    .await;
}

#[tokio::test]
async fn end_of_a_follower_is_used_after_the_leader_timeout() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = with_short_timeouts().call_timeout(Duration::MAX).connect(&cluster.address()).await;
        let client = client.expect("the cluster is up");
        fill(&client, 0, 0..100).await;
        cluster.lead(0, None);
        let consumer = client.consumer(TOPIC).until_end().leader_timeout(Duration::from_millis(100));
        let consumer = consumer.build().await.expect("the followers answer");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..100));
    })
    .await;
}

#[tokio::test]
async fn records_are_read_from_the_last_replica() {
    within(async {
        let (mut cluster, client) = filled_three().await;
        cluster.lead(0, None);
        cluster.kill(0).await;
        cluster.kill(1).await;
        let consumer = client.consumer(TOPIC).until_end().build().await.expect("one replica is left");
        assert_eq!(read(consumer).await.expect("no error"), numbers(0..100));
    })
    .await;
}

/// Waits until a count is not zero and stays constant while the server answers many other calls.
async fn settled(client: &Client, count: impl Fn() -> usize) -> usize {
    const CALLS: usize = 200;
    let mut settled = (0, 0);
    while settled.0 == 0 || settled.1 < CALLS {
        client.unstable().get_tail(TOPIC, 0, ReadConsistency::Committed).await.expect("the server answers");
        settled = if count() == settled.0 { (settled.0, settled.1 + 1) } else { (count(), 0) };
    }
    settled.0
}

#[tokio::test]
async fn a_stream_continues_where_next_has_stopped() {
    within(async {
        let (_cluster, client) = filled(1).await;
        let mut consumer = client.consumer(TOPIC).max_records(25).build().await.expect("the topic exists");
        consumer.next().await.expect("no error").expect("there is a record");
        let offsets = consumer.map(|record| record.expect("no error").offset.get());
        assert_eq!(offsets.collect::<Vec<_>>().await, numbers(1..25));
    })
    .await;
}
