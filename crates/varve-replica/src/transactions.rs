//! Transactions in one partition: which batches and markers the proposer accepts, and committed reads.
//!
//! The coordinator of a transaction decides how it ends, and sends a marker to each of its partitions. A partition only
//! has to keep two things out: a batch that arrives after the marker, and a marker that arrives twice. Both have a number
//! that has already ended here.

use crate::produce::Outcome;
use crate::{Acks, Partition, Produce, ProduceError, Produced, ReadError};
use bytes::Bytes;
use varve_storage::{
    BoundedRead, EndState, OpenTransaction, ProducerStatus, StoredBatch, TransactionLimits, gap_marker,
};
use varve_types::{Batch, Marker, Offset, ProducerEpoch, ProducerId, TransactionNumber, TransactionOutcome};

impl Partition {
    /// Like [`Partition::read_within`], but only reads below the last stable offset, and leaves out aborted batches and
    /// markers. If the last batch is left out, the result ends with a marker at its last offset, which can exceed
    /// `max_bytes` by a few bytes. Returns no batches from the last stable offset up to the high watermark.
    ///
    /// # Errors
    /// As [`Partition::read_within`].
    pub async fn read_committed(
        &self,
        from: Offset,
        until: Option<Offset>,
        max_bytes: usize,
    ) -> Result<BoundedRead, ReadError> {
        // From one state. If the archive grows meanwhile, the read finds no aborted batches in its new files.
        let (transactions, stable_end) = self.group().applied_transactions();
        let until = until.map_or(stable_end, |until| until.min(stable_end));
        let mut read = self.read_within(from, Some(until), max_bytes).await?;
        if let BoundedRead::Batches(batches) = &mut read {
            // After a gap, the first batch can be beyond `until`.
            if let Some(last) = stable_end.prev()
                && let Some(unstable) = batches.pop_if(|first| first.batch.base_offset() > last)
            {
                batches.push(gap_marker(last, unstable));
            }
            let bytes_read = size_bytes(batches);
            transactions.keep_committed(batches);
            // The batches share the buffer of the read, but callers only count the memory of those that they get.
            if size_bytes(batches) < bytes_read / 2 {
                for stored in batches {
                    if let Ok(copy) = Batch::from_trusted(Bytes::copy_from_slice(stored.batch.as_bytes())) {
                        stored.batch = copy;
                    }
                }
            }
        }
        Ok(read)
    }

    /// The high watermark, without the markers and aborted records at the end of the log. A consumer that has come this far
    /// has no lag.
    #[must_use]
    pub fn records_end(&self) -> Offset {
        self.group().records_end()
    }

    /// The last stable offset, without the markers and aborted records before it. See
    /// [`Transactions::stable_records_end`](varve_storage::Transactions::stable_records_end).
    #[must_use]
    pub fn stable_records_end(&self) -> Offset {
        self.group().stable_records_end()
    }

    /// Whether the log ends inside a transaction of this epoch of a producer. Its next batch then needs no number.
    #[must_use]
    pub fn is_transaction_open(&self, producer: ProducerId, epoch: ProducerEpoch) -> bool {
        self.log().open_transaction(producer).is_some_and(|open| open.epoch == epoch)
    }

    /// The transactions that are open according to the committed entries.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.group().applied_transactions().0.open().copied().collect()
    }

    /// The oldest of these, at which committed reads end.
    #[must_use]
    pub fn oldest_open_transaction(&self) -> Option<OpenTransaction> {
        self.group().applied_transactions().0.oldest_open().copied()
    }

    /// The producers that the end of the log knows, in the order of their ids.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerStatus> {
        self.log().end_state().producers.statuses().collect()
    }

    /// Whether the tail has so many aborted transactions that [`Partition::move_file`] should be called, with any policy.
    /// Otherwise the partition will refuse new transactions.
    #[must_use]
    pub fn has_many_aborts(&self) -> bool {
        self.group().applied_transactions().0.has_many_aborts(self.log().transaction_limits())
    }

    /// Ends a transaction in this partition. Returns once its marker is committed, whether this call or an earlier one has
    /// written it. The caller sets a timeout.
    ///
    /// # Errors
    /// If this replica does not lead, or the outcome is unknown. The call can be repeated.
    pub async fn write_marker(&self, marker: Marker) -> Result<(), ProduceError> {
        let mut watcher = self.follow();
        let term = watcher.now().term;
        if !self.produce(self.marker_batch(marker, None)?).await?.duplicate {
            return Ok(());
        }
        loop {
            // In this order: an entry below a high watermark is never truncated.
            let progress = watcher.now();
            let ended = self.log().producer_status(marker.producer).and_then(|status| status.ended);
            if let Some(ended) = ended
                && !marker.number.is_after(ended.number)
                && ended.offset < progress.high_watermark
            {
                return Ok(());
            }
            if progress.term != term || self.group().leading().is_none() || watcher.changed().await.is_err() {
                return Err(ProduceError::CommitUnknown);
            }
        }
    }

    /// Aborts a transaction that no coordinator knows. Does nothing if it has ended meanwhile.
    ///
    /// # Errors
    /// As [`Partition::write_marker`].
    pub async fn abort_transaction(&self, open: &OpenTransaction) -> Result<(), ProduceError> {
        let marker = Marker {
            producer: open.producer,
            epoch: open.epoch,
            number: TransactionNumber::NONE,
            outcome: TransactionOutcome::Abort,
        };
        self.produce(self.marker_batch(marker, Some(open.first_offset))?).await.map(drop)
    }

    fn marker_batch(&self, marker: Marker, first_offset: Option<Offset>) -> Result<Produce, ProduceError> {
        let batch = marker.to_batch(self.group().agreed_time());
        let batch = batch.ok_or_else(|| ProduceError::Internal("the marker has no producer".to_owned()))?;
        Ok(Produce {
            batch,
            expected_offset: first_offset,
            acks: Acks::Quorum,
            accept_unknown_producer: false,
            transaction: None,
            trace: None,
        })
    }
}

fn size_bytes(batches: &[StoredBatch]) -> usize {
    batches.iter().map(|stored| stored.batch.size_bytes()).sum()
}

/// Checks a marker against the end of the log. Returns the answer if its transaction has already ended there. A marker
/// without a number only ends the transaction that begins at its expected offset.
pub(crate) fn check_marker(end: &EndState, marker: Marker, produce: &Produce) -> Option<Outcome> {
    let is_new = match produce.expected_offset {
        Some(first_offset) => {
            end.transactions.open_of(marker.producer).is_some_and(|open| open.first_offset == first_offset)
        }
        None => marker.number.is_after(ended_number(end, marker.producer)),
    };
    (!is_new).then_some(Outcome::Done(Ok(Produced { duplicate: true, ..Produced::UNKNOWN })))
}

/// Checks that a new batch is transactional exactly if its producer's transaction is open here, or may begin.
pub(crate) fn check_transaction(
    end: &EndState,
    produce: &Produce,
    limits: TransactionLimits,
) -> Result<(), ProduceError> {
    let Some((id, epoch, _)) = produce.batch.producer() else { return Ok(()) };
    let is_transactional = produce.batch.is_transactional();
    // A batch with a number can be so late that the next transaction is open.
    let is_late = produce.transaction.is_some_and(|number| !number.is_after(ended_number(end, id)));
    match end.transactions.open_of(id) {
        None if !is_transactional => match end.producers.status(id) {
            // Otherwise any producer of the topic could fence a transactional id here, with an epoch that it never reaches.
            Some(known) if known.ended.is_some() && epoch > known.epoch => {
                Err(ProduceError::EpochOutsideTransaction { id })
            }
            _ => Ok(()),
        },
        Some(open) if !is_transactional || open.epoch != epoch => Err(ProduceError::TransactionOpen { id }),
        _ if is_late => Err(ProduceError::TransactionNotOpen { id }),
        Some(_) => Ok(()),
        None if produce.transaction.is_none() => Err(ProduceError::TransactionNotOpen { id }),
        None if !end.transactions.has_room(limits) => Err(ProduceError::TooManyTransactions),
        None => Ok(()),
    }
}

fn ended_number(end: &EndState, producer: ProducerId) -> TransactionNumber {
    let ended = end.producers.status(producer).and_then(|status| status.ended);
    ended.map_or(TransactionNumber::NONE, |ended| ended.number)
}
