//! Removes old backups, and the objects that no other backup needs.
//!
//! A backup may run at the same time. Its new files are safe because they are young, and the files that it reuses because
//! its progress names them. Pruning stops if a progress or a description has changed since it has read them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use varve_authz::{Action, Object};
use varve_env::store::StoreUrl;
use varve_replica::Place;
use varve_types::{ApiError, Reason};

use super::repository::{
    BACKUPS, DAMAGED, Description, FILES, LOGS, Listed, OBJECTS_AT_ONCE, PROGRESS, Repository, Uploaded,
};
use crate::access::RequestContext;
use crate::archive_requests::LeaderArchive;
use crate::backup::BackupsPruned;
use crate::broker::Broker;

/// An object that no backup names is kept for this long after it was written: its backup may not be complete yet.
const GRACE: Duration = Duration::from_secs(24 * 60 * 60);

/// Logs that are read at the same time. They are small, and each backup can have one for each partition.
const LOGS_AT_ONCE: usize = 32;

/// Objects that are deleted between two checks for a running backup.
const DELETIONS_PER_CHECK: usize = 500;

impl Broker {
    /// Removes the backups that are older than `keep`, except the newest of each cluster. Then deletes the objects that
    /// no remaining backup needs, and that are older than a day. With `dry_run`, only reports that.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`; `STORE_UNAVAILABLE`; `CHANGE_REFUSED` while a restored topic reads from the
    /// store, or a backup writes to it; `DATA_LOSS` if the files of a backup are unknown. Nothing is deleted then.
    pub async fn prune_backups(
        &self,
        ctx: &RequestContext,
        store: &StoreUrl,
        keep: Duration,
        dry_run: bool,
    ) -> Result<BackupsPruned, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let repository = Repository::open(self, store)?;
        self.check_no_restore_from(store).await?;
        // This time ignores a clock that jumps ahead, which would make everything look old.
        let before_ms = |age: Duration| {
            let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
            self.peers.retention_time(age).get().saturating_sub(age_ms)
        };
        let roots = list_roots(&repository).await?;
        let (pruned, garbage) = find_garbage(&repository, &roots, before_ms(keep), before_ms(GRACE))
            .await
            .map_err(explain_damage)?;
        if dry_run {
            return Ok(pruned);
        }
        // One kind after the other, so that an interruption leaves no backup that lacks objects.
        for keys in &garbage {
            for keys in keys.chunks(DELETIONS_PER_CHECK) {
                let current = list_roots(&repository).await?;
                if current.iter().any(|(key, listed)| roots.get(key) != Some(listed)) {
                    let message = format!("a backup is writing to {store}: prune again when it has ended");
                    return Err(ApiError::new(Reason::ChangeRefused, message));
                }
                self.check_no_restore_from(store).await?;
                let deletions = stream::iter(keys.to_vec()).map(|key| repository.delete(key));
                deletions.buffer_unordered(OBJECTS_AT_ONCE).try_collect::<()>().await?;
            }
        }
        tracing::info!(%store, backups = pruned.removed.len(), files = pruned.files, "backups pruned");
        Ok(pruned)
    }

    /// Fails if a topic of this cluster has records that are only in this store.
    async fn check_no_restore_from(&self, store: &StoreUrl) -> Result<(), ApiError> {
        self.topics.barrier().await?;
        // One store can have several endpoints, and its region can be left out.
        let is_same = |other: StoreUrl| {
            (other.kind(), other.bucket(), other.path()) == (store.kind(), store.bucket(), store.path())
        };
        for topic in self.topics.all().values() {
            if !topic.definition.backup_store().is_some_and(|url| url.parse().is_ok_and(is_same)) {
                continue;
            }
            for number in 0..topic.partition_count() {
                let leader = LeaderArchive::new(self, &topic.partition(number)?);
                if topic.definition.is_incomplete
                    || leader.archived_log().await?.files().iter().any(|file| file.place == Place::Backup)
                {
                    let name = &topic.name;
                    let message =
                        format!("topic {name} is being restored from {store}: prune when it is copied");
                    return Err(ApiError::new(Reason::ChangeRefused, message));
                }
            }
        }
        Ok(())
    }
}

/// The objects that keep others alive: descriptions and progress, by key.
async fn list_roots(repository: &Repository) -> Result<BTreeMap<String, Listed>, ApiError> {
    let mut roots =
        repository.list(BACKUPS, |key| Description::id_of_key(key).map(|_| key.to_owned())).await?;
    roots.extend(repository.list(PROGRESS, |key| Uploaded::is_key(key).then(|| key.to_owned())).await?);
    Ok(roots)
}

/// Returns the report, and the keys to delete: of roots, of logs and files, and of damage reports. Backups that began
/// up to `expired_ms` have expired, and other objects that were written up to `old_ms` are past their [`GRACE`].
async fn find_garbage(
    repository: &Repository,
    roots: &BTreeMap<String, Listed>,
    expired_ms: i64,
    old_ms: i64,
) -> Result<(BackupsPruned, [Vec<String>; 3]), ApiError> {
    let mut pruned = BackupsPruned::default();
    let mut clusters = BTreeSet::new();
    let mut needed_progress = BTreeSet::new();
    let mut needed_logs = BTreeSet::new();
    let mut needed_files = BTreeSet::new();
    for key in roots.keys().rev() {
        let Some(id) = Description::id_of_key(key) else { continue };
        let description = repository.description(Some(id)).await?;
        let is_newest = clusters.insert(description.cluster.clone());
        if !is_newest && description.started.get() <= expired_ms {
            pruned.removed.push(description.id);
            continue;
        }
        pruned.kept += 1;
        let mut unread = Vec::new();
        for partition in description.partitions() {
            needed_progress.insert(Uploaded::key(&description.cluster, partition.id));
            if needed_logs.insert(partition.log.clone()) {
                unread.push(partition.clone());
            }
        }
        let logs = stream::iter(unread).map(|partition| async move { repository.log(&partition).await });
        let mut logs = logs.buffer_unordered(LOGS_AT_ONCE);
        while let Some(log) = logs.try_next().await.map_err(|error| in_backup(id, error))? {
            needed_files.extend(log.files().iter().map(|file| file.name));
        }
    }
    pruned.removed.reverse();

    let mut unneeded_roots: Vec<String> = pruned.removed.iter().map(|id| Description::key(id)).collect();
    for (key, listed) in roots {
        if !Uploaded::is_key(key) {
            continue;
        } else if listed.modified_ms <= old_ms && !needed_progress.contains(key) {
            unneeded_roots.push(key.clone());
        } else if let Some(uploaded) = repository.uploaded(key).await? {
            needed_files.extend(uploaded.log.files().iter().map(|file| file.name));
        }
    }

    let mut objects = Vec::new();
    for (name, listed) in repository.list_hashes(LOGS).await? {
        if listed.modified_ms <= old_ms && !needed_logs.contains(&name.to_string()) {
            objects.push(format!("{LOGS}/{name}"));
        }
    }
    // Before the files, so that the file of each damage report is listed if it exists.
    let mut damage_reports = repository.list_hashes(DAMAGED).await?;
    for (name, listed) in repository.list_hashes(FILES).await? {
        if listed.modified_ms <= old_ms && !needed_files.contains(&name) {
            objects.push(format!("{FILES}/{name}"));
            pruned.files += 1;
            pruned.bytes = pruned.bytes.saturating_add(listed.size_bytes);
        } else {
            damage_reports.remove(&name);
        }
    }
    let damage_reports = damage_reports.keys().map(|name| format!("{DAMAGED}/{name}")).collect();
    Ok((pruned, [unneeded_roots, objects, damage_reports]))
}

fn in_backup(id: &str, error: ApiError) -> ApiError {
    ApiError { message: format!("backup {id}: {}", error.message), ..error }
}

fn explain_damage(error: ApiError) -> ApiError {
    if error.reason != Reason::DataLoss {
        return error;
    }
    let advice = "nothing was pruned: delete the description of this backup from backups/, and prune again";
    ApiError { message: format!("{}: {advice}", error.message), ..error }
}
