//! A disk that ignores syncs: the negative control.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use varve_env::disk::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};

/// Whether the disks execute syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// Syncs are executed.
    Executed,
    /// Syncs are ignored: acknowledged records are lost, and the check must fail.
    Ignored,
}

/// A disk that reports success for syncs of segments without executing them. Other files are synced. The
/// simulation must detect the loss of acknowledged records; otherwise it proves nothing.
#[derive(Debug)]
pub(crate) struct NoSyncDisk<D>(pub(crate) D);

#[derive(Debug)]
struct NoSyncFile {
    file: Arc<dyn DiskFile>,
    /// Whether the next sync is executed. That is the first one of a new segment: without it, a power cut could remove
    /// the whole segment, which the node itself would detect at its next start.
    executes_next_sync: AtomicBool,
}

impl<D: Disk> Disk for NoSyncDisk<D> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.open(path, mode)?;
        let is_segment = path.extension().is_some_and(|extension| extension == "log" || extension == "tmp");
        let executes_next_sync = AtomicBool::new(mode == OpenMode::CreateNew);
        Ok(if is_segment { Arc::new(NoSyncFile { file, executes_next_sync }) } else { file })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.try_lock(path)
    }

    fn try_lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.try_lock_shared(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.0.space(path)
    }
}

impl DiskFile for NoSyncFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(buf, position)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<usize> {
        self.file.write_at(bufs, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.executes_next_sync.swap(false, Ordering::SeqCst) { self.file.sync_data() } else { Ok(()) }
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file.set_len(len_bytes)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }
}
