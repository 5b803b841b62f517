//! The requests of Kafka's admin tools about transactions (KIP-664).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_authz::Action;
use varve_broker::topics::{Replica, TopicPartition};
use varve_broker::transactions::{Scope, TransactionDescription, TransactionFilter, TransactionState};
use varve_kafka::{
    ApiKey, DescribeProducersPartitionResult, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResult, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedProducer, DescribedTransaction, DescribedTransactionTopic, ErrorCode, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction, WritableTxnMarker, WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use varve_replica::{Consistency, ProducerStatus};
use varve_types::{ApiError, ProducerEpoch, ProducerId, Reason, Sequence, Timestamp};

use super::offsets::find_partition;
use super::{Call, distinct, int32, int64, serve_items, serve_partitions, unsigned};

/// States of Kafka that a transactional id never has in Varve.
const UNUSED_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// Lists the transactional ids that this node coordinates. Clients ask every node.
pub(super) async fn list_transactions(
    call: Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let names = distinct(request.state_filters, String::clone);
    let state = |name: &str| TransactionState::ALL.into_iter().find(|state| state.name() == name);
    let states: Vec<_> = names.iter().filter_map(|name| state(name)).collect();
    let selects_none = states.is_empty() && !names.is_empty();
    let unknown =
        names.into_iter().filter(|name| state(name).is_none() && !UNUSED_STATES.contains(&name.as_str()));
    let mut response =
        ListTransactionsResponse { unknown_state_filters: unknown.collect(), ..Default::default() };
    if selects_none {
        return response;
    }
    let filter = TransactionFilter {
        states,
        producers: distinct(request.producer_id_filters, |id| *id).into_iter().map(ProducerId::new).collect(),
        min_age: unsigned(request.duration_filter).map(Duration::from_millis),
        pattern: request.transactional_id_pattern.filter(|pattern| !pattern.is_empty()),
    };
    let listed = |found: TransactionDescription| ListedTransaction {
        transactional_id: found.name.to_string(),
        producer_id: found.id.get(),
        transaction_state: found.state.name().to_owned(),
    };
    match call.broker().list_transactions(&call.ctx, Scope::LedHere, filter).await {
        Ok(found) => response.transaction_states = found.into_iter().map(listed).collect(),
        Err(error) => {
            response.error_code = match call.transaction_code(&error, ApiKey::ListTransactions) {
                ErrorCode::INVALID_REQUEST => ErrorCode::INVALID_REGULAR_EXPRESSION,
                // Only after this code, clients ask this node again.
                ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => {
                    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                }
                code => code,
            };
        }
    }
    response
}

pub(super) async fn describe_transactions(
    call: Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let names = distinct(request.transactional_ids, String::clone);
    let transaction_states = serve_items(names, |name| describe_transaction(&call, name)).await;
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

async fn describe_transaction(call: &Call, transactional_id: String) -> DescribedTransaction {
    let found = match call.broker().describe_transaction(&call.without_forwarding(), &transactional_id).await
    {
        Ok(found) => found,
        Err(error) => {
            let error_code = match call.transaction_code(&error, ApiKey::DescribeTransactions) {
                // Java's admin client gives up after this code.
                ErrorCode::COORDINATOR_NOT_AVAILABLE => ErrorCode::NOT_COORDINATOR,
                code => code,
            };
            return DescribedTransaction { error_code, transactional_id, ..Default::default() };
        }
    };
    let topic = |partitions: &[TopicPartition]| DescribedTransactionTopic {
        topic: partitions[0].topic.name.to_string(),
        partitions: partitions.iter().map(|target| int32(target.partition)).collect(),
    };
    DescribedTransaction {
        error_code: ErrorCode::NONE,
        transactional_id,
        transaction_state: found.state.name().to_owned(),
        transaction_timeout_ms: int32(found.timeout.as_millis()),
        transaction_start_time_ms: found.started_at.map_or(-1, Timestamp::get),
        producer_id: found.id.get(),
        producer_epoch: found.epoch.get(),
        topics: found.partitions.chunk_by(|a, b| a.topic.id == b.topic.id).map(topic).collect(),
    }
}

pub(super) async fn describe_producers(
    call: Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.partition_indexes));
    let describe = |topic, index| describe_partition(&call, topic, index);
    let found = serve_partitions(topics, |index| *index, describe).await;
    let topics =
        found.into_iter().map(|(name, partitions)| DescribeProducersTopicResult { name, partitions });
    DescribeProducersResponse { topics: topics.collect(), ..Default::default() }
}

async fn describe_partition(
    call: &Call,
    topic: Arc<str>,
    partition_index: i32,
) -> DescribeProducersPartitionResult {
    match producers_of(call, &topic, partition_index).await {
        Ok(active_producers) => {
            DescribeProducersPartitionResult { partition_index, active_producers, ..Default::default() }
        }
        Err(error) => DescribeProducersPartitionResult {
            partition_index,
            error_code: partition_code(call, &error),
            error_message: Some(error.message),
            active_producers: Vec::new(),
        },
    }
}

/// The producers that this node's replica knows. As in Kafka, a follower answers too: a client can choose the node.
async fn producers_of(call: &Call, topic: &str, partition: i32) -> Result<Vec<DescribedProducer>, ApiError> {
    let target = find_partition(call, Action::Consume, topic, partition).await?;
    // Flink aborts the transactions that it finds here, so none may be missing.
    call.broker().local_progress(&call.without_forwarding(), &target, Consistency::Linearizable).await?;
    let Replica::Open(replica) = target.replica() else {
        return Err(ApiError::new(Reason::NotLeader, format!("{target}: this server has no replica of it")));
    };
    let open = replica.open_transactions().into_iter();
    let first_offsets: BTreeMap<_, _> = open.map(|open| (open.producer, open.first_offset)).collect();
    let describe = |producer: ProducerStatus| DescribedProducer {
        producer_id: producer.id.get(),
        producer_epoch: producer.epoch.get().into(),
        last_sequence: producer.last_sequence.map_or(-1, Sequence::get),
        last_timestamp: producer.last_append_time.get(),
        // Markers have the number of their transaction in this field.
        coordinator_epoch: producer.ended.map_or(-1, |ended| int32(ended.number.get())),
        current_txn_start_offset: first_offsets.get(&producer.id).map_or(-1, |offset| int64(offset.get())),
    };
    Ok(replica.producers().into_iter().map(describe).collect())
}

/// Handles `WriteTxnMarkers`, as `kafka-transactions abort` sends it: with one marker. Servers have their own messages
/// for markers.
pub(super) async fn abort_hanging_transactions(
    call: Call,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let Some(mut marker) = request.markers.into_iter().next() else {
        return WriteTxnMarkersResponse::default();
    };
    let topics =
        std::mem::take(&mut marker.topics).into_iter().map(|topic| (topic.name, topic.partition_indexes));
    let abort = |topic, index| abort_in_partition(&call, &marker, topic, index);
    let results = serve_partitions(topics, |index| *index, abort).await;
    let topics =
        results.into_iter().map(|(name, partitions)| WritableTxnMarkerTopicResult { name, partitions });
    let result = WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() };
    WriteTxnMarkersResponse { markers: vec![result] }
}

async fn abort_in_partition(
    call: &Call,
    marker: &WritableTxnMarker,
    topic: Arc<str>,
    partition_index: i32,
) -> WritableTxnMarkerPartitionResult {
    let aborted = async {
        if marker.transaction_result {
            return Err(ApiError::new(Reason::InvalidRequest, "only its producer can commit a transaction"));
        }
        let target = find_partition(call, Action::Describe, &topic, partition_index).await?;
        let id = ProducerId::new(marker.producer_id);
        let epoch = ProducerEpoch::new(marker.producer_epoch);
        call.broker().abort_hanging_transaction(&call.ctx, &target, id, epoch).await
    };
    let error_code = aborted.await.map_or_else(|error| partition_code(call, &error), |()| ErrorCode::NONE);
    WritableTxnMarkerPartitionResult { partition_index, error_code }
}

/// Counts an error, and returns its code. Java's admin client repeats these requests only after
/// `NOT_LEADER_OR_FOLLOWER`.
fn partition_code(call: &Call, error: &ApiError) -> ErrorCode {
    match call.code(error) {
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        code => code,
    }
}
