//! Probes and metrics over HTTP: on the public port, by HTTP/1 and HTTP/2, and on the operations listener.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::{self, Write};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use varve_api::headers::CLUSTER;
use varve_authz::{Action, Object};
use varve_broker::access::{AccessControl, Subject, log_denial};
use varve_broker::{Checks, ClientBudget, MemoryBudget, NodeHealth, Principal, ReceiveLimit, with_memory};
use varve_env::net::Listener;
use varve_env::telemetry::{Exposition, Telemetry};
use varve_env::{Blocking, LogLimiter};

use crate::security::{Caller, ConnectInfo, ConnectionExpiry, PeerRegistry};

/// Longest time until the head of the next request has arrived. Prometheus keeps its connection between two scrapes,
/// which are usually a minute apart.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(75);

/// Longest time to answer a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Largest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// Connections of the operations listener that are open at the same time.
const OPS_CONNECTIONS_MAX: usize = 64;

/// Longest time that such a connection is open. Otherwise a client that does not read its answer could keep it open.
const OPS_CONNECTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause after the operations listener could not accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The pages of this module.
const PATHS: [&str; 4] = ["/livez", "/readyz", "/startupz", METRICS];
const METRICS: &str = "/metrics";

/// Further pages of the operations listener.
pub trait OpsPages: Send + Sync + fmt::Debug {
    /// Answers a request for a path that is neither a probe nor `/metrics`. The body of the request is not passed on.
    fn answer(&self, request: Request<Bytes>) -> BoxFuture<'_, Response<Bytes>>;
}

/// Counts the connections of the operations listener. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct OpsConnections(Arc<Semaphore>);

impl Default for OpsConnections {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(OPS_CONNECTIONS_MAX)))
    }
}

impl OpsConnections {
    pub(crate) fn open_count(&self) -> usize {
        OPS_CONNECTIONS_MAX.saturating_sub(self.0.available_permits())
    }
}

/// The pages for operators: probes and metrics. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct Pages {
    pub(crate) health: NodeHealth,
    /// The id of the cluster, once the node has started.
    pub(crate) cluster_id: Arc<OnceLock<String>>,
    pub(crate) telemetry: Telemetry,
    pub(crate) blocking: Blocking,
    /// The newest page of metrics. Locked while the next one is rendered.
    pub(crate) newest_metrics: Arc<Mutex<Option<MetricsPage>>>,
    /// The memory for responses that the clients of the public port have not received.
    pub(crate) responses: MemoryBudget,
    /// Decides who may read metrics on the public port, if the node has certificates.
    pub(crate) access: Option<Arc<AccessControl>>,
    /// The members of the cluster, which may read them too.
    pub(crate) nodes: PeerRegistry,
    /// Further pages, which only the operations listener serves.
    pub(crate) ops_pages: Option<Arc<dyn OpsPages>>,
}

/// A page of metrics, or the reason why there is none.
#[derive(Debug)]
pub(crate) struct MetricsPage {
    /// No value is older than this.
    begun: Instant,
    text: Result<Bytes, String>,
}

/// The client of a page.
#[derive(Clone, Debug)]
enum PageClient {
    /// Any client of the operations listener.
    Operator,
    /// A client of the public port, and how long it may take to receive a page. Over HTTP/1, the timeout of writes is
    /// enough.
    Caller(Caller, Option<ReceiveLimit>),
}

impl Pages {
    /// Serves a connection of the public port until it ends. After `age_max`, it is closed with the next answer, so
    /// that the client shows its certificate again.
    pub(crate) async fn serve_caller(
        self,
        connection: impl AsyncRead + AsyncWrite + Unpin,
        caller: Caller,
        age_max: Option<Duration>,
    ) {
        self.serve(connection, PageClient::Caller(caller, None), age_max).await;
    }

    /// Serves the operations listener without certificates. Never returns.
    ///
    /// Each connection is for one request. Beyond the limit, the oldest connection is closed, so that probes never wait
    /// for clients that send no request or do not read their answer.
    pub(crate) async fn serve_operators(self, listener: Box<dyn Listener>, connections: OpsConnections) {
        let mut failed = LogLimiter::default();
        // Oldest first.
        let mut open: VecDeque<AbortHandle> = VecDeque::new();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    open.retain(|connection| !connection.is_finished());
                    if connections.0.available_permits() == 0
                        && let Some(oldest) = open.pop_front()
                    {
                        oldest.abort();
                    }
                    // The semaphore is never closed.
                    let Ok(permit) = Arc::clone(&connections.0).acquire_owned().await else { return };
                    let pages = self.clone();
                    let task = varve_env::spawn_task(async move {
                        // With this age, the first answer closes the connection.
                        let age_max = Some(Duration::ZERO);
                        let serving = pages.serve(stream, PageClient::Operator, age_max);
                        tokio::time::timeout(OPS_CONNECTION_TIMEOUT, serving).await.ok();
                        drop(permit);
                    });
                    open.push_back(task.abort_handle());
                }
                Err(error) => {
                    if let Some(unreported) = failed.record() {
                        tracing::warn!(%error, unreported, "the operations listener cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves a connection until it ends, or until the first answer after `age_max`.
    async fn serve(
        self,
        connection: impl AsyncRead + AsyncWrite + Unpin,
        client: PageClient,
        age_max: Option<Duration>,
    ) {
        let expiry = ConnectionExpiry::at_age(age_max);
        let pages = &self;
        let client = &client;
        let service = service_fn(move |request: Request<Incoming>| async move {
            let path = request.uri().path();
            let mut response = match (&pages.ops_pages, client) {
                (Some(more), PageClient::Operator) if !PATHS.contains(&path) => {
                    more.answer(request.map(|_| Bytes::new())).await
                }
                _ => pages.answer(&request, client).await,
            };
            if expiry.has_passed() {
                // This also makes hyper close the connection.
                response.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(Full::new))
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(connection), service);
        drop(serving.await);
    }

    async fn answer<B>(&self, request: &Request<B>, client: &PageClient) -> Response<Bytes> {
        let is_misdirected = self.cluster_id.get().is_some_and(|id| is_for_another_cluster(request, id));
        let answer = async {
            match (request.method(), request.uri().path()) {
                // A forwarded port, for example, can lead to another cluster.
                (_, METRICS) if is_misdirected => {
                    text(StatusCode::MISDIRECTED_REQUEST, "this server belongs to another cluster\n")
                }
                (_, METRICS) if may_be_from_another_site(request, client) => {
                    text(StatusCode::FORBIDDEN, "a browser can only open this by the server's IP address\n")
                }
                (&Method::GET | &Method::HEAD, path) => self.page(path, client).await,
                _ => text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n"),
            }
        };
        let late = |_| text(StatusCode::SERVICE_UNAVAILABLE, "the answer took too long\n");
        tokio::time::timeout(ANSWER_TIMEOUT, answer).await.unwrap_or_else(late)
    }

    async fn page(&self, path: &str, client: &PageClient) -> Response<Bytes> {
        let checks = self.health.now();
        match path {
            "/livez" => probe(checks.is_alive(), &checks),
            "/readyz" => probe(checks.is_ready(), &checks),
            "/startupz" => probe(checks.has_started(), &checks),
            METRICS => match self.refusal(client).await {
                None => self.metrics(client).await,
                Some(refusal) => refusal,
            },
            _ => text(
                StatusCode::NOT_FOUND,
                "there are /livez, /readyz, /startupz and /metrics; the log is served by gRPC, which needs HTTP/2\n",
            ),
        }
    }

    /// Why a client may not read metrics: on the public port, it needs permission to describe the cluster.
    async fn refusal(&self, client: &PageClient) -> Option<Response<Bytes>> {
        let PageClient::Caller(caller, _) = client else { return None };
        match (caller, &self.access) {
            (Caller::Anonymous { .. }, None) => None,
            (Caller::Node { name, addr }, _) => {
                let reason = self.nodes.check_member(name).err()?;
                log_denial(name, *addr, "cluster", METRICS, reason);
                Some(text(StatusCode::FORBIDDEN, format!("{reason}\n")))
            }
            (Caller::Client { subject, addr }, Some(access)) => {
                let client = Subject { name: Arc::clone(subject), addr: *addr, access: Arc::clone(access) };
                let allowed = client.authorize(Action::Describe, Object::Cluster).await;
                allowed.err().map(|denied| text(StatusCode::FORBIDDEN, format!("{}\n", denied.message)))
            }
            (Caller::Unidentified { reason, addr }, _) => {
                log_denial("", *addr, "", METRICS, reason);
                Some(text(StatusCode::UNAUTHORIZED, format!("{reason}\n")))
            }
            (Caller::OverLimit { reason, .. }, _) => {
                Some(text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")))
            }
            (Caller::Client { .. } | Caller::Anonymous { .. }, _) => {
                Some(text(StatusCode::FORBIDDEN, "metrics need an encrypted connection\n"))
            }
        }
    }

    async fn metrics(&self, client: &PageClient) -> Response<Bytes> {
        let Some(exposition) = self.telemetry.exposition() else {
            return text(StatusCode::NOT_FOUND, "this server was started without metrics\n");
        };
        let page = match self.render_metrics(exposition).await {
            Ok(page) => page,
            Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        };
        // The operations listener has few connections, and each has one answer.
        let PageClient::Caller(caller, receive_limit) = client else {
            return respond(StatusCode::OK, PROMETHEUS, page);
        };
        let budget = self.budget_of(caller).with_receive_limit(receive_limit.clone());
        match budget.try_reserve(page.len()) {
            Some(memory) => respond(StatusCode::OK, PROMETHEUS, with_memory(page, memory)),
            None => text(StatusCode::SERVICE_UNAVAILABLE, "too many responses are unread: read them first\n"),
        }
    }

    /// Returns metrics that are not older than this call. One page is rendered at a time, and the calls that wait for
    /// it share the next one.
    async fn render_metrics(&self, exposition: Arc<dyn Exposition>) -> Result<Bytes, String> {
        let called = Instant::now();
        let mut newest = Arc::clone(&self.newest_metrics).lock_owned().await;
        if let Some(page) = newest.as_ref().filter(|page| page.begun >= called) {
            return page.text.clone();
        }
        let begun = Instant::now();
        // This continues even if the request is cancelled, and therefore owns the lock.
        let render = move || {
            let text = exposition.text().map(Bytes::from);
            *newest = Some(MetricsPage { begun, text: text.clone() });
            text
        };
        // Some values are read from files of the kernel.
        self.blocking.run(render).await
    }

    /// The part of the memory for responses that a client may use.
    fn budget_of(&self, caller: &Caller) -> ClientBudget {
        let principal = match (caller, &self.access) {
            (Caller::Client { subject, addr }, Some(access)) => access.principal(subject, *addr),
            _ => Principal::Anonymous,
        };
        self.responses.client(&principal, caller.addr().ip())
    }
}

/// Serves the pages on HTTP/2 connections too: it answers GET and HEAD itself, and passes all other requests to the
/// gRPC services, which only use POST.
#[derive(Clone, Debug)]
pub(crate) struct WithPages<S> {
    inner: S,
    /// Shared, because the server clones its services for each request.
    pages: Arc<Pages>,
}

impl<S> WithPages<S> {
    pub(crate) fn new(inner: S, pages: Pages) -> Self {
        Self { inner, pages: Arc::new(pages) }
    }
}

impl<S> Service<Request<Body>> for WithPages<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !matches!(request.method(), &Method::GET | &Method::HEAD) {
            return Either::Left(self.inner.call(request));
        }
        // Every connection of the listener has a caller.
        let client = |info: &ConnectInfo| PageClient::Caller(info.caller.clone(), Some(info.receive_limit()));
        let Some(client) = request.extensions().get::<ConnectInfo>().map(client) else {
            return Either::Left(self.inner.call(request));
        };
        let pages = Arc::clone(&self.pages);
        let (parts, _) = request.into_parts();
        Either::Right(Box::pin(async move {
            let request = Request::from_parts(parts, ());
            let response = pages.answer(&request, &client).await;
            // Over HTTP/2, hyper sends a body in response to HEAD too, which clients report as a protocol error.
            let is_head = request.method() == Method::HEAD;
            Ok(response.map(|page| if is_head { Body::empty() } else { Body::new(Full::new(page)) }))
        }))
    }
}

/// Whether a request names another cluster than this one.
pub(crate) fn is_for_another_cluster<B>(request: &Request<B>, cluster_id: &str) -> bool {
    request.headers().get(CLUSTER).is_some_and(|id| id != cluster_id)
}

/// Whether a page of another web site may have sent a request, through a name of that site which resolves to this machine
/// (DNS rebinding). Most scrapers do not send `Accept-Language`, but browsers always do. With TLS, browsers check that
/// the name belongs to this machine.
fn may_be_from_another_site<B>(request: &Request<B>, client: &PageClient) -> bool {
    let has_tls = !matches!(client, PageClient::Operator | PageClient::Caller(Caller::Anonymous { .. }, _));
    if has_tls || !request.headers().contains_key(header::ACCEPT_LANGUAGE) {
        return false;
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.and_then(|host| host.parse::<Authority>().ok());
    let is_foreign = |host: Authority| {
        let name = host.host().trim_start_matches('[').trim_end_matches(']');
        name != "localhost" && name.parse::<IpAddr>().is_err()
    };
    host.is_none_or(is_foreign)
}

/// One line for each check. The status is the result.
fn probe(is_ok: bool, checks: &Checks) -> Response<Bytes> {
    let mut body = String::new();
    for check in checks.all() {
        let line = match check.problem() {
            None => writeln!(body, "[+] {}", check.name),
            Some(problem) => writeln!(body, "[-] {}: {problem}", check.name),
        };
        line.expect("a String takes everything");
    }
    body.push_str(if is_ok { "ok\n" } else { "not ok\n" });
    text(if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, body)
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    respond(status, TEXT, body.into())
}

fn respond(status: StatusCode, kind: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::testing::readable_metrics;
    use futures::FutureExt;
    use http_body::Body as _;
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use varve_authz::{Authorizer, Model, Policy};
    use varve_env::net::{Network, TcpNetwork};

    fn access(policy: &str, telemetry: &Telemetry) -> Arc<AccessControl> {
        let policy = Policy::parse(Model::default(), "policy.csv", policy).unwrap();
        Arc::new(AccessControl::new(Authorizer::new(policy), telemetry))
    }

    fn pages(policy: Option<&str>) -> Pages {
        let telemetry = Telemetry::off();
        Pages {
            health: NodeHealth::default(),
            cluster_id: Arc::default(),
            access: policy.map(|policy| access(policy, &telemetry)),
            nodes: PeerRegistry::default(),
            telemetry,
            blocking: Blocking::Inline,
            newest_metrics: Arc::default(),
            responses: MemoryBudget::new(1024 * 1024),
            ops_pages: None,
        }
    }

    fn client(name: &str) -> PageClient {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        PageClient::Caller(Caller::Client { subject: name.into(), addr }, None)
    }

    #[tokio::test]
    async fn metrics_on_the_public_port_need_permission_to_describe_the_cluster() {
        let pages = pages(Some("p, watcher, *, describe\np, writer, *, produce\n"));
        let status = |client: PageClient| {
            let pages = pages.clone();
            async move { pages.refusal(&client).await.map(|refusal| refusal.status().as_u16()) }
        };
        assert_eq!(status(client("watcher")).await, None);
        assert_eq!(status(client("stranger")).await, Some(403));
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let nobody = Caller::Unidentified { reason: "give a certificate".into(), addr };
        assert_eq!(status(PageClient::Caller(nobody, None)).await, Some(401));
        assert_eq!(status(PageClient::Caller(Caller::Anonymous { addr }, None)).await, Some(403));
        assert_eq!(status(PageClient::Operator).await, None);
    }

    #[tokio::test]
    async fn denied_requests_for_metrics_are_counted() {
        let (_exporter, telemetry) = readable_metrics();
        let access = access("p, writer, events, produce\n", &telemetry);
        let pages = Pages { access: Some(access), telemetry, ..pages(None) };
        assert_eq!(pages.page(METRICS, &client("writer")).await.status(), StatusCode::FORBIDDEN);
        let metrics = pages.page(METRICS, &PageClient::Operator).await.into_body();
        let metrics = std::str::from_utf8(&metrics).unwrap();
        let denied = "varve_authorization_decisions_total{action=\"describe\",decision=\"deny\"} 1";
        assert!(metrics.lines().any(|line| line == denied), "{metrics}");
    }

    #[tokio::test]
    async fn unread_metrics_use_limited_memory() {
        let (_exporter, telemetry) = readable_metrics();
        let access = access("p, watcher, *, describe\n", &telemetry);
        let pages = Pages { access: Some(access), telemetry, ..pages(None) };
        let watcher = client("watcher");
        let page_bytes = pages.page(METRICS, &watcher).await.body().len();
        // Enough for one page.
        let pages = Pages { responses: MemoryBudget::new(page_bytes + page_bytes / 2), ..pages };
        let unread = pages.page(METRICS, &watcher).await;
        assert_eq!(unread.status(), StatusCode::OK);
        assert_eq!(pages.page(METRICS, &watcher).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(pages.page(METRICS, &PageClient::Operator).await.status(), StatusCode::OK);
        drop(unread);
        assert_eq!(pages.page(METRICS, &watcher).await.status(), StatusCode::OK);
    }

    /// Metrics that take until the test allows them.
    #[derive(Debug)]
    struct SlowMetrics {
        rendered: AtomicUsize,
        /// Disconnected when they are allowed.
        blocked: std::sync::Mutex<mpsc::Receiver<()>>,
    }

    impl Exposition for SlowMetrics {
        fn text(&self) -> Result<String, String> {
            self.blocked.lock().unwrap().recv().unwrap_err();
            self.rendered.fetch_add(1, Ordering::Relaxed);
            Ok(String::new())
        }
    }

    #[tokio::test]
    async fn requests_for_metrics_that_wait_share_a_page() {
        let (blocking, blocked) = mpsc::channel();
        let metrics = Arc::new(SlowMetrics { rendered: AtomicUsize::new(0), blocked: blocked.into() });
        let pages = Pages { blocking: Blocking::Pool, ..pages(None) };
        let mut requests = Vec::new();
        for _ in 0..10 {
            let mut request = Box::pin(pages.render_metrics(metrics.clone()));
            assert!(request.as_mut().now_or_never().is_none());
            requests.push(request);
        }
        drop(blocking);
        for page in futures::future::join_all(requests).await {
            page.unwrap();
        }
        // The first page was begun before the other requests arrived.
        assert_eq!(metrics.rendered.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn metrics_are_public_without_certificates() {
        let anonymous = Caller::Anonymous { addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)) };
        assert!(pages(None).refusal(&PageClient::Caller(anonymous, None)).await.is_none());
    }

    #[derive(Debug)]
    struct More;

    impl OpsPages for More {
        fn answer(&self, request: Request<Bytes>) -> BoxFuture<'_, Response<Bytes>> {
            let path = request.uri().path().to_owned();
            Box::pin(async move { Response::new(path.into()) })
        }
    }

    #[tokio::test]
    async fn operators_get_further_pages() {
        let pages = Pages { ops_pages: Some(Arc::new(More)), ..pages(None) };
        let get = async |path: &str, client: PageClient| {
            let (mut browser, connection) = tokio::io::duplex(4096);
            let serving = pages.clone().serve(connection, client, None);
            let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
            let mut response = String::new();
            let reading = async {
                browser.write_all(request.as_bytes()).await.unwrap();
                browser.read_to_string(&mut response).await.unwrap();
            };
            tokio::join!(serving, reading);
            response
        };
        assert!(get("/topics", PageClient::Operator).await.ends_with("\r\n\r\n/topics"));
        assert!(get("/livez", PageClient::Operator).await.ends_with("ok\n"));
        let anonymous = Caller::Anonymous { addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)) };
        assert!(get("/topics", PageClient::Caller(anonymous, None)).await.starts_with("HTTP/1.1 404"));
    }

    #[tokio::test]
    async fn pages_of_other_sites_cannot_read_metrics() {
        let (_exporter, telemetry) = readable_metrics();
        let pages = Pages { telemetry, ..pages(None) };
        let get = async |host: &str, is_browser: bool, client: &PageClient| {
            let mut request = Request::get(METRICS).header(header::HOST, host);
            if is_browser {
                request = request.header(header::ACCEPT_LANGUAGE, "en");
            }
            pages.answer(&request.body(()).unwrap(), client).await.status()
        };
        let anonymous = Caller::Anonymous { addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)) };
        for client in [PageClient::Operator, PageClient::Caller(anonymous, None)] {
            for host in ["127.0.0.1:8402", "[::1]:8402", "10.0.0.1", "localhost:8402"] {
                assert_eq!(get(host, true, &client).await, StatusCode::OK, "{host}");
            }
            for host in ["evil.example:8402", "127.0.0.1.evil.example", "localhost.evil.example:8402"] {
                assert_eq!(get(host, true, &client).await, StatusCode::FORBIDDEN, "{host}");
            }
            assert_eq!(get("varve-1:8402", false, &client).await, StatusCode::OK, "a scraper");
        }
    }

    #[tokio::test]
    async fn old_connection_is_closed_with_its_next_answer() {
        let (mut scraper, connection) = tokio::io::duplex(4096);
        let anonymous = Caller::Anonymous { addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)) };
        let serving = pages(None).serve_caller(connection, anonymous, Some(Duration::ZERO));
        let mut answer = String::new();
        let reading = async {
            scraper.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            scraper.read_to_string(&mut answer).await.unwrap();
        };
        tokio::join!(serving, reading);
        assert!(answer.contains("connection: close\r\n"), "{answer}");
    }

    /// A page that does not fit into the buffers of a connection.
    #[derive(Debug)]
    struct LargePage {
        text: Bytes,
        /// Has a permit for each request that has arrived.
        requests: Semaphore,
    }

    impl OpsPages for LargePage {
        fn answer(&self, _request: Request<Bytes>) -> BoxFuture<'_, Response<Bytes>> {
            self.requests.add_permits(1);
            let text = self.text.clone();
            Box::pin(async move { Response::new(text) })
        }
    }

    #[tokio::test]
    async fn clients_that_do_not_read_their_answer_do_not_delay_probes() {
        let listener = TcpNetwork.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let text = Bytes::from(vec![b'x'; 8 * 1024 * 1024]);
        let page = Arc::new(LargePage { text, requests: Semaphore::new(0) });
        let pages = Pages { ops_pages: Some(page.clone()), ..pages(None) };
        let serving = tokio::spawn(pages.serve_operators(listener, OpsConnections::default()));
        let mut clients = Vec::new();
        for _ in 0..OPS_CONNECTIONS_MAX {
            let mut client = TcpStream::connect(addr).await.unwrap();
            client.write_all(b"GET /large HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            clients.push(client);
        }
        let all_requests = page.requests.acquire_many(OPS_CONNECTIONS_MAX as u32);
        drop(tokio::time::timeout(REQUEST_TIMEOUT / 2, all_requests).await.unwrap().unwrap());
        let mut probe = TcpStream::connect(addr).await.unwrap();
        probe.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        let reading = probe.read_to_string(&mut answer);
        tokio::time::timeout(REQUEST_TIMEOUT / 2, reading).await.unwrap().unwrap();
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\nok\n"), "{answer}");
        serving.abort();
    }

    #[tokio::test]
    async fn probes_list_problems() {
        let pages = pages(None);
        let starting = pages.page("/readyz", &PageClient::Operator).await;
        assert_eq!(starting.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(starting.body().starts_with(b"[-] started: it is starting"), "{:?}", starting.body());
        assert_eq!(pages.page("/livez", &PageClient::Operator).await.status(), StatusCode::OK);
        pages.health.set_started();
        for probe in ["/readyz", "/startupz", "/livez"] {
            let answer = pages.page(probe, &PageClient::Operator).await;
            assert!(answer.status() == StatusCode::OK && answer.body().ends_with(b"\nok\n"), "{probe}");
        }
        pages.health.set_stopping();
        assert_eq!(
            pages.page("/readyz", &PageClient::Operator).await.status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
        assert_eq!(pages.page("/metrics", &PageClient::Operator).await.status(), StatusCode::NOT_FOUND);
    }

    /// Sends a request over HTTP/2 to the pages and a service.
    async fn send_http_2(method: Method, path: &str) -> Response<Body> {
        let service = tower::service_fn(|_: Request<Body>| async {
            Ok::<_, Infallible>(Response::new(Body::new("a service".to_owned())))
        });
        let caller = Caller::Anonymous { addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)) };
        let expiry = ConnectionExpiry::default();
        let connection = ConnectInfo {
            caller,
            expiry,
            opened_while_stopping: false,
            close: Arc::default(),
            long_calls: Default::default(),
        };
        let request = Request::builder().method(method).uri(path).extension(connection);
        let request = request.body(Body::empty()).unwrap();
        WithPages::new(service, pages(None)).call(request).await.unwrap()
    }

    #[tokio::test]
    async fn http_2_requests_reach_pages_by_get_and_services_by_post() {
        let status = async |method, path| send_http_2(method, path).await.status().as_u16();
        assert_eq!(status(Method::GET, "/livez").await, 200);
        assert_eq!(status(Method::GET, "/readyz").await, 503);
        assert_eq!(status(Method::GET, "/varve.v1.LogService/Produce").await, 404);
        assert_eq!(status(Method::POST, "/readyz").await, 200, "a service answered");
    }

    #[tokio::test]
    async fn http_2_response_to_head_has_no_body() {
        for (method, has_body) in [(Method::GET, true), (Method::HEAD, false)] {
            let response = send_http_2(method, "/livez").await;
            assert_eq!((response.status(), !response.body().is_end_stream()), (StatusCode::OK, has_body));
        }
    }
}
