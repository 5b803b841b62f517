//! Producing: each record once and in order, despite failures.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use varve_client::types::{BATCH_BYTES_MAX, Compression, Offset};
use varve_client::{Acks, Client, ClientError, Delivery, Producer, ProducerBuilder, ProducerRecord};
use varve_env::{Entropy, SeededEntropy};
use varve_types::{ApiError, PRODUCER_BATCHES_MAX, Reason, meta};

use crate::fake::{FakeCluster, TOPIC};
use crate::faults::ProduceFault;
use crate::{
    advance, another_runtime, behind_a_gate, connect, deliver, end, until, with_short_attempts,
    with_short_timeouts, within,
};

/// Small batches, so that a few records fill several.
fn small_batches(client: &Client) -> ProducerBuilder {
    client.producer(TOPIC).batch_bytes(150)
}

fn values(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("value-{number:06}")).collect()
}

async fn send_all(producer: &Producer, values: &[String]) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    for value in values {
        deliveries
            .push(producer.send(ProducerRecord::new(value.clone())).await.expect("the record is accepted"));
    }
    deliveries
}

/// Sends records while faults are injected, and checks that each is appended once, in order, at the
/// acknowledged offset.
async fn assert_exactly_once(faults: Vec<ProduceFault>) -> FakeCluster {
    let cluster = FakeCluster::start(1, 1).await;
    cluster.state().produce_faults = faults.into();
    let producer = small_batches(&connect(&cluster).await).ack_timeout(Duration::from_secs(5));
    let producer = producer.build().await.expect("the topic exists");
    let values = values(100);
    let deliveries = send_all(&producer, &values).await;
    for (offset, delivery) in deliveries.into_iter().enumerate() {
        let delivered = delivery.await.expect("the record is acknowledged");
        assert_eq!(delivered.offset, Some(Offset::new(offset as u64)));
    }
    assert_eq!(cluster.values(0), values);
    producer.close().await.expect("no error");
    cluster
}

#[tokio::test]
async fn records_are_appended_once_despite_random_faults() {
    // With 200 seeds this found a retried batch that was older than the batches that the server remembers.
    const SEEDS: u64 = 30;
    within(async {
        let run = |seed| {
            let entropy = SeededEntropy::new(seed);
            let faults = (0..30).map(|_| random_fault(&entropy)).collect();
            (seed, tokio::spawn(async { drop(assert_exactly_once(faults).await) }))
        };
        let runs: Vec<_> = (0..SEEDS).map(run).collect();
        for (seed, run) in runs {
            run.await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    })
    .await;
}

fn random_fault(entropy: &SeededEntropy) -> ProduceFault {
    match entropy.below(16) {
        0 => ProduceFault::BreakBefore,
        1 | 2 => ProduceFault::BreakAfter,
        3 => ProduceFault::AdviseReconnect,
        4 => refuse(Reason::Overloaded),
        5 => refuse(Reason::CommitUnknown),
        6 => ProduceFault::Fail(ApiError::new(Reason::ShuttingDown, "injected fault")),
        _ => ProduceFault::Pass,
    }
}

fn refuse(reason: Reason) -> ProduceFault {
    ProduceFault::Refuse(ApiError::new(reason, "injected fault"))
}

#[tokio::test]
async fn survives_broken_streams() {
    use ProduceFault::*;
    let faults = vec![Pass, BreakAfter, Pass, BreakBefore, BreakAfter, BreakAfter, Pass, Pass, BreakBefore];
    let cluster = within(assert_exactly_once(faults)).await;
    assert_eq!(cluster.state().calls["produce_stream"], 6);
    assert_eq!(cluster.state().calls["init_producer"], 1);
}

#[tokio::test]
async fn batches_are_retried_if_the_server_does_not_answer() {
    let cluster = within(assert_exactly_once(vec![ProduceFault::Pass, ProduceFault::Silence])).await;
    assert_eq!(cluster.state().calls["produce_stream"], 2);
}

/// Many batches can wait for a slow connection. Each answer shows that it still works.
#[tokio::test]
async fn the_ack_timeout_starts_at_the_last_answer() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let producer = connect(&cluster).await.producer(TOPIC).batch_bytes(1);
        let producer = producer.ack_timeout(Duration::from_secs(8));
        let producer = producer.build().await.expect("the topic exists");
        cluster.hold_answers();
        let deliveries = send_all(&producer, &values(3)).await;
        cluster.appended(0, 3).await;
        for delivery in deliveries {
            cluster.let_answer(1);
            delivery.await.expect("the record is acknowledged");
            advance(Duration::from_secs(5)).await;
        }
        assert_eq!(cluster.state().calls["produce_stream"], 1);
    })
    .await;
}

/// Over a slow connection, its batches would delay the same ones on the next stream.
#[tokio::test]
async fn an_abandoned_stream_sends_no_more_batches() {
    const RECORD_BYTES: usize = 6_000_000;
    const ACK_TIMEOUT: Duration = Duration::from_secs(2);
    /// Batches of the abandoned stream that fit into the buffers of the connection.
    const BUFFERED_MAX: usize = 2;
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().record_bytes_max = Some(BATCH_BYTES_MAX);
        let gate = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let link = behind_a_gate(cluster.addrs[0], Arc::clone(&gate)).await;
        cluster.change_server(0, |member| member.rpc_addr = link.to_string());
        let client = Client::connect(&format!("varve://{link}")).await.expect("the server answers");
        let producer = client.producer(TOPIC).batch_bytes(1).ack_timeout(ACK_TIMEOUT);
        let producer = producer.build().await.expect("the topic exists");
        deliver(&producer, ProducerRecord::new("small")).await.expect("the record is acknowledged");

        // The server receives only the beginning of the first large batch.
        gate.forget_permits(Semaphore::MAX_PERMITS);
        gate.add_permits(10);
        let mut deliveries = Vec::new();
        for _ in 0..PRODUCER_BATCHES_MAX {
            let record = ProducerRecord::new(vec![7; RECORD_BYTES]);
            deliveries.push(producer.send(record).await.expect("the record is accepted"));
        }
        until(|| gate.available_permits() == 0).await;
        advance(ACK_TIMEOUT * 2).await;
        gate.add_permits(1_000_000);
        for delivery in deliveries {
            delivery.await.expect("the record is acknowledged");
        }
        let received = cluster.state().batch_sizes.len();
        assert!(
            received <= 1 + PRODUCER_BATCHES_MAX + BUFFERED_MAX,
            "the server received {received} batches"
        );
    })
    .await;
}

#[tokio::test]
async fn temporary_rejections_are_retried_in_order() {
    let faults = vec![
        ProduceFault::Pass,
        refuse(Reason::Overloaded),
        ProduceFault::Pass,
        refuse(Reason::DiskFull),
        refuse(Reason::CommitUnknown),
        ProduceFault::Pass,
        refuse(Reason::NoLeader),
    ];
    within(assert_exactly_once(faults)).await;
}

#[tokio::test]
async fn no_batch_is_lost_when_a_server_shuts_down() {
    let faults = vec![ProduceFault::Pass, ProduceFault::AdviseReconnect];
    let cluster = within(assert_exactly_once(faults)).await;
    assert_eq!(cluster.state().calls["produce_stream"], 2);
}

#[tokio::test]
async fn a_forgotten_producer_gets_a_new_id() {
    within(async {
        for stop_at_first_failure in [false, true] {
            let cluster = FakeCluster::start(1, 1).await;
            let producer =
                small_batches(&connect(&cluster).await).stop_at_first_failure(stop_at_first_failure);
            let producer = producer.build().await.expect("the topic exists");
            deliver(&producer, ProducerRecord::new("one")).await.expect("the record is acknowledged");
            cluster.state().forgotten = true;
            deliver(&producer, ProducerRecord::new("two")).await.expect("the record is acknowledged");
            assert_eq!(cluster.values(0), ["one", "two"]);
            assert_eq!(cluster.state().calls["init_producer"], 2);
        }
    })
    .await;
}

/// The new leader lacks the last acknowledged batch, so it rejects the next ones. The answers of the old one were lost.
#[tokio::test]
async fn records_after_lost_ones_are_appended_with_acks_leader() {
    within(async {
        // If there was only one batch, the new leader does not know the producer.
        for acknowledged in [1, 3] {
            let cluster = FakeCluster::start(1, 1).await;
            let producer = connect(&cluster).await.producer(TOPIC).acks(Acks::Leader).batch_bytes(1);
            let producer = producer.build().await.expect("the topic exists");
            let values = values(6);
            let (before, after) = values.split_at(acknowledged);
            for delivery in send_all(&producer, before).await {
                delivery.await.expect("the record is acknowledged");
            }
            cluster.lose_last_batch(0);
            cluster.state().produce_faults = vec![ProduceFault::BreakBefore].into();
            for delivery in send_all(&producer, after).await {
                delivery.await.expect("the record is acknowledged");
            }
            assert_eq!(cluster.values(0), [&before[..acknowledged - 1], after].concat());
            assert_eq!(cluster.state().calls["init_producer"], 2);
        }
    })
    .await;
}

#[tokio::test]
async fn a_producer_with_a_new_id_does_not_fail_because_of_the_old_one() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let producer = connect(&cluster).await.producer(TOPIC).batch_bytes(1).stop_at_first_failure(true);
        let producer = producer.build().await.expect("the topic exists");
        deliver(&producer, ProducerRecord::new("one")).await.expect("the record is acknowledged");
        cluster.state().forgotten = true;
        deliver(&producer, ProducerRecord::new("two")).await.expect("the record is acknowledged");
        // The first batch fails after the last one has been queued, which is not in flight yet.
        cluster.hold_answers();
        let failure = ApiError::new(Reason::Internal, "injected fault");
        cluster.state().produce_faults = vec![ProduceFault::Fail(failure)].into();
        let mut deliveries = send_all(&producer, &values(PRODUCER_BATCHES_MAX + 1)).await;
        cluster.let_answer(1);
        let last = deliveries.pop().expect("there are several").await;
        let error = last.expect_err("the producer stops at the first failure");
        assert_eq!(error.reason(), Some(Reason::OutOfOrderSequence), "{error}");
    })
    .await;
}

/// It cannot continue with a new epoch, which would fence it on other partitions.
#[tokio::test]
async fn a_forgotten_producer_with_a_name_returns_the_reason() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).name("worker").build().await.expect("the topic exists");
        deliver(&producer, ProducerRecord::new("one")).await.expect("the record is acknowledged");
        cluster.state().forgotten = true;
        let second = producer.send(ProducerRecord::new("two")).await.expect("the record is accepted");
        let error = second.await.expect_err("the server has forgotten the producer");
        assert_eq!(error.reason(), Some(Reason::UnknownProducer));
    })
    .await;
}

/// The producer needs a new id after the first failure. Its requests take longer than the time limit of a call.
#[tokio::test]
async fn records_wait_for_a_producer_id_until_their_own_timeout() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = with_short_timeouts().call_timeout(Duration::from_secs(1));
        let client = client.connect(&cluster.address()).await.expect("the cluster is up");
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        cluster.state().produce_faults = vec![refuse(Reason::RecordTooLarge)].into();
        deliver(&producer, ProducerRecord::new("bad")).await.expect_err("the server rejects it");
        cluster.state().producer_id_failures = 9;
        deliver(&producer, ProducerRecord::new("late")).await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0), ["late"]);
    })
    .await;
}

/// A short outage must not fail the records that were sent just before its end.
#[tokio::test]
async fn only_expired_records_fail_without_a_producer_id() {
    const TIMEOUT: Duration = Duration::from_secs(8);
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).batch_bytes(1).delivery_timeout(TIMEOUT);
        let producer = producer.build().await.expect("the topic exists");
        cluster.state().produce_faults = vec![refuse(Reason::RecordTooLarge)].into();
        deliver(&producer, ProducerRecord::new("bad")).await.expect_err("the server rejects it");
        cluster.state().producer_id_failures = usize::MAX;
        let early = producer.send(ProducerRecord::new("early")).await.expect("the record is accepted");
        advance(TIMEOUT * 3 / 4).await;
        let late = producer.send(ProducerRecord::new("late")).await.expect("the record is accepted");
        early.await.expect_err("there is no producer id");
        cluster.state().producer_id_failures = 0;
        late.await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0), ["late"]);
    })
    .await;
}

#[tokio::test]
async fn survives_a_server_restart() {
    within(async {
        let mut cluster = FakeCluster::start(1, 1).await;
        let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        let producer = small_batches(&client).build().await.expect("the topic exists");
        let values = values(300);
        let mut deliveries = send_all(&producer, &values[..100]).await;
        cluster.appended(0, 20).await;
        cluster.kill(0).await;
        deliveries.extend(send_all(&producer, &values[100..200]).await);
        cluster.restart(0);
        deliveries.extend(send_all(&producer, &values[200..]).await);
        for (offset, delivery) in deliveries.into_iter().enumerate() {
            assert_eq!(
                delivery.await.expect("the record is acknowledged").offset,
                Some(Offset::new(offset as u64))
            );
        }
        assert_eq!(cluster.values(0), values);
    })
    .await;
}

#[tokio::test]
async fn follows_a_leader_change() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let producer = small_batches(&connect(&cluster).await).build().await.expect("the topic exists");
        let values = values(60);
        let deliveries = send_all(&producer, &values[..30]).await;
        cluster.lead(0, Some(2));
        let more = send_all(&producer, &values[30..]).await;
        for delivery in deliveries.into_iter().chain(more) {
            delivery.await.expect("the record is acknowledged");
        }
        assert_eq!(cluster.values(0), values);
    })
    .await;
}

/// A cluster of three servers, and a producer of small batches.
async fn three() -> (FakeCluster, Producer) {
    let cluster = FakeCluster::start(3, 1).await;
    let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
    until(|| cluster.watchers() == 1).await;
    // Long timeouts, so that the test fails unless the producer detects problems in other ways.
    let producer = small_batches(&client).ack_timeout(Duration::from_secs(3600));
    (cluster, producer.build().await.expect("the topic exists"))
}

async fn assert_delivered(cluster: &FakeCluster, deliveries: Vec<Delivery>, values: &[String]) {
    for (offset, delivery) in deliveries.into_iter().enumerate() {
        let delivered = delivery.await.expect("the record is acknowledged");
        assert_eq!(delivered.offset, Some(Offset::new(offset as u64)));
    }
    assert_eq!(cluster.values(0), values);
}

#[tokio::test]
async fn survives_a_leader_crash_with_batches_in_flight() {
    within(async {
        let (mut cluster, producer) = three().await;
        let values = values(200);
        cluster.hold_answers();
        let mut deliveries = send_all(&producer, &values[..100]).await;
        cluster.appended(0, 10).await;
        cluster.kill(0).await;
        cluster.let_answer(1000);
        cluster.lead(0, Some(2));
        deliveries.extend(send_all(&producer, &values[100..]).await);
        assert_delivered(&cluster, deliveries, &values).await;
    })
    .await;
}

#[tokio::test]
async fn waits_for_a_new_leader() {
    within(async {
        let (mut cluster, producer) = three().await;
        let values = values(100);
        let mut deliveries = send_all(&producer, &values[..50]).await;
        cluster.lead(0, None);
        cluster.kill(0).await;
        deliveries.extend(send_all(&producer, &values[50..]).await);
        // The client asks for the leader repeatedly.
        let calls = cluster.state().calls["describe_topic"];
        until(|| cluster.state().calls["describe_topic"] > calls + 3).await;
        cluster.lead(0, Some(1));
        assert_delivered(&cluster, deliveries, &values).await;
    })
    .await;
}

/// The addresses of a cluster behind a forwarded port can belong to another one on the client's machine.
#[tokio::test]
async fn records_never_reach_another_cluster() {
    within(async {
        let cluster = FakeCluster::start(2, 1).await;
        let other = FakeCluster::start(1, 1).await;
        other.state().cluster_id = "other";
        cluster.change_server(0, |leader| leader.rpc_addr = other.addrs[0].to_string());
        let producer = connect(&cluster).await.producer(TOPIC).build().await.expect("the topic exists");
        let delivery = producer.send(ProducerRecord::new("x")).await.expect("the record is accepted");
        until(|| {
            let is_refused = other.state().calls.contains_key("wrong_cluster");
            is_refused || !other.values(0).is_empty()
        })
        .await;
        cluster.change_server(0, |leader| leader.rpc_addr = cluster.addrs[0].to_string());
        delivery.await.expect("the record is acknowledged");
        assert_eq!((cluster.values(0).len(), other.values(0).len()), (1, 0));
    })
    .await;
}

#[tokio::test]
async fn leaves_a_dead_leader_without_waiting_for_a_timeout() {
    within(async {
        let (cluster, producer) = three().await;
        let values = values(30);
        // It accepts connections and batches but never answers, like a host without power before this is
        // detected.
        cluster.hold_answers();
        let deliveries = send_all(&producer, &values).await;
        cluster.appended(0, 10).await;
        cluster.lead(0, Some(1));
        cluster.change_server(0, |server| server.alive = false);
        until(|| cluster.state().calls["produce_stream"] > 1).await;
        cluster.let_answer(1000);
        assert_delivered(&cluster, deliveries, &values).await;
    })
    .await;
}

#[tokio::test]
async fn leaves_a_paused_leader_after_an_election() {
    within(async {
        let (cluster, producer) = three().await;
        let values = values(30);
        // It accepts connections and batches but never answers. All servers report it as alive.
        cluster.hold_answers();
        let deliveries = send_all(&producer, &values).await;
        cluster.appended(0, 10).await;
        cluster.lead(0, Some(1));
        until(|| cluster.state().calls["produce_stream"] > 1).await;
        cluster.let_answer(1000);
        assert_delivered(&cluster, deliveries, &values).await;
    })
    .await;
}

/// Otherwise a topic with a thousand partitions would cause thousands of requests every second.
#[tokio::test]
async fn partitions_ask_for_the_new_leaders_together() {
    const PARTITIONS: usize = 50;
    within(async {
        let cluster = FakeCluster::start(3, PARTITIONS).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).ack_timeout(Duration::from_secs(3600));
        let producer = producer.build().await.expect("the topic exists");
        cluster.hold_answers();
        let mut deliveries = Vec::new();
        for partition in 0..PARTITIONS {
            let record = ProducerRecord::new("x").partition(partition as u32);
            deliveries.push(producer.send(record).await.expect("the record is accepted"));
        }
        for partition in 0..PARTITIONS {
            cluster.appended(partition, 1).await;
        }
        let requests = || cluster.state().calls["describe_topic"];
        let before = requests();
        (0..PARTITIONS).for_each(|partition| cluster.lead(partition, Some(1)));
        until(|| cluster.state().calls["produce_stream"] >= 2 * PARTITIONS).await;
        assert!(requests() - before < PARTITIONS / 2, "{} requests", requests() - before);
        cluster.let_answer(1000);
        for delivery in deliveries {
            delivery.await.expect("the record is acknowledged");
        }
    })
    .await;
}

#[tokio::test]
async fn metadata_of_a_partitioned_server_is_replaced() {
    within(async {
        let (cluster, producer) = three().await;
        let values = values(30);
        let mut deliveries = send_all(&producer, &values[..15]).await;
        cluster.appended(0, 15).await;
        // It answers all metadata requests, and names itself as leader.
        cluster.state().cut_off = Some(0);
        cluster.lead(0, Some(1));
        deliveries.extend(send_all(&producer, &values[15..]).await);
        assert_delivered(&cluster, deliveries, &values).await;
    })
    .await;
}

#[tokio::test]
async fn a_rejected_record_fails_alone() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().produce_faults =
            vec![ProduceFault::Pass, refuse(Reason::RecordTooLarge), ProduceFault::Pass].into();
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).batch_bytes(1).build().await.expect("the topic exists");
        let values = values(8);
        let deliveries = send_all(&producer, &values).await;
        let mut failed = Vec::new();
        for (number, delivery) in deliveries.into_iter().enumerate() {
            if let Err(error) = delivery.await {
                failed.push((number, error.reason()));
            }
        }
        assert_eq!(failed, [(1, Some(Reason::RecordTooLarge))]);
        let expected: Vec<_> = values.iter().filter(|value| **value != values[1]).cloned().collect();
        assert_eq!(cluster.values(0), expected);
        let flushed = producer.flush().await.expect_err("the failure is reported once");
        assert_eq!(flushed.reason(), Some(Reason::RecordTooLarge));
        producer.flush().await.expect("the failure was already reported");
    })
    .await;
}

#[tokio::test]
async fn flush_returns_no_failure_from_before_the_last_flush() {
    within(async {
        let cluster = FakeCluster::start(1, 2).await;
        cluster.state().produce_faults = vec![refuse(Reason::RecordTooLarge); 2].into();
        let producer = connect(&cluster).await.producer(TOPIC).build().await.expect("the topic exists");
        for partition in 0..2 {
            let record = ProducerRecord::new("x").partition(partition);
            deliver(&producer, record).await.expect_err("the server rejects it");
        }
        producer.flush().await.expect_err("the failures are reported");
        producer.flush().await.expect("there are no new failures");
    })
    .await;
}

#[tokio::test]
async fn a_record_too_large_for_the_topic_fails_alone() {
    const LIMIT: usize = 20;
    within(async {
        for (idempotent, compression) in [(true, Compression::Zstd), (false, Compression::None)] {
            let cluster = FakeCluster::start(1, 1).await;
            cluster.state().record_bytes_max = Some(LIMIT);
            let client = connect(&cluster).await;
            let hour = Duration::from_secs(3600);
            let producer = client.producer(TOPIC).idempotent(idempotent).compression(compression);
            let producer = producer.batch_bytes(300).linger(hour).build().await.expect("the topic exists");
            let is_large = |number: usize| number % 7 == 3 || number == 4;
            let value = |number| format!("{number:0width$}", width = if is_large(number) { 25 } else { 5 });
            let values: Vec<_> = (0..40).map(value).collect();
            let deliveries = send_all(&producer, &values).await;
            let flushed = producer.flush().await.expect_err("the failure is reported");
            assert_eq!(flushed.reason(), Some(Reason::RecordTooLarge));
            for (number, delivery) in deliveries.into_iter().enumerate() {
                let delivered = delivery.await;
                if is_large(number) {
                    let error = delivered.expect_err("the record is too large");
                    let error = error.api().expect("the server rejected it");
                    assert_eq!(error.reason, Reason::RecordTooLarge);
                    assert_eq!(error.number(meta::SIZE_BYTES), Some(25));
                    assert_eq!(error.number(meta::SIZE_BYTES_MAX), Some(LIMIT as u64));
                } else {
                    let offset =
                        delivered.expect("the record is acknowledged").offset.expect("the offset is known");
                    assert_eq!(cluster.values(0)[offset.get() as usize], values[number]);
                }
            }
            let mut expected: Vec<_> = (0..40).filter(|number| !is_large(*number)).map(value).collect();
            let mut found = cluster.values(0);
            if !idempotent {
                // Without sequence numbers, a retried batch may be reordered.
                expected.sort();
                found.sort();
            }
            assert_eq!(found, expected);
            producer.close().await.expect("the producer continues");
        }
    })
    .await;
}

#[tokio::test]
async fn accepts_a_record_as_large_as_a_batch() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().record_bytes_max = Some(BATCH_BYTES_MAX);
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        let large = vec![b'x'; BATCH_BYTES_MAX - 4096];
        deliver(&producer, ProducerRecord::new(large)).await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0)[0].len(), BATCH_BYTES_MAX - 4096);
    })
    .await;
}

#[tokio::test]
async fn a_batch_with_a_lost_answer_is_not_retried_without_idempotence() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().produce_faults = vec![ProduceFault::BreakAfter].into();
        let client = connect(&cluster).await;
        let producer =
            client.producer(TOPIC).idempotent(false).batch_bytes(1).build().await.expect("the topic exists");
        let error = producer.send(ProducerRecord::new("one")).await.expect("the record is accepted").await;
        let error = error.expect_err("its answer was lost");
        assert_eq!(error.reason(), Some(Reason::ConnectionLost));
        assert!(error.may_have_happened());
        deliver(&producer, ProducerRecord::new("two")).await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0), ["one", "two"]);
        assert!(!cluster.state().calls.contains_key("init_producer"));
    })
    .await;
}

#[tokio::test]
async fn batches_are_not_retried_at_shutdown_without_idempotence() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let closing = ApiError::new(Reason::ShuttingDown, "injected fault");
        cluster.state().produce_faults = vec![ProduceFault::Silence, ProduceFault::Fail(closing)].into();
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).idempotent(false).batch_bytes(1);
        let producer = producer.build().await.expect("the topic exists");
        let values = values(2);
        for delivery in send_all(&producer, &values).await {
            let error = delivery.await.expect_err("the answer was lost");
            assert!(error.may_have_happened(), "{error}");
        }
        assert_eq!(cluster.values(0), values[..1]);
    })
    .await;
}

#[tokio::test]
async fn a_newer_producer_fences_an_older_one_with_the_same_name() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let older = client.producer(TOPIC).name("worker").build().await.expect("the topic exists");
        deliver(&older, ProducerRecord::new("old")).await.expect("the record is acknowledged");
        let newer = client.producer(TOPIC).name("worker").build().await.expect("the topic exists");
        deliver(&newer, ProducerRecord::new("new")).await.expect("the record is acknowledged");

        let error = older.send(ProducerRecord::new("late")).await.expect("the record is accepted").await;
        assert_eq!(error.expect_err("the producer is fenced").reason(), Some(Reason::Fenced));
        let error = older.send(ProducerRecord::new("later")).await.map(drop);
        assert_eq!(error.expect_err("the producer is fenced").reason(), Some(Reason::Fenced));
        assert_eq!(cluster.values(0), ["old", "new"]);
    })
    .await;
}

#[tokio::test]
async fn a_delivery_fails_after_its_timeout() {
    within(async {
        let mut cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        // Long enough for an attempt, even if the machine stalls.
        let producer = client.producer(TOPIC).delivery_timeout(Duration::from_secs(4));
        let producer = producer.build().await.expect("the topic exists");
        cluster.kill(0).await;
        let error = producer.send(ProducerRecord::new("lost")).await.expect("the record is accepted").await;
        // It is the error of the last attempt, which the delivery timeout can cut short.
        let error = error.expect_err("no server runs");
        let is_unreachable = matches!(error.reason(), Some(Reason::Unreachable | Reason::ConnectionLost));
        let is_cut_short =
            error.reason() == Some(Reason::Deadline) && !error.to_string().contains("accepted no batch");
        assert!(is_unreachable || is_cut_short, "{error}");
        producer.close().await.expect_err("the failure is reported");
    })
    .await;
}

#[tokio::test]
async fn stop_at_first_failure_appends_nothing_after_a_failure() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.lead(0, None);
        let client = with_short_timeouts().connect(&cluster.address()).await.expect("the cluster is up");
        let producer = client.producer(TOPIC).delivery_timeout(Duration::from_millis(700));
        let producer = producer.stop_at_first_failure(true).build().await.expect("the topic exists");
        deliver(&producer, ProducerRecord::new("first")).await.expect_err("there is no leader");
        cluster.lead(0, Some(0));
        producer.send(ProducerRecord::new("second")).await.map(drop).expect_err("the producer is closed");
        producer.close().await.expect_err("the failure is reported");
        assert!(cluster.values(0).is_empty());
    })
    .await;
}

#[tokio::test]
async fn a_producer_that_stops_at_a_failure_returns_its_reason() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().record_bytes_max = Some(20);
        let hour = Duration::from_secs(3600);
        let producer = connect(&cluster).await.producer(TOPIC).stop_at_first_failure(true).linger(hour);
        let producer = producer.build().await.expect("the topic exists");
        let deliveries = send_all(&producer, &["small".to_owned(), "x".repeat(30)]).await;
        producer.flush().await.expect_err("the failure is reported");
        for delivery in deliveries {
            let error = delivery.await.expect_err("the batch is rejected");
            assert_eq!(error.reason(), Some(Reason::RecordTooLarge));
        }
        assert!(cluster.values(0).is_empty());
    })
    .await;
}

#[tokio::test]
async fn a_delivery_fails_in_time_although_the_server_asks_for_an_endless_pause() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let endless = Duration::from_secs(i64::MAX as u64);
        let overloaded = || ApiError::new(Reason::Overloaded, "injected fault").retry_after(endless);
        cluster.state().produce_faults = (0..2).map(|_| ProduceFault::Refuse(overloaded())).collect();
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).batch_bytes(1).delivery_timeout(Duration::from_secs(4));
        let producer = producer.idempotent(false).build().await.expect("the topic exists");
        for delivery in send_all(&producer, &values(2)).await {
            let error = delivery.await.expect_err("the server is overloaded");
            assert_eq!(error.reason(), Some(Reason::Overloaded));
        }
    })
    .await;
}

#[tokio::test]
async fn timeouts_can_be_unlimited() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = Client::builder().call_timeout(Duration::MAX).attempt_timeout(Duration::MAX);
        let client = client.connect(&cluster.address()).await.expect("the cluster is up");
        let producer = client.producer(TOPIC).delivery_timeout(Duration::MAX).ack_timeout(Duration::MAX);
        let producer = producer.linger(Duration::MAX).build().await.expect("the topic exists");
        let sent = producer.send(ProducerRecord::new("x")).await.expect("the record is accepted");
        producer.flush().await.expect("no error");
        sent.await.expect("the record is acknowledged");
        let consumer = client.consumer(TOPIC).retry_timeout(Duration::MAX).until_end().build().await;
        let read = consumer.expect("the topic exists").next().await.expect("no error");
        assert!(read.is_some());
    })
    .await;
}

#[tokio::test]
async fn a_delivery_fails_with_the_servers_reason() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.lead(0, None);
        let client = with_short_timeouts().connect(&cluster.address()).await.expect("the cluster is up");
        let producer = client.producer(TOPIC).delivery_timeout(Duration::from_secs(4));
        let producer = producer.build().await.expect("the topic exists");
        let full = || ProduceFault::Refuse(ApiError::new(Reason::DiskFull, "no room for the partition"));
        cluster.state().produce_faults.extend(std::iter::repeat_with(full).take(1000));
        let error = producer.send(ProducerRecord::new("lost")).await.expect("the record is accepted").await;
        assert_eq!(error.expect_err("there is no leader").reason(), Some(Reason::DiskFull));
        producer.close().await.expect_err("the failure is reported");
    })
    .await;
}

#[tokio::test]
async fn send_waits_for_room_in_flight() {
    const IN_FLIGHT_BYTES: usize = 1000;
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.hold_answers();
        let client = connect(&cluster).await;
        let producer =
            small_batches(&client).in_flight_bytes(IN_FLIGHT_BYTES).build().await.expect("the topic exists");
        let values = values(100);
        let mut deliveries = Vec::new();
        let mut send = Box::pin(producer.send(ProducerRecord::new(values[0].clone())));
        // A send that is not ready at once waits for acknowledgements, since nothing else is missing.
        while let std::task::Poll::Ready(delivery) = futures::poll!(&mut send) {
            deliveries.push(delivery.expect("the record is accepted"));
            send = Box::pin(producer.send(ProducerRecord::new(values[deliveries.len()].clone())));
        }
        assert!(
            deliveries.len() < values.len() / 2,
            "send accepted {} records without waiting",
            deliveries.len()
        );
        assert!(producer.in_flight_bytes() <= IN_FLIGHT_BYTES);
        cluster.let_answer(1000);
        deliveries.push(send.await.expect("the record is accepted"));
        let rest = send_all(&producer, &values[deliveries.len()..]).await;
        for delivery in deliveries.into_iter().chain(rest) {
            delivery.await.expect("the record is acknowledged");
        }
        assert_eq!(cluster.values(0), values);
        assert_eq!(producer.in_flight_bytes(), 0);
    })
    .await;
}

#[tokio::test]
async fn lingering_records_are_sent_if_others_wait_for_room_in_flight() {
    within(async {
        let cluster = FakeCluster::start(1, 3).await;
        let client = connect(&cluster).await;
        let hour = Duration::from_secs(3600);
        let producer = client.producer(TOPIC).linger(hour).in_flight_bytes(1000);
        let producer = producer.build().await.expect("the topic exists");
        for number in 0..100 {
            let record = ProducerRecord::new("x").partition(number % 3);
            drop(producer.send(record).await.expect("the record is accepted"));
        }
        producer.close().await.expect("no error");
        assert_eq!([0, 1, 2].map(|partition| cluster.values(partition).len()), [34, 33, 33]);
    })
    .await;
}

#[tokio::test]
async fn flush_waits_for_a_batch_that_others_have_overtaken() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().produce_faults = vec![refuse(Reason::Overloaded)].into();
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).idempotent(false).batch_bytes(1);
        let producer = producer.build().await.expect("the topic exists");
        drop(send_all(&producer, &values(3)).await);
        producer.flush().await.expect("no error");
        assert_eq!(cluster.values(0).len(), 3);
    })
    .await;
}

#[tokio::test]
async fn all_workers_end_if_close_is_dropped() {
    within(async {
        let cluster = FakeCluster::start(1, 3).await;
        let client = connect(&cluster).await;
        until(|| cluster.watchers() == 1).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        for partition in 0..3 {
            let record = ProducerRecord::new("x").partition(partition);
            deliver(&producer, record).await.expect("the record is acknowledged");
        }
        let mut close = Box::pin(producer.close());
        assert!(futures::poll!(&mut close).is_pending(), "it waits for the first worker");
        drop((close, client));
        // Each worker has a clone of the client.
        until(|| cluster.watchers() == 0).await;
    })
    .await;
}

#[tokio::test]
async fn a_producer_is_closed_when_its_runtime_ends() {
    within(async {
        let cluster = FakeCluster::start(1, 2).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).linger(Duration::from_secs(3600)).in_flight_bytes(1);
        let producer = Arc::new(producer.build().await.expect("the topic exists"));
        let runtime = another_runtime();
        let sender = Arc::clone(&producer);
        cluster.hold_answers();
        let sent = runtime.spawn(async move { sender.send(ProducerRecord::new("lost")).await });
        let lost = sent.await.expect("the task ends without a panic").expect("the record is accepted");
        let mut waiting = Box::pin(producer.send(ProducerRecord::new("waiting")));
        assert!(futures::poll!(&mut waiting).is_pending(), "it waits for room");
        end(runtime).await;
        assert!(lost.await.expect_err("nothing sends it").may_have_happened());
        assert!(matches!(waiting.await, Err(ClientError::Closed)));
        assert!(matches!(producer.flush().await, Err(ClientError::Closed)), "a record was lost");
    })
    .await;
}

#[tokio::test]
async fn full_batches_are_sent_at_once_and_others_linger() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        // The linger time is one hour, so only size and flush send batches.
        let hour = Duration::from_secs(3600);
        let producer = small_batches(&client).linger(hour).build().await.expect("the topic exists");
        let deliveries = send_all(&producer, &values(7)).await;
        cluster.appended(0, 6).await;
        assert_eq!(cluster.state().batch_sizes, [3, 3]);
        producer.flush().await.expect("no error");
        assert_eq!(cluster.state().batch_sizes, [3, 3, 1]);
        for delivery in deliveries {
            delivery.await.expect("the record is acknowledged");
        }

        let short =
            client.producer(TOPIC).linger(Duration::from_millis(20)).build().await.expect("the topic exists");
        let deliveries = send_all(&short, &values(5)).await;
        for delivery in deliveries {
            delivery.await.expect("it lingered long enough");
        }
        assert_eq!(cluster.state().batch_sizes, [3, 3, 1, 5]);
    })
    .await;
}

#[tokio::test]
async fn batches_fill_up_under_load_without_linger() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.hold_answers();
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        let mut deliveries = Vec::new();
        for number in 0..5 {
            deliveries
                .push(producer.send(ProducerRecord::new("first")).await.expect("the record is accepted"));
            cluster.appended(0, number + 1).await;
        }
        let many = send_all(&producer, &values(1000)).await;
        cluster.let_answer(1000);
        for delivery in deliveries.into_iter().chain(many) {
            delivery.await.expect("the record is acknowledged");
        }
        assert_eq!(cluster.state().batch_sizes, [1, 1, 1, 1, 1, 1000]);
    })
    .await;
}

/// Their batches would take up the bytes in flight until they fail, and the producer would stop for as long.
#[tokio::test]
async fn records_without_a_key_avoid_a_partition_without_a_leader() {
    within(async {
        let cluster = FakeCluster::start(1, 3).await;
        cluster.lead(1, None);
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).batch_bytes(1).build().await.expect("the topic exists");
        for delivery in send_all(&producer, &values(12)).await {
            delivery.await.expect("the record is acknowledged");
        }
        assert!(cluster.values(1).is_empty());
    })
    .await;
}

#[tokio::test]
async fn records_are_partitioned_by_key_or_spread() {
    within(async {
        let cluster = FakeCluster::start(1, 3).await;
        let producer = small_batches(&connect(&cluster).await).build().await.expect("the topic exists");
        for number in 0..30 {
            let record = ProducerRecord::new(format!("keyed-{number}")).key(format!("key-{}", number % 5));
            drop(producer.send(record).await.expect("the record is accepted"));
            drop(producer.send(ProducerRecord::new("keyless")).await.expect("the record is accepted"));
        }
        let explicit = ProducerRecord::new("explicit").key("key-0").partition(2);
        let delivered = deliver(&producer, explicit).await.expect("the record is acknowledged");
        assert_eq!(delivered.partition, 2);
        producer.close().await.expect("no error");
        for partition in 0..3 {
            let values = cluster.values(partition);
            assert!(values.iter().any(|value| value == "keyless"), "partition {partition} got none");
            for value in values.iter().filter_map(|value| value.strip_prefix("keyed-")) {
                let key = format!("key-{}", value.parse::<usize>().expect("a number") % 5);
                assert_eq!(varve_client::partition_of_key(key.as_bytes(), 3), partition as u32);
            }
        }
    })
    .await;
}

#[tokio::test]
async fn all_compressions_and_acks_work() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        for compression in Compression::ALL {
            let producer =
                client.producer(TOPIC).compression(compression).build().await.expect("the topic exists");
            send_all(&producer, &values(50)).await;
            producer.close().await.expect("no error");
        }
        assert_eq!(cluster.values(0).len(), 50 * Compression::ALL.len());

        let producer = client.producer(TOPIC).acks(Acks::None).build().await.expect("the topic exists");
        let delivered = deliver(&producer, ProducerRecord::new("x")).await.expect("the record is sent");
        assert_eq!((delivered.offset, delivered.append_time), (None, None));
        let producer = client.producer(TOPIC).acks(Acks::Leader).build().await.expect("the topic exists");
        let delivered = deliver(&producer, ProducerRecord::new("x")).await.expect("the record is sent");
        assert!(delivered.offset.is_some());
    })
    .await;
}

#[tokio::test]
async fn send_rejects_invalid_records() {
    within(async {
        let cluster = FakeCluster::start(1, 2).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        let too_large = producer.send(ProducerRecord::new(vec![0; BATCH_BYTES_MAX])).await.map(drop);
        assert!(matches!(too_large, Err(ClientError::Record(_))), "{too_large:?}");
        let bounded = client.producer(TOPIC).record_bytes_max(1024 * 1024);
        let bounded = bounded.build().await.expect("the topic exists");
        let too_large = bounded.send(ProducerRecord::new(vec![0; 1024 * 1024 + 1])).await.map(drop);
        assert!(matches!(too_large, Err(ClientError::Record(_))), "{too_large:?}");
        let nowhere = producer.send(ProducerRecord::new("x").partition(2)).await.map(drop);
        assert_eq!(
            nowhere.expect_err("the topic has two partitions").reason(),
            Some(Reason::PartitionNotFound)
        );
        assert_eq!(producer.in_flight_bytes(), 0);

        let unknown = client.producer("unknown").build().await.map(drop);
        assert_eq!(unknown.expect_err("it does not exist").reason(), Some(Reason::TopicNotFound));
        let bad = client.producer("no/topic").build().await.map(drop);
        assert_eq!(bad.expect_err("the name is invalid").reason(), Some(Reason::InvalidTopicName));
    })
    .await;
}

#[tokio::test]
async fn a_dropped_producer_sends_its_records() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let hour = Duration::from_secs(3600);
        let producer =
            connect(&cluster).await.producer(TOPIC).linger(hour).build().await.expect("the topic exists");
        let delivery = producer.send(ProducerRecord::new("left")).await.expect("the record is accepted");
        drop(producer);
        delivery.await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0), ["left"]);
    })
    .await;
}
