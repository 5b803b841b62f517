//! The outcome of a record that was sent.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Shared;
use tokio::sync::oneshot;
use varve_types::{ApiError, Offset, Reason, Timestamp};

use crate::ClientError;

/// The result of a batch, shared by its records.
#[derive(Debug, Clone)]
pub(crate) struct Outcome {
    pub(crate) result: Result<BatchAck, ClientError>,
    /// The records that were removed from the batch.
    pub(crate) removed: Option<Arc<RemovedRecords>>,
}

pub(crate) type OutcomeReceiver = Shared<oneshot::Receiver<Outcome>>;

/// Where a batch was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchAck {
    pub(crate) partition: u32,
    pub(crate) first_offset: Option<Offset>,
    pub(crate) append_time: Option<Timestamp>,
    pub(crate) duplicate: bool,
}

/// Where a record was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivered {
    /// The partition.
    pub partition: u32,
    /// The offset; `None` without acknowledgements.
    pub offset: Option<Offset>,
    /// When the leader appended the record; `None` without acknowledgements.
    pub append_time: Option<Timestamp>,
    /// Whether an earlier attempt with a lost answer had already appended the record.
    pub duplicate: bool,
}

/// A future that resolves when a record is acknowledged or has failed.
///
/// The record is sent even if this is dropped.
#[derive(Debug)]
#[must_use = "await it to know whether the record was appended, or drop it with `drop`"]
pub struct Delivery {
    pub(crate) outcome: OutcomeReceiver,
    /// The index of the record in its batch, before any record was removed.
    pub(crate) original_index: u32,
}

impl Delivery {
    pub(crate) fn is_first_of_batch(&self) -> bool {
        self.original_index == 0
    }
}

impl Future for Delivery {
    type Output = Result<Delivered, ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let original_index = self.original_index;
        Pin::new(&mut self.outcome).poll(cx).map(|outcome| {
            // The worker was dropped with its runtime, possibly after it had sent the record.
            let lost = |_| ApiError::new(Reason::CommitUnknown, "the runtime of the producer has ended");
            let outcome = outcome.map_err(lost)?;
            let index = match outcome.removed {
                Some(removed) => removed.remaining_index(original_index)?,
                None => original_index,
            };
            let ack = outcome.result?;
            Ok(Delivered {
                partition: ack.partition,
                offset: ack.first_offset.and_then(|first| first.checked_add(index.into())),
                append_time: ack.append_time,
                duplicate: ack.duplicate,
            })
        })
    }
}

/// Completes the deliveries of a batch's records.
#[derive(Debug)]
pub(crate) struct BatchCompletion {
    sender: oneshot::Sender<Outcome>,
    removed: RemovedRecords,
}

/// Records that were removed from a batch so that the others could be appended.
#[derive(Debug, Clone, Default)]
pub(crate) struct RemovedRecords {
    /// The errors of the records, by their original indices.
    records: BTreeMap<u32, ApiError>,
}

impl BatchCompletion {
    pub(crate) fn new(sender: oneshot::Sender<Outcome>) -> Self {
        Self { sender, removed: RemovedRecords::default() }
    }

    /// Removes records, given by their indices among the records that remain now.
    pub(crate) fn remove_records(&mut self, records: Vec<(u32, ApiError)>) {
        let before = self.removed.clone();
        for (index, error) in records {
            self.removed.records.insert(before.original_index(index), error);
        }
    }

    /// Completes the deliveries.
    pub(crate) fn settle(self, result: Result<BatchAck, ClientError>) {
        let removed = (!self.removed.records.is_empty()).then(|| Arc::new(self.removed));
        // All deliveries may have been dropped.
        drop(self.sender.send(Outcome { result, removed }));
    }
}

impl RemovedRecords {
    /// Converts an original index into the index among the remaining records.
    ///
    /// # Errors
    /// The record's error if it was removed.
    pub(crate) fn remaining_index(&self, original: u32) -> Result<u32, ApiError> {
        match self.records.get(&original) {
            Some(error) => Err(error.clone()),
            None => Ok(original - self.records.range(..original).count() as u32),
        }
    }

    /// Converts an index among the remaining records into the original index.
    fn original_index(&self, remaining: u32) -> u32 {
        let mut index = remaining;
        for removed in self.records.keys() {
            if *removed <= index {
                index += 1;
            }
        }
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn indices_account_for_removed_records() {
        let error = |name| ApiError::new(Reason::RecordTooLarge, name);
        let (sender, outcome) = oneshot::channel();
        let mut completion = BatchCompletion::new(sender);
        completion.remove_records(vec![(0, error("a")), (2, error("c"))]);
        // The remaining records are b d e f.
        completion.remove_records(vec![(1, error("d")), (3, error("f"))]);
        completion.settle(Err(ClientError::Closed));
        let removed = outcome.await.expect("it is settled").removed.expect("there are some");
        let indices: Vec<_> =
            (0..6).map(|index| removed.remaining_index(index).map_err(|error| error.message)).collect();
        let failed = |name: &str| Err(name.to_owned());
        assert_eq!(indices, [failed("a"), Ok(0), failed("c"), failed("d"), Ok(1), failed("f")]);
    }
}
