//! A partition as one sequence of records, although it has two parts: the archive, and the tail after it.
//!
//! Offsets below the end of the applied manifest are always read from the archive, even while the tail still has them.
//! A reader could otherwise find an old value in the tail, and miss its deletion in the archive.

use crate::{ArchiveStatus, Partition, Progress, ReadError};
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use varve_archive::Manifest;
use varve_storage::{self as storage, ArchiveError, BoundedRead, TimestampedOffset};
use varve_types::{Offset, Timestamp};

impl Partition {
    /// The first committed record with a create time of at least `time`; `None` if there is none. Producers set the
    /// create times, which can be in any order, while [`Start::Time`](crate::Start::Time) refers to append times.
    ///
    /// Blocks on the disk, and decompresses batches: the caller limits how many searches run at a time.
    ///
    /// # Errors
    /// If the records are damaged or cannot be read.
    pub fn offset_at_create_time(&self, time: Timestamp) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search(|manifest, log_start| {
            let archived = self.log().archive().offset_at_create_time(manifest, log_start, time);
            if let Some(found) = archived.map_err(|error| self.archive_error(log_start, error))? {
                return Ok(Some(found));
            }
            let found = self.log().offset_at_create_time(time, self.progress().high_watermark);
            found.map_err(|error| self.tail_error(log_start, error))
        })
    }

    /// The committed record with the greatest create time, the first one if there are several; `None` if there are no
    /// records. Blocks like [`Partition::offset_at_create_time`].
    ///
    /// # Errors
    /// If the records are damaged or cannot be read.
    pub fn max_create_time(&self) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search(|manifest, log_start| {
            let archived = self.log().archive().max_create_time(manifest, log_start);
            let archived = archived.map_err(|error| self.archive_error(log_start, error))?;
            let in_tail = self.log().max_create_time(self.progress().high_watermark);
            let in_tail = in_tail.map_err(|error| self.tail_error(log_start, error))?;
            // Of equal ones, this returns the last.
            Ok(in_tail.into_iter().chain(archived).max_by_key(|found| found.create_time))
        })
    }

    /// Reads all archive files of this replica at the rate of [`Peers::set_archive_rate`](crate::Peers::set_archive_rate),
    /// and checks them. Damaged ones are fetched again. May be cancelled.
    pub async fn verify_archive(&self) {
        self.group().verify_archive().await;
    }

    /// The applied manifest.
    pub(crate) fn manifest(&self) -> Arc<Manifest> {
        self.group().applied_archive().0
    }

    /// Like [`Partition::read_within`], for a range that is not empty and is committed. Blocks.
    pub(crate) fn read_blocking(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        loop {
            let (manifest, log_start) = self.group().applied_archive();
            let read = match from < log_start {
                true => Err(self.trimmed(from, log_start)),
                false => self.read_parts(&manifest, from, until, max_bytes),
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
        from: Offset,
        mut until: Offset,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        if from < manifest.end() {
            let read = self.log().archive().read(manifest, from, until, max_bytes);
            let read = read.map_err(|error| self.archive_error(from, error))?;
            if read != BoundedRead::EMPTY {
                return Ok(read);
            }
            // The first batch of the tail shows the reader where the gap ends.
            until = until.max(manifest.end().next()).min(self.progress().high_watermark);
        }
        let read = self.log().read_within(from.max(manifest.end()), until, max_bytes);
        read.map_err(|error| self.tail_error(from, error))
    }

    /// The first offset with an append time of at least `time`, committed or not; `None` if all are earlier. Blocks.
    pub(crate) fn offset_at_time(&self, time: Timestamp) -> Result<Option<Offset>, ReadError> {
        self.search(|manifest, log_start| {
            let archived = self.log().archive().offset_at_time(manifest, log_start, time);
            if let Some(found) = archived.map_err(|error| self.archive_error(log_start, error))? {
                return Ok(Some(found));
            }
            self.log().offset_at_time(time).map_err(|error| self.tail_error(log_start, error))
        })
    }

    /// The append time of the first batch from this offset on; `None` if there is none. Blocks.
    pub(crate) fn append_time_at(&self, offset: Offset) -> Result<Option<Timestamp>, ReadError> {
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

    /// The offset up to which retention deletes archived records at time `now`. Blocks.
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
            // Not by whole files: compaction merges old records with new ones, so that a file may never expire.
            let oldest_kept = Timestamp::new(now.get().saturating_sub(age_ms.max(0)));
            if files.first().is_some_and(|file| file.first_append_time < oldest_kept) {
                let found = self.log().archive().offset_at_time(&manifest, log_start, oldest_kept);
                let found = found.map_err(|error| self.archive_error(log_start, error))?;
                point = point.max(found.unwrap_or(manifest.end()));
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
        ArchiveStatus {
            files: manifest.files_from(log_start).len(),
            missing_files: group.missing_files().len(),
            size_bytes: manifest.size_bytes(),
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
