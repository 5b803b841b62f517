//! Shares one read between concurrent callers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

/// Shares reads between concurrent callers. Each caller gets the result of a read that began after its call. Reads run
/// one after another, however many callers there are.
#[derive(Debug)]
pub struct SharedRead<T> {
    interval: Duration,
    /// The number of calls so far.
    calls: AtomicU64,
    /// Locked while a read is in progress.
    last: Mutex<Option<Read<T>>>,
}

#[derive(Debug)]
struct Read<T> {
    began: Instant,
    /// The number of calls before it began. Their callers get its result.
    calls_before: u64,
    result: T,
}

impl<T> Default for SharedRead<T> {
    fn default() -> Self {
        Self::with_interval(Duration::ZERO)
    }
}

impl<T> SharedRead<T> {
    /// Lets reads begin at least `interval` apart.
    #[must_use]
    pub fn with_interval(interval: Duration) -> Self {
        Self { interval, calls: AtomicU64::new(0), last: Mutex::new(None) }
    }
}

impl<T: Clone> SharedRead<T> {
    /// Runs the read, or waits for one that another caller begins after this call.
    pub async fn run(&self, read: impl Future<Output = T>) -> T {
        let earlier_calls = self.calls.fetch_add(1, Ordering::AcqRel);
        self.run_locked(self.last.lock().await, earlier_calls, read).await
    }

    async fn run_locked(
        &self,
        mut last: MutexGuard<'_, Option<Read<T>>>,
        earlier_calls: u64,
        read: impl Future<Output = T>,
    ) -> T {
        if let Some(last) = last.as_ref().filter(|last| last.calls_before > earlier_calls) {
            return last.result.clone();
        }
        let allowed_at = last.as_ref().map(|last| last.began + self.interval);
        // A timer can take a millisecond even if its time has passed.
        if let Some(allowed_at) = allowed_at.filter(|allowed_at| *allowed_at > Instant::now()) {
            sleep_until(allowed_at).await;
        }
        let began = Instant::now();
        let calls_before = self.calls.load(Ordering::Acquire);
        let result = read.await;
        *last = Some(Read { began, calls_before, result: result.clone() });
        result
    }
}

impl<T: Clone> SharedRead<Option<T>> {
    /// As [`SharedRead::run`], but returns `None` if earlier reads, or this one, take longer than `time_max`.
    pub async fn run_within(&self, time_max: Duration, read: impl Future<Output = T>) -> Option<T> {
        let earlier_calls = self.calls.fetch_add(1, Ordering::AcqRel);
        let last = timeout(time_max, self.last.lock()).await.ok()?;
        // The read has the full time, however long this caller has waited. Otherwise, after one slow read, each of the
        // waiting callers would begin one that it has no time to complete.
        self.run_locked(last, earlier_calls, async { timeout(time_max, read).await.ok() }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{join, join_all, pending};
    use tokio::time::sleep;

    const INTERVAL: Duration = Duration::from_millis(10);
    const TIME_MAX: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_read_that_begins_after_their_calls() {
        let shared = SharedRead::with_interval(INTERVAL);
        let reads = AtomicU64::new(0);
        let call = || async {
            let before = reads.load(Ordering::Relaxed);
            let read = async {
                reads.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_millis(1)).await;
            };
            shared.run(read).await;
            assert!(reads.load(Ordering::Relaxed) > before, "it began after the call");
        };
        let since = Instant::now();
        // The first begins at once, and all others wait for the second.
        join_all((0..1_000).map(|_| call())).await;
        assert_eq!(reads.load(Ordering::Relaxed), 2);
        assert!(since.elapsed() >= INTERVAL);
        for _ in 0..5 {
            call().await;
        }
        assert_eq!(reads.load(Ordering::Relaxed), 7);
        assert!(since.elapsed() >= 6 * INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn caller_that_has_waited_for_a_slow_read_has_time_for_its_own() {
        let shared = SharedRead::default();
        let slow = shared.run_within(TIME_MAX, pending());
        let next = async {
            sleep(Duration::from_millis(1)).await;
            let read = async {
                sleep(TIME_MAX / 2).await;
            };
            shared.run_within(TIME_MAX, read).await
        };
        let outcomes = timeout(3 * TIME_MAX, join(slow, next)).await.expect("both calls end");
        assert_eq!(outcomes, (None, Some(())));
    }
}
