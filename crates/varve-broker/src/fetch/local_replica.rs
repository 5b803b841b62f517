//! Reads of this node's replica that need no [`Reader`](super::Reader), for local clients and for other nodes.

use std::time::Duration;

use tokio::time::timeout;
use varve_replica::{Consistency, Isolation, Partition, Peers, Progress, ReadError, Start};
use varve_storage::{BoundedRead, TimestampedOffset};
use varve_types::{ApiError, Offset, Timestamp};

use crate::access::RequestContext;
use crate::cpu_pool::{CpuPool, Effort};
use crate::error::timed_out;
use crate::forward::{LogEnd, LogRange, OldestTransaction, OutOfRange, ReadStart, Tail};
use crate::limits::FRESHNESS_TIMEOUT;
use crate::local_topics::TopicPartition;

/// Longest time that a replica waits for the leader, to learn how far the log is committed.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// The end of the log, if this node leads the partition.
pub(crate) async fn log_end(peers: &Peers, replica: &Partition) -> Option<LogEnd> {
    // The time is read first, so that the log already contains all records with an earlier one.
    let time = peers.append_time();
    let passed = timeout(BARRIER_TIMEOUT, replica.barrier(Consistency::Linearizable)).await;
    let is_leader = matches!(passed, Ok(Ok(_))) && replica.progress().leader == Some(peers.node());
    let oldest_open = OldestTransaction::of(replica);
    is_leader.then(|| LogEnd { next_offset: replica.status().next_offset, time, oldest_open })
}

/// Reads whole batches, as [`Partition::read_committed`] or [`Partition::read_within`] does. Any of them can be a marker.
pub(crate) async fn read_batches(
    replica: &Partition,
    isolation: Isolation,
    from: Offset,
    until: Option<Offset>,
    bytes_max: usize,
) -> Result<BoundedRead, ReadError> {
    match isolation {
        Isolation::ReadCommitted => replica.read_committed(from, until, bytes_max).await,
        Isolation::ReadUncommitted => replica.read_within(from, until, bytes_max).await,
    }
}

/// Finds the offset at which a read of this node's replica begins, once the replica is as current as the read demands.
pub(crate) async fn begin_read(
    target: &TopicPartition,
    replica: &Partition,
    start: &ReadStart,
) -> Result<Offset, ApiError> {
    let begun = async {
        tokio::select! {
            biased;
            () = target.topic.deleted() => Err(target.topic.deleted_error()),
            next = find_start(replica, start) => next.map_err(|error| target.read_error(error)),
        }
    };
    timeout(FRESHNESS_TIMEOUT, begun).await.unwrap_or_else(|_| Err(timed_out(target, FRESHNESS_TIMEOUT)))
}

async fn find_start(replica: &Partition, start: &ReadStart) -> Result<Offset, ReadError> {
    replica.barrier(start.consistency).await?;
    let progress =
        replica.follow().wait_for_end(start.min_offset.unwrap_or_default(), start.isolation).await?;
    if let Start::Offset(offset) = start.at {
        let is_beyond_tail = || {
            let progress = replica.progress();
            match start.out_of_range {
                OutOfRange::RefuseTail => offset >= progress.end(start.isolation),
                // An offset after the last stable one is valid: the read waits for it.
                _ => offset > progress.high_watermark,
            }
        };
        if is_beyond_tail() {
            if start.out_of_range == OutOfRange::Wait && offset < Offset::MAX {
                return Ok(offset);
            }
            barrier_before_refusal(replica).await?;
        }
        if start.out_of_range == OutOfRange::RefuseTail && is_beyond_tail() {
            let LogRange { log_start_offset, high_watermark, .. } = LogRange::of(replica);
            return Err(ReadError::BeyondTail { offset, log_start_offset, high_watermark });
        }
    }
    let (end, offsets) = match (start.at, start.isolation) {
        (Start::Tail | Start::TailMinus(0), isolation) => return Ok(progress.end(isolation)),
        (Start::TailMinus(offsets), Isolation::ReadCommitted) => (replica.stable_records_end(), offsets),
        (Start::TailMinus(offsets), Isolation::ReadUncommitted) => (progress.high_watermark, offsets),
        (at, _) => return replica.resolve(at, start.out_of_range == OutOfRange::Clamp).await,
    };
    Ok(Offset::new(end.get().saturating_sub(offsets)).max(progress.log_start_offset))
}

/// Updates the high watermark before an offset beyond it is refused. A follower learns it from the leader, and a new
/// leader when its own first entry is committed. A consumer that was further at another replica must not be refused,
/// because Kafka's consumers then continue at the start or the end of the log.
///
/// # Errors
/// `NotLeader` if no leader confirms it in time.
pub(crate) async fn barrier_before_refusal(replica: &Partition) -> Result<(), ReadError> {
    if let Ok(Ok(_)) = timeout(BARRIER_TIMEOUT, replica.barrier(Consistency::Linearizable)).await {
        return Ok(());
    }
    Err(ReadError::NotLeader { leader: None })
}

/// Returns once the replica is as current as `consistency` demands.
pub(super) async fn barrier(
    target: &TopicPartition,
    replica: &Partition,
    consistency: Consistency,
) -> Result<(), ApiError> {
    let passed = timeout(FRESHNESS_TIMEOUT, replica.barrier(consistency)).await;
    let passed = passed.map_err(|_| timed_out(target, FRESHNESS_TIMEOUT))?;
    passed.map(drop).map_err(|error| target.read_error(error))
}

/// Finds a record of this node's replica by its create time: the first one with `time` or a later one, or without
/// `time` the one with the greatest. Includes every record that was committed before this call, up to the end that
/// `isolation` has. Unlike in Kafka, the result is never an aborted record or a marker.
///
/// # Errors
/// If the partition has no leader, or the records cannot be read.
pub async fn find_by_create_time(
    cpu_pool: &CpuPool,
    ctx: &RequestContext,
    target: &TopicPartition,
    replica: &Partition,
    time: Option<Timestamp>,
    isolation: Isolation,
) -> Result<Option<TimestampedOffset>, ApiError> {
    // A new leader learns that the last records are committed only when its own first entry is. Without them, the
    // search may find nothing, and Kafka's consumers then begin at the end of the log.
    barrier(target, replica, Consistency::Linearizable).await?;
    let search = || {
        let replica = replica.clone();
        // The search reads and decompresses batches of any size.
        cpu_pool.run(ctx, Effort::Unknown, move || match time {
            Some(time) => replica.offset_at_create_time(time, isolation),
            None => replica.max_create_time(isolation),
        })
    };
    let found = replica.load_and_repeat(search).await.map_err(|error| target.read_error(error))?;
    // Restored and branched records have the terms of another partition. Kafka's clients would wait for such a leader.
    let term = replica.progress().term;
    Ok(found.map(|found| TimestampedOffset { term: found.term.min(term), ..found }))
}

/// Describes the end of this node's replica.
pub(crate) async fn tail(
    target: &TopicPartition,
    replica: &Partition,
    consistency: Consistency,
) -> Result<Tail, ApiError> {
    barrier(target, replica, consistency).await?;
    let Progress { log_start_offset, last_stable_offset, high_watermark, term, .. } = replica.progress();
    let stable_records_end = replica.stable_records_end().min(last_stable_offset);
    let mut log_start_time = None;
    let mut last_append_time = None;
    if let Some(last) = high_watermark.prev().filter(|last| *last >= log_start_offset) {
        log_start_time = append_time(replica, log_start_offset).await;
        last_append_time = append_time(replica, last).await;
    }
    Ok(Tail {
        log_start_offset,
        last_stable_offset,
        stable_records_end,
        high_watermark,
        term,
        log_start_time,
        last_append_time,
    })
}

/// When the record at an offset was appended; `None` if it cannot be read. For a missing offset, this is the time of the
/// batch that had the record, or of the next batch if nothing is left of that one. For a record in a store, it is an
/// estimate, so that reports do not depend on the store.
pub(crate) async fn append_time(replica: &Partition, offset: Offset) -> Option<Timestamp> {
    if let Some(estimate) = replica.estimate_append_time(offset) {
        return Some(estimate);
    }
    // Every batch is too large, so that only its header is read.
    match replica.read_within(offset, None, 0).await.ok()? {
        BoundedRead::TooLarge { append_time, .. } => Some(append_time),
        BoundedRead::Batches(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;
    use varve_replica::Acks;
    use varve_types::Reason;

    use super::*;
    use crate::limits::CLIENT_CPU_TASKS_MAX;
    use crate::local_topics::Replica;
    use crate::test_cluster::{TestCluster, anyone, produce, subject, until, within};

    #[tokio::test]
    async fn new_leader_finds_the_last_record_by_its_create_time() {
        let (cluster, leader, target) = TestCluster::start_with_new_leader().await;
        let pool = &cluster.brokers[&leader].cpu_pool;
        let Replica::Open(replica) = target.replica() else { panic!("the replica is open") };
        for time in [Some(TestCluster::SECOND_TIME), None] {
            let find = async || match within(find_by_create_time(
                pool,
                &anyone(),
                &target,
                replica,
                time,
                Isolation::default(),
            ))
            .await
            {
                Err(error) if matches!(error.reason, Reason::NoLeader | Reason::NotLeader) => None,
                found => Some(found.unwrap()),
            };
            let found = until("the leader answers", find).await;
            assert_eq!(found.map(|found| found.offset), Some(Offset::new(1)));
        }
    }

    #[tokio::test]
    async fn search_by_create_time_waits_for_other_work_of_its_client() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let target = broker.topics.known("events").unwrap().partition(0).unwrap();
        within(broker.produce(&anyone(), &target, produce(b"value", Acks::Quorum))).await.unwrap();
        let (target, replica) = broker.topics.local.open_replicas().remove(0);
        let [alice, bob] = ["alice", "bob"].map(|name| subject(name, "p, *, *, *\n"));
        let mut ends = Vec::new();
        for _ in 0..CLIENT_CPU_TASKS_MAX {
            let (end, ended) = mpsc::channel::<()>();
            let work = broker.cpu_pool.run(&alice, Effort::Unknown, move || ended.recv());
            assert!(tokio::task::unconstrained(work).now_or_never().is_none());
            ends.push(end);
        }
        let find =
            |ctx| find_by_create_time(&broker.cpu_pool, ctx, &target, &replica, None, Isolation::default());
        let mut waiting = Box::pin(find(&alice));
        assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err());
        assert!(within(find(&bob)).await.unwrap().is_some());
        drop(ends);
        assert!(within(waiting).await.unwrap().is_some());
    }
}
