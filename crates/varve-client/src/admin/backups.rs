//! Backups, restores, branches, and the store of the cluster.
//!
//! The servers read and write stores, with their own credentials. The client only sends requests.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Response;
use varve_api::prost::Message;
use varve_api::prost_types;
use varve_api::status::from_status;
use varve_api::time::{duration_to_proto, ms_from_timestamp, timestamp_from_ms};
use varve_api::{Rpc, v1};
use varve_types::{ApiError, Reason, Timestamp};

use super::topic_options::ms_rounded_up;
use super::{Admin, Topic};
use crate::ClientError;
use crate::call_channel::CallChannel;
use crate::client::call_any_server;

/// How often a long call is started, on one server after another, before its error is returned.
const RUNS_MAX: u32 = 5;
/// Pause before the second run of a long call. It doubles with each run, so that elections have time to finish.
const RUN_PAUSE_FIRST: Duration = Duration::from_millis(500);
/// Time without a message after which the server of a long call counts as failed.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Time that a server may wait for a store in a call without progress.
const STORE_WAIT_MAX: Duration = Duration::from_secs(120);

/// The progress of a long call: see [`Admin::on_progress`]. The totals are 0 while they are unknown, and can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of finished partitions.
    pub partitions_done: u64,
    /// The number of all partitions.
    pub partitions_total: u64,
    /// The size of the finished work.
    pub bytes_done: u64,
    /// The size of all work.
    pub bytes_total: u64,
}

/// A backup in a store. It is partial if it lacks topics that its cluster had.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// Its id, which is unique in the store.
    pub id: String,
    /// The cluster that wrote it.
    pub cluster_id: String,
    /// When it started. It has all records that were acknowledged before.
    pub start_time: Timestamp,
    /// The number of topics.
    pub topic_count: u64,
    /// The names of the topics. In a list with more than 1 MiB of names, only the newest backups have them.
    pub topics: Vec<String>,
    /// The number of topics that it lacks because they failed.
    pub failed_topics: u64,
    /// The number of topics that it lacks because they were not selected.
    pub excluded_topics: u64,
    /// The number of partitions.
    pub partitions: u64,
    /// The number of consumer groups.
    pub groups: u64,
    /// The number of users.
    pub users: u64,
    /// The size of its files, including those that it shares with other backups.
    pub size_bytes: u64,
}

/// The result of [`Admin::create_backup`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedBackup {
    /// The new backup.
    pub backup: Backup,
    /// The number of uploaded files, without those of interrupted runs.
    pub uploaded_files: u64,
    /// Their size.
    pub uploaded_bytes: u64,
    /// The topics that the backup lacks because they failed. Empty without [`BackupOptions::allow_failures`].
    pub failures: Vec<TopicFailure>,
}

/// A topic that a backup or a restore could not handle. It went on with the others.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicFailure {
    /// The name of the topic.
    pub topic: String,
    /// Why it failed.
    pub error: ApiError,
}

/// The result of [`Admin::verify_backup`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedBackup {
    /// The backup.
    pub backup: Backup,
    /// The number of files that were checked.
    pub files: u64,
    /// Their size.
    pub size_bytes: u64,
    /// Missing and damaged files, in words. Empty if the backup is intact.
    pub problems: Vec<String>,
}

/// The result of [`Admin::prune_backups`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrunedBackups {
    /// The ids of the deleted backups.
    pub removed: Vec<String>,
    /// The number of remaining backups.
    pub kept: u64,
    /// Which of them remain although they are too old, and for which owner, in words.
    pub retained: Vec<String>,
    /// The number of deleted files.
    pub files: u64,
    /// Their size.
    pub size_bytes: u64,
}

/// The result of [`Admin::restore_backup`], or its plan in a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredBackup {
    /// The topics.
    pub topics: Vec<RestoredTopic>,
    /// The number of restored consumer groups.
    pub groups: u64,
    /// The topics that were not restored. Empty without [`RestoreOptions::allow_failures`].
    pub failures: Vec<TopicFailure>,
    /// The users that were created.
    pub users: Vec<String>,
    /// The users that the backup has and the cluster lacks, without [`RestoreOptions::users`].
    pub skipped_users: Vec<String>,
    /// Warnings for the operator, such as records that only another backup has.
    pub warnings: Vec<String>,
}

/// A topic that was created from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredTopic {
    /// Its name in the cluster.
    pub name: String,
    /// The id of the backup.
    pub backup: String,
    /// The number of partitions.
    pub partitions: u64,
    /// The size of its files.
    pub size_bytes: u64,
    /// The number of its records. An upper bound with compaction or transactions.
    pub records: u64,
    /// The append time of its first record.
    pub first_time: Option<Timestamp>,
    /// The append time of its last record.
    pub last_time: Option<Timestamp>,
    /// Whether an earlier run had restored it already.
    pub existed: bool,
}

/// The result of [`Admin::branch_topic`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct BranchedTopic {
    /// The new topic.
    pub topic: Topic,
    /// The size of the files that it shares with its source.
    pub shared_bytes: u64,
    /// Warnings for the operator, such as records that retention will delete.
    pub warnings: Vec<String>,
}

/// The result of [`Admin::describe_store`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The address of the cluster's store, if it has one.
    pub store: Option<String>,
    /// The problems that servers have with it or with a backup, in words. If there are any, the sizes may leave out
    /// partitions.
    pub problems: Vec<String>,
    /// The size of the records in it.
    pub remote_bytes: u64,
    /// The size of the records that restored topics still read from backups.
    pub restoring_bytes: u64,
    /// The last complete backup of the cluster.
    pub last_backup: Option<LastBackup>,
}

/// The last complete backup of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastBackup {
    /// The address of its store.
    pub store: String,
    /// When it started.
    pub start_time: Timestamp,
}

/// Options of [`Admin::create_backup_with`]. By default, a backup has all topics.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct BackupOptions {
    request: v1::CreateBackupRequest,
    allows_failures: bool,
}

impl BackupOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Saves only this topic, and those of further calls.
    pub fn topic(mut self, topic: &str) -> Self {
        self.request.topics.push(topic.to_owned());
        self
    }

    /// Leaves out this topic.
    pub fn exclude(mut self, topic: &str) -> Self {
        self.request.excluded_topics.push(topic.to_owned());
        self
    }

    /// If only some topics fail, returns them in [`CreatedBackup::failures`] instead of an error.
    pub fn allow_failures(mut self) -> Self {
        self.allows_failures = true;
        self
    }
}

/// Options of [`Admin::restore_backup`]. By default, all topics are restored with their own settings, and no users.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct RestoreOptions {
    request: v1::RestoreBackupRequest,
    allows_failures: bool,
}

impl RestoreOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores from the backup with this id.
    pub fn backup(mut self, id: &str) -> Self {
        self.request.backup = Some(id.to_owned());
        self
    }

    /// Restores only this topic, and those of further calls.
    pub fn topic(mut self, topic: &str) -> Self {
        self.request.topics.push(topic.to_owned());
        self
    }

    /// Leaves out this topic.
    pub fn exclude(mut self, topic: &str) -> Self {
        self.request.excluded_topics.push(topic.to_owned());
        self
    }

    /// Also creates the users of the backup. Anybody who can write to the store can have added one, so check them with
    /// [`RestoreOptions::dry_run`] first.
    pub fn users(mut self) -> Self {
        self.request.users = true;
        self
    }

    /// Changes nothing, and returns what the restore would do.
    pub fn dry_run(mut self) -> Self {
        self.request.dry_run = true;
        self
    }

    /// If only some topics fail, returns them in [`RestoredBackup::failures`] instead of an error.
    pub fn allow_failures(mut self) -> Self {
        self.allows_failures = true;
        self
    }

    /// Gives the topic another name. Requires exactly one [`RestoreOptions::topic`].
    pub fn rename(mut self, name: &str) -> Self {
        self.request.rename = Some(name.to_owned());
        self
    }

    /// Restores only the records that were appended at or before this time.
    pub fn at(mut self, time: Timestamp) -> Self {
        self.request.until_time = Some(timestamp_from_ms(time.get()));
        self
    }

    /// The number of replicas of each partition, at most 7.
    pub fn replication_factor(mut self, replicas: u32) -> Self {
        self.request.replication_factor = Some(replicas);
        self
    }

    /// How long the topics retain records after they were first appended. 0 retains everything.
    /// In a restore of a whole backup, it only lengthens retentions.
    pub fn retention_time(mut self, time: Duration) -> Self {
        self.request.retention_ms = Some(ms_rounded_up(time));
        self
    }
}

/// Options of [`Admin::branch_topic`]. By default, a branch has all records and the settings of its source.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct BranchOptions(v1::BranchTopicRequest);

impl BranchOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Includes only the records that were appended at or before this time.
    pub fn at(mut self, time: Timestamp) -> Self {
        self.0.until_time = Some(timestamp_from_ms(time.get()));
        self
    }

    /// How long the branch retains records after they were first appended. 0 retains everything.
    pub fn retention_time(mut self, time: Duration) -> Self {
        self.0.retention_ms = Some(ms_rounded_up(time));
        self
    }
}

impl Admin<'_> {
    /// Writes a backup of the cluster to a store, such as `s3://bucket/prefix` or a directory that all servers share.
    /// Uploads only records that the store lacks.
    ///
    /// The call has no time limit. If its server fails, another one continues, up to four times.
    ///
    /// # Errors
    /// `STORE_UNAVAILABLE`, `STORE_REJECTED`, the error of a topic, or as for any call. If only some topics fail, the store
    /// has a partial backup with the others.
    pub async fn create_backup(self, store: &str) -> Result<CreatedBackup, ClientError> {
        self.create_backup_with(store, BackupOptions::new()).await
    }

    /// Like [`Admin::create_backup`], with options.
    ///
    /// # Errors
    /// As [`Admin::create_backup`].
    pub async fn create_backup_with(
        self,
        store: &str,
        options: BackupOptions,
    ) -> Result<CreatedBackup, ClientError> {
        let request = v1::CreateBackupRequest { store: store.to_owned(), ..options.request };
        let parts = |message: v1::CreateBackupResponse| (message.progress, message.result);
        let v1::CreatedBackup { backup, uploaded_files, uploaded_bytes, failures } =
            self.call_long("/varve.v1.BackupService/CreateBackup", true, request, parts).await?;
        let failures = check_failures(failures, options.allows_failures)?;
        let backup = Backup::from_proto(backup.unwrap_or_default());
        Ok(CreatedBackup { backup, uploaded_files, uploaded_bytes, failures })
    }

    /// Lists the backups in a store, oldest first.
    ///
    /// # Errors
    /// `STORE_UNAVAILABLE`, `STORE_REJECTED`, or as for any call.
    pub async fn list_backups(self, store: &str) -> Result<Vec<Backup>, ClientError> {
        let listed = self.call_store(v1::ListBackupsRequest { store: store.to_owned() }).await?;
        Ok(listed.backups.into_iter().map(Backup::from_proto).collect())
    }

    /// Reads and checks all files of a backup, by default of the newest one. The call has no time limit.
    ///
    /// # Errors
    /// `BACKUP_NOT_FOUND`, `STORE_UNAVAILABLE`, `STORE_REJECTED`, `DATA_LOSS` if the description of the backup is
    /// damaged, or as for any call. Other damage is in [`VerifiedBackup::problems`].
    pub async fn verify_backup(self, store: &str, id: Option<&str>) -> Result<VerifiedBackup, ClientError> {
        let request = v1::VerifyBackupRequest { store: store.to_owned(), backup: id.map(str::to_owned) };
        let parts = |message: v1::VerifyBackupResponse| (message.progress, message.result);
        let v1::VerifiedBackup { backup, files, size_bytes, problems } =
            self.call_long("/varve.v1.BackupService/VerifyBackup", true, request, parts).await?;
        Ok(VerifiedBackup {
            backup: Backup::from_proto(backup.unwrap_or_default()),
            files,
            size_bytes,
            problems,
        })
    }

    /// Deletes the backups of this cluster that are older than `keep`, and the files that no other backup needs. Keeps the
    /// newest backup, and those that restored topics of any cluster still need. This cannot be undone. With `dry_run`, only
    /// reports what it would delete. The call has no time limit.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` while a backup, a restore or a prune uses the store, `STORE_UNAVAILABLE`, `STORE_REJECTED`,
    /// `DATA_LOSS`, or as for any call.
    pub async fn prune_backups(
        self,
        store: &str,
        keep: Duration,
        dry_run: bool,
    ) -> Result<PrunedBackups, ClientError> {
        self.prune_backups_of(None, store, keep, dry_run).await
    }

    /// As [`Admin::prune_backups`], for the backups of the cluster with this id; `None` for this cluster.
    ///
    /// # Errors
    /// As [`Admin::prune_backups`].
    pub async fn prune_backups_of(
        self,
        cluster: Option<&str>,
        store: &str,
        keep: Duration,
        dry_run: bool,
    ) -> Result<PrunedBackups, ClientError> {
        let request = v1::PruneBackupsRequest {
            store: store.to_owned(),
            keep: Some(duration_to_proto(keep)),
            dry_run,
            cluster: cluster.map(str::to_owned),
        };
        let parts = |message: v1::PruneBackupsResponse| (message.progress, message.result);
        let v1::PrunedBackups { removed, kept, retained, files, size_bytes } =
            self.call_long("/varve.v1.BackupService/PruneBackups", true, request, parts).await?;
        Ok(PrunedBackups { removed, kept, retained, files, size_bytes })
    }

    /// Returns the text of the access control policy in a backup, by default in the newest one. `None` if the server
    /// had no policy.
    ///
    /// # Errors
    /// `BACKUP_NOT_FOUND`, `STORE_UNAVAILABLE`, `STORE_REJECTED`, `DATA_LOSS`, or as for any call.
    pub async fn backup_policy(self, store: &str, id: Option<&str>) -> Result<Option<String>, ClientError> {
        let request = v1::GetBackupPolicyRequest { store: store.to_owned(), backup: id.map(str::to_owned) };
        Ok(self.call_store(request).await?.policy)
    }

    /// Creates topics and consumer groups from a backup. The topics are usable when the call returns. The
    /// servers then copy their records, and need the backup until [`StoreStatus::restoring_bytes`] is 0 without any
    /// problems.
    ///
    /// The call has no time limit, and is safe to repeat. If its server fails, another one continues, up to four times.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `TOPIC_NOT_FOUND`, `BACKUP_NOT_FOUND`, `STORE_UNAVAILABLE`, `STORE_REJECTED`, `DATA_LOSS`, or as
    /// for any call. If only some topics fail, the others are restored.
    pub async fn restore_backup(
        self,
        store: &str,
        options: RestoreOptions,
    ) -> Result<RestoredBackup, ClientError> {
        let request = v1::RestoreBackupRequest { store: store.to_owned(), ..options.request };
        let parts = |message: v1::RestoreBackupResponse| (message.progress, message.result);
        let v1::RestoredBackup { topics, groups, users, warnings, failures, skipped_users } =
            self.call_long("/varve.v1.BackupService/RestoreBackup", true, request, parts).await?;
        let failures = check_failures(failures, options.allows_failures)?;
        let topics = topics.into_iter().map(RestoredTopic::from_proto).collect();
        Ok(RestoredBackup { topics, groups, failures, users, skipped_users, warnings })
    }

    /// Creates the topic `name`, which starts with the records of `source` and shares their files. Later records of
    /// either topic do not appear in the other. The call has no time limit.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `TOPIC_NOT_FOUND`, or as for any call. If the answer was lost, the topic may exist: see
    /// [`ClientError::may_have_happened`].
    pub async fn branch_topic(
        self,
        source: &str,
        name: &str,
        options: BranchOptions,
    ) -> Result<BranchedTopic, ClientError> {
        let request =
            v1::BranchTopicRequest { source: source.to_owned(), name: name.to_owned(), ..options.0 };
        let parts = |message: v1::BranchTopicResponse| (message.progress, message.result);
        let v1::BranchedTopic { topic, shared_bytes, warnings } =
            self.call_long("/varve.v1.BackupService/BranchTopic", false, request, parts).await?;
        Ok(BranchedTopic { topic: Topic::from_proto(topic.unwrap_or_default())?, shared_bytes, warnings })
    }

    /// Sets or removes the store for the old records of topics with remote storage. Each live server tries it first.
    ///
    /// # Errors
    /// `STORE_UNAVAILABLE`, `STORE_REJECTED`, `CHANGE_REFUSED` while topics use the current store, or as for any call.
    pub async fn set_store(self, store: Option<&str>) -> Result<(), ClientError> {
        self.call_store(v1::SetStoreRequest { store: store.map(str::to_owned) }).await?;
        Ok(())
    }

    /// Returns the store of the cluster with its state, and the last backup.
    ///
    /// # Errors
    /// As for any call.
    pub async fn describe_store(self) -> Result<StoreStatus, ClientError> {
        let v1::DescribeStoreResponse { store, problems, remote_bytes, restoring_bytes, last_backup } =
            self.call_store(v1::DescribeStoreRequest {}).await?;
        let last_backup =
            last_backup.map(|last| LastBackup { store: last.store, start_time: time(last.start_time) });
        Ok(StoreStatus { store, problems, remote_bytes, restoring_bytes, last_backup })
    }

    /// Sends a request for which the server waits for a store. `STORE_UNAVAILABLE` ends the call, because the server
    /// has tried several times already.
    async fn call_store<R: Rpc>(self, request: R) -> Result<R::Response, ClientError> {
        let attempts = self.client.attempts(self.client.deadline()).with_server_wait(STORE_WAIT_MAX);
        let call = |channel: CallChannel, request: R| async move {
            match channel.send(request).await {
                Err(status) if from_status(&status).reason == Reason::StoreUnavailable => {
                    Ok(Response::new(Err(from_status(&status))))
                }
                answer => answer.map(|response| response.map(Ok)),
            }
        };
        Ok(call_any_server(self.client.resolver(), attempts, R::IS_IDEMPOTENT, request, call).await?.0?)
    }

    /// Makes a call whose server sends progress and then a result, which `parts` takes from a message. If the server
    /// fails, sends the request to another one.
    async fn call_long<R, M, T>(
        self,
        path: &'static str,
        idempotent: bool,
        request: R,
        parts: fn(M) -> (Option<v1::BackupProgress>, Option<T>),
    ) -> Result<T, ApiError>
    where
        R: Message + Clone + 'static,
        M: Message + Default + 'static,
    {
        let resolver = self.client.resolver();
        let open = |channel: CallChannel, request: R| channel.open_stream::<R, M>(path, request);
        let mut runs = 0;
        loop {
            let attempts = self.client.attempts(self.client.deadline());
            let (mut messages, addr) =
                call_any_server(resolver, attempts, idempotent, request.clone(), open).await?;
            let error = loop {
                let message = match timeout(SILENCE_MAX, messages.message()).await {
                    Ok(Ok(Some(message))) => message,
                    Ok(Ok(None)) => {
                        break ApiError::new(Reason::ConnectionLost, format!("{addr} sent no result"));
                    }
                    Ok(Err(status)) => break resolver.call_error(&addr, &status),
                    Err(_) => {
                        let message = format!("{addr} sent nothing for {SILENCE_MAX:?}");
                        break ApiError::new(Reason::Deadline, message);
                    }
                };
                match (parts(message), self.on_progress) {
                    ((_, Some(result)), _) => return Ok(result),
                    ((Some(progress), None), Some(report)) => report(Progress::from_proto(progress)),
                    _ => {}
                }
            };
            drop(messages);
            runs += 1;
            if runs == RUNS_MAX || error.reason == Reason::StoreUnavailable || !error.retryable(idempotent) {
                return Err(error);
            }
            tracing::debug!(%error, path, "call failed, continuing on another server");
            resolver.switch_from(&addr);
            sleep(RUN_PAUSE_FIRST * (1 << (runs - 1))).await;
        }
    }
}

impl Progress {
    fn from_proto(progress: v1::BackupProgress) -> Self {
        let v1::BackupProgress { partitions_done, partitions_total, bytes_done, bytes_total } = progress;
        Self { partitions_done, partitions_total, bytes_done, bytes_total }
    }
}

impl Backup {
    fn from_proto(backup: v1::Backup) -> Self {
        Self {
            id: backup.id,
            cluster_id: backup.cluster_id,
            start_time: time(backup.start_time),
            topic_count: backup.topic_count,
            topics: backup.topics,
            failed_topics: backup.failed_topics,
            excluded_topics: backup.excluded_topics,
            partitions: backup.partitions,
            groups: backup.groups,
            users: backup.users,
            size_bytes: backup.size_bytes,
        }
    }
}

impl RestoredTopic {
    fn from_proto(topic: v1::RestoredTopic) -> Self {
        Self {
            name: topic.name,
            backup: topic.backup,
            partitions: topic.partitions,
            size_bytes: topic.size_bytes,
            records: topic.records,
            first_time: topic.first_time.as_ref().and_then(ms_from_timestamp).map(Timestamp::new),
            last_time: topic.last_time.as_ref().and_then(ms_from_timestamp).map(Timestamp::new),
            existed: topic.existed,
        }
    }
}

/// Converts the topics that have failed. Unless the caller expects them, they are an error, so that `?` cannot hide them.
fn check_failures(failures: Vec<v1::TopicFailure>, is_allowed: bool) -> Result<Vec<TopicFailure>, ApiError> {
    let convert = |failure: v1::TopicFailure| TopicFailure {
        topic: failure.topic,
        error: ApiError::new(failure.reason.parse().unwrap_or(Reason::Internal), failure.message),
    };
    let failures: Vec<TopicFailure> = failures.into_iter().map(convert).collect();
    match failures.first() {
        Some(TopicFailure { topic, error }) if !is_allowed => {
            let message =
                format!("{} of the topics failed, first {topic}: {}", failures.len(), error.message);
            Err(ApiError::new(error.reason, message))
        }
        _ => Ok(failures),
    }
}

/// Converts a time that servers always send.
fn time(time: Option<prost_types::Timestamp>) -> Timestamp {
    Timestamp::new(time.as_ref().and_then(ms_from_timestamp).unwrap_or(0))
}
