//! Connections between nodes.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, oneshot};
use varve_env::SeededEntropy;
use varve_env::net::{BoxStream, Network, TcpNetwork};
use varve_net::{
    HelloError, OpenGate, Payload, PeerClient, PeerHandler, PeerIdentity, PeerLane, PeerNetwork, serve_peer,
};

const ONE: PeerIdentity = PeerIdentity { cluster: [1; 16], node: 1 };
const TWO: PeerIdentity = PeerIdentity { cluster: [1; 16], node: 2 };
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns each request as its answer.
struct Echo;

impl PeerHandler for Echo {
    fn answer(&self, from: u64, _lane: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
        assert_eq!(from, ONE.node);
        async move { Payload::from(request) }.boxed()
    }
}

type Address = Arc<Mutex<Option<SocketAddr>>>;

fn client(this: PeerIdentity, address: &Address) -> PeerClient {
    let address = Arc::clone(address);
    let lookup = Arc::new(move |_| Some((*address.lock().unwrap())?.to_string()));
    PeerClient::new(Arc::new(TcpNetwork), Arc::new(SeededEntropy::new(1)), this, lookup)
}

/// Serves one connection as `this`, and returns its result.
async fn serve_once(this: PeerIdentity, address: &Address) -> oneshot::Receiver<Result<(), HelloError>> {
    let listener = TcpNetwork.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    *address.lock().unwrap() = Some(listener.local_addr().unwrap());
    let (ended, end) = oneshot::channel();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        drop(ended.send(serve_peer(stream, this, &Echo, &OpenGate).await));
    });
    end
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("the test timed out")
}

#[tokio::test]
async fn many_requests_share_a_connection() {
    let address = Address::default();
    let _end = serve_once(TWO, &address).await;
    let client = client(ONE, &address);
    let calls = (0..1000_u32).map(|n| {
        let client = client.clone();
        async move {
            let pieces = vec![Bytes::copy_from_slice(&n.to_le_bytes()), vec![7; n as usize].into()];
            let expected = pieces.concat();
            let answer = client.call(2, PeerLane::Data, Payload::new(pieces)).await.unwrap();
            assert_eq!(answer, expected);
        }
    });
    within(futures::future::join_all(calls)).await;
}

#[tokio::test]
async fn a_broken_connection_is_reopened() {
    let address = Address::default();
    let client = client(ONE, &address);
    let refused = within(client.call(2, PeerLane::Control, Bytes::from_static(b"a").into())).await;
    assert!(refused.is_err(), "the address is unknown");
    for _ in 0..3 {
        let (stop, end) = serve_until_stopped(&address).await;
        let answer = async {
            loop {
                // Requests fail immediately during the pause.
                match client.call(2, PeerLane::Control, Bytes::from_static(b"again").into()).await {
                    Ok(answer) => return answer,
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        };
        assert_eq!(within(answer).await.as_ref(), b"again");
        drop(stop);
        within(end).await.unwrap();
    }
}

/// Serves one connection until it is stopped.
async fn serve_until_stopped(address: &Address) -> (oneshot::Sender<()>, tokio::task::JoinHandle<()>) {
    let listener = TcpNetwork.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    *address.lock().unwrap() = Some(listener.local_addr().unwrap());
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        tokio::select! {
            _ = serve_peer(stream, TWO, &Echo, &OpenGate) => {}
            _ = stopped => {}
        }
    });
    (stop, serving)
}

#[tokio::test]
async fn nodes_of_another_cluster_are_refused() {
    let other_cluster = PeerIdentity { cluster: [9; 16], node: 2 };
    let other_node = PeerIdentity { cluster: [1; 16], node: 3 };
    for peer in [other_cluster, other_node] {
        let address = Address::default();
        let end = serve_once(peer, &address).await;
        let client = client(ONE, &address);
        let refused = within(client.call(2, PeerLane::Data, Bytes::from_static(b"secret").into())).await;
        assert!(refused.is_err());
        let ended = within(end).await.unwrap();
        assert!(matches!(ended, Err(HelloError::Cluster | HelloError::Node { .. })), "{ended:?}");
    }
}

#[tokio::test]
async fn an_invalid_hello_closes_the_connection() {
    let address = Address::default();
    for sent in [&b"\xf5VRVPxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"[..], b"GET / HTTP/1.1\r\n"] {
        let end = serve_once(TWO, &address).await;
        let to = address.lock().unwrap().unwrap().to_string();
        let mut stream: BoxStream = TcpNetwork.connect(to).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let ended = within(end).await.unwrap();
        assert!(matches!(ended, Err(HelloError::Malformed)), "{ended:?}");
    }
}

/// Connects in memory, so that time can be simulated, to a node that answers late or never.
struct InMemory {
    answers_after: Option<Duration>,
}

/// Answers after a delay.
struct Late(Duration);

impl PeerHandler for Late {
    fn answer(&self, _from: u64, _lane: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
        let pause = self.0;
        async move {
            tokio::time::sleep(pause).await;
            Payload::from(request)
        }
        .boxed()
    }
}

impl PeerNetwork for InMemory {
    fn connect_to(&self, _node: u64, _host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let answers_after = self.answers_after;
        tokio::spawn(async move {
            let handler = Late(answers_after.unwrap_or_default());
            let serving = serve_peer(theirs, TWO, &handler, &OpenGate);
            match answers_after {
                Some(_) => drop(serving.await),
                // It completes the handshake, and then its process is paused.
                None => {
                    let mut serving = std::pin::pin!(serving);
                    drop(tokio::time::timeout(Duration::from_millis(100), &mut serving).await);
                    std::future::pending::<()>().await;
                }
            }
        });
        async move { Ok(Box::new(ours) as BoxStream) }.boxed()
    }
}

/// A client whose connections use this network.
fn client_over(network: impl PeerNetwork) -> PeerClient {
    let address = Arc::new(|_| Some("memory".to_owned()));
    PeerClient::new(network, Arc::new(SeededEntropy::new(1)), ONE, address)
}

fn client_in_memory(answers_after: Option<Duration>) -> PeerClient {
    client_over(InMemory { answers_after })
}

#[tokio::test(start_paused = true)]
async fn the_produce_lane_waits_for_a_slow_node_but_not_for_a_dead_one() {
    let slow = client_in_memory(Some(Duration::from_secs(30)));
    let answer = slow.call(2, PeerLane::Produce, Bytes::from_static(b"batch").into()).await.unwrap();
    assert_eq!(answer.as_ref(), b"batch");

    let dead = client_in_memory(None);
    // The first request opens the connection.
    drop(dead.call(2, PeerLane::Produce, Bytes::from_static(b"first").into()).await);
    // Simulated time, after which the process of the other node is paused.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let since = tokio::time::Instant::now();
    let sent = dead.send(2, PeerLane::Produce, Bytes::from_static(b"batch").into()).await.unwrap();
    let error = sent.await.unwrap_err();
    assert!(error.may_have_arrived && since.elapsed() < Duration::from_secs(10), "{error}");
}

/// A follower that needs a snapshot or an archive file remains behind as long as the leader uses a dead connection.
#[tokio::test(start_paused = true)]
async fn the_snapshot_lane_waits_for_a_slow_node_but_not_for_a_dead_one() {
    let snapshot = || Bytes::from_static(b"snapshot").into();
    let slow = client_in_memory(Some(Duration::from_secs(60)));
    slow.call(2, PeerLane::Snapshot, snapshot()).await.unwrap();

    // After the first answer, nothing answers on the same connection.
    let dead = client_in_memory(None);
    dead.call(2, PeerLane::Snapshot, snapshot()).await.unwrap();
    // Simulated time.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let since = tokio::time::Instant::now();
    let error = dead.call(2, PeerLane::Snapshot, snapshot()).await.unwrap_err();
    assert!(since.elapsed() < Duration::from_secs(15), "{error} after {:?}", since.elapsed());
}

/// Its machine has died without closing them.
#[tokio::test(start_paused = true)]
async fn idle_connections_to_a_dead_node_are_replaced() {
    for lane in [PeerLane::Control, PeerLane::Data, PeerLane::Snapshot, PeerLane::Produce] {
        // After the first answer, nothing answers on the same connection.
        let client = client_in_memory(None);
        for _ in 0..2 {
            let answer = client.call(2, lane, Bytes::from_static(b"request").into()).await;
            assert!(answer.is_ok(), "{lane:?}: {answer:?}");
            // Simulated time.
            tokio::time::sleep(Duration::from_secs(120)).await;
        }
    }
}

/// Each consumer has a request that waits. Members of a group would be removed if their heartbeats queued.
#[tokio::test(start_paused = true)]
async fn requests_of_thousands_of_consumers_wait_at_the_same_time() {
    let wait = Duration::from_secs(30);
    let client = client_in_memory(Some(wait));
    let since = tokio::time::Instant::now();
    let heartbeat = || Payload::from(Bytes::from_static(b"heartbeat"));
    let answers =
        futures::future::join_all((0..10_000).map(|_| client.call(2, PeerLane::Other, heartbeat())));
    assert!(answers.await.iter().all(Result::is_ok));
    assert!(since.elapsed() < 2 * wait, "{:?}", since.elapsed());
}

/// Connects in memory to a node that closes each connection at an age, even with requests in progress.
struct Expiring {
    age_max: Duration,
    answers_after: Duration,
}

impl PeerNetwork for Expiring {
    fn connect_to(&self, _node: u64, _host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let Self { age_max, answers_after } = *self;
        tokio::spawn(async move {
            let handler = Late(answers_after);
            drop(tokio::time::timeout(age_max, serve_peer(theirs, TWO, &handler, &OpenGate)).await);
        });
        async move { Ok(Box::new(ours) as BoxStream) }.boxed()
    }

    fn age_max(&self) -> Option<Duration> {
        Some(self.age_max)
    }
}

#[tokio::test(start_paused = true)]
async fn all_requests_are_answered_although_connections_expire() {
    let age_max = Duration::from_secs(20);
    let moment = Duration::from_millis(300);
    for (lane, answers_after) in [
        (PeerLane::Data, moment),
        (PeerLane::Produce, moment),
        (PeerLane::Fetch, moment),
        (PeerLane::Other, Duration::from_secs(4)),
    ] {
        let client = client_over(Expiring { age_max, answers_after });
        let begun = tokio::time::Instant::now();
        let mut calls = tokio::task::JoinSet::new();
        while begun.elapsed() < 4 * age_max {
            let client = client.clone();
            let request = Payload::from(Bytes::from_static(b"request"));
            calls.spawn(async move { client.call(2, lane, request).await });
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        while let Some(answer) = calls.join_next().await {
            answer.unwrap().unwrap_or_else(|error| panic!("{lane:?}: {error}"));
        }
    }
}

/// Refuses all connections, and counts them.
#[derive(Clone, Default)]
struct Refusing(Arc<AtomicUsize>);

impl PeerNetwork for Refusing {
    fn connect_to(&self, _node: u64, _host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_connection_requests_fail_immediately() {
    let network = Refusing::default();
    let client = client_over(network.clone());
    // The first request uses up the queue, which must be free again when it has failed.
    for bytes in [32 * 1024 * 1024, 1] {
        let refused = client.call(2, PeerLane::Data, Bytes::from(vec![0; bytes]).into()).await;
        assert!(refused.is_err_and(|error| !error.may_have_arrived));
    }
    assert_eq!(network.0.load(Ordering::Relaxed), 1, "the second request did not wait for another attempt");
}

/// Connects in memory over a link with 2 Mbit/s.
struct SlowLink;

impl PeerNetwork for SlowLink {
    fn connect_to(&self, _node: u64, _host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        let (ours, near) = tokio::io::duplex(16 * 1024);
        let (far, theirs) = tokio::io::duplex(16 * 1024);
        let near = tokio::io::split(near);
        let far = tokio::io::split(far);
        tokio::spawn(copy_slowly(near.0, far.1));
        tokio::spawn(copy_slowly(far.0, near.1));
        tokio::spawn(async move { serve_peer(theirs, TWO, &Late(Duration::ZERO), &OpenGate).await });
        async move { Ok(Box::new(ours) as BoxStream) }.boxed()
    }
}

async fn copy_slowly(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let mut piece = vec![0; 16 * 1024];
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        tokio::time::sleep(Duration::from_millis(64)).await;
        if to.write_all(&piece[..count]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_messages_pass_over_a_slow_link() {
    let client = client_over(SlowLink);
    // It takes longer than these lanes wait for a silent node.
    let batch = Bytes::from(vec![7; 8 * 1024 * 1024]);
    for lane in [PeerLane::Control, PeerLane::Data, PeerLane::Produce] {
        let answer = client.call(2, lane, batch.clone().into()).await.unwrap();
        assert!(answer == batch, "{lane:?}");
    }
}

/// Accepts a connection once `open` is notified, and records the requests that arrive.
#[derive(Clone, Default)]
struct Recording {
    open: Arc<Notify>,
    received: Arc<Mutex<Vec<Bytes>>>,
}

impl PeerNetwork for Recording {
    fn connect_to(&self, _node: u64, _host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move {
            self.open.notified().await;
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            let handler = self.clone();
            tokio::spawn(async move { serve_peer(theirs, TWO, &handler, &OpenGate).await });
            Ok(Box::new(ours) as BoxStream)
        }
        .boxed()
    }
}

impl PeerHandler for Recording {
    fn answer(&self, _from: u64, _lane: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
        self.received.lock().unwrap().push(request.clone());
        std::future::ready(Payload::from(request)).boxed()
    }
}

/// Otherwise, the first record after a pause would wait for a new connection to each follower.
#[tokio::test(start_paused = true)]
async fn idle_connections_remain_open() {
    for lane in [PeerLane::Control, PeerLane::Data, PeerLane::Produce] {
        let network = Recording::default();
        let client = client_over(network.clone());
        // Only the first connection is accepted.
        network.open.notify_one();
        for _ in 0..2 {
            let answer = client.call(2, lane, Bytes::from_static(b"request").into()).await;
            assert!(answer.is_ok(), "{lane:?}: {answer:?}");
            // Simulated time.
            tokio::time::sleep(Duration::from_secs(1200)).await;
        }
    }
}

#[tokio::test]
async fn cancelled_raft_messages_are_not_sent() {
    for (lane, expected) in
        [(PeerLane::Data, &["first", "last"][..]), (PeerLane::Produce, &["first", "given up", "last"])]
    {
        let network = Recording::default();
        let client = client_over(network.clone());
        let send = |value: &'static str| client.send(2, lane, Bytes::from_static(value.as_bytes()).into());
        let first = within(send("first")).await.unwrap();
        drop(within(send("given up")).await.unwrap());
        let last = within(send("last")).await.unwrap();
        network.open.notify_one();
        within(first).await.unwrap();
        within(last).await.unwrap();
        assert_eq!(*network.received.lock().unwrap(), expected);
    }
}

/// Collects the warnings of one thread.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl tracing::Subscriber for Warnings {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::WARN
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut message = String::new();
        event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            message.push_str(&format!("{field}={value:?} "));
        });
        self.0.lock().unwrap().push(message);
    }

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}

/// Each lane reports it, because old connections of the others can remain.
#[tokio::test(start_paused = true)]
async fn a_wrong_node_is_reported_once_per_lane_and_a_node_that_is_down_never() {
    let warnings = Warnings::default();
    // With one subscriber in the process, a thread of another test that logs this first would disable it everywhere.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let wrong = client_in_memory(Some(Duration::ZERO));
    let down = client_over(Refusing::default());
    for _ in 0..3 {
        for client in [&wrong, &down] {
            for lane in [PeerLane::Control, PeerLane::Data] {
                assert!(client.call(3, lane, Bytes::from_static(b"request").into()).await.is_err());
            }
        }
        // Simulated time, after which the next request opens a connection again.
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    let warnings = warnings.0.lock().unwrap();
    let reported = ["Control", "Data"].map(|lane| {
        let reason = "expected node 3, but found node 2";
        warnings.iter().filter(|warning| warning.contains(lane) && warning.contains(reason)).count()
    });
    assert_eq!((warnings.len(), reported), (2, [1, 1]), "{warnings:?}");
}
