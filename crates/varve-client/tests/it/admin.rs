//! Administration with the client's own types.

use varve_client::ReadConsistency;
use varve_client::admin::{ServerState, TopicOptions};
use varve_client::types::{NodeId, Offset};

use crate::fake::{FakeCluster, TOPIC};
use crate::{append, connect, within};

#[tokio::test]
async fn creates_lists_and_describes_topics() {
    within(async {
        let cluster = FakeCluster::start(3, 2).await;
        let client = connect(&cluster).await;
        let admin = client.admin();
        let created = admin.create_topic("new", TopicOptions::new()).await.expect("the name is valid");
        assert_eq!(created.name.as_str(), "new");
        let topics = admin.list_topics().await.expect("the server answers");
        let names: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names, ["topic-0", "topic-1", "topic-2"]);

        let leader = Some(NodeId::new(2));
        admin.transfer_leadership(TOPIC, 1, leader).await.expect("the server has a replica");
        let topic = admin.describe_topic(TOPIC).await.expect("the topic exists");
        assert!(topic.id.is_some());
        assert_eq!(topic.partitions[1].leader, leader);
        assert_eq!(topic.partitions[1].replicas, [0, 1, 2].map(NodeId::new));
    })
    .await;
}

#[tokio::test]
async fn lists_servers_with_their_states() {
    within(async {
        let cluster = FakeCluster::start(2, 1).await;
        let client = connect(&cluster).await;
        client.admin().decommission(NodeId::new(1), false).await.expect("the server exists");
        let servers = client.admin().servers().await.expect("the server answers");
        let states: Vec<_> = servers.iter().map(|server| server.state).collect();
        assert_eq!(states, [ServerState::Active, ServerState::Draining]);
        assert_eq!(servers[1].addr, cluster.addrs[1].to_string());
    })
    .await;
}

#[tokio::test]
async fn returns_the_offsets_of_a_partition() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        append(&client).await;
        let offsets = client.offset_range(TOPIC, 0, ReadConsistency::Linearizable).await;
        assert_eq!(offsets.expect("the partition exists"), Offset::new(0)..Offset::new(1));
    })
    .await;
}
