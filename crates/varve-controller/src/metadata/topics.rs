//! Commands for topics.

use super::replicas::check_replica_count;
use crate::limits::{GROUP_SHARD_REPLICAS, GROUP_SHARDS, PARTITIONS_MAX, SETTINGS_WITHOUT_EFFECT_BYTES_MAX};
use crate::replica_placer::ReplicaPlacer;
use crate::{Metadata, MetadataError, Placement, Response, SettingsChange, Topic, TopicKind, TopicSettings};
use std::sync::Arc;
use varve_types::{NodeId, PartitionId, Timestamp, TopicName};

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
        if name == Topic::GROUPS && !topic.is_internal() {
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
        topic.settings.check()?;
        self.check_settings_size(name, &topic.settings)?;
        topic.partitions = self.assign_partition_ids(partitions as usize)?;
        let name: Arc<str> = name.into();
        self.place_partitions(&name, &topic, 0, alive);
        Arc::make_mut(&mut self.topics).insert(name, Arc::new(topic));
        self.changed(Response::Done)
    }

    pub(super) fn create_groups_topic(
        &mut self,
        created_ms: Timestamp,
        alive: &[NodeId],
    ) -> Result<Response, MetadataError> {
        if self.topics.contains_key(Topic::GROUPS) {
            return Ok(Response::Done);
        }
        let topic = Topic {
            kind: TopicKind::Groups,
            partitions: Vec::new(),
            replication_factor: GROUP_SHARD_REPLICAS,
            created_ms,
            settings: TopicSettings::default(),
        };
        self.create_topic(Topic::GROUPS, topic, GROUP_SHARDS, alive)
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
        topic.settings.check()?;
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
            let placement = Placement::new(placer.place(*id, topic.replication_factor));
            self.placements.insert(*id, Arc::clone(name), number, placement);
        }
    }
}
