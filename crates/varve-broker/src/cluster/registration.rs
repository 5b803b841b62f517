//! A node's registration in its cluster: renewed at each start, and lost when the cluster removes the node.
//!
//! A node also stops if another server answers with its id at an address that the cluster has for it. One of the two
//! then has a copy of the other one's data directory. Both would vote in the same elections, so that a partition could
//! have two leaders. Only that answer reveals a copy, because a copied directory looks like that of a server that has
//! crashed.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use varve_controller::{Command, Node, NodeState};
use varve_replica::FollowerState;
use varve_types::{NodeId, Reason};

use super::changes::next_change;
use super::error::ClusterError;
use super::identity::{FOUNDER, NodeIdentity};
use super::join::{ClusterClient, NodeRegistration};
use super::view::{ClusterView, ServerInfo};

/// The pause before the controller is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often a node checks that it receives the latest metadata, and how long it waits for them. Without them, it asks
/// the other nodes whether it still belongs to the cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pause before the other nodes are asked again whether a silent server with this node's identity has failed.
const IDENTITY_CHECK_PAUSE: Duration = Duration::from_millis(500);

/// Longest time for the answers of the other nodes about the identity of this one.
const IDENTITY_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How many other nodes are asked about the identity of this one at the same time.
const ASKED_AT_ONCE: usize = 8;

/// Why a node cannot run with its identity, or no longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It was decommissioned, so that its replicas were moved before.
    Decommissioned,
    /// The cluster has removed it, declared it lost, or given its name to another one.
    Removed,
    /// Another server runs with its identity at this address. One of the two has a copy of the other one's data
    /// directory.
    InUse(String),
}

impl Removal {
    fn into_error(self, identity: &NodeIdentity, data_dir: &Path) -> ClusterError {
        let identity = identity.clone();
        let dir = data_dir.to_owned();
        match self {
            Self::Decommissioned | Self::Removed => ClusterError::Removed { identity, dir },
            Self::InUse(addr) => ClusterError::IdentityInUse { identity, addr },
        }
    }
}

/// Waits until this node may run with its identity. Call it before the node gossips and reports its id.
///
/// This asks the other nodes, at the addresses `others`. If they report the node as alive, but the server at its
/// address does not report its id, that server may be paused, overloaded or starting. This then waits until the server
/// reports its id, or the other nodes report it as failed. A server that is starting at `own_addr` is this one.
///
/// If no other node answers, this does not wait, because the whole cluster may be starting. [`register`] asks again.
///
/// # Errors
/// [`ClusterError::Removed`], or [`ClusterError::IdentityInUse`].
pub async fn check_identity(
    client: &dyn ClusterClient,
    identity: &NodeIdentity,
    own_addr: &str,
    others: Vec<String>,
    data_dir: &Path,
) -> Result<(), ClusterError> {
    let removed = |removal: Removal| removal.into_error(identity, data_dir);
    let mut is_logged = false;
    while let Some(addr) =
        ask_about_identity(client, identity, own_addr, others.clone()).await.map_err(removed)?
    {
        if !is_logged {
            tracing::warn!(
                addr,
                "the other nodes report this node as alive at this address, but the server there does not report its id: waiting until it does, or they report it as failed"
            );
            is_logged = true;
        }
        sleep(IDENTITY_CHECK_PAUSE).await;
    }
    Ok(())
}

/// Asks the other nodes, at the addresses `others`, whether this one may run with its identity. Returns the address at
/// which they report it as alive, if it is not known whether a server with this identity runs there.
///
/// They know whether it was removed or declared lost. If several lost nodes return together, they can have a majority
/// of the controller's former voters, and would continue beside their cluster.
///
/// They also know where the node runs, and the server there is asked for its id. A server that has started finds itself
/// there.
async fn ask_about_identity(
    client: &dyn ClusterClient,
    identity: &NodeIdentity,
    own_addr: &str,
    others: Vec<String>,
) -> Result<Option<String>, Removal> {
    let mut answers =
        stream::iter(others).map(|addr| client.cluster_info(&addr)).buffer_unordered(ASKED_AT_ONCE);
    let deadline = Instant::now() + IDENTITY_CHECK_TIMEOUT;
    let mut known: Option<ServerInfo> = None;
    while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
        let Some(info) = answer.ok().filter(|info| info.cluster_id == identity.cluster_id) else { continue };
        // Other answers may be those of lost nodes.
        if info.has_removed(identity.node_id) {
            return Err(Removal::Removed);
        }
        let this = info.servers.into_iter().find(|server| server.id == identity.node_id);
        // Even a server that counts as failed can run: only its gossip may be blocked.
        known = known.into_iter().chain(this).max_by_key(|server| server.alive);
    }
    let Some(ServerInfo { rpc_addr, alive, .. }) = known else { return Ok(None) };
    match runs_at(client, identity, &rpc_addr).await {
        Ok(true) => Err(Removal::InUse(rpc_addr)),
        // This server itself, which is starting.
        Err(Reason::NoLeader) if rpc_addr == own_addr => Ok(None),
        Err(_) if alive => Ok(Some(rpc_addr)),
        Ok(false) | Err(_) => Ok(None),
    }
}

/// The address at which this node is registered, if another server runs there with its identity.
async fn find_registered_copy(view: &ClusterView, client: &dyn ClusterClient) -> Option<String> {
    let registered = view.state().node(view.this())?.rpc_addr.clone();
    if registered == view.gossip.rpc_addr() {
        return None;
    }
    let is_copy = runs_at(client, &view.identity, &registered).await == Ok(true);
    is_copy.then_some(registered)
}

/// Whether a server with this identity runs at an address. Fails if the server there does not report its id.
async fn runs_at(client: &dyn ClusterClient, identity: &NodeIdentity, addr: &str) -> Result<bool, Reason> {
    let answer = timeout(IDENTITY_CHECK_TIMEOUT, client.cluster_info(addr)).await;
    let info = answer.map_err(|_| Reason::Deadline)?.map_err(|error| error.reason)?;
    Ok(info.cluster_id == identity.cluster_id && info.server_id == identity.node_id)
}

/// Waits until this node knows the current metadata, and registers what has changed about it since its last start.
/// Waits for as long as the controller has no leader.
///
/// # Errors
/// If the cluster has removed the node, or refuses it, or another server runs with its identity.
pub async fn register(
    view: &ClusterView,
    client: &dyn ClusterClient,
    this: &NodeRegistration,
    data_dir: &Path,
) -> Result<(), ClusterError> {
    let removed = |removal: Removal| removal.into_error(&view.identity, data_dir);
    let since = Instant::now();
    let mut logged = None;
    loop {
        let received = receive_latest_metadata(view).await;
        // Even without the latest metadata: the leader may send them to the other server.
        if let Some(addr) = find_registered_copy(view, client).await {
            return Err(removed(Removal::InUse(addr)));
        }
        let reason = match received {
            Ok(()) => {
                let Some(command) = registration_command(view, this).map_err(removed)? else { return Ok(()) };
                match view.metadata.propose(command).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(refusal)) => return Err(ClusterError::Refused(refusal.to_string())),
                    Err(error) => error.to_string(),
                }
            }
            Err(reason) => reason,
        };
        if since.elapsed() >= CHECK_INTERVAL {
            if logged.as_ref() != Some(&reason) {
                let voters = describe_voters(view);
                tracing::warn!(reason, voters, "waiting for the controller's leader");
                logged = Some(reason);
            }
            // The leader sends no metadata to a removed node. It may also send them to another server with the same
            // identity: if both start at the same time, neither finds the other.
            let others = view.addresses.others(view.this());
            let own_addr = view.gossip.rpc_addr();
            ask_about_identity(client, &view.identity, own_addr, others).await.map_err(removed)?;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Waits a short time until this node has the latest metadata. Returns the reason if it does not get them.
async fn receive_latest_metadata(view: &ClusterView) -> Result<(), String> {
    match timeout(CHECK_INTERVAL, view.metadata.barrier()).await {
        Ok(received) => received.map_err(|error| error.to_string()),
        Err(_) => Err("this node has not received the latest metadata".to_owned()),
    }
}

/// The command that registers this node; `None` if the metadata already describe it correctly.
fn registration_command(view: &ClusterView, this: &NodeRegistration) -> Result<Option<Command>, Removal> {
    let id = view.this();
    let state = view.state();
    let NodeRegistration { name, rpc_addr, gossip_addr, rack, feature_level } = this.clone();
    match state.node(id) {
        Some(node) if node.is_lost() => Err(Removal::Removed),
        Some(node) if is_up_to_date(node, this) => Ok(None),
        Some(_) => Ok(Some(Command::UpdateNode { node: id, rpc_addr, gossip_addr, rack, feature_level })),
        // The first node of a new cluster registers itself.
        None if id == FOUNDER && state.last_node_id().is_none() => Ok(Some(Command::RegisterNode {
            name,
            rpc_addr,
            gossip_addr,
            rack,
            feature_level,
            replaces: None,
        })),
        None => Err(Removal::Removed),
    }
}

fn is_up_to_date(node: &Node, this: &NodeRegistration) -> bool {
    node.rpc_addr == this.rpc_addr
        && node.gossip_addr == this.gossip_addr
        && node.rack == this.rack
        && node.feature_level == this.feature_level
}

/// The voters of the controller with their addresses.
fn describe_voters(view: &ClusterView) -> String {
    let voters = view.metadata.members().voters.into_iter();
    let described = voters.map(|node| match view.addresses.rpc_addr(node) {
        Some(addr) => format!("{node} ({addr})"),
        None => node.to_string(),
    });
    described.collect::<Vec<_>>().join(", ")
}

/// Whether this node leads the controller, and another live node does not answer it.
fn is_ignored(view: &ClusterView) -> bool {
    let followers = view.metadata.followers();
    let answers =
        |node: &NodeId| *node == view.this() || followers.get(node).is_some_and(FollowerState::is_reachable);
    view.controller_leader() == Some(view.this()) && !view.alive().iter().all(answers)
}

/// Returns once this node can no longer run with its identity, and why.
///
/// Of two servers with the same identity, this stops the one that the rest of the cluster no longer uses. That can be
/// the original: a copy can start while the other nodes report the original as failed. The copy then votes and
/// acknowledges records in its place. If the original continued, these votes and records would be lost.
pub async fn wait_for_removal(view: &ClusterView, client: &dyn ClusterClient) -> Removal {
    let mut metadata = view.metadata.follow();
    loop {
        let state = view.state();
        let is_draining = match state.node(view.this()) {
            Some(node) if !node.is_lost() => node.state == NodeState::Draining,
            // A node that was replaced has a successor of the same name.
            None if state.node_by_name(&view.identity.name).is_none() => return Removal::Decommissioned,
            _ => return Removal::Removed,
        };
        if let Some(addr) = find_registered_copy(view, client).await {
            return Removal::InUse(addr);
        }
        if timeout(CHECK_INTERVAL, next_change(&mut metadata)).await.is_ok() {
            continue;
        }
        // A node that was removed, or whose place a copy has taken, receives no more metadata. If it leads the
        // controller with others that were removed, it receives no answers from the rest of the cluster.
        if receive_latest_metadata(view).await.is_ok() && !is_ignored(view) {
            continue;
        }
        let own_addr = view.gossip.rpc_addr();
        let others = view.addresses.others(view.this());
        match ask_about_identity(client, &view.identity, own_addr, others).await {
            Err(Removal::Removed) if is_draining => return Removal::Decommissioned,
            Err(Removal::Removed) => return Removal::Removed,
            // Otherwise, this node itself has answered.
            Err(Removal::InUse(addr)) if addr != own_addr => return Removal::InUse(addr),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::pause;
    use varve_controller::FeatureLevel;

    use super::*;
    use crate::cluster::{ClusterInfo, GossipMembers};
    use crate::test_cluster::{NO_ADDR, TestClient, TestCluster, until, within};

    /// Starts to register a server at an address, with the identity of `view`.
    async fn register_at(
        rpc_addr: &str,
        view: &ClusterView,
        client: &TestClient,
    ) -> Result<(), ClusterError> {
        let this = NodeRegistration {
            name: view.identity.name.clone(),
            rpc_addr: rpc_addr.to_owned(),
            gossip_addr: String::new(),
            rack: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        };
        within(register(view, client, &this, Path::new("data"))).await
    }

    #[tokio::test]
    async fn identity_of_a_running_server_is_refused() {
        let cluster_id = "c1".repeat(16);
        let node_id = NodeId::new(2);
        let identity = NodeIdentity { cluster_id: cluster_id.clone(), node_id, name: "node-2".to_owned() };
        // `there` is the answer at the address where node 3 knows node 2: the id of the server, or an error.
        let check = async |there: Result<u64, Reason>, alive: bool| {
            let known =
                ServerInfo { id: node_id, rpc_addr: "host:2".to_owned(), alive, ..ServerInfo::default() };
            let info = |id: u64| ClusterInfo {
                cluster_id: cluster_id.clone(),
                server_id: NodeId::new(id),
                servers: vec![known.clone()],
                ..ClusterInfo::default()
            };
            let client = TestClient::default();
            client.set_info("host:3", info(3));
            match there {
                Ok(id) => client.set_info("host:2", info(id)),
                Err(reason) => client.set_error("host:2", reason),
            }
            // Node 1 does not run.
            let others = ["host:1", "host:3"].map(str::to_owned).into();
            check_identity(&client, &identity, "host:2", others, Path::new("data")).await
        };
        // The others report it as failed if only its gossip is blocked.
        for alive in [true, false] {
            let refused = check(Ok(2), alive).await;
            assert!(matches!(refused, Err(ClusterError::IdentityInUse { addr, .. }) if addr == "host:2"));
        }
        assert!(check(Err(Reason::NoLeader), true).await.is_ok(), "it is the server that starts");
        assert!(check(Ok(4), true).await.is_ok(), "another node uses its former address");
    }

    /// It may be paused, have too much load, or be starting. A copy that takes its place lacks the newest records.
    #[tokio::test(start_paused = true)]
    async fn identity_of_a_silent_server_is_free_only_after_it_has_failed() {
        let cluster_id = "c1".repeat(16);
        let node_id = NodeId::new(2);
        let identity = NodeIdentity { cluster_id: cluster_id.clone(), node_id, name: "node-2".to_owned() };
        let info = |server_id, alive| {
            let known =
                ServerInfo { id: node_id, rpc_addr: "host:2".to_owned(), alive, ..Default::default() };
            let cluster_id = cluster_id.clone();
            ClusterInfo { cluster_id, server_id, servers: vec![known], ..Default::default() }
        };
        let client = TestClient::default();
        let other = NodeId::new(3);
        let silent = Reason::Unreachable;
        let starting = Reason::NoLeader;
        for (there, has_failed) in [(silent, true), (silent, false), (starting, true), (starting, false)] {
            client.set_info("host:3", info(other, true));
            client.set_error("host:2", there);
            let others = vec!["host:3".to_owned()];
            let checked = check_identity(&client, &identity, "host:copy", others, Path::new("data"));
            let change = async {
                sleep(3 * CHECK_INTERVAL).await;
                match has_failed {
                    true => client.set_info("host:3", info(other, false)),
                    false => client.set_info("host:2", info(node_id, true)),
                }
            };
            let (checked, ()) = within(async { tokio::join!(checked, change) }).await;
            assert_eq!(checked.is_ok(), has_failed, "{there:?}: {checked:?}");
        }
    }

    #[tokio::test]
    async fn lost_node_does_not_start_again() {
        let cluster_id = "c1".repeat(16);
        let node_id = NodeId::new(2);
        let identity = NodeIdentity { cluster_id: cluster_id.clone(), node_id, name: "node-2".to_owned() };
        let client = TestClient::default();
        let info = |state| ClusterInfo {
            cluster_id: cluster_id.clone(),
            servers: vec![ServerInfo { id: node_id, state, ..ServerInfo::default() }],
            ..ClusterInfo::default()
        };
        let check = async || {
            let others = ["host:1", "host:3"].map(str::to_owned).into();
            check_identity(&client, &identity, "host:2", others, Path::new("data")).await
        };
        client.set_info("host:1", info(NodeState::Active));
        client.set_info("host:3", info(NodeState::Active));
        assert!(check().await.is_ok());
        // Node 1 is lost, too, and has returned.
        client.set_info("host:3", info(NodeState::Lost));
        assert!(matches!(check().await, Err(ClusterError::Removed { .. })));
    }

    /// They have started at the same time, so that neither found the other one.
    #[tokio::test]
    async fn one_of_two_servers_with_the_same_identity_remains() {
        let cluster = TestCluster::start(1).await;
        let registered = &cluster.any().view;
        let cluster_id = registered.identity.cluster_id.clone();
        let server_id = registered.this();
        cluster.client.set_info(NO_ADDR, ClusterInfo { cluster_id, server_id, ..ClusterInfo::default() });
        let gossip = GossipMembers::new(None, "host:copy".to_owned());
        let copy = ClusterView { gossip, ..registered.clone() };
        let refused = register_at("host:copy", &copy, &cluster.client).await;
        assert!(matches!(refused, Err(ClusterError::IdentityInUse { addr, .. }) if addr == NO_ADDR));
        let removal = within(wait_for_removal(&copy, &*cluster.client)).await;
        assert_eq!(removal, Removal::InUse(NO_ADDR.to_owned()), "it ran before the other one registered");
    }

    /// Isolates a server, and starts another one with its identity at `addr`, where the others reach it.
    async fn isolate_original(cluster: &TestCluster, addr: &str) -> ClusterView {
        let follows =
            |view: &&ClusterView| view.controller_leader().is_some_and(|leader| leader != view.this());
        let find_follower =
            async || cluster.brokers.values().map(|broker| &broker.view).find(follows).cloned();
        let view = until("another node leads the controller", find_follower).await;
        cluster.network.isolate(view.this());
        let cluster_id = view.identity.cluster_id.clone();
        let id = view.this();
        let known = ServerInfo { id, rpc_addr: addr.to_owned(), alive: true, ..ServerInfo::default() };
        let info = ClusterInfo { cluster_id, server_id: id, servers: vec![known], ..ClusterInfo::default() };
        // The others have this address.
        cluster.client.set_info(NO_ADDR, info.clone());
        cluster.client.set_info(addr, info);
        pause();
        view
    }

    /// The others reach only one of the two, at the address that both advertise.
    #[tokio::test]
    async fn server_without_metadata_is_refused_if_another_one_has_its_identity() {
        let cluster = TestCluster::start(3).await;
        let view = isolate_original(&cluster, NO_ADDR).await;
        let refused = register_at(NO_ADDR, &view, &cluster.client).await;
        assert!(matches!(refused, Err(ClusterError::IdentityInUse { addr, .. }) if addr == NO_ADDR));
    }

    /// It does not receive the metadata with the new address.
    #[tokio::test]
    async fn isolated_server_stops_if_a_copy_has_taken_its_place() {
        let cluster = TestCluster::start(3).await;
        let view = isolate_original(&cluster, "host:copy").await;
        let removal = within(wait_for_removal(&view, &*cluster.client)).await;
        assert_eq!(removal, Removal::InUse("host:copy".to_owned()));
    }
}
