//! The behaviour of a log if the disk is full.

use crate::harness::*;
use crate::power_cuts::MODES;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use varve_env::disk::{CrashMode, OpKind};
use varve_storage::{
    AppendError, EndState, Entry, OpenError, PartitionLog, Retention, SEGMENT_BYTES_MIN, StopReason, Storage,
};
use varve_types::{Index, Offset, Timestamp};

#[test]
fn appends_wait_on_a_full_disk_and_resume() {
    let mut world = World::new(2);
    world.config.segment_bytes = 1 << 20;
    let (storage, log) = world.open_log();
    append(&world, &log, vec![sized(0, 1, 1000)]);
    world.disk.set_capacity(Some(world.used_bytes() + 10_000));
    let acks =
        [submit(&log, vec![sized(1, 1, 1000)]).unwrap(), submit(&log, vec![sized(2, 1, 90_000)]).unwrap()];
    world.run();
    assert!(acks.iter().all(|ack| take(ack).is_none()), "the appends are neither acknowledged nor rejected");
    assert!(log.is_full());
    assert!(matches!(submit(&log, vec![entry(3, 1)]), Err(AppendError::DiskFull)));
    assert_eq!(log.read(Offset::new(0), Offset::new(1), 1).unwrap().len(), 1);
    storage.tick();
    world.run();
    assert!(log.is_full());
    world.disk.set_capacity(None);
    storage.tick();
    world.run();
    assert!(acks.iter().all(|ack| matches!(take(ack), Some(Ok(())))));
    assert!(!log.is_full());
    append(&world, &log, vec![entry(3, 1)]);
    let expected = all_entries(&log);
    assert_eq!(expected.len(), 4);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(all_entries(&log), expected);
}

#[test]
fn callbacks_keep_their_order_after_a_full_disk() {
    const APPENDS: u64 = 12;
    let world = World::new(5);
    let (storage, log) = world.open_log();
    world.disk.set_capacity(Some(world.used_bytes()));
    let order: Arc<Mutex<Vec<u64>>> = Arc::default();
    // More than the writer takes out of its queue at once.
    for index in 0..APPENDS {
        let order = Arc::clone(&order);
        let done = Box::new(move |result: Result<(), AppendError>| {
            result.unwrap();
            order.lock().unwrap().push(index);
        });
        log.append(vec![sized(index, 1, 1_000_000)], done).unwrap();
    }
    world.run();
    assert!(order.lock().unwrap().is_empty(), "the appends wait for space");
    world.disk.set_capacity(None);
    storage.tick();
    world.run();
    assert_eq!(*order.lock().unwrap(), (0..APPENDS).collect::<Vec<_>>());
}

#[test]
fn a_partition_can_be_closed_or_removed_on_a_full_disk() {
    // A second entry needs a new segment.
    for entries in 1..=2 {
        for has_tried in [false, true] {
            close_on_full_disk(entries, has_tried, false);
            close_on_full_disk(entries, has_tried, true);
        }
    }
}

/// Closes or removes a partition whose entries wait for space. If `has_tried` is set, it has tried to write them
/// before.
fn close_on_full_disk(entries: u64, has_tried: bool, remove: bool) {
    let world = World::new(6);
    let (storage, old) = world.open_log();
    world.disk.set_capacity(Some(world.used_bytes()));
    let acks: Vec<_> =
        (0..entries).map(|index| submit(&old, vec![sized(index, 1, 100_000)]).unwrap()).collect();
    if has_tried {
        world.run();
        assert!(old.is_full());
    }
    if remove {
        storage.remove_partition(PARTITION).unwrap();
    } else {
        assert!(matches!(storage.close_partition(PARTITION), Err(OpenError::File(_))));
    }
    for ack in &acks {
        let answer = take(ack);
        assert!(matches!(answer, Some(Err(AppendError::Stopped(StopReason::Closed)))), "{answer:?}");
    }
    assert_eq!(storage.stopped(), None, "other partitions continue");
    world.disk.set_capacity(None);
    storage.tick();
    world.run();
    let log = if remove {
        storage.create_partition(PARTITION, world.config.clone()).unwrap()
    } else {
        storage.open_partition(PARTITION, world.config.clone()).unwrap()
    };
    assert_eq!(log.damage(), None);
    append(&world, &log, vec![entry(0, 1)]);
}

#[test]
fn waiting_appends_are_answered_when_the_storage_is_dropped() {
    for has_tried in [false, true] {
        let world = World::new(17);
        let (storage, log) = world.open_log();
        world.disk.set_capacity(Some(world.used_bytes()));
        let acks = [0, 1].map(|index| submit(&log, vec![sized(index, 1, 100_000)]).unwrap());
        if has_tried {
            world.run();
            assert!(log.is_full());
        }
        drop(storage);
        world.run();
        for ack in &acks {
            let answer = take(ack);
            assert!(matches!(answer, Some(Err(AppendError::Stopped(StopReason::Closed)))), "{answer:?}");
        }
    }
}

#[test]
fn a_truncation_that_is_retried_leaves_no_extra_segment() {
    let mut world = World::new(18);
    let (storage, log) = world.open_log();
    for index in 0..10 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    // The new segment has its name, but it is not durable.
    world.disk.fail_nth(OpKind::SyncDir, 0, ErrorKind::StorageFull);
    let (done, ack) = callback();
    log.truncate_after(Some(Index::new(4)), done);
    world.run();
    assert!(take(&ack).is_none(), "the truncation waits for space");
    storage.tick();
    world.run();
    assert!(matches!(take(&ack), Some(Ok(()))));
    assert_eq!(world.files(".log").len(), log.segments().len());
    for index in 5..20 {
        append(&world, &log, vec![batch_of_term_2(index)]);
    }
    log.set_committed(Index::new(19));
    delete_before(&log, Offset::new(20));
    world.run();
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!((log.damage(), log.last_log_id()), (None, Some(id(2, 19))));
}

#[test]
fn a_full_disk_during_a_roll_loses_nothing() {
    for room in (0..40_000).step_by(1_500) {
        let mut world = World::new(3);
        let (storage, log) = world.open_log();
        append(&world, &log, vec![sized(0, 1, 30_000)]);
        world.disk.set_capacity(Some(world.used_bytes() + room));
        let mut acks = Vec::new();
        for index in 1..6 {
            match submit(&log, vec![sized(index, 1, 30_000)]) {
                Ok(answer) => acks.push(answer),
                Err(error) => assert!(matches!(error, AppendError::DiskFull), "{error}"),
            }
            world.run();
        }
        world.disk.set_capacity(None);
        storage.tick();
        world.run();
        assert!(acks.iter().all(|ack| matches!(take(ack), Some(Ok(())))), "room {room}");
        let expected = all_entries(&log);
        assert_eq!(expected.len(), 1 + acks.len());
        world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        let (_storage, log) = world.open_log();
        assert_eq!((log.damage(), all_entries(&log)), (None, expected));
    }
}

#[test]
fn batches_are_rejected_below_the_reserve() {
    let world = World::new(4);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    let used = world.used_bytes();
    // 4 % of the disk are free, and the reserve is 5 %.
    world.disk.set_capacity(Some(used * 100 / 96));
    storage.tick();
    world.run();
    assert!(matches!(submit(&log, vec![entry(1, 1)]), Err(AppendError::DiskFull)));
    world.disk.set_capacity(Some(used * 2));
    storage.tick();
    world.run();
    append(&world, &log, vec![entry(1, 1)]);
}

#[test]
fn accepted_entries_may_use_half_of_the_reserve() {
    const MIB: u64 = 1024 * 1024;
    let mut world = World::new(31);
    world.storage_config.reserve_bytes = 2 * MIB;
    let (storage, log) = world.open_log();
    let leave_free = |bytes: u64| {
        world.disk.set_free_bytes(Some(bytes));
        storage.tick();
        world.run();
    };
    leave_free(3 * MIB);
    assert!(!log.is_full());
    append(&world, &log, vec![entry(0, 1)]);
    leave_free(MIB * 3 / 2);
    assert!(log.is_full());
    let refused = log.append(vec![entry(1, 1)], Box::new(|_| {}));
    assert!(matches!(refused, Err(AppendError::DiskFull)));
    log.append_accepted(vec![entry(1, 1)], Box::new(|result| result.unwrap())).unwrap();
    world.run();
    leave_free(MIB / 2);
    let refused = log.append_accepted(vec![entry(2, 1)], Box::new(|_| {}));
    assert!(matches!(refused, Err(AppendError::DiskFull)));
    append(&world, &log, vec![Entry::trim(id(1, 2), time(2), Offset::new(1))]);
    leave_free(3 * MIB);
    assert!(!log.is_full());
    append(&world, &log, vec![entry(3, 1)]);
}

/// Another replica only takes over the leadership if the disk counts as full.
#[test]
fn a_disk_that_rejects_a_large_batch_counts_as_full() {
    let world = World::new(20);
    let (storage, log) = world.open_log();
    world.disk.set_capacity(Some(10_000_000));
    for index in 0..100 {
        storage.tick();
        world.run();
        match submit(&log, vec![sized(index, 1, 150_000)]) {
            Ok(ack) => {
                world.run();
                assert!(matches!(take(&ack), Some(Ok(()))), "an accepted batch does not wait for space");
            }
            Err(error) => {
                assert!(matches!(error, AppendError::DiskFull), "{error}");
                assert!(log.is_full());
                return;
            }
        }
    }
    panic!("the disk never becomes full");
}

/// Fills a disk of 10 MB with batches until they are rejected. Returns the number of accepted batches.
fn fill(world: &World, storage: &Storage, log: &PartitionLog) -> u64 {
    world.disk.set_capacity(Some(10_000_000));
    storage.tick();
    world.run();
    let mut refusals = 0;
    let mut index = 0;
    while refusals < 12 {
        match submit(log, vec![sized(index, 1, 20_000)]) {
            Ok(ack) => {
                world.run();
                assert!(matches!(take(&ack), Some(Ok(()))), "an accepted batch does not wait for space");
                index += 1;
            }
            Err(error) => {
                assert!(matches!(error, AppendError::DiskFull), "{error}");
                // Another check may find more space than was counted.
                storage.tick();
                world.run();
                refusals += 1;
            }
        }
        assert!(index < 1000, "the disk never becomes full");
    }
    index
}

#[test]
fn entries_that_do_not_fit_use_no_space() {
    for seed in 0..20 {
        let world = World::new(seed);
        let (_storage, log) = world.open_log();
        append(&world, &log, vec![entry(0, 1)]);
        let used = world.used_bytes();
        world.disk.set_capacity(Some(used + 20_000));
        // A part of the entry is written before the disk is full.
        world.disk.set_short_io(true);
        let ack = submit(&log, vec![sized(1, 1, 50_000)]).unwrap();
        world.run();
        assert!(log.is_full() && take(&ack).is_none());
        assert_eq!(world.used_bytes(), used, "seed {seed}");
    }
}

#[test]
fn a_segment_that_does_not_fit_uses_no_space() {
    let world = World::new(19);
    let (_storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    world.disk.set_free_bytes(Some(1000));
    log.roll();
    world.run();
    assert!(log.is_full());
    assert!(world.files(".tmp").is_empty(), "{:?}", world.files(".tmp"));
}

/// If accepted entries did not fit, all logs would wait for space, and no trim could free it.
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
        assert_eq!(
            log.durable_index(),
            log.last_log_id().map(|last| last.index),
            "no accepted entry waits for space"
        );
    }
}

#[test]
fn a_trim_frees_a_full_disk_and_a_restart_finds_it() {
    for stop_cleanly in [false, true] {
        let mut world = World::new(12);
        world.storage_config.pool_bytes_max = 1 << 30;
        let (storage, log) = world.open_log();
        let mut next = fill(&world, &storage, &log);
        assert!(world.used_bytes() <= 9_600_000, "the reserve remains free");
        // Entries for elections and small commands are accepted.
        append(&world, &log, vec![blank(next), command(1, next + 1, &[1; 60_000])]);
        let large = command(1, next + 2, &[1; 100_000]);
        assert!(matches!(submit(&log, vec![large]), Err(AppendError::DiskFull)));
        next += 2;
        if stop_cleanly {
            world.close(storage, log);
        } else {
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        }
        let (storage, log) = world.open_log();
        assert!(save_vote(&world, &storage, 2));
        append(&world, &log, vec![Entry::blank(id(2, next), time(next))]);
        assert!(matches!(submit(&log, vec![batch_of_term_2(next + 1)]), Err(AppendError::DiskFull)));
        let start = log.next_offset();
        append(&world, &log, vec![Entry::trim(id(2, next + 1), time(next + 1), start)]);
        log.set_committed(Index::new(next + 1));
        delete_before(&log, start);
        world.run();
        assert!(world.used_bytes() < 1_000_000, "the segments are deleted, not pooled");
        storage.tick();
        world.run();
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
        assert!(!log.waits_for_space());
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
    assert!(!log.waits_for_space());
    log.set_committed(Index::new(20));
    delete_before(&log, start);
    world.run();
    assert_eq!(world.files(".log").len(), 1);
}

#[test]
fn pooled_files_are_removed_for_a_large_batch() {
    let mut world = World::new(14);
    world.storage_config.pool_bytes_max = 1 << 30;
    let (storage, log) = world.open_log();
    for index in 0..20 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    log.set_committed(Index::new(19));
    delete_before(&log, Offset::new(20));
    world.run();
    // Slightly more than the reserve remains free.
    world.disk.set_capacity(Some((world.used_bytes() + 20_000) * 20 / 19));
    storage.tick();
    world.run();
    append(&world, &log, vec![sized(20, 1, 1_000)]);
    let large = || vec![sized(21, 1, 60_000)];
    assert!(
        matches!(submit(&log, large()), Err(AppendError::DiskFull)),
        "the pooled files still use the space"
    );
    storage.tick();
    world.run();
    append(&world, &log, large());
}

fn batch_of_term_2(index: u64) -> Entry {
    Entry { log_id: id(2, index), ..sized(index, 1, 20_000) }
}

#[test]
fn a_log_can_be_trimmed_while_it_waits_for_space() {
    let mut world = World::new(13);
    let (storage, log) = world.open_log();
    for index in 0..20 {
        append(&world, &log, vec![sized(index, 1, 20_000)]);
    }
    log.set_committed(Index::new(19));
    // Other files fill the disk.
    world.disk.set_capacity(Some(world.used_bytes()));
    let acks: Vec<_> = (20..26).map(|index| submit(&log, vec![sized(index, 1, 60_000)]).unwrap()).collect();
    world.run();
    assert!(acks.iter().any(|ack| ack.lock().unwrap().is_none()), "some appends wait for space");
    delete_before(&log, Offset::new(20));
    world.run();
    storage.tick();
    world.run();
    storage.tick();
    world.run();
    assert!(acks[0].lock().unwrap().is_some(), "the trim frees space");
    world.disk.set_capacity(None);
    storage.tick();
    world.run();
    assert!(acks.iter().all(|ack| matches!(take(ack), Some(Ok(())))));
    let expected = all_entries(&log);
    assert_eq!(expected.last().unwrap().log_id, id(1, 25));
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!((log.damage(), all_entries(&log)), (None, expected));
}

/// Both need a new segment, which does not fit on the disk before old ones are deleted.
#[test]
fn a_log_can_be_trimmed_while_a_truncation_or_a_reset_waits_for_space() {
    for is_reset in [false, true] {
        let mut world = World::new(33);
        let (storage, log) = world.open_log();
        for index in 0..10 {
            append(&world, &log, vec![sized(index, 1, 20_000)]);
        }
        // The truncation removes whole segments. The one before them is trimmed, too.
        let last_kept = log.segments()[2].first_index.prev().unwrap();
        log.set_committed(last_kept);
        world.disk.set_capacity(Some(world.used_bytes()));
        let (done, ack) = callback();
        if is_reset {
            let next_offset = Offset::new(50);
            let last = Some(id(1, 49));
            log.reset(EndState { next_offset, last, ..EndState::default() }, done);
        } else {
            log.truncate_after(Some(last_kept), done);
        }
        world.run();
        assert!(log.waits_for_space());
        delete_before(&log, Offset::new(last_kept.get() + 1));
        world.run();
        storage.tick();
        world.run();
        assert!(matches!(take(&ack), Some(Ok(()))), "the trim frees space");
        world.disk.set_capacity(None);
        storage.tick();
        world.run();
        append(&world, &log, vec![batch_of_term_2(log.next_offset().get())]);
        let expected = all_entries(&log);
        assert_eq!((expected.len(), world.files(".log").len()), (1, 1));
        world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        let (_storage, log) = world.open_log();
        assert_eq!((log.damage(), all_entries(&log)), (None, expected));
    }
}

#[test]
fn a_full_disk_loses_no_vote() {
    for mode in MODES {
        let mut world = World::new(14);
        let (storage, log) = world.open_log();
        append(&world, &log, vec![entry(0, 1)]);
        assert!(save_vote(&world, &storage, 1));
        // The last vote is not confirmed as durable, because its sync fails.
        world.disk.fail_nth(OpKind::Sync, 0, ErrorKind::Other);
        storage.votes().save(PARTITION, vote(2, 1), Box::new(|result| assert!(result.is_err())));
        world.run();
        world.crash(mode, Some(storage), Some(log));
        world.disk.set_capacity(Some(world.used_bytes()));
        for term in 3..200 {
            let (storage, log) = world.open_log();
            let found = storage.votes().get(PARTITION).unwrap().term.get();
            assert!(found == term - 1 || (term == 3 && found == 1), "{found} before {term}");
            assert!(save_vote(&world, &storage, term));
            world.crash(mode, Some(storage), Some(log));
        }
    }
}

#[test]
fn votes_are_rejected_while_the_disk_is_full() {
    let mut world = World::new(15);
    let (storage, log) = world.open_log();
    world.disk.set_capacity(Some(world.used_bytes()));
    let results: Arc<Mutex<Vec<_>>> = Arc::default();
    // The preallocated zeros are used up during the loop.
    for term in 1..2000 {
        let answer = Arc::clone(&results);
        storage.votes().save(
            PARTITION,
            vote(term, 1),
            Box::new(move |result| answer.lock().unwrap().push(result)),
        );
        world.run();
    }
    let saved = results.lock().unwrap().iter().take_while(|result| result.is_ok()).count() as u64;
    assert!((300..1999).contains(&saved));
    assert!(
        results.lock().unwrap()[saved as usize..].iter().all(|r| matches!(r, Err(AppendError::DiskFull)))
    );
    assert_eq!(storage.stopped(), None);
    assert_eq!(storage.votes().get(PARTITION), Some(vote(saved, 1)));
    world.crash(CrashMode::Torn, Some(storage), Some(log));
    let (storage, _log) = world.open_log();
    assert_eq!(storage.votes().get(PARTITION), Some(vote(saved, 1)));
    world.disk.set_capacity(None);
    assert!(save_vote(&world, &storage, 5000));
}

#[test]
fn a_vote_that_cannot_be_deleted_on_a_full_disk_is_deleted_later() {
    let world = World::new(21);
    let (storage, _log) = world.open_log();
    assert!(save_vote(&world, &storage, 1));
    world.disk.fail_from(OpKind::Write, 0, ErrorKind::StorageFull);
    let error = storage.delete_partition(PARTITION).unwrap_err();
    assert!(error.is_disk_full(), "{error}");
    world.disk.heal();
    storage.delete_partition(PARTITION).unwrap();
    assert_eq!(storage.votes().get(PARTITION), None);
}

#[test]
fn the_old_vote_file_is_kept_if_the_disk_has_no_space_for_a_new_name() {
    let mut world = World::new(16);
    let (storage, log) = world.open_log();
    assert!(save_vote(&world, &storage, 1));
    // The last vote is not confirmed as durable, so the next start rewrites the file.
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    drop(world.disk.take_ops());
    world.disk.fail_nth(OpKind::Rename, 0, ErrorKind::StorageFull);
    let storage = world.open();
    assert!(world.disk.take_ops().iter().any(|op| op.kind == OpKind::Rename));
    assert_eq!(storage.votes().get(PARTITION), Some(vote(1, 1)));
    assert!(save_vote(&world, &storage, 2));
}
