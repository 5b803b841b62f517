//! `Produce` and `InitProducerId`.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use varve_authz::{Action, Object};
use varve_broker::MemoryPermit;
use varve_broker::produce::{PendingProduce, ProduceSession};
use varve_kafka::{
    ErrorCode, InitProducerIdRequest, InitProducerIdResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use varve_replica::{Acks, Produce};
use varve_types::{ApiError, Batch, BatchError, ProducerId, Reason, Sequence, TopicId, TopicName, meta};

use super::connection::{ConnectionError, EncodedAnswer, PendingAnswer, decode};
use super::metadata::endpoint;
use super::{Call, ITEMS_MAX, int32, int64, partition_number};

/// After this time without a batch of a producer, the next one may have any sequence number: the partition may have
/// forgotten the producer, and no earlier batch can still be on its way.
const PRODUCER_KNOWN_TIME: Duration = Duration::from_secs(60);

/// After their correction, the batches of a request may have twice the size of the request, and this many bytes more.
/// Identical records compress much less well once they are numbered.
const GROWTH_BYTES_MAX: usize = 64 * 1024;

/// Transactions do not exist yet. Clients report the message, and do not try again.
pub(super) const NO_TRANSACTIONS: &str =
    "Varve has no transactions yet: configure the producer without a transactional id";

/// Handles the produce requests of a connection.
pub(super) struct ProduceHandler {
    session: ProduceSession,
    /// Waits for the outcomes of one request after another, because [`PendingProduce::wait`] must be called in the
    /// order in which the batches were sent.
    outcomes: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    recent: RecentProducers,
}

/// The last idempotent producer of each partition that a connection has sent batches to.
#[derive(Debug, Default)]
struct RecentProducers(HashMap<(TopicId, u32), RecentProducer>);

/// The producer of a batch that was sent to a partition.
#[derive(Debug)]
struct RecentProducer {
    id: ProducerId,
    /// The sequence number of the first batch.
    first: Sequence,
    last_sent: Instant,
}

/// Why a batch was not appended.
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
        Self { session, outcomes, recent: RecentProducers::default() }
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
        let acks = check_request(&request);
        let mut topics = Vec::with_capacity(request.topic_data.len());
        for TopicProduceData { name, topic_id, partition_data } in request.topic_data {
            let mut batches = Vec::with_capacity(partition_data.len());
            for PartitionProduceData { index, records } in partition_data {
                let sent = match &acks {
                    Ok(acks) => {
                        self.send(call, (&name, &topic_id), index, records, *acks, &mut bytes_left).await
                    }
                    Err((code, message)) => {
                        let error = ApiError::new(Reason::InvalidRequest, *message);
                        Err(ProduceError { code: *code, error })
                    }
                };
                batches.push(SentBatch { index, sent });
            }
            topics.push(SentTopic { name, topic_id, batches });
        }
        topics
    }

    async fn send(
        &mut self,
        call: &Call,
        (name, topic_id): (&str, &[u8; 16]),
        index: i32,
        records: Option<Bytes>,
        acks: Acks,
        bytes_left: &mut usize,
    ) -> Result<PendingProduce, ProduceError> {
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
        let accept_unknown_producer = Batch::peek_producer(&records).is_some_and(|(id, _, sequence)| {
            self.recent.note_batch((target.topic.id, target.partition), id, sequence)
        });
        let batch = broker.decode_kafka_batch(ctx, &topic, records).await?;
        // A batch that was encoded again may be much larger than before. The memory that was reserved for the request
        // does not cover that.
        *bytes_left = bytes_left.checked_sub(batch.size_bytes()).ok_or_else(|| {
            let message =
                "the batches of the request are too large after their correction: send fewer at once";
            ApiError::new(Reason::BatchTooLarge, message)
        })?;
        let produce = Produce { batch, expected_offset: None, acks, accept_unknown_producer, trace: None };
        Ok(self.session.send(target, produce).await?)
    }
}

impl RecentProducers {
    /// Remembers the producer of a batch. Returns whether the batch may have any sequence number. That is the case for
    /// the first batch on this connection, for the first one after a pause, and for repetitions of both: the partition
    /// may have forgotten the producer. All later batches must continue the sequence: otherwise the partition could
    /// append them although it has refused the first one.
    fn note_batch(&mut self, partition: (TopicId, u32), id: ProducerId, sequence: Sequence) -> bool {
        if self.0.len() >= ITEMS_MAX {
            self.0.clear();
        }
        let now = Instant::now();
        if let Some(recent) = self.0.get_mut(&partition)
            && recent.id == id
            && now - recent.last_sent < PRODUCER_KNOWN_TIME
        {
            recent.last_sent = now;
            return recent.first == sequence;
        }
        self.0.insert(partition, RecentProducer { id, first: sequence, last_sent: now });
        true
    }
}

/// Returns the requested acknowledgement, or the error for all batches of the request.
fn check_request(request: &ProduceRequest) -> Result<Acks, (ErrorCode, &'static str)> {
    match request.acks {
        _ if request.transactional_id.is_some() => Err((ErrorCode::INVALID_TXN_STATE, NO_TRANSACTIONS)),
        -1 => Ok(Acks::Quorum),
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        _ => Err((ErrorCode::INVALID_REQUIRED_ACKS, "acks must be -1 (all), 0 or 1")),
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

pub(super) async fn init_producer_id(call: Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let failed = |error_code| InitProducerIdResponse {
        error_code,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    if request.transactional_id.is_some() {
        return failed(ErrorCode::INVALID_REQUEST);
    }
    let identity = async {
        call.ctx.authorize_object(Action::Produce, Object::SomeTopic).await?;
        call.broker().producer_ids.init(&call.ctx, "", "").await
    };
    match identity.await {
        Ok(identity) => InitProducerIdResponse {
            producer_id: identity.id.get(),
            producer_epoch: identity.epoch.get(),
            ..Default::default()
        },
        Err(error) => failed(match call.coordinator_code(&error) {
            // Clients repeat the request. After a code for a missing coordinator, a Java client would look for the one
            // of its transactional id, which it does not have.
            ErrorCode::NOT_COORDINATOR => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            code => code,
        }),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Whether the partition accepts any sequence number from a producer.
    fn accepts_any(recent: &mut RecentProducers, partition: u32, id: i64, sequence: i32) -> bool {
        recent.note_batch((TopicId::default(), partition), ProducerId::new(id), Sequence::new(sequence))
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
