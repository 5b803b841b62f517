//! Waits for records that a replica loads from a store.
//!
//! A read never waits for a store itself, because it has memory that reads of recent records need, and may have a place
//! on a connection to another node. It returns nothing, and its [`Reader`](super::Reader) waits afterwards.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use varve_replica::{CacheMiss, CachePin, LOAD_TIMEOUT, Partition, ReadError};
use varve_types::{ApiError, Reason};

use crate::local_topics::TopicPartition;

/// The pause before another node is asked again for records that it loads. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// The longest pause. The other node remembers a failed download for twice as long.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Reads at one position that may find their records not loaded.
const MISSES_MAX: u32 = 64;

/// The state of a reader whose next records are in a store.
#[derive(Debug, Default)]
pub(super) struct StoreWait {
    /// When a read has first missed the next records, and how many have; `None` unless the last read has.
    misses: Option<(Instant, u32)>,
    /// What the last read has missed, if the replica is on this node.
    local: Option<(Partition, CacheMiss)>,
    /// Keeps the loaded records for the next read.
    pin: Option<CachePin>,
}

impl StoreWait {
    /// Whether the last read has returned nothing because its records are being loaded.
    pub(super) fn is_loading(&self) -> bool {
        self.misses.is_some()
    }

    /// Converts the error of a read of this node's replica, and remembers what it has missed.
    pub(super) fn read_error(
        &mut self,
        target: &TopicPartition,
        replica: &Partition,
        error: ReadError,
    ) -> ApiError {
        if let ReadError::NotCached(miss) = &error {
            self.local = Some((replica.clone(), miss.clone()));
        }
        target.read_error(error)
    }

    /// Ends a read that has missed its records. `has_advanced` says whether it has passed offsets before.
    pub(super) fn record_miss(&mut self, has_advanced: bool) {
        self.pin = None;
        let (since, count) = self.misses.filter(|_| !has_advanced).unwrap_or_else(|| (Instant::now(), 0));
        self.misses = Some((since, count.saturating_add(1)));
    }

    /// Returns when the read should be repeated. May be cancelled.
    ///
    /// # Errors
    /// `STORE_UNAVAILABLE` if the store fails, or the records are not loaded in time.
    pub(super) async fn wait(&mut self, target: &TopicPartition) -> Result<(), ApiError> {
        let Some((since, count)) = self.misses else { return Ok(()) };
        if since.elapsed() >= LOAD_TIMEOUT || count > MISSES_MAX {
            let message =
                format!("{target}: the records were not loaded from the store in time: check the store");
            return Err(ApiError::new(Reason::StoreUnavailable, message));
        }
        match &self.local {
            Some((replica, miss)) => {
                self.pin = Some(replica.load(miss.clone()).await.map_err(|error| target.read_error(error))?);
                self.local = None;
            }
            None => sleep(PAUSE_MIN.saturating_mul(2_u32.saturating_pow(count - 1)).min(PAUSE_MAX)).await,
        }
        Ok(())
    }
}
