//! Opens, closes and removes single replicas, with their files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use varve_controller::{Command, Placement, TopicKind};
use varve_env::Env;
use varve_replica::{
    CommandLog, CommandLogSettings, Consistency, OpenReplicaError, Partition, PartitionSettings, Peers,
    RaftSettings, RaftTiming, StateMachine,
};
use varve_storage::{LogId, OpenError, PartitionConfig, Storage};
use varve_types::{NodeId, PartitionId, Term, TopicName};

use crate::cluster::{ClusterView, MetadataState, hand_over};
use crate::forward::{BrokerRequest, Forwarder, ReplicaReport, Tail};
use crate::limits::DAMAGED_HAND_OVER_TIMEOUT;
use crate::local_topics::{AnyCommandLog, EffectiveSettings, Replica, has_other_voters};

/// Shortest and longest pause before a damaged replica that its group needs checks again whether it can leave. The pause
/// is random, because other damaged replicas of the group may wait too.
const DAMAGED_CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
const DAMAGED_CHECK_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Longest time for the report of a damaged replica to be committed. The next attempt to open the replica reports it
/// again.
const DAMAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens, closes and removes this node's replicas.
#[derive(Clone)]
pub(crate) struct ReplicaStore {
    pub(crate) env: Env,
    pub(crate) storage: Storage,
    pub(crate) peers: Peers,
    pub(crate) timing: RaftTiming,
    pub(crate) view: ClusterView,
    pub(crate) forwarder: Forwarder,
    /// Opens the partitions of [`TopicKind::Groups`].
    pub(crate) group_shards: ShardOpener,
}

/// Opens shards: partitions whose entries are the commands of a state machine that a higher layer defines.
#[derive(Clone)]
pub(crate) struct ShardOpener {
    settings: CommandLogSettings,
    join: for<'a> fn(&'a ReplicaStore, PartitionId, &'a RaftSettings, CommandLogSettings) -> JoiningShard<'a>,
}

type JoiningShard<'a> = BoxFuture<'a, Result<(Partition, AnyCommandLog), OpenReplicaError>>;

impl ShardOpener {
    /// Opens each shard as a `CommandLog<S>`.
    pub(crate) fn new<S: StateMachine + Default>(settings: CommandLogSettings) -> Self {
        Self {
            settings,
            join: |store, id, group, settings| {
                Box::pin(async move {
                    let ReplicaStore { env, storage, peers, .. } = store;
                    let log =
                        CommandLog::join(env, storage, id, peers, group, S::default(), settings).await?;
                    Ok((log.partition().clone(), Arc::new(log) as AnyCommandLog))
                })
            },
        }
    }
}

/// A replica that this node should have.
#[derive(Clone)]
pub(super) struct WantedReplica {
    pub(super) topic: TopicName,
    pub(super) kind: TopicKind,
    pub(super) settings: EffectiveSettings,
    /// The initial voters of the group. The first one starts the first election. Empty if this node is not an initial
    /// voter.
    pub(super) initial_voters: Vec<NodeId>,
    /// The last term in which the partition is known to have had a leader.
    pub(super) min_leader_term: Term,
    /// Whether it has to become the only voter: see [`RaftSettings::sole_voter`]. The metadata clear this before they
    /// add replicas again, so this never removes a new voter.
    pub(super) sole_voter: bool,
    /// Set if the partition starts again without records on this node: see [`Placement::first_term`].
    pub(super) first_term: Option<Term>,
    pub(super) conditions: OpenConditions,
}

/// The conditions under which a replica is opened. When they change, a failed replica is tried again at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenConditions {
    /// Counts the changes of the partition's placement.
    pub(super) generation: u64,
    /// Whether the replica was reported as damaged, and has not been replaced since.
    pub(super) is_damaged: bool,
}

/// The result of an operation of [`ReplicaStore`].
pub(super) enum Finished {
    /// The log of commands is set for a shard.
    Opened(OpenConditions, Replica, Option<AnyCommandLog>),
    Closed,
    LeftGroup,
    StayedInGroup,
    Removed,
}

impl ReplicaStore {
    pub(super) async fn open(&self, id: PartitionId, wanted: WantedReplica) -> Finished {
        let conditions = wanted.conditions;
        if wanted.first_term.is_some()
            && let Err(error) = self.set_former_aside(id, &wanted).await
        {
            tracing::error!(topic = %wanted.topic, partition_id = %id, %error, "the partition cannot start again without records: its former replica could not be quarantined");
            return Finished::Opened(conditions, Replica::Failed(Arc::new(error.into())), None);
        }
        let WantedReplica { topic, kind, settings, initial_voters, min_leader_term, sole_voter, .. } = wanted;
        let settings = match kind {
            TopicKind::Records => settings.partition(),
            TopicKind::Groups => PartitionSettings {
                log: self.group_shards.settings.log.clone(),
                ..PartitionSettings::default()
            },
        };
        let group = RaftSettings {
            timing: self.timing,
            first_leader: initial_voters.first().copied(),
            voters: initial_voters.into_iter().collect(),
            min_leader_term,
            sole_voter,
        };
        let env = &self.env;
        let storage = &self.storage;
        let peers = &self.peers;
        let mut shard_log = None;
        let opened = match kind {
            _ if conditions.is_damaged => Partition::open_damaged(env, storage, id, settings).await,
            TopicKind::Records => Partition::join(env, storage, id, peers, settings, &group).await,
            TopicKind::Groups => {
                let opener = &self.group_shards;
                match (opener.join)(self, id, &group, opener.settings.clone()).await {
                    Ok((partition, log)) => {
                        shard_log = Some(log);
                        Ok(partition)
                    }
                    Err(error) if error.is_damage() => {
                        Partition::open_damaged(env, storage, id, settings).await
                    }
                    Err(error) => Err(error),
                }
            }
        };
        let replica = match opened {
            Ok(partition) => {
                if let Some(damage) = partition.damage() {
                    tracing::error!(%topic, partition_id = %id, %damage, "partition is damaged on this node: it serves only undamaged records until it is replaced");
                }
                Replica::Open(partition)
            }
            Err(error) => {
                tracing::error!(%topic, partition_id = %id, %error, "partition could not be opened");
                if error.is_damage() && !conditions.is_damaged {
                    self.report_damage(id, None).await;
                }
                Replica::Failed(Arc::new(error))
            }
        };
        Finished::Opened(conditions, replica, shard_log)
    }

    /// Quarantines the replica of the former group of a partition that starts again without records, and deletes its
    /// vote, so that this node can start the group.
    async fn set_former_aside(&self, id: PartitionId, wanted: &WantedReplica) -> Result<(), OpenError> {
        let storage = self.storage.clone();
        let wanted = wanted.clone();
        let set_aside = move || {
            let last = match storage.open_partition(id, PartitionConfig::default()) {
                Ok(log) => log.last_log_id(),
                Err(error) if error.is_disk_full() => return Err(error),
                Err(_) => None,
            };
            storage.close_partition(id)?;
            if !wanted.replaces(last) {
                return Ok(());
            }
            match storage.quarantine_partition(id) {
                Ok(dir) => {
                    tracing::warn!(partition_id = %id, dir = %dir.display(), "the partition starts again without records: its former replica was quarantined");
                }
                Err(OpenError::NoSuchPartition { .. }) => {}
                Err(error) => return Err(error),
            }
            storage.delete_partition(id)
        };
        self.env.blocking.run(set_aside).await
    }

    /// Lets a damaged replica leave its group, and reports it, so that it is replaced by a new copy. If the group needs
    /// it, only lets a sound replica lead, and waits for some seconds.
    ///
    /// The replica may have stopped before: a leader can find its damage when it copies its log to another replica, and
    /// openraft then stops. If the group turns out to need the replica, it is closed, to be opened again.
    pub(super) async fn leave_group(&self, id: PartitionId, partition: &Partition) -> Finished {
        if partition.participates() {
            if !self.can_leave_group(id, partition) || !self.others_vote(id, partition).await {
                self.hand_over_to_sound_replica(id, partition).await;
                let random_ms = (DAMAGED_CHECK_PAUSE_MAX - DAMAGED_CHECK_PAUSE_MIN).as_millis() as u64;
                let pause = Duration::from_millis(self.env.entropy.below(random_ms));
                drop(timeout(DAMAGED_CHECK_PAUSE_MIN + pause, self.wait_until_moved_away(id)).await);
                return Finished::StayedInGroup;
            }
            tracing::error!(partition_id = %id, "partition has found damage in its log: it leaves its group");
            // Fails at once unless this replica leads.
            drop(timeout(DAMAGED_HAND_OVER_TIMEOUT, hand_over(partition, None)).await);
        }
        let leader = partition.progress().leader;
        partition.stop().await;
        // Without other voters, nothing can replace the replica, and `manage_memberships` reports the damage.
        if !has_other_voters(partition) || self.report_damage(id, leader).await {
            return Finished::LeftGroup;
        }
        self.close(id, partition).await
    }

    /// Returns once the node should no longer have this replica of the partition. Soon after that, it can be selected
    /// for a new one, and must have removed the old one by then.
    async fn wait_until_moved_away(&self, id: PartitionId) {
        let this = self.view.this();
        let mut metadata = self.view.metadata.follow();
        // The node on which the partition starts again replaces its former replica at once.
        let starts_again_here =
            |placement: &Placement| placement.first_term.is_some() && placement.replicas.contains(&this);
        let must_keep = |placement: &Placement| placement.hosts(this) && !starts_again_here(placement);
        let moved = |state: &Arc<MetadataState>| !state.placement(id).is_some_and(must_keep);
        drop(metadata.wait_for(moved).await);
    }

    /// Whether the group of a damaged replica can probably do without it: the group has a leader, and the other voters
    /// are a majority.
    ///
    /// Otherwise the replica stays, because its log is complete apart from the damage. If two replicas were damaged in
    /// different places and both left, the partition would stop for good: the third one could not be elected, and no
    /// report would succeed.
    fn can_leave_group(&self, id: PartitionId, partition: &Partition) -> bool {
        if !has_other_voters(partition) {
            return true;
        }
        let Ok(members) = partition.members() else { return false };
        let this = self.view.this();
        let alive = self.view.alive();
        let state = self.view.state();
        let Some(placement) = state.placement(id) else { return false };
        let is_sound =
            |node: &NodeId| *node != this && alive.contains(node) && !placement.damaged.contains(node);
        let sound = members.voters.iter().copied().filter(is_sound).count();
        partition.progress().leader.is_some() && !members.changing && sound * 2 > members.voters.len()
    }

    /// Asks the other voters whether they vote. Returns whether those that do are a majority of the group. A node can be
    /// alive and still be opening its replica, because a start after a crash reads the whole last segment, or be unable
    /// to open it. If this replica left meanwhile, the group would lose its majority until it returns, and the same
    /// would repeat.
    async fn others_vote(&self, id: PartitionId, partition: &Partition) -> bool {
        if !has_other_voters(partition) {
            return true;
        }
        let Ok(members) = partition.members() else { return false };
        self.voting_replicas(id, partition).await.len() * 2 > members.voters.len()
    }

    /// Lets a sound replica lead instead of this damaged one. Nodes with a full disk are left out, because they would
    /// accept no records.
    async fn hand_over_to_sound_replica(&self, id: PartitionId, partition: &Partition) {
        if partition.progress().leader != Some(self.view.this()) {
            return;
        }
        let full = self.view.full_disks();
        for (node, report) in self.voting_replicas(id, partition).await {
            if !report.has_failed
                && !full.contains(&node)
                && let Ok(Ok(())) = timeout(DAMAGED_HAND_OVER_TIMEOUT, hand_over(partition, Some(node))).await
            {
                return;
            }
        }
    }

    /// The reports of the other replicas that vote in a group.
    async fn voting_replicas(&self, id: PartitionId, partition: &Partition) -> Vec<(NodeId, ReplicaReport)> {
        let voters = partition.members().unwrap_or_default().voters.into_iter();
        let reports = voters.filter(|node| *node != self.view.this()).map(|node| async move {
            let report = self.forwarder.describe_replica(node, id).await?;
            (report.votes == Some(true)).then_some((node, report))
        });
        join_all(reports).await.into_iter().flatten().collect()
    }

    /// Reports to the controller that this node's replica is damaged, so that a new copy replaces it. The replica never
    /// votes again then, so it is only reported while the others have a majority without it. Otherwise an operator may
    /// still restore its files. Returns whether it was reported. `leader` is the group's leader, if known.
    async fn report_damage(&self, id: PartitionId, leader: Option<NodeId>) -> bool {
        let this = self.view.this();
        let leader = leader.or_else(|| self.view.leader_hint(id)).filter(|leader| *leader != this);
        let Some(leader) = leader else { return false };
        let read = BrokerRequest::Tail { partition: id, consistency: Consistency::Linearizable };
        if self.forwarder.try_read::<Tail>(leader, &read).await.is_none() {
            return false;
        }
        let command = Command::Report { node: this, leading: Vec::new(), damaged: vec![id] };
        match timeout(DAMAGE_REPORT_TIMEOUT, self.view.metadata.propose(command)).await {
            Ok(Ok(Ok(_))) => {
                tracing::warn!(partition_id = %id, "partition will be copied from another node");
                true
            }
            Ok(Ok(Err(error))) => {
                tracing::warn!(partition_id = %id, %error, "the controller refused the report of a damaged replica");
                false
            }
            Ok(Err(_)) | Err(_) => false,
        }
    }

    /// Stops a replica, if it was opened, and removes its files. Those of a damaged one are kept in quarantine, unless
    /// the partition was deleted. Those of a sound one stay if the node should have the replica again. With `must_keep`
    /// they are quarantined in any case: opening a log does not always find damage that was found before, and a sound
    /// replica can have records that no other has.
    pub(super) async fn remove(
        &self,
        id: PartitionId,
        replica: Option<Replica>,
        is_deleted: bool,
        must_keep: bool,
    ) -> Finished {
        let was_open = match &replica {
            Some(Replica::Open(partition)) => {
                partition.stop().await;
                true
            }
            // It was closed after a failure, to be opened again.
            Some(Replica::Failed(error)) => matches!(**error, OpenReplicaError::Failed { .. }),
            Some(Replica::Elsewhere) | None => false,
        };
        if is_deleted {
            drop(replica);
            self.delete_files(id).await;
            return Finished::Removed;
        }
        let must_keep = match &replica {
            _ if must_keep => true,
            Some(Replica::Open(partition)) => partition.damage().is_some(),
            // On a full disk, a sound replica may not open either. In quarantine, its files would keep the disk full.
            Some(Replica::Failed(error)) if !was_open => !error.is_disk_full(),
            Some(Replica::Elsewhere) => false,
            Some(Replica::Failed(_)) | None => !self.is_sound(id).await,
        };
        drop(replica);
        if must_keep {
            self.quarantine_files(id).await;
        } else if was_open && self.is_placed_here(id).await {
            self.close_files(id).await;
        } else {
            self.remove_files(id).await;
        }
        Finished::Removed
    }

    /// Whether the node should have a replica according to the latest metadata. The node may have learned late that the
    /// replica was moved away, or the removal may have waited for others. The leader may have added the node again
    /// meanwhile, so that the group relies on what the replica acknowledged before it was stopped.
    async fn is_placed_here(&self, id: PartitionId) -> bool {
        // Only fails when the node stops.
        let is_current = self.view.metadata.barrier_with_retries().await.is_ok();
        let state = self.view.state();
        !is_current || state.placement(id).is_some_and(|placement| placement.hosts(self.view.this()))
    }

    /// Stops a replica and closes its files, so that it can be opened again. Dropping the replica would not suffice: a
    /// request has handles of all replicas of its topic, and may last long.
    pub(super) async fn close(&self, id: PartitionId, partition: &Partition) -> Finished {
        if partition.has_stopped() {
            tracing::error!(partition_id = %id, "partition has failed: opening it again");
        }
        partition.stop().await;
        self.close_files(id).await;
        Finished::Closed
    }

    async fn close_files(&self, id: PartitionId) {
        let storage = self.storage.clone();
        if let Err(error) = self.env.blocking.run(move || storage.close_partition(id)).await {
            tracing::error!(partition_id = %id, %error, "partition's files could not be closed");
        }
    }

    /// Removes the files of a partition that was deleted.
    async fn delete_files(&self, id: PartitionId) {
        let storage = self.storage.clone();
        match self.env.blocking.run(move || storage.delete_partition(id)).await {
            Ok(()) | Err(OpenError::NoSuchPartition { .. }) => {}
            Err(error) => {
                tracing::error!(partition_id = %id, %error, "the files of a deleted partition could not be removed")
            }
        }
    }

    /// Removes the files of a partition that was moved to other nodes, and may come back.
    async fn remove_files(&self, id: PartitionId) {
        let storage = self.storage.clone();
        match self.env.blocking.run(move || storage.remove_partition(id)).await {
            Ok(()) => {
                tracing::info!(partition_id = %id, "partition was moved to other nodes: its files are removed")
            }
            Err(OpenError::NoSuchPartition { .. }) => {}
            Err(error) => {
                tracing::error!(partition_id = %id, %error, "partition's files could not be removed")
            }
        }
    }

    /// Moves the files of a partition away, for an operator to look at. If they are lost, records that, so that a new
    /// copy can be created here.
    async fn quarantine_files(&self, id: PartitionId) {
        let storage = self.storage.clone();
        let quarantine = move || match storage.quarantine_partition(id) {
            Err(OpenError::NoSuchPartition { .. }) if storage.votes().get(id).is_some() => {
                storage.mark_removed(id).map(|()| None)
            }
            Err(OpenError::NoSuchPartition { .. }) => Ok(None),
            quarantined => quarantined.map(Some),
        };
        match self.env.blocking.run(quarantine).await {
            Ok(Some(dir)) => {
                tracing::warn!(partition_id = %id, dir = %dir.display(), "partition was quarantined")
            }
            Ok(None) => {}
            Err(error) => {
                tracing::error!(partition_id = %id, %error, "partition could not be quarantined")
            }
        }
    }

    /// The partitions on the disk that this node should no longer have, because it stopped before it could remove them.
    /// Of some deleted ones, only the votes are left: they were moved away before, or a crash interrupted their removal.
    /// Directories that belong to no topic are reported and kept: data is never deleted because metadata are missing.
    pub(super) async fn leftovers(&self, state: &MetadataState) -> BTreeSet<PartitionId> {
        let storage = self.storage.clone();
        let ids = match self.env.blocking.run(move || storage.partition_ids()).await {
            Ok(ids) => ids,
            Err(error) => {
                tracing::error!(%error, "the partitions on the disk could not be listed");
                return BTreeSet::new();
            }
        };
        let is_leftover = |id: &PartitionId| match state.placement(*id) {
            Some(placement) => !placement.hosts(self.view.this()),
            None if state.was_deleted(*id) => true,
            None => {
                tracing::warn!(partition_id = %id, "a partition on the disk belongs to no topic: it is left as it is");
                false
            }
        };
        let leftovers = ids.into_iter().filter(|id| *id != PartitionId::CONTROLLER).filter(is_leftover);
        let voted = self.storage.votes().groups().into_iter();
        leftovers.chain(voted.filter(|id| state.was_deleted(*id))).collect()
    }

    /// Whether a partition's log opens without damage, or only a full disk prevents that.
    async fn is_sound(&self, id: PartitionId) -> bool {
        let storage = self.storage.clone();
        let opened =
            self.env.blocking.run(move || storage.open_partition(id, PartitionConfig::default())).await;
        opened.map_or_else(|error| error.is_disk_full(), |log| log.damage().is_none())
    }
}

impl WantedReplica {
    /// Whether the partition starts again without records, and a replica whose log ends with the entry `last` belongs
    /// to its former group.
    pub(super) fn replaces(&self, last: Option<LogId>) -> bool {
        self.first_term.is_some_and(|first| last.is_none_or(|last| last.term < first))
    }

    /// Applies the settings to an open replica. Internal topics have fixed settings.
    pub(super) fn alter(&self, partition: &Partition) {
        if self.kind == TopicKind::Records {
            partition.alter(&self.settings.partition());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::PathBuf;

    use varve_replica::StateMachine;
    use varve_storage::{FileError, Vote};
    use varve_types::Timestamp;

    use super::*;
    use crate::test_cluster::{TestCluster, register, until, within};

    #[tokio::test]
    async fn vote_that_is_left_of_a_deleted_partition_is_deleted() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let store = cluster.replica_store();
        let id = broker.topics.known("events").unwrap().partition(0).unwrap().id();
        within(broker.topics.delete(TopicName::new("events").unwrap())).await.unwrap();
        let votes = store.storage.votes();
        until("the partition is removed", async || votes.get(id).is_none().then_some(())).await;
        // As if the node had crashed between the removal of the directory and that of the vote.
        votes.save(id, Vote::default(), Box::new(|saved| saved.unwrap()));
        until("the vote is saved", async || votes.get(id)).await;
        assert_eq!(store.leftovers(&store.view.state()).await, BTreeSet::from([id]));
        within(store.remove(id, None, true, false)).await;
        assert_eq!(store.leftovers(&store.view.state()).await, BTreeSet::new());
    }

    /// The controller may have lost the command that created its topic.
    #[tokio::test]
    async fn partition_that_the_controller_may_have_forgotten_is_kept() {
        let cluster = TestCluster::start(1).await;
        let store = cluster.replica_store();
        let id = PartitionId::new(77);
        drop(store.storage.create_partition(id, PartitionConfig::default()).unwrap());
        let mut state = MetadataState::default();
        for command in [register("node-1"), Command::RecoverController { lost: Vec::new() }] {
            state.apply(command, Timestamp::default()).unwrap();
        }
        assert_eq!(store.leftovers(&state).await, BTreeSet::new());
    }

    /// The removal was begun with older metadata.
    #[tokio::test]
    async fn replica_that_the_node_should_have_again_is_not_removed() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let store = cluster.replica_store();
        let find_replica = async || {
            let target = broker.topics.known("events")?.partition(0).ok()?;
            let is_open = matches!(target.replica(), Replica::Open(_));
            is_open.then(|| (target.id(), target.replica().clone()))
        };
        let (id, replica) = until("the replica is open", find_replica).await;
        within(store.remove(id, Some(replica), false, false)).await;
        assert!(!store.storage.was_removed(id).unwrap() && !store.storage.is_rejoining(id).unwrap());
    }

    /// Moving replicas away has to free the disk.
    #[tokio::test]
    async fn replica_that_could_not_be_opened_on_a_full_disk_is_not_quarantined() {
        let cluster = TestCluster::start(1).await;
        let store = cluster.replica_store();
        let id = PartitionId::new(77);
        drop(store.storage.create_partition(id, PartitionConfig::default()).unwrap());
        let source = Arc::new(io::Error::from(io::ErrorKind::StorageFull));
        let error = OpenError::File(FileError { action: "create", path: PathBuf::new(), source });
        let failed = Replica::Failed(Arc::new(OpenReplicaError::Storage(error)));
        within(store.remove(id, Some(failed), false, false)).await;
        assert!(store.storage.was_removed(id).unwrap());
        assert_eq!(store.storage.quarantined_count(id).unwrap(), 0);
    }

    #[tokio::test]
    async fn closed_replica_that_was_to_be_opened_again_is_not_quarantined() {
        let cluster = TestCluster::start(1).await;
        let store = cluster.replica_store();
        let id = PartitionId::new(77);
        drop(store.storage.create_partition(id, PartitionConfig::default()).unwrap());
        store.storage.close_partition(id).unwrap();
        let closed = Replica::Failed(Arc::new(OpenReplicaError::Failed { id }));
        within(store.remove(id, Some(closed), false, false)).await;
        assert!(store.storage.was_removed(id).unwrap());
        assert_eq!(store.storage.quarantined_count(id).unwrap(), 0);
    }

    /// Another damaged replica may have left at the same moment. The third one then needs this one.
    #[tokio::test]
    async fn damaged_replica_stays_while_its_group_has_no_leader() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let store = cluster.replica_store();
        let (id, replica) = dispensable_replica(&cluster, &store).await;
        cluster.network.isolate(store.view.this());
        until("it knows no leader", async || replica.progress().leader.is_none().then_some(())).await;
        assert!(!store.can_leave_group(id, &replica));
    }

    /// The nodes of this cluster are alive, but do not answer requests, like nodes that are starting.
    #[tokio::test]
    async fn damaged_replica_stays_until_the_others_confirm_that_they_vote() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let store = cluster.replica_store();
        let (id, replica) = dispensable_replica(&cluster, &store).await;
        assert!(matches!(within(store.leave_group(id, &replica)).await, Finished::StayedInGroup));
        assert!(replica.participates());
    }

    /// The replica on the first node, once its group has a leader and other voters.
    async fn dispensable_replica(cluster: &TestCluster, store: &ReplicaStore) -> (PartitionId, Partition) {
        let find_replica = async || {
            let target = cluster.any().topics.known("events")?.partition(0).ok()?;
            let (id, Replica::Open(replica)) = (target.id(), target.replica()) else { return None };
            let can_leave = replica.is_voter() && store.can_leave_group(id, replica);
            can_leave.then(|| (id, replica.clone()))
        };
        until("the group can do without the replica", find_replica).await
    }
}
