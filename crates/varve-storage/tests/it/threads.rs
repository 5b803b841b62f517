//! The log with real threads and a real disk.

use crate::harness::{delete_before, entry, id, sized, time};
use futures::future::BoxFuture;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use varve_env::disk::{FaultyDisk, OpKind};
use varve_env::{Env, Spawn, ThreadSpawn, WorkerHandle};
use varve_storage::{
    AppendError, Entry, OpenError, PartitionConfig, PartitionLog, ReadError, StopReason, Storage,
    StorageConfig,
};
use varve_types::{Index, Offset, PartitionId};

const PARTITION: PartitionId = PartitionId::new(1);

fn open(dir: &Path) -> Storage {
    Storage::open(&Env::real(), dir, StorageConfig::default()).unwrap()
}

fn config() -> PartitionConfig {
    PartitionConfig { segment_bytes: 256 * 1024, tail_cache_bytes: 16 * 1024, ..PartitionConfig::default() }
}

fn append_and_wait(log: &PartitionLog, entries: Vec<Entry>) -> Result<(), AppendError> {
    let (sender, answer) = mpsc::channel();
    log.append(entries, Box::new(move |result| drop(sender.send(result))))?;
    answer.recv().unwrap()
}

#[test]
fn entries_of_many_threads_survive_a_restart() {
    const PARTITIONS: u64 = 6;
    const ENTRIES: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    thread::scope(|scope| {
        for number in 0..PARTITIONS {
            let storage = &storage;
            scope.spawn(move || {
                let log = storage.create_partition(PartitionId::new(number), config()).unwrap();
                for index in 0..ENTRIES {
                    append_and_wait(&log, vec![sized(index, 2, number as usize * 100)]).unwrap();
                    storage.tick();
                }
            });
        }
    });
    storage.close().unwrap();
    drop(storage);
    let storage = open(dir.path());
    for number in 0..PARTITIONS {
        let log = storage.open_partition(PartitionId::new(number), config()).unwrap();
        assert_eq!((log.damage(), log.next_offset()), (None, Offset::new(ENTRIES * 2)));
        let mut next = Index::new(0);
        while next < Index::new(ENTRIES) {
            for entry in log.entries(next, Index::new(u64::MAX), 10_000).unwrap() {
                assert_eq!(entry.log_id.index, next);
                next = next.next();
            }
        }
    }
}

#[test]
fn readers_never_see_a_reused_file() {
    const ENTRIES: u64 = 3000;
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let log = storage.create_partition(PARTITION, config()).unwrap();
    let done = AtomicBool::new(false);
    let reads = AtomicU64::new(0);
    thread::scope(|scope| {
        for reader in 0..3 {
            let log = &log;
            let done = &done;
            let reads = &reads;
            scope.spawn(move || {
                while !done.load(Ordering::Acquire) {
                    // From the first offset, near which segments are deleted, or close to it.
                    let from = log.tail_start() + reader * 10;
                    match log.read(from, log.next_offset(), 100_000) {
                        Ok(batches) => {
                            let first = batches.first().map(|stored| stored.batch.base_offset());
                            assert!(
                                first.is_none_or(|first| first == from),
                                "asked for {from}, got {first:?}"
                            );
                            reads.fetch_add(batches.len() as u64, Ordering::Relaxed);
                        }
                        Err(ReadError::Trimmed { tail_start }) => assert!(tail_start > from),
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
        for index in 0..ENTRIES {
            append_and_wait(&log, vec![sized(index, 1, 2000)]).unwrap();
            log.set_committed(Index::new(index));
            delete_before(&log, Offset::new(index.saturating_sub(200)));
        }
        done.store(true, Ordering::Release);
    });
    assert!(reads.load(Ordering::Relaxed) > 0);
    assert!(log.segments().len() < 10, "segments were deleted: {}", log.segments().len());
    assert_eq!(log.damage(), None);
}

#[test]
fn an_entry_is_found_by_its_time_while_it_becomes_durable() {
    const ENTRIES: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    // Entries leave the cache as soon as they are durable.
    let config = PartitionConfig { tail_cache_bytes: 0, ..config() };
    let log = storage.create_partition(PARTITION, config).unwrap();
    for index in 0..ENTRIES {
        log.append(vec![entry(index, 1)], Box::new(|result| result.unwrap())).unwrap();
        while log.durable_index() < Some(Index::new(index)) {
            assert_eq!(log.offset_at_time(time(index)).unwrap(), Some(Offset::new(index)));
        }
    }
}

#[test]
fn concurrent_appends_keep_their_order() {
    const THREADS: usize = 8;
    const ENTRIES: u64 = 400;
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let log = storage.create_partition(PARTITION, config()).unwrap();
    let (sender, answers) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            let log = &log;
            let sender = sender.clone();
            scope.spawn(move || {
                loop {
                    let index = log.last_log_id().map_or(0, |last| last.index.get() + 1);
                    if index >= ENTRIES {
                        return;
                    }
                    let sender = sender.clone();
                    let done =
                        move |result: Result<(), AppendError>| sender.send(result.map(|()| index)).unwrap();
                    // Another thread may have appended first.
                    match log.append(vec![entry(index, 1)], Box::new(done)) {
                        Ok(_) | Err(AppendError::NotContiguous { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
    });
    drop(sender);
    let answered: Vec<u64> = answers.iter().take(ENTRIES as usize).map(|result| result.unwrap()).collect();
    assert_eq!(answered, (0..ENTRIES).collect::<Vec<_>>(), "callbacks are called in the order of the log");
    assert_eq!(log.durable_index(), Some(Index::new(ENTRIES - 1)));
    let entries = log.entries(Index::new(0), Index::new(u64::MAX), usize::MAX).unwrap();
    assert_eq!(entries[7].log_id, id(1, 7));
    assert_eq!(entries[7].append_time, time(7));
}

#[test]
fn files_that_are_saved_at_the_same_time_are_complete() {
    let env = Env { disk: Arc::new(FaultyDisk::new(1)), ..Env::real() };
    let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
    let log = storage.create_partition(PARTITION, config()).unwrap();
    thread::scope(|scope| {
        for number in 0..4_u8 {
            let storage = &storage;
            let log = &log;
            scope.spawn(move || {
                for _ in 0..500 {
                    storage.set_node_file(vec![number; 10_000].into()).unwrap();
                    log.save_snapshot(vec![number; 10_000].into()).unwrap();
                    assert!(log.read_snapshot().unwrap().is_some());
                }
            });
        }
    });
}

#[test]
fn a_partition_that_is_opened_while_the_storage_is_closed_does_not_stay_open() {
    let disk = FaultyDisk::new(1);
    let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
    let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
    storage.create_partition(PARTITION, config()).unwrap();
    drop(disk.take_ops());
    let blocked = disk.block(OpKind::Read);
    thread::scope(|scope| {
        let opening = scope.spawn(|| storage.open_partition(PARTITION, config()));
        let deadline = Instant::now() + Duration::from_secs(30);
        while !disk.take_ops().iter().any(|op| op.kind == OpKind::Open) {
            assert!(Instant::now() < deadline, "the partition's files are not opened");
            thread::yield_now();
        }
        storage.close().unwrap();
        drop(blocked);
        let opened = opening.join().unwrap();
        assert!(matches!(opened, Err(OpenError::Stopped(StopReason::Closed))), "{opened:?}");
    });
}

#[test]
fn a_locked_directory_is_named_in_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let refused = Storage::open(&Env::real(), dir.path(), StorageConfig::default());
    let error = refused.unwrap_err();
    assert!(matches!(&error, OpenError::Locked { dir: named } if named == dir.path()), "{error}");
    drop(storage);
    open(dir.path());
}

/// Starts one worker, and fails to start another one.
#[derive(Debug, Default)]
struct OneThread(AtomicBool);

impl Spawn for OneThread {
    fn spawn_worker(&self, name: &str, worker: BoxFuture<'static, ()>) -> io::Result<WorkerHandle> {
        if self.0.swap(true, Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        ThreadSpawn.spawn_worker(name, worker)
    }
}

#[test]
fn the_directory_is_unlocked_if_a_writer_cannot_be_started() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env { spawn: Arc::new(OneThread::default()), ..Env::real() };
    let refused = Storage::open(&env, dir.path(), StorageConfig::default());
    assert!(matches!(&refused, Err(OpenError::File(error)) if error.path == dir.path()), "{refused:?}");
    open(dir.path());
}

#[test]
fn queued_entries_are_written_when_the_last_handle_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let log = storage.create_partition(PARTITION, config()).unwrap();
    let (sender, answers) = mpsc::channel();
    for index in 0..100 {
        let sender = sender.clone();
        log.append(vec![entry(index, 1)], Box::new(move |result| drop(sender.send(result)))).unwrap();
    }
    drop((log, storage, sender));
    assert!(answers.iter().all(|result| result.is_ok()));
    let storage = open(dir.path());
    let log = storage.open_partition(PARTITION, config()).unwrap();
    assert_eq!(log.next_offset(), Offset::new(100));
}

/// Number of open files below a directory.
fn open_below(dir: &Path) -> usize {
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    open.filter_map(|entry| entry.unwrap().path().read_link().ok())
        .filter(|file| file.starts_with(dir))
        .count()
}

#[test]
fn the_number_of_open_files_is_limited() {
    const PARTITIONS: u64 = 100;
    // The lock, the votes, and a few files that are open for a moment.
    const OTHERS: usize = 8;
    let dir = tempfile::tempdir().unwrap();
    let config = || StorageConfig { read_files_max: 4, write_files_max: 16, ..StorageConfig::default() };
    let most = config().read_files_max + config().write_files_max + OTHERS;
    let storage = Storage::open(&Env::real(), dir.path(), config()).unwrap();
    let partitions = || (0..PARTITIONS).map(PartitionId::new);
    let logs: Vec<_> = partitions()
        .map(|partition| storage.create_partition(partition, PartitionConfig::default()).unwrap())
        .collect();
    for index in 0..3 {
        let (sender, answers) = mpsc::channel();
        for log in &logs {
            let sender = sender.clone();
            log.append(vec![entry(index, 1)], Box::new(move |result| drop(sender.send(result)))).unwrap();
        }
        drop(sender);
        assert_eq!(answers.iter().filter(Result::is_ok).count(), logs.len());
    }
    // The last files are closed after their appends were acknowledged.
    let deadline = Instant::now() + Duration::from_secs(30);
    while open_below(dir.path()) > most {
        assert!(Instant::now() < deadline, "{} files are open", open_below(dir.path()));
        thread::yield_now();
    }
    // After a crash, the end of each log must be read.
    drop((logs, storage));
    let storage = Storage::open(&Env::real(), dir.path(), config()).unwrap();
    let logs: Vec<_> = partitions()
        .map(|partition| storage.open_partition(partition, PartitionConfig::default()).unwrap())
        .collect();
    assert!(open_below(dir.path()) <= most, "{} files are open", open_below(dir.path()));
    assert!(logs.iter().all(|log| log.next_offset() == Offset::new(3)));
}
