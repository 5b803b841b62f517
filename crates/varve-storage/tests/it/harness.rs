//! A storage on an in-memory disk, whose writers run only when the test says so.

use bytes::Bytes;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;
use varve_archive::{FileEntry, FileWriter, ManifestChange};
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::{Blocking, Env, SeededEntropy, TaskSpawn};
use varve_storage::{
    AppendError, Entry, LogId, OpenError, PartitionConfig, PartitionLog, Storage, StorageConfig,
    TruncateError, Vote,
};
use varve_types::{Batch, BatchBuilder, Compression, Index, NodeId, Offset, PartitionId, Term, Timestamp};

/// The data directory of the tests.
pub(crate) const DIR: &str = "data";
/// The partition of the tests.
pub(crate) const PARTITION: PartitionId = PartitionId::new(1);

/// The result that a callback received; empty until it is called.
pub(crate) type Ack<E> = Arc<Mutex<Option<Result<(), E>>>>;

/// A callback of the storage.
pub(crate) type Callback<E> = Box<dyn FnOnce(Result<(), E>) + Send>;

/// Creates a callback that stores its result.
pub(crate) fn callback<E: Send + 'static>() -> (Callback<E>, Ack<E>) {
    let ack: Ack<E> = Arc::default();
    let answer = Arc::clone(&ack);
    (Box::new(move |result| *answer.lock().unwrap() = Some(result)), ack)
}

/// A disk, a runtime for the writers, and the environment of the storage.
pub(crate) struct World {
    pub(crate) disk: FaultyDisk,
    runtime: Runtime,
    seed: u64,
    pub(crate) config: PartitionConfig,
    pub(crate) storage_config: StorageConfig,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let config = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
        let storage_config =
            StorageConfig { writers: 1, pool_bytes_max: 256 * 1024, ..StorageConfig::default() };
        Self { disk: FaultyDisk::new(seed), runtime, seed, config, storage_config }
    }

    /// A copy with the same files.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::new(self.seed);
        let config = self.config.clone();
        let storage_config = self.storage_config.clone();
        Self { disk: self.disk.fork(self.seed), config, storage_config, ..copy }
    }

    pub(crate) fn env(&self) -> Env {
        Env {
            disk: Arc::new(self.disk.clone()),
            spawn: Arc::new(TaskSpawn),
            entropy: Arc::new(SeededEntropy::new(self.seed)),
            blocking: Blocking::Inline,
            ..Env::real()
        }
    }

    pub(crate) fn try_open(&self) -> Result<Storage, OpenError> {
        self.open_at(Path::new(DIR))
    }

    pub(crate) fn open_at(&self, dir: &Path) -> Result<Storage, OpenError> {
        let _context = self.runtime.enter();
        Storage::open(&self.env(), dir, self.storage_config.clone())
    }

    pub(crate) fn open(&self) -> Storage {
        self.try_open().unwrap()
    }

    /// Opens the storage and the partition, which is created if it does not exist.
    pub(crate) fn open_log(&self) -> (Storage, PartitionLog) {
        let storage = self.open();
        let log = match storage.open_partition(PARTITION, self.config.clone()) {
            Err(OpenError::NoSuchPartition { .. }) => {
                storage.create_partition(PARTITION, self.config.clone()).unwrap()
            }
            result => result.unwrap(),
        };
        (storage, log)
    }

    /// Runs the writers until their queues are empty.
    pub(crate) fn run(&self) {
        self.runtime.block_on(async {
            for _ in 0..64 {
                tokio::task::yield_now().await;
            }
        });
    }

    /// Closes the storage cleanly.
    pub(crate) fn close(&self, storage: Storage, log: PartitionLog) {
        storage.close().unwrap();
        drop((storage, log));
        self.run();
    }

    /// Simulates a crash, and continues with the disk that it leaves.
    pub(crate) fn crash(&mut self, mode: CrashMode, storage: Option<Storage>, log: Option<PartitionLog>) {
        self.disk = self.disk.crash(mode);
        drop((storage, log));
        self.run();
    }

    /// Sets the seed of the random numbers for the next start.
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.seed = seed;
    }

    /// Size of all files.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.disk.files().iter().map(|file| self.disk.contents(file).unwrap().len() as u64).sum()
    }

    /// The partition's files with this name suffix.
    pub(crate) fn files(&self, ending: &str) -> Vec<PathBuf> {
        let dir = Path::new(DIR).join("partitions");
        let ours = |path: &PathBuf| path.starts_with(&dir) && path.to_string_lossy().ends_with(ending);
        self.disk.files().into_iter().filter(ours).collect()
    }
}

/// Appends entries and runs the writer. The append must succeed.
pub(crate) fn append(world: &World, log: &PartitionLog, entries: Vec<Entry>) {
    let ack = submit(log, entries).unwrap();
    world.run();
    assert!(matches!(take(&ack), Some(Ok(()))), "an append was not acknowledged");
}

/// Appends entries without running the writer.
pub(crate) fn submit(log: &PartitionLog, entries: Vec<Entry>) -> Result<Ack<AppendError>, AppendError> {
    let (done, ack) = callback();
    log.append(entries, done)?;
    Ok(ack)
}

/// The result that a callback received, if it was called.
pub(crate) fn take<E>(ack: &Ack<E>) -> Option<Result<(), E>> {
    ack.lock().unwrap().take()
}

/// Makes a change of the log and returns its result.
pub(crate) fn change(world: &World, make: impl FnOnce(Callback<TruncateError>)) -> Result<(), TruncateError> {
    let (done, ack) = callback();
    make(done);
    world.run();
    take(&ack).expect("the callback of a change is called")
}

pub(crate) fn truncate(
    world: &World,
    log: &PartitionLog,
    last_kept: Option<u64>,
) -> Result<(), TruncateError> {
    change(world, |done| log.truncate_after(last_kept.map(Index::new), done))
}

pub(crate) fn roll(world: &World, log: &PartitionLog) {
    log.roll();
    world.run();
}

/// Makes records before an offset unreadable, and deletes segments that only contain earlier, committed entries.
pub(crate) fn delete_before(log: &PartitionLog, offset: Offset) {
    log.set_tail_start(offset);
    if let Some(last) = log.last_log_id() {
        log.purge(last.index);
    }
}

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term::new(term), Index::new(index))
}

/// A batch of records whose values contain the index of their entry.
pub(crate) fn batch(index: u64, records: u32, value_bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in 0..records {
        let mut value = format!("entry {index} record {record} ").into_bytes();
        value.resize(value.len().max(value_bytes), b'.');
        builder.push(Timestamp::new(index as i64), None, Some(&value), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// An entry with a batch. Its append time is ten times its index.
pub(crate) fn entry(index: u64, records: u32) -> Entry {
    sized(index, records, 0)
}

pub(crate) fn sized(index: u64, records: u32, value_bytes: usize) -> Entry {
    Entry::batch(id(1, index), time(index), batch(index, records, value_bytes))
}

pub(crate) fn blank(index: u64) -> Entry {
    Entry::blank(id(1, index), time(index))
}

pub(crate) fn command(term: u64, index: u64, body: &[u8]) -> Entry {
    Entry::command(id(term, index), time(index), Bytes::copy_from_slice(body))
}

pub(crate) fn time(index: u64) -> Timestamp {
    Timestamp::new(index as i64 * 10)
}

/// All entries of a log, read in small pieces.
pub(crate) fn all_entries(log: &PartitionLog) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut next = log.first_index();
    loop {
        let some = log.entries(next, Index::new(u64::MAX), 4096).unwrap();
        let Some(last) = some.last() else { return entries };
        next = last.log_id.index.next();
        entries.extend(some);
    }
}

/// Base offsets and record counts of all batches, read in small pieces by offset.
pub(crate) fn all_batches(log: &PartitionLog) -> Vec<(u64, u32)> {
    let mut batches = Vec::new();
    let mut next = log.tail_start();
    loop {
        let some = log.read(next, Offset::MAX, 4096).unwrap();
        let Some(last) = some.last() else { return batches };
        next = last.batch.last_offset().next();
        batches.extend(
            some.iter().map(|stored| (stored.batch.base_offset().get(), stored.batch.record_count())),
        );
    }
}

/// An archive file for a range of the log and its newest manifest, with the batches at the offsets in `kept`.
pub(crate) fn build_file(log: &PartitionLog, range: Range<u64>, kept: &[u64]) -> (FileEntry, Vec<u8>) {
    let mut writer = FileWriter::new(PARTITION, log.end_state().manifest.version(), Offset::new(range.start));
    let mut bytes = Vec::new();
    for offset in kept {
        let stored = log.read(Offset::new(*offset), Offset::MAX, 1).unwrap().remove(0);
        writer.push(&stored, None, &mut bytes).unwrap();
    }
    (writer.finish(Offset::new(range.end), &mut bytes).unwrap(), bytes)
}

/// The change that lists a file, under the membership in this entry.
pub(crate) fn change_to(file: &FileEntry, membership: u64) -> ManifestChange {
    let FileEntry { version, start, end, .. } = *file;
    let membership = Index::new(membership);
    ManifestChange { version, membership, start, end, clean_end: end, file: Some(*file) }
}

pub(crate) fn vote(term: u64, node: u64) -> Vote {
    Vote { term: Term::new(term), voted_for: Some(NodeId::new(node)), committed: false }
}

/// Saves a vote for node 1 and runs the writer. Returns whether the vote was saved.
pub(crate) fn save_vote(world: &World, storage: &Storage, term: u64) -> bool {
    let (done, ack) = callback();
    storage.votes().save(PARTITION, vote(term, 1), done);
    world.run();
    matches!(take(&ack), Some(Ok(())))
}
