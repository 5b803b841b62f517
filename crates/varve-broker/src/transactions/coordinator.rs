//! Transactions for producers: authorizes each request, and sends it to the node that coordinates its transactional id.
//! `shard` serves it there.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use varve_authz::Action;
use varve_controller::TopicKind;
use varve_transactions::{NAME_BYTES_MAX, PARTITIONS_MAX, Producer, Protocol, TIMEOUT_MAX, TransactionError};
use varve_types::{
    ApiError, NodeId, PartitionId, ProducerEpoch, ProducerId, Reason, TransactionNumber, TransactionOutcome,
};

use super::request::{IdRequest, TransactionAnswer, TransactionRequest};
use super::shard::TransactionShard;
use super::state::{not_found, transaction_error};
use super::types::{Initialized, TransactionalProducer};
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::{invalid, unexpected_answer};
use crate::forward::BrokerRequest;
use crate::limits::CHANGE_TIMEOUT;
use crate::local_topics::{Replica, TopicPartition};
use crate::shards::shard_of;

impl Broker {
    /// The node that coordinates a transactional id. Creates the shards if the cluster has none yet.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `INVALID_REQUEST` for a bad name; `NO_LEADER`.
    pub async fn transaction_coordinator(
        &self,
        ctx: &RequestContext,
        name: &str,
    ) -> Result<NodeId, ApiError> {
        check_name(name)?;
        ctx.transaction_caller(Action::Describe, name).await?;
        let topic = self.topics.get_or_create_internal(TopicKind::Transactions).await?;
        self.transactions.leader(self, ctx, &shard_of(&topic, name)).await
    }

    /// Starts an instance of a producer: fences the former one, aborts its open transaction, and waits for the markers. A
    /// running producer that recovers from an error passes its `current` id and epoch, and cannot fence a newer instance.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `TRANSACTION_TIMEOUT_INVALID`; `FENCED`; `QUOTA`; `TRANSACTION_BUSY` if the markers take more
    /// than a second. Like all requests about transactions, it can be repeated if its outcome is unknown.
    pub async fn init_transactional_producer(
        &self,
        ctx: &RequestContext,
        name: &str,
        timeout: Duration,
        current: Option<(ProducerId, ProducerEpoch)>,
    ) -> Result<Initialized, ApiError> {
        let current = current.map(|(id, epoch)| Producer { id, epoch });
        match self.ask_about_id(ctx, &name.into(), IdRequest::Init { timeout, current }).await? {
            TransactionAnswer::Producer { producer: Producer { id, epoch }, last_outcome } => {
                Ok(Initialized { id, epoch, last_outcome })
            }
            _ => Err(unexpected_answer()),
        }
    }

    /// Adds partitions, or shards of the consumer groups, to a producer's transaction, and opens one if necessary. The caller
    /// must have authorized their topics and groups. Returns the number of the transaction.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `FENCED`; `TRANSACTIONAL_ID_UNKNOWN`; `QUOTA`; `TRANSACTION_BUSY` if the markers of the previous
    /// transaction take more than a second.
    pub async fn add_to_transaction(
        &self,
        ctx: &RequestContext,
        producer: &TransactionalProducer,
        partitions: &[PartitionId],
        protocol: Protocol,
    ) -> Result<TransactionNumber, ApiError> {
        let partitions = distinct(partitions)?;
        let request = IdRequest::Add { producer: producer.instance(), partitions, protocol };
        match self.ask_about_id(ctx, &producer.name, request).await? {
            TransactionAnswer::Number { number, .. } => Ok(number),
            _ => Err(unexpected_answer()),
        }
    }

    /// Checks that a producer of the old protocol has added partitions to its transaction. Returns the number of the
    /// transaction, and the partitions that are not in it: all, if none is open. Is always forwarded if necessary.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `FENCED`; `TRANSACTIONAL_ID_UNKNOWN`.
    pub async fn verify_transaction(
        &self,
        ctx: &RequestContext,
        producer: &TransactionalProducer,
        partitions: &[PartitionId],
    ) -> Result<(TransactionNumber, Vec<PartitionId>), ApiError> {
        let ctx = RequestContext { may_forward: true, ..ctx.clone() };
        let request = IdRequest::Verify { producer: producer.instance(), partitions: distinct(partitions)? };
        match self.ask_about_id(&ctx, &producer.name, request).await? {
            TransactionAnswer::Number { number, missing } => Ok((number, missing)),
            _ => Err(unexpected_answer()),
        }
    }

    /// Whether a transactional batch needs the number of its transaction. It needs none if this node leads the partition,
    /// and the transaction is open there.
    #[must_use]
    pub fn needs_transaction_number(
        &self,
        target: &TopicPartition,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> bool {
        let Replica::Open(replica) = target.replica() else { return true };
        replica.progress().leader != Some(self.view.this()) || !replica.is_transaction_open(producer, epoch)
    }

    /// Commits or aborts a producer's transaction. Returns the id and epoch for its next one as soon as the decision is
    /// committed. The markers follow.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `FENCED`; `TRANSACTIONAL_ID_UNKNOWN`; `TRANSACTION_STATE`; `TRANSACTION_BUSY`.
    pub async fn end_transaction(
        &self,
        ctx: &RequestContext,
        producer: &TransactionalProducer,
        outcome: TransactionOutcome,
        protocol: Protocol,
    ) -> Result<(ProducerId, ProducerEpoch), ApiError> {
        let request = IdRequest::End { producer: producer.instance(), outcome, protocol };
        match self.ask_about_id(ctx, &producer.name, request).await? {
            TransactionAnswer::Producer { producer, .. } => Ok((producer.id, producer.epoch)),
            _ => Err(unexpected_answer()),
        }
    }

    /// Waits until the transaction that has just ended has its markers, so that its producer can read its own commit. Gives
    /// up after a few seconds, and after any error.
    pub async fn wait_until_transaction_is_written(&self, ctx: &RequestContext, name: &str) {
        drop(self.ask_about_id(ctx, &name.into(), IdRequest::WaitUntilWritten).await);
    }

    /// Authorizes a request for a transactional id, and sends it to the coordinator.
    pub(super) async fn ask_about_id(
        &self,
        ctx: &RequestContext,
        name: &Arc<str>,
        request: IdRequest,
    ) -> Result<TransactionAnswer, ApiError> {
        let action = if matches!(request, IdRequest::Describe) { Action::Describe } else { Action::Produce };
        let caller = ctx.transaction_caller(action, name).await?;
        check_name(name)?;
        let topic = match request {
            IdRequest::Init { timeout, .. } => {
                self.check_transaction_timeout(timeout)?;
                self.topics.get_or_create_internal(TopicKind::Transactions).await?
            }
            IdRequest::Describe | IdRequest::Abort => {
                self.topics.get_internal(TopicKind::Transactions).await?.ok_or_else(|| not_found(name))?
            }
            _ => {
                let topic = self.topics.get_internal(TopicKind::Transactions).await?;
                topic.ok_or_else(|| transaction_error(name, TransactionError::UnknownProducer))?
            }
        };
        let request = TransactionRequest::ForId { name: Arc::clone(name), caller, request };
        match self.ask_transaction_shard(ctx, &shard_of(&topic, name), &request).boxed().await {
            Err(error) if error.reason == Reason::PermissionDenied => {
                Err(ctx.transaction_of_other(action, name).await)
            }
            answer => answer,
        }
    }

    fn check_transaction_timeout(&self, timeout: Duration) -> Result<(), ApiError> {
        let max = self.transaction_timeout_max.min(TIMEOUT_MAX);
        if !timeout.is_zero() && timeout <= max {
            return Ok(());
        }
        let message = format!(
            "the timeout of a transaction must be from 1 ms to {} ms (transaction-timeout-max), and is {} ms",
            max.as_millis(),
            timeout.as_millis()
        );
        Err(ApiError::new(Reason::TransactionTimeoutInvalid, message))
    }

    /// Sends a request to the leader of a shard.
    pub(super) async fn ask_transaction_shard(
        &self,
        ctx: &RequestContext,
        shard: &TopicPartition,
        request: &TransactionRequest,
    ) -> Result<TransactionAnswer, ApiError> {
        let serve = |local: Arc<TransactionShard>| async move { local.serve(request.clone()).await };
        let forward = |node| async move {
            let request: BrokerRequest<(), _> = BrokerRequest::Transaction { shard: shard.id(), request };
            tokio::select! {
                biased;
                answer = self.forwarder.change_within(CHANGE_TIMEOUT, node, &request) => answer,
                () = self.wait_for_other_leader(shard, node) => {
                    let message = format!("{shard}: node {node} has not answered, and no longer leads it: try again");
                    Err(ApiError::new(Reason::CommitUnknown, message))
                }
            }
        };
        self.transactions.ask(self, ctx, shard, serve, forward).await
    }

    /// Serves a request of another node for a shard that this node leads.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node does not lead the shard; if the request is refused.
    pub(crate) async fn serve_transaction(
        &self,
        shard: &TopicPartition,
        request: TransactionRequest,
    ) -> Result<TransactionAnswer, ApiError> {
        self.transactions.local(shard)?.serve(request).await
    }
}

fn check_name(name: &str) -> Result<(), ApiError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        let message = format!("it must have 1 to {NAME_BYTES_MAX} bytes, and no control characters");
        return Err(invalid("transactional_id", message));
    }
    Ok(())
}

/// Removes duplicates, so that the partitions fit into a command.
fn distinct(partitions: &[PartitionId]) -> Result<Vec<PartitionId>, ApiError> {
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    partitions.dedup();
    if partitions.len() > PARTITIONS_MAX {
        return Err(invalid("partitions", format!("a transaction has at most {PARTITIONS_MAX} partitions")));
    }
    Ok(partitions)
}
