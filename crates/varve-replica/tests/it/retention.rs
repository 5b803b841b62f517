use crate::cluster::{Cluster, START_MS, retry, until};
use crate::fixture::{Fixture, ReadAnySize, append, batch, values, within};
use std::fmt::Debug;
use std::io::ErrorKind;
use std::task::Poll;
use std::time::Duration;
use varve_env::disk::OpKind;
use varve_replica::{Partition, PartitionSettings, ReadError, Start};
use varve_storage::{PartitionConfig, Retention};
use varve_types::{NodeId, Offset, Timestamp};

fn small_segments(retention: Retention) -> PartitionSettings {
    let log = PartitionConfig { segment_bytes: 64 * 1024, ..PartitionConfig::default() };
    PartitionSettings { log, retention }
}

#[tokio::test]
async fn a_trim_moves_the_start_and_survives_a_power_cut() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b", "c", "d"])).await.unwrap();
    assert_eq!(within(partition.trim(Offset::new(2))).await.unwrap(), Offset::new(2));
    assert_eq!(
        within(partition.trim(Offset::new(1))).await.unwrap(),
        Offset::new(2),
        "the log start offset never decreases"
    );
    let refused = within(partition.read(Offset::new(1), None, 1024)).await.unwrap_err();
    assert!(matches!(refused, ReadError::Trimmed { .. }), "{refused}");
    assert_eq!(values(&partition, 2).await, ["c", "d"]);
    let fixture = fixture.crash();
    let partition = fixture.partition().await;
    assert_eq!(partition.progress().log_start_offset, Offset::new(2));
    assert_eq!(values(&partition, 2).await, ["c", "d"]);
}

/// The proposer has a copy of the state at the end of the log, and does not see trims. A later append time could remove
/// silent producers from the log, but not from the copy.
#[tokio::test]
async fn a_trim_has_the_append_time_of_the_entry_before_it() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b"])).await.unwrap();
    let before = partition.status().last_append_time;
    fixture.clock.set(before.get() + DAY_MS);
    assert_eq!(within(partition.trim(Offset::new(1))).await.unwrap(), Offset::new(1));
    assert_eq!(partition.status().last_append_time, before);
}

#[tokio::test]
async fn a_cancelled_trim_takes_effect() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b", "c"])).await.unwrap();
    // Polled once, so that it is proposed, and then dropped.
    let mut given_up = Box::pin(partition.trim(Offset::new(2)));
    assert!(futures::poll!(&mut given_up).is_pending(), "a commit takes a sync");
    drop(given_up);
    let mut watcher = partition.follow();
    while within(watcher.changed()).await.unwrap().log_start_offset != Offset::new(2) {}
    let refused = within(partition.read(Offset::new(1), None, 1024)).await.unwrap_err();
    assert!(matches!(refused, ReadError::Trimmed { .. }), "{refused}");
}

#[tokio::test]
async fn a_trim_during_the_search_for_a_start_time_causes_no_error() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b", "c"])).await.unwrap();
    let resolved = resolve_during(&partition, Timestamp::new(0), partition.trim(Offset::new(2))).await;
    assert!(resolved.is_ok(), "{resolved:?}");
}

#[tokio::test]
async fn a_record_appended_during_the_search_for_a_start_time_is_not_skipped() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["old"])).await.unwrap();
    let start = Timestamp::new(2_000_000);
    fixture.clock.set(start.get());
    let resolved = resolve_during(&partition, start, append(&partition, batch(&["new"]))).await;
    assert_eq!(resolved.unwrap(), Offset::new(1));
}

/// Starts the search for a start time, and returns its result after `change` has completed.
async fn resolve_during<T, E: Debug>(
    partition: &Partition,
    time: Timestamp,
    change: impl Future<Output = Result<T, E>>,
) -> Result<Offset, ReadError> {
    let mut resolving = Box::pin(partition.resolve(Start::Time(time), false));
    let polled = futures::poll!(&mut resolving);
    within(change).await.unwrap();
    match polled {
        Poll::Ready(resolved) => resolved,
        Poll::Pending => within(resolving).await,
    }
}

#[tokio::test]
async fn concurrent_trims_never_move_the_start_back() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b", "c", "d"])).await.unwrap();
    let (far, near) =
        within(async { tokio::join!(partition.trim(Offset::new(3)), partition.trim(Offset::new(1))) }).await;
    assert_eq!((far.unwrap(), near.unwrap()), (Offset::new(3), Offset::new(3)));
    assert_eq!(partition.progress().log_start_offset, Offset::new(3));
}

#[tokio::test]
async fn a_trim_stops_at_the_high_watermark() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["a", "b"])).await.unwrap();
    assert_eq!(within(partition.trim(Offset::new(99))).await.unwrap(), Offset::new(2));
    append(&partition, batch(&["c"])).await.unwrap();
    assert_eq!(values(&partition, 2).await, ["c"]);
}

#[tokio::test]
async fn retention_limits_the_size() {
    let fixture = Fixture::new();
    let retention = Retention { bytes: Some(128 * 1024), age_ms: None };
    let partition = fixture.partition_with(small_segments(retention)).await;
    let value = "x".repeat(8 * 1024);
    for _ in 0..64 {
        append(&partition, batch(&[&value])).await.unwrap();
    }
    let before = partition.status().size_bytes;
    let new_start = within(partition.apply_retention(Timestamp::new(0))).await.unwrap();
    let new_start = new_start.expect("512 KiB exceed the retention");
    assert!(new_start > Offset::new(0) && new_start < Offset::new(64));
    assert_eq!(values(&partition, new_start.get()).await.len() as u64, 64 - new_start.get());
    let kept = (64 - new_start.get()) * 8 * 1024;
    // The remaining segments have 128 to 192 KiB, of which up to 16 KiB are headers.
    assert!((112 * 1024..=192 * 1024).contains(&kept), "{kept} bytes are kept");
    assert!(before > 512 * 1024);
}

#[tokio::test]
async fn segments_that_could_not_be_deleted_are_deleted_after_a_restart() {
    let fixture = Fixture::new();
    let settings = small_segments(Retention::default());
    let partition = fixture.partition_with(settings.clone()).await;
    let value = "x".repeat(16 * 1024);
    for _ in 0..16 {
        append(&partition, batch(&[&value])).await.unwrap();
    }
    fixture.disk.fail_from(OpKind::Remove, 0, ErrorKind::Other);
    within(partition.trim(Offset::new(16))).await.unwrap();
    within(partition.stop()).await;
    let fixture = fixture.crash();
    let partition = fixture.partition_with(settings).await;
    until("the segments are deleted", || (partition.status().size_bytes < 128 * 1024).then_some(())).await;
}

/// openraft keeps the entries before the newest snapshot while it sends them, and each trim moves that snapshot further
/// ahead of a slow follower.
#[tokio::test(start_paused = true)]
async fn a_slow_follower_does_not_stop_retention() {
    let (cluster, permits) = Cluster::with_slow_follower(small_segments(Retention::default())).await;
    let [leader, fast, slow] = [1, 2, 3].map(NodeId::new);
    let size_bytes = |node| cluster.partition(node).status().size_bytes;
    // Two such batches do not fit into one request.
    let value = "x".repeat(600_000);
    let value_bytes = value.len() as u64;
    for round in 1..=50 {
        let mut last = Offset::default();
        for _ in 0..3 {
            last = cluster.append(batch(&[&value])).await.first_offset.unwrap();
        }
        within(cluster.partition(leader).trim(last)).await.unwrap();
        until("the other follower keeps only the last batch", || {
            (size_bytes(fast) < 2 * value_bytes).then_some(())
        })
        .await;
        // The slow follower gets at most one of the three batches.
        permits.add_permits(1);
        if size_bytes(leader) < round * value_bytes {
            permits.add_permits(1000);
            cluster.wait_in_sync().await;
            assert!(values(cluster.partition(slow), last.get()).await == [value]);
            return;
        }
    }
    panic!("the leader has deleted none of the trimmed batches");
}

const DAY_MS: i64 = 24 * 3_600_000;

/// Settings that keep records for a week.
fn for_a_week() -> PartitionSettings {
    small_segments(Retention { bytes: None, age_ms: Some(7 * DAY_MS) })
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_wrong_clock_deletes_nothing_early() {
    let cluster = Cluster::with(3, for_a_week()).await;
    let value = "x".repeat(16 * 1024);
    for wrong_ms in [30 * DAY_MS, -30 * DAY_MS] {
        let leader = cluster.leader().await;
        cluster.nodes[&leader].clock.set(START_MS + wrong_ms);
        for _ in 0..16 {
            cluster.append(batch(&[&value])).await;
        }
        let appended = cluster.partition(leader).status().last_append_time.get();
        assert!(
            (appended - START_MS).abs() < DAY_MS,
            "the clock is {wrong_ms} ms off, and the append time {appended}"
        );
        // Under the current leader, before and after the clock is corrected.
        for is_corrected in [false, true] {
            if is_corrected {
                cluster.nodes[&leader].clock.set(START_MS);
            }
            for node in cluster.nodes.values() {
                // Only a leader can trim.
                let trimmed =
                    within(node.partition.apply_retention(node.peers.retention_time(Duration::MAX))).await;
                assert!(matches!(trimmed, Ok(None)), "{trimmed:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_replicas_delete_their_last_segment_if_its_records_have_expired() {
    let cluster = Cluster::with(3, for_a_week()).await;
    let value = "x".repeat(16 * 1024);
    cluster.append(batch(&[&value])).await;
    cluster.wait_in_sync().await;
    let later = Timestamp::new(START_MS + 8 * DAY_MS);
    retry("the expired record is trimmed", async || {
        let leader = cluster.partition(cluster.leader().await);
        // The first call only completes the segment.
        within(leader.apply_retention(later)).await.ok().flatten()
    })
    .await;
    until("all replicas have deleted the record", || {
        let sizes = cluster.nodes.values().map(|node| node.partition.status().size_bytes);
        sizes.max().is_some_and(|largest| largest < value.len() as u64).then_some(())
    })
    .await;
    cluster.append(batch(&["new"])).await;
    cluster.wait_in_sync().await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 1).await, ["new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_deletes_its_last_segment() {
    let cluster = Cluster::on_slow_disks(Duration::from_millis(1), Some(NodeId::new(1)), 3_000).await;
    let value = "x".repeat(16 * 1024);
    cluster.append(batch(&[&value])).await;
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let (_, follower) = cluster.nodes.iter().find(|(node, _)| **node != leader).unwrap();
    // Much less than the reserve.
    follower.disk.set_free_bytes(Some(1_000_000));
    until("the disk is full", || {
        follower.storage.tick();
        follower.partition.status().disk_full.then_some(())
    })
    .await;
    let end = Offset::new(1);
    within(cluster.partition(leader).trim(end)).await.unwrap();
    let is_deleted = || follower.partition.status().size_bytes < value.len() as u64;
    until("the follower has deleted the record", || is_deleted().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn expired_records_of_an_idle_partition_are_deleted_after_a_restart() {
    let mut cluster = Cluster::with(3, for_a_week()).await;
    cluster.append(batch(&["old"])).await;
    cluster.wait_in_sync().await;
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let mut disks = Vec::new();
    for node in nodes {
        disks.push((node, cluster.cut_power(node).await));
    }
    cluster.start_ms += 8 * DAY_MS;
    for (node, disk) in disks {
        cluster.start(node, disk).await;
    }
    let start = retry("the expired record is deleted", async || {
        let leader = &cluster.nodes[&cluster.leader().await];
        // The first call only completes the segment.
        within(leader.partition.apply_retention(leader.peers.retention_time(Duration::MAX)))
            .await
            .ok()
            .flatten()
    })
    .await;
    assert_eq!(start, Offset::new(1));
}
