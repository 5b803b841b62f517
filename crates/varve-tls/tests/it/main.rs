//! Tests of both sides of TLS over in-memory pipes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, NamedGroup, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use varve_tls::cert::testing::{EXPIRED, NEW, TestPki};
use varve_tls::cert::{CertificateFiles, certificates, read};
use varve_tls::{
    Alpn, ClientTls, ClientTlsSettings, HandshakeError, ServerTls, ServerTlsSettings, TLS_FILE_BYTES_MAX,
    TlsError, TlsFiles, TlsVersion, VerifiedCertificate,
};

const SERVER: &str = "127.0.0.1:8400";
const PIPE_BYTES: usize = 64 * 1024;

/// The protocol and the certificate of a client, as seen by the server.
type Seen = (Alpn, Option<VerifiedCertificate>);

fn files(pki: &TestPki, written: CertificateFiles) -> TlsFiles {
    TlsFiles { cert: written.certificate, key: written.key, ca: pki.ca() }
}

fn settings(pki: &TestPki) -> ServerTlsSettings {
    let files = files(pki, pki.issue_node("varve", "node-1", &["127.0.0.1"], NEW));
    ServerTlsSettings { server: files.clone(), peer: files, crl: None, min_version: TlsVersion::default() }
}

fn client(pki: &TestPki, name: &str) -> ClientTls {
    let files = files(pki, pki.issue_client(name, NEW));
    ClientTls::open(ClientTlsSettings { files, server_name: None }).unwrap()
}

/// Connects a client to a server. Returns both results.
async fn call(client: &ClientTls, server: &ServerTls) -> (Result<(), HandshakeError>, Option<Seen>) {
    let (here, there) = duplex(PIPE_BYTES);
    let connecting = async { client.connect(SERVER, here).await.map(drop) };
    let accepting = async {
        let mut accepted = server.accept(there).await.ok()?;
        accepted.stream.write_all(b"!").await.ok()?;
        accepted.stream.flush().await.ok()?;
        // The client closes the connection when it is done.
        drop(accepted.stream.read(&mut [0]).await);
        Some((accepted.alpn, accepted.certificate))
    };
    tokio::join!(connecting, accepting)
}

#[tokio::test]
async fn the_server_sees_the_protocol_and_certificate() {
    let pki = TestPki::new("authority");
    let server = ServerTls::open(settings(&pki)).unwrap();
    let (connected, seen) = call(&client(&pki, "alice"), &server).await;
    connected.unwrap();
    let (alpn, certificate) = seen.unwrap();
    let sent = certificates(&read(&pki.path("alice.pem")).unwrap()).unwrap().remove(0);
    assert_eq!((alpn, certificate.unwrap().der()), (Alpn::Http2, &sent[..]));

    let anonymous = ClientTls::anonymous(pki.ca(), None).unwrap();
    let (connected, seen) = call(&anonymous, &server).await;
    connected.unwrap();
    assert_eq!(seen.unwrap(), (Alpn::Http2, None));
}

#[tokio::test]
async fn distinguishes_certificates_of_nodes_and_clients() {
    let clients = TestPki::new("clients");
    let nodes = TestPki::new("nodes");
    let peer = files(&nodes, nodes.issue_node("varve", "node-1", &[], NEW));
    let server = ServerTls::open(ServerTlsSettings { peer, ..settings(&clients) }).unwrap();
    for (pki, is_peer) in [(&clients, false), (&nodes, true)] {
        // Both trust the server certificate for clients.
        let files = TlsFiles { ca: clients.ca(), ..files(pki, pki.issue_client("someone", NEW)) };
        let client = ClientTls::open(ClientTlsSettings { files, server_name: None }).unwrap();
        let (connected, seen) = call(&client, &server).await;
        connected.unwrap();
        assert_eq!(seen.unwrap().1.unwrap().is_issued_by_peer_ca(), is_peer);
    }
}

#[cfg(unix)]
#[test]
fn rejects_a_key_that_others_can_read() {
    use std::os::unix::fs::PermissionsExt;
    let pki = TestPki::new("authority");
    let settings = settings(&pki);
    let of_mode = |mode| {
        let permissions = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&settings.server.key, permissions).unwrap();
        ServerTls::open(settings.clone())
    };
    of_mode(0o640).unwrap();
    let error = of_mode(0o644).unwrap_err().to_string();
    assert!(error.contains("mode 0644") && error.contains("chmod o="), "{error}");
}

#[tokio::test]
async fn rejects_revoked_certificates_and_expired_lists() {
    let pki = TestPki::new("authority");
    let alice = client(&pki, "alice");
    let bob = client(&pki, "bob");
    let revoking = |age| {
        let crl = Some(pki.revoke(&[&pki.path("alice.pem")], age));
        ServerTls::open(ServerTlsSettings { crl, ..settings(&pki) }).unwrap()
    };
    let refused = |connected: Result<(), HandshakeError>| match connected {
        Err(HandshakeError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    };
    let server = revoking(NEW);
    assert!(refused(call(&alice, &server).await.0).contains("revoked"));
    call(&bob, &server).await.0.unwrap();
    assert!(server.crl_expiry().is_some());
    // A list of another CA would have no effect.
    let other = TestPki::new("another authority");
    let foreign = Some(other.revoke(&[], NEW));
    let error =
        ServerTls::open(ServerTlsSettings { crl: foreign, ..settings(&pki) }).unwrap_err().to_string();
    assert!(
        error.contains("has signed the revocation list of") && error.contains("another authority"),
        "{error}"
    );
    // After the expiry of the list, later revocations are unknown.
    let server = revoking(EXPIRED);
    let (connected, seen) = call(&bob, &server).await;
    assert!(refused(connected).contains("has an expired revocation list"));
    assert_eq!(seen, None);
}

/// Only the first one would have an effect.
#[test]
fn second_revocation_list_of_the_same_ca_is_refused() {
    let clients = TestPki::new("clients");
    let nodes = TestPki::new("nodes");
    let peer = files(&nodes, nodes.issue_node("varve", "node-1", &[], NEW));
    let crl = Some(clients.path("lists.pem"));
    let settings = ServerTlsSettings { peer, crl, ..settings(&clients) };
    let list_of = |pki: &TestPki| std::fs::read_to_string(pki.revoke(&[], NEW)).unwrap();
    let lists = [&clients, &nodes].map(list_of).concat();
    clients.write("lists.pem", &lists);
    ServerTls::open(settings.clone()).unwrap();
    clients.write("lists.pem", &(lists + &list_of(&clients)));
    let error = ServerTls::open(settings).unwrap_err().to_string();
    assert!(
        error.contains("several revocation lists of") && error.contains("remove the older one"),
        "{error}"
    );
}

/// A CA can divide its list, and name the part in each certificate.
#[test]
fn second_revocation_list_for_the_same_part_is_refused() {
    let pki = TestPki::new("authority");
    let settings = ServerTlsSettings { crl: Some(pki.path("lists.pem")), ..settings(&pki) };
    let open = |parts: &[&str]| {
        let lists: String = parts.iter().map(|part| pki.partial_revocations(part)).collect();
        pki.write("lists.pem", &lists);
        ServerTls::open(settings.clone())
    };
    open(&["http://ca/1", "http://ca/2"]).unwrap();
    let error = open(&["http://ca/1", "http://ca/2", "http://ca/1"]).unwrap_err().to_string();
    assert!(error.contains("several revocation lists of"), "{error}");
}

#[tokio::test]
async fn an_expired_list_only_affects_its_own_ca() {
    let clients = TestPki::new("clients");
    let nodes = TestPki::new("nodes");
    let peer = files(&nodes, nodes.issue_node("varve", "node-1", &[], NEW));
    let crl = Some(nodes.revoke(&[], EXPIRED));
    let server = ServerTls::open(ServerTlsSettings { peer, crl, ..settings(&clients) }).unwrap();
    let node = TlsFiles { ca: clients.ca(), ..files(&nodes, nodes.issue_client("node-2", NEW)) };
    let node = ClientTls::open(ClientTlsSettings { files: node, server_name: None }).unwrap();
    assert!(call(&node, &server).await.0.is_err());
    call(&client(&clients, "alice"), &server).await.0.unwrap();
}

#[tokio::test]
async fn ca_can_be_replaced_by_one_of_the_same_name_while_there_is_a_revocation_list() {
    let old = TestPki::new("authority");
    let new = TestPki::new("authority");
    let bob = client(&old, "bob");
    let carol = files(&new, new.issue_client("carol", NEW));
    let crl = Some(old.revoke(&[], NEW));
    let settings = settings(&old);
    let carol = TlsFiles { ca: old.path("old.pem"), ..carol };
    old.write("old.pem", old.authority().certificate_pem());
    let carol = ClientTls::open(ClientTlsSettings { files: carol, server_name: None }).unwrap();
    old.write("ca.pem", &[&old, &new].map(|pki| pki.authority().certificate_pem().to_owned()).concat());
    let server = ServerTls::open(ServerTlsSettings { crl, ..settings }).unwrap();
    for client in [bob, carol] {
        call(&client, &server).await.0.unwrap();
    }
}

#[tokio::test]
async fn a_node_learns_that_its_certificate_was_revoked() {
    let clients = TestPki::new("clients");
    let nodes = TestPki::new("nodes");
    let peer = files(&nodes, nodes.issue_node("varve", "node-1", &[], NEW));
    let revoked = TlsFiles { ca: clients.ca(), ..files(&nodes, nodes.issue_client("node-2", NEW)) };
    let crl = Some(nodes.revoke(&[&revoked.cert], NEW));
    let server = ServerTls::open(ServerTlsSettings { peer, crl, ..settings(&clients) }).unwrap();
    let client = ClientTls::open(ClientTlsSettings { files: revoked, server_name: None }).unwrap();
    let (connected, _) = call(&client, &server).await;
    let is_revoked =
        matches!(&connected, Err(HandshakeError::Refused { reason }) if reason.contains("revoked"));
    assert!(is_revoked, "{connected:?}");
}

#[tokio::test]
async fn reloads_valid_files_and_keeps_the_old_ones_otherwise() {
    let pki = TestPki::new("authority");
    let other = TestPki::new("another authority");
    let server = ServerTls::open(settings(&pki)).unwrap();
    let foreign = files(&other, other.issue_client("alice", NEW));
    let ca_copy = pki.path("copy.pem");
    std::fs::copy(pki.ca(), &ca_copy).unwrap();
    let settings = ClientTlsSettings { files: TlsFiles { ca: ca_copy, ..foreign }, server_name: None };
    let foreign = ClientTls::open(settings).unwrap();
    assert!(!server.reload_if_changed(|_| Ok(())).unwrap(), "nothing has changed");
    assert!(call(&foreign, &server).await.0.is_err());

    let both = [&pki, &other].map(|pki| pki.authority().certificate_pem().to_owned()).concat();
    pki.write("ca.pem", &both);
    let refused = server.reload_if_changed(|_| Err("no".to_owned())).unwrap_err();
    assert!(matches!(refused, TlsError::Unusable { .. }), "{refused}");
    assert!(call(&foreign, &server).await.0.is_err());
    assert!(server.reload_if_changed(|_| Ok(())).unwrap());
    call(&foreign, &server).await.0.unwrap();

    pki.write("ca.pem", "not a certificate");
    for _ in 0..2 {
        let error = server.reload_if_changed(|_| Ok(())).unwrap_err();
        assert!(matches!(error, TlsError::Pem { .. }), "{error}");
        call(&foreign, &server).await.0.unwrap();
    }
}

#[test]
fn a_certificate_that_other_nodes_would_reject_is_not_loaded() {
    let pki = TestPki::new("authority");
    let other = TestPki::new("another authority");
    let server = ServerTls::open(settings(&pki)).unwrap();
    let before = server.peer_certificate();
    let reload = || server.reload_if_changed(|_| Ok(()));

    let own = pki.issue_node("varve", "node-1", &["127.0.0.1"], EXPIRED);
    let expired = reload().unwrap_err().to_string();
    assert!(expired.contains("other nodes would reject it: it has expired"), "{expired}");
    // The next CA is not in the CA file yet.
    let early = other.issue_node("varve", "node-1", &["127.0.0.1"], NEW);
    std::fs::copy(early.certificate, own.certificate).unwrap();
    std::fs::copy(early.key, own.key).unwrap();
    let early = reload().unwrap_err().to_string();
    assert!(early.contains("it was issued by an unknown CA"), "{early}");
    assert_eq!(server.peer_certificate(), before);

    pki.issue_node("varve", "node-1", &["127.0.0.1"], NEW);
    assert!(reload().unwrap());
}

/// Clients that trust this CA can connect. Nodes that join verify the certificate with the CAs of the clients.
#[tokio::test]
async fn server_certificate_from_another_ca_than_those_of_the_clients_only_prevents_joining() {
    let clients = TestPki::new("clients");
    let public = TestPki::new("public");
    let joining = ServerTls::open(settings(&clients)).unwrap();
    assert!(!joining.has_foreign_server_certificate());
    let issued = files(&public, public.issue_node("varve", "node-1", &["127.0.0.1"], NEW));
    let server = TlsFiles { ca: clients.ca(), ..issued };
    let server = ServerTls::open(ServerTlsSettings { server, ..settings(&clients) }).unwrap();
    assert!(server.has_foreign_server_certificate());

    let alice = TlsFiles { ca: public.ca(), ..files(&clients, clients.issue_client("alice", NEW)) };
    let alice = ClientTls::open(ClientTlsSettings { files: alice, server_name: None }).unwrap();
    call(&alice, &server).await.0.unwrap();
    let (here, there) = duplex(PIPE_BYTES);
    let accepting = async { drop(server.accept(there).await) };
    let (connected, ()) = tokio::join!(joining.connect_as_client(SERVER, here), accepting);
    let error = connected.map(drop).unwrap_err().to_string();
    assert!(error.contains("it was issued by an unknown CA"), "{error}");
    assert!(error.contains("server-tls-cert-file") && error.contains("server-tls-ca-file"), "{error}");
}

#[test]
fn errors_name_the_file_and_contain_no_key() {
    let pki = TestPki::new("authority");
    let other = TestPki::new("another authority");
    let open = |change: &dyn Fn(&mut TlsFiles)| {
        let mut settings = settings(&pki);
        change(&mut settings.server);
        ServerTls::open(settings).unwrap_err()
    };
    let key = other.issue_client("alice", NEW).key;
    let mismatch = open(&|files| files.key.clone_from(&key));
    assert!(matches!(&mismatch, TlsError::KeyMismatch { key: named, .. } if *named == key), "{mismatch}");
    let missing = open(&|files| files.cert = "/nowhere/cert.pem".into());
    assert!(
        matches!(&missing, TlsError::Read { file, .. } if file == Path::new("/nowhere/cert.pem")),
        "{missing}"
    );
    let secret = std::fs::read_to_string(&key).unwrap();
    let half = pki.path("cut.pem");
    std::fs::copy(&key, &half).unwrap();
    std::fs::write(&half, &secret[..secret.len() / 2]).unwrap();
    let cut = open(&|files| files.key.clone_from(&half));
    assert!(matches!(cut, TlsError::Pem { .. }), "{cut}");
    let line = secret.lines().nth(1).unwrap();
    assert!(!format!("{cut} {cut:?}").contains(&line[..16]));
    pki.write("huge.pem", &" ".repeat(usize::try_from(TLS_FILE_BYTES_MAX).unwrap() + 1));
    let huge = open(&|files| files.ca = pki.path("huge.pem"));
    assert!(matches!(huge, TlsError::TooLarge { .. }), "{huge}");
}

/// Whether a client that supports at most TLS 1.2 is accepted.
async fn accepts_tls_1_2(pki: &TestPki, server: &ServerTls) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(pki.authority().certificate_der().to_vec().into()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (here, there) = duplex(PIPE_BYTES);
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let connecting =
        async { tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, here).await.is_ok() };
    let (connected, accepted) = tokio::join!(connecting, server.accept(there));
    assert_eq!(connected, accepted.is_ok());
    connected
}

#[tokio::test]
async fn the_key_exchange_is_post_quantum() {
    let pki = TestPki::new("authority");
    let server = ServerTls::open(settings(&pki)).unwrap();
    let client = client(&pki, "alice");
    let (here, there) = duplex(PIPE_BYTES);
    let accepting = async {
        let mut stream = server.accept(there).await.unwrap().stream;
        stream.write_all(b"!").await.unwrap();
        stream.flush().await.unwrap();
        stream
    };
    let (connected, stream) = tokio::join!(client.connect(SERVER, here), accepting);
    connected.map(drop).unwrap();
    let group = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), NamedGroup::X25519MLKEM768);
}

#[tokio::test]
async fn tls_1_2_must_be_enabled() {
    let pki = TestPki::new("authority");
    assert!(!accepts_tls_1_2(&pki, &ServerTls::open(settings(&pki)).unwrap()).await);
    let lenient = ServerTlsSettings { min_version: TlsVersion::Tls12, ..settings(&pki) };
    assert!(accepts_tls_1_2(&pki, &ServerTls::open(lenient).unwrap()).await);
}
