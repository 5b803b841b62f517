//! Identifies the caller of a connection by its certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use varve_broker::ReceiveLimit;
use varve_net::Connection;
use varve_tls::cert::subject_of;

use super::PeerRule;
use crate::limits::HTTP_WRITE_TIMEOUT;

/// The other side of a connection. A clone is cheap: each request has one.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// Any client: the node serves without certificates.
    Anonymous { addr: SocketAddr },
    /// A client whose certificate is missing or names no subject, and that has not logged in.
    Unidentified {
        /// Why, and what to do.
        reason: Arc<str>,
        addr: SocketAddr,
    },
    /// A client beyond a limit of connections, or whose password cannot be checked now. Its requests are refused, and it
    /// should try again.
    OverLimit {
        /// The limit, and what to do.
        reason: Arc<str>,
        addr: SocketAddr,
    },
    /// A client.
    Client { subject: Arc<str>, addr: SocketAddr },
    /// A node with a certificate for this cluster. It may not have joined yet, or may have been removed.
    Node { name: Arc<str>, addr: SocketAddr },
}

/// What is known about an HTTP/2 connection. Each request has it in its extensions.
#[derive(Clone, Debug)]
pub(crate) struct ConnectInfo {
    pub(crate) caller: Caller,
    /// When long streams should continue on another connection.
    pub(crate) expiry: ConnectionExpiry,
    /// Whether the node was already stopping when the connection was opened. All of its gRPC requests are refused.
    pub(crate) opened_while_stopping: bool,
    /// Ends the connection when it is cancelled. Other requests have a moment to complete.
    pub(crate) close: Arc<CancellationToken>,
    /// Calls such as backups, which keep the connection open beyond its maximum age.
    pub(crate) long_calls: TaskTracker,
}

impl ConnectInfo {
    /// How long the client may take to receive a response. The timeout of writes does not detect a client that reads
    /// nothing: HTTP/2 flow control holds back its responses, but not the answers to its pings.
    pub(crate) fn receive_limit(&self) -> ReceiveLimit {
        ReceiveLimit { close: Arc::clone(&self.close), time_max: HTTP_WRITE_TIMEOUT }
    }
}

/// When a connection is too old for more requests, so that its client connects again and shows its certificate. By
/// default, a connection never expires.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionExpiry(Option<Instant>);

impl ConnectionExpiry {
    /// The expiry of a new connection that may reach this age.
    pub(crate) fn at_age(age: Option<Duration>) -> Self {
        Self(age.and_then(|age| Instant::now().checked_add(age)))
    }

    pub(crate) fn has_passed(self) -> bool {
        self.0.is_some_and(|time| Instant::now() >= time)
    }

    /// Waits until the connection expires.
    pub(crate) async fn passed(self) {
        varve_env::sleep_until(self.0).await;
    }
}

impl Caller {
    /// The address that it connects from.
    pub(crate) fn addr(&self) -> SocketAddr {
        match self {
            Self::Anonymous { addr }
            | Self::Unidentified { addr, .. }
            | Self::OverLimit { addr, .. }
            | Self::Client { addr, .. }
            | Self::Node { addr, .. } => *addr,
        }
    }

    /// Identifies the other side of a connection.
    pub(crate) fn of(connection: &Connection, peers: &PeerRule) -> Self {
        let addr = connection.peer_addr();
        let varve_net::Security::Tls { certificate } = connection.security() else {
            return Self::Anonymous { addr };
        };
        let Some(certificate) = certificate else {
            return Self::Unidentified {
                reason: "give a certificate, or a user and its password".into(),
                addr,
            };
        };
        if let Ok(name) = peers.check(certificate) {
            return Self::Node { name: name.as_str().into(), addr };
        }
        match subject_of(certificate.der()) {
            Ok(subject) => Self::Client { subject: subject.as_str().into(), addr },
            Err(error) => {
                Self::Unidentified { reason: format!("the certificate has no subject: {error}").into(), addr }
            }
        }
    }
}
