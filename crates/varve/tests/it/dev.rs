//! Errors when `varve dev` starts.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use crate::support::{Server, run, varve};

#[test]
fn dev_refuses_a_directory_with_other_files() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("mine"), "").unwrap();
    let path = dir.path().to_str().unwrap();
    let refused = run(&mut varve(&["dev", "--data-dir", path])).fails(6, "was not created by `varve dev`");
    assert!(refused.stderr.contains("hint: use a new directory"), "{}", refused.stderr);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn dev_refuses_a_directory_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let lock = File::create(dir.path().join("dev.lock")).unwrap();
    lock.try_lock().unwrap();
    let path = dir.path().to_str().unwrap();
    run(&mut varve(&["dev", "--data-dir", path])).fails(6, "is in use by another `varve dev`");
}

#[test]
fn dev_refuses_to_drop_existing_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let ports = |rpc: u16| format!(r#"{{"rpc":{rpc},"gossip":{},"ops":{}}}"#, rpc + 1, rpc + 2);
    let plan = format!(r#"{{"nodes":[{},{},{}]}}"#, ports(1), ports(4), ports(7));
    std::fs::write(dir.path().join("dev.json"), plan).unwrap();
    let path = dir.path().to_str().unwrap();
    run(&mut varve(&["dev", "--data-dir", path, "--nodes", "1"])).fails(2, "has a cluster of 3 nodes, not 1");
    for count in ["0", "2", "4", "7", "x"] {
        run(&mut varve(&["dev", "--nodes", count])).fails(2, "--nodes");
    }
}

#[test]
fn dev_does_not_replace_a_requested_port() {
    let server = Server::temporary();
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("dev");
    let mut dev = varve(&["dev", "--nodes", "1", "--port", server.port(), "--data-dir"]);
    let taken = run(dev.arg(&data)).fails(6, &format!("port {}, ", server.port()));
    assert!(taken.stderr.contains("--port"), "{}", taken.stderr);
}

#[test]
fn dev_shows_the_log_of_a_node_that_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("dev");
    let mut dev = varve(&["dev", "--port", "0", "--data-dir"]);
    let output = run(dev.arg(&path).args(["--", "--segment-bytes", "much"]));
    let output = output.fails(2, "exited while it started (exit status: 2)");
    // The first two nodes start at the same time.
    let name = if output.stderr.contains("node-1 exited") { "node-1" } else { "node-2" };
    assert!(
        output.stderr.contains("  | error: invalid value 'much' for '--segment-bytes"),
        "{}",
        output.stderr
    );
    let log = path.join(format!("{name}.log"));
    assert!(output.stderr.contains(log.to_str().unwrap()), "{}", output.stderr);
    assert!(std::fs::read_to_string(log).unwrap().contains("invalid value"));
    assert!(output.stdout.is_empty());
    assert!(!path.join("node-3.log").exists(), "no further nodes start after a node has exited");
}

/// Starts a server that stops when its standard input is closed.
fn start_with_pipe(dir: &Path) -> Server {
    let path = dir.to_str().unwrap();
    let mut command =
        varve(&["server", "--bootstrap", "--data-dir", path, "--rpc-port", "0", "--stop-with-stdin"]);
    Server::start_command(command.stdin(Stdio::piped()))
}

#[test]
fn a_signal_and_a_closed_standard_input_stop_a_server_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_pipe(dir.path());
    server.process.signal("TERM");
    server.process.end_stdin();
    assert_eq!(server.process.wait().code(), Some(0));
}

#[test]
fn a_server_can_stop_when_its_standard_input_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with_pipe(dir.path());
    server.produce(&["events"], b"a\n");
    server.process.end_stdin();
    assert_eq!(server.process.wait().code(), Some(0));
    let server = Server::start(dir.path());
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "a\n");
}
