//! The proposer of a partition: the one task that decides which batches enter its log.
//!
//! It checks each batch against the state at the end of the log, including the entries that it has proposed but that
//! openraft has not appended yet. It keeps no copy of this state, because other entries change it too: trims, imports and
//! changes of the archive. It derives the state for each batch ([`InFlightProposals::proposed_end`]).
//!
//! Each proposal names the term and the base offset that it was checked for. If the term has changed, openraft rejects the
//! entry. If the log ends at another offset, the entry is stored as a blank one, and the proposer checks the batch again.

use super::group::RaftGroup;
use super::types::{LogEntry, OutcomeCallback, Types};
use crate::produce::{Original, Outcome, Proposal};
use crate::settings::{IN_FLIGHT_BYTES_MAX, UNSYNCED_BYTES_MAX};
use crate::transactions::{check_marker, check_transaction};
use crate::{Acks, Produce, ProduceError, Produced};
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::raft::ClientWriteResult;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use varve_env::LogLimiter;
use varve_env::telemetry::Stage;
use varve_storage::{EndState, Entry, LogId, PartitionLog, ProducerCheck, TransactionLimits};
use varve_types::{Batch, Index, NodeId, Offset, ProducerId, Term, Timestamp};

/// How long rejected proposals are retried before their callers get `NotLeader`.
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause between such retries.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// How long the disk of this node may take to sync an entry that the others have committed. Limits the memory of a node
/// that leads many partitions, each of which stays below [`UNSYNCED_BYTES_MAX`].
const UNSYNCED_TIME_MAX: Duration = Duration::from_secs(5);
/// How long proposals wait for a slow disk of this node before another replica is asked to lead.
const SLOW_DISK_TIME_MAX: Duration = Duration::from_secs(1);
/// A warning is logged if this node's clock is behind the newest append time by more than this.
const CLOCK_LAG_MS_MAX: i64 = 60_000;

/// Decides which batches enter the log of a partition while this replica leads.
pub(crate) struct Proposer {
    group: Arc<RaftGroup>,
    in_flight: Arc<InFlightProposals>,
    /// The term in which this replica leads, at the last call of [`Proposer::check_leadership`].
    term: Option<Term>,
    /// Whether the slow clock of this node was logged in this term.
    clock_warned: bool,
    /// Limits the warnings about refused transactions.
    transaction_warnings: LogLimiter,
    /// When openraft began to reject proposals; reset by each append, and in each term.
    rejected_since: Option<Instant>,
    /// Earliest time of the next retry. Without a pause, immediate rejections would cause a busy loop.
    retry_at: Instant,
    synced: watch::Receiver<Offset>,
    /// A committed entry that this node had not synced, and when this was noticed.
    unsynced: Option<(Index, Instant)>,
}

impl Proposer {
    pub(crate) fn new(group: Arc<RaftGroup>) -> Self {
        let in_flight = InFlightProposals::new(group.log().clone());
        let synced = group.synced.clone();
        Self {
            group,
            in_flight,
            term: None,
            clock_warned: false,
            transaction_warnings: LogLimiter::default(),
            rejected_since: None,
            retry_at: Instant::now(),
            synced,
            unsynced: None,
        }
    }

    /// Handles proposals until the last sender is dropped or the replica stops.
    pub(crate) async fn run(mut self, mut proposals: mpsc::UnboundedReceiver<Box<Proposal>>) {
        let mut leadership = self.group.leadership();
        let in_flight = Arc::clone(&self.in_flight);
        let mut hand_over_at = None;
        let mut in_burst = false;
        loop {
            self.check_leadership();
            let now = Instant::now();
            let is_disk_behind = self.is_disk_behind(now);
            hand_over_at = is_disk_behind.then(|| hand_over_at.unwrap_or(now + SLOW_DISK_TIME_MAX));
            if in_flight.has_rejected() && now >= self.retry_at {
                self.retry_at = now + RETRY_PAUSE;
                self.retry_rejected().await;
            }
            let awaits_sync = is_disk_behind || in_flight.awaits_sync();
            // Rejected proposals are retried first, so that no later one overtakes them.
            let takes_more = !is_disk_behind && !in_flight.has_rejected();
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() || self.group.has_stopped() { break },
                () = in_flight.newly_rejected.notified() => {}
                changed = self.synced.changed(), if awaits_sync => match changed {
                    Ok(()) => in_flight.acknowledge_synced(*self.synced.borrow_and_update()),
                    Err(_) => break,
                },
                () = tokio::time::sleep_until(hand_over_at.unwrap_or(now)), if is_disk_behind => {
                    hand_over_at = None;
                    // Fails if no other replica can lead.
                    drop(self.group.transfer_leadership(None).await);
                }
                proposal = proposals.recv(), if takes_more => match proposal {
                    Some(proposal) => {
                        // The first batch of a burst waits until the callers of the others have enqueued theirs, so
                        // that openraft appends them all at once.
                        if !in_burst && proposals.is_empty() {
                            after_ready_tasks().await;
                        }
                        in_burst = !proposals.is_empty();
                        self.propose(proposal).await;
                    }
                    None => break,
                },
                () = tokio::time::sleep_until(self.retry_at), if in_flight.has_rejected() => {}
            }
        }
        // The replica has stopped: reject what waits for a retry, and what is still queued.
        for proposal in in_flight.take_rejected() {
            proposal.finish(Err(self.stop_error()));
        }
        proposals.close();
        while let Some(proposal) = proposals.recv().await {
            proposal.finish(Err(self.stop_error()));
        }
    }

    /// Whether this node leads, and its disk is so far behind those of its followers that no more batches are accepted.
    fn is_disk_behind(&mut self, now: Instant) -> bool {
        let log = self.group.log();
        if self.term.is_none() {
            self.unsynced = None;
            return false;
        }
        let synced = log.durable_index();
        let committed = self.group.state().borrow().next_index.prev();
        if self.unsynced.is_none_or(|(index, _)| synced >= Some(index)) {
            self.unsynced = committed.filter(|index| synced < Some(*index)).map(|index| (index, now));
        }
        let is_late = self.unsynced.is_some_and(|(_, since)| now - since >= UNSYNCED_TIME_MAX);
        is_late || log.queued_bytes() >= UNSYNCED_BYTES_MAX
    }

    /// Updates the term in which this replica leads. If it has changed, answers the proposals in flight.
    fn check_leadership(&mut self) {
        let term = self.group.leading();
        if self.term != term {
            self.term = term;
            self.clock_warned = false;
            self.rejected_since = None;
            self.in_flight.abandon_all();
        }
    }

    /// Checks rejected proposals again, once no proposal is in flight: only then is the end of the log final.
    async fn retry_rejected(&mut self) {
        if self.in_flight.take_appended() {
            self.rejected_since = None;
        }
        let since = *self.rejected_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= RETRY_TIME_MAX {
            let leader = self.group.leader();
            // Those in flight first: one that was rejected later would be appended after newer batches.
            self.in_flight.abandon_all();
            for proposal in self.in_flight.take_rejected() {
                proposal.finish(Err(ProduceError::NotLeader { leader }));
            }
            self.rejected_since = None;
        } else if self.in_flight.is_empty() {
            for proposal in self.in_flight.take_rejected() {
                self.propose(proposal).await;
            }
        }
    }

    /// Checks a batch and passes it to openraft, or answers the caller.
    async fn propose(&mut self, mut proposal: Box<Proposal>) {
        self.group.wake().await;
        self.check_leadership();
        let term = match self.check_writable(&proposal.produce.batch) {
            Ok(term) => term,
            Err(error) => return proposal.finish(Err(error)),
        };
        let producer = proposal.produce.batch.producer().map(|(id, ..)| id);
        let Some((end, limits)) = self.in_flight.proposed_end(producer) else {
            return self.in_flight.retry_later(proposal);
        };
        let append_time = self.append_time(end.last_append_time);
        match check_batch(&end, &proposal.produce, limits) {
            Ok(None) => {}
            Ok(Some(duplicate)) => return proposal.answer(duplicate),
            Err(error) => {
                if matches!(error, ProduceError::TooManyTransactions)
                    && let Some(skipped) = self.transaction_warnings.record()
                {
                    let partition = self.group.id();
                    tracing::warn!(
                        %partition,
                        skipped,
                        "the partition refuses new transactions, because too many are open, or aborted and not yet \
                         archived: see the limits in docs/transactions.md"
                    );
                }
                return proposal.answer(Outcome::Done(Err(error.into())));
            }
        }
        // The proposal keeps the batch for a retry. Both copies share the bytes.
        proposal.produce.batch = proposal.produce.batch.with_base_offset(end.next_offset);
        proposal.append_time = append_time;
        let entry =
            Entry::batch(LogId::new(term, end.next_index()), append_time, proposal.produce.batch.clone());
        // It shares its transactions with the log, which would have to copy them for its next change.
        drop(end);
        let produced = Produced::appended(entry.base_offset, entry.next_offset(), append_time);
        let timer = proposal.timer.time_stages(proposal.produce.trace);
        if let Some(timer) = &timer {
            timer.end(Stage::Queue);
        }
        let mut entry = LogEntry::proposed(entry);
        entry.timer = timer.clone();
        entry.trace = proposal.produce.trace;
        let answer_when_synced = match proposal.produce.acks {
            Acks::Quorum => None,
            // The transaction could otherwise be committed without the batch.
            _ if proposal.produce.batch.is_transactional() => None,
            Acks::Leader => {
                // The last sync may be of an earlier term, with a higher offset. It must not acknowledge this batch, so
                // it is handled before the batch is inserted.
                self.handle_last_sync();
                Some(produced)
            }
            Acks::None => {
                proposal.answer(Outcome::Done(Ok(Produced::UNKNOWN)));
                None
            }
        };
        let in_flight = self.in_flight.insert(proposal, answer_when_synced);
        let mut answer = OutcomeCallback::new(move |result: ClientWriteResult<Types>| {
            if let (Ok(_), Some(timer)) = (&result, timer) {
                timer.end(Stage::Apply);
            }
            in_flight.complete(result);
        });
        answer.timer = entry.timer.clone();
        // If openraft has stopped, it drops the callback, which answers the caller.
        drop(self.group.raft().write(entry).responder(answer).with_leader(term.get()).await);
    }

    /// Checks that this replica can append a batch, and returns its term.
    fn check_writable(&self, batch: &Batch) -> Result<Term, ProduceError> {
        let size_bytes = batch.size_bytes();
        let log = self.group.log();
        if let Some(reason) = log.stopped() {
            return Err(ProduceError::Stopped(reason));
        }
        // Checked before the disk, because that of the leader may have space.
        let term = self.term.ok_or_else(|| ProduceError::NotLeader { leader: self.group.leader() })?;
        // openraft blocks the whole group until an accepted entry is written, so entries that do not fit on the disk
        // must be rejected here. Those on their way to the log need space too: they are counted if space is short.
        let has_room = log.has_room_for_batch(size_bytes, IN_FLIGHT_BYTES_MAX)
            || log.has_room_for_batch(size_bytes, self.in_flight.unappended_bytes())
            || (batch.is_marker() && log.has_room_for_marker(size_bytes, self.in_flight.unappended_bytes()));
        if !has_room {
            return Err(ProduceError::DiskFull);
        }
        Ok(term)
    }

    /// Acknowledges the batches that this node has synced since the last call.
    fn handle_last_sync(&mut self) {
        let synced = self.synced.borrow_and_update();
        if synced.has_changed() {
            self.in_flight.acknowledge_synced(*synced);
        }
    }

    /// The append time for an entry that is proposed now. It never decreases. If this node's clock is far behind the
    /// newest append time, append times remain constant until the clock reaches it, which affects reads by time and
    /// retention. This is logged once per term.
    fn append_time(&mut self, newest: Timestamp) -> Timestamp {
        let now = self.group.agreed_time();
        let behind_ms = newest.get().saturating_sub(now.get());
        if behind_ms > CLOCK_LAG_MS_MAX && !self.clock_warned {
            self.clock_warned = true;
            let partition = self.group.id();
            let newest_ms = newest.get();
            let now_ms = now.get();
            tracing::warn!(
                %partition,
                behind_ms,
                newest_ms,
                now_ms,
                "this node's clock is behind the newest append time: append times remain constant until the clock \
                 reaches it; check the clocks of all nodes"
            );
        }
        now.max(newest)
    }

    fn stop_error(&self) -> ProduceError {
        self.group.log().stopped().map_or(ProduceError::ShuttingDown, ProduceError::Stopped)
    }
}

/// Checks a batch against the state at the end of the log: its producer, its transaction, and its expected offset.
/// Returns the answer to a duplicate, and `None` for a batch that may be appended.
fn check_batch(
    end: &EndState,
    produce: &Produce,
    limits: TransactionLimits,
) -> Result<Option<Outcome>, ProduceError> {
    if let Some(marker) = produce.batch.marker() {
        return Ok(check_marker(end, marker, produce));
    }
    // The retry of a conditional append finds its own first attempt at the expected offset, so the duplicate check
    // comes first.
    if let Some(duplicate) = find_duplicate(end, produce)? {
        return Ok(Some(duplicate));
    }
    check_transaction(end, produce, limits)?;
    match produce.expected_offset {
        Some(expected) if expected != end.next_offset => {
            Err(ProduceError::ExpectedOffsetMismatch { expected, actual: end.next_offset })
        }
        // The base offset may be close to the maximum: a follower accepts any offset at which the leader's log starts.
        _ if end.next_offset.checked_add(u64::from(produce.batch.record_count())).is_none() => {
            Err(ProduceError::Internal("the partition has no offsets left".to_owned()))
        }
        _ => Ok(None),
    }
}

/// Checks the producer of a batch. Returns the answer if the log already contains the batch, committed or not.
fn find_duplicate(end: &EndState, produce: &Produce) -> Result<Option<Outcome>, ProduceError> {
    let Some((id, epoch, sequence)) = produce.batch.producer() else { return Ok(None) };
    let record_count = produce.batch.record_count();
    match end.producers.check(id, epoch, sequence, record_count) {
        ProducerCheck::New => Ok(None),
        ProducerCheck::Duplicate { first_offset, next_offset, append_time, .. } => {
            let produced =
                Produced { duplicate: true, ..Produced::appended(first_offset, next_offset, append_time) };
            let of = Original { id, epoch, sequence, record_count, first_offset, next_offset };
            Ok(Some(Outcome::Duplicate { of, produced }))
        }
        ProducerCheck::OutOfOrder { expected } => {
            Err(ProduceError::OutOfOrderSequence { id, expected, found: sequence })
        }
        ProducerCheck::Fenced { current_epoch } => {
            Err(ProduceError::Fenced { id, found: epoch, current: current_epoch })
        }
        ProducerCheck::UnknownProducer if produce.accept_unknown_producer => Ok(None),
        ProducerCheck::UnknownProducer => Err(ProduceError::UnknownProducer { id }),
    }
}

/// Returns after the tasks that are ready now have run. Tokio runs a task that wakes itself after them, but one that
/// another task has woken before them. Unlike [`tokio::task::yield_now`], this does not poll the sockets.
async fn after_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The proposals that openraft has not answered yet, and those that wait for a retry.
#[derive(Debug)]
pub(crate) struct InFlightProposals {
    log: PartitionLog,
    table: Mutex<ProposalTable>,
    /// Notified when a proposal was rejected, and must be checked again.
    pub(crate) newly_rejected: Notify,
    /// Whether a batch was appended since the last call of `take_appended`.
    appended: AtomicBool,
}

/// The proposals by number, in the order in which they were proposed.
#[derive(Debug, Default)]
struct ProposalTable {
    next_number: u64,
    /// Proposals that openraft has not answered yet.
    in_flight: BTreeMap<u64, Box<Proposal>>,
    /// Proposals that were not appended and are to be checked again.
    rejected: BTreeMap<u64, Box<Proposal>>,
    /// The numbers and acknowledgements of the batches with [`Acks::Leader`], by the offset up to which this node must
    /// have synced.
    awaiting_sync: BTreeMap<Offset, (u64, Produced)>,
}

impl ProposalTable {
    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// The proposals in flight that a log with this end does not contain yet, the newest first.
    fn unappended(&self, end: Offset) -> impl Iterator<Item = &Proposal> {
        let newest_first = self.in_flight.values().rev().map(Box::as_ref);
        newest_first.take_while(move |proposal| proposal.produce.batch.base_offset() >= end)
    }
}

impl InFlightProposals {
    pub(crate) fn new(log: PartitionLog) -> Arc<Self> {
        let table = Mutex::default();
        let newly_rejected = Notify::new();
        Arc::new(Self { log, table, newly_rejected, appended: AtomicBool::new(false) })
    }

    /// Registers a proposal before openraft gets it. The caller passes the outcome to [`InFlightProposal::complete`].
    /// If `answer_when_synced` is set, the batch is acknowledged with it as soon as this node has synced the records.
    pub(crate) fn insert(
        self: &Arc<Self>,
        proposal: Box<Proposal>,
        answer_when_synced: Option<Produced>,
    ) -> InFlightProposal {
        let mut table = self.lock();
        let number = table.take_number();
        table.in_flight.insert(number, proposal);
        if let Some(produced) = answer_when_synced
            && let Some(next_offset) = produced.next_offset
        {
            table.awaiting_sync.insert(next_offset, (number, produced));
        }
        InFlightProposal { proposals: Arc::clone(self), number, completed: false }
    }

    /// The state at the end of the log after the batches in flight, as far as it matters for a batch of `producer`, and the
    /// limits that the transactions of other producers in flight leave to it. `None` while rejected proposals wait for
    /// their retry: a new one must not overtake them.
    fn proposed_end(&self, producer: Option<ProducerId>) -> Option<(EndState, TransactionLimits)> {
        // Locked first, so that each batch is in the table or in the state.
        let table = self.lock();
        if !table.rejected.is_empty() {
            return None;
        }
        let mut end = self.log.end_state_for(producer);
        let mut limits = self.log.transaction_limits();
        let appended_end = end.next_offset;
        let mut own = Vec::new();
        if producer.is_some() {
            for proposal in table.unappended(appended_end) {
                if proposal.produce.batch.producer().map(|(id, ..)| id) == producer {
                    own.push(proposal);
                } else if proposal.produce.transaction.is_some() {
                    // Only a batch with a number can begin a transaction.
                    limits.open_max = limits.open_max.saturating_sub(1);
                    limits.aborted_max = limits.aborted_max.saturating_sub(1);
                }
            }
        }
        for Proposal { produce, append_time, .. } in own.into_iter().rev() {
            let log_id = LogId::new(Term::default(), end.next_index());
            end.apply(&Entry::batch(log_id, *append_time, produce.batch.clone()), Some(&produce.batch), 1);
        }
        if let Some(newest) = table.unappended(appended_end).next() {
            end.next_offset = newest.produce.batch.last_offset().next();
            end.last_append_time = end.last_append_time.max(newest.append_time);
        }
        Some((end, limits))
    }

    /// Queues a proposal behind the rejected ones.
    fn retry_later(&self, proposal: Box<Proposal>) {
        let mut table = self.lock();
        let number = table.take_number();
        table.rejected.insert(number, proposal);
    }

    /// The size of the batches that openraft has received, but not appended to the log yet.
    fn unappended_bytes(&self) -> usize {
        let end = self.log.next_offset();
        self.lock().unappended(end).map(|proposal| proposal.produce.batch.size_bytes()).sum()
    }

    pub(crate) fn awaits_sync(&self) -> bool {
        !self.lock().awaiting_sync.is_empty()
    }

    /// Acknowledges the waiting batches whose records are below `end`, up to which this node has synced. All of them
    /// were appended. After a rejected batch, the later ones in flight become blank entries, because they were checked
    /// for higher offsets. So the log gets no more records before [`InFlightProposals::take_rejected`] is called.
    pub(crate) fn acknowledge_synced(&self, end: Offset) {
        let mut table = self.lock();
        while let Some(entry) = table.awaiting_sync.first_entry().filter(|entry| *entry.key() <= end) {
            let (number, produced) = entry.remove();
            if let Some(proposal) = table.in_flight.get_mut(&number) {
                proposal.answer(Outcome::Done(Ok(produced)));
            }
        }
    }

    /// Whether a batch was appended since the last call.
    pub(crate) fn take_appended(&self) -> bool {
        self.appended.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn has_rejected(&self) -> bool {
        !self.lock().rejected.is_empty()
    }

    /// Whether openraft has answered all proposals.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().in_flight.is_empty()
    }

    /// Removes the rejected proposals, in the order in which they were proposed. Their offsets are then assigned to
    /// other batches. A synced offset therefore no longer shows that a batch in flight was appended, and the batches
    /// that are in flight now are only acknowledged when they are committed.
    pub(crate) fn take_rejected(&self) -> impl ExactSizeIterator<Item = Box<Proposal>> + use<> {
        let mut table = self.lock();
        table.awaiting_sync.clear();
        std::mem::take(&mut table.rejected).into_values()
    }

    /// Answers all proposals in flight with an unknown outcome. None of them is retried.
    pub(crate) fn abandon_all(&self) {
        let abandoned = {
            let mut table = self.lock();
            table.awaiting_sync.clear();
            std::mem::take(&mut table.in_flight)
        };
        for proposal in abandoned.into_values() {
            proposal.finish(Err(self.unknown_outcome()));
        }
    }

    fn complete(&self, number: u64, result: ClientWriteResult<Types>) {
        let outcome = match result {
            Ok(response) => match response.data {
                Some(produced) => {
                    self.appended.store(true, Ordering::Relaxed);
                    Ok(produced)
                }
                // Stored as a blank entry.
                None => return self.reject(number),
            },
            Err(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
                // Not appended, and this replica may continue to lead.
                ForwardReason::LeaseExpired | ForwardReason::LeadershipTransfer => {
                    return self.reject(number);
                }
                ForwardReason::NotLeader => {
                    Err(ProduceError::NotLeader { leader: forward.leader_id.map(NodeId::new) })
                }
            },
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(self.unknown_outcome()),
            Err(error) => Err(ProduceError::Internal(error.to_string())),
        };
        self.finish(number, outcome);
    }

    /// Answers a proposal, unless [`InFlightProposals::abandon_all`] has answered it.
    fn finish(&self, number: u64, outcome: Result<Produced, ProduceError>) {
        let finished = self.lock().in_flight.remove(&number);
        if let Some(proposal) = finished {
            proposal.finish(outcome);
        }
    }

    /// Moves a proposal from `in_flight` to `rejected` under one lock. The proposer retries the rejected ones as soon as
    /// none is in flight: if this one was in neither map at that moment, later ones would overtake it.
    fn reject(&self, number: u64) {
        let mut table = self.lock();
        let Some(proposal) = table.in_flight.remove(&number) else { return };
        table.awaiting_sync.retain(|_, (of, _)| *of != number);
        table.rejected.insert(number, proposal);
        self.newly_rejected.notify_one();
    }

    /// The error for a proposal whose outcome is unknown.
    fn unknown_outcome(&self) -> ProduceError {
        self.log.stopped().map_or(ProduceError::CommitUnknown, ProduceError::Stopped)
    }

    fn lock(&self) -> MutexGuard<'_, ProposalTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A proposal that openraft has received.
#[derive(Debug)]
pub(crate) struct InFlightProposal {
    proposals: Arc<InFlightProposals>,
    number: u64,
    completed: bool,
}

impl InFlightProposal {
    pub(crate) fn complete(mut self, result: ClientWriteResult<Types>) {
        self.completed = true;
        self.proposals.complete(self.number, result);
    }
}

impl Drop for InFlightProposal {
    fn drop(&mut self) {
        // openraft has stopped without an answer.
        if !self.completed {
            self.proposals.finish(self.number, Err(self.proposals.unknown_outcome()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RejectedProduce;
    use crate::raft::tests::start_replica;
    use openraft::errors::ForwardToLeader;
    use std::thread;
    use tokio::sync::{Semaphore, oneshot};
    use varve_types::{BatchBuilder, Compression};

    /// A batch with one record, and the answer to its caller.
    fn proposal(group: &RaftGroup) -> (Box<Proposal>, oneshot::Receiver<Outcome>) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(Timestamp::new(5), None, Some(b"value"), &[]).unwrap();
        let batch = builder.build().unwrap();
        let produce = Produce {
            batch,
            expected_offset: None,
            acks: Acks::Leader,
            accept_unknown_producer: false,
            transaction: None,
            trace: None,
        };
        let (answer, outcome) = oneshot::channel();
        let in_flight_bytes = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let timer = group.metrics().start_timer();
        let append_time = Timestamp::default();
        (Box::new(Proposal { produce, answer: Some(answer), in_flight_bytes, timer, append_time }), outcome)
    }

    /// openraft's answer to a proposal that is then retried.
    fn lease_expired() -> ClientWriteResult<Types> {
        let forward = ForwardToLeader { reason: ForwardReason::LeaseExpired, ..ForwardToLeader::empty() };
        Err(ClientWriteError::ForwardToLeader(forward))
    }

    #[tokio::test]
    async fn tasks_that_are_ready_run_first() {
        let has_run = Arc::new(AtomicBool::new(false));
        let set_by_other = Arc::clone(&has_run);
        let waiting = tokio::spawn(async move {
            after_ready_tasks().await;
            has_run.load(Ordering::Relaxed)
        });
        drop(tokio::spawn(async move { set_by_other.store(true, Ordering::Relaxed) }));
        assert!(waiting.await.unwrap());
    }

    #[tokio::test]
    async fn a_proposal_that_waits_for_a_retry_is_rejected_when_the_replica_stops() {
        let (_storage, group) = start_replica(None).await;
        let mut proposer = Proposer::new(Arc::clone(&group));
        // The replica stops before the retry.
        proposer.retry_at = Instant::now() + Duration::from_secs(3600);
        let (proposal, outcome) = proposal(&group);
        proposer.in_flight.insert(proposal, None).complete(lease_expired());
        let (_sender, queue) = mpsc::unbounded_channel();
        let running = tokio::spawn(proposer.run(queue));
        group.stop().await;
        let outcome =
            tokio::time::timeout(Duration::from_secs(30), outcome).await.expect("the proposer answers");
        assert!(
            matches!(
                outcome,
                Ok(Outcome::Done(Err(RejectedProduce { error: ProduceError::ShuttingDown, .. })))
            ),
            "{outcome:?}"
        );
        running.abort();
    }

    #[tokio::test]
    async fn rejections_of_an_earlier_term_do_not_shorten_the_time_for_retries() {
        let (_storage, group) = start_replica(None).await;
        let mut proposer = Proposer::new(group);
        // This replica no longer leads.
        proposer.term = Some(Term::new(1));
        proposer.rejected_since = Some(Instant::now());
        proposer.check_leadership();
        assert_eq!(proposer.rejected_since, None);
    }

    /// It would be appended after newer batches of its producer.
    #[tokio::test]
    async fn a_batch_in_flight_is_not_retried_after_an_earlier_one_was_given_up() {
        let (_storage, group) = start_replica(None).await;
        let mut proposer = Proposer::new(Arc::clone(&group));
        let (earlier, _) = proposal(&group);
        let (later, mut outcome) = proposal(&group);
        proposer.in_flight.insert(earlier, None).complete(lease_expired());
        let in_flight = proposer.in_flight.insert(later, None);
        proposer.rejected_since = Instant::now().checked_sub(RETRY_TIME_MAX);
        proposer.retry_rejected().await;
        in_flight.complete(lease_expired());
        assert!(!proposer.in_flight.has_rejected(), "the batch waits for a retry");
        let outcome = outcome.try_recv();
        assert!(
            matches!(
                outcome,
                Ok(Outcome::Done(Err(RejectedProduce { error: ProduceError::CommitUnknown, .. })))
            ),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    async fn a_new_proposal_is_retried_after_a_rejected_one() {
        let (_storage, group) = start_replica(None).await;
        let proposals = InFlightProposals::new(group.log().clone());
        let in_flight = proposals.insert(proposal(&group).0, None);
        assert_eq!(proposals.proposed_end(None).unwrap().0.next_offset, Offset::new(1));
        in_flight.complete(lease_expired());
        assert!(proposals.proposed_end(None).is_none());
        let (mut later, _) = proposal(&group);
        later.produce.acks = Acks::Quorum;
        proposals.retry_later(later);
        let retried: Vec<_> = proposals.take_rejected().map(|proposal| proposal.produce.acks).collect();
        assert_eq!(retried, [Acks::Leader, Acks::Quorum]);
        assert_eq!(proposals.proposed_end(None).unwrap().0.next_offset, Offset::new(0));
    }

    /// The proposer must not retry a later proposal before one that is being rejected.
    #[tokio::test]
    async fn a_proposal_that_is_being_rejected_is_never_missing() {
        const PROPOSALS: usize = 10_000;
        let (_storage, group) = start_replica(None).await;
        let proposals = InFlightProposals::new(group.log().clone());
        let in_flight: Vec<_> = (0..PROPOSALS).map(|_| proposals.insert(proposal(&group).0, None)).collect();
        let rejecting = thread::spawn(move || {
            in_flight.into_iter().for_each(|proposal| proposal.complete(lease_expired()))
        });
        loop {
            let is_last_check = rejecting.is_finished();
            let table = proposals.lock();
            assert_eq!(table.in_flight.len() + table.rejected.len(), PROPOSALS);
            if is_last_check {
                break;
            }
        }
    }

    #[tokio::test]
    async fn a_sync_does_not_acknowledge_a_batch_after_one_that_was_given_up() {
        let (_storage, group) = start_replica(None).await;
        let proposals = InFlightProposals::new(group.log().clone());
        let (earlier, _) = proposal(&group);
        proposals.insert(earlier, None).complete(lease_expired());
        let (later, mut outcome) = proposal(&group);
        let produced = Produced::appended(Offset::new(1), Offset::new(2), Timestamp::new(5));
        let _in_flight = proposals.insert(later, Some(produced));
        assert_eq!(proposals.take_rejected().len(), 1);
        // The sync of a later batch, which got the offset of the earlier one.
        proposals.acknowledge_synced(Offset::new(2));
        assert!(outcome.try_recv().is_err(), "the batch was stored as a blank entry");
    }
}
