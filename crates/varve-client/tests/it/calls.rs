//! Single calls: routing and retries.

use std::time::Duration;

use http::StatusCode;
use varve_api::time::duration_to_proto;
use varve_api::v1;
use varve_api::v1::read_from::Start;
use varve_client::{Client, ClientError, ProducerRecord};
use varve_types::{ApiError, Reason};

use crate::fake::{FakeCluster, TOPIC};
use crate::faults::ProduceFault;
use crate::{append, connect, deliver, with_short_attempts, with_short_timeouts, within};

fn create(name: &str) -> v1::CreateTopicRequest {
    v1::CreateTopicRequest { name: name.into(), ..Default::default() }
}

fn fail(reason: Reason) -> ProduceFault {
    ProduceFault::Fail(ApiError::new(reason, "injected fault"))
}

#[tokio::test]
async fn connects_if_any_member_answers() {
    within(async {
        let mut cluster = FakeCluster::start(3, 1).await;
        cluster.kill(0).await;
        let address = format!("varve://{},{}", cluster.addrs[0], cluster.addrs[1]);
        let client = with_short_attempts().connect(&address).await.expect("one server is up");
        assert_eq!(client.unstable().servers().await.expect("one server is up").servers.len(), 3);
    })
    .await;
}

#[tokio::test]
async fn connects_although_the_first_member_does_not_answer() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let silent_addr = silent.local_addr().expect("the listener is bound");
        let address = format!("varve://{silent_addr},{}", cluster.addrs[0]);
        // Shorter than the default limit for an attempt.
        let client = Client::builder().call_timeout(Duration::from_secs(8));
        client.connect(&address).await.expect("the second member answers");
    })
    .await;
}

#[tokio::test]
async fn connect_fails_if_no_server_runs() {
    within(async {
        let mut cluster = FakeCluster::start(1, 1).await;
        cluster.kill(0).await;
        let error = with_short_timeouts().connect(&cluster.address()).await.expect_err("no server runs");
        assert_eq!(error.reason(), Some(Reason::Unreachable), "{error}");
        assert!(!error.may_have_happened());
        assert!(error.to_string().contains(&cluster.addrs[0].to_string()), "{error}");
    })
    .await;
}

#[tokio::test]
async fn connect_times_out_if_the_server_does_not_answer() {
    within(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let error = with_short_timeouts().connect(&address).await.expect_err("the server does not answer");
        assert_eq!(error.reason(), Some(Reason::Deadline), "{error}");
    })
    .await;
}

#[tokio::test]
async fn connect_rejects_an_invalid_address() {
    let error = Client::connect("https://a:1").await.expect_err("the scheme is invalid");
    assert!(matches!(error, ClientError::Address(_)));
}

#[tokio::test]
async fn a_producer_reuses_the_answer_that_its_topic_exists() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        assert!(!client.admin().topic_exists("missing").await.expect("the server answers"));
        assert!(client.admin().topic_exists(TOPIC).await.expect("the server answers"));
        client.producer(TOPIC).build().await.expect("the topic exists");
        assert_eq!(cluster.state().calls["describe_topic"], 2);
    })
    .await;
}

#[tokio::test]
async fn a_change_is_retried_if_it_was_not_executed() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().produce_faults = vec![fail(Reason::NoLeader), fail(Reason::Overloaded)].into();
        let topic = connect(&cluster)
            .await
            .unstable()
            .create_topic(create("new"))
            .await
            .expect("the third attempt succeeds");
        assert_eq!(topic.name, "new");
        assert_eq!(cluster.state().calls["create_topic"], 3);
    })
    .await;
}

#[tokio::test]
async fn a_change_is_not_retried_if_it_may_have_been_executed() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.state().produce_faults = vec![fail(Reason::CommitUnknown)].into();
        let error = connect(&cluster)
            .await
            .unstable()
            .create_topic(create("new"))
            .await
            .expect_err("the result is unknown");
        assert!(error.may_have_happened());
        assert_eq!(cluster.state().calls["create_topic"], 1);
    })
    .await;
}

/// It cannot be sent again after a timeout, so a longer time limit of the call must help.
#[tokio::test]
async fn a_change_may_take_as_long_as_the_call() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = with_short_timeouts().call_timeout(Duration::from_secs(30));
        let client = client.connect(&cluster.address()).await.expect("the cluster is up");
        // Longer than an attempt of other calls.
        cluster.state().leader_search = Duration::from_millis(600);
        client.unstable().create_topic(create("new")).await.expect("the server finds a leader in time");
        assert_eq!(cluster.state().calls["create_topic"], 1);
    })
    .await;
}

#[tokio::test]
async fn calls_follow_a_leader_change() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        assert_eq!(client.admin().trim_topic(TOPIC, 0, 0).await.expect("the leader answers"), 0);
        cluster.lead(0, Some(1));
        assert_eq!(client.admin().trim_topic(TOPIC, 0, 7).await.expect("the new leader answers"), 7);
    })
    .await;
}

#[tokio::test]
async fn produce_returns_the_servers_error() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let request =
            v1::ProduceRequest { topic: TOPIC.into(), expected_offset: Some(7), ..Default::default() };
        cluster.state().produce_faults = vec![fail(Reason::ExpectedOffsetMismatch)].into();
        let error = client.unstable().produce(request.clone()).await.expect_err("injected fault");
        assert_eq!(error.reason(), Some(Reason::ExpectedOffsetMismatch));
        cluster.state().produce_faults = vec![fail(Reason::ConnectionLost)].into();
        let error = client.unstable().produce(request.clone()).await.expect_err("injected fault");
        assert!(error.may_have_happened());
        assert_eq!(
            client.unstable().produce(request).await.expect("the call succeeds").first_offset,
            Some(0)
        );
        assert_eq!(cluster.state().calls["produce"], 3);
    })
    .await;
}

#[tokio::test]
async fn consume_extends_the_timeout_by_its_wait() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = Client::builder().attempt_timeout(Duration::from_secs(3));
        let client = client.connect(&cluster.address()).await.expect("the cluster is up");
        let max_wait = Some(duration_to_proto(Duration::from_secs(4)));
        let read = v1::ConsumeRequest { topic: TOPIC.into(), max_wait, ..Default::default() };
        client.unstable().consume(read).await.expect("the read times out on the server");
        assert_eq!(cluster.state().calls["consume"], 1);
    })
    .await;
}

#[tokio::test]
async fn a_read_beyond_a_followers_log_asks_the_leader() {
    within(async {
        let cluster = FakeCluster::start(3, 1).await;
        let client = connect(&cluster).await;
        append(&client).await;
        cluster.know_until(1, Some(0));
        cluster.know_until(2, Some(0));
        let from = |offset| {
            let from = Some(v1::ReadFrom { start: Some(Start::Offset(offset)), clamp: false });
            client.unstable().consume(v1::ConsumeRequest { topic: TOPIC.into(), from, ..Default::default() })
        };
        assert_eq!(from(1).await.expect("the leader has it").next_offset, 1);
        let error = from(2).await.expect_err("the offset is beyond the log");
        assert_eq!(error.reason(), Some(Reason::OffsetBeyondTail));
    })
    .await;
}

#[tokio::test]
async fn finds_partitions_that_were_added_a_moment_ago() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        cluster.add_partition();
        let delivered = deliver(&producer, ProducerRecord::new("x").partition(1)).await;
        assert_eq!(delivered.expect("the partition exists").partition, 1);
        cluster.add_partition();
        client
            .unstable()
            .get_tail(TOPIC, 2, v1::ReadConsistency::Committed)
            .await
            .expect("the partition exists");
        cluster.add_partition();
        let id = cluster.state().topic_id();
        let consumer = client.consumer(TOPIC).topic_id(id).partitions([3]).build().await;
        drop(consumer.expect("the partition exists"));
    })
    .await;
}

/// The last attempt is cut short, since the server searches for a leader for longer than the rest of the time limit.
#[tokio::test]
async fn a_read_reports_why_it_took_too_long() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        cluster.lead(0, None);
        cluster.state().leader_search = Duration::from_secs(5);
        // The first attempt has four seconds to spare.
        let client = Client::builder().call_timeout(Duration::from_secs(9));
        let client = client.connect(&cluster.address()).await.expect("the cluster is up");
        let error = client.unstable().get_tail(TOPIC, 0, v1::ReadConsistency::Linearizable).await;
        assert_eq!(error.expect_err("there is no leader").reason(), Some(Reason::NoLeader));
    })
    .await;
}

#[tokio::test]
async fn list_topics_reads_all_pages() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let topics = connect(&cluster).await.unstable().list_topics().await.expect("the call succeeds");
        let names: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names, ["topic-0", "topic-1", "topic-2"]);
    })
    .await;
}

#[tokio::test]
async fn check_health_reports_the_health_of_a_service() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let address = cluster.address();
        let is_serving = async |service| {
            Client::builder().check_health(&address, service).await.expect("the server answers")
        };
        assert!(is_serving("").await);
        assert!(!is_serving("varve.v1.LogService").await);
        // A server that is stopping no longer knows its services.
        assert!(!is_serving("unknown").await);
    })
    .await;
}

#[tokio::test]
async fn metrics_report_why_the_server_refuses() {
    within(async {
        let cluster = FakeCluster::start(1, 1).await;
        let client = connect(&cluster).await;
        for (status, reason) in [
            (StatusCode::SERVICE_UNAVAILABLE, Reason::Overloaded),
            (StatusCode::MISDIRECTED_REQUEST, Reason::WrongCluster),
        ] {
            cluster.state().http_status = status;
            let error = client
                .unstable()
                .metrics(&cluster.addrs[0].to_string())
                .await
                .expect_err("the server refuses");
            assert_eq!(error.reason(), Some(reason), "{error}");
        }
    })
    .await;
}
