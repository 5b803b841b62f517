//! Backups of the whole cluster in an object store, and restores from them.
//!
//! The node that gets a request coordinates it, and the leaders of the partitions move the records. `repository` has the
//! layout of a store, which `docs/backup-format.md` describes. Start reading at `create`.

mod create;
mod history;
mod lease;
mod plan;
mod prune;
mod repository;
mod restore;
mod verify;

pub(crate) use lease::maintain_copy_leases;
pub use prune::PruneRequest;
pub use restore::{RestoreRequest, Restored, RestoredTopic};
pub use verify::BackupReader;

use std::collections::{BTreeMap, BTreeSet};

use varve_types::{ApiError, Timestamp};

/// The topics that a backup or a restore is for. The default has all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSelection {
    /// Only these topics; empty for all.
    pub named: BTreeSet<String>,
    /// Not these topics.
    pub excluded: BTreeSet<String>,
}

impl TopicSelection {
    /// Whether it has all topics that are not excluded.
    fn is_all(&self) -> bool {
        self.named.is_empty()
    }

    fn includes(&self, name: &str) -> bool {
        (self.is_all() || self.named.contains(name)) && !self.excluded.contains(name)
    }
}

/// The topics that a backup or a restore could not handle, by name. It has gone on with the others.
pub type TopicFailures = BTreeMap<String, ApiError>;

/// The error of a request in which these topics have failed, and no other has succeeded.
fn error_of_all(failures: &TopicFailures) -> Option<ApiError> {
    let error = failures.values().next()?.clone();
    if failures.len() == 1 {
        return Some(error);
    }
    let names = enumerate(failures.keys().cloned());
    let message = format!("{}; all {} topics have failed: {names}", error.message, failures.len());
    Some(ApiError { message, ..error })
}

/// Topics or damaged files that one message names.
const NAMED_MAX: usize = 10;

/// Joins the first [`NAMED_MAX`] items for a message.
fn enumerate(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let named = Vec::from_iter(items.by_ref().take(NAMED_MAX)).join(", ");
    if items.next().is_some() { named + " and more" } else { named }
}

/// How far a long request has come. The totals can grow while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupProgress {
    /// The partitions that are finished.
    pub partitions_done: u64,
    /// All partitions of the request.
    pub partitions_total: u64,
    /// The bytes that were transferred.
    pub bytes_done: u64,
    /// An estimate of all bytes to transfer.
    pub bytes_total: u64,
}

/// A backup. It is partial if it lacks topics that the cluster had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// Its id, such as `20261226T050000.123Z`. Later backups in a store have greater ids.
    pub id: String,
    /// The id of the cluster that has written it.
    pub cluster: String,
    /// When it began. It has all records that were acknowledged before.
    pub started: Timestamp,
    /// The names of its topics, in order.
    pub topics: Vec<String>,
    /// The number of topics that it lacks because they have failed.
    pub failed_topics: u64,
    /// The number of topics that it lacks because its request has not selected them.
    pub excluded_topics: u64,
    /// The number of partitions of all topics.
    pub partitions: u64,
    /// The number of consumer groups.
    pub groups: u64,
    /// The number of users.
    pub users: u64,
    /// The size of its files, including those that it shares with other backups.
    pub size_bytes: u64,
}

/// The result of [`Broker::create_backup`](crate::Broker::create_backup).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupCreated {
    /// The new backup.
    pub backup: BackupSummary,
    /// The size of the files that this run has uploaded.
    pub uploaded_bytes: u64,
    /// The number of these files.
    pub uploaded_files: u64,
    /// The topics that it lacks because they have failed.
    pub failures: TopicFailures,
}

/// The result of [`BackupReader::verify`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupVerified {
    /// The backup that was read.
    pub backup: BackupSummary,
    /// The number of files that were checked.
    pub files: u64,
    /// The size of these files.
    pub bytes: u64,
    /// What is missing or damaged, in words. Empty if the backup is intact.
    pub problems: Vec<String>,
}

/// The result of [`Broker::prune_backups`](crate::Broker::prune_backups).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupsPruned {
    /// The ids of the backups that were removed, oldest first.
    pub removed: Vec<String>,
    /// The number of backups that remain.
    pub kept: usize,
    /// Which of them remain although they are too old, and for which owner, in words.
    pub retained: Vec<String>,
    /// The number of files with records that were deleted.
    pub files: u64,
    /// The size of these files.
    pub bytes: u64,
}
