//! Damaged and missing files.

use crate::harness::*;
use std::path::{Path, PathBuf};
use varve_env::disk::{CrashMode, Disk, OpKind, OpenMode};
use varve_storage::{Damage, Entry, OpenError, ReadError};
use varve_types::{Index, Offset};

#[test]
fn a_log_cut_at_any_byte_keeps_the_entries_before_it() {
    let mut world = World::new(5);
    let (storage, log) = world.open_log();
    for index in 0..6 {
        append(&world, &log, vec![sized(index, 1, 100)]);
    }
    let entries = all_entries(&log);
    let end = log.size_bytes();
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let path = world.files(".log").remove(0);
    for cut in first_position(&world, &path)..=end {
        let copy = world.copy();
        copy.disk.open(&path, OpenMode::Write).unwrap().set_len(cut).unwrap();
        let (storage, log) = copy.open_log();
        // A cut tail is no damage, since no later frame confirms the entries as durable.
        assert_eq!(log.damage(), None, "cut at {cut}");
        let left = all_entries(&log);
        assert_eq!(left, entries[..left.len()], "cut at {cut}");
        copy.close(storage, log);
    }
}

/// A small data directory with all kinds of files, and its entries.
fn small_directory(world: &mut World, clean: bool) -> Vec<Entry> {
    let (storage, log) = world.open_log();
    let body = |index: u64| sized(index, 2, 30);
    for index in 0..5 {
        append(world, &log, vec![body(index)]);
    }
    roll(world, &log);
    for index in 5..10 {
        append(world, &log, vec![body(index)]);
    }
    storage.set_node_file("me".into()).unwrap();
    log.save_snapshot("snapshot".into()).unwrap();
    storage.votes().save(PARTITION, vote(3, 2), Box::new(|result| result.unwrap()));
    world.run();
    // An idle log has a marker that confirms all entries.
    storage.tick();
    storage.tick();
    world.run();
    let entries = all_entries(&log);
    if clean {
        world.close(storage, log);
    } else {
        world.crash(CrashMode::ProcessOnly, Some(storage), Some(log));
    }
    entries
}

#[test]
fn every_flipped_byte_is_detected_or_harmless() {
    for clean in [false, true] {
        let mut world = World::new(6);
        let entries = small_directory(&mut world, clean);
        for path in world.disk.files() {
            let content = world.disk.contents(&path).unwrap();
            // If the rest of the file is zeros, all positions are equivalent.
            let used =
                content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 65).min(content.len());
            for position in 0..used {
                // The header block is mostly padding, and one checksum covers all of it.
                if (200..4000).contains(&position) && position % 97 != 0 {
                    continue;
                }
                let copy = world.copy();
                copy.disk.flip(&path, position as u64, 1 << (position % 8)).unwrap();
                check_flipped(&copy, &entries, &path, position);
            }
        }
    }
}

fn check_flipped(world: &World, entries: &[Entry], path: &Path, position: usize) {
    let what = format!("{} flipped at {position}", path.display());
    let storage = match world.try_open() {
        Ok(storage) => storage,
        // Votes and identity are necessary for a start.
        Err(error) => return assert!(matches!(error, OpenError::DamagedFile { .. }), "{what}: {error}"),
    };
    assert_eq!(storage.votes().get(PARTITION), Some(vote(3, 2)), "{what}");
    assert_eq!(storage.node_file().unwrap(), "me", "{what}");
    let log = match storage.open_partition(PARTITION, world.config.clone()) {
        Ok(log) => log,
        Err(error) => return assert!(matches!(error, OpenError::Damaged(_)), "{what}: {error}"),
    };
    let mut found = false;
    for expected in entries {
        let index = expected.log_id.index;
        match log.entries(index, index.next(), 1) {
            Ok(read) => assert_eq!(read, std::slice::from_ref(expected), "{what}"),
            Err(ReadError::Damaged(damage)) => {
                found = true;
                assert!(damage.file.starts_with(path.parent().unwrap()), "{what}: {damage}");
            }
            Err(error) => panic!("{what}: {error}"),
        }
        match log.read(expected.base_offset, Offset::MAX, 1) {
            Ok(read) => {
                let bytes = read.first().map(|stored| stored.batch.as_bytes());
                assert_eq!(bytes, Some(&expected.body), "{what}");
            }
            Err(ReadError::Damaged(_)) => found = true,
            Err(error) => panic!("{what}: {error}"),
        }
    }
    match log.read_snapshot() {
        Ok(snapshot) => assert_eq!(snapshot.unwrap(), "snapshot", "{what}"),
        Err(error) => assert!(matches!(error, OpenError::DamagedFile { .. }), "{what}"),
    }
    assert!(!found || log.damage().is_some(), "{what}");
    drop((log, storage));
    world.run();
}

#[test]
fn missing_and_invalid_indexes_are_rebuilt() {
    let mut world = World::new(7);
    let (storage, log) = world.open_log();
    for index in 0..100 {
        append(&world, &log, vec![sized(index, 3, 1000)]);
    }
    let entries = all_entries(&log);
    let batches = all_batches(&log);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let indexes = world.files(".index");
    assert!(indexes.len() > 3);
    world.disk.remove_file(&indexes[0]).unwrap();
    world.disk.flip(&indexes[1], 60, 1).unwrap();
    world.disk.open(&indexes[2], OpenMode::Write).unwrap().set_len(0).unwrap();
    let (storage, log) = world.open_log();
    assert_eq!((all_entries(&log), all_batches(&log)), (entries, batches));
    assert_eq!(log.damage(), None);
    world.run();
    assert_eq!(world.files(".index"), indexes, "the missing index file is written again");
    world.close(storage, log);
}

#[test]
fn an_index_that_is_rebuilt_after_the_storage_was_dropped_keeps_no_log_in_memory() {
    let world = World::new(7);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    roll(&world, &log);
    world.close(storage, log);
    world.disk.remove_file(&world.files(".index")[0]).unwrap();
    let (storage, log) = world.open_log();
    let queued_writes = storage.queued_writes();
    drop(storage);
    world.run();
    assert_eq!(log.read(Offset::new(0), Offset::MAX, 1).unwrap().len(), 1);
    drop(log);
    assert_eq!(queued_writes(), 0);
}

#[test]
fn missing_and_empty_files_are_detected() {
    /// Chooses the file to remove.
    type Victim = fn(&World) -> PathBuf;
    let all: [(&str, Victim); 4] = [
        ("middle segment removed", |world| world.files(".log")[1].clone()),
        ("last segment removed", |world| world.files(".log").last().unwrap().clone()),
        ("votes removed", |_| Path::new(DIR).join("votes")),
        ("all segments removed", |_| PathBuf::new()),
    ];
    for (what, victim) in all {
        for empty in [false, true] {
            let mut world = World::new(8);
            let (storage, log) = world.open_log();
            for index in 0..100 {
                append(&world, &log, vec![sized(index, 3, 1000)]);
            }
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
            let victims = match victim(&world) {
                path if path.as_os_str().is_empty() => world.files(".log"),
                path => vec![path],
            };
            for path in &victims {
                match empty {
                    true => world.disk.open(path, OpenMode::Write).unwrap().set_len(0).unwrap(),
                    false => world.disk.remove_file(path).unwrap(),
                }
            }
            let logs = world.files(".log").len();
            let opened =
                world.try_open().and_then(|storage| storage.open_partition(PARTITION, world.config.clone()));
            let error = opened.expect_err(what);
            assert!(
                matches!(error, OpenError::Damaged(_) | OpenError::DamagedFile { .. }),
                "{what}: {error}"
            );
            world.run();
            assert_eq!(world.files(".log").len(), logs, "{what}: nothing was deleted");
        }
    }
}

/// The damage that prevents the log from opening. Checks that no segment is changed.
fn damage_at_start(world: &World) -> Damage {
    let contents =
        || -> Vec<_> { world.files(".log").iter().map(|path| world.disk.contents(path).unwrap()).collect() };
    let before = contents();
    let opened = world.open().open_partition(PARTITION, world.config.clone());
    world.run();
    assert!(contents() == before, "nothing is cut off");
    match opened {
        Err(OpenError::Damaged(damage)) => damage,
        other => panic!("no damage was found: {other:?}"),
    }
}

#[test]
fn damage_is_located_and_other_entries_are_read() {
    let mut world = World::new(10);
    world.config.segment_bytes = 1 << 20;
    let (storage, log) = world.open_log();
    for index in 0..20 {
        append(&world, &log, vec![sized(index, 1, 5000)]);
    }
    let entries = all_entries(&log);
    world.close(storage, log);
    let path = world.files(".log").remove(0);
    // Entry 10. All frames have the same length.
    let frame = varve_frame_len(&entries[10]);
    let position = first_position(&world, &path) + 10 * frame;
    world.disk.flip(&path, position + 1000, 0x80).unwrap();
    // After a clean shutdown, a start does not read it.
    let (storage, log) = world.open_log();
    let header = log.batch_header(Index::new(10)).unwrap().unwrap();
    assert_eq!((header.log_id, log.damage()), (id(1, 10), None));
    // A read that starts before the damage returns the valid entries.
    assert_eq!(log.read(Offset::new(8), Offset::MAX, 1 << 20).unwrap().len(), 2);
    let damage = log.damage().unwrap();
    assert_eq!((damage.file.as_path(), damage.position), (path.as_path(), position));
    assert_eq!((damage.first_index, damage.last_index), (Index::new(10), Some(Index::new(10))));
    let error = log.read(Offset::new(10), Offset::MAX, 1).unwrap_err();
    assert!(matches!(&error, ReadError::Damaged(found) if *found == damage), "{error}");
    for index in (0..20).filter(|index| *index != 10) {
        let read = log.read(Offset::new(index), Offset::new(index + 1), 1).unwrap();
        assert_eq!(read[0].batch.as_bytes(), &entries[index as usize].body);
    }
    append(&world, &log, vec![entry(20, 1)]);
    world.close(storage, log);
    // Without the checkpoint of the shutdown, a start reads the whole segment.
    world.disk.remove_file(&world.files("tail")[0]).unwrap();
    assert_eq!(damage_at_start(&world), damage);
}

#[test]
fn unreadable_sectors_are_damage() {
    let world = World::new(11);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    roll(&world, &log);
    append(&world, &log, vec![entry(1, 1)]);
    world.close(storage, log);
    let (storage, log) = world.open_log();
    let path = world.files(".log").remove(0);
    world.disk.make_unreadable(&path).unwrap();
    assert_eq!(log.damage(), None);
    let error = log.read(Offset::new(0), Offset::MAX, 1).unwrap_err();
    assert!(matches!(&error, ReadError::Damaged(damage) if damage.file == path), "{error}");
    assert!(log.damage().is_some());
    assert_eq!(log.read(Offset::new(1), Offset::MAX, 1).unwrap()[0].append_time, time(1));
    world.close(storage, log);
}

/// As after a short outage of the disk.
#[test]
fn a_read_that_fails_once_is_no_damage() {
    let mut world = World::new(11);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    roll(&world, &log);
    append(&world, &log, vec![entry(1, 1)]);
    let entries = all_entries(&log);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    for nth in 0..8 {
        let copy = world.copy();
        let storage = copy.open();
        copy.disk.fail_read(nth);
        // A server tries again after an error.
        let open = || storage.open_partition(PARTITION, copy.config.clone());
        let log = open().or_else(|_| open()).unwrap();
        assert_eq!(log.damage(), None, "read {nth} of the start");
        copy.disk.heal();
        copy.disk.fail_read(nth);
        assert_eq!(all_entries(&log), entries);
        assert_eq!(log.damage(), None, "read {nth} after the start");
        copy.disk.heal();
        copy.close(storage, log);
    }
}

/// The segment is then read anew, without its unreadable parts.
#[test]
fn a_read_that_fails_twice_is_no_damage_if_the_next_one_succeeds() {
    let world = World::new(11);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    world.close(storage, log);
    let (storage, log) = world.open_log();
    world.disk.fail_read(0);
    world.disk.fail_read(0);
    assert_eq!(log.read(Offset::new(0), Offset::MAX, 1).unwrap().len(), 1);
    assert_eq!(log.damage(), None);
    world.close(storage, log);
}

#[test]
fn an_unreadable_segment_is_damage() {
    // Two segments with one record each.
    for lost in 0..2 {
        let world = World::new(11);
        let (storage, log) = world.open_log();
        append(&world, &log, vec![entry(0, 1)]);
        roll(&world, &log);
        append(&world, &log, vec![entry(1, 1)]);
        world.close(storage, log);
        let path = world.files(".log").remove(lost);
        world.disk.make_unreadable(&path).unwrap();
        assert_eq!(damage_at_start(&world).file, path);
    }
}

/// After a crash, a start reads the whole last segment.
#[test]
fn an_unreadable_sector_in_the_last_segment_is_damage() {
    const SECTOR_BYTES: u64 = 4096;
    let mut world = World::new(11);
    world.config.segment_bytes = 1 << 20;
    let (storage, log) = world.open_log();
    for index in 0..100 {
        append(&world, &log, vec![sized(index, 1, 1000)]);
    }
    let entries = all_entries(&log);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let path = world.files(".log").remove(0);
    let first = first_position(&world, &path);
    let frame = varve_frame_len(&entries[0]);
    // No later entry confirms the last one as durable.
    for unreadable in [50, 99] {
        let copy = world.copy();
        let sector = (first + unreadable * frame) / SECTOR_BYTES * SECTOR_BYTES;
        copy.disk.make_unreadable_at(&path, sector..sector + SECTOR_BYTES).unwrap();
        let damage = damage_at_start(&copy);
        // The first entry with a part in this sector.
        assert_eq!((&damage.file, damage.first_index), (&path, Index::new((sector - first) / frame)));
    }
}

/// On a failing hard disk, each read of such a sector takes seconds.
#[test]
fn a_start_gives_up_after_many_unreadable_sectors() {
    let mut world = World::new(11);
    world.config.segment_bytes = 1 << 20;
    let (storage, log) = world.open_log();
    for index in 0..40 {
        append(&world, &log, vec![entry(index, 1)]);
        roll(&world, &log);
    }
    append(&world, &log, (40..60).map(|index| sized(index, 1, 20_000)).collect());
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let segments = world.files(".log");
    // The headers of all segments, or most of the last one.
    for (unreadable, from) in [(&segments[..], 0), (&segments[40..], 40_960)] {
        let copy = world.copy();
        for path in unreadable {
            copy.disk.make_unreadable_at(path, from..u64::MAX).unwrap();
        }
        let storage = copy.open();
        drop(copy.disk.take_ops());
        let error = storage.open_partition(PARTITION, copy.config.clone()).unwrap_err();
        assert!(matches!(&error, OpenError::File(error) if error.is_disk_failure()), "{error}");
        let reads = copy.disk.take_ops().iter().filter(|op| op.kind == OpKind::Read).count();
        assert!(reads < 150, "{reads} reads");
    }
}

/// Opening a log only reads the checkpoint of its last segment.
#[test]
fn a_damaged_checkpoint_is_reported_when_it_is_read() {
    for is_unreadable in [false, true] {
        let world = World::new(12);
        let (_storage, log) = world.open_log();
        append(&world, &log, vec![entry(0, 1)]);
        roll(&world, &log);
        let path = world.files(".log").remove(0);
        if is_unreadable {
            world.disk.make_unreadable(&path).unwrap();
        } else {
            // After the header of the segment and that of the frame.
            world.disk.flip(&path, 4096 + 64, 1).unwrap();
        }
        let error = log.checkpoint_at_first_segment().unwrap_err();
        assert!(matches!(&error, ReadError::Damaged(damage) if damage.file == path), "{error}");
        assert_eq!(log.damage().unwrap().file, path);
    }
}

#[test]
fn a_segment_cut_after_a_clean_shutdown_is_damage() {
    let mut world = World::new(17);
    let entries = small_directory(&mut world, true);
    let path = world.files(".log").remove(1);
    let file = world.disk.open(&path, OpenMode::Write).unwrap();
    file.set_len(file.len_bytes().unwrap() - 300).unwrap();
    // The checkpoint of the shutdown contains later entries.
    let damage = damage_at_start(&world);
    assert_eq!((&damage.file, damage.last_index), (&path, Some(entries[9].log_id.index)));
}

fn varve_frame_len(entry: &Entry) -> u64 {
    64 + (entry.body.len() as u64).next_multiple_of(8)
}

/// The position of the first entry, from the header block.
fn first_position(world: &World, path: &Path) -> u64 {
    let header = world.disk.contents(path).unwrap();
    u64::from_le_bytes(header[104..112].try_into().unwrap())
}
