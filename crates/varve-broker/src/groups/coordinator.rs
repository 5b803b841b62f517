//! Consumer groups for front ends: sends each request to the node that coordinates the group, and translates between
//! partitions and topics. `shard` serves the requests there.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use varve_authz::{Action, Object};
use varve_controller::{PARTITIONS_MAX, TopicKind};
use varve_groups::{
    CommittedOffset, CommittingMember, ConsumerGroupError, Heartbeat, MEMBER_ID_BYTES_MAX, Member, NewOffset,
    SUBSCRIBED_TOPICS_MAX, Subscription,
};
use varve_types::{
    ApiError, GROUP_SESSION_TIMEOUT_MAX, GROUP_SESSION_TIMEOUT_MIN, NodeId, PartitionId, Reason, TopicName,
    meta,
};

use super::error::{consumer_group_error, no_leader, offset_pending};
use super::request::{GroupAnswer, GroupRequest, LeaveOptions};
use super::shard::Shard;
use super::types::{MemberAssignment, MemberHeartbeat, NamedPartition, PartitionOffset};
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::{invalid, unexpected_answer};
use crate::forward::BrokerRequest;
use crate::limits::{CHANGE_TIMEOUT, GROUP_POLL_MAX, GROUP_REBALANCE_TIMEOUT_MIN};
use crate::local_topics::{Topic, TopicPartition};
use crate::shards::shard_of;
use crate::topics::GROUPS_TOPIC;
use crate::transactions::{Protocol, TransactionalProducer};

impl Broker {
    /// Handles a member's heartbeat. The member joins with epoch 0. The answer comes as soon as the member's partitions
    /// change.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `UNKNOWN_MEMBER`, `STALE_MEMBER_EPOCH`: the member has lost its partitions and has to join
    /// again; `MEMBER_REPLACED`; `QUOTA`.
    pub async fn group_heartbeat(
        &self,
        ctx: &RequestContext,
        request: MemberHeartbeat,
    ) -> Result<MemberAssignment, ApiError> {
        ctx.authorize_object(Action::Consume, Object::Group(&request.group)).await?;
        // Before the policy is evaluated for each of them.
        if request.topics.as_ref().is_some_and(|topics| topics.len() > SUBSCRIBED_TOPICS_MAX) {
            let what = "the number of topics that a member subscribes to";
            let max = SUBSCRIBED_TOPICS_MAX;
            return Err(consumer_group_error(&request.group, ConsumerGroupError::LimitReached { what, max }));
        }
        for topic in request.topics.iter().flatten() {
            ctx.authorize(Action::Consume, topic.as_str()).await?;
        }
        let group = group_name(&request.group)?;
        let subscription = match self.resolve_topics(ctx, &request).await? {
            Some((topics, pattern)) => Some(subscription(&request, &topics, pattern)?),
            None if request.epoch == 0 => {
                return Err(invalid("topics", "a member that joins must name its topics"));
            }
            None => None,
        };
        let owned = match &request.owned {
            Some(owned) => Some(self.partition_ids(owned).await?),
            None => None,
        };
        let heartbeat = Arc::new(Heartbeat {
            group: Arc::clone(&group),
            member: member_id(&request.member)?,
            instance: request.instance.filter(|instance| !instance.is_empty()).map(Arc::from),
            epoch: request.epoch,
            subscription,
            owned,
            subject: ctx.subject_name(),
        });
        let wait_ms = u64::try_from(request.wait.as_millis()).unwrap_or(u64::MAX);
        let request = |wait_ms| {
            let id = self.env.entropy.next_u64();
            GroupRequest::Heartbeat { id, heartbeat: Arc::clone(&heartbeat), wait_ms }
        };
        let answer = tokio::select! {
            biased;
            answer = self.ask_coordinator(ctx, &group, request(wait_ms)) => answer?,
            // A waiting member must not delay the stop of this node. The second heartbeat replaces the first one, so
            // that the member keeps its whole session timeout.
            () = self.shutdown.begun() => self.ask_coordinator(ctx, &group, request(0)).await?,
        };
        match answer {
            GroupAnswer::Member(member) => {
                let partitions = self.topic_partitions(member.partitions).await?;
                Ok(MemberAssignment { epoch: member.epoch, partitions })
            }
            _ => Err(unexpected_answer()),
        }
    }

    /// This node's replica of a group's shard.
    ///
    /// # Errors
    /// As [`Coordinator::local`](crate::shards::Coordinator::local).
    pub(super) fn local_shard(&self, group: &str) -> Result<Arc<Shard>, ApiError> {
        let topic = self.topics.known(GROUPS_TOPIC).ok_or_else(no_leader)?;
        self.groups.local(&shard_of(&topic, group))
    }

    /// Serves a request for a group whose shard this node leads.
    ///
    /// # Errors
    /// As [`Broker::local_shard`]; `NOT_LEADER` if another node leads the shard; if the request is refused.
    pub(crate) async fn serve_group(
        &self,
        shard: &TopicPartition,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        self.groups.local(shard)?.serve(group, request).await
    }

    /// Whether another member uses an instance id, and has sent a heartbeat within this time. Kafka then refuses
    /// a new member with this id, while [`Broker::group_heartbeat`] lets it replace the other one. False if this node
    /// does not coordinate the group.
    #[must_use]
    pub fn is_instance_in_use(&self, group: &str, instance: &str, member: &str, within: Duration) -> bool {
        let shard = self.local_shard(group);
        shard.is_ok_and(|shard| shard.has_live_instance(group, instance, member, within))
    }

    /// A member that uses the protocol of KIP-848, if this node has a replica of the group's shard.
    #[must_use]
    pub fn stored_member(&self, group: &str, member: &str) -> Option<Arc<Member>> {
        self.local_shard(group).ok()?.member(group, member)
    }

    /// Removes a member from its group.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `UNKNOWN_MEMBER`.
    pub async fn leave_group(
        &self,
        ctx: &RequestContext,
        group: &str,
        member: &str,
        options: LeaveOptions,
    ) -> Result<(), ApiError> {
        ctx.authorize_object(Action::Consume, Object::Group(group)).await?;
        let request = GroupRequest::Leave { member: member_id(member)?, options };
        self.ask_existing(ctx, group, request).await.map(drop)
    }

    /// Commits offsets. Returns those that were refused, with the reasons. `member` is `None` for tools, which may only
    /// commit while the group has no members.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `UNKNOWN_MEMBER`; `GROUP_NOT_EMPTY`; `QUOTA`.
    pub async fn commit_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        member: Option<CommittingMember>,
        offsets: Vec<PartitionOffset>,
    ) -> Result<Vec<(TopicName, u32, ApiError)>, ApiError> {
        self.commit(ctx, group, member, offsets, None).await
    }

    /// Commits offsets in a producer's transaction: they take effect if it commits. Returns those that were refused because
    /// of their topics, with the reasons. A `member` must own all partitions. `None` is allowed while the group has members.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `UNKNOWN_MEMBER`, `STALE_MEMBER_EPOCH`, `QUOTA`, `TRANSACTION_STATE`: the transaction has to be
    /// aborted; `FENCED`; those of [`Broker::add_to_transaction`].
    pub async fn commit_offsets_in_transaction(
        &self,
        ctx: &RequestContext,
        producer: &TransactionalProducer,
        protocol: Protocol,
        group: &str,
        member: Option<CommittingMember>,
        offsets: Vec<PartitionOffset>,
    ) -> Result<Vec<(TopicName, u32, ApiError)>, ApiError> {
        self.commit(ctx, group, member, offsets, Some((producer, protocol))).await
    }

    async fn commit(
        &self,
        ctx: &RequestContext,
        group: &str,
        member: Option<CommittingMember>,
        offsets: Vec<PartitionOffset>,
        producer: Option<(&TransactionalProducer, Protocol)>,
    ) -> Result<Vec<(TopicName, u32, ApiError)>, ApiError> {
        ctx.authorize_object(Action::Consume, Object::Group(group)).await?;
        let group = group_name(group)?;
        // The errors of refused offsets take much more memory than the request.
        if offsets.len() > PARTITIONS_MAX {
            return Err(invalid("offsets", format!("a cluster has at most {PARTITIONS_MAX} partitions")));
        }
        let mut refused = Vec::new();
        let mut known = Vec::new();
        let mut names = BTreeMap::new();
        // Each topic is looked up once: a lookup of a deleted one asks the controller.
        let mut topics: BTreeMap<(TopicName, String), Result<Arc<Topic>, ApiError>> = BTreeMap::new();
        for PartitionOffset { target, offset, leader_epoch, metadata } in offsets {
            let NamedPartition { topic, topic_id, partition } = target;
            let found = match topics.entry((topic.clone(), topic_id)) {
                Entry::Occupied(found) => found.get().clone(),
                Entry::Vacant(new) => {
                    let (name, id) = new.key();
                    let find = async {
                        ctx.authorize(Action::Consume, name.as_str()).await?;
                        self.topics.get_by_id(name.as_str(), id).await
                    };
                    let found = find.await;
                    new.insert(found).clone()
                }
            };
            match found.and_then(|topic| topic.partition(partition)) {
                Ok(target) => {
                    let id = target.id();
                    known.push(NewOffset { partition: id, offset, leader_epoch, metadata: metadata.into() });
                    names.insert(id, (topic, partition));
                }
                Err(error) => refused.push((topic, partition, error)),
            }
        }
        if known.is_empty() {
            return Ok(refused);
        }
        let transaction = match producer {
            // Boxed, so that the futures of other commits stay small.
            Some((producer, protocol)) => {
                Some(self.transaction_with_group(ctx, producer, protocol, &group).boxed().await?)
            }
            None => None,
        };
        let request =
            GroupRequest::Commit { member, offsets: known, subject: ctx.subject_name(), transaction };
        let GroupAnswer::Done { refused: others } = self.ask_coordinator(ctx, &group, request).await? else {
            return Err(unexpected_answer());
        };
        let named = |(id, error)| names.remove(&id).map(|(topic, partition)| (topic, partition, error));
        refused.extend(others.into_iter().filter_map(named));
        Ok(refused)
    }

    /// Stores offsets from a backup for the partitions that have none. The caller must have authorized the request.
    ///
    /// # Errors
    /// `QUOTA`; `NO_LEADER`.
    pub(crate) async fn restore_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        offsets: &[NewOffset],
    ) -> Result<(), ApiError> {
        /// So many fit into one command, even with the longest metadata.
        const OFFSETS_PER_COMMAND: usize = 128;
        let group = group_name(group)?;
        for offsets in offsets.chunks(OFFSETS_PER_COMMAND) {
            let request = GroupRequest::RestoreOffsets { offsets: offsets.to_vec() };
            self.ask_coordinator(ctx, &group, request).await?;
        }
        Ok(())
    }

    /// Deletes offsets of topics that no member reads.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `GROUP_NOT_FOUND`; `GROUP_NOT_EMPTY`.
    pub async fn delete_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        partitions: &[NamedPartition],
    ) -> Result<(), ApiError> {
        ctx.authorize_object(Action::Delete, Object::Group(group)).await?;
        let mut topics = BTreeMap::<Arc<str>, Vec<PartitionId>>::new();
        for target in self.topic_partitions(self.partition_ids(partitions).await?).await? {
            topics.entry(target.topic.name.as_str().into()).or_default().push(target.id());
        }
        self.ask_existing(ctx, group, GroupRequest::DeleteOffsets { topics }).await.map(drop)
    }

    /// Deletes a group that has neither members nor offsets in open transactions, with its offsets.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `GROUP_NOT_FOUND`; `GROUP_NOT_EMPTY`.
    pub async fn delete_group(&self, ctx: &RequestContext, group: &str) -> Result<(), ApiError> {
        ctx.authorize_object(Action::Delete, Object::Group(group)).await?;
        self.ask_existing(ctx, group, GroupRequest::Delete).await?;
        tracing::info!(group, "consumer group deleted");
        Ok(())
    }

    /// The committed offsets of these partitions, or of all that the caller may see if none are named. An unknown group
    /// has none. Open transactions are ignored: a consumer needs [`Broker::fetch_stable_offsets`].
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `NO_LEADER`.
    pub async fn fetch_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        partitions: &[NamedPartition],
    ) -> Result<Vec<(TopicPartition, CommittedOffset)>, ApiError> {
        let found = self.read_offsets(ctx, group, partitions, false).await?.into_iter();
        found.map(|(target, offset)| Ok((target, offset?))).collect()
    }

    /// As [`Broker::fetch_offsets`], but returns no offset that an open transaction may still replace (KIP-447). Waits for
    /// such transactions for up to a second. The partitions that still have one then get `OFFSETS_PENDING`.
    ///
    /// # Errors
    /// As [`Broker::fetch_offsets`].
    pub async fn fetch_stable_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        partitions: &[NamedPartition],
    ) -> Result<Vec<(TopicPartition, Result<CommittedOffset, ApiError>)>, ApiError> {
        self.read_offsets(ctx, group, partitions, true).await
    }

    async fn read_offsets(
        &self,
        ctx: &RequestContext,
        group: &str,
        partitions: &[NamedPartition],
        require_stable: bool,
    ) -> Result<Vec<(TopicPartition, Result<CommittedOffset, ApiError>)>, ApiError> {
        ctx.authorize_object(Action::Describe, Object::Group(group)).await?;
        let topics: BTreeSet<&TopicName> = partitions.iter().map(|partition| &partition.topic).collect();
        for topic in topics {
            // Without an error, a consumer would take the partitions for new ones, and read them from the start.
            ctx.authorize(Action::Describe, topic.as_str()).await?;
            // The same holds for a topic whose offsets are not restored yet.
            if self.topics.known(topic.as_str()).is_some_and(|topic| topic.definition.is_incomplete) {
                self.topics.get(topic.as_str()).await?;
            }
        }
        let wanted = match partitions {
            [] => None,
            named => Some(self.partition_ids(named).await?),
        };
        let request = GroupRequest::Offsets { partitions: wanted, require_stable };
        let (mut committed, pending) =
            match self.ask_coordinator_if_any(ctx, &group_name(group)?, request).await? {
                None => return Ok(Vec::new()),
                Some(GroupAnswer::Offsets { committed, pending }) => (committed, pending),
                Some(_) => return Err(unexpected_answer()),
            };
        let mut found = Vec::new();
        for target in self.topic_partitions(committed.keys().chain(&pending).copied().collect()).await? {
            if !partitions.is_empty() || ctx.may_see(Object::Topic(target.topic.name.as_str())).await {
                let offset = committed.remove(&target.id()).ok_or_else(|| offset_pending(group, &target));
                found.push((target, offset));
            }
        }
        Ok(found)
    }

    /// Sends a change of a group that must exist.
    async fn ask_existing(
        &self,
        ctx: &RequestContext,
        group: &str,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        let answer = self.ask_coordinator_if_any(ctx, &group_name(group)?, request).await?;
        answer.ok_or_else(|| {
            let message = format!("consumer group {group:?}: the group does not exist");
            ApiError::new(Reason::GroupNotFound, message).with(meta::GROUP, group)
        })
    }

    /// Sends a request to the node that coordinates a group. Creates the shards if the cluster has none yet.
    async fn ask_coordinator(
        &self,
        ctx: &RequestContext,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        let topic = self.topics.get_or_create_internal(TopicKind::Groups).await?;
        self.ask_shard(ctx, shard_of(&topic, group), group, request).await
    }

    /// As [`Broker::ask_coordinator`], but returns `None` if the cluster has no shards yet, and therefore no groups.
    pub(super) async fn ask_coordinator_if_any(
        &self,
        ctx: &RequestContext,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<Option<GroupAnswer>, ApiError> {
        let Some(topic) = self.topics.get_internal(TopicKind::Groups).await? else { return Ok(None) };
        self.ask_shard(ctx, shard_of(&topic, group), group, request).await.map(Some)
    }

    /// Sends a request to the leader of a shard.
    pub(super) async fn ask_shard(
        &self,
        ctx: &RequestContext,
        target: TopicPartition,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        let shard = target.id();
        let request = &request;
        let serve = |local: Arc<Shard>| async move { local.serve(group, request.clone()).await };
        let forward = |node| self.forward_to_shard(node, shard, group, request.clone());
        self.groups.ask(self, ctx, &target, serve, forward).await
    }

    /// Sends a request to another node, which leads the shard.
    async fn forward_to_shard(
        &self,
        node: NodeId,
        shard: PartitionId,
        group: &Arc<str>,
        request: GroupRequest,
    ) -> Result<GroupAnswer, ApiError> {
        let time_max = match request {
            GroupRequest::Heartbeat { .. } => GROUP_POLL_MAX + CHANGE_TIMEOUT,
            _ => CHANGE_TIMEOUT,
        };
        let request: BrokerRequest<_> = BrokerRequest::Group { shard, group: Arc::clone(group), request };
        self.forwarder.change_within(time_max, node, &request).await
    }

    /// The ids of partitions. Partitions that do not exist are left out.
    async fn partition_ids(&self, partitions: &[NamedPartition]) -> Result<Vec<PartitionId>, ApiError> {
        let find = |named: &NamedPartition| {
            let topic = self.topics.known(named.topic.as_str())?;
            let is_same = named.topic_id.is_empty() || named.topic_id.parse().ok() == Some(topic.id);
            is_same.then_some(topic.partition(named.partition).ok()?.id())
        };
        self.find_all(partitions, find).await
    }

    /// The topics of partitions, in the order of topics and numbers. Those of deleted topics are left out.
    pub(super) async fn topic_partitions(
        &self,
        ids: Vec<PartitionId>,
    ) -> Result<Vec<TopicPartition>, ApiError> {
        let mut found = self.find_all(&ids, |id| self.topics.local.partition(*id)).await?;
        sort_partitions(&mut found);
        Ok(found)
    }

    /// Finds each item in the topics of this node. If one is missing, the node first gets the newest metadata, because
    /// a new topic must not look like a deleted one: members would lose its partitions and offsets. Items that do not
    /// exist are left out.
    async fn find_all<T, R>(&self, items: &[T], find: impl Fn(&T) -> Option<R>) -> Result<Vec<R>, ApiError> {
        let found: Vec<R> = items.iter().filter_map(&find).collect();
        if found.len() == items.len() {
            return Ok(found);
        }
        self.topics.barrier().await?;
        Ok(items.iter().filter_map(find).collect())
    }
}

/// Sorts partitions by topic and number.
pub(super) fn sort_partitions(partitions: &mut [TopicPartition]) {
    partitions.sort_by(|a, b| (&a.topic.name, a.partition).cmp(&(&b.topic.name, b.partition)));
}

fn subscription(
    request: &MemberHeartbeat,
    topics: &[TopicName],
    pattern: Option<Arc<str>>,
) -> Result<Subscription, ApiError> {
    let session_ms = GROUP_SESSION_TIMEOUT_MIN..=GROUP_SESSION_TIMEOUT_MAX;
    if !session_ms.contains(&request.session_timeout) {
        let min = session_ms.start().as_secs();
        let max = session_ms.end().as_secs();
        return Err(invalid("session_timeout", format!("it must be from {min} s to {max} s")));
    }
    let topics: BTreeSet<Arc<str>> = topics.iter().map(|topic| topic.as_str().into()).collect();
    let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
    Ok(Subscription {
        topics: topics.into_iter().collect(),
        pattern,
        assignor: request.assignor,
        session_timeout_ms: ms(request.session_timeout),
        rebalance_timeout_ms: ms(request.rebalance_timeout.max(GROUP_REBALANCE_TIMEOUT_MIN)),
        client_id: request.client_id.as_str().into(),
        client_host: request.client_host.as_str().into(),
    })
}

pub(super) fn group_name(name: &str) -> Result<Arc<str>, ApiError> {
    match name {
        "" => Err(invalid("group", "a consumer group needs a name")),
        _ if name.len() > varve_groups::GROUP_NAME_BYTES_MAX || name.chars().any(char::is_control) => {
            let max = varve_groups::GROUP_NAME_BYTES_MAX;
            Err(invalid("group", format!("a name has at most {max} bytes and no control characters")))
        }
        _ => Ok(name.into()),
    }
}

fn member_id(id: &str) -> Result<Arc<str>, ApiError> {
    if id.is_empty() {
        return Err(invalid("member_id", "a member needs an id: choose a random one for each time it joins"));
    }
    // Bounds the memory of the coordinator, which remembers the ids of members that have left. It does not check that
    // they have joined.
    if id.len() > MEMBER_ID_BYTES_MAX {
        return Err(invalid("member_id", format!("an id has at most {MEMBER_ID_BYTES_MAX} bytes")));
    }
    Ok(id.into())
}
