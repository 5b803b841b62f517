//! Servers that are killed or stopped while clients produce.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::support::{Process, Server, free_port, run, wait_until};

/// Lines of the produced file, which has about 30 MB.
const LINES: usize = 250_000;
/// Records after which the server is killed, long before the end of the file.
const KILL_AFTER_RECORDS: u64 = 20_000;

#[test]
fn acknowledged_records_survive_a_killed_server() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let (file, text) = lines_file(dir.path());
    let mut server = Server::start(&data);

    let mut command = server.varve(&["produce", "events", "-o", "json", "--timeout", "10s"]);
    // Standard input stays open, so that the command cannot end before the signal.
    command.arg(&file).arg("-").stdin(Stdio::piped()).stderr(Stdio::null()).stdout(Stdio::piped());
    let mut produce = Process::spawn(&mut command);
    let stdout = produce.stdout();
    wait_until("the file is being produced", || server.end_offset("events") >= KILL_AFTER_RECORDS);
    server.process.kill();
    // After the first signal, the command waits for the server until `--timeout`.
    produce.signal("INT");
    assert_eq!(produce.wait().code(), Some(130));
    let summary: Vec<u8> = stdout.iter().flatten().collect();
    let summary: serde_json::Value = serde_json::from_slice(&summary).unwrap();
    let acknowledged = usize::try_from(summary["records"].as_u64().unwrap()).unwrap();
    assert_eq!(summary["interrupted"], true);

    let server = Server::start(&data);
    let stored = consumed(&server, dir.path());
    assert!(text.starts_with(&stored), "the stored records are not a prefix of the sent ones");
    let stored_lines = stored.iter().filter(|byte| **byte == b'\n').count();
    assert!(stored_lines >= acknowledged, "{stored_lines} of {acknowledged} acknowledged records are left");
    assert!(stored_lines as u64 >= KILL_AFTER_RECORDS, "only {stored_lines} records are left");
}

#[test]
fn produce_survives_a_server_restart_without_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let (file, text) = lines_file(dir.path());
    // Other sockets could take an ephemeral port while the server is down.
    let port = free_port(Ipv4Addr::LOCALHOST).to_string();
    let mut server = Server::start_with(&data, &["--rpc-port", &port]);

    let mut command = server.varve(&["produce", "events", "-o", "json", "--timeout", "100s"]);
    command.arg(&file).stderr(Stdio::null()).stdout(Stdio::piped());
    let mut produce = Process::spawn(&mut command);
    let stdout = produce.stdout();
    wait_until("the file is being produced", || server.end_offset("events") >= KILL_AFTER_RECORDS);
    server.process.kill();
    let server = Server::start_with(&data, &["--rpc-port", &port]);
    assert_eq!(produce.wait().code(), Some(0));
    let summary: Vec<u8> = stdout.iter().flatten().collect();
    let summary: serde_json::Value = serde_json::from_slice(&summary).unwrap();
    assert_eq!(summary["records"], LINES);
    assert!(consumed(&server, dir.path()) == text, "the stored records differ from the sent ones");
}

#[test]
fn a_stopped_server_exits_with_0_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..3 {
        let server = Server::start(dir.path());
        server.produce(&["events"], format!("{round}\n").as_bytes());
        server.stop();
    }
    let server = Server::start(dir.path());
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "0\n1\n2\n");
    assert_eq!(server.ready["node_id"], 1);
}

fn lines_file(dir: &Path) -> (PathBuf, Vec<u8>) {
    let line = |number: usize| format!("{number:09} {}\n", "x".repeat(number % 200));
    let text: String = (0..LINES).map(line).collect();
    let file = dir.join("lines");
    std::fs::write(&file, &text).unwrap();
    (file, text.into_bytes())
}

fn consumed(server: &Server, dir: &Path) -> Vec<u8> {
    let path = dir.join("consumed");
    let mut command = server.varve(&["consume", "events"]);
    let mut process = Process::spawn(command.stdout(File::create(&path).unwrap()));
    assert_eq!(process.wait().code(), Some(0));
    std::fs::read(path).unwrap()
}

#[test]
fn a_data_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let data = dir.path().to_str().unwrap();
    let again = run(&mut server.varve(&["server", "--data-dir", data, "--rpc-port", "0"]));
    again.fails(6, data);
    server.run(&["health"]).ok();
}
