//! Administration of transactions.

use std::time::Duration;

use varve_api::time::{duration_from_proto, ms_from_timestamp};
use varve_api::v1;
use varve_types::{Timestamp, TopicName};

use super::Admin;
use crate::{ClientError, TopicPartition};

/// The state of the current or last transaction of a transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionState {
    /// The instance of the producer has had no transaction yet.
    Empty,
    /// It has begun, and its outcome is not decided.
    Open,
    /// It is committed, but has not ended in all its partitions yet.
    Committing,
    /// It is aborted, but has not ended in all its partitions yet.
    Aborting,
    /// It was committed.
    Committed,
    /// It was aborted.
    Aborted,
    /// A state that this version of the client does not know.
    Unknown,
}

/// The current or last transaction of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The transactional id.
    pub name: String,
    /// The state.
    pub state: TransactionState,
    /// The current producer id.
    pub producer_id: i64,
    /// The current epoch.
    pub producer_epoch: i32,
    /// The time after `start_time` at which the server aborts the transaction.
    pub timeout: Duration,
    /// When the transaction began; `None` after it has ended.
    pub start_time: Option<Timestamp>,
    /// The partitions in which it has not ended, as far as the caller may describe them. Empty in lists.
    pub partitions: Vec<TopicPartition>,
}

impl TransactionDescription {
    fn from_proto(transaction: v1::Transaction) -> Result<Self, ClientError> {
        let state = match transaction.state() {
            v1::TransactionState::Empty => TransactionState::Empty,
            v1::TransactionState::Open => TransactionState::Open,
            v1::TransactionState::Committing => TransactionState::Committing,
            v1::TransactionState::Aborting => TransactionState::Aborting,
            v1::TransactionState::Committed => TransactionState::Committed,
            v1::TransactionState::Aborted => TransactionState::Aborted,
            v1::TransactionState::Unspecified => TransactionState::Unknown,
        };
        let mut partitions = Vec::new();
        for v1::TransactionPartition { topic, partition } in transaction.partitions {
            partitions.push(TopicPartition { topic: TopicName::new(&topic)?, partition });
        }
        let producer = transaction.producer.unwrap_or_default();
        Ok(Self {
            name: producer.transactional_id,
            state,
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            timeout: transaction.timeout.as_ref().and_then(duration_from_proto).unwrap_or_default(),
            start_time: transaction.start_time.as_ref().and_then(ms_from_timestamp).map(Timestamp::new),
            partitions,
        })
    }
}

impl Admin<'_> {
    /// The transactions that have not ended, as far as the caller may describe them, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_transactions(self) -> Result<Vec<TransactionDescription>, ClientError> {
        self.transactions(v1::ListTransactionsRequest { all: false }).await
    }

    /// Like [`Admin::list_transactions`], and also the transactional ids whose last transaction has ended.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_transactional_ids(self) -> Result<Vec<TransactionDescription>, ClientError> {
        self.transactions(v1::ListTransactionsRequest { all: true }).await
    }

    async fn transactions(
        self,
        request: v1::ListTransactionsRequest,
    ) -> Result<Vec<TransactionDescription>, ClientError> {
        let transactions = self.client.call(request).await?.transactions;
        transactions.into_iter().map(TransactionDescription::from_proto).collect()
    }

    /// Describes the current or last transaction of a transactional id.
    ///
    /// # Errors
    /// `TRANSACTION_NOT_FOUND`, or as for any call.
    pub async fn describe_transaction(self, name: &str) -> Result<TransactionDescription, ClientError> {
        let request = v1::DescribeTransactionRequest { transactional_id: name.to_owned() };
        TransactionDescription::from_proto(self.client.call(request).await?.transaction.unwrap_or_default())
    }

    /// Aborts the open transaction of a transactional id, as its timeout would.
    ///
    /// # Errors
    /// `TRANSACTION_NOT_FOUND`, `TRANSACTION_STATE` if none is open, or as for any call. If the answer was lost, the
    /// transaction may be aborted: see [`ClientError::may_have_happened`].
    pub async fn abort_transaction(self, name: &str) -> Result<(), ClientError> {
        let request = v1::AbortTransactionRequest { transactional_id: name.to_owned() };
        self.client.call(request).await.map(drop)
    }
}
