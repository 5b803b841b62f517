//! The records of a deleted segment leave all files within five minutes, although its file is kept for reuse.

use crate::harness::*;
use varve_env::disk::CrashMode;
use varve_storage::{Entry, PartitionLog, Storage};
use varve_types::{Index, Offset};

/// The start of the value in the last entry of the deleted segment.
const DELETED: &[u8] = b"entry 4 record 0";
const TICKS_PER_MINUTE: u32 = 240;

/// A log that continues with entry 5, and whose first segment is in the pool.
fn log_with_deleted_segment() -> (World, Storage, PartitionLog) {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    append(&world, &log, (0..5).map(|index| sized(index, 1, 10_000)).collect());
    roll(&world, &log);
    log.set_committed(Index::new(4));
    delete_before(&log, Offset::new(5));
    world.run();
    assert_eq!(files_with_deleted_value(&world), ["free"]);
    (world, storage, log)
}

/// The same, but the active segment reuses the file. The log continues with entry 7.
fn log_with_reused_file(ticks_in_pool: u32) -> (World, Storage, PartitionLog) {
    let (world, storage, log) = log_with_deleted_segment();
    tick(&world, &storage, ticks_in_pool);
    append(&world, &log, vec![entry(5, 1)]);
    roll(&world, &log);
    append(&world, &log, vec![entry(6, 1)]);
    assert_eq!(files_with_deleted_value(&world), ["log"]);
    (world, storage, log)
}

/// The extensions of their names.
fn files_with_deleted_value(world: &World) -> Vec<String> {
    let mut files = world.disk.files();
    files
        .retain(|file| world.disk.contents(file).unwrap().windows(DELETED.len()).any(|part| part == DELETED));
    files.iter().map(|file| file.extension().unwrap().display().to_string()).collect()
}

fn tick(world: &World, storage: &Storage, ticks: u32) {
    (0..ticks).for_each(|_| storage.tick());
    world.run();
}

#[test]
fn a_pooled_file_expires() {
    let (world, storage, _log) = log_with_deleted_segment();
    tick(&world, &storage, 5 * TICKS_PER_MINUTE);
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
}

#[test]
fn a_start_empties_the_pool() {
    let (world, storage, log) = log_with_deleted_segment();
    world.close(storage, log);
    let _reopened = world.open_log();
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
}

#[test]
fn the_files_of_a_deleted_partition_expire() {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    append(&world, &log, (0..5).map(|index| entry(index, 1)).collect());
    drop(log);
    storage.delete_partition(PARTITION).unwrap();
    assert_eq!(files_with_deleted_value(&world), ["free"]);
    tick(&world, &storage, 5 * TICKS_PER_MINUTE);
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
}

#[test]
fn the_rest_of_a_reused_file_is_cut_off_while_the_log_is_in_use() {
    // Just before the file expires.
    let (world, storage, log) = log_with_reused_file(2 * TICKS_PER_MINUTE - 1);
    for index in 7..10 {
        tick(&world, &storage, TICKS_PER_MINUTE);
        append(&world, &log, vec![entry(index, 1)]);
    }
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
    assert_eq!(all_entries(&log).len(), 5);
}

#[test]
fn the_rest_of_a_reused_file_is_cut_off_when_its_segment_ends() {
    let (world, _storage, log) = log_with_reused_file(0);
    roll(&world, &log);
    assert_eq!(files_with_deleted_value(&world), [""; 0]);

    let (world, _storage, log) = log_with_reused_file(0);
    append(&world, &log, vec![entry(7, 1)]);
    truncate(&world, &log, Some(6)).unwrap();
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
}

#[test]
fn the_rest_of_a_reused_file_is_cut_off_after_a_crash() {
    let (mut world, storage, log) = log_with_reused_file(0);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (storage, log) = world.open_log();
    tick(&world, &storage, 5 * TICKS_PER_MINUTE);
    assert_eq!(files_with_deleted_value(&world), [""; 0]);
    assert_eq!(all_entries(&log).len(), 2);
}

#[test]
fn records_after_a_trim_into_the_active_segment_begin_a_new_one() {
    let world = World::new(1);
    let (_storage, log) = world.open_log();
    let trim = Entry::trim(id(1, 1), time(1), Offset::new(1));
    append(&world, &log, vec![entry(0, 2), trim, entry(2, 1), entry(3, 1)]);
    let starts: Vec<_> = log.segments().iter().map(|segment| segment.base_offset.get()).collect();
    assert_eq!(starts, [0, 2]);
}
