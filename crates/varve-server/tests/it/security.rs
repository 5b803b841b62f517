//! TLS, authentication and access control.

use std::collections::VecDeque;
use std::time::Duration;
use varve_api::status::{code, from_status};

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use varve_api::log_v1;
use varve_api::log_v1::log_client::LogClient;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_api::v1::produce_stream_response::Result as StreamResult;
use varve_authz::{Action, RPCS, Requirement};
use varve_client::{Client, ProducerRecord};
use varve_controller::FeatureLevel;
use varve_env::Env;
use varve_env::disk::FaultyDisk;
use varve_server::export::testing::readable_metrics;
use varve_server::{Node, NodeConfig, StartError};
use varve_tls::{ClientTls, HandshakeError, TlsFiles};
use varve_types::{ApiError, Reason, meta};

use crate::certificates::{Certificates, client_tls, connect, connect_with};
use crate::peers::start_three;
use crate::support::{TOPIC, config, consume_from, env_on, refused, start_node, stream_from, values, within};
use crate::test_cluster::until;

pub(crate) async fn start_secured(certificates: &Certificates) -> Node {
    let mut settings = config();
    certificates.secure(&mut settings);
    start_node(settings).await
}

/// Starts a node with a revocation list, which [`Certificates::revoke`] replaces.
pub(crate) async fn start_with_revocation_list(certificates: &Certificates) -> Node {
    let mut security = certificates.security("node-1");
    security.tls.crl = Some(certificates.revoke(&certificates.client("someone")));
    let settings = NodeConfig { security: Some(security), ..config() };
    start_node(settings).await
}

/// Returns once the connection of a stream was closed.
pub(crate) async fn assert_stream_breaks(mut stream: Streaming<v1::ConsumeStreamResponse>) {
    within(async {
        while let Ok(message) = stream.message().await {
            message.expect("the stream has no end");
        }
    })
    .await;
}

pub(crate) fn addr(node: &Node) -> String {
    node.rpc_addr().to_string()
}

pub(crate) async fn log(node: &Node, files: TlsFiles) -> LogServiceClient<Channel> {
    LogServiceClient::new(within(connect(&addr(node), files)).await.unwrap())
}

pub(crate) async fn cluster(node: &Node, files: TlsFiles) -> ClusterServiceClient<Channel> {
    ClusterServiceClient::new(within(connect(&addr(node), files)).await.unwrap())
}

/// Returns once a stream has ended because the policy no longer allows it.
async fn assert_stream_is_denied(mut stream: Streaming<v1::ConsumeStreamResponse>) {
    let end = loop {
        match within(stream.message()).await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the stream ended without an error"),
            Err(status) => break status,
        }
    };
    assert_eq!(from_status(&end).reason, Reason::PermissionDenied, "{end}");
}

/// A codec that does not decode messages.
#[derive(Clone, Copy, Debug, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buf.copy_to_bytes(buf.remaining())))
    }
}

/// The status code of an RPC with an empty request: of the RPC, or of the first message in its stream.
async fn code_of(channel: &Channel, method: &str) -> Code {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path = PathAndQuery::try_from(format!("/{method}")).unwrap();
    let requests = futures::stream::iter([Bytes::new()]);
    let answers = match within(client.streaming(tonic::Request::new(requests), path, Raw)).await {
        Ok(answers) => answers,
        Err(status) => return status.code(),
    };
    match within(answers.into_inner().message()).await {
        Err(status) => status.code(),
        Ok(message) if method == "varve.v1.LogService/ProduceStream" => code_of_batch(&message.unwrap()),
        Ok(_) => Code::Ok,
    }
}

/// The code of a batch in a produce stream, whose errors are messages of the stream.
fn code_of_batch(message: &Bytes) -> Code {
    let answer: v1::ProduceStreamResponse = prost::Message::decode(message.clone()).unwrap();
    match answer.result.unwrap() {
        StreamResult::Ack(_) => Code::Ok,
        StreamResult::Error(error) => code(ApiError::from(error).reason),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_requires_its_permission() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let anonymous = varve_tls::ClientTls::anonymous(certificates.path("ca.pem"), None).unwrap();
    let unknown = within(connect_with(&addr(&node), anonymous)).await.unwrap();
    let nobody = within(connect(&addr(&node), certificates.client("nobody"))).await.unwrap();
    let root = within(connect(&addr(&node), certificates.client("root"))).await.unwrap();
    let peer = within(connect(&addr(&node), certificates.node("node-1"))).await.unwrap();
    let outsider = within(connect(&addr(&node), certificates.node("node-2"))).await.unwrap();
    for rule in RPCS {
        // A node that is not a member can only ask for the servers, and join with its own name.
        let is_open =
            rule.requirement == Requirement::Anyone || rule.method == "varve.v1.ClusterService/GetServers";
        assert_eq!(code_of(&outsider, rule.method).await != Code::PermissionDenied, is_open, "{rule:?}");
        // An authorized request succeeds, or fails because it is empty.
        let is_authorized = |code: Code| !matches!(code, Code::Unauthenticated | Code::PermissionDenied);
        let unknown = code_of(&unknown, rule.method).await;
        let nobody = code_of(&nobody, rule.method).await;
        let root = code_of(&root, rule.method).await;
        let peer = code_of(&peer, rule.method).await;
        let is_public = rule.requirement == Requirement::Anyone;
        assert!(
            if is_public { is_authorized(unknown) } else { unknown == Code::Unauthenticated },
            "{rule:?}: {unknown}"
        );
        match rule.requirement {
            Requirement::Anyone | Requirement::Authenticated => {
                assert!(is_authorized(nobody), "{rule:?}: {nobody}")
            }
            Requirement::Peer | Requirement::Allowed(..) => {
                assert_eq!(nobody, Code::PermissionDenied, "{rule:?}");
            }
        }
        let is_for_peers = rule.requirement == Requirement::Peer;
        assert!(
            if is_for_peers { root == Code::PermissionDenied } else { is_authorized(root) },
            "{rule:?}: {root}"
        );
        // A node can only join with its own name, and the empty request has none.
        assert!(
            if is_for_peers { peer == Code::PermissionDenied } else { is_authorized(peer) },
            "{rule:?}: {peer}"
        );
    }
    let mut outsider = ClusterServiceClient::new(outsider);
    let itself = v1::JoinClusterRequest {
        name: "node-2".to_owned(),
        rpc_addr: "127.0.0.1:1".to_owned(),
        feature_level: FeatureLevel::SUPPORTED.get(),
        ..Default::default()
    };
    within(outsider.join_cluster(itself)).await.unwrap();
    assert_eq!(code_of(&unknown, "varve.v1.LogService/NoSuchCall").await, Code::Unauthenticated);
    assert_eq!(code_of(&root, "varve.v1.LogService/NoSuchCall").await, Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_requires_only_its_own_action() {
    let certificates = Certificates::new();
    let mut policy = "p, root, *, *\n".to_owned();
    for action in Action::ALL {
        policy += &format!("p, only-{action}, *, {action}\n");
        let others = Action::ALL.into_iter().filter(|other| *other != action);
        policy.extend(others.map(|other| format!("p, all-but-{action}, *, {other}\n")));
    }
    certificates.write("policy.csv", &policy);
    let node = start_secured(&certificates).await;
    for rule in RPCS {
        let Requirement::Allowed(action, _) = rule.requirement else { continue };
        let calls = async |subject: String| {
            let channel = within(connect(&addr(&node), certificates.client(&subject))).await.unwrap();
            code_of(&channel, rule.method).await
        };
        let only = calls(format!("only-{action}")).await;
        assert!(!matches!(only, Code::Unauthenticated | Code::PermissionDenied), "{rule:?}: {only}");
        // Every other action on a topic includes `describe`.
        let implied = action == Action::Describe;
        let without = calls(format!("all-but-{action}")).await;
        assert!(implied || without == Code::PermissionDenied, "{rule:?}: {without}");
    }
}

/// This is how the console at `ops-addr` connects.
#[tokio::test(flavor = "multi_thread")]
async fn node_can_limit_itself_to_describing() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    within(log(&node, certificates.client("root")).await.produce(values(&["one"]))).await.unwrap();
    let connect = async |files| {
        let builder = Client::builder().tls(client_tls(files)).describe_only();
        within(builder.connect(&addr(&node))).await.unwrap()
    };
    let console = connect(certificates.node("node-1")).await;
    for object in [TOPIC, "group:billing", "*"] {
        let decisions = within(console.admin().check_access(None, object)).await.unwrap();
        let allowed = decisions.iter().filter(|decision| decision.is_allowed);
        assert_eq!(allowed.map(|decision| decision.action.as_str()).collect::<Vec<_>>(), ["describe"]);
    }
    within(console.unstable().describe_topic(TOPIC)).await.unwrap();
    assert_eq!(within(console.admin().cluster_health()).await.unwrap().dead_servers, []);
    let error = within(console.admin().delete_topic(TOPIC)).await.unwrap_err().to_string();
    assert!(error.contains("may not delete"), "{error}");
    // A client gains nothing by it.
    within(connect(certificates.client("nobody")).await.unstable().describe_topic(TOPIC)).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_can_ask_what_they_may_do() {
    let certificates = Certificates::new();
    certificates.write("policy.csv", "p, root, *, *\np, reader, logs-*, consume\n");
    let node = start_secured(&certificates).await;
    let question =
        |subject: &str| v1::CheckAccessRequest { subject: subject.into(), object: "logs-a".into() };
    let allowed = |response: &v1::CheckAccessResponse| {
        let allowed = response.decisions.iter().filter(|decision| decision.allowed);
        allowed.map(|decision| decision.action.clone()).collect::<Vec<_>>()
    };
    let mut reader = cluster(&node, certificates.client("reader")).await;
    let own = within(reader.check_access(question(""))).await.unwrap().into_inner();
    assert_eq!((own.subject.as_str(), allowed(&own)), ("reader", vec!["consume".into(), "describe".into()]));
    assert_eq!((own.rules.len(), own.rules[0].line, own.subjects.len()), (1, 2, 0));
    refused(within(reader.check_access(question("root"))).await, Reason::PermissionDenied);
    let mut root = cluster(&node, certificates.client("root")).await;
    let others = within(root.check_access(question("reader"))).await.unwrap().into_inner();
    assert_eq!(allowed(&others), allowed(&own));
    assert_eq!(others.subjects, ["reader", "root"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_not_nodes_if_both_use_the_same_ca() {
    let certificates = Certificates::new();
    let ca = std::fs::read_to_string(certificates.path("ca.pem")).unwrap();
    certificates.write("peer-ca.pem", &ca);
    let mut settings = config();
    certificates.secure(&mut settings);
    settings.security.as_mut().unwrap().tls.peer.ca = certificates.path("peer-ca.pem");
    let node = start_node(settings).await;
    let mut nobody = cluster(&node, certificates.client("nobody")).await;
    let create = || v1::CreateTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    refused(within(nobody.create_topic(create())).await, Reason::PermissionDenied);
    let join = v1::JoinClusterRequest { name: "nobody".to_owned(), ..Default::default() };
    refused(within(nobody.join_cluster(join)).await, Reason::PermissionDenied);
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.create_topic(create())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_without_records_have_a_small_size_limit() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let anonymous = varve_tls::ClientTls::anonymous(certificates.path("ca.pem"), None).unwrap();
    let unknown = within(connect_with(&addr(&node), anonymous)).await.unwrap();
    let mut health = HealthClient::new(unknown);
    let service = "x".repeat(varve_server::UNAUTHENTICATED_REQUEST_BYTES_MAX);
    let large = within(health.check(HealthCheckRequest { service })).await.unwrap_err();
    assert_eq!(large.code(), Code::OutOfRange, "{large}");
    let mut root = log(&node, certificates.client("root")).await;
    let topic = "x".repeat(varve_server::REQUEST_BYTES_MAX);
    let large = within(root.get_tail(v1::GetTailRequest { topic, ..Default::default() })).await.unwrap_err();
    assert_eq!(large.code(), Code::OutOfRange, "{large}");
    // Invalid topic names within the size limit.
    for name in ["../../etc/passwd".to_owned(), "x".repeat(10_000), "a\0b".to_owned()] {
        let tail = v1::GetTailRequest { topic: name.clone(), ..Default::default() };
        refused(within(root.get_tail(tail)).await, Reason::InvalidTopicName);
        let mut nobody = log(&node, certificates.client("nobody")).await;
        let denied = refused(
            within(nobody.consume(v1::ConsumeRequest { topic: name, ..consume_from(0) })).await,
            Reason::PermissionDenied,
        );
        assert!(denied.message.len() < 1_000, "{denied}");
    }
    // Headers over the limit fail only their own request.
    let mut request =
        tonic::Request::new(v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() });
    let long = "x".repeat(varve_server::HEADERS_BYTES_MAX as usize);
    request.metadata_mut().insert("x-long", long.parse().unwrap());
    within(root.get_tail(request)).await.unwrap_err();
    let mut again = cluster(&node, certificates.client("root")).await;
    within(again.get_servers(v1::GetServersRequest {})).await.unwrap();
}

/// With thousands of connections, they could otherwise use up the memory.
#[tokio::test(flavor = "multi_thread")]
async fn clients_without_a_certificate_have_few_calls_at_a_time() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let anonymous = varve_tls::ClientTls::anonymous(certificates.path("ca.pem"), None).unwrap();
    let mut health = HealthClient::new(within(connect_with(&addr(&node), anonymous)).await.unwrap());
    let mut watches = Vec::new();
    for _ in 0..varve_server::UNAUTHENTICATED_CALLS_MAX {
        watches.push(within(health.watch(HealthCheckRequest::default())).await.unwrap());
    }
    refused(within(health.check(HealthCheckRequest::default())).await, Reason::Overloaded);
    watches.pop();
    until(async || {
        let checked = health.check(HealthCheckRequest::default()).await;
        (checked.is_ok(), checked)
    })
    .await
    .unwrap();
}

/// `test/model.conf` and `test/policy.csv` of the book *Distributed Services with Go*.
const BOOK_MODEL: &str = "# Request definition
[request_definition]
r = sub, obj, act

# Policy definition
[policy_definition]
p = sub, obj, act

# Policy effect
[policy_effect]
e = some(where (p.eft == allow))

# Matchers
[matchers]
m = r.sub == p.sub && r.obj == p.obj && r.act == p.act
";
const BOOK_POLICY: &str = "p, root, *, produce\np, root, *, consume\n";

#[tokio::test(flavor = "multi_thread")]
async fn policy_of_the_book_allows_only_root_to_use_log_v1() {
    let certificates = Certificates::new();
    certificates.write("model.conf", BOOK_MODEL);
    certificates.write("policy.csv", BOOK_POLICY);
    let record = || log_v1::Record { value: "hello world".into(), ..Default::default() };
    let produce = || log_v1::ProduceRequest { record: Some(record()) };
    let consume = || log_v1::ConsumeRequest { offset: 0 };
    // The first call creates the topic, whether it produces or consumes.
    for consumes_first in [false, true] {
        let mut settings = config();
        certificates.secure(&mut settings);
        settings.security.as_mut().unwrap().acl.model = Some(certificates.path("model.conf"));
        let node = start_node(settings).await;
        let client = async |name| {
            LogClient::new(within(connect(&addr(&node), certificates.client(name))).await.unwrap())
        };
        let mut root = client("root").await;
        let mut nobody = client("nobody").await;
        refused(within(nobody.produce(produce())).await, Reason::PermissionDenied);
        refused(within(nobody.consume(consume())).await, Reason::PermissionDenied);
        let listed = within(root.get_servers(log_v1::GetServersRequest {})).await.unwrap().into_inner();
        assert!(listed.servers.len() == 1 && listed.servers[0].is_leader, "{listed:?}");
        if consumes_first {
            let error = from_status(&within(root.consume(consume())).await.unwrap_err());
            assert_eq!(error.reason, Reason::OffsetBeyondTail);
        }
        assert_eq!(within(root.produce(produce())).await.unwrap().into_inner().offset, 0);
        let read = within(root.consume(consume())).await.unwrap().into_inner().record;
        assert_eq!(read, Some(record()));
        refused(within(nobody.consume(consume())).await, Reason::PermissionDenied);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_names_subject_object_action_and_rule() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let mut log = log(&node, certificates.client("writer")).await;
    let error = refused(within(log.produce(values(&["x"]))).await, Reason::PermissionDenied);
    // It may produce, but not create the topic.
    assert_eq!(error.metadata.get(meta::ACTION).map(String::as_str), Some("create"), "{error}");
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.create_topic(v1::CreateTopicRequest { name: TOPIC.to_owned(), ..Default::default() }))
        .await
        .unwrap();
    within(log.produce(values(&["x"]))).await.unwrap();
    let error = refused(within(log.consume(consume_from(0))).await, Reason::PermissionDenied);
    let metadata = |key: &str| error.metadata.get(key).cloned().unwrap_or_default();
    assert_eq!((metadata(meta::SUBJECT), metadata(meta::OBJECT)), ("writer".to_owned(), TOPIC.to_owned()));
    assert!(metadata(meta::RULE).contains("no rule of"), "{error}");
    // Topics without the permission to describe them are not listed.
    let mut reader = cluster(&node, certificates.client("reader")).await;
    let mut nobody = cluster(&node, certificates.client("nobody")).await;
    let listed = async |cluster: &mut ClusterServiceClient<Channel>| {
        within(cluster.list_topics(v1::ListTopicsRequest::default())).await.unwrap().into_inner().topics.len()
    };
    assert_eq!((listed(&mut reader).await, listed(&mut nobody).await), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_with_the_producer_id_of_another_subject_displaces_no_record() {
    let certificates = Certificates::new();
    certificates.write("policy.csv", "p, root, *, *\np, alice, *, produce\np, bob, *, produce\n");
    let node = start_secured(&certificates).await;
    let mut root = log(&node, certificates.client("root")).await;
    within(root.produce(values(&["first"]))).await.unwrap();
    let mut alice = log(&node, certificates.client("alice")).await;
    let mut bob = log(&node, certificates.client("bob")).await;
    let identity = within(alice.init_producer(v1::InitProducerRequest::default())).await.unwrap();
    let v1::InitProducerResponse { producer_id, producer_epoch } = identity.into_inner();
    for first_sequence in 0..2 {
        let producer = Some(v1::ProducerState { producer_id, producer_epoch, first_sequence });
        let request = v1::ProduceRequest { producer, ..values(&["value"]) };
        let denied = refused(within(bob.produce(request.clone())).await, Reason::PermissionDenied);
        assert_eq!(denied.get(meta::OBJECT), Some("*"), "Kafka's error code depends on it");
        assert!(!within(alice.produce(request)).await.unwrap().into_inner().duplicate);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_name_belongs_to_its_first_user() {
    let certificates = Certificates::new();
    certificates.write("policy.csv", "p, root, *, *\np, alice, *, produce\np, bob, *, produce\n");
    let node = start_secured(&certificates).await;
    let named = |owner: &str| v1::InitProducerRequest { name: "billing".to_owned(), owner: owner.to_owned() };
    let mut alice = log(&node, certificates.client("alice")).await;
    let mut bob = log(&node, certificates.client("bob")).await;
    let mut root = log(&node, certificates.client("root")).await;
    let first = within(alice.init_producer(named(""))).await.unwrap().into_inner();
    let denied = refused(within(bob.init_producer(named(""))).await, Reason::PermissionDenied);
    let metadata = |key: &str| denied.metadata.get(key).cloned().unwrap_or_default();
    assert_eq!((metadata(meta::SUBJECT), metadata(meta::OBJECT)), ("bob".to_owned(), "billing".to_owned()));
    assert_eq!(metadata(meta::ACTION), "InitProducer");
    assert!(!denied.to_string().contains("alice"), "the error must not name the owner: {denied}");
    let again = within(alice.init_producer(named(""))).await.unwrap().into_inner();
    let next = (first.producer_id, first.producer_epoch + 1);
    assert_eq!((again.producer_id, again.producer_epoch), next, "the denied requests did not fence it");
    // Only an administrator can change the owner.
    refused(within(alice.init_producer(named("bob"))).await, Reason::PermissionDenied);
    refused(within(bob.init_producer(named("bob"))).await, Reason::PermissionDenied);
    let given = within(root.init_producer(named("bob"))).await.unwrap().into_inner();
    assert_eq!((given.producer_id, given.producer_epoch), (first.producer_id, first.producer_epoch + 2));
    refused(within(alice.init_producer(named(""))).await, Reason::PermissionDenied);
    within(bob.init_producer(named(""))).await.unwrap();
    within(root.init_producer(named(""))).await.unwrap();
    refused(within(bob.init_producer(named(""))).await, Reason::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_change_applies_to_open_streams() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let mut root = log(&node, certificates.client("root")).await;
    within(root.produce(values(&["one"]))).await.unwrap();
    let mut reader = log(&node, certificates.client("reader")).await;
    let mut stream = within(reader.consume_stream(stream_from(0))).await.unwrap().into_inner();
    assert!(within(stream.message()).await.unwrap().is_some());

    certificates.write("policy.csv", "p, root, *, *\np, reader, events\n");
    node.reload();
    within(root.produce(values(&["two"]))).await.unwrap();
    let still = within(stream.message()).await.unwrap().expect("an invalid policy is ignored");
    assert!(still.batch.is_some());

    certificates.write("policy.csv", "p, root, *, *\n");
    node.reload();
    assert_stream_is_denied(stream).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_change_applies_to_forwarded_streams() {
    let certificates = Certificates::new();
    let nodes = start_three(&certificates).await;
    let root = certificates.client("root");
    let mut admin = cluster(&nodes[&1], root.clone()).await;
    let create = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    within(admin.create_topic(create)).await.unwrap();
    within(log(&nodes[&1], root).await.produce(values(&["one"]))).await.unwrap();
    let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    let described = within(admin.describe_topic(request)).await.unwrap().into_inner().topic.unwrap();
    let host = described.partitions[0].replicas[0];
    let other_node = nodes.values().find(|node| node.identity().node_id.get() != host).unwrap();
    let mut reader = log(other_node, certificates.client("reader")).await;
    let mut stream = within(reader.consume_stream(stream_from(0))).await.unwrap().into_inner();
    assert!(within(stream.message()).await.unwrap().is_some());
    certificates.write("policy.csv", "p, root, *, *\n");
    other_node.reload();
    assert_stream_is_denied(stream).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_certificates_are_explained() {
    let certificates = Certificates::new();
    let trusted = certificates.client("root");
    let revoked = certificates.client("revoked");
    let mut settings = config();
    let mut security = certificates.security("node-1");
    security.tls.crl = Some(certificates.revoke(&revoked));
    settings.security = Some(security);
    let node = start_node(settings).await;
    let addr = addr(&node);
    let connect_error = async |files: TlsFiles| match within(connect(&addr, files)).await {
        Err(HandshakeError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    };
    assert!(connect_error(revoked).await.contains("revoked"));
    assert!(connect_error(certificates.expired_client("late")).await.contains("expired"));
    assert!(connect_error(certificates.foreign_client("root")).await.contains("does not trust"));
    let distrustful = TlsFiles { ca: certificates.path("other-ca.pem"), ..trusted.clone() };
    match within(connect(&addr, distrustful)).await {
        Err(HandshakeError::Untrusted { reason }) => {
            assert!(reason.contains("unknown CA"), "{reason}")
        }
        other => panic!("{other:?}"),
    }
    let by_another_name = addr.replace("127.0.0.1", "localhost");
    match within(connect(&by_another_name, trusted.clone())).await {
        Err(HandshakeError::Untrusted { reason }) => assert!(reason.contains("localhost"), "{reason}"),
        other => panic!("{other:?}"),
    }
    within(connect(&addr, trusted)).await.unwrap();
}

#[tokio::test]
async fn node_keeps_its_name_when_the_cluster_is_secured() {
    let certificates = Certificates::new();
    let disk = FaultyDisk::new(1);
    let node = within(Node::start(env_on(&disk), config())).await.unwrap();
    within(node.shutdown()).await.unwrap();
    let start = async |name: &str| {
        let mut settings = NodeConfig { node_name: name.to_owned(), ..config() };
        certificates.secure(&mut settings);
        within(Node::start(env_on(&disk), settings)).await
    };
    let error = start("node-9").await.unwrap_err();
    assert!(
        matches!(&error, StartError::NameChanged { registered, .. } if registered == "node-1"),
        "{error}"
    );
    let node = start("node-1").await.unwrap();
    within(node.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_reloaded_without_a_restart() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let before = within(connect(&addr(&node), certificates.client("root"))).await.unwrap();
    let mut open = ClusterServiceClient::new(before);
    within(open.get_servers(v1::GetServersRequest {})).await.unwrap();
    // Adds another trusted CA.
    let both = [certificates.path("ca.pem"), certificates.path("other-ca.pem")];
    let both = both.map(|path| std::fs::read_to_string(path).unwrap()).concat();
    let foreign = certificates.foreign_client("root");
    assert!(within(connect(&addr(&node), foreign.clone())).await.is_err());
    let own = certificates.path("ca.pem");
    let ours = std::fs::read_to_string(&own).unwrap();
    certificates.write("own-ca.pem", &ours);
    certificates.write("ca.pem", &both);
    node.reload();
    let foreign = TlsFiles { ca: certificates.path("own-ca.pem"), ..foreign };
    until(async || (connect(&addr(&node), foreign.clone()).await.is_ok(), "the new CA is trusted")).await;
    within(open.get_servers(v1::GetServersRequest {})).await.unwrap();
}

#[tokio::test]
async fn start_fails_with_the_certificate_of_another_node() {
    let certificates = Certificates::new();
    let start = async |security| {
        let settings = NodeConfig { security: Some(security), ..config() };
        match within(Node::start(env_on(&FaultyDisk::new(1)), settings)).await {
            Err(error @ StartError::Certificate { .. }) => error.to_string(),
            other => panic!("{other:?}"),
        }
    };
    let another = start(certificates.security("node-9")).await;
    assert!(another.contains("it belongs to node node-9, and this node is node-1"), "{another}");
    let mut clients = certificates.security("node-1");
    clients.tls.peer = certificates.client("root");
    let clients = start(clients).await;
    assert!(
        clients.contains("it names no node: issue one with the URI varve://CLUSTER/node/node-1"),
        "{clients}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_plaintext_mismatches_are_reported() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let mut curl = TcpStream::connect(node.rpc_addr()).await.unwrap();
    curl.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    within(curl.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https"), "{answer}");
    for bytes in [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], b"\xf5", b"\0\0\0\0", b"\x16\x03\x01\xff\xff"] {
        let mut stream = TcpStream::connect(node.rpc_addr()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut rest = Vec::new();
        // The connection is closed, by a TLS alert, an end or a reset.
        drop(within(stream.read_to_end(&mut rest)).await);
        assert!(rest.len() < 256, "{rest:?}");
    }
    within(connect(&addr(&node), certificates.client("root"))).await.unwrap();

    let clear = within(Node::start(env_on(&FaultyDisk::new(2)), config())).await.unwrap();
    match within(connect(&addr(&clear), certificates.client("root"))).await {
        Err(HandshakeError::Io { .. } | HandshakeError::NoTls) => {}
        other => panic!("{other:?}"),
    }
}

/// Sends data in pieces, with a pause after each, until the server closes the connection.
async fn send_until_closed(node: &Node, pieces: &[&[u8]], pause: Duration) {
    let mut stream = TcpStream::connect(node.rpc_addr()).await.unwrap();
    let (mut reading, mut writing) = stream.split();
    let closed = async {
        let mut rest = Vec::new();
        // The connection is closed, by a TLS alert, an end or a reset.
        drop(reading.read_to_end(&mut rest).await);
    };
    let sending = async {
        for piece in pieces {
            drop(writing.write_all(piece).await);
            // A slow client is what these tests are about.
            tokio::time::sleep(pause).await;
        }
        std::future::pending::<()>().await;
    };
    within(async {
        tokio::select! {
            () = closed => {}
            () = sending => {}
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_slow_and_invalid_connections_are_closed() {
    let certificates = Certificates::new();
    let mut settings = config();
    // The other clients must complete their handshakes in this time.
    settings.listener.first_byte_timeout = Duration::from_secs(5);
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let pause = Duration::from_millis(50);
    // A TLS record with an impossible length, and an incomplete one.
    let huge = &b"\x16\x03\x03\xff\xff\x01\xff\xff\xff"[..];
    let incomplete = &b"\x16\x03\x01\x02\x00\x01\x00"[..];
    let slow: Vec<&[u8]> = incomplete.chunks(1).cycle().take(200).collect();
    let garbage: Vec<u8> = (0..4096_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let others = async {
        for _ in 0..5 {
            let mut served = cluster(&node, certificates.client("root")).await;
            within(served.get_servers(v1::GetServersRequest {})).await.unwrap();
        }
    };
    let garbage: [&[u8]; 1] = [&garbage];
    let huge: [&[u8]; 1] = [huge];
    let sending_garbage =
        futures::future::join_all((0..64).map(|_| send_until_closed(&node, &garbage, pause)));
    tokio::join!(
        send_until_closed(&node, &[], pause),
        send_until_closed(&node, &[b"\x16"], pause),
        send_until_closed(&node, &huge, pause),
        send_until_closed(&node, &slow, pause),
        sending_garbage,
        others,
    );
}

/// The first message of a TLS client.
async fn client_hello(tls: &ClientTls) -> Vec<u8> {
    let (client, mut server) = tokio::io::duplex(16 * 1024);
    let mut message = vec![0; 16 * 1024];
    let length = tokio::select! {
        _ = tls.connect("127.0.0.1:1", client) => panic!("the server has sent nothing"),
        length = server.read(&mut message) => length.unwrap(),
    };
    message.truncate(length);
    message
}

#[tokio::test(flavor = "multi_thread")]
async fn host_with_unfinished_handshakes_does_not_lock_out_others() {
    const PENDING_MAX: usize = 64;
    let certificates = Certificates::new();
    let mut settings = config();
    settings.listener.pending_max = PENDING_MAX;
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let tls = client_tls(certificates.client("root"));
    let hello = client_hello(&tls).await;
    let begin_handshake = async || {
        let mut stream = within(TcpStream::connect(node.rpc_addr())).await.unwrap();
        // The server can have closed the connection already.
        drop(stream.write_all(&hello).await);
        stream
    };
    let mut unfinished = VecDeque::new();
    for _ in 0..2 * PENDING_MAX {
        unfinished.push_back(begin_handshake().await);
    }

    let addr = node.rpc_addr();
    let others = tokio::spawn(async move {
        for _ in 0..3 {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
            let stream = within(socket.connect(addr)).await.unwrap();
            within(tls.connect(&addr.to_string(), stream)).await.unwrap();
        }
    });
    while !others.is_finished() {
        unfinished.push_back(begin_handshake().await);
        unfinished.pop_front();
    }
    others.await.unwrap();
}

/// A host without a certificate can complete handshakes, and keep its connections open.
#[tokio::test(flavor = "multi_thread")]
async fn clients_without_a_certificate_take_no_connections_from_others() {
    const CONNECTIONS_MAX: usize = 4;
    let certificates = Certificates::new();
    let mut settings = config();
    settings.listener.connections_max = CONNECTIONS_MAX;
    settings.listener.pending_max = 2 * CONNECTIONS_MAX;
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let anonymous = ClientTls::anonymous(certificates.path("ca.pem"), None).unwrap();
    let mut open = Vec::new();
    // The last ones replace the first ones.
    for _ in 0..3 * CONNECTIONS_MAX {
        let channel = within(connect_with(&addr(&node), anonymous.clone())).await.unwrap();
        let mut health = HealthClient::new(channel);
        within(health.check(HealthCheckRequest::default())).await.unwrap();
        open.push(health);
    }
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.get_servers(v1::GetServersRequest {})).await.unwrap();
}

/// An application can leak connections.
#[tokio::test(flavor = "multi_thread")]
async fn one_client_takes_at_most_half_of_the_connections() {
    let certificates = Certificates::new();
    let mut settings = config();
    // Half of them are reserved for nodes.
    settings.listener.connections_max = 8;
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let files = certificates.client("writer");
    let get_servers = async |files: &TlsFiles| {
        let mut client = cluster(&node, files.clone()).await;
        within(client.get_servers(v1::GetServersRequest {})).await
    };
    let mut open = [cluster(&node, files.clone()).await, cluster(&node, files.clone()).await];
    // The node has counted a connection once it answers on it.
    for client in &mut open {
        within(client.get_servers(v1::GetServersRequest {})).await.unwrap();
    }
    let error = refused(get_servers(&files).await, Reason::Overloaded);
    assert!(error.message.contains("client \"writer\" has 2 connections"), "{error}");
    get_servers(&certificates.client("root")).await.unwrap();
    drop(open);
    until(async || {
        let served = get_servers(&files).await;
        (served.is_ok(), served)
    })
    .await
    .unwrap();
}

/// Starts a node whose connections reach their maximum age soon, but not before the first request on a busy machine.
async fn with_short_connections(certificates: &Certificates, env: Env) -> Node {
    let mut settings = config();
    certificates.secure(&mut settings);
    settings.security.as_mut().unwrap().connection_age_max = Duration::from_secs(4);
    within(Node::start(env, settings)).await.unwrap()
}

/// When an old connection is closed, the outcome of the batches in its streams is unknown.
#[tokio::test(flavor = "multi_thread")]
async fn producers_are_advised_to_leave_old_connections() {
    let certificates = Certificates::new();
    let node = with_short_connections(&certificates, env_on(&FaultyDisk::new(1))).await;
    let mut log = log(&node, certificates.client("root")).await;
    let batches = futures::stream::unfold(1, |request_id| async move {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let batch = v1::ProduceStreamRequest { request_id, batch: Some(values(&["x"])) };
        Some((batch, request_id + 1))
    });
    let mut answers = within(log.produce_stream(batches)).await.unwrap().into_inner();
    while !within(answers.message()).await.unwrap().unwrap().reconnect_advised {}
}

/// The old connection refuses the first request after its maximum age.
#[tokio::test(flavor = "multi_thread")]
async fn producer_without_sequence_numbers_loses_no_record_when_it_leaves_an_old_connection() {
    let (_exporter, telemetry) = readable_metrics();
    let certificates = Certificates::new();
    let env = Env { telemetry: telemetry.clone(), ..env_on(&FaultyDisk::new(1)) };
    let node = with_short_connections(&certificates, env).await;
    let client = Client::builder().tls(client_tls(certificates.client("root")));
    let client = within(client.connect(&addr(&node))).await.unwrap();
    let producer = within(client.producer(TOPIC).idempotent(false).build()).await.unwrap();
    let send = async || {
        let sent = within(producer.send(ProducerRecord::new("x"))).await.unwrap();
        within(sent).await.unwrap();
    };
    until(async || {
        send().await;
        let metrics = telemetry.exposition().unwrap().text().unwrap();
        let mut ended =
            metrics.lines().filter(|line| line.starts_with("rpc_server_call_duration_seconds_count"));
        (ended.any(|line| line.contains("\"varve.v1.LogService/ProduceStream\"")), ())
    })
    .await;
    send().await;
}

/// The answers of `log.v1` have no field for the advice to reconnect.
#[tokio::test(flavor = "multi_thread")]
async fn produce_stream_of_the_book_ends_with_all_answers_on_an_old_connection() {
    let certificates = Certificates::new();
    let node = with_short_connections(&certificates, env_on(&FaultyDisk::new(1))).await;
    let files = certificates.client("root");
    let mut book = LogClient::new(within(connect(&addr(&node), files.clone())).await.unwrap());
    let records = futures::stream::unfold((), |()| async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let record = log_v1::Record { value: "x".into(), ..Default::default() };
        Some((log_v1::ProduceRequest { record: Some(record) }, ()))
    });
    let mut answers = within(book.produce_stream(records)).await.unwrap().into_inner();
    let mut answered = 0;
    while let Some(answer) = within(answers.message()).await.unwrap() {
        assert_eq!(answer.offset, answered);
        answered += 1;
    }
    let tail = v1::GetTailRequest { topic: "default".to_owned(), ..Default::default() };
    let tail = within(log(&node, files).await.get_tail(tail)).await.unwrap().into_inner();
    assert_eq!(tail.high_watermark, answered, "exactly the appended records were answered");
}

/// Kafka's Java consumer continues a handshake only when its application asks for records again.
#[tokio::test(flavor = "multi_thread")]
async fn tls_handshake_may_take_longer_than_the_detection_of_the_protocol() {
    let certificates = Certificates::new();
    let mut settings = config();
    settings.listener.preface_timeout = Duration::ZERO;
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let mut client = cluster(&node, certificates.client("root")).await;
    within(client.get_servers(v1::GetServersRequest {})).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_certificate_ends_its_open_streams_and_no_others() {
    let certificates = Certificates::new();
    let node = start_with_revocation_list(&certificates).await;
    let mut root = log(&node, certificates.client("root")).await;
    within(root.produce(values(&["one"]))).await.unwrap();
    let files = certificates.client("reader");
    let mut reader = log(&node, files.clone()).await;
    let revoked = within(reader.consume_stream(stream_from(0))).await.unwrap().into_inner();
    let mut other = within(root.consume_stream(stream_from(1))).await.unwrap().into_inner();

    certificates.revoke(&files);
    node.reload();
    assert_stream_breaks(revoked).await;
    within(reader.consume_stream(stream_from(0))).await.unwrap_err();
    within(root.produce(values(&["two"]))).await.unwrap();
    while within(other.message()).await.unwrap().unwrap().batch.is_none() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_accepts_no_calls_after_its_certificate_has_expired() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    // The handshake must end within this time, which is rounded down to whole seconds.
    let mut client = cluster(&node, certificates.expiring_client("root", Duration::from_secs(10))).await;
    until(async || {
        let called = client.get_servers(v1::GetServersRequest {}).await;
        (called.is_err(), "the expired certificate is rejected")
    })
    .await;
}
