//! Sends the batches of one partition: takes them from the queue, and keeps them in the window until they are
//! acknowledged.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use varve_api::v1;
use varve_api::v1::produce_stream_response::Result as Answer;
use varve_env::telemetry::KeyValue;
use varve_types::{
    ApiError, Batch, BatchBuilder, BatchError, BuildError, Compression, HeaderRef, Offset, ProducerEpoch,
    ProducerId, Reason, RecordRef, Sequence, Timestamp, meta,
};

use super::builder::ProducerOptions;
use super::delivery::{BatchAck, BatchCompletion};
use super::queue::{PendingBatch, Queue};
use super::stream::{ProduceStream, RequestTemplate};
use super::window::{InFlightBatch, Window};
use crate::client::{Replica, Target};
use crate::options::DURATION_MAX;
use crate::retry::{Backoff, retry_pause};
use crate::{Client, ClientError};

/// How long a stream stays open without batches. Before a server closes an old connection, it sets `reconnect_advised`
/// in its answers for a minute. An idle stream gets no answers, so its next batch could be lost.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The id and epoch of an idempotent producer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerIdentity {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
}

impl TryFrom<v1::InitProducerResponse> for ProducerIdentity {
    type Error = ClientError;

    fn try_from(answer: v1::InitProducerResponse) -> Result<Self, ClientError> {
        let epoch = i16::try_from(answer.producer_epoch).ok().filter(|epoch| *epoch >= 0);
        match epoch {
            Some(epoch) if answer.producer_id >= 0 => {
                Ok(Self { id: answer.producer_id.into(), epoch: epoch.into() })
            }
            _ => Err(ApiError::new(Reason::Internal, "server returned an invalid producer id").into()),
        }
    }
}

/// Sends the batches of one partition in order, until its queue is closed and empty.
#[derive(Debug)]
pub(crate) struct Worker {
    client: Client,
    template: RequestTemplate,
    options: ProducerOptions,
    queue: Arc<Queue>,
    /// Limits the unacknowledged bytes of the producer. The worker releases the permits of completed batches.
    in_flight: Arc<Semaphore>,
    window: Window,
    stream: Option<ProduceStream>,
    identity: Option<ProducerIdentity>,
    next_sequence: Sequence,
    backoff: Backoff,
    /// No stream is opened before this time.
    pause_until: Option<Instant>,
    /// Whether the server has forgotten this producer, which has no name and sent nothing for a day. No batch has
    /// failed, so the worker continues with a new id even with `stop_at_first_failure`.
    is_forgotten: bool,
    /// The error with which the remaining batches fail when the worker ends.
    end_reason: Option<ApiError>,
}

impl Worker {
    pub(crate) fn new(
        client: Client,
        template: RequestTemplate,
        options: ProducerOptions,
        queue: Arc<Queue>,
        in_flight: Arc<Semaphore>,
        identity: Option<ProducerIdentity>,
    ) -> Self {
        Self {
            client,
            template,
            queue,
            in_flight,
            window: Window::new(options.idempotent, options.acks),
            options,
            stream: None,
            identity,
            next_sequence: Sequence::new(0),
            backoff: Backoff::default(),
            pause_until: None,
            is_forgotten: false,
            end_reason: None,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            self.expire();
            self.fill_window();
            self.send_unsent();
            if self.window.is_drained() {
                // Every sent batch is answered. The remaining batches need a new stream.
                self.stream = None;
                self.window.rewind();
            }
            if self.window.needs_new_identity() && self.ends_at_failure() && !self.is_forgotten {
                self.end();
                continue;
            }
            if self.must_renew_identity() {
                self.stream = None;
                self.renew_identity().await;
                continue;
            }
            if self.stream.is_none() && !self.window.is_empty() {
                self.connect().await;
                continue;
            }
            if self.window.is_empty() && self.queue.is_finished() {
                return;
            }
            match self.wait().await {
                Some(Ok(answer)) => self.handle_answer(answer),
                Some(Err(error)) => self.handle_stream_error(error),
                None => {}
            }
        }
    }

    /// Waits for an answer, more records, or a timer. Returns the answer, if there is one.
    async fn wait(&mut self) -> Option<Result<v1::ProduceStreamResponse, ApiError>> {
        let timer = self.next_timer();
        let answer = async {
            match &mut self.stream {
                Some(stream) => stream.answer().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = self.queue.woken() => None,
            () = varve_env::sleep_until(timer) => None,
        }
    }

    fn next_timer(&self) -> Option<Instant> {
        // While the window has no room, a due batch stays in the queue. If the window is empty but needs a new producer
        // id, the id is requested for the due batch.
        let acts_on_due_batch =
            self.window.has_room() || (self.window.needs_new_identity() && self.window.is_empty());
        let due = if acts_on_due_batch { self.queue.due() } else { None };
        [due, self.window.deadline(), self.answer_due(), self.idle_end()].into_iter().flatten().min()
    }

    /// Whether a new producer id is needed now, because there are batches to send with it.
    fn must_renew_identity(&self) -> bool {
        // Checked first: it is almost always false, and `due` takes a lock.
        self.window.needs_new_identity()
            && (!self.window.is_empty() || self.queue.due().is_some_and(|due| due <= Instant::now()))
    }

    /// Whether the worker ends when a batch fails, and does not continue with a new producer id. A new epoch of a named
    /// producer would also fence its other partitions.
    fn ends_at_failure(&self) -> bool {
        !self.options.name.is_empty() || self.options.stop_at_first_failure
    }

    /// When the server has been silent for too long.
    fn answer_due(&self) -> Option<Instant> {
        Some(self.stream.as_ref()?.silent_since()? + self.options.ack_timeout)
    }

    /// When the stream has been idle for too long.
    fn idle_end(&self) -> Option<Instant> {
        Some(self.stream.as_ref()?.idle_since()? + IDLE_MAX)
    }

    /// Closes a silent or idle stream, and fails expired batches.
    fn expire(&mut self) {
        let now = Instant::now();
        let is_over = |time: Option<Instant>| time.is_some_and(|time| time <= now);
        if is_over(self.idle_end()) {
            self.stream = None;
            self.window.rewind();
        }
        // A batch that expires without an answer may have been appended, like those after it.
        let expires_unanswered = is_over(self.window.deadline()) && self.window.is_waiting();
        if is_over(self.answer_due()) || expires_unanswered {
            let message = format!("a batch of {} was not acknowledged in time", self.partition_name());
            self.handle_stream_error(ApiError::new(Reason::Deadline, message));
        }
        if is_over(self.window.deadline()) {
            self.stream = None;
            self.window.rewind();
            for batch in self.window.expire(now) {
                let error = batch.last_error.clone().unwrap_or_else(|| self.delivery_timed_out());
                self.fail_batch(batch, error);
            }
        }
    }

    /// Moves due batches from the queue to the window.
    fn fill_window(&mut self) {
        while self.window.has_room() {
            let now = Instant::now();
            let Some(pending) = self.queue.take(now) else { break };
            if pending.deadline(self.options.delivery_timeout) > now {
                self.encode(pending);
            } else {
                // The batch fails before it gets a sequence number, which would otherwise leave a gap.
                let error = self.delivery_timed_out();
                if self.ends_at_failure() {
                    self.queue.close(error.clone().into());
                    self.window.require_new_identity();
                    self.end_reason = Some(error.clone());
                }
                self.settle(pending.completion, pending.held_bytes, Err(error.into()));
            }
        }
    }

    /// Sends the batches in the window that were not sent on this stream yet.
    fn send_unsent(&mut self) {
        let Some(stream) = &self.stream else { return };
        while let Some(outgoing) = self.window.send_next() {
            stream.send(&self.template, outgoing);
        }
    }

    fn encode(&mut self, pending: PendingBatch) {
        let deadline = pending.deadline(self.options.delivery_timeout);
        let mut builder = pending.builder;
        let records = builder.len();
        if let Some(identity) = self.identity {
            builder.producer(identity.id, identity.epoch, self.next_sequence);
            builder.transactional(self.options.is_transactional);
        }
        let built = builder.build();
        self.queue.recycle(builder);
        match built {
            Ok(batch) => {
                self.advance_sequence(records);
                let bytes = batch.into_bytes();
                let mut span = pending.span;
                span.set(|| KeyValue::new("messaging.destination.name", self.template.topic.to_string()));
                span.set(|| {
                    KeyValue::new("messaging.destination.partition.id", i64::from(self.template.partition))
                });
                span.set(|| KeyValue::new("messaging.batch.message_count", records as i64));
                let mut batch = InFlightBatch::new(bytes, pending.completion, pending.held_bytes, deadline);
                batch.span = span;
                self.window.push(batch);
            }
            Err(error) => self.settle(pending.completion, pending.held_bytes, Err(error.into())),
        }
    }

    fn advance_sequence(&mut self, records: usize) {
        // The size of a batch limits its records.
        let records = u32::try_from(records).unwrap_or(u32::MAX);
        self.next_sequence = self.next_sequence.wrapping_add(records);
    }

    /// Opens a stream to the leader, and sends the pending batches.
    async fn connect(&mut self) {
        if let Some(pause_until) = self.pause_until.take() {
            let until = self.window.deadline().map_or(pause_until, |deadline| deadline.min(pause_until));
            tokio::time::sleep_until(until).await;
            if until < pause_until {
                // A batch has expired. The pause continues for the others.
                self.pause_until = Some(pause_until);
                return;
            }
        }
        if let Err(error) = self.open_stream().await {
            self.end_stream(error);
        }
    }

    async fn open_stream(&mut self) -> Result<(), ApiError> {
        let deadline = self.window.deadline().unwrap_or_else(|| self.client.deadline());
        let template = self.template.clone();
        let target = target(&template);
        let addr = self.client.locate(target, &[], deadline).await?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            // A batch has expired, which says nothing about the server.
            return Ok(());
        }
        let timeout = time_left.min(self.client.attempt_timeout());
        let first = std::iter::from_fn(|| self.window.send_next()).collect();
        let opened = ProduceStream::open(&self.client, addr, &template, first, timeout).await;
        self.stream = Some(opened.map_err(|error| self.client.handle_error(target, error))?);
        Ok(())
    }

    fn handle_answer(&mut self, answer: v1::ProduceStreamResponse) {
        if answer.reconnect_advised {
            self.window.drain();
        }
        if !self.window.expects(answer.request_id) {
            let message = format!("server answered batch {}, which was not expected", answer.request_id);
            return self.handle_stream_error(ApiError::new(Reason::ConnectionLost, message));
        }
        match answer.result {
            Some(Answer::Ack(ack)) => self.handle_ack(ack),
            Some(Answer::Error(error)) => self.handle_rejection(error.into()),
            None => self.handle_rejection(ApiError::new(Reason::Internal, "server sent an empty answer")),
        }
    }

    fn handle_ack(&mut self, ack: v1::ProduceResponse) {
        self.backoff.reset();
        let Some(batch) = self.window.acknowledge() else { return };
        let append_time = ack.append_time.as_ref().and_then(varve_api::time::ms_from_timestamp);
        let ack = BatchAck {
            partition: self.template.partition,
            first_offset: ack.first_offset.map(Offset::new),
            append_time: append_time.map(Timestamp::new),
            duplicate: ack.duplicate,
        };
        self.settle(batch.completion, batch.held_bytes, Ok(ack));
    }

    fn handle_rejection(&mut self, error: ApiError) {
        let error = self.client.handle_error(target(&self.template), error);
        let failed = self.window.reject(&error);
        if self.window.needs_new_identity() {
            self.end_reason = Some(error.clone());
            self.is_forgotten =
                failed.is_none() && error.reason == Reason::UnknownProducer && self.options.name.is_empty();
        }
        let Some(mut batch) = failed else { return self.pause(&error) };
        if self.remove_large_records(&mut batch, &error) {
            return self.window.put_back(batch);
        }
        tracing::warn!(%error, partition = self.partition_name(), "batch rejected");
        batch.span.fail(|| error.to_string());
        self.fail_batch(batch, error);
    }

    /// Removes the records that are too large for the server from a batch, so that the others can be
    /// appended. Returns false, and changes nothing, if that is not possible.
    fn remove_large_records(&self, batch: &mut InFlightBatch, error: &ApiError) -> bool {
        if error.reason != Reason::RecordTooLarge || batch.maybe_appended || self.ends_at_failure() {
            return false;
        }
        let Some(limit) = error.number(meta::SIZE_BYTES_MAX) else { return false };
        let Ok(old) = Batch::from_trusted(batch.bytes.clone()) else { return false };
        let mut removed = Vec::new();
        let mut index = 0;
        let keep = |record: &RecordRef<'_>| {
            let size = record.size_bytes() as u64;
            if size > limit {
                removed.push((index, record_too_large(size, limit)));
            }
            index += 1;
            size <= limit
        };
        let Ok(rest) = rebuild(&old, old.producer(), &self.options, keep) else { return false };
        let Some((_, first)) = removed.first() else { return false };
        tracing::warn!(error = %first, partition = self.partition_name(), "record rejected");
        self.queue.record_failure(&first.clone().into());
        batch.bytes = rest.into_bytes();
        batch.completion.remove_records(removed);
        true
    }

    /// The stream broke, or the server closed it. Unanswered batches may have been appended.
    fn handle_stream_error(&mut self, error: ApiError) {
        let error = self.client.handle_error(target(&self.template), error);
        let Some(stream) = &self.stream else { return self.end_stream(error) };
        self.client.resolver().record_result(stream.addr(), Some(&error));
        if error.may_have_happened() {
            return self.end_stream(error);
        }
        // The error is about the stream, and says nothing about the unanswered batches.
        let message = format!("{} closed the stream: {error}", stream.addr());
        self.end_stream(ApiError { reason: Reason::ConnectionLost, message, ..error });
    }

    /// Closes the stream, and schedules a new one if there are batches.
    fn end_stream(&mut self, error: ApiError) {
        self.stream = None;
        if self.window.is_empty() {
            // An idle stream may end. It is opened again on demand.
            return self.window.rewind();
        }
        tracing::debug!(%error, partition = self.partition_name(), "stream ended");
        self.pause(&error);
        for batch in self.window.stream_ended(&error) {
            self.fail_batch(batch, error.clone());
        }
    }

    /// Schedules a pause before the next stream. Errors that follow from the same failure do not extend it,
    /// unless the server asks for a longer one.
    fn pause(&mut self, error: &ApiError) {
        let now = Instant::now();
        let until = match (self.pause_until, error.retry_after) {
            (Some(until), Some(requested)) => until.max(now + requested.min(DURATION_MAX)),
            (Some(until), None) => until,
            (None, _) => now + retry_pause(error, &mut self.backoff, &*self.client.env().entropy),
        };
        self.pause_until = Some(until);
        if let Some(deadline) = self.window.deadline().filter(|deadline| *deadline > until) {
            self.client
                .on_retry()
                .notify(error, self.options.delivery_timeout.saturating_sub(deadline - now));
        }
    }

    /// Requests a new producer id after a batch failed, or if the server has forgotten the producer. The sequence
    /// numbers of earlier batches are missing on the server, which therefore rejects all later batches under the old
    /// id.
    async fn renew_identity(&mut self) {
        self.is_forgotten = false;
        let (lost, remaining) = self.window.take_for_new_identity();
        let has_failure = !lost.is_empty();
        for batch in lost {
            let error = ApiError::new(
                Reason::CommitUnknown,
                "an earlier batch failed, and this one may have been appended",
            );
            self.fail_batch(batch, error);
        }
        if has_failure && self.ends_at_failure() {
            remaining.into_iter().for_each(|batch| self.window.push(batch));
            return self.window.require_new_identity();
        }
        // Without remaining batches, one in the queue needs the id.
        let deadline = remaining.first().map(|batch| batch.deadline).or_else(|| self.queue.deadline());
        let deadline = deadline.unwrap_or_else(|| self.client.deadline());
        let answer = self.client.init_producer_until("", deadline).await;
        let identity = match answer.and_then(ProducerIdentity::try_from) {
            Ok(identity) => identity,
            Err(error) => return self.identity_failed(remaining, deadline, &error),
        };
        self.identity = Some(identity);
        self.next_sequence = Sequence::new(0);
        // It was about the old id.
        self.end_reason = None;
        remaining.into_iter().for_each(|batch| self.reassign(batch, identity));
    }

    /// Handles a failed request for a producer id, which was repeated until `deadline`. Fails the batches whose time is
    /// over, and after a permanent error all that need the id now. The others request it again.
    fn identity_failed(&mut self, remaining: Vec<InFlightBatch>, deadline: Instant, error: &ClientError) {
        let is_temporary = error.api().is_some_and(|error| error.retryable(true));
        let now = Instant::now();
        // The request can fail shortly before `deadline`, when no time is left for another attempt. The batches with
        // this deadline have then failed too.
        let expired_until = deadline.max(now);
        let has_failed = |batch_deadline: Instant| !is_temporary || batch_deadline <= expired_until;
        for batch in remaining {
            if has_failed(batch.deadline) {
                self.settle(batch.completion, batch.held_bytes, Err(error.clone()));
            } else {
                self.window.push(batch);
            }
        }
        while self.queue.deadline().is_some_and(has_failed)
            && let Some(pending) = self.queue.take(now)
        {
            self.settle(pending.completion, pending.held_bytes, Err(error.clone()));
        }
        self.window.require_new_identity();
    }

    fn reassign(&mut self, mut batch: InFlightBatch, identity: ProducerIdentity) {
        let producer = Some((identity.id, identity.epoch, self.next_sequence));
        let old = Batch::from_trusted(batch.bytes.clone()).map_err(|error| BuildError::Header(error).into());
        match old.and_then(|old| rebuild(&old, producer, &self.options, |_| true)) {
            Ok(encoded) => {
                self.advance_sequence(encoded.record_count() as usize);
                batch.bytes = encoded.into_bytes();
                self.window.push(batch);
            }
            Err(error) => self.settle(batch.completion, batch.held_bytes, Err(error)),
        }
    }

    /// Rejects further records of the partition, and fails the remaining batches.
    fn end(&mut self) {
        self.stream = None;
        let error = self.end_reason.take().unwrap_or_else(|| {
            ApiError::new(Reason::OutOfOrderSequence, "an earlier batch failed; create a new producer")
        });
        self.queue.close(error.clone().into());
        for batch in self.window.take_all() {
            self.fail_batch(batch, error.clone());
        }
        while let Some(pending) = self.queue.take(Instant::now()) {
            self.settle(pending.completion, pending.held_bytes, Err(error.clone().into()));
        }
    }

    /// Completes the deliveries of a failed batch.
    fn fail_batch(&self, batch: InFlightBatch, error: ApiError) {
        let error = if batch.maybe_appended && !error.may_have_happened() {
            let message = format!("an earlier attempt may have succeeded; the last one: {error}");
            ApiError { metadata: error.metadata, ..ApiError::new(Reason::CommitUnknown, message) }
        } else {
            error
        };
        if self.ends_at_failure() {
            // Closed first, so that no record is accepted after the failure is reported.
            self.queue.close(error.clone().into());
        }
        self.settle(batch.completion, batch.held_bytes, Err(error.into()));
    }

    fn settle(&self, completion: BatchCompletion, held_bytes: usize, result: Result<BatchAck, ClientError>) {
        if let Err(error) = &result {
            self.queue.record_failure(error);
        }
        self.in_flight.add_permits(held_bytes);
        completion.settle(result);
    }

    fn delivery_timed_out(&self) -> ApiError {
        let timeout = self.options.delivery_timeout;
        let message = format!("{} accepted no batch within {timeout:?}", self.partition_name());
        ApiError::new(Reason::Deadline, message)
    }

    fn partition_name(&self) -> String {
        format!("topic {} partition {}", self.template.topic, self.template.partition)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if self.window.is_empty() && self.queue.is_finished() {
            return;
        }
        // The runtime has ended, so nothing sends the remaining records. Without this, their deliveries would wait
        // forever, and so would each `send` that waits for room.
        if !self.window.is_empty() || self.queue.due().is_some() {
            self.queue.record_failure(&ClientError::Closed);
        }
        self.in_flight.close();
        self.queue.close(ClientError::Closed);
        while self.queue.take(Instant::now()).is_some() {}
    }
}

fn target(template: &RequestTemplate) -> Target<'_> {
    Target { topic: &template.topic, partition: template.partition, replica: Replica::Leader }
}

/// Like the server's error for the first record of a batch.
fn record_too_large(size: u64, limit: u64) -> ApiError {
    let message = format!("record takes {size} bytes: the limit is {limit}, so split it");
    ApiError::new(Reason::RecordTooLarge, message)
        .with(meta::SIZE_BYTES, size)
        .with(meta::SIZE_BYTES_MAX, limit)
}

/// Encodes a batch again with another producer id, because the checksum covers the id, and with only the
/// records that `keep` selects. This is rare.
pub(crate) fn rebuild(
    old: &Batch,
    producer: Option<(ProducerId, ProducerEpoch, Sequence)>,
    options: &ProducerOptions,
    mut keep: impl FnMut(&RecordRef<'_>) -> bool,
) -> Result<Batch, ClientError> {
    let damaged = |error: BatchError| ClientError::from(BuildError::Header(error));
    let compression =
        if old.compression() == Compression::None { Compression::None } else { options.compression };
    let mut builder = BatchBuilder::with_limits(compression, options.limits);
    if let Some((id, epoch, sequence)) = producer {
        builder.producer(id, epoch, sequence);
    }
    for record in &old.records(&options.limits).map_err(damaged)? {
        let record = record.map_err(damaged)?;
        if keep(&record) {
            let headers: Vec<HeaderRef<'_>> = record.headers.iter().collect();
            builder.push(record.timestamp, record.key, record.value, &headers)?;
        }
    }
    Ok(builder.build()?)
}
