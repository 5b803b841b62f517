//! Servers that are lost for good, together with the majority of the controller and of the partitions.

use std::path::PathBuf;

use futures::future::join_all;
use tonic::transport::Endpoint;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_client::Client;
use varve_env::Env;
use varve_env::disk::{CrashMode, Disk};
use varve_server::{ClusterError, FatalError, Node, NodeConfig, StartError};
use varve_types::Reason;

use crate::groups::client;
use crate::support::{TOPIC, free_addr, within};
use crate::test_cluster::{TestCluster, until};

const GROUP: &str = "billing";
/// The topic with the partitions of consumer groups.
const GROUPS: &str = "__groups";

/// Commits an offset for partition 0 of [`TOPIC`].
async fn commit(client: &Client, group: &str, offset: u64) {
    let offset = v1::GroupOffset { topic: TOPIC.to_owned(), offset, ..Default::default() };
    within(client.unstable().set_group_offsets(group, vec![offset])).await.unwrap();
}

async fn committed(client: &Client) -> Option<u64> {
    let group = within(client.unstable().describe_group(GROUP)).await.unwrap();
    group.positions.iter().find_map(|position| position.committed_offset)
}

/// Lets a partition continue with its newest replica, or without records.
async fn recover(cluster: &TestCluster, topic: &str, partition: u32, recreate: bool) {
    let mut admin = cluster.any().cluster.clone();
    let request =
        v1::RecoverPartitionRequest { topic: topic.to_owned(), partition, recreate, ..Default::default() };
    // Fails while the replicas are opened.
    let _led = until(async || {
        let led = admin.recover_partition(request.clone()).await;
        (led.is_ok(), led)
    })
    .await;
}

/// Lets the controller continue without lost servers on the running one that agrees, which then starts again.
async fn recover_controller(cluster: &mut TestCluster, lost: &[u64]) {
    let request = v1::RecoverControllerRequest { lost: lost.to_vec(), accept_data_loss: true };
    let recovered = until(async || {
        let mut refusals = Vec::new();
        for (number, member) in &cluster.members {
            match member.cluster.clone().recover_controller(request.clone()).await {
                Ok(_) => return (true, Ok(*number)),
                Err(status) => refusals.push(status),
            }
        }
        (false, Err(refusals))
    });
    let number = recovered.await.unwrap();
    let fatal = within(cluster.member(number).node.failed()).await;
    assert!(matches!(fatal, FatalError::ControllerRecovered), "{fatal}");
    cluster.kill(number);
    cluster.join(number).await;
}

/// A cluster that has lost the servers 2 and 3. Server 1 has continued without them. It has a record and the offset of
/// a consumer group.
async fn continue_without_majority() -> TestCluster {
    let mut cluster = TestCluster::three_with_topic().await;
    // From now on, everything that is committed is on the servers 1 and 3.
    cluster.kill_and_wait_for_leader(2).await;
    cluster.produce(1, "kept").await;
    commit(&client(&cluster).await, GROUP, 1).await;
    cluster.kill(3);
    recover_controller(&mut cluster, &[2, 3]).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_continues_with_its_only_remaining_server() {
    let mut cluster = continue_without_majority().await;
    let shards = cluster.describe(GROUPS).await.partitions.len() as u32;
    // The shards were created a moment before the loss. Those without a commit can still be empty on server 1.
    let recoveries = (0..shards).map(|shard| recover(&cluster, GROUPS, shard, true));
    join_all(recoveries).await;
    recover(&cluster, TOPIC, 0, false).await;
    assert_eq!(cluster.values(1, 1).await, ["kept"]);
    assert_eq!(committed(&client(&cluster).await).await, Some(1));
    for number in [2, 3] {
        cluster.lose_disk(number);
        cluster.join(number).await;
    }
    cluster.until_healthy().await;
    assert_eq!(cluster.produce(2, "new").await, 1);
    cluster.kill_and_wait_for_leader(1).await;
    assert_eq!(cluster.values(3, 2).await, ["kept", "new"]);
    assert_eq!(committed(&client(&cluster).await).await, Some(1));
    cluster.join(1).await;
    cluster.until_healthy().await;
}

/// One of them has voted in the controller, and the other one has not.
#[tokio::test(flavor = "multi_thread")]
async fn remaining_server_follows_the_one_that_continues_without_a_restart() {
    let mut cluster = TestCluster::start(4).await;
    let servers = cluster.servers().await;
    let voters = servers.iter().filter(|server| server.controller_voter).map(|server| server.id);
    let lost: Vec<u64> = voters.take(2).collect();
    for id in &lost {
        let number = cluster.number_of(*id).unwrap();
        cluster.kill(number);
    }
    recover_controller(&mut cluster, &lost).await;
    cluster.until_healthy().await;
}

/// It waits for a leader of the controller, and serves no other requests.
#[tokio::test(flavor = "multi_thread")]
async fn starting_server_continues_without_the_others() {
    let mut cluster = TestCluster::start(3).await;
    (1..=3).for_each(|number| cluster.kill(number));
    let rpc_addr = free_addr();
    let settings = NodeConfig { rpc_addr, ..cluster.settings(1) };
    let starting = tokio::spawn(Node::start(cluster.env(1), settings));
    let channel = Endpoint::from_shared(format!("http://{rpc_addr}")).unwrap().connect_lazy();
    let mut admin = ClusterServiceClient::new(channel);
    let mut request = v1::RecoverControllerRequest { lost: vec![2], accept_data_loss: true };
    let refusal = until(async || {
        let refused = admin.recover_controller(request.clone()).await.map_err(|status| from_status(&status));
        (refused.as_ref().is_err_and(|error| error.reason == Reason::ChangeRefused), refused)
    });
    let refusal = refusal.await.unwrap_err();
    assert!(refusal.message.contains("server 3 "), "{refusal}");
    request.lost.push(3);
    within(admin.recover_controller(request)).await.unwrap();
    let ended = within(starting).await.unwrap();
    assert!(matches!(ended, Err(StartError::Fatal(FatalError::ControllerRecovered))), "{ended:?}");
    let disk = cluster.disks[&1].crash(CrashMode::SyncedOnly);
    cluster.disks.insert(1, disk);
    cluster.gossip.fail(&TestCluster::name(1));
    // This waits for a leader of the controller.
    cluster.join(1).await;
}

/// Server 1 may have an expired certificate. The others continue without it.
#[tokio::test(flavor = "multi_thread")]
async fn servers_that_gossip_still_reaches_are_not_lost() {
    let cluster = TestCluster::start(3).await;
    cluster.switchboard.isolate(1, [2, 3]);
    let mut admin = cluster.member(1).cluster.clone();
    let request = v1::RecoverControllerRequest { lost: vec![2, 3], accept_data_loss: true };
    let answer = until(async || {
        let answer = admin.recover_controller(request.clone()).await.map_err(|status| from_status(&status));
        let has_leader = answer.as_ref().is_err_and(|error| error.message.contains("is the leader"));
        (!has_leader, answer)
    });
    let refusal = answer.await.unwrap_err();
    assert!(refusal.message.contains("gossip still reaches it"), "{refusal}");
}

/// Its last leader still runs. A server without a replica knows that one only from the metadata.
#[tokio::test(flavor = "multi_thread")]
async fn partition_that_has_lost_its_majority_has_no_leader() {
    let mut cluster = TestCluster::start_with_metrics(3).await;
    cluster.create(2).await;
    cluster.until_healthy().await;
    let leader = cluster.leader().await;
    let replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
    let numbers: Vec<usize> = replicas.iter().filter_map(|id| cluster.number_of(*id)).collect();
    let follower = numbers.iter().copied().find(|number| *number != leader).unwrap();
    let other = (1..=3).find(|number| !numbers.contains(number)).unwrap();
    cluster.kill(follower);
    until(async || {
        let topic = cluster.describe_by(cluster.member(other), TOPIC).await;
        (topic.partitions[0].leader.is_none(), topic)
    })
    .await;
    until(async || {
        let health = cluster.health(other).await;
        (health.leaderless_partitions == 1, health)
    })
    .await;
    // The alert needs one server that reports it.
    until(async || {
        let leaderless = cluster.metric(leader, "varve_partitions_leaderless");
        (leaderless == 1.0, leaderless)
    })
    .await;
}

/// Returns once a lost server refuses to start, or ends.
async fn until_removed(env: Env, settings: NodeConfig) {
    match Node::start(env, settings).await {
        Ok(node) => {
            let fatal = node.failed().await;
            assert!(matches!(fatal, FatalError::Removed { .. }), "{fatal}");
        }
        Err(error) => {
            assert!(matches!(error, StartError::Cluster(ClusterError::Removed { .. })), "{error}");
        }
    }
}

/// They are a majority of the former voters, and elect a leader before they find the server that has continued.
#[tokio::test(flavor = "multi_thread")]
async fn lost_servers_that_return_together_stop() {
    let cluster = continue_without_majority().await;
    let returned = [2, 3].map(|number| until_removed(cluster.env(number), cluster.settings(number)));
    within(join_all(returned)).await;
    recover(&cluster, TOPIC, 0, false).await;
    assert_eq!(cluster.produce(1, "alone").await, 1);
    assert_eq!(cluster.values(1, 2).await, ["kept", "alone"]);
}

/// The topic cannot be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn partition_of_consumer_groups_without_any_replica_starts_again() {
    let mut cluster = TestCluster::three_with_topic().await;
    commit(&client(&cluster).await, GROUP, 0).await;
    cluster.until_healthy().await;
    let first_shard = PathBuf::from("/data/partitions/0000000002");
    for number in 1..=3 {
        cluster.kill(number);
        cluster.disks[&number].remove_dir_all(&first_shard).unwrap();
    }
    cluster.join_together(&[1, 2, 3]).await;
    recover(&cluster, GROUPS, 0, true).await;
    cluster.until_healthy().await;
    let client = client(&cluster).await;
    // Their names distribute them over all partitions.
    let commits = (0..32).map(|number| {
        let client = &client;
        async move { commit(client, &format!("group-{number}"), 0).await }
    });
    join_all(commits).await;
}
