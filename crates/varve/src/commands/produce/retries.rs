//! Messages that say why records are not acknowledged, while the client retries.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use varve_types::ApiError;

use crate::cli::Verbosity;

/// Shorter delays, such as that of an election, are not reported.
const DELAY_MIN: Duration = Duration::from_secs(3);
/// Time between two messages. Each partition retries several times in a second.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);

/// Prints the errors after which the client retries.
pub(super) struct RetryMessages {
    verbosity: Verbosity,
    progress: OnceLock<ProgressBar>,
    last_printed: Mutex<Option<Instant>>,
}

impl RetryMessages {
    pub(super) fn new(verbosity: Verbosity) -> Self {
        Self { verbosity, progress: OnceLock::new(), last_printed: Mutex::default() }
    }

    /// Prints further messages above this bar.
    pub(super) fn print_above(&self, progress: ProgressBar) {
        self.progress.get_or_init(|| progress);
    }

    /// Prints the error of a call or batch that began `waited` ago, if a message is due.
    pub(super) fn report(&self, error: &ApiError, waited: Duration) {
        let mut last_printed = self.last_printed.lock().unwrap_or_else(PoisonError::into_inner);
        if waited < DELAY_MIN || last_printed.is_some_and(|time| time.elapsed() < MESSAGE_INTERVAL) {
            return;
        }
        *last_printed = Some(Instant::now());
        let print = || self.verbosity.status(&format!("still trying after {} s: {error}", waited.as_secs()));
        match self.progress.get() {
            Some(progress) => progress.suspend(print),
            None => print(),
        }
    }
}
