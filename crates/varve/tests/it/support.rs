//! Runs commands and servers. They are killed at the end of a test, and after a deadline.

use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::pki::Pki;

/// Limits tests that hang. Much longer than any operation takes.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

const BINARY: &str = env!("CARGO_BIN_EXE_varve");

/// A directory that never exists, so that tests do not see contexts of the user or of other tests.
const NO_CONFIG: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/no-config");

/// The program, without any `VARVE_` variables.
pub(crate) fn varve(args: &[&str]) -> Command {
    without_variables(Command::new(BINARY), args)
}

/// Like [`varve`], in a network namespace. `ip` is replaced by the program, so that signals reach it.
pub(crate) fn varve_in(namespace: &str, args: &[&str]) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace, BINARY]);
    without_variables(command, args)
}

/// Like [`varve`], with a limit of open files. `sh` is replaced by the program, so that signals reach it.
pub(crate) fn varve_with_open_files(files_max: u32, args: &[&str]) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n \"$0\" && exec \"$@\"", &files_max.to_string(), BINARY]);
    without_variables(command, args)
}

/// Runs a line of the shell, like [`varve`] without the variables that configure the program.
pub(crate) fn shell(line: &str) -> Command {
    without_variables(Command::new("sh"), &["-c", line])
}

fn without_variables(mut command: Command, args: &[&str]) -> Command {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("VARVE_")) {
        command.env_remove(name);
    }
    command.args(args).stdin(Stdio::null()).env("XDG_CONFIG_HOME", NO_CONFIG);
    // For debugging a test: a directory for traces of the servers.
    if let Some(dir) = std::env::var_os("VARVE_TEST_TRACE").filter(|dir| !dir.is_empty()) {
        command.env("VARVE_LOG_LEVEL", "debug").env("VARVE_TRACE_RATIO", "1");
        command.env("VARVE_TRACE_FILE", Path::new(&dir).join("varve.spans.jsonl"));
    }
    command
}

/// A process that is killed when this is dropped.
pub(crate) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Fails if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    pub(crate) fn stdout(&mut self) -> Receiver<Vec<u8>> {
        lines(self.0.stdout.take().unwrap())
    }

    pub(crate) fn stderr(&mut self) -> Receiver<Vec<u8>> {
        lines(self.0.stderr.take().unwrap())
    }

    pub(crate) fn take_stdout(&mut self) -> Stdio {
        self.0.stdout.take().unwrap().into()
    }

    /// Writes to standard input, which must be a pipe.
    pub(crate) fn write_stdin(&mut self, input: &[u8]) {
        self.0.stdin.as_mut().unwrap().write_all(input).unwrap();
    }

    /// Closes standard input, which must be a pipe.
    pub(crate) fn end_stdin(&mut self) {
        drop(self.0.stdin.take().unwrap());
    }

    /// Process id.
    pub(crate) fn id(&self) -> String {
        self.0.id().to_string()
    }

    /// Whether the process is running.
    pub(crate) fn runs(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Kills the process (SIGKILL) and waits for its exit.
    pub(crate) fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }

    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill").args(["-s", name, &self.id()]).status().unwrap();
        assert!(status.success());
    }

    /// Waits for the exit. Standard output and standard error must not be unread pipes.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        // Dropping the sender ends the watchdog.
        let (exited, watch) = channel::<()>();
        let id = self.id();
        let watchdog = thread::spawn(move || {
            let timed_out = watch.recv_timeout(DEADLINE) == Err(RecvTimeoutError::Timeout);
            if timed_out {
                drop(Command::new("kill").args(["-s", "KILL", &id]).status());
            }
            timed_out
        });
        let status = self.0.wait().unwrap();
        drop(exited);
        assert!(!watchdog.join().unwrap(), "the process does not exit");
        status
    }

    fn finish(mut self) -> Finished {
        let stdout = collect(self.0.stdout.take().unwrap());
        let stderr = collect(self.0.stderr.take().unwrap());
        let deadline = Instant::now() + DEADLINE;
        let mut take = |from: Receiver<Vec<u8>>| match from.recv_timeout(deadline - Instant::now()) {
            Ok(bytes) => bytes,
            Err(_) => {
                let _ = self.0.kill();
                panic!("the process does not exit");
            }
        };
        let stdout = take(stdout);
        let stderr = take(stderr);
        let code = self.wait().code();
        Finished { code, stdout, stderr: String::from_utf8(stderr).unwrap() }
    }
}

/// Exit code and output of a process.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Finished {
    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        assert_eq!(self.code, Some(0), "{}{}", String::from_utf8_lossy(&self.stdout), self.stderr);
        self
    }

    /// Checks the exit code, and that the error message contains this text.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, expected: &str) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.stderr);
        let error = self.stderr.lines().find(|line| line.starts_with("error: "));
        assert!(error.is_some_and(|line| line.contains(expected)), "{expected:?} is not in: {}", self.stderr);
        self
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap()
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.stdout).unwrap()
    }
}

/// Runs a command and waits for its exit.
pub(crate) fn run(command: &mut Command) -> Finished {
    Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).finish()
}

/// Runs a command with this standard input.
pub(crate) fn run_with_input(command: &mut Command, input: &[u8]) -> Finished {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Process::spawn(piped);
    let mut stdin = process.0.stdin.take().unwrap();
    let input = input.to_vec();
    // Fails if the command exits before it has read everything.
    let writer = thread::spawn(move || stdin.write_all(&input));
    let finished = process.finish();
    let _ = writer.join();
    finished
}

/// A server on a free port.
pub(crate) struct Server {
    pub(crate) process: Process,
    pub(crate) address: String,
    /// The log event "ready".
    pub(crate) ready: serde_json::Value,
    /// Environment variables for clients.
    variables: Vec<(&'static str, String)>,
    /// The data directory of [`Server::temporary`]. After `process`, so that it is removed after the server is killed.
    _dir: Option<TempDir>,
}

impl Server {
    /// Starts a server whose data is deleted with it.
    pub(crate) fn temporary() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let server = Self::start(dir.path());
        Self { _dir: Some(dir), ..server }
    }

    pub(crate) fn start(dir: &Path) -> Self {
        Self::start_with(dir, &["--rpc-port", "0"])
    }

    pub(crate) fn start_with(dir: &Path, args: &[&str]) -> Self {
        let mut command = varve(&["server", "--bootstrap", "--data-dir", dir.to_str().unwrap()]);
        Self::start_command(command.args(args))
    }

    /// Starts a server with TLS. Its clients have the certificate of `root`.
    pub(crate) fn start_secured(dir: &Path, pki: &Pki) -> Self {
        let mut command = varve(&["server", "--bootstrap", "--rpc-port", "0", "--data-dir"]);
        let server = Self::start_command(command.arg(dir).args(pki.server_flags()));
        Self { variables: pki.variables("root"), ..server }
    }

    pub(crate) fn start_command(command: &mut Command) -> Self {
        let mut process = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
        let stderr = process.stderr();
        let mut output = Vec::new();
        let deadline = Instant::now() + DEADLINE;
        loop {
            match stderr.recv_timeout(deadline - Instant::now()) {
                Ok(line) => {
                    let event: Option<serde_json::Value> = serde_json::from_slice(&line).ok();
                    if let Some(ready) = event.filter(|event| event["target"] == "varve::ready") {
                        let address = ready["address"].as_str().unwrap().to_owned();
                        return Self { process, address, ready, variables: Vec::new(), _dir: None };
                    }
                    output.extend(line);
                }
                Err(error) => {
                    let why = if error == RecvTimeoutError::Timeout { "is not ready" } else { "ended" };
                    panic!("the server {why}: {}", String::from_utf8_lossy(&output));
                }
            }
        }
    }

    /// The gRPC port.
    pub(crate) fn port(&self) -> &str {
        self.address.rsplit(':').next().unwrap()
    }

    /// A command that connects to the server.
    pub(crate) fn varve(&self, args: &[&str]) -> Command {
        let mut command = varve(args);
        command.env("VARVE_SERVER", &self.address).envs(self.variables.iter().cloned());
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Finished {
        run(&mut self.varve(args))
    }

    /// Produces this input.
    #[track_caller]
    pub(crate) fn produce(&self, args: &[&str], input: &[u8]) -> Finished {
        run_with_input(self.varve(&["produce"]).args(args), input).ok()
    }

    /// Stops the server, and checks that it exits with 0.
    pub(crate) fn stop(mut self) {
        self.process.signal("TERM");
        assert_eq!(self.process.wait().code(), Some(0));
    }

    /// The end offset of partition 0; 0 while it is unknown.
    pub(crate) fn end_offset(&self, topic: &str) -> u64 {
        let topic = self.run(&["topic", "describe", topic, "-o", "json"]);
        if topic.code == Some(0) {
            topic.json()["partitions"][0]["high_watermark"].as_u64().unwrap_or(0)
        } else {
            0
        }
    }
}

/// Repeats a check until it holds.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < DEADLINE, "timeout while waiting until {what}");
        // A check that only reads memory or a file would otherwise take a whole processor from the servers.
        thread::sleep(Duration::from_millis(10));
    }
}

/// The permissions of a file or directory.
pub(crate) fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Writes a file, and returns its path for an argument.
pub(crate) fn write_file(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// A random loopback address, so that no other process uses its ports. Outside of Linux there is only 127.0.0.1.
pub(crate) fn unused_loopback() -> Ipv4Addr {
    if !cfg!(target_os = "linux") {
        return Ipv4Addr::LOCALHOST;
    }
    let [_, _, _, _, _, a, b, c] = random().to_be_bytes();
    // Neither 127.0.0.1 nor the address of a network.
    Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254))
}

/// A port that is free for TCP and UDP, and outside of the range of ephemeral ports.
pub(crate) fn free_port(host: Ipv4Addr) -> u16 {
    loop {
        let port = 10_000 + u16::try_from(random() % 20_000).unwrap();
        if TcpListener::bind((host, port)).is_ok() && UdpSocket::bind((host, port)).is_ok() {
            return port;
        }
    }
}

pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// Sends each line, including its line break.
fn lines(from: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut from = BufReader::new(from);
        loop {
            let mut line = Vec::new();
            // Reads on without a receiver, so that the process never blocks on a full pipe.
            match from.read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return,
                Ok(_) => drop(sender.send(line)),
            }
        }
    });
    receiver
}

/// Sends the whole output after its end.
fn collect(mut from: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut all = Vec::new();
        if from.read_to_end(&mut all).is_ok() {
            drop(sender.send(all));
        }
    });
    receiver
}
