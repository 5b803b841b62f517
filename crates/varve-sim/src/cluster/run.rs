//! One run: form a cluster, run clients while faults occur, recover, and check the histories against the log.

use super::faults::FaultInjector;
use super::host::NodeState;
use super::journal::Journal;
use super::load::{CLIENT_HOSTS, Load};
use super::plan::Plan;
use super::recovery::{Logs, Stage, form_cluster, recover};
use super::report::{Counter, Report};
use super::security::Certificates;
use super::world::World;
use crate::SyncMode;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Limit for forming the cluster, in simulated milliseconds.
const FORMATION_MS_MAX: u64 = 60_000;
/// Limit for the recovery after the faults, in simulated milliseconds.
const RECOVERY_MS_MAX: u64 = 90_000;
/// Limit for the bytes of all archive files, as a multiple of the produced bytes. With the lowest dirty ratio of the plans,
/// compaction may write ten bytes for each new one.
const REWRITES_MAX: u64 = 12;
/// Limit of reported violations per partition.
const VIOLATIONS_MAX: usize = 5;

/// Options of a run that the seed does not determine.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether the disks execute syncs.
    pub sync: SyncMode,
    /// Duration of the faults in simulated milliseconds, instead of that of the seed.
    pub faults_ms: Option<u64>,
    /// Real directory for certificates and policy. Its path appears in traces and responses, so two equal runs need the
    /// same one.
    pub certificates_dir: PathBuf,
    /// Negative control: a task runs a busy loop after the cluster has formed, so that simulated time stops.
    pub spin: bool,
    /// Reports the progress of the run.
    pub progress: Progress,
}

/// The progress of a run, for a watchdog in another thread. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Simulated time so far. If it does not increase, a task is in a busy loop.
    #[must_use]
    pub fn simulated_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, simulated_ms: u64) {
        self.0.store(simulated_ms, Ordering::Relaxed);
    }
}

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, options: Options) -> Report {
    let Options { sync, faults_ms, certificates_dir, spin, progress } = options;
    let mut plan = Plan::of(seed);
    plan.faults_ms = faults_ms.unwrap_or(plan.faults_ms).max(1);
    let plan = Rc::new(plan);
    let journal = Journal::default();
    journal.note(&format!("seed {seed}: {plan:?}"));
    let certificates =
        match plan.is_secured.then(|| Certificates::issue(&certificates_dir, &plan)).transpose() {
            Ok(certificates) => certificates,
            Err(error) => {
                let violations = vec![format!("cannot create certificates: {error}")];
                return Report { seed, violations, ..Report::default() };
            }
        };
    let mut world = World::new(seed, &plan, &journal, sync, certificates.clone(), progress);
    let load = Load::new(seed, &plan, &journal, certificates, world.stores.clone());
    let mut faults = FaultInjector::new(seed);
    let logs = Logs::default();
    if create_cluster(&mut world, &load) {
        for (host, name) in CLIENT_HOSTS.iter().enumerate() {
            world.sim.client(*name, load.clone().run(host));
        }
        if spin {
            world.sim.client("spinner", async {
                loop {
                    tokio::task::yield_now().await;
                }
            });
        }
        faults.inject(&mut world, &plan);
        faults.remove_all(&mut world);
        wait_for_recovery(&mut world, &load, &logs);
    }
    report(seed, &world, &plan, &logs)
}

/// Forms the cluster, and creates the topics. Returns false if that fails.
fn create_cluster(world: &mut World, load: &Load) -> bool {
    let stage = Stage::default();
    world.sim.client("topic-creator", form_cluster(load.clone(), stage.clone()));
    // `wait` also returns true after a failed request, which is a violation.
    wait(world, FORMATION_MS_MAX, &stage) && world.journal.violations().is_empty()
}

/// Waits until the cluster is healthy and all pending operations have ended.
fn wait_for_recovery(world: &mut World, load: &Load, logs: &Logs) {
    let stage = Stage::default();
    load.stop_appending();
    world.sim.client("health-checker", recover(load.clone(), stage.clone(), Rc::clone(logs)));
    wait(world, RECOVERY_MS_MAX, &stage);
}

/// Advances time until all clients are done. Reports a violation if this takes too long, or a node fails.
fn wait(world: &mut World, ms_max: u64, stage: &Stage) -> bool {
    let until_ms = world.now_ms() + ms_max;
    while !world.step() {
        if world.now_ms() > until_ms {
            world.journal.report_violation(format!("not done after {ms_max} ms: {}", stage.get()));
            return false;
        }
        for host in &world.hosts {
            if let NodeState::Failed(reason) = host.state() {
                world.journal.report_violation(format!("{} failed: {reason}", host.name));
                return false;
            }
        }
    }
    true
}

fn report(seed: u64, world: &World, plan: &Plan, logs: &Logs) -> Report {
    let journal = &world.journal;
    let mut violations = journal.violations();
    let mut totals = journal.totals();
    totals.raise(Counter::RemoteFiles, world.remote_files().len() as u64);
    let produced_bytes = totals.get(Counter::ProducedBytes);
    let archived_bytes = world.rewrites.bytes();
    totals.raise(Counter::ArchivedBytes, archived_bytes);
    if archived_bytes > REWRITES_MAX * produced_bytes {
        violations.push(format!(
            "{archived_bytes} bytes of archive files were written for {produced_bytes} produced ones"
        ));
    }
    let logs = logs.borrow();
    for partition in plan.partitions() {
        let Some(log) = logs.get(&partition) else { continue };
        totals.raise(Counter::CompactedRecords, log.iter().filter(|value| value.is_none()).count() as u64);
        let name = format!("{}/{}", partition.topic, partition.number);
        let mut found = Vec::new();
        for violation in journal.check_history(partition, log, plan.compaction(partition)) {
            found.push(format!("{name}: {violation}"));
        }
        for violation in journal.check_group(partition, log) {
            found.push(format!("{name}: {violation}"));
        }
        let count = found.len();
        violations.extend(found.into_iter().take(VIOLATIONS_MAX));
        if count > VIOLATIONS_MAX {
            violations.push(format!("{name}: {count} violations in all"));
        }
    }
    violations.extend(journal.check_transactions().iter().take(VIOLATIONS_MAX).map(ToString::to_string));
    Report {
        seed,
        is_secured: plan.is_secured,
        digest: journal.digest(),
        simulated_ms: world.now_ms(),
        totals,
        violations,
    }
}
