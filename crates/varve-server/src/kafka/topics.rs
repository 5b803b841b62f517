//! Requests that create and delete topics, add partitions, elect leaders, and describe the replicas on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use futures::TryFutureExt;
use varve_authz::{Action, Object};
use varve_broker::topics::{NewTopic, Topic, TopicChange};
use varve_controller::{SettingsChange, TopicSettings};
use varve_kafka::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult, CreatePartitionsRequest,
    CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic, ElectLeadersPartitionResult, ElectLeadersRequest,
    ElectLeadersResponse, ElectLeadersTopic, ElectLeadersTopicResult, ErrorCode,
};
use varve_types::{ApiError, Reason, TopicName};

use super::error::KafkaError;
use super::{
    Call, LOG_DIR, configs, int32, int64, partition_number, serve_items, serve_partitions, unique, unsigned,
};

pub(super) async fn create_topics(call: Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let call = &call;
    let create = |(topic, is_unique): (CreatableTopic, Result<(), KafkaError>)| async move {
        let name = topic.name.clone();
        let created = ready(is_unique).and_then(|()| create_topic(call, topic, request.validate_only)).await;
        created.unwrap_or_else(|error| {
            let (error_code, error_message) = call.code_and_message(Err(error));
            CreatableTopicResult { name, error_code, error_message, ..Default::default() }
        })
    };
    let topics = unique(request.topics, "topic", |topic| topic.name.clone());
    CreateTopicsResponse { topics: serve_items(topics, create).await, ..Default::default() }
}

async fn create_topic(
    call: &Call,
    topic: CreatableTopic,
    validate_only: bool,
) -> Result<CreatableTopicResult, KafkaError> {
    let CreatableTopic { name, num_partitions, replication_factor, assignments, configs } = topic;
    call.ctx.authorize(Action::Create, &name).await?;
    if !assignments.is_empty() {
        let message = "Varve places the replicas itself: give numbers of partitions and replicas instead";
        return Err(KafkaError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    }
    // -1 stands for the default.
    let number = |number: i32, code, what: &str| match number {
        -1 => Ok(None),
        1.. => Ok(Some(number.unsigned_abs())),
        _ => Err(KafkaError::new(code, format!("{number} is not a valid number of {what}"))),
    };
    let partitions = number(num_partitions, ErrorCode::INVALID_PARTITIONS, "partitions")?;
    let replication_factor =
        number(replication_factor.into(), ErrorCode::INVALID_REPLICATION_FACTOR, "replicas")?;
    let replicas = replication_factor.unwrap_or(call.broker().topics.defaults().replication_factor);
    let mut change = SettingsChange::default();
    for CreatableTopicConfig { name, value } in configs {
        configs::set(&mut change, &name, value.as_deref(), replicas)?;
    }
    let settings = configs::changed(&call.broker().view.state(), TopicSettings::default(), &change)?;
    let name = TopicName::new(&name).map_err(ApiError::from)?;
    let new = NewTopic { name: name.clone(), partitions, replication_factor, settings };
    if validate_only {
        if call.broker().topics.known(name.as_str()).is_some() {
            return Err(ApiError::new(Reason::TopicExists, format!("topic {name} exists already")).into());
        }
        let defaults = call.broker().topics.defaults();
        return Ok(CreatableTopicResult {
            name: name.to_string(),
            num_partitions: int32(new.partitions.unwrap_or(defaults.partitions)),
            replication_factor: int16(replicas),
            // Java clients fail without them.
            configs: Some(configs::configs_of_new_topic(call, &new.settings, replicas)),
            ..Default::default()
        });
    }
    let topic = call.broker().topics.create(new).await?;
    let replicas = topic.definition.replication_factor;
    Ok(CreatableTopicResult {
        name: name.to_string(),
        topic_id: topic.id.into_bytes(),
        num_partitions: int32(topic.partition_count()),
        replication_factor: int16(replicas),
        configs: Some(configs::configs_of_new_topic(call, &topic.definition.settings, replicas)),
        ..Default::default()
    })
}

fn int16(number: u32) -> i16 {
    i16::try_from(number).unwrap_or(i16::MAX)
}

pub(super) async fn delete_topics(call: Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = |name| DeleteTopicState { name: Some(name), topic_id: [0; 16] };
    let topics = request.topics.into_iter().chain(request.topic_names.into_iter().map(by_name)).collect();
    let topics = unique(topics, "topic", |topic: &DeleteTopicState| (topic.topic_id, topic.name.clone()));
    let call = &call;
    let delete = |(topic, is_unique): (DeleteTopicState, Result<(), KafkaError>)| async move {
        let DeleteTopicState { mut name, topic_id } = topic;
        let deleted = match is_unique {
            Ok(()) => delete_topic(call, &mut name, topic_id).await.map_err(KafkaError::from),
            repeated => repeated,
        };
        let (error_code, error_message) = call.code_and_message(deleted);
        DeletableTopicResult { name, topic_id, error_code, error_message }
    };
    DeleteTopicsResponse { responses: serve_items(topics, delete).await, ..Default::default() }
}

/// Deletes a topic by its name, or by its id if there is no name. Then sets `name`, so that the response contains it.
async fn delete_topic(call: &Call, name: &mut Option<String>, topic_id: [u8; 16]) -> Result<(), ApiError> {
    let name = match name {
        Some(name) => {
            call.ctx.authorize(Action::Delete, name).await?;
            name
        }
        None => name.insert(call.topic_by_id(Action::Delete, topic_id).await?.name.to_string()),
    };
    call.broker().topics.delete(TopicName::new(name)?).await
}

pub(super) async fn create_partitions(
    call: Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let call = &call;
    let add = |(topic, is_unique): (CreatePartitionsTopic, Result<(), KafkaError>)| async move {
        let name = topic.name.clone();
        let added = ready(is_unique).and_then(|()| add_partitions(call, topic, request.validate_only)).await;
        let (error_code, error_message) = call.code_and_message(added);
        CreatePartitionsTopicResult { name, error_code, error_message }
    };
    let topics = unique(request.topics, "topic", |topic| topic.name.clone());
    CreatePartitionsResponse { results: serve_items(topics, add).await, ..Default::default() }
}

async fn add_partitions(
    call: &Call,
    topic: CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), KafkaError> {
    let CreatePartitionsTopic { name, count, assignments } = topic;
    call.ctx.authorize(Action::Alter, &name).await?;
    if assignments.is_some_and(|assignments| !assignments.is_empty()) {
        let message = "Varve places the replicas itself: give only the number of partitions";
        return Err(KafkaError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    }
    let topic = call.broker().topics.get(&name).await?;
    let has = topic.partition_count();
    let Some(count) = unsigned::<u32>(count).filter(|count| *count > has) else {
        let message =
            format!("topic {name} has {has} partitions: the new number must be greater, not {count}");
        return Err(KafkaError::new(ErrorCode::INVALID_PARTITIONS, message));
    };
    if !validate_only {
        let change = TopicChange { partitions: Some(count), ..TopicChange::default() };
        call.broker().topics.alter(topic.name.clone(), change).await?;
    }
    Ok(())
}

/// Moves the leadership of partitions to their preferred replicas. Varve also does that by itself.
pub(super) async fn elect_leaders(call: Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    if let Err(error) = call.ctx.authorize_object(Action::Admin, Object::Cluster).await {
        return ElectLeadersResponse { error_code: call.code(&error), ..Default::default() };
    }
    let is_for_all = request.topic_partitions.is_none();
    let topics = request.topic_partitions.unwrap_or_else(|| {
        let is_public = |topic: &&Arc<Topic>| !topic.definition.is_internal();
        let all = call.broker().topics.all();
        let all = all.values().filter(is_public).map(|topic| ElectLeadersTopic {
            topic: topic.name.to_string(),
            partitions: (0..int32(topic.partition_count())).collect(),
        });
        all.collect()
    });
    let topics = topics.into_iter().map(|topic| (topic.topic, topic.partitions));
    let elect = |topic, partition_id| elect_leader(&call, topic, partition_id);
    let elected = serve_partitions(topics, |partition_id| *partition_id, elect).await;
    let result = |(topic, mut partition_result): (String, Vec<ElectLeadersPartitionResult>)| {
        if is_for_all {
            // As in Kafka: Java clients would report them as failures.
            partition_result.retain(|partition| partition.error_code != ErrorCode::ELECTION_NOT_NEEDED);
        }
        ElectLeadersTopicResult { topic, partition_result }
    };
    let replica_election_results = elected.into_iter().map(result).collect();
    ElectLeadersResponse { replica_election_results, ..Default::default() }
}

async fn elect_leader(call: &Call, topic: Arc<str>, partition_id: i32) -> ElectLeadersPartitionResult {
    let elected = try_elect_leader(call, &topic, partition_id).await;
    let (error_code, error_message) = call.code_and_message(elected);
    ElectLeadersPartitionResult { partition_id, error_code, error_message }
}

async fn try_elect_leader(call: &Call, topic: &str, partition: i32) -> Result<(), KafkaError> {
    let broker = call.broker();
    let target = broker.topics.get(topic).await?.partition(partition_number(partition))?;
    let id = target.id();
    let preferred = broker.view.state().placement(id).and_then(|placement| placement.preferred_leader());
    let leader = broker.leader_and_term(&target).map(|(leader, _)| leader);
    if leader.is_some() && leader == preferred {
        let message = "the preferred replica leads already".to_owned();
        return Err(KafkaError { code: ErrorCode::ELECTION_NOT_NEEDED, message, reason: None });
    }
    match broker.transfer_leadership(&call.ctx, Some(&target), preferred).await {
        Ok(_) => Ok(()),
        Err(error) if error.reason == Reason::ChangeRefused => {
            Err(KafkaError { code: ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, ..error.into() })
        }
        Err(error) => Err(error.into()),
    }
}

/// Describes the replicas on this node. Clients ask every node.
pub(super) async fn describe_log_dirs(
    call: Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if let Err(error) = call.ctx.authorize_object(Action::Describe, Object::Cluster).await {
        return DescribeLogDirsResponse { error_code: call.code(&error), ..Default::default() };
    }
    // A topic without partitions stands for all of its partitions.
    let wanted = request.topics.map(|topics| {
        let topic = |topic: DescribableLogDirTopic| {
            (topic.topic, topic.partitions.into_iter().collect::<BTreeSet<_>>())
        };
        topics.into_iter().map(topic).collect::<BTreeMap<_, _>>()
    });
    let is_wanted = |name: &str, partition: i32| match &wanted {
        None => true,
        Some(wanted) => wanted
            .get(name)
            .is_some_and(|partitions| partitions.is_empty() || partitions.contains(&partition)),
    };
    let mut topics = Vec::new();
    for topic in call.broker().topics.all().values().filter(|topic| !topic.definition.is_internal()) {
        let described = topic.open_replicas().filter_map(|(number, replica)| {
            let partition_index = int32(number);
            is_wanted(topic.name.as_str(), partition_index).then(|| DescribeLogDirsPartition {
                partition_index,
                partition_size: int64(replica.status().size_bytes),
                offset_lag: 0,
                is_future_key: false,
            })
        });
        let partitions: Vec<DescribeLogDirsPartition> = described.collect();
        if !partitions.is_empty() {
            topics.push(DescribeLogDirsTopic { name: topic.name.to_string(), partitions });
        }
    }
    let result = DescribeLogDirsResult { log_dir: LOG_DIR.to_owned(), topics, ..Default::default() };
    DescribeLogDirsResponse { results: vec![result], ..Default::default() }
}
