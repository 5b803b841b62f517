//! The first requests of each client: versions, servers, topics and coordinators.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use varve_authz::{Action, Object};
use varve_broker::PartitionDescription;
use varve_broker::cluster::{ClusterInfo, ServerInfo};
use varve_broker::topics::Topic;
use varve_controller::{FeatureLevel, NodeState};
use varve_kafka::{
    ApiKey, ApiVersion, ApiVersionsResponse, Coordinator, DescribeClusterBroker, DescribeClusterRequest,
    DescribeClusterResponse, DescribeTopicPartitionsCursor, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic, ErrorCode, FinalizedFeatureKey, FindCoordinatorRequest,
    FindCoordinatorResponse, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, SupportedFeatureKey,
};
use varve_types::{ApiError, NodeId, Reason};

use super::authorized_operations::authorized_operations;
use super::connection::{EncodedAnswer, PendingAnswer};
use super::error::metadata_code;
use super::{Call, distinct, int32, serve_items};

/// The type of a consumer group's key in `FindCoordinator`.
const GROUP_KEY: i8 = 0;

/// The type of a transactional id's key.
const TRANSACTION_KEY: i8 = 1;

/// Partitions in one answer to `DescribeTopicPartitions`, as by default in Kafka.
const PAGE_PARTITIONS_MAX: i32 = 2_000;

/// Kafka's features with their levels. They allow the newer protocols of consumer groups (KIP-848) and of transactions
/// (KIP-890).
const FEATURES: [(&str, i16); 2] = [("group.version", 1), ("transaction.version", 2)];

/// Answers `ApiVersions`, also in versions that Varve does not know (KIP-511).
pub(super) fn api_versions(correlation_id: i32, version: i16) -> PendingAnswer {
    let api_key = |api: ApiKey| {
        let versions = api.advertised_versions();
        ApiVersion { api_key: api as i16, min_version: *versions.start(), max_version: *versions.end() }
    };
    let is_known = ApiKey::ApiVersions.versions().contains(&version);
    // Java clients before 4.0 refuse the whole response if a minimum is 0.
    let supported = |(name, level): (&str, i16)| SupportedFeatureKey {
        name: name.to_owned(),
        min_version: 1,
        max_version: level,
    };
    let finalized = |(name, level): (&str, i16)| FinalizedFeatureKey {
        name: name.to_owned(),
        max_version_level: level,
        min_version_level: level,
    };
    let response = ApiVersionsResponse {
        error_code: if is_known { ErrorCode::NONE } else { ErrorCode::UNSUPPORTED_VERSION },
        api_keys: ApiKey::ALL.into_iter().map(api_key).collect(),
        supported_features: FEATURES.map(supported).into(),
        // Clients notice a change of the features only if this rises. Every cluster has had these since its first level.
        finalized_features_epoch: FeatureLevel::FIRST.get().into(),
        finalized_features: FEATURES.map(finalized).into(),
        ..Default::default()
    };
    EncodedAnswer::new(correlation_id, if is_known { version } else { 0 }, &response).into_pending()
}

/// Splits an address into host and port.
pub(super) fn endpoint(addr: &str) -> (String, i32) {
    let (host, port) = addr.rsplit_once(':').unwrap_or((addr, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host.to_owned(), port.parse().unwrap_or_default())
}

/// The servers that clients can connect to: those that gossip reports as alive, the leaders of the `described` topics,
/// and the leaders that this node hears from. Clients cannot use a leader that is not in this list, and gossip can
/// report a working one as failed, for example after an error in a change of the gossip keys.
fn live_servers<'a>(
    call: &Call,
    info: &'a ClusterInfo,
    described: &[MetadataResponseTopic],
) -> Vec<&'a ServerInfo> {
    // Only computed if a server is not alive, because it reads the state of all replicas.
    let leaders = LazyCell::new(|| {
        let reachable = call.broker().reachable_leaders().into_iter().map(|leader| int32(leader.get()));
        let partitions = described.iter().flat_map(|topic| &topic.partitions);
        reachable.chain(partitions.map(|partition| partition.leader_id)).collect::<BTreeSet<i32>>()
    });
    let is_live = |server: &&ServerInfo| {
        server.state != NodeState::Lost && (server.alive || leaders.contains(&int32(server.id.get())))
    };
    info.servers.iter().filter(is_live).collect()
}

/// The controller's leader, or this server: each one accepts every change.
fn controller(info: &ClusterInfo, live: &[&ServerInfo]) -> i32 {
    let leader = live.iter().find(|server| server.leads_controller);
    int32(leader.map_or(info.server_id, |leader| leader.id).get())
}

fn rack(server: &ServerInfo) -> Option<String> {
    Some(server.rack.clone()).filter(|rack| !rack.is_empty())
}

pub(super) async fn describe_topics(call: Call, request: MetadataRequest) -> MetadataResponse {
    let found: Vec<Result<Arc<Topic>, MetadataResponseTopic>> = match request.topics {
        Some(topics) if call.version > 0 || !topics.is_empty() => {
            let topics = distinct(topics, |topic| (topic.topic_id, topic.name.clone()));
            let create = request.allow_auto_topic_creation;
            serve_items(topics, |topic| find_wanted(&call, topic, create)).await
        }
        // All of them. Version 0 asks with an empty list.
        _ => {
            let (topics, _) = call.broker().list_topics(&call.ctx, "", usize::MAX).await;
            topics.into_iter().filter(|topic| topic.definition.serves_clients()).map(Ok).collect()
        }
    };
    let topics = describe_found(&call, found, request.include_topic_authorized_operations).await;
    let cluster_authorized_operations =
        authorized_operations(&call.ctx, Object::Cluster, request.include_cluster_authorized_operations)
            .await;
    let info = call.broker().servers.current();
    let live = live_servers(&call, &info, &topics);
    let broker = |server: &ServerInfo| {
        let (host, port) = endpoint(&server.rpc_addr);
        MetadataResponseBroker { node_id: int32(server.id.get()), host, port, rack: rack(server) }
    };
    MetadataResponse {
        brokers: live.iter().copied().map(broker).collect(),
        cluster_id: Some(info.cluster_id.clone()),
        controller_id: controller(&info, &live),
        topics,
        cluster_authorized_operations,
        ..Default::default()
    }
}

/// Describes topics as [`describe_topics`] does, in pages that are sorted by name (KIP-966).
pub(super) async fn describe_topic_partitions(
    call: Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let cursor = request.cursor.unwrap_or_default();
    let mut names: Vec<String> = if request.topics.is_empty() {
        let (topics, _) = call.broker().list_topics(&call.ctx, "", usize::MAX).await;
        topics.iter().map(|topic| topic.name.to_string()).collect()
    } else {
        distinct(request.topics.into_iter().map(|topic| topic.name).collect(), String::clone)
    };
    names.retain(|name| *name >= cursor.topic_name);
    names.sort_unstable();
    let find =
        |name| find_wanted(&call, MetadataRequestTopic { name: Some(name), ..Default::default() }, false);
    let mut found = serve_items(names, find).await;

    // The numbers of the partitions on this page, for each topic on it.
    let mut ranges = Vec::new();
    let mut next_cursor = None;
    let mut left = request.response_partition_limit.clamp(1, PAGE_PARTITIONS_MAX);
    for topic in &found {
        let Ok(topic) = topic else {
            ranges.push(0..0);
            continue;
        };
        let count = int32(topic.partition_count());
        let start =
            if topic.name.as_str() == cursor.topic_name { cursor.partition_index.clamp(0, count) } else { 0 };
        let end = count.min(start + left);
        if left > 0 {
            ranges.push(start..end);
        }
        if end < count {
            let topic_name = topic.name.to_string();
            next_cursor = Some(DescribeTopicPartitionsCursor { topic_name, partition_index: end });
            break;
        }
        left -= end - start;
    }
    found.truncate(ranges.len());
    let topics = describe_found(&call, found, true).await.into_iter().zip(ranges);
    let topics = topics.map(|(topic, range)| topic_on_page(topic, &range)).collect();
    DescribeTopicPartitionsResponse { topics, next_cursor, ..Default::default() }
}

fn topic_on_page(topic: MetadataResponseTopic, range: &Range<i32>) -> DescribeTopicPartitionsResponseTopic {
    let partition = |partition: MetadataResponsePartition| DescribeTopicPartitionsResponsePartition {
        // As in Kafka, also without a leader.
        error_code: ErrorCode::NONE,
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        // Raft needs neither. Java clients fail if they are null.
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        offline_replicas: partition.offline_replicas,
    };
    let partitions =
        topic.partitions.into_iter().filter(|partition| range.contains(&partition.partition_index));
    DescribeTopicPartitionsResponseTopic {
        error_code: topic.error_code,
        name: topic.name,
        topic_id: topic.topic_id,
        is_internal: topic.is_internal,
        partitions: partitions.map(partition).collect(),
        topic_authorized_operations: topic.topic_authorized_operations,
    }
}

/// Describes the topics that were found. The others have their response already.
async fn describe_found(
    call: &Call,
    found: Vec<Result<Arc<Topic>, MetadataResponseTopic>>,
    include_operations: bool,
) -> Vec<MetadataResponseTopic> {
    let known: Vec<Arc<Topic>> = found.iter().flatten().cloned().collect();
    let mut partitions = call.broker().describe_with_leaders(&known).await.into_iter();
    let mut topics = Vec::with_capacity(found.len());
    for found in found {
        topics.push(match found {
            Ok(topic) => {
                let object = Object::Topic(topic.name.as_str());
                let topic_authorized_operations =
                    authorized_operations(&call.ctx, object, include_operations).await;
                let described = describe(call, &topic, partitions.next().unwrap_or_default());
                MetadataResponseTopic { topic_authorized_operations, ..described }
            }
            Err(refused) => refused,
        });
    }
    topics
}

/// Finds a topic that a request names. If that fails, returns the response for this topic.
async fn find_wanted(
    call: &Call,
    wanted: MetadataRequestTopic,
    create: bool,
) -> Result<Arc<Topic>, MetadataResponseTopic> {
    let MetadataRequestTopic { topic_id, name } = wanted;
    let found = async {
        let topics = &call.broker().topics;
        match &name {
            None => call.topic_by_id(Action::Describe, topic_id).await,
            Some(name) => {
                call.ctx.authorize(Action::Describe, name).await?;
                match create {
                    true => topics.get_or_create(&call.ctx, name).await,
                    false => topics.get(name).await,
                }
            }
        }
    };
    let found: Result<Arc<Topic>, ApiError> = found.await;
    found.map_err(|error| {
        call.count_error(&error);
        MetadataResponseTopic { error_code: metadata_code(&error), name, topic_id, ..Default::default() }
    })
}

fn describe(call: &Call, topic: &Topic, partitions: Vec<PartitionDescription>) -> MetadataResponseTopic {
    let alive = call.broker().view.alive();
    let ids = |nodes: &[NodeId]| -> Vec<i32> { nodes.iter().map(|node| int32(node.get())).collect() };
    let partition = |partition: PartitionDescription| {
        // Gossip can report a working leader as failed.
        let leads = |node: &NodeId| partition.leader.is_some_and(|(leader, _)| leader == *node);
        let is_sound =
            |node: &NodeId| (alive.contains(node) || leads(node)) && !partition.failed.contains(node);
        let (sound, offline): (Vec<NodeId>, Vec<NodeId>) =
            partition.replicas.iter().copied().partition(|node| is_sound(node));
        let (leader_id, leader_epoch) =
            partition.leader.map_or((-1, -1), |(leader, term)| (int32(leader.get()), int32(term.get())));
        MetadataResponsePartition {
            error_code: match partition.leader {
                Some(_) => ErrorCode::NONE,
                None => ErrorCode::LEADER_NOT_AVAILABLE,
            },
            partition_index: int32(partition.partition),
            leader_id,
            leader_epoch,
            replica_nodes: ids(&partition.replicas),
            isr_nodes: ids(&sound),
            offline_replicas: ids(&offline),
        }
    };
    MetadataResponseTopic {
        name: Some(topic.name.to_string()),
        topic_id: topic.id.into_bytes(),
        partitions: partitions.into_iter().map(partition).collect(),
        ..Default::default()
    }
}

pub(super) async fn describe_cluster(call: Call, request: DescribeClusterRequest) -> DescribeClusterResponse {
    let cluster_authorized_operations =
        authorized_operations(&call.ctx, Object::Cluster, request.include_cluster_authorized_operations)
            .await;
    let info = call.broker().servers.current();
    let live = live_servers(&call, &info, &[]);
    let broker = |server: &ServerInfo| {
        let (host, port) = endpoint(&server.rpc_addr);
        DescribeClusterBroker { broker_id: int32(server.id.get()), host, port, rack: rack(server) }
    };
    DescribeClusterResponse {
        cluster_id: info.cluster_id.clone(),
        controller_id: controller(&info, &live),
        brokers: live.iter().copied().map(broker).collect(),
        cluster_authorized_operations,
        ..Default::default()
    }
}

pub(super) async fn find_coordinators(
    call: Call,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    if call.version >= 4 {
        let keys = distinct(request.coordinator_keys, String::clone);
        let key_type = request.key_type;
        let coordinators = serve_items(keys, |key| find_coordinator(&call, key_type, key)).await;
        return FindCoordinatorResponse { coordinators, ..Default::default() };
    }
    let found = find_coordinator(&call, request.key_type, request.key).await;
    let Coordinator { key: _, node_id, host, port, error_code, error_message } = found;
    FindCoordinatorResponse { node_id, host, port, error_code, error_message, ..Default::default() }
}

async fn find_coordinator(call: &Call, key_type: i8, key: String) -> Coordinator {
    match coordinator_addr(call, key_type, &key).await {
        Ok((node, addr)) => {
            let (host, port) = endpoint(&addr);
            Coordinator { key, node_id: int32(node.get()), host, port, ..Default::default() }
        }
        Err(error) => {
            let code = match key_type {
                TRANSACTION_KEY => call.transaction_code(&error, ApiKey::FindCoordinator),
                _ => call.coordinator_code(&error),
            };
            let error_code = match code {
                ErrorCode::NOT_COORDINATOR => ErrorCode::COORDINATOR_NOT_AVAILABLE,
                code => code,
            };
            let error_message = Some(error.message);
            Coordinator { key, node_id: -1, port: -1, error_code, error_message, ..Default::default() }
        }
    }
}

/// Returns the id and the address of the node that coordinates a consumer group or a transactional id.
async fn coordinator_addr(call: &Call, key_type: i8, key: &str) -> Result<(NodeId, String), ApiError> {
    let node = match key_type {
        GROUP_KEY => call.broker().group_coordinator(&call.ctx, key).await?,
        TRANSACTION_KEY => call.broker().transaction_coordinator(&call.ctx, key).await?,
        _ => {
            let message = "Varve coordinates only consumer groups and transactions";
            return Err(ApiError::new(Reason::InvalidRequest, message));
        }
    };
    let info = call.broker().servers.current();
    match info.servers.iter().find(|server| server.id == node) {
        Some(server) => Ok((node, server.rpc_addr.clone())),
        None => Err(ApiError::new(Reason::NoLeader, "the coordinator's address is not known yet")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_into_host_and_port() {
        assert_eq!(endpoint("varve-0.varve:8400"), ("varve-0.varve".to_owned(), 8400));
        assert_eq!(endpoint("[::1]:8400"), ("::1".to_owned(), 8400));
    }
}
