//! Snapshots of a command log, and crashes while they are written or installed.

use crate::cluster::{SlowLink, until};
use crate::command_log::{LONG, Sum, VERY_LONG};
use crate::fixture::{DEADLINE, env_without_threads, within};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::num::ParseIntError;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use tokio::sync::Semaphore;
use varve_env::disk::{CrashMode, FaultyDisk, OpKind};
use varve_env::{Blocking, Env, SeededEntropy};
use varve_replica::{
    CommandLog, CommandLogSettings, MemoryNetwork, OpenReplicaError, PeerNetwork, Peers, RaftSettings,
    RaftTiming, StateMachine,
};
use varve_storage::{PartitionConfig, Storage, StorageConfig};
use varve_types::{NodeId, PartitionId, Timestamp};

const ID: PartitionId = PartitionId::new(0);
const FIRST: NodeId = NodeId::new(1);
const SNAPSHOT: &str = "/data/partitions/0000000000/snapshot";

struct Node<S: StateMachine = Sum> {
    disk: FaultyDisk,
    log: CommandLog<S>,
    storage: Storage,
}

impl<S: StateMachine<Command = i64, Response = Result<i64, String>>> Node<S> {
    async fn crash(self, mode: CrashMode) -> FaultyDisk {
        let disk = self.disk.crash(mode);
        within(self.log.stop()).await;
        disk
    }

    /// The segments of the log.
    fn segments(&self) -> Vec<PathBuf> {
        let files = self.disk.files().into_iter();
        files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
    }

    async fn add(&self, number: i64) -> Option<i64> {
        within(self.log.propose(number)).await.ok().map(|answer| answer.unwrap())
    }
}

/// Frequent snapshots, and small segments.
fn settings() -> CommandLogSettings {
    let log = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
    CommandLogSettings { log, snapshot_entries: 4, snapshot_bytes: 1 << 20 }
}

fn network() -> MemoryNetwork {
    MemoryNetwork::new(Arc::new(SeededEntropy::new(3)))
}

async fn try_start<S: StateMachine + Default>(
    network: &MemoryNetwork,
    node: NodeId,
    disk: FaultyDisk,
) -> Result<Node<S>, OpenReplicaError> {
    try_start_with(network, network.of(node), node, disk).await
}

/// Like [`try_start`], for a node that sends its requests through `link`.
async fn try_start_with<S: StateMachine + Default>(
    network: &MemoryNetwork,
    link: Arc<dyn PeerNetwork>,
    node: NodeId,
    disk: FaultyDisk,
) -> Result<Node<S>, OpenReplicaError> {
    // The snapshots of `SlowSum` block their thread. Paused time waits for the pool.
    let env = Env { blocking: Blocking::Pool, ..env_without_threads(&disk) };
    let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default())?;
    let peers = Peers::new(node, link, Arc::clone(&env.clock));
    network.connect(&peers);
    let timing = RaftTiming { heartbeat_ms: 50, election_ms: 300 };
    let group = RaftSettings { timing, voters: BTreeSet::from([FIRST]), ..RaftSettings::default() };
    let joined = CommandLog::join(&env, &storage, ID, &peers, &group, S::default(), settings());
    Ok(Node { disk, log: within(joined).await?, storage })
}

async fn start(network: &MemoryNetwork, node: NodeId, disk: FaultyDisk) -> Node {
    try_start(network, node, disk).await.unwrap()
}

/// Starts a sole voter, and proposes commands until the first ones are purged. Returns the node and the sum of all
/// commands.
async fn start_purged(network: &MemoryNetwork) -> (Node, i64) {
    let node = start(network, FIRST, FaultyDisk::new(1)).await;
    let is_first = |path: &PathBuf| path.ends_with("00000000000000000000-0000000001.log");
    let mut sum = 0;
    let purged = async {
        while sum < 40 * LONG || node.segments().iter().any(is_first) {
            sum += LONG;
            assert_eq!(node.add(LONG).await, Some(sum));
        }
    };
    within(purged).await;
    (node, sum)
}

#[tokio::test(start_paused = true)]
async fn a_restart_continues_from_the_snapshot() {
    let network = network();
    let (node, sum) = start_purged(&network).await;
    let is_purged = || (node.segments().len() < 5).then_some(());
    until("most of at least 320 KiB of commands are purged", is_purged).await;
    let disk = node.crash(CrashMode::SyncedOnly).await;
    let node = start(&network, FIRST, disk).await;
    assert!(node.log.state().0 > 0, "the initial state is that of the snapshot");
    within(node.log.barrier_with_retries()).await.unwrap();
    assert_eq!(node.log.state().0, sum);
    assert_eq!(node.add(2).await, Some(sum + 2));
}

#[tokio::test(start_paused = true)]
async fn a_new_member_installs_the_snapshot_and_later_commands() {
    let network = network();
    let (node, sum) = start_purged(&network).await;
    let learner = NodeId::new(2);
    let new = start(&network, learner, FaultyDisk::new(2)).await;
    within(node.log.partition().add_learner(learner)).await.unwrap();
    within(new.log.barrier_with_retries()).await.unwrap();
    assert_eq!(new.log.state().0, sum);
    assert_eq!(new.add(4).await, Some(sum + 4), "the new member can propose");
    let disk = new.crash(CrashMode::SyncedOnly).await;
    let new = start(&network, learner, disk).await;
    within(new.log.barrier_with_retries()).await.unwrap();
    assert_eq!(new.log.state().0, sum + 4);
    within(node.log.partition().change_voters(&BTreeSet::from([FIRST, learner]))).await.unwrap();
    assert_eq!(new.add(4).await, Some(sum + 8));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_without_disk_space_is_followed_by_a_later_one() {
    let node = start(&network(), FIRST, FaultyDisk::new(1)).await;
    node.disk.fail_from(OpKind::Rename, 0, ErrorKind::StorageFull);
    drop(node.disk.take_ops());
    let propose = async || {
        for _ in 0..4 {
            node.add(2).await.unwrap();
        }
    };
    propose().await;
    let has_tried = || node.disk.take_ops().iter().any(|op| op.kind == OpKind::Rename).then_some(());
    until("a snapshot has failed", has_tried).await;
    node.disk.heal();
    propose().await;
    until("a snapshot exists", || node.disk.contents(Path::new(SNAPSHOT)).ok()).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_snapshot_is_rebuilt_only_if_the_log_has_all_commands() {
    let network = network();
    let node = start(&network, FIRST, FaultyDisk::new(1)).await;
    for _ in 0..5 {
        node.add(2).await.unwrap();
    }
    until("a snapshot exists", || node.disk.contents(Path::new(SNAPSHOT)).ok()).await;
    let disk = node.crash(CrashMode::SyncedOnly).await;
    disk.flip(Path::new(SNAPSHOT), 40, 1).unwrap();
    let node = start(&network, FIRST, disk).await;
    within(node.log.barrier_with_retries()).await.unwrap();
    assert_eq!(node.log.state().0, 10);

    let (node, _) = start_purged(&network).await;
    let disk = node.crash(CrashMode::SyncedOnly).await;
    disk.flip(Path::new(SNAPSHOT), 40, 1).unwrap();
    assert!(try_start::<Sum>(&network, FIRST, disk).await.is_err());
}

/// A node copies the log from another one only if the error reports damage.
#[tokio::test(start_paused = true)]
async fn damage_that_is_found_after_opening_the_log_is_reported_as_damage() {
    let network = network();
    let node = start(&network, FIRST, FaultyDisk::new(1)).await;
    node.add(2).await.unwrap();
    within(node.log.stop()).await;
    node.storage.close().unwrap();
    let disk = node.disk.crash(CrashMode::ProcessOnly);
    // The first checkpoint, which is not needed to open the log after a clean shutdown.
    disk.flip(&node.segments()[0], 4096 + 64, 1).unwrap();
    let error = try_start::<Sum>(&network, FIRST, disk).await.map(drop).unwrap_err();
    assert!(error.is_damage(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_snapshot_is_reported_as_damage() {
    let network = network();
    let (node, _) = start_purged(&network).await;
    let disk = node.crash(CrashMode::SyncedOnly).await;
    disk.make_unreadable(Path::new(SNAPSHOT)).unwrap();
    let error = try_start::<Sum>(&network, FIRST, disk).await.map(drop).unwrap_err();
    assert!(error.is_damage(), "{error}");
}

/// The progress of the snapshots of [`SlowSum`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    Closed,
    /// A snapshot waits.
    Waiting,
    Open,
}

static GATE: (Mutex<Gate>, Condvar) = (Mutex::new(Gate::Closed), Condvar::new());

/// A sum whose snapshots wait until [`GATE`] is open.
#[derive(Clone, Debug, Default)]
struct SlowSum(Sum);

impl StateMachine for SlowSum {
    type Command = i64;
    type Response = Result<i64, String>;
    type DecodeError = ParseIntError;

    fn encode(command: &i64) -> Bytes {
        Sum::encode(command)
    }

    fn decode(bytes: &[u8]) -> Result<i64, ParseIntError> {
        Sum::decode(bytes)
    }

    fn apply(&mut self, command: i64, append_time: Timestamp) -> Result<i64, String> {
        self.0.apply(command, append_time)
    }

    fn snapshot(&self) -> Bytes {
        let mut gate = GATE.0.lock().unwrap();
        if *gate == Gate::Closed {
            *gate = Gate::Waiting;
        }
        drop(GATE.1.wait_timeout_while(gate, DEADLINE, |gate| *gate != Gate::Open).unwrap());
        self.0.snapshot()
    }

    fn restore(snapshot: &[u8]) -> Result<Self, ParseIntError> {
        Sum::restore(snapshot).map(Self)
    }
}

#[tokio::test]
async fn commands_during_a_snapshot_are_purged_after_it() {
    let node: Node<SlowSum> = try_start(&network(), FIRST, FaultyDisk::new(1)).await.unwrap();
    for _ in 0..4 {
        node.add(LONG).await.unwrap();
    }
    until("a snapshot is built", || (*GATE.0.lock().unwrap() == Gate::Waiting).then_some(())).await;
    for _ in 0..40 {
        node.add(LONG).await.unwrap();
    }
    let segments = node.segments().len();
    *GATE.0.lock().unwrap() = Gate::Open;
    GATE.1.notify_all();
    until("the commands are purged", || (node.segments().len() < segments).then_some(())).await;
}

/// openraft keeps the commands before the newest snapshot while it sends them.
#[tokio::test(start_paused = true)]
async fn a_slow_member_does_not_keep_the_leader_from_deleting_commands() {
    const COMMAND_BYTES: u64 = 100 * 1024;
    let network = network();
    let slow = NodeId::new(2);
    let permits = Arc::new(Semaphore::new(1000));
    let link = SlowLink { network: network.of(FIRST), to: slow, permits: Arc::clone(&permits) };
    let node: Node = try_start_with(&network, Arc::new(link), FIRST, FaultyDisk::new(1)).await.unwrap();
    let mut sum = 2;
    assert_eq!(node.add(2).await, Some(sum));
    let member = start(&network, slow, FaultyDisk::new(2)).await;
    within(node.log.partition().add_learner(slow)).await.unwrap();
    permits.forget_permits(usize::MAX);
    for round in 1..=50 {
        let snapshot = || node.disk.contents(Path::new(SNAPSHOT)).ok();
        let last_snapshot = snapshot();
        for _ in 0..20 {
            sum += VERY_LONG;
            assert_eq!(node.add(VERY_LONG).await, Some(sum));
        }
        until("there is a new snapshot", || (snapshot() != last_snapshot).then_some(())).await;
        // The slow member gets at most half of the commands: one request contains up to 1 MiB.
        permits.add_permits(1);
        if node.log.partition().status().size_bytes < round * 5 * COMMAND_BYTES {
            permits.add_permits(1000);
            within(member.log.barrier_with_retries()).await.unwrap();
            assert_eq!(member.log.state().0, sum);
            return;
        }
    }
    panic!("the leader has deleted none of the commands that the slow member lacks");
}

/// Proposes until the disk fails. Returns the acknowledged sum and the proposed sum.
async fn write_history(node: &Node) -> (i64, i64) {
    let mut acknowledged = 0;
    for _ in 0..30 {
        match node.add(LONG).await {
            Some(sum) => acknowledged = sum,
            None => return (acknowledged, acknowledged + LONG),
        }
    }
    (acknowledged, acknowledged)
}

#[tokio::test(start_paused = true)]
async fn no_acknowledged_command_is_lost_in_a_power_cut() {
    let whole = {
        let network = network();
        let node = start(&network, FIRST, FaultyDisk::new(1)).await;
        let before = node.disk.changes();
        write_history(&node).await;
        node.disk.changes() - before
    };
    for steps in 0..=whole + 8 {
        let mode = [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly][steps as usize % 3];
        let network = network();
        let node = start(&network, FIRST, FaultyDisk::new(steps)).await;
        node.disk.halt_after(steps);
        let (acknowledged, proposed) = write_history(&node).await;
        let disk = node.crash(mode).await;
        let node = start(&network, FIRST, disk).await;
        within(node.log.barrier_with_retries()).await.unwrap();
        let found = node.log.state().0;
        assert!(
            (acknowledged..=proposed).contains(&found),
            "after {steps} steps, {mode:?}: {acknowledged} was acknowledged, {found} found"
        );
        assert_eq!(node.add(2).await, Some(found + 2), "after {steps} steps, {mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_snapshot_installation_is_completed() {
    let network = network();
    let (leader, sum) = start_purged(&network).await;
    let mut steps = 0;
    loop {
        let mode = [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly][steps as usize % 3];
        let node = NodeId::new(steps + 2);
        let new = start(&network, node, FaultyDisk::new(steps)).await;
        new.disk.halt_after(steps);
        let adding = leader.log.partition().clone();
        let adding = tokio::spawn(async move { adding.add_learner(node).await });
        let mut applied = new.log.follow();
        let is_installed = {
            let mut changed = std::pin::pin!(applied.wait_for(|state| state.0 == sum));
            let stopped = until("the new member stops", || new.log.has_stopped().then_some(()));
            tokio::select! {
                done = &mut changed => done.is_ok(),
                () = stopped => false,
            }
        };
        let disk = new.crash(mode).await;
        let new = start(&network, node, disk).await;
        within(adding).await.unwrap().unwrap();
        within(new.log.barrier_with_retries()).await.unwrap();
        assert_eq!(new.log.state().0, sum, "after {steps} steps, {mode:?}");
        within(new.log.stop()).await;
        network.disconnect(node);
        within(leader.log.partition().remove_learner(node)).await.unwrap();
        if is_installed {
            break;
        }
        steps += 1;
    }
    assert!(steps > 5, "only {steps} steps were interrupted");
}
