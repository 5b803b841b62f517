//! The client side: connections to peers, opened on demand.

use super::frame::{Frame, FrameKind, Payload, read_frame, write_frame};
use super::hello::{HelloError, PeerIdentity, connect_handshake};
use super::{PeerLane, REFUSAL_BYTES_MAX};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use varve_env::net::{BoxStream, Network};
use varve_env::{Entropy, ReportedError};

/// Limit of queued bytes for one connection, beyond which callers wait. On the lanes with probes, a request counts until
/// it is answered.
const PEER_QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Timeout of a new connection, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial and maximum pause after a failed connection. Requests fail immediately during the pause.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Longest wait for the last answers on a connection that is about to be replaced. Only ordered lanes have this limit:
/// their later requests are not sent before the wait has ended.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the other node has to answer a probe on an idle connection. If its machine has died, the next request
/// would be lost.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(60);
const READ_AHEAD_BYTES: usize = 64 * 1024;

/// Returns the address of a node as `host:port`, or `None` if it is unknown.
pub type PeerAddresses = Arc<dyn Fn(u64) -> Option<String> + Send + Sync>;

/// Opens connections to nodes.
pub trait PeerNetwork: Send + Sync + 'static {
    /// Connects to a node at `host:port`.
    fn connect_to(&self, node: u64, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>>;

    /// The age at which the other node closes a connection, even with requests in progress. `None` if it does not.
    fn age_max(&self) -> Option<Duration> {
        None
    }
}

/// Plaintext connections do not authenticate the node.
impl<N: Network + ?Sized + 'static> PeerNetwork for Arc<N> {
    fn connect_to(&self, _node: u64, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.connect(host_port)
    }
}

/// Why a request got no answer.
#[derive(Clone, Debug, Error)]
#[error("node {node} cannot be reached: {reason}")]
pub struct PeerUnreachable {
    /// The node.
    pub node: u64,
    /// The reason.
    pub reason: Arc<str>,
    /// Whether the request may have arrived. If false, nothing of it was sent.
    pub may_have_arrived: bool,
}

impl PeerUnreachable {
    fn closing(node: u64, may_have_arrived: bool) -> Self {
        Self { node, reason: "the client is closing".into(), may_have_arrived }
    }
}

/// Sends requests to other nodes. There is one connection for each node and lane. It is opened on demand,
/// shared by all callers, and reopened after a failure. Cheap to clone.
#[derive(Clone)]
pub struct PeerClient(Arc<Shared>);

struct Shared {
    network: Box<dyn PeerNetwork>,
    entropy: Arc<dyn Entropy>,
    this: PeerIdentity,
    addresses: PeerAddresses,
    /// By node and lane.
    queues: Mutex<BTreeMap<(u64, PeerLane), CallQueue>>,
}

/// Passes requests to the worker of a connection.
#[derive(Clone)]
struct CallQueue {
    calls: mpsc::Sender<Call>,
    /// Permits for [`PEER_QUEUE_BYTES_MAX`] bytes.
    bytes: Arc<Semaphore>,
}

/// Sends the answer or the failure to the caller.
type AnswerSender = oneshot::Sender<Result<Bytes, PeerUnreachable>>;

struct Call {
    payload: Payload,
    answer: AnswerSender,
    /// The queued bytes. Released when the request was written or answered, depending on the lane.
    permit: OwnedSemaphorePermit,
}

/// A request that was sent and is not answered yet.
struct InFlightRequest {
    sent_at: Instant,
    answer: AnswerSender,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The unanswered requests of one connection.
#[derive(Default)]
struct InFlight {
    by_id: Mutex<BTreeMap<u64, InFlightRequest>>,
    /// Notified when the last one is answered.
    all_answered: Notify,
}

impl InFlight {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, InFlightRequest>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers an answer. A probe may have no entry, and the caller may have stopped waiting.
    fn answer(&self, id: u64, payload: Bytes) {
        let (request, is_last) = {
            let mut by_id = self.lock();
            (by_id.remove(&id), by_id.is_empty())
        };
        if let Some(request) = request {
            drop(request.answer.send(Ok(payload)));
        }
        if is_last {
            self.all_answered.notify_one();
        }
    }

    /// Returns once all requests are answered.
    async fn answered(&self) {
        while !self.lock().is_empty() {
            self.all_answered.notified().await;
        }
    }
}

/// Why a connection has ended without an error.
enum Ended {
    /// The client was dropped.
    ClientClosing,
    /// Later requests need a new connection.
    Expired,
}

/// The answer to a queued request. If it is dropped, a request of [`PeerLane::Control`] or [`PeerLane::Data`] that was not
/// sent yet is cancelled. Any other is still sent.
#[derive(Debug)]
pub struct PeerAnswer {
    node: u64,
    answered: oneshot::Receiver<Result<Bytes, PeerUnreachable>>,
}

impl Future for PeerAnswer {
    type Output = Result<Bytes, PeerUnreachable>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answered = ready!(Pin::new(&mut self.answered).poll(cx));
        Poll::Ready(answered.unwrap_or_else(|_| Err(PeerUnreachable::closing(self.node, true))))
    }
}

impl PeerClient {
    /// Creates a client without connections.
    #[must_use]
    pub fn new(
        network: impl PeerNetwork,
        entropy: Arc<dyn Entropy>,
        this: PeerIdentity,
        addresses: PeerAddresses,
    ) -> Self {
        let network = Box::new(network);
        Self(Arc::new(Shared { network, entropy, this, addresses, queues: Mutex::default() }))
    }

    /// Sends a request to a node and waits for the answer. The caller sets the timeout.
    ///
    /// # Errors
    /// If there is no connection, or it fails. The error reports whether the request may have arrived.
    pub async fn call(&self, node: u64, lane: PeerLane, payload: Payload) -> Result<Bytes, PeerUnreachable> {
        self.send(node, lane, payload).await?.await
    }

    /// Queues a request to a node, and returns once it is queued. Requests on one lane are sent in the order in which
    /// their futures are first polled, except that a request which waits for space in the queue can be overtaken.
    ///
    /// # Errors
    /// If the client is closing.
    pub async fn send(
        &self,
        node: u64,
        lane: PeerLane,
        payload: Payload,
    ) -> Result<PeerAnswer, PeerUnreachable> {
        // Without this, a task that has used up its cooperative budget would be suspended although the queue
        // is free, and other requests could overtake it.
        tokio::task::unconstrained(self.enqueue(node, lane, payload)).await
    }

    async fn enqueue(
        &self,
        node: u64,
        lane: PeerLane,
        payload: Payload,
    ) -> Result<PeerAnswer, PeerUnreachable> {
        let queue = self.queue(node, lane);
        // Each request counts as at least this many bytes, so that at most `requests_max / 2` are unanswered. At
        // `requests_max`, the other node would stop reading, and not answer probes.
        let bytes_min = if lane.is_probed() { 2 * PEER_QUEUE_BYTES_MAX / lane.requests_max() } else { 1 };
        let bytes = payload.len_bytes().clamp(bytes_min, PEER_QUEUE_BYTES_MAX);
        let closing = || PeerUnreachable::closing(node, false);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let permit = queue.bytes.acquire_many_owned(bytes).await.map_err(|_| closing())?;
        let (answer, answered) = oneshot::channel();
        queue.calls.send(Call { payload, answer, permit }).await.map_err(|_| closing())?;
        Ok(PeerAnswer { node, answered })
    }

    /// Returns the queue to a node. The first call starts its worker.
    fn queue(&self, node: u64, lane: PeerLane) -> CallQueue {
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = queues.entry((node, lane)).or_insert_with(|| {
            let (calls, receiver) = mpsc::channel(lane.requests_max());
            let worker = Worker { shared: Arc::downgrade(&self.0), node, lane };
            worker.start(receiver);
            CallQueue { calls, bytes: Arc::new(Semaphore::new(PEER_QUEUE_BYTES_MAX)) }
        });
        queue.clone()
    }
}

impl fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerClient").field("this", &self.0.this).finish_non_exhaustive()
    }
}

/// Owns the connection of one lane.
#[derive(Clone)]
struct Worker {
    shared: std::sync::Weak<Shared>,
    node: u64,
    lane: PeerLane,
}

impl Worker {
    fn start(self, calls: mpsc::Receiver<Call>) {
        drop(varve_env::spawn_task(self.run(calls)));
    }

    async fn run(self, mut calls: mpsc::Receiver<Call>) {
        let mut backoff = BACKOFF_MIN;
        let mut reported = ReportedError::default();
        while let Some(first) = calls.recv().await {
            let Some(shared) = self.shared.upgrade() else { return };
            let connected = self.connect(&shared).await;
            // The connection is replaced before the other node closes it, so that all requests are answered.
            let age_max = shared.network.age_max();
            let expires = age_max.and_then(|age_max| Instant::now().checked_add(age_max / 4 * 3));
            // The client may be dropped while the connection is open.
            drop(shared);
            let (reason, error): (Arc<str>, HelloError) = match connected {
                Err(error) => {
                    let reason: Arc<str> = error.to_string().into();
                    self.reject(first, &reason);
                    (reason, error)
                }
                Ok(stream) => match self.exchange(stream, first, &mut calls, expires).await {
                    Ok(Ended::ClientClosing) => return,
                    Ok(Ended::Expired) => {
                        (backoff, reported) = (BACKOFF_MIN, ReportedError::default());
                        continue;
                    }
                    Err(error) => {
                        // A node that was refused will be refused again.
                        if error.kind() != io::ErrorKind::PermissionDenied {
                            backoff = BACKOFF_MIN;
                        }
                        (error.to_string().into(), error.into())
                    }
                },
            };
            if error.is_permanent() && reported.is_due(&reason, false) {
                let shared = self.shared.upgrade();
                let address = shared.and_then(|shared| (shared.addresses)(self.node)).unwrap_or_default();
                tracing::warn!(node = self.node, lane = ?self.lane, %address, %reason,
                    "connections to another node fail");
            }
            tracing::debug!(node = self.node, lane = ?self.lane, %reason,
                "no connection to peer, requests fail until the next attempt");
            self.pause(backoff, &reason, &mut calls).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn connect(&self, shared: &Shared) -> Result<BoxStream, HelloError> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "address is unknown");
        let address = (shared.addresses)(self.node).ok_or_else(missing)?;
        let connecting = async {
            let mut stream = shared.network.connect_to(self.node, address).await?;
            connect_handshake(&mut stream, shared.this, self.node, self.lane).await?;
            Ok(stream)
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        connected.unwrap_or_else(|_| Err(HelloError::Io(io::ErrorKind::TimedOut.into())))
    }

    /// Sends requests and delivers their answers until the connection fails, `expires` or is closed because it is idle,
    /// or the client is dropped.
    async fn exchange(
        &self,
        stream: BoxStream,
        first: Call,
        calls: &mut mpsc::Receiver<Call>,
        expires: Option<Instant>,
    ) -> io::Result<Ended> {
        let in_flight = InFlight::default();
        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            // Writing comes first, because it adds the first request to `in_flight`: if the connection fails at once,
            // its caller gets the reason.
            biased;
            ended = write_requests(writer, self, first, calls, &in_flight, expires) => ended,
            ended = read_answers(reader, self.lane, &in_flight) => ended,
        };
        let reason: Arc<str> = match &ended {
            Ok(Ended::ClientClosing) => "the client is closing".into(),
            Ok(Ended::Expired) => "no answer before the connection was replaced".into(),
            Err(error) => error.to_string().into(),
        };
        for (_, request) in std::mem::take(&mut *in_flight.lock()) {
            self.fail(request.answer, &reason, true);
        }
        ended
    }

    /// Waits for the last answers on a connection that is about to be replaced.
    async fn finish(
        &self,
        mut stream: WriteHalf<BoxStream>,
        calls: &mut mpsc::Receiver<Call>,
        in_flight: &InFlight,
        mut probes: Interval,
    ) -> io::Result<Ended> {
        let time_max = if self.lane.is_ordered() {
            LAST_ANSWERS_TIMEOUT
        } else {
            // The last answers may take long. Meanwhile, another worker takes over the queue, and sends later requests
            // on a new connection. This worker gets a closed queue, so that it ends after the last answer.
            let (_, closed) = mpsc::channel(1);
            let queue = std::mem::replace(calls, closed);
            self.clone().start(queue);
            Duration::MAX
        };
        let mut answered = std::pin::pin!(tokio::time::timeout(time_max, in_flight.answered()));
        loop {
            tokio::select! {
                biased;
                _ = &mut answered => return Ok(Ended::Expired),
                _ = probes.tick(), if self.lane.is_probed() => write_probe(&mut stream).await?,
            }
        }
    }

    /// Rejects requests until the next connection attempt.
    async fn pause(&self, backoff: Duration, reason: &Arc<str>, calls: &mut mpsc::Receiver<Call>) {
        let Some(shared) = self.shared.upgrade() else { return };
        // Half of the pause is random, so that nodes do not reconnect at the same time.
        let half_ms = u64::try_from(backoff.as_millis() / 2).unwrap_or(u64::MAX);
        let until = Instant::now() + Duration::from_millis(half_ms + shared.entropy.below(half_ms + 1));
        drop(shared);
        while let Ok(Some(call)) = tokio::time::timeout_at(until, calls.recv()).await {
            self.reject(call, reason);
        }
    }

    /// Fails a request that was not sent, and releases its bytes in the queue.
    fn reject(&self, call: Call, reason: &Arc<str>) {
        self.fail(call.answer, reason, false);
    }

    fn fail(&self, answer: AnswerSender, reason: &Arc<str>, may_have_arrived: bool) {
        let node = self.node;
        let reason = Arc::clone(reason);
        drop(answer.send(Err(PeerUnreachable { node, reason, may_have_arrived })));
    }
}

/// Writes requests, and sends probes while it waits for answers, or while the connection is idle. When the connection
/// `expires`, waits for the last answers.
async fn write_requests(
    mut stream: WriteHalf<BoxStream>,
    worker: &Worker,
    first: Call,
    calls: &mut mpsc::Receiver<Call>,
    in_flight: &InFlight,
    expires: Option<Instant>,
) -> io::Result<Ended> {
    let lane = worker.lane;
    let mut last_id = 0_u64;
    let mut call = first;
    let mut probes = tokio::time::interval(silence_timeout(lane) / 4);
    probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut expired = std::pin::pin!(varve_env::sleep_until(expires));
    loop {
        if call.answer.is_closed() && !lane.is_probed() {
            // The caller has timed out and will send the message again. On a slow link, outdated messages would delay
            // the new ones until those time out too.
            drop(call);
        } else {
            last_id += 1;
            write_request(&mut stream, lane, last_id, call, in_flight).await?;
        }
        // Requests that are queued already are flushed together.
        let has_expired = expires.is_some_and(|expires| Instant::now() >= expires);
        if !has_expired && let Ok(queued) = calls.try_recv() {
            call = queued;
            continue;
        }
        stream.flush().await?;
        let mut last_sent = Instant::now();
        call = loop {
            tokio::select! {
                biased;
                () = &mut expired => return worker.finish(stream, calls, in_flight, probes).await,
                _ = probes.tick() => {
                    let is_waiting = !in_flight.lock().is_empty();
                    if !is_waiting && last_sent.elapsed() >= IDLE_PROBE_INTERVAL {
                        last_sent = Instant::now();
                        // Without an answer, the connection fails.
                        let (answer, _) = oneshot::channel();
                        let probe = InFlightRequest { sent_at: last_sent, answer, _permit: None };
                        in_flight.lock().insert(0, probe);
                        write_probe(&mut stream).await?;
                    } else if is_waiting && lane.is_probed() {
                        write_probe(&mut stream).await?;
                    }
                }
                received = calls.recv() => match received {
                    Some(call) => break call,
                    None => return Ok(Ended::ClientClosing),
                },
            }
        };
    }
}

/// Writes a request without flushing. Its bytes in the queue are released when it is written or answered, depending on
/// the lane.
async fn write_request(
    stream: &mut WriteHalf<BoxStream>,
    lane: PeerLane,
    id: u64,
    call: Call,
    in_flight: &InFlight,
) -> io::Result<()> {
    let Call { payload, answer, permit } = call;
    let (held_until_written, held_until_answered) =
        if lane.is_probed() { (None, Some(permit)) } else { (Some(permit), None) };
    let request = InFlightRequest { sent_at: Instant::now(), answer, _permit: held_until_answered };
    in_flight.lock().insert(id, request);
    write_frame(stream, FrameKind::Request, id, payload).await?;
    drop(held_until_written);
    Ok(())
}

async fn write_probe(stream: &mut WriteHalf<BoxStream>) -> io::Result<()> {
    write_frame(stream, FrameKind::Request, 0, Payload::default()).await?;
    stream.flush().await
}

/// Reads answers and delivers them until the connection fails.
async fn read_answers(
    stream: ReadHalf<BoxStream>,
    lane: PeerLane,
    in_flight: &InFlight,
) -> io::Result<Ended> {
    let silence_timeout = silence_timeout(lane);
    let mut stream = BufReader::with_capacity(READ_AHEAD_BYTES, stream);
    loop {
        // A dead network path reports neither an end nor an error for up to 15 minutes.
        let mut last_received = Instant::now();
        // A large answer takes long over a slow link, but each part of it shows that the peer is alive.
        let has_received = AtomicBool::new(false);
        let mut next =
            std::pin::pin!(read_frame(&mut stream, || has_received.store(true, Ordering::Relaxed)));
        let frame = loop {
            if let Ok(frame) = tokio::time::timeout(silence_timeout / 4, &mut next).await {
                break frame?;
            }
            if has_received.swap(false, Ordering::Relaxed) {
                last_received = Instant::now();
            }
            if is_silent(&in_flight.lock(), last_received, silence_timeout) {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time"));
            }
        };
        match frame {
            Some(Frame { kind: FrameKind::Response, id, payload }) => in_flight.answer(id, payload),
            Some(Frame { kind: FrameKind::Refusal, payload, .. }) => return Err(refusal_error(&payload)),
            Some(Frame { kind: FrameKind::Request, .. }) => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected request"));
            }
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Whether nothing was received, and the oldest request was not answered, for `silence_timeout`.
fn is_silent(
    in_flight: &BTreeMap<u64, InFlightRequest>,
    last_received: Instant,
    silence_timeout: Duration,
) -> bool {
    let oldest = in_flight.values().next();
    last_received.elapsed() >= silence_timeout
        && oldest.is_some_and(|request| request.sent_at.elapsed() >= silence_timeout)
}

/// How long a peer may leave requests unanswered before the connection is considered dead.
fn silence_timeout(lane: PeerLane) -> Duration {
    match lane {
        // Longer than a peer waits for a blocked group before it answers with an error.
        PeerLane::Control => Duration::from_secs(7),
        // A peer with a slow disk answers entries late. Decoding a large snapshot delays the probes after it.
        PeerLane::Data | PeerLane::Snapshot => Duration::from_secs(10),
        // Probes are answered immediately.
        PeerLane::Produce | PeerLane::Fetch | PeerLane::Other => Duration::from_secs(4),
    }
}

/// Converts a refusal from the peer into an error.
fn refusal_error(reason: &[u8]) -> io::Error {
    let reason = String::from_utf8_lossy(&reason[..reason.len().min(REFUSAL_BYTES_MAX)]);
    let reason: String = reason.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    io::Error::new(io::ErrorKind::PermissionDenied, format!("node refused the connection: {reason}"))
}
