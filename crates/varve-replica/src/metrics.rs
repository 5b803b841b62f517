//! Metrics and traces of replicas: counters, and the duration of each stage of a commit.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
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
    since: Instant,
}

impl ProposalTimer {
    /// Starts to time the stages of an attempt to append the batch. The first stage has begun with this timer. `None`
    /// if measurements are off.
    pub(crate) fn time_stages(&self, trace: Option<TraceContext>) -> Option<Arc<StageTimer>> {
        let stages = &self.metrics.stages;
        let stage_began = Mutex::new(self.since);
        stages.is_on().then(|| Arc::new(StageTimer { stages: stages.clone(), trace, stage_began }))
    }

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

/// Times the stages of a batch on the leader, each of which begins when the one before it ends. It travels with the
/// entry and with the callback for its outcome.
#[derive(Debug)]
pub(crate) struct StageTimer {
    stages: Stages,
    trace: Option<TraceContext>,
    stage_began: Mutex<Instant>,
}

impl StageTimer {
    /// Records a stage that ends now, and begins the next one.
    pub(crate) fn end(&self, stage: Stage) {
        let now = Instant::now();
        let began =
            std::mem::replace(&mut *self.stage_began.lock().unwrap_or_else(PoisonError::into_inner), now);
        self.stages.record(stage, now.saturating_duration_since(began), self.trace);
    }
}
