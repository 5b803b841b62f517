//! Verifies all checksums of a data directory that is not in use.

use crate::archive_file::{ARCHIVE_DIR, ArchiveName, WRONG_HASH, WRONG_SIZE};
use crate::archive_scan::{ArchivePart, ArchiveScan, SCAN_BYTES};
use crate::atomic_file::{AtomicFileError, AtomicFileKind, read_atomic};
use crate::chain::{Chain, FoundSegment, SNAPSHOT_FILE, TAIL_FILE, read_directory};
use crate::error::UNREADABLE;
use crate::frame::{FrameHeader, FrameKind, Salt};
use crate::removal::is_quarantined;
use crate::scan::{Expected, ScanError, Scanned, scan, to_entry};
use crate::segment::Slot;
use crate::segment_file::{ShutdownCheckpoint, read_checkpoint};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::sparse_index::{IndexPoint, SparseIndex};
use crate::storage::{CLOCK_FILE, NODE_FILE, PARTITIONS_DIR, VOTES_FILE, lock_shared, parse_partition};
use crate::window::Window;
use crate::{Damage, Entry, EntryKind, FileError, OpenError, votes};
use bytes::{Buf, Bytes};
use std::io::{self, ErrorKind};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_archive::{FileEntry, FileHasher, FileName};
use varve_env::disk::{Disk, OpenMode, SalvageDisk};
use varve_types::{Batch, Index, Offset, PartitionId};

/// The severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// No problem: an unknown file, or remains of a crash that the next start removes.
    Note,
    /// No loss: a derived file, such as an index, will be rebuilt.
    Rebuilt,
    /// Durable data cannot be read.
    Damage,
}

/// A result of the verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The severity.
    pub severity: Severity,
    /// The file.
    pub file: PathBuf,
    /// Position in the file in bytes; 0 if the finding concerns the whole file.
    pub position: u64,
    /// A description.
    pub what: String,
}

/// Totals of a verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Partitions.
    pub partitions: u64,
    /// Segments.
    pub segments: u64,
    /// Local archive files that a manifest lists, and that exist.
    pub archive_files: u64,
    /// Valid entries.
    pub entries: u64,
    /// Records in valid batches. Those in both a segment and an archive file count twice.
    pub records: u64,
    /// Bytes of segments and archive files that were read.
    pub bytes: u64,
    /// Number of findings with [`Severity::Damage`].
    pub damaged: u64,
}

/// Verifies all checksums in the data directory `dir` and passes each finding to `report`. Writes nothing, so the
/// directory may be mounted read-only. Memory is limited by the largest entry. Blocks until the whole directory was
/// read.
///
/// # Errors
/// If `dir` is no data directory, is in use by another process, or cannot be listed, or if access to a file is denied.
/// Damage is no error, and neither is a partition that the disk cannot read: see [`Summary::damaged`].
pub fn verify(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    report: &mut dyn FnMut(Finding),
) -> Result<Summary, OpenError> {
    let salvage = SalvageDisk::new(Arc::clone(disk));
    let disk = &**disk;
    let _lock = lock_shared(disk, dir)?;
    let partitions = dir.join(PARTITIONS_DIR);
    let listed = disk.list(&partitions).map_err(|e| FileError::new("list", &partitions, e))?;
    let mut ignore = |_: Entry| ControlFlow::Continue(());
    let summary = Summary::default();
    let mut verifier = Verifier { disk, segment_disk: &salvage, visit_entry: &mut ignore, report, summary };
    verifier.verify_atomic_file(&dir.join(NODE_FILE), AtomicFileKind::Node, Severity::Damage, |_| true)?;
    verifier.verify_atomic_file(&dir.join(CLOCK_FILE), AtomicFileKind::Clock, Severity::Rebuilt, |_| true)?;
    if let Err(error) = votes::read_file(disk, &dir.join(VOTES_FILE)) {
        verifier.add_failure(Severity::Damage, &dir.join(VOTES_FILE), error)?;
    }
    for entry in listed.iter().filter(|entry| entry.is_dir) {
        let path = partitions.join(&entry.name);
        match parse_partition(&entry.name) {
            Some(id) => {
                let verified = verifier.verify_partition(&path, id);
                if let Err(error) = verified.and_then(|()| verifier.verify_archive(&path, id)) {
                    verifier.add_failure(Severity::Damage, &path, error)?;
                }
            }
            None if is_quarantined(&entry.name) => {
                verifier.add_note(&path, "the directory is quarantined and was not verified")
            }
            None => verifier.add_note(
                &path,
                "this is no partition directory: it is incomplete, partly removed, or unknown",
            ),
        }
    }
    for (file, position) in salvage.unreadable() {
        verifier.add_damage(&file, position, UNREADABLE.to_owned());
    }
    Ok(verifier.summary)
}

/// Verifies the partition `id` in `dir` like [`verify`], without its archive, and passes its valid entries to
/// `visit_entry`, in order. Ends after the segment in which `visit_entry` returns `Break`.
pub(crate) fn verify_partition(
    disk: &dyn Disk,
    dir: &Path,
    id: PartitionId,
    visit_entry: &mut dyn FnMut(Entry) -> ControlFlow<()>,
    report: &mut dyn FnMut(Finding),
) -> Result<(), OpenError> {
    let summary = Summary::default();
    Verifier { disk, segment_disk: disk, visit_entry, report, summary }.verify_partition(dir, id)
}

struct Verifier<'a> {
    disk: &'a dyn Disk,
    /// Reads the segments, of which the intact parts are verified even if others are unreadable.
    segment_disk: &'a dyn Disk,
    visit_entry: &'a mut dyn FnMut(Entry) -> ControlFlow<()>,
    report: &'a mut dyn FnMut(Finding),
    summary: Summary,
}

impl Verifier<'_> {
    fn verify_partition(&mut self, dir: &Path, id: PartitionId) -> Result<(), OpenError> {
        self.summary.partitions += 1;
        let found = read_directory(self.segment_disk, dir, id)?;
        for path in &found.temporaries {
            self.add_note(path, "the file is incomplete; the next start removes it");
        }
        for path in &found.unknown {
            self.add_note(path, "the file is unknown to this version");
        }
        let mut shutdown = None;
        self.verify_atomic_file(&dir.join(TAIL_FILE), AtomicFileKind::Tail, Severity::Rebuilt, |content| {
            shutdown = ShutdownCheckpoint::decode(content);
            shutdown.is_some()
        })?;
        let chain = match Chain::of(found, dir) {
            Ok(chain) => chain,
            Err(error) => {
                self.add_damage(dir, 0, error.to_string());
                return Ok(());
            }
        };
        for segment in &chain.superseded {
            self.add_note(&segment.path, "a truncation has superseded the file; the next start removes it");
        }
        if let Some(damage) = chain.damage.clone() {
            self.report_damage(&damage);
        }
        let segments = chain.segments();
        let severity = if needs_snapshot(segments.first()) { Severity::Damage } else { Severity::Rebuilt };
        self.verify_atomic_file(&dir.join(SNAPSHOT_FILE), AtomicFileKind::Snapshot, severity, |_| true)?;
        for (slot, found) in segments.iter().zip(&chain.kept) {
            if self.verify_segment(slot, found, shutdown.as_ref())?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Verifies the local files that the manifest at the end of the log lists.
    fn verify_archive(&mut self, dir: &Path, id: PartitionId) -> Result<(), OpenError> {
        let mut scan = match ArchiveScan::open(self.segment_disk, dir, id) {
            Ok(scan) => scan,
            // The log is unreadable, which was reported, and there is nothing else to verify.
            Err(_) if matches!(self.disk.exists(&dir.join(ARCHIVE_DIR)), Ok(false)) => return Ok(()),
            Err(error) => return Err(error),
        };
        for path in &scan.listing.temporaries {
            self.add_note(path, "the file is incomplete; the next start removes it");
        }
        for path in &scan.listing.unknown {
            self.add_note(path, "the file is unknown to this version");
        }
        for name in scan.listing.files.keys().filter(|name| !name.is_listed(&scan.manifest)) {
            self.add_note(
                &name.path(&scan.dir),
                "the manifest does not list the file: it is new, was replaced, or has moved to a store",
            );
        }
        for (range, listed) in scan.ranges() {
            if listed.is_some_and(|file| !file.is_local()) {
                continue;
            }
            match listed.filter(|file| scan.listing.files.contains_key(&ArchiveName::of(file))) {
                Some(file) => self.verify_archive_file(&mut scan, &file)?,
                None => self.verify_substitutes(&mut scan, range, listed)?,
            }
        }
        Ok(())
    }

    /// Verifies the batches of an archive file, and then its SHA-256, which covers all other bytes too.
    fn verify_archive_file(&mut self, scan: &mut ArchiveScan<'_>, file: &FileEntry) -> Result<(), FileError> {
        let name = ArchiveName::of(file);
        let path = name.path(&scan.dir);
        self.summary.archive_files += 1;
        self.summary.bytes += file.size_bytes;
        if scan.listing.files.get(&name) != Some(&file.size_bytes) {
            self.add_damage(&path, 0, WRONG_SIZE.to_owned());
            return Ok(());
        }
        let mut count = |part| {
            if let ArchivePart::Batch(stored, _) = part
                && !stored.batch.is_marker()
            {
                self.summary.records += u64::from(stored.batch.record_count());
            }
            ControlFlow::Continue(())
        };
        let _reached = scan.read_file(file, file.start..file.end, &mut count)?;
        if let Some(finding) = scan.findings.pop() {
            self.add_damage(&path, finding.position, finding.what);
        } else if hash_file(self.segment_disk, &path).map_err(|e| FileError::new("read", &path, e))?
            != file.name
        {
            self.add_damage(&path, 0, WRONG_HASH.to_owned());
        }
        Ok(())
    }

    /// Reports a range whose file does not exist. This is damage unless other files or the tail have its records.
    fn verify_substitutes(
        &mut self,
        scan: &mut ArchiveScan<'_>,
        range: Range<Offset>,
        listed: Option<FileEntry>,
    ) -> Result<(), FileError> {
        let path = listed.map_or_else(|| scan.dir.clone(), |file| ArchiveName::of(&file).path(&scan.dir));
        let mut is_complete = true;
        let mut report_missing = |part| {
            if let ArchivePart::Missing(Range { start, end }) = part {
                is_complete = false;
                let last = end.prev().unwrap_or_default();
                self.add_damage(
                    &path,
                    0,
                    format!("a file is missing, with the records at offsets {start} to {last}"),
                );
            }
            ControlFlow::Continue(())
        };
        let _reached = scan.read_range(range, None, &mut report_missing)?;
        for Finding { severity, file, position, what } in scan.findings.drain(..) {
            self.add_finding(severity, &file, position, what);
        }
        if is_complete && listed.is_some() {
            self.add_note(&path, "the file was not fetched yet; older files or segments have its records");
        }
        Ok(())
    }

    fn verify_segment(
        &mut self,
        slot: &Slot,
        found: &FoundSegment,
        shutdown: Option<&ShutdownCheckpoint>,
    ) -> Result<ControlFlow<()>, OpenError> {
        self.summary.segments += 1;
        let path = &slot.segment.path;
        // `Chain` has already reported an unreadable header.
        let Ok(header) = slot.segment.header else { return Ok(ControlFlow::Continue(())) };
        let failed = |e| FileError::new("read", path, e);
        let file = self.segment_disk.open(path, OpenMode::Read).map_err(failed)?;
        if let Err(reason) = read_checkpoint(&*file, &header).map_err(failed)? {
            self.add_damage(path, SEGMENT_HEADER_BYTES as u64, reason.to_owned());
        }
        let is_last = slot.next_index.get() == u64::MAX;
        let end = if is_last { found.len_bytes } else { slot.end };
        let index = self.read_index(slot, &header)?;
        let mut pass = SegmentPass {
            visit_entry: &mut *self.visit_entry,
            flow: ControlFlow::Continue(()),
            next_index: slot.next_index,
            points: index.points(),
            has_wrong_point: false,
            bad_batches: Vec::new(),
            entries: 0,
            records: 0,
        };
        let mut window = Window::new(&*file, end);
        let scanned = pass.run(&mut window, &header).map_err(|error| error.into_open_error(path))?;
        let SegmentPass { flow, points, has_wrong_point, bad_batches, entries, records, .. } = pass;
        // The remaining points are after the last entry. Points of damaged frames cannot be compared, so damage to the
        // segment must not be reported as a wrong index.
        let is_index_wrong = scanned.gaps.is_empty() && (has_wrong_point || !points.is_empty());
        self.summary.bytes += end;
        self.summary.entries += entries;
        self.summary.records += records;
        if is_index_wrong {
            self.add_finding(
                Severity::Rebuilt,
                &slot.segment.index_path(),
                0,
                "the index does not match its segment".to_owned(),
            );
        }
        for (position, what) in bad_batches {
            self.add_damage(path, position, what);
        }
        self.report_gaps(slot, &scanned, is_last);
        let shutdown = shutdown.filter(|shutdown| is_last && shutdown.belongs_to(&header));
        if shutdown.is_some_and(|shutdown| shutdown.position > scanned.end) && scanned.gaps.is_empty() {
            let what = "entries are missing that were synced before a clean shutdown";
            self.add_damage(path, scanned.end, what.to_owned());
        }
        Ok(flow)
    }

    fn report_gaps(&mut self, slot: &Slot, scanned: &Scanned, is_last: bool) {
        let path = slot.segment.path.clone();
        for gap in &scanned.gaps {
            self.report_damage(&gap.in_file(&path));
        }
        let has_no_gap = scanned.gaps.is_empty();
        if has_no_gap && !is_last && scanned.end != slot.end {
            self.add_damage(&path, scanned.end, "entries are missing at the segment's end".to_owned());
        }
        if has_no_gap && is_last && scanned.leftovers {
            let what = "the last write was torn by a crash; no durable data is lost, and the next start truncates it";
            self.add_finding(Severity::Note, &path, scanned.end, what.to_owned());
        }
    }

    /// The index in the segment's index file; empty if there is none or it must be rebuilt.
    fn read_index(&mut self, slot: &Slot, header: &SegmentHeader) -> Result<SparseIndex, OpenError> {
        let path = slot.segment.index_path();
        let mut index = None;
        self.verify_atomic_file(&path, AtomicFileKind::Index, Severity::Rebuilt, |mut content| {
            let is_of_segment =
                content.try_get_u64_le().is_ok_and(|incarnation| incarnation == header.incarnation);
            index = SparseIndex::decode(&mut content).filter(|_| is_of_segment && content.is_empty());
            index.is_some()
        })?;
        let mut index = index.unwrap_or_default();
        index.cut(slot.end);
        Ok(index)
    }

    fn verify_atomic_file(
        &mut self,
        path: &Path,
        kind: AtomicFileKind,
        severity: Severity,
        is_valid: impl FnOnce(Bytes) -> bool,
    ) -> Result<(), OpenError> {
        let what = match read_atomic(self.disk, path, kind) {
            Ok(None) => return Ok(()),
            Ok(Some(content)) if is_valid(content.clone()) => return Ok(()),
            Ok(Some(_)) => "the file is malformed".to_owned(),
            Err(AtomicFileError::Damaged(reason)) => reason.to_owned(),
            Err(AtomicFileError::Newer(version)) => {
                format!("a newer version wrote the file (format {version})")
            }
            Err(AtomicFileError::File(error)) => return self.add_failure(severity, path, error.into()),
        };
        self.add_finding(severity, path, 0, what);
        Ok(())
    }

    /// Reports a file that cannot be read. Fails instead if access is denied, which says nothing about the data.
    fn add_failure(&mut self, severity: Severity, path: &Path, error: OpenError) -> Result<(), OpenError> {
        if matches!(&error, OpenError::File(file) if file.kind() == ErrorKind::PermissionDenied) {
            return Err(error);
        }
        self.add_finding(severity, path, 0, error.to_string());
        Ok(())
    }

    fn report_damage(&mut self, damage: &Damage) {
        let range = match damage.last_index {
            Some(last) => format!("entries {} to {last}", damage.first_index),
            None => format!("entries from {} on", damage.first_index),
        };
        self.add_damage(&damage.file, damage.position, format!("{} ({range})", damage.reason));
    }

    fn add_damage(&mut self, path: &Path, position: u64, what: String) {
        self.add_finding(Severity::Damage, path, position, what);
    }

    fn add_note(&mut self, path: &Path, what: &str) {
        self.add_finding(Severity::Note, path, 0, what.to_owned());
    }

    fn add_finding(&mut self, severity: Severity, path: &Path, position: u64, what: String) {
        self.summary.damaged += u64::from(severity == Severity::Damage);
        (self.report)(Finding { severity, file: path.to_path_buf(), position, what });
    }
}

/// The SHA-256 of a file.
fn hash_file(disk: &dyn Disk, path: &Path) -> io::Result<FileName> {
    let file = disk.open(path, OpenMode::Read)?;
    let len_bytes = file.len_bytes()?;
    let mut hasher = FileHasher::default();
    let mut buffer = Vec::new();
    for position in (0..len_bytes).step_by(SCAN_BYTES) {
        buffer.resize((len_bytes - position).min(SCAN_BYTES as u64) as usize, 0);
        file.read_exact_at(&mut buffer, position)?;
        hasher.update(&buffer);
    }
    Ok(hasher.finish())
}

/// Whether a log that begins with this segment cannot be opened without its snapshot: it has deleted entries, and they
/// had no records, so they were commands. The snapshot of a partition with records only saves time.
fn needs_snapshot(first: Option<&Slot>) -> bool {
    let header = first.and_then(|slot| slot.segment.header.ok());
    header.is_none_or(|header| header.first_index > Index::new(0) && header.base_offset == Offset::new(0))
}

/// Maximum number of malformed batches that are reported for each segment.
const BAD_BATCHES_MAX: usize = 100;

/// One pass over a segment's frames.
struct SegmentPass<'a> {
    visit_entry: &'a mut dyn FnMut(Entry) -> ControlFlow<()>,
    /// The last result of `visit_entry`.
    flow: ControlFlow<()>,
    /// The first index after the segment. Later entries are not visited: a truncation has removed them, but the pass
    /// reads them if the header of the next segment, which contains the position of the cut, is unreadable.
    next_index: Index,
    /// The points of the sparse index that were not compared with the frames yet.
    points: &'a [IndexPoint],
    has_wrong_point: bool,
    bad_batches: Vec<(u64, String)>,
    entries: u64,
    records: u64,
}

impl SegmentPass<'_> {
    fn run(&mut self, window: &mut Window<'_>, header: &SegmentHeader) -> Result<Scanned, ScanError> {
        let expected = Expected {
            index: header.first_index,
            term: header.previous_entry.unwrap_or_default().term,
            base_offset: header.base_offset,
        };
        let mut visit = |frame: &FrameHeader, position: u64, body: &Bytes| self.visit(frame, position, body);
        scan(window, Salt::new(header.incarnation), header.first_position, expected, &mut visit)
    }

    fn visit(&mut self, frame: &FrameHeader, position: u64, body: &Bytes) {
        self.entries += 1;
        self.records += u64::from(frame.record_count);
        if self.flow.is_continue()
            && frame.index < self.next_index
            && let Some(entry) = to_entry(frame, body)
        {
            self.flow = (self.visit_entry)(entry);
        }
        while let Some((point, rest)) = self.points.split_first() {
            if point.position > position {
                break;
            }
            let is_correct = (point.position, point.index, point.base_offset)
                == (position, frame.index, frame.base_offset);
            self.has_wrong_point |= !is_correct;
            self.points = rest;
        }
        if frame.kind != FrameKind::Entry(EntryKind::Batch) || self.bad_batches.len() >= BAD_BATCHES_MAX {
            return;
        }
        match Batch::decode(body.clone()) {
            Ok(batch)
                if batch.base_offset() == frame.base_offset
                    && batch.record_count() == frame.record_count
                    && batch.check_dense().is_ok() =>
            {
                if batch.is_marker() {
                    self.records -= u64::from(frame.record_count);
                }
            }
            Ok(_) => {
                self.bad_batches.push((position, format!("entry {} and its batch disagree", frame.index)))
            }
            Err(error) => self.bad_batches.push((position, format!("entry {}: {error}", frame.index))),
        }
    }
}
