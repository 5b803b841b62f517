//! The topics with this node's replicas of their partitions, as the reconciler has published them.
//!
//! This module only describes them. `replicas` opens and closes the replicas, and `topics` changes the topics.

mod changes;
mod settings;
mod topic;

pub use settings::{EffectiveSettings, TopicDefaults};
pub use topic::{Replica, Topic, TopicPartition};

pub(crate) use changes::{ReplicaChanges, has_other_voters};

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;
use varve_replica::Partition;
use varve_types::{PartitionId, TopicName};

use crate::cluster::ClusterView;
use crate::metrics::Traffic;

/// The topics by name.
pub type TopicMap = BTreeMap<TopicName, Arc<Topic>>;

/// The `CommandLog` of a shard. Only the shard's coordinator knows the type of its state.
pub(crate) type AnyCommandLog = Arc<dyn Any + Send + Sync>;

/// The topics of one revision of the metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishedTopics {
    /// The revision that the topics are from.
    pub(crate) revision: u64,
    /// Partitions that this node should have, and has not yet tried to open.
    pub(crate) opening: Arc<BTreeSet<PartitionId>>,
    pub(crate) topics: Arc<TopicMap>,
    /// This node's open shards.
    pub(crate) shard_logs: Arc<BTreeMap<PartitionId, AnyCommandLog>>,
}

/// Reads the topics that were published last. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct LocalTopics {
    view: ClusterView,
    published: watch::Receiver<PublishedTopics>,
    /// The counters of records that pass through the topics.
    pub(crate) traffic: Traffic,
}

impl LocalTopics {
    pub(crate) fn new(
        view: ClusterView,
        published: watch::Receiver<PublishedTopics>,
        traffic: Traffic,
    ) -> Self {
        Self { view, published, traffic }
    }

    /// Notifies when the topics, or this node's replicas of them, are published again.
    pub(crate) fn follow(&self) -> watch::Receiver<PublishedTopics> {
        self.published.clone()
    }

    /// All topics.
    pub(crate) fn all(&self) -> Arc<TopicMap> {
        Arc::clone(&self.published.borrow().topics)
    }

    /// A topic that this node knows.
    pub(crate) fn known(&self, name: &str) -> Option<Arc<Topic>> {
        self.published.borrow().topics.get(name).cloned()
    }

    /// A partition that this node knows, by its id.
    pub(crate) fn partition(&self, id: PartitionId) -> Option<TopicPartition> {
        let state = self.view.state();
        let (name, partition) = state.partition_name(id)?;
        let found = self.known(name)?.partition(partition).ok()?;
        (found.id() == id).then_some(found)
    }

    /// Every replica on this node that is open.
    pub(crate) fn open_replicas(&self) -> Vec<(TopicPartition, Partition)> {
        let mut open = Vec::new();
        for target in self.all().values().flat_map(Topic::partitions) {
            if let Replica::Open(replica) = target.replica() {
                open.push((target.clone(), replica.clone()));
            }
        }
        open
    }

    /// The ids of the open replicas. Unlike the replicas, they keep no closed one in memory during long work.
    pub(crate) fn open_ids(&self) -> Vec<PartitionId> {
        self.open_replicas().into_iter().map(|(target, _)| target.id()).collect()
    }

    /// A partition with its replica, if that is open.
    pub(crate) fn open_replica(&self, id: PartitionId) -> Option<(TopicPartition, Partition)> {
        let target = self.partition(id)?;
        let Replica::Open(replica) = target.replica().clone() else { return None };
        Some((target, replica))
    }
}
