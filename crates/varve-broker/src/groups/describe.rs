//! Descriptions and lists of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use varve_authz::{Action, Object};
use varve_groups::{
    Assignor, CONSUMER_PROTOCOL_TYPE, CommittedOffset, Generation, GenerationMember, Group, Member,
    assigned_partitions, subscribed_topics,
};
use varve_types::{ApiError, Offset, PartitionId, Timestamp};

use super::coordinator::{group_name, sort_partitions};
use super::request::{GroupAnswer, GroupRequest, GroupSummary};
use super::types::{GroupState, protocol_type};
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::unexpected_answer;
use crate::local_topics::{Replica, TopicPartition};
use crate::topics::GROUPS_TOPIC;

/// A consumer group with its members and offsets.
#[derive(Clone, Debug)]
pub struct GroupDescription {
    /// Its state.
    pub state: GroupState,
    /// The assignor in use by the protocol of KIP-848.
    pub assignor: Assignor,
    /// The kind of its members, such as `consumer` or `connect`. Empty if it never had members.
    pub protocol_type: Arc<str>,
    /// In the classic protocol: what the members have agreed on, for consumers the name of an assignor. Otherwise
    /// empty.
    pub protocol: Arc<str>,
    /// The members.
    pub members: Vec<GroupMember>,
    /// The partitions with an owner, and all partitions of the topics with a committed offset.
    pub positions: Vec<CommittedPosition>,
}

/// A member of a group.
#[derive(Clone, Debug)]
pub struct GroupMember {
    /// Its id.
    pub id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The client id.
    pub client_id: Arc<str>,
    /// The address that it connects from.
    pub client_host: Arc<str>,
    /// The epoch since which it has its partitions. In the classic protocol the id of the generation.
    pub epoch: u32,
    /// The topics that it subscribes to.
    pub topics: Vec<Arc<str>>,
    /// The partitions that it owns.
    pub partitions: Vec<TopicPartition>,
    /// In the classic protocol: what the member has sent with the protocol. Empty if it names a topic that the caller
    /// may not see.
    pub metadata: Arc<[u8]>,
    /// In the classic protocol: what the leader has assigned to the member. Empty if the member subscribes to a topic
    /// that the caller may not see, or the assignment names one.
    pub assignment: Arc<[u8]>,
}

/// A group's position in a partition.
#[derive(Clone, Debug)]
pub struct CommittedPosition {
    /// The partition.
    pub target: TopicPartition,
    /// The member that owns it.
    pub owner: Option<Arc<str>>,
    /// The committed offset.
    pub committed: Option<Offset>,
    /// When it was committed.
    pub committed_at: Option<Timestamp>,
    /// The offset from which the lag counts: the committed one, or else 0 if no member reads the topic. `None` if only a
    /// member knows where it has started.
    pub lag_from: Option<Offset>,
}

impl GroupMember {
    /// Removes the topics that the caller may not see.
    fn hide_topics(&mut self, visible: &BTreeSet<String>) {
        let is_hidden = |topic: &str| !visible.contains(topic);
        if self.topics.iter().any(|topic| is_hidden(topic)) {
            self.metadata = Arc::default();
            // It can name the same topic, although `partitions` does not: this node no longer knows a deleted topic.
            self.assignment = Arc::default();
        }
        if self.partitions.iter().any(|target| is_hidden(target.topic.name.as_str())) {
            self.assignment = Arc::default();
        }
        self.topics.retain(|topic| !is_hidden(topic));
        self.partitions.retain(|target| !is_hidden(target.topic.name.as_str()));
    }
}

impl Broker {
    /// Describes a group, without topics that the caller may not see. Returns `None` if the group does not exist.
    /// [`Broker::partition_lags`] returns how far it is behind.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `NO_LEADER`.
    pub async fn describe_group(
        &self,
        ctx: &RequestContext,
        group: &str,
    ) -> Result<Option<GroupDescription>, ApiError> {
        ctx.authorize_object(Action::Describe, Object::Group(group)).await?;
        let name = group_name(group)?;
        let (group, classic_state) =
            match self.ask_coordinator_if_any(ctx, &name, GroupRequest::Describe).await? {
                None | Some(GroupAnswer::Group(None)) => return Ok(None),
                Some(GroupAnswer::Group(Some(found))) => found,
                Some(_) => return Err(unexpected_answer()),
            };
        let generation = group.generation();
        let classic = generation.members.iter();
        let classic: Vec<GroupMember> =
            classic.map(|(id, member)| self.describe_classic_member(generation, id, member)).collect();
        let mut owners = BTreeMap::<PartitionId, Arc<str>>::new();
        for member in &classic {
            let owned = member.partitions.iter().map(TopicPartition::id);
            owners.extend(owned.map(|id| (id, Arc::clone(&member.id))));
        }
        let assigned =
            group.members().iter().flat_map(|(_, member)| member.owned.keys().chain(&member.target));
        let ids: BTreeSet<PartitionId> =
            assigned.chain(group.offsets().keys()).chain(owners.keys()).copied().collect();
        // One lookup for all members: it asks the controller if one of the partitions was deleted.
        let mut targets = self.topic_partitions(ids.into_iter().collect()).await?;
        add_other_partitions(&mut targets, &group);
        let found: BTreeMap<PartitionId, &TopicPartition> =
            targets.iter().map(|target| (target.id(), target)).collect();
        let mut members: Vec<GroupMember> =
            group.members().iter().map(|(id, member)| describe_member(id, member, &found)).collect();
        members.extend(classic);
        let subscribed = members.iter().flat_map(|member| &member.topics).map(Arc::as_ref);
        let named = targets.iter().map(|target| target.topic.name.as_str());
        let visible = visible_topics(ctx, subscribed.chain(named).collect()).await;
        targets.retain(|target| visible.contains(target.topic.name.as_str()));
        members.iter_mut().for_each(|member| member.hide_topics(&visible));
        let read = group.read_topics();
        let position = |target: TopicPartition| {
            let id = target.id();
            let committed = group.offsets().get(&id);
            let start = (!read.contains(target.topic.name.as_str())).then(Offset::default);
            CommittedPosition {
                owner: owners.get(&id).or_else(|| group.members().owner(id)).cloned(),
                committed: committed.map(|committed| committed.offset),
                committed_at: committed.map(|committed| committed.committed_at),
                lag_from: committed.map(|committed| committed.offset).or(start),
                target,
            }
        };
        let positions = targets.into_iter().map(position).collect();
        Ok(Some(GroupDescription {
            state: GroupState::new(&group, classic_state),
            assignor: group.members().assignor(),
            protocol_type: protocol_type(&group),
            protocol: Arc::clone(&generation.protocol),
            members,
            positions,
        }))
    }

    /// A member that uses the classic protocol. Only consumers say what they subscribe to and own.
    fn describe_classic_member(
        &self,
        generation: &Generation,
        id: &Arc<str>,
        member: &GenerationMember,
    ) -> GroupMember {
        let mut topics = Vec::new();
        let mut partitions = Vec::new();
        if *generation.protocol_type == *CONSUMER_PROTOCOL_TYPE {
            topics.extend(subscribed_topics(&member.metadata).into_iter().map(Arc::from));
            let find = |(topic, partition)| self.topics.known(topic)?.partition(partition).ok();
            partitions.extend(assigned_partitions(&member.assignment).into_iter().filter_map(find));
        }
        GroupMember {
            id: Arc::clone(id),
            instance: member.instance.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            epoch: u32::try_from(generation.id).unwrap_or_default(),
            topics,
            partitions,
            metadata: Arc::clone(&member.metadata),
            assignment: Arc::clone(&member.assignment),
        }
    }

    /// The groups that the caller may see, by name.
    ///
    /// # Errors
    /// `NO_LEADER` if a shard has no leader; `DATA_LOSS` if a shard is damaged, and no other node has a replica of it.
    pub async fn list_groups(&self, ctx: &RequestContext) -> Result<Vec<GroupSummary>, ApiError> {
        let Some(topic) = self.topics.known(GROUPS_TOPIC) else { return Ok(Vec::new()) };
        let no_group: Arc<str> = Arc::from("");
        let shards =
            topic.partitions().map(|shard| self.ask_shard(ctx, shard, &no_group, GroupRequest::List));
        let mut groups = Vec::new();
        for answer in join_all(shards).await {
            let GroupAnswer::Groups(of_shard) = answer? else { return Err(unexpected_answer()) };
            groups.extend(of_shard);
        }
        Ok(visible_groups(ctx, groups).await)
    }

    /// The committed offsets of all groups, for a backup. The caller authorizes this, and has passed a barrier of the
    /// metadata.
    ///
    /// # Errors
    /// As [`Broker::list_groups`].
    pub(crate) async fn all_committed_offsets(
        &self,
        ctx: &RequestContext,
    ) -> Result<Vec<(Arc<str>, PartitionId, CommittedOffset)>, ApiError> {
        let Some(topic) = self.topics.known(GROUPS_TOPIC) else { return Ok(Vec::new()) };
        let ctx = &RequestContext { may_forward: true, ..ctx.clone() };
        let no_group: &Arc<str> = &Arc::from("");
        let of_shard = |shard: TopicPartition| async move {
            let mut all: Vec<(Arc<str>, PartitionId, CommittedOffset)> = Vec::new();
            loop {
                let after = all.last().map(|(group, partition, _)| (Arc::clone(group), *partition));
                match self.ask_shard(ctx, shard.clone(), no_group, GroupRequest::AllOffsets { after }).await?
                {
                    GroupAnswer::AllOffsets(offsets) if offsets.is_empty() => return Ok(all),
                    GroupAnswer::AllOffsets(offsets) => all.extend(offsets),
                    _ => return Err(unexpected_answer()),
                }
            }
        };
        // All at once, because commits of transactions wait meanwhile.
        let shards: Vec<_> = topic.partitions().map(of_shard).collect();
        Ok(try_join_all(shards).await?.into_iter().flatten().collect())
    }

    /// The groups that this node coordinates and the caller may see. Kafka's clients ask every node. Fails if this node
    /// has a replica of a shard that no node leads: its groups would be missing in all answers.
    ///
    /// # Errors
    /// `NO_LEADER`; `DATA_LOSS`.
    pub async fn coordinated_groups(&self, ctx: &RequestContext) -> Result<Vec<GroupSummary>, ApiError> {
        let Some(topic) = self.topics.known(GROUPS_TOPIC) else { return Ok(Vec::new()) };
        let shards = topic.partitions().map(|shard| self.led_groups(ctx, shard));
        let mut groups = Vec::new();
        for of_shard in join_all(shards).await {
            groups.extend(of_shard?);
        }
        Ok(visible_groups(ctx, groups).await)
    }

    /// The groups of a shard, if this node leads it. If it has another replica, waits for a leader.
    async fn led_groups(
        &self,
        ctx: &RequestContext,
        shard: TopicPartition,
    ) -> Result<Vec<GroupSummary>, ApiError> {
        let is_elsewhere = matches!(shard.replica(), Replica::Elsewhere);
        if is_elsewhere || self.groups.leader(self, ctx, &shard).await? != self.view.this() {
            return Ok(Vec::new());
        }
        let shard = self.groups.local(&shard)?;
        shard.log.serving_term().await?;
        Ok(shard.summaries())
    }
}

/// Completes sorted partitions with all others of the topics for which a group has committed an offset.
fn add_other_partitions(targets: &mut Vec<TopicPartition>, group: &Group) {
    let has_offset = |target: &TopicPartition| group.offsets().contains_key(&target.id());
    let mut complete = Vec::new();
    for of_topic in targets.chunk_by(|a, b| a.topic.id == b.topic.id) {
        match of_topic.last() {
            Some(last) if of_topic.iter().any(has_offset) => complete.extend(last.topic.partitions()),
            _ => complete.extend_from_slice(of_topic),
        }
    }
    *targets = complete;
}

/// A member that uses the protocol of KIP-848. `found` contains the partitions that exist.
fn describe_member(
    id: &Arc<str>,
    member: &Member,
    found: &BTreeMap<PartitionId, &TopicPartition>,
) -> GroupMember {
    let owned = member.owned.keys().filter_map(|id| found.get(id).copied());
    let mut partitions: Vec<TopicPartition> = owned.cloned().collect();
    sort_partitions(&mut partitions);
    GroupMember {
        id: Arc::clone(id),
        instance: member.instance.clone(),
        client_id: Arc::clone(&member.subscription.client_id),
        client_host: Arc::clone(&member.subscription.client_host),
        epoch: member.epoch,
        topics: member.subscription.topics.clone(),
        partitions,
        metadata: Arc::default(),
        assignment: Arc::default(),
    }
}

/// The groups among these that the caller may see, by name.
async fn visible_groups(ctx: &RequestContext, groups: Vec<GroupSummary>) -> Vec<GroupSummary> {
    let mut visible = Vec::new();
    for group in groups {
        if ctx.may_see(Object::Group(&group.name)).await {
            visible.push(group);
        }
    }
    visible.sort_by(|a, b| a.name.cmp(&b.name));
    visible
}

/// The topics among these that the caller may see.
async fn visible_topics(ctx: &RequestContext, topics: BTreeSet<&str>) -> BTreeSet<String> {
    let mut visible = BTreeSet::new();
    for topic in topics {
        if ctx.may_see(Object::Topic(topic)).await {
            visible.insert(topic.to_owned());
        }
    }
    visible
}
