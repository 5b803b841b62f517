//! Transactions: records in any partitions, and offsets of consumer groups, that become visible together.
//!
//! A [`Transaction`] has an ordinary [`Producer`] for each of its topics. Each transaction has its own epoch, so these
//! producers start with sequence number 0, and the servers refuse requests that arrive after its end.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use tokio::runtime::Handle;
use tokio::time::sleep;
use varve_api::time::duration_to_proto;
use varve_api::v1;
use varve_types::{ApiError, Compression, Reason, TopicName, TransactionOutcome};

use crate::group::TransactionOffsets;
use crate::options::DURATION_MAX;
use crate::producer::{ProducerIdentity, ProducerOptions};
use crate::retry::Backoff;
use crate::{Client, ClientError, GroupConsumer, Producer, ProducerRecord};

/// Default time after its first write at which the server aborts a transaction.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// How often [`TransactionalProducer::run`] tries a transaction.
pub const TRANSACTION_ATTEMPTS_MAX: u32 = 20;

/// Why a transaction has failed, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum TransactionError {
    /// The transaction is not committed, and never will be. Do the same again in a new one.
    #[error(transparent)]
    Repeat(ClientError),
    /// Repeating does not help: a newer instance of the producer runs (`FENCED`), a permission is missing, a record is
    /// invalid. If [`Transaction::commit`] returns this, the transaction may be committed nevertheless.
    #[error(transparent)]
    Stop(ClientError),
    /// An error of the application. [`TransactionalProducer::run`] aborts the transaction, and returns the error.
    #[error(transparent)]
    Application(Box<dyn Error + Send + Sync>),
}

impl TransactionError {
    /// Wraps an error of the application, as in `parse(record).map_err(TransactionError::application)?`.
    pub fn application(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Application(error.into())
    }

    /// The reason listed in `docs/errors.md`, if the error has one.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Repeat(error) | Self::Stop(error) => error.reason(),
            Self::Application(_) => None,
        }
    }
}

/// Classifies an error that occurs before the commit of a transaction.
impl From<ClientError> for TransactionError {
    fn from(error: ClientError) -> Self {
        let is_transient = match error.reason() {
            // A write is also fenced after the timeout. The abort shows whether a newer instance runs.
            Some(Reason::Fenced | Reason::TransactionState | Reason::TransactionalIdUnknown) => true,
            // The next transaction has new sequence numbers, and the current assignment of the group.
            Some(Reason::OutOfOrderSequence | Reason::UnknownProducer | Reason::TopicRecreated) => true,
            Some(Reason::UnknownMember | Reason::StaleMemberEpoch) => true,
            Some(Reason::Cancelled) => true,
            _ => is_temporary(&error),
        };
        if is_transient { Self::Repeat(error) } else { Self::Stop(error) }
    }
}

/// Options of a transactional producer, with their defaults in parentheses. Created by
/// [`Client::transactional_producer`].
#[derive(Debug, Clone)]
pub struct TransactionalProducerBuilder {
    client: Client,
    name: String,
    timeout: Duration,
    compression: Compression,
}

impl Client {
    /// Returns a builder for a producer with transactions. `name` is its transactional id, 1 to 512 bytes. Use the same
    /// one after a restart, and different ones for processes that run at the same time.
    #[must_use]
    pub fn transactional_producer(&self, name: &str) -> TransactionalProducerBuilder {
        TransactionalProducerBuilder {
            client: self.clone(),
            name: name.to_owned(),
            timeout: TRANSACTION_TIMEOUT,
            compression: Compression::None,
        }
    }
}

impl TransactionalProducerBuilder {
    /// Time after its first write at which the server aborts a transaction ([`TRANSACTION_TIMEOUT`]); at most an hour.
    /// If the producer dies and does not restart, readers of its partitions wait this long.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(DURATION_MAX);
        self
    }

    /// Compression of batches (none).
    #[must_use]
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Builds the producer. This fences the former instance with the same name, and aborts its open transaction. If
    /// two instances start at the same time, the one whose `build` finishes last wins.
    ///
    /// # Errors
    /// `TRANSACTION_TIMEOUT_INVALID`, `PERMISSION_DENIED` if the name belongs to another subject, or as for any call.
    pub async fn build(self) -> Result<TransactionalProducer, ClientError> {
        let answer = self.init(None).await?;
        let last_outcome = match answer.last_outcome() {
            v1::TransactionOutcome::Commit => Some(TransactionOutcome::Commit),
            v1::TransactionOutcome::Abort => Some(TransactionOutcome::Abort),
            v1::TransactionOutcome::Unspecified => None,
        };
        let identity = identity_from_proto(answer.producer)?;
        Ok(TransactionalProducer { options: self, identity, unfinished: None, last_outcome })
    }

    async fn init(
        &self,
        current: Option<v1::TransactionalProducer>,
    ) -> Result<v1::InitTransactionalProducerResponse, ClientError> {
        let transactional_id = self.name.clone();
        let timeout = Some(duration_to_proto(self.timeout));
        self.client.call(v1::InitTransactionalProducerRequest { transactional_id, timeout, current }).await
    }
}

/// Writes records in transactions, one transaction at a time. Created by [`Client::transactional_producer`].
///
/// ```no_run
/// # async fn pay(client: varve_client::Client) -> Result<(), varve_client::TransactionError> {
/// use varve_client::ProducerRecord;
///
/// let mut payments = client.transactional_producer("payments").build().await?;
/// payments
///     .run(async |transaction| {
///         transaction.send("debits", ProducerRecord::new("-30").key("alice")).await?;
///         transaction.send("credits", ProducerRecord::new("+30").key("bob")).await
///     })
///     .await
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    options: TransactionalProducerBuilder,
    /// The id and epoch of the current transaction.
    identity: ProducerIdentity,
    /// The outcome that the server has yet to confirm for the current transaction. It is an abort from the first write
    /// until the commit begins.
    unfinished: Option<v1::TransactionOutcome>,
    last_outcome: Option<TransactionOutcome>,
}

impl TransactionalProducer {
    /// How the last transaction before this instance has ended; `None` if the cluster knows of none. A program that was
    /// interrupted in [`Transaction::commit`] learns here whether the commit has happened, provided that a write of
    /// that transaction had reached a server. Otherwise, this is the outcome of the one before.
    #[must_use]
    pub fn last_outcome(&self) -> Option<TransactionOutcome> {
        self.last_outcome
    }

    /// Runs `work` in a transaction, and commits it. After [`TransactionError::Repeat`], it runs `work` again in a new
    /// one, so `work` should have no effects outside of the transaction.
    ///
    /// In a spawned task, `work` must own what it captures (`async move`). Otherwise, the compiler reports that "`Send` is
    /// not general enough".
    ///
    /// # Errors
    /// Any other error of `work` or of the commit. [`TransactionError::Repeat`] after [`TRANSACTION_ATTEMPTS_MAX`]
    /// attempts.
    pub async fn run<T>(
        &mut self,
        mut work: impl AsyncFnMut(&mut Transaction<'_>) -> Result<T, TransactionError>,
    ) -> Result<T, TransactionError> {
        let mut repeats = Repeats::default();
        loop {
            let attempt = async {
                let mut transaction = self.begin().await?;
                let result = work(&mut transaction).await;
                transaction.end_with(result).await
            };
            match attempt.await {
                Ok(value) => return Ok(value),
                Err(error) => repeats.pause(&self.options, error).await?,
            }
        }
    }

    /// Like [`TransactionalProducer::run`], for records that are computed from those of a consumer group. The
    /// transaction also commits the offsets of all records that `consumer` has returned. If it fails, or this future is
    /// dropped, the consumer returns these records again. So the output of each record is committed exactly once.
    ///
    /// The timeout starts with the first write, so `work` can wait for its first record for any time.
    ///
    /// ```no_run
    /// # async fn copy(client: varve_client::Client) -> Result<(), varve_client::TransactionError> {
    /// let mut producer = client.transactional_producer("copy").build().await?;
    /// let mut consumer = client.group("copy").topics(["orders"]).auto_commit(None).join().await?;
    /// loop {
    ///     let copy = producer.run_with(&mut consumer, async |transaction, consumer| {
    ///         transaction.send("orders-copy", consumer.next().await?.into()).await
    ///     });
    ///     copy.await?;
    /// }
    /// # }
    /// ```
    ///
    /// To limit the time for which a transaction collects records, put the timeout around [`GroupConsumer::next`] only.
    /// A cancelled [`Transaction::send`] makes the transaction fail.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tokio::time::{Instant, timeout_at};
    /// # use varve_client::{GroupConsumer, Transaction, TransactionError};
    /// # async fn work(transaction: &mut Transaction<'_>, consumer: &mut GroupConsumer) -> Result<(), TransactionError> {
    /// let deadline = Instant::now() + Duration::from_millis(100);
    /// while Instant::now() < deadline {
    ///     let Ok(record) = timeout_at(deadline, consumer.next()).await else { break };
    ///     transaction.send("orders-copy", record?.into()).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`TransactionalProducer::run`]. `INVALID_REQUEST` if the consumer commits automatically.
    pub async fn run_with<T>(
        &mut self,
        consumer: &mut GroupConsumer,
        mut work: impl AsyncFnMut(&mut Transaction<'_>, &mut GroupConsumer) -> Result<T, TransactionError>,
    ) -> Result<T, TransactionError> {
        consumer.check_manual_commits()?;
        let mut repeats = Repeats::default();
        loop {
            let attempt = async {
                let mut guard = RewindGuard { consumer: &mut *consumer, is_committed: false };
                let mut transaction = self.begin().await?;
                let result = work(&mut transaction, guard.consumer).await;
                let result =
                    result.and_then(|value| transaction.commit_offsets(guard.consumer).map(|()| value));
                let result = transaction.end_with(result).await;
                guard.is_committed = result.is_ok();
                result
            };
            match attempt.await {
                Ok(value) => return Ok(value),
                Err(error) => repeats.pause(&self.options, error).await?,
            }
        }
    }

    /// Begins a transaction. This sends no request, unless the previous transaction was dropped or could not be ended.
    ///
    /// # Errors
    /// If the previous transaction cannot be ended, as for [`Transaction::abort`].
    pub async fn begin(&mut self) -> Result<Transaction<'_>, TransactionError> {
        if self.unfinished == Some(v1::TransactionOutcome::Commit) {
            // That commit was dropped or has failed, so the application does not expect to know its outcome.
            drop(self.commit().await);
        }
        self.abort().await?;
        Ok(Transaction {
            producer: self,
            topics: BTreeMap::new(),
            offsets: Vec::new(),
            failure: None,
            unfinished_sends: 0,
        })
    }

    /// Commits the current transaction, and retries until the outcome is known.
    async fn commit(&mut self) -> Result<(), TransactionError> {
        self.unfinished = Some(v1::TransactionOutcome::Commit);
        let mut backoff = Backoff::default();
        loop {
            let error = match self.end(v1::TransactionOutcome::Commit).await {
                Ok(()) => return Ok(()),
                Err(refusal)
                    if matches!(refusal.reason(), Some(Reason::Fenced | Reason::TransactionState)) =>
                {
                    // An earlier attempt may have committed it before a newer instance started. Only a successful abort
                    // proves otherwise.
                    match self.end(v1::TransactionOutcome::Abort).await {
                        Ok(()) => return Err(TransactionError::Repeat(refusal)),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if !is_temporary(&error) {
                // If the commit may have happened, an abort could be refused for ever. The next `begin` asks again.
                if !error.may_have_happened() {
                    self.unfinished = Some(v1::TransactionOutcome::Abort);
                }
                return Err(TransactionError::Stop(error));
            }
            tracing::warn!(name = self.options.name, %error, "the outcome of a commit is unknown, retrying");
            sleep(backoff.next(&*self.options.client.env().entropy)).await;
        }
    }

    /// Aborts the current transaction, if it has written anything.
    async fn abort(&mut self) -> Result<(), TransactionError> {
        if self.unfinished.is_none() {
            return Ok(());
        }
        let aborted = match self.end(v1::TransactionOutcome::Abort).await {
            // The cluster has forgotten the producer, because it was idle for a long time.
            Err(error) if error.reason() == Some(Reason::TransactionalIdUnknown) => {
                let answer = self.options.init(Some(self.to_proto())).await;
                answer.and_then(|answer| self.continue_as(answer.producer))
            }
            aborted => aborted,
        };
        aborted.map_err(|error| match is_temporary(&error) {
            true => TransactionError::Repeat(error),
            false => TransactionError::Stop(error),
        })
    }

    async fn end(&mut self, outcome: v1::TransactionOutcome) -> Result<(), ClientError> {
        let answer = self.options.client.call(self.end_request(outcome)).await?;
        self.continue_as(answer.producer)
    }

    fn continue_as(&mut self, next: Option<v1::TransactionalProducer>) -> Result<(), ClientError> {
        self.identity = identity_from_proto(next)?;
        self.unfinished = None;
        Ok(())
    }

    fn end_request(&self, outcome: v1::TransactionOutcome) -> v1::EndTransactionRequest {
        v1::EndTransactionRequest { producer: Some(self.to_proto()), outcome: outcome.into() }
    }

    fn to_proto(&self) -> v1::TransactionalProducer {
        v1::TransactionalProducer {
            transactional_id: self.options.name.clone(),
            producer_id: self.identity.id.get(),
            producer_epoch: self.identity.epoch.get().into(),
        }
    }

    /// A producer for the records of the current transaction in a topic.
    async fn topic_producer(&self, topic: &str) -> Result<Producer, ClientError> {
        let TransactionalProducerBuilder { client, name, timeout, compression } = &self.options;
        let topic = TopicName::new(topic)?;
        let mut options = ProducerOptions {
            compression: *compression,
            delivery_timeout: *timeout,
            name: name.clone(),
            is_transactional: true,
            ..ProducerOptions::default()
        };
        options.limits.record_bytes_max = client.topic_metadata(&topic, true).await?.record_bytes_max;
        Ok(Producer::new(client.clone(), topic, options, Some(self.identity)))
    }
}

/// An open transaction. Created by [`TransactionalProducer::begin`]. Dropping it aborts it in the background, at the
/// latest before the next one begins.
#[derive(Debug)]
#[must_use = "a transaction is aborted unless it is committed"]
pub struct Transaction<'a> {
    producer: &'a mut TransactionalProducer,
    topics: BTreeMap<String, Producer>,
    offsets: Vec<TransactionOffsets>,
    /// The first error of a write. It prevents the commit, even if the application has ignored it.
    failure: Option<ClientError>,
    /// Calls of `send` that have not returned. They prevent the commit, which would include the offsets of their inputs.
    unfinished_sends: usize,
}

impl Transaction<'_> {
    /// Adds a record to the transaction. Like [`Producer::send`], this does not wait for the acknowledgement: the commit
    /// does.
    ///
    /// Not cancel safe: if the future is dropped while it waits, the record is not sent, and the commit fails with
    /// [`TransactionError::Repeat`].
    ///
    /// # Errors
    /// As [`Producer::send`]; `TOPIC_NOT_FOUND`; the failure of an earlier record of the partition. The transaction
    /// cannot be committed then.
    pub async fn send(&mut self, topic: &str, record: ProducerRecord) -> Result<(), TransactionError> {
        self.unfinished_sends += 1;
        let sent = async {
            if !self.topics.contains_key(topic) {
                self.topics.insert(topic.to_owned(), self.producer.topic_producer(topic).await?);
            }
            // The flush before the commit reports failed deliveries.
            self.topics[topic].send(record).await.map(drop)
        };
        let sent = sent.await;
        self.unfinished_sends -= 1;
        sent.map_err(|error| self.fail(error))?;
        self.producer.unfinished = Some(v1::TransactionOutcome::Abort);
        Ok(())
    }

    /// Makes the offsets of all records that `consumer` has returned part of the transaction. Call it after the last
    /// [`Transaction::send`]. If the transaction is not committed, call [`GroupConsumer::rewind`], or its records are
    /// skipped. [`TransactionalProducer::run_with`] does both.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the consumer commits automatically. `STALE_MEMBER_EPOCH` if it has given up a partition after
    /// it has returned records of it. The transaction cannot be committed then.
    pub fn commit_offsets(&mut self, consumer: &mut GroupConsumer) -> Result<(), TransactionError> {
        let offsets = consumer.transaction_offsets().map_err(|error| self.fail(error))?;
        if let Some(offsets) = offsets {
            self.offsets.push(offsets);
            self.producer.unfinished = Some(v1::TransactionOutcome::Abort);
        }
        Ok(())
    }

    /// Waits until all records are acknowledged, and commits the transaction. Readers then see the records, unless an
    /// earlier transaction in their partition is still open.
    ///
    /// If an answer is lost, this retries until the outcome is known, however long the cluster is unavailable. If the
    /// future is dropped, the transaction may still be committed.
    ///
    /// # Errors
    /// If a record or an offset was refused, or the server has aborted the transaction.
    pub async fn commit(self) -> Result<(), TransactionError> {
        if let Err(error) = self.flush().await {
            return Err(self.abort_after(error.into()).await);
        }
        if self.producer.unfinished.is_some() {
            self.producer.commit().await?;
        }
        self.offsets.iter().for_each(TransactionOffsets::note_committed);
        Ok(())
    }

    /// Aborts the transaction. Committed reads never return its records.
    ///
    /// # Errors
    /// [`TransactionError::Stop`] with `FENCED` if a newer instance of the producer runs. [`TransactionError::Repeat`] if
    /// the cluster is unavailable: the next [`TransactionalProducer::begin`] tries again. The transaction is never
    /// committed.
    pub async fn abort(mut self) -> Result<(), TransactionError> {
        self.cancel_sends();
        self.producer.abort().await
    }

    /// Commits the transaction if `result` is a success, and aborts it otherwise.
    async fn end_with<T>(self, result: Result<T, TransactionError>) -> Result<T, TransactionError> {
        match result {
            Ok(value) => self.commit().await.map(|()| value),
            Err(error) => Err(self.abort_after(error).await),
        }
    }

    /// Aborts the transaction after an error, and returns the error to report.
    async fn abort_after(self, error: TransactionError) -> TransactionError {
        match (error, self.abort().await) {
            (TransactionError::Repeat(_), Err(stop @ TransactionError::Stop(_))) => stop,
            (error, _) => error,
        }
    }

    /// Sends the offsets, and waits until they and all records are acknowledged.
    async fn flush(&self) -> Result<(), ClientError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if self.unfinished_sends > 0 {
            let message =
                "a send was cancelled, so the transaction lacks a record: put no timeout around send";
            return Err(ApiError::new(Reason::Cancelled, message).into());
        }
        let offsets = async {
            // In order, because later offsets of a consumer replace earlier ones.
            for offsets in &self.offsets {
                offsets.send(self.producer.to_proto()).await?;
            }
            Ok(())
        };
        let records: Vec<_> = self.topics.values().map(Producer::flush).collect();
        try_join(try_join_all(records), offsets).await.map(drop)
    }

    fn fail(&mut self, error: ClientError) -> TransactionError {
        self.failure.get_or_insert_with(|| error.clone());
        error.into()
    }

    fn cancel_sends(&mut self) {
        std::mem::take(&mut self.topics).into_values().for_each(Producer::cancel);
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.cancel_sends();
        let Some(outcome) = self.producer.unfinished else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        // Readers should not wait for the next `begin`, which sends the same request and so learns the next epoch. If
        // this one arrives later, its epoch keeps it from ending the next transaction.
        let request = self.producer.end_request(outcome);
        let client = self.producer.options.client.clone();
        runtime.spawn(async move {
            if let Err(error) = client.call(request).await {
                tracing::debug!(%error, "cannot end a dropped transaction");
            }
        });
    }
}

/// Rewinds a consumer unless its transaction was committed, even if the future that runs it is dropped.
struct RewindGuard<'a> {
    consumer: &'a mut GroupConsumer,
    is_committed: bool,
}

impl Drop for RewindGuard<'_> {
    fn drop(&mut self) {
        self.consumer.end_transaction(self.is_committed);
    }
}

/// Counts the failed attempts of a transaction.
#[derive(Default)]
struct Repeats {
    failures: u32,
    backoff: Backoff,
}

impl Repeats {
    /// Waits before the next attempt, or returns the error if there is none.
    async fn pause(
        &mut self,
        options: &TransactionalProducerBuilder,
        error: TransactionError,
    ) -> Result<(), TransactionError> {
        self.failures += 1;
        if !matches!(error, TransactionError::Repeat(_)) || self.failures >= TRANSACTION_ATTEMPTS_MAX {
            return Err(error);
        }
        tracing::warn!(name = options.name, %error, "a transaction has failed, repeating it");
        sleep(self.backoff.next(&*options.client.env().entropy)).await;
        Ok(())
    }
}

fn is_temporary(error: &ClientError) -> bool {
    error.api().is_some_and(|error| error.retryable(true))
}

fn identity_from_proto(producer: Option<v1::TransactionalProducer>) -> Result<ProducerIdentity, ClientError> {
    let missing = || ApiError::new(Reason::Internal, "server returned no producer id");
    let v1::TransactionalProducer { producer_id, producer_epoch, .. } = producer.ok_or_else(missing)?;
    v1::InitProducerResponse { producer_id, producer_epoch }.try_into()
}
