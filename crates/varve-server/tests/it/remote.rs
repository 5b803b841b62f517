//! Topics whose old records move to the cluster's store.

use std::fmt::Debug;
use std::time::Duration;

use futures::TryStreamExt;
use tonic::Status;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::backup_service_client::BackupServiceClient;
use varve_client::admin::BackupOptions;
use varve_env::store::{StoreFaults, StoreUrl, Stores};
use varve_server::{NodeConfig, StoreTiming};
use varve_storage::SEGMENT_BYTES_MIN;
use varve_types::Reason;

use crate::groups::client;
use crate::restore::{create_with_record, retry};
use crate::support::{TOPIC, connect, consume_from, segments, text};
use crate::test_cluster::{TestCluster, unforwarded, until};

const STORE: &str = "s3://bucket/prod";

fn hurry(config: &mut NodeConfig) {
    config.retention_interval = Duration::from_millis(100);
    config.store_timing.probe_interval = Duration::from_millis(200);
}

/// Repeats a call until it succeeds: leaders can change at any time.
async fn eventually<T: Debug>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> T {
    let done = until(async || {
        let result = call().await;
        (result.is_ok(), result)
    });
    done.await.unwrap()
}

async fn set_store(cluster: &TestCluster, store: Option<&str>) -> Result<(), Status> {
    let mut client = BackupServiceClient::new(connect(&cluster.any().node).await);
    client.set_store(v1::SetStoreRequest { store: store.map(str::to_owned) }).await.map(drop)
}

/// Sets the store, and creates a topic whose records move there at once.
async fn create_remote_topic(cluster: &TestCluster) {
    eventually(async || set_store(cluster, Some(STORE)).await).await;
    let settings = v1::TopicSettings {
        remote_storage: Some(true),
        local_retention_bytes: Some(1),
        local_retention_ms: Some(1),
        segment_bytes: Some(SEGMENT_BYTES_MIN),
        segment_ms: Some(50),
        ..Default::default()
    };
    let topic = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 1,
        replication_factor: 3,
        settings: Some(settings),
    };
    cluster.create_topic(topic).await;
}

async fn alter(cluster: &TestCluster, settings: v1::TopicSettings) {
    let request =
        v1::AlterTopicRequest { name: TOPIC.to_owned(), settings: Some(settings), ..Default::default() };
    eventually(async || cluster.any().cluster.clone().alter_topic(request.clone()).await).await;
}

/// Appends records that each start a new segment.
async fn produce(cluster: &TestCluster, count: usize, produced: &mut Vec<String>) {
    for _ in 0..count {
        let value = format!("{:40000}", produced.len());
        cluster.produce(1, &value).await;
        produced.push(value);
    }
}

/// The keys of the archive files in the store.
fn files(cluster: &TestCluster) -> Vec<String> {
    let objects = cluster.stores.objects(&STORE.parse::<StoreUrl>().unwrap());
    objects.into_iter().map(|object| object.key).filter(|key| key.contains("/files/")).collect()
}

/// Waits until a node reports that this many of the produced records are in the store.
async fn until_moved(cluster: &TestCluster, number: usize, topic: &str, records: u64) {
    let request = v1::DescribeTopicRequest { name: topic.to_owned(), create_missing: false };
    let mut client = cluster.member(number).cluster.clone();
    let _archive = until(async || {
        let topic = client.describe_topic(request.clone()).await.ok();
        let archive = topic.and_then(|topic| topic.into_inner().topic?.partitions[0].archive);
        (archive.is_some_and(|archive| archive.remote_bytes >= records * 40_000), archive)
    })
    .await;
}

/// Checks the records of a node's own replica.
async fn assert_records(cluster: &TestCluster, number: usize, topic: &str, expected: &[String]) {
    let mut log = cluster.member(number).log.clone();
    let mut found = Vec::new();
    while found.len() < expected.len() {
        let request = v1::ConsumeRequest { topic: topic.to_owned(), ..consume_from(found.len() as u64) };
        let records = until(async || match log.consume(unforwarded(request.clone())).await {
            Ok(piece) => (!piece.get_ref().records.is_empty(), Ok(piece.into_inner().records)),
            Err(status) => (false, Err(status)),
        });
        found.extend(records.await.unwrap().iter().map(|record| text(record.value.as_ref().unwrap())));
    }
    assert!(found == expected, "node {number} has other records");
}

async fn until_warnings(cluster: &TestCluster, are_expected: impl Fn(&[String]) -> bool) {
    let _warnings = until(async || {
        let warnings = cluster.health(1).await.warnings;
        (are_expected(&warnings), warnings)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_move_to_the_store_also_after_its_outage_and_every_replica_reads_them() {
    let mut cluster = TestCluster::start_with(2, hurry).await;
    create_remote_topic(&cluster).await;
    let mut produced = Vec::new();

    // A store that is down delays neither writes nor reads of the records on the disks.
    cluster.stores.set_faults(StoreFaults { down: true, ..StoreFaults::default() });
    produce(&cluster, 6, &mut produced).await;
    assert_records(&cluster, 2, TOPIC, &produced).await;
    let names_node_2 = |warning: &String| warning.contains("(node-2) cannot use the cluster's store");
    until_warnings(&cluster, |warnings| warnings.iter().any(names_node_2)).await;
    assert_eq!(files(&cluster), Vec::<String>::new());

    cluster.stores.set_faults(StoreFaults::default());
    until_warnings(&cluster, |warnings| warnings.iter().all(|warning| !warning.contains("cannot"))).await;
    for number in [1, 2] {
        until_moved(&cluster, number, TOPIC, 4).await;
        let _segments = until(async || {
            let segments = segments(&cluster.disks[&number]);
            (segments.len() <= 3, segments)
        })
        .await;
    }

    // The third replica only gets the manifest.
    cluster.join(3).await;
    for number in [1, 2, 3] {
        assert_records(&cluster, number, TOPIC, &produced).await;
    }
    let archive = cluster.describe(TOPIC).await.partitions[0].archive;
    assert!(archive.is_none_or(|archive| archive.size_bytes == 0 && !archive.compacted), "{archive:?}");
}

/// With a single node, the sweeper adds no tolerance for the clocks of others to the age of garbage.
#[tokio::test(flavor = "multi_thread")]
async fn objects_are_deleted_once_no_topic_names_them() {
    let mut cluster = TestCluster::start_with(1, hurry).await;
    create_remote_topic(&cluster).await;
    let mut produced = Vec::new();
    produce(&cluster, 6, &mut produced).await;
    until_moved(&cluster, 1, TOPIC, 4).await;
    alter(&cluster, v1::TopicSettings { remote_storage: Some(false), ..Default::default() }).await;
    for store in [None, Some("s3://bucket/empty")] {
        let _refused = until(async || {
            let error = set_store(&cluster, store).await.map_err(|status| from_status(&status)).unwrap_err();
            (error.reason == Reason::ChangeRefused, error)
        })
        .await;
    }

    let mut backups = BackupServiceClient::new(connect(&cluster.any().node).await);
    let branch =
        v1::BranchTopicRequest { source: TOPIC.to_owned(), name: "branch".to_owned(), ..Default::default() };
    let _branched = until(async || {
        let branched =
            async { backups.branch_topic(branch.clone()).await?.into_inner().try_collect::<Vec<_>>().await };
        let error = branched.await.err().map(|status| from_status(&status));
        (error.as_ref().is_none_or(|error| error.reason == Reason::TopicExists), error)
    })
    .await;

    // No upload or branch is in progress from here on, so the age of garbage may be shorter than a stall.
    cluster.stop(1).await;
    cluster.adjust = |config| {
        hurry(config);
        let short = Duration::from_millis(50);
        config.store_timing =
            StoreTiming { sweep_interval: short, garbage_age: short, ..config.store_timing };
    };
    cluster.join(1).await;
    let shared = files(&cluster).remove(0);
    delete(&cluster, TOPIC).await;
    // Once the sweeper has deleted an object that appeared after the topic's deletion, it has decided about the others.
    let (directory, _) = shared.split_once("/files/").unwrap();
    let store = cluster.stores.open(&STORE.parse().unwrap()).unwrap();
    let orphan = format!("{directory}/files/{:016x}-{:064x}", 1, 1);
    let foreign = format!("{directory}/files/notes.txt");
    for key in [&foreign, &orphan] {
        store.put(key, "x".into()).await.unwrap();
    }
    until(async || (!files(&cluster).contains(&orphan), files(&cluster))).await;
    assert_records(&cluster, 1, "branch", &produced).await;

    // Retention drops the files from the last manifest that names them.
    let settings = Some(v1::TopicSettings { retention_ms: Some(1), ..Default::default() });
    let expire = v1::AlterTopicRequest { name: "branch".to_owned(), settings, ..Default::default() };
    eventually(async || cluster.any().cluster.clone().alter_topic(expire.clone()).await).await;
    until(async || (files(&cluster) == [foreign.as_str()], files(&cluster))).await;
    eventually(async || set_store(&cluster, None).await).await;
}

async fn delete(cluster: &TestCluster, topic: &str) {
    let mut client = cluster.any().cluster.clone();
    let _deleted = until(async || {
        let deleted = client.delete_topic(v1::DeleteTopicRequest { name: topic.to_owned() }).await;
        let error = deleted.err().map(|status| from_status(&status));
        (error.as_ref().is_none_or(|error| error.reason == Reason::TopicNotFound), error)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_object_fails_only_the_backup_of_its_topic() {
    const BACKUPS: &str = "s3://backups/varve";
    let cluster = TestCluster::start_with(1, hurry).await;
    create_remote_topic(&cluster).await;
    create_with_record(&cluster, "good").await;
    produce(&cluster, 3, &mut Vec::new()).await;
    until_moved(&cluster, 1, TOPIC, 1).await;
    files(&cluster).iter().for_each(|key| cluster.stores.remove(&STORE.parse().unwrap(), key));

    let client = client(&cluster).await;
    let options = BackupOptions::new().allow_failures();
    let created = retry(async || client.admin().create_backup_with(BACKUPS, options.clone()).await).await;
    assert_eq!(created.backup.topics, ["good"]);
    assert_eq!(Vec::from_iter(created.failures.iter().map(|failure| &failure.topic)), [TOPIC]);
    let listed = retry(async || client.admin().list_backups(BACKUPS).await).await;
    assert_eq!(listed.last().unwrap().failed_topics, 1);
    assert_eq!(retry(async || client.admin().describe_store().await).await.last_backup, None);
}
