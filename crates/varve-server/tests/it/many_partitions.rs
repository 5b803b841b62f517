//! Many partitions on few nodes.

use std::collections::BTreeMap;

use varve_api::v1;
use varve_replica::RaftTiming;
use varve_server::NodeConfig;

use crate::support::{TOPIC, values};
use crate::test_cluster::{TestCluster, until};

/// More partitions than a node opens at the same time.
const PARTITIONS: u32 = 100;

/// The number of partitions that each node leads; `None` while a partition has no running leader.
async fn leaders(cluster: &TestCluster) -> Option<BTreeMap<usize, u32>> {
    let mut leaders = BTreeMap::new();
    for partition in cluster.describe(TOPIC).await.partitions {
        let leader = partition.leader.and_then(|id| cluster.number_of(id))?;
        *leaders.entry(leader).or_default() += 1;
    }
    Some(leaders)
}

async fn write_to_each(cluster: &TestCluster) {
    let any = *cluster.members.keys().next().unwrap();
    for partition in 0..PARTITIONS {
        cluster
            .produce_request(any, v1::ProduceRequest { partition: Some(partition), ..values(&["v"]) })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_partitions_get_new_leaders_when_a_node_dies() {
    // Debug builds of openraft are slow. Longer timeouts prevent needless elections.
    let slow = |config: &mut NodeConfig| {
        config.timing = RaftTiming { heartbeat_ms: 1_000, election_ms: 2_500 };
    };
    let mut cluster = TestCluster::start_with(3, slow).await;
    let request = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: PARTITIONS,
        replication_factor: 3,
        ..Default::default()
    };
    cluster.create_topic(request).await;
    cluster.until_healthy().await;
    // Leadership moves to the preferred replicas.
    until(async || {
        let leaders = leaders(&cluster).await;
        let spread = leaders.as_ref().is_some_and(|leaders| leaders.len() == 3);
        (spread, leaders)
    })
    .await;
    write_to_each(&cluster).await;

    let killed = 1;
    cluster.kill(killed);
    until(async || {
        let leaders = leaders(&cluster).await;
        (leaders.is_some(), leaders)
    })
    .await;
    write_to_each(&cluster).await;

    cluster.join(killed).await;
    cluster.until_healthy().await;
    write_to_each(&cluster).await;
}
