//! Restores topics, consumer groups and users from a backup.
//!
//! A restore copies no records. Its partitions import logs that name the files in the backup, and their leaders copy these
//! later. It checks everything before it changes anything. Each topic becomes complete on its own, with the offsets of its
//! groups, so that the same request continues a restore that was interrupted.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Semaphore, watch};
use varve_authz::{Action, Object};
use varve_controller::{Origin, User};
use varve_env::store::StoreUrl;
use varve_groups::NewOffset;
use varve_replica::{FileName, Place};
use varve_types::{ApiError, Offset, PartitionId, Reason, Timestamp, TopicName, meta};

use super::lease::RestoreLease;
use super::repository::{
    DAMAGED, Description, FILES, Listed, PROGRESS, Repository, SavedOffset, SavedPartition, SavedTopic,
    time_of_id,
};
use crate::access::RequestContext;
use crate::archive_requests::LeaderArchive;
use crate::backup::BackupProgress;
use crate::broker::Broker;
use crate::error::invalid;
use crate::import::{
    ImportedRecords, NewImport, TopicImport, compaction_warning, repeat_interrupted, with_retention,
};
use crate::local_topics::TopicPartition;
use crate::remote::StoreAccess;

/// Topics that are incomplete at the same time. Most of their time is spent waiting for elections.
const TOPICS_AT_ONCE: usize = 64;

/// Partitions of all topics that are checked or imported at the same time. Each has its log in memory.
const PARTITIONS_AT_ONCE: usize = 32;

/// Consumer groups of one topic whose offsets are stored at the same time.
const GROUPS_AT_ONCE: usize = 16;

/// Damaged files of one topic that a warning describes.
const DAMAGED_FILES_MAX: usize = 10;

/// What to restore.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The store with the backups.
    pub store: StoreUrl,
    /// The id of the backup; `None` for the one that suits `at`, or else the newest.
    pub backup: Option<String>,
    /// The names of topics in the backup; empty for all topics, and the users.
    pub topics: Vec<String>,
    /// Another name for the only topic. Consumer groups then get no offsets for it.
    pub rename: Option<TopicName>,
    /// Records that were appended after this time are left out.
    pub at: Option<Timestamp>,
    /// The number of replicas; `None` for that in the backup.
    pub replication_factor: Option<u32>,
    /// The retention in milliseconds: `None` for that in the backup, 0 for ever. Without `topics`, it
    /// shortens no retention.
    pub retention_ms: Option<u64>,
}

/// The result of [`Broker::restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The topics, in the order of their names.
    pub topics: Vec<RestoredTopic>,
    /// The number of consumer groups that have offsets in them.
    pub groups: u64,
    /// The number of users that were created.
    pub users: u64,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

/// A topic from a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredTopic {
    /// Its name in this cluster.
    pub name: String,
    /// The id of the backup.
    pub backup: String,
    /// The number of its partitions.
    pub partitions: u64,
    /// The size of its files, in bytes.
    pub size_bytes: u64,
    /// Whether an earlier request has restored it.
    pub existed: bool,
}

/// The parts of one or more backups that a request restores.
#[derive(Debug, Default)]
struct Selection {
    /// By their names in the backups.
    topics: BTreeMap<String, SelectedTopic>,
    users: BTreeMap<String, User>,
    policy: Option<String>,
    /// The clusters that have written the backups of the topics.
    clusters: BTreeSet<String>,
    warnings: Vec<String>,
}

#[derive(Debug)]
struct SelectedTopic {
    backup: String,
    saved: SavedTopic,
    /// By the name of the group.
    offsets: BTreeMap<String, Vec<SavedOffset>>,
}

/// A restore in progress.
struct Restore<'a> {
    broker: &'a Broker,
    ctx: &'a RequestContext,
    request: &'a RestoreRequest,
    repository: Repository,
    progress: &'a watch::Sender<BackupProgress>,
    /// Has a permit for each of [`PARTITIONS_AT_ONCE`].
    partitions: Semaphore,
}

impl Broker {
    /// Restores all of a backup, or some of its topics. They can be used when this returns. Users that exist are kept.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `BACKUP_NOT_FOUND`; `TOPIC_NOT_FOUND`; `TOPIC_EXISTS`, unless the same request has restored
    /// the topic; `INVALID_REQUEST`, also if the retention of a named topic would delete all its records at once;
    /// `DATA_LOSS` if the backup lacks a file; `QUOTA`; the errors of a store.
    pub async fn restore(
        &self,
        ctx: &RequestContext,
        request: RestoreRequest,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<Restored, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        if request.rename.is_some() && request.topics.len() != 1 {
            return Err(invalid("rename", "a new name needs exactly one topic"));
        }
        let restore = Restore {
            broker: self,
            // The groups have their coordinators on all nodes.
            ctx: &RequestContext { may_forward: true, ..ctx.clone() },
            request: &request,
            repository: Repository::open(self, &request.store)?,
            progress,
            partitions: Semaphore::new(PARTITIONS_AT_ONCE),
        };
        restore.run().await
    }
}

impl Restore<'_> {
    async fn run(&self) -> Result<Restored, ApiError> {
        let broker = self.broker;
        let lease = RestoreLease::take(broker, &self.request.store).await?;
        let Selection { topics, users, policy, clusters, mut warnings } = self.select().await?;
        warnings.extend(self.cluster_warning(clusters).await?);
        broker.topics.barrier().await?;
        let mut restored = Vec::new();
        let mut planned = Vec::new();
        let files = self.repository.list_hashes(FILES).await?;
        let damaged = self.repository.list_hashes(DAMAGED).await?;
        let checks: Vec<_> = topics.values().map(|topic| self.check_files(topic, &files, &damaged)).collect();
        let checked: Vec<(ImportedRecords, Option<String>)> =
            stream::iter(checks).buffered(TOPICS_AT_ONCE).try_collect().await?;
        drop(files);
        for (topic, (records, damage)) in topics.values().zip(checked) {
            warnings.extend(damage);
            let new = self.define(topic, &mut warnings)?;
            let existed = broker.topics.known(new.name.as_str()).is_some_and(|known| {
                !known.definition.is_incomplete && known.definition.origin.as_ref() == Some(&new.origin)
            });
            restored.push(RestoredTopic {
                name: new.name.to_string(),
                backup: topic.backup.clone(),
                partitions: new.partitions.into(),
                size_bytes: records.size_bytes,
                existed,
            });
            if !existed {
                let is_named = !self.request.topics.is_empty();
                warnings.extend(broker.check_import_retention(
                    &new.name,
                    &new.settings,
                    records,
                    is_named,
                )?);
                planned.push((topic, new));
            }
        }
        broker.check_imports(planned.iter().map(|(_, new)| new.clone()).collect()).await?;
        if let Some(topic) = topics.values().next() {
            let key = Description::key(&topic.backup);
            broker.try_store(&self.request.store, StoreAccess::Read { key }).await?;
        }

        let backups = planned.iter().map(|(topic, _)| topic.backup.clone()).collect();
        warnings.extend(lease.hold(broker, backups).await?);

        let partitions = planned.iter().map(|(_, new)| u64::from(new.partitions)).sum();
        self.progress.send_modify(|progress| progress.partitions_total = partitions);
        let steps: Vec<_> = planned.into_iter().map(|(topic, new)| self.restore_topic(topic, new)).collect();
        let cuts: Vec<Option<String>> =
            stream::iter(steps).buffer_unordered(TOPICS_AT_ONCE).try_collect().await?;
        warnings.extend(cuts.into_iter().flatten());
        lease.release().await;
        let mut created_users = 0;
        for (name, user) in users {
            created_users += u64::from(broker.users.restore(&name, user).await?);
        }
        let is_installed = |text: &String| {
            let authorizer = broker.authorizer.as_ref();
            authorizer.is_some_and(|authorizer| authorizer.with_policy(|policy| policy.text() == text))
        };
        if policy.is_some_and(|text| !is_installed(&text)) {
            warnings.push(format!(
                "the backup has another access policy than this server, and a restore does not install it: `varve backup policy {}` prints it",
                self.request.store
            ));
        }
        let groups: BTreeSet<&String> = topics.values().flat_map(|topic| topic.offsets.keys()).collect();
        tracing::info!(store = %self.request.store, topics = restored.len(), partitions, "backup restored");
        Ok(Restored { topics: restored, groups: groups.len() as u64, users: created_users, warnings })
    }

    /// Reads backups until each requested topic is found.
    async fn select(&self) -> Result<Selection, ApiError> {
        let RestoreRequest { store, backup, topics, at, .. } = self.request;
        let wanted: BTreeSet<&String> = topics.iter().collect();
        let all_ids = match backup {
            Some(id) => vec![id.clone()],
            None => self.repository.ids().await?,
        };
        let ids = candidates(all_ids.clone(), *at, wanted.is_empty());
        if ids.is_empty() {
            return Err(ApiError::new(
                Reason::BackupNotFound,
                format!("{store} has no backup: check the address"),
            ));
        }
        let mut selection = Selection::default();
        let mut first_cluster = None;
        for id in ids {
            let mut description = self.repository.description(Some(&id)).await?;
            if wanted.is_empty() {
                match &first_cluster {
                    None => {
                        first_cluster = Some(description.cluster.clone());
                        selection.users = std::mem::take(&mut description.users);
                        selection.policy = description.policy.take();
                    }
                    Some(cluster) if *cluster == description.cluster => {}
                    Some(_) => break,
                }
            }
            selection.add(description, self.request, |name| wanted.is_empty() || wanted.contains(name));
            if !wanted.is_empty() && selection.topics.len() == wanted.len() {
                break;
            }
        }
        if wanted.is_empty() && backup.is_none() && selection.topics.is_empty() {
            return Err(self.nothing_to_restore(&all_ids).await?);
        }
        if let Some(earlier) = at.and_then(|at| all_ids.iter().rfind(|id| time_of_id(id) < Some(at.get())))
            && selection.topics.values().any(|topic| topic.backup > *earlier)
        {
            self.undo_trims(&mut selection, self.repository.description(Some(earlier)).await?);
        }
        let Some(missing) = wanted.into_iter().find(|name| !selection.topics.contains_key(*name)) else {
            return Ok(selection);
        };
        let place =
            backup.as_ref().map_or_else(|| format!("the backups in {store}"), |id| format!("backup {id}"));
        let time = if at.is_some() { " that existed at the requested time" } else { "" };
        let message =
            format!("there is no topic {missing}{time} in {place}: list the backups for their topics");
        Err(ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, missing))
    }

    /// The error for a restore of everything that has found no topic. The newest backup may be of the new, empty cluster.
    async fn nothing_to_restore(&self, ids: &[String]) -> Result<ApiError, ApiError> {
        let mut advice = "no backup has any, and --backup ID restores only the users".to_owned();
        for id in ids.iter().rev() {
            if !self.repository.description(Some(id)).await?.topics.is_empty() {
                advice = format!("choose one with --backup; the newest with topics is {id}");
                break;
            }
        }
        let RestoreRequest { store, at, .. } = self.request;
        let which = if at.is_some() { "backup for the requested time" } else { "newest backup" };
        Ok(ApiError::new(Reason::BackupNotFound, format!("the {which} in {store} has no topics: {advice}")))
    }

    /// Compares the topics from later backups with the last backup before the requested time. A trim after that time may
    /// have removed the very records that the request is for.
    fn undo_trims(&self, selection: &mut Selection, earlier: Description) {
        let mut emptied = BTreeSet::new();
        for before in &earlier.topics {
            let name = &before.name;
            let Some(SelectedTopic { backup, saved, .. }) = selection.topics.get(name) else { continue };
            // Otherwise it is another topic with the same name.
            if saved.created_ms != before.created_ms {
                continue;
            }
            let settings = self.broker.topics.defaults().apply(&saved.settings);
            let has_retention = settings.retention_ms > 0 || settings.retention_bytes > 0;
            let pairs = || before.partitions.iter().zip(&saved.partitions);
            if pairs().any(|(old, new)| old.log_start < old.end && old.end <= new.log_start) {
                selection.warnings.push(format!(
                    "topic {name} is from backup {}: a trim or retention has removed its records before backup {backup}",
                    earlier.id
                ));
                emptied.insert(name.clone());
            } else if !has_retention && pairs().any(|(old, new)| old.log_start < new.log_start) {
                selection.warnings.push(format!(
                    "topic {name} was trimmed before backup {backup}: backup {} has older records",
                    earlier.id
                ));
            }
        }
        selection.topics.retain(|name, _| !emptied.contains(name));
        selection.add(earlier, self.request, |name| emptied.contains(name));
    }

    /// Names the clusters that the topics are from, if others have written to the store too, and the request has not
    /// named its backup.
    async fn cluster_warning(&self, chosen: BTreeSet<String>) -> Result<Option<String>, ApiError> {
        if self.request.backup.is_some() || chosen.is_empty() {
            return Ok(None);
        }
        let writers = self.repository.list(PROGRESS, |key| key.split('/').nth(1).map(str::to_owned)).await?;
        let is_shared = chosen.len() > 1 || writers.keys().any(|cluster| !chosen.contains(cluster));
        Ok(is_shared.then(|| {
            let chosen = Vec::from_iter(chosen).join(" and ");
            format!(
                "{} has backups of several clusters, and the topics are those of {chosen}",
                self.request.store
            )
        }))
    }

    /// The topic to create.
    fn define(&self, topic: &SelectedTopic, warnings: &mut Vec<String>) -> Result<NewImport, ApiError> {
        let SelectedTopic { backup, saved, .. } = topic;
        let RestoreRequest { store, topics, rename, at, replication_factor, retention_ms, .. } = self.request;
        let name = rename.clone().map_or_else(|| TopicName::new(&saved.name), Ok)?;
        // One value for all topics must not delete records of those that keep them for longer. 0 is for ever.
        let saved_ms = self.broker.topics.defaults().apply(&saved.settings).retention_ms;
        let is_longer = |ms: u64| ms == 0 || (1..ms).contains(&saved_ms);
        let retention_ms = retention_ms.filter(|ms| !topics.is_empty() || is_longer(*ms));
        let mut settings = with_retention(&saved.settings, retention_ms);
        if settings.has_remote_storage() && self.broker.view.state().store().is_none() {
            settings.remote_storage = None;
            warnings.push(format!(
                "topic {name} had remote storage, and this cluster has no store: all its records are copied to the disks"
            ));
        }
        Ok(NewImport {
            name,
            origin: Origin::Backup {
                store: store.to_string(),
                backup: backup.clone(),
                topic: saved.name.clone(),
                at: *at,
            },
            partitions: u32::try_from(saved.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: replication_factor.unwrap_or(saved.replication_factor),
            settings,
        })
    }

    /// Checks that the store has the logs of a topic, and all files that they name. Returns a warning if some of these
    /// are marked as damaged.
    async fn check_files(
        &self,
        topic: &SelectedTopic,
        files: &BTreeMap<FileName, Listed>,
        damaged: &BTreeMap<FileName, Listed>,
    ) -> Result<(ImportedRecords, Option<String>), ApiError> {
        let check = |(number, saved)| async move {
            let _permit = self.partitions.acquire().await;
            let log = self.repository.log(saved).await?;
            let missing = log.files().iter().find(|file| {
                let size_bytes = files.get(&file.name).map(|listed| listed.size_bytes);
                file.place != Place::Backup || size_bytes != Some(file.size_bytes)
            });
            let Some(file) = missing else {
                let marked = log.files().iter().filter(|file| damaged.contains_key(&file.name));
                let places = marked.take(DAMAGED_FILES_MAX + 1).map(|file| {
                    let last = file.end.prev().unwrap_or_default();
                    format!("partition {number}, offsets {} to {last}", file.start)
                });
                return Ok((ImportedRecords::of(&log, self.request.at), Vec::from_iter(places)));
            };
            let problem = format!(
                "is missing or has a wrong size, and topic {} of backup {} needs it: restore another backup",
                topic.saved.name, topic.backup
            );
            Err(self.repository.damage(&file.object_key(), &problem))
        };
        let checks: Vec<_> = topic.saved.partitions.iter().enumerate().map(check).collect();
        let checked: Vec<_> = stream::iter(checks).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
        let (records, places): (Vec<_>, Vec<_>) = checked.into_iter().unzip();
        let mut places = places.concat();
        if places.len() > DAMAGED_FILES_MAX {
            places.truncate(DAMAGED_FILES_MAX);
            places.push("and more".to_owned());
        }
        let warning = (!places.is_empty()).then(|| {
            format!(
                "a verification has found damage in topic {} of backup {}, so reads can fail ({}): try another backup",
                topic.saved.name,
                topic.backup,
                places.join("; ")
            )
        });
        Ok((records.into_iter().fold(ImportedRecords::default(), ImportedRecords::merge), warning))
    }

    /// Creates a topic with its records and the offsets of its groups. Returns a warning if it may lack keys.
    async fn restore_topic(
        &self,
        selected: &SelectedTopic,
        new: NewImport,
    ) -> Result<Option<String>, ApiError> {
        let import = TopicImport::begin(&self.broker.topics, new).await?;
        let topic = import.topic()?;
        let pairs = topic.partitions().zip(&selected.saved.partitions);
        let steps: Vec<_> = pairs.map(|(target, saved)| self.restore_partition(target, saved)).collect();
        let imported: Vec<ImportedPartition> =
            stream::iter(steps).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
        let groups = selected.offsets.iter();
        let steps: Vec<_> =
            groups.map(|(group, saved)| self.restore_group(group, saved, &imported)).collect();
        stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE).try_collect::<Vec<()>>().await?;
        import.complete().await?;
        let may_lack_keys = imported.iter().any(|partition| partition.may_lack_keys);
        Ok(may_lack_keys.then(|| compaction_warning(&topic.name)))
    }

    async fn restore_partition(
        &self,
        target: TopicPartition,
        saved: &SavedPartition,
    ) -> Result<ImportedPartition, ApiError> {
        let mut imported = ImportedPartition { id: target.id(), end: saved.end, may_lack_keys: false };
        if saved.end > Offset::default() {
            let _permit = self.partitions.acquire().await;
            // Read again, because the logs of all partitions may not fit into memory.
            let log = self.repository.log(saved).await?;
            let archive = LeaderArchive::new(self.broker, &target);
            imported.end = repeat_interrupted(|| archive.import(&log, self.request.at)).await?;
            imported.may_lack_keys = log.clean_end() > Offset::default() && imported.end < log.end();
        }
        self.progress.send_modify(|progress| progress.partitions_done += 1);
        Ok(imported)
    }

    async fn restore_group(
        &self,
        group: &str,
        saved: &[SavedOffset],
        partitions: &[ImportedPartition],
    ) -> Result<(), ApiError> {
        let new = |saved: &SavedOffset| {
            let partition = partitions.get(saved.partition as usize)?;
            Some(NewOffset {
                partition: partition.id,
                // A group beyond the end would skip the next records.
                offset: saved.offset.min(partition.end),
                // The terms of the former partition mean nothing in the new one.
                leader_epoch: -1,
                metadata: saved.metadata.as_str().into(),
            })
        };
        let offsets: Vec<NewOffset> = saved.iter().filter_map(new).collect();
        self.broker.restore_offsets(self.ctx, group, &offsets).await
    }
}

#[derive(Debug)]
struct ImportedPartition {
    id: PartitionId,
    end: Offset,
    may_lack_keys: bool,
}

impl Selection {
    /// Adds the wanted topics of a backup that no backup before it had, and that existed at the requested time.
    fn add(
        &mut self,
        description: Description,
        request: &RestoreRequest,
        is_wanted: impl Fn(&String) -> bool,
    ) {
        let Description { id, cluster, started, topics, mut groups, .. } = description;
        let count_before = self.topics.len();
        for saved in topics {
            let existed = saved.is_imported || request.at.is_none_or(|at| saved.created_ms <= at);
            if !existed || !is_wanted(&saved.name) || self.topics.contains_key(&saved.name) {
                continue;
            }
            let groups = groups.iter_mut().filter(|_| request.rename.is_none());
            let offsets =
                groups.filter_map(|group| Some((group.name.clone(), group.offsets.remove(&saved.name)?)));
            let offsets = offsets.collect();
            self.topics.insert(saved.name.clone(), SelectedTopic { backup: id.clone(), saved, offsets });
        }
        if self.topics.len() == count_before {
            return;
        }
        self.clusters.insert(cluster);
        let warning = format!(
            "backup {id} began before the requested time: the topics from it lack the records that were appended since"
        );
        if request.at.is_some_and(|at| started < at) && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// The backups to look into, the best first. `ids` is in the order of time.
///
/// The first backup after a time has the records up to it, and trims and compaction have removed the fewest of them.
/// If a topic was deleted before that backup, only an earlier one has it. A restore of everything looks only at the
/// neighbours of the time, so that topics which were deleted long before it do not return.
fn candidates(mut ids: Vec<String>, at: Option<Timestamp>, is_everything: bool) -> Vec<String> {
    let is_earlier = |id: &String| at.is_none_or(|at| time_of_id(id) < Some(at.get()));
    let later = ids.split_off(ids.partition_point(is_earlier));
    let count = if is_everything { 1 } else { usize::MAX };
    later.into_iter().take(count).chain(ids.into_iter().rev().take(count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_after_the_time_come_first_and_a_whole_restore_only_takes_its_neighbours() {
        let id = |hour: u8| format!("20261226T0{hour}0000.000Z");
        let ids = |hours: &[u8]| hours.iter().copied().map(id).collect::<Vec<_>>();
        let at = |hour| time_of_id(&id(hour)).map(Timestamp::new);
        let all = ids(&[1, 2, 4, 5]);
        assert_eq!(candidates(all.clone(), None, false), ids(&[5, 4, 2, 1]));
        assert_eq!(candidates(all.clone(), None, true), ids(&[5]));
        assert_eq!(candidates(all.clone(), at(3), false), ids(&[4, 5, 2, 1]));
        assert_eq!(candidates(all.clone(), at(4), true), ids(&[4, 2]));
        assert_eq!(candidates(all, at(9), true), ids(&[5]));
    }
}
