//! Test certificates, and a TLS proxy in front of servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use varve_client::{ClientTls, ClientTlsSettings, TlsFiles};
use varve_tls::cert::CertificateFiles;
use varve_tls::cert::testing::{NEW, TestPki};
use varve_tls::{ServerTls, ServerTlsSettings, TlsVersion};

/// A certificate authority with a server and a client certificate.
pub(crate) struct Pki(TestPki);

impl Pki {
    pub(crate) fn new() -> Self {
        Self(TestPki::new("test CA"))
    }

    /// Server settings with a certificate for these addresses. It was issued `age` ago and is valid for one
    /// hour.
    pub(crate) fn server(&self, addresses: &[&str], age: Duration) -> ServerTls {
        let files = self.files(self.0.issue_node("varve", "node", addresses, age));
        let peer = files.clone();
        let crl = None;
        let min_version = TlsVersion::default();
        ServerTls::open(ServerTlsSettings { server: files, peer, crl, min_version }).expect("valid TLS files")
    }

    /// Client settings that trust the authority `trusted`.
    pub(crate) fn client(&self, trusted: &Self) -> ClientTlsSettings {
        let files = TlsFiles { ca: trusted.0.ca(), ..self.files(self.0.issue_client("alice", NEW)) };
        ClientTlsSettings { files, server_name: None }
    }

    /// Replaces the client's files by those of another authority.
    pub(crate) fn replace_client(&self, other: &Self) {
        other.0.issue_client("alice", NEW);
        for file in ["ca.pem", "alice.pem", "alice-key.pem"] {
            std::fs::copy(other.0.path(file), self.0.path(file)).expect("copied");
        }
    }

    fn files(&self, written: CertificateFiles) -> TlsFiles {
        TlsFiles { cert: written.certificate, key: written.key, ca: self.0.ca() }
    }
}

pub(crate) fn open(settings: ClientTlsSettings) -> ClientTls {
    ClientTls::open(settings).expect("valid TLS files")
}

/// Terminates TLS in front of a server. Dropping it closes all connections.
pub(crate) struct TlsFront {
    pub(crate) addr: SocketAddr,
    accepted: Arc<AtomicUsize>,
    serving: JoinSet<()>,
}

impl TlsFront {
    pub(crate) async fn start(tls: ServerTls, to: SocketAddr) -> Self {
        Self::start_at("127.0.0.1:0".parse().expect("an address"), tls, to).await
    }

    pub(crate) async fn start_at(at: SocketAddr, tls: ServerTls, to: SocketAddr) -> Self {
        let listener = TcpListener::bind(at).await.expect("a port is free");
        let addr = listener.local_addr().expect("the listener is bound");
        let accepted = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&accepted);
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                connections.spawn(forward(tls.clone(), stream, to));
            }
        });
        Self { addr, accepted, serving }
    }

    /// The number of connections so far, with or without a successful handshake.
    pub(crate) fn accepted(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Stops the proxy and releases its port.
    pub(crate) async fn stop(mut self) {
        self.serving.shutdown().await;
    }
}

async fn forward(tls: ServerTls, stream: TcpStream, to: SocketAddr) {
    let Ok(mut accepted) = tls.accept(stream).await else { return };
    let mut server = TcpStream::connect(to).await.expect("the server accepts connections");
    // Either side may close the connection.
    let _ = copy_bidirectional(&mut accepted.stream, &mut server).await;
}
