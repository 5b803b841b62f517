//! Searches by create time, which producers set in any order.

use crate::harness::*;
use std::path::Path;
use varve_env::disk::{CrashMode, Disk};
use varve_storage::{Entry, PartitionLog, ReadError, TimestampedOffset, Transactions};
use varve_types::{BatchBuilder, Compression, Offset, Term, Timestamp};

/// An entry of about 3 KB with three records, created at `time`, 5 ms later, and 5 ms earlier.
fn created(term: u64, index: u64, time: i64) -> Entry {
    let mut builder = BatchBuilder::new(Compression::None);
    for time in [time, time + 5, time - 5] {
        let mut value = marker(index);
        value.resize(1000, b'.');
        builder.push(Timestamp::new(time), None, Some(&value), &[]).unwrap();
    }
    Entry::batch(id(term, index), Timestamp::new(0), builder.build().unwrap())
}

fn marker(index: u64) -> Vec<u8> {
    format!("<entry {index}>").into_bytes()
}

/// Appends 100 entries, created every 10 ms from 1000 on. Entry 25 is from the future, and entry 45 is an old import.
fn filled(world: &World, log: &PartitionLog) {
    for index in 0..100 {
        let time = match index {
            25 => 5000,
            45 => 50,
            _ => 1000 + index as i64 * 10,
        };
        append(world, log, vec![created(1, index, time)]);
    }
    assert!(log.segments().len() > 3, "the log must span segments: {:?}", log.segments());
}

fn record(offset: u64, time: i64, term: u64) -> Option<TimestampedOffset> {
    let offset = Offset::new(offset);
    let create_time = Timestamp::new(time);
    Some(TimestampedOffset { offset, create_time, term: Term::new(term) })
}

fn find(log: &PartitionLog, time: i64, before: u64) -> Option<TimestampedOffset> {
    log.offset_at_create_time(
        Timestamp::new(time),
        Offset::new(0)..Offset::new(before),
        &Transactions::default(),
    )
    .unwrap()
}

fn latest(log: &PartitionLog, before: u64) -> Option<TimestampedOffset> {
    log.max_create_time(Offset::new(0)..Offset::new(before), &Transactions::default()).unwrap()
}

#[test]
fn the_first_and_the_latest_record_are_found_in_any_order_of_create_times() {
    for mode in [None, Some(CrashMode::SyncedOnly)] {
        let mut world = World::new(1);
        let (storage, log) = world.open_log();
        assert_eq!((find(&log, 0, 1), latest(&log, 1)), (None, None));
        filled(&world, &log);
        let check = |log: &PartitionLog| {
            assert_eq!(find(log, i64::MIN, 300), record(0, 1000, 1));
            assert_eq!(find(log, 1001, 300), record(1, 1005, 1));
            assert_eq!(find(log, 1006, 300), record(3, 1010, 1));
            // The record from the future is the first one after this time, although others are closer to it.
            assert_eq!(find(log, 1300, 300), record(75, 5000, 1));
            assert_eq!(find(log, 5001, 300), record(76, 5005, 1));
            assert_eq!(find(log, 5006, 300), None);
            assert_eq!(latest(log, 300), record(76, 5005, 1));
            // Up to a high watermark between and within batches.
            assert_eq!((find(log, 5001, 76), latest(log, 76)), (None, record(75, 5000, 1)));
            assert_eq!((find(log, 1250, 75), latest(log, 75)), (None, record(73, 1245, 1)));
            assert_eq!((find(log, 0, 0), latest(log, 0)), (None, None));
        };
        check(&log);
        match mode {
            None => world.close(storage, log),
            Some(mode) => world.crash(mode, Some(storage), Some(log)),
        }
        let (_storage, log) = world.open_log();
        check(&log);
        append(&world, &log, vec![created(2, 100, 6000)]);
        assert_eq!((find(&log, 5006, 303), latest(&log, 303)), (record(300, 6000, 2), record(301, 6005, 2)));
    }
}

#[test]
fn trimmed_records_are_not_found() {
    let world = World::new(2);
    let (_storage, log) = world.open_log();
    filled(&world, &log);
    // Within the batch from the future, and after it. No segment is deleted before the commit.
    delete_before(&log, Offset::new(77));
    assert_eq!((find(&log, 1300, 300), latest(&log, 300)), (record(77, 4995, 1), record(77, 4995, 1)));
    delete_before(&log, Offset::new(78));
    let check = || {
        assert_eq!((find(&log, 0, 300), find(&log, 1300, 300)), (record(78, 1260, 1), record(90, 1300, 1)));
        assert_eq!(latest(&log, 300), record(298, 1995, 1));
    };
    check();
    assert_eq!(log.first_index().get(), 0);
    log.set_committed(99.into());
    delete_before(&log, Offset::new(78));
    world.run();
    assert!(log.first_index().get() > 0);
    check();
}

#[test]
fn truncated_records_are_not_found() {
    for last_kept in [24, 30] {
        for restart in [false, true] {
            let mut world = World::new(3);
            let (mut storage, mut log) = world.open_log();
            filled(&world, &log);
            // Entry 25 remains in the file of its segment.
            truncate(&world, &log, Some(last_kept)).unwrap();
            truncate(&world, &log, Some(24)).unwrap();
            if restart {
                world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
                (storage, log) = world.open_log();
            }
            assert_eq!((find(&log, 1250, 300), latest(&log, 300)), (None, record(73, 1245, 1)));
            append(&world, &log, vec![created(2, 25, 1100), created(2, 26, 1250)]);
            assert_eq!(
                (find(&log, 1250, 300), latest(&log, 300)),
                (record(78, 1250, 2), record(79, 1255, 2))
            );
            drop(storage);
        }
    }
}

#[test]
fn damage_is_reported_if_it_may_contain_the_record() {
    let world = World::new(4);
    let (storage, log) = world.open_log();
    for index in 0..100 {
        append(&world, &log, vec![created(1, index, index as i64 * 10)]);
    }
    let segments = log.segments();
    let damaged = segments[1].first_index.get();
    let last = segments[2].first_index.get() - 1;
    world.close(storage, log);
    let paths = world.files(".log");
    let content = world.disk.contents(&paths[1]).unwrap();
    let wanted = marker(damaged);
    let position = content.windows(wanted.len()).position(|bytes| bytes == wanted).unwrap();
    world.disk.flip(&paths[1], position as u64, 1).unwrap();
    let search = |world: &World, index: u64| {
        let (storage, log) = world.open_log();
        let found = log.offset_at_create_time(
            Timestamp::new(index as i64 * 10),
            Offset::new(0)..Offset::MAX,
            &Transactions::default(),
        );
        let latest = log.max_create_time(Offset::new(0)..Offset::MAX, &Transactions::default()).unwrap();
        assert_eq!(latest, record(298, 995, 1), "other segments are not read");
        world.close(storage, log);
        found
    };
    let is_damage = |found| matches!(found, Err(ReadError::Damaged(damage)) if damage.file == paths[1]);
    assert!(is_damage(search(&world, damaged)));
    assert_eq!(search(&world, last).unwrap(), record(last * 3, last as i64 * 10, 1));
    assert_eq!(search(&world, 99).unwrap(), record(297, 990, 1));
    // Without its index, the create times of the damaged batch are unknown.
    for index in world.files(".index") {
        world.disk.remove_file(Path::new(&index)).unwrap();
    }
    assert!(is_damage(search(&world, last)));
    assert_eq!(search(&world, 99).unwrap(), record(297, 990, 1));
}
