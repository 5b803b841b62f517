//! Clusters of `varve dev`, and of servers that are started one by one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use serde_json::Value;

use crate::support::{
    DEADLINE, Finished, Process, Server, free_port, mode, run, run_with_input, shell, unused_loopback, varve,
    wait_until,
};

/// A cluster of `varve dev`, with separate contexts.
pub(crate) struct Dev {
    process: Process,
    stderr: Receiver<Vec<u8>>,
    /// Name and process id.
    nodes: Vec<(String, String)>,
    address: String,
    config: PathBuf,
    /// The lines of standard output.
    lines: Vec<String>,
}

impl Dev {
    pub(crate) fn start(home: &Path, args: &[&str]) -> Self {
        let config = home.join("config");
        let mut command = varve(&["dev", "--port", "0"]);
        command.args(args).env("XDG_CONFIG_HOME", &config).env("TMPDIR", home);
        let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let stdout = process.stdout();
        let stderr = process.stderr();
        let mut dev =
            Self { process, stderr, nodes: Vec::new(), address: String::new(), config, lines: Vec::new() };
        let deadline = Instant::now() + DEADLINE;
        loop {
            let Ok(line) = stdout.recv_timeout(deadline - Instant::now()) else {
                let errors: Vec<u8> = dev.stderr.try_iter().flatten().collect();
                panic!("the cluster is not ready: {}", String::from_utf8_lossy(&errors));
            };
            let line = String::from_utf8(line).unwrap();
            dev.lines.push(line.clone());
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                ["ready", "after", .., address] => dev.address = (*address).to_owned(),
                [_, name, _, _, pid] if name.starts_with("node-") => {
                    dev.nodes.push(((*name).to_owned(), (*pid).to_owned()));
                }
                ["Ctrl-C", ..] => return dev,
                _ => {}
            }
        }
    }

    /// A command that uses the context of the cluster.
    pub(crate) fn varve(&self, args: &[&str]) -> Command {
        let mut command = varve(args);
        command.env("XDG_CONFIG_HOME", &self.config);
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Finished {
        run(&mut self.varve(args))
    }

    /// Runs the example command that contains this text.
    fn run_example(&self, what: &str) -> Finished {
        let command = self.lines.iter().find(|line| line.contains(what)).unwrap();
        run(shell(command.trim()).env("XDG_CONFIG_HOME", &self.config))
    }

    fn json(&self, args: &[&str]) -> Value {
        self.run(&[args, &["-o", "json"]].concat()).ok().json()
    }

    /// Transfers a leadership. The leader refuses that while its successor lags, or is slow to answer.
    fn transfer(&self, args: &[&str]) -> Finished {
        let mut last = None;
        wait_until("the transfer is not refused", || {
            let finished = run(self.varve(&["cluster", "transfer-leadership"]).args(args));
            let is_refused = finished.stderr.contains("CHANGE_REFUSED");
            eprint!("{}", finished.stderr);
            last = Some(finished);
            !is_refused
        });
        last.unwrap().ok()
    }

    /// Kills a node (SIGKILL).
    fn kill(&self, name: &str) {
        let (_, pid) = self.nodes.iter().find(|(node, _)| node == name).unwrap();
        assert!(Command::new("kill").args(["-s", "KILL", pid]).status().unwrap().success());
    }

    /// Waits for a line on standard error that contains this text.
    fn wait_for_line(&self, what: &str) -> String {
        let deadline = Instant::now() + DEADLINE;
        let mut output = String::new();
        loop {
            let line = self.stderr.recv_timeout(deadline - Instant::now());
            let line =
                String::from_utf8(line.unwrap_or_else(|_| panic!("{what:?} is not in: {output}"))).unwrap();
            if line.contains(what) {
                return line;
            }
            output.push_str(&line);
        }
    }

    pub(crate) fn stop(mut self) {
        self.process.signal("INT");
        assert_eq!(self.process.wait().code(), Some(0));
        self.nodes.iter().for_each(|(_, pid)| assert!(!is_running(pid), "process {pid} is still running"));
    }
}

fn is_running(pid: &str) -> bool {
    Command::new("kill").args(["-s", "0", pid]).stderr(Stdio::null()).status().unwrap().success()
}

#[test]
fn the_context_of_a_running_cluster_is_restored() {
    let home = tempfile::tempdir().unwrap();
    let first = Dev::start(home.path(), &["--nodes", "1"]);
    let second = Dev::start(home.path(), &["--nodes", "1"]);
    assert!(
        second.lines.iter().any(|line| line.starts_with("Another `varve dev` runs.")),
        "{:?}",
        second.lines
    );
    let selected = || first.json(&["context", "show"])["server"].clone();
    assert_eq!(selected(), second.address.as_str());
    second.stop();
    assert_eq!(selected(), first.address.as_str());
    first.run(&["topic", "list"]).ok();
    // The context of a stopped cluster is not restored.
    let third = Dev::start(home.path(), &["--nodes", "1"]);
    first.stop();
    let config = third.config.clone();
    third.stop();
    run(varve(&["context", "show"]).env("XDG_CONFIG_HOME", config)).fails(5, "no context is selected");
}

#[test]
fn a_single_node_is_a_healthy_cluster() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events", "--partitions", "2"]).ok();
    // Leaders are elected after the topic is created.
    server.run(&["cluster", "health", "--wait"]).ok();
    let info = server.run(&["cluster", "info", "-o", "json"]).ok().json();
    assert_eq!(info["servers"], 1);
    assert_eq!(info["servers_alive"], 1);
    assert_eq!(info["controller_leader"], 1);
    assert_eq!((&info["topics"], &info["partitions"]), (&1.into(), &2.into()));
    assert_eq!(info["healthy"], true, "{info}");
    let text = server.run(&["cluster", "info"]).ok();
    assert!(text.text().contains("servers     1, all alive\n"), "{}", text.text());

    let members = server.run(&["cluster", "members", "-o", "json"]).ok().json();
    let member = &members[0];
    assert_eq!((&member["id"], &member["state"]), (&1.into(), &"active".into()));
    assert_eq!((&member["alive"], &member["controller_leader"]), (&true.into(), &true.into()));
    assert_eq!((&member["replicas"], &member["leaders"]), (&2.into(), &2.into()));
    let raw = server.run(&["cluster", "members", "-o", "raw"]).ok();
    assert_eq!(format!("varve://{}", raw.text().trim_end()), server.address);
    let wide = server.run(&["cluster", "members", "--wide", "-o", "json"]).ok().json();
    assert_eq!(wide[0]["version"], env!("CARGO_PKG_VERSION"), "{wide}");
    let wide = server.run(&["cluster", "members", "--wide"]).ok();
    assert!(wide.text().ends_with(concat!("  ", env!("CARGO_PKG_VERSION"), "\n")), "{}", wide.text());

    let warned = "- warning: topic events has replication factor 3, but the cluster has only 1 server\n";
    let text = server.run(&["cluster", "health"]).ok();
    let counts = "2 partitions: 2 with fewer replicas than configured\n";
    assert_eq!(text.text(), format!("healthy\n{warned}{counts}"));
    server.run(&["cluster", "health", "--strict"]).fails(9, "not healthy: 1 warning");
    let json = server.run(&["cluster", "health", "-o", "json"]).ok().json();
    assert_eq!((&json["healthy"], &json["short_partitions"]), (&true.into(), &2.into()));
    let described = server.run(&["topic", "describe", "events", "-o", "json"]).ok().json();
    assert_eq!(described["partitions"][0]["under_replicated"], false);
    assert_eq!(described["partitions"][0]["leaving"], Value::Array(Vec::new()));

    // Creates the internal topic of consumer groups, which is not counted.
    server.run(&["group", "reset", "readers", "--topic", "events", "--to", "start"]).ok();
    let text = server.run(&["cluster", "info"]).ok();
    assert!(text.text().contains("topics      1, with 2 partitions\n"), "{}", text.text());
}

#[test]
fn a_server_is_shown_as_in_maintenance_until_that_is_canceled() {
    let server = Server::temporary();
    let state = || server.run(&["cluster", "members", "-o", "json"]).ok().json()[0]["state"].clone();
    server.run(&["cluster", "maintenance", "1", "--for", "4h"]).ok();
    assert_eq!(state(), "maintenance");
    let health = server.run(&["cluster", "health", "--wait"]).ok();
    let warning = " is in maintenance for at least another 3 h\n";
    assert!(health.text().contains(warning), "{}", health.text());
    server.run(&["cluster", "maintenance", "1", "--cancel"]).ok();
    assert_eq!(state(), "active");
}

#[test]
fn dev_deletes_its_files_and_context() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &["--nodes", "1"]);
    let context = dev.json(&["context", "show"]);
    assert_eq!((&context["name"], &context["server"]), (&"dev".into(), &dev.address.as_str().into()));
    let config = dev.config.clone();
    dev.stop();
    let mut list = varve(&["context", "list", "-o", "raw"]);
    assert_eq!(run(list.env("XDG_CONFIG_HOME", config)).ok().text(), "");
    let left: Vec<_> =
        std::fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["config"]);
}

#[test]
fn dev_does_not_change_contexts_of_the_user() {
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join("config");
    let as_user = |args: &[&str]| run(varve(args).env("XDG_CONFIG_HOME", &config)).ok();
    as_user(&["context", "create", "prod", "--server", "varve://127.0.0.1:1", "--use"]);
    let dev = Dev::start(home.path(), &["--nodes", "1"]);
    let unreachable = dev.run(&["cluster", "info"]).fails(3, "(context prod)");
    assert!(unreachable.stderr.contains("`varve context use dev`"), "{}", unreachable.stderr);
    dev.run(&["cluster", "info", "--context", "dev"]).ok();
    dev.stop();
    assert_eq!(as_user(&["context", "list", "-o", "raw"]).text(), "prod\n");

    as_user(&["context", "create", "dev", "--server", "varve://127.0.0.1:2", "--use"]);
    let dev = Dev::start(home.path(), &["--nodes", "1"]);
    dev.run_example(" cluster members ").ok();
    dev.stop();
    assert!(as_user(&["context", "show"]).text().contains("varve://127.0.0.1:2"));
}

#[test]
fn nodes_stop_when_dev_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), &["--nodes", "1"]);
    dev.process.kill();
    let nodes = std::mem::take(&mut dev.nodes);
    wait_until("the nodes stop", || nodes.iter().all(|(_, pid)| !is_running(pid)));
}

#[test]
fn a_cluster_serves_requests_after_the_leader_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &[]);
    dev.run(&["topic", "create", "events", "--replication-factor", "3"]).ok();
    dev.run(&["topic", "create", "orders", "--partitions", "2", "--replication-factor", "3"]).ok();
    // Creates the internal topic of consumer groups, which has more partitions than a problem names.
    dev.run(&["group", "reset", "readers", "--topic", "events", "--to", "start"]).ok();
    dev.run(&["cluster", "health", "--wait"]).ok();
    run_with_input(&mut dev.varve(&["produce", "events"]), b"before\n").ok();
    // Kills the leader, so that another node has to take over.
    let leader = dev.json(&["topic", "describe", "events"])["partitions"][0]["leader"].clone();
    let members = dev.json(&["cluster", "members"]);
    let member = members.as_array().unwrap().iter().find(|member| member["id"] == leader).unwrap();
    let name = member["name"].as_str().unwrap();
    dev.kill(name);
    let exited = dev.wait_for_line(&format!("{name} exited"));
    assert!(exited.contains("(signal: 9 (SIGKILL)); 2 of 3 nodes are running"), "{exited}");
    let command = dev.wait_for_line(" server --data-dir ");

    run_with_input(&mut dev.varve(&["produce", "events"]), b"after\n").ok();
    assert_eq!(dev.run(&["consume", "events"]).ok().text(), "before\nafter\n");
    // Any of the others can answer the next commands.
    for other in members.as_array().unwrap().iter().filter(|member| member["name"] != name) {
        let address = format!("varve://{}", other["rpc_addr"].as_str().unwrap());
        wait_until("the dead node is noticed", || {
            let described = dev.run(&["topic", "describe", "events", "--server", &address]).ok();
            described.text().contains("under-replicated (2 of 3 alive)") && described.text().contains(name)
        });
    }
    let health = dev.run(&["cluster", "health"]).fails(9, "the cluster is not healthy");
    let text = health.text();
    let first = text.lines().nth(1).unwrap();
    assert!(first.starts_with("- server ") && first.contains(name), "{text}");
    let shared_line = " partitions have fewer live replicas than they should: topic ";
    assert!(text.contains(shared_line), "{text}");
    let topics = dev.run(&["topic", "list", "--wide"]).ok();
    let affected = topics.text().lines().filter(|line| line.contains("under-replicated (2 of 3 alive)"));
    assert_eq!(affected.count(), 2, "{}", topics.text());
    let all = dev.run(&["cluster", "health", "--all", "-o", "json"]).fails(9, "not healthy").json();
    let affected = all["affected_partitions"].as_array().unwrap();
    assert!(affected.len() > 5 && all["partitions"] == affected.len(), "{all}");
    let table = dev.run(&["cluster", "health", "--all"]).fails(9, "not healthy");
    let internal = table.text().lines().filter(|line| line.starts_with("__groups ")).count();
    assert_eq!(internal + 3, affected.len(), "{}", table.text());

    let levels = dev.run(&["debug", "log-level"]).fails(3, &format!("read the log level of {name}"));
    assert_eq!(levels.text().lines().count(), 2, "the other nodes answer: {}", levels.text());
    assert!(levels.stderr.contains("(advertise-addr)"), "{}", levels.stderr);

    let restarted = Server::start_command(&mut shell(&format!("exec {}", command.trim())));
    dev.run(&["cluster", "health", "--wait"]).ok();
    restarted.stop();
    dev.stop();
}

/// Without a majority of the controller, a server cannot complete its start.
#[test]
fn a_server_that_waits_for_the_others_is_not_ready() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &[]);
    dev.kill("node-1");
    let command = dev.wait_for_line(" server --data-dir ");
    for name in ["node-2", "node-3"] {
        dev.kill(name);
        dev.wait_for_line(&format!("{name} exited"));
    }
    let mut restart = shell(&format!("exec {}", command.trim()));
    let alone = Process::spawn(restart.stdout(Stdio::null()).stderr(Stdio::null()));
    let address = dev.address.split(',').next().unwrap();
    wait_until("the server says that it is not ready", || {
        let health = dev.run(&["health", "--server", address]);
        health.code == Some(9) && health.text() == "not ready\n"
    });
    drop(alone);
    dev.stop();
}

/// Whether a process handles SIGINT.
fn handles_interrupts(pid: &str) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap_or("0");
    u64::from_str_radix(caught.trim(), 16).unwrap() & 0b10 != 0
}

/// Without a majority, the group cannot store the new member.
#[test]
fn an_interrupt_ends_a_consumer_while_it_joins_a_group() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &[]);
    dev.run(&["topic", "create", "events"]).ok();
    dev.run(&["cluster", "health", "--wait"]).ok();
    for name in ["node-1", "node-2"] {
        dev.kill(name);
    }
    let mut member = dev.varve(&["consume", "events", "--group", "readers"]);
    let mut member = Process::spawn(member.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the command handles signals", || handles_interrupts(&member.id()));
    member.signal("INT");
    assert_eq!(member.wait().code(), Some(130));
}

#[test]
fn dev_uses_tls_and_access_control() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let dev = Dev::start(home.path(), &["--data-dir", data.to_str().unwrap()]);
    assert_eq!(mode(&data), 0o700);
    let keys = ["ca", "node-1", "node-2", "node-3", "root", "nobody"];
    for key in keys {
        assert_eq!(mode(&data.join(format!("certs/{key}-key.pem"))), 0o600, "{key}");
    }
    assert_eq!(mode(&data.join("gossip.key")), 0o600);
    run_with_input(&mut dev.varve(&["produce", "events"]), b"a\n").ok();
    let mut in_clear = varve(&["topic", "list"]);
    run(in_clear.args(["--server", &dev.address])).fails(4, "requires TLS");

    let mut denied = dev.varve(&["consume", "events", "--tls-cert-file"]);
    denied.arg(data.join("certs/nobody.pem")).arg("--tls-key-file").arg(data.join("certs/nobody-key.pem"));
    run(&mut denied).fails(4, "\"nobody\" may not");
    dev.stop();
}

#[test]
fn dev_runs_without_tls_only_with_insecure() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &["--nodes", "1", "--insecure"]);
    dev.wait_for_line("warning: connections are not encrypted");
    assert!(!dev.lines.iter().any(|line| line.contains("--tls-")), "{:?}", dev.lines);
    run(varve(&["topic", "list"]).args(["--server", &dev.address])).ok();
    dev.stop();
}

#[test]
fn dev_restarts_the_cluster_in_a_data_directory() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let args = ["--data-dir", data.to_str().unwrap()];
    let dev = Dev::start(home.path(), &args);
    let cluster = dev.json(&["cluster", "info"])["cluster_id"].clone();
    dev.run(&["topic", "create", "events", "--replication-factor", "3"]).ok();
    run_with_input(&mut dev.varve(&["produce", "events"]), b"a\nb\n").ok();
    dev.stop();

    let dev = Dev::start(home.path(), &args);
    assert_eq!(dev.nodes.len(), 3);
    let info = dev.json(&["cluster", "info"]);
    assert_eq!((&info["cluster_id"], &info["servers"]), (&cluster, &3.into()));
    assert_eq!(dev.run(&["consume", "events"]).ok().text(), "a\nb\n");
    dev.stop();
}

#[test]
fn leadership_is_transferred_to_the_given_server() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &[]);
    dev.run(&["topic", "create", "events", "--replication-factor", "3"]).ok();
    dev.run(&["cluster", "health", "--wait"]).ok();
    let all = dev.run(&["cluster", "recover-partition", "--all", "--accept-data-loss"]).ok();
    assert!(all.stderr.contains("0 partitions continued"), "{}", all.stderr);
    let members = dev.json(&["cluster", "members"]);
    for name in ["node-1", "node-2", "node-3"] {
        let moved = dev.transfer(&["events", "0", "--to", name]);
        assert!(moved.stderr.contains(&format!("({name}) now leads events/0")), "{}", moved.stderr);
        // Otherwise, it would lose the leadership after some seconds.
        let member = members.as_array().unwrap().iter().find(|member| member["name"] == name).unwrap();
        wait_until("the server is the preferred leader", || {
            dev.json(&["topic", "describe", "events"])["partitions"][0]["replicas"][0] == member["id"]
        });
        // The leader has everything, so nothing is lost.
        let recover = ["cluster", "recover-partition", "events", "0", "--accept-data-loss", "--to", name];
        dev.run(&recover).ok();
        let moved = dev.transfer(&["--controller", "--to", name]);
        assert!(moved.stderr.contains(&format!("({name}) now leads the controller")), "{}", moved.stderr);
        let line = format!("{name}\n");
        run_with_input(&mut dev.varve(&["produce", "events"]), line.as_bytes()).ok();
    }
    assert_eq!(dev.run(&["consume", "events"]).ok().text(), "node-1\nnode-2\nnode-3\n");
    dev.transfer(&["events", "0"]);
    dev.stop();
}

/// The last leader still runs, and the server that answers has no replica.
#[test]
fn recovery_of_all_finds_a_partition_that_has_lost_its_majority() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &[]);
    dev.run(&["topic", "create", "events", "--replication-factor", "2"]).ok();
    dev.run(&["cluster", "health", "--wait"]).ok();
    let partition = dev.json(&["topic", "describe", "events"])["partitions"][0].clone();
    let replicas = partition["replicas"].as_array().unwrap();
    let members = dev.json(&["cluster", "members"]);
    let (with_replica, without): (Vec<&Value>, Vec<&Value>) =
        members.as_array().unwrap().iter().partition(|member| replicas.contains(&member["id"]));
    let follower = with_replica.iter().find(|member| member["id"] != partition["leader"]).unwrap();
    let other = format!("varve://{}", without[0]["rpc_addr"].as_str().unwrap());
    dev.kill(follower["name"].as_str().unwrap());
    // The leader notices only after some time that it has lost the other replica.
    wait_until("the partition is found", || {
        let all = ["cluster", "recover-partition", "--all", "--accept-data-loss", "--server", other.as_str()];
        let recovered = dev.run(&all);
        recovered.code == Some(9) && recovered.stderr.contains("events/0 still has no leader: ")
    });
    dev.stop();
}

#[test]
fn decommission_moves_all_replicas_and_removes_the_server() {
    let home = tempfile::tempdir().unwrap();
    let dev = Dev::start(home.path(), &["--nodes", "5"]);
    dev.run(&["topic", "create", "events", "--partitions", "5", "--replication-factor", "3"]).ok();
    dev.run(&["cluster", "health", "--wait"]).ok();
    run_with_input(&mut dev.varve(&["produce", "events", "-P", "0"]), b"a\n").ok();
    let decommissioned = dev.run(&["cluster", "decommission", "node-5", "--wait=2m"]).ok();
    assert!(decommissioned.stderr.contains("draining server 5 (node-5): "), "{}", decommissioned.stderr);
    assert!(decommissioned.stderr.contains("(node-5) has left the cluster"), "{}", decommissioned.stderr);
    let members = dev.json(&["cluster", "members"]);
    assert!(members.as_array().unwrap().iter().all(|member| member["name"] != "node-5"), "{members}");
    assert_eq!(dev.run(&["consume", "events", "-P", "0"]).ok().text(), "a\n");

    // The others accept no replicas, so that the node cannot leave before the command that cancels it.
    for name in ["node-1", "node-2", "node-3"] {
        dev.run(&["cluster", "maintenance", name, "--for", "1h"]).ok();
    }
    dev.run(&["cluster", "decommission", "node-4"]).ok();
    dev.run(&["cluster", "decommission", "node-4", "--cancel"]).ok();
    let members = dev.json(&["cluster", "members"]);
    let back = members.as_array().unwrap().iter().find(|member| member["name"] == "node-4").unwrap();
    assert_eq!(back["state"], "active");
    dev.run(&["cluster", "health", "--wait"]).ok();
    dev.stop();
}

#[test]
fn dev_replaces_a_decommissioned_node_at_its_next_start() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let args = ["--data-dir", data.to_str().unwrap()];
    let dev = Dev::start(home.path(), &args);
    run_with_input(&mut dev.varve(&["produce", "events"]), b"a\n").ok();
    dev.run(&["cluster", "decommission", "node-3", "--wait=2m"]).ok();
    dev.wait_for_line("node-3 has left the cluster; 2 of 3 nodes are running");
    dev.stop();

    let dev = Dev::start(home.path(), &args);
    let members = dev.json(&["cluster", "members"]);
    let ids: Vec<_> = members.as_array().unwrap().iter().map(|member| &member["id"]).collect();
    assert_eq!(ids, [1, 2, 4], "{members}");
    assert_eq!(dev.run(&["consume", "events"]).ok().text(), "a\n");
    dev.stop();
}

#[test]
fn dev_replaces_a_node_that_was_removed_while_it_was_stopped() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let args = ["--data-dir", data.to_str().unwrap()];
    let dev = Dev::start(home.path(), &args);
    dev.kill("node-3");
    dev.wait_for_line("node-3 exited");
    dev.run(&["cluster", "decommission", "node-3", "--wait=2m"]).ok();
    dev.stop();

    let dev = Dev::start(home.path(), &args);
    dev.wait_for_line("node-3 was removed from the cluster: starting a new, empty node in its place");
    assert_eq!(dev.json(&["cluster", "members"]).as_array().unwrap().len(), 3);
    dev.stop();
}

#[test]
fn cluster_init_creates_a_cluster_from_waiting_servers() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("gossip.key");
    run(&mut varve(&["gossip", "keygen", key.to_str().unwrap()])).ok();
    let host = unused_loopback();
    let mut ports = BTreeSet::new();
    while ports.len() < 6 {
        ports.insert(free_port(host));
    }
    let addrs: Vec<String> = ports.iter().map(|port| format!("{host}:{port}")).collect();
    let (gossip, rpc) = addrs.split_at(3);
    let join = gossip.join(",");
    // Servers without a cluster are not ready, so the test does not wait for them.
    let _servers: Vec<Process> = (0..3)
        .map(|index| {
            let port = rpc[index].rsplit(':').next().unwrap();
            let mut command = varve(&["server", "--rpc-port", port, "--start-join-addrs", &join]);
            command.arg("--data-dir").arg(dir.path().join(format!("data-{index}")));
            command.arg("--gossip-key-file").arg(&key).args(["--bind-addr", &gossip[index]]);
            command.args(["--node-name", &format!("s{index}")]);
            Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()))
        })
        .collect();
    let at = |index: usize, args: &[&str]| run(varve(args).env("VARVE_SERVER", &rpc[index]));
    let mut hint = String::new();
    wait_until("the server reports that it has no cluster", || {
        hint = at(0, &["topic", "list", "--timeout", "2s"]).stderr;
        hint.contains("NOT_INITIALIZED")
    });
    assert!(hint.contains("start-join-addrs") && hint.contains("varve cluster init"), "{hint}");
    let created = at(0, &["cluster", "init"]).ok();
    assert!(created.stderr.starts_with("created cluster "), "{}", created.stderr);
    wait_until("all three are members", || {
        at(0, &["cluster", "members", "-o", "raw"]).text().lines().count() == 3
    });
    (0..3).for_each(|index| drop(at(index, &["cluster", "health", "--wait"]).ok()));
    at(2, &["cluster", "init"]).fails(6, "CLUSTER_EXISTS");
}
