//! Many groups on the same nodes: their heartbeats share frames, and each has its own leader.

use crate::cluster::{retry, until};
use crate::fixture::{batch, env_without_threads, produce, within};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use varve_env::disk::FaultyDisk;
use varve_env::{Env, SeededEntropy};
use varve_replica::{
    MemoryNetwork, Partition, PartitionSettings, PeerError, PeerNetwork, PeerRequest, PeerResponse, Peers,
    RaftSettings, RaftTiming,
};
use varve_storage::{Storage, StorageConfig};
use varve_types::{NodeId, PartitionId};

/// Few enough for a debug build on a busy machine, in which openraft verifies its state after each step.
const GROUPS: u64 = 45;
const NODES: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];
/// The kind of a heartbeat frame, and the position of the kind in a request. The count of heartbeats follows it.
const HEARTBEATS: u8 = 8;
const KIND_AT: usize = 16;
/// Number of heartbeats after which the frames are counted.
const HEARTBEATS_MIN: u64 = 500;

/// A network that counts heartbeats and their frames.
#[derive(Debug)]
struct Counting {
    network: Arc<dyn PeerNetwork>,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    frames: AtomicU64,
    heartbeats: AtomicU64,
}

impl PeerNetwork for Counting {
    fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let bytes: Bytes = request.encode(group).concat().into();
        if bytes[KIND_AT] == HEARTBEATS {
            let count = u32::from_le_bytes(bytes[KIND_AT + 1..KIND_AT + 5].try_into().unwrap());
            self.counts.frames.fetch_add(1, Ordering::Relaxed);
            self.counts.heartbeats.fetch_add(count.into(), Ordering::Relaxed);
        }
        self.network.call(to, group, request)
    }
}

/// A node with a replica of each group.
struct Node {
    env: Env,
    storage: Storage,
    peers: Peers,
    partitions: BTreeMap<PartitionId, Partition>,
}

struct Nodes {
    count: u64,
    network: MemoryNetwork,
    counts: Arc<Counts>,
    nodes: BTreeMap<NodeId, Node>,
}

impl Nodes {
    async fn start(count: u64, timing: RaftTiming) -> Self {
        let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(7)));
        let mut nodes = Self { count, network, counts: Arc::default(), nodes: BTreeMap::new() };
        for node in NODES {
            nodes.add(node);
        }
        // One group after the other, so that the first candidate finds the other voters running.
        for id in nodes.groups() {
            for node in nodes.nodes.values_mut() {
                let voters = BTreeSet::from(NODES);
                let first_leader = Some(preferred(id));
                let group = RaftSettings { timing, voters, first_leader, ..RaftSettings::default() };
                let env = &node.env;
                let storage = &node.storage;
                let peers = &node.peers;
                let settings = PartitionSettings::default();
                let joined = within(Partition::join(env, storage, id, peers, settings, &group)).await;
                node.partitions.insert(id, joined.unwrap());
            }
        }
        nodes
    }

    fn add(&mut self, number: NodeId) {
        let env = env_without_threads(&FaultyDisk::new(number.get()));
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let network = Counting { network: self.network.of(number), counts: Arc::clone(&self.counts) };
        let peers = Peers::new(number, Arc::new(network), Arc::clone(&env.clock));
        self.network.connect(&peers);
        self.nodes.insert(number, Node { env, storage, peers, partitions: BTreeMap::new() });
    }

    fn groups(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (1..=self.count).map(PartitionId::new)
    }

    /// The node that considers itself the leader of a group.
    fn leader(&self, id: PartitionId) -> Option<NodeId> {
        let leads = |node: &&NodeId| self.nodes[node].partitions[&id].progress().leader == Some(**node);
        self.nodes.keys().find(leads).copied()
    }

    /// Waits until every group has a leader.
    async fn led(&self) {
        until("all groups have a leader", || self.groups().all(|id| self.leader(id).is_some()).then_some(()))
            .await;
    }

    /// Appends to every group through its leader, with retries.
    async fn append_to_all(&self) {
        for id in self.groups() {
            retry("the leader has appended a batch", async || {
                let partition = &self.nodes[&self.leader(id)?].partitions[&id];
                // A replica that has just lost its leadership rejects the batch.
                within(partition.produce(produce(batch(&["v"])))).await.ok()
            })
            .await;
        }
    }
}

/// Each node is the preferred leader of a third of the groups.
fn preferred(id: PartitionId) -> NodeId {
    NODES[(id.get() % 3) as usize]
}

#[tokio::test(start_paused = true)]
async fn heartbeats_of_many_groups_share_frames() {
    // The election timeout is long, so heartbeats alone must keep the first leader.
    let nodes = Nodes::start(GROUPS, RaftTiming { heartbeat_ms: 500, election_ms: 30_000 }).await;
    nodes.led().await;
    for id in nodes.groups() {
        assert_eq!(nodes.leader(id), Some(preferred(id)), "{id}");
    }
    let counts = &nodes.counts;
    until("heartbeats are sent", || {
        (counts.heartbeats.load(Ordering::Relaxed) >= HEARTBEATS_MIN).then_some(())
    })
    .await;
    let frames = counts.frames.load(Ordering::Relaxed);
    let heartbeats = counts.heartbeats.load(Ordering::Relaxed);
    assert!(frames * 2 <= heartbeats, "{heartbeats} heartbeats in {frames} frames");
    // A linearizable read requires an answered round of heartbeats.
    for id in nodes.groups() {
        within(nodes.nodes[&preferred(id)].partitions[&id].wait_initial_sync()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn groups_of_a_failed_node_elect_new_leaders() {
    let mut nodes = Nodes::start(GROUPS, RaftTiming { heartbeat_ms: 100, election_ms: 1_000 }).await;
    nodes.led().await;
    nodes.append_to_all().await;
    let dead = NODES[0];
    nodes.network.disconnect(dead);
    let gone = nodes.nodes.remove(&dead).unwrap();
    nodes.led().await;
    nodes.append_to_all().await;
    for partition in gone.partitions.values() {
        within(partition.stop()).await;
    }
}
