//! The types that all crates of Varve share: record batches, ids, topic names, errors and limits.
//!
//! A record batch is the unit that is produced, stored, replicated and read. It is encoded as Kafka's record batch,
//! magic 2 (see `docs/disk-format.md`). This crate encodes, decodes and validates batches.
//!
//! It must not depend on any other crate of Varve, nor on I/O, time, threads or async code: everything here is a pure
//! function of its arguments.
//!
//! Where to start: [`BatchBuilder`] encodes a [`Batch`]; [`Batch::decode`] decodes one; [`Batch::validate`] checks all
//! records of a batch that a client sent; [`Batch::records`] reads them; [`Batch::retain`] removes some. [`ApiError`]
//! is the error that every protocol reports.
//!
//! ```
//! use bytes::Bytes;
//! use varve_types::{Batch, BatchBuilder, Compression, HeaderRef, Limits, Offset, Timestamp};
//!
//! let mut builder = BatchBuilder::new(Compression::Zstd);
//! let headers = [HeaderRef { name: "trace", value: Some(b"7f") }];
//! builder.push(Timestamp::new(1_700_000_000_000), Some(b"key"), Some(b"value"), &headers)?;
//! let batch = builder.build()?.with_base_offset(Offset::new(42));
//!
//! let limits = Limits::default();
//! let received = Batch::decode(batch.into_bytes())?;
//! received.validate(&limits)?;
//! for record in received.records(&limits)?.iter() {
//!     let record = record?;
//!     assert_eq!((record.offset, record.value), (Offset::new(42), Some(&b"value"[..])));
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod api_error;
mod batch;
mod batch_error;
mod builder;
mod compression;
mod compressor;
mod decompress;
mod header;
mod ids;
mod limits;
mod lz4;
mod marker;
pub mod meta;
mod partitioner;
mod reason;
mod record_ref;
mod records;
mod repair;
mod replicas;
mod retain;
mod shared_map;
mod topic;
mod varint;
mod xerial;

pub use api_error::{ApiError, ERROR_MESSAGE_BYTES_MAX};
pub use batch::Batch;
pub use batch_error::{BatchError, RecordFault};
pub use builder::{BatchBuilder, BuildError, PushError};
pub use compression::{Compression, ParseCompressionError};
pub use header::HEADER_BYTES;
pub use ids::{Index, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Term, Timestamp};
pub use limits::*;
pub use marker::{Marker, TransactionNumber, TransactionOutcome};
pub use partitioner::partition_of_key;
pub use reason::{Reason, Retry, UnknownReason};
pub use record_ref::{HeaderIter, HeaderRef, HeadersRef, RecordRef};
pub use records::{Header, OwnedRecords, Record, RecordIter, Records};
pub use replicas::replicas_wanted;
pub use shared_map::SharedMap;
pub use topic::{InvalidTopicName, TOPIC_NAME_BYTES_MAX, TopicId, TopicName};
