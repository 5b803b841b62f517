//! Checks that a restored backup or a branch is one cut through the transactions of its source.

use crate::check::Transaction;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// A partition with transactions in a restored backup or a branch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionCopy {
    /// The offsets and values of all records that were ever committed in the source.
    pub source: Vec<(u64, u64)>,
    /// The first offset of the copy. Earlier records were trimmed.
    pub log_start: u64,
    /// The offsets and values of a committed read of the copy.
    pub records: Vec<(u64, u64)>,
    /// The committed offset of the copy job in the backup. `None` if the job does not read this partition, or if its output
    /// is not among the copied partitions.
    pub copied_until: Option<u64>,
}

/// A violated guarantee of a copy. Transactions are identified by their indexes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CutViolation {
    /// The copy has a record that its source has not committed at this offset.
    #[error("the copy holds value {value} at offset {offset}, which its source has not committed")]
    NotCommitted {
        /// The offset in the copy.
        offset: u64,
        /// The value.
        value: u64,
    },
    /// The copy has a part of a transaction.
    #[error("the copy holds value {present} of transaction {transaction}, but not value {absent}")]
    Torn {
        /// The transaction.
        transaction: usize,
        /// One of its values that the copy has.
        present: u64,
        /// One that it lacks.
        absent: u64,
    },
    /// The copy lacks a transaction that was acknowledged before the copy began.
    #[error("the copy lacks transaction {0}, which was acknowledged before it began")]
    Missing(usize),
    /// The offsets of the copy job are from another moment than its output.
    #[error("the copy job has the offset {copied_until}, which contradicts its output for offset {offset}")]
    WrongOffset {
        /// The committed offset in the backup.
        copied_until: u64,
        /// A record of the input.
        offset: u64,
    },
}

/// The records of a transaction that a copy has and lacks. Trimmed ones are in neither.
#[derive(Clone, Copy, Default)]
struct Found {
    present: Option<u64>,
    absent: Option<u64>,
}

/// Checks copies of some or all partitions of `transactions`. Those in `acknowledged` had been committed when the copy began.
///
/// 1. The copy has only committed records, at their offsets.
/// 2. It has each transaction whole or not at all, and all that are `acknowledged`.
/// 3. It has the output of the copy job for exactly the records below the job's offsets.
#[must_use]
pub fn check_cut(
    transactions: &[Transaction],
    acknowledged: &BTreeSet<usize>,
    partitions: &[PartitionCopy],
) -> Vec<CutViolation> {
    let mut origins = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        origins.extend(transaction.values.iter().map(|value| (*value, index)));
    }
    let mut violations = Vec::new();
    let mut committed = BTreeMap::<usize, Found>::new();
    for partition in partitions {
        let mut unmatched: BTreeSet<_> = partition.records.iter().copied().collect();
        for &(offset, value) in &partition.source {
            // The check of the source reports a value without a transaction.
            let Some(&origin) = origins.get(&value) else { continue };
            let found = committed.entry(origin).or_default();
            if unmatched.remove(&(offset, value)) {
                found.present = Some(value);
            } else if offset >= partition.log_start {
                found.absent = Some(value);
            }
        }
        violations.extend(
            unmatched.into_iter().map(|(offset, value)| CutViolation::NotCommitted { offset, value }),
        );
    }
    // For each value of the input, what the copy has of the transaction that has copied it.
    let mut outputs = BTreeMap::new();
    for (&transaction, &found) in &committed {
        outputs.extend(transactions[transaction].copied.iter().map(|value| (*value, found)));
        match (found.present, found.absent) {
            (Some(present), Some(absent)) => {
                violations.push(CutViolation::Torn { transaction, present, absent })
            }
            (None, Some(_)) if acknowledged.contains(&transaction) => {
                violations.push(CutViolation::Missing(transaction));
            }
            _ => {}
        }
    }
    for partition in partitions {
        let Some(copied_until) = partition.copied_until else { continue };
        for &(offset, value) in &partition.source {
            let output = outputs.get(&value).copied().unwrap_or(Found { present: None, absent: Some(value) });
            let contradiction = if offset < copied_until { output.absent } else { output.present };
            if contradiction.is_some() {
                violations.push(CutViolation::WrongOffset { copied_until, offset });
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transaction 0 writes to the input, 1 and 2 copy its records to the output, and 3 is aborted. The copy was made
    /// between 1 and 2.
    fn check_after(change: impl FnOnce(&mut PartitionCopy, &mut PartitionCopy)) -> Vec<CutViolation> {
        let transaction = |values: &[u64], copied: &[u64]| Transaction {
            values: values.to_vec(),
            copied: copied.to_vec(),
            ..Transaction::default()
        };
        let transactions = [
            transaction(&[10, 11], &[]),
            transaction(&[20], &[10]),
            transaction(&[30], &[11]),
            transaction(&[40], &[]),
        ];
        let source = vec![(0, 10), (1, 11)];
        let mut input =
            PartitionCopy { records: source.clone(), source, log_start: 0, copied_until: Some(1) };
        let mut output = PartitionCopy {
            source: vec![(0, 20), (2, 30)],
            records: vec![(0, 20)],
            ..PartitionCopy::default()
        };
        change(&mut input, &mut output);
        check_cut(&transactions, &BTreeSet::from([0]), &[input, output])
    }

    #[test]
    fn a_cut_may_be_trimmed() {
        assert_eq!(check_after(|_, _| {}), []);
        let trim = |input: &mut PartitionCopy, output: &mut PartitionCopy| {
            for partition in [input, output] {
                partition.log_start = 1;
                partition.records.remove(0);
            }
        };
        assert_eq!(check_after(trim), []);
    }

    #[test]
    fn torn_missing_and_aborted_transactions_are_found() {
        let torn = CutViolation::Torn { transaction: 0, present: 10, absent: 11 };
        assert_eq!(check_after(|input, _| input.records.truncate(1)), [torn]);
        assert_eq!(check_after(|input, _| input.records.clear()), [CutViolation::Missing(0)]);
        let aborted = CutViolation::NotCommitted { offset: 3, value: 40 };
        assert_eq!(check_after(|input, _| input.records.push((3, 40))), [aborted]);
    }

    #[test]
    fn offsets_of_another_moment_are_found() {
        let behind = CutViolation::WrongOffset { copied_until: 0, offset: 0 };
        assert_eq!(check_after(|input, _| input.copied_until = Some(0)), [behind]);
        let ahead = CutViolation::WrongOffset { copied_until: 2, offset: 1 };
        assert_eq!(check_after(|input, _| input.copied_until = Some(2)), [ahead]);
    }
}
