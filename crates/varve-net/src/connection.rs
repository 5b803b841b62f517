//! Accepted connections.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use varve_env::net::BoxStream;
use varve_tls::{Prefixed, VerifiedCertificate};

use crate::Protocol;
use crate::protocol::Rejection;

/// How a connection is secured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Security {
    /// The connection does not use TLS.
    Plaintext,
    /// The connection uses TLS.
    Tls {
        /// The client's certificate, if it presented one.
        certificate: Option<VerifiedCertificate>,
    },
}

/// An accepted connection whose protocol was detected. Reads return all of its bytes, including those that the
/// detection needed.
///
/// The connection counts towards the limits until it is dropped. After it was closed, reads fail with
/// `ConnectionAborted`, and so do writes that have to wait.
pub struct Connection {
    stream: Prefixed<BoxStream>,
    peer_addr: SocketAddr,
    security: Security,
    slot: ConnectionSlot,
    close: CancellationToken,
    /// Wakes the task that reads when `close` is cancelled.
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Set until something is read.
    first_read_deadline: Option<Pin<Box<Sleep>>>,
    write_timeout: Option<Duration>,
    /// Set while a write waits for the other side.
    blocked_write: Option<BlockedWrite>,
}

/// What ends a write that waits for the other side.
struct BlockedWrite {
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    pub(crate) fn new(
        stream: Prefixed<BoxStream>,
        peer_addr: SocketAddr,
        security: Security,
        slot: ConnectionSlot,
        close: CancellationToken,
    ) -> Self {
        Self {
            stream,
            peer_addr,
            security,
            slot,
            closed: Box::pin(close.clone().cancelled_owned()),
            close,
            first_read_deadline: None,
            write_timeout: None,
            blocked_write: None,
        }
    }

    /// Sets the time after which reads fail with `TimedOut` if there was nothing to read until then. With ALPN, the
    /// protocol is known before the client sends anything.
    pub fn set_first_read_timeout(&mut self, time_max: Duration) {
        self.first_read_deadline = Some(Box::pin(sleep(time_max)));
    }

    /// Sets the time after which a write fails with `TimedOut` if the other side accepts no data. By default, a write
    /// waits without a limit.
    pub fn set_write_timeout(&mut self, time_max: Duration) {
        self.write_timeout = Some(time_max);
    }

    /// The address of the client.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
    }

    /// Whether the connection uses TLS, and the client's certificate.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// The place of this connection within the limits of the listener.
    #[must_use]
    pub fn slot(&self) -> ConnectionSlot {
        self.slot.clone()
    }

    /// Returns a token that closes the connection when it is cancelled. It is also cancelled when the listener closes
    /// the connection, and when the connection is dropped.
    #[must_use]
    pub fn close_token(&self) -> CancellationToken {
        self.close.clone()
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.closed.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }

    /// Returns the result of a write. A write that has to wait fails if the connection is closed, or after the timeout.
    fn check_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.blocked_write = None;
            return written;
        }
        let blocked = self.blocked_write.get_or_insert_with(|| BlockedWrite {
            closed: Box::pin(self.close.clone().cancelled_owned()),
            deadline: self.write_timeout.map(|time_max| Box::pin(sleep(time_max))),
        });
        if blocked.closed.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let Some(deadline) = &mut blocked.deadline else { return Poll::Pending };
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close.cancel();
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("peer_addr", &self.peer_addr).finish_non_exhaustive()
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.poll_closed(cx)?;
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        if read.is_ready() {
            this.first_read_deadline = None;
        } else if let Some(deadline) = &mut this.first_read_deadline {
            ready!(deadline.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.check_write(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.check_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        this.check_write(cx, flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let shut_down = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.check_write(cx, shut_down)
    }
}

/// A limit of connections is reached.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LimitReached {
    /// There are too many connections. The limit is lower for clients than for nodes.
    #[error("the limit of {0} connections is reached")]
    Total(usize),
    /// One client has too many connections.
    #[error(
        "client {subject:?} has {max} connections, and one client cannot have more: close some, or use several certificates or users"
    )]
    OneClient {
        /// The name in its certificate, or of its user.
        subject: Arc<str>,
        /// The limit.
        max: usize,
    },
}

/// The permits for all open connections.
#[derive(Debug)]
pub(crate) struct ConnectionPermits {
    connections_max: usize,
    clients_max: usize,
    total: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    /// The number of connections of each client that has authenticated.
    by_subject: Mutex<HashMap<Arc<str>, usize>>,
    stats: ConnectionStats,
}

/// The permits that a connection holds while it is open.
#[derive(Debug)]
struct Permits {
    /// A permit of the total limit.
    _total: OwnedSemaphorePermit,
    /// A permit of the limit for clients; nodes need none.
    _client: Option<OwnedSemaphorePermit>,
    /// A permit of the limit for one client, if it has authenticated.
    _subject: Option<SubjectPermit>,
    /// Counts the connection in the statistics.
    _counted: OpenCount,
}

/// Counts a connection in [`ConnectionPermits::by_subject`].
#[derive(Debug)]
struct SubjectPermit {
    permits: Arc<ConnectionPermits>,
    subject: Arc<str>,
}

impl Drop for SubjectPermit {
    fn drop(&mut self) {
        let mut by_subject = self.permits.by_subject.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = by_subject.get_mut(&self.subject) {
            *open -= 1;
            if *open == 0 {
                by_subject.remove(&self.subject);
            }
        }
    }
}

impl ConnectionPermits {
    pub(crate) fn new(connections_max: usize, clients_max: usize, stats: ConnectionStats) -> Self {
        let total = Arc::new(Semaphore::new(connections_max));
        let clients = Arc::new(Semaphore::new(clients_max));
        Self { connections_max, clients_max, total, clients, by_subject: Mutex::default(), stats }
    }

    /// Checks whether there is room for another connection, at least for one of a node.
    pub(crate) fn check(&self) -> Result<(), LimitReached> {
        match self.total.available_permits() {
            0 => Err(LimitReached::Total(self.connections_max)),
            _ => Ok(()),
        }
    }

    /// Acquires the permits of a connection. Clients cannot use up those that are reserved for nodes, and one client
    /// that has authenticated as `subject` can use half of the others.
    fn acquire(
        self: &Arc<Self>,
        protocol: Protocol,
        is_node: bool,
        subject: Option<&Arc<str>>,
    ) -> Result<Permits, LimitReached> {
        let subject = subject.map(|subject| self.count_subject(subject)).transpose()?;
        let client = if is_node {
            None
        } else {
            let permit = Arc::clone(&self.clients).try_acquire_owned();
            Some(permit.map_err(|_| LimitReached::Total(self.clients_max))?)
        };
        let total = Arc::clone(&self.total).try_acquire_owned();
        let total = total.map_err(|_| LimitReached::Total(self.connections_max))?;
        let counted = self.stats.begin(protocol);
        Ok(Permits { _total: total, _client: client, _subject: subject, _counted: counted })
    }

    fn count_subject(self: &Arc<Self>, subject: &Arc<str>) -> Result<SubjectPermit, LimitReached> {
        let max = self.clients_max.div_ceil(2);
        let mut by_subject = self.by_subject.lock().unwrap_or_else(PoisonError::into_inner);
        let open = by_subject.entry(Arc::clone(subject)).or_default();
        if *open >= max {
            return Err(LimitReached::OneClient { subject: Arc::clone(subject), max });
        }
        *open += 1;
        Ok(SubjectPermit { permits: Arc::clone(self), subject: Arc::clone(subject) })
    }
}

/// The place of a connection within the limits of the listener, until the last handle is dropped. A clone is another
/// handle.
///
/// On a port with TLS, the connection of a client is *pending* until the client has authenticated, by its certificate or
/// by a login. A pending connection takes none of the connections of other clients, and is closed when there are too
/// many of them.
#[derive(Clone, Debug)]
pub struct ConnectionSlot(Arc<Slot>);

#[derive(Debug)]
struct Slot {
    permits: Arc<ConnectionPermits>,
    protocol: Protocol,
    state: Mutex<SlotState>,
}

#[derive(Debug)]
enum SlotState {
    /// The listener is notified when this is dropped.
    Pending {
        _ended: oneshot::Sender<()>,
    },
    Admitted {
        _permits: Permits,
    },
}

impl ConnectionSlot {
    /// The slot of a node, or of a client on a port without TLS.
    pub(crate) fn admitted(
        permits: &Arc<ConnectionPermits>,
        protocol: Protocol,
        is_node: bool,
    ) -> Result<Self, LimitReached> {
        let state = SlotState::Admitted { _permits: permits.acquire(protocol, is_node, None)? };
        Ok(Self::new(permits, protocol, state))
    }

    /// The slot of a client that has not authenticated. The receiver ends when it has, or when the connection has
    /// ended.
    pub(crate) fn pending(
        permits: &Arc<ConnectionPermits>,
        protocol: Protocol,
    ) -> (Self, oneshot::Receiver<()>) {
        let (sender, ended) = oneshot::channel();
        (Self::new(permits, protocol, SlotState::Pending { _ended: sender }), ended)
    }

    fn new(permits: &Arc<ConnectionPermits>, protocol: Protocol, state: SlotState) -> Self {
        Self(Arc::new(Slot { permits: Arc::clone(permits), protocol, state: Mutex::new(state) }))
    }

    /// Ends the pending state of the connection, because its client has authenticated as `subject`: by a certificate, or
    /// by a login. Has no effect if it is not pending.
    ///
    /// # Errors
    /// If a limit of connections is reached. The connection remains pending, and should be closed soon.
    pub fn admit(&self, subject: &Arc<str>) -> Result<(), LimitReached> {
        let Slot { permits, protocol, state } = &*self.0;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*state, SlotState::Pending { .. }) {
            // The connection of a node is never pending.
            let acquired = permits.acquire(*protocol, false, Some(subject));
            let acquired = acquired.inspect_err(|_| permits.stats.count_rejected(RejectReason::Limit))?;
            *state = SlotState::Admitted { _permits: acquired };
        }
        Ok(())
    }
}

/// Why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// The TLS handshake failed, or a peer connection has no certificate of a node.
    Handshake,
    /// There were too many connections.
    Limit,
    /// The client did not send enough bytes in time.
    Silent,
    /// The protocol is not supported.
    Protocol,
}

impl RejectReason {
    /// All reasons.
    pub const ALL: [Self; 4] = [Self::Handshake, Self::Limit, Self::Silent, Self::Protocol];

    pub(crate) fn of(rejection: &Rejection) -> Self {
        if rejection.is_silent() {
            return Self::Silent;
        }
        match rejection {
            Rejection::Handshake(_) | Rejection::NotAPeer => Self::Handshake,
            Rejection::LimitReached(_) => Self::Limit,
            _ => Self::Protocol,
        }
    }
}

/// Counts connections. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct ConnectionStats(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// One for each [`Protocol`].
    open: [AtomicI64; 4],
    rejected: [AtomicU64; RejectReason::ALL.len()],
}

impl ConnectionStats {
    /// Number of open connections with this protocol.
    #[must_use]
    pub fn open(&self, protocol: Protocol) -> u64 {
        u64::try_from(self.0.open[protocol as usize].load(Ordering::Relaxed)).unwrap_or_default()
    }

    /// Number of connections rejected for this reason.
    #[must_use]
    pub fn rejected(&self, reason: RejectReason) -> u64 {
        self.0.rejected[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn count_rejected(&self, reason: RejectReason) {
        self.0.rejected[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an open connection until the returned guard is dropped.
    pub(crate) fn begin(&self, protocol: Protocol) -> OpenCount {
        self.0.open[protocol as usize].fetch_add(1, Ordering::Relaxed);
        OpenCount { stats: self.clone(), protocol }
    }
}

/// Guard that counts an open connection.
#[derive(Debug)]
pub(crate) struct OpenCount {
    stats: ConnectionStats,
    protocol: Protocol,
}

impl Drop for OpenCount {
    fn drop(&mut self) {
        self.stats.0.open[self.protocol as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_read_has_a_time_limit() {
        const TIMEOUT: Duration = Duration::from_secs(5);
        let permits = Arc::new(ConnectionPermits::new(2, 2, ConnectionStats::default()));
        let connect = || -> (DuplexStream, Connection) {
            let (client, server) = duplex(8);
            let stream = Prefixed::new(Bytes::new(), Box::new(server) as BoxStream);
            let addr = SocketAddr::from(([127, 0, 0, 1], 1));
            let slot = ConnectionSlot::admitted(&permits, Protocol::Http2, false).unwrap();
            let mut connection =
                Connection::new(stream, addr, Security::Plaintext, slot, CancellationToken::new());
            connection.set_first_read_timeout(TIMEOUT);
            (client, connection)
        };
        let (_silent, mut connection) = connect();
        assert_eq!(connection.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let (mut client, mut connection) = connect();
        client.write_u8(1).await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 1);
        assert!(timeout(2 * TIMEOUT, connection.read_u8()).await.is_err(), "the second read waits");
    }

    #[test]
    fn pending_connections_take_no_permits_until_their_clients_log_in() {
        let stats = ConnectionStats::default();
        let permits = Arc::new(ConnectionPermits::new(2, 1, stats.clone()));
        let (first, mut first_ended) = ConnectionSlot::pending(&permits, Protocol::Kafka);
        let (second, mut second_ended) = ConnectionSlot::pending(&permits, Protocol::Kafka);
        let [alice, bob]: [Arc<str>; 2] = ["alice".into(), "bob".into()];
        assert_eq!(stats.open(Protocol::Kafka), 0);
        first.admit(&alice).unwrap();
        first.admit(&alice).unwrap();
        assert_eq!(stats.open(Protocol::Kafka), 1);
        assert_eq!(first_ended.try_recv(), Err(oneshot::error::TryRecvError::Closed));

        assert_eq!(second.admit(&bob), Err(LimitReached::Total(1)));
        assert_eq!(stats.rejected(RejectReason::Limit), 1);
        assert_eq!(second_ended.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        drop(first);
        second.admit(&bob).unwrap();
        assert!(ConnectionSlot::admitted(&permits, Protocol::Http2, false).is_err());
        let _node = ConnectionSlot::admitted(&permits, Protocol::Peer, true).unwrap();
        assert_eq!(permits.check(), Err(LimitReached::Total(2)));
    }

    #[test]
    fn one_client_takes_at_most_half_of_the_connections() {
        let permits = Arc::new(ConnectionPermits::new(6, 4, ConnectionStats::default()));
        let connect = |subject: &str| {
            let (slot, _) = ConnectionSlot::pending(&permits, Protocol::Http2);
            slot.admit(&subject.into()).map(|()| slot)
        };
        let of_alice = [connect("alice").unwrap(), connect("alice").unwrap()];
        let limit = LimitReached::OneClient { subject: "alice".into(), max: 2 };
        assert_eq!(connect("alice").unwrap_err(), limit);
        let of_others = [connect("bob").unwrap(), connect("carol").unwrap()];
        assert_eq!(connect("bob").unwrap_err(), LimitReached::Total(4));
        drop(of_alice);
        drop(connect("alice").unwrap());
        drop(of_others);
        assert!(permits.by_subject.lock().unwrap().is_empty(), "clients without connections are forgotten");
    }
}
