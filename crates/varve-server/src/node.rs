//! The node: its start and its stop, step by step.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use varve_broker::cluster::{
    self, AddressBook, ClusterClient, ClusterView, ControllerRecovery, FOUNDER, GossipMembers, InitRequest,
    MetadataOpener, NodeFile, NodeIdentity, NodeRegistration, Removal,
};
use varve_broker::limits::CHECK_INTERVAL;
use varve_broker::replicas::run_storage_ticks;
use varve_broker::topics::Replica;
use varve_broker::{Broker, BrokerConfig, ClusterError, MemoryBudget, NodeHealth, PeerService, Shutdown};
use varve_controller::FeatureLevel;
use varve_env::Env;
use varve_env::net::Network;
use varve_net::{Mux, NodeCheck, PeerClient, PeerIdentity, TlsClientNetwork, TlsPeerNetwork};
use varve_replica::{Partition, Peers, RaftTiming, WireNetwork};
use varve_storage::{Storage, nested_data_dirs};

use crate::error::{FailureSignal, FatalError, StartError, StopError};
use crate::grpc::{self, DebugApi, GrpcClusterClient, GrpcServer, HealthApi, StartupGate};
use crate::http::{OpsConnections, Pages};
use crate::kafka::{self, KafkaEndpoint, KafkaServer};
use crate::limits::{CLOSE_TIMEOUT, HAND_OVER_TIMEOUT, UNREAD_RESPONSE_BYTES_MAX};
use crate::listener::{Listener, PeerEndpoint, PeerServer};
use crate::security::{PeerRegistry, Security};
use crate::telemetry::{self, History, RpcMetrics, SpaceWatch, StartupSources};
use crate::{Discovery, NodeConfig};

/// A running node.
///
/// Dropped without [`Node::shutdown`] it stops at once, as in a crash. Acknowledged records are on the disk.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    env: Env,
    /// Taken when the node stops, so that the data directory is free after that.
    storage: Option<Storage>,
    pub(crate) broker: Arc<Broker>,
    front: FrontEnd,
    /// Tasks that end with the node.
    tasks: JoinSet<()>,
    failure: FailureSignal,
    security: Option<Security>,
}

/// The public port. It serves health, reflection and probes while the node starts, and then all services.
#[derive(Debug)]
struct FrontEnd {
    rpc_addr: SocketAddr,
    /// The address that clients and other nodes use.
    advertise_addr: String,
    ops_addr: Option<SocketAddr>,
    health: NodeHealth,
    health_api: HealthApi,
    metrics: RpcMetrics,
    space: SpaceWatch,
    pages: Pages,
    /// Notifies requests in progress that the node is about to stop.
    shutdown: Shutdown,
    gate: StartupGate,
    grpc: GrpcServer,
    peers: PeerEndpoint,
    kafka: KafkaEndpoint,
    close_connections: CancellationToken,
}

impl Node {
    /// Starts a node: opens the data directory, joins the node's cluster, and serves. Must be called within a Tokio
    /// runtime, which the node's tasks keep using.
    ///
    /// Returns once the node serves requests. It is ready after the initial sync of its replicas, which can be later.
    /// A new node first waits until it finds a cluster, and every node waits until the controller has a leader. The
    /// port is open in the meantime. If the future is dropped, the start is undone.
    ///
    /// # Errors
    /// The first step that fails. The steps before it are undone.
    pub fn start(env: Env, config: NodeConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, because the future contains those of all steps, and should not be on the stack.
        Self::start_steps(env, config).boxed()
    }

    /// Checks the settings, certificates and policy as the start does. Changes nothing, and the node may be running: its
    /// data directory and its ports are not opened. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn check(env: &Env, config: &NodeConfig) -> Result<(), StartError> {
        // The task that would reload the files ends with the set.
        check_config(env, config, &mut JoinSet::new()).await.map(drop)
    }

    async fn start_steps(env: Env, config: NodeConfig) -> Result<Self, StartError> {
        let mut tasks = JoinSet::new();
        let failure = FailureSignal::default();
        let security = check_config(&env, &config, &mut tasks).await?;
        let storage = open_storage(&env, &config, &failure).await?;
        let saved = read_node_file(&env, &storage, &config).await?;
        let (front, init_requests) =
            FrontEnd::start(&env, &config, security.as_ref(), &storage, &failure, &mut tasks).await?;
        if config.bootstrap || saved.is_some() {
            front.gate.set_has_cluster();
        }

        let client: Arc<dyn ClusterClient> =
            Arc::new(GrpcClusterClient::new(grpc_network(&env, security.as_ref())));
        if let Some(file) = &saved {
            let others = file.peers.iter().map(|peer| peer.rpc_addr.clone()).collect();
            // Before gossip tells the other nodes this address, and while the gate answers without the node's id.
            let own_addr = &front.advertise_addr;
            let data_dir = &config.data_dir;
            let checked = cluster::check_identity(&*client, &file.identity, own_addr, others, data_dir).await;
            refuse_copy(&env, &storage, checked).await?;
        }
        let members = start_gossip(&config, saved.as_ref(), &front.advertise_addr).await?;
        let this_node = node_registration(&config, &members);
        let is_first_start = saved.is_none();
        let node_file = match saved {
            Some(file) => file,
            None => {
                join_or_create_cluster(&env, &storage, &config, &members, &*client, &this_node, init_requests)
                    .await?
            }
        };
        let NodeFile { identity, peers: known_peers } = node_file;
        front.gate.set_has_cluster();
        // A new cluster is announced at once, so that no other node creates one too.
        if is_first_start && identity.node_id == FOUNDER {
            tasks.spawn(announce(members.clone(), identity.clone()).boxed());
        }

        tasks.spawn(run_storage_ticks(storage.clone()));
        let addresses = AddressBook::new(known_peers);
        let PeerConnections { peers, peer_client, service } =
            connect_peers(&env, &config, &identity, &addresses, security.as_ref(), &front)?;
        let metadata = MetadataOpener {
            env: &env,
            storage: &storage,
            data_dir: &config.data_dir,
            timing: config.timing,
            peers: &peers,
            identity: &identity,
            addresses: &addresses,
            client: &*client,
        };
        let metadata = metadata.open().await?;
        front.pages.nodes.open(metadata.clone());
        let view = ClusterView { identity, metadata, gossip: members, addresses };
        let recovery = ControllerRecovery::new(view.clone(), config.recovery_confirmation);
        front.gate.set_recovery(recovery.clone());
        telemetry::register_cluster(&env.telemetry, &view);
        // This also announces the node by gossip. The others connect to it as soon as they see it.
        tasks.spawn(cluster::run(view.clone(), env.clone(), storage.clone(), config.replacement_delay));
        tasks.spawn({
            let env = env.clone();
            let storage = storage.clone();
            let view = view.clone();
            let client = Arc::clone(&client);
            let recovery = recovery.clone();
            watch_metadata(env, storage, view, client, config.timing, recovery, failure.clone()).boxed()
        });
        let registered = tokio::select! {
            registered = cluster::register(&view, &*client, &this_node, &config.data_dir) => registered,
            error = failure.wait() => return Err(StartError::Fatal(error)),
        };
        refuse_copy(&env, &storage, registered).await?;

        let broker = BrokerConfig {
            env: env.clone(),
            storage: storage.clone(),
            view,
            peers,
            peer_client,
            cluster_client: Arc::clone(&client),
            authorizer: security.as_ref().map(|security| security.access.authorizer.clone()),
            health: front.health.clone(),
            shutdown: front.shutdown.clone(),
            topic_defaults: config.topic_defaults(),
            timing: config.timing,
            retention_interval: config.retention_interval,
            compaction_limits: config.compaction_limits(),
            stores: Arc::clone(&config.stores),
            store_timing: config.store_timing,
            group_retention: config.group_retention,
            transaction_timeout_max: config.transaction_timeout_max,
            produce_bytes_in_flight_max: config.produce_bytes_in_flight_max,
        };
        let broker = Broker::start(broker, &mut tasks).await;
        telemetry::register_broker(&env.telemetry, &broker, config.metrics_topics_max);
        let history = History::new(Arc::clone(&broker), front.space.clone());
        if env.telemetry.exposition().is_some() {
            tasks.spawn(history.clone().run().boxed());
        }
        tasks.spawn(
            watch_membership(
                Arc::clone(&broker),
                storage.clone(),
                client,
                front.health.clone(),
                failure.clone(),
            )
            .boxed(),
        );
        service.set_broker(Arc::clone(&broker));
        front.open(&broker, &config, security.as_ref(), recovery, history).await;
        tracing::info!(rpc_addr = %front.rpc_addr, identity = %broker.view.identity, data_dir = %config.data_dir.display(), topics = broker.topics.all().len(), "node started");
        Ok(Self { config, env, storage: Some(storage), broker, front, tasks, failure, security })
    }

    /// Checks at once whether certificates, policy and gossip keys have changed. Otherwise they are checked every few
    /// seconds.
    pub fn reload(&self) {
        self.broker.view.gossip.reload_keys();
        if let Some(security) = &self.security {
            security.reload();
        }
    }

    /// The address that the node listens on, with the port that was chosen if the settings have port 0.
    #[must_use]
    pub fn rpc_addr(&self) -> SocketAddr {
        self.front.rpc_addr
    }

    /// The second address for probes and metrics, if the settings have one.
    #[must_use]
    pub fn ops_addr(&self) -> Option<SocketAddr> {
        self.front.ops_addr
    }

    /// The node's identity.
    #[must_use]
    pub fn identity(&self) -> &NodeIdentity {
        &self.broker.view.identity
    }

    /// The node's open replica of a partition, for the simulation. Calls on it bypass authorization and all limits.
    #[must_use]
    pub fn replica(&self, topic: &str, partition: u32) -> Option<Partition> {
        match self.broker.topics.known(topic)?.partition(partition).ok()?.replica() {
            Replica::Open(replica) => Some(replica.clone()),
            Replica::Failed(_) | Replica::Elsewhere => None,
        }
    }

    /// The value of the metric `varve.compaction.processed`, for the simulation.
    #[must_use]
    pub fn compaction_bytes_processed(&self) -> u64 {
        self.broker.compaction.bytes_processed()
    }

    /// Returns when the node cannot continue. The process should then report the error, end at once, and be started
    /// again.
    pub fn failed(&self) -> impl Future<Output = FatalError> + Send + use<> {
        self.failure.wait()
    }

    /// The node's address for gossip; `None` without gossip.
    #[must_use]
    pub fn gossip_addr(&self) -> Option<String> {
        Some(self.broker.view.gossip.gossip_addr()).filter(|addr| !addr.is_empty())
    }

    /// Stops the node, which stays a member of its cluster: transfers leadership to other nodes, sends clients there,
    /// completes requests in progress within [`NodeConfig::drain_timeout`], and closes the data directory, so that the
    /// next start is fast.
    ///
    /// # Errors
    /// If the data directory could not be closed cleanly. The node has stopped nevertheless.
    pub fn shutdown(self) -> BoxFuture<'static, Result<(), StopError>> {
        // Boxed for the same reason as the start.
        self.stop_steps().boxed()
    }

    async fn stop_steps(mut self) -> Result<(), StopError> {
        tracing::info!("node is stopping");
        self.front.health.set_stopping();
        self.front.health_api.report(&self.front.health).await;
        if timeout(HAND_OVER_TIMEOUT, self.broker.hand_over_leadership()).await.is_err() {
            tracing::warn!(
                "not all leadership was transferred in time: the other nodes will elect new leaders"
            );
        }
        self.broker.shutdown.begin();
        // The stop is announced after the transfer of leadership, because the other nodes forward requests to this one
        // while it leads.
        let gossip = self.broker.view.gossip.clone();
        tokio::join!(self.front.stop(self.config.drain_timeout), gossip.announce_stop());
        self.tasks.shutdown().await;
        if timeout(CLOSE_TIMEOUT, self.broker.stop()).await.is_err() {
            tracing::warn!(
                "not all partitions stopped in time: the next start recovers them as after a crash"
            );
        }
        self.broker.view.gossip.shutdown().await;
        let storage = self.storage.take();
        let closed = self.env.blocking.run(move || storage.map_or(Ok(()), |storage| storage.close())).await;
        match &closed {
            Ok(()) => tracing::info!("node stopped"),
            Err(error) => {
                tracing::error!(%error, "node stopped, but its data directory was not closed cleanly")
            }
        }
        Ok(closed?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.broker.shutdown.begin();
        self.front.close_connections.cancel();
        self.broker.close();
    }
}

impl FrontEnd {
    /// Opens the port. Returns also the requests to create a cluster that arrive there.
    async fn start(
        env: &Env,
        config: &NodeConfig,
        security: Option<&Security>,
        storage: &Storage,
        failure: &FailureSignal,
        tasks: &mut JoinSet<()>,
    ) -> Result<(Self, mpsc::Receiver<InitRequest>), StartError> {
        let addr = config.rpc_addr;
        let failed = |source| StartError::Listen { addr, source };
        let port = env.network.bind(addr).await.map_err(failed)?;
        let tls = security.map(|Security { tls, peer_rule, .. }| {
            let rule = peer_rule.clone();
            let is_node: NodeCheck = Arc::new(move |certificate| rule.check(certificate).is_ok());
            (tls.clone(), is_node)
        });
        let mux = Mux::start(port, config.listener, tls).map_err(failed)?;
        let rpc_addr = mux.local_addr();
        let close_connections = mux.close_token();

        let health = NodeHealth::default();
        let space = SpaceWatch::default();
        let ops_connections = OpsConnections::default();
        let metrics = RpcMetrics::new(&env.telemetry, config.slow_request, kafka::methods());
        let sources = StartupSources {
            build: config.build,
            connections: mux.stats(),
            ops_connections: ops_connections.clone(),
            limits: config.listener,
            security,
            storage,
            space: &space,
            health: &health,
        };
        telemetry::register_startup(&env.telemetry, sources);
        if env.telemetry.exposition().is_some() {
            tasks.spawn(space.clone().run(env.clone(), storage.clone()).boxed());
        }
        let responses = MemoryBudget::new(UNREAD_RESPONSE_BYTES_MAX);
        let shutdown = Shutdown::default();
        let pages = Pages {
            health: health.clone(),
            cluster_id: Arc::default(),
            telemetry: env.telemetry.clone(),
            blocking: env.blocking,
            newest_metrics: Arc::default(),
            responses: responses.clone(),
            access: security.map(|security| Arc::clone(&security.access)),
            nodes: PeerRegistry::default(),
            ops_pages: config.ops_pages.clone(),
        };
        let ops_addr = serve_ops(env, config, &pages, ops_connections, tasks).await?;

        let health_api = HealthApi::new().await;
        tasks.spawn(health_api.clone().run(health.clone()).boxed());
        tasks.spawn(report_failure(failure.clone(), health.clone()).boxed());
        let always_available = grpc::startup_services(&health_api, &responses, &shutdown)
            .map_err(|error| StartError::Setup { what: "reflection", reason: error.to_string() })?;
        let advertise_addr = config.advertise_addr.clone().unwrap_or_else(|| rpc_addr.to_string());
        let (gate, init_requests) = StartupGate::new(always_available, advertise_addr.clone());
        let grpc = GrpcServer::new(gate.clone(), security, metrics.clone(), pages.clone());
        let peers = PeerEndpoint::default();
        let kafka = KafkaEndpoint::default();
        let listener = Listener {
            mux,
            grpc: grpc.clone(),
            peers: peers.clone(),
            kafka: kafka.clone(),
            pages: pages.clone(),
            security: security.cloned(),
            age_max: config.connection_age_max(),
        };
        tasks.spawn(listener.run().boxed());
        let front = Self {
            rpc_addr,
            advertise_addr,
            ops_addr,
            health,
            health_api,
            metrics,
            space,
            pages,
            shutdown,
            gate,
            grpc,
            peers,
            kafka,
            close_connections,
        };
        Ok((front, init_requests))
    }

    /// Serves all requests from now on.
    async fn open(
        &self,
        broker: &Arc<Broker>,
        config: &NodeConfig,
        security: Option<&Security>,
        recovery: ControllerRecovery,
        history: History,
    ) {
        let debug = DebugApi {
            broker: Arc::clone(broker),
            data_dir: config.data_dir.clone(),
            health: self.health.clone(),
            build: config.build,
            node_name: config.node_name.clone(),
            process: config.process.clone(),
            history,
        };
        let cluster_id = broker.view.identity.cluster_id.clone();
        drop(self.pages.cluster_id.set(cluster_id.clone()));
        self.grpc.set_users(broker.users.clone());
        self.gate
            .open(cluster_id, grpc::services(broker, &self.metrics, &self.pages.responses, debug, recovery));
        self.kafka.open(KafkaServer::new(
            Arc::clone(broker),
            self.metrics.clone(),
            self.pages.responses.clone(),
            security.map(|security| Arc::clone(&security.access)),
        ));
        self.health.set_started();
        self.health_api.report(&self.health).await;
    }

    /// Accepts no more requests, and closes the connections once those in progress are complete, at the latest after
    /// `drain_timeout`.
    async fn stop(&mut self, drain_timeout: Duration) {
        let Self { grpc, kafka, health_api, close_connections, .. } = self;
        let mut ended = std::pin::pin!(async { tokio::join!(grpc.stop(), kafka.stop(), health_api.close()) });
        if timeout(drain_timeout, &mut ended).await.is_err() {
            tracing::warn!("closing connections that did not end in time");
            close_connections.cancel();
            drop(timeout(CLOSE_TIMEOUT, ended).await);
        }
    }
}

impl Drop for FrontEnd {
    /// Also closes the connections of a node that did not start.
    fn drop(&mut self) {
        self.close_connections.cancel();
    }
}

/// The steps of the start that change nothing. Returns the certificates and the policy.
async fn check_config(
    env: &Env,
    config: &NodeConfig,
    tasks: &mut JoinSet<()>,
) -> Result<Option<Security>, StartError> {
    config.check()?;
    let security = open_security(env, config, tasks).await?;
    check_data_dir(env, config).await?;
    Ok(security)
}

async fn open_security(
    env: &Env,
    config: &NodeConfig,
    tasks: &mut JoinSet<()>,
) -> Result<Option<Security>, StartError> {
    let Some(settings) = &config.security else { return Ok(None) };
    let (security, watch) = Security::open(env, settings, &config.node_name).await?;
    tasks.spawn(watch.boxed());
    Ok(Some(security))
}

/// Refuses to start a new node in the parent of data directories, which is probably a mistake: it would create an empty
/// cluster, or replace the node whose data are there.
async fn check_data_dir(env: &Env, config: &NodeConfig) -> Result<(), StartError> {
    let disk = Arc::clone(&env.disk);
    let dir = config.data_dir.clone();
    let nested = env.blocking.run(move || nested_data_dirs(&*disk, &dir)).await;
    match nested.into_iter().next() {
        Some(nested) => Err(StartError::ParentOfDataDir { dir: config.data_dir.clone(), nested }),
        None => Ok(()),
    }
}

async fn open_storage(
    env: &Env,
    config: &NodeConfig,
    failure: &FailureSignal,
) -> Result<Storage, StartError> {
    let open_env = env.clone();
    let dir = config.data_dir.clone();
    let settings = config.storage.clone();
    let storage = env.blocking.run(move || Storage::open(&open_env, &dir, settings)).await?;
    let failure = failure.clone();
    storage.on_stopped(Box::new(move |reason| failure.report(FatalError::Storage(reason))));
    Ok(storage)
}

/// The node's identity; `None` if the data directory is empty.
async fn read_node_file(
    env: &Env,
    storage: &Storage,
    config: &NodeConfig,
) -> Result<Option<NodeFile>, StartError> {
    let dir = || config.data_dir.clone();
    if let Some(bytes) = storage.node_file() {
        let file = NodeFile::decode(&bytes).ok_or_else(|| StartError::IdentityUnknown { dir: dir() })?;
        let registered = &file.identity.name;
        // The other nodes would reject the certificate, because they know the node by its former name.
        if *registered != config.node_name && config.security.is_some() {
            let name = config.node_name.clone();
            let registered = registered.clone();
            return Err(StartError::NameChanged { dir: dir(), registered, name });
        }
        if config.bootstrap {
            tracing::info!(identity = %file.identity, "the data directory already belongs to a cluster: bootstrap is ignored");
        }
        return Ok(Some(file));
    }
    let listed = storage.clone();
    if !env.blocking.run(move || listed.partition_ids()).await?.is_empty() {
        return Err(StartError::IdentityMissing { dir: dir() });
    }
    if !config.bootstrap && matches!(config.discovery, Discovery::Alone) {
        return Err(StartError::NotBootstrapped { dir: dir() });
    }
    Ok(None)
}

/// Passes on the result of an identity check. If another server runs with this identity, first sets its file aside.
async fn refuse_copy(
    env: &Env,
    storage: &Storage,
    checked: Result<(), ClusterError>,
) -> Result<(), ClusterError> {
    if matches!(checked, Err(ClusterError::IdentityInUse { .. })) {
        set_identity_aside(env, storage).await;
    }
    checked
}

/// Prevents another start with a copy of a data directory. It would succeed while the original restarts, although the
/// records and votes of the copy are out of date.
async fn set_identity_aside(env: &Env, storage: &Storage) {
    let storage = storage.clone();
    match env.blocking.run(move || storage.set_node_file_aside()).await {
        Ok(()) => tracing::warn!(
            "the file \"node\" in the data directory was renamed to \"node.refused\": no server starts with it"
        ),
        Err(error) => {
            tracing::error!(%error, "cannot rename the file \"node\" in the data directory: do not start a server with it again")
        }
    }
}

async fn start_gossip(
    config: &NodeConfig,
    saved: Option<&NodeFile>,
    advertise_addr: &str,
) -> Result<GossipMembers, StartError> {
    let peers = saved.into_iter().flat_map(|file| &file.peers);
    let known = peers.map(|peer| peer.gossip_addr.clone()).filter(|addr| !addr.is_empty()).collect();
    let tags = GossipMembers::tags(saved.map(|file| &file.identity), advertise_addr);
    let tags = tags.map_err(|error| StartError::Setup { what: "gossip", reason: error.to_string() })?;
    let membership = config.discovery.start(&config.node_name, tags, known).await?;
    Ok(GossipMembers::new(membership, advertise_addr.to_owned()))
}

fn node_registration(config: &NodeConfig, members: &GossipMembers) -> NodeRegistration {
    NodeRegistration {
        name: config.node_name.clone(),
        rpc_addr: members.rpc_addr().to_owned(),
        gossip_addr: members.gossip_addr(),
        rack: config.rack.clone(),
        feature_level: FeatureLevel::SUPPORTED,
    }
}

/// Joins or creates a cluster, and saves the node's identity.
async fn join_or_create_cluster(
    env: &Env,
    storage: &Storage,
    config: &NodeConfig,
    members: &GossipMembers,
    client: &dyn ClusterClient,
    this_node: &NodeRegistration,
    mut init_requests: mpsc::Receiver<InitRequest>,
) -> Result<NodeFile, StartError> {
    let entropy = env.entropy.as_ref();
    let (file, request) = if config.bootstrap {
        if let Some(other) = members.wait_for_a_node().await {
            return Err(StartError::ClusterExists { cluster_id: other.cluster_id, name: other.name });
        }
        (NodeFile::new(NodeIdentity::new_cluster(entropy, &config.node_name)), None)
    } else {
        cluster::join_or_create(members, client, this_node, entropy, &mut init_requests).await?
    };
    let storage = storage.clone();
    let bytes = file.encode();
    env.blocking.run(move || storage.set_node_file(bytes)).await?;
    let identity = &file.identity;
    match identity.node_id {
        FOUNDER => tracing::info!(%identity, "created a cluster"),
        _ => tracing::info!(%identity, "joined the cluster"),
    }
    if let Some(request) = request {
        drop(request.answer.send(Ok(identity.cluster_id.clone())));
    }
    Ok(file)
}

/// The connections between this node and others.
struct PeerConnections {
    /// Sends and routes the messages of Raft.
    peers: Peers,
    /// Sends all other requests.
    peer_client: PeerClient,
    /// Answers the requests of other nodes.
    service: PeerService,
}

fn connect_peers(
    env: &Env,
    config: &NodeConfig,
    identity: &NodeIdentity,
    addresses: &AddressBook,
    security: Option<&Security>,
    front: &FrontEnd,
) -> Result<PeerConnections, StartError> {
    let cluster = identity.cluster_bytes();
    let cluster = cluster.ok_or_else(|| StartError::IdentityUnknown { dir: config.data_dir.clone() })?;
    let this = PeerIdentity { cluster, node: identity.node_id.get() };
    let registry = front.pages.nodes.clone();
    let network = Arc::clone(&env.network);
    let entropy = Arc::clone(&env.entropy);
    let peer_client = match security {
        Some(Security { tls, peer_rule, .. }) => {
            let check = registry.check_server(peer_rule.clone());
            let network = TlsPeerNetwork::new(network, tls.clone(), check, config.connection_age_max());
            PeerClient::new(network, entropy, this, addresses.for_peers())
        }
        None => PeerClient::new(network, entropy, this, addresses.for_peers()),
    };
    let wire = Arc::new(WireNetwork::new(peer_client.clone(), &env.telemetry));
    let peers = Peers::new(identity.node_id, wire, Arc::clone(&env.clock));
    peers.set_archive_rate(config.archive_rate_bytes);
    peers.set_remote_cache_bytes(usize::try_from(config.remote_cache_bytes).unwrap_or(usize::MAX));
    let service = PeerService::new(peers.clone());
    front.peers.open(PeerServer { identity: this, service: service.clone(), registry });
    Ok(PeerConnections { peers, peer_client, service })
}

/// The network for gRPC requests to other nodes.
fn grpc_network(env: &Env, security: Option<&Security>) -> Arc<dyn Network> {
    let network = Arc::clone(&env.network);
    match security {
        Some(security) => Arc::new(TlsClientNetwork::new(network, security.tls.clone())),
        None => network,
    }
}

/// Serves probes and metrics on a port of their own, if the settings have one.
async fn serve_ops(
    env: &Env,
    config: &NodeConfig,
    pages: &Pages,
    connections: OpsConnections,
    tasks: &mut JoinSet<()>,
) -> Result<Option<SocketAddr>, StartError> {
    let Some(addr) = config.ops_addr else { return Ok(None) };
    let failed = |source| StartError::Listen { addr, source };
    let listener = env.network.bind(addr).await.map_err(failed)?;
    let addr = listener.local_addr().map_err(failed)?;
    tracing::info!(%addr, "probes and metrics are served without encryption");
    if !addr.ip().is_loopback() {
        tracing::info!(%addr, "everyone who can reach that address can read this server's metrics: let only your monitoring reach it");
    }
    tasks.spawn(pages.clone().serve_operators(listener, connections).boxed());
    Ok(Some(addr))
}

/// Publishes the node's identity by gossip. Nothing waits for that, because it may take some time.
async fn announce(members: GossipMembers, identity: NodeIdentity) {
    members.announce(&identity, false).await;
}

/// Reports a failure as the node's health. The node still answers, but clients should not use it.
async fn report_failure(failure: FailureSignal, health: NodeHealth) {
    health.set_failed(&failure.wait().await.to_string());
}

/// Ends the node when its replica of the metadata stops: its knowledge of the cluster would be out of date.
async fn watch_metadata(
    env: Env,
    storage: Storage,
    view: ClusterView,
    client: Arc<dyn ClusterClient>,
    timing: RaftTiming,
    recovery: ControllerRecovery,
    failure: FailureSignal,
) {
    while !view.metadata.has_stopped() {
        sleep(CHECK_INTERVAL).await;
    }
    if recovery.has_continued().await {
        // The operator gets the answer before the process ends.
        sleep(CHECK_INTERVAL).await;
        return failure.report(FatalError::ControllerRecovered);
    }
    if let Some(reason) = view.metadata.unsupported() {
        return failure.report(FatalError::MetadataUnsupported(reason.to_owned()));
    }
    let is_quarantined = cluster::quarantine_damaged_metadata(&env, &storage, &view, &*client, timing).await;
    failure.report(if is_quarantined { FatalError::MetadataDamaged } else { FatalError::Metadata });
}

/// Ends the node when it no longer belongs to its cluster.
async fn watch_membership(
    broker: Arc<Broker>,
    storage: Storage,
    client: Arc<dyn ClusterClient>,
    health: NodeHealth,
    failure: FailureSignal,
) {
    let view = &broker.view;
    let identity = view.identity.clone();
    let error = match cluster::wait_for_removal(view, &*client).await {
        Removal::Decommissioned => FatalError::Decommissioned { identity },
        Removal::Removed => FatalError::Removed { identity },
        Removal::InUse(addr) => FatalError::IdentityInUse { identity, addr },
    };
    // The other nodes refuse requests of this one from now on, and leaving gossip takes some seconds. Clients should use
    // another node in the meantime.
    health.set_stopping();
    broker.shutdown.begin();
    if matches!(error, FatalError::IdentityInUse { .. }) {
        // Without leaving gossip, where the other server may have the same name.
        set_identity_aside(&broker.env, &storage).await;
    } else {
        view.gossip.leave().await;
    }
    failure.report(error);
}
