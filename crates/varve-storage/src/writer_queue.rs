//! The queue of a writer thread, and the loop that executes it.
//!
//! Operations are executed in groups, with one sync for each file (group commit). These are not Raft groups: a group
//! contains operations of many logs.

use crate::log::{LogInner, LogState, Op};
use crate::shared::Shared;
use crate::{AppendDone, AppendError, StopReason, StorageConfig, TruncateDone, TruncateError};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::thread::{self, ThreadId};

/// Maximum number of operations in one group.
const GROUP_OPS_MAX: usize = 4096;
/// Maximum bytes of entries in one group, which are written between two syncs.
const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;

type Work = (Arc<LogInner>, Op);
/// The operations of one log, with their numbers (see [`Completion::op_number`]).
type LogWork = (Arc<LogInner>, Vec<(u64, Op)>);

/// The queue of one writer thread.
pub(crate) struct WriterQueue {
    shared: Arc<Shared>,
    state: Mutex<QueueState>,
    /// The logs whose files this writer keeps open, in the order in which they were opened. Locked while a group is
    /// executed, so that groups are executed one after the other: by the writer thread, or by a caller of
    /// [`WriterQueue::run_queued`].
    open_files: Mutex<VecDeque<Weak<LogInner>>>,
    /// Held by a caller of [`WriterQueue::run_queued`]. The writer thread waits for it before each group. Otherwise, it
    /// could lock `open_files` again and again before the caller gets it.
    turn: Mutex<()>,
    /// Maximum number of logs in one group, and also of files that remain open after it. While a group is written, up
    /// to twice as many files are open.
    files_max: usize,
}

#[derive(Default)]
struct QueueState {
    work: VecDeque<Work>,
    /// The number of the first operation in `work`.
    next_op_number: u64,
    waker: Option<Waker>,
    closed: bool,
    /// Whether the free disk space should be checked.
    needs_space_check: bool,
    thread: Option<ThreadId>,
}

impl LogInner {
    /// Adds operations to the writer's queue.
    pub(crate) fn enqueue(self: &Arc<Self>, ops: impl IntoIterator<Item = Op>) {
        if let Some(waker) = self.queue.push(self, ops) {
            waker.wake();
        }
    }

    /// Like [`LogInner::enqueue`], for operations that change the log. They are added before the lock is released, so
    /// that the queue has the same order as the log.
    pub(crate) fn enqueue_changes(self: &Arc<Self>, state: MutexGuard<'_, LogState>, ops: Vec<Op>) {
        let waker = self.queue.push(self, ops);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl WriterQueue {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let StorageConfig { write_files_max, writers, .. } = shared.config;
        let files_max = (write_files_max / writers / 2).max(1);
        let state = Mutex::default();
        let open_files = Mutex::default();
        let turn = Mutex::default();
        Self { shared, state, open_files, turn, files_max }
    }

    /// Requests a [`Shared::check_free_space`] after the next group. The caller must wake the returned waker.
    #[must_use]
    pub(crate) fn request_space_check(&self) -> Option<Waker> {
        let mut state = self.lock();
        state.needs_space_check = true;
        state.waker.take()
    }

    /// Adds operations of a log. The caller must wake the returned waker after releasing its locks.
    #[must_use]
    fn push(&self, log: &Arc<LogInner>, ops: impl IntoIterator<Item = Op>) -> Option<Waker> {
        let mut state = self.lock();
        if state.closed {
            // All logs are stopped, so `ops` can only save an index that a read has rebuilt. They are discarded: the
            // queue may never be executed again, and would keep the log in memory.
            return None;
        }
        state.work.extend(ops.into_iter().map(|op| (Arc::clone(log), op)));
        state.waker.take()
    }

    /// Number of queued operations.
    pub(crate) fn len(&self) -> usize {
        self.lock().work.len()
    }

    /// Executes the queue until it is closed and empty.
    pub(crate) async fn run(self: Arc<Self>) {
        self.lock().thread = Some(thread::current().id());
        while self.wait().await {
            drop(self.turn.lock());
            self.run_group(u64::MAX);
        }
    }

    /// Executes the operations that are queued now, on the current thread. Those that are added meanwhile are left to
    /// the writer thread, because there can always be more of them.
    pub(crate) fn run_queued(&self) {
        let end = {
            let state = self.lock();
            state.next_op_number + state.work.len() as u64
        };
        let _turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        while self.run_group(end) {}
    }

    /// Ends the loop once the queue is empty.
    pub(crate) fn close(&self) {
        let waker = {
            let mut state = self.lock();
            state.closed = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether this is the writer's own thread, which must not wait for itself.
    pub(crate) fn is_own_thread(&self) -> bool {
        self.lock().thread == Some(thread::current().id())
    }

    /// Waits for operations. Returns false if the queue is closed and empty.
    async fn wait(&self) -> bool {
        poll_fn(|context| {
            let mut state = self.lock();
            if !state.work.is_empty() || state.needs_space_check {
                return Poll::Ready(true);
            }
            if state.closed {
                return Poll::Ready(false);
            }
            state.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Executes one group: writes, syncs each file once, calls the callbacks in the order of the queue, then cleans up
    /// and extends a file. Returns false if all operations before the number `end` are executed, or if there is nothing
    /// to do.
    fn run_group(&self, end: u64) -> bool {
        let mut open_files = self.open_files.lock().unwrap_or_else(PoisonError::into_inner);
        if self.lock().next_op_number >= end {
            return false;
        }
        let group = self.take_group();
        let needs_space_check = std::mem::take(&mut self.lock().needs_space_check);
        if group.is_empty() && !needs_space_check {
            return false;
        }
        let mut completed = Vec::new();
        let mut logs = Vec::with_capacity(group.len());
        for (log, ops) in group {
            log.writer().write(&log, ops, &mut completed);
            logs.push(log);
        }
        for log in &logs {
            log.writer().sync(log, &mut completed);
        }
        completed.sort_by_key(|completion| completion.op_number);
        completed.into_iter().for_each(Completion::call);
        for log in &logs {
            log.writer().cleanup(log);
        }
        let mut failed = Vec::new();
        // At most one file, because the next group waits meanwhile. The others are extended after their next writes.
        for log in &logs {
            if log.writer().grow_ahead(log, &mut failed) {
                break;
            }
        }
        failed.into_iter().for_each(Completion::call);
        self.limit_open_files(&mut open_files, &logs);
        if needs_space_check {
            self.shared.check_free_space();
        }
        true
    }

    /// Adds the files that `logs` have opened to the list, and closes the oldest ones beyond the limit.
    fn limit_open_files(&self, open: &mut VecDeque<Weak<LogInner>>, logs: &[Arc<LogInner>]) {
        for log in logs {
            if log.writer().mark_listed() {
                open.push_back(Arc::downgrade(log));
            }
        }
        while open.len() > self.files_max {
            if let Some(log) = open.pop_front().and_then(|log| log.upgrade()) {
                log.writer().release_file();
            }
        }
    }

    /// Takes queued operations up to the limits, grouped by log.
    fn take_group(&self) -> Vec<LogWork> {
        let mut state = self.lock();
        // The position of each log in `group`.
        let mut places: BTreeMap<*const LogInner, usize> = BTreeMap::new();
        let mut group: Vec<LogWork> = Vec::new();
        let mut bytes = 0;
        for _ in 0..GROUP_OPS_MAX {
            if bytes >= GROUP_BYTES_MAX {
                break;
            }
            let Some((log, op)) = state.work.front() else { break };
            // A truncation reads up to a whole segment, so it has its own group. The operations before it do not wait.
            let is_truncation = matches!(op, Op::Truncate { .. });
            if is_truncation && !group.is_empty() {
                break;
            }
            let known = places.get(&Arc::as_ptr(log)).copied();
            if known.is_none() && group.len() >= self.files_max {
                break;
            }
            let Some((log, op)) = state.work.pop_front() else { break };
            let op_number = state.next_op_number;
            state.next_op_number += 1;
            bytes += op.body_bytes();
            let place = known.unwrap_or(group.len());
            places.insert(Arc::as_ptr(&log), place);
            match group.get_mut(place) {
                Some((_, ops)) => ops.push((op_number, op)),
                None => group.push((log, vec![(op_number, op)])),
            }
            if is_truncation {
                break;
            }
        }
        group
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A callback with its result, ready to be called.
pub(crate) struct Completion {
    /// The number of the operation in its queue, counted from 0. Callbacks are called in this order.
    pub(crate) op_number: u64,
    callback: Callback,
}

enum Callback {
    Append(AppendDone, Result<(), AppendError>),
    Truncation(TruncateDone, Result<(), TruncateError>),
}

impl Completion {
    pub(crate) fn append(op_number: u64, done: AppendDone, result: Result<(), AppendError>) -> Self {
        Self { op_number, callback: Callback::Append(done, result) }
    }

    pub(crate) fn truncation(op_number: u64, done: TruncateDone, result: Result<(), TruncateError>) -> Self {
        Self { op_number, callback: Callback::Truncation(done, result) }
    }

    pub(crate) fn call(self) {
        match self.callback {
            Callback::Append(done, result) => done(result),
            Callback::Truncation(done, result) => done(result),
        }
    }
}

/// Completes an operation with an error, because the log has stopped.
pub(crate) fn reject_op(op_number: u64, op: Op, reason: &StopReason, completed: &mut Vec<Completion>) {
    match op {
        Op::Append { done: Some(done), .. } => {
            let error = AppendError::Stopped(reason.clone());
            completed.push(Completion::append(op_number, done, Err(error)));
        }
        Op::Truncate { done, .. } | Op::Reset { done, .. } => {
            let error = TruncateError::Stopped(reason.clone());
            completed.push(Completion::truncation(op_number, done, Err(error)));
        }
        Op::Append { .. }
        | Op::Roll { .. }
        | Op::DeleteSegments { .. }
        | Op::SaveIndex { .. }
        | Op::Idle
        | Op::EraseOldData
        | Op::Close
        | Op::CloseWithoutCheckpoint => {}
    }
}
