//! How a node without a cluster joins or creates one.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use varve_controller::FeatureLevel;
use varve_env::Entropy;
use varve_types::{ApiError, NodeId, Reason};

use super::changes::next_change;
use super::error::ClusterError;
use super::identity::{KnownPeer, NodeFile, NodeIdentity};
use super::members::{GossipMembers, MemberNode};
use super::view::{ClusterInfo, ServerInfo};

/// Longest wait for one node's answer to a request to join. It includes that node's wait for the controller's leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node tries to join while another one has its name. The name of a node that has stopped is free sooner.
const NAME_TAKEN_MAX: Duration = Duration::from_secs(60);

/// The pause before the nodes are asked again; it doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The properties that a node registers in its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRegistration {
    /// Its name.
    pub name: String,
    /// Its address for clients and peers.
    pub rpc_addr: String,
    /// Its address for gossip.
    pub gossip_addr: String,
    /// Its rack; may be empty.
    pub rack: String,
    /// The feature level that its version supports.
    pub feature_level: FeatureLevel,
}

/// The answer to a node that has joined.
#[derive(Clone, Debug)]
pub struct JoinedCluster {
    /// The cluster.
    pub cluster_id: String,
    /// The id of the new node.
    pub node_id: NodeId,
    /// All servers.
    pub servers: Vec<ServerInfo>,
}

/// Requests to other nodes without a peer connection: this node has not joined the cluster yet, or was removed from it.
pub trait ClusterClient: Send + Sync + Debug {
    /// Asks the node at an address to describe its cluster.
    fn cluster_info(&self, addr: &str) -> BoxFuture<'_, Result<ClusterInfo, ApiError>>;

    /// Asks the node at an address to add a new node to its cluster.
    fn join(&self, addr: &str, node: &NodeRegistration) -> BoxFuture<'_, Result<JoinedCluster, ApiError>>;
}

/// A client's request to create a cluster. The answer is the cluster's id.
#[derive(Debug)]
pub struct InitRequest {
    /// Receives the answer.
    pub answer: oneshot::Sender<Result<String, ApiError>>,
}

/// Waits until gossip shows a cluster, and joins it, or until a client asks to create one. In that case the client's
/// request is returned too: answer it once the node's identity is on the disk.
///
/// # Errors
/// If the cluster does not accept a node of this version, or a running node has its name.
pub async fn join_or_create(
    members: &GossipMembers,
    client: &dyn ClusterClient,
    this: &NodeRegistration,
    entropy: &dyn Entropy,
    init_requests: &mut mpsc::Receiver<InitRequest>,
) -> Result<(NodeFile, Option<InitRequest>), ClusterError> {
    let mut changes = members.changes();
    let mut logged = String::new();
    let mut pause = PAUSE_MIN;
    let mut taken_since = None;
    tracing::info!(
        name = this.name,
        "this node belongs to no cluster yet: it joins one that it finds by gossip, or creates one on request"
    );
    loop {
        changes.borrow_and_update();
        match join(members, client, this).await {
            Ok(Some(file)) => return Ok((file, None)),
            Ok(None) => {}
            // Another attempt would fail too, because the cluster's feature level never falls.
            Err(error) if error.reason == Reason::VersionTooOld => {
                return Err(ClusterError::VersionTooOld(error.message));
            }
            // Further attempts would replace the other node as soon as that one restarts.
            Err(error)
                if error.reason == Reason::NodeNameTaken
                    && taken_since.get_or_insert_with(Instant::now).elapsed() >= NAME_TAKEN_MAX =>
            {
                return Err(ClusterError::NameTaken(error.message));
            }
            Err(error) if error.message == logged => {}
            Err(error) => {
                tracing::warn!(%error, "cannot join the cluster yet: trying again");
                logged = error.message;
            }
        }
        tokio::select! {
            biased;
            Some(request) = init_requests.recv() => {
                // The port for clients opens before gossip starts, which may not show an existing cluster yet.
                members.wait_for_a_node().await;
                match members.nodes().first() {
                    Some(other) => refuse_init(request, other),
                    None => {
                        let identity = NodeIdentity::new_cluster(entropy, &this.name);
                        return Ok((NodeFile::new(identity), Some(request)));
                    }
                }
            }
            () = next_change(&mut changes) => pause = PAUSE_MIN,
            () = sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
        }
    }
}

/// Asks the live nodes one after another to add this one; `None` if there is none.
async fn join(
    members: &GossipMembers,
    client: &dyn ClusterClient,
    this: &NodeRegistration,
) -> Result<Option<NodeFile>, ApiError> {
    let nodes: Vec<MemberNode> = members.nodes().into_iter().filter(|node| node.alive).collect();
    let clusters: BTreeSet<&str> = nodes.iter().map(|node| node.cluster_id.as_str()).collect();
    if clusters.len() > 1 {
        let clusters = clusters.into_iter().collect::<Vec<_>>().join(", ");
        let message =
            format!("gossip shows nodes of several clusters ({clusters}): give each its own gossip key");
        return Err(ApiError::new(Reason::ChangeRefused, message));
    }
    let mut refusal = None;
    for MemberNode { rpc_addr, .. } in &nodes {
        let answer = timeout(ANSWER_TIMEOUT, client.join(rpc_addr, this)).await;
        let late = |_| Err(ApiError::new(Reason::Deadline, format!("{rpc_addr} did not answer in time")));
        match answer.unwrap_or_else(late) {
            Ok(joined) => return Ok(Some(node_file(joined, &this.name))),
            Err(error) if error.reason == Reason::VersionTooOld => return Err(error),
            Err(error) => refusal = Some(error),
        }
    }
    match refusal {
        Some(error) => Err(error),
        None => Ok(None),
    }
}

fn node_file(joined: JoinedCluster, name: &str) -> NodeFile {
    let JoinedCluster { cluster_id, node_id, servers } = joined;
    let identity = NodeIdentity { cluster_id, node_id, name: name.to_owned() };
    let known = |server: ServerInfo| KnownPeer {
        id: server.id,
        rpc_addr: server.rpc_addr,
        gossip_addr: server.gossip_addr,
    };
    let peers = servers.into_iter().filter(|server| server.id != identity.node_id).map(known);
    NodeFile { peers: peers.collect(), identity }
}

fn refuse_init(request: InitRequest, other: &MemberNode) {
    let message = format!(
        "node {} ({}) already belongs to cluster {}: this node will join it",
        other.id, other.name, other.cluster_id
    );
    drop(request.answer.send(Err(ApiError::new(Reason::ClusterExists, message))));
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use varve_env::SeededEntropy;
    use varve_gossip::{MemoryNetwork, Tags};

    use super::*;
    use crate::test_cluster::TestClient;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// Adds the only node of a cluster to gossip.
    fn start_founder(gossip: &MemoryNetwork, entropy: &SeededEntropy) {
        let founder = NodeIdentity::new_cluster(entropy, "node-1");
        gossip.join("node-1", addr(1), GossipMembers::tags(Some(&founder), "host:1").unwrap());
    }

    /// Adds a node without a cluster to gossip.
    fn start_new_node(gossip: &MemoryNetwork) -> (GossipMembers, NodeRegistration) {
        let membership = gossip.join("node-2", addr(2), Tags::new());
        let members = GossipMembers::new(Some(Arc::new(membership)), "host:2".to_owned());
        let registration = NodeRegistration {
            name: "node-2".to_owned(),
            rpc_addr: "host:2".to_owned(),
            gossip_addr: String::new(),
            rack: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        };
        (members, registration)
    }

    #[tokio::test(start_paused = true)]
    async fn node_gives_up_if_a_running_one_keeps_its_name() {
        let gossip = MemoryNetwork::new();
        let entropy = SeededEntropy::new(1);
        start_founder(&gossip, &entropy);
        let (members, this) = start_new_node(&gossip);
        let (_sender, mut init_requests) = mpsc::channel(1);
        let joined =
            join_or_create(&members, &TestClient::default(), &this, &entropy, &mut init_requests).await;
        assert!(matches!(joined, Err(ClusterError::NameTaken(_))), "{joined:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_arrives_before_gossip_shows_the_cluster_creates_no_other_one() {
        let gossip = MemoryNetwork::new();
        let entropy = SeededEntropy::new(1);
        let (members, this) = start_new_node(&gossip);
        gossip.partition(&["node-2"]);
        start_founder(&gossip, &entropy);
        let (sender, mut init_requests) = mpsc::channel(1);
        let (answer, answered) = oneshot::channel();
        sender.send(InitRequest { answer }).await.unwrap();
        let client = TestClient::default();
        let created = join_or_create(&members, &client, &this, &entropy, &mut init_requests);
        let refusal = async {
            // The time is simulated, and passes when the node waits.
            sleep(Duration::from_millis(1)).await;
            gossip.heal();
            answered.await.unwrap().unwrap_err()
        };
        tokio::select! {
            created = created => panic!("{created:?}"),
            error = refusal => assert_eq!(error.reason, Reason::ClusterExists),
        }
    }
}
