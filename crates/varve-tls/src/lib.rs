//! TLS configuration with reloading, handshakes, and certificates.
//!
//! [`ServerTls`] is for nodes. It accepts connections ([`ServerTls::accept`]), and connects to other nodes
//! ([`ServerTls::connect_as_peer`], [`ServerTls::connect_as_client`]). [`ClientTls`] is for clients. Both can
//! [reload](ServerTls::reload_if_changed) their files for new connections. The owner of an open connection learns
//! from [`ServerTls::until_rejected`] that the new files reject its certificate.
//!
//! The module `cert` identifies the subjects of certificates, and issues and revokes certificates. It and [`ServerTls`]
//! need the feature `server`. The cryptography is that of aws-lc-rs.
//!
//! This crate does no access control: it returns the verified certificate as [`VerifiedCertificate`]. It must not
//! depend on sockets, the data of a connection, or the cluster. Start reading at [`TlsFiles`], then
//! [`ServerTls`].

#[cfg(feature = "server")]
pub mod cert;
mod client;
mod error;
mod files;
mod intercept;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod verify;

pub use client::{ClientTls, ClientTlsSettings};
pub use error::{HandshakeError, TlsError};
pub use files::{TLS_FILE_BYTES_MAX, TlsFiles};
pub use intercept::{Intercepted, Prefix, Prefixed, ReadInterceptor};
pub use rustls;
#[cfg(feature = "server")]
pub use server::{Accepted, Alpn, ServerTls, ServerTlsSettings, TlsVersion};
pub use tokio_rustls::TlsStream;
#[cfg(feature = "server")]
pub use verify::VerifiedCertificate;

use tokio::io::{AsyncRead, BufReader};

/// Buffers what is read from `stream`. rustls reads at most 4 KiB at a time, which is a quarter of a full TLS record.
fn buffered<S: AsyncRead>(stream: S, capacity: usize) -> BufReader<S> {
    BufReader::with_capacity(capacity, stream)
}
