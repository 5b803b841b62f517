//! Lets a replica that has lost its log rejoin its group safely.
//!
//! Raft assumes that a member never loses its log. A replica that was removed from this node and is created here again
//! starts with an empty log and its old id. The leader sends it the old entries first, with old memberships in which it
//! may be a voter, or even the only one: it could elect itself with only a part of the log. It therefore asks a leader
//! which entries are committed. Until it has them all, including its own removal, it starts no elections and grants no
//! votes. It also ignores leaders of terms before its removal: with its acknowledgement, such a leader could commit
//! entries without a real majority.

use crate::raft::commands::wait_durable;
use crate::raft::group::{RaftGroup, running};
use crate::raft::messages::Request;
use crate::raft::proposer::RETRY_PAUSE;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use varve_storage::Storage;
use varve_types::Term;

/// Pause after a failure of the disk, which each time logs a warning.
const SAVE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Whether a replica is rejoining, and which leaders it accepts meanwhile.
#[derive(Debug)]
pub(crate) struct RejoinState {
    is_rejoining: AtomicBool,
    /// The group had a leader in this term after the replica was removed.
    min_term: Term,
}

impl RejoinState {
    pub(crate) fn new(is_rejoining: bool, min_term: Term) -> Self {
        Self { is_rejoining: AtomicBool::new(is_rejoining), min_term }
    }

    pub(crate) fn is_rejoining(&self) -> bool {
        self.is_rejoining.load(Ordering::Acquire)
    }

    /// Whether the replica may follow a leader of this term.
    pub(crate) fn accepts_leader(&self, term: Term) -> bool {
        !self.is_rejoining() || term >= self.min_term
    }

    /// Whether a request is handled.
    pub(crate) fn accepts_request(&self, request: &Request) -> bool {
        match request {
            Request::Append(append) => self.accepts_leader(Term::new(append.vote.leader_id.term)),
            Request::Snapshot(vote, _) => self.accepts_leader(Term::new(vote.leader_id.term)),
            Request::Vote(_) | Request::PreVote(_) | Request::Transfer(_) => !self.is_rejoining(),
            Request::ReadIndex | Request::Propose(_) | Request::Heartbeats(_) => true,
            Request::HasFiles(_) | Request::FileChunk { .. } => true,
        }
    }

    /// Ends the rejoin: the replica has all entries again.
    pub(crate) fn finish(&self) {
        self.is_rejoining.store(false, Ordering::Release);
    }
}

impl RaftGroup {
    /// Returns whether the replica has all entries again: those that were committed when this was called are durable on
    /// this node.
    async fn can_finish_rejoin(&self) -> bool {
        let term = self.leadership().borrow().term;
        if !self.rejoin.accepts_leader(term) || self.barrier().await.is_err() {
            return false;
        }
        // A leader that has not noticed the loss of this replica's log still counts its old acknowledgements, and can
        // commit entries above the first read index without a real majority. To reach that index, this replica needed
        // the lost entries again, so the leader has noticed the loss by now. The second read index includes all entries
        // that were committed in this way.
        if self.barrier().await.is_err() {
            return false;
        }
        let applied = self.applied.borrow().last;
        match applied {
            Some(last) => wait_durable(self.log(), last).await.is_ok(),
            None => true,
        }
    }
}

/// Completes the rejoin of a replica in the background.
pub(crate) async fn finish_rejoin(group: Weak<RaftGroup>, storage: Storage) {
    loop {
        let Some(group) = running(&group) else { return };
        let mut pause = RETRY_PAUSE;
        if group.can_finish_rejoin().await {
            let storage = storage.clone();
            let log = group.log().clone();
            match group.blocking.run(move || storage.mark_rejoined(&log)).await {
                Ok(()) => {
                    group.rejoin.finish();
                    return;
                }
                Err(error) => {
                    tracing::warn!(partition = %group.id(), %error, "cannot save that the replica has rejoined its group");
                    pause = SAVE_RETRY_PAUSE;
                }
            }
        }
        drop(group);
        tokio::time::sleep(pause).await;
    }
}
