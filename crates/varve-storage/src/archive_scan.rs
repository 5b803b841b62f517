//! Reads the archive of a partition that is not in use.
//!
//! The manifest is that at the end of the log. Its newest change may not be committed, and the replica may not have
//! fetched all its files. It then still has the files or the segments that they replace. Files are only built from
//! committed records, so any file with an offset can stand in for the listed one, and so can the tail.

use crate::archive_file::{ARCHIVE_DIR, ArchiveListing, ArchiveName, as_damage, open_reader};
use crate::log::read_end_state;
use crate::{FileError, Finding, OpenError, Severity};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_archive::{FileEntry, FormatError, Manifest, Place, StoredBatch};
use varve_env::disk::Disk;
use varve_types::{Offset, PartitionId, Timestamp};

/// Number of bytes that are read at once.
pub(crate) const SCAN_BYTES: usize = 1024 * 1024;

/// A part of the archive of a partition that is not in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchivePart {
    /// A batch, and the offsets in it that are neither trimmed nor in an earlier part.
    Batch(StoredBatch, Range<Offset>),
    /// Offsets whose records this replica lacks, or cannot read. Compaction may have removed some of them anyway.
    Missing(Range<Offset>),
    /// Offsets whose records this replica lacks because they are in the store of the cluster, or in a backup.
    InStore(Range<Offset>, Place),
}

/// The archive of a partition that is not in use.
pub(crate) struct ArchiveScan<'a> {
    disk: &'a dyn Disk,
    pub(crate) dir: PathBuf,
    pub(crate) listing: ArchiveListing,
    pub(crate) manifest: Arc<Manifest>,
    log_start: Offset,
    /// The first offset of the segments.
    tail_start: Offset,
    /// The files in which damage was found.
    damaged: BTreeSet<ArchiveName>,
    /// One finding for each of them, until the caller takes it.
    pub(crate) findings: Vec<Finding>,
}

/// Receives the parts of an archive in order, and can end the scan.
type Visit<'a> = &'a mut dyn FnMut(ArchivePart) -> ControlFlow<()>;

/// The offset up to which a scan has got, unless its visitor has ended it.
type Progress = Result<ControlFlow<(), Offset>, FileError>;

impl<'a> ArchiveScan<'a> {
    /// Reads the manifest of the partition in `partition_dir`, and lists its archive files.
    pub(crate) fn open(disk: &'a dyn Disk, partition_dir: &Path, id: PartitionId) -> Result<Self, OpenError> {
        let (state, tail_start) = read_end_state(disk, partition_dir, id)?;
        let dir = partition_dir.join(ARCHIVE_DIR);
        Ok(Self {
            disk,
            listing: ArchiveListing::read(disk, &dir)?.unwrap_or_default(),
            dir,
            manifest: state.manifest,
            log_start: state.log_start_offset,
            tail_start,
            damaged: BTreeSet::new(),
            findings: Vec::new(),
        })
    }

    /// The offsets that the archive must provide, in order, each with its file. The last range has none: it is between
    /// the manifest's end and the tail, and empty unless the replica was stopped while it caught up from a snapshot.
    pub(crate) fn ranges(&self) -> Vec<(Range<Offset>, Option<FileEntry>)> {
        let files = self.manifest.files().iter();
        let listed = files.map(|file| (file.start.max(self.log_start)..file.end, Some(*file)));
        let end = self.manifest.end().max(self.log_start);
        listed.chain([(end..self.tail_start.max(end), None)]).collect()
    }

    /// Visits the whole archive. Returns the offset from which the records must be read from the tail.
    pub(crate) fn read_all(&mut self, visit: Visit<'_>) -> Progress {
        let mut reached = self.log_start;
        for (range, listed) in self.ranges() {
            match self.read_range(range.clone(), listed, visit)? {
                ControlFlow::Continue(end) if end == range.end => reached = end,
                ended => return Ok(ended),
            }
        }
        Ok(ControlFlow::Continue(reached))
    }

    /// Visits a range, from its `listed` file as far as possible. Ends early where only the tail has the next offset.
    pub(crate) fn read_range(
        &mut self,
        range: Range<Offset>,
        listed: Option<FileEntry>,
        visit: Visit<'_>,
    ) -> Progress {
        let sources = self.sources(&range, listed);
        let mut next = range.start;
        'range: while next < range.end {
            let from = next;
            let containing = || sources.iter().filter(|file| (file.start..file.end).contains(&from));
            for file in containing() {
                match self.read_file(file, from..file.end.min(range.end), visit)? {
                    ControlFlow::Continue(reached) => next = reached,
                    stopped => return Ok(stopped),
                }
                if next > from {
                    continue 'range;
                }
            }
            if from >= self.tail_start {
                break;
            }
            let later_starts = sources.iter().map(|file| file.start).filter(|start| *start > from);
            let after_damage = containing().map(|file| self.first_readable(file, from));
            next = later_starts.chain(after_damage).fold(range.end.min(self.tail_start), Offset::min);
            let part = match listed.filter(|file| !file.is_local()) {
                Some(file) => ArchivePart::InStore(from..next, file.place),
                None => ArchivePart::Missing(from..next),
            };
            if visit(part).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(next))
    }

    /// Visits the batches of one file in a range, up to the first damage.
    pub(crate) fn read_file(&mut self, file: &FileEntry, range: Range<Offset>, visit: Visit<'_>) -> Progress {
        let name = ArchiveName::of(file);
        let path = name.path(&self.dir);
        let mut next = range.start;
        let mut read = || -> Result<ControlFlow<(), Offset>, FormatError> {
            let reader = open_reader(self.disk, &path, file)?;
            while next < range.end {
                let batches = reader.read_for_compaction(next, SCAN_BYTES)?;
                if batches.is_empty() {
                    break;
                }
                for (stored, _) in batches {
                    let end = stored.batch.last_offset().next().min(range.end);
                    let wanted = stored.batch.base_offset().max(next)..end;
                    next = end;
                    if !wanted.is_empty() && visit(ArchivePart::Batch(stored, wanted)).is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
            }
            Ok(ControlFlow::Continue(range.end))
        };
        let (position, reason) = match read() {
            Ok(progress) => return Ok(progress),
            Err(error) => as_damage(&path, error)?,
        };
        if self.damaged.insert(name) {
            let what = reason.to_owned();
            self.findings.push(Finding { severity: Severity::Damage, file: path, position, what });
        }
        Ok(ControlFlow::Continue(next))
    }

    /// The files on the disk with offsets of a range: the listed one first, then the newest.
    fn sources(&self, range: &Range<Offset>, listed: Option<FileEntry>) -> Vec<FileEntry> {
        let listed_name = listed.as_ref().map(ArchiveName::of);
        let overlaps = |name: &ArchiveName| name.start < range.end && range.start < name.end;
        let mut files: Vec<_> = self.listing.files.iter().filter(|(name, _)| overlaps(name)).collect();
        files.sort_by_key(|(name, _)| (Some(**name) != listed_name, Reverse(name.version)));
        let entry = |(name, size_bytes): (&ArchiveName, &u64)| {
            listed.filter(|_| Some(*name) == listed_name).unwrap_or_else(|| unlisted_entry(name, *size_bytes))
        };
        files.into_iter().map(entry).collect()
    }

    /// The offset after the damage at `damaged` from which a file can be read again; its end if there is none.
    fn first_readable(&self, file: &FileEntry, damaged: Offset) -> Offset {
        let path = ArchiveName::of(file).path(&self.dir);
        let Ok(reader) = open_reader(self.disk, &path, file) else { return file.end };
        let is_readable = |offset: u64| reader.read_for_compaction(Offset::new(offset), 0).is_ok();
        // Doubles the step until a read succeeds, so that it does not skip to later damage, and then bisects.
        let mut bad = damaged.get();
        let mut good = file.end.get();
        let mut step = 1;
        while good - bad > 1 {
            let probe = bad + step.min((good - bad) / 2);
            if is_readable(probe) {
                good = probe;
            } else {
                bad = probe;
                step = step.saturating_mul(2);
            }
        }
        Offset::new(good)
    }
}

/// The entry of a file that the manifest does not list, with the fields that are needed to read its batches.
fn unlisted_entry(name: &ArchiveName, size_bytes: u64) -> FileEntry {
    FileEntry {
        name: name.hash,
        size_bytes,
        place: Place::Local,
        start: name.start,
        end: name.end,
        version: name.version,
        record_count: 0,
        first_append_time: Timestamp::default(),
        last_append_time: Timestamp::default(),
        max_create_time: Timestamp::default(),
        oldest_deletion: None,
    }
}
