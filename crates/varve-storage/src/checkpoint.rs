//! [`EndState`]: the state at the end of a log, and its encoding in checkpoints.

use crate::frame::FRAME_BODY_BYTES_MAX;
use crate::producers::{EndedTransaction, Producer, ProducerBatch};
use crate::{BODY_BYTES_MAX, Entry, EntryKind, LogId, ProducerTable, Transactions};
use bytes::{Buf, BufMut, Bytes};
use std::sync::Arc;
use varve_archive::{FILES_MAX, FileEntry, Manifest};
use varve_types::{
    Batch, Index, Offset, PRODUCER_BATCHES_MAX, ProducerEpoch, ProducerId, Sequence, Term, Timestamp,
    TransactionNumber,
};

/// Interval between two searches for silent producers, in milliseconds: one hour. A search at each entry would take too
/// long, because it visits all silent producers with a name. These are never removed, and there can be thousands.
const EXPIRY_INTERVAL_MS: i64 = 60 * 60 * 1000;

/// Maximum for [`PartitionConfig::producers_max`](crate::PartitionConfig), because a checkpoint must fit into one frame.
pub(crate) const PRODUCERS_MAX: usize = 65_536;

// The largest checkpoint fits into a frame, with 1 KiB for its fixed fields.
const _: () = {
    let producer_bytes = PRODUCER_BYTES + PRODUCER_BATCHES_MAX * PRODUCER_BATCH_BYTES;
    let tables_bytes = PRODUCERS_MAX * producer_bytes + Transactions::ENCODED_BYTES_MAX;
    let manifest_bytes = FILES_MAX * FileEntry::ENCODED_BYTES;
    assert!(1024 + BODY_BYTES_MAX + tables_bytes + manifest_bytes <= FRAME_BODY_BYTES_MAX);
    // The largest import fits into an entry.
    assert!(1024 + manifest_bytes <= BODY_BYTES_MAX);
};

/// The newest membership of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMembership {
    /// The entry that contains it.
    pub log_id: LogId,
    /// The body of that entry.
    pub body: Bytes,
}

/// The state at the end of a log, as determined by its entries. The checkpoint of a segment contains the end state of
/// the log before the segment's first entry, so that a start reads at most one segment. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndState {
    /// The offset that the next record gets.
    pub next_offset: Offset,
    /// The first offset that is kept, according to the [`Trim`](crate::EntryKind::Trim) and import entries.
    pub log_start_offset: Offset,
    /// The last entry; `None` if there never was one.
    pub last: Option<LogId>,
    /// The highest append time of any entry.
    pub last_append_time: Timestamp,
    /// The newest membership.
    pub membership: Option<StoredMembership>,
    /// The newest batches of each idempotent producer. Shared: while a clone exists, the next append copies the table.
    pub producers: Arc<ProducerTable>,
    /// The files of the archive, according to the [`Archive`](crate::EntryKind::Archive), import and trim entries. Shared
    /// like the producers.
    pub manifest: Arc<Manifest>,
    /// The open transactions, and the aborted ones that have records in the tail.
    pub transactions: Transactions,
}

impl EndState {
    /// The index that the next entry must have.
    #[must_use]
    pub fn next_index(&self) -> Index {
        self.last.map_or(Index::new(0), |last| last.index.next())
    }

    /// The offset before which all transactions have ended: the first record of the oldest open one, but at least the
    /// log start offset. Without open transactions, the next offset.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        let oldest_open = self.transactions.oldest_open();
        oldest_open.map_or(self.next_offset, |open| open.first_offset.max(self.log_start_offset))
    }

    /// Encodes the state as in a checkpoint.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode_to(&mut bytes);
        bytes.into()
    }

    /// Appends the encoded state to `out`.
    pub(crate) fn encode_to(&self, out: &mut Vec<u8>) {
        out.reserve(self.encoded_len());
        out.put_u64_le(self.next_offset.get());
        out.put_u64_le(self.log_start_offset.get());
        put_log_id(out, self.last);
        out.put_i64_le(self.last_append_time.get());
        let body = self.membership.as_ref().map_or(&[][..], |m| &m.body);
        put_log_id(out, self.membership.as_ref().map(|m| m.log_id));
        out.put_u32_le(len_u32(body.len()));
        out.put_u32_le(len_u32(self.producers.len()));
        out.put_slice(body);
        for (id, producer) in self.producers.iter() {
            out.put_i64_le(id.get());
            out.put_i16_le(producer.epoch.get());
            out.put_u16_le(producer.batches().len() as u16);
            out.put_u32_le(producer.ended.map_or(0, |ended| ended.number.get()));
            out.put_u64_le(producer.ended.map_or(0, |ended| ended.offset.get()));
            out.put_u64_le(producer.last_index.get());
            out.put_i64_le(producer.last_append_time.get());
            for batch in producer.batches() {
                out.put_i32_le(batch.first_sequence.get());
                out.put_u32_le(batch.record_count);
                out.put_u64_le(batch.first_offset.get());
                out.put_i64_le(batch.append_time.get());
                out.put_u64_le(batch.index.get());
            }
        }
        self.transactions.encode(out);
        self.manifest.encode(out);
    }

    /// The length of the encoded state in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        let membership = self.membership.as_ref().map_or(0, |m| m.body.len());
        let batches: usize = self.producers.iter().map(|(_, p)| p.batches().len()).sum();
        let producers = self.producers.len() * PRODUCER_BYTES + batches * PRODUCER_BATCH_BYTES;
        FIXED_BYTES + membership + producers + self.transactions.encoded_len() + self.manifest.encoded_len()
    }

    /// Decodes a state from all of `bytes`, which a peer may have sent; `None` if they are malformed.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let fields = &mut bytes;
        if fields.len() < FIXED_BYTES {
            return None;
        }
        let next_offset = get_offset(fields)?;
        let log_start_offset = get_offset(fields)?;
        // As in frames: the index after the highest one would overflow.
        let last = get_log_id(fields);
        if last.is_some_and(|last| last.index.get() == u64::MAX) {
            return None;
        }
        let last_append_time = Timestamp::new(fields.get_i64_le());
        let membership_id = get_log_id(fields);
        let membership_len = fields.get_u32_le() as usize;
        let producers_len = fields.get_u32_le();
        if fields.len() < membership_len {
            return None;
        }
        let body = fields.split_to(membership_len);
        // Copied for the same reason as in `apply`.
        let membership =
            membership_id.map(|log_id| StoredMembership { log_id, body: Bytes::copy_from_slice(&body) });
        let mut producers = ProducerTable::default();
        for _ in 0..producers_len {
            let (id, producer) = get_producer(fields)?;
            if !producers.restore(id, producer) {
                return None;
            }
        }
        let transactions = Transactions::decode(fields)?;
        let manifest = Manifest::decode(fields).filter(|manifest| manifest.end() <= next_offset)?;
        let state = EndState {
            next_offset,
            log_start_offset,
            last,
            last_append_time,
            membership,
            producers: Arc::new(producers),
            manifest: Arc::new(manifest),
            transactions,
        };
        fields.is_empty().then_some(state)
    }

    /// Applies the next entry, with its parsed `batch` if it has one. Depends on the entry alone, so that all replicas
    /// reach the same state. `producers_max` is the log's [`PartitionConfig::producers_max`](crate::PartitionConfig).
    ///
    /// A change of the manifest has no effect unless it was made for this version of the manifest and for the newest
    /// membership, and ends at or before the next offset. An import has no effect unless the next offset is 0.
    pub fn apply(&mut self, entry: &Entry, batch: Option<&Batch>, producers_max: usize) {
        match entry.kind {
            EntryKind::Blank | EntryKind::Command => {}
            EntryKind::Batch => {
                self.transactions.apply(entry);
                self.apply_producer(entry, batch, producers_max);
            }
            EntryKind::Membership => {
                // Copied, so that a few bytes do not keep a whole read buffer or a message of the leader in memory.
                let body = Bytes::copy_from_slice(&entry.body);
                self.membership = Some(StoredMembership { log_id: entry.log_id, body });
            }
            EntryKind::Trim => {
                // A trim beyond the end deletes all records. It never skips offsets.
                let start = entry.trim_offset().unwrap_or_default().min(self.next_offset);
                self.log_start_offset = self.log_start_offset.max(start);
                self.drop_obsolete();
            }
            EntryKind::Archive => self.apply_manifest_change(entry),
            EntryKind::Import => self.apply_import(entry),
        }
        self.next_offset = entry.next_offset();
        self.last = Some(entry.log_id);
        let interval = |time: Timestamp| time.get().div_euclid(EXPIRY_INTERVAL_MS);
        if interval(entry.append_time) > interval(self.last_append_time) && !self.producers.is_empty() {
            Arc::make_mut(&mut self.producers).remove_silent(entry.append_time, &self.transactions);
        }
        self.last_append_time = self.last_append_time.max(entry.append_time);
    }

    fn apply_manifest_change(&mut self, entry: &Entry) {
        let Some(change) = entry.manifest_change() else { return };
        // The replicas that have the file were counted under this membership. Under another, they may be no majority.
        let membership = self.membership.as_ref().map(|membership| membership.log_id.index);
        if membership == Some(change.membership)
            && change.end <= self.next_offset
            && Arc::make_mut(&mut self.manifest).apply(&change)
        {
            // A trim may have passed the new file while it was built.
            self.drop_obsolete();
        }
    }

    fn apply_import(&mut self, entry: &Entry) {
        if self.next_offset == Offset::default()
            && let Some(log) = entry.archived_log().filter(|log| log.end() == entry.base_offset)
        {
            self.log_start_offset = log.log_start();
            Arc::make_mut(&mut self.manifest).import(&log);
        }
    }

    /// Drops the files without records from the log start offset on, and the aborted transactions without records in the
    /// tail. Copies a shared manifest only if there are any.
    fn drop_obsolete(&mut self) {
        self.transactions.forget_before(self.log_start_offset.max(self.manifest.end()));
        if self.manifest.files().first().is_some_and(|first| first.end <= self.log_start_offset) {
            Arc::make_mut(&mut self.manifest).trim(self.log_start_offset);
        }
    }

    fn apply_producer(&mut self, entry: &Entry, batch: Option<&Batch>, producers_max: usize) {
        let Some((id, epoch, first_sequence)) = batch.and_then(Batch::producer) else { return };
        let producers = Arc::make_mut(&mut self.producers);
        if let Some(marker) = batch.and_then(Batch::marker) {
            producers.record_marker(marker, entry);
        } else {
            let batch = ProducerBatch {
                first_sequence,
                record_count: entry.record_count,
                first_offset: entry.base_offset,
                append_time: entry.append_time,
                index: entry.log_id.index,
            };
            producers.record(id, epoch, batch);
        }
        producers.remove_surplus(producers_max, &self.transactions);
    }
}

const FIXED_BYTES: usize = 8 + 8 + LOG_ID_BYTES + 8 + LOG_ID_BYTES + 4 + 4;
const LOG_ID_BYTES: usize = 8 + 8 + 8;
const PRODUCER_BYTES: usize = 8 + 2 + 2 + 4 + 8 + 8 + 8;
const PRODUCER_BATCH_BYTES: usize = 4 + 4 + 8 + 8 + 8;

fn get_producer(fields: &mut Bytes) -> Option<(ProducerId, Producer)> {
    if fields.len() < PRODUCER_BYTES {
        return None;
    }
    let id = ProducerId::new(fields.get_i64_le());
    let mut producer = Producer::new(ProducerEpoch::new(fields.get_i16_le()));
    let batches_len = usize::from(fields.get_u16_le());
    let ended =
        EndedTransaction { number: TransactionNumber::new(fields.get_u32_le()), offset: get_offset(fields)? };
    producer.ended = (ended.number != TransactionNumber::NONE).then_some(ended);
    producer.last_index = Index::new(fields.get_u64_le());
    producer.last_append_time = Timestamp::new(fields.get_i64_le());
    if batches_len > PRODUCER_BATCHES_MAX || fields.len() < batches_len * PRODUCER_BATCH_BYTES {
        return None;
    }
    for _ in 0..batches_len {
        let first_sequence = Sequence::new(fields.get_i32_le());
        let record_count = fields.get_u32_le();
        let first_offset = get_offset(fields)?;
        first_offset.checked_add(u64::from(record_count))?;
        let append_time = Timestamp::new(fields.get_i64_le());
        let index = Index::new(fields.get_u64_le());
        producer.push(ProducerBatch { first_sequence, record_count, first_offset, append_time, index });
    }
    Some((id, producer))
}

fn put_log_id(out: &mut Vec<u8>, log_id: Option<LogId>) {
    out.put_u64_le(u64::from(log_id.is_some()));
    let log_id = log_id.unwrap_or_default();
    out.put_u64_le(log_id.term.get());
    out.put_u64_le(log_id.index.get());
}

fn get_log_id(fields: &mut Bytes) -> Option<LogId> {
    let present = fields.get_u64_le() != 0;
    let log_id = LogId::new(Term::new(fields.get_u64_le()), Index::new(fields.get_u64_le()));
    present.then_some(log_id)
}

fn get_offset(fields: &mut Bytes) -> Option<Offset> {
    Some(Offset::new(fields.get_u64_le())).filter(|offset| *offset <= Offset::MAX)
}

fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("bodies and tables are bounded far below 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transactions::tests::{append, marker, records};
    use varve_archive::{FileName, ManifestChange, Place};
    use varve_types::TransactionOutcome;

    fn state() -> EndState {
        let mut producers = ProducerTable::default();
        for n in 0..9 {
            let batch = ProducerBatch {
                first_sequence: Sequence::new(n),
                record_count: 1,
                first_offset: Offset::new(n as u64),
                append_time: Timestamp::new(3),
                index: Index::new(n as u64 + 1),
            };
            producers.record(ProducerId::new(i64::from(n % 2)), ProducerEpoch::new(0), batch);
        }
        let mut manifest = Manifest::default();
        assert!(manifest.apply(&change(0, 0, 4)));
        EndState {
            next_offset: Offset::new(9),
            log_start_offset: Offset::new(2),
            last: Some(LogId::new(Term::new(2), Index::new(9))),
            last_append_time: Timestamp::new(1234),
            membership: Some(StoredMembership {
                log_id: LogId::new(Term::new(1), Index::new(0)),
                body: Bytes::from_static(b"voters: 1, 2, 3"),
            }),
            producers: Arc::new(producers),
            manifest: Arc::new(manifest),
            transactions: Transactions::default(),
        }
    }

    /// A change under the membership of [`state`] that adds a file.
    fn change(version: u64, start: u64, end: u64) -> ManifestChange {
        let start = Offset::new(start);
        let end = Offset::new(end);
        let file = FileEntry {
            name: FileName([7; 32]),
            size_bytes: 1000,
            place: Place::Local,
            start,
            end,
            version,
            record_count: 1,
            first_append_time: Timestamp::new(1),
            last_append_time: Timestamp::new(2),
            max_create_time: Timestamp::new(3),
            oldest_deletion: None,
        };
        ManifestChange { version, membership: Index::new(0), start, end, clean_end: end, file: Some(file) }
    }

    fn apply(state: &mut EndState, entry: Entry) {
        state.apply(&Entry { base_offset: state.next_offset, ..entry }, None, 10);
    }

    fn apply_change(state: &mut EndState, change: &ManifestChange) {
        apply(state, Entry::archive(LogId::default(), Timestamp::default(), change));
    }

    fn apply_trim(state: &mut EndState, offset: u64) {
        apply(state, Entry::trim(LogId::default(), Timestamp::default(), Offset::new(offset)));
    }

    #[test]
    fn a_change_of_the_manifest_needs_its_version_its_membership_and_its_records() {
        let mut state = state();
        let valid = change(1, 4, 9);
        let other_membership = ManifestChange { membership: Index::new(1), ..valid.clone() };
        for void in [change(0, 4, 9), change(2, 4, 9), change(1, 4, 10), other_membership] {
            apply_change(&mut state, &void);
            assert_eq!(state.manifest.version(), 1, "{void:?}");
        }
        apply_change(&mut state, &valid);
        assert_eq!((state.manifest.version(), state.manifest.end()), (2, Offset::new(9)));
    }

    #[test]
    fn files_before_the_log_start_leave_the_manifest() {
        let mut state = state();
        let before = Arc::clone(&state.manifest);
        apply_trim(&mut state, 3);
        assert!(Arc::ptr_eq(&state.manifest, &before), "the manifest was copied");
        apply_trim(&mut state, 6);
        assert!(state.manifest.files().is_empty());
        apply_change(&mut state, &change(1, 4, 6));
        assert_eq!((state.manifest.version(), state.manifest.files().len()), (2, 0));
    }

    #[test]
    fn the_oldest_open_transaction_holds_back_the_last_stable_offset() {
        let mut state = state();
        append(&mut state, records(7));
        append(&mut state, records(8));
        assert_eq!(state.last_stable_offset(), Offset::new(9));
        apply_trim(&mut state, 10);
        assert_eq!(state.last_stable_offset(), Offset::new(10));
        append(&mut state, marker(7, TransactionOutcome::Abort));
        assert_eq!(state.last_stable_offset(), Offset::new(11));
    }

    #[test]
    fn decodes_what_it_encodes() {
        for state in [state(), EndState::default()] {
            let bytes = state.encode();
            assert_eq!(bytes.len(), state.encoded_len());
            assert_eq!(EndState::decode(bytes), Some(state));
        }
    }

    #[test]
    fn silent_producers_are_removed_once_in_an_interval() {
        // Both producers have been silent for more than a day.
        let last_append_time = Timestamp::new(25 * EXPIRY_INTERVAL_MS);
        let mut state = EndState { last_append_time, ..state() };
        let mut producers_after = |time| {
            state.apply(&Entry::blank(LogId::default(), Timestamp::new(time)), None, 10);
            state.producers.len()
        };
        assert_eq!(producers_after(26 * EXPIRY_INTERVAL_MS - 1), 2);
        assert_eq!(producers_after(26 * EXPIRY_INTERVAL_MS), 0);
    }

    #[test]
    fn truncated_and_extended_bytes_are_rejected() {
        let bytes = state().encode();
        for len in 0..bytes.len() {
            assert_eq!(EndState::decode(bytes.slice(..len)), None, "length {len}");
        }
        assert_eq!(EndState::decode([&bytes[..], b"x"].concat().into()), None);
    }

    #[test]
    fn a_state_without_a_next_index_is_rejected() {
        let last = Some(LogId::new(Term::new(2), Index::new(u64::MAX)));
        assert_eq!(EndState::decode(EndState { last, ..state() }.encode()), None);
        let last = Some(LogId::new(Term::new(2), Index::new(u64::MAX - 1)));
        let decoded = EndState::decode(EndState { last, ..state() }.encode()).unwrap();
        assert_eq!(decoded.next_index(), Index::new(u64::MAX));
    }
}
