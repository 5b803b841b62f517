//! The members of a group, and the partitions that they own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_types::PartitionId;

use crate::limits::{
    MEMBER_ID_BYTES_MAX, MEMBER_IDS_BYTES_MAX, MEMBERS_MAX, PATTERN_BYTES_MAX, SUBSCRIBED_TOPICS_MAX,
};
use crate::{
    Assignor, CommittingMember, ConsumerGroupError, Heartbeat, Subscriber, Subscription, TopicPartitions,
};

/// The members of a group. Clones share most of the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct Members {
    by_id: BTreeMap<Arc<str>, Arc<Member>>,
    /// Counts the changes of members and of the topics that they subscribe to.
    revision: u64,
    /// The revision that the current assignment was computed for.
    assigned_revision: u64,
    /// The newest epoch of a member.
    epoch: u32,
    /// The owner of each partition, also while it is being revoked. Derived from the members.
    owners: Arc<BTreeMap<PartitionId, Arc<str>>>,
    /// The approximate size of the members in a snapshot, in bytes.
    size_bytes: usize,
}

/// The stored form of the members.
#[derive(Clone, Serialize, Deserialize)]
struct Stored {
    by_id: BTreeMap<Arc<str>, Arc<Member>>,
    revision: u64,
    assigned_revision: u64,
    epoch: u32,
}

impl From<Stored> for Members {
    fn from(Stored { by_id, revision, assigned_revision, epoch }: Stored) -> Self {
        let mut owners = BTreeMap::new();
        for (id, member) in &by_id {
            owners.extend(member.owned.keys().chain(member.revoking.keys()).map(|p| (*p, Arc::clone(id))));
        }
        let owners = Arc::new(owners);
        let mut members = Self { by_id, revision, assigned_revision, epoch, owners, size_bytes: 0 };
        members.update_size();
        members
    }
}

impl From<Members> for Stored {
    fn from(members: Members) -> Self {
        let Members { by_id, revision, assigned_revision, epoch, .. } = members;
        Self { by_id, revision, assigned_revision, epoch }
    }
}

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The instance id of a static member: a process that restarts with the same one keeps its partitions.
    pub instance: Option<Arc<str>>,
    /// Its subscription.
    pub subscription: Subscription,
    /// Increases whenever its partitions change. Epochs are unique within the group.
    pub epoch: u32,
    /// The epoch before the last change.
    previous_epoch: u32,
    /// The partitions that it owns, each with the epoch in which it received them.
    pub owned: BTreeMap<PartitionId, u32>,
    /// The partitions that are being revoked. The member owns them until it confirms their release.
    pub revoking: BTreeMap<PartitionId, u32>,
    /// The partitions that it should own after the rebalance.
    pub target: BTreeSet<PartitionId>,
    /// The number of its newest commit.
    last_commit: u64,
}

impl Member {
    /// Whether the member owns exactly the partitions that it should own.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.revoking.is_empty() && self.owned.keys().eq(&self.target)
    }

    /// The approximate size in a snapshot, in bytes.
    fn size_bytes(&self, id: &str) -> usize {
        let Subscription { topics, pattern, client_id, client_host, .. } = &self.subscription;
        let length = |text: &Option<Arc<str>>| text.as_ref().map_or(0, |text| text.len());
        let texts = [id.len(), length(&self.instance), length(pattern), client_id.len(), client_host.len()];
        let topics = topics.iter().map(|topic| topic.len() + 2);
        // The member will own the partitions of its target. They count as owned from the assignment on, because the
        // heartbeat with which it takes them cannot be refused.
        let owned = self.target.len().max(self.owned.len() + self.revoking.len());
        let partitions = self.target.len() + 2 * owned;
        texts.into_iter().chain(topics).sum::<usize>() + 3 * partitions + 40
    }
}

/// The epoch of a heartbeat, which determines what the heartbeat may change.
#[derive(Debug)]
enum HeartbeatEpoch<'a> {
    /// The current epoch, or a join: the member's partitions may change.
    Current {
        /// The partitions that the member owns, as far as the heartbeat confirms them.
        confirmed: Option<&'a [PartitionId]>,
    },
    /// The previous epoch: the member has not received an answer with the current one yet. Its partitions do not
    /// change until then.
    Previous,
}

/// The next step of a member towards its target.
#[derive(Debug, Default)]
struct NextStep {
    /// The revoked partitions that the member has released.
    freed: Vec<PartitionId>,
    /// Whether it owns partitions that it has to give up.
    is_revoking: bool,
    /// The free partitions that it gets.
    gained: Vec<PartitionId>,
}

impl NextStep {
    fn is_empty(&self) -> bool {
        self.freed.is_empty() && !self.is_revoking && self.gained.is_empty()
    }
}

impl Members {
    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The members by id.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Member)> {
        self.by_id.iter().map(|(id, member)| (id, member.as_ref()))
    }

    /// A member.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<Member>> {
        self.by_id.get(id)
    }

    /// The member that owns a partition, also while it is being revoked.
    #[must_use]
    pub fn owner(&self, partition: PartitionId) -> Option<&Arc<str>> {
        self.owners.get(&partition)
    }

    /// Counts the changes of members and of the topics that they subscribe to.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether members or subscriptions have changed since the last assignment.
    #[must_use]
    pub fn needs_assignment(&self) -> bool {
        self.revision != self.assigned_revision && !self.by_id.is_empty()
    }

    /// Whether every member owns exactly the partitions that it should own.
    #[must_use]
    pub fn are_settled(&self) -> bool {
        !self.needs_assignment() && self.by_id.values().all(|member| member.is_settled())
    }

    /// Whether the assignment covers exactly the partitions of these topics.
    #[must_use]
    pub fn are_assigned(&self, topics: &TopicPartitions<'_>) -> bool {
        let assigned: BTreeSet<PartitionId> =
            self.by_id.values().flat_map(|member| member.target.iter().copied()).collect();
        let existing: BTreeSet<PartitionId> =
            topics.values().flat_map(|partitions| partitions.iter().copied()).collect();
        assigned == existing
    }

    /// The assignor that most members ask for.
    #[must_use]
    pub fn assignor(&self) -> Assignor {
        let mut votes = BTreeMap::<Assignor, usize>::new();
        for assignor in self.by_id.values().filter_map(|member| member.subscription.assignor) {
            *votes.entry(assignor).or_default() += 1;
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(assignor, _)| assignor).unwrap_or_default()
    }

    /// The members as an [`Assignor`] needs them.
    #[must_use]
    pub fn subscribers(&self) -> Vec<Subscriber<'_>> {
        let members = self.by_id.iter().map(|(id, member)| Subscriber {
            id: Arc::clone(id),
            instance: member.instance.clone(),
            topics: &member.subscription.topics,
            current: &member.target,
        });
        members.collect()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Computes the size again, after a change of many members.
    fn update_size(&mut self) {
        self.size_bytes = self.by_id.iter().map(|(id, member)| member.size_bytes(id)).sum();
    }

    fn insert(&mut self, id: &Arc<str>, member: Member) {
        self.size_bytes += member.size_bytes(id);
        self.by_id.insert(Arc::clone(id), Arc::new(member));
    }

    fn remove(&mut self, id: &str) -> Option<Arc<Member>> {
        let member = self.by_id.remove(id)?;
        self.size_bytes -= member.size_bytes(id);
        Some(member)
    }

    fn change(&mut self, id: &str, change: impl FnOnce(&mut Member)) {
        if let Some(member) = self.by_id.get_mut(id) {
            self.size_bytes -= member.size_bytes(id);
            change(Arc::make_mut(member));
            self.size_bytes += member.size_bytes(id);
        }
    }

    /// Whether a heartbeat would change the members. This runs for every heartbeat, and therefore takes only O(log n)
    /// time in a group with n members. Only the first heartbeat of a new member takes O(n).
    pub(crate) fn would_change(&self, heartbeat: &Heartbeat) -> Result<bool, ConsumerGroupError> {
        let Heartbeat { member: id, instance, subscription, .. } = heartbeat;
        let epoch = self.check_epoch(heartbeat)?;
        if let Some(subscription) = subscription {
            check_limits(id, instance.as_ref(), subscription)?;
        }
        let Some(member) = self.by_id.get(id) else {
            self.check_join(id, instance.as_ref())?;
            return Ok(true);
        };
        if subscription.as_ref().is_some_and(|new| *new != member.subscription) {
            return Ok(true);
        }
        match epoch {
            HeartbeatEpoch::Current { confirmed } => Ok(!self.next_step(member, confirmed).is_empty()),
            HeartbeatEpoch::Previous => Ok(false),
        }
    }

    /// Applies a heartbeat. Returns the members whose waiting heartbeats should be answered: those that wait for
    /// partitions which are now free, and a static member that was replaced.
    pub(crate) fn heartbeat(&mut self, heartbeat: &Heartbeat) -> Result<Vec<Arc<str>>, ConsumerGroupError> {
        let Heartbeat { member: id, instance, subscription, .. } = heartbeat;
        let epoch = self.check_epoch(heartbeat)?;
        let mut ready = Vec::new();
        if let Some(subscription) = subscription {
            check_limits(id, instance.as_ref(), subscription)?;
            if self.by_id.contains_key(id) {
                self.change_subscription(id, subscription);
            } else {
                ready = self.join(id, instance.as_ref(), subscription)?;
            }
        }
        if let HeartbeatEpoch::Current { confirmed } = epoch {
            ready.extend(self.reconcile(id, confirmed));
        }
        Ok(ready)
    }

    /// Checks the epoch of a heartbeat.
    fn check_epoch<'a>(&self, heartbeat: &'a Heartbeat) -> Result<HeartbeatEpoch<'a>, ConsumerGroupError> {
        let Heartbeat { member: id, instance, epoch, subscription, owned, .. } = heartbeat;
        match self.by_id.get(id) {
            // A repeated join confirms nothing: it may have been delayed.
            Some(_) if *epoch == 0 => Ok(HeartbeatEpoch::Current { confirmed: None }),
            Some(member) if *epoch == member.epoch => {
                Ok(HeartbeatEpoch::Current { confirmed: owned.as_deref() })
            }
            Some(member) if *epoch == member.previous_epoch => Ok(HeartbeatEpoch::Previous),
            Some(member) => {
                let current = member.epoch;
                let member = id.to_string();
                Err(ConsumerGroupError::StaleEpoch { member, epoch: *epoch, current })
            }
            None if *epoch == 0 && subscription.is_some() => Ok(HeartbeatEpoch::Current { confirmed: None }),
            None => {
                let replaced = instance.as_ref().filter(|instance| self.static_member(instance).is_some());
                Err(match replaced {
                    Some(instance) => ConsumerGroupError::InstanceReplaced { instance: instance.to_string() },
                    None => ConsumerGroupError::UnknownMember { member: id.to_string() },
                })
            }
        }
    }

    /// Checks that the group has room for a member that joins. Returns the static member that it replaces.
    fn check_join(
        &self,
        id: &str,
        instance: Option<&Arc<str>>,
    ) -> Result<Option<&Arc<str>>, ConsumerGroupError> {
        let former = instance.and_then(|instance| self.static_member(instance));
        let other_ids = self.by_id.keys().filter(|other| former != Some(other));
        if id.len() + other_ids.map(|other| other.len()).sum::<usize>() > MEMBER_IDS_BYTES_MAX {
            let what = "the length of all members' ids, in bytes,";
            return Err(ConsumerGroupError::LimitReached { what, max: MEMBER_IDS_BYTES_MAX });
        }
        if former.is_none() && self.by_id.len() >= MEMBERS_MAX {
            return Err(ConsumerGroupError::LimitReached { what: "the number of members", max: MEMBERS_MAX });
        }
        Ok(former)
    }

    fn change_subscription(&mut self, id: &str, subscription: &Subscription) {
        let Some(member) = self.by_id.get(id) else { return };
        if member.subscription == *subscription {
            return;
        }
        if member.subscription.topics != subscription.topics {
            self.revision += 1;
        }
        self.change(id, |member| member.subscription = subscription.clone());
    }

    /// Adds a member. If it replaces a static member, returns that one, and the members that wait for partitions that
    /// were being revoked from it.
    fn join(
        &mut self,
        id: &Arc<str>,
        instance: Option<&Arc<str>>,
        subscription: &Subscription,
    ) -> Result<Vec<Arc<str>>, ConsumerGroupError> {
        let former = self.check_join(id, instance)?.cloned();
        let mut target = BTreeSet::new();
        let mut ready = Vec::new();
        if let Some(former) = former {
            // The former process has ended, or its heartbeats and commits are refused from now on, because they have
            // the former id.
            let freed = self.release(&former);
            if let Some(former) = self.remove(&former) {
                target = former.target.clone();
                if former.subscription.topics != subscription.topics {
                    self.revision += 1;
                }
            }
            ready.push(former);
            // The former process may not have released all partitions that were being revoked. They are free now, and
            // other members wait for them.
            ready.extend(self.waiting_for(&freed));
        } else {
            self.revision += 1;
        }
        let member = Member {
            instance: instance.cloned(),
            subscription: subscription.clone(),
            epoch: self.next_epoch(),
            target,
            ..Member::default()
        };
        self.insert(id, member);
        Ok(ready)
    }

    fn next_epoch(&mut self) -> u32 {
        self.epoch = self.epoch.saturating_add(1);
        self.epoch
    }

    /// The member id of the static member with this instance id.
    fn static_member(&self, instance: &str) -> Option<&Arc<str>> {
        let is_instance = |member: &Member| member.instance.as_deref() == Some(instance);
        self.by_id.iter().find(|(_, member)| is_instance(member)).map(|(id, _)| id)
    }

    /// Moves a member towards its target. `confirmed` contains the partitions that the member says it owns. Returns the
    /// members that wait for partitions which are now free.
    fn reconcile(&mut self, id: &Arc<str>, confirmed: Option<&[PartitionId]>) -> Vec<Arc<str>> {
        let Some(member) = self.by_id.get(id) else { return Vec::new() };
        let step = self.next_step(member, confirmed);
        if step.is_empty() {
            return Vec::new();
        }
        let NextStep { freed, is_revoking, gained } = step;
        let new_epoch = (is_revoking || !gained.is_empty()).then(|| self.next_epoch());
        self.change(id, |member| {
            if let Some(epoch) = new_epoch {
                (member.previous_epoch, member.epoch) = (member.epoch, epoch);
            }
            let Member { owned, target, revoking, epoch, .. } = member;
            *revoking = owned.extract_if(.., |partition, _| !target.contains(partition)).collect();
            owned.extend(gained.iter().map(|partition| (*partition, *epoch)));
        });
        if !freed.is_empty() || !gained.is_empty() {
            let owners = Arc::make_mut(&mut self.owners);
            for partition in &freed {
                owners.remove(partition);
            }
            owners.extend(gained.into_iter().map(|partition| (partition, Arc::clone(id))));
        }
        self.waiting_for(&freed.into_iter().collect())
    }

    /// The next step of a member: first partitions are revoked, then it gets new ones if they are free.
    fn next_step(&self, member: &Member, confirmed: Option<&[PartitionId]>) -> NextStep {
        let Member { owned, target, revoking, .. } = member;
        // The member has released its revoked partitions once it reports none of them.
        let has_released = confirmed
            .is_some_and(|confirmed| !confirmed.iter().any(|partition| revoking.contains_key(partition)));
        if !revoking.is_empty() && !has_released {
            return NextStep::default();
        }
        let is_revoking = owned.keys().any(|partition| !target.contains(partition));
        let mut gained = Vec::new();
        if !is_revoking {
            let is_free = |partition: &PartitionId| {
                revoking.contains_key(partition) || !self.owners.contains_key(partition)
            };
            let missing = target.iter().filter(|partition| !owned.contains_key(partition));
            gained.extend(missing.copied().filter(is_free));
        }
        NextStep { freed: revoking.keys().copied().collect(), is_revoking, gained }
    }

    /// Returns the members that should own one of these partitions.
    fn waiting_for(&self, freed: &BTreeSet<PartitionId>) -> Vec<Arc<str>> {
        if freed.is_empty() {
            return Vec::new();
        }
        let waits = |member: &Member| freed.iter().any(|partition| member.target.contains(partition));
        self.by_id.iter().filter(|(_, member)| waits(member)).map(|(id, _)| Arc::clone(id)).collect()
    }

    /// Frees the partitions of a member, and returns them.
    fn release(&mut self, id: &str) -> BTreeSet<PartitionId> {
        let Some(member) = self.by_id.get(id) else { return BTreeSet::new() };
        let freed: BTreeSet<PartitionId> =
            member.owned.keys().chain(member.revoking.keys()).copied().collect();
        let owners = Arc::make_mut(&mut self.owners);
        for partition in &freed {
            owners.remove(partition);
        }
        freed
    }

    /// Returns a copy of the members with a new assignment: each member's target is replaced.
    pub(crate) fn with_assignment(
        &self,
        revision: u64,
        assignment: &[(Arc<str>, Vec<PartitionId>)],
    ) -> Result<Self, ConsumerGroupError> {
        // A static member that returns has a new id, but does not change the revision.
        let has_former_id = assignment.iter().any(|(id, _)| !self.by_id.contains_key(id));
        if revision != self.revision || has_former_id {
            return Err(ConsumerGroupError::StaleAssignment);
        }
        let mut targets: BTreeMap<&str, BTreeSet<PartitionId>> = assignment
            .iter()
            .map(|(id, partitions)| (id.as_ref(), partitions.iter().copied().collect()))
            .collect();
        let mut assigned = self.clone();
        for (id, member) in &mut assigned.by_id {
            let target = targets.remove(id.as_ref()).unwrap_or_default();
            if member.target != target {
                Arc::make_mut(member).target = target;
            }
        }
        assigned.assigned_revision = revision;
        assigned.update_size();
        Ok(assigned)
    }

    /// Removes a member. Returns the members whose waiting heartbeats should be answered now. There are none if the
    /// group needs a new assignment, since all heartbeats are answered after that.
    pub(crate) fn leave(
        &mut self,
        id: &Arc<str>,
        keep_assignment: bool,
    ) -> Result<Vec<Arc<str>>, ConsumerGroupError> {
        let Some(member) = self.by_id.get(id) else {
            return Err(ConsumerGroupError::UnknownMember { member: id.to_string() });
        };
        let is_static = member.instance.is_some();
        let freed = self.release(id);
        if !is_static || !keep_assignment {
            self.remove(id);
            self.revision += 1;
            // No search for waiting members, which takes O(n): thousands of members may fail together.
            return Ok(Vec::new());
        }
        // The next process with the same instance id gets this assignment.
        let epoch = self.next_epoch();
        self.change(id, |member| {
            member.owned.clear();
            member.revoking.clear();
            // A delayed heartbeat of the process that left must not take them back.
            (member.previous_epoch, member.epoch) = (member.epoch, epoch);
        });
        Ok(self.waiting_for(&freed))
    }

    /// Checks that a commit is no older than the member's last one: a delayed one must not replace newer offsets.
    pub(crate) fn check_commit(&self, commit: &CommittingMember) -> Result<(), ConsumerGroupError> {
        let Some(member) = self.get(&commit.member) else {
            return Err(ConsumerGroupError::UnknownMember { member: commit.member.to_string() });
        };
        let is_numbered = commit.sequence > 0;
        if is_numbered && commit.sequence < member.last_commit {
            return Err(ConsumerGroupError::Superseded);
        }
        Ok(())
    }

    /// Records the number of a member's newest commit.
    pub(crate) fn record_commit(&mut self, commit: &CommittingMember) {
        if let Some(member) = self.by_id.get_mut(&commit.member) {
            Arc::make_mut(member).last_commit = commit.sequence;
        }
    }

    /// Checks that a member may commit an offset of a partition: it must have owned the partition in the commit's
    /// epoch, and still own it.
    pub(crate) fn check_owner(
        &self,
        commit: &CommittingMember,
        partition: PartitionId,
    ) -> Result<(), ConsumerGroupError> {
        if let Some(member) = self.get(&commit.member)
            && let Some(received_in) =
                member.owned.get(&partition).or_else(|| member.revoking.get(&partition))
            && (*received_in..=member.epoch).contains(&commit.epoch)
        {
            return Ok(());
        }
        Err(ConsumerGroupError::NotOwner { partition })
    }
}

fn check_limits(
    id: &str,
    instance: Option<&Arc<str>>,
    subscription: &Subscription,
) -> Result<(), ConsumerGroupError> {
    let Subscription { topics, client_id, client_host, .. } = subscription;
    let texts = [id, instance.map_or("", |instance| instance), client_id, client_host];
    if texts.iter().any(|text| text.len() > MEMBER_ID_BYTES_MAX) {
        return Err(ConsumerGroupError::LimitReached {
            what: "the length of a member's id",
            max: MEMBER_ID_BYTES_MAX,
        });
    }
    if subscription.pattern.as_ref().is_some_and(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
        let what = "the length of a regular expression for topics";
        return Err(ConsumerGroupError::LimitReached { what, max: PATTERN_BYTES_MAX });
    }
    if topics.len() > SUBSCRIBED_TOPICS_MAX {
        let what = "the number of topics that a member subscribes to";
        return Err(ConsumerGroupError::LimitReached { what, max: SUBSCRIBED_TOPICS_MAX });
    }
    Ok(())
}
