//! This node's access to object stores. It counts all requests, and keeps the problems for the health report.
//!
//! An address does not identify a store: a server that lacks a mount finds an empty directory there, and can write to it.
//! So a store with the only copy of records is opened with an [`Identity`], which the requests check.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use varve_controller::ClusterStore;
use varve_env::store::{Object, ObjectStore, StoreError, StoreErrorKind, StoreUrl, Stores};
use varve_env::telemetry::{Counter, KeyValue, Telemetry, catalogue};
use varve_replica::{FileName, FileStores};

/// The start of a JSON object in a store, with the version of the format. The checksum and the content follow.
const JSON_START: &str = r#"{"version":1,"sha256":""#;
const JSON_CONTENT: &str = r#"","content":"#;
const JSON_END: &str = "}\n";

/// The timing of the work on stores. Only tests and the simulation change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreTiming {
    /// How often each node tries the cluster's store, and how often the leases of restored topics are renewed.
    pub probe_interval: Duration,
    /// How often the controller's leader looks for objects that no partition names.
    pub sweep_interval: Duration,
    /// For how long no partition must have named an object before it is deleted. It must be longer than an upload or
    /// the creation of a branch can take, and than `sweep_interval`, in which a copy of the cluster is noticed.
    pub garbage_age: Duration,
    /// For how long the lease of a backup, a restore or a prune outlasts a server that has stopped.
    pub request_lease: Duration,
    /// For how long the lease of restored topics outlasts a cluster that has stopped, or cannot reach the store.
    pub copy_lease: Duration,
    /// For how long a prune keeps its lease after it has deleted files. A request that was sent twice can arrive late,
    /// and must not delete a file that the next backup has uploaded again.
    pub late_deletion: Duration,
}

impl Default for StoreTiming {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_secs(30),
            sweep_interval: Duration::from_secs(3600),
            garbage_age: Duration::from_secs(24 * 3600),
            request_lease: Duration::from_secs(120),
            copy_lease: Duration::from_secs(7 * 24 * 3600),
            late_deletion: Duration::from_secs(10),
        }
    }
}

/// An object that only the intended store has, because its key is random.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Identity {
    /// The [`ClusterStore::id`].
    Cluster(u64),
    /// The key of the lease that a request has in a backup store.
    Lease(String),
}

impl Identity {
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Cluster(id) => format!("identity-{id:016x}"),
            Self::Lease(key) => key.clone(),
        }
    }

    /// The error for a store that lacks this object.
    fn missing_in(&self, url: &str) -> StoreError {
        let advice = match self {
            Self::Cluster(_) => "it is not the store that was set: mount that store on this server",
            Self::Lease(_) => {
                "a server sees another store there, or the lease has expired: check the mounts, and try again"
            }
        };
        StoreError::new(
            StoreErrorKind::Unavailable,
            format!("{url} lacks the object {}, so {advice}", self.key()),
        )
    }
}

/// The address of a store, and the object by which a server recognizes that store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentifiedUrl {
    pub(crate) url: String,
    pub(crate) identity: Identity,
}

/// Periodic work of the controller's leader on stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StoreTask {
    /// Deletes unused files from the cluster's store.
    Sweep,
    /// Renews the leases of restored topics.
    CopyLeases,
}

/// The object stores as this node uses them. A clone is another handle.
#[derive(Clone, Debug)]
pub struct NodeStores(Arc<NodeStoresState>);

#[derive(Debug)]
struct NodeStoresState {
    stores: Arc<dyn Stores>,
    timing: StoreTiming,
    cluster_id: String,
    requests: Counter<u64>,
    transferred: Counter<u64>,
    health: Mutex<StoreHealth>,
}

#[derive(Debug, Default)]
struct StoreHealth {
    /// The result of the last probe of the cluster's store.
    probe: Option<Result<(), StoreError>>,
    /// The last read of records that failed.
    failed_read: Option<(Instant, StoreError)>,
    /// The tasks whose last round failed, with descriptions.
    failed_tasks: BTreeMap<StoreTask, String>,
}

/// The addresses of the stores that can have files of a replica, as the metadata have them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileStoreUrls {
    pub(crate) remote: Option<Arc<ClusterStore>>,
    pub(crate) backup: Option<Arc<str>>,
}

impl NodeStores {
    pub(crate) fn new(
        stores: Arc<dyn Stores>,
        timing: StoreTiming,
        cluster_id: &str,
        telemetry: &Telemetry,
    ) -> Self {
        Self(Arc::new(NodeStoresState {
            stores,
            timing,
            cluster_id: cluster_id.to_owned(),
            requests: telemetry.counter(&catalogue::STORE_REQUESTS),
            transferred: telemetry.counter(&catalogue::STORE_TRANSFERRED),
            health: Mutex::default(),
        }))
    }

    pub(crate) fn timing(&self) -> StoreTiming {
        self.0.timing
    }

    /// Opens whatever store this node finds at an address, without a request to it.
    pub(crate) fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let inner = Ok(self.0.stores.open(url)?);
        Ok(Arc::new(NodeStore { inner, expected: None, node: self.clone(), serves_replicas: false }))
    }

    /// Opens a store that is neither changed nor listed unless it has its identity. If it cannot be opened, its requests
    /// fail with the reason.
    pub(crate) fn open_identified(&self, store: IdentifiedUrl) -> Arc<dyn ObjectStore> {
        Arc::new(self.identified(store))
    }

    /// The directory of this cluster in its store, which several clusters can share.
    pub(crate) fn cluster_directory(&self, store: &ClusterStore) -> IdentifiedUrl {
        // An invalid address is reported when it is opened.
        let directory = store.url.parse().map(|url: StoreUrl| url.join(&self.0.cluster_id).to_string());
        IdentifiedUrl {
            url: directory.unwrap_or_else(|_| store.url.clone()),
            identity: Identity::Cluster(store.id),
        }
    }

    /// The stores of a replica. If one cannot be opened, its requests fail with the reason.
    pub(crate) fn of_replica(&self, urls: &FileStoreUrls) -> FileStores {
        let serving =
            |store| -> Arc<dyn ObjectStore> { Arc::new(NodeStore { serves_replicas: true, ..store }) };
        FileStores {
            remote: urls
                .remote
                .as_deref()
                .map(|store| serving(self.identified(self.cluster_directory(store)))),
            // A replica only reads its backup, and checks the content.
            backup: urls.backup.as_deref().map(|url| serving(self.at(url))),
        }
    }

    fn identified(&self, store: IdentifiedUrl) -> NodeStore {
        let found = self.at(&store.url);
        NodeStore { expected: Some(store), ..found }
    }

    fn at(&self, url: &str) -> NodeStore {
        let inner = url.parse().and_then(|url| self.0.stores.open(&url));
        NodeStore { inner, expected: None, node: self.clone(), serves_replicas: false }
    }

    /// Whether the last probe of the cluster's store succeeded; `None` without a store, and before the first probe.
    #[must_use]
    pub fn is_up(&self) -> Option<bool> {
        self.health().probe.as_ref().map(Result::is_ok)
    }

    pub(crate) fn set_probe(&self, probe: Option<Result<(), StoreError>>) {
        self.health().probe = probe;
    }

    /// Notes why the last round of a task has failed, or that it has not. Logs a problem when it is new.
    pub(crate) fn set_failed_task(&self, task: StoreTask, description: Option<String>) {
        let mut health = self.health();
        let before = health.failed_tasks.remove(&task);
        let Some(description) = description else { return };
        if before.as_ref() != Some(&description) {
            tracing::warn!("this server {description}");
        }
        health.failed_tasks.insert(task, description);
    }

    /// The present problems of this node, in words that can follow its name. There are only a few.
    pub(crate) fn problems(&self) -> Vec<String> {
        let health = self.health();
        let mut problems = Vec::new();
        if let Some(Err(error)) = &health.probe {
            problems.push(format!("cannot use the cluster's store: {error}"));
        } else if let Some((time, error)) = &health.failed_read
            && time.elapsed() < 2 * self.0.timing.probe_interval
        {
            problems.push(format!("could not read records from a store: {error}"));
        }
        problems.extend(health.failed_tasks.values().cloned());
        problems
    }

    fn health(&self) -> MutexGuard<'_, StoreHealth> {
        self.0.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_request(&self, operation: &'static str, error: Option<&StoreError>) {
        let result = match error.map(|error| error.kind) {
            None => "ok",
            Some(StoreErrorKind::NotFound) => "not_found",
            Some(_) => "failed",
        };
        self.0.requests.add(1, &[KeyValue::new("operation", operation), KeyValue::new("result", result)]);
    }

    fn count_bytes(&self, direction: &'static str, bytes: usize) {
        self.0.transferred.add(bytes as u64, &[KeyValue::new("direction", direction)]);
    }
}

/// A store whose requests are counted, and check its identity.
#[derive(Debug)]
struct NodeStore {
    inner: Result<Arc<dyn ObjectStore>, StoreError>,
    expected: Option<IdentifiedUrl>,
    node: NodeStores,
    /// Whether it has records of topics. A failed read is then a problem of the node.
    serves_replicas: bool,
}

impl NodeStore {
    fn inner(&self) -> Result<&dyn ObjectStore, StoreError> {
        self.inner.as_deref().map_err(StoreError::clone)
    }

    /// Fails unless the address leads to the expected store now. Never cached, because a mount can vanish at any time.
    async fn check_identity(&self) -> Result<(), StoreError> {
        let Some(IdentifiedUrl { url, identity }) = &self.expected else { return Ok(()) };
        let got = self.inner()?.get(&identity.key(), 0..1).await;
        self.node.count_request("get", got.as_ref().err());
        match got {
            Err(error) if error.kind == StoreErrorKind::NotFound => Err(identity.missing_in(url)),
            got => got.map(drop),
        }
    }
}

impl ObjectStore for NodeStore {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            // The first check keeps the object out of a wrong store. The second one keeps the caller from relying on it.
            self.check_identity().await?;
            let bytes = body.len();
            let put = self.inner()?.put(key, body).await;
            self.node.count_request("put", put.as_ref().err());
            put?;
            self.node.count_bytes("upload", bytes);
            self.check_identity().await
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let mut got = self.inner()?.get(key, range).await;
            self.node.count_request("get", got.as_ref().err());
            if got.as_ref().is_err_and(|error| error.kind == StoreErrorKind::NotFound) {
                // A wrong store lacks every object.
                got = self.check_identity().await.and(got);
            }
            match &got {
                Ok(bytes) => self.node.count_bytes("download", bytes.len()),
                Err(error) if self.serves_replicas => {
                    self.node.health().failed_read = Some((Instant::now(), error.clone()));
                }
                Err(_) => {}
            }
            got
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>> {
        let objects = match self.inner() {
            Ok(inner) => inner.list(prefix),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        // A listing counts when it ends, which it does at its first error.
        let counted = stream::unfold(Some(objects), move |objects| async move {
            let mut objects = objects?;
            let failure = match objects.next().await {
                Some(Ok(object)) => return Some((Ok(object), Some(objects))),
                Some(Err(error)) => Some(error),
                None => None,
            };
            self.node.count_request("list", failure.as_ref());
            let error = match failure {
                Some(error) => error,
                // The listing of a wrong store would look complete.
                None => self.check_identity().await.err()?,
            };
            Some((Err(error), None))
        });
        counted.fuse().boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        async move {
            self.check_identity().await?;
            let deleted = self.inner()?.delete(key).await;
            self.node.count_request("delete", deleted.as_ref().err());
            deleted
        }
        .boxed()
    }
}

/// Encodes an object for a store as JSON with a SHA-256 (`docs/backup-format.md`).
pub(crate) fn encode_json(content: &impl Serialize) -> Bytes {
    let content = serde_json::to_string(content).expect("the keys of all maps are strings or numbers");
    format!("{JSON_START}{}{JSON_CONTENT}{content}{JSON_END}", FileName::of(content.as_bytes())).into()
}

/// The inverse of [`encode_json`]; `None` if the object is damaged, or has another version.
pub(crate) fn decode_json<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let text = str::from_utf8(bytes).ok()?.strip_prefix(JSON_START)?.strip_suffix(JSON_END)?;
    let (checksum, content) = text.split_once(JSON_CONTENT)?;
    let is_intact = FileName::of(content.as_bytes()).to_string() == checksum;
    is_intact.then(|| serde_json::from_str(content).ok())?
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use varve_env::ManualClock;
    use varve_env::store::{MemoryStores, StoreFaults};

    use super::*;

    /// The cluster's store as a replica has it, its directory, and the key of its identity.
    async fn store_of_replica() -> (Arc<dyn ObjectStore>, MemoryStores, StoreUrl, String) {
        let memory = MemoryStores::new(1, Arc::new(ManualClock::new(0)));
        let node = NodeStores::new(Arc::new(memory.clone()), StoreTiming::default(), "c1", &Telemetry::off());
        let directory = "/mnt/log/c1".parse().unwrap();
        let identity = Identity::Cluster(7).key();
        node.open(&directory).unwrap().put(&identity, Bytes::new()).await.unwrap();
        let remote = Some(Arc::new(ClusterStore { url: "/mnt/log".to_owned(), id: 7 }));
        let store = node.of_replica(&FileStoreUrls { remote, backup: None }).remote.unwrap();
        (store, memory, directory, identity)
    }

    #[tokio::test]
    async fn store_without_its_identity_is_neither_changed_nor_taken_for_empty() {
        let (store, memory, directory, identity) = store_of_replica().await;
        store.put_verified("files/a", "a".into()).await.unwrap();
        memory.remove(&directory, &identity);
        let before = memory.objects(&directory);
        for error in [
            store.put_verified("files/b", "b".into()).await.unwrap_err(),
            store.delete("files/a").await.unwrap_err(),
            store.get("files/b", 0..1).await.unwrap_err(),
            store.list("files").try_collect::<Vec<_>>().await.unwrap_err(),
        ] {
            assert!(error.message.contains("not the store that was set"), "{error}");
        }
        assert_eq!(memory.objects(&directory), before);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_fails_if_the_store_vanishes_during_it() {
        let (store, memory, directory, identity) = store_of_replica().await;
        memory.set_faults(StoreFaults { delay_max: Duration::from_secs(10), ..StoreFaults::default() });
        let vanish = async {
            while memory.bytes_put() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            memory.remove(&directory, &identity);
        };
        let (uploaded, ()) = tokio::join!(store.put_verified("files/a", "a".into()), vanish);
        assert_eq!(uploaded.unwrap_err().kind, StoreErrorKind::Unavailable);
    }

    #[test]
    fn any_flipped_bit_of_a_json_object_is_detected() {
        let bytes = encode_json(&[1, 2]);
        assert_eq!(decode_json(&bytes), Some([1, 2]));
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()["content"][1], 2);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_json::<[u8; 2]>(&damaged), None);
        }
    }
}
