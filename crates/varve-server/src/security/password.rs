//! Logins of gRPC clients without a certificate, by the header `authorization: Basic` (RFC 7617).
//!
//! The first such header of a connection is checked like a login by SASL PLAIN. Later requests repeat it, and are only
//! compared with it. The result is a [`Caller`], as for a certificate.
//!
//! The limits of an HTTP/2 connection are set before its first request, so they have to be those of a client that has
//! logged in. Until it has, [`ReadUntilLogin`] and [`UNAUTHENTICATED_CALLS_MAX`] bound its memory instead.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use subtle::ConstantTimeEq;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service;
use varve_api::status::to_status;
use varve_broker::access::log_denial;
use varve_broker::error::overloaded;
use varve_broker::users::{Login, LoginError, LoginStep, Mechanism, Users};
use varve_broker::with_memory;
use varve_net::{Connection, ConnectionSlot};
use varve_tls::ReadInterceptor;

use super::{Caller, ConnectInfo, close_when_revoked};
use crate::limits::UNAUTHENTICATED_CALLS_MAX;

/// Bytes that are read at a time before a login. They contain at most about 20 requests.
const READ_BYTES: usize = 256;

/// The pause after each such read, in which HTTP/2 passes on these requests.
const READ_PAUSE: Duration = Duration::from_millis(1);

/// The result of a login, which all requests of its connection wait for.
type LoginResult = Shared<BoxFuture<'static, Caller>>;

/// The login of an HTTP/2 connection with TLS whose client is not identified. After a failure, the client has to
/// connect again. This has no `Debug`, because it contains the password.
pub(crate) struct PasswordLogin {
    /// Set once the node has started.
    users: Arc<OnceLock<Users>>,
    addr: SocketAddr,
    slot: ConnectionSlot,
    /// Closes the connection at once.
    close: CancellationToken,
    /// The first `authorization` header, and its result.
    first: OnceLock<(HeaderValue, LoginResult)>,
    /// Limits the calls that are not those of a user.
    unauthenticated_calls: Arc<Semaphore>,
}

impl PasswordLogin {
    pub(crate) fn new(users: Arc<OnceLock<Users>>, connection: &Connection) -> Arc<Self> {
        Arc::new(Self {
            users,
            addr: connection.peer_addr(),
            slot: connection.slot(),
            close: connection.close_token(),
            first: OnceLock::new(),
            unauthenticated_calls: Arc::new(Semaphore::new(UNAUTHENTICATED_CALLS_MAX as usize)),
        })
    }

    /// Passes a request to `services`, with the caller that its header proves. Without the header, it keeps the caller in
    /// `info`, even after a login: a proxy can send the requests of several clients over one connection.
    pub(crate) fn call<S>(
        &self,
        mut request: Request<Body>,
        mut info: ConnectInfo,
        mut services: S,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
            + Send
            + 'static,
    {
        // Removed, so that no service can log it.
        let login = request.headers_mut().remove(AUTHORIZATION).map(|header| self.result_for(&header));
        let unauthenticated_calls = Arc::clone(&self.unauthenticated_calls);
        Box::pin(async move {
            if let Some(login) = login {
                info.caller = login.await;
                if matches!(info.caller, Caller::Client { .. }) {
                    request.extensions_mut().insert(info);
                    return services.call(request).await;
                }
                info.close.cancel();
            }
            let Ok(permit) = unauthenticated_calls.try_acquire_owned() else {
                return Ok(too_many_calls(request.method()));
            };
            request.extensions_mut().insert(info);
            let response = services.call(request).await?;
            // The call counts until all of its response is sent.
            let permit = Arc::new(permit);
            Ok(response.map(|body| {
                let counted = move |data| with_memory(data, Arc::clone(&permit));
                Body::new(body.map_frame(move |frame| frame.map_data(&counted)))
            }))
        })
    }

    /// Starts the login if this is the first header of the connection.
    fn result_for(&self, header: &HeaderValue) -> LoginResult {
        let (first, result) = self.first.get_or_init(|| (header.clone(), self.log_in(header)));
        if first.as_bytes().ct_eq(header.as_bytes()).into() {
            return result.clone();
        }
        let reason = "this connection was opened with another user or password: open a new one".into();
        std::future::ready(Caller::Unidentified { reason, addr: self.addr }).boxed().shared()
    }

    fn log_in(&self, header: &HeaderValue) -> LoginResult {
        let message = plain_message(header);
        let users = self.users.get().cloned();
        let addr = self.addr;
        let slot = self.slot.clone();
        let close = self.close.clone();
        // The password may be right, so the client gets an error after which it tries again.
        let try_again = move |reason: &str| Caller::OverLimit { reason: reason.into(), addr };
        let refused = move |reason: &str| Caller::Unidentified { reason: reason.into(), addr };
        let login = async move {
            let Some(message) = message else {
                return refused("the header authorization must be Basic, and USER:PASSWORD in base64");
            };
            let Some(users) = users else {
                return try_again("this server is starting, and cannot check passwords yet: try again");
            };
            let mut login = Login::new(users.clone(), Mechanism::Plain, addr);
            // The connection is not read meanwhile, and would not notice that it was closed to make room for others.
            let account = match close.run_until_cancelled(login.step(&message)).await {
                Some(Ok(LoginStep::Done { account, .. })) => account,
                Some(Ok(LoginStep::Continue(_))) | None => return try_again("the login has not ended"),
                Some(Err(error)) => {
                    let reason = error.report(addr, "login by password");
                    return if error == LoginError::Throttled { try_again(reason) } else { refused(reason) };
                }
            };
            let subject = Arc::clone(&account.name);
            if let Err(limit) = slot.admit(&subject) {
                let reason = limit.to_string();
                log_denial(&subject, addr, "cluster", "connect", &reason);
                return try_again(&reason);
            }
            let changed = async move { users.until_changed(&account).await };
            close_when_revoked(close, Arc::clone(&subject), addr, changed);
            Caller::Client { subject, addr }
        };
        let result = login.boxed().shared();
        // Otherwise a client could cancel its request and stall its connection, and its login would block those of
        // other clients.
        drop(varve_env::spawn_task(result.clone().map(drop)));
        result
    }
}

/// Converts the value of an `authorization` header to the message of SASL PLAIN. Returns `None` if it is malformed.
fn plain_message(header: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("Basic") {
        return None;
    }
    let decoded = String::from_utf8(BASE64.decode(encoded.trim_start()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    Some(format!("\0{user}\0{password}").into_bytes())
}

/// The answer to a call beyond [`UNAUTHENTICATED_CALLS_MAX`]. It has no body, which a client could leave unread.
fn too_many_calls(method: &Method) -> Response<Body> {
    let message = "too many calls without a certificate or password are in progress on this connection";
    let mut response = to_status(overloaded("unauthenticated-calls", message)).into_http();
    // The status of gRPC's errors is 200, which would mean success for a probe.
    if method != Method::POST {
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    response
}

/// Reads a connection in small pieces until its client has logged in, and not at all while the password is checked.
/// Requests that wait for the login therefore stay in the socket.
pub(crate) struct ReadUntilLogin {
    /// `None` once the client is identified.
    login: Option<Arc<PasswordLogin>>,
    /// This handle of the result wakes the reader.
    result: Option<LoginResult>,
    pause: Pin<Box<Sleep>>,
}

impl ReadUntilLogin {
    /// Without `login`, reads are not limited.
    pub(crate) fn new(login: Option<Arc<PasswordLogin>>) -> Self {
        Self { login, result: None, pause: Box::pin(sleep(Duration::ZERO)) }
    }

    /// Waits while a password is checked, and returns whether the client is identified.
    fn poll_is_identified(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let Some(login) = &self.login else { return Poll::Ready(true) };
        let Some((_, result)) = login.first.get() else { return Poll::Ready(false) };
        let caller = ready!(self.result.get_or_insert_with(|| result.clone()).poll_unpin(cx));
        self.result = None;
        if matches!(caller, Caller::Client { .. }) {
            self.login = None;
        }
        Poll::Ready(self.login.is_none())
    }
}

impl ReadInterceptor for ReadUntilLogin {
    fn poll_read(
        &mut self,
        mut stream: Pin<&mut (impl AsyncRead + AsyncWrite)>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if ready!(self.poll_is_identified(cx)) {
            return stream.poll_read(cx, buf);
        }
        // Otherwise a client that reads nothing would make HTTP/2 keep a refusal for each of its 1,024 streams.
        ready!(stream.as_mut().poll_flush(cx))?;
        ready!(self.pause.poll_unpin(cx));
        let mut piece = ReadBuf::new(buf.initialize_unfilled_to(READ_BYTES.min(buf.remaining())));
        ready!(stream.poll_read(cx, &mut piece))?;
        let bytes = piece.filled().len();
        buf.advance(bytes);
        self.pause.as_mut().reset(Instant::now() + READ_PAUSE);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::channel::oneshot;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex, join, repeat};
    use tokio::net::TcpStream;
    use tokio::time::timeout;
    use varve_env::net::{Network, TcpNetwork};
    use varve_net::{Mux, MuxLimits};

    use super::*;

    #[test]
    fn only_basic_headers_are_converted() {
        let convert = |header: &'static str| plain_message(&HeaderValue::from_static(header));
        // alice:a:b
        assert_eq!(convert("Basic YWxpY2U6YTpi").as_deref(), Some(&b"\0alice\0a:b"[..]));
        assert_eq!(convert("basic  YWxpY2U6YTpi"), convert("Basic YWxpY2U6YTpi"));
        for malformed in ["", "Basic", "Basic !", "Basic YWxpY2U=", "Bearer YWxpY2U6YTpi"] {
            assert_eq!(convert(malformed), None, "{malformed}");
        }
    }

    #[tokio::test]
    async fn little_is_read_before_a_login_and_nothing_during_it() {
        let listener = TcpNetwork.bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let mut port = Mux::start(listener, MuxLimits::default(), None).unwrap();
        let mut client = TcpStream::connect(port.local_addr()).await.unwrap();
        client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        let connection = port.next().await.unwrap().connection;
        let login = PasswordLogin::new(Arc::default(), &connection);
        let (answers, mut unread) = duplex(1);
        let stream = join(repeat(0), BufWriter::new(answers));
        let mut stream = ReadUntilLogin::new(Some(Arc::clone(&login))).intercept(stream);
        let mut buffer = [0; 4 * READ_BYTES];
        // Nothing is read while an answer cannot be sent.
        stream.write_all(b"no").await.unwrap();
        timeout(20 * READ_PAUSE, stream.read(&mut buffer)).await.unwrap_err();
        unread.read_u8().await.unwrap();
        assert_eq!(stream.read(&mut buffer).await.unwrap(), READ_BYTES);

        let (logged_in, result) = oneshot::channel();
        let result = result.map(Result::unwrap).boxed().shared();
        login.first.get_or_init(|| (HeaderValue::from_static(""), result));
        timeout(20 * READ_PAUSE, stream.read(&mut buffer)).await.unwrap_err();
        logged_in.send(Caller::Client { subject: "alice".into(), addr: login.addr }).unwrap();
        assert_eq!(stream.read(&mut buffer).await.unwrap(), buffer.len());
    }
}
