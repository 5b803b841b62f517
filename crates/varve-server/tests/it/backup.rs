//! Backups: what they upload, their verification, and pruning. `restore` tests their content.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use varve_api::v1;
use varve_api::v1::backup_service_client::BackupServiceClient;
use varve_client::Client;
use varve_client::admin::CreatedBackup;
use varve_env::store::{StoreFaults, StoreUrl, Stores};
use varve_types::Reason;

use crate::groups::client;
use crate::restore::{delete, retry, until_refused};
use crate::support::{TOPIC, connect, within};
use crate::test_cluster::{TestCluster, until};

const STORE: &str = "s3://backups/varve";
const TWO_DAYS: Duration = Duration::from_secs(2 * 24 * 60 * 60);

/// A cluster with [`TOPIC`].
struct Scenario {
    cluster: TestCluster,
    client: Client,
    url: StoreUrl,
}

impl Scenario {
    async fn start(nodes: u32) -> Self {
        let cluster = TestCluster::start_with(nodes as usize, |config| {
            config.store_timing.late_deletion = Duration::ZERO
        })
        .await;
        cluster.create(nodes).await;
        let client = client(&cluster).await;
        Self { cluster, client, url: STORE.parse().unwrap() }
    }

    async fn back_up(&self) -> CreatedBackup {
        retry(async || self.client.admin().create_backup(STORE).await).await
    }

    /// Runs a backup that a certain node coordinates, once. Returns whether it has reported success.
    async fn try_back_up_by(&self, number: usize) -> bool {
        let mut backups = BackupServiceClient::new(connect(&self.cluster.member(number).node).await);
        let request = v1::CreateBackupRequest { store: STORE.to_owned(), ..Default::default() };
        let Ok(messages) = backups.create_backup(request).await else { return false };
        let mut messages = messages.into_inner();
        while let Ok(Some(message)) = messages.message().await {
            if let Some(created) = message.result {
                return created.failures.is_empty();
            }
        }
        false
    }

    /// The problems of the newest backup.
    async fn problems(&self) -> Vec<String> {
        retry(async || self.client.admin().verify_backup(STORE, None).await).await.problems
    }

    fn keys(&self, directory: &str) -> BTreeSet<String> {
        let keys = self.cluster.stores.objects(&self.url).into_iter().map(|object| object.key);
        keys.filter(|key| key.starts_with(directory)).collect()
    }

    fn file_bytes(&self) -> u64 {
        self.cluster.stores.objects(&self.url.join("files")).iter().map(|object| object.size_bytes).sum()
    }

    fn remove_all(&self, directory: &str) {
        self.keys(directory).iter().for_each(|key| self.cluster.stores.remove(&self.url, key));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_upload_only_new_records_through_any_node() {
    let scenario = Scenario::start(3).await;
    scenario.cluster.produce(1, &"x".repeat(50_000)).await;
    let first = scenario.back_up().await.backup;
    assert_eq!((first.topics, first.partitions), (vec![TOPIC.to_owned()], 1));
    assert!(first.size_bytes > 50_000);

    for number in 1..=3 {
        scenario.cluster.produce(1, "small").await;
        until(async || (scenario.try_back_up_by(number).await, ())).await;
    }
    assert!(scenario.file_bytes() < first.size_bytes + 25_000);

    // This is what a run leaves that fails after its last file.
    scenario.remove_all("backups/");
    scenario.remove_all("logs/");
    let resumed = scenario.back_up().await;
    assert_eq!((resumed.uploaded_files, resumed.uploaded_bytes), (0, 0));
    assert!(resumed.backup.size_bytes > first.size_bytes);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_backup_repairs_what_a_verification_finds() {
    let scenario = Scenario::start(1).await;
    for value in ["a", "b"] {
        scenario.cluster.produce(1, value).await;
        scenario.back_up().await;
    }
    let files = Vec::from_iter(scenario.keys("files/"));
    assert_eq!(files.len(), 2);
    scenario.cluster.stores.corrupt(&scenario.url, &files[0]);
    scenario.cluster.stores.remove(&scenario.url, &files[1]);
    let problems = scenario.problems().await;
    assert_eq!(problems.len(), 2, "{problems:?}");
    for (offset, problem) in problems.iter().enumerate() {
        assert!(problem.starts_with(&format!("topic {TOPIC} partition 0, offsets {offset} to")), "{problem}");
    }
    scenario.back_up().await;
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.keys("logs/").iter().for_each(|key| scenario.cluster.stores.corrupt(&scenario.url, key));
    assert_eq!(scenario.problems().await.len(), 1);
    scenario.back_up().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_that_reports_success_is_complete_although_the_store_loses_objects() {
    let scenario = Scenario::start(1).await;
    let stores = &scenario.cluster.stores;
    stores.set_faults(StoreFaults { lose: 1.0, ..StoreFaults::default() });
    assert!(!within(scenario.try_back_up_by(1)).await);
    for value in ["a", "b", "c"] {
        scenario.cluster.produce(1, value).await;
        stores.set_faults(StoreFaults { lose: 0.2, corrupt: 0.05, ..StoreFaults::default() });
        until(async || (scenario.try_back_up_by(1).await, ())).await;
        stores.set_faults(StoreFaults::default());
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_deletes_only_objects_that_no_backup_needs() {
    let scenario = Scenario::start(1).await;
    let stores = &scenario.cluster.stores;
    let prune = async |keep, dry_run| scenario.client.admin().prune_backups(STORE, keep, dry_run).await;
    scenario.cluster.produce(1, "of the deleted topic").await;
    scenario.back_up().await;
    let unneeded = scenario.keys("files/");
    delete(&scenario.cluster, TOPIC).await;
    scenario.cluster.create(1).await;
    scenario.cluster.produce(1, "of the new topic").await;
    let newest = scenario.back_up().await.backup.id;
    let store = stores.open(&scenario.url).unwrap();
    store.put("files/notes.txt", Bytes::from_static(b"not ours")).await.unwrap();
    let all = scenario.keys("");
    let files = scenario.keys("files/");

    assert_eq!(retry(async || prune(TWO_DAYS, false).await).await.removed, [""; 0]);
    until(async || (prune(Duration::ZERO, true).await.is_ok_and(|pruned| pruned.kept == 1), ())).await;
    assert_eq!(scenario.keys(""), all);

    let unreadable = "backups/20200101T000000.000Z.json";
    store.put(unreadable, Bytes::from_static(b"{}")).await.unwrap();
    until_refused(Reason::DataLoss, async || prune(Duration::ZERO, false).await).await;
    assert_eq!(scenario.keys("files/"), files);

    stores.remove(&scenario.url, unreadable);
    retry(async || prune(Duration::ZERO, false).await).await;
    assert_eq!(Vec::from_iter(scenario.keys("backups/")), [format!("backups/{newest}.json")]);
    assert_eq!(scenario.keys("files/"), &files - &unneeded);
    assert_eq!((scenario.keys("logs/").len(), scenario.keys("progress/").len()), (1, 1));
    assert_eq!(scenario.problems().await, [""; 0]);
}
