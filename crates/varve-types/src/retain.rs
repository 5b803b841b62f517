//! Removes records from a batch, for compaction by key.

use std::borrow::Cow;
use std::io;

use zstd::zstd_safe::CParameter;

use crate::batch::over_limit;
use crate::compressor::Compressor;
use crate::decompress::ZSTD_WINDOW_LOG_MAX;
use crate::header::{HEADER_BYTES, LENGTH_END, RawHeader, attributes, write_checksum};
use crate::{BATCH_BYTES_MAX, Batch, BatchError, Compression, Limits, RecordIter, RecordRef, varint};

/// The level of zstd for records that do not fit into a batch otherwise.
const ZSTD_STRONG_LEVEL: i32 = 12;

/// The size of the header of a zstd frame without content size and dictionary (RFC 8878, 3.1.1.1).
const ZSTD_HEADER_BYTES: usize = 6;

/// A raw block without content that is not the last one (RFC 8878, 3.1.1.2).
const ZSTD_EMPTY_BLOCK: [u8; 3] = [0; 3];

impl Batch {
    /// A batch with the records for which `keep` returns true. It is called once for each record, in order. Returns
    /// `None` if no record remains, and the same bytes if all do.
    ///
    /// The records keep their offsets and timestamps. As in Kafka, the batch keeps its base offset, its last offset and
    /// its producer. It keeps its codec too, with two exceptions: it is not compressed if that is smaller, and it is
    /// compressed with zstd if it would exceed the size or the compression ratio of `limits`. So [`Batch::records`] can
    /// read the result with the same limits.
    ///
    /// # Errors
    /// If the records cannot be read, as for [`Batch::records`]. [`BatchError::OverLimit`] if the remaining ones exceed
    /// the size of a batch even with zstd, which requires a batch of nearly that size from a stronger compressor.
    /// [`BatchError::Compress`] if the codec has no memory.
    pub fn retain(
        &self,
        limits: &Limits,
        keep: impl FnMut(&RecordRef<'_>) -> bool,
    ) -> Result<Option<Self>, BatchError> {
        let kept = self.select(limits, keep)?;
        match kept.header.records_count as u32 {
            0 => Ok(None),
            count if count == self.record_count() => Ok(Some(self.clone())),
            _ => kept.encode(self.compression(), limits).map(Some),
        }
    }

    /// Like [`Batch::retain`], but returns several batches if the remaining records do not fit into one. Together they
    /// span the offsets of this batch.
    ///
    /// # Errors
    /// If the records cannot be read, or the codec has no memory.
    pub fn retain_or_split(
        &self,
        limits: &Limits,
        keep: impl FnMut(&RecordRef<'_>) -> bool,
    ) -> Result<Vec<Self>, BatchError> {
        let kept = self.select(limits, keep)?;
        match kept.header.records_count as u32 {
            0 => Ok(Vec::new()),
            count if count == self.record_count() => Ok(vec![self.clone()]),
            _ => match kept.encode(self.compression(), limits) {
                Err(BatchError::OverLimit { .. }) => kept.split(self.compression(), limits),
                encoded => Ok(vec![encoded?]),
            },
        }
    }

    fn select(
        &self,
        limits: &Limits,
        mut keep: impl FnMut(&RecordRef<'_>) -> bool,
    ) -> Result<KeptRecords, BatchError> {
        let mut kept = KeptRecords::new(self.header());
        let records = self.records(limits)?;
        let mut iter = records.iter();
        let mut rest = iter.rest();
        while let Some(record) = iter.next().transpose()? {
            if keep(&record) {
                // The deltas remain valid, because the base offset and the base timestamp do not change.
                kept.encoded.extend_from_slice(&rest[..rest.len() - iter.rest().len()]);
                kept.count(&record);
            }
            rest = iter.rest();
        }
        Ok(kept)
    }
}

/// The records of a new batch, without compression.
struct KeptRecords {
    header: RawHeader,
    encoded: Vec<u8>,
}

impl KeptRecords {
    fn new(header: RawHeader) -> Self {
        Self {
            header: RawHeader { records_count: 0, max_timestamp: i64::MIN, ..header },
            encoded: Vec::new(),
        }
    }

    fn count(&mut self, record: &RecordRef<'_>) {
        self.header.records_count += 1;
        self.header.max_timestamp = self.header.max_timestamp.max(record.timestamp.get());
    }

    fn encode(&self, preferred: Compression, limits: &Limits) -> Result<Batch, BatchError> {
        let (compression, payload) = compress(preferred, &self.encoded, limits)?;
        let header = RawHeader {
            attributes: (self.header.attributes & !attributes::COMPRESSION_MASK) | compression as u16,
            batch_length: (HEADER_BYTES - LENGTH_END + payload.len()) as i32,
            ..self.header
        };
        let mut bytes = [&header.write()[..], &payload].concat();
        write_checksum(&mut bytes);
        Batch::from_trusted(bytes.into())
    }

    /// Encodes the records as batches that would also fit without compression.
    fn split(&self, preferred: Compression, limits: &Limits) -> Result<Vec<Batch>, BatchError> {
        let whole = self.header;
        let mut batches = Vec::new();
        let mut part = Self::new(whole);
        let mut iter = RecordIter::new(&self.encoded, whole.record_base(), whole.records_count as u32);
        let mut rest = iter.rest();
        while let Some(record) = iter.next().transpose()? {
            let encoded = &rest[..rest.len() - iter.rest().len()];
            rest = iter.rest();
            let offset = record.offset.get() as i64;
            if !part.encoded.is_empty() && part.encoded.len() + encoded.len() > payload_bytes_max(limits) {
                part.header.last_offset_delta = (offset - part.header.base_offset) as i32 - 1;
                batches.push(part.encode(preferred, limits)?);
                part = Self::new(header_from(whole, offset));
            }
            put_record(&mut part.encoded, encoded, offset - part.header.base_offset)
                .expect("the record was parsed before");
            part.count(&record);
        }
        batches.push(part.encode(preferred, limits)?);
        Ok(batches)
    }
}

/// The header for the offsets of a batch from `base_offset` on.
fn header_from(whole: RawHeader, base_offset: i64) -> RawHeader {
    let skipped = (base_offset - whole.base_offset) as i32;
    let base_sequence = match whole.producer() {
        Some((_, _, sequence)) => sequence.wrapping_add(skipped as u32).get(),
        None => whole.base_sequence,
    };
    RawHeader { base_offset, base_sequence, last_offset_delta: whole.last_offset_delta - skipped, ..whole }
}

/// Appends an encoded record with another offset delta. Returns `None` if the record is malformed.
fn put_record(out: &mut Vec<u8>, mut record: &[u8], offset_delta: i64) -> Option<()> {
    varint::read_i32(&mut record)?;
    let (attributes, mut rest) = record.split_first()?;
    let timestamp_delta = varint::read_i64(&mut rest)?;
    varint::read_i32(&mut rest)?;
    let len = 1 + varint::encoded_len(timestamp_delta) + varint::encoded_len(offset_delta) + rest.len();
    varint::write(out, len as i64);
    out.push(*attributes);
    varint::write(out, timestamp_delta);
    varint::write(out, offset_delta);
    out.extend_from_slice(rest);
    Some(())
}

fn payload_bytes_max(limits: &Limits) -> usize {
    limits.batch_bytes_max.min(BATCH_BYTES_MAX).saturating_sub(HEADER_BYTES)
}

/// Encodes records so that readers accept them, if possible with the codec `preferred`.
///
/// Removing records can make a batch larger, if its producer compressed better, and can raise its compression ratio.
/// Keeping the whole batch is no way out: an old value would return once the deletion of its key is removed.
fn compress<'a>(
    preferred: Compression,
    records: &'a [u8],
    limits: &Limits,
) -> Result<(Compression, Cow<'a, [u8]>), BatchError> {
    if preferred == Compression::None {
        return Ok((Compression::None, records.into()));
    }
    let bytes_max = payload_bytes_max(limits);
    let mut payload = Vec::new();
    Compressor::new(preferred)
        .compress(records, &mut payload)
        .map_err(|_| BatchError::Compress { compression: preferred })?;
    if records.len() <= payload.len().min(bytes_max) {
        return Ok((Compression::None, records.into()));
    }
    if payload.len() <= bytes_max && records.len() <= limits.decompressed_bytes_allowed(payload.len()) {
        return Ok((preferred, payload.into()));
    }
    let compression = Compression::Zstd;
    let payload = strong_zstd(records, records.len().div_ceil(limits.ratio_max.max(1)))
        .map_err(|_| BatchError::Compress { compression })?;
    if payload.len() > bytes_max {
        let found = HEADER_BYTES + payload.len();
        return Err(over_limit("size in bytes", found as u64, (HEADER_BYTES + bytes_max) as u64));
    }
    Ok((compression, payload.into()))
}

/// Compresses with the greatest window that readers accept. Empty blocks pad the frame to at least `bytes_min`.
fn strong_zstd(input: &[u8], bytes_min: usize) -> io::Result<Vec<u8>> {
    let mut context = zstd::bulk::Compressor::new(ZSTD_STRONG_LEVEL)?;
    context.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG_MAX))?;
    context.set_parameter(CParameter::EnableLongDistanceMatching(true))?;
    context.set_parameter(CParameter::ContentSizeFlag(false))?;
    let mut frame = context.compress(input)?;
    let padding_blocks = bytes_min.saturating_sub(frame.len()).div_ceil(ZSTD_EMPTY_BLOCK.len());
    frame.splice(ZSTD_HEADER_BYTES..ZSTD_HEADER_BYTES, ZSTD_EMPTY_BLOCK.repeat(padding_blocks));
    Ok(frame)
}
