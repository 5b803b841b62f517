//! A pool of files of deleted segments, for reuse.
//!
//! Overwriting allocated blocks halves the cost of a sync, because only data has to reach the disk. Old frames in such
//! a file are never accepted: the checksums of the new segment have another salt.
//!
//! The files still contain deleted records. So a file stays in the pool only for [`OLD_DATA_TICKS`], and not across a
//! restart. A log that reuses it cuts off what it has not overwritten after the same time.

use crate::FileError;
use crate::atomic_file::{remove_file, sync_parent};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use varve_env::disk::Disk;

const SUFFIX: &str = ".free";

/// Two minutes, in calls of [`Storage::tick`](crate::Storage::tick). `docs/compaction.md` promises that the content of
/// a deleted segment is gone after five.
pub(crate) const OLD_DATA_TICKS: u64 = 480;

/// The pooled files, shared by all partitions of a data directory.
#[derive(Debug)]
pub(crate) struct Pool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By number, which is the order of their age.
    files: BTreeMap<u64, PooledFile>,
    bytes: u64,
    next_number: u64,
    ticks: u64,
}

#[derive(Clone, Copy, Debug)]
struct PooledFile {
    len_bytes: u64,
    /// The tick at which the file is removed.
    expires_at: u64,
}

impl Pool {
    /// Opens the pool in an existing directory, and removes the files of the last process.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: PathBuf, bytes_max: u64) -> io::Result<Self> {
        let pool = Self { disk, dir, bytes_max, state: Mutex::default() };
        for entry in pool.disk.list(&pool.dir)? {
            match entry.name.strip_suffix(SUFFIX).and_then(|n| n.parse().ok()) {
                Some(number) if !entry.is_dir => {
                    pool.remove(number);
                }
                _ => tracing::warn!(name = entry.name, "ignoring an unknown file in the pool"),
            }
        }
        Ok(pool)
    }

    /// Durably moves a deleted segment's file into the pool, or removes it if the pool is full or in another file
    /// system. The file is only reused after that, so a crash cannot leave one file under two names.
    pub(crate) fn put(&self, path: &Path, len_bytes: u64) -> Result<(), FileError> {
        let Some(number) = self.reserve_number(len_bytes) else {
            return remove_file(&*self.disk, path);
        };
        if self.disk.rename(path, &self.path(number)).is_err() {
            // The pool only saves time.
            return remove_file(&*self.disk, path);
        }
        sync_parent(&*self.disk, path)?;
        let mut state = self.lock();
        let expires_at = state.ticks + OLD_DATA_TICKS;
        state.files.insert(number, PooledFile { len_bytes, expires_at });
        state.bytes += len_bytes;
        Ok(())
    }

    /// Renames the largest file of at most `len_bytes_max` to `to`. Returns its length; `None` if there is no such
    /// file.
    pub(crate) fn take(&self, to: &Path, len_bytes_max: u64) -> Option<u64> {
        let (number, len_bytes) = {
            let mut state = self.lock();
            let lengths = state.files.iter().map(|(number, file)| (*number, file.len_bytes));
            let fits = lengths.filter(|(_, len)| *len <= len_bytes_max);
            let (number, len_bytes) = fits.max_by_key(|(_, len)| *len)?;
            state.files.remove(&number);
            state.bytes -= len_bytes;
            (number, len_bytes)
        };
        match self.disk.rename(&self.path(number), to) {
            Ok(()) => Some(len_bytes),
            Err(error) => {
                tracing::warn!(%error, number, "cannot take a file out of the pool");
                // It may be in another file system than the partitions. Nothing would reuse it.
                self.remove(number);
                None
            }
        }
    }

    /// Advances the age of the files. Does not block.
    pub(crate) fn tick(&self) {
        self.lock().ticks += 1;
    }

    /// Removes the files that were not reused within [`OLD_DATA_TICKS`].
    pub(crate) fn remove_expired(&self) {
        let now = self.lock().ticks;
        self.remove_oldest_while(|file| file.expires_at <= now);
    }

    /// Removes all files. Returns whether any file was removed.
    pub(crate) fn clear(&self) -> bool {
        self.remove_oldest_while(|_| true)
    }

    fn remove_oldest_while(&self, is_due: impl Fn(&PooledFile) -> bool) -> bool {
        let mut any = false;
        loop {
            let number = {
                let mut state = self.lock();
                let Some(oldest) = state.files.first_entry().filter(|oldest| is_due(oldest.get())) else {
                    return any;
                };
                let (number, file) = oldest.remove_entry();
                state.bytes -= file.len_bytes;
                number
            };
            any |= self.remove(number);
        }
    }

    /// Returns whether the file was removed. If not, or if a power cut restores it, the next start removes it.
    fn remove(&self, number: u64) -> bool {
        let removed = self.disk.remove_file(&self.path(number));
        removed
            .inspect_err(|error| tracing::warn!(%error, number, "cannot remove a file of the pool"))
            .is_ok()
    }

    /// Reserves the number of a new file. Returns `None` if the pool has no space for it.
    fn reserve_number(&self, len_bytes: u64) -> Option<u64> {
        let mut state = self.lock();
        if state.bytes + len_bytes > self.bytes_max {
            return None;
        }
        state.next_number += 1;
        Some(state.next_number - 1)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:016}{SUFFIX}"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_env::disk::{CrashMode, FaultyDisk, OpKind, OpenMode};

    fn file(disk: &FaultyDisk, name: &str, len: u64) -> PathBuf {
        let path = Path::new("d").join(name);
        disk.open(&path, OpenMode::CreateNew).unwrap().set_len(len).unwrap();
        path
    }

    fn pool(disk: &FaultyDisk) -> Pool {
        disk.create_dir_all(Path::new("d/pool")).unwrap();
        Pool::open(Arc::new(disk.clone()), "d/pool".into(), 100).unwrap()
    }

    #[test]
    fn pool_respects_its_limit_and_returns_the_largest_fitting_file() {
        let disk = FaultyDisk::new(1);
        let held = pool(&disk);
        for (name, len) in [("a", 40), ("b", 50), ("c", 20)] {
            held.put(&file(&disk, name, len), len).unwrap();
        }
        assert_eq!(disk.files().len(), 2);
        let to = Path::new("d/new");
        assert_eq!(held.take(to, 45), Some(40));
        assert_eq!(disk.contents(to).unwrap().len(), 40);
        assert_eq!(held.take(to, 45), None);
        assert!(held.clear());
        assert_eq!(disk.files(), [to]);
    }

    #[test]
    fn a_file_that_cannot_be_moved_into_the_pool_is_removed() {
        let disk = FaultyDisk::new(1);
        let held = pool(&disk);
        let path = file(&disk, "a", 40);
        disk.fail_nth(OpKind::Rename, 0, io::ErrorKind::CrossesDevices);
        held.put(&path, 40).unwrap();
        assert!(disk.files().is_empty());
    }

    #[test]
    fn a_file_that_cannot_be_moved_out_of_the_pool_is_removed() {
        let disk = FaultyDisk::new(1);
        let held = pool(&disk);
        held.put(&file(&disk, "a", 40), 40).unwrap();
        disk.fail_nth(OpKind::Rename, 0, io::ErrorKind::CrossesDevices);
        assert_eq!(held.take(Path::new("d/new"), 50), None);
        assert!(disk.files().is_empty());
    }

    #[test]
    fn a_file_whose_move_is_not_durable_is_never_reused() {
        let disk = FaultyDisk::new(1);
        let held = pool(&disk);
        let path = file(&disk, "a", 40);
        disk.sync_dir(Path::new("d")).unwrap();
        disk.fail_nth(OpKind::SyncDir, 0, io::ErrorKind::Other);
        assert!(held.put(&path, 40).is_err());
        assert_eq!(held.take(Path::new("d/new"), 50), None);
        let disk = disk.crash(CrashMode::ProcessOnly);
        assert_eq!(pool(&disk).take(Path::new("d/new"), 50), None);
        assert!(disk.files().is_empty());
    }
}
