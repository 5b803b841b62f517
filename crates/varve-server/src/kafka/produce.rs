//! `Produce`.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use varve_authz::Action;
use varve_broker::MemoryPermit;
use varve_broker::produce::{PendingProduce, ProduceSession};
use varve_broker::topics::TopicPartition;
use varve_broker::transactions::{Protocol, TransactionalProducer};
use varve_kafka::{
    ApiKey, ErrorCode, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use varve_replica::{Acks, Produce};
use varve_types::{
    ApiError, Batch, BatchError, ProducerEpoch, ProducerId, Reason, Sequence, TopicId, TopicName, meta,
};

use super::connection::{ConnectionError, EncodedAnswer, PendingAnswer, decode};
use super::error::transaction_code;
use super::metadata::endpoint;
use super::{Call, ITEMS_MAX, int32, int64, partition_number};
use crate::verified_producers::VerifiedProducers;

/// After this time without a batch of a producer, the next one may have any sequence number: the partition may have
/// forgotten the producer, and no earlier batch can still be on its way.
const PRODUCER_KNOWN_TIME: Duration = Duration::from_secs(60);

/// After their correction, the batches of a request may have twice the size of the request, and this many bytes more.
/// Identical records compress much less well once they are numbered.
const GROWTH_BYTES_MAX: usize = 64 * 1024;

/// From this version on, a transactional batch adds its partition to the transaction (KIP-890).
const NEW_PROTOCOL: i16 = 12;

/// Handles the produce requests of a connection.
pub(super) struct ProduceHandler {
    session: ProduceSession,
    /// Waits for the outcomes of one request after another, because [`PendingProduce::wait`] must be called in the
    /// order in which the batches were sent.
    outcomes: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    recent: RecentProducers,
    verified: VerifiedProducers,
}

/// The last idempotent producer of each partition that a connection has sent batches to.
#[derive(Debug, Default)]
struct RecentProducers(HashMap<(TopicId, u32), RecentProducer>);

/// The producer of a batch that was sent to a partition.
#[derive(Debug)]
struct RecentProducer {
    /// Each epoch has its own sequence numbers.
    producer: (ProducerId, ProducerEpoch),
    /// The sequence number of the first batch.
    first: Sequence,
    last_sent: Instant,
}

/// Why a batch was not appended.
#[derive(Clone)]
struct ProduceError {
    code: ErrorCode,
    error: ApiError,
}

/// The batches for one topic in a produce request.
struct SentTopic {
    name: String,
    topic_id: [u8; 16],
    batches: Vec<SentBatch>,
}

/// A batch that may be sent to its partition, or the reason why not.
type CheckedBatch = Result<(TopicPartition, Produce), ProduceError>;

/// A batch that was sent to its partition, or refused before.
struct SentBatch {
    /// The number of the partition.
    index: i32,
    sent: Result<PendingProduce, ProduceError>,
}

impl ProduceHandler {
    pub(super) fn new(call: &Call) -> Self {
        let session = ProduceSession::new(call.broker().clone(), call.without_forwarding());
        // The connection bounds the number of requests.
        let (outcomes, mut queued) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        drop(varve_env::spawn_task(async move {
            while let Some(outcome) = queued.recv().await {
                outcome.await;
            }
        }));
        Self { session, outcomes, recent: RecentProducers::default(), verified: VerifiedProducers::default() }
    }

    /// Sends the batches of a request to their partitions. The answer waits for them.
    pub(super) async fn begin(
        &mut self,
        call: Call,
        correlation_id: i32,
        body: Bytes,
        memory: Option<MemoryPermit>,
    ) -> Result<PendingAnswer, ConnectionError> {
        let bytes_max = 2 * body.len() + GROWTH_BYTES_MAX;
        let request: ProduceRequest = decode(body, call.version)?;
        let batch_count: usize = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
        if batch_count > ITEMS_MAX {
            return Err(ConnectionError::TooManyPartitions { partitions: batch_count, max: ITEMS_MAX });
        }
        let mut measurement = call.measure(false);
        let expects_answer = request.acks != 0;
        let topics = self.send_batches(&call, request, bytes_max).await;
        let answer = async move {
            let (response, last_error) = wait_for_outcomes(&call, topics).await;
            measurement.succeed();
            drop(memory);
            if expects_answer {
                let answer = EncodedAnswer::new(correlation_id, call.version, &response);
                return answer.reserve_memory(&call, 0).map(Some);
            }
            match last_error {
                None => Ok(None),
                Some(error) => Err(ConnectionError::Unacknowledged(error)),
            }
        };
        // A separate task waits for the outcomes, and not the connection when it is the answer's turn. So the memory of
        // the batches is free as soon as they are appended, even if an earlier answer takes long.
        let (sender, answered) = oneshot::channel();
        drop(self.outcomes.send(async move { drop(sender.send(answer.await)) }.boxed()));
        let answer = async move {
            match answered.await {
                Ok(answer) => answer,
                // The task has ended with its runtime.
                Err(_) => Err(ConnectionError::Io(io::ErrorKind::Interrupted.into())),
            }
        };
        Ok(answer.boxed())
    }

    /// Sends the batches to their partitions. Together, they may have `bytes_left` bytes.
    async fn send_batches(
        &mut self,
        call: &Call,
        request: ProduceRequest,
        mut bytes_left: usize,
    ) -> Vec<SentTopic> {
        let acks = check_acks(request.acks);
        let mut topics = Vec::with_capacity(request.topic_data.len());
        // The batches of a transactional producer, each with the position of its topic and its partition number. They
        // wait for each other, so that the coordinator is asked only once.
        let mut positions = Vec::new();
        let mut held = Vec::new();
        for TopicProduceData { name, topic_id, partition_data } in request.topic_data {
            let mut batches = Vec::with_capacity(partition_data.len());
            for PartitionProduceData { index, records } in partition_data {
                let checked = match &acks {
                    Ok(acks) => {
                        self.check(call, (&name, &topic_id), index, records, *acks, &mut bytes_left).await
                    }
                    Err(error) => Err(error.clone()),
                };
                if request.transactional_id.is_some() {
                    positions.push((topics.len(), index));
                    held.push(checked);
                } else {
                    let sent = self.send(checked.and_then(refuse_transactional)).await;
                    batches.push(SentBatch { index, sent });
                }
            }
            topics.push(SentTopic { name, topic_id, batches });
        }
        if let Some(name) = &request.transactional_id {
            // Boxed, so that the state of each connection does not grow.
            Box::pin(join_transaction(call, &mut self.verified, name, &mut held)).await;
            for ((topic, index), checked) in positions.into_iter().zip(held) {
                let sent = self.send(checked).await;
                topics[topic].batches.push(SentBatch { index, sent });
            }
        }
        topics
    }

    async fn send(&mut self, checked: CheckedBatch) -> Result<PendingProduce, ProduceError> {
        let (target, produce) = checked?;
        Ok(self.session.send(target, produce).await?)
    }

    /// Finds the partition of a batch, authorizes the caller, and decodes the batch.
    async fn check(
        &mut self,
        call: &Call,
        (name, topic_id): (&str, &[u8; 16]),
        index: i32,
        records: Option<Bytes>,
        acks: Acks,
        bytes_left: &mut usize,
    ) -> CheckedBatch {
        let broker = call.broker();
        let ctx = &call.ctx;
        let topic = match call.version {
            ..=12 => {
                TopicName::new(name).map_err(ApiError::from)?;
                broker.topic_to_produce(ctx, name).await?
            }
            _ => call.topic_by_id(Action::Produce, *topic_id).await?,
        };
        let target = topic.partition(partition_number(index))?;
        let records = records.unwrap_or_default();
        // Also note a batch that the checks below refuse. Java clients split a batch that is too large, and send its
        // parts with the same sequence numbers. Later batches can arrive before these parts, and must be refused until
        // the parts are appended.
        let is_first = Batch::peek_producer(&records).is_some_and(|(id, epoch, sequence)| {
            self.recent.note_batch((target.topic.id, target.partition), (id, epoch), sequence)
        });
        let batch = broker.decode_kafka_batch(ctx, &topic, records).await?;
        // In the new protocol, each transaction begins with sequence number 0, and a partition does not forget the
        // producer of an open transaction. Any other number means that a batch was lost (KAFKA-18202).
        let accept_unknown_producer = is_first && !(batch.is_transactional() && call.version >= NEW_PROTOCOL);
        // A batch that was encoded again may be much larger than before. The memory that was reserved for the request
        // does not cover that.
        *bytes_left = bytes_left.checked_sub(batch.size_bytes()).ok_or_else(|| {
            let message =
                "the batches of the request are too large after their correction: send fewer at once";
            ApiError::new(Reason::BatchTooLarge, message)
        })?;
        let produce = Produce {
            batch,
            expected_offset: None,
            acks,
            accept_unknown_producer,
            transaction: None,
            trace: None,
        };
        Ok((target, produce))
    }
}

/// For a batch in a request without a transactional id.
fn refuse_transactional((target, produce): (TopicPartition, Produce)) -> CheckedBatch {
    if produce.batch.is_transactional() {
        let message = "a request with a transactional batch must have the transactional id of its producer";
        let error = ApiError::new(Reason::InvalidRequest, message);
        return Err(ProduceError { code: ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, error });
    }
    Ok((target, produce))
}

/// Gives the number of the transaction to each batch that begins it in its partition, or whose producer is not yet
/// verified. Refuses the batches that cannot be part of it.
///
/// The connection reads no requests meanwhile, so that later batches keep their order. The coordinator answers within a
/// time limit, and needs nothing from this connection.
async fn join_transaction(
    call: &Call,
    verified: &mut VerifiedProducers,
    name: &str,
    batches: &mut [CheckedBatch],
) {
    let producer = match transactional_producer(call, name, batches).await {
        Ok(Some(producer)) => producer,
        Ok(None) => return,
        Err(error) => {
            let error = ProduceError::of_transaction(call, error);
            return batches.fill_with(|| Err(error.clone()));
        }
    };
    let broker = call.broker();
    let is_verified = verified.contains(&producer);
    let mut beginning = Vec::new();
    for checked in batches {
        if let Ok((target, produce)) = checked
            && produce.batch.is_transactional()
            && (!is_verified || broker.needs_transaction_number(target, producer.id, producer.epoch))
        {
            beginning.push((target.id(), checked));
        }
    }
    if beginning.is_empty() {
        return;
    }
    let ids: Vec<_> = beginning.iter().map(|(id, _)| *id).collect();
    let answer = if call.version >= NEW_PROTOCOL {
        let added = broker.add_to_transaction(&call.ctx, &producer, &ids, Protocol::New).await;
        added.map(|number| (number, BTreeSet::new()))
    } else {
        let checked = broker.verify_transaction(&call.ctx, &producer, &ids).await;
        checked.map(|(number, missing)| (number, BTreeSet::from_iter(missing)))
    };
    if answer.is_ok() {
        verified.insert(&producer);
    }
    for (id, checked) in beginning {
        let Ok((target, produce)) = checked else { continue };
        let error = match &answer {
            Ok((number, missing)) if !missing.contains(&id) => {
                produce.transaction = Some(*number);
                continue;
            }
            Ok(_) => {
                let message =
                    format!("{target} is not part of an open transaction of {name:?}: add it first");
                ApiError::new(Reason::TransactionState, message)
            }
            Err(error) => error.clone(),
        };
        *checked = Err(ProduceError::of_transaction(call, error));
    }
}

/// The producer of the transactional batches of a request; `None` if there are none.
///
/// # Errors
/// If they have different producers, or the caller may not use the transactional id.
async fn transactional_producer(
    call: &Call,
    name: &str,
    batches: &[CheckedBatch],
) -> Result<Option<TransactionalProducer>, ApiError> {
    let batches = batches.iter().flatten().map(|(_, produce)| &produce.batch);
    let producers = batches.filter(|batch| batch.is_transactional()).filter_map(Batch::producer);
    let mut producers: BTreeSet<_> = producers.map(|(id, epoch, _)| (id, epoch)).collect();
    let Some((id, epoch)) = producers.pop_first() else { return Ok(None) };
    if !producers.is_empty() {
        let message = "the transactional batches of a request must have the same producer id and epoch";
        return Err(ApiError::new(Reason::TransactionalIdUnknown, message));
    }
    // The coordinator checks this too, and the owner of the id, but it is not asked about every batch.
    call.ctx.transaction_caller(Action::Produce, name).await?;
    Ok(Some(TransactionalProducer { name: name.into(), id, epoch }))
}

impl RecentProducers {
    /// Remembers the producer of a batch. Returns whether the batch may have any sequence number. That is the case for
    /// the first batch on this connection, for the first one after a pause, and for repetitions of both: the partition
    /// may have forgotten the producer. All later batches must continue the sequence: otherwise the partition could
    /// append them although it has refused the first one.
    fn note_batch(
        &mut self,
        partition: (TopicId, u32),
        producer: (ProducerId, ProducerEpoch),
        sequence: Sequence,
    ) -> bool {
        if self.0.len() >= ITEMS_MAX {
            self.0.clear();
        }
        let now = Instant::now();
        if let Some(recent) = self.0.get_mut(&partition)
            && recent.producer == producer
            && now - recent.last_sent < PRODUCER_KNOWN_TIME
        {
            recent.last_sent = now;
            return recent.first == sequence;
        }
        self.0.insert(partition, RecentProducer { producer, first: sequence, last_sent: now });
        true
    }
}

/// Returns the requested acknowledgement, or the error for all batches of the request. A transactional batch waits for a
/// majority in any case.
fn check_acks(acks: i16) -> Result<Acks, ProduceError> {
    match acks {
        -1 => Ok(Acks::Quorum),
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        _ => Err(ProduceError {
            code: ErrorCode::INVALID_REQUIRED_ACKS,
            error: ApiError::new(Reason::InvalidRequest, "acks must be -1 (all), 0 or 1"),
        }),
    }
}

impl ProduceError {
    /// For a batch that cannot join its transaction.
    fn of_transaction(call: &Call, error: ApiError) -> Self {
        // Without the details: the client would take the coordinator for the new leader of the partition.
        let code = transaction_code(&error, ApiKey::Produce, call.version);
        Self { code, error: ApiError::new(error.reason, error.message) }
    }
}

impl From<ApiError> for ProduceError {
    fn from(error: ApiError) -> Self {
        Self { code: super::error::code(&error), error }
    }
}

impl From<BatchError> for ProduceError {
    fn from(error: BatchError) -> Self {
        let converted = Self::from(varve_broker::error::batch_error(&error));
        match error {
            // The client sends the batch again.
            BatchError::Checksum { .. } | BatchError::Short { .. } | BatchError::Length { .. } => {
                Self { code: ErrorCode::CORRUPT_MESSAGE, ..converted }
            }
            _ => converted,
        }
    }
}

/// Waits for the outcomes, in the order in which the batches were sent. Also returns the last error.
async fn wait_for_outcomes(call: &Call, topics: Vec<SentTopic>) -> (ProduceResponse, Option<ApiError>) {
    let mut response = ProduceResponse::default();
    let mut last_error = None;
    for SentTopic { name, topic_id, batches } in topics {
        let mut partition_responses = Vec::with_capacity(batches.len());
        for SentBatch { index, sent } in batches {
            let outcome = match sent {
                Ok(pending) => pending.wait().await.map_err(ProduceError::from),
                Err(error) => Err(error),
            };
            partition_responses.push(match outcome {
                Ok(produced) => PartitionProduceResponse {
                    index,
                    base_offset: produced.first_offset.map_or(-1, |offset| int64(offset.get())),
                    ..Default::default()
                },
                Err(ProduceError { code, error }) => {
                    call.count_error(&error);
                    let (current_leader, leader) = current_leader(call, &error);
                    response.node_endpoints.extend(leader);
                    let error_message = Some(error.message.clone());
                    last_error = Some(error);
                    PartitionProduceResponse {
                        index,
                        error_code: code,
                        base_offset: -1,
                        error_message,
                        current_leader,
                        ..Default::default()
                    }
                }
            });
        }
        response.responses.push(TopicProduceResponse { name, topic_id, partition_responses });
    }
    response.node_endpoints.sort_by_key(|node| node.node_id);
    response.node_endpoints.dedup();
    (response, last_error)
}

/// The new leader that an error names (KIP-951), so that the client need not ask for it.
pub(super) fn current_leader(call: &Call, error: &ApiError) -> (LeaderIdAndEpoch, Option<NodeEndpoint>) {
    let error = call.broker().view.with_leader_addr(error.clone());
    let (Some(leader), Some(term), Some(addr)) =
        (error.number(meta::LEADER_ID), error.number(meta::TERM), error.get(meta::LEADER_ADDR))
    else {
        return (LeaderIdAndEpoch::default(), None);
    };
    let leader_id = int32(leader);
    let (host, port) = endpoint(addr);
    let endpoint = NodeEndpoint { node_id: leader_id, host, port, rack: None };
    (LeaderIdAndEpoch { leader_id, leader_epoch: int32(term) }, Some(endpoint))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Whether the partition accepts any sequence number from a producer.
    fn accepts_any(recent: &mut RecentProducers, partition: u32, id: i64, sequence: i32) -> bool {
        let producer = (ProducerId::new(id), ProducerEpoch::new(0));
        recent.note_batch((TopicId::default(), partition), producer, Sequence::new(sequence))
    }

    #[tokio::test(start_paused = true)]
    async fn new_epoch_is_a_new_producer() {
        let mut recent = RecentProducers::default();
        assert!(accepts_any(&mut recent, 0, 7, 40));
        let next = (ProducerId::new(7), ProducerEpoch::new(1));
        let mut note = |sequence| recent.note_batch((TopicId::default(), 0), next, Sequence::new(sequence));
        assert!(note(0));
        assert!(!note(40), "only the former epoch began with this number");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_batch_of_a_producer_may_have_any_sequence_number() {
        let mut recent = RecentProducers::default();
        assert!(accepts_any(&mut recent, 0, 7, 40));
        assert!(!accepts_any(&mut recent, 0, 7, 41), "the first one may have been refused");
        assert!(accepts_any(&mut recent, 0, 7, 40), "the first one again");
        assert!(!accepts_any(&mut recent, 0, 7, 41));
        // Other partitions and other producers begin anew.
        assert!(accepts_any(&mut recent, 1, 7, 3));
        assert!(accepts_any(&mut recent, 0, 8, 5));
        assert!(!accepts_any(&mut recent, 0, 8, 6));
        assert!(!accepts_any(&mut recent, 1, 7, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn producer_may_be_forgotten_after_a_pause() {
        let mut recent = RecentProducers::default();
        assert!(accepts_any(&mut recent, 0, 7, 0));
        for sequence in 1..5 {
            advance(PRODUCER_KNOWN_TIME / 2).await;
            assert!(!accepts_any(&mut recent, 0, 7, sequence), "it continues");
        }
        advance(PRODUCER_KNOWN_TIME).await;
        assert!(accepts_any(&mut recent, 0, 7, 5));
        assert!(!accepts_any(&mut recent, 0, 7, 6));
        assert!(accepts_any(&mut recent, 0, 7, 5), "the first one after the pause again");
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_partitions_is_bounded() {
        let mut recent = RecentProducers::default();
        for partition in 0..3 * ITEMS_MAX as u32 {
            assert!(accepts_any(&mut recent, partition, 7, 0));
            assert!(recent.0.len() <= ITEMS_MAX);
        }
    }
}
