//! The client side of TLS.

use crate::files::{TlsFiles, certified_key, parse_certificates, parse_certified_key, root_store, roots};
use crate::{HandshakeError, Prefixed, TlsError, buffered};
use bytes::Bytes;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateRevocationListDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Bytes that a client reads from a connection with one system call. As long as unread data fills the socket's buffer,
/// the server cannot send more. So the client takes all of it before it decrypts the first record, which makes reads over
/// loopback 1.5 times as fast.
const CLIENT_READ_BYTES: usize = 256 * 1024;

/// The name of HTTP/2 in ALPN (RFC 7301).
pub(crate) const ALPN_HTTP2: &[u8] = b"h2";

/// Settings of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsSettings {
    /// The client's certificate, and the CAs for servers.
    pub files: TlsFiles,
    /// The expected name in server certificates, if it differs from the address.
    pub server_name: Option<String>,
}

/// The client side of TLS. Clones share the configuration.
#[derive(Clone)]
pub struct ClientTls {
    shared: Arc<Shared>,
    server_name: Option<String>,
}

struct Shared {
    source: Source,
    config: RwLock<Arc<ClientConfig>>,
}

/// Where the configuration comes from.
#[derive(Debug)]
enum Source {
    Files(TlsFiles),
    /// The file of the CAs, for a client without a certificate.
    CaFile(PathBuf),
    Memory,
}

impl ClientTls {
    /// Loads the files. Blocks.
    ///
    /// # Errors
    /// The first invalid file.
    pub fn open(settings: ClientTlsSettings) -> Result<Self, TlsError> {
        let config = read(&settings.files)?;
        Ok(Self::new(Source::Files(settings.files), config, settings.server_name))
    }

    /// Creates a client without a certificate that trusts these CAs. Blocks.
    ///
    /// # Errors
    /// If the file is invalid.
    pub fn anonymous(ca: PathBuf, server_name: Option<String>) -> Result<Self, TlsError> {
        let config = read_anonymous(&ca)?;
        Ok(Self::new(Source::CaFile(ca), config, server_name))
    }

    /// Creates a client from the trusted CAs, its certificate and its private key, all in PEM.
    ///
    /// # Errors
    /// If one of them is invalid. The error names it as `<ca>`, `<cert>` or `<key>`.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let cert_name = Path::new("<cert>");
        let chain = parse_certificates(cert_name, cert)?;
        let certificate = parse_certified_key(cert_name, chain, Path::new("<key>"), key)?;
        Self::in_memory(ca, Some(&certificate))
    }

    /// Creates a client without a certificate from the trusted CAs in PEM.
    ///
    /// # Errors
    /// If they are invalid. The error names them as `<ca>`.
    pub fn anonymous_from_pem(ca: &[u8]) -> Result<Self, TlsError> {
        Self::in_memory(ca, None)
    }

    fn in_memory(ca: &[u8], certificate: Option<&Arc<CertifiedKey>>) -> Result<Self, TlsError> {
        let ca_name = Path::new("<ca>");
        let roots = root_store(ca_name, &parse_certificates(ca_name, ca)?)?;
        Ok(Self::new(Source::Memory, client_config(certificate, ca_name, roots, &[])?, None))
    }

    /// Creates a client with a configuration of rustls, for example with a key in hardware. Its application protocols
    /// are replaced by HTTP/2.
    #[must_use]
    pub fn from_config(mut config: ClientConfig) -> Self {
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        Self::new(Source::Memory, Arc::new(config), None)
    }

    fn new(source: Source, config: Arc<ClientConfig>, server_name: Option<String>) -> Self {
        Self { shared: Arc::new(Shared { source, config: RwLock::new(config) }), server_name }
    }

    /// Sets the expected name in server certificates, if it differs from the address.
    #[must_use]
    pub fn with_server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Reloads the files for new connections, if the client was created from files. Blocks.
    ///
    /// # Errors
    /// The first invalid file. The configuration is then unchanged.
    pub fn reload(&self) -> Result<(), TlsError> {
        let config = match &self.shared.source {
            Source::Files(files) => read(files)?,
            Source::CaFile(ca) => read_anonymous(ca)?,
            Source::Memory => return Ok(()),
        };
        *self.shared.config.write().unwrap_or_else(PoisonError::into_inner) = config;
        Ok(())
    }

    /// Performs the handshake with the server at `host_port`. Its certificate must match that host, or the
    /// name in the settings. Returns after the server has accepted the client certificate too. The caller
    /// sets the timeout.
    ///
    /// # Errors
    /// Why the handshake failed.
    pub async fn connect<S>(
        &self,
        host_port: &str,
        stream: S,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let name = match &self.server_name {
            Some(name) => parse(name)?,
            None => server_name(host_port)?,
        };
        let config = Arc::clone(&self.shared.config.read().unwrap_or_else(PoisonError::into_inner));
        connect(config, name, stream).await
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("source", &self.shared.source)
            .field("server_name", &self.server_name)
            .finish_non_exhaustive()
    }
}

fn read(files: &TlsFiles) -> Result<Arc<ClientConfig>, TlsError> {
    let certificate = certified_key(&files.cert, &files.key)?;
    client_config(Some(&certificate), &files.ca, roots(&files.ca)?, &[])
}

fn read_anonymous(ca: &Path) -> Result<Arc<ClientConfig>, TlsError> {
    client_config(None, ca, roots(ca)?, &[])
}

/// Creates a client configuration that trusts the CAs in `ca`, optionally with a client certificate.
pub(crate) fn client_config(
    certificate: Option<&Arc<CertifiedKey>>,
    ca: &Path,
    roots: Arc<RootCertStore>,
    lists: &[CertificateRevocationListDer<'static>],
) -> Result<Arc<ClientConfig>, TlsError> {
    let unusable =
        |reason: &dyn fmt::Display| TlsError::Unusable { file: ca.to_owned(), reason: reason.to_string() };
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
        .with_crls(lists.iter().cloned())
        .allow_unknown_revocation_status()
        .enforce_revocation_expiration()
        .build()
        .map_err(|error| unusable(&error))?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(certificate) => {
            config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(certificate))))
        }
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// The host in `host:port`, as a server name.
pub(crate) fn server_name(host_port: &str) -> Result<ServerName<'static>, HandshakeError> {
    let host = host_port.rsplit_once(':').map_or(host_port, |(host, _)| host);
    parse(host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host))
}

fn parse(name: &str) -> Result<ServerName<'static>, HandshakeError> {
    let invalid =
        |_| HandshakeError::Failed { reason: format!("{name:?} is not a valid host name or address") };
    ServerName::try_from(name.to_owned()).map_err(invalid)
}

/// Performs the handshake with a server of this name, and waits for the first byte, which an HTTP/2 server always
/// sends. In TLS 1.3 a client completes the handshake before the server has verified the client certificate, and
/// would otherwise learn of a rejection during a call.
pub(crate) async fn connect<S>(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    stream: S,
) -> Result<Prefixed<TlsStream<BufReader<S>>>, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let connecting = TlsConnector::from(config).connect(name, buffered(stream, CLIENT_READ_BYTES));
    let mut stream = connecting.await.map_err(HandshakeError::from_io)?;
    let first = stream.read_u8().await.map_err(HandshakeError::from_io)?;
    Ok(Prefixed::new(Bytes::copy_from_slice(&[first]), stream))
}
