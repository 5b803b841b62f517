//! Serves HTTP/2 connections: gRPC requests, and the pages for operators.
//!
//! tonic's own server is not used, because it has only one maximum age and one set of limits for all connections.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::Request;
use varve_broker::users::Users;
use varve_env::net::BatchedWrites;
use varve_net::Connection;
use varve_tls::ReadInterceptor;

use super::StartupGate;
use crate::http::{Pages, WithPages};
use crate::limits::{
    CALLS_PER_CONNECTION_MAX, CONNECTION_AGE_GRACE, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX,
    HEADERS_BYTES_MAX, KEEPALIVE, RESPONSE_BUFFER_BYTES, SILENCE_MAX, STREAM_WINDOW_BYTES,
    UNAUTHENTICATED_CALLS_MAX, UNAUTHENTICATED_FRAME_BYTES_MAX, UNAUTHENTICATED_HEADERS_BYTES_MAX,
    UNAUTHENTICATED_WINDOW_BYTES, UNREAD_GRACE,
};
use crate::security::{
    Caller, ConnectInfo, ConnectionExpiry, Guard, PasswordLogin, ReadUntilLogin, Security,
};
use crate::telemetry::{Measured, RpcMetrics};

/// Time between the maximum age of a connection, when the server sends GOAWAY, and the advice to continue long streams
/// on another connection. Until the client has received GOAWAY, it would open them on the old one again.
const STREAM_MOVE_DELAY: Duration = Duration::from_secs(1);

/// Serves HTTP/2 connections. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct GrpcServer {
    /// What each request passes: pages, metrics and access control, and then the gRPC services.
    services: WithPages<Measured<Guard<StartupGate>>>,
    /// Set once the node has started.
    users: Arc<OnceLock<Users>>,
    connections: TaskTracker,
    /// Cancelled when the node stops.
    stop: CancellationToken,
}

impl GrpcServer {
    pub(crate) fn new(
        gate: StartupGate,
        security: Option<&Security>,
        metrics: RpcMetrics,
        pages: Pages,
    ) -> Self {
        let guarded =
            Guard::new(gate, security.map(|security| Arc::clone(&security.access)), pages.nodes.clone());
        let services = WithPages::new(Measured::new(guarded, metrics), pages);
        Self {
            services,
            users: Arc::default(),
            connections: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Accepts logins of these users from now on.
    pub(crate) fn set_users(&self, users: Users) {
        // A node starts once.
        drop(self.users.set(users));
    }

    /// Serves a connection in a task of its own. At the age `age_max` it accepts no more requests, so that the client
    /// connects again, and [`CONNECTION_AGE_GRACE`] later it ends, even if it still has streams. Only a call such as a
    /// backup, which can take hours, delays that.
    ///
    /// While the node stops, a new connection only serves probes and metrics, and gRPC requests are refused. If it were
    /// closed instead, the client would not know whether its first request was executed.
    pub(crate) fn serve(&self, mut connection: Connection, caller: Caller, age_max: Option<Duration>) {
        connection.set_first_read_timeout(SILENCE_MAX);
        // Only a connection with TLS can have this caller.
        let login = matches!(caller, Caller::Unidentified { .. })
            .then(|| PasswordLogin::new(Arc::clone(&self.users), &connection));
        let connection = ReadUntilLogin::new(login.clone()).intercept(connection);
        let stream = TokioIo::new(BatchedWrites::new(connection, RESPONSE_BUFFER_BYTES));
        let http2 = http2_for(&caller);
        let at_age = |more: Duration| ConnectionExpiry::at_age(age_max.map(|age_max| age_max + more));
        let expiry = at_age(Duration::ZERO);
        let end = at_age(CONNECTION_AGE_GRACE);
        let services = self.services.clone();
        let is_stopping = self.stop.is_cancelled();
        // Each poll takes a lock of the token, which connections should not share.
        let close = Arc::new(self.stop.child_token());
        let long_calls = TaskTracker::new();
        let info = ConnectInfo {
            caller,
            expiry: at_age(STREAM_MOVE_DELAY),
            opened_while_stopping: is_stopping,
            close: Arc::clone(&close),
            long_calls: long_calls.clone(),
        };
        let service = service_fn(move |request: Request<Incoming>| {
            let mut request = request.map(Body::new);
            // The services are always ready.
            match &login {
                Some(login) => login.call(request, info.clone(), services.clone()).left_future(),
                None => {
                    request.extensions_mut().insert(info.clone());
                    services.clone().call(request).right_future()
                }
            }
        });
        if is_stopping {
            drop(varve_env::spawn_task(http2.serve_connection(stream, service).map(drop)));
            return;
        }
        let stop = self.stop.clone();
        let serving = async move {
            let mut connection = pin!(http2.serve_connection(stream, service));
            let end = tokio::select! {
                biased;
                // Before the connection: a busy one can use up the task's budget, and Tokio's timers then stay pending.
                () = expiry.passed() => end,
                () = close.cancelled() => match stop.is_cancelled() {
                    true => end,
                    false => ConnectionExpiry::at_age(Some(UNREAD_GRACE)),
                },
                _ = &mut connection => return,
            };
            // Sends GOAWAY. Requests in progress continue.
            connection.as_mut().graceful_shutdown();
            let ended = async {
                end.passed().await;
                long_calls.close();
                if !long_calls.is_empty() {
                    close.run_until_cancelled(long_calls.wait()).await;
                    // The client has yet to receive the results.
                    tokio::time::sleep(UNREAD_GRACE).await;
                }
            };
            tokio::select! {
                biased;
                () = ended => {}
                _ = connection => {}
            }
        };
        drop(varve_env::spawn_task(self.connections.track_future(serving)));
    }

    /// Accepts no more requests, and returns once those in progress are complete and their connections have ended.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.connections.close();
        self.connections.wait().await;
    }
}

/// HTTP/2 with explicit limits, which are lower for clients that may not be served.
fn http2_for(caller: &Caller) -> http2::Builder<TokioExecutor> {
    let mut http2 = http2::Builder::new(TokioExecutor::new());
    http2.timer(TokioTimer::new()).keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE);
    match caller {
        // The client can log in. Until then, `PasswordLogin` limits its calls and its data.
        Caller::Unidentified { .. } => http2
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(UNAUTHENTICATED_FRAME_BYTES_MAX)
            .max_concurrent_streams(CALLS_PER_CONNECTION_MAX)
            .max_header_list_size(UNAUTHENTICATED_HEADERS_BYTES_MAX),
        Caller::OverLimit { .. } => http2
            .initial_stream_window_size(UNAUTHENTICATED_WINDOW_BYTES)
            .initial_connection_window_size(UNAUTHENTICATED_WINDOW_BYTES)
            .max_frame_size(UNAUTHENTICATED_FRAME_BYTES_MAX)
            .max_concurrent_streams(UNAUTHENTICATED_CALLS_MAX)
            .max_header_list_size(UNAUTHENTICATED_HEADERS_BYTES_MAX),
        Caller::Anonymous { .. } | Caller::Client { .. } | Caller::Node { .. } => http2
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_concurrent_streams(CALLS_PER_CONNECTION_MAX)
            .max_header_list_size(HEADERS_BYTES_MAX),
    };
    http2
}
