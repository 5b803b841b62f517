//! Transactions in one partition: late batches and markers, committed reads, and what survives faults and the archive.

use crate::archive::POLICY;
use crate::cluster::{Cluster, START_MS, retry, until};
use crate::fixture::{produce, within};
use crate::key_search::newest;
use crate::transfer::{OWNER, back_up, branch_log};
use std::sync::Arc;
use std::time::Duration;
use varve_env::ManualClock;
use varve_env::disk::FaultyDisk;
use varve_env::store::{MemoryStores, ObjectStore, Stores};
use varve_replica::{
    ArchivedLog, CompactionLimits, FileStores, Isolation, Newest, Partition, PlacePolicy, Produce,
    ProduceError, ReadError,
};
use varve_storage::{BoundedRead, TransactionLimits};
use varve_types::TransactionOutcome::{Abort, Commit};
use varve_types::{
    Batch, BatchBuilder, Compression, Limits, Marker, NodeId, Offset, ProducerEpoch, ProducerId, Sequence,
    Timestamp, TransactionNumber, TransactionOutcome,
};

const SMALL_LIMITS: TransactionLimits =
    TransactionLimits { open_max: 2, aborted_max: 4, archive_threshold: 2 };

/// A batch of one record. Producer 0 uses no transactions. All producers keep their epoch, as in Kafka's old protocol.
fn record(producer: i64, sequence: i32, key: &str, value: &[u8]) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    if producer != 0 {
        builder.producer(ProducerId::new(producer), ProducerEpoch::new(0), Sequence::new(sequence));
        builder.transactional(true);
    }
    builder.push(Timestamp::new(1), Some(key.as_bytes()), Some(value), &[]).unwrap();
    builder.build().unwrap()
}

/// A cluster whose leader does not change by itself, because time is paused.
struct Scenario(Cluster);

impl Scenario {
    async fn new() -> Self {
        Self(Cluster::with_small_segments(3).await)
    }

    /// The leader, once a majority has confirmed it.
    async fn leader(&self) -> Partition {
        retry("a leader is confirmed", async || {
            let leader = self.0.partition(self.0.leader().await);
            within(leader.archived_log()).await.is_ok().then(|| leader.clone())
        })
        .await
    }

    /// Appends a batch, with the number of its transaction.
    async fn try_send(&self, batch: Batch, number: Option<u32>) -> Result<(), ProduceError> {
        let request = Produce { transaction: number.map(TransactionNumber::new), ..produce(batch) };
        within(self.leader().await.produce(request)).await.map(drop)
    }

    async fn send(&self, producer: i64, sequence: i32, number: u32, key: &str) {
        self.try_send(record(producer, sequence, key, b"value"), Some(number)).await.unwrap();
    }

    async fn send_plain(&self, key: &str) {
        self.try_send(record(0, 0, key, b"value"), None).await.unwrap();
    }

    async fn end(&self, producer: i64, number: u32, outcome: TransactionOutcome) {
        let producer = ProducerId::new(producer);
        let number = TransactionNumber::new(number);
        let marker = Marker { producer, epoch: ProducerEpoch::new(0), number, outcome };
        within(self.leader().await.write_marker(marker)).await.unwrap();
    }

    /// Checks the offsets of the committed records, the last stable offset and the high watermark on all replicas.
    async fn assert_reads(&self, offsets: &[u64], last_stable: u64, high_watermark: u64) {
        let log_start = self.leader().await.progress().log_start_offset;
        for (id, node) in &self.0.nodes {
            until("the replica has caught up", || {
                let status = node.partition.status();
                let kept = status.progress.log_start_offset..status.progress.high_watermark;
                (kept == (log_start..Offset::new(high_watermark)) && status.archive.missing_files == 0)
                    .then_some(())
            })
            .await;
            assert_eq!(node.partition.progress().last_stable_offset.get(), last_stable, "node {id}");
            for max_bytes in [1, usize::MAX] {
                assert_eq!(committed(&node.partition, max_bytes).await, offsets, "node {id}");
            }
        }
    }

    async fn restart_all(&mut self) {
        let mut disks = Vec::new();
        for node in self.0.nodes.keys().copied().collect::<Vec<_>>() {
            disks.push((node, self.0.cut_power(node).await));
        }
        for (node, disk) in disks {
            self.0.start(node, disk).await;
        }
    }

    /// Gives the replicas one store, for old records and for backups.
    fn add_store(&mut self) -> Arc<dyn ObjectStore> {
        let stores = MemoryStores::new(1, Arc::new(ManualClock::new(START_MS)));
        let store = stores.open(&"s3://store".parse().unwrap()).unwrap();
        self.0.stores = FileStores { remote: Some(Arc::clone(&store)), backup: Some(Arc::clone(&store)) };
        self.0.nodes.values().for_each(|node| node.partition.set_stores(self.0.stores.clone()));
        store
    }

    /// Compacts everything below the last stable offset.
    async fn compact(&mut self) {
        tokio::time::sleep(Duration::from_millis(POLICY.segment_ms)).await;
        self.0.start_ms += i64::try_from(POLICY.segment_ms).unwrap();
        self.0.nodes.values().for_each(|node| node.clock.set(self.0.start_ms));
        let leader = self.leader().await;
        retry("the records are compacted", async || {
            within(leader.compact(&POLICY, &CompactionLimits::default())).await.unwrap();
            (leader.status().archive.clean_end == leader.progress().last_stable_offset).then_some(())
        })
        .await;
    }
}

/// The offsets of all committed records, read in steps of `max_bytes` or one batch. Each step must get further.
async fn committed(partition: &Partition, max_bytes: usize) -> Vec<u64> {
    let progress = partition.progress();
    let mut next = progress.log_start_offset;
    let mut offsets = Vec::new();
    let mut limit = max_bytes;
    while next < progress.last_stable_offset {
        match within(partition.load_and_repeat(|| partition.read_committed(next, None, limit))).await.unwrap()
        {
            BoundedRead::TooLarge { bytes, .. } => limit = bytes,
            BoundedRead::Batches(batches) => {
                limit = max_bytes;
                next = batches.last().expect("there is a batch or a marker").batch.last_offset().next();
                for stored in batches.iter().filter(|stored| !stored.batch.is_marker()) {
                    let records = stored.batch.records(&Limits::default()).unwrap();
                    offsets.extend(records.iter().map(|record| record.unwrap().offset.get()));
                }
            }
        }
    }
    assert_eq!(next, progress.last_stable_offset);
    for from in [next, progress.high_watermark] {
        assert_eq!(
            within(partition.read_committed(from, None, usize::MAX)).await.unwrap(),
            BoundedRead::EMPTY
        );
    }
    offsets
}

#[tokio::test(start_paused = true)]
async fn a_late_batch_opens_no_transaction() {
    let scenario = Scenario::new().await;
    let is_refused = async |sequence, number| {
        let sent = scenario.try_send(record(1, sequence, "a", b""), number).await;
        matches!(sent, Err(ProduceError::TransactionNotOpen { .. }))
    };
    assert!(is_refused(0, None).await, "the first batch needs a number");
    // The marker overtakes the only batch of its transaction.
    scenario.end(1, 1, Abort).await;
    assert!(is_refused(0, Some(1)).await);
    scenario.send(1, 0, 2, "a").await;
    assert!(is_refused(1, Some(1)).await, "it does not join the next transaction either");
    assert!(!is_refused(1, None).await);

    let mut plain = BatchBuilder::new(Compression::None);
    plain.producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(2));
    plain.push(Timestamp::new(1), None, None, &[]).unwrap();
    let sent = scenario.try_send(plain.build().unwrap(), None).await;
    assert!(matches!(sent, Err(ProduceError::TransactionOpen { .. })), "{sent:?}");

    scenario.end(1, 2, Commit).await;
    assert!(is_refused(2, None).await && is_refused(2, Some(2)).await);
    assert!(!is_refused(1, None).await, "a retry gets its first answer");
    scenario.assert_reads(&[1, 2], 4, 4).await;
    assert_eq!(scenario.leader().await.records_end(), Offset::new(3));
}

#[tokio::test(start_paused = true)]
async fn a_leader_accepts_transactions_again_after_aborted_ones_are_archived_or_trimmed() {
    let scenario = Scenario(Cluster::with_transaction_limits(SMALL_LIMITS).await);
    let leader = scenario.leader().await;
    let mut producer = 1;
    for trims in [false, true, false, true] {
        let first = producer;
        let refusal = loop {
            if let Err(error) = scenario.try_send(record(producer, 0, "a", b""), Some(1)).await {
                break error;
            }
            scenario.end(producer, 1, Abort).await;
            producer += 1;
        };
        assert!(matches!(refusal, ProduceError::TooManyTransactions), "{refusal}");
        assert!(producer > first, "the partition has accepted no transaction");
        if trims {
            within(leader.trim(Offset::MAX)).await.unwrap();
        }
        while leader.has_many_aborts() {
            within(leader.move_file(&PlacePolicy::Keep)).await.unwrap().expect("a file is written");
        }
    }
    scenario.send(producer, 0, 1, "a").await;
}

#[tokio::test(start_paused = true)]
async fn a_conditional_append_sees_an_import() {
    let mut scenario = Scenario::new().await;
    let store = scenario.add_store();
    scenario.send_plain("a").await;
    let source = scenario.leader().await;
    let mark = within(source.mark(OWNER)).await.unwrap();
    let file = within(source.back_up_records(&mark, Offset::new(0)..mark.end, &*store)).await.unwrap();
    let log = ArchivedLog::new(Offset::new(0), mark.end, Offset::new(0), vec![file]).unwrap();

    let _source = scenario.0.replace_partition().await;
    let leader = scenario.leader().await;
    let request = Produce { expected_offset: Some(mark.end), ..produce(record(0, 0, "b", b"")) };
    within(leader.produce(request.clone())).await.unwrap_err();
    within(leader.import(&log, None)).await.unwrap();
    within(leader.produce(request)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_batch_outside_a_transaction_does_not_fence_a_transactional_producer() {
    let scenario = Scenario::new().await;
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Commit).await;
    let mut plain = BatchBuilder::new(Compression::None);
    plain.producer(ProducerId::new(1), ProducerEpoch::new(i16::MAX), Sequence::new(0));
    plain.push(Timestamp::new(1), None, None, &[]).unwrap();
    let sent = scenario.try_send(plain.build().unwrap(), None).await;
    assert!(matches!(sent, Err(ProduceError::EpochOutsideTransaction { .. })), "{sent:?}");
    scenario.send(1, 1, 2, "a").await;
}

#[tokio::test(start_paused = true)]
async fn transactions_that_begin_at_the_same_time_keep_the_limit() {
    let scenario = Scenario(Cluster::with_transaction_limits(SMALL_LIMITS).await);
    let leader = scenario.leader().await;
    let transaction = Some(TransactionNumber::new(1));
    let begin = |producer| leader.produce(Produce { transaction, ..produce(record(producer, 0, "a", b"")) });
    let begun = within(futures::future::join_all((1..=3).map(begin))).await;
    assert!(matches!(begun[..], [Ok(_), Ok(_), Err(ProduceError::TooManyTransactions)]), "{begun:?}");
    scenario.send_plain("b").await;
    scenario.end(1, 1, Commit).await;
    scenario.send(3, 0, 1, "a").await;
}

#[tokio::test(start_paused = true)]
async fn a_repeated_or_late_marker_ends_no_other_transaction() {
    let scenario = Scenario::new().await;
    scenario.send(1, 0, 1, "a").await;
    tokio::join!(scenario.end(1, 1, Abort), scenario.end(1, 1, Abort));
    scenario.send(1, 1, 2, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.assert_reads(&[], 2, 3).await;
    scenario.end(1, 2, Commit).await;
    scenario.end(1, 1, Abort).await;
    scenario.assert_reads(&[2], 4, 4).await;
}

#[tokio::test(start_paused = true)]
async fn records_end_before_markers_and_aborted_records_but_not_before_open_transactions() {
    let mut scenario = Scenario::new().await;
    let ends = |leader: Partition| (leader.stable_records_end().get(), leader.records_end().get());
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Commit).await;
    assert_eq!(ends(scenario.leader().await), (1, 1));
    scenario.send(1, 1, 2, "a").await;
    scenario.send_plain("b").await;
    scenario.send(1, 2, 2, "a").await;
    scenario.restart_all().await;
    assert_eq!(ends(scenario.leader().await), (1, 5));
    scenario.end(1, 2, Abort).await;
    assert_eq!(ends(scenario.leader().await), (4, 4));
}

#[tokio::test(start_paused = true)]
async fn the_sweep_only_aborts_the_transaction_that_it_has_seen() {
    let scenario = Scenario::new().await;
    let leader = scenario.leader().await;
    scenario.send(1, 0, 1, "a").await;
    let first = leader.open_transactions()[0];
    scenario.end(1, 1, Commit).await;
    scenario.send(1, 1, 2, "a").await;
    scenario.send_plain("b").await;
    within(leader.abort_transaction(&first)).await.unwrap();
    scenario.assert_reads(&[0], 2, 4).await;
    let second = leader.open_transactions()[0];
    for _ in 0..2 {
        within(leader.abort_transaction(&second)).await.unwrap();
    }
    scenario.assert_reads(&[0, 3], 5, 5).await;
}

#[tokio::test(start_paused = true)]
async fn transactions_survive_a_leader_change_and_a_restart() {
    let mut scenario = Scenario::new().await;
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.send_plain("a").await;
    scenario.send(2, 0, 1, "a").await;
    scenario.send(3, 0, 1, "a").await;

    let former = scenario.0.leader().await;
    let disk = scenario.0.cut_power(former).await;
    scenario.try_send(record(2, 1, "a", b""), None).await.unwrap();
    scenario.0.start(former, disk).await;
    scenario.assert_reads(&[2], 3, 6).await;

    scenario.restart_all().await;
    scenario.assert_reads(&[2], 3, 6).await;
    let late = scenario.try_send(record(1, 1, "a", b""), Some(1)).await;
    assert!(matches!(late, Err(ProduceError::TransactionNotOpen { .. })), "{late:?}");
    scenario.end(2, 1, Commit).await;
    scenario.assert_reads(&[2, 3], 4, 7).await;
    scenario.end(3, 1, Abort).await;
    scenario.assert_reads(&[2, 3, 5], 8, 8).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_has_a_transaction_whose_first_record_is_trimmed() {
    let mut scenario = Scenario::new().await;
    scenario.send(1, 0, 1, "a").await;
    // Several segments, so that the trim deletes the first ones.
    for _ in 0..6 {
        scenario.try_send(record(0, 0, "b", &[0; 40_000]), None).await.unwrap();
    }
    scenario.send(1, 1, 1, "a").await;
    scenario.send_plain("c").await;
    let leader = scenario.leader().await;
    let size_bytes = leader.status().size_bytes;
    within(leader.trim(Offset::new(7))).await.unwrap();
    until("segments are deleted", || (leader.status().size_bytes < size_bytes / 2).then_some(())).await;

    let learner = NodeId::new(4);
    scenario.0.start(learner, FaultyDisk::new(4)).await;
    within(leader.add_learner(learner)).await.unwrap();
    scenario.assert_reads(&[], 7, 9).await;
    assert_eq!(scenario.0.partition(learner).open_transactions()[0].first_offset, Offset::new(0));
    scenario.end(1, 1, Abort).await;
    scenario.assert_reads(&[8], 10, 10).await;
    scenario.restart_all().await;
    scenario.assert_reads(&[8], 10, 10).await;
}

#[tokio::test(start_paused = true)]
async fn compaction_keeps_no_aborted_record_and_none_replaces_another() {
    let mut scenario = Scenario::new().await;
    // The first pass finds nothing else.
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.compact().await;
    scenario.assert_reads(&[], 2, 2).await;

    scenario.send_plain("a").await;
    scenario.send_plain("b").await;
    scenario.send(1, 1, 2, "a").await;
    scenario.send(2, 0, 1, "b").await;
    scenario.end(1, 2, Abort).await;
    scenario.end(2, 1, Commit).await;
    scenario.send(1, 2, 3, "a").await;
    scenario.compact().await;
    scenario.assert_reads(&[2, 5], 8, 9).await;
    scenario.end(1, 3, Abort).await;
    scenario.compact().await;
    scenario.restart_all().await;
    scenario.assert_reads(&[2, 5], 10, 10).await;
}

#[tokio::test(start_paused = true)]
async fn moved_files_have_no_aborted_records() {
    const ALL_REMOTE: PlacePolicy =
        PlacePolicy::Remote { local_ms: None, local_bytes: Some(0), segment_ms: 0 };
    let mut scenario = Scenario::new().await;
    scenario.add_store();
    let leader = scenario.leader().await;
    let move_all = async || {
        retry("the stable records are in the store", async || {
            within(leader.move_file(&ALL_REMOTE)).await.unwrap();
            (leader.status().archive.end == leader.progress().last_stable_offset).then_some(())
        })
        .await;
    };
    // The first file has nothing else. It ends inside a transaction that was aborted, before an open one.
    scenario.send(1, 0, 1, "a").await;
    scenario.send(2, 0, 1, "b").await;
    scenario.send(1, 1, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    move_all().await;
    scenario.assert_reads(&[], 1, 4).await;
    scenario.end(2, 1, Commit).await;
    scenario.assert_reads(&[1], 5, 5).await;
    move_all().await;
    scenario.assert_reads(&[1], 5, 5).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_only_committed_records() {
    let mut scenario = Scenario::new().await;
    let store = scenario.add_store();
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.send(1, 1, 2, "a").await;
    scenario.send(2, 0, 1, "a").await;
    scenario.end(1, 2, Commit).await;
    scenario.end(2, 1, Abort).await;
    scenario.send(1, 2, 3, "a").await;
    let leader = scenario.leader().await;
    let mark = within(leader.mark(OWNER)).await.unwrap();
    assert_eq!((mark.stable_end.get(), mark.end.get()), (6, 7));
    let mut files = Vec::new();
    // The first file has no records.
    for (start, end) in [(0, 2), (2, 6), (6, 7)] {
        let end = Offset::new(end);
        files.push(within(leader.back_up_records(&mark, Offset::new(start)..end, &*store)).await.unwrap());
        assert!(within(leader.batch_id_before(&mark, end)).await.unwrap().is_some());
    }
    let log = ArchivedLog::new(Offset::new(0), mark.end, Offset::new(0), files).unwrap();

    let _source = scenario.0.replace_partition().await;
    assert_eq!(within(scenario.leader().await.import(&log, None)).await.unwrap(), mark.end);
    scenario.assert_reads(&[2], 7, 7).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_lacks_the_transactions_that_were_open_at_its_mark_wherever_their_records_move() {
    for (is_moved, is_branch) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut scenario = Scenario::new().await;
        let store = scenario.add_store();
        scenario.send_plain("a").await;
        scenario.send(1, 0, 1, "a").await;
        scenario.send(2, 0, 1, "b").await;
        scenario.send_plain("c").await;
        scenario.end(2, 1, Commit).await;
        scenario.send(1, 1, 1, "c").await;
        scenario.send(3, 0, 1, "d").await;
        let leader = scenario.leader().await;
        let mark = within(leader.mark(OWNER)).await.unwrap();
        scenario.end(1, 1, Commit).await;
        scenario.end(3, 1, Abort).await;
        scenario.send_plain("b").await;
        if is_moved {
            let policy = PlacePolicy::Remote { local_ms: None, local_bytes: Some(0), segment_ms: 0 };
            retry("all records are in the store", async || {
                within(leader.move_file(&policy)).await.unwrap();
                (leader.status().archive.end.get() == 10).then_some(())
            })
            .await;
        }
        let log = match is_branch {
            true => branch_log(&leader, &mark, None).await,
            false => back_up(&leader, within(leader.marked_log(&mark)).await.unwrap(), &*store, 100).await,
        };
        scenario.assert_reads(&[0, 1, 2, 3, 5, 9], 10, 10).await;

        let _source = scenario.0.replace_partition().await;
        within(scenario.leader().await.import(&log, None)).await.unwrap();
        scenario.assert_reads(&[0, 2, 3], 7, 7).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_by_time_finds_no_marker_and_no_aborted_record() {
    let mut scenario = Scenario::new().await;
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.send(1, 1, 2, "a").await;
    scenario.end(1, 2, Commit).await;
    // In the tail, and then in a file that ends with a marker. Markers have a later create time than the records.
    for _ in 0..2 {
        let leader = scenario.leader().await;
        for isolation in [Isolation::ReadCommitted, Isolation::ReadUncommitted] {
            let at = |time| leader.offset_at_create_time(Timestamp::new(time), isolation).unwrap();
            let found = [at(1), at(2), leader.max_create_time(isolation).unwrap()];
            assert_eq!(found.map(|found| found.map(|found| found.offset.get())), [Some(2), None, Some(2)]);
        }
        scenario.compact().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_search_by_time_finds_no_aborted_record_on_a_follower_that_lacks_its_file() {
    let mut scenario = Scenario::new().await;
    let late = Timestamp::new(2 * START_MS);
    let mut aborted = BatchBuilder::new(Compression::None);
    aborted.producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(0));
    aborted.transactional(true);
    aborted.push(late, Some(b"a"), None, &[]).unwrap();
    scenario.try_send(aborted.build().unwrap(), Some(1)).await.unwrap();
    scenario.end(1, 1, Abort).await;
    scenario.send_plain("b").await;

    let leader = scenario.0.leader().await;
    let (_, node) = scenario.0.nodes.iter().find(|(id, _)| **id != leader).unwrap();
    node.peers.set_archive_rate(1);
    let follower = node.partition.clone();
    scenario.compact().await;
    until("the follower lacks the file", || (follower.status().archive.missing_files == 1).then_some(()))
        .await;
    assert_eq!(follower.offset_at_create_time(late, Isolation::ReadCommitted).unwrap(), None);
    let latest = follower.max_create_time(Isolation::ReadCommitted);
    assert!(matches!(latest, Err(ReadError::Missing { .. })), "{latest:?}");
}

#[tokio::test(start_paused = true)]
async fn the_newest_committed_record_is_found_behind_an_open_transaction() {
    let scenario = Scenario::new().await;
    let leader = scenario.leader().await;
    scenario.send_plain("a").await;
    scenario.send(1, 0, 1, "b").await;
    scenario.send_plain("a").await;
    scenario.send(2, 0, 1, "c").await;
    scenario.end(2, 1, Commit).await;
    scenario.send(2, 1, 2, "c").await;
    scenario.end(2, 2, Abort).await;
    scenario.send(1, 1, 1, "a").await;
    assert_eq!(["a", "b", "c"].map(|key| newest(&leader, key, None)), [Some(2), None, Some(3)]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_during_a_search_reveals_no_value_that_the_transaction_has_replaced() {
    let mut scenario = Scenario::new().await;
    let leader = scenario.leader().await;
    scenario.send_plain("a").await;
    scenario.send(1, 0, 1, "a").await;
    for _ in 0..10 {
        scenario.try_send(record(0, 0, "filler", &vec![0; 1_000_000]), None).await.unwrap();
    }
    scenario.send(1, 1, 1, "a").await;
    let Ok(Newest::Incomplete(searched)) = leader.find_newest(b"a", None) else { panic!("it is one call") };
    scenario.end(1, 1, Commit).await;
    assert_eq!(newest(&leader, "a", Some(searched.clone())), Some(0));
    // This removes the older records, and the search has passed the newest one.
    scenario.compact().await;
    assert_eq!(newest(&leader, "a", Some(searched)), Some(12));
}

#[tokio::test(start_paused = true)]
async fn a_search_by_key_finds_only_committed_records() {
    let scenario = Scenario::new().await;
    let leader = scenario.leader().await;
    let assert_found = |key: &[u8], expected: &[u64]| {
        let read = leader.read_key(key, Offset::new(0)..Offset::MAX, usize::MAX).unwrap();
        assert_eq!(read.next, leader.progress().last_stable_offset);
        let BoundedRead::Batches(batches) = read.read else { panic!("no batch is too large") };
        let offsets: Vec<u64> = batches.iter().map(|stored| stored.batch.base_offset().get()).collect();
        assert_eq!(offsets, expected);
        let newest = match leader.find_newest(key, None).unwrap() {
            Newest::Found { offset, .. } => Some(offset.get()),
            Newest::NotFound => None,
            Newest::Incomplete(_) => panic!("one call searches a small log"),
        };
        assert_eq!(newest, expected.last().copied());
    };
    scenario.send_plain("a").await;
    scenario.send(1, 0, 1, "a").await;
    scenario.end(1, 1, Abort).await;
    scenario.send(1, 1, 2, "a").await;
    assert_found(b"a", &[0]);
    scenario.end(1, 2, Commit).await;
    assert_found(b"a", &[0, 3]);
    // The key of the record in an abort marker.
    assert_found(&[0; 4], &[]);
}
