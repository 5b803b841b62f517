//! Restores from backups.

use std::fmt::Debug;
use std::time::Duration;

use tempfile::TempDir;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_api::v1::backup_service_client::BackupServiceClient;
use varve_client::admin::{BackupOptions, RestoreOptions};
use varve_client::{ClientError, TopicPartition};
use varve_env::store::StoreUrl;
use varve_types::{Offset, Reason, Timestamp, TopicName};

use crate::certificates::{Certificates, connect};
use crate::groups::client;
use crate::security::{addr, cluster as cluster_client, start_secured};
use crate::support::{TOPIC, consume_from, text, values, within};
use crate::test_cluster::{TestCluster, unforwarded, until};

const STORE: &str = "s3://backups/varve";
const GROUP: &str = "billing";

/// Repeats a call until it succeeds, because a busy machine can cause an election at any time.
pub(crate) async fn retry<T: Debug, E: Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let result = until(async || {
        let result = call().await;
        (result.is_ok(), result)
    });
    result.await.unwrap()
}

/// Repeats a call until it fails for this reason. It must not succeed.
pub(crate) async fn until_refused<T: Debug>(reason: Reason, call: impl AsyncFn() -> Result<T, ClientError>) {
    let _error = until(async || {
        let error = call().await.expect_err("the call is refused");
        (error.reason() == Some(reason), error)
    })
    .await;
}

/// Waits until a node's own replica of partition 0 has exactly these values from offset 0 on. Returns their append times.
pub(crate) async fn until_values(
    cluster: &TestCluster,
    number: usize,
    topic: &str,
    expected: &[&str],
) -> Vec<Timestamp> {
    let mut log = cluster.member(number).log.clone();
    let mut read = async || {
        let mut records: Vec<v1::Record> = Vec::new();
        loop {
            let request =
                v1::ConsumeRequest { topic: topic.to_owned(), ..consume_from(records.len() as u64) };
            let piece = log.consume(unforwarded(request)).await?.into_inner();
            records.extend(piece.records);
            if piece.next_offset >= piece.high_watermark {
                return Ok::<_, tonic::Status>(records);
            }
        }
    };
    let records = until(async || {
        let records = read().await;
        let is_expected = records.as_ref().is_ok_and(|records| {
            let found = records.iter().map(|record| (record.offset, text(record.value.as_deref().unwrap())));
            found.eq((0..).zip(expected.iter().map(ToString::to_string)))
        });
        (is_expected, records)
    });
    let time = |record: &v1::Record| ms_from_timestamp(record.append_time.as_ref().unwrap()).unwrap();
    records.await.unwrap().iter().map(time).map(Timestamp::new).collect()
}

/// Produces "a" and "b" to [`TOPIC`]. Returns the append time of "a", which is before that of "b".
pub(crate) async fn produce_two(cluster: &TestCluster) -> Timestamp {
    cluster.produce(1, "a").await;
    let time = until_values(cluster, 1, TOPIC, &["a"]).await[0];
    let clock = cluster.env(1).clock;
    until(async || (clock.now_unix_ms() > time.get() + 10, ())).await;
    cluster.produce(1, "b").await;
    time
}

/// Appends a value to partition 0, if it ends at this offset.
pub(crate) async fn produce_at(cluster: &TestCluster, topic: &str, offset: u64, value: &str) {
    let request =
        v1::ProduceRequest { topic: topic.to_owned(), expected_offset: Some(offset), ..values(&[value]) };
    assert_eq!(cluster.produce_request(1, request).await, offset);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_continues_with_the_backup_of_three() {
    let old = TestCluster::start(3).await;
    let name = TOPIC.to_owned();
    old.create_topic(v1::CreateTopicRequest {
        name,
        partitions: 2,
        replication_factor: 3,
        ..Default::default()
    })
    .await;
    let time_of_a = produce_two(&old).await;
    let times = until_values(&old, 1, TOPIC, &["a", "b"]).await;
    let old_client = client(&old).await;
    let offsets =
        || [(TopicPartition { topic: TopicName::new(TOPIC).unwrap(), partition: 0 }, Offset::new(2))];
    retry(async || old_client.admin().set_group_offsets(GROUP, offsets()).await).await;
    retry(async || old_client.admin().create_backup(STORE).await).await;
    let stores = old.stores.clone();
    drop((old_client, old));

    let mut new = TestCluster::start_with_stores(1, stores, |_| {}).await;
    let client = client(&new).await;
    let restore = async |options: RestoreOptions| client.admin().restore_backup(STORE, options).await;
    let committed = async || {
        let group = retry(async || client.admin().describe_group(GROUP).await).await;
        group.positions.iter().filter_map(|position| position.committed_offset).collect::<Vec<_>>()
    };
    let expiring = RestoreOptions::new().topic(TOPIC).retention_time(Duration::from_millis(1));
    until_refused(Reason::InvalidRequest, async || restore(expiring.clone()).await).await;
    until_refused(Reason::TopicNotFound, async || restore(RestoreOptions::new().topic("other")).await).await;

    // The group had read beyond this time.
    retry(async || restore(RestoreOptions::new().at(time_of_a)).await).await;
    until_values(&new, 1, TOPIC, &["a"]).await;
    assert_eq!(committed().await, [Offset::new(1)]);
    until_refused(Reason::TopicExists, async || restore(RestoreOptions::new()).await).await;
    delete(&new, TOPIC).await;

    // A restore of everything shortens no retention.
    let shorter = RestoreOptions::new().retention_time(Duration::from_millis(1));
    let restored = retry(async || restore(shorter.clone()).await).await;
    assert_eq!((restored.topics.len(), restored.topics[0].partitions, restored.groups), (1, 2, 1));
    assert_eq!(until_values(&new, 1, TOPIC, &["a", "b"]).await, times);
    assert_eq!(committed().await, [Offset::new(2)]);
    produce_at(&new, TOPIC, 2, "c").await;
    assert!(retry(async || restore(RestoreOptions::new()).await).await.topics[0].existed);

    let earlier = RestoreOptions::new().topic(TOPIC).rename("earlier").at(time_of_a);
    assert_eq!(retry(async || restore(earlier.clone()).await).await.groups, 0);
    produce_at(&new, "earlier", 1, "x").await;

    new.kill(1);
    new.join(1).await;
    until_values(&new, 1, TOPIC, &["a", "b", "c"]).await;
    until_values(&new, 1, "earlier", &["a", "x"]).await;

    let url: StoreUrl = STORE.parse().unwrap();
    for file in new.stores.objects(&url).iter().filter(|object| object.key.starts_with("files/")) {
        new.stores.remove(&url, &file.key);
    }
    let client = crate::groups::client(&new).await;
    let lacking = RestoreOptions::new().topic(TOPIC).rename("lacking");
    until_refused(Reason::DataLoss, async || client.admin().restore_backup(STORE, lacking.clone()).await)
        .await;
    assert!(!retry(async || client.admin().topic_exists("lacking").await).await);
}

/// Returns a time after all records and backups so far, and before all later ones.
async fn time_between(cluster: &TestCluster) -> Timestamp {
    let clock = cluster.env(1).clock;
    let time = Timestamp::new(clock.now_unix_ms() + 10);
    until(async || (clock.now_unix_ms() > time.get() + 10, ())).await;
    time
}

/// Creates a topic that has its name as its only record.
pub(crate) async fn create_with_record(cluster: &TestCluster, name: &str) {
    let request = v1::CreateTopicRequest {
        name: name.to_owned(),
        partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    cluster.create_topic(request).await;
    produce_at(cluster, name, 0, name).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_to_a_time_undoes_a_trim_and_a_restore_that_went_too_far_back() {
    let cluster = TestCluster::start_with(1, |config| config.retention_ms = Some(86_400_000)).await;
    cluster.create(1).await;
    let time_of_a = produce_two(&cluster).await;
    time_between(&cluster).await;
    cluster.produce(1, "c").await;
    let times = until_values(&cluster, 1, TOPIC, &["a", "b", "c"]).await;
    let client = client(&cluster).await;
    let back_up = async || retry(async || client.admin().create_backup(STORE).await).await.backup.id;
    let restore = async |options: RestoreOptions| {
        retry(async || client.admin().restore_backup(STORE, options.clone()).await).await
    };
    let copy = |name| RestoreOptions::new().topic(TOPIC).rename(name);
    let full = back_up().await;
    let before = time_between(&cluster).await;

    let plan = restore(copy("plan").at(times[1]).dry_run()).await.topics.remove(0);
    assert_eq!((plan.records, plan.first_time, plan.last_time), (2, Some(times[0]), Some(times[1])));
    assert!(!retry(async || client.admin().topic_exists("plan").await).await);

    retry(async || client.admin().trim_topic(TOPIC, 0, 2).await).await;
    back_up().await;
    let untrimmed = restore(copy("untrimmed").at(before)).await.topics.remove(0);
    assert_eq!((&untrimmed.backup, untrimmed.records), (&full, 3));
    until_values(&cluster, 1, "untrimmed", &["a", "b", "c"]).await;
    let plan = restore(copy("plan").dry_run()).await.topics.remove(0);
    assert_eq!((plan.records, plan.first_time), (1, Some(times[2])));

    produce_at(&cluster, TOPIC, 3, "d").await;
    back_up().await;
    let before_deletion = time_between(&cluster).await;
    delete(&cluster, TOPIC).await;
    restore(RestoreOptions::new().topic(TOPIC).at(time_of_a)).await;
    back_up().await;
    assert_eq!(restore(copy("plan").at(before_deletion).dry_run()).await.topics[0].records, 2);
    let newest = restore(copy("plan").dry_run()).await;
    assert_eq!(newest.topics[0].records, 1);
    assert!(newest.warnings.iter().any(|warning| warning.contains(&full)), "{newest:?}");

    delete(&cluster, TOPIC).await;
    delete(&cluster, "untrimmed").await;
    back_up().await;
    until_refused(Reason::BackupNotFound, async || {
        client.admin().restore_backup(STORE, RestoreOptions::new()).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn defaults_of_the_new_cluster_do_not_apply_to_restored_topics() {
    let old = TestCluster::start_with(1, |config| config.retention_ms = Some(86_400_000)).await;
    create_with_record(&old, "a").await;
    let old_client = client(&old).await;
    let before = retry(async || old_client.admin().describe_topic("a").await).await;
    retry(async || old_client.admin().create_backup(STORE).await).await;

    let new = TestCluster::start_with_stores(1, old.stores.clone(), |config| {
        config.retention_bytes = Some(1);
        config.retention_ms = Some(1);
    })
    .await;
    let client = client(&new).await;
    retry(async || client.admin().restore_backup(STORE, RestoreOptions::new()).await).await;
    let after = retry(async || client.admin().describe_topic("a").await).await;
    assert_eq!(after.settings.retention_bytes, Some(0));
    assert_eq!(after.settings.retention_time, before.effective_settings.retention_time);
    assert_eq!(after.settings.segment_bytes, None, "equal defaults are still inherited");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_goes_on_after_bad_topics_and_completes_a_partial_backup_from_an_older_one() {
    let old = TestCluster::start(1).await;
    let old_client = client(&old).await;
    let url: StoreUrl = STORE.parse().unwrap();
    create_with_record(&old, "damaged").await;
    retry(async || old_client.admin().create_backup(STORE).await).await;
    let files = old.stores.objects(&url.join("files"));
    for name in ["existing", "good", "older"] {
        create_with_record(&old, name).await;
    }
    let complete = retry(async || old_client.admin().create_backup(STORE).await).await.backup;
    let options = BackupOptions::new().exclude("older");
    let partial =
        retry(async || old_client.admin().create_backup_with(STORE, options.clone()).await).await.backup;
    assert_eq!((complete.excluded_topics, partial.excluded_topics, partial.topic_count), (0, 1, 3));
    let last_backup = retry(async || old_client.admin().describe_store().await).await.last_backup;
    assert_eq!(last_backup.unwrap().start_time, complete.start_time);
    // The complete backup stays, because only it has the excluded topic.
    let _pruned = until(async || {
        let pruned = old_client.admin().prune_backups(STORE, Duration::ZERO, false).await;
        (pruned.as_ref().is_ok_and(|pruned| pruned.kept == 2), pruned)
    })
    .await;
    files.iter().for_each(|file| old.stores.remove(&url.join("files"), &file.key));

    let new = TestCluster::start_with_stores(1, old.stores.clone(), |_| {}).await;
    create_with_record(&new, "existing").await;
    let client = client(&new).await;
    let restore = async |options: RestoreOptions| client.admin().restore_backup(STORE, options).await;
    until_refused(Reason::DataLoss, async || restore(RestoreOptions::new()).await).await;
    let restored = until(async || {
        let restored = restore(RestoreOptions::new().allow_failures()).await;
        (restored.as_ref().is_ok_and(|restored| restored.topics.len() == 2), restored)
    });
    let restored = restored.await.unwrap();
    let failures = restored.failures.iter().map(|failure| (failure.topic.as_str(), failure.error.reason));
    assert_eq!(Vec::from_iter(failures), [("damaged", Reason::DataLoss), ("existing", Reason::TopicExists)]);
    assert_eq!([&restored.topics[0].backup, &restored.topics[1].backup], [&partial.id, &complete.id]);
    assert!(restored.warnings.iter().any(|warning| warning.ends_with("lacks them: older")), "{restored:?}");
    until_values(&new, 1, "good", &["good"]).await;
    until_values(&new, 1, "older", &["older"]).await;
    retry(async || restore(RestoreOptions::new().exclude("damaged").exclude("existing")).await).await;
}

/// Deletes a topic. An earlier attempt with an unknown outcome may have done so.
pub(crate) async fn delete(cluster: &TestCluster, topic: &str) {
    let mut client = cluster.any().cluster.clone();
    let _deleted = until(async || {
        let deleted = client.delete_topic(v1::DeleteTopicRequest { name: topic.to_owned() }).await;
        (deleted.as_ref().err().is_none_or(|status| status.code() == tonic::Code::NotFound), deleted)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_restored_only_on_request_and_existing_ones_are_kept() {
    let certificates = Certificates::new();
    let dir = TempDir::new().unwrap();
    let store = dir.path().to_str().unwrap().to_owned();
    let user = |name: &str| v1::CreateUserRequest {
        name: name.to_owned(),
        password: "secret".to_owned(),
        replace: false,
    };

    let old = start_secured(&certificates).await;
    let mut root = cluster_client(&old, certificates.client("root")).await;
    for name in ["alice", "bob"] {
        within(root.create_user(user(name))).await.unwrap();
    }
    let mut backups =
        BackupServiceClient::new(within(connect(&addr(&old), certificates.client("root"))).await.unwrap());
    let created =
        backups.create_backup(v1::CreateBackupRequest { store: store.clone(), ..Default::default() });
    let mut messages = within(created).await.unwrap().into_inner();
    let backup = loop {
        if let Some(created) = within(messages.message()).await.unwrap().unwrap().result {
            break created.backup.map(|backup| backup.id);
        }
    };

    let new = start_secured(&certificates).await;
    let mut root = cluster_client(&new, certificates.client("root")).await;
    within(root.create_user(user("bob"))).await.unwrap();
    let before = within(root.list_users(v1::ListUsersRequest {})).await.unwrap().into_inner().users;
    let mut backups =
        BackupServiceClient::new(within(connect(&addr(&new), certificates.client("root"))).await.unwrap());
    let mut restore = async |users, dry_run| {
        // A backup without topics has to be named.
        let request = v1::RestoreBackupRequest {
            store: store.clone(),
            backup: backup.clone(),
            users,
            dry_run,
            ..Default::default()
        };
        let mut messages = within(backups.restore_backup(request)).await.unwrap().into_inner();
        loop {
            if let Some(restored) = within(messages.message()).await.unwrap().unwrap().result {
                return restored;
            }
        }
    };
    assert_eq!(restore(false, false).await.skipped_users, ["alice"]);
    assert_eq!(restore(true, true).await.users, ["alice"]);
    assert_eq!(within(root.list_users(v1::ListUsersRequest {})).await.unwrap().into_inner().users, before);
    assert_eq!(restore(true, false).await.users, ["alice"]);
    let users = within(root.list_users(v1::ListUsersRequest {})).await.unwrap().into_inner().users;
    assert_eq!(users[0].name, "alice");
    assert_eq!(users[1..], before);
}
