//! The lag of the consumer groups that this node coordinates, and the size of their shards, for metrics and health.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval};
use varve_groups::{CommittedOffset, Group, SHARD_BYTES_MAX};
use varve_types::{Offset, PartitionId, Timestamp, TopicId};

use super::lag::{PartitionLag, Position, READS_AT_ONCE};
use super::metrics::{GroupLag, Latest, ShardUsage};
use super::shard::Shard;
use crate::broker::Broker;
use crate::local_topics::TopicPartition;

/// How often the lags are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);

/// Groups in the metrics: those with the longest lag.
const REPORTED_MAX: usize = 100;

/// When the first records that groups have not committed yet were appended, by partition and offset. The times are kept
/// for the next measurement: each one requires the read of a whole batch, and groups that are no longer used can have
/// thousands of offsets.
type AppendTimes = BTreeMap<(PartitionId, Offset), Timestamp>;

/// A group with its name.
type LedGroup = (Arc<str>, Group);

/// All partitions of the topics with committed offsets, each with the ends of its log.
type CommittedPartitions = BTreeMap<PartitionId, (TopicPartition, Position)>;

/// The lag in a topic of a group that has processed none of its records. It is computed once for all groups, so that the
/// work for a group depends on the number of its offsets, and not on that of the partitions.
#[derive(Debug, Default)]
struct Backlog {
    /// The records of all partitions.
    records: u64,
    /// How long the first record of each partition has waited, in milliseconds.
    waited_ms: BTreeSet<(u64, PartitionId)>,
}

impl Backlog {
    /// How long the oldest record has waited in the partitions for which a group has no offset, in milliseconds.
    fn longest_wait_without_offset(&self, group: &Group) -> u64 {
        let oldest = self.waited_ms.iter().rfind(|(_, id)| !group.offsets().contains_key(id));
        oldest.map_or(0, |(waited_ms, _)| *waited_ms)
    }
}

/// Measures the groups periodically. Never returns.
pub(crate) async fn measure_groups(broker: Arc<Broker>) {
    let mut ticks = interval(MEASURE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut append_times = AppendTimes::new();
    loop {
        ticks.tick().await;
        let latest = broker.measure_groups(&mut append_times).await;
        broker.group_metrics.set_latest(latest);
    }
}

impl Broker {
    async fn measure_groups(&self, append_times: &mut AppendTimes) -> Latest {
        let groups: Vec<LedGroup> =
            self.groups.led_shards().iter().flat_map(|(_, shard)| shard.led_groups()).collect();
        let partitions = self.committed_partitions(&groups).await;
        self.update_append_times(&groups, &partitions, append_times).await;
        let now = Timestamp::new(self.env.clock.now_unix_ms());
        let lag_from = |id: PartitionId, ends: &Position, offset: Offset| {
            let next_appended =
                ends.next_record(offset).and_then(|next| append_times.get(&(id, next)).copied());
            let lag = PartitionLag::new(&Position { next_appended, ..*ends }, Some(offset), now);
            (lag.records.unwrap_or_default(), lag.time_ms.unwrap_or_default())
        };
        let mut backlogs = BTreeMap::<&str, Backlog>::new();
        for (id, (target, ends)) in &partitions {
            let (records, time_ms) = lag_from(*id, ends, Offset::default());
            let backlog = backlogs.entry(target.topic.name.as_str()).or_default();
            backlog.records += records;
            backlog.waited_ms.insert((time_ms, *id));
        }
        let mut members = BTreeMap::new();
        let mut lags = Vec::new();
        for (name, group) in &groups {
            members.insert(name.to_string(), group.member_count());
            let read = group.read_topics();
            let mut topics = BTreeMap::<&str, GroupLag>::new();
            for (id, committed) in group.offsets() {
                let Some((target, ends)) = partitions.get(id) else { continue };
                let topic = target.topic.name.as_str();
                // If no member reads the topic, the partitions without an offset count from their start.
                let backlog = backlogs.get(topic).filter(|_| !read.contains(topic));
                let total = topics.entry(topic).or_insert_with(|| GroupLag {
                    group: name.to_string(),
                    topic: topic.to_owned(),
                    committed: 0,
                    records: backlog.map_or(0, |backlog| backlog.records),
                    time_ms: backlog.map_or(0, |backlog| backlog.longest_wait_without_offset(group)),
                });
                if backlog.is_some() {
                    total.records -= lag_from(*id, ends, Offset::default()).0;
                }
                let (records, time_ms) = lag_from(*id, ends, committed.offset);
                total.committed = total.committed.saturating_add(committed.offset.get());
                total.records += records;
                total.time_ms = total.time_ms.max(time_ms);
            }
            lags.extend(topics.into_values());
            // Other tasks run meanwhile: there may be hundreds of thousands of offsets.
            yield_now().await;
        }
        lags.sort_by_key(|lag| Reverse((lag.time_ms, lag.records)));
        lags.truncate(REPORTED_MAX);
        // The groups with the longest lag come first here too.
        let mut reported: Vec<(String, usize)> =
            lags.iter().filter_map(|lag| members.remove_entry(&lag.group)).collect();
        reported.extend(members);
        reported.truncate(REPORTED_MAX);
        Latest { members: reported, lags, shards: self.shard_usage() }
    }

    /// How full the shards are that this node leads.
    pub(crate) fn shard_usage(&self) -> Vec<ShardUsage> {
        let usage = |(id, shard): (PartitionId, Arc<Shard>)| {
            let state = shard.log.state();
            let largest = state.iter().max_by_key(|(_, group)| group.size_bytes());
            Some(ShardUsage {
                shard: self.view.state().partition_name(id)?.1,
                percent: state.size_bytes() * 100 / SHARD_BYTES_MAX,
                largest_group: largest.map(|(name, _)| name.to_string()).unwrap_or_default(),
                largest_share: state.largest_share(),
            })
        };
        self.groups.led_shards().into_iter().filter_map(usage).collect()
    }

    /// The partitions of the topics for which the groups have committed offsets, without those whose leader does not
    /// answer.
    async fn committed_partitions(&self, groups: &[LedGroup]) -> CommittedPartitions {
        let ids = groups.iter().flat_map(|(_, group)| group.offsets().keys().copied());
        let ids: BTreeSet<PartitionId> = ids.collect();
        let committed = ids.into_iter().filter_map(|id| self.topics.local.partition(id));
        let topics: BTreeMap<TopicId, _> = committed.map(|target| (target.topic.id, target.topic)).collect();
        let targets: Vec<TopicPartition> = topics.values().flat_map(|topic| topic.partitions()).collect();
        let wanted = targets.iter().map(|target| (target.clone(), None)).collect();
        let ends = self.leader_positions(wanted).await;
        let found = targets.into_iter().zip(ends);
        found.filter_map(|(target, ends)| Some((target.id(), (target, ends?)))).collect()
    }

    /// Reads the append times that are missing, and removes those that are no longer needed.
    async fn update_append_times(
        &self,
        groups: &[LedGroup],
        partitions: &CommittedPartitions,
        append_times: &mut AppendTimes,
    ) {
        let next_record = |(id, committed): (&PartitionId, &CommittedOffset)| {
            let (_, ends) = partitions.get(id)?;
            Some((*id, ends.next_record(committed.offset)?))
        };
        let offsets = groups.iter().flat_map(|(_, group)| group.offsets());
        let mut records: BTreeSet<(PartitionId, Offset)> = offsets.filter_map(next_record).collect();
        // For the backlogs.
        let first_record = |(id, (_, ends)): (&PartitionId, &(TopicPartition, Position))| {
            Some((*id, ends.next_record(Offset::default())?))
        };
        records.extend(partitions.iter().filter_map(first_record));
        append_times.retain(|record, _| records.contains(record));
        let missing = records.into_iter().filter(|record| !append_times.contains_key(record));
        let missing: Vec<(PartitionId, Offset)> = missing.collect();
        for records in missing.chunks(READS_AT_ONCE) {
            let wanted = records.iter().map(|(id, next)| (partitions[id].0.clone(), Some(*next))).collect();
            let positions = self.leader_positions(wanted).await;
            for (record, position) in records.iter().zip(positions) {
                if let Some(time) = position.and_then(|position| position.next_appended) {
                    append_times.insert(*record, time);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_replica::Acks;
    use varve_types::TopicName;

    use super::*;
    use crate::groups::{NamedPartition, PartitionOffset};
    use crate::test_cluster::{TestCluster, anyone, produce, until, within};

    const TOPIC: &str = "orders";
    const HOUR_MS: u64 = 3_600_000;

    async fn commit(broker: &Broker, offset: u64) {
        let topic = TopicName::new(TOPIC).unwrap();
        let target = NamedPartition { topic, topic_id: String::new(), partition: 0 };
        let offset = Offset::new(offset);
        let offsets = vec![PartitionOffset { target, offset, leader_epoch: -1, metadata: String::new() }];
        let commit = async || {
            let refused = within(broker.commit_offsets(&anyone(), "billing", None, offsets.clone())).await;
            refused.ok().filter(Vec::is_empty)
        };
        until("the offset is committed", commit).await;
    }

    #[tokio::test]
    async fn append_time_of_a_waiting_record_is_read_once() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic(TOPIC, 1).await;
        let broker = cluster.any();
        let target = broker.topics.get(TOPIC).await.unwrap().partition(0).unwrap();
        within(broker.produce(&anyone(), &target, produce(b"value", Acks::Quorum))).await.unwrap();

        commit(broker, 0).await;
        let mut append_times = AppendTimes::new();
        let lags = within(broker.measure_groups(&mut append_times)).await.lags;
        assert_eq!((lags.len(), lags[0].records), (1, 1));
        assert!(lags[0].time_ms < HOUR_MS, "{} ms", lags[0].time_ms);
        // A later measurement uses what the first one has found.
        let found = append_times.values_mut().next().expect("a record waits");
        *found = Timestamp::new(found.get() - HOUR_MS as i64);
        let lags = within(broker.measure_groups(&mut append_times)).await.lags;
        assert!(lags[0].time_ms >= HOUR_MS, "{} ms", lags[0].time_ms);

        commit(broker, 1).await;
        let lags = within(broker.measure_groups(&mut append_times)).await.lags;
        assert_eq!((lags[0].records, lags[0].time_ms), (0, 0));
    }

    #[tokio::test]
    async fn lag_of_a_stopped_group_includes_partitions_without_an_offset() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic(TOPIC, 3).await;
        let broker = cluster.any();
        let topic = broker.topics.get(TOPIC).await.unwrap();
        for partition in [0, 0, 1, 2, 2] {
            let target = topic.partition(partition).unwrap();
            within(broker.produce(&anyone(), &target, produce(b"value", Acks::Quorum))).await.unwrap();
        }
        commit(broker, 2).await;
        let mut append_times = AppendTimes::new();
        within(broker.measure_groups(&mut append_times)).await;
        append_times.values_mut().for_each(|time| *time = Timestamp::new(time.get() - HOUR_MS as i64));
        let lags = within(broker.measure_groups(&mut append_times)).await.lags;
        assert_eq!(lags[0].records, 3);
        assert!(lags[0].time_ms >= HOUR_MS, "{} ms", lags[0].time_ms);

        let group = within(broker.describe_group(&anyone(), "billing")).await.unwrap().unwrap();
        let offsets = group.positions.into_iter().map(|position| (position.target, position.lag_from));
        let lags = within(broker.partition_lags(offsets.collect())).await;
        let records: Vec<_> = lags.iter().map(|lag| lag.unwrap().records).collect();
        assert_eq!(records, [Some(0), Some(1), Some(2)]);
    }
}
