//! Branches: topics that begin with the records of another one, and share its files.
//!
//! The leader of each partition of the source moves its tail to the archive. The partition of the branch, which has its
//! replicas on the same nodes, then imports the names of these files, and each replica links them. From then on the two
//! topics are independent: a file exists until the last topic that names it has let it go.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::timeout;
use varve_authz::{Action, Object};
use varve_controller::Origin;
use varve_replica::FileEntry;
use varve_types::{ApiError, Offset, Timestamp, TopicName};

use crate::access::RequestContext;
use crate::archive_requests::LeaderArchive;
use crate::backup::BackupProgress;
use crate::broker::Broker;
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
    /// takes as long as a copy of it, because its records have to be archived. Waits for open transactions to end.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `TOPIC_NOT_FOUND`; `TOPIC_EXISTS`; `INVALID_REQUEST` if the retention would delete all its
    /// records at once; `TRANSACTION_BUSY` if a transaction does not end; if a partition has no leader.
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
        let origin = Origin::Branch {
            source: source.name.to_string(),
            source_partition: source.partition(0)?.id(),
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
        progress.send_modify(|progress| progress.partitions_total = new.partitions.into());
        let import = TopicImport::begin(&self.topics, new).await?;
        let branch = import.topic()?;
        let pairs: Vec<_> = source.partitions().zip(branch.partitions()).collect();
        let mut steps = Vec::new();
        for (from, to) in &pairs {
            steps.push(repeat_interrupted(move || self.branch_partition(from, to, at)));
        }
        let mut steps = stream::iter(steps).buffer_unordered(PARTITIONS_AT_ONCE);
        let mut records = ImportedRecords::default();
        let mut may_lack_keys = false;
        while let Some((imported, is_cut_and_compacted)) = steps.try_next().await? {
            records = records.merge(imported);
            may_lack_keys |= is_cut_and_compacted;
            progress.send_modify(|progress| progress.partitions_done += 1);
        }
        let retention_warning =
            self.check_import_retention(&name, &branch.definition.settings, records, true)?;
        let warnings =
            retention_warning.into_iter().chain(may_lack_keys.then(|| compaction_warning(&name))).collect();
        let topic = import.complete().await?;
        tracing::info!(topic = %name, source = %source.name, size_bytes = records.size_bytes, "branch created");
        Ok(Branched { topic, size_bytes: records.size_bytes, warnings })
    }

    /// Archives a partition of the source, and imports the result at once: the source keeps these files only for a minute.
    /// Returns the records, and whether `at` has cut a compacted partition.
    async fn branch_partition(
        &self,
        from: &TopicPartition,
        to: &TopicPartition,
        at: Option<Timestamp>,
    ) -> Result<(ImportedRecords, bool), ApiError> {
        let source = LeaderArchive::new(self, from);
        wait_for_transactions(&source, at).await?;
        let mut end = None;
        let log = loop {
            if let Some(log) = source.archive_step(at, &mut end).await? {
                break log;
            }
        };
        if log.end() > Offset::default() {
            LeaderArchive::new(self, to).import(&log, None).await?;
        }
        // After the cut, the log no longer shows where the partition and its compacted part end.
        let uncut = if at.is_some() { Some(source.mark().await?) } else { None };
        let is_cut_and_compacted =
            uncut.is_some_and(|uncut| uncut.log.clean_end() > Offset::default() && uncut.end > log.end());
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

/// A branch ends before an open transaction. Waits for those that would keep acknowledged records up to `at` out of it.
async fn wait_for_transactions(source: &LeaderArchive<'_>, at: Option<Timestamp>) -> Result<(), ApiError> {
    let mark = source.mark().await?;
    if mark.end >= mark.high_watermark {
        return Ok(());
    }
    if let Some(at) = at
        && source.batch_id_before(mark.id, mark.end).await?.is_some_and(|last| last.append_time > at)
    {
        return Ok(());
    }
    source.stable_mark(&mut None).await.map(drop)
}

/// Two entries with the same identity take the space of one file. Files in a backup and on the disks have equal keys.
fn identity(file: &FileEntry) -> (bool, String) {
    (file.is_local(), file.object_key())
}
