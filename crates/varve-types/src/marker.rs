//! The marker that ends a transaction in a partition (KIP-98), and the number of a transaction.

use std::fmt;

use crate::header::attributes;
use crate::{Batch, BatchBuilder, Compression, Limits, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum TransactionOutcome {
    /// Its records are never visible to committed reads.
    Abort,
    /// Its records become visible.
    Commit,
}

/// Counts the transactions of a transactional id, and wraps around. A partition remembers the last one that has ended
/// there, which keeps late batches and repeated markers out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct TransactionNumber(u32);

impl TransactionNumber {
    /// Precedes all numbers. No transaction has it.
    pub const NONE: Self = Self(0);

    /// Wraps a number.
    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }

    /// The number of the next transaction.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.wrapping_add(1).max(1))
    }

    /// Whether this transaction is the later one. They must be fewer than 2³¹ transactions apart.
    #[must_use]
    pub fn is_after(self, other: Self) -> bool {
        self != Self::NONE && (other == Self::NONE || self.0.wrapping_sub(other.0).cast_signed() > 0)
    }
}

impl fmt::Display for TransactionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The end of a transaction. In a partition, it is a control batch that takes one offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Marker {
    /// The producer; not negative.
    pub producer: ProducerId,
    /// The producer's epoch after the transaction, which fences lower ones; not negative.
    pub epoch: ProducerEpoch,
    /// The transaction. It is stored where Kafka has the epoch of the coordinator.
    pub number: TransactionNumber,
    /// How it has ended.
    pub outcome: TransactionOutcome,
}

impl Marker {
    /// Encodes the marker with base offset 0. Returns `None` if the producer or the epoch is negative.
    #[must_use]
    pub fn to_batch(&self, time: Timestamp) -> Option<Batch> {
        if self.producer.get() < 0 {
            return None;
        }
        // Key and value begin with a version of 16 bits.
        let key = [0, 0, 0, u8::from(self.outcome == TransactionOutcome::Commit)];
        let value = [&[0, 0][..], &self.number.0.to_be_bytes()].concat();
        let mut builder = BatchBuilder::new(Compression::None);
        builder.producer(self.producer, self.epoch, Sequence::new(-1));
        builder.set_attributes(attributes::TRANSACTIONAL | attributes::CONTROL);
        builder.push(time, Some(&key), Some(&value), &[]).ok()?;
        builder.build().ok()
    }
}

impl Batch {
    /// Whether the batch belongs to a transaction, or is the marker of one.
    pub fn is_transactional(&self) -> bool {
        Self::peek_is_transactional(self.as_bytes())
    }

    /// Whether this is a control batch. Readers skip it: its record is not one of a producer.
    pub fn is_marker(&self) -> bool {
        self.header().attributes & attributes::CONTROL != 0
    }

    /// The content of a marker. `None` for other batches, and for a malformed marker.
    pub fn marker(&self) -> Option<Marker> {
        let (producer, epoch, _) = self.producer().filter(|_| self.is_marker())?;
        let records = self.records(&Limits::default()).ok()?;
        let record = (&records).into_iter().next()?.ok()?;
        let outcome = match record.key? {
            [0, 0, 0, 0] => TransactionOutcome::Abort,
            [0, 0, 0, 1] => TransactionOutcome::Commit,
            _ => return None,
        };
        let number = record.value?.strip_prefix(&[0, 0])?.try_into().ok()?;
        Some(Marker { producer, epoch, number: TransactionNumber(u32::from_be_bytes(number)), outcome })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_wrap_around_and_skip_none() {
        let last = TransactionNumber::new(u32::MAX);
        assert_eq!(last.next(), TransactionNumber::new(1));
        assert!(last.next().is_after(last) && !last.is_after(last.next()) && !last.is_after(last));
        assert!(last.is_after(TransactionNumber::NONE) && !TransactionNumber::NONE.is_after(last));
    }

    #[test]
    fn a_marker_is_a_control_batch_that_no_client_may_send() {
        for outcome in [TransactionOutcome::Abort, TransactionOutcome::Commit] {
            let marker = Marker {
                producer: ProducerId::new(7),
                epoch: ProducerEpoch::new(3),
                number: TransactionNumber::new(0x0102_0304),
                outcome,
            };
            let batch = Batch::decode(marker.to_batch(Timestamp::new(5)).unwrap().into_bytes()).unwrap();
            assert!(batch.is_marker() && batch.is_transactional());
            assert_eq!((batch.marker(), batch.size_bytes()), (Some(marker), 78));
            assert!(batch.validate(&Limits::default()).is_err());
            assert_eq!(Marker { epoch: ProducerEpoch::new(-1), ..marker }.to_batch(Timestamp::new(5)), None);
        }
    }
}
