//! Clusters of several nodes: bootstrap, leader changes, joining and decommissioning.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_env::disk::{FaultyDisk, OpKind};
use varve_gossip::{MemoryNetwork, Tags};
use varve_server::{ClusterError, Discovery, FatalError, Node, NodeConfig, StartError};
use varve_types::{Reason, meta};

use crate::support::{TOPIC, config, connect, consume_from, env_on, free_addr, refused, values, within};
use crate::test_cluster::{TestCluster, unforwarded, until};

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_form_a_cluster_and_each_serves_every_request() {
    let cluster = TestCluster::start(3).await;
    let servers = cluster.servers().await;
    assert_eq!(servers.iter().map(|server| server.id).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(servers.iter().all(|server| server.alive && server.controller_voter));
    assert_eq!(servers.iter().filter(|server| server.is_leader).count(), 1);

    cluster.create(3).await;
    let partition = cluster.describe(TOPIC).await.partitions.remove(0);
    let mut replicas = partition.replicas;
    replicas.sort_unstable();
    assert_eq!(replicas, [1, 2, 3]);
    let mut written = Vec::new();
    for (turn, number) in [1, 2, 3, 3, 1, 2].into_iter().enumerate() {
        let value = format!("value {turn}");
        assert_eq!(cluster.produce(number, &value).await, turn as u64);
        written.push(value);
    }
    for number in 1..=3 {
        assert_eq!(cluster.values(number, written.len()).await, written, "node {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_servers_sends_a_heartbeat_each_second() {
    let cluster = TestCluster::start(1).await;
    let mut client = cluster.any().cluster.clone();
    let mut watch = within(client.watch_servers(v1::WatchServersRequest {})).await.unwrap().into_inner();
    let first = within(watch.message()).await.unwrap().unwrap();
    assert_eq!(first.servers.unwrap().servers.len(), 1);
    // Changes, such as a new leader, may arrive before the first heartbeat.
    while within(watch.message()).await.unwrap().expect("the stream continues").servers.is_some() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn unforwarded_request_fails_with_the_leader_address() {
    let cluster = TestCluster::three_with_stable_leader().await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    // The topic is created before each replica has heard from the leader.
    cluster.produce(leader, "first").await;
    cluster.stored(follower, 1).await;
    let mut log = cluster.member(follower).log.clone();
    let error = refused(within(log.produce(unforwarded(values(&["v"])))).await, Reason::NotLeader);
    assert_eq!(error.number(meta::LEADER_ID), Some(cluster.member(leader).node.identity().node_id.get()));
    assert_eq!(error.get(meta::LEADER_ADDR), Some(&*cluster.member(leader).node.rpc_addr().to_string()));
    assert_eq!(error.number(meta::TERM), cluster.describe(TOPIC).await.partitions[0].term);
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_stream_through_a_follower_keeps_its_order() {
    let cluster = TestCluster::three_with_stable_leader().await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    stream_in_order(&cluster, follower).await;
}

/// The node that serves the client does not know yet that the leader has crashed.
#[tokio::test(flavor = "multi_thread")]
async fn produce_stream_waits_for_the_next_leader() {
    let mut cluster = TestCluster::three_with_topic().await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|number| *number != leader).unwrap();
    let addr = cluster.member(leader).node.rpc_addr();
    cluster.kill(leader);
    // Until then the leader could still accept a batch, which would be lost.
    until(async || (TcpStream::connect(addr).await.is_err(), ())).await;
    stream_in_order(&cluster, follower).await;
}

/// Produces many batches on one stream through a node. Each is acknowledged, in order.
async fn stream_in_order(cluster: &TestCluster, through: usize) {
    let count = 300;
    let requests = (1..=count)
        .map(|id| v1::ProduceStreamRequest { request_id: id, batch: Some(values(&[&id.to_string()])) });
    let mut log = cluster.member(through).log.clone();
    let answers = within(log.produce_stream(futures::stream::iter(requests))).await.unwrap();
    let mut answers = answers.into_inner();
    for id in 1..=count {
        let answer = within(answers.message()).await.unwrap().expect("an answer for each");
        assert_eq!(answer.request_id, id);
        let Some(v1::produce_stream_response::Result::Ack(ack)) = answer.result else {
            panic!("refused: {answer:?}")
        };
        assert_eq!(ack.first_offset, Some(id - 1));
    }
    assert_eq!(within(answers.message()).await.unwrap(), None);
    let expected: Vec<String> = (1..=count).map(|id| id.to_string()).collect();
    assert_eq!(cluster.values(through, count as usize).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_survive_leader_crashes() {
    let mut cluster = TestCluster::three_with_topic().await;
    let mut written = Vec::new();
    for round in 0..3 {
        let leader = cluster.leader().await;
        for turn in 0..5 {
            let value = format!("{round}.{turn}");
            let offset = cluster.produce(leader, &value).await;
            assert_eq!(offset, written.len() as u64);
            written.push(value);
        }
        cluster.kill_and_wait_for_leader(leader).await;
        let value = format!("{round} without node {leader}");
        let survivor = *cluster.members.keys().next().unwrap();
        assert_eq!(cluster.produce(survivor, &value).await, written.len() as u64);
        written.push(value);
        cluster.join(leader).await;
        for number in 1..=3 {
            assert_eq!(cluster.values(number, written.len()).await, written, "node {number}");
        }
    }
    cluster.until_healthy().await;
}

/// Two of three nodes are down, so that no new leader can be elected.
#[tokio::test(flavor = "multi_thread")]
async fn dead_leader_is_not_reported() {
    let mut cluster = TestCluster::three_with_topic().await;
    let one = v1::CreateTopicRequest {
        name: "single".to_owned(),
        partitions: 3,
        replication_factor: 1,
        ..Default::default()
    };
    cluster.create_topic(one).await;
    cluster.transfer("", 0, 1).await;
    cluster.transfer(TOPIC, 0, 1).await;
    cluster.kill(1);
    cluster.kill(2);
    let leaders = async || {
        let servers = cluster.servers().await;
        let of_controller = servers.iter().find(|server| server.is_leader).map(|server| server.id);
        let mut led: Vec<u64> = servers.iter().filter(|server| server.leaders > 0).map(|s| s.id).collect();
        led.sort_unstable();
        let mut of_topics = cluster.describe(TOPIC).await.partitions;
        of_topics.extend(cluster.describe("single").await.partitions);
        let named: Vec<_> = of_topics.iter().filter_map(|partition| partition.leader).collect();
        let health = cluster.health(3).await;
        (of_controller, led, named, health.controller_leader, health.leaderless_partitions)
    };
    until(async || {
        let found = leaders().await;
        // Only the partition whose single replica is on node 3 still has a leader.
        (found == (None, vec![3], vec![3], None, 3), found)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_avoids_a_full_disk() {
    let cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "before").await;
    let preferred = cluster.number_of(cluster.describe(TOPIC).await.partitions[0].replicas[0]).unwrap();
    cluster.transfer(TOPIC, 0, preferred).await;
    cluster.transfer("", 0, preferred).await;
    let disk = &cluster.disks[&preferred];
    // Less than the reserve.
    disk.set_free_bytes(Some(48 * 1024 * 1024));
    let leaders = async || {
        let servers = cluster.servers().await;
        let controller = servers.iter().find(|server| server.is_leader);
        (cluster.leader().await, controller.and_then(|server| cluster.number_of(server.id)))
    };
    until(async || {
        let (leader, controller) = leaders().await;
        let is_elsewhere = leader != preferred && controller.is_some_and(|number| number != preferred);
        (is_elsewhere, (leader, controller))
    })
    .await;
    cluster.produce(preferred, "on another disk").await;
    disk.set_free_bytes(None);
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_partitions_avoid_a_full_disk() {
    let cluster = TestCluster::start(3).await;
    let full = cluster.member(3).id();
    // Less than the reserve.
    cluster.disks[&3].set_free_bytes(Some(48 * 1024 * 1024));
    let mut topics = 0;
    // Until the other nodes know that the disk is full, each node gets one of the three partitions.
    until(async || {
        topics += 1;
        let name = format!("topic-{topics}");
        let request = v1::CreateTopicRequest {
            name: name.clone(),
            partitions: 3,
            replication_factor: 1,
            ..Default::default()
        };
        cluster.create_topic(request).await;
        let partitions = cluster.describe(&name).await.partitions;
        let replicas: Vec<u64> = partitions.into_iter().flat_map(|partition| partition.replicas).collect();
        (!replicas.contains(&full), replicas)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_node_transfers_leadership_and_keeps_its_id() {
    let mut cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "first").await;
    let leader = cluster.leader().await;
    let id = cluster.member(leader).node.identity().clone();
    cluster.stop(leader).await;
    assert_ne!(cluster.leader().await, leader);
    let survivor = *cluster.members.keys().next().unwrap();
    cluster.produce(survivor, "second").await;
    cluster.join(leader).await;
    assert_eq!(*cluster.member(leader).node.identity(), id);
    assert_eq!(cluster.values(leader, 2).await, ["first", "second"]);
    cluster.until_healthy().await;
    assert_eq!(cluster.servers().await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_replicas_are_created_when_nodes_join() {
    let mut cluster = TestCluster::start(1).await;
    cluster.create(3).await;
    cluster.produce(1, "early").await;
    assert_eq!(cluster.describe(TOPIC).await.partitions[0].replicas, [1]);
    cluster.join(2).await;
    cluster.join(3).await;
    until(async || {
        let replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
        (replicas.len() == 3, replicas)
    })
    .await;
    cluster.until_healthy().await;
    // Each node has the record, so that any one can fail.
    cluster.kill_and_wait_for_leader(1).await;
    cluster.produce(2, "late").await;
    for number in [2, 3] {
        assert_eq!(cluster.values(number, 2).await, ["early", "late"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_node_loses_its_replicas_and_leaves() {
    let mut cluster = TestCluster::start(4).await;
    cluster.create(3).await;
    cluster.produce(1, "kept").await;
    let leaver = cluster.leader().await;
    let id = cluster.member(leaver).node.identity().node_id.get();
    let mut client = cluster.any().cluster.clone();
    let failed = cluster.member(leaver).node.failed();
    within(client.decommission_server(v1::DecommissionServerRequest { id, cancel: false })).await.unwrap();
    assert!(matches!(within(failed).await, FatalError::Decommissioned { .. }));
    // The others no longer answer it, so it must not report that they have failed.
    let mut left = cluster.member(leaver).cluster.clone();
    refused(within(left.get_cluster_health(v1::GetClusterHealthRequest {})).await, Reason::ShuttingDown);
    cluster.kill_and_wait_for_leader(leaver).await;
    until(async || {
        let servers = cluster.servers().await;
        (servers.iter().all(|server| server.id != id), servers)
    })
    .await;
    cluster.until_healthy().await;
    let partition = cluster.describe(TOPIC).await.partitions.remove(0);
    assert!(!partition.replicas.contains(&id), "{partition:?}");
    assert_eq!(partition.replicas.len(), 3);
    for number in cluster.members.keys() {
        assert_eq!(cluster.values(*number, 1).await, ["kept"], "node {number}");
    }
    // If it is started again, it gets an error.
    let settings = cluster.settings(leaver);
    let disk = cluster.disks[&leaver].clone();
    let error = within(Node::start(env_on(&disk), settings)).await.expect_err("it was decommissioned");
    assert!(matches!(error, StartError::Cluster(ClusterError::Removed { .. })), "{error}");
    assert!(error.to_string().contains("was decommissioned"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_bootstrap_wait_for_init_cluster() {
    let gossip = MemoryNetwork::new();
    let settings = |number: u16| {
        let gossip_addr = SocketAddr::from(([127, 0, 0, 1], number));
        let membership = gossip.join(format!("node-{number}"), gossip_addr, Tags::new());
        NodeConfig {
            node_name: format!("node-{number}"),
            bootstrap: false,
            rpc_addr: free_addr(),
            discovery: Discovery::Given(Arc::new(membership)),
            ..config()
        }
    };
    let first = settings(1);
    let second = settings(2);
    let addr = first.rpc_addr;
    let disk_1 = FaultyDisk::new(1);
    let disk_2 = FaultyDisk::new(2);
    let starting = tokio::spawn(async move {
        tokio::join!(Node::start(env_on(&disk_1), first), Node::start(env_on(&disk_2), second))
    });
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
    let connected = until(async || {
        let connected = endpoint.connect().await;
        (connected.is_ok(), connected)
    })
    .await;
    let channel = connected.unwrap();
    let mut log = LogServiceClient::new(channel.clone());
    let error = refused(within(log.produce(values(&["too early"]))).await, Reason::NotInitialized);
    assert_eq!(error.get(meta::NODE_ADDR), Some(&*addr.to_string()));
    let mut cluster = ClusterServiceClient::new(channel);
    let created = within(cluster.init_cluster(v1::InitClusterRequest {})).await.unwrap().into_inner();
    let (first, second) = within(starting).await.unwrap();
    let first = first.unwrap();
    let second = second.unwrap();
    assert_eq!(first.identity().cluster_id, created.cluster_id);
    assert_eq!(second.identity().cluster_id, created.cluster_id);
    refused(within(cluster.init_cluster(v1::InitClusterRequest {})).await, Reason::ClusterExists);
}

/// It does not need `varve cluster init`.
#[tokio::test(flavor = "multi_thread")]
async fn bootstrapping_node_is_starting_and_not_uninitialized() {
    let membership = MemoryNetwork::new().join("node-1", SocketAddr::from(([127, 0, 0, 1], 1)), Tags::new());
    let rpc_addr = free_addr();
    let settings = NodeConfig { rpc_addr, discovery: Discovery::Given(Arc::new(membership)), ..config() };
    assert!(settings.bootstrap);
    let disk = FaultyDisk::new(1);
    let starting = tokio::spawn(async move { Node::start(env_on(&disk), settings).await });
    let channel = Endpoint::from_shared(format!("http://{rpc_addr}")).unwrap().connect_lazy();
    let mut log = LogServiceClient::new(channel);
    until(async || {
        let produced = log.produce(values(&["early"])).await;
        if let Err(status) = &produced {
            assert_ne!(from_status(status).reason, Reason::NotInitialized, "{status}");
        }
        (produced.is_ok(), produced)
    })
    .await
    .unwrap();
    within(starting).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_fails_if_gossip_shows_a_cluster() {
    let mut cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "kept").await;
    // It lost its disk, but is still configured to bootstrap.
    cluster.kill_and_wait_for_leader(1).await;
    let settings = NodeConfig { bootstrap: true, ..cluster.settings(1) };
    let refusal =
        within(Node::start(env_on(&FaultyDisk::new(9)), settings)).await.expect_err("a cluster exists");
    assert!(matches!(refusal, StartError::ClusterExists { .. }), "{refusal}");
    assert_eq!(cluster.values(2, 1).await, ["kept"]);
}

/// Both have acknowledged records, so no server decides which one ends.
#[tokio::test(flavor = "multi_thread")]
async fn second_cluster_is_reported_until_an_operator_replaces_it() {
    let mut cluster = TestCluster::three_with_topic().await;
    cluster.kill_and_wait_for_leader(1).await;
    cluster.gossip.partition(&["node-2", "node-3"]);
    let settings = NodeConfig { bootstrap: true, ..cluster.settings(1) };
    let second =
        within(Node::start(env_on(&FaultyDisk::new(9)), settings)).await.expect("it sees no other node");
    let mut log = LogServiceClient::new(connect(&second).await);
    within(log.produce(values(&["by mistake"]))).await.expect("the second cluster serves");
    cluster.gossip.heal();
    let admin = ClusterServiceClient::new(connect(&second).await);
    for (mut admin, other) in [(admin, "node-2 at "), (cluster.member(2).cluster.clone(), "node-1 at ")] {
        let health = until(async || {
            let health =
                admin.get_cluster_health(v1::GetClusterHealthRequest::default()).await.unwrap().into_inner();
            let is_reported =
                |problem: &String| problem.contains("another cluster") && problem.contains(other);
            (health.problems.iter().any(is_reported), health)
        })
        .await;
        assert!(!health.healthy);
    }
    let read = within(log.consume(consume_from(0))).await.expect("the second cluster still serves");
    assert_eq!(read.get_ref().records.len(), 1);
    assert!(second.failed().now_or_never().is_none());

    within(second.shutdown()).await.unwrap();
    cluster.disks.insert(1, FaultyDisk::new(10));
    cluster.join(1).await;
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_a_replica_that_lags() {
    let cluster = TestCluster::three_with_topic().await;
    cluster.transfer(TOPIC, 0, 3).await;
    // Node 1 is the first choice, and still answers heartbeats.
    let blocked = cluster.disks[&1].block(OpKind::Write);
    cluster.produce(3, "not on node 1").await;
    let mut admin = cluster.member(3).cluster.clone();
    let request = |to| v1::TransferLeadershipRequest { topic: TOPIC.to_owned(), to, ..Default::default() };
    let error = refused(within(admin.transfer_leadership(request(Some(1)))).await, Reason::ChangeRefused);
    assert!(!error.message.contains("was asked to lead"), "{error}");
    // Refused while node 2 is slow to answer.
    let led = until(async || {
        let led = admin.transfer_leadership(request(None)).await;
        if let Err(status) = &led {
            assert!(!from_status(status).message.contains("node 1 was asked to lead"), "{status}");
        }
        (led.is_ok(), led)
    })
    .await;
    assert_eq!(led.unwrap().get_ref().leader, 2);
    drop(blocked);
}

/// A follower may lag behind, and a node without a replica has no data.
#[tokio::test(flavor = "multi_thread")]
async fn describe_topic_returns_the_state_of_the_leaders() {
    let cluster = TestCluster::start(3).await;
    let request = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 3,
        replication_factor: 1,
        ..Default::default()
    };
    cluster.create_topic(request).await;
    for partition in 0..3 {
        let request = v1::ProduceRequest { partition: Some(partition), ..values(&["one", "two"]) };
        cluster.produce_request(1, request).await;
    }
    for number in 1..=3 {
        let mut client = cluster.member(number).cluster.clone();
        let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false };
        until(async || {
            let all = client.describe_topic(request.clone()).await.unwrap().into_inner().topic.unwrap();
            let known = |partition: &v1::Partition| {
                partition.high_watermark == Some(2) && partition.seen_by == partition.leader
            };
            (all.partitions.iter().all(known), all)
        })
        .await;
        let own =
            within(client.describe_topic(unforwarded(request))).await.unwrap().into_inner().topic.unwrap();
        let this = cluster.member(number).id();
        let seen: Vec<_> = own.partitions.iter().filter_map(|partition| partition.seen_by).collect();
        assert_eq!(seen, [this], "an unforwarded request returns the node's own view");
    }
}
