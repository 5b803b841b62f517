//! The storage of one node, on an in-memory disk.

use crate::cluster::until;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use varve_env::disk::{CrashMode, FaultyDisk, OpKind};
use varve_env::{Blocking, Env, ManualClock, SeededEntropy, TaskSpawn};
use varve_replica::{
    Acks, MemoryNetwork, OpenReplicaError, Partition, PartitionSettings, Peers, Produce, ProduceError,
    Produced, RaftSettings, RaftTiming, ReadError,
};
use varve_storage::{BoundedRead, Storage, StorageConfig, StoredBatch};
use varve_types::{
    Batch, BatchBuilder, Compression, Limits, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId,
    Sequence, Timestamp,
};

/// Timeout of every wait in these tests.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) const NODE: NodeId = NodeId::new(1);
pub(crate) const PARTITION: PartitionId = PartitionId::new(1);

/// An environment whose work runs on the test's own thread. Paused time does not wait for other threads.
pub(crate) fn env_without_threads(disk: &FaultyDisk) -> Env {
    Env {
        disk: Arc::new(disk.clone()),
        spawn: Arc::new(TaskSpawn),
        blocking: Blocking::Inline,
        ..Env::real()
    }
}

/// A data directory with its environment.
pub(crate) struct Fixture {
    pub(crate) disk: FaultyDisk,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) env: Env,
    pub(crate) storage: Storage,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::on(FaultyDisk::new(1), Arc::new(ManualClock::new(1_000_000)))
    }

    /// A node whose writers are tasks on the test's own thread, so that they only run when the test awaits.
    pub(crate) fn single_threaded() -> Self {
        let disk = FaultyDisk::new(1);
        Self::with(env_without_threads(&disk), disk, Arc::new(ManualClock::new(1_000_000)))
    }

    pub(crate) fn on(disk: FaultyDisk, clock: Arc<ManualClock>) -> Self {
        Self::with(Env::real(), disk, clock)
    }

    fn with(env: Env, disk: FaultyDisk, clock: Arc<ManualClock>) -> Self {
        let env = Env { disk: Arc::new(disk.clone()), clock: Arc::clone(&clock) as _, ..env };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        Self { disk, clock, env, storage }
    }

    /// The node after a power cut.
    pub(crate) fn crash(self) -> Self {
        let disk = self.disk.crash(CrashMode::SyncedOnly);
        Self::on(disk, self.clock)
    }

    pub(crate) async fn partition(&self) -> Partition {
        self.partition_with(PartitionSettings::default()).await
    }

    /// The partition with this node as its only member, after its initial sync.
    pub(crate) async fn partition_with(&self, settings: PartitionSettings) -> Partition {
        let partition = self.join(settings).await.unwrap();
        within(partition.wait_initial_sync()).await.unwrap();
        partition
    }

    pub(crate) async fn join(&self, settings: PartitionSettings) -> Result<Partition, OpenReplicaError> {
        let (peers, group) = self.sole_member();
        within(Partition::join(&self.env, &self.storage, PARTITION, &peers, settings, &group)).await
    }

    /// Fails the next sync of the partition's log. First waits until the result of the election is saved: that happens
    /// in the background, and its sync would fail instead.
    pub(crate) async fn fail_next_sync(&self) {
        until("the vote is saved", || self.storage.votes().get(PARTITION).filter(|vote| vote.committed))
            .await;
        self.disk.fail_nth(OpKind::Sync, 0, ErrorKind::Other);
    }

    /// The settings of a group without other members.
    pub(crate) fn sole_member(&self) -> (Peers, RaftSettings) {
        let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(3)));
        let peers = Peers::new(NODE, network.of(NODE), Arc::clone(&self.env.clock));
        network.connect(&peers);
        let timing = RaftTiming { heartbeat_ms: 50, election_ms: 300 };
        (peers, RaftSettings { timing, voters: BTreeSet::from([NODE]), ..RaftSettings::default() })
    }
}

/// A batch of values.
pub(crate) fn batch(values: &[&str]) -> Batch {
    fill(BatchBuilder::new(Compression::None), values)
}

/// A batch of an idempotent producer.
pub(crate) fn numbered(id: i64, epoch: i16, sequence: i32, values: &[&str]) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(ProducerId::new(id), ProducerEpoch::new(epoch), Sequence::new(sequence));
    fill(builder, values)
}

fn fill(mut builder: BatchBuilder, values: &[&str]) -> Batch {
    for value in values {
        builder.push(Timestamp::new(5), None, Some(value.as_bytes()), &[]).unwrap();
    }
    builder.build().unwrap()
}

pub(crate) fn produce(batch: Batch) -> Produce {
    Produce {
        batch,
        expected_offset: None,
        acks: Acks::Quorum,
        accept_unknown_producer: false,
        transaction: None,
        trace: None,
    }
}

pub(crate) async fn append(partition: &Partition, batch: Batch) -> Result<Produced, ProduceError> {
    within(partition.produce(produce(batch))).await
}

/// All committed values from an offset on.
pub(crate) async fn values(partition: &Partition, from: u64) -> Vec<String> {
    let mut found = Vec::new();
    let mut next = Offset::new(from);
    loop {
        let read = within(partition.read(next, None, 1 << 20)).await.unwrap();
        let Some(last) = read.batches.last() else { return found };
        let end = last.batch.base_offset() + u64::from(last.batch.record_count());
        for stored in &read.batches {
            let records = stored.batch.records(&Limits::default()).unwrap();
            for record in records.iter().map(Result::unwrap).filter(|record| record.offset >= next) {
                found.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
            }
        }
        next = end;
    }
}

/// Awaits a future with a timeout.
pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("the future completes before the deadline")
}

/// The result of [`ReadAnySize::read`].
#[derive(Debug)]
pub(crate) struct ReadBatches {
    pub(crate) batches: Vec<StoredBatch>,
}

pub(crate) trait ReadAnySize {
    /// Like [`Partition::read_within`], but also reads a first batch of more than `max_bytes`, and waits for stores.
    async fn read(
        &self,
        from: Offset,
        until: Option<Offset>,
        max_bytes: usize,
    ) -> Result<ReadBatches, ReadError>;
}

impl ReadAnySize for Partition {
    async fn read(
        &self,
        from: Offset,
        until: Option<Offset>,
        mut max_bytes: usize,
    ) -> Result<ReadBatches, ReadError> {
        loop {
            match self.load_and_repeat(|| self.read_within(from, until, max_bytes)).await? {
                BoundedRead::Batches(batches) => return Ok(ReadBatches { batches }),
                BoundedRead::TooLarge { bytes, .. } => max_bytes = bytes,
            }
        }
    }
}
