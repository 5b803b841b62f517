//! Finds the segments of a log in its directory.
//!
//! A truncation is recorded by a new segment: entries of an older segment end where a segment with a higher sequence
//! number begins.

use crate::archive_file::ARCHIVE_DIR;
use crate::atomic_file::TEMPORARY_SUFFIX;
use crate::segment::{Segment, SegmentName, Slot};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderFault};
use crate::window::Window;
use crate::{Damage, FileError, OpenError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use varve_env::disk::{Disk, OpenMode};
use varve_types::{Index, PartitionId};

/// The file with the checkpoint of a clean shutdown.
pub(crate) const TAIL_FILE: &str = "tail";
/// The file with the snapshot of the log's owner.
pub(crate) const SNAPSHOT_FILE: &str = "snapshot";

/// The files in a log's directory.
#[derive(Default)]
pub(crate) struct DirectoryFiles {
    pub(crate) segments: Vec<FoundSegment>,
    pub(crate) indexes: Vec<SegmentName>,
    /// Whether the directory of an archive exists.
    pub(crate) has_archive: bool,
    /// Files that were not completely written.
    pub(crate) temporaries: Vec<PathBuf>,
    /// Files with unknown names.
    pub(crate) unknown: Vec<PathBuf>,
}

/// A segment file.
pub(crate) struct FoundSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) len_bytes: u64,
}

/// The segments of a log in order, and those that a truncation or a reset has superseded.
pub(crate) struct Chain {
    pub(crate) kept: Vec<FoundSegment>,
    pub(crate) superseded: Vec<Arc<Segment>>,
    /// Missing segments and unreadable headers.
    pub(crate) damage: Option<Damage>,
}

impl Chain {
    /// Orders the segments and detects missing ones.
    pub(crate) fn of(found: DirectoryFiles, dir: &Path) -> Result<Self, OpenError> {
        let DirectoryFiles { mut segments, indexes, .. } = found;
        segments.sort_by_key(|found| std::cmp::Reverse(found.segment.sequence));
        let mut chain = Self { kept: Vec::new(), superseded: Vec::new(), damage: None };
        // From the newest segment to the oldest one.
        for found in segments {
            let is_superseded = chain.kept.last().is_some_and(|next| {
                let starts_with_reset = next.segment.header.is_ok_and(|header| header.reset);
                starts_with_reset || found.segment.first_index >= next.segment.first_index
            });
            if is_superseded {
                chain.superseded.push(found.segment);
            } else {
                chain.kept.push(found);
            }
        }
        chain.kept.reverse();
        let Some(last) = chain.kept.last() else {
            return Err(OpenError::DamagedFile {
                path: dir.to_path_buf(),
                reason: "the directory contains no segment",
            });
        };
        // An index file is only written for a segment that has a successor.
        let sequence = last.segment.sequence;
        let newest_missing = indexes.iter().any(|index| index.sequence >= sequence);
        chain.damage = chain.find_damage(dir, newest_missing);
        Ok(chain)
    }

    fn find_damage(&self, dir: &Path, newest_missing: bool) -> Option<Damage> {
        for (place, found) in self.kept.iter().enumerate() {
            if let Err(reason) = found.segment.header {
                return Some(self.damage_of(place, &found.segment.path, reason));
            }
        }
        for (place, pair) in self.kept.windows(2).enumerate() {
            let follows =
                pair[1].segment.header.is_ok_and(|next| next.previous_sequence == pair[0].segment.sequence);
            if !follows {
                return Some(self.damage_of(place, dir, "a segment is missing"));
            }
        }
        if newest_missing {
            return Some(self.damage_of(self.kept.len() - 1, dir, "the last segment is missing"));
        }
        None
    }

    /// Damage of all entries in the segment at `place`.
    fn damage_of(&self, place: usize, file: &Path, reason: &'static str) -> Damage {
        let last_index = self.kept.get(place + 1).and_then(|next| next.segment.first_index.prev());
        let first_index = self.kept[place].segment.first_index;
        Damage { file: file.to_path_buf(), position: 0, first_index, last_index, reason }
    }

    pub(crate) fn segments(&self) -> Vec<Slot> {
        let mut segments = Vec::with_capacity(self.kept.len());
        for (place, found) in self.kept.iter().enumerate() {
            let next = self.kept.get(place + 1).map(|next| &next.segment);
            let next_header = next.and_then(|next| next.header.ok());
            let end = match next_header {
                Some(header) if header.previous_sequence == found.segment.sequence => header.previous_end,
                _ => found.len_bytes,
            };
            segments.push(Slot {
                segment: Arc::clone(&found.segment),
                end,
                next_index: next.map_or(Index::new(u64::MAX), |next| next.first_index),
                sparse_index: None,
                checkpoint: None,
            });
        }
        segments
    }
}

/// Lists a log's directory and reads the header of each segment. Changes nothing.
pub(crate) fn read_directory(
    disk: &dyn Disk,
    dir: &Path,
    partition: PartitionId,
) -> Result<DirectoryFiles, OpenError> {
    let entries = disk.list(dir).map_err(|e| FileError::new("list", dir, e))?;
    let mut found = DirectoryFiles::default();
    for entry in entries {
        let path = dir.join(&entry.name);
        if let Some(name) = SegmentName::parse_log(&entry.name) {
            let header = read_segment_header(disk, &path, partition, name)?;
            let segment = Arc::new(Segment::found(dir, partition, name, header));
            found.segments.push(FoundSegment { segment, len_bytes: entry.len_bytes });
        } else if let Some(name) = SegmentName::parse_index(&entry.name) {
            found.indexes.push(name);
        } else if entry.name == ARCHIVE_DIR {
            found.has_archive = true;
        } else if entry.name.ends_with(TEMPORARY_SUFFIX) {
            // An unfinished file contains nothing that was acknowledged.
            found.temporaries.push(path);
        } else if entry.name != TAIL_FILE && entry.name != SNAPSHOT_FILE {
            found.unknown.push(path);
        }
    }
    Ok(found)
}

fn read_segment_header(
    disk: &dyn Disk,
    path: &Path,
    partition: PartitionId,
    name: SegmentName,
) -> Result<Result<SegmentHeader, &'static str>, OpenError> {
    let read = disk.open(path, OpenMode::Read).and_then(|file| {
        let mut window = Window::new(&*file, SEGMENT_HEADER_BYTES as u64).with_read_ahead(0);
        window.get(0, SEGMENT_HEADER_BYTES)
    });
    let Some(block) = read.map_err(|e| FileError::new("read", path, e))? else {
        return Ok(Err("the segment's header is cut short"));
    };
    let block = block[..].try_into().expect("the window returns the requested length");
    match SegmentHeader::decode(block) {
        Ok(header) => {
            let belongs = header.partition == partition
                && header.sequence == name.sequence
                && header.first_index == name.first_index;
            Ok(if belongs { Ok(header) } else { Err("the segment's header does not match its name") })
        }
        Err(SegmentHeaderFault::Damaged(reason)) => Ok(Err(reason)),
        Err(SegmentHeaderFault::Newer(found)) => Err(OpenError::Newer { path: path.to_path_buf(), found }),
    }
}
