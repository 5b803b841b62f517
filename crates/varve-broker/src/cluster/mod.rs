//! The node as a member of its cluster.
//!
//! - `members`: which nodes are alive, by gossip; `addresses`: where they are reached; `view`: both with the metadata.
//! - `identity`, `join`, `registration`: how a node joins, returns after a restart, and detects that it was removed.
//! - `state`: the cluster's metadata; `metadata`: this node's copy; `recovery`: how it continues without a majority.
//! - `balancer`: on the controller's leader, places replicas and chooses the controller's voters.

mod addresses;
mod balancer;
mod changes;
mod error;
mod identity;
mod join;
mod members;
mod metadata;
mod recovery;
mod registration;
mod state;
mod view;

pub use addresses::AddressBook;
pub use changes::next_change;
pub use error::ClusterError;
pub use identity::{FOUNDER, KnownPeer, NodeFile, NodeIdentity};
pub use join::{ClusterClient, InitRequest, JoinedCluster, NodeRegistration, join_or_create};
pub use members::{GossipMembers, MemberNode};
pub use metadata::{MetadataOpener, quarantine_damaged_metadata, read_metadata};
pub use recovery::ControllerRecovery;
pub use registration::{Removal, check_identity, register, wait_for_removal};
pub use state::{MetadataLog, MetadataState};
pub use view::{ClusterInfo, ClusterView, ServerInfo, ServerList};

pub(crate) use balancer::hand_over;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use varve_env::Env;
use varve_storage::Storage;

use crate::limits::CHECK_INTERVAL;

/// How long a disk still counts as full when it has space again. When retention frees a little space now and then,
/// leadership would otherwise move back and forth.
const FULL_DISK_TIME_MIN: Duration = Duration::from_secs(30);

/// Announces this node by gossip, keeps the addresses of the other nodes up to date, logs nodes of other clusters, and
/// balances the cluster while this node leads the controller. A node that has failed for `replacement_delay` is
/// replaced. Never returns.
pub async fn run(view: ClusterView, env: Env, storage: Storage, replacement_delay: Duration) {
    let ClusterView { identity, metadata, gossip, addresses } = view.clone();
    let addresses = addresses.run(env, storage, identity, gossip, metadata.follow());
    tokio::join!(
        announce(view.clone()),
        log_other_clusters(view.clone()),
        addresses,
        balancer::balance(view, replacement_delay)
    );
}

/// Announces this node, and again whenever its disk becomes full or has space. Never returns.
async fn announce(view: ClusterView) {
    let mut last_full = LastFull::default();
    let mut announced = None;
    loop {
        let is_disk_full = last_full.counts_as_full(view.metadata.is_disk_full());
        if announced != Some(is_disk_full) {
            view.gossip.announce(&view.identity, is_disk_full).await;
            announced = Some(is_disk_full);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Logs each other cluster when gossip begins to show it. Never returns.
async fn log_other_clusters(view: ClusterView) {
    let mut changes = view.gossip.changes();
    let mut logged = Vec::new();
    loop {
        changes.borrow_and_update();
        let problems = view.gossip.other_clusters(&view.identity.cluster_id);
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            tracing::error!(identity = %view.identity, "{problem}");
        }
        logged = problems;
        next_change(&mut changes).await;
    }
}

/// When the disk of this node was full for the last time.
#[derive(Debug, Default)]
struct LastFull(Option<Instant>);

impl LastFull {
    /// Returns whether the disk counts as full. `is_full` is whether it has no space now.
    fn counts_as_full(&mut self, is_full: bool) -> bool {
        if is_full {
            self.0 = Some(Instant::now());
        }
        self.0.is_some_and(|last| last.elapsed() < FULL_DISK_TIME_MIN)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_counts_as_full_until_it_has_had_space_for_a_while() {
        let mut last_full = LastFull::default();
        assert!(!last_full.counts_as_full(false));
        for _ in 0..3 {
            assert!(last_full.counts_as_full(true));
            advance(FULL_DISK_TIME_MIN / 2).await;
            assert!(last_full.counts_as_full(false), "retention has freed a little space");
        }
        advance(FULL_DISK_TIME_MIN / 2).await;
        assert!(!last_full.counts_as_full(false));
    }
}
