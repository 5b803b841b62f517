//! Compacted partitions: the archive and the tail as one sequence of records, on all replicas and under faults.

use crate::cluster::{Cluster, START_MS, retry, until};
use crate::fixture::{ReadAnySize, within};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use varve_env::disk::{CrashMode, Disk, FaultyDisk};
use varve_env::{Entropy, SeededEntropy};
use varve_replica::{
    ArchiveWorkError, Compacted, CompactionLimits, CompactionPolicy, Isolation, Partition, PartitionSettings,
    ReadError, Start,
};
use varve_storage::{PartitionConfig, Retention};
use varve_types::{
    BatchBuilder, Compression, Limits, NodeId, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp,
};

const KEYS: u64 = 40;
pub(crate) const BATCH_RECORDS: u64 = 8;
/// Enough batches for three segments.
pub(crate) const BATCHES: u64 = 24;
const VALUE_BYTES: usize = 800;
/// A value consists of this text, the offset of its record, and spaces.
const VALUE_MARK: &str = "value-";
pub(crate) const SEGMENT_BYTES: u64 = 64 * 1024;
pub(crate) const POLICY: CompactionPolicy = CompactionPolicy {
    min_lag_ms: 0,
    max_lag_ms: u64::MAX,
    segment_ms: 100,
    dirty_ratio: 0.0,
    delete_retention_ms: 3_600_000,
};

/// Limits with which the records of a test need several files.
fn limits() -> CompactionLimits {
    CompactionLimits { file_bytes: 12 * 1024, ..CompactionLimits::default() }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) offset: Offset,
    pub(crate) key: String,
    /// Without its padding. `None` is a deletion.
    value: Option<String>,
    pub(crate) create_time: Timestamp,
    pub(crate) append_time: Timestamp,
}

/// A cluster, and all records that were appended to it.
pub(crate) struct Scenario {
    pub(crate) cluster: Cluster,
    pub(crate) model: Vec<Record>,
    /// Of the only producer.
    pub(crate) next_sequence: i32,
    entropy: SeededEntropy,
}

impl Scenario {
    pub(crate) async fn new(seed: u64) -> Self {
        Self {
            cluster: Cluster::with_small_segments(3).await,
            model: Vec::new(),
            next_sequence: 0,
            entropy: SeededEntropy::new(seed),
        }
    }

    /// Three replicas with the same archive and an empty tail.
    pub(crate) async fn compacted() -> Self {
        let mut scenario = Self::new(1).await;
        scenario.write(BATCHES).await;
        scenario.compact_all().await;
        scenario
    }

    /// Appends batches with random keys, deletions and create times, each at its own append time.
    pub(crate) async fn write(&mut self, batches: u64) {
        for _ in 0..batches {
            let update = |_| (format!("key-{}", self.entropy.below(KEYS)), self.entropy.below(6) == 0);
            self.append((0..BATCH_RECORDS).map(update).collect()).await;
        }
    }

    /// Appends a batch with these keys, each with whether it is deleted.
    pub(crate) async fn append(&mut self, updates: Vec<(String, bool)>) {
        self.pass_time(1).await;
        let mut builder = BatchBuilder::new(Compression::None);
        let sequence = Sequence::new(self.next_sequence);
        self.next_sequence += i32::try_from(updates.len()).unwrap();
        builder.producer(ProducerId::new(1), ProducerEpoch::new(0), sequence);
        for (key, is_deletion) in updates {
            let offset = Offset::new(self.model.len() as u64);
            let value = (!is_deletion).then(|| format!("{VALUE_MARK}{offset}"));
            let padded = value.as_ref().map(|value| format!("{value:VALUE_BYTES$}"));
            let create_time = Timestamp::new(i64::try_from(self.entropy.below(100_000)).unwrap());
            builder
                .push(create_time, Some(key.as_bytes()), padded.as_deref().map(str::as_bytes), &[])
                .unwrap();
            let append_time = Timestamp::new(self.cluster.start_ms);
            self.model.push(Record { offset, key, value, create_time, append_time });
        }
        self.cluster.append(builder.build().unwrap()).await;
    }

    /// Advances the wall clocks and the monotonic clock alike.
    pub(crate) async fn pass_time(&mut self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
        self.cluster.start_ms += i64::try_from(ms).unwrap();
        self.cluster.nodes.values().for_each(|node| node.clock.set(self.cluster.start_ms));
    }

    /// Starts a pass on the leader, once all records are cleanable.
    pub(crate) async fn begin_pass(
        &mut self,
    ) -> (NodeId, JoinHandle<Result<Option<Compacted>, ArchiveWorkError>>) {
        self.pass_time(POLICY.segment_ms).await;
        let leader = self.cluster.leader().await;
        let partition = self.cluster.partition(leader).clone();
        (leader, tokio::spawn(async move { partition.compact(&POLICY, &limits()).await }))
    }

    /// Runs passes until the leader has compacted everything below `end`.
    async fn compact_until(&self, end: Offset) {
        retry("the leader has compacted the records", async || {
            let leader = self.cluster.partition(self.cluster.leader().await);
            let result = within(leader.compact(&POLICY, &limits())).await;
            (result.is_ok() && leader.status().archive.clean_end >= end).then_some(())
        })
        .await;
    }

    /// Compacts all records, and checks the result on all running nodes.
    pub(crate) async fn compact_all(&mut self) {
        self.pass_time(POLICY.segment_ms).await;
        self.compact_until(self.end()).await;
        self.assert_replicas_have(&self.newest()).await;
    }

    pub(crate) fn end(&self) -> Offset {
        Offset::new(self.model.len() as u64)
    }

    /// The newest record of each key.
    pub(crate) fn newest(&self) -> Vec<Record> {
        newest_of(&self.model)
    }

    pub(crate) fn followers(&self, leader: NodeId) -> [NodeId; 2] {
        let others: Vec<NodeId> = self.cluster.nodes.keys().copied().filter(|node| *node != leader).collect();
        others.try_into().unwrap()
    }

    /// Waits until all running nodes have the same archive files, and no others. Then checks their records.
    async fn assert_replicas_have(&self, expected: &[Record]) {
        self.cluster.wait_in_sync().await;
        until("all replicas have exactly the files of the same manifest", || {
            let mut archives = BTreeSet::new();
            for node in self.cluster.nodes.values() {
                let status = node.partition.status();
                let files = archive_files(&node.disk);
                if status.archive.missing_files > 0 || status.archive.files != files.len() {
                    return None;
                }
                archives.insert((status.progress.log_start_offset, status.archive.end, files));
            }
            (archives.len() == 1).then_some(())
        })
        .await;
        for (id, node) in &self.cluster.nodes {
            assert_eq!(read_all(&node.partition).await.unwrap(), expected, "node {id}");
        }
    }

    /// Checks a replica of a partition that was never trimmed, at any moment: it returns only records of the model, and
    /// all the newest ones up to its high watermark. Returns false if it lacks a file.
    async fn assert_nothing_is_skipped(&self, node: NodeId) -> bool {
        let partition = self.cluster.partition(node);
        let progress = partition.progress();
        assert_eq!(progress.log_start_offset, Offset::new(0), "node {node}");
        let records = match read_all(partition).await {
            Ok(records) => records,
            Err(ReadError::Missing { .. }) => return false,
            Err(error) => panic!("node {node}: {error}"),
        };
        assert!(records.is_sorted_by(|one, next| one.offset < next.offset), "node {node}");
        for record in &records {
            assert_eq!(*record, self.model[usize::try_from(record.offset.get()).unwrap()], "node {node}");
        }
        for record in self.newest().iter().filter(|record| record.offset < progress.high_watermark) {
            assert!(records.contains(record), "node {node} skips {record:?}");
        }
        true
    }

    /// Starts a node that cannot finish the copy of an archive file until its next start.
    async fn start_without_fetching(&mut self, node: NodeId, disk: FaultyDisk) {
        self.cluster.network.isolate(node);
        self.cluster.start(node, disk).await;
        self.prevent_fetching(node);
        self.cluster.network.heal();
    }

    fn prevent_fetching(&self, node: NodeId) {
        self.cluster.nodes[&node].peers.set_archive_rate(1);
    }

    fn set_disk_full(&self, node: NodeId, is_full: bool) {
        let node = &self.cluster.nodes[&node];
        // Much less than the reserve.
        node.disk.set_free_bytes(is_full.then_some(1_000_000));
        node.storage.tick();
    }

    /// Applies a retention, and returns the new log start offset.
    async fn retain(&self, retention: Retention) -> Offset {
        let leader = self.cluster.partition(self.cluster.leader().await);
        let log = PartitionConfig { segment_bytes: SEGMENT_BYTES, ..PartitionConfig::default() };
        leader.alter(&PartitionSettings { log, retention });
        within(leader.apply_retention(Timestamp::new(self.cluster.start_ms))).await.unwrap();
        leader.progress().log_start_offset
    }

    /// Applies a retention by age at the time when the records before `oldest_kept` have expired.
    async fn retain_from(&self, oldest_kept: Timestamp, age_ms: i64) -> Offset {
        let leader = self.cluster.partition(self.cluster.leader().await);
        let log = PartitionConfig { segment_bytes: SEGMENT_BYTES, ..PartitionConfig::default() };
        leader.alter(&PartitionSettings { log, retention: Retention { bytes: None, age_ms: Some(age_ms) } });
        within(leader.apply_retention(Timestamp::new(oldest_kept.get() + age_ms))).await.unwrap();
        leader.progress().log_start_offset
    }

    /// The offsets of the records whose values are in any file of any node.
    fn values_on_disks(&self) -> BTreeSet<u64> {
        let mut offsets = BTreeSet::new();
        for node in self.cluster.nodes.values() {
            for bytes in node.disk.files().iter().filter_map(|file| node.disk.contents(file).ok()) {
                let text = String::from_utf8_lossy(&bytes);
                offsets.extend(
                    text.split(VALUE_MARK)
                        .skip(1)
                        .filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()),
                );
            }
        }
        offsets
    }

    /// Does the periodic work of the nodes for the time within which deleted values leave the disks: the maximum lag
    /// twice for compaction, and five minutes for the pool. Then checks that the disks have exactly these values.
    pub(crate) async fn assert_disks_keep_only(&mut self, expected: &[Record], compacts: bool) {
        const STEP_MS: u64 = 250;
        let policy =
            CompactionPolicy { max_lag_ms: 8 * STEP_MS, dirty_ratio: 1.0, segment_ms: 60_000, ..POLICY };
        for _ in 0..2 * policy.max_lag_ms / STEP_MS {
            self.pass_time(STEP_MS).await;
            let leader = self.cluster.partition(self.cluster.leader().await);
            if compacts {
                within(leader.compact(&policy, &limits())).await.unwrap();
            }
            within(leader.tidy_archive(&policy, &limits())).await.unwrap();
        }
        self.assert_replicas_have(expected).await;
        for _ in 0..5 {
            for node in self.cluster.nodes.values() {
                (0..240).for_each(|_| node.storage.tick());
            }
            self.pass_time(STEP_MS).await;
        }
        let values = expected.iter().filter(|record| record.value.is_some());
        let values: BTreeSet<u64> = values.map(|record| record.offset.get()).collect();
        until("the disks have no other values", || (self.values_on_disks() == values).then_some(())).await;
    }
}

fn newest_of(records: &[Record]) -> Vec<Record> {
    let newest: BTreeMap<&str, Offset> = records.iter().map(|record| (&*record.key, record.offset)).collect();
    records.iter().filter(|record| newest[&*record.key] == record.offset).cloned().collect()
}

pub(crate) fn from_offset(records: &[Record], start: Offset) -> Vec<Record> {
    records.iter().filter(|record| record.offset >= start).cloned().collect()
}

/// The records from the log start to the high watermark.
pub(crate) async fn read_all(partition: &Partition) -> Result<Vec<Record>, ReadError> {
    let progress = partition.progress();
    let mut next = progress.log_start_offset;
    let mut found = Vec::new();
    let text = |bytes: &[u8]| std::str::from_utf8(bytes).unwrap().trim_end().to_owned();
    while next < progress.high_watermark {
        let batches = within(partition.read(next, None, 16 * 1024)).await?.batches;
        assert!(!batches.is_empty(), "a read below the high watermark finds a batch");
        for stored in batches {
            let records = stored.batch.records(&Limits::default()).unwrap();
            for record in records.iter().map(Result::unwrap).filter(|record| record.offset >= next) {
                found.push(Record {
                    offset: record.offset,
                    key: text(record.key.unwrap()),
                    value: record.value.map(text),
                    create_time: record.timestamp,
                    append_time: stored.append_time,
                });
            }
            assert!(stored.batch.last_offset() >= next, "a read makes progress");
            next = stored.batch.last_offset().next();
        }
    }
    Ok(found)
}

/// All files in the directory of the archive, including unfinished ones.
pub(crate) fn archive_files(disk: &FaultyDisk) -> Vec<PathBuf> {
    disk.files()
        .into_iter()
        .filter(|path| path.parent().is_some_and(|dir| dir.ends_with("archive")))
        .collect()
}

pub(crate) fn tail_bytes(partition: &Partition) -> u64 {
    let status = partition.status();
    status.size_bytes - status.archive.size_bytes
}

#[tokio::test(start_paused = true)]
async fn all_replicas_keep_the_newest_records_and_delete_their_tail() {
    let mut scenario = Scenario::new(1).await;
    for _ in 0..3 {
        scenario.write(BATCHES).await;
        scenario.compact_all().await;
        for node in scenario.cluster.nodes.values() {
            assert!(node.partition.status().archive.files > 1);
            let is_deleted = || tail_bytes(&node.partition) < SEGMENT_BYTES / 8;
            until("the archived segments are deleted", || is_deleted().then_some(())).await;
        }
    }
    for node in scenario.cluster.nodes.values() {
        let idle = within(node.partition.compact(&POLICY, &limits())).await;
        assert!(matches!(idle, Ok(None)), "nothing is due: {idle:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_at_any_offset_continues_with_the_next_record() {
    let mut scenario = Scenario::compacted().await;
    let mut expected = scenario.newest();
    let archive_end = scenario.end();
    scenario.write(2).await;
    expected.extend(from_offset(&scenario.model, archive_end));
    scenario.assert_replicas_have(&expected).await;
    let partition = scenario.cluster.partition(NodeId::new(1));
    for from in (0..scenario.end().get()).map(Offset::new) {
        let batches = within(partition.read(from, Some(from.next()), 1)).await.unwrap().batches;
        let next = expected.iter().find(|record| record.offset >= from).unwrap();
        let batch = &batches[0].batch;
        assert!(batch.last_offset() >= from && batch.base_offset() <= next.offset, "from {from}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_archive_and_the_producers_survive_a_power_cut_of_all_nodes() {
    let mut scenario = Scenario::compacted().await;
    let mut disks = Vec::new();
    for node in [1, 2, 3].map(NodeId::new) {
        disks.push((node, scenario.cluster.cut_power(node).await));
    }
    for (node, disk) in disks {
        scenario.cluster.start(node, disk).await;
        scenario.assert_nothing_is_skipped(node).await;
    }
    // The producer continues its sequence.
    scenario.write(2).await;
    scenario.compact_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_gets_a_snapshot_never_skips_archived_records() {
    for restarts_after_snapshot in [false, true] {
        let mut scenario = Scenario::new(2).await;
        scenario.write(1).await;
        let left_at = scenario.cluster.wait_in_sync().await;
        let leader = scenario.cluster.leader().await;
        let [follower, _] = scenario.followers(leader);
        let disk = scenario.cluster.cut_power(follower).await;
        scenario.write(BATCHES).await;
        scenario.pass_time(POLICY.segment_ms).await;
        // The last batch is too young for the pass, and keeps its segment. So the snapshot is older than the manifest.
        let archive_end = scenario.end();
        scenario.write(1).await;
        scenario.compact_until(archive_end).await;
        let is_purged = || tail_bytes(scenario.cluster.partition(leader)) < SEGMENT_BYTES * 3 / 2;
        until("the leader has deleted segments", || is_purged().then_some(())).await;

        scenario.cluster.network.set_delay(Duration::from_millis(40));
        scenario.start_without_fetching(follower, disk).await;
        retry("the follower has the snapshot", async || {
            scenario.assert_nothing_is_skipped(follower).await;
            (scenario.cluster.partition(follower).progress().high_watermark > left_at).then_some(())
        })
        .await;
        if restarts_after_snapshot {
            let disk = scenario.cluster.cut_power(follower).await;
            scenario.start_without_fetching(follower, disk).await;
        }
        retry("the follower has all entries", async || {
            scenario.assert_nothing_is_skipped(follower).await;
            (scenario.cluster.partition(follower).status().archive.end == archive_end).then_some(())
        })
        .await;
        assert!(!scenario.assert_nothing_is_skipped(follower).await, "it has no file yet");
        let by_time = scenario.cluster.partition(follower).resolve(Start::Time(Timestamp::new(0)), false);
        assert!(matches!(within(by_time).await, Err(ReadError::Missing { .. })));

        scenario.cluster.restart(follower).await;
        retry("the follower has all files", async || {
            scenario.assert_nothing_is_skipped(follower).await.then_some(())
        })
        .await;
        scenario.cluster.network.set_delay(Duration::ZERO);
        scenario.compact_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_manifest_only_changes_when_a_majority_has_the_file() {
    let mut scenario = Scenario::new(3).await;
    scenario.write(BATCHES).await;
    let [late, last] = scenario.followers(scenario.cluster.leader().await);
    scenario.prevent_fetching(late);
    scenario.prevent_fetching(last);
    let (_, pass) = scenario.begin_pass().await;
    sleep(Duration::from_secs(5)).await;
    assert!(!pass.is_finished());
    for node in scenario.cluster.nodes.values() {
        assert_eq!(read_all(&node.partition).await.unwrap(), scenario.model);
    }

    scenario.cluster.restart(late).await;
    within(pass).await.unwrap().unwrap().expect("a pass was due");
    scenario.cluster.wait_in_sync().await;
    let lagging = scenario.cluster.partition(last);
    assert!(lagging.status().archive.missing_files > 0);
    assert!(tail_bytes(lagging) > SEGMENT_BYTES * 3 / 2, "it keeps its segments until it has the files");
    scenario.cluster.restart(last).await;
    scenario.assert_replicas_have(&scenario.newest()).await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_moves_to_new_nodes_only_with_its_files() {
    let mut scenario = Scenario::compacted().await;
    scenario.write(2).await;
    scenario.pass_time(POLICY.segment_ms).await;
    let leader = scenario.cluster.partition(scenario.cluster.leader().await).clone();
    let expected = read_all(&leader).await.unwrap();
    let new_nodes = BTreeSet::from([4, 5, 6].map(NodeId::new));
    let a_while = Duration::from_secs(2);
    for node in &new_nodes {
        scenario.start_without_fetching(*node, FaultyDisk::new(node.get())).await;
        let added = timeout(a_while, leader.add_learner(*node)).await;
        assert!(added.is_err(), "a learner without files has not caught up: {added:?}");
    }
    let changed = timeout(a_while, leader.change_voters(&new_nodes)).await;
    assert!(!matches!(changed, Ok(Ok(()))) && leader.members().voters.is_disjoint(&new_nodes), "{changed:?}");
    let pass = within(leader.compact(&POLICY, &limits())).await;
    assert!(matches!(pass, Ok(None)), "no pass runs during a move: {pass:?}");

    for node in &new_nodes {
        scenario.cluster.restart(*node).await;
        within(leader.add_learner(*node)).await.unwrap();
    }
    within(leader.change_voters(&new_nodes)).await.unwrap();
    for node in [1, 2, 3].map(NodeId::new) {
        drop(scenario.cluster.cut_power(node).await);
    }
    scenario.assert_replicas_have(&expected).await;
    scenario.compact_all().await;
}

#[tokio::test(start_paused = true)]
async fn the_file_of_a_former_leader_is_deleted_after_the_next_pass() {
    let mut scenario = Scenario::new(4).await;
    scenario.write(BATCHES).await;
    let followers = scenario.followers(scenario.cluster.leader().await);
    followers.iter().for_each(|node| scenario.prevent_fetching(*node));
    let (leader, pass) = scenario.begin_pass().await;
    let is_offered =
        || followers.iter().all(|node| !archive_files(&scenario.cluster.nodes[node].disk).is_empty());
    until("the followers fetch the first file", || is_offered().then_some(())).await;
    let abandoned = archive_files(&scenario.cluster.nodes[&leader].disk);
    within(scenario.cluster.partition(leader).transfer_leadership(followers[0])).await.unwrap();
    let error = within(pass).await.unwrap().unwrap_err();
    assert!(error.is_interruption(), "{error}");

    for node in followers {
        scenario.cluster.restart(node).await;
    }
    // So that the next pass builds other files.
    scenario.write(BATCHES).await;
    scenario.compact_all().await;
    let files = archive_files(&scenario.cluster.nodes[&leader].disk);
    assert!(!abandoned.is_empty() && abandoned.iter().all(|file| !files.contains(file)));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_deleted_file_is_fetched_again() {
    let mut scenario = Scenario::compacted().await;
    let expected = scenario.newest();
    let leader = scenario.cluster.leader().await;
    for id in [leader, scenario.followers(leader)[0]] {
        let node = &scenario.cluster.nodes[&id];
        let file = archive_files(&node.disk).remove(0);
        let intact = node.disk.contents(&file).unwrap();
        let record_position = intact.windows(4).position(|window| window == b"key-").unwrap() as u64;
        let is_repaired = || node.disk.contents(&file).is_ok_and(|bytes| bytes == intact).then_some(());

        node.disk.flip(&file, record_position, 0x10).unwrap();
        let read = read_all(&node.partition).await;
        assert!(matches!(read, Err(ReadError::Damaged(_))), "{read:?}");
        until("the file that a reader found damaged is repaired", is_repaired).await;

        node.disk.flip(&file, record_position, 0x10).unwrap();
        within(node.partition.verify_archive()).await.unwrap();
        until("the file that failed its verification is repaired", is_repaired).await;

        node.disk.remove_file(&file).unwrap();
        within(node.partition.verify_archive()).await.unwrap();
        until("the deleted file is back", is_repaired).await;
        assert!(
            node.partition.damage().is_none() && node.partition.is_voter() && !node.partition.has_stopped()
        );
        scenario.assert_replicas_have(&expected).await;

        let disk = scenario.cluster.cut_power(id).await;
        disk.remove_file(&file).unwrap();
        scenario.cluster.start(id, disk).await;
        scenario.assert_replicas_have(&expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_no_replica_has_leaves_the_others_readable() {
    let mut scenario = Scenario::compacted().await;
    let last = scenario.newest().pop().unwrap();
    for node in [1, 2, 3].map(NodeId::new) {
        // So that it cannot fetch the file from the nodes that still have it.
        scenario.cluster.network.isolate(node);
        let disk = scenario.cluster.cut_power(node).await;
        disk.remove_file(&archive_files(&disk)[0]).unwrap();
        scenario.cluster.start(node, disk).await;
    }
    scenario.cluster.network.heal();
    scenario.write(1).await;
    scenario.cluster.wait_in_sync().await;
    for node in scenario.cluster.nodes.values() {
        let read = read_all(&node.partition).await;
        assert!(matches!(read, Err(ReadError::Missing { .. })), "{read:?}");
        within(node.partition.read(last.offset, None, 1)).await.unwrap();
    }
    // A pass could remove a deletion whose older values are in the lost file.
    let (_, pass) = scenario.begin_pass().await;
    assert!(within(pass).await.unwrap().is_err());
}

/// Cuts the power of one node, or of all, at a random point of each pass.
async fn cut_power_during_passes(seed: u64) {
    let mut scenario = Scenario::new(seed).await;
    for round in 0..8 {
        scenario.write(BATCHES / 3).await;
        let (leader, pass) = scenario.begin_pass().await;
        let [one, other] = scenario.followers(leader);
        let victims = match scenario.entropy.below(3) {
            0 => vec![leader],
            1 => vec![one],
            _ => vec![leader, one, other],
        };
        for node in &victims {
            scenario.cluster.nodes[node].disk.halt_after(scenario.entropy.below(50));
        }
        sleep(Duration::from_millis(scenario.entropy.below(400))).await;
        pass.abort();
        let mut disks = Vec::new();
        for node in victims {
            let torn = scenario.cluster.nodes[&node].disk.fork(seed + round).crash(CrashMode::Torn);
            drop(scenario.cluster.cut_power(node).await);
            disks.push((node, torn));
        }
        for (node, disk) in disks {
            scenario.cluster.start(node, disk).await;
            scenario.assert_nothing_is_skipped(node).await;
        }
        for node in [leader, one, other] {
            retry("the replica has all records", async || {
                let has_entries =
                    scenario.cluster.partition(node).progress().high_watermark == scenario.end();
                (scenario.assert_nothing_is_skipped(node).await && has_entries).then_some(())
            })
            .await;
        }
    }
    // A file that only a follower has kept is deleted with the next change.
    scenario.write(1).await;
    scenario.compact_all().await;
}

#[tokio::test(start_paused = true)]
async fn power_cuts_during_passes_lose_nothing() {
    // To run other seeds: VARVE_SEEDS=FIRST..LAST, both included.
    let range = std::env::var("VARVE_SEEDS").unwrap_or_else(|_| "1..2".to_owned());
    let (first, last) = range.split_once("..").unwrap();
    for seed in first.parse().unwrap()..=last.parse().unwrap() {
        println!("seed {seed}");
        cut_power_during_passes(seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_only_delays_compaction() {
    let mut scenario = Scenario::new(5).await;
    scenario.write(BATCHES).await;
    scenario.cluster.wait_in_sync().await;
    let leader = scenario.cluster.leader().await;
    scenario.set_disk_full(leader, true);
    let (_, pass) = scenario.begin_pass().await;
    let failed = within(pass).await.unwrap();
    assert!(failed.is_err(), "{failed:?}");
    scenario.assert_replicas_have(&scenario.model).await;
    scenario.set_disk_full(leader, false);

    let [full, _] = scenario.followers(scenario.cluster.leader().await);
    scenario.set_disk_full(full, true);
    scenario.compact_until(scenario.end()).await;
    scenario.assert_nothing_is_skipped(full).await;
    scenario.set_disk_full(full, false);
    scenario.assert_replicas_have(&scenario.newest()).await;
}

#[tokio::test(start_paused = true)]
async fn trims_delete_records_of_the_archive_and_of_the_tail() {
    let mut scenario = Scenario::compacted().await;
    let mut expected = scenario.newest();
    let archive_end = scenario.end();
    let in_archive = [expected[1].offset, expected[expected.len() - 2].offset];
    scenario.write(2).await;
    expected.extend(from_offset(&scenario.model, archive_end));
    for (node, start) in
        [1, 2, 3].map(NodeId::new).into_iter().zip(in_archive.into_iter().chain([archive_end + 3]))
    {
        let leader = scenario.cluster.partition(scenario.cluster.leader().await);
        assert_eq!(within(leader.trim(start)).await.unwrap(), start);
        let refused = within(leader.read(Offset::new(start.get() - 1), None, 1)).await;
        assert!(matches!(refused, Err(ReadError::Trimmed { .. })), "{refused:?}");
        scenario.cluster.restart(node).await;
        scenario.assert_replicas_have(&from_offset(&expected, start)).await;
    }
    assert!(archive_files(&scenario.cluster.nodes[&NodeId::new(1)].disk).is_empty());

    // The next pass begins at the log start, in the middle of a batch.
    scenario.pass_time(POLICY.segment_ms).await;
    scenario.compact_until(scenario.end()).await;
    scenario.assert_replicas_have(&from_offset(&scenario.newest(), archive_end + 3)).await;
}

#[tokio::test(start_paused = true)]
async fn retention_by_age_deletes_records_of_both_parts() {
    let mut scenario = Scenario::compacted().await;
    let mut expected = scenario.newest();
    let archive_end = scenario.end();
    let oldest_kept = expected[expected.len() / 2].append_time;
    scenario.write(2).await;
    expected.extend(from_offset(&scenario.model, archive_end));
    let start = scenario.retain_from(oldest_kept, 10_000).await;
    assert!(from_offset(&expected, start)[0].append_time < oldest_kept, "a trim inside a file can wait");
    scenario.retain_from(oldest_kept, 0).await;
    expected.retain(|record| record.append_time >= oldest_kept);
    scenario.assert_replicas_have(&expected).await;

    scenario.pass_time(10).await;
    retry("all records have expired", async || {
        (scenario.retain(Retention { bytes: None, age_ms: Some(1) }).await == scenario.end()).then_some(())
    })
    .await;
    scenario.assert_replicas_have(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn retention_by_size_counts_both_parts() {
    let mut scenario = Scenario::compacted().await;
    let newest = scenario.newest();
    let archive_end = scenario.end();
    let archive_bytes = scenario.cluster.partition(NodeId::new(1)).status().archive.size_bytes;
    let of_size = |bytes| Retention { bytes: Some(bytes), age_ms: None };
    assert_eq!(scenario.retain(of_size(archive_bytes)).await, Offset::new(0));
    let start = scenario.retain(of_size(archive_bytes / 3)).await;
    assert!(start > newest[0].offset && start < archive_end, "{start}");
    scenario.assert_replicas_have(&from_offset(&newest, start)).await;
    assert!(scenario.cluster.partition(NodeId::new(1)).status().archive.size_bytes >= archive_bytes / 3);

    scenario.write(BATCHES).await;
    let start = scenario.retain(of_size(SEGMENT_BYTES / 2)).await;
    assert!(start > archive_end && start < scenario.end(), "{start}");
    scenario.assert_replicas_have(&from_offset(&scenario.model, start)).await;
}

#[tokio::test(start_paused = true)]
async fn searches_by_time_cover_both_parts() {
    let mut scenario = Scenario::compacted().await;
    let mut records = scenario.newest();
    let archive_end = scenario.end();
    scenario.write(3).await;
    records.extend(from_offset(&scenario.model, archive_end));
    for start in [Offset::new(0), records[10].offset] {
        within(scenario.cluster.partition(scenario.cluster.leader().await).trim(start)).await.unwrap();
        let records = from_offset(&records, start);
        scenario.assert_replicas_have(&records).await;
        let partition = scenario.cluster.partition(NodeId::new(2));
        for time in (START_MS..=scenario.cluster.start_ms + 1).map(Timestamp::new) {
            let offset = within(partition.resolve(Start::Time(time), false)).await.unwrap();
            let first_read = records.iter().find(|record| record.offset >= offset);
            assert_eq!(first_read, records.iter().find(|record| record.append_time >= time), "{time:?}");
        }
        // Also the times of removed records.
        for time in scenario.model.iter().map(|record| record.create_time) {
            let found = partition
                .offset_at_create_time(time, Isolation::default())
                .unwrap()
                .map(|found| found.offset);
            let first = records.iter().find(|record| record.create_time >= time);
            assert_eq!(found, first.map(|record| record.offset), "{time:?}");
        }
        let greatest = records.iter().rev().max_by_key(|record| record.create_time).unwrap();
        assert_eq!(partition.max_create_time(Isolation::default()).unwrap().unwrap().offset, greatest.offset);
    }
}

#[tokio::test(start_paused = true)]
async fn deletions_expire_after_their_retention() {
    let mut scenario = Scenario::new(6).await;
    scenario.write(BATCHES).await;
    scenario.append(vec![("last".to_owned(), true)]).await;
    scenario.compact_all().await;
    let policy = CompactionPolicy { delete_retention_ms: 5_000, ..POLICY };
    let compact = async |scenario: &Scenario| {
        let leader = scenario.cluster.partition(scenario.cluster.leader().await);
        within(leader.compact(&policy, &limits())).await.unwrap()
    };
    scenario.pass_time(policy.delete_retention_ms - 1_000).await;
    assert_eq!(compact(&scenario).await, None);

    // Retention allows for ten seconds of difference between the clocks.
    scenario.pass_time(12_000 + policy.delete_retention_ms).await;
    retry("the leader has heard the new time of the others", async || compact(&scenario).await).await;
    let mut expected = scenario.newest();
    expected.retain(|record| record.value.is_some() || record.key == "last");
    assert!(expected.len() < scenario.newest().len());
    scenario.assert_replicas_have(&expected).await;
    assert_eq!(compact(&scenario).await, None, "the last record remains, and causes no further pass");
}

#[tokio::test(start_paused = true)]
async fn trimmed_values_leave_all_files_of_all_replicas() {
    let mut scenario = Scenario::new(7).await;
    scenario.write(2 * BATCHES).await;
    let end = scenario.end().get();
    // Each inside a batch: of a complete segment, of the file that has replaced it, and of the active segment.
    for (node, start) in [(1, 3), (2, 2 * BATCH_RECORDS + 3), (3, end + 3)] {
        scenario.write(1).await;
        let leader = scenario.cluster.partition(scenario.cluster.leader().await);
        let start = within(leader.trim(Offset::new(start))).await.unwrap();
        scenario.write(1).await;
        scenario.cluster.restart(NodeId::new(node)).await;
        scenario.assert_disks_keep_only(&from_offset(&scenario.model, start), false).await;
    }
    let leader = scenario.cluster.partition(scenario.cluster.leader().await);
    let policy = CompactionPolicy { max_lag_ms: 0, ..POLICY };
    assert_eq!(within(leader.tidy_archive(&policy, &limits())).await.unwrap(), None, "the work has ended");
}

#[tokio::test(start_paused = true)]
async fn compacted_values_leave_all_files_of_all_replicas() {
    let mut scenario = Scenario::new(8).await;
    scenario.write(4).await;
    scenario.pass_time(POLICY.segment_ms).await;
    let clean = scenario.newest();
    let clean_end = scenario.end();
    // The pass leaves this record, which keeps the segment with all others.
    scenario.append(vec![("young".to_owned(), false)]).await;
    scenario.compact_until(clean_end).await;
    scenario.assert_disks_keep_only(&[clean, from_offset(&scenario.model, clean_end)].concat(), false).await;

    scenario.write(4).await;
    scenario.assert_disks_keep_only(&scenario.newest(), true).await;
}
