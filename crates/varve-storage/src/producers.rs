//! The newest batches of idempotent producers, to detect retries, and the last transaction that each has ended.

use crate::{Entry, Transactions};
use std::collections::BTreeMap;
use varve_types::{
    Index, Marker, Offset, PRODUCER_BATCHES_MAX, ProducerEpoch, ProducerId, Sequence, Timestamp,
    TransactionNumber,
};

/// How long a producer without a name can be silent before it is forgotten, in milliseconds: one day, as in Kafka. Each
/// start of a client creates such a producer.
const SILENT_MS_MAX: i64 = 24 * 60 * 60 * 1000;

/// The result of checking a batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerCheck {
    /// The batch is the producer's next one.
    New,
    /// The batch was already appended.
    Duplicate {
        /// The offset of the first record.
        first_offset: Offset,
        /// The offset after the last record.
        next_offset: Offset,
        /// When it was appended.
        append_time: Timestamp,
        /// The entry that contains it.
        index: Index,
    },
    /// An earlier batch is missing, or this is the retry of a batch that is too old to be remembered.
    OutOfOrder {
        /// The first sequence of the producer's next batch.
        expected: Sequence,
    },
    /// A newer epoch of the producer has written to the log.
    Fenced {
        /// The newest epoch.
        current_epoch: ProducerEpoch,
    },
    /// The producer is unknown, and this is not its first batch.
    UnknownProducer,
}

/// What a log knows about a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStatus {
    /// Its id.
    pub id: ProducerId,
    /// Its newest epoch.
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record in this epoch, if it has one.
    pub last_sequence: Option<Sequence>,
    /// The append time of its last batch or marker.
    pub last_append_time: Timestamp,
    /// Its last transaction that has ended in this log.
    pub ended: Option<EndedTransaction>,
}

/// A transaction whose marker is in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedTransaction {
    /// The number of the transaction.
    pub number: TransactionNumber,
    /// The offset of the marker.
    pub offset: Offset,
}

/// One batch of a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerBatch {
    pub(crate) first_sequence: Sequence,
    pub(crate) record_count: u32,
    pub(crate) first_offset: Offset,
    pub(crate) append_time: Timestamp,
    pub(crate) index: Index,
}

impl ProducerBatch {
    fn next_sequence(&self) -> Sequence {
        self.first_sequence.wrapping_add(self.record_count)
    }
}

/// The state of one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Producer {
    pub(crate) epoch: ProducerEpoch,
    /// The entry with its last batch or marker, and the append time of that.
    pub(crate) last_index: Index,
    pub(crate) last_append_time: Timestamp,
    pub(crate) ended: Option<EndedTransaction>,
    /// The newest batches of this epoch, oldest first. Only the first `batches_len` are valid.
    batches: [ProducerBatch; PRODUCER_BATCHES_MAX],
    batches_len: u8,
}

impl Producer {
    pub(crate) fn new(epoch: ProducerEpoch) -> Self {
        Self {
            epoch,
            last_index: Index::default(),
            last_append_time: Timestamp::default(),
            ended: None,
            batches: Default::default(),
            batches_len: 0,
        }
    }

    fn status(&self, id: ProducerId) -> ProducerStatus {
        let last = self.batches().last();
        let last_sequence =
            last.map(|last| last.first_sequence.wrapping_add(last.record_count.saturating_sub(1)));
        ProducerStatus {
            id,
            epoch: self.epoch,
            last_sequence,
            last_append_time: self.last_append_time,
            ended: self.ended,
        }
    }

    pub(crate) fn batches(&self) -> &[ProducerBatch] {
        &self.batches[..usize::from(self.batches_len)]
    }

    pub(crate) fn push(&mut self, batch: ProducerBatch) {
        if usize::from(self.batches_len) == PRODUCER_BATCHES_MAX {
            self.batches.rotate_left(1);
            self.batches_len -= 1;
        }
        self.batches[usize::from(self.batches_len)] = batch;
        self.batches_len += 1;
    }

    fn check(&self, epoch: ProducerEpoch, first_sequence: Sequence, record_count: u32) -> ProducerCheck {
        if epoch < self.epoch {
            return ProducerCheck::Fenced { current_epoch: self.epoch };
        }
        if epoch > self.epoch {
            return check_first_batch(
                first_sequence,
                ProducerCheck::OutOfOrder { expected: Sequence::new(0) },
            );
        }
        let same = |b: &&ProducerBatch| b.first_sequence == first_sequence && b.record_count == record_count;
        if let Some(batch) = self.batches().iter().rev().find(same) {
            return ProducerCheck::Duplicate {
                first_offset: batch.first_offset,
                next_offset: batch.first_offset + u64::from(batch.record_count),
                append_time: batch.append_time,
                index: batch.index,
            };
        }
        match self.batches().last().map(ProducerBatch::next_sequence) {
            Some(expected) if expected == first_sequence => ProducerCheck::New,
            Some(expected) => ProducerCheck::OutOfOrder { expected },
            // Only a marker is known of this epoch. Its earlier batches may have been forgotten.
            None => check_first_batch(first_sequence, ProducerCheck::UnknownProducer),
        }
    }
}

/// The newest batches of the most recently active producers. Depends on the entries alone, so that all replicas with
/// the same entries have the same table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerTable {
    by_id: BTreeMap<ProducerId, Producer>,
    /// Producers by their last entry. The first one expires next.
    by_last_index: BTreeMap<Index, ProducerId>,
}

impl ProducerTable {
    /// Checks whether a batch is new.
    #[must_use]
    pub fn check(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        first_sequence: Sequence,
        record_count: u32,
    ) -> ProducerCheck {
        match self.by_id.get(&id) {
            Some(producer) => producer.check(epoch, first_sequence, record_count),
            None => check_first_batch(first_sequence, ProducerCheck::UnknownProducer),
        }
    }

    /// Number of known producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether no producer is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// What is known about a producer.
    #[must_use]
    pub fn status(&self, id: ProducerId) -> Option<ProducerStatus> {
        self.by_id.get(&id).map(|producer| producer.status(id))
    }

    /// What is known about all producers, in the order of their ids.
    pub fn statuses(&self) -> impl Iterator<Item = ProducerStatus> {
        self.by_id.iter().map(|(id, producer)| producer.status(*id))
    }

    /// A table with only this producer, if it is known.
    pub(crate) fn only(&self, id: ProducerId) -> Self {
        let mut table = Self::default();
        if let Some(producer) = self.by_id.get(&id) {
            table.restore(id, producer.clone());
        }
        table
    }

    /// Records an appended batch, without checking it.
    pub(crate) fn record(&mut self, id: ProducerId, epoch: ProducerEpoch, batch: ProducerBatch) {
        self.activate(id, epoch, batch.index, batch.append_time).push(batch);
    }

    /// Records the marker in an appended entry. It never lowers the epoch.
    pub(crate) fn record_marker(&mut self, marker: Marker, entry: &Entry) {
        let epoch =
            self.by_id.get(&marker.producer).map_or(marker.epoch, |known| known.epoch.max(marker.epoch));
        let producer = self.activate(marker.producer, epoch, entry.log_id.index, entry.append_time);
        if marker.number != TransactionNumber::NONE {
            producer.ended = Some(EndedTransaction { number: marker.number, offset: entry.base_offset });
        }
    }

    /// Makes a producer the most recently active one, with this epoch.
    fn activate(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        index: Index,
        time: Timestamp,
    ) -> &mut Producer {
        if let Some(known) = self.by_id.get(&id) {
            self.by_last_index.remove(&known.last_index);
        }
        self.by_last_index.insert(index, id);
        let producer = self.by_id.entry(id).or_insert_with(|| Producer::new(epoch));
        if producer.epoch != epoch {
            *producer = Producer { ended: producer.ended, ..Producer::new(epoch) };
        }
        producer.last_index = index;
        producer.last_append_time = time;
        producer
    }

    /// Removes the least recently active producers beyond `producers_max`, except those with an open transaction.
    pub(crate) fn remove_surplus(&mut self, producers_max: usize, transactions: &Transactions) {
        let surplus = self.by_id.len().saturating_sub(producers_max.max(1));
        if surplus > 0 {
            let idle = self.by_last_index.values().filter(|id| transactions.open_of(**id).is_none());
            self.remove(idle.take(surplus).copied().collect());
        }
    }

    /// Removes the producers that have been silent for [`SILENT_MS_MAX`], except those with an open transaction. If their
    /// clients send batches again, they get new ids. Named producers are not removed, because they always keep their ids.
    pub(crate) fn remove_silent(&mut self, now: Timestamp, transactions: &Transactions) {
        let oldest_kept = now.get().saturating_sub(SILENT_MS_MAX);
        let is_silent = |id: &ProducerId| {
            self.by_id.get(id).is_some_and(|known| known.last_append_time.get() < oldest_kept)
        };
        let silent = self.by_last_index.values().copied().take_while(is_silent);
        self.remove(silent.filter(|id| !id.is_named() && transactions.open_of(*id).is_none()).collect());
    }

    fn remove(&mut self, ids: Vec<ProducerId>) {
        for id in ids {
            if let Some(removed) = self.by_id.remove(&id) {
                self.by_last_index.remove(&removed.last_index);
            }
        }
    }

    /// The producers, ordered by id.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (ProducerId, &Producer)> {
        self.by_id.iter().map(|(id, producer)| (*id, producer))
    }

    /// Adds a producer from a checkpoint. Returns false if it contradicts another one.
    pub(crate) fn restore(&mut self, id: ProducerId, producer: Producer) -> bool {
        let fresh = self.by_last_index.insert(producer.last_index, id).is_none();
        fresh && self.by_id.insert(id, producer).is_none()
    }
}

/// The first batch of a producer must start at sequence 0.
fn check_first_batch(first_sequence: Sequence, otherwise: ProducerCheck) -> ProducerCheck {
    if first_sequence == Sequence::new(0) { ProducerCheck::New } else { otherwise }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ProducerId = ProducerId::new(7);

    fn epoch(n: i16) -> ProducerEpoch {
        ProducerEpoch::new(n)
    }

    fn batch(first_sequence: i32, record_count: u32, index: u64) -> ProducerBatch {
        ProducerBatch {
            first_sequence: Sequence::new(first_sequence),
            record_count,
            first_offset: Offset::new(index * 100),
            append_time: Timestamp::new(5),
            index: Index::new(index),
        }
    }

    fn check(table: &ProducerTable, e: i16, sequence: i32, count: u32) -> ProducerCheck {
        table.check(ID, epoch(e), Sequence::new(sequence), count)
    }

    #[test]
    fn a_retry_is_distinguished_from_a_new_batch() {
        let mut table = ProducerTable::default();
        assert_eq!(check(&table, 0, 0, 3), ProducerCheck::New);
        assert_eq!(check(&table, 0, 3, 3), ProducerCheck::UnknownProducer);
        table.record(ID, epoch(0), batch(0, 3, 1));
        let duplicate = ProducerCheck::Duplicate {
            first_offset: Offset::new(100),
            next_offset: Offset::new(103),
            append_time: Timestamp::new(5),
            index: Index::new(1),
        };
        assert_eq!(check(&table, 0, 0, 3), duplicate);
        assert_eq!(check(&table, 0, 3, 1), ProducerCheck::New);
        assert_eq!(check(&table, 0, 4, 1), ProducerCheck::OutOfOrder { expected: Sequence::new(3) });
        // The same sequence with another number of records is no retry.
        assert_eq!(check(&table, 0, 0, 2), ProducerCheck::OutOfOrder { expected: Sequence::new(3) });
    }

    #[test]
    fn a_new_epoch_fences_the_old_and_begins_at_zero() {
        let mut table = ProducerTable::default();
        table.record(ID, epoch(1), batch(0, 3, 1));
        assert_eq!(check(&table, 0, 3, 1), ProducerCheck::Fenced { current_epoch: epoch(1) });
        assert_eq!(check(&table, 2, 3, 1), ProducerCheck::OutOfOrder { expected: Sequence::new(0) });
        assert_eq!(check(&table, 2, 0, 1), ProducerCheck::New);
        table.record(ID, epoch(2), batch(0, 1, 2));
        assert_eq!(check(&table, 1, 3, 1), ProducerCheck::Fenced { current_epoch: epoch(2) });
        assert_eq!(check(&table, 2, 1, 1), ProducerCheck::New);
    }

    #[test]
    fn sequences_wrap() {
        let mut table = ProducerTable::default();
        table.record(ID, epoch(0), batch(i32::MAX - 1, 4, 1));
        assert_eq!(check(&table, 0, 2, 1), ProducerCheck::New);
    }

    #[test]
    fn five_batches_are_remembered() {
        let mut table = ProducerTable::default();
        for n in 0..6 {
            table.record(ID, epoch(0), batch(n, 1, n as u64 + 1));
        }
        assert_eq!(check(&table, 0, 0, 1), ProducerCheck::OutOfOrder { expected: Sequence::new(6) });
        assert!((1..6).all(|n| matches!(check(&table, 0, n, 1), ProducerCheck::Duplicate { .. })));
    }

    #[test]
    fn the_least_recently_active_producer_expires() {
        let mut table = ProducerTable::default();
        for (index, id) in [(1, 1), (2, 2), (3, 1), (4, 3)] {
            table.record(ProducerId::new(id), epoch(0), batch(0, 1, index));
            table.remove_surplus(2, &Transactions::default());
        }
        assert_eq!(table.iter().map(|(id, _)| id.get()).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(table.by_last_index.len(), 2);
    }

    #[test]
    fn silent_producers_expire_unless_they_have_a_name() {
        let mut table = ProducerTable::default();
        let named = ProducerId::FIRST_NAMED.get();
        // Kafka's clients raise the epochs of producers without a name.
        for (id, e, time, index) in [(1, 0, 0, 1), (2, 1, 0, 2), (named, 0, 0, 3), (4, 0, 1, 4)] {
            let batch = ProducerBatch { append_time: Timestamp::new(time), ..batch(0, 1, index) };
            table.record(ProducerId::new(id), epoch(e), batch);
        }
        table.remove_silent(Timestamp::new(SILENT_MS_MAX + 1), &Transactions::default());
        assert_eq!(table.iter().map(|(id, _)| id.get()).collect::<Vec<_>>(), [4, named]);
        assert_eq!(table.by_last_index.len(), 2);
    }
}
