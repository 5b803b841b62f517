//! TLS: encrypted connections, and errors if the handshake fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use varve_api::v1::ReadConsistency;
use varve_client::rustls::pki_types::pem::PemObject;
use varve_client::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use varve_client::rustls::{ClientConfig, RootCertStore, crypto};
use varve_client::{Client, ClientBuilder, ClientTls, PickLeader, TlsProblem};
use varve_tls::cert::testing::{EXPIRED, NEW};
use varve_types::Reason;

use crate::fake::{FakeCluster, TOPIC};
use crate::pki::{Pki, TlsFront, open};
use crate::{append, with_short_attempts, within};

/// Expects a failed handshake with this problem, and returns the error message.
async fn refused(builder: ClientBuilder, addr: impl ToString, problem: TlsProblem) -> String {
    let addr = addr.to_string();
    let error = builder.connect(&addr).await.expect_err("the handshake fails");
    assert_eq!(error.reason(), Some(Reason::TlsFailed), "{error}");
    assert_eq!(error.api().and_then(TlsProblem::of), Some(problem), "{error}");
    assert!(!error.may_have_happened());
    assert!(error.to_string().contains(&addr), "{error}");
    error.to_string()
}

#[tokio::test]
async fn produces_and_consumes_over_tls() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let builder = Client::builder().tls(open(pki.client(&pki)));
        let client = builder.connect(&front.addr.to_string()).await.expect("the handshake succeeds");
        append(&client).await;
        let mut consumer = client.consumer(TOPIC).until_end().build().await.expect("the consumer reads");
        let record = consumer.next().await.expect("the consumer reads").expect("there is a record");
        assert_eq!(record.value.as_deref(), Some(&b"x"[..]));
    })
    .await;
}

#[tokio::test]
async fn rejects_a_server_of_another_authority() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(Pki::new().server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let builder = Client::builder().tls(open(pki.client(&pki)));
        let error = refused(builder, front.addr, TlsProblem::ServerUntrusted).await;
        assert!(error.contains("issued by an unknown CA"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn rejects_an_expired_certificate() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["127.0.0.1"], EXPIRED), cluster.addrs[0]).await;
        let tls = open(pki.client(&pki));
        let error = refused(Client::builder().tls(tls), front.addr, TlsProblem::ServerUntrusted).await;
        assert!(error.contains("it has expired"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn rejects_another_server_name_unless_configured() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["varve.example"], NEW), cluster.addrs[0]).await;
        let mut settings = pki.client(&pki);
        let builder = || Client::builder().tls(open(settings.clone()));
        let error = refused(builder(), front.addr, TlsProblem::ServerUntrusted).await;
        assert!(error.contains("varve.example"), "{error}");
        settings.server_name = Some("varve.example".into());
        let builder = Client::builder().tls(open(settings));
        builder.connect(&front.addr.to_string()).await.expect("the name is configured");
    })
    .await;
}

#[tokio::test]
async fn reports_that_the_server_rejects_the_client_certificate() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let builder = Client::builder().tls(open(Pki::new().client(&pki)));
        let error = refused(builder, front.addr, TlsProblem::ClientRefused).await;
        assert!(error.contains("does not trust the CA"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn distinguishes_a_plaintext_server_from_an_unreachable_one() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let tls = open(pki.client(&pki));
        let error = refused(Client::builder().tls(tls), cluster.addrs[0], TlsProblem::ServerWithoutTls).await;
        assert!(error.contains("does not use TLS"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn reports_that_the_server_requires_tls() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let error = refused(Client::builder(), front.addr, TlsProblem::ServerRequiresTls).await;
        assert!(error.contains("requires TLS"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn retries_if_the_connection_closes_during_the_handshake() {
    within(async {
        let pki = Pki::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let addr = listener.local_addr().expect("the listener is bound").to_string();
        let accepted = tokio::spawn(async move {
            let mut accepted = 0;
            while accepted < 2 {
                let (mut stream, _) = listener.accept().await.expect("a listener");
                // Waits for the handshake. After a stall, the client may have given up before it.
                stream.read_u8().await.ok();
                accepted += 1;
            }
        });
        let error = Client::builder()
            .call_timeout(Duration::from_secs(8))
            .tls(open(pki.client(&pki)))
            .connect(&addr)
            .await
            .expect_err("the server closes the connection");
        assert_eq!(error.reason(), Some(Reason::Unreachable), "{error}");
        accepted.await.expect("there were two connections");
    })
    .await;
}

#[tokio::test]
async fn uses_another_server_if_one_is_not_trusted() {
    within(async {
        let pki = Pki::new();
        let other = Pki::new();
        let cluster = FakeCluster::start(2, 1).await;
        let strange = TlsFront::start(other.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let good = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[1]).await;
        cluster.change_server(0, |member| member.rpc_addr = strange.addr.to_string());
        cluster.change_server(1, |member| member.rpc_addr = good.addr.to_string());
        cluster.lead(0, Some(1));
        let address = format!("varve://{},{}", strange.addr, good.addr);
        let client = Client::builder()
            .tls(open(pki.client(&pki)))
            .connect(&address)
            .await
            .expect("one server is trusted");
        append(&client).await;
        // The follower is read first, and is not trusted.
        let mut consumer = client.consumer(TOPIC).until_end().build().await.expect("the consumer reads");
        consumer.next().await.expect("the leader serves it").expect("there is a record");
    })
    .await;
}

#[tokio::test]
async fn pauses_between_attempts_while_no_server_is_trusted() {
    within(async {
        let pki = Pki::new();
        let other = Pki::new();
        let cluster = FakeCluster::start(2, 1).await;
        let mut trusted = Vec::new();
        let mut strange = Vec::new();
        for (server, addr) in cluster.addrs.iter().enumerate() {
            let front = TlsFront::start(pki.server(&["127.0.0.1"], NEW), *addr).await;
            cluster.change_server(server, |member| member.rpc_addr = front.addr.to_string());
            trusted.push(front);
        }
        let client = with_short_attempts().tls(open(pki.client(&pki)));
        let client = client.connect(&trusted[0].addr.to_string()).await.expect("the servers are trusted");
        let get_tail = || client.unstable().get_tail(TOPIC, 0, ReadConsistency::Committed);
        get_tail().await.expect("a replica answers");
        for (front, server) in trusted.into_iter().zip(&cluster.addrs) {
            let addr = front.addr;
            front.stop().await;
            strange.push(TlsFront::start_at(addr, other.server(&["127.0.0.1"], NEW), *server).await);
        }
        get_tail().await.expect_err("no server is trusted");
        let connections: usize = strange.iter().map(TlsFront::accepted).sum();
        assert!(connections < 400, "{connections} connections in eight seconds");
    })
    .await;
}

#[tokio::test]
async fn pauses_between_attempts_if_the_picker_insists_on_a_server_that_is_not_trusted() {
    within(async {
        let pki = Pki::new();
        let other = Pki::new();
        let cluster = FakeCluster::start(2, 1).await;
        let leader = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let follower = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[1]).await;
        cluster.change_server(0, |member| member.rpc_addr = leader.addr.to_string());
        cluster.change_server(1, |member| member.rpc_addr = follower.addr.to_string());
        let builder = with_short_attempts().tls(open(pki.client(&pki))).read_picker(Arc::new(PickLeader));
        let client = builder.connect(&follower.addr.to_string()).await.expect("the servers are trusted");
        let get_tail = || client.unstable().get_tail(TOPIC, 0, ReadConsistency::Committed);
        get_tail().await.expect("the leader answers");
        let addr = leader.addr;
        leader.stop().await;
        let strange = TlsFront::start_at(addr, other.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        get_tail().await.expect_err("the leader is not trusted");
        let connections = strange.accepted();
        assert!(connections < 200, "{connections} connections in eight seconds");
    })
    .await;
}

#[tokio::test]
async fn new_connections_use_reloaded_files() {
    within(async {
        let old = Pki::new();
        let new = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(old.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let client = with_short_attempts().tls(open(old.client(&old)));
        let client = client.connect(&front.addr.to_string()).await.expect("the handshake succeeds");
        client.unstable().servers().await.expect("the server answers");
        let addr = front.addr;
        front.stop().await;
        old.replace_client(&new);
        let _front = TlsFront::start_at(addr, new.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        client.unstable().servers().await.expect("the handshake succeeds again");
    })
    .await;
}

#[tokio::test]
async fn connects_with_certificates_in_memory() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["varve.example"], NEW), cluster.addrs[0]).await;
        let files = pki.client(&pki).files;
        let [ca, cert, key] =
            [files.ca, files.cert, files.key].map(|file| std::fs::read(file).expect("it exists"));

        let error = ClientTls::from_pem(&ca, &cert, &cert).expect_err("the key is missing");
        assert!(error.to_string().starts_with("<key> contains no private key"), "{error}");

        let tls = ClientTls::from_pem(&ca, &cert, &key).expect("all are valid");
        refused(Client::builder().tls(tls.clone()), front.addr, TlsProblem::ServerUntrusted).await;
        let builder = Client::builder().tls(tls.with_server_name("varve.example"));
        append(&builder.connect(&front.addr.to_string()).await.expect("the name matches")).await;
    })
    .await;
}

#[tokio::test]
async fn connects_with_a_configuration_of_rustls() {
    within(async {
        let pki = Pki::new();
        let cluster = FakeCluster::start(1, 1).await;
        let front = TlsFront::start(pki.server(&["127.0.0.1"], NEW), cluster.addrs[0]).await;
        let files = pki.client(&pki).files;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(files.ca).expect("valid PEM")).expect("a valid CA");
        let cert = CertificateDer::from_pem_file(files.cert).expect("valid PEM");
        let key = PrivateKeyDer::from_pem_file(files.key).expect("valid PEM");
        let config = ClientConfig::builder_with_provider(Arc::new(crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![cert], key)
            .expect("the key matches");
        let builder = Client::builder().tls(ClientTls::from_config(config));
        append(&builder.connect(&front.addr.to_string()).await.expect("the handshake succeeds")).await;
    })
    .await;
}
