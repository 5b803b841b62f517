//! Opens a log: reads its directory, recovers its end, and repairs the remains of a crash.

use super::archive::ArchiveDir;
use super::state::{LogState, PreviousSegment, new_header, new_slot};
use super::writer::LogWriter;
use crate::atomic_file::{AtomicFileKind, read_atomic};
use crate::chain::{Chain, FoundSegment, TAIL_FILE, read_directory};
use crate::error::UNREADABLE;
use crate::frame::{FrameKind, Salt};
use crate::scan::{ReplayStart, Replayed, read_header, replay};
use crate::segment::{Segment, SegmentList, SegmentName};
use crate::segment_file::{ShutdownCheckpoint, create_segment, delete_segment, read_checkpoint};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::shared::Shared;
use crate::sparse_index::SparseIndex;
use crate::tail_cache::TailCache;
use crate::window::Window;
use crate::{Damage, EndState, EntryKind, FileError, LogId, OpenError, PartitionConfig, Retention};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_env::disk::{Disk, DiskFile, OpenMode};
use varve_types::{Index, Offset, PartitionId, Timestamp};

/// Number of bytes that are rewritten at once.
const REWRITE_BYTES: u64 = 1024 * 1024;

/// Creates the first segment of a new log in `dir`.
pub(crate) fn create_first_segment(
    shared: &Shared,
    dir: &Path,
    partition: PartitionId,
    config: &PartitionConfig,
) -> Result<(), OpenError> {
    let state = EndState::default();
    let header = new_header(partition, &*shared.entropy, 1, None, &state, Index::new(0));
    let path = dir.join(SegmentName { first_index: header.first_index, sequence: header.sequence }.log());
    create_segment(shared, &path, &header, &state, config.segment_bytes)?;
    Ok(())
}

/// The parts of a log that was opened.
pub(crate) struct RecoveredLog {
    pub(super) state: LogState,
    pub(super) writer: LogWriter,
    pub(super) archive: ArchiveDir,
}

/// Opens the log in `dir`. A damaged log does not open.
pub(crate) fn recover(
    shared: &Shared,
    dir: &Path,
    partition: PartitionId,
    config: &PartitionConfig,
) -> Result<RecoveredLog, OpenError> {
    let disk = shared.salvage_disk();
    let found = read_directory(&disk, dir, partition)?;
    for path in &found.temporaries {
        shared.disk.remove_file(path).map_err(|e| FileError::new("remove", path, e))?;
    }
    for path in &found.unknown {
        tracing::warn!(path = %path.display(), "ignoring an unknown file");
    }
    let next_segment_sequence = found.segments.iter().map(|f| f.segment.sequence).max().unwrap_or(0) + 1;
    let chain = Chain::of(found, dir)?;
    let mut recovered = RecoveredEnd::read(&disk, dir, &chain.kept, config, OpenMode::Write)?;
    for (file, position) in disk.unreadable() {
        tracing::error!(%partition, file = %file.display(), position, "the disk cannot read a part of the file");
        if chain.kept.last().is_some_and(|last| last.segment.path == file) {
            recovered.note_unreadable(file);
        }
    }
    if let Some(damage) = recovered.damage.as_ref().or(chain.damage.as_ref()) {
        return Err(OpenError::Damaged(damage.clone()));
    }
    let tail_start = find_tail_start(&disk, &chain, &recovered.state)?;
    let mut recovery =
        Recovery { shared, dir, partition, config, next_segment_sequence, chain, recovered, tail_start };
    let (state, writer) = recovery.finish()?;
    Ok(RecoveredLog { state, writer, archive: ArchiveDir::open(shared, dir)? })
}

/// The state at the end of the log in `dir`, as far as damage lets it be read. Changes nothing. Without an archive, the
/// log start offset is at least the first offset of the segments. That offset is returned too.
pub(crate) fn read_end_state(
    disk: &dyn Disk,
    dir: &Path,
    partition: PartitionId,
) -> Result<(EndState, Offset), OpenError> {
    let found = read_directory(disk, dir, partition)?;
    let has_archive = found.has_archive;
    let chain = Chain::of(found, dir)?;
    let config = PartitionConfig::default();
    let mut end = RecoveredEnd::read(disk, dir, &chain.kept, &config, OpenMode::Read)?.state;
    let first_offset = find_tail_start(disk, &chain, &end)?;
    if !has_archive && end.manifest.files().is_empty() {
        end.log_start_offset = end.log_start_offset.max(first_offset);
    }
    Ok((end, first_offset))
}

/// The offset of the first record that the segments can have: the end of an import among them, or else the base offset
/// of the first one. `end` is the state after them. Only reads the headers of the few entries before the first record.
fn find_tail_start(disk: &dyn Disk, chain: &Chain, end: &EndState) -> Result<Offset, FileError> {
    let first_offset = chain.kept.first().and_then(|first| first.segment.base_offset()).unwrap_or_default();
    if first_offset > Offset::default() || end.manifest.version() == 0 {
        return Ok(first_offset);
    }
    // Only the last segment that begins at 0 can have the entry that ends after 0.
    let segments = SegmentList::new(chain.segments());
    let slot = &segments.all()[segments.place_of_offset(first_offset)];
    let Ok(header) = slot.segment.header else { return Ok(first_offset) };
    let failed = |e| FileError::new("read", &slot.segment.path, e);
    let file = disk.open(&slot.segment.path, OpenMode::Read).map_err(failed)?;
    let mut window = Window::new(&*file, slot.end).with_read_ahead(0);
    let mut position = header.first_position;
    // Reads of the tail report damage. A frame after the end of the log is left from a torn write.
    while let Ok(frame) = read_header(&mut window, Salt::new(header.incarnation), position).map_err(failed)?
        && frame.index < end.next_index()
        && frame.record_count == 0
    {
        if frame.kind == FrameKind::Entry(EntryKind::Import) && frame.base_offset > first_offset {
            return Ok(frame.base_offset);
        }
        position += frame.frame_len();
    }
    Ok(first_offset)
}

/// The end of a log, as recovered from its last segment.
struct RecoveredEnd {
    state: EndState,
    sparse_index: SparseIndex,
    /// Position after the last valid frame.
    position: u64,
    damage: Option<Damage>,
    /// Whether valid frames that were never durable exist after the end.
    leftovers: bool,
    /// Whether everything is durable, because nothing was written since a clean shutdown.
    clean: bool,
    /// Position from which entries must be rewritten, because they may exist in the page cache only.
    unconfirmed_from: u64,
    len_bytes: u64,
}

impl RecoveredEnd {
    /// Opens the last segment with `mode`, and changes nothing.
    fn read(
        disk: &dyn Disk,
        dir: &Path,
        kept: &[FoundSegment],
        config: &PartitionConfig,
        mode: OpenMode,
    ) -> Result<Self, OpenError> {
        let last = kept.last().expect("a chain has at least one segment");
        let segment = &last.segment;
        let header = match segment.header {
            Ok(header) => header,
            Err(reason) => {
                let state = state_before_last(disk, kept, config)?;
                return Ok(Self::unreadable(state, segment, reason, last.len_bytes));
            }
        };
        let file = disk.open(&segment.path, mode);
        let file = file.map_err(|e| FileError::new("open", &segment.path, e))?;
        let shutdown = read_shutdown_checkpoint(disk, dir).filter(|shutdown| shutdown.belongs_to(&header));
        // A clean shutdown has synced all entries up to this one and before this position.
        let last_synced = shutdown.as_ref().and_then(|shutdown| shutdown.state.last);
        let synced_end = shutdown.as_ref().map_or(0, |shutdown| shutdown.position);
        let (start, checkpoint_damage) = match shutdown {
            Some(shutdown) if shutdown.is_usable(&header, last.len_bytes) => {
                let ShutdownCheckpoint { position, state, sparse_index, .. } = shutdown;
                (ReplayStart { position, state, sparse_index }, None)
            }
            _ => start_at_head(&*file, segment, &header)?,
        };
        let mut window = Window::new(&*file, last.len_bytes);
        let replayed = replay(&mut window, &header, start, Index::new(u64::MAX), config.producers_max);
        let Replayed { scanned, state, sparse_index, unconfirmed_from } =
            replayed.map_err(|error| error.into_open_error(&segment.path))?;
        let gap_damage = scanned.gaps.first().map(|gap| gap.in_file(&segment.path));
        let missing_entries = (synced_end > scanned.end).then(|| Damage {
            file: segment.path.clone(),
            position: scanned.end,
            first_index: state.next_index(),
            last_index: last_synced.map(|last| last.index),
            reason: "entries are missing that were synced before a clean shutdown",
        });
        Ok(Self {
            state,
            sparse_index,
            position: scanned.end,
            damage: checkpoint_damage.or(gap_damage).or(missing_entries),
            leftovers: scanned.leftovers,
            clean: synced_end == scanned.end && !scanned.leftovers,
            unconfirmed_from,
            len_bytes: last.len_bytes,
        })
    }

    /// Records that the disk cannot read a part of the last segment. This is always damage: after the last entry, the
    /// unreadable part looks like a torn tail, and would be cut off.
    fn note_unreadable(&mut self, file: PathBuf) {
        self.damage.get_or_insert(Damage {
            file,
            position: self.position,
            first_index: self.state.next_index(),
            last_index: None,
            reason: UNREADABLE,
        });
    }

    /// The end of a log whose last segment is unreadable: the state before that segment, as far as it is known.
    fn unreadable(state: EndState, segment: &Segment, reason: &'static str, len_bytes: u64) -> Self {
        let damage = Damage {
            file: segment.path.clone(),
            position: 0,
            first_index: segment.first_index,
            last_index: None,
            reason,
        };
        Self {
            state,
            sparse_index: SparseIndex::default(),
            position: len_bytes,
            damage: Some(damage),
            leftovers: false,
            clean: false,
            unconfirmed_from: len_bytes,
            len_bytes,
        }
    }

    /// Rewrites and syncs the entries that no frame confirms as durable. After a failed sync, they may exist in the
    /// page cache only, where they look as if they had been written.
    fn make_durable(&self, disk: &dyn Disk, path: &Path) -> Result<(), FileError> {
        // Not through the file that was read: it returns zeros instead of new disk failures.
        let file = disk.open(path, OpenMode::Write).map_err(|e| FileError::new("open", path, e))?;
        let mut position = self.unconfirmed_from;
        while position < self.position {
            let len = (self.position - position).min(REWRITE_BYTES);
            let mut buffer = vec![0; usize::try_from(len).expect("REWRITE_BYTES fits")];
            file.read_exact_at(&mut buffer, position).map_err(|e| FileError::new("read", path, e))?;
            file.write_all_at(&mut [IoSlice::new(&buffer)], position)
                .map_err(|e| FileError::new("write", path, e))?;
            position += len;
        }
        file.sync_data().map_err(|e| FileError::new("sync", path, e))
    }
}

struct Recovery<'a> {
    shared: &'a Shared,
    dir: &'a Path,
    partition: PartitionId,
    config: &'a PartitionConfig,
    next_segment_sequence: u64,
    chain: Chain,
    recovered: RecoveredEnd,
    tail_start: Offset,
}

impl Recovery<'_> {
    fn finish(&mut self) -> Result<(LogState, LogWriter), OpenError> {
        let mut segments = SegmentList::new(self.chain.segments());
        // The last segment may be deleted below, if it has no entries. `delete_segment` would not reuse its file while
        // `kept` refers to the segment.
        self.chain.kept.clear();
        segments.last_mut().end = self.recovered.position;
        if !self.recovered.clean {
            self.recovered.make_durable(&*self.shared.disk, &segments.last().segment.path)?;
            self.shared.disk.sync_dir(self.dir).map_err(|e| FileError::new("sync", self.dir, e))?;
        }
        let mut log = self.state(segments);
        let writer = if self.recovered.leftovers {
            self.continue_in_new_segment(&mut log)?
        } else {
            let last = Arc::clone(&log.segments.last().segment);
            LogWriter::new(last, self.recovered.position, self.recovered.len_bytes)
        };
        log.old_data_ticks = writer.old_data_ticks();
        for segment in self.chain.superseded.drain(..) {
            delete_segment(self.shared, &segment)?;
        }
        Ok((log, writer))
    }

    fn state(&self, segments: SegmentList) -> LogState {
        let end_state = self.recovered.state.clone();
        let last_header = segments.last().segment.header;
        LogState {
            sparse_index: self.recovered.sparse_index.clone(),
            durable_below: end_state.next_index().max(segments.last().segment.first_index),
            committed: None,
            tail_start: self.tail_start,
            next_segment_sequence: self.next_segment_sequence,
            retention: Retention::default(),
            first_record_time: last_header.map_or(Timestamp::default(), |header| header.last_append_time),
            cache: TailCache::new(self.config.tail_cache_bytes, Arc::clone(&self.shared.budget)),
            queued_bytes: 0,
            queued_entries: 0,
            truncating: false,
            stopped: None,
            damage: None,
            has_appended: false,
            idle: self.recovered.clean,
            old_data_ticks: None,
            segments,
            end_state,
        }
    }

    /// Continues the log in a new segment, as after a truncation. The tail was torn, and valid frames that were never
    /// durable exist after it; they must not become a part of the log.
    fn continue_in_new_segment(&mut self, log: &mut LogState) -> Result<LogWriter, OpenError> {
        let next_index = log.next_index();
        let sparse_index = std::mem::take(&mut log.sparse_index);
        let last = log.segments.last_mut();
        let torn_path = last.segment.path.clone();
        let (previous, reset) = if next_index > last.segment.first_index {
            let sequence = last.segment.sequence;
            let end = last.end;
            let max_create_time = sparse_index.max_create_time();
            last.next_index = next_index;
            last.sparse_index = Some(Arc::new(sparse_index));
            (Some(PreviousSegment { sequence, end, max_create_time }), false)
        } else {
            // The last segment has no entries. The new one replaces it.
            let header = last.segment.header.expect("a damaged log is not continued");
            let replaced = log.segments.take_from(next_index).into_iter().map(|slot| slot.segment);
            self.chain.superseded.extend(replaced);
            (PreviousSegment::of(&header), header.reset)
        };
        let sequence = log.next_segment_sequence;
        let entropy = &*self.shared.entropy;
        log.next_segment_sequence += 1;
        let header = new_header(self.partition, entropy, sequence, previous, &log.end_state, next_index);
        let header = SegmentHeader { reset, ..header };
        let segment = Arc::new(Segment::new(self.dir, header));
        let segment_bytes = self.config.segment_bytes;
        let created = create_segment(self.shared, &segment.path, &header, &log.end_state, segment_bytes);
        let (_, len_bytes) = created?;
        // If the torn segment has reused a file, records of a deleted segment follow its entries.
        let torn = self.shared.disk.open(&torn_path, OpenMode::Write);
        let shortened = torn.and_then(|torn| torn.set_len(self.recovered.position));
        shortened.map_err(|e| FileError::new("shorten", &torn_path, e))?;
        log.segments.push(new_slot(&segment, &header));
        Ok(LogWriter::new(segment, header.first_position, len_bytes))
    }
}

/// The state before the last segment, whose header is unreadable. Replays the last readable segment before it, up to
/// the first index of the next segment: a truncation has removed any later entries.
fn state_before_last(
    disk: &dyn Disk,
    kept: &[FoundSegment],
    config: &PartitionConfig,
) -> Result<EndState, OpenError> {
    let first_index = |place: usize| kept[place].segment.first_index;
    let last_place = kept.len() - 1;
    let mut state = EndState::default();
    for place in (0..last_place).rev() {
        if let Ok(header) = kept[place].segment.header {
            state = state_until(disk, &kept[place], &header, first_index(place + 1), config)?;
            break;
        }
    }
    let before_last = first_index(last_place).prev();
    if state.last.map(|last| last.index) != before_last {
        // The segments between them are unreadable too, so only the index is known.
        let term = state.last.unwrap_or_default().term;
        state.last = before_last.map(|index| LogId { term, index });
    }
    Ok(state)
}

/// The state before entry `until`, from one segment, as far as it can be read.
fn state_until(
    disk: &dyn Disk,
    found: &FoundSegment,
    header: &SegmentHeader,
    until: Index,
    config: &PartitionConfig,
) -> Result<EndState, OpenError> {
    let path = &found.segment.path;
    let file = disk.open(path, OpenMode::Read).map_err(|e| FileError::new("open", path, e))?;
    let (start, _) = start_at_head(&*file, &found.segment, header)?;
    let mut window = Window::new(&*file, found.len_bytes);
    let replayed = replay(&mut window, header, start, until, config.producers_max);
    Ok(replayed.map_err(|error| error.into_open_error(path))?.state)
}

/// The state at the start of a segment, and the damage of its checkpoint, if any.
fn start_at_head(
    file: &dyn DiskFile,
    segment: &Segment,
    header: &SegmentHeader,
) -> Result<(ReplayStart, Option<Damage>), OpenError> {
    let read = read_checkpoint(file, header).map_err(|e| FileError::new("read", &segment.path, e))?;
    let (state, damage) = match read {
        Ok(state) => (state, None),
        Err(reason) => {
            let file = segment.path.clone();
            let position = SEGMENT_HEADER_BYTES as u64;
            let damage = Damage { file, position, first_index: header.first_index, last_index: None, reason };
            (state_of_header(header), Some(damage))
        }
    };
    let sparse_index = SparseIndex::default();
    Ok((ReplayStart { position: header.first_position, state, sparse_index }, damage))
}

/// The state as far as the header contains it, for a damaged checkpoint. All existing records are readable then, since
/// the log start is unknown.
fn state_of_header(header: &SegmentHeader) -> EndState {
    EndState {
        next_offset: header.base_offset,
        last: header.previous_entry,
        last_append_time: header.last_append_time,
        ..EndState::default()
    }
}

fn read_shutdown_checkpoint(disk: &dyn Disk, dir: &Path) -> Option<ShutdownCheckpoint> {
    match read_atomic(disk, &dir.join(TAIL_FILE), AtomicFileKind::Tail) {
        Ok(content) => ShutdownCheckpoint::decode(content?),
        Err(error) => {
            // The checkpoint only saves time: without it, the whole segment is read.
            tracing::warn!(?error, "ignoring the invalid checkpoint of the last clean shutdown");
            None
        }
    }
}
