//! A node of the cluster, and its process.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot};

use super::ports::NodePorts;
use crate::failure::{Exit, Failure};
use crate::output::one_line;
use crate::text::shell_quote;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The file in a data directory that exists once the node has joined a cluster.
const IDENTITY_FILE: &str = "node";

/// Limits for the part of a log that is shown when a node exits.
const LAST_LINES: usize = 8;
const LAST_BYTES: u64 = 16 * 1024;
const LINE_CHARS_MAX: usize = 400;

/// Name, files and ports of a node.
#[derive(Debug, Clone)]
pub(super) struct DevNode {
    /// For example `node-1`.
    pub(super) name: String,
    pub(super) ports: NodePorts,
    /// Directory of the cluster.
    directory: PathBuf,
    gossip_key: PathBuf,
    /// Flags for TLS and access control.
    security: Vec<(&'static str, String)>,
}

impl DevNode {
    /// The node with this number, from 1.
    pub(super) fn new(directory: &Path, number: usize, ports: NodePorts, gossip_key: &Path) -> Self {
        let directory = directory.to_owned();
        let gossip_key = gossip_key.to_owned();
        Self { name: Self::name_of(number), ports, directory, gossip_key, security: Vec::new() }
    }

    /// The name of the node with this number.
    pub(super) fn name_of(number: usize) -> String {
        format!("node-{number}")
    }

    /// Sets the flags for TLS and access control.
    pub(super) fn with_security(self, security: Vec<(&'static str, String)>) -> Self {
        Self { security, ..self }
    }

    fn data_dir(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    /// Renames the data directory, which a node that was removed from its cluster cannot use again. The node then joins
    /// as a new one.
    ///
    /// # Errors
    /// If the directory cannot be renamed, or an earlier one cannot be deleted.
    pub(super) fn set_data_aside(&self) -> Result<(), Failure> {
        let data = self.data_dir();
        let aside = self.removed_data_dir();
        match std::fs::remove_dir_all(&aside) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Failure::file("delete", aside.display(), &error));
            }
            _ => {}
        }
        std::fs::rename(&data, &aside).map_err(|error| Failure::file("rename", data.display(), &error))
    }

    /// Whether the node was removed from the cluster, now or in an earlier run, and its data were set aside.
    pub(super) fn was_replaced(&self) -> bool {
        self.removed_data_dir().exists()
    }

    fn removed_data_dir(&self) -> PathBuf {
        self.directory.join(format!("{}.removed", self.name))
    }

    /// The file with all output of the process.
    pub(super) fn log_file(&self) -> PathBuf {
        self.directory.join(format!("{}.log", self.name))
    }

    /// Whether the node has joined a cluster, now or in an earlier run.
    pub(super) fn has_joined(&self) -> bool {
        self.data_dir().join(IDENTITY_FILE).exists()
    }

    /// Whether a process accepts connections at the address of the node.
    pub(super) fn is_listening(&self) -> bool {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports.rpc));
        TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok()
    }

    pub(super) fn rpc_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports.rpc)
    }

    pub(super) fn gossip_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports.gossip)
    }

    pub(super) fn ops_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports.ops)
    }

    /// The arguments of `varve` that run the node in a cluster of `nodes`.
    pub(super) fn arguments(&self, nodes: &[Self], bootstrap: bool, settings: &[String]) -> Vec<String> {
        let flags = [
            ("--data-dir", self.data_dir().display().to_string()),
            ("--node-name", self.name.clone()),
            ("--bind-addr", self.gossip_addr()),
            ("--rpc-port", self.ports.rpc.to_string()),
            ("--gossip-key-file", self.gossip_key.display().to_string()),
            ("--ops-addr", self.ops_addr()),
        ];
        let flags = flags.into_iter().chain(self.security.iter().cloned());
        let mut arguments = vec!["server".to_owned()];
        arguments.extend(flags.flat_map(|(flag, value)| [flag.to_owned(), value]));
        let others = nodes.iter().filter(|node| node.name != self.name);
        let others: Vec<String> = others.map(Self::gossip_addr).collect();
        if bootstrap {
            arguments.push("--bootstrap".into());
        } else if !others.is_empty() {
            arguments.extend(["--start-join-addrs".into(), others.join(",")]);
        }
        arguments.extend_from_slice(settings);
        arguments
    }
}

/// A command line of this program that can be pasted into a shell.
pub(super) fn shell_command(arguments: &[String]) -> String {
    let program = std::env::current_exe().ok().filter(|program| !is_in_path(program));
    let program = program.map_or_else(|| "varve".to_owned(), |program| program.display().to_string());
    let words: Vec<String> =
        std::iter::once(&program).chain(arguments).map(|word| shell_quote(word)).collect();
    words.join(" ")
}

/// Whether a shell runs this program for the name `varve`.
fn is_in_path(program: &Path) -> bool {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&directories).map(|dir| dir.join("varve")).find(|file| file.is_file());
    found.is_some_and(
        |found| matches!((found.canonicalize(), program.canonicalize()), (Ok(a), Ok(b)) if a == b),
    )
}

/// The running process of a node. It stops when its standard input is closed, so it does not outlive this process.
pub(super) struct NodeProcess {
    /// Index of the node.
    pub(super) index: usize,
    pub(super) pid: u32,
    stdin: Option<ChildStdin>,
    kill: Option<oneshot::Sender<()>>,
}

/// A node whose process has exited.
#[derive(Debug)]
pub(super) struct ExitedNode {
    /// Index of the node.
    pub(super) index: usize,
    /// Exit code or signal.
    pub(super) status: String,
    /// The end of its log.
    pub(super) last_lines: Vec<String>,
    pub(super) by_signal: bool,
    /// Whether the cluster has removed the node, for example by `varve cluster decommission`.
    pub(super) was_removed: bool,
    /// Whether the settings of the node were invalid.
    pub(super) by_usage_error: bool,
}

impl NodeProcess {
    /// Starts the process. Sends to `exited` when it exits.
    ///
    /// # Errors
    /// If the log cannot be opened, or the process cannot be started.
    pub(super) fn spawn(
        index: usize,
        node: &DevNode,
        arguments: &[String],
        exited: mpsc::Sender<ExitedNode>,
    ) -> Result<Self, Failure> {
        let failure =
            |error: io::Error| Failure::new(Exit::General, format!("cannot start {}: {error}", node.name));
        let path = node.log_file();
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(|error| Failure::file("open", path.display(), &error))?;
        let log_start = log.metadata().map_or(0, |metadata| metadata.len());
        let mut command = Command::new(std::env::current_exe().map_err(failure)?);
        command.args(arguments).args(["--log-format", "text", "--stop-with-stdin"]);
        // Variables of this shell are meant for other servers and commands.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("VARVE_"))
        {
            command.env_remove(name);
        }
        // In a separate process group, the node does not receive Ctrl-C.
        command.process_group(0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(log.try_clone().map_err(failure)?).stderr(log);
        let mut child = command.spawn().map_err(failure)?;
        let pid = child.id().unwrap_or_default();
        let stdin = child.stdin.take();
        let (kill, killed) = oneshot::channel();
        varve_env::spawn_task(async move {
            let status = wait_or_kill(&mut child, killed).await;
            let last_lines = last_lines(&path, log_start);
            // The receiver is gone if this process exits, too.
            let _ = exited.send(ExitedNode::new(index, status, last_lines)).await;
        });
        Ok(Self { index, pid, stdin, kill: Some(kill) })
    }

    /// Requests a clean stop.
    pub(super) fn stop(&mut self) {
        self.stdin = None;
    }

    /// Kills the process.
    pub(super) fn kill(&mut self) {
        if let Some(kill) = self.kill.take() {
            // The receiver is gone if the process has exited.
            let _ = kill.send(());
        }
    }
}

impl ExitedNode {
    fn new(index: usize, status: io::Result<ExitStatus>, last_lines: Vec<String>) -> Self {
        let code = status.as_ref().ok().and_then(ExitStatus::code);
        Self {
            index,
            // Only a process that a signal has ended has no exit code.
            by_signal: status.is_ok() && code.is_none(),
            was_removed: code == Some(Exit::Removed as i32),
            by_usage_error: code == Some(Exit::Usage as i32),
            status: status.map_or_else(|error| format!("unknown: {error}"), |status| status.to_string()),
            last_lines,
        }
    }
}

async fn wait_or_kill(child: &mut Child, killed: oneshot::Receiver<()>) -> io::Result<ExitStatus> {
    tokio::select! {
        status = child.wait() => status,
        Ok(()) = killed => {
            child.start_kill()?;
            child.wait().await
        }
    }
}

/// The last lines of a log after the position `start`. Empty if the log cannot be read.
fn last_lines(path: &Path, start: u64) -> Vec<String> {
    let text = read_end(path, start).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
    last.iter().map(|line| one_line(&line.chars().take(LINE_CHARS_MAX).collect::<String>())).collect()
}

fn read_end(path: &Path, start: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(start.max(len.saturating_sub(LAST_BYTES))))?;
    let mut text = Vec::new();
    file.take(LAST_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Vec<DevNode> {
        let ports = |first| NodePorts { rpc: first, gossip: first + 1, ops: first + 2 };
        let node =
            |number, first| DevNode::new(Path::new("/a b"), number, ports(first), Path::new("/a b/key"));
        vec![node(1, 8400), node(2, 8410), node(3, 8420)]
    }

    #[test]
    fn the_first_node_creates_the_cluster_and_the_others_join() {
        let nodes = nodes();
        let first = nodes[0].arguments(&nodes, true, &[]);
        assert!(first.contains(&"--bootstrap".to_owned()));
        assert!(!first.iter().any(|argument| argument == "--start-join-addrs"));
        let second = nodes[1].arguments(&nodes, false, &["--rack".into(), "r".into()]);
        let end = ["--start-join-addrs", "127.0.0.1:8401,127.0.0.1:8421", "--rack", "r"].map(String::from);
        assert!(second.ends_with(&end), "{second:?}");
    }

    #[test]
    fn commands_can_be_pasted_into_a_shell() {
        let nodes = nodes();
        let command = shell_command(&nodes[1].arguments(&nodes, false, &[]));
        assert!(command.contains(" server --data-dir '/a b/node-2' --node-name node-2 "), "{command}");
    }

    #[test]
    fn only_the_end_of_the_current_log_is_shown() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let text: String = (0..100).map(|line| format!("line {line}\n")).collect();
        std::fs::write(&path, &text).expect("written");
        assert_eq!(last_lines(&path, 0).last().map(String::as_str), Some("line 99"));
        assert_eq!(last_lines(&path, 0).len(), LAST_LINES);
        assert_eq!(last_lines(&path, text.len() as u64 - 8), ["line 99"]);
        assert!(last_lines(&path, text.len() as u64).is_empty());
        assert!(last_lines(&dir.path().join("none"), 0).is_empty());
    }
}
