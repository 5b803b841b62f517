//! Kafka's classic group protocol, and committed offsets. The coordinator is in `varve_broker::groups`.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;
use varve_authz::{Action, Object};
use varve_broker::groups::{
    ClassicGroupError, CommittedOffset, JoinGroup, JoinedGroup, JoinedMember, MemberIdentity, NamedPartition,
    OFFSET_METADATA_BYTES_MAX, PartitionOffset, Protocol, SyncGroup,
};
use varve_broker::topics::TopicPartition;
use varve_broker::transactions::{self, TransactionalProducer};
use varve_kafka::{
    ApiKey, ErrorCode, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    JoinGroupResponseMember, LeaveGroupMember, LeaveGroupMemberResponse, LeaveGroupRequest,
    LeaveGroupResponse, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponseTopic, SyncGroupRequest, SyncGroupResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use varve_types::{ApiError, Offset, ProducerEpoch, ProducerId, Reason, TopicId, TopicName};

use super::error::coordinator_code;
use super::{Call, SeenPartitions, distinct, int32, int64, serve_items, unsigned};

impl Call {
    /// Counts an error of a request to a coordinator, and returns its code.
    pub(super) fn coordinator_code(&self, error: &ApiError) -> ErrorCode {
        self.count_error(error);
        coordinator_code(error)
    }

    /// Replaces the error of a classic group, or of the request to its coordinator, by its code.
    fn error_to_code<T>(
        &self,
        result: Result<Result<T, ClassicGroupError>, ApiError>,
    ) -> Result<T, ErrorCode> {
        match result {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(refused)) => Err(ErrorCode(refused.kafka_code())),
            Err(error) => Err(self.coordinator_code(&error)),
        }
    }
}

fn identity(member: &str, instance: Option<&str>) -> MemberIdentity {
    MemberIdentity { member: member.into(), instance: instance.map(Arc::from) }
}

fn milliseconds(ms: i32) -> u32 {
    ms.try_into().unwrap_or_default()
}

pub(super) async fn join_group(call: Call, request: JoinGroupRequest) -> JoinGroupResponse {
    // Copied, so that the group does not keep the whole request in memory.
    let protocols = request.protocols.iter().map(|protocol| Protocol {
        name: protocol.name.as_str().into(),
        metadata: protocol.metadata[..].into(),
    });
    let join = JoinGroup {
        group: request.group_id.as_str().into(),
        identity: identity(&request.member_id, request.group_instance_id.as_deref()),
        subject: call.ctx.subject_name(),
        new_id: format!("{}-{}", call.client_id, new_uuid(&call)).into(),
        requires_id: call.version >= 4,
        may_skip_assignment: call.version >= 9,
        client_id: Arc::clone(&call.client_id),
        client_host: call.client_addr.ip().to_string().into(),
        session_timeout_ms: milliseconds(request.session_timeout_ms),
        rebalance_timeout_ms: milliseconds(request.rebalance_timeout_ms),
        protocol_type: request.protocol_type.as_str().into(),
        protocols: protocols.collect(),
    };
    drop(request.protocols);
    match call.broker().join_classic_group(&call.ctx, join).await {
        Ok(Ok(joined)) => joined_response(joined),
        Ok(Err(refused)) => JoinGroupResponse {
            error_code: ErrorCode(refused.kafka_code()),
            member_id: match refused {
                ClassicGroupError::MemberIdRequired { member } => member.to_string(),
                _ => request.member_id,
            },
            ..Default::default()
        },
        Err(error) => JoinGroupResponse {
            error_code: call.coordinator_code(&error),
            member_id: request.member_id,
            ..Default::default()
        },
    }
}

/// From the node's source of random numbers, which the simulation replaces.
pub(super) fn new_uuid(call: &Call) -> Uuid {
    let entropy = &call.broker().env.entropy;
    uuid::Builder::from_u128((u128::from(entropy.next_u64()) << 64) | u128::from(entropy.next_u64()))
        .with_version(uuid::Version::Random)
        .into_uuid()
}

fn joined_response(joined: JoinedGroup) -> JoinGroupResponse {
    let member = |JoinedMember { identity, metadata }: JoinedMember| JoinGroupResponseMember {
        member_id: identity.member.to_string(),
        group_instance_id: identity.instance.map(|instance| instance.to_string()),
        metadata: metadata.to_vec().into(),
    };
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: Some(joined.protocol_type.to_string()),
        protocol_name: Some(joined.protocol.to_string()),
        leader: joined.leader.to_string(),
        skip_assignment: joined.skips_assignment,
        member_id: joined.member.to_string(),
        members: joined.members.into_iter().map(member).collect(),
        ..Default::default()
    }
}

pub(super) async fn sync_group(call: Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let assignments = request.assignments.iter();
    let sync = SyncGroup {
        group: request.group_id.as_str().into(),
        identity: identity(&request.member_id, request.group_instance_id.as_deref()),
        generation: request.generation_id,
        protocol_type: request.protocol_type.as_deref().map(Arc::from),
        protocol: request.protocol_name.as_deref().map(Arc::from),
        assignments: assignments
            .map(|assignment| (assignment.member_id.as_str().into(), assignment.assignment[..].into()))
            .collect(),
    };
    drop(request);
    match call.error_to_code(call.broker().sync_classic_group(&call.ctx, sync).await) {
        Ok(synced) => SyncGroupResponse {
            protocol_type: Some(synced.protocol_type.to_string()),
            protocol_name: Some(synced.protocol.to_string()),
            assignment: synced.assignment.to_vec().into(),
            ..Default::default()
        },
        Err(error_code) => SyncGroupResponse { error_code, ..Default::default() },
    }
}

pub(super) async fn heartbeat(call: Call, request: HeartbeatRequest) -> HeartbeatResponse {
    let member = identity(&request.member_id, request.group_instance_id.as_deref());
    let group = &request.group_id;
    let generation = request.generation_id;
    let result = call.broker().classic_heartbeat(&call.ctx, group, &member, generation).await;
    HeartbeatResponse {
        error_code: call.error_to_code(result).err().unwrap_or_default(),
        ..Default::default()
    }
}

pub(super) async fn leave_group(call: Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let members = match call.version {
        ..=2 => vec![LeaveGroupMember { member_id: request.member_id, ..Default::default() }],
        _ => request.members,
    };
    // Each is searched among all members of the group.
    let members = distinct(members, |member| (member.member_id.clone(), member.group_instance_id.clone()));
    let identities: Vec<MemberIdentity> = members
        .iter()
        .map(|member| identity(&member.member_id, member.group_instance_id.as_deref()))
        .collect();
    let results = match call.broker().leave_classic_group(&call.ctx, &request.group_id, &identities).await {
        Ok(results) => results,
        Err(error) => {
            return LeaveGroupResponse { error_code: call.coordinator_code(&error), ..Default::default() };
        }
    };
    let code = |result: &Result<(), ClassicGroupError>| match result {
        Ok(()) => ErrorCode::NONE,
        Err(refused) => ErrorCode(refused.kafka_code()),
    };
    let member = |(member, result): (LeaveGroupMember, &_)| LeaveGroupMemberResponse {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: code(result),
    };
    LeaveGroupResponse {
        // Newer versions have an error for each member instead.
        error_code: if call.version <= 2 {
            results.first().map(code).unwrap_or_default()
        } else {
            ErrorCode::NONE
        },
        members: members.into_iter().zip(&results).map(member).collect(),
        ..Default::default()
    }
}

/// The first version of OffsetCommit and OffsetFetch that has the ids of topics instead of their names.
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 10;

/// A topic in a request about offsets.
struct RequestedTopic {
    name: TopicName,
    /// Empty if the request has only the name.
    id: String,
}

impl RequestedTopic {
    /// Finds the topic by its name or its id, depending on the version of the request.
    fn find(call: &Call, name: &str, id: [u8; 16]) -> Result<Self, ErrorCode> {
        if call.version < FIRST_VERSION_WITH_TOPIC_IDS {
            let name = TopicName::new(name).map_err(|_| ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
            return Ok(Self { name, id: String::new() });
        }
        let topic = call.server.0.topic_ids.find(&call.broker().topics, TopicId::from_bytes(id));
        let topic = topic.ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        Ok(Self { name: topic.name.clone(), id: topic.id.to_string() })
    }

    fn partition(&self, index: i32) -> Option<NamedPartition> {
        Some(NamedPartition {
            topic: self.name.clone(),
            topic_id: self.id.clone(),
            partition: unsigned(index)?,
        })
    }
}

/// Gets the newest metadata if a request has the id of a topic that this node does not know: the topic may be new.
async fn learn_topics(call: &Call, ids: Vec<[u8; 16]>) {
    let is_unknown = |id: &[u8; 16]| RequestedTopic::find(call, "", *id).is_err();
    if call.version >= FIRST_VERSION_WITH_TOPIC_IDS && ids.iter().any(is_unknown) {
        // Without the metadata, the answer is `UNKNOWN_TOPIC_ID`, after which clients try again.
        drop(call.broker().topics.barrier().await);
    }
}

pub(super) async fn commit_offsets(call: Call, request: OffsetCommitRequest) -> OffsetCommitResponse {
    learn_topics(&call, request.topics.iter().map(|topic| topic.topic_id).collect()).await;
    let find = |topic: &OffsetCommitRequestTopic| RequestedTopic::find(&call, &topic.name, topic.topic_id);
    let topics: Vec<Result<RequestedTopic, ErrorCode>> = request.topics.iter().map(find).collect();
    let mut errors = BTreeMap::<(TopicName, i32), ErrorCode>::new();
    let mut offsets = Vec::new();
    for (topic, requested) in topics.iter().zip(&request.topics) {
        let Ok(topic) = topic else { continue };
        for partition in &requested.partitions {
            let index = partition.partition_index;
            let metadata = partition.committed_metadata.as_deref();
            match partition_offset(
                topic,
                index,
                partition.committed_offset,
                partition.committed_leader_epoch,
                metadata,
            ) {
                Ok(offset) => offsets.push(offset),
                Err(code) => drop(errors.insert((topic.name.clone(), index), code)),
            }
        }
    }
    let member = identity(&request.member_id, request.group_instance_id.as_deref());
    let generation = request.generation_id_or_member_epoch;
    let committed = call
        .broker()
        .commit_classic_offsets(&call.ctx, &request.group_id, &member, generation, offsets)
        .await;
    let has_current_epoch = || {
        let member = call.broker().stored_member(&request.group_id, &request.member_id);
        member.is_some_and(|member| unsigned(generation) == Some(member.epoch))
    };
    let for_all = match committed {
        Ok(Ok(refused)) => {
            for (topic, partition, error) in refused {
                let code = match commit_code(&call, &error) {
                    // After `STALE_MEMBER_EPOCH`, clients repeat the commit with the current epoch, Java's consumer for
                    // 5 minutes. That does not help if this commit had the current epoch: the partition belongs to
                    // another member, or its topic was created again.
                    ErrorCode::STALE_MEMBER_EPOCH if has_current_epoch() => ErrorCode::FENCED_MEMBER_EPOCH,
                    code => code,
                };
                errors.insert((topic, int32(partition)), code);
            }
            None
        }
        Ok(Err(refused)) => Some(ErrorCode(refused.kafka_code())),
        Err(error) => Some(commit_code(&call, &error)),
    };
    let topic = |(topic, requested): (&Result<RequestedTopic, ErrorCode>, OffsetCommitRequestTopic)| {
        let OffsetCommitRequestTopic { name, topic_id, partitions } = requested;
        let partition = |partition: OffsetCommitRequestPartition| {
            let partition_index = partition.partition_index;
            let error = match topic {
                Ok(topic) => errors.get(&(topic.name.clone(), partition_index)).copied(),
                Err(code) => Some(*code),
            };
            OffsetCommitResponsePartition {
                partition_index,
                error_code: for_all.or(error).unwrap_or_default(),
            }
        };
        let partitions = partitions.into_iter().map(partition).collect();
        OffsetCommitResponseTopic { name, topic_id, partitions }
    };
    let topics = topics.iter().zip(request.topics).map(topic).collect();
    OffsetCommitResponse { topics, ..Default::default() }
}

/// Handles TxnOffsetCommit. From version 5 on, it adds the group to the transaction (KIP-890).
pub(super) async fn commit_offsets_in_transaction(
    call: Call,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut errors = BTreeMap::<(String, i32), ErrorCode>::new();
    let mut offsets = Vec::new();
    let mut invalid_topics = BTreeMap::new();
    for requested in &request.topics {
        let topic = match RequestedTopic::find(&call, &requested.name, [0; 16]) {
            Ok(topic) => topic,
            Err(code) => {
                invalid_topics.insert(requested.name.clone(), code);
                continue;
            }
        };
        for partition in &requested.partitions {
            let index = partition.partition_index;
            let metadata = partition.committed_metadata.as_deref();
            match partition_offset(
                &topic,
                index,
                partition.committed_offset,
                partition.committed_leader_epoch,
                metadata,
            ) {
                Ok(offset) => offsets.push(offset),
                Err(code) => drop(errors.insert((requested.name.clone(), index), code)),
            }
        }
    }
    let producer = TransactionalProducer {
        name: request.transactional_id.as_str().into(),
        id: ProducerId::new(request.producer_id),
        epoch: ProducerEpoch::new(request.producer_epoch),
    };
    let protocol = if call.version >= 5 { transactions::Protocol::New } else { transactions::Protocol::Old };
    let member = identity(&request.member_id, request.group_instance_id.as_deref());
    let committed = call.broker().commit_classic_offsets_in_transaction(
        &call.ctx,
        (&producer, protocol),
        &request.group_id,
        &member,
        request.generation_id,
        offsets,
    );
    let code = |error: &ApiError| call.transaction_code(error, ApiKey::TxnOffsetCommit);
    let for_all = match committed.await {
        Ok(Ok(refused)) => {
            for (topic, partition, error) in refused {
                errors.insert((topic.to_string(), int32(partition)), code(&error));
            }
            None
        }
        Ok(Err(refused)) => Some(ErrorCode(refused.kafka_code())),
        Err(error) => Some(code(&error)),
    };
    let topic = |TxnOffsetCommitRequestTopic { name, partitions }| {
        let for_topic = for_all.or(invalid_topics.get(&name).copied());
        let partitions = partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let error = for_topic.or_else(|| errors.get(&(name.clone(), partition_index)).copied());
            TxnOffsetCommitResponsePartition { partition_index, error_code: error.unwrap_or_default() }
        });
        TxnOffsetCommitResponseTopic { partitions: partitions.collect(), name }
    };
    TxnOffsetCommitResponse { topics: request.topics.into_iter().map(topic).collect(), ..Default::default() }
}

/// An offset to commit.
fn partition_offset(
    topic: &RequestedTopic,
    index: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: Option<&str>,
) -> Result<PartitionOffset, ErrorCode> {
    let metadata = metadata.unwrap_or_default().to_owned();
    if metadata.len() > OFFSET_METADATA_BYTES_MAX {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }
    Ok(PartitionOffset {
        target: topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?,
        // A negative offset stands for none, as in Kafka: the next consumer begins as it is configured. kafkajs commits
        // one when its offset is out of range, and tools that copy a group do for partitions without an offset.
        offset: unsigned(offset).map_or(Offset::MAX, Offset::new),
        leader_epoch,
        metadata,
    })
}

/// Counts an error of a commit, and returns its code.
fn commit_code(call: &Call, error: &ApiError) -> ErrorCode {
    call.count_error(error);
    match error.reason {
        // For members that use the protocol of KIP-848. They repeat the commit with their new epoch.
        Reason::StaleMemberEpoch if call.version >= 9 => ErrorCode::STALE_MEMBER_EPOCH,
        Reason::StaleMemberEpoch => ErrorCode::ILLEGAL_GENERATION,
        Reason::UnknownMember | Reason::GroupNotEmpty => ErrorCode::UNKNOWN_MEMBER_ID,
        Reason::InvalidRequest => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
        _ => coordinator_code(error),
    }
}

pub(super) async fn fetch_offsets(call: Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let require_stable = request.require_stable;
    if call.version >= 8 {
        let wanted = distinct(request.groups, |group| group.group_id.clone());
        let groups = serve_items(wanted, |group| fetch_offsets_of(&call, group, require_stable)).await;
        return OffsetFetchResponse { groups, ..Default::default() };
    }
    let (topics, error_code) =
        fetch_group_offsets(&call, &request.group_id, request.topics, require_stable).await;
    OffsetFetchResponse { topics, error_code, ..Default::default() }
}

async fn fetch_offsets_of(
    call: &Call,
    group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let OffsetFetchRequestGroup { group_id, topics, .. } = group;
    let (topics, error_code) = fetch_group_offsets(call, &group_id, topics, require_stable).await;
    OffsetFetchResponseGroup { group_id, topics, error_code }
}

/// The committed offsets of a group: those of the named partitions, or all.
async fn fetch_group_offsets(
    call: &Call,
    group: &str,
    mut wanted: Option<Vec<OffsetFetchRequestTopic>>,
    require_stable: bool,
) -> (Vec<OffsetFetchResponseTopic>, ErrorCode) {
    let mut seen = SeenPartitions::default();
    for OffsetFetchRequestTopic { name, topic_id, partition_indexes } in wanted.iter_mut().flatten() {
        seen.retain_new((name.clone(), *topic_id), partition_indexes, |partition| *partition);
    }
    let found = match &wanted {
        Some(wanted) => offsets_of_topics(call, group, wanted, require_stable).await,
        None => all_offsets(call, group, require_stable).await,
    };
    match found {
        Ok(topics) => (topics, ErrorCode::NONE),
        Err(error) => {
            let code = call.coordinator_code(&error);
            // Clients expect this code only for partitions.
            let for_all = if code == ErrorCode::TOPIC_AUTHORIZATION_FAILED { ErrorCode::NONE } else { code };
            // Version 1 has no error for the whole request.
            let topic = |topic| fetched_topic(topic, |index| no_offset(index, code));
            (wanted.iter().flatten().map(topic).collect(), for_all)
        }
    }
}

/// The responses for those of the partitions that have an offset, or with `require_stable` a pending one.
async fn read_offsets(
    call: &Call,
    group: &str,
    partitions: &[NamedPartition],
    require_stable: bool,
) -> Result<Vec<(TopicPartition, OffsetFetchResponsePartition)>, ApiError> {
    let found = if require_stable {
        call.broker().fetch_stable_offsets(&call.ctx, group, partitions).await?
    } else {
        let found = call.broker().fetch_offsets(&call.ctx, group, partitions).await?;
        found.into_iter().map(|(target, offset)| (target, Ok(offset))).collect()
    };
    let response = |(target, offset): (TopicPartition, Result<CommittedOffset, ApiError>)| {
        let index = int32(target.partition);
        match offset {
            Ok(offset) => (target, fetched_offset(index, &offset)),
            Err(error) => (target, no_offset(index, call.coordinator_code(&error))),
        }
    };
    Ok(found.into_iter().map(response).collect())
}

async fn all_offsets(
    call: &Call,
    group: &str,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopic>, ApiError> {
    let found = read_offsets(call, group, &[], require_stable).await?;
    let topic = |offsets: &[(TopicPartition, OffsetFetchResponsePartition)]| {
        let topic = &offsets.first()?.0.topic;
        let partitions = offsets.iter().map(|(_, offset)| offset.clone());
        Some(OffsetFetchResponseTopic {
            name: topic.name.to_string(),
            topic_id: topic.id.into_bytes(),
            partitions: partitions.collect(),
        })
    };
    Ok(found.chunk_by(|(a, _), (b, _)| a.topic.id == b.topic.id).filter_map(topic).collect())
}

/// A topic that the caller may not describe, or whose id is unknown, has an error of its own.
async fn offsets_of_topics(
    call: &Call,
    group: &str,
    wanted: &[OffsetFetchRequestTopic],
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopic>, ApiError> {
    call.ctx.authorize_object(Action::Describe, Object::Group(group)).await?;
    learn_topics(call, wanted.iter().map(|topic| topic.topic_id).collect()).await;
    let mut topics = Vec::new();
    let mut partitions = Vec::new();
    for requested in wanted {
        let topic = describable_topic(call, requested).await;
        if let Ok(topic) = &topic {
            partitions.extend(requested.partition_indexes.iter().filter_map(|index| topic.partition(*index)));
        }
        topics.push(topic);
    }
    let mut offsets = BTreeMap::new();
    // Without partitions, the broker would return all offsets.
    if !partitions.is_empty() {
        for (target, offset) in read_offsets(call, group, &partitions, require_stable).await? {
            offsets.insert((target.topic.name.clone(), int32(target.partition)), offset);
        }
    }
    let topic = |(requested, topic): (_, Result<RequestedTopic, ErrorCode>)| {
        fetched_topic(requested, |index| match &topic {
            Ok(topic) => match offsets.get(&(topic.name.clone(), index)) {
                Some(offset) => offset.clone(),
                None => no_offset(index, ErrorCode::NONE),
            },
            Err(code) => no_offset(index, *code),
        })
    };
    Ok(wanted.iter().zip(topics).map(topic).collect())
}

/// Finds a topic whose offsets the caller may read. Otherwise, returns the code for its partitions.
async fn describable_topic(
    call: &Call,
    requested: &OffsetFetchRequestTopic,
) -> Result<RequestedTopic, ErrorCode> {
    let topic = match RequestedTopic::find(call, &requested.name, requested.topic_id) {
        // A topic that cannot exist has no offsets, which is no error.
        Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => return Err(ErrorCode::NONE),
        found => found?,
    };
    // This limits the decisions of the policy for one request, since its partitions are limited.
    if !requested.partition_indexes.is_empty() {
        let allowed = call.ctx.authorize(Action::Describe, topic.name.as_str()).await;
        allowed.map_err(|error| call.coordinator_code(&error))?;
    }
    Ok(topic)
}

fn fetched_topic(
    requested: &OffsetFetchRequestTopic,
    partition: impl Fn(i32) -> OffsetFetchResponsePartition,
) -> OffsetFetchResponseTopic {
    OffsetFetchResponseTopic {
        name: requested.name.clone(),
        topic_id: requested.topic_id,
        partitions: requested.partition_indexes.iter().copied().map(partition).collect(),
    }
}

fn fetched_offset(partition_index: i32, committed: &CommittedOffset) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: int64(committed.offset.get()),
        committed_leader_epoch: committed.leader_epoch,
        metadata: Some(committed.metadata.as_deref().unwrap_or_default().to_owned()),
        ..Default::default()
    }
}

/// The response for a partition without an offset: after an error, or because nothing was committed. The latter is no
/// error: the consumer begins as it is configured.
fn no_offset(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartition {
    let metadata = Some(String::new());
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata,
        error_code,
    }
}
