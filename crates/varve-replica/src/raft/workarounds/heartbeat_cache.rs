//! Answers repeated heartbeats without openraft.
//!
//! The heartbeats of an idle leader are identical, and so are the answers. This cache answers a heartbeat that openraft
//! has already accepted. That is safe as long as the replica has neither voted nor truncated entries since:
//! [`CacheInvalidator`] is called before either happens. It is also called when the replica starts an election.
//!
//! openraft therefore does not know that the leader still exists. [`RaftGroup`](crate::raft::group::RaftGroup) applies the two
//! rules that depend on it: a replica that hears its leader starts no election, and votes for no other candidate.

use super::heartbeat_frames::Heartbeat;
use crate::raft::types::{RaftLogId, RaftVote};
use openraft::raft::AppendEntriesRequest;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Invalidates the cached answers of one replica. Clones share the count of invalidations.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheInvalidator(Arc<AtomicU64>);

impl CacheInvalidator {
    /// Invalidates all cached answers: openraft gets the next heartbeat.
    pub(crate) fn invalidate(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// The contents of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatContent {
    pub(crate) vote: RaftVote,
    pub(crate) prev_log_id: Option<RaftLogId>,
    pub(crate) leader_commit: Option<RaftLogId>,
}

impl HeartbeatContent {
    fn of(heartbeat: &Heartbeat) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, leader_commit, .. } = heartbeat;
        Self { vote: *vote, prev_log_id: *prev_log_id, leader_commit: *leader_commit }
    }

    pub(crate) fn to_heartbeat(self) -> Heartbeat {
        let Self { vote, prev_log_id, leader_commit } = self;
        AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit }
    }
}

/// The last heartbeat that openraft has accepted. Clones share the cache.
#[derive(Clone, Debug)]
pub(crate) struct HeartbeatCache {
    invalidator: CacheInvalidator,
    state: Arc<Mutex<CacheState>>,
}

#[derive(Debug, Default)]
struct CacheState {
    accepted: Option<AcceptedHeartbeat>,
    /// Whether openraft is handling a heartbeat.
    is_busy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AcceptedHeartbeat {
    content: HeartbeatContent,
    /// The number of invalidations before openraft got the heartbeat.
    invalidations: u64,
}

/// What to do with a heartbeat.
#[derive(Debug)]
pub(crate) enum CacheLookup {
    /// openraft has already accepted the same heartbeat.
    Accepted,
    /// openraft must handle the heartbeat.
    New(NewHeartbeat),
    /// The heartbeat is not answered: openraft is still handling an earlier one, or this replica cannot follow the
    /// leader now.
    NoAnswer,
}

/// The right to pass one heartbeat to openraft. Only one exists at a time.
#[derive(Debug)]
pub(crate) struct NewHeartbeat {
    cache: HeartbeatCache,
    heartbeat: AcceptedHeartbeat,
}

impl HeartbeatCache {
    pub(crate) fn new(invalidator: CacheInvalidator) -> Self {
        Self { invalidator, state: Arc::default() }
    }

    pub(crate) fn look_up(&self, heartbeat: &Heartbeat) -> CacheLookup {
        let content = HeartbeatContent::of(heartbeat);
        let heartbeat = AcceptedHeartbeat { content, invalidations: self.invalidator.count() };
        let mut state = self.lock();
        if state.accepted == Some(heartbeat) {
            CacheLookup::Accepted
        } else if std::mem::replace(&mut state.is_busy, true) {
            CacheLookup::NoAnswer
        } else {
            CacheLookup::New(NewHeartbeat { cache: self.clone(), heartbeat })
        }
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NewHeartbeat {
    /// Stores that openraft has accepted the heartbeat.
    pub(crate) fn store_accepted(self) {
        self.cache.lock().accepted = Some(self.heartbeat);
    }
}

impl Drop for NewHeartbeat {
    fn drop(&mut self) {
        self.cache.lock().is_busy = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::to_raft;
    use openraft::impls::leader_id_std::LeaderId;
    use varve_storage::LogId;
    use varve_types::{Index, Term};

    fn heartbeat(term: u64, committed: u64) -> Heartbeat {
        let vote = RaftVote { leader_id: LeaderId { term, voted_for: 1 }, committed: true };
        let log_id = Some(to_raft(LogId::new(Term::new(1), Index::new(committed))));
        HeartbeatContent { vote, prev_log_id: log_id, leader_commit: log_id }.to_heartbeat()
    }

    /// Looks up a heartbeat that openraft must handle.
    fn new(cache: &HeartbeatCache, heartbeat: &Heartbeat) -> NewHeartbeat {
        match cache.look_up(heartbeat) {
            CacheLookup::New(new) => new,
            found => panic!("{found:?}"),
        }
    }

    #[test]
    fn only_the_accepted_heartbeat_is_answered_from_the_cache() {
        let cache = HeartbeatCache::new(CacheInvalidator::default());
        new(&cache, &heartbeat(1, 5)).store_accepted();
        assert!(matches!(cache.look_up(&heartbeat(1, 5)), CacheLookup::Accepted));
        drop(new(&cache, &heartbeat(2, 5)));
        drop(new(&cache, &heartbeat(1, 6)));
        assert!(matches!(cache.look_up(&heartbeat(1, 5)), CacheLookup::Accepted));
    }

    #[test]
    fn a_vote_invalidates_the_cache() {
        let invalidator = CacheInvalidator::default();
        let cache = HeartbeatCache::new(invalidator.clone());
        new(&cache, &heartbeat(1, 5)).store_accepted();
        invalidator.invalidate();
        let after_vote = new(&cache, &heartbeat(1, 5));
        invalidator.invalidate();
        after_vote.store_accepted();
        drop(new(&cache, &heartbeat(1, 5)));
    }

    #[test]
    fn openraft_handles_one_heartbeat_at_a_time() {
        let cache = HeartbeatCache::new(CacheInvalidator::default());
        let first = new(&cache, &heartbeat(1, 5));
        assert!(matches!(cache.look_up(&heartbeat(1, 5)), CacheLookup::NoAnswer));
        drop(first);
        drop(new(&cache, &heartbeat(1, 5)));
    }
}
