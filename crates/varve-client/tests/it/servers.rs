//! Discovering servers: watching their list, and resolving names.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use varve_client::{Client, Lookup, ProducerRecord};
use varve_types::{ApiError, Reason};

use crate::fake::{FakeCluster, TOPIC};
use crate::{
    another_runtime, append, connect, deliver, end, until, with_short_attempts, with_short_timeouts, within,
};

#[tokio::test]
async fn watches_servers_until_the_client_is_dropped() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        until(|| cluster.watchers() == 1).await;
        let clone = client.clone();
        drop(client);
        append(&clone).await;
        assert_eq!(cluster.watchers(), 1);
        drop(clone);
        until(|| cluster.watchers() == 0).await;
    })
    .await;
}

#[tokio::test]
async fn watches_another_server_after_a_crash() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        until(|| cluster.watchers() == 1).await;
        cluster.kill(0).await;
        cluster.lead(0, Some(1));
        until(|| cluster.watchers() == 1).await;
        append(&client).await;
        assert_eq!(cluster.values(0), ["x"]);
    })
    .await;
}

#[tokio::test]
async fn watches_another_server_if_one_is_paused() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        cluster.state().falls_silent = true;
        let client = connect(&cluster).await;
        until(|| cluster.state().calls.get("watch_servers") == Some(&1)).await;
        cluster.state().falls_silent = false;
        until(|| cluster.watchers() == 1).await;
        append(&client).await;
    })
    .await;
}

#[tokio::test]
async fn the_last_server_keeps_its_address_when_a_removed_one_reports_it() {
    within(async {
        let mut cluster = FakeCluster::start(2, 1).await;
        let client = with_short_attempts()
            .connect(&format!("varve://{}", cluster.addrs[1]))
            .await
            .expect("the cluster is up");
        append(&client).await;
        // The removed server's last update says that it is no longer a member.
        cluster.forget_last();
        let known = async || client.unstable().servers().await.expect("a server answers").servers.len();
        while known().await > 1 {}
        // It may send this more than once.
        assert_eq!(known().await, 1);
        cluster.kill(1).await;
        append(&client).await;
        assert_eq!(cluster.values(0).len(), 2);
    })
    .await;
}

#[tokio::test]
async fn finds_a_server_at_its_new_address() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.lead(0, Some(2));
        let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        append(&client).await;
        for _ in 0..2 {
            cluster.kill(2).await;
            cluster.restart_elsewhere(2);
            append(&client).await;
        }
        assert_eq!(cluster.values(0).len(), 3);
    })
    .await;
}

/// The user has named one of its servers. The others refuse calls until the client knows the new cluster.
#[tokio::test]
async fn follows_a_cluster_that_was_created_again() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.lead(0, Some(1));
        let client = connect(&cluster).await;
        append(&client).await;
        for server in 0..3 {
            cluster.kill(server).await;
        }
        cluster.state().cluster_id = "new";
        for server in 0..3 {
            cluster.restart(server);
        }
        append(&client).await;
        assert_eq!(cluster.values(0).len(), 2);
    })
    .await;
}

#[tokio::test]
async fn an_open_producer_finds_a_server_at_its_new_address() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.lead(0, Some(2));
        let client = with_short_attempts().connect(&cluster.address()).await.expect("the cluster is up");
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        deliver(&producer, ProducerRecord::new("1")).await.expect("the record is acknowledged");
        cluster.kill(2).await;
        let second = producer.send(ProducerRecord::new("2")).await.expect("the record is accepted");
        cluster.restart_elsewhere(2);
        second.await.expect("the record is acknowledged");
        assert_eq!(cluster.values(0), ["1", "2"]);
    })
    .await;
}

/// For example a client that the tests of a program share, each with its own runtime.
#[tokio::test]
async fn a_client_outlives_the_runtime_in_which_it_connected() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.lead(0, Some(2));
        let runtime = another_runtime();
        let address = cluster.address();
        let client = runtime.spawn(async move { with_short_attempts().connect(&address).await });
        let client = client.await.expect("the task ends without a panic").expect("the cluster is up");
        until(|| cluster.watchers() == 1).await;
        append(&client).await;
        end(runtime).await;
        append(&client).await;
        // The list of servers is no longer watched.
        cluster.kill(2).await;
        cluster.restart_elsewhere(2);
        append(&client).await;
        assert_eq!(cluster.values(0).len(), 3);
    })
    .await;
}

/// A name that resolves to a sequence of address lists; the last one repeats.
#[derive(Debug)]
struct Names {
    addrs: Mutex<Vec<Vec<SocketAddr>>>,
    lookups: AtomicUsize,
}

impl Names {
    fn new(addrs: Vec<Vec<SocketAddr>>) -> Arc<Self> {
        Arc::new(Self { addrs: Mutex::new(addrs), lookups: AtomicUsize::new(0) })
    }
}

impl Lookup for Names {
    fn lookup(&self, host_port: String) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
        assert_eq!(host_port, "cluster.example:8400");
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let mut addrs = self.addrs.lock().expect("no test panics while it holds the lock");
        let found = if addrs.len() > 1 { addrs.remove(0) } else { addrs[0].clone() };
        Box::pin(
            async move { if found.is_empty() { Err(io::Error::other("injected fault")) } else { Ok(found) } },
        )
    }
}

#[tokio::test]
async fn tries_every_address_of_a_name() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.kill(0).await;
        cluster.lead(0, Some(1));
        let names = Names::new(vec![cluster.addrs[..2].to_vec()]);
        let client = Client::builder().lookup(names.clone()).connect("varve://cluster.example").await;
        append(&client.expect("one server is up")).await;
        assert_eq!(names.lookups.load(Ordering::Relaxed), 1);
    })
    .await;
}

#[tokio::test]
async fn resolves_a_name_again_after_all_addresses_failed() {
    within(async {
        let mut cluster = FakeCluster::start(2, 1).await;
        cluster.kill(0).await;
        cluster.lead(0, Some(1));
        let dead = vec![cluster.addrs[0]];
        let alive = vec![cluster.addrs[1]];
        let names = Names::new(vec![dead.clone(), dead, alive]);
        let client = Client::builder().lookup(names.clone()).connect("varve://cluster.example").await;
        append(&client.expect("the cluster is up after the second lookup")).await;
        assert_eq!(names.lookups.load(Ordering::Relaxed), 3);
    })
    .await;
}

#[tokio::test]
async fn connect_fails_for_an_unknown_name() {
    within(async {
        let client =
            with_short_timeouts().lookup(Names::new(vec![vec![]])).connect("varve://cluster.example").await;
        let error = client.map(drop).expect_err("the name is unknown");
        assert_eq!(error.reason(), Some(Reason::Unreachable), "{error}");
        assert!(error.to_string().contains("cluster.example"), "{error}");
    })
    .await;
}

#[tokio::test]
async fn resolves_localhost() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let address = format!("varve://localhost:{}", cluster.addrs[0].port());
        append(&with_short_attempts().connect(&address).await.expect("the cluster is up")).await;
    })
    .await;
}

#[tokio::test]
async fn retries_if_a_server_does_not_know_the_topic_yet() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let unknown = |reason| crate::faults::ProduceFault::Refuse(ApiError::new(reason, "injected fault"));
        cluster.state().produce_faults =
            vec![unknown(Reason::TopicNotFound), unknown(Reason::PartitionNotFound)].into();
        append(&connect(&cluster).await).await;
        assert_eq!(cluster.values(0), ["x"]);
    })
    .await;
}
