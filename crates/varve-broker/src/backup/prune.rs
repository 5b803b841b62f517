//! Removes old backups, and the objects that no other backup needs.
//!
//! A prune has the store to itself, and keeps the backups that restored topics hold (`lease`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use varve_authz::{Action, Object};
use varve_env::store::StoreUrl;
use varve_types::{ApiError, Reason};

use super::lease::{Lease, held_backups};
use super::repository::{DAMAGED, Description, FILES, LOGS, OBJECTS_AT_ONCE, PROGRESS, Repository, Uploaded};
use crate::access::RequestContext;
use crate::backup::{BackupsPruned, enumerate};
use crate::broker::Broker;

/// Logs that are read at the same time. They are small, and each backup can have one for each partition.
const LOGS_AT_ONCE: usize = 32;

/// What to prune.
#[derive(Clone, Debug)]
pub struct PruneRequest {
    /// The store with the backups.
    pub store: StoreUrl,
    /// The id of the cluster whose backups are removed; `None` for this cluster.
    pub cluster: Option<String>,
    /// Younger backups are kept.
    pub keep: Duration,
    /// Whether to report only what would be deleted.
    pub dry_run: bool,
}

impl Broker {
    /// Removes the backups of one cluster that are older than `keep`, except those that restored topics hold, and those that
    /// a restore of everything would use. Then deletes the objects that no remaining backup needs.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `STORE_REJECTED`; `STORE_UNAVAILABLE`; `CHANGE_REFUSED` while a backup, a restore or another
    /// prune uses the store; `DATA_LOSS` if the files of a backup are unknown. Nothing is deleted then.
    pub async fn prune_backups(
        &self,
        ctx: &RequestContext,
        request: PruneRequest,
    ) -> Result<BackupsPruned, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let PruneRequest { store, cluster, keep, dry_run } = request;
        let repository = Repository::open(self, &store)?;
        // A lease would create the directory of a mistyped address.
        if repository.ids().await?.is_empty() {
            return Ok(BackupsPruned::default());
        }
        let cluster = cluster.as_ref().unwrap_or(&self.view.identity.cluster_id);
        // This time ignores a clock that jumps ahead, which would make everything look old.
        let keep_ms = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
        let expired_ms = self.peers.retention_time(keep).get().saturating_sub(keep_ms);
        if dry_run {
            let held = held_backups(&repository, self.peers.append_time().get()).await?;
            let garbage = find_garbage(&repository, cluster, expired_ms, &held).await;
            return Ok(garbage.map_err(explain_damage)?.report);
        }

        let lease = Lease::for_prune(self, &store).await?;
        let repository = lease.repository();
        let prune = async {
            // The leases that have expired are deleted by now, so all others count.
            let held = held_backups(repository, i64::MIN).await?;
            let Garbage { report, roots, objects, damage_reports } =
                find_garbage(repository, cluster, expired_ms, &held).await.map_err(explain_damage)?;
            if !objects.is_empty() {
                lease.linger(self.stores.timing().late_deletion);
            }
            // One kind after the other, so that an interruption leaves no backup that lacks objects.
            for keys in [roots, objects, damage_reports] {
                let deletions = stream::iter(keys).map(|key| repository.delete(key));
                deletions.buffer_unordered(OBJECTS_AT_ONCE).try_collect::<()>().await?;
            }
            tracing::info!(%store, backups = report.removed.len(), files = report.files, "backups pruned");
            Ok(report)
        };
        let pruned = prune.await;
        lease.release().await;
        pruned
    }
}

/// The keys to delete.
struct Garbage {
    report: BackupsPruned,
    /// Descriptions and progress, which keep other objects alive.
    roots: Vec<String>,
    /// Logs and files.
    objects: Vec<String>,
    damage_reports: Vec<String>,
}

/// The backups of `cluster` that began up to `expired_ms` have expired. `held` has the owners of leases, by backup.
async fn find_garbage(
    repository: &Repository,
    cluster: &str,
    expired_ms: i64,
    held: &BTreeMap<String, String>,
) -> Result<Garbage, ApiError> {
    let mut report = BackupsPruned::default();
    // For each cluster, the number of backups that only remain because the request is for another cluster.
    let mut spared = BTreeMap::<String, usize>::new();
    let mut newest = NewestBackups::default();
    let mut needed_progress = BTreeSet::new();
    let mut needed_logs = BTreeSet::new();
    let mut needed_files = BTreeSet::new();
    for id in repository.ids().await?.iter().rev() {
        let description = repository.description(Some(id)).await?;
        let is_newest = !newest.lacking.contains_key(&description.cluster);
        let only_here = newest.add(&description);
        let spared = spared.entry(description.cluster.clone()).or_default();
        if !is_newest && description.started.get() <= expired_ms {
            if !only_here.is_empty() {
                let names = enumerate(only_here);
                report
                    .retained
                    .push(format!("kept backup {id} for topics that all newer backups lack: {names}"));
            } else if description.cluster != cluster {
                *spared += 1;
            } else if let Some(owner) = held.get(id) {
                report.retained.push(format!("kept backup {id} for {owner}"));
            } else {
                report.removed.push(description.id);
                continue;
            }
        }
        report.kept += 1;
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
    report.removed.reverse();
    report.retained.reverse();
    for (other, count) in spared.iter().filter(|(_, count)| **count > 0) {
        report.retained.push(format!(
            "kept the old backups of cluster {other} ({count}): prune them with --cluster {other}"
        ));
    }

    let mut roots: Vec<String> = report.removed.iter().map(|id| Description::key(id)).collect();
    // Young progress without a backup is that of an interrupted run, which the next one continues.
    for (key, listed) in
        repository.list(PROGRESS, |key| Uploaded::is_key(key).then(|| key.to_owned())).await?
    {
        let is_of_cluster = key.split('/').nth(1) == Some(cluster);
        if is_of_cluster && listed.modified_ms <= expired_ms && !needed_progress.contains(&key) {
            roots.push(key);
        } else if let Some(uploaded) = repository.uploaded(&key).await? {
            needed_files.extend(uploaded.log.files().iter().map(|file| file.name));
        }
    }

    let mut objects = Vec::new();
    for name in repository.list_hashes(LOGS).await?.into_keys() {
        if !needed_logs.contains(&name.to_string()) {
            objects.push(format!("{LOGS}/{name}"));
        }
    }
    // Before the files, so that the file of each damage report is listed if it exists.
    let mut damage_reports = repository.list_hashes(DAMAGED).await?;
    for (name, listed) in repository.list_hashes(FILES).await? {
        if needed_files.contains(&name) {
            damage_reports.remove(&name);
        } else {
            objects.push(format!("{FILES}/{name}"));
            report.files += 1;
            report.bytes = report.bytes.saturating_add(listed.size_bytes);
        }
    }
    let damage_reports = damage_reports.keys().map(|name| format!("{DAMAGED}/{name}")).collect();
    Ok(Garbage { report, roots, objects, damage_reports })
}

/// Finds the backups that never expire: the newest of each cluster, and for each topic that it lacks, the newest that has
/// that topic.
#[derive(Default)]
struct NewestBackups {
    /// By cluster, the topics that all its backups so far lack.
    lacking: BTreeMap<String, BTreeSet<String>>,
}

impl NewestBackups {
    /// Adds an older backup than all that were added. Returns its topics that all newer backups of its cluster lack.
    fn add(&mut self, description: &Description) -> Vec<String> {
        let Some(lacking) = self.lacking.get_mut(&description.cluster) else {
            self.lacking.insert(description.cluster.clone(), description.lacking_topics().cloned().collect());
            return Vec::new();
        };
        description.topics.iter().filter_map(|topic| lacking.take(&topic.name)).collect()
    }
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
