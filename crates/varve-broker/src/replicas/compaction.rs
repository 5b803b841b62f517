//! Background work on archives: compaction and tidying of the partitions that this node leads, and verification of the
//! files of all its replicas.
//!
//! This module only decides what runs when. [`Partition::compact`] and [`Partition::tidy_archive`] decide whether a pass
//! is due, and run it.

use std::cmp::Reverse;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use varve_replica::{ArchiveWorkError, Compacted, CompactionLimits, Partition};
use varve_types::{NodeId, PartitionId};

use crate::failing_work::{Backoff, FailingWork, Work};
use crate::local_topics::{LocalTopics, PublishedTopics, TopicPartition};
use crate::metrics::{CompactionCounters, PassResult};

/// Longest time between two searches for partitions that are due for a pass.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Time from the start of the node to the first verification, which must not compete with catching up.
const FIRST_VERIFICATION_DELAY: Duration = Duration::from_secs(3600);

/// Time from the end of one verification to the start of the next.
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Shortest time after which a verification that has failed is repeated.
const VERIFICATION_RETRY_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// Compacts and tidies the partitions that the node `this` leads. Never returns.
///
/// One pass runs at a time, so that `limits` hold for the whole node. Each round starts with the partition that has the
/// most uncompacted bytes, and gives each partition one pass, so that a busy partition cannot starve the others.
/// It then tidies for about one interval. The next round continues with the remaining partitions.
pub(crate) async fn compact_partitions(
    this: NodeId,
    topics: LocalTopics,
    limits: CompactionLimits,
    every: Duration,
    counters: CompactionCounters,
    failing: FailingWork,
) {
    let every = every.min(CHECK_INTERVAL_MAX);
    let compaction = failing.backoff(Work::Compaction, every);
    let tidying = failing.backoff(Work::Tidying, every);
    let mut rounds = interval(every);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut untidied = None;
    loop {
        rounds.tick().await;
        for id in compaction.round(compacted_by_dirty_bytes(this, &topics)) {
            // A round can take long: the topic may have been changed or deleted since its start.
            if let Some((target, replica)) = topics.open_replica(id)
                && target.topic.settings.compacts()
            {
                let outcome = compact(&topics, &target, &replica, &limits).await;
                note_outcome("compact", &target, outcome, &compaction, &counters);
            }
        }
        let led_ids = || led(this, &topics).map(|(target, _)| target.id()).collect();
        let mut ids = untidied.take().unwrap_or_else(|| tidying.round(led_ids()));
        let began = Instant::now();
        while let Some(id) = ids.next() {
            if let Some((target, replica)) = topics.open_replica(id) {
                let outcome = replica.tidy_archive(&target.topic.settings.compaction, &limits).await;
                note_outcome(
                    "merge the files or erase the deleted records of",
                    &target,
                    outcome,
                    &tidying,
                    &counters,
                );
            }
            if began.elapsed() > every {
                untidied = Some(ids);
                break;
            }
        }
    }
}

/// The partitions of complete topics that the node `this` leads.
fn led(this: NodeId, topics: &LocalTopics) -> impl Iterator<Item = (TopicPartition, Partition)> {
    topics.open_replicas().into_iter().filter(move |(target, replica)| {
        !target.topic.definition.is_incomplete && replica.progress().leader == Some(this)
    })
}

/// Those of compacted topics, the one with the most uncompacted bytes first.
fn compacted_by_dirty_bytes(this: NodeId, topics: &LocalTopics) -> Vec<PartitionId> {
    let mut compacted: Vec<_> =
        led(this, topics).filter(|(target, _)| target.topic.settings.compacts()).collect();
    compacted.sort_by_cached_key(|(_, replica)| Reverse(replica.status().archive.dirty_bytes));
    compacted.into_iter().map(|(target, _)| target.id()).collect()
}

/// Runs one pass of compaction over a partition. Returns `None` if none is due.
async fn compact(
    topics: &LocalTopics,
    target: &TopicPartition,
    replica: &Partition,
    limits: &CompactionLimits,
) -> Result<Option<Compacted>, ArchiveWorkError> {
    let policy = target.topic.settings.compaction;
    // A pass must not continue to remove records that the new settings of its topic keep.
    let has_other_settings = |published: &PublishedTopics| {
        let settings = published.topics.get(&target.topic.name).map(|topic| topic.settings);
        settings.is_none_or(|settings| !settings.compacts() || settings.compaction != policy)
    };
    let mut published = topics.follow();
    tokio::select! {
        biased;
        () = published.wait_for(has_other_settings).map(drop) => Err(ArchiveWorkError::Interrupted),
        outcome = replica.compact(&policy, limits) => outcome,
    }
}

/// Counts and reports the outcome of a pass. `action` is what the pass should do to the partition.
fn note_outcome(
    action: &str,
    target: &TopicPartition,
    outcome: Result<Option<Compacted>, ArchiveWorkError>,
    backoff: &Backoff,
    counters: &CompactionCounters,
) {
    let topic = &target.topic.name;
    let partition = target.partition;
    match outcome {
        Ok(None) => backoff.succeeded(target.id()),
        Ok(Some(Compacted { bytes_processed, archive_bytes })) => {
            tracing::debug!(%topic, partition, action, bytes_processed, archive_bytes, "completed a pass");
            backoff.succeeded(target.id());
            counters.count(PassResult::Completed { bytes_processed });
        }
        Err(ArchiveWorkError::Busy) => {}
        Err(error) if error.is_interruption() => {
            tracing::debug!(%topic, partition, action, %error, "a pass was interrupted");
            counters.count(PassResult::Interrupted);
        }
        Err(error) => {
            backoff.failed(target.id(), format!("cannot {action} {target}: {error}"));
            counters.count(PassResult::Failed);
        }
    }
}

/// Verifies the archive files of all replicas daily, so that damage is repaired while other replicas are intact. This
/// includes topics whose compaction was switched off. Never returns.
pub(crate) async fn verify_archives(topics: LocalTopics, failing: FailingWork) {
    let backoff = failing.backoff(Work::Verification, VERIFICATION_RETRY_INTERVAL);
    let mut all_due_at = Instant::now() + FIRST_VERIFICATION_DELAY;
    loop {
        sleep(VERIFICATION_RETRY_INTERVAL).await;
        let are_all_due = Instant::now() >= all_due_at;
        for id in backoff.round(if are_all_due { topics.open_ids() } else { backoff.failed_partitions() }) {
            let Some((target, replica)) = topics.open_replica(id) else {
                backoff.succeeded(id);
                continue;
            };
            match replica.verify_archive().await {
                Ok(()) => backoff.succeeded(id),
                Err(error) => backoff.failed(id, format!("cannot verify the archive of {target}: {error}")),
            }
        }
        if are_all_due {
            all_due_at = Instant::now() + VERIFICATION_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::{CleanupPolicy, DirtyRatio, TopicSettings};
    use varve_env::disk::Disk;
    use varve_replica::{Acks, Produce};
    use varve_types::{BatchBuilder, Compression, Offset, Timestamp, TopicName};

    use super::*;
    use crate::Broker;
    use crate::local_topics::Replica;
    use crate::test_cluster::{TestCluster, anyone, produce, until, within};
    use crate::topics::NewTopic;

    /// Creates a topic whose records can be compacted at once, and appends ten records of one key and this size.
    async fn fill(broker: &Broker, name: &str, policy: CleanupPolicy, value_bytes: usize) -> TopicPartition {
        let settings = TopicSettings {
            cleanup_policy: Some(policy),
            min_cleanable_dirty_ratio: DirtyRatio::new(0.0),
            segment_ms: Some(1),
            ..TopicSettings::default()
        };
        let new = NewTopic { settings, ..NewTopic::named(TopicName::new(name).unwrap()) };
        let target = within(broker.topics.create(new)).await.unwrap().partition(0).unwrap();
        let value = vec![0_u8; value_bytes];
        for _ in 0..10 {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push(Timestamp::new(0), Some(b"key"), Some(&value), &[]).unwrap();
            let produce = Produce { batch: batch.build().unwrap(), ..produce(b"", Acks::Quorum) };
            within(broker.produce(&anyone(), &target, produce)).await.unwrap();
        }
        target
    }

    #[tokio::test]
    async fn only_topics_with_compaction_get_an_archive() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let plain = fill(broker, "plain", CleanupPolicy::Delete, 1).await;
        let small = fill(broker, "small", CleanupPolicy::Compact, 1).await;
        let large = fill(broker, "large", CleanupPolicy::CompactDelete, 1000).await;
        let clean_end = |target: &TopicPartition| {
            let current = broker.topics.local.partition(target.id()).unwrap();
            let Replica::Open(replica) = current.replica() else { panic!("{target} is not open") };
            replica.status().archive.clean_end
        };
        let is_compacted =
            || [&small, &large].into_iter().all(|target| clean_end(target) > Offset::default());
        let compaction = compact_partitions(
            broker.view.this(),
            broker.topics.local.clone(),
            CompactionLimits::default(),
            Duration::from_millis(10),
            broker.compaction.clone(),
            FailingWork::default(),
        );
        let compacted = async || (is_compacted() && broker.compaction.completed() > 0).then_some(());
        tokio::select! {
            () = compaction => panic!("compaction has ended"),
            () = until("both topics are compacted", compacted) => {}
        }
        assert_eq!(clean_end(&plain), Offset::default());
        assert!(broker.compaction.bytes_processed() > 0);
    }

    #[tokio::test]
    async fn compaction_that_keeps_failing_is_reported_until_its_cause_is_removed() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let disk = &cluster.disks[&broker.view.this()];
        let replica = |target: &TopicPartition| broker.topics.local.open_replica(target.id()).unwrap().1;
        let until_compacted = async |target: &TopicPartition| {
            let is_compacted = || replica(target).status().archive.clean_end == Offset::new(10);
            until("the topic is compacted", async || is_compacted().then_some(())).await;
        };
        let scenario = async {
            let broken = fill(broker, "broken", CleanupPolicy::Compact, 1).await;
            until_compacted(&broken).await;
            let mut files = disk.files();
            files.retain(|file| file.extension().is_some_and(|extension| extension == "archive"));
            // The replica may be deleting a replaced file at the same time.
            files.iter().for_each(|file| drop(disk.remove_file(file)));
            within(replica(&broken).verify_archive()).await.unwrap();
            let problem =
                until("it is reported", async || broker.node_report().await.failing_work.pop()).await;
            assert!(problem.starts_with("cannot compact topic broken partition 0: "), "{problem}");

            until_compacted(&fill(broker, "other", CleanupPolicy::Compact, 1).await).await;
            within(replica(&broken).trim(Offset::new(10))).await.unwrap();
            until("it has ended", async || broker.failing_work.problems().is_empty().then_some(())).await;
        };
        let compaction = compact_partitions(
            broker.view.this(),
            broker.topics.local.clone(),
            CompactionLimits::default(),
            Duration::from_millis(10),
            broker.compaction.clone(),
            broker.failing_work.clone(),
        );
        tokio::select! {
            () = compaction => panic!("compaction has ended"),
            () = scenario => {}
        }
    }
}
