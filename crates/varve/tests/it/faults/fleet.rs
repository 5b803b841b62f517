//! A cluster of server processes.

use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use serde_json::Value;
use tempfile::TempDir;

use super::network::Network;
use super::small_disk::SmallDisks;
use crate::support::{
    DEADLINE, Finished, Process, free_port, run, unused_loopback, varve, varve_in, wait_until,
};

/// Lines of each node's log that are printed when a test fails.
const LOG_LINES_SHOWN: usize = 60;
/// Ports of nodes with an IP address of their own.
const RPC_PORT: u16 = 8400;
const GOSSIP_PORT: u16 = 8401;

/// Where the nodes run.
enum Site {
    /// On a loopback address of this fleet, so that no other process uses the ports of a stopped node.
    Loopback(Ipv4Addr),
    /// Each node on a host of a test network.
    Network(Network),
}

/// A cluster of processes. If the test fails, the logs are printed, and the files are kept.
pub(super) struct Fleet {
    dir: Option<TempDir>,
    site: Site,
    nodes: Vec<Node>,
    /// Small disks of the nodes. Dropped before the directory that contains them.
    disks: SmallDisks,
    /// Additional flags for all nodes.
    settings: Vec<String>,
    /// Number of faults so far: processes that were killed, stopped or paused, disks that were wiped, and nodes
    /// that joined.
    faults: u32,
}

/// A running or stopped node.
struct Node {
    name: String,
    host: Ipv4Addr,
    rpc_port: u16,
    gossip_port: u16,
    process: Option<Process>,
    is_paused: bool,
    /// Whether the node is cut off from the others. Commands do not use its address then.
    is_cut_off: bool,
    /// Whether the node creates the cluster when it starts.
    bootstraps: bool,
}

impl Fleet {
    /// Three nodes, and a topic with one partition on all of them.
    pub(super) fn with_topic(topic: &str) -> Self {
        let mut fleet = Self::planned(&["n1", "n2", "n3"]);
        fleet.begin();
        fleet.create_topic(topic);
        fleet
    }

    /// Like [`Fleet::with_topic`], with each node on a host of a test network.
    pub(super) fn on_network(network: Network, topic: &str) -> Self {
        let mut fleet = Self::at(Site::Network(network), &["n1", "n2", "n3"]);
        fleet.begin();
        fleet.create_topic(topic);
        fleet
    }

    /// Like [`Fleet::with_topic`], with each node on a small disk.
    pub(super) fn on_disks(disks: SmallDisks, topic: &str) -> Self {
        let mut fleet = Self::planned(&["n1", "n2", "n3"]);
        fleet.disks = disks;
        for name in ["n1", "n2", "n3"] {
            let dir = fleet.path(name);
            fleet.disks.make(&dir);
        }
        fleet.settings = ["--segment-bytes", "1MiB"].map(str::to_owned).into();
        fleet.begin();
        fleet.create_topic(topic);
        fleet
    }

    /// Nodes that are not started yet.
    pub(super) fn planned(names: &[&str]) -> Self {
        Self::at(Site::Loopback(unused_loopback()), names)
    }

    fn at(site: Site, names: &[&str]) -> Self {
        let mut fleet = Self {
            dir: Some(tempfile::tempdir().unwrap()),
            site,
            nodes: Vec::new(),
            disks: SmallDisks::default(),
            settings: Vec::new(),
            faults: 0,
        };
        run(varve(&["gossip", "keygen"]).arg(fleet.path("gossip.key"))).ok();
        names.iter().for_each(|name| fleet.add_node(name));
        fleet
    }

    /// Starts all nodes as a new cluster.
    pub(super) fn begin(&mut self) {
        self.nodes[0].bootstraps = true;
        let names: Vec<String> = self.nodes.iter().map(|node| node.name.clone()).collect();
        self.start_all(&names.iter().map(String::as_str).collect::<Vec<_>>());
        self.nodes[0].bootstraps = false;
    }

    /// Creates a topic with one partition and three replicas.
    pub(super) fn create_topic(&self, topic: &str) {
        self.create_topic_on(topic, 3);
    }

    /// Creates a topic with one partition and this number of replicas.
    pub(super) fn create_topic_on(&self, topic: &str, replicas: u32) {
        self.run(&["topic", "create", topic, "--replication-factor", &replicas.to_string()]).ok();
        self.wait_until_healthy();
    }

    /// Adds a node to the cluster.
    pub(super) fn join(&mut self, name: &str) {
        self.faults += 1;
        self.add_node(name);
        self.start(name);
    }

    /// Starts a node, and waits until it is ready.
    pub(super) fn start(&mut self, name: &str) {
        wait_for_ready(&self.spawn(name));
    }

    /// Decommissions a node, and waits until its process exits.
    pub(super) fn decommission(&mut self, name: &str) {
        self.faults += 1;
        self.run(&["cluster", "decommission", name, "--wait=2m"]).ok();
        let code = self.node_mut(name).process.take().unwrap().wait().code();
        assert_eq!(code, Some(0), "{name} was decommissioned, but did not exit with 0");
    }

    /// Whether the process of a node is running.
    pub(super) fn runs(&mut self, name: &str) -> bool {
        self.node_mut(name).process.as_mut().is_some_and(Process::runs)
    }

    /// Starts several nodes at the same time, for nodes that cannot become ready alone.
    pub(super) fn start_all(&mut self, names: &[&str]) {
        let started: Vec<_> = names.iter().map(|name| self.spawn(name)).collect();
        started.iter().for_each(wait_for_ready);
    }

    /// Kills several nodes at once (SIGKILL).
    pub(super) fn kill(&mut self, names: &[&str]) {
        let ids: Vec<String> = names.iter().map(|name| self.process(name).id()).collect();
        assert!(Command::new("kill").args(["-s", "KILL"]).args(ids).status().unwrap().success());
        for name in names {
            self.faults += 1;
            self.node_mut(name).process.take().unwrap().wait();
        }
    }

    /// Stops a node (SIGTERM), and checks that it exits with 0.
    pub(super) fn stop(&mut self, name: &str) {
        self.faults += 1;
        let mut process = self.node_mut(name).process.take().unwrap();
        process.signal("TERM");
        assert_eq!(process.wait().code(), Some(0), "{name} did not stop cleanly");
    }

    /// Pauses a node (SIGSTOP).
    pub(super) fn pause(&mut self, name: &str) {
        self.faults += 1;
        self.process(name).signal("STOP");
        self.node_mut(name).is_paused = true;
    }

    /// Resumes a paused node (SIGCONT).
    pub(super) fn resume(&mut self, name: &str) {
        self.process(name).signal("CONT");
        self.node_mut(name).is_paused = false;
    }

    /// Cuts a node off from all others. Clients can still connect to it.
    pub(super) fn isolate(&mut self, name: &str) {
        self.network().isolate(name);
        self.node_mut(name).is_cut_off = true;
    }

    /// Repairs the network.
    pub(super) fn heal(&mut self) {
        self.network().heal();
        self.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
    }

    /// The test network. Only for [`Fleet::on_network`].
    pub(super) fn network(&mut self) -> &mut Network {
        match &mut self.site {
            Site::Network(network) => network,
            Site::Loopback(_) => panic!("a fleet on loopback has no test network"),
        }
    }

    /// The process id of a running node.
    pub(super) fn process_id(&self, name: &str) -> String {
        self.process(name).id()
    }

    /// Memory usage of a node in bytes.
    pub(super) fn memory_bytes(&self, name: &str) -> u64 {
        let id = self.process_id(name);
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024
    }

    /// Deletes the data of a stopped node.
    pub(super) fn wipe(&mut self, name: &str) {
        self.faults += 1;
        assert!(self.node(name).process.is_none());
        std::fs::remove_dir_all(self.path(name)).unwrap();
    }

    /// Number of faults so far.
    pub(super) fn faults(&self) -> u32 {
        let of_network = match &self.site {
            Site::Network(network) => network.faults(),
            Site::Loopback(_) => 0,
        };
        self.faults + of_network
    }

    /// Counts a fault that the test has caused itself.
    pub(super) fn count_fault(&mut self) {
        self.faults += 1;
    }

    /// The gRPC address of a node, as host:port.
    pub(super) fn rpc_addr(&self, name: &str) -> String {
        let node = self.node(name);
        format!("{}:{}", node.host, node.rpc_port)
    }

    /// The addresses of all nodes that are running and reachable.
    pub(super) fn address(&self) -> String {
        let running = self.nodes.iter().filter(|node| node.runs());
        let addrs: Vec<String> = running.map(|node| self.rpc_addr(&node.name)).collect();
        format!("varve://{}", addrs.join(","))
    }

    /// A command that connects to the cluster.
    pub(super) fn varve(&self, args: &[&str]) -> Command {
        let mut command = varve(args);
        command.env("VARVE_SERVER", self.address());
        command
    }

    pub(super) fn run(&self, args: &[&str]) -> Finished {
        run(&mut self.varve(args))
    }

    pub(super) fn json(&self, args: &[&str]) -> Value {
        self.run(&[args, &["-o", "json"]].concat()).ok().json()
    }

    /// A path in the directory of the fleet. The data directory of a node has its name.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.as_ref().unwrap().path().join(name)
    }

    pub(super) fn wait_until_healthy(&self) {
        self.run(&["cluster", "health", "--wait=2m"]).ok();
    }

    /// Waits until partition 0 of a topic has a running leader, and returns it.
    pub(super) fn leader_of(&self, topic: &str) -> String {
        let mut leader = None;
        wait_until("a running node leads", || {
            let id = self.partition_of(topic)["leader"].as_u64();
            leader = id.and_then(|id| self.name_of(id)).filter(|name| self.node(name).runs());
            leader.is_some()
        });
        leader.unwrap()
    }

    /// The term of partition 0 of a topic.
    pub(super) fn term_of(&self, topic: &str) -> u64 {
        self.leader_of(topic);
        let mut term = None;
        // It is unknown again if the leader is slow to answer.
        wait_until("the term is known", || {
            term = self.partition_of(topic)["term"].as_u64();
            term.is_some()
        });
        term.unwrap()
    }

    /// The two followers of partition 0 of a topic.
    pub(super) fn followers_of(&self, topic: &str) -> Vec<String> {
        let leader = self.leader_of(topic);
        self.replicas_of(topic).into_iter().filter(|name| *name != leader).collect()
    }

    /// The assigned replicas of partition 0 of a topic.
    pub(super) fn replicas_of(&self, topic: &str) -> Vec<String> {
        let partition = self.partition_of(topic);
        let ids = partition["replicas"].as_array().unwrap().iter();
        ids.map(|id| self.name_of(id.as_u64().unwrap()).unwrap()).collect()
    }

    /// The current id of the node with this name.
    pub(super) fn id_of(&self, name: &str) -> u64 {
        let members = self.json(&["cluster", "members"]);
        let named = members.as_array().unwrap().iter().filter(|member| member["name"] == name);
        named.filter_map(|member| member["id"].as_u64()).max().unwrap()
    }

    fn name_of(&self, id: u64) -> Option<String> {
        let members = self.json(&["cluster", "members"]);
        let member = members.as_array().unwrap().iter().find(|member| member["id"] == id)?;
        Some(member["name"].as_str()?.to_owned())
    }

    /// Partition 0 of a topic, as JSON.
    pub(super) fn partition_of(&self, topic: &str) -> Value {
        self.json(&["topic", "describe", topic])["partitions"][0].clone()
    }

    fn add_node(&mut self, name: &str) {
        let (host, rpc_port, gossip_port) = match &self.site {
            Site::Loopback(host) => {
                let rpc_port = self.free_port(*host, 0);
                (*host, rpc_port, self.free_port(*host, rpc_port))
            }
            Site::Network(network) => (network.ip(name), RPC_PORT, GOSSIP_PORT),
        };
        self.nodes.push(Node {
            name: name.to_owned(),
            host,
            rpc_port,
            gossip_port,
            process: None,
            is_paused: false,
            is_cut_off: false,
            bootstraps: false,
        });
    }

    fn free_port(&self, host: Ipv4Addr, taken: u16) -> u16 {
        let is_ours = |port: u16| {
            port == taken || self.nodes.iter().any(|node| [node.rpc_port, node.gossip_port].contains(&port))
        };
        loop {
            let port = free_port(host);
            if !is_ours(port) {
                return port;
            }
        }
    }

    /// Starts a node. The receiver gets a message when it is ready.
    pub(super) fn spawn(&mut self, name: &str) -> Receiver<()> {
        let node = self.node(name);
        assert!(node.process.is_none(), "{name} is already running");
        let join: Vec<String> =
            self.nodes.iter().map(|node| format!("{}:{}", node.host, node.gossip_port)).collect();
        let args = ["server", "--node-name", name, "--log-format", "json"];
        let mut command = match &self.site {
            Site::Loopback(_) => varve(&args),
            Site::Network(network) => varve_in(&network.namespace(name), &args),
        };
        command.arg("--data-dir").arg(self.path(name)).arg("--gossip-key-file").arg(self.path("gossip.key"));
        command.args(["--bind-addr", &format!("{}:{}", node.host, node.gossip_port)]);
        command.args(["--rpc-port", &node.rpc_port.to_string()]).args(&self.settings);
        if !node.host.is_loopback() {
            command.arg("--insecure-serve-beyond-loopback");
        }
        match node.bootstraps {
            true => command.arg("--bootstrap"),
            false => command.args(["--start-join-addrs", &join.join(",")]),
        };
        let mut process = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
        let ready = write_log(process.stderr(), self.log(name));
        self.node_mut(name).process = Some(process);
        ready
    }

    fn log(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }

    fn process(&self, name: &str) -> &Process {
        self.node(name).process.as_ref().unwrap_or_else(|| panic!("{name} is not running"))
    }

    fn node(&self, name: &str) -> &Node {
        self.nodes.iter().find(|node| node.name == name).unwrap()
    }

    fn node_mut(&mut self, name: &str) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.name == name).unwrap()
    }

    fn show_logs(&self) {
        for node in &self.nodes {
            let log = std::fs::read_to_string(self.log(&node.name)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- the end of {}'s log:", node.name);
            lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].iter().for_each(|line| eprintln!("{line}"));
        }
    }
}

impl Node {
    fn runs(&self) -> bool {
        self.process.is_some() && !self.is_paused && !self.is_cut_off
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(|node| drop(node.process.take()));
        self.disks = SmallDisks::default();
        if thread::panicking() {
            self.show_logs();
            let kept = self.dir.take().unwrap().keep();
            eprintln!("--- the data and logs of the nodes are in {}", kept.display());
        }
    }
}

pub(super) fn wait_for_ready(ready: &Receiver<()>) {
    assert!(ready.recv_timeout(DEADLINE).is_ok(), "a node does not become ready");
}

/// Writes the output of a node to its log, and sends a message when the node is ready.
fn write_log(lines: Receiver<Vec<u8>>, path: PathBuf) -> Receiver<()> {
    let mut log = File::options().create(true).append(true).open(path).unwrap();
    let (sender, ready) = channel();
    thread::spawn(move || {
        for line in lines {
            // Ignores write errors: the log is only for debugging.
            let _ = log.write_all(&line);
            let event: Option<Value> = serde_json::from_slice(&line).ok();
            if event.is_some_and(|event| event["target"] == "varve::ready") {
                // The receiver can be gone.
                let _ = sender.send(());
            }
        }
    });
    ready
}
