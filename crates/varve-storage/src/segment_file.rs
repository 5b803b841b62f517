//! Creates, deletes and reads the files of segments and their indexes.

use crate::atomic_file::{
    AtomicFileKind, create_or_replace, read_atomic, remove_file, sync_parent, temporary_path, write_atomic,
    write_temporary,
};
use crate::frame::{FRAME_ALIGN, FrameHeader, FrameKind, Salt, frame_len, padding};
use crate::scan::{ScanError, find_header, read_frame, read_header};
use crate::segment::{Segment, Slot};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::shared::Shared;
use crate::sparse_index::{ANY_CREATE_TIME, IndexPoint, NO_CREATE_TIME, SparseIndex};
use crate::window::Window;
use crate::{EndState, EntryKind, FileError, SEGMENT_BYTES_MIN};
use bytes::{Buf, BufMut, Bytes};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use varve_env::disk::{DiskFile, OpenMode};
use varve_types::{Batch, Timestamp};

/// The position of the first entry in a segment that begins with `state`.
pub(crate) fn first_position(state: &EndState) -> u64 {
    SEGMENT_HEADER_BYTES as u64 + frame_len(state.encoded_len())
}

/// Durably creates a segment with the state before its first entry. The file gets its name after it was synced, so an
/// incomplete one is never used as a segment. Returns the file and its length.
pub(crate) fn create_segment(
    shared: &Shared,
    path: &Path,
    header: &SegmentHeader,
    state: &EndState,
    segment_bytes: u64,
) -> Result<(Arc<dyn DiskFile>, u64), FileError> {
    let temporary = temporary_path(path);
    let failed = |action, error| FileError::new(action, &temporary, error);
    // A partition with few records would never use the rest of a long file. The previous segment shows what to expect.
    let reused_bytes_max = header.previous_end.saturating_mul(2).max(SEGMENT_BYTES_MIN).min(segment_bytes);
    // Longer files are shortened, but those of more than twice the length are left to other segments.
    let pooled = shared.pool.take(&temporary, reused_bytes_max.saturating_mul(2));
    let file = match pooled {
        Some(_) => shared.disk.open(&temporary, OpenMode::Write),
        None => create_or_replace(&*shared.disk, &temporary),
    };
    let file = file.map_err(|e| failed("create", e))?;
    let mut len_bytes = pooled.unwrap_or(0);
    if len_bytes > reused_bytes_max {
        // The rest would use disk space for as long as the segment exists, and never contain entries.
        file.set_len(reused_bytes_max).map_err(|e| failed("shorten", e))?;
        len_bytes = reused_bytes_max;
    }
    let head = encode_head(header, state);
    write_temporary(&*shared.disk, &temporary, &*file, &mut [IoSlice::new(&head)])?;
    shared.disk.rename(&temporary, path).map_err(|e| failed("rename into place", e))?;
    sync_parent(&*shared.disk, path)?;
    Ok((file, len_bytes.max(head.len() as u64)))
}

/// Encodes the header block and the checkpoint's frame.
fn encode_head(header: &SegmentHeader, state: &EndState) -> Vec<u8> {
    let body = state.encode();
    let salt = Salt::new(header.incarnation);
    let last = state.last.unwrap_or_default();
    let frame = FrameHeader {
        kind: FrameKind::Checkpoint,
        body_len: u32::try_from(body.len()).expect("a table of producers is bounded far below 4 GiB"),
        body_crc: salt.body_crc(&body),
        record_count: 0,
        term: last.term,
        index: header.first_index,
        append_time: state.last_append_time,
        base_offset: state.next_offset,
        durable_below: header.first_index,
    };
    let mut head = Vec::with_capacity(SEGMENT_HEADER_BYTES + body.len() + 128);
    head.extend_from_slice(&header.encode());
    head.extend_from_slice(&frame.encode(salt));
    head.extend_from_slice(&body);
    head.extend_from_slice(padding(body.len()));
    head
}

/// Reads the state before a segment's first entry. The inner error is the kind of damage.
pub(crate) fn read_checkpoint(
    file: &dyn DiskFile,
    header: &SegmentHeader,
) -> io::Result<Result<EndState, &'static str>> {
    let salt = Salt::new(header.incarnation);
    let mut window = Window::new(file, header.first_position).with_read_ahead(0);
    let (frame, body) = match read_frame(&mut window, salt, SEGMENT_HEADER_BYTES as u64)? {
        Ok(frame) => frame,
        Err(fault) => return Ok(Err(fault.reason())),
    };
    if frame.kind != FrameKind::Checkpoint || frame.index != header.first_index {
        return Ok(Err("the segment's checkpoint is missing"));
    }
    Ok(EndState::decode(body).ok_or("the segment's checkpoint is malformed"))
}

/// Opens a segment's file for reads, or returns the cached handle.
pub(crate) fn open_for_reading(shared: &Shared, segment: &Segment) -> Result<Arc<dyn DiskFile>, FileError> {
    if let Some(file) = shared.files.get(segment.key()) {
        return Ok(file);
    }
    let file = shared.disk.open(&segment.path, OpenMode::Read);
    let file = file.map_err(|e| FileError::new("open", &segment.path, e))?;
    shared.files.insert(segment.key(), Arc::clone(&file));
    if segment.is_dropped() {
        // It was deleted meanwhile. A cached handle would keep its disk space in use.
        shared.files.remove(segment.key());
    }
    Ok(file)
}

/// Durably deletes a segment: first its index, then its file, which can be reused unless it is still being read. Can be
/// repeated after a failure.
pub(crate) fn delete_segment(shared: &Shared, segment: &Arc<Segment>) -> Result<(), FileError> {
    segment.mark_dropped();
    shared.indexes.remove(segment.key());
    let cached_file = shared.files.remove(segment.key());
    let index_path = segment.index_path();
    match shared.disk.remove_file(&index_path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            return Err(FileError::new("remove", &index_path, e));
        }
        _ => {}
    }
    let is_being_read = Arc::strong_count(segment) > 1
        || cached_file.as_ref().is_some_and(|file| Arc::strong_count(file) > 1);
    let path = &segment.path;
    let opened = match cached_file {
        Some(file) => Ok(file),
        None => shared.disk.open(path, OpenMode::Read),
    };
    let file = match opened {
        Ok(file) => file,
        // An earlier attempt has already removed the file.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return sync_parent(&*shared.disk, path),
        Err(e) => return Err(FileError::new("open", path, e)),
    };
    if is_being_read {
        return remove_file(&*shared.disk, path);
    }
    let len_bytes = file.len_bytes().map_err(|e| FileError::new("read", path, e))?;
    drop(file);
    shared.recycle_file(path, len_bytes)
}

/// Writes the sparse index of a completed segment.
pub(crate) fn write_index(shared: &Shared, segment: &Segment, index: &SparseIndex) -> Result<(), FileError> {
    let Ok(header) = &segment.header else { return Ok(()) };
    let mut content = Vec::new();
    content.put_u64_le(header.incarnation);
    index.encode(&mut content);
    write_atomic(&*shared.disk, &segment.index_path(), AtomicFileKind::Index, &content)
}

/// The sparse index of a completed segment.
pub(crate) struct LoadedIndex {
    pub(crate) index: Arc<SparseIndex>,
    /// Whether it was rebuilt without errors, and should be saved.
    pub(crate) must_save: bool,
}

/// Loads the sparse index of a completed segment from memory, from its file, or by reading the segment.
pub(crate) fn load_index(shared: &Shared, slot: &Slot) -> Result<LoadedIndex, FileError> {
    let segment = &*slot.segment;
    if let Some(index) = slot.sparse_index.clone().or_else(|| shared.indexes.get(segment.key())) {
        return Ok(LoadedIndex { index, must_save: false });
    }
    let Ok(header) = &segment.header else {
        return Ok(LoadedIndex { index: Arc::default(), must_save: false });
    };
    let (index, must_save) = match read_index(shared, segment, header, slot.end) {
        Some(index) => (index, false),
        None => rebuild_index(shared, slot, header)?,
    };
    let index = Arc::new(index);
    shared.indexes.insert(segment.key(), Arc::clone(&index));
    Ok(LoadedIndex { index, must_save })
}

fn read_index(shared: &Shared, segment: &Segment, header: &SegmentHeader, end: u64) -> Option<SparseIndex> {
    // If the file is invalid in any way, the index is rebuilt from the segment.
    let mut content = read_atomic(&*shared.disk, &segment.index_path(), AtomicFileKind::Index).ok()??;
    if content.try_get_u64_le().ok()? != header.incarnation {
        return None;
    }
    let mut index = SparseIndex::decode(&mut content)?;
    let is_valid = content.is_empty()
        && index
            .points()
            .first()
            .is_some_and(|p| p.index == header.first_index && p.position == header.first_position);
    index.cut(end);
    is_valid.then_some(index)
}

/// Builds the index from the segment's frames. Returns false if some of them are damaged.
fn rebuild_index(
    shared: &Shared,
    slot: &Slot,
    header: &SegmentHeader,
) -> Result<(SparseIndex, bool), FileError> {
    let segment = &*slot.segment;
    let failed = |e| FileError::new("read", &segment.path, e);
    let file = open_for_reading(shared, segment)?;
    let salt = Salt::new(header.incarnation);
    let mut window = Window::new(&*file, slot.end);
    let mut index = SparseIndex::default();
    let mut is_complete = true;
    let mut position = header.first_position;
    let mut time_before = header.last_append_time;
    let mut next_index = header.first_index;
    while next_index < slot.next_index && position < slot.end {
        let frame = match read_header(&mut window, salt, position).map_err(failed)? {
            Ok(frame) if frame.index >= next_index => frame,
            _ => {
                is_complete = false;
                index.note_damage();
                match find_header(&mut window, salt, position + FRAME_ALIGN) {
                    Ok(Some((at, _))) => position = at,
                    Ok(None) | Err(ScanError::Newer(_)) => break,
                    Err(ScanError::Io(e)) => return Err(failed(e)),
                }
                continue;
            }
        };
        let max_create_time = max_create_time(&mut window, salt, position, &frame).map_err(failed)?;
        index.note(IndexPoint {
            index: frame.index,
            base_offset: frame.base_offset,
            time_before,
            position,
            max_create_time,
        });
        time_before = time_before.max(frame.append_time);
        next_index = frame.index.next();
        position += frame.frame_len();
    }
    Ok((index, is_complete))
}

/// The greatest create time in a frame. If its batch is damaged, the latest possible time, so that a search reads the
/// batch and reports the damage.
fn max_create_time(
    window: &mut Window<'_>,
    salt: Salt,
    position: u64,
    frame: &FrameHeader,
) -> io::Result<Timestamp> {
    if frame.kind != FrameKind::Entry(EntryKind::Batch) {
        return Ok(NO_CREATE_TIME);
    }
    let body = read_frame(window, salt, position)?.map(|(_, body)| body);
    let batch = body.ok().and_then(|body| Batch::from_trusted(body).ok());
    Ok(batch.map_or(ANY_CREATE_TIME, |batch| batch.max_timestamp()))
}

/// The checkpoint of a clean shutdown: the state at the end of the last segment, so that the next start need not read
/// the segment.
pub(crate) struct ShutdownCheckpoint {
    pub(crate) sequence: u64,
    pub(crate) incarnation: u64,
    pub(crate) position: u64,
    pub(crate) sparse_index: SparseIndex,
    pub(crate) state: EndState,
}

impl ShutdownCheckpoint {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut content = Vec::new();
        content.put_u64_le(self.sequence);
        content.put_u64_le(self.incarnation);
        content.put_u64_le(self.position);
        self.sparse_index.encode(&mut content);
        self.state.encode_to(&mut content);
        content
    }

    pub(crate) fn decode(mut content: Bytes) -> Option<Self> {
        Some(Self {
            sequence: content.try_get_u64_le().ok()?,
            incarnation: content.try_get_u64_le().ok()?,
            position: content.try_get_u64_le().ok()?,
            sparse_index: SparseIndex::decode(&mut content)?,
            state: EndState::decode(content)?,
        })
    }

    /// Whether the checkpoint belongs to this segment.
    pub(crate) fn belongs_to(&self, header: &SegmentHeader) -> bool {
        self.sequence == header.sequence && self.incarnation == header.incarnation
    }

    /// Whether this segment, with this file length, can be read from the checkpoint's position on.
    pub(crate) fn is_usable(&self, header: &SegmentHeader, len_bytes: u64) -> bool {
        (header.first_position..=len_bytes).contains(&self.position)
            && self.state.next_index() >= header.first_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StorageConfig;
    use crate::pool::Pool;
    use std::path::PathBuf;
    use varve_env::SeededEntropy;
    use varve_env::disk::{Disk, FaultyDisk};
    use varve_env::telemetry::Telemetry;

    #[test]
    fn the_file_of_a_deleted_segment_is_not_cached() {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let pool = Pool::open(Arc::clone(&disk), PathBuf::new(), 0).unwrap();
        let entropy = Arc::new(SeededEntropy::new(1));
        let config = StorageConfig::default();
        let shared = Shared::new(Arc::clone(&disk), entropy, PathBuf::new(), config, pool, &Telemetry::off());
        let segment = Segment::new(Path::new(""), SegmentHeader::default());
        disk.open(&segment.path, OpenMode::CreateNew).unwrap();
        open_for_reading(&shared, &segment).unwrap();
        assert!(shared.files.remove(segment.key()).is_some());
        segment.mark_dropped();
        open_for_reading(&shared, &segment).unwrap();
        assert!(shared.files.get(segment.key()).is_none());
    }
}
