//! Tests the client against an in-memory cluster with fault injection.

mod admin;
mod backups;
mod calls;
mod chaos;
mod cluster;
mod consumer;
mod fake;
mod faults;
mod groups;
mod picking;
mod pki;
mod producer;
mod servers;
mod tls;
mod transactions;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use varve_client::{Client, ClientBuilder, ClientError, Delivered, Producer, ProducerRecord};

use crate::fake::{FakeCluster, TOPIC};

/// Fails a test that hangs. The timeout is generous, since it is no measurement.
async fn within<T>(scenario: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), scenario).await.expect("the test timed out")
}

/// Polls until the condition holds.
async fn until(mut condition: impl FnMut() -> bool) {
    within(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// A runtime in addition to that of the test.
fn another_runtime() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_all().build().expect("a runtime")
}

/// Stops a runtime with all its tasks.
async fn end(runtime: Runtime) {
    let shutdown = tokio::task::spawn_blocking(|| runtime.shutdown_timeout(Duration::from_secs(10)));
    shutdown.await.expect("the task ends without a panic");
}

/// Moves the client's clock forward. The fake servers have clocks of their own.
async fn advance(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// A client with short timeouts, for tests in which they expire.
fn with_short_timeouts() -> ClientBuilder {
    Client::builder()
        .connect_timeout(Duration::from_millis(500))
        .attempt_timeout(Duration::from_millis(300))
        .call_timeout(Duration::from_secs(2))
}

/// The same for tests in which only attempts may time out. Its calls outlast a stall of the machine.
fn with_short_attempts() -> ClientBuilder {
    with_short_timeouts().call_timeout(Duration::from_secs(8))
}

async fn connect(cluster: &FakeCluster) -> Client {
    Client::connect(&cluster.address()).await.expect("the fake cluster is up")
}

/// Forwards connections to a server. In both directions, each piece of up to 16 KiB uses up a permit of `gate`.
async fn behind_a_gate(server: SocketAddr, gate: Arc<Semaphore>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let addr = listener.local_addr().expect("the listener is bound");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(server).await.expect("the server accepts connections");
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            for (mut from, mut to) in [(from_client, to_server), (from_server, to_client)] {
                let gate = Arc::clone(&gate);
                tokio::spawn(async move {
                    let mut piece = vec![0; 16 * 1024];
                    while let Ok(count @ 1..) = from.read(&mut piece).await {
                        gate.acquire().await.expect("it is never closed").forget();
                        if to.write_all(&piece[..count]).await.is_err() {
                            return;
                        }
                    }
                });
            }
        }
    });
    addr
}

/// Sends a record, and waits for its acknowledgement.
async fn deliver(producer: &Producer, record: ProducerRecord) -> Result<Delivered, ClientError> {
    producer.send_and_wait(record).await
}

/// Appends the record "x" with a new producer.
async fn append(client: &Client) {
    let producer = client.producer(TOPIC).build().await.expect("the topic exists");
    deliver(&producer, ProducerRecord::new("x")).await.expect("the record is acknowledged");
    producer.close().await.expect("no error");
}
