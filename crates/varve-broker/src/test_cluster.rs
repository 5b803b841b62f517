//! Brokers of one process that replicate to each other. They cannot forward requests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use varve_authz::{Authorizer, Model, Policy};
use varve_controller::{Command, FeatureLevel, TopicSettings};
use varve_env::disk::FaultyDisk;
use varve_env::net::BoxStream;
use varve_env::store::MemoryStores;
use varve_env::telemetry::Telemetry;
use varve_env::{Env, SeededEntropy};
use varve_net::{OpenGate, PeerClient, PeerHandler, PeerIdentity, PeerNetwork, serve_peer};
use varve_replica::{
    Acks, CommandLog, CommandLogSettings, CompactionLimits, MemoryNetwork, Partition, Peers, Produce,
    RaftSettings, RaftTiming,
};
use varve_storage::{Storage, StorageConfig};
use varve_types::{
    ApiError, BatchBuilder, Compression, Limits, NodeId, PartitionId, Reason, Timestamp, TopicName,
};

use crate::access::AccessControl;
use crate::cluster::{
    AddressBook, ClusterClient, ClusterInfo, ClusterView, GossipMembers, JoinedCluster, KnownPeer,
    MetadataState, NodeIdentity, NodeRegistration,
};
use crate::forward::Forwarder;
use crate::local_topics::{Replica, TopicDefaults, TopicPartition};
use crate::replicas::ReplicaStore;
use crate::topics::NewTopic;
use crate::{Broker, BrokerConfig, NodeHealth, Principal, RequestContext, Shutdown, StoreTiming};

const DEADLINE: Duration = Duration::from_secs(60);

/// How long a test waits before it looks again.
const LOOK: Duration = Duration::from_millis(10);

/// The address of all nodes. Nothing listens there.
pub(crate) const NO_ADDR: &str = "127.0.0.1:1";

/// The id of a cluster, unless a test chooses another one.
pub(crate) const CLUSTER_ID: &str = "c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1";

pub(crate) struct TestCluster {
    pub(crate) brokers: BTreeMap<NodeId, Arc<Broker>>,
    /// The disks of the nodes.
    pub(crate) disks: BTreeMap<NodeId, FaultyDisk>,
    /// The data directories of the nodes.
    pub(crate) storages: BTreeMap<NodeId, Storage>,
    /// The network of the Raft groups.
    pub(crate) network: MemoryNetwork,
    pub(crate) client: Arc<TestClient>,
    /// The object stores of all nodes.
    pub(crate) stores: MemoryStores,
    _tasks: JoinSet<()>,
}

/// Only the nodes of [`TestClient::set_info`] and [`TestClient::set_error`] answer. No node can join, because another one
/// has its name.
#[derive(Debug, Default)]
pub(crate) struct TestClient(Mutex<BTreeMap<String, Result<ClusterInfo, ApiError>>>);

impl TestClient {
    /// Sets the answer of the node at an address.
    pub(crate) fn set_info(&self, addr: &str, info: ClusterInfo) {
        self.0.lock().unwrap().insert(addr.to_owned(), Ok(info));
    }

    /// Lets the node at an address answer with an error.
    pub(crate) fn set_error(&self, addr: &str, reason: Reason) {
        self.0.lock().unwrap().insert(addr.to_owned(), Err(ApiError::new(reason, "refused")));
    }
}

impl ClusterClient for TestClient {
    fn cluster_info(&self, addr: &str) -> BoxFuture<'_, Result<ClusterInfo, ApiError>> {
        let answer = self.0.lock().unwrap().get(addr).cloned();
        let unreachable = || Err(ApiError::new(Reason::Unreachable, "no server answers"));
        std::future::ready(answer.unwrap_or_else(unreachable)).boxed()
    }

    fn join(&self, _addr: &str, _node: &NodeRegistration) -> BoxFuture<'_, Result<JoinedCluster, ApiError>> {
        std::future::ready(Err(ApiError::new(Reason::NodeNameTaken, "another node has the name"))).boxed()
    }
}

pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("it takes too long")
}

/// Waits until `look` finds something.
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "never came about: {what}");
        sleep(LOOK).await;
    }
}

pub(crate) fn anyone() -> RequestContext {
    RequestContext { principal: Principal::Anonymous, may_forward: true, trace: None }
}

/// A caller with a certificate and this policy.
pub(crate) fn subject(name: &str, policy: &str) -> RequestContext {
    let policy = Policy::parse(Model::default(), "policy.csv", policy).unwrap();
    let access = AccessControl::new(Authorizer::new(policy), &Telemetry::off());
    let principal = Arc::new(access).principal(&name.into(), ([127, 0, 0, 1], 1).into());
    RequestContext { principal, ..anyone() }
}

/// A compressed batch with one record, which may exceed the limits of records.
pub(crate) fn produce(value: &[u8], acks: Acks) -> Produce {
    let limits = Limits { record_bytes_max: usize::MAX, ratio_max: usize::MAX, ..Limits::default() };
    let mut builder = BatchBuilder::with_limits(Compression::Zstd, limits);
    builder.push(Timestamp::new(0), None, Some(value), &[]).unwrap();
    let batch = builder.build().unwrap();
    Produce {
        batch,
        expected_offset: None,
        acks,
        accept_unknown_producer: false,
        transaction: None,
        trace: None,
    }
}

/// The command that adds a node to the metadata.
pub(crate) fn register(name: &str) -> Command {
    Command::RegisterNode {
        name: name.to_owned(),
        rpc_addr: NO_ADDR.to_owned(),
        gossip_addr: NO_ADDR.to_owned(),
        rack: String::new(),
        feature_level: FeatureLevel::SUPPORTED,
        replaces: None,
    }
}

/// The command that starts the maintenance of a node, or ends it after 0 ms.
pub(crate) fn maintain(node: NodeId, duration_ms: u64) -> Command {
    Command::MaintainNode { node, started_ms: Timestamp::default(), duration_ms }
}

/// The command that creates a topic with the default settings.
pub(crate) fn create_topic(
    name: &str,
    partitions: u32,
    replication_factor: u32,
    alive: Vec<NodeId>,
) -> Command {
    Command::CreateTopic {
        topic: name.to_owned(),
        partitions,
        replication_factor,
        created_ms: Timestamp::default(),
        settings: TopicSettings::default(),
        alive,
    }
}

/// A forwarder of the node `this`, whose connections use this network.
pub(crate) fn forwarder_over(this: NodeId, network: impl PeerNetwork) -> Forwarder {
    let addresses = Arc::new(|_| Some(NO_ADDR.to_owned()));
    let entropy = Arc::new(SeededEntropy::new(1));
    let this = peer_identity(this.get());
    Forwarder::new(PeerClient::new(network, entropy, this, addresses))
}

/// Connects to another node in memory. `handler` answers its requests.
pub(crate) fn connect_in_memory(
    node: u64,
    handler: impl PeerHandler,
) -> BoxFuture<'static, io::Result<BoxStream>> {
    let (here, there) = tokio::io::duplex(64 * 1024);
    tokio::spawn(async move { serve_peer(there, peer_identity(node), &handler, &OpenGate).await });
    std::future::ready(Ok(Box::new(here) as BoxStream)).boxed()
}

fn peer_identity(node: u64) -> PeerIdentity {
    PeerIdentity { cluster: [1; 16], node }
}

impl TestCluster {
    /// The create time of the second record of [`TestCluster::start_with_new_leader`].
    pub(crate) const SECOND_TIME: Timestamp = Timestamp::new(7);

    pub(crate) async fn start(count: u64) -> Self {
        Self::start_with(count, |_| {}).await
    }

    /// The same, with a change of each broker before it is shared.
    pub(crate) async fn start_with(count: u64, change: impl Fn(&mut Broker)) -> Self {
        Self::start_on(count, MemoryStores::new(1, Env::real().clock), CLUSTER_ID, change).await
    }

    /// A cluster of one node with the object stores of another cluster.
    pub(crate) async fn start_beside(other: &Self, id: &str) -> Self {
        Self::start_on(1, other.stores.clone(), id, |_| {}).await
    }

    async fn start_on(count: u64, stores: MemoryStores, id: &str, change: impl Fn(&mut Broker)) -> Self {
        let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(1)));
        let voters: BTreeSet<NodeId> = (1..=count).map(NodeId::new).collect();
        let disks: BTreeMap<_, _> = voters.iter().map(|node| (*node, FaultyDisk::new(node.get()))).collect();
        let mut configs = Vec::new();
        let mut tasks = JoinSet::new();
        let client = Arc::<TestClient>::default();
        for (node, disk) in &disks {
            configs.push(config(&network, &client, &stores, id, *node, disk, &voters).await);
        }
        // All voters start an election. After split votes, the first one can take longer than a command waits.
        until("the controller has a leader", async || configs[0].view.controller_leader()).await;
        for node in &voters {
            let command = register(&format!("node-{node}"));
            within(configs[0].view.metadata.propose(command)).await.unwrap().unwrap();
        }
        let storages = configs.iter().map(|config| (config.view.this(), config.storage.clone())).collect();
        let mut brokers = BTreeMap::new();
        for config in configs {
            let mut broker = Broker::start_components(config, &mut tasks).await;
            change(&mut broker);
            brokers.insert(broker.view.this(), broker.start_coordination(&mut tasks));
        }
        Self { brokers, disks, storages, network, client, stores, _tasks: tasks }
    }

    pub(crate) fn any(&self) -> &Arc<Broker> {
        self.brokers.values().next().unwrap()
    }

    /// Whether the first node has a quarantined replica of a partition.
    pub(crate) fn is_quarantined(&self, id: varve_types::PartitionId) -> bool {
        let name = format!("{:010}.quarantined-", id.get());
        self.disks[&self.any().view.this()].files().iter().any(|path| path.to_string_lossy().contains(&name))
    }

    /// The replicas of the first node.
    pub(crate) fn replica_store(&self) -> ReplicaStore {
        let broker = self.any();
        ReplicaStore {
            group_shards: broker.groups.opener(),
            transaction_shards: broker.transactions.opener(),
            env: broker.env.clone(),
            storage: self.storages[&broker.view.this()].clone(),
            peers: broker.peers.clone(),
            timing: RaftTiming::default(),
            view: broker.view.clone(),
            forwarder: broker.forwarder.clone(),
            stores: broker.stores.clone(),
        }
    }

    pub(crate) async fn create_topic(&self, name: &str, partitions: u32) {
        let name = TopicName::new(name).unwrap();
        let replication_factor = u32::try_from(self.brokers.len()).ok();
        let new =
            NewTopic { partitions: Some(partitions), replication_factor, ..NewTopic::named(name.clone()) };
        within(self.any().topics.create(new)).await.unwrap();
        for broker in self.brokers.values() {
            until("every node knows the topic", async || broker.topics.known(name.as_str())).await;
        }
    }

    /// Starts a cluster and a partition with two records, whose leader is new. It has stored both records, and learns
    /// that the second one is committed only when its own first entry is. Also returns this leader and its partition.
    pub(crate) async fn start_with_new_leader() -> (Self, NodeId, TopicPartition) {
        let cluster = Self::start(3).await;
        cluster.create_topic("events", 1).await;
        let mut replicas = BTreeMap::new();
        for (node, broker) in &cluster.brokers {
            let find = async || {
                let target = broker.topics.known("events")?.partition(0).ok()?;
                let Replica::Open(replica) = target.replica().clone() else { return None };
                Some((target, replica))
            };
            let (target, replica) = until("the replica is open", find).await;
            within(replica.wait_initial_sync()).await.unwrap();
            replicas.insert(*node, (target, replica));
        }
        let leader_of = |nodes: &BTreeMap<NodeId, (TopicPartition, Partition)>| {
            let leads = |node: &NodeId| nodes[node].1.progress().leader == Some(*node);
            nodes.keys().copied().find(leads)
        };
        let leader = until("the partition has a leader", async || leader_of(&replicas)).await;
        let (_, former) = replicas.remove(&leader).unwrap();
        within(former.produce(produce(b"first", Acks::Quorum))).await.unwrap();
        // The followers store the second record, and do not learn that it is committed.
        replicas.keys().for_each(|follower| cluster.network.lose_answers(*follower, leader));
        let mut second = BatchBuilder::new(Compression::None);
        second.push(Self::SECOND_TIME, None, Some(b"second"), &[]).unwrap();
        let second = Produce { batch: second.build().unwrap(), ..produce(b"", Acks::Leader) };
        within(former.produce(second)).await.unwrap();
        let is_stored = || replicas.values().all(|(_, replica)| replica.status().next_offset.get() == 2);
        until("the followers have both records", async || is_stored().then_some(())).await;

        // The delay gives the test the time to ask the new leader before it commits anything.
        cluster.network.set_delay(Duration::from_millis(100));
        cluster.network.isolate(leader);
        let leader = until("another replica leads", async || leader_of(&replicas)).await;
        let (target, _) = replicas.remove(&leader).unwrap();
        (cluster, leader, target)
    }

    /// Creates a topic whose partition has no leader, in a cluster of one node: the other voter does not run. Returns
    /// the partition once the replica on this node votes.
    pub(crate) async fn create_leaderless_topic(&self, name: &str) -> TopicPartition {
        let broker = self.any();
        within(broker.topics.change_metadata(register("node-2"))).await.unwrap();
        within(broker.topics.change_metadata(create_topic(name, 1, 2, Vec::new()))).await.unwrap();
        let find_voter = async || {
            let target = broker.topics.known(name)?.partition(0).ok()?;
            target.replica().votes().then_some(target)
        };
        until("the replica votes", find_voter).await
    }
}

async fn config(
    network: &MemoryNetwork,
    client: &Arc<TestClient>,
    stores: &MemoryStores,
    cluster_id: &str,
    node: NodeId,
    disk: &FaultyDisk,
    voters: &BTreeSet<NodeId>,
) -> BrokerConfig {
    let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
    let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
    let peers = Peers::new(node, network.of(node), Arc::clone(&env.clock));
    network.connect(&peers);
    let timing = RaftTiming { heartbeat_ms: 50, election_ms: 500 };
    let group = RaftSettings { timing, voters: voters.clone(), ..RaftSettings::default() };
    let initial = MetadataState::default();
    let settings = CommandLogSettings::default();
    let metadata =
        CommandLog::join(&env, &storage, PartitionId::CONTROLLER, &peers, &group, initial, settings);
    let known = |id| KnownPeer { id, rpc_addr: NO_ADDR.to_owned(), gossip_addr: String::new() };
    // Tests may register one more node, which does not run.
    let absent = NodeId::new(voters.len() as u64 + 1);
    let addresses = AddressBook::new(voters.iter().copied().chain([absent]).map(known).collect());
    let identity = NodeIdentity { cluster_id: cluster_id.to_owned(), node_id: node, name: node.to_string() };
    let this = PeerIdentity { cluster: identity.cluster_bytes().unwrap(), node: node.get() };
    let tcp = Arc::clone(&env.network);
    let entropy = Arc::clone(&env.entropy);
    let view = ClusterView {
        identity,
        metadata: within(metadata).await.unwrap(),
        gossip: GossipMembers::new(None, NO_ADDR.to_owned()),
        addresses: addresses.clone(),
    };
    BrokerConfig {
        authorizer: None,
        env,
        storage,
        view,
        peers,
        peer_client: PeerClient::new(tcp, entropy, this, addresses.for_peers()),
        cluster_client: Arc::<TestClient>::clone(client),
        health: NodeHealth::default(),
        shutdown: Shutdown::default(),
        topic_defaults: TopicDefaults {
            auto_create: false,
            partitions: 1,
            replication_factor: 1,
            retention_bytes: None,
            retention_ms: None,
            segment_bytes: 1 << 20,
            record_bytes_max: 1 << 20,
        },
        timing,
        retention_interval: Duration::from_secs(3600),
        compaction_limits: CompactionLimits::default(),
        stores: Arc::new(stores.clone()),
        // Tests start the rounds of the sweeper themselves.
        store_timing: StoreTiming {
            probe_interval: 10 * LOOK,
            garbage_age: Duration::ZERO,
            request_lease: Duration::from_secs(5),
            late_deletion: Duration::ZERO,
            ..StoreTiming::default()
        },
        group_retention: Duration::from_secs(3600),
        transaction_timeout_max: Duration::from_secs(3600),
        produce_bytes_in_flight_max: 1 << 20,
    }
}
