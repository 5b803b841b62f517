//! Metrics and traces of replicas: counters, and how long entries take from stage to stage.
//!
//! Measuring entries costs next to nothing while it is switched off. The number of tracked entries is limited; an entry
//! beyond the limit only lacks its measurements.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use varve_env::telemetry::{
    Counter, KeyValue, Stage, Stages, Telemetry, TraceContext, UpDownGauge, catalogue,
};

/// The metric instruments of one group.
pub(crate) struct ReplicaMetrics {
    leader_changes: Counter<u64>,
    committed: Counter<u64>,
    applied: Counter<u64>,
    failed: Counter<u64>,
    pending: UpDownGauge,
    stages: Stages,
    group: [KeyValue; 1],
}

impl ReplicaMetrics {
    pub(crate) fn new(telemetry: &Telemetry, is_controller: bool) -> Self {
        let group = if is_controller { "controller" } else { "partitions" };
        let metrics = Self {
            leader_changes: telemetry.counter(&catalogue::LEADER_CHANGES),
            committed: telemetry.counter(&catalogue::PROPOSALS_COMMITTED),
            applied: telemetry.counter(&catalogue::PROPOSALS_APPLIED),
            failed: telemetry.counter(&catalogue::PROPOSALS_FAILED),
            pending: telemetry.gauge(&catalogue::PROPOSALS_PENDING),
            stages: telemetry.stages.clone(),
            group: [KeyValue::new("group", group)],
        };
        // Exporting 0 from the start makes the first increment visible as a rate.
        metrics.leader_changes.add(0, &metrics.group);
        metrics.failed.add(0, &[]);
        metrics.pending.add(0, &[]);
        metrics
    }

    /// Counts a change of the leader.
    pub(crate) fn leader_changed(&self) {
        self.leader_changes.add(1, &self.group);
    }

    /// Counts a committed entry.
    pub(crate) fn committed(&self) {
        self.committed.add(1, &[]);
    }

    /// Counts applied entries.
    pub(crate) fn applied(&self, entries: u64) {
        self.applied.add(entries, &[]);
    }

    /// Starts the timer of a produced batch.
    pub(crate) fn start_timer(self: &Arc<Self>) -> ProposalTimer {
        self.pending.add(1, &[]);
        ProposalTimer { metrics: Arc::clone(self), since: Instant::now() }
    }
}

impl fmt::Debug for ReplicaMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaMetrics").field("group", &self.group).finish_non_exhaustive()
    }
}

/// Times a produced batch until its commit, and counts it as pending until it is dropped.
#[derive(Debug)]
pub(crate) struct ProposalTimer {
    metrics: Arc<ReplicaMetrics>,
    pub(crate) since: Instant,
}

impl ProposalTimer {
    /// Records that the batch was committed, or that it has failed.
    pub(crate) fn finish(&self, is_committed: bool) {
        if is_committed {
            self.metrics.stages.record_commit(self.since.elapsed());
        } else {
            self.metrics.failed.add(1, &[]);
        }
    }
}

impl Drop for ProposalTimer {
    fn drop(&mut self) {
        self.metrics.pending.add(-1, &[]);
    }
}

/// Maximum number of entries that are tracked between append and commit.
const TRACKED_ENTRIES_MAX: usize = 8192;

/// The start time and the trace of an entry that is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryTiming {
    /// When the proposer accepted the entry, or when it arrived from the leader.
    pub(crate) since: Instant,
    /// The trace that the entry belongs to, if it is recorded.
    pub(crate) trace: Option<TraceContext>,
}

/// A measured entry that is about to be appended.
#[derive(Debug)]
pub(crate) struct MeasuredEntry {
    pub(crate) index: u64,
    /// Whether this node proposed the entry.
    pub(crate) is_own: bool,
    pub(crate) timing: Arc<EntryTiming>,
}

/// An entry that this leader has appended and not applied yet.
#[derive(Debug)]
struct TrackedEntry {
    index: u64,
    appended: Instant,
    trace: Option<TraceContext>,
}

/// Measures how long the entries of one group take from stage to stage. Clones share the data.
#[derive(Clone, Debug)]
pub(crate) struct StageTimer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    metrics: Arc<ReplicaMetrics>,
    tracked: Mutex<VecDeque<TrackedEntry>>,
    /// Number of tracked entries with a trace. If it is 0, no search is necessary.
    traced: AtomicUsize,
}

/// Committed entries that are being applied.
#[derive(Debug, Default)]
pub(crate) struct ApplyingEntries {
    entries: u64,
    measured: Vec<(Instant, Option<TraceContext>)>,
}

impl StageTimer {
    pub(crate) fn new(metrics: Arc<ReplicaMetrics>) -> Self {
        Self(Arc::new(Inner { metrics, tracked: Mutex::default(), traced: AtomicUsize::new(0) }))
    }

    /// Starts the measurement of an entry. `None` if measurements are off.
    pub(crate) fn start_entry(&self, trace: Option<TraceContext>) -> Option<Arc<EntryTiming>> {
        self.stages().is_on().then(|| Arc::new(EntryTiming { since: Instant::now(), trace }))
    }

    /// Records how long a proposal was queued, when the proposer takes it.
    pub(crate) fn queued(&self, since: Instant, trace: Option<TraceContext>) {
        self.stages().record(Stage::Queue, since.elapsed(), trace);
    }

    /// Records that entries were appended in memory. Tracks those that this node proposed until their commit.
    pub(crate) fn appended(&self, entries: Vec<MeasuredEntry>) -> SyncTimer {
        let now = Instant::now();
        let mut tracked = self.lock();
        for entry in &entries {
            self.record_stage(Stage::Append, now.saturating_duration_since(entry.timing.since), entry);
            if entry.is_own {
                if tracked.len() == TRACKED_ENTRIES_MAX {
                    self.count_removed(tracked.pop_front().as_ref());
                }
                let trace = entry.timing.trace;
                self.0.traced.fetch_add(usize::from(trace.is_some()), Ordering::Relaxed);
                tracked.push_back(TrackedEntry { index: entry.index, appended: now, trace });
            }
        }
        drop(tracked);
        SyncTimer { timer: self.clone(), appended: now, entries }
    }

    /// Records a stage of an entry. A follower only records it as part of a trace.
    fn record_stage(&self, stage: Stage, duration: Duration, entry: &MeasuredEntry) {
        if entry.is_own {
            self.stages().record(stage, duration, entry.timing.trace);
        } else if let Some(trace) = entry.timing.trace {
            self.stages().record_follower(stage, duration, trace);
        }
    }

    /// The trace of an entry that is about to be replicated.
    pub(crate) fn trace_of(&self, index: u64) -> Option<TraceContext> {
        if self.0.traced.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let tracked = self.lock();
        let at = tracked.binary_search_by_key(&index, |entry| entry.index).ok()?;
        tracked.get(at)?.trace
    }

    /// Stops tracking the entries after `last`, which are truncated.
    pub(crate) fn truncated(&self, last: Option<u64>) {
        let mut tracked = self.lock();
        while tracked.back().is_some_and(|entry| last.is_none_or(|last| entry.index > last)) {
            self.count_removed(tracked.pop_back().as_ref());
        }
    }

    /// Records that an entry is committed, before it is applied.
    pub(crate) fn committed(&self, index: u64, applying: &mut ApplyingEntries) {
        applying.entries += 1;
        self.0.metrics.committed();
        if !self.stages().is_on() {
            return;
        }
        let mut tracked = self.lock();
        // Also removes earlier entries, whose commit was not measured.
        while tracked.front().is_some_and(|entry| entry.index <= index) {
            let Some(entry) = tracked.pop_front() else { break };
            self.count_removed(Some(&entry));
            if entry.index == index {
                let now = Instant::now();
                self.stages().record(
                    Stage::Replicate,
                    now.saturating_duration_since(entry.appended),
                    entry.trace,
                );
                applying.measured.push((now, entry.trace));
            }
        }
    }

    /// Records that the entries are applied and their callers are answered.
    pub(crate) fn applied(&self, applying: &mut ApplyingEntries) {
        self.0.metrics.applied(std::mem::take(&mut applying.entries));
        for (since, trace) in applying.measured.drain(..) {
            self.stages().record(Stage::Apply, since.elapsed(), trace);
        }
    }

    /// Updates the number of traces after an entry was removed from the tracked ones.
    fn count_removed(&self, removed: Option<&TrackedEntry>) {
        if removed.is_some_and(|entry| entry.trace.is_some()) {
            self.0.traced.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn stages(&self) -> &Stages {
        &self.0.metrics.stages
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<TrackedEntry>> {
        self.0.tracked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Measures the sync of appended entries.
#[derive(Debug)]
pub(crate) struct SyncTimer {
    timer: StageTimer,
    appended: Instant,
    entries: Vec<MeasuredEntry>,
}

impl SyncTimer {
    /// Records that the entries are synced.
    pub(crate) fn finish(&self) {
        let duration = self.appended.elapsed();
        for entry in &self.entries {
            self.timer.record_stage(Stage::Fsync, duration, entry);
        }
    }
}
