//! Choosing the replica for reads.

use std::sync::Arc;

use varve_api::v1::ServerState;
use varve_client::types::NodeId;
use varve_client::{Client, ClientBuilder, Consumer, PickFewestOutstanding, PickLeader, ReadFrom};

use crate::fake::{FakeCluster, TOPIC};
use crate::{connect, until, within};

/// Opens a consumer, and returns it with the server that serves it.
async fn follow(cluster: &FakeCluster, client: &Client) -> (Consumer, usize) {
    let before = cluster.state().readers.len();
    let consumer = client.consumer(TOPIC).from(ReadFrom::Start).build().await.expect("the topic exists");
    until(|| cluster.state().readers.len() > before).await;
    let server = cluster.state().readers[before];
    (consumer, server)
}

async fn followed(cluster: &FakeCluster, client: &Client, consumers: usize) -> Vec<usize> {
    let mut servers = Vec::new();
    for _ in 0..consumers {
        servers.push(follow(cluster, client).await.1);
    }
    servers
}

async fn connect_by(cluster: &FakeCluster, builder: ClientBuilder) -> Client {
    builder.connect(&cluster.address()).await.expect("the cluster is up")
}

#[tokio::test]
async fn reads_go_to_the_followers_in_turn() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        assert_eq!(followed(&cluster, &client, 4).await, [1, 2, 1, 2]);
        client.admin().transfer_leadership(TOPIC, 0, Some(NodeId::new(1))).await.expect("the leader changes");
        let mut servers = followed(&cluster, &client, 2).await;
        servers.sort_unstable();
        assert_eq!(servers, [0, 2], "the picker follows a leader change");
    })
    .await;
}

#[tokio::test]
async fn dead_and_draining_servers_are_not_read() {
    within(async {
        let cluster = FakeCluster::start(4, 1).await;
        cluster.change_server(1, |server| server.alive = false);
        cluster.change_server(2, |server| server.set_state(ServerState::Draining));
        assert_eq!(followed(&cluster, &connect(&cluster).await, 3).await, [3, 3, 3]);
        cluster.change_server(3, |server| server.alive = false);
        assert_eq!(
            followed(&cluster, &connect(&cluster).await, 2).await,
            [0, 0],
            "only the leader is available"
        );
    })
    .await;
}

#[tokio::test]
async fn reads_stay_in_the_rack() {
    within(async {
        let cluster = FakeCluster::start(4, 1).await;
        for (server, rack) in ["x", "x", "y", "y"].into_iter().enumerate() {
            cluster.change_server(server, |server| server.rack = rack.into());
        }
        let near = |rack: &str| connect_by(&cluster, Client::builder().rack(rack));
        assert_eq!(followed(&cluster, &near("x").await, 2).await, [1, 1]);
        assert_eq!(followed(&cluster, &near("y").await, 4).await, [2, 3, 2, 3]);
        assert_eq!(followed(&cluster, &near("z").await, 3).await, [1, 2, 3]);
    })
    .await;
}

#[tokio::test]
async fn reads_go_to_the_server_with_the_fewest_outstanding_calls() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let picker = Arc::new(PickFewestOutstanding::default());
        let client = connect_by(&cluster, Client::builder().read_picker(picker)).await;
        let (_kept, busy) = follow(&cluster, &client).await;
        let mut consumer = client.consumer(TOPIC).until_end().build().await.expect("the topic exists");
        assert!(consumer.next().await.expect("no error").is_none());
        // Its stream has ended, and is not counted any more.
        let (_kept, idle) = follow(&cluster, &client).await;
        assert_eq!(cluster.state().readers, [busy, idle, idle]);
        assert_ne!(busy, idle);
    })
    .await;
}

#[tokio::test]
async fn a_consumer_can_have_its_own_picker() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        let consumer = client.consumer(TOPIC).read_picker(Arc::new(PickLeader)).build().await;
        let _consumer = consumer.expect("the topic exists");
        until(|| !cluster.state().readers.is_empty()).await;
        assert_eq!(cluster.state().readers, [0]);
    })
    .await;
}
