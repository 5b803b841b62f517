//! The host of a node: its disk, clock and name, which survive a crash of the process, and the start of the node.

use super::clock::SkewedClock;
use super::disk_latency::{DelayedSpawn, DiskLatency};
use super::journal::Journal;
use super::late_markers;
use super::mount::Mount;
use super::network::SimNetwork;
use super::plan::{PORT, Plan, name_of};
use super::security::Certificates;
use crate::{NoSyncDisk, SyncMode};
use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use varve_env::disk::{CrashMode, Disk, FaultyDisk};
use varve_env::store::MemoryStores;
use varve_env::telemetry::Telemetry;
use varve_env::{Blocking, Env, SeededEntropy};
use varve_gossip::{MemoryNetwork, Tags};
use varve_server::{Discovery, Node, NodeConfig};

/// The state of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node has crashed, or was stopped.
    Down,
    /// The node is starting.
    Starting,
    /// The node is running.
    Running,
    /// The node has failed, with this reason.
    Failed(String),
}

/// What all hosts have in common.
#[derive(Clone, Debug)]
pub(super) struct Surroundings {
    pub(super) seed: u64,
    pub(super) plan: Rc<Plan>,
    pub(super) gossip: MemoryNetwork,
    pub(super) stores: MemoryStores,
    pub(super) journal: Journal,
    pub(super) sync: SyncMode,
    pub(super) certificates: Option<Certificates>,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) number: usize,
    pub(super) name: String,
    pub(super) clock: Arc<SkewedClock>,
    pub(super) disk_latency: Arc<DiskLatency>,
    pub(super) disk: RefCell<FaultyDisk>,
    pub(super) mount: Arc<Mount>,
    pub(super) state: RefCell<NodeState>,
    /// Whether a disk fault was injected, so that the node may fail.
    pub(super) has_disk_fault: Cell<bool>,
    /// Set by [`Host::stop_node`], until the restart of the node is scheduled.
    pub(super) is_stopping: Cell<bool>,
    /// Stops the node. Each run of the node has its own, so that a new one is not affected by an old signal.
    stop: RefCell<Rc<Notify>>,
    entropy: Arc<SeededEntropy>,
    surroundings: Surroundings,
}

impl Host {
    pub(super) fn new(number: usize, surroundings: Surroundings) -> Rc<Self> {
        let seed = surroundings.seed ^ ((number as u64) << 40);
        let private_stores = MemoryStores::new(seed, Arc::new(SkewedClock::default()));
        Rc::new(Self {
            number,
            name: name_of(number),
            clock: Arc::default(),
            disk_latency: Arc::new(DiskLatency::new(seed)),
            disk: RefCell::new(FaultyDisk::new(seed)),
            mount: Arc::new(Mount::new(surroundings.stores.clone(), private_stores)),
            state: RefCell::new(NodeState::Starting),
            has_disk_fault: Cell::new(false),
            is_stopping: Cell::new(false),
            stop: RefCell::default(),
            entropy: Arc::new(SeededEntropy::new(seed ^ 0x656E)),
            surroundings,
        })
    }

    pub(super) fn state(&self) -> NodeState {
        self.state.borrow().clone()
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.state.borrow(), NodeState::Starting | NodeState::Running)
    }

    /// Stops the node as SIGTERM does.
    pub(super) fn stop_node(&self) {
        self.is_stopping.set(true);
        self.stop.borrow().notify_one();
    }

    /// Crashes the disk. Open files become unusable.
    pub(super) fn crash_disk(&self, mode: CrashMode) {
        let after = self.disk.borrow().crash(mode);
        after.set_free_bytes(None);
        self.disk.replace(after);
        self.has_disk_fault.set(false);
        self.is_stopping.set(false);
    }

    /// Runs the node from its start to its end.
    pub(super) async fn run_node(self: Rc<Self>) -> turmoil::Result {
        self.stop.replace(Rc::default());
        let end = match Node::start(self.env(), self.config()).await {
            Err(error) => NodeState::Failed(format!("cannot start: {}", chain(&error))),
            Ok(node) => {
                self.state.replace(NodeState::Running);
                self.surroundings.journal.note(&format!("{} is running: {}", self.name, node.identity()));
                self.serve(node).await
            }
        };
        self.surroundings.journal.note(&format!("{} has stopped: {end:?}", self.name));
        self.state.replace(end);
        Ok(())
    }

    async fn serve(&self, node: Node) -> NodeState {
        let stop = Rc::clone(&self.stop.borrow());
        tokio::select! {
            biased;
            failure = node.failed() => return NodeState::Failed(chain(&failure)),
            () = stop.notified() => {}
            never = late_markers::run(&node, &self.surroundings.plan, &self.surroundings.journal, &*self.entropy) => match never {},
        }
        match node.shutdown().await {
            Ok(()) => NodeState::Down,
            Err(error) => NodeState::Failed(format!("cannot stop cleanly: {}", chain(&error))),
        }
    }

    fn env(&self) -> Env {
        let disk = self.disk.borrow().clone();
        let disk: Arc<dyn Disk> = match self.surroundings.sync {
            SyncMode::Executed => Arc::new(disk),
            SyncMode::Ignored => Arc::new(NoSyncDisk(disk)),
        };
        Env {
            clock: Arc::clone(&self.clock) as Arc<_>,
            entropy: Arc::clone(&self.entropy) as Arc<_>,
            spawn: Arc::new(DelayedSpawn(Arc::clone(&self.disk_latency))),
            blocking: Blocking::Inline,
            disk,
            network: Arc::new(SimNetwork),
            telemetry: Telemetry::off(),
        }
    }

    fn config(&self) -> NodeConfig {
        let octet = u8::try_from(self.number).unwrap_or(u8::MAX);
        let gossip_addr = SocketAddr::from(([10, 0, 0, octet], 8401));
        let membership = self.surroundings.gossip.join(self.name.clone(), gossip_addr, Tags::new());
        let mut config = NodeConfig::new("/data");
        config.node_name = self.name.clone();
        config.rpc_addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT));
        config.security =
            self.surroundings.certificates.as_ref().map(|certificates| certificates.of_node(&self.name));
        config.insecure_serve_beyond_loopback = config.security.is_none();
        config.advertise_addr = Some(format!("{}:{PORT}", self.name));
        config.bootstrap = self.number == 1;
        config.discovery = Discovery::Given(Arc::new(membership));
        // Longer than a run: the replicas of a node that is down are never moved to others.
        config.replacement_delay = Duration::from_secs(3600);
        // Also the interval at which compaction begins its passes.
        config.retention_interval = Duration::from_millis(400);
        config.stores = Arc::clone(&self.mount) as Arc<_>;
        // A node learns soon that the store works again.
        config.store_timing.probe_interval = Duration::from_secs(1);
        // The lease of a prune on a node that has crashed delays the next backup by this time.
        config.store_timing.request_lease = Duration::from_secs(10);
        // The stores repeat a deletion within five seconds.
        config.store_timing.late_deletion = Duration::from_secs(5);
        if self.surroundings.plan.sweeps_early {
            config.store_timing.sweep_interval = Duration::from_secs(1);
            // The nodes add ten seconds for differences of their clocks. No upload takes that long.
            config.store_timing.garbage_age = Duration::from_secs(1);
        }
        config.storage.transactions = self.surroundings.plan.transaction_limits;
        config.drain_timeout = Duration::from_secs(2);
        config
    }
}

/// Formats an error with its causes.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}
