//! Creates a backup: takes a cut, has the leaders upload what the store lacks, and writes the description.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::sleep;
use varve_authz::{Action, Object};
use varve_controller::{Command, LastBackup};
use varve_env::store::StoreUrl;
use varve_groups::CommittedOffset;
use varve_replica::{ArchivedLog, FileEntry, FileName, Mark, MarkedLog};
use varve_types::{ApiError, NodeId, Offset, PartitionId, Reason, meta};

use super::lease::Lease;
use super::plan::{Plan, Upload, plan};
use super::repository::{
    DAMAGED, Description, FILES, Repository, SavedDefaults, SavedGroup, SavedOffset, SavedPartition,
    SavedTopic, Uploaded,
};
use crate::access::RequestContext;
use crate::archive_requests::{LeaderArchive, is_mark_lost, is_transient, log_of};
use crate::backup::{BackupCreated, BackupProgress, TopicFailures, TopicSelection, error_of_all};
use crate::broker::Broker;
use crate::cut::{Cut, GroupOffsets, repeat_lost_cut};
use crate::local_topics::{Topic, TopicPartition};

/// Partitions of one leader that are backed up at the same time. The leader limits the uploads themselves.
const PARTITIONS_AT_ONCE: usize = 4;

/// Attempts for one partition that fail in a row without getting further.
const FAILURES_MAX: u32 = 5;

/// All attempts for one partition.
const ATTEMPTS_MAX: u32 = 200;

/// The pause after the first failed attempt. It grows with each further one in a row.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Broker {
    /// Backs up the cluster: topics with their records, users, the policy, and the offsets of consumer groups. Uploads
    /// only what the store lacks, and reads all of that back. A run that fails or is dropped leaves no backup, and the
    /// next one reuses its files. Records and offsets are those of one cut.
    ///
    /// A topic that fails is left out, and is in [`BackupCreated::failures`]. Only a backup with all topics becomes the
    /// cluster's last backup.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`; `STORE_UNAVAILABLE`; if a consumer group
    /// or a coordinator of transactions is unavailable; the error of the first topic if all fail.
    pub async fn create_backup(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
        selection: &TopicSelection,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<BackupCreated, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let lease = Lease::for_backup(self, store).await?;
        let repository = lease.repository();
        let started = self.peers.append_time();
        let id = repository.next_id(started).await?;

        self.topics.barrier().await?;
        let users = self.view.state().users().map(|(name, user)| (name.to_owned(), user.clone())).collect();
        let (policy, model) = self.authorizer.as_ref().map_or((None, None), |authorizer| {
            authorizer.with_policy(|policy| (Some(policy.text().into()), policy.model_text().map(Into::into)))
        });

        let files = Mutex::new(StoredFiles::list(repository).await?);
        let run =
            Run { broker: self, repository, lease: &lease, progress, files, failures: Mutex::default() };
        let is_selected = |topic: &Topic| selection.includes(topic.name.as_str());
        let attempt = || async {
            run.failures().clear();
            let cut = Cut::take(self, &is_selected, GroupOffsets::Included).await?;
            let partitions = cut.keep_during(run.back_up_partitions(&cut)).await?;
            Ok((cut, partitions))
        };
        let (Cut { mut topics, excluded, offsets, .. }, partitions) = repeat_lost_cut(attempt).await?;
        let unknown = unknown_topics(&topics, selection);
        let StoredFiles { uploaded_files, uploaded_bytes, .. } = *run.files();
        let mut failures = std::mem::take(&mut *run.failures());
        // Leaves out the topics that have failed, or were deleted meanwhile. The ids of partitions are never reused.
        topics.retain(|topic| topic.definition.partitions.iter().all(|id| partitions.contains_key(id)));

        let listed = StoredFiles::list(repository).await?;
        for target in topics.iter().flat_map(Topic::partitions) {
            let (_, log) = &partitions[&target.id()];
            if let Some(file) = log.files().iter().find(|file| !listed.has(file)) {
                let message = format!("{} in {store} has disappeared or is damaged", file.object_key());
                let error = failed(&target, ApiError::new(Reason::StoreUnavailable, message));
                failures.insert(target.topic.name.to_string(), error);
            }
        }
        topics.retain(|topic| !failures.contains_key(topic.name.as_str()));
        let failed_topics = failures.keys().cloned().collect();
        failures.extend(unknown);
        if let Some(error) = error_of_all(&failures).filter(|_| topics.is_empty()) {
            return Err(error);
        }
        let save_topic = |topic: &Arc<Topic>| SavedTopic {
            name: topic.name.to_string(),
            replication_factor: topic.definition.replication_factor,
            created_ms: topic.definition.created_ms,
            is_imported: topic.definition.origin.is_some(),
            settings: topic.definition.settings.clone(),
            partitions: topic.definition.partitions.iter().map(|id| partitions[id].0.clone()).collect(),
        };
        let description = Description {
            id,
            cluster: self.view.identity.cluster_id.clone(),
            started,
            topics: topics.iter().map(save_topic).collect(),
            failed: failed_topics,
            excluded,
            defaults: SavedDefaults::of(self.topics.defaults()),
            groups: save_groups(offsets, &topics),
            users,
            policy,
            model,
        };
        let backup = description.summary();
        let is_partial = description.lacking_topics().next().is_some();
        repository.put_description(description).await?;
        lease.release().await;
        if !is_partial {
            let last = LastBackup { store: store.to_string(), started_ms: started };
            self.topics.change_metadata(Command::RecordBackup(last)).await?;
        }
        tracing::info!(%store, id = backup.id, is_partial, uploaded_files, uploaded_bytes, "backup written");
        Ok(BackupCreated { backup, uploaded_bytes, uploaded_files, failures })
    }
}

/// An error for each named topic that is not among these.
fn unknown_topics(topics: &[Arc<Topic>], selection: &TopicSelection) -> TopicFailures {
    let found: BTreeSet<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut failures = TopicFailures::new();
    for name in selection.named.difference(&selection.excluded) {
        if !found.contains(name.as_str()) {
            let message = format!("topic {name} does not exist, or is still being restored");
            failures
                .insert(name.clone(), ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, name));
        }
    }
    failures
}

/// The groups with their offsets in these topics.
fn save_groups(
    offsets: Vec<(Arc<str>, PartitionId, CommittedOffset)>,
    topics: &[Arc<Topic>],
) -> Vec<SavedGroup> {
    let targets: BTreeMap<PartitionId, TopicPartition> =
        topics.iter().flat_map(Topic::partitions).map(|target| (target.id(), target)).collect();
    let mut groups = BTreeMap::<Arc<str>, BTreeMap<String, Vec<SavedOffset>>>::new();
    for (group, id, committed) in offsets {
        let Some(TopicPartition { topic, partition, .. }) = targets.get(&id) else { continue };
        let metadata = committed.metadata.as_deref().unwrap_or_default().to_owned();
        let saved = SavedOffset { partition: *partition, offset: committed.offset, metadata };
        groups.entry(group).or_default().entry(topic.name.to_string()).or_default().push(saved);
    }
    groups.into_iter().map(|(name, offsets)| SavedGroup { name: name.to_string(), offsets }).collect()
}

/// The error of a topic in which a partition has failed.
fn failed(target: &TopicPartition, error: ApiError) -> ApiError {
    let prefix = format!("{target}: ");
    let cause = error.message.strip_prefix(&prefix).unwrap_or(&error.message);
    let message = format!("{prefix}{cause}");
    ApiError { metadata: error.metadata, ..ApiError::new(error.reason, message) }
}

/// The archive files in the store, as a run knows them.
struct StoredFiles {
    sizes: BTreeMap<FileName, u64>,
    /// Those in which a verification has found damage.
    damaged: BTreeSet<FileName>,
    /// Those that were read back, by this run or by one whose progress names them. Any other may be what a failed upload
    /// has left.
    checked: BTreeSet<FileName>,
    uploaded_files: u64,
    uploaded_bytes: u64,
}

impl StoredFiles {
    async fn list(repository: &Repository) -> Result<Self, ApiError> {
        let damaged = repository.list_hashes(DAMAGED).await?.into_keys().collect();
        let files = repository.list_hashes(FILES).await?;
        let sizes = files.into_iter().map(|(name, listed)| (name, listed.size_bytes)).collect();
        Ok(Self { sizes, damaged, checked: BTreeSet::new(), uploaded_files: 0, uploaded_bytes: 0 })
    }

    fn has(&self, file: &FileEntry) -> bool {
        self.sizes.get(&file.name) == Some(&file.size_bytes) && !self.damaged.contains(&file.name)
    }
}

/// What the partitions of one backup share.
struct Run<'a> {
    broker: &'a Broker,
    repository: &'a Repository,
    lease: &'a Lease,
    progress: &'a watch::Sender<BackupProgress>,
    files: Mutex<StoredFiles>,
    failures: Mutex<TopicFailures>,
}

/// A partition that is complete in the store.
type Finished = (SavedPartition, ArchivedLog);

impl Run<'_> {
    fn files(&self) -> MutexGuard<'_, StoredFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failures(&self) -> MutexGuard<'_, TopicFailures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Leaves out the topic of a partition that has failed.
    ///
    /// # Errors
    /// If the backup needs a new cut, or the other topics would fail too: this node stops, or the store does not answer.
    async fn fail_topic(&self, target: &TopicPartition, error: ApiError) -> Result<(), ApiError> {
        let error = failed(target, error);
        if is_mark_lost(&error) || self.broker.shutdown.has_begun() || self.repository.ids().await.is_err() {
            return Err(error);
        }
        tracing::warn!(%error, "the backup leaves out a topic");
        self.failures().entry(target.topic.name.to_string()).or_insert(error);
        Ok(())
    }

    /// Backs up all partitions, a few on each leader at a time. Those that have failed or were deleted are missing in the
    /// result.
    async fn back_up_partitions(&self, cut: &Cut<'_>) -> Result<BTreeMap<PartitionId, Finished>, ApiError> {
        let mut by_leader = BTreeMap::<Option<NodeId>, Vec<TopicPartition>>::new();
        for target in cut.topics.iter().flat_map(Topic::partitions) {
            by_leader.entry(self.broker.view.leader_hint(target.id())).or_default().push(target);
        }
        let partitions_total = by_leader.values().map(Vec::len).sum::<usize>() as u64;
        self.progress.send_replace(BackupProgress { partitions_total, ..BackupProgress::default() });
        let of_leader = |targets: Vec<TopicPartition>| {
            let partitions = stream::iter(targets).map(|target| self.back_up_partition(cut, target));
            partitions.buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<Vec<_>>()
        };
        let finished = try_join_all(by_leader.into_values().map(of_leader)).await?;
        Ok(finished.into_iter().flatten().flatten().map(|finished| (finished.0.id, finished)).collect())
    }

    /// Returns `None` if the partition was deleted, or its topic has failed.
    async fn back_up_partition(
        &self,
        cut: &Cut<'_>,
        target: TopicPartition,
    ) -> Result<Option<Finished>, ApiError> {
        if self.failures().contains_key(target.topic.name.as_str()) {
            cut.release(&target).await;
            self.progress.send_modify(|progress| progress.partitions_done += 1);
            return Ok(None);
        }
        let mut partition = PartitionRun {
            run: self,
            target: &target,
            leader: LeaderArchive::new(self.broker, &target),
            progress_key: Uploaded::key(&self.broker.view.identity.cluster_id, target.id()),
            uploaded: None,
            log_start: None,
            has_advanced: false,
            bytes_left: 0,
        };
        let result = async { partition.finish(cut.mark(&target)?).await }.await;
        cut.release(&target).await;
        partition.expect_bytes(0);
        self.progress.send_modify(|progress| progress.partitions_done += 1);
        match result {
            Ok(finished) => Ok(Some(finished)),
            Err(_) if self.broker.view.state().partition_name(target.id()).is_none() => Ok(None),
            // The leader can know of the deletion before this node does.
            Err(error) if error.reason == Reason::TopicNotFound => Ok(None),
            Err(error) => self.fail_topic(&target, error).await.map(|()| None),
        }
    }
}

/// The backup of one partition.
struct PartitionRun<'a> {
    run: &'a Run<'a>,
    target: &'a TopicPartition,
    leader: LeaderArchive<'a>,
    progress_key: String,
    /// What the store has at `progress_key`.
    uploaded: Option<Uploaded>,
    /// The log start offset in the last attempt.
    log_start: Option<Offset>,
    /// Whether the current attempt has less left to do than the one before.
    has_advanced: bool,
    /// Its share of the bytes that the run still expects to upload.
    bytes_left: u64,
}

impl PartitionRun<'_> {
    /// Uploads the records and the log. Begins again, with the same mark, after a transient failure.
    async fn finish(&mut self, mark: &Mark) -> Result<Finished, ApiError> {
        let repository = self.run.repository;
        self.uploaded = repository.uploaded(&self.progress_key).await?;
        if let Some(uploaded) = &self.uploaded {
            self.run.files().checked.extend(uploaded.log.files().iter().map(|file| file.name));
        }
        let mut mark = mark.clone();
        let mut attempts = 0;
        let mut failures = 0;
        let log = loop {
            let error = match self.attempt(&mut mark).await {
                Ok(log) => break log,
                Err(error) => error,
            };
            attempts += 1;
            failures = if std::mem::take(&mut self.has_advanced) { 1 } else { failures + 1 };
            let is_exhausted = failures == FAILURES_MAX || attempts == ATTEMPTS_MAX;
            if !is_transient(&error) || is_exhausted || self.run.broker.shutdown.has_begun() {
                return Err(error);
            }
            tracing::debug!(partition = %self.target, %error, "the backup of a partition begins again");
            sleep(RETRY_PAUSE * failures).await;
        };
        Ok((repository.put_log(self.target.id(), &log).await?, log))
    }

    async fn attempt(&mut self, mark: &mut Mark) -> Result<ArchivedLog, ApiError> {
        let marked = self.leader.marked_log(mark).await?;
        mark.clone_from(&marked.mark);
        let log_start = marked.log.log_start();
        self.has_advanced = self.log_start.replace(log_start).is_some_and(|earlier| earlier < log_start);
        let is_same_history = self.is_same_history(&marked).await?;
        if !is_same_history {
            // Progress that names no batch is never relied on, and is kept so that it is not written again unchanged.
            self.uploaded.take_if(|uploaded| uploaded.last_batch.is_some());
        }
        let Plan { stored: mut files, mut uploads, end: stable_end } = {
            // The plan keeps previous files out of the compacted part, where they could bring back deleted keys. It knows
            // that part only from the log.
            let previous = self.uploaded.as_ref().filter(|_| is_same_history && marked.has_compacted_part());
            let previous = previous.map(|uploaded| uploaded.log.files()).unwrap_or_default();
            // A backup with a later cut may have written the progress.
            let previous = &previous[..previous.partition_point(|file| file.end <= mark.stable_end)];
            let stored = self.run.files();
            let is_stored = |file: &FileEntry| stored.has(file) && stored.checked.contains(&file.name);
            plan(&marked.log, mark.stable_end, previous, is_stored)
        };
        // In files of their own, because they leave out the open transactions.
        uploads.push(Upload::Tail(stable_end..marked.end));
        self.expect_bytes(uploads.iter().map(|upload| estimate_bytes(upload, &marked)).sum());
        // Names the reused files, so that a prune keeps them for the next run if this one fails.
        self.save_progress(&marked, &files).await?;
        let store = self.run.lease.store();
        for upload in uploads {
            match upload {
                Upload::File { file, start } => {
                    let file = self.leader.back_up_file(mark, &file, store).await?;
                    self.add(&marked, &mut files, FileEntry { start, ..file }).await?;
                }
                Upload::Tail(mut offsets) => {
                    while !offsets.is_empty() {
                        let file = self.leader.back_up_records(mark, offsets.clone(), store).await?;
                        offsets.start = file.end;
                        self.add(&marked, &mut files, file).await?;
                    }
                }
            }
        }
        log_of(&marked, marked.end, files)
    }

    /// Whether the uploaded files have the records that the partition has at their offsets. A partition that was
    /// recovered with loss uses offsets a second time.
    async fn is_same_history(&self, marked: &MarkedLog) -> Result<bool, ApiError> {
        let Some(Uploaded { log, last_batch: Some(last_batch) }) = &self.uploaded else { return Ok(false) };
        Ok(log.log_start() <= marked.log.log_start()
            && self.leader.batch_id_before(&marked.mark, log.end()).await? == Some(*last_batch))
    }

    /// Adds a file that was just uploaded.
    async fn add(
        &mut self,
        marked: &MarkedLog,
        files: &mut Vec<FileEntry>,
        file: FileEntry,
    ) -> Result<(), ApiError> {
        let was_damaged = self.run.files().damaged.contains(&file.name);
        if was_damaged {
            self.run.repository.unmark_damaged(file.name).await?;
        }
        {
            let mut stored = self.run.files();
            stored.damaged.remove(&file.name);
            stored.checked.insert(file.name);
            stored.sizes.insert(file.name, file.size_bytes);
            stored.uploaded_files += 1;
            stored.uploaded_bytes += file.size_bytes;
        }
        self.expect_bytes(self.bytes_left.saturating_sub(file.size_bytes));
        self.run.progress.send_modify(|progress| {
            progress.bytes_done += file.size_bytes;
            progress.bytes_total += file.size_bytes;
        });
        files.insert(files.partition_point(|other| other.start < file.start), file);
        self.save_progress(marked, files).await?;
        self.has_advanced = true;
        Ok(())
    }

    /// Writes the partition's progress, unless that has these files already. It never names a file beyond the last stable
    /// offset: the next backup may have to contain a transaction that such a file leaves out.
    async fn save_progress(&mut self, marked: &MarkedLog, files: &[FileEntry]) -> Result<(), ApiError> {
        let files = &files[..files.partition_point(|file| file.end <= marked.mark.stable_end)];
        let Some(end) = files.last().map(|file| file.end) else { return Ok(()) };
        let log = log_of(marked, end, files.to_vec())?;
        if self.uploaded.as_ref().is_some_and(|uploaded| uploaded.log == log) {
            return Ok(());
        }
        let uploaded = Uploaded { log, last_batch: self.leader.batch_id_before(&marked.mark, end).await? };
        self.run.repository.put_uploaded(&self.progress_key, &uploaded).await?;
        self.uploaded = Some(uploaded);
        Ok(())
    }

    /// Replaces the partition's share of the bytes that are left.
    fn expect_bytes(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes_left, bytes);
        self.run
            .progress
            .send_modify(|progress| progress.bytes_total = progress.bytes_total + bytes - before);
    }
}

fn estimate_bytes(upload: &Upload, marked: &MarkedLog) -> u64 {
    match upload {
        Upload::File { file, .. } => file.size_bytes,
        Upload::Tail(offsets) => {
            let count = offsets.end.distance_from(offsets.start).unwrap_or_default();
            let all = marked.end.distance_from(marked.log.end()).unwrap_or_default().max(1);
            (u128::from(marked.rest_bytes) * u128::from(count) / u128::from(all)) as u64
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::{CleanupPolicy, DirtyRatio, TopicSettings};
    use varve_replica::{Acks, CompactionLimits, Produce};
    use varve_types::{BatchBuilder, Compression, Timestamp, TopicName};

    use super::*;
    use crate::BranchRequest;
    use crate::local_topics::Replica;
    use crate::test_cluster::{TestCluster, anyone, produce, until, within};
    use crate::topics::NewTopic;

    fn record_count(log: &ArchivedLog) -> u64 {
        log.files().iter().map(|file| file.record_count).sum()
    }

    #[tokio::test]
    async fn deleted_key_does_not_return_if_the_archive_grows_beyond_the_cut() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let store: StoreUrl = "s3://backups".parse().unwrap();
        let progress = &watch::Sender::default();
        let source = TopicName::new("accounts").unwrap();
        let settings = TopicSettings {
            cleanup_policy: Some(CleanupPolicy::Compact),
            min_cleanable_dirty_ratio: DirtyRatio::new(0.0),
            delete_retention_ms: Some(1),
            segment_ms: Some(1),
            ..TopicSettings::default()
        };
        let topic =
            within(broker.topics.create(NewTopic { settings, ..NewTopic::named(source.clone()) })).await;
        let target = topic.unwrap().partition(0).unwrap();
        let find_leader = async || match broker.topics.local.partition(target.id())?.replica() {
            Replica::Open(replica) => replica.progress().leader.map(|_| replica.clone()),
            _ => None,
        };
        let replica = until("the partition has a leader", find_leader).await;
        let write = async |key: &[u8], value: Option<&[u8]>| {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push(Timestamp::new(0), Some(key), value, &[]).unwrap();
            let request = Produce { batch: batch.build().unwrap(), ..produce(b"", Acks::Quorum) };
            within(broker.produce(&anyone(), &target, request)).await.unwrap();
        };

        write(b"deleted", Some(b"value")).await;
        within(broker.create_backup(&anyone(), &store, &TopicSelection::default(), progress)).await.unwrap();
        write(b"deleted", None).await;
        write(b"kept", Some(b"value")).await;
        until("the deletion has expired", async || {
            drop(replica.compact(&target.topic.settings.compaction, &CompactionLimits::default()).await);
            let log = replica.archived_log().await.ok()?;
            (log.clean_end().get() == 3 && record_count(&log) == 1).then_some(())
        })
        .await;

        let cut = within(Cut::take(broker, &|_| true, GroupOffsets::Excluded)).await.unwrap();
        write(b"later", Some(b"value")).await;
        let name = TopicName::new("branch").unwrap();
        let request = BranchRequest { source, name, at: None, retention_ms: None };
        within(broker.branch_topic(&anyone(), request, progress)).await.unwrap();

        let lease = Lease::for_backup(broker, &store).await.unwrap();
        let repository = lease.repository();
        let files = Mutex::new(StoredFiles::list(repository).await.unwrap());
        let run = Run { broker, repository, lease: &lease, progress, files, failures: Mutex::default() };
        let (_, log) = &within(run.back_up_partitions(&cut)).await.unwrap()[&target.id()];
        assert_eq!((log.end().get(), record_count(log)), (3, 1));
    }
}
