//! `ListOffsets`, `OffsetForLeaderEpoch` and `DeleteRecords`.

use std::sync::Arc;

use varve_authz::Action;
use varve_broker::fetch::find_by_create_time;
use varve_broker::topics::{Replica, TopicPartition};
use varve_controller::CleanupPolicy;
use varve_kafka::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult, EpochEndOffset, ErrorCode, ListOffsetsPartition, ListOffsetsPartitionResponse,
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};
use varve_replica::{Consistency, Isolation};
use varve_types::{ApiError, Offset, Reason, Timestamp, TopicName};

use super::error::fetch_code;
use super::{Call, int32, int64, partition_number, serve_partitions, unsigned};

/// The special timestamps of `ListOffsets`.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// The end of what was copied to tiered storage, which Varve does not have.
const LATEST_TIERED: i64 = -5;

/// Converts the isolation level of a consumer.
pub(super) fn isolation_of(level: i8) -> Isolation {
    if level == 0 { Isolation::ReadUncommitted } else { Isolation::ReadCommitted }
}

pub(super) async fn list_offsets(call: Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.partitions));
    let find = |topic, partition| find_offset(&call, topic, partition, isolation_of(request.isolation_level));
    let found = serve_partitions(topics, |partition| partition.partition_index, find).await;
    let topics = found.into_iter().map(|(name, partitions)| ListOffsetsTopicResponse { name, partitions });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}

async fn find_offset(
    call: &Call,
    topic: Arc<str>,
    partition: ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let ListOffsetsPartition { partition_index, timestamp, .. } = partition;
    let found = try_find_offset(call, &topic, partition_index, timestamp, isolation).await;
    let found = found.unwrap_or_else(|error| ListOffsetsPartitionResponse {
        error_code: call.code(&error),
        ..Default::default()
    });
    ListOffsetsPartitionResponse { partition_index, ..found }
}

/// Finds a partition, if the caller may perform the action on its topic.
pub(super) async fn find_partition(
    call: &Call,
    action: Action,
    topic: &str,
    partition: i32,
) -> Result<TopicPartition, ApiError> {
    TopicName::new(topic)?;
    call.ctx.authorize(action, topic).await?;
    call.broker().topics.get(topic).await?.partition(partition_number(partition))
}

async fn try_find_offset(
    call: &Call,
    topic: &str,
    partition: i32,
    timestamp: i64,
    isolation: Isolation,
) -> Result<ListOffsetsPartitionResponse, ApiError> {
    let target = find_partition(call, Action::Describe, topic, partition).await?;
    // Not forwarded: after an error, clients look for the new leader.
    let broker = call.broker();
    let ctx = call.without_forwarding();
    match timestamp {
        LATEST | EARLIEST | EARLIEST_LOCAL => {
            let progress = broker.local_progress(&ctx, &target, Consistency::Linearizable).await?;
            let offset = match timestamp {
                LATEST => progress.end(isolation),
                // As in Kafka, also if compaction has removed the record at this offset.
                _ => progress.log_start_offset,
            };
            let offset = int64(offset.get());
            let leader_epoch = int32(progress.term.get());
            return Ok(ListOffsetsPartitionResponse { offset, leader_epoch, ..Default::default() });
        }
        LATEST_TIERED => return Ok(ListOffsetsPartitionResponse::default()),
        _ => {}
    }
    // The leader has all records.
    broker.leader_of(&ctx, &target).await?;
    let Replica::Open(replica) = target.replica() else { return Ok(ListOffsetsPartitionResponse::default()) };
    let time = (timestamp != MAX_TIMESTAMP).then(|| Timestamp::new(timestamp));
    // Without a record, offset and timestamp are -1, which is no error.
    let Some(found) = find_by_create_time(&broker.cpu_pool, &ctx, &target, replica, time, isolation).await?
    else {
        return Ok(ListOffsetsPartitionResponse::default());
    };
    Ok(ListOffsetsPartitionResponse {
        offset: int64(found.offset.get()),
        // Java clients refuse negative timestamps.
        timestamp: found.create_time.get().max(0),
        leader_epoch: int32(found.term.get()),
        ..Default::default()
    })
}

/// Consumers ask after a leader change whether the log was truncated before their position.
pub(super) async fn find_epoch_ends(
    call: Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|topic| (topic.topic, topic.partitions));
    let find = |topic, partition| find_epoch_end(&call, topic, partition);
    let found = serve_partitions(topics, |partition| partition.partition, find).await;
    let topics =
        found.into_iter().map(|(topic, partitions)| OffsetForLeaderTopicResult { topic, partitions });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}

/// Returns the end of the partition, whatever epochs the request has: consumers only get committed records, which are
/// only lost if an operator accepts that. Unlike Kafka, it returns the current epoch instead of the requested one, and
/// accepts any epoch as that of the leader: otherwise kafka-python before 3.0.6 and librdkafka before 2.3 could ask
/// forever.
async fn find_epoch_end(call: &Call, topic: Arc<str>, wanted: OffsetForLeaderPartition) -> EpochEndOffset {
    let partition = wanted.partition;
    match try_find_offset(call, &topic, partition, LATEST, Isolation::ReadUncommitted).await {
        Ok(ListOffsetsPartitionResponse { offset: end_offset, leader_epoch, .. }) => {
            EpochEndOffset { partition, leader_epoch, end_offset, ..Default::default() }
        }
        Err(error) => {
            call.count_error(&error);
            // As after a fetch, clients look for the leader again after a temporary error.
            EpochEndOffset { partition, error_code: fetch_code(&error), ..Default::default() }
        }
    }
}

pub(super) async fn delete_records(call: Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.partitions));
    let trim = |topic, partition| trim_partition(&call, topic, partition);
    let trimmed = serve_partitions(topics, |partition| partition.partition_index, trim).await;
    let topics = trimmed.into_iter().map(|(name, partitions)| DeleteRecordsTopicResult { name, partitions });
    DeleteRecordsResponse { topics: topics.collect(), ..Default::default() }
}

async fn trim_partition(
    call: &Call,
    topic: Arc<str>,
    partition: DeleteRecordsPartition,
) -> DeleteRecordsPartitionResult {
    let DeleteRecordsPartition { partition_index, offset } = partition;
    let (low_watermark, error_code) = match try_trim(call, &topic, partition_index, offset).await {
        Ok(offset) => (int64(offset.get()), ErrorCode::NONE),
        Err(error) => (-1, call.code(&error)),
    };
    DeleteRecordsPartitionResult { partition_index, low_watermark, error_code }
}

/// Deletes the records before an offset; -1 stands for the end of the partition.
async fn try_trim(call: &Call, topic: &str, partition: i32, before: i64) -> Result<Offset, ApiError> {
    let target = find_partition(call, Action::Trim, topic, partition).await?;
    // As in Kafka. Varve's own API allows it, so that operators can give up records that no replica has any more.
    if target.topic.settings.cleanup_policy == CleanupPolicy::Compact {
        let message = format!("the cleanup policy of topic {topic} does not include delete");
        return Err(ApiError::new(Reason::ChangeRefused, message));
    }
    let before = match before {
        -1 => call.broker().tail(&call.ctx, &target, Consistency::Linearizable).await?.high_watermark,
        _ => unsigned(before)
            .map(Offset::new)
            .ok_or_else(|| ApiError::new(Reason::OffsetBeyondTail, "the offset is negative"))?,
    };
    call.broker().trim(&call.ctx, &target, before).await
}
