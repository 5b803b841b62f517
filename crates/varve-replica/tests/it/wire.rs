//! Groups over sockets.

use crate::cluster::{retry, until};
use crate::command_log::{LONG, Sum};
use crate::fixture::{batch, produce, values, within};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::task::JoinHandle;
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::net::{Listener, Network, TcpNetwork};
use varve_env::{Env, ManualClock};
use varve_net::{OpenGate, PeerClient, PeerIdentity, PeerLane, serve_peer};
use varve_replica::{
    CommandLog, CommandLogSettings, Consistency, Partition, PartitionSettings, PeerError, PeerResponse,
    Peers, ProduceError, RaftSettings, RaftTiming, WireNetwork,
};
use varve_storage::{PartitionConfig, Retention, Storage, StorageConfig};
use varve_types::{NodeId, Offset, PartitionId};

const ID: PartitionId = PartitionId::new(3);
const COMMANDS: PartitionId = PartitionId::new(0);
const VOTERS: [u64; 3] = [1, 2, 3];

type Addresses = Arc<Mutex<BTreeMap<u64, SocketAddr>>>;

/// A node with its disk and its listener.
struct Host {
    number: u64,
    disk: FaultyDisk,
    env: Env,
    storage: Storage,
    peers: Peers,
    addresses: Addresses,
    serving: JoinHandle<()>,
}

impl Drop for Host {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Host {
    async fn start(number: u64, disk: FaultyDisk, addresses: &Addresses) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000));
        let env = Env { disk: Arc::new(disk.clone()), clock, ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let known = Arc::clone(addresses);
        let lookup = Arc::new(move |node| Some(known.lock().unwrap().get(&node)?.to_string()));
        let network = Arc::clone(&env.network);
        let entropy = Arc::clone(&env.entropy);
        let client = PeerClient::new(network, entropy, identity(number), lookup);
        let wire = Arc::new(WireNetwork::new(client, &env.telemetry));
        let peers = Peers::new(NodeId::new(number), wire, Arc::clone(&env.clock));
        let serving = tokio::spawn(std::future::pending());
        let addresses = Arc::clone(addresses);
        let mut host = Self { number, disk, env, storage, peers, addresses, serving };
        host.listen().await;
        host
    }

    /// Listens at a new address. All existing connections are lost.
    async fn listen(&mut self) {
        let listener = TcpNetwork.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        self.addresses.lock().unwrap().insert(self.number, listener.local_addr().unwrap());
        self.serving.abort();
        self.serving = tokio::spawn(serve(listener, identity(self.number), self.peers.clone()));
    }

    fn group(&self, voters: &[u64]) -> RaftSettings {
        // Sockets need real time, in which a busy machine must not cause an election.
        let timing = RaftTiming { heartbeat_ms: 50, election_ms: 20_000 };
        let voters = voters.iter().copied().map(NodeId::new).collect();
        RaftSettings { timing, voters, first_leader: Some(NodeId::new(1)), ..RaftSettings::default() }
    }

    async fn partition(&self, voters: &[u64]) -> Partition {
        let log = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
        let settings = PartitionSettings { log, retention: Retention::default() };
        let group = self.group(voters);
        let joined = Partition::join(&self.env, &self.storage, ID, &self.peers, settings, &group);
        within(joined).await.unwrap()
    }

    async fn commands(&self, voters: &[u64]) -> CommandLog<Sum> {
        let log = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
        let settings = CommandLogSettings { log, snapshot_entries: 4, snapshot_bytes: 1 << 20 };
        let env = &self.env;
        let storage = &self.storage;
        let group = self.group(voters);
        let joined = CommandLog::join(env, storage, COMMANDS, &self.peers, &group, Sum::default(), settings);
        within(joined).await.unwrap()
    }
}

fn identity(node: u64) -> PeerIdentity {
    PeerIdentity { cluster: [1; 16], node }
}

async fn serve(listener: Box<dyn Listener>, this: PeerIdentity, peers: Peers) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let peers = peers.clone();
        connections.spawn(async move { serve_peer(stream, this, &peers, &OpenGate).await });
    }
}

/// A node with a replica of the partition.
struct Node {
    partition: Partition,
    host: Host,
}

async fn start(number: u64, voters: &[u64], addresses: &Addresses) -> Node {
    restart(number, FaultyDisk::new(number), voters, addresses).await
}

async fn restart(number: u64, disk: FaultyDisk, voters: &[u64], addresses: &Addresses) -> Node {
    let host = Host::start(number, disk, addresses).await;
    Node { partition: host.partition(voters).await, host }
}

async fn three(addresses: &Addresses) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in VOTERS {
        nodes.push(start(number, &VOTERS, addresses).await);
    }
    nodes
}

async fn append(nodes: &[Node], value: &str) -> Offset {
    retry("a leader has appended the batch", async || {
        for node in nodes {
            match within(node.partition.produce(produce(batch(&[value])))).await {
                Ok(produced) => return Some(produced.first_offset.unwrap()),
                Err(ProduceError::NotLeader { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        None
    })
    .await
}

/// The position of the leader, once all nodes know it.
async fn leader(nodes: &[Node]) -> usize {
    let leads = |leader: &Node| {
        let number = NodeId::new(leader.host.number);
        nodes.iter().all(|node| node.partition.progress().leader == Some(number))
    };
    until("a leader is known", || nodes.iter().position(leads)).await
}

fn names(count: u64) -> Vec<String> {
    (0..count).map(|n| n.to_string()).collect()
}

#[tokio::test]
async fn three_nodes_replicate_over_sockets() {
    let addresses = Addresses::default();
    let nodes = three(&addresses).await;
    let expected = names(50);
    for (n, value) in expected.iter().enumerate() {
        assert_eq!(within(append(&nodes, value)).await, Offset::new(n as u64));
    }
    for node in &nodes {
        let seen = within(node.partition.barrier(Consistency::Linearizable)).await.unwrap();
        assert_eq!(seen, Offset::new(50), "followers get the read index from the leader");
        assert_eq!(values(&node.partition, 0).await, expected);
    }
    // A batch that is larger than one read.
    let large = "x".repeat(1_000_000);
    within(append(&nodes, &large)).await;
    for node in &nodes {
        within(node.partition.follow().wait_for_high_watermark(Offset::new(51))).await.unwrap();
        assert_eq!(values(&node.partition, 50).await, [large.as_str()]);
    }
}

#[tokio::test]
async fn a_malformed_request_is_rejected() {
    let addresses = Addresses::default();
    let host = Host::start(1, FaultyDisk::new(1), &addresses).await;
    let lookup = Arc::new(move |node| Some(addresses.lock().unwrap().get(&node)?.to_string()));
    let network = Arc::clone(&host.env.network);
    let entropy = Arc::clone(&host.env.entropy);
    let client = PeerClient::new(network, entropy, identity(2), lookup);
    // It ends after the group.
    let request = Bytes::copy_from_slice(&ID.get().to_le_bytes());
    let response = within(client.call(1, PeerLane::Data, request.into())).await.unwrap();
    let error = PeerResponse::decode(NodeId::new(1), response).unwrap_err();
    assert_eq!(error, PeerError::Rejected { partition: ID, reason: "the request is malformed".to_owned() });
}

#[tokio::test]
async fn a_restart_continues_at_the_saved_position() {
    let addresses = Addresses::default();
    let mut nodes = three(&addresses).await;
    let expected = names(60);
    for value in &expected[..30] {
        within(append(&nodes, value)).await;
    }
    let stopped = nodes.remove(2);
    within(stopped.partition.follow().wait_for_high_watermark(Offset::new(30))).await.unwrap();
    within(stopped.partition.stop()).await;
    let disk = stopped.host.disk.crash(CrashMode::ProcessOnly);
    drop(stopped);
    for value in &expected[30..] {
        within(append(&nodes, value)).await;
    }
    let node = restart(3, disk, &VOTERS, &addresses).await;
    assert!(node.partition.progress().high_watermark >= Offset::new(30), "the applied position was saved");
    within(node.partition.follow().wait_for_high_watermark(Offset::new(60))).await.unwrap();
    assert_eq!(values(&node.partition, 0).await, expected);
}

#[tokio::test]
async fn leadership_is_transferred_over_sockets() {
    let addresses = Addresses::default();
    let nodes = three(&addresses).await;
    within(append(&nodes, "0")).await;
    for _ in 0..3 {
        let old = leader(&nodes).await;
        let new = (old + 1) % 3;
        let number = NodeId::new(nodes[new].host.number);
        // It becomes eligible once it has answered this leader.
        let transfer = async || within(nodes[old].partition.transfer_leadership(number)).await.ok();
        retry("the transfer is accepted", transfer).await;
        until("the new node leads", || {
            (nodes[new].partition.progress().leader == Some(number)).then_some(())
        })
        .await;
    }
    within(append(&nodes, "1")).await;
}

#[tokio::test]
async fn connections_follow_a_node_to_its_new_address() {
    let addresses = Addresses::default();
    let mut nodes = three(&addresses).await;
    let mut expected = Vec::new();
    for round in 0..6 {
        let value = round.to_string();
        within(append(&nodes, &value)).await;
        expected.push(value);
        nodes[round % 3].host.listen().await;
    }
    for node in &nodes {
        within(node.partition.follow().wait_for_high_watermark(Offset::new(6))).await.unwrap();
        assert_eq!(values(&node.partition, 0).await, expected);
    }
}

#[tokio::test]
async fn commands_and_snapshots_work_over_sockets() {
    let addresses = Addresses::default();
    let mut hosts = Vec::new();
    for number in VOTERS {
        hosts.push(Host::start(number, FaultyDisk::new(number), &addresses).await);
    }
    let mut logs = Vec::new();
    for host in &hosts {
        logs.push(host.commands(&VOTERS).await);
    }
    let mut sum = 0;
    for n in 0..40 {
        sum += LONG;
        let log = &logs[n % 3];
        assert_eq!(within(log.propose(LONG)).await.unwrap(), Ok(sum));
        assert_eq!(log.state().0, sum);
    }
    let leader = until("a leader is known", || logs[0].progress().leader).await;
    let leading = logs[leader.get() as usize - 1].partition();
    let host = Host::start(4, FaultyDisk::new(4), &addresses).await;
    let log = host.commands(&VOTERS).await;
    within(leading.add_learner(NodeId::new(4))).await.unwrap();
    within(log.barrier_with_retries()).await.unwrap();
    assert_eq!(log.state().0, sum);
    assert_eq!(within(log.propose(2)).await.unwrap(), Ok(sum + 2));
}
