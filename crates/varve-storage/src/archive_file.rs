//! The files in the subdirectory `archive` of a partition: their names, and how they are listed and opened.

use crate::FileError;
use crate::atomic_file::TEMPORARY_SUFFIX;
use crate::error::UNREADABLE;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_archive::{FileEntry, FileName, FileReader, FormatError, Manifest, ReadAt};
use varve_env::disk::{Disk, DiskFile, OpenMode, is_disk_failure};
use varve_types::Offset;

/// The subdirectory of a partition with its archive files.
pub(crate) const ARCHIVE_DIR: &str = "archive";
/// The kind of damage if the bytes of a file are not those that its name stands for.
pub(crate) const WRONG_HASH: &str = "the file does not match its SHA-256";
/// The kind of damage if a file is shorter or longer than its entry in the manifest says.
pub(crate) const WRONG_SIZE: &str = "the file has the wrong size";

const SUFFIX: &str = ".archive";

/// The name of an archive file on disk. It contains all that is needed to decide whether a file which the manifest does
/// not list can be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ArchiveName {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The version of the manifest from which the file was built.
    pub(crate) version: u64,
    pub(crate) hash: FileName,
}

impl ArchiveName {
    pub(crate) fn of(file: &FileEntry) -> Self {
        Self { start: file.start, end: file.end, version: file.version, hash: file.name }
    }

    /// The path of the file in the directory `dir` of an archive.
    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.encode())
    }

    /// Whether the manifest wants this file on the disk.
    pub(crate) fn is_listed(&self, manifest: &Manifest) -> bool {
        manifest.files_from(self.start).first().is_some_and(|file| file.is_local() && Self::of(file) == *self)
    }

    fn encode(&self) -> String {
        format!("{:020}-{:020}-{:010}-{}{SUFFIX}", self.start.get(), self.end.get(), self.version, self.hash)
    }

    /// The inverse of [`ArchiveName::encode`]; `None` for any other name.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_suffix(SUFFIX)?.split('-');
        let start = Offset::new(parts.next()?.parse().ok()?);
        let end = Offset::new(parts.next()?.parse().ok()?);
        let version = parts.next()?.parse().ok()?;
        let name = Self { start, end, version, hash: parts.next()?.parse().ok()? };
        (start < end && end <= Offset::MAX && name.encode() == text).then_some(name)
    }
}

/// The content of the directory of an archive.
#[derive(Debug, Default)]
pub(crate) struct ArchiveListing {
    /// The archive files, with their sizes in bytes.
    pub(crate) files: BTreeMap<ArchiveName, u64>,
    /// Files that were not completely written.
    pub(crate) temporaries: Vec<PathBuf>,
    /// Files with unknown names.
    pub(crate) unknown: Vec<PathBuf>,
}

impl ArchiveListing {
    /// Lists the directory `dir` of an archive; `None` if it does not exist. Changes nothing.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, FileError> {
        let entries = match disk.list(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(FileError::new("list", dir, error)),
        };
        let mut listing = Self::default();
        for entry in entries {
            if let Some(name) = ArchiveName::parse(&entry.name) {
                listing.files.insert(name, entry.len_bytes);
            } else if entry.name.ends_with(TEMPORARY_SUFFIX) {
                listing.temporaries.push(dir.join(entry.name));
            } else {
                listing.unknown.push(dir.join(entry.name));
            }
        }
        Ok(Some(listing))
    }
}

#[derive(Debug)]
struct OpenFile(Arc<dyn DiskFile>);

impl ReadAt for OpenFile {
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, position)
    }
}

/// Opens the archive file at `path`, and reads its indexes.
pub(crate) fn open_reader(disk: &dyn Disk, path: &Path, file: &FileEntry) -> Result<FileReader, FormatError> {
    let source = disk.open(path, OpenMode::Read).map_err(FormatError::Io)?;
    FileReader::open(Arc::new(OpenFile(source)), file)
}

/// The position and the kind of the damage that has caused an error. Other errors, such as a lack of file descriptors,
/// say nothing about the file, and are returned as such.
pub(crate) fn as_damage(path: &Path, error: FormatError) -> Result<(u64, &'static str), FileError> {
    match error {
        FormatError::Damaged { position, reason } => Ok((position, reason)),
        FormatError::Io(error) => match error.kind() {
            io::ErrorKind::NotFound => Ok((0, "the file is missing")),
            io::ErrorKind::UnexpectedEof => Ok((0, WRONG_SIZE)),
            _ if is_disk_failure(&error) => Ok((0, UNREADABLE)),
            _ => Err(FileError::new("read", path, error)),
        },
        newer => Err(FileError::new("read", path, io::Error::new(io::ErrorKind::Unsupported, newer))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_are_parsed() {
        let name = ArchiveName {
            start: Offset::new(3),
            end: Offset::new(70),
            version: 2,
            hash: FileName([0xab; 32]),
        };
        let text = name.encode();
        assert_eq!(ArchiveName::parse(&text), Some(name));
        let empty = ArchiveName { end: name.start, ..name }.encode();
        for other in [&text[1..], &text.replace("ab", "AB"), &text.replace("ab", "é"), &empty, SUFFIX] {
            assert_eq!(ArchiveName::parse(other), None, "{other}");
        }
    }
}
