//! Breaks each rule for transactions in a correct history.

use varve_sim::check::TransactionViolation::{
    Duplicated, Hanging, NotAtomic, NotCopiedOnce, Phantom, Reordered, WrongRead, WrongStableOffset,
};
use varve_sim::check::{
    CommittedRead, Ending, PartitionHistory, ReplicaEnds, Transaction, TransactionViolation,
    check_transactions,
};

struct History {
    transactions: Vec<Transaction>,
    input: PartitionHistory,
    output: PartitionHistory,
}

fn ends(last_stable_offset: u64, high_watermark: u64) -> ReplicaEnds {
    ReplicaEnds { high_watermark, last_stable_offset }
}

/// Checks a correct history after a change. Producers 1 and 2 write, and producer 3 copies.
fn check_after(change: impl FnOnce(&mut History)) -> Vec<TransactionViolation> {
    let transaction = |producer, values: &[u64], copied: &[u64], ending| Transaction {
        producer,
        values: values.to_vec(),
        copied: copied.to_vec(),
        ending,
    };
    let mut history = History {
        transactions: vec![
            transaction(1, &[10, 11], &[], Ending::Committed),
            transaction(2, &[20, 21], &[], Ending::Unknown),
            transaction(1, &[30], &[], Ending::Aborted),
            transaction(1, &[40], &[], Ending::Committed),
            transaction(3, &[50], &[10], Ending::Unknown),
            transaction(3, &[60, 61], &[10, 20], Ending::Committed),
        ],
        input: PartitionHistory {
            log: vec![(0, 10), (1, 20), (2, 11), (3, 21), (8, 40)],
            reads: vec![CommittedRead { offsets: 2..8, records: vec![(2, 11), (3, 21)] }],
            states: vec![ends(6, 7), ends(0, 3), ends(1, 5), ends(0, 3)],
            final_state: ends(10, 10),
            copied_until: 2,
        },
        output: PartitionHistory { log: vec![(2, 60), (3, 61)], ..PartitionHistory::default() },
    };
    change(&mut history);
    check_transactions(&history.transactions, &[history.input, history.output])
}

#[test]
fn a_correct_history_has_no_violation() {
    assert_eq!(check_after(|_| {}), []);
}

#[test]
fn a_transaction_is_visible_once_or_not_at_all() {
    assert_eq!(check_after(|history| history.output.log.push((9, 99))), [Phantom(99)]);
    assert_eq!(check_after(|history| history.output.log.push((9, 40))), [Duplicated(40)]);
    let lost = check_after(|history| history.input.log.truncate(4));
    assert_eq!(lost, [NotAtomic { transaction: 3, ending: Ending::Committed, visible: 0, total: 1 }]);
    let aborted = check_after(|history| history.output.log.push((9, 30)));
    assert_eq!(aborted, [NotAtomic { transaction: 2, ending: Ending::Aborted, visible: 1, total: 1 }]);
    let torn = check_after(|history| history.transactions[1].values.push(22));
    assert_eq!(torn, [NotAtomic { transaction: 1, ending: Ending::Unknown, visible: 2, total: 3 }]);
}

#[test]
fn the_records_of_a_producer_are_in_order() {
    assert_eq!(check_after(|history| history.transactions[0].values.reverse()), [Reordered(11)]);
    assert_eq!(check_after(|history| history.transactions.swap(0, 3)), [Reordered(40)]);
}

#[test]
fn a_reader_sees_exactly_the_committed_records() {
    let skipped = vec![(2, 11)];
    let aborted = vec![(2, 11), (3, 21), (6, 30)];
    let repeated = vec![(1, 20), (2, 11), (3, 21)];
    for records in [skipped, aborted, repeated] {
        let found = check_after(|history| history.input.reads[0].records = records);
        assert!(matches!(found[..], [WrongRead { partition: 0, .. }]), "{found:?}");
    }
}

#[test]
fn the_output_of_a_copy_job_matches_its_offsets() {
    let skipped = check_after(|history| history.input.copied_until = 3);
    assert_eq!(skipped, [NotCopiedOnce { value: 11, copies: 0, expected: 1 }]);
    let offset_lost = check_after(|history| history.input.copied_until = 1);
    assert_eq!(offset_lost, [NotCopiedOnce { value: 20, copies: 1, expected: 0 }]);
    let twice = check_after(|history| history.output.log.insert(0, (0, 50)));
    assert_eq!(twice, [NotCopiedOnce { value: 10, copies: 2, expected: 1 }]);
}

#[test]
fn the_last_stable_offset_rises_to_the_high_watermark() {
    let fallen = ends(5, 8);
    let too_high = ends(9, 8);
    let unlike_another_replica = ends(7, 7);
    for state in [fallen, too_high, unlike_another_replica] {
        let found = check_after(|history| history.input.states.push(state));
        assert_eq!(found, [WrongStableOffset { partition: 0, state, before: 6 }]);
    }
    assert_eq!(check_after(|history| history.input.final_state = ends(9, 10)), [Hanging(0, ends(9, 10))]);
}
