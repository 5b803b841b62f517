//! Shares one read between concurrent callers.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use varve_types::ApiError;

use crate::limits::{METADATA_READ_INTERVAL, METADATA_TIMEOUT};

/// The result of a read; `None` if it took longer than [`METADATA_TIMEOUT`].
type Outcome = Option<Result<(), ApiError>>;

/// Shares reads between concurrent callers. Each caller gets the result of a read that began after its call. Reads run
/// one after another, and begin at least [`METADATA_READ_INTERVAL`] apart, however many callers there are.
#[derive(Debug, Default)]
pub(super) struct SharedRead {
    /// The number of calls so far.
    calls: AtomicU64,
    last: Mutex<Option<Read>>,
}

#[derive(Debug)]
struct Read {
    began: Instant,
    /// The number of calls before it began. Their callers get its result.
    calls_before: u64,
    outcome: Outcome,
}

impl SharedRead {
    /// Runs the read, or waits for one that another caller begins after this call. Returns `None` if earlier reads, or
    /// this one, take longer than [`METADATA_TIMEOUT`].
    pub(super) async fn run(&self, read: impl Future<Output = Result<(), ApiError>>) -> Outcome {
        let earlier_calls = self.calls.fetch_add(1, Ordering::AcqRel);
        let mut last = timeout(METADATA_TIMEOUT, self.last.lock()).await.ok()?;
        if let Some(last) = &*last {
            let began_after_this_call = last.calls_before > earlier_calls;
            if began_after_this_call {
                return last.outcome.clone();
            }
            sleep_until(last.began + METADATA_READ_INTERVAL).await;
        }
        let began = Instant::now();
        let calls_before = self.calls.load(Ordering::Acquire);
        // The read has the full time, however long this caller has waited. Otherwise, after one slow read, each of the
        // waiting callers would begin one that it has no time to complete.
        let outcome = timeout(METADATA_TIMEOUT, read).await.ok();
        *last = Some(Read { began, calls_before, outcome: outcome.clone() });
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{join, join_all, pending};
    use std::time::Duration;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_read_that_begins_after_their_calls() {
        let shared = SharedRead::default();
        let reads = AtomicU64::new(0);
        let call = || async {
            let before = reads.load(Ordering::Relaxed);
            let read = async {
                reads.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_millis(1)).await;
                Ok(())
            };
            shared.run(read).await.unwrap().unwrap();
            assert!(reads.load(Ordering::Relaxed) > before, "it began after the call");
        };
        let since = Instant::now();
        // The first begins at once, and all others wait for the second.
        join_all((0..1_000).map(|_| call())).await;
        assert_eq!(reads.load(Ordering::Relaxed), 2);
        assert!(since.elapsed() >= METADATA_READ_INTERVAL);
        for _ in 0..5 {
            call().await;
        }
        assert_eq!(reads.load(Ordering::Relaxed), 7);
        assert!(since.elapsed() >= 6 * METADATA_READ_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn caller_that_has_waited_for_a_slow_read_has_time_for_its_own() {
        let shared = SharedRead::default();
        let slow = shared.run(pending());
        let next = async {
            sleep(Duration::from_millis(1)).await;
            let read = async {
                sleep(METADATA_TIMEOUT / 2).await;
                Ok(())
            };
            shared.run(read).await
        };
        let outcomes = timeout(3 * METADATA_TIMEOUT, join(slow, next)).await.expect("both calls end");
        assert_eq!(outcomes, (None, Some(Ok(()))));
    }
}
