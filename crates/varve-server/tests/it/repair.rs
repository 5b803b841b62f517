//! Repair of damaged replicas: a replica stops, its files are quarantined, and it is copied again.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;
use varve_api::status::from_status;

use tokio::time::timeout;
use varve_api::v1;
use varve_env::disk::{Disk, FaultyDisk, OpKind};
use varve_server::{ClusterError, Node, StartError};
use varve_types::{Batch, Reason};

use crate::support::{
    TOPIC, consume_from, env_on, idempotent_batch, new_producer_id, segments, stream_from, values, within,
};
use crate::test_cluster::{STABLE_LEADERS, TestCluster, unforwarded, until};

const BATCHES: u64 = 40;
const RECORDS: u64 = 4;

/// A cluster of three nodes, each with a replica of many small segments. Also returns the leader.
pub(crate) async fn start_with_records() -> (TestCluster, usize) {
    with_records(TestCluster::start(3).await).await
}

/// The same with a cluster that is already running.
async fn with_records(cluster: TestCluster) -> (TestCluster, usize) {
    let settings = v1::TopicSettings { segment_bytes: Some(64 * 1024), ..Default::default() };
    let request = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 1,
        replication_factor: 3,
        settings: Some(settings),
    };
    cluster.create_topic(request).await;
    for number in 0..BATCHES {
        cluster.produce_batch(1, &filled(number as u8, 4000)).await;
    }
    for number in 1..=3 {
        cluster.stored(number, BATCHES * RECORDS).await;
    }
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// A batch of records that consist of one byte.
fn filled(byte: u8, record_bytes: usize) -> Batch {
    let value = vec![byte; record_bytes];
    idempotent_batch(new_producer_id(), &[value.as_slice(); RECORDS as usize])
}

/// Damages a byte in the middle of a sealed segment.
fn damage(disk: &FaultyDisk) {
    damage_segment(disk, 2);
}

fn damage_segment(disk: &FaultyDisk, number: usize) {
    let segments = segments(disk);
    assert!(segments.len() > 5, "{segments:?}");
    disk.flip(&segments[number], 20_000, 0x40).unwrap();
}

/// Restarts a node with a damaged segment. After a clean stop, its start does not read the segment.
pub(crate) async fn restart_with_damage(cluster: &mut TestCluster, number: usize) {
    cluster.stop(number).await;
    damage(&cluster.disks[&number]);
    cluster.join(number).await;
    cluster.until_healthy().await;
}

/// The two nodes that do not lead.
fn followers(leader: usize) -> (usize, usize) {
    match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    }
}

fn quarantined(disk: &FaultyDisk) -> bool {
    disk.files().iter().any(|path| path.to_string_lossy().contains("0000000001.quarantined-"))
}

/// Reads a node's own replica, which thereby finds its damage.
async fn read_up_to_damage(cluster: &TestCluster, number: usize) {
    let mut log = cluster.member(number).log.clone();
    let piece = until(async || {
        let piece = log.consume(unforwarded(consume_from(0))).await;
        (piece.is_ok(), piece)
    })
    .await;
    let end = piece.unwrap().into_inner().next_offset;
    assert!((1..BATCHES * RECORDS).contains(&end), "the records before the damage are returned: {end}");
}

/// Waits until this many replicas have stopped because they are damaged, and are not being replaced.
async fn until_stopped(cluster: &TestCluster, asked: usize, count: u32) {
    let health = until(async || {
        let health = cluster.health(asked).await;
        (health.unopened_replicas == count, health)
    })
    .await;
    assert!(!health.healthy && health.damaged_replicas == 0, "{health:?}");
    assert!(health.problems.iter().any(|problem| problem.contains("the log is damaged")), "{health:?}");
}

/// Checks that there is no leader: two of three replicas are running, and the damaged one does not vote.
async fn assert_no_leader(cluster: &TestCluster, sound: usize) {
    let mut log = cluster.member(sound).log.clone();
    let tail = v1::GetTailRequest {
        topic: TOPIC.to_owned(),
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..Default::default()
    };
    let status = within(log.get_tail(unforwarded(tail))).await.expect_err("there is no leader");
    let error = from_status(&status);
    assert!([Reason::NoLeader, Reason::NotLeader].contains(&error.reason), "{error}");
}

/// Checks that all nodes have identical batches.
async fn assert_replicas_are_identical(cluster: &TestCluster, until: u64) {
    let first = cluster.stored(*cluster.members.keys().next().unwrap(), until).await;
    for number in cluster.members.keys() {
        let found = cluster.stored(*number, until).await;
        assert!(found == first, "node {number} has other batches");
    }
    assert_eq!(first.log_start_offset, 0);
}

/// The node `damaged` finds its damage while another node is down, so that it cannot be repaired yet.
async fn check_repair_after_crash(mut cluster: TestCluster, damaged: usize) {
    let other = (1..=3).find(|number| *number != damaged).unwrap();
    let sound = (1..=3).find(|number| ![damaged, other].contains(number)).unwrap();
    cluster.kill(other);
    cluster.kill(damaged);
    damage(&cluster.disks[&damaged]);
    cluster.join(damaged).await;
    until_stopped(&cluster, sound, 1).await;
    assert_no_leader(&cluster, sound).await;
    let mut log = cluster.member(damaged).log.clone();
    let status = within(log.produce(unforwarded(values(&["x"]))))
        .await
        .expect_err("a damaged replica accepts no records");
    let error = from_status(&status);
    assert!([Reason::NoLeader, Reason::NotLeader].contains(&error.reason), "{error}");

    cluster.join(other).await;
    cluster.produce(damaged, "meanwhile").await;
    until(async || (quarantined(&cluster.disks[&damaged]), cluster.health(sound).await)).await;
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, BATCHES * RECORDS + 1).await;
    assert_eq!(cluster.health(damaged).await.damaged_replicas, 0);
    assert!(!quarantined(&cluster.disks[&sound]) && !quarantined(&cluster.disks[&other]));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_follower_is_repaired_after_a_crash() {
    let (cluster, leader) = start_with_records().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    check_repair_after_crash(cluster, follower).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_leader_is_repaired_after_a_crash() {
    let (cluster, leader) = start_with_records().await;
    check_repair_after_crash(cluster, leader).await;
}

/// A client's read finds the damage.
async fn check_repair_after_read(mut cluster: TestCluster, damaged: usize, leads: bool) {
    restart_with_damage(&mut cluster, damaged).await;
    if leads {
        cluster.transfer(TOPIC, 0, damaged).await;
    }
    read_up_to_damage(&cluster, damaged).await;
    until(async || (quarantined(&cluster.disks[&damaged]), cluster.health(damaged).await)).await;
    cluster.until_healthy().await;
    let next = cluster.produce(damaged, "afterwards").await;
    assert_eq!(next, BATCHES * RECORDS);
    assert_replicas_are_identical(&cluster, next + 1).await;
    // A restart changes nothing.
    cluster.stop(damaged).await;
    cluster.join(damaged).await;
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, next + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_found_by_a_read_on_a_follower_is_repaired() {
    let (cluster, leader) = start_with_records().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    check_repair_after_read(cluster, follower, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_found_by_a_read_on_the_leader_is_repaired() {
    let (cluster, leader) = start_with_records().await;
    check_repair_after_read(cluster, leader, true).await;
}

/// The stream finds the damage of the leader, and the requests that of a follower.
#[tokio::test(flavor = "multi_thread")]
async fn read_that_finds_damage_continues_on_another_replica() {
    let (mut cluster, leader) = start_with_records().await;
    restart_with_damage(&mut cluster, leader).await;
    cluster.transfer(TOPIC, 0, leader).await;
    let mut log = cluster.member(leader).log.clone();
    let mut stream = within(log.consume_stream(stream_from(0))).await.unwrap().into_inner();
    let mut offsets = Vec::new();
    let mut read_until = async |end: u64| {
        while (offsets.len() as u64) < end {
            let message = within(stream.message()).await.unwrap().expect("the stream continues");
            offsets.extend(message.batch.unwrap_or_default().records.iter().map(|record| record.offset));
        }
        assert!(offsets.iter().copied().eq(0..end), "{offsets:?}");
    };
    read_until(BATCHES * RECORDS).await;
    until(async || (quarantined(&cluster.disks[&leader]), cluster.health(leader).await)).await;
    cluster.until_healthy().await;
    cluster.produce(leader, "afterwards").await;
    read_until(BATCHES * RECORDS + 1).await;

    let (follower, _) = followers(leader);
    restart_with_damage(&mut cluster, follower).await;
    // Fails after an error that is not temporary.
    cluster.values(follower, (BATCHES * RECORDS) as usize).await;
    until(async || (quarantined(&cluster.disks[&follower]), cluster.health(follower).await)).await;
}

/// It may have records that the running replica lacks. Apart from the damage, its log is complete.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_replica_that_its_group_needs_is_kept_and_votes_after_a_restart() {
    let (mut cluster, sound) = start_with_records().await;
    let (damaged, other) = followers(sound);
    restart_with_damage(&mut cluster, damaged).await;
    // The read needs no leader after this one.
    let mut log = cluster.member(damaged).log.clone();
    let _end = until(async || {
        let end = log.consume(unforwarded(consume_from(BATCHES * RECORDS - 1))).await;
        (end.is_ok(), end)
    })
    .await;
    cluster.stop(other).await;
    read_up_to_damage(&cluster, damaged).await;
    until_stopped(&cluster, sound, 1).await;
    assert_no_leader(&cluster, sound).await;
    cluster.stop(damaged).await;
    cluster.join(damaged).await;
    assert_eq!(cluster.produce(sound, "meanwhile").await, BATCHES * RECORDS);
    assert!(!quarantined(&cluster.disks[&damaged]));
}

/// The leader finds its own damage only when it copies its log to replace the other damaged replica.
#[tokio::test(flavor = "multi_thread")]
async fn third_replica_continues_on_request_if_the_leader_finds_damage_during_a_repair() {
    // If the sound replica became the leader first, it would repair the follower without a request.
    let cluster = TestCluster::start_with(3, |config| config.timing = STABLE_LEADERS).await;
    let (mut cluster, leader) = with_records(cluster).await;
    let (follower, sound) = followers(leader);
    restart_with_damage(&mut cluster, leader).await;
    cluster.transfer(TOPIC, 0, leader).await;
    cluster.kill(follower);
    damage_segment(&cluster.disks[&follower], 4);
    cluster.join(follower).await;
    recover(&cluster, sound).await;
    until(async || (quarantined(&cluster.disks[&follower]), cluster.health(follower).await)).await;
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, BATCHES * RECORDS).await;
    assert_eq!(cluster.produce(follower, "afterwards").await, BATCHES * RECORDS);
}

/// Damages two of three replicas in different places, and waits until they have stopped.
async fn damage_two(cluster: &mut TestCluster, replicas: (usize, usize)) {
    let (first, second) = replicas;
    cluster.kill(first);
    cluster.kill(second);
    for (damaged, segment) in [(first, 2), (second, 4)] {
        damage_segment(&cluster.disks[&damaged], segment);
        cluster.join(damaged).await;
    }
    until_stopped(cluster, first, 2).await;
}

/// The request to continue with the replica of a node alone.
fn recovery(cluster: &TestCluster, number: usize) -> v1::RecoverPartitionRequest {
    let to = Some(cluster.member(number).id());
    v1::RecoverPartitionRequest { topic: TOPIC.to_owned(), to, ..Default::default() }
}

async fn recover(cluster: &TestCluster, number: usize) {
    let mut admin = cluster.member(number).cluster.clone();
    // Fails while the controller changes the intended replicas.
    let led = until(async || {
        let led = admin.recover_partition(recovery(cluster, number)).await;
        (led.is_ok(), led)
    })
    .await;
    assert_eq!(led.unwrap().get_ref().leader, cluster.member(number).id());
}

/// The damaged replicas may have had records that the third one lacks, so an operator has to accept their loss.
#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_replicas_continues_after_the_others_are_damaged() {
    let (mut cluster, sound) = start_with_records().await;
    let (first, second) = followers(sound);
    damage_two(&mut cluster, (first, second)).await;
    assert_no_leader(&cluster, sound).await;
    let mut admin = cluster.member(first).cluster.clone();
    let refused = within(admin.recover_partition(recovery(&cluster, second))).await;
    let status = refused.expect_err("it is damaged");
    assert_eq!(from_status(&status).reason, Reason::ChangeRefused, "{status}");
    recover(&cluster, sound).await;
    cluster.until_healthy().await;
    assert_eq!(cluster.produce(first, "afterwards").await, BATCHES * RECORDS);
    assert_replicas_are_identical(&cluster, BATCHES * RECORDS + 1).await;
    assert!(quarantined(&cluster.disks[&first]) && quarantined(&cluster.disks[&second]));
    assert!(!quarantined(&cluster.disks[&sound]));
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_an_intact_replica_starts_again_on_request() {
    let (mut cluster, last) = start_with_records().await;
    let (first, second) = followers(last);
    damage_two(&mut cluster, (first, second)).await;
    cluster.kill(last);
    damage(&cluster.disks[&last]);
    cluster.join(last).await;
    let mut admin = cluster.member(first).cluster.clone();
    let mut request = v1::RecoverPartitionRequest { topic: TOPIC.to_owned(), ..Default::default() };
    let refused = within(admin.recover_partition(request.clone())).await;
    let status = refused.expect_err("all replicas are damaged");
    assert_eq!(from_status(&status).reason, Reason::ChangeRefused, "{status}");
    request.recreate = true;
    let _led = until(async || {
        let led = admin.recover_partition(request.clone()).await;
        (led.is_ok(), led)
    })
    .await;
    assert_eq!(cluster.produce(first, "new").await, 0);
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, 1).await;
    assert!(cluster.disks.values().all(quarantined), "their undamaged records are kept");
}

/// The leader does not know yet that it has lost the other replica.
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_has_just_lost_its_majority_continues_alone() {
    let cluster = TestCluster::start(3).await;
    cluster.create(2).await;
    cluster.produce(1, "before").await;
    cluster.until_healthy().await;
    let leader = cluster.leader().await;
    // The controller needs no election.
    cluster.transfer("", 0, leader).await;
    let replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
    let mut numbers = replicas.iter().filter_map(|id| cluster.number_of(*id));
    let follower = numbers.find(|number| *number != leader).unwrap();
    cluster.switchboard.isolate(leader, [follower]);
    recover(&cluster, leader).await;
    assert_eq!(cluster.produce(leader, "afterwards").await, 1);
}

async fn set_replication_factor(cluster: &TestCluster, factor: u32) {
    let mut admin = cluster.any().cluster.clone();
    let request = v1::AlterTopicRequest {
        name: TOPIC.to_owned(),
        replication_factor: Some(factor),
        ..Default::default()
    };
    within(admin.alter_topic(request)).await.unwrap();
}

/// Reduces the number of replicas. Returns the leader.
async fn keep_replicas(cluster: &TestCluster, count: u32) -> usize {
    set_replication_factor(cluster, count).await;
    let _partition = until(async || {
        let partition = cluster.describe(TOPIC).await.partitions.remove(0);
        (partition.replicas.len() == count as usize && partition.leaving.is_empty(), partition)
    })
    .await;
    cluster.leader().await
}

/// Waits until a damaged replica of two is replaced. The other one has all records, because both had to acknowledge
/// them.
async fn check_repair_of_two(cluster: &TestCluster, damaged: usize) {
    until(async || (quarantined(&cluster.disks[&damaged]), cluster.health(damaged).await)).await;
    cluster.until_healthy().await;
    assert_eq!(cluster.produce(damaged, "afterwards").await, BATCHES * RECORDS);
    let replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
    let numbers: Vec<usize> = replicas.iter().filter_map(|id| cluster.number_of(*id)).collect();
    let [first, second] = numbers[..] else { panic!("there are not two replicas: {replicas:?}") };
    let end = BATCHES * RECORDS + 1;
    assert!(cluster.stored(first, end).await == cluster.stored(second, end).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_replica_of_two_is_replaced_after_a_crash() {
    let (mut cluster, _) = start_with_records().await;
    let damaged = keep_replicas(&cluster, 2).await;
    cluster.kill(damaged);
    damage(&cluster.disks[&damaged]);
    cluster.join(damaged).await;
    check_repair_of_two(&cluster, damaged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_replica_of_two_is_replaced_after_a_read() {
    let (mut cluster, _) = start_with_records().await;
    let damaged = keep_replicas(&cluster, 2).await;
    restart_with_damage(&mut cluster, damaged).await;
    read_up_to_damage(&cluster, damaged).await;
    check_repair_of_two(&cluster, damaged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_continues_if_its_copy_finds_damage() {
    let (mut cluster, _) = start_with_records().await;
    let only = keep_replicas(&cluster, 1).await;
    restart_with_damage(&mut cluster, only).await;
    set_replication_factor(&cluster, 3).await;
    // After the restart, the copy finds the damage again.
    for offset in BATCHES * RECORDS..BATCHES * RECORDS + 2 {
        until(async || {
            let health = cluster.health(only).await;
            let names_it =
                |problem: &String| problem.contains(TOPIC) && problem.contains("has damaged records");
            (health.problems.iter().any(names_it), health)
        })
        .await;
        assert_eq!(cluster.produce(only, "afterwards").await, offset);
        let mut log = cluster.member(only).log.clone();
        let _read = until(async || {
            let read = log.consume(consume_from(offset)).await;
            (read.as_ref().is_ok_and(|read| read.get_ref().records.len() == 1), read)
        })
        .await;
        cluster.stop(only).await;
        cluster.join(only).await;
    }
    assert!(!quarantined(&cluster.disks[&only]));
}

/// The replica must not vote before it has the records again.
#[tokio::test(flavor = "multi_thread")]
async fn lost_replica_is_copied_again() {
    let (mut cluster, leader) = start_with_records().await;
    let lost = (1..=3).find(|number| *number != leader).unwrap();
    cluster.stop(lost).await;
    cluster.disks[&lost].remove_dir_all(&PathBuf::from("/data/partitions/0000000001")).unwrap();
    cluster.join(lost).await;
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, BATCHES * RECORDS).await;
    // The next leader needs its vote.
    cluster.kill_and_wait_for_leader(leader).await;
    assert_eq!(cluster.produce(lost, "later").await, BATCHES * RECORDS);
}

/// The leader cannot read the entries for a follower. This is an I/O error and no damage: its replica fails, and is
/// opened again.
#[tokio::test(flavor = "multi_thread")]
async fn failed_replica_is_opened_again() {
    let (mut cluster, leader) = start_with_records().await;
    // A consumer of another partition keeps a reference to the topic with all its replicas.
    let mut admin = cluster.any().cluster.clone();
    let more = v1::AlterTopicRequest { name: TOPIC.to_owned(), partitions: Some(2), ..Default::default() };
    within(admin.alter_topic(more)).await.unwrap();
    let read = Some(v1::ConsumeRequest { partition: 1, ..consume_from(0) });
    let other_partition = v1::ConsumeStreamRequest { read, heartbeat_interval: None };
    let _consumer = within(cluster.member(leader).log.clone().consume_stream(other_partition)).await.unwrap();
    let (away, other) = followers(leader);
    // The leader of the controller must not read metadata from the disk that fails.
    cluster.transfer("", 0, other).await;
    cluster.kill(away);
    // More than the cache holds, so that the leader must read from the disk.
    for number in 0..8 {
        cluster.produce_batch(leader, &filled(number, 250_000)).await;
    }
    let last = (BATCHES + 8) * RECORDS;
    cluster.stored(other, last).await;
    cluster.disks[&leader].fail_from(OpKind::Read, 0, ErrorKind::Other);
    cluster.join(away).await;
    let other_leads = async || {
        let leader_now = cluster.leader().await;
        (leader_now != leader, leader_now)
    };
    until(other_leads).await;
    cluster.produce(other, "without it").await;
    cluster.disks[&leader].heal();
    cluster.until_healthy().await;
    assert_replicas_are_identical(&cluster, last + 1).await;
    cluster.produce(leader, "with it").await;
    assert_replicas_are_identical(&cluster, last + 2).await;
    assert!(!quarantined(&cluster.disks[&leader]));
}

const METADATA: &str = "/data/partitions/0000000000";

/// A fault of a node's replica of the metadata.
#[derive(Clone, Copy)]
enum MetadataFault {
    Lost,
    Damaged,
}

impl MetadataFault {
    fn inject(self, disk: &FaultyDisk) {
        let is_log = |path: &PathBuf| {
            path.starts_with(METADATA) && path.extension().is_some_and(|extension| extension == "log")
        };
        match self {
            Self::Lost => disk.remove_dir_all(&PathBuf::from(METADATA)).unwrap(),
            Self::Damaged => {
                let segment = disk.files().into_iter().find(is_log).unwrap();
                disk.flip(&segment, 20, 0xff).unwrap();
            }
        }
    }
}

fn metadata_is_quarantined(disk: &FaultyDisk) -> bool {
    disk.files().iter().any(|path| path.to_string_lossy().contains("0000000000.quarantined-"))
}

/// The node restarts with its id and its replica of the topic, and becomes a voter of the controller again.
async fn check_copy_of_metadata(fault: MetadataFault, of_leader: bool) {
    let mut cluster = TestCluster::start(3).await;
    cluster.create(3).await;
    cluster.produce(1, "kept").await;
    cluster.stored(3, 1).await;
    cluster.transfer("", 0, if of_leader { 3 } else { 1 }).await;
    cluster.kill_and_wait_for_leader(3).await;
    fault.inject(&cluster.disks[&3]);
    cluster.join(3).await;
    assert_eq!(cluster.member(3).id(), 3);
    assert_eq!(metadata_is_quarantined(&cluster.disks[&3]), matches!(fault, MetadataFault::Damaged));
    assert!(!quarantined(&cluster.disks[&3]), "only the metadata is quarantined");
    cluster.until_healthy().await;
    assert_eq!(cluster.values(3, 1).await, ["kept"]);
    // Without its vote, the controller has no majority.
    cluster.kill_and_wait_for_leader(1).await;
    cluster.create_topic(v1::CreateTopicRequest { name: "later".to_owned(), ..Default::default() }).await;
    assert_eq!(cluster.produce(3, "more").await, 1);
    cluster.transfer("", 0, 3).await;
    cluster.join(1).await;
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_metadata_is_quarantined_and_copied_again() {
    check_copy_of_metadata(MetadataFault::Damaged, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_metadata_is_copied_again() {
    check_copy_of_metadata(MetadataFault::Lost, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_metadata_of_the_controller_leader_is_copied_again() {
    check_copy_of_metadata(MetadataFault::Damaged, true).await;
}

/// A node without metadata cannot vote for a while, so its metadata is only quarantined if the others have a majority.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_metadata_is_kept_until_another_node_leads() {
    let mut cluster = TestCluster::start(3).await;
    cluster.kill_all_but(2);
    MetadataFault::Damaged.inject(&cluster.disks[&3]);
    let settings = cluster.settings(3);
    let env = env_on(&cluster.disks[&3]);
    // The node must not start without a leader, so this takes the whole time.
    let started = timeout(Duration::from_secs(3), Node::start(env, settings)).await;
    assert!(started.is_err(), "there is no leader");
    assert!(!metadata_is_quarantined(&cluster.disks[&3]));
    cluster.gossip.fail(&TestCluster::name(3));
    cluster.join(1).await;
    cluster.join(3).await;
    assert!(metadata_is_quarantined(&cluster.disks[&3]));
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_copy_of_the_metadata_is_never_quarantined() {
    for count in [1, 2] {
        let mut cluster = TestCluster::start(count).await;
        cluster.create(1).await;
        cluster.kill(1);
        MetadataFault::Damaged.inject(&cluster.disks[&1]);
        let error = cluster.try_join(1).await.expect_err("no other node has the metadata");
        assert!(matches!(error, StartError::Cluster(ClusterError::MetadataDamaged(_))), "{error}");
        assert!(error.to_string().contains("restore the directory"), "{error}");
        assert!(!metadata_is_quarantined(&cluster.disks[&1]));
    }
}
