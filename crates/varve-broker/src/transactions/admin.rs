//! Transactions for operators: lists, descriptions, aborts, health and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use regex::{Regex, RegexBuilder};
use tokio::task::consume_budget;
use varve_authz::Object;
use varve_controller::TopicKind;
use varve_transactions::TransactionState;
use varve_types::{ApiError, PartitionId, ProducerId};

use super::request::{IdRequest, TransactionAnswer, TransactionRequest};
use super::shard::{ActiveTransaction, time_between};
use super::types::{Scope, TransactionDescription, TransactionFilter, TransactionMetrics};
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::{invalid, unexpected_answer};
use crate::local_topics::{Replica, TopicPartition};
use crate::topics::TRANSACTIONS_TOPIC;

/// A transaction is overdue if its markers take this long, or it is open for this long after its timeout.
const OVERDUE_TIME: Duration = Duration::from_secs(10);

/// Overdue transactions of each kind that a node describes.
const DESCRIBED_MAX: usize = 10;

/// Longest pattern of a filter, in bytes.
const PATTERN_BYTES_MAX: usize = 1024;

/// The memory that a compiled pattern may take, in bytes. It also bounds the time for a match.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

impl Broker {
    /// The transactional ids that a filter selects and the caller may see, by name.
    ///
    /// # Errors
    /// `NO_LEADER` if a shard has no leader; `INVALID_REQUEST` for a bad pattern.
    pub async fn list_transactions(
        &self,
        ctx: &RequestContext,
        scope: Scope,
        mut filter: TransactionFilter,
    ) -> Result<Vec<TransactionDescription>, ApiError> {
        let pattern = filter.pattern.take().as_deref().map(compile).transpose()?;
        // Without duplicates: each id is compared with all of them.
        filter.states =
            TransactionState::ALL.into_iter().filter(|state| filter.states.contains(state)).collect();
        let Some(topic) = self.topics.get_internal(TopicKind::Transactions).await? else {
            return Ok(Vec::new());
        };
        let shards = topic.partitions().map(|shard| self.list_shard(ctx, scope, shard, &filter));
        let mut listed = Vec::new();
        for found in try_join_all(shards).await?.into_iter().flatten() {
            if pattern.as_ref().is_none_or(|pattern| pattern.is_match(&found.name))
                && ctx.may_see_transaction(&found.name, found.owner.as_ref()).await
            {
                listed.push(self.with_visible_partitions(ctx, found).await);
            }
            // Other tasks run meanwhile: there may be hundreds of thousands of ids.
            consume_budget().await;
        }
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(listed)
    }

    async fn list_shard(
        &self,
        ctx: &RequestContext,
        scope: Scope,
        shard: TopicPartition,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionDescription<PartitionId>>, ApiError> {
        // A node with a replica waits for a leader. Otherwise the shard would be missing in the answers of all nodes.
        if scope == Scope::LedHere
            && (matches!(shard.replica(), Replica::Elsewhere)
                || self.transactions.leader(self, ctx, &shard).await? != self.view.this())
        {
            return Ok(Vec::new());
        }
        let ctx = RequestContext { may_forward: true, ..ctx.clone() };
        let mut listed: Vec<TransactionDescription<PartitionId>> = Vec::new();
        loop {
            let after = listed.last().map(|last| Arc::clone(&last.name));
            let request = TransactionRequest::List { filter: filter.clone(), after };
            match self.ask_transaction_shard(&ctx, &shard, &request).await? {
                TransactionAnswer::Described(next) if next.is_empty() => return Ok(listed),
                TransactionAnswer::Described(next) => listed.extend(next),
                _ => return Err(unexpected_answer()),
            }
        }
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `TRANSACTION_NOT_FOUND`; `NO_LEADER`.
    pub async fn describe_transaction(
        &self,
        ctx: &RequestContext,
        name: &str,
    ) -> Result<TransactionDescription, ApiError> {
        let answer = self.ask_about_id(ctx, &name.into(), IdRequest::Describe).await?;
        let TransactionAnswer::Described(mut found) = answer else { return Err(unexpected_answer()) };
        Ok(self.with_visible_partitions(ctx, found.pop().ok_or_else(unexpected_answer)?).await)
    }

    /// Aborts the open transaction of a transactional id and fences its producer, as a timeout does.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `TRANSACTION_NOT_FOUND` for an unknown id; `TRANSACTION_STATE` if no transaction is open.
    pub async fn abort_transaction(&self, ctx: &RequestContext, name: &str) -> Result<(), ApiError> {
        self.ask_about_id(ctx, &name.into(), IdRequest::Abort).await.map(drop)
    }

    async fn with_visible_partitions(
        &self,
        ctx: &RequestContext,
        found: TransactionDescription<PartitionId>,
    ) -> TransactionDescription {
        let mut partitions = Vec::new();
        for target in found.partitions.iter().filter_map(|id| self.topics.local.partition(*id)) {
            if ctx.may_see(Object::Topic(target.topic.name.as_str())).await {
                partitions.push(target);
            }
        }
        partitions.sort_by(|a, b| (&a.topic.name, a.partition).cmp(&(&b.topic.name, b.partition)));
        let TransactionDescription { name, owner, id, epoch, state, timeout, started_at, age, .. } = found;
        TransactionDescription { name, owner, id, epoch, state, timeout, started_at, age, partitions }
    }

    /// Finds the transactional ids that have an open or ending transaction with these producers and partitions. A
    /// transaction that was open in its partition before the call, and is not found, has ended or will never get a marker.
    ///
    /// # Errors
    /// If any shard does not answer.
    pub(crate) async fn find_transactions(
        &self,
        open: Vec<(ProducerId, PartitionId)>,
    ) -> Result<BTreeMap<(ProducerId, PartitionId), Arc<str>>, ApiError> {
        let mut found = BTreeMap::new();
        let Some(topic) = self.topics.get_internal(TopicKind::Transactions).await? else { return Ok(found) };
        let ctx = RequestContext::INTERNAL;
        let request = TransactionRequest::Find { open };
        let shards: Vec<TopicPartition> = topic.partitions().collect();
        for answer in
            try_join_all(shards.iter().map(|shard| self.ask_transaction_shard(&ctx, shard, &request))).await?
        {
            let TransactionAnswer::Found(of_shard) = answer else { return Err(unexpected_answer()) };
            found.extend(of_shard);
        }
        Ok(found)
    }

    /// Has a shard delay the commits in these partitions for at most `time`. Returns once its earlier commits have their
    /// markers there, or else with the transactional id of one that lacks them.
    ///
    /// # Errors
    /// If the shard does not answer.
    pub(crate) async fn hold_commits(
        &self,
        shard: &TopicPartition,
        id: u64,
        partitions: &BTreeSet<PartitionId>,
        time: Duration,
    ) -> Result<Option<Arc<str>>, ApiError> {
        let request = TransactionRequest::Hold { id, partitions: partitions.clone(), time };
        match self.ask_transaction_shard(&RequestContext::INTERNAL, shard, &request).await? {
            TransactionAnswer::Held { unwritten } => Ok(unwritten),
            _ => Err(unexpected_answer()),
        }
    }

    /// Ends a hold. Returns whether the shard has decided no commit in its partitions since it began.
    ///
    /// # Errors
    /// If the shard does not answer.
    pub(crate) async fn release_commits(&self, shard: &TopicPartition, id: u64) -> Result<bool, ApiError> {
        let request = TransactionRequest::Release { id };
        match self.ask_transaction_shard(&RequestContext::INTERNAL, shard, &request).await? {
            TransactionAnswer::Released { has_lasted } => Ok(has_lasted),
            _ => Err(unexpected_answer()),
        }
    }

    /// The open and ending transactions that this node coordinates, the oldest first.
    fn active_transactions(&self) -> Vec<ActiveTransaction> {
        let mut active: Vec<_> =
            self.transactions.led_shards().iter().flat_map(|(_, shard)| shard.active()).collect();
        active.sort_by_key(|active| (active.description.started_at, active.description.id));
        active
    }

    /// Describes the overdue transactions that this node coordinates: those that wait for a marker, which is a problem, and
    /// those past their timeout, which is normal after a change of the coordinator.
    pub(crate) fn overdue_transactions(&self) -> (Vec<String>, Vec<String>) {
        let mut problems = Vec::new();
        let mut warnings = Vec::new();
        for active in self.active_transactions().iter().filter(|active| is_overdue(active)) {
            let TransactionDescription { name, age, timeout, partitions, .. } = &active.description;
            let Some(first) = partitions.iter().find_map(|id| self.topics.local.partition(*id)) else {
                continue;
            };
            let partitions = match partitions.len() - 1 {
                0 => first.to_string(),
                others => format!("{first} and {others} more"),
            };
            match active.ending_for {
                Some(time) if problems.len() < DESCRIBED_MAX => problems.push(format!(
                    "the transaction of {name:?} has not been able to end in {partitions} for {} s: its producer and the \
                     consumers there wait",
                    time.as_secs()
                )),
                None if warnings.len() < DESCRIBED_MAX => warnings.push(format!(
                    "the transaction of {name:?} has been open for {} s, despite its timeout of {} s: the consumers of \
                     {partitions} wait until it ends, or is aborted with `varve transaction abort`",
                    age.unwrap_or_default().as_secs(),
                    timeout.as_secs()
                )),
                _ => {}
            }
        }
        (problems, warnings)
    }

    /// Measures the transactions of this node.
    #[must_use]
    pub fn transaction_metrics(&self) -> TransactionMetrics {
        let mut metrics = TransactionMetrics::default();
        if self.topics.known(TRANSACTIONS_TOPIC).is_none() {
            return metrics;
        }
        metrics.committed = self.ended_transactions.committed.load(Ordering::Relaxed);
        metrics.aborted = self.ended_transactions.aborted.load(Ordering::Relaxed);
        metrics.timed_out = self.ended_transactions.timed_out.load(Ordering::Relaxed);
        let active = self.active_transactions();
        metrics.overdue = active.iter().filter(|active| is_overdue(active)).count();
        for ActiveTransaction { description, ending_for } in active {
            match ending_for {
                Some(_) => metrics.waiting_markers += description.partitions.len(),
                None => metrics.open += 1,
            }
        }
        let now = self.view.metadata.append_time();
        for (_, replica) in self.topics.local.open_replicas() {
            let progress = replica.progress();
            if progress.leader == Some(self.view.this())
                && let Some(since) = replica.open_transactions().iter().map(|open| open.since).min()
            {
                metrics.oldest_age = metrics.oldest_age.max(time_between(since, now));
                metrics.unstable_offsets +=
                    progress.high_watermark.distance_from(progress.last_stable_offset).unwrap_or_default();
            }
        }
        metrics
    }
}

fn is_overdue(active: &ActiveTransaction) -> bool {
    let TransactionDescription { age, timeout, partitions, .. } = &active.description;
    match active.ending_for {
        Some(time) => time >= OVERDUE_TIME && !partitions.is_empty(),
        None => *age >= Some(*timeout + OVERDUE_TIME),
    }
}

fn compile(pattern: &str) -> Result<Regex, ApiError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid("pattern", format!("it has more than {PATTERN_BYTES_MAX} bytes")));
    }
    let regex = RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(COMPILED_BYTES_MAX).build();
    regex.map_err(|error| invalid("pattern", error))
}
