//! Cuts: the records of several partitions, and the offsets of groups, with each transaction whole or absent.
//!
//! The coordinators of transactions hold back new commits, and finish the markers of earlier ones. Then no partition has a
//! commit that another one lacks, so the offsets and the [`Mark`]s that are read next fit together. A cut counts only if
//! each hold has lasted until its release. Leases then keep the marked records while they are copied.
//! `docs/adr/0015-cuts-and-leases.md` has the reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use tokio::time::{sleep, timeout};
use varve_groups::CommittedOffset;
use varve_replica::{LEASE_TIME, LeaseOwner, Mark};
use varve_types::{ApiError, PartitionId, Reason};

use crate::access::RequestContext;
use crate::archive_requests::{LeaderArchive, is_mark_lost, is_transient};
use crate::broker::Broker;
use crate::local_topics::{Topic, TopicPartition};
use crate::topics::{GROUPS_TOPIC, TRANSACTIONS_TOPIC};
use crate::transactions::HOLD_TIME_MAX;

/// How long the first attempt may delay commits. The time doubles with each attempt, up to [`HOLD_TIME_MAX`].
const HOLD_TIME_MIN: Duration = Duration::from_secs(1);

/// Attempts to take one cut.
const ATTEMPTS_MAX: u32 = 10;

/// Attempts in which a partition fails before the cut is taken without it.
const MARK_FAILURES_MAX: u32 = 3;

/// The pause after the first attempt. It grows with each further one.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The cuts that one backup or branch takes, if it loses marks.
const CUTS_MAX: u32 = 8;

/// Requests for marks and leases that are sent at the same time.
const REQUESTS_AT_ONCE: usize = 256;

/// Longest wait for the renewal or the release of a lease.
const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Chooses the topics of a cut among the complete topics of clients.
pub(crate) type TopicFilter<'a> = &'a (dyn Fn(&Topic) -> bool + Sync);

/// Whether a cut has the offsets of consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupOffsets {
    Included,
    Excluded,
}

/// Everything that was acknowledged before [`Cut::take`], and of each later transaction all or nothing.
pub(crate) struct Cut<'a> {
    broker: &'a Broker,
    /// In the order of their names.
    pub(crate) topics: Vec<Arc<Topic>>,
    /// The names of the topics that the filter has left out.
    pub(crate) excluded: Vec<String>,
    /// The committed offsets of all groups. None is beyond the mark of its partition.
    pub(crate) offsets: Vec<(Arc<str>, PartitionId, CommittedOffset)>,
    marks: BTreeMap<PartitionId, Result<Mark, ApiError>>,
    /// The partitions whose leases are still needed.
    leased: Mutex<BTreeMap<PartitionId, TopicPartition>>,
}

impl<'a> Cut<'a> {
    /// Takes a cut, without waiting for open transactions. A partition that cannot be marked does not fail it: see
    /// [`Cut::mark`]. Call [`Cut::keep_during`] next.
    ///
    /// # Errors
    /// If the metadata, a coordinator or a shard of the groups is unavailable; `TRANSACTION_BUSY` if no hold lasts.
    pub(crate) async fn take(
        broker: &'a Broker,
        filter: TopicFilter<'_>,
        groups: GroupOffsets,
    ) -> Result<Self, ApiError> {
        let owner = LeaseOwner(broker.env.entropy.next_u64());
        let mut attempts = CutAttempts { broker, filter, groups, owner, failures: BTreeMap::new() };
        let mut hold_time = HOLD_TIME_MIN;
        for attempt in 1..ATTEMPTS_MAX {
            match attempts.next(hold_time).boxed().await {
                Err(error) if is_transient(&error) && !broker.shutdown.has_begun() => {
                    tracing::debug!(%error, "a cut is taken again");
                }
                ended => return ended,
            }
            hold_time = HOLD_TIME_MAX.min(hold_time * 2);
            sleep(RETRY_PAUSE * attempt).await;
        }
        attempts.next(hold_time).boxed().await
    }

    /// The mark of a partition.
    ///
    /// # Errors
    /// The reason why it could not be marked.
    pub(crate) fn mark(&self, target: &TopicPartition) -> Result<&Mark, ApiError> {
        let mark = self.marks.get(&target.id()).ok_or_else(|| target.topic.deleted_error())?;
        mark.as_ref().map_err(ApiError::clone)
    }

    /// Renews the leases while `work` runs, and then releases them. If this is cancelled, they expire.
    pub(crate) async fn keep_during<T>(&self, work: impl Future<Output = T>) -> T {
        let output = tokio::select! {
            biased;
            output = work => output,
            never = self.renew_leases().boxed() => match never {},
        };
        let releases = stream::iter(self.leased_partitions())
            .for_each_concurrent(REQUESTS_AT_ONCE, |target| async move { self.release(&target).await });
        releases.boxed().await;
        output
    }

    /// Releases the lease of a partition whose records are no longer needed.
    pub(crate) async fn release(&self, target: &TopicPartition) {
        let was_leased = self.leased().remove(&target.id()).is_some();
        if was_leased && let Ok(mark) = self.mark(target) {
            let leader = LeaderArchive::new(self.broker, target);
            // If this fails, the lease expires.
            drop(timeout(LEASE_REQUEST_TIMEOUT, leader.release_lease(mark.owner)).await);
        }
    }

    async fn renew_leases(&self) -> Infallible {
        let renew = |target: TopicPartition| async move {
            let is_leased = self.leased().contains_key(&target.id());
            if is_leased && let Ok(mark) = self.mark(&target) {
                let leader = LeaderArchive::new(self.broker, &target);
                // If a failure matters, the next use of the mark reports it.
                drop(timeout(LEASE_REQUEST_TIMEOUT, leader.renew_lease(mark)).await);
            }
        };
        loop {
            sleep(LEASE_TIME / 4).await;
            stream::iter(self.leased_partitions()).for_each_concurrent(REQUESTS_AT_ONCE, renew).await;
        }
    }

    fn leased(&self) -> MutexGuard<'_, BTreeMap<PartitionId, TopicPartition>> {
        self.leased.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn leased_partitions(&self) -> Vec<TopicPartition> {
        self.leased().values().cloned().collect()
    }
}

/// Repeats work that takes a cut and copies it, as long as it loses a mark. One new mark would tear the cut.
pub(crate) async fn repeat_lost_cut<T, F>(work: impl Fn() -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    for _ in 1..CUTS_MAX {
        match work().await {
            Err(error) if is_mark_lost(&error) => {
                tracing::info!(%error, "a backup or a branch takes a new cut")
            }
            ended => return ended,
        }
    }
    work().await
}

/// The attempts to take one cut.
struct CutAttempts<'a, 'f> {
    broker: &'a Broker,
    filter: TopicFilter<'f>,
    groups: GroupOffsets,
    owner: LeaseOwner,
    /// How often each partition has failed, and its last error.
    failures: BTreeMap<PartitionId, (u32, ApiError)>,
}

/// What a cut covers, according to the metadata.
struct CutScope {
    topics: Vec<Arc<Topic>>,
    excluded: Vec<String>,
    /// The partitions of these topics, and the shards of the groups if their offsets are included.
    partitions: BTreeSet<PartitionId>,
    /// The shards of the transactions.
    coordinators: Vec<TopicPartition>,
}

impl<'a> CutAttempts<'a, '_> {
    async fn next(&mut self, hold_time: Duration) -> Result<Cut<'a>, ApiError> {
        let broker = self.broker;
        let scope = self.scope().await?;
        let mut held = scope.partitions.clone();
        held.retain(|id| self.final_failure(*id).is_none());
        let id = broker.env.entropy.next_u64();
        let holds = scope.coordinators.iter().map(|shard| broker.hold_commits(shard, id, &held, hold_time));
        let holds = join_all(holds).await;
        // Also if markers are late: the partition that delays them may have to be left out.
        let cut = match holds.iter().find_map(|hold| hold.as_ref().err()) {
            None => self.read(&scope).await,
            Some(error) => Err(error.clone()),
        };
        let mut releases = Vec::new();
        for (shard, hold) in scope.coordinators.iter().zip(&holds) {
            if hold.is_ok() {
                releases.push(broker.release_commits(shard, id));
            }
        }
        let releases = join_all(releases).await;

        let cut = cut?;
        if let Some(name) = holds.into_iter().flatten().flatten().next() {
            return Err(busy(&format!("the commit of {name:?} has not reached all its partitions")));
        }
        if releases.into_iter().collect::<Result<Vec<bool>, _>>()?.contains(&false) {
            return Err(busy("a coordinator has changed, or could not delay its commits long enough"));
        }
        // The first transaction of the cluster has had no hold.
        if scope.coordinators.is_empty() && !self.scope().await?.coordinators.is_empty() {
            return Err(busy("the first producer of transactions has just started"));
        }
        Ok(cut)
    }

    async fn scope(&self) -> Result<CutScope, ApiError> {
        let all = &self.broker.topics;
        all.barrier().await?;
        let mut topics: Vec<Arc<Topic>> = all.all().values().cloned().collect();
        topics.retain(|topic| !topic.definition.is_internal() && !topic.definition.is_incomplete);
        let excluded = topics.extract_if(.., |topic| !(self.filter)(topic));
        let excluded = excluded.map(|topic| topic.name.to_string()).collect();
        let groups = all.known(GROUPS_TOPIC).filter(|_| self.groups == GroupOffsets::Included);
        let partitions = topics.iter().chain(&groups).flat_map(Topic::partitions).map(|target| target.id());
        Ok(CutScope {
            partitions: partitions.collect(),
            coordinators: all.known(TRANSACTIONS_TOPIC).iter().flat_map(Topic::partitions).collect(),
            topics,
            excluded,
        })
    }

    /// Reads the offsets and takes the marks, while commits are held.
    async fn read(&mut self, scope: &CutScope) -> Result<Cut<'a>, ApiError> {
        let broker = self.broker;
        // A transaction that was committed before the holds may contain a partition that is newer than the scope.
        if !scope.coordinators.is_empty() && !self.scope().await?.partitions.is_subset(&scope.partitions) {
            return Err(busy("partitions were created meanwhile"));
        }
        // Before the marks, so that no group is beyond the end of a partition.
        let offsets = match self.groups {
            GroupOffsets::Included => broker.all_committed_offsets(&RequestContext::INTERNAL).await?,
            GroupOffsets::Excluded => Vec::new(),
        };
        let mut marks = BTreeMap::new();
        let mut targets = Vec::new();
        for target in scope.topics.iter().flat_map(Topic::partitions) {
            match self.final_failure(target.id()) {
                Some(error) => drop(marks.insert(target.id(), Err(error.clone()))),
                None => targets.push(target),
            }
        }
        let owner = self.owner;
        let mark = |target: TopicPartition| async move {
            let mark = LeaderArchive::new(broker, &target).mark(owner).await;
            (target, mark)
        };
        let answers: Vec<_> =
            stream::iter(targets).map(mark).buffer_unordered(REQUESTS_AT_ONCE).collect().await;

        let mut leased = BTreeMap::new();
        let mut passing_failure = None;
        for (target, mark) in answers {
            let id = target.id();
            match &mark {
                Ok(_) => drop(leased.insert(id, target)),
                Err(error) => {
                    let count = self.failures.get(&id).map_or(0, |(count, _)| *count);
                    self.failures.insert(id, (count + 1, error.clone()));
                    if self.final_failure(id).is_none() {
                        passing_failure = Some(error.clone());
                    }
                }
            }
            marks.insert(id, mark);
        }
        match passing_failure {
            Some(error) => Err(error),
            None => Ok(Cut {
                broker,
                topics: scope.topics.clone(),
                excluded: scope.excluded.clone(),
                offsets,
                marks,
                leased: Mutex::new(leased),
            }),
        }
    }

    /// The error of a partition that is not tried again.
    fn final_failure(&self, id: PartitionId) -> Option<&ApiError> {
        let (count, error) = self.failures.get(&id)?;
        (*count >= MARK_FAILURES_MAX || !is_transient(error)).then_some(error)
    }
}

fn busy(cause: &str) -> ApiError {
    let message = format!("cannot take a cut with whole transactions, because {cause}: try again");
    ApiError::new(Reason::TransactionBusy, message)
}

#[cfg(test)]
mod tests;
