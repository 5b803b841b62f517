//! Limits how fast a host can guess the password of a user, however many connections it opens.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

/// The pause after a wrong password is one second, and a second longer for each so many wrong ones.
const FAILURES_PER_STEP: u32 = 10;

/// Longest pause. Clients with the right password wait too, if they share a host with one that has an old password.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Longest wait of a login for its turn. Clients give up at about this time, and connect again. If their logins remained
/// in the queue, a burst of wrong passwords would delay the right one for hours.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// With this many counts, those that delay no login at the moment are forgotten.
const COUNTS_MAX: usize = 4096;

/// Counts wrong passwords by host and user. Logins of other hosts are not delayed, so that an attacker cannot lock out a
/// user. Unknown users are counted like all others.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<HashMap<(IpAddr, Arc<str>), SharedFailures>>);

/// Locked by the login whose turn it is.
type SharedFailures = Arc<tokio::sync::Mutex<Failures>>;

/// The wrong passwords since the last right one.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    paused_until: Option<Instant>,
}

/// Why a login was refused.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The password is wrong. Has the number of wrong ones in a row.
    WrongPassword(u32),
    /// The login did not get its turn within [`WAIT_MAX`], and its password was not checked.
    Throttled,
}

impl Throttle {
    /// Runs `check`, which returns `None` for a wrong password. The logins of one host and user do so one at a time, in
    /// the order of their arrival, with a pause after each wrong password.
    pub(super) async fn check<T>(
        &self,
        host: IpAddr,
        user: &Arc<str>,
        check: impl Future<Output = Option<T>>,
    ) -> Result<T, Refusal> {
        let turn = self.failures_of(host, user).lock_owned();
        let mut failures = timeout(WAIT_MAX, turn).await.map_err(|_| Refusal::Throttled)?;
        if let Some(time) = failures.paused_until {
            sleep_until(time).await;
        }
        if let Some(proof) = check.await {
            *failures = Failures::default();
            return Ok(proof);
        }
        let pause = Duration::from_secs((1 + failures.count / FAILURES_PER_STEP).into()).min(PAUSE_MAX);
        failures.paused_until = Some(Instant::now() + pause);
        failures.count = failures.count.saturating_add(1);
        Err(Refusal::WrongPassword(failures.count))
    }

    fn failures_of(&self, host: IpAddr, user: &Arc<str>) -> SharedFailures {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.len() >= COUNTS_MAX {
            // Each remaining count belongs to a login in progress, or to one of the last seconds.
            let now = Instant::now();
            counts.retain(|_, failures| {
                Arc::strong_count(failures) > 1
                    || failures.try_lock().is_ok_and(|failures| failures.paused_until > Some(now))
            });
        }
        Arc::clone(counts.entry((host, Arc::clone(user))).or_default())
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    async fn log_in(throttle: &Throttle, host: u8, user: &str, is_right: bool) -> Result<(), Refusal> {
        throttle.check([10, 0, 0, host].into(), &user.into(), async { is_right.then_some(()) }).await
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_passwords_delay_only_the_same_host_and_user() {
        let throttle = Throttle::default();
        let begun = Instant::now();
        let guesses = join_all((0..21).map(|_| log_in(&throttle, 1, "alice", false))).await;
        assert_eq!(guesses.last(), Some(&Err(Refusal::WrongPassword(21))));
        assert_eq!(begun.elapsed().as_secs(), 10 + 10 * 2);

        log_in(&throttle, 2, "alice", true).await.unwrap();
        log_in(&throttle, 1, "bob", true).await.unwrap();
        assert_eq!(begun.elapsed().as_secs(), 30);
        // Without this pause, a quick answer would tell the attacker that a guess is right.
        log_in(&throttle, 1, "alice", true).await.unwrap();
        assert_eq!(begun.elapsed().as_secs(), 33);
        assert_eq!(log_in(&throttle, 1, "alice", false).await, Err(Refusal::WrongPassword(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn burst_of_wrong_passwords_does_not_lock_out_the_host_afterwards() {
        let throttle = Throttle::default();
        let begun = Instant::now();
        let guesses = join_all((0..100).map(|_| log_in(&throttle, 1, "alice", false))).await;
        assert_eq!(guesses.last(), Some(&Err(Refusal::Throttled)));
        log_in(&throttle, 1, "alice", true).await.unwrap();
        assert!(begun.elapsed() <= WAIT_MAX + PAUSE_MAX * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn invented_names_do_not_end_a_pause_and_are_forgotten() {
        let throttle = Throttle::default();
        log_in(&throttle, 1, "alice", false).await.unwrap_err();
        for name in 0..COUNTS_MAX {
            log_in(&throttle, 1, &name.to_string(), false).await.unwrap_err();
        }
        assert_eq!(log_in(&throttle, 1, "alice", false).await, Err(Refusal::WrongPassword(2)));
        log_in(&throttle, 1, "bob", true).await.unwrap();
        assert_eq!(throttle.0.lock().unwrap().len(), 2);
    }
}
