//! A partition as one sequence of records, although it has two parts: the archive, and the tail after it.
//!
//! Offsets below the end of the applied manifest are always read from the archive, even while the tail still has them.
//! A reader could otherwise find an old value in the tail, and miss its deletion in the archive. It could also find
//! aborted records: the replica forgets their transactions when it applies the manifest.
//!
//! A file of the archive is on the disk or in a store. Functions that block never wait for a store: they fail with
//! [`ReadError::NotCached`], and their caller loads what they lack (`remote_cache.rs`).

use crate::remote_cache::{ReadAhead, StoredFile, unavailable};
use crate::{
    ArchiveStatus, ArchiveWorkError, CacheMiss, CachePin, FileStores, Isolation, LOAD_TIMEOUT, Partition,
    Progress, ReadError,
};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use tokio::time::Instant;
use varve_archive::{FileEntry, FileReader, FormatError, Manifest, Place};
use varve_env::store::{ObjectStore, StoreError};
use varve_storage::{self as storage, ArchiveError, BoundedRead, SEGMENT_AGE_PARTS, TimestampedOffset};
use varve_types::{Offset, Timestamp};

/// How often one operation loads parts of files. One that needs more does not fit into the cache.
const LOADS_MAX: usize = 64;

/// What follows a read of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// The next batches are probably read too.
    Sequential,
    Random,
}

impl Partition {
    /// Sets the stores with the files that are not local. Without its store, reads of a file fail, and can be repeated.
    pub fn set_stores(&self, stores: FileStores) {
        *self.stores() = stores;
    }

    /// Waits until the parts of a file that a read has missed are cached, for at most [`LOAD_TIMEOUT`]. Keep the result
    /// while the read is repeated, which may miss further parts. May be cancelled; the downloads then continue.
    ///
    /// # Errors
    /// [`ReadError::Store`] if the store fails or does not answer in time, or if the cache has no room in time.
    pub async fn load(&self, miss: CacheMiss) -> Result<CachePin, ReadError> {
        self.group().peers().remote_cache().load(&miss).await.map_err(ReadError::Store)
    }

    /// Runs `attempt`. As long as it fails with [`ReadError::NotCached`], loads what it has missed, and repeats it. No
    /// load begins later than [`LOAD_TIMEOUT`] after the first one.
    ///
    /// # Errors
    /// Any other error of `attempt`, or as for [`Partition::load`].
    pub async fn load_and_repeat<T, Attempt: Future<Output = Result<T, ReadError>>>(
        &self,
        attempt: impl Fn() -> Attempt,
    ) -> Result<T, ReadError> {
        let mut first_miss = None;
        let mut pin = None;
        for _ in 0..LOADS_MAX {
            let miss = match attempt().await {
                Err(ReadError::NotCached(miss)) => miss,
                result => return result,
            };
            if first_miss.get_or_insert_with(Instant::now).elapsed() >= LOAD_TIMEOUT {
                break;
            }
            // Operations that kept memory while they wait for more could block each other.
            drop(pin.take());
            pin = Some(self.load(miss).await?);
        }
        Err(ReadError::Store(unavailable("the records were not loaded from the store in time: try again")))
    }

    /// Runs `read` on the blocking pool, as [`Partition::load_and_repeat`] does.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        read: impl Fn(&Self) -> Result<T, ReadError> + Clone + Send + 'static,
    ) -> Result<T, ReadError> {
        let attempt = move || {
            let partition = self.clone();
            let read = read.clone();
            self.group().blocking().run(move || read(&partition))
        };
        self.load_and_repeat(attempt).await
    }

    /// Calls `read` with the open file, which need not be in the manifest. Blocks on the disk, but not on a store.
    pub(crate) fn with_file<T>(
        &self,
        file: &FileEntry,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, ReadError> {
        self.read_file(file, file.start, None, read)
    }

    /// Like [`Partition::with_file`], for a read from the offset `from` on.
    fn read_file<T>(
        &self,
        file: &FileEntry,
        from: Offset,
        ahead: Option<ReadAhead>,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, ReadError> {
        if file.is_local() {
            return self
                .log()
                .archive()
                .with_file(file, read)
                .map_err(|error| self.archive_error(from, error));
        }
        let file = self.stored_file(file).map_err(ReadError::Store)?;
        self.group().peers().remote_cache().read(file, ahead, read)
    }

    /// The store with the files of a place.
    pub(crate) fn store_of(&self, place: Place) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let stores = self.stores();
        let (store, name) = match place {
            Place::Backup => (&stores.backup, "the backup from which the topic was restored"),
            Place::Local | Place::Remote { .. } => (&stores.remote, "the cluster's store"),
        };
        store.clone().ok_or_else(|| {
            unavailable(format!("this server has not opened {name}: check its address and the credentials"))
        })
    }

    fn stored_file(&self, file: &FileEntry) -> Result<StoredFile, StoreError> {
        Ok(StoredFile { store: self.store_of(file.place)?, entry: *file })
    }

    /// The first committed record with a create time of at least `time`; `None` if there is none. Producers set the
    /// create times, which can be in any order, while [`Start::Time`](crate::Start::Time) refers to append times.
    ///
    /// `isolation` only sets where the search ends: it never finds aborted records or markers.
    ///
    /// Blocks on the disk, and decompresses batches: the caller limits how many searches run at a time.
    ///
    /// # Errors
    /// If the records are damaged, cannot be read, or are [not cached](ReadError::NotCached).
    pub fn offset_at_create_time(
        &self,
        time: Timestamp,
        isolation: Isolation,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search(|manifest, log_start| {
            for file in manifest.files_from(log_start).iter().filter(|file| file.max_create_time >= time) {
                let search = |reader: &FileReader| reader.offset_at_create_time(time, log_start);
                if let Some(found) = self.read_file(file, log_start, None, search)? {
                    return Ok(Some(found));
                }
            }
            let tail = manifest.end().max(log_start)..self.progress().end(isolation);
            let found = self.log().offset_at_create_time(time, tail, &self.group().applied_transactions().0);
            found.map_err(|error| self.tail_error(log_start, error))
        })
    }

    /// The committed record with the greatest create time, the first one if there are several; `None` if there are no
    /// records. Blocks like [`Partition::offset_at_create_time`].
    ///
    /// # Errors
    /// As for [`Partition::offset_at_create_time`].
    pub fn max_create_time(&self, isolation: Isolation) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search(|manifest, log_start| {
            let tail = manifest.end().max(log_start)..self.progress().end(isolation);
            let in_tail = self.log().max_create_time(tail, &self.group().applied_transactions().0);
            let mut best = in_tail.map_err(|error| self.tail_error(log_start, error))?;
            let rank = |found: &TimestampedOffset| (found.create_time, Reverse(found.offset));
            // The manifest has an upper bound for each file, because only a part of a file may count.
            let bound = |file: &FileEntry| (file.max_create_time, Reverse(file.start));
            let mut files: Vec<&FileEntry> = manifest.files_from(log_start).iter().collect();
            files.sort_unstable_by_key(|file| Reverse(bound(file)));
            for file in files {
                if best.is_some_and(|best| rank(&best) >= bound(file)) {
                    break;
                }
                let found =
                    self.read_file(file, log_start, None, |reader| reader.max_create_time(log_start))?;
                best = best.into_iter().chain(found).max_by_key(rank);
            }
            Ok(best)
        })
    }

    /// When the record at an offset was appended, if it is in a store: an estimate from the manifest, which is exact at
    /// the ends of a whole file. `None` for all other offsets.
    #[must_use]
    pub fn estimate_append_time(&self, offset: Offset) -> Option<Timestamp> {
        let (manifest, log_start) = self.group().applied_archive();
        let file =
            manifest.files_from(offset).first().filter(|file| !file.is_local() && offset >= log_start)?;
        let first = file.first_append_time.get();
        let span_ms = u128::from(file.last_append_time.get().max(first).abs_diff(first));
        let passed = offset.get().saturating_sub(file.start.get());
        let steps = file.end.get().saturating_sub(file.start.get()).saturating_sub(1).max(1);
        let passed_ms = u64::try_from(span_ms * u128::from(passed) / u128::from(steps)).ok()?;
        Some(Timestamp::new(first.saturating_add_unsigned(passed_ms)))
    }

    /// Reads all archive files of this replica at the rate of [`Peers::set_archive_rate`](crate::Peers::set_archive_rate),
    /// and checks them. Damaged ones are fetched again. May be cancelled.
    ///
    /// # Errors
    /// If a file could not be read for another reason than damage. The others are checked nevertheless.
    pub async fn verify_archive(&self) -> Result<(), ArchiveWorkError> {
        Ok(self.group().verify_archive().await?)
    }

    /// The applied manifest.
    pub(crate) fn manifest(&self) -> Arc<Manifest> {
        self.group().applied_archive().0
    }

    /// Like [`Partition::read_within`], for a range that is not empty and is committed. Blocks.
    pub(crate) fn read_sequential(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        self.read_with(Access::Sequential, from, until, max_bytes)
    }

    /// Like [`Partition::read_sequential`], but does not read ahead in a store.
    pub(crate) fn read_blocking(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        self.read_with(Access::Random, from, until, max_bytes)
    }

    fn read_with(
        &self,
        access: Access,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        loop {
            let (manifest, log_start) = self.group().applied_archive();
            let read = match from < log_start {
                true => Err(self.trimmed(from, log_start)),
                false => self.read_parts(&manifest, access, from, until, max_bytes),
            };
            // The records may have moved to another file meanwhile, or may have been trimmed.
            if read.is_ok() || self.is_current(&manifest, log_start) {
                return read;
            }
        }
    }

    fn read_parts(
        &self,
        manifest: &Manifest,
        access: Access,
        from: Offset,
        mut until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        if from < manifest.end() {
            let mut files = manifest.files_from(from).iter().peekable();
            while let Some(file) = files.next() {
                let ahead = (access == Access::Sequential && !file.is_local()).then(|| {
                    let next = files.peek().filter(|next| !next.is_local() && next.start < until);
                    ReadAhead {
                        bytes: max_bytes as u64,
                        next_file: next.and_then(|next| self.stored_file(next).ok()),
                    }
                });
                let read = self.read_file(file, from, ahead, |reader| reader.read(from, until, max_bytes))?;
                if read != BoundedRead::EMPTY {
                    return Ok(read);
                }
            }
            // The first batch of the tail shows the reader where the gap ends.
            until = until.max(manifest.end().next()).min(self.progress().high_watermark);
        }
        let read = self.log().read_within(from.max(manifest.end()), until, max_bytes);
        read.map_err(|error| self.tail_error(from, error))
    }

    /// The first offset with an append time of at least `time`, committed or not; `None` if all are earlier. Blocks
    /// on the disk.
    ///
    /// # Errors
    /// As for [`Partition::offset_at_create_time`].
    pub fn offset_at_time(&self, time: Timestamp) -> Result<Option<Offset>, ReadError> {
        self.search(|manifest, log_start| {
            for file in manifest.files_from(log_start).iter().filter(|file| file.last_append_time >= time) {
                if !file.is_local() && file.first_append_time >= time {
                    return Ok(Some(file.start.max(log_start)));
                }
                let search = |reader: &FileReader| reader.offset_at_time(time, log_start);
                if let Some(found) = self.read_file(file, log_start, None, search)? {
                    return Ok(Some(found));
                }
            }
            let found = self.log().offset_at_time(time).map_err(|error| self.tail_error(log_start, error))?;
            // Append times never decrease, so the records after a match also match.
            let found = found.map(|found| found.max(manifest.end()).max(log_start));
            Ok(found.filter(|found| *found < self.log().next_offset()))
        })
    }

    /// The append time of the first batch from this offset on; `None` if there is none. In a store, this is an
    /// [estimate](Partition::estimate_append_time). Blocks.
    pub(crate) fn append_time_at(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
        if let Some(estimate) = self.estimate_append_time(offset) {
            return Ok(Some(estimate));
        }
        // Every batch is too large, so that only its header is read.
        match self.read_blocking(offset, offset.next(), 0) {
            Ok(BoundedRead::TooLarge { append_time, .. }) => Ok(Some(append_time)),
            Ok(BoundedRead::Batches(_)) | Err(ReadError::Trimmed { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Runs a search of the archive and the tail. Repeats it if records have moved between them meanwhile: it may have
    /// missed those.
    fn search<T>(&self, search: impl Fn(&Manifest, Offset) -> Result<T, ReadError>) -> Result<T, ReadError> {
        loop {
            let (manifest, log_start) = self.group().applied_archive();
            let found = search(&manifest, log_start);
            if !self.log().archive().exists() {
                return found;
            }
            let tail_start = self.log().tail_start();
            if self.is_current(&manifest, log_start) {
                let offset = manifest.end().max(log_start);
                return if tail_start > offset { Err(ReadError::Missing { offset }) } else { found };
            }
        }
    }

    fn is_current(&self, manifest: &Manifest, log_start: Offset) -> bool {
        let (current, current_start) = self.group().applied_archive();
        current.version() == manifest.version() && current_start == log_start
    }

    /// The offset up to which retention deletes archived records at time `now`. Blocks, but needs no store.
    pub(crate) fn archive_trim_point(&self, now: Timestamp) -> Result<Offset, ReadError> {
        let (manifest, log_start) = self.group().applied_archive();
        let retention = self.log().retention();
        let files = manifest.files_from(log_start);
        let mut point = log_start;
        if let Some(bytes_min) = retention.bytes {
            // Segments whose records are archived do not count.
            let tail_bytes = self.tail_bytes(manifest.end()..self.log().next_offset());
            let mut remaining_bytes = tail_bytes + files.iter().map(|file| file.size_bytes).sum::<u64>();
            for file in files {
                remaining_bytes -= file.size_bytes;
                if remaining_bytes < bytes_min {
                    break;
                }
                point = file.end;
            }
        }
        if let Some(age_ms) = retention.age_ms {
            let oldest_kept = Timestamp::new(now.get().saturating_sub(age_ms.max(0)));
            // Each trim inside a file causes an erasure, which rewrites the file. So it waits as long as a segment can.
            let overdue = Timestamp::new(oldest_kept.get().saturating_sub(age_ms.max(0) / SEGMENT_AGE_PARTS));
            if files.first().is_some_and(|file| file.first_append_time < oldest_kept) {
                let kept_from = match files.iter().find(|file| file.last_append_time >= oldest_kept) {
                    // Not by whole files: compaction merges old records with new ones, so that a file may never expire.
                    Some(file) if file.is_local() && file.first_append_time < overdue => self
                        .with_file(file, |reader| reader.offset_at_time(oldest_kept, log_start))?
                        .unwrap_or(file.end),
                    Some(file) => file.start,
                    None => manifest.end(),
                };
                point = point.max(kept_from);
            }
        }
        Ok(point)
    }

    /// The size of these offsets in the tail, if the records of each segment have the same size.
    pub(crate) fn tail_bytes(&self, offsets: Range<Offset>) -> u64 {
        let segments = self.log().segments();
        let ends = segments.iter().skip(1).map(|next| next.base_offset).chain([self.log().next_offset()]);
        let mut bytes = 0;
        for (segment, end) in segments.iter().zip(ends) {
            let start = segment.base_offset;
            let records = end.get().saturating_sub(start.get());
            let counted = end.min(offsets.end).get().saturating_sub(start.max(offsets.start).get());
            let share = u128::from(segment.size_bytes) * u128::from(counted) / u128::from(records.max(1));
            bytes += u64::try_from(share).unwrap_or(segment.size_bytes);
        }
        bytes
    }

    pub(crate) fn archive_status(&self) -> ArchiveStatus {
        let group = self.group();
        let (manifest, log_start) = group.applied_archive();
        let copied = manifest.files_from(manifest.clean_end().max(log_start));
        let tail_bytes = self.tail_bytes(manifest.end().max(log_start)..Offset::MAX);
        let bytes_in = |is_counted: fn(Place) -> bool| {
            let files = manifest.files().iter().filter(|file| is_counted(file.place));
            files.fold(0, |sum: u64, file| sum.saturating_add(file.size_bytes))
        };
        ArchiveStatus {
            files: manifest.files_from(log_start).len(),
            missing_files: group.missing_files().len(),
            size_bytes: bytes_in(|place| place == Place::Local),
            remote_bytes: bytes_in(|place| matches!(place, Place::Remote { .. })),
            restoring_bytes: bytes_in(|place| place == Place::Backup),
            end: manifest.end(),
            clean_end: manifest.clean_end(),
            dirty_bytes: tail_bytes + copied.iter().map(|file| file.size_bytes).sum::<u64>(),
            pass_progress: *group.archive_work.pass_progress.lock().unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Converts the error of a read of the archive at `offset`. A damaged file is fetched again.
    pub(crate) fn archive_error(&self, offset: Offset, error: ArchiveError) -> ReadError {
        match error {
            ArchiveError::Missing { start, .. } => ReadError::Missing { offset: offset.max(start) },
            ArchiveError::Damaged(damage) => {
                self.group().request_archive_sync();
                ReadError::Damaged(damage)
            }
            ArchiveError::File(error) => self.tail_error(offset, error.into()),
            ArchiveError::Closed | ArchiveError::DiskFull => ReadError::ShuttingDown,
        }
    }

    /// Converts the error of a read of the tail at `offset`.
    fn tail_error(&self, offset: Offset, error: storage::ReadError) -> ReadError {
        match error {
            // The tail begins after the archive. A snapshot leaves this gap until the entries after it are applied.
            storage::ReadError::Trimmed { .. } if self.log().archive().exists() => {
                ReadError::Missing { offset }
            }
            storage::ReadError::Trimmed { tail_start } => self.trimmed(offset, tail_start),
            storage::ReadError::Purged { .. } => self.trimmed(offset, self.progress().log_start_offset),
            storage::ReadError::Damaged(damage) => ReadError::Damaged(damage),
            storage::ReadError::Stopped(reason) => ReadError::Stopped(reason),
            storage::ReadError::File(error) => {
                ReadError::Io { file: error.path.clone(), reason: error.source.to_string() }
            }
            other => ReadError::Io { file: Default::default(), reason: other.to_string() },
        }
    }

    fn trimmed(&self, offset: Offset, log_start_offset: Offset) -> ReadError {
        let Progress { high_watermark, .. } = self.progress();
        ReadError::Trimmed { offset, log_start_offset, high_watermark }
    }
}
