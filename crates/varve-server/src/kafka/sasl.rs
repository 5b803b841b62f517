//! Logins of Kafka clients without a certificate: `SaslHandshake` and `SaslAuthenticate`.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::sleep;
use varve_broker::users::{Account, Login, LoginError, LoginStep, Mechanism, Users};
use varve_kafka::{
    ErrorCode, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

/// The answer to a failed login waits this long, so that a client with a wrong password does not connect again at once.
const FAILURE_DELAY: Duration = Duration::from_secs(1);

/// Clients are asked to log in again on their open connection within this time (KIP-368). Those that cannot keep their
/// connection all the same, because it ends anyway when the password is no longer valid.
pub(super) const SESSION_LIFETIME_MS: i64 = 60 * 60 * 1000;

/// The logins of one connection, which must be encrypted. After a failure, the client has to connect again.
#[derive(Debug)]
pub(super) struct SaslLogin {
    users: Users,
    peer_addr: SocketAddr,
    /// The login in progress, after the handshake.
    started: Option<(Mechanism, Login)>,
}

impl SaslLogin {
    pub(super) fn new(users: Users, peer_addr: SocketAddr) -> Self {
        Self { users, peer_addr, started: None }
    }

    /// Begins the login.
    pub(super) fn handshake(&mut self, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let error_code = match (self.started.take(), Mechanism::by_name(&request.mechanism)) {
            (Some(_), _) => ErrorCode::ILLEGAL_SASL_STATE,
            (None, None) => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
            (None, Some(mechanism)) => {
                self.started = Some((mechanism, Login::new(self.users.clone(), mechanism, self.peer_addr)));
                ErrorCode::NONE
            }
        };
        let mechanisms = Mechanism::ALL.map(|mechanism| mechanism.name().to_owned()).into();
        SaslHandshakeResponse { error_code, mechanisms }
    }

    /// Continues the login. At its end, returns the user, whose name is a subject of the policy.
    pub(super) async fn authenticate(
        &mut self,
        request: &SaslAuthenticateRequest,
    ) -> (SaslAuthenticateResponse, Option<Account>) {
        let Some((mechanism, mut login)) = self.started.take() else {
            let message = "send SaslHandshake first".to_owned();
            return (failure(ErrorCode::ILLEGAL_SASL_STATE, message), None);
        };
        let error = match login.step(&request.auth_bytes).await {
            Ok(LoginStep::Continue(answer)) => {
                self.started = Some((mechanism, login));
                return (SaslAuthenticateResponse { auth_bytes: answer.into(), ..Default::default() }, None);
            }
            Ok(LoginStep::Done { account, answer }) => {
                return (
                    SaslAuthenticateResponse { auth_bytes: answer.into(), ..Default::default() },
                    Some(account),
                );
            }
            Err(error) => error,
        };
        let action = format!("login by {}", mechanism.name());
        let message = error.report(self.peer_addr, &action);
        if error == LoginError::Throttled {
            // The password may be right, so the client gets a code after which it tries again.
            return (failure(ErrorCode::THROTTLING_QUOTA_EXCEEDED, message.to_owned()), None);
        }
        sleep(FAILURE_DELAY).await;
        (failure(ErrorCode::SASL_AUTHENTICATION_FAILED, format!("the {action} failed: {message}")), None)
    }
}

/// The answer to a client that is not logged in.
pub(super) fn failure(error_code: ErrorCode, message: String) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse { error_code, error_message: Some(message), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aws_lc_rs::{digest, hmac, pbkdf2};
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use bytes::Bytes;
    use futures::StreamExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use varve_authz::{Authorizer, Model, Policy};
    use varve_broker::access::AccessControl;
    use varve_broker::{MemoryBudget, Principal, RequestContext};
    use varve_env::Env;
    use varve_env::disk::FaultyDisk;
    use varve_env::net::{BoxStream, Network, TcpNetwork};
    use varve_env::telemetry::Telemetry;
    use varve_kafka::{
        AlterUserScramCredentialsRequest, ApiKey, CredentialInfo, Frame, Message, MetadataRequest,
        RequestHeader, ResponseHeader, ScramCredentialDeletion, ScramCredentialUpsertion,
    };
    use varve_net::{Mux, MuxLimits, NodeCheck, Protocol};
    use varve_tls::cert::testing::{NEW, TestPki};
    use varve_tls::{ClientTls, ServerTls, ServerTlsSettings, TlsFiles, TlsVersion};

    use super::*;
    use crate::kafka::{Call, KafkaServer, connection, methods, users};
    use crate::limits::UNREAD_RESPONSE_BYTES_MAX;
    use crate::security::Caller;
    use crate::telemetry::RpcMetrics;
    use crate::{Node, NodeConfig};

    /// A node with the users alice and bob, whose passwords are their names.
    async fn start() -> Node {
        let mut config = NodeConfig::new("/data");
        config.rpc_addr = SocketAddr::from(([127, 0, 0, 1], 0));
        config.bootstrap = true;
        let env = Env { disk: Arc::new(FaultyDisk::new(1)), ..Env::real() };
        let node = Node::start(env, config).await.unwrap();
        for name in ["alice", "bob"] {
            node.broker.users.create(&admin(), name, name.to_owned(), false).await.unwrap();
        }
        node
    }

    fn admin() -> RequestContext {
        RequestContext {
            principal: Principal::Node { name: "node-1".into() },
            may_forward: true,
            trace: None,
        }
    }

    /// Serves the node's data to clients that log in.
    fn kafka_server(node: &Node) -> KafkaServer {
        let policy = Policy::parse(Model::default(), "policy.csv", "p, alice, *, *\n").unwrap();
        let access = AccessControl::new(Authorizer::new(policy), &Telemetry::off());
        let metrics = RpcMetrics::new(&Telemetry::off(), None, methods());
        let responses = MemoryBudget::new(UNREAD_RESPONSE_BYTES_MAX);
        KafkaServer::new(Arc::clone(&node.broker), metrics, responses, Some(Arc::new(access)))
    }

    async fn open_port(limits: MuxLimits, tls: Option<ServerTls>) -> Mux {
        let listener = TcpNetwork.bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let is_node: NodeCheck = Arc::new(|_| false);
        Mux::start(listener, limits, tls.map(|tls| (tls, is_node))).unwrap()
    }

    /// A port with TLS, and the settings of clients without a certificate.
    async fn open_tls_port(limits: MuxLimits) -> (Mux, ClientTls) {
        let pki = TestPki::new("authority");
        let own = pki.issue_node("varve", "node-1", &["127.0.0.1"], NEW);
        let files = TlsFiles { cert: own.certificate, key: own.key, ca: pki.ca() };
        let server = files.clone();
        let peer = files;
        let min_version = TlsVersion::default();
        let tls = ServerTls::open(ServerTlsSettings { server, peer, crl: None, min_version }).unwrap();
        (open_port(limits, Some(tls)).await, ClientTls::anonymous(pki.ca(), None).unwrap())
    }

    /// Connects over TLS, and serves the connection.
    async fn connect_over_tls(node: &Node, port: &mut Mux, tls: &ClientTls) -> BoxStream {
        let addr = port.local_addr().to_string();
        let connecting = async {
            let stream = TcpStream::connect(&addr).await.unwrap();
            tls.connect(&addr, stream).await.unwrap()
        };
        // `ClientTls` selects HTTP/2, and waits for the first byte of the server.
        let accepting = async {
            let mut accepted = port.next().await.unwrap().connection;
            accepted.write_u8(0).await.unwrap();
            accepted.flush().await.unwrap();
            accepted
        };
        let (mut client, accepted) = tokio::join!(connecting, accepting);
        client.read_u8().await.unwrap();
        let caller = Caller::Unidentified { reason: "no certificate".into(), addr: accepted.peer_addr() };
        tokio::spawn(connection::serve(kafka_server(node), accepted, caller, None));
        Box::new(client)
    }

    /// Logs in as a user whose password is its name.
    async fn log_in(client: &mut BoxStream, user: &str) -> SaslAuthenticateResponse {
        const VERSION: i16 = 1;
        let header =
            |api: ApiKey| RequestHeader { api_key: api as i16, api_version: VERSION, ..Default::default() };
        let handshake = SaslHandshakeRequest { mechanism: "PLAIN".to_owned() };
        let login = SaslAuthenticateRequest { auth_bytes: format!("\0{user}\0{user}").into() };
        client.write_all_buf(&mut Frame::request(&header(ApiKey::SaslHandshake), &handshake)).await.unwrap();
        client.write_all_buf(&mut Frame::request(&header(ApiKey::SaslAuthenticate), &login)).await.unwrap();
        client.flush().await.unwrap();
        let mut answer = Vec::new();
        for _ in 0..2 {
            answer = vec![0; client.read_u32().await.unwrap() as usize];
            client.read_exact(&mut answer).await.unwrap();
        }
        let mut answer = Bytes::from(answer);
        ResponseHeader::decode(&mut answer, ApiKey::SaslAuthenticate, VERSION).unwrap();
        SaslAuthenticateResponse::decode(&mut answer, VERSION).unwrap()
    }

    fn connect(node: &Node) -> SaslLogin {
        SaslLogin::new(node.broker.users.clone(), SocketAddr::from(([127, 0, 0, 1], 1)))
    }

    fn handshake(login: &mut SaslLogin, mechanism: &str) -> ErrorCode {
        login.handshake(&SaslHandshakeRequest { mechanism: mechanism.to_owned() }).error_code
    }

    async fn send(login: &mut SaslLogin, message: String) -> (SaslAuthenticateResponse, Option<Arc<str>>) {
        let (answer, account) =
            login.authenticate(&SaslAuthenticateRequest { auth_bytes: message.into() }).await;
        (answer, account.map(|account| account.name))
    }

    async fn plain(
        login: &mut SaslLogin,
        user: &str,
        password: &str,
    ) -> (SaslAuthenticateResponse, Option<Arc<str>>) {
        assert_eq!(handshake(login, "PLAIN"), ErrorCode::NONE);
        send(login, format!("\0{user}\0{password}")).await
    }

    /// Logs in as Kafka's clients do.
    async fn scram(
        login: &mut SaslLogin,
        sha: u32,
        user: &str,
        password: &str,
    ) -> (SaslAuthenticateResponse, Option<Arc<str>>) {
        let (hmac, hash, pbkdf2) = match sha {
            256 => (hmac::HMAC_SHA256, &digest::SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            _ => (hmac::HMAC_SHA512, &digest::SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        };
        let sign = |key: &[u8], message: &str| hmac::sign(&hmac::Key::new(hmac, key), message.as_bytes());
        assert_eq!(handshake(login, &format!("SCRAM-SHA-{sha}")), ErrorCode::NONE);
        let first = format!("n={user},r=nonce");
        let (answer, user) = send(login, format!("n,,{first}")).await;
        assert_eq!((answer.error_code, user), (ErrorCode::NONE, None));
        let answer = String::from_utf8(answer.auth_bytes.to_vec()).unwrap();
        let fields: Vec<&str> = answer.split(',').map(|field| &field[2..]).collect();
        let salt = BASE64.decode(fields[1]).unwrap();
        let iterations = fields[2].parse().unwrap();
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(pbkdf2, iterations, &salt, password.as_bytes(), &mut salted);
        let client_key = sign(&salted, "Client Key");
        let last = format!("c=biws,r={}", fields[0]);
        let signature =
            sign(digest::digest(hash, client_key.as_ref()).as_ref(), &format!("{first},{answer},{last}"));
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        send(login, format!("{last},p={}", BASE64.encode(proof))).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn users_log_in_by_each_mechanism() {
        let node = start().await;
        for sha in [256, 512] {
            let (answer, user) = scram(&mut connect(&node), sha, "alice", "alice").await;
            assert_eq!((answer.error_code, user.as_deref()), (ErrorCode::NONE, Some("alice")));
            assert!(answer.auth_bytes.starts_with(b"v="));
        }
        let (answer, user) = plain(&mut connect(&node), "bob", "bob").await;
        assert_eq!((answer.error_code, user.as_deref()), (ErrorCode::NONE, Some("bob")));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn users_are_managed_by_the_requests_of_kafka() {
        let node = start().await;
        let server = kafka_server(&node);
        let client_addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let call = |subject: &str| {
            let principal = server.0.access.as_ref().unwrap().principal(&subject.into(), client_addr);
            Call {
                server: server.clone(),
                ctx: RequestContext { principal, may_forward: true, trace: None },
                method: "kafka/AlterUserScramCredentials",
                version: 0,
                client_id: "test".into(),
                client_addr,
                disconnected: Arc::default(),
            }
        };
        // The longest salt, as librdkafka chooses it.
        let salt = [7; 64];
        let mut salted = vec![0; 64];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, 4097.try_into().unwrap(), &salt, b"new", &mut salted);
        let set = ScramCredentialUpsertion {
            name: "bob".to_owned(),
            mechanism: 2,
            iterations: 4097,
            salt: salt.to_vec().into(),
            salted_password: salted.into(),
        };
        for (subject, upsertions, expected) in [
            ("bob", vec![set.clone()], ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
            ("alice", vec![set.clone(); 2], ErrorCode::DUPLICATE_RESOURCE),
            (
                "alice",
                vec![ScramCredentialUpsertion { iterations: 1, ..set.clone() }],
                ErrorCode::UNACCEPTABLE_CREDENTIAL,
            ),
            ("alice", vec![set], ErrorCode::NONE),
        ] {
            let request = AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() };
            assert_eq!(
                users::alter_credentials(call(subject), request).await.results[0].error_code,
                expected
            );
        }
        assert_eq!(scram(&mut connect(&node), 512, "bob", "new").await.1.as_deref(), Some("bob"));
        assert_eq!(plain(&mut connect(&node), "bob", "new").await.1.as_deref(), Some("bob"));
        assert_eq!(scram(&mut connect(&node), 256, "bob", "bob").await.1, None, "the old password is gone");

        let describe = |subject| users::describe_credentials(call(subject), Default::default());
        assert_eq!(describe("bob").await.error_code, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        let described = describe("alice").await.results;
        assert_eq!(described[0].credential_infos.len(), 2);
        assert_eq!(described[1].credential_infos, [CredentialInfo { mechanism: 2, iterations: 4097 }]);
        for expected in [ErrorCode::NONE, ErrorCode::RESOURCE_NOT_FOUND] {
            let deletions = vec![ScramCredentialDeletion { name: "bob".to_owned(), mechanism: 2 }];
            let request = AlterUserScramCredentialsRequest { upsertions: Vec::new(), deletions };
            assert_eq!(
                users::alter_credentials(call("alice"), request).await.results[0].error_code,
                expected
            );
        }
        assert_eq!(describe("alice").await.results.len(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_logins_do_not_tell_which_users_exist() {
        let node = start().await;
        let mut logins: [SaslLogin; 4] = std::array::from_fn(|_| connect(&node));
        let [a, b, c, d] = &mut logins;
        let (known, unknown, known_by_scram, unknown_by_scram) = tokio::join!(
            plain(a, "alice", "x"),
            plain(b, "carol", "x"),
            scram(c, 512, "alice", "x"),
            scram(d, 512, "carol", "x"),
        );
        assert_eq!((known.0.error_code, &known.1), (ErrorCode::SASL_AUTHENTICATION_FAILED, &None));
        assert_eq!(known, unknown);
        assert_eq!(
            (known_by_scram.0.error_code, &known_by_scram.1),
            (ErrorCode::SASL_AUTHENTICATION_FAILED, &None)
        );
        assert_eq!(known_by_scram, unknown_by_scram);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_login_has_its_order() {
        let node = start().await;
        let mut login = connect(&node);
        let (early, user) = send(&mut login, "\0alice\0alice".to_owned()).await;
        assert_eq!((early.error_code, user), (ErrorCode::ILLEGAL_SASL_STATE, None));
        let unknown = login.handshake(&SaslHandshakeRequest { mechanism: "GSSAPI".to_owned() });
        assert_eq!(unknown.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
        assert_eq!(unknown.mechanisms, ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"]);
        assert_eq!(handshake(&mut login, "PLAIN"), ErrorCode::NONE);
        assert_eq!(handshake(&mut login, "PLAIN"), ErrorCode::ILLEGAL_SASL_STATE);
    }

    /// Between them, a client can pause: Java's consumer continues a login only when the application asks for records.
    #[tokio::test]
    async fn messages_after_version_0_of_the_handshake_have_no_headers() {
        let node = start().await;
        let server = kafka_server(&node);
        let mut port = open_port(MuxLimits::default(), None).await;
        for (password, is_right) in [("alice", true), ("x", false)] {
            let mut client = TcpStream::connect(port.local_addr()).await.unwrap();
            let header = RequestHeader { api_key: ApiKey::SaslHandshake as i16, ..Default::default() };
            let handshake = SaslHandshakeRequest { mechanism: "PLAIN".to_owned() };
            client.write_all_buf(&mut Frame::request(&header, &handshake)).await.unwrap();
            let accepted = port.next().await.unwrap().connection;
            let caller = Caller::Unidentified { reason: "no certificate".into(), addr: accepted.peer_addr() };
            tokio::spawn(connection::serve(server.clone(), accepted, caller, None));
            let length = client.read_u32().await.unwrap();
            client.read_exact(&mut vec![0; length as usize]).await.unwrap();

            // Meanwhile, time only passes while all tasks wait.
            tokio::time::pause();
            sleep(Duration::from_secs(120)).await;
            tokio::time::resume();
            let message = format!("\0alice\0{password}");
            client.write_u32(message.len() as u32).await.unwrap();
            client.write_all(message.as_bytes()).await.unwrap();
            if !is_right {
                assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "the connection is closed");
                continue;
            }
            assert_eq!(client.read_u32().await.unwrap(), 0, "an empty answer");
            // All other requests have a header again.
            let header = RequestHeader { api_key: ApiKey::Metadata as i16, ..Default::default() };
            client.write_all_buf(&mut Frame::request(&header, &MetadataRequest::default())).await.unwrap();
            assert!(client.read_u32().await.unwrap() > 0);
        }
    }

    /// Whether the server answers a request, instead of closing the connection.
    async fn is_served(client: &mut BoxStream) -> bool {
        let header = RequestHeader { api_key: ApiKey::Metadata as i16, ..Default::default() };
        client.write_all_buf(&mut Frame::request(&header, &MetadataRequest::default())).await.unwrap();
        client.flush().await.unwrap();
        let Ok(length) = client.read_u32().await else { return false };
        client.read_exact(&mut vec![0; length as usize]).await.is_ok()
    }

    async fn assert_is_closed(client: &mut BoxStream) {
        let read = tokio::time::timeout(Duration::from_secs(60), client.read_u8()).await;
        read.expect("the connection is closed").unwrap_err();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_end_when_their_user_is_deleted_or_gets_another_password() {
        let node = start().await;
        let (mut port, tls) = open_tls_port(MuxLimits::default()).await;
        let mut alice = connect_over_tls(&node, &mut port, &tls).await;
        assert_eq!(log_in(&mut alice, "alice").await.error_code, ErrorCode::NONE);
        let mut bob = connect_over_tls(&node, &mut port, &tls).await;
        assert_eq!(log_in(&mut bob, "bob").await.error_code, ErrorCode::NONE);

        node.broker.users.delete(&admin(), "bob").await.unwrap();
        assert_is_closed(&mut bob).await;
        assert!(is_served(&mut alice).await);
        node.broker.users.create(&admin(), "alice", "new".to_owned(), true).await.unwrap();
        assert_is_closed(&mut alice).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn client_logs_in_again_on_its_connection_as_the_same_user() {
        let node = start().await;
        let (mut port, tls) = open_tls_port(MuxLimits::default()).await;
        let mut client = connect_over_tls(&node, &mut port, &tls).await;
        for _ in 0..2 {
            let answer = log_in(&mut client, "alice").await;
            assert_eq!(
                (answer.error_code, answer.session_lifetime_ms),
                (ErrorCode::NONE, SESSION_LIFETIME_MS)
            );
            assert!(is_served(&mut client).await);
        }
        assert_eq!(log_in(&mut client, "bob").await.error_code, ErrorCode::SASL_AUTHENTICATION_FAILED);
        assert!(!is_served(&mut client).await);
    }

    /// Until then, the listener may close it to make room for others.
    #[tokio::test(flavor = "multi_thread")]
    async fn connection_without_a_certificate_is_pending_until_the_login() {
        let node = start().await;
        let (mut port, tls) = open_tls_port(MuxLimits::default()).await;
        let mut client = connect_over_tls(&node, &mut port, &tls).await;
        assert_eq!(port.stats().open(Protocol::Http2), 0);
        assert_eq!(log_in(&mut client, "alice").await.error_code, ErrorCode::NONE);
        assert_eq!(port.stats().open(Protocol::Http2), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn user_with_too_many_connections_gets_the_reason() {
        let node = start().await;
        let limits = MuxLimits { connections_max: 2, peers_reserved: 0, ..MuxLimits::default() };
        let (mut port, tls) = open_tls_port(limits).await;
        let mut first = connect_over_tls(&node, &mut port, &tls).await;
        assert_eq!(log_in(&mut first, "alice").await.error_code, ErrorCode::NONE);
        let mut second = connect_over_tls(&node, &mut port, &tls).await;
        let answer = log_in(&mut second, "alice").await;
        assert_eq!(answer.error_code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        let message = answer.error_message.unwrap();
        assert!(message.contains("client \"alice\" has 1 connections"), "{message}");
    }
}
