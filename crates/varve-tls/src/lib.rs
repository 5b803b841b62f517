//! TLS configuration with reloading, and handshakes.
//!
//! [`ServerTls`] is for nodes. It accepts connections ([`ServerTls::accept`]), and connects to other nodes
//! ([`ServerTls::connect_as_peer`], [`ServerTls::connect_as_client`]). [`ClientTls`] is for clients. Both can
//! [reload](ServerTls::reload_if_changed) their files for new connections. The owner of an open connection learns
//! from [`ServerTls::until_rejected`] that the new files reject its certificate.
//!
//! This crate does no access control: it returns the verified certificate as [`VerifiedCertificate`]. It must not
//! depend on sockets, the data of a connection, or the cluster. Start reading at [`TlsFiles`], then
//! [`ServerTls`].

#[cfg(feature = "cert")]
pub mod cert;
mod client;
mod error;
mod files;
mod intercept;
mod server;
mod verify;

pub use client::{ClientTls, ClientTlsSettings};
pub use error::{HandshakeError, TlsError};
pub use files::{TLS_FILE_BYTES_MAX, TlsFiles};
pub use intercept::{Intercepted, Prefix, Prefixed, ReadInterceptor};
pub use rustls;
pub use server::{Accepted, Alpn, ServerTls, ServerTlsSettings, TlsVersion};
pub use tokio_rustls::TlsStream;
pub use verify::VerifiedCertificate;

use tokio::io::{AsyncRead, BufReader};

/// Bytes that a server reads from a connection with one system call. It can have thousands of connections.
const SERVER_READ_BYTES: usize = 32 * 1024;
/// The same for a client. As long as unread data fills the socket's buffer, the server cannot send more. So the client
/// takes all of it before it decrypts the first record, which makes reads over loopback 1.5 times as fast.
const CLIENT_READ_BYTES: usize = 256 * 1024;

/// Buffers what is read from `stream`. rustls reads at most 4 KiB at a time, which is a quarter of a full TLS record.
fn buffered<S: AsyncRead>(stream: S, capacity: usize) -> BufReader<S> {
    BufReader::with_capacity(capacity, stream)
}
