//! [`Transactions`]: the transactions of a partition, and their encoding in checkpoints.

use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use varve_types::{Offset, ProducerId, Timestamp};

/// The open transactions of a partition, and the last one that each producer has ended there. This is state of its own:
/// a trim may delete the records of an open transaction.
///
/// No entry changes it yet, so it is empty in all logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// The open transaction of each producer, with the position of its first batch.
    pub open: BTreeMap<ProducerId, TransactionMark>,
    /// The last ended transaction of each producer, with the position of its end marker. It keeps late batches and
    /// repeated markers out.
    pub ended: BTreeMap<ProducerId, TransactionMark>,
}

/// The beginning or the end of a transaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMark {
    /// The number that the coordinator has given to the transaction. It wraps around.
    pub number: u32,
    /// The offset of the first record, or of the end marker.
    pub offset: Offset,
    /// The append time of that entry.
    pub append_time: Timestamp,
}

impl Transactions {
    /// Encoded bytes of one transaction, with its producer.
    pub(crate) const MARK_BYTES: usize = 8 + 4 + 8 + 8;

    pub(crate) fn encoded_len(&self) -> usize {
        4 + 4 + (self.open.len() + self.ended.len()) * Self::MARK_BYTES
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for marks in [&self.open, &self.ended] {
            out.put_u32_le(u32::try_from(marks.len()).expect("the producers of a partition are bounded"));
            for (producer, mark) in marks {
                out.put_i64_le(producer.get());
                out.put_u32_le(mark.number);
                out.put_u64_le(mark.offset.get());
                out.put_i64_le(mark.append_time.get());
            }
        }
    }

    /// Decodes the start of `fields`; `None` if it is malformed.
    pub(crate) fn decode(fields: &mut Bytes) -> Option<Self> {
        Some(Self { open: get_marks(fields)?, ended: get_marks(fields)? })
    }
}

fn get_marks(fields: &mut Bytes) -> Option<BTreeMap<ProducerId, TransactionMark>> {
    let mut marks = BTreeMap::new();
    for _ in 0..fields.try_get_u32_le().ok()? {
        if fields.len() < Transactions::MARK_BYTES {
            return None;
        }
        let producer = ProducerId::new(fields.get_i64_le());
        let mark = TransactionMark {
            number: fields.get_u32_le(),
            offset: Offset::new(fields.get_u64_le()),
            append_time: Timestamp::new(fields.get_i64_le()),
        };
        if mark.offset > Offset::MAX || marks.insert(producer, mark).is_some() {
            return None;
        }
    }
    Some(marks)
}
