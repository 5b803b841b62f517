//! Runs the initial sync of replicas, in which they learn what was committed before they were opened, and keeps a node
//! unready after its start until then. After the loss of a disk, the node is unready until the lost replicas have been
//! replaced.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};
use varve_controller::{Metadata, Node};
use varve_replica::Partition;
use varve_types::{NodeId, PartitionId, replicas_wanted};

use crate::cluster::{ClusterView, next_change};
use crate::health::NodeHealth;
use crate::local_topics::{LocalTopics, Replica, ReplicaChanges};

/// Replicas that ask their leaders at the same time.
const CONCURRENT_MAX: usize = 16;

/// How often a waiting replica is checked: it may have failed, or have been opened, in the meantime.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a replica waits for a leader. Elections take less, and without a leader there is no initial sync.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

/// How long a node that has lost its disk waits while nothing is copied to it. Some replicas may not be replaced for a
/// long time, for example because another node is down.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// How long [`run_initial_syncs`] waits for one replica. It tries again after the next change.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets each replica learn from its leader what was committed before it was opened ([`Partition::wait_initial_sync`]).
/// Until then it serves no reads. If it only asked when it is first read, the leader could have failed by then. Never
/// returns.
pub(crate) async fn run_initial_syncs(topics: LocalTopics, mut changes: ReplicaChanges) {
    let mut published = topics.follow();
    loop {
        published.borrow_and_update();
        let replicas = topics.open_replicas().into_iter().map(|(_, replica)| replica);
        let led: Vec<Partition> = replicas.filter(|replica| replica.progress().leader.is_some()).collect();
        let sync = |replica: Partition| async move {
            drop(timeout(REPLICA_TIMEOUT, replica.wait_initial_sync()).await);
        };
        stream::iter(led).for_each_concurrent(CONCURRENT_MAX, sync).await;
        tokio::select! {
            () = changes.next() => {}
            () = next_change(&mut published) => {}
        }
    }
}

/// Waits until each replica that the node had at its start is open, and has everything that was committed by
/// then. Until then the node is not ready. A rolling upgrade waits for readiness before it stops the next node, which
/// could otherwise leave a partition without a majority.
///
/// If the node has lost its disk, this first waits until the lost replicas have been replaced. The next node could lose
/// its disk too, and with it the last copy of a record.
///
/// The node is marked as not ready by the call itself, not only when the future is first polled.
pub(crate) fn track_readiness(
    health: NodeHealth,
    view: ClusterView,
    topics: LocalTopics,
) -> impl Future<Output = ()> + Send + 'static {
    let all = topics.all();
    let replicas = all.values().flat_map(|topic| topic.replicas());
    let local = replicas.filter(|(_, _, replica)| !matches!(replica, Replica::Elsewhere));
    let ids: Vec<PartitionId> = local.map(|(_, id, _)| id).collect();
    let lost = lost_replicas(&view.state(), &view.identity.name);
    health.set_unready_replicas(lost.len() + ids.len());
    async move {
        if !lost.is_empty() {
            until_replaced(lost, &health, &view, &topics).await;
        }
        let mut left = ids.len();
        health.set_unready_replicas(left);
        let since = Instant::now();
        let waits = ids.into_iter().map(|id| until_ready(id, &view, &topics, since));
        let mut waits = stream::iter(waits).buffer_unordered(CONCURRENT_MAX);
        while waits.next().await.is_some() {
            left -= 1;
            health.set_unready_replicas(left);
        }
        let took_ms = since.elapsed().as_millis() as u64;
        tracing::debug!(took_ms, "all replicas have what was committed before the start");
    }
}

/// The partitions whose replica on the lost disk of a node has not been replaced. A node that has lost its disk joins
/// with a new id, and its former id is marked as lost. Partitions that have lost most of their replicas are omitted: an
/// operator has to decide about them, and until then, each restart of the node would wait for them.
fn lost_replicas(metadata: &Metadata, name: &str) -> BTreeSet<PartitionId> {
    let is_lost = |node: NodeId| metadata.node(node).is_none_or(Node::is_lost);
    let is_former =
        |node: NodeId| metadata.node(node).is_some_and(|node| node.is_lost() && node.name == name);
    let affected = metadata.placements().filter(|(_, placement)| {
        let left = placement.hosting().filter(|node| !is_lost(*node)).count();
        placement.hosting().any(is_former) && left * 2 >= placement.replicas.len()
    });
    affected.map(|(id, _)| id).collect()
}

/// Whether a partition has fewer replicas than it should, or its members are changing.
fn lacks_replica(metadata: &Metadata, id: PartitionId) -> bool {
    let Some(placement) = metadata.placement(id) else { return false };
    let topic = metadata.partition_name(id).and_then(|(name, _)| metadata.topic(name));
    let active = metadata.nodes().filter(|node| node.is_active()).count();
    let wanted = topic.map_or(0, |topic| replicas_wanted(topic.replication_factor, active));
    let is_present = |node: &&NodeId| metadata.node(**node).is_some_and(|node| !node.is_lost());
    !placement.is_settled() || placement.replicas.iter().filter(is_present).count() < wanted
}

/// Waits until these partitions have all their replicas again. Gives up if nothing is copied for [`COPY_PAUSE_MAX`].
async fn until_replaced(
    mut partitions: BTreeSet<PartitionId>,
    health: &NodeHealth,
    view: &ClusterView,
    topics: &LocalTopics,
) {
    tracing::warn!(
        partitions = partitions.len(),
        "this node has lost its disk: it is not ready until its former replicas have been replaced"
    );
    let mut progress = (partitions.len(), 0);
    let mut since = Instant::now();
    while !partitions.is_empty() {
        health.set_replacing(partitions.len());
        sleep(CHECK_INTERVAL).await;
        let state = view.state();
        partitions.retain(|id| lacks_replica(&state, *id));
        // A replica votes once it is copied. After that, new records must not count as progress.
        let copied = partitions.iter().filter_map(|id| match topics.partition(*id)?.replica() {
            Replica::Open(replica) if !replica.is_voter() => {
                let status = replica.status();
                Some(status.next_offset.get() + status.size_bytes)
            }
            _ => None,
        });
        let now = (partitions.len(), copied.sum::<u64>());
        if now != progress {
            (progress, since) = (now, Instant::now());
        } else if since.elapsed() >= COPY_PAUSE_MAX {
            tracing::warn!(
                partitions = partitions.len(),
                "replicas of the lost disk cannot be replaced at present: the node becomes ready without them"
            );
            return;
        }
    }
}

/// Returns once a replica has what was committed before it was opened. Also returns if waiting is pointless, because
/// the partition has no leader, was moved away, or the disk is full.
async fn until_ready(id: PartitionId, view: &ClusterView, topics: &LocalTopics, since: Instant) {
    let mut last_led = since;
    loop {
        let target = topics.partition(id);
        let leader = match target.as_ref().map(|target| target.replica()) {
            None | Some(Replica::Elsewhere) => return,
            Some(Replica::Open(partition)) => {
                if is_ready(partition, &mut last_led).await {
                    return;
                }
                partition.progress().leader
            }
            Some(Replica::Failed(_)) if view.metadata.is_disk_full() => return,
            // It will be opened again, or replaced by a new copy. Another replica has to lead in the meantime.
            Some(Replica::Failed(_)) => view.leader_hint(id).filter(|leader| *leader != view.this()),
        };
        if leader.is_some() {
            last_led = Instant::now();
        }
        if last_led.elapsed() >= LEADERLESS_MAX {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Whether a replica has what was committed before it was opened, or need not be waited for. False if it has failed.
///
/// This does not rely on [`run_initial_syncs`], which gives up after [`REPLICA_TIMEOUT`], and asks for a newer read
/// index the next time. A replica that stays further behind a busy leader would never become ready.
async fn is_ready(partition: &Partition, last_led: &mut Instant) -> bool {
    let mut initial_sync = pin!(partition.wait_initial_sync());
    loop {
        tokio::select! {
            biased;
            outcome = &mut initial_sync => return outcome.is_ok(),
            () = sleep(CHECK_INTERVAL) => {}
        }
        if partition.has_stopped() {
            return false;
        }
        if partition.progress().leader.is_some() {
            *last_led = Instant::now();
        }
        if partition.status().disk_full || last_led.elapsed() >= LEADERLESS_MAX {
            return true;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use varve_controller::{Command, LedPartition};
    use varve_types::Term;

    use super::*;
    use crate::test_cluster::{TestCluster, create_topic, register, until};

    /// The metadata of a cluster with a replica of one partition on each node.
    fn replicated(nodes: u32) -> (Metadata, PartitionId) {
        let mut metadata = Metadata::default();
        for number in 1..=nodes {
            metadata.apply(&register(&format!("node-{number}"))).unwrap();
        }
        metadata.apply(&create_topic("events", 1, nodes, Vec::new())).unwrap();
        let partition = metadata.topic("events").unwrap().partitions[0];
        (metadata, partition)
    }

    /// The node joins again without its disk.
    fn lose_disk(metadata: &mut Metadata, number: u64) {
        let mut join = register(&format!("node-{number}"));
        if let Command::RegisterNode { replaces, .. } = &mut join {
            *replaces = Some(NodeId::new(number));
        }
        metadata.apply(&join).unwrap();
    }

    #[test]
    fn node_does_not_wait_for_partitions_that_have_lost_most_replicas() {
        let (mut metadata, partition) = replicated(3);
        lose_disk(&mut metadata, 3);
        assert_eq!(lost_replicas(&metadata, "node-3"), BTreeSet::from([partition]));
        lose_disk(&mut metadata, 2);
        assert!(lost_replicas(&metadata, "node-3").is_empty());
    }

    #[test]
    fn pair_lacks_a_replica_until_it_is_copied_to_the_new_node() {
        let [first, new] = [1, 3].map(NodeId::new);
        let (mut metadata, partition) = replicated(2);
        lose_disk(&mut metadata, 2);
        assert_eq!(lost_replicas(&metadata, "node-2"), BTreeSet::from([partition]));
        assert!(lost_replicas(&metadata, "node-1").is_empty());

        let settle = |generation| {
            let led =
                LedPartition { partition, term: Term::new(1), settled: Some(generation), stalled: None };
            Command::Report { node: first, leading: vec![led], damaged: Vec::new() }
        };
        let recover =
            Command::RecoverPartition { partition, replica: first, non_voters: Vec::new(), generation: 0 };
        metadata.apply(&recover).unwrap();
        metadata.apply(&settle(1)).unwrap();
        assert!(lacks_replica(&metadata, partition), "the other replica continues alone");
        let replicas = vec![first, new];
        metadata.apply(&Command::PlaceReplicas { partition, replicas, generation: 1 }).unwrap();
        assert!(lacks_replica(&metadata, partition), "it is being copied");
        metadata.apply(&settle(2)).unwrap();
        assert!(!lacks_replica(&metadata, partition));
    }

    #[tokio::test]
    async fn initial_sync_of_replicas_ends_before_they_are_first_read() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        for broker in cluster.brokers.values() {
            let initial_sync = async || {
                let target = broker.topics.known("events")?.partition(0).ok()?;
                let Replica::Open(replica) = target.replica() else { return None };
                // The leader cannot answer within this single poll, so the replica must have asked it before.
                replica.wait_initial_sync().now_or_never()
            };
            until("the initial sync is complete", initial_sync).await.unwrap();
        }
    }
}
