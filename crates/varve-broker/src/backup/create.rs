//! Creates a backup: reads metadata and groups, has the leaders upload what the store lacks, and writes the description.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use varve_authz::{Action, Object};
use varve_controller::{Command, LastBackup};
use varve_env::store::StoreUrl;
use varve_groups::CommittedOffset;
use varve_replica::{ArchivedLog, FILES_MAX, FileEntry, FileName, Mark};
use varve_types::{ApiError, NodeId, Offset, PartitionId, Reason, meta};

use super::lease::Lease;
use super::plan::{Plan, Upload, plan};
use super::repository::{
    DAMAGED, Description, FILES, Repository, SavedDefaults, SavedGroup, SavedOffset, SavedPartition,
    SavedTopic, Uploaded,
};
use crate::access::RequestContext;
use crate::archive_requests::{LeaderArchive, is_interrupted};
use crate::backup::{BackupCreated, BackupProgress, TopicFailures, TopicSelection, error_of_all};
use crate::broker::Broker;
use crate::error::quota;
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
    /// next one reuses its files. Waits for the transactions that are open when it reaches their partitions.
    ///
    /// A topic that fails is left out, and is in [`BackupCreated::failures`]. Only a backup with all topics becomes the
    /// cluster's last backup.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`; `STORE_UNAVAILABLE`; `TRANSACTION_BUSY` if a transaction never ends;
    /// `CHANGE_REFUSED` during a long prune; if a consumer group cannot be read; the error of the first topic if all fail.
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
        let is_included =
            |topic: &Arc<Topic>| !topic.definition.is_internal() && !topic.definition.is_incomplete;
        let mut topics: Vec<Arc<Topic>> = self.topics.all().values().cloned().collect();
        topics.retain(is_included);
        let (excluded, unknown) = select(&mut topics, selection);
        let users = self.view.state().users().map(|(name, user)| (name.to_owned(), user.clone())).collect();
        let (policy, model) = self.authorizer.as_ref().map_or((None, None), |authorizer| {
            authorizer.with_policy(|policy| (Some(policy.text().into()), policy.model_text().map(Into::into)))
        });
        // Before any mark, so that no group is beyond the end of a partition.
        let offsets = self.all_committed_offsets(ctx).await?;

        let files = Mutex::new(StoredFiles::list(repository).await?);
        let run =
            Run { broker: self, repository, lease: &lease, progress, files, failures: Mutex::default() };
        let partitions = run.back_up_partitions(&topics).await?;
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

/// Keeps the selected topics. Returns the names of the others, and an error for each named one that does not exist.
fn select(topics: &mut Vec<Arc<Topic>>, selection: &TopicSelection) -> (Vec<String>, TopicFailures) {
    let others = topics.extract_if(.., |topic| !selection.includes(topic.name.as_str()));
    let excluded = others.map(|topic| topic.name.to_string()).collect();
    let found: BTreeSet<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut failures = TopicFailures::new();
    for name in selection.named.difference(&selection.excluded) {
        if !found.contains(name.as_str()) {
            let message = format!("topic {name} does not exist, or is still being restored");
            failures
                .insert(name.clone(), ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, name));
        }
    }
    (excluded, failures)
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
    /// If the other topics would fail too: this node stops, or the store does not answer.
    async fn fail_topic(&self, target: &TopicPartition, error: ApiError) -> Result<(), ApiError> {
        let error = failed(target, error);
        if self.broker.shutdown.has_begun() || self.repository.ids().await.is_err() {
            return Err(error);
        }
        tracing::warn!(%error, "the backup leaves out a topic");
        self.failures().entry(target.topic.name.to_string()).or_insert(error);
        Ok(())
    }

    /// Backs up all partitions, a few on each leader at a time. Those that have failed or were deleted are missing in the
    /// result.
    async fn back_up_partitions(
        &self,
        topics: &[Arc<Topic>],
    ) -> Result<BTreeMap<PartitionId, Finished>, ApiError> {
        let mut by_leader = BTreeMap::<Option<NodeId>, Vec<TopicPartition>>::new();
        for target in topics.iter().flat_map(Topic::partitions) {
            by_leader.entry(self.broker.view.leader_hint(target.id())).or_default().push(target);
        }
        let partitions_total = by_leader.values().map(Vec::len).sum::<usize>() as u64;
        self.progress.send_replace(BackupProgress { partitions_total, ..BackupProgress::default() });
        let of_leader = |targets: Vec<TopicPartition>| {
            let partitions = stream::iter(targets).map(|target| self.back_up_partition(target));
            partitions.buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<Vec<_>>()
        };
        let finished = try_join_all(by_leader.into_values().map(of_leader)).await?;
        Ok(finished.into_iter().flatten().flatten().map(|finished| (finished.0.id, finished)).collect())
    }

    /// Returns `None` if the partition was deleted, or its topic has failed.
    async fn back_up_partition(&self, target: TopicPartition) -> Result<Option<Finished>, ApiError> {
        if self.failures().contains_key(target.topic.name.as_str()) {
            self.progress.send_modify(|progress| progress.partitions_done += 1);
            return Ok(None);
        }
        let mut partition = PartitionRun {
            run: self,
            target: &target,
            leader: LeaderArchive::new(self.broker, &target),
            progress_key: Uploaded::key(&self.broker.view.identity.cluster_id, target.id()),
            uploaded: None,
            first_mark: None,
            goal: None,
            has_advanced: false,
            bytes_left: 0,
        };
        let result = partition.finish().await;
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
    /// The high watermark of the first mark, and when that was taken.
    first_mark: Option<(Offset, Instant)>,
    /// The offset up to which records are backed up, and the archive at the last mark.
    goal: Option<(Offset, ArchivedLog)>,
    /// Whether the current attempt has less left to do than the one before.
    has_advanced: bool,
    /// Its share of the bytes that the run still expects to upload.
    bytes_left: u64,
}

impl PartitionRun<'_> {
    /// Uploads the records and the log. Begins again with a new mark after a transient failure.
    async fn finish(&mut self) -> Result<Finished, ApiError> {
        let repository = self.run.repository;
        // Before the mark: if it ends later than the mark, it then belongs to another history.
        self.uploaded = repository.uploaded(&self.progress_key).await?;
        if let Some(uploaded) = &self.uploaded {
            self.run.files().checked.extend(uploaded.log.files().iter().map(|file| file.name));
        }
        let mut attempts = 0;
        let mut failures = 0;
        let log = loop {
            let error = match self.attempt().await {
                Ok(log) => break log,
                Err(error) => error,
            };
            attempts += 1;
            failures = if std::mem::take(&mut self.has_advanced) { 1 } else { failures + 1 };
            let is_transient = is_interrupted(&error) || error.retryable(true);
            let is_exhausted = failures == FAILURES_MAX || attempts == ATTEMPTS_MAX;
            if !is_transient || is_exhausted || self.run.broker.shutdown.has_begun() {
                return Err(error);
            }
            tracing::debug!(partition = %self.target, %error, "the backup takes a new mark");
            sleep(RETRY_PAUSE * failures).await;
        };
        Ok((repository.put_log(self.target.id(), &log).await?, log))
    }

    async fn attempt(&mut self) -> Result<ArchivedLog, ApiError> {
        let mark = self.leader.stable_mark(&mut self.first_mark).await?;
        let goal = self.choose_goal(&mark);
        let is_same_history = self.is_same_history(&mark).await?;
        if !is_same_history {
            // Progress that names no batch is never relied on, and is kept so that it is not written again unchanged.
            self.uploaded.take_if(|uploaded| uploaded.last_batch.is_some());
        }
        let Plan { stored: mut files, uploads, end } = {
            let previous = self.uploaded.as_ref().filter(|_| is_same_history);
            let previous = previous.map(|uploaded| uploaded.log.files()).unwrap_or_default();
            let stored = self.run.files();
            plan(&mark.log, goal, previous, |file| stored.has(file) && stored.checked.contains(&file.name))
        };
        self.expect_bytes(uploads.iter().map(|upload| estimate_bytes(upload, &mark)).sum());
        // Names the reused files, so that a prune keeps them for the next run if this one fails.
        self.save_progress(&mark, &files).await?;
        let store = self.run.lease.store();
        for upload in uploads {
            match upload {
                Upload::File { file, start } => {
                    let file = self.leader.back_up_file(mark.id, &file, store).await?;
                    self.add(&mark, &mut files, FileEntry { start, ..file }).await?;
                }
                Upload::Tail(mut offsets) => {
                    while !offsets.is_empty() {
                        let file = self.leader.back_up_tail(mark.id, offsets.clone(), store).await?;
                        offsets.start = file.end;
                        self.add(&mark, &mut files, file).await?;
                    }
                }
            }
        }
        log_of(&mark, end, files)
    }

    /// Keeps the end of the first mark, so that a partition that is written faster than it is uploaded is finished too.
    /// After compaction the end has to follow: records before it may have been removed in favor of later ones.
    fn choose_goal(&mut self, mark: &Mark) -> Offset {
        let may_be_compacted = self.target.topic.settings.compacts() || mark.log.clean_end().get() > 0;
        let goal = match &self.goal {
            Some((goal, earlier)) => {
                self.has_advanced = mark.log.log_start() > earlier.log_start();
                let is_only_trimmed = earlier.files().ends_with(mark.log.files())
                    && mark.log.end() <= earlier.end().max(mark.log.log_start());
                if may_be_compacted && !is_only_trimmed { mark.end } else { mark.end.min(*goal) }
            }
            None => mark.end,
        };
        self.goal = Some((goal, mark.log.clone()));
        goal
    }

    /// Whether the uploaded files have the records that the partition has at their offsets. A partition that was
    /// recovered with loss uses offsets a second time.
    async fn is_same_history(&self, mark: &Mark) -> Result<bool, ApiError> {
        let Some(Uploaded { log, last_batch: Some(last_batch) }) = &self.uploaded else { return Ok(false) };
        Ok(log.log_start() <= mark.log.log_start()
            && log.end() <= mark.end
            && self.leader.batch_id_before(mark.id, log.end()).await? == Some(*last_batch))
    }

    /// Adds a file that was just uploaded.
    async fn add(
        &mut self,
        mark: &Mark,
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
        self.save_progress(mark, files).await?;
        self.has_advanced = true;
        Ok(())
    }

    /// Writes the partition's progress, unless that has these files already.
    async fn save_progress(&mut self, mark: &Mark, files: &[FileEntry]) -> Result<(), ApiError> {
        let Some(end) = files.last().map(|file| file.end) else { return Ok(()) };
        let log = log_of(mark, end, files.to_vec())?;
        if self.uploaded.as_ref().is_some_and(|uploaded| uploaded.log == log) {
            return Ok(());
        }
        let uploaded = Uploaded { log, last_batch: self.leader.batch_id_before(mark.id, end).await? };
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

fn log_of(mark: &Mark, end: Offset, files: Vec<FileEntry>) -> Result<ArchivedLog, ApiError> {
    let count = files.len();
    ArchivedLog::new(mark.log.log_start(), end, mark.log.clean_end(), files).ok_or_else(|| match count {
        ..=FILES_MAX => ApiError::new(Reason::Internal, "the ranges of its files overlap"),
        _ => quota("partition-files", format!("it needs more than {FILES_MAX} files: shorten its retention")),
    })
}

fn estimate_bytes(upload: &Upload, mark: &Mark) -> u64 {
    match upload {
        Upload::File { file, .. } => file.size_bytes,
        Upload::Tail(offsets) => {
            let count = offsets.end.distance_from(offsets.start).unwrap_or_default();
            let all = mark.end.distance_from(mark.log.end()).unwrap_or_default().max(1);
            (u128::from(mark.tail_bytes) * u128::from(count) / u128::from(all)) as u64
        }
    }
}
