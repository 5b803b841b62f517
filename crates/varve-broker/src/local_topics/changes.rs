//! Observes this node's replicas.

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

/// Whether a replica belongs to a group with other voters.
pub(crate) fn has_other_voters(partition: &Partition) -> bool {
    partition.members().voters.len() > 1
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
