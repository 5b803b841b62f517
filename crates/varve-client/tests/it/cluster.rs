//! Calls that administer the cluster.

use varve_api::v1::{self, ServerState};
use varve_client::types::NodeId;
use varve_types::Reason;

use crate::fake::{FakeCluster, TOPIC};
use crate::{connect, within};

#[tokio::test]
async fn init_cluster_fails_the_second_time() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().is_uninitialized = true;
        let client = connect(&cluster).await;
        assert_eq!(client.admin().init_cluster().await.expect("there is no cluster yet"), "fake");
        let again = client.admin().init_cluster().await.expect_err("the cluster exists");
        assert_eq!(again.reason(), Some(Reason::ClusterExists));
        assert_eq!(client.unstable().servers().await.expect("it was created").servers.len(), 1);
    })
    .await;
}

#[tokio::test]
async fn cluster_health_reports_problems() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        assert!(client.unstable().cluster_health().await.expect("the server answers").healthy);
        cluster.change_server(2, |server| server.alive = false);
        let health = client.unstable().cluster_health().await.expect("the server answers");
        assert_eq!((health.healthy, health.dead_servers), (false, vec![2]));
    })
    .await;
}

#[tokio::test]
async fn transfer_leadership_changes_the_leader() {
    within(async {
        let cluster = FakeCluster::start(3, 2).await;
        let client = connect(&cluster).await;
        let to = NodeId::new(2);
        assert_eq!(
            client.admin().transfer_leadership(TOPIC, 1, Some(to)).await.expect("the leader changes"),
            to
        );
        assert_eq!(client.admin().trim_topic(TOPIC, 1, 5).await.expect("the new leader answers"), 5);
        assert_eq!(client.admin().transfer_controller(Some(to)).await.expect("the leader changes"), to);
        assert!(client.admin().transfer_controller(None).await.is_ok());
        let missing = client.admin().transfer_leadership(TOPIC, 0, Some(NodeId::new(9))).await;
        assert_eq!(missing.expect_err("there is no such server").reason(), Some(Reason::NodeNotFound));
    })
    .await;
}

#[tokio::test]
async fn decommission_can_be_cancelled() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        let decommission = async |cancel| {
            let response = client.unstable().call(v1::DecommissionServerRequest { id: 1, cancel }).await;
            response.expect("the server exists").server.unwrap_or_default()
        };
        let server = decommission(false).await;
        assert_eq!((server.id, server.state()), (1, ServerState::Draining));
        let server = decommission(true).await;
        assert_eq!(server.state(), ServerState::Active);
    })
    .await;
}
