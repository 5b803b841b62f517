//! The behaviour of a log if a segment cannot be deleted.

use crate::harness::*;
use std::io::ErrorKind;
use varve_env::disk::{CrashMode, OpKind};
use varve_storage::EndState;
use varve_types::{Index, Offset};

#[test]
fn a_failed_deletion_leaves_no_gap_after_a_truncation() {
    let mut world = World::new(15);
    let (storage, log) = world.open_log();
    for index in 0..4 {
        append(&world, &log, vec![entry(index, 1)]);
    }
    // The second segment supersedes entries of the first one, and the first one is trimmed.
    truncate(&world, &log, Some(1)).unwrap();
    append(&world, &log, vec![entry(2, 1)]);
    log.set_committed(Index::new(1));
    world.disk.fail_nth(OpKind::Remove, 0, ErrorKind::Other);
    delete_before(&log, Offset::new(2));
    world.run();
    assert_eq!(world.files(".log").len(), 2, "the deletion of the first segment fails");
    assert_eq!(log.first_index(), Index::new(2));
    truncate(&world, &log, Some(1)).unwrap();
    append(&world, &log, vec![entry(2, 1)]);
    let expected = all_entries(&log);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(log.damage(), None);
    log.set_committed(Index::new(2));
    delete_before(&log, Offset::new(2));
    world.run();
    assert_eq!(all_entries(&log), expected);
    assert_eq!(world.files(".log").len(), 1, "the next trim deletes it");
}

#[test]
fn segments_are_deleted_in_order_after_a_failure() {
    let world = World::new(16);
    let (storage, log) = world.open_log();
    for index in 0..6 {
        append(&world, &log, vec![entry(index, 1)]);
        roll(&world, &log);
    }
    log.set_committed(Index::new(5));
    world.disk.fail_nth(OpKind::Remove, 0, ErrorKind::Other);
    delete_before(&log, Offset::new(2));
    world.run();
    assert_eq!(world.files(".log").len(), 7, "the deletion of the first segment fails");
    world.disk.fail_nth(OpKind::Remove, 0, ErrorKind::Other);
    delete_before(&log, Offset::new(4));
    world.run();
    assert_eq!(world.files(".log").len(), 7, "it fails again, and later segments must wait");
    let mut crashed = world.copy();
    crashed.crash(CrashMode::SyncedOnly, None, None);
    let (_storage, found) = crashed.open_log();
    assert_eq!(found.damage(), None);
    delete_before(&log, Offset::new(5));
    world.run();
    assert_eq!(world.files(".log").len(), 2, "all trimmed segments are deleted");
    world.close(storage, log);
    let (_storage, log) = world.open_log();
    assert_eq!((log.damage(), log.first_index()), (None, Index::new(5)));
}

#[test]
fn a_deletion_that_fails_after_the_reset_of_an_idle_log_is_retried() {
    let world = World::new(17);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    // The first tick after an append does nothing, and the second one finds the log idle.
    let tick_twice = || {
        for _ in 0..2 {
            storage.tick();
            world.run();
        }
    };
    tick_twice();
    world.disk.fail_nth(OpKind::Remove, 0, ErrorKind::Other);
    let next_offset = Offset::new(50);
    let last = Some(id(1, 49));
    let state = EndState { next_offset, last, ..EndState::default() };
    change(&world, |done| log.reset(state, done)).unwrap();
    assert_eq!(world.files(".log").len(), 2, "the deletion of the old segment fails");
    tick_twice();
    assert_eq!(world.files(".log").len(), 1);
}
