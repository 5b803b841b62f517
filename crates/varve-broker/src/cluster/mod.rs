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

use tokio::time::sleep;
use varve_env::Env;
use varve_storage::Storage;

use crate::limits::CHECK_INTERVAL;

/// Minimum time for which a full disk is announced. When retention frees a little space now and then,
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
    let mut announced = None;
    loop {
        let is_disk_full = view.metadata.is_disk_full();
        if announced != Some(is_disk_full) {
            view.gossip.announce(&view.identity, is_disk_full).await;
            announced = Some(is_disk_full);
        }
        sleep(if is_disk_full { FULL_DISK_TIME_MIN } else { CHECK_INTERVAL }).await;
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
