//! Object stores: Amazon S3 and servers with its protocol, and directories.
//!
//! [`CloudStores`] implements the interface [`varve_env::store`] with the crate `object_store`, and adds three things:
//!
//! - **Isolation.** All work runs on threads of this crate, which start with the first request. Hashing and encrypting a
//!   large object delays no other task of the server, and a hanging mount takes none of its threads for disk I/O.
//! - **Timeouts** that grow with the size of a transfer.
//! - **Errors in words**, without secrets (`explain.rs`).
//!
//! `client.rs` finds the credentials. This crate must not know what the objects contain. Start reading at `Store::run`.

mod client;
mod directory;
mod explain;

use bytes::Bytes;
use client::{Client, Variables};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectMeta, ObjectStoreExt};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::runtime::{self, Runtime};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use varve_env::store::{Object, ObjectStore, StoreError, StoreErrorKind, StoreKind, StoreUrl, Stores};

/// How long a store may take to answer, retries included, apart from the time for a body.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest transfer that does not time out. It allows 9 minutes for 64 MiB.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// The greatest allocation that is made for a body before it has arrived.
const PREALLOCATION_BYTES_MAX: u64 = 128 << 20;

/// Calls in progress on one store. Callers have lower limits. This one bounds the threads that a hanging mount can take.
const CALLS_MAX: usize = 64;

/// With this many stores in the cache, the unused ones are dropped.
const CACHED_STORES_MAX: usize = 16;

/// How many entries of a listing pass between threads at a time.
const LISTING_CHUNK: usize = 1000;

/// The real stores. The default takes credentials from the environment of the process.
#[derive(Debug, Default)]
pub struct CloudStores {
    variables: Variables,
    cache: Mutex<BTreeMap<StoreUrl, Arc<Store>>>,
}

impl CloudStores {
    /// Stores that take the settings for S3 from these variables, in place of the environment of the process.
    #[must_use]
    pub fn with_variables(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { variables: Variables::fixed(variables), cache: Mutex::default() }
    }
}

impl Stores for CloudStores {
    fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= CACHED_STORES_MAX {
            cache.retain(|_, store| {
                Arc::strong_count(store) > 1 || store.calls.available_permits() < CALLS_MAX
            });
        }
        let store = cache.entry(url.clone()).or_insert_with(|| {
            let calls = Arc::new(Semaphore::new(CALLS_MAX));
            Arc::new(Store {
                url: url.clone(),
                variables: self.variables.clone(),
                client: Mutex::default(),
                calls,
            })
        });
        Ok(store.clone())
    }
}

struct Store {
    url: StoreUrl,
    variables: Variables,
    /// Built for the first call, and again after access was denied, because a file with credentials may have changed.
    client: Mutex<Option<Client>>,
    calls: Arc<Semaphore>,
}

/// What a call does, for its errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write,
    Read,
    List,
    Delete,
}

impl Store {
    /// Runs `work` on the threads of this crate, for at most `time_max`.
    async fn run<T: Send + 'static>(
        &self,
        action: Action,
        time_max: Duration,
        work: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let runtime = store_runtime()?;
        // A system call cannot be cancelled, so work on a directory keeps its permit until it has ended.
        let can_cancel = self.url.kind() != StoreKind::Directory;
        let outcome = timeout(time_max, async {
            let permit = self.calls.clone().acquire_owned().await.ok()?;
            let (mut sender, outcome) = oneshot::channel();
            runtime.spawn(async move {
                tokio::select! {
                    outcome = work => drop(sender.send(outcome)),
                    () = sender.closed(), if can_cancel => {}
                }
                drop(permit);
            });
            outcome.await.ok()
        });
        let Ok(Some(outcome)) = outcome.await else {
            let problem =
                format!("no answer within {} s; check the store and the network", time_max.as_secs());
            return Err(StoreError::new(StoreErrorKind::Unavailable, problem));
        };
        outcome.map_err(|error| explain::failed_request(self.url.kind(), action, &error))
    }

    /// Returns the client, and the path of `key` for it.
    async fn locate(&self, action: Action, key: &str) -> Result<(Client, Path), StoreError> {
        let path = Path::parse(self.url.join(key).path())
            .map_err(|_| StoreError::new(StoreErrorKind::Invalid, "the key is invalid"))?;
        if let Some(client) = self.cached_client().clone() {
            return Ok((client, path));
        }
        // This reads certificates and credentials from files.
        let url = self.url.clone();
        let variables = self.variables.clone();
        let client =
            self.run(action, ANSWER_TIMEOUT, async move { Ok(client::build(&url, &variables)) }).await??;
        *self.cached_client() = Some(client.clone());
        Ok((client, path))
    }

    fn cached_client(&self) -> MutexGuard<'_, Option<Client>> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes the error of a call with its action and its object.
    fn failed(&self, action: Action, key: &str, error: StoreError) -> StoreError {
        if error.kind == StoreErrorKind::Denied {
            *self.cached_client() = None;
        }
        let verb = match action {
            Action::Write => "write",
            Action::Read => "read",
            Action::List => "list",
            Action::Delete => "delete",
        };
        StoreError::new(error.kind, format!("cannot {verb} {}: {error}", self.url.join(key)))
    }

    /// Makes the key of a listed object relative to the store's address.
    fn relative(&self, object: Object) -> Option<Object> {
        let key = match self.url.path() {
            "" => object.key,
            root => object.key.strip_prefix(root)?.strip_prefix('/')?.to_owned(),
        };
        Some(Object { key, ..object })
    }
}

impl ObjectStore for Store {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        let put = async move {
            let (client, path) = self.locate(Action::Write, key).await?;
            let time_max = time_for(body.len() as u64);
            if self.url.kind() == StoreKind::Directory {
                return self.run(Action::Write, time_max, directory::put(path, body)).await;
            }
            self.run(Action::Write, time_max, async move { client.put(&path, body.into()).await.map(drop) })
                .await
        };
        Box::pin(put.map_err(move |error| self.failed(Action::Write, key, error)))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let get = async move {
            let (client, path) = self.locate(Action::Read, key).await?;
            let Some(answer) =
                self.run(Action::Read, ANSWER_TIMEOUT, request_range(client, path, range)).await?
            else {
                return Ok(Bytes::new());
            };
            let size_bytes = answer.range.end.saturating_sub(answer.range.start);
            self.run(Action::Read, time_for(size_bytes), read_body(answer, size_bytes)).await
        };
        Box::pin(get.map_err(move |error| self.failed(Action::Read, key, error)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>> {
        let entries = self.locate(Action::List, prefix).map_ok(move |(client, path)| {
            let chunks = if self.url.kind() == StoreKind::Directory {
                directory::list(&path)
            } else {
                let objects = client.list(Some(&path)).map_ok(object_of);
                objects.try_chunks(LISTING_CHUNK).map_err(|error| error.1).boxed()
            };
            let chunks = stream::try_unfold(chunks, move |mut chunks| {
                let next = async move { Ok(chunks.try_next().await?.map(|chunk| (chunk, chunks))) };
                self.run(Action::List, ANSWER_TIMEOUT, next)
            });
            chunks.map_ok(move |chunk| {
                stream::iter(chunk.into_iter().filter_map(move |object| self.relative(object))).map(Ok)
            })
        });
        entries
            .try_flatten_stream()
            .try_flatten()
            .map_err(move |error| self.failed(Action::List, prefix, error))
            .boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        let delete = async move {
            let (client, path) = self.locate(Action::Delete, key).await?;
            match self.run(Action::Delete, ANSWER_TIMEOUT, async move { client.delete(&path).await }).await {
                Err(error) if error.kind == StoreErrorKind::NotFound => Ok(()),
                outcome => outcome,
            }
        };
        Box::pin(delete.map_err(move |error| self.failed(Action::Delete, key, error)))
    }
}

/// Without the client, which has the credentials.
impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Store").field(&self.url).finish()
    }
}

/// The threads for all stores of the process. They are never joined, so a hanging mount does not delay a shutdown.
fn store_runtime() -> Result<&'static Runtime, StoreError> {
    static RUNTIME: OnceLock<std::io::Result<Runtime>> = OnceLock::new();
    let build =
        || runtime::Builder::new_multi_thread().worker_threads(2).thread_name("store").enable_all().build();
    RUNTIME.get_or_init(build).as_ref().map_err(|error| {
        StoreError::new(
            StoreErrorKind::Unavailable,
            format!("cannot start threads: {error}; restart the server"),
        )
    })
}

fn object_of(meta: ObjectMeta) -> Object {
    Object {
        key: meta.location.into(),
        size_bytes: meta.size,
        modified_ms: meta.last_modified.timestamp_millis(),
    }
}

fn time_for(size_bytes: u64) -> Duration {
    ANSWER_TIMEOUT + Duration::from_secs(size_bytes / BYTES_PER_SECOND_MIN)
}

/// Requests a range. Returns `None` if the object has no bytes in it.
async fn request_range(
    client: Client,
    path: Path,
    range: Range<u64>,
) -> object_store::Result<Option<GetResult>> {
    if range.is_empty() {
        return client.head(&path).await.map(|_| None);
    }
    // Stores parse the end of a range as a signed number.
    let bounded = range.start..range.end.min(i64::MAX as u64);
    match client.get_opts(&path, GetOptions::new().with_range(Some(bounded))).await {
        Err(error) if explain::is_about_range(&error) && client.head(&path).await?.size <= range.start => {
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// Reads a body of exactly `size_bytes`. `GetResult::bytes` would buffer whatever a server sends.
async fn read_body(answer: GetResult, size_bytes: u64) -> object_store::Result<Bytes> {
    let broken = |problem: &str| object_store::Error::Generic { store: "HTTP", source: problem.into() };
    let GetResultPayload::Stream(mut pieces) = answer.payload else { return answer.bytes().await };
    let mut body = Vec::with_capacity(size_bytes.min(PREALLOCATION_BYTES_MAX) as usize);
    while let Some(piece) = timeout(ANSWER_TIMEOUT, pieces.try_next())
        .await
        .map_err(|_| broken("the store has stopped sending"))??
    {
        if (body.len() + piece.len()) as u64 > size_bytes {
            return Err(broken("the store sends more than the requested range"));
        }
        body.extend_from_slice(&piece);
    }
    if body.len() as u64 == size_bytes { Ok(body.into()) } else { Err(broken("the answer is incomplete")) }
}
