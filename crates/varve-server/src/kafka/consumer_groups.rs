//! The newer group protocol (KIP-848), in which the coordinator assigns the partitions. Varve's own clients use the
//! same one.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_authz::{Action, Object};
use varve_broker::groups::{
    GroupDescription, GroupMember, GroupState, LeaveOptions, MemberHeartbeat, NamedPartition,
};
use varve_broker::topics::TopicPartition;
use varve_kafka::{
    ConsumerGroupAssignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ConsumerGroupTopic,
    DescribedConsumerGroup, DescribedConsumerGroupAssignment, DescribedConsumerGroupMember,
    DescribedConsumerGroupTopic, ErrorCode,
};
use varve_types::{ApiError, Reason, TopicId, TopicName, meta};

use super::authorized_operations::authorized_operations;
use super::error::{KafkaError, coordinator_code};
use super::group_admin::client_host;
use super::{Call, ITEMS_MAX, distinct, int32, serve_items, unsigned};

/// How often clients send heartbeats, as in Kafka.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// How often members without partitions send heartbeats, so that they get their first partitions soon.
const HEARTBEAT_INTERVAL_WITHOUT_PARTITIONS: Duration = Duration::from_secs(1);

/// A static member that was silent for this long can be replaced before its session ends, so that a process that has
/// crashed can restart sooner.
const INSTANCE_RELEASED_AFTER: Duration = Duration::from_secs(12);

/// Longest time for which a request to join waits for the first assignment.
const JOIN_WAIT: Duration = Duration::from_secs(1);

/// After this time without a heartbeat a member is removed, as in Kafka.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// The rebalance timeout of a member that does not request one: the time in which it has to release partitions. Kafka's
/// clients have the same default.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Sent instead of an epoch by a member that leaves the group.
const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;

/// Sent instead of an epoch by a static member that leaves the group, and keeps its partitions until it returns.
const LEAVE_GROUP_STATIC_MEMBER_EPOCH: i32 = -2;

/// The type of a member in `ConsumerGroupDescribe`.
const CONSUMER: i8 = 1;

pub(super) async fn heartbeat(
    call: Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let member_id = request.member_id.clone();
    let member_epoch = request.member_epoch;
    let answered = match member_epoch {
        LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH => {
            let keep_assignment = member_epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH;
            let options = LeaveOptions { keep_assignment, may_return: true };
            let left = call.broker().leave_group(&call.ctx, &request.group_id, &member_id, options).await;
            left.map(|()| ConsumerGroupHeartbeatResponse { member_epoch, ..Default::default() })
                .map_err(group_error)
        }
        _ => member_heartbeat(&call, request).await,
    };
    let member_id = Some(member_id);
    match answered {
        Ok(answer) => ConsumerGroupHeartbeatResponse { member_id: answer.member_id.or(member_id), ..answer },
        Err(error) => {
            let (error_code, error_message) = call.code_and_message(Err(error));
            ConsumerGroupHeartbeatResponse { error_code, error_message, member_id, ..Default::default() }
        }
    }
}

/// Joins the group, or continues the membership.
async fn member_heartbeat(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, KafkaError> {
    // Version 0 leaves the choice of the id to the server.
    let member = match request.member_id.as_str() {
        "" => super::groups::new_uuid(call).to_string(),
        id => id.to_owned(),
    };
    // As in Kafka, an impossible name is a topic that never exists. An error would end the consumer.
    let names = |topics: Vec<String>| topics.iter().filter_map(|topic| TopicName::new(topic).ok()).collect();
    let assignor = match request.server_assignor.as_deref() {
        None | Some("") => None,
        Some(name) => Some(name.parse().map_err(|_| {
            let message = format!("{name} is not an assignor: use range or uniform");
            KafkaError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message)
        })?),
    };
    let is_joining = request.member_epoch == 0;
    if let Some(instance) = request.instance_id.as_deref().filter(|_| is_joining) {
        let group = &request.group_id;
        let within = INSTANCE_RELEASED_AFTER;
        // Others must not learn which instance ids a group has.
        let allowed = call.ctx.authorize_object(Action::Consume, Object::Group(group)).await;
        allowed.map_err(group_error)?;
        if call.broker().is_instance_in_use(group, instance, &member, within) {
            let message =
                format!("another member uses the group instance id {instance:?}: give each its own");
            return Err(KafkaError::new(ErrorCode::UNRELEASED_INSTANCE_ID, message));
        }
    }
    // Clients leave out the settings that have not changed since their last heartbeat.
    let stored = match is_joining {
        true => None,
        false => call.broker().stored_member(&request.group_id, &member),
    };
    let stored = stored.as_ref().map(|member| &member.subscription);
    let stored_timeout = stored.map(|stored| u64::from(stored.rebalance_timeout_ms));
    let heartbeat = MemberHeartbeat {
        group: request.group_id,
        member: member.clone(),
        instance: request.instance_id,
        epoch: unsigned(request.member_epoch).unwrap_or_default(),
        topics: request.subscribed_topic_names.map(names),
        pattern: request.subscribed_topic_regex,
        assignor: assignor.or_else(|| stored.and_then(|stored| stored.assignor)),
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: unsigned(request.rebalance_timeout_ms)
            .or(stored_timeout)
            .map_or(REBALANCE_TIMEOUT, Duration::from_millis),
        client_id: call.client_id.to_string(),
        client_host: call.client_addr.ip().to_string(),
        owned: request.topic_partitions.and_then(|topics| owned(call, topics)),
        // Other heartbeats do not wait, because the client sends its commits on the same connection.
        wait: if is_joining { JOIN_WAIT } else { Duration::ZERO },
    };
    // Not forwarded: only the coordinator can evaluate a pattern, and the client looks for it after an error.
    let assignment = call.broker().group_heartbeat(&call.without_forwarding(), heartbeat).await;
    let assignment = assignment.map_err(group_error)?;
    let interval = match assignment.partitions.is_empty() {
        true => HEARTBEAT_INTERVAL_WITHOUT_PARTITIONS,
        false => HEARTBEAT_INTERVAL,
    };
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(member),
        member_epoch: int32(assignment.epoch),
        heartbeat_interval_ms: int32(interval.as_millis()),
        assignment: Some(ConsumerGroupAssignment { topic_partitions: by_topic_id(&assignment.partitions) }),
        ..Default::default()
    })
}

/// The partitions that a member owns; `None` if this node does not know all of their topics.
///
/// The coordinator treats a partition that is missing in the list as released, and gives it to another member. Without
/// a list, it changes nothing. An unknown topic may be a new one that this node learns about soon, or a deleted one,
/// whose partitions the member releases soon.
fn owned(call: &Call, topics: Vec<ConsumerGroupTopic>) -> Option<Vec<NamedPartition>> {
    // A cluster has no more partitions. Each takes much more memory here than in the request.
    if topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() > ITEMS_MAX {
        return None;
    }
    let mut owned = Vec::new();
    for ConsumerGroupTopic { topic_id, partitions } in topics {
        let topic = call.server.0.topic_ids.find(&call.broker().topics, TopicId::from_bytes(topic_id))?;
        owned.extend(partitions.into_iter().filter_map(unsigned).map(|partition| NamedPartition {
            topic: topic.name.clone(),
            topic_id: topic.id.to_string(),
            partition,
        }));
    }
    Some(owned)
}

fn by_topic_id(partitions: &[TopicPartition]) -> Vec<ConsumerGroupTopic> {
    let mut topics = BTreeMap::<TopicId, Vec<i32>>::new();
    for TopicPartition { topic, partition, .. } in partitions {
        topics.entry(topic.id).or_default().push(int32(*partition));
    }
    let topic = |(id, partitions): (TopicId, _)| ConsumerGroupTopic { topic_id: id.into_bytes(), partitions };
    topics.into_iter().map(topic).collect()
}

fn group_error(error: ApiError) -> KafkaError {
    let code = match error.reason {
        // The member joins again with epoch 0.
        Reason::StaleMemberEpoch => ErrorCode::FENCED_MEMBER_EPOCH,
        Reason::GroupNotFound => ErrorCode::UNKNOWN_MEMBER_ID,
        // The group has members of the classic protocol.
        Reason::GroupNotEmpty => ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        Reason::Quota => ErrorCode::GROUP_MAX_SIZE_REACHED,
        Reason::InvalidRequest if error.get(meta::FIELD) == Some("pattern") => {
            ErrorCode::INVALID_REGULAR_EXPRESSION
        }
        _ => coordinator_code(&error),
    };
    KafkaError { code, message: error.message, reason: Some(error.reason) }
}

pub(super) async fn describe(
    call: Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let groups = distinct(request.group_ids, String::clone);
    let groups = serve_items(groups, |group_id| {
        describe_group(&call, group_id, request.include_authorized_operations)
    })
    .await;
    ConsumerGroupDescribeResponse { groups, ..Default::default() }
}

async fn describe_group(call: &Call, group_id: String, include_operations: bool) -> DescribedConsumerGroup {
    let (error_code, message) = match call.broker().describe_group(&call.ctx, &group_id).await {
        Ok(Some(group)) if matches!(group.state, GroupState::Consumer { .. }) => {
            let authorized_operations =
                authorized_operations(&call.ctx, Object::Group(&group_id), include_operations).await;
            return DescribedConsumerGroup { authorized_operations, ..described_group(group_id, group) };
        }
        // Tools then ask with the request for classic groups.
        Ok(_) => {
            let message = format!("{group_id:?} is not a consumer group of the newer protocol");
            (ErrorCode::GROUP_ID_NOT_FOUND, message)
        }
        Err(error) => (call.coordinator_code(&error), error.message),
    };
    DescribedConsumerGroup { error_code, error_message: Some(message), group_id, ..Default::default() }
}

fn described_group(group_id: String, group: GroupDescription) -> DescribedConsumerGroup {
    let epoch = int32(group.members.iter().map(|member| member.epoch).max().unwrap_or_default());
    DescribedConsumerGroup {
        group_id,
        group_state: group.state.name().to_owned(),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: group.assignor.to_string(),
        members: group.members.into_iter().map(described_member).collect(),
        ..Default::default()
    }
}

fn described_member(member: GroupMember) -> DescribedConsumerGroupMember {
    let mut topics = BTreeMap::<TopicId, DescribedConsumerGroupTopic>::new();
    for TopicPartition { topic, partition, .. } in &member.partitions {
        let found = topics.entry(topic.id).or_insert_with(|| DescribedConsumerGroupTopic {
            topic_id: topic.id.into_bytes(),
            topic_name: topic.name.to_string(),
            partitions: Vec::new(),
        });
        found.partitions.push(int32(*partition));
    }
    let assignment = DescribedConsumerGroupAssignment { topic_partitions: topics.into_values().collect() };
    DescribedConsumerGroupMember {
        member_id: member.id.to_string(),
        instance_id: member.instance.map(|instance| instance.to_string()),
        member_epoch: int32(member.epoch),
        client_id: member.client_id.to_string(),
        client_host: client_host(&member.client_host),
        subscribed_topic_names: member.topics.iter().map(ToString::to_string).collect(),
        assignment: assignment.clone(),
        target_assignment: assignment,
        member_type: CONSUMER,
        ..Default::default()
    }
}
