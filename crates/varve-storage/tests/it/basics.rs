//! The behaviour of a log without faults.

use crate::harness::*;
use bytes::Bytes;
use std::sync::mpsc;
use varve_env::disk::{CrashMode, FaultyDisk, OpKind};
use varve_storage::{
    AppendError, BoundedRead, Entry, EntryKind, OpenError, ProducerCheck, ReadError, Retention, StopReason,
    TruncateError,
};
use varve_types::{Index, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// Appends entries `0..count` with three records each, one at a time.
fn filled(world: &World, log: &varve_storage::PartitionLog, count: u64) {
    for index in 0..count {
        append(world, log, vec![sized(index, 3, 1000)]);
    }
}

#[test]
fn appended_entries_can_be_read_by_index_and_offset() {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    assert_eq!((log.last_log_id(), log.durable_index()), (None, None));
    append(&world, &log, vec![blank(0), entry(1, 2), entry(2, 3)]);
    append(&world, &log, vec![command(1, 3, b"set"), entry(4, 1)]);
    assert_eq!(log.last_log_id(), Some(id(1, 4)));
    assert_eq!(log.durable_index(), Some(Index::new(4)));
    assert_eq!(log.next_offset(), Offset::new(6));
    assert_eq!(all_batches(&log), [(0, 2), (2, 3), (5, 1)]);
    let kinds: Vec<_> = all_entries(&log).iter().map(|entry| entry.kind).collect();
    use EntryKind::{Batch, Blank, Command};
    assert_eq!(kinds, [Blank, Batch, Batch, Command, Batch]);
    // The batch that contains the offset comes first, and the high watermark limits the read.
    let some = log.read(Offset::new(3), Offset::new(5), 1 << 20).unwrap();
    assert_eq!(some.iter().map(|b| b.batch.base_offset().get()).collect::<Vec<_>>(), [2]);
    assert!(log.read(Offset::new(6), Offset::MAX, 1).unwrap().is_empty());
    assert_eq!(log.log_id_at(Index::new(3)).unwrap(), Some(id(1, 3)));
    world.close(storage, log);
}

#[test]
fn a_read_of_one_entry_does_not_load_those_after_it() {
    let mut world = World::new(1);
    world.config.segment_bytes = 4 * 1024 * 1024;
    let (storage, log) = world.open_log();
    append(&world, &log, (0..1000).map(|index| sized(index, 1, 1000)).collect());
    // Opened again, so that the entries are not in memory.
    world.close(storage, log);
    let (storage, log) = world.open_log();
    let read_before = world.disk.read_bytes();
    let found = log.entries(Index::new(100), Index::new(101), usize::MAX).unwrap();
    let read_bytes = world.disk.read_bytes() - read_before;
    assert_eq!(found.len(), 1);
    assert!(read_bytes < 64 * 1024, "{read_bytes} bytes were read for an entry of about 1,000");
    world.close(storage, log);
}

#[test]
fn the_segment_size_can_change_while_the_log_is_open() {
    let world = World::new(1);
    let (storage, log) = world.open_log();
    filled(&world, &log, 100);
    let small = log.segments().len();
    assert!(small > 3, "the log must span segments: {:?}", log.segments());
    log.set_segment_bytes(u64::MAX);
    for index in 100..200 {
        append(&world, &log, vec![sized(index, 3, 1000)]);
    }
    assert_eq!(log.segments().len(), small, "all new entries fit into the last segment");
    world.close(storage, log);
}

#[test]
fn acknowledged_entries_survive_a_shutdown_and_a_crash() {
    for mode in [None, Some(CrashMode::ProcessOnly), Some(CrashMode::SyncedOnly), Some(CrashMode::Torn)] {
        let mut world = World::new(2);
        let (storage, log) = world.open_log();
        filled(&world, &log, 100);
        assert!(log.segments().len() > 3, "the log must span segments: {:?}", log.segments());
        let entries = all_entries(&log);
        let batches = all_batches(&log);
        let state = log.end_state();
        assert_eq!(entries.len(), 100);
        match mode {
            None => world.close(storage, log),
            Some(mode) => world.crash(mode, Some(storage), Some(log)),
        }
        let (storage, log) = world.open_log();
        assert_eq!(log.damage(), None);
        assert_eq!(log.end_state(), state, "{mode:?}");
        assert_eq!(log.durable_index(), Some(Index::new(99)));
        assert_eq!(all_batches(&log), batches, "{mode:?}");
        assert_eq!(all_entries(&log), entries, "{mode:?}");
        append(&world, &log, vec![entry(100, 1)]);
        assert_eq!(log.next_offset(), Offset::new(301));
        world.close(storage, log);
    }
}

#[test]
fn entries_can_be_read_before_they_are_durable() {
    let world = World::new(3);
    let (_storage, log) = world.open_log();
    let ack = submit(&log, vec![entry(0, 1), entry(1, 1)]).unwrap();
    assert!(take(&ack).is_none());
    assert_eq!(all_entries(&log).len(), 2);
    assert_eq!(log.durable_index(), None);
    let cached = log.try_read_cached(Offset::new(1), Offset::new(2), 1).unwrap();
    assert_eq!((cached[0].term, cached[0].append_time), (id(1, 1).term, time(1)));
    world.run();
    assert!(matches!(take(&ack), Some(Ok(()))));
    assert_eq!(log.durable_index(), Some(Index::new(1)));
}

#[test]
fn bounded_read_neither_reads_nor_keeps_a_larger_batch() {
    const LIMIT: usize = 100_000;
    let world = World::new(3);
    let (storage, log) = world.open_log();
    append(&world, &log, vec![sized(0, 1, 10), sized(1, 1, 5 * LIMIT)]);
    let too_large =
        BoundedRead::TooLarge { bytes: batch(1, 1, 5 * LIMIT).size_bytes(), append_time: time(1) };
    assert_eq!(log.read_within(Offset::new(1), Offset::MAX, LIMIT).unwrap(), too_large);
    world.close(storage, log);

    let (_storage, log) = world.open_log();
    let before = world.disk.read_bytes();
    assert_eq!(log.read_within(Offset::new(1), Offset::MAX, LIMIT).unwrap(), too_large);
    assert!((1..2 * LIMIT as u64).contains(&(world.disk.read_bytes() - before)));
    let small = log.read(Offset::new(0), Offset::MAX, LIMIT).unwrap().remove(0).batch.into_bytes();
    assert!(small.try_into_mut().unwrap().capacity() < 1_000, "it does not keep the buffer of the read");
}

#[test]
fn entries_that_do_not_follow_are_rejected() {
    let world = World::new(4);
    let (_storage, log) = world.open_log();
    append(&world, &log, vec![command(3, 0, b"x")]);
    let gap = submit(&log, vec![command(3, 1, b"y"), command(3, 3, b"z")]);
    assert!(matches!(gap, Err(AppendError::NotContiguous { expected, .. }) if expected == Index::new(2)));
    assert!(matches!(submit(&log, vec![command(2, 1, b"y")]), Err(AppendError::TermDecreased { .. })));
    let huge = command(3, 1, &vec![0; varve_storage::BODY_BYTES_MAX + 1]);
    assert!(matches!(submit(&log, vec![huge]), Err(AppendError::TooLarge { .. })));
    let no_batch = Entry { kind: EntryKind::Batch, ..command(3, 1, b"no batch") };
    assert!(matches!(submit(&log, vec![no_batch]), Err(AppendError::Malformed { .. })));
    assert_eq!(log.last_log_id(), Some(id(3, 0)));
    append(&world, &log, vec![command(3, 1, b"y")]);
}

#[test]
fn a_log_can_be_truncated_at_any_entry() {
    for last_kept in [None, Some(0), Some(20), Some(39), Some(41), Some(60), Some(98), Some(99)] {
        for restart in [false, true] {
            let mut world = World::new(6);
            let (mut storage, mut log) = world.open_log();
            filled(&world, &log, 100);
            let before = all_entries(&log);
            truncate(&world, &log, last_kept).unwrap();
            if restart {
                world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
                (storage, log) = world.open_log();
            }
            let kept = last_kept.map_or(0, |index| index as usize + 1);
            assert_eq!(log.damage(), None);
            assert_eq!(all_entries(&log), before[..kept], "{last_kept:?}");
            assert_eq!(log.next_offset(), Offset::new(kept as u64 * 3));
            let next = command(2, kept as u64, b"another");
            append(&world, &log, vec![next.clone(), entry_in_term(2, kept as u64 + 1)]);
            assert_eq!(all_batches(&log).len(), kept + 1);
            world.close(storage, log);
            let (_storage, log) = world.open_log();
            assert_eq!(all_entries(&log)[kept].body, next.body);
        }
    }
}

fn entry_in_term(term: u64, index: u64) -> Entry {
    Entry { log_id: id(term, index), ..entry(index, 1) }
}

#[test]
fn committed_entries_are_never_truncated() {
    let world = World::new(7);
    let (_storage, log) = world.open_log();
    filled(&world, &log, 10);
    log.set_committed(Index::new(5));
    log.set_committed(Index::new(2));
    assert!(matches!(truncate(&world, &log, Some(4)), Err(TruncateError::Committed { .. })));
    assert!(matches!(truncate(&world, &log, None), Err(TruncateError::Committed { .. })));
    assert!(matches!(truncate(&world, &log, Some(50)), Err(TruncateError::OutOfRange { .. })));
    truncate(&world, &log, Some(5)).unwrap();
    assert_eq!(log.last_log_id(), Some(id(1, 5)));
}

#[test]
fn appends_are_rejected_during_a_truncation() {
    let world = World::new(8);
    let (_storage, log) = world.open_log();
    filled(&world, &log, 3);
    log.truncate_after(Some(Index::new(1)), Box::new(|result| result.unwrap()));
    assert!(matches!(submit(&log, vec![blank(3)]), Err(AppendError::Truncating)));
    world.run();
    append(&world, &log, vec![blank(2)]);
}

/// The number of reads since the last call. The first call starts counting.
fn take_reads(disk: &FaultyDisk) -> usize {
    disk.take_ops().iter().filter(|op| op.kind == OpKind::Read).count()
}

#[test]
fn appends_do_not_wait_for_a_later_truncation() {
    let world = World::new(8);
    let (storage, log) = world.open_log();
    filled(&world, &log, 3);
    let other = storage.create_partition(PartitionId::new(22), world.config.clone()).unwrap();
    take_reads(&world.disk);
    let disk = world.disk.clone();
    let (sender, reads) = mpsc::channel();
    let done = Box::new(move |_: Result<(), AppendError>| sender.send(take_reads(&disk)).unwrap());
    other.append(vec![entry(0, 1)], done).unwrap();
    log.truncate_after(Some(Index::new(1)), Box::new(|result| result.unwrap()));
    world.run();
    assert_eq!(reads.try_recv(), Ok(0), "the truncation has read its segment before the append was answered");
    assert!(take_reads(&world.disk) > 0);
}

#[test]
fn a_truncation_reads_its_segment_once() {
    let mut world = World::new(8);
    world.config.segment_bytes = 1 << 26;
    let (_storage, log) = world.open_log();
    append(&world, &log, (0..4000).map(|index| sized(index, 1, 1000)).collect());
    take_reads(&world.disk);
    truncate(&world, &log, Some(3990)).unwrap();
    // Files are read in pieces of 1 MiB.
    let reads = take_reads(&world.disk);
    let pieces = log.size_bytes().div_ceil(1 << 20) as usize;
    assert!(pieces > 3 && reads < 2 * pieces, "{reads} reads for {pieces} pieces");
}

#[test]
fn trimming_deletes_whole_segments_that_are_committed() {
    let mut world = World::new(9);
    let (storage, log) = world.open_log();
    filled(&world, &log, 100);
    let segments = log.segments();
    delete_before(&log, Offset::new(200));
    world.run();
    assert_eq!(log.tail_start(), Offset::new(200));
    assert_eq!(log.segments(), segments, "uncommitted entries are not deleted");
    assert!(matches!(
        log.read(Offset::new(199), Offset::MAX, 1),
        Err(ReadError::Trimmed { tail_start }) if tail_start == Offset::new(200)
    ));
    log.set_committed(Index::new(50));
    delete_before(&log, Offset::new(200));
    world.run();
    let first = log.segments()[0];
    assert!(first.first_index <= Index::new(51) && first.first_index > Index::new(15), "{first:?}");
    log.set_committed(Index::new(99));
    delete_before(&log, Offset::new(300));
    world.run();
    assert_eq!(log.segments().len(), 1, "the last segment is never deleted");
    assert_eq!(log.tail_start(), Offset::new(300));
    assert!(matches!(log.entries(Index::new(0), Index::new(9), 9), Err(ReadError::Purged { .. })));
    let before = log.first_index().prev().unwrap();
    assert_eq!(log.log_id_at(before).unwrap(), Some(id(1, before.get())));
    let checkpoint = log.checkpoint_at_first_segment().unwrap();
    assert_eq!(checkpoint.last, Some(id(1, before.get())));
    let files = world.disk.files().len();
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    assert_eq!(world.disk.files().len(), files);
    let (_storage, log) = world.open_log();
    assert_eq!((log.damage(), log.segments().len()), (None, 1));
}

#[test]
fn the_last_segment_is_completed_once_all_its_records_are_trimmed() {
    let world = World::new(9);
    let (storage, log) = world.open_log();
    append(&world, &log, (0..3).map(|index| entry(index, 1)).collect());
    log.set_committed(Index::new(2));
    log.set_tail_start(Offset::new(2));
    assert!(!log.has_trimmed_segments());
    log.roll_trimmed();
    assert_eq!(log.segments().len(), 1, "a record is left");
    log.set_tail_start(Offset::new(3));
    assert!(log.has_trimmed_segments());
    // The new segment may use the whole reserve.
    world.disk.set_free_bytes(Some(100_000));
    storage.tick();
    world.run();
    log.roll_trimmed();
    assert_eq!(log.segments().len(), 2);
    log.purge(Index::new(2));
    world.run();
    assert_eq!((log.first_index(), world.files(".log").len()), (Index::new(3), 1));
    assert!(!log.has_trimmed_segments());
}

#[test]
fn a_checkpoint_can_be_read_before_the_file_of_its_segment_exists() {
    let world = World::new(18);
    let (_storage, log) = world.open_log();
    append(&world, &log, vec![entry(0, 1), entry(1, 2)]);
    log.set_committed(Index::new(1));
    log.set_tail_start(Offset::new(3));
    let state = log.end_state();
    log.roll();
    assert_eq!(log.checkpoint_after_purge().unwrap(), state, "the writer has not run yet");
    log.purge(Index::new(1));
    assert_eq!(log.checkpoint_at_first_segment().unwrap(), state);
    world.run();
    assert_eq!(world.files(".log").len(), 1, "the first segment is deleted");
    assert_eq!(log.checkpoint_at_first_segment().unwrap(), state, "the file contains the same state");
}

#[test]
fn a_trim_entry_deletes_nothing_before_it_is_committed() {
    let mut world = World::new(10);
    let (storage, log) = world.open_log();
    filled(&world, &log, 100);
    append(&world, &log, vec![Entry::trim(id(1, 100), time(100), Offset::new(300))]);
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(log.end_state().log_start_offset, Offset::new(300));
    log.set_committed(Index::new(99));
    log.purge(Index::new(99));
    world.run();
    assert_eq!((log.tail_start(), all_batches(&log).len()), (Offset::new(0), 100));
    truncate(&world, &log, Some(99)).unwrap();
    assert_eq!((log.tail_start(), all_batches(&log).len()), (Offset::new(0), 100));
}

#[test]
fn retention_keeps_at_least_the_configured_size() {
    let world = World::new(11);
    let (_storage, log) = world.open_log();
    filled(&world, &log, 100);
    let segments = log.segments();
    let size = segments.iter().map(|segment| segment.size_bytes).sum::<u64>();
    assert_eq!(size, log.size_bytes());
    let trim_point = |bytes| {
        log.set_retention(Retention { bytes: Some(bytes), age_ms: None });
        log.prepare_trim(Timestamp::new(0))
    };
    let without_first = size - segments[0].size_bytes;
    assert_eq!(trim_point(without_first + 1), None);
    assert_eq!(trim_point(without_first), Some(segments[1].base_offset));
    // The last segment is only enough for a value up to its size.
    let [.., previous, last] = &segments[..] else { panic!("the log must span segments: {segments:?}") };
    assert_eq!(trim_point(last.size_bytes + 1), Some(previous.base_offset));
    assert_eq!(trim_point(last.size_bytes), Some(last.base_offset));
}

#[test]
fn retention_limits_the_age() {
    let world = World::new(11);
    let (_storage, log) = world.open_log();
    filled(&world, &log, 100);
    let segments = log.segments();
    assert_eq!(log.prepare_trim(Timestamp::new(i64::MAX)), None);
    // The last entry of the second segment precedes the third segment.
    let newest = (segments[2].first_index.get() - 1) * 10;
    log.set_retention(Retention { bytes: None, age_ms: Some(100) });
    assert_eq!(log.prepare_trim(Timestamp::new(newest as i64 + 100)), Some(segments[1].base_offset));
    assert_eq!(log.prepare_trim(Timestamp::new(newest as i64 + 101)), Some(segments[2].base_offset));
    // If everything has expired, the last segment is completed after the others are trimmed, so that the next trim can
    // delete it.
    let last = segments.last().unwrap().base_offset;
    assert_eq!(log.prepare_trim(Timestamp::new(1_000_000)), Some(last));
    log.set_tail_start(last);
    assert_eq!(log.prepare_trim(Timestamp::new(1_000_000)), None);
    world.run();
    assert_eq!(log.prepare_trim(Timestamp::new(1_000_000)), Some(Offset::new(300)));
}

/// Each record would otherwise keep all earlier ones in its segment.
#[test]
fn occasional_records_do_not_delay_retention() {
    const START_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;
    let age = Retention { bytes: None, age_ms: Some(40 * HOUR_MS as i64) };
    let mut world = World::new(11);
    let (mut storage, mut log) = world.open_log();
    // The record with offset N is appended in hour N.
    for hour in 0..200 {
        if hour % 7 == 5 {
            world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
            (storage, log) = world.open_log();
        }
        log.set_retention(age);
        let now = Timestamp::new((START_MS + hour * HOUR_MS) as i64);
        append(&world, &log, vec![Entry { append_time: now, ..entry(hour, 1) }]);
        log.set_committed(Index::new(hour));
        if let Some(start) = log.prepare_trim(now) {
            delete_before(&log, start);
            world.run();
        }
        let oldest = log.tail_start().get();
        // Nothing is deleted early, or more than a quarter of the age late.
        let is_expected = (hour.min(40)..=50).contains(&(hour - oldest));
        assert!(is_expected, "in hour {hour}, the oldest record is of hour {oldest}");
        assert!(log.segments().len() < 8, "{:?}", log.segments());
    }
    world.close(storage, log);
}

#[test]
fn retention_completes_no_segment_without_records() {
    let world = World::new(11);
    let (_storage, log) = world.open_log();
    append(&world, &log, vec![blank(0)]);
    log.set_retention(Retention { bytes: None, age_ms: Some(100) });
    assert_eq!(log.prepare_trim(Timestamp::new(1_000_000)), None);
    world.run();
    assert_eq!(log.segments().len(), 1);
}

#[test]
fn an_offset_is_found_by_its_time() {
    let mut world = World::new(12);
    let (storage, log) = world.open_log();
    for index in 0..60 {
        append(&world, &log, vec![if index % 3 == 0 { blank(index) } else { sized(index, 2, 2000) }]);
    }
    for restart in [false, true] {
        let (_storage, log) = if restart {
            world.crash(CrashMode::SyncedOnly, Some(storage.clone()), None);
            world.open_log()
        } else {
            (storage.clone(), log.clone())
        };
        let batches: Vec<(i64, u64)> = all_entries(&log)
            .iter()
            .filter(|entry| entry.kind == EntryKind::Batch)
            .map(|entry| (entry.append_time.get(), entry.base_offset.get()))
            .collect();
        for wanted in [i64::MIN, 0, 1, 10, 11, 200, 205, 333, 580, 590, 591, i64::MAX] {
            let expected = batches.iter().find(|(time, _)| *time >= wanted).map(|(_, offset)| *offset);
            let found = log.offset_at_time(Timestamp::new(wanted)).unwrap();
            assert_eq!(found.map(Offset::get), expected, "time {wanted}");
        }
        delete_before(&log, Offset::new(21));
        assert_eq!(log.offset_at_time(Timestamp::new(0)).unwrap(), Some(Offset::new(21)));
        delete_before(&log, Offset::new(0));
    }
}

#[test]
fn a_trimmed_record_is_not_found_by_its_time_before_it_is_durable() {
    let world = World::new(12);
    let (_storage, log) = world.open_log();
    submit(&log, vec![entry(0, 1)]).unwrap();
    assert_eq!(log.offset_at_time(time(0)).unwrap(), Some(Offset::new(0)));
    log.set_tail_start(Offset::new(1));
    assert_eq!(log.offset_at_time(time(0)).unwrap(), None);
}

#[test]
fn reset_installs_a_state_without_its_entries() {
    let mut world = World::new(13);
    let (storage, log) = world.open_log();
    filled(&world, &log, 50);
    let mut state = log.end_state();
    state.last = Some(id(4, 1000));
    state.next_offset = Offset::new(5000);
    state.log_start_offset = Offset::new(4000);
    change(&world, |done| log.reset(state.clone(), done)).unwrap();
    assert_eq!(log.end_state(), state);
    append(&world, &log, vec![Entry { log_id: id(4, 1001), ..entry(1001, 2) }]);
    let state = log.end_state();
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!((log.damage(), log.end_state()), (None, state));
    assert_eq!(all_batches(&log), [(5000, 2)]);
    assert_eq!(log.segments().len(), 1);
}

#[test]
fn producer_state_survives_a_restart() {
    let mut world = World::new(14);
    let (storage, log) = world.open_log();
    let producer = |index: u64, sequence: i32| {
        let mut builder = varve_types::BatchBuilder::new(varve_types::Compression::None);
        builder.push(Timestamp::new(0), None, Some(&[7; 3000]), &[]).unwrap();
        let builder = builder.producer(ProducerId::new(9), ProducerEpoch::new(1), Sequence::new(sequence));
        Entry::batch(id(1, index), time(index), builder.build().unwrap())
    };
    for index in 0..60 {
        append(&world, &log, vec![producer(index, index as i32)]);
    }
    assert!(log.segments().len() > 2);
    let check = |log: &varve_storage::PartitionLog, sequence| {
        log.check_producer(ProducerId::new(9), ProducerEpoch::new(1), Sequence::new(sequence), 1)
    };
    let table = log.end_state().producers;
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(log.end_state().producers, table);
    assert_eq!(check(&log, 60), ProducerCheck::New);
    assert!(matches!(check(&log, 59), ProducerCheck::Duplicate { index, .. } if index == Index::new(59)));
    // Truncated batches no longer count.
    truncate(&world, &log, Some(30)).unwrap();
    assert_eq!(check(&log, 59), ProducerCheck::OutOfOrder { expected: Sequence::new(31) });
    assert!(matches!(check(&log, 30), ProducerCheck::Duplicate { .. }));
}

#[test]
fn many_producers_do_not_cause_a_segment_for_each_entry() {
    const PRODUCERS: u64 = 2000;
    let world = World::new(14);
    let (storage, log) = world.open_log();
    let first_batch_of = |producer: u64| {
        let mut builder = varve_types::BatchBuilder::new(varve_types::Compression::None);
        builder.push(Timestamp::new(0), None, Some(b"small"), &[]).unwrap();
        let id_of_producer = ProducerId::new(producer as i64);
        let builder = builder.producer(id_of_producer, ProducerEpoch::new(0), Sequence::new(0));
        Entry::batch(id(1, producer), time(producer), builder.build().unwrap())
    };
    append(&world, &log, (0..PRODUCERS).map(first_batch_of).collect());
    assert_eq!(log.end_state().producers.len() as u64, PRODUCERS);
    let checkpoint_bytes = log.end_state().encode().len() as u64;
    assert!(checkpoint_bytes > world.config.segment_bytes, "{checkpoint_bytes}");
    let segments = log.segments().len();
    assert!(segments < 20, "{PRODUCERS} small entries are in {segments} segments");
    world.close(storage, log);
}

#[test]
fn a_closed_partition_opens_again_while_old_handles_exist() {
    let world = World::new(16);
    let (storage, old) = world.open_log();
    filled(&world, &old, 100);
    assert!(old.segments().len() > 2);
    storage.close_partition(PARTITION).unwrap();
    storage.close_partition(PARTITION).unwrap();
    let log = storage.open_partition(PARTITION, world.config.clone()).unwrap();
    assert_eq!(all_entries(&log).len(), 100);
    append(&world, &log, vec![sized(100, 3, 1000)]);
    // The old handle cannot change the log, and does not report deleted files as damage.
    assert!(matches!(submit(&old, vec![sized(100, 3, 1000)]), Err(AppendError::Stopped(_))));
    log.set_committed(Index::new(99));
    delete_before(&log, Offset::new(150));
    world.run();
    assert!(matches!(old.offset_at_time(time(1)), Err(ReadError::Stopped(StopReason::Closed))));
    let kept = all_entries(&log).len();
    assert!(kept < 101);
    old.set_committed(Index::new(99));
    delete_before(&old, Offset::new(300));
    world.run();
    assert_eq!(all_entries(&log).len(), kept);
    drop(old);
    world.close(storage, log);
}

/// Appends entries, each when the one before it is durable.
fn append_one_by_one(log: varve_storage::PartitionLog, index: u64, end: u64) {
    if index < end {
        let next = log.clone();
        let done = Box::new(move |_: Result<(), AppendError>| append_one_by_one(next, index + 1, end));
        drop(log.append(vec![entry(index, 1)], done));
    }
}

#[test]
fn a_partition_can_be_closed_while_its_writer_always_has_work() {
    const ENTRIES: u64 = 1000;
    let world = World::new(16);
    let (storage, log) = world.open_log();
    let busy = storage.create_partition(PartitionId::new(22), world.config.clone()).unwrap();
    append_one_by_one(busy.clone(), 0, ENTRIES);
    let ack = submit(&log, vec![entry(0, 1)]).unwrap();
    storage.close_partition(PARTITION).unwrap();
    assert!(matches!(take(&ack), Some(Ok(()))));
    assert!(busy.last_log_id() < Some(id(1, ENTRIES - 1)), "closing waits until the other partition is idle");
    world.close(storage, busy);
}

#[test]
fn partitions_are_created_once_opened_once_and_removed() {
    let world = World::new(15);
    let (storage, log) = world.open_log();
    let again = storage.create_partition(PARTITION, world.config.clone());
    assert!(matches!(again, Err(OpenError::PartitionExists { .. })));
    let again = storage.open_partition(PARTITION, world.config.clone());
    assert!(matches!(again, Err(OpenError::PartitionOpen { .. })));
    let other = storage.create_partition(PartitionId::new(22), world.config.clone()).unwrap();
    assert_eq!(storage.partition_ids().unwrap(), [PARTITION, PartitionId::new(22)]);
    storage.remove_partition(PartitionId::new(22)).unwrap();
    assert!(matches!(submit(&other, vec![blank(0)]), Err(AppendError::Stopped(_))));
    assert_eq!(storage.partition_ids().unwrap(), [PARTITION]);
    let gone = storage.open_partition(PartitionId::new(22), world.config.clone());
    assert!(matches!(gone, Err(OpenError::NoSuchPartition { .. })));
    append(&world, &log, vec![blank(0)]);
    // A new partition with the same id contains nothing of the old one.
    let again = storage.create_partition(PartitionId::new(22), world.config.clone()).unwrap();
    append(&world, &again, vec![command(5, 0, b"new")]);
    assert_eq!(all_entries(&again)[0].body, "new");
}

#[test]
fn votes_identity_and_snapshots_are_durable() {
    let mut world = World::new(17);
    let (storage, log) = world.open_log();
    storage.set_node_file(Bytes::from_static(b"node 7")).unwrap();
    log.save_snapshot(Bytes::from_static(b"snapshot")).unwrap();
    for term in 1..200 {
        let group = PartitionId::new(term % 5);
        storage.votes().save(group, vote(term, term + 1), Box::new(|result| result.unwrap()));
        world.run();
        assert_eq!(storage.votes().get(group), Some(vote(term, term + 1)));
    }
    world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
    let (storage, log) = world.open_log();
    assert_eq!(storage.node_file().unwrap(), "node 7");
    assert_eq!(log.read_snapshot().unwrap().unwrap(), "snapshot");
    for group in 0..5 {
        assert_eq!(storage.votes().get(PartitionId::new(group)), Some(vote(195 + group, 196 + group)));
    }
    storage.votes().delete(PartitionId::new(3), Box::new(|result| result.unwrap()));
    world.run();
    world.close(storage, log);
    assert_eq!(world.open().votes().get(PartitionId::new(3)), None);
}

/// The addresses of the other nodes are written to it for as long as the node runs.
#[test]
fn node_file_that_was_set_aside_is_not_written_again() {
    let world = World::new(18);
    let storage = world.open();
    storage.set_node_file(Bytes::from_static(b"node 7")).unwrap();
    storage.set_node_file_aside().unwrap();
    assert!(storage.set_node_file(Bytes::from_static(b"node 7")).is_err());
    assert_eq!(storage.node_file(), None);
}

#[test]
fn deleted_votes_stay_deleted() {
    const GROUPS: u64 = 500;
    let mut world = World::new(19);
    let storage = world.open();
    let save = |group| {
        storage.votes().save(PartitionId::new(group), vote(1, 1), Box::new(|result| result.unwrap()));
    };
    (0..=GROUPS).for_each(save);
    world.run();
    drop(world.disk.take_ops());
    for group in 0..GROUPS {
        storage.delete_partition(PartitionId::new(group)).unwrap();
    }
    let rewritten = world.disk.take_ops().iter().filter(|op| op.kind == OpKind::Rename).count();
    assert_eq!(rewritten, 0, "deleting a vote must not rewrite the whole file");
    save(0);
    world.run();
    world.crash(CrashMode::SyncedOnly, Some(storage), None);
    let storage = world.open();
    let found: Vec<_> =
        (0..=GROUPS).filter(|group| storage.votes().get(PartitionId::new(*group)).is_some()).collect();
    assert_eq!(found, [0, GROUPS]);
}

#[test]
fn a_reused_file_never_restores_old_entries() {
    let mut world = World::new(18);
    let (storage, log) = world.open_log();
    filled(&world, &log, 60);
    log.set_committed(Index::new(59));
    delete_before(&log, Offset::new(180));
    world.run();
    assert!(world.disk.files().iter().any(|file| file.to_string_lossy().ends_with(".free")));
    let entries = all_entries(&log).len();
    // The next segments reuse the files of deleted ones, whose frames follow the new ones.
    for index in 60..80 {
        append(&world, &log, vec![sized(index, 1, 3000)]);
    }
    let expected = all_entries(&log);
    assert_eq!(expected.len(), entries + 20);
    world.crash(CrashMode::Torn, Some(storage), Some(log));
    let (storage, log) = world.open_log();
    assert_eq!(all_entries(&log), expected);
    world.crash(CrashMode::ProcessOnly, Some(storage), Some(log));
    let (_storage, log) = world.open_log();
    assert_eq!(all_entries(&log), expected);
    for index in 80..100 {
        append(&world, &log, vec![sized(index, 1, 3000)]);
    }
    assert_eq!((log.damage(), log.last_log_id()), (None, Some(id(1, 99))));
    assert_eq!(all_entries(&log).len(), entries + 40);
}
