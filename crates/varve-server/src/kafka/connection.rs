//! One connection: requests are read in their order, and answered in the same order.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use varve_broker::access::log_denial;
use varve_broker::users::Account;
use varve_broker::{ClientBudget, MemoryPermit, Principal, RequestContext};
use varve_kafka::{
    ApiKey, DecodeError, ErrorCode, Frame, Message, ProduceRequest, RequestHeader, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeResponse,
};
use varve_net::{Connection, ConnectionSlot};

use super::produce::ProduceHandler;
use super::sasl::{self, SESSION_LIFETIME_MS, SaslLogin};
use super::{Call, KafkaServer, handlers, metadata};
use crate::arrival::{ArrivalDeadline, too_slow};
use crate::limits::{
    ARRIVAL_PAUSE_MAX, CONNECTION_AGE_GRACE, KAFKA_FETCH_ANSWER_BYTES_SMALL, KAFKA_IDLE_MAX,
    KAFKA_PRODUCE_BYTES_MAX, KAFKA_REQUEST_BYTES_MAX, KAFKA_REQUESTS_WAITING_MAX, REQUEST_BYTES_MAX,
    UNAUTHENTICATED_REQUEST_BYTES_MAX,
};
use crate::security::{Caller, ConnectionExpiry, close_when_revoked};

/// Size of the first fields of a request: its length, its API key and its version.
const HEAD_BYTES: usize = 8;

/// The buffer for small requests. Larger ones are read into their own memory.
const READ_BUFFER_BYTES: usize = 4 * 1024;

/// How long the server reads further requests after its last answer, before it closes a connection that has not reached
/// its maximum age.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection that has reached its maximum age is closed after this time without requests and answers.
const QUIET_TIME: Duration = Duration::from_millis(100);

/// Longest wait for such a moment. The rest of [`CONNECTION_AGE_GRACE`] is for the requests in progress.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time limit for the remaining requests after the client has closed the connection.
const CLOSED_TIMEOUT: Duration = Duration::from_secs(2);

/// Computes the answer to a request, when all earlier ones have been sent. Returns `None` if the client expects no
/// answer.
pub(super) type PendingAnswer = BoxFuture<'static, Result<Option<EncodedAnswer>, ConnectionError>>;

/// An answer in the queue of its connection, with a token that is dropped once it was sent.
type QueuedAnswer = (PendingAnswer, TaskTrackerToken);

#[derive(Debug)]
pub(super) struct EncodedAnswer {
    frame: Frame,
    /// The memory of its records, which is free again when it is sent.
    _records: Option<MemoryPermit>,
    /// The memory of everything else.
    _rest: Option<MemoryPermit>,
}

impl EncodedAnswer {
    pub(super) fn new<M: Message>(correlation_id: i32, version: i16, response: &M) -> Self {
        Self { frame: Frame::response(correlation_id, version, response), _records: None, _rest: None }
    }

    /// An answer that needs no more work.
    pub(super) fn into_pending(self) -> PendingAnswer {
        async { Ok(Some(self)) }.boxed()
    }

    /// Keeps the memory that was reserved for its records.
    pub(super) fn with_records(self, memory: Option<MemoryPermit>) -> Self {
        Self { _records: memory, ..self }
    }

    /// Reserves memory for everything except the records, because the client may never read it. Small answers need
    /// none.
    pub(super) fn reserve_memory(self, call: &Call, record_bytes: usize) -> Result<Self, ConnectionError> {
        let bytes = self.frame.remaining() - record_bytes;
        if bytes <= KAFKA_FETCH_ANSWER_BYTES_SMALL {
            return Ok(self);
        }
        let budget = call.server.0.responses.client(&call.ctx.principal, call.client_addr.ip());
        let memory = budget.try_reserve(bytes).ok_or(ConnectionError::TooManyUnread { bytes })?;
        Ok(Self { _rest: Some(memory), ..self })
    }

    /// An answer to a message without a header: only its length and the content.
    fn without_header(content: &Bytes) -> Self {
        let mut frame = Frame::default();
        frame.put_shared(&Bytes::copy_from_slice(&(content.len() as u32).to_be_bytes()));
        frame.put_shared(content);
        Self { frame, _records: None, _rest: None }
    }
}

/// Why a connection is closed. Kafka's protocol has no response for most of these errors.
#[derive(Debug, Error)]
pub(super) enum ConnectionError {
    /// The client is gone, or the connection broke.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("{}", too_slow())]
    Slow,
    #[error("the client read nothing for {} s", KAFKA_IDLE_MAX.as_secs())]
    Unread,
    #[error(
        "there is no memory for an answer of {bytes} bytes, because too many are unread: the client has to read them first"
    )]
    TooManyUnread { bytes: usize },
    #[error("a request {api:?} of version {version} is invalid: {error}")]
    Invalid { api: ApiKey, version: i16, error: DecodeError },
    #[error("the header of a request is invalid: {0}")]
    InvalidHeader(DecodeError),
    /// Varve does not support the API, or not this version of it. `ApiVersions` lists those that it supports.
    #[error(
        "version {version} of the request with API key {api_key} is not supported: configure the client for Kafka 2.1 or newer"
    )]
    Unsupported { api_key: i16, version: i16 },
    #[error(
        "a request has {bytes} bytes, and at most {max} are allowed: configure the client to send less at once"
    )]
    TooLarge { bytes: usize, max: usize },
    /// A produce request has batches for too many partitions. The answer would take much more memory than the request.
    #[error("a produce request has batches for {partitions} partitions: at most {max} are allowed")]
    TooManyPartitions { partitions: usize, max: usize },
    /// The client has no certificate, and has not authenticated by SASL.
    #[error(
        "the client has to authenticate first: give it a certificate, or the name and password of a user"
    )]
    Unauthenticated,
    /// A batch with acks=0 was refused. Its client expects no answer, so that only a closed connection can report the
    /// error.
    #[error("a batch without acknowledgement (acks=0) was refused: {0}")]
    Unacknowledged(varve_types::ApiError),
}

/// How the reading of requests has ended.
enum End {
    /// The client has closed the connection, or its login has failed.
    Closed,
    /// No more requests are accepted, but those that have arrived are answered.
    Draining,
    /// The same, because the connection has reached its maximum age.
    Expired,
}

/// Serves a connection until it ends. At the age `age_max` its certificate expires. It is then closed in a moment
/// without requests, so that the client connects again with a new one.
pub(super) async fn serve(
    server: KafkaServer,
    connection: Connection,
    caller: Caller,
    age_max: Option<Duration>,
) {
    let addr = connection.peer_addr();
    let slot = connection.slot();
    let close = connection.close_token();
    let (read, write) = split(connection);
    let (queue, answers) = mpsc::channel(KAFKA_REQUESTS_WAITING_MAX);
    let shared = server.0.clone();
    let mut session = Session {
        addr,
        slot,
        close: close.clone(),
        expiry: ConnectionExpiry::at_age(age_max),
        last_request: ConnectionExpiry::at_age(age_max.map(|age_max| age_max + QUIET_WAIT_MAX)),
        principal: server.principal(&caller),
        login: server.0.access.as_ref().map(|_| SaslLogin::new(server.0.broker.users.clone(), addr)),
        login_has_headers: true,
        user: None,
        produce_handler: None,
        disconnected: Arc::default(),
        read: BufReader::with_capacity(READ_BUFFER_BYTES, read),
        server,
    };
    let serving = async {
        let answering = send_answers(write, answers);
        tokio::pin!(answering);
        let end = tokio::select! {
            biased;
            answered = &mut answering => return answered,
            end = session.read_requests(queue) => end?,
        };
        match end {
            // The last requests of the client, such as a commit, are still served.
            End::Closed => {
                session.disconnected.cancel();
                timeout(CLOSED_TIMEOUT, answering).await.unwrap_or(Ok(()))
            }
            End::Draining | End::Expired => {
                answering.await?;
                // If a connection is closed with unread requests, TCP discards the answers that are on their way, and
                // the client sends batches again that were appended. So the server reads on for a moment. On an old
                // connection, it does so for up to `CONNECTION_AGE_GRACE`: kafka-go does not notice the end of the
                // answers while it produces with acks=0. It loses the batches in flight when the server then closes the
                // connection.
                let lingering = async {
                    if matches!(end, End::Expired) {
                        shared.broker.shutdown.begun().await;
                    }
                    sleep(LINGER_TIMEOUT).await;
                };
                tokio::select! {
                    biased;
                    () = lingering => Ok(()),
                    served = session.serve_unacknowledged() => served,
                }
            }
        }
    };
    // Each request can wait for minutes, and they are served one after another. Without this limit, the last requests
    // of a client whose certificate has expired could continue for hours.
    let end = ConnectionExpiry::at_age(age_max.map(|age_max| age_max + CONNECTION_AGE_GRACE));
    let served = tokio::select! {
        biased;
        served = serving => served,
        () = end.passed() => Ok(()),
        () = close.cancelled() => Ok(()),
    };
    match served {
        Ok(()) | Err(ConnectionError::Io(_)) => {}
        Err(error) => {
            let unreported = shared.disconnect_log.lock().unwrap_or_else(PoisonError::into_inner).record();
            if let Some(unreported) = unreported {
                tracing::warn!(peer_addr = %addr, %error, unreported, "closed the connection of a Kafka client");
            }
        }
    }
}

/// Sends each answer when it is complete.
async fn send_answers(
    mut write: WriteHalf<Connection>,
    mut answers: mpsc::Receiver<QueuedAnswer>,
) -> Result<(), ConnectionError> {
    while let Some((answer, _unsent)) = answers.recv().await {
        if let Some(mut reply) = answer.await? {
            send(&mut write, &mut reply.frame).await?;
        }
    }
    Ok(write.shutdown().await?)
}

/// Sends an answer, unless the client reads nothing for [`KAFKA_IDLE_MAX`]. It would otherwise keep the memory of its
/// answers and requests forever.
async fn send(write: &mut WriteHalf<Connection>, frame: &mut Frame) -> Result<(), ConnectionError> {
    while frame.has_remaining() {
        let written = timeout(KAFKA_IDLE_MAX, write.write_buf(frame)).await;
        if written.map_err(|_| ConnectionError::Unread)?? == 0 {
            return Err(io::Error::from(io::ErrorKind::WriteZero).into());
        }
    }
    // TLS buffers the end of an answer while the socket is full, and sends it only when it is flushed.
    let flushed = timeout(KAFKA_IDLE_MAX, write.flush()).await;
    Ok(flushed.map_err(|_| ConnectionError::Unread)??)
}

/// The side of a connection that reads requests.
struct Session {
    server: KafkaServer,
    addr: SocketAddr,
    slot: ConnectionSlot,
    /// Closes the connection when it is cancelled.
    close: CancellationToken,
    /// From then on, the connection ends in the first moment without requests.
    expiry: ConnectionExpiry,
    /// From then on, no more requests are accepted.
    last_request: ConnectionExpiry,
    /// `None` until the client has identified itself.
    principal: Option<Principal>,
    /// The present or next login by SASL. `None` after one has failed, and on a server without certificates, which does
    /// not identify clients.
    login: Option<SaslLogin>,
    /// False if the client logs in with messages that have only a length, and no header. It then begins with version 0
    /// of `SaslHandshake`. ruby-kafka, which Fluentd uses, only knows this version.
    login_has_headers: bool,
    /// The user that has logged in.
    user: Option<Arc<str>>,
    /// Created by the first produce request.
    produce_handler: Option<ProduceHandler>,
    /// See [`Call::disconnected`].
    disconnected: Arc<CancellationToken>,
    read: BufReader<ReadHalf<Connection>>,
}

/// A request that has arrived.
struct Arrived {
    header: RequestHeader,
    api: ApiKey,
    /// The request without its header.
    body: Bytes,
    memory: Option<MemoryPermit>,
}

impl Session {
    async fn read_requests(&mut self, queue: mpsc::Sender<QueuedAnswer>) -> Result<End, ConnectionError> {
        let shutdown = self.server.0.broker.shutdown.clone();
        // One future for all requests, because each new one takes a lock that all connections share.
        let mut draining = pin!(shutdown.begun());
        let mut expired = pin!(self.expiry.passed());
        let mut overdue = pin!(self.last_request.passed());
        let mut is_expired = false;
        let unsent = TaskTracker::new();
        loop {
            let was_answered = unsent.is_empty();
            let idle_max = if is_expired { QUIET_TIME } else { KAFKA_IDLE_MAX };
            let first = tokio::select! {
                biased;
                () = &mut draining => return Ok(End::Draining),
                () = &mut expired, if !is_expired => {
                    is_expired = true;
                    continue;
                }
                () = &mut overdue, if is_expired => return Ok(End::Expired),
                first = timeout(idle_max, self.read.read_u8()) => first,
            };
            let first = match first {
                Ok(Ok(first)) => first,
                Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(End::Closed),
                Ok(Err(error)) => return Err(error.into()),
                Err(_) if is_expired && was_answered => return Ok(End::Expired),
                // The client may just have received an answer, and then its next request is on its way.
                Err(_) if is_expired => continue,
                // The client waits for an answer, for example until all members of its group have joined.
                Err(_) if !unsent.is_empty() => continue,
                // The client connects again when it needs to.
                Err(_) => return Ok(End::Draining),
            };
            let answer = if self.login.is_some() && !self.login_has_headers {
                match self.log_in_without_header(first).await? {
                    Some(answer) => answer,
                    None => return Ok(End::Closed),
                }
            } else {
                let mut arrived = self.read_request(first).await?;
                // Requests can wait for minutes behind a Fetch. Only one of them may do so without memory.
                if arrived.memory.is_none() && queue.capacity() < KAFKA_REQUESTS_WAITING_MAX {
                    let budget = self.budget();
                    arrived.memory = budget.and_then(|budget| budget.try_reserve(arrived.body.len()));
                    if arrived.memory.is_none() {
                        // It waits for the others instead: a heartbeat must not wait for the memory of batches.
                        drop(queue.reserve_many(KAFKA_REQUESTS_WAITING_MAX).await);
                    }
                }
                self.begin(arrived).await?
            };
            if queue.send((answer, unsent.token())).await.is_err() {
                return Ok(End::Closed);
            }
        }
    }

    /// Reads the requests that arrive after the last answer, until the connection ends. Clients repeat them on another
    /// connection, except for batches without acknowledgement (acks=0), which are therefore appended.
    async fn serve_unacknowledged(&mut self) -> Result<(), ConnectionError> {
        loop {
            let first = self.read.read_u8().await?;
            let arrived = self.read_request(first).await?;
            if arrived.api != ApiKey::Produce {
                continue;
            }
            let request: ProduceRequest = decode(arrived.body.clone(), arrived.header.api_version)?;
            if request.acks == 0 {
                self.begin(arrived).await?.await?;
            }
        }
    }

    /// Reads a request whose first byte has arrived.
    async fn read_request(&mut self, first: u8) -> Result<Arrived, ConnectionError> {
        let mut head = [first; HEAD_BYTES];
        in_time(ARRIVAL_PAUSE_MAX, self.read.read_exact(&mut head[1..])).await?;
        let mut fields = &head[..];
        let bytes = fields.get_u32() as usize;
        // The length includes these, and `RequestHeader` reads them again.
        let key_and_version = fields;
        let is_produce = fields.get_i16() == ApiKey::Produce as i16;
        let max = match &self.principal {
            None => UNAUTHENTICATED_REQUEST_BYTES_MAX,
            Some(_) if is_produce => KAFKA_PRODUCE_BYTES_MAX,
            Some(_) => KAFKA_REQUEST_BYTES_MAX,
        };
        if bytes > max {
            return Err(ConnectionError::TooLarge { bytes, max });
        }
        // Small requests without records need no memory, unless several of them wait (`read_requests`).
        let budget = if is_produce || bytes > REQUEST_BYTES_MAX { self.budget() } else { None };
        let memory = match budget {
            Some(budget) => Some(budget.reserve(bytes).await),
            None => None,
        };
        let mut request = BytesMut::with_capacity(bytes.max(key_and_version.len()));
        request.extend_from_slice(key_and_version);
        self.read_rest(&mut request, bytes).await?;
        let mut body = request.freeze();
        let header = RequestHeader::decode(&mut body).map_err(ConnectionError::InvalidHeader)?;
        let unsupported =
            ConnectionError::Unsupported { api_key: header.api_key, version: header.api_version };
        let api = header.api().ok_or(unsupported)?;
        Ok(Arrived { header, api, body, memory })
    }

    /// Reads until a request has this many bytes.
    async fn read_rest(&mut self, request: &mut BytesMut, bytes: usize) -> Result<(), ConnectionError> {
        let mut deadline = ArrivalDeadline::new(bytes);
        while request.len() < bytes {
            let missing = (bytes - request.len()) as u64;
            let mut rest = (&mut self.read).take(missing);
            let read = timeout_at(deadline.at(), rest.read_buf(request)).await;
            match read.map_err(|_| ConnectionError::Slow)?? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                arrived => deadline.extend(arrived),
            }
        }
        Ok(())
    }

    /// The budget in which memory for a request is reserved; `None` for clients that have not identified themselves,
    /// which send only small requests.
    fn budget(&self) -> Option<ClientBudget> {
        Some(self.server.0.broker.produce_budget.client(self.principal.as_ref()?, self.addr.ip()))
    }

    /// Begins to serve a request. Batches are sent to their partitions at once, so that they keep their order and are
    /// replicated together. Everything else begins when the earlier requests are answered.
    async fn begin(&mut self, arrived: Arrived) -> Result<PendingAnswer, ConnectionError> {
        let Arrived { header, api, body, memory } = arrived;
        let correlation_id = header.correlation_id;
        let version = header.api_version;
        if api == ApiKey::ApiVersions {
            return Ok(metadata::api_versions(correlation_id, version));
        }
        if !api.versions().contains(&version) {
            return Err(ConnectionError::Unsupported { api_key: header.api_key, version });
        }
        match api {
            ApiKey::SaslHandshake => {
                let request = decode(body, version)?;
                let response = match &mut self.login {
                    Some(login) => login.handshake(&request),
                    None => SaslHandshakeResponse {
                        error_code: ErrorCode::ILLEGAL_SASL_STATE,
                        ..Default::default()
                    },
                };
                self.login_has_headers = version > 0 || response.error_code != ErrorCode::NONE;
                return Ok(EncodedAnswer::new(correlation_id, version, &response).into_pending());
            }
            ApiKey::SaslAuthenticate => {
                let response = self.log_in(&decode(body, version)?).await?;
                return Ok(EncodedAnswer::new(correlation_id, version, &response).into_pending());
            }
            _ => {}
        }
        let principal = self.principal.clone().ok_or(ConnectionError::Unauthenticated)?;
        let call = Call {
            server: self.server.clone(),
            ctx: RequestContext { principal, may_forward: true, trace: None },
            method: handlers::method(api),
            version,
            client_id: Arc::from(header.client_id.unwrap_or_default()),
            client_addr: self.addr,
            disconnected: Arc::clone(&self.disconnected),
        };
        if api != ApiKey::Produce {
            return Ok(handlers::answer(call, api, correlation_id, body, memory));
        }
        let handler = self.produce_handler.get_or_insert_with(|| ProduceHandler::new(&call));
        handler.begin(call, correlation_id, body, memory).await
    }

    /// Continues a login. After it has succeeded, the client can log in again as the same user (KIP-368). After it has
    /// failed, the client has to connect again.
    async fn log_in(
        &mut self,
        request: &SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, ConnectionError> {
        let mut login = self.login.take().ok_or(ConnectionError::Unauthenticated)?;
        let (mut response, account) = login.authenticate(request).await;
        if let Some(account) = account {
            response = match self.act_as(account) {
                Ok(()) => SaslAuthenticateResponse { session_lifetime_ms: SESSION_LIFETIME_MS, ..response },
                Err(failure) => failure,
            };
        }
        if response.error_code == ErrorCode::NONE {
            self.login = Some(login);
        } else {
            self.principal = None;
        }
        Ok(response)
    }

    /// Serves the next requests for a user that has logged in, until it is deleted or has another password. The error is
    /// the answer to the login.
    fn act_as(&mut self, account: Account) -> Result<(), SaslAuthenticateResponse> {
        self.login_has_headers = true;
        let name = Arc::clone(&account.name);
        match &self.user {
            None => {}
            Some(user) if *user == name => return Ok(()),
            Some(user) => {
                let reason = format!("this connection belongs to user {user:?}: open another one");
                return Err(sasl::failure(ErrorCode::SASL_AUTHENTICATION_FAILED, reason));
            }
        }
        if let Err(limit) = self.slot.admit(&name) {
            let reason = limit.to_string();
            log_denial(&name, self.addr, "cluster", "connect", &reason);
            // After this code, clients try again. After the one for a failed login, Java's clients give up.
            return Err(sasl::failure(ErrorCode::THROTTLING_QUOTA_EXCEEDED, reason));
        }
        let users = self.server.0.broker.users.clone();
        let changed = async move { users.until_changed(&account).await };
        close_when_revoked(self.close.clone(), Arc::clone(&name), self.addr, changed);
        self.principal = self.server.0.access.as_ref().map(|access| access.principal(&name, self.addr));
        self.user = Some(name);
        // The former one produces with the permissions of the former principal.
        self.produce_handler = None;
        Ok(())
    }

    /// Continues a login whose messages have no headers. Returns `None` if it has failed. The only answer to that is to
    /// close the connection.
    async fn log_in_without_header(&mut self, first: u8) -> Result<Option<PendingAnswer>, ConnectionError> {
        let mut length = [first; 4];
        in_time(ARRIVAL_PAUSE_MAX, self.read.read_exact(&mut length[1..])).await?;
        let bytes = u32::from_be_bytes(length) as usize;
        let max = UNAUTHENTICATED_REQUEST_BYTES_MAX;
        if bytes > max {
            return Err(ConnectionError::TooLarge { bytes, max });
        }
        let mut message = BytesMut::with_capacity(bytes);
        self.read_rest(&mut message, bytes).await?;
        let response = self.log_in(&SaslAuthenticateRequest { auth_bytes: message.freeze() }).await?;
        let has_succeeded = response.error_code == ErrorCode::NONE;
        Ok(has_succeeded.then(|| EncodedAnswer::without_header(&response.auth_bytes).into_pending()))
    }
}

/// Reads from a client that must send more within this time.
async fn in_time<T>(
    limit: Duration,
    read: impl Future<Output = io::Result<T>>,
) -> Result<T, ConnectionError> {
    Ok(timeout(limit, read).await.map_err(|_| ConnectionError::Slow)??)
}

/// Decodes a request without its header.
pub(super) fn decode<M: Message>(mut body: Bytes, version: i16) -> Result<M, ConnectionError> {
    M::decode(&mut body, version).map_err(|error| ConnectionError::Invalid { api: M::API, version, error })
}

/// The time for which a client asks to wait, at most `max`.
pub(super) fn wait(ms: i32, max: Duration) -> Duration {
    Duration::from_millis(ms.try_into().unwrap_or_default()).min(max)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::net::TcpStream;
    use varve_authz::{Authorizer, Model, Policy};
    use varve_broker::MemoryBudget;
    use varve_broker::access::AccessControl;
    use varve_broker::topics::NewTopic;
    use varve_env::Env;
    use varve_env::disk::FaultyDisk;
    use varve_env::net::{Network, TcpNetwork};
    use varve_env::telemetry::Telemetry;
    use varve_kafka::{
        FetchPartition, FetchRequest, FetchResponse, FetchTopic, OffsetFetchRequest, OffsetFetchRequestTopic,
        OffsetFetchResponse, PartitionProduceData, ResponseHeader, TopicProduceData,
    };
    use varve_net::{Mux, MuxLimits};
    use varve_types::{BatchBuilder, Compression, Offset, Timestamp, TopicName};

    use super::*;
    use crate::kafka::methods;
    use crate::limits::UNREAD_RESPONSE_BYTES_MAX;
    use crate::telemetry::RpcMetrics;
    use crate::{Node, NodeConfig};

    /// The version of the requests.
    const VERSION: i16 = 12;

    const FIVE_MINUTES_MS: i32 = 300_000;

    /// A client with the name `alice` that has sent a request.
    struct TestClient {
        stream: TcpStream,
        access: Arc<AccessControl>,
        node: Node,
        _port: Mux,
    }

    fn policy(rules: &str) -> Policy {
        Policy::parse(Model::default(), "policy.csv", rules).unwrap()
    }

    /// A request for records.
    fn fetch(max_wait_ms: i32) -> Frame {
        let partitions = vec![FetchPartition { partition_max_bytes: 1024, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "events".to_owned(), partitions, ..Default::default() }];
        let fetch = FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: 1024, topics, ..Default::default() };
        let header =
            RequestHeader { api_key: ApiKey::Fetch as i16, api_version: VERSION, ..Default::default() };
        Frame::request(&header, &fetch)
    }

    async fn read_answer(stream: &mut TcpStream) -> Bytes {
        let mut answer = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut answer).await.unwrap();
        answer.into()
    }

    /// Sends a request that waits for records, and pauses the clock: from then on, time only passes while all tasks
    /// wait.
    async fn send_fetch(age_max: Option<Duration>, max_wait_ms: i32) -> TestClient {
        let mut config = NodeConfig::new("/data");
        config.rpc_addr = SocketAddr::from(([127, 0, 0, 1], 0));
        config.bootstrap = true;
        let env = Env { disk: Arc::new(FaultyDisk::new(1)), ..Env::real() };
        let node = Node::start(env, config).await.unwrap();
        let topic = NewTopic::named(TopicName::new("events").unwrap());
        let topic = node.broker.topics.create(topic).await.unwrap();
        for (_, replica) in topic.open_replicas() {
            // Paused time does not wait for the thread that writes the leader's first entry.
            replica.wait_initial_sync().await.unwrap();
        }
        let authorizer = Authorizer::new(policy("p, alice, *, *\n"));
        let access = Arc::new(AccessControl::new(authorizer, &Telemetry::off()));
        let metrics = RpcMetrics::new(&Telemetry::off(), None, methods());
        let responses = MemoryBudget::new(UNREAD_RESPONSE_BYTES_MAX);
        let server =
            KafkaServer::new(Arc::clone(&node.broker), metrics, responses, Some(Arc::clone(&access)));
        let listener = TcpNetwork.bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let mut port = Mux::start(listener, MuxLimits::default(), None).unwrap();

        let mut stream = TcpStream::connect(port.local_addr()).await.unwrap();
        // Otherwise a later request waits for TCP's acknowledgement of this one, while the paused time runs ahead.
        stream.set_nodelay(true).unwrap();
        stream.write_all_buf(&mut fetch(max_wait_ms)).await.unwrap();
        let accepted = port.next().await.unwrap().connection;
        let caller = Caller::Client { subject: "alice".into(), addr: accepted.peer_addr() };
        tokio::spawn(serve(server, accepted, caller, age_max));
        tokio::time::pause();
        TestClient { stream, access, node, _port: port }
    }

    #[tokio::test]
    async fn old_connection_ends_although_a_request_waits() {
        let mut client = send_fetch(Some(Duration::from_secs(10)), FIVE_MINUTES_MS).await;
        let read = client.stream.read(&mut [0]).await.unwrap();
        assert_eq!(read, 0, "the connection is closed without an answer");
    }

    #[tokio::test]
    async fn old_connection_ends_in_a_moment_without_requests() {
        let mut client = send_fetch(Some(Duration::from_secs(1)), 10_000).await;
        // The connection reaches its maximum age while the first request waits.
        tokio::time::sleep(Duration::from_secs(2)).await;
        client.stream.write_all_buf(&mut fetch(0)).await.unwrap();
        for _ in 0..2 {
            read_answer(&mut client.stream).await;
        }
        assert_eq!(client.stream.read(&mut [0]).await.unwrap(), 0);
    }

    /// A member can wait for longer until all others have joined.
    #[tokio::test]
    async fn connection_is_not_idle_while_a_request_waits() {
        let mut client = send_fetch(None, FIVE_MINUTES_MS).await;
        // It begins to wait when the first one is answered.
        client.stream.write_all_buf(&mut fetch(1_000)).await.unwrap();
        // Time only passes when both have arrived.
        tokio::time::sleep(Duration::from_secs(1)).await;
        tokio::time::advance(KAFKA_IDLE_MAX).await;
        for _ in 0..2 {
            read_answer(&mut client.stream).await;
        }
        client.stream.write_all_buf(&mut fetch(0)).await.unwrap();
        read_answer(&mut client.stream).await;
    }

    #[tokio::test]
    async fn large_request_that_trickles_in_releases_its_memory() {
        let mut client = send_fetch(None, 0).await;
        read_answer(&mut client.stream).await;
        client.stream.write_u32(KAFKA_PRODUCE_BYTES_MAX as u32).await.unwrap();
        client.stream.write_all(&[0, ApiKey::Produce as u8, 0, VERSION as u8]).await.unwrap();
        let budget = &client.node.broker.produce_budget;
        let mut used = Vec::new();
        for _ in 0..2 * ARRIVAL_PAUSE_MAX.as_secs() {
            // This fails once the server has closed the connection.
            drop(client.stream.write_u8(0).await);
            sleep(Duration::from_secs(1)).await;
            used.push(budget.used_bytes());
        }
        assert!(used.contains(&KAFKA_PRODUCE_BYTES_MAX) && used.ends_with(&[0]), "{used:?}");
    }

    /// Their client does not repeat them, and may not notice the end of the connection.
    #[tokio::test]
    async fn old_connection_takes_batches_without_acknowledgement_for_a_while() {
        let mut client = send_fetch(Some(Duration::ZERO), 0).await;
        tokio::time::resume();
        client.stream.read_to_end(&mut Vec::new()).await.unwrap();
        let header =
            RequestHeader { api_key: ApiKey::Produce as i16, api_version: VERSION, ..Default::default() };
        for (acks, record_count) in [(-1, 1), (0, 2)] {
            let mut batch = BatchBuilder::new(Compression::None);
            for _ in 0..record_count {
                batch.push(Timestamp::new(0), None, Some(b"x"), &[]).unwrap();
            }
            let records = Some(batch.build().unwrap().into_bytes());
            let partition_data = vec![PartitionProduceData { index: 0, records }];
            let topic = TopicProduceData { name: "events".to_owned(), partition_data, ..Default::default() };
            let produce = ProduceRequest { acks, topic_data: vec![topic], ..Default::default() };
            client.stream.write_all_buf(&mut Frame::request(&header, &produce)).await.unwrap();
        }
        let topic = client.node.broker.topics.get("events").await.unwrap();
        let (_, replica) = topic.open_replicas().next().unwrap();
        let mut progress = replica.follow();
        let appended =
            timeout(Duration::from_secs(30), progress.wait_for_high_watermark(Offset::new(2))).await;
        let end = appended.expect("the batch is appended").unwrap().high_watermark;
        assert_eq!(end, Offset::new(2), "clients repeat a batch with acks=all");
    }

    #[tokio::test]
    async fn waiting_fetch_ends_when_a_new_policy_forbids_it() {
        let TestClient { mut stream, access, node: _node, _port } = send_fetch(None, FIVE_MINUTES_MS).await;
        // Time only passes while the request waits for records.
        tokio::time::sleep(Duration::from_secs(1)).await;
        access.authorizer.replace(policy("p, root, *, *\n"));
        let mut answer = read_answer(&mut stream).await;
        ResponseHeader::decode(&mut answer, ApiKey::Fetch, VERSION).unwrap();
        let response = FetchResponse::decode(&mut answer, VERSION).unwrap();
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }

    #[tokio::test]
    async fn offset_fetch_refuses_only_the_forbidden_topic() {
        let TestClient { mut stream, access, node: _node, _port } = send_fetch(None, 0).await;
        tokio::time::resume();
        read_answer(&mut stream).await;
        access.authorizer.replace(policy("p, alice, group:billing, describe\np, alice, events, describe\n"));
        let topic = |name: &str| OffsetFetchRequestTopic {
            name: name.to_owned(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let topics = Some(vec![topic("secrets"), topic("events")]);
        let request = OffsetFetchRequest { group_id: "billing".to_owned(), topics, ..Default::default() };
        let header =
            RequestHeader { api_key: ApiKey::OffsetFetch as i16, api_version: 7, ..Default::default() };
        stream.write_all_buf(&mut Frame::request(&header, &request)).await.unwrap();
        let mut answer = read_answer(&mut stream).await;
        ResponseHeader::decode(&mut answer, ApiKey::OffsetFetch, 7).unwrap();
        let response = OffsetFetchResponse::decode(&mut answer, 7).unwrap();
        let codes: Vec<_> = response.topics.iter().map(|topic| topic.partitions[0].error_code).collect();
        assert_eq!(codes, [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::NONE]);
        assert_eq!(response.error_code, ErrorCode::NONE);
    }
}
