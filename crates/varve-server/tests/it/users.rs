//! Users with passwords.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::future::try_join_all;
use tonic::Request;
use tonic::transport::Channel;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_client::{Client, ClientBuilder, ClientTls, ProducerRecord};
use varve_env::disk::FaultyDisk;
use varve_server::{Node, UNAUTHENTICATED_CALLS_MAX};
use varve_types::{Reason, meta};

use crate::certificates::{Certificates, connect_with};
use crate::security::{addr, assert_stream_breaks, cluster, log, start_secured};
use crate::support::{TOPIC, TestNode, config, env_on, record, refused, stream_from, values, within};

/// The password of all users.
const PASSWORD: &str = "secret";

fn user(name: &str, replace: bool) -> Request<v1::CreateUserRequest> {
    Request::new(v1::CreateUserRequest { name: name.to_owned(), password: PASSWORD.to_owned(), replace })
}

fn deletion(name: &str) -> Request<v1::DeleteUserRequest> {
    Request::new(v1::DeleteUserRequest { name: name.to_owned() })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_creates_lists_and_deletes_users() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.create_user(user("alice", false))).await.unwrap();
    refused(within(root.create_user(user("alice", false))).await, Reason::UserExists);
    within(root.create_user(user("alice", true))).await.unwrap();
    let users = within(root.list_users(v1::ListUsersRequest {})).await.unwrap().into_inner().users;
    assert_eq!(users.iter().map(|user| user.name.as_str()).collect::<Vec<_>>(), ["alice"]);
    assert!(users[0].password_set_time.is_some_and(|time| time.seconds > 0));
    within(root.delete_user(deletion("alice"))).await.unwrap();
    refused(within(root.delete_user(deletion("alice"))).await, Reason::UserNotFound);

    // The name of a node would be that of its certificate.
    for name in ["", "varve://varve/node/node-1", "a\u{200b}"] {
        let error = refused(within(root.create_user(user(name, false))).await, Reason::InvalidRequest);
        assert_eq!(error.get(meta::FIELD), Some("name"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_certificates_has_no_users() {
    let mut node = TestNode::start().await;
    refused(within(node.cluster.create_user(user("alice", false))).await, Reason::ChangeRefused);
    refused(within(node.cluster.list_users(v1::ListUsersRequest {})).await, Reason::ChangeRefused);
    refused(within(node.cluster.delete_user(deletion("alice"))).await, Reason::ChangeRefused);
}

/// Starts a node with the users `reader` and `writer`, and one record in [`TOPIC`].
async fn start_with_users(certificates: &Certificates) -> Node {
    let node = start_secured(certificates).await;
    let mut root = cluster(&node, certificates.client("root")).await;
    for name in ["reader", "writer"] {
        within(root.create_user(user(name, false))).await.unwrap();
    }
    within(log(&node, certificates.client("root")).await.produce(values(&["one"]))).await.unwrap();
    node
}

fn only_ca(certificates: &Certificates) -> ClientTls {
    ClientTls::anonymous_from_pem(&std::fs::read(certificates.path("ca.pem")).unwrap()).unwrap()
}

async fn without_certificate(node: &Node, certificates: &Certificates) -> Channel {
    within(connect_with(&addr(node), only_ca(certificates))).await.unwrap()
}

fn with_password<T>(user: &str, password: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let header = format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
    request.metadata_mut().insert("authorization", header.parse().unwrap());
    request
}

fn client_of(certificates: &Certificates, user: &str, password: &str) -> ClientBuilder {
    Client::builder().tls(only_ca(certificates)).password(user, password)
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_logs_in_and_has_the_permissions_of_its_user() {
    let certificates = Certificates::new();
    let node = start_with_users(&certificates).await;
    let writer = within(client_of(&certificates, "writer", PASSWORD).connect(&addr(&node))).await.unwrap();
    let producer = within(writer.producer(TOPIC).build()).await.unwrap();
    within(producer.send_and_wait(ProducerRecord::new("two"))).await.unwrap();
    let denied = within(writer.admin().delete_topic(TOPIC)).await.unwrap_err();
    assert_eq!(denied.api().unwrap().get(meta::SUBJECT), Some("writer"), "{denied}");

    let reader = within(client_of(&certificates, "reader", PASSWORD).connect(&addr(&node))).await.unwrap();
    let mut consumer = within(reader.consumer(TOPIC).build()).await.unwrap();
    for value in ["one", "two"] {
        assert_eq!(within(consumer.next()).await.unwrap().unwrap().value.unwrap(), value);
    }

    // The consumer connects again, and then gives up.
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.delete_user(deletion("reader"))).await.unwrap();
    assert_eq!(within(consumer.next()).await.unwrap_err().reason(), Some(Reason::Unauthenticated));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_over_grpc_do_not_tell_which_users_exist() {
    let certificates = Certificates::new();
    let node = start_with_users(&certificates).await;
    let error_of = async |user| {
        let connected = within(client_of(&certificates, user, "wrong").connect(&addr(&node))).await;
        connected.unwrap_err().api().unwrap().clone()
    };
    let known = error_of("writer").await;
    assert_eq!(known.reason, Reason::Unauthenticated);
    assert!(known.message.ends_with("the user does not exist, or the password is wrong"), "{known}");
    assert_eq!(error_of("unknown").await, known);
}

/// A proxy can send the requests of several clients over one connection.
#[tokio::test(flavor = "multi_thread")]
async fn each_request_needs_the_password_of_its_connection() {
    let certificates = Certificates::new();
    let node = start_with_users(&certificates).await;
    for (user, password) in [("writer", "wrong"), ("reader", PASSWORD)] {
        let mut log = LogServiceClient::new(without_certificate(&node, &certificates).await);
        within(log.produce(with_password("writer", PASSWORD, values(&["x"])))).await.unwrap();
        refused(within(log.produce(values(&["x"]))).await, Reason::Unauthenticated);
        let other = within(log.produce(with_password(user, password, values(&["x"])))).await;
        let error = refused(other, Reason::Unauthenticated);
        assert!(error.message.contains("another user or password"), "{error}");
    }
}

/// After the maximum age of a connection, a busy client sends all of them on the next one at once.
#[tokio::test(flavor = "multi_thread")]
async fn many_large_requests_can_wait_for_a_login() {
    let certificates = Certificates::new();
    let node = start_with_users(&certificates).await;
    let log = LogServiceClient::new(without_certificate(&node, &certificates).await);
    let calls = (0..4 * UNAUTHENTICATED_CALLS_MAX).map(async |_| {
        let request = v1::ProduceRequest { records: vec![record(vec![0; 100_000])], ..values(&[]) };
        log.clone().produce(with_password("writer", PASSWORD, request)).await
    });
    within(try_join_all(calls)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_end_when_their_user_gets_another_password() {
    let certificates = Certificates::new();
    let node = start_with_users(&certificates).await;
    let mut log = LogServiceClient::new(without_certificate(&node, &certificates).await);
    let mut streams = Vec::new();
    for _ in 0..2 * UNAUTHENTICATED_CALLS_MAX {
        let opened = within(log.consume_stream(with_password("reader", PASSWORD, stream_from(0)))).await;
        streams.push(opened.unwrap().into_inner());
    }
    let change = v1::CreateUserRequest { password: "new".to_owned(), ..user("reader", true).into_inner() };
    within(cluster(&node, certificates.client("root")).await.create_user(change)).await.unwrap();
    for stream in streams {
        assert_stream_breaks(stream).await;
    }
    let mut log = LogServiceClient::new(without_certificate(&node, &certificates).await);
    let old = within(log.consume_stream(with_password("reader", PASSWORD, stream_from(0)))).await;
    refused(old, Reason::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn password_neither_makes_a_node_nor_replaces_a_certificate() {
    let certificates = Certificates::new();
    certificates.write("policy.csv", "p, root, *, *\np, node-1, *, *\n");
    let node = start_secured(&certificates).await;
    within(cluster(&node, certificates.client("root")).await.create_user(user("node-1", false)))
        .await
        .unwrap();
    let mut user = ClusterServiceClient::new(without_certificate(&node, &certificates).await);
    let join = v1::JoinClusterRequest { name: "node-1".to_owned(), ..Default::default() };
    refused(
        within(user.join_cluster(with_password("node-1", PASSWORD, join))).await,
        Reason::PermissionDenied,
    );

    let mut nobody = cluster(&node, certificates.client("nobody")).await;
    let list = with_password("node-1", PASSWORD, v1::ListUsersRequest {});
    refused(within(nobody.list_users(list)).await, Reason::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn user_takes_at_most_half_of_the_connections() {
    let certificates = Certificates::new();
    let mut settings = config();
    // Half of them are reserved for nodes.
    settings.listener.connections_max = 8;
    certificates.secure(&mut settings);
    let node = within(Node::start(env_on(&FaultyDisk::new(1)), settings)).await.unwrap();
    within(cluster(&node, certificates.client("root")).await.create_user(user("alice", false)))
        .await
        .unwrap();
    let log_in = async || {
        let mut client = ClusterServiceClient::new(without_certificate(&node, &certificates).await);
        let servers =
            within(client.get_servers(with_password("alice", PASSWORD, v1::GetServersRequest {}))).await;
        servers.map(|_| client)
    };
    let _open = [log_in().await.unwrap(), log_in().await.unwrap()];
    let error = refused(log_in().await, Reason::Overloaded);
    assert!(error.message.contains("client \"alice\" has 2 connections"), "{error}");
}
