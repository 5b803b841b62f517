//! Runs openraft's test suite for storage implementations on [`LogStore`] and [`ReplicaStateMachine`].
//!
//! Some of its tests do not apply: those that purge single entries or beyond the end of the log (this log only deletes
//! whole trimmed segments), that apply entries which are not in the log or lack earlier ones, that start a log after
//! its first entry, and that call `leader_bounded_stream`, which openraft does not use. `tests/it/group.rs` covers the
//! same guarantees.

use super::group::RaftGroup;
use super::log_store::LogStore;
use super::state_machine::{ErasedStateMachine, ReplicaStateMachine};
use super::types::Types;
use crate::metrics::ReplicaMetrics;
use crate::status::CommitState;
use crate::{MemoryNetwork, Peers, RaftSettings, RaftTiming};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use varve_env::disk::FaultyDisk;
use varve_env::{Blocking, Env, SeededEntropy, TaskSpawn};
use varve_storage::{PartitionConfig, PartitionLog, Storage, StorageConfig};
use varve_types::{NodeId, PartitionId};

const ID: PartitionId = PartitionId::new(1);

/// Creates an empty log for a unit test.
pub(super) fn create_log(disk: &FaultyDisk) -> (Env, Storage, PartitionLog) {
    let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
    let (storage, log) = create_log_in(&env);
    (env, storage, log)
}

fn create_log_in(env: &Env) -> (Storage, PartitionLog) {
    let storage = Storage::open(env, Path::new("/data"), StorageConfig::default()).unwrap();
    let log = storage.create_partition(ID, PartitionConfig::default()).unwrap();
    (storage, log)
}

/// Starts a replica on its own node. `commands` is the state machine of a command log.
pub(super) async fn start_replica(
    commands: Option<Box<dyn ErasedStateMachine>>,
) -> (Storage, Arc<RaftGroup>) {
    let (env, storage, log) = create_log(&FaultyDisk::new(1));
    let group = start_replica_on(&env, &storage, log, commands).await;
    (storage, group)
}

/// Like [`start_replica`], on an existing log. openraft's task only runs when the test awaits.
pub(super) async fn start_replica_on(
    env: &Env,
    storage: &Storage,
    log: PartitionLog,
    commands: Option<Box<dyn ErasedStateMachine>>,
) -> Arc<RaftGroup> {
    let node = NodeId::new(1);
    let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(1)));
    let peers = Peers::new(node, network.of(node), Arc::clone(&env.clock));
    let settings = RaftSettings::default();
    RaftGroup::start(env, storage, ID, &peers, &settings, log, commands).await.unwrap()
}

/// Starts one replica of a group on each of three nodes. They use no threads, because a test with paused time would not
/// wait for them: the time advances whenever all tasks wait.
async fn start_replicas(
    network: &MemoryNetwork,
    timing: RaftTiming,
) -> BTreeMap<NodeId, (Storage, Arc<RaftGroup>)> {
    let voters: BTreeSet<_> = [1, 2, 3].map(NodeId::new).into();
    let mut replicas = BTreeMap::new();
    for node in voters.clone() {
        let disk = Arc::new(FaultyDisk::new(node.get()));
        let env = Env { disk, spawn: Arc::new(TaskSpawn), blocking: Blocking::Inline, ..Env::real() };
        let (storage, log) = create_log_in(&env);
        let peers = Peers::new(node, network.of(node), Arc::clone(&env.clock));
        network.connect(&peers);
        let settings = RaftSettings {
            timing,
            voters: voters.clone(),
            first_leader: voters.first().copied(),
            ..RaftSettings::default()
        };
        let group = RaftGroup::start(&env, &storage, ID, &peers, &settings, log, None).await.unwrap();
        replicas.insert(node, (storage, group));
    }
    replicas
}

/// A group of three replicas that has become idle, and its leader.
pub(super) struct IdleGroup {
    pub(super) network: MemoryNetwork,
    pub(super) replicas: BTreeMap<NodeId, (Storage, Arc<RaftGroup>)>,
    pub(super) leader: NodeId,
}

impl IdleGroup {
    pub(super) async fn start() -> Self {
        let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(1)));
        let replicas = start_replicas(&network, RaftTiming::default()).await;
        let leader = until("the group is idle", || {
            let is_idle =
                |group: &RaftGroup| group.leading().is_some() && group.idle_heartbeats().openraft_sleeps();
            replicas.iter().find(|(_, (_, group))| is_idle(group)).map(|(node, _)| *node)
        });
        let leader = leader.await;
        Self { network, replicas, leader }
    }

    pub(super) fn leader(&self) -> &Arc<RaftGroup> {
        &self.replicas[&self.leader].1
    }

    pub(super) fn followers(&self) -> impl Iterator<Item = &Arc<RaftGroup>> {
        self.replicas.values().map(|(_, group)| group).filter(|group| group.node() != self.leader)
    }
}

/// Waits until `look` returns a value.
pub(super) async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore, ReplicaStateMachine, Storage> for Builder {
    async fn build(&self) -> Result<(Storage, LogStore, ReplicaStateMachine), StorageError<Types>> {
        let (env, storage, log) = create_log(&FaultyDisk::new(1));
        let state = watch::Sender::new(CommitState::unknown());
        let metrics = Arc::new(ReplicaMetrics::new(&env.telemetry, false));
        let machine =
            ReplicaStateMachine::open(log.clone(), env.blocking, state, None, Arc::default(), metrics)
                .unwrap();
        let store =
            LogStore::new(log, storage.votes().clone(), ID, env.blocking, env.telemetry.stages.clone());
        Ok((storage, store, machine))
    }
}

type Tests = Suite<Types, LogStore, ReplicaStateMachine, Builder, Storage>;

async fn run<F>(test: impl Fn(LogStore, ReplicaStateMachine) -> F)
where
    F: Future<Output = io::Result<()>>,
{
    let (_storage, store, machine) = Builder.build().await.unwrap();
    test(store, machine).await.unwrap();
}

macro_rules! tests {
    ($($name:ident)*) => {
        $(
            #[tokio::test]
            async fn $name() {
                run(Tests::$name).await;
            }
        )*
    };
}

tests! {
    last_membership_in_log_initial
    get_membership_initial
    get_initial_state_without_init
    get_initial_state_with_state
    get_initial_state_last_log_gt_sm
    save_vote
    get_log_entries
    limited_get_log_entries
    entries_stream
    log_reader_reads_new_entries
    initial_logs
    last_id_in_log
    delete_logs_after_11
    delete_logs_after_5
    delete_logs_after_0
    delete_logs_after_none
    snapshot_meta_optional
    apply_single
    apply_multiple
}
