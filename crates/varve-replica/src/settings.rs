//! Settings and limits of replicas and their groups.

use openraft::{Config, SnapshotPolicy};
use std::collections::BTreeSet;
use std::time::Duration;
use varve_storage::{PartitionConfig, Retention};
use varve_types::{NodeId, Term};

/// Maximum size of the batches in one partition that are enqueued but not committed yet, in bytes. Further producers
/// wait. A leader sends at most this much to a follower before it gets an answer, so more batches would only wait
/// longer, and take memory on all replicas.
pub const IN_FLIGHT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Maximum size of the entries that wait in a leader's memory for its disk, in bytes. If the disks of the followers are
/// faster, the entries can already be committed.
pub(crate) const UNSYNCED_BYTES_MAX: usize = 4 * IN_FLIGHT_BYTES_MAX;

/// Minimum size that a batch counts against [`IN_FLIGHT_BYTES_MAX`], because an entry needs more memory than its bytes.
pub(crate) const IN_FLIGHT_BATCH_BYTES_MIN: usize = 2 * 1024;

// A batch above the limit would wait forever.
const _: () = assert!(varve_types::BATCH_BYTES_MAX <= IN_FLIGHT_BYTES_MAX);

/// Maximum size of an encoded command of a [`CommandLog`](crate::CommandLog), in bytes.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// Maximum size of the encoded state of a [`CommandLog`](crate::CommandLog), in bytes: a snapshot is sent as one frame.
/// A larger state gets no snapshots, and its log keeps all commands.
pub const COMMAND_STATE_BYTES_MAX: usize = 23 * 1024 * 1024;

const _: () = assert!(COMMAND_STATE_BYTES_MAX + 1024 * 1024 <= varve_net::PEER_PAYLOAD_BYTES_MAX);

/// Default limit of a node for building, fetching and verifying archive files, in bytes per second.
pub const ARCHIVE_RATE_DEFAULT: u64 = 64 * 1024 * 1024;

/// Settings of one partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionSettings {
    /// Format and limits of the log on disk.
    pub log: PartitionConfig,
    /// How long records are kept.
    pub retention: Retention,
}

/// Settings of a [`CommandLog`](crate::CommandLog).
#[derive(Clone, Debug)]
pub struct CommandLogSettings {
    /// Format and limits of the log on disk. Segments are small because only whole segments can be purged.
    pub log: PartitionConfig,
    /// Commands that are applied between two snapshots. The log keeps half as many before each snapshot, for members
    /// that lag a little.
    pub snapshot_entries: u64,
    /// Bytes of commands that are applied between two snapshots. Once the log is four times as large, a slow member
    /// gets the snapshot instead of the commands that it lacks.
    pub snapshot_bytes: u64,
}

impl Default for CommandLogSettings {
    fn default() -> Self {
        let log = PartitionConfig { segment_bytes: 4 * 1024 * 1024, ..PartitionConfig::default() };
        Self { log, snapshot_entries: 4096, snapshot_bytes: 4 * 1024 * 1024 }
    }
}

/// The heartbeat interval grows by this much with each group on the node.
const HEARTBEAT_SPACING: Duration = Duration::from_micros(500);

/// Heartbeat interval and election timeout. All members of a group must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    /// Milliseconds between a leader's heartbeats. Nodes with many groups use longer intervals, up to `election_ms`.
    pub heartbeat_ms: u64,
    /// Shortest election timeout in milliseconds, longer than a heartbeat interval. The longest one is twice as long.
    /// After the last heartbeat, a member waits for the longest timeout and then for a random one before it starts an
    /// election.
    pub election_ms: u64,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { heartbeat_ms: 200, election_ms: 500 }
    }
}

/// Settings with which a replica joins its group.
#[derive(Clone, Debug, Default)]
pub struct RaftSettings {
    /// Heartbeat interval and election timeout.
    pub timing: RaftTiming,
    /// The voters of a new group; all of them must get the same set. Empty for a replica that joins an existing group.
    /// Ignored if the log is not empty.
    pub voters: BTreeSet<NodeId>,
    /// The voter that starts the first election of a new group. The others wait for the longest election timeout before
    /// they do, since simultaneous elections split the votes. `None`: every voter starts one.
    pub first_leader: Option<NodeId>,
    /// A term in which the group is known to have had a leader. A replica that lost its log and rejoins ignores leaders
    /// of earlier terms.
    pub min_leader_term: Term,
    /// Whether this replica becomes the only voter, although the group has not decided that. Only if the other voters
    /// can never elect a leader again. Entries that it lacks are lost.
    pub sole_voter: bool,
}

impl RaftTiming {
    /// The heartbeat interval of a leader on a node with this many groups. It grows with them, up to the shortest
    /// election timeout, to limit the cost of idle groups.
    pub(crate) fn heartbeat(self, groups: usize) -> Duration {
        let spaced = HEARTBEAT_SPACING * u32::try_from(groups).unwrap_or(u32::MAX);
        let longest = Duration::from_millis(self.election_ms.max(self.heartbeat_ms));
        spaced.clamp(Duration::from_millis(self.heartbeat_ms), longest)
    }

    /// How long the first write to an idle group waits for the answers to a heartbeat.
    pub(crate) fn heartbeat_timeout(self) -> Duration {
        Duration::from_millis(self.election_ms.saturating_mul(3) / 4)
    }

    /// How long the log must be unchanged before a leader sends its heartbeats without openraft.
    pub(crate) fn idle_after(self) -> Duration {
        Duration::from_millis(self.election_ms.saturating_mul(10))
    }

    /// How long a leader without a quorum still reports that it leads: twice the longest election timeout. openraft
    /// already rejects new entries after one longest election timeout.
    pub(crate) fn quorum_loss_max(self) -> Duration {
        Duration::from_millis(self.election_ms.saturating_mul(4))
    }

    /// How long a leader pauses its requests after [`RaftTiming::quorum_loss_max`]: enough for the others to notice,
    /// to wait for their election timeouts, and to elect a leader.
    pub(crate) fn quorum_backoff(self) -> Duration {
        Duration::from_millis(self.election_ms.saturating_mul(6))
    }

    /// The longest election timeout.
    pub(crate) fn election_max(self) -> Duration {
        Duration::from_millis(self.election_ms.saturating_mul(2))
    }

    /// The openraft configuration.
    pub(crate) fn config(self, entries_kept: u64) -> Config {
        Config {
            cluster_name: String::new(),
            // The heartbeat timer of the node replaces openraft's.
            enable_tick: false,
            // Determines when openraft logs that an answer is late, and how long a removed leader waits for its successor.
            // It must be shorter than the election timeout.
            heartbeat_interval: u64::try_from(self.heartbeat_timeout().as_millis()).unwrap_or(u64::MAX),
            election_timeout_min: self.election_ms,
            election_timeout_max: self.election_ms * 2,
            enable_pre_vote: Some(true),
            // A restarted leader waits for its election timeout, like the other members. Otherwise it would start an
            // election at once, even if it rejoins its group and must not.
            enable_leader_restore: Some(false),
            // Snapshots are triggered explicitly, after a trim or after enough commands.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: entries_kept,
            // The log of a follower can become shorter: members of a command log remain voters while they replace a
            // damaged log, and a disk can lose synced writes. Otherwise the follower would get no more entries from this
            // leader.
            allow_log_reversion: Some(true),
            backoff: Some("50ms 100ms 200ms ...1s".to_owned()),
            ..Config::default()
        }
    }
}
