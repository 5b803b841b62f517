//! The object stores as one node sees them. Without its mount, a node finds an empty directory on its own disk.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use varve_env::store::{MemoryStores, Object, ObjectStore, StoreError, StoreUrl, Stores};

#[derive(Debug)]
pub(super) struct Mount {
    shared: MemoryStores,
    /// No other node sees these.
    private: MemoryStores,
    is_lost: Arc<AtomicBool>,
}

impl Mount {
    pub(super) fn new(shared: MemoryStores, private: MemoryStores) -> Self {
        Self { shared, private, is_lost: Arc::default() }
    }

    /// Also affects the stores that are open.
    pub(super) fn set_lost(&self, is_lost: bool) {
        self.is_lost.store(is_lost, Ordering::Relaxed);
    }
}

impl Stores for Mount {
    fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let shared = self.shared.open(url)?;
        let private = self.private.open(url)?;
        Ok(Arc::new(MountedStore { shared, private, is_lost: Arc::clone(&self.is_lost) }))
    }
}

#[derive(Debug)]
struct MountedStore {
    shared: Arc<dyn ObjectStore>,
    private: Arc<dyn ObjectStore>,
    is_lost: Arc<AtomicBool>,
}

impl MountedStore {
    fn current(&self) -> &dyn ObjectStore {
        if self.is_lost.load(Ordering::Relaxed) { &*self.private } else { &*self.shared }
    }
}

impl ObjectStore for MountedStore {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.current().put(key, body)
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        self.current().get(key, range)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>> {
        self.current().list(prefix)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        self.current().delete(key)
    }
}
