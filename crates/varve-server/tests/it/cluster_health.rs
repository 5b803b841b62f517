//! Cluster health: full disks, lagging replicas and missing replicas.

use crate::support::TOPIC;
use crate::test_cluster::{TestCluster, until};

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_a_full_disk() {
    let cluster = TestCluster::start(3).await;
    let full = cluster.member(2).id();
    // Less than the reserve.
    cluster.disks[&2].set_free_bytes(Some(48 * 1024 * 1024));
    for number in 1..=3 {
        let health = until(async || {
            let health = cluster.health(number).await;
            (health.full_servers == [full] && !health.healthy, health)
        })
        .await;
        assert!(health.problems.iter().any(|problem| problem.contains("(node-2) is full")), "{health:?}");
    }
    cluster.disks[&2].set_free_bytes(None);
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_replica_is_reported_with_its_lag() {
    let cluster = TestCluster::three_with_topic().await;
    cluster.transfer(TOPIC, 0, 1).await;
    cluster.transfer("", 0, 1).await;
    cluster.until_healthy().await;
    // Gossip still sees the node.
    cluster.switchboard.isolate(3, [1, 2]);
    for value in ["one", "two", "three"] {
        cluster.produce(1, value).await;
    }
    for number in [1, 2] {
        let health = until(async || {
            let health = cluster.health(number).await;
            // A measurement can be older than the last record.
            let mut lagging = health.servers.iter().flat_map(|server| &server.lagging);
            let is_current = lagging.any(|replica| replica.offsets >= 3);
            (health.lagging_replicas == 1 && !health.healthy && is_current, health)
        })
        .await;
        let lagging = health
            .servers
            .iter()
            .flat_map(|server| &server.lagging)
            .next()
            .expect("the lagging replica is listed");
        assert_eq!((lagging.topic.as_str(), lagging.partition), (TOPIC, 0));
        assert_eq!((lagging.server, lagging.offsets), (cluster.member(3).id(), 3));
        assert!(lagging.lag_ms.is_some_and(|ms| ms >= 5_000), "{lagging:?}");
        let problem_text = "the replica of topic events partition 0 on server 3 (node-3) lacks 3 records";
        assert!(health.problems.iter().any(|problem| problem.starts_with(problem_text)), "{health:?}");
    }
    cluster.switchboard.heal();
    cluster.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_servers_for_the_replication_factor_is_a_warning() {
    let mut cluster = TestCluster::start(1).await;
    cluster.create(3).await;
    let health = until(async || {
        let health = cluster.health(1).await;
        (health.healthy, health)
    })
    .await;
    assert_eq!(health.short_partitions, 1);
    assert_eq!(health.warnings, ["topic events has replication factor 3, but the cluster has only 1 server"]);
    cluster.join(2).await;
    cluster.join(3).await;
    until(async || {
        let health = cluster.health(1).await;
        (health.warnings.is_empty() && health.healthy, health)
    })
    .await;
}
