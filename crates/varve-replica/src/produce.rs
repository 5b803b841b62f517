//! Producing to a partition: the request, its acknowledgement, and how a caller waits for it.

use crate::metrics::ProposalTimer;
use crate::status::CommitState;
use crate::{ProduceError, Progress};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use varve_env::telemetry::TraceContext;
use varve_storage::{PartitionLog, ProducerCheck};
use varve_types::{Batch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TransactionNumber};

/// When a produced batch is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acks {
    /// When a majority of the replicas has synced it to disk.
    #[default]
    Quorum,
    /// When the leader has synced it to disk. A leader failure may lose it.
    Leader,
    /// At once, before it is appended. The offset is unknown.
    None,
}

/// A batch to append.
#[derive(Clone, Debug)]
pub struct Produce {
    /// The batch, already validated.
    pub batch: Batch,
    /// If set, the batch is only appended if its first record gets this offset.
    pub expected_offset: Option<Offset>,
    /// When the batch is acknowledged.
    pub acks: Acks,
    /// Whether any sequence number is valid if the partition does not know the producer. Kafka's clients continue their
    /// numbers after a pause in which the partition has forgotten them.
    pub accept_unknown_producer: bool,
    /// The transaction that, according to its coordinator, contains this partition. A transactional batch needs it unless
    /// its transaction is [open](crate::Partition::is_transaction_open) here. Such a batch always waits for a majority.
    pub transaction: Option<TransactionNumber>,
    /// The trace that the request belongs to, if it is recorded.
    pub trace: Option<TraceContext>,
}

/// A batch that was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Produced {
    /// Offset of the first record; `None` with [`Acks::None`].
    pub first_offset: Option<Offset>,
    /// Offset after the last record; `None` with [`Acks::None`].
    pub next_offset: Option<Offset>,
    /// Append time by the leader's clock, never earlier than that of the previous batch; `None` with [`Acks::None`].
    pub append_time: Option<Timestamp>,
    /// Whether an earlier attempt had already appended the batch.
    pub duplicate: bool,
}

impl Produced {
    /// The acknowledgement of [`Acks::None`].
    pub(crate) const UNKNOWN: Self =
        Self { first_offset: None, next_offset: None, append_time: None, duplicate: false };

    /// The acknowledgement of a batch that this attempt has appended.
    pub(crate) fn appended(first_offset: Offset, next_offset: Offset, append_time: Timestamp) -> Self {
        Self {
            first_offset: Some(first_offset),
            next_offset: Some(next_offset),
            append_time: Some(append_time),
            duplicate: false,
        }
    }
}

/// A batch that was not acknowledged. Returns the batch where possible, so that a caller can retry without a copy.
#[derive(Debug)]
pub struct RejectedProduce {
    /// Why the batch was rejected, or that its outcome is unknown.
    pub error: ProduceError,
    /// The batch, if it can be returned. If `error` reports an unknown outcome, it may have been appended.
    pub produce: Option<Produce>,
}

impl From<ProduceError> for RejectedProduce {
    fn from(error: ProduceError) -> Self {
        Self { error, produce: None }
    }
}

/// The proposer's answer to a produced batch.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The batch was committed or rejected.
    Done(Result<Produced, RejectedProduce>),
    /// The batch is a duplicate of one in the log that may not be committed yet.
    Duplicate { of: Original, produced: Produced },
}

/// The first attempt of an idempotent producer's batch, which is in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Original {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    pub(crate) sequence: Sequence,
    pub(crate) record_count: u32,
    pub(crate) first_offset: Offset,
    pub(crate) next_offset: Offset,
}

/// A batch that was queued for the proposer. Dropping this does not cancel the batch.
#[derive(Debug)]
#[must_use = "the batch may still be rejected"]
pub struct Pending {
    pub(crate) outcome: oneshot::Receiver<Outcome>,
    pub(crate) commit: CommitWaiter,
}

impl Pending {
    /// Waits for the acknowledgement. The caller sets a timeout; after it, the outcome of the batch is unknown.
    ///
    /// # Errors
    /// If the batch was rejected, or its outcome is unknown.
    pub async fn wait(self) -> Result<Produced, ProduceError> {
        self.wait_or_return().await.map_err(|rejected| rejected.error)
    }

    /// Like [`Pending::wait`], but returns a rejected batch to the caller.
    ///
    /// # Errors
    /// As [`Pending::wait`].
    pub async fn wait_or_return(mut self) -> Result<Produced, RejectedProduce> {
        match self.outcome.await {
            Ok(Outcome::Done(result)) => result,
            Ok(Outcome::Duplicate { of, produced }) => {
                self.commit.wait_for(&of).await?;
                Ok(produced)
            }
            // The proposer has stopped; the batch may be in the log.
            Err(_) => Err(ProduceError::CommitUnknown.into()),
        }
    }
}

/// A produced batch until its commit, and the answer that its caller waits for.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) produce: Produce,
    /// `None` once the caller has its answer: with [`Acks::Leader`] and [`Acks::None`], before the commit.
    pub(crate) answer: Option<oneshot::Sender<Outcome>>,
    /// The batch's part of [`IN_FLIGHT_BYTES_MAX`](crate::IN_FLIGHT_BYTES_MAX).
    pub(crate) in_flight_bytes: OwnedSemaphorePermit,
    /// Measures the time until the commit.
    pub(crate) timer: ProposalTimer,
    /// Set by the proposer, like the base offset of the batch.
    pub(crate) append_time: Timestamp,
}

impl Proposal {
    /// Answers the caller, unless it already has an answer.
    pub(crate) fn answer(&mut self, outcome: Outcome) {
        if let Some(answer) = self.answer.take() {
            // Sending fails if the caller has stopped waiting.
            drop(answer.send(outcome));
        }
    }

    /// Ends a proposal that was committed or has failed, and answers the caller.
    pub(crate) fn finish(self, result: Result<Produced, ProduceError>) {
        let Self { produce, answer, in_flight_bytes, timer, .. } = self;
        drop(in_flight_bytes);
        timer.finish(result.is_ok());
        if let Some(answer) = answer {
            let result = result.map_err(|error| RejectedProduce { error, produce: Some(produce) });
            drop(answer.send(Outcome::Done(result)));
        }
    }
}

/// Waits until a batch that is already in the log is committed.
#[derive(Clone, Debug)]
pub(crate) struct CommitWaiter {
    pub(crate) state: watch::Receiver<CommitState>,
    pub(crate) log: PartitionLog,
}

impl CommitWaiter {
    /// Returns once the batch, which was in the log before this call, is committed. Does not wait beyond a change of
    /// the leader.
    pub(crate) async fn wait_for(&mut self, original: &Original) -> Result<(), ProduceError> {
        let Progress { leader, term, .. } = self.state.borrow().progress;
        let ended = self.state.wait_for(|state| {
            let progress = &state.progress;
            let leader_changed = progress.leader != leader || progress.term != term;
            progress.high_watermark >= original.next_offset || leader_changed || state.stopped
        });
        let high_watermark = match ended.await {
            Ok(state) => state.progress.high_watermark,
            Err(_) => return Err(ProduceError::CommitUnknown),
        };
        // A new leader may have truncated the batch and appended another one in its place.
        if high_watermark >= original.next_offset && self.is_in_log(original) {
            Ok(())
        } else {
            Err(ProduceError::CommitUnknown)
        }
    }

    fn is_in_log(&self, original: &Original) -> bool {
        let Original { id, epoch, sequence, record_count, first_offset, .. } = *original;
        match self.log.check_producer(id, epoch, sequence, record_count) {
            ProducerCheck::Duplicate { first_offset: found, .. } => found == first_offset,
            _ => false,
        }
    }
}
