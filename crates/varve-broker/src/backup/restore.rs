//! Restores topics, consumer groups and users from backups.
//!
//! A restore copies no records. Its partitions import logs that name the files in the backup, and their leaders copy these
//! later. It first makes a plan, which checks everything and changes nothing. Each topic then becomes complete or fails on
//! its own, with the offsets of its groups, so that the same request continues a restore that was interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{Semaphore, watch};
use varve_authz::{Action, Object};
use varve_controller::{Origin, User};
use varve_env::store::StoreUrl;
use varve_groups::NewOffset;
use varve_replica::{FileEntry, FileName, Place};
use varve_types::{ApiError, Offset, PartitionId, Reason, Timestamp, TopicName, meta};

use super::history::{BackupHead, Contents, History, PartitionContents, Version, length, take_best};
use super::lease::RestoreLease;
use super::repository::{
    DAMAGED, Description, FILES, Listed, OBJECTS_AT_ONCE, PROGRESS, Repository, SavedOffset, SavedPartition,
    time_of_id,
};
use crate::access::RequestContext;
use crate::archive_requests::LeaderArchive;
use crate::backup::{BackupProgress, NAMED_MAX, TopicFailures, TopicSelection, enumerate, error_of_all};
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

/// Warnings in a result. It counts the others.
const WARNINGS_MAX: usize = 1_000;

/// What to restore.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The store with the backups.
    pub store: StoreUrl,
    /// The id of the backup; `None` to choose one for each topic, which suits `at` or else is the newest.
    pub backup: Option<String>,
    /// The topics, by their names in the backups.
    pub topics: TopicSelection,
    /// Another name for the only topic. Consumer groups then get no offsets for it.
    pub rename: Option<TopicName>,
    /// Records that were appended after this time are left out.
    pub at: Option<Timestamp>,
    /// The number of replicas; `None` for that in the backup.
    pub replication_factor: Option<u32>,
    /// The retention in milliseconds: `None` for that in the backup, 0 for ever. Unless topics are named, it
    /// shortens no retention.
    pub retention_ms: Option<u64>,
    /// Whether to create the users of the backup. Anybody who can write to the store can have added one.
    pub users: bool,
    /// Whether to return only the plan.
    pub dry_run: bool,
}

/// The result of [`Broker::restore`], or its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// The topics that were restored, in the order of their names.
    pub topics: Vec<RestoredTopic>,
    /// The topics that were not.
    pub failures: TopicFailures,
    /// The number of consumer groups that have offsets in the restored topics.
    pub groups: u64,
    /// The users that were created.
    pub users: Vec<String>,
    /// The users that the backup has and the cluster lacks, if the request has not asked for users.
    pub skipped_users: Vec<String>,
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
    /// The number of its records. An upper bound with compaction or transactions.
    pub records: u64,
    /// The append times of its first and its last record; `None` without records.
    pub times: Option<(Timestamp, Timestamp)>,
    /// The size of its files, in bytes.
    pub size_bytes: u64,
    /// Whether an earlier request has restored it.
    pub existed: bool,
}

/// What the backups have for a request.
#[derive(Debug, Default)]
struct Catalog {
    /// The topics to restore, by their names in the backups.
    histories: BTreeMap<String, History>,
    users: BTreeMap<String, User>,
    policy: Option<String>,
    warnings: Vec<String>,
}

impl Catalog {
    /// Adds the users of a later backup than before, except those whose passwords were set after the time.
    fn add_users(&mut self, mut users: BTreeMap<String, User>, at: Option<Timestamp>) {
        users.retain(|_, user| at.is_none_or(|at| user.password_set_ms <= at));
        self.users.append(&mut users);
    }
}

/// A topic to restore.
#[derive(Debug)]
struct PlannedTopic {
    version: Version,
    new: NewImport,
    summary: RestoredTopic,
    /// By the name of the group.
    offsets: BTreeMap<String, Vec<SavedOffset>>,
    warnings: Vec<String>,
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

/// The archive files in the store.
struct FileListing {
    files: BTreeMap<FileName, Listed>,
    /// Those in which a verification has found damage.
    damaged: BTreeMap<FileName, Listed>,
}

impl Broker {
    /// Restores the topics of a store, or some of them. They can be used when this returns. Topics that fail are in
    /// [`Restored::failures`]. Users that exist are kept.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `BACKUP_NOT_FOUND`; `INVALID_REQUEST`; the errors of a store. If all topics fail, the error of
    /// the first: `TOPIC_NOT_FOUND`; `TOPIC_EXISTS`, unless the same request has restored it; `INVALID_REQUEST` if the
    /// retention of a named topic would delete all its records at once; `DATA_LOSS` if the backup lacks a file; `QUOTA`.
    pub async fn restore(
        &self,
        ctx: &RequestContext,
        request: RestoreRequest,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<Restored, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        if request.rename.is_some() && request.topics.named.len() != 1 {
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
        let RestoreRequest { store, dry_run, .. } = self.request;
        let lease = if *dry_run { None } else { Some(RestoreLease::take(self.broker, store).await?) };
        let Catalog { histories, mut users, policy, mut warnings } = self.read_catalog().await?;
        self.broker.topics.barrier().await?;
        let mut failures = TopicFailures::new();
        let mut topics = self.plan_topics(histories, &mut failures).await?;
        if let Some(lease) = lease {
            let new: Vec<&PlannedTopic> = topics.iter().filter(|topic| !topic.summary.existed).collect();
            let backups = new.iter().map(|topic| topic.version.backup.id.clone()).collect();
            warnings.extend(lease.hold(self.broker, backups).await?);
            failures.extend(self.restore_topics(&new).await);
            lease.release().await;
            topics.retain(|topic| !failures.contains_key(&topic.version.saved.name));
        }
        if let Some(error) = error_of_all(&failures).filter(|_| topics.is_empty()) {
            return Err(error);
        }

        let mut restored = Restored { failures, ..Restored::default() };
        users.retain(|name, _| self.broker.view.state().user(name).is_none());
        for (name, user) in users {
            if !self.request.users {
                restored.skipped_users.push(name);
            } else if *dry_run || self.broker.users.restore(&name, user).await? {
                restored.users.push(name);
            }
        }
        warnings.extend(self.backup_warnings(&topics).await?);
        warnings.extend(policy.and_then(|text| self.policy_warning(&text)));
        let mut groups = BTreeSet::new();
        for topic in topics {
            groups.extend(topic.offsets.into_keys());
            warnings.extend(topic.warnings);
            restored.topics.push(topic.summary);
        }
        if let more @ 1.. = warnings.len().saturating_sub(WARNINGS_MAX) {
            warnings.truncate(WARNINGS_MAX);
            warnings.push(format!("there are {more} more warnings: a dry run with fewer topics shows them"));
        }
        Ok(Restored { groups: groups.len() as u64, warnings, ..restored })
    }

    /// Reads all descriptions, or that of the requested backup.
    async fn read_catalog(&self) -> Result<Catalog, ApiError> {
        let RestoreRequest { store, backup, topics: selection, at, .. } = self.request;
        let ids = match backup {
            Some(id) => vec![id.clone()],
            None => self.repository.ids().await?,
        };
        if ids.is_empty() {
            let message = format!("{store} has no backup: check the address");
            return Err(ApiError::new(Reason::BackupNotFound, message));
        }
        let mut catalog = Catalog::default();
        let mut names = selection.named.clone();
        // A topic that was excluded on purpose is no failure if no other backup has it.
        let mut never_saved = BTreeSet::new();
        if selection.is_all() || self.request.users {
            for id in neighbours(&ids, *at) {
                let Description { topics, failed, excluded, users, policy, .. } =
                    self.repository.description(Some(id)).await?;
                catalog.add_users(users, *at);
                if selection.is_all() {
                    catalog.policy = policy;
                    let existing = topics.into_iter().filter(|saved| saved.may_have_records_at(*at));
                    names.extend(existing.map(|saved| saved.name).chain(failed).chain(excluded.clone()));
                    never_saved.extend(excluded);
                }
            }
        }
        names.retain(|name| selection.includes(name));
        catalog.histories = names.into_iter().map(|name| (name, History::default())).collect();

        // Enough for a warning.
        let mut left_out = BTreeSet::new();
        let mut newest_with_topics = None;
        let read = |id: String| async move { (self.repository.description(Some(&id)).await, id) };
        let mut descriptions = stream::iter(ids.into_iter().rev()).map(read).buffered(OBJECTS_AT_ONCE);
        while let Some((description, id)) = descriptions.next().await {
            let Description { cluster, started, defaults, topics, .. } = match description {
                Ok(description) => description,
                // It was pruned meanwhile.
                Err(error) if backup.is_none() && error.reason == Reason::BackupNotFound => continue,
                Err(error) if backup.is_none() && error.reason == Reason::DataLoss => {
                    catalog.warnings.push(format!("backup {id} may have more records: {}", error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            let head = Arc::new(BackupHead { id, cluster, started, defaults });
            for saved in topics {
                newest_with_topics.get_or_insert_with(|| head.id.clone());
                if let Some(history) = catalog.histories.get_mut(&saved.name) {
                    history.add(Version { backup: Arc::clone(&head), saved }, *at);
                } else if selection.includes(&saved.name)
                    && saved.existed_at(*at)
                    && left_out.len() <= NAMED_MAX
                {
                    left_out.insert(saved.name);
                }
            }
        }

        never_saved.retain(|name| catalog.histories.get(name).is_some_and(History::is_empty));
        catalog.histories.retain(|name, _| !never_saved.contains(name));
        if catalog.histories.is_empty() && backup.is_none() {
            return Err(self.nothing_to_restore(newest_with_topics));
        }
        if !never_saved.is_empty() {
            let names = enumerate(never_saved);
            catalog.warnings.push(format!("the backup is partial, and lacks these excluded topics: {names}"));
        }
        if !left_out.is_empty() {
            let names = enumerate(left_out);
            catalog.warnings.push(format!(
                "only older backups have these topics, which are not restored unless --topic names them: {names}"
            ));
        }
        Ok(catalog)
    }

    /// The error for a restore of everything that has found no topic. The newest backup may be of the new, empty cluster.
    fn nothing_to_restore(&self, newest_with_topics: Option<String>) -> ApiError {
        let advice = match newest_with_topics {
            Some(id) => format!("choose one with --backup; the newest with topics is {id}"),
            None => "no backup has any, and `--backup ID --users` restores only the users".to_owned(),
        };
        let RestoreRequest { store, at, .. } = self.request;
        let which = if at.is_some() { "backup for the requested time" } else { "newest backup" };
        let message = format!("the {which} in {store} has no topics to restore: {advice}");
        ApiError::new(Reason::BackupNotFound, message)
    }

    /// Chooses a backup for each topic, and checks that it can be restored.
    async fn plan_topics(
        &self,
        histories: BTreeMap<String, History>,
        failures: &mut TopicFailures,
    ) -> Result<Vec<PlannedTopic>, ApiError> {
        let files = self.repository.list_hashes(FILES).await?;
        let listing = &FileListing { files, damaged: self.repository.list_hashes(DAMAGED).await? };
        let plan = |(name, history): (String, History)| async move {
            (self.plan_topic(&name, history, listing).await, name)
        };
        let plans: Vec<_> = histories.into_iter().map(plan).collect();
        let mut plans = stream::iter(plans).buffered(TOPICS_AT_ONCE);
        let mut topics = Vec::new();
        while let Some((planned, name)) = plans.next().await {
            match planned {
                Ok(topic) => topics.push(topic),
                // A missing or damaged object is `DATA_LOSS`. These errors concern all topics.
                Err(error) if matches!(error.reason, Reason::StoreUnavailable | Reason::StoreRejected) => {
                    return Err(error);
                }
                Err(error) => drop(failures.insert(name, error)),
            }
        }

        let new: Vec<&PlannedTopic> = topics.iter().filter(|topic| !topic.summary.existed).collect();
        let checked = self.broker.check_imports(new.iter().map(|topic| topic.new.clone()).collect()).await;
        for (topic, checked) in new.into_iter().zip(checked) {
            failures.extend(checked.err().map(|error| (topic.version.saved.name.clone(), error)));
        }
        topics.retain(|topic| !failures.contains_key(&topic.version.saved.name));
        if let Some(topic) = topics.first() {
            let key = Description::key(&topic.version.backup.id);
            self.broker.try_store(&self.request.store, StoreAccess::Read { key }).await?;
        }
        if self.request.rename.is_none() {
            self.read_offsets(&mut topics).await?;
        }
        Ok(topics)
    }

    async fn plan_topic(
        &self,
        name: &str,
        history: History,
        listing: &FileListing,
    ) -> Result<PlannedTopic, ApiError> {
        let mut warnings = Vec::new();
        let contents = self.choose(name, history, listing, &mut warnings).await?;
        let version = contents.version.clone();
        let new = self.define(&version, &mut warnings)?;
        let existed = self.broker.topics.known(new.name.as_str()).is_some_and(|known| {
            !known.definition.is_incomplete && known.definition.origin.as_ref() == Some(&new.origin)
        });
        let records = contents.records();
        if !existed {
            let is_named = !self.request.topics.is_all();
            warnings.extend(self.broker.check_import_retention(
                &new.name,
                &new.settings,
                records,
                is_named,
            )?);
        }
        if contents.partitions.iter().any(|partition| partition.may_lack_keys) {
            warnings.push(compaction_warning(&new.name));
        }
        warnings.extend(damage_warning(&contents));
        let summary = RestoredTopic {
            name: new.name.to_string(),
            backup: version.backup.id.clone(),
            partitions: new.partitions.into(),
            records: contents.record_count(),
            times: records.times,
            size_bytes: records.size_bytes,
            existed,
        };
        Ok(PlannedTopic { version, new, summary, offsets: BTreeMap::new(), warnings })
    }

    /// Chooses the version to restore, and adds a warning for each other one that has more.
    async fn choose(
        &self,
        name: &str,
        history: History,
        listing: &FileListing,
        warnings: &mut Vec<String>,
    ) -> Result<Contents, ApiError> {
        let (versions, others) = history.into_candidates(self.request.at);
        let mut versions = versions.into_iter();
        // If it is damaged, only the operator may decide to take an older one.
        let preferred = versions.next().ok_or_else(|| self.topic_not_found(name))?;
        let mut candidates = vec![self.measure(preferred, listing).await?];
        for version in versions {
            candidates.extend(self.measure_or_warn(version, listing, warnings).await?);
        }
        let best = take_best(&mut candidates).ok_or_else(|| self.topic_not_found(name))?;
        warnings.extend(candidates.iter().filter_map(|other| best.compare_candidate(other)));
        for version in others {
            if version.offset_count() > best.record_count()
                && let Some(other) = self.measure_or_warn(version, listing, warnings).await?
            {
                warnings.extend(best.compare_other(&other));
            }
        }
        Ok(best)
    }

    fn topic_not_found(&self, name: &str) -> ApiError {
        let RestoreRequest { store, backup, at, .. } = self.request;
        let place =
            backup.as_ref().map_or_else(|| format!("the backups in {store}"), |id| format!("backup {id}"));
        let time = if at.is_some() { " that existed at the requested time" } else { "" };
        let message = format!("there is no topic {name}{time} in {place}: list the backups for their topics");
        ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, name)
    }

    /// As [`Restore::measure`], but damage is only a warning.
    async fn measure_or_warn(
        &self,
        version: Version,
        listing: &FileListing,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Contents>, ApiError> {
        let subject =
            format!("backup {} may have more records of topic {}", version.backup.id, version.saved.name);
        match self.measure(version, listing).await {
            Err(error) if error.reason == Reason::DataLoss => {
                warnings.push(format!("{subject}, but it is damaged"));
                Ok(None)
            }
            measured => measured.map(Some),
        }
    }

    /// Finds the records of a version up to the requested time.
    ///
    /// # Errors
    /// `DATA_LOSS` if the store lacks one of its logs, or a file with such records.
    async fn measure(&self, version: Version, listing: &FileListing) -> Result<Contents, ApiError> {
        let partitions = version.saved.partitions.iter();
        let steps: Vec<_> = partitions.map(|saved| self.measure_partition(saved, listing)).collect();
        match stream::iter(steps).buffered(PARTITIONS_AT_ONCE).try_collect().await {
            Ok(partitions) => Ok(Contents { version, partitions }),
            Err(error) if error.reason == Reason::DataLoss => {
                let message = format!(
                    "{}, and topic {} of backup {} needs it: restore it from another backup",
                    error.message, version.saved.name, version.backup.id
                );
                Err(ApiError { message, ..error })
            }
            Err(error) => Err(error),
        }
    }

    async fn measure_partition(
        &self,
        saved: &SavedPartition,
        listing: &FileListing,
    ) -> Result<PartitionContents, ApiError> {
        let _permit = self.partitions.acquire().await;
        let mut log = self.repository.log(saved).await?;
        let is_compacted = log.clean_end() > Offset::default();
        if let Some(at) = self.request.at {
            log = self.repository.cut_log(log, at).await?;
        }
        let is_missing = |file: &&FileEntry| {
            let size_bytes = listing.files.get(&file.name).map(|listed| listed.size_bytes);
            file.place != Place::Backup || size_bytes != Some(file.size_bytes)
        };
        if let Some(file) = log.files().iter().find(is_missing) {
            return Err(self.repository.damage(&file.object_key(), "is missing or has a wrong size"));
        }
        let mut records = ImportedRecords::of(&log, None);
        if let Some((first, _)) = &mut records.times {
            *first = self.repository.first_append_time(&log).await?.unwrap_or(*first);
        }
        let count =
            |file: &FileEntry| file.record_count.min(length(file.start.max(log.log_start())..file.end));
        let damaged = log.files().iter().filter(|file| listing.damaged.contains_key(&file.name));
        Ok(PartitionContents {
            offsets: log.log_start()..log.end(),
            record_count: log.files().iter().map(count).fold(0, u64::saturating_add),
            records,
            may_lack_keys: is_compacted && log.end() < saved.end,
            damaged: damaged.take(NAMED_MAX + 1).map(|file| file.start..file.end).collect(),
        })
    }

    /// The topic to create.
    fn define(&self, version: &Version, warnings: &mut Vec<String>) -> Result<NewImport, ApiError> {
        let Version { backup, saved } = version;
        let RestoreRequest { store, topics, rename, at, replication_factor, retention_ms, .. } = self.request;
        let name = rename.clone().map_or_else(|| TopicName::new(&saved.name), Ok)?;
        let defaults = self.broker.topics.defaults();
        let settings = backup.defaults.keep_in(&saved.settings, defaults);
        // One value for all topics must not delete records of those that keep them for longer. 0 is for ever.
        let saved_ms = defaults.apply(&settings).retention_ms;
        let is_longer = |ms: u64| ms == 0 || (1..ms).contains(&saved_ms);
        let retention_ms = retention_ms.filter(|ms| !topics.is_all() || is_longer(*ms));
        let mut settings = with_retention(&settings, retention_ms);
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
                backup: backup.id.clone(),
                topic: saved.name.clone(),
                at: *at,
            },
            partitions: u32::try_from(saved.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: replication_factor.unwrap_or(saved.replication_factor),
            settings,
        })
    }

    /// Adds the offsets of groups to each topic, from its backup. Those of all backups would not fit into memory.
    async fn read_offsets(&self, topics: &mut [PlannedTopic]) -> Result<(), ApiError> {
        let mut by_backup = BTreeMap::<String, BTreeMap<String, &mut PlannedTopic>>::new();
        for topic in topics {
            let of_backup = by_backup.entry(topic.version.backup.id.clone()).or_default();
            of_backup.insert(topic.version.saved.name.clone(), topic);
        }
        for (id, mut topics) in by_backup {
            for group in self.repository.description(Some(&id)).await?.groups {
                for (name, offsets) in group.offsets {
                    if let Some(topic) = topics.get_mut(&name) {
                        topic.offsets.insert(group.name.clone(), offsets);
                    }
                }
            }
        }
        Ok(())
    }

    /// Warnings about the backups that the topics are from.
    async fn backup_warnings(&self, topics: &[PlannedTopic]) -> Result<Vec<String>, ApiError> {
        let RestoreRequest { store, backup, at, .. } = self.request;
        let mut by_backup = BTreeMap::<&str, (&BackupHead, Vec<String>)>::new();
        for PlannedTopic { version, .. } in topics {
            let (_, names) = by_backup.entry(&version.backup.id).or_insert((&version.backup, Vec::new()));
            names.push(version.saved.name.clone());
        }
        let clusters: BTreeSet<String> = by_backup.values().map(|(head, _)| head.cluster.clone()).collect();
        let mut warnings = Vec::new();
        if by_backup.len() > 1 {
            let count = by_backup.len();
            warnings.push(format!(
                "the topics are from {count} backups, so a transaction across them can be split"
            ));
        }
        let newest = if backup.is_none() { self.repository.ids().await?.pop() } else { None };
        for (id, (head, names)) in by_backup {
            let names = enumerate(names);
            match (at, &newest) {
                (Some(at), _) if head.started < *at => warnings.push(format!(
                    "backup {id} began before the requested time, so these topics lack any records that were appended since: {names}"
                )),
                (None, Some(newest)) if newest != id => warnings.push(format!(
                    "these topics are from backup {id}, because the newest backup lacks them: {names}"
                )),
                _ => {}
            }
        }
        if backup.is_none() && !clusters.is_empty() {
            let writers =
                self.repository.list(PROGRESS, |key| key.split('/').nth(1).map(str::to_owned)).await?;
            if clusters.len() > 1 || writers.keys().any(|cluster| !clusters.contains(cluster)) {
                let chosen = enumerate(clusters);
                warnings.push(format!(
                    "{store} has backups of several clusters, and the topics are those of {chosen}"
                ));
            }
        }
        Ok(warnings)
    }

    fn policy_warning(&self, saved: &str) -> Option<String> {
        let authorizer = self.broker.authorizer.as_ref();
        let is_installed =
            authorizer.is_some_and(|authorizer| authorizer.with_policy(|policy| policy.text() == saved));
        (!is_installed).then(|| {
            format!(
                "the backup has another access policy than this server, and a restore does not install it: `varve backup policy {}` prints it",
                self.request.store
            )
        })
    }

    /// Creates topics. Returns those that have failed.
    async fn restore_topics(&self, topics: &[&PlannedTopic]) -> TopicFailures {
        let partitions = topics.iter().map(|topic| topic.summary.partitions).sum();
        self.progress.send_modify(|progress| progress.partitions_total = partitions);
        let mut steps = Vec::new();
        for topic in topics {
            steps.push(async move { (topic.version.saved.name.clone(), self.restore_topic(topic).await) });
        }
        let results: Vec<_> = stream::iter(steps).buffer_unordered(TOPICS_AT_ONCE).collect().await;
        let failures: TopicFailures =
            results.into_iter().filter_map(|(name, result)| Some((name, result.err()?))).collect();
        let store = &self.request.store;
        tracing::info!(%store, topics = topics.len(), failed = failures.len(), partitions, "restore ended");
        failures
    }

    /// Creates a topic with its records and the offsets of its groups.
    async fn restore_topic(&self, planned: &PlannedTopic) -> Result<(), ApiError> {
        let import = TopicImport::begin(&self.broker.topics, planned.new.clone()).await?;
        let topic = import.topic()?;
        let pairs = topic.partitions().zip(&planned.version.saved.partitions);
        let steps: Vec<_> = pairs.map(|(target, saved)| self.restore_partition(target, saved)).collect();
        let imported: Vec<ImportedPartition> =
            stream::iter(steps).buffered(PARTITIONS_AT_ONCE).try_collect().await?;
        let groups = planned.offsets.iter();
        let steps: Vec<_> =
            groups.map(|(group, saved)| self.restore_group(group, saved, &imported)).collect();
        stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE).try_collect::<Vec<()>>().await?;
        import.complete().await.map(drop)
    }

    async fn restore_partition(
        &self,
        target: TopicPartition,
        saved: &SavedPartition,
    ) -> Result<ImportedPartition, ApiError> {
        let mut imported = ImportedPartition { id: target.id(), end: saved.end };
        if saved.end > Offset::default() {
            let _permit = self.partitions.acquire().await;
            // Read again, because the logs of all partitions may not fit into memory.
            let log = self.repository.log(saved).await?;
            let archive = LeaderArchive::new(self.broker, &target);
            imported.end = repeat_interrupted(|| archive.import(&log, self.request.at)).await?;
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
}

fn damage_warning(contents: &Contents) -> Option<String> {
    let mut places = Vec::new();
    for (number, partition) in contents.partitions.iter().enumerate() {
        for offsets in &partition.damaged {
            let last = offsets.end.prev().unwrap_or_default();
            places.push(format!("offsets {} to {last} of partition {number}", offsets.start));
        }
    }
    let Version { backup, saved } = &contents.version;
    (!places.is_empty()).then(|| {
        format!(
            "a verification has found damage in topic {} of backup {}, so reads can fail ({}): try another backup",
            saved.name,
            backup.id,
            enumerate(places)
        )
    })
}

/// The last backup before a time and the first after it, or else the newest. `ids` is in the order of time.
///
/// They decide which topics a restore of everything has, so that topics which were deleted long before do not return.
fn neighbours(ids: &[String], at: Option<Timestamp>) -> &[String] {
    let earlier = ids.partition_point(|id| at.is_none_or(|at| time_of_id(id) < Some(at.get())));
    &ids[earlier.saturating_sub(1)..ids.len().min(earlier + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_to_a_time_has_no_later_users_or_passwords() {
        let users = |set: &[(&str, i64)]| -> BTreeMap<String, User> {
            let user = |time| User { password_set_ms: Timestamp::new(time), ..User::default() };
            set.iter().map(|(name, time)| ((*name).to_owned(), user(*time))).collect()
        };
        let at = Some(Timestamp::new(20));
        let mut catalog = Catalog::default();
        catalog.add_users(users(&[("changed", 1), ("deleted", 1), ("taken-over", 1)]), at);
        catalog.add_users(users(&[("changed", 20), ("intruder", 21), ("new", 15), ("taken-over", 21)]), at);
        assert_eq!(catalog.users, users(&[("changed", 20), ("deleted", 1), ("new", 15), ("taken-over", 1)]));
    }

    #[test]
    fn a_whole_restore_has_the_topics_of_the_backups_next_to_its_time() {
        let id = |hour: u8| format!("20261226T0{hour}0000.000Z");
        let ids = |hours: &[u8]| hours.iter().copied().map(id).collect::<Vec<_>>();
        let at = |hour| time_of_id(&id(hour)).map(Timestamp::new);
        let all = ids(&[1, 2, 4, 5]);
        assert_eq!(neighbours(&all, None), ids(&[5]));
        assert_eq!(neighbours(&all, at(0)), ids(&[1]));
        assert_eq!(neighbours(&all, at(4)), ids(&[2, 4]));
        assert_eq!(neighbours(&all, at(9)), ids(&[5]));
    }
}
