//! Delays append requests that only announce a new commit index.
//!
//! openraft sends each entry to the followers, and then a second request that says that the entry is committed. If more
//! entries follow closely, the second request is useless, because they carry the commit index too, and it costs each
//! follower as much work as an entry. It is therefore delayed for up to 3 ms and dropped if entries follow. After a
//! single entry it is sent at once.

use crate::raft::types::Types;
use futures::stream::Fuse;
use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Entries that follow each other within this time count as close, and a commit index is delayed for at most this time.
const DELAY_MAX: Duration = Duration::from_millis(3);

/// Delays the requests that only announce a commit index, and drops those that a later request replaces.
pub(crate) fn delay_commit_updates<S>(requests: S) -> impl Stream<Item = AppendEntriesRequest<Types>>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    let delay = CommitUpdateDelay {
        requests: requests.fuse(),
        last_entries_at: None,
        entries_are_close: false,
        timer: Box::pin(sleep(DELAY_MAX)),
    };
    stream::unfold(delay, |mut delay| async move {
        let request = delay.next().await?;
        Some((request, delay))
    })
}

struct CommitUpdateDelay<S> {
    requests: Fuse<S>,
    /// When the last entries were sent.
    last_entries_at: Option<Instant>,
    /// Whether they followed closely on the entries before.
    entries_are_close: bool,
    /// Ends a delay. It is reused: Tokio makes a system call for a new timer that expires before all others, but not
    /// for one that is postponed.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> CommitUpdateDelay<S> {
    async fn next(&mut self) -> Option<AppendEntriesRequest<Types>> {
        let mut request = self.requests.next().await?;
        if request.entries.is_empty() && self.entries_are_close {
            self.timer.as_mut().reset(Instant::now() + DELAY_MAX);
            while request.entries.is_empty() {
                tokio::select! {
                    biased;
                    later = self.requests.next() => match later {
                        // A later request has the same or a higher commit index.
                        Some(later) => request = later,
                        None => break,
                    },
                    () = &mut self.timer => break,
                }
            }
        }
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.entries_are_close = self.last_entries_at.is_some_and(|before| now - before <= DELAY_MAX);
            self.last_entries_at = Some(now);
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LogEntry, RaftVote, to_raft};
    use futures::FutureExt;
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use futures::stream::BoxStream;
    use openraft::impls::leader_id_std::LeaderId;
    use tokio::time::advance;
    use varve_storage::{Entry, LogId};
    use varve_types::{Index, Term, Timestamp};

    struct DelayedStream {
        sender: UnboundedSender<AppendEntriesRequest<Types>>,
        requests: BoxStream<'static, AppendEntriesRequest<Types>>,
    }

    impl DelayedStream {
        fn new() -> Self {
            let (sender, requests) = unbounded();
            Self { sender, requests: delay_commit_updates(requests).boxed() }
        }

        /// Sends a request with this commit index and number of entries.
        fn send(&self, committed: u64, entries: usize) {
            let log_id = |index| LogId::new(Term::new(1), Index::new(index));
            let vote = RaftVote { leader_id: LeaderId { term: 1, voted_for: 1 }, committed: true };
            let entry = LogEntry::stored(Entry::blank(log_id(committed + 1), Timestamp::default()));
            let entries = vec![entry; entries];
            let leader_commit = Some(to_raft(log_id(committed)));
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
            self.sender.unbounded_send(request).expect("the stream is open");
        }

        /// The commit index and the number of entries of the next request, if it is available now.
        fn now(&mut self) -> Option<(u64, usize)> {
            let request = self.requests.next().now_or_never()?.expect("the stream is open");
            let committed = request.leader_commit.expect("each has a commit index");
            Some((committed.index, request.entries.len()))
        }

        /// A stream in which two entries have followed closely on each other.
        fn with_close_entries() -> Self {
            let mut delay = Self::new();
            for committed in 0..2 {
                delay.send(committed, 1);
                assert_eq!(delay.now(), Some((committed, 1)));
            }
            delay
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_of_a_single_entry_is_sent_at_once() {
        let mut delay = DelayedStream::new();
        delay.send(0, 0);
        assert_eq!(delay.now(), Some((0, 0)), "the first request is never delayed");
        for committed in 1..4 {
            delay.send(committed, 1);
            assert_eq!(delay.now(), Some((committed, 1)));
            delay.send(committed + 1, 0);
            assert_eq!(delay.now(), Some((committed + 1, 0)));
            advance(DELAY_MAX * 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_entries_replace_a_delayed_update() {
        let mut delay = DelayedStream::with_close_entries();
        delay.send(2, 0);
        assert_eq!(delay.now(), None);
        delay.send(3, 0);
        delay.send(4, 2);
        assert_eq!(delay.now(), Some((4, 2)), "the entries carry the newest commit index");
        assert_eq!(delay.now(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_update_is_delayed_no_longer_than_the_limit() {
        let mut delay = DelayedStream::with_close_entries();
        delay.send(2, 0);
        assert_eq!(delay.now(), None);
        advance(DELAY_MAX / 2).await;
        delay.send(3, 0);
        assert_eq!(delay.now(), None);
        advance(DELAY_MAX).await;
        assert_eq!(delay.now(), Some((3, 0)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_update_is_sent_when_the_stream_ends() {
        let mut delay = DelayedStream::with_close_entries();
        delay.send(2, 0);
        delay.sender.close_channel();
        assert_eq!(delay.now(), Some((2, 0)));
        assert!(delay.requests.next().await.is_none());
    }
}
