//! A group: its members, and its committed and pending offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_types::{Offset, PartitionId, ProducerId, Timestamp, TransactionOutcome};

use crate::limits::OFFSET_METADATA_BYTES_MAX;
use crate::{
    CONSUMER_PROTOCOL_TYPE, CommittingMember, ConsumerGroupError, Generation, GenerationChange, Members,
    NewOffset, assigned_partitions, subscribed_topics,
};

/// A consumer group. Its members use either the protocol of KIP-848 or Kafka's classic one. The first member of
/// an empty group determines the protocol. The offsets remain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    members: Arc<Members>,
    offsets: Arc<BTreeMap<PartitionId, CommittedOffset>>,
    /// The time of the newest commit, departure of a member, or change of the generation.
    last_used: Timestamp,
    /// The size of the offsets in a snapshot, in bytes.
    #[serde(skip)]
    offsets_bytes: usize,
    generation: Arc<Generation>,
    /// The size of the generation in a snapshot, in bytes.
    #[serde(skip)]
    generation_bytes: usize,
    subject: Option<Arc<str>>,
    /// The offsets of open transactions, in the order of the log. Each is later than the committed one of its partition.
    pending: Arc<Vec<PendingOffset>>,
}

/// An offset that is stored if the open transaction of a producer commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PendingOffset {
    producer: ProducerId,
    partition: PartitionId,
    offset: CommittedOffset,
}

/// The size of a pending offset in a snapshot without its text, in bytes. It exceeds that of a committed one, so that a
/// marker never makes a group grow.
pub(crate) const PENDING_OFFSET_BYTES: usize = 37;

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// The offset of the next record to read.
    pub offset: Offset,
    /// Kafka's leader epoch of the last record read; -1 if unknown.
    pub leader_epoch: i32,
    /// When it was committed.
    pub committed_at: Timestamp,
    /// Text stored by the client; `None` if it is empty.
    pub metadata: Option<Arc<str>>,
}

impl CommittedOffset {
    fn new(new: &NewOffset, now: Timestamp) -> Self {
        Self {
            offset: new.offset,
            leader_epoch: new.leader_epoch,
            committed_at: now,
            metadata: (!new.metadata.is_empty()).then(|| Arc::clone(&new.metadata)),
        }
    }

    fn metadata_bytes(&self) -> usize {
        self.metadata.as_ref().map_or(0, |metadata| metadata.len())
    }

    /// The size in a snapshot with the partition, in bytes. The numbers and the length of the text take at most 27.
    fn size_bytes(&self) -> usize {
        27 + self.metadata_bytes()
    }
}

/// The topics that the members of a group read.
#[derive(Debug)]
pub enum ReadTopics<'a> {
    /// The topics that they subscribe to, or that are assigned to them.
    Known(BTreeSet<&'a str>),
    /// The members are not consumers, but for example workers of Kafka Connect. They may read any topic.
    Unknown,
}

impl ReadTopics<'_> {
    /// Whether a member may read a topic.
    #[must_use]
    pub fn contains(&self, topic: &str) -> bool {
        match self {
            Self::Known(topics) => topics.contains(topic),
            Self::Unknown => true,
        }
    }
}

impl Group {
    /// Its members that use the protocol of KIP-848.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Its members that use Kafka's classic protocol.
    #[must_use]
    pub fn generation(&self) -> &Generation {
        &self.generation
    }

    /// The number of members, whichever protocol they use.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len() + self.generation.members.len()
    }

    /// The topics that its members read.
    #[must_use]
    pub fn read_topics(&self) -> ReadTopics<'_> {
        if self.is_classic() && *self.generation.protocol_type != *CONSUMER_PROTOCOL_TYPE {
            return ReadTopics::Unknown;
        }
        let subscribed = self.members.iter().flat_map(|(_, member)| &member.subscription.topics);
        let mut topics: BTreeSet<&str> = subscribed.map(Arc::as_ref).collect();
        for member in self.generation.members.values() {
            topics.extend(subscribed_topics(&member.metadata));
            topics.extend(assigned_partitions(&member.assignment).into_iter().map(|(topic, _)| topic));
        }
        ReadTopics::Known(topics)
    }

    /// Its committed offsets.
    #[must_use]
    pub fn offsets(&self) -> &BTreeMap<PartitionId, CommittedOffset> {
        &self.offsets
    }

    /// The partitions whose offsets an open transaction may still replace.
    #[must_use]
    pub fn pending_partitions(&self) -> BTreeSet<PartitionId> {
        self.pending.iter().map(|pending| pending.partition).collect()
    }

    /// The subject whose share of the shard the group counts for: the last one that has made it grow. `None` if only
    /// clients without a subject have done so.
    #[must_use]
    pub fn subject(&self) -> Option<&Arc<str>> {
        self.subject.as_ref()
    }

    /// Since when the group has had neither members nor commits; `None` while it has members or pending offsets.
    #[must_use]
    pub fn unused_since(&self) -> Option<Timestamp> {
        (self.member_count() == 0 && !self.has_pending()).then_some(self.last_used)
    }

    /// The approximate size of the group in a snapshot without its name, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let subject = self.subject.as_ref().map_or(0, |subject| subject.len());
        let pending =
            self.pending.iter().map(|pending| PENDING_OFFSET_BYTES + pending.offset.metadata_bytes());
        let offsets = self.offsets_bytes + pending.sum::<usize>();
        self.members.size_bytes() + offsets + self.generation_bytes + subject + 32
    }

    /// Whether the group becomes larger if this offset is stored.
    pub(crate) fn grows_with(&self, new: &NewOffset) -> bool {
        self.offsets.get(&new.partition).is_none_or(|stored| new.metadata.len() > stored.metadata_bytes())
    }

    /// Lets the group count for a subject from now on. `None` changes nothing.
    pub(crate) fn charge_to(&mut self, subject: Option<&Arc<str>>) {
        if let Some(subject) = subject {
            self.subject = Some(Arc::clone(subject));
        }
    }

    /// Computes the sizes of the offsets and of the generation, which a snapshot does not contain.
    pub(crate) fn update_sizes(&mut self) {
        self.offsets_bytes = self.offsets.values().map(CommittedOffset::size_bytes).sum();
        self.generation_bytes = self.generation.size_bytes();
    }

    pub(crate) fn members_mut(&mut self) -> &mut Members {
        Arc::make_mut(&mut self.members)
    }

    pub(crate) fn set_members(&mut self, members: Members) {
        self.members = Arc::new(members);
    }

    /// Checks that the group has no members that use the classic protocol.
    pub(crate) fn check_not_classic(&self) -> Result<(), ConsumerGroupError> {
        if self.is_classic() {
            return Err(ConsumerGroupError::OtherProtocol { members: self.generation.members.len() });
        }
        Ok(())
    }

    /// Changes the classic generation.
    pub(crate) fn change_generation(&mut self, change: &GenerationChange, now: Timestamp) {
        match change {
            GenerationChange::Start(generation) => self.generation = Arc::clone(generation),
            GenerationChange::Update { removed, returned } => {
                Arc::make_mut(&mut self.generation).update(removed, returned);
            }
        }
        self.generation_bytes = self.generation.size_bytes();
        self.set_last_used(now);
    }

    /// Whether the group has members that use Kafka's classic protocol.
    fn is_classic(&self) -> bool {
        !self.generation.members.is_empty()
    }

    pub(crate) fn set_last_used(&mut self, now: Timestamp) {
        self.last_used = self.last_used.max(now);
    }

    /// Checks a commit as a whole.
    pub(crate) fn check_commit(
        &self,
        member: Option<&CommittingMember>,
        offsets: &[NewOffset],
    ) -> Result<(), ConsumerGroupError> {
        match member {
            Some(member) if self.is_classic() => self.generation.check_commit(member)?,
            Some(member) => self.members.check_commit(member)?,
            None if self.member_count() > 0 => {
                return Err(ConsumerGroupError::NotEmpty { members: self.member_count() });
            }
            None => {}
        }
        check_metadata(offsets)
    }

    /// Checks a commit in a transaction. A member must own all partitions: the transaction contains the results of all.
    pub(crate) fn check_pending(
        &self,
        member: Option<&CommittingMember>,
        offsets: &[NewOffset],
    ) -> Result<(), ConsumerGroupError> {
        let Some(member) = member else { return check_metadata(offsets) };
        self.check_commit(Some(member), offsets)?;
        if self.is_classic() {
            return Ok(());
        }
        offsets.iter().try_for_each(|new| self.members.check_owner(member, new.partition))
    }

    /// Stores the offsets that the member may commit, and drops the pending ones that they supersede. Returns the others.
    pub(crate) fn commit(
        &mut self,
        member: Option<&CommittingMember>,
        offsets: &[NewOffset],
        now: Timestamp,
    ) -> Vec<(PartitionId, ConsumerGroupError)> {
        // The classic protocol does not tell the coordinator who owns a partition.
        let member = if self.is_classic() { None } else { member };
        self.record_commit(member, now);
        let mut rejected = Vec::new();
        let mut superseded = BTreeSet::new();
        for new in offsets {
            if let Some(member) = member
                && let Err(error) = self.members.check_owner(member, new.partition)
            {
                rejected.push((new.partition, error));
                continue;
            }
            self.store(new.partition, CommittedOffset::new(new, now));
            if self.has_pending() {
                superseded.insert(new.partition);
            }
        }
        self.drop_pending(|pending| superseded.contains(&pending.partition));
        rejected
    }

    /// Stores offsets from a backup. They are older than all pending ones.
    pub(crate) fn restore(&mut self, offsets: &[NewOffset], now: Timestamp) {
        for new in offsets {
            self.store(new.partition, CommittedOffset::new(new, now));
        }
        self.set_last_used(now);
    }

    /// Adds offsets to the open transaction of a producer. They replace its earlier ones of the same partitions.
    pub(crate) fn add_pending(
        &mut self,
        producer: ProducerId,
        member: Option<&CommittingMember>,
        offsets: &[NewOffset],
        now: Timestamp,
    ) {
        self.record_commit(member, now);
        let offsets: BTreeMap<PartitionId, CommittedOffset> =
            offsets.iter().map(|new| (new.partition, CommittedOffset::new(new, now))).collect();
        self.drop_pending(|pending| pending.producer == producer && offsets.contains_key(&pending.partition));
        let added =
            offsets.into_iter().map(|(partition, offset)| PendingOffset { producer, partition, offset });
        Arc::make_mut(&mut self.pending).extend(added);
    }

    /// Stores or drops the pending offsets of a producer. Stored ones supersede those that are earlier in the log.
    pub(crate) fn end_pending(&mut self, producer: ProducerId, outcome: TransactionOutcome, now: Timestamp) {
        let mut stored = BTreeSet::new();
        let mut remaining = Vec::new();
        for pending in Arc::unwrap_or_clone(std::mem::take(&mut self.pending)).into_iter().rev() {
            if pending.producer == producer {
                if outcome == TransactionOutcome::Commit {
                    stored.insert(pending.partition);
                    self.store(pending.partition, pending.offset);
                }
            } else if !stored.contains(&pending.partition) {
                remaining.push(pending);
            }
        }
        remaining.reverse();
        self.pending = Arc::new(remaining);
        self.set_last_used(now);
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn has_pending_of(&self, producer: ProducerId) -> bool {
        self.pending.iter().any(|pending| pending.producer == producer)
    }

    /// The partitions with a committed or a pending offset, some of them more than once.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.offsets.keys().copied().chain(self.pending.iter().map(|pending| pending.partition))
    }

    /// Deletes the committed and the pending offsets of these partitions.
    pub(crate) fn delete_offsets(&mut self, partitions: &BTreeSet<PartitionId>) {
        self.drop_pending(|pending| partitions.contains(&pending.partition));
        if !partitions.iter().any(|partition| self.offsets.contains_key(partition)) {
            return;
        }
        let stored = Arc::make_mut(&mut self.offsets);
        for deleted in partitions.iter().filter_map(|partition| stored.remove(partition)) {
            self.offsets_bytes -= deleted.size_bytes();
        }
    }

    /// Records the time of a commit, and its number if it has one. The classic protocol does not number commits.
    fn record_commit(&mut self, member: Option<&CommittingMember>, now: Timestamp) {
        if let Some(member) = member.filter(|member| member.sequence > 0) {
            self.members_mut().record_commit(member);
        }
        self.set_last_used(now);
    }

    /// Replaces the committed offset of a partition. [`Offset::MAX`] deletes it.
    fn store(&mut self, partition: PartitionId, committed: CommittedOffset) {
        let stored = Arc::make_mut(&mut self.offsets);
        let before = if committed.offset == Offset::MAX {
            stored.remove(&partition)
        } else {
            self.offsets_bytes += committed.size_bytes();
            stored.insert(partition, committed)
        };
        if let Some(before) = before {
            self.offsets_bytes -= before.size_bytes();
        }
    }

    fn drop_pending(&mut self, is_dropped: impl Fn(&PendingOffset) -> bool) {
        if self.pending.iter().any(&is_dropped) {
            Arc::make_mut(&mut self.pending).retain(|pending| !is_dropped(pending));
        }
    }
}

fn check_metadata(offsets: &[NewOffset]) -> Result<(), ConsumerGroupError> {
    if offsets.iter().any(|offset| offset.metadata.len() > OFFSET_METADATA_BYTES_MAX) {
        let what = "the length of an offset's metadata";
        return Err(ConsumerGroupError::LimitReached { what, max: OFFSET_METADATA_BYTES_MAX });
    }
    Ok(())
}
