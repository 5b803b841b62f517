//! The archive files of a partition, and its manifest in the log.

use crate::harness::*;
use std::io::ErrorKind;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use varve_archive::{FileEntry, Manifest};
use varve_env::disk::{CrashMode, Disk, OpKind};
use varve_storage::{
    AppendError, Archive, ArchiveError, ArchivePart, BoundedRead, Entry, EntryKind, PartitionLog,
    ReadOnlyStorage, Severity, Storage, verify,
};
use varve_types::{Index, Limits, Offset, Timestamp};

const CRASH_MODES: [CrashMode; 3] = [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly];

/// A log with a membership, and one batch for each of the offsets 0 to 9 in a completed segment. The batch at offset
/// `n` is entry `n + 1`.
fn filled(world: &World) -> (Storage, PartitionLog) {
    let (storage, log) = world.open_log();
    append(world, &log, vec![Entry::membership(id(1, 0), time(0), "1, 2, 3".into())]);
    append(world, &log, (1..=10).map(|index| sized(index, 1, 100)).collect());
    roll(world, &log);
    (storage, log)
}

fn store(archive: &Archive, (file, bytes): &(FileEntry, Vec<u8>)) -> Result<(), ArchiveError> {
    let mut new_file = archive.new_file()?;
    bytes.chunks(500).try_for_each(|chunk| new_file.write(chunk))?;
    new_file.finish(file)
}

/// Appends the change that lists a file.
fn list(world: &World, log: &PartitionLog, file: &FileEntry) {
    let index = log.end_state().next_index().get();
    append(world, log, vec![Entry::archive(id(1, index), time(index), &change_to(file, 0))]);
}

/// Builds, stores and lists a file with the batches at the offsets in `kept`.
fn compact(world: &World, log: &PartitionLog, range: Range<u64>, kept: &[u64]) -> FileEntry {
    let built = build_file(log, range, kept);
    store(&log.archive(), &built).unwrap();
    list(world, log, &built.0);
    built.0
}

fn delete_tail(world: &World, log: &PartitionLog) {
    log.set_committed(Index::new(10));
    delete_before(log, Offset::new(10));
    world.run();
    assert_eq!(log.first_index(), Index::new(11));
}

fn offsets(archive: &Archive, manifest: &Manifest, from: u64) -> Result<Vec<u64>, ArchiveError> {
    let mut offsets: Vec<u64> = Vec::new();
    loop {
        let next = Offset::new(offsets.last().map_or(from, |last| last + 1));
        let BoundedRead::Batches(batches) = archive.read(manifest, next, Offset::MAX, 400)? else {
            panic!("too large")
        };
        if batches.is_empty() {
            return Ok(offsets);
        }
        offsets.extend(batches.iter().map(|stored| stored.batch.base_offset().get()));
    }
}

/// Flips a bit of the record at this offset in the first archive file.
fn damage_record(world: &World, offset: u64) {
    let path = world.files(".archive").remove(0);
    let value = format!("entry {} record", offset + 1);
    let content = world.disk.contents(&path).unwrap();
    let position = content.windows(value.len()).position(|bytes| bytes == value.as_bytes()).unwrap();
    world.disk.flip(&path, position as u64, 1).unwrap();
}

/// The offsets of the archive's batches, its missing offsets, and the offset at which the tail continues.
fn read_offline(world: &World) -> (Vec<u64>, Vec<u64>, u64) {
    let storage = ReadOnlyStorage::open(&world.disk, Path::new(DIR)).unwrap();
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let mut visit = |part| {
        match part {
            ArchivePart::Batch(_, wanted) => found.extend(wanted.start.get()..wanted.end.get()),
            ArchivePart::Missing(range) => missing.extend(range.start.get()..range.end.get()),
        }
        ControlFlow::Continue(())
    };
    let tail = storage.read_archive(PARTITION, &mut visit, &mut |_| {}).unwrap();
    (found, missing, tail.continue_value().unwrap().get())
}

fn severities(world: &World) -> Vec<Severity> {
    let mut severities = Vec::new();
    verify(&world.env().disk, Path::new(DIR), &mut |finding| severities.push(finding.severity)).unwrap();
    severities
}

#[test]
fn the_manifest_follows_restarts_and_truncations() {
    let mut world = World::new(1);
    let (storage, log) = filled(&world);
    let first = compact(&world, &log, 0..4, &[1, 3]);
    roll(&world, &log);
    let second = compact(&world, &log, 4..10, &[9]);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(log.end_state().manifest.files(), [first, second]);
    assert_eq!(log.archive().size_bytes(), first.size_bytes + second.size_bytes);
    truncate(&world, &log, Some(11)).unwrap();
    assert_eq!(log.end_state().manifest.files(), [first]);
    assert!(log.archive().has_unlisted(1) && !log.archive().has_unlisted(2));
}

#[test]
fn malformed_changes_and_compacted_batches_are_not_appended() {
    let world = World::new(1);
    let (_storage, log) = world.open_log();
    let no_change = Entry { kind: EntryKind::Archive, ..command(1, 0, b"no change") };
    let compacted = batch(0, 3, 0).retain(&Limits::default(), |record| record.offset.get() != 1);
    for entry in [no_change, Entry::batch(id(1, 0), time(0), compacted.unwrap().unwrap())] {
        assert!(matches!(submit(&log, vec![entry]), Err(AppendError::Malformed { .. })));
    }
}

#[test]
fn reads_and_searches_continue_in_the_next_file() {
    let world = World::new(1);
    let (_storage, log) = filled(&world);
    compact(&world, &log, 0..4, &[0, 1]);
    compact(&world, &log, 4..10, &[6, 7, 8]);
    let archive = log.archive();
    let manifest = log.end_state().manifest;
    assert_eq!(offsets(&archive, &manifest, 1).unwrap(), [1, 6, 7, 8]);
    assert_eq!(archive.offset_at_time(&manifest, Offset::new(2), time(1)).unwrap(), Some(Offset::new(6)));
    assert_eq!(archive.offset_at_time(&manifest, Offset::new(0), time(10)).unwrap(), None);
    let found = archive.offset_at_create_time(&manifest, Offset::new(0), Timestamp::new(8)).unwrap();
    assert_eq!(found.unwrap().offset, Offset::new(7));
    assert_eq!(archive.max_create_time(&manifest, Offset::new(0)).unwrap().unwrap().offset, Offset::new(8));
    assert_eq!(archive.max_create_time(&manifest, Offset::new(9)).unwrap(), None);
}

#[test]
fn a_file_that_counts_as_present_survives_every_power_cut() {
    let base = World::new(1);
    let (storage, log) = filled(&base);
    let built = build_file(&log, 0..10, &[2, 5, 9]);
    list(&base, &log, &built.0);
    base.close(storage, log);
    for mode in CRASH_MODES {
        for steps in 0.. {
            let mut world = base.copy();
            let (storage, log) = world.open_log();
            world.disk.halt_after(steps);
            let is_stored = store(&log.archive(), &built).is_ok();
            world.crash(mode, Some(storage), Some(log));
            let (storage, log) = world.open_log();
            let is_present = log.archive().has(&built.0);
            assert!((is_present || !is_stored) && world.files(".tmp").is_empty(), "{mode:?}, {steps} steps");
            // After the kill of a process, the start has made durable what it has found.
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
            let (_storage, log) = world.open_log();
            let read = offsets(&log.archive(), &log.end_state().manifest, 0).ok();
            assert_eq!(read, is_present.then(|| vec![2, 5, 9]), "{mode:?}, {steps} steps");
            if is_stored {
                break;
            }
        }
    }
}

#[test]
fn wrong_bytes_and_failed_writes_never_become_a_file() {
    let world = World::new(1);
    let (_storage, log) = filled(&world);
    let archive = log.archive();
    let (file, bytes) = build_file(&log, 0..10, &[9]);
    for wrong in [bytes[1..].to_vec(), vec![0; bytes.len()]] {
        assert!(matches!(store(&archive, &(file, wrong)), Err(ArchiveError::Damaged(_))));
    }
    let mut new_file = archive.new_file().unwrap();
    world.disk.fail_nth(OpKind::Write, 0, ErrorKind::StorageFull);
    assert!(matches!(new_file.write(&bytes), Err(ArchiveError::DiskFull)));
    assert!(new_file.finish(&file).is_err());
    assert!(!archive.has(&file) && world.files(".archive").is_empty() && world.files(".tmp").is_empty());
    assert_eq!(log.stopped(), None);
}

#[test]
fn a_damaged_file_is_replaced_and_does_not_damage_the_log() {
    let world = World::new(1);
    let (_storage, log) = filled(&world);
    let archive = log.archive();
    let built = build_file(&log, 0..10, &[2, 5, 9]);
    list(&world, &log, &built.0);
    let manifest = log.end_state().manifest;
    assert!(matches!(offsets(&archive, &manifest, 0), Err(ArchiveError::Missing { .. })));
    store(&archive, &built).unwrap();
    damage_record(&world, 5);
    assert!(matches!(offsets(&archive, &manifest, 0), Err(ArchiveError::Damaged(_))));
    assert_eq!((archive.has(&built.0), log.damage()), (false, None));
    store(&archive, &built).unwrap();
    assert_eq!(offsets(&archive, &manifest, 0).unwrap(), [2, 5, 9]);
    assert_eq!((archive.has(&built.0), archive.size_bytes()), (true, built.0.size_bytes));
    assert_eq!(archive.read_bytes(&built.0, 7, usize::MAX).unwrap(), built.1[7..]);
}

#[test]
fn a_replaced_file_stays_until_its_successor_is_here() {
    let world = World::new(1);
    let (_storage, log) = filled(&world);
    let archive = log.archive();
    let old = compact(&world, &log, 0..4, &[1, 3]);
    let new = build_file(&log, 0..10, &[3, 9]);
    list(&world, &log, &new.0);
    let pending = build_file(&log, 0..10, &[9]);
    store(&archive, &pending).unwrap();
    let manifest = log.end_state().manifest;
    assert!(!archive.has_replaced(&manifest, Offset::new(3)));
    assert!(archive.has_replaced(&manifest, Offset::new(4)), "all its records are trimmed");
    store(&archive, &new).unwrap();
    archive.remove_replaced(&manifest, Offset::new(0)).unwrap();
    assert_eq!([old, new.0, pending.0].map(|file| archive.has(&file)), [false, true, true]);
    assert_eq!(world.files(".archive").len(), 2);
}

#[test]
fn old_handles_do_not_touch_a_partition_that_was_created_again() {
    for is_quarantined in [false, true] {
        let world = World::new(1);
        let (storage, log) = filled(&world);
        let built = build_file(&log, 0..10, &[9]);
        let old = log.archive();
        store(&old, &built).unwrap();
        let mut unfinished = old.new_file().unwrap();
        unfinished.write(&built.1).unwrap();
        if is_quarantined {
            storage.quarantine_partition(PARTITION).unwrap();
        } else {
            storage.remove_partition(PARTITION).unwrap();
        }
        assert_eq!(world.files(".archive").len(), usize::from(is_quarantined));
        let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
        let changes = world.disk.changes();
        assert!(matches!(unfinished.finish(&built.0), Err(ArchiveError::Closed)));
        assert!(matches!(old.new_file(), Err(ArchiveError::Closed)));
        assert!(matches!(old.with_file(&built.0, |_| Ok(())), Err(ArchiveError::Closed)));
        assert_eq!((world.disk.changes(), log.archive().exists()), (changes, false));
    }
}

#[test]
fn records_leave_room_for_an_archive_file() {
    let mut world = World::new(1);
    world.storage_config.reserve_bytes = 0;
    let (storage, log) = filled(&world);
    world.disk.set_free_bytes(Some(log.size_bytes() / 2));
    storage.tick();
    world.run();
    assert!(log.has_room_for_batch(100, 0) && !log.is_full());
    log.archive().create().unwrap();
    assert!(!log.has_room_for_batch(100, 0) && log.is_full());
    compact(&world, &log, 0..10, &[9]);
}

#[test]
fn a_stopped_replica_reads_its_archive_from_the_log_start_to_the_tail() {
    let world = World::new(1);
    let (storage, log) = filled(&world);
    compact(&world, &log, 0..4, &[0, 1, 3]);
    compact(&world, &log, 4..10, &[6, 9]);
    append(&world, &log, vec![Entry::trim(id(1, 13), time(13), Offset::new(1)), entry(14, 1)]);
    delete_tail(&world, &log);
    world.close(storage, log);
    assert_eq!(read_offline(&world), (vec![1, 3, 6, 9], vec![], 10));
    assert_eq!(severities(&world), []);

    let copy = world.copy();
    copy.disk.remove_file(&copy.files(".archive")[0]).unwrap();
    assert_eq!(read_offline(&copy), (vec![6, 9], vec![1, 2, 3], 10));
    assert_eq!(severities(&copy), [Severity::Damage]);

    damage_record(&world, 3);
    assert_eq!(read_offline(&world), (vec![1, 6, 9], vec![2, 3], 10));
    assert_eq!(severities(&world), [Severity::Damage]);
}

#[test]
fn a_stopped_replica_reads_the_batches_after_damage() {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![Entry::membership(id(1, 0), time(0), "1, 2, 3".into())]);
    // Each batch fills a block of the file.
    append(&world, &log, (1..=10).map(|index| sized(index, 1, 70_000)).collect());
    roll(&world, &log);
    compact(&world, &log, 0..10, &[0, 6, 7, 9]);
    delete_tail(&world, &log);
    world.close(storage, log);
    damage_record(&world, 6);
    assert_eq!(read_offline(&world), (vec![0, 7, 9], (1..7).collect(), 10));
}

#[test]
fn every_flipped_byte_of_an_archive_file_is_reported() {
    let world = World::new(1);
    let (storage, log) = filled(&world);
    let file = compact(&world, &log, 0..10, &[9]);
    world.close(storage, log);
    let path = world.files(".archive").remove(0);
    for position in 0..file.size_bytes {
        world.disk.flip(&path, position, 1).unwrap();
        assert_eq!(severities(&world), [Severity::Damage], "byte {position}");
        world.disk.flip(&path, position, 1).unwrap();
    }
}

#[test]
fn replaced_files_and_the_tail_stand_in_for_a_file_that_was_not_fetched() {
    let world = World::new(1);
    let (storage, log) = filled(&world);
    let built = build_file(&log, 0..10, &[2, 5, 9]);
    store(&log.archive(), &built).unwrap();
    list(&world, &log, &built.0);
    append(&world, &log, vec![entry(12, 1), entry(13, 1)]);
    let (unfetched, _) = build_file(&log, 0..11, &[9, 10]);
    list(&world, &log, &unfetched);
    delete_tail(&world, &log);
    world.close(storage, log);
    assert_eq!(read_offline(&world), (vec![2, 5, 9], vec![], 10));
    assert_eq!(severities(&world), [Severity::Note, Severity::Note]);
}
