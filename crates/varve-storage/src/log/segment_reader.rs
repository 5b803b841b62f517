//! Reads the frames of one segment.

use crate::frame::{FRAME_ALIGN, FRAME_HEADER_BYTES, FrameHeader, FrameKind, Salt};
use crate::scan::{ScanError, find_header, read_frame, read_header};
use crate::segment::Slot;
use crate::segment_header::SegmentHeader;
use crate::sparse_index::{INDEX_INTERVAL_BYTES, SparseIndex};
use crate::window::Window;
use crate::{Damage, FileError, ReadError};
use bytes::Bytes;
use std::io;
use varve_env::disk::DiskFile;
use varve_types::{Index, Offset, Timestamp};

/// Maximum number of bytes in one read.
const READ_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The first item that a read searches for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Index(Index),
    Offset(Offset),
    Time(Timestamp),
}

impl Target {
    /// Whether the wanted item is after this frame.
    fn is_after(self, frame: &FrameHeader) -> bool {
        match self {
            Self::Index(index) => frame.index < index,
            Self::Offset(offset) => frame.next_offset() <= offset,
            Self::Time(time) => frame.append_time < time,
        }
    }

    /// Whether the wanted item may be before this frame, so that damage before the frame matters.
    fn may_precede(self, frame: &FrameHeader) -> bool {
        match self {
            Self::Index(index) => index < frame.index,
            Self::Offset(offset) => offset < frame.base_offset,
            Self::Time(_) => true,
        }
    }

    /// The part of a segment to search: from the last indexed frame before the wanted item, or else from the first one.
    pub(super) fn range(self, limits: &ReadLimits, header: &SegmentHeader, index: &SparseIndex) -> ReadRange {
        let point = match self {
            Self::Index(wanted) => index.before_index(wanted),
            Self::Offset(wanted) => index.before_offset(wanted),
            Self::Time(wanted) => index.before_time(wanted),
        };
        let end = index.after_index(limits.index).map_or(u64::MAX, |point| point.position);
        match point {
            Some(point) => ReadRange { position: point.position, index: point.index, end },
            None => ReadRange { position: header.first_position, index: header.first_index, end },
        }
    }
}

/// The part of a segment that a read needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRange {
    /// The position and the entry of its first frame.
    position: u64,
    index: Index,
    /// The position of the first indexed frame at or after [`ReadLimits::index`]; `u64::MAX` if there is none.
    end: u64,
}

/// The limits of a read. It ends before the entry `index` and before the record `offset`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadLimits {
    pub(super) index: Index,
    pub(super) offset: Offset,
    pub(super) max_bytes: usize,
    /// Whether the first frame is taken regardless of its size.
    pub(super) at_least_one: bool,
}

/// A read of one segment.
pub(super) struct SegmentQuery {
    pub(super) slot: Slot,
    pub(super) target: Target,
    pub(super) limits: ReadLimits,
    /// `None` if the segment's sparse index is not in memory.
    pub(super) range: Option<ReadRange>,
}

/// The result of reading one segment.
pub(super) enum SegmentRead {
    /// The end of the segment or the entry [`ReadLimits::index`] was reached. The wanted items may continue in the next
    /// segment, or in the cache.
    EndOfSegment,
    /// The limit for offsets or for bytes was reached.
    LimitReached,
    /// The first frame exceeds the limit for bytes, and its body was not read.
    TooLarge(FrameHeader),
    /// The segment was deleted meanwhile.
    Dropped,
}

/// Reads the frames of a segment.
pub(super) struct SegmentReader<'a> {
    query: &'a SegmentQuery,
    salt: Salt,
    window: Window<'a>,
    position: u64,
    next_index: Index,
    /// The frames that were read. They remain valid after an error.
    frames: &'a mut Vec<(FrameHeader, Bytes)>,
    taken_bytes: usize,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(
        query: &'a SegmentQuery,
        header: &SegmentHeader,
        file: &'a dyn DiskFile,
        range: ReadRange,
        frames: &'a mut Vec<(FrameHeader, Bytes)>,
    ) -> Self {
        // A single read should cover all wanted frames, starting at the indexed one before them. Few small entries take
        // much less than `max_bytes`.
        let wanted_bytes = query.limits.max_bytes.min(READ_BYTES_MAX);
        let range_bytes = usize::try_from(range.end.saturating_sub(range.position)).unwrap_or(usize::MAX);
        let ahead = (wanted_bytes + INDEX_INTERVAL_BYTES as usize + FRAME_HEADER_BYTES).min(range_bytes);
        Self {
            query,
            salt: Salt::new(header.incarnation),
            window: Window::new(file, query.slot.end).with_read_ahead(ahead),
            position: range.position,
            next_index: range.index,
            frames,
            taken_bytes: 0,
        }
    }

    /// Reads the frames that are wanted and accepted.
    pub(super) fn run(mut self, accept: &dyn Fn(&FrameHeader) -> bool) -> Result<SegmentRead, ReadError> {
        let read = self.read_frames(accept);
        // The frames would keep all of the window in memory, while their reader only counts their own bytes.
        if self.taken_bytes < self.window.len_bytes() / 2 {
            self.frames.iter_mut().for_each(|(_, body)| *body = Bytes::copy_from_slice(body));
        }
        read
    }

    fn read_frames(&mut self, accept: &dyn Fn(&FrameHeader) -> bool) -> Result<SegmentRead, ReadError> {
        let SegmentQuery { slot, target, limits, .. } = self.query;
        let end_index = limits.index.min(slot.next_index);
        while self.next_index < end_index {
            let Some(frame) = self.next_frame()? else { continue };
            if frame.base_offset >= limits.offset {
                return Ok(SegmentRead::LimitReached);
            }
            if !target.is_after(&frame) && accept(&frame) && self.take(&frame)? {
                return Ok(if self.frames.is_empty() {
                    SegmentRead::TooLarge(frame)
                } else {
                    SegmentRead::LimitReached
                });
            }
            self.position += frame.frame_len();
            self.next_index = frame.index.next();
        }
        Ok(SegmentRead::EndOfSegment)
    }

    /// Reads the next header; `None` if damage was skipped that does not affect the wanted items.
    fn next_frame(&mut self) -> Result<Option<FrameHeader>, ReadError> {
        let found = read_header(&mut self.window, self.salt, self.position).map_err(|e| self.failed(e))?;
        let reason = match found {
            Ok(frame) if frame.index == self.next_index => return Ok(Some(frame)),
            Ok(_) => "a frame does not follow the previous one",
            Err(fault) => fault.reason(),
        };
        let next_valid = self.find_after_damage().map_err(|e| self.failed(e))?;
        match next_valid {
            // The wanted item is after the damage.
            Some((at, frame)) if self.frames.is_empty() && !self.query.target.may_precede(&frame) => {
                (self.position, self.next_index) = (at, frame.index);
                Ok(None)
            }
            next_valid => {
                let mut damage = self.query.slot.damage(self.position, self.next_index, reason);
                damage.last_index =
                    next_valid.and_then(|(_, frame)| frame.index.prev()).or(damage.last_index);
                Err(ReadError::Damaged(damage))
            }
        }
    }

    /// Reads a frame and verifies its body. Returns true if the limits are reached.
    fn take(&mut self, frame: &FrameHeader) -> Result<bool, ReadError> {
        let body_bytes = frame.body_len as usize;
        let limits = &self.query.limits;
        let is_exempt = self.frames.is_empty() && limits.at_least_one;
        if !is_exempt && self.taken_bytes + body_bytes > limits.max_bytes {
            return Ok(true);
        }
        let read = read_frame(&mut self.window, self.salt, self.position).map_err(|e| self.failed(e))?;
        match read {
            Ok((frame, body)) => self.frames.push((frame, body)),
            Err(fault) => {
                let damage = self.query.slot.damage(self.position, frame.index, fault.reason());
                return Err(ReadError::Damaged(Damage { last_index: Some(frame.index), ..damage }));
            }
        }
        self.taken_bytes += body_bytes;
        Ok(self.taken_bytes >= limits.max_bytes)
    }

    /// Finds the next valid entry after damage.
    fn find_after_damage(&mut self) -> io::Result<Option<(u64, FrameHeader)>> {
        let mut from = self.position + FRAME_ALIGN;
        loop {
            match find_header(&mut self.window, self.salt, from) {
                Ok(Some((at, frame)))
                    if frame.index > self.next_index && matches!(frame.kind, FrameKind::Entry(_)) =>
                {
                    return Ok(Some((at, frame)));
                }
                Ok(Some((at, _))) => from = at + FRAME_ALIGN,
                Ok(None) | Err(ScanError::Newer(_)) => return Ok(None),
                Err(ScanError::Io(e)) => return Err(e),
            }
        }
    }

    fn failed(&self, error: io::Error) -> ReadError {
        ReadError::File(FileError::new("read", &self.query.slot.segment.path, error))
    }
}
