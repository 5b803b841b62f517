//! The journal of a run: the operations of all clients by partition, and all events of the simulation, in
//! order.

use super::load::CLIENT_HOSTS;
use super::plan::{Compaction, TRANSACTION_PARTITIONS};
use super::report::{Counter, Totals};
use super::text::{INVALID, OVERHEAD_BYTES, size_bytes, update_of};
use crate::check::{
    Commit, CutViolation, Ending, Event, GroupViolation, Outcome, Ownership, PartitionCopy, PartitionHistory,
    Request, Transaction, TransactionViolation, Violation, check, check_compacted, check_compacted_copy,
    check_copy, check_cut, check_group, check_transactions,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use varve_client::types::Offset;

/// A partition of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicPartition {
    pub(super) topic: &'static str,
    /// The number of the partition in its topic.
    pub(super) number: u32,
}

/// An operation of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Op {
    partition: TopicPartition,
    /// The time of its start, which is unique.
    number: u64,
}

/// The highest offsets before which the operator has trimmed a partition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trims {
    pub(super) requested: u64,
    pub(super) acknowledged: u64,
}

/// The journal of a run. Clones share it.
///
/// Events are numbered in the order in which they occur in the single thread of the simulation. The number is
/// used as their time, which gives a total order even if the clocks of the hosts differ by a step.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal(Rc<RefCell<JournalState>>);

#[derive(Debug, Default)]
struct JournalState {
    time: u64,
    sessions: u64,
    values: u64,
    histories: BTreeMap<TopicPartition, Vec<Event>>,
    /// The history of owners in the consumer group.
    owners: BTreeMap<TopicPartition, Vec<Ownership>>,
    /// In the order of their starts.
    transactions: Vec<Transaction>,
    transaction_partitions: BTreeMap<TopicPartition, PartitionHistory>,
    trims: BTreeMap<TopicPartition, Trims>,
    digest: DefaultHasher,
    counts: Totals,
    violations: Vec<String>,
}

impl Journal {
    /// Records an event in the digest and the trace.
    pub(super) fn note(&self, text: &str) {
        tracing::info!("{text}");
        text.hash(&mut self.0.borrow_mut().digest);
    }

    /// Returns a value that was never used before.
    pub(super) fn value(&self) -> u64 {
        let mut state = self.0.borrow_mut();
        state.values += 1;
        state.values
    }

    /// Returns the number of a new consumer session (see [`Request::Read`]), or instance of a transactional producer.
    pub(super) fn session(&self) -> u64 {
        let mut state = self.0.borrow_mut();
        state.sessions += 1;
        state.sessions
    }

    /// Records the start of an operation. Call it before sending the request.
    pub(super) fn begin(&self, partition: TopicPartition, request: Request) -> Op {
        if let Request::Append { value } = request {
            self.0.borrow_mut().counts.raise(Counter::ProducedBytes, size_bytes(value));
        }
        let number = self.next_time();
        self.record(partition, Event::Invoke { op: number, at_ns: number, request });
        Op { partition, number }
    }

    /// Records the end of an operation. Call it after receiving the response.
    pub(super) fn end(&self, op: Op, outcome: Outcome) {
        self.count(match outcome {
            Outcome::Appended { .. } => Counter::Acks,
            Outcome::Read { .. } => Counter::Reads,
            Outcome::Failed => Counter::Rejections,
            Outcome::Unknown => Counter::UnknownOutcomes,
        });
        self.record(op.partition, Event::Complete { op: op.number, at_ns: self.next_time(), outcome });
    }

    /// Returns the time of the next event.
    pub(super) fn next_time(&self) -> u64 {
        let mut state = self.0.borrow_mut();
        state.time += 1;
        state.time
    }

    /// Records that a member of the consumer group has received a partition. Returns the number of the ownership.
    pub(super) fn new_owner(&self, partition: TopicPartition) -> usize {
        let started_ns = self.next_time();
        let mut state = self.0.borrow_mut();
        let owners = state.owners.entry(partition).or_default();
        owners.push(Ownership { started_ns, ..Ownership::default() });
        let number = owners.len() - 1;
        drop(state);
        self.note(&format!("{partition:?} has owner {number}"));
        number
    }

    /// Records that an owner has processed the records from `first` to `next`.
    pub(super) fn note_processed(&self, partition: TopicPartition, owner: usize, first: u64, next: u64) {
        self.with_owner(partition, owner, |owner| {
            owner.first_offset.get_or_insert(first);
            owner.next_offset = next;
        });
    }

    /// Records an acknowledged commit of an owner.
    pub(super) fn note_commit(&self, partition: TopicPartition, owner: usize, offset: u64, invoked_ns: u64) {
        let completed_ns = self.next_time();
        let commit = Commit { offset, invoked_ns, completed_ns };
        self.with_owner(partition, owner, |owner| owner.commits.push(commit));
    }

    fn with_owner(&self, partition: TopicPartition, owner: usize, change: impl FnOnce(&mut Ownership)) {
        let mut state = self.0.borrow_mut();
        if let Some(owner) = state.owners.get_mut(&partition).and_then(|owners| owners.get_mut(owner)) {
            change(owner);
        }
    }

    /// Returns the offset up to which the consumer group has processed a partition.
    pub(super) fn processed(&self, partition: TopicPartition) -> u64 {
        let state = self.0.borrow();
        let owners = state.owners.get(&partition).into_iter().flatten();
        owners.map(|owner| owner.next_offset).max().unwrap_or_default()
    }

    /// Checks the history of the consumer group in a partition against its final log.
    pub(super) fn check_group(&self, partition: TopicPartition, log: &[Option<u64>]) -> Vec<GroupViolation> {
        check_group(self.0.borrow().owners.get(&partition).map_or(&[], Vec::as_slice), log)
    }

    /// Records the start of a transaction, and returns its number. It counts as aborted until it gets another ending.
    pub(super) fn begin_transaction(&self, producer: u64) -> usize {
        let transactions = &mut self.0.borrow_mut().transactions;
        transactions.push(Transaction { producer, ..Transaction::default() });
        transactions.len() - 1
    }

    /// Returns a new value for a record of a transaction. Call it before sending the record.
    pub(super) fn value_in(&self, transaction: usize) -> u64 {
        let value = self.value();
        self.note(&format!("transaction {transaction} has value {value}"));
        let mut state = self.0.borrow_mut();
        state.transactions[transaction].values.push(value);
        state.counts.raise(Counter::ProducedBytes, OVERHEAD_BYTES);
        value
    }

    /// Records that a transaction copies a value.
    pub(super) fn note_copied(&self, transaction: usize, value: u64) {
        self.note(&format!("transaction {transaction} copies value {value}"));
        self.0.borrow_mut().transactions[transaction].copied.push(value);
    }

    /// Records what the producer knows about the end of a transaction. Call it before sending a commit, and afterwards.
    pub(super) fn end_transaction(&self, transaction: usize, ending: Ending) {
        self.note(&format!("transaction {transaction} is {ending:?}"));
        let mut state = self.0.borrow_mut();
        state.transactions[transaction].ending = ending;
        if ending == Ending::Committed && !state.transactions[transaction].values.is_empty() {
            state.counts.raise(Counter::Commits, 1);
        }
    }

    /// Records that a record without a transaction was acknowledged. The checker treats it as a transaction of its own.
    pub(super) fn acknowledge_plain_record(&self, transaction: usize) {
        self.note(&format!("the record of transaction {transaction} is acknowledged"));
        self.0.borrow_mut().transactions[transaction].ending = Ending::Committed;
        self.count(Counter::Acks);
    }

    /// The transactions whose commit was acknowledged.
    pub(super) fn committed_transactions(&self) -> BTreeSet<usize> {
        let transactions = &self.0.borrow().transactions;
        (0..transactions.len()).filter(|number| transactions[*number].ending == Ending::Committed).collect()
    }

    /// Checks copies of partitions with transactions, which must have the `acknowledged` ones.
    pub(super) fn check_cut(
        &self,
        acknowledged: &BTreeSet<usize>,
        copies: &[PartitionCopy],
    ) -> Vec<CutViolation> {
        check_cut(&self.0.borrow().transactions, acknowledged, copies)
    }

    /// Records an observation of a partition with transactions.
    pub(super) fn with_partition<T>(
        &self,
        partition: TopicPartition,
        change: impl FnOnce(&mut PartitionHistory) -> T,
    ) -> T {
        change(self.0.borrow_mut().transaction_partitions.entry(partition).or_default())
    }

    /// Records or reads the trims of a partition.
    pub(super) fn with_trims<T>(&self, partition: TopicPartition, change: impl FnOnce(&mut Trims) -> T) -> T {
        change(self.0.borrow_mut().trims.entry(partition).or_default())
    }

    /// The offset before which no consumer and no member of the group needs a record of a partition any more.
    pub(super) fn passed_by_all_readers(&self, partition: TopicPartition) -> u64 {
        let state = self.0.borrow();
        if let Some(history) = state.transaction_partitions.get(&partition) {
            return history.reads.last().map_or(0, |read| read.offsets.end);
        }
        let mut consumers = BTreeMap::new();
        let mut sessions = BTreeMap::new();
        for event in state.histories.get(&partition).into_iter().flatten() {
            match event {
                Event::Invoke { op, request: Request::Read { session, linearizable: false }, .. } => {
                    sessions.insert(op, session);
                }
                Event::Complete { op, outcome: Outcome::Read { high_watermark, .. }, .. } => {
                    consumers.extend(sessions.get(op).map(|session| (*session, *high_watermark)));
                }
                _ => {}
            }
        }
        if consumers.len() < CLIENT_HOSTS.len() {
            return 0;
        }
        let commits = state.owners.get(&partition).into_iter().flatten().flat_map(|owner| &owner.commits);
        let committed = commits.map(|commit| commit.offset).max().unwrap_or(0);
        consumers.into_values().fold(committed, u64::min)
    }

    /// Checks that the topic `name`, a partition or a copy of it, lacks only records that the operator has trimmed.
    pub(super) fn check_log_start(&self, partition: TopicPartition, name: &str, log_start: u64) {
        let trims = self.with_trims(partition, |trims| *trims);
        let lowest = if name == partition.topic { trims.acknowledged } else { 0 };
        if !(lowest..=trims.requested).contains(&log_start) {
            self.report_violation(format!(
                "{name}/{} starts at {log_start} after {trims:?}",
                partition.number
            ));
        }
    }

    /// Completes the final log of a partition with the trimmed records, as its consumers have read them.
    pub(super) fn add_trimmed(&self, partition: TopicPartition, log_start: u64, log: &mut [Option<u64>]) {
        for event in self.0.borrow().histories.get(&partition).into_iter().flatten() {
            let Event::Complete { outcome: Outcome::Read { first_offset, values, .. }, .. } = event else {
                continue;
            };
            for (offset, value) in (*first_offset..log_start).zip(values) {
                log[offset as usize] = log[offset as usize].or(*value);
            }
        }
    }

    /// Checks all transactions. The result is empty unless the final logs were read.
    pub(super) fn check_transactions(&self) -> Vec<TransactionViolation> {
        let state = self.0.borrow();
        let partitions = TRANSACTION_PARTITIONS
            .map(|partition| state.transaction_partitions.get(&partition).cloned().unwrap_or_default());
        if partitions.iter().all(|history| history.final_state.high_watermark == 0) {
            return Vec::new();
        }
        check_transactions(&state.transactions, &partitions)
    }

    /// Records a denied attempt of an intruder.
    pub(super) fn record_denied(&self, text: &str) {
        self.note(text);
        self.count(Counter::DeniedIntrusions);
    }

    /// Counts a feature, limit or fault that was reached.
    pub(super) fn count(&self, counter: Counter) {
        self.0.borrow_mut().counts.raise(counter, 1);
    }

    /// Returns the offset after the last acknowledged record.
    pub(super) fn acknowledged_end(&self, partition: TopicPartition) -> Offset {
        let state = self.0.borrow();
        let ends = state.histories.get(&partition).into_iter().flatten().filter_map(|event| match event {
            Event::Complete { outcome: Outcome::Appended { offset }, .. } => Some(offset + 1),
            _ => None,
        });
        Offset::new(ends.max().unwrap_or(0))
    }

    /// Records a violation that the histories do not show.
    pub(super) fn report_violation(&self, what: impl Into<String>) {
        let what = what.into();
        self.note(&format!("VIOLATION: {what}"));
        self.0.borrow_mut().violations.push(what);
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.0.borrow().violations.clone()
    }

    pub(super) fn totals(&self) -> Totals {
        self.0.borrow().counts.clone()
    }

    /// A digest of all events in order. Equal runs have equal digests.
    pub(super) fn digest(&self) -> u64 {
        self.0.borrow().digest.finish()
    }

    /// Checks the history of a partition against its final log.
    pub(super) fn check_history(
        &self,
        partition: TopicPartition,
        log: &[Option<u64>],
        compaction: Option<Compaction>,
    ) -> Vec<Violation> {
        let state = self.0.borrow();
        let history = state.histories.get(&partition).map_or([].as_slice(), Vec::as_slice);
        match compaction {
            Some(compaction) => check_compacted(history, log, update_of, compaction.deletions()),
            None => {
                let log: Vec<u64> = log.iter().map(|value| value.unwrap_or(INVALID)).collect();
                check(history, Offset::new(0), &log)
            }
        }
    }

    /// Checks a copy of a partition, which must reach `end_min`, against its history and its final log.
    pub(super) fn check_copy(
        &self,
        partition: TopicPartition,
        log: &[Option<u64>],
        copy: &[Option<u64>],
        end_min: Offset,
        compaction: Option<Compaction>,
    ) -> Vec<Violation> {
        let Some(compaction) = compaction else { return check_copy(log, copy, end_min) };
        let state = self.0.borrow();
        let history = state.histories.get(&partition).map_or([].as_slice(), Vec::as_slice);
        check_compacted_copy(history, log, copy, end_min, update_of, compaction.deletions())
    }

    fn record(&self, partition: TopicPartition, event: Event) {
        tracing::debug!("{}/{}: {event:?}", partition.topic, partition.number);
        let mut state = self.0.borrow_mut();
        format!("{partition:?} {event:?}").hash(&mut state.digest);
        state.histories.entry(partition).or_default().push(event);
    }
}
