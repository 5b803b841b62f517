//! The broker: the handle that all front ends share.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinSet;
use varve_authz::Authorizer;
use varve_env::Env;
use varve_env::store::Stores;
use varve_net::PeerClient;
use varve_replica::{CompactionLimits, Peers, RaftTiming};
use varve_storage::Storage;

use crate::backup::maintain_copy_leases;
use crate::cluster::{ClusterClient, ClusterView, ServerList};
use crate::cpu_pool::CpuPool;
use crate::failing_work::FailingWork;
use crate::forward::Forwarder;
use crate::groups::{GroupMetrics, PatternCache, Shard, ShardContext, measure_groups};
use crate::health::NodeHealth;
use crate::limits::CONSUME_BUDGET_BYTES;
use crate::local_topics::{ReplicaChanges, TopicDefaults};
use crate::markers::sweep_transactions;
use crate::memory_budget::MemoryBudget;
use crate::metrics::{CompactionCounters, OpenStreams};
use crate::remote::{probe_store, sweep_store};
use crate::replicas::{self, FollowerLags, Reconciler, ReplicaStore};
use crate::shards::Coordinator;
use crate::shutdown::Shutdown;
use crate::stores::{NodeStores, StoreTiming};
use crate::topics::{ProducerIds, Topics};
use crate::transactions::{EndedCounters, TransactionContext, TransactionShard};
use crate::users::Users;

/// The node's topics and its part in the cluster, for front ends of any protocol. It is shared as an `Arc`.
///
/// Requests about records are methods in `produce` and `fetch`, others in `admin`, `cluster_health`, `groups` and
/// `transactions`.
#[derive(Debug)]
pub struct Broker {
    /// Disk, network, clock, random numbers and telemetry.
    pub env: Env,
    /// The topics.
    pub topics: Topics,
    /// The cluster.
    pub view: ClusterView,
    /// The servers, for clients that watch them.
    pub servers: ServerList,
    /// Assigns ids to producers.
    pub producer_ids: ProducerIds,
    /// The users with passwords.
    pub users: Users,
    /// Runs expensive work on batches.
    pub cpu_pool: CpuPool,
    /// Signals that the node is about to stop.
    pub shutdown: Shutdown,
    /// The memory for produce requests, and for other large ones.
    pub produce_budget: MemoryBudget,
    /// The memory for records that clients have not received, except for those of small pieces. Kafka clients have
    /// memory of their own.
    pub consume_budget: MemoryBudget,
    /// The open streams.
    pub streams: OpenStreams,
    /// The lag of followers, for metrics.
    pub follower_lags: FollowerLags,
    /// The passes of compaction, for metrics.
    pub compaction: CompactionCounters,
    /// The object stores.
    pub stores: NodeStores,
    /// The consumer groups that this node coordinates, for metrics.
    pub group_metrics: GroupMetrics,
    /// A consumer group is deleted after this time without members and commits.
    pub group_retention: Duration,
    /// The longest timeout that a producer may choose for its transactions.
    pub transaction_timeout_max: Duration,
    pub(crate) authorizer: Option<Authorizer>,
    pub(crate) failing_work: FailingWork,
    pub(crate) groups: Coordinator<Shard>,
    pub(crate) group_patterns: PatternCache,
    pub(crate) transactions: Coordinator<TransactionShard>,
    pub(crate) ended_transactions: Arc<EndedCounters>,
    pub(crate) peers: Peers,
    pub(crate) forwarder: Forwarder,
    pub(crate) cluster_client: Arc<dyn ClusterClient>,
}

/// The settings and dependencies of a broker. The node must be registered in its cluster.
#[derive(Debug)]
pub struct BrokerConfig {
    /// Disk, network, clock, random numbers and telemetry.
    pub env: Env,
    /// The data directory.
    pub storage: Storage,
    /// The cluster.
    pub view: ClusterView,
    /// The state that the node's Raft groups share.
    pub peers: Peers,
    /// The connections to other nodes.
    pub peer_client: PeerClient,
    /// Sends requests to nodes that may not belong to this cluster, without a peer connection.
    pub cluster_client: Arc<dyn ClusterClient>,
    /// The node's policy, which backups include. `None` without access control.
    pub authorizer: Option<Authorizer>,
    /// The node's health.
    pub health: NodeHealth,
    /// Signals that the node is about to stop.
    pub shutdown: Shutdown,
    /// The defaults for topics.
    pub topic_defaults: TopicDefaults,
    /// The timing of elections.
    pub timing: RaftTiming,
    /// How often retention is applied. Compaction is checked at least as often.
    pub retention_interval: Duration,
    /// The limits of compaction on this node.
    pub compaction_limits: CompactionLimits,
    /// Opens object stores.
    pub stores: Arc<dyn Stores>,
    /// The timing of the work on stores.
    pub store_timing: StoreTiming,
    /// A consumer group is deleted after this time without members and commits.
    pub group_retention: Duration,
    /// The longest timeout that a producer may choose for its transactions.
    pub transaction_timeout_max: Duration,
    /// Bytes of produce requests that are arriving or not yet answered.
    pub produce_bytes_in_flight_max: usize,
}

impl Broker {
    /// Opens the node's partitions, and starts the background tasks. A partition that cannot be opened is logged, and
    /// tried again later.
    pub async fn start(config: BrokerConfig, tasks: &mut JoinSet<()>) -> Arc<Self> {
        Self::start_components(config, tasks).await.start_coordination(tasks)
    }

    /// Starts everything that needs no handle of the broker.
    pub(crate) async fn start_components(config: BrokerConfig, tasks: &mut JoinSet<()>) -> Self {
        let BrokerConfig { env, storage, view, peers, health, .. } = config;
        let changes = ReplicaChanges::new(&peers, &storage);
        let saving = replicas::resume_retention_time(env.clone(), storage.clone(), peers.clone()).await;
        tasks.spawn(saving.boxed());
        let forwarder = Forwarder::new(config.peer_client);
        let groups = Coordinator::new();
        let transactions = Coordinator::new();
        let stores =
            NodeStores::new(config.stores, config.store_timing, &view.identity.cluster_id, &env.telemetry);
        let store = ReplicaStore {
            env: env.clone(),
            storage,
            peers: peers.clone(),
            timing: config.timing,
            view: view.clone(),
            forwarder: forwarder.clone(),
            stores: stores.clone(),
            group_shards: groups.opener(),
            transaction_shards: transactions.opener(),
        };
        let reconciler = Reconciler::new(store, config.topic_defaults.clone(), changes.clone());
        let (topics, reconciling) = reconciler.start().await;
        tasks.spawn(reconciling.boxed());
        let managing =
            replicas::manage_memberships(view.clone(), topics.clone(), forwarder.clone(), changes.clone());
        tasks.spawn(managing.boxed());
        let failing_work = FailingWork::default();
        let every = config.retention_interval;
        tasks.spawn(
            replicas::apply_retention(topics.clone(), peers.clone(), every, failing_work.clone()).boxed(),
        );
        let compaction = CompactionCounters::default();
        let compacting = replicas::compact_partitions(
            view.this(),
            topics.clone(),
            config.compaction_limits,
            every,
            compaction.clone(),
            failing_work.clone(),
        );
        tasks.spawn(compacting.boxed());
        let moving =
            replicas::move_files(view.clone(), topics.clone(), stores.clone(), every, failing_work.clone());
        tasks.spawn(moving.boxed());
        tasks.spawn(probe_store(view.clone(), stores.clone()).boxed());
        tasks.spawn(replicas::verify_archives(topics.clone(), failing_work.clone()).boxed());
        tasks.spawn(replicas::run_initial_syncs(topics.clone(), changes.clone()).boxed());
        tasks.spawn(health.clone().run(view.clone(), topics.clone(), changes).boxed());
        tasks.spawn(replicas::track_readiness(health, view.clone(), topics.clone()).boxed());
        let group_metrics = GroupMetrics::default();
        let context = ShardContext {
            env: env.clone(),
            view: view.clone(),
            peers: peers.clone(),
            shutdown: config.shutdown.clone(),
            metrics: group_metrics.clone(),
            retention: config.group_retention,
        };
        let new_shard = move |log| Shard::new(context.clone(), log);
        tasks.spawn(groups.clone().run(view.this(), topics.clone(), peers.clone(), new_shard).boxed());
        let (servers, updating) = ServerList::new(view.clone());
        tasks.spawn(updating.boxed());
        let streams = OpenStreams::default();
        let follower_lags = FollowerLags::default();
        if env.telemetry.exposition().is_some() {
            tasks.spawn(follower_lags.clone().run(env.clone(), view.clone(), topics.clone()).boxed());
            tasks.spawn(streams.clone().run().boxed());
        }
        Self {
            cpu_pool: CpuPool::new(env.blocking),
            users: Users::new(env.clone(), view.clone()),
            producer_ids: ProducerIds::new(view.clone(), Arc::clone(&env.entropy)),
            env,
            topics: Topics::new(view.clone(), config.topic_defaults, topics),
            servers,
            view,
            shutdown: config.shutdown,
            produce_budget: MemoryBudget::new(config.produce_bytes_in_flight_max),
            consume_budget: MemoryBudget::new(CONSUME_BUDGET_BYTES),
            streams,
            follower_lags,
            compaction,
            stores,
            group_metrics,
            group_retention: config.group_retention,
            transaction_timeout_max: config.transaction_timeout_max,
            groups,
            transactions,
            ended_transactions: Arc::default(),
            authorizer: config.authorizer,
            failing_work,
            group_patterns: PatternCache::default(),
            peers,
            forwarder,
            cluster_client: config.cluster_client,
        }
    }

    /// Starts the tasks that send requests to the leaders of partitions.
    pub(crate) fn start_coordination(self, tasks: &mut JoinSet<()>) -> Arc<Self> {
        let broker = Arc::new(self);
        tasks.spawn(broker.coordinate_transactions().boxed());
        tasks.spawn(sweep_transactions(Arc::clone(&broker)).boxed());
        tasks.spawn(sweep_store(Arc::clone(&broker)).boxed());
        tasks.spawn(maintain_copy_leases(Arc::clone(&broker)).boxed());
        if broker.env.telemetry.exposition().is_some() {
            tasks.spawn(measure_groups(Arc::clone(&broker)).boxed());
        }
        broker
    }

    fn coordinate_transactions(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let context = TransactionContext {
            peers: self.peers.clone(),
            producer_ids: self.producer_ids.clone(),
            ended: Arc::clone(&self.ended_transactions),
            markers: Arc::<Self>::downgrade(self),
        };
        let new_shard = move |log| TransactionShard::new(context.clone(), log);
        self.transactions.clone().run(
            self.view.this(),
            self.topics.local.clone(),
            self.peers.clone(),
            new_shard,
        )
    }

    /// Returns a function that gives the bytes of memory with records from object stores, for metrics.
    pub fn remote_cache_bytes(&self) -> impl Fn() -> usize + Send + Sync + use<> {
        let peers = self.peers.clone();
        move || peers.remote_cache_bytes()
    }

    /// Closes all partitions at once: they accept no more batches.
    pub fn close(&self) {
        for topic in self.topics.all().values() {
            topic.close();
        }
    }

    /// Stops this node's replicas of all Raft groups, that of the controller last.
    pub async fn stop(&self) {
        let replicas = self.topics.local.open_replicas();
        drop(futures::future::join_all(replicas.iter().map(|(_, replica)| replica.stop())).await);
        self.view.metadata.stop().await;
    }
}
