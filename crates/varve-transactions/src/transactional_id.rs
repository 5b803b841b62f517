//! The state machine of one transactional id.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_types::{
    Marker, PartitionId, ProducerEpoch, ProducerId, Timestamp, TransactionNumber, TransactionOutcome,
};

use crate::limits::{EPOCH_MAX, NAME_BYTES_MAX, PARTITIONS_MAX, TIMEOUT_MAX};
use crate::{Caller, Operation, Producer, Protocol, Request, Response, TransactionError};

/// The largest size of an id in a snapshot, without its name, owner and partitions, in bytes.
const FIXED_BYTES: usize = 104;

/// The largest size of a partition id in a snapshot, in bytes.
const PARTITION_BYTES: usize = 10;

/// The distance from a producer id to the one that replaces it: 2^52 divided by the golden ratio, and odd. Its multiples
/// are spread evenly over the 2^52 ids. So the first 100,000 successors of an id, which last for 3 billion transactions,
/// all keep a distance of more than 10 billion from it, and do not meet the successors of the ids that were assigned with it.
const SUCCESSOR_STEP: i64 = 0x9_E377_9B97_F4A7;

/// A transactional id: its producer, and its current or last transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalId {
    owner: Option<Arc<str>>,
    producer: Producer,
    /// The last producer id whose epochs have run out.
    retired_id: Option<ProducerId>,
    /// The id and epoch that the producer still has if it has not learned the current ones, and the reason. `None` once
    /// it has opened a transaction, or a newer instance has replaced it.
    previous: Option<(Producer, EpochChange)>,
    timeout: Duration,
    number: TransactionNumber,
    last_outcome: Option<TransactionOutcome>,
    /// Whether `last_outcome` was decided after the last [`Operation::Init`].
    has_ended_since_init: bool,
    changed_at: Timestamp,
    /// `None` while the id is idle.
    transaction: Option<Transaction>,
}

/// The reason why a running producer has got another epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum EpochChange {
    /// Its own [`Operation::Init`].
    Init,
    /// Its own [`Operation::End`].
    End,
    /// The server has aborted its transaction.
    Abort,
}

/// An open or ending transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Transaction {
    started_at: Timestamp,
    partitions: Arc<BTreeSet<PartitionId>>,
    /// `None` while the transaction is open.
    marker: Option<Marker>,
}

/// The state of a transactional id, as Kafka's tools show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionState {
    /// The producer has had no transaction since it was initialized.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed, and its markers are being written.
    PrepareCommit,
    /// The transaction is aborted, and its markers are being written.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

impl TransactionState {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// The name in Kafka's protocol.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }
}

impl TransactionalId {
    /// The first subject that has initialized the id.
    #[must_use]
    pub fn owner(&self) -> Option<&Arc<str>> {
        self.owner.as_ref()
    }

    /// The current producer id and epoch. The marker of an ending transaction can have others.
    #[must_use]
    pub fn producer(&self) -> Producer {
        self.producer
    }

    /// The longest time for which a transaction may be open.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The number of the open transaction, or else of the last one.
    #[must_use]
    pub fn number(&self) -> TransactionNumber {
        self.number
    }

    /// The outcome that was decided last, also for a former instance of the producer. [`Operation::Init`] changes it
    /// only if it aborts a transaction.
    #[must_use]
    pub fn last_outcome(&self) -> Option<TransactionOutcome> {
        self.last_outcome
    }

    /// The time of the last change.
    #[must_use]
    pub fn changed_at(&self) -> Timestamp {
        self.changed_at
    }

    /// The time at which the open or ending transaction began.
    #[must_use]
    pub fn started_at(&self) -> Option<Timestamp> {
        self.transaction.as_ref().map(|transaction| transaction.started_at)
    }

    /// The partitions of the open or ending transaction, in ascending order. Some may have been deleted since.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.transaction.iter().flat_map(|transaction| transaction.partitions.iter().copied())
    }

    /// The marker of the ending transaction. It always has the producer id of the transaction's records.
    #[must_use]
    pub fn marker(&self) -> Option<Marker> {
        self.transaction.as_ref()?.marker
    }

    /// Whether a transaction is open: it has begun, and its outcome is not decided.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open_transaction().is_some()
    }

    /// The state, as Kafka's tools show it.
    #[must_use]
    pub fn state(&self) -> TransactionState {
        match &self.transaction {
            Some(transaction) => match transaction.marker.map(|marker| marker.outcome) {
                None => TransactionState::Ongoing,
                Some(TransactionOutcome::Commit) => TransactionState::PrepareCommit,
                Some(TransactionOutcome::Abort) => TransactionState::PrepareAbort,
            },
            None => match self.outcome_since_init() {
                None => TransactionState::Empty,
                Some(TransactionOutcome::Commit) => TransactionState::CompleteCommit,
                Some(TransactionOutcome::Abort) => TransactionState::CompleteAbort,
            },
        }
    }

    fn open_transaction(&self) -> Option<&Transaction> {
        self.transaction.as_ref().filter(|transaction| transaction.marker.is_none())
    }

    fn outcome_since_init(&self) -> Option<TransactionOutcome> {
        self.last_outcome.filter(|_| self.has_ended_since_init)
    }

    /// The producer id in the records of the open or ending transaction. `None` while the id is idle.
    pub(crate) fn active_producer_id(&self) -> Option<ProducerId> {
        let transaction = self.transaction.as_ref()?;
        Some(transaction.marker.map_or(self.producer.id, |marker| marker.producer))
    }

    /// An upper bound of the size in a snapshot, in bytes. Ending a transaction does not raise it.
    #[must_use]
    pub fn size_bytes(&self, name: &str) -> usize {
        let owner = self.owner.as_ref().map_or(0, |owner| owner.len());
        let partitions = self.transaction.as_ref().map_or(0, |transaction| transaction.partitions.len());
        FIXED_BYTES + name.len() + owner + partitions * PARTITION_BYTES
    }

    pub(crate) fn response(&self) -> Response {
        Response {
            producer: self.producer,
            number: self.number,
            last_outcome: self.last_outcome,
            marker: self.marker(),
        }
    }

    /// Runs a request on a copy of an id, which is `None` if the id is unknown.
    pub(crate) fn after_request(
        known: Option<&Self>,
        request: &Request,
        now: Timestamp,
    ) -> Result<Transition, TransactionError> {
        if !(1..=NAME_BYTES_MAX).contains(&request.name.len()) {
            return Err(TransactionError::InvalidName);
        }
        if let Operation::Init { timeout, .. } = request.operation
            && !(Duration::from_millis(1)..=TIMEOUT_MAX).contains(&timeout)
        {
            return Err(TransactionError::InvalidTimeout);
        }
        let Some(known) = known else { return Self::new(request, now).map(Transition::Changed) };
        known.check_owner(&request.caller)?;
        let written = request.written.and_then(|marker| known.after_written(marker, now));
        let before = written.as_ref().unwrap_or(known);
        let mut id = before.clone();
        match request.operation {
            Operation::Init { timeout, current, .. } => id.init(&request.caller, timeout, current)?,
            Operation::Add { producer, ref partitions } => id.add(producer, partitions, now)?,
            Operation::End { producer, outcome, protocol: Protocol::Old } => {
                id.end_in_old_protocol(producer, outcome)?;
            }
            Operation::End { producer, outcome, protocol: Protocol::New } => {
                id.end_in_new_protocol(producer, outcome)?;
            }
        }
        if id == *before {
            return Ok(Transition::Unchanged(id.response()));
        }
        Ok(Transition::Changed(Self { changed_at: now, ..id }))
    }

    /// The id after the server has aborted a transaction. `None` unless that transaction is open.
    pub(crate) fn after_abort(
        &self,
        producer: ProducerId,
        number: TransactionNumber,
        now: Timestamp,
    ) -> Option<Self> {
        (self.is_open() && self.producer.id == producer && self.number == number).then(|| {
            let mut id = Self { changed_at: now, ..self.clone() };
            id.end_with_next_epoch(TransactionOutcome::Abort, EpochChange::Abort);
            id
        })
    }

    /// The id after a marker was written everywhere. `None` unless it is the marker of the ending transaction.
    pub(crate) fn after_written(&self, marker: Marker, now: Timestamp) -> Option<Self> {
        (self.marker() == Some(marker)).then(|| Self { transaction: None, changed_at: now, ..self.clone() })
    }

    /// See [`Transactions::verify`](crate::Transactions::verify).
    pub(crate) fn verify(
        &self,
        caller: &Caller,
        producer: Producer,
        partitions: &[PartitionId],
    ) -> Result<(TransactionNumber, Vec<PartitionId>), TransactionError> {
        self.check_owner(caller)?;
        self.check_producer(producer)?;
        let Some(open) = self.open_transaction() else {
            return Ok((TransactionNumber::NONE, partitions.to_vec()));
        };
        let missing = partitions.iter().copied().filter(|partition| !open.partitions.contains(partition));
        Ok((self.number, missing.collect()))
    }

    /// Creates an id. A running producer may do that too: its id was forgotten.
    fn new(request: &Request, now: Timestamp) -> Result<Self, TransactionError> {
        let Operation::Init { timeout, current, fresh_id } = request.operation else {
            return Err(TransactionError::UnknownProducer);
        };
        Ok(Self {
            owner: request.caller.subject.clone(),
            producer: Producer { id: fresh_id, epoch: ProducerEpoch::new(0) },
            retired_id: None,
            previous: current.map(|current| (current, EpochChange::Init)),
            timeout,
            number: TransactionNumber::NONE,
            last_outcome: None,
            has_ended_since_init: false,
            changed_at: now,
            transaction: None,
        })
    }

    fn init(
        &mut self,
        caller: &Caller,
        timeout: Duration,
        current: Option<Producer>,
    ) -> Result<(), TransactionError> {
        if let Some(current) = current.filter(|current| *current != self.producer) {
            match self.missed_change(current) {
                Some(EpochChange::Init) => return self.check_not_ending(),
                // The producer has given up waiting for the response to its end, or recovers from a timeout (KIP-588).
                Some(EpochChange::End | EpochChange::Abort) => {}
                None => return Err(TransactionError::Fenced),
            }
        }
        self.check_not_ending()?;
        if self.is_open() {
            self.decide(TransactionOutcome::Abort, self.next_epoch());
        }
        // Epoch 0 would tell the producer that the transactional id is new.
        self.raise_epoch(ProducerEpoch::new(1));
        self.previous = current.map(|current| (current, EpochChange::Init));
        self.has_ended_since_init = false;
        self.timeout = timeout;
        if self.owner.is_none() {
            self.owner.clone_from(&caller.subject);
        }
        Ok(())
    }

    fn add(
        &mut self,
        producer: Producer,
        partitions: &[PartitionId],
        now: Timestamp,
    ) -> Result<(), TransactionError> {
        self.check_producer(producer)?;
        self.check_not_ending()?;
        let open = self.transaction.get_or_insert_with(|| {
            self.number = self.number.next();
            self.previous = None;
            Transaction { started_at: now, partitions: Arc::default(), marker: None }
        });
        if !partitions.iter().all(|partition| open.partitions.contains(partition)) {
            Arc::make_mut(&mut open.partitions).extend(partitions);
        }
        if open.partitions.len() > PARTITIONS_MAX {
            let what = "the number of partitions in the transaction";
            return Err(TransactionError::Full { what, max: PARTITIONS_MAX });
        }
        Ok(())
    }

    fn end_in_old_protocol(
        &mut self,
        producer: Producer,
        outcome: TransactionOutcome,
    ) -> Result<(), TransactionError> {
        // After a restart, Flink repeats in the old protocol a commit that has succeeded in the new one.
        if self.missed_change(producer) == Some(EpochChange::End) && self.last_outcome == Some(outcome) {
            return Ok(());
        }
        self.check_producer(producer)?;
        if self.is_open() {
            self.decide(outcome, producer.epoch);
        } else if self.outcome_since_init() != Some(outcome) {
            return Err(TransactionError::InvalidState);
        }
        Ok(())
    }

    fn end_in_new_protocol(
        &mut self,
        producer: Producer,
        outcome: TransactionOutcome,
    ) -> Result<(), TransactionError> {
        match self.missed_change(producer) {
            Some(EpochChange::End | EpochChange::Abort) if self.last_outcome == Some(outcome) => {
                return Ok(());
            }
            Some(EpochChange::End) => return Err(TransactionError::InvalidState),
            Some(EpochChange::Init | EpochChange::Abort) | None => self.check_producer(producer)?,
        }
        self.check_not_ending()?;
        // A producer aborts without an open transaction if all its writes have failed. It still needs the next epoch,
        // because one of them may arrive late.
        if !self.is_open() && outcome == TransactionOutcome::Commit {
            return Err(TransactionError::InvalidState);
        }
        self.end_with_next_epoch(outcome, EpochChange::End);
        Ok(())
    }

    fn end_with_next_epoch(&mut self, outcome: TransactionOutcome, change: EpochChange) {
        self.decide(outcome, self.next_epoch());
        self.previous = Some((self.producer, change));
        self.raise_epoch(ProducerEpoch::new(0));
    }

    /// Sets the outcome, and the marker if a transaction is open. No transaction may be ending.
    fn decide(&mut self, outcome: TransactionOutcome, epoch: ProducerEpoch) {
        self.last_outcome = Some(outcome);
        self.has_ended_since_init = true;
        if let Some(open) = &mut self.transaction {
            open.marker = Some(Marker { producer: self.producer.id, epoch, number: self.number, outcome });
        }
    }

    fn next_epoch(&self) -> ProducerEpoch {
        ProducerEpoch::new(self.producer.epoch.get().saturating_add(1))
    }

    /// Continues with the next epoch, or with `first_epoch` of the next producer id if the epochs have run out.
    fn raise_epoch(&mut self, first_epoch: ProducerEpoch) {
        if self.producer.epoch < EPOCH_MAX {
            self.producer.epoch = self.next_epoch();
        } else {
            self.retired_id = Some(self.producer.id);
            self.producer = Producer { id: successor(self.producer.id), epoch: first_epoch };
        }
    }

    /// The last change of the epoch, if `producer` is the instance that it was made for and has not learned of it.
    fn missed_change(&self, producer: Producer) -> Option<EpochChange> {
        self.previous.filter(|(previous, _)| *previous == producer).map(|(_, change)| change)
    }

    /// Checks that a caller may use the id.
    ///
    /// # Errors
    /// `NotOwner`.
    pub fn check_owner(&self, caller: &Caller) -> Result<(), TransactionError> {
        match (&self.owner, &caller.subject) {
            (Some(owner), Some(subject)) if owner != subject && !caller.may_use_others => {
                Err(TransactionError::NotOwner)
            }
            _ => Ok(()),
        }
    }

    fn check_producer(&self, producer: Producer) -> Result<(), TransactionError> {
        if producer == self.producer {
            Ok(())
        } else if producer.id == self.producer.id || Some(producer.id) == self.retired_id {
            Err(TransactionError::Fenced)
        } else {
            Err(TransactionError::UnknownProducer)
        }
    }

    fn check_not_ending(&self) -> Result<(), TransactionError> {
        if self.marker().is_some() { Err(TransactionError::Busy) } else { Ok(()) }
    }
}

/// The producer id that replaces one whose epochs have run out. It is computed, and not assigned by the controller, so that a
/// transaction can end while the controller has no leader.
fn successor(id: ProducerId) -> ProducerId {
    ProducerId::new(id.get().wrapping_add(SUCCESSOR_STEP).rem_euclid(ProducerId::FIRST_NAMED.get()))
}

/// The effect of an accepted request.
pub(crate) enum Transition {
    /// The request was fulfilled before.
    Unchanged(Response),
    /// The id after the request.
    Changed(TransactionalId),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successors_keep_their_distance_from_the_first_id() {
        let distances = 10_000_000_000..ProducerId::FIRST_NAMED.get() - 10_000_000_000;
        let mut id = ProducerId::new(0);
        for _ in 0..100_000 {
            id = successor(id);
            assert!(distances.contains(&id.get()), "{id}");
        }
    }
}
