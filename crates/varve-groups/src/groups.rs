//! The state of a shard: its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thiserror::Error;
use varve_types::{Marker, PartitionId, ProducerId, SharedMap, Timestamp, TransactionOutcome};

use crate::group::PENDING_OFFSET_BYTES;
use crate::limits::{
    ASSIGNED_SHARD_BYTES_MAX, GROUP_NAME_BYTES_MAX, SHARD_BYTES_MAX, SUBJECT_SHARE_BYTES_MAX,
};
use crate::transactions::Transactions;
use crate::usage::Usage;
use crate::{
    Command, ConsumerGroupError, GenerationChange, Group, Heartbeat, Members, NewOffset, Response,
    Subscription, Transaction,
};

/// The groups of one shard. Clones share their data, and a change copies only the changed group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    by_name: SharedMap<Arc<str>, Arc<Group>>,
    /// The approximate size of a snapshot, in bytes.
    usage: Usage,
    transactions: Arc<Transactions>,
    /// The groups with pending offsets, so that a marker does not search all groups.
    with_pending: Arc<BTreeSet<Arc<str>>>,
}

/// The format version of snapshots.
const SNAPSHOT_VERSION: u32 = 5;

/// How far assignments may exceed the limits of a shard and of a subject's share, in bytes.
const ASSIGNMENT_MARGIN: usize = ASSIGNED_SHARD_BYTES_MAX - SHARD_BYTES_MAX;

/// How far pending offsets may exceed these limits if they only replace committed ones, in bytes. Running applications
/// then continue in a full shard, as they do without transactions.
const PENDING_MARGIN: usize = ASSIGNMENT_MARGIN / 2;

/// Data that this version cannot decode as a command or snapshot.
#[derive(Debug, Error)]
pub enum DecodeError {
    /// The data is malformed, or was written by a newer version.
    #[error("malformed, or written by a newer version: {0}")]
    Malformed(#[from] postcard::Error),
    /// The snapshot has another version.
    #[error("the snapshot has version {0}, and this server supports {SNAPSHOT_VERSION}")]
    Version(u32),
}

impl Command {
    /// Encodes the command for the shard's log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("the format supports all types in commands")
    }

    /// Decodes a command from the shard's log.
    ///
    /// # Errors
    /// If the bytes are malformed, or of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Ok(postcard::from_bytes(bytes)?)
    }
}

impl Groups {
    /// The groups, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Group)> {
        self.by_name.iter().map(|(name, group)| (name, group.as_ref()))
    }

    /// Whether there are no groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// A group.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Group> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    /// The approximate size of a snapshot, in bytes. [`SHARD_BYTES_MAX`] limits it.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.usage.total()
    }

    /// The subject whose groups are largest, and their size in percent of its share.
    #[must_use]
    pub fn largest_share(&self) -> Option<(Arc<str>, usize)> {
        let (subject, bytes) = self.usage.largest()?;
        Some((Arc::clone(subject), bytes * 100 / SUBJECT_SHARE_BYTES_MAX))
    }

    /// Whether a heartbeat would change the state. One that does not can be answered without a command.
    ///
    /// # Errors
    /// If the heartbeat would be refused.
    pub fn would_change(&self, heartbeat: &Heartbeat) -> Result<bool, ConsumerGroupError> {
        let Some(group) = self.get(&heartbeat.group) else {
            return Members::default().would_change(heartbeat);
        };
        group.check_not_classic()?;
        group.members().would_change(heartbeat)
    }

    /// The groups that [`Command::Expire`] would delete.
    #[must_use]
    pub fn expired(&self, before: Timestamp) -> Vec<Arc<str>> {
        self.names(|group| is_expired(group, before))
    }

    /// Whether [`Command::ForgetTransactions`] would change the state.
    #[must_use]
    pub fn has_transactions_ended_before(&self, before: Timestamp) -> bool {
        self.transactions.ended_before(before).next().is_some()
    }

    /// The transactions that have committed offsets and wait for their markers, with the times of their first commits.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<(Transaction, Timestamp)> {
        self.transactions.open()
    }

    /// The partitions with committed or pending offsets for which `is_deleted` returns true.
    #[must_use]
    pub fn deleted_partitions(&self, is_deleted: impl Fn(PartitionId) -> bool) -> Vec<PartitionId> {
        let partitions = self.iter().flat_map(|(_, group)| group.partitions());
        let mut deleted: Vec<PartitionId> = partitions.filter(|partition| is_deleted(*partition)).collect();
        deleted.sort_unstable();
        deleted.dedup();
        deleted
    }

    /// Applies a command.
    ///
    /// # Errors
    /// If the command is refused. It then changes nothing.
    pub fn apply(&mut self, command: &Command) -> Result<Response, ConsumerGroupError> {
        match command {
            Command::Heartbeat(heartbeat) => {
                let name = &heartbeat.group;
                let member = self.get(name).and_then(|group| group.members().get(&heartbeat.member));
                // Clients may repeat their subscription when they get or release partitions.
                let is_new = |sent: &Subscription| member.is_none_or(|member| member.subscription != *sent);
                let grows = heartbeat.subscription.as_ref().is_some_and(is_new);
                let subject = heartbeat.subject.as_ref().filter(|_| grows);
                if grows {
                    self.check_limits(name, subject)?;
                }
                let ready = self.change(name, |group| {
                    group.check_not_classic()?;
                    let ready = group.members_mut().heartbeat(heartbeat)?;
                    group.charge_to(subject);
                    Ok(ready)
                })?;
                Ok(Response { ready, ..Response::default() })
            }
            Command::Assign { group: name, revision, assignment } => {
                let group = self.existing(name)?;
                let members = group.members();
                let assigned = members.with_assignment(*revision, assignment)?;
                if assigned.size_bytes() > members.size_bytes() {
                    let growth = assigned.size_bytes() - members.size_bytes();
                    self.check_size(name, group.subject(), growth, ASSIGNMENT_MARGIN)?;
                }
                self.change(name, |group| {
                    group.set_members(assigned);
                    Ok(Response::default())
                })
            }
            Command::Leave { group, member, keep_assignment, now } => {
                self.existing(group)?;
                let ready = self.change(group, |group| {
                    let ready = group.members_mut().leave(member, *keep_assignment)?;
                    group.set_last_used(*now);
                    Ok(ready)
                })?;
                Ok(Response { ready, ..Response::default() })
            }
            Command::Commit { group: name, member, offsets, subject, now } => {
                let empty = Group::default();
                let group = self.get(name).unwrap_or(&empty);
                group.check_commit(member.as_ref(), offsets)?;
                let grows = offsets.iter().any(|offset| group.grows_with(offset));
                let subject = subject.as_ref().filter(|_| grows);
                if grows {
                    self.check_limits(name, subject)?;
                }
                let refused = self.change(name, |group| {
                    group.charge_to(subject);
                    Ok(group.commit(member.as_ref(), offsets, *now))
                })?;
                Ok(Response { refused, ..Response::default() })
            }
            Command::RestoreOffsets { group: name, offsets, now } => {
                let empty = Group::default();
                let group = self.get(name).unwrap_or(&empty);
                let missing = offsets.iter().filter(|new| !group.offsets().contains_key(&new.partition));
                let missing: Vec<_> = missing.cloned().collect();
                if missing.is_empty() {
                    return Ok(Response::default());
                }
                // As for a group without members.
                empty.check_commit(None, &missing)?;
                self.check_limits(name, group.subject())?;
                self.change(name, |group| {
                    group.restore(&missing, *now);
                    Ok(Response::default())
                })
            }
            Command::DeleteOffsets { group: name, topics } => {
                let group = self.existing(name)?;
                let read = group.read_topics();
                let is_owned = |partition: &PartitionId| group.members().owner(*partition).is_some();
                if topics.keys().any(|topic| read.contains(topic)) || topics.values().flatten().any(is_owned)
                {
                    return Err(ConsumerGroupError::NotEmpty { members: group.member_count() });
                }
                self.change(name, |group| {
                    group.delete_offsets(&topics.values().flatten().copied().collect());
                    Ok(Response::default())
                })
            }
            Command::DeleteGroup { group: name } => {
                let group = self.existing(name)?;
                let members = group.member_count();
                if members > 0 {
                    return Err(ConsumerGroupError::NotEmpty { members });
                }
                if group.has_pending() {
                    return Err(ConsumerGroupError::InTransaction);
                }
                self.remove(name);
                Ok(Response::default())
            }
            Command::ForgetPartitions { partitions } => {
                let partitions: BTreeSet<PartitionId> = partitions.iter().copied().collect();
                let has_offsets = |group: &Group| group.partitions().any(|id| partitions.contains(&id));
                for name in self.names(has_offsets) {
                    self.change(&name, |group| {
                        group.delete_offsets(&partitions);
                        Ok(())
                    })?;
                }
                Ok(Response::default())
            }
            Command::Expire { before } => {
                for name in self.expired(*before) {
                    self.remove(&name);
                }
                Ok(Response::default())
            }
            Command::ChangeGeneration { group: name, change, subject, now } => {
                let growth = match change {
                    GenerationChange::Start(generation) => {
                        generation.size_bytes().saturating_sub(self.replaced_generation_bytes(name)?)
                    }
                    GenerationChange::Update { .. } if self.get(name).is_some() => 0,
                    // The group was deleted.
                    GenerationChange::Update { .. } => return Ok(Response::default()),
                };
                let subject = subject.as_ref().filter(|_| growth > 0);
                // As for assignments: the coordinator already refuses new members if the shard is full.
                if growth > 0 {
                    self.check_size(name, subject, growth, ASSIGNMENT_MARGIN)?;
                }
                self.change(name, |group| {
                    group.charge_to(subject);
                    group.change_generation(change, *now);
                    Ok(Response::default())
                })
            }
            Command::CommitInTransaction { group: name, transaction, member, offsets, subject, now } => {
                self.transactions.check_commit(transaction)?;
                let empty = Group::default();
                let group = self.get(name).unwrap_or(&empty);
                group.check_pending(member.as_ref(), offsets)?;
                let grows = self.get(name).is_none() || offsets.iter().any(|offset| group.grows_with(offset));
                let subject = subject.as_ref().filter(|_| grows);
                if grows {
                    self.check_limits(name, subject)?;
                } else {
                    let bytes = |offset: &NewOffset| PENDING_OFFSET_BYTES + offset.metadata.len();
                    self.check_size(name, group.subject(), offsets.iter().map(bytes).sum(), PENDING_MARGIN)?;
                }
                self.begin_transaction(*transaction, *now)?;
                self.change(name, |group| {
                    group.charge_to(subject);
                    group.add_pending(transaction.producer, member.as_ref(), offsets, *now);
                    Ok(Response::default())
                })
            }
            Command::EndTransaction { marker, now } => {
                self.end_transaction(marker, *now)?;
                Ok(Response::default())
            }
            Command::ForgetTransactions { before } => {
                Arc::make_mut(&mut self.transactions).forget(*before);
                Ok(Response::default())
            }
        }
    }

    /// Opens a transaction, unless it is open.
    ///
    /// A coordinator begins a transaction only after all markers of the one before. If an earlier one is open here, a
    /// late commit has opened it again after its end was forgotten. It is aborted.
    fn begin_transaction(
        &mut self,
        transaction: Transaction,
        now: Timestamp,
    ) -> Result<(), ConsumerGroupError> {
        match self.transactions.open_number(transaction.producer) {
            Some(open) if open == transaction.number => return Ok(()),
            Some(_) => self.end_pending(transaction.producer, TransactionOutcome::Abort, now)?,
            None => {}
        }
        Arc::make_mut(&mut self.transactions).begin(transaction, now);
        Ok(())
    }

    /// Applies a marker. Like [`Groups::begin_transaction`], it aborts an earlier transaction that is open.
    fn end_transaction(&mut self, marker: &Marker, now: Timestamp) -> Result<(), ConsumerGroupError> {
        if self.transactions.has_ended(marker.producer, marker.number) {
            return Ok(());
        }
        if let Some(open) = self.transactions.open_number(marker.producer) {
            let outcome = if open == marker.number { marker.outcome } else { TransactionOutcome::Abort };
            self.end_pending(marker.producer, outcome, now)?;
        }
        Arc::make_mut(&mut self.transactions).end(marker, now);
        Ok(())
    }

    /// Stores or drops the pending offsets of a producer in all groups.
    fn end_pending(
        &mut self,
        producer: ProducerId,
        outcome: TransactionOutcome,
        now: Timestamp,
    ) -> Result<(), ConsumerGroupError> {
        let is_affected =
            |name: &&Arc<str>| self.get(name).is_some_and(|group| group.has_pending_of(producer));
        let affected: Vec<Arc<str>> = self.with_pending.iter().filter(is_affected).cloned().collect();
        for name in affected {
            self.change(&name, |group| {
                group.end_pending(producer, outcome, now);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Encodes the state.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let groups: BTreeMap<&str, &Group> =
            self.iter().map(|(name, group)| (name.as_ref(), group)).collect();
        let snapshot = (SNAPSHOT_VERSION, groups, &self.transactions);
        postcard::to_allocvec(&snapshot).expect("the format supports all types in groups")
    }

    /// Decodes a state.
    ///
    /// # Errors
    /// If the bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (version, bytes) = postcard::take_from_bytes::<u32>(bytes)?;
        if version != SNAPSHOT_VERSION {
            return Err(DecodeError::Version(version));
        }
        // Postcard encodes a map like a list of pairs.
        let (stored, transactions): (Vec<(Arc<str>, Group)>, _) = postcard::from_bytes(bytes)?;
        let mut groups = Self { transactions, ..Self::default() };
        for (name, mut group) in stored {
            group.update_sizes();
            groups.usage.add(group.subject(), size_bytes(&name, &group));
            if group.has_pending() {
                Arc::make_mut(&mut groups.with_pending).insert(Arc::clone(&name));
            }
            groups.by_name.insert(name, Arc::new(group));
        }
        Ok(groups)
    }

    /// The names of the groups for which `is_selected` returns true.
    fn names(&self, is_selected: impl Fn(&Group) -> bool) -> Vec<Arc<str>> {
        self.iter().filter(|(_, group)| is_selected(group)).map(|(name, _)| Arc::clone(name)).collect()
    }

    fn existing(&self, name: &str) -> Result<&Group, ConsumerGroupError> {
        self.get(name).ok_or(ConsumerGroupError::GroupNotFound)
    }

    /// Checks the length of a group's name, and that a subject may make the group grow.
    pub(crate) fn check_limits(
        &self,
        name: &str,
        subject: Option<&Arc<str>>,
    ) -> Result<(), ConsumerGroupError> {
        if name.is_empty() || name.len() > GROUP_NAME_BYTES_MAX {
            let what = "the length of the group's name";
            let max = GROUP_NAME_BYTES_MAX;
            return Err(ConsumerGroupError::LimitReached { what, max });
        }
        self.check_size(name, subject, 0, 0)
    }

    /// Checks that a subject may make a group grow by this number of bytes. `margin` is added to the limits.
    fn check_size(
        &self,
        name: &str,
        subject: Option<&Arc<str>>,
        growth: usize,
        margin: usize,
    ) -> Result<(), ConsumerGroupError> {
        let max = SHARD_BYTES_MAX + margin;
        if self.usage.total() + growth > max {
            let what = "the size of all groups in the shard, in bytes,";
            return Err(ConsumerGroupError::LimitReached { what, max });
        }
        let Some(subject) = subject else { return Ok(()) };
        // The whole group will count for this subject.
        let of_another = self.get(name).filter(|group| group.subject() != Some(subject));
        let growth = growth + of_another.map_or(0, |group| size_bytes(name, group));
        let max = SUBJECT_SHARE_BYTES_MAX + margin;
        if self.usage.of(subject) + growth > max {
            let what = "the size of this client's groups in the shard, in bytes,";
            return Err(ConsumerGroupError::LimitReached { what, max });
        }
        Ok(())
    }

    /// Checks that a group may start a generation. Returns the size of its current one, in bytes.
    fn replaced_generation_bytes(&self, name: &str) -> Result<usize, ConsumerGroupError> {
        let Some(group) = self.get(name) else { return Ok(0) };
        match group.members().len() {
            0 => Ok(group.generation().size_bytes()),
            members => Err(ConsumerGroupError::OtherProtocol { members }),
        }
    }

    /// Changes a group, and creates it if necessary. `change` must change nothing if it fails.
    fn change<R>(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut Group) -> Result<R, ConsumerGroupError>,
    ) -> Result<R, ConsumerGroupError> {
        let is_new = self.by_name.get(name).is_none();
        if is_new {
            let group = Arc::default();
            self.usage.add(None, size_bytes(name, &group));
            self.by_name.insert(Arc::clone(name), group);
        }
        let group = self.by_name.get_mut(name).expect("a missing group was added above");
        self.usage.remove(group.subject(), size_bytes(name, group));
        let result = change(Arc::make_mut(group));
        self.usage.add(group.subject(), size_bytes(name, group));
        match (self.with_pending.contains(name), group.has_pending()) {
            (false, true) => _ = Arc::make_mut(&mut self.with_pending).insert(Arc::clone(name)),
            (true, false) => _ = Arc::make_mut(&mut self.with_pending).remove(name),
            _ => {}
        }
        if is_new && result.is_err() {
            self.remove(name);
        }
        result
    }

    fn remove(&mut self, name: &str) {
        if let Some(group) = self.by_name.remove(name) {
            self.usage.remove(group.subject(), size_bytes(name, &group));
        }
    }
}

fn size_bytes(name: &str, group: &Group) -> usize {
    name.len() + group.size_bytes()
}

fn is_expired(group: &Group, before: Timestamp) -> bool {
    group.unused_since().is_some_and(|since| since < before)
}
