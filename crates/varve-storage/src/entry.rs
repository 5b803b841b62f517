//! An entry of a log, and its id.

use bytes::Bytes;
use std::fmt;
use varve_archive::{ArchivedLog, ManifestChange};
use varve_types::{Batch, BatchError, Index, Offset, Term, Timestamp};

/// The type of an entry. The discriminant is stored in the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// No content. The first entry of a new leader.
    Blank = 1,
    /// One record batch.
    Batch = 2,
    /// A membership of the Raft group. Not interpreted here, but the newest one is part of each checkpoint.
    Membership = 3,
    /// A command for a state machine. Not interpreted here.
    Command = 4,
    /// A new log start offset.
    Trim = 5,
    /// A change of the manifest of the partition's archive.
    Archive = 6,
    /// The records with which a restored or branched partition begins. The codes before it are those of frames without
    /// an entry.
    Import = 10,
}

/// An entry of a log. Cheap to clone, since clones share the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's id.
    pub log_id: LogId,
    /// The type of the body.
    pub kind: EntryKind,
    /// When the leader appended it.
    pub append_time: Timestamp,
    /// The offset of the first record, or that of the next record if the entry has none. Set by
    /// [`PartitionLog::append`](crate::PartitionLog::append).
    pub base_offset: Offset,
    /// Number of records; 0 unless the entry is a batch.
    pub record_count: u32,
    /// The batch, the offset of a trim, a change of the manifest, an archived log, or opaque data of the log's owner.
    pub body: Bytes,
}

impl Entry {
    /// An entry with a record batch.
    #[must_use]
    pub fn batch(log_id: LogId, append_time: Timestamp, batch: Batch) -> Self {
        Self {
            log_id,
            kind: EntryKind::Batch,
            append_time,
            base_offset: batch.base_offset(),
            record_count: batch.record_count(),
            body: batch.into_bytes(),
        }
    }

    /// An entry without content.
    #[must_use]
    pub fn blank(log_id: LogId, append_time: Timestamp) -> Self {
        Self::opaque(log_id, EntryKind::Blank, append_time, Bytes::new())
    }

    /// A command for a state machine.
    #[must_use]
    pub fn command(log_id: LogId, append_time: Timestamp, body: Bytes) -> Self {
        Self::opaque(log_id, EntryKind::Command, append_time, body)
    }

    /// A membership of the Raft group.
    #[must_use]
    pub fn membership(log_id: LogId, append_time: Timestamp, body: Bytes) -> Self {
        Self::opaque(log_id, EntryKind::Membership, append_time, body)
    }

    /// Moves the log start offset: records before `new_start` may be deleted.
    #[must_use]
    pub fn trim(log_id: LogId, append_time: Timestamp, new_start: Offset) -> Self {
        let body = Bytes::copy_from_slice(&new_start.get().to_le_bytes());
        Self::opaque(log_id, EntryKind::Trim, append_time, body)
    }

    /// Changes the manifest of the archive, under the conditions of [`EndState::apply`](crate::EndState::apply).
    #[must_use]
    pub fn archive(log_id: LogId, append_time: Timestamp, change: &ManifestChange) -> Self {
        Self::opaque(log_id, EntryKind::Archive, append_time, change.encode())
    }

    /// Begins the partition with the records of `log`. Has no effect unless the next offset is still 0. Its append time is
    /// the last one in `log`, so that later entries are not older than these records.
    #[must_use]
    pub fn import(log_id: LogId, log: &ArchivedLog) -> Self {
        Self::opaque(log_id, EntryKind::Import, log.last_append_time().unwrap_or_default(), log.encode())
    }

    /// The base offset of this entry in a log with this next offset. The two only differ for an import that has an
    /// effect: it lets the offsets jump to the end of its records.
    #[must_use]
    pub fn base_offset_after(&self, next_offset: Offset) -> Offset {
        if next_offset > Offset::default() {
            return next_offset;
        }
        self.archived_log().map_or(next_offset, |log| log.end())
    }

    /// The offset after the entry's last record.
    ///
    /// # Panics
    /// If the result exceeds [`Offset::MAX`]. [`PartitionLog::append`](crate::PartitionLog::append) rejects such
    /// entries.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.base_offset + u64::from(self.record_count)
    }

    /// The new log start offset of a trim; `None` for other kinds and for a malformed trim.
    #[must_use]
    pub fn trim_offset(&self) -> Option<Offset> {
        if self.kind != EntryKind::Trim {
            return None;
        }
        let bytes = self.body.as_ref().try_into().ok()?;
        Some(Offset::new(u64::from_le_bytes(bytes))).filter(|offset| *offset <= Offset::MAX)
    }

    /// The change of an [`EntryKind::Archive`] entry; `None` for other kinds and for a malformed change.
    #[must_use]
    pub fn manifest_change(&self) -> Option<ManifestChange> {
        if self.kind != EntryKind::Archive {
            return None;
        }
        ManifestChange::decode(self.body.clone())
    }

    /// The content of an [`EntryKind::Import`] entry; `None` for other kinds and for a malformed import.
    #[must_use]
    pub fn archived_log(&self) -> Option<ArchivedLog> {
        if self.kind != EntryKind::Import {
            return None;
        }
        ArchivedLog::decode(self.body.clone())
    }

    /// The record batch of a [`EntryKind::Batch`] entry. The batch's checksum is not verified, since the frame's
    /// checksum was.
    ///
    /// # Errors
    /// If the body is no batch.
    pub fn to_batch(&self) -> Result<Batch, BatchError> {
        Batch::from_trusted(self.body.clone())
    }

    fn opaque(log_id: LogId, kind: EntryKind, append_time: Timestamp, body: Bytes) -> Self {
        Self { log_id, kind, append_time, base_offset: Offset::default(), record_count: 0, body }
    }
}

/// The id of an entry: the term of the leader that proposed it, and its position in the log. Ordered by term, then
/// index, as Raft compares logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: Term,
    /// The position in the log.
    pub index: Index,
}

impl LogId {
    /// The id of the entry at `index`, proposed in `term`.
    #[must_use]
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-{}", self.term, self.index)
    }
}
