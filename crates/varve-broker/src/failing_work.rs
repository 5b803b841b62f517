//! Background work that fails for single partitions. It backs off, lets the other partitions go first, and is reported
//! in the health of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use varve_env::LogLimiter;
use varve_types::PartitionId;

/// The longest pause after a failure, in intervals between two rounds. The pause doubles up to this.
const PAUSE_INTERVALS_MAX: u32 = 8;

/// Work that has failed this often in a row is a problem of the cluster.
const PROBLEM_FAILURES: u32 = 3;

/// A task that works on one partition after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Retention,
    Compaction,
    /// Merges of small files, and the erasure of deleted records.
    Tidying,
    /// Moves of files that can need the cluster's store.
    StoreMoves,
    /// Moves of files to the disks, from a backup or from the tail.
    DiskMoves,
    Verification,
}

/// The partitions for which the background work of this node has last failed. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailingWork(Arc<Mutex<BTreeMap<Work, Failures>>>);

#[derive(Debug, Default)]
struct Failures {
    partitions: BTreeMap<PartitionId, Failure>,
    log: LogLimiter,
}

#[derive(Debug)]
struct Failure {
    /// The attempts that have failed in a row.
    count: u32,
    retry_at: Instant,
    description: String,
}

impl FailingWork {
    /// The handle for the task that does `work` in rounds, with this time between two of them.
    pub(crate) fn backoff(&self, work: Work, interval: Duration) -> Backoff {
        Backoff { all: self.clone(), work, interval }
    }

    /// Describes the work that keeps failing, in words that can follow the name of the node.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.lock().values().filter_map(|failures| failures.describe(PROBLEM_FAILURES)).collect()
    }

    /// Likewise for the moves of files, from their first failure on. A restore or an upload waits for them.
    pub(crate) fn failed_moves(&self) -> Vec<String> {
        let all = self.lock();
        [Work::StoreMoves, Work::DiskMoves].iter().filter_map(|work| all.get(work)?.describe(1)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Work, Failures>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Failures {
    /// Describes the first partition that has failed at least this often, and counts the others.
    fn describe(&self, count_min: u32) -> Option<String> {
        let mut failures = self.partitions.values().filter(|failure| failure.count >= count_min);
        let first = &failures.next()?.description;
        Some(match failures.count() {
            0 => first.clone(),
            others => format!("{first} (the same work fails for {others} more of its partitions)"),
        })
    }
}

/// Decides which partitions a task tries next.
#[derive(Debug)]
pub(crate) struct Backoff {
    all: FailingWork,
    work: Work,
    interval: Duration,
}

impl Backoff {
    /// The partitions to try in this round, of those that may need the work. Forgets the failures of all others.
    ///
    /// Partitions that have failed come last, if their pause is over, and in the order in which they became due. An
    /// attempt can take long to fail, so the round ends once these have taken an interval.
    pub(crate) fn round(&self, mut ids: Vec<PartitionId>) -> impl Iterator<Item = PartitionId> + use<> {
        let mut due = Vec::new();
        self.with_failures(|Failures { partitions, .. }| {
            let failed: BTreeSet<_> = ids.extract_if(.., |id| partitions.contains_key(id)).collect();
            partitions.retain(|id, _| failed.contains(id));
            due.extend(partitions.iter().map(|(id, failure)| (failure.retry_at, *id)));
        });
        due.retain(|(retry_at, _)| *retry_at <= Instant::now());
        due.sort_unstable();
        let interval = self.interval;
        let mut first_retry = None;
        let has_time = move |_: &PartitionId| {
            let now = Instant::now();
            now <= *first_retry.get_or_insert(now) + interval
        };
        ids.into_iter().chain(due.into_iter().map(|(_, id)| id).take_while(has_time))
    }

    /// The partitions whose last attempt has failed.
    pub(crate) fn failed_partitions(&self) -> Vec<PartitionId> {
        self.with_failures(|failures| failures.partitions.keys().copied().collect())
    }

    /// Notes that the work on a partition has succeeded, or is not needed.
    pub(crate) fn succeeded(&self, id: PartitionId) {
        self.with_failures(|failures| failures.partitions.remove(&id));
    }

    /// Notes and logs a failure. The description names the partition, and can follow the name of the node.
    pub(crate) fn failed(&self, id: PartitionId, description: String) {
        self.with_failures(|failures| {
            if let Some(skipped) = failures.log.record() {
                tracing::warn!(skipped, "{description}");
            }
            let before = failures.partitions.get(&id).map_or(0, |failure| failure.count);
            let pause = self.interval * 2_u32.saturating_pow(before).min(PAUSE_INTERVALS_MAX);
            let count = before.saturating_add(1);
            failures.partitions.insert(id, Failure { count, retry_at: Instant::now() + pause, description });
        });
    }

    fn with_failures<T>(&self, access: impl FnOnce(&mut Failures) -> T) -> T {
        access(self.all.lock().entry(self.work).or_default())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    fn ids(numbers: &[u64]) -> Vec<PartitionId> {
        numbers.iter().copied().map(PartitionId::new).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_keeps_failing_backs_off_and_is_reported_until_it_succeeds() {
        let all = FailingWork::default();
        let backoff = all.backoff(Work::Compaction, INTERVAL);
        let failing = PartitionId::new(1);
        let mut tried_in = Vec::new();
        for round in 0..25 {
            let tried: Vec<_> = backoff.round(ids(&[1, 2])).collect();
            assert_eq!(tried[0], PartitionId::new(if round == 0 { 1 } else { 2 }));
            if tried.contains(&failing) {
                backoff.failed(failing, "cannot work".to_owned());
                tried_in.push(round);
            }
            assert_eq!(all.problems().len(), usize::from(tried_in.len() >= 3));
            advance(INTERVAL).await;
        }
        assert_eq!(tried_in, [0, 1, 3, 7, 15, 23]);
        assert_eq!(all.problems(), ["cannot work"]);
        backoff.succeeded(failing);
        assert_eq!(all.problems(), [""; 0]);
        assert_eq!(Vec::from_iter(backoff.round(ids(&[1, 2]))), ids(&[1, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_failures_take_turns_and_do_not_hold_up_the_others() {
        let all = FailingWork::default();
        let backoff = all.backoff(Work::StoreMoves, INTERVAL);
        ids(&[1, 2, 3]).into_iter().for_each(|id| backoff.failed(id, "cannot work".to_owned()));
        assert_eq!(all.failed_moves(), ["cannot work (the same work fails for 2 more of its partitions)"]);
        advance(INTERVAL).await;
        let mut tried = Vec::new();
        for _ in 0..3 {
            for id in backoff.round(ids(&[1, 2, 3, 4])) {
                tried.push(id);
                if id != PartitionId::new(4) {
                    advance(6 * INTERVAL).await;
                    backoff.failed(id, "cannot work".to_owned());
                }
            }
        }
        assert_eq!(tried, ids(&[4, 1, 4, 2, 4, 3]));

        // As after a change of the leader.
        assert_eq!(Vec::from_iter(backoff.round(ids(&[4]))), ids(&[4]));
        assert_eq!(all.failed_moves(), [""; 0]);
    }
}
