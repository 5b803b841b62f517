//! Requests of tools about consumer groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_authz::Object;
use varve_broker::groups::{
    CONSUMER_PROTOCOL_TYPE, GroupDescription, GroupMember, NamedPartition, encode_assignment,
    encode_subscription,
};
use varve_kafka::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, ErrorCode, ListGroupsRequest,
    ListGroupsResponse, ListedGroup, OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use varve_types::{Reason, TopicName};

use super::authorized_operations::authorized_operations;
use super::{Call, distinct, serve_items, serve_partitions, unsigned};

/// The groups that this node coordinates. Clients ask every node.
pub(super) async fn list_groups(call: Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let filter = |names: Vec<String>| -> BTreeSet<String> {
        names.into_iter().map(|name| name.to_ascii_lowercase()).collect()
    };
    let states = filter(request.states_filter);
    let types = filter(request.types_filter);
    let is_wanted = |filter: &BTreeSet<String>, value: &str| {
        filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
    };
    let groups = match call.broker().coordinated_groups(&call.ctx).await {
        Ok(groups) => groups.into_iter(),
        Err(error) => {
            let error_code = match call.coordinator_code(&error) {
                // After this code, clients would not repeat the request.
                ErrorCode::NOT_COORDINATOR => ErrorCode::COORDINATOR_NOT_AVAILABLE,
                code => code,
            };
            return ListGroupsResponse { error_code, ..Default::default() };
        }
    };
    let wanted = groups.filter(|group| {
        is_wanted(&states, group.state.name()) && is_wanted(&types, group.state.group_type())
    });
    let groups = wanted.map(|group| ListedGroup {
        group_id: group.name.to_string(),
        protocol_type: group.protocol_type.to_string(),
        group_state: group.state.name().to_owned(),
        group_type: group.state.group_type().to_owned(),
    });
    ListGroupsResponse { groups: groups.collect(), ..Default::default() }
}

pub(super) async fn describe_groups(call: Call, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let groups = distinct(request.groups, String::clone);
    let groups = serve_items(groups, |group_id| {
        describe_group(&call, group_id, request.include_authorized_operations)
    })
    .await;
    DescribeGroupsResponse { groups, ..Default::default() }
}

async fn describe_group(call: &Call, group_id: String, include_operations: bool) -> DescribedGroup {
    match call.broker().describe_group(&call.ctx, &group_id).await {
        Ok(group) => {
            let authorized_operations =
                authorized_operations(&call.ctx, Object::Group(&group_id), include_operations).await;
            let described = match group {
                Some(group) => described_group(group_id, group),
                None => missing_group(call, group_id),
            };
            DescribedGroup { authorized_operations, ..described }
        }
        Err(error) => DescribedGroup {
            error_code: call.coordinator_code(&error),
            error_message: Some(error.message),
            group_id,
            ..Default::default()
        },
    }
}

/// Tools take the state "Dead" for a group that does not exist. Newer versions have an error for it.
fn missing_group(call: &Call, group_id: String) -> DescribedGroup {
    let has_error = call.version >= 6;
    DescribedGroup {
        error_code: if has_error { ErrorCode::GROUP_ID_NOT_FOUND } else { ErrorCode::NONE },
        error_message: has_error.then(|| format!("there is no consumer group {group_id:?}")),
        group_id,
        group_state: "Dead".to_owned(),
        ..Default::default()
    }
}

fn described_group(group_id: String, group: GroupDescription) -> DescribedGroup {
    let are_consumers = *group.protocol_type == *CONSUMER_PROTOCOL_TYPE;
    let member = |member: GroupMember| {
        // Members of the newer protocol have neither. Many tools only know this request, and some of them fail if a
        // consumer has no assignment.
        let metadata = match are_consumers && member.metadata.is_empty() {
            true => encode_subscription(&member.topics),
            false => member.metadata.to_vec(),
        };
        let partitions = member.partitions.iter();
        let partitions = partitions.map(|target| (target.topic.name.as_str(), target.partition));
        let assignment = match are_consumers && member.assignment.is_empty() {
            true => encode_assignment(partitions),
            false => member.assignment.to_vec(),
        };
        DescribedGroupMember {
            member_id: member.id.to_string(),
            group_instance_id: member.instance.map(|instance| instance.to_string()),
            client_id: member.client_id.to_string(),
            client_host: client_host(&member.client_host),
            member_metadata: metadata.into(),
            member_assignment: assignment.into(),
        }
    };
    DescribedGroup {
        group_id,
        group_state: group.state.name().to_owned(),
        protocol_type: group.protocol_type.to_string(),
        protocol_data: group.protocol.to_string(),
        members: group.members.into_iter().map(member).collect(),
        ..Default::default()
    }
}

/// Kafka's tools expect a slash before the address.
pub(super) fn client_host(addr: &str) -> String {
    format!("/{addr}")
}

pub(super) async fn delete_groups(call: Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let groups = distinct(request.groups_names, String::clone);
    let results = serve_items(groups, |group_id| delete_group(&call, group_id)).await;
    DeleteGroupsResponse { results, ..Default::default() }
}

async fn delete_group(call: &Call, group_id: String) -> DeletableGroupResult {
    let deleted = call.broker().delete_group(&call.ctx, &group_id).await;
    let error_code = deleted.err().map(|error| call.coordinator_code(&error)).unwrap_or_default();
    DeletableGroupResult { group_id, error_code }
}

pub(super) async fn delete_offsets(call: Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.partitions));
    let delete = |topic, partition: OffsetDeleteRequestPartition| {
        delete_offset(&call, &request.group_id, topic, partition.partition_index)
    };
    let deleted = serve_partitions(topics, |partition| partition.partition_index, delete).await;
    let topic = |(name, partitions)| OffsetDeleteResponseTopic { name, partitions };
    let topics: Vec<OffsetDeleteResponseTopic> = deleted.into_iter().map(topic).collect();
    OffsetDeleteResponse { error_code: error_of_group(&topics), topics, ..Default::default() }
}

/// The error of the whole response: the first error of a partition that concerns the group. Java clients only look for
/// the new coordinator and repeat the request if the response itself has the error `NOT_COORDINATOR`.
fn error_of_group(topics: &[OffsetDeleteResponseTopic]) -> ErrorCode {
    let mut codes = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    let concerns_group = |code: &ErrorCode| {
        matches!(
            *code,
            ErrorCode::NOT_COORDINATOR
                | ErrorCode::GROUP_ID_NOT_FOUND
                | ErrorCode::GROUP_AUTHORIZATION_FAILED
        )
    };
    codes.find(concerns_group).unwrap_or_default()
}

async fn delete_offset(
    call: &Call,
    group: &str,
    topic: Arc<str>,
    partition_index: i32,
) -> OffsetDeleteResponsePartition {
    let error_code = try_delete_offset(call, group, &topic, partition_index).await;
    OffsetDeleteResponsePartition { partition_index, error_code }
}

async fn try_delete_offset(call: &Call, group: &str, topic: &str, partition_index: i32) -> ErrorCode {
    let (Ok(topic), Some(partition)) = (TopicName::new(topic), unsigned(partition_index)) else {
        return ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    };
    let partition = NamedPartition { topic, topic_id: String::new(), partition };
    match call.broker().delete_offsets(&call.ctx, group, &[partition]).await {
        Ok(()) => ErrorCode::NONE,
        // A member reads the topic.
        Err(error) if error.reason == Reason::GroupNotEmpty => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
        Err(error) => call.coordinator_code(&error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_group_are_not_only_reported_for_partitions() {
        let error = |codes: &[ErrorCode]| {
            let partition =
                |code: &ErrorCode| OffsetDeleteResponsePartition { partition_index: 0, error_code: *code };
            let partitions = codes.iter().map(partition).collect();
            error_of_group(&[OffsetDeleteResponseTopic { name: "events".to_owned(), partitions }])
        };
        let of_partition = [ErrorCode::NONE, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC];
        assert_eq!(error(&of_partition), ErrorCode::NONE);
        for code in
            [ErrorCode::NOT_COORDINATOR, ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::GROUP_AUTHORIZATION_FAILED]
        {
            assert_eq!(error(&[ErrorCode::NONE, code]), code);
        }
    }
}
