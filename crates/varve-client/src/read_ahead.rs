//! Limits the records that a consumer receives before the application requests them.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::Notify;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

/// Limit of the records that a consumer holds before the application requests them, in bytes. It matters for consumers
/// of many partitions, since each partition receives a response of about 1 MiB.
pub const READ_AHEAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Counts the bytes that a consumer has read ahead. All its partitions share it. While there are too many, the
/// partitions receive nothing more, and flow control holds the servers back.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    state: Mutex<State>,
    /// Wakes the partitions when the consumer is no longer full.
    freed: Notify,
}

#[derive(Debug, Default)]
struct State {
    bytes: usize,
    /// Set at the limit, and cleared at half of it: waking all partitions for each response would be slow.
    is_full: bool,
    /// When the consumer was last full.
    last_full: Option<Instant>,
}

/// Bytes that count as read ahead until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldBytes {
    read_ahead: Arc<ReadAhead>,
    bytes: usize,
}

impl ReadAhead {
    /// Waits until the consumer has room, and then returns the next item of a stream. `silence_max` does not include
    /// the wait for room. Cancel safe.
    ///
    /// # Errors
    /// If no item arrives within `silence_max`.
    pub(crate) async fn next<S: Stream + Unpin>(
        &self,
        stream: &mut S,
        silence_max: Duration,
    ) -> Result<Option<S::Item>, Elapsed> {
        loop {
            self.wait_for_room().await;
            let next = poll_fn(|cx| {
                // Other partitions may have received more since then.
                if self.is_full() { Poll::Ready(None) } else { stream.poll_next_unpin(cx).map(Some) }
            });
            if let Some(item) = timeout(silence_max, next).await? {
                return Ok(item);
            }
        }
    }

    /// Counts received bytes.
    pub(crate) fn hold(self: &Arc<Self>, bytes: usize) -> HeldBytes {
        let mut state = self.state();
        state.bytes += bytes;
        state.is_full |= state.bytes >= READ_AHEAD_BYTES_MAX;
        HeldBytes { read_ahead: Arc::clone(self), bytes }
    }

    /// Whether the application has requested all received records.
    pub(crate) fn is_empty(&self) -> bool {
        self.state().bytes == 0
    }

    /// Whether the consumer has been full since a time, so that its partitions have waited for the application.
    pub(crate) fn was_full_since(&self, start: Instant) -> bool {
        let state = self.state();
        state.is_full || state.last_full.is_some_and(|last_full| last_full >= start)
    }

    async fn wait_for_room(&self) {
        loop {
            let freed = self.freed.notified();
            if !self.is_full() {
                return;
            }
            freed.await;
        }
    }

    fn is_full(&self) -> bool {
        self.state().is_full
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        let mut state = self.read_ahead.state();
        state.bytes -= self.bytes;
        if state.is_full && state.bytes <= READ_AHEAD_BYTES_MAX / 2 {
            state.is_full = false;
            state.last_full = Some(Instant::now());
            drop(state);
            self.read_ahead.freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn many_partitions_hold_a_limited_number_of_bytes() {
        const MIB: usize = 1024 * 1024;
        const PARTITIONS: usize = 1000;
        let read_ahead = Arc::new(ReadAhead::default());
        let (sender, mut received) = mpsc::unbounded_channel();
        let mut readers = JoinSet::new();
        for _ in 0..PARTITIONS {
            let read_ahead = Arc::clone(&read_ahead);
            let sender = sender.clone();
            readers.spawn(async move {
                let mut stream = futures::stream::iter([MIB; 2]);
                while let Ok(Some(bytes)) = read_ahead.next(&mut stream, Duration::MAX).await {
                    sender.send(read_ahead.hold(bytes)).expect("the test receives it");
                }
            });
        }
        drop(sender);
        let mut count = 0;
        while let Some(held) = received.recv().await {
            assert!(read_ahead.state().bytes <= READ_AHEAD_BYTES_MAX);
            drop(held);
            count += 1;
        }
        assert_eq!((count, read_ahead.state().bytes), (2 * PARTITIONS, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_not_read_is_not_silent() {
        let read_ahead = Arc::new(ReadAhead::default());
        let second = Duration::from_secs(1);
        let held = read_ahead.hold(READ_AHEAD_BYTES_MAX);
        let mut silent = futures::stream::pending::<()>();
        let mut next = Box::pin(read_ahead.next(&mut silent, second));
        assert!(timeout(60 * second, &mut next).await.is_err(), "it waits for the application");
        drop(held);
        assert!(next.await.is_err(), "the stream is silent");
    }
}
