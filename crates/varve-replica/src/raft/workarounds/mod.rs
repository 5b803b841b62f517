//! Workarounds for limits of openraft with thousands of groups on one node, with slow disks, and with replicas that
//! lose their log.
//!
//! - [`heartbeat_timer`]: openraft has timers for each group. Here one task sends the heartbeats of all groups.
//! - [`heartbeat_frames`]: openraft sends each heartbeat by itself. Here those of many groups share a frame.
//! - [`heartbeat_cache`]: openraft handles each heartbeat in the group's task. Here a cache answers repeated ones.
//! - [`idle_heartbeats`]: openraft sends the heartbeats of idle groups, too. Here they are sent without it.
//! - [`commit_updates`]: openraft announces each new commit index, even if the next entries are about to carry it.
//! - [`elections`]: openraft would start the elections of all groups at once, also after a pause of this node.
//! - [`first_election`]: the voters of a new group would split their votes.
//! - [`leadership`]: openraft names leaders that are unreachable or have lost their quorum.
//! - [`rejoin`]: openraft assumes that a member never loses its log.
//! - [`slow_votes`]: openraft assumes that votes are saved faster than the election timeout.
//!
//! `docs/raft.md` and `docs/adr/0008-shared-heartbeat-timer.md` explain why each of them is safe.

pub(super) mod commit_updates;
pub(super) mod elections;
pub(super) mod first_election;
pub(super) mod heartbeat_cache;
pub(super) mod heartbeat_frames;
pub(super) mod heartbeat_timer;
pub(super) mod idle_heartbeats;
pub(super) mod leadership;
pub(super) mod rejoin;
pub(super) mod slow_votes;
