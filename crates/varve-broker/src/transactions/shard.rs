//! A shard of the transactions. The node that leads it is the coordinator of its transactional ids.
//!
//! The shard's log stores every decision. The leader keeps only three things in memory, which a new leader can do without:
//! the deadlines of open transactions, the partitions of ending ones that have their markers already, and holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use varve_replica::Peers;
use varve_transactions::{
    Caller, Command, IDLE_TIME_MAX, Operation, Producer, Protocol, Request, Response, TransactionError,
    TransactionState, TransactionalId,
};
use varve_types::{
    ApiError, Marker, PartitionId, ProducerId, Reason, Term, Timestamp, TransactionNumber, TransactionOutcome,
};

use super::holds::{HOLD_TIME_MAX, Hold, Holds};
use super::request::{IdRequest, TransactionAnswer, TransactionRequest};
use super::state::{TransactionShardState, not_found, transaction_error};
use super::types::{TransactionDescription, TransactionFilter};
use crate::cluster::next_change;
use crate::error::unexpected_answer;
use crate::shards::{ShardLog, ShardService, no_shard_leader};
use crate::topics::ProducerIds;

/// How long a request waits for the markers of the previous transaction. The pauses of clients after an error cost more
/// (KAFKA-18654).
const BUSY_WAIT: Duration = Duration::from_secs(1);

/// How long [`IdRequest::WaitUntilWritten`] waits.
const WRITTEN_WAIT: Duration = Duration::from_secs(5);

/// How often a hold checks whether the markers of earlier commits are written.
const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How often timeouts are checked, and written markers are recorded, while a shard has transactions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// How often idle ids are checked while it has none.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// Aborts that are proposed at the same time, and written markers in one command.
const CHANGES_AT_ONCE: usize = 1_000;

/// Size of the ids in one answer to [`TransactionRequest::List`], in bytes. JSON can take six times as much.
const LIST_BYTES: usize = 1024 * 1024;

/// Writes markers to partitions and to shards of the consumer groups, which belong to a higher layer.
pub(crate) trait MarkerWriter: Debug + Send + Sync {
    /// Removes each partition from `remaining` once its marker is committed, or it was deleted. Returns when none is left.
    fn write_markers<'a>(
        &'a self,
        marker: Marker,
        remaining: &'a watch::Sender<BTreeSet<PartitionId>>,
    ) -> BoxFuture<'a, ()>;
}

/// Counts the transactions that this node has ended.
#[derive(Debug, Default)]
pub(crate) struct EndedCounters {
    pub(super) committed: AtomicU64,
    pub(super) aborted: AtomicU64,
    pub(super) timed_out: AtomicU64,
}

/// The parts of the node that the shards use.
#[derive(Clone, Debug)]
pub(crate) struct TransactionContext {
    pub(crate) peers: Peers,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) ended: Arc<EndedCounters>,
    /// Weak, because it owns the shards.
    pub(crate) markers: Weak<dyn MarkerWriter>,
}

/// A shard of the transactions, on a node that has a replica of it.
#[derive(Debug)]
pub(crate) struct TransactionShard {
    context: TransactionContext,
    log: ShardLog<TransactionShardState>,
    /// `None` while this node does not serve the shard.
    endings: Mutex<Option<Endings>>,
    holds: Holds,
}

/// The ending transactions of a term. Dropping this stops their markers.
#[derive(Debug, Default)]
struct Endings {
    by_name: BTreeMap<Arc<str>, Ending>,
    writers: JoinSet<()>,
}

/// A transaction whose markers are being written.
#[derive(Clone, Debug)]
struct Ending {
    marker: Marker,
    /// The partitions that lack the marker.
    remaining: watch::Receiver<BTreeSet<PartitionId>>,
    since: Instant,
}

impl Ending {
    fn written_marker(&self) -> Option<Marker> {
        self.remaining.borrow().is_empty().then_some(self.marker)
    }
}

/// The deadlines of open transactions, by their producers and numbers.
type Deadlines = BTreeMap<(ProducerId, u32), Instant>;

/// An open or ending transaction, for health and metrics.
pub(super) struct ActiveTransaction {
    pub(super) description: TransactionDescription<PartitionId>,
    /// How long this node has been writing its markers; `None` while it is open.
    pub(super) ending_for: Option<Duration>,
}

impl ShardService for TransactionShard {
    type State = TransactionShardState;

    fn log(&self) -> &ShardLog<TransactionShardState> {
        &self.log
    }

    fn begin_term(&self, _: Term) {
        *self.endings() = Some(Endings::default());
    }

    async fn serve_term(self: &Arc<Self>, term: Term) {
        let mut leaders = self.context.peers.follow_leaderships();
        let deposed = async {
            while self.log.leads_in(term) {
                next_change(&mut leaders).await;
            }
        };
        tokio::select! {
            biased;
            () = deposed => {}
            () = self.maintain(term) => {}
        }
    }

    fn end_term(&self) {
        *self.endings() = None;
    }
}

impl TransactionShard {
    pub(crate) fn new(context: TransactionContext, log: ShardLog<TransactionShardState>) -> Self {
        Self { context, log, endings: Mutex::default(), holds: Holds::default() }
    }

    fn endings(&self) -> MutexGuard<'_, Option<Endings>> {
        self.endings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a request.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node does not lead the shard; if the request is refused.
    pub(super) async fn serve(&self, request: TransactionRequest) -> Result<TransactionAnswer, ApiError> {
        let term = self.log.serving_term().await?;
        match request {
            TransactionRequest::ForId { name, caller, request } => {
                self.serve_id(term, &name, &caller, request).await
            }
            TransactionRequest::List { filter, after } => {
                self.log.barrier().await?;
                Ok(TransactionAnswer::Described(self.list(&filter, after.as_ref())))
            }
            TransactionRequest::Find { open } => {
                self.log.barrier().await?;
                let state = self.log.state();
                let find = |(producer, partition)| {
                    let (name, id) = state.find_active(producer)?;
                    id.partitions()
                        .any(|other| other == partition)
                        .then(|| ((producer, partition), Arc::clone(name)))
                };
                Ok(TransactionAnswer::Found(open.into_iter().filter_map(find).collect()))
            }
            TransactionRequest::Hold { id, partitions, time } => {
                let deadline = Instant::now() + time.min(HOLD_TIME_MAX);
                self.holds.begin(id, Hold { term, partitions: partitions.clone(), deadline }).await;
                // Follows each commit that was proposed before, even if its request was cancelled.
                let _ = self.log.propose(term, Command::NoOp).await?;
                loop {
                    let unwritten = self.unwritten_commit(&partitions);
                    if unwritten.is_none() || Instant::now() >= deadline {
                        return Ok(TransactionAnswer::Held { unwritten });
                    }
                    sleep(HOLD_CHECK_INTERVAL).await;
                }
            }
            TransactionRequest::Release { id } => {
                let has_lasted = self.holds.release(id, term);
                // Proves that no other leader has decided anything meanwhile.
                let _ = self.log.propose(term, Command::NoOp).await?;
                Ok(TransactionAnswer::Released { has_lasted })
            }
        }
    }

    /// A transactional id whose commit may lack its marker in one of these partitions.
    fn unwritten_commit(&self, partitions: &BTreeSet<PartitionId>) -> Option<Arc<str>> {
        let state = self.log.state();
        let mut commits = state.active().filter(|(_, id)| id.state() == TransactionState::PrepareCommit);
        let is_written = |ending: Ending| ending.remaining.borrow().is_disjoint(partitions);
        commits.find(|(name, _)| !self.ending(name).is_some_and(is_written)).map(|(name, _)| Arc::clone(name))
    }

    async fn serve_id(
        &self,
        term: Term,
        name: &Arc<str>,
        caller: &Caller,
        request: IdRequest,
    ) -> Result<TransactionAnswer, ApiError> {
        let request_for =
            |operation| Request { name: Arc::clone(name), caller: caller.clone(), written: None, operation };
        match request {
            IdRequest::Init { timeout, current } => {
                let fresh_id = self.context.producer_ids.fresh_id().await?;
                let response =
                    self.change(term, request_for(Operation::Init { timeout, current, fresh_id })).await?;
                // The new instance may read what the former one has written.
                self.wait_until_written(name, Instant::now() + BUSY_WAIT).await?;
                Ok(TransactionAnswer::Producer {
                    producer: response.producer,
                    last_outcome: response.last_outcome,
                })
            }
            IdRequest::Add { producer, partitions, protocol } => {
                let request = request_for(Operation::Add { producer, partitions });
                let response = match self.log.state().check(&request) {
                    // The epoch identifies the transaction. If that has ended under a newer leader, its marker keeps the
                    // batch out, or aborts it. In the old protocol, the client may mean its next transaction.
                    Ok(Some(response)) if protocol == Protocol::New => response,
                    _ => self.change(term, request).await?,
                };
                Ok(TransactionAnswer::Number { number: response.number, missing: Vec::new() })
            }
            IdRequest::Verify { producer, partitions } => {
                self.verify(name, caller, producer, &partitions).await
            }
            IdRequest::End { producer, outcome, protocol } => {
                let end = Operation::End { producer, outcome, protocol };
                let response = self.change(term, request_for(end)).await?;
                Ok(TransactionAnswer::Producer {
                    producer: response.producer,
                    last_outcome: response.last_outcome,
                })
            }
            IdRequest::WaitUntilWritten => {
                self.wait_until_written(name, Instant::now() + WRITTEN_WAIT).await?;
                Ok(TransactionAnswer::Done)
            }
            IdRequest::Abort => {
                let id = self.current_id(name, caller).await?;
                if !self.abort(term, name, id.producer().id, id.number()).await? {
                    let message = format!("the transactional id {name:?} has no open transaction");
                    return Err(ApiError::new(Reason::TransactionState, message));
                }
                self.context.ended.aborted.fetch_add(1, Ordering::Relaxed);
                tracing::info!(transactional_id = &**name, "transaction aborted on request");
                // It is aborted even if its markers take longer.
                drop(self.wait_until_written(name, Instant::now() + BUSY_WAIT).await);
                Ok(TransactionAnswer::Done)
            }
            IdRequest::Describe => {
                let id = self.current_id(name, caller).await?;
                Ok(TransactionAnswer::Described(vec![self.describe(name, &id)]))
            }
        }
    }

    /// Commits a request of a producer, unless it would change nothing. Waits for the markers of the previous transaction.
    async fn change(&self, term: Term, mut request: Request) -> Result<Response, ApiError> {
        let deadline = Instant::now() + BUSY_WAIT;
        let mut is_current = false;
        loop {
            request.written = self.ending(&request.name).and_then(|ending| ending.written_marker());
            let checked = self.log.state().check(&request).transpose();
            let result = match checked {
                None => self.propose(term, &request).await?,
                // A former leader would give a wrong answer.
                Some(result) if !is_current && result != Err(TransactionError::Busy) => {
                    self.log.barrier().await?;
                    is_current = true;
                    continue;
                }
                Some(result) => result,
            };
            match result {
                Err(TransactionError::Busy) => self.wait_until_written(&request.name, deadline).await?,
                result => return result.map_err(|error| transaction_error(&request.name, error)),
            }
        }
    }

    async fn propose(
        &self,
        term: Term,
        request: &Request,
    ) -> Result<Result<Response, TransactionError>, ApiError> {
        let is_in = |partitions: &BTreeSet<PartitionId>| {
            let state = self.log.state();
            state.get(&request.name).is_some_and(|id| id.partitions().any(|id| partitions.contains(&id)))
        };
        // Aborts need no hold: a cut lacks an aborted transaction just like an open one.
        let _proposing = match request.operation {
            Operation::End { outcome: TransactionOutcome::Commit, .. } => Some(self.holds.admit(is_in).await),
            _ => None,
        };
        let result = self.log.propose(term, Command::Request(request.clone())).await?;
        let result = result.transpose().ok_or_else(unexpected_answer)?;
        if let Ok(Response { marker: Some(marker), .. }) = result {
            self.ending(&request.name);
            let counter = match marker.outcome {
                TransactionOutcome::Commit => &self.context.ended.committed,
                TransactionOutcome::Abort => &self.context.ended.aborted,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Ok(result)
    }

    /// Only a refusal needs a barrier. A former leader may confirm a transaction that has ended, but a producer can only
    /// have begun its next one after all markers were written. The partition then refuses the number.
    async fn verify(
        &self,
        name: &str,
        caller: &Caller,
        producer: Producer,
        partitions: &[PartitionId],
    ) -> Result<TransactionAnswer, ApiError> {
        let mut verified = self.log.state().verify(name, caller, producer, partitions);
        if !verified.as_ref().is_ok_and(|(_, missing)| missing.is_empty()) {
            self.log.barrier().await?;
            verified = self.log.state().verify(name, caller, producer, partitions);
        }
        let (number, missing) = verified.map_err(|error| transaction_error(name, error))?;
        Ok(TransactionAnswer::Number { number, missing })
    }

    /// Aborts a transaction, and fences its producer. Returns whether it was still open.
    async fn abort(
        &self,
        term: Term,
        name: &Arc<str>,
        producer: ProducerId,
        number: TransactionNumber,
    ) -> Result<bool, ApiError> {
        let command = Command::Abort { name: Arc::clone(name), producer, number };
        let response = self.log.propose(term, command).await?.ok().flatten();
        self.ending(name);
        Ok(response.is_some())
    }

    /// The ending transaction of an id, if it has one and this node serves the shard. Starts to write its markers, unless
    /// that has been done in this term.
    fn ending(&self, name: &Arc<str>) -> Option<Ending> {
        let mut endings = self.endings();
        let Endings { by_name, writers } = endings.as_mut()?;
        // Under the lock, so that an older transaction never replaces a newer one.
        let state = self.log.state();
        let id = state.get(name)?;
        let marker = id.marker()?;
        if let Some(ending) = by_name.get(name).filter(|ending| ending.marker == marker) {
            return Some(ending.clone());
        }
        let markers = self.context.markers.upgrade()?;
        let (progress, remaining) = watch::channel(id.partitions().collect());
        writers.spawn(async move { markers.write_markers(marker, &progress).await }.boxed());
        let ending = Ending { marker, remaining, since: Instant::now() };
        by_name.insert(Arc::clone(name), ending.clone());
        Some(ending)
    }

    /// Returns once the ending transaction of an id has all its markers, or at once if there is none.
    async fn wait_until_written(&self, name: &Arc<str>, deadline: Instant) -> Result<(), ApiError> {
        let Some(mut ending) = self.ending(name) else {
            return if self.endings().is_some() {
                Ok(())
            } else {
                Err(no_shard_leader::<TransactionShardState>())
            };
        };
        match timeout_at(deadline, ending.remaining.wait_for(BTreeSet::is_empty)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(no_shard_leader::<TransactionShardState>()),
            Err(_) => Err(transaction_error(name, TransactionError::Busy)),
        }
    }

    /// Does the leader's periodic work. A command that fails is proposed again in the next round. Never returns.
    async fn maintain(&self, term: Term) {
        let mut states = self.log.follow();
        let mut deadlines = Deadlines::new();
        loop {
            let written = self.written_markers();
            for markers in written.chunks(CHANGES_AT_ONCE) {
                drop(self.log.propose(term, Command::Written { markers: markers.to_vec() }).await);
            }
            self.abort_after_timeouts(term, &mut deadlines).await;
            let before = Timestamp::new(self.log.append_time().get().saturating_sub(millis(IDLE_TIME_MAX)));
            if self.log.state().has_expired(before) {
                drop(self.log.propose(term, Command::Expire { before }).await);
            }
            let is_idle = states.borrow_and_update().active().next().is_none();
            if is_idle {
                // Either way, the next round follows.
                let _ = timeout(IDLE_INTERVAL, next_change(&mut states)).await;
            }
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    /// The ending transactions that have all their markers. Also starts the markers of those that no request has started:
    /// of a former term, or of a request that was cancelled.
    fn written_markers(&self) -> Vec<(Arc<str>, Marker)> {
        if let Some(Endings { by_name, writers }) = self.endings().as_mut() {
            let state = self.log.state();
            by_name.retain(|name, ending| {
                state.get(name).and_then(TransactionalId::marker) == Some(ending.marker)
            });
            while writers.try_join_next().is_some() {}
        }
        let state = self.log.state();
        let ending = state.active().filter(|(_, id)| !id.is_open());
        let names: BTreeSet<&Arc<str>> = ending.map(|(name, _)| name).collect();
        names
            .into_iter()
            .filter_map(|name| Some((Arc::clone(name), self.ending(name)?.written_marker()?)))
            .collect()
    }

    /// A timeout counts from the round that first sees the transaction. A new leader therefore grants all of it again.
    async fn abort_after_timeouts(&self, term: Term, deadlines: &mut Deadlines) {
        let now = Instant::now();
        let known = std::mem::take(deadlines);
        let mut expired = BTreeMap::new();
        for (name, id) in self.log.state().active().filter(|(_, id)| id.is_open()) {
            let key = (id.producer().id, id.number().get());
            let deadline = known.get(&key).copied().unwrap_or_else(|| now + id.timeout());
            deadlines.insert(key, deadline);
            if deadline <= now {
                expired.insert(Arc::clone(name), (id.producer().id, id.number()));
            }
        }
        let aborts = stream::iter(expired).for_each_concurrent(
            CHANGES_AT_ONCE,
            |(name, (producer, number))| async move {
                if self.abort(term, &name, producer, number).await == Ok(true) {
                    self.context.ended.timed_out.fetch_add(1, Ordering::Relaxed);
                    tracing::info!(transactional_id = &*name, "transaction aborted after its timeout");
                }
            },
        );
        aborts.boxed().await;
    }

    /// An id that the caller may use, after a barrier.
    async fn current_id(&self, name: &str, caller: &Caller) -> Result<TransactionalId, ApiError> {
        self.log.barrier().await?;
        let id = self.log.state().get(name).cloned().ok_or_else(|| not_found(name))?;
        id.check_owner(caller).map_err(|error| transaction_error(name, error))?;
        Ok(id)
    }

    fn describe(&self, name: &Arc<str>, id: &TransactionalId) -> TransactionDescription<PartitionId> {
        let partitions = match id.marker().and_then(|_| self.ending(name)) {
            Some(ending) => ending.remaining.borrow().iter().copied().collect(),
            None => id.partitions().collect(),
        };
        TransactionDescription {
            name: Arc::clone(name),
            owner: id.owner().cloned(),
            id: id.producer().id,
            epoch: id.producer().epoch,
            state: id.state(),
            timeout: id.timeout(),
            started_at: id.started_at(),
            age: id.started_at().map(|start| time_between(start, self.log.append_time())),
            partitions,
        }
    }

    fn list(
        &self,
        filter: &TransactionFilter,
        after: Option<&Arc<str>>,
    ) -> Vec<TransactionDescription<PartitionId>> {
        let now = self.log.append_time();
        let producers: BTreeSet<ProducerId> = filter.producers.iter().copied().collect();
        let is_selected = |id: &TransactionalId| {
            let age = id.started_at().map(|start| time_between(start, now));
            (filter.states.is_empty() || filter.states.contains(&id.state()))
                && (producers.is_empty() || producers.contains(&id.producer().id))
                && age >= filter.min_age
        };
        let state = self.log.state();
        let selected: BTreeMap<_, _> =
            state.iter().filter(|(name, id)| Some(*name) > after && is_selected(id)).collect();
        let mut bytes = 0;
        let fitting = selected.into_iter().take_while(|(name, id)| {
            let fits = bytes < LIST_BYTES;
            bytes += id.size_bytes(name);
            fits
        });
        fitting.map(|(name, id)| self.describe(name, id)).collect()
    }

    /// The open and ending transactions, in no particular order.
    pub(super) fn active(&self) -> Vec<ActiveTransaction> {
        let active = |(name, id)| ActiveTransaction {
            description: self.describe(name, id),
            ending_for: self.ending(name).map(|ending| ending.since.elapsed()),
        };
        let state = self.log.state();
        state.active().map(active).collect()
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Zero if `end` is the earlier time.
pub(crate) fn time_between(start: Timestamp, end: Timestamp) -> Duration {
    Duration::from_millis(end.get().saturating_sub(start.get()).try_into().unwrap_or_default())
}
