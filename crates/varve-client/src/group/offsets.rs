//! The processed and committed offsets of a consumer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::sleep;
use varve_api::limits::GROUP_REQUEST_BYTES_MAX;
use varve_api::v1;
use varve_types::{ApiError, Offset, Reason, TOPIC_NAME_BYTES_MAX, TopicId, TopicName};

use super::membership::{MemberIdentity, partitions_to_proto};
use super::{GroupBuilder, TopicPartition};
use crate::ClientError;

/// The number of offsets that fit into one request if the metadata of each has at most this size.
pub(crate) fn offsets_per_request(metadata_bytes: usize) -> usize {
    // Besides the topic's name and the metadata, an offset takes less than 70 bytes. The rest is for the other fields
    // of the request.
    (GROUP_REQUEST_BYTES_MAX / (TOPIC_NAME_BYTES_MAX + 100 + metadata_bytes)).max(1)
}

/// Tracks the offsets of a consumer in its partitions, and commits them. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct OffsetTracker {
    options: GroupBuilder,
    identity: Arc<Mutex<MemberIdentity>>,
    partitions: Arc<Mutex<BTreeMap<TopicPartition, Progress>>>,
    /// The number of the last commit. Locked during a commit, so that commits arrive in order.
    sequence: Arc<tokio::sync::Mutex<u64>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    topic_id: Option<TopicId>,
    /// The offset after the last processed record. Until a record is processed, this is the start offset, or `None` if
    /// the start offset is not committed.
    processed: Option<Offset>,
    /// The offset that the group has stored; `None` if there is none, or it is unknown.
    committed: Option<Offset>,
}

impl Progress {
    /// The processed offset, unless it is committed.
    fn uncommitted(&self) -> Option<Offset> {
        self.processed.filter(|_| self.processed != self.committed)
    }

    /// Returns the offset to commit, if it has changed. The stored one is unknown until the group has answered, because
    /// the answer may be lost.
    fn begin_commit(&mut self) -> Option<Offset> {
        let offset = self.uncommitted()?;
        self.committed = None;
        Some(offset)
    }
}

/// The offsets of a consumer that a transaction commits.
#[derive(Debug)]
pub(crate) struct TransactionOffsets {
    tracker: OffsetTracker,
    /// The identity when the offsets were read. The group refuses an offset if another member has owned the partition
    /// since then.
    member: MemberIdentity,
    changed: Vec<ChangedOffset>,
}

impl TransactionOffsets {
    /// Adds the offsets to the transaction of a producer.
    ///
    /// # Errors
    /// As for [`OffsetTracker::commit`], or if the transaction has ended.
    pub(crate) async fn send(&self, producer: v1::TransactionalProducer) -> Result<(), ClientError> {
        let mut sequence = self.tracker.sequence.lock().await;
        for changed in self.changed.chunks(offsets_per_request(0)) {
            *sequence += 1;
            let mut request = self.tracker.commit_request(&self.member, *sequence, changed);
            request.transactional_producer = Some(producer.clone());
            if let Some(refused) = self.tracker.options.client.call(request).await?.refused.pop() {
                return Err(refused_offset_error(refused));
            }
        }
        Ok(())
    }

    /// Notes that the transaction is committed.
    pub(crate) fn note_committed(&self) {
        self.tracker.note_committed(&self.changed, &[]);
    }
}

/// A partition whose records are processed up to an offset that is not committed yet.
pub(super) type ChangedOffset = (TopicPartition, Offset, Option<TopicId>);

impl OffsetTracker {
    pub(super) fn new(options: GroupBuilder, identity: Arc<Mutex<MemberIdentity>>) -> Self {
        Self { options, identity, partitions: Arc::default(), sequence: Arc::default() }
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Progress>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current identity of the member, for [`OffsetTracker::commit_starts`].
    pub(super) fn member(&self) -> MemberIdentity {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Adds a partition. `committed` is the offset that the group has stored, if there is one.
    pub(super) fn insert(
        &self,
        partition: TopicPartition,
        topic_id: Option<TopicId>,
        committed: Option<Offset>,
    ) {
        self.partitions().insert(partition, Progress { topic_id, processed: committed, committed });
    }

    /// Removes a partition. Returns whether it has processed records whose offset is not committed.
    pub(super) fn remove(&self, partition: &TopicPartition) -> bool {
        self.partitions().remove(partition).is_some_and(|progress| progress.uncommitted().is_some())
    }

    /// The offset up to which the records of a partition are processed; `None` before the first.
    pub(super) fn processed(&self, partition: &TopicPartition, topic_id: Option<TopicId>) -> Option<Offset> {
        self.partitions().get(partition).filter(|progress| progress.topic_id == topic_id)?.processed
    }

    /// Notes that the records of a partition are processed up to `next`.
    pub(super) fn note_processed(&self, partition: &TopicPartition, next: Offset) {
        if let Some(progress) = self.partitions().get_mut(partition) {
            progress.processed = Some(next);
        }
    }

    /// Moves the processed offset over offsets without records, unless earlier records are still being processed.
    pub(super) fn pass_gap(&self, partition: &TopicPartition, gap: &Range<Offset>) {
        if let Some(Progress { processed: Some(processed), .. }) = self.partitions().get_mut(partition)
            && gap.contains(processed)
        {
            *processed = gap.end;
        }
    }

    /// Commits periodically. Never returns.
    pub(super) async fn run(self, interval: Duration) {
        loop {
            sleep(interval).await;
            if let Err(error) = self.commit().await {
                tracing::warn!(group = self.options.group, %error, "cannot commit offsets, retrying");
            }
        }
    }

    /// Commits the offsets that have changed since the last commit.
    ///
    /// # Errors
    /// `STALE_MEMBER_EPOCH` if a partition now belongs to another member, `UNKNOWN_MEMBER`, or as for any call.
    pub(super) async fn commit(&self) -> Result<(), ClientError> {
        let mut sequence = self.sequence.lock().await;
        // The identity is read before the offsets. Otherwise, the offsets of a lost membership could be committed with
        // the identity of the next one.
        let member = self.member();
        let mut changed: Vec<ChangedOffset> = Vec::new();
        for (partition, progress) in &mut *self.partitions() {
            if let Some(offset) = progress.begin_commit() {
                changed.push((partition.clone(), offset, progress.topic_id));
            }
        }
        self.send_commits(&member, &mut sequence, &changed).await
    }

    /// The offsets that have changed since the last commit, for a transaction; `None` if there are none.
    pub(super) fn for_transaction(&self) -> Option<TransactionOffsets> {
        let member = self.member();
        let mut changed = Vec::new();
        for (partition, progress) in &*self.partitions() {
            if let Some(offset) = progress.uncommitted() {
                changed.push((partition.clone(), offset, progress.topic_id));
            }
        }
        (!changed.is_empty()).then(|| TransactionOffsets { tracker: self.clone(), member, changed })
    }

    /// Commits the start offsets of partitions that the consumer does not read yet. `member` is the identity before the
    /// committed offsets were fetched. The group therefore refuses a start offset if another member has owned the
    /// partition since then.
    ///
    /// # Errors
    /// As for [`OffsetTracker::commit`].
    pub(super) async fn commit_starts(
        &self,
        member: &MemberIdentity,
        starts: &[ChangedOffset],
    ) -> Result<(), ClientError> {
        let mut sequence = self.sequence.lock().await;
        self.send_commits(member, &mut sequence, starts).await
    }

    /// Sends offsets in as many requests as necessary. Returns the first refusal as an error.
    async fn send_commits(
        &self,
        member: &MemberIdentity,
        sequence: &mut u64,
        changed: &[ChangedOffset],
    ) -> Result<(), ClientError> {
        let mut refused = None;
        for changed in changed.chunks(offsets_per_request(0)) {
            *sequence += 1;
            refused = refused.or(self.send_commit(member, *sequence, changed).await?);
        }
        match refused {
            None => Ok(()),
            Some(refused) => Err(refused_offset_error(refused)),
        }
    }

    /// Sends one request with offsets. Returns the first one that was refused.
    async fn send_commit(
        &self,
        member: &MemberIdentity,
        sequence: u64,
        changed: &[ChangedOffset],
    ) -> Result<Option<v1::RefusedOffset>, ClientError> {
        let refused = self.options.client.call(self.commit_request(member, sequence, changed)).await?.refused;
        self.note_committed(changed, &refused);
        Ok(refused.into_iter().next())
    }

    fn commit_request(
        &self,
        member: &MemberIdentity,
        sequence: u64,
        changed: &[ChangedOffset],
    ) -> v1::CommitOffsetsRequest {
        let offsets = changed.iter().map(|(partition, offset, topic_id)| v1::GroupOffset {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            offset: offset.get(),
            metadata: String::new(),
            topic_id: topic_id.map(|id| id.to_string()).unwrap_or_default(),
        });
        v1::CommitOffsetsRequest {
            group: self.options.group.clone(),
            member_id: member.id.clone(),
            member_epoch: member.epoch,
            sequence,
            offsets: offsets.collect(),
            transactional_producer: None,
        }
    }

    fn note_committed(&self, changed: &[ChangedOffset], refused: &[v1::RefusedOffset]) {
        let mut partitions = self.partitions();
        for (partition, offset, topic_id) in changed {
            let is_refused = refused.iter().any(|refused| {
                refused.topic == partition.topic.as_str() && refused.partition == partition.partition
            });
            if let Some(progress) = partitions.get_mut(partition)
                && !is_refused
                && progress.topic_id == *topic_id
            {
                progress.committed = Some(*offset);
            }
        }
    }

    /// The offsets that the group has committed for these partitions.
    pub(super) async fn fetch(
        &self,
        partitions: &BTreeMap<TopicPartition, Option<TopicId>>,
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let partitions = partitions_to_proto(partitions);
        let request = v1::FetchOffsetsRequest { group: self.options.group.clone(), partitions };
        let call = self.options.client.call(request);
        let mut offsets = BTreeMap::new();
        for v1::GroupOffset { topic, partition, offset, .. } in call.await?.offsets {
            let partition = TopicPartition { topic: TopicName::new(&topic)?, partition };
            offsets.insert(partition, Offset::new(offset));
        }
        Ok(offsets)
    }
}

/// The error of an offset that the group did not accept.
pub(crate) fn refused_offset_error(refused: v1::RefusedOffset) -> ClientError {
    let reason = refused.reason.parse().unwrap_or(Reason::Internal);
    ApiError::new(reason, refused.message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the records between the two offsets would be skipped after a restart.
    #[test]
    fn an_earlier_offset_is_committed_after_a_lost_answer() {
        let at = |offset| Some(Offset::new(offset));
        let mut progress = Progress { processed: at(10), committed: at(5), ..Progress::default() };
        assert_eq!(progress.begin_commit(), at(10));
        // The group may have stored the offset although its answer was lost.
        progress.processed = at(5);
        assert_eq!(progress.begin_commit(), at(5));
    }
}
