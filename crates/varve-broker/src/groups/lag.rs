//! How far consumer groups are behind.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use varve_replica::{Partition, Progress};
use varve_types::{NodeId, Offset, PartitionId, Timestamp};

use crate::broker::Broker;
use crate::fetch::append_time;
use crate::forward::{BrokerRequest, OldestTransaction};
use crate::limits::REPORTS_AT_ONCE;
use crate::local_topics::{Replica, TopicPartition};
use crate::route::Route;

/// Append times that are read at the same time. Each one requires the read of a whole batch.
pub(super) const READS_AT_ONCE: usize = 100;

/// How long one request reads append times. Shorter than [`REPORT_TIMEOUT`](crate::limits::REPORT_TIMEOUT), so that the
/// node that has sent the request still gets the positions that were found.
const READS_TIMEOUT: Duration = Duration::from_millis(750);

/// How far a group is behind in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    /// The first offset that is kept.
    pub log_start_offset: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// Records that the group has not committed yet, including those that compaction has removed since, without the
    /// markers and aborted records at the end of the log. `None` without a committed offset.
    pub records: Option<u64>,
    /// How long the first of them has waited, in milliseconds; `None` without a committed offset.
    pub time_ms: Option<u64>,
    /// The transaction for which consumers of committed records wait.
    pub oldest_open: Option<OldestTransaction>,
}

/// A committed offset compared with the log of its partition, as the leader knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(super) log_start_offset: Offset,
    pub(super) high_watermark: Offset,
    /// The lag counts up to here, see [`Partition::records_end`].
    pub(super) records_end: Offset,
    /// When the first record from the offset on was appended; `None` if there is none, or no committed offset.
    pub(super) next_appended: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) oldest_open: Option<OldestTransaction>,
}

impl Position {
    /// The offset of the first record that a group has not committed yet; `None` if there is none.
    pub(super) fn next_record(&self, committed: Offset) -> Option<Offset> {
        Some(committed.max(self.log_start_offset)).filter(|next| *next < self.records_end)
    }
}

/// Compares a committed offset with the log of this node's replica.
pub(crate) async fn position(replica: &Partition, committed: Option<Offset>) -> Position {
    // In this order, so that it does not exceed the high watermark.
    let records_end = replica.records_end();
    let Progress { log_start_offset, high_watermark, .. } = replica.progress();
    let oldest_open = OldestTransaction::of(replica);
    let ends = Position { log_start_offset, high_watermark, records_end, next_appended: None, oldest_open };
    match committed.and_then(|committed| ends.next_record(committed)) {
        Some(next) => Position { next_appended: append_time(replica, next).await, ..ends },
        None => ends,
    }
}

impl PartitionLag {
    pub(super) fn new(position: &Position, committed: Option<Offset>, now: Timestamp) -> Self {
        let Position { log_start_offset, high_watermark, records_end, next_appended, oldest_open } =
            *position;
        let next = committed.map(|committed| committed.max(log_start_offset));
        let waited =
            |since: Timestamp| u64::try_from(now.get().saturating_sub(since.get())).unwrap_or_default();
        Self {
            log_start_offset,
            high_watermark,
            records: next.map(|next| records_end.distance_from(next).unwrap_or_default()),
            time_ms: next.map(|_| next_appended.map_or(0, waited)),
            oldest_open,
        }
    }
}

impl Broker {
    /// How far these committed offsets are behind, as the partitions' leaders know it. `None` for partitions whose
    /// leader does not answer within a second. The caller must have authorized the request.
    pub async fn partition_lags(
        &self,
        offsets: Vec<(TopicPartition, Option<Offset>)>,
    ) -> Vec<Option<PartitionLag>> {
        let now = Timestamp::new(self.env.clock.now_unix_ms());
        let committed: Vec<Option<Offset>> = offsets.iter().map(|(_, committed)| *committed).collect();
        let positions = self.leader_positions(offsets).await.into_iter().zip(committed);
        positions.map(|(position, committed)| Some(PartitionLag::new(&position?, committed, now))).collect()
    }

    /// Compares committed offsets with the logs of the partitions' leaders. `None` for partitions whose leader does not
    /// answer within a second. For each offset with a later record, the leader reads the header of its batch.
    pub(super) async fn leader_positions(
        &self,
        offsets: Vec<(TopicPartition, Option<Offset>)>,
    ) -> Vec<Option<Position>> {
        let this = self.view.this();
        let mut positions = vec![None; offsets.len()];
        let mut by_leader = BTreeMap::<NodeId, Vec<(usize, PartitionId, Option<Offset>)>>::new();
        for (at, (target, committed)) in offsets.iter().enumerate() {
            let leader = match self.current_leader(target) {
                Ok(Some(Route::Local(_))) => this,
                Ok(Some(Route::Remote(node))) => node,
                Ok(None) | Err(_) => continue,
            };
            by_leader.entry(leader).or_default().push((at, target.id(), *committed));
        }
        let requests = stream::iter(by_leader).map(|(leader, partitions)| async move {
            let wanted = partitions.iter().map(|(_, id, committed)| (*id, *committed)).collect();
            let found: Vec<Option<Position>> = if leader == this {
                self.positions(wanted).boxed().await
            } else {
                let request = BrokerRequest::Positions { partitions: wanted };
                self.forwarder.try_read(leader, &request).await?
            };
            Some(partitions.into_iter().zip(found).collect::<Vec<_>>())
        });
        let answers: Vec<_> = requests.buffer_unordered(REPORTS_AT_ONCE).collect().await;
        for ((at, ..), position) in answers.into_iter().flatten().flatten() {
            positions[at] = position;
        }
        positions
    }

    /// Answers [`BrokerRequest::Positions`]: returns a position for each partition, in the same order. `None` for
    /// partitions without an open replica on this node, and for those whose batch is not read in time.
    pub(crate) async fn positions(
        &self,
        partitions: Vec<(PartitionId, Option<Offset>)>,
    ) -> Vec<Option<Position>> {
        let deadline = Instant::now() + READS_TIMEOUT;
        let mut positions = vec![None; partitions.len()];
        let reads = partitions.into_iter().enumerate().map(|(at, (id, committed))| async move {
            let target = self.topics.local.partition(id)?;
            match target.replica() {
                Replica::Open(replica) => Some((at, position(replica, committed).await)),
                Replica::Failed(_) | Replica::Elsewhere => None,
            }
        });
        let mut reads = stream::iter(reads).buffer_unordered(READS_AT_ONCE);
        while let Ok(Some(found)) = timeout_at(deadline, reads.next()).await {
            if let Some((at, position)) = found {
                positions[at] = Some(position);
            }
        }
        positions
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::poll;
    use varve_env::disk::OpKind;
    use varve_replica::Acks;

    use super::*;
    use crate::test_cluster::{TestCluster, anyone, produce, until, within};

    fn lag(committed: Option<u64>, next_appended: Option<i64>) -> (Option<u64>, Option<u64>) {
        let position = Position {
            log_start_offset: Offset::new(10),
            high_watermark: Offset::new(21),
            records_end: Offset::new(20),
            next_appended: next_appended.map(Timestamp::new),
            oldest_open: None,
        };
        let lag = PartitionLag::new(&position, committed.map(Offset::new), Timestamp::new(1_000));
        (lag.records, lag.time_ms)
    }

    #[test]
    fn lag_counts_from_the_first_record_that_is_kept() {
        assert_eq!(lag(Some(15), Some(400)), (Some(5), Some(600)));
        assert_eq!(lag(Some(3), Some(400)), (Some(10), Some(600)));
        assert_eq!(lag(Some(20), None), (Some(0), Some(0)));
        assert_eq!(lag(Some(21), None), (Some(0), Some(0)), "the consumer has passed a marker");
        assert_eq!(lag(None, None), (None, None));
        assert_eq!(lag(Some(15), Some(2_000)), (Some(5), Some(0)), "the clock was set back");
    }

    /// Produces a record whose batch is no longer cached. Returns its partition.
    async fn produce_uncached(cluster: &TestCluster) -> TopicPartition {
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let target = broker.topics.known("events").unwrap().partition(0).unwrap();
        within(broker.produce(&anyone(), &target, produce(b"value", Acks::Quorum))).await.unwrap();
        let (target, replica) = broker.topics.local.open_replicas().remove(0);
        let is_uncached = async || {
            // Storage removes the entries of an idle log from its cache.
            cluster.storages[&broker.view.this()].tick();
            append_time(&replica, Offset::default()).now_or_never().is_none().then_some(())
        };
        until("the batch is no longer cached", is_uncached).await;
        target
    }

    #[tokio::test]
    async fn request_for_many_positions_reads_a_limited_number_of_batches_at_once() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let target = produce_uncached(&cluster).await;
        let count = 2 * READS_AT_ONCE;
        let wanted = vec![(target.id(), Some(Offset::default())); count];
        let topic = broker.topics.known("events").unwrap();
        let blocked = cluster.disks[&broker.view.this()].block(OpKind::Read);
        let handles = Arc::strong_count(&topic);
        let mut found = Box::pin(broker.positions(wanted.clone()));
        assert!(poll!(&mut found).is_pending());
        // Each read in progress has a handle of the topic.
        assert_eq!(Arc::strong_count(&topic) - handles, READS_AT_ONCE);
        drop((blocked, found));
        until("all batches are read in time", async || {
            let found = broker.positions(wanted.clone()).await;
            let read = found.iter().flatten().filter(|position| position.next_appended.is_some());
            (read.count() == count).then_some(())
        })
        .await;
    }

    #[tokio::test]
    async fn lags_do_not_wait_for_a_disk_that_hangs() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let target = produce_uncached(&cluster).await;
        let blocked = cluster.disks[&broker.view.this()].block(OpKind::Read);
        let offsets = vec![(target.clone(), Some(Offset::default())), (target, None)];
        let lags = within(broker.partition_lags(offsets)).await;
        drop(blocked);
        assert!(lags[0].is_none());
        assert_eq!(lags[1].unwrap().high_watermark, Offset::new(1), "this needs no read");
    }
}
