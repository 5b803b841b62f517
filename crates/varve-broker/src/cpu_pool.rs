//! A pool for slow work on batches, with a limit for the number of tasks.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Semaphore;
use varve_env::Blocking;
use varve_types::{Batch, Compression, Offset};

use crate::access::{Principal, RequestContext};
use crate::limits::{
    CLIENT_CPU_TASKS_MAX, CPU_POOL_TASKS_MAX, INLINE_BYTES_MAX, INLINE_COMPRESSED_BYTES_MAX,
};
use crate::memory_budget::{Client, Clients};

/// Runs long work outside the threads that serve requests, at most `CPU_POOL_TASKS_MAX` tasks at a time, because each
/// may hold a decompressed batch. An authenticated client uses at most half of the pool, so that other clients do not
/// wait for all of its tasks. A clone uses the same pool.
#[derive(Clone, Debug)]
pub struct CpuPool {
    blocking: Blocking,
    tasks: Arc<Semaphore>,
    /// The tasks that searches by key may still start.
    searches: Arc<Semaphore>,
    /// The tasks that each client may still start.
    clients: Arc<Mutex<Clients>>,
}

/// An estimate of the processor time for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// For work on this many uncompressed bytes.
    Plain(usize),
    /// For work on the contents of this many compressed bytes, which may be much larger.
    Compressed(usize),
    /// For work whose duration a client can influence, such as matching a regular expression.
    Unknown,
}

impl Effort {
    /// The effort to validate the bytes that a client has sent as a batch.
    #[must_use]
    pub(crate) fn to_validate(encoded: &[u8]) -> Self {
        match Batch::peek_compression(encoded) {
            // Bytes without a valid header are refused at once.
            None | Some(Compression::None) => Self::Plain(encoded.len()),
            Some(_) => Self::Compressed(encoded.len()),
        }
    }

    /// The effort to unpack the records of a batch from the offset `first` on. Those of an uncompressed one need no
    /// copy, but all records before `first` have to be parsed.
    pub(crate) fn to_unpack(batch: &Batch, first: Offset) -> Self {
        match batch.compression() {
            Compression::None if first <= batch.base_offset() => Self::Plain(0),
            Compression::None => Self::Plain(batch.size_bytes()),
            _ => Self::Compressed(batch.size_bytes()),
        }
    }

    /// The effort of [`Batch::count_records`], which only reads the records of a batch with gaps.
    pub(crate) fn to_count(batch: &Batch) -> Self {
        match batch.compression() {
            _ if batch.check_dense().is_ok() => Self::Plain(0),
            Compression::None => Self::Plain(batch.size_bytes()),
            _ => Self::Compressed(batch.size_bytes()),
        }
    }

    fn is_small(self) -> bool {
        match self {
            Self::Plain(bytes) => bytes <= INLINE_BYTES_MAX,
            Self::Compressed(bytes) => bytes <= INLINE_COMPRESSED_BYTES_MAX,
            Self::Unknown => false,
        }
    }
}

impl CpuPool {
    /// An idle pool.
    #[must_use]
    pub fn new(blocking: Blocking) -> Self {
        let tasks = Arc::new(Semaphore::new(CPU_POOL_TASKS_MAX));
        let searches = Arc::new(Semaphore::new(CLIENT_CPU_TASKS_MAX));
        Self { blocking, tasks, searches, clients: Arc::default() }
    }

    /// Runs small work for a client at once on this thread, and long work in the pool once it has room.
    pub async fn run<T: Send + 'static>(
        &self,
        ctx: &RequestContext,
        effort: Effort,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if effort.is_small() {
            return work();
        }
        // In this order, a task that waits for others of its client takes no room from other clients. The semaphores
        // are never closed.
        let of_client = match self.free_of_client(ctx) {
            Some(free) => free.acquire_owned().await.ok(),
            None => None,
        };
        let permit = Arc::clone(&self.tasks).acquire_owned().await;
        self.blocking
            .run(move || {
                let done = work();
                drop((permit, of_client));
                done
            })
            .await
    }

    /// Runs a step of a search by key. One request can have any number of steps, so all searches together get the share
    /// of one client. Otherwise they would delay the checks of produced batches.
    pub(crate) async fn search<T: Send + 'static>(
        &self,
        ctx: &RequestContext,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = Arc::clone(&self.searches).acquire_owned().await;
        let work = move || {
            let _turn = turn;
            step()
        };
        self.run(ctx, Effort::Unknown, work).await
    }

    /// `None` for a client that is not authenticated.
    fn free_of_client(&self, ctx: &RequestContext) -> Option<Arc<Semaphore>> {
        let Principal::Subject(subject) = &ctx.principal else { return None };
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        Some(clients.free_of(Client::Subject(Arc::clone(&subject.name)), CLIENT_CPU_TASKS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;
    use crate::test_cluster::{anyone, subject, within};

    #[tokio::test(flavor = "multi_thread")]
    async fn tasks_at_the_same_time_are_bounded() {
        let pool = CpuPool::new(Blocking::Pool);
        let now = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let tasks = (0..CPU_POOL_TASKS_MAX * 8).map(|_| {
            let pool = pool.clone();
            let now = Arc::clone(&now);
            let most = Arc::clone(&most);
            tokio::spawn(async move {
                let work = move || {
                    most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    std::thread::yield_now();
                    now.fetch_sub(1, Ordering::SeqCst);
                };
                pool.run(&anyone(), Effort::Unknown, work).await;
            })
        });
        for done in futures::future::join_all(tasks).await {
            done.unwrap();
        }
        assert!((1..=CPU_POOL_TASKS_MAX).contains(&most.load(Ordering::SeqCst)));
    }

    #[tokio::test]
    async fn one_client_leaves_room_for_others() {
        let pool = CpuPool::new(Blocking::Pool);
        let policy = "p, alice, *, *\n";
        let alice = subject("alice", policy);
        let bob = subject("bob", policy);
        let mut ends = Vec::new();
        let mut tasks = Vec::new();
        for _ in 0..2 * CPU_POOL_TASKS_MAX {
            let (end, ended) = mpsc::channel::<()>();
            let mut task = Box::pin(pool.run(&alice, Effort::Unknown, move || ended.recv().is_err()));
            assert!((&mut task).now_or_never().is_none());
            ends.push(end);
            tasks.push(task);
        }
        within(pool.run(&bob, Effort::Unknown, || ())).await;
        drop(ends);
        assert!(within(futures::future::join_all(tasks)).await.into_iter().all(|has_ended| has_ended));
    }

    #[test]
    fn compressed_batches_count_as_large_sooner() {
        assert!(Effort::Plain(INLINE_BYTES_MAX).is_small());
        assert!(!Effort::Compressed(INLINE_BYTES_MAX).is_small());
        assert!(Effort::Compressed(INLINE_COMPRESSED_BYTES_MAX).is_small());
        assert_eq!(Effort::to_validate(b"no batch"), Effort::Plain(8));
    }
}
