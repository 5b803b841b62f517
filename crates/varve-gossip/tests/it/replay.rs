//! Replay attacks: messages that were recorded on the network are sent again.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use varve_gossip::{Gossip, MemberStatus, Membership, Tags};

use crate::support::{config, start, stop, until, until_alive, until_status};

/// Limit of recorded messages of each kind.
const RECORDED_MAX: usize = 10_000;

/// Number of replayed connections, the newest ones.
const STREAMS_REPLAYED_MAX: usize = 100;

/// Attempts to find a port that is free for both the node and the proxy.
const PORT_TRIES: usize = 20;

/// A node behind a recording proxy.
struct ProxiedNode {
    node: Gossip,
    /// The address of the node behind the proxy.
    node_addr: SocketAddr,
    datagrams: Recorded,
    streams: Recorded,
    tasks: JoinSet<()>,
}

type Recorded = Arc<Mutex<Vec<Vec<u8>>>>;

fn record(recorded: &Recorded, bytes: Vec<u8>) {
    let mut recorded = recorded.lock().unwrap();
    if recorded.len() < RECORDED_MAX {
        recorded.push(bytes);
    }
}

impl ProxiedNode {
    /// Starts a node that others reach through the proxy.
    async fn start(name: &str) -> Self {
        for _ in 0..PORT_TRIES {
            let mut config = config(name, &[]);
            config.bind_addr = "127.0.0.2:0".parse().unwrap();
            config.advertise_addr = Some("127.0.0.1:0".parse().unwrap());
            let node = Gossip::start(config).await.unwrap();
            let udp = UdpSocket::bind(node.addr()).await;
            let tcp = TcpListener::bind(node.addr()).await;
            if let (Ok(udp), Ok(tcp)) = (udp, tcp) {
                return Self::with_proxy(node, udp, tcp);
            }
            node.shutdown().await;
        }
        panic!("no port is free");
    }

    fn with_proxy(node: Gossip, udp: UdpSocket, tcp: TcpListener) -> Self {
        let node_addr = SocketAddr::from(([127, 0, 0, 2], node.addr().port()));
        let datagrams = Recorded::default();
        let streams = Recorded::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(forward_datagrams(udp, node_addr, Arc::clone(&datagrams)));
        tasks.spawn(forward_streams(tcp, node_addr, Arc::clone(&streams)));
        Self { node, node_addr, datagrams, streams, tasks }
    }
}

async fn forward_datagrams(udp: UdpSocket, to: SocketAddr, recorded: Recorded) {
    let mut buf = vec![0; 1 << 16];
    while let Ok((len, _)) = udp.recv_from(&mut buf).await {
        record(&recorded, buf[..len].to_vec());
        drop(udp.send_to(&buf[..len], to).await);
    }
}

async fn forward_streams(tcp: TcpListener, to: SocketAddr, recorded: Recorded) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = tcp.accept().await {
        connections.spawn(forward_stream(stream, to, Arc::clone(&recorded)));
    }
}

async fn forward_stream(stream: TcpStream, to: SocketAddr, recorded: Recorded) {
    let Ok(node) = TcpStream::connect(to).await else { return };
    let (mut client_reader, mut client_writer) = stream.into_split();
    let (mut node_reader, mut node_writer) = node.into_split();
    let requests = async {
        let mut received = Vec::new();
        let mut buf = vec![0; 1 << 16];
        while let Ok(len @ 1..) = client_reader.read(&mut buf).await {
            received.extend_from_slice(&buf[..len]);
            if node_writer.write_all(&buf[..len]).await.is_err() {
                break;
            }
        }
        drop(node_writer.shutdown().await);
        record(&recorded, received);
    };
    let responses = async {
        drop(tokio::io::copy(&mut node_reader, &mut client_writer).await);
        drop(client_writer.shutdown().await);
    };
    tokio::join!(requests, responses);
}

fn run_tag(number: &str) -> Tags {
    Tags::try_from([("run", number)]).unwrap()
}

/// Starts a node `d` with this run number, and waits until all see it.
async fn start_run(seeds: &[&Gossip], number: &str) -> Gossip {
    let mut config = config("d", &[seeds[0].addr()]);
    config.tags = run_tag(number);
    let d = Gossip::start(config).await.unwrap();
    for node in seeds {
        sees(node, number).await;
    }
    d
}

/// Waits until a node sees `d` alive with this run number.
async fn sees(node: &Gossip, number: &str) {
    let tags = run_tag(number);
    until(node, &format!("d in run {number}"), |members| {
        members.iter().any(|member| member.name == "d" && member.is_alive() && member.tags == tags)
    })
    .await;
}

/// Replays all messages to a node: unchanged, with one flipped bit, and truncated.
async fn replay(to: SocketAddr, datagrams: &[Vec<u8>], streams: &[Vec<u8>]) {
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for (number, datagram) in datagrams.iter().enumerate() {
        udp.send_to(datagram, to).await.unwrap();
        let mut damaged = datagram.clone();
        if let Some(bit) = (number * 7).checked_rem(datagram.len() * 8) {
            damaged[bit / 8] ^= 1 << (bit % 8);
        }
        udp.send_to(&damaged, to).await.unwrap();
        udp.send_to(&damaged[..number % (damaged.len() + 1)], to).await.unwrap();
        tokio::task::yield_now().await;
    }
    for bytes in streams.iter().rev().take(STREAMS_REPLAYED_MAX) {
        let Ok(mut stream) = TcpStream::connect(to).await else { continue };
        // The node may close the connection while this writes.
        drop(stream.write_all(bytes).await);
    }
}

/// A member has left, restarted, failed and restarted. All messages from this time are replayed to all members,
/// forwards and backwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_messages_change_nothing() {
    let proxied = ProxiedNode::start("a").await;
    let a = &proxied.node;
    let b = start("b", &[a.addr()]).await;
    let c = start("c", &[a.addr()]).await;
    for node in [a, &b, &c] {
        until_alive(node, &["a", "b", "c"]).await;
    }
    let all = [a, &b, &c];
    let d = start_run(&all, "1").await;
    d.leave().await;
    for node in all {
        until_status(node, "d", MemberStatus::Left).await;
    }
    d.shutdown().await;
    let d = start_run(&all, "2").await;
    d.shutdown().await;
    for node in all {
        until_status(node, "d", MemberStatus::Failed).await;
    }
    let d = start_run(&all, "3").await;

    let mut datagrams = proxied.datagrams.lock().unwrap().clone();
    let streams = proxied.streams.lock().unwrap().clone();
    assert!(datagrams.len() > 10 && !streams.is_empty(), "messages were recorded");
    for _ in 0..2 {
        for to in [proxied.node_addr, b.addr(), c.addr(), d.addr()] {
            replay(to, &datagrams, &streams).await;
        }
        datagrams.reverse();
    }

    // The members see each other as before, and receive new updates.
    for node in all {
        sees(node, "3").await;
        until_alive(node, &["a", "b", "c", "d"]).await;
    }
    let e = start("e", &[b.addr()]).await;
    d.set_tags(run_tag("3, later")).await.unwrap();
    for node in [a, &b, &c, &e] {
        sees(node, "3, later").await;
        until_alive(node, &["a", "b", "c", "d", "e"]).await;
    }
    until_alive(&d, &["a", "b", "c", "d", "e"]).await;
    let ProxiedNode { node: a, mut tasks, .. } = proxied;
    stop([a, b, c, d, e]).await;
    tasks.shutdown().await;
}
