//! The files and directories in a data directory.

use crate::harness::*;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use varve_env::disk::{CrashMode, Disk, OpKind, OpenMode};
use varve_storage::{
    AppendError, OpenError, PartitionConfig, PartitionLog, QUARANTINED_MAX, ReadError, StopReason, Storage,
    list_files,
};
use varve_types::{Index, Offset, PartitionId};

#[test]
fn unknown_files_are_ignored() {
    let mut world = World::new(9);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1)]);
    world.close(storage, log);
    let dir = Path::new(DIR).join("partitions/0000000001");
    for name in ["notes.txt", "00000000000000000007.log", "half.tmp"] {
        world.disk.open(&dir.join(name), OpenMode::CreateNew).unwrap();
    }
    let (storage, log) = world.open_log();
    assert_eq!(all_entries(&log).len(), 1);
    world.crash(CrashMode::ProcessOnly, Some(storage), Some(log));
    let names: Vec<_> = world.files("").iter().map(|p| p.file_name().unwrap().to_os_string()).collect();
    assert!(names.contains(&"notes.txt".into()) && names.contains(&"00000000000000000007.log".into()));
    assert!(!names.contains(&"half.tmp".into()), "an incomplete file is removed");
}

#[test]
fn a_reused_file_is_no_longer_than_a_segment() {
    const SEGMENT_BYTES: u64 = 64 * 1024;
    let mut world = World::new(19);
    world.config.segment_bytes = 2 * SEGMENT_BYTES;
    let (storage, log) = world.open_log();
    for index in 0..10 {
        append(&world, &log, vec![sized(index, 1, 10_000)]);
    }
    roll(&world, &log);
    log.set_committed(Index::new(9));
    delete_before(&log, Offset::new(10));
    world.run();
    let len = |path: &Path| world.disk.contents(path).unwrap().len() as u64;
    let is_free = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "free");
    let pooled = world.disk.files().into_iter().find(is_free).expect("the file is kept for reuse");
    assert!(len(&pooled) > SEGMENT_BYTES);
    let config = PartitionConfig { segment_bytes: SEGMENT_BYTES, ..world.config.clone() };
    let _small = storage.create_partition(PartitionId::new(2), config).unwrap();
    assert!(!world.disk.exists(&pooled).unwrap(), "the file is reused");
    let in_small = |path: &PathBuf| path.starts_with(Path::new(DIR).join("partitions/0000000002"));
    let segment = world.files(".log").into_iter().find(in_small).unwrap();
    assert_eq!(len(&segment), SEGMENT_BYTES);
}

#[test]
fn files_are_listed_while_a_directory_is_removed() {
    let world = World::new(18);
    let (_storage, _log) = world.open_log();
    // The third directory is that of the partitions.
    world.disk.fail_nth(OpKind::List, 2, ErrorKind::NotFound);
    let files = list_files(&world.disk, Path::new(DIR), 100).unwrap();
    assert_eq!(files.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(), ["LOCK", "votes"]);
    let missing = list_files(&world.disk, Path::new("elsewhere"), 100);
    assert_eq!(missing.unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn the_whole_path_to_a_new_data_directory_is_synced() {
    let world = World::new(10);
    let dir = Path::new("/a/b/data");
    let synced = |world: &World| -> Vec<PathBuf> {
        let ops = world.disk.take_ops().into_iter();
        ops.filter(|op| op.kind == OpKind::SyncDir).map(|op| op.path).collect()
    };
    // An earlier start has created the directories and crashed before it synced them.
    world.disk.create_dir_all(dir).unwrap();
    synced(&world);
    drop(world.open_at(dir).unwrap());
    world.run();
    let found = synced(&world);
    for parent in ["/a/b", "/a", "/"] {
        assert!(found.contains(&parent.into()), "{parent} is not among {found:?}");
    }
    drop(world.open_at(dir).unwrap());
    assert!(
        !synced(&world).contains(&"/a/b".into()),
        "the path to an existing data directory is already durable"
    );
}

#[test]
fn incomplete_partition_directories_are_removed() {
    let world = World::new(11);
    let (storage, log) = world.open_log();
    world.close(storage, log);
    for name in ["0000000005.new", "0000000006.removed"] {
        let dir = Path::new(DIR).join("partitions").join(name);
        world.disk.create_dir_all(&dir).unwrap();
        world.disk.open(&dir.join("x.log"), OpenMode::CreateNew).unwrap();
    }
    let storage = world.open();
    assert_eq!(storage.partition_ids().unwrap(), [PARTITION]);
    assert!(world.disk.files().iter().all(|file| !file.ends_with("x.log")));
    storage.create_partition(PartitionId::new(5), world.config.clone()).unwrap();
}

/// Appends an entry and saves a vote.
fn append_and_vote(world: &World, storage: &Storage, log: &PartitionLog) {
    append(world, log, vec![entry(0, 1)]);
    storage.votes().save(PARTITION, vote(3, 1), Box::new(|result| result.unwrap()));
    world.run();
}

#[test]
fn only_the_newest_quarantined_directories_are_kept() {
    let world = World::new(12);
    let (storage, log) = world.open_log();
    append_and_vote(&world, &storage, &log);
    let asides: Vec<_> = (0..QUARANTINED_MAX + 3)
        .map(|_| {
            let aside = storage.quarantine_partition(PARTITION).unwrap().unwrap();
            let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
            storage.mark_rejoined(&log).unwrap();
            aside
        })
        .collect();
    assert!(asides.windows(2).all(|pair| pair[0] != pair[1]));
    let (old, kept) = asides.split_at(3);
    assert!(old.iter().all(|aside| !world.disk.exists(aside).unwrap()), "the oldest directories are removed");
    assert!(kept.iter().all(|aside| world.disk.exists(aside).unwrap()));
}

#[test]
fn a_quarantined_partition_keeps_its_files_and_can_be_recreated() {
    let mut world = World::new(12);
    let (storage, log) = world.open_log();
    append_and_vote(&world, &storage, &log);
    let mut asides = Vec::new();
    for _ in 0..2 {
        let before = world.files("").len();
        let aside = storage.quarantine_partition(PARTITION).unwrap().unwrap();
        assert!(world.disk.exists(&aside).unwrap() && !asides.contains(&aside));
        asides.push(aside);
        assert_eq!(world.files("").len(), before + 1, "no file is deleted, and a marker is created");
        assert_eq!(storage.partition_ids().unwrap(), []);
        assert!(storage.was_removed(PARTITION).unwrap());
        assert_eq!(storage.votes().get(PARTITION), Some(vote(3, 1)));
        let gone = storage.open_partition(PARTITION, world.config.clone());
        assert!(matches!(gone, Err(OpenError::NoSuchPartition { .. })));
        let created = storage.create_partition(PARTITION, world.config.clone()).unwrap();
        assert!(!storage.was_removed(PARTITION).unwrap(), "it was created again");
        storage.mark_rejoined(&created).unwrap();
    }
    assert!(matches!(submit(&log, vec![entry(1, 1)]), Err(AppendError::Stopped(_))));
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let storage = world.open();
    assert_eq!(storage.partition_ids().unwrap(), [PARTITION]);
    assert!(
        asides.iter().all(|aside| world.disk.exists(aside).unwrap()),
        "a restart keeps quarantined directories"
    );
    assert_eq!(storage.quarantine_partition(PartitionId::new(77)).unwrap(), None);
}

#[test]
fn removed_and_lost_partitions_are_distinguished() {
    let mut world = World::new(13);
    let (storage, log) = world.open_log();
    append_and_vote(&world, &storage, &log);
    storage.remove_partition(PARTITION).unwrap();
    // The replica had just rejoined when it was removed.
    storage.mark_rejoined(&log).unwrap();
    assert!(storage.was_removed(PARTITION).unwrap());
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let storage = world.open();
    assert!(storage.was_removed(PARTITION).unwrap() && storage.votes().get(PARTITION).is_some());
    assert_eq!(storage.votes().groups(), [PARTITION]);
    let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
    assert!(storage.is_rejoining(PARTITION).unwrap());
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let storage = world.open();
    assert!(storage.is_rejoining(PARTITION).unwrap(), "it has not rejoined yet");
    let log = storage.open_partition(PARTITION, world.config.clone()).unwrap();
    storage.mark_rejoined(&log).unwrap();
    assert!(!storage.is_rejoining(PARTITION).unwrap());
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    world.disk.remove_dir_all(&Path::new(DIR).join("partitions/0000000001")).unwrap();
    let storage = world.open();
    assert!(!storage.was_removed(PARTITION).unwrap(), "it was lost, not removed");
}

/// The removed replica had just rejoined.
#[test]
fn a_partition_that_was_created_again_is_only_complete_once_its_own_log_has_rejoined() {
    let world = World::new(19);
    let (storage, removed) = world.open_log();
    append_and_vote(&world, &storage, &removed);
    storage.remove_partition(PARTITION).unwrap();
    let created = storage.create_partition(PARTITION, world.config.clone()).unwrap();
    storage.mark_rejoined(&removed).unwrap();
    assert!(storage.is_rejoining(PARTITION).unwrap(), "the new log is empty");
    storage.mark_rejoined(&created).unwrap();
    assert!(!storage.is_rejoining(PARTITION).unwrap());
}

#[test]
fn a_deleted_partition_leaves_no_files() {
    let mut world = World::new(14);
    let (storage, log) = world.open_log();
    append_and_vote(&world, &storage, &log);
    storage.delete_partition(PARTITION).unwrap();
    storage.delete_partition(PARTITION).unwrap();
    assert_eq!((storage.votes().get(PARTITION), storage.was_removed(PARTITION).unwrap()), (None, false));
    // A partition that was already removed can be deleted too.
    let again = storage.create_partition(PARTITION, world.config.clone()).unwrap();
    storage.votes().save(PARTITION, vote(4, 1), Box::new(|result| result.unwrap()));
    world.run();
    storage.remove_partition(PARTITION).unwrap();
    storage.delete_partition(PARTITION).unwrap();
    assert!(!storage.was_removed(PARTITION).unwrap());
    drop(again);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    assert_eq!(world.open().votes().get(PARTITION), None);
    assert!(world.files("").iter().all(|path| !path.to_string_lossy().contains("0000000001")));
}

#[test]
fn a_failed_deletion_of_a_partition_can_be_repeated() {
    let world = World::new(17);
    let (storage, _log) = world.open_log();
    world.disk.fail_nth(OpKind::Remove, 0, ErrorKind::Other);
    assert!(matches!(storage.delete_partition(PARTITION), Err(OpenError::File(_))));
    assert!(!world.files(".log").is_empty(), "the directory was renamed, but not removed");
    storage.delete_partition(PARTITION).unwrap();
    assert_eq!(world.files("").len(), 0, "{:?}", world.files(""));
}

#[test]
fn handles_of_a_removed_partition_report_no_damage() {
    let world = World::new(15);
    let (storage, old) = world.open_log();
    for index in 0..40 {
        append(&world, &old, vec![sized(index, 1, 3000)]);
    }
    assert!(old.segments().len() > 1);
    storage.remove_partition(PARTITION).unwrap();
    // The first segment of the new partition has the same name.
    let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
    assert!(matches!(old.offset_at_time(time(1)), Err(ReadError::Stopped(StopReason::Closed))));
    assert_eq!((old.damage(), log.damage()), (None, None));
}

#[test]
fn handles_of_a_removed_partition_save_no_snapshot() {
    let world = World::new(16);
    let (storage, old) = world.open_log();
    storage.remove_partition(PARTITION).unwrap();
    let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
    let saved = old.save_snapshot("of the removed partition".into());
    assert!(matches!(saved, Err(OpenError::Stopped(StopReason::Closed))), "{saved:?}");
    assert_eq!(log.read_snapshot().unwrap(), None);
}

#[test]
fn a_new_partition_survives_a_kill_and_then_a_power_cut() {
    for steps in 0..12 {
        let mut world = World::new(40 + steps);
        let storage = world.open();
        world.disk.halt_after(steps);
        let log = storage.create_partition(PARTITION, world.config.clone()).ok();
        world.crash(CrashMode::ProcessOnly, Some(storage), log);
        let (storage, log) = world.open_log();
        append(&world, &log, vec![entry(0, 1)]);
        world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        let (_storage, log) = world.open_log();
        assert_eq!(all_entries(&log).len(), 1, "after {steps} steps");
    }
}

#[test]
fn a_crash_during_a_removal_leaves_the_partition_or_its_marker() {
    for quarantined in [false, true] {
        for steps in 0..12 {
            let mut world = World::new(20 + steps);
            let (storage, log) = world.open_log();
            append_and_vote(&world, &storage, &log);
            world.disk.halt_after(steps);
            let removed = if quarantined {
                storage.quarantine_partition(PARTITION).map(drop)
            } else {
                storage.remove_partition(PARTITION)
            };
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
            let storage = world.open();
            let is_here = storage.partition_ids().unwrap() == [PARTITION];
            assert!(is_here || storage.was_removed(PARTITION).unwrap(), "after {steps} steps");
            assert!(!(is_here && removed.is_ok()), "after {steps} steps");
            if is_here {
                let log = storage.open_partition(PARTITION, world.config.clone()).unwrap();
                assert_eq!(all_entries(&log).len(), 1, "after {steps} steps");
            }
        }
    }
}

#[test]
fn a_crash_during_a_second_removal_keeps_the_marker() {
    for steps in 0..12 {
        let mut world = World::new(60 + steps);
        let (storage, removed) = world.open_log();
        append_and_vote(&world, &storage, &removed);
        storage.remove_partition(PARTITION).unwrap();
        drop(removed);
        let log = storage.create_partition(PARTITION, world.config.clone()).unwrap();
        world.disk.halt_after(steps);
        drop(storage.remove_partition(PARTITION));
        world.crash(CrashMode::ProcessOnly, Some(storage), Some(log));
        // Otherwise the new, empty replica would count as complete, and could vote.
        let storage = world.open();
        let was_removed = storage.was_removed(PARTITION);
        let is_rejoining = storage.is_rejoining(PARTITION);
        assert!(was_removed.unwrap() || is_rejoining.unwrap(), "after {steps} steps");
    }
}
