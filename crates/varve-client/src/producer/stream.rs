//! A stream of batches to the leader of a partition, and of its answers.

use std::fmt;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use varve_api::v1;
use varve_env::telemetry::TraceContext;
use varve_types::{ApiError, Reason, TopicName};

use super::Acks;
use super::window::Outgoing;
use crate::Client;
use crate::call_channel::OutstandingCall;
use crate::client::{Replica, Target, log_service};
use crate::metadata::LEADER_CHECK_INTERVAL;

/// How long a server may be silent before an answer is overdue, and another server is asked for the current leader.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// A produce stream to one server, for one partition.
pub(crate) struct ProduceStream {
    client: Client,
    addr: Arc<str>,
    /// Unbounded, because the window limits the batches in flight.
    requests: mpsc::UnboundedSender<v1::ProduceStreamRequest>,
    /// Ends the request when it is dropped, without the batches that were not sent yet.
    _request_end: oneshot::Sender<()>,
    answers: Streaming<v1::ProduceStreamResponse>,
    _outstanding: OutstandingCall,
    /// Resolves when the server is reported dead or no longer the leader. The connection may notice much
    /// later.
    leader_lost: BoxFuture<'static, ApiError>,
    outstanding_answers: Arc<OutstandingAnswers>,
}

/// Fields that all requests of a worker share.
#[derive(Debug, Clone)]
pub(crate) struct RequestTemplate {
    pub(crate) topic: TopicName,
    pub(crate) partition: u32,
    pub(crate) acks: Acks,
    /// Whether a batch may be retried after any failure.
    pub(crate) idempotent: bool,
    pub(crate) transactional_id: Option<String>,
}

impl RequestTemplate {
    fn request(&self, outgoing: Outgoing) -> v1::ProduceStreamRequest {
        let Outgoing { request_id, bytes, trace } = outgoing;
        let batch = v1::ProduceRequest {
            topic: self.topic.to_string(),
            partition: Some(self.partition),
            encoded_batch: bytes,
            traceparent: trace.map(TraceContext::to_traceparent).unwrap_or_default(),
            acks: self.acks.to_proto() as i32,
            transactional_id: self.transactional_id.clone().unwrap_or_default(),
            ..v1::ProduceRequest::default()
        };
        v1::ProduceStreamRequest { request_id, batch: Some(batch) }
    }
}

impl ProduceStream {
    /// Opens a stream and sends the first batches with it, since a server may wait for the first message.
    pub(crate) async fn open(
        client: &Client,
        addr: Arc<str>,
        template: &RequestTemplate,
        first: Vec<Outgoing>,
        timeout: Duration,
    ) -> Result<Self, ApiError> {
        let outstanding_answers = Arc::new(OutstandingAnswers::new(first.len()));
        let (requests, receiver) = mpsc::unbounded_channel();
        let (request_end, ended) = oneshot::channel();
        for outgoing in first {
            // Cannot fail, because the receiver exists.
            drop(requests.send(template.request(outgoing)));
        }
        // Once the request has ended and the answers are dropped, HTTP/2 resets the stream and discards the batches
        // that were not sent yet. Over a slow connection, they would delay the same batches on the next stream.
        let batches = UnboundedReceiverStream::new(receiver).take_until(ended);
        let call = |channel| async move { log_service(channel).produce_stream(batches).await };
        // A server that is reported dead may still append the batches. Only an idempotent producer can send them again
        // without a risk.
        let mut leader_lost: BoxFuture<'static, ApiError> = match template.idempotent {
            true => Box::pin(leader_lost(
                client.clone(),
                addr.clone(),
                template.clone(),
                outstanding_answers.clone(),
            )),
            false => Box::pin(pending()),
        };
        let (answers, outstanding) = tokio::select! {
            biased;
            opened = client.attempt(&addr, timeout, call) => opened?,
            error = &mut leader_lost => return Err(error),
        };
        let client = client.clone();
        Ok(Self {
            client,
            addr,
            requests,
            _request_end: request_end,
            answers,
            _outstanding: outstanding,
            leader_lost,
            outstanding_answers,
        })
    }

    pub(crate) fn addr(&self) -> &Arc<str> {
        &self.addr
    }

    /// Since when the stream has been idle; `None` while an answer is outstanding.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        self.outstanding_answers.idle_since()
    }

    /// Since when the server has been silent although batches are unanswered; `None` if all are answered.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        self.outstanding_answers.silent_since()
    }

    /// Sends another batch. If the stream has ended, [`ProduceStream::answer`] returns the reason.
    pub(crate) fn send(&self, template: &RequestTemplate, outgoing: Outgoing) {
        self.outstanding_answers.add();
        drop(self.requests.send(template.request(outgoing)));
    }

    /// Returns the next answer. Cancel safe.
    ///
    /// # Errors
    /// If the stream broke, or the server closed it.
    pub(crate) async fn answer(&mut self) -> Result<v1::ProduceStreamResponse, ApiError> {
        let answer = tokio::select! {
            biased;
            answer = self.answers.message() => answer,
            error = &mut self.leader_lost => return Err(error),
        };
        self.outstanding_answers.remove();
        match answer {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => {
                Err(ApiError::new(Reason::ConnectionLost, format!("{} closed the stream", self.addr)))
            }
            Err(status) => Err(self.client.resolver().call_error(&self.addr, &status)),
        }
    }
}

impl fmt::Debug for ProduceStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProduceStream").field("addr", &self.addr).finish_non_exhaustive()
    }
}

/// Counts the outstanding answers of a stream, and measures how long the server has been silent.
#[derive(Debug)]
struct OutstandingAnswers(Mutex<AnswerCount>);

#[derive(Debug)]
struct AnswerCount {
    outstanding: usize,
    /// When the last answer arrived, or a batch was last sent while no answer was outstanding.
    silent_since: Instant,
}

impl OutstandingAnswers {
    fn new(outstanding: usize) -> Self {
        Self(Mutex::new(AnswerCount { outstanding, silent_since: Instant::now() }))
    }

    fn add(&self) {
        let mut answers = self.lock();
        if answers.outstanding == 0 {
            answers.silent_since = Instant::now();
        }
        answers.outstanding += 1;
    }

    fn remove(&self) {
        let mut answers = self.lock();
        answers.outstanding = answers.outstanding.saturating_sub(1);
        answers.silent_since = Instant::now();
    }

    fn idle_since(&self) -> Option<Instant> {
        let answers = self.lock();
        (answers.outstanding == 0).then_some(answers.silent_since)
    }

    fn silent_since(&self) -> Option<Instant> {
        let answers = self.lock();
        (answers.outstanding > 0).then_some(answers.silent_since)
    }

    fn is_overdue(&self) -> bool {
        self.silent_since().is_some_and(|since| since.elapsed() >= OVERDUE_AFTER)
    }

    fn lock(&self) -> MutexGuard<'_, AnswerCount> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves when a server is reported dead, or is silent and another server leads the partition.
async fn leader_lost(
    client: Client,
    addr: Arc<str>,
    template: RequestTemplate,
    outstanding_answers: Arc<OutstandingAnswers>,
) -> ApiError {
    let target = Target { topic: &template.topic, partition: template.partition, replica: Replica::Leader };
    let before = client.cached_placement(target).unwrap_or_default();
    let leader_changed = async {
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            if outstanding_answers.is_overdue() {
                client.check_leaders(target.topic, &addr).await;
                if client.has_new_leader(target, &before, &addr) {
                    return;
                }
            }
        }
    };
    tokio::select! {
        () = client.resolver().server_down(&addr) => {
            ApiError::new(Reason::ConnectionLost, format!("{addr} is down"))
        }
        // `CONNECTION_LOST` would mark the metadata as stale, although it was just updated.
        () = leader_changed => {
            ApiError::new(Reason::CommitUnknown, format!("{addr} is no longer the leader"))
        }
    }
}
