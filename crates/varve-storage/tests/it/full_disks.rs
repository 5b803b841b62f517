//! The behaviour of a log if the disk is full.

use crate::harness::*;
use crate::power_cuts::MODES;
use varve_env::disk::CrashMode;
use varve_storage::{
    AppendError, Entry, OpenError, PartitionLog, Retention, SEGMENT_BYTES_MIN, StopReason, Storage,
};
use varve_types::{Index, Offset, PartitionId, Timestamp};

const MIB: u64 = 1024 * 1024;

/// Leaves this much of the disk free, and lets the storage measure it.
fn leave_free(world: &World, storage: &Storage, bytes: u64) {
    world.disk.set_free_bytes(Some(bytes));
    storage.tick();
    world.run();
}

#[test]
fn the_reserve_of_a_small_disk_is_a_twentieth() {
    let world = World::new(4);
    let (storage, log) = world.open_log();
    for (free_percent, is_full) in [(4, true), (6, false)] {
        world.disk.set_capacity(Some(world.used_bytes() * 100 / (100 - free_percent)));
        storage.tick();
        world.run();
        assert_eq!(log.is_full(), is_full, "{free_percent} % are free");
    }
}

#[test]
fn each_kind_of_entry_leaves_its_part_of_the_reserve() {
    let world = World::new(31);
    let (storage, log) = world.open_log();
    let controller = storage.create_partition(PartitionId::CONTROLLER, world.config.clone()).unwrap();
    let is_rejected = |entry| matches!(submit(&log, vec![entry]), Err(AppendError::DiskFull));
    leave_free(&world, &storage, 65 * MIB);
    assert!(!log.is_full() && log.has_room_for_batch(100, 0));
    assert!(!log.has_room_for_batch(100, 2 * MIB as usize), "earlier batches fill the disk");

    leave_free(&world, &storage, 33 * MIB);
    assert!(log.is_full() && !log.has_room_for_batch(100, 0));
    append(&world, &log, vec![entry(0, 1)]);

    leave_free(&world, &storage, 17 * MIB);
    assert!(is_rejected(entry(1, 1)));
    append(&world, &log, vec![command(1, 1, b"commit")]);

    leave_free(&world, &storage, MIB);
    assert!(!log.has_room_for_command(6) && is_rejected(command(1, 2, b"commit")));
    append(&world, &controller, vec![command(1, 0, b"retention")]);
    append(&world, &log, vec![blank(2), Entry::trim(id(1, 3), time(3), Offset::new(1))]);
    assert!(save_vote(&world, &storage, 2));

    leave_free(&world, &storage, 65 * MIB);
    assert!(!log.is_full());
    append(&world, &log, vec![entry(4, 1)]);
}

/// Another replica only takes over the leadership if the disk counts as full.
#[test]
fn a_disk_that_rejects_a_large_batch_counts_as_full() {
    let world = World::new(20);
    let (storage, log) = world.open_log();
    fill(&world, &storage, &log, 150_000);
    assert!(log.is_full());
}

/// Fills a disk of 10 MB with batches of this size, as a leader does. Returns their number.
fn fill(world: &World, storage: &Storage, log: &PartitionLog, value_bytes: usize) -> u64 {
    world.disk.set_capacity(Some(10_000_000));
    for index in 0..1000 {
        storage.tick();
        world.run();
        let entry = sized(index, 1, value_bytes);
        if !log.has_room_for_batch(entry.body.len(), 0) {
            return index;
        }
        append(world, log, vec![entry]);
    }
    panic!("the disk never becomes full");
}

/// If accepted entries did not fit, the storage would stop.
#[test]
fn space_for_queued_entries_is_not_given_to_others() {
    const LARGE: usize = 1_000_000;
    // The check of the free space begins before or after the entries are accepted, and ends while some are queued.
    for begins_before in [false, true] {
        let mut world = World::new(11);
        world.config.segment_bytes = 1 << 26;
        let (storage, log) = world.open_log();
        world.disk.set_capacity(Some(24 * LARGE as u64));
        storage.tick();
        world.run();
        let append_more = |log: &PartitionLog| {
            let next = log.last_log_id().map_or(0, |last| last.index.get() + 1);
            log.append(vec![sized(next, 1, LARGE)], Box::new(|_| {})).is_ok()
        };
        if begins_before {
            storage.tick();
        }
        for _ in 0..12 {
            assert!(append_more(&log));
        }
        // The writer calls this after the check, while later entries are queued.
        let writing = log.clone();
        let done = Box::new(move |_: Result<(), AppendError>| while append_more(&writing) {});
        log.append(vec![sized(12, 1, LARGE)], done).unwrap();
        while append_more(&log) {}
        if !begins_before {
            storage.tick();
        }
        world.run();
        assert_eq!(log.durable_index(), log.last_log_id().map(|last| last.index), "all accepted entries fit");
    }
}

#[test]
fn a_trim_frees_a_full_disk_and_a_restart_finds_it() {
    for stop_cleanly in [false, true] {
        let mut world = World::new(12);
        world.storage_config.pool_bytes_max = 1 << 30;
        let (storage, log) = world.open_log();
        let next = fill(&world, &storage, &log, 20_000);
        assert!(world.used_bytes() <= 9_600_000, "the reserve remains free");
        if stop_cleanly {
            world.close(storage, log);
        } else {
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        }
        let (storage, log) = world.open_log();
        assert!(save_vote(&world, &storage, 2));
        append(&world, &log, vec![Entry::blank(id(2, next), time(next))]);
        let start = log.next_offset();
        append(&world, &log, vec![Entry::trim(id(2, next + 1), time(next + 1), start)]);
        log.set_committed(Index::new(next + 1));
        delete_before(&log, start);
        world.run();
        assert!(world.used_bytes() < 1_000_000, "the segments are deleted, not pooled");
        storage.tick();
        world.run();
        assert!(!log.is_full());
        append(&world, &log, vec![batch_of_term_2(next + 2)]);
    }
}

/// A new segment does not fit on the disk before the old ones are deleted.
#[test]
fn retention_frees_a_full_disk_if_all_records_have_expired() {
    let world = World::new(32);
    let (storage, log) = world.open_log();
    for index in 0..10 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    world.disk.set_free_bytes(Some(1_000));
    log.set_retention(Retention { bytes: None, age_ms: Some(100) });
    let trim_point = || {
        storage.tick();
        world.run();
        let start = log.prepare_trim(Timestamp::new(1_000_000));
        world.run();
        start
    };
    let start = trim_point().expect("the old segments have expired");
    append(&world, &log, vec![Entry::trim(id(1, 10), time(10), start)]);
    log.set_committed(Index::new(10));
    delete_before(&log, start);
    world.run();
    assert_eq!(trim_point(), None);
    assert_eq!(trim_point(), Some(log.next_offset()));
}

/// A new segment does not fit on the disk before the old one is deleted.
#[test]
fn a_trim_starts_no_new_segment() {
    let mut world = World::new(34);
    world.config.segment_bytes = 256 * 1024;
    let (storage, log) = world.open_log();
    for index in 0..20 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    // The last segment is already larger.
    log.set_segment_bytes(SEGMENT_BYTES_MIN);
    world.disk.set_free_bytes(Some(1_000));
    storage.tick();
    world.run();
    let start = log.segments()[1].base_offset;
    append(&world, &log, vec![Entry::trim(id(1, 20), time(20), start)]);
    log.set_committed(Index::new(20));
    delete_before(&log, start);
    world.run();
    assert_eq!(world.files(".log").len(), 1);
}

#[test]
fn pooled_files_are_removed_before_the_disk_is_full() {
    let world = World::new(14);
    let (storage, log) = world.open_log();
    for index in 0..20 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    log.set_committed(Index::new(19));
    delete_before(&log, Offset::new(20));
    let has_pooled_files = || world.disk.files().iter().any(|file| file.to_string_lossy().ends_with(".free"));
    leave_free(&world, &storage, 100 * MIB);
    assert!(has_pooled_files());
    leave_free(&world, &storage, 70 * MIB);
    assert!(!has_pooled_files() && !log.is_full());
}

fn batch_of_term_2(index: u64) -> Entry {
    Entry { log_id: id(2, index), ..sized(index, 1, 20_000) }
}

fn has_stopped_for_space(storage: &Storage) -> bool {
    matches!(storage.stopped(), Some(StopReason::DiskFull(_)))
}

/// Other files fill the disk between two measurements. The write that fails is an entry or a new segment.
#[test]
fn a_write_without_space_stops_the_storage_and_loses_nothing() {
    for (room, mode) in (0..70_000).step_by(1_500).zip(MODES.into_iter().cycle()) {
        let mut world = World::new(room);
        let (storage, log) = world.open_log();
        append(&world, &log, vec![sized(0, 1, 30_000)]);
        world.disk.set_free_bytes(Some(room));
        world.disk.set_short_io(true);
        let mut acknowledged = all_entries(&log);
        let error = loop {
            let ack = submit(&log, vec![sized(acknowledged.len() as u64, 1, 30_000)]).unwrap();
            world.run();
            match take(&ack).expect("each append is answered") {
                Ok(()) => acknowledged = all_entries(&log),
                Err(error) => break error,
            }
        };
        assert!(error.to_string().contains("free space on it, and start again"), "{error}");
        assert!(has_stopped_for_space(&storage));
        world.crash(mode, Some(storage), Some(log));
        world.disk.set_free_bytes(None);
        let (_storage, log) = world.open_log();
        // The last entry can exist, although it was not acknowledged.
        let found = all_entries(&log);
        assert!(log.damage().is_none() && found.starts_with(&acknowledged), "room {room}");
        append(&world, &log, vec![entry(found.len() as u64, 1)]);
    }
}

#[test]
fn a_vote_without_space_stops_the_storage_and_loses_no_earlier_one() {
    for mode in MODES {
        let mut world = World::new(15);
        let (storage, log) = world.open_log();
        world.disk.set_free_bytes(Some(0));
        // The preallocated zeros are used up during the loop.
        let failed = (1..2000).find(|term| !save_vote(&world, &storage, *term)).unwrap();
        assert!(has_stopped_for_space(&storage));
        world.crash(mode, Some(storage), Some(log));
        world.disk.set_free_bytes(None);
        assert_eq!(world.open().votes().get(PARTITION), Some(vote(failed - 1, 1)));
    }
}

#[test]
fn new_partitions_do_not_use_up_the_reserve() {
    let world = World::new(17);
    let storage = world.open();
    let create = |id| storage.create_partition(PartitionId::new(id), world.config.clone());
    leave_free(&world, &storage, 16 * MIB + 100_000);
    let error = (1..100).find_map(|id| create(id).err()).expect("a partition is refused");
    assert!(matches!(error, OpenError::DiskFull), "{error}");
    assert_eq!(storage.stopped(), None);
    leave_free(&world, &storage, 17 * MIB);
    create(100).unwrap();
}

#[test]
fn a_partition_without_space_stops_the_storage() {
    let world = World::new(16);
    let storage = world.open();
    world.disk.set_free_bytes(Some(0));
    let error = storage.create_partition(PARTITION, world.config.clone()).unwrap_err();
    assert!(matches!(error, OpenError::Stopped(_)) && has_stopped_for_space(&storage), "{error}");
}
