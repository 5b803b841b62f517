//! A cluster of nodes in one process, with in-memory disks and an in-memory network.
//!
//! Its tests run with paused time, which only passes while all tasks wait. So a busy machine causes no election.

use crate::fixture::{DEADLINE, batch, env_without_threads, produce, within};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::time::Instant;
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::{Env, ManualClock, SeededEntropy, Spawn, TaskSpawn, WallClock, WorkerHandle};
use varve_net::PeerLane;
use varve_replica::{
    FileStores, MemoryNetwork, Partition, PartitionSettings, PeerError, PeerNetwork, PeerRequest,
    PeerResponse, Peers, ProduceError, Produced, RaftSettings, RaftTiming,
};
use varve_storage::{PartitionConfig, Retention, Storage, StorageConfig, TransactionLimits};
use varve_types::{Batch, NodeId, Offset, PartitionId};

pub(crate) const GROUP: PartitionId = PartitionId::new(7);

const TIMING: RaftTiming = RaftTiming { heartbeat_ms: 50, election_ms: 300 };
/// Interval at which a condition is checked that cannot be awaited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The initial time of a new cluster's clocks.
pub(crate) const START_MS: i64 = 1_800_000_000_000;

/// A clock that counts its reads. The proposer reads it once for each proposal.
#[derive(Debug)]
struct CountingClock {
    clock: Arc<ManualClock>,
    reads: Arc<AtomicU64>,
}

impl WallClock for CountingClock {
    fn now_unix_ms(&self) -> i64 {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.clock.now_unix_ms()
    }
}

/// Resumes a disk's writers some time after they were woken, as if each sync took as long.
#[derive(Debug)]
struct SlowWriters {
    sync_time: Duration,
    /// They do not resume while this is locked.
    stall: Arc<Mutex<()>>,
}

impl Spawn for SlowWriters {
    fn spawn_worker(&self, name: &str, mut worker: BoxFuture<'static, ()>) -> io::Result<WorkerHandle> {
        let sync_time = self.sync_time;
        let stall = Arc::clone(&self.stall);
        let slow = async move {
            while futures::poll!(&mut worker).is_pending() {
                // Until the worker is woken.
                futures::pending!();
                tokio::time::sleep(sync_time).await;
                drop(stall.lock().await);
            }
        };
        TaskSpawn.spawn_worker(name, Box::pin(slow))
    }
}

/// A network in which each append request to one node waits for a permit.
#[derive(Debug)]
pub(crate) struct SlowLink {
    pub(crate) network: Arc<dyn PeerNetwork>,
    pub(crate) to: NodeId,
    pub(crate) permits: Arc<Semaphore>,
}

impl PeerNetwork for SlowLink {
    fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let is_slow = to == self.to && request.lane() == PeerLane::Data;
        let answer = self.network.call(to, group, request);
        let permits = Arc::clone(&self.permits);
        Box::pin(async move {
            if is_slow {
                permits.acquire().await.unwrap().forget();
            }
            answer.await
        })
    }
}

/// A node and its replica.
pub(crate) struct Node {
    pub(crate) disk: FaultyDisk,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) partition: Partition,
    /// Keeps the storage open.
    pub(crate) storage: Storage,
    pub(crate) peers: Peers,
    env: Env,
    stall: Arc<Mutex<()>>,
}

impl Node {
    /// The disk completes no write until the guard is dropped. `FaultyDisk::block` would block the only thread.
    pub(crate) async fn stall_disk(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.stall).lock_owned().await
    }
}

/// Nodes that all have a replica of one partition.
pub(crate) struct Cluster {
    pub(crate) network: MemoryNetwork,
    id: PartitionId,
    /// The stores that a newly started replica gets.
    pub(crate) stores: FileStores,
    /// The time that the clock of a newly started node shows.
    pub(crate) start_ms: i64,
    /// Number of proposals that were checked, on all nodes.
    checked_proposals: Arc<AtomicU64>,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    initial_voters: BTreeSet<NodeId>,
    first_leader: Option<NodeId>,
    /// The node that becomes the only voter when it starts.
    pub(crate) sole_voter: Option<NodeId>,
    timing: RaftTiming,
    settings: PartitionSettings,
    storage: StorageConfig,
    sync_time: Duration,
    /// Nodes that get append requests only with a permit.
    slow_followers: BTreeMap<NodeId, Arc<Semaphore>>,
}

impl Cluster {
    /// Creates a group with this many voters, numbered from 1.
    pub(crate) async fn new(voters: u64) -> Self {
        Self::with(voters, PartitionSettings::default()).await
    }

    /// Like `new`, with small segments.
    pub(crate) async fn with_small_segments(voters: u64) -> Self {
        let log = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
        Self::with(voters, PartitionSettings { log, retention: Retention::default() }).await
    }

    /// Creates a group of three voters with these limits.
    pub(crate) async fn with_transaction_limits(limits: TransactionLimits) -> Self {
        let mut cluster = Self::not_started(3, PartitionSettings::default());
        cluster.storage.transactions = limits;
        cluster.start_all().await
    }

    /// Creates a group of three voters with a designated first leader, and starts only some of them.
    pub(crate) async fn with_first_leader(first: NodeId, election_ms: u64, started: &[NodeId]) -> Self {
        let mut cluster = Self::not_started(3, PartitionSettings::default());
        cluster.first_leader = Some(first);
        cluster.timing.election_ms = election_ms;
        for node in started {
            cluster.start(*node, FaultyDisk::new(node.get())).await;
        }
        cluster
    }

    /// Creates a group of three voters whose disks take this long for each sync.
    pub(crate) async fn on_slow_disks(sync_time: Duration, first: Option<NodeId>, election_ms: u64) -> Self {
        let mut cluster = Self::not_started(3, PartitionSettings::default());
        cluster.sync_time = sync_time;
        cluster.first_leader = first;
        cluster.timing.election_ms = election_ms;
        cluster.start_all().await
    }

    /// Creates a group of three voters, of which the first remains the leader. All entries are on all nodes. From then
    /// on, each append request to the third node needs a permit of the returned semaphore.
    pub(crate) async fn with_slow_follower(settings: PartitionSettings) -> (Self, Arc<Semaphore>) {
        let permits = Arc::new(Semaphore::new(1000));
        let mut cluster = Self::not_started(3, settings);
        cluster.first_leader = Some(NodeId::new(1));
        cluster.timing.election_ms = 600_000;
        cluster.slow_followers.insert(NodeId::new(3), Arc::clone(&permits));
        let cluster = cluster.start_all().await;
        cluster.append(batch(&["first"])).await;
        cluster.wait_in_sync().await;
        permits.forget_permits(usize::MAX);
        (cluster, permits)
    }

    /// Creates a group of three voters, of which the first one leads. Each append request to the others needs a permit
    /// of the returned semaphore.
    pub(crate) async fn with_slow_followers() -> (Self, Arc<Semaphore>) {
        let permits = Arc::new(Semaphore::new(1000));
        let mut cluster = Self::not_started(3, PartitionSettings::default());
        cluster.first_leader = Some(NodeId::new(1));
        for node in [2, 3].map(NodeId::new) {
            cluster.slow_followers.insert(node, Arc::clone(&permits));
        }
        (cluster.start_all().await, permits)
    }

    pub(crate) async fn with(voters: u64, settings: PartitionSettings) -> Self {
        Self::not_started(voters, settings).start_all().await
    }

    /// Starts all voters, each on an empty disk.
    async fn start_all(mut self) -> Self {
        for node in self.initial_voters.clone() {
            self.start(node, FaultyDisk::new(node.get())).await;
        }
        self
    }

    fn not_started(voters: u64, settings: PartitionSettings) -> Self {
        Self {
            network: MemoryNetwork::new(Arc::new(SeededEntropy::new(7))),
            id: GROUP,
            stores: FileStores::default(),
            start_ms: START_MS,
            checked_proposals: Arc::default(),
            nodes: BTreeMap::new(),
            initial_voters: (1..=voters).map(NodeId::new).collect(),
            first_leader: None,
            sole_voter: None,
            timing: TIMING,
            settings,
            storage: StorageConfig::default(),
            sync_time: Duration::from_millis(1),
            slow_followers: BTreeMap::new(),
        }
    }

    /// Starts a node on a disk.
    pub(crate) async fn start(&mut self, node: NodeId, disk: FaultyDisk) {
        let clock = Arc::new(ManualClock::new(self.start_ms));
        let counting =
            CountingClock { clock: Arc::clone(&clock), reads: Arc::clone(&self.checked_proposals) };
        let stall = Arc::default();
        let writers = SlowWriters { sync_time: self.sync_time, stall: Arc::clone(&stall) };
        let env = Env { clock: Arc::new(counting), spawn: Arc::new(writers), ..env_without_threads(&disk) };
        let storage = Storage::open(&env, Path::new("/data"), self.storage.clone()).unwrap();
        let mut network = self.network.of(node);
        for (to, permits) in &self.slow_followers {
            network = Arc::new(SlowLink { network, to: *to, permits: Arc::clone(permits) });
        }
        let peers = Peers::new(node, network, Arc::clone(&clock) as _);
        self.network.connect(&peers);
        let partition = self.join(node, &env, &storage, &peers).await;
        drop(self.nodes.insert(node, Node { disk, clock, partition, storage, peers, env, stall }));
    }

    /// Continues with a new, empty partition on the same nodes. Returns the replicas of the former one, which run on.
    pub(crate) async fn replace_partition(&mut self) -> Vec<Partition> {
        self.id = PartitionId::new(self.id.get() + 1);
        let former = self.nodes.values().map(|node| node.partition.clone()).collect();
        for id in self.initial_voters.clone() {
            let node = &self.nodes[&id];
            let partition = self.join(id, &node.env, &node.storage, &node.peers).await;
            self.nodes.get_mut(&id).unwrap().partition = partition;
        }
        former
    }

    async fn join(&self, node: NodeId, env: &Env, storage: &Storage, peers: &Peers) -> Partition {
        let group = RaftSettings {
            timing: self.timing,
            voters: self.initial_voters.clone(),
            first_leader: self.first_leader,
            sole_voter: self.sole_voter == Some(node),
            ..RaftSettings::default()
        };
        let partition = Partition::join(env, storage, self.id, peers, self.settings.clone(), &group);
        let partition = within(partition).await.unwrap();
        partition.set_stores(self.stores.clone());
        partition
    }

    /// Cuts a node's power, which loses all unsynced data. Returns its disk.
    pub(crate) async fn cut_power(&mut self, node: NodeId) -> FaultyDisk {
        let dead = self.nodes.remove(&node).expect("the node is running");
        self.network.disconnect(node);
        let disk = dead.disk.crash(CrashMode::SyncedOnly);
        within(dead.partition.stop()).await;
        disk
    }

    /// Cuts a node's power and starts it again.
    pub(crate) async fn restart(&mut self, node: NodeId) {
        let disk = self.cut_power(node).await;
        self.start(node, disk).await;
    }

    /// Number of proposals that were checked, on all nodes.
    pub(crate) fn checked_proposals(&self) -> u64 {
        self.checked_proposals.load(Ordering::Relaxed)
    }

    pub(crate) fn partition(&self, node: NodeId) -> &Partition {
        &self.nodes[&node].partition
    }

    /// The leader, once a majority of `among` knows it.
    pub(crate) async fn leader_among(&self, among: &[NodeId]) -> NodeId {
        until("a leader is known", || {
            let mut votes: BTreeMap<NodeId, usize> = BTreeMap::new();
            let known = among.iter().filter_map(|node| self.nodes.get(node)?.partition.progress().leader);
            known
                .filter(|leader| among.contains(leader))
                .for_each(|leader| *votes.entry(leader).or_default() += 1);
            votes.into_iter().find(|(leader, count)| {
                let knows_itself = self.nodes[leader].partition.progress().leader == Some(*leader);
                *count * 2 > among.len() && knows_itself
            })
        })
        .await
        .0
    }

    pub(crate) async fn leader(&self) -> NodeId {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        self.leader_among(&all).await
    }

    /// Appends through the current leader, with retries.
    pub(crate) async fn append(&self, batch: Batch) -> Produced {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        self.append_among(&all, batch).await
    }

    pub(crate) async fn append_among(&self, among: &[NodeId], batch: Batch) -> Produced {
        retry("a leader has appended the batch", async || {
            let leader = self.leader_among(among).await;
            match within(self.partition(leader).produce(produce(batch.clone()))).await {
                Ok(produced) => Some(produced),
                Err(ProduceError::NotLeader { .. } | ProduceError::CommitUnknown) => None,
                Err(error) => panic!("{error}"),
            }
        })
        .await
    }

    /// Waits until all nodes have applied the same entries.
    pub(crate) async fn wait_in_sync(&self) -> Offset {
        until("all nodes have the same entries", || {
            let marks: BTreeSet<Offset> =
                self.nodes.values().map(|node| node.partition.progress().high_watermark).collect();
            let ends: BTreeSet<Offset> =
                self.nodes.values().map(|node| node.partition.status().next_offset).collect();
            (marks.len() == 1 && marks == ends).then(|| *marks.first().unwrap())
        })
        .await
    }
}

/// Waits until the function returns a value.
pub(crate) async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    retry(what, async || look()).await
}

/// Repeats an operation until it returns a value.
pub(crate) async fn retry<T>(what: &str, mut operation: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(value) = operation().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
