//! Linearizable reads: a replica asks the leader for the read index, and waits until it has applied it.

use super::group::RaftGroup;
use super::messages::{Request, Response};
use super::proposer::RETRY_PAUSE;
use crate::status::CommitState;
use crate::{RaftGroupError, SharedRead};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use varve_types::Index;

/// Timeout of a read index request, and of the search for a leader that answers one.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a read waits for its read index before it requests another.
const READ_INDEX_AGE_MAX: Duration = Duration::from_secs(10);

/// The read index requests of a replica to its leader. At most one is in progress, and all reads that began before it
/// share its answer. Thousands of requests would delay the heartbeats on the same connection.
pub(super) type ReadIndexRequests = SharedRead<Result<Index, RaftGroupError>>;

impl RaftGroup {
    /// Returns once this replica has applied all entries that were committed before this call.
    ///
    /// # Errors
    /// If no leader is known, or it does not respond.
    pub(crate) fn barrier(&self) -> BoxFuture<'_, Result<(), RaftGroupError>> {
        async move { wait_for_read_index(self.state().subscribe(), || self.read_index()).await }.boxed()
    }

    /// The read index: a read that begins now must wait until all entries below it are applied. Retries during an
    /// election.
    async fn read_index(&self) -> Result<Index, RaftGroupError> {
        let since = Instant::now();
        loop {
            if self.has_stopped() {
                return Err(RaftGroupError::Stopped);
            }
            if let Some(index) = self.own_read_index().await {
                return Ok(index);
            }
            match self.read_index_requests.run(self.request_read_index()).await {
                Err(RaftGroupError::NotLeader { .. }) if since.elapsed() < READ_INDEX_TIMEOUT => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    /// The read index if this replica leads; otherwise `None`.
    pub(super) async fn own_read_index(&self) -> Option<Index> {
        let term = self.leading()?;
        let linearizer = tokio::select! {
            biased;
            linearizer = self.raft().get_read_linearizer(ReadPolicy::ReadIndex) => linearizer.ok()?,
            // While the disk blocks openraft, it does not answer.
            () = self.leadership_lost(term) => return None,
        };
        Some(Index::new(linearizer.read_log_id().index()).next())
    }

    /// Requests the read index from the leader.
    async fn request_read_index(&self) -> Result<Index, RaftGroupError> {
        let leader = self.leader().filter(|leader| *leader != self.node());
        let leader = leader.ok_or(RaftGroupError::NotLeader { leader: None })?;
        let answer = self.call(leader, Request::ReadIndex);
        match tokio::time::timeout(READ_INDEX_TIMEOUT, answer).await {
            Ok(Ok(Response::ReadIndex(Some(index)))) => Ok(index),
            _ => Err(RaftGroupError::NotLeader { leader: Some(leader) }),
        }
    }
}

/// Returns once this replica has applied all entries below a read index. `request` returns the current one.
async fn wait_for_read_index<F>(
    mut applied: watch::Receiver<CommitState>,
    request: impl Fn() -> F,
) -> Result<(), RaftGroupError>
where
    F: Future<Output = Result<Index, RaftGroupError>>,
{
    let mut index = request().await?;
    loop {
        let is_applied = async {
            let state = applied.wait_for(|state| state.stopped || state.next_index >= index).await;
            state.is_ok_and(|state| state.next_index >= index)
        };
        match tokio::time::timeout(READ_INDEX_AGE_MAX, is_applied).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(RaftGroupError::Stopped),
            // A new leader's read index includes its first entry. If it fails before it commits that entry, the log may
            // never reach the index. Each index that was requested since the read began is sufficient.
            Err(_) => index = index.min(request().await?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[tokio::test(start_paused = true)]
    async fn a_read_does_not_wait_for_an_index_that_was_lost_with_its_leader() {
        let applied = CommitState { next_index: Index::new(6), ..CommitState::unknown() };
        let applied = watch::Sender::new(applied);
        let requests = AtomicU64::new(0);
        let request = || async {
            let is_first = requests.fetch_add(1, Ordering::Relaxed) == 0;
            Ok(Index::new(if is_first { 9 } else { 6 }))
        };
        let read = wait_for_read_index(applied.subscribe(), request);
        tokio::time::timeout(Duration::from_secs(60), read).await.expect("the read ends").unwrap();
    }
}
