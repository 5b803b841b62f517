//! Servers that get little processor time, or none for some seconds. Their leaders must not change without end.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::TOPIC;
use super::fleet::Fleet;
use super::network::print_not_run;
use crate::support::wait_until;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The period of a limit, as in Kubernetes.
const PERIOD_US: u64 = 100_000;

/// A control group that limits the processor time of one process.
struct CpuLimit {
    dir: PathBuf,
    /// The file for the limit, which differs between the versions of control groups.
    file: &'static str,
}

impl CpuLimit {
    fn create(name: &str) -> Result<Self, String> {
        let version_1 = Path::new("/sys/fs/cgroup/cpu");
        let (root, file) = match version_1.exists() {
            true => (version_1, "cpu.cfs_quota_us"),
            false => (Path::new("/sys/fs/cgroup"), "cpu.max"),
        };
        let dir = root.join(format!("varve-test-{}-{name}", std::process::id()));
        fs::create_dir(&dir).map_err(|error| format!("it needs root to create a control group: {error}"))?;
        let limit = Self { dir, file };
        if !limit.dir.join(file).exists() {
            return Err("control groups cannot limit processor time here".to_owned());
        }
        Ok(limit)
    }

    /// Limits a process to a share of one processor.
    fn apply(&self, process: &str, share: f64) {
        let quota_us = (share * PERIOD_US as f64) as u64;
        fs::write(self.dir.join(self.file), quota_us.to_string()).unwrap();
        fs::write(self.dir.join("cgroup.procs"), process).unwrap();
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}

fn start(partitions: u64) -> Fleet {
    let mut fleet = Fleet::planned(&NODES);
    fleet.begin();
    fleet.run(&["topic", "create", TOPIC, "-p", &partitions.to_string(), "--replication-factor", "3"]).ok();
    fleet.wait_until_healthy();
    fleet
}

fn partitions(fleet: &Fleet) -> Vec<Value> {
    fleet.json(&["topic", "describe", TOPIC])["partitions"].as_array().unwrap().clone()
}

fn wait_for_all_partitions(fleet: &Fleet, what: &str, holds: impl Fn(&Value) -> bool) {
    wait_until(what, || {
        // More requests would use up the processor time of the nodes.
        sleep(Duration::from_secs(2));
        partitions(fleet).iter().all(&holds)
    });
}

/// Each election that was started, won or not, raises this sum by one.
fn sum_of_terms(fleet: &Fleet) -> u64 {
    let mut sum = None;
    wait_until("the terms of all partitions are known", || {
        sum = partitions(fleet).iter().map(|partition| partition["term"].as_u64()).sum();
        sum.is_some()
    });
    sum.unwrap()
}

/// The share of one processor that a node uses once the cluster is idle.
fn measure_cpu_share(fleet: &Fleet) -> f64 {
    let used_seconds = |name: &str| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", fleet.process_id(name))).unwrap();
        // The time in user mode and in the kernel, in hundredths of a second.
        let ticks = stat.split(' ').skip(13).take(2).map(|field| field.parse::<f64>().unwrap());
        ticks.sum::<f64>() / 100.0
    };
    let used = || NODES.map(used_seconds).iter().sum::<f64>() / NODES.len() as f64;
    let measure = |_| {
        let start = Instant::now();
        let before = used();
        sleep(Duration::from_secs(3));
        (used() - before) / start.elapsed().as_secs_f64()
    };
    (0..3).map(measure).fold(f64::MAX, f64::min)
}

#[test]
fn leaders_settle_with_little_processor_time() {
    const PARTITIONS: u64 = 240;
    let limits = match NODES.map(CpuLimit::create).into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(limits) => limits,
        Err(reason) => return print_not_run(&reason),
    };
    let mut fleet = start(PARTITIONS);
    // Relative to the idle cluster, because a debug build needs several times as much as a release build.
    let share = (1.25 * measure_cpu_share(&fleet)).max(0.06);
    println!("each node is limited to {:.0} % of a processor", 100.0 * share);
    let before = sum_of_terms(&fleet);
    let paused = fleet.id_of("n3");
    for (limit, name) in limits.iter().zip(NODES) {
        limit.apply(&fleet.process_id(name), share);
    }

    fleet.pause("n3");
    let is_led_by_other = |partition: &Value| partition["leader"].as_u64().is_some_and(|id| id != paused);
    wait_for_all_partitions(&fleet, "the other nodes lead", is_led_by_other);
    fleet.resume("n3");
    let is_settled = |partition: &Value| partition["leader"] == partition["replicas"][0];
    wait_for_all_partitions(&fleet, "the preferred replicas lead again", is_settled);

    // A third of the partitions needs two elections. Some split their votes.
    let elections = sum_of_terms(&fleet) - before;
    println!("{elections} elections");
    assert!(elections <= 2 * PARTITIONS, "{elections} elections");
}

#[test]
fn a_pause_of_all_nodes_keeps_the_leaders() {
    const PARTITIONS: u64 = 30;
    let mut fleet = start(PARTITIONS);
    let before = sum_of_terms(&fleet);
    for _ in 0..3 {
        NODES.iter().for_each(|name| fleet.pause(name));
        // The duration of the fault, which is longer than all election timeouts.
        sleep(Duration::from_secs(3));
        NODES.iter().for_each(|name| fleet.resume(name));
        fleet.wait_until_healthy();
    }
    // A busy machine can delay one of the nodes. Without a correction for the pause, each partition has an election in
    // each of them.
    let elections = sum_of_terms(&fleet) - before;
    assert!(elections < PARTITIONS, "{elections} elections");
}
