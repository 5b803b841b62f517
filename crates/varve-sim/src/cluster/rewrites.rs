//! Measures the bytes that compaction, branches, restores and remote storage write.

use std::collections::BTreeMap;
use std::ffi::OsString;
use varve_env::disk::FaultyDisk;
use varve_env::store::Object;

/// The archive files that have existed on any disk or in the cluster's store, with their sizes. The copies of a file on
/// several nodes count once.
#[derive(Debug, Default)]
pub(super) struct Rewrites(BTreeMap<OsString, u64>);

impl Rewrites {
    /// Must be called more often than files are replaced.
    pub(super) fn inspect_disk(&mut self, disk: &FaultyDisk) {
        for path in disk.files() {
            let is_archived = path.parent().is_some_and(|dir| dir.ends_with("archive"));
            let is_complete = path.extension().is_none_or(|extension| extension != "tmp");
            if is_archived
                && is_complete
                && let Some(name) = path.file_name()
            {
                self.0
                    .entry(name.into())
                    .or_insert_with(|| disk.contents(&path).map_or(0, |all| all.len() as u64));
            }
        }
    }

    pub(super) fn inspect_store(&mut self, objects: Vec<Object>) {
        self.0.extend(objects.into_iter().map(|object| (object.key.into(), object.size_bytes)));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().sum()
    }
}
