//! The state machine.

mod nodes;
mod replicas;
mod store;
mod topics;

pub use store::{ClusterStore, LastBackup};

use crate::limits::SKIPPED_IDS;
use crate::nodes::{NodeDescription, Nodes};
use crate::placements::{Placements, StoredPlacements};
use crate::producers::Producers;
use crate::users::Users;
use crate::{
    Command, DecodeError, FeatureLevel, MetadataError, Node, NodeState, Placement, Response, Secret, Topic,
    TopicKind, User,
};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use varve_types::{NodeId, PartitionId, ProducerEpoch, ProducerId};

/// The cluster metadata. Clones share their data and are cheap. A change copies only the affected table, not
/// its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredMetadata")]
pub struct Metadata {
    #[serde(flatten, serialize_with = "topics::serialize_topics")]
    topics: Arc<topics::Topics>,
    /// Partition ids are never reused. 0 is the controller.
    next_partition: u64,
    /// The first id of each range that was skipped because lost commands may have assigned its ids: [`SKIPPED_IDS`].
    skipped_partitions: Vec<u64>,
    producers: Arc<Producers>,
    users: Arc<Users>,
    nodes: Arc<Nodes>,
    placements: Placements,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<ClusterStore>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    store_claims: Vec<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_backup: Option<LastBackup>,
    feature_level: FeatureLevel,
    revision: u64,
}

/// The stored form of the state.
#[derive(Deserialize)]
struct StoredMetadata {
    topics: topics::Topics,
    #[serde(default)]
    backup_stores: topics::BackupStores,
    next_partition: u64,
    skipped_partitions: Vec<u64>,
    producers: Arc<Producers>,
    users: Arc<Users>,
    nodes: Arc<Nodes>,
    placements: StoredPlacements,
    store: Option<ClusterStore>,
    #[serde(default)]
    store_claims: Vec<u64>,
    last_backup: Option<LastBackup>,
    feature_level: FeatureLevel,
    revision: u64,
}

impl From<StoredMetadata> for Metadata {
    fn from(stored: StoredMetadata) -> Self {
        Self {
            placements: stored.placements.into_placements(&stored.topics),
            topics: Arc::new(topics::join_backup_stores(stored.topics, &stored.backup_stores)),
            next_partition: stored.next_partition,
            skipped_partitions: stored.skipped_partitions,
            producers: stored.producers,
            users: stored.users,
            nodes: stored.nodes,
            store: stored.store,
            store_claims: stored.store_claims,
            last_backup: stored.last_backup,
            feature_level: stored.feature_level,
            revision: stored.revision,
        }
    }
}

impl Default for Metadata {
    fn default() -> Self {
        Self {
            topics: Arc::default(),
            next_partition: 1,
            skipped_partitions: Vec::new(),
            producers: Arc::default(),
            users: Arc::default(),
            nodes: Arc::default(),
            placements: Placements::default(),
            store: None,
            store_claims: Vec::new(),
            last_backup: None,
            feature_level: FeatureLevel::default(),
            revision: 0,
        }
    }
}

impl Metadata {
    /// The metadata of a new cluster. `first_producer_id` is the first id that it assigns to a producer. It must be the
    /// same on all nodes.
    #[must_use]
    pub fn new(first_producer_id: ProducerId) -> Self {
        Self { producers: Arc::new(Producers::starting_at(first_producer_id)), ..Self::default() }
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.topics.iter().map(|(name, topic)| (name.as_ref(), topic.as_ref()))
    }

    /// Returns a topic.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(name).map(Arc::as_ref)
    }

    /// Whether a partition belonged to a topic that no longer exists.
    #[must_use]
    pub fn no_longer_exists(&self, id: PartitionId) -> bool {
        let was_assigned = id != PartitionId::CONTROLLER && id.get() < self.next_partition;
        was_assigned && self.placement(id).is_none()
    }

    /// Whether a partition belonged to a deleted topic, so that its records can be deleted. False if its topic may only
    /// be missing because the command that created it was lost.
    #[must_use]
    pub fn was_deleted(&self, id: PartitionId) -> bool {
        let is_skipped = |first: &u64| (*first..*first + u64::from(SKIPPED_IDS)).contains(&id.get());
        self.no_longer_exists(id) && !self.skipped_partitions.iter().any(is_skipped)
    }

    /// Whether replicas on the disks of nodes may be newer than their placements: the controller has continued without
    /// lost commands, and not all lost nodes are replaced yet.
    #[must_use]
    pub fn may_lack_placements(&self) -> bool {
        !self.skipped_partitions.is_empty() && self.nodes().any(Node::is_lost)
    }

    /// The topic of a partition, and the number of the partition within it.
    #[must_use]
    pub fn partition_name(&self, id: PartitionId) -> Option<(&str, u32)> {
        self.placements.name(id)
    }

    /// The newest epoch of a named producer; `None` for other producers.
    #[must_use]
    pub fn producer_epoch(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.producers.epoch(id)
    }

    /// The subject that owns a named producer; `None` if it has no owner, and for other producers.
    #[must_use]
    pub fn producer_owner(&self, id: ProducerId) -> Option<&str> {
        self.producers.owner(id)
    }

    /// The allocated producer ids, and the next blocks, which this node may not know yet.
    #[must_use]
    pub fn allocated_producer_ids(&self) -> Range<i64> {
        self.producers.allocated()
    }

    /// The secret from which servers derive the producer ids of each subject. `None` until the first ids were allocated.
    #[must_use]
    pub fn producer_secret(&self) -> Option<&Secret> {
        self.producers.secret.as_ref()
    }

    /// All users with passwords, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter()
    }

    /// Returns a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The secret from which servers derive a fake verifier for each unknown user name. A login with an unknown name
    /// then fails like one with a wrong password, so that clients cannot find out which users exist. `None` until the
    /// first user was created.
    #[must_use]
    pub fn decoy_secret(&self) -> Option<&Secret> {
        self.users.decoy_secret()
    }

    /// The cluster's feature level, which every node supports.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Checks that every node supports a command, so that it may be proposed.
    ///
    /// # Errors
    /// [`MetadataError::LevelTooLow`] while some node runs an older version.
    pub fn admit(&self, command: &Command) -> Result<(), MetadataError> {
        let needed = command.feature_level();
        let cluster = self.feature_level;
        if needed <= cluster { Ok(()) } else { Err(MetadataError::LevelTooLow { needed, cluster }) }
    }

    /// All nodes including draining and lost ones, sorted by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    /// Returns a node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// Returns the node with this name that is not lost.
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Node> {
        self.nodes.by_name(name)
    }

    /// Whether an operator has removed the node with this name, or declared it lost, and has not readmitted it since.
    /// False for a node that another one with its name has replaced.
    #[must_use]
    pub fn is_node_name_removed(&self, name: &str) -> bool {
        self.nodes.is_name_removed(name)
    }

    /// The highest node id ever assigned.
    #[must_use]
    pub fn last_node_id(&self) -> Option<NodeId> {
        self.nodes.last_id()
    }

    /// Whether the id belonged to a node that was removed from the cluster.
    #[must_use]
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.nodes.was_removed(node)
    }

    /// The placement of a partition; `None` for the controller and for unknown partitions.
    #[must_use]
    pub fn placement(&self, id: PartitionId) -> Option<&Placement> {
        self.placements.get(id)
    }

    /// The placements of all partitions, sorted by id.
    pub fn placements(&self) -> impl Iterator<Item = (PartitionId, &Placement)> {
        self.placements.iter()
    }

    /// The number of partitions of all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.placements.len()
    }

    /// The number of commands that have changed the state.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The table of placements.
    pub(crate) fn placement_table(&self) -> &Placements {
        &self.placements
    }

    /// Encodes the state for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("metadata only have string and number keys, which JSON supports")
    }

    /// Decodes the state from a snapshot.
    ///
    /// # Errors
    /// If the data is invalid, or the cluster's feature level is not supported by this version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        /// The part that every version can decode.
        #[derive(Deserialize)]
        struct Head {
            feature_level: FeatureLevel,
        }
        // Decoded first, since the rest may have another meaning.
        DecodeError::check(serde_json::from_slice::<Head>(bytes)?.feature_level)?;
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Applies a command, or rejects it without a change.
    ///
    /// # Errors
    /// Why the command was rejected.
    pub fn apply(&mut self, command: &Command) -> Result<Response, MetadataError> {
        match command {
            Command::CreateTopic {
                topic: name,
                partitions,
                replication_factor,
                created_ms,
                settings,
                alive,
            } => {
                let topic = Topic {
                    kind: TopicKind::Records,
                    partitions: Vec::new(),
                    replication_factor: *replication_factor,
                    created_ms: *created_ms,
                    settings: settings.clone(),
                    origin: None,
                    is_incomplete: false,
                };
                self.create_topic(name, topic, *partitions, alive)
            }
            Command::BeginTopic {
                topic: name,
                origin,
                partitions,
                replication_factor,
                created_ms,
                settings,
                alive,
            } => {
                let topic = Topic {
                    kind: TopicKind::Records,
                    partitions: Vec::new(),
                    replication_factor: *replication_factor,
                    created_ms: *created_ms,
                    settings: settings.clone(),
                    origin: Some(origin.clone()),
                    is_incomplete: true,
                };
                self.begin_topic(name, topic, *partitions, alive)
            }
            Command::CompleteTopic { partition } => self.complete_topic(*partition),
            Command::AbortTopic { partition } => self.abort_topic(*partition),
            Command::CreateInternalTopic { kind, created_ms, alive } => {
                self.create_internal_topic(*kind, *created_ms, alive)
            }
            Command::AlterTopic { topic, partitions, replication_factor, settings, alive } => {
                self.alter_topic(topic, *partitions, *replication_factor, settings, alive)
            }
            Command::DeleteTopic { topic } => self.delete_topic(topic),
            Command::SetStore { store } => self.set_store(store.as_ref()),
            Command::ClaimStore { claim } => self.claim_store(*claim),
            Command::RecordBackup(backup) => self.record_backup(backup),
            Command::InitProducer { name, owner } => {
                let identity = Arc::make_mut(&mut self.producers).init(name, owner.as_ref())?;
                self.changed(Response::Producer(identity))
            }
            Command::AllocateProducerIds { count, secret } => {
                let producers = Arc::make_mut(&mut self.producers);
                let first = producers.allocate(*count)?;
                producers.secret.get_or_insert_with(|| secret.clone());
                self.changed(Response::ProducerIds(first))
            }
            Command::SetUser { name, user, replace, decoy_secret } => {
                Arc::make_mut(&mut self.users).set(name, user, *replace, decoy_secret)?;
                self.changed(Response::Done)
            }
            Command::SetVerifiers { name, verifiers, password_set_ms, decoy_secret } => {
                Arc::make_mut(&mut self.users).set_verifiers(
                    name,
                    verifiers,
                    *password_set_ms,
                    decoy_secret,
                )?;
                self.changed(Response::Done)
            }
            Command::DeleteUser { name } => {
                Arc::make_mut(&mut self.users).delete(name)?;
                self.changed(Response::Done)
            }
            Command::RegisterNode { name, rpc_addr, gossip_addr, rack, feature_level, replaces } => {
                let description =
                    NodeDescription { rpc_addr, gossip_addr, rack, feature_level: *feature_level };
                self.register_node(name, description, *replaces)
            }
            Command::UpdateNode { node, rpc_addr, gossip_addr, rack, feature_level } => {
                let description =
                    NodeDescription { rpc_addr, gossip_addr, rack, feature_level: *feature_level };
                self.update_node(*node, description)
            }
            Command::RaiseFeatureLevel { level } => self.raise_feature_level(*level),
            Command::MaintainNode { node, started_ms, duration_ms } => {
                self.maintain_node(*node, *started_ms, *duration_ms)
            }
            Command::DrainNode { node, drain } => {
                let state = if *drain { NodeState::Draining } else { NodeState::Active };
                self.put_node(self.nodes.with_state(*node, state)?)
            }
            Command::RecoverController { lost } => self.recover_controller(lost),
            Command::RemoveNode { node } => self.remove_node(*node),
            Command::ReadmitNode { name } => {
                Arc::make_mut(&mut self.nodes).readmit(name)?;
                self.changed(Response::Done)
            }
            Command::PlaceReplicas { partition, replicas, generation } => {
                self.place_replicas(*partition, replicas, *generation)
            }
            Command::RecoverPartition { partition, replica, non_voters, generation } => {
                self.recover_partition(*partition, *replica, non_voters, *generation)
            }
            Command::RecreatePartition { partition, replica, non_voters, generation } => {
                self.recreate_partition(*partition, *replica, non_voters, *generation)
            }
            Command::Report { node, leading, damaged } => self.report(*node, leading, damaged),
        }
    }

    /// Counts a change of the state, and returns its response.
    fn changed(&mut self, response: Response) -> Result<Response, MetadataError> {
        self.revision += 1;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SettingsChange, TopicSettings};
    use varve_types::Timestamp;

    fn with_one_node() -> Metadata {
        let mut metadata = Metadata::default();
        let register = Command::RegisterNode {
            name: "node-1".to_owned(),
            rpc_addr: "host:1".to_owned(),
            gossip_addr: "host:2".to_owned(),
            rack: String::new(),
            feature_level: FeatureLevel::FIRST,
            replaces: None,
        };
        metadata.apply(&register).unwrap();
        metadata
    }

    fn create(name: &str, partitions: u32) -> Command {
        let settings = TopicSettings::default();
        let created_ms = Timestamp::new(7);
        Command::CreateTopic {
            topic: name.to_owned(),
            partitions,
            replication_factor: 1,
            created_ms,
            settings,
            alive: Vec::new(),
        }
    }

    fn alter(name: &str, partitions: u32) -> Command {
        alter_both(name, Some(partitions), None)
    }

    fn alter_both(name: &str, partitions: Option<u32>, replication_factor: Option<u32>) -> Command {
        let settings = SettingsChange::default();
        let topic = name.to_owned();
        Command::AlterTopic { topic, partitions, replication_factor, settings, alive: Vec::new() }
    }

    fn partitions(metadata: &Metadata, name: &str) -> Vec<u64> {
        metadata.topic(name).unwrap().partitions.iter().map(|id| id.get()).collect()
    }

    #[test]
    fn partition_ids_are_never_reused() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 2)).unwrap();
        metadata.apply(&create("b", 1)).unwrap();
        metadata.apply(&Command::DeleteTopic { topic: "a".to_owned() }).unwrap();
        metadata.apply(&create("a", 2)).unwrap();
        metadata.apply(&alter("b", 2)).unwrap();
        assert_eq!(partitions(&metadata, "a"), [4, 5]);
        assert_eq!(partitions(&metadata, "b"), [3, 6]);
    }

    #[test]
    fn distinguishes_deleted_from_unknown_partitions() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 1)).unwrap();
        metadata.apply(&create("b", 1)).unwrap();
        metadata.apply(&Command::DeleteTopic { topic: "a".to_owned() }).unwrap();
        let deleted = |id| metadata.was_deleted(PartitionId::new(id));
        assert_eq!([deleted(0), deleted(1), deleted(2), deleted(3)], [false, true, false, false]);
    }

    #[test]
    fn a_rejected_command_changes_nothing() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 2)).unwrap();
        let before = metadata.clone();
        let refused = [
            create("a", 1),
            create("../x", 1),
            create("b", 0),
            create("b", u32::MAX),
            alter("a", 1),
            alter("a", u32::MAX),
            alter("none", 3),
            alter_both("a", Some(3), Some(0)),
            alter_both("a", Some(3), Some(8)),
            Command::DeleteTopic { topic: "none".to_owned() },
            Command::InitProducer { name: String::new(), owner: None },
        ];
        for command in refused {
            assert!(metadata.apply(&command).is_err(), "{command:?}");
            assert_eq!(metadata, before, "{command:?}");
        }
    }

    #[test]
    fn settings_can_be_changed_and_reset_individually() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 1)).unwrap();
        let mut change = |settings| {
            metadata
                .apply(&Command::AlterTopic {
                    topic: "a".to_owned(),
                    partitions: None,
                    replication_factor: None,
                    settings,
                    alive: Vec::new(),
                })
                .unwrap();
            metadata.topic("a").unwrap().settings.clone()
        };
        change(SettingsChange { retention_ms: Some(Some(5)), ..SettingsChange::default() });
        let both = change(SettingsChange { retention_bytes: Some(Some(7)), ..SettingsChange::default() });
        assert_eq!((both.retention_ms, both.retention_bytes), (Some(5), Some(7)));
        let one = change(SettingsChange { retention_ms: Some(None), ..SettingsChange::default() });
        assert_eq!((one.retention_ms, one.retention_bytes), (None, Some(7)));
    }

    #[test]
    fn maximum_compaction_lag_cannot_be_below_the_minimum() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 1)).unwrap();
        let mut change = |min_compaction_lag_ms, max_compaction_lag_ms| {
            metadata.apply(&Command::AlterTopic {
                topic: "a".to_owned(),
                partitions: None,
                replication_factor: None,
                settings: SettingsChange {
                    min_compaction_lag_ms,
                    max_compaction_lag_ms,
                    ..SettingsChange::default()
                },
                alive: Vec::new(),
            })
        };
        change(Some(Some(10)), None).unwrap();
        let refused = change(None, Some(Some(9))).unwrap_err();
        assert_eq!(refused, MetadataError::CompactionLags { min_ms: 10, max_ms: 9 });
        change(None, Some(Some(10))).unwrap();
        change(Some(None), Some(Some(9))).unwrap();
    }

    #[test]
    fn remote_storage_needs_a_store_and_keeps_it_from_changing() {
        let mut metadata = with_one_node();
        metadata.apply(&create("a", 1)).unwrap();
        let set_store = |url: Option<&str>| Command::SetStore {
            store: url.map(|url| ClusterStore { url: url.to_owned(), id: 1 }),
        };
        let change = |settings| Command::AlterTopic {
            topic: "a".to_owned(),
            partitions: None,
            replication_factor: None,
            settings,
            alive: Vec::new(),
        };
        let remote = |on| change(SettingsChange { remote_storage: Some(Some(on)), ..Default::default() });
        assert_eq!(metadata.apply(&remote(true)), Err(MetadataError::NoStore));
        metadata.apply(&set_store(Some("s3://one"))).unwrap();
        metadata.apply(&remote(true)).unwrap();
        metadata.apply(&set_store(Some("s3://one"))).unwrap();
        for url in [None, Some("s3://two")] {
            assert_eq!(metadata.apply(&set_store(url)), Err(MetadataError::StoreInUse("a".to_owned())));
        }
        let cleanup_policy = Some(Some(crate::CleanupPolicy::Compact));
        let compact = change(SettingsChange { cleanup_policy, ..Default::default() });
        assert_eq!(metadata.apply(&compact), Err(MetadataError::RemoteStorageWithCompaction));
        assert_eq!(Metadata::decode(&metadata.encode()).unwrap().store(), Some("s3://one"));
        metadata.apply(&remote(false)).unwrap();
        metadata.apply(&set_store(None)).unwrap();
        assert_eq!(metadata.store(), None);
    }

    #[test]
    fn only_the_newest_claims_on_the_store_are_kept() {
        let mut metadata = Metadata::default();
        for claim in 0..100 {
            metadata.apply(&Command::ClaimStore { claim }).unwrap();
        }
        assert_eq!(Metadata::decode(&metadata.encode()).unwrap().store_claims(), Vec::from_iter(68..100));
    }

    #[test]
    fn the_last_backup_is_the_one_that_started_last() {
        let mut metadata = Metadata::default();
        let backup = |ms| LastBackup { store: "s3://backups".to_owned(), started_ms: Timestamp::new(ms) };
        for ms in [1, 3, 2] {
            metadata.apply(&Command::RecordBackup(backup(ms))).unwrap();
        }
        assert_eq!(Metadata::decode(&metadata.encode()).unwrap().last_backup(), Some(&backup(3)));
    }

    #[test]
    fn internal_topics_are_created_once_and_belong_to_the_cluster() {
        let mut metadata = with_one_node();
        let create_internal =
            |kind| Command::CreateInternalTopic { kind, created_ms: Timestamp::new(7), alive: Vec::new() };
        assert!(metadata.apply(&create_internal(TopicKind::Records)).is_err());
        for kind in TopicKind::INTERNAL {
            let name = kind.internal_name();
            assert!(metadata.apply(&create(name, 1)).is_err());
            metadata.apply(&create_internal(kind)).unwrap();
            let before = metadata.clone();
            metadata.apply(&create_internal(kind)).unwrap();
            assert!(metadata.apply(&alter(name, 9)).is_err());
            assert!(metadata.apply(&alter_both(name, None, Some(1))).is_err());
            assert!(metadata.apply(&Command::DeleteTopic { topic: name.to_owned() }).is_err());
            assert_eq!(metadata, before);
            assert_eq!(partitions(&metadata, name).len(), crate::GROUP_SHARDS as usize);
        }
    }
}
