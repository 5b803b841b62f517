//! Markers for partitions that were deliberately removed from this node: an empty file beside the partition's
//! directory.
//!
//! The vote of a removed partition is kept. Only the marker distinguishes a removed partition, whose replica may be
//! created again, from one that was lost.
//!
//! The directory of a damaged partition is kept beside the others under another name: it is quarantined.

use crate::FileError;
use crate::atomic_file::{remove_file, sync_parent, with_suffix};
use crate::storage::parse_partition;
use std::path::{Path, PathBuf};
use varve_env::disk::{Disk, OpenMode};
use varve_types::PartitionId;

/// Means that the partition has left this node.
const MARKER_SUFFIX: &str = ".left";
const QUARANTINE_INFIX: &str = ".quarantined-";

/// The path of the marker for the partition in this directory.
pub(crate) fn marker_path(dir: &Path) -> PathBuf {
    with_suffix(dir, MARKER_SUFFIX)
}

/// The path to which a damaged partition is moved.
pub(crate) fn quarantine_path(dir: &Path, number: u32) -> PathBuf {
    with_suffix(dir, &format!("{QUARANTINE_INFIX}{number}"))
}

/// The numbers of a partition's quarantined directories, oldest first.
pub(crate) fn quarantines(disk: &dyn Disk, dir: &Path) -> Result<Vec<u32>, FileError> {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name().and_then(|name| name.to_str())) else {
        return Ok(Vec::new());
    };
    let entries = disk.list(parent).map_err(|e| FileError::new("list", parent, e))?;
    let number = |entry: &str| entry.strip_prefix(name)?.strip_prefix(QUARANTINE_INFIX)?.parse().ok();
    let mut numbers: Vec<u32> = entries.iter().filter_map(|entry| number(&entry.name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The partition that a marker's name belongs to; `None` for any other name.
pub(crate) fn parse_marker(name: &str) -> Option<PartitionId> {
    parse_partition(name.strip_suffix(MARKER_SUFFIX)?)
}

/// Whether a name is that of a quarantined partition's directory.
pub(crate) fn is_quarantined(name: &str) -> bool {
    name.split_once(QUARANTINE_INFIX)
        .is_some_and(|(id, number)| number.parse::<u32>().is_ok() && parse_partition(id).is_some())
}

/// Creates the marker, before the partition is removed.
pub(crate) fn create_marker(disk: &dyn Disk, dir: &Path) -> Result<(), FileError> {
    let path = marker_path(dir);
    if marker_exists(disk, dir)? {
        // The partition was removed before, and has not rejoined since. Replacing the marker would be unsafe: after a
        // crash in between, the incomplete partition would count as complete.
        return sync_parent(disk, &path);
    }
    disk.open(&path, OpenMode::CreateNew).map_err(|e| FileError::new("create", &path, e))?;
    sync_parent(disk, &path)
}

pub(crate) fn marker_exists(disk: &dyn Disk, dir: &Path) -> Result<bool, FileError> {
    let path = marker_path(dir);
    disk.exists(&path).map_err(|e| FileError::new("look for", &path, e))
}

/// Removes the marker: the partition exists on this node again.
pub(crate) fn remove_marker(disk: &dyn Disk, dir: &Path) -> Result<(), FileError> {
    if !marker_exists(disk, dir)? {
        return Ok(());
    }
    remove_file(disk, &marker_path(dir))
}
