//! The list of a partition's archive files, and the changes of it.
//!
//! The manifest is replicated state: all replicas apply the same changes in the same order, and must get the same
//! result. The encodings have no checksums, because the frames of the log that contain them do.

use bytes::{Buf, BufMut, Bytes};
use varve_types::{Index, Offset, Timestamp};

use crate::FileName;
use crate::format::{OPTIONAL_TIME_BYTES, put_optional_time, take_optional_time};
use crate::hash::parse_hex;

/// The maximum number of files in a manifest. It keeps a snapshot small enough for one message.
pub const FILES_MAX: usize = 10_000;

/// The beginning of the key of each archive file in a store.
const KEY_PREFIX: &str = "files/";

/// Where an archive file is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Place {
    /// On the disks of the replicas.
    #[default]
    Local,
    /// In the store of the cluster.
    Remote {
        /// A random number. Each upload is an object of its own, so a late write or deletion cannot affect another.
        upload: u64,
    },
    /// In a backup. In a manifest, the one from which the topic was restored.
    Backup,
}

impl Place {
    const ENCODED_BYTES: usize = 1 + size_of::<u64>();

    fn encode(self, out: &mut impl BufMut) {
        let (code, upload) = match self {
            Self::Local => (0, 0),
            Self::Remote { upload } => (1, upload),
            Self::Backup => (2, 0),
        };
        out.put_u8(code);
        out.put_u64_le(upload);
    }

    fn decode(bytes: &mut Bytes) -> Option<Self> {
        match (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?) {
            (0, 0) => Some(Self::Local),
            (1, upload) => Some(Self::Remote { upload }),
            (2, 0) => Some(Self::Backup),
            _ => None,
        }
    }
}

/// The description of an archive file, or of a part of one.
///
/// The offsets of a part begin or end at a border between two batches of the file. Its other fields may be those of the
/// whole file: the number of records and the greatest times are then upper bounds, and the other times lower bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// The hash of the file.
    pub name: FileName,
    /// The size of the file.
    pub size_bytes: u64,
    /// Where the file is.
    pub place: Place,
    /// The first offset that the file stands for. Its first batch can begin later, or earlier after a trim.
    pub start: Offset,
    /// The offset after the last one that the file stands for.
    pub end: Offset,
    /// The version of the manifest from which the file was built.
    pub version: u64,
    /// The number of records.
    pub record_count: u64,
    /// The append time of the first batch.
    pub first_append_time: Timestamp,
    /// The greatest append time.
    pub last_append_time: Timestamp,
    /// The greatest create time.
    pub max_create_time: Timestamp,
    /// When the oldest of its removable deletions was first compacted. `None` if it has none.
    pub oldest_deletion: Option<Timestamp>,
}

impl FileEntry {
    /// The size of an encoded entry.
    pub const ENCODED_BYTES: usize =
        size_of::<FileName>() + size_of::<[u64; 8]>() + OPTIONAL_TIME_BYTES + Place::ENCODED_BYTES;

    /// Whether the replicas have the file on their disks.
    pub fn is_local(&self) -> bool {
        self.place == Place::Local
    }

    /// The key of the file in its store. For a local file, the key that it would have in a backup.
    pub fn object_key(&self) -> String {
        match self.place {
            Place::Remote { upload } => format!("{KEY_PREFIX}{upload:016x}-{}", self.name),
            Place::Local | Place::Backup => format!("{KEY_PREFIX}{}", self.name),
        }
    }

    /// Appends [`FileEntry::ENCODED_BYTES`] bytes to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_slice(&self.name.0);
        out.put_u64_le(self.size_bytes);
        out.put_u64_le(self.start.get());
        out.put_u64_le(self.end.get());
        out.put_u64_le(self.version);
        out.put_u64_le(self.record_count);
        out.put_i64_le(self.first_append_time.get());
        out.put_i64_le(self.last_append_time.get());
        out.put_i64_le(self.max_create_time.get());
        put_optional_time(out, self.oldest_deletion);
        self.place.encode(out);
    }

    /// Removes an entry from the start of `bytes`. Returns `None` if it is incomplete or malformed.
    pub fn decode(bytes: &mut Bytes) -> Option<Self> {
        if bytes.len() < Self::ENCODED_BYTES {
            return None;
        }
        let mut name = [0; size_of::<FileName>()];
        bytes.copy_to_slice(&mut name);
        let entry = Self {
            name: FileName(name),
            size_bytes: bytes.get_u64_le(),
            start: take_offset(bytes)?,
            end: take_offset(bytes)?,
            version: bytes.get_u64_le(),
            record_count: bytes.get_u64_le(),
            first_append_time: Timestamp::new(bytes.get_i64_le()),
            last_append_time: Timestamp::new(bytes.get_i64_le()),
            max_create_time: Timestamp::new(bytes.get_i64_le()),
            oldest_deletion: take_optional_time(bytes)?,
            place: Place::decode(bytes)?,
        };
        (entry.start < entry.end).then_some(entry)
    }
}

/// The upload in the [`FileEntry::object_key`] of a [remote](Place::Remote) file. `None` for any other key.
pub fn upload_of_key(key: &str) -> Option<u64> {
    let (upload, name) = key.strip_prefix(KEY_PREFIX)?.split_once('-')?;
    name.parse::<FileName>().ok()?;
    parse_hex(upload).map(u64::from_be_bytes)
}

/// The archive files of a partition. The default is the manifest of a partition without an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    version: u64,
    end: Offset,
    clean_end: Offset,
    files: Vec<FileEntry>,
}

impl Manifest {
    /// The number of changes that had an effect. Trims do not count.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The files in the order of their offsets. Their ranges do not overlap. A range without records needs no file.
    pub fn files(&self) -> &[FileEntry] {
        &self.files
    }

    /// The files that end after `offset`.
    pub fn files_from(&self, offset: Offset) -> &[FileEntry] {
        &self.files[self.count_before(offset)..]
    }

    /// The local file that has offsets on both sides of the log start, and thus keeps trimmed records on the disks.
    pub fn trimmed_file(&self, log_start: Offset) -> Option<&FileEntry> {
        self.files_from(log_start).first().filter(|file| file.is_local() && file.start < log_start)
    }

    /// The end of the archive. Earlier offsets are read from the files, all others from the tail. It never decreases.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The end of the compacted part, in which each key occurs at most once. It never decreases, and is at most
    /// [`Manifest::end`].
    pub fn clean_end(&self) -> Offset {
        self.clean_end
    }

    /// The size of all files.
    pub fn size_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.size_bytes))
    }

    /// Replaces the files in the range of `change`, and raises the version. The caller checks the membership.
    ///
    /// Returns false and changes nothing if the change was built from another version, if its range contains only a
    /// part of a file, if there would be more than [`FILES_MAX`] files, or if it is malformed.
    pub fn apply(&mut self, change: &ManifestChange) -> bool {
        let end = self.end.max(change.end);
        let is_applicable = change.version == self.version
            && change.is_well_formed()
            && change.clean_end <= end
            && !self.is_inside_a_file(change.start)
            && !self.is_inside_a_file(change.end);
        let Some(version) = self.version.checked_add(1).filter(|_| is_applicable) else { return false };
        let replaced = self.count_before(change.start)..self.count_before(change.end);
        if change.file.is_some() && replaced.is_empty() && self.files.len() == FILES_MAX {
            return false;
        }
        self.files.splice(replaced, change.file);
        self.version = version;
        self.end = end;
        self.clean_end = self.clean_end.max(change.clean_end);
        true
    }

    /// Takes the files of `log`, and raises the version. The caller checks that the partition never had a record.
    pub fn import(&mut self, log: &ArchivedLog) {
        *self = Self { version: self.version.saturating_add(1), ..log.manifest.clone() };
    }

    /// Drops the files that have no offset from `log_start` on. Readers skip the earlier records of the first file that
    /// remains.
    pub fn trim(&mut self, log_start: Offset) {
        self.files.drain(..self.count_before(log_start));
    }

    /// The number of bytes that [`Manifest::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        3 * size_of::<u64>() + size_of::<u32>() + self.files.len() * FileEntry::ENCODED_BYTES
    }

    /// Appends the manifest to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.version);
        out.put_u64_le(self.end.get());
        out.put_u64_le(self.clean_end.get());
        out.put_u32_le(self.files.len() as u32);
        for file in &self.files {
            file.encode(out);
        }
    }

    /// Removes a manifest from the start of `bytes`. Returns `None` if it is incomplete or malformed.
    pub fn decode(bytes: &mut Bytes) -> Option<Self> {
        let version = bytes.try_get_u64_le().ok()?;
        let end = take_offset(bytes)?;
        let clean_end = take_offset(bytes)?;
        let count = bytes.try_get_u32_le().ok().filter(|count| *count as usize <= FILES_MAX)?;
        let files = (0..count).map(|_| FileEntry::decode(bytes)).collect::<Option<Vec<_>>>()?;
        Some(Self { version, end, clean_end, files }).filter(Self::is_well_formed)
    }

    fn is_well_formed(&self) -> bool {
        self.clean_end <= self.end
            && self.end <= Offset::MAX
            && self.files.len() <= FILES_MAX
            && self.files.iter().all(|file| file.start < file.end && file.end <= self.end)
            && self.files.is_sorted_by(|a, b| a.end <= b.start)
    }

    /// The number of files that end at or before `offset`.
    fn count_before(&self, offset: Offset) -> usize {
        self.files.partition_point(|file| file.end <= offset)
    }

    /// Whether a file begins before `border` and ends after it.
    fn is_inside_a_file(&self, border: Offset) -> bool {
        self.files_from(border).first().is_some_and(|file| file.start < border)
    }
}

/// A command in a partition's log that replaces the files of a range of offsets with at most one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestChange {
    /// The version of the manifest from which the change was built. It has no effect on another version.
    pub version: u64,
    /// The index of the membership entry under which a majority has synced the file. The change has no effect under
    /// another membership.
    pub membership: Index,
    /// The first offset of the range.
    pub start: Offset,
    /// The offset after the range. It becomes the end of the archive, unless that is later.
    pub end: Offset,
    /// The new end of the compacted part, unless that is later.
    pub clean_end: Offset,
    /// The new file, within the range. `None` if no record of the range remains.
    pub file: Option<FileEntry>,
}

impl ManifestChange {
    /// A change that only raises the version, after which no file that was built from `version` can enter the manifest.
    /// The caller sets the membership.
    pub fn empty(version: u64) -> Self {
        let zero = Offset::default();
        Self { version, membership: Index::default(), start: zero, end: zero, clean_end: zero, file: None }
    }

    /// The body of the log entry.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u64_le(self.version);
        out.put_u64_le(self.membership.get());
        out.put_u64_le(self.start.get());
        out.put_u64_le(self.end.get());
        out.put_u64_le(self.clean_end.get());
        if let Some(file) = &self.file {
            file.encode(&mut out);
        }
        out.into()
    }

    /// Decodes exactly one change. Returns `None` if it is malformed.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let change = Self {
            version: bytes.try_get_u64_le().ok()?,
            membership: Index::new(bytes.try_get_u64_le().ok()?),
            start: take_offset(&mut bytes)?,
            end: take_offset(&mut bytes)?,
            clean_end: take_offset(&mut bytes)?,
            file: if bytes.is_empty() { None } else { Some(FileEntry::decode(&mut bytes)?) },
        };
        (bytes.is_empty() && change.is_well_formed()).then_some(change)
    }

    fn is_well_formed(&self) -> bool {
        let is_within =
            |file: FileEntry| self.start <= file.start && file.start < file.end && file.end <= self.end;
        self.start <= self.end && self.end <= Offset::MAX && self.file.is_none_or(is_within)
    }
}

/// All records of a partition as archive files: a partition in a backup, and the beginning of a restored or branched one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedLog {
    log_start: Offset,
    /// Its version and those of its files are 0, because versions have no meaning in another partition.
    manifest: Manifest,
}

impl ArchivedLog {
    /// A log with the offsets from `log_start` to `end`. Drops the files before `log_start`, sets the version of the others
    /// to 0, and limits `clean_end` to `end`.
    ///
    /// Returns `None` if the log starts after `end`, if a file ends after it, if the files are not in order, or if there
    /// are more than [`FILES_MAX`].
    pub fn new(log_start: Offset, end: Offset, clean_end: Offset, mut files: Vec<FileEntry>) -> Option<Self> {
        files.retain(|file| file.end > log_start);
        files.iter_mut().for_each(|file| file.version = 0);
        let manifest = Manifest { version: 0, end, clean_end: clean_end.min(end), files };
        (log_start <= end && manifest.is_well_formed()).then_some(Self { log_start, manifest })
    }

    /// The first offset. The first file can have earlier records, which do not count.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// The offset that the next record gets.
    pub fn end(&self) -> Offset {
        self.manifest.end
    }

    /// The end of the compacted part, as in [`Manifest::clean_end`].
    pub fn clean_end(&self) -> Offset {
        self.manifest.clean_end
    }

    /// The files in the order of their offsets.
    pub fn files(&self) -> &[FileEntry] {
        &self.manifest.files
    }

    /// The size of all files, including their parts outside the log.
    pub fn size_bytes(&self) -> u64 {
        self.manifest.size_bytes()
    }

    /// An upper bound of the append times. `None` if there are no files.
    pub fn last_append_time(&self) -> Option<Timestamp> {
        self.files().iter().map(|file| file.last_append_time).max()
    }

    /// The log before `end`, which is a border between two batches. No batch before it may have been appended after
    /// `time`. If `end` is before the log start, the result is empty and ends at the log start.
    #[must_use]
    pub fn cut(&self, end: Offset, time: Timestamp) -> Self {
        let end = end.clamp(self.log_start, self.end());
        let clip = |file: &FileEntry| FileEntry {
            end: file.end.min(end),
            last_append_time: file.last_append_time.min(time),
            ..*file
        };
        let files =
            self.files().iter().take_while(|file| file.start.max(self.log_start) < end).map(clip).collect();
        let manifest = Manifest { version: 0, end, clean_end: self.clean_end().min(end), files };
        Self { log_start: self.log_start, manifest }
    }

    /// The body of a log entry, or of an object in a backup. It has no checksum.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(size_of::<u64>() + self.manifest.encoded_len());
        out.put_u64_le(self.log_start.get());
        self.manifest.encode(&mut out);
        out.into()
    }

    /// Decodes exactly one log. Returns `None` if it is malformed.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let log_start = take_offset(&mut bytes)?;
        let manifest = Manifest::decode(&mut bytes)?;
        let log = Self::new(log_start, manifest.end, manifest.clean_end, manifest.files.clone())?;
        (bytes.is_empty() && log.manifest == manifest).then_some(log)
    }
}

fn take_offset(bytes: &mut Bytes) -> Option<Offset> {
    bytes.try_get_u64_le().ok().map(Offset::new).filter(|offset| *offset <= Offset::MAX)
}
