//! Moves the files of the partitions that this node leads: old records to the cluster's store, restored ones out of
//! their backup, and those among many aborted transactions to the archive.
//!
//! This module only decides what runs when. [`Partition::move_file`] decides whether a file is due, and moves it.

use std::time::Duration;

use futures::FutureExt;
use tokio::time::sleep;
use varve_replica::{ArchiveWorkError, Partition, PlacePolicy};
use varve_types::PartitionId;

use crate::cluster::ClusterView;
use crate::failing_work::{Backoff, FailingWork, Work};
use crate::local_topics::{LocalTopics, PublishedTopics, Replica, Topic, TopicMap, TopicPartition};
use crate::stores::NodeStores;

/// Longest time between two searches for files that are due.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Moves one file at a time in each [`Lane`]. Never returns.
pub(crate) async fn move_files(
    view: ClusterView,
    topics: LocalTopics,
    stores: NodeStores,
    every: Duration,
    failing: FailingWork,
) {
    let every = every.min(CHECK_INTERVAL_MAX);
    let mover = |lane, work| Mover {
        lane,
        view: &view,
        topics: &topics,
        stores: &stores,
        every,
        backoff: failing.backoff(work, every),
    };
    tokio::join!(
        mover(Lane::ClusterStore, Work::StoreMoves).run(),
        mover(Lane::Disks, Work::DiskMoves).run()
    );
}

/// A request to a dead store takes a minute. With separate lanes, the cluster's store cannot delay a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    /// Partitions whose moves can need the cluster's store.
    ClusterStore,
    /// Partitions that only move files to the disks: from a backup, or from a tail with many aborted transactions.
    Disks,
}

struct Mover<'a> {
    lane: Lane,
    view: &'a ClusterView,
    topics: &'a LocalTopics,
    stores: &'a NodeStores,
    every: Duration,
    backoff: Backoff,
}

impl Mover<'_> {
    async fn run(self) {
        let mut published = self.topics.follow();
        let view = self.view;
        let has_such_topic = |published: &PublishedTopics| {
            let has_store = view.state().store().is_some();
            has_transactions(&published.topics)
                || published.topics.values().any(|topic| may_move_files(topic, has_store))
        };
        loop {
            while self.round().await {}
            sleep(self.every).await;
            // No timer runs on a node without such topics.
            if self.backoff.failed_partitions().is_empty()
                && published.wait_for(has_such_topic).await.is_err()
            {
                return std::future::pending().await;
            }
        }
    }

    /// Gives each partition one move, so that a large one cannot starve the others. Returns whether a file has moved.
    async fn round(&self) -> bool {
        let has_store = self.view.state().store().is_some();
        let all = self.topics.all();
        let topics = all.values().filter(|topic| may_move_files(topic, has_store));
        // Only the ids are kept, so that a long round does not keep closed replicas in memory.
        let mut ids: Vec<PartitionId> =
            topics.flat_map(|topic| topic.definition.partitions.iter().copied()).collect();
        if has_transactions(&all) {
            let replicas = all.values().flat_map(|topic| topic.replicas());
            ids.extend(replicas.filter_map(|(_, id, replica)| {
                matches!(replica, Replica::Open(replica) if replica.has_many_aborts()).then_some(id)
            }));
        }
        drop(all);
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| self.led_in_lane(*id).is_some());
        let mut has_moved = false;
        for id in self.backoff.round(ids) {
            if let Some((target, replica)) = self.led_in_lane(id) {
                has_moved |= self.move_if_due(&target, &replica).await;
            }
        }
        has_moved
    }

    /// A partition with its replica, if this node leads it and it belongs to this lane.
    fn led_in_lane(&self, id: PartitionId) -> Option<(TopicPartition, Partition)> {
        let (target, replica) = self.topics.open_replica(id)?;
        if replica.progress().leader != Some(self.view.this()) {
            return None;
        }
        let archive = replica.status().archive;
        let lane = match target.topic.settings.place_policy() {
            PlacePolicy::Remote { .. } => Lane::ClusterStore,
            PlacePolicy::Local if archive.remote_bytes > 0 => Lane::ClusterStore,
            _ if archive.restoring_bytes > 0 || replica.has_many_aborts() => Lane::Disks,
            _ => return None,
        };
        (lane == self.lane).then_some((target, replica))
    }

    /// Returns whether a file has moved.
    async fn move_if_due(&self, target: &TopicPartition, replica: &Partition) -> bool {
        let settings = target.topic.settings;
        let policy = settings.place_policy();
        // No file is built for a store that is down.
        let lacks_store =
            settings.remote_storage && self.stores.is_up() == Some(false) && !replica.has_many_aborts();
        if lacks_store {
            return false;
        }
        let has_other_settings = |published: &PublishedTopics| {
            published.topics.get(&target.topic.name).is_none_or(|topic| topic.settings != settings)
        };
        let mut published = self.topics.follow();
        let moved = tokio::select! {
            biased;
            () = published.wait_for(has_other_settings).map(drop) => return false,
            moved = replica.move_file(&policy) => moved,
        };
        match moved {
            Ok(size_bytes) => {
                self.backoff.succeeded(target.id());
                size_bytes.is_some()
            }
            Err(ArchiveWorkError::NotLeader { .. }) => false,
            Err(error) if error.is_interruption() => false,
            Err(error) => {
                self.note_failure(target, &error);
                false
            }
        }
    }

    fn note_failure(&self, target: &TopicPartition, error: &ArchiveWorkError) {
        let description = match self.lane {
            Lane::ClusterStore => format!("cannot move the records of {target}: {error}"),
            Lane::Disks if target.topic.definition.backup_store().is_none() => {
                format!("cannot move the records of {target} to its archive: {error}")
            }
            Lane::Disks => format!("cannot copy the records of {target} from their backup: {error}"),
        };
        self.backoff.failed(target.id(), description);
    }
}

fn has_transactions(topics: &TopicMap) -> bool {
    topics.contains_key(varve_controller::Topic::TRANSACTIONS)
}

/// Whether a topic can have files that are not where they belong. A compacted topic can have files in the cluster's
/// store from before its compaction, or from its source.
fn may_move_files(topic: &Topic, has_store: bool) -> bool {
    let is_restored = topic.definition.backup_store().is_some();
    !topic.definition.is_incomplete
        && (topic.settings.remote_storage || is_restored || (has_store && topic.settings.compacts()))
}
