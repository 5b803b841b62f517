//! Start, stop, crash and restart of a single node.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::Endpoint;
use tower::ServiceExt;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_client::Client;
use varve_env::Env;
use varve_env::disk::{CrashMode, Disk, FaultyDisk, OpKind};
use varve_server::{ClusterError, ConfigError, Node, NodeConfig, StartError};
use varve_types::{Compression, Reason};

use crate::support::{
    SOON, TOPIC, TestNode, batch, config, data_dir, encoded, env_on, refused, segments, values, within,
};
use crate::test_cluster::until;

#[tokio::test]
async fn empty_directory_needs_the_bootstrap_option() {
    let disk = FaultyDisk::new(1);
    let mut without_bootstrap = config();
    without_bootstrap.bootstrap = false;
    let error = Node::start(env_on(&disk), without_bootstrap.clone()).await.unwrap_err();
    assert!(matches!(error, StartError::NotBootstrapped { .. }), "{error}");
    assert!(error.to_string().contains("bootstrap"), "{error}");

    let node = TestNode::start_with(disk, config()).await;
    let first = node.node.identity().clone();
    // After the first start, the option has no effect.
    let node = node.restart(without_bootstrap).await;
    assert_eq!(node.node.identity(), &first);
    let node = node.restart(config()).await;
    assert_eq!(node.node.identity(), &first);
}

/// For example that of `varve dev`.
#[tokio::test]
async fn parent_of_data_directories_is_no_data_directory() {
    let disk = FaultyDisk::new(1);
    let of_node = |name: &str| NodeConfig { data_dir: data_dir().join(name), ..config() };
    let node = Node::start(env_on(&disk), of_node("node-1")).await.unwrap();
    within(node.shutdown()).await.unwrap();
    let files = disk.files();
    // Without bootstrap, the node could join under the name of the one whose data are there, and replace it.
    for bootstrap in [true, false] {
        let error = Node::start(env_on(&disk), NodeConfig { bootstrap, ..config() }).await.unwrap_err();
        assert!(
            matches!(&error, StartError::ParentOfDataDir { nested, .. } if nested.ends_with("node-1")),
            "{error}"
        );
        assert_eq!(disk.files(), files, "nothing was created");
    }
    let node = Node::start(env_on(&disk), of_node("node-2")).await.unwrap();
    within(node.shutdown()).await.unwrap();
}

#[tokio::test]
async fn cluster_ids_are_unique() {
    let one = TestNode::start().await;
    let other = TestNode::start().await;
    assert_ne!(one.node.identity().cluster_id, other.node.identity().cluster_id);
}

#[tokio::test]
async fn plaintext_beyond_loopback_needs_an_option() {
    let mut open = config();
    open.rpc_addr = "0.0.0.0:0".parse().unwrap();
    let error = Node::start(env_on(&FaultyDisk::new(1)), open.clone()).await.unwrap_err();
    assert!(matches!(error, StartError::Config(ConfigError::BeyondLoopback { .. })), "{error}");
    open.insecure_serve_beyond_loopback = true;
    open.advertise_addr = Some("127.0.0.1:8400".to_owned());
    let node = Node::start(env_on(&FaultyDisk::new(1)), open).await.unwrap();
    within(node.shutdown()).await.unwrap();
}

#[tokio::test]
async fn start_fails_if_the_port_is_in_use() {
    let node = TestNode::start().await;
    let mut taken = config();
    taken.rpc_addr = node.node.rpc_addr();
    let error = Node::start(env_on(&FaultyDisk::new(2)), taken).await.unwrap_err();
    assert!(matches!(error, StartError::Listen { .. }), "{error}");
}

#[tokio::test]
async fn start_fails_if_the_directory_is_in_use() {
    let node = TestNode::start().await;
    let error = Node::start(env_on(&node.disk), config()).await.unwrap_err();
    assert!(matches!(error, StartError::Storage(varve_storage::OpenError::Locked { .. })), "{error}");
}

#[tokio::test]
async fn topics_and_records_survive_a_restart() {
    let mut node = TestNode::start().await;
    node.create_topic("three", 3).await;
    let mut expected = Vec::new();
    for round in 0..3 {
        for place in 0..20 {
            let value = format!("{round}-{place}");
            node.produce(&value).await;
            expected.push(value);
        }
        node = node.restart(config()).await;
        assert_eq!(node.all_values().await, expected);
    }
    let request = v1::DescribeTopicRequest { name: "three".to_owned(), create_missing: false };
    let three = node.cluster.describe_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(three.partitions.len(), 3);
}

#[tokio::test]
async fn acknowledged_records_survive_a_crash() {
    for mode in [CrashMode::SyncedOnly, CrashMode::Torn, CrashMode::ProcessOnly] {
        let mut node = TestNode::start().await;
        let mut acknowledged = Vec::new();
        for round in 0..5 {
            for place in 0..10 {
                let value = format!("{round}-{place}");
                node.produce(&value).await;
                acknowledged.push(value);
            }
            // Records without an acknowledgement may be lost.
            for _ in 0..5 {
                let request = v1::ProduceRequest { acks: v1::Acks::None.into(), ..values(&["maybe"]) };
                node.log.produce(request).await.unwrap();
            }
            node = node.crash(mode, config()).await;
            let found: Vec<_> =
                node.all_values().await.into_iter().filter(|value| value != "maybe").collect();
            assert_eq!(found, acknowledged, "{mode:?}");
        }
    }
}

#[tokio::test]
async fn next_start_removes_files_that_a_deletion_left() {
    let mut node = TestNode::start().await;
    node.produce("gone").await;
    let files_of = |node: &TestNode, partition: &str| {
        let dir = data_dir().join("partitions").join(partition);
        node.disk.files().iter().filter(|file| file.starts_with(&dir)).count()
    };
    assert!(files_of(&node, "0000000001") > 0);
    for kind in [OpKind::Remove, OpKind::Rename] {
        node.disk.fail_from(kind, 0, std::io::ErrorKind::PermissionDenied);
    }
    let request = v1::DeleteTopicRequest { name: TOPIC.to_owned() };
    node.cluster.delete_topic(request).await.unwrap();
    assert!(files_of(&node, "0000000001") > 0);

    let node = node.crash(CrashMode::SyncedOnly, config()).await;
    until(async || (files_of(&node, "0000000001") == 0, node.disk.files())).await;
    assert!(files_of(&node, "0000000000") > 0, "the metadata is kept");
}

#[tokio::test]
async fn records_survive_a_restart_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let settings = NodeConfig { data_dir: dir.path().join("data"), ..config() };
    for round in 0..2_u64 {
        let node = Node::start(Env::real(), settings.clone()).await.unwrap();
        let channel = crate::support::connect(&node).await;
        let mut log = varve_api::v1::log_service_client::LogServiceClient::new(channel);
        let sent = encoded(&batch(&[b"a", b"b"], Compression::Lz4));
        let ack = log.produce(sent).await.unwrap().into_inner();
        assert_eq!(ack.first_offset, Some(2 * round));
        within(node.shutdown()).await.unwrap();
    }
}

#[tokio::test]
async fn stop_waits_for_open_connections_until_the_drain_timeout() {
    let mut settings = config();
    settings.drain_timeout = std::time::Duration::from_millis(100);
    let node = TestNode::start_with(FaultyDisk::new(1), settings).await;
    // A client that opens a connection and then sends nothing.
    let mut stuck = TcpStream::connect(node.node.rpc_addr()).await.unwrap();
    stuck.write_all(http2_preface()).await.unwrap();
    stuck.read_u8().await.unwrap();
    within(node.node.shutdown()).await.unwrap();
    let mut rest = Vec::new();
    drop(tokio::time::timeout(SOON, stuck.read_to_end(&mut rest)).await.expect("the connection is closed"));
}

/// If the connection were closed, the client would not know whether its request was executed.
#[tokio::test]
async fn stopping_node_refuses_requests_on_new_connections() {
    let node = TestNode::start().await;
    let addr = node.node.rpc_addr();
    // The stop waits for this connection.
    let mut stuck = TcpStream::connect(addr).await.unwrap();
    stuck.write_all(http2_preface()).await.unwrap();
    stuck.read_u8().await.unwrap();
    let stopping = tokio::spawn(node.node.shutdown());
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
    let _refused = until(async || {
        let channel = endpoint.connect().await.unwrap();
        let answer = ClusterServiceClient::new(channel).get_servers(v1::GetServersRequest {}).await;
        let error = answer.as_ref().err().map(from_status);
        (error.is_some_and(|error| error.reason == Reason::ShuttingDown), answer)
    })
    .await;
    // The check of `varve health`.
    let address = format!("varve://{addr}");
    let is_ready = within(Client::builder().check_health(&address, "varve.v1.LogService")).await;
    assert!(!is_ready.unwrap(), "a server that is stopping is not ready");
    // The probes of load balancers, by HTTP/2 and HTTP/1.
    let probe = http::Request::get(format!("http://{addr}/readyz")).body(Body::empty()).unwrap();
    let answer = within(endpoint.connect().await.unwrap().oneshot(probe)).await.unwrap();
    assert_eq!(answer.status().as_u16(), 503);
    let mut probe = TcpStream::connect(addr).await.unwrap();
    probe.write_all(b"GET /readyz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    within(probe.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
    drop(stuck);
    within(stopping).await.unwrap().unwrap();
}

fn http2_preface() -> &'static [u8] {
    // The preface, and an empty settings frame.
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
}

#[tokio::test]
async fn other_protocols_get_a_short_answer() {
    let mut node = TestNode::start().await;
    let mut http = TcpStream::connect(node.node.rpc_addr()).await.unwrap();
    http.write_all(b"GET /nothing HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    within(http.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 404 ") && answer.contains("/livez"), "{answer}");

    // A TLS client gets a plaintext answer, which every TLS library reports as a server without TLS.
    for (other, answer) in [(&b"\xf5peer"[..], &b""[..]), (b"\x16\x03\x01\x02\x00\x01", b"HTTP/1.1 400 ")] {
        let mut stream = TcpStream::connect(node.node.rpc_addr()).await.unwrap();
        stream.write_all(other).await.unwrap();
        let mut rest = Vec::new();
        drop(within(stream.read_to_end(&mut rest)).await);
        assert_eq!(rest.get(..answer.len()), Some(answer));
        assert!(!answer.is_empty() || rest.is_empty(), "{rest:?}");
    }
    assert_eq!(node.produce("still here").await, 0);
}

#[tokio::test]
async fn unopened_partition_does_not_affect_others() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let other = v1::ProduceRequest { topic: "other".to_owned(), ..values(&["b"]) };
    node.log.produce(other.clone()).await.unwrap();
    let TestNode { node: running, disk, .. } = node;
    within(running.shutdown()).await.unwrap();
    // Damages the header of its only segment.
    disk.flip(&segments(&disk)[0], 20, 0xff).unwrap();
    let mut node = TestNode::start_with(disk, config()).await;
    assert_eq!(node.log.produce(other).await.unwrap().into_inner().first_offset, Some(1));
    refused(within(node.log.produce(values(&["c"]))).await, Reason::DataLoss);
    let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false };
    node.cluster.describe_topic(request).await.unwrap();
    let consistency = v1::ReadConsistency::Linearizable.into();
    let request = v1::GetTailRequest { topic: TOPIC.to_owned(), consistency, ..Default::default() };
    refused(node.log.get_tail(request).await, Reason::DataLoss);
}

#[tokio::test]
async fn start_fails_if_only_the_metadata_is_missing() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let TestNode { node: running, disk, .. } = node;
    within(running.shutdown()).await.unwrap();
    disk.remove_dir_all(&data_dir().join("partitions").join("0000000000")).unwrap();
    let error = Node::start(env_on(&disk), config()).await.unwrap_err();
    assert!(matches!(error, StartError::Cluster(ClusterError::MetadataMissing { partitions: 1 })), "{error}");
}

#[tokio::test]
async fn start_fails_if_all_partitions_are_missing() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let TestNode { node: running, disk, .. } = node;
    within(running.shutdown()).await.unwrap();
    disk.remove_dir_all(&data_dir().join("partitions")).unwrap();
    let error = Node::start(env_on(&disk), config()).await.unwrap_err();
    assert!(matches!(error, StartError::Cluster(ClusterError::MetadataMissing { partitions: 0 })), "{error}");
}

#[tokio::test]
async fn append_times_never_decrease_if_the_clock_does() {
    let clock = Arc::new(varve_env::ManualClock::new(1_700_000_000_000));
    let disk = FaultyDisk::new(1);
    let env = Env { clock: Arc::clone(&clock) as _, ..env_on(&disk) };
    let mut node = TestNode::start_in(env, disk, config()).await;
    let first = node.log.produce(values(&["a"])).await.unwrap().into_inner().append_time.unwrap();
    clock.set(5);
    let second = node.log.produce(values(&["b"])).await.unwrap().into_inner().append_time.unwrap();
    assert!((second.seconds, second.nanos) >= (first.seconds, first.nanos), "the append time decreased");
}
