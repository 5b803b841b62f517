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
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use varve_env::net::{BoxStream, Listener, Network};
use varve_tls::{HandshakeError, ServerTls, VerifiedCertificate};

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
            Ok(Box::new(UntilRejected { stream, rejected }) as BoxStream)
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

/// A connection whose reads fail once the certificate of the other side is rejected. A node whose certificate was revoked
/// would otherwise continue to receive records.
struct UntilRejected<S> {
    stream: S,
    rejected: BoxFuture<'static, String>,
}

impl<S: AsyncRead + Unpin> AsyncRead for UntilRejected<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(reason) = self.rejected.poll_unpin(cx) {
            // Later reads fail too.
            self.rejected = std::future::ready(reason.clone()).boxed();
            return Poll::Ready(Err(HandshakeError::Untrusted { reason }.into_io()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for UntilRejected<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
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
