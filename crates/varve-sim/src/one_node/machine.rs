//! The simulated machine: one node with one disk, and power cuts.

use crate::{NoSyncDisk, SyncMode};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use varve_env::disk::{CrashMode, Disk, FaultyDisk};
use varve_env::{Blocking, Env, ManualClock, SeededEntropy, TaskSpawn};
use varve_replica::{MemoryNetwork, OpenReplicaError, Partition, PartitionSettings, Peers, RaftSettings};
use varve_storage::{PartitionConfig, Storage, StorageConfig};
use varve_types::{NodeId, PartitionId};

/// The only node.
const NODE: NodeId = NodeId::new(1);

/// Small, so that a run uses many segments.
const SEGMENT_BYTES: u64 = 64 * 1024;

/// Limit of simulated time until a started node knows its committed entries. Without syncs, it can lose its vote or the
/// members of its group, and then it never elects a leader.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The machine of the node: its disk and its clock, which survive power cuts.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: FaultyDisk,
    clock: Arc<ManualClock>,
    seed: u64,
    sync: SyncMode,
}

/// A node between two power cuts.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) storage: Storage,
    pub(crate) partition: Partition,
}

impl Machine {
    pub(crate) fn new(seed: u64, sync: SyncMode) -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000));
        Self { disk: FaultyDisk::new(seed), clock, seed, sync }
    }

    /// Starts the node with the content of the disk.
    pub(crate) async fn start(&self) -> Result<Node, OpenReplicaError> {
        self.clock.advance(1_000);
        let disk: Arc<dyn Disk> = match self.sync {
            SyncMode::Executed => Arc::new(self.disk.clone()),
            SyncMode::Ignored => Arc::new(NoSyncDisk(self.disk.clone())),
        };
        let env = Env {
            disk,
            clock: Arc::clone(&self.clock) as Arc<_>,
            entropy: Arc::new(SeededEntropy::new(self.seed)),
            spawn: Arc::new(TaskSpawn),
            blocking: Blocking::Inline,
            ..Env::real()
        };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default())?;
        let log = PartitionConfig { segment_bytes: SEGMENT_BYTES, ..PartitionConfig::default() };
        let settings = PartitionSettings { log, ..PartitionSettings::default() };
        let network = MemoryNetwork::new(Arc::clone(&env.entropy));
        let peers = Peers::new(NODE, network.of(NODE), Arc::clone(&env.clock));
        network.connect(&peers);
        let group = RaftSettings { voters: BTreeSet::from([NODE]), ..RaftSettings::default() };
        let partition =
            Partition::join(&env, &storage, PartitionId::new(1), &peers, settings, &group).await?;
        // Fails if the power was cut before the node knew its committed entries.
        drop(timeout(RECOVERY_TIMEOUT, partition.recovered()).await);
        Ok(Node { storage, partition })
    }

    pub(crate) fn cut_power(&mut self, mode: CrashMode) {
        self.disk = self.disk.crash(mode);
    }
}
