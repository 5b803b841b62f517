//! The history of all requests, for `varve_sim::check`.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use varve_client::types::Offset;
use varve_sim::check::{Event, Outcome, Request, Violation, check};

/// Number of violations that are printed.
const VIOLATIONS_SHOWN: usize = 20;

/// Records the requests of clients and their results.
pub(super) struct Recorder {
    started: Instant,
    state: Mutex<State>,
    acknowledged: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    operations: u64,
    events: Vec<Event>,
    /// Time of the last acknowledged append.
    acknowledged_ns: Option<u64>,
    /// The longest time between two acknowledged appends.
    gap_ns: u64,
    /// Errors that clients have received.
    errors: Vec<String>,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), state: Mutex::default(), acknowledged: watch::Sender::new(0) }
    }

    /// Records the start of an operation, before anything is sent. Returns its number.
    pub(super) fn begin(&self, request: Request) -> u64 {
        let at_ns = self.now_ns();
        let mut state = self.state();
        let op = state.operations;
        state.operations += 1;
        state.events.push(Event::Invoke { op, at_ns, request });
        op
    }

    /// Records the result of an operation, after the response has arrived.
    pub(super) fn end(&self, op: u64, outcome: Outcome) {
        let is_acknowledged = matches!(outcome, Outcome::Appended { .. });
        let at_ns = self.now_ns();
        let mut state = self.state();
        state.events.push(Event::Complete { op, at_ns, outcome });
        if is_acknowledged {
            let before = state.acknowledged_ns.replace(at_ns).unwrap_or(at_ns);
            state.gap_ns = state.gap_ns.max(at_ns.saturating_sub(before));
        }
        drop(state);
        if is_acknowledged {
            self.acknowledged.send_modify(|acknowledged| *acknowledged += 1);
        }
    }

    /// Records an error after which the result of an operation is unknown.
    pub(super) fn error(&self, op: u64, error: impl ToString) {
        self.end(op, Outcome::Unknown);
        self.state().errors.push(error.to_string());
    }

    /// Number of acknowledged appends.
    pub(super) fn acknowledged(&self) -> watch::Receiver<u64> {
        self.acknowledged.subscribe()
    }

    /// Returns and resets the longest time without an acknowledged append. For information only, because it depends on
    /// the machine.
    pub(super) fn take_gap(&self) -> Duration {
        Duration::from_nanos(std::mem::take(&mut self.state().gap_ns))
    }

    /// Errors that clients have received.
    pub(super) fn errors(&self) -> Vec<String> {
        self.state().errors.clone()
    }

    /// Checks the recorded history against the log.
    pub(super) fn check_history(&self, log: &[u64]) {
        let state = self.state();
        let violations = check(&state.events, Offset::new(0), log);
        let shown: Vec<String> = violations.iter().take(VIOLATIONS_SHOWN).map(Violation::to_string).collect();
        let count = violations.len();
        let operations = state.operations;
        assert!(violations.is_empty(), "{count} violations in {operations} operations: {shown:#?}");
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap()
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
