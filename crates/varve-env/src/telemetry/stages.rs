//! The duration of each stage of a commit.

use crate::telemetry::catalogue::{COMMIT_DURATION, COMMIT_STAGE_DURATION, DURATION_BOUNDS};
use crate::telemetry::{KeyValue, Spans, Telemetry, TraceContext};
use opentelemetry::metrics::{BoundHistogram, Histogram};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Stages of traced batches that are remembered.
const TRACED_MAX: usize = 1000;

/// A stage of a commit, in order. Followers report only `Fsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Waiting for the proposer.
    Queue,
    /// From the proposer's decision until the entry is in the log, in memory.
    Append,
    /// Until the entry is durable on this node.
    Fsync,
    /// From the append until a majority has synced the entry.
    Replicate,
    /// Until the entry is applied and the producer is answered.
    Apply,
}

impl Stage {
    /// All stages, in order.
    pub const ALL: [Self; 5] = [Self::Queue, Self::Append, Self::Fsync, Self::Replicate, Self::Apply];

    /// Its name in metrics and traces.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Fsync => "fsync",
            Self::Replicate => "replicate",
            Self::Apply => "apply",
        }
    }
}

/// A stage of a traced batch on this node.
#[derive(Clone, Copy, Debug)]
pub struct TracedStage {
    /// The stage.
    pub stage: Stage,
    /// Whether this node was a follower of the partition.
    pub is_follower: bool,
    /// When it ended.
    pub end: Instant,
    /// How long it took.
    pub duration: Duration,
}

/// The durations of some commits. Unlike the instruments of the metrics, the process itself can read them cheaply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitTimes {
    /// Number of commits in each bucket of [`CommitTimes::BOUNDS`], and of the longer ones.
    pub buckets: [u64; DURATION_BOUNDS.len() + 1],
    /// In the order of [`Stage::ALL`].
    pub stages: [StageTotal; 5],
}

/// One stage of several commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTotal {
    /// Number of commits.
    pub count: u64,
    /// Sum of the durations.
    pub duration: Duration,
}

impl CommitTimes {
    /// Upper bounds of the buckets, in seconds.
    pub const BOUNDS: &[f64] = &DURATION_BOUNDS;

    /// Adds other commits.
    pub fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
        self.stages.iter_mut().zip(other.stages).for_each(|(sum, stage)| sum.add(stage));
    }
}

impl StageTotal {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.duration = self.duration.saturating_add(other.duration);
    }
}

/// Records the duration of stages. Clones share the instruments. It is empty if nothing is exported.
#[derive(Clone, Debug)]
pub struct Stages(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    stage: Histogram<f64>,
    /// The series of `stage`, in the order of [`Stage`].
    series: [OnceLock<BoundHistogram<f64>>; 5],
    commit: Histogram<f64>,
    times: Mutex<CommitTimes>,
    spans: Spans,
    /// The last stages of traced batches, each with the id of its trace.
    traced: Mutex<VecDeque<(u128, TracedStage)>>,
}

impl Inner {
    fn remember(&self, trace: TraceContext, stage: Stage, is_follower: bool, duration: Duration) {
        let mut traced = self.traced();
        if traced.len() == TRACED_MAX {
            traced.pop_front();
        }
        traced
            .push_back((trace.trace_id(), TracedStage { stage, is_follower, end: Instant::now(), duration }));
    }

    fn times(&self) -> MutexGuard<'_, CommitTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn traced(&self) -> MutexGuard<'_, VecDeque<(u128, TracedStage)>> {
        self.traced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stages {
    /// Records nothing.
    #[must_use]
    pub fn off() -> Self {
        Self(None)
    }

    pub(crate) fn new(telemetry: &Telemetry, spans: Spans) -> Self {
        Self(Some(Arc::new(Inner {
            stage: telemetry.histogram(&COMMIT_STAGE_DURATION),
            series: Default::default(),
            commit: telemetry.histogram(&COMMIT_DURATION),
            times: Mutex::default(),
            spans,
            traced: Mutex::default(),
        })))
    }

    /// Whether durations are recorded. If not, callers need not measure them.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Records a stage that has just ended, also as a span if the trace is sampled.
    pub fn record(&self, stage: Stage, duration: Duration, trace: Option<TraceContext>) {
        let Some(inner) = &self.0 else { return };
        let bind = || inner.stage.bind(&[KeyValue::new("stage", stage.name())]);
        inner.series[stage as usize].get_or_init(bind).record(duration.as_secs_f64());
        inner.times().stages[stage as usize].add(StageTotal { count: 1, duration });
        if let Some(trace) = trace {
            inner.remember(trace, stage, false, duration);
            inner.spans.record(stage.name(), trace, duration, Vec::new());
        }
    }

    /// Records a stage on a follower. Only the trace includes it, since the metric covers the leader.
    pub fn record_follower(&self, stage: Stage, duration: Duration, trace: TraceContext) {
        let Some(inner) = &self.0 else { return };
        inner.remember(trace, stage, true, duration);
        inner.spans.record(stage.name(), trace, duration, vec![KeyValue::new("varve.role", "follower")]);
    }

    /// Records the total duration of a commit.
    pub fn record_commit(&self, duration: Duration) {
        if let Some(inner) = &self.0 {
            inner.commit.record(duration.as_secs_f64(), &[]);
            let bucket = DURATION_BOUNDS.partition_point(|bound| *bound < duration.as_secs_f64());
            inner.times().buckets[bucket] += 1;
        }
    }

    /// The commits since the last call of [`Stages::take_times`].
    #[must_use]
    pub fn times(&self) -> CommitTimes {
        self.0.as_ref().map(|inner| *inner.times()).unwrap_or_default()
    }

    /// Returns [`Stages::times`], and resets them.
    #[must_use]
    pub fn take_times(&self) -> CommitTimes {
        self.0.as_ref().map(|inner| std::mem::take(&mut *inner.times())).unwrap_or_default()
    }

    /// The stages of a trace that this node has recorded lately, in the order in which they ended.
    #[must_use]
    pub fn of_trace(&self, trace_id: u128) -> Vec<TracedStage> {
        let Some(inner) = &self.0 else { return Vec::new() };
        inner.traced().iter().filter(|(id, _)| *id == trace_id).map(|(_, stage)| *stage).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_stages_of_traces_are_remembered() {
        let stages = Stages::new(&Telemetry::off(), Spans::off());
        let first = TraceContext::new(1, 1);
        let second = TraceContext::new(2, 1);
        stages.record(Stage::Queue, Duration::from_millis(1), first);
        stages.record(Stage::Fsync, Duration::from_millis(2), None);
        stages.record_follower(Stage::Fsync, Duration::from_millis(3), first.expect("not 0"));
        let seen: Vec<_> = stages.of_trace(1).iter().map(|seen| (seen.stage, seen.is_follower)).collect();
        assert_eq!(seen, [(Stage::Queue, false), (Stage::Fsync, true)]);
        (0..TRACED_MAX).for_each(|_| stages.record(Stage::Apply, Duration::ZERO, second));
        assert!(stages.of_trace(1).is_empty());
        assert_eq!(stages.of_trace(2).len(), TRACED_MAX);
    }
}
