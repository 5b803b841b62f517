//! Opens channels to servers, with connections over TCP or TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use varve_env::Blocking;
use varve_env::net::{BatchedWrites, BoxStream, Network};
use varve_tls::{ClientTls, HandshakeError, ReadInterceptor};
use varve_types::{ApiError, Reason};

use crate::ClientBuilder;
use crate::tls_detection::{AlertDetector, LastTlsRejection, PlaintextStream};

/// HTTP/2 flow control window of one stream, in bytes: enough for a fast read over a link with high latency.
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// HTTP/2 flow control window of a connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// Largest HTTP/2 frame accepted, in bytes. On loopback, reading is a quarter faster than with HTTP/2's default of
/// 16 KiB. Larger frames are not faster: tonic copies the first one of a message twice.
const FRAME_BYTES_MAX: u32 = 256 * 1024;
/// Size of the buffer in which small requests are collected and sent together, in bytes. It has room for about 64
/// requests with a record of 1 KiB.
const REQUEST_BUFFER_BYTES: usize = 80 * 1024;
/// Interval of keep-alive pings on a connection with outstanding calls.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Limit for the answer to a keep-alive ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a channel to one server. It connects on first use, and again after a connection is lost. `authority`
/// is the host and port as the user wrote it. It differs from `addr` if a name was resolved, and the server's
/// certificate must match it. `tls_rejection` receives the last rejection of a connection.
///
/// # Errors
/// If the address is invalid, or a password cannot be sent.
pub(crate) fn open(
    addr: &str,
    authority: &str,
    options: &ClientBuilder,
    tls_rejection: LastTlsRejection,
) -> Result<Channel, ApiError> {
    if let Some(password) = &options.password {
        password.check(options.tls.is_some())?;
    }
    let bad_addr = || ApiError::new(Reason::Unreachable, format!("server address {addr:?} is not host:port"));
    let scheme = if options.tls.is_some() { "https" } else { "http" };
    let origin: Uri = format!("{scheme}://{authority}").parse().map_err(|_| bad_addr())?;
    // Always `http`: for `https`, tonic requires its own TLS settings, but the connector does the handshake.
    let endpoint = Endpoint::from_shared(format!("http://{authority}")).map_err(|_| bad_addr())?;
    let endpoint = endpoint
        .origin(origin)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);

    let connector = Connector {
        addr: addr.to_owned(),
        authority: authority.to_owned(),
        timeout: options.connect_timeout,
        network: options.env.network.clone(),
        blocking: options.env.blocking,
        tls: options.tls.clone(),
        tls_rejection,
    };
    let connector = tower::service_fn(move |_: Uri| connector.clone().connect());
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Connects to one server.
#[derive(Clone)]
struct Connector {
    addr: String,
    authority: String,
    timeout: Duration,
    network: Arc<dyn Network>,
    blocking: Blocking,
    tls: Option<ClientTls>,
    tls_rejection: LastTlsRejection,
}

impl Connector {
    /// Connects within the timeout, TLS handshake included. The timeout of tonic's endpoint is not used, because
    /// its error would mean that the call may have been executed, although nothing was sent.
    fn connect(self) -> BoxFuture<'static, io::Result<TokioIo<BatchedWrites<BoxStream>>>> {
        Box::pin(async move {
            let connected = tokio::time::timeout(self.timeout, self.connect_once()).await;
            let stream = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
            Ok(TokioIo::new(BatchedWrites::new(stream, REQUEST_BUFFER_BYTES)))
        })
    }

    async fn connect_once(&self) -> io::Result<BoxStream> {
        self.tls_rejection.clear();
        let stream = self.network.connect(self.addr.clone()).await?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(PlaintextStream::new(stream, self.tls_rejection.clone())));
        };
        reload(self.blocking, tls.clone()).await;
        let stream = tls.connect(&self.authority, stream).await.map_err(handshake_error)?;
        Ok(Box::new(AlertDetector(self.tls_rejection.clone()).intercept(stream)))
    }
}

/// Reloads the TLS files, so that a long-running client uses renewed certificates. If the new files are
/// invalid, the old ones stay in use.
async fn reload(blocking: Blocking, tls: ClientTls) {
    if let Err(error) = blocking.run(move || tls.reload()).await {
        tracing::warn!(%error, "cannot reload the TLS files, keeping the old ones");
    }
}

/// Converts the error of a handshake. If the server closed the connection, the I/O error alone would not tell that
/// this happened during the handshake.
fn handshake_error(error: HandshakeError) -> io::Error {
    use io::ErrorKind as Kind;
    match &error {
        HandshakeError::Io { source }
            if matches!(source.kind(), Kind::UnexpectedEof | Kind::ConnectionReset | Kind::BrokenPipe) =>
        {
            io::Error::new(source.kind(), "the server closed the connection during the TLS handshake")
        }
        _ => error.into_io(),
    }
}
