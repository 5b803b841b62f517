//! An encoded record batch with a valid header.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::decompress::decompress;
use crate::header::{ATTRIBUTES_AT, HEADER_BYTES, LENGTH_END, MAGIC, NO_PRODUCER, RawHeader, attributes};
use crate::{
    BATCH_BYTES_MAX, BatchError, Compression, Limits, Offset, ProducerEpoch, ProducerId, RECORDS_MAX,
    RecordIter, RecordRef, Records, Sequence, Timestamp,
};

/// An encoded record batch: the unit that is produced, stored, replicated and read.
///
/// Its header is valid (length, magic, counts, codec), and its checksum was correct when it was created. Its records
/// are not checked before [`Batch::validate`] or [`Batch::records`]. Clones share the bytes.
///
/// Producers send *dense* batches, which have a record at each offset from the base offset to the last offset.
/// Compaction removes records and keeps these two offsets ([`Batch::retain`]), so readers must expect gaps anywhere in
/// a batch, also at its start and its end. A batch is never empty.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
}

impl Batch {
    /// Decodes exactly one batch, and verifies its header and checksum.
    ///
    /// # Errors
    /// If the checksum or the header is invalid. In a valid header, the length field matches the bytes (at most
    /// [`BATCH_BYTES_MAX`]), the magic is 2, the batch spans 1 to [`RECORDS_MAX`] offsets and has 1 to as many
    /// records, no offset exceeds [`Offset::MAX`], the codec is known, and producer id, epoch and sequence are either
    /// all set and not negative, or the id is -1.
    pub fn decode(bytes: Bytes) -> Result<Self, BatchError> {
        let header = read_header(&bytes)?;
        // Check this before the fields, so that corruption is reported as such and not as an invalid field.
        let found = header.crc;
        let computed = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
        if found != computed {
            return Err(BatchError::Checksum { found, computed });
        }
        check_header(&header)?;
        Ok(Self { bytes })
    }

    /// Like [`Batch::decode`], but does not verify the checksum.
    ///
    /// Use it only for batches from [`Batch::decode`] or [`BatchBuilder`](crate::BatchBuilder). After a transfer from
    /// disk or network, their checksum or that of the enclosing frame must have been verified. The header is still
    /// checked, so corrupt bytes cause errors later, never a panic.
    ///
    /// # Errors
    /// As [`Batch::decode`], without the checksum.
    pub fn from_trusted(bytes: Bytes) -> Result<Self, BatchError> {
        check_header(&read_header(&bytes)?)?;
        Ok(Self { bytes })
    }

    /// The length of the batch at the start of `bytes`, or `None` if `bytes` ends before the length field does. The
    /// batch may be longer than `bytes`.
    ///
    /// # Errors
    /// If the batch is shorter than a header or longer than [`BATCH_BYTES_MAX`].
    pub fn peek_len(bytes: &[u8]) -> Result<Option<usize>, BatchError> {
        let Some(start) = bytes.first_chunk::<LENGTH_END>() else { return Ok(None) };
        let [.., a, b, c, d] = *start;
        let claimed = i64::from(i32::from_be_bytes([a, b, c, d])) + LENGTH_END as i64;
        match usize::try_from(claimed) {
            Ok(len) if len > BATCH_BYTES_MAX => {
                Err(over_limit("size in bytes", len as u64, BATCH_BYTES_MAX as u64))
            }
            Ok(len) if len >= HEADER_BYTES => Ok(Some(len)),
            _ => Err(BatchError::Length { found: bytes.len(), claimed }),
        }
    }

    /// The codec in the header of the batch in `bytes`, or `None` if `bytes` is too short or the codec is unknown.
    /// Nothing else is checked.
    pub fn peek_compression(bytes: &[u8]) -> Option<Compression> {
        let attributes = bytes.get(ATTRIBUTES_AT..)?.first_chunk::<2>()?;
        codec(u16::from_be_bytes(*attributes)).ok()
    }

    /// As [`Batch::is_transactional`], for the header of the batch in `bytes`. Nothing else is checked.
    pub fn peek_is_transactional(bytes: &[u8]) -> bool {
        let found = bytes.get(ATTRIBUTES_AT..).and_then(<[u8]>::first_chunk);
        found.is_some_and(|found| u16::from_be_bytes(*found) & attributes::TRANSACTIONAL != 0)
    }

    /// As [`Batch::producer`], for the header of the batch in `bytes`. Also `None` if `bytes` is shorter than a header.
    /// Nothing else is checked.
    pub fn peek_producer(bytes: &[u8]) -> Option<(ProducerId, ProducerEpoch, Sequence)> {
        RawHeader::read(bytes.first_chunk()?).producer()
    }

    /// Removes and decodes the first batch of `bytes`, a concatenation of batches. Returns `None` if `bytes` is empty.
    ///
    /// # Errors
    /// As for [`Batch::decode`]. Then `bytes` is unchanged.
    pub fn split_first(bytes: &mut Bytes) -> Result<Option<Self>, BatchError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let short = BatchError::Short { found: bytes.len(), needed: HEADER_BYTES };
        let len = Self::peek_len(bytes)?.ok_or(short)?;
        if len > bytes.len() {
            return Err(BatchError::Length { found: bytes.len(), claimed: len as i64 });
        }
        let batch = Self::decode(bytes.slice(..len))?;
        *bytes = bytes.slice(len..);
        Ok(Some(batch))
    }

    /// Checks all records of a batch from a client. Servers call it once, when they receive the batch. Compressed
    /// records are decompressed.
    ///
    /// A valid batch:
    /// - uses no unsupported feature (control records, delete horizons, append times set by the client, unknown
    ///   attribute bits), and has a producer if it is transactional;
    /// - is dense, and within `limits`;
    /// - contains only well-formed records, with offset deltas 0, 1, 2..., header names in UTF-8 and timestamps that do
    ///   not overflow;
    /// - contains as many records as its header says, and no further bytes;
    /// - has the greatest timestamp of its records as its max timestamp.
    ///
    /// # Errors
    /// The first violated rule.
    pub fn validate(&self, limits: &Limits) -> Result<(), BatchError> {
        let greatest = self.check_contents(limits)?;
        let found = self.max_timestamp();
        check_field("max timestamp", found.get(), "the greatest timestamp of its records", found == greatest)
    }

    /// Checks that the batch has a record at each of its offsets, as a log requires. Reads only the header.
    /// [`Batch::validate`] includes this check.
    ///
    /// # Errors
    /// If the batch has gaps.
    pub fn check_dense(&self) -> Result<(), BatchError> {
        let header = self.header();
        let delta = header.last_offset_delta;
        let is_dense = delta == header.records_count - 1;
        check_field("last offset delta", delta.into(), "one less than the record count", is_dense)
    }

    /// Checks everything that [`Batch::validate`] does, except the max timestamp. Returns its correct value.
    pub(crate) fn check_contents(&self, limits: &Limits) -> Result<Timestamp, BatchError> {
        self.check_dense()?;
        self.check_supported()?;
        self.check_size(limits)?;
        self.check_records(&self.decompressed(limits)?, limits)
    }

    /// The decompressed records. Of `limits`, only the decompressed size and the compression ratio apply. An
    /// uncompressed batch is not copied.
    ///
    /// # Errors
    /// If the records cannot be decompressed or exceed the limits. Malformed records cause errors during iteration.
    pub fn records(&self, limits: &Limits) -> Result<Records, BatchError> {
        let encoded = match self.decompressed(limits)? {
            Cow::Borrowed(records) => self.bytes.slice_ref(records),
            Cow::Owned(records) => records.into(),
        };
        Ok(Records::new(encoded, self.header().record_base(), self.record_count()))
    }

    /// Counts the records within `offsets`, up to `records_max`. Also returns the offset at which a read continues after
    /// them: that of the next record, or else the end of `offsets` or of the batch, whichever is first.
    ///
    /// Only reads the records if the batch has gaps, and not all of it counts.
    ///
    /// # Errors
    /// If the records are read, and are malformed or cannot be decompressed within the default [`Limits`].
    pub fn count_records(
        &self,
        offsets: Range<Offset>,
        records_max: u64,
    ) -> Result<(u64, Offset), BatchError> {
        let all = self.base_offset()..Offset::new(self.last_offset().get() + 1);
        let offsets = offsets.start.max(all.start)..offsets.end.min(all.end);
        if self.check_dense().is_ok() {
            let available = offsets.end.distance_from(offsets.start).unwrap_or(0);
            let count = available.min(records_max);
            return Ok((count, Offset::new(offsets.end.get() - (available - count))));
        }
        if offsets == all && u64::from(self.record_count()) <= records_max {
            return Ok((self.record_count().into(), all.end));
        }
        let mut count = 0;
        for record in &self.records(&Limits::default())? {
            let offset = record?.offset;
            if offsets.contains(&offset) {
                if count == records_max {
                    return Ok((count, offset));
                }
                count += 1;
            }
        }
        Ok((count, offsets.end))
    }

    /// Sets the base offset. The checksum does not cover it.
    ///
    /// The bytes are copied if a clone of the batch exists, or if they are a small part of a larger buffer, such as
    /// that of a request with many batches. Afterwards, the batch keeps at most three times its size in memory.
    ///
    /// # Panics
    /// If the last offset would exceed [`Offset::MAX`], which no log reaches.
    #[must_use]
    pub fn with_base_offset(self, offset: Offset) -> Self {
        let last = offset.checked_add(self.header().last_offset_delta as u64);
        assert!(last.is_some(), "no log holds 2^63 records");
        let mut bytes = self.bytes.try_into_mut().unwrap_or_else(|shared| shared[..].into());
        // Caches keep batches for a long time, and only count their size. `try_reclaim` succeeds if the buffer has room
        // for the same bytes again.
        if bytes.try_reclaim(bytes.len()) {
            bytes = bytes[..].into();
        }
        bytes[..size_of::<u64>()].copy_from_slice(&offset.get().to_be_bytes());
        Self { bytes: bytes.freeze() }
    }

    /// The offset of the first record, even if compaction has removed it. Producers send 0, and the log assigns the
    /// offset.
    pub fn base_offset(&self) -> Offset {
        Offset::new(self.header().base_offset as u64)
    }

    /// The offset of the last record, even if compaction has removed it. The next batch begins after it.
    pub fn last_offset(&self) -> Offset {
        self.base_offset() + self.header().last_offset_delta as u64
    }

    /// The number of records: 1 to [`RECORDS_MAX`]. A compacted batch has fewer records than offsets.
    pub fn record_count(&self) -> u32 {
        self.header().records_count as u32
    }

    /// The timestamp of the first record, even if compaction has removed it. All timestamps are encoded relative to it.
    pub fn base_timestamp(&self) -> Timestamp {
        Timestamp::new(self.header().base_timestamp)
    }

    /// The greatest timestamp of the records.
    pub fn max_timestamp(&self) -> Timestamp {
        Timestamp::new(self.header().max_timestamp)
    }

    /// How the records are compressed.
    pub fn compression(&self) -> Compression {
        codec(self.header().attributes).expect("the codec was known when the batch was made")
    }

    /// The id and epoch of the idempotent producer, and the sequence number of the first record. `None` if the producer
    /// is not idempotent.
    pub fn producer(&self) -> Option<(ProducerId, ProducerEpoch, Sequence)> {
        self.header().producer()
    }

    /// The checksum in the header: CRC-32C of all bytes from the attributes on. It does not depend on the base offset.
    pub fn checksum(&self) -> u32 {
        self.header().crc
    }

    /// The size of the whole batch in bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The encoded batch.
    pub fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Converts into the encoded batch, without copying.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn header(&self) -> RawHeader {
        RawHeader::read(self.bytes.first_chunk().expect("a batch is never shorter than its header"))
    }

    /// The encoded records without compression.
    fn decompressed(&self, limits: &Limits) -> Result<Cow<'_, [u8]>, BatchError> {
        let payload = &self.bytes[HEADER_BYTES..];
        decompress(self.compression(), payload, limits.decompressed_bytes_allowed(payload.len()))
    }

    fn check_supported(&self) -> Result<(), BatchError> {
        let attributes = self.header().attributes;
        let feature = match attributes & !attributes::COMPRESSION_MASK {
            0 => return Ok(()),
            attributes::TRANSACTIONAL if self.producer().is_some() => return Ok(()),
            attributes::TRANSACTIONAL => "a transaction without a producer",
            bits if bits & attributes::CONTROL != 0 => "control records",
            bits if bits & attributes::DELETE_HORIZON != 0 => "a delete horizon",
            bits if bits & attributes::LOG_APPEND_TIME != 0 => "append times set by the producer",
            _ => "an unknown attribute bit",
        };
        Err(BatchError::Unsupported { feature, attributes })
    }

    fn check_size(&self, limits: &Limits) -> Result<(), BatchError> {
        let size = self.size_bytes();
        let count = self.record_count();
        if size > limits.batch_bytes_max {
            return Err(over_limit("size in bytes", size as u64, limits.batch_bytes_max as u64));
        }
        if count > limits.records_max {
            return Err(over_limit("record count", count.into(), limits.records_max.into()));
        }
        Ok(())
    }

    /// Returns the greatest timestamp.
    fn check_records(&self, encoded: &[u8], limits: &Limits) -> Result<Timestamp, BatchError> {
        let mut max_timestamp = Timestamp::new(i64::MIN);
        for record in RecordIter::new(encoded, self.header().record_base(), self.record_count()) {
            let record = record?;
            check_record(&record, limits)?;
            max_timestamp = max_timestamp.max(record.timestamp);
        }
        Ok(max_timestamp)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("base_offset", &self.base_offset())
            .field("last_offset", &self.last_offset())
            .field("record_count", &self.record_count())
            .field("size_bytes", &self.size_bytes())
            .field("compression", &self.compression())
            .field("producer", &self.producer())
            .finish_non_exhaustive()
    }
}

/// Reads the header of exactly one batch. Checks only its length and magic.
fn read_header(bytes: &Bytes) -> Result<RawHeader, BatchError> {
    let found = bytes.len();
    let short = BatchError::Short { found, needed: HEADER_BYTES };
    let header = RawHeader::read(bytes.first_chunk().ok_or(short)?);
    let claimed = Batch::peek_len(bytes)?.ok_or(short)?;
    if claimed != found {
        return Err(BatchError::Length { found, claimed: claimed as i64 });
    }
    if header.magic != MAGIC {
        return Err(BatchError::Magic { found: header.magic });
    }
    Ok(header)
}

fn check_header(header: &RawHeader) -> Result<(), BatchError> {
    codec(header.attributes)?;
    check_counts(header)?;
    check_producer(header)
}

fn check_counts(header: &RawHeader) -> Result<(), BatchError> {
    let count = header.records_count;
    let delta = header.last_offset_delta;
    check_field("record count", count.into(), "1 or more", count >= 1)?;
    if count as u32 > RECORDS_MAX {
        return Err(over_limit("record count", count as u64, RECORDS_MAX.into()));
    }
    let fits = (count - 1..RECORDS_MAX as i32).contains(&delta);
    check_field(
        "last offset delta",
        delta.into(),
        "one less than the record count, or more if compacted",
        fits,
    )?;
    let base = header.base_offset;
    let in_range = base >= 0 && base.checked_add(delta.into()).is_some();
    check_field("base offset", base, "0 or more, with the last offset below 2^63", in_range)
}

fn check_producer(header: &RawHeader) -> Result<(), BatchError> {
    let id = header.producer_id;
    let epoch = header.producer_epoch;
    let sequence = header.base_sequence;
    if id == NO_PRODUCER {
        return Ok(());
    }
    check_field("producer id", id, "0 or more, or -1 for none", id >= 0)?;
    check_field("producer epoch", epoch.into(), "0 or more, as it has a producer id", epoch >= 0)?;
    // A marker has no sequence number.
    let is_valid = sequence >= 0 || header.attributes & attributes::CONTROL != 0;
    check_field("base sequence", sequence.into(), "0 or more, as it has a producer id", is_valid)
}

pub(crate) fn check_record(record: &RecordRef<'_>, limits: &Limits) -> Result<(), BatchError> {
    let size = record.size_bytes();
    let size_max = limits.record_bytes_max;
    if size > size_max {
        return Err(over_limit("record size in bytes", size as u64, size_max as u64));
    }
    if limits.requires_key && record.key.is_none() {
        return Err(BatchError::KeyMissing);
    }
    Ok(())
}

fn check_field(
    field: &'static str,
    found: i64,
    expected: &'static str,
    is_valid: bool,
) -> Result<(), BatchError> {
    if is_valid { Ok(()) } else { Err(BatchError::Field { field, found, expected }) }
}

pub(crate) fn over_limit(field: &'static str, found: u64, limit: u64) -> BatchError {
    BatchError::OverLimit { field, found, limit }
}

fn codec(attributes: u16) -> Result<Compression, BatchError> {
    Compression::try_from((attributes & attributes::COMPRESSION_MASK) as u8)
}
