//! File system access for the storage engine.
//!
//! [`Disk`] is a directory tree, and [`DiskFile`] an open file. The interface is limited to the needs of a
//! log, so that a test implementation can model the guarantees of a disk exactly. [`RealDisk`] uses the
//! operating system. With the feature `testing` there is also `FaultyDisk`, which is in memory, loses unsynced
//! data in a crash, and fails or blocks on demand.

#[cfg(any(test, feature = "testing"))]
mod faulty;
mod real;
mod salvage;

#[cfg(any(test, feature = "testing"))]
pub use faulty::{BlockGuard, CrashMode, FaultyDisk, Op, OpKind};
pub use real::RealDisk;
pub use salvage::SalvageDisk;

use rustix::io::Errno;
use std::fmt::Debug;
use std::io;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The errors of a failed disk. File systems report damage that they have detected themselves as `EBADMSG` or
/// `EUCLEAN`.
const DISK_FAILURES: &[Errno] = &[
    Errno::IO,
    Errno::BADMSG,
    #[cfg(target_os = "linux")]
    Errno::UCLEAN,
];

/// Whether the disk itself has failed, for example because a sector is unreadable. The operating system has repeated
/// the operation by then, so another attempt usually fails too.
#[must_use]
pub fn is_disk_failure(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| DISK_FAILURES.contains(&errno))
}

/// How [`Disk::open`] treats an existing or missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist. It is opened for reading only.
    Read,
    /// The file must exist. It is opened for reading and writing.
    Write,
    /// The file must not exist. It is created empty with mode 0600.
    CreateNew,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The last component of the path.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The file's length in bytes; 0 for a directory.
    pub len_bytes: u64,
}

/// Disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes available to an unprivileged process.
    pub available_bytes: u64,
    /// The file system's size in bytes.
    pub total_bytes: u64,
}

/// A lock on a file. Dropping it releases the lock.
pub trait DiskLock: Send + Sync + Debug {}

/// A directory tree. All calls block: make them on a writer thread or through [`crate::Blocking`].
pub trait Disk: Send + Sync + Debug + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` and `AlreadyExists` according to [`OpenMode`], or another error of the operating system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory (mode 0700) and missing parents. It may already exist. Durable after the parent
    /// directories are synced with [`Disk::sync_dir`].
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists the entries of a directory, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames a file or directory, replacing a file at `to`. Durable once both directories are synced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives the file `from` the second name `to`. Durable once the directory of `to` is synced. The file uses its space
    /// once, until its last name is removed.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists. Other errors also occur if the file system has no hard links.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable once the directory is synced.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory with its content.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable. The empty path is the current directory.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks `path` without waiting. Creates the file if it is missing.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is held, by this or another process.
    fn try_lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Prevents others from locking `path` with [`Disk::try_lock`]. The file must exist; write access is not
    /// needed.
    ///
    /// # Errors
    /// `WouldBlock` if [`Disk::try_lock`] holds the lock, `NotFound` if the file does not exist.
    fn try_lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// The space on the disk that contains `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;

    /// Whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool> {
        let parent = path.parent().map_or_else(PathBuf::new, Path::to_path_buf);
        let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
        match self.list(&parent) {
            Ok(entries) => Ok(entries.iter().any(|e| e.name == name)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(e),
        }
    }
}

/// An open file. Reads and writes specify their position, so that readers and a writer can share a handle.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads at a position. May read less than requested; returns 0 at the end of the file.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize>;
    /// Writes the slices at a position, one after another. May write less than given. Not durable before
    /// [`DiskFile::sync_data`].
    fn write_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<usize>;
    /// Makes all writes and the length of the file durable (`fdatasync`). After an error, the state of all
    /// earlier unsynced writes is unknown: never retry as if nothing had happened.
    fn sync_data(&self) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len_bytes: u64) -> io::Result<()>;
    /// The file's length in bytes.
    fn len_bytes(&self) -> io::Result<u64>;

    /// Reads until `buf` is full.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends first.
    fn read_exact_at(&self, mut buf: &mut [u8], mut position: u64) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(buf, position) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    buf = &mut buf[n..];
                    position += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Writes all of the slices.
    ///
    /// # Errors
    /// As for [`DiskFile::write_at`]. Some of the bytes may have been written.
    fn write_all_at(&self, bufs: &mut [IoSlice<'_>], mut position: u64) -> io::Result<()> {
        let mut rest = bufs;
        // Removes empty slices at the front, for which `write_at` could return 0.
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            match self.write_at(rest, position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => {
                    IoSlice::advance_slices(&mut rest, n);
                    position += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_that_the_file_system_detects_is_a_disk_failure() {
        // `EIO`, `EBADMSG` and `EUCLEAN` on Linux.
        let failures = if cfg!(target_os = "linux") { &[5, 74, 117][..] } else { &[5] };
        for errno in failures {
            assert!(is_disk_failure(&io::Error::from_raw_os_error(*errno)), "{errno}");
        }
        assert!(!is_disk_failure(&io::Error::from(Errno::NOSPC)));
    }
}
