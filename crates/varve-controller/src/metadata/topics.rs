//! Commands for topics.

use super::replicas::check_replica_count;
use crate::limits::{
    BACKUP_STORES_MAX, GROUP_SHARDS, PARTITIONS_MAX, SETTINGS_WITHOUT_EFFECT_BYTES_MAX, SHARD_REPLICAS,
};
use crate::replica_placer::ReplicaPlacer;
use crate::{
    Metadata, MetadataError, Origin, Placement, Response, SettingsChange, Topic, TopicKind, TopicSettings,
};
use serde::ser::{SerializeMap, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use varve_types::{NodeId, PartitionId, Timestamp, TopicName};

/// The topics by name.
pub(super) type Topics = BTreeMap<Arc<str>, Arc<Topic>>;

/// The first partitions of the topics that have a [`Topic::backup_store`], by that address.
pub(super) type BackupStores = BTreeMap<String, Vec<PartitionId>>;

/// Writes the fields `topics` and `backup_stores` of a snapshot. Thousands of restored topics can have one address of a
/// store, which is only in the second field.
pub(super) fn serialize_topics<S: Serializer>(topics: &Topics, serializer: S) -> Result<S::Ok, S::Error> {
    let mut topics = topics.clone();
    let mut stores = BackupStores::new();
    for topic in topics.values_mut() {
        if let Some(url) = topic.backup_store() {
            stores.entry(url.to_owned()).or_default().extend(topic.partitions.first());
            *topic = Arc::new(topic.with_backup_store(None));
        }
    }
    let mut fields = serializer.serialize_map(None)?;
    fields.serialize_entry("topics", &topics)?;
    if !stores.is_empty() {
        fields.serialize_entry("backup_stores", &stores)?;
    }
    fields.end()
}

/// The inverse of [`serialize_topics`].
pub(super) fn join_backup_stores(mut topics: Topics, stores: &BackupStores) -> Topics {
    let urls: BTreeMap<&PartitionId, &String> =
        stores.iter().flat_map(|(url, ids)| ids.iter().map(move |id| (id, url))).collect();
    for topic in topics.values_mut() {
        if let Some(url) = topic.partitions.first().and_then(|id| urls.get(id)) {
            *topic = Arc::new(topic.with_backup_store(Some(url)));
        }
    }
    topics
}

impl Metadata {
    /// Creates a topic with this number of partitions. `topic` has none yet.
    pub(super) fn create_topic(
        &mut self,
        name: &str,
        mut topic: Topic,
        partitions: u32,
        alive: &[NodeId],
    ) -> Result<Response, MetadataError> {
        TopicName::new(name).map_err(|_| MetadataError::TopicName(name.to_owned()))?;
        if !topic.is_internal() && TopicKind::INTERNAL.iter().any(|kind| kind.internal_name() == name) {
            return Err(MetadataError::InternalTopic(name.to_owned()));
        }
        if self.topics.contains_key(name) {
            return Err(MetadataError::TopicExists(name.to_owned()));
        }
        if partitions == 0 {
            return Err(MetadataError::NoPartition);
        }
        check_replica_count(topic.replication_factor as usize)?;
        // Does not occur, because a node registers before it accepts requests.
        if self.nodes.last_id().is_none() {
            return Err(MetadataError::NoNodes);
        }
        self.check_settings(&topic.settings)?;
        self.check_settings_size(name, &topic.settings)?;
        topic.partitions = self.assign_partition_ids(partitions as usize)?;
        let name: Arc<str> = name.into();
        self.place_partitions(&name, &topic, 0, alive);
        Arc::make_mut(&mut self.topics).insert(name, Arc::new(topic));
        self.changed(Response::Done)
    }

    /// Creates an incomplete topic with this number of partitions. `topic` has none yet.
    pub(super) fn begin_topic(
        &mut self,
        name: &str,
        topic: Topic,
        partitions: u32,
        alive: &[NodeId],
    ) -> Result<Response, MetadataError> {
        if let Some(Origin::Branch { source, .. }) = &topic.origin
            && self.source_of(&topic).is_none_or(|source| !source.serves_clients())
        {
            return Err(MetadataError::TopicNotFound(source.clone()));
        }
        if let Some(url) = topic.backup_store() {
            let used = || self.topics.values().filter_map(|other| other.backup_store());
            if !used().any(|other| other == url) && BTreeSet::from_iter(used()).len() >= BACKUP_STORES_MAX {
                return Err(MetadataError::TooManyBackupStores);
            }
        }
        let first = PartitionId::new(self.next_partition);
        self.create_topic(name, topic, partitions, alive)?;
        Ok(Response::Topic(first))
    }

    pub(super) fn complete_topic(&mut self, partition: PartitionId) -> Result<Response, MetadataError> {
        let (name, topic) = self.topic_of(partition).ok_or(MetadataError::PartitionNotFound(partition))?;
        if !topic.is_incomplete {
            return Ok(Response::Done);
        }
        let topic = Topic { is_incomplete: false, ..topic.clone() };
        Arc::make_mut(&mut self.topics).insert(name, Arc::new(topic));
        self.changed(Response::Done)
    }

    pub(super) fn abort_topic(&mut self, partition: PartitionId) -> Result<Response, MetadataError> {
        match self.topic_of(partition) {
            Some((name, topic)) if topic.is_incomplete => self.delete_topic(&name),
            _ => Ok(Response::Done),
        }
    }

    /// The topic of a partition, with its name.
    fn topic_of(&self, partition: PartitionId) -> Option<(Arc<str>, &Topic)> {
        let (name, _) = self.partition_name(partition)?;
        Some((name.into(), self.topic(name)?))
    }

    /// The source of a branch, unless it was deleted.
    fn source_of(&self, branch: &Topic) -> Option<&Topic> {
        let Some(Origin::Branch { source, .. }) = &branch.origin else { return None };
        self.topic(source).filter(|source| branch.is_branch_of(source))
    }

    pub(super) fn create_internal_topic(
        &mut self,
        kind: TopicKind,
        created_ms: Timestamp,
        alive: &[NodeId],
    ) -> Result<Response, MetadataError> {
        if self.topics.contains_key(kind.internal_name()) {
            return Ok(Response::Done);
        }
        let topic = Topic {
            kind,
            partitions: Vec::new(),
            replication_factor: SHARD_REPLICAS,
            created_ms,
            settings: TopicSettings::default(),
            origin: None,
            is_incomplete: false,
        };
        self.create_topic(kind.internal_name(), topic, GROUP_SHARDS, alive)
    }

    pub(super) fn alter_topic(
        &mut self,
        name: &str,
        partitions: Option<u32>,
        replication_factor: Option<u32>,
        change: &SettingsChange,
        alive: &[NodeId],
    ) -> Result<Response, MetadataError> {
        let Some((name, topic)) = self.topics.get_key_value(name) else {
            return Err(MetadataError::TopicNotFound(name.to_owned()));
        };
        if topic.is_internal() {
            return Err(MetadataError::InternalTopic(name.to_string()));
        }
        if topic.is_incomplete {
            return Err(MetadataError::TopicIncomplete(name.to_string()));
        }
        let name = Arc::clone(name);
        let before = Arc::clone(topic);
        let has = before.partitions.len();
        let wanted = partitions.map_or(has, |partitions| partitions as usize);
        if wanted < has {
            return Err(MetadataError::FewerPartitions { topic: name.to_string(), has, wanted });
        }
        let mut topic = Topic::clone(&before);
        if let Some(factor) = replication_factor {
            check_replica_count(factor as usize)?;
            // The planner changes the existing partitions.
            topic.replication_factor = factor;
        }
        topic.settings.change(change);
        self.check_settings(&topic.settings)?;
        self.check_settings_size(&name, &topic.settings)?;
        topic.partitions.extend(self.assign_partition_ids(wanted - has)?);
        if topic == *before {
            return Ok(Response::Done);
        }
        self.place_partitions(&name, &topic, has, alive);
        Arc::make_mut(&mut self.topics).insert(name, Arc::new(topic));
        self.changed(Response::Done)
    }

    pub(super) fn delete_topic(&mut self, name: &str) -> Result<Response, MetadataError> {
        let Some(topic) = self.topics.get(name).cloned() else {
            return Err(MetadataError::TopicNotFound(name.to_owned()));
        };
        if topic.is_internal() {
            return Err(MetadataError::InternalTopic(name.to_owned()));
        }
        Arc::make_mut(&mut self.topics).remove(name);
        for id in &topic.partitions {
            self.placements.remove(*id);
        }
        self.changed(Response::Done)
    }

    /// Checks that the settings of all topics that have no effect here ([`TopicSettings::without_effect`]) still fit
    /// into a snapshot.
    fn check_settings_size(&self, name: &str, settings: &TopicSettings) -> Result<(), MetadataError> {
        let own_bytes = settings.without_effect_bytes();
        if own_bytes == 0 {
            return Ok(());
        }
        let others = self.topics.iter().filter(|(other, _)| other.as_ref() != name);
        let others_bytes: usize = others.map(|(_, topic)| topic.settings.without_effect_bytes()).sum();
        if own_bytes + others_bytes > SETTINGS_WITHOUT_EFFECT_BYTES_MAX {
            return Err(MetadataError::SettingsTooLong);
        }
        Ok(())
    }

    /// Assigns ids to new partitions.
    fn assign_partition_ids(&mut self, count: usize) -> Result<Vec<PartitionId>, MetadataError> {
        let wanted = self.placements.len().saturating_add(count);
        if wanted > PARTITIONS_MAX {
            return Err(MetadataError::TooManyPartitions { wanted });
        }
        let first = self.next_partition;
        self.next_partition += count as u64;
        Ok((first..self.next_partition).map(PartitionId::new).collect())
    }

    /// Places the partitions of a topic starting with index `from`.
    fn place_partitions(&mut self, name: &Arc<str>, topic: &Topic, from: usize, alive: &[NodeId]) {
        let mut placer = ReplicaPlacer::new(&self.nodes, &self.placements, alive);
        let (old, new) = topic.partitions.split_at(from);
        for placement in old.iter().filter_map(|id| self.placements.get(*id)) {
            placer.count_existing(placement);
        }
        for (number, id) in (0..).skip(from).zip(new) {
            let shared = self.source_replicas(topic, number);
            let replicas = shared.unwrap_or_else(|| placer.place(*id, topic.replication_factor));
            self.placements.insert(*id, Arc::clone(name), number, Placement::new(replicas));
        }
    }

    /// The nodes with the files that a partition of a new branch shares with its source.
    fn source_replicas(&self, branch: &Topic, number: u32) -> Option<Vec<NodeId>> {
        let source = self.source_of(branch).filter(|_| branch.is_incomplete)?;
        let placement = self.placement(*source.partitions.get(number as usize)?)?;
        let exists = |node: &NodeId| self.node(*node).is_some_and(|node| !node.is_lost());
        let replicas: Vec<NodeId> = placement.members().iter().copied().filter(exists).collect();
        (!replicas.is_empty()).then_some(replicas)
    }
}
