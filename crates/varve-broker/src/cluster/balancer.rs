//! Balances the cluster on the controller's leader: places replicas, and chooses the voters of the controller's group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use varve_controller::{Liveness, Metadata, Node, NodeState, controller_voters, plan};
use varve_replica::{FollowerState, Partition, RaftGroupError, RaftMembers};
use varve_types::NodeId;

use super::changes::next_change;
use super::state::MetadataLog;
use super::view::ClusterView;

/// How often the cluster is checked while nothing changes.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Shortest pause between two rounds: each examines all partitions.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// Longest time for one change of the controller's group, or of the metadata, before it is tried again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that gossips but was unreachable for this time counts as failed: it may have published a wrong address, and
/// must not hold up changes.
const UNREACHABLE_MAX: Duration = Duration::from_secs(5);

/// A new node that gossips but has never answered this leader counts as absent after this time. It must be longer than
/// DNS answers are cached: in Kubernetes, a new pod may be reachable by its name only after 30 seconds.
const NEVER_REACHED_MAX: Duration = Duration::from_secs(40);

/// A node that is being decommissioned counts as absent once it has failed for this time: its replicas have to be moved
/// anyway. This is longer than a restart. Partitions with two replicas then continue without the node, which deletes
/// its own replicas when it returns.
const DRAINING_FAILED_MAX: Duration = Duration::from_secs(60);

/// How long no intact replicas are moved to a node after its disk was full, or a new replica on it has stalled. When the
/// unfinished copies are removed, it has space again, and the same moves would begin at once.
const AVOIDED_TIME: Duration = Duration::from_secs(3600);

/// Balances the cluster while this node leads the controller. A node that has failed for `replacement_delay` is
/// replaced. Returns when the node stops.
pub(crate) async fn balance(view: ClusterView, replacement_delay: Duration) {
    let mut metadata = view.metadata.follow();
    let mut gossip = view.gossip.changes();
    let mut balancer = Balancer::new(view, replacement_delay);
    loop {
        metadata.borrow_and_update();
        gossip.borrow_and_update();
        balancer.round().await;
        sleep(ROUND_PAUSE).await;
        tokio::select! {
            changed = metadata.changed() => if changed.is_err() { return },
            () = next_change(&mut gossip) => {}
            () = balancer.group_changed() => {}
            () = sleep(ROUND_INTERVAL) => {}
        }
    }
}

#[derive(Debug)]
struct Balancer {
    view: ClusterView,
    replacement_delay: Duration,
    /// The nodes that have failed.
    failed: NodeTimers,
    /// The nodes that gossip but do not answer this leader.
    unreachable: NodeTimers,
    /// The nodes in maintenance, at the last check.
    in_maintenance: BTreeSet<NodeId>,
    /// The nodes whose disk was full, or on which a new replica has stalled, each with the last time.
    avoided: BTreeMap<NodeId, Instant>,
    /// The change of the controller's group that is in progress, if any. It returns whether it succeeded.
    group_change: JoinSet<bool>,
}

impl Balancer {
    fn new(view: ClusterView, replacement_delay: Duration) -> Self {
        Self {
            view,
            replacement_delay,
            failed: NodeTimers::default(),
            unreachable: NodeTimers::default(),
            in_maintenance: BTreeSet::new(),
            avoided: BTreeMap::new(),
            group_change: JoinSet::new(),
        }
    }

    /// Returns once the current change of the controller's group has succeeded, because the next one may be due. A
    /// failed one is tried again in the next round.
    async fn group_changed(&mut self) {
        if !matches!(self.group_change.join_next().await, Some(Ok(true))) {
            std::future::pending::<()>().await;
        }
    }

    /// Starts the changes that are due now, if this node leads the controller.
    async fn round(&mut self) {
        let leads = self.view.controller_leader() == Some(self.view.this());
        // With the metadata of the last snapshot, it would remove voters that have joined since.
        let knows_all_changes = leads && self.view.metadata.leads_with_current_state();
        let state = self.view.state();
        // Also while another node leads, because this one can be the next leader. From the same state as `plan`, whose
        // commands remove stalled replicas from the metadata.
        self.remember_avoided(&state);
        if !leads {
            self.failed = NodeTimers::default();
            self.unreachable = NodeTimers::default();
        }
        if !knows_all_changes {
            return;
        }
        let gossiping = self.view.alive();
        let followers = self.view.metadata.followers();
        let liveness = self.liveness(&gossiping, &followers);
        let members = self.view.metadata.members();
        while self.group_change.try_join_next().is_some() {}
        if self.group_change.is_empty() {
            let keeps_up = |node: &NodeId| {
                members.voters.contains(node) || followers.get(node).is_some_and(FollowerState::is_in_sync)
            };
            let alive = liveness.alive.iter().copied().filter(keeps_up).collect();
            let eligible = Liveness { alive, ..liveness.clone() };
            if let Some(change) = next_group_change(&self.view, &gossiping, &eligible, &members) {
                self.group_change.spawn(change_group(self.view.metadata.clone(), change));
            }
        }
        // The replicas on a node in maintenance wait for its return. The controller replaces it as a voter, because
        // that copies nothing.
        let absent = &liveness.absent - &self.in_maintenance;
        for command in plan(&state, &Liveness { absent, ..liveness }, &members.voters) {
            tracing::info!(?command, "the controller changes the cluster");
            match timeout(ATTEMPT_TIMEOUT, self.view.metadata.propose(command)).await {
                Ok(Ok(Ok(_))) => {}
                // The cluster has changed in the meantime.
                Ok(Ok(Err(refusal))) => tracing::debug!(%refusal, "the change is out of date"),
                Ok(Err(error)) => return tracing::warn!(%error, "the controller cannot change the cluster"),
                Err(_) => return tracing::warn!("the controller's change was not committed in time"),
            }
        }
    }

    /// Remembers the nodes that get no intact replicas for [`AVOIDED_TIME`].
    fn remember_avoided(&mut self, metadata: &Metadata) {
        let stalled = metadata.placements().filter_map(|(_, placement)| placement.stalled);
        let nodes = self.view.full_disks().into_iter().chain(stalled);
        self.avoided.extend(nodes.map(|node| (node, Instant::now())));
        self.avoided.retain(|_, last| last.elapsed() < AVOIDED_TIME);
    }

    /// Which nodes are alive, which have been absent for so long that they are replaced, and which get no more
    /// replicas.
    fn liveness(
        &mut self,
        gossiping: &BTreeSet<NodeId>,
        followers: &BTreeMap<NodeId, FollowerState>,
    ) -> Liveness {
        let this = self.view.this();
        let state = self.view.state();
        let answers =
            |node: &NodeId| *node == this || followers.get(node).is_some_and(FollowerState::is_reachable);
        self.unreachable.update(gossiping.iter().copied().filter(|node| !answers(node)).collect());
        let mut alive = gossiping.clone();
        for node in self.unreachable.longer_than(UNREACHABLE_MAX) {
            alive.remove(&node);
        }
        let in_maintenance = self.view.in_maintenance();
        // A node may return a little late from its maintenance, so the delay begins again at the end.
        self.failed.restart(&(&self.in_maintenance - &in_maintenance));
        self.in_maintenance = in_maintenance;
        self.failed.update(state.nodes().map(|node| node.id).filter(|node| !alive.contains(node)).collect());
        let mut absent: BTreeSet<NodeId> = self.failed.longer_than(self.replacement_delay).collect();
        let has_never_answered =
            |node: &NodeId| followers.get(node).is_none_or(|state| state.matched.is_none());
        // A node with replicas is not new. It has not answered this leader yet, but may still do so: perhaps only the
        // connection between the two is broken, or its disk is full.
        let has_replicas = |node: &NodeId| {
            state
                .placements()
                .any(|(_, placement)| placement.is_settled() && placement.replicas.contains(node))
        };
        let never_reached = self.unreachable.longer_than(NEVER_REACHED_MAX).filter(has_never_answered);
        absent.extend(never_reached.filter(|node| !has_replicas(node)));
        let is_draining = |id: &NodeId| state.node(*id).is_some_and(|node| node.state == NodeState::Draining);
        absent.extend(self.failed.longer_than(DRAINING_FAILED_MAX).filter(is_draining));
        let full = self.view.liveness().full;
        let avoided = self.avoided.keys().copied().collect();
        Liveness { alive, absent, full, avoided }
    }
}

/// Measures for how long nodes have been in a state, such as unreachable.
#[derive(Debug, Default)]
struct NodeTimers(BTreeMap<NodeId, Instant>);

impl NodeTimers {
    /// Sets the nodes that are in the state now. The timers of the others end.
    fn update(&mut self, nodes: BTreeSet<NodeId>) {
        let now = Instant::now();
        let since = |node: NodeId| (node, self.0.get(&node).copied().unwrap_or(now));
        self.0 = nodes.into_iter().map(since).collect();
    }

    /// The timers of these nodes begin again with the next update.
    fn restart(&mut self, nodes: &BTreeSet<NodeId>) {
        self.0.retain(|node, _| !nodes.contains(node));
    }

    fn longer_than(&self, time: Duration) -> impl Iterator<Item = NodeId> {
        let long = self.0.iter().filter(move |(_, since)| since.elapsed() >= time);
        long.map(|(node, _)| *node)
    }
}

/// A change of the controller's group.
enum RaftGroupChange {
    HandOver(NodeId),
    AddLearner(NodeId),
    RemoveLearner(NodeId),
    ChangeVoters(BTreeSet<NodeId>),
}

impl fmt::Display for RaftGroupChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HandOver(node) => {
                write!(f, "let node {node} lead, because this node is in maintenance or its disk is full")
            }
            Self::AddLearner(node) => write!(f, "add the new node {node} as a learner"),
            Self::RemoveLearner(node) => write!(f, "remove the learner {node}, which left the cluster"),
            Self::ChangeVoters(voters) => {
                let voters: Vec<String> = voters.iter().map(ToString::to_string).collect();
                write!(f, "make nodes {} the voters", voters.join(", "))
            }
        }
    }
}

/// The next change of the controller's group, if one is due. `eligible` has the live nodes that may become voters.
fn next_group_change(
    view: &ClusterView,
    gossiping: &BTreeSet<NodeId>,
    eligible: &Liveness,
    members: &RaftMembers,
) -> Option<RaftGroupChange> {
    let state = view.state();
    if members.changing {
        // A former leader has left this change half done. It must be completed before any other change.
        let voters = controller_voters(&state, eligible, &members.voters, view.this());
        return Some(RaftGroupChange::ChangeVoters(voters.unwrap_or_else(|| members.voters.clone())));
    }
    if eligible.full.contains(&view.this()) {
        let followers = view.metadata.followers();
        let can_lead = |node: &NodeId| {
            eligible.is_alive(*node)
                && !eligible.full.contains(node)
                && followers.get(node).is_some_and(FollowerState::is_in_sync)
        };
        if let Some(successor) = members.voters.iter().copied().find(can_lead) {
            return Some(RaftGroupChange::HandOver(successor));
        }
    }
    let is_member = |node: NodeId| members.voters.contains(&node) || members.learners.contains(&node);
    let mut nodes = state.nodes().filter(|node| !node.is_lost()).map(|node| node.id);
    if let Some(node) = nodes.find(|node| !is_member(*node) && gossiping.contains(node)) {
        return Some(RaftGroupChange::AddLearner(node));
    }
    let has_left = |node: &NodeId| state.node(*node).is_none_or(Node::is_lost);
    if let Some(node) = members.learners.iter().copied().find(has_left) {
        return Some(RaftGroupChange::RemoveLearner(node));
    }
    controller_voters(&state, eligible, &members.voters, view.this()).map(RaftGroupChange::ChangeVoters)
}

/// Changes the controller's group. Returns whether that succeeded.
async fn change_group(metadata: MetadataLog, change: RaftGroupChange) -> bool {
    let controller = metadata.partition();
    let changed = async {
        match &change {
            RaftGroupChange::HandOver(node) => hand_over(controller, *node).await,
            RaftGroupChange::AddLearner(node) => controller.add_learner(*node).await,
            RaftGroupChange::RemoveLearner(node) => controller.remove_learner(*node).await,
            RaftGroupChange::ChangeVoters(voters) => controller.change_voters(voters).await,
        }
    };
    match timeout(ATTEMPT_TIMEOUT, changed).await {
        Ok(Ok(())) => {
            tracing::info!(%change, "the controller's group was changed");
            true
        }
        Ok(Err(error)) => {
            tracing::warn!(%change, %error, "the controller's group was not changed: trying again");
            false
        }
        Err(_) => {
            tracing::warn!(%change, "a change of the controller's group takes long: trying again");
            false
        }
    }
}

/// Lets another voter lead a group that this node leads, and waits until it does. The caller sets a timeout.
pub(crate) async fn hand_over(replica: &Partition, to: NodeId) -> Result<(), RaftGroupError> {
    let mut progress = replica.follow();
    let this = progress.now().leader;
    replica.transfer_leadership(to).await?;
    let is_other = |leader: Option<NodeId>| leader.is_some() && leader != this;
    while !is_other(progress.now().leader) && progress.changed().await.is_ok() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use tokio::time::{advance, pause};
    use varve_controller::{Command, LedPartition};
    use varve_gossip::{MemoryNetwork, Tags};
    use varve_types::{PartitionId, Term};

    use super::*;
    use crate::cluster::GossipMembers;
    use crate::test_cluster::{NO_ADDR, TestCluster, create_topic, maintain, register, until, within};

    #[tokio::test]
    async fn unreachable_node_with_replicas_is_replaced_after_the_delay() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let replacement_delay = Duration::from_secs(600);
        let mut balancer = Balancer::new(cluster.any().view.clone(), replacement_delay);
        let gossiping: BTreeSet<NodeId> = cluster.brokers.keys().copied().collect();
        pause();
        let mut absent_nodes = async |after| {
            advance(after).await;
            // No node has answered this leader yet.
            balancer.liveness(&gossiping, &BTreeMap::new()).absent.len()
        };
        assert_eq!(absent_nodes(Duration::ZERO).await, 0);
        assert_eq!(absent_nodes(NEVER_REACHED_MAX).await, 0);
        assert_eq!(absent_nodes(replacement_delay).await, 2);
    }

    /// Otherwise, partitions with two replicas would continue without it, and it would delete its replicas.
    #[tokio::test]
    async fn draining_node_that_restarts_is_not_replaced() {
        let cluster = TestCluster::start(3).await;
        let broker = cluster.any();
        let draining = NodeId::new(3);
        let drain = Command::DrainNode { node: draining, drain: true };
        within(broker.topics.change_metadata(drain)).await.unwrap();
        let mut balancer = Balancer::new(broker.view.clone(), Duration::from_secs(600));
        let gossiping: BTreeSet<NodeId> = [1, 2].map(NodeId::new).into();
        pause();
        let mut is_absent = async |after| {
            advance(after).await;
            balancer.liveness(&gossiping, &BTreeMap::new()).absent.contains(&draining)
        };
        assert!(!is_absent(Duration::ZERO).await);
        assert!(!is_absent(DRAINING_FAILED_MAX / 2).await);
        assert!(is_absent(DRAINING_FAILED_MAX / 2).await);
    }

    #[tokio::test]
    async fn node_is_avoided_for_a_while_after_a_replica_on_it_has_stalled() {
        let [member, new_node] = [1, 2].map(NodeId::new);
        let mut metadata = Metadata::default();
        let partition = PartitionId::new(1);
        let create = create_topic("events", 1, 1, vec![member]);
        let place = Command::PlaceReplicas { partition, replicas: vec![new_node], generation: 0 };
        let led = LedPartition { partition, term: Term::new(1), settled: None, stalled: Some(new_node) };
        let report = Command::Report { node: member, leading: vec![led], damaged: Vec::new() };
        for command in [register("node-1"), register("node-2"), create, place, report] {
            metadata.apply(&command).unwrap();
        }

        let cluster = TestCluster::start(1).await;
        let view = cluster.any().view.clone();
        let gossiping = view.alive();
        let mut balancer = Balancer::new(view, Duration::from_secs(600));
        pause();
        balancer.remember_avoided(&metadata);
        let mut is_avoided = async |after| {
            advance(after).await;
            balancer.remember_avoided(&Metadata::default());
            balancer.liveness(&gossiping, &BTreeMap::new()).avoided.contains(&new_node)
        };
        assert!(is_avoided(AVOIDED_TIME / 2).await);
        assert!(!is_avoided(AVOIDED_TIME / 2).await);
    }

    #[tokio::test]
    async fn replicas_on_a_node_in_maintenance_are_not_replaced() {
        let cluster = TestCluster::start(4).await;
        let views: Vec<&ClusterView> = cluster.brokers.values().map(|broker| &broker.view).collect();
        let leads = |view: &&ClusterView| view.controller_leader() == Some(view.this());
        let find_leader = async || views.iter().copied().find(leads).cloned();
        let mut view = until("the controller has a leader", find_leader).await;
        let others: Vec<_> = views.iter().copied().filter(|other| other.this() != view.this()).collect();
        let down = others[0].this();
        let second = others[1].this();
        let gossip = MemoryNetwork::new();
        let join = |view: &ClusterView| {
            let tags = GossipMembers::tags(Some(&view.identity), NO_ADDR).unwrap();
            gossip.join(view.identity.name.clone(), SocketAddr::from(([127, 0, 0, 1], 1)), tags)
        };
        others.iter().copied().skip(1).for_each(|other| drop(join(other)));
        view.gossip = GossipMembers::new(Some(Arc::new(join(&view))), NO_ADDR.to_owned());

        let metadata = view.metadata.clone();
        let create = create_topic("events", 1, 3, vec![view.this(), down, second]);
        for command in [create, maintain(down, 3_600_000)] {
            within(metadata.propose(command)).await.unwrap().unwrap();
        }
        let has_replica = || {
            let state = metadata.state();
            state.placements().any(|(_, placement)| placement.replicas.contains(&down))
        };
        let mut balancer = Balancer::new(view, Duration::ZERO);
        balancer.round().await;
        assert!(has_replica());
        within(metadata.propose(maintain(down, 0))).await.unwrap().unwrap();
        let is_replaced = async || {
            balancer.round().await;
            (!has_replica()).then_some(())
        };
        until("another node has the replica", is_replaced).await;
    }

    /// Otherwise, all replicas on a node that returns a little late would be replaced.
    #[tokio::test]
    async fn replacement_delay_begins_again_after_a_maintenance() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let down = NodeId::new(2);
        for command in [register("node-2"), maintain(down, 3_600_000)] {
            within(broker.topics.change_metadata(command)).await.unwrap();
        }
        let replacement_delay = Duration::from_millis(10);
        let mut balancer = Balancer::new(broker.view.clone(), replacement_delay);
        let gossiping = BTreeSet::from([broker.view.this()]);
        let mut is_absent = || balancer.liveness(&gossiping, &BTreeMap::new()).absent.contains(&down);
        until("the node was down for the delay", async || is_absent().then_some(())).await;
        within(broker.topics.change_metadata(maintain(down, 0))).await.unwrap();
        pause();
        assert!(!is_absent());
        advance(replacement_delay).await;
        assert!(is_absent());
    }

    /// This node can be the next leader, and would otherwise fill the same disk again at once.
    #[tokio::test]
    async fn full_disk_is_remembered_while_another_node_leads_the_controller() {
        let cluster = TestCluster::start(3).await;
        let follows =
            |view: &&ClusterView| view.controller_leader().is_some_and(|leader| leader != view.this());
        let find_follower =
            async || cluster.brokers.values().map(|broker| &broker.view).find(follows).cloned();
        let mut view = until("another node leads the controller", find_follower).await;
        let gossip = MemoryNetwork::new().join("node", SocketAddr::from(([127, 0, 0, 1], 1)), Tags::new());
        view.gossip = GossipMembers::new(Some(Arc::new(gossip)), NO_ADDR.to_owned());
        view.gossip.announce(&view.identity, true).await;
        let node = view.this();
        let mut balancer = Balancer::new(view, Duration::from_secs(600));
        balancer.round().await;
        assert!(balancer.avoided.contains_key(&node));
    }

    #[tokio::test]
    async fn new_leader_changes_nothing_before_its_metadata_are_current() {
        let cluster = TestCluster::start(3).await;
        let views: Vec<&ClusterView> = cluster.brokers.values().map(|broker| &broker.view).collect();
        let leads = |view: &&ClusterView| view.controller_leader() == Some(view.this());
        let former = until("the controller has a leader", async || views.iter().copied().find(leads)).await;
        let controller = former.metadata.partition().clone();
        let new_node = NodeId::new(4);
        tokio::spawn(async move { drop(controller.add_learner(new_node).await) });
        let knows_learner = |view: &ClusterView| view.metadata.members().learners.contains(&new_node);
        until("node 4 is a learner", async || views.iter().copied().all(knows_learner).then_some(())).await;
        // The followers store the registration of the node, and do not learn that it is committed.
        let others: Vec<_> = views.iter().copied().filter(|view| view.this() != former.this()).collect();
        others.iter().for_each(|view| cluster.network.lose_answers(view.this(), former.this()));
        let metadata = former.metadata.clone();
        let end = former.metadata.partition().status().last;
        tokio::spawn(async move { drop(metadata.propose(register("node-4")).await) });
        let is_stored = |view: &ClusterView| view.metadata.partition().status().last > end;
        until("the registration is stored", async || others.iter().copied().all(is_stored).then_some(()))
            .await;

        // The delay gives the test the time to run a round before the new leader commits anything.
        cluster.network.set_delay(Duration::from_millis(100));
        cluster.network.isolate(former.this());
        let find_leader = async || others.iter().copied().find(leads).cloned();
        let view = until("another node leads the controller", find_leader).await;
        let mut balancer = Balancer::new(view, Duration::from_secs(600));
        balancer.round().await;
        assert!(balancer.group_change.is_empty(), "it removes the learner, which it does not know yet");
    }

    #[tokio::test]
    async fn half_done_change_of_the_voters_is_completed() {
        let cluster = TestCluster::start(3).await;
        let nodes: BTreeSet<NodeId> = cluster.brokers.keys().copied().collect();
        let members = RaftMembers { voters: nodes.clone(), changing: true, ..RaftMembers::default() };
        let eligible = Liveness { alive: nodes.clone(), ..Liveness::default() };
        let change = next_group_change(&cluster.any().view, &nodes, &eligible, &members);
        assert!(matches!(change, Some(RaftGroupChange::ChangeVoters(voters)) if voters == nodes));
    }
}
