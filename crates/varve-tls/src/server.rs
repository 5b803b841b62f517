//! The server side of TLS, and connections to other nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ProtocolVersion, RootCertStore, ServerConfig, SupportedProtocolVersion,
};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::{Mutex, watch};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use zeroize::Zeroizing;

use crate::client::{self, ALPN_HTTP2, client_config, server_name};
use crate::files::{TlsFiles, certificates, certified_key, read, root_store, roots};
use crate::verify::{EitherVerifier, PeerServerVerifier, client_verifier, load_revocation_lists};
use crate::{HandshakeError, TlsError, VerifiedCertificate, buffered};

/// Bytes that a server reads from a connection with one system call. It can have thousands of connections.
const SERVER_READ_BYTES: usize = 32 * 1024;

/// The minimum TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2, for old clients.
    Tls12,
    /// TLS 1.3.
    #[default]
    Tls13,
}

impl TlsVersion {
    pub(crate) fn and_above(self) -> &'static [&'static SupportedProtocolVersion] {
        static ALL: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
        match self {
            Self::Tls12 => &ALL,
            Self::Tls13 => &ALL[..1],
        }
    }
}

/// Settings of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTlsSettings {
    /// The certificate that this node presents to clients, and the CAs of their certificates.
    pub server: TlsFiles,
    /// The certificate that this node presents to other nodes, and the CAs of their certificates.
    pub peer: TlsFiles,
    /// Revocation lists for clients and nodes.
    pub crl: Option<PathBuf>,
    /// The minimum version for clients. Nodes always use TLS 1.3.
    pub min_version: TlsVersion,
}

/// The TLS configuration of a node. Clones share it.
#[derive(Clone)]
pub struct ServerTls(Arc<Shared>);

struct Shared {
    settings: ServerTlsSettings,
    state: watch::Sender<Arc<State>>,
    /// After a reload, the certificates of open connections are verified one at a time. Thousands of them would
    /// otherwise occupy all threads of the runtime for seconds.
    verifying: Mutex<()>,
}

/// The configuration created from one version of the files.
struct State {
    /// The number of reloads before this version.
    generation: u64,
    /// For accepted connections.
    server_config: Arc<ServerConfig>,
    /// For [`ServerTls::connect_as_peer`].
    peer_config: Arc<ClientConfig>,
    /// For [`ServerTls::connect_as_client`].
    client_config: Arc<ClientConfig>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    peer_verifier: Arc<dyn ClientCertVerifier>,
    server_certificate: Arc<CertifiedKey>,
    /// Whether it comes from another CA than those of the clients.
    has_foreign_server_certificate: bool,
    peer_certificate: Arc<CertifiedKey>,
    /// The CAs of clients, and those of nodes.
    authorities: [Vec<CertificateDer<'static>>; 2],
    /// The earliest expiry of a revocation list.
    crl_expiry: Option<i64>,
    /// The content of the files, to detect changes.
    contents: Contents,
}

/// The content of several files.
type Contents = Vec<Zeroizing<Vec<u8>>>;

impl ServerTls {
    /// Loads the files. Blocks.
    ///
    /// # Errors
    /// The first invalid file.
    pub fn open(settings: ServerTlsSettings) -> Result<Self, TlsError> {
        let state = watch::Sender::new(Arc::new(State::read(&settings, 0)?));
        Ok(Self(Arc::new(Shared { settings, state, verifying: Mutex::default() })))
    }

    /// Reloads the files if any of them has changed. Returns whether this was the case. `check`
    /// gets the new certificate that this node presents to other nodes, in DER, and returns the reason if it is not
    /// valid for this node. Blocks.
    ///
    /// # Errors
    /// The first invalid file. This includes the certificate that this node presents to other nodes if the new CAs or
    /// revocation lists reject it. The configuration is then unchanged.
    pub fn reload_if_changed(
        &self,
        check: impl FnOnce(&[u8]) -> Result<(), String>,
    ) -> Result<bool, TlsError> {
        if contents(&self.0.settings)? == self.state().contents {
            return Ok(false);
        }
        let peer = &self.0.settings.peer;
        let unusable = |file: &PathBuf, reason| TlsError::Unusable { file: file.clone(), reason };
        let state = Arc::new(State::read(&self.0.settings, self.state().generation + 1)?);
        check(&end_entity(&state.peer_certificate)).map_err(|reason| unusable(&peer.cert, reason))?;
        // With a certificate that other nodes reject, this node would lose its connections to them one by one.
        // If they reject the present one already, the new files cannot make it worse.
        if self.state().verify_own_certificate().is_ok() {
            let rejected = |reason| unusable(&peer.cert, format!("other nodes would reject it: {reason}"));
            state.verify_own_certificate().map_err(rejected)?;
        }
        self.0.state.send_replace(state);
        Ok(true)
    }

    /// Verifies the certificate of an open connection again after each reload. Returns the reason once it is rejected,
    /// for example because it was revoked, or its CA was removed.
    pub async fn until_rejected(&self, certificate: &VerifiedCertificate) -> String {
        let VerifiedCertificate { end_entity, intermediates, is_issued_by_peer_ca, .. } = certificate;
        let mut states = self.0.state.subscribe();
        let mut verified = certificate.generation;
        loop {
            // This cannot fail, because `self` has the sender.
            drop(states.wait_for(|state| state.generation != verified).await);
            let _turn = self.0.verifying.lock().await;
            let state = self.state();
            let verifier = if *is_issued_by_peer_ca { &state.peer_verifier } else { &state.client_verifier };
            if let Err(reason) = verify(&**verifier, end_entity, intermediates) {
                return reason;
            }
            verified = state.generation;
        }
    }

    /// The certificate that this node presents to clients, in DER, and its file.
    #[must_use]
    pub fn server_certificate(&self) -> (PathBuf, Vec<u8>) {
        (self.0.settings.server.cert.clone(), end_entity(&self.state().server_certificate))
    }

    /// Whether the certificate that this node presents to clients was issued by none of the CAs of clients. Other nodes
    /// then cannot join: they connect with [`ServerTls::connect_as_client`], which verifies it with these CAs.
    #[must_use]
    pub fn has_foreign_server_certificate(&self) -> bool {
        self.state().has_foreign_server_certificate
    }

    /// The certificate that this node presents to other nodes, in DER, and its file.
    #[must_use]
    pub fn peer_certificate(&self) -> (PathBuf, Vec<u8>) {
        (self.0.settings.peer.cert.clone(), end_entity(&self.state().peer_certificate))
    }

    /// The CAs of clients and of nodes in DER, with their files.
    #[must_use]
    pub fn authorities(&self) -> [(PathBuf, Vec<Vec<u8>>); 2] {
        let ders = |of: &[CertificateDer<'_>]| of.iter().map(|certificate| certificate.to_vec()).collect();
        let files = &self.0.settings;
        let state = self.state();
        let [clients, nodes] = &state.authorities;
        [(files.server.ca.clone(), ders(clients)), (files.peer.ca.clone(), ders(nodes))]
    }

    /// The file with revocation lists, and their earliest expiry in seconds since 1970. After that, all
    /// certificates of the list's CA are rejected.
    #[must_use]
    pub fn crl_expiry(&self) -> Option<(PathBuf, i64)> {
        Some((self.0.settings.crl.clone()?, self.state().crl_expiry?))
    }

    /// Performs the handshake for an accepted connection. The caller sets the timeout.
    ///
    /// # Errors
    /// Why the handshake failed. The client receives an alert if possible.
    pub async fn accept<S>(&self, stream: S) -> Result<Accepted<BufReader<S>>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let state = self.state();
        let stream = TlsAcceptor::from(Arc::clone(&state.server_config))
            .accept(buffered(stream, SERVER_READ_BYTES))
            .await;
        let stream = stream.map_err(HandshakeError::from_io)?;
        let (_, connection) = stream.get_ref();
        let alpn = Alpn::of(connection.alpn_protocol());
        if alpn == Alpn::Peer && connection.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err(HandshakeError::Failed { reason: "nodes must use TLS 1.3".to_owned() });
        }
        let certificate = connection.peer_certificates().and_then(|chain| state.verified_certificate(chain));
        Ok(Accepted { stream: stream.into(), alpn, certificate })
    }

    /// Connects to a node as a peer, and returns the connection with the node's certificate. The caller sets
    /// the timeout, and must verify that the node belongs to the cluster.
    ///
    /// # Errors
    /// If the certificate was not issued by a CA for nodes, or the node rejects the local certificate.
    pub async fn connect_as_peer<S>(
        &self,
        stream: S,
    ) -> Result<(TlsStream<BufReader<S>>, VerifiedCertificate), HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let state = self.state();
        // The name is neither sent nor verified.
        let name = ServerName::from(Ipv4Addr::LOCALHOST);
        let connector = TlsConnector::from(Arc::clone(&state.peer_config));
        let stream = connector
            .connect(name, buffered(stream, SERVER_READ_BYTES))
            .await
            .map_err(HandshakeError::from_io)?;
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = chain.and_then(|chain| state.verified_certificate(chain));
        let missing = || HandshakeError::Untrusted { reason: "the node presented no certificate".into() };
        Ok((stream.into(), certificate.ok_or_else(missing)?))
    }

    /// Connects to a node like a client, with the local certificate. The node's certificate must match
    /// `host_port`. The caller sets the timeout.
    ///
    /// # Errors
    /// As for [`ServerTls::connect_as_peer`], or if the certificate is for another address.
    pub async fn connect_as_client<S>(
        &self,
        host_port: &str,
        stream: S,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let config = Arc::clone(&self.state().client_config);
        let connected = client::connect(config, server_name(host_port)?, stream).await;
        connected.map_err(|error| match error {
            HandshakeError::Untrusted { reason } => HandshakeError::Untrusted {
                reason: format!(
                    "{reason}; this server verifies server-tls-cert-file of {host_port} with its server-tls-ca-file"
                ),
            },
            error => error,
        })
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.state.borrow())
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}

impl State {
    fn read(settings: &ServerTlsSettings, generation: u64) -> Result<Self, TlsError> {
        let ServerTlsSettings { server, peer, crl, min_version } = settings;
        // Read before the files are parsed, so that a change in between triggers another reload.
        let contents = contents(settings)?;
        let server_certificate = certified_key(&server.cert, &server.key)?;
        let peer_certificate = certified_key(&peer.cert, &peer.key)?;
        let (lists, crl_expiry) = match crl {
            Some(file) => load_revocation_lists(file, [&server.ca, &peer.ca])?,
            None => (Vec::new(), None),
        };
        let authorities = [certificates(&server.ca)?, certificates(&peer.ca)?];
        let client_roots = root_store(&server.ca, &authorities[0])?;
        let peer_roots = root_store(&peer.ca, &authorities[1])?;
        let unusable = |file: &PathBuf, reason: &dyn fmt::Display| TlsError::Unusable {
            file: file.clone(),
            reason: reason.to_string(),
        };
        // The CAs are valid, so an error is caused by the revocation lists if there are any.
        let verifier_of = |roots, ca| {
            client_verifier(roots, &lists).map_err(|error| unusable(crl.as_ref().unwrap_or(ca), &error))
        };
        let client_verifier = verifier_of(&client_roots, &server.ca)?;
        let peer_verifier = verifier_of(&peer_roots, &peer.ca)?;
        let mut server_config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(min_version.and_above())
            .map_err(|error| unusable(&server.cert, &error))?
            .with_client_cert_verifier(Arc::new(EitherVerifier::new(
                Arc::clone(&client_verifier),
                Arc::clone(&peer_verifier),
            )))
            .with_cert_resolver(Arc::new(CertificateByProtocol {
                clients: Arc::clone(&server_certificate),
                peers: Arc::clone(&peer_certificate),
            }));
        server_config.alpn_protocols = [Alpn::PEER, Alpn::HTTP2, Alpn::HTTP1].map(<[u8]>::to_vec).to_vec();
        // A resumed session is not verified again, and would permit certificates that were revoked since.
        server_config.session_storage = Arc::new(NoServerSessionStorage {});
        server_config.send_tls13_tickets = 0;
        let peer_config =
            peer_config(&peer_certificate, &peer_verifier).map_err(|error| unusable(&peer.cert, &error))?;
        let client_config = client_config(Some(&peer_certificate), &server.ca, roots(&server.ca)?, &lists)?;
        Ok(Self {
            generation,
            server_config: Arc::new(server_config),
            peer_config,
            client_config,
            client_verifier,
            peer_verifier,
            has_foreign_server_certificate: has_unknown_issuer(&server_certificate, &client_roots),
            server_certificate,
            peer_certificate,
            authorities,
            crl_expiry,
            contents,
        })
    }

    /// Verifies the certificate that this node presents to other nodes. They would get the same result, because all
    /// nodes trust the same CAs. Returns the reason if they would reject it.
    fn verify_own_certificate(&self) -> Result<(), String> {
        let Some((own, intermediates)) = self.peer_certificate.cert.split_first() else { return Ok(()) };
        verify(&*self.peer_verifier, own, intermediates)
    }

    /// Returns the certificate of the other side, which a handshake with this configuration has verified.
    fn verified_certificate(&self, chain: &[CertificateDer<'static>]) -> Option<VerifiedCertificate> {
        let (end_entity, intermediates) = chain.split_first()?;
        Some(VerifiedCertificate {
            end_entity: Arc::new(end_entity.clone()),
            intermediates: intermediates.into(),
            is_issued_by_peer_ca: verify(&*self.peer_verifier, end_entity, intermediates).is_ok(),
            generation: self.generation,
        })
    }
}

/// Verifies a certificate outside a handshake. Returns the reason if it is rejected.
fn verify(
    verifier: &dyn ClientCertVerifier,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), String> {
    let verified = verifier.verify_client_cert(end_entity, intermediates, UnixTime::now());
    verified.map(drop).map_err(|error| match HandshakeError::find(&error) {
        Some(HandshakeError::Untrusted { reason }) => reason,
        _ => error.to_string(),
    })
}

/// Creates the configuration for connections to other nodes as a peer.
fn peer_config(
    certificate: &Arc<CertifiedKey>,
    peer_verifier: &Arc<dyn ClientCertVerifier>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(TlsVersion::Tls13.and_above())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerServerVerifier(Arc::clone(peer_verifier))))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(certificate))));
    config.alpn_protocols = vec![Alpn::PEER.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Reads each file once.
fn contents(settings: &ServerTlsSettings) -> Result<Contents, TlsError> {
    let ServerTlsSettings { server, peer, crl, .. } = settings;
    let files = [&server.cert, &server.key, &server.ca, &peer.cert, &peer.key, &peer.ca];
    let files: BTreeSet<&PathBuf> = files.into_iter().chain(crl).collect();
    files.into_iter().map(|file| read(file)).collect()
}

/// Whether none of these CAs has issued a certificate. Other problems, such as its expiry, are reported elsewhere.
fn has_unknown_issuer(certified: &CertifiedKey, authorities: &RootCertStore) -> bool {
    let Some((end_entity, intermediates)) = certified.cert.split_first() else { return false };
    let now = UnixTime::now();
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
    let verified = ParsedCertificate::try_from(end_entity).and_then(|parsed| {
        verify_server_cert_signed_by_trust_anchor(&parsed, authorities, intermediates, now, algorithms)
    });
    let Err(rustls::Error::InvalidCertificate(error)) = verified else { return false };
    // The signature differs if another CA has the same name.
    matches!(error, CertificateError::UnknownIssuer | CertificateError::BadSignature)
}

fn end_entity(certified: &CertifiedKey) -> Vec<u8> {
    certified.cert.first().map(|certificate| certificate.as_ref().to_vec()).unwrap_or_default()
}

/// Selects the certificate for nodes or for clients.
#[derive(Debug)]
struct CertificateByProtocol {
    clients: Arc<CertifiedKey>,
    peers: Arc<CertifiedKey>,
}

impl ResolvesServerCert for CertificateByProtocol {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_peer = hello.alpn().is_some_and(|mut offered| offered.any(|name| name == Alpn::PEER));
        Some(Arc::clone(if is_peer { &self.peers } else { &self.clients }))
    }
}

/// The application protocol selected by ALPN (RFC 7301).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Alpn {
    /// The protocol between nodes: `varve-raft/1`.
    Peer,
    /// HTTP/2: `h2`.
    Http2,
    /// HTTP/1: `http/1.1`.
    Http1,
    /// No protocol was negotiated.
    None,
}

impl Alpn {
    pub(crate) const PEER: &'static [u8] = b"varve-raft/1";
    pub(crate) const HTTP2: &'static [u8] = ALPN_HTTP2;
    pub(crate) const HTTP1: &'static [u8] = b"http/1.1";

    pub(crate) fn of(name: Option<&[u8]>) -> Self {
        match name {
            Some(name) if name == Self::PEER => Self::Peer,
            Some(name) if name == Self::HTTP2 => Self::Http2,
            Some(name) if name == Self::HTTP1 => Self::Http1,
            _ => Self::None,
        }
    }
}

/// A connection after a successful server handshake.
#[derive(Debug)]
pub struct Accepted<S> {
    /// The connection. No application data was read yet.
    pub stream: TlsStream<S>,
    /// The negotiated protocol.
    pub alpn: Alpn,
    /// The client's certificate, if it presented one.
    pub certificate: Option<VerifiedCertificate>,
}
