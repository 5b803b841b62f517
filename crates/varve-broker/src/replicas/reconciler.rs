//! Makes this node's replicas match the metadata.
//!
//! The reconciler compares the replicas that the node has with those that it should have, and starts an operation for
//! each difference ([`Operation`]). Operations run as tasks, one at a time for each partition, so that a slow disk
//! delays neither other partitions nor changes of topics. After each change it publishes the topics with their
//! replicas.
//!
//! A damaged replica is closed, and not opened again. The reconciler reports it to the controller instead, which
//! replaces it like a replica on a lost disk. Its files are then quarantined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep};
use varve_controller::Metadata;
use varve_replica::{OpenReplicaError, Partition};
use varve_types::{PartitionId, TopicName};

use super::store::{Finished, OpenConditions, RemovalReason, ReplicaStore, WantedReplica};
use crate::limits::{OPENING_MAX, OPENING_QUEUE_MAX, REOPEN_PAUSE_MAX, REOPEN_PAUSE_MIN};
use crate::local_topics::{
    AnyCommandLog, LocalTopics, PublishedTopics, Replica, ReplicaChanges, Topic, TopicDefaults, TopicMap,
    has_other_voters,
};
use crate::metrics::Traffic;
use crate::stores::FileStoreUrls;

/// Replicas that are stopped and removed at the same time.
const REMOVING_MAX: usize = 4;

/// While many partitions are opened, the reconciler collects the finished ones for this time: each round examines all
/// partitions.
const COLLECT_TIME: Duration = Duration::from_millis(10);

/// How often a replica that has to continue alone is checked: nothing notifies of a leader that has become silent.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Reconciler {
    store: ReplicaStore,
    defaults: TopicDefaults,
    traffic: Traffic,
    /// The replicas that this node should have, as of a revision of the metadata.
    wanted: BTreeMap<PartitionId, WantedReplica>,
    revision: u64,
    /// The replicas that it has.
    replicas: BTreeMap<PartitionId, Replica>,
    /// Those that are shards of a coordinator.
    shard_logs: BTreeMap<PartitionId, AnyCommandLog>,
    /// The operations in progress, with their partitions.
    operations: JoinSet<(PartitionId, Finished)>,
    busy: BTreeMap<PartitionId, Operation>,
    removing: Arc<Semaphore>,
    opening: Arc<Semaphore>,
    retries: Retries,
    /// Whether `replicas` has changed since the last publication.
    has_changed: bool,
    published: watch::Sender<PublishedTopics>,
    changes: ReplicaChanges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Open a replica that this node should have.
    Open,
    /// Close a replica that has stopped, is damaged, or has to continue alone.
    Close,
    /// Remove a replica that this node should no longer have.
    Remove,
}

impl Reconciler {
    pub(crate) fn new(store: ReplicaStore, defaults: TopicDefaults, changes: ReplicaChanges) -> Self {
        Self {
            store,
            defaults,
            traffic: Traffic::default(),
            wanted: BTreeMap::new(),
            revision: 0,
            replicas: BTreeMap::new(),
            shard_logs: BTreeMap::new(),
            operations: JoinSet::new(),
            busy: BTreeMap::new(),
            removing: Arc::new(Semaphore::new(REMOVING_MAX)),
            opening: Arc::new(Semaphore::new(OPENING_MAX)),
            retries: Retries::default(),
            has_changed: false,
            published: watch::Sender::new(PublishedTopics::default()),
            changes,
        }
    }

    /// Opens this node's replicas, and returns the topics with the task that keeps both up to date. A replica that
    /// cannot be opened is tried again by that task.
    pub(crate) async fn start(mut self) -> (LocalTopics, impl Future<Output = ()> + Send + 'static) {
        let state = self.store.view.state();
        for id in self.store.leftovers(&state).await {
            self.begin(id, Operation::Remove, &state);
        }
        self.reconcile();
        while self.has_untried() {
            if let Some(result) = self.operations.join_next().await {
                self.finish(result).await;
            }
            self.reconcile();
        }
        let view = self.store.view.clone();
        let published = self.published.subscribe();
        let topics = LocalTopics::new(view, published, self.traffic.clone());
        (topics, self.run())
    }

    async fn run(mut self) {
        let mut metadata = self.store.view.metadata.follow();
        loop {
            metadata.borrow_and_update();
            let now = Instant::now();
            self.reconcile();
            // Retries that were due before `now` have begun, or begin when an operation ends.
            let next_retry = self.retries.next_after(now);
            let must_continue_alone = self.wanted.values().any(|wanted| wanted.sole_voter);
            tokio::select! {
                changed = metadata.changed() => if changed.is_err() { return },
                // A replica may have failed.
                () = self.changes.next() => {}
                () = varve_env::sleep_until(next_retry) => {}
                () = sleep(LEADER_CHECK_INTERVAL), if must_continue_alone => {}
                Some(result) = self.operations.join_next() => self.finish(result).await,
            }
        }
    }

    /// Whether this node has not tried to open some of its replicas yet. The start does not wait for further attempts:
    /// if several replicas take long to fail, for example on a broken disk, one of them is always in progress.
    fn has_untried(&self) -> bool {
        self.wanted.keys().any(|id| !self.replicas.contains_key(id))
    }

    /// Takes over the results of finished operations.
    async fn finish(&mut self, first: Result<(PartitionId, Finished), JoinError>) {
        if self.busy.len() > OPENING_MAX {
            sleep(COLLECT_TIME).await;
        }
        let mut next = Some(first);
        while let Some(result) = next {
            match result {
                Ok((id, finished)) => self.take_result(id, finished),
                Err(error) => tracing::error!(%error, "an operation on a partition has failed"),
            }
            next = self.operations.try_join_next();
        }
    }

    fn take_result(&mut self, id: PartitionId, finished: Finished) {
        self.busy.remove(&id);
        match finished {
            Finished::Opened(conditions, replica, shard_log) => {
                // After a success, the last failure is still remembered: the replica may fail again soon.
                if matches!(replica, Replica::Failed(_)) {
                    self.retries.failed(id, conditions);
                }
                // The settings may have changed while it was opened.
                if let (Replica::Open(partition), Some(wanted)) = (&replica, self.wanted.get(&id)) {
                    wanted.alter(partition, &self.store.stores);
                }
                self.shard_logs.extend(shard_log.map(|log| (id, log)));
                self.replicas.insert(id, replica);
                self.has_changed = true;
            }
            Finished::Closed(reason) => {
                if let Some(wanted) = self.wanted.get(&id) {
                    self.retries.stopped(id, wanted.conditions);
                }
                self.shard_logs.remove(&id);
                self.replicas.insert(id, Replica::Failed(Arc::new(reason)));
                self.has_changed = true;
            }
            Finished::Removed => {}
        }
    }

    /// Starts the operations that are due, and publishes what has changed.
    fn reconcile(&mut self) {
        let state = self.store.view.state();
        if state.revision() != self.revision {
            self.update_wanted(&state);
        }
        for (id, operation) in self.due_operations() {
            self.begin(id, operation, &state);
        }
        self.publish(&state);
    }

    fn due_operations(&self) -> Vec<(PartitionId, Operation)> {
        let mut due = Vec::new();
        for (id, replica) in &self.replicas {
            if self.busy.contains_key(id) {
                continue;
            }
            match (replica, self.wanted.get(id)) {
                (_, None) => due.push((*id, Operation::Remove)),
                (Replica::Failed(error), Some(wanted)) if has_left_group(error, wanted) => {
                    due.push((*id, Operation::Remove))
                }
                (Replica::Open(partition), Some(wanted)) if must_close(partition, wanted) => {
                    due.push((*id, Operation::Close))
                }
                _ => {}
            }
        }
        let opening = self.busy.values().filter(|operation| **operation == Operation::Open).count();
        let missing = self.wanted.iter().filter(|(id, wanted)| {
            let is_closed = match self.replicas.get(id) {
                Some(Replica::Open(_)) => false,
                Some(Replica::Failed(error)) => !has_left_group(error, wanted),
                Some(Replica::Elsewhere) | None => true,
            };
            is_closed && !self.busy.contains_key(id) && self.retries.is_due(**id, wanted.conditions)
        });
        let to_open = missing.take(OPENING_QUEUE_MAX.saturating_sub(opening));
        due.extend(to_open.map(|(id, _)| (*id, Operation::Open)));
        due
    }

    /// Computes which replicas this node should have, and applies changed settings to open ones.
    fn update_wanted(&mut self, metadata: &Metadata) {
        // Requests for a deleted topic end before its files are removed.
        for (name, topic) in self.published.borrow().topics.iter() {
            let exists =
                metadata.topic(name.as_str()).is_some_and(|now| is_same_topic(&topic.definition, now));
            if !exists {
                topic.delete();
            }
        }
        let this = self.store.view.this();
        let remote = metadata.cluster_store().cloned().map(Arc::new);
        let mut wanted = BTreeMap::new();
        for (name, topic) in metadata.topics() {
            let Ok(name) = TopicName::new(name) else { continue };
            let settings = self.defaults.apply(&topic.settings);
            let store_urls =
                FileStoreUrls { remote: remote.clone(), backup: topic.backup_store().map(Arc::from) };
            for id in &topic.partitions {
                let Some(placement) = metadata.placement(*id).filter(|placement| placement.hosts(this))
                else {
                    continue;
                };
                let is_initial_voter = placement.initial.contains(&this);
                let sole_voter = placement.recovering && placement.replicas == [this];
                let replica = WantedReplica {
                    topic: name.clone(),
                    kind: topic.kind,
                    settings,
                    store_urls: store_urls.clone(),
                    initial_voters: if is_initial_voter { placement.initial.clone() } else { Vec::new() },
                    min_leader_term: placement.term,
                    sole_voter,
                    first_term: placement.first_term.filter(|_| sole_voter),
                    conditions: OpenConditions {
                        generation: placement.generation,
                        is_damaged: placement.damaged.contains(&this),
                    },
                };
                if let (Some(Replica::Open(partition)), Some(before)) =
                    (self.replicas.get(id), self.wanted.get(id))
                    && (before.settings != settings || before.store_urls != store_urls)
                {
                    replica.alter(partition, &self.store.stores);
                }
                wanted.insert(*id, replica);
            }
        }
        self.wanted = wanted;
        self.revision = metadata.revision();
    }

    fn begin(&mut self, id: PartitionId, operation: Operation, metadata: &Metadata) {
        let store = self.store.clone();
        let task: BoxFuture<'static, Finished> = match operation {
            Operation::Open => {
                let Some(wanted) = self.wanted.get(&id).cloned() else { return };
                let damage = match self.replicas.get(&id) {
                    Some(Replica::Failed(error)) => error.damage().cloned(),
                    _ => None,
                };
                let opening = Arc::clone(&self.opening);
                async move {
                    let _permit = opening.acquire_owned().await;
                    store.open(id, wanted, damage).await
                }
                .boxed()
            }
            Operation::Close => {
                let Some(Replica::Open(partition)) = self.replicas.get(&id).cloned() else { return };
                async move { store.close(id, &partition).await }.boxed()
            }
            Operation::Remove => {
                let replica = self.replicas.remove(&id);
                self.shard_logs.remove(&id);
                self.retries.forget(id);
                let removal = match replica {
                    _ if metadata.was_deleted(id) => RemovalReason::Deleted,
                    // A replica that was not opened since the start can be newer than the metadata.
                    None if metadata.may_lack_placements() => RemovalReason::Unknown,
                    _ => RemovalReason::Moved,
                };
                self.has_changed |= replica.is_some();
                let removing = Arc::clone(&self.removing);
                async move {
                    let _permit = removing.acquire_owned().await;
                    store.remove(id, replica, removal).await
                }
                .boxed()
            }
        };
        self.operations.spawn(async move { (id, task.await) });
        self.busy.insert(id, operation);
    }

    fn publish(&mut self, metadata: &Metadata) {
        let before = self.published.borrow().clone();
        if !self.has_changed && before.revision == self.revision {
            return;
        }
        let opening = self.wanted.keys().filter(|id| !self.replicas.contains_key(id)).copied().collect();
        let topics = metadata.topics().filter_map(|(name, definition)| {
            let name = TopicName::new(name).ok()?;
            let topic = self.topic(&name, definition, before.topics.get(&name));
            Some((name, topic))
        });
        let topics = Arc::new(topics.collect::<TopicMap>());
        let revision = self.revision;
        let opening = Arc::new(opening);
        let shard_logs = Arc::new(self.shard_logs.clone());
        self.published.send_replace(PublishedTopics { revision, opening, topics, shard_logs });
        self.has_changed = false;
    }

    /// The topic as it is now. It is the former value if nothing has changed.
    fn topic(
        &self,
        name: &TopicName,
        definition: &varve_controller::Topic,
        before: Option<&Arc<Topic>>,
    ) -> Arc<Topic> {
        let replica = |id: &PartitionId| self.replicas.get(id).cloned().unwrap_or(Replica::Elsewhere);
        let replicas: Vec<Replica> = definition.partitions.iter().map(replica).collect();
        let settings = self.defaults.apply(&definition.settings);
        match before.filter(|before| is_same_topic(&before.definition, definition)) {
            Some(before) if before.definition == *definition && before.has_replicas(&replicas) => {
                Arc::clone(before)
            }
            Some(before) => Arc::new(before.altered(definition.clone(), settings, replicas)),
            None => {
                let first_partition = definition.partitions.first().copied().unwrap_or_default();
                let id = self.store.view.identity.topic_id(first_partition);
                let traffic = self.traffic.of_topic();
                Arc::new(Topic::new(name.clone(), id, definition.clone(), settings, replicas, traffic))
            }
        }
    }
}

/// Whether an open replica has to be closed, because it or the majority of its group has failed.
fn must_close(partition: &Partition, wanted: &WantedReplica) -> bool {
    if partition.has_stopped() || (wanted.first_term.is_some() && wanted.replaces(partition.status().last)) {
        return true;
    }
    if partition.damage().is_some() {
        // Nothing can replace the only voter, so it continues. Only reads of the damaged records fail.
        return has_other_voters(partition) || !partition.is_voter();
    }
    // It becomes the only voter when it is opened again. A leader can change the members without that, and then no
    // record is lost.
    wanted.sole_voter && has_other_voters(partition) && partition.progress().leader.is_none()
}

/// Whether the controller has removed a damaged replica from its group, and has already selected this node for the new
/// one. The node may not have seen the metadata in between.
fn has_left_group(error: &OpenReplicaError, wanted: &WantedReplica) -> bool {
    matches!(error, OpenReplicaError::Replaced { .. }) && !wanted.conditions.is_damaged
}

/// Whether two definitions are of the same topic: ids of partitions are never reused.
fn is_same_topic(before: &varve_controller::Topic, now: &varve_controller::Topic) -> bool {
    before.partitions.first() == now.partitions.first()
}

/// When replicas that could not be opened, or have stopped, are opened again.
#[derive(Debug, Default)]
struct Retries(BTreeMap<PartitionId, Retry>);

#[derive(Debug)]
struct Retry {
    at: Instant,
    pause: Duration,
    conditions: OpenConditions,
}

impl Retries {
    fn is_due(&self, id: PartitionId, conditions: OpenConditions) -> bool {
        self.0.get(&id).is_none_or(|retry| retry.conditions != conditions || Instant::now() >= retry.at)
    }

    /// Records a failure. The pause before the next attempt doubles.
    fn failed(&mut self, id: PartitionId, conditions: OpenConditions) {
        let before = self.0.get(&id).filter(|retry| retry.conditions == conditions);
        let pause = before
            .map_or(REOPEN_PAUSE_MIN, |retry| (retry.pause * 2).clamp(REOPEN_PAUSE_MIN, REOPEN_PAUSE_MAX));
        self.0.insert(id, Retry { at: Instant::now() + pause, pause, conditions });
    }

    /// Records that an open replica has stopped. It is opened again at once, or after a pause if the last attempt was a
    /// moment ago: on a disk with unreadable sectors, it may stop each time.
    fn stopped(&mut self, id: PartitionId, conditions: OpenConditions) {
        match self.0.get(&id) {
            Some(retry) if retry.at.elapsed() < REOPEN_PAUSE_MAX => self.failed(id, conditions),
            _ => {
                self.0.insert(id, Retry { at: Instant::now(), pause: Duration::ZERO, conditions });
            }
        }
    }

    fn forget(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }

    /// When the next attempt after this time is due.
    fn next_after(&self, time: Instant) -> Option<Instant> {
        self.0.values().map(|retry| retry.at).filter(|at| *at > time).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, create_topic, register, within};
    use tokio::time::advance;
    use varve_controller::Command;
    use varve_storage::PartitionConfig;
    use varve_types::NodeId;

    const SOUND: OpenConditions = OpenConditions { generation: 0, is_damaged: false };
    const MOVED: OpenConditions = OpenConditions { generation: 1, ..SOUND };
    const DAMAGED: OpenConditions = OpenConditions { is_damaged: true, ..SOUND };

    #[tokio::test]
    async fn start_waits_for_one_attempt_to_open_each_replica() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 2).await;
        let store = cluster.replica_store();
        let defaults = cluster.any().topics.defaults().clone();
        let changes = ReplicaChanges::new(&store.peers, &store.storage);
        let state = store.view.state();
        let mut reconciler = Reconciler::new(store, defaults, changes);
        reconciler.update_wanted(&state);
        let ids: Vec<PartitionId> = reconciler.wanted.keys().copied().collect();
        assert_eq!(ids.len(), 2);
        for id in ids {
            assert!(reconciler.has_untried());
            let failed = Replica::Failed(Arc::new(OpenReplicaError::Failed { id }));
            reconciler.take_result(id, Finished::Opened(SOUND, failed, None));
            // The next attempt.
            reconciler.busy.insert(id, Operation::Open);
        }
        assert!(!reconciler.has_untried());
    }

    /// The reconciler of the first node, whose disk has this partition.
    fn reconciler_with(cluster: &TestCluster, id: PartitionId) -> Reconciler {
        let store = cluster.replica_store();
        drop(store.storage.create_partition(id, PartitionConfig::default()).unwrap());
        store.storage.close_partition(id).unwrap();
        let changes = ReplicaChanges::new(&store.peers, &store.storage);
        Reconciler::new(store, cluster.any().topics.defaults().clone(), changes)
    }

    /// Removes the replica of a partition, and waits for that.
    async fn remove(reconciler: &mut Reconciler, id: PartitionId, metadata: &Metadata) {
        reconciler.begin(id, Operation::Remove, metadata);
        within(reconciler.operations.join_next()).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn damaged_replica_is_quarantined_before_the_node_gets_a_new_one() {
        let cluster = TestCluster::start(1).await;
        let id = PartitionId::new(1);
        let mut reconciler = reconciler_with(&cluster, id);
        let mut metadata = Metadata::default();
        for command in [register("node-1"), create_topic("events", 1, 1, Vec::new())] {
            metadata.apply(&command).unwrap();
        }
        reconciler.update_wanted(&metadata);
        reconciler.replicas.insert(id, Replica::Failed(Arc::new(OpenReplicaError::Replaced { id })));
        assert_eq!(reconciler.due_operations(), [(id, Operation::Remove)]);
        remove(&mut reconciler, id, &metadata).await;
        assert!(cluster.is_quarantined(id));
    }

    /// The controller may have lost the command that moved the partition here.
    #[tokio::test]
    async fn replica_that_may_be_newer_than_the_metadata_is_quarantined() {
        let cluster = TestCluster::start(1).await;
        let id = PartitionId::new(1);
        let lost = NodeId::new(2);
        let mut reconciler = reconciler_with(&cluster, id);
        let mut metadata = Metadata::default();
        let create = create_topic("events", 1, 1, vec![lost]);
        let recover = Command::RecoverController { lost: vec![lost] };
        for command in [register("node-1"), register("node-2"), create, recover] {
            metadata.apply(&command).unwrap();
        }
        remove(&mut reconciler, id, &metadata).await;
        assert!(cluster.is_quarantined(id));
    }

    #[tokio::test(start_paused = true)]
    async fn retry_pauses_double_until_the_circumstances_change() {
        let id = PartitionId::new(1);
        let mut retries = Retries::default();
        assert!(retries.is_due(id, SOUND));
        let mut pause = REOPEN_PAUSE_MIN;
        for _ in 0..12 {
            retries.failed(id, SOUND);
            assert!(!retries.is_due(id, SOUND));
            advance(pause - Duration::from_millis(1)).await;
            assert!(!retries.is_due(id, SOUND));
            assert_eq!(retries.next_after(Instant::now()), Some(Instant::now() + Duration::from_millis(1)));
            advance(Duration::from_millis(1)).await;
            assert!(retries.is_due(id, SOUND));
            assert_eq!(retries.next_after(Instant::now()), None, "the attempt begins now");
            pause = (pause * 2).min(REOPEN_PAUSE_MAX);
        }
        retries.failed(id, SOUND);
        assert!(retries.is_due(id, MOVED) && retries.is_due(id, DAMAGED));
        retries.failed(id, MOVED);
        assert_eq!(retries.next_after(Instant::now()), Some(Instant::now() + REOPEN_PAUSE_MIN));
        retries.forget(id);
        assert!(retries.is_due(id, MOVED));
        assert_eq!(retries.next_after(Instant::now()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn replica_that_stops_each_time_is_opened_after_growing_pauses() {
        let id = PartitionId::new(1);
        let mut retries = Retries::default();
        retries.stopped(id, SOUND);
        assert!(retries.is_due(id, SOUND), "the first time at once");
        let mut pause = REOPEN_PAUSE_MIN;
        for _ in 0..8 {
            advance(Duration::from_millis(100)).await;
            retries.stopped(id, SOUND);
            assert_eq!(retries.next_after(Instant::now()), Some(Instant::now() + pause));
            advance(pause).await;
            assert!(retries.is_due(id, SOUND));
            pause = (pause * 2).min(REOPEN_PAUSE_MAX);
        }
        advance(REOPEN_PAUSE_MAX).await;
        retries.stopped(id, SOUND);
        assert!(retries.is_due(id, SOUND), "it has run for a while");
    }
}
