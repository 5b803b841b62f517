//! Decides when and where a failed call is tried again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use varve_env::Entropy;
use varve_types::{ApiError, Reason, meta};

use crate::ClientBuilder;
use crate::options::{DURATION_MAX, RetryObserver};

/// Limit of servers that a call avoids; more than the replicas of a partition.
const AVOIDED_MAX: usize = 16;

/// Longest pause before a retry after an error that is typical during an election.
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(250);

/// The retry policy and state of one call: deadline, backoff, and servers to avoid.
#[derive(Debug)]
pub(crate) struct Attempts {
    started: Instant,
    deadline: Instant,
    attempt_timeout: Duration,
    /// Another limit for the next attempt. It doubles with each one.
    next_attempt_timeout: Duration,
    backoff: Backoff,
    entropy: Arc<dyn Entropy>,
    /// Servers that failed.
    avoided: Vec<Arc<str>>,
    /// The last error other than a timeout.
    last_error: Option<ApiError>,
    /// See [`Attempts::explain_timeout`].
    is_read_only: bool,
    on_retry: RetryObserver,
}

impl Attempts {
    pub(crate) fn new(deadline: Instant, options: &ClientBuilder) -> Self {
        Self {
            started: Instant::now(),
            deadline,
            attempt_timeout: options.attempt_timeout,
            next_attempt_timeout: Duration::MAX,
            backoff: Backoff::default(),
            entropy: options.env.entropy.clone(),
            avoided: Vec::new(),
            last_error: None,
            is_read_only: false,
            on_retry: options.on_retry.clone(),
        }
    }

    /// Extends the timeouts by the time that the server is asked to wait before it answers.
    pub(crate) fn with_server_wait(mut self, wait: Duration) -> Self {
        self.deadline += wait;
        self.attempt_timeout += wait;
        self
    }

    /// Shortens each attempt to this time.
    pub(crate) fn with_attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = self.attempt_timeout.min(timeout);
        self
    }

    /// Shortens the first attempt to this time, the second one to twice this time, and so on. For calls that a server
    /// usually answers at once.
    pub(crate) fn with_first_attempt_timeout(mut self, timeout: Duration) -> Self {
        self.next_attempt_timeout = timeout;
        self
    }

    /// If the call times out, it returns the last other error of its attempts, which explains more. Only for calls that
    /// change nothing.
    pub(crate) fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    /// No attempt starts after this time.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the time limit of the next attempt. A call that is not idempotent gets all the time left, because it
    /// cannot be repeated after a timeout.
    ///
    /// # Errors
    /// If the deadline has passed. An attempt would time out at once, and a healthy server would count as failed.
    pub(crate) fn next_timeout(&mut self, idempotent: bool) -> Result<Duration, ApiError> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            let timeout = ApiError::new(Reason::Deadline, "the time limit of the call has passed");
            return Err(self.explain_timeout(timeout));
        }
        if !idempotent {
            return Ok(time_left);
        }
        let timeout = self.attempt_timeout.min(self.next_attempt_timeout);
        self.next_attempt_timeout = self.next_attempt_timeout.saturating_mul(2);
        Ok(timeout.min(time_left))
    }

    /// Servers that the next attempt should not use.
    pub(crate) fn avoided(&self) -> &[Arc<str>] {
        &self.avoided
    }

    /// Records that a server failed, so that the next attempt uses another if possible.
    pub(crate) fn avoid(&mut self, addr: &Arc<str>) {
        if self.avoided.len() >= AVOIDED_MAX {
            self.avoided.clear();
        }
        if !self.avoided.contains(addr) {
            self.avoided.push(addr.clone());
        }
    }

    /// Permits an immediate attempt on another server, after one could not be reached.
    ///
    /// # Errors
    /// The same error if the deadline has passed.
    pub(crate) fn retry_now(&self, error: ApiError) -> Result<(), ApiError> {
        if Instant::now() >= self.deadline { Err(error) } else { Ok(()) }
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// The same error if it is not retryable according to `docs/errors.md`, or the deadline would pass.
    pub(crate) async fn retry(&mut self, error: ApiError, idempotent: bool) -> Result<(), ApiError> {
        if error.retryable(idempotent) { self.retry_temporary(error).await } else { Err(error) }
    }

    /// Like [`Attempts::retry`], for an error that the caller knows to be temporary.
    ///
    /// # Errors
    /// The same error if the deadline would pass. If the deadline cut the last attempt short, the error also
    /// contains the cause.
    pub(crate) async fn retry_temporary(&mut self, error: ApiError) -> Result<(), ApiError> {
        let now = Instant::now();
        let pause = retry_pause(&error, &mut self.backoff, &*self.entropy);
        if now + pause >= self.deadline {
            let was_cut_short = error.reason == Reason::Deadline && now >= self.deadline;
            return Err(if was_cut_short { self.explain_timeout(error) } else { error });
        }
        tracing::debug!(%error, ?pause, "call failed, retrying");
        self.on_retry.notify(&error, now - self.started);
        if error.reason != Reason::Deadline {
            self.last_error = Some(error);
        }
        sleep(pause).await;
        Ok(())
    }

    /// Starts over with a new deadline, but still avoids the servers that failed.
    pub(crate) fn restart(&mut self, deadline: Instant) {
        self.started = Instant::now();
        self.deadline = deadline;
        self.last_error = None;
        self.backoff.reset();
    }

    /// Permits all servers again.
    pub(crate) fn clear_avoided(&mut self) {
        self.avoided.clear();
    }

    /// Adds the cause to the error of a call that has reached its deadline: the last error before the timeout. A
    /// read-only call returns that error instead. The result of a change is unknown, so the timeout stays the reason.
    fn explain_timeout(&mut self, timeout: ApiError) -> ApiError {
        match self.last_error.take() {
            Some(cause) if self.is_read_only => cause,
            Some(cause) => ApiError {
                message: format!("{}; before that: {}", timeout.message, cause.message),
                ..timeout
            },
            None => timeout,
        }
    }
}

/// The pause before the next attempt. It is minimal if the new leader is known, at least as long as the
/// server asked for, and otherwise grows exponentially. While the replicas may be electing a leader, it stays
/// short.
pub(crate) fn retry_pause(error: &ApiError, backoff: &mut Backoff, entropy: &dyn Entropy) -> Duration {
    let grown = backoff.next(entropy);
    let leader_is_known = error.reason == Reason::NotLeader && error.get(meta::LEADER_ADDR).is_some();
    match error.retry_after {
        Some(requested) => requested.min(DURATION_MAX).max(grown),
        // Not zero: two servers that name each other as leader must not cause a busy loop.
        None if leader_is_known => grown.min(BACKOFF_FIRST),
        None if suggests_election(error.reason) => grown.min(ELECTION_PAUSE_MAX),
        None => grown,
    }
}

fn suggests_election(reason: Reason) -> bool {
    matches!(reason, Reason::NoLeader | Reason::NotLeader | Reason::Unreachable | Reason::ConnectionLost)
}

/// Upper bound of the pause before the first retry.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// Upper bound of all pauses.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Exponential backoff: each pause doubles, shortened at random by up to a half, so that clients that failed
/// together do not retry together.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    retries: u32,
}

impl Backoff {
    /// The next pause.
    pub(crate) fn next(&mut self, entropy: &dyn Entropy) -> Duration {
        // Fifteen doublings exceed the longest pause.
        let longest = BACKOFF_FIRST.saturating_mul(1 << self.retries.min(15)).min(BACKOFF_MAX);
        self.retries = self.retries.saturating_add(1);
        let half = longest / 2;
        let half_us = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        longest - half + Duration::from_micros(entropy.below(half_us))
    }

    /// Starts over after a success.
    pub(crate) fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use varve_env::{Env, SeededEntropy};

    use super::*;

    #[test]
    fn pauses_stay_short_without_a_leader() {
        let entropy = Env::real().entropy;
        let last = |reason| {
            let mut backoff = Backoff::default();
            let pause = |_| retry_pause(&ApiError::new(reason, ""), &mut backoff, &*entropy);
            (0..20).map(pause).last().expect("there are some")
        };
        assert_eq!(last(Reason::NoLeader), ELECTION_PAUSE_MAX);
        assert!(last(Reason::CommitUnknown) >= BACKOFF_MAX / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_reports_the_error_before_it() {
        let options = crate::Client::builder();
        let second = Duration::from_secs(1);
        let cut_short = async |mut attempts: Attempts| {
            let before = ApiError::new(Reason::Unreachable, "connection refused");
            attempts.retry(before, true).await.expect("there is time");
            sleep(second).await;
            attempts
                .retry(ApiError::new(Reason::Deadline, "no answer"), true)
                .await
                .expect_err("the deadline has passed")
        };
        let attempts = || Attempts::new(Instant::now() + second, &options);
        assert_eq!(cut_short(attempts().read_only()).await.reason, Reason::Unreachable);
        let error = cut_short(attempts()).await;
        assert_eq!(
            (error.reason, &*error.message),
            (Reason::Deadline, "no answer; before that: connection refused")
        );
    }

    #[test]
    fn pauses_at_least_as_long_as_the_server_asks() {
        let requested = Duration::from_secs(7);
        let error = ApiError::new(Reason::Overloaded, "").retry_after(requested);
        assert_eq!(retry_pause(&error, &mut Backoff::default(), &*Env::real().entropy), requested);
    }

    #[tokio::test]
    async fn an_endless_pause_ends_the_call() {
        let mut attempts = Attempts::new(Instant::now() + Duration::from_secs(1), &crate::Client::builder());
        let error = ApiError::new(Reason::Overloaded, "").retry_after(Duration::MAX);
        assert_eq!(attempts.retry(error, true).await.expect_err("it is too long").reason, Reason::Overloaded);
    }

    #[test]
    fn backoff_doubles_up_to_its_maximum_and_resets() {
        let entropy = SeededEntropy::new(1);
        let mut backoff = Backoff::default();
        let mut longest = BACKOFF_FIRST;
        for _ in 0..40 {
            let pause = backoff.next(&entropy);
            assert!(longest / 2 <= pause && pause <= longest, "{pause:?} of {longest:?}");
            longest = (longest * 2).min(BACKOFF_MAX);
        }
        backoff.reset();
        assert!(backoff.next(&entropy) <= BACKOFF_FIRST);
    }
}
