//! Offline verification of a data directory.

use crate::harness::*;
use std::io::{ErrorKind, IoSlice};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use varve_env::disk::{CrashMode, Disk, OpKind, OpenMode, SalvageDisk};
use varve_storage::{EndState, Entry, Finding, LogId, OpenError, ReadOnlyStorage, Severity, Summary, verify};
use varve_types::{Index, Offset, Term, Timestamp};

fn run_verify(world: &World) -> (Summary, Vec<Finding>) {
    let mut findings = Vec::new();
    let summary = verify(&world.env().disk, Path::new(DIR), &mut |finding| findings.push(finding)).unwrap();
    (summary, findings)
}

fn filled(world: &World) {
    let (storage, log) = world.open_log();
    for index in 0..100 {
        append(world, &log, vec![sized(index, 3, 1000)]);
    }
    storage.set_node_file("me".into()).unwrap();
    storage.set_retention_time(Timestamp::new(5)).unwrap();
    log.save_snapshot("snapshot".into()).unwrap();
    world.close(storage, log);
}

#[test]
fn verification_changes_nothing() {
    let world = World::new(1);
    filled(&world);
    let before: Vec<_> = world.disk.files().iter().map(|f| world.disk.contents(f).unwrap()).collect();
    let (summary, findings) = run_verify(&world);
    assert_eq!(findings, []);
    assert_eq!((summary.partitions, summary.entries, summary.records), (1, 100, 300));
    assert!(summary.segments > 3 && summary.bytes > 300_000 && summary.damaged == 0);
    let after: Vec<_> = world.disk.files().iter().map(|f| world.disk.contents(f).unwrap()).collect();
    assert!(before == after, "nothing was changed");
}

#[test]
fn a_read_only_directory_can_be_verified() {
    let world = World::new(5);
    filled(&world);
    world.disk.set_read_only(true);
    let (summary, findings) = run_verify(&world);
    assert_eq!((findings, summary.entries), (Vec::new(), 100));
    // A copy may lack the lock file.
    world.disk.set_read_only(false);
    world.disk.remove_file(&Path::new(DIR).join("LOCK")).unwrap();
    world.disk.set_read_only(true);
    assert_eq!(run_verify(&world).0, summary);
}

#[test]
fn a_file_of_another_owner_is_no_damage() {
    let world = World::new(6);
    filled(&world);
    let is_denied = |opened_before: &u64| {
        let copy = world.copy();
        copy.disk.fail_nth(OpKind::Open, *opened_before, ErrorKind::PermissionDenied);
        verify(&copy.env().disk, Path::new(DIR), &mut |finding| panic!("{finding:?}")).is_err()
    };
    // All files except the lock, some of them twice.
    let files = world.disk.files().len() - 1;
    assert!((0..3 * files as u64).filter(is_denied).count() >= files);
}

#[test]
fn damage_in_every_kind_of_file_is_reported() {
    let world = World::new(2);
    filled(&world);
    for path in world.disk.files() {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name == "LOCK" {
            continue;
        }
        let len = world.disk.contents(&path).unwrap().len();
        // The middle of a batch or of a small file.
        let position = if name.ends_with(".log") { 10_000 } else { len.min(4096 + 64) / 2 } as u64;
        let copy = world.copy();
        copy.disk.flip(&path, position, 4).unwrap();
        let (summary, findings) = run_verify(&copy);
        let [finding] = &findings[..] else { panic!("{name}: {findings:?}") };
        assert_eq!(finding.file, path);
        let rebuilt = name.ends_with(".index") || ["tail", "snapshot", "clock"].contains(&name.as_str());
        assert_eq!(
            finding.severity,
            if rebuilt { Severity::Rebuilt } else { Severity::Damage },
            "{finding:?}"
        );
        assert_eq!(summary.damaged, u64::from(!rebuilt));
        if name.ends_with(".log") {
            assert!(finding.position <= position && finding.position + 3200 > position, "{finding:?}");
        }
    }
}

#[test]
fn a_damaged_snapshot_is_damage_only_if_it_has_replaced_commands() {
    for (deleted_records, expected) in [(0, Severity::Damage), (7, Severity::Rebuilt)] {
        let world = World::new(4);
        let (storage, log) = world.open_log();
        let last = Some(LogId::new(Term::new(1), Index::new(5)));
        let next_offset = Offset::new(deleted_records);
        let deleted = EndState { last, next_offset, log_start_offset: next_offset, ..EndState::default() };
        log.save_snapshot("snapshot".into()).unwrap();
        log.reset(deleted, Box::new(|result| result.unwrap()));
        world.close(storage, log);
        world.disk.flip(&world.files("snapshot")[0], 35, 4).unwrap();
        let (_, findings) = run_verify(&world);
        assert_eq!(findings.iter().map(|finding| finding.severity).collect::<Vec<_>>(), [expected]);
    }
}

#[test]
fn damage_to_an_indexed_frame_is_not_reported_as_a_wrong_index() {
    let world = World::new(9);
    filled(&world);
    let path = world.files(".log").remove(0);
    // In the first batch. The index of a segment always contains its first frame.
    world.disk.flip(&path, 5000, 4).unwrap();
    let (_, findings) = run_verify(&world);
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((&finding.file, finding.severity), (&path, Severity::Damage));
}

#[test]
fn remains_of_a_crash_are_no_damage() {
    let mut world = World::new(3);
    filled(&world);
    let (storage, log) = world.open_log();
    let next = log.last_log_id().unwrap().index.get() + 1;
    append(&world, &log, vec![entry(next, 1)]);
    world.crash(CrashMode::ProcessOnly, Some(storage), Some(log));
    // A partial frame at the end, an unfinished file, and an unknown file.
    let path = world.files(".log").pop().unwrap();
    let content = world.disk.contents(&path).unwrap();
    let end = content.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    let file = world.disk.open(&path, OpenMode::Write).unwrap();
    file.write_all_at(&mut [IoSlice::new(b"VRVFgarbage")], end.next_multiple_of(8)).unwrap();
    for name in ["x.log.tmp", "notes"] {
        world.disk.open(&path.with_file_name(name), OpenMode::CreateNew).unwrap();
    }
    let (summary, findings) = run_verify(&world);
    assert_eq!(summary.damaged, 0, "{findings:?}");
    assert!(findings.iter().all(|finding| finding.severity == Severity::Note));
    assert_eq!(findings.len(), 2, "{findings:?}");
}

#[test]
fn open_and_missing_directories_are_rejected() {
    let world = World::new(4);
    let (_storage, _log) = world.open_log();
    let refused = verify(&world.env().disk, Path::new(DIR), &mut |_| {});
    assert!(matches!(refused, Err(OpenError::Locked { .. })));
    let refused = verify(&world.env().disk, Path::new("elsewhere"), &mut |_| {});
    assert!(matches!(refused, Err(OpenError::File(_))));
}

/// The offsets of the batches in the partition, and the number of findings.
fn read_offsets(disk: &dyn Disk) -> (Vec<u64>, usize) {
    let storage = ReadOnlyStorage::open(disk, Path::new(DIR)).unwrap();
    let mut offsets = Vec::new();
    let mut findings = 0;
    let mut visit = |entry: Entry| {
        offsets.push(entry.base_offset.get());
        ControlFlow::Continue(())
    };
    storage.read_entries(PARTITION, &mut visit, &mut |_| findings += 1).unwrap();
    (offsets, findings)
}

#[test]
fn a_closed_log_can_be_read_without_changes() {
    let world = World::new(6);
    filled(&world);
    world.disk.set_read_only(true);
    assert_eq!(read_offsets(&world.disk), ((0..100).map(|index| index * 3).collect(), 0));
    let storage = ReadOnlyStorage::open(&world.disk, Path::new(DIR)).unwrap();
    assert_eq!(storage.partition_ids().unwrap(), [PARTITION]);
    assert_eq!(storage.end_state(PARTITION).unwrap().next_offset.get(), 300);
    assert_eq!(storage.snapshot(PARTITION).unwrap().unwrap(), "snapshot");
    let mut entries = 0;
    let mut stop = |_| {
        entries += 1;
        ControlFlow::Break(())
    };
    storage.read_entries(PARTITION, &mut stop, &mut |_| {}).unwrap();
    assert_eq!(entries, 1);
    world.disk.set_read_only(false);
    assert!(matches!(world.try_open(), Err(OpenError::Locked { .. })), "the directory is in use");
}

#[test]
fn entries_after_damage_are_read() {
    let world = World::new(7);
    filled(&world);
    world.disk.flip(&world.files(".log")[0], 10_000, 4).unwrap();
    let (offsets, findings) = read_offsets(&world.disk);
    assert_eq!((offsets.len(), offsets.last(), findings), (99, Some(&297), 1));
}

#[test]
fn damage_after_unreadable_sectors_is_reported() {
    let world = World::new(10);
    filled(&world);
    let segments = world.files(".log");
    world.disk.make_unreadable_at(&segments[0], 20_480..24_576).unwrap();
    world.disk.flip(&segments[1], 10_000, 4).unwrap();
    let (summary, findings) = run_verify(&world);
    let files: Vec<_> = findings.iter().map(|finding| &finding.file).collect();
    // The missing entries, the damaged one, and the unreadable sector.
    assert_eq!(files, [&segments[0], &segments[1], &segments[0]], "{findings:?}");
    assert_eq!((findings[2].severity, findings[2].position), (Severity::Damage, 20_480));
    assert_eq!(summary.damaged, 3);
    assert!((90..100).contains(&summary.entries), "{summary:?}");
}

#[test]
fn segments_around_unreadable_sectors_are_read() {
    let world = World::new(8);
    filled(&world);
    let segments = world.files(".log");
    let disk = SalvageDisk::new(Arc::new(world.disk.clone()));
    assert_eq!((read_offsets(&disk).0.len(), disk.unreadable()), (100, Vec::new()));
    world.disk.make_unreadable(&segments[1]).unwrap();
    let (offsets, findings) = read_offsets(&disk);
    assert_eq!((offsets.first(), offsets.last()), (Some(&0), Some(&297)));
    assert!((50..100).contains(&offsets.len()) && findings > 0, "{offsets:?}, {findings}");
    assert_eq!(disk.unreadable(), [(segments[1].clone(), 0)]);
    // The end of the log is found, too.
    world.disk.make_unreadable(segments.last().unwrap()).unwrap();
    let storage = ReadOnlyStorage::open(&disk, Path::new(DIR)).unwrap();
    assert!(storage.end_state(PARTITION).unwrap().next_offset.get() > 150);
}
