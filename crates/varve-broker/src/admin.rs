//! Administration: trims, transfers of leadership, descriptions of topics, and the members of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::time::timeout;
use varve_authz::Object;
use varve_controller::{Command, MetadataError, Node, Placement, Response};
use varve_replica::{Consistency, Partition, Progress, RaftGroupError, RaftMembers, ReadError};
use varve_types::{ApiError, NodeId, Offset, PartitionId, Reason, Term, Timestamp, meta};

use crate::access::{Principal, RequestContext};
use crate::broker::Broker;
use crate::cluster::{JoinedCluster, NodeRegistration, hand_over};
use crate::error::{group_error, metadata_error, node_not_found, timed_out, unexpected_answer};
use crate::fetch::barrier_before_refusal;
use crate::forward::{BrokerRequest, ReplicaReport, ReplicaSize};
use crate::limits::{CHANGE_TIMEOUT, REPORT_TIMEOUT, TRANSFER_TIMEOUT};
use crate::local_topics::{Replica, Topic, TopicPartition};
use crate::replicas::{serves_clients, transfer_if_fit};
use crate::route::{Route, Router};

/// Longest wait until a node that was asked to lead does so, or until a leader has confirmed that it leads.
const LEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A partition as this node knows it, or as its leader has described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDescription {
    /// Its number in the topic.
    pub partition: u32,
    /// The nodes that the metadata assign to its replicas. The first is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The nodes whose replicas are being moved away.
    pub leaving: Vec<NodeId>,
    /// The nodes whose replicas could not be opened or are damaged.
    pub failed: BTreeSet<NodeId>,
    /// The leader and its term, if there is one.
    pub leader: Option<(NodeId, Term)>,
    /// The size of a replica, and the node that has it.
    pub size: Option<(NodeId, ReplicaSize)>,
}

impl Broker {
    /// Moves the start of a partition's log to `before`. Returns the new log start offset. The caller must have
    /// authorized the request.
    ///
    /// # Errors
    /// `OFFSET_BEYOND_TAIL`; if the partition has no leader.
    pub async fn trim(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        before: Offset,
    ) -> Result<Offset, ApiError> {
        let mut router = Router::new(self, ctx, target);
        loop {
            let trimmed = match router.leader().await? {
                Route::Local(replica) => self.trim_local(router.target(), &replica, before).await,
                Route::Remote(node) => {
                    let partition = target.id();
                    self.forwarder.change(node, &BrokerRequest::Trim { partition, before }).await
                }
            };
            match trimmed {
                Err(error) => router.retry(error).await?,
                trimmed => return trimmed,
            }
        }
    }

    pub(crate) async fn trim_local(
        &self,
        target: &TopicPartition,
        replica: &Partition,
        before: Offset,
    ) -> Result<Offset, ApiError> {
        if before > replica.progress().high_watermark {
            let refreshed = barrier_before_refusal(replica).await;
            refreshed.map_err(|error| target.read_error(error))?;
        }
        let Progress { log_start_offset, high_watermark, .. } = replica.progress();
        if before > high_watermark {
            let beyond_tail = ReadError::BeyondTail { offset: before, log_start_offset, high_watermark };
            return Err(target.read_error(beyond_tail));
        }
        let trimmed = timeout(CHANGE_TIMEOUT, replica.trim(before)).await;
        let trimmed = trimmed.map_err(|_| timed_out(target, CHANGE_TIMEOUT))?;
        let log_start_offset = trimmed.map_err(|error| target.produce_error(error))?;
        tracing::info!(topic = %target.topic.name, partition = target.partition, %log_start_offset, "partition trimmed");
        Ok(log_start_offset)
    }

    /// Transfers the leadership of a partition, or of the controller if `target` is `None`, to the node `to` or to any
    /// other live voter. If `to` is given, it also becomes the preferred leader of the partition. Returns the new leader.
    /// The caller must have authorized the request.
    ///
    /// # Errors
    /// If there is no leader at present, or no such replica that is fit to lead.
    pub async fn transfer_leadership(
        &self,
        ctx: &RequestContext,
        target: Option<&TopicPartition>,
        to: Option<NodeId>,
    ) -> Result<NodeId, ApiError> {
        if let Some(to) = to.filter(|to| self.view.state().node(*to).is_none()) {
            return Err(node_not_found(to));
        }
        let (partition, leader) = match target {
            Some(target) => (target.id(), self.leader_of(ctx, target).await?),
            None => (PartitionId::CONTROLLER, self.leader_of_controller(ctx)?),
        };
        let led = if leader == self.view.this() {
            self.transfer_local(partition, to).await?
        } else {
            self.forwarder.change(leader, &BrokerRequest::TransferLeadership { partition, to }).await?
        };
        if target.is_some()
            && to.is_some()
            && let Err(error) = self.prefer_leader(partition, led).await
        {
            tracing::warn!(partition_id = %partition, %error, "the former preferred leader will lead again");
        }
        Ok(led)
    }

    /// Makes a replica the preferred leader of its partition. Otherwise, it would soon lose the leadership again.
    async fn prefer_leader(&self, partition: PartitionId, leader: NodeId) -> Result<(), ApiError> {
        // The replicas may have changed a moment ago.
        self.topics.barrier().await?;
        let state = self.view.state();
        let Some(placement) = state.placement(partition) else { return Ok(()) };
        let mut replicas = placement.replicas.clone();
        // The first one is the preferred leader.
        let Some(index @ 1..) = replicas.iter().position(|node| *node == leader) else { return Ok(()) };
        replicas.swap(0, index);
        let command = Command::PlaceReplicas { partition, replicas, generation: placement.generation };
        self.topics.change_metadata(command).await.map(drop)
    }

    /// Lets a partition that has lost the majority of its replicas for good continue with one of them alone: that on
    /// node `to`, or the newest. Records that only others have are lost. If no replica is intact and `may_recreate` is
    /// set, the partition starts again without records. Returns the new leader. The caller must have authorized the
    /// request.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if the partition has a leader, the others may still have a majority, or no replica is suitable.
    pub async fn recover_partition(
        &self,
        target: &TopicPartition,
        to: Option<NodeId>,
        may_recreate: bool,
    ) -> Result<NodeId, ApiError> {
        if let Some(to) = to.filter(|to| self.view.state().node(*to).is_none()) {
            return Err(node_not_found(to));
        }
        let partition = target.id();
        let to = match to {
            Some(to) => to,
            None => match self.newest_replica(partition).await? {
                Some(newest) => newest,
                None if may_recreate => return self.recreate_partition(partition).await,
                None => {
                    return Err(refused("no replica is intact: the partition can only start again empty"));
                }
            },
        };
        if to == self.view.this() {
            return self.recover_local(partition).await;
        }
        self.forwarder.change(to, &BrokerRequest::RecoverPartition { partition }).await
    }

    /// The node with the newest intact replica of a partition that has no leader; `None` if there is no intact one.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if a node does not describe its replica, which may be newer, or if the newest one lacks archive
    /// files.
    async fn newest_replica(&self, partition: PartitionId) -> Result<Option<NodeId>, ApiError> {
        let state = self.view.state();
        let placement = state.placement(partition).cloned().unwrap_or_default();
        let hosting =
            placement.hosting().filter(|node| state.node(*node).is_some_and(|node| !node.is_lost()));
        let reports = hosting.map(|node| async move { (node, self.replica_report(node, partition).await) });
        let mut intact = Vec::new();
        for (node, report) in join_all(reports).await {
            match report {
                Some(report) if report.is_damaged => {}
                Some(ReplicaReport { votes: Some(true), last, size, .. }) => {
                    intact.push((last, node, size.map_or(0, |size| size.archive.missing_files)));
                }
                // A copy that is not complete.
                Some(ReplicaReport { votes: Some(false), .. }) => {}
                Some(_) => return Err(refused(format!("the replica on node {node} is not open: try again"))),
                None => {
                    return Err(refused(format!(
                        "node {node} does not answer, and may have newer records: start it, or if it is lost, start an empty server with its name"
                    )));
                }
            }
        }
        match intact.into_iter().max() {
            // Its export may still find these records in the tail or in older files.
            Some((_, node, missing_files @ 1..)) => Err(refused(format!(
                "the newest replica, on node {node}, lacks {missing_files} archive files: export its records, and then name it to continue without these files"
            ))),
            newest => Ok(newest.map(|(_, node, _)| node)),
        }
    }

    /// Starts a partition again without records, because none of its replicas is intact. Returns the node that leads
    /// it.
    async fn recreate_partition(&self, partition: PartitionId) -> Result<NodeId, ApiError> {
        let state = self.view.state();
        let placement = state.placement(partition).cloned().unwrap_or_default();
        let liveness = self.view.liveness();
        let accepts_replicas = |node: &NodeId| {
            liveness.alive.contains(node)
                && !liveness.full.contains(node)
                && state.node(*node).is_some_and(Node::is_active)
        };
        let mut nodes = placement.hosting().chain(state.nodes().map(|node| node.id));
        let Some(replica) = nodes.find(accepts_replicas) else {
            return Err(refused(
                "no server accepts replicas: add one, free disk space, or end a maintenance",
            ));
        };
        let non_voters = self.non_voters(partition, &placement).await;
        let generation = placement.generation;
        let command = Command::RecreatePartition { partition, replica, non_voters, generation };
        self.topics.change_metadata(command).await?;
        tracing::warn!(partition_id = %partition, node_id = %replica, "the partition starts again without records");
        self.wait_for_leader(replica, || self.view.leader_hint(partition)).await
    }

    /// Continues a partition with the replica on this node alone.
    pub(crate) async fn recover_local(&self, partition: PartitionId) -> Result<NodeId, ApiError> {
        let this = self.view.this();
        let replica = || match self.topics.local.partition(partition)?.replica() {
            Replica::Open(replica) => Some(replica.clone()),
            Replica::Failed(_) | Replica::Elsewhere => None,
        };
        let leader = || replica()?.progress().leader;
        let refuse = |message: String| Err(refused(message));
        if leader() == Some(this)
            && let Some(replica) = replica()
            // A leader notices only after some time that it has lost the other replicas.
            && let Ok(Ok(_)) = timeout(LEAD_TIMEOUT, replica.barrier(Consistency::Linearizable)).await
        {
            return Ok(this);
        }
        if let Some(leader) = leader() {
            return refuse(format!(
                "node {leader} leads the partition: it needs no recovery, and its leadership can be transferred"
            ));
        }
        let placement = self.view.state().placement(partition).cloned().unwrap_or_default();
        // A repeated request may arrive while the replica is opened again.
        let has_begun = placement.recovering && placement.replicas == [this];
        let is_complete =
            replica().map_or(has_begun, |replica| replica.is_voter() && replica.damage().is_none());
        if !is_complete {
            return refuse(format!(
                "the replica on node {this} is damaged, incomplete or missing: choose another"
            ));
        }
        let non_voters = self.non_voters(partition, &placement).await;
        let generation = placement.generation;
        let command = Command::RecoverPartition { partition, replica: this, non_voters, generation };
        self.topics.change_metadata(command).await?;
        self.wait_for_leader(this, leader).await
    }

    /// The nodes whose replicas of a partition report that they do not vote, and cannot begin to do so without a
    /// leader. They are asked, because the metadata only list the damaged replicas that can be replaced.
    async fn non_voters(&self, partition: PartitionId, placement: &Placement) -> Vec<NodeId> {
        let answers = placement.hosting().map(|node| async move {
            let report = self.replica_report(node, partition).await?;
            let is_non_voter = match report.votes {
                Some(true) => false,
                // The voters of a new group may not know yet that they vote. `initial` is only empty once the group has
                // had a leader.
                Some(false) => placement.initial.is_empty(),
                // A replica that does not participate now may vote later, unless it is damaged.
                None => report.is_damaged || placement.damaged.contains(&node),
            };
            is_non_voter.then_some(node)
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// The report of a node about its replica of a partition; `None` if it does not answer.
    async fn replica_report(&self, node: NodeId, partition: PartitionId) -> Option<ReplicaReport> {
        if node != self.view.this() {
            return self.forwarder.describe_replica(node, partition).await;
        }
        Some(ReplicaReport::of(node, self.topics.local.partition(partition)?.replica()))
    }

    /// The controller's leader. Fails if that is another node, and the request may not be forwarded.
    fn leader_of_controller(&self, ctx: &RequestContext) -> Result<NodeId, ApiError> {
        let Some(leader) = self.view.controller_leader() else {
            let message = "the controller has no leader at present: wait for an election";
            return Err(ApiError::new(Reason::NoLeader, message));
        };
        if leader != self.view.this() && !ctx.may_forward {
            let message = format!("node {leader} leads the controller");
            return Err(ApiError::new(Reason::NotLeader, message).with(meta::LEADER_ID, leader));
        }
        Ok(leader)
    }

    /// Transfers the leadership of a group that this node leads.
    pub(crate) async fn transfer_local(
        &self,
        partition: PartitionId,
        to: Option<NodeId>,
    ) -> Result<NodeId, ApiError> {
        let target = self.topics.local.partition(partition);
        let replica = match target.as_ref().map(TopicPartition::replica) {
            _ if partition == PartitionId::CONTROLLER => self.view.metadata.partition(),
            Some(Replica::Open(replica)) => replica,
            _ => return Err(group_error(RaftGroupError::NotLeader { leader: None })),
        };
        let candidates = self.candidates(&replica.members(), to)?;
        let mut refusal =
            refused("no other live replica can lead: start a server that has one, or add a replica");
        for node in candidates {
            let asked = match node == self.view.this() {
                true => replica.transfer_leadership(node).await,
                false => transfer_if_fit(&self.forwarder, partition, replica, node).await,
            };
            match asked {
                Ok(()) => return self.wait_for_leader(node, || replica.progress().leader).await,
                Err(error) => refusal = group_error(error),
            }
        }
        Err(refusal)
    }

    /// The voters to ask to lead, the best first: the requested one, or all others that are alive.
    fn candidates(&self, members: &RaftMembers, requested: Option<NodeId>) -> Result<Vec<NodeId>, ApiError> {
        let refuse = |message: String| Err(refused(message));
        match requested {
            Some(node) if self.view.full_disks().contains(&node) => refuse(format!(
                "the disk of node {node} is full, or was a moment ago: free space there, or choose another replica"
            )),
            Some(node) if members.voters.contains(&node) => Ok(vec![node]),
            Some(node) => {
                let voters = members.voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                refuse(format!("node {node} is not a voter: choose one of {voters}"))
            }
            // `transfer_if_fit` asks each of them later.
            None => Ok(self.successors(members, |_| true)),
        }
    }

    /// The other voters that are alive, the best first. Those in maintenance would not keep the leadership, and those
    /// with a full disk accept no records. Those that do not serve clients are the last: after a crash, a node can take
    /// minutes to start.
    fn successors(&self, members: &RaftMembers, is_serving: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let this = self.view.this();
        let alive = self.view.alive();
        let full = self.view.full_disks();
        let in_maintenance = self.view.in_maintenance();
        let others = members.voters.iter().copied().filter(|node| *node != this && alive.contains(node));
        let mut successors: Vec<NodeId> = others.collect();
        successors
            .sort_by_key(|node| (!is_serving(node), full.contains(node), in_maintenance.contains(node)));
        successors
    }

    async fn wait_for_leader(
        &self,
        to: NodeId,
        leader: impl Fn() -> Option<NodeId>,
    ) -> Result<NodeId, ApiError> {
        let mut changes = self.route_changes();
        let led = async {
            while leader() != Some(to) {
                changes.next().await;
            }
        };
        if timeout(LEAD_TIMEOUT, led).await.is_err() {
            let message = format!(
                "node {to} was asked to lead, but does not lead yet: check that it is alive and up to date"
            );
            return Err(refused(message));
        }
        Ok(to)
    }

    /// Transfers all leadership of this node to other nodes before it stops. Returns when each transfer has succeeded
    /// or failed.
    pub async fn hand_over_leadership(&self) {
        let partitions = self.topics.local.open_replicas().into_iter().map(|(_, replica)| replica);
        let replicas = partitions.chain([self.view.metadata.partition().clone()]);
        let led = replicas.filter(|replica| replica.progress().leader == Some(self.view.this()));
        let led: Vec<Partition> = led.collect();
        if led.is_empty() {
            return;
        }
        let others = self.view.alive().into_iter().filter(|node| *node != self.view.this());
        let asked = others.map(|node| async move { (node, serves_clients(&self.forwarder, node).await) });
        let serving = join_all(asked).await.into_iter().filter(|(_, is_serving)| *is_serving);
        let serving: BTreeSet<NodeId> = serving.map(|(node, _)| node).collect();
        join_all(led.into_iter().map(|replica| self.hand_over_replica(replica, &serving))).await;
    }

    /// Asks the other voters one after another to lead, until one does.
    async fn hand_over_replica(&self, replica: Partition, serving: &BTreeSet<NodeId>) {
        let members = replica.members();
        for node in self.successors(&members, |node| serving.contains(node)) {
            if let Ok(Ok(())) = timeout(TRANSFER_TIMEOUT, hand_over(&replica, node)).await {
                return;
            }
        }
    }

    /// Describes the partitions of a topic as this node knows them.
    #[must_use]
    pub fn describe(&self, topic: &Topic) -> Vec<PartitionDescription> {
        let partitions = topic.replicas();
        partitions.map(|(partition, id, replica)| self.describe_partition(partition, id, replica)).collect()
    }

    /// As [`Broker::describe`], but also asks other nodes for the leaders that this node does not know.
    pub async fn describe_with_leaders(&self, topics: &[Arc<Topic>]) -> Vec<Vec<PartitionDescription>> {
        let mut described: Vec<_> = topics.iter().map(|topic| self.describe(topic)).collect();
        let mut leaderless: BTreeMap<PartitionId, &mut PartitionDescription> = BTreeMap::new();
        for (topic, partitions) in topics.iter().zip(&mut described) {
            for ((_, id, replica), partition) in topic.replicas().zip(partitions) {
                if partition.leader.is_none() && !replica.votes() {
                    leaderless.insert(id, partition);
                }
            }
        }
        let ids: Vec<PartitionId> = leaderless.keys().copied().collect();
        let leaders = self.ask_for_leaders(&ids).await;
        for (id, partition) in leaderless {
            partition.leader = leaders.get(&id).copied();
        }
        described
    }

    /// The leader of a partition and its term, as this node knows them; `None` while there is no leader.
    #[must_use]
    pub fn leader_and_term(&self, target: &TopicPartition) -> Option<(NodeId, Term)> {
        self.known_leader(target.id(), target.replica())
    }

    /// The leaders of the controller and of all partitions that have a replica on this node. Does not depend on gossip:
    /// a leader counts until it has been silent for an election timeout.
    #[must_use]
    pub fn reachable_leaders(&self) -> BTreeSet<NodeId> {
        let topics = self.topics.all();
        let replicas = topics.values().flat_map(|topic| topic.open_replicas());
        let leaders = replicas.filter_map(|(_, replica)| replica.progress().leader);
        leaders.chain(self.view.controller_leader()).collect()
    }

    fn known_leader(&self, id: PartitionId, replica: &Replica) -> Option<(NodeId, Term)> {
        if let Replica::Open(partition) = replica {
            let progress = partition.progress();
            // The replica's own state is newer than the metadata. Only a voter can tell that there is no leader.
            if progress.leader.is_some() || replica.votes() {
                return progress.leader.map(|leader| (leader, progress.term));
            }
        }
        let term = self.view.state().placement(id).map(|placement| placement.term);
        self.view.leader_hint(id).zip(term)
    }

    fn describe_partition(&self, partition: u32, id: PartitionId, replica: &Replica) -> PartitionDescription {
        let state = self.view.state();
        let placement = state.placement(id);
        let leader = self.known_leader(id, replica);
        let report = ReplicaReport::of(self.view.this(), replica);
        let damaged = placement.into_iter().flat_map(|placement| &placement.damaged).copied();
        PartitionDescription {
            partition,
            replicas: placement.map(|placement| placement.replicas.clone()).unwrap_or_default(),
            leaving: placement.map(|placement| placement.leaving.clone()).unwrap_or_default(),
            failed: damaged.chain(report.has_failed.then_some(self.view.this())).collect(),
            leader,
            size: report.size.map(|size| (self.view.this(), size)),
        }
    }

    /// As [`Broker::describe_with_leaders`], with the reports of the other nodes that answer in time. Each size is
    /// that of the leader, or of another replica if the leader does not answer.
    pub async fn describe_with_reports(&self, topic: &Arc<Topic>) -> Vec<PartitionDescription> {
        let described = self.describe_with_leaders(std::slice::from_ref(topic)).await.pop();
        let mut described = described.unwrap_or_default();
        let this = self.view.this();
        let alive = self.view.alive();
        let ids = topic.definition.partitions.iter().copied();
        let mut partitions: BTreeMap<PartitionId, &mut PartitionDescription> =
            ids.zip(&mut described).collect();
        let mut asked = Vec::new();
        for (id, partition) in &partitions {
            let replicas = partition.replicas.iter().copied().filter(|node| alive.contains(node));
            let nodes: BTreeSet<NodeId> =
                replicas.chain(partition.leader.map(|(leader, _)| leader)).collect();
            asked.extend(nodes.into_iter().filter(|node| *node != this).map(|node| (node, *id)));
        }
        let mut answers = self.forwarder.describe_replicas(asked);
        while let Some((node, reports)) = answers.next().await {
            for (id, report) in reports {
                partitions.entry(id).and_modify(|partition| partition.add_report(node, &report));
            }
        }
        described
    }

    /// The node that leads a partition. If the request may be forwarded, waits until there is one.
    ///
    /// # Errors
    /// `NO_LEADER`; `NOT_LEADER` if another node leads it, and the request may not be forwarded.
    pub async fn leader_of(&self, ctx: &RequestContext, target: &TopicPartition) -> Result<NodeId, ApiError> {
        Ok(match Router::new(self, ctx, target).leader().await? {
            Route::Local(_) => self.view.this(),
            Route::Remote(node) => node,
        })
    }

    /// Adds a node to the cluster. It replaces the node that had its name, unless that one still runs.
    ///
    /// # Errors
    /// `NODE_NAME_TAKEN`; `CHANGE_REFUSED` while it is unknown whether the node that had the name still runs; if the
    /// caller may not register a node of this name; if the name was removed, and the cluster has certificates.
    pub async fn add_node(
        &self,
        ctx: &RequestContext,
        node: NodeRegistration,
    ) -> Result<JoinedCluster, ApiError> {
        ctx.authorize_node(&node.name)?;
        if self.view.state().is_node_name_removed(&node.name) {
            // Without certificates, a refusal would protect nothing: the caller can use any name.
            if !matches!(ctx.principal, Principal::Anonymous) {
                // The command would be rejected too, but each attempt would add an entry to the controller's log.
                return Err(metadata_error(MetadataError::NodeNameRemoved(node.name)));
            }
            self.readmit(&node.name).await?;
        }
        let former = self.view.state().node_by_name(&node.name).cloned();
        if let Some(former) = &former
            && self.still_runs(former, &node.rpc_addr).await?
        {
            return Err(metadata_error(MetadataError::NodeNameTaken { name: node.name, node: former.id }));
        }
        let NodeRegistration { name, rpc_addr, gossip_addr, rack, feature_level } = node;
        let replaces = former.map(|former| former.id);
        let command = Command::RegisterNode { name, rpc_addr, gossip_addr, rack, feature_level, replaces };
        let Response::Node(node) = self.topics.change_metadata(command).await? else {
            return Err(unexpected_answer());
        };
        tracing::info!(node_id = %node.id, name = node.name, rpc_addr = node.rpc_addr, "a node joins the cluster");
        let info = self.view.info();
        Ok(JoinedCluster { cluster_id: info.cluster_id, node_id: node.id, servers: info.servers })
    }

    /// Whether the node `former` still runs. A new node at `new_addr` has the same name: it is the former node without
    /// its disk, or another one with a copy of its configuration. Gossip shows a node only some time after it has
    /// joined, so the former node itself is asked.
    async fn still_runs(&self, former: &Node, new_addr: &str) -> Result<bool, ApiError> {
        let member = self.view.gossip.alive_nodes(&self.view.identity.cluster_id).remove(&former.id);
        if member.is_some_and(|member| member.rpc_addr != new_addr) {
            return Ok(true);
        }
        Ok(match timeout(REPORT_TIMEOUT, self.cluster_client.cluster_info(&former.rpc_addr)).await {
            // A server of another cluster may use the address now.
            Ok(Ok(info)) => info.server_id == former.id && info.cluster_id == self.view.identity.cluster_id,
            // A server that is starting does not report its id.
            Ok(Err(error)) if error.reason == Reason::NoLeader => true,
            // The server that has answered does not know its id yet. If it advertises the address of the new node, it is
            // the new node itself, which the former address may still reach. Otherwise it is the former node, which was
            // added a moment ago.
            Ok(Err(error)) if error.reason == Reason::NotInitialized => {
                error.get(meta::NODE_ADDR) != Some(new_addr)
            }
            // The new node would have answered at this address, so the former node may still run there, with too much
            // load to answer.
            _ if former.rpc_addr == new_addr => {
                let Node { id, name, .. } = former;
                let message = format!(
                    "node {id} is also called {name}, and may still run at {new_addr}, which does not answer: check advertise-addr and the network"
                );
                return Err(refused(message));
            }
            _ => false,
        })
    }

    /// Starts to move all replicas away from a node, after which it is removed; or cancels that.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; if the other nodes cannot take the replicas.
    pub async fn decommission(&self, node: NodeId, cancel: bool) -> Result<(), ApiError> {
        self.topics.change_metadata(Command::DrainNode { node, drain: !cancel }).await?;
        match cancel {
            false => {
                tracing::info!(node_id = %node, "decommissioning has begun: the node's replicas are moved to others")
            }
            true => tracing::info!(node_id = %node, "decommissioning was canceled"),
        }
        Ok(())
    }

    /// Lets a node join again that was decommissioned or declared lost.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND` if no such node has this name.
    pub async fn readmit(&self, name: &str) -> Result<(), ApiError> {
        self.topics.change_metadata(Command::ReadmitNode { name: name.to_owned() }).await?;
        tracing::info!(name, "a removed node may join again");
        Ok(())
    }

    /// Starts the maintenance of a node, which ends by itself after this time; 0 ends it now. Until then, other nodes
    /// lead, the node gets no more replicas, and those that it has are not replaced while it is down.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `CHANGE_REFUSED` if the node is lost.
    pub async fn maintain(&self, node: NodeId, duration_ms: u64) -> Result<(), ApiError> {
        let started_ms = Timestamp::default();
        self.topics.change_metadata(Command::MaintainNode { node, started_ms, duration_ms }).await?;
        match duration_ms {
            0 => tracing::info!(node_id = %node, "maintenance has ended"),
            _ => tracing::info!(node_id = %node, duration_ms, "maintenance has begun"),
        }
        Ok(())
    }

    /// The topics that the caller may see, sorted by name and beginning after the name `after`, and whether there are
    /// more.
    pub async fn list_topics(
        &self,
        ctx: &RequestContext,
        after: &str,
        count_max: usize,
    ) -> (Vec<Arc<Topic>>, bool) {
        use std::ops::Bound;
        let after = if after.is_empty() { Bound::Unbounded } else { Bound::Excluded(after) };
        let all = self.topics.all();
        let mut page = Vec::new();
        for (name, topic) in all.range::<str, _>((after, Bound::Unbounded)) {
            if topic.definition.is_internal() || !ctx.may_see(Object::Topic(name.as_str())).await {
                continue;
            }
            if page.len() == count_max {
                return (page, true);
            }
            page.push(Arc::clone(topic));
        }
        (page, false)
    }
}

fn refused(message: impl Into<String>) -> ApiError {
    ApiError::new(Reason::ChangeRefused, message)
}

impl PartitionDescription {
    /// Adds the report of a node. The size is that of the leader, or while it is missing, that of the replica with the
    /// highest high watermark.
    fn add_report(&mut self, node: NodeId, report: &ReplicaReport) {
        match report.leads {
            Some(term) if self.leader.is_none_or(|(_, known)| known < term) => {
                self.leader = Some((node, term));
            }
            // The metadata keep the last reported leader, even after it has lost its majority.
            None if self.leader.is_some_and(|(leader, _)| leader == node) => self.leader = None,
            _ => {}
        }
        let leader = self.leader.map(|(leader, _)| leader);
        let rank = |(node, size): &(NodeId, ReplicaSize)| (Some(*node) == leader, size.high_watermark);
        let sizes = self.size.into_iter().chain(report.size.map(|size| (node, size)));
        self.size = sizes.max_by_key(rank);
        if report.has_failed {
            self.failed.insert(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::FeatureLevel;

    use super::*;
    use crate::cluster::ClusterInfo;
    use crate::test_cluster::{NO_ADDR, TestCluster, anyone, maintain, register, until, within};

    #[test]
    fn followers_report_the_size_if_the_leader_does_not_answer() {
        let mut partition = PartitionDescription {
            partition: 0,
            replicas: [1, 2, 3, 4].map(NodeId::new).into(),
            leaving: Vec::new(),
            failed: BTreeSet::new(),
            leader: Some((NodeId::new(1), Term::new(1))),
            size: None,
        };
        let mut seen_after = |node, high_watermark| {
            let high_watermark = Offset::new(high_watermark);
            let size = ReplicaSize {
                log_start_offset: Offset::new(0),
                last_stable_offset: high_watermark,
                oldest_open: None,
                high_watermark,
                size_bytes: 1,
                archive: crate::ArchiveSummary::default(),
            };
            let leads = (node == 1).then_some(Term::new(1));
            let report = ReplicaReport { size: Some(size), leads, ..ReplicaReport::default() };
            partition.add_report(NodeId::new(node), &report);
            partition.size.map(|(node, size)| (node.get(), size.high_watermark.get()))
        };
        assert_eq!(seen_after(2, 5), Some((2, 5)));
        assert_eq!(seen_after(3, 7), Some((3, 7)));
        assert_eq!(seen_after(4, 6), Some((3, 7)), "it lags more");
        assert_eq!(seen_after(1, 6), Some((1, 6)), "the leader");
        assert_eq!(seen_after(2, 7), Some((1, 6)));
    }

    #[test]
    fn a_leader_counts_only_while_it_reports_that_it_leads() {
        let [first, second] = [1, 2].map(NodeId::new);
        let mut partition = PartitionDescription {
            partition: 0,
            replicas: vec![first, second],
            leaving: Vec::new(),
            failed: BTreeSet::new(),
            // According to the metadata.
            leader: Some((first, Term::new(1))),
            size: None,
        };
        let mut leader_after = |node, term: Option<u64>| {
            let report = ReplicaReport { leads: term.map(Term::new), ..ReplicaReport::default() };
            partition.add_report(node, &report);
            partition.leader.map(|(leader, _)| leader)
        };
        assert_eq!(leader_after(second, None), Some(first), "a follower");
        assert_eq!(leader_after(first, None), None, "it has lost its majority");
        assert_eq!(leader_after(second, Some(2)), Some(second));
        assert_eq!(leader_after(first, Some(1)), Some(second), "a former leader");
    }

    #[tokio::test]
    async fn new_leader_deletes_the_last_record() {
        let (cluster, leader, target) = TestCluster::start_with_new_leader().await;
        let Replica::Open(replica) = target.replica() else { panic!("the replica is open") };
        let end = Offset::new(2);
        let trim = async || match within(cluster.brokers[&leader].trim_local(&target, replica, end)).await {
            Err(error) if matches!(error.reason, Reason::NoLeader | Reason::NotLeader) => None,
            trimmed => Some(trimmed.unwrap()),
        };
        assert_eq!(until("the leader answers", trim).await, end);
    }

    #[tokio::test]
    async fn stopping_node_prefers_successors_that_serve_clients() {
        let cluster = TestCluster::start(3).await;
        let [first, second, third] = [1, 2, 3].map(NodeId::new);
        let broker = &cluster.brokers[&first];
        let members = RaftMembers { voters: [first, second, third].into(), ..RaftMembers::default() };
        let successors =
            |serving: BTreeSet<NodeId>| broker.successors(&members, |node| serving.contains(node));
        assert_eq!(successors(BTreeSet::from([second, third])), [second, third]);
        assert_eq!(successors(BTreeSet::from([third])), [third, second]);
        assert_eq!(successors(BTreeSet::new()), [second, third], "better than no leader");
        within(broker.topics.change_metadata(maintain(second, 3_600_000))).await.unwrap();
        assert_eq!(successors(BTreeSet::from([second, third])), [third, second], "2 is in maintenance");
    }

    /// Adds a node with the name `node-2`.
    async fn add_second_node(broker: &Broker, rpc_addr: &str) -> Result<JoinedCluster, ApiError> {
        let node = NodeRegistration {
            name: "node-2".to_owned(),
            rpc_addr: rpc_addr.to_owned(),
            gossip_addr: String::new(),
            rack: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        };
        within(broker.add_node(&anyone(), node)).await
    }

    #[tokio::test]
    async fn node_is_replaced_although_another_cluster_uses_its_address() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        within(broker.topics.change_metadata(register("node-2"))).await.unwrap();
        let add_node = async || add_second_node(broker, "127.0.0.1:2").await;
        let cluster_id = broker.view.identity.cluster_id.clone();
        let running = ClusterInfo { cluster_id, server_id: NodeId::new(2), ..ClusterInfo::default() };
        cluster.client.set_info(NO_ADDR, running.clone());
        assert_eq!(add_node().await.unwrap_err().reason, Reason::NodeNameTaken);
        cluster.client.set_info(NO_ADDR, ClusterInfo { cluster_id: "d2".repeat(16), ..running });
        assert_eq!(add_node().await.unwrap().node_id, NodeId::new(3));
    }

    /// Both have the same configuration, and the former one has too much load to answer.
    #[tokio::test]
    async fn node_is_not_replaced_by_one_that_does_not_answer_at_its_address() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        within(broker.topics.change_metadata(register("node-2"))).await.unwrap();
        assert_eq!(add_second_node(broker, NO_ADDR).await.unwrap_err().reason, Reason::ChangeRefused);
        assert!(add_second_node(broker, "127.0.0.1:2").await.is_ok(), "the former one has stopped");
    }
}
