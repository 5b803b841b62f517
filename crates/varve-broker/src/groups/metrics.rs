//! The metrics of the consumer groups that this node coordinates. `measure` updates them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// How far a group is behind in a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLag {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The sum of the committed offsets. It does not change while the group makes no progress.
    pub committed: u64,
    /// Records that are not committed yet.
    pub records: u64,
    /// How long the oldest of them has waited, in milliseconds.
    pub time_ms: u64,
}

/// How full a shard is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardUsage {
    /// The number of the shard, from 0 on.
    pub shard: u32,
    /// Its size in percent of its limit. From 100 on, it accepts no new groups and members.
    pub percent: usize,
    /// The name of its largest group; empty if it has none.
    pub largest_group: String,
    /// The subject whose groups are largest, and their size in percent of its share.
    pub largest_share: Option<(Arc<str>, usize)>,
}

/// The metrics of the groups whose shards this node leads. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct GroupMetrics(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    commits: AtomicU64,
    rebalances: AtomicU64,
    latest: Mutex<Latest>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Latest {
    pub(super) members: Vec<(String, usize)>,
    pub(super) lags: Vec<GroupLag>,
    pub(super) shards: Vec<ShardUsage>,
}

impl GroupMetrics {
    pub(super) fn count_commit(&self) {
        self.0.commits.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_rebalance(&self) {
        self.0.rebalances.fetch_add(1, Ordering::Relaxed);
    }

    /// Commits of offsets so far.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.0.commits.load(Ordering::Relaxed)
    }

    /// Assignments of partitions so far.
    #[must_use]
    pub fn rebalances(&self) -> u64 {
        self.0.rebalances.load(Ordering::Relaxed)
    }

    pub(super) fn set_latest(&self, latest: Latest) {
        *self.0.latest.lock().unwrap_or_else(PoisonError::into_inner) = latest;
    }

    fn latest(&self) -> Latest {
        self.0.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The members of each group, as last measured.
    #[must_use]
    pub fn members(&self) -> Vec<(String, usize)> {
        self.latest().members
    }

    /// The lag of each group, as last measured.
    #[must_use]
    pub fn lags(&self) -> Vec<GroupLag> {
        self.latest().lags
    }

    /// How full each shard is, as last measured.
    #[must_use]
    pub fn shards(&self) -> Vec<ShardUsage> {
        self.latest().shards
    }
}
