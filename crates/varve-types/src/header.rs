//! The encoding of the batch header. The validation of its fields is in [`Batch`](crate::Batch).

use bytes::{Buf, BufMut};

use crate::record_ref::RecordBase;
use crate::{Offset, ProducerEpoch, ProducerId, Sequence};

/// The size of a batch header in bytes. The records follow it.
pub const HEADER_BYTES: usize = 61;

/// The end of the length field: the number of bytes that are needed to determine the length of a batch.
pub(crate) const LENGTH_END: usize = 12;

/// The position of the checksum.
const CRC_AT: usize = 17;

/// The position of the attributes, the first field that the checksum covers.
pub(crate) const ATTRIBUTES_AT: usize = 21;

/// The only supported version of the format.
pub(crate) const MAGIC: i8 = 2;

/// The producer id of a batch without an idempotent producer.
pub(crate) const NO_PRODUCER: i64 = -1;

/// The partition leader epoch that Varve writes: it stores terms in its frames instead.
pub(crate) const NO_EPOCH: i32 = -1;

/// The fields of the header in their order, encoded as big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RawHeader {
    pub(crate) base_offset: i64,
    /// The number of bytes after this field.
    pub(crate) batch_length: i32,
    pub(crate) partition_leader_epoch: i32,
    pub(crate) magic: i8,
    pub(crate) crc: u32,
    pub(crate) attributes: u16,
    pub(crate) last_offset_delta: i32,
    pub(crate) base_timestamp: i64,
    pub(crate) max_timestamp: i64,
    pub(crate) producer_id: i64,
    pub(crate) producer_epoch: i16,
    pub(crate) base_sequence: i32,
    pub(crate) records_count: i32,
}

impl RawHeader {
    #[inline]
    pub(crate) fn read(bytes: &[u8; HEADER_BYTES]) -> Self {
        let mut bytes = &bytes[..];
        Self {
            base_offset: bytes.get_i64(),
            batch_length: bytes.get_i32(),
            partition_leader_epoch: bytes.get_i32(),
            magic: bytes.get_i8(),
            crc: bytes.get_u32(),
            attributes: bytes.get_u16(),
            last_offset_delta: bytes.get_i32(),
            base_timestamp: bytes.get_i64(),
            max_timestamp: bytes.get_i64(),
            producer_id: bytes.get_i64(),
            producer_epoch: bytes.get_i16(),
            base_sequence: bytes.get_i32(),
            records_count: bytes.get_i32(),
        }
    }

    pub(crate) fn write(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_i64(self.base_offset);
        out.put_i32(self.batch_length);
        out.put_i32(self.partition_leader_epoch);
        out.put_i8(self.magic);
        out.put_u32(self.crc);
        out.put_u16(self.attributes);
        out.put_i32(self.last_offset_delta);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(self.producer_id);
        out.put_i16(self.producer_epoch);
        out.put_i32(self.base_sequence);
        out.put_i32(self.records_count);
        bytes
    }

    /// What the records need of a valid header.
    pub(crate) fn record_base(&self) -> RecordBase {
        RecordBase {
            offset: Offset::new(self.base_offset as u64),
            timestamp: self.base_timestamp,
            missing_offsets: (self.last_offset_delta - (self.records_count - 1)) as u32,
            ignores_offset_deltas: false,
        }
    }

    pub(crate) fn producer(&self) -> Option<(ProducerId, ProducerEpoch, Sequence)> {
        if self.producer_id == NO_PRODUCER {
            return None;
        }
        Some((self.producer_id.into(), self.producer_epoch.into(), self.base_sequence.into()))
    }
}

/// Computes the checksum of an encoded batch, and writes it into the header.
pub(crate) fn write_checksum(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
}

/// The bits of the attributes.
pub(crate) mod attributes {
    pub(crate) const COMPRESSION_MASK: u16 = 0x07;
    pub(crate) const LOG_APPEND_TIME: u16 = 1 << 3;
    pub(crate) const TRANSACTIONAL: u16 = 1 << 4;
    pub(crate) const CONTROL: u16 = 1 << 5;
    pub(crate) const DELETE_HORIZON: u16 = 1 << 6;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_and_writing_preserves_every_byte() {
        let bytes: [u8; HEADER_BYTES] = std::array::from_fn(|index| index as u8 + 1);
        assert_eq!(RawHeader::read(&bytes).write(), bytes);
    }
}
