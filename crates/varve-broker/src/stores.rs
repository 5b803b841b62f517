//! This node's access to object stores. It counts all requests, and keeps the problems for the health report.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use varve_env::store::{Object, ObjectStore, StoreError, StoreErrorKind, StoreUrl, Stores};
use varve_env::telemetry::{Counter, KeyValue, Telemetry, catalogue};
use varve_replica::{FileName, FileStores};
use varve_types::PartitionId;

/// The start of a JSON object in a store, with the version of the format. The checksum and the content follow.
const JSON_START: &str = r#"{"version":1,"sha256":""#;
const JSON_CONTENT: &str = r#"","content":"#;
const JSON_END: &str = "}\n";

/// The timing of the periodic work on the cluster's store. Only tests and the simulation change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreTiming {
    /// How often each node tries the store.
    pub probe_interval: Duration,
    /// How often the controller's leader looks for objects that no partition names.
    pub sweep_interval: Duration,
    /// For how long no partition must have named an object before it is deleted. It must be longer than an upload or
    /// the creation of a branch can take.
    pub garbage_age: Duration,
}

impl Default for StoreTiming {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_secs(30),
            sweep_interval: Duration::from_secs(3600),
            garbage_age: Duration::from_secs(24 * 3600),
        }
    }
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
    /// The partitions whose last move of a file failed, with descriptions.
    failed_moves: BTreeMap<PartitionId, String>,
}

/// The addresses of the stores that can have files of a replica, as the metadata have them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileStoreUrls {
    pub(crate) remote: Option<Arc<str>>,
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

    /// Opens a store, without a request to it.
    pub(crate) fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let inner = Ok(self.0.stores.open(url)?);
        Ok(Arc::new(MeasuredStore { inner, node: self.clone(), serves_replicas: false }))
    }

    /// The directory of this cluster in a store, which several clusters can share.
    pub(crate) fn cluster_directory(&self, url: &str) -> Result<StoreUrl, StoreError> {
        Ok(url.parse::<StoreUrl>()?.join(&self.0.cluster_id))
    }

    /// The stores of a replica. If one cannot be opened, its requests fail with the reason.
    pub(crate) fn of_replica(&self, urls: &FileStoreUrls) -> FileStores {
        let open = |url: Result<StoreUrl, StoreError>| -> Arc<dyn ObjectStore> {
            let inner = url.and_then(|url| self.0.stores.open(&url));
            Arc::new(MeasuredStore { inner, node: self.clone(), serves_replicas: true })
        };
        FileStores {
            remote: urls.remote.as_deref().map(|url| open(self.cluster_directory(url))),
            backup: urls.backup.as_deref().map(|url| open(url.parse())),
        }
    }

    /// Whether the last probe of the cluster's store succeeded; `None` without a store, and before the first probe.
    #[must_use]
    pub fn is_up(&self) -> Option<bool> {
        self.health().probe.as_ref().map(Result::is_ok)
    }

    pub(crate) fn set_probe(&self, probe: Option<Result<(), StoreError>>) {
        self.health().probe = probe;
    }

    /// Notes why a partition cannot move a file, or that it has no such problem any more.
    pub(crate) fn set_failed_move(&self, partition: PartitionId, description: Option<String>) {
        match description {
            Some(description) => self.health().failed_moves.insert(partition, description),
            None => self.health().failed_moves.remove(&partition),
        };
    }

    /// The present problems of this node, in words that can follow its name. There are at most three.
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
        let mut failed_moves = health.failed_moves.values();
        problems.extend(failed_moves.next().cloned());
        if let others @ 1.. = failed_moves.len() {
            problems.push(format!("cannot move the records of {others} more of its partitions: see its log"));
        }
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

/// A store whose requests are counted.
#[derive(Debug)]
struct MeasuredStore {
    inner: Result<Arc<dyn ObjectStore>, StoreError>,
    node: NodeStores,
    /// Whether it has records of topics. A failed read is then a problem of the node.
    serves_replicas: bool,
}

impl MeasuredStore {
    fn inner(&self) -> Result<&dyn ObjectStore, StoreError> {
        self.inner.as_deref().map_err(StoreError::clone)
    }
}

impl ObjectStore for MeasuredStore {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let bytes = body.len();
            let put = self.inner()?.put(key, body).await;
            self.node.count_request("put", put.as_ref().err());
            put.inspect(|()| self.node.count_bytes("upload", bytes))
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let got = self.inner()?.get(key, range).await;
            self.node.count_request("get", got.as_ref().err());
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
            match objects.next().await {
                Some(Ok(object)) => Some((Ok(object), Some(objects))),
                end => {
                    self.node.count_request("list", end.as_ref().and_then(|end| end.as_ref().err()));
                    Some((end?, None))
                }
            }
        });
        counted.fuse().boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        async move {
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
    use super::*;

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
