//! The limits for the work of a node on archive files, which all its replicas share.

use crate::settings::ARCHIVE_RATE_DEFAULT;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// Files that a node fetches at the same time.
const FETCHES_MAX: usize = 2;
/// Files that a node uploads to backups, or builds for branches, at the same time. Each is in memory.
const UPLOADS_MAX: usize = 2;

/// Limits the work of a node on archive files.
#[derive(Debug)]
pub(crate) struct ArchiveBudget {
    rate: Mutex<RateLimit>,
    /// Has a permit for each file that may be fetched.
    pub(super) fetches: Semaphore,
    /// Has a permit for each file that may be uploaded to a backup, or built for a branch.
    pub(crate) uploads: Semaphore,
}

#[derive(Debug)]
struct RateLimit {
    bytes_per_second: u64,
    /// The time at which the limit allows more work.
    paid_at: Option<Instant>,
}

impl Default for ArchiveBudget {
    fn default() -> Self {
        let rate = Mutex::new(RateLimit { bytes_per_second: ARCHIVE_RATE_DEFAULT, paid_at: None });
        Self { rate, fetches: Semaphore::new(FETCHES_MAX), uploads: Semaphore::new(UPLOADS_MAX) }
    }
}

impl ArchiveBudget {
    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        self.rate.lock().unwrap_or_else(PoisonError::into_inner).bytes_per_second = bytes_per_second.max(1);
    }

    /// The time that the rate limit requires for this many bytes.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        let bytes_per_second = self.rate.lock().unwrap_or_else(PoisonError::into_inner).bytes_per_second;
        Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second)
    }

    /// Counts bytes that were read or written since `began`, and waits until they are within the limit.
    pub(crate) async fn spend(&self, bytes: u64, began: Instant) {
        let time = self.time_for(bytes);
        let paid_at = {
            let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
            let paid_at = rate.paid_at.map_or(began, |paid_at| paid_at.max(began)) + time;
            *rate.paid_at.insert(paid_at)
        };
        sleep_until(paid_at).await;
    }
}
