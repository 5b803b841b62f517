//! The requests with which producers get their ids, and begin and end transactions. The coordinator is in
//! `varve_broker::transactions`. `produce` and `groups` handle the records and offsets of a transaction.

use std::sync::Arc;
use std::time::Duration;

use varve_authz::{Action, Object};
use varve_broker::transactions::{Protocol, TransactionalProducer};
use varve_kafka::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult, ApiKey,
    EndTxnRequest, EndTxnResponse, ErrorCode, InitProducerIdRequest, InitProducerIdResponse,
};
use varve_types::{ApiError, PartitionId, ProducerEpoch, ProducerId, Reason, TransactionOutcome};

use super::offsets::find_partition;
use super::{Call, serve_partitions, unsigned};

/// The first version of `EndTxn` in the new protocol (KIP-890).
const END_NEW_PROTOCOL: i16 = 5;

fn producer(name: &str, id: i64, epoch: i16) -> TransactionalProducer {
    TransactionalProducer { name: name.into(), id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) }
}

pub(super) async fn init_producer_id(call: Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let initialized = match &request.transactional_id {
        None => init_idempotent(&call).await,
        Some(name) => init_transactional(&call, name, &request)
            .await
            .map_err(|error| call.transaction_code(&error, ApiKey::InitProducerId)),
    };
    let (error_code, producer_id, producer_epoch) = match initialized {
        Ok((id, epoch)) => (ErrorCode::NONE, id.get(), epoch.get()),
        Err(code) => (code, -1, -1),
    };
    InitProducerIdResponse { error_code, producer_id, producer_epoch, ..Default::default() }
}

async fn init_idempotent(call: &Call) -> Result<(ProducerId, ProducerEpoch), ErrorCode> {
    let identity = async {
        call.ctx.authorize_object(Action::Produce, Object::SomeTopic).await?;
        call.broker().producer_ids.init(&call.ctx, "", "").await
    };
    match identity.await {
        Ok(identity) => Ok((identity.id, identity.epoch)),
        Err(error) => Err(match call.coordinator_code(&error) {
            // Clients repeat the request. After a code for a missing coordinator, a Java client would look for the one
            // of its transactional id, which it does not have.
            ErrorCode::NOT_COORDINATOR => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            code => code,
        }),
    }
}

async fn init_transactional(
    call: &Call,
    name: &str,
    request: &InitProducerIdRequest,
) -> Result<(ProducerId, ProducerEpoch), ApiError> {
    let current = match (request.producer_id, request.producer_epoch) {
        (-1, -1) => None,
        (id @ 0.., epoch @ 0..) => Some((ProducerId::new(id), ProducerEpoch::new(epoch))),
        _ => {
            return Err(ApiError::new(
                Reason::InvalidRequest,
                "send both a producer id and an epoch, or neither",
            ));
        }
    };
    // The coordinator refuses a timeout of 0.
    let timeout = Duration::from_millis(unsigned(request.transaction_timeout_ms).unwrap_or_default());
    let ctx = call.without_forwarding();
    let initialized = call.broker().init_transactional_producer(&ctx, name, timeout, current).await?;
    Ok((initialized.id, initialized.epoch))
}

/// Adds all partitions of the request, or none.
pub(super) async fn add_partitions(
    call: Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let code = |error: &ApiError| match call.transaction_code(error, ApiKey::AddPartitionsToTxn) {
        ErrorCode::INVALID_TOPIC_EXCEPTION => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        code => code,
    };
    let topics = request.v3_and_below_topics.into_iter().map(|topic| (topic.name, topic.partitions));
    let find = |topic, index| find_partition_id(&call, topic, index);
    let found = serve_partitions(topics, |index| *index, find).await;
    let partitions = found.iter().flat_map(|(_, partitions)| partitions);
    let all_ids: Option<Vec<PartitionId>> = partitions.map(|(_, id)| id.as_ref().ok().copied()).collect();
    let code_if_found = match all_ids {
        None => ErrorCode::OPERATION_NOT_ATTEMPTED,
        Some(ids) => {
            let producer = producer(
                &request.v3_and_below_transactional_id,
                request.v3_and_below_producer_id,
                request.v3_and_below_producer_epoch,
            );
            let ctx = call.without_forwarding();
            let added = call.broker().add_to_transaction(&ctx, &producer, &ids, Protocol::Old).await;
            added.map_or_else(|error| code(&error), |_| ErrorCode::NONE)
        }
    };
    let partition = |(partition_index, id): (i32, Result<_, ApiError>)| AddPartitionsToTxnPartitionResult {
        partition_index,
        partition_error_code: id.map_or_else(|error| code(&error), |_| code_if_found),
    };
    let topics = found.into_iter().map(|(name, partitions)| AddPartitionsToTxnTopicResult {
        name,
        results_by_partition: partitions.into_iter().map(partition).collect(),
    });
    AddPartitionsToTxnResponse { results_by_topic_v3_and_below: topics.collect(), ..Default::default() }
}

async fn find_partition_id(call: &Call, topic: Arc<str>, index: i32) -> (i32, Result<PartitionId, ApiError>) {
    (index, find_partition(call, Action::Produce, &topic, index).await.map(|target| target.id()))
}

pub(super) async fn add_group(call: Call, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let producer = producer(&request.transactional_id, request.producer_id, request.producer_epoch);
    let added = async {
        let shard = call.broker().group_shard(&call.ctx, &request.group_id).await?;
        call.broker().add_to_transaction(&call.without_forwarding(), &producer, &[shard], Protocol::Old).await
    };
    let error_code = match added.await {
        Ok(_) => ErrorCode::NONE,
        Err(error) => call.transaction_code(&error, ApiKey::AddOffsetsToTxn),
    };
    AddOffsetsToTxnResponse { error_code, ..Default::default() }
}

pub(super) async fn end_transaction(call: Call, request: EndTxnRequest) -> EndTxnResponse {
    let producer = producer(&request.transactional_id, request.producer_id, request.producer_epoch);
    let outcome = if request.committed { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    let protocol = if call.version >= END_NEW_PROTOCOL { Protocol::New } else { Protocol::Old };
    match call.broker().end_transaction(&call.without_forwarding(), &producer, outcome, protocol).await {
        Ok((id, epoch)) => {
            EndTxnResponse { producer_id: id.get(), producer_epoch: epoch.get(), ..Default::default() }
        }
        Err(error) => {
            EndTxnResponse { error_code: call.transaction_code(&error, ApiKey::EndTxn), ..Default::default() }
        }
    }
}
