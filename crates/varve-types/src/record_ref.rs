//! Parses records without copying them.

use crate::{Offset, RECORD_HEADERS_MAX, RecordFault, Timestamp, varint};

/// A record that borrows its bytes from [`Records`](crate::Records).
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// The offset of the record in its partition.
    pub offset: Offset,
    /// When the producer created the record.
    pub timestamp: Timestamp,
    /// The key, if it has one.
    pub key: Option<&'a [u8]>,
    /// The value, if it has one.
    pub value: Option<&'a [u8]>,
    /// The headers, in the producer's order; names may repeat.
    pub headers: HeadersRef<'a>,
}

impl RecordRef<'_> {
    /// The size of key, value and encoded headers together.
    /// [`Limits::record_bytes_max`](crate::Limits::record_bytes_max) limits it.
    pub fn size_bytes(&self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + self.headers.encoded.len()
    }
}

/// One header of a record: given to [`BatchBuilder::push`](crate::BatchBuilder::push), and read from a [`RecordRef`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderRef<'a> {
    /// The name; it may repeat within a record.
    pub name: &'a str,
    /// The value, if it has one.
    pub value: Option<&'a [u8]>,
}

/// The headers of a [`RecordRef`]. They are well-formed.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeadersRef<'a> {
    count: u32,
    encoded: &'a [u8],
}

impl<'a> HeadersRef<'a> {
    /// The number of headers.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The headers, in the producer's order.
    pub fn iter(&self) -> HeaderIter<'a> {
        HeaderIter { rest: self.encoded }
    }
}

impl<'a> IntoIterator for HeadersRef<'a> {
    type Item = HeaderRef<'a>;
    type IntoIter = HeaderIter<'a>;

    fn into_iter(self) -> HeaderIter<'a> {
        self.iter()
    }
}

/// Iterates over the headers of a record.
#[derive(Clone, Debug)]
pub struct HeaderIter<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for HeaderIter<'a> {
    type Item = HeaderRef<'a>;

    fn next(&mut self) -> Option<HeaderRef<'a>> {
        // The headers were checked together with the record, so an error only means the end of the bytes.
        parse_header(&mut self.rest).ok()
    }
}

/// The offset and timestamp that the records of a batch are encoded relative to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordBase {
    pub(crate) offset: Offset,
    pub(crate) timestamp: i64,
    /// The number of the batch's offsets that have no record. 0 unless it is compacted.
    pub(crate) missing_offsets: u32,
    /// Whether to ignore the encoded offset deltas, and number the records by their order.
    pub(crate) ignores_offset_deltas: bool,
}

impl RecordBase {
    /// Parses and removes the first record of `input`, which is record number `number` of the batch, from 0.
    /// `next_delta` is the least offset delta that it may have, and is advanced past it.
    #[inline]
    pub(crate) fn parse<'a>(
        &self,
        number: u32,
        next_delta: &mut u32,
        input: &mut &'a [u8],
    ) -> Result<RecordRef<'a>, RecordFault> {
        let mut body = take_bytes(input).ok_or(RecordFault::Length)?;
        // Skip the record's attributes, as Kafka does: no bit is defined.
        body = body.split_first().ok_or(RecordFault::Attributes)?.1;
        let timestamp_delta = varint::read_i64(&mut body).ok_or(RecordFault::Timestamp)?;
        let timestamp = self.timestamp.checked_add(timestamp_delta).ok_or(RecordFault::Timestamp)?;
        let offset_delta = varint::read_i64(&mut body).ok_or(RecordFault::OffsetDelta)?;
        // In a dense batch, both bounds are `number`.
        let valid_deltas = i64::from(*next_delta)..=i64::from(number + self.missing_offsets);
        let offset_delta = if valid_deltas.contains(&offset_delta) {
            offset_delta as u32
        } else if self.ignores_offset_deltas {
            number
        } else {
            return Err(RecordFault::OffsetDelta);
        };
        *next_delta = offset_delta + 1;
        let key = take_nullable_bytes(&mut body).ok_or(RecordFault::Key)?;
        let value = take_nullable_bytes(&mut body).ok_or(RecordFault::Value)?;
        let headers = parse_headers(body)?;
        let offset = Offset::new(self.offset.get() + u64::from(offset_delta));
        Ok(RecordRef { offset, timestamp: Timestamp::new(timestamp), key, value, headers })
    }
}

#[inline]
fn parse_headers(mut body: &[u8]) -> Result<HeadersRef<'_>, RecordFault> {
    let count = varint::read_i32(&mut body).and_then(|count| u32::try_from(count).ok());
    let count = count.ok_or(RecordFault::Headers)?;
    if count as usize > RECORD_HEADERS_MAX {
        return Err(RecordFault::TooManyHeaders);
    }
    let encoded = body;
    for _ in 0..count {
        parse_header(&mut body)?;
    }
    if body.is_empty() { Ok(HeadersRef { count, encoded }) } else { Err(RecordFault::Trailing) }
}

fn parse_header<'a>(input: &mut &'a [u8]) -> Result<HeaderRef<'a>, RecordFault> {
    let name = take_bytes(input).ok_or(RecordFault::Headers)?;
    let name = std::str::from_utf8(name).map_err(|_| RecordFault::HeaderName)?;
    let value = take_nullable_bytes(input).ok_or(RecordFault::Headers)?;
    Ok(HeaderRef { name, value })
}

/// Removes a length and as many bytes from the front. Returns `None` if the length is malformed, negative, or too
/// large for the input.
#[inline]
fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_nullable_bytes(input)?
}

/// Like [`take_bytes`], but accepts length -1, which means null: `Some(None)`.
#[inline]
fn take_nullable_bytes<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let len = varint::read_i32(input)?;
    if len == -1 {
        return Some(None);
    }
    let (taken, rest) = input.split_at_checked(usize::try_from(len).ok()?)?;
    *input = rest;
    Some(Some(taken))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: RecordBase = RecordBase {
        offset: Offset::new(100),
        timestamp: 1_000,
        missing_offsets: 0,
        ignores_offset_deltas: false,
    };

    /// Length, attributes, timestamp delta -1, offset delta 1, null key, value "ab", one header "h" without a value.
    const RECORD: [u8; 12] = [22, 0, 1, 2, 1, 4, b'a', b'b', 2, 2, b'h', 1];

    fn parse(bytes: &[u8]) -> Result<RecordRef<'_>, RecordFault> {
        BASE.parse(1, &mut 1, &mut &bytes[..])
    }

    #[track_caller]
    fn assert_fault(index: usize, byte: u8, fault: RecordFault) {
        let mut bytes = RECORD;
        bytes[index] = byte;
        assert_eq!(parse(&bytes).err(), Some(fault), "byte {index} set to {byte}");
    }

    #[test]
    fn parses_every_field() {
        let record = parse(&RECORD).unwrap();
        assert_eq!((record.offset, record.timestamp), (Offset::new(101), Timestamp::new(999)));
        assert_eq!((record.key, record.value), (None, Some(&b"ab"[..])));
        assert_eq!(record.headers.len(), 1);
        assert_eq!(record.headers.iter().collect::<Vec<_>>(), [HeaderRef { name: "h", value: None }]);
        assert_eq!(record.size_bytes(), 2 + 3);
    }

    #[test]
    fn names_the_field_that_is_wrong() {
        assert_fault(0, 24, RecordFault::Length);
        assert_fault(0, 1, RecordFault::Length);
        assert_fault(0, 0, RecordFault::Attributes);
        assert_fault(0, 2, RecordFault::Timestamp);
        assert_fault(0, 4, RecordFault::OffsetDelta);
        assert_fault(3, 4, RecordFault::OffsetDelta);
        assert_fault(4, 3, RecordFault::Key);
        assert_fault(5, 100, RecordFault::Value);
        assert_fault(8, 1, RecordFault::Headers);
        assert_fault(8, 4, RecordFault::Headers);
        assert_fault(9, 1, RecordFault::Headers);
        assert_fault(10, 0xff, RecordFault::HeaderName);
        assert_fault(8, 0, RecordFault::Trailing);
    }

    #[test]
    fn a_timestamp_never_overflows() {
        let base = RecordBase { timestamp: i64::MIN, ..BASE };
        assert_eq!(base.parse(1, &mut 1, &mut &RECORD[..]).err(), Some(RecordFault::Timestamp));
    }
}
