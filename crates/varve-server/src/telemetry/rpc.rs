//! Measures every request: duration, errors, a span if it is traced, and a line in the log on request.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};
use varve_api::status::from_status;
use varve_api::with_end_callback;
use varve_authz::{RPCS, rpc_rule};
use varve_env::LogLimiter;
use varve_env::telemetry::{
    BoundHistogram, BoundUpDownGauge, Counter, Histogram, KeyValue, Span, SpanKind, Spans, Telemetry,
    TraceContext, UpDownGauge, catalogue,
};
use varve_types::Reason;

use crate::security::{Caller, ConnectInfo};

/// The name of unknown methods in metrics.
const OTHER: &str = "other";

/// The target of the log events for each request, at the level `debug`.
pub(crate) const REQUEST_LOG: &str = "varve::requests";

/// Errors that the cluster causes, not the client. The alerts have the same list
/// (`deploy/prometheus/varve.rules.yaml`).
const FAULTS: [Reason; 9] = [
    Reason::CommitUnknown,
    Reason::DataLoss,
    Reason::Deadline,
    Reason::DiskFull,
    Reason::Internal,
    Reason::NotInitialized,
    Reason::NoLeader,
    Reason::Overloaded,
    Reason::StorageStopped,
];

/// The metrics of requests. A clone is another handle.
#[derive(Clone)]
pub(crate) struct RpcMetrics(Arc<Inner>);

struct Inner {
    /// All methods, sorted by name.
    methods: Vec<MethodSeries>,
    duration: Histogram<f64>,
    active: UpDownGauge,
    errors: Counter<u64>,
    spans: Spans,
    /// Longer requests are logged, if this is set.
    slow: Option<Duration>,
    /// Limits the log messages about slow requests.
    slow_log: Mutex<LogLimiter>,
}

/// Number of gRPC status codes.
const CODES: usize = Code::Unauthenticated as usize + 1;

/// The series that every request of a method changes. They are bound to their labels at their first value.
struct MethodSeries {
    method: &'static str,
    active: OnceLock<BoundUpDownGauge>,
    /// By status code.
    durations: [OnceLock<BoundHistogram<f64>>; CODES],
}

impl MethodSeries {
    fn new(method: &'static str) -> Self {
        Self { method, active: OnceLock::new(), durations: Default::default() }
    }
}

impl RpcMetrics {
    /// Requests that take longer than `slow` are logged. `kafka_methods` are the names of the requests of Kafka's
    /// protocol.
    pub(crate) fn new(
        telemetry: &Telemetry,
        slow: Option<Duration>,
        kafka_methods: impl Iterator<Item = &'static str>,
    ) -> Self {
        let errors = telemetry.counter(&catalogue::ERRORS);
        // Prometheus computes no rate for the first error if the series does not start at 0.
        let methods = RPCS.iter().filter(|rpc| rpc.transfers_records()).map(|rpc| rpc.method);
        for (method, fault) in methods.flat_map(|method| FAULTS.map(|fault| (method, fault))) {
            errors.add(0, &[KeyValue::new("rpc.method", method), reason_label(fault)]);
        }
        let methods = RPCS.iter().map(|rpc| rpc.method).chain(kafka_methods).chain([OTHER]);
        let mut methods: Vec<_> = methods.map(MethodSeries::new).collect();
        methods.sort_unstable_by_key(|series| series.method);
        Self(Arc::new(Inner {
            methods,
            duration: telemetry.histogram(&catalogue::RPC_DURATION),
            active: telemetry.gauge(&catalogue::RPC_ACTIVE),
            errors,
            spans: telemetry.spans.clone(),
            slow,
            slow_log: Mutex::default(),
        }))
    }

    /// Counts an error that is a part of an answer.
    pub(crate) fn count_error(&self, method: &'static str, reason: Reason) {
        self.0.errors.add(1, &[KeyValue::new("rpc.method", method), reason_label(reason)]);
    }

    /// Logs a request, or a part of one, if it took too long. `detail` names the caller or the part.
    pub(crate) fn log_if_slow(
        &self,
        method: &'static str,
        took: Duration,
        detail: impl fmt::Display,
        trace: Option<TraceContext>,
    ) {
        let Some(slow) = self.0.slow.filter(|slow| took >= *slow) else { return };
        let due = self.0.slow_log.lock().unwrap_or_else(PoisonError::into_inner).record();
        if let Some(unreported) = due {
            let trace_id = trace.map(|trace| format!("{:032x}", trace.trace_id())).unwrap_or_default();
            tracing::warn!(
                target: "varve::slow", method, took_ms = took.as_millis() as u64, limit_ms = slow.as_millis() as u64, %detail, trace_id,
                unreported,
                "slow request"
            );
        }
    }

    fn begin(&self, path: &str, parent: Option<TraceContext>, caller: Option<Caller>) -> Measurement {
        let rule = rpc_rule(path);
        let (method, is_long_lived) = rule.map_or((OTHER, false), |rpc| (rpc.method, rpc.is_long_lived));
        self.begin_method("grpc", method, is_long_lived, parent, caller)
    }

    /// Begins to measure a request of Kafka's protocol.
    pub(crate) fn begin_kafka(
        &self,
        method: &'static str,
        is_long_lived: bool,
        caller: Caller,
    ) -> Measurement {
        self.begin_method("kafka", method, is_long_lived, None, Some(caller))
    }

    fn begin_method(
        &self,
        system: &'static str,
        method: &'static str,
        is_long_lived: bool,
        parent: Option<TraceContext>,
        caller: Option<Caller>,
    ) -> Measurement {
        let index = self.0.methods.binary_search_by_key(&method, |series| series.method);
        let index = index.expect("the list contains all methods");
        let mut span = self.0.spans.begin(method, SpanKind::Server, parent);
        span.set(|| KeyValue::new("rpc.system.name", system));
        let since = Instant::now();
        let measurement =
            Measurement { metrics: self.clone(), index, is_long_lived, since, span, caller, ended: false };
        measurement.change_active(1);
        measurement
    }
}

impl fmt::Debug for RpcMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RpcMetrics").field("slow", &self.0.slow).finish_non_exhaustive()
    }
}

fn reason_label(reason: Reason) -> KeyValue {
    KeyValue::new("reason", reason.name())
}

/// The measurement of a request in progress.
pub(crate) struct Measurement {
    metrics: RpcMetrics,
    /// The index of the method in [`Inner::methods`].
    index: usize,
    /// Whether it may wait for events: then it is never slow, and may be cancelled.
    is_long_lived: bool,
    since: Instant,
    span: Span,
    caller: Option<Caller>,
    ended: bool,
}

impl Measurement {
    /// The request has ended without a status: its answer contains the errors, which are counted separately.
    pub(crate) fn succeed(&mut self) {
        self.end(&Status::ok(""));
    }

    /// The request has ended with a status. Only the first call has an effect.
    fn end(&mut self, status: &Status) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        let Inner { methods, duration, errors, .. } = &*self.metrics.0;
        let series = &methods[self.index];
        let method = series.method;
        let took = self.since.elapsed();
        let code = || KeyValue::new("rpc.response.status_code", code_name(status.code()));
        let bind = || duration.bind(&[KeyValue::new("rpc.method", method), code()]);
        series.durations[status.code() as usize].get_or_init(bind).record(took.as_secs_f64());
        self.span.set(code);
        // It is no error if a client cancels a request that waits for events, or loses its connection. tonic reports a
        // lost connection as UNKNOWN, and services do not use that code for such requests.
        let is_cancelled = matches!(status.code(), Code::Cancelled | Code::Unknown) && self.is_long_lived;
        if status.code() != Code::Ok && !is_cancelled {
            errors.add(1, &[KeyValue::new("rpc.method", method), reason_label(from_status(status).reason)]);
            self.span.fail(|| status.message().to_owned());
        }
        let caller = CallerName(self.caller.as_ref());
        tracing::debug!(
            target: REQUEST_LOG, method, %caller, status = code_name(status.code()), took_us = took.as_micros() as u64,
            error = (status.code() != Code::Ok).then(|| status.message()),
            "request"
        );
        if !self.is_long_lived {
            self.metrics.log_if_slow(method, took, caller, self.span.context());
        }
    }

    /// Changes the number of requests in progress.
    fn change_active(&self, change: i64) {
        let Inner { methods, active, .. } = &*self.metrics.0;
        let series = &methods[self.index];
        let bind = || active.bind(&[KeyValue::new("rpc.method", series.method)]);
        series.active.get_or_init(bind).add(change);
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        // If the request has not ended before, its client has cancelled it.
        self.end(&Status::cancelled("the client has cancelled the request"));
        self.change_active(-1);
    }
}

/// The caller as the log names it.
struct CallerName<'a>(Option<&'a Caller>);

impl fmt::Display for CallerName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(Caller::Client { subject, addr }) => write!(f, "{subject} at {addr}"),
            Some(Caller::Node { name, addr }) => write!(f, "node {name} at {addr}"),
            Some(Caller::Unidentified { addr, .. }) => write!(f, "an unidentified client at {addr}"),
            Some(Caller::OverLimit { addr, .. } | Caller::Anonymous { addr }) => {
                write!(f, "a client at {addr}")
            }
            None => f.write_str("a client"),
        }
    }
}

/// The name in `google.rpc.Code`.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// A service whose requests are measured.
#[derive(Clone, Debug)]
pub(crate) struct Measured<S> {
    inner: S,
    metrics: RpcMetrics,
}

impl<S> Measured<S> {
    pub(crate) fn new(inner: S, metrics: RpcMetrics) -> Self {
        Self { inner, metrics }
    }
}

impl<S> Service<Request<Body>> for Measured<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Unpin,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = MeasuredAnswer<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let caller = request.extensions().get::<ConnectInfo>().map(|info| info.caller.clone());
        // The access guard runs later. Without this check, any client could record any number of spans.
        let is_identified = !matches!(caller, Some(Caller::Unidentified { .. }));
        let parent = request.headers().get(TraceContext::NAME).filter(|_| is_identified);
        let parent = parent.and_then(|value| TraceContext::parse(value.as_bytes()));
        let measurement = self.metrics.begin(request.uri().path(), parent, caller);
        if let Some(trace) = measurement.span.context() {
            request.extensions_mut().insert(trace);
        }
        MeasuredAnswer { answer: self.inner.call(request), measurement: Some(measurement) }
    }
}

/// The answer to a measured request.
pub(crate) struct MeasuredAnswer<F> {
    answer: F,
    /// Moved to the body of the answer, which ends it.
    measurement: Option<Measurement>,
}

impl<F> Future for MeasuredAnswer<F>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Unpin,
{
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.answer).poll(cx))?;
        let Some(mut measurement) = self.measurement.take() else { return Poll::Ready(Ok(response)) };
        if let Some(status) = Status::from_header_map(response.headers()) {
            measurement.end(&status);
            return Poll::Ready(Ok(response));
        }
        Poll::Ready(Ok(response.map(|body| with_end_callback(body, move |status| measurement.end(status)))))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use crate::export::testing::readable_metrics;
    use varve_env::telemetry::{SpanRecord, SpanSink};

    use super::*;
    use crate::security::ConnectionExpiry;

    /// The alerting rules of the distribution.
    const RULES: &str = include_str!("../../../../deploy/prometheus/varve.rules.yaml");

    #[test]
    fn alerting_rules_list_the_same_faults() {
        let names = FAULTS.map(Reason::name).join("|");
        assert!(RULES.contains(&format!("reason=~\"{names}\"")), "{names}");
    }

    #[tokio::test]
    async fn series_are_exported_from_their_first_value() {
        let (_exporter, telemetry) = readable_metrics();
        let metrics = RpcMetrics::new(&telemetry, None, ["kafka/Fetch", "kafka/Produce"].into_iter());
        for path in ["/varve.v1.LogService/Produce", "/varve.v1.LogService/Produce", "/no.Service/Method"] {
            metrics.begin(path, None, None).succeed();
        }
        let caller = Caller::Anonymous { addr: SocketAddr::from(([127, 0, 0, 1], 1)) };
        drop(metrics.begin_kafka("kafka/Produce", false, caller.clone()));
        let _in_progress = metrics.begin_kafka("kafka/Produce", false, caller);

        let text = telemetry.exposition().unwrap().text().unwrap();
        let series = |name: &str| -> Vec<&str> {
            let mut series: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(name)).collect();
            series.sort_unstable();
            series
        };
        assert_eq!(
            series("rpc_server_call_duration_seconds_count"),
            [
                r#"{rpc_method="kafka/Produce",rpc_response_status_code="CANCELLED"} 1"#,
                r#"{rpc_method="other",rpc_response_status_code="OK"} 1"#,
                r#"{rpc_method="varve.v1.LogService/Produce",rpc_response_status_code="OK"} 2"#,
            ]
        );
        assert_eq!(
            series("varve_rpc_active"),
            [
                r#"{rpc_method="kafka/Produce"} 1"#,
                r#"{rpc_method="other"} 0"#,
                r#"{rpc_method="varve.v1.LogService/Produce"} 0"#,
            ]
        );
    }

    #[derive(Debug, Default)]
    struct SpanCount(AtomicUsize);

    impl SpanSink for SpanCount {
        fn take(&self, _: SpanRecord) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn only_traces_of_identified_clients_are_continued() {
        let recorded = Arc::new(SpanCount::default());
        let mut telemetry = Telemetry::off();
        telemetry.spans = Spans::new(Arc::clone(&recorded) as Arc<dyn SpanSink>, 0.0);
        let service = tower::service_fn(|_: Request<Body>| {
            std::future::ready(Ok::<_, Infallible>(Response::new(Body::empty())))
        });
        let mut measured = Measured::new(service, RpcMetrics::new(&telemetry, None, std::iter::empty()));
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let unidentified = Caller::Unidentified { reason: "give a certificate".into(), addr };
        let identified = Caller::Client { subject: "alice".into(), addr };
        for (caller, spans) in [(unidentified, 0), (identified, 1)] {
            let expiry = ConnectionExpiry::default();
            let connection = ConnectInfo {
                caller,
                expiry,
                opened_while_stopping: false,
                close: Arc::default(),
                long_calls: Default::default(),
            };
            let trace = TraceContext::new(7, 9).unwrap().to_traceparent();
            let request = Request::post("/varve.v1.LogService/Produce").header(TraceContext::NAME, trace);
            let request = request.extension(connection).body(Body::empty()).unwrap();
            drop(measured.call(request).await.unwrap());
            assert_eq!(recorded.0.load(Ordering::Relaxed), spans);
        }
    }
}
