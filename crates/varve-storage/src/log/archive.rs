//! [`Archive`]: the archive files that a replica has.
//!
//! The manifest says which files a partition consists of, and is passed in by the log's owner. This module only knows
//! which files are on the disk. A file gets its name after it was synced and checked, so it is complete if it exists.

use super::LogInner;
use crate::archive_file::{
    ARCHIVE_DIR, ArchiveListing, ArchiveName, WRONG_HASH, WRONG_SIZE, as_damage, open_reader,
};
use crate::atomic_file::{TEMPORARY_SUFFIX, create_or_replace, sync_parent};
use crate::shared::Shared;
use crate::space::Headroom;
use crate::{ArchiveError, Damage, FileError};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use varve_archive::{FileEntry, FileHasher, FileReader, FormatError, Manifest};
use varve_env::disk::{DiskFile, OpenMode};
use varve_types::{Offset, PartitionId};

/// A new file is synced after this many bytes. On many file systems, a sync of the log waits for the unsynced data of
/// other files.
const SYNC_INTERVAL_BYTES: u64 = 2 * 1024 * 1024;

/// Bytes that are copied in one step.
const COPY_BYTES: usize = 1024 * 1024;

/// An archive file on the disk.
#[derive(Clone, Copy, Debug)]
struct LocalFile {
    size_bytes: u64,
    /// Unique in the storage. It distinguishes a damaged file from the copy that replaces it under the same name.
    serial: u64,
    is_damaged: bool,
}

/// The directory of a log's archive, as it is known in memory.
pub(crate) struct ArchiveDir {
    path: PathBuf,
    /// Whether the directory exists durably.
    exists: AtomicBool,
    /// The size of all `files`.
    size_bytes: AtomicU64,
    /// Never locked during I/O.
    files: Mutex<BTreeMap<ArchiveName, LocalFile>>,
    /// Locked while the directory or a file in it is changed.
    changing: Mutex<()>,
    /// Set while `changing` is locked. The path may belong to another log afterwards.
    is_closed: AtomicBool,
}

impl ArchiveDir {
    /// Finds the archive files of the partition in `partition_dir`, and removes unfinished ones.
    pub(crate) fn open(shared: &Shared, partition_dir: &Path) -> Result<Self, FileError> {
        let dir = Self {
            path: partition_dir.join(ARCHIVE_DIR),
            exists: AtomicBool::new(false),
            size_bytes: AtomicU64::new(0),
            files: Mutex::default(),
            changing: Mutex::default(),
            is_closed: AtomicBool::new(false),
        };
        let disk = &*shared.disk;
        let Some(listing) = ArchiveListing::read(disk, &dir.path)? else { return Ok(dir) };
        for path in &listing.temporaries {
            disk.remove_file(path).map_err(|e| FileError::new("remove", path, e))?;
        }
        for path in &listing.unknown {
            tracing::warn!(path = %path.display(), "ignoring an unknown file");
        }
        // The last process may have been killed before it made the names durable.
        disk.sync_dir(&dir.path).map_err(|e| FileError::new("sync", &dir.path, e))?;
        dir.make_durable(shared)?;
        for (name, size_bytes) in listing.files {
            dir.add(shared, name, size_bytes);
        }
        Ok(dir)
    }

    pub(super) fn exists(&self) -> bool {
        self.exists.load(Ordering::Acquire)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Waits for the change that is in progress, and rejects all later reads and changes.
    pub(super) fn close(&self, shared: &Shared, partition: PartitionId) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_closed.store(true, Ordering::SeqCst);
        if self.exists() {
            shared.archive_readers.retain(|key| key.0 != partition);
        }
    }

    /// Makes the name of the directory durable.
    fn make_durable(&self, shared: &Shared) -> Result<(), FileError> {
        sync_parent(&*shared.disk, &self.path)?;
        shared.has_archives.store(true, Ordering::Relaxed);
        self.exists.store(true, Ordering::Release);
        Ok(())
    }

    /// Adds a durable file. Returns the one that had this name before.
    fn add(&self, shared: &Shared, name: ArchiveName, size_bytes: u64) -> Option<LocalFile> {
        let file = LocalFile { size_bytes, serial: shared.next_serial(), is_damaged: false };
        let replaced = self.files().insert(name, file);
        self.size_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        self.size_bytes.fetch_sub(replaced.map_or(0, |file| file.size_bytes), Ordering::Relaxed);
        replaced
    }

    fn remove(&self, name: &ArchiveName) -> Option<LocalFile> {
        let removed = self.files().remove(name)?;
        self.size_bytes.fetch_sub(removed.size_bytes, Ordering::Relaxed);
        Some(removed)
    }

    /// The file with the name of this entry, whether it is damaged or not.
    fn find(&self, file: &FileEntry) -> Result<LocalFile, ArchiveError> {
        self.check_open()?;
        let found = self.files().get(&ArchiveName::of(file)).copied();
        found.ok_or(ArchiveError::Missing { start: file.start, end: file.end })
    }

    /// The path of a file with the same bytes as `file` that is not known to be damaged.
    fn path_of_content(&self, file: &FileEntry) -> Option<PathBuf> {
        let files = self.files();
        let (name, _) = files.iter().find(|(name, local)| {
            name.hash == file.name && local.size_bytes == file.size_bytes && !local.is_damaged
        })?;
        Some(name.path(&self.path))
    }

    fn check_open(&self) -> Result<(), ArchiveError> {
        if self.is_closed.load(Ordering::SeqCst) { Err(ArchiveError::Closed) } else { Ok(()) }
    }

    /// Prevents other changes, and the closing of the log, until the result is dropped.
    fn begin_change(&self) -> Result<MutexGuard<'_, ()>, ArchiveError> {
        let changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.check_open()?;
        Ok(changing)
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<ArchiveName, LocalFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The archive files that a replica has. Cheap to clone.
///
/// A failure here never stops the log, and damage of an archive file is not damage of the log: the owner fetches the
/// file again from another replica.
#[derive(Clone, Debug)]
pub struct Archive(pub(super) Arc<LogInner>);

impl Archive {
    /// Whether the directory of the archive exists. It is only removed with the partition, not by a reset: it records
    /// that the first segment need not be the start of the partition.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.dir().exists()
    }

    /// Durably creates the directory of the archive, unless it exists. Blocks.
    ///
    /// # Errors
    /// If the log was closed, or a file operation fails.
    pub fn create(&self) -> Result<(), ArchiveError> {
        let dir = self.dir();
        if dir.exists() {
            return dir.check_open();
        }
        let _changing = dir.begin_change()?;
        let shared = &self.0.shared;
        shared.disk.create_dir_all(&dir.path).map_err(|e| FileError::new("create", &dir.path, e))?;
        Ok(dir.make_durable(shared)?)
    }

    /// Size of all files in bytes, whether a manifest lists them or not.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.dir().size_bytes()
    }

    /// Whether the file is durable here, has the right size, and is not known to be damaged. The place of `file` does not
    /// matter.
    #[must_use]
    pub fn has(&self, file: &FileEntry) -> bool {
        let local = self.dir().files().get(&ArchiveName::of(file)).copied();
        local.is_some_and(|local| local.size_bytes == file.size_bytes && !local.is_damaged)
    }

    /// Whether there is a file that was built from this version of the manifest. Only later versions can list it.
    #[must_use]
    pub fn has_unlisted(&self, version: u64) -> bool {
        self.dir().files().keys().any(|name| name.version == version)
    }

    /// Calls `read` with the open file. If it finds damage, or the disk fails, the file is marked as damaged; its intact
    /// parts can still be read. Blocks.
    ///
    /// # Errors
    /// If this replica lacks the file, it is damaged or cannot be read, or the log was closed.
    pub fn with_file<T>(
        &self,
        file: &FileEntry,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, ArchiveError> {
        let local = self.dir().find(file)?;
        let result = self.reader(file, local).and_then(|reader| read(&reader));
        result.map_err(|error| self.read_error(file, local, error))
    }

    /// Reads `max_bytes` of a file from `position` on; less only at its end. The bytes are not checked. Blocks.
    ///
    /// # Errors
    /// As for [`Archive::with_file`].
    pub fn read_bytes(
        &self,
        file: &FileEntry,
        position: u64,
        max_bytes: usize,
    ) -> Result<Bytes, ArchiveError> {
        let local = self.dir().find(file)?;
        let rest_bytes = usize::try_from(file.size_bytes.saturating_sub(position)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; rest_bytes.min(max_bytes)];
        let source = self.0.shared.disk.open(&self.path(file), OpenMode::Read);
        let result = source.and_then(|source| source.read_exact_at(&mut bytes, position));
        result.map_err(|error| self.read_error(file, local, FormatError::Io(error)))?;
        Ok(bytes.into())
    }

    /// Marks a file as damaged, until it is replaced or the log is opened again. Does not block.
    pub fn mark_damaged(&self, file: &FileEntry, reason: &'static str) {
        if let Ok(local) = self.dir().find(file) {
            self.report_damage(file, local, 0, reason);
        }
    }

    /// Begins a new file, and creates the directory of the archive if necessary. Blocks.
    ///
    /// # Errors
    /// If the disk is full, the log was closed, or a file operation fails.
    pub fn new_file(&self) -> Result<NewFile, ArchiveError> {
        self.create()?;
        let _changing = self.dir().begin_change()?;
        let shared = &self.0.shared;
        let path = self.dir().path.join(format!("{}{TEMPORARY_SUFFIX}", shared.next_serial()));
        let file = create_or_replace(&*shared.disk, &path).map_err(|e| FileError::new("create", &path, e))?;
        Ok(NewFile {
            archive: self.clone(),
            path,
            file,
            hasher: FileHasher::default(),
            size_bytes: 0,
            synced_bytes: 0,
            failure: None,
            is_renamed: false,
        })
    }

    /// Durably adds `file` as a hard link to a file with the same SHA-256 in any open log of this node, unless this replica
    /// has it already. Copies that file if the file system refuses the link. Blocks.
    ///
    /// Returns false if the file must be fetched instead: no log has it intact, or the file of this replica is damaged.
    ///
    /// # Errors
    /// If the log was closed, a directory cannot be created or synced, or a copy fails.
    pub fn link(&self, file: &FileEntry) -> Result<bool, ArchiveError> {
        let dir = self.dir();
        let shared = &self.0.shared;
        self.create()?;
        let logs = shared.logs.all();
        let changing = dir.begin_change()?;
        if dir.find(file).is_ok() {
            return Ok(self.has(file));
        }
        let path = self.path(file);
        // The other log is not locked. If it deletes its file first, the link fails.
        let sources = || logs.iter().filter_map(|log| log.archive.path_of_content(file));
        if !sources().any(|source| shared.disk.hard_link(&source, &path).is_ok()) {
            drop(changing);
            let source = sources().find_map(|source| shared.disk.open(&source, OpenMode::Read).ok());
            return source.map_or(Ok(false), |source| self.copy(&*source, file));
        }
        sync_parent(&*shared.disk, &path)?;
        dir.add(shared, ArchiveName::of(file), file.size_bytes);
        Ok(true)
    }

    /// Adds `file` with the bytes of `source`. Returns false if that cannot be read.
    fn copy(&self, source: &dyn DiskFile, file: &FileEntry) -> Result<bool, ArchiveError> {
        let mut new_file = self.new_file()?;
        let mut buffer = vec![0; COPY_BYTES];
        for position in (0..file.size_bytes).step_by(COPY_BYTES) {
            let piece = &mut buffer[..(file.size_bytes - position).min(COPY_BYTES as u64) as usize];
            if source.read_exact_at(piece, position).is_err() {
                return Ok(false);
            }
            new_file.write(piece)?;
        }
        new_file.finish(file).map(|()| true)
    }

    /// Whether [`Archive::remove_replaced`] would delete a file.
    #[must_use]
    pub fn has_replaced(&self, manifest: &Manifest, log_start: Offset) -> bool {
        !self.replaced(manifest, log_start).is_empty()
    }

    /// Deletes the files that neither this committed manifest lists nor a later one can. A file is kept until this
    /// replica has all local files that take its place from `log_start` on. A file that the manifest lists in a store is
    /// deleted too. Reads that are in progress continue. Blocks.
    ///
    /// # Errors
    /// If the log was closed, or a file cannot be deleted. The call can be repeated.
    pub fn remove_replaced(&self, manifest: &Manifest, log_start: Offset) -> Result<(), ArchiveError> {
        let dir = self.dir();
        let shared = &self.0.shared;
        let _changing = dir.begin_change()?;
        // The directory is not synced: a file that returns after a power cut is deleted again.
        for name in self.replaced(manifest, log_start) {
            // First, so that no reader takes the missing file for damage.
            let Some(local) = dir.remove(&name) else { continue };
            shared.archive_readers.remove((self.0.id, local.serial));
            let path = name.path(&dir.path);
            if let Err(error) = shared.disk.remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                dir.add(shared, name, local.size_bytes);
                return Err(FileError::new("remove", &path, error).into());
            }
        }
        Ok(())
    }

    /// The files that [`Archive::remove_replaced`] deletes.
    fn replaced(&self, manifest: &Manifest, log_start: Offset) -> Vec<ArchiveName> {
        let is_obsolete =
            |name: &&ArchiveName| name.version < manifest.version() && !name.is_listed(manifest);
        let mut names: Vec<_> = self.dir().files().keys().filter(is_obsolete).copied().collect();
        names.retain(|name| {
            let from = name.start.max(log_start);
            let mut successors = manifest.files_from(from).iter().take_while(|file| file.start < name.end);
            from >= name.end || successors.all(|file| !file.is_local() || self.has(file))
        });
        names
    }

    /// The open file, from the cache if possible.
    fn reader(&self, file: &FileEntry, local: LocalFile) -> Result<Arc<FileReader>, FormatError> {
        let shared = &self.0.shared;
        let key = (self.0.id, local.serial);
        if let Some(reader) = shared.archive_readers.get(key) {
            return Ok(reader);
        }
        let reader = Arc::new(open_reader(&*shared.disk, &self.path(file), file)?);
        shared.archive_readers.insert(key, Arc::clone(&reader));
        // If the file was deleted meanwhile, a cached reader would keep its space in use.
        if !self.dir().find(file).is_ok_and(|current| current.serial == local.serial) {
            shared.archive_readers.remove(key);
        }
        Ok(reader)
    }

    /// Converts the error of a read of `local`, and reports the damage that has caused it, if any.
    fn read_error(&self, file: &FileEntry, local: LocalFile, error: FormatError) -> ArchiveError {
        // The file may have been deleted during the read, or the log closed.
        if let Err(error) = self.dir().find(file) {
            return error;
        }
        match as_damage(&self.path(file), error) {
            Ok((position, reason)) => {
                ArchiveError::Damaged(self.report_damage(file, local, position, reason))
            }
            Err(error) => ArchiveError::File(error),
        }
    }

    /// Marks `local` as damaged, unless it was replaced meanwhile. Logs the first damage of each file.
    fn report_damage(
        &self,
        file: &FileEntry,
        local: LocalFile,
        position: u64,
        reason: &'static str,
    ) -> Damage {
        let damage = Damage::without_entries(self.path(file), position, reason);
        if let Some(current) = self.dir().files().get_mut(&ArchiveName::of(file))
            && current.serial == local.serial
            && !current.is_damaged
        {
            current.is_damaged = true;
            tracing::error!(partition = %self.0.id, %damage, "an archive file is damaged");
        }
        damage
    }

    fn path(&self, file: &FileEntry) -> PathBuf {
        ArchiveName::of(file).path(&self.dir().path)
    }

    fn dir(&self) -> &ArchiveDir {
        &self.0.archive
    }
}

/// An archive file that is being written under a temporary name. Dropping it deletes the file, which blocks. If the log
/// was closed, the next opening deletes it instead.
pub struct NewFile {
    archive: Archive,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    hasher: FileHasher,
    size_bytes: u64,
    synced_bytes: u64,
    /// The error of a write or a sync. The content of the file is unknown after it, even if later syncs succeed.
    failure: Option<FileError>,
    is_renamed: bool,
}

impl NewFile {
    /// Appends bytes to the file. They may use half of the [reserve](crate::StorageConfig::reserve_bytes). Blocks.
    ///
    /// # Errors
    /// If the disk is full, the log was closed, or a file operation has failed, now or before.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.check_intact()?;
        let log = &self.archive.0;
        let _changing = log.archive.begin_change()?;
        let space = &log.shared.space;
        let len_bytes = bytes.len() as u64;
        if !space.fits(len_bytes, Headroom::Half) {
            return Err(ArchiveError::DiskFull);
        }
        space.add_accepted(len_bytes);
        let mut written = self.file.write_all_at(&mut [IoSlice::new(bytes)], self.size_bytes);
        space.add_written(len_bytes);
        self.hasher.update(bytes);
        self.size_bytes += len_bytes;
        if self.size_bytes - self.synced_bytes >= SYNC_INTERVAL_BYTES {
            written = written.and_then(|()| self.file.sync_data());
            self.synced_bytes = self.size_bytes;
        }
        self.failure = written.err().map(|error| FileError::new("write", &self.path, error));
        self.check_intact()
    }

    /// Durably makes the written bytes the archive file `file`. Replaces a damaged copy. Blocks.
    ///
    /// # Errors
    /// [`ArchiveError::Damaged`] if the bytes do not have the size and the SHA-256 of `file`. Otherwise as for
    /// [`NewFile::write`].
    pub fn finish(mut self, file: &FileEntry) -> Result<(), ArchiveError> {
        self.check_intact()?;
        let path = self.archive.path(file);
        if self.size_bytes != file.size_bytes {
            return Err(ArchiveError::Damaged(Damage::without_entries(path, 0, WRONG_SIZE)));
        }
        if std::mem::take(&mut self.hasher).finish() != file.name {
            return Err(ArchiveError::Damaged(Damage::without_entries(path, 0, WRONG_HASH)));
        }
        let log = &self.archive.0;
        let disk = &*log.shared.disk;
        let _changing = log.archive.begin_change()?;
        self.file.sync_data().map_err(|e| FileError::new("sync", &self.path, e))?;
        disk.rename(&self.path, &path).map_err(|e| FileError::new("rename into place", &path, e))?;
        self.is_renamed = true;
        sync_parent(disk, &path)?;
        if let Some(replaced) = log.archive.add(&log.shared, ArchiveName::of(file), file.size_bytes) {
            log.shared.archive_readers.remove((log.id, replaced.serial));
        }
        Ok(())
    }

    fn check_intact(&self) -> Result<(), ArchiveError> {
        self.failure.clone().map_or(Ok(()), |error| Err(error.into()))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        let log = &self.archive.0;
        if !self.is_renamed
            && let Ok(_changing) = log.archive.begin_change()
            && let Err(error) = log.shared.disk.remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an unfinished file before the next start");
        }
    }
}

impl fmt::Debug for NewFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewFile").field("path", &self.path).finish_non_exhaustive()
    }
}
