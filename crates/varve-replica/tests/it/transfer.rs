//! Archive files on their way between the disks and the stores: remote storage, backups, restores and branches.

use crate::archive::{
    BATCH_RECORDS, BATCHES, POLICY, Record, SEGMENT_BYTES, Scenario, archive_files, from_offset, read_all,
    tail_bytes,
};
use crate::cluster::{START_MS, retry, until};
use crate::fixture::within;
use std::future::ready;
use std::sync::Arc;
use varve_env::ManualClock;
use varve_env::disk::{Disk, FaultyDisk};
use varve_env::store::{MemoryStores, ObjectStore, StoreFaults, StoreUrl, Stores};
use varve_replica::{
    ArchiveWorkError, ArchivedLog, CompactionLimits, CompactionPolicy, FileStores, Isolation, LEASE_TIME,
    LeaseOwner, Mark, MarkedLog, Newest, Partition, PlacePolicy, ReadError, Start,
};
use varve_storage::BoundedRead;
use varve_types::{Limits, NodeId, Offset, Timestamp};

const ALL_REMOTE: PlacePolicy = PlacePolicy::Remote { local_ms: None, local_bytes: Some(0), segment_ms: 0 };
pub(crate) const OWNER: LeaseOwner = LeaseOwner(1);

/// The cluster's store, and that of its backups.
struct Buckets {
    stores: MemoryStores,
    remote: StoreUrl,
    backup: Arc<dyn ObjectStore>,
}

impl Buckets {
    fn new() -> Self {
        let stores = MemoryStores::new(1, Arc::new(ManualClock::new(START_MS)));
        let backup = stores.open(&"s3://backups".parse().unwrap()).unwrap();
        Self { stores, remote: "s3://remote".parse().unwrap(), backup }
    }

    /// A new cluster with these stores.
    async fn scenario(&self) -> Scenario {
        let mut scenario = Scenario::new(1).await;
        let remote = Some(self.stores.open(&self.remote).unwrap());
        scenario.cluster.stores = FileStores { remote, backup: Some(Arc::clone(&self.backup)) };
        for node in scenario.cluster.nodes.values() {
            node.partition.set_stores(scenario.cluster.stores.clone());
        }
        scenario
    }

    /// Copies all records to the backup store. The tail becomes one file for each `file_records`.
    async fn back_up(&self, leader: &Partition, file_records: u64) -> ArchivedLog {
        let mark = within(leader.mark(OWNER)).await.unwrap();
        let marked = within(leader.marked_log(&mark)).await.unwrap();
        back_up(leader, marked, &*self.backup, file_records).await
    }
}

/// Copies marked records to a store, and releases their lease. A new file has at most `file_records`.
pub(crate) async fn back_up(
    leader: &Partition,
    marked: MarkedLog,
    store: &dyn ObjectStore,
    file_records: u64,
) -> ArchivedLog {
    let MarkedLog { mark, log, end, .. } = marked;
    let mut files = Vec::new();
    for file in log.files() {
        files.push(within(leader.back_up_file(&mark, file, store)).await.unwrap());
    }
    let mut next = log.end();
    while next < end {
        let batch_start = Offset::new(next.get() - next.get() % BATCH_RECORDS);
        let offsets = next..end.min(batch_start + file_records);
        let file = within(leader.back_up_records(&mark, offsets, store)).await.unwrap();
        next = file.end;
        files.push(file);
    }
    leader.release_lease(mark.owner);
    ArchivedLog::new(log.log_start(), end, log.clean_end(), files).unwrap()
}

/// The log for a branch with the records of a mark.
pub(crate) async fn branch_log(leader: &Partition, mark: &Mark, until: Option<Timestamp>) -> ArchivedLog {
    let step = async || within(leader.archive_step(mark, until)).await.unwrap();
    let MarkedLog { mark, log, end, .. } = retry("the tail is archived", step).await;
    let mut files = log.files().to_vec();
    if log.end() < end {
        files.push(within(leader.build_for_branch(&mark, log.end()..end)).await.unwrap());
    }
    ArchivedLog::new(log.log_start(), end, log.clean_end(), files).unwrap()
}

impl Scenario {
    /// The leader, once a majority has confirmed it.
    async fn leader(&self) -> Partition {
        retry("a leader is confirmed", async || {
            let leader = self.cluster.partition(self.cluster.leader().await);
            within(leader.archived_log()).await.is_ok().then(|| leader.clone())
        })
        .await
    }

    async fn change_leader(&self) {
        let leader = self.cluster.leader().await;
        let [next, _] = self.followers(leader);
        within(self.cluster.partition(leader).transfer_leadership(next)).await.unwrap();
        retry("all nodes know the new leader", async || (self.cluster.leader().await == next).then_some(()))
            .await;
    }

    /// Moves files until all are where the policy wants them.
    async fn move_all(&self, policy: &PlacePolicy) {
        retry("no file is left to move", async || {
            matches!(within(self.leader().await.move_file(policy)).await, Ok(None)).then_some(())
        })
        .await;
    }

    /// The log for a branch.
    async fn archive(&self, until: Option<Timestamp>) -> ArchivedLog {
        let leader = self.leader().await;
        let log = branch_log(&leader, &within(leader.mark(OWNER)).await.unwrap(), until).await;
        leader.release_lease(OWNER);
        log
    }

    /// Imports a log whose records, with those that it lacks, are `model`.
    async fn import(&mut self, log: &ArchivedLog, until: Option<Timestamp>, model: &[Record]) {
        self.model = model.to_vec();
        self.next_sequence = 0;
        // Later than all imported records.
        self.pass_time(1_000).await;
        assert_eq!(within(self.leader().await.import(log, until)).await.unwrap(), self.end());
    }

    async fn add_learner(&mut self, node: u64) {
        let leader = self.leader().await;
        self.cluster.start(NodeId::new(node), FaultyDisk::new(node)).await;
        within(leader.add_learner(NodeId::new(node))).await.unwrap();
    }

    /// Checks the records of all running nodes, once they have the same manifest and its local files.
    async fn assert_all_read(&self, expected: &[Record]) {
        let leader = self.leader().await;
        let summary = |partition: &Partition| {
            let status = partition.status();
            let offsets = status.progress.log_start_offset..status.progress.high_watermark;
            (offsets, status.archive.end, status.archive.remote_bytes, status.archive.restoring_bytes)
        };
        for (id, node) in &self.cluster.nodes {
            until("the replica has caught up", || {
                let has_files = node.partition.status().archive.missing_files == 0;
                (summary(&node.partition) == summary(&leader) && has_files).then_some(())
            })
            .await;
            assert_eq!(node.partition.progress().high_watermark, self.end(), "node {id}");
            assert_eq!(read_all(&node.partition).await.unwrap(), expected, "node {id}");
        }
    }

    async fn wait_until_disks_are_empty(&self) {
        for node in self.cluster.nodes.values() {
            until("the local copies are deleted", || {
                let has_no_tail = tail_bytes(&node.partition) < SEGMENT_BYTES / 8;
                (has_no_tail && archive_files(&node.disk).is_empty()).then_some(())
            })
            .await;
        }
    }

    async fn restart_all(&mut self) {
        let mut disks = Vec::new();
        for node in self.cluster.nodes.keys().copied().collect::<Vec<_>>() {
            disks.push((node, self.cluster.cut_power(node).await));
        }
        for (node, disk) in disks {
            self.cluster.start(node, disk).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_move_to_the_store_and_back_under_changing_leaders() {
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    // A local file, and a tail.
    scenario.write(BATCHES / 2).await;
    scenario.archive(None).await;
    scenario.write(BATCHES / 2).await;
    let follower = scenario.cluster.partition(scenario.followers(scenario.cluster.leader().await)[0]);
    assert_eq!(within(follower.move_file(&ALL_REMOTE)).await.unwrap(), None);

    // The upload of a former leader has no effect.
    buckets.stores.set_faults(StoreFaults { hangs: true, ..StoreFaults::default() });
    let former = scenario.leader().await;
    let upload = tokio::spawn(async move { former.move_file(&ALL_REMOTE).await });
    scenario.write(1).await;
    scenario.change_leader().await;
    buckets.stores.set_faults(StoreFaults::default());
    within(upload).await.unwrap().unwrap_err();
    assert_eq!(scenario.leader().await.status().archive.remote_bytes, 0);

    scenario.move_all(&ALL_REMOTE).await;
    scenario.wait_until_disks_are_empty().await;
    scenario.write(1).await;
    scenario.restart_all().await;
    scenario.assert_all_read(&scenario.model).await;
    let (_, pass) = scenario.begin_pass().await;
    assert_eq!(within(pass).await.unwrap().unwrap(), None, "compaction waits for local files");
    assert_eq!(within(scenario.leader().await.move_file(&PlacePolicy::Keep)).await.unwrap(), None);

    within(scenario.leader().await.move_file(&PlacePolicy::Local)).await.unwrap().unwrap();
    scenario.change_leader().await;
    scenario.move_all(&PlacePolicy::Local).await;
    buckets.stores.set_faults(StoreFaults { down: true, ..StoreFaults::default() });
    scenario.restart_all().await;
    scenario.assert_all_read(&scenario.model).await;
    scenario.compact_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_faulty_store_never_gets_the_only_copy_and_never_changes_a_record() {
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    scenario.write(BATCHES / 2).await;
    let leader = scenario.leader().await;
    let intact = StoreFaults::default();
    for faults in [
        StoreFaults { down: true, ..intact },
        StoreFaults { fail: 1.0, ..intact },
        StoreFaults { lose: 1.0, ..intact },
    ] {
        buckets.stores.set_faults(faults);
        let moved = within(leader.move_file(&ALL_REMOTE)).await;
        assert!(matches!(moved, Err(ArchiveWorkError::Store(_))), "{faults:?}: {moved:?}");
        assert_eq!(leader.status().archive.remote_bytes, 0, "{faults:?}");
    }
    scenario.assert_all_read(&scenario.model).await;

    buckets.stores.set_faults(intact);
    scenario.move_all(&ALL_REMOTE).await;
    scenario.wait_until_disks_are_empty().await;
    for object in buckets.stores.objects(&buckets.remote) {
        buckets.stores.corrupt(&buckets.remote, &object.key);
    }
    let moved = within(leader.move_file(&PlacePolicy::Local)).await;
    assert!(matches!(moved, Err(ArchiveWorkError::Store(_))), "{moved:?}");
    match read_all(&leader).await {
        // The damage is in a part that this read does not need.
        Ok(records) => assert_eq!(records, scenario.model),
        Err(error) => assert!(matches!(error, ReadError::Store(_)), "{error}"),
    }
    scenario.write(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_after_an_import_keeps_the_records_that_are_only_in_a_store() {
    let buckets = Buckets::new();
    let mut source = buckets.scenario().await;
    source.write(4).await;
    let log = buckets.back_up(&source.leader().await, 2 * BATCH_RECORDS).await;

    let mut restored = buckets.scenario().await;
    restored.import(&log, None, &source.model).await;
    restored.write(1).await;
    // Deletes the segment with the import.
    within(restored.leader().await.apply_retention(Timestamp::new(0))).await.unwrap();
    restored.pass_time(1_000).await;
    restored.add_learner(4).await;
    restored.assert_all_read(&restored.model).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_partition_equals_its_source_on_all_replicas() {
    let buckets = Buckets::new();
    let mut source = buckets.scenario().await;
    // A remote file that is trimmed in the middle of a batch, a local file, and a tail.
    source.write(4).await;
    source.move_all(&ALL_REMOTE).await;
    source.write(4).await;
    source.archive(None).await;
    source.write(4).await;
    let start = within(source.leader().await.trim(Offset::new(BATCH_RECORDS + 3))).await.unwrap();
    let log = buckets.back_up(&source.leader().await, 2 * BATCH_RECORDS).await;
    for object in buckets.stores.objects(&buckets.remote) {
        buckets.stores.remove(&buckets.remote, &object.key);
    }

    let mut restored = buckets.scenario().await;
    restored.import(&log, None, &source.model).await;
    restored.import(&log, None, &source.model).await;
    restored.restart_all().await;
    // This learner gets the import from the log.
    restored.add_learner(4).await;
    restored.assert_all_read(&from_offset(&restored.model, start)).await;

    restored.write(BATCHES / 2).await;
    // A late repetition, whatever its answer, does not reset the partition.
    drop(within(restored.leader().await.import(&log, None)).await);
    // No file moves while there is a learner.
    within(restored.leader().await.change_voters(&(1..=4).map(NodeId::new).collect())).await.unwrap();
    restored.move_all(&ALL_REMOTE).await;
    restored.wait_until_disks_are_empty().await;
    assert_eq!(restored.leader().await.status().archive.restoring_bytes, 0);
    // This one gets a snapshot, and nothing needs the backup any more.
    restored.cluster.stores.backup = None;
    restored.add_learner(5).await;
    restored.assert_all_read(&from_offset(&restored.model, start)).await;
}

#[tokio::test(start_paused = true)]
async fn a_restore_ends_at_a_time_also_after_its_files_are_copied() {
    let buckets = Buckets::new();
    let mut source = buckets.scenario().await;
    source.write(9).await;
    let log = buckets.back_up(&source.leader().await, 3 * BATCH_RECORDS).await;
    // Before all records, at the end of a file, and inside of one.
    for batches in [0, 3, 5] {
        let (kept, later) = source.model.split_at(usize::try_from(batches * BATCH_RECORDS).unwrap());
        let until = Timestamp::new(later[0].append_time.get() - 1);
        let mut restored = buckets.scenario().await;
        restored.import(&log, Some(until), kept).await;
        restored.write(1).await;
        restored.assert_all_read(&restored.model).await;

        restored.move_all(&PlacePolicy::Keep).await;
        restored.cluster.stores.backup = None;
        restored.restart_all().await;
        restored.assert_all_read(&restored.model).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_partition_without_records_is_restored_with_its_offsets() {
    let buckets = Buckets::new();
    for batches in [0, 2] {
        let mut source = buckets.scenario().await;
        source.write(batches).await;
        let start = within(source.leader().await.trim(source.end())).await.unwrap();
        let log = buckets.back_up(&source.leader().await, BATCH_RECORDS).await;
        assert!(log.files().is_empty());

        let mut restored = buckets.scenario().await;
        restored.import(&log, None, &source.model).await;
        restored.restart_all().await;
        restored.write(1).await;
        restored.assert_all_read(&from_offset(&restored.model, start)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_branch_shares_the_files_of_its_source_and_outlives_it() {
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    scenario.write(3).await;
    scenario.move_all(&ALL_REMOTE).await;
    scenario.write(3).await;
    let kept = scenario.model.clone();
    scenario.write(3).await;
    scenario.archive(None).await;
    // In the middle of the local file.
    let log = scenario.archive(Some(kept.last().unwrap().append_time)).await;
    scenario.assert_all_read(&scenario.model).await;
    let source_files = archive_files(&scenario.cluster.nodes[&NodeId::new(1)].disk);
    let uploaded_bytes = buckets.stores.bytes_put();

    let source = scenario.cluster.replace_partition().await;
    scenario.import(&log, None, &kept).await;
    scenario.write(1).await;
    scenario.assert_all_read(&scenario.model).await;
    assert_eq!(buckets.stores.bytes_put(), uploaded_bytes);

    for (replica, node) in source.iter().zip(scenario.cluster.nodes.values()) {
        within(replica.stop()).await;
        source_files.iter().for_each(|file| node.disk.remove_file(file).unwrap());
    }
    scenario.restart_all().await;
    // It has no file to link, and fetches it.
    scenario.add_learner(4).await;
    scenario.assert_all_read(&scenario.model).await;

    let elsewhere = buckets.scenario().await;
    let refused = within(elsewhere.leader().await.import(&log, None)).await;
    assert!(refused.is_err(), "no node has the local file: {refused:?}");
    elsewhere.assert_all_read(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_keeps_the_marked_records_while_compaction_and_moves_continue() {
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    scenario.write(BATCHES).await;
    let expected = scenario.newest();
    let marked_model = scenario.model.clone();
    let leader = scenario.leader().await;
    let mark = within(leader.mark(OWNER)).await.unwrap();
    scenario.write(BATCHES).await;
    let (_, pass) = scenario.begin_pass().await;
    within(pass).await.unwrap().unwrap().unwrap();
    assert_eq!(leader.status().archive.clean_end, mark.end);

    let marked = within(leader.marked_log(&mark)).await.unwrap();
    assert!(marked.log.files().iter().all(|file| file.is_local()));
    scenario.move_all(&ALL_REMOTE).await;
    assert_eq!(leader.status().archive.size_bytes, 0);
    // The lease keeps the local files, so the backup does not need the cluster's store.
    for object in buckets.stores.objects(&buckets.remote) {
        buckets.stores.remove(&buckets.remote, &object.key);
    }
    let log = back_up(&leader, marked, &*buckets.backup, BATCH_RECORDS).await;
    scenario.wait_until_disks_are_empty().await;

    let mut restored = buckets.scenario().await;
    restored.import(&log, None, &marked_model).await;
    restored.assert_all_read(&expected).await;
}

#[tokio::test(start_paused = true)]
async fn a_branch_does_not_interrupt_compaction() {
    let mut scenario = Scenario::compacted().await;
    scenario.write(BATCHES).await;
    let leader = scenario.leader().await;
    scenario.cluster.nodes.values().for_each(|node| node.peers.set_archive_rate(100_000));
    let (_, pass) = scenario.begin_pass().await;
    until("the pass has begun", || leader.status().archive.pass_progress).await;
    let moved = within(leader.move_file(&PlacePolicy::Keep)).await;
    assert!(matches!(moved, Err(ArchiveWorkError::Busy)), "{moved:?}");
    scenario.archive(None).await;
    within(pass).await.unwrap().unwrap().unwrap();

    scenario.write(BATCHES).await;
    scenario.archive(None).await;
    let (_, pass) = scenario.begin_pass().await;
    within(pass).await.unwrap().unwrap().unwrap();
    assert_eq!(leader.status().archive.clean_end, scenario.end());
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_while_it_is_renewed_and_then_expires() {
    let mut scenario = Scenario::compacted().await;
    let leader = scenario.leader().await;
    let mark = within(leader.mark(OWNER)).await.unwrap();
    within(leader.marked_log(&mark)).await.unwrap();
    scenario.write(BATCHES).await;
    let lease_ms = u64::try_from(LEASE_TIME.as_millis()).unwrap();
    for _ in 0..3 {
        scenario.pass_time(lease_ms / 2).await;
        within(leader.renew_lease(&mark)).await.unwrap();
    }
    let (_, pass) = scenario.begin_pass().await;
    assert_eq!(within(pass).await.unwrap().unwrap(), None);

    scenario.pass_time(lease_ms).await;
    // This also checks that the replaced files are deleted.
    scenario.compact_all().await;
    let lost = within(leader.renew_lease(&mark)).await;
    assert!(matches!(lost, Err(ArchiveWorkError::MarkLost)), "{lost:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_a_mark_unless_it_has_compacted_beyond_it() {
    let buckets = Buckets::new();
    let mut scenario = Scenario::compacted().await;
    let archive_end = scenario.end();
    scenario.write(2).await;
    let leader = scenario.leader().await;
    let mark = within(leader.mark(OWNER)).await.unwrap();
    let late = within(leader.mark(LeaseOwner(2))).await.unwrap();
    let last_batch = within(leader.batch_id_before(&mark, mark.end)).await.unwrap().unwrap();
    scenario.write(BATCHES).await;

    scenario.change_leader().await;
    let leader = scenario.leader().await;
    let unleased = within(leader.back_up_records(&mark, archive_end..mark.end, &*buckets.backup)).await;
    assert!(matches!(unleased, Err(ArchiveWorkError::Interrupted)), "{unleased:?}");
    assert_eq!(within(leader.marked_log(&mark)).await.unwrap().end, mark.end);
    assert_eq!(within(leader.batch_id_before(&mark, mark.end)).await.unwrap(), Some(last_batch));

    leader.release_lease(OWNER);
    scenario.compact_all().await;
    // The next leader has not run that pass itself.
    scenario.change_leader().await;
    let lost = within(scenario.leader().await.archive_step(&late, None)).await;
    assert!(matches!(lost, Err(ArchiveWorkError::MarkLost)), "{lost:?}");
}

#[tokio::test(start_paused = true)]
async fn the_small_files_of_branches_are_merged_and_keep_no_trimmed_values() {
    let mut scenario = Scenario::new(1).await;
    let records = |count| vec![("key".to_owned(), false); count];
    scenario.append(records(2)).await;
    let start = within(scenario.leader().await.trim(Offset::new(1))).await.unwrap();
    for _ in 0..12 {
        scenario.append(records(1)).await;
        scenario.archive(None).await;
    }
    assert_eq!(scenario.leader().await.status().archive.files, 12);
    scenario.assert_disks_keep_only(&from_offset(&scenario.model, start), false).await;
    assert!(scenario.leader().await.status().archive.files <= 2);
}

#[tokio::test(start_paused = true)]
async fn the_small_files_of_branches_are_merged_before_they_move_to_the_store() {
    const BRANCHES: usize = 12;
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    let leader = scenario.leader().await;
    let segment_ms = 10_000;
    let policy = PlacePolicy::Remote { local_ms: None, local_bytes: Some(0), segment_ms };
    for _ in 0..BRANCHES {
        scenario.append(vec![("key".to_owned(), false)]).await;
        scenario.archive(None).await;
        scenario.move_all(&policy).await;
        within(leader.tidy_archive(&POLICY, &CompactionLimits::default())).await.unwrap();
    }
    let files = leader.status().archive.files;
    assert!(files <= BRANCHES / 2, "{files} files");

    for stored_files in 1..files {
        scenario.pass_time(segment_ms * stored_files as u64).await;
        scenario.move_all(&policy).await;
    }
    assert_eq!(leader.status().archive.size_bytes, 0);
    scenario.assert_all_read(&scenario.model).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_small_file_does_not_prevent_the_erasure_of_another() {
    let mut scenario = Scenario::new(1).await;
    for _ in 0..12 {
        scenario.append(vec![("key".to_owned(), false); 2]).await;
        scenario.archive(None).await;
    }
    scenario.assert_all_read(&scenario.model).await;
    let files = archive_files(&scenario.cluster.nodes[&NodeId::new(1)].disk);
    for node in [1, 2, 3].map(NodeId::new) {
        // So that it cannot fetch the file from the nodes that still have it.
        scenario.cluster.network.isolate(node);
        let disk = scenario.cluster.cut_power(node).await;
        disk.remove_file(&files[5]).unwrap();
        scenario.cluster.start(node, disk).await;
    }
    scenario.cluster.network.heal();
    let leader = scenario.leader().await;
    let disk = &scenario.cluster.nodes[&scenario.cluster.leader().await].disk;
    within(leader.trim(Offset::new(1))).await.unwrap();
    let policy = CompactionPolicy { max_lag_ms: 0, ..POLICY };
    within(leader.tidy_archive(&policy, &CompactionLimits::default())).await.unwrap_err();
    until("the trimmed file is deleted", || (!archive_files(disk).contains(&files[0])).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn searches_continue_from_file_to_file_in_the_store() {
    let buckets = Buckets::new();
    let mut scenario = buckets.scenario().await;
    for _ in 0..3 {
        scenario.write(BATCHES / 4).await;
        scenario.move_all(&ALL_REMOTE).await;
    }
    let leader = &scenario.leader().await;
    let model = &scenario.model;
    assert!(leader.status().archive.files >= 3);
    assert_eq!(leader.estimate_append_time(model[0].offset), Some(model[0].append_time));

    let wanted = &model[model.len() / 2];
    let key = wanted.key.as_bytes();
    let with_key = || model.iter().filter(|record| record.key == wanted.key).map(|record| record.offset);
    let mut offsets = Vec::new();
    let mut next = Offset::default();
    while next < scenario.end() {
        let step = leader.load_and_repeat(|| ready(leader.read_key(key, next..Offset::MAX, usize::MAX)));
        let step = within(step).await.unwrap();
        let BoundedRead::Batches(batches) = step.read else { panic!("there is no limit") };
        for stored in batches {
            let records = stored.batch.records(&Limits::default()).unwrap();
            offsets.extend(records.iter().map(|record| record.unwrap().offset));
        }
        next = step.next;
    }
    assert_eq!(offsets, with_key().collect::<Vec<_>>());

    let mut searched = None;
    let newest = loop {
        match within(leader.load_and_repeat(|| ready(leader.find_newest(key, searched.clone()))))
            .await
            .unwrap()
        {
            Newest::Found { offset, .. } => break Some(offset),
            Newest::NotFound => break None,
            Newest::Incomplete(reached) => searched = Some(reached),
        }
    };
    assert_eq!(newest, with_key().next_back());

    let first_created =
        |time| model.iter().find(|record| record.create_time >= time).map(|record| record.offset);
    let found = leader
        .load_and_repeat(|| ready(leader.offset_at_create_time(wanted.create_time, Isolation::default())));
    assert_eq!(within(found).await.unwrap().map(|found| found.offset), first_created(wanted.create_time));
    let greatest = model.iter().map(|record| record.create_time).max().unwrap();
    let found = leader.load_and_repeat(|| ready(leader.max_create_time(Isolation::default())));
    assert_eq!(within(found).await.unwrap().map(|found| found.offset), first_created(greatest));
    let first_appended = model.iter().find(|record| record.append_time >= wanted.append_time).unwrap();
    let found = leader.resolve(Start::Time(wanted.append_time), false);
    assert_eq!(within(found).await.unwrap(), first_appended.offset);
}
