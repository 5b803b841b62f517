//! Checks transactions. Each record has a value of its own, which identifies its transaction, so no search is needed.

use std::collections::BTreeMap;
use std::ops::Range;
use thiserror::Error;

/// A transaction as its producer saw it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The instance of the producer. It runs one transaction at a time.
    pub producer: u64,
    /// The values of its records, in the order in which they were sent.
    pub values: Vec<u64>,
    /// The values of the records that it has copied, and whose offsets it commits.
    pub copied: Vec<u64>,
    /// How it has ended.
    pub ending: Ending,
}

/// What a producer knows about the end of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// The commit was acknowledged.
    Committed,
    /// No commit was sent, or it was refused.
    #[default]
    Aborted,
    /// A commit was sent, and may have had its effect.
    Unknown,
}

/// The observations of one partition with transactions. Nothing was trimmed or replaced in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionHistory {
    /// The offsets and values of a committed read at the end.
    pub log: Vec<(u64, u64)>,
    /// The committed reads during the run.
    pub reads: Vec<CommittedRead>,
    /// The states of any replicas during the run, in any order.
    pub states: Vec<ReplicaEnds>,
    /// The state after all transactions have ended or timed out.
    pub final_state: ReplicaEnds,
    /// The final committed offset of the copy job; 0 if it has none.
    pub copied_until: u64,
}

/// A read of committed records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedRead {
    /// The offsets that the reader has passed.
    pub offsets: Range<u64>,
    /// The offsets and values that it got.
    pub records: Vec<(u64, u64)>,
}

/// The ends of a replica at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaEnds {
    /// The first offset that is not replicated.
    pub high_watermark: u64,
    /// The first offset of an open transaction, or else the high watermark.
    pub last_stable_offset: u64,
}

/// A violated guarantee of transactions. Transactions and partitions are identified by their indexes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TransactionViolation {
    /// A log has a value that no transaction has sent.
    #[error("value {0} is visible, but no transaction has sent it")]
    Phantom(u64),
    /// A value is visible twice.
    #[error("value {0} is visible twice")]
    Duplicated(u64),
    /// The number of visible records contradicts the end of a transaction, or is neither all nor none.
    #[error("transaction {transaction} ({ending:?}) has {visible} of {total} records visible")]
    NotAtomic {
        /// The transaction.
        transaction: usize,
        /// How it has ended.
        ending: Ending,
        /// Its visible records.
        visible: usize,
        /// All its records.
        total: usize,
    },
    /// A record follows one that its producer has sent later.
    #[error("value {0} follows a later one of its producer")]
    Reordered(u64),
    /// A read differs from the final log.
    #[error("a reader of partition {partition} got {read:?}, where the log holds {expected:?}")]
    WrongRead {
        /// The partition.
        partition: usize,
        /// The read.
        read: CommittedRead,
        /// The offsets and values of the log.
        expected: Vec<(u64, u64)>,
    },
    /// The output of the copy job does not match its committed offsets.
    #[error("value {value} was copied {copies} times, but the committed offset requires {expected}")]
    NotCopiedOnce {
        /// The value in the input.
        value: u64,
        /// The visible transactions that have copied it.
        copies: usize,
        /// 1 below the committed offset, else 0.
        expected: usize,
    },
    /// A last stable offset is above the high watermark, or below that of an earlier state.
    #[error("partition {partition} had {state:?} after the last stable offset {before}")]
    WrongStableOffset {
        /// The partition.
        partition: usize,
        /// The state.
        state: ReplicaEnds,
        /// The last stable offset of the state before it.
        before: u64,
    },
    /// A transaction has never ended in a partition.
    #[error("partition {0} has an open transaction at the end: {1:?}")]
    Hanging(usize, ReplicaEnds),
}

/// The transaction of each value, and its position there.
type Origins = BTreeMap<u64, (usize, usize)>;

/// Checks transactions, given in the order of their starts, against all partitions that they have read and written:
///
/// 1. A transaction is visible with all its records, once, or with none, as its end requires.
/// 2. The records of a producer are in order. Those of different producers may alternate.
/// 3. Each reader saw exactly the records that the final log has at the offsets that it passed.
/// 4. The copy job has copied exactly the records below its committed offsets, once.
/// 5. The last stable offset never falls while the high watermark rises, and is equal to it at the end.
#[must_use]
pub fn check_transactions(
    transactions: &[Transaction],
    partitions: &[PartitionHistory],
) -> Vec<TransactionViolation> {
    let mut origins = Origins::new();
    for (index, transaction) in transactions.iter().enumerate() {
        origins.extend(transaction.values.iter().enumerate().map(|(at, value)| (*value, (index, at))));
    }
    let mut violations = Vec::new();
    let visible = check_atomicity(transactions, partitions, &origins, &mut violations);
    let mut copies = BTreeMap::<u64, usize>::new();
    for value in visible.iter().flat_map(|transaction| &transaction.copied) {
        *copies.entry(*value).or_default() += 1;
    }
    for (partition, history) in partitions.iter().enumerate() {
        let mut latest = BTreeMap::new();
        for &(offset, value) in &history.log {
            if let Some(&origin) = origins.get(&value)
                && latest.insert(transactions[origin.0].producer, origin) > Some(origin)
            {
                violations.push(TransactionViolation::Reordered(value));
            }
            let copies = copies.get(&value).copied().unwrap_or(0);
            let expected = usize::from(offset < history.copied_until);
            if copies != expected {
                violations.push(TransactionViolation::NotCopiedOnce { value, copies, expected });
            }
        }
        check_reads(partition, history, &mut violations);
        check_stable_offsets(partition, history, &mut violations);
    }
    violations
}

/// Returns the transactions that have a visible record.
fn check_atomicity<'a>(
    transactions: &'a [Transaction],
    partitions: &[PartitionHistory],
    origins: &Origins,
    violations: &mut Vec<TransactionViolation>,
) -> Vec<&'a Transaction> {
    let mut unseen = origins.clone();
    let mut counts = vec![0; transactions.len()];
    for &(_, value) in partitions.iter().flat_map(|history| &history.log) {
        match unseen.remove(&value) {
            Some((transaction, _)) => counts[transaction] += 1,
            None if origins.contains_key(&value) => violations.push(TransactionViolation::Duplicated(value)),
            None => violations.push(TransactionViolation::Phantom(value)),
        }
    }
    for (transaction, &visible) in counts.iter().enumerate() {
        let ending = transactions[transaction].ending;
        let total = transactions[transaction].values.len();
        let is_atomic = match ending {
            Ending::Committed => visible == total,
            Ending::Aborted => visible == 0,
            Ending::Unknown => visible == total || visible == 0,
        };
        if !is_atomic {
            violations.push(TransactionViolation::NotAtomic { transaction, ending, visible, total });
        }
    }
    transactions.iter().zip(counts).filter(|(_, count)| *count > 0).map(|(visible, _)| visible).collect()
}

fn check_reads(partition: usize, history: &PartitionHistory, violations: &mut Vec<TransactionViolation>) {
    let index_of = |offset: u64| history.log.partition_point(|record| record.0 < offset);
    for read in &history.reads {
        let expected = history.log.get(index_of(read.offsets.start)..index_of(read.offsets.end));
        if expected != Some(&read.records) {
            let expected = expected.unwrap_or_default().to_vec();
            violations.push(TransactionViolation::WrongRead { partition, read: read.clone(), expected });
        }
    }
}

/// The last stable offset only depends on the log below the high watermark. So the states of all replicas form one
/// sequence, even if a replica has applied its log again after a restart.
fn check_stable_offsets(
    partition: usize,
    history: &PartitionHistory,
    violations: &mut Vec<TransactionViolation>,
) {
    let mut states = history.states.clone();
    states.sort_unstable();
    let mut previous = ReplicaEnds::default();
    for state in states {
        let before = previous.last_stable_offset;
        let differs = state.high_watermark == previous.high_watermark && state != previous;
        if differs || !(before..=state.high_watermark).contains(&state.last_stable_offset) {
            violations.push(TransactionViolation::WrongStableOffset { partition, state, before });
        }
        previous = state;
    }
    if history.final_state.last_stable_offset != history.final_state.high_watermark {
        violations.push(TransactionViolation::Hanging(partition, history.final_state));
    }
}
