//! Finds the end of a file's frames, and distinguishes a torn write from damage.
//!
//! Frames are read until one is invalid or does not follow the previous one. Since unsynced writes reach the disk in
//! any order, a crash may leave valid frames after that position. Each frame contains an index below which everything
//! was durable when it was written. If that covers the missing entry, the entry was durable once: this is *damage*.
//! Otherwise the entry was never acknowledged: this is a *torn* tail, which is truncated.

use crate::frame::{FRAME_ALIGN, FRAME_HEADER_BYTES, FRAME_MAGIC, FrameFault, FrameHeader, FrameKind, Salt};
use crate::segment_header::SegmentHeader;
use crate::sparse_index::{IndexPoint, NO_CREATE_TIME, SparseIndex};
use crate::window::Window;
use crate::{Damage, EndState, Entry, EntryKind, FileError, LogId, OpenError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use varve_types::{Batch, Index, Offset, Term};

/// The expected values of the next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expected {
    pub(crate) index: Index,
    /// Terms never decrease.
    pub(crate) term: Term,
    pub(crate) base_offset: Offset,
}

impl Expected {
    fn accepts(&self, header: &FrameHeader) -> bool {
        let may_jump =
            header.kind == FrameKind::Entry(EntryKind::Import) && self.base_offset == Offset::default();
        matches!(header.kind, FrameKind::Entry(_) | FrameKind::Votes)
            && header.index == self.index
            && header.term >= self.term
            && (header.base_offset == self.base_offset || may_jump)
    }

    fn after(header: &FrameHeader) -> Self {
        // `FrameHeader::decode` rejects the maximum index, and offsets beyond the maximum.
        Self { index: header.index.next(), term: header.term, base_offset: header.next_offset() }
    }
}

/// A position at which durable entries cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) position: u64,
    pub(crate) first_index: Index,
    pub(crate) last_index: Option<Index>,
    pub(crate) reason: &'static str,
}

impl Gap {
    pub(crate) fn in_file(&self, file: &Path) -> Damage {
        Damage {
            file: file.to_path_buf(),
            position: self.position,
            first_index: self.first_index,
            last_index: self.last_index,
            reason: self.reason,
        }
    }
}

/// The result of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scanned {
    /// Position after the last valid frame.
    pub(crate) end: u64,
    /// Damage, in order. If there is any, nothing may be truncated or appended.
    pub(crate) gaps: Vec<Gap>,
    /// Whether valid frames that were never durable exist after `end`. New entries before them could make them a part
    /// of the log, so it must continue in a new file.
    pub(crate) leftovers: bool,
}

/// A file could not be scanned.
#[derive(Debug)]
pub(crate) enum ScanError {
    Io(io::Error),
    /// A valid frame of an unknown kind.
    Newer(u8),
}

impl ScanError {
    /// The error of an operation that needs the file at `path`.
    pub(crate) fn into_open_error(self, path: &Path) -> OpenError {
        match self {
            Self::Io(error) => FileError::new("read", path, error).into(),
            Self::Newer(kind) => OpenError::Newer { path: path.to_path_buf(), found: kind.into() },
        }
    }
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Reads the frames of a file from `position` on, and passes each to `visit`.
pub(crate) fn scan(
    window: &mut Window<'_>,
    salt: Salt,
    position: u64,
    mut expected: Expected,
    visit: &mut dyn FnMut(&FrameHeader, u64, &Bytes),
) -> Result<Scanned, ScanError> {
    let mut scanned = Scanned { end: position, gaps: Vec::new(), leftovers: false };
    loop {
        let fault = match read_frame(window, salt, scanned.end)? {
            Ok((header, body)) if expected.accepts(&header) => {
                visit(&header, scanned.end, &body);
                expected = Expected::after(&header);
                scanned.end += header.frame_len();
                continue;
            }
            // The log ends at the marker, so the next frame is missing, not out of place. Valid frames can follow: the
            // next write overwrites the marker, and after a crash only the later part of that write may be on disk.
            Ok((header, _)) if header.kind == FrameKind::Marker && header.index <= expected.index => {
                FrameFault::NoMagic
            }
            Ok(_) => FrameFault::OutOfPlace,
            Err(FrameFault::UnknownKind(kind)) => return Err(ScanError::Newer(kind)),
            Err(fault) => fault,
        };
        let later = search_after(window, salt, scanned.end, expected.index)?;
        let was_durable = later.durable_below > expected.index;
        // No crash leaves a valid frame in the wrong place.
        if !was_durable && fault != FrameFault::OutOfPlace {
            scanned.leftovers = later.leftovers;
            return Ok(scanned);
        }
        scanned.gaps.push(Gap {
            position: scanned.end,
            first_index: expected.index,
            last_index: later.next_entry.and_then(|(_, header)| header.index.prev()),
            reason: fault.reason(),
        });
        // Continue after the damage.
        let Some((at, header)) = later.next_entry else { return Ok(scanned) };
        expected = Expected { index: header.index, term: header.term, base_offset: header.base_offset };
        scanned.end = at;
    }
}

/// Reads the frame at a position and verifies both checksums.
pub(crate) fn read_frame(
    window: &mut Window<'_>,
    salt: Salt,
    position: u64,
) -> io::Result<Result<(FrameHeader, Bytes), FrameFault>> {
    let header = match read_header(window, salt, position)? {
        Ok(header) => header,
        Err(fault) => return Ok(Err(fault)),
    };
    let frame_len = header.frame_len() as usize;
    let Some(frame) = window.get(position, frame_len)? else { return Ok(Err(FrameFault::CutShort)) };
    let body = frame.slice(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + header.body_len as usize);
    let padded = frame[FRAME_HEADER_BYTES + body.len()..].iter().all(|byte| *byte == 0);
    if padded && header.matches(&body, salt) {
        Ok(Ok((header, body)))
    } else {
        Ok(Err(FrameFault::BodyChecksum))
    }
}

/// Reads the header of the frame at a position. The body is not verified.
pub(crate) fn read_header(
    window: &mut Window<'_>,
    salt: Salt,
    position: u64,
) -> io::Result<Result<FrameHeader, FrameFault>> {
    let Some(bytes) = window.get(position, FRAME_HEADER_BYTES)? else { return Ok(Err(FrameFault::CutShort)) };
    Ok(FrameHeader::decode(as_header(&bytes), salt))
}

/// Finds the next valid header at or after a position.
pub(crate) fn find_header(
    window: &mut Window<'_>,
    salt: Salt,
    mut position: u64,
) -> Result<Option<(u64, FrameHeader)>, ScanError> {
    while window.get(position, FRAME_HEADER_BYTES)?.is_some() {
        let bytes = window.rest(position)?;
        let last = bytes.len() - FRAME_HEADER_BYTES;
        for at in (0..=last).step_by(FRAME_ALIGN as usize) {
            if bytes[at..at + 4] != FRAME_MAGIC.to_le_bytes() {
                continue;
            }
            match FrameHeader::decode(as_header(&bytes[at..at + FRAME_HEADER_BYTES]), salt) {
                Ok(header) => return Ok(Some((position + at as u64, header))),
                Err(FrameFault::UnknownKind(kind)) => return Err(ScanError::Newer(kind)),
                Err(_) => {}
            }
        }
        position += (last as u64 / FRAME_ALIGN + 1) * FRAME_ALIGN;
    }
    Ok(None)
}

/// The valid frames after a position at which the next one is missing.
struct LaterFrames {
    /// The highest `durable_below` of these frames.
    durable_below: Index,
    /// The first complete entry after the missing one.
    next_entry: Option<(u64, FrameHeader)>,
    /// Whether there are valid headers after the position.
    leftovers: bool,
}

/// Searches for valid frames from `position` on, where entry `missing` is expected.
fn search_after(
    window: &mut Window<'_>,
    salt: Salt,
    position: u64,
    missing: Index,
) -> Result<LaterFrames, ScanError> {
    let mut later = LaterFrames { durable_below: Index::new(0), next_entry: None, leftovers: false };
    let mut from = position;
    while let Some((at, header)) = find_header(window, salt, from)? {
        later.durable_below = later.durable_below.max(header.durable_below);
        later.leftovers |= at > position;
        let is_later_entry =
            matches!(header.kind, FrameKind::Entry(_) | FrameKind::Votes) && header.index > missing;
        if is_later_entry && later.next_entry.is_none() && read_frame(window, salt, at)?.is_ok() {
            later.next_entry = Some((at, header));
        }
        from = at + FRAME_ALIGN;
    }
    Ok(later)
}

fn as_header(bytes: &[u8]) -> &[u8; FRAME_HEADER_BYTES] {
    bytes.try_into().expect("the slice has the length of a header")
}

/// The position at which a replay starts, and the state there.
pub(crate) struct ReplayStart {
    pub(crate) position: u64,
    pub(crate) state: EndState,
    pub(crate) sparse_index: SparseIndex,
}

/// The result of a replay.
pub(crate) struct Replayed {
    pub(crate) scanned: Scanned,
    pub(crate) state: EndState,
    pub(crate) sparse_index: SparseIndex,
    /// Position of the first entry that no later one confirms as durable. After a crash it may exist in the page cache
    /// only.
    pub(crate) unconfirmed_from: u64,
}

/// Reads a segment's entries from `start` to the end of the window, and applies those below `until` to the state.
pub(crate) fn replay(
    window: &mut Window<'_>,
    header: &SegmentHeader,
    start: ReplayStart,
    until: Index,
    producers_max: usize,
) -> Result<Replayed, ScanError> {
    let ReplayStart { position, mut state, mut sparse_index } = start;
    let expected = Expected {
        index: state.next_index().max(header.first_index),
        term: state.last.unwrap_or_default().term,
        base_offset: state.next_offset,
    };
    // The entries that no later one confirms as durable, with their positions.
    let mut unconfirmed: VecDeque<(Index, u64)> = VecDeque::new();
    let mut visit = |frame: &FrameHeader, position: u64, body: &Bytes| {
        let Some(entry) = to_entry(frame, body).filter(|_| frame.index < until) else { return };
        let batch = if entry.kind == EntryKind::Batch { entry.to_batch().ok() } else { None };
        if frame.index != state.next_index() {
            sparse_index.note_damage();
        }
        sparse_index.note(IndexPoint {
            index: frame.index,
            base_offset: frame.base_offset,
            time_before: state.last_append_time,
            position,
            max_create_time: batch.as_ref().map_or(NO_CREATE_TIME, Batch::max_timestamp),
        });
        state.apply(&entry, batch.as_ref(), producers_max);
        while unconfirmed.front().is_some_and(|(index, _)| *index < frame.durable_below) {
            unconfirmed.pop_front();
        }
        unconfirmed.push_back((frame.index, position));
    };
    let scanned = scan(window, Salt::new(header.incarnation), position, expected, &mut visit)?;
    let unconfirmed_from = unconfirmed.front().map_or(scanned.end, |(_, position)| *position);
    Ok(Replayed { scanned, state, sparse_index, unconfirmed_from })
}

/// The entry in a frame; `None` for other kinds of frames.
pub(crate) fn to_entry(frame: &FrameHeader, body: &Bytes) -> Option<Entry> {
    let FrameKind::Entry(kind) = frame.kind else { return None };
    Some(Entry {
        log_id: LogId::new(frame.term, frame.index),
        kind,
        append_time: frame.append_time,
        base_offset: frame.base_offset,
        record_count: frame.record_count,
        body: body.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::padding;
    use std::io::IoSlice;
    use std::sync::Arc;
    use varve_env::disk::{Disk, DiskFile, FaultyDisk, OpenMode};
    use varve_types::Timestamp;

    const SALT: u64 = 77;

    /// Builds a file of frames.
    struct FrameFile {
        bytes: Vec<u8>,
        /// The position of each frame.
        starts: Vec<usize>,
    }

    impl FrameFile {
        fn new() -> Self {
            Self { bytes: Vec::new(), starts: Vec::new() }
        }

        fn push(&mut self, index: u64, durable_below: u64, kind: FrameKind) -> &mut Self {
            let body = vec![index as u8; if kind == FrameKind::Marker { 0 } else { 100 + index as usize }];
            let salt = Salt::new(SALT);
            let header = FrameHeader {
                kind,
                body_len: body.len() as u32,
                body_crc: salt.body_crc(&body),
                record_count: 0,
                term: Term::new(1),
                index: Index::new(index),
                append_time: Timestamp::new(0),
                base_offset: Offset::new(0),
                durable_below: Index::new(durable_below),
            };
            self.starts.push(self.bytes.len());
            self.bytes.extend_from_slice(&header.encode(salt));
            self.bytes.extend_from_slice(&body);
            self.bytes.extend_from_slice(padding(body.len()));
            self
        }

        fn entry(&mut self, index: u64, durable_below: u64) -> &mut Self {
            self.push(index, durable_below, FrameKind::Entry(EntryKind::Command))
        }

        fn scan(&self) -> (Vec<u64>, Scanned) {
            let disk = FaultyDisk::new(1);
            let file: Arc<dyn DiskFile> = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
            file.write_all_at(&mut [IoSlice::new(&self.bytes)], 0).unwrap();
            let mut seen = Vec::new();
            let expected = Expected { index: Index::new(1), term: Term::new(1), base_offset: Offset::new(0) };
            let mut window = Window::new(&*file, self.bytes.len() as u64).with_read_ahead(128);
            let mut visit = |header: &FrameHeader, _: u64, _: &Bytes| seen.push(header.index.get());
            let scanned = scan(&mut window, Salt::new(SALT), 0, expected, &mut visit).unwrap();
            (seen, scanned)
        }
    }

    fn clean(end: usize) -> Scanned {
        Scanned { end: end as u64, gaps: Vec::new(), leftovers: false }
    }

    #[test]
    fn zeros_after_the_last_frame_are_no_damage() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1).entry(2, 1);
        let end = frames.bytes.len();
        assert_eq!(frames.scan(), (vec![1, 2], clean(end)));
        frames.bytes.extend_from_slice(&[0; 1000]);
        assert_eq!(frames.scan(), (vec![1, 2], clean(end)));
    }

    #[test]
    fn a_damaged_unconfirmed_tail_is_torn() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1).entry(2, 1).entry(3, 1);
        for at in 0..frames.bytes.len() {
            // The frames before the one that contains this position.
            let kept = frames.starts.iter().filter(|start| **start <= at).count() - 1;
            let cut = FrameFile { bytes: frames.bytes[..at].to_vec(), starts: Vec::new() };
            let (seen, scanned) = cut.scan();
            assert_eq!((seen.len(), scanned.gaps.len()), (kept, 0), "cut at {at}");
            let mut corrupt = FrameFile { bytes: frames.bytes.clone(), starts: Vec::new() };
            corrupt.bytes[at] ^= 0x40;
            let (seen, scanned) = corrupt.scan();
            assert_eq!((seen.len(), scanned.gaps.len()), (kept, 0), "corrupt at {at}");
            assert_eq!(scanned.leftovers, kept < 2, "corrupt at {at}");
        }
    }

    #[test]
    fn a_bad_durable_frame_is_damage_and_later_frames_are_read() {
        for later in [4, 3] {
            let mut frames = FrameFile::new();
            frames.entry(1, 1).entry(2, 1).entry(3, later).entry(4, later);
            let second = frames.starts[1];
            let end = frames.bytes.len() as u64;
            frames.bytes[second + 80] ^= 1;
            let (seen, scanned) = frames.scan();
            assert_eq!(seen, [1, 3, 4]);
            assert_eq!(scanned.end, end);
            assert_eq!(scanned.gaps.len(), 1);
            let gap = scanned.gaps[0];
            assert_eq!((gap.position, gap.first_index.get()), (second as u64, 2));
            assert_eq!(gap.last_index, Some(Index::new(2)));
        }
    }

    #[test]
    fn a_marker_confirms_the_entries_before_it() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1).entry(2, 1);
        let end = frames.bytes.len();
        frames.push(3, 3, FrameKind::Marker);
        assert_eq!(frames.scan(), (vec![1, 2], clean(end)));
        // With a marker, a flipped bit in the last entry is damage and no torn tail.
        frames.bytes[end - 20] ^= 1;
        let (seen, scanned) = frames.scan();
        assert_eq!((seen, scanned.gaps.len()), (vec![1], 1));
        assert_eq!(scanned.gaps[0].last_index, None);
    }

    #[test]
    fn entries_after_a_marker_are_leftovers() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1).push(2, 2, FrameKind::Marker);
        frames.entry(3, 2);
        let (seen, scanned) = frames.scan();
        assert_eq!((seen, scanned.leftovers, scanned.gaps.len()), (vec![1], true, 0));
    }

    #[test]
    fn a_valid_frame_out_of_order_is_damage() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1).entry(3, 1);
        let (_, scanned) = frames.scan();
        assert_eq!(scanned.gaps.len(), 1);
    }

    #[test]
    fn an_unknown_kind_is_an_error() {
        let mut frames = FrameFile::new();
        frames.entry(1, 1);
        let salt = Salt::new(SALT);
        let mut header = FrameHeader::decode(as_header(&frames.bytes[..64]), salt).unwrap().encode(salt);
        header[16] = 99;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&SALT.to_le_bytes()), &header[8..]);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
        frames.bytes.extend_from_slice(&header);
        let disk = FaultyDisk::new(1);
        let file = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
        file.write_all_at(&mut [IoSlice::new(&frames.bytes)], 0).unwrap();
        let expected = Expected { index: Index::new(1), term: Term::new(1), base_offset: Offset::new(0) };
        let mut window = Window::new(&*file, frames.bytes.len() as u64);
        let result = scan(&mut window, salt, 0, expected, &mut |_, _, _| {});
        assert!(matches!(result, Err(ScanError::Newer(99))));
    }
}
