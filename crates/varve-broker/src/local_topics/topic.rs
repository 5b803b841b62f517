//! One topic, and its partitions on this node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use varve_replica::{OpenReplicaError, Partition, ProduceError, ReadError};
use varve_types::{ApiError, Limits, PartitionId, Reason, TopicId, TopicName, meta, partition_of_key};

use super::settings::EffectiveSettings;
use crate::error::{produce_error, read_error};
use crate::metrics::TopicTraffic;

/// A topic with this node's replicas of its partitions. When the topic is altered, a new value replaces this one.
#[derive(Debug)]
pub struct Topic {
    /// Its name.
    pub name: TopicName,
    /// Its id, which differs if it is deleted and created again.
    pub id: TopicId,
    /// Its definition in the metadata.
    pub definition: varve_controller::Topic,
    /// The settings in force.
    pub settings: EffectiveSettings,
    /// Counts the records that pass through it on this node.
    pub traffic: Arc<TopicTraffic>,
    replicas: Vec<Replica>,
    /// Counts records without partition and key, which are spread over the partitions.
    unkeyed: AtomicU32,
    /// The number of partitions, shared with the values that replace this one.
    partition_count: Arc<watch::Sender<u32>>,
    deleted: CancellationToken,
}

/// This node's replica of a partition.
#[derive(Clone, Debug)]
pub enum Replica {
    /// It is open. [`Partition`] is the handle of one replica.
    Open(Partition),
    /// It could not be opened, or was closed after a failure or because it is damaged.
    Failed(Arc<OpenReplicaError>),
    /// The partition has no replica on this node, or the node has not yet tried to open it.
    Elsewhere,
}

/// A partition of a topic.
#[derive(Clone, Debug)]
pub struct TopicPartition {
    /// The topic.
    pub topic: Arc<Topic>,
    /// The partition's number in the topic, from 0 on.
    pub partition: u32,
    id: PartitionId,
}

impl Replica {
    /// Whether it votes in its group. A voter learns at once which replica leads, and that there is no leader.
    pub(crate) fn votes(&self) -> bool {
        matches!(self, Self::Open(replica) if !replica.has_stopped() && replica.is_voter())
    }

    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Open(partition), Self::Open(other)) => partition.is_same_replica(other),
            (Self::Failed(error), Self::Failed(other)) => Arc::ptr_eq(error, other),
            (Self::Elsewhere, Self::Elsewhere) => true,
            _ => false,
        }
    }
}

impl Topic {
    pub(crate) fn new(
        name: TopicName,
        id: TopicId,
        definition: varve_controller::Topic,
        settings: EffectiveSettings,
        replicas: Vec<Replica>,
        traffic: Arc<TopicTraffic>,
    ) -> Self {
        let unkeyed = AtomicU32::new(0);
        let deleted = CancellationToken::new();
        let partition_count = Arc::new(watch::Sender::new(count(&replicas)));
        Self { name, id, definition, settings, traffic, replicas, unkeyed, partition_count, deleted }
    }

    /// The value that replaces this one. Users of this one are still notified of new partitions, and of the topic's
    /// deletion.
    pub(crate) fn altered(
        &self,
        definition: varve_controller::Topic,
        settings: EffectiveSettings,
        replicas: Vec<Replica>,
    ) -> Self {
        let partition_count = Arc::clone(&self.partition_count);
        let new_count = count(&replicas);
        partition_count.send_if_modified(|current| std::mem::replace(current, new_count) != new_count);
        let traffic = Arc::clone(&self.traffic);
        let altered = Self::new(self.name.clone(), self.id, definition, settings, replicas, traffic);
        Self { partition_count, deleted: self.deleted.clone(), ..altered }
    }

    /// The number of partitions, at least 1.
    #[must_use]
    pub fn partition_count(&self) -> u32 {
        count(&self.replicas)
    }

    /// Notifies of new partitions, also through later changes of the topic.
    #[must_use]
    pub fn follow_partition_count(&self) -> watch::Receiver<u32> {
        self.partition_count.subscribe()
    }

    /// A partition of this topic.
    ///
    /// # Errors
    /// `PARTITION_NOT_FOUND`.
    pub fn partition(self: &Arc<Self>, partition: u32) -> Result<TopicPartition, ApiError> {
        if let Some(&id) = self.definition.partitions.get(partition as usize) {
            return Ok(TopicPartition { topic: Arc::clone(self), partition, id });
        }
        let name = &self.name;
        let count = self.partition_count();
        let message = format!("topic {name} has no partition {partition}: it has {count}, from 0 on");
        Err(ApiError::new(Reason::PartitionNotFound, message)
            .with(meta::TOPIC, name)
            .with(meta::PARTITION, partition)
            .with(meta::PARTITIONS, count))
    }

    /// The partition of a record: by its key, or each in turn for records without a key.
    pub fn choose_partition(&self, key: Option<&[u8]>) -> u32 {
        match key {
            Some(key) => partition_of_key(key, self.partition_count()),
            None => self.unkeyed.fetch_add(1, Ordering::Relaxed) % self.partition_count().max(1),
        }
    }

    /// The limits on the batches that clients send.
    #[must_use]
    pub fn limits(&self) -> Limits {
        Limits {
            record_bytes_max: self.settings.record_bytes_max,
            requires_key: self.settings.compacts(),
            ..Limits::default()
        }
    }

    /// All its partitions.
    pub(crate) fn partitions(self: &Arc<Self>) -> impl Iterator<Item = TopicPartition> {
        self.replicas().map(|(partition, id, _)| TopicPartition { topic: Arc::clone(self), partition, id })
    }

    /// Every partition with its number, its id, and this node's replica.
    pub fn replicas(&self) -> impl Iterator<Item = (u32, PartitionId, &Replica)> {
        let ids = self.definition.partitions.iter().copied();
        (0..).zip(ids).zip(&self.replicas).map(|((number, id), replica)| (number, id, replica))
    }

    /// The replicas on this node that are open, with their partitions' numbers.
    pub fn open_replicas(&self) -> impl Iterator<Item = (u32, &Partition)> {
        self.replicas().filter_map(|(number, _, replica)| match replica {
            Replica::Open(partition) => Some((number, partition)),
            Replica::Failed(_) | Replica::Elsewhere => None,
        })
    }

    /// Whether these are its replicas on this node.
    pub(crate) fn has_replicas(&self, replicas: &[Replica]) -> bool {
        self.replicas.len() == replicas.len() && self.replicas.iter().zip(replicas).all(|(a, b)| a.is_same(b))
    }

    /// Whether a replica could not be opened on this node.
    pub(crate) fn has_failed_replica(&self) -> bool {
        self.replicas.iter().any(|replica| matches!(replica, Replica::Failed(_)))
    }

    /// Ends all requests for this topic, and closes its partitions.
    pub(crate) fn delete(&self) {
        self.deleted.cancel();
        self.close();
    }

    /// Closes the partitions: they accept no more batches.
    pub(crate) fn close(&self) {
        self.open_replicas().for_each(|(_, partition)| partition.close());
    }

    /// Returns once the topic is deleted.
    pub(crate) async fn deleted(&self) {
        self.deleted.cancelled().await;
    }

    /// The error for requests during which the topic was deleted.
    pub(crate) fn deleted_error(&self) -> ApiError {
        ApiError::new(Reason::TopicNotFound, format!("topic {} was deleted", self.name))
            .with(meta::TOPIC, &self.name)
    }

    /// Replaces the error of a partition if the topic was deleted, because that is then the cause.
    fn explain(&self, error: ApiError) -> ApiError {
        if self.deleted.is_cancelled() { self.deleted_error() } else { error }
    }
}

impl TopicPartition {
    /// The partition's id in the cluster.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// This node's replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        self.topic.replicas.get(self.partition as usize).unwrap_or(&Replica::Elsewhere)
    }

    /// The client's error for a failed produce.
    pub(crate) fn produce_error(&self, error: ProduceError) -> ApiError {
        self.topic.explain(produce_error(error, self))
    }

    /// The client's error for a failed read.
    #[must_use]
    pub fn read_error(&self, error: ReadError) -> ApiError {
        self.topic.explain(read_error(error, self))
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {} partition {}", self.topic.name, self.partition)
    }
}

fn count(replicas: &[Replica]) -> u32 {
    u32::try_from(replicas.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use varve_controller::SettingsChange;

    use crate::test_cluster::{TestCluster, within};
    use crate::topics::TopicChange;

    #[tokio::test]
    async fn changed_settings_do_not_notify_of_new_partitions() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let topics = &cluster.any().topics;
        let topic = topics.known("events").unwrap();
        let partition_count = topic.follow_partition_count();
        let settings = SettingsChange { retention_ms: Some(Some(1_000)), ..SettingsChange::default() };
        let change = TopicChange { settings, ..TopicChange::default() };
        within(topics.alter(topic.name.clone(), change)).await.unwrap();
        assert!(!partition_count.has_changed().unwrap());
        let change = TopicChange { partitions: Some(2), ..TopicChange::default() };
        within(topics.alter(topic.name.clone(), change)).await.unwrap();
        assert!(partition_count.has_changed().unwrap());
        assert_eq!(*partition_count.borrow(), 2);
    }
}
