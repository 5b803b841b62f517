//! Requests that read backups: the list, the policy, and the verification of all records.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use tokio::sync::watch;
use varve_authz::{Action, Object};
use varve_env::store::StoreUrl;
use varve_replica::FileEntry;
use varve_types::{ApiError, Reason};

use super::repository::{DAMAGED, OBJECTS_AT_ONCE, Repository};
use crate::access::RequestContext;
use crate::backup::{BackupProgress, BackupSummary, BackupVerified};
use crate::broker::Broker;

/// Problems that a verification describes. It counts the others.
const PROBLEMS_MAX: usize = 100;

impl Broker {
    /// The backups in a store, oldest first. One whose description is damaged is logged and left out.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`; `STORE_UNAVAILABLE`.
    pub async fn list_backups(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
    ) -> Result<Vec<BackupSummary>, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let repository = &Repository::open(self, store)?;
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
    /// As [`Broker::list_backups`]; `BACKUP_NOT_FOUND`; `DATA_LOSS` if the description is damaged.
    pub async fn backup_policy(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
        id: Option<&str>,
    ) -> Result<Option<String>, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        Ok(Repository::open(self, store)?.description(id).await?.policy)
    }

    /// Reads everything of a backup, or of the newest one, and reports what is missing or damaged. Marks such files in
    /// the store, so that the next backup uploads their records again.
    ///
    /// # Errors
    /// As [`Broker::backup_policy`]. A read that keeps failing is an error, not a problem of the backup.
    pub async fn verify_backup(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
        id: Option<&str>,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<BackupVerified, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let repository = &Repository::open(self, store)?;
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
                            if damage_reports.contains_key(&file.name) {
                                // At worst the file is uploaded once more.
                                drop(repository.unmark_damaged(file.name).await);
                            }
                        }
                        Err(error) if error.reason == Reason::DataLoss => {
                            let advice = match repository.mark_damaged(file.name).await {
                                Ok(()) => "run a new backup, which uploads these records again",
                                Err(_) => {
                                    "the store cannot be written: delete the object, and run a new backup"
                                }
                            };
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
}
