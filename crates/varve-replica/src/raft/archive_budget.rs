//! The limits for the work of a node on archive files, which all its replicas share.

use crate::settings::ARCHIVE_RATE_DEFAULT;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// Files of each [`Priority`] that a node fetches at the same time.
const FETCHES_MAX: usize = 2;
/// Files that a node uploads to backups, or builds for branches, at the same time. Each is in memory.
const UPLOADS_MAX: usize = 2;

/// Decides which work waits if the rate is not enough for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// A replica fetches a file that it should have. Until then, its records have fewer copies.
    Repair,
    /// Compaction, backups, moves and verification. They get what repairs leave.
    Background,
}

/// Limits the work of a node on archive files.
#[derive(Debug)]
pub(crate) struct ArchiveBudget {
    rate: Mutex<RateLimit>,
    repair_fetches: Semaphore,
    background_fetches: Semaphore,
    /// Has a permit for each file that may be uploaded to a backup, or built for a branch.
    pub(crate) uploads: Semaphore,
}

#[derive(Debug)]
struct RateLimit {
    bytes_per_second: u64,
    /// The time at which the limit allows more work.
    paid_at: Option<Instant>,
    /// The same, if only repairs count.
    repairs_paid_at: Option<Instant>,
}

impl Default for ArchiveBudget {
    fn default() -> Self {
        let rate = Mutex::new(RateLimit {
            bytes_per_second: ARCHIVE_RATE_DEFAULT,
            paid_at: None,
            repairs_paid_at: None,
        });
        Self {
            rate,
            repair_fetches: Semaphore::new(FETCHES_MAX),
            background_fetches: Semaphore::new(FETCHES_MAX),
            uploads: Semaphore::new(UPLOADS_MAX),
        }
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

    /// Has a permit for each file that may be fetched.
    pub(super) fn fetches(&self, priority: Priority) -> &Semaphore {
        match priority {
            Priority::Repair => &self.repair_fetches,
            Priority::Background => &self.background_fetches,
        }
    }

    /// Counts bytes that background work has read or written since `began`, and waits until they are within the limit.
    pub(crate) async fn spend(&self, bytes: u64, began: Instant) {
        self.spend_with(Priority::Background, bytes, began).await;
    }

    /// Like [`ArchiveBudget::spend`]. A repair only waits for other repairs, and background work waits for all.
    pub(super) async fn spend_with(&self, priority: Priority, bytes: u64, began: Instant) {
        let time = self.time_for(bytes);
        let pay = |paid_at: &mut Option<Instant>| *paid_at.insert(paid_at.unwrap_or(began).max(began) + time);
        let paid_at = {
            let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
            let all_paid_at = pay(&mut rate.paid_at);
            match priority {
                Priority::Repair => pay(&mut rate.repairs_paid_at),
                Priority::Background => all_paid_at,
            }
        };
        sleep_until(paid_at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_repair_gets_the_whole_rate_and_background_work_pays_for_it() {
        let budget = ArchiveBudget::default();
        budget.set_rate(1000);
        let start = Instant::now();
        let seconds_of_work = async |priority| {
            for _ in 0..100 {
                budget.spend_with(priority, 100, Instant::now()).await;
            }
            start.elapsed().as_secs()
        };
        let seconds = tokio::join!(seconds_of_work(Priority::Background), seconds_of_work(Priority::Repair));
        assert_eq!(seconds, (20, 10));
    }
}
