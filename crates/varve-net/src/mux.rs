//! The listener: accepts connections and detects their protocols.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{FutureExt, Stream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use varve_env::LogLimiter;
use varve_env::net::{BoxStream, Listener};
use varve_tls::{ServerTls, VerifiedCertificate};

use crate::connection::{ConnectionPermits, ConnectionStats, RejectReason};
use crate::protocol::{Detected, Protocol, Rejection, detect};
use crate::{Connection, ConnectionSlot, Security};

/// Initial pause after accepting fails for lack of file handles or memory.
const ACCEPT_BACKOFF_MIN: Duration = Duration::from_millis(10);

/// Maximum pause. Each pause doubles the previous one.
const ACCEPT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The limits of a [`Mux`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MuxLimits {
    /// Limit of open connections, from clients and nodes together. Further connections are closed. One client with a
    /// certificate or user can have at most half of those that are not reserved.
    pub connections_max: usize,
    /// Connections reserved for other nodes of the cluster, so that clients cannot lock them out; at most half of all.
    pub peers_reserved: usize,
    /// Limit of pending connections, which are not included in `connections_max`: their protocol is not detected yet,
    /// or the client has not authenticated. Beyond it, the oldest connection of the host with the most of them is
    /// closed. After a restart, thousands of clients connect at the same time.
    pub pending_max: usize,
    /// Timeout of a TLS handshake, and then for the first byte of a client. Kafka's Java consumer connects to all
    /// servers at once, but continues the handshake and sends its first request only when the application asks for
    /// records again, which may take minutes. `pending_max` bounds how many connections wait.
    pub first_byte_timeout: Duration,
    /// Timeout of the detection of the protocol after the first byte.
    pub preface_timeout: Duration,
}

impl Default for MuxLimits {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            peers_reserved: 256,
            pending_max: 4_096,
            first_byte_timeout: Duration::from_secs(10 * 60),
            preface_timeout: Duration::from_secs(5),
        }
    }
}

impl MuxLimits {
    /// Limit of connections from clients.
    fn clients_max(&self) -> usize {
        self.connections_max - self.peers_reserved.min(self.connections_max / 2)
    }
}

/// Limit of detected connections that wait to be taken from the stream.
const READY_MAX: usize = 16;

/// Limit of consecutive connections that are aborted before they are accepted. More suggest a problem with the
/// listener.
const ABORTED_MAX: u32 = 64;

/// Recognizes the certificates of nodes of this cluster.
pub type NodeCheck = Arc<dyn Fn(&VerifiedCertificate) -> bool + Send + Sync>;

/// An accepted connection and its protocol.
#[derive(Debug)]
pub struct Incoming {
    /// The detected protocol.
    pub protocol: Protocol,
    /// The connection. All of its bytes are still to be read.
    pub connection: Connection,
}

/// Accepts connections on one port and detects their protocols. A stream of [`Incoming`].
///
/// Dropping it closes the port and the pending connections ([`MuxLimits::pending_max`]). Other connections stay open.
#[derive(Debug)]
pub struct Mux {
    ready: mpsc::Receiver<Incoming>,
    local_addr: SocketAddr,
    close: CancellationToken,
    accepting: AbortHandle,
    stats: ConnectionStats,
}

impl Mux {
    /// Starts accepting connections; with `tls`, only TLS connections. The [`NodeCheck`] decides which certificates may
    /// use the connections that are reserved for nodes. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// If the listener has no local address.
    pub fn start(
        listener: Box<dyn Listener>,
        limits: MuxLimits,
        tls: Option<(ServerTls, NodeCheck)>,
    ) -> io::Result<Self> {
        let local_addr = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(READY_MAX);
        let close = CancellationToken::new();
        let stats = ConnectionStats::default();
        let acceptor = Arc::new(Acceptor {
            limits,
            tls,
            rejection_log: Mutex::default(),
            permits: Arc::new(ConnectionPermits::new(
                limits.connections_max,
                limits.clients_max(),
                stats.clone(),
            )),
            ready: sender,
            close: close.clone(),
            stats: stats.clone(),
        });
        let accepting = varve_env::spawn_task(acceptor.run(listener)).abort_handle();
        Ok(Self { ready, local_addr, close, accepting, stats })
    }

    /// The local address of the listener.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Statistics about open and rejected connections.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        self.stats.clone()
    }

    /// Returns a token that closes all connections when it is cancelled, including those already returned.
    #[must_use]
    pub fn close_token(&self) -> CancellationToken {
        self.close.clone()
    }
}

impl Stream for Mux {
    type Item = Incoming;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Incoming>> {
        self.get_mut().ready.poll_recv(cx)
    }
}

impl Drop for Mux {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

struct Acceptor {
    limits: MuxLimits,
    tls: Option<(ServerTls, NodeCheck)>,
    /// Limits the log messages about rejected connections.
    rejection_log: Mutex<LogLimiter>,
    permits: Arc<ConnectionPermits>,
    ready: mpsc::Sender<Incoming>,
    close: CancellationToken,
    stats: ConnectionStats,
}

impl Acceptor {
    /// Accepts connections until the task is aborted. Errors do not end the loop.
    async fn run(self: Arc<Self>, listener: Box<dyn Listener>) {
        let mut pending = Pending::new(self.limits.pending_max, self.stats.clone());
        let mut error_log = LogLimiter::default();
        let mut backoff = ACCEPT_BACKOFF_MIN;
        let mut aborted = 0;
        loop {
            match listener.accept().await {
                Ok((stream, peer_addr)) => {
                    (backoff, aborted) = (ACCEPT_BACKOFF_MIN, 0);
                    pending.make_room().await;
                    // Pending connections need no permit yet, so they cannot use up those reserved for nodes.
                    match self.permits.check() {
                        Ok(()) => pending.spawn(peer_addr, Arc::clone(&self).admit(stream, peer_addr)),
                        Err(limit) => self.reject(peer_addr, &limit.into()),
                    }
                }
                // The client closed the connection before it was accepted.
                Err(e) if is_connection_error(&e) && aborted < ABORTED_MAX => aborted += 1,
                Err(error) => {
                    if let Some(unreported) = error_log.record() {
                        tracing::error!(%error, unreported,
                            "cannot accept connections; raise the limit of open files if it is reached");
                    }
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(ACCEPT_BACKOFF_MAX);
                }
            }
        }
    }

    /// Detects the protocol of one connection and sends it to the stream. Returns when the connection is no longer
    /// pending. If the task is aborted before, the connection is closed.
    async fn admit(self: Arc<Self>, stream: BoxStream, peer_addr: SocketAddr) {
        let detected = tokio::select! {
            biased;
            () = self.close.cancelled() => return,
            detected = detect(stream, self.limits, self.tls.as_ref().map(|(tls, _)| tls)) => detected,
        };
        let Detected { protocol, stream, security } = match detected {
            Ok(detected) => detected,
            Err(rejection) => return self.reject(peer_addr, &rejection),
        };
        let is_node = self.is_node(protocol, &security);
        let (slot, pending) = if is_node || security == Security::Plaintext {
            match ConnectionSlot::admitted(&self.permits, protocol, is_node) {
                Ok(slot) => (slot, None),
                Err(limit) => return self.reject(peer_addr, &limit.into()),
            }
        } else {
            let (slot, ended) = ConnectionSlot::pending(&self.permits, protocol);
            (slot, Some(ended))
        };
        let close = self.close.child_token();
        let connection = Connection::new(stream, peer_addr, security, slot, close.clone());
        // If the `Mux` was dropped, this closes the connection.
        drop(self.ready.send(Incoming { protocol, connection }).await);
        if let Some(ended) = pending {
            let mut pending = CloseIfPending { ended, close };
            drop((&mut pending.ended).await);
        }
    }

    /// Whether the other side is a node. One that is not a member of the cluster yet sends its requests over HTTP/2.
    fn is_node(&self, protocol: Protocol, security: &Security) -> bool {
        match (security, &self.tls) {
            _ if protocol == Protocol::Peer => true,
            (Security::Tls { certificate: Some(certificate) }, Some((_, check))) => check(certificate),
            _ => false,
        }
    }

    /// Counts and logs a rejected connection. Silent and closed connections are only logged at debug level.
    fn reject(&self, peer_addr: SocketAddr, rejection: &Rejection) {
        self.stats.count_rejected(RejectReason::of(rejection));
        if rejection.is_silent() {
            tracing::debug!(%peer_addr, reason = %rejection, "connection closed");
            return;
        }
        let unreported = self.rejection_log.lock().unwrap_or_else(PoisonError::into_inner).record();
        if let Some(unreported) = unreported {
            tracing::warn!(%peer_addr, reason = %rejection, unreported, "connection rejected");
        }
    }
}

/// Closes a connection if its task is aborted while the connection is pending.
struct CloseIfPending {
    ended: oneshot::Receiver<()>,
    close: CancellationToken,
}

impl Drop for CloseIfPending {
    fn drop(&mut self) {
        // Otherwise the client has authenticated, and the task has not noticed it yet.
        if self.ended.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
            self.close.cancel();
        }
    }
}

/// The pending connections ([`MuxLimits::pending_max`]), each with its task.
struct Pending {
    max: usize,
    tasks: JoinSet<()>,
    /// Oldest first. Finished ones are removed lazily.
    by_age: VecDeque<(SocketAddr, AbortHandle)>,
    /// Limits the log messages about connections that were closed to make room.
    eviction_log: LogLimiter,
    stats: ConnectionStats,
}

impl Pending {
    fn new(max: usize, stats: ConnectionStats) -> Self {
        let tasks = JoinSet::new();
        let by_age = VecDeque::new();
        let eviction_log = LogLimiter::default();
        Self { max: max.max(1), tasks, by_age, eviction_log, stats }
    }

    fn spawn(&mut self, peer_addr: SocketAddr, admission: impl Future<Output = ()> + Send + 'static) {
        self.by_age.push_back((peer_addr, self.tasks.spawn(admission.boxed())));
    }

    /// Makes room for one more connection, by closing a pending one if necessary. So the connections of a host without
    /// a certificate cannot keep out a client that authenticates at once, as almost all do.
    async fn make_room(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        if self.by_age.len() >= 2 * self.max {
            self.by_age.retain(|(_, task)| !task.is_finished());
        }
        while self.tasks.len() >= self.max {
            if let Some((peer_addr, task)) = self.next_to_evict() {
                task.abort();
                self.stats.count_rejected(RejectReason::Limit);
                if let Some(unreported) = self.eviction_log.record() {
                    let pending_max = self.max;
                    tracing::warn!(%peer_addr, pending_max, unreported,
                        "connection closed: too many connections of clients that have not authenticated");
                }
            }
            self.tasks.join_next().await;
        }
    }

    /// Selects the oldest connection of the host with the most pending connections, so that a client with many of them
    /// only harms itself.
    fn next_to_evict(&mut self) -> Option<(SocketAddr, AbortHandle)> {
        self.by_age.retain(|(_, task)| !task.is_finished());
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (peer_addr, _) in &self.by_age {
            *counts.entry(host_of(*peer_addr)).or_default() += 1;
        }
        let most = counts.values().max().copied()?;
        let index = self.by_age.iter().position(|(peer_addr, _)| counts[&host_of(*peer_addr)] == most)?;
        self.by_age.remove(index)
    }
}

/// The host of an address, for limits. Every host in an IPv6 network can use any address of its /64.
#[must_use]
pub fn host_of(addr: SocketAddr) -> IpAddr {
    match addr.ip().to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        ip => ip,
    }
}

/// Whether the error belongs to one connection that was already broken, which accept(2) reports to the
/// listener (see "Error handling" there). The next connection may be fine.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted | Kind::ConnectionReset | Kind::Interrupted | Kind::InvalidInput
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ipv6_addresses_of_a_network_count_as_one_host() {
        let host = |addr: &str| host_of(addr.parse().unwrap());
        assert_eq!(host("[2001:db8::1]:1"), host("[2001:db8::2:0:0:3]:2"));
        assert_ne!(host("[2001:db8::1]:1"), host("[2001:db8:0:1::1]:1"));
        assert_ne!(host("192.0.2.1:1"), host("192.0.2.2:1"));
        assert_eq!(host("192.0.2.1:1"), host("[::ffff:192.0.2.1]:1"));
    }
}
