//! Opens, closes and removes single replicas, with their files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use varve_controller::{Command, TopicKind};
use varve_env::Env;
use varve_replica::{
    CommandLog, CommandLogSettings, OpenReplicaError, Partition, Peers, RaftSettings, RaftTiming,
    StateMachine,
};
use varve_storage::{Damage, LogId, OpenError, PartitionConfig, Storage};
use varve_types::{NodeId, PartitionId, Term, TopicName};

use crate::cluster::{ClusterView, MetadataState};
use crate::forward::Forwarder;
use crate::local_topics::{AnyCommandLog, EffectiveSettings, Replica};
use crate::stores::{FileStoreUrls, NodeStores};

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
    pub(crate) stores: NodeStores,
    /// Opens the partitions of [`TopicKind::Groups`].
    pub(crate) group_shards: ShardOpener,
    /// Opens the partitions of [`TopicKind::Transactions`].
    pub(crate) transaction_shards: ShardOpener,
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
    pub(super) store_urls: FileStoreUrls,
    /// The initial voters of the group. The first one starts the first election. Empty if this node is not an initial
    /// voter.
    pub(super) initial_voters: Vec<NodeId>,
    /// The last term in which the partition is known to have had a leader.
    pub(super) min_leader_term: Term,
    /// Whether it has to become the only voter: see [`RaftSettings::sole_voter`]. The metadata clear this before they
    /// add replicas again, so this never removes a new voter.
    pub(super) sole_voter: bool,
    /// Set if the partition starts again without records on this node: see [`varve_controller::Placement::first_term`].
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

/// Why a replica is removed. This decides what happens to its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalReason {
    /// The partition was deleted, and so are the files.
    Deleted,
    /// The replica was moved away or replaced. Damaged files are quarantined. Sound ones are deleted, unless the node
    /// should have the replica again.
    Moved,
    /// The replica may be newer than the metadata, and have records that no other has. The files are quarantined.
    Unknown,
}

/// The result of an operation of [`ReplicaStore`].
pub(super) enum Finished {
    /// The log of commands is set for a shard.
    Opened(OpenConditions, Replica, Option<AnyCommandLog>),
    Closed(OpenReplicaError),
    Removed,
}

impl ReplicaStore {
    /// Opens a replica. If it is damaged, reports it instead. `damage` is what was found in it before: opening a log does
    /// not read all of it.
    pub(super) async fn open(
        &self,
        id: PartitionId,
        wanted: WantedReplica,
        damage: Option<Damage>,
    ) -> Finished {
        let conditions = wanted.conditions;
        let topic = wanted.topic.clone();
        let opened = match damage {
            _ if conditions.is_damaged => Err(OpenReplicaError::Replaced { id }),
            Some(damage) if wanted.first_term.is_none() => Err(damage.into()),
            _ => self.join(id, wanted).await,
        };
        match opened {
            Ok((partition, shard_log)) => Finished::Opened(conditions, Replica::Open(partition), shard_log),
            Err(error) => {
                tracing::error!(%topic, partition_id = %id, %error, "partition could not be opened");
                if error.is_damage() && !conditions.is_damaged {
                    self.report_damage(id).await;
                }
                Finished::Opened(conditions, Replica::Failed(Arc::new(error)), None)
            }
        }
    }

    /// Opens the log of a replica, and joins its group. The log of commands is returned for a shard.
    async fn join(
        &self,
        id: PartitionId,
        wanted: WantedReplica,
    ) -> Result<(Partition, Option<AnyCommandLog>), OpenReplicaError> {
        if wanted.first_term.is_some() {
            self.quarantine_former(id, &wanted).await?;
        }
        let WantedReplica { kind, settings, initial_voters, min_leader_term, sole_voter, .. } = wanted;
        let group = RaftSettings {
            timing: self.timing,
            first_leader: initial_voters.first().copied(),
            voters: initial_voters.into_iter().collect(),
            min_leader_term,
            sole_voter,
        };
        let opener = match kind {
            TopicKind::Records => {
                let Self { env, storage, peers, .. } = self;
                return Ok((
                    Partition::join(env, storage, id, peers, settings.partition(), &group).await?,
                    None,
                ));
            }
            TopicKind::Groups => &self.group_shards,
            TopicKind::Transactions => &self.transaction_shards,
        };
        let (partition, log) = (opener.join)(self, id, &group, opener.settings.clone()).await?;
        Ok((partition, Some(log)))
    }

    /// Quarantines the replica of the former group of a partition that starts again without records, and deletes its
    /// vote, so that this node can start the group.
    async fn quarantine_former(&self, id: PartitionId, wanted: &WantedReplica) -> Result<(), OpenError> {
        let storage = self.storage.clone();
        let wanted = wanted.clone();
        let quarantine = move || {
            let last = match storage.open_partition(id, PartitionConfig::default()) {
                Ok(log) => log.last_log_id(),
                Err(_) => None,
            };
            storage.close_partition(id)?;
            if !wanted.replaces(last) {
                return Ok(());
            }
            tracing::warn!(partition_id = %id, "the partition starts again without records");
            storage.quarantine_partition(id)?;
            storage.delete_partition(id)
        };
        self.env.blocking.run(quarantine).await
    }

    /// Reports to the controller that this node's replica is damaged, so that a new copy replaces it. The replica is
    /// never opened again then, so it is only reported while the others can continue without it. Otherwise it may have
    /// the only copy of a record. Replicas stop before they ask, so that two damaged ones cannot rely on each other.
    async fn report_damage(&self, id: PartitionId) {
        let this = self.view.this();
        let Some(placement) = self.view.state().placement(id).cloned() else { return };
        let answers = placement.hosting().filter(|node| *node != this).map(|node| async move {
            let report = self.forwarder.describe_replica(node, id).await?;
            (report.votes == Some(true) && !report.has_failed).then_some(node)
        });
        let intact: Vec<NodeId> = join_all(answers).await.into_iter().flatten().collect();
        if !placement.can_continue_with(&intact) {
            tracing::error!(partition_id = %id, ?intact, "a damaged replica cannot be replaced: too few intact ones are running");
            return;
        }
        let command = Command::Report { node: this, leading: Vec::new(), damaged: vec![id] };
        match timeout(DAMAGE_REPORT_TIMEOUT, self.view.metadata.propose(command)).await {
            Ok(Ok(Ok(_))) => tracing::warn!(partition_id = %id, "partition will be copied from another node"),
            Ok(Ok(Err(error))) => {
                tracing::warn!(partition_id = %id, %error, "the controller refused the report of a damaged replica");
            }
            Ok(Err(_)) | Err(_) => {
                tracing::warn!(partition_id = %id, "cannot report a damaged replica: the controller does not answer");
            }
        }
    }

    /// Stops a replica, if it was opened, and removes its files.
    pub(super) async fn remove(
        &self,
        id: PartitionId,
        replica: Option<Replica>,
        removal: RemovalReason,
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
        if removal == RemovalReason::Deleted {
            drop(replica);
            self.delete_files(id).await;
            return Finished::Removed;
        }
        let must_quarantine = match &replica {
            _ if removal == RemovalReason::Unknown => true,
            Some(Replica::Open(partition)) => partition.damage().is_some(),
            Some(Replica::Failed(_)) if !was_open => true,
            Some(Replica::Elsewhere) => false,
            Some(Replica::Failed(_)) | None => !self.is_sound(id).await,
        };
        drop(replica);
        if must_quarantine {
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

    /// Stops a replica and closes its files, so that it can be opened again or replaced. Dropping the replica would not
    /// suffice: a request has handles of all replicas of its topic, and may last long.
    pub(super) async fn close(&self, id: PartitionId, partition: &Partition) -> Finished {
        if partition.has_stopped() {
            tracing::error!(partition_id = %id, "partition has failed");
        }
        partition.stop().await;
        self.close_files(id).await;
        Finished::Closed(partition.damage().map_or(OpenReplicaError::Failed { id }, OpenReplicaError::from))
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
        if let Err(error) = self.env.blocking.run(move || storage.quarantine_partition(id)).await {
            tracing::error!(partition_id = %id, %error, "partition could not be quarantined");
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

    /// Whether a partition's log opens without damage.
    async fn is_sound(&self, id: PartitionId) -> bool {
        let storage = self.storage.clone();
        let opened =
            self.env.blocking.run(move || storage.open_partition(id, PartitionConfig::default())).await;
        opened.is_ok()
    }
}

impl WantedReplica {
    /// Whether the partition starts again without records, and a replica whose log ends with the entry `last` belongs
    /// to its former group.
    pub(super) fn replaces(&self, last: Option<LogId>) -> bool {
        self.first_term.is_some_and(|first| last.is_none_or(|last| last.term < first))
    }

    /// Applies the settings to an open replica. Internal topics have fixed settings.
    pub(super) fn alter(&self, partition: &Partition, stores: &NodeStores) {
        if self.kind == TopicKind::Records {
            partition.alter(&self.settings.partition());
            partition.set_stores(stores.of_replica(&self.store_urls));
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_replica::StateMachine;
    use varve_storage::Vote;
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
        within(store.remove(id, None, RemovalReason::Deleted)).await;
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
        within(store.remove(id, Some(replica), RemovalReason::Moved)).await;
        assert!(!store.storage.was_removed(id).unwrap() && !store.storage.is_rejoining(id).unwrap());
    }

    #[tokio::test]
    async fn closed_replica_that_was_to_be_opened_again_is_not_quarantined() {
        let cluster = TestCluster::start(1).await;
        let store = cluster.replica_store();
        let id = PartitionId::new(77);
        drop(store.storage.create_partition(id, PartitionConfig::default()).unwrap());
        store.storage.close_partition(id).unwrap();
        let closed = Replica::Failed(Arc::new(OpenReplicaError::Failed { id }));
        within(store.remove(id, Some(closed), RemovalReason::Moved)).await;
        assert!(store.storage.was_removed(id).unwrap());
        assert!(!cluster.is_quarantined(id));
    }

    /// The nodes of this cluster are alive, but do not answer requests, like nodes that are starting.
    #[tokio::test]
    async fn damaged_replica_is_not_reported_until_the_others_confirm_that_they_vote() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let store = cluster.replica_store();
        let id = store.view.state().topic("events").unwrap().partitions[0];
        within(store.report_damage(id)).await;
        assert!(store.view.state().placement(id).unwrap().damaged.is_empty());
    }
}
