//! Reads backups, on a server or without a cluster: the list, the policy, and the verification of all records.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use tokio::sync::watch;
use varve_authz::{Action, Object};
use varve_env::Blocking;
use varve_env::store::{StoreUrl, Stores};
use varve_replica::FileEntry;
use varve_types::{ApiError, Reason};

use super::repository::{DAMAGED, OBJECTS_AT_ONCE, Repository};
use crate::access::RequestContext;
use crate::backup::{BackupProgress, BackupSummary, BackupVerified};
use crate::broker::Broker;
use crate::error::store_error;

/// Problems that a verification describes. It counts the others.
const PROBLEMS_MAX: usize = 100;

/// Reads the backups in a store.
#[derive(Debug)]
pub struct BackupReader {
    repository: Repository,
    /// Only a server writes damage reports. In a directory, it could not read those of another user.
    is_server: bool,
}

impl Broker {
    /// Opens a store with the credentials of this server.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`.
    pub async fn read_backups(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
    ) -> Result<BackupReader, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        Ok(BackupReader { repository: Repository::open(self, store)?, is_server: true })
    }
}

impl BackupReader {
    /// Opens a store without a cluster. This reader never writes to it.
    ///
    /// # Errors
    /// `STORE_REJECTED`.
    pub fn open(stores: &dyn Stores, url: &StoreUrl) -> Result<Self, ApiError> {
        let store = stores.open(url).map_err(store_error)?;
        Ok(Self { repository: Repository::new(url, store, Blocking::Pool), is_server: false })
    }

    /// The backups in the store, oldest first. One whose description is damaged is logged and left out.
    ///
    /// # Errors
    /// `STORE_REJECTED`; `STORE_UNAVAILABLE`.
    pub async fn list(&self) -> Result<Vec<BackupSummary>, ApiError> {
        let repository = &self.repository;
        let read = |id: String| async move { Ok(repository.description(Some(&id)).await?.summary()) };
        let mut summaries = stream::iter(repository.ids().await?).map(read).buffered(OBJECTS_AT_ONCE);
        let mut backups = Vec::new();
        while let Some(summary) = summaries.next().await {
            match summary {
                Ok(summary) => backups.push(summary),
                // It was pruned meanwhile.
                Err(ApiError { reason: Reason::BackupNotFound, .. }) => {}
                Err(error) if error.reason == Reason::DataLoss => {
                    tracing::warn!(%error, "a backup is damaged")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(backups)
    }

    /// The text of the policy in a backup, or in the newest one. `None` if its cluster had no access control.
    ///
    /// # Errors
    /// As [`BackupReader::list`]; `BACKUP_NOT_FOUND`; `DATA_LOSS` if the description is damaged.
    pub async fn policy(&self, id: Option<&str>) -> Result<Option<String>, ApiError> {
        Ok(self.repository.description(id).await?.policy)
    }

    /// Reads everything of a backup, or of the newest one, and reports what is missing or damaged. A server marks such
    /// files in the store, so that the next backup uploads their records again.
    ///
    /// # Errors
    /// As [`BackupReader::policy`]. A read that keeps failing is an error, not a problem of the backup.
    pub async fn verify(
        &self,
        id: Option<&str>,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<BackupVerified, ApiError> {
        let repository = &self.repository;
        let description = repository.description(id).await?;
        let backup = description.summary();
        progress.send_replace(BackupProgress {
            partitions_total: backup.partitions,
            bytes_total: backup.size_bytes,
            ..BackupProgress::default()
        });
        let damage_reports = repository.list_hashes(DAMAGED).await?;
        let mut verified = BackupVerified { backup, files: 0, bytes: 0, problems: Vec::new() };
        let mut problem_count = 0;
        let mut report = |problem: String| {
            problem_count += 1;
            if problem_count <= PROBLEMS_MAX {
                verified.problems.push(problem);
            }
        };
        // Branches share files, which are read only once.
        let mut intact = BTreeSet::new();
        for topic in &description.topics {
            for (number, partition) in topic.partitions.iter().enumerate() {
                let place = format!("topic {} partition {number}", topic.name);
                let mut files = match repository.log(partition).await {
                    Ok(log) => log.files().to_vec(),
                    Err(error) if error.reason == Reason::DataLoss => {
                        report(format!("{place}, all offsets: {}", error.message));
                        Vec::new()
                    }
                    Err(error) => return Err(error),
                };
                files.retain(|file| !intact.contains(&(file.name, file.size_bytes)));
                let check = |file: FileEntry| async move { (file, repository.check_file(&file).await) };
                let mut checks = stream::iter(files).map(check).buffered(OBJECTS_AT_ONCE);
                let bytes_before = progress.borrow().bytes_done;
                while let Some((file, checked)) = checks.next().await {
                    match checked {
                        Ok(()) => {
                            intact.insert((file.name, file.size_bytes));
                            if self.is_server && damage_reports.contains_key(&file.name) {
                                // At worst the file is uploaded once more.
                                drop(repository.unmark_damaged(file.name).await);
                            }
                        }
                        Err(error) if error.reason == Reason::DataLoss => {
                            let advice = self.report_damage(&file).await;
                            let last = file.end.prev().unwrap_or_default();
                            report(format!(
                                "{place}, offsets {} to {last}: {}: {advice}",
                                file.start, error.message
                            ));
                        }
                        Err(error) => return Err(error),
                    }
                    verified.files += 1;
                    verified.bytes = verified.bytes.saturating_add(file.size_bytes);
                    progress
                        .send_modify(|now| now.bytes_done = now.bytes_done.saturating_add(file.size_bytes));
                }
                progress.send_modify(|now| {
                    now.partitions_done += 1;
                    now.bytes_done = bytes_before.saturating_add(partition.size_bytes);
                });
            }
        }
        if problem_count > PROBLEMS_MAX {
            verified.problems.push(format!("and {} more", problem_count - PROBLEMS_MAX));
        }
        Ok(verified)
    }

    /// Makes the next backup upload a file again, if possible. Returns what the operator has to do.
    async fn report_damage(&self, file: &FileEntry) -> &'static str {
        if !self.is_server {
            return "verify it through the cluster, and run a new backup";
        }
        match self.repository.mark_damaged(file.name).await {
            Ok(()) => "run a new backup, which uploads these records again",
            Err(_) => "the store cannot be written: delete the object, and run a new backup",
        }
    }
}
