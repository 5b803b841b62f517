//! Manages the partitions that this node leads: changes the members of their Raft groups to match the metadata, reports
//! to the controller, and transfers leadership to the preferred replicas, or away from a full disk or a node in
//! maintenance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use varve_controller::{Command, LedPartition, Metadata, Placement, REPORT_ENTRIES_MAX};
use varve_replica::{Partition, RaftGroupError};
use varve_types::{NodeId, PartitionId, Term};

use crate::cluster::{ClusterView, next_change};
use crate::forward::{BrokerRequest, Forwarder, ReplicaReport};
use crate::local_topics::{LocalTopics, Replica, ReplicaChanges};

/// How often the partitions are checked while a change is in progress.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// Shortest time for which changes are collected before the partitions are checked.
const COLLECT_TIME_MIN: Duration = Duration::from_millis(10);

/// Changes are collected for this many times the duration of the last check, so that a node with many partitions does
/// not check them all the time.
const COLLECT_TIME_FACTOR: u32 = 9;

/// How often the partitions are checked while another replica is expected to lead soon.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);

/// Groups whose members are changed at the same time, without those whose new replicas make no progress.
const CHANGES_MAX: usize = 4;

/// Longest time for a new replica to catch up before the change is started again, after others that wait. It must be
/// longer than [`STALLED_COPY_TIME`], which begins again if the change then has to wait.
const MEMBER_CHANGE_TIMEOUT: Duration = Duration::from_secs(1200);

/// A change no longer counts towards [`CHANGES_MAX`] once its new replica has come no closer to the end of the log for
/// this time.
const IDLE_COPY_TIME: Duration = Duration::from_secs(30);

/// How long a new replica may come no closer to the end of the log before it is reported, so that another node replaces
/// it. A node that has crashed can take minutes to open its replicas.
const STALLED_COPY_TIME: Duration = Duration::from_secs(600);

/// Longest time for a report to be committed before it is sent again.
const REPORT_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a preferred replica is available before it is asked to lead, and the pause before the next attempt. Kafka
/// clients wait up to 10 s before they connect again to a server that was down, and could not write meanwhile.
const PREFERRED_LEADER_DELAY: Duration = Duration::from_secs(15);

/// Transfers to preferred leaders in one round.
const TRANSFERS_MAX: usize = 4;

/// The pause before another attempt to transfer leadership away from a full disk.
const FULL_DISK_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Manages the partitions that this node leads. Returns when the node stops.
pub(crate) async fn manage_memberships(
    view: ClusterView,
    topics: LocalTopics,
    forwarder: Forwarder,
    mut changes: ReplicaChanges,
) {
    let mut metadata = view.metadata.follow();
    let mut gossip = view.gossip.changes();
    let mut published = topics.follow();
    let mut manager = MembershipManager::new(view, topics, forwarder);
    loop {
        metadata.borrow_and_update();
        gossip.borrow_and_update();
        published.borrow_and_update();
        let started = Instant::now();
        let remaining = manager.round().await;
        let collect_time = (COLLECT_TIME_FACTOR * started.elapsed()).clamp(COLLECT_TIME_MIN, ROUND_INTERVAL);
        if remaining == RemainingWork::Changes {
            sleep(ROUND_INTERVAL).await;
            continue;
        }
        tokio::select! {
            biased;
            changed = metadata.changed() => if changed.is_err() { return },
            () = next_change(&mut gossip) => {}
            () = next_change(&mut published) => {}
            () = changes.next() => {}
            () = sleep(TRANSFER_INTERVAL), if remaining == RemainingWork::Transfers => {}
        }
        sleep(collect_time).await;
    }
}

/// The most urgent work that remains after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RemainingWork {
    /// Nothing, until something changes.
    Nothing,
    /// A transfer of leadership is due soon.
    Transfers,
    /// Changes of groups, or reports, are in progress.
    Changes,
}

/// A partition that this node leads.
struct LedReplica<'a> {
    replica: Partition,
    term: Term,
    placement: &'a Placement,
}

/// How close the slowest new replica of a partition has come to the end of the log since the change was started.
#[derive(Debug)]
struct CopyProgress {
    /// The generation of the placement with the new replicas.
    generation: u64,
    /// The lowest number of entries and archive files that the replica has lacked, and since when.
    lag_entries: u64,
    since: Instant,
}

#[derive(Debug)]
struct MembershipManager {
    view: ClusterView,
    topics: LocalTopics,
    forwarder: Forwarder,
    /// The tasks that change groups.
    change_tasks: JoinSet<()>,
    /// The groups that are being changed. Each has the generation of the placement that its task applies.
    changing: BTreeMap<PartitionId, (u64, AbortHandle)>,
    /// The partition from which on the next round looks for changes that are due. Changes that never complete, because a
    /// new replica cannot be reached, could otherwise prevent all others.
    next_to_change: PartitionId,
    /// The progress of the changes in `changing` that copy partitions to new replicas.
    copies: BTreeMap<PartitionId, CopyProgress>,
    /// The last report about each partition that was committed.
    reported: BTreeMap<PartitionId, LedPartition>,
    /// The report in progress, if any. It returns what was reported, if it was committed.
    reporting: JoinSet<Option<Vec<LedPartition>>>,
    /// Since when another replica should lead each partition. Starts again with each attempt to transfer leadership.
    transfer_pending_since: BTreeMap<PartitionId, Instant>,
}

impl MembershipManager {
    fn new(view: ClusterView, topics: LocalTopics, forwarder: Forwarder) -> Self {
        Self {
            view,
            topics,
            forwarder,
            change_tasks: JoinSet::new(),
            changing: BTreeMap::new(),
            next_to_change: PartitionId::default(),
            copies: BTreeMap::new(),
            reported: BTreeMap::new(),
            reporting: JoinSet::new(),
            transfer_pending_since: BTreeMap::new(),
        }
    }

    /// Checks all partitions, and starts the changes, transfers and reports that are due.
    async fn round(&mut self) -> RemainingWork {
        while self.change_tasks.try_join_next().is_some() {}
        self.changing.retain(|_, (_, task)| !task.is_finished());
        if let Some(Ok(Some(reported))) = self.reporting.try_join_next() {
            self.reported.extend(reported.into_iter().map(|led| (led.partition, led)));
        }
        let state = self.view.state();
        let mut led = self.led_replicas(&state);
        self.copies.retain(|id, _| led.contains_key(id));
        self.reported.retain(|id, _| led.contains_key(id));
        self.transfer_pending_since.retain(|id, _| led.contains_key(id));

        let this = self.view.this();
        let alive = self.view.alive();
        let full = self.view.full_disks();
        let in_maintenance = self.view.in_maintenance();
        // A node in maintenance leads only if the alternative is a full disk.
        let unfit = if full.contains(&this) { full.clone() } else { &full | &in_maintenance };
        // There is no notification when a maintenance ends.
        let mut remaining =
            if in_maintenance.is_empty() { RemainingWork::Nothing } else { RemainingWork::Transfers };
        let mut leading = Vec::new();
        let mut transfers = Vec::new();
        let first = led.split_off(&self.next_to_change);
        for (id, LedReplica { replica, term, placement }) in first.into_iter().chain(led) {
            let is_settled = self.settle(id, &replica, placement, &alive, &full);
            let mut stalled = None;
            if !is_settled {
                stalled = self.stalled_replica(id, &replica, placement, &alive, &full);
                remaining = RemainingWork::Changes;
            }
            let settled = is_settled.then_some(placement.generation);
            let report = LedPartition { partition: id, term, settled, stalled };
            if self.reported.get(&id) != Some(&report) && leading.len() < REPORT_ENTRIES_MAX {
                leading.push(report);
            }
            let successors = successors(this, placement, &alive, &unfit);
            if successors.is_empty() {
                self.transfer_pending_since.remove(&id);
                continue;
            }
            remaining = remaining.max(RemainingWork::Transfers);
            let is_due = if full.contains(&this) {
                self.transfer_pending_since
                    .get(&id)
                    .is_none_or(|since| since.elapsed() >= FULL_DISK_RETRY_PAUSE)
            } else {
                let since = self.transfer_pending_since.entry(id).or_insert_with(Instant::now);
                is_settled && transfers.len() < TRANSFERS_MAX && since.elapsed() >= PREFERRED_LEADER_DELAY
            };
            if is_due {
                transfers.push((id, replica, successors));
                remaining = RemainingWork::Changes;
            }
        }
        self.report(leading);
        let mut available = BTreeMap::new();
        for (id, replica, successors) in transfers {
            self.transfer(id, &replica, &successors, full.contains(&this), &mut available).await;
        }
        if !self.reporting.is_empty() || !self.change_tasks.is_empty() {
            remaining = RemainingWork::Changes;
        }
        remaining
    }

    /// The partitions that this node leads.
    fn led_replicas<'a>(&self, metadata: &'a Metadata) -> BTreeMap<PartitionId, LedReplica<'a>> {
        let this = self.view.this();
        let mut led = BTreeMap::new();
        for topic in self.topics.all().values() {
            for (_, id, replica) in topic.replicas() {
                let Replica::Open(replica) = replica else { continue };
                let Some(placement) = metadata.placement(id) else { continue };
                let progress = replica.progress();
                if progress.leader == Some(this) {
                    led.insert(id, LedReplica { replica: replica.clone(), term: progress.term, placement });
                }
            }
        }
        led
    }

    /// Whether the group matches its placement. If not, starts to change it.
    fn settle(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
    ) -> bool {
        let members = partition.members();
        let wanted: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
        // A change waits for all new nodes, and for a majority of the future voters.
        // If this replica lacks archive files, there may be none to copy.
        let can_copy_to = |node: &NodeId| {
            alive.contains(node) && !full.contains(node) && partition.status().archive.missing_files == 0
        };
        let can_complete = if partition.damage().is_some() {
            // A damaged log cannot be copied, so the change only removes the learners.
            !members.learners.is_empty()
        } else {
            wanted.iter().all(|node| members.voters.contains(node) || can_copy_to(node))
                && wanted.intersection(alive).count() * 2 > wanted.len()
        };
        if let Some((generation, task)) = self.changing.get(&id) {
            // A change that waits for a failed node or a full disk would hold up others.
            if *generation != placement.generation || !can_complete {
                task.abort();
            }
            return false;
        }
        let this = self.view.this();
        let is_changed = !members.changing && members.learners.is_empty() && members.voters == wanted;
        // A leader that has to leave lets another node lead first, because its replica is removed after the report.
        if is_changed && wanted.contains(&this) {
            return members.committed;
        }
        if self.active_changes() < CHANGES_MAX && can_complete {
            let partition = partition.clone();
            let forwarder = self.forwarder.clone();
            let task = self.change_tasks.spawn(async move {
                let changed = change_members(this, &partition, &wanted, &forwarder);
                match timeout(MEMBER_CHANGE_TIMEOUT, changed).await {
                    Ok(Ok(true)) => tracing::info!(partition_id = %id, replicas = ?wanted, "partition's replicas changed"),
                    Ok(Ok(false)) => {}
                    Ok(Err(error)) => tracing::warn!(partition_id = %id, %error, "partition's replicas were not changed: trying again"),
                    Err(_) => tracing::warn!(partition_id = %id, "a new replica takes long to catch up: trying again"),
                }
            });
            self.changing.insert(id, (placement.generation, task));
            self.next_to_change = PartitionId::new(id.get() + 1);
        }
        false
    }

    /// The number of changes in progress, without those whose new replicas make no progress.
    fn active_changes(&self) -> usize {
        let is_idle =
            |id: &PartitionId| self.copies.get(id).is_some_and(|copy| copy.since.elapsed() >= IDLE_COPY_TIME);
        self.changing.keys().filter(|id| !is_idle(id)).count()
    }

    /// The new replica for which the change of a group waits, if it has come no closer to the end of the log for
    /// [`STALLED_COPY_TIME`].
    fn stalled_replica(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
        full: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let slowest = slowest_new_replica(partition, placement, alive, full);
        // While the change waits for others, the new replicas can be complete.
        let Some((lag_entries, node)) = slowest.filter(|_| self.changing.contains_key(&id)) else {
            self.copies.remove(&id);
            return None;
        };
        let generation = placement.generation;
        let since = Instant::now();
        let copy = self.copies.entry(id).or_insert(CopyProgress { generation, lag_entries, since });
        if copy.generation != generation || lag_entries < copy.lag_entries {
            *copy = CopyProgress { generation, lag_entries, since };
        }
        // Of two slow replicas, the report always names the same one, because each other report changes the metadata.
        (copy.since.elapsed() >= STALLED_COPY_TIME).then_some(placement.stalled.unwrap_or(node))
    }

    /// Asks the successors one after another to lead, until one accepts. Skips nodes that do not serve clients, and
    /// replicas that lag. Unless the transfer is urgent, also skips nodes that cannot send heartbeats and entries to this
    /// one, and damaged replicas. `available` has the answers of the nodes that were already asked in this round.
    async fn transfer(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        successors: &[NodeId],
        is_urgent: bool,
        available: &mut BTreeMap<NodeId, bool>,
    ) {
        self.transfer_pending_since.insert(id, Instant::now());
        for successor in successors {
            let is_available = match available.get(successor).copied() {
                Some(answer) => answer,
                None if is_urgent => serves_clients(&self.forwarder, *successor).await,
                // A node that cannot open connections would soon lose the leadership again. One that does not serve
                // clients yet does not answer.
                None => {
                    let request = BrokerRequest::CanReach { node: self.view.this() };
                    self.forwarder.try_read::<bool>(*successor, &request).await == Some(true)
                }
            };
            available.insert(*successor, is_available);
            if !is_available {
                continue;
            }
            let transferred = match is_urgent {
                true => partition.transfer_leadership(*successor).await,
                false => transfer_if_fit(&self.forwarder, id, partition, *successor).await,
            };
            match transferred {
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(partition_id = %id, %successor, %error, "leadership was not transferred");
                }
            }
        }
    }

    /// Starts a report to the controller, unless one is in progress.
    fn report(&mut self, leading: Vec<LedPartition>) {
        if !self.reporting.is_empty() || leading.is_empty() {
            return;
        }
        let command =
            Command::Report { node: self.view.this(), leading: leading.clone(), damaged: Vec::new() };
        let metadata = self.view.metadata.clone();
        self.reporting.spawn(async move {
            match timeout(REPORT_COMMIT_TIMEOUT, metadata.propose(command)).await {
                Ok(Ok(Ok(_))) => Some(leading),
                Ok(Ok(Err(error))) => {
                    tracing::warn!(%error, "the controller refused this node's report");
                    None
                }
                Ok(Err(_)) | Err(_) => None,
            }
        });
    }
}

/// The new replica that lacks the most entries and archive files, and their number. `None` if the change has not begun, or waits for a
/// node that is down or has a full disk.
fn slowest_new_replica(
    partition: &Partition,
    placement: &Placement,
    alive: &BTreeSet<NodeId>,
    full: &BTreeSet<NodeId>,
) -> Option<(u64, NodeId)> {
    let members = partition.members();
    let followers = partition.followers();
    let is_copied =
        |node: &NodeId| members.learners.contains(node) && alive.contains(node) && !full.contains(node);
    let new_nodes = placement.replicas.iter().copied().filter(|node| !members.voters.contains(node));
    let new_nodes: Vec<NodeId> = new_nodes.collect();
    if !new_nodes.iter().all(is_copied) {
        return None;
    }
    let lag = |node: NodeId| {
        let files = u64::from(partition.files_missing_on(node));
        followers.get(&node).map_or(u64::MAX, |state| state.lag_entries.saturating_add(files))
    };
    new_nodes.into_iter().map(|node| (lag(node), node)).max()
}

/// Whether a node serves clients. While a node starts, its open replicas already take part in their groups, and after a
/// crash it can take minutes to open the others. Until then, clients could not reach a leader there.
pub(crate) async fn serves_clients(forwarder: &Forwarder, node: NodeId) -> bool {
    let request = BrokerRequest::DescribeReplicas { partitions: Vec::new() };
    forwarder.try_read::<Vec<ReplicaReport>>(node, &request).await.is_some()
}

/// Asks a follower to lead, unless its node is still starting, or its replica lags or is damaged.
pub(crate) async fn transfer_if_fit(
    forwarder: &Forwarder,
    id: PartitionId,
    partition: &Partition,
    follower: NodeId,
) -> Result<(), RaftGroupError> {
    let reason = match forwarder.describe_replica(follower, id).await {
        None => format!("node {follower} does not answer: wait until it has started"),
        Some(report) if report.has_failed => format!("the replica on node {follower} is damaged"),
        Some(report) if report.size.is_some_and(|size| size.archive.missing_files > 0) => {
            format!("the replica on node {follower} lacks archive files: wait until it has fetched them")
        }
        Some(_) => return partition.transfer_leadership(follower).await,
    };
    Err(RaftGroupError::Refused { reason })
}

/// The nodes that should lead instead of `this` node, the best first: the preferred one, or any with a replica if this
/// node is unfit to lead. Unfit nodes are left out: their disk is full, so that they accept no records, or they are in
/// maintenance.
fn successors(
    this: NodeId,
    placement: &Placement,
    alive: &BTreeSet<NodeId>,
    unfit: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let count_max = if unfit.contains(&this) { placement.replicas.len() } else { 1 };
    let is_able = |node: &NodeId| *node != this && alive.contains(node) && !unfit.contains(node);
    placement.replicas.iter().copied().take(count_max).filter(is_able).collect()
}

/// Makes `wanted` the voters of a group: new nodes first become learners, and then all voters change together. Returns
/// false if another node has to lead first, or this replica is damaged.
async fn change_members(
    this: NodeId,
    partition: &Partition,
    wanted: &BTreeSet<NodeId>,
    forwarder: &Forwarder,
) -> Result<bool, RaftGroupError> {
    let members = partition.members();
    let is_damaged = partition.damage().is_some();
    // First, because the leader copies its log to all learners, and the controller may have replaced a slow one.
    for node in members.learners.iter().filter(|node| is_damaged || !wanted.contains(*node)) {
        partition.remove_learner(*node).await?;
    }
    // All at the same time, so that an unreachable node does not delay the copies of the others.
    let new_nodes = wanted.iter().filter(|node| !members.voters.contains(*node));
    let copies = try_join_all(new_nodes.map(|node| partition.add_learner(*node)));
    tokio::select! {
        biased;
        () = damage_found(partition) => return Ok(false),
        copied = copies => copied?,
    };
    if !wanted.contains(&this) {
        // This node has to leave, so another one becomes the leader, and then changes the members: one that votes
        // already, or else a new one.
        let staying = wanted & &members.voters;
        let successors = if staying.is_empty() { wanted.clone() } else { staying };
        let mut refusal = None;
        for successor in successors {
            // Clients could not reach the leader there.
            if !serves_clients(forwarder, successor).await {
                continue;
            }
            if !members.voters.contains(&successor) {
                // Only a voter can take over. This node also remains one: its successor does not contact removed
                // members.
                partition.change_voters(&(wanted | &BTreeSet::from([this]))).await?;
            }
            match partition.transfer_leadership(successor).await {
                Ok(()) => return Ok(false),
                Err(error) => refusal = Some(error),
            }
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        // All of them are starting.
        sleep(TRANSFER_INTERVAL).await;
        return Ok(false);
    }
    if members.voters != *wanted || members.changing {
        partition.change_voters(wanted).await?;
    }
    Ok(true)
}

/// Returns once the replica is known to be damaged.
async fn damage_found(partition: &Partition) {
    while partition.damage().is_none() {
        sleep(ROUND_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::FutureExt;
    use futures::future::{BoxFuture, ready};
    use tokio::time::{advance, pause};
    use varve_env::net::BoxStream;
    use varve_net::{Payload, PeerHandler, PeerLane, PeerNetwork};
    use varve_replica::Acks;

    use super::*;
    use crate::forward::{decode, encode_head};
    use crate::test_cluster::{
        TestCluster, connect_in_memory, create_topic, forwarder_over, maintain, produce, register, until,
        within,
    };

    /// A partition with three replicas, on the node that leads it.
    struct Led {
        cluster: TestCluster,
        manager: MembershipManager,
        id: PartitionId,
        replica: Partition,
        followers: Vec<NodeId>,
    }

    impl Led {
        /// The nodes of this cluster replicate to each other, and answer no other requests, like a node that is
        /// starting.
        async fn start() -> Self {
            let cluster = TestCluster::start(3).await;
            cluster.create_topic("events", 1).await;
            let find_leader = async || {
                cluster.brokers.values().find_map(|broker| {
                    let target = broker.topics.known("events")?.partition(0).ok()?;
                    let Replica::Open(replica) = target.replica().clone() else { return None };
                    let followers = replica.followers();
                    let answer = followers.values().filter(|state| state.silent_for.is_some()).count() == 2;
                    let followers: Vec<NodeId> = followers.into_keys().collect();
                    answer.then(|| (Arc::clone(broker), target.id(), replica, followers))
                })
            };
            let (broker, id, replica, followers) =
                until("the followers answer the leader", find_leader).await;
            let view = broker.view.clone();
            let topics = broker.topics.local.clone();
            let manager = MembershipManager::new(view, topics, broker.forwarder.clone());
            Self { cluster, manager, id, replica, followers }
        }

        fn this(&self) -> NodeId {
            self.manager.view.this()
        }

        /// Fails if the leader has begun to transfer its leadership: it accepts no records then.
        async fn produce(&self) {
            within(self.replica.produce(produce(b"value", Acks::Quorum))).await.unwrap();
        }

        /// Lets a preferred replica lead, if it is fit to lead.
        async fn transfer_to(&mut self, nodes: OtherNodes) {
            self.manager.forwarder = forwarder_over(self.this(), nodes);
            let followers = &self.followers;
            self.manager.transfer(self.id, &self.replica, followers, false, &mut BTreeMap::new()).await;
        }

        /// Whether the manager begins to make these nodes the voters.
        fn begins_change(&mut self, replicas: Vec<NodeId>, alive: &[NodeId], full: &[NodeId]) -> bool {
            let placement = Placement { replicas, ..Placement::default() };
            let [alive, full] = [alive, full].map(|nodes| nodes.iter().copied().collect());
            assert!(!self.manager.settle(self.id, &self.replica, &placement, &alive, &full));
            !self.manager.changing.is_empty()
        }
    }

    /// Creates a topic in a cluster of one node, and returns its only replica.
    async fn create_replica(cluster: &TestCluster) -> (PartitionId, Partition) {
        cluster.create_topic("events", 1).await;
        let find_replica = async || {
            let target = cluster.any().topics.known("events")?.partition(0).ok()?;
            let Replica::Open(replica) = target.replica().clone() else { return None };
            Some((target.id(), replica))
        };
        until("the replica is open", find_replica).await
    }

    #[tokio::test]
    async fn starting_node_is_not_asked_to_lead() {
        let mut led = Led::start().await;
        led.manager.transfer(led.id, &led.replica, &led.followers, true, &mut BTreeMap::new()).await;
        led.produce().await;
    }

    #[tokio::test]
    async fn leader_that_has_to_leave_waits_until_another_node_has_started() {
        let led = Led::start().await;
        let wanted = led.followers.iter().copied().collect();
        let changed = change_members(led.this(), &led.replica, &wanted, &led.manager.forwarder);
        assert!(!within(changed).await.unwrap());
        led.produce().await;
    }

    /// The nodes of this cluster answer no requests, so the second one cannot lead yet. If it voted and failed, the
    /// partition would accept no records.
    #[tokio::test]
    async fn only_replica_remains_the_only_voter_until_its_successor_can_lead() {
        let cluster = TestCluster::start(2).await;
        let [first, second] = [1, 2].map(NodeId::new);
        let topics = &cluster.brokers[&first].topics;
        within(topics.change_metadata(create_topic("events", 1, 1, vec![first]))).await.unwrap();
        let find_leader = async || {
            let target = topics.known("events")?.partition(0).ok()?;
            let Replica::Open(replica) = target.replica().clone() else { return None };
            (replica.progress().leader == Some(first)).then(|| (target.id(), replica))
        };
        let (partition, replica) = until("the replica leads", find_leader).await;
        let place = Command::PlaceReplicas { partition, replicas: vec![second], generation: 0 };
        within(topics.change_metadata(place)).await.unwrap();
        let wanted = BTreeSet::from([second]);
        let forwarder = &cluster.brokers[&first].forwarder;
        assert!(!within(change_members(first, &replica, &wanted, forwarder)).await.unwrap());
        let members = replica.members();
        assert_eq!((members.voters, members.learners), (BTreeSet::from([first]), wanted));
        cluster.network.isolate(second);
        within(replica.produce(produce(b"value", Acks::Quorum))).await.unwrap();
    }

    /// After the report, its node would remove the replica before another one leads.
    #[tokio::test]
    async fn removed_leader_does_not_report_the_change() {
        let mut led = Led::start().await;
        let rest = led.followers.iter().copied().collect();
        within(led.replica.change_voters(&rest)).await.unwrap();
        until("the change is committed", async || led.replica.members().committed.then_some(())).await;
        let all = [led.this(), led.followers[0], led.followers[1]];
        assert!(led.begins_change(led.followers.clone(), &all, &[]));
    }

    /// It lacks only one entry, but that may take long to copy.
    #[tokio::test]
    async fn lagging_replica_is_not_asked_to_lead() {
        let led = Led::start().await;
        let lagging = led.followers[0];
        led.cluster.network.cut(led.this(), lagging);
        led.produce().await;
        let refused = within(led.replica.transfer_leadership(lagging)).await;
        assert!(matches!(refused, Err(RaftGroupError::Refused { .. })), "{refused:?}");
        led.produce().await;
    }

    /// Other nodes, and what they report of themselves.
    #[derive(Clone, Copy)]
    struct OtherNodes {
        are_damaged: bool,
        can_connect: bool,
    }

    impl PeerNetwork for OtherNodes {
        fn connect_to(&self, node: u64, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            connect_in_memory(node, *self)
        }
    }

    impl PeerHandler for OtherNodes {
        fn answer(&self, _: u64, _: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
            let (request, _) = decode::<BrokerRequest>(request).unwrap();
            let answer = if matches!(request, BrokerRequest::CanReach { .. }) {
                encode_head(&Ok::<_, ()>(self.can_connect))
            } else {
                let report = ReplicaReport { has_failed: self.are_damaged, ..ReplicaReport::default() };
                encode_head(&Ok::<_, ()>([report]))
            };
            ready(Payload::from(Bytes::from(answer))).boxed()
        }
    }

    #[tokio::test]
    async fn damaged_replica_is_not_asked_to_lead() {
        let mut led = Led::start().await;
        led.transfer_to(OtherNodes { are_damaged: true, can_connect: true }).await;
        led.produce().await;
    }

    /// Its entries would not arrive.
    #[tokio::test]
    async fn node_without_connections_is_not_asked_to_lead() {
        let mut led = Led::start().await;
        led.transfer_to(OtherNodes { are_damaged: false, can_connect: false }).await;
        led.produce().await;
        let this = led.this();
        let lead_elsewhere = async || {
            led.transfer_to(OtherNodes { are_damaged: false, can_connect: true }).await;
            led.replica.progress().leader.filter(|leader| *leader != this)
        };
        until("a node with connections leads", lead_elsewhere).await;
    }

    #[tokio::test]
    async fn node_in_maintenance_does_not_lead() {
        let mut led = Led::start().await;
        let this = led.this();
        led.manager.forwarder = forwarder_over(this, OtherNodes { are_damaged: false, can_connect: true });
        // It is the preferred leader.
        let replicas = vec![this, led.followers[0], led.followers[1]];
        let place = Command::PlaceReplicas { partition: led.id, replicas, generation: 0 };
        for command in [place, maintain(this, 3_600_000)] {
            within(led.manager.view.metadata.propose(command)).await.unwrap().unwrap();
        }
        let lead_elsewhere = async || {
            let long_ago = Instant::now() - PREFERRED_LEADER_DELAY;
            led.manager.transfer_pending_since.insert(led.id, long_ago);
            led.manager.round().await;
            led.replica.progress().leader.filter(|leader| *leader != this)
        };
        until("another node leads", lead_elsewhere).await;
    }

    #[tokio::test]
    async fn change_does_not_begin_while_most_of_its_voters_are_down() {
        let mut led = Led::start().await;
        let this = led.this();
        let down = led.followers[0];
        let other = led.followers[1];
        assert!(!led.begins_change(vec![this, down], &[this, other], &[]));
        assert!(led.begins_change(vec![this, other], &[this, other], &[]));
    }

    #[tokio::test]
    async fn change_does_not_begin_while_the_disk_of_a_new_replica_is_full() {
        let mut led = Led::start().await;
        let this = led.this();
        let new_node = NodeId::new(4);
        assert!(!led.begins_change(vec![this, new_node], &[this, new_node], &[new_node]));
        assert!(led.begins_change(vec![this, new_node], &[this, new_node], &[this]));
    }

    #[tokio::test]
    async fn changes_that_never_complete_do_not_prevent_others() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", CHANGES_MAX as u32 + 1).await;
        let broker = cluster.any();
        // This node does not run.
        within(broker.topics.change_metadata(register("node-2"))).await.unwrap();
        let partitions = broker.topics.known("events").unwrap().definition.partitions.clone();
        for partition in partitions.iter().copied() {
            let replicas = vec![broker.view.this(), NodeId::new(2)];
            let place = Command::PlaceReplicas { partition, replicas, generation: 0 };
            within(broker.topics.change_metadata(place)).await.unwrap();
        }
        let view = broker.view.clone();
        let topics = broker.topics.local.clone();
        let mut manager = MembershipManager::new(view, topics, broker.forwarder.clone());
        let mut begun = BTreeSet::new();
        let begin_and_give_up = async || {
            manager.round().await;
            begun.extend(manager.changing.keys().copied());
            manager.changing.values().for_each(|(_, task)| task.abort());
            (begun.len() == partitions.len()).then_some(())
        };
        until("each change has begun", begin_and_give_up).await;
    }

    #[tokio::test]
    async fn changes_without_progress_do_not_delay_others() {
        let mut led = Led::start().await;
        let since = Instant::now();
        for number in 1..=CHANGES_MAX as u64 {
            let other = PartitionId::new(led.id.get() + number);
            let task = led.manager.change_tasks.spawn(std::future::pending());
            led.manager.changing.insert(other, (0, task));
            led.manager.copies.insert(other, CopyProgress { generation: 0, lag_entries: 1, since });
        }
        let wanted = [led.this(), led.followers[0]];
        led.begins_change(wanted.to_vec(), &wanted, &[]);
        assert!(!led.manager.changing.contains_key(&led.id));
        pause();
        advance(IDLE_COPY_TIME).await;
        led.begins_change(wanted.to_vec(), &wanted, &[]);
        assert!(led.manager.changing.contains_key(&led.id));
    }

    /// Nodes 2 and 3 do not run.
    #[tokio::test]
    async fn new_replica_leaves_the_group_before_another_one_replaces_it() {
        let cluster = TestCluster::start(1).await;
        let (partition, replica) = create_replica(&cluster).await;
        let broker = cluster.any();
        for (generation, new_node) in [(0, NodeId::new(2)), (1, NodeId::new(3))] {
            within(broker.topics.change_metadata(register(&format!("node-{new_node}")))).await.unwrap();
            let replicas = vec![broker.view.this(), new_node];
            let place = Command::PlaceReplicas { partition, replicas, generation };
            within(broker.topics.change_metadata(place)).await.unwrap();
            let is_copied = async || {
                let learners = replica.members().learners;
                (learners == BTreeSet::from([new_node])).then_some(())
            };
            until("the leader copies its log only to the new node", is_copied).await;
        }
    }

    /// Node 2 does not run.
    #[tokio::test]
    async fn new_replica_that_never_catches_up_has_stalled() {
        let cluster = TestCluster::start(1).await;
        let (partition, replica) = create_replica(&cluster).await;
        let broker = cluster.any();
        let new_node = NodeId::new(2);
        within(broker.topics.change_metadata(register("node-2"))).await.unwrap();
        let replicas = vec![broker.view.this(), new_node];
        let place = Command::PlaceReplicas { partition, replicas, generation: 0 };
        within(broker.topics.change_metadata(place)).await.unwrap();
        let placement = broker.view.state().placement(partition).unwrap().clone();
        let alive = broker.view.alive();
        let full = BTreeSet::new();
        let is_copied = async || {
            let (lag_entries, _) = slowest_new_replica(&replica, &placement, &alive, &full)?;
            (lag_entries < u64::MAX).then_some(())
        };
        until("the leader copies its log to node 2", is_copied).await;

        let view = broker.view.clone();
        let topics = broker.topics.local.clone();
        let mut manager = MembershipManager::new(view, topics, broker.forwarder.clone());
        let stalled = |manager: &mut MembershipManager| {
            manager.stalled_replica(partition, &replica, &placement, &alive, &full)
        };
        pause();
        assert_eq!(stalled(&mut manager), None);
        advance(STALLED_COPY_TIME).await;
        assert_eq!(stalled(&mut manager), None, "the change waits for others");
        let task = manager.change_tasks.spawn(std::future::pending());
        manager.changing.insert(partition, (placement.generation, task));
        assert_eq!(stalled(&mut manager), None);
        advance(STALLED_COPY_TIME).await;
        assert_eq!(stalled(&mut manager), Some(new_node));
    }

    #[test]
    fn no_replica_leads_on_a_full_disk_if_another_has_space() {
        let [one, two, three] = [1, 2, 3].map(NodeId::new);
        let placement = Placement { replicas: vec![one, two, three], ..Placement::default() };
        let all = BTreeSet::from([one, two, three]);
        let instead_of = |leader, full: &[NodeId]| {
            successors(leader, &placement, &all, &full.iter().copied().collect::<BTreeSet<_>>())
        };
        assert_eq!(instead_of(one, &[]), []);
        assert_eq!(instead_of(two, &[]), [one], "the preferred replica");
        assert_eq!(instead_of(two, &[one]), [], "the preferred replica would accept no records");
        assert_eq!(instead_of(one, &[one]), [two, three]);
        assert_eq!(instead_of(three, &[one, three]), [two]);
        assert_eq!(instead_of(one, &[one, two, three]), [], "no replica has space");
    }
}
