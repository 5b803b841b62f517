//! The simulated world: hosts, links, and time, which advances in steps.

use super::clock::SkewedClock;
use super::host::{Host, NodeState, Surroundings};
use super::journal::Journal;
use super::plan::{Plan, REMOTE_STORE, name_of};
use super::rewrites::Rewrites;
use super::run::Progress;
use super::security::Certificates;
use crate::SyncMode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use turmoil::Sim;
use varve_env::disk::CrashMode;
use varve_env::store::{MemoryStores, Object};
use varve_gossip::MemoryNetwork;

/// Duration of a step.
const STEP: Duration = Duration::from_millis(1);
/// Limit of the simulated time of a run.
const RUN_MAX: Duration = Duration::from_secs(3600);
/// Interval at which the archive files are counted, in milliseconds. Shorter than the time between two passes of compaction.
const INSPECTION_MS: u64 = 200;
/// Limit of segments in flight per connection.
const SEGMENTS_MAX: usize = 4096;

pub(super) struct World {
    pub(super) sim: Sim<'static>,
    pub(super) hosts: Vec<Rc<Host>>,
    pub(super) gossip: MemoryNetwork,
    pub(super) stores: MemoryStores,
    pub(super) journal: Journal,
    pub(super) latency_ms_max: u64,
    pub(super) rewrites: Rewrites,
    surroundings: Surroundings,
    progress: Progress,
}

impl World {
    pub(super) fn new(
        seed: u64,
        plan: &Rc<Plan>,
        journal: &Journal,
        sync: SyncMode,
        certificates: Option<Certificates>,
        progress: Progress,
    ) -> Self {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .epoch(UNIX_EPOCH)
            .tick_duration(STEP)
            .simulation_duration(RUN_MAX)
            .enable_random_order()
            .tcp_capacity(SEGMENTS_MAX)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::from_millis(plan.latency_ms_max));
        let sim = builder.build();
        let gossip = MemoryNetwork::new();
        let stores = MemoryStores::new(seed ^ 0x7374_6F72_6500, Arc::new(SkewedClock::default()));
        let journal = journal.clone();
        let mut world = Self {
            sim,
            hosts: Vec::new(),
            gossip: gossip.clone(),
            stores: stores.clone(),
            journal: journal.clone(),
            latency_ms_max: plan.latency_ms_max,
            rewrites: Rewrites::default(),
            surroundings: Surroundings {
                seed,
                plan: Rc::clone(plan),
                gossip,
                stores,
                journal,
                sync,
                certificates,
            },
            progress,
        };
        (0..plan.nodes).for_each(|_| world.add());
        world
    }

    /// Starts another node with an empty disk.
    pub(super) fn add(&mut self) {
        let host = Host::new(self.hosts.len() + 1, self.surroundings.clone());
        self.journal.note(&format!("{} starts for the first time", host.name));
        let software = Rc::clone(&host);
        self.sim.host(host.name.clone(), move || Rc::clone(&software).run_node());
        self.hosts.push(host);
    }

    /// Advances time by one step. Returns whether all clients are done.
    pub(super) fn step(&mut self) -> bool {
        self.progress.set(self.now_ms());
        if self.now_ms().is_multiple_of(INSPECTION_MS) {
            self.hosts.iter().for_each(|host| self.rewrites.inspect_disk(&host.disk.borrow()));
            self.rewrites.inspect_store(self.remote_files());
        }
        match self.sim.step() {
            Ok(done) => done,
            Err(error) => {
                self.journal.report_violation(format!("the simulation failed: {error}"));
                true
            }
        }
    }

    /// The archive files in the cluster's store.
    pub(super) fn remote_files(&self) -> Vec<Object> {
        let mut objects = REMOTE_STORE.parse().map(|store| self.stores.objects(&store)).unwrap_or_default();
        objects.retain(|object| object.key.contains("files/"));
        objects
    }

    /// Simulated time in milliseconds.
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Crashes a node. Its connections are closed, as when a process is killed. With `silent` they are not, as when a
    /// machine loses its power, so that the other hosts do not notice the crash.
    pub(super) fn crash(&mut self, number: usize, mode: CrashMode, silent: bool) {
        let host = Rc::clone(self.host(number));
        self.journal.note(&format!("{} crashes: {mode:?}, silent: {silent}", host.name));
        host.crash_disk(mode);
        host.state.replace(NodeState::Down);
        let others: Vec<_> = self.host_names().into_iter().filter(|name| *name != host.name).collect();
        // The simulation closes the connections of a crashed host. After a silent crash, the others must not receive
        // the messages about that.
        if silent {
            others.iter().for_each(|other| self.sim.hold(host.name.as_str(), other.as_str()));
        }
        self.sim.crash(host.name.as_str());
        if silent {
            // Drops all messages in transit, including these.
            others.iter().for_each(|other| self.sim.partition(host.name.as_str(), other.as_str()));
            others.iter().for_each(|other| self.sim.repair(host.name.as_str(), other.as_str()));
        }
    }

    /// Restarts a node with its disk.
    pub(super) fn restart(&mut self, number: usize) {
        let host = Rc::clone(self.host(number));
        self.journal.note(&format!("{} starts", host.name));
        // Tasks left over from the previous run must not write.
        host.crash_disk(CrashMode::ProcessOnly);
        host.state.replace(NodeState::Starting);
        self.sim.bounce(host.name.as_str());
    }

    /// Replaces the certificate of a node. The node uses the old one until it reloads its files.
    pub(super) fn renew_certificate(&self, number: usize) {
        let Some(certificates) = &self.surroundings.certificates else { return };
        let name = name_of(number);
        self.journal.note(&format!("{name} gets a new certificate"));
        if let Err(error) = certificates.issue_to_node(&name) {
            self.journal.report_violation(format!("cannot renew the certificate of {name}: {error}"));
        }
    }

    pub(super) fn host(&self, number: usize) -> &Rc<Host> {
        &self.hosts[number - 1]
    }

    pub(super) fn numbers(&self) -> Vec<usize> {
        (1..=self.hosts.len()).collect()
    }

    /// All hosts with links: nodes and clients.
    fn host_names(&self) -> Vec<String> {
        let nodes = self.hosts.iter().map(|host| host.name.clone());
        nodes.chain(super::load::CLIENT_HOSTS.iter().map(|host| (*host).to_owned())).collect()
    }

    /// All pairs of nodes.
    pub(super) fn pairs(&self) -> Vec<(String, String)> {
        let count = self.hosts.len();
        let pairs = (1..=count).flat_map(|one| (one + 1..=count).map(move |other| (one, other)));
        pairs.map(|(one, other)| (name_of(one), name_of(other))).collect()
    }
}
