//! Authentication of connections between nodes.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;
use varve_api::v1;
use varve_controller::FeatureLevel;
use varve_env::disk::FaultyDisk;
use varve_env::net::{BoxStream, Listener, Network, TcpNetwork};
use varve_env::{Env, SeededEntropy};
use varve_gossip::{MemoryNetwork, Tags};
use varve_net::{
    Mux, MuxLimits, NodeCheck, OpenGate, Payload, PeerClient, PeerHandler, PeerIdentity, PeerLane,
    PeerNetwork, Protocol, TlsPeerNetwork, serve_peer,
};
use varve_server::{Discovery, Node, NodeConfig};
use varve_tls::{ServerTls, ServerTlsSettings, TlsFiles, TlsVersion};
use varve_types::Reason;

use crate::certificates::{Certificates, connect};
use crate::security::{addr, assert_stream_breaks, cluster, log, start_secured, start_with_revocation_list};
use crate::support::{TOPIC, config, env_on, refused, start_node, stream_from, values, within};
use crate::test_cluster::{STABLE_LEADERS, until};

/// A peer client of node 2 with this certificate.
fn as_node_2(node: &Node, files: TlsFiles) -> PeerClient {
    let tls = peer_tls(files);
    let network = TlsPeerNetwork::new(Arc::new(TcpNetwork), tls, Arc::new(|_, _| Ok(())), None);
    let addr = node.rpc_addr().to_string();
    let addresses = Arc::new(move |_| Some(addr.clone()));
    PeerClient::new(network, Arc::new(SeededEntropy::new(1)), node_2(node), addresses)
}

fn peer_tls(files: TlsFiles) -> ServerTls {
    let settings =
        ServerTlsSettings { server: files.clone(), peer: files, crl: None, min_version: TlsVersion::Tls13 };
    ServerTls::open(settings).unwrap()
}

/// The identity of node 2 in the node's cluster.
fn node_2(node: &Node) -> PeerIdentity {
    let id = node.identity().cluster_id.replace('-', "");
    let cluster: Vec<u8> =
        (0..16).map(|at| u8::from_str_radix(&id[2 * at..2 * at + 2], 16).unwrap()).collect();
    PeerIdentity { cluster: cluster.try_into().unwrap(), node: 2 }
}

/// Sends any request as node 2.
async fn send_as_node_2(client: &PeerClient, node: &Node) -> Result<Bytes, String> {
    let to = node.identity().node_id.get();
    let response = client.call(to, PeerLane::Control, Bytes::from_static(b"anything").into());
    within(response).await.map_err(|error| error.reason.to_string())
}

/// Opens a connection as node 2, and sends a request.
async fn connect_and_send(node: &Node, files: TlsFiles) -> Result<Bytes, String> {
    send_as_node_2(&as_node_2(node, files), node).await
}

/// Joins the cluster as a node with this name and certificate. Returns its id.
async fn join_as(node: &Node, certificate: TlsFiles, name: &str, rpc_addr: &str) -> u64 {
    let mut peer = cluster(node, certificate).await;
    let name = name.to_owned();
    let rpc_addr = rpc_addr.to_owned();
    let feature_level = FeatureLevel::SUPPORTED.get();
    let joining = v1::JoinClusterRequest { name, rpc_addr, feature_level, ..Default::default() };
    within(peer.join_cluster(joining)).await.unwrap().into_inner().node_id
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_node_id_is_rejected() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let unknown = connect_and_send(&node, certificates.node("node-2")).await.unwrap_err();
    assert!(unknown.contains("the cluster has no node 2"), "{unknown}");
    assert_eq!(join_as(&node, certificates.node("node-2"), "node-2", "127.0.0.1:1").await, 2);
    connect_and_send(&node, certificates.node("node-2")).await.unwrap();
    let another = connect_and_send(&node, certificates.node("node-3")).await.unwrap_err();
    assert!(another.contains("its certificate belongs to node node-3"), "{another}");
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_node_is_rejected_with_the_reason() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let id = join_as(&node, certificates.node("node-2"), "node-2", "127.0.0.1:1").await;
    let open = as_node_2(&node, certificates.node("node-2"));
    send_as_node_2(&open, &node).await.unwrap();
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    // Both on the open connection and on a new one.
    until(async || {
        let refusal = send_as_node_2(&open, &node).await.err().unwrap_or_default();
        (refusal.contains("node 2 was removed from the cluster"), "the decommissioned node gets the reason")
    })
    .await;
    let refusal_after_reconnect = connect_and_send(&node, certificates.node("node-2")).await.unwrap_err();
    assert!(
        refusal_after_reconnect.contains("node 2 was removed from the cluster"),
        "{refusal_after_reconnect}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_node_loses_its_rights_as_a_client() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    within(log(&node, certificates.client("root")).await.produce(values(&["one"]))).await.unwrap();
    let files = certificates.node("node-2");
    // The connection is older than the membership.
    let mut reader = log(&node, files.clone()).await;
    let id = join_as(&node, files.clone(), "node-2", "127.0.0.1:1").await;
    let stream = within(reader.consume_stream(stream_from(0))).await.unwrap().into_inner();

    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    assert_stream_breaks(stream).await;
    let deletion = v1::DeleteTopicRequest { name: TOPIC.to_owned() };
    let error =
        refused(within(cluster(&node, files).await.delete_topic(deletion)).await, Reason::PermissionDenied);
    assert!(error.message.contains("not a member of the cluster"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_node_joins_again_only_after_it_is_readmitted() {
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    let files = certificates.node("node-2");
    let id = join_as(&node, files.clone(), "node-2", "127.0.0.1:1").await;
    let mut root = cluster(&node, certificates.client("root")).await;
    within(root.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    until(async || {
        let servers = within(root.clone().get_servers(v1::GetServersRequest {})).await.unwrap();
        (servers.into_inner().servers.len() == 1, "node 2 is removed")
    })
    .await;

    let mut removed = cluster(&node, files.clone()).await;
    for (name, reason) in [("node-2", "`varve cluster readmit node-2`"), ("node-3", "belongs to node node-2")]
    {
        let joining = v1::JoinClusterRequest { name: name.to_owned(), ..Default::default() };
        let error = refused(within(removed.join_cluster(joining)).await, Reason::PermissionDenied);
        assert!(error.message.contains(reason), "{error}");
    }
    let readmit = v1::ReadmitServerRequest { name: "node-2".to_owned() };
    refused(within(removed.readmit_server(readmit.clone())).await, Reason::PermissionDenied);
    within(root.readmit_server(readmit.clone())).await.unwrap();
    refused(within(root.readmit_server(readmit)).await, Reason::NodeNotFound);
    assert_eq!(join_as(&node, files, "node-2", "127.0.0.1:1").await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_node_loses_its_open_connections_in_both_directions() {
    let certificates = Certificates::new();
    let node = start_with_revocation_list(&certificates).await;
    let files = certificates.node("node-2");
    let listener = TcpNetwork.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let tls: (_, NodeCheck) = (peer_tls(files.clone()), Arc::new(|_| true));
    let mux = Mux::start(listener, MuxLimits::default(), Some(tls)).unwrap();
    join_as(&node, files.clone(), "node-2", &mux.local_addr().to_string()).await;
    let to_node = as_node_2(&node, files.clone());
    send_as_node_2(&to_node, &node).await.unwrap();
    // A connection with the TLS configuration of a node, on which nothing else would end a read.
    let crl = Some(certificates.path("crl.pem"));
    let own = certificates.node("node-3");
    let settings = ServerTlsSettings { server: own.clone(), peer: own, crl, min_version: TlsVersion::Tls13 };
    let tls = ServerTls::open(settings).unwrap();
    let network = TlsPeerNetwork::new(Arc::new(TcpNetwork), tls.clone(), Arc::new(|_, _| Ok(())), None);
    let mut to_revoked = within(network.connect_to(2, mux.local_addr().to_string())).await.unwrap();

    certificates.revoke(&files);
    node.reload();
    until(async || (send_as_node_2(&to_node, &node).await.is_err(), "the requests of node 2 fail")).await;
    assert!(tls.reload_if_changed(|_| Ok(())).unwrap());
    let error = within(to_revoked.read_u8()).await.unwrap_err().to_string();
    assert!(error.contains("it was revoked"), "{error}");
}

/// Signals when it gets a request, and never answers.
#[derive(Default)]
struct RequestSignal(Notify);

impl PeerHandler for RequestSignal {
    fn answer(&self, _from: u64, _lane: PeerLane, _request: Bytes) -> BoxFuture<'static, Payload> {
        self.0.notify_one();
        Box::pin(std::future::pending())
    }
}

/// Whether the next client sends a request, instead of closing the connection because of node 2's certificate.
async fn next_client_sends_request(mux: &mut Mux, node_2: PeerIdentity) -> bool {
    let incoming = within(mux.next()).await.unwrap();
    assert_eq!(incoming.protocol, Protocol::Peer);
    let received = RequestSignal::default();
    let serving = serve_peer(incoming.connection, node_2, &received, &OpenGate);
    tokio::select! {
        biased;
        () = received.0.notified() => true,
        _ended = within(serving) => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_sent_to_a_node_with_the_wrong_certificate() {
    let certificates = Certificates::new();
    for (shown, is_right) in [("node-3", false), ("node-2", true)] {
        let node = start_secured(&certificates).await;
        let listener = TcpNetwork.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let tls: (_, NodeCheck) = (peer_tls(certificates.node(shown)), Arc::new(|_| true));
        let mut mux = Mux::start(listener, MuxLimits::default(), Some(tls)).unwrap();
        let there = mux.local_addr().to_string();
        join_as(&node, certificates.node("node-2"), "node-2", &there).await;
        // The controller's leader connects to each member.
        for _ in 0..3 {
            assert_eq!(
                next_client_sends_request(&mut mux, node_2(&node)).await,
                is_right,
                "certificate of {shown}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates_are_rejected_on_peer_connections() {
    // One CA for nodes and clients: the certificate's subject decides.
    let certificates = Certificates::new();
    let node = start_secured(&certificates).await;
    join_as(&node, certificates.node("node-2"), "node-2", "127.0.0.1:1").await;
    connect_and_send(&node, certificates.node("node-2")).await.unwrap();
    for files in [certificates.client("root"), certificates.foreign_node("node-2")] {
        connect_and_send(&node, files).await.expect_err("the connection ends without an answer");
    }
    // Separate CAs: a node's certificate names the node, and comes from the nodes' CA.
    let nodes = Certificates::new();
    let mut settings = config();
    let mut security = certificates.security("node-1");
    security.tls.peer = nodes.node("node-1");
    settings.security = Some(security);
    let node = within(Node::start(env_on(&FaultyDisk::new(2)), settings)).await.unwrap();
    let as_a_client = TlsFiles { ca: certificates.path("ca.pem"), ..nodes.node("node-2") };
    join_as(&node, as_a_client, "node-2", "127.0.0.1:1").await;
    connect_and_send(&node, nodes.node("node-2")).await.unwrap();
    for files in [certificates.client("root"), certificates.node("node-2"), nodes.client("root")] {
        let files = TlsFiles { ca: nodes.path("ca.pem"), ..files };
        connect_and_send(&node, files).await.expect_err("the connection is refused");
    }
    // A node certificate can also be used as a client certificate.
    within(connect(&addr(&node), TlsFiles { ca: certificates.path("ca.pem"), ..nodes.node("node-2") }))
        .await
        .unwrap();
}

/// A node that joins sends its requests over HTTP/2, like a client.
#[tokio::test(flavor = "multi_thread")]
async fn clients_cannot_lock_out_a_node_that_joins() {
    let certificates = Certificates::new();
    let mut settings = config();
    // Half of them are reserved for nodes.
    settings.listener.connections_max = 4;
    certificates.secure(&mut settings);
    let node = start_node(settings).await;
    let connect_client = async |name: &str| cluster(&node, certificates.client(name)).await;
    let mut open = [connect_client("writer").await, connect_client("reader").await];
    // The node has counted a connection once it answers on it.
    for client in &mut open {
        within(client.get_servers(v1::GetServersRequest {})).await.unwrap();
    }
    let mut late = connect_client("root").await;
    let error = refused(within(late.get_servers(v1::GetServersRequest {})).await, Reason::Overloaded);
    assert!(error.message.contains("the limit of 2 connections"), "{error}");
    assert_eq!(join_as(&node, certificates.node("node-2"), "node-2", "127.0.0.1:1").await, 2);
}

/// Three nodes with TLS, access control and in-memory gossip.
pub(crate) async fn start_three(certificates: &Certificates) -> BTreeMap<usize, Node> {
    start_three_over(certificates, Arc::new(TcpNetwork), Duration::from_secs(3600)).await
}

/// The same with a given network and maximum age of connections.
async fn start_three_over(
    certificates: &Certificates,
    network: Arc<dyn Network>,
    age_max: Duration,
) -> BTreeMap<usize, Node> {
    let gossip = MemoryNetwork::new();
    let mut nodes = BTreeMap::new();
    for number in 1..=3_usize {
        let name = format!("node-{number}");
        let gossip_addr = SocketAddr::from(([127, 0, 0, 1], 1000 + number as u16));
        let membership = gossip.join(name.clone(), gossip_addr, Tags::new());
        let mut settings = NodeConfig {
            node_name: name,
            bootstrap: number == 1,
            discovery: Discovery::Given(Arc::new(membership)),
            replacement_delay: Duration::from_secs(3600),
            timing: STABLE_LEADERS,
            ..config()
        };
        certificates.secure(&mut settings);
        settings.security.as_mut().unwrap().connection_age_max = age_max;
        let env = Env { network: Arc::clone(&network), ..env_on(&FaultyDisk::new(number as u64)) };
        nodes.insert(number, within(Node::start(env, settings)).await.unwrap());
    }
    nodes
}

/// Creates a topic with three partitions, and waits until it has all replicas and leaders.
async fn create_replicated_topic(node: &Node, files: TlsFiles) {
    let admin = cluster(node, files).await;
    let create = v1::CreateTopicRequest { name: TOPIC.to_owned(), partitions: 3, ..Default::default() };
    until(async || {
        drop(admin.clone().create_topic(create.clone()).await);
        let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
        let described = admin.clone().describe_topic(request).await;
        let is_replicated = described.is_ok_and(|topic| {
            let partitions = topic.into_inner().topic.unwrap().partitions;
            partitions.iter().all(|partition| partition.replicas.len() == 3 && partition.leader.is_some())
        });
        (is_replicated, "the topic has three replicas")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_requests_keep_the_identity_of_the_client() {
    let certificates = Certificates::new();
    let nodes = start_three(&certificates).await;
    let root = certificates.client("root");
    create_replicated_topic(&nodes[&1], root.clone()).await;
    let writer = certificates.client("writer");
    let nobody = certificates.client("nobody");
    for node in nodes.values() {
        let mut writing = log(node, writer.clone()).await;
        let mut denied = log(node, nobody.clone()).await;
        for partition in 0..3 {
            let request = v1::ProduceRequest { partition: Some(partition), ..values(&["x"]) };
            within(writing.produce(request.clone())).await.unwrap();
            refused(within(denied.produce(request)).await, Reason::PermissionDenied);
        }
    }
    // Only the writer's records were appended: one in each partition through each node.
    let mut reading = log(&nodes[&2], root).await;
    for partition in 0..3 {
        let consistency = v1::ReadConsistency::Linearizable.into();
        let request = v1::GetTailRequest { topic: TOPIC.to_owned(), partition, consistency };
        assert_eq!(within(reading.get_tail(request)).await.unwrap().into_inner().high_watermark, 3);
    }
}

/// Counts the connections that nodes make to each other.
#[derive(Debug, Default)]
struct Counting(AtomicUsize);

impl Network for Counting {
    fn bind(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        TcpNetwork.bind(addr)
    }

    fn connect(&self, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move { TcpNetwork.connect(host_port).await })
    }
}

/// Connections are closed at a maximum age, so that nodes use their renewed certificates.
#[tokio::test(flavor = "multi_thread")]
async fn replication_continues_while_peer_connections_expire() {
    let certificates = Certificates::new();
    let network = Arc::new(Counting::default());
    let nodes = start_three_over(&certificates, network.clone(), Duration::from_millis(500)).await;
    let root = certificates.client("root");
    create_replicated_topic(&nodes[&1], root.clone()).await;
    let connections_before = network.0.load(Ordering::Relaxed);
    // The client's connections expire too, so each request uses a new one.
    let mut written = 0_u64;
    let mut connections = 0;
    until(async || {
        let mut log = log(&nodes[&1], root.clone()).await;
        if log.produce(values(&["x"])).await.is_ok() {
            written += 1;
        }
        connections = network.0.load(Ordering::Relaxed) - connections_before;
        (
            written >= 20 && connections >= 30,
            "all connections were replaced several times, and records were written",
        )
    })
    .await;
    for node in nodes.values() {
        until(async || {
            let tail = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
            let tail = log(node, root.clone()).await.get_tail(tail).await;
            let has_all = tail.is_ok_and(|tail| tail.into_inner().high_watermark >= written);
            (has_all, "every node has all acknowledged records")
        })
        .await;
    }
}
