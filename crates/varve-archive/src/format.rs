//! The encoding of the parts of an archive file, as `docs/disk-format.md` describes it.
//!
//! ```text
//! header | frames, grouped into blocks | pages of the key index | sparse index | trailer
//! ```
//!
//! Each part after the header begins with a checksum, which also depends on the position of the part. The trailer has a
//! fixed size, and determines the positions of the indexes.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use varve_types::{BATCH_BYTES_MAX, Batch, HEADER_BYTES, Offset, PartitionId, Term, Timestamp};

use crate::StoredBatch;

/// The size at which an archive file ends: 64 MiB. Readers accept larger files, because a file can grow when its batches
/// are compressed again.
pub const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

const MAGIC: [u8; 8] = *b"VARVEARC";
const FORMAT_VERSION: u32 = 1;

pub(crate) const CHECKSUM_BYTES: usize = 4;
pub(crate) const OPTIONAL_TIME_BYTES: usize = 9;

/// The bytes of a frame before its batch: checksum, term, append time and time of compaction.
pub(crate) const FRAME_HEADER_BYTES: usize = CHECKSUM_BYTES + 16 + OPTIONAL_TIME_BYTES;

/// The maximum size of a block with more than one frame.
pub(crate) const BLOCK_BYTES: u64 = 32 * 1024;

/// The size of an entry of the key index.
pub(crate) const KEY_BYTES: usize = 16;

/// The number of entries in each page of the key index, except the last.
pub(crate) const PAGE_KEYS: usize = 256;

/// Why an archive file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The source of the bytes failed.
    #[error("archive file cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file does not contain what was written.
    #[error("archive file is damaged at byte {position}: {reason}")]
    Damaged {
        /// The start of the damaged part.
        position: u64,
        /// What is wrong.
        reason: &'static str,
    },
    /// A newer version of Varve wrote the file.
    #[error("archive file has format version {version}: upgrade this server to read it")]
    Newer {
        /// The version of the file's format.
        version: u32,
    },
}

pub(crate) fn damaged(position: u64, reason: &'static str) -> FormatError {
    FormatError::Damaged { position, reason }
}

/// The first bytes of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// Only for operators. Readers do not check it, so that partitions can share a file.
    pub(crate) partition: PartitionId,
    pub(crate) start: Offset,
}

impl Header {
    pub(crate) const BYTES: usize = 32;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let at = out.len();
        out.put_slice(&MAGIC);
        out.put_u32_le(FORMAT_VERSION);
        out.put_u32_le(0);
        out.put_u64_le(self.partition.get());
        out.put_u64_le(self.start.get());
        let checksum = Self::checksum(&out[at..]);
        out[at + 12..at + 16].copy_from_slice(&checksum.to_le_bytes());
    }

    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Result<Self, FormatError> {
        let (magic, mut fields) = bytes.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(damaged(0, "it is not an archive file"));
        }
        let version = fields.get_u32_le();
        if fields.get_u32_le() != Self::checksum(bytes) {
            return Err(damaged(0, "the header has a wrong checksum"));
        }
        if version != FORMAT_VERSION {
            return Err(FormatError::Newer { version });
        }
        Ok(Self { partition: PartitionId::new(fields.get_u64_le()), start: Offset::new(fields.get_u64_le()) })
    }

    /// Covers all bytes of the header except the checksum itself.
    fn checksum(bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
    }
}

/// A batch, and when its deletions were first compacted.
pub(crate) type Frame = (StoredBatch, Option<Timestamp>);

/// Appends the frame that begins at `position` of the file.
pub(crate) fn put_frame(
    out: &mut Vec<u8>,
    position: u64,
    stored: &StoredBatch,
    compacted_at: Option<Timestamp>,
) {
    put_part(out, position, |out| {
        out.put_u64_le(stored.term.get());
        out.put_i64_le(stored.append_time.get());
        put_optional_time(out, compacted_at);
        out.put_slice(stored.batch.as_bytes());
    });
}

/// The size of the frame at the start of `bytes`, if it is complete. Its checksum is not verified.
pub(crate) fn frame_len(bytes: &[u8]) -> Option<usize> {
    let batch_bytes = Batch::peek_len(bytes.get(FRAME_HEADER_BYTES..)?).ok()??;
    Some(FRAME_HEADER_BYTES + batch_bytes).filter(|len| *len <= bytes.len())
}

/// Removes and decodes the first frame of `bytes`, which begins at `position` of the file.
pub(crate) fn take_frame(bytes: &mut Bytes, position: u64) -> Result<Frame, FormatError> {
    let len = frame_len(bytes).ok_or_else(|| damaged(position, "a batch has a wrong length"))?;
    let mut content = verify_part(bytes.split_to(len), position, "a batch has a wrong checksum")?;
    let malformed = || damaged(position, "a batch is malformed");
    let term = Term::new(content.get_u64_le());
    let append_time = Timestamp::new(content.get_i64_le());
    let compacted_at = take_optional_time(&mut content).ok_or_else(malformed)?;
    let batch = Batch::from_trusted(content).map_err(|_| malformed())?;
    Ok((StoredBatch { term, append_time, batch }, compacted_at))
}

/// An entry of the sparse index: consecutive frames that are read together. A block has at most [`BLOCK_BYTES`], or a
/// single frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block {
    pub(crate) position: u64,
    pub(crate) size_bytes: u64,
    pub(crate) last_offset: Offset,
    pub(crate) max_append_time: Timestamp,
    pub(crate) max_create_time: Timestamp,
}

impl Block {
    pub(crate) const BYTES: usize = 28;

    /// The position is not encoded: each block begins where the previous one ends.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.size_bytes as u32);
        out.put_u64_le(self.last_offset.get());
        out.put_i64_le(self.max_append_time.get());
        out.put_i64_le(self.max_create_time.get());
    }

    /// Removes [`Block::BYTES`] from `bytes`. Returns `None` if no block can have the encoded size.
    pub(crate) fn decode(bytes: &mut Bytes, position: u64) -> Option<Self> {
        let size_bytes = bytes.get_u32_le();
        let batch_bytes = (size_bytes as usize).checked_sub(FRAME_HEADER_BYTES)?;
        (HEADER_BYTES..=BATCH_BYTES_MAX).contains(&batch_bytes).then(|| Self {
            position,
            size_bytes: size_bytes.into(),
            last_offset: Offset::new(bytes.get_u64_le()),
            max_append_time: Timestamp::new(bytes.get_i64_le()),
            max_create_time: Timestamp::new(bytes.get_i64_le()),
        })
    }

    /// The size of the block's only batch, if the block is too large to have several.
    pub(crate) fn large_batch_bytes(&self) -> Option<usize> {
        (self.size_bytes > BLOCK_BYTES).then(|| self.size_bytes as usize - FRAME_HEADER_BYTES)
    }
}

/// The last bytes of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trailer {
    pub(crate) block_count: u32,
    pub(crate) key_count: u32,
    pub(crate) end: Offset,
}

impl Trailer {
    pub(crate) const BYTES: usize = CHECKSUM_BYTES + 16;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.block_count);
        out.put_u32_le(self.key_count);
        out.put_u64_le(self.end.get());
    }

    /// `content` is the trailer without its checksum.
    pub(crate) fn decode(mut content: &[u8]) -> Self {
        Self {
            block_count: content.get_u32_le(),
            key_count: content.get_u32_le(),
            end: Offset::new(content.get_u64_le()),
        }
    }

    pub(crate) fn page_count(&self) -> usize {
        (self.key_count as usize).div_ceil(PAGE_KEYS)
    }

    /// The position of a page relative to the start of the key index, and its size.
    pub(crate) fn page(&self, page: usize) -> (u64, usize) {
        let keys = (self.key_count as usize - page * PAGE_KEYS).min(PAGE_KEYS);
        let full_page_bytes = CHECKSUM_BYTES + PAGE_KEYS * KEY_BYTES;
        (page as u64 * full_page_bytes as u64, CHECKSUM_BYTES + keys * KEY_BYTES)
    }

    pub(crate) fn key_index_bytes(&self) -> u64 {
        u64::from(self.key_count) * KEY_BYTES as u64 + (self.page_count() * CHECKSUM_BYTES) as u64
    }

    pub(crate) fn sparse_index_bytes(&self) -> u64 {
        let fences_bytes = self.page_count() * size_of::<u64>();
        u64::from(self.block_count) * Block::BYTES as u64 + (CHECKSUM_BYTES + fences_bytes) as u64
    }

    /// The size of everything after the last frame.
    pub(crate) fn footer_bytes(&self) -> u64 {
        self.key_index_bytes() + self.sparse_index_bytes() + Self::BYTES as u64
    }
}

/// Appends the part that begins at `position` of the file: a checksum, and the bytes that `content` appends.
pub(crate) fn put_part(out: &mut Vec<u8>, position: u64, content: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.put_u32_le(0);
    content(out);
    write_checksum(&mut out[at..], position);
}

pub(crate) fn write_checksum(part: &mut [u8], position: u64) {
    let (field, content) = part.split_at_mut(CHECKSUM_BYTES);
    field.copy_from_slice(&checksum(content, position).to_le_bytes());
}

/// Verifies the checksum of a part, and returns the bytes after it. `reason` describes a wrong checksum.
pub(crate) fn verify_part(
    mut part: Bytes,
    position: u64,
    reason: &'static str,
) -> Result<Bytes, FormatError> {
    match part.try_get_u32_le() {
        Ok(found) if found == checksum(&part, position) => Ok(part),
        _ => Err(damaged(position, reason)),
    }
}

/// Starts from the position, so that intact bytes in the wrong place are detected too.
fn checksum(content: &[u8], position: u64) -> u32 {
    crc32c::crc32c_append(position as u32, content)
}

pub(crate) fn put_optional_time(out: &mut impl BufMut, time: Option<Timestamp>) {
    out.put_u8(time.is_some().into());
    out.put_i64_le(time.unwrap_or_default().get());
}

/// Returns `None` if the bytes are too few or invalid.
pub(crate) fn take_optional_time(bytes: &mut Bytes) -> Option<Option<Timestamp>> {
    match (bytes.try_get_u8().ok()?, bytes.try_get_i64_le().ok()?) {
        (0, 0) => Some(None),
        (1, time) => Some(Some(Timestamp::new(time))),
        _ => None,
    }
}
