//! Encodes an archive file.

use bytes::BufMut;
use varve_types::{Batch, BatchError, Limits, Offset, PartitionId, Timestamp};

use crate::format::{
    BLOCK_BYTES, Block, FRAME_HEADER_BYTES, Header, PAGE_KEYS, Trailer, put_frame, put_part,
};
use crate::hash::key_prefix;
use crate::{FileEntry, FileHasher, Place, StoredBatch};

/// Encodes an archive file, batch by batch. The caller writes the bytes, and ends the file before
/// [`FILE_BYTES_MAX`](crate::FILE_BYTES_MAX).
///
/// The key index stays in memory until the file is finished: 16 bytes for each record. The same batches always result
/// in the same bytes.
#[derive(Debug)]
pub struct FileWriter {
    header: Header,
    version: u64,
    hasher: FileHasher,
    /// Where the next frame begins.
    position: u64,
    blocks: Vec<Block>,
    /// The prefixes of key hashes, each with the base offset of a batch that contains the key.
    keys: Vec<(u64, Offset)>,
    record_count: u64,
    first_append_time: Option<Timestamp>,
    oldest_deletion: Option<Timestamp>,
}

impl FileWriter {
    /// Begins a file for the offsets from `start` on. `version` is that of the manifest from which it is built.
    /// Only the entry contains it, so that the name of a file does not depend on when it was built.
    pub fn new(partition: PartitionId, version: u64, start: Offset) -> Self {
        Self {
            header: Header { partition, start },
            version,
            hasher: FileHasher::default(),
            position: Header::BYTES as u64,
            blocks: Vec::new(),
            keys: Vec::new(),
            record_count: 0,
            first_append_time: None,
            oldest_deletion: None,
        }
    }

    /// Adds a batch, and appends the next bytes of the file to `out`.
    ///
    /// `compacted_at` is the time when the batch's deletions were first compacted. It is `None` for a plain copy, and
    /// for a batch without deletions that can be removed.
    ///
    /// # Errors
    /// If the records cannot be read, or if the batch does not follow the previous one. The writer and `out` are then
    /// unchanged.
    pub fn push(
        &mut self,
        stored: &StoredBatch,
        compacted_at: Option<Timestamp>,
        out: &mut Vec<u8>,
    ) -> Result<(), BatchError> {
        let batch = &stored.batch;
        if self.blocks.last().is_some_and(|block| batch.base_offset() <= block.last_offset) {
            let found = batch.base_offset().get() as i64;
            return Err(BatchError::Field {
                field: "base offset",
                found,
                expected: "after the previous batch",
            });
        }
        self.index_keys(batch)?;

        let at = out.len();
        if self.blocks.is_empty() {
            self.header.encode(out);
        }
        put_frame(out, self.position, stored, compacted_at);
        self.hasher.update(&out[at..]);

        self.index_frame(stored);
        self.record_count += u64::from(batch.record_count());
        self.first_append_time.get_or_insert(stored.append_time);
        self.oldest_deletion = self.oldest_deletion.into_iter().chain(compacted_at).min();
        Ok(())
    }

    /// The size in bytes that the file would have if it were finished now.
    pub fn size_bytes(&self) -> u64 {
        self.position + self.trailer(Offset::default()).footer_bytes()
    }

    /// The greatest size in bytes that the file can have after `batch` is added.
    pub fn size_bytes_with(&self, batch: &Batch) -> u64 {
        let mut trailer = self.trailer(Offset::default());
        trailer.block_count += 1;
        trailer.key_count += batch.record_count();
        self.position + (FRAME_HEADER_BYTES + batch.size_bytes()) as u64 + trailer.footer_bytes()
    }

    /// The number of records that were added.
    pub fn record_count(&self) -> u64 {
        self.record_count
    }

    /// Appends the last bytes of the file to `out`. The file stands for the offsets before `end`. Returns `None` and
    /// appends nothing if there are no batches.
    ///
    /// # Panics
    /// If a batch ends at or after `end`.
    pub fn finish(mut self, end: Offset, out: &mut Vec<u8>) -> Option<FileEntry> {
        assert!(self.blocks.last()?.last_offset < end, "the batches of a file are within its range");
        let at = out.len();
        self.keys.sort_unstable();
        self.put_footer(end, out);
        self.hasher.update(&out[at..]);
        Some(FileEntry {
            size_bytes: self.size_bytes(),
            name: self.hasher.finish(),
            place: Place::Local,
            start: self.header.start,
            end,
            version: self.version,
            record_count: self.record_count,
            first_append_time: self.first_append_time?,
            last_append_time: self.blocks.iter().map(|block| block.max_append_time).max()?,
            max_create_time: self.blocks.iter().map(|block| block.max_create_time).max()?,
            oldest_deletion: self.oldest_deletion,
        })
    }

    fn index_keys(&mut self, batch: &Batch) -> Result<(), BatchError> {
        let mut prefixes = Vec::new();
        // No topic can raise the limits of decompression, so the defaults hold for every stored batch.
        for record in &batch.records(&Limits::default())? {
            prefixes.extend(record?.key.map(key_prefix));
        }
        prefixes.sort_unstable();
        prefixes.dedup();
        let base_offset = batch.base_offset();
        self.keys.extend(prefixes.into_iter().map(|prefix| (prefix, base_offset)));
        Ok(())
    }

    /// Adds a frame to the last block if it fits, or else to a new one.
    fn index_frame(&mut self, stored: &StoredBatch) {
        // Searches by create time do not find markers.
        let max_create_time =
            if stored.batch.is_marker() { Timestamp::new(i64::MIN) } else { stored.batch.max_timestamp() };
        let frame = Block {
            position: self.position,
            size_bytes: (FRAME_HEADER_BYTES + stored.batch.size_bytes()) as u64,
            last_offset: stored.batch.last_offset(),
            max_append_time: stored.append_time,
            max_create_time,
        };
        self.position += frame.size_bytes;
        match self.blocks.last_mut() {
            Some(block) if block.size_bytes + frame.size_bytes <= BLOCK_BYTES => {
                block.size_bytes += frame.size_bytes;
                block.last_offset = frame.last_offset;
                block.max_append_time = block.max_append_time.max(frame.max_append_time);
                block.max_create_time = block.max_create_time.max(frame.max_create_time);
            }
            _ => self.blocks.push(frame),
        }
    }

    fn trailer(&self, end: Offset) -> Trailer {
        Trailer { block_count: self.blocks.len() as u32, key_count: self.keys.len() as u32, end }
    }

    /// The keys must be sorted.
    fn put_footer(&self, end: Offset, out: &mut Vec<u8>) {
        let trailer = self.trailer(end);
        let at = out.len();
        let position = |out: &[u8]| self.position + (out.len() - at) as u64;
        out.reserve_exact(trailer.footer_bytes() as usize);
        for page in self.keys.chunks(PAGE_KEYS) {
            put_part(out, position(out), |out| {
                for (prefix, base_offset) in page {
                    out.put_u64_le(*prefix);
                    out.put_u64_le(base_offset.get());
                }
            });
        }
        put_part(out, position(out), |out| {
            for block in &self.blocks {
                block.encode(out);
            }
            for (fence, _) in self.keys.iter().step_by(PAGE_KEYS) {
                out.put_u64_le(*fence);
            }
        });
        put_part(out, position(out), |out| trailer.encode(out));
    }
}
