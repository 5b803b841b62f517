//! `varve dev`: a cluster on this machine. Each node is a process of this program.
//!
//! [`directory`] stores the cluster, [`credentials`] creates its certificates and policy, [`ports`] selects free ports,
//! [`node`] runs a node, [`ready`] waits until the cluster is healthy, and [`context`] saves its address for other
//! commands.

mod context;
mod credentials;
mod directory;
mod kafka;
mod node;
mod ports;
mod ready;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use tokio::sync::mpsc;
use tokio::time::timeout;
use varve_api::v1::Server;

use self::context::DevContext;
use self::credentials::Credentials;
use self::directory::ClusterDir;
use self::kafka::KafkaConfigs;
use self::node::{DevNode, ExitedNode, NodeProcess, shell_command};
use crate::cli::Verbosity;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::Column::{Number, Text};
use crate::output::{Output, Table, or_dash};
use crate::text::{number_in, plural, shell_quote};
use crate::tls::TlsSettings;

const NODES_MAX: usize = 5;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// After this time, nodes are killed. A node needs less for a clean stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A text file that exists on most machines, for the example commands.
const EXAMPLE_FILE: &str = "/etc/services";

const EXAMPLES: &str = "\
Examples:
  varve dev
  varve dev --data-dir ~/varve-dev        keep the data, and continue with it next time
  varve dev --nodes 5 --port 9400
  varve dev -- --segment-bytes 1MiB       use a setting of `varve server` for all nodes";
const NOTES: &str = "\
Each node is a process, which you can stop with `kill -9 PID` to test failures. Ctrl-C stops the cluster. The cluster uses TLS, a \
policy that allows everything to the user root, and encrypted gossip. A node that `varve cluster decommission` has removed is replaced \
by a new one at the next start.";

/// Arguments of `dev`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct DevArgs {
    /// Number of nodes: 1, 3 or 5 [default: 3, or the number of nodes in the data directory]
    #[arg(short, long, value_name = "N", value_parser = node_count)]
    nodes: Option<usize>,
    /// Directory for the cluster [default: a temporary directory, deleted at the end]
    #[arg(short, long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Port of the first node; 0 selects free ports. The next two ports are for gossip and metrics, and each further
    /// node uses ports 10 higher [default: 8400, or the ports in the data directory; free ports if these are in use]
    #[arg(short, long, value_name = "PORT", value_parser = number_in(0..=ports::FIRST_PORT_MAX))]
    port: Option<u16>,
    /// Run without TLS and access control. Everyone on this machine can then read, write and delete
    #[arg(long)]
    insecure: bool,
    /// Settings of `varve server` for all nodes
    #[arg(last = true, value_name = "SETTING")]
    settings: Vec<String>,
}

fn node_count(text: &str) -> Result<usize, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(NODES_MAX),
        _ => Err("use 1, 3 or 5".into()),
    }
}

/// Runs the cluster until it is stopped.
///
/// # Errors
/// If the cluster does not start.
pub(crate) async fn run(args: DevArgs, verbosity: Verbosity) -> Result<(), Failure> {
    // The first signal stops the nodes, the second one kills them, and a third one ends this process immediately.
    let interrupt = Interrupt::install(2)?.or_hangup()?;
    let directory = ClusterDir::open(args.data_dir.as_deref())?;
    let (nodes, credentials) = directory.prepare(args.nodes, args.port, !args.insecure, verbosity)?;
    if args.insecure {
        verbosity
            .status("warning: connections are not encrypted, and everyone on this machine has full access");
    }
    let (exit_sender, exits) = mpsc::channel(NODES_MAX);
    let mut cluster = DevCluster {
        nodes,
        credentials,
        settings: args.settings,
        verbosity,
        processes: Vec::new(),
        exit_sender,
        exits,
    };
    let started = Instant::now();
    let nodes = plural(cluster.nodes.len(), "node");
    verbosity.status(&format!("starting a cluster of {nodes} in {}", directory.path().display()));
    let result = match cluster.start().await {
        Ok(()) => cluster.run(&directory, started, &interrupt).await,
        Err(failure) => Err(failure),
    };
    cluster.stop(&interrupt).await;
    directory.close(cluster.reason_to_keep_files(&result), verbosity);
    result
}

struct DevCluster {
    nodes: Vec<DevNode>,
    /// `None` with `--insecure`.
    credentials: Option<Credentials>,
    /// Additional settings for all nodes.
    settings: Vec<String>,
    verbosity: Verbosity,
    /// The running nodes.
    processes: Vec<NodeProcess>,
    exit_sender: mpsc::Sender<ExitedNode>,
    /// The nodes that have exited.
    exits: mpsc::Receiver<ExitedNode>,
}

impl DevCluster {
    /// Starts all nodes. The first node of a new cluster creates it. The nodes join one after another, so that their
    /// ids have the order of their names.
    async fn start(&mut self) -> Result<(), Failure> {
        let is_new = !self.nodes.iter().any(DevNode::has_joined);
        for index in 0..self.nodes.len() {
            // The second node need not wait: the first one creates the cluster, and so always gets the first id.
            if index > 1 && !self.nodes[index].has_joined() {
                self.wait_until_joined(index - 1).await?;
            }
            self.spawn(index, is_new && index == 0)?;
        }
        Ok(())
    }

    /// Waits until a node has joined the cluster.
    async fn wait_until_joined(&mut self, index: usize) -> Result<(), Failure> {
        loop {
            tokio::select! {
                biased;
                Some(exited) = self.exits.recv() => self.replace_or_fail(&exited)?,
                () = ready::wait_until_joined(&self.nodes[index]) => return Ok(()),
            }
        }
    }

    /// Starts the process of a node.
    fn spawn(&mut self, index: usize, bootstrap: bool) -> Result<(), Failure> {
        let node = &self.nodes[index];
        let mut arguments = node.arguments(&self.nodes, bootstrap, &self.settings);
        if self.verbosity.verbose > 0 {
            arguments.push(format!("-{}", "v".repeat(self.verbosity.verbose.into())));
        }
        let process = NodeProcess::spawn(index, node, &arguments, self.exit_sender.clone())?;
        self.processes.push(process);
        Ok(())
    }

    /// Handles the exit of a node before the cluster is ready. A node that the cluster has removed is replaced by a new
    /// one.
    ///
    /// # Errors
    /// If the node has exited for another reason.
    fn replace_or_fail(&mut self, exited: &ExitedNode) -> Result<(), Failure> {
        self.processes.retain(|process| process.index != exited.index);
        if !exited.was_removed {
            return Err(self.start_failure(exited));
        }
        let node = &self.nodes[exited.index];
        node.set_data_aside()?;
        self.verbosity.status(&format!(
            "{} was removed from the cluster: starting a new, empty node in its place",
            node.name
        ));
        self.spawn(exited.index, false)
    }

    /// Waits until the cluster is healthy, prints a summary, and then waits for a signal.
    async fn run(
        &mut self,
        directory: &ClusterDir,
        started: Instant,
        interrupt: &Interrupt,
    ) -> Result<(), Failure> {
        let root = self.credentials.as_ref().map(Credentials::root);
        let root_settings = root.clone().map(TlsSettings::from);
        let tls = root_settings.as_ref().map(TlsSettings::open).transpose()?;
        let servers = loop {
            tokio::select! {
                biased;
                () = interrupt.wait() => return Err(Failure::silent(Exit::Interrupted)),
                Some(exited) = self.exits.recv() => self.replace_or_fail(&exited)?,
                servers = ready::wait_until_healthy(&self.nodes, tls.clone(), START_TIMEOUT) => break servers?,
            }
        };
        let kafka = KafkaConfigs::write(directory.path(), &self.nodes, root.as_ref())?;
        let context = DevContext::create(&self.nodes, root_settings);
        let printed = self.print_summary(directory, &context, &kafka, &servers, started.elapsed());
        if printed.is_ok() {
            self.watch(interrupt).await;
        }
        context.delete();
        printed
    }

    /// Reports nodes that exit, until the cluster is stopped.
    async fn watch(&mut self, interrupt: &Interrupt) {
        loop {
            tokio::select! {
                biased;
                () = interrupt.wait() => return,
                Some(exited) = self.exits.recv() => self.report_exit(&exited),
            }
        }
    }

    fn report_exit(&mut self, exited: &ExitedNode) {
        self.processes.retain(|process| process.index != exited.index);
        let node = &self.nodes[exited.index];
        let verbosity = self.verbosity;
        let running = format!("{} of {} nodes are running", self.processes.len(), self.nodes.len());
        let command = shell_command(&node.arguments(&self.nodes, false, &self.settings));
        if exited.was_removed {
            verbosity.status(&format!("\n{} has left the cluster; {running}", node.name));
            match node.set_data_aside() {
                Ok(()) => verbosity.status(&format!(
                    "add a new, empty node in its place with:\n  varve cluster readmit {}\n  {command}",
                    node.name
                )),
                Err(failure) => verbosity.status(&failure.message),
            }
            return;
        }
        verbosity.status(&format!("\n{} exited ({}); {running}", node.name, exited.status));
        if !exited.by_signal {
            exited.last_lines.iter().for_each(|line| verbosity.status(&format!("  | {line}")));
        }
        verbosity.status(&format!("restart it with:\n  {command}"));
    }

    fn start_failure(&self, exited: &ExitedNode) -> Failure {
        let node = &self.nodes[exited.index];
        // The log of the node explains the error, so it is printed with `--quiet`, too.
        let verbosity = Verbosity { quiet: false, verbose: 0 };
        exited.last_lines.iter().for_each(|line| verbosity.status(&format!("  | {line}")));
        let message = format!("{} exited while it started ({})", node.name, exited.status);
        let exit = if exited.by_usage_error { Exit::Usage } else { Exit::General };
        Failure::new(exit, message).hint(format!("its log is {}", node.log_file().display()))
    }

    /// Stops all running nodes. Kills them after the time limit, or if the user interrupts again.
    async fn stop(&mut self, interrupt: &Interrupt) {
        if self.processes.is_empty() {
            return;
        }
        self.verbosity.status("\nstopping the nodes");
        self.processes.iter_mut().for_each(NodeProcess::stop);
        let has_stopped = tokio::select! {
            stopped = timeout(STOP_TIMEOUT, self.wait_for_exits()) => stopped.is_ok(),
            () = interrupt.wait_again() => false,
        };
        if !has_stopped {
            self.processes.iter_mut().for_each(NodeProcess::kill);
            // A killed process can stay in an uninterruptible system call.
            let _ = timeout(STOP_TIMEOUT, self.wait_for_exits()).await;
        }
    }

    async fn wait_for_exits(&mut self) {
        while !self.processes.is_empty() {
            let Some(exited) = self.exits.recv().await else { return };
            self.processes.retain(|process| process.index != exited.index);
        }
    }

    /// Why the files of a temporary cluster must not be deleted, if there is a reason.
    fn reason_to_keep_files(&self, result: &Result<(), Failure>) -> Option<String> {
        if result.as_ref().is_err_and(|failure| !matches!(failure.exit, Exit::Interrupted | Exit::Success)) {
            return Some("the logs can explain the error".into());
        }
        let running = self.nodes.iter().find(|node| node.is_listening())?;
        Some(format!("{} was restarted by hand, and is still running", running.name))
    }

    /// Prints the nodes and example commands to standard output.
    fn print_summary(
        &self,
        directory: &ClusterDir,
        context: &DevContext,
        kafka: &KafkaConfigs,
        servers: &[Server],
        elapsed: Duration,
    ) -> Result<(), Failure> {
        let mut out = Output::new();
        out.line(&format!("ready after {:.1} s: {}", elapsed.as_secs_f64(), context.address))?;
        out.line("")?;
        self.nodes_table(servers).write(&mut out)?;
        out.line("")?;
        out.line(&context.note)?;
        out.line("In another terminal:")?;
        out.line("")?;
        let examples: [&[&str]; 4] = [
            &["produce", "events", EXAMPLE_FILE],
            &["consume", "events", "--from", "start", "-n", "5"],
            &["cluster", "members"],
            &["console"],
        ];
        for words in examples {
            let words: Vec<String> =
                words.iter().map(|word| (*word).to_owned()).chain(context.flags.iter().cloned()).collect();
            out.line(&format!("  {}", shell_command(&words)))?;
        }
        let librdkafka = kafka.librdkafka.display().to_string();
        out.line(&format!("  kcat -F {} -t events -C -o -3 -e", shell_quote(&librdkafka)))?;
        out.line("")?;
        self.print_files(directory, kafka, &mut out)?;
        out.line("")?;
        out.line("Ctrl-C stops the cluster.")?;
        out.flush()
    }

    /// Prints the files of the cluster that are useful to the user.
    fn print_files(
        &self,
        directory: &ClusterDir,
        kafka: &KafkaConfigs,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let path = directory.path();
        let until =
            if directory.is_temporary() { ", deleted at the end (--data-dir DIR keeps them)" } else { "" };
        out.line(&format!("Files in {}{until}:", path.display()))?;
        let mut files = vec![
            (path.join("node-*.log"), "logs of the nodes"),
            (kafka.java.clone(), "settings for Kafka's Java clients and tools"),
            (kafka.librdkafka.clone(), "settings for kcat and other Kafka clients"),
        ];
        if let Some(credentials) = &self.credentials {
            files.push((
                credentials.policy().to_owned(),
                "access control policy; you are root, with all rights",
            ));
            files.push((credentials.nobody().cert, "certificate of a client without rights"));
        }
        for (file, content) in files {
            let name = file.strip_prefix(path).unwrap_or(&file).display().to_string();
            out.line(&format!("  {name:<17}  {content}"))?;
        }
        Ok(())
    }

    fn nodes_table(&self, servers: &[Server]) -> Table {
        let mut table =
            Table::new(&[Number("ID"), Text("NAME"), Text("ADDRESS"), Text("GOSSIP"), Number("PID")]);
        for (index, node) in self.nodes.iter().enumerate() {
            // A lost server with a lower id can have the same name.
            let server = servers.iter().rev().find(|server| server.name == node.name);
            let process = self.processes.iter().find(|process| process.index == index);
            table.row([
                or_dash(server.map(|server| server.id)),
                node.name.clone(),
                node.rpc_addr(),
                node.gossip_addr(),
                or_dash(process.map(|process| process.pid)),
            ]);
        }
        table
    }
}
