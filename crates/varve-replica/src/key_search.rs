//! Searches for the records of one key: by the index in archive files, and by a scan in the tail.
//!
//! Each call does a bounded amount of work, and returns where the next one continues. The replica keeps nothing between
//! calls, so another replica can continue. A call also returns when it reaches a part of a file that is not cached. It
//! only fails with [`ReadError::NotCached`] if it has made no progress, so the cache never has to hold much for it.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_archive::{FileEntry, Manifest};
use varve_storage::{BoundedRead, EndState, StoredBatch, Transactions};
use varve_types::{Batch, BatchError, Limits, Offset, ProducerId, Timestamp};

use crate::{Partition, Progress, ReadError};

/// Work after which a call returns, in bytes of decompressed records.
const WORK_BYTES: usize = 4 * 1024 * 1024;

/// The work that a read or a lookup in an index counts as, in addition to its records.
const ACCESS_BYTES: usize = 32 * 1024;

/// Bytes of one read in the tail.
const SCAN_READ_BYTES: usize = 256 * 1024;

/// Bytes of one read at a batch that an index names. The following batches are rarely needed.
const INDEXED_READ_BYTES: usize = 4 * 1024;

/// The result of [`Partition::read_key`].
#[derive(Debug)]
pub struct KeyRead {
    /// The batches that have records with the key, without their other records. They look like compacted batches.
    pub read: BoundedRead,
    /// The offset at which the search continues. The range has no other records with the key before it.
    pub next: Offset,
}

/// The result of [`Partition::find_newest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Newest {
    /// The newest record with the key. It may be a deletion.
    Found {
        /// Its offset.
        offset: Offset,
        /// Its append time.
        append_time: Timestamp,
    },
    /// The partition has no record with the key.
    NotFound,
    /// The search needs another call.
    Incomplete(Searched),
}

/// How far a search for the newest record has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Searched {
    /// These offsets had no committed record with the key at the first call. They end at its high watermark.
    pub offsets: Range<Offset>,
    /// The last stable offset at the first call. It rises while the later records are searched again.
    pub stable_end: Offset,
    /// The first offsets of the transactions that were open at the first call, as far as they are before `offsets`. Their
    /// records do not count even after a commit, because the search may have passed newer ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub open: BTreeMap<ProducerId, Offset>,
    /// The records before `offsets` have at most this append time; `None` if it is not known yet.
    pub time: Option<Timestamp>,
    /// The version of the manifest at the first call.
    pub version: u64,
    /// The log start offset at the first call.
    pub log_start: Offset,
}

impl Partition {
    /// Reads the committed records with a key in a range of offsets, the oldest first, up to `max_bytes`. Returns only
    /// the size of a first batch that exceeds `max_bytes`. A call searches a few MiB, so it can return no batches
    /// before the end of the range.
    ///
    /// Blocks on the disk, and decompresses batches: the caller limits how many searches run at a time.
    ///
    /// # Errors
    /// If the start of the range was deleted, or the data is damaged, missing on this replica, or not cached.
    pub fn read_key(&self, key: &[u8], range: Range<Offset>, max_bytes: usize) -> Result<KeyRead, ReadError> {
        let mut search = KeySearch::begin(self, key);
        let Progress { log_start_offset, high_watermark, .. } = search.progress;
        if range.start < log_start_offset {
            return Err(ReadError::Trimmed { offset: range.start, log_start_offset, high_watermark });
        }
        let read = search.read(range.start..range.end.min(search.stable_end), max_bytes);
        if search.is_outdated() {
            return Ok(KeyRead { read: BoundedRead::EMPTY, next: range.start });
        }
        read
    }

    /// Finds the newest committed record with a key, also behind open transactions. `searched` is the result of the previous
    /// call, if that was incomplete. The record is the newest at the first call, or a later one.
    ///
    /// Blocks like [`Partition::read_key`].
    ///
    /// # Errors
    /// If `searched` ends beyond the high watermark, or the data is damaged, missing on this replica, or not cached.
    pub fn find_newest(&self, key: &[u8], searched: Option<Searched>) -> Result<Newest, ReadError> {
        let mut search = KeySearch::begin(self, key);
        let Progress { log_start_offset, high_watermark, .. } = search.progress;
        let version = search.manifest.version();
        let log_start = log_start_offset;
        let searched = searched.unwrap_or_else(|| Searched {
            offsets: high_watermark..high_watermark,
            stable_end: search.stable_end,
            open: search.transactions.open().map(|open| (open.producer, open.first_offset)).collect(),
            time: None,
            version,
            log_start,
        });
        let offset = searched.offsets.end.max(searched.offsets.start);
        if offset > high_watermark {
            return Err(ReadError::BeyondTail { offset, log_start_offset, high_watermark });
        }
        let mut reached = searched.clone();
        search.skipped.clone_from(&searched.open);
        let newest = search.newest(&mut reached);
        if search.is_outdated() || matches!(newest, Err(ReadError::Trimmed { .. })) {
            return Ok(Newest::Incomplete(searched));
        }
        match newest {
            Err(ReadError::NotCached(_)) if reached.offsets.start < searched.offsets.start => {
                Ok(Newest::Incomplete(reached))
            }
            newest => newest,
        }
    }
}

/// One call of a search, on one state of the partition.
struct KeySearch<'a> {
    partition: &'a Partition,
    key: &'a [u8],
    manifest: Arc<Manifest>,
    /// With the high watermark of `transactions`.
    progress: Progress,
    transactions: Transactions,
    /// The last stable offset of `transactions`.
    stable_end: Offset,
    /// See [`Searched::open`].
    skipped: BTreeMap<ProducerId, Offset>,
    work_bytes: usize,
}

impl<'a> KeySearch<'a> {
    fn begin(partition: &'a Partition, key: &'a [u8]) -> Self {
        let applied = partition.group().applied_state();
        let stable_end = applied.last_stable_offset();
        let progress = Progress { high_watermark: applied.next_offset, ..partition.progress() };
        let EndState { manifest, transactions, .. } = applied;
        Self {
            partition,
            key,
            manifest,
            progress,
            transactions,
            stable_end,
            skipped: BTreeMap::new(),
            work_bytes: 0,
        }
    }

    /// Whether a compaction or a trim has removed records or files during the call. Its result is then discarded.
    fn is_outdated(&self) -> bool {
        self.partition.manifest().version() != self.manifest.version()
            || self.partition.progress().log_start_offset != self.progress.log_start_offset
    }

    fn read(&mut self, range: Range<Offset>, max_bytes: usize) -> Result<KeyRead, ReadError> {
        let key = self.key;
        let mut batches = Vec::new();
        let mut bytes_left = max_bytes;
        let mut too_large = None;
        let next = self.scan(range.clone(), WORK_BYTES, |stored, last_match| {
            if last_match.is_none() {
                return Ok(ControlFlow::Continue(()));
            }
            let matching = stored.batch.retain(&Limits::default(), |record| {
                record.key == Some(key) && range.contains(&record.offset)
            })?;
            let Some(batch) = matching else { return Ok(ControlFlow::Continue(())) };
            let bytes = batch.size_bytes();
            if bytes > bytes_left {
                too_large = Some(BoundedRead::TooLarge { bytes, append_time: stored.append_time });
                return Ok(ControlFlow::Break(()));
            }
            bytes_left -= bytes;
            batches.push(StoredBatch { batch, ..stored.clone() });
            Ok(ControlFlow::Continue(()))
        })?;
        let read = too_large.filter(|_| batches.is_empty()).unwrap_or(BoundedRead::Batches(batches));
        Ok(KeyRead { read, next })
    }

    fn newest(&mut self, searched: &mut Searched) -> Result<Newest, ReadError> {
        if let Some(newest) = self.newest_in_tail(searched)? {
            return Ok(newest);
        }
        if searched.version == self.manifest.version() && searched.log_start == self.progress.log_start_offset
        {
            return self.newest_in_archive(searched);
        }
        // Since the first call, a compaction or a trim may have removed the record after a newer one was appended.
        // So the archive is only searched after the records that have become stable since.
        searched.open.clear();
        self.skipped.clear();
        let appended = searched.stable_end.max(self.progress.log_start_offset)..self.stable_end;
        let mut found = None;
        searched.stable_end = self.scan(appended, WORK_BYTES, |stored, last_match| {
            found = found_in(stored, last_match).or(found.take());
            Ok(ControlFlow::Continue(()))
        })?;
        match found {
            Some(found) => Ok(found),
            None if searched.stable_end < self.stable_end => Ok(Newest::Incomplete(searched.clone())),
            None => self.newest_in_archive(searched),
        }
    }

    /// Searches the tail before `searched`. Returns `None` if it has no record with the key.
    ///
    /// A log can only be read forwards, and the sizes of its records are unknown. So this scans windows of offsets,
    /// each twice as long as the one after it.
    fn newest_in_tail(&mut self, searched: &mut Searched) -> Result<Option<Newest>, ReadError> {
        let tail_start = self.manifest.end().max(self.progress.log_start_offset);
        let mut length = 1;
        while searched.offsets.start > tail_start {
            if self.work_bytes >= WORK_BYTES {
                return Ok(Some(Newest::Incomplete(searched.clone())));
            }
            let end = searched.offsets.start;
            let mut start = Offset::new(end.get().saturating_sub(length)).max(tail_start);
            let mut first_time = None;
            let mut found = None;
            // A window usually needs as much work as all earlier ones. It is given up if its records are much larger.
            let next = self.scan(start..end, 3 * WORK_BYTES, |stored, last_match| {
                start = start.min(stored.batch.base_offset());
                first_time.get_or_insert(stored.append_time);
                found = found_in(stored, last_match).or(found.take());
                Ok(ControlFlow::Continue(()))
            })?;
            if next < end {
                return Ok(Some(Newest::Incomplete(searched.clone())));
            }
            if found.is_some() {
                return Ok(found);
            }
            length = (end.get() - start.get()).saturating_mul(2);
            searched.offsets.start = start;
            searched.open.retain(|_, first_offset| *first_offset < start);
            searched.time = first_time;
        }
        Ok(None)
    }

    /// Searches the archive before `searched`.
    fn newest_in_archive(&mut self, searched: &mut Searched) -> Result<Newest, ReadError> {
        let log_start = self.progress.log_start_offset;
        let manifest = Arc::clone(&self.manifest);
        let files = manifest.files_from(log_start);
        let files = &files[..files.partition_point(|file| file.start < searched.offsets.start)];
        for file in files.iter().rev() {
            if self.work_bytes >= WORK_BYTES {
                return Ok(Newest::Incomplete(searched.clone()));
            }
            for base in self.candidates(file)?.into_iter().rev() {
                let range = base.max(log_start)..searched.offsets.start;
                if range.is_empty() {
                    continue;
                }
                for stored in self.read_batches(range.clone(), INDEXED_READ_BYTES)?.iter().take(1) {
                    if let Some(found) = found_in(stored, self.last_match(stored, range.end)?) {
                        return Ok(found);
                    }
                }
                searched.offsets.start = range.start;
                if self.work_bytes >= WORK_BYTES {
                    return Ok(Newest::Incomplete(searched.clone()));
                }
            }
            searched.offsets.start = searched.offsets.start.min(file.start);
            searched.time = Some(file.first_append_time);
        }
        Ok(Newest::NotFound)
    }

    /// Calls `visit` in order with each batch of a range that may have the key, and with the offset of its last record
    /// with the key. Stops before a batch at which `visit` breaks, or once the call has done `work_max` bytes of work.
    /// Returns the offset at which the scan continues.
    fn scan(
        &mut self,
        range: Range<Offset>,
        work_max: usize,
        mut visit: impl FnMut(&StoredBatch, Option<Offset>) -> Result<ControlFlow<()>, BatchError>,
    ) -> Result<Offset, ReadError> {
        if range.is_empty() {
            return Ok(range.start);
        }
        let manifest = Arc::clone(&self.manifest);
        let mut next = range.start;
        // The end of the file whose index was read last, and the offsets in it that are still to read, descending.
        let mut file_end = range.start;
        let mut candidates: Vec<Offset> = Vec::new();
        loop {
            let mut read_bytes = SCAN_READ_BYTES;
            if let Some(candidate) = candidates.pop() {
                if candidate < next {
                    continue;
                }
                next = candidate;
                read_bytes = INDEXED_READ_BYTES;
            } else {
                next = next.max(file_end);
                match manifest.files_from(next).first() {
                    Some(file) if file.start.max(next) < range.end => {
                        if next > range.start && self.work_bytes >= work_max {
                            return Ok(next);
                        }
                        let bases = match self.candidates(file) {
                            Err(ReadError::NotCached(_)) if next > range.start => return Ok(next),
                            bases => bases?,
                        };
                        // The batch that contains `next` can begin before it.
                        let first = bases.partition_point(|base| *base <= next).saturating_sub(1);
                        candidates = bases[first..].iter().rev().map(|base| next.max(*base)).collect();
                        file_end = file.end;
                        continue;
                    }
                    Some(_) => return Ok(range.end),
                    None => next = next.max(manifest.end()),
                }
            }
            if next >= range.end {
                return Ok(range.end);
            }
            let batches = match self.read_batches(next..range.end, read_bytes) {
                Err(ReadError::NotCached(_)) if next > range.start => return Ok(next),
                batches => batches?,
            };
            if batches.is_empty() {
                return Ok(range.end);
            }
            for stored in &batches {
                let last_match = self.last_match(stored, range.end)?;
                if visit(stored, last_match).map_err(|error| unreadable(stored, &error))?.is_break() {
                    return Ok(next);
                }
                next = stored.batch.last_offset().next();
                if next >= range.end || self.work_bytes >= work_max {
                    return Ok(next.min(range.end));
                }
            }
        }
    }

    /// The base offsets of the batches of a file that may have the key, ascending.
    fn candidates(&mut self, file: &FileEntry) -> Result<Vec<Offset>, ReadError> {
        self.work_bytes += ACCESS_BYTES + self.key.len();
        self.partition.with_file(file, |reader| reader.batches_with_key(self.key))
    }

    /// Reads batches of `max_bytes` from the start of a range, or one larger batch.
    fn read_batches(
        &mut self,
        range: Range<Offset>,
        mut max_bytes: usize,
    ) -> Result<Vec<StoredBatch>, ReadError> {
        self.work_bytes += ACCESS_BYTES;
        loop {
            match self.partition.read_blocking(range.start, range.end, max_bytes)? {
                BoundedRead::Batches(batches) => return Ok(batches),
                BoundedRead::TooLarge { bytes, .. } => max_bytes = bytes,
            }
        }
    }

    fn is_committed(&self, batch: &Batch) -> bool {
        if !batch.is_transactional() {
            return true;
        }
        let skipped_from = batch.producer().and_then(|(producer, ..)| self.skipped.get(&producer));
        let is_skipped = skipped_from.is_some_and(|from| *from <= batch.base_offset());
        !(is_skipped || self.transactions.is_hidden(batch) || self.transactions.is_open(batch))
    }

    /// The offset of the last record of a batch that has the key, is not trimmed, and is before `until`. The index only
    /// knows a part of the hash of each key, so this compares the keys themselves.
    fn last_match(&mut self, stored: &StoredBatch, until: Offset) -> Result<Option<Offset>, ReadError> {
        if !self.is_committed(&stored.batch) {
            self.work_bytes += stored.batch.size_bytes();
            return Ok(None);
        }
        let records = stored.batch.records(&Limits::default()).map_err(|error| unreadable(stored, &error))?;
        self.work_bytes += records.size_bytes();
        let offsets = self.progress.log_start_offset..until;
        let mut last = None;
        for record in &records {
            let record = record.map_err(|error| unreadable(stored, &error))?;
            if record.key == Some(self.key) && offsets.contains(&record.offset) {
                last = Some(record.offset);
            }
        }
        Ok(last)
    }
}

fn found_in(stored: &StoredBatch, offset: Option<Offset>) -> Option<Newest> {
    offset.map(|offset| Newest::Found { offset, append_time: stored.append_time })
}

/// The error for a batch that cannot be decoded, although it was validated when it was appended.
fn unreadable(stored: &StoredBatch, error: &BatchError) -> ReadError {
    let reason = format!("the batch at offset {} cannot be decoded: {error}", stored.batch.base_offset());
    ReadError::Io { file: Default::default(), reason }
}
