//! This node's replicas of partitions.
//!
//! - `reconciler`: lets `store` open, repair and remove replicas, so that they match the metadata.
//! - `membership`: on a partition's leader, changes the members of its Raft group to match the metadata.
//! - `catch_up`: lets replicas learn what was committed before they were opened, and keeps the node unready until then
//!   after a start.
//! - `retention`, `lag`: trims old records; measures followers.

mod catch_up;
mod lag;
mod membership;
mod reconciler;
mod retention;
mod store;

pub use lag::{FollowerLag, FollowerLags};
pub use retention::run_storage_ticks;

pub(crate) use catch_up::{catch_up, learn_high_watermarks};
pub(crate) use lag::follower_lags;
pub(crate) use membership::{manage_memberships, serves_clients, transfer_if_fit};
pub(crate) use reconciler::Reconciler;
pub(crate) use retention::{apply_retention, resume_retention_time};
pub(crate) use store::ReplicaStore;

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use varve_replica::{Partition, Peers};
use varve_storage::Storage;

use crate::cluster::next_change;

/// All replicas are examined this often even if none reports a change.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Changes are collected for this time, because each one is followed by an examination of all replicas.
const COLLECT_TIME: Duration = Duration::from_millis(100);

/// Whether a replica belongs to a group with other voters. False if it was already damaged when it was opened.
pub(crate) fn has_other_voters(partition: &Partition) -> bool {
    partition.members().is_ok_and(|members| members.voters.len() > 1)
}

/// Notifies of changes of this node's replicas: another leader, a failure, damage.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaChanges {
    leaders: watch::Receiver<u64>,
    damage: watch::Receiver<u64>,
}

impl ReplicaChanges {
    pub(crate) fn new(peers: &Peers, storage: &Storage) -> Self {
        let found = watch::Sender::new(0);
        let damage = found.subscribe();
        storage.on_damage(Box::new(move || found.send_modify(|count| *count += 1)));
        Self { leaders: peers.follow_leaderships(), damage }
    }

    /// Waits for the next change, and for those that soon follow it. Returns after [`SWEEP_INTERVAL`] at the latest.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            () = next_change(&mut self.leaders) => sleep(COLLECT_TIME).await,
            () = next_change(&mut self.damage) => sleep(COLLECT_TIME).await,
            () = sleep(SWEEP_INTERVAL) => {}
        }
        self.leaders.borrow_and_update();
        self.damage.borrow_and_update();
    }
}
