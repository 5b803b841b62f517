//! [`Transactions`]: the open and the aborted transactions of a partition, and their encoding in checkpoints.

use crate::{Entry, TransactionLimits};
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::sync::Arc;
use varve_archive::StoredBatch;
use varve_types::{
    Batch, Marker, Offset, ProducerEpoch, ProducerId, Timestamp, TransactionNumber, TransactionOutcome,
};

/// Maximum for [`TransactionLimits::open_max`].
pub(crate) const OPEN_MAX: usize = 8192;
/// Maximum for [`TransactionLimits::aborted_max`].
pub(crate) const ABORTED_MAX: usize = 32_768;

const OPEN_BYTES: usize = 8 + 2 + 8 + 8 + 8 + 8;
const ABORTED_BYTES: usize = 8 + 8 + 8;

/// The transactions that decide which records of a partition are visible. This is state of its own, not derived from
/// the records: a trim may delete those of an open transaction. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    open: Arc<BTreeMap<ProducerId, OpenTransaction>>,
    /// The first offset of each aborted transaction whose marker is in the tail, by its producer and that marker.
    aborted: Arc<BTreeMap<(ProducerId, Offset), Offset>>,
    /// The number of offsets after the last *visible* record: one that is committed, or outside of transactions.
    trailing_offsets: u64,
}

/// A transaction that has records in a partition, and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// Its producer.
    pub producer: ProducerId,
    /// The epoch of its batches.
    pub epoch: ProducerEpoch,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The append time of that record.
    pub since: Timestamp,
    /// The offset after its last record so far.
    end: Offset,
    /// The offset after the last visible record before it. Only an upper bound if a committed transaction has records both
    /// before and after `first_offset`.
    visible_before: Offset,
}

impl Transactions {
    /// The greatest size in a checkpoint.
    pub(crate) const ENCODED_BYTES_MAX: usize = 16 + OPEN_MAX * OPEN_BYTES + ABORTED_MAX * ABORTED_BYTES;

    /// The open transactions, in the order of their producers.
    pub fn open(&self) -> impl ExactSizeIterator<Item = &OpenTransaction> {
        self.open.values()
    }

    /// The open transaction with the lowest first offset. Committed reads wait for it.
    #[must_use]
    pub fn oldest_open(&self) -> Option<&OpenTransaction> {
        self.open().min_by_key(|open| open.first_offset)
    }

    /// The open transaction of a producer.
    #[must_use]
    pub fn open_of(&self, producer: ProducerId) -> Option<&OpenTransaction> {
        self.open.get(&producer)
    }

    /// Whether another transaction may begin.
    #[must_use]
    pub fn has_room(&self, limits: TransactionLimits) -> bool {
        self.open.len() < limits.open_max && self.open.len() + self.aborted.len() < limits.aborted_max
    }

    /// The offset after the last record that is not aborted, in a log that ends at `next_offset`.
    #[must_use]
    pub fn records_end(&self, next_offset: Offset) -> Offset {
        self.open().map(|open| open.end).fold(self.visible_end(next_offset), Offset::max)
    }

    /// The offset after the last record that a committed read returns, in a log that ends at `next_offset`. Can be later,
    /// up to the last stable offset, if the oldest open transaction has begun inside another one.
    #[must_use]
    pub fn stable_records_end(&self, next_offset: Offset) -> Offset {
        self.oldest_open().map_or(self.visible_end(next_offset), |oldest| oldest.visible_before)
    }

    fn visible_end(&self, next_offset: Offset) -> Offset {
        Offset::new(next_offset.get().saturating_sub(self.trailing_offsets))
    }

    /// Whether so many transactions were aborted that [`Transactions::archive_target`] returns an offset.
    #[must_use]
    pub fn has_many_aborts(&self, limits: TransactionLimits) -> bool {
        !self.aborted.is_empty() && self.aborted.len() >= limits.archive_threshold
    }

    /// If there are many aborted transactions, the end of an archive that makes half of them unnecessary.
    #[must_use]
    pub fn archive_target(&self, limits: TransactionLimits) -> Option<Offset> {
        if !self.has_many_aborts(limits) {
            return None;
        }
        let mut markers: Vec<Offset> = self.aborted.keys().map(|(_, marker)| *marker).collect();
        let middle = markers.len() / 2;
        Some(*markers.select_nth_unstable(middle).1)
    }

    /// Removes markers and aborted batches from consecutive batches below the last stable offset. If the last batch is
    /// one of them, a marker at its last offset takes its place, so that the reader continues after it.
    pub fn keep_committed(&self, batches: &mut Vec<StoredBatch>) {
        let hidden_last = batches.pop_if(|last| self.is_hidden(&last.batch));
        batches.retain(|stored| !self.is_hidden(&stored.batch));
        batches.extend(hidden_last.map(|last| gap_marker(last.batch.last_offset(), last)));
    }

    /// Whether a batch below the last stable offset is a marker, or belongs to an aborted transaction.
    #[must_use]
    pub fn is_hidden(&self, batch: &Batch) -> bool {
        batch.is_transactional() && (batch.is_marker() || self.is_aborted(batch))
    }

    /// Whether a batch belongs to a transaction that has not ended.
    #[must_use]
    pub fn is_open(&self, batch: &Batch) -> bool {
        let open = batch.producer().and_then(|(producer, ..)| self.open_of(producer));
        open.is_some_and(|open| open.first_offset <= batch.base_offset())
    }

    fn is_aborted(&self, batch: &Batch) -> bool {
        let Some((producer, ..)) = batch.producer() else { return false };
        let offset = batch.base_offset();
        let next_abort = self.aborted.range((producer, offset)..=(producer, Offset::MAX)).next();
        next_abort.is_some_and(|(_, first_offset)| *first_offset <= offset)
    }

    /// Applies an entry with a batch. Only reads the batch if it is transactional.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        let batch = Batch::peek_is_transactional(&entry.body).then(|| entry.to_batch().ok()).flatten();
        let Some((producer, epoch, _)) = batch.as_ref().and_then(Batch::producer) else {
            self.trailing_offsets = 0;
            return;
        };
        let mut visible_end = self.visible_end(entry.base_offset);
        if let Some(marker) = batch.as_ref().and_then(Batch::marker) {
            visible_end = visible_end.max(self.end(marker, entry.base_offset).unwrap_or_default());
        } else {
            let end = entry.next_offset();
            let new = OpenTransaction {
                producer,
                epoch,
                first_offset: entry.base_offset,
                since: entry.append_time,
                end,
                visible_before: visible_end,
            };
            Arc::make_mut(&mut self.open).entry(producer).or_insert(new).end = end;
        }
        self.trailing_offsets = entry.next_offset().distance_from(visible_end).unwrap_or_default();
    }

    /// Applies the marker at `offset`. Returns the offset after the last record that it commits, if any.
    fn end(&mut self, marker: Marker, offset: Offset) -> Option<Offset> {
        let ended = self.open.get(&marker.producer).copied()?;
        let open = Arc::make_mut(&mut self.open);
        open.remove(&marker.producer);
        if marker.outcome == TransactionOutcome::Abort {
            Arc::make_mut(&mut self.aborted).insert((marker.producer, offset), ended.first_offset);
            return None;
        }
        for later in open.values_mut().filter(|other| other.first_offset > ended.first_offset) {
            later.visible_before = later.visible_before.max(ended.end.min(later.first_offset));
        }
        Some(ended.end)
    }

    /// Forgets the aborted transactions that have no records from `offset` on.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        if self.aborted.keys().any(|(_, marker)| *marker <= offset) {
            Arc::make_mut(&mut self.aborted).retain(|(_, marker), _| *marker > offset);
        }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        8 + 4 + self.open.len() * OPEN_BYTES + 4 + self.aborted.len() * ABORTED_BYTES
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let count = |len: usize| u32::try_from(len).expect("the transactions of a partition are bounded");
        out.put_u64_le(self.trailing_offsets);
        out.put_u32_le(count(self.open.len()));
        for open in self.open.values() {
            out.put_i64_le(open.producer.get());
            out.put_i16_le(open.epoch.get());
            out.put_u64_le(open.first_offset.get());
            out.put_i64_le(open.since.get());
            out.put_u64_le(open.end.get());
            out.put_u64_le(open.visible_before.get());
        }
        out.put_u32_le(count(self.aborted.len()));
        for ((producer, marker), first_offset) in self.aborted.iter() {
            out.put_i64_le(producer.get());
            out.put_u64_le(first_offset.get());
            out.put_u64_le(marker.get());
        }
    }

    /// Decodes the start of `fields`; `None` if it is malformed.
    pub(crate) fn decode(fields: &mut Bytes) -> Option<Self> {
        let take_producer = |fields: &mut Bytes| fields.try_get_i64_le().ok().map(ProducerId::new);
        let take_offset =
            |fields: &mut Bytes| fields.try_get_u64_le().ok().map(Offset::new).filter(|o| *o <= Offset::MAX);
        let trailing_offsets = fields.try_get_u64_le().ok()?;
        let mut open = BTreeMap::new();
        for _ in 0..fields.try_get_u32_le().ok()? {
            let transaction = OpenTransaction {
                producer: take_producer(fields)?,
                epoch: ProducerEpoch::new(fields.try_get_i16_le().ok()?),
                first_offset: take_offset(fields)?,
                since: Timestamp::new(fields.try_get_i64_le().ok()?),
                end: take_offset(fields)?,
                visible_before: take_offset(fields)?,
            };
            open.insert(transaction.producer, transaction);
        }
        let mut aborted = BTreeMap::new();
        for _ in 0..fields.try_get_u32_le().ok()? {
            let producer = take_producer(fields)?;
            let first_offset = take_offset(fields)?;
            aborted.insert((producer, take_offset(fields)?), first_offset);
        }
        Some(Self { open: Arc::new(open), aborted: Arc::new(aborted), trailing_offsets })
    }
}

/// A marker at `offset` that stands for records that a reader must not see, the last of which is in `hidden`. It ends no
/// transaction. Kafka's clients know such markers from partitions to which a transaction has written nothing.
#[must_use]
pub fn gap_marker(offset: Offset, hidden: StoredBatch) -> StoredBatch {
    let marker = Marker {
        producer: ProducerId::new(0),
        epoch: ProducerEpoch::new(0),
        number: TransactionNumber::NONE,
        outcome: TransactionOutcome::Abort,
    };
    let batch = marker.to_batch(hidden.batch.max_timestamp()).expect("its producer and epoch are valid");
    StoredBatch { batch: batch.with_base_offset(offset), ..hidden }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{EndState, LogId};
    use proptest::prelude::*;
    use varve_types::{BatchBuilder, Compression, Sequence, Term};

    /// A batch of two records. Producer 0 uses no transactions.
    pub(crate) fn records(producer: i64) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.producer(ProducerId::new(producer), ProducerEpoch::new(0), Sequence::new(0));
        builder.transactional(producer != 0);
        for _ in 0..2 {
            builder.push(Timestamp::new(1), None, None, &[]).unwrap();
        }
        builder.build().unwrap()
    }

    pub(crate) fn marker(producer: i64, outcome: TransactionOutcome) -> Batch {
        let producer = ProducerId::new(producer);
        let marker =
            Marker { producer, epoch: ProducerEpoch::new(0), number: TransactionNumber::new(1), outcome };
        marker.to_batch(Timestamp::new(1)).unwrap()
    }

    pub(crate) fn append(state: &mut EndState, batch: Batch) -> StoredBatch {
        let batch = batch.with_base_offset(state.next_offset);
        let log_id = LogId::new(Term::new(1), state.next_index());
        state.apply(&Entry::batch(log_id, Timestamp::new(1), batch.clone()), Some(&batch), 2);
        StoredBatch { term: log_id.term, append_time: Timestamp::new(1), batch }
    }

    proptest! {
        /// Each step is a producer, and the outcome if it ends its transaction.
        #[test]
        fn committed_reads_match_a_model(steps in prop::collection::vec((0..4_i64, any::<Option<bool>>()), 0..40)) {
            let mut state = EndState::default();
            let mut log = Vec::new();
            let mut pending: BTreeMap<i64, Vec<Offset>> = BTreeMap::new();
            let mut visible = Vec::new();
            for (producer, commits) in steps {
                let offset = state.next_offset;
                log.push(append(&mut state, match commits {
                    _ if producer == 0 => {
                        visible.push(offset);
                        records(0)
                    }
                    None => {
                        pending.entry(producer).or_default().push(offset);
                        records(producer)
                    }
                    Some(true) => {
                        visible.extend(pending.remove(&producer).unwrap_or_default());
                        marker(producer, TransactionOutcome::Commit)
                    }
                    Some(false) => {
                        pending.remove(&producer);
                        marker(producer, TransactionOutcome::Abort)
                    }
                }));
                // The table has places for two producers, but must keep all that have an open transaction.
                prop_assert!(pending.keys().all(|id| state.producers.status(ProducerId::new(*id)).is_some()));
            }
            let stable = pending.values().map(|offsets| offsets[0]).min().unwrap_or(state.next_offset);
            prop_assert_eq!(state.last_stable_offset(), stable);
            prop_assert_eq!(EndState::decode(state.encode()), Some(state.clone()));

            // Each batch has two records.
            let end_of = |last: Option<&Offset>| last.map_or(Offset::new(0), |last| *last + 2);
            let records_end = end_of(pending.values().flatten().chain(&visible).max());
            prop_assert_eq!(state.transactions.records_end(state.next_offset), records_end);
            let stable_records_end = end_of(visible.iter().filter(|offset| **offset < stable).max());
            let found = state.transactions.stable_records_end(state.next_offset);
            prop_assert!((stable_records_end..=stable).contains(&found));
            // It is exact, unless a visible record may belong to a transaction that spans the last stable offset.
            prop_assert!(found == stable_records_end || visible.iter().any(|offset| *offset > stable));

            for StoredBatch { batch, .. } in &log {
                let is_pending = pending.values().flatten().any(|offset| *offset == batch.base_offset());
                prop_assert_eq!(state.transactions.is_open(batch), is_pending);
            }
            log.retain(|stored| stored.batch.base_offset() < stable);
            state.transactions.keep_committed(&mut log);
            prop_assert_eq!(log.last().map(|last| last.batch.last_offset()), stable.prev());
            log.pop_if(|last| last.batch.is_marker());
            visible.retain(|offset| *offset < stable);
            visible.sort();
            prop_assert_eq!(log.iter().map(|stored| stored.batch.base_offset()).collect::<Vec<_>>(), visible);
        }
    }

    #[test]
    fn many_aborts_ask_for_an_archive_that_ends_the_need() {
        let mut state = EndState::default();
        let limits = TransactionLimits::default();
        while state.transactions.archive_target(limits).is_none() {
            append(&mut state, records(1));
            append(&mut state, marker(1, TransactionOutcome::Abort));
        }
        assert!(state.transactions.has_room(limits));
        let target = state.transactions.archive_target(limits).unwrap();
        state.transactions.forget_before(target);
        assert_eq!(state.transactions.aborted.len(), limits.archive_threshold / 2 - 1);
    }
}
