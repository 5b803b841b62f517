//! Removes records from a batch, for compaction by key.

use std::io;

use zstd::zstd_safe::CParameter;

use crate::batch::over_limit;
use crate::compressor::Compressor;
use crate::decompress::ZSTD_WINDOW_LOG_MAX;
use crate::header::{HEADER_BYTES, LENGTH_END, RawHeader, attributes, write_checksum};
use crate::{BATCH_BYTES_MAX, Batch, BatchError, Compression, Limits, RecordRef};

const PAYLOAD_BYTES_MAX: usize = BATCH_BYTES_MAX - HEADER_BYTES;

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
    /// compressed with zstd if it would exceed [`BATCH_BYTES_MAX`] or the compression ratio of `limits`. So
    /// [`Batch::records`] can read the result with the same limits.
    ///
    /// # Errors
    /// If the records cannot be read, as for [`Batch::records`]. [`BatchError::OverLimit`] if the remaining ones exceed
    /// [`BATCH_BYTES_MAX`] even with zstd, which requires a batch of nearly that size from a stronger compressor.
    /// [`BatchError::Compress`] if the codec has no memory.
    pub fn retain(
        &self,
        limits: &Limits,
        mut keep: impl FnMut(&RecordRef<'_>) -> bool,
    ) -> Result<Option<Self>, BatchError> {
        let mut header = RawHeader { records_count: 0, max_timestamp: i64::MIN, ..self.header() };
        let mut kept = Vec::new();
        let records = self.records(limits)?;
        let mut iter = records.iter();
        let mut rest = iter.rest();
        while let Some(record) = iter.next().transpose()? {
            if keep(&record) {
                // The deltas remain valid, because the base offset and the base timestamp do not change.
                kept.extend_from_slice(&rest[..rest.len() - iter.rest().len()]);
                header.records_count += 1;
                header.max_timestamp = header.max_timestamp.max(record.timestamp.get());
            }
            rest = iter.rest();
        }
        if kept.is_empty() {
            return Ok(None);
        }
        if kept.len() == records.size_bytes() {
            return Ok(Some(self.clone()));
        }

        let (compression, payload) = compress(self.compression(), kept, limits)?;
        header.attributes = (header.attributes & !attributes::COMPRESSION_MASK) | compression as u16;
        header.batch_length = (HEADER_BYTES - LENGTH_END + payload.len()) as i32;
        let mut bytes = [&header.write()[..], &payload].concat();
        write_checksum(&mut bytes);
        Self::from_trusted(bytes.into()).map(Some)
    }
}

/// Encodes records so that readers accept them, if possible with the codec `preferred`.
///
/// Removing records can make a batch larger, if its producer compressed better, and can raise its compression ratio.
/// Keeping the whole batch is no way out: an old value would return once the deletion of its key is removed.
fn compress(
    preferred: Compression,
    records: Vec<u8>,
    limits: &Limits,
) -> Result<(Compression, Vec<u8>), BatchError> {
    if preferred == Compression::None {
        return Ok((Compression::None, records));
    }
    let mut payload = Vec::new();
    Compressor::new(preferred)
        .compress(&records, &mut payload)
        .map_err(|_| BatchError::Compress { compression: preferred })?;
    if records.len() <= payload.len().min(PAYLOAD_BYTES_MAX) {
        return Ok((Compression::None, records));
    }
    if payload.len() <= PAYLOAD_BYTES_MAX && records.len() <= limits.decompressed_bytes_allowed(payload.len())
    {
        return Ok((preferred, payload));
    }
    let compression = Compression::Zstd;
    let payload = strong_zstd(&records, records.len().div_ceil(limits.ratio_max.max(1)))
        .map_err(|_| BatchError::Compress { compression })?;
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(over_limit(
            "size in bytes",
            (HEADER_BYTES + payload.len()) as u64,
            BATCH_BYTES_MAX as u64,
        ));
    }
    Ok((compression, payload))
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
