//! Stores in memory, with fault injection.

use super::{Object, ObjectStore, StoreError, StoreErrorKind, StoreUrl, Stores};
use crate::{Entropy, SeededEntropy, WallClock};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryFutureExt};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A call to a store that hangs fails after this time, like a real call with its timeout.
const HANG_MAX: Duration = Duration::from_secs(60);

/// How often a hanging call looks at the faults. It polls, because the hosts of a simulation have separate runtimes.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The latest time after a call at which it takes effect again.
const REPEAT_DELAY_MAX: Duration = Duration::from_secs(5);

/// The bits of a byte that are flipped in stored objects, and in reads. They differ, so that a read never undoes damage.
const STORED_BITS: Range<u64> = 0..4;
const READ_BITS: Range<u64> = 4..8;

/// The faults of [`MemoryStores`]. Numbers are probabilities for each call, from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StoreFaults {
    /// Calls fail after `delay_max`.
    pub down: bool,
    /// Calls wait until this is switched off, and fail after 60 s.
    pub hangs: bool,
    /// Puts and deletions are denied.
    pub read_only: bool,
    /// A call fails, before or after its effect.
    pub fail: f64,
    /// A put is acknowledged, but not stored.
    pub lose: f64,
    /// A put stores, or a get returns, a flipped bit.
    pub corrupt: f64,
    /// A put or delete takes effect again, up to 5 s later.
    pub repeat: f64,
    /// Each call takes a random time up to this.
    pub delay_max: Duration,
}

/// Stores in memory, for any address. Clones share their objects and faults. The seed and the order of calls determine all
/// faults.
#[derive(Clone)]
pub struct MemoryStores(Arc<Shared>);

struct Shared {
    entropy: SeededEntropy,
    clock: Arc<dyn WallClock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Content and modification time, by `full_name`.
    objects: BTreeMap<String, (Bytes, i64)>,
    faults: StoreFaults,
    bytes_put: u64,
}

impl MemoryStores {
    /// Creates empty stores without faults. `clock` gives objects their modification times.
    #[must_use]
    pub fn new(seed: u64, clock: Arc<dyn WallClock>) -> Self {
        Self(Arc::new(Shared { entropy: SeededEntropy::new(seed), clock, state: Mutex::default() }))
    }

    /// Replaces the faults of all stores.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.state().faults = faults;
    }

    /// The objects below `url`, ordered by key.
    #[must_use]
    pub fn objects(&self, url: &StoreUrl) -> Vec<Object> {
        let root = full_name(url, "");
        let state = self.state();
        let objects = state.objects.range(root.clone()..).map_while(|(name, (body, modified_ms))| {
            let key = name.strip_prefix(&root)?.to_owned();
            Some(Object { key, size_bytes: body.len() as u64, modified_ms: *modified_ms })
        });
        objects.collect()
    }

    /// The content of an object, without any faults.
    #[must_use]
    pub fn contents(&self, url: &StoreUrl, key: &str) -> Option<Bytes> {
        self.state().objects.get(&full_name(url, key)).map(|(body, _)| body.clone())
    }

    /// Flips a random bit of an object, if it exists.
    pub fn corrupt(&self, url: &StoreUrl, key: &str) {
        if let Some((body, _)) = self.state().objects.get_mut(&full_name(url, key)) {
            *body = self.flip_bit(body, STORED_BITS);
        }
    }

    /// Removes an object, if it exists.
    pub fn remove(&self, url: &StoreUrl, key: &str) {
        self.write(full_name(url, key), None);
    }

    /// Makes all objects older.
    pub fn age(&self, by: Duration) {
        let by_ms = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        for (_, modified_ms) in self.state().objects.values_mut() {
            *modified_ms = modified_ms.saturating_sub(by_ms);
        }
    }

    /// The total size of all puts that have reached a store.
    #[must_use]
    pub fn bytes_put(&self) -> u64 {
        self.state().bytes_put
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn faults(&self) -> StoreFaults {
        self.state().faults
    }

    fn happens(&self, probability: f64) -> bool {
        const STEPS: u32 = 1 << 30;
        probability > 0.0 && (self.0.entropy.below(STEPS.into()) as f64) < probability * f64::from(STEPS)
    }

    fn time_up_to(&self, max: Duration) -> Duration {
        Duration::from_micros(self.0.entropy.below(u64::try_from(max.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Flips one of these bits in one byte.
    fn flip_bit(&self, body: &[u8], bits: Range<u64>) -> Bytes {
        let mut body = body.to_vec();
        let position = self.0.entropy.below(body.len() as u64) as usize;
        if let Some(byte) = body.get_mut(position) {
            *byte ^= 1 << (bits.start + self.0.entropy.below(bits.end - bits.start));
        }
        body.into()
    }

    /// Stores an object, or deletes it if there is no body.
    fn write(&self, name: String, body: Option<Bytes>) {
        match body {
            Some(body) => self.state().objects.insert(name, (body, self.0.clock.now_unix_ms())),
            None => self.state().objects.remove(&name),
        };
    }

    /// Like a request that a client has given up and sent again, and that still arrives.
    fn maybe_repeat(&self, name: String, body: Option<Bytes>) {
        if self.happens(self.faults().repeat) {
            let stores = self.clone();
            let delay = self.time_up_to(REPEAT_DELAY_MAX);
            drop(tokio::spawn(async move {
                sleep(delay).await;
                stores.write(name, body);
            }));
        }
    }
}

impl fmt::Debug for MemoryStores {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MemoryStores").finish_non_exhaustive()
    }
}

impl Stores for MemoryStores {
    fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(Arc::new(MemoryStore { stores: self.clone(), url: url.clone() }))
    }
}

/// The name of an object among those of all stores.
fn full_name(url: &StoreUrl, key: &str) -> String {
    let directory = url.as_str().split('?').next().unwrap_or_default();
    format!("{} {directory}/{key}", url.endpoint().unwrap_or_default())
}

#[derive(Debug)]
struct MemoryStore {
    stores: MemoryStores,
    url: StoreUrl,
}

impl MemoryStore {
    /// Runs `effect` with the delays and failures that all calls have.
    async fn call<T>(&self, key: &str, effect: impl FnOnce(StoreFaults) -> T) -> Result<T, StoreError> {
        let stores = &self.stores;
        let unavailable = |problem| self.error(StoreErrorKind::Unavailable, key, problem);
        let deadline = Instant::now() + HANG_MAX;
        while stores.faults().hangs {
            if Instant::now() >= deadline {
                return Err(unavailable("the store does not answer"));
            }
            sleep(HANG_POLL_INTERVAL).await;
        }
        let faults = stores.faults();
        if !faults.delay_max.is_zero() {
            sleep(if faults.down { faults.delay_max } else { stores.time_up_to(faults.delay_max) }).await;
        }
        if faults.down {
            return Err(unavailable("cannot connect to the store"));
        }
        if stores.happens(faults.fail) {
            if stores.happens(0.5) {
                effect(faults);
            }
            return Err(unavailable("the request has failed"));
        }
        Ok(effect(faults))
    }

    /// As [`MemoryStore::call`], for a put or a deletion.
    async fn change(&self, key: &str, effect: impl FnOnce(StoreFaults)) -> Result<(), StoreError> {
        if self.stores.faults().read_only {
            return Err(self.error(StoreErrorKind::Denied, key, "access is denied"));
        }
        self.call(key, effect).await
    }

    fn error(&self, kind: StoreErrorKind, key: &str, problem: &str) -> StoreError {
        StoreError::new(kind, format!("{}: {problem}", self.url.join(key)))
    }
}

impl ObjectStore for MemoryStore {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        let stores = &self.stores;
        Box::pin(self.change(key, move |faults| {
            stores.state().bytes_put += body.len() as u64;
            if stores.happens(faults.lose) {
                return;
            }
            // Only an intact put is repeated. Otherwise no client could rely on what it has read back.
            let name = full_name(&self.url, key);
            let stored = if stores.happens(faults.corrupt) {
                stores.flip_bit(&body, STORED_BITS)
            } else {
                body.clone()
            };
            stores.write(name.clone(), Some(stored));
            stores.maybe_repeat(name, Some(body));
        }))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let stores = &self.stores;
        let read = self.call(key, move |faults| {
            let (body, _) = stores.state().objects.get(&full_name(&self.url, key))?.clone();
            let end = range.end.min(body.len() as u64);
            let part = body.slice(range.start.min(end) as usize..end as usize);
            Some(if stores.happens(faults.corrupt) { stores.flip_bit(&part, READ_BITS) } else { part })
        });
        let not_found = move || self.error(StoreErrorKind::NotFound, key, "the object does not exist");
        read.map(move |part| part?.ok_or_else(not_found)).boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>> {
        let listing = self.call(prefix, move |_| {
            let directory = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
            let mut objects = self.stores.objects(&self.url);
            objects.retain(|object| object.key.starts_with(&directory));
            // Callers must not rely on an order.
            objects.reverse();
            stream::iter(objects).map(Ok)
        });
        listing.try_flatten_stream().boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(self.change(key, move |_| {
            self.stores.remove(&self.url, key);
            self.stores.maybe_repeat(full_name(&self.url, key), None);
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ManualClock;

    const BODY: Bytes = Bytes::from_static(b"records");

    fn open(seed: u64, faults: StoreFaults) -> (MemoryStores, Arc<dyn ObjectStore>) {
        let stores = MemoryStores::new(seed, Arc::new(ManualClock::new(0)));
        stores.set_faults(faults);
        let store = stores.open(&"s3://bucket/prefix".parse().unwrap()).unwrap();
        (stores, store)
    }

    #[tokio::test(start_paused = true)]
    async fn a_verified_put_is_stored_whatever_the_faults() {
        let faults =
            StoreFaults { fail: 0.1, lose: 0.3, corrupt: 0.3, repeat: 0.5, ..StoreFaults::default() };
        let mut successes = 0;
        for seed in 0..200 {
            let (stores, store) = open(seed, faults);
            if store.put_verified("key", BODY).await.is_ok() {
                successes += 1;
                stores.set_faults(StoreFaults::default());
                sleep(2 * REPEAT_DELAY_MAX).await;
                assert_eq!(store.get_all("key", 100).await, Ok(BODY), "seed {seed}");
            }
        }
        assert!((50..200).contains(&successes), "{successes}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_that_stays_wrong_is_deleted() {
        let (stores, store) = open(1, StoreFaults { corrupt: 1.0, ..StoreFaults::default() });
        let error = store.put_verified("key", vec![0; 1 << 16].into()).await.unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::Corrupt);
        assert_eq!(stores.objects(&"s3://bucket".parse().unwrap()), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_put_brings_a_deleted_object_back() {
        let (stores, store) = open(1, StoreFaults { repeat: 1.0, ..StoreFaults::default() });
        store.put("key", BODY).await.unwrap();
        stores.set_faults(StoreFaults::default());
        store.delete("key").await.unwrap();
        sleep(2 * REPEAT_DELAY_MAX).await;
        assert_eq!(store.get_all("key", 100).await, Ok(BODY));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_call_ends_with_the_fault_or_after_a_minute() {
        let (stores, store) = open(1, StoreFaults { hangs: true, ..StoreFaults::default() });
        let began = Instant::now();
        assert_eq!(store.put("key", BODY).await.unwrap_err().kind, StoreErrorKind::Unavailable);
        assert!(began.elapsed() >= HANG_MAX);

        let heal = async {
            sleep(HANG_MAX / 2).await;
            stores.set_faults(StoreFaults::default());
        };
        assert_eq!(tokio::join!(store.put("key", BODY), heal).0, Ok(()));
    }
}
