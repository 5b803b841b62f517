//! Encodes records into batches.

use std::io;

use crate::compressor::Compressor;
use crate::header::{
    HEADER_BYTES, LENGTH_END, MAGIC, NO_EPOCH, NO_PRODUCER, RawHeader, attributes, write_checksum,
};
use crate::{
    BATCH_BYTES_MAX, Batch, BatchError, Compression, HeaderRef, Limits, ProducerEpoch, ProducerId,
    RECORD_HEADERS_MAX, Sequence, Timestamp, varint,
};

/// The attributes of a record. No bit is defined.
const RECORD_ATTRIBUTES: u8 = 0;

/// Encodes records into a [`Batch`]. Reuse it for the next batch: it keeps its buffers and codec contexts, so that a
/// record needs no allocation, and a batch needs one.
///
/// Its batches are always within its [`Limits`]. The uncompressed size of records and batch is checked when records are
/// added. A batch remains uncompressed if compression does not make it smaller, or exceeds the limit of the compression
/// ratio.
pub struct BatchBuilder {
    compression: Compression,
    compressor: Compressor,
    limits: Limits,
    producer: Option<(ProducerId, ProducerEpoch, Sequence)>,
    /// The attributes, except for the codec.
    attributes: u16,
    /// The encoded records.
    records: Vec<u8>,
    compressed: Vec<u8>,
    count: u32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// Creates an empty builder with the default [`Limits`] and no producer.
    pub fn new(compression: Compression) -> Self {
        Self::with_limits(compression, Limits::default())
    }

    /// Creates an empty builder with no producer. A batch never exceeds [`BATCH_BYTES_MAX`], even if `limits` permits
    /// it.
    pub fn with_limits(compression: Compression, mut limits: Limits) -> Self {
        // `RECORDS_MAX` needs no such check: a batch of this size has fewer records.
        limits.batch_bytes_max = limits.batch_bytes_max.min(BATCH_BYTES_MAX);
        Self {
            compression,
            compressor: Compressor::new(compression),
            limits,
            producer: None,
            attributes: 0,
            records: Vec::new(),
            compressed: Vec::new(),
            count: 0,
            base_timestamp: 0,
            max_timestamp: 0,
        }
    }

    /// Sets the idempotent producer and the sequence number of the first record. Both remain set for the next batches,
    /// so the caller must advance the sequence number.
    pub fn producer(&mut self, id: ProducerId, epoch: ProducerEpoch, first: Sequence) -> &mut Self {
        self.producer = Some((id, epoch, first));
        self
    }

    /// Sets whether the next batches belong to a transaction of their [producer](BatchBuilder::producer).
    pub fn transactional(&mut self, is_transactional: bool) -> &mut Self {
        self.set_attributes(if is_transactional { attributes::TRANSACTIONAL } else { 0 });
        self
    }

    pub(crate) fn set_attributes(&mut self, attributes: u16) {
        self.attributes = attributes;
    }

    /// Adds one record.
    ///
    /// # Errors
    /// If the record exceeds the limits, by itself or together with the batch. The builder is then unchanged.
    pub fn push(
        &mut self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[HeaderRef<'_>],
    ) -> Result<(), PushError> {
        if headers.len() > RECORD_HEADERS_MAX {
            return Err(PushError::TooManyHeaders { found: headers.len() });
        }
        if self.limits.requires_key && key.is_none() {
            return Err(PushError::KeyMissing);
        }
        let timestamp = timestamp.get();
        let base_timestamp = if self.count == 0 { timestamp } else { self.base_timestamp };
        let delta = timestamp.checked_sub(base_timestamp).ok_or(PushError::Timestamp)?;
        let headers_bytes: usize = headers.iter().map(header_len).sum();
        let record_bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + headers_bytes;
        let body_bytes = size_of_val(&RECORD_ATTRIBUTES)
            + varint::encoded_len(delta)
            + varint::encoded_len(self.count.into())
            + bytes_len(key)
            + bytes_len(value)
            + varint::encoded_len(headers.len() as i64)
            + headers_bytes;
        self.check_limits(record_bytes, varint::encoded_len(body_bytes as i64) + body_bytes)?;

        let out = &mut self.records;
        varint::write(out, body_bytes as i64);
        out.push(RECORD_ATTRIBUTES);
        varint::write(out, delta);
        varint::write(out, self.count.into());
        write_bytes(out, key);
        write_bytes(out, value);
        varint::write(out, headers.len() as i64);
        for header in headers {
            write_bytes(out, Some(header.name.as_bytes()));
            write_bytes(out, header.value);
        }

        self.max_timestamp = if self.count == 0 { timestamp } else { self.max_timestamp.max(timestamp) };
        self.base_timestamp = base_timestamp;
        self.count += 1;
        Ok(())
    }

    /// Encodes the batch with base offset 0, and removes the records from the builder.
    ///
    /// # Errors
    /// If there are no records, the producer is invalid, or the codec fails (out of memory). The builder then keeps the
    /// records.
    pub fn build(&mut self) -> Result<Batch, BuildError> {
        if self.is_empty() {
            return Err(BuildError::Empty);
        }
        let compression = self.compress()?;
        let payload = if compression == Compression::None { &self.records } else { &self.compressed };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
        bytes.extend_from_slice(&self.header(compression, payload.len()).write());
        bytes.extend_from_slice(payload);
        write_checksum(&mut bytes);
        let batch = Batch::from_trusted(bytes.into())?;
        self.clear();
        Ok(batch)
    }

    /// Removes the records. Keeps the buffers, the codec and the producer.
    pub fn clear(&mut self) {
        self.records.clear();
        self.count = 0;
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The uncompressed size of the batch in bytes, including the header.
    pub fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.records.len()
    }

    /// Checks whether a record may be added. `record_bytes` is the size that [`Limits::record_bytes_max`] limits, and
    /// `encoded_bytes` the space that the record takes in the batch.
    fn check_limits(&self, record_bytes: usize, encoded_bytes: usize) -> Result<(), PushError> {
        let record_bytes_max = self.limits.record_bytes_max;
        if record_bytes > record_bytes_max {
            return Err(PushError::RecordTooLarge { found: record_bytes, limit: record_bytes_max });
        }
        let batch_bytes = self.size_bytes() + encoded_bytes;
        let batch_bytes_max = self.limits.batch_bytes_max.min(self.limits.decompressed_bytes_max);
        if batch_bytes <= batch_bytes_max && self.count < self.limits.records_max {
            Ok(())
        } else if self.is_empty() {
            Err(PushError::RecordTooLarge { found: batch_bytes, limit: batch_bytes_max })
        } else {
            Err(PushError::Full)
        }
    }

    /// Compresses the records if this makes them smaller. Returns the codec of the batch.
    fn compress(&mut self) -> Result<Compression, BuildError> {
        if self.compression == Compression::None {
            return Ok(Compression::None);
        }
        let compression = self.compression;
        let failed = |source| BuildError::Compress { compression, source };
        self.compressor.compress(&self.records, &mut self.compressed).map_err(failed)?;
        let is_smaller = self.compressed.len() < self.records.len();
        let is_within_limits =
            self.records.len() <= self.limits.decompressed_bytes_allowed(self.compressed.len());
        Ok(if is_smaller && is_within_limits { compression } else { Compression::None })
    }

    fn header(&self, compression: Compression, payload_bytes: usize) -> RawHeader {
        let none = (ProducerId::new(NO_PRODUCER), ProducerEpoch::new(-1), Sequence::new(-1));
        let (producer_id, producer_epoch, base_sequence) = self.producer.unwrap_or(none);
        RawHeader {
            base_offset: 0,
            batch_length: (HEADER_BYTES - LENGTH_END + payload_bytes) as i32,
            partition_leader_epoch: NO_EPOCH,
            magic: MAGIC,
            crc: 0,
            attributes: self.attributes | compression as u16,
            last_offset_delta: self.count as i32 - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: producer_id.get(),
            producer_epoch: producer_epoch.get(),
            base_sequence: base_sequence.get(),
            records_count: self.count as i32,
        }
    }
}

impl std::fmt::Debug for BatchBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchBuilder")
            .field("compression", &self.compression)
            .field("len", &self.len())
            .field("size_bytes", &self.size_bytes())
            .finish_non_exhaustive()
    }
}

/// Why a record was not added to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// The record exceeds the limits by itself, so it fits no batch.
    #[error("record takes {found} bytes: the limit is {limit}, so split it")]
    RecordTooLarge {
        /// The size of the record.
        found: usize,
        /// The greatest size allowed.
        limit: usize,
    },
    /// The record has more than [`RECORD_HEADERS_MAX`] headers.
    #[error("record has {found} headers: the limit is {RECORD_HEADERS_MAX}")]
    TooManyHeaders {
        /// The number of headers.
        found: usize,
    },
    /// The record has no key, although [`Limits::requires_key`] is set.
    #[error("record has no key: each record of a compacted topic needs one")]
    KeyMissing,
    /// The batch is full: build it, and add the record to the next one.
    #[error("batch is full: build it, then push the record again")]
    Full,
    /// The record's timestamp is too far from the first one's.
    #[error("record timestamp is more than 2^63 ms from that of the batch's first record: correct it")]
    Timestamp,
}

/// Why a batch was not built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// There are no records.
    #[error("batch has no record: push one first")]
    Empty,
    /// The codec failed.
    #[error("batch could not be compressed with {compression}; free memory or use another codec")]
    Compress {
        /// The codec.
        compression: Compression,
        /// The error of the codec.
        source: io::Error,
    },
    /// The producer's id, epoch or sequence is negative.
    #[error("batch has an invalid producer")]
    Header(#[from] BatchError),
}

fn write_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => varint::write(out, -1),
        Some(bytes) => {
            varint::write(out, bytes.len() as i64);
            out.extend_from_slice(bytes);
        }
    }
}

fn bytes_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint::encoded_len(bytes.len() as i64) + bytes.len())
}

fn header_len(header: &HeaderRef<'_>) -> usize {
    bytes_len(Some(header.name.as_bytes())) + bytes_len(header.value)
}
