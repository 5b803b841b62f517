//! One heartbeat timer for all groups of a node.
//!
//! openraft has a heartbeat timer for each group, which would wake thousands of idle groups one by one. Here one task
//! sends the heartbeats of all groups that this node leads, and starts the elections of the others. Its ticks also show
//! the failure detector that the node runs. See `docs/adr/0008-shared-heartbeat-timer.md`.

use crate::raft::failure_detector::FailureDetector;
use crate::raft::group::{RaftGroup, running};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use varve_types::PartitionId;

/// The groups are divided into this many parts, which send their heartbeats one after the other: so the work is spread
/// over the interval, and the heartbeats of one part still share frames.
const PARTS: u32 = 5;
const INTERVAL_MIN: Duration = Duration::from_millis(5);

/// The groups of a node, ordered by their next heartbeat.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatTimer {
    schedule: Mutex<HeartbeatSchedule>,
    added: Notify,
    pub(crate) failure_detector: FailureDetector,
}

#[derive(Debug, Default)]
struct HeartbeatSchedule {
    due: BTreeMap<(Instant, PartitionId), Weak<RaftGroup>>,
    /// The time that all intervals are counted from.
    origin: Option<Instant>,
    /// Number of groups. The heartbeat interval grows with it.
    count: usize,
    is_running: bool,
}

impl HeartbeatTimer {
    /// Adds a group, which is removed automatically after it has stopped or is dropped.
    pub(crate) fn add(self: &Arc<Self>, group: &Arc<RaftGroup>) {
        let is_running = {
            let mut schedule = self.lock();
            schedule.count += 1;
            schedule.insert(group, Instant::now(), None);
            std::mem::replace(&mut schedule.is_running, true)
        };
        if is_running {
            self.added.notify_one();
        } else {
            drop(varve_env::spawn_task(Arc::clone(self).run()));
        }
    }

    /// Ticks the groups at their times. Ends when there are no groups.
    async fn run(self: Arc<Self>) {
        while let Some(next) = self.tick() {
            tokio::select! {
                biased;
                () = self.added.notified() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }

    /// Ticks the groups that are due, and returns when the next one is.
    fn tick(&self) -> Option<Instant> {
        let now = Instant::now();
        let due = self.lock().take_due(now);
        for group in due {
            group.send_heartbeats();
            let to_election = group.elect_if_due();
            self.lock().insert(&group, now, to_election);
        }
        let mut schedule = self.lock();
        let next = schedule.due.keys().next().map(|(at, _)| *at);
        schedule.is_running = next.is_some();
        self.failure_detector.expect_tick(next);
        next
    }

    fn lock(&self) -> MutexGuard<'_, HeartbeatSchedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HeartbeatSchedule {
    /// Removes the groups that are due, and returns them.
    fn take_due(&mut self, now: Instant) -> Vec<Arc<RaftGroup>> {
        let later = self.due.split_off(&(now, PartitionId::new(u64::MAX)));
        let due = std::mem::replace(&mut self.due, later);
        let running: Vec<Arc<RaftGroup>> = due.values().filter_map(running).collect();
        self.count = self.due.len() + running.len();
        running
    }

    /// Schedules the first heartbeat of a group after `now`, or its election if that is earlier.
    fn insert(&mut self, group: &Arc<RaftGroup>, now: Instant, to_election: Option<Duration>) {
        // Requests may still use a stopped replica after its partition was opened again. Both have the same key here,
        // so the stopped one could replace the new one.
        if group.has_stopped() {
            return;
        }
        let origin = *self.origin.get_or_insert(now);
        let interval = group.timing.heartbeat(self.count).max(INTERVAL_MIN);
        let heartbeat = origin + next_heartbeat(now.saturating_duration_since(origin), interval, group.id());
        let at = to_election.map_or(heartbeat, |left| heartbeat.min(now + left));
        drop(self.due.insert((at, group.id()), Arc::downgrade(group)));
    }
}

/// The time of a group's next heartbeat after `since`. Missed ones are skipped.
fn next_heartbeat(since: Duration, interval: Duration, id: PartitionId) -> Duration {
    let part = interval / PARTS;
    let phase = part * u32::try_from(id.get() % u64::from(PARTS)).unwrap_or(0);
    let mut at = phase;
    if at <= since {
        let whole = (since - phase).as_nanos() / interval.as_nanos() + 1;
        at += interval * u32::try_from(whole).unwrap_or(u32::MAX);
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::start_replica;

    #[tokio::test]
    async fn a_stopped_replica_does_not_replace_the_new_one() {
        let (_storage, stopped) = start_replica(None).await;
        let (_new_storage, new) = start_replica(None).await;
        let interval = Duration::from_millis(new.timing.heartbeat_ms);
        let mut schedule = HeartbeatSchedule::default();
        let start = Instant::now();
        stopped.stop().await;
        schedule.insert(&new, start, None);
        schedule.insert(&stopped, start, None);
        let due = schedule.take_due(start + interval);
        assert!(due.iter().any(|group| Arc::ptr_eq(group, &new)), "the new replica sends heartbeats");
    }

    #[test]
    fn heartbeats_are_one_interval_apart_and_groups_take_turns() {
        let ms = Duration::from_millis;
        let next = |since, id| next_heartbeat(ms(since), ms(100), PartitionId::new(id));
        assert_eq!(
            [next(0, 0), next(99, 0), next(100, 0), next(735, 0)],
            [ms(100), ms(100), ms(200), ms(800)]
        );
        assert_eq!([next(0, 1), next(0, 4), next(0, 6), next(20, 1)], [ms(20), ms(80), ms(20), ms(120)]);
    }
}
