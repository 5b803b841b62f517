//! The cluster as this node knows it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use tokio::sync::watch;
use tokio::time::sleep;
use varve_controller::{FeatureLevel, Liveness, Metadata, Node, NodeState};
use varve_gossip::MemberStatus;
use varve_types::{ApiError, NodeId, PartitionId, Reason, Timestamp, meta};

use super::addresses::AddressBook;
use super::changes::next_change;
use super::identity::NodeIdentity;
use super::members::{GossipMembers, MemberNode};
use super::state::{MetadataLog, MetadataState};
use crate::shutdown::Shutdown;

/// The cluster as this node knows it: the metadata, the live nodes and their addresses. A clone is another handle.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// This node.
    pub identity: NodeIdentity,
    /// The metadata, and this node's part in the controller's group.
    pub metadata: MetadataLog,
    /// The nodes that gossip shows.
    pub gossip: GossipMembers,
    /// The nodes' addresses.
    pub addresses: AddressBook,
}

/// The cluster as a node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    /// The cluster.
    pub cluster_id: String,
    /// The node that reports it.
    pub server_id: NodeId,
    /// The servers, by id.
    pub servers: Vec<ServerInfo>,
    /// The highest id that a server has or had.
    pub last_server_id: NodeId,
    /// The feature level that the versions of all servers support.
    pub feature_level: FeatureLevel,
}

/// A node of the cluster, as it is shown to clients: they call it a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its address for clients and peers.
    pub rpc_addr: String,
    /// Its address for gossip.
    pub gossip_addr: String,
    /// Its rack; may be empty.
    pub rack: String,
    /// Its intended state.
    pub state: NodeState,
    /// Whether it is alive.
    pub alive: bool,
    /// Whether it leads the controller.
    pub leads_controller: bool,
    /// Whether it votes in the controller's group.
    pub controller_voter: bool,
    /// Replicas that it has.
    pub replicas: u32,
    /// Partitions that it leads.
    pub leaders: u32,
    /// The feature level that its version supports.
    pub feature_level: FeatureLevel,
    /// When its maintenance ends, if it is in maintenance.
    pub maintenance_end: Option<Timestamp>,
}

impl ClusterInfo {
    /// Whether the cluster has removed a node, or declared it lost. False if the report is incomplete.
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        match self.servers.iter().find(|server| server.id == node) {
            Some(server) => server.state == NodeState::Lost,
            None => !self.servers.is_empty() && self.last_server_id >= node,
        }
    }
}

impl ClusterView {
    /// This node.
    #[must_use]
    pub fn this(&self) -> NodeId {
        self.identity.node_id
    }

    /// The metadata as they are known here.
    #[must_use]
    pub fn state(&self) -> Arc<MetadataState> {
        self.metadata.state()
    }

    /// The live nodes, this one included. Without gossip: all nodes.
    #[must_use]
    pub fn alive(&self) -> BTreeSet<NodeId> {
        let known = self.gossip.alive(&self.identity.cluster_id);
        let mut alive = known.unwrap_or_else(|| self.state().nodes().map(|node| node.id).collect());
        alive.insert(self.this());
        alive
    }

    /// The live nodes, and those that get no more replicas. No node counts as absent: only the controller's leader
    /// measures for how long nodes are down.
    #[must_use]
    pub fn liveness(&self) -> Liveness {
        let full = &self.full_disks() | &self.in_maintenance();
        Liveness { alive: self.alive(), full, ..Liveness::default() }
    }

    pub(crate) fn in_maintenance(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let now = self.metadata.append_time();
        let maintained = state.nodes().filter(|node| node.maintenance_end(now).is_some());
        maintained.map(|node| node.id).collect()
    }

    /// The live nodes whose disk is full, as gossip reports them.
    pub(crate) fn full_disks(&self) -> BTreeSet<NodeId> {
        let nodes = self.gossip.alive_nodes(&self.identity.cluster_id);
        nodes.into_values().filter(|node| node.disk_full).map(|node| node.id).collect()
    }

    /// The number of gossip members with this status. Gossip remembers a node that has failed for a day. It counts as one
    /// that has left as soon as the cluster has removed or replaced it.
    #[must_use]
    pub fn gossip_members(&self, status: MemberStatus) -> usize {
        let state = self.state();
        let was_removed = |node: &MemberNode| {
            let is_lost = || state.node(node.id).is_some_and(Node::is_lost);
            node.cluster_id == self.identity.cluster_id && (state.was_removed(node.id) || is_lost())
        };
        self.gossip.count(status, was_removed)
    }

    /// The leader of a partition according to the metadata, unless it has failed since.
    pub(crate) fn leader_hint(&self, partition: PartitionId) -> Option<NodeId> {
        let leader = self.state().placement(partition)?.leader?;
        let alive = self.gossip.alive(&self.identity.cluster_id);
        (leader == self.this() || alive.is_none_or(|alive| alive.contains(&leader))).then_some(leader)
    }

    /// The controller's leader; `None` if it has been silent for an election timeout.
    #[must_use]
    pub fn controller_leader(&self) -> Option<NodeId> {
        self.metadata.progress().leader
    }

    /// All servers of the cluster with their load.
    #[must_use]
    pub fn info(&self) -> ClusterInfo {
        let state = self.state();
        let alive = self.alive();
        let leader = self.controller_leader();
        let voters = self.metadata.members().voters;
        let now = self.metadata.append_time();
        let loads = loads(&state, &alive);
        let gossip = self.gossip.alive_nodes(&self.identity.cluster_id);
        let server = |node: &Node| {
            let load = loads.get(&node.id).copied().unwrap_or_default();
            // Not from the address book, which follows gossip and the metadata only after a moment.
            let rpc_addr = gossip.get(&node.id).map_or(&node.rpc_addr, |member| &member.rpc_addr);
            ServerInfo {
                id: node.id,
                name: node.name.clone(),
                rpc_addr: rpc_addr.clone(),
                gossip_addr: node.gossip_addr.clone(),
                rack: node.rack.clone(),
                state: node.state,
                alive: alive.contains(&node.id),
                leads_controller: leader == Some(node.id),
                controller_voter: voters.contains(&node.id),
                replicas: load.replicas,
                leaders: load.leaders,
                feature_level: node.feature_level,
                maintenance_end: node.maintenance_end(now),
            }
        };
        ClusterInfo {
            servers: state.nodes().map(server).collect(),
            cluster_id: self.identity.cluster_id.clone(),
            last_server_id: state.last_node_id().unwrap_or_default(),
            server_id: self.this(),
            feature_level: state.feature_level(),
        }
    }

    /// Adds the leader's address to a `NOT_LEADER` error that has only its id.
    #[must_use]
    pub fn with_leader_addr(&self, error: ApiError) -> ApiError {
        if error.reason != Reason::NotLeader || error.get(meta::LEADER_ADDR).is_some() {
            return error;
        }
        let leader = error.number(meta::LEADER_ID).map(NodeId::new);
        match leader.and_then(|leader| self.addresses.rpc_addr(leader)) {
            Some(addr) => error.with(meta::LEADER_ADDR, addr),
            None => error,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    replicas: u32,
    leaders: u32,
}

/// The load of each node. A failed node leads nothing, whatever it last reported.
fn loads(metadata: &Metadata, alive: &BTreeSet<NodeId>) -> BTreeMap<NodeId, Load> {
    let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
    for (_, placement) in metadata.placements() {
        for node in placement.replicas.iter().chain(&placement.leaving) {
            loads.entry(*node).or_default().replicas += 1;
        }
        if let Some(leader) = placement.leader.filter(|leader| alive.contains(leader)) {
            loads.entry(leader).or_default().leaders += 1;
        }
    }
    loads
}

/// How long changes are collected before the list is computed again, which counts all partitions.
const COLLECT_TIME: Duration = Duration::from_millis(50);

/// How often the list checks whether the controller's leader has become silent.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The list of servers, computed once for all clients that watch it. A clone is another handle.
#[derive(Clone, Debug)]
pub struct ServerList {
    latest: watch::Receiver<Arc<ClusterInfo>>,
}

impl ServerList {
    /// The list, and the task that keeps it up to date.
    pub(crate) fn new(view: ClusterView) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (publish, latest) = watch::channel(Arc::new(view.info()));
        (Self { latest }, update_server_list(view, publish))
    }

    /// The latest list, which may be some milliseconds old.
    #[must_use]
    pub fn current(&self) -> Arc<ClusterInfo> {
        Arc::clone(&self.latest.borrow())
    }

    /// The list now and after each change, and `None` after each `heartbeat` without one. Ends with an error when the
    /// node stops.
    pub fn watch(
        &self,
        shutdown: Shutdown,
        heartbeat: Duration,
    ) -> impl Stream<Item = Result<Option<Arc<ClusterInfo>>, ApiError>> + Send + use<> {
        let mut latest = self.latest.clone();
        latest.mark_changed();
        stream::unfold(Some((latest, shutdown)), move |watcher| async move {
            let (mut latest, shutdown) = watcher?;
            let list = tokio::select! {
                biased;
                () = shutdown.begun() => return Some((Err(Shutdown::error()), None)),
                changed = latest.changed() => {
                    changed.ok()?;
                    Some(Arc::clone(&latest.borrow_and_update()))
                }
                () = sleep(heartbeat) => None,
            };
            Some((Ok(list), Some((latest, shutdown))))
        })
    }
}

async fn update_server_list(view: ClusterView, publish: watch::Sender<Arc<ClusterInfo>>) {
    let mut metadata = view.metadata.follow();
    let mut gossip = view.gossip.changes();
    let mut controller = view.metadata.partition().follow();
    loop {
        metadata.borrow_and_update();
        gossip.borrow_and_update();
        controller.now();
        let info = view.info();
        let is_led = info.servers.iter().any(|server| server.leads_controller);
        publish_if_new(&publish, info);
        tokio::select! {
            changed = metadata.changed() => if changed.is_err() { return },
            changed = controller.changed() => if changed.is_err() { return },
            () = next_change(&mut gossip) => {}
            () = controller_leader_silent(&view), if is_led => {}
        }
        sleep(COLLECT_TIME).await;
    }
}

/// Returns once the controller's leader has been silent for an election timeout, and no longer counts. Nothing notifies
/// of that.
async fn controller_leader_silent(view: &ClusterView) {
    while view.controller_leader().is_some() {
        sleep(LEADER_CHECK_INTERVAL).await;
    }
}

fn publish_if_new(publish: &watch::Sender<Arc<ClusterInfo>>, info: ClusterInfo) {
    publish.send_if_modified(|latest| {
        let is_new = **latest != info;
        if is_new {
            *latest = Arc::new(info);
        }
        is_new
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, until, within};
    use futures::StreamExt;
    use varve_controller::Command;

    #[tokio::test]
    async fn node_is_listed_with_its_new_address_at_once() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let moved = "host:2";
        let update = Command::UpdateNode {
            node: broker.view.this(),
            rpc_addr: moved.to_owned(),
            gossip_addr: String::new(),
            rack: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        };
        within(broker.topics.change_metadata(update)).await.unwrap();
        let is_listed = async || (broker.view.info().servers[0].rpc_addr == moved).then_some(());
        until("the new address is listed", is_listed).await;
    }

    fn info(id: u64) -> ClusterInfo {
        ClusterInfo { last_server_id: NodeId::new(id), ..ClusterInfo::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn watchers_get_each_change_once() {
        let (publish, latest) = watch::channel(Arc::new(info(1)));
        let list = ServerList { latest };
        let heartbeat = Duration::from_secs(1);
        let mut watches: Vec<_> =
            (0..3).map(|_| Box::pin(list.watch(Shutdown::default(), heartbeat))).collect();
        for id in [1, 2] {
            publish_if_new(&publish, info(id));
            for watch in &mut watches {
                assert_eq!(watch.next().await.unwrap().unwrap(), Some(Arc::new(info(id))));
            }
        }
        publish_if_new(&publish, info(2));
        for watch in &mut watches {
            assert_eq!(watch.next().await.unwrap().unwrap(), None, "a heartbeat");
        }
    }
}
