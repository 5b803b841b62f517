//! Holds: a coordinator delays commits for the moment in which a backup or a branch marks its partitions.
//!
//! A hold is in the memory of a shard's leader, and binds nothing for long: a commit that has waited until the hold's deadline
//! breaks it. The owner learns at the release whether its hold has lasted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::time::{Instant, timeout_at};
use varve_types::{PartitionId, Term};

/// The longest time for which a hold delays commits.
pub(crate) const HOLD_TIME_MAX: Duration = Duration::from_secs(8);

/// How long after its deadline a hold that no commit has broken is remembered.
const HOLD_KEPT: Duration = Duration::from_secs(300);

/// The holds of one shard.
#[derive(Debug, Default)]
pub(super) struct Holds {
    by_id: watch::Sender<BTreeMap<u64, Hold>>,
    /// Shared by the commits that are being proposed.
    proposing: RwLock<()>,
}

/// Delays the commits of the transactions that contain any of its partitions.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) term: Term,
    pub(super) partitions: BTreeSet<PartitionId>,
    pub(super) deadline: Instant,
}

impl Holds {
    /// Adds a hold. Returns once no commit that has missed it can still be proposed.
    pub(super) async fn begin(&self, id: u64, hold: Hold) {
        self.by_id.send_modify(|holds| {
            holds.retain(|_, hold| hold.deadline.elapsed() < HOLD_KEPT);
            holds.insert(id, hold);
        });
        drop(self.proposing.write().await);
    }

    /// Removes a hold. Returns whether it has begun in this term, and no commit has broken it.
    pub(super) fn release(&self, id: u64, term: Term) -> bool {
        let mut released = None;
        self.by_id.send_modify(|holds| released = holds.remove(&id));
        released.is_some_and(|hold| hold.term == term)
    }

    /// Waits until a commit may be proposed; keep the result until it has been. `is_in` tells whether its transaction
    /// contains any of some partitions. Holds that begin later do not prolong the wait, so they cannot starve a producer.
    pub(super) async fn admit(
        &self,
        is_in: impl Fn(&BTreeSet<PartitionId>) -> bool,
    ) -> RwLockReadGuard<'_, ()> {
        let last_deadline = |holds: &BTreeMap<u64, Hold>| {
            holds.values().filter(|hold| is_in(&hold.partitions)).map(|hold| hold.deadline).max()
        };
        let deadline = last_deadline(&self.by_id.borrow());
        if let Some(deadline) = deadline {
            let mut holds = self.by_id.subscribe();
            drop(timeout_at(deadline, holds.wait_for(|holds| last_deadline(holds).is_none())).await);
        }
        let proposing = self.proposing.read().await;
        self.by_id.send_if_modified(|holds| {
            let count = holds.len();
            holds.retain(|_, hold| !is_in(&hold.partitions));
            holds.len() < count
        });
        proposing
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;

    const TERM: Term = Term::new(1);

    fn hold(partition: u64, seconds: u64) -> Hold {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        Hold { term: TERM, partitions: [PartitionId::new(partition)].into(), deadline }
    }

    fn is_in_first(partitions: &BTreeSet<PartitionId>) -> bool {
        partitions.contains(&PartitionId::new(1))
    }

    #[tokio::test(start_paused = true)]
    async fn commit_waits_only_for_the_holds_of_its_partitions() {
        let holds = Holds::default();
        holds.begin(1, hold(1, 1)).await;
        holds.begin(2, hold(2, 1)).await;
        let mut commit = holds.admit(is_in_first).boxed();
        assert!(poll!(&mut commit).is_pending());
        assert!(holds.release(1, TERM));
        let proposing = commit.now_or_never().unwrap();

        let mut next = holds.begin(3, hold(1, 1)).boxed();
        assert!(poll!(&mut next).is_pending(), "the commit is being proposed");
        drop(proposing);
        next.await;
        assert!(holds.release(2, TERM));
        assert!(!holds.release(3, Term::new(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn commit_breaks_all_its_holds_at_the_deadline_of_the_first() {
        let holds = Holds::default();
        let began = Instant::now();
        holds.begin(1, hold(1, 1)).await;
        let mut commit = holds.admit(is_in_first).boxed();
        assert!(poll!(&mut commit).is_pending());
        holds.begin(2, hold(1, 8)).await;
        drop(commit.await);
        assert_eq!(began.elapsed().as_secs(), 1);
        assert!(!holds.release(1, TERM) && !holds.release(2, TERM));
    }
}
