//! The leases by which backups and branches keep the records of a partition while they copy them.
//!
//! A lease stops no work. It keeps compaction below an offset, and it can keep the files of one manifest on the disk.
//! Leases are in the leader's memory: `mark.rs` notices if a lease was missing when it was needed.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_archive::Manifest;
use varve_types::{Offset, Term};

/// How long a lease on a partition lasts after its last renewal.
pub const LEASE_TIME: Duration = Duration::from_secs(60);

/// Identifies the backup or the branch that has a lease. A random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseOwner(pub u64);

/// The leases on one replica.
#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<LeaseTable>);

#[derive(Debug, Default)]
struct LeaseTable {
    by_owner: BTreeMap<LeaseOwner, Lease>,
    /// The greatest end of a pass of compaction that this replica has begun since it was opened.
    pass_end: Offset,
}

#[derive(Debug)]
struct Lease {
    term: Term,
    expires: Instant,
    /// No record from this offset on may supersede an earlier one.
    compaction_end: Offset,
    /// The manifest whose files stay on the disk, with its log start.
    files: Option<(Arc<Manifest>, Offset)>,
}

impl Leases {
    /// The table, without expired leases.
    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.by_owner.retain(|_, lease| lease.expires > Instant::now());
        table
    }

    /// Keeps compaction below `compaction_end`. Returns false if a pass beyond that offset has begun.
    pub(crate) fn grant(&self, owner: LeaseOwner, term: Term, compaction_end: Offset) -> bool {
        if self.renew(owner, term, compaction_end) {
            return true;
        }
        let mut table = self.table();
        if table.pass_end > compaction_end {
            return false;
        }
        let lease = Lease { term, expires: Instant::now() + LEASE_TIME, compaction_end, files: None };
        table.by_owner.insert(owner, lease);
        true
    }

    /// Extends a lease. Returns false unless the owner has one of this term that keeps compaction below this offset.
    pub(crate) fn renew(&self, owner: LeaseOwner, term: Term, compaction_end: Offset) -> bool {
        match self.table().by_owner.get_mut(&owner) {
            Some(lease) if lease.term == term && lease.compaction_end <= compaction_end => {
                lease.expires = Instant::now() + LEASE_TIME;
                true
            }
            _ => false,
        }
    }

    /// Ends a lease.
    pub(crate) fn release(&self, owner: LeaseOwner) {
        self.table().by_owner.remove(&owner);
    }

    /// Lets a lease keep the files of the applied manifest instead of those that it has kept. Returns that manifest with its
    /// log start; `None` if there is no lease. `applied` is called under the lock, so that no deletion comes in between.
    pub(crate) fn keep_files(
        &self,
        owner: LeaseOwner,
        applied: impl FnOnce() -> (Arc<Manifest>, Offset),
    ) -> Option<(Arc<Manifest>, Offset)> {
        let mut table = self.table();
        Some(table.by_owner.get_mut(&owner)?.files.insert(applied()).clone())
    }

    /// The manifest whose files a lease keeps.
    pub(crate) fn kept_manifest(&self, owner: LeaseOwner) -> Option<Arc<Manifest>> {
        self.table().by_owner.get(&owner)?.files.clone().map(|(manifest, _)| manifest)
    }

    /// The oldest manifest whose files a lease keeps, with its log start.
    pub(crate) fn oldest_kept(&self) -> Option<(Arc<Manifest>, Offset)> {
        let table = self.table();
        let kept = table.by_owner.values().filter_map(|lease| lease.files.as_ref());
        kept.min_by_key(|(manifest, log_start)| (manifest.version(), *log_start)).cloned()
    }

    /// The offset up to which a pass of compaction may reach.
    pub(crate) fn compaction_end(&self) -> Offset {
        self.table().compaction_end()
    }

    /// Notes that a pass up to `end` begins. Returns false if a lease forbids that.
    pub(crate) fn begin_pass(&self, end: Offset) -> bool {
        let mut table = self.table();
        if end > table.compaction_end() {
            return false;
        }
        table.pass_end = table.pass_end.max(end);
        true
    }
}

impl LeaseTable {
    fn compaction_end(&self) -> Offset {
        self.by_owner.values().map(|lease| lease.compaction_end).min().unwrap_or(Offset::MAX)
    }
}
