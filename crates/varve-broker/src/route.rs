//! Finds the node that serves a request for a partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use varve_replica::Partition;
use varve_types::{ApiError, NodeId, PartitionId, Reason, Term, meta};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::cluster::{MetadataState, next_change};
use crate::error::open_error;
use crate::limits::LEADER_TIMEOUT;
use crate::local_topics::{PublishedTopics, Replica, TopicPartition};

/// Longest pause before a request is tried again while nothing is reported that could change its route. A leader that
/// was silent for a moment is back without a notification.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often a request that waits for a leader asks the other replicas which of them leads. Thousands of requests can
/// wait for the same partition.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// After a start of this node, its replica may not know yet what was committed before. A read waits this long for the
/// replica, and otherwise goes to the leader.
pub(crate) const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a request still waits for the answer of a former leader once another node leads. The answer may be on its
/// way.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// Longest wait for the answers of the nodes that may lead a partition. Clients ask again if none of them does.
const LEADER_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

/// The node that serves a request.
#[derive(Debug)]
pub(crate) enum Route {
    /// This node, with its replica.
    Local(Partition),
    /// Another node.
    Remote(NodeId),
}

/// Finds the route of one request, again after each failure, until [`LEADER_TIMEOUT`] has passed.
pub(crate) struct Router<'a> {
    broker: &'a Broker,
    target: TopicPartition,
    may_forward: bool,
    deadline: Instant,
    /// The nodes whose replicas were selected for a read.
    tried: Vec<NodeId>,
    /// When the other replicas were last asked which of them leads.
    asked_at: Option<Instant>,
    /// Subscribed to at the first failure.
    changes: Option<RouteChanges>,
}

/// Notifies of everything that a route depends on: leaders of the local groups, metadata, live nodes, and open
/// replicas.
pub(crate) struct RouteChanges {
    leaders: watch::Receiver<u64>,
    metadata: watch::Receiver<Arc<MetadataState>>,
    gossip: watch::Receiver<u64>,
    topics: watch::Receiver<PublishedTopics>,
}

impl RouteChanges {
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            () = next_change(&mut self.leaders) => {}
            () = next_change(&mut self.metadata) => {}
            () = next_change(&mut self.gossip) => {}
            () = next_change(&mut self.topics) => {}
        }
    }
}

impl<'a> Router<'a> {
    pub(crate) fn new(broker: &'a Broker, ctx: &RequestContext, target: &TopicPartition) -> Self {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let target = target.clone();
        let may_forward = ctx.may_forward;
        Self { broker, target, may_forward, deadline, tried: Vec::new(), asked_at: None, changes: None }
    }

    /// Makes the router fail at once if the partition has no leader.
    pub(crate) fn without_waiting(self) -> Self {
        Self { deadline: Instant::now(), ..self }
    }

    /// The partition, with its topic as of the last attempt.
    pub(crate) fn target(&self) -> &TopicPartition {
        &self.target
    }

    /// The partition's leader. If the request may be forwarded, waits until there is one, unless this node is about to
    /// stop.
    ///
    /// # Errors
    /// `NOT_LEADER` if another node leads, and the request may not be forwarded; `NO_LEADER`.
    pub(crate) async fn leader(&mut self) -> Result<Route, ApiError> {
        loop {
            match self.broker.current_leader(&self.target)? {
                Some(Route::Remote(node)) if !self.may_forward => return Err(self.not_leader(node)),
                Some(route) => return Ok(route),
                // An election can last longer than the shutdown. The client can wait for it on another node.
                None if self.broker.shutdown.has_begun() => return Err(self.no_leader()),
                None => match self.ask_for_leader().await {
                    Some(leader) => return Ok(leader),
                    None => self.retry(self.no_leader()).await?,
                },
            }
        }
    }

    /// Asks the other replicas which of them leads, if this node cannot know it, and has not asked within the last
    /// [`ASK_INTERVAL`].
    async fn ask_for_leader(&mut self) -> Option<Route> {
        let now = Instant::now();
        let is_due = self.asked_at.is_none_or(|asked_at| now - asked_at >= ASK_INTERVAL);
        if !self.may_forward || !is_due || now >= self.deadline || self.target.replica().votes() {
            return None;
        }
        self.asked_at = Some(now);
        let id = self.target.id();
        let (leader, _) = self.broker.ask_for_leaders(&[id]).await.remove(&id)?;
        self.broker.remote(leader)
    }

    /// A replica to read from: that of this node, if it is complete, else the leader's or any other.
    ///
    /// # Errors
    /// As [`Router::leader`].
    pub(crate) async fn replica_to_read(&mut self) -> Result<Route, ApiError> {
        let local = match self.target.replica() {
            // A stopped or incomplete replica only serves requests that cannot be forwarded.
            Replica::Open(replica) if !self.may_forward || self.target.replica().votes() => replica.clone(),
            _ => return self.leader_or_other_replica().await,
        };
        if let Ok(Ok(())) = timeout(INITIAL_SYNC_TIMEOUT, local.wait_initial_sync()).await {
            return Ok(Route::Local(local));
        }
        // The replica has stopped, is far behind, or has had no leader since its start.
        match self.leader().await? {
            Route::Remote(node) => Ok(Route::Remote(node)),
            Route::Local(local) => match timeout(LEADER_TIMEOUT, local.wait_initial_sync()).await {
                Ok(Ok(())) => Ok(Route::Local(local)),
                Ok(Err(error)) => Err(self.target.read_error(error)),
                Err(_) => Err(self.no_leader()),
            },
        }
    }

    /// The replica on another node that [`Broker::other_replica`] selects. If there is none, waits for a leader.
    async fn leader_or_other_replica(&mut self) -> Result<Route, ApiError> {
        if self.may_forward {
            let leader = match self.broker.current_leader(&self.target)? {
                Some(Route::Remote(leader)) => Some(leader),
                Some(local) => return Ok(local),
                None => None,
            };
            if let Some(node) = self.broker.other_replica(&self.target, leader, &self.tried) {
                self.tried.push(node);
                return Ok(Route::Remote(node));
            }
        }
        // Waits for a leader. A request that may not be forwarded fails at once, with an error that names the leader.
        self.leader().await
    }

    /// Waits before the next attempt, after one that had no effect.
    ///
    /// # Errors
    /// `error`, if another attempt is pointless or would be too late.
    pub(crate) async fn retry(&mut self, error: ApiError) -> Result<(), ApiError> {
        if !self.may_forward || !is_misrouted(&error) || Instant::now() >= self.deadline {
            return Err(error);
        }
        match &mut self.changes {
            // An immediate second attempt sees what changed before the subscription.
            None => self.changes = Some(self.broker.route_changes()),
            Some(changes) => drop(timeout(RETRY_INTERVAL, changes.next()).await),
        }
        let topic = self.broker.topics.known(self.target.topic.name.as_str());
        if let Some(topic) = topic.filter(|topic| topic.id == self.target.topic.id) {
            self.target.topic = topic;
        }
        Ok(())
    }

    fn not_leader(&self, leader: NodeId) -> ApiError {
        let message = format!("{}: node {leader} leads it", self.target);
        let error = ApiError::new(Reason::NotLeader, message).with(meta::LEADER_ID, leader);
        let error = self.broker.view.with_leader_addr(error);
        // Clients compare terms to tell a new leader from an old one. Only a replica knows the term.
        let Replica::Open(replica) = self.target.replica() else { return error };
        let progress = replica.progress();
        if progress.leader == Some(leader) { error.with(meta::TERM, progress.term) } else { error }
    }

    fn no_leader(&self) -> ApiError {
        let message = format!("{}: it has no leader at present: wait for an election", self.target);
        ApiError::new(Reason::NoLeader, message)
    }
}

/// Whether a request had no effect because another node has to serve it.
pub(crate) fn is_misrouted(error: &ApiError) -> bool {
    matches!(
        error.reason,
        Reason::NotLeader
            | Reason::NoLeader
            | Reason::Unreachable
            | Reason::ShuttingDown
            | Reason::NotInitialized
    )
}

impl Broker {
    /// The leader of a partition; `None` while there is none. If this node has the only replica and it has failed,
    /// returns it as the leader, so that it reports its error.
    ///
    /// # Errors
    /// If this node has the only replica, and could not open it.
    pub(crate) fn current_leader(&self, target: &TopicPartition) -> Result<Option<Route>, ApiError> {
        let id = target.id();
        let replica = match target.replica() {
            Replica::Open(replica) => replica,
            Replica::Elsewhere => return Ok(self.leader_by_metadata(id)),
            Replica::Failed(error) => {
                return match self.leader_by_metadata(id) {
                    None if !self.has_other_replicas(target) => Err(open_error(error, target)),
                    leader => Ok(leader),
                };
            }
        };
        match replica.progress().leader {
            Some(leader) if leader == self.view.this() => return Ok(Some(Route::Local(replica.clone()))),
            Some(leader) => return Ok(self.remote(leader)),
            None => {}
        }
        let has_failed = replica.has_stopped();
        if !has_failed && replica.is_voter() {
            return Ok(None);
        }
        // A failed replica, or one that does not vote yet, does not know who leads.
        let leader = self.leader_by_metadata(id);
        if leader.is_none() && has_failed && !self.has_other_replicas(target) {
            return Ok(Some(Route::Local(replica.clone())));
        }
        Ok(leader)
    }

    /// Asks the other nodes with replicas of these partitions which of them they lead, and returns the leaders that
    /// answer. Without a replica, this node only knows the last leader that was reported to the controller. If gossip
    /// reports that one as failed, it may work nevertheless, or the report of a new leader may not be committed yet.
    pub(crate) async fn ask_for_leaders(
        &self,
        partitions: &[PartitionId],
    ) -> BTreeMap<PartitionId, (NodeId, Term)> {
        let state = self.view.state();
        let this = self.view.this();
        let mut replicas = Vec::new();
        for id in partitions {
            let hosting = state.placement(*id).into_iter().flat_map(|placement| placement.hosting());
            replicas.extend(hosting.filter(|node| *node != this).map(|node| (node, *id)));
        }
        let mut answers = self.forwarder.describe_replicas(replicas);
        let mut leaders: BTreeMap<PartitionId, (NodeId, Term)> = BTreeMap::new();
        let deadline = Instant::now() + LEADER_ANSWER_TIMEOUT;
        while leaders.len() < partitions.len()
            && let Ok(Some((node, reports))) = timeout_at(deadline, answers.next()).await
        {
            for (id, report) in reports {
                let Some(term) = report.leads else { continue };
                // A former leader may not know yet that there is a new one.
                if leaders.get(&id).is_none_or(|(_, known)| *known < term) {
                    leaders.insert(id, (node, term));
                }
            }
        }
        leaders
    }

    /// Another node that leads a partition according to the metadata.
    fn leader_by_metadata(&self, id: PartitionId) -> Option<Route> {
        let leader = self.view.leader_hint(id).filter(|leader| *leader != self.view.this())?;
        self.remote(leader)
    }

    /// Another live node with a replica. Prefers sound replicas, then the nodes that were tried least, then the leader.
    fn other_replica(
        &self,
        target: &TopicPartition,
        leader: Option<NodeId>,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        let state = self.view.state();
        let placement = state.placement(target.id())?;
        self.reachable_replicas(target).into_iter().min_by_key(|node| {
            let tries = tried.iter().filter(|tried| *tried == node).count();
            (placement.damaged.contains(node), tries, Some(*node) != leader)
        })
    }

    /// The other live nodes with a replica of a partition.
    pub(crate) fn reachable_replicas(&self, target: &TopicPartition) -> Vec<NodeId> {
        let state = self.view.state();
        let alive = self.view.alive();
        let is_reachable =
            |node: &NodeId| *node != self.view.this() && alive.contains(node) && self.remote(*node).is_some();
        let placement = state.placement(target.id());
        placement.into_iter().flat_map(|placement| placement.hosting()).filter(is_reachable).collect()
    }

    /// Whether other nodes have a replica of a partition too.
    #[must_use]
    pub fn has_other_replicas(&self, target: &TopicPartition) -> bool {
        let state = self.view.state();
        let this = self.view.this();
        let placement = state.placement(target.id());
        placement.is_some_and(|placement| placement.hosting().any(|node| node != this))
    }

    /// `None` while the node's address is unknown.
    fn remote(&self, node: NodeId) -> Option<Route> {
        self.view.addresses.rpc_addr(node).map(|_| Route::Remote(node))
    }

    /// Returns once a node other than `former` leads a partition. A request to `former` may then never be answered: a
    /// process that hangs neither answers nor closes its connections.
    pub(crate) async fn wait_for_other_leader(&self, target: &TopicPartition, former: NodeId) {
        let mut changes = self.route_changes();
        loop {
            let has_changed = match self.current_leader(target) {
                // It may also be a failed replica that does not lead.
                Ok(Some(Route::Local(replica))) => replica.progress().leader == Some(self.view.this()),
                Ok(Some(Route::Remote(node))) => node != former,
                Ok(None) | Err(_) => false,
            };
            if has_changed {
                return sleep(FORMER_LEADER_GRACE).await;
            }
            changes.next().await;
        }
    }

    pub(crate) fn route_changes(&self) -> RouteChanges {
        RouteChanges {
            leaders: self.peers.follow_leaderships(),
            metadata: self.view.metadata.follow(),
            gossip: self.view.gossip.changes(),
            topics: self.topics.local.follow(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use varve_controller::{Command, LedPartition};
    use varve_replica::OpenReplicaError;
    use varve_types::Term;

    use super::*;
    use crate::test_cluster::{TestCluster, anyone, create_topic, register, until, within};

    #[tokio::test]
    async fn replica_without_records_does_not_hide_the_leader() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let leader = NodeId::new(2);
        let term = Term::new(5);
        let change = async |command| within(broker.topics.change_metadata(command)).await.unwrap();
        // A node that leads a partition, and has not begun to copy it to this one.
        change(register("node-2")).await;
        change(create_topic("events", 1, 1, vec![leader])).await;
        let partition = broker.topics.known("events").unwrap().partition(0).unwrap().id();
        let leading = vec![LedPartition { partition, term, settled: Some(0), stalled: None }];
        change(Command::Report { node: leader, leading, damaged: Vec::new() }).await;
        let replicas = vec![leader, broker.view.this()];
        change(Command::PlaceReplicas { partition, replicas, generation: 0 }).await;
        let opened = async || {
            let target = broker.topics.known("events")?.partition(0).ok()?;
            matches!(target.replica(), Replica::Open(_)).then_some(target)
        };
        let target = until("the replica is open", opened).await;

        assert_eq!(broker.leader_and_term(&target), Some((leader, term)));
        let mut router = Router::new(broker, &anyone(), &target);
        for route in [router.leader().await, router.replica_to_read().await] {
            assert!(matches!(route, Ok(Route::Remote(node)) if node == leader), "{route:?}");
        }
    }

    #[tokio::test]
    async fn reads_prefer_sound_replicas_and_those_that_have_not_failed() {
        let cluster = TestCluster::start(4).await;
        let [this, damaged, second, third] = [1, 2, 3, 4].map(NodeId::new);
        let broker = &cluster.brokers[&this];
        let change = async |command| within(broker.topics.change_metadata(command)).await.unwrap();
        change(create_topic("events", 1, 3, vec![damaged, second, third])).await;
        let target = broker.topics.known("events").unwrap().partition(0).unwrap();
        let partition = target.id();
        let leading = vec![LedPartition { partition, term: Term::new(5), settled: None, stalled: None }];
        change(Command::Report { node: damaged, leading, damaged: vec![partition] }).await;

        let ctx = anyone();
        let mut selected = Vec::new();
        let mut router = Router::new(broker, &ctx, &target);
        // Each call follows a failure.
        for _ in 0..4 {
            match within(router.replica_to_read()).await {
                Ok(Route::Remote(node)) => selected.push(node),
                other => panic!("{other:?}"),
            }
        }
        assert!(!selected.contains(&damaged), "{selected:?}");
        assert_ne!(selected[0], selected[1]);
    }

    /// A partition like `target`, whose replica on this node could not be opened.
    fn unopened(target: &TopicPartition) -> TopicPartition {
        let topic = &target.topic;
        let id = target.id();
        let failed = Replica::Failed(Arc::new(OpenReplicaError::FilesMissing { id }));
        let topic = topic.altered(topic.definition.clone(), topic.settings, vec![failed]);
        Arc::new(topic).partition(target.partition).unwrap()
    }

    #[tokio::test]
    async fn only_a_partition_without_other_replicas_reports_that_its_replica_could_not_be_opened() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        cluster.create_topic("single", 1).await;
        let single = broker.topics.known("single").unwrap().partition(0).unwrap();
        let error = broker.current_leader(&unopened(&single)).unwrap_err();
        assert_eq!(error.reason, Reason::DataLoss);

        let replicated = cluster.create_leaderless_topic("replicated").await;
        let leader = broker.current_leader(&unopened(&replicated)).unwrap();
        assert!(leader.is_none(), "the other replicas elect a leader: {leader:?}");
    }

    #[tokio::test]
    async fn stopping_node_does_not_wait_for_a_leader() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let target = cluster.create_leaderless_topic("events").await;
        let mut router = Router::new(broker, &anyone(), &target);
        assert!(router.leader().now_or_never().is_none(), "it waits for an election");
        broker.shutdown.begin();
        let refused = router.leader().now_or_never().expect("it does not wait").unwrap_err();
        assert_eq!(refused.reason, Reason::NoLeader);
    }
}
