//! Histories of compacted partitions. A value is written as `key * 100 + number`, and the number 0 is a deletion.

use crate::check::generated::generate;
use varve_sim::check::{
    Deletions, Event, Outcome, Request, Update, Violation, check, check_compacted, check_compacted_copy,
    check_copy,
};
use varve_types::Offset;

fn update_of(value: u64) -> Update {
    Update { key: value / 100, is_deletion: value.is_multiple_of(100) }
}

fn append(value: u64, offset: u64) -> (Request, Outcome) {
    (Request::Append { value }, Outcome::Appended { offset })
}

fn unknown(value: u64) -> (Request, Outcome) {
    (Request::Append { value }, Outcome::Unknown)
}

/// A read from the start of the log to its end.
fn read(values: &[Option<u64>]) -> (Request, Outcome) {
    let high_watermark = values.len() as u64;
    let outcome = Outcome::Read { first_offset: 0, values: values.to_vec(), high_watermark };
    (Request::Read { session: 1, linearizable: false }, outcome)
}

/// The operations run one after another, and are numbered from 0.
fn history(operations: &[(Request, Outcome)]) -> Vec<Event> {
    let mut events = Vec::new();
    for (op, (request, outcome)) in (0..).zip(operations.iter().cloned()) {
        events.push(Event::Invoke { op, at_ns: op * 10, request });
        events.push(Event::Complete { op, at_ns: op * 10 + 5, outcome });
    }
    events
}

fn violations(
    operations: &[(Request, Outcome)],
    log: &[Option<u64>],
    deletions: Deletions,
) -> Vec<Violation> {
    check_compacted(&history(operations), log, update_of, deletions)
}

#[test]
fn a_correctly_compacted_log_has_no_violations() {
    let update_of: fn(u64) -> Update =
        |value| Update { key: value % 7, is_deletion: value.is_multiple_of(3) };
    for seed in 0..200 {
        for deletions in [Deletions::Kept, Deletions::Expire] {
            let generated = generate(seed);
            let mut log = Vec::new();
            for (index, value) in generated.log.iter().enumerate() {
                let Update { key, is_deletion } = update_of(*value);
                let is_replaced = generated.log[index + 1..].iter().any(|later| update_of(*later).key == key);
                let has_expired = is_deletion && deletions == Deletions::Expire;
                log.push((!is_replaced && !has_expired).then_some(*value));
            }
            assert!(log.contains(&None));
            assert_eq!(check_compacted(&generated.events, &log, update_of, deletions), [], "seed {seed}");
        }
    }
}

#[test]
fn a_log_without_compaction_has_no_gaps() {
    let events = history(&[append(101, 0), append(102, 1), read(&[None, Some(102)])]);
    let missing = Violation::Missing { op: 2, offset: Offset::new(0) };
    assert_eq!(check(&events, Offset::new(0), &[101, 102]), [missing]);
}

#[test]
fn a_read_lacks_a_record_only_after_it_was_replaced() {
    let log = [None, Some(201), Some(102)];
    let after = [append(101, 0), append(201, 1), append(102, 2), read(&log)];
    assert_eq!(violations(&after, &log, Deletions::Expire), []);
    let before = [append(101, 0), append(201, 1), read(&log[..2]), append(102, 2)];
    let missing = Violation::Missing { op: 2, offset: Offset::new(0) };
    assert_eq!(violations(&before, &log, Deletions::Expire), [missing]);
}

#[test]
fn the_newest_record_of_a_key_remains() {
    let operations = [append(101, 0), append(102, 1), append(201, 2)];
    for log in [[Some(101), None, Some(201)], [None, None, Some(201)]] {
        let removed = Violation::NewestRemoved { key: 1, offset: Offset::new(1) };
        assert_eq!(violations(&operations, &log, Deletions::Expire), [removed]);
    }
}

#[test]
fn a_deletion_remains_until_it_expires() {
    let log = [None, None, Some(201)];
    let operations = [append(101, 0), append(100, 1), append(201, 2), read(&log)];
    assert_eq!(violations(&operations, &log, Deletions::Expire), []);
    let offset = Offset::new(1);
    assert_eq!(
        violations(&operations, &log, Deletions::Kept),
        [Violation::Missing { op: 3, offset }, Violation::NewestRemoved { key: 1, offset }]
    );
}

#[test]
fn the_value_of_a_deleted_key_does_not_return() {
    let operations = [append(101, 0), append(100, 1), append(201, 2)];
    let undone = Violation::DeletionUndone { key: 1, offset: Offset::new(1), older: Offset::new(0) };
    assert_eq!(violations(&operations, &[Some(101), None, Some(201)], Deletions::Expire), [undone]);
}

#[test]
fn a_record_keeps_its_offset() {
    let operations = [append(101, 0), append(102, 1), append(201, 2)];
    let found = violations(&operations, &[Some(102), None, Some(201)], Deletions::Kept);
    assert!(found.iter().any(|violation| matches!(violation, Violation::Lost { op: 0, .. })), "{found:?}");
}

#[test]
fn reads_of_removed_records_are_checked() {
    let operations = [append(101, 0), read(&[Some(109)]), append(102, 1)];
    let wrong = Violation::WrongValue { op: 1, offset: Offset::new(0), value: 109, found: Some(101) };
    assert_eq!(violations(&operations, &[None, Some(102)], Deletions::Kept), [wrong]);
}

#[test]
fn each_gap_belongs_to_an_append() {
    let log = [None, Some(102)];
    assert_eq!(violations(&[unknown(101), append(102, 1)], &log, Deletions::Kept), []);
    let never_appended = Violation::NeverAppended { offset: Offset::new(0) };
    assert_eq!(violations(&[append(102, 1)], &log, Deletions::Kept), [never_appended]);
}

#[test]
fn an_expired_deletion_with_an_unknown_outcome_may_have_removed_its_key() {
    let log = [None, None, Some(201)];
    let operations = |value| [append(101, 0), unknown(value), append(201, 2), read(&log)];
    assert_eq!(violations(&operations(100), &log, Deletions::Expire), []);
    let removed = Violation::NewestRemoved { key: 1, offset: Offset::new(0) };
    for value in [102, 300] {
        assert!(violations(&operations(value), &log, Deletions::Expire).contains(&removed), "{value}");
    }
}

#[test]
fn a_copy_is_a_prefix_with_all_acknowledged_records() {
    let log = [Some(101), Some(201), Some(102)];
    let [min, max] = [2, 3].map(Offset::new);
    assert_eq!(check_copy(&log, &log[..2], min), []);
    assert_eq!(check_copy(&log, &log[..1], min), [Violation::CopyEnd { end: Offset::new(1), min, max }]);
    let gap = Violation::CopyDiffers { offset: Offset::new(0), found: None, expected: Some(101) };
    assert_eq!(check_copy(&log, &[None, Some(201)], min), [gap]);
}

#[test]
fn a_compacted_copy_has_the_records_that_were_the_newest_at_its_end() {
    let events = history(&[append(101, 0), unknown(201), append(102, 2), append(202, 3)]);
    let log = [None, None, Some(102), Some(202)];
    let check = |copy: &[Option<u64>]| {
        check_compacted_copy(&events, &log, copy, Offset::new(1), update_of, Deletions::Kept)
    };
    assert_eq!(check(&[Some(101), Some(201)]), []);
    assert_eq!(check(&[None, Some(201), Some(102)]), []);
    assert_eq!(check(&[None, Some(201)]), [Violation::NewestRemoved { key: 1, offset: Offset::new(0) }]);
    let invented = Violation::CopyDiffers { offset: Offset::new(1), found: Some(301), expected: None };
    assert_eq!(check(&[Some(101), Some(301)]), [invented]);
}
