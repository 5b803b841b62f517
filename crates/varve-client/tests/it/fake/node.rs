use std::sync::Arc;

use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};
use varve_api::headers::{FORWARD, FORWARD_NEVER};
use varve_api::status::to_status;
use varve_api::time::{duration_from_proto, timestamp_from_ms};
use varve_api::v1;
use varve_api::v1::produce_stream_response::Result as Answer;
use varve_types::{ApiError, Batch, Reason};

use super::Shared;
use crate::faults::{ConsumeFault, ProduceFault};

/// A server of the fake cluster.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) shared: Arc<Shared>,
}

pub(crate) type ProduceAnswer = Result<v1::ProduceStreamResponse, Status>;
pub(crate) type ProduceAnswers = mpsc::Sender<ProduceAnswer>;
pub(crate) type ConsumeAnswers = mpsc::Sender<Result<v1::ConsumeStreamResponse, Status>>;

impl Node {
    /// Accepts batches without waiting for the answers to earlier ones, which may be delayed.
    pub(crate) async fn take_batches(
        self,
        mut requests: Streaming<v1::ProduceStreamRequest>,
        answers: ProduceAnswers,
    ) {
        let (ready, held) = mpsc::unbounded_channel();
        tokio::spawn(self.clone().give_answers(held, answers));
        while let Ok(Some(request)) = requests.message().await {
            let Some(answer) = self.take_batch(request) else { continue };
            let is_over = answer.is_err();
            if ready.send(answer).is_err() || is_over {
                return;
            }
        }
    }

    async fn give_answers(self, mut held: mpsc::UnboundedReceiver<ProduceAnswer>, answers: ProduceAnswers) {
        while let Some(answer) = held.recv().await {
            self.shared.answers.acquire().await.expect("it is never closed").forget();
            if answers.send(answer).await.is_err() {
                return;
            }
        }
    }

    /// The answer to a batch, if any; an error ends the stream.
    fn take_batch(&self, request: v1::ProduceStreamRequest) -> Option<ProduceAnswer> {
        let batch = request.batch.expect("the client sends one");
        let fault = self.shared.state().produce_faults.pop_front().unwrap_or(ProduceFault::Pass);
        let broken = || Some(Err(Status::unavailable("the connection broke")));
        let mut reconnect_advised = false;
        match fault {
            ProduceFault::Pass => {}
            ProduceFault::BreakBefore => return broken(),
            ProduceFault::BreakAfter => {
                let _ = self.shared.append(self.id, &batch);
                return broken();
            }
            ProduceFault::Silence => {
                let _ = self.shared.append(self.id, &batch);
                return None;
            }
            ProduceFault::Refuse(error) => return Some(Ok(answer(request.request_id, Err(error)))),
            ProduceFault::Fail(error) => return Some(Err(to_status(error))),
            ProduceFault::AdviseReconnect => reconnect_advised = true,
        }
        let result = self.shared.append(self.id, &batch);
        let answer = answer(request.request_id, result);
        Some(Ok(v1::ProduceStreamResponse { reconnect_advised, ..answer }))
    }

    /// Records a call for a partition that permits forwarding.
    pub(crate) fn check_forward<T>(&self, call: &'static str, request: &Request<T>) {
        if request.metadata().get(FORWARD).is_none_or(|value| value != FORWARD_NEVER) {
            self.shared.state().forwardable.push(call);
        }
    }

    pub(crate) fn start_of(&self, read: &v1::ConsumeRequest) -> Result<u64, ApiError> {
        let state = self.shared.state();
        state.check_topic(read)?;
        let partition = &state.partitions[read.partition as usize];
        let mut high_watermark = state.high_watermark(self.id, read.partition);
        if read.consistency == v1::ReadConsistency::Linearizable as i32 {
            // A follower asks the leader for its high watermark.
            state.check_has_leader(self.id, read.partition)?;
            high_watermark = partition.next_offset();
        }
        let start = partition.start(read.from, high_watermark);
        if start.as_ref().is_err_and(|error| error.reason == Reason::OffsetBeyondTail) {
            // It also asks the leader before it refuses an offset.
            state.check_has_leader(self.id, read.partition)?;
            if partition.start(read.from, partition.next_offset()).is_ok() {
                return Err(ApiError::new(Reason::NoLeader, "this server lags behind"));
            }
        }
        start
    }

    pub(crate) async fn send_batches(self, request: v1::ConsumeStreamRequest, answers: ConsumeAnswers) {
        let heartbeat = request.heartbeat_interval.as_ref().and_then(duration_from_proto);
        let heartbeat = heartbeat.expect("the client asks for heartbeats");
        let read = request.read.expect("the client sends one");
        let fault = self.shared.state().consume_faults.pop_front();
        let mut appended = self.shared.appended.subscribe();
        let bounds = read.bounds.unwrap_or_default();
        let mut next = match self.start_of(&read) {
            Ok(next) => next,
            Err(error) => return drop(answers.send(Err(to_status(error))).await),
        };
        let mut sent = 0;
        let id = self.shared.state().topic_id();
        let is_same = || {
            let state = self.shared.state();
            !state.is_deleted && state.topic_id() == id
        };
        // A heartbeat, which must change nothing. An empty bounded read ends at once.
        let is_quiet = self.shared.state().quiet || bounds.until_offset.is_some_and(|until| next >= until);
        if !is_quiet && answers.send(Ok(self.piece(read.partition, next, None))).await.is_err() {
            return;
        }
        loop {
            if bounds.until_offset.is_some_and(|until| next >= until) {
                return;
            }
            let Some(batch) = self.batch_at(read.partition, next) else {
                let partitions = self.shared.state().partitions.len();
                let mut is_heartbeat = tokio::time::timeout(heartbeat, appended.changed()).await.is_err();
                if !is_same() {
                    let deleted = ApiError::new(Reason::TopicNotFound, "deleted");
                    return drop(answers.send(Err(to_status(deleted))).await);
                }
                is_heartbeat |= partitions != self.shared.state().partitions.len();
                let piece = self.piece(read.partition, next, None);
                if is_heartbeat && answers.send(Ok(piece)).await.is_err() {
                    return;
                }
                continue;
            };
            if let Some(until) = bounds.until_offset.filter(|until| batch.base_offset().get() >= *until) {
                // The read ends in a gap.
                return drop(answers.send(Ok(self.piece(read.partition, until, None))).await);
            }
            match fault {
                Some(ConsumeFault::BreakAfter(batches)) if batches == sent => {
                    let _ = answers.send(Err(Status::unavailable("the connection broke"))).await;
                    return;
                }
                Some(ConsumeFault::EndAfter(batches)) if batches == sent => return,
                // Sends nothing more, and keeps the stream open.
                Some(ConsumeFault::SilentAfter(batches)) if batches == sent => return answers.closed().await,
                Some(ConsumeFault::Fail(error)) => {
                    let _ = answers.send(Err(to_status(error))).await;
                    return;
                }
                _ => {}
            }
            next = batch.last_offset().get() + 1;
            sent += 1;
            let mut answer = self.piece(read.partition, next, Some(&batch));
            if let Some(ConsumeFault::Damage) = fault {
                damage(&mut answer);
            }
            if let (Some(ConsumeFault::DamageSecond), 1) = (&fault, sent) {
                let second = self.batch_at(read.partition, next).expect("the log has a second batch");
                next = second.last_offset().get() + 1;
                let mut damaged = self.piece(read.partition, next, Some(&second));
                damage(&mut damaged);
                let damaged = damaged.batch.unwrap_or_default();
                let first = answer.batch.get_or_insert_default();
                first.batches.extend(damaged.batches);
                first.next_offset = damaged.next_offset;
            }
            if let Some(ConsumeFault::AdviseReconnectAfter(batches)) = fault {
                answer.reconnect_advised = batches == sent;
            }
            if answers.send(Ok(answer)).await.is_err() {
                return;
            }
            self.shared.state().batches_sent += 1;
        }
    }

    /// A response with at most one batch. The append time of a batch is its first offset, in milliseconds.
    fn piece(&self, partition: u32, next_offset: u64, batch: Option<&Batch>) -> v1::ConsumeStreamResponse {
        let encoded = batch.map(|batch| v1::EncodedBatch {
            data: batch.as_bytes().clone(),
            append_time: Some(timestamp_from_ms(batch.base_offset().get() as i64)),
        });
        let state = self.shared.state();
        let batch = v1::ConsumeResponse {
            batches: encoded.into_iter().collect(),
            next_offset,
            log_start_offset: state.partitions[partition as usize].log_start,
            high_watermark: state.high_watermark(self.id, partition),
            ..Default::default()
        };
        let partitions = state.partitions.len() as u32;
        v1::ConsumeStreamResponse { batch: Some(batch), reconnect_advised: false, partitions }
    }

    fn batch_at(&self, partition: u32, offset: u64) -> Option<Batch> {
        let state = self.shared.state();
        let known = state.high_watermark(self.id, partition);
        let found = state.partitions[partition as usize].batches.iter();
        found.clone().find(|batch| (offset..known).contains(&batch.last_offset().get())).cloned()
    }
}

fn answer(request_id: u64, result: Result<v1::ProduceResponse, ApiError>) -> v1::ProduceStreamResponse {
    let result = match result {
        Ok(ack) => Answer::Ack(ack),
        Err(error) => Answer::Error(error.into()),
    };
    v1::ProduceStreamResponse { request_id, result: Some(result), reconnect_advised: false }
}

fn damage(answer: &mut v1::ConsumeStreamResponse) {
    let data = &mut answer.batch.as_mut().expect("the response has a batch").batches[0].data;
    let mut bytes = data.to_vec();
    *bytes.last_mut().expect("a batch has bytes") ^= 1;
    *data = bytes.into();
}
