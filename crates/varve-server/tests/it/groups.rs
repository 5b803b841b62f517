//! Consumer groups, with the Rust client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use varve_api::v1;
use varve_broker::groups::OFFSET_METADATA_BYTES_MAX;
use varve_client::{
    Client, ClientError, GroupBuilder, GroupConsumer, OffsetReset, ProducerRecord, ReadFrom, Rebalance,
    TopicPartition,
};
use varve_env::disk::FaultyDisk;
use varve_env::{Env, ManualClock};
use varve_server::{CALLS_PER_CONNECTION_MAX, GROUP_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX};
use varve_types::{Reason, Timestamp};

use crate::support::{TestNode, config, env_on, within};
use crate::test_cluster::{TestCluster, until};

const ORDERS: &str = "orders";
const GROUP: &str = "billing";

pub(crate) async fn client(cluster: &TestCluster) -> Client {
    let addrs = cluster.members.values().map(|member| member.node.rpc_addr().to_string());
    let address = format!("varve://{}", addrs.collect::<Vec<_>>().join(","));
    within(Client::connect(&address)).await.unwrap()
}

async fn create(client: &Client, partitions: u32) {
    let request = v1::CreateTopicRequest { name: ORDERS.to_owned(), partitions, ..Default::default() };
    within(client.unstable().create_topic(request)).await.unwrap();
}

/// Starts one node with the topic [`ORDERS`].
async fn start(partitions: u32) -> (TestCluster, Client) {
    let cluster = TestCluster::start(1).await;
    let client = client(&cluster).await;
    create(&client, partitions).await;
    (cluster, client)
}

/// An offset to commit for partition 0.
fn offset(offset: u64) -> Vec<v1::GroupOffset> {
    vec![v1::GroupOffset { topic: ORDERS.to_owned(), offset, ..v1::GroupOffset::default() }]
}

/// Produces one record for each of these numbers, to the partitions in turn.
async fn produce(client: &Client, partitions: u32, numbers: std::ops::Range<u32>) {
    let producer = within(client.producer(ORDERS).build()).await.unwrap();
    let mut deliveries = Vec::new();
    for number in numbers {
        let record = ProducerRecord::new(number.to_string()).partition(number % partitions);
        deliveries.push(producer.send(record).await.unwrap());
    }
    for delivery in deliveries {
        within(delivery).await.unwrap();
    }
}

/// What the members of a group report.
struct Reports {
    sender: mpsc::UnboundedSender<(usize, u32)>,
    records: mpsc::UnboundedReceiver<(usize, u32)>,
    rebalances: Arc<Mutex<Vec<(usize, Rebalance)>>>,
}

impl Reports {
    fn new() -> Self {
        let (sender, records) = mpsc::unbounded_channel();
        Self { sender, records, rebalances: Arc::default() }
    }

    /// Reads as a member until the task is aborted. The member then does not leave the group.
    fn start(&self, tasks: &mut JoinSet<()>, member: usize, group: GroupBuilder) -> tokio::task::AbortHandle {
        let sender = self.sender.clone();
        let rebalances = Arc::clone(&self.rebalances);
        let group = group.topics([ORDERS]);
        let group =
            group.on_rebalance(move |change| rebalances.lock().unwrap().push((member, change.clone())));
        tasks.spawn(async move {
            let mut consumer = group.join().await.expect("the member joins");
            loop {
                let record = consumer.next().await.expect("the member reads a record");
                let number = String::from_utf8_lossy(&record.value.unwrap()).parse().unwrap();
                if sender.send((member, number)).is_err() {
                    return;
                }
            }
        })
    }

    /// Waits until each of these records was read. Returns the members that read each one.
    async fn all(&mut self, numbers: std::ops::Range<u32>) -> BTreeMap<u32, Vec<usize>> {
        let mut read = BTreeMap::<u32, Vec<usize>>::new();
        let mut missing: BTreeSet<u32> = numbers.collect();
        while !missing.is_empty() {
            let (member, number) = within(self.records.recv()).await.unwrap();
            missing.remove(&number);
            read.entry(number).or_default().push(member);
        }
        read
    }
}

/// Waits until the group has these members, and each owns its partitions.
async fn until_stable_members(client: &Client, members: usize) -> v1::DescribeGroupResponse {
    let stable = until(async || {
        let group = client.unstable().describe_group(GROUP).await;
        let is_stable = group
            .as_ref()
            .is_ok_and(|group| group.members.len() == members && group.state() == v1::GroupState::Stable);
        (is_stable, group)
    })
    .await;
    stable.unwrap()
}

/// Waits until the consumer reads its partitions, which have no records for it.
async fn until_reading(consumer: &mut GroupConsumer) {
    within(async {
        while consumer.partitions().is_empty() {
            drop(tokio::time::timeout(Duration::from_millis(10), consumer.next()).await);
        }
    })
    .await;
}

/// Waits until the group has committed this many records.
async fn until_committed(client: &Client, records: u64) {
    until(async || {
        let group = client.unstable().describe_group(GROUP).await.unwrap_or_default();
        let committed: u64 = group.positions.iter().filter_map(|position| position.committed_offset).sum();
        (committed == records, group.positions)
    })
    .await;
}

#[tokio::test]
async fn members_share_a_topic_and_read_each_record_once() {
    let cluster = TestCluster::start(3).await;
    let client = client(&cluster).await;
    create(&client, 6).await;
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    for member in 0..3 {
        reports.start(&mut tasks, member, client.group(GROUP));
    }
    let group = until_stable_members(&client, 3).await;
    for member in &group.members {
        assert_eq!(member.assigned.iter().map(|assigned| assigned.partitions.len()).sum::<usize>(), 2);
    }
    produce(&client, 6, 0..600).await;
    let read = reports.all(0..600).await;
    assert!(read.values().all(|members| members.len() == 1), "a record was read twice");
    assert_eq!(read.values().flatten().collect::<BTreeSet<_>>().len(), 3);
    until_committed(&client, 600).await;
}

/// It would wait for records forever.
#[tokio::test]
async fn a_member_without_topics_cannot_join() {
    let (_cluster, client) = start(1).await;
    let error = within(client.group(GROUP).join()).await.expect_err("no topic is named");
    assert_eq!(error.reason(), Some(Reason::InvalidRequest));
}

/// The time limit of a heartbeat depends on the session timeout, and must not be zero.
#[tokio::test]
async fn a_member_can_have_any_timeouts() {
    let (_cluster, client) = start(1).await;
    for timeout in [Duration::ZERO, Duration::MAX] {
        let group = client.group(GROUP).topics([ORDERS]).session_timeout(timeout).rebalance_timeout(timeout);
        within(group.join()).await.unwrap();
    }
}

#[tokio::test]
async fn the_partitions_of_a_dead_member_move_and_continue_at_their_offsets() {
    let (cluster, client) = start(4).await;
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    reports.start(&mut tasks, 0, client.group(GROUP));
    // A separate runtime, so that all tasks of the member can be killed.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let address = format!("varve://{}", cluster.any().node.rpc_addr());
    let sender = reports.sender.clone();
    let group = GROUP;
    runtime.spawn(async move {
        let client = Client::connect(&address).await.unwrap();
        let group = client.group(group).topics([ORDERS]).session_timeout(Duration::from_secs(5));
        let mut consumer = group.join().await.unwrap();
        loop {
            let record = consumer.next().await.unwrap();
            let number = String::from_utf8_lossy(&record.value.unwrap()).parse().unwrap();
            sender.send((1, number)).unwrap();
        }
    });
    until_stable_members(&client, 2).await;
    produce(&client, 4, 0..100).await;
    let read = reports.all(0..100).await;
    assert_eq!(read.values().flatten().copied().collect::<BTreeSet<_>>(), [0, 1].into());
    until_committed(&client, 100).await;
    runtime.shutdown_background();
    produce(&client, 4, 100..200).await;
    let read = reports.all(100..200).await;
    assert!(read.keys().all(|number| *number >= 100), "committed records were read again");
    assert!(read.values().all(|members| *members == [0]));
}

#[tokio::test]
async fn a_new_coordinator_continues_without_a_rebalance() {
    let mut cluster = TestCluster::start(3).await;
    let client = client(&cluster).await;
    create(&client, 10).await;
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    for member in 0..10 {
        reports.start(&mut tasks, member, client.group(GROUP));
    }
    until_stable_members(&client, 10).await;
    produce(&client, 10, 0..100).await;
    reports.all(0..100).await;
    until_committed(&client, 100).await;
    reports.rebalances.lock().unwrap().clear();
    // All shards that this node leads change their leader, and so do some partitions.
    cluster.kill(1);
    produce(&client, 10, 100..200).await;
    let read = reports.all(100..200).await;
    assert!(read.keys().all(|number| *number >= 100), "committed records were read again");
    until_committed(&client, 200).await;
    cluster.join(1).await;
    cluster.until_healthy().await;
    cluster.kill(2);
    produce(&client, 10, 200..300).await;
    reports.all(200..300).await;
    until_committed(&client, 300).await;
    assert_eq!(*reports.rebalances.lock().unwrap(), []);
    until_stable_members(&client, 10).await;
}

#[tokio::test]
async fn added_partitions_are_assigned_and_a_new_topic_of_the_same_name_starts_fresh() {
    let cluster = TestCluster::start(1).await;
    let client = client(&cluster).await;
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    // The topic does not exist yet.
    reports.start(&mut tasks, 0, client.group(GROUP));
    until_stable_members(&client, 1).await;
    create(&client, 1).await;
    produce(&client, 1, 0..10).await;
    reports.all(0..10).await;
    let partitions = Some(3);
    let request = v1::AlterTopicRequest { name: ORDERS.to_owned(), partitions, ..Default::default() };
    within(client.unstable().alter_topic(request)).await.unwrap();
    produce(&client, 3, 10..40).await;
    reports.all(10..40).await;
    until_committed(&client, 40).await;
    within(client.admin().delete_topic(ORDERS)).await.unwrap();
    create(&client, 1).await;
    produce(&client, 1, 40..50).await;
    reports.all(40..50).await;
    until_committed(&client, 10).await;
}

#[tokio::test]
async fn a_topic_is_created_again_while_a_record_of_the_old_one_is_processed() {
    let (_cluster, client) = start(1).await;
    produce(&client, 1, 0..10).await;
    let mut consumer = within(client.group(GROUP).topics([ORDERS]).join()).await.unwrap();
    for _ in 0..5 {
        within(consumer.next()).await.unwrap();
    }
    let assigned = async || until_stable_members(&client, 1).await.members[0].assigned.clone();
    let old = assigned().await;
    within(client.admin().delete_topic(ORDERS)).await.unwrap();
    create(&client, 1).await;
    produce(&client, 1, 10..20).await;
    // The group assigns the new partition although the consumer has not requested another record.
    until(async || {
        let now = assigned().await;
        (matches!(&*now, [new] if new.topic_id != old[0].topic_id), now)
    })
    .await;
    for number in 10..20 {
        let record = within(consumer.next()).await.unwrap();
        assert_eq!(record.value.unwrap(), number.to_string().as_bytes());
    }
    within(consumer.leave()).await.unwrap();
    until_committed(&client, 10).await;
}

#[tokio::test]
async fn consumer_makes_progress_if_next_is_often_cancelled() {
    let (_cluster, client) = start(3).await;
    produce(&client, 3, 0..30).await;
    let mut consumer = within(client.group(GROUP).topics([ORDERS]).join()).await.unwrap();
    let mut read = BTreeSet::new();
    let all = async {
        while read.len() < 30 {
            if let Ok(record) = tokio::time::timeout(Duration::from_micros(10), consumer.next()).await {
                read.insert(record.unwrap().value.unwrap());
            }
        }
    };
    within(all).await;
}

#[tokio::test]
async fn the_processed_offset_can_be_set_for_one_partition_only() {
    let (_cluster, client) = start(2).await;
    produce(&client, 2, 0..2).await;
    let group = client.group(GROUP).topics([ORDERS]).auto_commit(None);
    let mut consumer = within(group.join()).await.unwrap();
    let first = within(consumer.next()).await.unwrap();
    within(consumer.next()).await.unwrap();
    let partition = TopicPartition { topic: first.topic, partition: first.partition };
    consumer.set_processed(partition, first.offset);
    within(consumer.commit()).await.unwrap();
    // Only the second record.
    until_committed(&client, 1).await;
}

#[tokio::test]
async fn offsets_survive_a_restart_of_all_nodes() {
    let mut cluster = TestCluster::start(1).await;
    let client_before = client(&cluster).await;
    create(&client_before, 2).await;
    produce(&client_before, 2, 0..20).await;
    let mut consumer = within(client_before.group(GROUP).topics([ORDERS]).join()).await.unwrap();
    for _ in 0..20 {
        within(consumer.next()).await.unwrap();
    }
    within(consumer.leave()).await.unwrap();
    cluster.kill(1);
    cluster.join(1).await;
    let client = client(&cluster).await;
    produce(&client, 2, 20..30).await;
    let mut consumer = within(client.group(GROUP).topics([ORDERS]).join()).await.unwrap();
    let mut read = BTreeSet::new();
    for _ in 0..10 {
        let record = within(consumer.next()).await.unwrap();
        read.insert(String::from_utf8_lossy(&record.value.unwrap()).parse::<u32>().unwrap());
    }
    assert_eq!(read, (20..30).collect());
}

#[tokio::test]
async fn a_second_process_of_a_static_member_replaces_the_first() {
    let (_cluster, client) = start(2).await;
    let group = client.group(GROUP).topics([ORDERS]).instance_id("worker-1");
    let mut first = within(group.clone().join()).await.unwrap();
    let mut second = within(group.join()).await.unwrap();
    let replaced: ClientError = within(first.next()).await.unwrap_err();
    assert_eq!(replaced.reason(), Some(Reason::MemberReplaced));
    produce(&client, 2, 0..2).await;
    within(second.next()).await.unwrap();
    assert_eq!(second.partitions().len(), 2);
}

#[tokio::test]
async fn offsets_of_many_partitions_fit_into_one_commit() {
    // More than other requests may have. Without metadata, it would take about a thousand partitions.
    let partitions = (REQUEST_BYTES_MAX / OFFSET_METADATA_BYTES_MAX + 1) as u32;
    let (_cluster, client) = start(partitions).await;
    // The client sends offsets that are too large for one request in several.
    let too_many = (GROUP_REQUEST_BYTES_MAX / OFFSET_METADATA_BYTES_MAX + 1) as u32;
    for count in [partitions, too_many] {
        let offsets = (0..count).map(|number| v1::GroupOffset {
            topic: ORDERS.to_owned(),
            partition: number % partitions,
            metadata: "x".repeat(OFFSET_METADATA_BYTES_MAX),
            ..v1::GroupOffset::default()
        });
        within(client.unstable().set_group_offsets(GROUP, offsets.collect())).await.unwrap();
    }
}

/// After a jump of the clocks, retention continues with the former time for a day. Offsets that are committed on this
/// day must not be stored with the former time: they would look older than they are afterwards.
#[tokio::test]
async fn offsets_have_the_current_time_after_the_clock_was_corrected() {
    const HOUR: i64 = 3600;
    let clock = Arc::new(ManualClock::new(1_700_000_000_000));
    let disk = FaultyDisk::new(1);
    let env = Env { clock: Arc::clone(&clock) as _, ..env_on(&disk) };
    let mut node = TestNode::start_in(env, disk, config()).await;
    node.create_topic(ORDERS, 1).await;
    let client = within(Client::connect(&format!("varve://{}", node.node.rpc_addr()))).await.unwrap();
    let commit = async || {
        within(client.unstable().set_group_offsets(GROUP, offset(0))).await.unwrap();
        let group = within(client.unstable().describe_group(GROUP)).await.unwrap();
        group.positions[0].committed_at.as_ref().unwrap().seconds
    };
    let before = commit().await;
    clock.advance(10 * HOUR * 1000);
    assert_eq!(commit().await - before, 10 * HOUR);
}

#[tokio::test]
async fn consumer_of_new_records_reads_an_added_partition_from_its_start() {
    let (_cluster, client) = start(1).await;
    produce(&client, 1, 0..5).await;
    let group = client.group(GROUP).topics([ORDERS]).from(ReadFrom::End);
    let mut consumer = within(group.join()).await.unwrap();
    let name = ORDERS.to_owned();
    let partitions = Some(2);
    let request = v1::AlterTopicRequest { name, partitions, ..Default::default() };
    within(client.unstable().alter_topic(request)).await.unwrap();
    // To the new partition, which the consumer does not read yet.
    produce(&client, 2, 5..6).await;
    let record = within(consumer.next()).await.unwrap();
    assert_eq!((record.partition, record.offset.get()), (1, 0));
}

/// No record has the start time yet, so the server sends all that it appends from now on.
#[tokio::test]
async fn consumer_skips_records_from_before_its_start_time() {
    const NOW: i64 = 1_700_000_000_000;
    const HOUR: i64 = 3_600_000;
    let clock = Arc::new(ManualClock::new(NOW));
    let disk = FaultyDisk::new(1);
    let env = Env { clock: Arc::clone(&clock) as _, ..env_on(&disk) };
    let mut node = TestNode::start_in(env, disk, config()).await;
    node.create_topic(ORDERS, 1).await;
    let client = within(Client::connect(&format!("varve://{}", node.node.rpc_addr()))).await.unwrap();
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    let from = ReadFrom::Time(Timestamp::new(NOW + HOUR));
    reports.start(&mut tasks, 0, client.group(GROUP).from(from));
    until(async || {
        let rebalances = reports.rebalances.lock().unwrap().clone();
        (!rebalances.is_empty(), rebalances)
    })
    .await;
    // The consumer begins to read while these are appended.
    for number in 0..50 {
        produce(&client, 1, number..number + 1).await;
    }
    clock.advance(HOUR);
    produce(&client, 1, 50..51).await;
    assert_eq!(reports.all(50..51).await.into_keys().collect::<Vec<_>>(), [50]);
}

/// The start time is often relative to the start of the consumer, such as one hour before it.
#[tokio::test]
async fn records_that_arrive_during_a_restart_are_read_despite_a_later_start_time() {
    let (_cluster, client) = start(1).await;
    let group = |time_ms| client.group(GROUP).topics([ORDERS]).from(ReadFrom::Time(Timestamp::new(time_ms)));
    let mut consumer = within(group(0).join()).await.unwrap();
    until_reading(&mut consumer).await;
    within(consumer.leave()).await.unwrap();
    produce(&client, 1, 0..1).await;
    let year_2096 = 4_000_000_000_000;
    let mut consumer = within(group(year_2096).join()).await.unwrap();
    assert_eq!(within(consumer.next()).await.unwrap().offset.get(), 0);
}

/// Otherwise, the next member would start at the new end.
#[tokio::test]
async fn records_after_the_start_of_a_member_are_read_if_it_fails_before_its_first_commit() {
    let (_cluster, client) = start(1).await;
    let hour = Duration::from_secs(3600);
    for (number, auto_commit) in (0..).zip([None, Some(hour)]) {
        let group = client.group(&format!("{GROUP}-{number}")).topics([ORDERS]);
        let group = group.from(ReadFrom::End).auto_commit(auto_commit);
        let mut consumer = within(group.clone().join()).await.unwrap();
        until_reading(&mut consumer).await;
        // Unlike `leave`, this commits nothing.
        drop(consumer);
        produce(&client, 1, number..number + 1).await;
        let mut consumer = within(group.join()).await.unwrap();
        assert_eq!(within(consumer.next()).await.unwrap().offset.get(), u64::from(number));
    }
}

#[tokio::test]
async fn partition_without_a_leader_does_not_delay_the_others() {
    const PARTITIONS: u32 = 6;
    let mut cluster = TestCluster::start(3).await;
    let client = client(&cluster).await;
    let name = ORDERS.to_owned();
    let request =
        v1::CreateTopicRequest { name, partitions: PARTITIONS, replication_factor: 1, ..Default::default() };
    within(client.unstable().create_topic(request)).await.unwrap();
    // Creates the shards of the groups.
    within(client.unstable().set_group_offsets("other", offset(0))).await.unwrap();
    cluster.until_healthy().await;
    let partitions = cluster.describe(ORDERS).await.partitions;
    let dead = partitions[0].leader;
    cluster.kill(cluster.number_of(dead.unwrap()).unwrap());

    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    reports.start(&mut tasks, 0, client.group(GROUP).from(ReadFrom::End));
    let led = partitions.iter().filter(|partition| partition.leader != dead).map(|found| found.partition);
    let led: BTreeSet<u32> = led.collect();
    until(async || {
        let rebalances = reports.rebalances.lock().unwrap().clone();
        let assigned = rebalances.iter().flat_map(|(_, change)| match change {
            Rebalance::Assigned(partitions) => {
                partitions.iter().map(|found| found.partition).collect::<Vec<u32>>()
            }
            Rebalance::Revoked(_) | Rebalance::Lost(_) => Vec::new(),
        });
        (assigned.collect::<BTreeSet<u32>>() == led, rebalances)
    })
    .await;
    let number = *led.first().unwrap();
    produce(&client, PARTITIONS, number..number + 1).await;
    reports.all(number..number + 1).await;
}

/// The offset can be after the end if records were lost. Those that are appended later must not be skipped.
#[tokio::test]
async fn consumer_continues_at_the_nearest_offset_if_that_of_the_group_is_outside_of_the_log() {
    let (_cluster, client) = start(1).await;
    produce(&client, 1, 0..10).await;
    within(client.unstable().set_group_offsets(GROUP, offset(100))).await.unwrap();
    let mut reports = Reports::new();
    let mut tasks = JoinSet::new();
    let (sender, mut resets) = mpsc::unbounded_channel();
    let on_reset = move |reset: &OffsetReset| {
        sender.send((reset.from.get(), reset.to.get())).ok();
    };
    reports.start(&mut tasks, 0, client.group(GROUP).on_offset_reset(on_reset.clone()));
    until_committed(&client, 10).await;
    assert_eq!(within(resets.recv()).await, Some((100, 10)));
    produce(&client, 1, 10..20).await;
    reports.all(10..20).await;

    within(client.admin().trim_topic(ORDERS, 0, 15)).await.unwrap();
    within(client.unstable().set_group_offsets("late", offset(5))).await.unwrap();
    let late = client.group("late").topics([ORDERS]).on_offset_reset(on_reset);
    let mut late = within(late.join()).await.unwrap();
    assert_eq!(within(late.next()).await.unwrap().offset.get(), 15);
    assert_eq!(within(resets.recv()).await, Some((5, 15)));
}

#[tokio::test]
async fn consumer_without_a_membership_returns_an_error() {
    let cluster = TestCluster::start(1).await;
    let address = format!("varve://{}", cluster.any().node.rpc_addr());
    // The task that sends the heartbeats ends with its runtime.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let joined = runtime.spawn(async move {
        let client = Client::connect(&address).await.unwrap();
        client.group(GROUP).topics([ORDERS]).join().await.unwrap()
    });
    let mut consumer = within(joined).await.unwrap();
    runtime.shutdown_background();
    let ended: ClientError = within(consumer.next()).await.unwrap_err();
    assert_eq!(ended.reason(), Some(Reason::Internal), "{ended}");
}

/// The streams of consumers never end, and a server accepts a limited number of requests on one connection.
#[tokio::test]
async fn many_streams_do_not_delay_other_requests() {
    let (_cluster, client) = start(1).await;
    produce(&client, 1, 0..1).await;
    let mut consumers = Vec::new();
    for _ in 0..=CALLS_PER_CONNECTION_MAX {
        let mut consumer = within(client.consumer(ORDERS).build()).await.unwrap();
        // The stream is open once it has delivered a record.
        within(consumer.next()).await.unwrap().unwrap();
        consumers.push(consumer);
    }
    within(client.unstable().list_groups()).await.unwrap();
}

#[tokio::test]
async fn offsets_are_reset_only_while_the_group_has_no_members() {
    let (_cluster, client) = start(1).await;
    produce(&client, 1, 0..10).await;
    within(client.unstable().set_group_offsets(GROUP, offset(7))).await.unwrap();
    let mut consumer = within(client.group(GROUP).topics([ORDERS]).join()).await.unwrap();
    assert_eq!(within(consumer.next()).await.unwrap().offset.get(), 7);
    let refused = within(client.unstable().set_group_offsets(GROUP, offset(0))).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::GroupNotEmpty));
    assert_eq!(
        within(client.admin().delete_group(GROUP)).await.unwrap_err().reason(),
        Some(Reason::GroupNotEmpty)
    );
    within(consumer.leave()).await.unwrap();
    let group = within(client.unstable().describe_group(GROUP)).await.unwrap();
    assert_eq!(group.positions[0].committed_offset, Some(8));
    assert_eq!(group.positions[0].lag_records, Some(2));
    within(client.admin().delete_group(GROUP)).await.unwrap();
    assert_eq!(within(client.unstable().list_groups()).await.unwrap(), []);
}

/// It would delete the stored offset, as the commits of Kafka's clients can.
#[tokio::test]
async fn the_greatest_offset_cannot_be_committed() {
    let (_cluster, client) = start(1).await;
    let refused =
        within(client.unstable().set_group_offsets(GROUP, offset(i64::MAX as u64))).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::InvalidRequest));
}
