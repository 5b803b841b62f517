//! This node's replicas of partitions.
//!
//! - `reconciler`: lets `store` open, repair and remove replicas, so that they match the metadata.
//! - `membership`: on a partition's leader, changes the members of its Raft group to match the metadata.
//! - `readiness`: runs the initial sync of each replica, and keeps the node unready until then after a start.
//! - `retention`, `lag`: trims old records; measures followers.
//! - `compaction`: schedules the compaction and tidying of partitions, and the verification of their archives.
//! - `moves`: schedules the moves of files to the cluster's store, and out of backups.

mod compaction;
mod lag;
mod membership;
mod moves;
mod readiness;
mod reconciler;
mod retention;
mod store;

pub use lag::{FollowerLag, FollowerLags};
pub use retention::run_storage_ticks;

pub(crate) use compaction::{compact_partitions, verify_archives};
pub(crate) use lag::follower_lags;
pub(crate) use membership::{manage_memberships, serves_clients, transfer_if_fit};
pub(crate) use moves::move_files;
pub(crate) use readiness::{run_initial_syncs, track_readiness};
pub(crate) use reconciler::Reconciler;
pub(crate) use retention::{apply_retention, resume_retention_time};
pub(crate) use store::{ReplicaStore, ShardOpener};
