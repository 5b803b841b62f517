//! The decompressed records of a batch.

use bytes::Bytes;

use crate::record_ref::RecordBase;
use crate::{BatchError, Offset, RecordRef, Timestamp};

/// The decompressed records of a batch, returned by [`Batch::records`](crate::Batch::records).
///
/// The records of an uncompressed batch share its memory. Those of a compressed batch share one allocation.
#[derive(Clone, Debug)]
pub struct Records {
    encoded: Bytes,
    base: RecordBase,
    count: u32,
}

impl Records {
    pub(crate) fn new(encoded: Bytes, base: RecordBase, count: u32) -> Self {
        Self { encoded, base, count }
    }

    /// Ignores wrong offset deltas: the records are numbered by their order.
    pub(crate) fn ignoring_offset_deltas(mut self) -> Self {
        self.base.ignores_offset_deltas = true;
        self
    }

    /// The number of records according to the header. [`Records::iter`] returns fewer if one is malformed.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Always false: a batch has at least one record.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The size of the decompressed records in bytes.
    pub fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Iterates over the records without copying. The first malformed record causes an error and ends the iteration. A
    /// validated batch has none.
    pub fn iter(&self) -> RecordIter<'_> {
        RecordIter::new(&self.encoded, self.base, self.count)
    }

    /// Like [`Records::iter`], but the records are reference-counted slices of the same memory. Only header names are
    /// copied.
    pub fn into_owned(self) -> OwnedRecords {
        OwnedRecords { records: self, position: 0, next_number: 0, next_delta: 0 }
    }

    /// Like [`Records::into_owned`], but skips the records before offset `first`.
    pub fn into_owned_from(self, first: Offset) -> OwnedRecords {
        let begin = self.iter_from(first);
        let position = self.encoded.len() - begin.rest.len();
        let RecordIter { next_number, next_delta, .. } = begin;
        OwnedRecords { records: self, position, next_number, next_delta }
    }

    /// Copies the records from offset `first` on that fit into `bytes_max`, but at least one if there is one. Unlike
    /// those of [`Records::into_owned`], they do not keep all records of the batch in memory.
    pub fn copy_part(&self, first: Offset, bytes_max: usize) -> OwnedRecords {
        // The records between `begin` and `end` are copied: the first one, and the following ones that fit.
        let begin = self.iter_from(first);
        let mut end = begin.clone();
        end.next();
        let mut next = end.clone();
        while next.next().is_some() && begin.rest.len() - next.rest.len() <= bytes_max {
            end = next.clone();
        }
        let encoded = Bytes::copy_from_slice(&begin.rest[..begin.rest.len() - end.rest.len()]);
        let records = Self { encoded, base: self.base, count: end.next_number };
        OwnedRecords { records, position: 0, next_number: begin.next_number, next_delta: begin.next_delta }
    }

    /// The records from offset `first` on. If an earlier one is malformed, starts with that one.
    fn iter_from(&self, first: Offset) -> RecordIter<'_> {
        let mut begin = self.iter();
        let mut next = self.iter();
        while let Some(Ok(record)) = next.next()
            && record.offset < first
        {
            begin = next.clone();
        }
        begin
    }

    fn own(&self, record: &RecordRef<'_>) -> Record {
        let share = |bytes: &[u8]| self.encoded.slice_ref(bytes);
        let own_header = |header: crate::HeaderRef<'_>| Header {
            name: header.name.to_owned(),
            value: header.value.map(share),
        };
        Record {
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(share),
            value: record.value.map(share),
            headers: record.headers.iter().map(own_header).collect(),
        }
    }
}

impl<'a> IntoIterator for &'a Records {
    type Item = Result<RecordRef<'a>, BatchError>;
    type IntoIter = RecordIter<'a>;

    fn into_iter(self) -> RecordIter<'a> {
        self.iter()
    }
}

/// An iterator that owns the records of a batch, returned by [`Records::into_owned`].
#[derive(Clone, Debug)]
pub struct OwnedRecords {
    records: Records,
    /// The position of the next record in the encoded bytes.
    position: usize,
    /// The number of the next record in the batch, from 0.
    next_number: u32,
    /// The least offset delta that the next record may have.
    next_delta: u32,
}

impl Iterator for OwnedRecords {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Records { encoded, base, count } = &self.records;
        let rest = &encoded[self.position..];
        let mut iter = RecordIter {
            rest,
            base: *base,
            next_number: self.next_number,
            next_delta: self.next_delta,
            count: *count,
        };
        let record = iter.next()?;
        self.position = encoded.len() - iter.rest.len();
        self.next_number = iter.next_number;
        self.next_delta = iter.next_delta;
        Some(record.map(|record| self.records.own(&record)))
    }
}

impl std::iter::FusedIterator for OwnedRecords {}

/// Iterates over the records of a batch. Checks that their offsets rise, that their offsets and their number match the
/// header, and that no bytes follow them.
#[derive(Clone, Debug)]
pub struct RecordIter<'a> {
    rest: &'a [u8],
    base: RecordBase,
    /// The number of the next record in the batch, from 0.
    next_number: u32,
    /// The least offset delta that the next record may have.
    next_delta: u32,
    count: u32,
}

impl<'a> RecordIter<'a> {
    pub(crate) fn new(encoded: &'a [u8], base: RecordBase, count: u32) -> Self {
        Self { rest: encoded, base, next_number: 0, next_delta: 0, count }
    }

    /// The encoded records that were not returned yet.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn fail(&mut self, error: BatchError) -> Option<Result<RecordRef<'a>, BatchError>> {
        self.next_number = self.count;
        self.rest = &[];
        Some(Err(error))
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<RecordRef<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let number = self.next_number;
        if number == self.count {
            let found = self.rest.len();
            return if found == 0 { None } else { self.fail(BatchError::Trailing { found }) };
        }
        match self.base.parse(number, &mut self.next_delta, &mut self.rest) {
            Ok(record) => {
                self.next_number += 1;
                Some(Ok(record))
            }
            Err(fault) => self.fail(BatchError::Record { record: number, fault }),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // A malformed record ends the iteration early. Trailing bytes add one error.
        (0, Some((self.count - self.next_number) as usize + 1))
    }
}

impl std::iter::FusedIterator for RecordIter<'_> {}

/// A record that owns its bytes, returned by [`Records::into_owned`]. Its key and value share the memory of their
/// batch, and keep it alive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The offset of the record in its partition.
    pub offset: Offset,
    /// When the producer created the record.
    pub timestamp: Timestamp,
    /// The key, if it has one.
    pub key: Option<Bytes>,
    /// The value, if it has one.
    pub value: Option<Bytes>,
    /// The headers, in the producer's order; names may repeat.
    pub headers: Vec<Header>,
}

/// One header of a [`Record`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The name; it may repeat within a record.
    pub name: String,
    /// The value, if it has one.
    pub value: Option<Bytes>,
}
