//! [`ReadOnlyStorage`]: a data directory that is not in use.

use crate::archive_scan::ArchiveScan;
use crate::atomic_file::{AtomicFileKind, read_atomic};
use crate::chain::SNAPSHOT_FILE;
use crate::log::read_end_state;
use crate::storage::{PARTITIONS_DIR, list_partitions, lock_shared, partition_name};
use crate::verify::verify_partition;
use crate::{ArchivePart, EndState, Entry, Finding, OpenError};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use varve_env::disk::{Disk, DiskLock};
use varve_types::{Offset, PartitionId};

/// A data directory that is not in use. It is never changed, so it may be mounted read-only. No server can open it
/// while this exists. All calls block.
#[derive(Debug)]
pub struct ReadOnlyStorage<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    _lock: Option<Box<dyn DiskLock>>,
}

impl<'a> ReadOnlyStorage<'a> {
    /// Opens a data directory.
    ///
    /// # Errors
    /// If another process uses it, or it cannot be locked.
    pub fn open(disk: &'a dyn Disk, dir: &Path) -> Result<Self, OpenError> {
        Ok(Self { disk, dir: dir.to_path_buf(), _lock: lock_shared(disk, dir)? })
    }

    /// The partitions in the directory.
    ///
    /// # Errors
    /// If `dir` is no data directory, or cannot be read.
    pub fn partition_ids(&self) -> Result<Vec<PartitionId>, OpenError> {
        Ok(list_partitions(self.disk, &self.dir)?)
    }

    /// The state after the last entry of a partition. Its log start offset and its manifest include entries that may not
    /// be committed. Reads one segment, or less after a clean shutdown.
    ///
    /// # Errors
    /// If the partition does not exist or has no segment, was written by a newer version, or cannot be read.
    pub fn end_state(&self, id: PartitionId) -> Result<EndState, OpenError> {
        Ok(read_end_state(self.disk, &self.partition_dir(id), id)?.0)
    }

    /// The snapshot of the partition's owner, like [`PartitionLog::read_snapshot`](crate::PartitionLog::read_snapshot).
    ///
    /// # Errors
    /// If it is damaged or cannot be read.
    pub fn snapshot(&self, id: PartitionId) -> Result<Option<Bytes>, OpenError> {
        let path = self.partition_dir(id).join(SNAPSHOT_FILE);
        read_atomic(self.disk, &path, AtomicFileKind::Snapshot).map_err(|error| error.into_open_error(path))
    }

    /// Reads all valid entries of a partition in order, also those after damage, and passes them to `visit_entry`. Ends
    /// after the segment in which this returns `Break`. Verifies all files of the partition but its archive, and passes
    /// each finding to `report`. Memory is limited by the largest entry.
    ///
    /// # Errors
    /// If the partition does not exist, was written by a newer version, or cannot be read.
    pub fn read_entries(
        &self,
        id: PartitionId,
        visit_entry: &mut dyn FnMut(Entry) -> ControlFlow<()>,
        report: &mut dyn FnMut(Finding),
    ) -> Result<(), OpenError> {
        verify_partition(self.disk, &self.partition_dir(id), id, visit_entry, report)
    }

    /// Passes the archive of a partition to `visit`, in order and from the log start offset on, until this returns
    /// `Break`. Otherwise returns the offset from which [`ReadOnlyStorage::read_entries`] has the remaining records.
    ///
    /// Where a file of the manifest is missing or damaged, the records come from the files or the segments that it
    /// replaces, if they still exist. Damage is passed to `report`.
    ///
    /// # Errors
    /// If the partition does not exist, was written by a newer version, or cannot be read.
    pub fn read_archive(
        &self,
        id: PartitionId,
        visit: &mut dyn FnMut(ArchivePart) -> ControlFlow<()>,
        report: &mut dyn FnMut(Finding),
    ) -> Result<ControlFlow<(), Offset>, OpenError> {
        let mut scan = ArchiveScan::open(self.disk, &self.partition_dir(id), id)?;
        let progress = scan.read_all(visit);
        scan.findings.into_iter().for_each(report);
        Ok(progress?)
    }

    fn partition_dir(&self, id: PartitionId) -> PathBuf {
        self.dir.join(PARTITIONS_DIR).join(partition_name(id))
    }
}
