//! Branches: topics that begin with the records of another one, and share its files.
//!
//! A branch has the records of a [`Cut`]. The leader of each partition of the source moves its tail to the archive, and builds
//! separate files for the records behind an open transaction. The partition of the branch, which has its replicas on the same
//! nodes, then imports the names of these files, and each replica links them. From then on the two topics are independent: a
//! file exists until the last topic that names it has let it go.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::timeout;
use varve_authz::{Action, Object};
use varve_controller::Origin;
use varve_replica::{FileEntry, Mark};
use varve_types::{ApiError, Offset, Timestamp, TopicName};

use crate::access::RequestContext;
use crate::archive_requests::{LeaderArchive, log_of};
use crate::backup::BackupProgress;
use crate::broker::Broker;
use crate::cut::{Cut, GroupOffsets, repeat_lost_cut};
use crate::import::{
    ImportedRecords, NewImport, TopicImport, compaction_warning, repeat_interrupted, with_retention,
};
use crate::local_topics::{Topic, TopicPartition};

/// Partitions that are branched at the same time. Each makes the leader of its source write files.
const PARTITIONS_AT_ONCE: usize = 8;

/// Longest time that the description of a topic waits for the size of its shared files.
const SHARED_BYTES_TIMEOUT: Duration = Duration::from_secs(3);

/// A branch to create.
#[derive(Clone, Debug)]
pub struct BranchRequest {
    /// The existing topic.
    pub source: TopicName,
    /// The name of the branch.
    pub name: TopicName,
    /// Records that were appended after this time are left out.
    pub at: Option<Timestamp>,
    /// The retention of the branch in milliseconds: `None` for that of the source, 0 for ever.
    pub retention_ms: Option<u64>,
}

/// A new branch.
#[derive(Clone, Debug)]
pub struct Branched {
    /// The branch.
    pub topic: Arc<Topic>,
    /// The size of the files that it shares with its source, in bytes.
    pub size_bytes: u64,
    /// Warnings for the operator about its records.
    pub warnings: Vec<String>,
}

/// How a topic is related to other topics and to backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Its origin; `None` if it has none, or if that is a topic which the caller may not see.
    pub origin: Option<Origin>,
    /// Whether its restore or branch has not finished.
    pub is_incomplete: bool,
    /// Its branches that the caller may see.
    pub branches: Vec<TopicName>,
    /// The size of the files that it shares with these branches and with its source, in bytes. `None` if it has neither,
    /// or if a leader has not answered in time.
    pub shared_bytes: Option<u64>,
}

impl Broker {
    /// Creates a topic that begins with the records of another one, and has its settings. The first branch of a topic
    /// takes as long as a copy of it, because its records have to be archived. It has each transaction whole or not at
    /// all, unless the request has a time.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `TOPIC_NOT_FOUND`; `TOPIC_EXISTS`; `INVALID_REQUEST` if the retention would delete all its
    /// records at once; if a partition or a coordinator of transactions has no leader.
    pub async fn branch_topic(
        &self,
        ctx: &RequestContext,
        request: BranchRequest,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<Branched, ApiError> {
        let BranchRequest { source, name, at, retention_ms } = request;
        ctx.authorize(Action::Consume, source.as_str()).await?;
        ctx.authorize(Action::Create, name.as_str()).await?;
        // The branch must get the newest settings and partitions.
        self.topics.barrier().await?;
        let source = self.topics.get(source.as_str()).await?;
        let source_partition = source.partition(0)?.id();
        let origin = Origin::Branch {
            source: source.name.to_string(),
            source_partition,
            at,
            backup_store: source.definition.backup_store().map(str::to_owned),
        };
        // The branch replaces an incomplete topic with its name, which may be that of another request.
        let known = self.topics.known(name.as_str());
        if known.is_some_and(|known| {
            known.definition.is_incomplete && known.definition.origin.as_ref() != Some(&origin)
        }) {
            ctx.authorize(Action::Delete, name.as_str()).await?;
        }
        let new = NewImport {
            name: name.clone(),
            origin,
            partitions: source.partition_count(),
            replication_factor: source.definition.replication_factor,
            settings: with_retention(&source.definition.settings, retention_ms),
        };
        // Partitions import only once, so each cut needs a new topic.
        let attempt = || async {
            let partitions_total = new.partitions.into();
            progress.send_replace(BackupProgress { partitions_total, ..BackupProgress::default() });
            let import = TopicImport::begin(&self.topics, new.clone()).await?;
            let branch = import.topic()?;
            let is_source = |topic: &Topic| topic.definition.partitions.first() == Some(&source_partition);
            let cut = Cut::take(self, &is_source, GroupOffsets::Excluded).await?;
            let copied =
                cut.keep_during(self.branch_partitions(&cut, &source, &branch, at, progress)).await?;
            Ok((import, branch, copied))
        };
        let (import, branch, (records, may_lack_keys)) = repeat_lost_cut(attempt).await?;
        let retention_warning =
            self.check_import_retention(&name, &branch.definition.settings, records, true)?;
        let warnings =
            retention_warning.into_iter().chain(may_lack_keys.then(|| compaction_warning(&name))).collect();
        let topic = import.complete().await?;
        tracing::info!(topic = %name, source = %source.name, size_bytes = records.size_bytes, "branch created");
        Ok(Branched { topic, size_bytes: records.size_bytes, warnings })
    }

    /// Fills the partitions of a branch. Returns their records, and whether `at` has cut a compacted partition.
    async fn branch_partitions(
        &self,
        cut: &Cut<'_>,
        source: &Arc<Topic>,
        branch: &Arc<Topic>,
        at: Option<Timestamp>,
        progress: &watch::Sender<BackupProgress>,
    ) -> Result<(ImportedRecords, bool), ApiError> {
        let mut steps = Vec::new();
        for (from, to) in source.partitions().zip(branch.partitions()) {
            steps.push(async move {
                let mark = cut.mark(&from)?;
                let copied = repeat_interrupted(|| self.branch_partition(&from, &to, mark, at)).await;
                cut.release(&from).await;
                copied
            });
        }
        let mut steps = stream::iter(steps).buffer_unordered(PARTITIONS_AT_ONCE);
        let mut records = ImportedRecords::default();
        let mut may_lack_keys = false;
        while let Some((imported, is_cut_and_compacted)) = steps.try_next().await? {
            records = records.merge(imported);
            may_lack_keys |= is_cut_and_compacted;
            progress.send_modify(|progress| progress.partitions_done += 1);
        }
        Ok((records, may_lack_keys))
    }

    /// Puts the marked records of a partition of the source into files, and imports these.
    async fn branch_partition(
        &self,
        from: &TopicPartition,
        to: &TopicPartition,
        mark: &Mark,
        at: Option<Timestamp>,
    ) -> Result<(ImportedRecords, bool), ApiError> {
        let source = LeaderArchive::new(self, from);
        let marked = loop {
            if let Some(marked) = source.archive_step(mark, at).await? {
                break marked;
            }
        };
        let mut files = marked.log.files().to_vec();
        let mut rest = marked.log.end()..marked.end;
        while !rest.is_empty() {
            let file = source.build_for_branch(&marked.mark, rest.clone()).await?;
            rest.start = file.end;
            files.push(file);
        }
        let log = log_of(&marked, marked.end, files)?;
        if log.end() > Offset::default() {
            LeaderArchive::new(self, to).import(&log, None).await?;
        }
        // The log no longer shows where the compacted part of the source ends.
        let is_cut_and_compacted =
            log.end() < mark.end && source.archived_log().await?.clean_end() > Offset::default();
        Ok((ImportedRecords::of(&log, None), is_cut_and_compacted))
    }

    /// The origin of a topic, unless that is a topic which the caller may not see.
    pub async fn visible_origin(&self, ctx: &RequestContext, topic: &Topic) -> Option<Origin> {
        match &topic.definition.origin {
            Some(Origin::Branch { source, .. }) if !ctx.may_see(Object::Topic(source)).await => None,
            origin => origin.clone(),
        }
    }

    /// Describes the origin and the branches of a topic. Asks other nodes only if it is or has a branch, and the request
    /// may be forwarded. The caller must have authorized the description of the topic.
    pub async fn describe_lineage(&self, ctx: &RequestContext, topic: &Arc<Topic>) -> Lineage {
        let definition = &topic.definition;
        let mut lineage = Lineage { is_incomplete: definition.is_incomplete, ..Lineage::default() };
        lineage.origin = self.visible_origin(ctx, topic).await;
        let mut relatives = Vec::new();
        for other in self.topics.all().values() {
            let is_branch = other.definition.is_branch_of(definition);
            if (is_branch || definition.is_branch_of(&other.definition))
                && ctx.may_see(Object::Topic(other.name.as_str())).await
            {
                lineage.branches.extend(is_branch.then(|| other.name.clone()));
                relatives.push(Arc::clone(other));
            }
        }
        if ctx.may_forward && !relatives.is_empty() {
            let sizes: Vec<_> = topic.partitions().map(|own| self.shared_bytes(own, &relatives)).collect();
            let sizes = stream::iter(sizes).buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<Vec<u64>>();
            let sizes = timeout(SHARED_BYTES_TIMEOUT, sizes).await.ok().and_then(Result::ok);
            lineage.shared_bytes = sizes.map(|sizes| sizes.iter().sum());
        }
        lineage
    }

    /// The size of the files of a partition that the partition with its number in one of these topics also has.
    async fn shared_bytes(&self, own: TopicPartition, relatives: &[Arc<Topic>]) -> Result<u64, ApiError> {
        let log = LeaderArchive::new(self, &own).archived_log().await?;
        let mut unshared: BTreeSet<_> = log.files().iter().map(identity).collect();
        for relative in relatives {
            let Ok(other) = relative.partition(own.partition) else { continue };
            for file in LeaderArchive::new(self, &other).archived_log().await?.files() {
                unshared.remove(&identity(file));
            }
        }
        let shared = log.files().iter().filter(|file| !unshared.contains(&identity(file)));
        Ok(shared.map(|file| file.size_bytes).sum())
    }
}

/// Two entries with the same identity take the space of one file. Files in a backup and on the disks have equal keys.
fn identity(file: &FileEntry) -> (bool, String) {
    (file.is_local(), file.object_key())
}
