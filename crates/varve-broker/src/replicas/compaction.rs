//! Background work on archives: compaction of the partitions that this node leads, and verification of the files of all
//! its replicas.
//!
//! This module only decides what runs when. [`Partition::compact`] decides whether a pass is due, and runs it.

use std::cmp::Reverse;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{MissedTickBehavior, interval, sleep};
use varve_env::LogLimiter;
use varve_replica::{CompactionLimits, Partition};
use varve_types::{NodeId, PartitionId};

use crate::local_topics::{LocalTopics, PublishedTopics, Replica, Topic, TopicPartition};
use crate::metrics::{CompactionCounters, PassResult};

/// Longest time between two searches for partitions that are due for compaction.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Shortest time between two log messages about failed passes.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Time from the start of the node to the first verification, which must not compete with catching up.
const FIRST_VERIFICATION_DELAY: Duration = Duration::from_secs(3600);

/// Time from the end of one verification to the start of the next.
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Compacts the partitions that the node `this` leads. Never returns.
///
/// One pass runs at a time, so that `limits` hold for the whole node. Each round starts with the partition that has the
/// most uncompacted bytes, and gives each partition one pass, so that a busy partition cannot starve the others.
pub(crate) async fn compact_partitions(
    this: NodeId,
    topics: LocalTopics,
    limits: CompactionLimits,
    every: Duration,
    counters: CompactionCounters,
) {
    let mut published = topics.follow();
    let mut rounds = interval(every.min(CHECK_INTERVAL_MAX));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut failures = LogLimiter::with_interval(FAILURE_LOG_INTERVAL);
    let has_compacted_topic =
        |published: &PublishedTopics| published.topics.values().any(|topic| topic.settings.compacts());
    // No timer runs on a node without such topics.
    while published.wait_for(has_compacted_topic).await.is_ok() {
        rounds.tick().await;
        for id in led_by_dirty_bytes(this, &topics) {
            // A round can take long: the topic may have been changed or deleted since its start.
            if let Some(target) = topics.partition(id)
                && target.topic.settings.compacts()
                && let Replica::Open(replica) = target.replica()
                && let Some(result) = run_pass(&topics, &target, replica, &limits, &mut failures).await
            {
                counters.count(result);
            }
        }
    }
    std::future::pending().await
}

/// The partitions of compacted topics that the node `this` leads, those with the most uncompacted bytes first.
fn led_by_dirty_bytes(this: NodeId, topics: &LocalTopics) -> Vec<PartitionId> {
    let mut led = Vec::new();
    let all = topics.all();
    let compacted = all.values().filter(|topic| topic.settings.compacts() && !topic.definition.is_incomplete);
    for target in compacted.flat_map(Topic::partitions) {
        if let Replica::Open(replica) = target.replica()
            && replica.progress().leader == Some(this)
        {
            led.push((Reverse(replica.status().archive.dirty_bytes), target.id()));
        }
    }
    led.sort_unstable();
    led.into_iter().map(|(_, id)| id).collect()
}

/// Runs one pass over a partition. Returns `None` if none is due.
async fn run_pass(
    topics: &LocalTopics,
    target: &TopicPartition,
    replica: &Partition,
    limits: &CompactionLimits,
    failures: &mut LogLimiter,
) -> Option<PassResult> {
    let topic = &target.topic.name;
    let partition = target.partition;
    let policy = target.topic.settings.compaction;
    // A pass must not continue to remove records that the new settings of its topic keep.
    let has_other_settings = |published: &PublishedTopics| {
        let settings = published.topics.get(topic).map(|topic| topic.settings);
        settings.is_none_or(|settings| !settings.compacts() || settings.compaction != policy)
    };
    let mut published = topics.follow();
    let outcome = tokio::select! {
        biased;
        () = published.wait_for(has_other_settings).map(drop) => return Some(PassResult::Interrupted),
        outcome = replica.compact(&policy, limits) => outcome.transpose()?,
    };
    Some(match outcome {
        Ok(compacted) => {
            let bytes_processed = compacted.bytes_processed;
            let archive_bytes = compacted.archive_bytes;
            tracing::debug!(%topic, partition, bytes_processed, archive_bytes, "compacted a partition");
            PassResult::Completed { bytes_processed }
        }
        Err(error) if error.is_interruption() => {
            tracing::debug!(%topic, partition, %error, "the compaction of a partition was interrupted");
            PassResult::Interrupted
        }
        Err(error) => {
            if let Some(skipped) = failures.record() {
                tracing::warn!(%topic, partition, %error, skipped, "cannot compact a partition");
            }
            PassResult::Failed
        }
    })
}

/// Verifies the archive files of all replicas daily, so that damage is repaired while other replicas are intact. This
/// includes topics whose compaction was switched off. Never returns.
pub(crate) async fn verify_archives(topics: LocalTopics) {
    sleep(FIRST_VERIFICATION_DELAY).await;
    loop {
        // Only the ids are kept, so that a long round does not keep closed replicas in memory.
        let ids: Vec<PartitionId> =
            topics.open_replicas().into_iter().map(|(target, _)| target.id()).collect();
        for id in ids {
            if let Some(target) = topics.partition(id)
                && let Replica::Open(replica) = target.replica()
                && replica.status().archive.files > 0
            {
                replica.verify_archive().await;
            }
        }
        sleep(VERIFICATION_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::{CleanupPolicy, DirtyRatio, TopicSettings};
    use varve_replica::{Acks, Produce};
    use varve_types::{BatchBuilder, Compression, Offset, Timestamp, TopicName};

    use super::*;
    use crate::Broker;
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
        );
        let compacted = async || (is_compacted() && broker.compaction.completed() > 0).then_some(());
        tokio::select! {
            () = compaction => panic!("compaction has ended"),
            () = until("both topics are compacted", compacted) => {}
        }
        assert_eq!(clean_end(&plain), Offset::default());
        assert!(broker.compaction.bytes_processed() > 0);
    }
}
