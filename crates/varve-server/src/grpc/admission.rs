//! Bounds the memory of requests that are arriving, and of responses that clients have not received.
//!
//! tonic keeps a message in memory until it is complete. So memory for each message is reserved as soon as its prefix,
//! which contains its length, has arrived. Produce requests reserve it from the budget of their client
//! ([`ClientBudget`]) and keep it until they are answered. If there is not enough, a single request is refused. A
//! stream waits, which holds its client back through HTTP/2 flow control, and is refused after [`MEMORY_WAIT_MAX`].
//! Other requests reserve memory only if they have more than [`REQUEST_BYTES_MAX`].
//!
//! Decoded records need more memory than their bytes in the message. For all but the first [`EXEMPT_ITEMS`], it is
//! reserved as they arrive ([`RecordCounter`]).
//!
//! Responses reserve memory until they are sent ([`ResponseBody`]), because a client may never read them.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep_until, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::status::to_status;
use varve_broker::error::overloaded;
use varve_broker::limits::PRODUCE_BYTES_IN_FLIGHT_MAX;
use varve_broker::{ClientBudget, MemoryBudget, MemoryPermit, Principal, with_memory};

use super::record_counter::{ITEM_BYTES, MessageType, RecordCounter};
use crate::arrival::{ArrivalDeadline, too_slow};
use crate::limits::{MEMORY_WAIT_MAX, PRODUCE_ITEMS_MAX, REQUEST_BYTES_MAX};
use crate::security::ConnectInfo;

// One client can reserve half of the memory for produce requests. A request that needs more would never be accepted.
const _: () = assert!(MESSAGE_BYTES_MAX + PRODUCE_ITEMS_MAX * ITEM_BYTES <= PRODUCE_BYTES_IN_FLIGHT_MAX / 2);

/// The ends of the paths of produce requests.
const PRODUCE: &str = "/Produce";
const PRODUCE_STREAM: &str = "/ProduceStream";

/// The ends of the paths of calls whose responses reserve no memory. Those to producers are small, and streams of
/// records have a limit of their own. `CreateTopic` must not report an error after the topic was created, and clients
/// cannot call it often.
const UNLIMITED_RESPONSES: [&str; 4] = [PRODUCE, PRODUCE_STREAM, "/ConsumeStream", "/CreateTopic"];

/// Smaller responses reserve no memory. tonic allocates a buffer of this size for each one.
const SMALL_RESPONSE_BYTES: usize = 8 * 1024;

/// Size of the prefix of each gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Largest message that is passed on together with its prefix, in bytes. For a larger one, the prefix is passed on
/// first, so that tonic allocates a buffer of exactly the message's size. It would otherwise allocate a larger buffer,
/// which a batch would keep in memory.
const SMALL_MESSAGE_BYTES: usize = 4 * 1024;

/// Number of records and headers of each message that reserve no memory besides the message's own bytes, so that small
/// requests reserve memory only once. Decoded, they need less memory than the HTTP headers of a request, which reserve
/// none either.
const EXEMPT_ITEMS: usize = 64;

/// A service that reserves memory for its requests as they arrive, and for its responses until they are sent.
#[derive(Clone, Debug)]
pub(crate) struct Admission<S> {
    inner: S,
    budget: MemoryBudget,
    /// The memory for responses.
    responses: MemoryBudget,
    /// Largest request, except for produce requests, in bytes: [`REQUEST_BYTES_MAX`], or more if the service accepts
    /// larger ones. Those reserve memory.
    request_bytes_max: usize,
}

impl<S> Admission<S> {
    pub(crate) fn new(
        inner: S,
        budget: &MemoryBudget,
        responses: &MemoryBudget,
        request_bytes_max: usize,
    ) -> Self {
        Self { inner, budget: budget.clone(), responses: responses.clone(), request_bytes_max }
    }
}

/// The part of a budget that the client of a request may use.
pub(super) fn budget_of(budget: &MemoryBudget, request: &http::Extensions) -> ClientBudget {
    let principal = request.get::<Principal>();
    let connection = request.get::<ConnectInfo>();
    let addr = connection.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |info| info.caller.addr().ip());
    budget.client(principal.unwrap_or(&Principal::Anonymous), addr)
}

/// The part of a budget for responses that the client of a request may use. A client that does not receive its
/// responses in time is disconnected if others need the memory.
pub(super) fn response_budget_of(budget: &MemoryBudget, request: &http::Extensions) -> ClientBudget {
    let connection = request.get::<ConnectInfo>();
    budget_of(budget, request).with_receive_limit(connection.map(ConnectInfo::receive_limit))
}

impl<S: NamedService> NamedService for Admission<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Admission<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let permits = MessagePermits::default();
        let path = request.uri().path();
        let extensions = request.extensions();
        let memory = if path.ends_with(PRODUCE_STREAM) {
            MemoryPolicy::ReserveOrWait { budget: budget_of(&self.budget, extensions), waiting: None }
        } else if path.ends_with(PRODUCE) {
            MemoryPolicy::ReserveOrRefuse { budget: budget_of(&self.budget, extensions), exempt_bytes: 0 }
        } else if self.request_bytes_max > REQUEST_BYTES_MAX {
            MemoryPolicy::ReserveOrRefuse {
                budget: budget_of(&self.budget, extensions),
                exempt_bytes: REQUEST_BYTES_MAX,
            }
        } else {
            MemoryPolicy::SmallOnly
        };
        let message = match path {
            "/varve.v1.LogService/Produce" => MessageType::PRODUCE,
            "/varve.v1.LogService/ProduceStream" => MessageType::PRODUCE_STREAM,
            _ => MessageType::OTHER,
        };
        let is_unlimited = UNLIMITED_RESPONSES.iter().any(|call| path.ends_with(call));
        let responses = (!is_unlimited).then(|| response_budget_of(&self.responses, extensions));
        if memory.is_of_stream() {
            request.extensions_mut().insert(permits.clone());
        }
        let body_permits = permits.clone();
        let request = request.map(|body| Body::new(ArrivingBody::new(body, message, memory, body_permits)));
        let answer = self.inner.call(request);
        Box::pin(async move {
            let answer = answer.await;
            // A single request keeps its memory until here. The handler of a stream has another handle.
            drop(permits);
            answer.map(|answer| ResponseBody::reserve(answer, responses))
        })
    }
}

/// The memory that a handler has reserved for its messages, until they are encoded. The handler adds this to the
/// extensions of its response. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseMemory(Arc<Mutex<Vec<MemoryPermit>>>);

impl ResponseMemory {
    /// Adds the memory of the message that the handler returns next, if it has any.
    pub(crate) fn add(&self, memory: Option<MemoryPermit>) {
        if memory.is_some() {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(memory);
        }
    }

    fn take(&self) -> Vec<MemoryPermit> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The body of a response. Each large message has memory until the connection has sent it. If the client has used up
/// its memory, the response ends with `OVERLOADED`.
pub(super) struct ResponseBody {
    body: Body,
    /// For messages without memory from the handler; `None` if they need none.
    budget: Option<ClientBudget>,
    reserved: Option<ResponseMemory>,
}

impl ResponseBody {
    pub(super) fn reserve(
        mut response: http::Response<Body>,
        budget: Option<ClientBudget>,
    ) -> http::Response<Body> {
        let reserved = response.extensions_mut().remove::<ResponseMemory>();
        if budget.is_none() && reserved.is_none() {
            return response;
        }
        response.map(|body| Body::new(Self { body, budget, reserved }))
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            end => return Poll::Ready(end),
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
        };
        // The data contains all messages that the handler has returned so far.
        let mut memory = self.reserved.as_ref().map(ResponseMemory::take).unwrap_or_default();
        if let Some(budget) = &self.budget
            && memory.is_empty()
            && data.len() > SMALL_RESPONSE_BYTES
        {
            let Some(reserved) = budget.try_reserve(data.len()) else {
                self.body = Body::empty();
                let error = overloaded("unread-responses", "too many responses are unread: read them first");
                let mut trailers = http::HeaderMap::new();
                to_status(error).add_header(&mut trailers)?;
                return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
            };
            memory.push(reserved);
        }
        let data = if memory.is_empty() { data } else { with_memory(data, memory) };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The memory of the messages of one call, in their order. A clone is another handle. A message's memory is released
/// when the handler drops its permit, or, if no handler has taken it, with the last handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct MessagePermits(Arc<Mutex<VecDeque<Option<MemoryPermit>>>>);

impl MessagePermits {
    /// The memory of the next message that a handler receives.
    pub(crate) fn next(&self) -> Option<MemoryPermit> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front().flatten()
    }

    fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn push(&self, permit: Option<MemoryPermit>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push_back(permit);
    }

    /// Adds memory to the last message, which is still arriving.
    fn add_to_last(&self, permit: Option<MemoryPermit>) {
        let mut permits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (permits.back_mut(), permit) {
            (Some(Some(last)), Some(permit)) => last.merge(permit),
            (Some(last), Some(permit)) => *last = Some(permit),
            _ => {}
        }
    }
}

/// Whether the messages of a call need reserved memory, and what happens if there is not enough.
enum MemoryPolicy {
    /// They need none. A message with more than [`REQUEST_BYTES_MAX`] is refused.
    SmallOnly,
    /// A message with more than `exempt_bytes` needs memory from the budget, or is refused.
    ReserveOrRefuse { budget: ClientBudget, exempt_bytes: usize },
    /// Every message needs memory from the budget. It waits for it, and is refused after [`MEMORY_WAIT_MAX`].
    ReserveOrWait { budget: ClientBudget, waiting: Option<BoxFuture<'static, Option<MemoryPermit>>> },
}

impl MemoryPolicy {
    /// Whether the call may have any number of messages.
    fn is_of_stream(&self) -> bool {
        matches!(self, Self::ReserveOrWait { .. })
    }

    fn poll_reserve(
        &mut self,
        cx: &mut Context<'_>,
        bytes: usize,
    ) -> Poll<Result<Option<MemoryPermit>, Status>> {
        Poll::Ready(match self {
            Self::SmallOnly if bytes > REQUEST_BYTES_MAX => Err(Status::out_of_range(format!(
                "the request has {bytes} bytes: requests without records have at most {REQUEST_BYTES_MAX}"
            ))),
            Self::ReserveOrRefuse { budget, exempt_bytes } if bytes > *exempt_bytes => {
                budget.try_reserve(bytes).map(Some).ok_or_else(no_memory)
            }
            Self::ReserveOrWait { budget, waiting } if bytes > 0 => {
                if waiting.is_none()
                    && let Some(permit) = budget.try_reserve(bytes)
                {
                    return Poll::Ready(Ok(Some(permit)));
                }
                let reserving = waiting.get_or_insert_with(|| {
                    let budget = budget.clone();
                    async move {
                        let permit = timeout(MEMORY_WAIT_MAX, budget.reserve(bytes)).await;
                        permit.ok().or_else(|| budget.try_reserve(bytes))
                    }
                    .boxed()
                });
                let permit = ready!(reserving.as_mut().poll(cx));
                *waiting = None;
                permit.map(Some).ok_or_else(no_memory)
            }
            _ => Ok(None),
        })
    }
}

/// The error for a request that got no memory. Most of it is used by produce requests, but others need it too.
fn no_memory() -> Status {
    let message = "the memory for requests is used up: wait for the answers to earlier ones";
    to_status(overloaded("produce-bytes-in-flight", message))
}

/// The body of a request, which passes each message on once its memory is reserved.
struct ArrivingBody<B> {
    body: B,
    memory: MemoryPolicy,
    permits: MessagePermits,
    message: MessageType,
    /// Counts the records of the current message.
    counter: RecordCounter,
    /// Records and headers of the current message that have arrived.
    items: usize,
    /// Memory to reserve for the records in the bytes that are passed on next; `None` until they are counted.
    unreserved_bytes: Option<usize>,
    /// Bytes that have arrived and were not passed on.
    waiting: Bytes,
    /// The part of the next message's prefix that was passed on already.
    prefix: Vec<u8>,
    /// Bytes of the current message that were not passed on, including those of its prefix.
    left: usize,
    /// Bytes at the start of `waiting` that belong to the prefix, and therefore contain no records.
    prefix_left: usize,
    /// Set when the body first has to wait for the rest of the current message.
    deadline: Option<(ArrivalDeadline, Pin<Box<Sleep>>)>,
}

impl<B> ArrivingBody<B> {
    fn new(body: B, message: MessageType, memory: MemoryPolicy, permits: MessagePermits) -> Self {
        Self {
            body,
            memory,
            permits,
            message,
            counter: RecordCounter::new(message, 0),
            items: 0,
            unreserved_bytes: None,
            waiting: Bytes::new(),
            prefix: Vec::new(),
            left: 0,
            prefix_left: 0,
            deadline: None,
        }
    }

    /// Passes on bytes of one message, or a part of its prefix.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if self.left == 0 {
            let missing = PREFIX_BYTES - self.prefix.len();
            if self.waiting.len() < missing {
                self.prefix.extend_from_slice(&self.waiting);
                return Poll::Ready(Ok(std::mem::take(&mut self.waiting)));
            }
            let mut prefix = [0; PREFIX_BYTES];
            prefix[..self.prefix.len()].copy_from_slice(&self.prefix);
            prefix[self.prefix.len()..].copy_from_slice(&self.waiting[..missing]);
            let [_, length @ ..] = prefix;
            let length = u32::from_be_bytes(length) as usize;
            // tonic reads and ignores further messages of a single request, and nothing takes their permits.
            if !self.memory.is_of_stream() && !self.permits.is_empty() {
                return Poll::Ready(Err(Status::invalid_argument("the request has more than one message")));
            }
            // tonic refuses a message that is too long, without reading it.
            let reserved = if length > MESSAGE_BYTES_MAX { 0 } else { length };
            self.permits.push(ready!(self.memory.poll_reserve(cx, reserved))?);
            self.prefix.clear();
            // The pace depends on the length.
            self.deadline = None;
            (self.counter, self.items) = (RecordCounter::new(self.message, length), 0);
            if length > SMALL_MESSAGE_BYTES {
                self.left = length;
                return Poll::Ready(Ok(self.waiting.split_to(missing)));
            }
            (self.left, self.prefix_left) = (missing + length, missing);
        }
        let length = self.left.min(self.waiting.len());
        ready!(self.poll_reserve_for_records(cx, length))?;
        let data = self.waiting.split_to(length);
        self.left -= length;
        if self.left == 0 {
            self.deadline = None;
        }
        Poll::Ready(Ok(data))
    }

    /// Reserves memory for the records that start in the next `length` bytes.
    fn poll_reserve_for_records(&mut self, cx: &mut Context<'_>, length: usize) -> Poll<Result<(), Status>> {
        let bytes = match self.unreserved_bytes {
            Some(bytes) => bytes,
            None => {
                let prefix = std::mem::take(&mut self.prefix_left);
                // These are exempt, or have their memory already.
                let covered = self.items.max(EXEMPT_ITEMS);
                self.items += self.counter.count(&self.waiting[prefix..length])?;
                if self.items > PRODUCE_ITEMS_MAX {
                    return Poll::Ready(Err(Status::out_of_range(format!(
                        "the request has more than {PRODUCE_ITEMS_MAX} records and headers: send several requests, or \
                         an encoded batch"
                    ))));
                }
                *self.unreserved_bytes.insert(self.items.saturating_sub(covered) * ITEM_BYTES)
            }
        };
        if bytes > 0 {
            let permit = ready!(self.memory.poll_reserve(cx, bytes))?;
            self.permits.add_to_last(permit);
        }
        self.unreserved_bytes = None;
        Poll::Ready(Ok(()))
    }
}

impl<B> HttpBody for ArrivingBody<B>
where
    B: HttpBody<Data = Bytes, Error = Status> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if !self.waiting.is_empty() {
                return self.poll_data(cx).map(|data| Some(data.map(Frame::data)));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                // A stream may pause between two messages.
                if self.left == 0 && self.memory.is_of_stream() {
                    return Poll::Pending;
                }
                let missing = self.left.max(PREFIX_BYTES);
                let (_, timer) = self.deadline.get_or_insert_with(|| {
                    let deadline = ArrivalDeadline::new(missing);
                    (deadline, Box::pin(sleep_until(deadline.at())))
                });
                ready!(timer.as_mut().poll(cx));
                return Poll::Ready(Some(Err(Status::deadline_exceeded(too_slow()))));
            };
            match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        if let Some((deadline, timer)) = &mut self.deadline {
                            deadline.extend(data.len());
                            timer.as_mut().reset(deadline.at());
                        }
                        self.waiting = data;
                    }
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => return Poll::Ready(end),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{ARRIVAL_PAUSE_MAX, ARRIVAL_TIMEOUT};
    use std::future::poll_fn;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    /// A body that a test sends.
    struct SentBody(mpsc::UnboundedReceiver<Bytes>);

    impl HttpBody for SentBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.poll_recv(cx).map(|data| data.map(|data| Ok(Frame::data(data))))
        }
    }

    struct Arriving {
        send: mpsc::UnboundedSender<Bytes>,
        body: ArrivingBody<SentBody>,
        permits: MessagePermits,
    }

    fn client(budget: &MemoryBudget) -> ClientBudget {
        budget.client(&Principal::Anonymous, IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    fn stream(budget: &MemoryBudget) -> Arriving {
        arriving(MemoryPolicy::ReserveOrWait { budget: client(budget), waiting: None })
    }

    fn arriving(memory: MemoryPolicy) -> Arriving {
        let (send, sent) = mpsc::unbounded_channel();
        let permits = MessagePermits::default();
        let body = ArrivingBody::new(SentBody(sent), MessageType::PRODUCE_STREAM, memory, permits.clone());
        Arriving { send, body, permits }
    }

    fn message(len: usize) -> Vec<u8> {
        let length = u32::try_from(len).unwrap().to_be_bytes();
        // The first field, a number, again and again.
        let content = vec![8; len];
        [&[0][..], &length, &content].concat()
    }

    /// A message of a produce stream with this many empty records.
    fn empty_records(records: usize) -> Vec<u8> {
        use prost::Message;
        use varve_api::v1::{ProduceRecord, ProduceRequest, ProduceStreamRequest};

        let records = vec![ProduceRecord::default(); records];
        let batch = Some(ProduceRequest { records, ..Default::default() });
        let content = ProduceStreamRequest { request_id: 0, batch }.encode_to_vec();
        let length = u32::try_from(content.len()).unwrap().to_be_bytes();
        [&[0][..], &length, &content].concat()
    }

    impl Arriving {
        async fn next(&mut self) -> Option<Result<Bytes, Status>> {
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await?;
            Some(frame.map(|frame| frame.into_data().unwrap()))
        }

        /// The bytes that are passed on without waiting, if there are any.
        fn now(&mut self) -> Option<Bytes> {
            Some(self.next().now_or_never()??.unwrap())
        }
    }

    #[test]
    fn messages_arrive_unchanged_with_one_permit_each() {
        let lengths = [0, 1, 4, 100, 0, 3000, 7, 20, 5000];
        let sent: Vec<u8> = lengths.into_iter().flat_map(message).collect();
        for cut in [1, 2, 3, 5, 6, 7, 64, 999, sent.len()] {
            let budget = MemoryBudget::new(10_000);
            let mut arriving = stream(&budget);
            for piece in sent.chunks(cut) {
                arriving.send.send(Bytes::copy_from_slice(piece)).unwrap();
            }
            let mut received = Vec::new();
            while let Some(piece) = arriving.now() {
                received.extend_from_slice(&piece);
            }
            assert!(received == sent, "cut every {cut} bytes");
            for length in lengths {
                let before = budget.used_bytes();
                drop(arriving.permits.next());
                assert_eq!(before - budget.used_bytes(), length);
            }
            assert_eq!(budget.used_bytes(), 0);
        }
    }

    #[test]
    fn prefix_of_a_large_message_is_passed_on_alone() {
        let mut arriving = stream(&MemoryBudget::new(2 * SMALL_MESSAGE_BYTES));
        let small = message(SMALL_MESSAGE_BYTES);
        let large = message(SMALL_MESSAGE_BYTES + 1);
        arriving.send.send([small, large].concat().into()).unwrap();
        assert_eq!(arriving.now().unwrap().len(), PREFIX_BYTES + SMALL_MESSAGE_BYTES);
        drop(arriving.permits.next());
        assert_eq!(arriving.now().unwrap().len(), PREFIX_BYTES);
        assert_eq!(arriving.now().unwrap().len(), SMALL_MESSAGE_BYTES + 1);
    }

    #[test]
    fn no_memory_is_reserved_for_a_message_that_is_too_long() {
        let budget = MemoryBudget::new(100);
        let mut arriving = stream(&budget);
        arriving.send.send(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1])).unwrap();
        assert_eq!(arriving.now().unwrap().len(), PREFIX_BYTES);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn many_decoded_records_need_memory_too() {
        for records in [EXEMPT_ITEMS, EXEMPT_ITEMS + 1, 10_000] {
            let budget = MemoryBudget::new(64 * 1024 * 1024);
            let mut arriving = stream(&budget);
            let sent = empty_records(records);
            for piece in sent.chunks(999) {
                arriving.send.send(Bytes::copy_from_slice(piece)).unwrap();
            }
            let mut received = Vec::new();
            while let Some(piece) = arriving.now() {
                received.extend_from_slice(&piece);
            }
            assert!(received == sent);
            let decoded_bytes = records.saturating_sub(EXEMPT_ITEMS) * ITEM_BYTES;
            assert_eq!(budget.used_bytes(), sent.len() - PREFIX_BYTES + decoded_bytes);
            drop(arriving.permits.next());
            assert_eq!(budget.used_bytes(), 0);
        }
        let mut arriving = stream(&MemoryBudget::new(1024 * 1024 * 1024));
        arriving.send.send(empty_records(PRODUCE_ITEMS_MAX + 1).into()).unwrap();
        assert_eq!(arriving.now().unwrap().len(), PREFIX_BYTES);
        let refused = arriving.next().await.unwrap().unwrap_err();
        assert_eq!(refused.code(), tonic::Code::OutOfRange);
    }

    #[tokio::test]
    async fn message_waits_until_there_is_memory_for_all_of_it() {
        let budget = MemoryBudget::new(100);
        let mut first = stream(&budget);
        let mut second = stream(&budget);
        first.send.send(Bytes::copy_from_slice(&message(80)[..20])).unwrap();
        second.send.send(message(50).into()).unwrap();
        assert_eq!(first.now().unwrap().len(), 20);
        assert_eq!(second.now(), None);
        first.send.send(Bytes::copy_from_slice(&message(80)[20..])).unwrap();
        assert_eq!(first.now().unwrap().len(), 65);
        let permit = first.permits.next();
        assert_eq!(second.now(), None, "the first message is not answered yet");
        drop(permit);
        assert_eq!(second.now().unwrap().len(), 55);
    }

    #[tokio::test(start_paused = true)]
    async fn message_that_waits_too_long_for_memory_is_refused() {
        let budget = MemoryBudget::new(100);
        let _held = client(&budget).try_reserve(80).unwrap();
        let mut arriving = stream(&budget);
        arriving.send.send(message(50).into()).unwrap();
        let refused = timeout(2 * MEMORY_WAIT_MAX, arriving.next()).await.unwrap().unwrap().unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    }

    #[test]
    fn single_request_is_refused_without_memory() {
        let budget = client(&MemoryBudget::new(100));
        let permit = budget.try_reserve(50).unwrap();
        let waker = std::task::Waker::noop();
        let mut memory = MemoryPolicy::ReserveOrRefuse { budget, exempt_bytes: 10 };
        let mut reserve = |bytes| memory.poll_reserve(&mut Context::from_waker(waker), bytes);
        let Poll::Ready(Err(refused)) = reserve(60) else { panic!("there is not enough memory") };
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        // Requests for consumer groups need memory too.
        assert!(!refused.message().contains("produce"), "{refused}");
        assert!(matches!(reserve(10), Poll::Ready(Ok(None))));
        drop(permit);
        assert!(matches!(reserve(60), Poll::Ready(Ok(Some(_)))));
    }

    /// A client could otherwise send empty messages without an end, and the list of their permits would grow.
    #[tokio::test]
    async fn single_request_has_one_message() {
        let budget = MemoryBudget::new(100);
        let reserving = MemoryPolicy::ReserveOrRefuse { budget: client(&budget), exempt_bytes: 0 };
        for memory in [MemoryPolicy::SmallOnly, reserving] {
            let mut arriving = arriving(memory);
            arriving.send.send([message(3), message(0)].concat().into()).unwrap();
            assert_eq!(arriving.now().unwrap().len(), PREFIX_BYTES + 3);
            let refused = arriving.next().await.unwrap().unwrap_err();
            assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn message_that_has_begun_must_arrive_in_time() {
        let budget = MemoryBudget::new(100);
        let mut arriving = stream(&budget);
        let begun = Instant::now();
        arriving.send.send(message(80)[..20].to_vec().into()).unwrap();
        arriving.next().await.unwrap().unwrap();
        let late = arriving.next().await.unwrap().unwrap_err();
        assert_eq!(late.code(), tonic::Code::DeadlineExceeded);
        assert!(begun.elapsed() < 2 * ARRIVAL_PAUSE_MAX);
        drop(arriving);
        assert_eq!(budget.used_bytes(), 0);
        // There is no limit between two messages.
        let mut arriving = stream(&budget);
        arriving.send.send(message(80).into()).unwrap();
        arriving.next().await.unwrap().unwrap();
        assert!(tokio::time::timeout(2 * ARRIVAL_TIMEOUT, arriving.next()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn message_that_trickles_in_is_refused() {
        let budget = MemoryBudget::new(10_000);
        let mut arriving = stream(&budget);
        let send = arriving.send.clone();
        let begun = Instant::now();
        let sending = tokio::spawn(async move {
            let sent = message(10_000);
            let (prefix, content) = sent.split_at(PREFIX_BYTES);
            for part in [prefix].into_iter().chain(content.chunks(1)) {
                drop(send.send(Bytes::copy_from_slice(part)));
                tokio::time::sleep(ARRIVAL_PAUSE_MAX / 2).await;
            }
        });
        let late = loop {
            if let Err(late) = arriving.next().await.unwrap() {
                break late;
            }
        };
        assert_eq!(late.code(), tonic::Code::DeadlineExceeded);
        assert!(begun.elapsed() < 2 * ARRIVAL_PAUSE_MAX);
        sending.abort();
    }
}
