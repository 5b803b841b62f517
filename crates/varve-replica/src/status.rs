//! The state that a replica reports: its progress, its group's members, and followers that lag behind.

use crate::Isolation;
use std::collections::BTreeSet;
use std::time::Duration;
use varve_storage::{Damage, LogId, PartitionLog};
use varve_types::{Index, NodeId, Offset, Term, Timestamp};

/// How far a replica's log has advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The first offset that is not committed.
    pub high_watermark: Offset,
    /// The first offset of an open transaction, or else the high watermark. The archive ends at or below it.
    pub last_stable_offset: Offset,
    /// The first offset that is kept.
    pub log_start_offset: Offset,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term of this replica.
    pub term: Term,
}

impl Progress {
    /// The offset at which reads with this isolation end.
    #[must_use]
    pub fn end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadCommitted => self.last_stable_offset,
            Isolation::ReadUncommitted => self.high_watermark,
        }
    }
}

/// What a replica knows about its committed entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitState {
    /// The first index that is not known to be committed and applied.
    pub(crate) next_index: Index,
    pub(crate) progress: Progress,
    /// Whether the replica has stopped: no more entries are applied here.
    pub(crate) stopped: bool,
}

impl CommitState {
    /// The state of a log before anything is known about it.
    pub(crate) fn unknown() -> Self {
        let progress = Progress {
            high_watermark: Offset::default(),
            last_stable_offset: Offset::default(),
            log_start_offset: Offset::default(),
            leader: None,
            term: Term::default(),
        };
        Self { next_index: Index::default(), progress, stopped: false }
    }
}

/// The state of a partition's replica for status reports.
#[derive(Clone, Debug)]
pub struct PartitionStatus {
    /// High watermark, log start, leader and term.
    pub progress: Progress,
    /// The last entry of the log.
    pub last: Option<LogId>,
    /// The offset after the last record of the log, committed or not.
    pub next_offset: Offset,
    /// Append time of the last entry.
    pub last_append_time: Timestamp,
    /// Size of the tail and the archive on disk, in bytes.
    pub size_bytes: u64,
    /// The archive, and what is left to compact.
    pub archive: ArchiveStatus,
    /// The damage that was found, if any.
    pub damage: Option<Damage>,
    /// Whether the log's disk is full.
    pub disk_full: bool,
    /// Whether the replica has stopped, by request or after a failure. It does not resume by itself.
    pub stopped: bool,
}

/// The archive of a partition, according to the manifest that a replica has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ArchiveStatus {
    /// Number of files.
    pub files: usize,
    /// Number of files that this replica lacks, or that are damaged here.
    pub missing_files: usize,
    /// Size of the local files in bytes.
    pub size_bytes: u64,
    /// Size of the files in the cluster's store, in bytes.
    pub remote_bytes: u64,
    /// Size of the files that are still read from the backup from which the topic was restored, in bytes.
    pub restoring_bytes: u64,
    /// The offset from which records are read from the tail.
    pub end: Offset,
    /// Below this offset, each key has at most one record.
    pub clean_end: Offset,
    /// Estimated size of the records from `clean_end` on, in bytes.
    pub dirty_bytes: u64,
    /// The progress of the running pass of compaction, from 0 to 1. Only a leader runs passes.
    pub pass_progress: Option<f64>,
}

/// The members of a group according to its newest membership entry, committed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// The voters. During a joint change, the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The learners: members that replicate the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Whether a joint change of the voters is in progress.
    pub changing: bool,
    /// Whether this membership is committed. An uncommitted one may still be truncated.
    pub committed: bool,
}

/// What a leader knows about another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerState {
    /// The last entry that the member has acknowledged as durable.
    pub matched: Option<Index>,
    /// Number of entries in the leader's log that the member has not acknowledged.
    pub lag_entries: u64,
    /// Time since the leader sent the newest message that the member has answered; `None` if it has answered none yet.
    pub silent_for: Option<Duration>,
}

impl FollowerState {
    /// Whether the member has answered the leader within two seconds.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        const SILENT_MAX: Duration = Duration::from_secs(2);
        self.silent_for.is_some_and(|silent| silent < SILENT_MAX)
    }

    /// Whether the member is reachable, and lacks at most about a thousand entries.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        const LAG_ENTRIES_MAX: u64 = 1024;
        self.is_reachable() && self.matched.is_some() && self.lag_entries <= LAG_ENTRIES_MAX
    }
}

/// A follower that lacks entries of the log, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaggingFollower {
    /// The follower.
    pub node: NodeId,
    /// Number of entries that the follower has not acknowledged.
    pub entries: u64,
    /// Number of committed records that the follower has not acknowledged.
    pub records: u64,
    /// Append time of the first record that the follower has not acknowledged, or of the first missing entry if no
    /// record is near it. `None` if that entry is purged or cannot be read.
    pub missing_since: Option<Timestamp>,
    /// Whether the follower has answered this leader yet. If not, the leader assumes that it has no entries.
    pub has_answered: bool,
}

/// How many entries are searched for the first one with records. Entries without records are rare: only changes of
/// leaders and members, and trims, add them.
const SEARCHED_ENTRIES_MAX: u64 = 16;
const SEARCHED_BYTES_MAX: usize = 64 * 1024;

impl LaggingFollower {
    /// Computes what a follower lacks up to offset `end`. May block.
    pub(crate) fn of(log: &PartitionLog, end: Offset, node: NodeId, state: &FollowerState) -> Self {
        let first = state.matched.map_or(Index::new(0), Index::next);
        let until = Index::new(first.get().saturating_add(SEARCHED_ENTRIES_MAX));
        let found = log.entries(first, until, SEARCHED_BYTES_MAX).unwrap_or_default();
        // If the first missing entry is purged, the follower lacks all records that remain.
        let from = found.first().map_or(log.tail_start(), |entry| entry.base_offset);
        let records = end.get().saturating_sub(from.get());
        let first_missing = found.iter().find(|entry| entry.record_count > 0).or(found.first());
        Self {
            node,
            entries: state.lag_entries,
            records,
            missing_since: first_missing.map(|entry| entry.append_time),
            has_answered: state.silent_for.is_some(),
        }
    }
}
