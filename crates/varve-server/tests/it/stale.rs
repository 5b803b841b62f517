//! Isolated nodes neither acknowledge records nor serve stale linearizable reads.

use std::sync::Arc;
use std::time::{Duration, SystemTime};
use varve_api::status::from_status;

use tokio::time::timeout;
use varve_api::v1;
use varve_env::ManualClock;
use varve_types::Reason;

use crate::support::{SOON, TOPIC, consume_from, text, values, within};
use crate::test_cluster::{TestCluster, unforwarded, until};

fn linearizable_tail() -> v1::GetTailRequest {
    let consistency = v1::ReadConsistency::Linearizable.into();
    v1::GetTailRequest { topic: TOPIC.to_owned(), consistency, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_neither_acknowledges_nor_serves_linearizable_reads() {
    let cluster = TestCluster::three_with_topic().await;
    assert_eq!(cluster.produce(1, "before").await, 0);
    let old = cluster.leader().await;
    let others: Vec<usize> = (1..=3).filter(|number| *number != old).collect();
    let mut log = cluster.member(old).log.clone();
    let tail = within(log.get_tail(unforwarded(linearizable_tail()))).await.expect("it leads");
    assert_eq!(tail.into_inner().high_watermark, 1);

    cluster.switchboard.isolate(old, others.iter().copied());
    // It may still consider itself the leader. Both requests need a majority, which does not answer.
    let stale_produce = tokio::spawn({
        let mut log = log.clone();
        async move { timeout(SOON, log.produce(unforwarded(values(&["never acknowledged"])))).await }
    });
    let stale_read = tokio::spawn({
        let mut log = log.clone();
        async move { timeout(SOON, log.get_tail(unforwarded(linearizable_tail()))).await }
    });
    let status =
        stale_read.await.unwrap().expect("an answer").expect_err("a linearizable read needs a majority");
    let error = from_status(&status);
    assert!([Reason::NotLeader, Reason::NoLeader, Reason::Deadline].contains(&error.reason), "{error}");
    let status = stale_produce.await.unwrap().expect("an answer").expect_err("no other node has the record");
    let error = from_status(&status);
    assert!([Reason::CommitUnknown, Reason::NotLeader, Reason::NoLeader].contains(&error.reason), "{error}");

    // The other nodes have a new leader.
    for other in &others {
        let _tail = until(async || {
            let mut log = cluster.member(*other).log.clone();
            let led = log.get_tail(unforwarded(linearizable_tail())).await;
            (led.is_ok(), led)
        })
        .await;
    }
    assert_eq!(cluster.produce(others[0], "after").await, 1);
    assert_eq!(cluster.produce(others[1], "more").await, 2);
    // It still serves records that it knows to be committed, but no linearizable reads.
    for _ in 0..3 {
        let tail = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
        let tail =
            within(log.get_tail(unforwarded(tail))).await.expect("these records were committed before");
        assert_eq!(tail.into_inner().high_watermark, 1);
        let status =
            within(log.get_tail(unforwarded(linearizable_tail()))).await.expect_err("the node is isolated");
        let error = from_status(&status);
        assert!([Reason::NotLeader, Reason::NoLeader, Reason::Deadline].contains(&error.reason), "{error}");
    }

    cluster.switchboard.heal();
    let expected = ["before", "after", "more"];
    for number in 1..=3 {
        assert_eq!(cluster.values(number, 3).await, expected, "node {number}");
    }
    let fresh = until(async || {
        let tail = log.get_tail(unforwarded(linearizable_tail())).await;
        (tail.is_ok(), tail)
    });
    // The unacknowledged record was discarded.
    assert_eq!(fresh.await.unwrap().into_inner().high_watermark, 3);
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_follower_serves_its_records_and_catches_up() {
    let cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "before").await;
    // With pre-vote, its return does not cause an election. Without it, each return does. A busy machine can cause one
    // too, so one return without an election is enough.
    let mut terms = Vec::new();
    for count in [1_usize, 21, 41] {
        let leader = cluster.leader().await;
        let cut = (1..=3).find(|number| *number != leader).unwrap();
        assert_eq!(cluster.values(cut, count).await[0], "before");
        cluster.switchboard.isolate(cut, (1..=3).filter(|number| *number != cut));
        for turn in 0..20 {
            assert_eq!(cluster.produce(leader, &format!("{turn}")).await, count as u64 + turn);
        }
        let mut log = cluster.member(cut).log.clone();
        let fresh = within(log.get_tail(unforwarded(linearizable_tail()))).await;
        fresh.expect_err("a linearizable read needs the leader");
        let by = cluster.member(leader);
        let before = cluster.describe_by(by, TOPIC).await.partitions[0].term;
        cluster.switchboard.heal();
        assert_eq!(cluster.values(cut, count + 20).await.len(), count + 20);
        let after = cluster.describe_by(by, TOPIC).await.partitions[0].term;
        if before.is_some() && before == after {
            return;
        }
        terms.push((before, after));
    }
    panic!("each return has caused an election: {terms:?}");
}

/// Starts three nodes whose wall clocks are set by hand, and appends the record `before`. Also returns a time that is
/// 100 ms later.
async fn start_with_equal_clocks(replicas: u32) -> (TestCluster, [Arc<ManualClock>; 3], SystemTime) {
    const NOW_MS: i64 = 1_800_000_000_000;
    let clocks = [(); 3].map(|()| Arc::new(ManualClock::new(NOW_MS)));
    let cluster = TestCluster::start_with_clocks(&clocks).await;
    cluster.create(replicas).await;
    cluster.produce(1, "before").await;
    (cluster, clocks, SystemTime::UNIX_EPOCH + Duration::from_millis(NOW_MS as u64 + 100))
}

/// Reads through a node from the start until a time. [`unforwarded`] requests read its own replica.
async fn read_until(
    cluster: &TestCluster,
    number: usize,
    time: SystemTime,
    request_of: fn(v1::ConsumeStreamRequest) -> tonic::Request<v1::ConsumeStreamRequest>,
) -> UntilTime {
    let bounds = v1::ReadBounds { until_time: Some(time.into()), ..Default::default() };
    let read = v1::ConsumeRequest { bounds: Some(bounds), ..consume_from(0) };
    let request = v1::ConsumeStreamRequest { read: Some(read), ..Default::default() };
    let mut log = cluster.member(number).log.clone();
    let stream = within(log.consume_stream(request_of(request))).await.unwrap().into_inner();
    UntilTime { stream, found: Vec::new() }
}

/// A read that ends at a time, and the values that it has returned.
struct UntilTime {
    stream: tonic::Streaming<v1::ConsumeStreamResponse>,
    found: Vec<String>,
}

impl UntilTime {
    /// Takes the next records. Returns false at the end of the read.
    async fn next_message(&mut self) -> bool {
        let Some(message) = self.stream.message().await.unwrap() else { return false };
        let records = message.batch.unwrap_or_default().records;
        self.found.extend(records.into_iter().map(|record| text(&record.value.unwrap())));
        true
    }

    async fn take(&mut self, count: usize) {
        while self.found.len() < count {
            assert!(within(self.next_message()).await, "it ends after {:?}", self.found);
        }
    }

    /// Checks that the read continues without records. It must not get any, so this takes the whole time.
    async fn assert_waits(&mut self) {
        let more = timeout(Duration::from_millis(300), self.next_message()).await;
        assert!(more.is_err(), "it has ended, or has more records: {:?}", self.found);
    }

    async fn rest(mut self) -> Vec<String> {
        while within(self.next_message()).await {}
        self.found
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_until_a_time_returns_all_records_that_the_leader_had() {
    let cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "before").await;
    let leader = cluster.leader().await;
    let cut = (1..=3).find(|number| *number != leader).unwrap();
    assert_eq!(cluster.values(cut, 1).await, ["before"]);
    cluster.switchboard.isolate(cut, (1..=3).filter(|number| *number != cut));
    for value in ["meanwhile", "as well"] {
        cluster.produce(leader, value).await;
    }
    // The end is exclusive, and the last record may be from this millisecond.
    let end = SystemTime::now() + Duration::from_millis(1);
    let mut read = read_until(&cluster, cut, end, unforwarded).await;
    read.take(1).await;
    // An isolated follower cannot know the end of the read.
    read.assert_waits().await;
    cluster.switchboard.heal();
    assert_eq!(read.rest().await, ["before", "meanwhile", "as well"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_until_a_time_ends_by_the_clock_of_the_leader() {
    let (cluster, clocks, end) = start_with_equal_clocks(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    // Append times are not corrected for such a small difference.
    clocks[follower - 1].advance(5_000);
    let mut read = read_until(&cluster, follower, end, unforwarded).await;
    read.take(1).await;
    read.assert_waits().await;
    cluster.produce(leader, "meanwhile").await;
    read.take(2).await;
    clocks[leader - 1].advance(100);
    assert_eq!(read.rest().await, ["before", "meanwhile"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_until_a_time_ends_although_the_clock_of_its_node_is_slow() {
    let (cluster, clocks, end) = start_with_equal_clocks(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    clocks[follower - 1].advance(-3_600_000);
    clocks[leader - 1].advance(100);
    let read = read_until(&cluster, follower, end, unforwarded).await;
    assert_eq!(read.rest().await, ["before"]);
}

/// Gossip reports the leader as failed, so that a node without a replica has to ask who leads.
#[tokio::test(flavor = "multi_thread")]
async fn read_until_a_time_ends_on_a_node_without_a_replica() {
    let (cluster, clocks, end) = start_with_equal_clocks(1).await;
    let leader = cluster.leader().await;
    let without = (1..=3).find(|number| *number != leader).unwrap();
    let mut read = read_until(&cluster, without, end, tonic::Request::new).await;
    read.take(1).await;
    cluster.gossip.partition(&[TestCluster::name(leader).as_str()]);
    clocks.iter().for_each(|clock| clock.advance(100));
    assert_eq!(read.rest().await, ["before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_replica_forwards_reads_while_there_is_no_leader() {
    let mut cluster = TestCluster::start(4).await;
    cluster.create(3).await;
    cluster.produce(1, "kept").await;
    let partition = cluster.describe(TOPIC).await.partitions[0].clone();
    let without = (1..=4).find(|number| !partition.replicas.contains(&cluster.member(*number).id())).unwrap();
    let mut log = cluster.member(without).log.clone();
    within(log.consume(consume_from(0))).await.unwrap();
    // Followers learn a moment later that the record is committed.
    for number in partition.replicas.iter().filter_map(|id| cluster.number_of(*id)) {
        cluster.stored(number, 1).await;
    }
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let read = within(log.consume(consume_from(0))).await.unwrap().into_inner();
    assert_eq!(read.records.len(), 1);
    within(log.get_tail(v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() })).await.unwrap();
}

/// A replica knows what was committed before its start once it has a leader.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_replica_without_a_leader_serves_no_outdated_reads() {
    let mut cluster = TestCluster::start(5).await;
    cluster.create(3).await;
    cluster.produce(1, "kept").await;
    let replicas = cluster.describe(TOPIC).await.partitions[0].replicas.clone();
    let (with, without): (Vec<usize>, Vec<usize>) =
        (1..=5).partition(|number| replicas.contains(&cluster.member(*number).id()));
    let log = cluster.member(without[0]).log.clone();
    with.iter().for_each(|number| cluster.kill(*number));
    cluster.join(with[0]).await;
    let tail = until(async || {
        let request = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
        let tail = log.clone().get_tail(request).await;
        (tail.is_ok(), tail)
    });
    let (tail, ()) = tokio::join!(tail, cluster.join(with[1]));
    assert_eq!(tail.unwrap().into_inner().high_watermark, 1);
}
