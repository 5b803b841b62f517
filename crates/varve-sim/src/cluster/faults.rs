//! Injects faults: crashes, power cuts, partitions, held or slow links, slow and failing disks, jumping
//! wall clocks, and faulty object stores.

use super::host::NodeState;
use super::plan::{Plan, name_of};
use super::report::Counter;
use super::world::World;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use varve_env::disk::{CrashMode, OpKind};
use varve_env::store::StoreFaults;
use varve_env::{Entropy, SeededEntropy};

/// Maximum interval between two certificate renewals, in milliseconds.
const RENEWAL_MS_MAX: u64 = 5_000;
/// Maximum downtime of a node, in milliseconds.
const DOWN_MS_MAX: u64 = 4_000;
/// Maximum duration of a network fault, in milliseconds.
const NETWORK_MS_MAX: u64 = 5_000;
/// Maximum time until gossip detects a crash, in milliseconds.
const DETECTION_MS_MAX: u64 = 2_000;
/// Maximum number of disk changes before a power cut.
const CHANGES_MAX: u64 = 60;
/// A power cut occurs after this time even without disk changes, in milliseconds.
const CUT_MS_MAX: u64 = 1_500;
/// Maximum error of a wall clock in either direction, in milliseconds.
const SKEW_MS_MAX: u64 = 2 * 3_600_000;
/// Maximum delay of a slow disk, in milliseconds.
const SLOW_DISK_MS_MAX: u64 = 250;
/// Maximum latency of a slow link, in milliseconds.
const SLOW_LINK_MS_MAX: u64 = 420;
/// Maximum time for which the stores keep their faults, in milliseconds.
const STORE_MS_MAX: u64 = 2_000;
/// Maximum duration of a call to a healthy store, and to a slow one.
const STORE_DELAY_MAX: Duration = Duration::from_millis(20);
const SLOW_STORE_DELAY_MAX: Duration = Duration::from_millis(500);
/// Minimum and maximum time for which a node lacks its mount, in milliseconds.
const MOUNT_MS_MIN: u64 = 2_000;
const MOUNT_MS_MAX: u64 = 6_000;
/// The probability that a fault of the stores affects a call.
const STORE_FAULT_PROBABILITY: f64 = 0.2;

/// A scheduled event.
#[derive(Clone, Copy, Debug)]
enum ScheduledEvent {
    Restart(usize),
    /// Gossip detects that a node is down, unless it was restarted.
    DetectFailure(usize),
    /// The power of a node is cut, unless it was cut before.
    CutPower(usize, CrashMode),
    HealNetwork,
    EndSlowDisk(usize),
    EndFullDisk(usize),
    /// A node joins the cluster.
    Join,
    /// A node gets a new certificate.
    Renew,
    /// The stores get another fault, or none.
    ChangeStores,
    /// A node begins to see empty stores of its own.
    LoseMount,
    RestoreMount(usize),
    /// A random fault occurs.
    InjectFault,
}

pub(super) struct FaultInjector {
    entropy: SeededEntropy,
    /// The events by time and sequence number.
    schedule: BTreeMap<(u64, u64), ScheduledEvent>,
    sequence: u64,
    has_network_fault: bool,
}

impl FaultInjector {
    pub(super) fn new(seed: u64) -> Self {
        let entropy = SeededEntropy::new(seed ^ 0x7472_6F75_626C_6500);
        Self { entropy, schedule: BTreeMap::new(), sequence: 0, has_network_fault: false }
    }

    /// Injects faults for the planned duration.
    pub(super) fn inject(&mut self, world: &mut World, plan: &Plan) {
        let until_ms = world.now_ms() + plan.faults_ms;
        self.schedule_within(world, 200, ScheduledEvent::InjectFault);
        for _ in 0..plan.late_nodes {
            self.schedule_within(world, plan.faults_ms - 1, ScheduledEvent::Join);
        }
        if plan.is_secured {
            self.schedule_within(world, RENEWAL_MS_MAX, ScheduledEvent::Renew);
        }
        if plan.backs_up || plan.has_remote_storage() {
            self.change_stores(world);
        }
        if plan.loses_mounts {
            self.schedule_within(world, MOUNT_MS_MAX, ScheduledEvent::LoseMount);
        }
        while world.now_ms() < until_ms {
            self.step(world, plan);
        }
    }

    /// Removes all faults, and starts all nodes.
    pub(super) fn remove_all(&mut self, world: &mut World) {
        world.journal.note("all faults are removed");
        self.schedule.clear();
        self.heal_network(world);
        world.stores.set_faults(StoreFaults::default());
        for number in world.numbers() {
            let host = world.host(number).clone();
            host.disk_latency.set_slow(None);
            host.clock.set_skew(0);
            host.mount.set_lost(false);
            if host.has_disk_fault.get() {
                world.crash(number, CrashMode::SyncedOnly, false);
                world.journal.count(Counter::PowerCuts);
            }
            if host.is_stopping.get() {
                world.crash(number, CrashMode::ProcessOnly, false);
                world.journal.count(Counter::Kills);
            }
            host.disk.borrow().set_free_bytes(None);
            if !world.host(number).is_up() {
                world.restart(number);
            }
        }
    }

    /// Advances time by one step, executes scheduled events, and restarts failed nodes.
    fn step(&mut self, world: &mut World, plan: &Plan) {
        world.step();
        self.restart_failed_nodes(world);
        let now_ms = world.now_ms();
        while let Some(first) = self.schedule.first_entry() {
            if first.key().0 > now_ms {
                return;
            }
            let event = first.remove();
            self.execute(world, plan, event);
        }
    }

    /// Restarts stopped nodes, and nodes that failed because of a disk fault. Any other failed node is a
    /// violation.
    fn restart_failed_nodes(&mut self, world: &mut World) {
        for number in world.numbers() {
            let host = world.host(number).clone();
            if host.state() == NodeState::Down && host.is_stopping.take() {
                self.schedule_within(world, DOWN_MS_MAX, ScheduledEvent::Restart(number));
            }
            let NodeState::Failed(reason) = host.state() else { continue };
            if host.has_disk_fault.get() {
                let mode = self.crash_mode();
                self.crash(world, number, mode);
            } else {
                world.journal.report_violation(format!("{} failed: {reason}", host.name));
                host.state.replace(NodeState::Down);
                self.schedule_within(world, DOWN_MS_MAX, ScheduledEvent::Restart(number));
            }
        }
    }

    fn execute(&mut self, world: &mut World, plan: &Plan, event: ScheduledEvent) {
        match event {
            ScheduledEvent::InjectFault => {
                self.inject_random_fault(world, plan);
                self.schedule_within(world, plan.pause_ms_max, ScheduledEvent::InjectFault);
            }
            ScheduledEvent::Restart(number) if !world.host(number).is_up() => world.restart(number),
            ScheduledEvent::DetectFailure(number) if !world.host(number).is_up() => {
                world.gossip.fail(&name_of(number))
            }
            ScheduledEvent::CutPower(number, mode) if world.host(number).has_disk_fault.get() => {
                self.crash(world, number, mode);
            }
            ScheduledEvent::Restart(_) | ScheduledEvent::DetectFailure(_) | ScheduledEvent::CutPower(..) => {}
            ScheduledEvent::Join => world.add(),
            ScheduledEvent::Renew => self.renew(world),
            ScheduledEvent::ChangeStores => self.change_stores(world),
            ScheduledEvent::LoseMount => self.lose_mount(world),
            ScheduledEvent::RestoreMount(number) => {
                world.journal.note(&format!("{} has its mount again", name_of(number)));
                world.host(number).mount.set_lost(false);
                self.schedule_within(world, MOUNT_MS_MAX, ScheduledEvent::LoseMount);
            }
            ScheduledEvent::HealNetwork => self.heal_network(world),
            ScheduledEvent::EndSlowDisk(number) => world.host(number).disk_latency.set_slow(None),
            ScheduledEvent::EndFullDisk(number) => world.host(number).disk.borrow().set_free_bytes(None),
        }
    }

    fn inject_random_fault(&mut self, world: &mut World, plan: &Plan) {
        let number = self.pick(&world.numbers());
        match self.entropy.below(20) {
            0..=2 => self.crash_if_up(world, number, CrashMode::ProcessOnly),
            3..=4 => {
                let mode = self.crash_mode();
                self.crash_if_up(world, number, mode);
            }
            5..=7 => self.cut_during_writes(world, number),
            8 => self.cut_all(world),
            9 => self.stop(world, number),
            10 => self.fail_a_sync(world, number),
            11..=13 if !self.has_network_fault => self.partition(world),
            14..=15 if !self.has_network_fault => self.hold(world, number),
            16 if !self.has_network_fault => self.slow_links(world),
            17 => self.slow_disk(world, number),
            18 if !plan.sweeps_early => self.skew(world, number),
            // Also instead of a fault that is not possible now.
            _ => self.fill_disk(world, number),
        }
    }

    fn crash_if_up(&mut self, world: &mut World, number: usize, mode: CrashMode) {
        if world.host(number).is_up() {
            self.crash(world, number, mode);
        }
    }

    /// Crashes a node, and schedules its restart.
    fn crash(&mut self, world: &mut World, number: usize, mode: CrashMode) {
        match mode {
            CrashMode::ProcessOnly => world.journal.count(Counter::Kills),
            CrashMode::SyncedOnly | CrashMode::Torn => world.journal.count(Counter::PowerCuts),
        }
        let silent = mode != CrashMode::ProcessOnly && !self.has_network_fault && self.entropy.below(2) == 0;
        world.crash(number, mode, silent);
        self.schedule_within(world, DETECTION_MS_MAX, ScheduledEvent::DetectFailure(number));
        self.schedule_within(world, DOWN_MS_MAX, ScheduledEvent::Restart(number));
    }

    /// Cuts the power during disk writes.
    fn cut_during_writes(&mut self, world: &mut World, number: usize) {
        let host = world.host(number).clone();
        if host.state() != NodeState::Running || host.has_disk_fault.get() {
            return;
        }
        let changes = 1 + self.entropy.below(CHANGES_MAX);
        world.journal.note(&format!("the power of {} is cut after {changes} disk changes", host.name));
        host.disk.borrow().halt_after(changes);
        host.has_disk_fault.set(true);
        let mode = self.crash_mode();
        self.schedule_at(world, CUT_MS_MAX, ScheduledEvent::CutPower(number, mode));
    }

    /// Cuts the power of all nodes at once.
    fn cut_all(&mut self, world: &mut World) {
        let mode = self.crash_mode();
        for number in world.numbers() {
            self.crash_if_up(world, number, mode);
        }
    }

    fn stop(&mut self, world: &mut World, number: usize) {
        let host = world.host(number).clone();
        if host.state() == NodeState::Running && !host.is_stopping.get() {
            world.journal.note(&format!("{} is stopped", host.name));
            world.journal.count(Counter::Stops);
            host.stop_node();
        }
    }

    /// Fails a sync, after which the node must exit.
    fn fail_a_sync(&mut self, world: &mut World, number: usize) {
        let host = world.host(number).clone();
        if host.state() != NodeState::Running || host.has_disk_fault.get() {
            return;
        }
        world.journal.note(&format!("a sync of {} will fail", host.name));
        world.journal.count(Counter::FailedSyncs);
        host.disk.borrow().fail_nth(OpKind::Sync, self.entropy.below(20), io::ErrorKind::Other);
        host.has_disk_fault.set(true);
        // Removes the fault if the node does not sync a file meanwhile.
        self.schedule_at(world, CUT_MS_MAX, ScheduledEvent::CutPower(number, CrashMode::SyncedOnly));
    }

    /// Partitions some nodes from the others, in one or both directions. Clients still reach all nodes.
    fn partition(&mut self, world: &mut World) {
        let some = self.pick_some(&world.numbers());
        let one_way = self.entropy.below(3) == 0;
        world.journal.note(&format!("nodes {some:?} are partitioned, one way: {one_way}"));
        for one in world.numbers().into_iter().filter(|number| some.contains(number)) {
            for other in world.numbers().into_iter().filter(|number| !some.contains(number)) {
                let one = name_of(one);
                let other = name_of(other);
                if one_way {
                    world.sim.partition_oneway(one, other);
                } else {
                    world.sim.partition(one, other);
                }
            }
        }
        let names: Vec<_> = some.iter().map(|number| name_of(*number)).collect();
        world.gossip.partition(&names.iter().map(String::as_str).collect::<Vec<_>>());
        world.journal.count(Counter::NetworkPartitions);
        self.schedule_network_recovery(world);
    }

    /// Makes a node look paused to the others: holds all messages between them, and slows down its disk. Clients still
    /// reach it.
    fn hold(&mut self, world: &mut World, number: usize) {
        world.journal.note(&format!("messages between {} and other nodes are held", name_of(number)));
        for other in world.numbers().into_iter().filter(|other| *other != number) {
            world.sim.hold(name_of(number), name_of(other));
        }
        world.host(number).disk_latency.set_slow(Some(SLOW_DISK_MS_MAX));
        self.schedule_within(world, NETWORK_MS_MAX, ScheduledEvent::EndSlowDisk(number));
        world.journal.count(Counter::PausedNodes);
        self.schedule_network_recovery(world);
    }

    fn slow_links(&mut self, world: &mut World) {
        let slow_ms = 1 + self.entropy.below(SLOW_LINK_MS_MAX);
        world.journal.note(&format!("messages between nodes take up to {slow_ms} ms"));
        for (one, other) in world.pairs() {
            world.sim.set_link_max_message_latency(one, other, Duration::from_millis(slow_ms));
        }
        world.journal.count(Counter::OtherFaults);
        self.schedule_network_recovery(world);
    }

    fn schedule_network_recovery(&mut self, world: &World) {
        self.has_network_fault = true;
        self.schedule_within(world, NETWORK_MS_MAX, ScheduledEvent::HealNetwork);
    }

    fn heal_network(&mut self, world: &mut World) {
        if !std::mem::take(&mut self.has_network_fault) {
            return;
        }
        world.journal.note("the network has recovered");
        let latency_max = Duration::from_millis(world.latency_ms_max);
        for (one, other) in world.pairs() {
            // Held messages arrive now. Messages dropped by a partition are lost, and so are their
            // connections.
            world.sim.release(one.as_str(), other.as_str());
            world.sim.set_link_max_message_latency(one, other, latency_max);
        }
        world.gossip.heal();
    }

    fn slow_disk(&mut self, world: &mut World, number: usize) {
        world.journal.note(&format!("the disk of {} is slow", name_of(number)));
        world.host(number).disk_latency.set_slow(Some(SLOW_DISK_MS_MAX));
        world.journal.count(Counter::OtherFaults);
        self.schedule_within(world, NETWORK_MS_MAX, ScheduledEvent::EndSlowDisk(number));
    }

    fn skew(&mut self, world: &mut World, number: usize) {
        let skew_ms = i64::try_from(self.entropy.below(2 * SKEW_MS_MAX)).unwrap_or(0);
        let skew_ms = skew_ms - i64::try_from(SKEW_MS_MAX).unwrap_or(0);
        world.journal.note(&format!("the wall clock of {} is {skew_ms} ms off", name_of(number)));
        world.host(number).clock.set_skew(skew_ms);
        world.journal.count(Counter::OtherFaults);
    }

    fn fill_disk(&mut self, world: &mut World, number: usize) {
        world.journal.note(&format!("the disk of {} is full", name_of(number)));
        // The node rejects new batches at once, and those of other leaders soon. It can still write its own files.
        let free_bytes = varve_storage::StorageConfig::default().reserve_bytes / 2 + 256 * 1024;
        world.host(number).disk.borrow().set_free_bytes(Some(free_bytes));
        world.journal.count(Counter::OtherFaults);
        self.schedule_within(world, NETWORK_MS_MAX, ScheduledEvent::EndFullDisk(number));
    }

    fn renew(&mut self, world: &World) {
        world.renew_certificate(self.pick(&world.numbers()));
        world.journal.count(Counter::OtherFaults);
        self.schedule_within(world, RENEWAL_MS_MAX, ScheduledEvent::Renew);
    }

    fn change_stores(&mut self, world: &World) {
        let healthy = StoreFaults { delay_max: STORE_DELAY_MAX, ..StoreFaults::default() };
        let some = STORE_FAULT_PROBABILITY;
        let faults = match self.entropy.below(10) {
            0 => Some(StoreFaults { down: true, ..healthy }),
            1 => Some(StoreFaults { hangs: true, ..healthy }),
            2 => Some(StoreFaults { delay_max: SLOW_STORE_DELAY_MAX, ..healthy }),
            3 => Some(StoreFaults { fail: some, repeat: some, ..healthy }),
            4 => Some(StoreFaults { lose: some, ..healthy }),
            5 => Some(StoreFaults { corrupt: some, ..healthy }),
            6 => Some(StoreFaults { fail: some, lose: some, corrupt: some, repeat: some, ..healthy }),
            _ => None,
        };
        world.journal.note(&format!("the faults of the stores are {faults:?}"));
        if faults.is_some() {
            world.journal.count(Counter::StoreFaults);
        }
        world.stores.set_faults(faults.unwrap_or(healthy));
        self.schedule_within(world, STORE_MS_MAX, ScheduledEvent::ChangeStores);
    }

    fn lose_mount(&mut self, world: &World) {
        let number = self.pick(&world.numbers());
        world.journal.note(&format!("{} loses its mount", name_of(number)));
        world.journal.count(Counter::LostMounts);
        world.host(number).mount.set_lost(true);
        let lasts_ms = MOUNT_MS_MIN + self.entropy.below(MOUNT_MS_MAX - MOUNT_MS_MIN);
        self.schedule_at(world, lasts_ms, ScheduledEvent::RestoreMount(number));
    }

    /// Schedules an event at a random time within this limit, in milliseconds.
    fn schedule_within(&mut self, world: &World, in_ms_max: u64, event: ScheduledEvent) {
        let in_ms = self.entropy.below(1 + in_ms_max);
        self.schedule_at(world, in_ms, event);
    }

    fn schedule_at(&mut self, world: &World, in_ms: u64, event: ScheduledEvent) {
        self.sequence += 1;
        self.schedule.insert((world.now_ms() + in_ms, self.sequence), event);
    }

    fn crash_mode(&self) -> CrashMode {
        match self.entropy.below(3) {
            0 => CrashMode::ProcessOnly,
            1 => CrashMode::SyncedOnly,
            _ => CrashMode::Torn,
        }
    }

    fn pick(&self, numbers: &[usize]) -> usize {
        numbers[usize::try_from(self.entropy.below(numbers.len() as u64)).unwrap_or(0)]
    }

    /// Selects at least one of the nodes, but not all.
    fn pick_some(&self, numbers: &[usize]) -> Vec<usize> {
        let first = self.pick(numbers);
        let more = numbers.len() > 3 && self.entropy.below(2) == 0;
        let other = more.then(|| self.pick(numbers)).filter(|other| *other != first);
        std::iter::once(first).chain(other).collect()
    }
}
