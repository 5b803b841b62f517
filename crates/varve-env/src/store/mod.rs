//! Object stores, for backups and remote storage.
//!
//! A [`StoreUrl`] is the address of a store, [`Stores`] opens it, and [`ObjectStore`] has its four operations. The crate
//! `varve-store` implements them for S3 and for directories. The feature `testing` adds `MemoryStores`, which
//! loses, delays, repeats and corrupts.

#[cfg(feature = "testing")]
mod memory;
mod url;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::fmt::{self, Debug};
use std::ops::Range;
use std::sync::Arc;

#[cfg(feature = "testing")]
pub use memory::{MemoryStores, StoreFaults};
pub use url::{StoreKind, StoreUrl};

/// How often `put_verified` writes an object that reads back differently.
const PUT_ATTEMPTS: usize = 3;

/// How much `put_verified` reads back with one request.
const READ_BACK_BYTES: usize = 8 << 20;

/// Opens stores by address.
pub trait Stores: Send + Sync + Debug {
    /// Returns the store at `url`. This is cheap and sends no request, so it does not show that the store works.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Invalid`] if the server's configuration for this kind of store is invalid.
    fn open(&self, url: &StoreUrl) -> Result<Arc<dyn ObjectStore>, StoreError>;
}

/// The objects below one address. Keys are relative to the address, and `/` separates their parts.
///
/// Each call ends, because it has timeouts and a bounded number of retries. A call that fails or is cancelled may still take
/// effect. The caller limits the number of concurrent calls.
pub trait ObjectStore: Send + Sync + Debug {
    /// Creates or replaces an object, atomically and durably, with one request.
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Reads a range of an object. Returns fewer bytes only if the object ends earlier, and never buffers more than the
    /// range. Fails with [`StoreErrorKind::NotFound`] if the object does not exist.
    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>>;

    /// Lists all objects below the directory `prefix`, at any depth and in any order. `prefix` has no trailing slash, and is
    /// empty for the whole store. A directory that does not exist is empty. The stream ends after an error.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>>;

    /// Deletes an object. Succeeds if it does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;
}

impl dyn ObjectStore + '_ {
    /// Writes an object, reads it back and compares. Writes it again if it is missing or differs.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Corrupt`] if it still differs after three attempts, or the error of a request. An object that was
    /// seen to differ is deleted if possible. After any error, an object that exists under `key` must not be trusted.
    pub async fn put_verified(&self, key: &str, body: Bytes) -> Result<(), StoreError> {
        let mut error = StoreError::new(
            StoreErrorKind::Corrupt,
            format!(
                "the store confirmed {key}, but does not return what was written; check the store and any proxy"
            ),
        );
        for attempt in 0..PUT_ATTEMPTS {
            match self.put_and_compare(key, &body).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failed) if attempt == 0 => return Err(failed),
                Err(failed) => {
                    error = failed;
                    break;
                }
            }
        }
        // Not between the attempts: a delayed deletion could remove the object of a later attempt.
        drop(self.delete(key).await);
        Err(error)
    }

    /// Writes an object, and returns whether it reads back unchanged.
    async fn put_and_compare(&self, key: &str, body: &Bytes) -> Result<bool, StoreError> {
        self.put(key, body.clone()).await?;
        self.contains(key, body).await
    }

    /// Whether an object exists, and has exactly these bytes.
    ///
    /// # Errors
    ///
    /// The error of [`ObjectStore::get`], unless the object is missing.
    pub async fn contains(&self, key: &str, body: &[u8]) -> Result<bool, StoreError> {
        // The last range reaches beyond the body, so that a longer object differs too.
        for start in (0..=body.len()).step_by(READ_BACK_BYTES) {
            let end = start + READ_BACK_BYTES;
            match self.get(key, start as u64..end as u64).await {
                Ok(piece) if piece == body[start..end.min(body.len())] => {}
                Err(error) if error.kind != StoreErrorKind::NotFound => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Reads a whole object.
    ///
    /// # Errors
    ///
    /// [`StoreErrorKind::Corrupt`] if it is larger than `max_bytes`, or the error of [`ObjectStore::get`].
    pub async fn get_all(&self, key: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        let body = self.get(key, 0..max_bytes.saturating_add(1)).await?;
        if body.len() as u64 > max_bytes {
            let message = format!("the object {key} is damaged: it is larger than {max_bytes} bytes");
            return Err(StoreError::new(StoreErrorKind::Corrupt, message));
        }
        Ok(body)
    }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The key, relative to the store's address (not to the listed prefix).
    pub key: String,
    /// The size of the object.
    pub size_bytes: u64,
    /// When it was last written, in milliseconds since the Unix epoch, by the store's clock.
    pub modified_ms: i64,
}

/// A failed operation on a store, or an invalid address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    /// What a caller can decide on.
    pub kind: StoreErrorKind,
    /// What happened, to which object, and what to do. It contains no secrets.
    pub message: String,
}

/// The classes of [`StoreError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreErrorKind {
    /// The object does not exist.
    NotFound,
    /// The credentials are missing or wrong, or lack a permission; or the store is full.
    Denied,
    /// The store is unreachable, slow or failing. A later attempt may succeed.
    Unavailable,
    /// The object does not have the expected content.
    Corrupt,
    /// The address, the bucket or the configuration is wrong.
    Invalid,
}

impl StoreError {
    /// Creates an error.
    #[must_use]
    pub fn new(kind: StoreErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for StoreError {}
