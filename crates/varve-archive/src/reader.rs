//! Reads and searches an archive file.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::{fmt, io, iter};

use bytes::{Buf, Bytes};
use varve_types::{Limits, Offset, Timestamp};

use crate::format::{Block, Frame, Header, Trailer, damaged, take_frame, verify_part};
use crate::hash::key_prefix;
use crate::{BoundedRead, FileEntry, FormatError, StoredBatch, TimestampedOffset};

/// The maximum size of a sparse index. That of a file of 64 MiB has at most 128 KiB.
const SPARSE_INDEX_BYTES_MAX: u64 = 1024 * 1024;

/// The bytes of a file.
pub trait ReadAt: Send + Sync + fmt::Debug {
    /// Fills `buf` with the bytes from `position` on. May block.
    ///
    /// # Errors
    /// [`io::ErrorKind::UnexpectedEof`] if the file ends before `buf` is full, or any error of the device.
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()>;
}

impl ReadAt for Bytes {
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        let rest = usize::try_from(position).ok().and_then(|position| self.get(position..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buf)
    }
}

/// An open archive file. Only its sparse index is in memory: about a thousandth of the file's size.
///
/// It shows only the batches in the range of its [`FileEntry`], as if the file had no others.
///
/// All methods block while the source does. They verify the checksum of every byte that they use, so damage in one
/// part of the file does not affect reads of the others.
pub struct FileReader {
    source: Arc<dyn ReadAt>,
    trailer: Trailer,
    /// The first offset of the whole file.
    file_start: Offset,
    /// The range of the entry. A batch belongs to it if its last offset does.
    offsets: Range<Offset>,
    /// The blocks that can have batches in the range. The first and the last one can also have others.
    blocks: Vec<Block>,
    key_index_position: u64,
    /// The first prefix in each page of the key index.
    fences: Vec<u64>,
}

impl FileReader {
    /// Opens the file that `entry` describes. Of the entry, only the size and the offsets are used.
    ///
    /// # Errors
    /// If the header or the sparse index cannot be read or is damaged, if the file is not that of `entry`, or if a
    /// newer version of Varve wrote it.
    pub fn open(source: Arc<dyn ReadAt>, entry: &FileEntry) -> Result<Self, FormatError> {
        let mut header = [0; Header::BYTES];
        read_exact(&*source, &mut header, 0)?;
        let header = Header::decode(&header)?;

        let trailer_position = entry.size_bytes.saturating_sub(Trailer::BYTES as u64);
        let trailer = read_bytes(&*source, trailer_position, Trailer::BYTES)?;
        let trailer = verify_part(trailer, trailer_position, "the trailer has a wrong checksum")?;
        let trailer = Trailer::decode(&trailer);
        if entry.start < header.start || entry.end > trailer.end {
            return Err(damaged(0, "it is not the file that the manifest names"));
        }

        let index_bytes = trailer.sparse_index_bytes();
        if trailer.footer_bytes() > entry.size_bytes || index_bytes > SPARSE_INDEX_BYTES_MAX {
            return Err(damaged(trailer_position, "the indexes are too large"));
        }
        let key_index_position = entry.size_bytes - trailer.footer_bytes();
        let index_position = trailer_position - index_bytes;
        let index = read_bytes(&*source, index_position, index_bytes as usize)?;
        let mut index = verify_part(index, index_position, "the sparse index has a wrong checksum")?;
        let mut blocks = take_blocks(&mut index, &trailer, key_index_position)
            .ok_or_else(|| damaged(index_position, "the sparse index is malformed"))?;
        let fences: Vec<_> = (0..trailer.page_count()).map(|_| index.get_u64_le()).collect();
        if !fences.is_sorted() {
            return Err(damaged(index_position, "the key index is not sorted"));
        }
        let offsets = entry.start..entry.end;
        clip_blocks(&mut blocks, &offsets);
        Ok(Self { source, trailer, file_start: header.start, offsets, blocks, key_index_position, fences })
    }

    /// Reads whole batches of at most `max_bytes` together, beginning with the first one whose last offset is `from` or
    /// later. The result is [`BoundedRead::EMPTY`] if there is none. Only the first batch can begin at or after `until`.
    ///
    /// # Errors
    /// If the first batch cannot be read. If a later one cannot, the batches before it are returned.
    pub fn read(&self, from: Offset, until: Offset, max_bytes: usize) -> Result<BoundedRead, FormatError> {
        if let Some(block) = self.blocks_from(from).first()
            && let Some(bytes) = block.large_batch_bytes()
            && bytes > max_bytes
        {
            return Ok(BoundedRead::TooLarge { bytes, append_time: block.max_append_time });
        }
        let frames = self.read_frames(from, until, max_bytes)?;
        Ok(BoundedRead::of(frames.into_iter().map(|(stored, _)| stored).collect(), max_bytes))
    }

    /// Like [`FileReader::read`], but returns the first batch even if it exceeds `max_bytes`. Each batch comes with the
    /// time when its deletions were first compacted.
    ///
    /// # Errors
    /// As [`FileReader::read`].
    pub fn read_for_compaction(
        &self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<(StoredBatch, Option<Timestamp>)>, FormatError> {
        self.read_frames(from, Offset::MAX, max_bytes)
    }

    fn read_frames(&self, from: Offset, until: Offset, max_bytes: usize) -> Result<Vec<Frame>, FormatError> {
        let mut frames = Vec::new();
        let mut bytes_left = max_bytes;
        for block in self.blocks_from(from) {
            if !frames.is_empty() && block.large_batch_bytes().is_some_and(|bytes| bytes > bytes_left) {
                break;
            }
            let outcome = self.visit_frames(block, from, |frame| {
                let bytes = frame.0.batch.size_bytes();
                if !frames.is_empty() && (bytes > bytes_left || frame.0.batch.base_offset() >= until) {
                    return Ok(ControlFlow::Break(()));
                }
                bytes_left = bytes_left.saturating_sub(bytes);
                frames.push(frame);
                Ok(ControlFlow::Continue(()))
            });
            match outcome {
                Ok(None) if Some(block.last_offset) < until.prev() => {}
                Err(error) if frames.is_empty() => return Err(error),
                // The next read begins with the batch that failed, and reports the error.
                Ok(_) | Err(_) => break,
            }
        }
        Ok(frames)
    }

    /// The first offset from `from` on in a batch with an append time of at least `time`. Compaction may have removed
    /// the record at this offset.
    ///
    /// # Errors
    /// If a batch that is needed cannot be read.
    pub fn offset_at_time(&self, time: Timestamp, from: Offset) -> Result<Option<Offset>, FormatError> {
        for block in self.blocks_from(from).iter().filter(|block| block.max_append_time >= time) {
            let found = self.visit_frames(block, from, |(stored, _)| {
                Ok(if stored.append_time >= time {
                    ControlFlow::Break(stored.batch.base_offset().max(from).max(self.offsets.start))
                } else {
                    ControlFlow::Continue(())
                })
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The offset after the last batch that was appended at or before `time`, like all batches before it. `None` if the
    /// first batch is later.
    ///
    /// # Errors
    /// If a batch that is needed cannot be read.
    pub fn end_at(&self, time: Timestamp) -> Result<Option<Offset>, FormatError> {
        let mut last_offset = None;
        for block in &self.blocks {
            if block.max_append_time <= time && block.last_offset < self.offsets.end {
                last_offset = Some(block.last_offset);
                continue;
            }
            let later = self.visit_frames(block, self.offsets.start, |(stored, _)| {
                if stored.append_time > time {
                    return Ok(ControlFlow::Break(()));
                }
                last_offset = Some(stored.batch.last_offset());
                Ok(ControlFlow::Continue(()))
            })?;
            if later.is_some() {
                break;
            }
        }
        Ok(last_offset.map(|last| Offset::new(last.get() + 1)))
    }

    /// The first record from `from` on with a create time of at least `time`.
    ///
    /// # Errors
    /// If a batch that is needed cannot be read.
    pub fn offset_at_create_time(
        &self,
        time: Timestamp,
        from: Offset,
    ) -> Result<Option<TimestampedOffset>, FormatError> {
        for block in self.blocks_from(from).iter().filter(|block| block.max_create_time >= time) {
            let found = self.visit_records(block, from, time, ControlFlow::Break)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The record from `from` on with the greatest create time, and the first of those.
    ///
    /// # Errors
    /// If a batch that is needed cannot be read.
    pub fn max_create_time(&self, from: Offset) -> Result<Option<TimestampedOffset>, FormatError> {
        let Some((first, rest)) = self.blocks_from(from).split_first() else { return Ok(None) };
        let (whole, clipped) =
            rest.split_at(rest.partition_point(|block| block.last_offset < self.offsets.end));
        let mut greatest = whole.iter().map(|block| block.max_create_time).max();
        // The greatest time in the other blocks can be that of a record before `from`, or outside the range.
        for block in iter::once(first).chain(clipped) {
            if Some(block.max_create_time) > greatest {
                self.visit_records(block, from, greatest.unwrap_or(Timestamp::new(i64::MIN)), |record| {
                    greatest = greatest.max(Some(record.create_time));
                    ControlFlow::<()>::Continue(())
                })?;
            }
        }
        greatest.map_or(Ok(None), |time| self.offset_at_create_time(time, from))
    }

    /// The base offsets of the batches that may contain a record with this key, in ascending order. The caller must
    /// compare the keys, because the index has only 64 bits of their hashes. Usually reads 4 KiB.
    ///
    /// # Errors
    /// If a part of the key index that is needed cannot be read.
    pub fn batches_with_key(&self, key: &[u8]) -> Result<Vec<Offset>, FormatError> {
        let wanted = key_prefix(key);
        // The entries can begin at the end of the page before the first one that starts with them.
        let first = self.fences.partition_point(|fence| *fence < wanted).saturating_sub(1);
        let end = self.fences.partition_point(|fence| *fence <= wanted);
        let mut offsets = Vec::new();
        self.visit_keys(first..end, |prefix, base_offset| {
            if prefix == wanted {
                offsets.push(base_offset);
            }
        })?;
        Ok(offsets)
    }

    /// Calls `each` with the upper 64 bits of the [`key_hash`](crate::key_hash) of every key, in ascending order, and
    /// once for each batch that contains the key.
    ///
    /// # Errors
    /// If the key index cannot be read.
    pub fn key_hashes(&self, mut each: impl FnMut(u64)) -> Result<(), FormatError> {
        self.visit_keys(0..self.fences.len(), |prefix, _| each(prefix))
    }

    /// The blocks whose last offset is `from` or later.
    fn blocks_from(&self, from: Offset) -> &[Block] {
        &self.blocks[self.blocks.partition_point(|block| block.last_offset < from)..]
    }

    /// Reads a block, and calls `visit` with each frame of the range whose last offset is `from` or later, until it breaks.
    fn visit_frames<T>(
        &self,
        block: &Block,
        from: Offset,
        mut visit: impl FnMut(Frame) -> Result<ControlFlow<T>, FormatError>,
    ) -> Result<Option<T>, FormatError> {
        let mut rest = read_bytes(&*self.source, block.position, block.size_bytes as usize)?;
        while !rest.is_empty() {
            let position = block.position + block.size_bytes - rest.len() as u64;
            let frame = take_frame(&mut rest, position)?;
            let last_offset = frame.0.batch.last_offset();
            if last_offset > block.last_offset || (rest.is_empty() && last_offset < block.last_offset) {
                return Err(damaged(position, "a batch does not match the sparse index"));
            }
            if last_offset >= from
                && self.offsets.contains(&last_offset)
                && let ControlFlow::Break(found) = visit(frame)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Reads a block, and calls `visit` with each record from `from` on that has a create time of at least `time`, until
    /// it breaks.
    fn visit_records<T>(
        &self,
        block: &Block,
        from: Offset,
        time: Timestamp,
        mut visit: impl FnMut(TimestampedOffset) -> ControlFlow<T>,
    ) -> Result<Option<T>, FormatError> {
        let malformed = |_| damaged(block.position, "a record is malformed");
        self.visit_frames(block, from, |(StoredBatch { term, batch, .. }, _)| {
            if batch.is_marker() || batch.max_timestamp() < time {
                return Ok(ControlFlow::Continue(()));
            }
            for record in &batch.records(&Limits::default()).map_err(malformed)? {
                let record = record.map_err(malformed)?;
                if record.offset < from.max(self.offsets.start) || record.timestamp < time {
                    continue;
                }
                let flow =
                    visit(TimestampedOffset { offset: record.offset, create_time: record.timestamp, term });
                if flow.is_break() {
                    return Ok(flow);
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Reads pages of the key index, and calls `visit` with the prefix and the base offset of each entry in the
    /// range.
    fn visit_keys(&self, pages: Range<usize>, mut visit: impl FnMut(u64, Offset)) -> Result<(), FormatError> {
        // The index has only base offsets, and the first batch of the range can begin before it.
        let mut base_offsets = Offset::default()..self.offsets.end;
        if self.offsets.start > self.file_start {
            let first = self.read_frames(self.offsets.start, Offset::MAX, 0)?;
            let Some((first, _)) = first.first() else { return Ok(()) };
            base_offsets.start = first.batch.base_offset();
        }
        for page in pages {
            let (distance, len) = self.trailer.page(page);
            let position = self.key_index_position + distance;
            let part = read_bytes(&*self.source, position, len)?;
            let mut entries = verify_part(part, position, "the key index has a wrong checksum")?;
            while !entries.is_empty() {
                let prefix = entries.get_u64_le();
                let base_offset = Offset::new(entries.get_u64_le());
                if base_offsets.contains(&base_offset) {
                    visit(prefix, base_offset);
                }
            }
        }
        Ok(())
    }
}

impl fmt::Debug for FileReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileReader").field("trailer", &self.trailer).finish_non_exhaustive()
    }
}

/// Removes the blocks from the sparse index. Returns `None` unless they are in the order of their offsets, and fill the
/// file from the header to `end_position`.
fn take_blocks(index: &mut Bytes, trailer: &Trailer, end_position: u64) -> Option<Vec<Block>> {
    let mut blocks = Vec::with_capacity(trailer.block_count as usize);
    let mut position = Header::BYTES as u64;
    for _ in 0..trailer.block_count {
        let block = Block::decode(index, position)?;
        position += block.size_bytes;
        blocks.push(block);
    }
    let is_valid = position == end_position
        && blocks.is_sorted_by(|a, b| a.last_offset < b.last_offset)
        && blocks.last()?.last_offset < trailer.end;
    is_valid.then_some(blocks)
}

/// Removes the blocks that cannot have a batch whose last offset is in `offsets`.
fn clip_blocks(blocks: &mut Vec<Block>, offsets: &Range<Offset>) {
    let mut count = blocks.partition_point(|block| block.last_offset < offsets.end);
    // The next block ends after the range. It can begin inside it, unless it has a single batch.
    let has_room = blocks[..count].last().is_none_or(|last| Some(last.last_offset) < offsets.end.prev());
    if has_room && blocks.get(count).is_some_and(|next| next.large_batch_bytes().is_none()) {
        count += 1;
    }
    blocks.truncate(count);
    blocks.retain(|block| block.last_offset >= offsets.start);
}

fn read_bytes(source: &dyn ReadAt, position: u64, len: usize) -> Result<Bytes, FormatError> {
    let mut bytes = vec![0; len];
    read_exact(source, &mut bytes, position)?;
    Ok(bytes.into())
}

fn read_exact(source: &dyn ReadAt, buf: &mut [u8], position: u64) -> Result<(), FormatError> {
    source.read_exact_at(buf, position).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged(position, "the file is cut short"),
        _ => FormatError::Io(error),
    })
}
