//! A network of hosts with failures.
//!
//! Each host is a network namespace, connected to a bridge in another namespace. Failures are made at the bridge:
//! nftables drops frames between two ports, a token bucket limits the bandwidth of a port, and ports are taken down.
//! The namespaces belong to one network, so tests can use the same addresses.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::support::{random, run, run_with_input};

/// The host of the test process and its clients.
const CLIENT: &str = "client";
/// The host of the bridge.
const HUB: &str = "hub";
/// Prefix of the names of all test namespaces.
const PREFIX: &str = "varve-test-";
/// Burst size of a port with limited bandwidth, in bytes: a frame of the maximum size.
const BURST_BYTES: u32 = 16 * 1024;

/// A network. It is removed when this is dropped.
pub(super) struct Network {
    name: String,
    hosts: Vec<&'static str>,
    /// Frames that the bridge drops, as conditions of nftables.
    dropped: BTreeSet<String>,
    throttled: BTreeSet<String>,
    faults: u32,
}

/// Runs a test on a network with these hosts. If this machine does not allow network namespaces, it prints that the
/// test is not run.
pub(super) fn on_network(hosts: &[&'static str], test: impl FnOnce(Network) + Send) {
    if let Err(reason) = is_possible() {
        return print_not_run(&reason);
    }
    // In a separate thread, because the thread moves to the host of the clients. Its child threads and processes run
    // there, too.
    thread::scope(|scope| {
        let network = Network::new(hosts);
        let ran = scope.spawn(|| {
            network.enter(CLIENT);
            test(network);
        });
        if let Err(panic) = ran.join() {
            std::panic::resume_unwind(panic);
        }
    });
}

/// Prints that a test is not run. `eprintln` would be captured and not shown for a successful test.
pub(super) fn print_not_run(reason: &str) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("a test");
    let _ = writeln!(std::io::stderr(), "NOT RUN: {name}: {reason}");
}

fn is_possible() -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Err("it needs network namespaces, which only Linux has".to_owned());
    }
    if !rustix::process::geteuid().is_root() {
        return Err("it needs root for network namespaces".to_owned());
    }
    for (tool, package) in [("ip", "iproute2"), ("nft", "nftables")] {
        let found = Command::new(tool).arg("-V").stdout(Stdio::null()).stderr(Stdio::null()).status();
        found.map_err(|_| format!("there is no `{tool}` (Debian: {package})"))?;
    }
    remove_leftovers();
    let network = Network::empty();
    let table =
        run_with_input(&mut network.on(HUB, &["nft", "-f", "-"]), ruleset(["ip daddr 10.0.0.1"]).as_bytes());
    match table.code {
        Some(0) => Ok(()),
        _ => Err(format!("this kernel cannot filter bridges: {}", table.stderr.trim())),
    }
}

impl Network {
    fn new(hosts: &[&'static str]) -> Self {
        let mut network = Self::empty();
        network.ip_on(HUB, "link add bridge type bridge");
        network.ip_on(HUB, "link set bridge up");
        for host in hosts.iter().chain(&[CLIENT]) {
            network.hosts.push(host);
            network.add(host);
        }
        network
    }

    /// Creates only the namespace of the bridge.
    fn empty() -> Self {
        // The process id shows later whether the process still runs.
        let name = format!("{PREFIX}{}-{:x}", std::process::id(), random() % 0x1000_0000);
        let hosts = Vec::new();
        let dropped = BTreeSet::new();
        let throttled = BTreeSet::new();
        let network = Self { name, hosts, dropped, throttled, faults: 0 };
        run_ip(&format!("netns add {}", network.namespace(HUB)));
        network
    }

    fn add(&self, host: &str) {
        let namespace = self.namespace(host);
        run_ip(&format!("netns add {namespace}"));
        self.ip_on(HUB, &format!("link add {host} type veth peer name eth0 netns {namespace}"));
        self.ip_on(HUB, &format!("link set {host} master bridge up"));
        self.ip_on(host, &format!("addr add {}/24 dev eth0", self.ip(host)));
        self.ip_on(host, "link set eth0 up");
        self.ip_on(host, "link set lo up");
    }

    /// The IP address of a host.
    pub(super) fn ip(&self, host: &str) -> Ipv4Addr {
        let number =
            self.hosts.iter().position(|known| *known == host).unwrap_or_else(|| panic!("no host {host}"));
        Ipv4Addr::new(10, 0, 0, u8::try_from(number + 1).unwrap())
    }

    /// The name of a host's namespace for `ip netns`.
    pub(super) fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.name)
    }

    /// Number of faults so far.
    pub(super) fn faults(&self) -> u32 {
        self.faults
    }

    /// Drops all frames between two hosts.
    pub(super) fn partition(&mut self, one: &str, other: &str) {
        self.add_rules([(one, other), (other, one)].map(|(from, to)| frames(from, to)));
    }

    /// Drops all frames from one host to another, but not in the other direction. All TCP connections between them
    /// stall; gossip over UDP works in one direction.
    pub(super) fn drop_one_way(&mut self, from: &str, to: &str) {
        self.add_rules([frames(from, to)]);
    }

    /// Drops new TCP connections and UDP packets from one host to another. Open connections keep working.
    pub(super) fn block_new_connections(&mut self, from: &str, to: &str) {
        let frames = frames(from, to);
        let opens = format!("{frames} ip protocol tcp tcp flags & (syn | ack) == syn");
        self.add_rules([opens, format!("{frames} ip protocol udp")]);
    }

    /// Cuts a host off from all others except the clients.
    pub(super) fn isolate(&mut self, host: &str) {
        let others = self.hosts.iter().filter(|other| **other != host && **other != CLIENT);
        let frames = others.flat_map(|other| [frames(host, other), frames(other, host)]).collect::<Vec<_>>();
        self.add_rules(frames);
    }

    /// Drops this percentage of all frames.
    pub(super) fn lossy(&mut self, percent: u32) {
        self.add_rules([format!("ether type ip numgen random mod 100 < {percent}")]);
    }

    /// Limits the bandwidth to a host.
    pub(super) fn slow(&mut self, host: &str, kilobits: u32) {
        self.faults += 1;
        let bucket = format!(
            "qdisc replace dev {host} root tbf rate {kilobits}kbit burst {BURST_BYTES} latency 400ms"
        );
        let args: Vec<&str> = ["tc"].into_iter().chain(bucket.split(' ')).collect();
        run(&mut self.on(HUB, &args)).ok();
        self.throttled.insert(host.to_owned());
    }

    /// Disconnects and reconnects a host several times. How long it is down and up is part of the fault.
    pub(super) fn flap(&mut self, host: &str, times: u32, down: Duration, up: Duration) {
        for _ in 0..times {
            self.faults += 1;
            self.ip_on(HUB, &format!("link set {host} down"));
            thread::sleep(down);
            self.ip_on(HUB, &format!("link set {host} up"));
            thread::sleep(up);
        }
    }

    /// Removes all faults.
    pub(super) fn heal(&mut self) {
        self.dropped.clear();
        self.filter();
        for host in std::mem::take(&mut self.throttled) {
            run(&mut self.on(HUB, &["tc", "qdisc", "del", "dev", &host, "root"])).ok();
        }
    }

    fn add_rules(&mut self, conditions: impl IntoIterator<Item = String>) {
        self.faults += 1;
        self.dropped.extend(conditions);
        self.filter();
    }

    /// Replaces the rules of the bridge atomically.
    fn filter(&self) {
        let rules = ruleset(self.dropped.iter().map(String::as_str));
        run_with_input(&mut self.on(HUB, &["nft", "-f", "-"]), rules.as_bytes()).ok();
    }

    /// Moves this thread to a host.
    fn enter(&self, host: &str) {
        enter(&File::open(Path::new("/run/netns").join(self.namespace(host))).unwrap());
    }

    fn ip_on(&self, host: &str, args: &str) {
        run_ip(&format!("-n {} {args}", self.namespace(host)));
    }

    fn on(&self, host: &str, command: &[&str]) -> Command {
        let mut on_host = Command::new("ip");
        on_host.args(["netns", "exec", &self.namespace(host)]).args(command);
        on_host
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Removing a namespace removes everything in it.
        for host in self.hosts.iter().chain(&[HUB]) {
            // The next run removes what remains.
            let _ = Command::new("ip").args(["netns", "delete", &self.namespace(host)]).status();
        }
    }
}

#[cfg(target_os = "linux")]
fn enter(namespace: &File) {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd;

    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

#[cfg(not(target_os = "linux"))]
fn enter(_namespace: &File) {
    unreachable!("`is_possible` requires Linux");
}

/// Frames from one host to another, as a condition of nftables.
fn frames(from: &str, to: &str) -> String {
    format!("iifname \"{from}\" oifname \"{to}\"")
}

fn ruleset<'a>(dropped: impl IntoIterator<Item = &'a str>) -> String {
    let drops: String = dropped.into_iter().map(|condition| format!("{condition} drop\n")).collect();
    let chain = format!("chain passing {{\ntype filter hook forward priority 0; policy accept;\n{drops}}}\n");
    format!("table bridge faults\ndelete table bridge faults\ntable bridge faults {{\n{chain}}}\n")
}

/// Removes the namespaces and processes of earlier runs that were killed.
fn remove_leftovers() {
    let listed = run(Command::new("ip").args(["netns", "list"])).ok();
    let left = listed
        .text()
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| is_leftover(name));
    for name in left {
        let pids = run(Command::new("ip").args(["netns", "pids", name]));
        for pid in pids.text().split_whitespace() {
            // The process can have exited.
            let _ = Command::new("kill").args(["-s", "KILL", pid]).stderr(Stdio::null()).status();
        }
        // Another test can do the same at this time.
        let _ = Command::new("ip").args(["netns", "delete", name]).stderr(Stdio::null()).status();
    }
}

/// Whether the test process of a namespace no longer runs.
fn is_leftover(namespace: &str) -> bool {
    let process = namespace.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
    process.is_some_and(|id| !Path::new("/proc").join(id).exists())
}

fn run_ip(args: &str) {
    run(Command::new("ip").args(args.split(' '))).ok();
}
