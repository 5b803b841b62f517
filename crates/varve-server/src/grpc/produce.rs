//! Produce requests ([`produce_request`]), and produce streams ([`serve_stream`]).
//!
//! The batches of a stream are pipelined, and answered in their order. One task reads batches and sends them to their
//! partitions; another waits for their outcomes. A batch keeps its memory in the budget of its client until its outcome
//! is known, whether or not the client reads the answer. The first task reads no more while the client has not read the
//! answers to [`STREAM_BYTES_IN_FLIGHT_MAX`] bytes, and then HTTP/2 flow control holds it back.

use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use tonic::Status;
use varve_api::status::from_status;
use varve_api::v1;
use varve_authz::Action;
use varve_broker::error::{build_error, invalid, push_error};
use varve_broker::limits::{STREAM_BATCH_BYTES_MIN, STREAM_BYTES_IN_FLIGHT_MAX};
use varve_broker::produce::{PendingProduce, ProduceSession};
use varve_broker::topics::TopicPartition;
use varve_broker::transactions::{Protocol, TransactionalProducer};
use varve_broker::{Broker, Effort, MemoryPermit, RequestContext, Shutdown};
use varve_env::telemetry::TraceContext;
use varve_replica::{Acks, Produce, Produced};
use varve_types::{
    ApiError, BATCH_BYTES_MAX, Batch, BatchBuilder, Compression, HeaderRef, Limits, Offset, Reason, Sequence,
    Timestamp, TransactionNumber,
};

use super::admission::MessagePermits;
use super::convert::{from_proto_time, producer_from_proto, to_proto_time};
use crate::limits::{DRAIN_PAUSE, DRAIN_READ_MAX};
use crate::telemetry::RpcMetrics;
use crate::verified_producers::VerifiedProducers;

/// Checks that the caller may produce, finds the partition, and makes the records a batch. Creates a missing topic, if
/// the node does that and the caller may. Adds the partition to the batch's transaction, if it has one.
pub(super) async fn produce_request(
    broker: &Broker,
    ctx: &RequestContext,
    request: v1::ProduceRequest,
) -> Result<(TopicPartition, Produce), ApiError> {
    check_request(broker, ctx, &mut VerifiedProducers::default(), request).await
}

/// As [`produce_request`], with the producers that earlier batches of a stream have verified.
async fn check_request(
    broker: &Broker,
    ctx: &RequestContext,
    verified: &mut VerifiedProducers,
    request: v1::ProduceRequest,
) -> Result<(TopicPartition, Produce), ApiError> {
    let acks = match v1::Acks::try_from(request.acks) {
        Ok(v1::Acks::Unspecified | v1::Acks::Quorum) => Acks::Quorum,
        Ok(v1::Acks::Leader) => Acks::Leader,
        Ok(v1::Acks::None) => Acks::None,
        Err(_) => return Err(invalid("acks", format!("{} is not a known value", request.acks))),
    };
    let topic = broker.topic_to_produce(ctx, &request.topic).await?;
    // The trace of a batch has priority over that of its stream.
    let trace = trace_of_batch(&request).or(ctx.trace);
    let partition = match request.partition {
        Some(partition) => partition,
        None if request.records.is_empty() && topic.partition_count() > 1 => {
            let message = format!(
                "topic {} has several partitions: choose one, because the keys in an encoded batch are not read",
                topic.name
            );
            return Err(invalid("partition", message));
        }
        None => topic.choose_partition(request.records.first().and_then(|record| record.key.as_deref())),
    };
    let target = topic.partition(partition)?;
    let expected_offset = request.expected_offset.map(Offset::new);
    let is_transactional = !request.transactional_id.is_empty();
    let batch = match (request.records.is_empty(), request.encoded_batch.is_empty()) {
        (true, true) => Err(invalid("records", "give records or an encoded batch")),
        (false, false) => Err(invalid("encoded_batch", "give records or an encoded batch, not both")),
        (true, false) if request.producer.is_some() => {
            Err(invalid("producer", "an encoded batch has its own producer id, epoch and sequence"))
        }
        (true, false) => broker.decode_batch(ctx, &topic, request.encoded_batch).await,
        (false, true) => {
            let limits = topic.limits();
            let now = Timestamp::new(broker.env.clock.now_unix_ms());
            // An empty record takes time too, about as much as one of 64 bytes.
            let effort = Effort::Plain(request.records.iter().map(|record| 64 + record_bytes(record)).sum());
            let build =
                move || build_batch(&request.records, request.producer, is_transactional, limits, now);
            broker.cpu_pool.run(ctx, effort, build).await
        }
    }?;
    let transaction = match is_transactional || batch.is_transactional() {
        // Boxed, so that other batches do not pay for the size of this future.
        true => {
            Box::pin(join_transaction(broker, ctx, verified, &request.transactional_id, &target, &batch))
                .await?
        }
        false => None,
    };
    Ok((target, Produce { batch, expected_offset, acks, accept_unknown_producer: false, transaction, trace }))
}

/// Adds a partition to the transaction of a batch, and returns its number. Returns `None` if the transaction is already
/// open there and its producer is verified. Later batches of a stream wait meanwhile, so they keep their order.
async fn join_transaction(
    broker: &Broker,
    ctx: &RequestContext,
    verified: &mut VerifiedProducers,
    name: &str,
    target: &TopicPartition,
    batch: &Batch,
) -> Result<Option<TransactionNumber>, ApiError> {
    if name.is_empty() {
        return Err(invalid("transactional_id", "a transactional batch needs it"));
    }
    let Some((id, epoch, _)) = batch.producer().filter(|_| batch.is_transactional()) else {
        let message = "it needs a producer, or an encoded batch with the transactional bit";
        return Err(invalid("transactional_id", message));
    };
    let producer = TransactionalProducer { name: name.into(), id, epoch };
    if verified.contains(&producer) && !broker.needs_transaction_number(target, id, epoch) {
        // The policy may have changed.
        ctx.transaction_caller(Action::Produce, name).await?;
        return Ok(None);
    }
    // The client has chosen this node for the partition, not for the transaction.
    let ctx = RequestContext { may_forward: true, ..ctx.clone() };
    match broker.add_to_transaction(&ctx, &producer, &[target.id()], Protocol::New).await {
        Ok(number) => {
            verified.insert(&producer);
            Ok(Some(number))
        }
        // The client would take `NOT_LEADER` or `COMMIT_UNKNOWN` for news about its partition and its batch.
        Err(error) if error.retryable(true) => {
            let message =
                format!("cannot add {target} to the transaction of {name:?} now: {}", error.message);
            Err(ApiError::new(Reason::TransactionBusy, message))
        }
        Err(error) => Err(error),
    }
}

/// The trace that a batch names, or the first of its records.
fn trace_of_batch(request: &v1::ProduceRequest) -> Option<TraceContext> {
    let of_first_record = || {
        let mut headers = request.records.first()?.headers.iter();
        TraceContext::parse(headers.find(|header| header.name == TraceContext::NAME)?.value.as_deref()?)
    };
    TraceContext::parse(request.traceparent.as_bytes()).or_else(of_first_record)
}

fn build_batch(
    records: &[v1::ProduceRecord],
    producer: Option<v1::ProducerState>,
    is_transactional: bool,
    limits: Limits,
    now: Timestamp,
) -> Result<Batch, ApiError> {
    let mut builder = BatchBuilder::with_limits(Compression::None, limits);
    if let Some(producer) = producer {
        let (id, epoch) = producer_from_proto("producer", producer.producer_id, producer.producer_epoch)?;
        if producer.first_sequence < 0 {
            return Err(invalid("producer.first_sequence", "it must not be negative"));
        }
        builder.producer(id, epoch, Sequence::new(producer.first_sequence)).transactional(is_transactional);
    }
    let mut headers = Vec::new();
    for record in records {
        let time = match &record.create_time {
            Some(time) => from_proto_time("records.create_time", time)?,
            None => now,
        };
        headers.clear();
        headers.extend(record.headers.iter().map(|h| HeaderRef { name: &h.name, value: h.value.as_deref() }));
        let size_bytes = builder.size_bytes();
        builder
            .push(time, record.key.as_deref(), record.value.as_deref(), &headers)
            .map_err(|error| push_error(error, size_bytes + record_bytes(record), BATCH_BYTES_MAX))?;
    }
    builder.build().map_err(|error| build_error(&error))
}

fn record_bytes(record: &v1::ProduceRecord) -> usize {
    let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers = record.headers.iter().map(|header| header.name.len() + len(&header.value));
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
}

pub(super) fn produce_response(partition: u32, produced: Produced) -> v1::ProduceResponse {
    v1::ProduceResponse {
        partition,
        first_offset: produced.first_offset.map(u64::from),
        next_offset: produced.next_offset.map(u64::from),
        append_time: produced.append_time.map(to_proto_time),
        duplicate: produced.duplicate,
    }
}

/// The outcome of a batch.
pub(super) struct BatchAnswer {
    pub(super) request_id: u64,
    pub(super) result: Result<v1::ProduceResponse, ApiError>,
    /// Whether the client should continue on another stream, because the node is about to stop.
    pub(super) reconnect_advised: bool,
    /// See [`UnansweredBatch::in_flight_bytes`].
    _in_flight_bytes: OwnedSemaphorePermit,
}

/// A batch whose answer is due. The batches of a stream are answered in their order.
struct UnansweredBatch {
    request_id: u64,
    partition: u32,
    outcome: Result<PendingProduce, ApiError>,
    /// The batch's part of [`STREAM_BYTES_IN_FLIGHT_MAX`], until the client has read the answer.
    in_flight_bytes: OwnedSemaphorePermit,
    /// The batch's memory, until its outcome is known.
    _memory: Option<MemoryPermit>,
}

/// Serves a produce stream: returns an answer for each batch in order, and then an error if the stream did not end
/// normally. `method` is the name of the RPC in the messages about slow batches.
pub(super) fn serve_stream<S>(
    broker: &Arc<Broker>,
    metrics: &RpcMetrics,
    method: &'static str,
    ctx: RequestContext,
    permits: MessagePermits,
    batches: S,
) -> impl Stream<Item = Result<BatchAnswer, ApiError>> + use<S>
where
    S: Stream<Item = Result<v1::ProduceStreamRequest, Status>> + Send + 'static,
{
    // `BatchReader::free_bytes` bounds both queues.
    let (batch_queue, sent_batches) = mpsc::unbounded_channel();
    let (answer_queue, mut unread_answers) = mpsc::unbounded_channel();
    let reader = BatchReader {
        session: ProduceSession::new(Arc::clone(broker), ctx.clone()),
        broker: Arc::clone(broker),
        ctx,
        permits,
        free_bytes: Arc::new(Semaphore::new(STREAM_BYTES_IN_FLIGHT_MAX + BATCH_BYTES_MAX)),
    };
    drop(varve_env::spawn_task(reader.run(batches, batch_queue)));
    let answering =
        answer_batches(sent_batches, answer_queue, broker.shutdown.clone(), metrics.clone(), method);
    drop(varve_env::spawn_task(answering));
    futures::stream::poll_fn(move |cx| unread_answers.poll_recv(cx))
}

struct BatchReader {
    broker: Arc<Broker>,
    session: ProduceSession,
    ctx: RequestContext,
    permits: MessagePermits,
    /// The bytes that the stream may still receive: [`STREAM_BYTES_IN_FLIGHT_MAX`], and the batch that is read next.
    free_bytes: Arc<Semaphore>,
}

impl BatchReader {
    async fn run<S>(mut self, batches: S, queue: mpsc::UnboundedSender<Result<UnansweredBatch, ApiError>>)
    where
        S: Stream<Item = Result<v1::ProduceStreamRequest, Status>> + Send,
    {
        let end = tokio::select! {
            biased;
            () = queue.closed() => return,
            end = self.read(batches, &queue) => end,
        };
        if let Err(error) = end {
            drop(queue.send(Err(error)));
        }
    }

    /// Reads batches until the client, an error, or the node's stop ends the stream.
    async fn read<S>(
        &mut self,
        batches: S,
        queue: &mpsc::UnboundedSender<Result<UnansweredBatch, ApiError>>,
    ) -> Result<(), ApiError>
    where
        S: Stream<Item = Result<v1::ProduceStreamRequest, Status>> + Send,
    {
        let mut batches = pin!(batches);
        let mut verified = VerifiedProducers::default();
        let mut last_id = None;
        let mut draining_since = None;
        loop {
            let next = async {
                // First waits until there is room for a batch of any size: the client's memory is reserved for the next
                // one as soon as this reads from the stream. The semaphore is never closed.
                let room = Arc::clone(&self.free_bytes).acquire_many_owned(BATCH_BYTES_MAX as u32).await;
                Ok::<_, ApiError>((room.map_err(|_| Shutdown::error())?, batches.next().await))
            };
            let (mut in_flight_bytes, next) = tokio::select! {
                biased;
                next = next => next?,
                () = drained(&self.broker.shutdown) => return Err(Shutdown::error()),
            };
            let Some(next) = next else { return Ok(()) };
            let v1::ProduceStreamRequest { request_id, batch } =
                next.map_err(|status| from_status(&status))?;
            let memory = self.permits.next();
            if last_id.is_some_and(|last| request_id <= last) {
                let message = format!("{request_id} is not greater than that of the batch before");
                return Err(invalid("request_id", message));
            }
            last_id = Some(request_id);
            let request = batch.unwrap_or_default();
            let checked = check_request(&self.broker, &self.ctx, &mut verified, request).await;
            let size_bytes = checked.as_ref().map_or(0, |(_, produce)| produce.batch.size_bytes());
            // From now on, only the size of the batch counts.
            let surplus = BATCH_BYTES_MAX.saturating_sub(size_bytes.max(STREAM_BATCH_BYTES_MIN));
            drop(in_flight_bytes.split(surplus));
            let (partition, outcome) = match checked {
                Ok((target, produce)) => (target.partition, self.session.send(target, produce).await),
                Err(error) => (0, Err(error)),
            };
            let batch = UnansweredBatch { request_id, partition, outcome, in_flight_bytes, _memory: memory };
            if queue.send(Ok(batch)).is_err() {
                return Ok(());
            }
            if self.broker.shutdown.has_begun()
                && draining_since.get_or_insert_with(Instant::now).elapsed() > DRAIN_READ_MAX
            {
                return Err(Shutdown::error());
            }
        }
    }
}

/// Returns once the node is stopping and the client has sent nothing for a moment.
async fn drained(shutdown: &Shutdown) {
    shutdown.begun().await;
    sleep(DRAIN_PAUSE).await;
}

/// Waits for the outcomes of batches in their order.
async fn answer_batches(
    mut sent_batches: mpsc::UnboundedReceiver<Result<UnansweredBatch, ApiError>>,
    answer_queue: mpsc::UnboundedSender<Result<BatchAnswer, ApiError>>,
    shutdown: Shutdown,
    metrics: RpcMetrics,
    method: &'static str,
) {
    while let Some(sent) = sent_batches.recv().await {
        let answer = match sent {
            Ok(UnansweredBatch { request_id, partition, outcome, in_flight_bytes, _memory }) => {
                let since = Instant::now();
                let result = match outcome {
                    Ok(pending) => pending.wait().await.map(|produced| produce_response(partition, produced)),
                    Err(error) => Err(error),
                };
                let what = format_args!("batch {request_id} of a stream");
                metrics.log_if_slow(method, since.elapsed(), what, None);
                let reconnect_advised = shutdown.has_begun();
                Ok(BatchAnswer { request_id, result, reconnect_advised, _in_flight_bytes: in_flight_bytes })
            }
            Err(error) => Err(error),
        };
        if answer_queue.send(answer).is_err() {
            return;
        }
    }
}
