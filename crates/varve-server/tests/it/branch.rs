//! Branches of topics.

use std::time::Duration;

use varve_client::Client;
use varve_client::admin::BranchOptions;
use varve_types::Reason;

use crate::groups::client;
use crate::restore::{delete, produce_at, produce_two, retry, until_refused, until_values};
use crate::support::TOPIC;
use crate::test_cluster::{TestCluster, until};

/// Creates a branch of [`TOPIC`]. An earlier attempt with an unknown outcome may have done so.
async fn branch(client: &Client, name: &str, options: BranchOptions) {
    retry(async || match client.admin().branch_topic(TOPIC, name, options.clone()).await {
        Err(error) if error.reason() != Some(Reason::TopicExists) => Err(error),
        _ => Ok(()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_is_independent_and_survives_its_source_and_a_lost_disk() {
    let mut cluster = TestCluster::three_with_topic().await;
    let time_of_a = produce_two(&cluster).await;
    let client = client(&cluster).await;
    let admin = || client.admin();

    // A branch that fails leaves no topic.
    let expiring = BranchOptions::new().at(time_of_a).retention_time(Duration::from_millis(1));
    until_refused(Reason::InvalidRequest, async || {
        admin().branch_topic(TOPIC, "failed", expiring.clone()).await
    })
    .await;
    until(async || (matches!(admin().topic_exists("failed").await, Ok(false)), ())).await;

    branch(&client, "copy", BranchOptions::new()).await;
    branch(&client, "earlier", BranchOptions::new().at(time_of_a)).await;
    until_refused(Reason::TopicExists, async || {
        admin().branch_topic(TOPIC, "copy", BranchOptions::new()).await
    })
    .await;
    produce_at(&cluster, TOPIC, 2, "source").await;
    produce_at(&cluster, "copy", 2, "branch").await;
    produce_at(&cluster, "earlier", 1, "other").await;
    until_values(&cluster, 1, TOPIC, &["a", "b", "source"]).await;
    let _source = until(async || {
        let source = admin().describe_topic(TOPIC).await;
        let is_described = source.as_ref().is_ok_and(|source| {
            source.branches == ["copy", "earlier"] && source.shared_bytes.is_some_and(|bytes| bytes > 0)
        });
        (is_described, source)
    })
    .await;

    delete(&cluster, TOPIC).await;
    cluster.until_healthy().await;
    cluster.kill(3);
    cluster.lose_disk(3);
    cluster.join(3).await;
    for number in 1..=3 {
        until_values(&cluster, number, "copy", &["a", "b", "branch"]).await;
        until_values(&cluster, number, "earlier", &["a", "other"]).await;
    }
}
