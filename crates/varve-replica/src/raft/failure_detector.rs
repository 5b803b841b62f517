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
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_env::LogLimiter;
use varve_types::NodeId;

/// How late the heartbeat timer may be before the run time stops.
const TIMER_TOLERANCE: Duration = Duration::from_millis(20);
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
pub(crate) struct FailureDetector(Mutex<DetectorState>);

#[derive(Debug)]
struct DetectorState {
    /// The start of the node, plus the time for which it has not run.
    origin: Instant,
    /// When the run time stops unless the heartbeat timer ticks. `None` while the node has no groups.
    stops_at: Option<Instant>,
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
        Self(Mutex::new(DetectorState {
            origin: Instant::now(),
            stops_at: None,
            stop_log: LogLimiter::default(),
            nodes: BTreeMap::new(),
        }))
    }
}

impl FailureDetector {
    pub(crate) fn now(&self) -> RunTime {
        self.lock().now()
    }

    /// Lets the run time continue until the next tick of the heartbeat timer.
    pub(crate) fn expect_tick(&self, next: Option<Instant>) {
        let mut state = self.lock();
        let now = Instant::now();
        let stopped = state.stops_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        state.origin += stopped;
        state.stops_at = next.map(|next| next.max(now) + TIMER_TOLERANCE);
        if stopped >= LOGGED_STOP_MIN && state.stop_log.record().is_some() {
            tracing::warn!(
                delay_ms = stopped.as_millis(),
                "this node was paused or lacks processor time: check its processor limit"
            );
        }
    }

    /// The run time that is left of a timeout for `node` which began at `since`. Zero if it has expired.
    pub(crate) fn time_left(&self, node: NodeId, since: RunTime, timeout: Duration) -> Duration {
        let state = self.lock();
        let now = state.now();
        let doublings = state.nodes.get(&node).map_or(0, |record| record.doublings_at(now));
        (since + timeout * 2_u32.pow(doublings)).saturating_sub(now)
    }

    /// Whether a timeout for `node` which began at `since` has expired.
    pub(crate) fn has_expired(&self, node: NodeId, since: RunTime, timeout: Duration) -> bool {
        self.time_left(node, since, timeout).is_zero()
    }

    /// Records a message of any group from a node.
    pub(crate) fn record_message(&self, node: NodeId) {
        let mut state = self.lock();
        let now = state.now();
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
        let now = state.now();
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DetectorState {
    fn now(&self) -> RunTime {
        let now = Instant::now();
        self.stops_at.map_or(now, |at| at.min(now)).saturating_duration_since(self.origin)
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
