//! Compaction by key, and the other rewrites of archive files: decides when they are due, and builds the files.
//!
//! Records below the manifest's `clean_end` are *clean*: each key occurs at most once among them. Later records are
//! *dirty*. A [`Pass`] has three phases:
//!
//! 1. Read the dirty records, collect their keys, and mark each record that has a newer one in a bitmap.
//! 2. Mark the records of clean files that have one of these keys. The key index shows which files need to be read.
//! 3. Write the unmarked records to new files, in offset order.
//!
//! If the keys do not fit into memory, the first two phases are repeated for each part of the hash range. The files are
//! still written once.
//!
//! The order of the third phase lets a pass stop after any change: when a record becomes clean, all older records of
//! its key are gone. A deletion is only removed from a clean file, so it never uncovers an older value.
//!
//! The third phase alone copies the tail, [merges](Pass::merge) small files, and [erases](Pass::erase) trimmed records.

mod key_map;

use varve_types::{
    BATCH_BYTES_MAX, Batch, BatchError, Index, Limits, Offset, PartitionId, RecordRef, Timestamp,
};

use self::key_map::{Bitmap, KeyMap};
use crate::{
    FILE_BYTES_MAX, FILES_MAX, FileEntry, FileReader, FileWriter, FormatError, Manifest, ManifestChange,
    StoredBatch, key_hash,
};

/// The size of the batches that one step reads.
const STEP_BYTES: usize = 1024 * 1024;

/// The size of one record in a key index.
const INDEX_ENTRY_BYTES: u64 = 16;

/// A pass ends its dirty range early if its keys would need more parts than this. Each part reads the range again, and
/// nothing is committed meanwhile.
const KEY_PARTS_MAX: f64 = 8.0;

/// A merged file is at least this many times as large as each of its parts. So a byte is merged at most twice on its
/// way from a file of 1 MiB to one of 64 MiB, and five times from one of 1 KiB.
const MERGE_GROWTH: u64 = 8;

/// Replaces the time of the first compaction if a deletion has expired, but must stay as the last record. It tells
/// [`Pass::plan`] that another pass is useless until a record follows.
const EXPIRED: Timestamp = Timestamp::new(i64::MIN + 1);

/// The settings of a topic that decide when its records are compacted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionPolicy {
    /// `min.compaction.lag.ms`: a younger record is not compacted. The caller applies it to [`Cleanable::end`].
    pub min_lag_ms: u64,
    /// `max.compaction.lag.ms`: a dirty record of this age makes a compaction due. `u64::MAX` means never.
    pub max_lag_ms: u64,
    /// `segment.ms`: a record of this age can be compacted although its segment is not complete. The caller applies
    /// [`CompactionPolicy::cleanable_age_ms`] to [`Cleanable::end`].
    pub segment_ms: u64,
    /// `min.cleanable.dirty.ratio`: this share of dirty bytes, from 0 to 1, makes a compaction due.
    pub dirty_ratio: f64,
    /// `delete.retention.ms`: how long a deletion stays after it was first compacted.
    pub delete_retention_ms: u64,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        Self {
            min_lag_ms: 0,
            max_lag_ms: u64::MAX,
            segment_ms: 60_000,
            dirty_ratio: 0.5,
            delete_retention_ms: 24 * 60 * 60 * 1000,
        }
    }
}

impl CompactionPolicy {
    /// The age from which a record can be compacted although its segment is not complete.
    ///
    /// Once the oldest dirty record has reached the maximum lag, all records can. Otherwise the next ones would reach it
    /// right after the pass, and start another one.
    pub fn cleanable_age_ms(&self, oldest_dirty: Option<Timestamp>, now: Timestamp) -> u64 {
        if self.is_late(oldest_dirty, now) { 0 } else { self.segment_ms }
    }

    fn is_late(&self, oldest_dirty: Option<Timestamp>, now: Timestamp) -> bool {
        oldest_dirty.is_some_and(|time| has_passed(time, self.max_lag_ms, now))
    }

    /// The time after its first compaction at which a deletion starts a pass of its own. Until then it waits for one
    /// that is due anyway, or for more deletions to expire.
    fn deletion_lag_ms(&self) -> u64 {
        self.delete_retention_ms.saturating_add(self.delete_retention_ms.min(self.max_lag_ms))
    }
}

/// The resources of a [`Pass`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionLimits {
    /// The memory for keys, bitmaps and the key index of the new file. 16 MiB by default. The batches of one step need
    /// memory in addition.
    pub memory_bytes: usize,
    /// The size at which a new file ends. A file can only be larger if it has a single batch, or replaces a file of
    /// about its size. [`FILE_BYTES_MAX`] by default.
    pub file_bytes: u64,
    /// If no compaction is due, the cleanable part of the tail is copied to the archive once it has this size. 16 MiB
    /// by default.
    pub copy_bytes: u64,
    /// A batch that exceeds this size after it was compressed again is split. [`BATCH_BYTES_MAX`] by default and at
    /// most.
    pub batch_bytes: usize,
}

impl Default for CompactionLimits {
    fn default() -> Self {
        Self {
            memory_bytes: 16 * 1024 * 1024,
            file_bytes: FILE_BYTES_MAX,
            copy_bytes: 16 * 1024 * 1024,
            batch_bytes: BATCH_BYTES_MAX,
        }
    }
}

// The bitmaps live as long as the pass. The key map has the remaining memory first, and the key index afterwards.
impl CompactionLimits {
    /// A quarter of the memory is for the bitmap of the dirty records.
    fn dirty_records_max(&self) -> u64 {
        (self.memory_bytes as u64 / 4).max(1).saturating_mul(8)
    }

    /// An eighth of the memory is for the bitmaps of clean files.
    fn clean_bitmap_bytes_max(&self) -> usize {
        self.memory_bytes / 8
    }

    fn key_map_bytes_max(&self, dirty_records: u64) -> usize {
        let dirty_bitmap_bytes = (dirty_records / 8) as usize;
        (self.memory_bytes - self.clean_bitmap_bytes_max()).saturating_sub(dirty_bitmap_bytes)
    }

    /// Whether one file can have this size. Half of the memory is for its key index, which exists twice while it is
    /// encoded.
    fn allows(&self, size: Size) -> bool {
        size.bytes <= self.file_bytes && size.records <= self.memory_bytes as u64 / 4 / INDEX_ENTRY_BYTES
    }

    /// The longest run at the start of `files` that is worth merging, by [`MERGE_GROWTH`]. A run is local, and either
    /// clean or dirty.
    fn mergeable<'a>(&self, files: &'a [FileEntry], clean_end: Offset) -> Option<&'a [FileEntry]> {
        let is_clean = files.first()?.end <= clean_end;
        let mut total = Size { bytes: 0, records: 0 };
        let mut largest_bytes = 0;
        let mut run = None;
        for (last, file) in files.iter().enumerate() {
            total = total.plus(Size::of_file(file));
            if !file.is_local() || (file.end <= clean_end) != is_clean || !self.allows(total) {
                break;
            }
            largest_bytes = file.size_bytes.max(largest_bytes);
            if total.bytes / MERGE_GROWTH >= largest_bytes.max(1) {
                run = Some(&files[..=last]);
            }
        }
        run
    }
}

/// The state of a partition from which a [`Pass`] is planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanable {
    /// The partition.
    pub partition: PartitionId,
    /// The log start offset.
    pub log_start: Offset,
    /// The border between two batches below which records may be compacted. It can be inside the archive.
    pub end: Offset,
    /// The estimated size of the part of the tail that is freed if the archive grows to `end`.
    pub tail_bytes: u64,
    /// The append time of the first dirty record from the log start on, if there is one.
    pub oldest_dirty: Option<Timestamp>,
    /// The append time that a record would get now. Deletions that are compacted for the first time store it.
    pub append_time: Timestamp,
    /// The time that decides whether deletions have expired.
    pub retention_time: Timestamp,
}

/// The blocking I/O of a [`Pass`].
pub trait PassIo {
    /// The error of the I/O, and of the pass.
    type Error: From<FormatError> + From<BatchError>;

    /// Calls `read` with a reader of the archive file.
    ///
    /// # Errors
    /// If the file cannot be opened, or `read` fails.
    fn read_file<T>(
        &mut self,
        file: &FileEntry,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, Self::Error>;

    /// Reads batches of the tail, from the one that contains `from` to at most the batch border `until`. Returns at
    /// least one batch, even if it exceeds `max_bytes`. Skips batches that a trim has deleted, so the result is empty
    /// if all below `until` are deleted. Batches of aborted transactions are left out, or replaced by a marker.
    ///
    /// # Errors
    /// If the tail cannot be read.
    fn read_tail(
        &mut self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<Vec<StoredBatch>, Self::Error>;

    /// Appends to the new file. The first call after a [`Step::Change`] begins another file.
    ///
    /// # Errors
    /// If the bytes cannot be written.
    fn write(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;
}

/// The result of [`Pass::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The pass has made progress.
    Worked {
        /// The bytes that were read and written, for a rate limit.
        bytes: u64,
    },
    /// A change is complete, and its file is written if it has one. The caller must sync the file, fill in the
    /// membership and commit the change before it continues. Otherwise it must drop the pass.
    Change(ManifestChange),
    /// The pass has ended. The next one can be due at once, if the memory limit has shortened this one.
    Done,
}

/// One compaction of a partition, or one copy of records into new files.
///
/// A pass can be dropped at any time, and any replica can plan the next one. The log may be trimmed while it runs.
#[derive(Debug)]
pub struct Pass {
    partition: PartitionId,
    log_start: Offset,
    /// The border between two batches at which the inputs end, or would end with enough memory.
    end: Offset,
    limits: CompactionLimits,
    /// `None` if the pass only copies.
    expiry: Option<Expiry>,
    /// The version of the manifest after the changes so far.
    version: u64,
    /// The number of files after the changes so far.
    file_count: usize,
    /// In offset order: clean files, dirty files, and the tail. Never empty.
    inputs: Vec<Input>,
    /// The index of the first dirty input, or the number of inputs.
    first_dirty: usize,
    /// The number of inputs that the last phase handles.
    rewritten_inputs: usize,
    dirty_start: Offset,
    /// The superseded dirty records, by their distance from `dirty_start`.
    dirty_superseded: Bitmap,
    keys: KeyMap,
    phase: Phase,
    cursor: Cursor,
    output: Option<Output>,
    /// The change that the next step returns.
    finished: Option<ManifestChange>,
    progress: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    CollectKeys,
    MarkClean,
    Write,
}

/// An archive file, or a range of the tail.
#[derive(Debug)]
struct Input {
    /// `None` for the tail.
    file: Option<FileEntry>,
    start: Offset,
    /// The input consists of the batches that begin below this offset. In the tail, the last one can end after it.
    end: Offset,
    /// The superseded records of a clean file, by their number in it. Their offsets can be far apart.
    superseded: Bitmap,
}

/// The position of the next batch.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    input: usize,
    offset: Offset,
    /// The number of records of the input before this position.
    records: u64,
}

/// The change that is being built.
#[derive(Debug)]
struct Output {
    writer: FileWriter,
    /// The start of the first input. The new file begins later if the log does.
    start: Offset,
    /// The end of the inputs so far.
    end: Offset,
    replaced_files: usize,
}

/// The size of a file.
#[derive(Clone, Copy, Debug)]
struct Size {
    bytes: u64,
    records: u64,
}

/// Decides which deletions a pass removes.
#[derive(Clone, Copy, Debug)]
struct Expiry {
    now: Timestamp,
    retention_ms: u64,
    /// The time that deletions store if they are compacted for the first time.
    append_time: Timestamp,
    /// The end of the records that are known to exist. The record before it is never removed, so that a read below the
    /// high watermark always finds a batch.
    log_end: Offset,
}

impl Pass {
    /// Plans the pass that is due, if any. It does no I/O.
    ///
    /// A compaction is due if the dirty ratio is reached, or a dirty record has reached the maximum lag. It also removes
    /// the expired deletions. If none comes within another retention or the maximum lag, a pass removes only these.
    /// That pass leaves the dirty records alone: it would compact new deletions, whose expiry would start the next one.
    ///
    /// Otherwise a copy of the tail is due if it has reached [`CompactionLimits::copy_bytes`]. A file that ends after
    /// [`Cleanable::end`] is left as it is, and so is the tail while the manifest has [`FILES_MAX`] files. No
    /// compaction is due while a file is not local, because it reads and replaces files.
    pub fn plan(
        manifest: &Manifest,
        cleanable: &Cleanable,
        policy: &CompactionPolicy,
        limits: &CompactionLimits,
    ) -> Option<Self> {
        let Cleanable { partition, log_start, end, append_time, .. } = *cleanable;
        let files = manifest.files_from(log_start);
        let cleanable_files = &files[..files.partition_point(|file| file.end <= end)];
        let clean_files = files.partition_point(|file| file.end <= manifest.clean_end());
        let first_dirty = clean_files.min(cleanable_files.len());
        let tail = Input::tail(manifest, log_start, end);
        let expiry = Expiry {
            now: cleanable.retention_time,
            retention_ms: policy.delete_retention_ms,
            append_time,
            log_end: manifest.end().max(end),
        };

        let bytes = |files: &[FileEntry]| files.iter().map(|file| file.size_bytes as f64).sum::<f64>();
        let dirty_bytes = bytes(&files[clean_files..]) + cleanable.tail_bytes as f64;
        let is_dirty_enough =
            dirty_bytes >= policy.dirty_ratio * (bytes(&files[..clean_files]) + dirty_bytes);
        let has_dirty = tail.is_some() || cleanable_files.len() > clean_files;
        let cleans = has_dirty && (is_dirty_enough || policy.is_late(cleanable.oldest_dirty, append_time));
        let overdue = Expiry { retention_ms: policy.deletion_lag_ms(), ..expiry };
        let is_due = cleans || files[..first_dirty].iter().any(|file| overdue.changes(file));
        if !is_due || !files.iter().all(FileEntry::is_local) {
            let tail = tail.filter(|_| cleanable.tail_bytes >= limits.copy_bytes)?;
            return Self::copy(manifest, partition, log_start, vec![tail], limits);
        }

        let mut inputs: Vec<_> = cleanable_files.iter().map(Input::file).chain(tail).collect();
        if !cleans {
            inputs.truncate(first_dirty);
        }
        let dirty_start = inputs.get(first_dirty).map_or(end, |input| input.start.max(log_start));
        let dirty_end = dirty_start.checked_add(limits.dirty_records_max()).unwrap_or(Offset::MAX);
        end_near(&mut inputs, first_dirty, dirty_end);
        let dirty_records = inputs.last()?.end.distance_from(dirty_start).unwrap_or(0);
        let mut pass = Self {
            end,
            expiry: Some(expiry),
            first_dirty,
            dirty_start,
            dirty_superseded: Bitmap::new(dirty_records),
            keys: KeyMap::new(limits.key_map_bytes_max(dirty_records)),
            ..Self::copy(manifest, partition, log_start, inputs, limits)?
        };
        pass.begin(Phase::CollectKeys);
        Some(pass)
    }

    /// Plans the merge of small neighbouring local files, if there are enough of a similar size. It removes no records,
    /// so it suits every topic.
    pub fn merge(
        manifest: &Manifest,
        partition: PartitionId,
        log_start: Offset,
        limits: &CompactionLimits,
    ) -> Option<Self> {
        let files = manifest.files_from(log_start);
        let run =
            (0..files.len()).find_map(|first| limits.mergeable(&files[first..], manifest.clean_end()))?;
        Self::copy(manifest, partition, log_start, run.iter().map(Input::file).collect(), limits)
    }

    /// Plans the next pass that separates the records before the log start from the others, so that they can be deleted.
    /// One pass rewrites the local file in which the log starts. Another one copies the tail up to `tail_end`, a border
    /// between two stable batches, unless the manifest has [`FILES_MAX`] files.
    pub fn erase(
        manifest: &Manifest,
        partition: PartitionId,
        log_start: Offset,
        tail_end: Offset,
        limits: &CompactionLimits,
    ) -> Option<Self> {
        let input = match manifest.trimmed_file(log_start) {
            Some(file) => Input::file(file),
            None => Input::tail(manifest, log_start, tail_end)?,
        };
        Self::copy(manifest, partition, log_start, vec![input], limits)
    }

    /// A pass that writes the records of consecutive inputs from the log start on. `None` if there are no inputs.
    fn copy(
        manifest: &Manifest,
        partition: PartitionId,
        log_start: Offset,
        inputs: Vec<Input>,
        limits: &CompactionLimits,
    ) -> Option<Self> {
        let start = inputs.first()?.start.max(log_start);
        Some(Self {
            partition,
            log_start,
            end: inputs.last()?.end,
            limits: *limits,
            expiry: None,
            version: manifest.version(),
            file_count: manifest.files().len(),
            first_dirty: 0,
            rewritten_inputs: inputs.len(),
            inputs,
            dirty_start: start,
            dirty_superseded: Bitmap::default(),
            keys: KeyMap::new(0),
            phase: Phase::Write,
            cursor: Cursor { offset: start, ..Cursor::default() },
            output: None,
            finished: None,
            progress: 0.0,
        })
    }

    /// Does the next step, which reads about 1 MiB of batches or one key index. It blocks.
    ///
    /// # Errors
    /// If the I/O fails, or a batch cannot be decoded. The pass must then be dropped.
    pub fn advance<I: PassIo>(&mut self, io: &mut I) -> Result<Step, I::Error> {
        if let Some(change) = self.finished.take() {
            return Ok(Step::Change(change));
        }
        let bytes = match self.phase {
            Phase::CollectKeys => self.collect_keys(io)?,
            Phase::MarkClean => self.mark_clean(io)?,
            Phase::Write if self.cursor.input < self.rewritten_inputs => self.write(io)?,
            Phase::Write if self.output.is_some() => self.finish_output(io)?,
            Phase::Write => return Ok(Step::Done),
        };
        self.progress = self.progress.max(self.estimate_progress());
        Ok(Step::Worked { bytes })
    }

    /// The estimated share of the work that is done, from 0 to 1. It never decreases.
    pub fn progress(&self) -> f64 {
        self.progress
    }

    /// The offset at which the pass reads next. After an error, that of the batch that has caused it.
    pub fn offset(&self) -> Offset {
        self.cursor.offset
    }

    /// Whether the pass rewrites only a part of the clean files, for lack of memory. The next one must have the same
    /// [`Cleanable::end`]: with newer records it would rewrite the same files again, and never reach the others.
    pub fn is_partial(&self) -> bool {
        self.rewritten_inputs < self.inputs.len()
    }

    /// The first phase. Like the other two, it returns the bytes that were read and written.
    fn collect_keys<I: PassIo>(&mut self, io: &mut I) -> Result<u64, I::Error> {
        if self.cursor.input == self.inputs.len() {
            self.keys.sort(&mut self.dirty_superseded);
            self.begin(Phase::MarkClean);
            return Ok(0);
        }
        let batches = self.read(io)?;
        for (stored, _) in &batches {
            for record in &stored.batch.records(&Limits::default())? {
                let record = record?;
                if let Some(key) = record.key.filter(|_| !stored.batch.is_marker())
                    && let Some(position) = record.offset.distance_from(self.dirty_start)
                {
                    self.keys.insert(key_hash(key), position, &mut self.dirty_superseded);
                }
            }
            self.cursor.move_past(stored);
        }
        if self.keys.first_part_share().is_some_and(|share| share * KEY_PARTS_MAX < 1.0) {
            let input = &self.inputs[self.cursor.input];
            let end = if input.file.is_some() { input.end } else { self.cursor.offset };
            end_near(&mut self.inputs, self.first_dirty, end);
            self.rewritten_inputs = self.inputs.len();
        }
        self.leave_finished_input();
        Ok(size_of_batches(&batches))
    }

    /// The second phase.
    fn mark_clean<I: PassIo>(&mut self, io: &mut I) -> Result<u64, I::Error> {
        let clean = &self.inputs[..self.first_dirty.min(self.rewritten_inputs)];
        let file = clean.get(self.cursor.input).and_then(|input| input.file);
        let Some(file) = file.filter(|_| !self.keys.is_empty()) else {
            let next = if self.keys.next_part() { Phase::CollectKeys } else { Phase::Write };
            self.begin(next);
            return Ok(0);
        };
        let mut index_bytes = 0;
        if self.cursor.records == 0 {
            let mut has_key = false;
            io.read_file(&file, |reader| {
                reader.key_hashes(|prefix| has_key = has_key || self.keys.contains_prefix(prefix))
            })?;
            index_bytes = file.record_count.saturating_mul(INDEX_ENTRY_BYTES);
            if !has_key {
                self.seek(self.cursor.input + 1);
                return Ok(index_bytes);
            }
        }
        let batches = self.read(io)?;
        let superseded = &mut self.inputs[self.cursor.input].superseded;
        for (stored, _) in &batches {
            for (number, record) in (self.cursor.records..).zip(&stored.batch.records(&Limits::default())?) {
                if record?.key.is_some_and(|key| self.keys.contains(key_hash(key))) {
                    superseded.set(number);
                }
            }
            self.cursor.move_past(stored);
        }
        self.leave_finished_input();
        self.limit_clean_bitmaps();
        Ok(index_bytes + size_of_batches(&batches))
    }

    /// Ends the pass before the first clean file whose bitmap exceeds the limit, but after at least one with a bitmap.
    /// The dirty records then stay dirty. The next pass needs no bitmaps for the files that this one rewrites.
    fn limit_clean_bitmaps(&mut self) {
        let mut total = 0;
        for (index, input) in self.inputs[..self.rewritten_inputs].iter_mut().enumerate() {
            let is_first = total == 0;
            total += input.superseded.size_bytes();
            if !is_first && !input.superseded.is_empty() && total > self.limits.clean_bitmap_bytes_max() {
                self.rewritten_inputs = self.rewritten_inputs.min(index);
                input.superseded = Bitmap::default();
            }
        }
    }

    /// The third phase.
    fn write<I: PassIo>(&mut self, io: &mut I) -> Result<u64, I::Error> {
        let input = &self.inputs[self.cursor.input];
        let is_tail = input.file.is_none();
        let begins_file = !is_tail && self.cursor.records == 0;
        if begins_file && !self.takes_file() {
            if self.output.is_some() {
                return self.finish_output(io);
            }
            self.seek(self.cursor.input + 1);
            return Ok(0);
        }
        if is_tail && self.output.is_none() && self.file_count >= FILES_MAX {
            self.seek(self.cursor.input + 1);
            return Ok(0);
        }

        // A change must cover a file as a whole, even if the log starts inside it.
        let start = if is_tail { self.cursor.offset } else { input.start };
        let mut output = self.output.take().unwrap_or_else(|| Output {
            writer: FileWriter::new(self.partition, self.version, self.cursor.offset),
            start,
            end: start,
            replaced_files: 0,
        });
        if begins_file {
            output.replaced_files += 1;
        }
        let batches = self.read(io)?;
        let mut bytes = Vec::new();
        let mut is_full = false;
        for (stored, compacted_at) in &batches {
            let (kept, compacted_at) = self.compact(stored, *compacted_at)?;
            // A change can end inside the tail, but not inside a file.
            is_full = is_tail
                && !output.is_empty()
                && kept.iter().any(|batch| !self.limits.allows(output.size_with(batch)));
            if is_full {
                break;
            }
            for batch in kept {
                output.writer.push(&StoredBatch { batch, ..*stored }, compacted_at, &mut bytes)?;
            }
            self.cursor.move_past(stored);
        }
        if !bytes.is_empty() {
            io.write(&bytes)?;
        }
        output.end = self.cursor.offset;
        self.output = Some(output);
        self.leave_finished_input();
        let footer_bytes = if is_full { self.finish_output(io)? } else { 0 };
        Ok(size_of_batches(&batches) + bytes.len() as u64 + footer_bytes)
    }

    /// Whether the file at the cursor becomes part of the current output, or begins one if there is none.
    fn takes_file(&self) -> bool {
        let input = &self.inputs[self.cursor.input];
        let Some(file) = &input.file else { return false };
        let changes = self.cursor.input >= self.first_dirty
            || !input.superseded.is_empty()
            || self.expiry.is_some_and(|expiry| expiry.changes(file));
        let fits = |output: &Output| {
            output.is_empty() || self.limits.allows(output.size().plus(Size::of_file(file)))
        };
        changes && self.output.as_ref().is_none_or(fits)
    }

    /// Returns the remaining records of the batch at the cursor, and when their deletions were first compacted.
    fn compact(
        &self,
        stored: &StoredBatch,
        compacted_at: Option<Timestamp>,
    ) -> Result<(Vec<Batch>, Option<Timestamp>), BatchError> {
        let batch = &stored.batch;
        if batch.is_marker() {
            // It only remains where it shows readers the end of the records.
            let is_last = batch.last_offset().next() >= self.end;
            return Ok((Vec::from_iter(is_last.then(|| batch.clone())), None));
        }
        if self.expiry.is_none() && batch.base_offset() >= self.log_start {
            return Ok((vec![batch.clone()], compacted_at));
        }
        let expired = self.expiry.filter(|expiry| compacted_at.is_some_and(|time| expiry.has_expired(time)));
        let limits = Limits { batch_bytes_max: self.limits.batch_bytes, ..Limits::default() };
        let mut number = self.cursor.records;
        let mut has_deletion = false;
        let kept = batch.retain_or_split(&limits, |record| {
            let is_obsolete = record.offset < self.log_start || self.is_superseded(record, number);
            number += 1;
            let is_deletion = record.key.is_some() && record.value.is_none();
            let has_expired = is_deletion && expired.is_some_and(|expiry| !expiry.is_last(record.offset));
            let is_kept = !is_obsolete && !has_expired;
            has_deletion |= is_kept && is_deletion;
            is_kept
        })?;
        let time = match expired {
            Some(_) => Some(EXPIRED),
            None => compacted_at.or(self.expiry.map(|expiry| expiry.append_time)),
        };
        Ok((kept, time.filter(|_| has_deletion)))
    }

    /// Whether a record of the input at the cursor is marked. `number` is its number in the input.
    fn is_superseded(&self, record: &RecordRef<'_>, number: u64) -> bool {
        match record.offset.distance_from(self.dirty_start) {
            Some(position) => self.dirty_superseded.contains(position),
            None => self.inputs[self.cursor.input].superseded.contains(number),
        }
    }

    /// Writes the footer of the current output, and prepares its change. Returns the bytes that were written.
    fn finish_output<I: PassIo>(&mut self, io: &mut I) -> Result<u64, I::Error> {
        let Some(Output { writer, start, end, replaced_files }) = self.output.take() else { return Ok(0) };
        let mut footer = Vec::new();
        let file = writer.finish(end, &mut footer);
        self.file_count -= replaced_files;
        if file.is_some() {
            io.write(&footer)?;
            self.file_count += 1;
        }
        // A change never lowers the manifest's `clean_end`.
        let clean_end = if self.expiry.is_some() { end } else { Offset::default() };
        let version = self.version;
        self.finished =
            Some(ManifestChange { version, membership: Index::default(), start, end, clean_end, file });
        self.version += 1;
        Ok(footer.len() as u64)
    }

    fn begin(&mut self, phase: Phase) {
        self.phase = phase;
        self.seek(if phase == Phase::CollectKeys { self.first_dirty } else { 0 });
    }

    /// Moves the cursor to the start of an input, or past the last one.
    fn seek(&mut self, input: usize) {
        let start = self.inputs.get(input).map_or(self.end, |input| input.start);
        self.cursor = Cursor { input, offset: start.max(self.log_start), records: 0 };
    }

    fn leave_finished_input(&mut self) {
        if self.cursor.offset >= self.inputs[self.cursor.input].end {
            self.seek(self.cursor.input + 1);
        }
    }

    /// Reads the batches at the cursor, with the time when their deletions were first compacted. If the input has no
    /// more, moves the cursor to its end.
    fn read<I: PassIo>(&mut self, io: &mut I) -> Result<Vec<(StoredBatch, Option<Timestamp>)>, I::Error> {
        let input = &self.inputs[self.cursor.input];
        let from = self.cursor.offset;
        let mut batches = match &input.file {
            Some(file) => io.read_file(file, |reader| reader.read_for_compaction(from, STEP_BYTES))?,
            None => {
                let batches = io.read_tail(from, self.end, STEP_BYTES)?;
                batches.into_iter().map(|stored| (stored, None)).collect()
            }
        };
        batches.retain(|(stored, _)| stored.batch.base_offset() < input.end);
        if batches.is_empty() {
            self.cursor.offset = input.end;
        }
        Ok(batches)
    }

    /// Counts the first two phases as one half of a compaction, and the third as the other.
    fn estimate_progress(&self) -> f64 {
        let share_from = |start: Offset| {
            let end = self.inputs.last().map_or(start, |input| input.end);
            let distance = |offset: Offset| offset.distance_from(start).unwrap_or(0) as f64;
            if self.cursor.offset >= end {
                1.0
            } else {
                distance(self.cursor.offset) / distance(end).max(1.0)
            }
        };
        match self.phase {
            Phase::CollectKeys => self.keys.progress(share_from(self.dirty_start)) / 2.0,
            Phase::MarkClean => self.keys.progress(1.0) / 2.0,
            Phase::Write if self.cursor.input >= self.rewritten_inputs => 1.0,
            Phase::Write if self.expiry.is_none() => share_from(self.dirty_start),
            Phase::Write => (1.0 + share_from(self.inputs[0].start)) / 2.0,
        }
    }
}

impl Input {
    fn file(file: &FileEntry) -> Self {
        Self {
            file: Some(*file),
            start: file.start,
            end: file.end,
            // The number of records is only an upper bound, and a backup can claim any.
            superseded: Bitmap::new(file.record_count.min(file.size_bytes)),
        }
    }

    /// The tail below `end`. `None` if it has no records, or the manifest has no room for another file.
    fn tail(manifest: &Manifest, log_start: Offset, end: Offset) -> Option<Self> {
        let start = manifest.end().max(log_start);
        let is_usable = start < end && manifest.files().len() < FILES_MAX;
        is_usable.then(|| Self { file: None, start, end, superseded: Bitmap::default() })
    }
}

impl Cursor {
    fn move_past(&mut self, stored: &StoredBatch) {
        self.offset = Offset::new(stored.batch.last_offset().get() + 1);
        self.records += u64::from(stored.batch.record_count());
    }
}

impl Output {
    fn is_empty(&self) -> bool {
        self.writer.record_count() == 0
    }

    fn size_with(&self, batch: &Batch) -> Size {
        let records = self.writer.record_count() + u64::from(batch.record_count());
        Size { bytes: self.writer.size_bytes_with(batch), records }
    }

    fn size(&self) -> Size {
        Size { bytes: self.writer.size_bytes(), records: self.writer.record_count() }
    }
}

impl Size {
    fn of_file(file: &FileEntry) -> Self {
        Self { bytes: file.size_bytes, records: file.record_count }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            records: self.records.saturating_add(other.records),
        }
    }
}

impl Expiry {
    fn has_expired(&self, compacted_at: Timestamp) -> bool {
        compacted_at == EXPIRED || has_passed(compacted_at, self.retention_ms, self.now)
    }

    fn is_last(&self, offset: Offset) -> bool {
        self.log_end.prev() == Some(offset)
    }

    /// Whether a pass would remove a deletion from the file, or mark it as [`EXPIRED`].
    fn changes(&self, file: &FileEntry) -> bool {
        match file.oldest_deletion {
            Some(EXPIRED) => file.end < self.log_end,
            Some(compacted_at) => self.has_expired(compacted_at),
            None => false,
        }
    }
}

/// Removes the dirty records from about `end` on. Files stay whole, and so does the first dirty one.
fn end_near(inputs: &mut Vec<Input>, first_dirty: usize, end: Offset) {
    let fitting = inputs.partition_point(|input| match input.file {
        Some(_) => input.end <= end,
        None => input.start < end,
    });
    inputs.truncate(fitting.max(first_dirty + 1));
    if let Some(tail) = inputs.last_mut().filter(|input| input.file.is_none()) {
        tail.end = tail.end.min(end);
    }
}

/// Whether `now` is at least `duration_ms` after `start`.
fn has_passed(start: Timestamp, duration_ms: u64, now: Timestamp) -> bool {
    i128::from(now.get()) - i128::from(start.get()) >= i128::from(duration_ms)
}

fn size_of_batches(batches: &[(StoredBatch, Option<Timestamp>)]) -> u64 {
    batches.iter().map(|(stored, _)| stored.batch.size_bytes() as u64).sum()
}
