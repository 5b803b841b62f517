//! Errors of invalid record batches.

use crate::{Compression, RECORD_HEADERS_MAX};

/// Why a batch is invalid or was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The bytes are fewer than a header.
    #[error("batch is cut short: {found} bytes, but its header alone takes {needed}")]
    Short {
        /// The number of bytes.
        found: usize,
        /// The size of a header.
        needed: usize,
    },
    /// The length field does not match the number of bytes.
    #[error("batch length is wrong: {found} bytes, but the length field says {claimed}")]
    Length {
        /// The number of bytes.
        found: usize,
        /// The size of the whole batch according to its length field.
        claimed: i64,
    },
    /// The batch has another format version.
    #[error("batch has magic {found}: only magic 2 is supported, so use a client of Kafka 0.11 or newer")]
    Magic {
        /// The magic byte.
        found: i8,
    },
    /// The batch was corrupted after it was encoded.
    #[error(
        "batch checksum is wrong: the field says {found:#010x}, its bytes give {computed:#010x}; send it again"
    )]
    Checksum {
        /// The checksum in the header.
        found: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// A header field has an invalid value.
    #[error("batch {field} is {found}: it must be {expected}")]
    Field {
        /// The field's name.
        field: &'static str,
        /// Its value.
        found: i64,
        /// The valid values.
        expected: &'static str,
    },
    /// The batch uses a feature of Kafka, or of a compression codec, that Varve does not support.
    #[error(
        "batch uses {feature} (attributes {attributes:#06x}), which is not supported; turn it off in the producer"
    )]
    Unsupported {
        /// The feature's name.
        feature: &'static str,
        /// The attributes field.
        attributes: u16,
    },
    /// A limit is exceeded.
    #[error("batch {field} is {found} or more: the limit is {limit}")]
    OverLimit {
        /// The limited quantity.
        field: &'static str,
        /// The value when the check stopped. The actual value may be greater.
        found: u64,
        /// The greatest value allowed.
        limit: u64,
    },
    /// The compressed bytes are not exactly one valid stream of the codec.
    #[error(
        "batch does not decompress: its {compression} stream is damaged, unfinished or followed by other bytes"
    )]
    Decompress {
        /// The codec.
        compression: Compression,
    },
    /// The codec failed while [`Batch::retain`](crate::Batch::retain) compressed the remaining records.
    #[error("batch could not be compressed with {compression}: free memory")]
    Compress {
        /// The codec.
        compression: Compression,
    },
    /// A record is malformed.
    #[error("record {record} of the batch is malformed: {fault}")]
    Record {
        /// The number of the record in the batch, from 0.
        record: u32,
        /// The problem.
        fault: RecordFault,
    },
    /// A record has no key, although [`Limits::requires_key`](crate::Limits::requires_key) is set.
    #[error("batch has a record without a key: each record of a compacted topic needs one")]
    KeyMissing,
    /// Bytes follow the last record.
    #[error("batch has {found} bytes after its last record: there must be none")]
    Trailing {
        /// The number of bytes.
        found: usize,
    },
}

/// The problem of a malformed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFault {
    /// The length is missing, negative, or exceeds the batch.
    #[error("its length is missing, negative or beyond the end of the batch")]
    Length,
    /// The attributes byte is missing.
    #[error("its attributes are missing")]
    Attributes,
    /// The timestamp is missing or out of range.
    #[error("its timestamp delta is missing or out of range")]
    Timestamp,
    /// The offset delta is not the record's position in the batch. In a compacted batch: it does not rise, or is too
    /// great for the last offset.
    #[error("its offset delta is not its position in the batch")]
    OffsetDelta,
    /// The key's length is malformed or exceeds the record.
    #[error("its key is malformed or beyond the end of the record")]
    Key,
    /// The value's length is malformed or exceeds the record.
    #[error("its value is malformed or beyond the end of the record")]
    Value,
    /// The number of headers or a header is malformed or exceeds the record.
    #[error("its headers are malformed or beyond the end of the record")]
    Headers,
    /// There are more than [`RECORD_HEADERS_MAX`] headers.
    #[error("it has more than {RECORD_HEADERS_MAX} headers")]
    TooManyHeaders,
    /// A header's name is not UTF-8.
    #[error("the name of one of its headers is not utf-8")]
    HeaderName,
    /// Bytes follow the last header.
    #[error("bytes follow its last header")]
    Trailing,
}
