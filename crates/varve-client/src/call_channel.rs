//! The channel of a call, with its options and its span. Also counts the outstanding calls on a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt};
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tower::Service;
use varve_api::headers::{CLUSTER, DESCRIBE_ONLY, FORWARD, FORWARD_NEVER};
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::prost::Message;
use varve_api::{ProstCodec, Rpc, with_end_callback};
use varve_env::telemetry::{KeyValue, Span, SpanKind, Spans, TraceContext};

use crate::ClientBuilder;
use crate::password::Password;

/// A channel to one server, with the options of one call.
#[derive(Debug, Clone)]
pub(crate) struct CallChannel {
    channel: Channel,
    /// The cluster that the call is for, if it is known. A server of another cluster refuses it.
    cluster_id: Option<HeaderValue>,
    /// Whether the server may forward the call to another server.
    may_forward: bool,
    /// Whether the server refuses the call if it needs another permission than `describe`.
    describe_only: bool,
    /// The header with the user and password, if there is one.
    authorization: Option<HeaderValue>,
    spans: Spans,
    received_frames: Option<ReceivedFrames>,
}

impl CallChannel {
    /// For a call that any server accepts, and forwards if necessary.
    pub(crate) fn new(
        channel: Channel,
        cluster_id: Option<HeaderValue>,
        spans: Spans,
        options: &ClientBuilder,
    ) -> Self {
        Self {
            channel,
            cluster_id,
            may_forward: true,
            describe_only: options.describe_only,
            authorization: options.password.as_ref().map(Password::header),
            spans,
            received_frames: None,
        }
    }

    /// For a call that servers of other clusters accept, too.
    pub(crate) fn for_any_cluster(self) -> Self {
        Self { cluster_id: None, ..self }
    }

    /// Makes a server that cannot serve the call return an error, so that the client learns the right server.
    pub(crate) fn without_forwarding(self) -> Self {
        Self { may_forward: false, ..self }
    }

    /// Counts the frames of the response body in `received`.
    pub(crate) fn counting_frames(self, received: ReceivedFrames) -> Self {
        Self { received_frames: Some(received), ..self }
    }

    /// Sends a request to its RPC, and waits for the response.
    pub(crate) async fn send<R: Rpc>(self, request: R) -> Result<tonic::Response<R::Response>, Status> {
        let path = PathAndQuery::from_static(R::PATH);
        self.ready().await?.unary(tonic::Request::new(request), path, ProstCodec::default()).await
    }

    /// Sends a request to the RPC at `path`, which answers with a stream.
    pub(crate) async fn open_stream<R, M>(
        self,
        path: &'static str,
        request: R,
    ) -> Result<tonic::Response<Streaming<M>>, Status>
    where
        R: Message + 'static,
        M: Message + Default + 'static,
    {
        let path = PathAndQuery::from_static(path);
        self.ready().await?.server_streaming(tonic::Request::new(request), path, ProstCodec::default()).await
    }

    async fn ready(self) -> Result<Grpc<Self>, Status> {
        let mut grpc = Grpc::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))?;
        Ok(grpc)
    }
}

/// Counts the received frames of a response body. A large message has many frames. Over a slow link it takes long, but
/// the server is not silent meanwhile.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReceivedFrames(Arc<AtomicUsize>);

impl ReceivedFrames {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn count(self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            self.0.fetch_add(1, Ordering::Relaxed);
            frame
        }))
    }
}

impl Service<Request<Body>> for CallChannel {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = CallFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(id) = self.cluster_id.clone() {
            request.headers_mut().insert(HeaderName::from_static(CLUSTER), id);
        }
        if let Some(authorization) = self.authorization.clone() {
            request.headers_mut().insert(AUTHORIZATION, authorization);
        }
        if !self.may_forward {
            let name = HeaderName::from_static(FORWARD);
            request.headers_mut().insert(name, HeaderValue::from_static(FORWARD_NEVER));
        }
        if self.describe_only {
            request
                .headers_mut()
                .insert(HeaderName::from_static(DESCRIBE_ONLY), HeaderValue::from_static("true"));
        }
        let answer = call_with_span(&mut self.channel, &self.spans, request);
        match self.received_frames.clone() {
            Some(received) => {
                let counted =
                    async move { answer.await.map(|response| response.map(|body| received.count(body))) };
                Either::Right(counted.boxed())
            }
            None => answer,
        }
    }
}

/// Counts the outstanding calls on one connection, including streams.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallCounter(Arc<AtomicUsize>);

impl CallCounter {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self) -> OutstandingCall {
        self.0.fetch_add(1, Ordering::Relaxed);
        OutstandingCall(self.clone())
    }
}

/// Counts as an outstanding call until it is dropped.
#[derive(Debug)]
pub(crate) struct OutstandingCall(CallCounter);

impl Drop for OutstandingCall {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The future of a call, with or without a span.
pub(crate) type CallFuture = Either<
    <Channel as Service<Request<Body>>>::Future,
    BoxFuture<'static, Result<Response<Body>, tonic::transport::Error>>,
>;

/// Makes a call. If its trace is recorded, a span covers the call until the response body ends, and the
/// server's span becomes its child.
pub(crate) fn call_with_span(channel: &mut Channel, spans: &Spans, mut request: Request<Body>) -> CallFuture {
    let span = begin_span(spans, &request);
    let traceparent = span.context().map(TraceContext::to_traceparent);
    let Some(traceparent) = traceparent.and_then(|value| value.parse::<HeaderValue>().ok()) else {
        return Either::Left(channel.call(request));
    };
    request.headers_mut().insert(HeaderName::from_static(TraceContext::NAME), traceparent);
    let answer = channel.call(request);
    let traced = async move {
        let mut span = span;
        match answer.await {
            Ok(response) => {
                if let Some(status) = Status::from_header_map(response.headers()) {
                    end_span(&mut span, &status);
                }
                Ok(response.map(|body| with_end_callback(body, move |status| end_span(&mut span, status))))
            }
            Err(error) => {
                span.fail(|| error.to_string());
                Err(error)
            }
        }
    };
    Either::Right(traced.boxed())
}

fn begin_span(spans: &Spans, request: &Request<Body>) -> Span {
    if !spans.is_on() {
        return Span::none();
    }
    let parent = request.headers().get(TraceContext::NAME);
    let parent = parent.and_then(|value| TraceContext::parse(value.as_bytes()));
    let method = request.uri().path().trim_start_matches('/').to_owned();
    let mut span = spans.begin(method, SpanKind::Client, parent);
    span.set(|| KeyValue::new("rpc.system.name", "grpc"));
    let server = request.uri().authority();
    span.set(|| KeyValue::new("server.address", server.map(ToString::to_string).unwrap_or_default()));
    span
}

fn end_span(span: &mut Span, status: &Status) {
    if status.code() != Code::Ok {
        span.fail(|| format!("{:?}: {}", status.code(), status.message()));
    }
}
