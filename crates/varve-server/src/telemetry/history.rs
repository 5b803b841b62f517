//! The activity of this node in the last hour, for the charts of the console.
//!
//! It is kept in memory: about 110 KiB, and up to 850 KiB more for the lag of consumer groups. A measurement reads
//! counters that exist for the metrics anyway, and sends no request.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, interval_at};
use varve_api::time::duration_to_proto;
use varve_api::v1;
use varve_broker::Broker;
use varve_broker::groups::GroupLag;
use varve_broker::metrics::TrafficCounters;
use varve_env::telemetry::{CommitTimes, Stage};
use varve_types::TopicId;

use super::{SpaceWatch, process};

const INTERVAL_MS: u64 = 10_000;
const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS);
/// Intervals that are kept: those of an hour.
const INTERVALS_MAX: usize = 360;
/// Intervals with commits that count as recent: those of five minutes.
const RECENT_INTERVALS: usize = 30;

/// The history of a node. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct History {
    broker: Arc<Broker>,
    space: SpaceWatch,
    measured: Arc<Mutex<Measured>>,
}

#[derive(Debug, Default)]
struct Measured {
    /// The newest first.
    intervals: VecDeque<Interval>,
    /// The topics that were used in the newest interval.
    topics: Vec<v1::TopicActivity>,
}

#[derive(Debug, Default)]
struct Interval {
    records: Records,
    commits: CommitTimes,
    /// As many as the metrics report, at most.
    lags: Box<[Lag]>,
}

/// Numbers of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Records {
    produced: u64,
    consumed: u64,
}

/// The lag of a consumer group in one topic.
#[derive(Debug)]
struct Lag {
    /// The hash of the group's name, which is much smaller than a name can be.
    group: u64,
    records: u64,
    time_ms: u64,
}

impl History {
    pub(crate) fn new(broker: Arc<Broker>, space: SpaceWatch) -> Self {
        Self { broker, space, measured: Arc::default() }
    }

    /// Adds an interval periodically. Never returns.
    pub(crate) async fn run(self) {
        let Broker { env, topics, group_metrics, .. } = &*self.broker;
        // The intervals of all nodes end at the same times, so that they can be added up. After a pause of the process,
        // the missed ticks follow at once, so that the position of an interval still tells its age.
        let passed = Duration::from_millis(env.clock.now_unix_ms().unsigned_abs() % INTERVAL_MS);
        let mut ticks = interval_at(Instant::now() + INTERVAL.saturating_sub(passed), INTERVAL);
        let mut total = Records::default();
        let mut topic_totals = BTreeMap::<TopicId, Records>::new();
        loop {
            ticks.tick().await;
            let before = std::mem::take(&mut topic_totals);
            let mut used = Vec::new();
            for topic in topics.all().values() {
                let mut total = before.get(&topic.id).copied().unwrap_or_default();
                let records = total.advance_to(topic.traffic.own());
                topic_totals.insert(topic.id, total);
                if records != Records::default() {
                    used.push(v1::TopicActivity {
                        name: topic.name.to_string(),
                        produced_records: records.produced,
                        consumed_records: records.consumed,
                    });
                }
            }
            let interval = Interval {
                records: total.advance_to(topics.traffic().total()),
                commits: env.telemetry.stages.take_times(),
                lags: group_metrics.lags().iter().map(Lag::of).collect(),
            };
            self.measured().add(interval, used);
        }
    }

    /// Returns the history, with the lag of this consumer group.
    pub(crate) fn read(&self, group: &str) -> v1::GetHistoryResponse {
        let current = self.broker.env.telemetry.stages.times();
        let history = self.measured().read(group, current);
        v1::GetHistoryResponse {
            memory_bytes: process::memory_used(),
            disk_available_bytes: self.space.latest().map(|space| space.available_bytes),
            ..history
        }
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Measured {
    fn add(&mut self, interval: Interval, topics: Vec<v1::TopicActivity>) {
        self.intervals.truncate(INTERVALS_MAX - 1);
        self.intervals.reserve_exact(INTERVALS_MAX - self.intervals.len());
        self.intervals.push_front(interval);
        self.topics = topics;
    }

    /// `current` has the commits since the newest interval.
    fn read(&self, group: &str, current: CommitTimes) -> v1::GetHistoryResponse {
        let mut recent = current;
        let commits = self.intervals.iter().map(|interval| &interval.commits);
        for commits in commits.filter(|commits| **commits != CommitTimes::default()).take(RECENT_INTERVALS) {
            recent.add(commits);
        }
        let stages = Stage::ALL.into_iter().zip(recent.stages).map(|(stage, total)| v1::StageTotal {
            name: stage.name().to_owned(),
            count: total.count,
            duration: Some(duration_to_proto(total.duration)),
        });
        let group = hash(group);
        v1::GetHistoryResponse {
            interval: Some(duration_to_proto(INTERVAL)),
            intervals: self.intervals.iter().map(|interval| interval.to_proto(group)).collect(),
            commit_bounds: CommitTimes::BOUNDS.to_vec(),
            recent_commits: recent.buckets.to_vec(),
            recent_stages: stages.collect(),
            topics: self.topics.clone(),
            memory_bytes: None,
            disk_available_bytes: None,
        }
    }
}

impl Interval {
    fn to_proto(&self, group: u64) -> v1::HistoryInterval {
        let lags = || self.lags.iter().filter(|lag| lag.group == group);
        let time = lags().map(|lag| Duration::from_millis(lag.time_ms)).max();
        v1::HistoryInterval {
            produced_records: self.records.produced,
            consumed_records: self.records.consumed,
            commits: self.commits.buckets.to_vec(),
            lag_records: lags().map(|lag| lag.records).reduce(u64::saturating_add),
            lag_time: time.map(duration_to_proto),
        }
    }
}

impl Records {
    /// Sets these totals to the counters, and returns the difference.
    fn advance_to(&mut self, counters: &TrafficCounters) -> Self {
        let now = Self { produced: counters.produced.records(), consumed: counters.consumed.records() };
        let before = std::mem::replace(self, now);
        Self {
            produced: now.produced.saturating_sub(before.produced),
            consumed: now.consumed.saturating_sub(before.consumed),
        }
    }
}

impl Lag {
    fn of(lag: &GroupLag) -> Self {
        Self { group: hash(&lag.group), records: lag.records, time_ms: lag.time_ms }
    }
}

fn hash(group: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    group.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_hour_is_kept() {
        let mut measured = Measured::default();
        for produced in 0..1000 {
            let mut interval = Interval { records: Records { produced, consumed: 0 }, ..Interval::default() };
            // The last minutes had no commits.
            interval.commits.buckets[0] = u64::from(produced < 900);
            measured.add(interval, Vec::new());
        }
        let history = measured.read("", CommitTimes::default());
        let produced: Vec<u64> = history.intervals.iter().map(|interval| interval.produced_records).collect();
        assert_eq!(produced, (640..1000).rev().collect::<Vec<u64>>());
        assert_eq!(history.recent_commits[0], 30);
        assert!(measured.intervals.capacity() * size_of::<Interval>() < 120 * 1024);
    }

    #[test]
    fn lag_of_a_group_includes_all_its_topics() {
        let lag = |group, records, time_ms| Lag { group: hash(group), records, time_ms };
        let lags = Box::new([lag("a", 1, 3000), lag("b", 10, 9000), lag("a", 2, 1000)]);
        let interval = Interval { lags, ..Interval::default() };
        let found = interval.to_proto(hash("a"));
        assert_eq!(found.lag_records, Some(3));
        assert_eq!(found.lag_time, Some(duration_to_proto(Duration::from_secs(3))));
        assert_eq!(interval.to_proto(hash("c")).lag_records, None);
    }
}
