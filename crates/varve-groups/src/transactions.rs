//! The transactions of a shard: which commits and markers it accepts. Their offsets are part of the groups.
//!
//! The coordinator of a transaction decides how it ends, and sends a marker to the shard. The shard has to keep two things
//! out: a commit that arrives after the marker, and a marker that arrives twice. Both have a number that has ended here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use varve_types::{Marker, ProducerEpoch, ProducerId, SharedMap, Timestamp, TransactionNumber};

use crate::ConsumerGroupError;
use crate::limits::TRANSACTIONS_MAX;

/// A transaction that commits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Its producer.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
    /// The number that its coordinator has given it.
    pub number: TransactionNumber,
}

/// Transactions by their producers, each with a time.
type Table = SharedMap<ProducerId, (Transaction, Timestamp)>;

/// The newest transaction of each producer. A producer is in at most one of the tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transactions {
    /// With the time of the first commit.
    #[serde(with = "sorted")]
    open: Table,
    /// With the epoch and the time of the marker.
    #[serde(with = "sorted")]
    ended: Table,
}

impl Transactions {
    /// The open transactions with the times of their first commits, in the order of their producers.
    pub(crate) fn open(&self) -> Vec<(Transaction, Timestamp)> {
        in_order(&self.open)
    }

    /// The number of a producer's open transaction.
    pub(crate) fn open_number(&self, producer: ProducerId) -> Option<TransactionNumber> {
        self.open.get(&producer).map(|(open, _)| open.number)
    }

    /// Whether a transaction has ended here, or a later one of its producer has begun.
    pub(crate) fn has_ended(&self, producer: ProducerId, number: TransactionNumber) -> bool {
        let newest = self.newest(producer).map_or(TransactionNumber::NONE, |newest| newest.number);
        self.open_number(producer) != Some(number) && !number.is_after(newest)
    }

    /// Checks that a transaction may commit offsets. The epoch comes first: a fenced producer must learn that it is.
    pub(crate) fn check_commit(&self, transaction: &Transaction) -> Result<(), ConsumerGroupError> {
        let Transaction { producer, epoch, number } = *transaction;
        if self.newest(producer).is_some_and(|newest| epoch < newest.epoch) {
            return Err(ConsumerGroupError::ProducerFenced { producer, epoch });
        }
        if self.has_ended(producer, number) {
            return Err(ConsumerGroupError::TransactionEnded { producer });
        }
        if self.open_number(producer).is_none() && self.open.len() >= TRANSACTIONS_MAX {
            let what = "the number of open transactions in the shard";
            return Err(ConsumerGroupError::LimitReached { what, max: TRANSACTIONS_MAX });
        }
        Ok(())
    }

    /// Makes a transaction the open one of its producer.
    pub(crate) fn begin(&mut self, transaction: Transaction, now: Timestamp) {
        self.ended.remove(&transaction.producer);
        self.open.insert(transaction.producer, (transaction, now));
    }

    /// Records the end of a transaction. If the table is full, forgets the quarter of it that has ended first.
    pub(crate) fn end(&mut self, marker: &Marker, now: Timestamp) {
        let Marker { producer, epoch, number, .. } = *marker;
        let epoch = self.newest(producer).map_or(epoch, |newest| newest.epoch.max(epoch));
        self.open.remove(&producer);
        if self.ended.get(&producer).is_none() && self.ended.len() >= TRANSACTIONS_MAX {
            let mut oldest = in_order(&self.ended);
            oldest.sort_by_key(|(_, time)| *time);
            for (transaction, _) in oldest.iter().take(TRANSACTIONS_MAX / 4) {
                self.ended.remove(&transaction.producer);
            }
        }
        self.ended.insert(producer, (Transaction { producer, epoch, number }, now));
    }

    /// The producers whose newest transaction has ended before a time.
    pub(crate) fn ended_before(&self, before: Timestamp) -> impl Iterator<Item = ProducerId> {
        self.ended.iter().filter(move |(_, (_, time))| *time < before).map(|(producer, _)| *producer)
    }

    /// Forgets the transactions that have ended before a time.
    pub(crate) fn forget(&mut self, before: Timestamp) {
        for producer in self.ended_before(before).collect::<Vec<_>>() {
            self.ended.remove(&producer);
        }
    }

    fn newest(&self, producer: ProducerId) -> Option<&Transaction> {
        self.open.get(&producer).or_else(|| self.ended.get(&producer)).map(|(transaction, _)| transaction)
    }
}

/// The rows of a table, in the order of their producers.
fn in_order(table: &Table) -> Vec<(Transaction, Timestamp)> {
    table.iter().collect::<BTreeMap<_, _>>().into_values().copied().collect()
}

/// Encodes a table as a sorted list, so that equal states have equal snapshots.
mod sorted {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Table, Timestamp, Transaction, in_order};

    pub(super) fn serialize<S: Serializer>(table: &Table, serializer: S) -> Result<S::Ok, S::Error> {
        in_order(table).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Table, D::Error> {
        let mut table = Table::default();
        for (transaction, time) in Vec::<(Transaction, Timestamp)>::deserialize(deserializer)? {
            table.insert(transaction.producer, (transaction, time));
        }
        Ok(table)
    }
}
