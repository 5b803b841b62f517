//! Measures for how long other nodes are silent.
//!
//! Elections cost more processor time than heartbeats. If a node that lacks processor time concluded that its leaders
//! have failed, its elections would delay further heartbeats, and cause more elections. Two rules prevent that:
//!
//! - Silence is measured in *run time*. This clock stops while the heartbeat timer is overdue, because the node is
//!   paused, throttled or overloaded. The messages of other nodes are then delayed on this node, too.
//! - The timeouts for a node double when it is repeatedly late although it has not failed, and shrink again with time.
//!   A node that has failed is not late: it remains silent.
//!
//! Lifeguard (Dadgar, Phillips and Currey, 2018) has similar rules for gossip. Only the choice of leaders depends on
//! these times, never the consistency of a log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_env::LogLimiter;
use varve_types::NodeId;

/// How late the heartbeat timer may be before the run time stops.
const TIMER_TOLERANCE: Duration = Duration::from_millis(20);
/// A node counts as overloaded for this time after its run time has stopped.
const OVERLOAD_TIME: Duration = Duration::from_secs(2);
/// Longer stops of the run time are logged.
const LOGGED_STOP_MIN: Duration = Duration::from_secs(1);
/// Late messages within this time have the same cause, such as one pause that has delayed the heartbeats of all groups.
const SAME_DELAY_MAX: Duration = Duration::from_secs(2);
/// Timeouts double if a node is late again within this time, and are halved for each such time in which it is not.
const CALM_TIME: Duration = Duration::from_secs(30);
/// Timeouts grow to eight times their length.
const DOUBLINGS_MAX: u32 = 3;

/// A time on the clock of a [`FailureDetector`]: how long this node has been running.
pub(crate) type RunTime = Duration;

/// The run time of this node, and the timeouts for the other nodes.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    started: Instant,
    /// The time since the start for which the node has not run. The clock needs no lock, because each append reads it.
    stopped_us: AtomicU64,
    /// The run time at which the clock stops unless the heartbeat timer ticks.
    stops_at_us: AtomicU64,
    state: Mutex<DetectorState>,
}

#[derive(Debug, Default)]
struct DetectorState {
    /// When the clock has last stopped.
    last_stop: Option<RunTime>,
    stop_log: LogLimiter,
    nodes: BTreeMap<NodeId, NodeRecord>,
}

#[derive(Debug, Default)]
struct NodeRecord {
    heard: Option<RunTime>,
    late: Option<RunTime>,
    /// How often the timeouts were doubled at the time `late`.
    doublings: u32,
}

impl Default for FailureDetector {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            stopped_us: AtomicU64::new(0),
            stops_at_us: AtomicU64::new(u64::MAX),
            state: Mutex::default(),
        }
    }
}

impl FailureDetector {
    pub(crate) fn now(&self) -> RunTime {
        // Loaded in the opposite order of the stores, so that a new limit is never combined with an old `stopped_us`.
        let stops_at = RunTime::from_micros(self.stops_at_us.load(Ordering::Acquire));
        self.time_without_earlier_stops().min(stops_at)
    }

    fn time_without_earlier_stops(&self) -> Duration {
        self.started.elapsed().saturating_sub(Duration::from_micros(self.stopped_us.load(Ordering::Acquire)))
    }

    /// Lets the run time continue until the next tick of the heartbeat timer, or without a limit if there is none.
    pub(crate) fn expect_tick(&self, next: Option<Instant>) {
        let mut state = self.lock();
        let stops_at = RunTime::from_micros(self.stops_at_us.load(Ordering::Acquire));
        let stopped = self.time_without_earlier_stops().saturating_sub(stops_at);
        self.stopped_us.fetch_add(stopped.as_micros() as u64, Ordering::Release);
        let now = self.now();
        let next_stop =
            next.map(|next| now + next.saturating_duration_since(Instant::now()) + TIMER_TOLERANCE);
        self.stops_at_us.store(next_stop.map_or(u64::MAX, |at| at.as_micros() as u64), Ordering::Release);
        if !stopped.is_zero() {
            state.last_stop = Some(now);
        }
        if stopped >= LOGGED_STOP_MIN && state.stop_log.record().is_some() {
            tracing::warn!(
                delay_ms = stopped.as_millis(),
                "this node was paused or lacks processor time: check its processor limit"
            );
        }
    }

    /// Whether the run time has stopped recently, because this node lacks processor time.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.lock().last_stop.is_some_and(|stop| self.now() < stop + OVERLOAD_TIME)
    }

    /// The run time that is left of a timeout for `node` which began at `since`. Zero if it has expired.
    pub(crate) fn time_left(&self, node: NodeId, since: RunTime, timeout: Duration) -> Duration {
        let state = self.lock();
        let now = self.now();
        let doublings = state.nodes.get(&node).map_or(0, |record| record.doublings_at(now));
        (since + timeout * 2_u32.pow(doublings)).saturating_sub(now)
    }

    /// Whether a timeout for `node` which began at `since` has expired.
    pub(crate) fn has_expired(&self, node: NodeId, since: RunTime, timeout: Duration) -> bool {
        self.now() >= since + timeout && self.time_left(node, since, timeout).is_zero()
    }

    /// Records a message of any group from a node.
    pub(crate) fn record_message(&self, node: NodeId) {
        let mut state = self.lock();
        let now = self.now();
        state.nodes.entry(node).or_default().heard = Some(now);
    }

    /// Whether a message of any group has arrived from a node within a timeout.
    pub(crate) fn is_heard(&self, node: NodeId, timeout: Duration) -> bool {
        let heard = self.lock().nodes.get(&node).and_then(|record| record.heard);
        heard.is_some_and(|heard| !self.has_expired(node, heard, timeout))
    }

    /// Records that a message from a node has arrived after its timeout had expired.
    pub(crate) fn record_late_message(&self, node: NodeId) {
        let mut state = self.lock();
        let now = self.now();
        let record = state.nodes.entry(node).or_default();
        let calm_for = record.late.map_or(Duration::MAX, |late| now.saturating_sub(late));
        if calm_for < SAME_DELAY_MAX {
            return;
        }
        record.doublings = record.doublings_at(now);
        record.late = Some(now);
        if calm_for < CALM_TIME && record.doublings < DOUBLINGS_MAX {
            record.doublings += 1;
            tracing::warn!(
                peer = %node,
                timeout_factor = 2_u32.pow(record.doublings),
                "a node is repeatedly late, and gets longer election timeouts: check its processor limit and network"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, DetectorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeRecord {
    fn doublings_at(&self, now: RunTime) -> u32 {
        let Some(late) = self.late else { return 0 };
        let halvings = now.saturating_sub(late).as_secs() / CALM_TIME.as_secs();
        self.doublings.saturating_sub(u32::try_from(halvings).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const SECOND: Duration = Duration::from_secs(1);
    const SLOW: NodeId = NodeId::new(2);
    const OTHER: NodeId = NodeId::new(3);

    #[tokio::test(start_paused = true)]
    async fn run_time_stops_while_the_timer_is_overdue() {
        let detector = FailureDetector::default();
        detector.expect_tick(Some(Instant::now() + SECOND));
        advance(60 * SECOND).await;
        assert_eq!(detector.now(), SECOND + TIMER_TOLERANCE, "also before the timer notices the pause");
        detector.expect_tick(Some(Instant::now() + SECOND));
        advance(SECOND).await;
        assert_eq!(detector.now(), 2 * SECOND + TIMER_TOLERANCE);
        assert!(detector.is_overloaded());
        detector.expect_tick(None);
        advance(OVERLOAD_TIME).await;
        assert!(!detector.is_overloaded());
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_grow_for_a_node_that_is_repeatedly_late_and_shrink_again() {
        let detector = FailureDetector::default();
        let timeout_for = |node| detector.time_left(node, detector.now(), SECOND).as_secs();
        for expected in [1, 2, 4, 8, 8] {
            advance(SAME_DELAY_MAX).await;
            detector.record_late_message(SLOW);
            detector.record_late_message(SLOW);
            assert_eq!(timeout_for(SLOW), expected);
        }
        assert_eq!(timeout_for(OTHER), 1);
        for expected in [4, 2, 1, 1] {
            advance(CALM_TIME).await;
            assert_eq!(timeout_for(SLOW), expected);
        }
        detector.record_late_message(SLOW);
        assert_eq!(timeout_for(SLOW), 1, "a single delay changes nothing");
    }
}
