//! Health and reflection.

use std::path::Path;

use futures::StreamExt;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use varve_api::v1;
use varve_authz::RPCS;
use varve_env::disk::Disk;

use crate::support::{TOPIC, TestNode, connect, within};
use crate::test_cluster::{TestCluster, unforwarded, until};

fn of(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test]
async fn health_service_reports_serving() {
    let node = TestNode::start().await;
    let mut health = HealthClient::new(connect(&node.node).await);
    let services = RPCS.iter().map(|rpc| rpc.method.split('/').next().unwrap());
    let services = services.filter(|service| !service.starts_with("grpc."));
    for service in services.chain(["", "varve.produce", "varve.replicas"]) {
        let status = health.check(of(service)).await.unwrap().into_inner().status();
        assert_eq!(status, ServingStatus::Serving, "{service:?}");
    }
    assert_eq!(health.check(of("unknown")).await.unwrap_err().code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn health_watch_reports_a_stop() {
    let node = TestNode::start().await;
    let mut health = HealthClient::new(connect(&node.node).await);
    let mut watch = health.watch(of("varve.v1.LogService")).await.unwrap().into_inner();
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::Serving);
    let stopping = tokio::spawn(node.node.shutdown());
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::NotServing);
    within(stopping).await.unwrap().unwrap();
    // The watch ends, so that it does not delay the stop.
    drop(within(watch.next()).await);
}

#[tokio::test]
async fn a_node_whose_disk_failed_is_alive_but_not_ready() {
    let mut node = TestNode::start().await;
    node.produce("a").await;
    let mut health = HealthClient::new(connect(&node.node).await);
    let mut watch = health.watch(of("varve.v1.LogService")).await.unwrap().into_inner();
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::Serving);
    node.disk.fail_from(varve_env::disk::OpKind::Sync, 0, std::io::ErrorKind::Other);
    within(node.log.produce(crate::support::values(&["b"]))).await.unwrap_err();
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::NotServing);
    assert_eq!(health.check(of("")).await.unwrap().into_inner().status(), ServingStatus::Serving);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_is_ready_after_the_initial_sync_of_its_replicas() {
    let mut cluster = TestCluster::three_with_topic().await;
    cluster.stop(3).await;
    let large = "x".repeat(100_000);
    let mut committed = 0;
    for _ in 0..100 {
        committed = cluster.produce(1, &large).await + 1;
    }
    cluster.join(3).await;
    let member = cluster.member(3);
    let mut health = HealthClient::new(connect(&member.node).await);
    let mut watch = health.watch(of("varve.v1.LogService")).await.unwrap().into_inner();
    while within(watch.message()).await.unwrap().unwrap().status() != ServingStatus::Serving {}
    // The node's own view.
    let request = unforwarded(v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false });
    let topic =
        within(member.cluster.clone().describe_topic(request)).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(topic.partitions[0].seen_by, Some(member.id()));
    assert_eq!(topic.partitions[0].high_watermark, Some(committed));
}

/// Until the other node returns, the partition has no majority, and so its lost replica is not replaced.
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_lost_disk_is_ready_once_its_replicas_have_been_replaced() {
    let mut cluster = TestCluster::start(5).await;
    cluster.create(3).await;
    let replicas = cluster.describe(TOPIC).await.partitions.remove(0).replicas;
    // Without its disk, node 1 would create another cluster.
    let mut hosts = (2..=5).filter(|number| replicas.contains(&cluster.member(*number).id()));
    let stopped = hosts.next().unwrap();
    let lost = hosts.next().unwrap();
    let former_id = cluster.member(lost).id();
    cluster.stop(stopped).await;
    cluster.kill(lost);
    cluster.lose_disk(lost);
    cluster.join(lost).await;
    let mut health = HealthClient::new(connect(&cluster.member(lost).node).await);
    let mut watch = health.watch(of("varve.v1.LogService")).await.unwrap().into_inner();
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::NotServing);

    cluster.join(stopped).await;
    while within(watch.message()).await.unwrap().unwrap().status() != ServingStatus::Serving {}
    let partition = cluster.describe_by(cluster.member(lost), TOPIC).await.partitions.remove(0);
    assert!(partition.replicas.len() == 3 && partition.leaving.is_empty(), "{partition:?}");
    assert!(!partition.replicas.contains(&former_id), "{partition:?}");
}

/// Without node 2, the partition has no majority, and so its lost files are not copied again.
#[tokio::test(flavor = "multi_thread")]
async fn unopened_replica_makes_the_node_unready_and_the_cluster_unhealthy() {
    let mut cluster = TestCluster::three_with_topic().await;
    cluster.produce(1, "a").await;
    cluster.transfer(TOPIC, 0, 1).await;
    cluster.stop(3).await;
    cluster.stop(2).await;
    let disk = cluster.disks[&3].clone();
    let dir = Path::new("/data/partitions/0000000001");
    let away = Path::new("/data/away");
    disk.rename(dir, away).unwrap();
    cluster.join(3).await;
    for number in [1, 3] {
        let health = until(async || {
            let health = cluster.health(number).await;
            (health.unopened_replicas == 1, health)
        })
        .await;
        let problem_text = "the replica of topic events partition 0 on server 3 (node-3) could not be opened";
        assert!(
            !health.healthy && health.problems.iter().any(|line| line.starts_with(problem_text)),
            "{health:?}"
        );
        let _described = until(async || {
            let topic = cluster.describe_by(cluster.member(number), TOPIC).await;
            (topic.partitions[0].failed == [3], topic)
        })
        .await;
    }
    let mut health = HealthClient::new(connect(&cluster.member(3).node).await);
    let mut watch = health.watch(of("varve.v1.LogService")).await.unwrap().into_inner();
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status(), ServingStatus::NotServing);

    disk.rename(away, dir).unwrap();
    while within(watch.message()).await.unwrap().unwrap().status() != ServingStatus::Serving {}
    cluster.join(2).await;
    cluster.until_healthy().await;
}

fn list_services() -> ServerReflectionRequest {
    let message_request = Some(MessageRequest::ListServices(String::new()));
    ServerReflectionRequest { host: String::new(), message_request }
}

#[tokio::test]
async fn reflection_lists_the_services() {
    let node = TestNode::start().await;
    let mut reflection = ServerReflectionClient::new(connect(&node.node).await);
    let requests = futures::stream::iter([list_services()]);
    let mut answers = reflection.server_reflection_info(requests).await.unwrap().into_inner();
    let answer = within(answers.message()).await.unwrap().unwrap().message_response.unwrap();
    let MessageResponse::ListServicesResponse(list) = answer else { panic!("{answer:?}") };
    let mut names: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
    names.sort();
    let expected = [
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
        "log.v1.Log",
        "varve.v1.BackupService",
        "varve.v1.ClusterService",
        "varve.v1.DebugService",
        "varve.v1.GroupService",
        "varve.v1.LogService",
        "varve.v1.TransactionService",
    ];
    assert_eq!(names, expected);
}

/// For example that of a tool that waits for its user.
#[tokio::test]
async fn open_reflection_stream_does_not_delay_a_stop() {
    let node = TestNode::start().await;
    let mut reflection = ServerReflectionClient::new(connect(&node.node).await);
    let requests = futures::stream::iter([list_services()]).chain(futures::stream::pending());
    let mut answers = reflection.server_reflection_info(requests).await.unwrap().into_inner();
    within(answers.message()).await.unwrap().unwrap();
    let stopping = tokio::spawn(node.node.shutdown());
    assert!(within(answers.message()).await.unwrap().is_none(), "the stream ends without an error");
    within(stopping).await.unwrap().unwrap();
}
