//! Reads one partition, from any of its replicas.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use varve_api::time::{duration_to_proto, ms_from_timestamp, timestamp_from_ms};
use varve_api::v1;
use varve_api::v1::ReadConsistency;
use varve_api::v1::read_from::Start;
use varve_env::telemetry::{KeyValue, SpanKind};
use varve_types::{ApiError, Batch, Offset, Reason, Timestamp, TopicId, TopicName, meta};

use super::batch::ConsumedBatch;
use super::builder::{HEARTBEAT_INTERVAL, Isolation, RETRY_TIMEOUT};
use crate::call_channel::{CallChannel, ReceivedFrames};
use crate::client::{Replica, Target, log_service};
use crate::read_ahead::{HeldBytes, ReadAhead};
use crate::retry::Attempts;
use crate::{Client, ClientError, Picker};

/// Heartbeats that a stream may miss before another is opened.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Message from a partition reader to the consumer: batches of one partition, or the error that ended it.
pub(crate) type Fetched = Result<FetchedBatches, ClientError>;

/// Batches of one partition. They count as read ahead until they are taken out.
#[derive(Debug)]
pub(crate) struct FetchedBatches {
    batches: Vec<ConsumedBatch>,
    /// Offsets without records that the reader has passed after the batches, such as the marker of a transaction.
    pub(crate) gap: Range<Offset>,
    _held: HeldBytes,
}

impl IntoIterator for FetchedBatches {
    type Item = ConsumedBatch;
    type IntoIter = std::vec::IntoIter<ConsumedBatch>;

    fn into_iter(self) -> Self::IntoIter {
        self.batches.into_iter()
    }
}

/// The position of a reader in its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    Start,
    Since(Timestamp),
    At(Offset),
}

/// Reads one partition, and reopens the stream at the current position after a failure.
#[derive(Debug)]
pub(crate) struct PartitionReader {
    pub(crate) client: Client,
    /// Shared by all partitions of the consumer.
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) topic: TopicName,
    /// Reads fail if the topic has another id. `None` accepts any topic with this name.
    pub(crate) topic_id: Option<TopicId>,
    /// Raised to the number of partitions that a server reports.
    pub(crate) reported_partitions: watch::Sender<u32>,
    pub(crate) partition: u32,
    pub(crate) position: Position,
    pub(crate) until: Option<Offset>,
    pub(crate) until_time: Option<Timestamp>,
    /// Only records with this key are read.
    pub(crate) key: Option<Bytes>,
    /// Number of records that may still be read; `None` without a limit.
    pub(crate) max_records: Option<u64>,
    pub(crate) consistency: ReadConsistency,
    pub(crate) isolation: Isolation,
    pub(crate) clamp: bool,
    pub(crate) retry_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) picker: Arc<dyn Picker>,
    /// The highest one that any server has reported.
    pub(crate) high_watermark: Offset,
    /// The start time, if there is one. Older batches are skipped: a server that has no record at or after this time
    /// starts at the end of its log, and the next records there can still be older.
    pub(crate) since: Option<Timestamp>,
    /// Servers whose next record is damaged.
    pub(crate) damaged_on: Vec<Arc<str>>,
}

/// Why reading from a server ended.
enum ReadEnd {
    /// All records were read, or the consumer is gone.
    Done,
    /// Another stream is opened if the error is retryable.
    Failed(ApiError),
    /// Another stream is opened even if the error is not retryable: another replica can have the records, or the first
    /// records were trimmed.
    Temporary(ApiError),
    /// The error is permanent.
    Fatal(ClientError),
}

impl From<ApiError> for ReadEnd {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl PartitionReader {
    /// A reader without bounds, with the default options of a consumer.
    pub(crate) fn new(
        client: &Client,
        read_ahead: &Arc<ReadAhead>,
        topic: &TopicName,
        topic_id: Option<TopicId>,
        partition: u32,
        position: Position,
    ) -> Self {
        Self {
            client: client.clone(),
            read_ahead: Arc::clone(read_ahead),
            topic: topic.clone(),
            topic_id,
            reported_partitions: watch::Sender::new(0),
            partition,
            position,
            until: None,
            until_time: None,
            key: None,
            max_records: None,
            consistency: ReadConsistency::Committed,
            isolation: Isolation::default(),
            clamp: false,
            retry_timeout: RETRY_TIMEOUT,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            picker: Arc::clone(client.read_picker()),
            high_watermark: Offset::default(),
            since: if let Position::Since(time) = position { Some(time) } else { None },
            damaged_on: Vec::new(),
        }
    }

    /// Reads until a bound is reached, the consumer is dropped, or an error cannot be retried. That error is
    /// sent to the consumer.
    ///
    /// # Errors
    /// If the topic was deleted or recreated. This error is not sent to the consumer, since it affects the
    /// other partitions too.
    pub(crate) async fn run(mut self, consumer: mpsc::Sender<Fetched>) -> Result<(), ApiError> {
        let mut attempts = self.client.attempts(Instant::now() + self.retry_timeout);
        loop {
            let retried = match self.read(&consumer, &mut attempts).await {
                ReadEnd::Done => return Ok(()),
                ReadEnd::Fatal(error) => Err(error),
                ReadEnd::Temporary(error) => attempts.retry_temporary(error).await.map_err(ClientError::from),
                ReadEnd::Failed(error)
                    if self.client.can_avoid_tls_failure(self.target(), &error, attempts.avoided()) =>
                {
                    attempts.retry_temporary(error).await.map_err(ClientError::from)
                }
                ReadEnd::Failed(error) => attempts.retry(error, true).await.map_err(ClientError::from),
            };
            match retried {
                Ok(()) => {}
                Err(ClientError::Api(error)) if is_topic_error(&error) => return Err(*error),
                Err(error) => {
                    // The receiver may be gone.
                    drop(consumer.send(Err(error)).await);
                    return Ok(());
                }
            }
        }
    }

    /// Finds a server and reads from it.
    async fn read(&mut self, consumer: &mpsc::Sender<Fetched>, attempts: &mut Attempts) -> ReadEnd {
        if self.is_done() {
            return ReadEnd::Done;
        }
        let avoided = [attempts.avoided(), &self.damaged_on].concat();
        let addr = match self.client.locate(self.target(), &avoided, attempts.deadline()).await {
            Ok(addr) => addr,
            // The partition exists, so the metadata is outdated or belongs to a recreated topic. Any server
            // can tell which.
            Err(error) if error.reason == Reason::PartitionNotFound => {
                self.client.resolver().any_server().await
            }
            Err(error) => return ReadEnd::Failed(error),
        };
        let timeout = match attempts.next_timeout(true) {
            Ok(timeout) => timeout,
            Err(error) => return ReadEnd::Failed(error),
        };
        let mut has_received = false;
        let end = self.read_from(&addr, timeout, consumer, attempts, &mut has_received).await;
        if has_received {
            // The retry timeout starts at the end of the stream. If it started at the last message, it could be over
            // before the first retry, because the client was paused or the application was busy.
            attempts.restart(Instant::now() + self.retry_timeout);
        }
        match end {
            ReadEnd::Done => ReadEnd::Done,
            end => {
                attempts.avoid(&addr);
                self.handle_end(&addr, end)
            }
        }
    }

    /// Decides how to continue after reading from a server ended.
    fn handle_end(&mut self, addr: &Arc<str>, end: ReadEnd) -> ReadEnd {
        match end {
            ReadEnd::Failed(error) if error.reason == Reason::DataLoss => {
                self.handle_damage(addr, error.into())
            }
            ReadEnd::Failed(error) if error.reason == Reason::OffsetTrimmed && self.may_skip_trimmed() => {
                ReadEnd::Temporary(error)
            }
            ReadEnd::Failed(error) => {
                self.client.resolver().record_result(addr, Some(&error));
                ReadEnd::Failed(self.client.handle_error(self.target(), error))
            }
            end => end,
        }
    }

    /// Reads from a server until its stream ends. Sets `has_received` when the first message arrives.
    async fn read_from(
        &mut self,
        addr: &Arc<str>,
        timeout: Duration,
        consumer: &mpsc::Sender<Fetched>,
        attempts: &mut Attempts,
        has_received: &mut bool,
    ) -> ReadEnd {
        let mut server_leaving = pin!(self.client.resolver().server_leaving(addr));
        let request = self.request();
        let received_frames = ReceivedFrames::default();
        let counted = received_frames.clone();
        let call = |channel: CallChannel| async move {
            log_service(channel.counting_frames(counted)).consume_stream(request).await
        };
        // The call counts as outstanding until the stream is closed.
        let opened = self.client.attempt_read(addr, &self.read_ahead, timeout, call).await;
        let (mut stream, _outstanding) = match opened {
            Ok(opened) => opened,
            Err(error) => return error.into(),
        };
        let mut lag = LagCheck::new(self.high_watermark);
        let opened_at = Instant::now();
        let silence_max = self.heartbeat_interval * HEARTBEATS_MISSED_MAX;
        loop {
            let frames_before = received_frames.get();
            let message = tokio::select! {
                biased;
                message = self.read_ahead.next(&mut stream, silence_max) => Some(message),
                () = &mut server_leaving => None,
            };
            if self.read_ahead.was_full_since(opened_at) {
                // The partition had to wait for the application, which may take any time.
                attempts.restart(Instant::now() + self.retry_timeout);
            }
            let Some(message) = message else {
                return ApiError::new(Reason::ShuttingDown, format!("{addr} is leaving the cluster")).into();
            };
            let message = match message {
                Ok(Some(Ok(message))) => message,
                Ok(None) => return self.handle_closed_stream(addr, *has_received),
                Ok(Some(Err(status))) => return self.client.resolver().call_error(addr, &status).into(),
                Err(_) => {
                    if received_frames.get() > frames_before {
                        // A part of a large message. Over a slow link, the rest takes longer.
                        continue;
                    }
                    if !self.read_ahead.is_empty() {
                        // Unread records of other partitions can fill the connection until the application continues,
                        // which may take any time.
                        attempts.restart(Instant::now() + self.retry_timeout);
                    }
                    return ApiError::new(Reason::Deadline, format!("{addr} sent no heartbeats")).into();
                }
            };
            *has_received = true;
            self.reported_partitions.send_if_modified(|known| {
                let has_grown = message.partitions > *known;
                *known = message.partitions.max(*known);
                has_grown
            });
            let response = message.batch.unwrap_or_default();
            // A server also sends empty messages while it passes aborted records, or those of other keys.
            let from = self.offset();
            let has_advanced = from.map_or(self.key.is_some(), |from| response.next_offset > from.get());
            let is_heartbeat = response.batches.is_empty() && !has_advanced;
            let bytes: usize = response.batches.iter().map(|batch| batch.data.len()).sum();
            let held = self.read_ahead.hold(bytes);
            let (batches, invalid_batch) = self.receive(response);
            if is_heartbeat
                && !self.is_done()
                && let Some(end) = lag.check(self, addr)
            {
                return end;
            }
            let next = self.offset().unwrap_or_default();
            let gap = batches.last().map(|last| last.wanted.end).or(from).unwrap_or(next)..next;
            if !batches.is_empty() || !gap.is_empty() {
                self.record_spans(&batches);
                attempts.clear_avoided();
                if consumer.send(Ok(FetchedBatches { batches, gap, _held: held })).await.is_err() {
                    return ReadEnd::Done;
                }
            }
            if self.is_done() {
                return ReadEnd::Done;
            }
            match invalid_batch {
                None => {}
                Some(error @ ClientError::Damaged { .. }) => return self.handle_damage(addr, error),
                Some(error) => return ReadEnd::Fatal(error),
            }
            if message.reconnect_advised {
                return ApiError::new(Reason::ShuttingDown, format!("{addr} is shutting down")).into();
            }
        }
    }

    /// Records a span for each batch that belongs to a sampled trace or is sampled itself.
    fn record_spans(&self, batches: &[ConsumedBatch]) {
        let spans = &self.client.env().telemetry.spans;
        if !spans.is_on() {
            return;
        }
        for batch in batches {
            let mut span = spans.begin_linked("consume", SpanKind::Consumer, batch.traces());
            span.set(|| KeyValue::new("messaging.destination.name", batch.topic.to_string()));
            span.set(|| KeyValue::new("messaging.destination.partition.id", i64::from(batch.partition)));
            span.set(|| KeyValue::new("messaging.batch.message_count", batch.record_count() as i64));
        }
    }

    /// Handles damaged data on a server or in transit: another replica may have an intact copy.
    fn handle_damage(&mut self, addr: &Arc<str>, error: ClientError) -> ReadEnd {
        if !self.damaged_on.contains(addr) {
            self.damaged_on.push(addr.clone());
        }
        if self.client.has_other_replica(self.target(), &self.damaged_on) {
            let message = format!("{addr} has damaged data, trying another replica: {error}");
            return ReadEnd::Temporary(ApiError::new(Reason::DataLoss, message));
        }
        ReadEnd::Fatal(error)
    }

    /// Whether a new stream may start after records that were trimmed before they were read. Without `clamp`, only if
    /// the read has no offset yet.
    fn may_skip_trimmed(&self) -> bool {
        self.clamp || !matches!(self.position, Position::At(_))
    }

    fn request(&self) -> v1::ConsumeStreamRequest {
        let start = match self.position {
            Position::Start => None,
            Position::Since(time) => Some(Start::Time(timestamp_from_ms(time.get()))),
            Position::At(offset) => Some(Start::Offset(offset.get())),
        };
        let bounds = v1::ReadBounds {
            max_records: self.max_records,
            max_bytes: None,
            until_offset: self.until.map(Offset::get),
            until_time: self.until_time.map(|time| timestamp_from_ms(time.get())),
        };
        let read = v1::ConsumeRequest {
            topic: self.topic.to_string(),
            partition: self.partition,
            from: Some(v1::ReadFrom { start, clamp: self.clamp }),
            bounds: self.is_bounded().then_some(bounds),
            consistency: self.consistency as i32,
            isolation: self.isolation.to_proto() as i32,
            min_applied_offset: None,
            format: v1::ReadFormat::Batches as i32,
            max_wait: None,
            key: self.key.clone(),
            topic_id: self.topic_id.map(|id| id.to_string()).unwrap_or_default(),
        };
        let heartbeat_interval = Some(duration_to_proto(self.heartbeat_interval));
        v1::ConsumeStreamRequest { read: Some(read), heartbeat_interval }
    }

    /// Extracts the wanted batches of a response, and advances the position past them. Stops at the first invalid
    /// batch, and also returns its error: the batches before it must not be lost.
    fn receive(&mut self, response: v1::ConsumeResponse) -> (Vec<ConsumedBatch>, Option<ClientError>) {
        let log_start = Offset::new(response.log_start_offset);
        self.high_watermark = self.high_watermark.max(Offset::new(response.high_watermark));
        let mut batches = Vec::with_capacity(response.batches.len());
        for encoded in response.batches {
            match self.select(encoded, log_start) {
                Ok(batch) => batches.extend(batch),
                Err(error) => return (batches, Some(error)),
            }
        }
        let next = Offset::new(response.next_offset);
        self.position = Position::At(match self.position {
            // The server may have passed missing offsets after the last batch.
            Position::At(position) => position.max(self.until.map_or(next, |until| until.min(next))),
            // There were no records, but now the start offset is known.
            Position::Start | Position::Since(_) => next,
        });
        (batches, None)
    }

    /// Returns the wanted part of a batch, if it has records. A batch may start with trimmed records, since batches are
    /// never split.
    fn select(
        &mut self,
        encoded: v1::EncodedBatch,
        log_start: Offset,
    ) -> Result<Option<ConsumedBatch>, ClientError> {
        let batch = Batch::decode(encoded.data)
            .map_err(|error| ClientError::Damaged { partition: self.partition, source: Arc::new(error) })?;
        let base = batch.base_offset();
        let last = batch.last_offset();
        let start = match self.position {
            Position::Start | Position::Since(_) => base.max(log_start),
            Position::At(next) if self.clamp => next.max(base).max(log_start),
            // The stream started at an offset that existed. Its records are returned even if they have been trimmed
            // since then.
            Position::At(next) => next.max(base),
        };
        if last < start {
            return Ok(None);
        }
        let Some(after) = last.checked_add(1) else { return Ok(None) };
        let end = self.until.map_or(after, |until| until.min(after));
        self.position = Position::At(end.max(start));
        self.damaged_on.clear();
        let append_time = encoded.append_time.as_ref().and_then(ms_from_timestamp);
        let append_time = append_time.map_or_else(|| batch.max_timestamp(), Timestamp::new);
        if self.since.is_some_and(|since| append_time < since) {
            return Ok(None);
        }
        let topic = self.topic.clone();
        let batch =
            ConsumedBatch { topic, partition: self.partition, append_time, batch, wanted: start..end };
        let count = batch.record_count();
        self.max_records = self.max_records.map(|left| left.saturating_sub(count));
        Ok((count > 0).then_some(batch))
    }

    /// Handles a stream that the server closed: either a bound was reached, or the remaining records are requested
    /// again.
    fn handle_closed_stream(&self, addr: &str, has_received: bool) -> ReadEnd {
        let has_reached_offset = match (self.until, self.position) {
            (None, _) => false,
            // With `clamp`, the server may have moved the start to `until` or beyond. It then closes the stream without
            // a message.
            (Some(until), Position::At(offset)) => offset >= until || (self.clamp && !has_received),
            // The first message replaces this position with an offset. Without a message, there are no records before
            // the end.
            (Some(_), Position::Start | Position::Since(_)) => true,
        };
        // Only the server can evaluate `until_time`.
        if has_reached_offset || self.until_time.is_some() {
            return ReadEnd::Done;
        }
        ApiError::new(Reason::ConnectionLost, format!("{addr} closed the stream")).into()
    }

    /// The position, once it is an offset.
    fn offset(&self) -> Option<Offset> {
        if let Position::At(offset) = self.position { Some(offset) } else { None }
    }

    /// Whether the read has a bound.
    fn is_bounded(&self) -> bool {
        self.until.is_some() || self.until_time.is_some() || self.max_records.is_some()
    }

    fn is_done(&self) -> bool {
        if self.max_records == Some(0) {
            return true;
        }
        // A start after `until` is requested nevertheless: the server reports an offset that does not exist.
        matches!((self.position, self.until), (Position::At(offset), Some(until)) if offset == until)
    }

    pub(crate) fn target(&self) -> Target<'_> {
        let replica = match self.consistency {
            // The others can serve linearizable reads too, but have to ask the leader.
            ReadConsistency::Linearizable if self.damaged_on.is_empty() => Replica::Leader,
            _ => Replica::Any(&*self.picker),
        };
        Target { topic: &self.topic, partition: self.partition, replica }
    }
}

/// Whether the error says that the topic was deleted or recreated.
fn is_topic_error(error: &ApiError) -> bool {
    matches!(error.reason, Reason::TopicNotFound | Reason::TopicRecreated)
}

/// Detects a lagging server: it has no records to send, although the leader had more at the previous heartbeat.
/// The leader is checked too, since it may be cut off from the other servers, which then have elected another one.
/// Also detects that an operator has accepted the loss of the last records, for which a read would wait forever.
#[derive(Debug)]
struct LagCheck {
    /// The end of the partition, as it was known when the stream was opened.
    known_end: Offset,
    /// The pending request for the leader's high watermark, if any. Dropping it cancels the request.
    leader_tail: JoinSet<Result<v1::GetTailResponse, ClientError>>,
}

impl LagCheck {
    fn new(known_end: Offset) -> Self {
        Self { known_end, leader_tail: JoinSet::new() }
    }

    /// Compares the reader's position with the end of the leader at the previous heartbeat, and requests the
    /// current one for the next heartbeat. Returns the reason if the server at `addr` will not send what the reader
    /// waits for.
    fn check(&mut self, reader: &PartitionReader, addr: &str) -> Option<ReadEnd> {
        let next = reader.offset()?;
        // A request that is not answered by now is cancelled.
        let answer = std::mem::take(&mut self.leader_tail).try_join_next();
        let client = reader.client.clone();
        let topic = reader.topic.clone();
        let partition = reader.partition;
        self.leader_tail.spawn(async move {
            // A linearizable read, so that a former leader cannot answer.
            client.unstable().get_tail(topic.as_str(), partition, ReadConsistency::Linearizable).await
        });
        // Without an answer there is nothing to compare.
        let Some(Ok(Ok(tail))) = answer else { return None };
        if reader.isolation.end(&tail) > next {
            let error = ApiError::new(Reason::NoLeader, format!("{addr} lags behind"));
            return Some(ReadEnd::Temporary(error));
        }
        let end = Offset::new(tail.high_watermark);
        let until = reader.until.filter(|until| end < *until && *until <= self.known_end)?;
        let message = format!(
            "topic {} partition {partition} ends at offset {end}: its records up to offset {until} were lost",
            reader.topic
        );
        let error = ApiError::new(Reason::OffsetBeyondTail, message)
            .with(meta::LOG_START_OFFSET, tail.log_start_offset)
            .with(meta::HIGH_WATERMARK, end);
        Some(ReadEnd::Fatal(error.into()))
    }
}
