//! Nodes that join a cluster, and those that it rejects.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use varve_api::status::to_status;
use varve_api::v1;
use varve_controller::{Command, FeatureLevel};
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::{Env, SeededEntropy};
use varve_gossip::{MemoryNetwork, Tags};
use varve_replica::{CommandLog, CommandLogSettings, Peers, RaftSettings, RawCommands};
use varve_server::{ClusterError, Discovery, FatalError, Node, NodeConfig, StartError};
use varve_storage::{Storage, StorageConfig};
use varve_types::{ApiError, NodeId, PartitionId, Reason, meta};

use crate::support::{TestNode, config, data_dir, env_on, refused, within};
use crate::test_cluster::TestCluster;

/// A server that answers every call of the cluster service with the same error.
#[derive(Clone)]
struct Refusing(ApiError);

impl Refusing {
    /// Serves on a free port until the test ends.
    async fn start(error: ApiError) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let server = Server::builder().add_service(Self(error));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        addr
    }
}

impl NamedService for Refusing {
    const NAME: &'static str = "varve.v1.ClusterService";
}

impl Service<Request<Body>> for Refusing {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        ready(Ok(to_status(self.0.clone()).into_http()))
    }
}

fn joining(name: &str, rpc_addr: SocketAddr) -> v1::JoinClusterRequest {
    let name = name.to_owned();
    let rpc_addr = rpc_addr.to_string();
    let feature_level = FeatureLevel::SUPPORTED.get();
    v1::JoinClusterRequest { name, rpc_addr, feature_level, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_new_node_with_the_same_name_is_rejected() {
    let node = TestNode::start().await;
    // Both run, but gossip does not know them yet.
    let newcomer = || ApiError::new(Reason::NotInitialized, "it has no id yet");
    let first = Refusing::start(newcomer()).await;
    let second = Refusing::start(newcomer()).await;
    let join = async |addr| node.cluster.clone().join_cluster(joining("same", addr)).await;
    let answers = within(async { tokio::join!(join(first), join(second)) }).await;
    let (refusal, joined, rejected) = match answers {
        (Ok(joined), refusal) => (refusal, joined, second),
        (refusal, joined) => (refusal, joined.unwrap(), first),
    };
    let node_id = joined.into_inner().node_id;
    refused(refusal, Reason::NodeNameTaken);
    // A retry fails too.
    let error = refused(within(join(rejected)).await, Reason::NodeNameTaken);
    assert_eq!(error.number(meta::NODE_ID), Some(node_id));
    let servers = node.cluster.clone().get_servers(v1::GetServersRequest {}).await.unwrap().into_inner();
    let member = servers.servers.iter().find(|server| server.id == node_id).unwrap();
    assert_eq!(member.state(), v1::ServerState::Active);
}

/// It has lost its disk, and its machine can still be reached at the former address.
#[tokio::test(flavor = "multi_thread")]
async fn new_node_with_another_address_replaces_the_former_one() {
    let node = TestNode::start().await;
    let new_addr = SocketAddr::from(([127, 0, 0, 1], 1));
    let newcomer = ApiError::new(Reason::NotInitialized, "it has no id yet").with(meta::NODE_ADDR, new_addr);
    let former_addr = Refusing::start(newcomer).await;
    let join = async |addr| {
        let joined = within(node.cluster.clone().join_cluster(joining("same", addr))).await;
        joined.unwrap().into_inner().node_id
    };
    let former = join(former_addr).await;
    assert_ne!(join(new_addr).await, former, "it gets an id of its own");
}

/// Its configuration was copied from the other one.
#[tokio::test(flavor = "multi_thread")]
async fn new_node_with_the_name_and_address_of_a_running_one_is_rejected() {
    let mut node = TestNode::start().await;
    let server = within(node.cluster.get_servers(v1::GetServersRequest {})).await.unwrap().into_inner();
    let running = server.servers[0].clone();
    assert_eq!(running.rpc_addr, node.node.rpc_addr().to_string());
    let join = node.cluster.join_cluster(joining(&running.name, node.node.rpc_addr()));
    let error = refused(within(join).await, Reason::NodeNameTaken);
    assert_eq!(error.number(meta::NODE_ID), Some(running.id));
    node.create_topic("still-a-member", 1).await;
}

/// Its machine was cloned, and got another name. Both would vote as the same node. The second clone still has the
/// other node's address in its configuration.
#[tokio::test(flavor = "multi_thread")]
async fn node_on_a_copy_of_the_disk_of_a_running_one_does_not_start() {
    let cluster = TestCluster::start(3).await;
    let running = cluster.member(3).node.rpc_addr().to_string();
    for (number, advertise_addr) in [(4, None), (5, Some(running))] {
        let copy = cluster.disks[&3].fork(number as u64);
        let env = Env { network: cluster.switchboard.network_of(number), ..env_on(&copy) };
        let settings = NodeConfig { advertise_addr, ..cluster.settings(number) };
        let error = within(Node::start(env, settings)).await.unwrap_err();
        assert!(matches!(error, StartError::Cluster(ClusterError::IdentityInUse { .. })), "{error}");
    }
    cluster.until_healthy().await;
}

/// Some service managers start it again and again.
#[tokio::test(flavor = "multi_thread")]
async fn refused_copy_of_a_disk_does_not_start_while_the_original_is_down() {
    async fn start(cluster: &TestCluster, disk: &FaultyDisk) -> StartError {
        let env = Env { network: cluster.switchboard.network_of(4), ..env_on(disk) };
        within(Node::start(env, cluster.settings(4))).await.unwrap_err()
    }
    let mut cluster = TestCluster::start(3).await;
    let copy = cluster.disks[&3].fork(4);
    let error = start(&cluster, &copy).await;
    assert!(matches!(error, StartError::Cluster(ClusterError::IdentityInUse { .. })), "{error}");
    cluster.stop(3).await;
    let error = start(&cluster, &copy.crash(CrashMode::SyncedOnly)).await;
    assert!(matches!(error, StartError::IdentityMissing { .. }), "{error}");
}

/// It only finds the original when it registers, because it has no other node to ask before that.
#[tokio::test(flavor = "multi_thread")]
async fn refused_copy_of_the_only_node_does_not_start_again() {
    let original = TestNode::start().await;
    let copy = original.disk.fork(2);
    let error = within(Node::start(env_on(&copy), config())).await.unwrap_err();
    assert!(matches!(error, StartError::Cluster(ClusterError::IdentityInUse { .. })), "{error}");
    let copy = copy.crash(CrashMode::SyncedOnly);
    let error = within(Node::start(env_on(&copy), config())).await.unwrap_err();
    assert!(matches!(error, StartError::IdentityMissing { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_an_old_version_cannot_join() {
    let mut node = TestNode::start().await;
    let addr = SocketAddr::from(([127, 0, 0, 1], 1));
    let old = v1::JoinClusterRequest { feature_level: 0, ..joining("old", addr) };
    let refusal = refused(within(node.cluster.join_cluster(old)).await, Reason::VersionTooOld);
    assert_eq!(refusal.get(meta::FEATURE_LEVEL), Some("1"));

    let cluster = Refusing::start(refusal).await;
    let gossip = MemoryNetwork::new();
    let addr_of = |number: u16| SocketAddr::from(([127, 0, 0, 1], number));
    let mut tags = Tags::try_from([("rpc", cluster.to_string().as_str()), ("id", "1")]).unwrap();
    tags.insert("cluster", node.node.identity().cluster_id.as_str()).unwrap();
    let _member = gossip.join("node-1".to_owned(), addr_of(1), tags);
    let newcomer = gossip.join("old".to_owned(), addr_of(2), Tags::new());
    let discovery = Discovery::Given(Arc::new(newcomer));
    let settings = NodeConfig { bootstrap: false, discovery, ..config() };
    let error = within(Node::start(env_on(&FaultyDisk::new(2)), settings)).await.unwrap_err();
    assert!(matches!(error, StartError::Cluster(ClusterError::VersionTooOld(_))), "{error}");
    assert!(error.to_string().contains("install the version that the other nodes run"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_does_not_start_on_metadata_of_a_newer_version() {
    let TestNode { node, disk, .. } = TestNode::start().await;
    within(node.shutdown()).await.unwrap();

    // Nodes of the next version write this command once all of them support its feature level.
    let level = FeatureLevel::new(FeatureLevel::SUPPORTED.get() + 1);
    let env = env_on(&disk);
    let storage = Storage::open(&env, &data_dir(), StorageConfig::default()).unwrap();
    let this = NodeId::new(1);
    let network = varve_replica::MemoryNetwork::new(Arc::new(SeededEntropy::new(1)));
    let peers = Peers::new(this, network.of(this), Arc::clone(&env.clock));
    let group = RaftSettings { voters: BTreeSet::from([this]), ..RaftSettings::default() };
    let initial = RawCommands::default();
    let settings = CommandLogSettings::default();
    let log = CommandLog::join(&env, &storage, PartitionId::CONTROLLER, &peers, &group, initial, settings);
    let log = within(log).await.unwrap();
    within(log.propose(Command::RaiseFeatureLevel { level }.encode().into())).await.unwrap();
    let disk = disk.crash(CrashMode::SyncedOnly);

    let error = within(Node::start(env_on(&disk), config())).await.unwrap_err();
    assert!(matches!(error, StartError::Fatal(FatalError::MetadataUnsupported(_))), "{error}");
    assert!(error.to_string().contains("this version supports 1 at most"), "{error}");
}
