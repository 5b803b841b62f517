//! The node's copy of the cluster's metadata.
//!
//! A damaged copy is quarantined, never deleted, and replaced by that of another node. The node keeps its id, its votes
//! and its partitions. As after any loss of a replica, it neither votes nor leads in the controller's group until it
//! has everything that was committed (`docs/raft.md`). Therefore a copy is only replaced while another node leads the
//! controller.

use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use varve_controller::Metadata;
use varve_env::Env;
use varve_replica::{CommandLogSettings, OpenReplicaError, Peers, RaftSettings, RaftTiming, read_state};
use varve_storage::{Finding, OpenError, ReadOnlyStorage, Storage};
use varve_types::{NodeId, PartitionId};

use super::addresses::AddressBook;
use super::error::ClusterError;
use super::identity::{FOUNDER, NodeIdentity};
use super::join::ClusterClient;
use super::state::{MetadataLog, MetadataState};
use super::view::{ClusterInfo, ClusterView};

/// Reads the metadata in the data directory of a stopped node, with changes that may not be committed. Damage is passed
/// to `report`, and the changes after it are missing. Blocks.
///
/// # Errors
/// If there are no metadata, or they cannot be read.
pub fn read_metadata(
    storage: &ReadOnlyStorage<'_>,
    report: &mut dyn FnMut(Finding),
) -> Result<Metadata, OpenReplicaError> {
    // Only the ids of producers depend on the initial state, and no caller needs them.
    Ok(read_state(storage, PartitionId::CONTROLLER, MetadataState::default(), report)?.0)
}

/// Longest wait for the answer of one other node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before the other nodes are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long a running node with a damaged copy waits for another node to lead the controller.
const OTHER_LEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens a node's copy of the metadata.
#[derive(Debug)]
pub struct MetadataOpener<'a> {
    /// Disk, network, clock, random numbers and telemetry.
    pub env: &'a Env,
    /// The data directory.
    pub storage: &'a Storage,
    /// Its path, for messages.
    pub data_dir: &'a Path,
    /// The timing of elections.
    pub timing: RaftTiming,
    /// Connections to the other members of the controller's group.
    pub peers: &'a Peers,
    /// This node.
    pub identity: &'a NodeIdentity,
    /// The addresses of the other nodes.
    pub addresses: &'a AddressBook,
    /// Asks the other nodes which one leads the controller.
    pub client: &'a dyn ClusterClient,
}

/// Whether the data directory has the metadata.
#[derive(Clone, Copy, Debug)]
enum StoredMetadata {
    Present,
    Missing {
        /// The number of other partitions in the data directory.
        partitions: usize,
    },
}

/// The state of the controller, as the other nodes report it.
#[derive(Debug, PartialEq, Eq)]
enum ControllerReport {
    LedByAnotherNode,
    /// No other node is a voter, so that no other can become the leader.
    OnlyThisNodeVotes,
    ThisNodeWasRemoved,
    Unknown,
}

impl MetadataOpener<'_> {
    /// Opens the copy, and replaces a damaged one. That waits for as long as no other node leads the controller.
    ///
    /// # Errors
    /// If the copy can neither be opened nor replaced.
    pub async fn open(&self) -> Result<MetadataLog, ClusterError> {
        let stored = self.stored_metadata().await?;
        match self.join_group().await {
            // A copy that is missing although the node has voted counts as damaged too.
            Err(error) if error.is_damage() => {
                self.quarantine_damaged(error, stored).await?;
                self.join_group().await.map_err(ClusterError::Metadata)
            }
            joined => joined.map_err(ClusterError::Metadata),
        }
    }

    /// Finds out whether the data directory has the metadata.
    ///
    /// A new node has neither metadata nor partitions. Partitions without metadata show that the metadata were lost: a
    /// new, empty copy would assign the ids of these partitions again. If the node has voted in the controller's group,
    /// the metadata can be copied from another node. Otherwise it is not certain that another node has them, and this
    /// fails.
    async fn stored_metadata(&self) -> Result<StoredMetadata, ClusterError> {
        let storage = self.storage.clone();
        let listed = self.env.blocking.run(move || {
            let partitions = storage.partition_ids()?;
            let was_removed = storage.was_removed(PartitionId::CONTROLLER)?;
            Ok::<_, OpenError>((partitions, was_removed))
        });
        let (partitions, was_removed) = listed.await?;
        if partitions.contains(&PartitionId::CONTROLLER) {
            return Ok(StoredMetadata::Present);
        }
        let has_voted = self.storage.votes().get(PartitionId::CONTROLLER).is_some();
        if !has_voted && (!partitions.is_empty() || was_removed) {
            return Err(ClusterError::MetadataMissing { partitions: partitions.len() });
        }
        Ok(StoredMetadata::Missing { partitions: partitions.len() })
    }

    /// Opens the copy as this node's replica of the controller's group.
    async fn join_group(&self) -> Result<MetadataLog, OpenReplicaError> {
        let founder = (self.peers.node() == FOUNDER).then_some(FOUNDER);
        let voters = founder.into_iter().collect();
        let group = RaftSettings { timing: self.timing, voters, ..RaftSettings::default() };
        let id = PartitionId::CONTROLLER;
        let initial = MetadataState(Metadata::new(self.identity.first_producer_id()));
        let settings = CommandLogSettings::default();
        MetadataLog::join(self.env, self.storage, id, self.peers, &group, initial, settings).await
    }

    /// Waits until another node leads the controller, and then quarantines the damaged copy.
    async fn quarantine_damaged(
        &self,
        error: OpenReplicaError,
        stored: StoredMetadata,
    ) -> Result<(), ClusterError> {
        let no_other_copy = |error| match stored {
            StoredMetadata::Missing { partitions } => ClusterError::MetadataMissing { partitions },
            StoredMetadata::Present => ClusterError::MetadataDamaged(error),
        };
        if self.addresses.others(self.identity.node_id).is_empty() {
            return Err(no_other_copy(error));
        }
        tracing::error!(%error, "this node's copy of the metadata is damaged: waiting until another node leads the controller, to copy them from there");
        match wait_for_other_leader(self.client, self.identity, self.addresses, self.timing).await {
            Ok(()) => quarantine(self.env, self.storage).await,
            Err(ControllerReport::ThisNodeWasRemoved) => {
                let identity = self.identity.clone();
                let dir = self.data_dir.to_owned();
                Err(ClusterError::Removed { identity, dir })
            }
            Err(_) => Err(no_other_copy(error)),
        }
    }
}

/// Waits until another node has led the controller for some time.
///
/// # Errors
/// The report of another node, if it shows that this will not happen.
async fn wait_for_other_leader(
    client: &dyn ClusterClient,
    identity: &NodeIdentity,
    addresses: &AddressBook,
    timing: RaftTiming,
) -> Result<(), ControllerReport> {
    // A failed leader is reported until an election timeout has passed.
    let confirmed_after = Duration::from_millis(timing.election_ms.saturating_mul(4));
    let mut led_since = None;
    loop {
        match ask_others(client, identity, addresses).await {
            ControllerReport::LedByAnotherNode => {
                if led_since.get_or_insert_with(Instant::now).elapsed() >= confirmed_after {
                    return Ok(());
                }
            }
            ControllerReport::Unknown => led_since = None,
            report => return Err(report),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Asks the other nodes one after another, until one can report the controller's state.
async fn ask_others(
    client: &dyn ClusterClient,
    identity: &NodeIdentity,
    addresses: &AddressBook,
) -> ControllerReport {
    for addr in addresses.others(identity.node_id) {
        let Ok(Ok(info)) = timeout(ANSWER_TIMEOUT, client.cluster_info(&addr)).await else {
            continue;
        };
        if info.cluster_id != identity.cluster_id {
            continue;
        }
        match controller_report(&info, identity.node_id) {
            ControllerReport::Unknown => {}
            report => return report,
        }
    }
    ControllerReport::Unknown
}

fn controller_report(info: &ClusterInfo, this: NodeId) -> ControllerReport {
    if info.has_removed(this) {
        return ControllerReport::ThisNodeWasRemoved;
    }
    let mut voters = info.servers.iter().filter(|server| server.controller_voter).map(|server| server.id);
    if voters.clone().next().is_some() && voters.all(|voter| voter == this) {
        return ControllerReport::OnlyThisNodeVotes;
    }
    match info.servers.iter().any(|server| server.leads_controller && server.id != this) {
        true => ControllerReport::LedByAnotherNode,
        false => ControllerReport::Unknown,
    }
}

/// Moves the copy of the metadata away. The replica that is opened next gets them from another node.
async fn quarantine(env: &Env, storage: &Storage) -> Result<(), ClusterError> {
    let storage = storage.clone();
    env.blocking.run(move || storage.quarantine_partition(PartitionId::CONTROLLER)).await?;
    Ok(())
}

/// Quarantines the copy if damage was found in it while the node runs, and another node leads the controller. Returns
/// whether the next start can copy the metadata from there.
///
/// Otherwise the next start uses this copy again. The others may need the vote of this node, which does not vote while
/// it copies the metadata.
pub async fn quarantine_damaged_metadata(
    env: &Env,
    storage: &Storage,
    view: &ClusterView,
    client: &dyn ClusterClient,
    timing: RaftTiming,
) -> bool {
    let Some(damage) = view.metadata.partition().damage() else { return false };
    let has_others = view.metadata.members().voters.iter().any(|node| *node != view.this());
    if !has_others {
        return false;
    }
    tracing::error!(%damage, "this node's copy of the metadata is damaged");
    view.metadata.stop().await;
    let other_leader = wait_for_other_leader(client, &view.identity, &view.addresses, timing);
    if !matches!(timeout(OTHER_LEADER_TIMEOUT, other_leader).await, Ok(Ok(()))) {
        tracing::error!("no other node leads the controller: the damaged copy of the metadata is kept");
        return false;
    }
    match quarantine(env, storage).await {
        Ok(()) => true,
        Err(error) => {
            tracing::error!(%error, "the damaged metadata could not be quarantined");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::Command;
    use varve_replica::{Start, StateMachine};
    use varve_types::Timestamp;

    use super::*;
    use crate::cluster::ServerInfo;
    use crate::test_cluster::{NO_ADDR, TestCluster, within};
    use crate::topics::GROUPS_TOPIC;
    use std::collections::BTreeMap;
    use std::path::PathBuf;
    use tokio::time::pause;
    use varve_controller::{
        ADDRESS_BYTES_MAX, CleanupPolicy, DirtyRatio, FeatureLevel, NODE_NAME_BYTES_MAX, NODES_MAX,
        NodeState, Origin, PARTITIONS_MAX, RACK_BYTES_MAX, REMOVED_NAMES_MAX, REPLICATION_FACTOR_MAX,
        SECRET_BYTES_MAX, Secret, SettingsChange, TopicSettings, USER_NAME_BYTES_MAX, USERS_MAX, User,
    };
    use varve_replica::COMMAND_STATE_BYTES_MAX;
    use varve_types::PRODUCER_NAME_BYTES_MAX;

    fn long(number: usize, len: usize) -> String {
        format!("{number:x>len$}")
    }

    fn register(number: usize) -> Command {
        Command::RegisterNode {
            name: long(number, NODE_NAME_BYTES_MAX),
            rpc_addr: long(number, ADDRESS_BYTES_MAX),
            gossip_addr: long(number, ADDRESS_BYTES_MAX),
            rack: long(number, RACK_BYTES_MAX),
            feature_level: FeatureLevel::SUPPORTED,
            replaces: None,
        }
    }

    /// Without a snapshot the log would keep every command.
    #[test]
    fn largest_metadata_fit_into_a_snapshot() {
        let mut metadata = Metadata::default();
        let factor = REPLICATION_FACTOR_MAX;
        (0..factor as usize).for_each(|number| drop(metadata.apply(&register(number)).unwrap()));
        let most = Some(u64::MAX);
        let settings = TopicSettings {
            retention_bytes: most,
            retention_ms: most,
            segment_bytes: most,
            record_bytes_max: most,
            cleanup_policy: Some(CleanupPolicy::CompactDelete),
            min_compaction_lag_ms: most,
            max_compaction_lag_ms: most,
            delete_retention_ms: most,
            segment_ms: most,
            min_cleanable_dirty_ratio: DirtyRatio::new(1.0),
            remote_storage: Some(false),
            local_retention_ms: most,
            local_retention_bytes: most,
            without_effect: BTreeMap::new(),
        };
        let begin = |number| Command::BeginTopic {
            topic: long(number, 249),
            origin: Origin::Backup {
                store: format!("{:\\<1024}", number % varve_controller::BACKUP_STORES_MAX),
                backup: long(number, 20),
                topic: long(number, 249),
                at: Some(Timestamp::new(i64::MIN)),
            },
            partitions: 1,
            replication_factor: factor,
            created_ms: Timestamp::new(i64::MAX),
            settings: settings.clone(),
            alive: Vec::new(),
        };
        for number in 0..PARTITIONS_MAX {
            metadata.apply(&begin(number)).unwrap();
        }
        metadata.apply(&Command::CompleteTopic { partition: PartitionId::new(1) }).unwrap();
        let name = long(0, 249);
        let without_effect = (0..).map(|number| SettingsChange {
            without_effect: BTreeMap::from([(number.to_string(), Some("\u{1}".repeat(1000)))]),
            ..SettingsChange::default()
        });
        let set = without_effect.take_while(|settings| {
            let topic = name.clone();
            let settings = settings.clone();
            let partitions = None;
            let replication_factor = None;
            let alive = Vec::new();
            let alter = Command::AlterTopic { topic, partitions, replication_factor, settings, alive };
            metadata.apply(&alter).is_ok()
        });
        assert!(set.count() > 100);
        for number in (NODES_MAX..).take(REMOVED_NAMES_MAX) {
            metadata.apply(&register(number)).unwrap();
            let node = metadata.last_node_id().unwrap();
            metadata.apply(&Command::DrainNode { node, drain: true }).unwrap();
            metadata.apply(&Command::RemoveNode { node }).unwrap();
        }
        (factor as usize..NODES_MAX).for_each(|number| drop(metadata.apply(&register(number)).unwrap()));
        let init =
            |number| Command::InitProducer { name: long(number, PRODUCER_NAME_BYTES_MAX), owner: None };
        let named = (0..).take_while(|number| metadata.apply(&init(*number)).is_ok()).count();
        assert!(named > 10_000, "{named}");
        let secret = || Secret::new(&"x".repeat(SECRET_BYTES_MAX));
        for number in 0..USERS_MAX {
            let set = Command::SetUser {
                name: long(number, USER_NAME_BYTES_MAX),
                user: User {
                    scram_sha_256: Some(secret()),
                    scram_sha_512: Some(secret()),
                    per_mechanism: true,
                    password_set_ms: Timestamp::new(i64::MAX),
                },
                replace: false,
                decoy_secret: secret(),
            };
            metadata.apply(&set).unwrap();
        }
        let size_bytes = MetadataState(metadata).snapshot().len();
        assert!(size_bytes <= COMMAND_STATE_BYTES_MAX, "{size_bytes}");
    }

    #[test]
    fn topic_is_created_at_the_append_time_of_its_command() {
        let mut state = MetadataState::default();
        state.apply(register(1), Timestamp::default()).unwrap();
        let create = Command::CreateInternalTopic {
            kind: varve_controller::TopicKind::Groups,
            created_ms: Timestamp::default(),
            alive: Vec::new(),
        };
        state.apply(create, Timestamp::new(7)).unwrap();
        assert_eq!(state.topic(GROUPS_TOPIC).unwrap().created_ms, Timestamp::new(7));
    }

    #[tokio::test]
    async fn damaged_copy_is_kept_until_another_node_leads() {
        let cluster = TestCluster::start(3).await;
        let broker = cluster.any();
        let view = &broker.view;
        let storage = &cluster.storages[&broker.view.this()];
        let disk = &cluster.disks[&view.this()];
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
        disk.make_unreadable(&disk.files().into_iter().find(is_segment).unwrap()).unwrap();
        // A search reads the file.
        let search = view.metadata.partition().resolve(Start::Time(Timestamp::default()), true);
        within(search).await.unwrap_err();
        let quarantine = async || {
            let timing = RaftTiming::default();
            quarantine_damaged_metadata(&broker.env, storage, view, &*cluster.client, timing).await
        };
        let quarantined = || cluster.is_quarantined(PartitionId::CONTROLLER);
        pause();
        // No node answers.
        assert!(!quarantine().await);
        assert!(!quarantined());
        let leader = ServerInfo { leads_controller: true, ..server(2) };
        let cluster_id = view.identity.cluster_id.clone();
        let led = ClusterInfo { cluster_id, ..info(vec![server(1), leader, server(3)]) };
        cluster.client.set_info(NO_ADDR, led);
        assert!(quarantine().await);
        assert!(quarantined());
    }

    fn server(id: u64) -> ServerInfo {
        ServerInfo { id: NodeId::new(id), controller_voter: true, ..ServerInfo::default() }
    }

    fn info(servers: Vec<ServerInfo>) -> ClusterInfo {
        ClusterInfo { servers, last_server_id: NodeId::new(3), ..ClusterInfo::default() }
    }

    #[test]
    fn metadata_are_copied_only_while_another_node_leads() {
        let report = |info: ClusterInfo, this| controller_report(&info, NodeId::new(this));
        let led_by = |leader: u64| {
            let servers = (1..=3).map(|id| ServerInfo { leads_controller: id == leader, ..server(id) });
            info(servers.collect())
        };
        assert_eq!(report(led_by(2), 3), ControllerReport::LedByAnotherNode);
        assert_eq!(report(led_by(3), 3), ControllerReport::Unknown);
        assert_eq!(report(led_by(0), 3), ControllerReport::Unknown);
        let follower = ServerInfo { controller_voter: false, ..server(2) };
        assert_eq!(report(info(vec![server(1), follower]), 1), ControllerReport::OnlyThisNodeVotes);
        assert_eq!(report(info(vec![server(1), server(2)]), 3), ControllerReport::ThisNodeWasRemoved);
        assert_eq!(report(info(Vec::new()), 3), ControllerReport::Unknown);
        let lost = ServerInfo { state: NodeState::Lost, ..server(3) };
        assert_eq!(report(info(vec![server(1), lost]), 3), ControllerReport::ThisNodeWasRemoved);
    }
}
