//! `varve.v1.TransactionService`: transactions. The writes of a transaction go to `produce` and `group`.

use std::sync::Arc;
use std::time::Duration;

use tonic::Request;
use varve_api::time::{duration_from_proto, duration_to_proto};
use varve_api::v1;
use varve_api::v1::transaction_service_server::TransactionService;
use varve_authz::Action;
use varve_broker::Broker;
use varve_broker::error::invalid;
use varve_broker::topics::TopicPartition;
use varve_broker::transactions::{
    Protocol, Scope, TransactionDescription, TransactionFilter, TransactionState, TransactionalProducer,
};
use varve_types::{ApiError, ProducerEpoch, ProducerId, TransactionOutcome};

use super::convert::{Answer, handle, producer_from_proto, to_proto_time};

/// The timeout of a producer that does not request one.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The states of a transaction that has not ended.
const ACTIVE_STATES: [TransactionState; 3] =
    [TransactionState::Ongoing, TransactionState::PrepareCommit, TransactionState::PrepareAbort];

#[derive(Clone, Debug)]
pub(crate) struct TransactionApi {
    pub(super) broker: Arc<Broker>,
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl TransactionService for TransactionApi {
    async fn init_transactional_producer(
        &self,
        request: Request<v1::InitTransactionalProducerRequest>,
    ) -> Answer<v1::InitTransactionalProducerResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let name = &request.transactional_id;
            let timeout = request.timeout.as_ref().map_or(Some(TIMEOUT), duration_from_proto);
            let timeout = timeout.ok_or_else(|| invalid("timeout", "it must not be negative"))?;
            let current = request.current.map(|current| transactional_producer("current", current));
            let current = current.transpose()?.map(|current| (current.id, current.epoch));
            let started = self.broker.init_transactional_producer(&ctx, name, timeout, current).await?;
            let last_outcome = match started.last_outcome {
                None => v1::TransactionOutcome::Unspecified,
                Some(TransactionOutcome::Commit) => v1::TransactionOutcome::Commit,
                Some(TransactionOutcome::Abort) => v1::TransactionOutcome::Abort,
            };
            Ok(v1::InitTransactionalProducerResponse {
                producer: Some(producer_to_proto(name, started.id, started.epoch)),
                last_outcome: last_outcome.into(),
            })
        })
        .await
    }

    async fn end_transaction(
        &self,
        request: Request<v1::EndTransactionRequest>,
    ) -> Answer<v1::EndTransactionResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let outcome = request.outcome();
            let producer = transactional_producer("producer", request.producer.unwrap_or_default())?;
            let outcome = match outcome {
                v1::TransactionOutcome::Commit => TransactionOutcome::Commit,
                v1::TransactionOutcome::Abort => TransactionOutcome::Abort,
                v1::TransactionOutcome::Unspecified => {
                    // As in other RPCs, a missing permission is reported before a missing field.
                    ctx.transaction_caller(Action::Produce, &producer.name).await?;
                    return Err(invalid("outcome", "choose commit or abort"));
                }
            };
            let (id, epoch) = self.broker.end_transaction(&ctx, &producer, outcome, Protocol::New).await?;
            self.broker.wait_until_transaction_is_written(&ctx, &producer.name).await;
            Ok(v1::EndTransactionResponse { producer: Some(producer_to_proto(&producer.name, id, epoch)) })
        })
        .await
    }

    async fn list_transactions(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Answer<v1::ListTransactionsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let states = if request.all { Vec::new() } else { ACTIVE_STATES.to_vec() };
            let filter = TransactionFilter { states, ..TransactionFilter::default() };
            let listed = self.broker.list_transactions(&ctx, Scope::Cluster, filter).await?;
            let transactions = listed.iter().map(|listed| transaction_to_proto(listed, &[])).collect();
            Ok(v1::ListTransactionsResponse { transactions })
        })
        .await
    }

    async fn describe_transaction(
        &self,
        request: Request<v1::DescribeTransactionRequest>,
    ) -> Answer<v1::DescribeTransactionResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let found = self.broker.describe_transaction(&ctx, &request.transactional_id).await?;
            let transaction = Some(transaction_to_proto(&found, &found.partitions));
            Ok(v1::DescribeTransactionResponse { transaction })
        })
        .await
    }

    async fn abort_transaction(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Answer<v1::AbortTransactionResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            self.broker.abort_transaction(&ctx, &request.transactional_id).await?;
            self.broker.wait_until_transaction_is_written(&ctx, &request.transactional_id).await;
            Ok(v1::AbortTransactionResponse {})
        })
        .await
    }
}

/// Converts the producer in this field of a request.
pub(super) fn transactional_producer(
    field: &str,
    producer: v1::TransactionalProducer,
) -> Result<TransactionalProducer, ApiError> {
    let (id, epoch) = producer_from_proto(field, producer.producer_id, producer.producer_epoch)?;
    Ok(TransactionalProducer { name: producer.transactional_id.into(), id, epoch })
}

fn producer_to_proto(name: &str, id: ProducerId, epoch: ProducerEpoch) -> v1::TransactionalProducer {
    v1::TransactionalProducer {
        transactional_id: name.to_owned(),
        producer_id: id.get(),
        producer_epoch: epoch.get().into(),
    }
}

fn transaction_to_proto(found: &TransactionDescription, partitions: &[TopicPartition]) -> v1::Transaction {
    let state = match found.state {
        TransactionState::Empty => v1::TransactionState::Empty,
        TransactionState::Ongoing => v1::TransactionState::Open,
        TransactionState::PrepareCommit => v1::TransactionState::Committing,
        TransactionState::PrepareAbort => v1::TransactionState::Aborting,
        TransactionState::CompleteCommit => v1::TransactionState::Committed,
        TransactionState::CompleteAbort => v1::TransactionState::Aborted,
    };
    let partitions = partitions.iter().map(|target| v1::TransactionPartition {
        topic: target.topic.name.to_string(),
        partition: target.partition,
    });
    v1::Transaction {
        producer: Some(producer_to_proto(&found.name, found.id, found.epoch)),
        state: state.into(),
        timeout: Some(duration_to_proto(found.timeout)),
        start_time: found.started_at.map(to_proto_time),
        partitions: partitions.collect(),
    }
}
