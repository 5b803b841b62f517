//! Marks: the records of a partition at one moment, which a backup or a branch copies later.
//!
//! A [`Mark`] consists of offsets, so it stays the same when records move to other files or the leader changes. Only two
//! things can spoil it: compaction that removes a marked record for a later one, and a recovery with loss. A lease prevents
//! the first, and a leader that lacks the lease checks for both before it grants one. `transfer.rs` copies the records.

use crate::{ArchiveWorkError, LeaseOwner, Partition, ReadError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use varve_archive::ArchivedLog;
use varve_storage::BoundedRead;
use varve_types::{Batch, Offset, ProducerId, Term, Timestamp};

/// The records before `end`, without those of the transactions that were aborted or open when the mark was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The owner of the lease that keeps these records.
    pub owner: LeaseOwner,
    /// The last stable offset. Before it, the mark has the same records as every later one.
    pub stable_end: Offset,
    /// The high watermark.
    pub end: Offset,
    /// The first offset of each open transaction.
    open: BTreeMap<ProducerId, Offset>,
    /// The greatest append time.
    last_append_time: Timestamp,
    /// A version of the manifest in which compaction had not passed `stable_end`.
    version: u64,
    /// The end of the compacted part in that version.
    clean_end: Offset,
}

impl Mark {
    /// Whether a batch before the end belongs to a transaction that was open.
    pub(crate) fn is_open(&self, batch: &Batch) -> bool {
        let first_offset = batch.producer().and_then(|(producer, ..)| self.open.get(&producer));
        first_offset.is_some_and(|first_offset| *first_offset <= batch.base_offset())
    }
}

/// Where the records of a [`Mark`] are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkedLog {
    /// The mark for the calls that copy these records.
    pub mark: Mark,
    /// The archive, as far as it has only marked records. The lease keeps its files.
    pub log: ArchivedLog,
    /// The records from the end of `log` to this offset need new files.
    pub end: Offset,
    /// The estimated size of those records, in bytes.
    pub rest_bytes: u64,
}

impl MarkedLog {
    /// Whether `log` has the whole compacted part. Otherwise compaction has also removed records after its `clean_end`.
    #[must_use]
    pub fn has_compacted_part(&self) -> bool {
        self.mark.clean_end <= self.log.end()
    }
}

/// Identifies the batch at an offset. Two states of a partition that have the same batch there have the same records
/// before it (Raft's log matching).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchId {
    /// The term of the leader that appended it.
    pub term: Term,
    /// When the leader appended it.
    pub append_time: Timestamp,
}

impl Partition {
    /// Marks all records that were committed before, and grants `owner` a lease on them. Each call with the mark renews the
    /// lease for [`LEASE_TIME`](crate::LEASE_TIME). Trims and retention ignore it.
    ///
    /// # Errors
    /// If this replica does not lead.
    pub async fn mark(&self, owner: LeaseOwner) -> Result<Mark, ArchiveWorkError> {
        let term = self.group().confirm_leadership().await?;
        let applied = self.group().applied_state();
        let mark = Mark {
            owner,
            stable_end: applied.last_stable_offset(),
            end: applied.next_offset,
            open: applied.transactions.open().map(|open| (open.producer, open.first_offset)).collect(),
            last_append_time: applied.last_append_time,
            version: applied.manifest.version(),
            clean_end: applied.manifest.clean_end(),
        };
        let is_granted = self.group().archive_work.leases.grant(owner, term, mark.stable_end);
        if is_granted { Ok(mark) } else { Err(ArchiveWorkError::Interrupted) }
    }

    /// Renews the lease of a mark. If it has expired, or was granted by a former leader, grants it again.
    ///
    /// # Errors
    /// [`ArchiveWorkError::MarkLost`] if marked records may have been removed meanwhile; if this replica does not lead.
    pub async fn renew_lease(&self, mark: &Mark) -> Result<(), ArchiveWorkError> {
        if self.check_lease(mark).is_ok() {
            return Ok(());
        }
        let group = self.group();
        let term = group.confirm_leadership().await?;
        let applied = group.applied_state();
        // The manifest does not show how far a pass of another leader has looked, so any change counts.
        let may_be_compacted = applied.manifest.version() != mark.version
            && applied.manifest.clean_end() > Offset::default()
            && applied.last_stable_offset() > mark.stable_end;
        let last_batch = self.read_batch_id(mark.end).await?;
        let has_other_history = applied.next_offset < mark.end
            || last_batch.is_some_and(|last| last.append_time > mark.last_append_time);
        if may_be_compacted
            || has_other_history
            || !group.archive_work.leases.grant(mark.owner, term, mark.stable_end)
        {
            return Err(ArchiveWorkError::MarkLost);
        }
        Ok(())
    }

    /// Ends the lease of an owner on this replica, if it has one.
    pub fn release_lease(&self, owner: LeaseOwner) {
        self.group().archive_work.leases.release(owner);
        if self.manifest().version() > 0 {
            self.group().request_archive_sync();
        }
    }

    /// Finds the records of a mark. Their files stay on this replica's disk until the next such call, or the end of the lease.
    ///
    /// # Errors
    /// As [`Partition::renew_lease`].
    pub async fn marked_log(&self, mark: &Mark) -> Result<MarkedLog, ArchiveWorkError> {
        self.renew_lease(mark).await?;
        let group = self.group();
        let kept = group.archive_work.leases.keep_files(mark.owner, || group.applied_archive());
        let (manifest, log_start) = kept.ok_or(ArchiveWorkError::Interrupted)?;
        self.check_lease(mark)?;
        let log_start = log_start.min(mark.end);
        let mut files = manifest.files().to_vec();
        let mut archive_end = manifest.end();
        if archive_end > mark.stable_end {
            // A file that ends exactly there may end in a gap, which a log must not.
            files.retain(|file| file.end < mark.stable_end);
            archive_end = files.last().map_or(log_start, |last| last.end);
        }
        let log = ArchivedLog::new(log_start, archive_end.max(log_start), manifest.clean_end(), files);
        let log = log.expect("the files of a manifest are ordered, and within its end");
        let archived = manifest.files_from(log.end()).iter().take_while(|file| file.start < mark.end);
        let archived_bytes = archived.fold(0, |sum, file| file.size_bytes.saturating_add(sum));
        let rest_bytes =
            archived_bytes.saturating_add(self.tail_bytes(manifest.end().max(log_start)..mark.end));
        let mark = Mark { version: manifest.version(), clean_end: manifest.clean_end(), ..mark.clone() };
        Ok(MarkedLog { end: mark.end, mark, log, rest_bytes })
    }

    /// The id of the batch whose records end at `end`; `None` if there is no such batch.
    ///
    /// # Errors
    /// [`ArchiveWorkError::Interrupted`] if this replica lacks the lease of the mark; if the batch cannot be read.
    pub async fn batch_id_before(
        &self,
        mark: &Mark,
        end: Offset,
    ) -> Result<Option<BatchId>, ArchiveWorkError> {
        let id = self.read_batch_id(end).await?;
        self.check_lease(mark).map(|()| id)
    }

    /// Renews the lease of a mark. Fails unless this replica leads, and has granted it in this term.
    pub(crate) fn check_lease(&self, mark: &Mark) -> Result<(), ArchiveWorkError> {
        let leases = &self.group().archive_work.leases;
        match self.group().leading() {
            Some(term) if leases.renew(mark.owner, term, mark.stable_end) => Ok(()),
            _ => Err(ArchiveWorkError::Interrupted),
        }
    }

    /// Checks that the records from `offset` on still fit the files of the [`MarkedLog`] with this mark. Compaction may
    /// since have removed a deletion there whose value is in those files.
    pub(crate) fn check_marked_from(&self, mark: &Mark, offset: Offset) -> Result<(), ArchiveWorkError> {
        let manifest = self.manifest();
        if manifest.version() != mark.version && manifest.clean_end() > offset {
            return Err(ArchiveWorkError::Interrupted);
        }
        self.check_lease(mark)
    }

    async fn read_batch_id(&self, end: Offset) -> Result<Option<BatchId>, ReadError> {
        let Some(last) = end.prev().filter(|last| *last < self.progress().high_watermark) else {
            return Ok(None);
        };
        let read = self.run_blocking(move |partition| partition.read_blocking(last, end, usize::MAX));
        let batches = match read.await {
            Ok(BoundedRead::Batches(batches)) => batches,
            Ok(BoundedRead::TooLarge { .. }) | Err(ReadError::Trimmed { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let found = batches.iter().find(|stored| stored.batch.last_offset() == last);
        Ok(found.map(|stored| BatchId { term: stored.term, append_time: stored.append_time }))
    }
}
