//! The time that the nodes of a cluster agree on.
//!
//! Leaders stamp records with an append time, and retention deletes records by it, so a wrong clock on one node must
//! affect neither. Each message between nodes carries its sender's wall clock. A node whose clock is far from the
//! median of the known clocks uses the median instead. A new leader already knows the clocks of a majority of its
//! group, from the messages of its election.
//!
//! All clocks may be wrong together, and a single node has no other clock to compare with. A time that is too late does
//! lasting harm: append times never decrease, and deleted records do not return. So the node's own clock and the time of
//! retention each pass a [`JumpFilter`], which follows a jump ahead only after it has lasted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use varve_env::{LogLimiter, WallClock};
use varve_types::{NodeId, Timestamp};

/// How far a node's clock may differ from the others and still be used unchanged. Also covers the transmission time of
/// messages.
const TOLERANCE_MS: i64 = 10_000;
/// How long a node's clock is used after its last message.
const READING_AGE_MAX: Duration = Duration::from_secs(600);
/// Greater jumps of the wall clock are filtered. A smaller one is often right, for example after a machine was
/// suspended. If it is wrong, it delays retention by as much, and expires no active producer: that takes a day.
const WALL_JUMP_MS_MAX: i64 = 20 * 3_600_000;
/// How long such a jump is ignored. If it is right, records get times that are too early meanwhile, so this is short.
const WALL_JUMP_IGNORED_FOR: Duration = Duration::from_secs(600);
/// How long a clock that has jumped back may return to its former time without counting as a jump ahead.
const RETURN_TIME_MAX: Duration = Duration::from_secs(600);
/// Greater jumps of the agreed time are filtered for retention.
const RETENTION_JUMP_MS_MAX: i64 = 60_000;
/// How long such a jump is ignored, so that an operator can correct the clocks first.
const RETENTION_JUMP_IGNORED_FOR: Duration = Duration::from_secs(24 * 3600);

/// The clocks of this node and of the others.
#[derive(Debug)]
pub(super) struct Clocks {
    wall: Arc<dyn WallClock>,
    readings: Mutex<BTreeMap<NodeId, Reading>>,
    wall_filter: Mutex<JumpFilter>,
    retention_filter: Mutex<JumpFilter>,
    /// Limits the warnings about this node's clock.
    warnings: Mutex<LogLimiter>,
}

/// The time that a clock has shown at some moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time: Timestamp,
    at: Instant,
}

impl Reading {
    /// What the clock shows at a later moment, unless it has jumped.
    fn shown_at(self, now: Instant) -> Timestamp {
        let passed_ms = i64::try_from(now.duration_since(self.at).as_millis()).unwrap_or(i64::MAX);
        Timestamp::new(self.time.get().saturating_add(passed_ms))
    }
}

impl Clocks {
    pub(super) fn new(wall: Arc<dyn WallClock>) -> Self {
        Self {
            wall,
            readings: Mutex::default(),
            wall_filter: Mutex::new(JumpFilter::new("append times", WALL_JUMP_MS_MAX, WALL_JUMP_IGNORED_FOR)),
            retention_filter: Mutex::new(JumpFilter::new(
                "retention",
                RETENTION_JUMP_MS_MAX,
                RETENTION_JUMP_IGNORED_FOR,
            )),
            warnings: Mutex::default(),
        }
    }

    /// This node's wall clock, uncorrected.
    pub(super) fn wall(&self) -> Timestamp {
        Timestamp::new(self.wall.now_unix_ms())
    }

    /// This node's wall clock without jumps. It is sent to the other nodes.
    pub(super) fn own(&self) -> Timestamp {
        let wall = self.wall();
        lock(&self.wall_filter).filter(wall)
    }

    /// Records the current time of another node's clock.
    pub(super) fn record(&self, node: NodeId, time: Timestamp) {
        lock(&self.readings).insert(node, Reading { time, at: Instant::now() });
    }

    /// The append time of a record if this node's wall clock shows `wall`: that time without jumps, or the median if
    /// they differ by more than [`TOLERANCE_MS`].
    pub(super) fn agreed(&self, wall: Timestamp) -> Timestamp {
        let own = lock(&self.wall_filter).filter(wall);
        let (lower, upper, _) = self.medians(own);
        let agreed = if own.get() < lower.get().saturating_sub(TOLERANCE_MS) {
            lower
        } else if own.get() > upper.get().saturating_add(TOLERANCE_MS) {
            upper
        } else {
            return own;
        };
        if let Some(unreported) = lock(&self.warnings).record() {
            let ahead_ms = own.get().saturating_sub(agreed.get());
            tracing::warn!(
                ahead_ms,
                unreported,
                "the clock of this node differs from those of the other nodes: append times follow theirs; \
                 synchronize the clock (NTP)"
            );
        }
        agreed
    }

    /// The time that retention compares append times with, for data that is kept for `age`. A majority of the known
    /// clocks has reached it. A jump ahead is ignored for a day, or for `age` if that is shorter: all data from before
    /// the jump has then expired by any clock, and newer data must not pile up.
    pub(super) fn retention_time(&self, age: Duration) -> Timestamp {
        let (lower, _, known) = self.medians(self.own());
        // Append times may be too early by the tolerance.
        let skew_ms = if known > 1 { TOLERANCE_MS } else { 0 };
        let agreed = Timestamp::new(lower.get().saturating_sub(skew_ms));
        let mut filter = lock(&self.retention_filter);
        let filtered = filter.filter(agreed);
        if filter.jumped.is_some_and(|jumped| jumped.elapsed() >= age) { agreed } else { filtered }
    }

    /// Continues retention at the time that it had before this node stopped. A long stop looks the same as a clock that
    /// is ahead, and counts as a jump.
    pub(super) fn resume_retention(&self, saved: Timestamp) {
        let (now, _, _) = self.medians(self.own());
        if now.get().saturating_sub(saved.get()) > WALL_JUMP_MS_MAX {
            lock(&self.retention_filter).followed = Some(Reading { time: saved, at: Instant::now() });
        }
    }

    /// The lower and the upper median of the known clocks, and their number.
    fn medians(&self, own: Timestamp) -> (Timestamp, Timestamp, usize) {
        let now = Instant::now();
        let mut readings = lock(&self.readings);
        readings.retain(|_, reading| now.duration_since(reading.at) < READING_AGE_MAX);
        let shown = |reading: &Reading| reading.shown_at(now);
        let mut times: Vec<Timestamp> = readings.values().map(shown).chain([own]).collect();
        drop(readings);
        times.sort_unstable();
        (times[(times.len() - 1) / 2], times[times.len() / 2], times.len())
    }
}

/// Follows a clock. If that jumps ahead of the monotonic clock, continues with the former time until the jump has lasted.
#[derive(Debug)]
struct JumpFilter {
    /// What the time is used for, in the log.
    purpose: &'static str,
    jump_ms_max: i64,
    ignored_for: Duration,
    /// The last time that was followed.
    followed: Option<Reading>,
    /// Since when a jump is ignored.
    jumped: Option<Instant>,
}

impl JumpFilter {
    fn new(purpose: &'static str, jump_ms_max: i64, ignored_for: Duration) -> Self {
        Self { purpose, jump_ms_max, ignored_for, followed: None, jumped: None }
    }

    /// The time to use if the clock shows `time` now.
    fn filter(&mut self, time: Timestamp) -> Timestamp {
        let now = Instant::now();
        let expected = self.followed.map_or(time, |followed| followed.shown_at(now));
        let ahead_ms = time.get().saturating_sub(expected.get());
        if ahead_ms > self.jump_ms_max {
            let jumped = *self.jumped.get_or_insert_with(|| {
                tracing::warn!(
                    ahead_ms,
                    ignored_by = self.purpose,
                    ignored_for = ?self.ignored_for,
                    "the clock has jumped ahead, or the server was stopped for long: correct the clock if it is wrong"
                );
                now
            });
            if now.duration_since(jumped) < self.ignored_for {
                return expected;
            }
        }
        let may_return = ahead_ms < -self.jump_ms_max
            && self.followed.is_some_and(|followed| now.duration_since(followed.at) < RETURN_TIME_MAX);
        if !may_return {
            self.followed = Some(Reading { time, at: now });
        }
        self.jumped = None;
        time
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;
    use varve_env::ManualClock;

    const DAY_MS: i64 = 24 * 3_600_000;
    const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
    const NOW: i64 = 1_800_000_000_000;

    /// The clocks of a node that shows `own` and has received `others`.
    fn clocks(own: i64, others: &[i64]) -> (Clocks, Arc<ManualClock>) {
        let wall = Arc::new(ManualClock::new(own));
        let clocks = Clocks::new(Arc::clone(&wall) as _);
        for (node, time) in (2..).zip(others) {
            clocks.record(NodeId::new(node), Timestamp::new(*time));
        }
        (clocks, wall)
    }

    fn agreed(own: i64, others: &[i64]) -> i64 {
        clocks(own, others).0.agreed(Timestamp::new(own)).get()
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_two_others_contradict_is_not_used() {
        for wrong in [NOW + 30 * DAY_MS, NOW - 30 * DAY_MS] {
            assert_eq!(agreed(wrong, &[NOW, NOW + 3]), if wrong > NOW { NOW + 3 } else { NOW });
            assert_eq!(
                agreed(NOW, &[wrong, NOW + 3]),
                NOW,
                "one wrong clock among the others changes nothing"
            );
            assert_eq!(agreed(NOW, &[wrong]), NOW, "one other clock is no majority");
        }
        assert_eq!(agreed(NOW, &[NOW + 9_000, NOW + 9_000]), NOW, "small differences are not corrected");
        assert_eq!(agreed(NOW, &[]), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn retention_waits_for_a_majority_of_the_clocks() {
        let time = |own, others: &[i64]| clocks(own, others).0.retention_time(WEEK).get();
        let ahead = NOW + 30 * DAY_MS;
        for (own, others) in
            [(ahead, &[NOW, NOW][..]), (NOW, &[ahead, NOW]), (ahead, &[NOW]), (NOW, &[ahead])]
        {
            assert_eq!(time(own, others), NOW - TOLERANCE_MS);
        }
        assert_eq!(time(NOW, &[]), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn append_times_follow_a_large_jump_only_after_it_has_lasted() {
        let (clocks, wall) = clocks(NOW, &[]);
        let time_at = |shown: i64| {
            wall.set(shown);
            let time = clocks.agreed(clocks.wall());
            assert_eq!(clocks.own(), time, "the other nodes get the same time");
            time.get()
        };
        assert_eq!(time_at(NOW), NOW);
        assert_eq!(time_at(NOW + 365 * DAY_MS), NOW);
        advance(Duration::from_secs(1)).await;
        assert_eq!(time_at(NOW + 365 * DAY_MS), NOW + 1000);
        assert_eq!(time_at(NOW + 1000), NOW + 1000, "the clock was corrected");
        advance(WALL_JUMP_IGNORED_FOR).await;
        assert_eq!(time_at(NOW + 3_600_000), NOW + 3_600_000, "a small jump");
        assert_eq!(time_at(NOW + 30 * DAY_MS), NOW + 3_600_000, "each jump has to last");
        advance(WALL_JUMP_IGNORED_FOR).await;
        assert_eq!(time_at(NOW + 30 * DAY_MS), NOW + 30 * DAY_MS);
    }

    /// Otherwise records would get the wrong time after the correction, and be deleted too early.
    #[tokio::test(start_paused = true)]
    async fn correction_of_a_short_jump_back_is_followed_at_once() {
        let (clocks, _) = clocks(NOW, &[]);
        for shown in [NOW, NOW - 365 * DAY_MS, NOW].map(Timestamp::new) {
            assert_eq!(clocks.agreed(shown), shown);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retention_ignores_a_jump_for_a_day_or_for_the_age_of_the_data() {
        const HOUR_MS: i64 = 3_600_000;
        let hour = Duration::from_secs(3600);
        let (clocks, wall) = clocks(NOW, &[]);
        let times = || [hour, WEEK].map(|age| clocks.retention_time(age).get());
        assert_eq!(times(), [NOW; 2]);
        wall.advance(10 * HOUR_MS);
        assert_eq!(times(), [NOW; 2]);
        advance(hour).await;
        wall.advance(HOUR_MS);
        assert_eq!(times(), [NOW + 11 * HOUR_MS, NOW + HOUR_MS]);
        advance(RETENTION_JUMP_IGNORED_FOR).await;
        wall.advance(DAY_MS);
        assert_eq!(times(), [NOW + 11 * HOUR_MS + DAY_MS; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_stop_counts_as_a_jump() {
        for (stopped_ms, expected) in [(DAY_MS / 2, NOW + DAY_MS / 2), (30 * DAY_MS, NOW)] {
            let (clocks, _) = clocks(NOW + stopped_ms, &[]);
            clocks.resume_retention(Timestamp::new(NOW));
            assert_eq!(clocks.retention_time(WEEK).get(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reading_advances_with_time_and_expires() {
        let (clocks, _) = clocks(NOW, &[NOW, NOW]);
        advance(Duration::from_secs(60)).await;
        assert_eq!(clocks.agreed(Timestamp::new(NOW + 30 * DAY_MS)).get(), NOW + 60_000);
        advance(READING_AGE_MAX).await;
        assert_eq!(clocks.agreed(Timestamp::new(NOW + 30 * DAY_MS)).get(), NOW + 30 * DAY_MS);
    }
}
