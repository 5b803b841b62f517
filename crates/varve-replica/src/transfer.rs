//! Copies the records of a partition, on its leader: between the disks and object stores, into a backup, and into a new
//! partition.
//!
//! All of these handle one archive file at a time, in memory. The file is built from the tail, or loaded and compared
//! with its name. It is then stored in its new place, and only after that does a manifest name it.

use crate::raft::ManifestTurn;
use crate::{ArchiveWorkError, Mark, MarkedLog, Partition, ReadError};
use bytes::Bytes;
use std::ops::Range;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_archive::{
    ArchivedLog, FILE_BYTES_MAX, FILES_MAX, FileEntry, FileName, FileWriter, Manifest, ManifestChange, Place,
};
use varve_env::store::{ObjectStore, StoreError, StoreErrorKind};
use varve_storage::{ArchiveError, BoundedRead, StoredBatch, Transactions, gap_marker};
use varve_types::{Limits, Offset, Timestamp};

/// Bytes that are read from the disk, or written to it, in one step.
const STEP_BYTES: usize = 1024 * 1024;
/// Bytes that one request reads from a store.
const DOWNLOAD_BYTES: u64 = 8 * 1024 * 1024;
/// The largest file that is loaded. Compaction can make a file larger than [`FILE_BYTES_MAX`].
const LOADED_BYTES_MAX: u64 = 4 * FILE_BYTES_MAX;
/// The time between two uploads of less than a full file grows by this much with each file that the partition has in the
/// store, where files are never merged. A partition with few records then needs 16 years to reach [`FILES_MAX`].
const SMALL_FILE_DELAY_MS: u64 = 10_000;

/// Where the files of a partition belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacePolicy {
    /// All files belong on the disks, where compaction needs them.
    Local,
    /// The files of a backup are copied to the disks. Those in the cluster's store stay there.
    Keep,
    /// Records that exceed either limit belong in the cluster's store, and the other files of a backup on the disks.
    Remote {
        /// `local.retention.ms`.
        local_ms: Option<u64>,
        /// `local.retention.bytes`.
        local_bytes: Option<u64>,
        /// `segment.ms`. Less than ten seconds shortens the time between moves of small files.
        segment_ms: u64,
    },
}

/// An archive file in memory.
struct LoadedFile {
    entry: FileEntry,
    bytes: Bytes,
}

/// The next step towards a [`PlacePolicy`].
enum Move {
    ToDisks(FileEntry),
    ToStore(FileEntry),
    /// A new file of at most this size, from the start of these offsets.
    TailToStore(Range<Offset>, u64),
    /// A new file from the start of these offsets, which leaves out their aborted transactions.
    TailToDisks(Range<Offset>),
}

impl Partition {
    /// If this replica leads, moves one file to the place where `policy` wants it, or builds one from the tail there.
    /// Returns its size in bytes. Returns `None` if nothing is due, and while the replicas change. May be cancelled.
    ///
    /// # Errors
    /// If the file is not moved. Nothing is lost then.
    pub async fn move_file(&self, policy: &PlacePolicy) -> Result<Option<u64>, ArchiveWorkError> {
        let moving = async |turn: ManifestTurn| {
            let Some(next) = self.next_move(*policy).await? else { return Ok(None) };
            let in_store = Place::Remote { upload: self.env().entropy.next_u64() };
            let load = |file: FileEntry| async move {
                self.load_file(file).await.inspect_err(|_| *self.failed_move_end() = Some(file.end))
            };
            let (file, place) = match next {
                Move::ToDisks(file) if !self.log().has_room_for_copy(file.size_bytes) => {
                    return Err(ArchiveError::DiskFull.into());
                }
                Move::ToDisks(file) => (load(file).await?, Place::Local),
                Move::ToStore(file) => (load(file).await?, in_store),
                Move::TailToDisks(offsets) => {
                    self.check_file_count()?;
                    (self.build_file(offsets, FILE_BYTES_MAX, None).await?, Place::Local)
                }
                Move::TailToStore(offsets, bytes_max) => {
                    self.check_file_count()?;
                    (self.build_file(offsets, bytes_max, None).await?, in_store)
                }
            };
            let size_bytes = file.entry.size_bytes;
            self.add_to_manifest(&turn, file, place).await?;
            if place == in_store {
                *self.last_upload() = Some(Instant::now());
            }
            Ok(Some(size_bytes))
        };
        self.group().in_background(moving).await
    }

    /// The archive according to the newest committed manifest.
    ///
    /// # Errors
    /// If this replica does not lead.
    pub async fn archived_log(&self) -> Result<ArchivedLog, ArchiveWorkError> {
        self.group().confirm_leadership().await?;
        Ok(self.applied_log())
    }

    /// Copies a file of [`MarkedLog::log`] to a backup, and reads it back. Returns its entry there.
    ///
    /// # Errors
    /// [`ArchiveWorkError::Interrupted`] if the records have to be [found again](Partition::marked_log); if the file cannot
    /// be read; if the store fails.
    pub async fn back_up_file(
        &self,
        mark: &Mark,
        file: &FileEntry,
        store: &dyn ObjectStore,
    ) -> Result<FileEntry, ArchiveWorkError> {
        let kept = self.group().archive_work.leases.kept_manifest(mark.owner);
        let listed = kept.and_then(|kept| listed_in(&kept, file)).ok_or(ArchiveWorkError::Interrupted)?;
        let uploaded = self.back_up(store, self.load_file(listed)).await;
        if uploaded.is_err() {
            self.check_lease(mark)?;
        }
        uploaded.map(|_| FileEntry { place: Place::Backup, ..*file })
    }

    /// Builds one file from the first marked records of these offsets, writes it to a backup, and reads it back. Returns its
    /// entry there.
    ///
    /// # Errors
    /// As [`Partition::back_up_file`].
    pub async fn back_up_records(
        &self,
        mark: &Mark,
        offsets: Range<Offset>,
        store: &dyn ObjectStore,
    ) -> Result<FileEntry, ArchiveWorkError> {
        self.back_up(store, self.build_marked_file(mark, offsets)).await
    }

    /// One step of preparing a branch with the marked records up to the append time `until`. Moves one file from the tail to
    /// the archive and returns `None`, or returns the records once the archive has all that the branch can share. Waits for a
    /// running pass of compaction or move.
    ///
    /// # Errors
    /// As [`Partition::marked_log`]; if the replicas are changing, or a file cannot be read or written.
    pub async fn archive_step(
        &self,
        mark: &Mark,
        until: Option<Timestamp>,
    ) -> Result<Option<MarkedLog>, ArchiveWorkError> {
        self.renew_lease(mark).await?;
        let mut end = mark.end;
        if let Some(later) = until.map(|until| Timestamp::new(until.get().saturating_add(1))) {
            let first_later = self.run_blocking(move |partition| partition.offset_at_time(later)).await?;
            end = first_later.map_or(end, |offset| offset.min(end));
        }
        let unarchived = || self.applied_log().end()..end.min(mark.stable_end);
        if !unarchived().is_empty() {
            let archive = async |turn: ManifestTurn| {
                let offsets = unarchived();
                if !offsets.is_empty() {
                    self.check_file_count()?;
                    let file = self.build_file(offsets, FILE_BYTES_MAX, None).await?;
                    self.add_to_manifest(&turn, file, Place::Local).await?;
                }
                Ok(None)
            };
            return self.in_foreground(archive).await;
        }
        let mut marked = self.marked_log(mark).await?;
        marked.end = end;
        if end <= marked.log.end() {
            let kept = self.group().archive_work.leases.kept_manifest(mark.owner);
            marked.log = self.cut_at(marked.log, until, &kept.unwrap_or_default()).await?;
            marked.end = marked.log.end();
        }
        Ok(Some(marked))
    }

    /// Builds one file from the first marked records of these offsets, for a branch to import. The file does not enter the
    /// manifest, and stays on this replica's disk as long as the files of the [`MarkedLog`].
    ///
    /// # Errors
    /// As [`Partition::archive_step`]; [`ArchiveWorkError::Interrupted`] if the records have to be found again.
    pub async fn build_for_branch(
        &self,
        mark: &Mark,
        offsets: Range<Offset>,
    ) -> Result<FileEntry, ArchiveWorkError> {
        let build = async |turn: ManifestTurn| {
            let file = self.build_marked_file(mark, offsets).await?;
            let entry = self.store_file(file, Place::Local).await?;
            // From now on the file counts as replaced.
            self.group().change_manifest(&turn, ManifestChange::empty(entry.version)).await?;
            Ok(entry)
        };
        self.in_foreground(build).await
    }

    /// Lets an empty partition begin with the records of `log` up to the append time `until`, and returns the offset of
    /// its next record. A repeated call changes nothing. Local files must be on a majority of the nodes with replicas,
    /// in other partitions; `until` requires that no file is local.
    ///
    /// # Errors
    /// If this replica does not lead, the partition has records of its own, or files cannot be found.
    pub async fn import(
        &self,
        log: &ArchivedLog,
        until: Option<Timestamp>,
    ) -> Result<Offset, ArchiveWorkError> {
        let group = self.group();
        let _builder = group.archive_work.wait_for_changes().await;
        let term = group.confirm_leadership().await?;
        if self.progress().high_watermark == Offset::default() {
            // This saves a download. A backup always ends with a batch.
            let until = until.filter(|time| log.last_append_time() > Some(*time));
            let log = self.cut_at(log.clone(), until, &self.manifest()).await?;
            if log.end() == Offset::default() {
                return Ok(log.end());
            }
            group.commit_import(term, &log).await?;
        }
        // Without an archive, the partition had records before the entry, which then has no effect.
        let manifest = self.manifest();
        if manifest.version() == 0 { Err(ArchiveWorkError::NotEmpty) } else { Ok(manifest.end()) }
    }

    fn applied_log(&self) -> ArchivedLog {
        let (manifest, log_start) = self.group().applied_archive();
        let end = manifest.end().max(log_start);
        let log = ArchivedLog::new(log_start, end, manifest.clean_end(), manifest.files().to_vec());
        log.expect("the files of a manifest are ordered, and within its end")
    }

    /// Runs work that builds a file and changes the manifest, after the work that is running.
    async fn in_foreground<T, Work: Future<Output = Result<T, ArchiveWorkError>>>(
        &self,
        work: impl FnOnce(ManifestTurn) -> Work,
    ) -> Result<T, ArchiveWorkError> {
        let group = self.group();
        let _builder = group.archive_work.wait_for_changes().await;
        // No holder of a permit waits for `_builder`.
        let _permit = group.peers().archive_budget().uploads.acquire().await;
        work(group.begin_manifest_changes().await?.ok_or(ArchiveWorkError::Interrupted)?).await
    }

    fn check_file_count(&self) -> Result<(), ArchiveWorkError> {
        if self.manifest().files().len() < FILES_MAX { Ok(()) } else { Err(ArchiveWorkError::TooManyFiles) }
    }

    /// Uploads a file to a backup. `file` is only polled once it is its turn.
    async fn back_up(
        &self,
        store: &dyn ObjectStore,
        file: impl Future<Output = Result<LoadedFile, ArchiveWorkError>>,
    ) -> Result<FileEntry, ArchiveWorkError> {
        let _turn = self.group().peers().archive_budget().uploads.acquire().await;
        let LoadedFile { entry, bytes } = file.await?;
        let entry = FileEntry { place: Place::Backup, ..entry };
        let key = entry.object_key();
        // An earlier backup may have the same file, and a write that fails could destroy it.
        if !store.contains(&key, &bytes).await? {
            store.put_verified(&key, bytes).await?;
        }
        Ok(entry)
    }

    fn last_upload(&self) -> MutexGuard<'_, Option<Instant>> {
        self.group().archive_work.last_upload.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failed_move_end(&self) -> MutexGuard<'_, Option<Offset>> {
        self.group().archive_work.failed_move_end.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Continues after a file that could not be read, so that it does not block the others, and then begins again.
    async fn next_move(&self, policy: PlacePolicy) -> Result<Option<Move>, ArchiveWorkError> {
        let failed_end = *self.failed_move_end();
        if let Some(from) = failed_end
            && let Some(next) = self.next_move_from(from, policy).await?
        {
            return Ok(Some(next));
        }
        *self.failed_move_end() = None;
        self.next_move_from(Offset::default(), policy).await
    }

    async fn next_move_from(
        &self,
        from: Offset,
        policy: PlacePolicy,
    ) -> Result<Option<Move>, ArchiveWorkError> {
        let (manifest, log_start) = self.group().applied_archive();
        let (transactions, stable_end) = self.group().applied_transactions();
        let tail = manifest.end().max(log_start)..stable_end;
        let limits = self.log().transaction_limits();
        if let Some(target) = transactions.archive_target(limits).filter(|target| *target <= stable_end) {
            return Ok(Some(Move::TailToDisks(tail.start..target)));
        }
        let files = manifest.files_from(log_start);
        let to_disks = files.iter().filter(|file| file.end > from).find(|file| match file.place {
            Place::Local => false,
            Place::Remote { .. } => policy == PlacePolicy::Local,
            Place::Backup => true,
        });
        let to_disks = to_disks.copied().map(Move::ToDisks);
        let PlacePolicy::Remote { local_ms, local_bytes, segment_ms } = policy else { return Ok(to_disks) };

        let expired = local_ms.map(|age_ms| {
            let now = self.group().peers().retention_time(Duration::from_millis(age_ms));
            Timestamp::new(now.get().saturating_sub_unsigned(age_ms))
        });
        let kept = files.iter().filter(|file| !matches!(file.place, Place::Remote { .. }));
        let kept_bytes_of_files = kept.clone().fold(0, |sum, file| file.size_bytes.saturating_add(sum));
        let kept_bytes = kept_bytes_of_files.saturating_add(self.tail_bytes(tail.clone()));
        let excess_bytes = local_bytes.map_or(0, |limit| kept_bytes.saturating_sub(limit));
        let mut due = tail.start..tail.start;
        if let Some(expired) = expired.filter(|_| !tail.is_empty()) {
            due.end = self.tail_end_at(expired).await?;
        }
        let is_expired = |file: &FileEntry| Some(file.last_append_time) <= expired;
        let expired_files = kept.clone().filter(|file| is_expired(file));
        let expired_bytes =
            expired_files.fold(self.tail_bytes(due.clone()), |sum, file| file.size_bytes.saturating_add(sum));

        let stored_files = files.len() - kept.clone().count();
        let delay = Duration::from_millis(segment_ms.min(SMALL_FILE_DELAY_MS) * stored_files as u64);
        let may_upload = excess_bytes.max(expired_bytes) >= FILE_BYTES_MAX
            || self.last_upload().is_none_or(|last_upload| last_upload.elapsed() >= delay);
        if kept_bytes_of_files > 0 {
            let Some(oldest) = kept.clone().find(|file| file.end > from) else { return Ok(None) };
            let is_due = is_expired(oldest) || oldest.size_bytes <= excess_bytes;
            // Small files are merged while they wait. A large one gains nothing from that.
            let is_large = oldest.size_bytes >= FILE_BYTES_MAX / 2;
            return Ok(if is_due && (may_upload || is_large) {
                Some(Move::ToStore(*oldest))
            } else {
                to_disks
            });
        }
        let (due, bytes_max) = match excess_bytes > expired_bytes {
            true => (tail, excess_bytes.min(FILE_BYTES_MAX)),
            false => (due, FILE_BYTES_MAX),
        };
        Ok((!due.is_empty() && may_upload).then_some(Move::TailToStore(due, bytes_max)))
    }

    /// The end of the stable records in the tail whose append time is at most `time`.
    async fn tail_end_at(&self, time: Timestamp) -> Result<Offset, ArchiveWorkError> {
        let stable_end = self.progress().last_stable_offset;
        let log = self.log().clone();
        let later = Timestamp::new(time.get().saturating_add(1));
        let found = self.group().blocking().run(move || log.offset_at_time(later)).await?;
        Ok(found.map_or(stable_end, |found| found.min(stable_end)))
    }

    /// The records of `log` whose append time is at most `until`. The result ends with a batch, not in a gap: a read
    /// below the high watermark must find one. `manifest` lists the local files.
    async fn cut_at(
        &self,
        log: ArchivedLog,
        until: Option<Timestamp>,
        manifest: &Manifest,
    ) -> Result<ArchivedLog, ArchiveWorkError> {
        let Some(time) = until else { return Ok(log) };
        for file in log.files().iter().rev().filter(|file| file.first_append_time <= time) {
            let file = listed_in(manifest, file).unwrap_or(*file);
            let search =
                move |partition: &Partition| partition.with_file(&file, |reader| reader.end_at(time));
            if let Some(end) = self.run_blocking(search).await? {
                return Ok(log.cut(end.max(log.log_start()), time));
            }
        }
        Ok(log.cut(log.log_start(), time))
    }

    async fn build_marked_file(
        &self,
        mark: &Mark,
        offsets: Range<Offset>,
    ) -> Result<LoadedFile, ArchiveWorkError> {
        let start = offsets.start;
        self.check_marked_from(mark, start)?;
        let file = self.build_file(offsets, FILE_BYTES_MAX, Some(mark)).await;
        self.check_marked_from(mark, start)?;
        file
    }

    /// Builds a file from the first of these offsets: with the records of a mark, or else with the stable ones. It has at most
    /// `bytes_max`, or one batch.
    async fn build_file(
        &self,
        offsets: Range<Offset>,
        bytes_max: u64,
        mark: Option<&Mark>,
    ) -> Result<LoadedFile, ArchiveWorkError> {
        let group = self.group();
        let (transactions, stable_end) = group.applied_transactions();
        let end = offsets.end.min(mark.map_or(stable_end, |mark| mark.end));
        let expected_bytes = self.tail_bytes(offsets.start..end).min(bytes_max);
        let mut builder = FileBuilder {
            writer: FileWriter::new(group.id(), 0, offsets.start),
            bytes: Vec::with_capacity(expected_bytes as usize + STEP_BYTES),
            rest: offsets.start..end,
            bytes_max,
            transactions,
            mark: mark.cloned(),
            hidden_last: None,
        };
        while !builder.rest.is_empty() {
            let began = Instant::now();
            let batches = self.read_step(builder.rest.clone()).await?;
            let bytes_read = batches.iter().map(|stored| stored.batch.size_bytes() as u64).sum();
            builder = group.blocking().run(move || builder.push(batches).map(|()| builder)).await?;
            group.peers().archive_budget().spend(bytes_read, began).await;
        }
        group.blocking().run(move || builder.finish()).await
    }

    /// Reads the first batches of these offsets, from the archive or the tail. After a gap, the first one can be beyond them.
    async fn read_step(&self, offsets: Range<Offset>) -> Result<Vec<StoredBatch>, ArchiveWorkError> {
        let Range { start, end } = offsets;
        let mut max_bytes = STEP_BYTES;
        loop {
            match self.run_blocking(move |partition| partition.read_sequential(start, end, max_bytes)).await {
                Ok(BoundedRead::TooLarge { bytes, .. }) => max_bytes = bytes,
                Ok(BoundedRead::Batches(batches)) if !batches.is_empty() => return Ok(batches),
                Ok(_) | Err(ReadError::Trimmed { .. }) => return Err(ArchiveWorkError::Interrupted),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads a whole file from its place, and compares it with its name.
    async fn load_file(&self, entry: FileEntry) -> Result<LoadedFile, ArchiveWorkError> {
        let group = self.group();
        let key = entry.object_key();
        let damaged = || {
            let message = format!("the object {key} does not match its checksum: see docs/object-storage.md");
            StoreError { kind: StoreErrorKind::Corrupt, message }
        };
        if entry.size_bytes > LOADED_BYTES_MAX {
            return Err(damaged().into());
        }
        let mut bytes = Vec::with_capacity(entry.size_bytes as usize);
        while (bytes.len() as u64) < entry.size_bytes {
            let began = Instant::now();
            let position = bytes.len() as u64;
            let piece = if entry.is_local() {
                let archive = self.log().archive();
                let read = group.blocking().run(move || archive.read_bytes(&entry, position, STEP_BYTES));
                read.await.inspect_err(|_| group.request_archive_sync())?
            } else {
                let end = entry.size_bytes.min(position + DOWNLOAD_BYTES);
                self.store_of(entry.place)?.get(&key, position..end).await?
            };
            if piece.is_empty() {
                break;
            }
            bytes.extend_from_slice(&piece);
            group.peers().archive_budget().spend(piece.len() as u64, began).await;
        }
        let (name, bytes) = group.blocking().run(move || (FileName::of(&bytes), bytes)).await;
        if name == entry.name {
            Ok(LoadedFile { entry, bytes: bytes.into() })
        } else if entry.is_local() {
            self.log().archive().mark_damaged(&entry, "the file does not match its checksum");
            group.request_archive_sync();
            Err(ArchiveError::Missing { start: entry.start, end: entry.end }.into())
        } else {
            Err(damaged().into())
        }
    }

    /// Stores a file in `place`, and commits it to the manifest instead of what that has for its offsets.
    async fn add_to_manifest(
        &self,
        turn: &ManifestTurn,
        file: LoadedFile,
        place: Place,
    ) -> Result<(), ArchiveWorkError> {
        let entry = self.store_file(file, place).await?;
        let FileEntry { start, end, version, .. } = entry;
        let change = ManifestChange { start, end, file: Some(entry), ..ManifestChange::empty(version) };
        self.group().change_manifest(turn, change).await
    }

    /// Stores a file in `place`, for the current version of the manifest.
    async fn store_file(&self, file: LoadedFile, place: Place) -> Result<FileEntry, ArchiveWorkError> {
        let entry = FileEntry { place, version: self.manifest().version(), ..file.entry };
        let bytes = file.bytes;
        if entry.is_local() {
            let archive = self.log().archive();
            let write = move || {
                let mut new_file = archive.new_file()?;
                bytes.chunks(STEP_BYTES).try_for_each(|chunk| new_file.write(chunk))?;
                new_file.finish(&entry)
            };
            self.group().blocking().run(write).await?;
        } else {
            self.store_of(place)?.put_verified(&entry.object_key(), bytes).await?;
        }
        Ok(entry)
    }
}

/// The entry of a file in a manifest. That of an [`ArchivedLog`] lacks the version, which is part of the name on the disk.
fn listed_in(manifest: &Manifest, file: &FileEntry) -> Option<FileEntry> {
    manifest.files_from(file.start).first().copied().filter(|listed| listed.name == file.name)
}

/// Copies committed batches into a file in memory.
struct FileBuilder {
    writer: FileWriter,
    bytes: Vec<u8>,
    /// The offsets that are still to copy. Empty once the file is full.
    rest: Range<Offset>,
    bytes_max: u64,
    transactions: Transactions,
    /// Its open transactions are left out, however they have ended since.
    mark: Option<Mark>,
    /// The last batch, if it was left out. A marker then ends the file.
    hidden_last: Option<StoredBatch>,
}

impl FileBuilder {
    /// Copies the next batches. Blocks.
    fn push(&mut self, batches: Vec<StoredBatch>) -> Result<(), ArchiveWorkError> {
        let Some(last) = self.rest.end.prev() else { return Ok(()) };
        for stored in batches {
            let batch = &stored.batch;
            if batch.base_offset() > last
                || self.transactions.is_hidden(batch)
                || self.mark.as_ref().is_some_and(|mark| mark.is_open(batch))
            {
                self.rest.start = batch.last_offset().min(last).next();
                self.hidden_last = Some(stored);
                continue;
            }
            if self.writer.record_count() > 0 && self.writer.size_bytes_with(&stored.batch) > self.bytes_max {
                self.rest.end = self.rest.start;
                break;
            }
            let start = std::mem::replace(&mut self.rest.start, stored.batch.last_offset().next());
            let kept = if stored.batch.base_offset() < start {
                // The log starts inside this batch. Nothing would erase its trimmed records from the new file.
                stored.batch.retain_or_split(&Limits::default(), |record| record.offset >= start)?
            } else {
                vec![stored.batch.clone()]
            };
            self.hidden_last = kept.is_empty().then(|| stored.clone());
            for batch in kept {
                self.writer.push(&StoredBatch { batch, ..stored }, None, &mut self.bytes)?;
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<LoadedFile, ArchiveWorkError> {
        if let (Some(hidden), Some(last)) = (self.hidden_last, self.rest.start.prev()) {
            self.writer.push(&gap_marker(last, hidden), None, &mut self.bytes)?;
        }
        let entry =
            self.writer.finish(self.rest.start, &mut self.bytes).ok_or(ArchiveWorkError::Interrupted)?;
        Ok(LoadedFile { entry, bytes: self.bytes.into() })
    }
}
