//! TLS connections to other nodes.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::PeerNetwork;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, ReadBuf};
use varve_env::net::{BoxStream, Listener, Network};
use varve_tls::{HandshakeError, ReadInterceptor, ServerTls, VerifiedCertificate};

/// Checks whether a certificate of the CA for nodes belongs to the node with this id. Returns the reason if
/// not.
pub type PeerCheck = Arc<dyn Fn(u64, &VerifiedCertificate) -> Result<(), String> + Send + Sync>;

/// Connects to other nodes as a peer, for a [`PeerClient`](crate::PeerClient).
#[derive(Clone)]
pub struct TlsPeerNetwork {
    network: Arc<dyn Network>,
    tls: ServerTls,
    check: PeerCheck,
    age_max: Option<Duration>,
}

impl TlsPeerNetwork {
    /// Uses the connections of `network`, and verifies nodes with `check`. The other nodes close connections at the age
    /// `age_max`, so that certificates are checked again.
    #[must_use]
    pub fn new(
        network: Arc<dyn Network>,
        tls: ServerTls,
        check: PeerCheck,
        age_max: Option<Duration>,
    ) -> Self {
        Self { network, tls, check, age_max }
    }
}

impl PeerNetwork for TlsPeerNetwork {
    fn connect_to(&self, node: u64, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move {
            let stream = self.network.connect(host_port).await?;
            let (stream, certificate) =
                self.tls.connect_as_peer(stream).await.map_err(HandshakeError::into_io)?;
            (self.check)(node, &certificate)
                .map_err(|reason| HandshakeError::Untrusted { reason }.into_io())?;
            let tls = self.tls.clone();
            let rejected = async move { tls.until_rejected(&certificate).await }.boxed();
            Ok(Box::new(UntilRejected(rejected).intercept(stream)) as BoxStream)
        }
        .boxed()
    }

    fn age_max(&self) -> Option<Duration> {
        self.age_max
    }
}

impl fmt::Debug for TlsPeerNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsPeerNetwork").field("tls", &self.tls).finish_non_exhaustive()
    }
}

/// Lets reads fail once the certificate of the other side is rejected. A node whose certificate was revoked would otherwise
/// continue to receive records.
struct UntilRejected(BoxFuture<'static, String>);

impl ReadInterceptor for UntilRejected {
    fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(reason) = self.0.poll_unpin(cx) {
            // Later reads fail too.
            self.0 = std::future::ready(reason.clone()).boxed();
            return Poll::Ready(Err(HandshakeError::Untrusted { reason }.into_io()));
        }
        stream.poll_read(cx, buf)
    }
}

/// Connects to the services of other nodes like a client, with this node's certificate.
#[derive(Clone, Debug)]
pub struct TlsClientNetwork {
    network: Arc<dyn Network>,
    tls: ServerTls,
}

impl TlsClientNetwork {
    /// Uses the connections of `network`.
    #[must_use]
    pub fn new(network: Arc<dyn Network>, tls: ServerTls) -> Self {
        Self { network, tls }
    }
}

impl Network for TlsClientNetwork {
    fn bind(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.network.bind(addr)
    }

    fn connect(&self, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move {
            let stream = self.network.connect(host_port.clone()).await?;
            let stream =
                self.tls.connect_as_client(&host_port, stream).await.map_err(HandshakeError::into_io)?;
            Ok(Box::new(stream) as BoxStream)
        }
        .boxed()
    }
}
