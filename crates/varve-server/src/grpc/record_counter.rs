//! Counts the records and headers of a produce request before it is decoded.
//!
//! An empty record has two bytes in a request, but about a hundred in memory. So memory has to be reserved for their
//! number too, and before tonic decodes the request, which it does when the last byte has arrived.

use tonic::Status;

/// Memory for a decoded record or header, in bytes, including the spare capacity of the list that contains it.
pub(super) const ITEM_BYTES: usize = 2 * size_of::<varve_api::v1::ProduceRecord>();

const _: () = assert!(ITEM_BYTES >= 2 * size_of::<varve_api::v1::Header>());

/// A field that contains messages.
#[derive(Debug)]
struct Nested {
    field: u64,
    /// Whether the messages are records or headers, which are counted.
    is_counted: bool,
}

const RECORDS: Nested = Nested { field: 3, is_counted: true };
const HEADERS: Nested = Nested { field: 3, is_counted: true };
const BATCH: Nested = Nested { field: 2, is_counted: false };

/// The message types in which [`RecordCounter`] finds records. Each contains the fields from the outermost message to
/// the innermost.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageType(&'static [Nested]);

impl MessageType {
    /// `varve.v1.ProduceRequest`.
    pub(super) const PRODUCE: Self = Self(&[RECORDS, HEADERS]);
    /// `varve.v1.ProduceStreamRequest`.
    pub(super) const PRODUCE_STREAM: Self = Self(&[BATCH, RECORDS, HEADERS]);
    /// A message without lists of records.
    pub(super) const OTHER: Self = Self(&[]);
}

/// Reads an encoded message in pieces. It only looks at the structure, and skips all values.
#[derive(Debug)]
pub(super) struct RecordCounter {
    nested: &'static [Nested],
    /// The bytes read so far.
    position: usize,
    /// The end of each message that contains the position, the outermost first. Only the first `depth + 1` are valid.
    ends: [usize; 3],
    depth: usize,
    /// Bytes of a value to skip.
    skip: usize,
    expected: Expected,
    /// The part of a varint that was read, and its length in bits.
    varint: u64,
    varint_bits: u32,
}

/// The meaning of the next varint.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Key,
    Value,
    /// The length of a value, which may be a nested message.
    Length {
        is_nested: bool,
    },
}

impl RecordCounter {
    /// A counter for a message with this length in bytes.
    pub(super) fn new(message: MessageType, length: usize) -> Self {
        Self {
            nested: message.0,
            position: 0,
            ends: [length; 3],
            depth: 0,
            skip: 0,
            expected: Expected::Key,
            varint: 0,
            varint_bits: 0,
        }
    }

    /// Reads the next piece of the message, and returns the number of records and headers that start in it.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the message is malformed, or has a group, which proto3 does not support.
    pub(super) fn count(&mut self, piece: &[u8]) -> Result<usize, Status> {
        if self.nested.is_empty() {
            return Ok(0);
        }
        let mut count = 0;
        let mut rest = piece;
        loop {
            let skipped = self.skip.min(rest.len());
            self.skip -= skipped;
            self.position += skipped;
            rest = &rest[skipped..];
            let Some((&byte, after)) = rest.split_first() else {
                return Ok(count);
            };
            rest = after;
            if matches!(self.expected, Expected::Key) && self.varint_bits == 0 {
                while self.depth > 0 && self.position == self.ends[self.depth] {
                    self.depth -= 1;
                }
            }
            self.position += 1;
            if let Some(value) = self.push_varint(byte)? {
                count += usize::from(self.read_varint(value)?);
            }
        }
    }

    /// Adds a byte to the current varint, and returns the varint if it is complete.
    fn push_varint(&mut self, byte: u8) -> Result<Option<u64>, Status> {
        if self.varint_bits >= u64::BITS {
            return Err(malformed());
        }
        self.varint |= u64::from(byte & 0x7f) << self.varint_bits;
        self.varint_bits += 7;
        if byte & 0x80 != 0 {
            return Ok(None);
        }
        self.varint_bits = 0;
        Ok(Some(std::mem::take(&mut self.varint)))
    }

    /// Returns whether a record or header starts after this varint.
    fn read_varint(&mut self, value: u64) -> Result<bool, Status> {
        match std::mem::replace(&mut self.expected, Expected::Key) {
            Expected::Key => match (value & 7, value >> 3) {
                (0, _) => self.expected = Expected::Value,
                (1, _) => self.skip = self.check_length(8)?,
                (2, field) => {
                    let is_nested = self.nested.get(self.depth).is_some_and(|nested| nested.field == field);
                    self.expected = Expected::Length { is_nested };
                }
                (5, _) => self.skip = self.check_length(4)?,
                _ => return Err(malformed()),
            },
            Expected::Value => {}
            Expected::Length { is_nested: false } => self.skip = self.check_length(value)?,
            Expected::Length { is_nested: true } => {
                let length = self.check_length(value)?;
                let is_counted = self.nested[self.depth].is_counted;
                if self.depth + 1 < self.nested.len() {
                    self.depth += 1;
                    self.ends[self.depth] = self.position + length;
                } else {
                    self.skip = length;
                }
                return Ok(is_counted);
            }
        }
        Ok(false)
    }

    /// Returns the length of a value, which must end within its message.
    fn check_length(&self, bytes: u64) -> Result<usize, Status> {
        let left = self.ends[self.depth].saturating_sub(self.position);
        usize::try_from(bytes).ok().filter(|bytes| *bytes <= left).ok_or_else(malformed)
    }
}

fn malformed() -> Status {
    Status::invalid_argument("the produce request is not a valid protobuf message")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use varve_api::prost_types::Timestamp;
    use varve_api::v1::{Header, ProduceRecord, ProduceRequest, ProduceStreamRequest, ProducerState};

    use super::*;

    fn count(message: MessageType, encoded: &[u8], cut: usize) -> Result<usize, Status> {
        let mut counter = RecordCounter::new(message, encoded.len());
        encoded.chunks(cut).map(|piece| counter.count(piece)).sum()
    }

    fn record(headers: usize, value: usize) -> ProduceRecord {
        ProduceRecord {
            key: value.is_multiple_of(2).then(|| vec![26; value % 7].into()),
            value: Some(vec![0x1a; value].into()),
            headers: (0..headers)
                .map(|n| Header { name: "n".repeat(n), value: Some(vec![2; n].into()) })
                .collect(),
            create_time: value.is_multiple_of(3).then_some(Timestamp { seconds: -1, nanos: 1 }),
        }
    }

    proptest! {
        #[test]
        fn records_and_headers_of_any_request_are_counted(
            records in proptest::collection::vec((0..4usize, 0..300usize), 0..20),
            cut in 1..200usize,
            encoded_batch in 0..300usize,
        ) {
            let expected = records.iter().map(|(headers, _)| 1 + headers).sum::<usize>();
            let batch = ProduceRequest {
                topic: "orders".into(),
                partition: Some(300),
                records: records.into_iter().map(|(headers, value)| record(headers, value)).collect(),
                encoded_batch: vec![0x1a; encoded_batch].into(),
                expected_offset: Some(u64::MAX),
                producer: Some(ProducerState { producer_id: -1, producer_epoch: -1, first_sequence: 7 }),
                ..Default::default()
            };
            prop_assert_eq!(count(MessageType::PRODUCE, &batch.encode_to_vec(), cut).unwrap(), expected);
            let message = ProduceStreamRequest { request_id: u64::MAX, batch: Some(batch) };
            prop_assert_eq!(count(MessageType::PRODUCE_STREAM, &message.encode_to_vec(), cut).unwrap(), expected);
        }

        /// Whatever is decoded must have been counted.
        #[test]
        fn no_message_decodes_to_more_than_was_counted(
            bytes in proptest::collection::vec(prop_oneof![Just(0x1au8), Just(0x12), 0..8u8, any::<u8>()], 0..60),
            cut in 1..60usize,
        ) {
            if let Ok(request) = ProduceStreamRequest::decode(&bytes[..]) {
                let records = request.batch.map(|batch| batch.records).unwrap_or_default();
                let items = records.iter().map(|record| 1 + record.headers.len()).sum::<usize>();
                if let Ok(counted) = count(MessageType::PRODUCE_STREAM, &bytes, cut) {
                    prop_assert!(counted >= items);
                }
            }
        }
    }

    #[test]
    fn malformed_messages_are_refused() {
        // A group, a value that is longer than the message, a record that is longer than its batch, and an endless
        // number.
        for bytes in [&[0x1b][..], &[0x1a, 5, 0], &[0x12, 2, 0x1a, 9, 0, 0, 0, 0, 0, 0], &[0xff; 11]] {
            let refused = count(MessageType::PRODUCE_STREAM, bytes, 1).unwrap_err();
            assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        }
    }
}
