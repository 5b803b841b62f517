//! The archive of a partition: immutable files of record batches, their manifest, and compaction by key.
//!
//! A partition consists of its archive, which has the offsets below [`Manifest::end`], and its tail, the Raft log. The
//! log cannot have gaps. The archive can, so compaction takes place here. `docs/disk-format.md` describes the formats.
//!
//! This crate must not depend on I/O, time, threads or async code, nor on any crate of Varve except `varve-types`.
//! Callers write the bytes of new files, and give access to existing ones with [`ReadAt`] and [`PassIo`].
//!
//! Where to start: a [`Manifest`] lists the files, and a [`ManifestChange`] replaces some of them. [`FileWriter`]
//! encodes a file, and [`FileReader`] searches one. A [`Pass`] compacts or merges. An [`ArchivedLog`] is a whole
//! partition in a backup, and the beginning of a restored or branched one.
//!
//! ```
//! use std::sync::Arc;
//!
//! use bytes::Bytes;
//! use varve_archive::{FileReader, FileWriter, StoredBatch};
//! use varve_types::{BatchBuilder, Compression, Offset, PartitionId, Term, Timestamp};
//!
//! let now = Timestamp::new(1_700_000_000_000);
//! let mut builder = BatchBuilder::new(Compression::None);
//! builder.push(now, Some(b"customer-42"), Some(b"value"), &[])?;
//! let batch = builder.build()?.with_base_offset(Offset::new(7));
//!
//! let mut file = Vec::new();
//! let mut writer = FileWriter::new(PartitionId::new(1), 0, Offset::new(0));
//! writer.push(&StoredBatch { term: Term::new(1), append_time: now, batch }, None, &mut file)?;
//! let entry = writer.finish(Offset::new(8), &mut file).expect("the file has a batch");
//!
//! let reader = FileReader::open(Arc::new(Bytes::from(file)), &entry)?;
//! assert_eq!(reader.batches_with_key(b"customer-42")?, [Offset::new(7)]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod compaction;
mod format;
/// For the fuzz targets only.
#[cfg(feature = "testing")]
pub mod fuzzing;
mod hash;
mod manifest;
mod reader;
mod stored;
mod writer;

pub use compaction::{Cleanable, CompactionLimits, CompactionPolicy, Pass, PassIo, Step};
pub use format::{FILE_BYTES_MAX, FormatError};
pub use hash::{FileHasher, FileName, ParseFileNameError, key_hash};
pub use manifest::{ArchivedLog, FILES_MAX, FileEntry, Manifest, ManifestChange, Place, upload_of_key};
pub use reader::{FileReader, ReadAt};
pub use stored::{BoundedRead, StoredBatch, TimestampedOffset};
pub use writer::FileWriter;
