//! Delivers markers again while a later transaction of their producer is open, and records the ends of the replicas, and the limits that they reach.
//!
//! A marker is this late if a former coordinator has sent it, and the network has held it. The faults of the network
//! need many seeds to hit that moment, so each node also does what it would do for such a message.

use super::journal::Journal;
use super::plan::{Plan, TRANSACTION_PARTITIONS};
use super::report::Counter;
use crate::check::ReplicaEnds;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use varve_env::Entropy;
use varve_replica::Partition;
use varve_server::Node;
use varve_storage::BoundedRead;
use varve_types::{Marker, Offset, TransactionNumber};

/// Interval at which the replicas are inspected.
const INTERVAL: Duration = Duration::from_millis(100);
/// Limit for finding and writing a marker.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Markers are taken from this many offsets at the end of the log.
const OFFSETS: u64 = 40;
const READ_BYTES_MAX: usize = 64 * 1024;

/// Runs on a node until it stops.
pub(super) async fn run(node: &Node, plan: &Plan, journal: &Journal, entropy: &dyn Entropy) -> Infallible {
    loop {
        sleep(INTERVAL).await;
        for partition in TRANSACTION_PARTITIONS {
            let Some(replica) = node.replica(partition.topic, partition.number) else { continue };
            let progress = replica.progress();
            let ends = ReplicaEnds {
                high_watermark: progress.high_watermark.get(),
                last_stable_offset: progress.last_stable_offset.get(),
            };
            // A replica that begins after trimmed segments knows its log start before it has applied the trim. Its last stable
            // offset is then raised to the log start, so it does not only depend on the log below the high watermark.
            if ends.last_stable_offset == 0 || progress.last_stable_offset != progress.log_start_offset {
                journal.with_partition(partition, |history| history.states.push(ends));
            }
            if replica.has_many_aborts() {
                journal.count(Counter::AbortLimits);
            }
            if replica.open_transactions().len() >= plan.transaction_limits.open_max {
                journal.count(Counter::OpenLimits);
            }
            if let Ok(Some(marker)) = timeout(WRITE_TIMEOUT, repeat_marker(&replica, entropy)).await {
                journal.note(&format!("{partition:?} has got {marker:?} again"));
                journal.count(Counter::LateMarkers);
            }
        }
    }
}

/// Returns the marker if the replica leads, and has acknowledged one.
async fn repeat_marker(replica: &Partition, entropy: &dyn Entropy) -> Option<Marker> {
    let open = replica.open_transactions();
    if open.is_empty() {
        return None;
    }
    let from = Offset::new(replica.progress().high_watermark.get().saturating_sub(OFFSETS));
    let Ok(BoundedRead::Batches(batches)) = replica.read_within(from, None, READ_BYTES_MAX).await else {
        return None;
    };
    let mut markers: Vec<Marker> = batches.iter().filter_map(|stored| stored.batch.marker()).collect();
    // Coordinators only send markers with a number.
    markers.retain(|marker| {
        marker.number != TransactionNumber::NONE && open.iter().any(|open| open.producer == marker.producer)
    });
    let marker = *markers.get(usize::try_from(entropy.below(markers.len().max(1) as u64)).ok()?)?;
    replica.write_marker(marker).await.ok().map(|()| marker)
}
