//! [`SalvageDisk`]: reads files that have unreadable sectors.

use super::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, is_disk_failure};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// Unit in which file systems read a file.
const BLOCK_BYTES: u64 = 4096;

/// The unreadable blocks that were found.
#[derive(Debug)]
struct Unreadable {
    /// For each file with such blocks, their positions.
    files: BTreeMap<PathBuf, BTreeSet<u64>>,
    /// How many more unreadable blocks are read as zeros.
    blocks_left: usize,
}

/// A disk that reads unreadable blocks as zeros. Checksums detect these like other damage, and everything else in the
/// files can be read.
#[derive(Debug)]
pub struct SalvageDisk {
    disk: Arc<dyn Disk>,
    unreadable: Arc<Mutex<Unreadable>>,
}

#[derive(Debug)]
struct SalvageFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    unreadable: Arc<Mutex<Unreadable>>,
}

impl SalvageDisk {
    /// Reads the files of `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self::with_limit(disk, usize::MAX)
    }

    /// Like [`SalvageDisk::new`], but once `blocks_max` unreadable blocks were found, reads of further ones fail. On a
    /// failing hard disk, each can take many seconds.
    #[must_use]
    pub fn with_limit(disk: Arc<dyn Disk>, blocks_max: usize) -> Self {
        let unreadable = Unreadable { files: BTreeMap::new(), blocks_left: blocks_max };
        Self { disk, unreadable: Arc::new(Mutex::new(unreadable)) }
    }

    /// The files in which unreadable blocks were found so far, each with the position of the first one.
    #[must_use]
    pub fn unreadable(&self) -> Vec<(PathBuf, u64)> {
        let unreadable = self.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        let files = unreadable.files.iter();
        files.filter_map(|(path, blocks)| Some((path.clone(), *blocks.first()?))).collect()
    }
}

impl SalvageFile {
    /// The position of the first block from `block` on that is known to be unreadable.
    fn next_unreadable(&self, block: u64) -> Option<u64> {
        let unreadable = self.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        unreadable.files.get(&self.path)?.range(block..).next().copied()
    }

    /// Fails with `error` if the limit is reached.
    fn add_unreadable(&self, block: u64, error: io::Error) -> io::Result<()> {
        let mut unreadable = self.unreadable.lock().unwrap_or_else(PoisonError::into_inner);
        unreadable.blocks_left = unreadable.blocks_left.checked_sub(1).ok_or(error)?;
        unreadable.files.entry(self.path.clone()).or_default().insert(block);
        Ok(())
    }
}

impl Disk for SalvageDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        let path = path.to_path_buf();
        Ok(Arc::new(SalvageFile { file, path, unreadable: Arc::clone(&self.unreadable) }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.try_lock(path)
    }

    fn try_lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.try_lock_shared(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }
}

impl DiskFile for SalvageFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let block = position - position % BLOCK_BYTES;
        let len_in_block = buf.len().min((BLOCK_BYTES - position % BLOCK_BYTES) as usize);
        // An unreadable block is not read again, because that can take seconds each time.
        let next_unreadable = self.next_unreadable(block);
        if next_unreadable != Some(block) {
            let len = next_unreadable.map_or(buf.len(), |next| buf.len().min((next - position) as usize));
            match self.file.read_at(&mut buf[..len], position) {
                Err(error) if is_disk_failure(&error) => {}
                read => return read,
            }
            // The failure can be in a later block.
            match self.file.read_at(&mut buf[..len_in_block], position) {
                Err(error) if is_disk_failure(&error) => self.add_unreadable(block, error)?,
                read => return read,
            }
        }
        buf[..len_in_block].fill(0);
        Ok(len_in_block)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<usize> {
        self.file.write_at(bufs, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }
}
