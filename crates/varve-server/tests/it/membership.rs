//! Clusters that grow and shrink, and topics that change while a node is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use varve_api::status::from_status;

use varve_api::v1;
use varve_env::disk::FaultyDisk;
use varve_gossip::{MemberStatus, Membership, Tags};
use varve_replica::RaftTiming;
use varve_types::Reason;

use varve_server::{Node, NodeConfig};

use crate::support::{TOPIC, env_on, record, within};
use crate::test_cluster::{POLL_INTERVAL, TestCluster, until};

fn topic(name: &str, partitions: u32) -> v1::CreateTopicRequest {
    v1::CreateTopicRequest { name: name.to_owned(), partitions, replication_factor: 3, ..Default::default() }
}

async fn delete(cluster: &TestCluster, name: &str) {
    let mut client = cluster.any().cluster.clone();
    within(client.delete_topic(v1::DeleteTopicRequest { name: name.to_owned() })).await.unwrap();
}

/// The names of the partition directories on a disk.
fn directories(disk: &FaultyDisk) -> Vec<String> {
    let paths = disk.files();
    let parts = paths.iter().filter_map(|path| path.strip_prefix("/data/partitions").ok());
    let mut names: Vec<String> =
        parts.filter_map(|path| Some(path.iter().next()?.to_str()?.to_owned())).collect();
    names.dedup();
    names
}

fn request(topic: &str, partition: u32, value: &str) -> v1::ProduceRequest {
    let topic = topic.to_owned();
    let records = vec![record(value)];
    v1::ProduceRequest { topic, partition: Some(partition), records, ..Default::default() }
}

/// Appends one record at an offset, exactly once even if an election makes the outcome of an attempt unknown.
async fn append_once(cluster: &TestCluster, request: v1::ProduceRequest, offset: u64) {
    let request = v1::ProduceRequest { expected_offset: Some(offset), ..request };
    until(async || {
        let mut log = cluster.member(1).log.clone();
        let answer = log.produce(request.clone()).await;
        let is_there = match &answer {
            Ok(answer) => answer.get_ref().first_offset == Some(offset),
            Err(status) => from_status(status).reason == Reason::ExpectedOffsetMismatch,
        };
        (is_there, answer)
    })
    .await
    .ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_applies_topic_changes_that_it_missed() {
    let mut cluster = TestCluster::start(3).await;
    cluster.create_topic(topic(TOPIC, 1)).await;
    cluster.create_topic(topic("doomed", 2)).await;
    cluster.create_topic(topic("again", 1)).await;
    for name in [TOPIC, "doomed", "again"] {
        cluster.produce_request(1, request(name, 0, "old")).await;
    }
    cluster.until_healthy().await;
    cluster.transfer("", 0, 1).await;
    cluster.kill_and_wait_for_leader(3).await;

    delete(&cluster, "doomed").await;
    delete(&cluster, "again").await;
    let mut client = cluster.any().cluster.clone();
    let more = v1::AlterTopicRequest { name: TOPIC.to_owned(), partitions: Some(3), ..Default::default() };
    within(client.alter_topic(more)).await.unwrap();
    cluster.create_topic(topic("again", 2)).await;
    cluster.create_topic(topic("fresh", 1)).await;
    let wanted =
        [(TOPIC, 0, 1), (TOPIC, 1, 0), (TOPIC, 2, 0), ("again", 0, 0), ("again", 1, 0), ("fresh", 0, 0)];
    for (name, partition, first) in wanted {
        append_once(&cluster, request(name, partition, "new"), first).await;
    }

    cluster.join(3).await;
    cluster.until_healthy().await;
    // Its own replicas have all records.
    for (name, partition, first) in wanted {
        let tail = until(async || {
            let mut log = cluster.member(3).log.clone();
            let request = v1::GetTailRequest { topic: name.to_owned(), partition, ..Default::default() };
            let tail = log.get_tail(crate::test_cluster::unforwarded(request)).await;
            (tail.as_ref().is_ok_and(|tail| tail.get_ref().high_watermark > first), tail)
        });
        assert_eq!(tail.await.unwrap().into_inner().high_watermark, first + 1, "{name} {partition}");
    }
    // Every node has the same partitions, and no files of deleted ones.
    let [sound, _] = until(async || {
        let [sound, found] = [1, 3].map(|number| directories(&cluster.disks[&number]));
        (found == sound && sound.len() == 1 + wanted.len(), [sound, found])
    })
    .await;
    let mut client = cluster.member(3).cluster.clone();
    let listed = within(client.list_topics(v1::ListTopicsRequest::default())).await.unwrap().into_inner();
    let names: Vec<String> = listed.topics.into_iter().map(|topic| topic.name).collect();
    assert_eq!(names, ["again", TOPIC, "fresh"]);
    // Another restart changes nothing.
    cluster.stop(3).await;
    cluster.join(3).await;
    cluster.until_healthy().await;
    assert_eq!(directories(&cluster.disks[&3]), sound);
}

/// A task that produces in the background.
struct Producing {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<BTreeMap<u64, String>>,
}

impl Producing {
    /// Begins to produce to partition 0 of [`TOPIC`], one record after the other, with the retries that are safe.
    fn begin(cluster: &TestCluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let mut log = cluster.member(1).log.clone();
        let task = tokio::spawn(async move {
            let mut acknowledged = BTreeMap::new();
            let mut number = 0;
            while !stopped.load(Ordering::Relaxed) {
                let value = format!("value {number}");
                match within(log.produce(request(TOPIC, 0, &value))).await {
                    Ok(answer) => {
                        let offset = answer.into_inner().first_offset.unwrap();
                        assert_eq!(acknowledged.insert(offset, value), None, "{offset} twice");
                        number += 1;
                    }
                    Err(status) => {
                        let error = from_status(&status);
                        assert!(error.retryable(true), "{error}");
                        // Use a new value, because this one may have been appended.
                        number += 1;
                    }
                }
                // A steady load, not a wait.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            acknowledged
        });
        Self { stop, task }
    }

    async fn end(self) -> BTreeMap<u64, String> {
        self.stop.store(true, Ordering::Relaxed);
        within(self.task).await.unwrap()
    }
}

/// Waits until the numbers of partitions of [`TOPIC`] that the nodes lead differ by at most one.
async fn until_leaders_are_balanced(cluster: &TestCluster) {
    until(async || {
        let mut led: BTreeMap<u64, usize> = cluster.members.values().map(|member| (member.id(), 0)).collect();
        for partition in cluster.describe(TOPIC).await.partitions {
            if let Some(leader) = partition.leader {
                *led.entry(leader).or_default() += 1;
            }
        }
        let most = led.values().max().unwrap();
        let least = led.values().min().unwrap();
        (most - least <= 1 && led.values().sum::<usize>() == 6, led)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_grows_and_shrinks_without_losing_records() {
    let mut cluster = TestCluster::start(1).await;
    cluster.create_topic(topic(TOPIC, 6)).await;
    let producing = Producing::begin(&cluster);
    // The number of voters is always odd, except during a joint change.
    let watched = cluster.member(1).cluster.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let watching = tokio::spawn(async move {
        let mut seen = Vec::new();
        while !stopped.load(Ordering::Relaxed) {
            let servers =
                watched.clone().get_servers(v1::GetServersRequest {}).await.unwrap().into_inner().servers;
            let voters = servers.iter().filter(|server| server.controller_voter).count();
            if seen.last() != Some(&voters) {
                seen.push(voters);
            }
            // Samples the voters for as long as the test runs.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        seen
    });
    for count in [2, 3] {
        cluster.join(count).await;
        cluster.until_healthy().await;
    }
    until_leaders_are_balanced(&cluster).await;
    for count in [4, 5] {
        cluster.join(count).await;
        cluster.until_healthy().await;
    }
    until_leaders_are_balanced(&cluster).await;
    for number in [5, 4] {
        let id = cluster.member(number).id();
        let failed = cluster.member(number).node.failed();
        let mut client = cluster.member(1).cluster.clone();
        within(client.decommission_server(v1::DecommissionServerRequest { id, cancel: false }))
            .await
            .unwrap();
        within(failed).await;
        cluster.kill(number);
        cluster.until_healthy().await;
    }
    until_leaders_are_balanced(&cluster).await;
    stop.store(true, Ordering::Relaxed);
    let seen = watching.await.unwrap();
    // During a joint change, the voters of both configurations are reported.
    let resting: Vec<usize> = seen.into_iter().filter(|voters| voters % 2 == 1).collect();
    assert!(resting.starts_with(&[1, 3]) && resting.contains(&5) && resting.ends_with(&[3]), "{resting:?}");

    let acknowledged = producing.end().await;
    assert!(!acknowledged.is_empty());
    for number in 1..=3 {
        let count = *acknowledged.keys().next_back().unwrap() as usize + 1;
        let values = cluster.values(number, count).await;
        for (offset, value) in &acknowledged {
            assert_eq!(values[*offset as usize], *value, "node {number}, offset {offset}");
        }
    }

    // Leadership can be transferred to each node.
    for number in [1, 2, 3] {
        cluster.transfer(TOPIC, 0, number).await;
        // The answer comes from another node, which may be a little behind.
        until(async || {
            let leader = cluster.leader().await;
            (leader == number, leader)
        })
        .await;
        cluster.transfer("", 0, number).await;
        let id = cluster.member(number).id();
        until(async || {
            let servers = cluster.servers().await;
            (servers.iter().any(|server| server.is_leader && server.id == id), servers)
        })
        .await;
    }
}

/// Changes the number of replicas of [`TOPIC`], and waits until its partition has them.
async fn replicate(cluster: &TestCluster, count: u32) {
    let replication_factor = Some(count);
    let request = v1::AlterTopicRequest { name: TOPIC.to_owned(), replication_factor, ..Default::default() };
    within(cluster.any().cluster.clone().alter_topic(request)).await.unwrap();
    until(async || {
        let partition = cluster.describe(TOPIC).await.partitions.remove(0);
        (partition.replicas.len() == count as usize && partition.leaving.is_empty(), partition)
    })
    .await;
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_gets_more_replicas_and_then_fewer() {
    let mut cluster = TestCluster::start(3).await;
    cluster.create(1).await;
    cluster.produce(1, "a").await;
    cluster.produce(1, "b").await;
    let first = cluster.leader().await;
    replicate(&cluster, 3).await;
    cluster.kill_and_wait_for_leader(first).await;
    for number in cluster.members.keys() {
        assert_eq!(cluster.values(*number, 2).await, ["a", "b"], "node {number}");
    }

    cluster.join(first).await;
    cluster.until_healthy().await;
    replicate(&cluster, 1).await;
    // The partition needs no other node.
    let last = cluster.leader().await;
    cluster.kill_all_but(last);
    assert_eq!(cluster.produce(last, "c").await, 2);
    assert_eq!(cluster.values(last, 3).await, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_moves_without_an_election_timeout() {
    // An election timeout would take longer than the test may.
    let patient = |config: &mut NodeConfig| {
        config.timing = RaftTiming { heartbeat_ms: 200, election_ms: 600_000 };
    };
    let cluster = TestCluster::start_with(3, patient).await;
    cluster.create_topic(v1::CreateTopicRequest { replication_factor: 1, ..topic(TOPIC, 3) }).await;
    // Node 1 leads the controller.
    let elsewhere = |partition: &v1::Partition| !partition.replicas.contains(&cluster.member(1).id());
    let moved = cluster.describe(TOPIC).await.partitions.into_iter().find(elsewhere).unwrap();
    let number = moved.partition;
    let id = moved.replicas[0];
    assert_eq!(cluster.produce_request(1, request(TOPIC, number, "before")).await, 0);
    let mut client = cluster.member(1).cluster.clone();
    within(client.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    until(async || {
        let partition = cluster.describe(TOPIC).await.partitions.swap_remove(number as usize);
        (partition.leader.is_some_and(|leader| leader != id), partition)
    })
    .await;
    assert_eq!(cluster.produce_request(1, request(TOPIC, number, "after")).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_node_does_not_block_others_from_joining() {
    let mut cluster = TestCluster::start(1).await;
    cluster.create_topic(topic(TOPIC, 1)).await;
    cluster.produce(1, "kept").await;
    let nowhere = "127.0.0.1:1".to_owned();
    let settings = NodeConfig { advertise_addr: Some(nowhere.clone()), ..cluster.settings(2) };
    let unreached = tokio::spawn(Node::start(env_on(&FaultyDisk::new(2)), settings));
    until(async || {
        let servers = cluster.servers().await;
        (servers.len() == 2, servers)
    })
    .await;
    cluster.join(3).await;
    cluster.join(4).await;
    let sound: Vec<u64> = [1, 3, 4].map(|number| cluster.member(number).id()).into();
    until(async || {
        let servers = cluster.servers().await;
        let voters: Vec<u64> =
            servers.iter().filter(|server| server.controller_voter).map(|server| server.id).collect();
        (voters == sound, servers)
    })
    .await;
    until(async || {
        let partition = cluster.describe(TOPIC).await.partitions[0].clone();
        let mut replicas = partition.replicas.clone();
        replicas.sort_unstable();
        (replicas == sound && partition.leaving.is_empty(), partition)
    })
    .await;
    until(async || {
        let health = cluster.health(3).await;
        let names_it = |problem: &String| problem.contains("node-2") && problem.contains(&nowhere);
        (health.problems.iter().any(names_it), health)
    })
    .await;
    cluster.kill_and_wait_for_leader(1).await;
    cluster.produce(3, "new").await;
    assert_eq!(cluster.values(4, 2).await, ["kept", "new"]);
    unreached.abort();
}

/// The other nodes then neither wait for a failure detection nor treat it as lost.
#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_announces_it_by_gossip() {
    let mut cluster = TestCluster::start(2).await;
    let observer = cluster.gossip.join("observer", "127.0.0.1:999".parse().unwrap(), Tags::new());
    cluster.stop(2).await;
    let members = observer.members();
    let stopped = members.iter().find(|member| member.name == TestCluster::name(2));
    assert_eq!(stopped.map(|member| member.status), Some(MemberStatus::Stopped));
    cluster.join(2).await;
    cluster.until_healthy().await;
}
