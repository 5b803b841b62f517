//! The archive files of a partition, and its manifest in the log.

use crate::harness::*;
use std::io::ErrorKind;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use varve_archive::{ArchivedLog, FileEntry, Manifest, Place};
use varve_env::disk::{CrashMode, Disk, OpKind};
use varve_storage::{
    AppendError, Archive, ArchiveError, ArchivePart, Entry, EntryKind, PartitionLog, ReadError,
    ReadOnlyStorage, Severity, Storage, Transactions, verify,
};
use varve_types::{Index, Limits, Offset, PartitionId, Timestamp};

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
    for file in manifest.files() {
        loop {
            let next = Offset::new(offsets.last().map_or(from, |last| last + 1));
            let batches = archive.with_file(file, |reader| reader.read_for_compaction(next, 400))?;
            if batches.is_empty() {
                break;
            }
            offsets.extend(batches.iter().map(|(stored, _)| stored.batch.base_offset().get()));
        }
    }
    Ok(offsets)
}

/// Flips a bit of the record at this offset in the first archive file.
fn damage_record(world: &World, offset: u64) {
    let path = world.files(".archive").remove(0);
    let value = format!("entry {} record", offset + 1);
    let content = world.disk.contents(&path).unwrap();
    let position = content.windows(value.len()).position(|bytes| bytes == value.as_bytes()).unwrap();
    world.disk.flip(&path, position as u64, 1).unwrap();
}

/// The offsets of the archive's batches, the offsets that are not on the disk, and the offset at which the tail continues.
fn read_offline(world: &World) -> (Vec<u64>, Vec<u64>, u64) {
    let storage = ReadOnlyStorage::open(&world.disk, Path::new(DIR)).unwrap();
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let mut visit = |part| {
        match part {
            ArchivePart::Batch(_, wanted) => found.extend(wanted.start.get()..wanted.end.get()),
            ArchivePart::Missing(range) | ArchivePart::InStore(range, _) => {
                missing.extend(range.start.get()..range.end.get())
            }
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
    let no_import = Entry { kind: EntryKind::Import, ..no_change.clone() };
    for entry in [no_change, no_import, Entry::batch(id(1, 0), time(0), compacted.unwrap().unwrap())] {
        assert!(matches!(submit(&log, vec![entry]), Err(AppendError::Malformed { .. })));
    }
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

/// The import of the offsets 2 to 9 in one file, and this file.
fn import(index: u64, place: Place) -> (Entry, (FileEntry, Vec<u8>)) {
    let source = World::new(2);
    let (_storage, log) = filled(&source);
    let (file, bytes) = build_file(&log, 0..10, &[0, 5, 9]);
    let files = vec![FileEntry { place, ..file }];
    let archived = ArchivedLog::new(Offset::new(2), Offset::new(10), Offset::new(0), files).unwrap();
    (Entry::import(id(1, index), &archived), (file, bytes))
}

#[test]
fn the_tail_continues_after_an_import_whatever_the_power_does() {
    let entries =
        vec![blank(0), import(1, Place::Backup).0, blank(2), entry(3, 2), import(4, Place::Local).0];
    for mode in CRASH_MODES {
        for steps in 0.. {
            let mut world = World::new(steps);
            let (storage, log) = world.open_log();
            world.disk.halt_after(steps);
            let ack = submit(&log, entries.clone()).unwrap();
            world.run();
            world.crash(mode, Some(storage), Some(log));
            let (_storage, log) = world.open_log();
            let count = all_entries(&log).len();
            assert_eq!(log.tail_start().get(), if count > 1 { 10 } else { 0 }, "{mode:?}, {steps} steps");
            if !matches!(take(&ack), Some(Ok(()))) {
                continue;
            }
            let state = log.end_state();
            assert_eq!((count, state.log_start_offset.get(), state.manifest.version()), (5, 2, 1));
            assert_eq!(state.manifest.files()[0].place, Place::Backup, "the second import has no effect");
            assert_eq!(all_batches(&log), [(10, 2)]);
            assert!(matches!(log.read(Offset::new(9), Offset::MAX, 1), Err(ReadError::Trimmed { .. })));
            assert_eq!(log.offset_at_time(Timestamp::new(0)).unwrap(), Some(Offset::new(10)));
            let created = log
                .offset_at_create_time(
                    Timestamp::new(0),
                    Offset::new(0)..Offset::MAX,
                    &Transactions::default(),
                )
                .unwrap();
            assert_eq!(created.unwrap().offset, Offset::new(10));
            assert_eq!(log.segments()[1].base_offset, Offset::new(10));
            break;
        }
    }
}

#[test]
fn a_truncation_takes_an_import_back() {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![blank(0), import(1, Place::Backup).0, blank(2), entry(3, 2)]);
    truncate(&world, &log, Some(1)).unwrap();
    assert_eq!((log.tail_start().get(), log.next_offset().get()), (10, 10));
    truncate(&world, &log, Some(0)).unwrap();
    assert_eq!(*log.end_state().manifest, Manifest::default());
    append(&world, &log, vec![entry(1, 3)]);
    assert_eq!(all_batches(&log), [(0, 3)]);
    world.close(storage, log);
    assert_eq!(all_batches(&world.open_log().1), [(0, 3)]);
}

#[test]
fn imported_records_are_damage_only_if_they_should_be_on_the_disk() {
    for (place, is_stored, expected) in [
        (Place::Backup, false, vec![]),
        (Place::Local, false, vec![Severity::Damage]),
        (Place::Local, true, vec![]),
    ] {
        let world = World::new(1);
        let (storage, log) = world.open_log();
        let (import, built) = import(1, place);
        append(&world, &log, vec![blank(0), import, entry(2, 1)]);
        if is_stored {
            store(&log.archive(), &built).unwrap();
        }
        world.close(storage, log);
        let read = if is_stored { (vec![5, 9], vec![], 10) } else { (vec![], (2..10).collect(), 10) };
        assert_eq!((read_offline(&world), severities(&world)), (read, expected));
    }
}

#[test]
fn a_file_that_has_moved_to_a_store_is_deleted() {
    let world = World::new(1);
    let (_storage, log) = filled(&world);
    let file = compact(&world, &log, 0..10, &[9]);
    let mut change = change_to(&FileEntry { place: Place::Remote { upload: 1 }, ..file }, 0);
    change.version = 1;
    append(&world, &log, vec![Entry::archive(id(1, 12), time(12), &change)]);
    log.archive().remove_replaced(&log.end_state().manifest, Offset::new(0)).unwrap();
    assert!(world.files(".archive").is_empty());
}

#[test]
fn a_file_is_copied_if_it_cannot_be_linked() {
    let world = World::new(1);
    let (storage, log) = filled(&world);
    let file = compact(&world, &log, 0..10, &[2, 5, 9]);
    let branch = storage.create_partition(PartitionId::new(2), world.config.clone()).unwrap();
    world.disk.fail_nth(OpKind::Link, 0, ErrorKind::Unsupported);
    assert!(branch.archive().link(&file).unwrap() && branch.archive().has(&file));
}

#[test]
fn a_linked_file_needs_no_space_and_outlives_its_source() {
    let mut world = World::new(1);
    let (storage, log) = filled(&world);
    let file = compact(&world, &log, 0..10, &[2, 5, 9]);
    let part = FileEntry { end: Offset::new(6), ..file };
    let branch_id = PartitionId::new(2);
    let branch = storage.create_partition(branch_id, world.config.clone()).unwrap();
    let available_bytes = |world: &World| world.disk.space(Path::new(DIR)).unwrap().available_bytes;
    let before = available_bytes(&world);
    assert!(branch.archive().link(&part).unwrap() && branch.archive().link(&part).unwrap());
    assert_eq!(available_bytes(&world), before);

    branch.archive().mark_damaged(&part, "a test");
    assert!(!branch.archive().link(&part).unwrap());
    log.archive().mark_damaged(&file, "a test");
    assert!(!branch.archive().link(&file).unwrap());

    drop(branch);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let storage = world.open();
    storage.remove_partition(PARTITION).unwrap();
    let branch = storage.open_partition(branch_id, world.config.clone()).unwrap();
    let read = branch.archive().with_file(&part, |reader| reader.read_for_compaction(part.start, usize::MAX));
    assert_eq!(read.unwrap().len(), 2);
}
