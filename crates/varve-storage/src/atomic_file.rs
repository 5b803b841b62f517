//! Small files that are replaced atomically: after a crash, either the old or the new content exists.

use crate::error::UNREADABLE;
use crate::{FileError, OpenError};
use bytes::{Buf, BufMut, Bytes};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_env::disk::{Disk, DiskFile, OpenMode};

/// Bytes of the header before the content.
const ATOMIC_HEADER_BYTES: usize = 32;
/// Maximum size of the file in bytes. A larger one is not written, and treated as damaged.
const ATOMIC_FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Name suffix of a file that is being written.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

const MAGIC: &[u8; 8] = b"VARVEATM";
const VERSION: u32 = 1;
const CRC_AT: usize = 12;
const CHECKED_FROM: usize = 16;

/// The purpose of an atomic file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum AtomicFileKind {
    Node = 1,
    /// The checkpoint of a clean shutdown.
    Tail = 2,
    Index = 3,
    Snapshot = 4,
    /// The time of retention.
    Clock = 5,
}

/// An atomic file cannot be used.
#[derive(Clone, Debug)]
pub(crate) enum AtomicFileError {
    Damaged(&'static str),
    Newer(u32),
    File(FileError),
}

impl AtomicFileError {
    /// The error of an operation that needs the file at `path`.
    pub(crate) fn into_open_error(self, path: PathBuf) -> OpenError {
        match self {
            Self::Damaged(reason) => OpenError::DamagedFile { path, reason },
            Self::Newer(found) => OpenError::Newer { path, found },
            Self::File(error) => OpenError::File(error),
        }
    }
}

/// Durably replaces the file's content. Fails with `FileTooLarge` if the file could not be read again.
pub(crate) fn write_atomic(
    disk: &dyn Disk,
    path: &Path,
    kind: AtomicFileKind,
    content: &[u8],
) -> Result<(), FileError> {
    if (ATOMIC_HEADER_BYTES + content.len()) as u64 > ATOMIC_FILE_BYTES_MAX {
        return Err(FileError::new("write", path, io::ErrorKind::FileTooLarge.into()));
    }
    let temporary = temporary_path(path);
    let file = create_or_replace(disk, &temporary).map_err(|e| FileError::new("create", &temporary, e))?;
    let header = header(kind, content);
    write_temporary(disk, &temporary, &*file, &mut [IoSlice::new(&header), IoSlice::new(content)])?;
    disk.rename(&temporary, path).map_err(|e| FileError::new("rename into place", path, e))?;
    sync_parent(disk, path)
}

/// Reads the file's content; `None` if the file does not exist.
pub(crate) fn read_atomic(
    disk: &dyn Disk,
    path: &Path,
    kind: AtomicFileKind,
) -> Result<Option<Bytes>, AtomicFileError> {
    let failed = |e| match FileError::new("read", path, e) {
        error if error.is_disk_failure() => AtomicFileError::Damaged(UNREADABLE),
        error => AtomicFileError::File(error),
    };
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed(e)),
    };
    let len_bytes = file.len_bytes().map_err(failed)?;
    if len_bytes < ATOMIC_HEADER_BYTES as u64 {
        return Err(AtomicFileError::Damaged("the file is cut short"));
    }
    if len_bytes > ATOMIC_FILE_BYTES_MAX {
        return Err(AtomicFileError::Damaged("the file is too long"));
    }
    let mut bytes = vec![0; usize::try_from(len_bytes).expect("bounded above")];
    file.read_exact_at(&mut bytes, 0).map_err(failed)?;
    check(Bytes::from(bytes), kind).map(Some)
}

/// The path under which a file is written before it is renamed.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    with_suffix(path, TEMPORARY_SUFFIX)
}

/// A path in the same directory, with a longer name.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Writes and syncs a new file, before it is renamed. Removes it after an error: a partial file only uses disk space.
pub(crate) fn write_temporary(
    disk: &dyn Disk,
    path: &Path,
    file: &dyn DiskFile,
    content: &mut [IoSlice<'_>],
) -> Result<(), FileError> {
    file.write_all_at(content, 0).and_then(|()| file.sync_data()).map_err(|error| {
        drop(disk.remove_file(path));
        FileError::new("write", path, error)
    })
}

/// Durably removes a file.
pub(crate) fn remove_file(disk: &dyn Disk, path: &Path) -> Result<(), FileError> {
    disk.remove_file(path).map_err(|e| FileError::new("remove", path, e))?;
    sync_parent(disk, path)
}

/// Makes new and removed names in a file's directory durable.
pub(crate) fn sync_parent(disk: &dyn Disk, path: &Path) -> Result<(), FileError> {
    let parent = path.parent().unwrap_or(Path::new(""));
    disk.sync_dir(parent).map_err(|e| FileError::new("sync", parent, e))
}

/// Creates an empty file, replacing one that an earlier attempt has left.
pub(crate) fn create_or_replace(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    match disk.open(path, OpenMode::CreateNew) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove_file(path)?;
            disk.open(path, OpenMode::CreateNew)
        }
        result => result,
    }
}

fn header(kind: AtomicFileKind, content: &[u8]) -> [u8; ATOMIC_HEADER_BYTES] {
    let mut bytes = [0; ATOMIC_HEADER_BYTES];
    let mut out = &mut bytes[..];
    out.put_slice(MAGIC);
    out.put_u32_le(VERSION);
    out.put_u32_le(0);
    out.put_u64_le(content.len() as u64);
    out.put_u32_le(kind as u32);
    let crc = checksum(&bytes, content);
    bytes[CRC_AT..CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn check(mut bytes: Bytes, kind: AtomicFileKind) -> Result<Bytes, AtomicFileError> {
    let header = bytes.split_to(ATOMIC_HEADER_BYTES);
    let mut fields = &header[MAGIC.len()..];
    let version = fields.get_u32_le();
    let crc = fields.get_u32_le();
    let len = fields.get_u64_le();
    if &header[..MAGIC.len()] != MAGIC || crc != checksum(&header, &bytes) || len != bytes.len() as u64 {
        return Err(AtomicFileError::Damaged("the checksum of the file is wrong"));
    }
    if version != VERSION {
        return Err(AtomicFileError::Newer(version));
    }
    if fields.get_u32_le() != kind as u32 {
        return Err(AtomicFileError::Damaged("the file has the wrong type"));
    }
    Ok(bytes)
}

fn checksum(header: &[u8], content: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..CRC_AT]), &header[CHECKED_FROM..]);
    crc32c::crc32c_append(crc, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_env::disk::{CrashMode, FaultyDisk};

    fn read(disk: &FaultyDisk) -> Result<Option<Bytes>, AtomicFileError> {
        read_atomic(disk, Path::new("d/f"), AtomicFileKind::Node)
    }

    fn write(disk: &FaultyDisk, content: &[u8]) -> Result<(), FileError> {
        write_atomic(disk, Path::new("d/f"), AtomicFileKind::Node, content)
    }

    fn disk_with(content: &[u8]) -> FaultyDisk {
        let disk = FaultyDisk::new(1);
        disk.create_dir_all(Path::new("d")).unwrap();
        disk.sync_dir(Path::new("")).unwrap();
        write(&disk, content).unwrap();
        disk
    }

    #[test]
    fn a_crash_leaves_the_old_content_or_the_new() {
        for steps in 0..8 {
            for mode in [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly] {
                let disk = disk_with(b"old");
                disk.halt_after(steps);
                let result = write(&disk, b"the new content");
                let found = read(&disk.crash(mode)).unwrap().unwrap();
                assert!(found == "old" || found == "the new content", "after {steps} steps, {mode:?}");
                assert!(result.is_err() || found == "the new content", "after {steps} steps, {mode:?}");
            }
        }
    }

    #[test]
    fn every_flipped_byte_is_detected() {
        let len = ATOMIC_HEADER_BYTES as u64 + 3;
        for place in 0..len {
            let disk = disk_with(b"abc");
            disk.flip(Path::new("d/f"), place, 0x04).unwrap();
            assert!(matches!(read(&disk), Err(AtomicFileError::Damaged(_))), "byte {place}");
        }
        let disk = disk_with(b"abc");
        let other = read_atomic(&disk, Path::new("d/f"), AtomicFileKind::Tail);
        assert!(matches!(other, Err(AtomicFileError::Damaged(_))));
    }

    #[test]
    fn an_unreadable_file_is_damaged() {
        let disk = disk_with(b"abc");
        disk.make_unreadable(Path::new("d/f")).unwrap();
        assert!(matches!(read(&disk), Err(AtomicFileError::Damaged(_))));
        write(&disk, b"new").unwrap();
        assert_eq!(read(&disk).unwrap().unwrap(), "new");
    }

    #[test]
    fn a_file_that_does_not_fit_uses_no_space() {
        let disk = disk_with(b"old");
        disk.set_free_bytes(Some(0));
        assert_eq!(write(&disk, b"new").unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.files(), [Path::new("d/f")]);
    }

    #[test]
    fn content_that_could_not_be_read_again_is_rejected() {
        let disk = disk_with(b"old");
        let too_large = vec![0; ATOMIC_FILE_BYTES_MAX as usize];
        assert_eq!(write(&disk, &too_large).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(read(&disk).unwrap().unwrap(), "old");
    }

    #[test]
    fn an_unfinished_file_is_replaced() {
        let disk = disk_with(b"old");
        disk.open(Path::new("d/f.tmp"), OpenMode::CreateNew).unwrap();
        write(&disk, b"new").unwrap();
        assert_eq!(read(&disk).unwrap().unwrap(), "new");
    }
}
