//! Exit codes and error messages.

use std::io::Write;
use std::net::TcpListener;
use std::thread;

use crate::support::{Server, run, run_with_input, varve};

/// An address without a server: the port is reserved (RFC 6335).
const UNUSED_ADDRESS: &str = "varve://127.0.0.1:1";

#[test]
fn usage_errors_exit_with_2() {
    for args in [
        &["produce"][..],
        &["consum", "events"],
        &["consume", "a/b"],
        &["consume", "events", "--from", "first"],
        &["consume", "events", "--until", "-5"],
        &["consume", "events", "-o", "xml"],
        &["consume", "events", "--follow", "-o", "json"],
        &["consume", "events", "--print-key", "-o", "jsonl"],
        &["produce", "events", "--header", "nothing"],
        &["produce", "events", "--delimiter", ""],
        &["topic", "alter", "events"],
        &["topic", "delete", "events"],
        &["health", "--server", "foo://x"],
        &["health", "--timeout", "0"],
        &["health", "--context", "a", "--no-context"],
        &["topic", "create", "events", "--replication-factor", "8"],
        &["topic", "alter", "events", "--replication-factor", "0"],
        &["cluster", "transfer-leadership"],
        &["cluster", "transfer-leadership", "events"],
        &["cluster", "transfer-leadership", "events", "0", "--controller"],
        &["cluster", "recover-partition", "events", "0", "--recreate"],
        &["cluster", "recover-partition", "--all"],
        &["cluster", "recover-partition", "events", "0", "--all", "--accept-data-loss"],
        &["cluster", "recover", "--lost", "node-1"],
        &["cluster", "decommission"],
        &["cluster", "decommission", "1", "--cancel", "--wait"],
        &["cluster", "maintenance", "1"],
        &["cluster", "maintenance", "1", "--for", "4h", "--cancel"],
        &["cluster", "health", "--wait=soon"],
        &["cluster", "init", "--server", "varve://a:1,b:1"],
        &["context", "create", "a b", "--server", "varve://a"],
        &["context", "create", "a", "--server", "foo://a"],
        &["context", "use"],
    ] {
        let finished = run(&mut varve(args));
        assert_eq!(finished.code, Some(2), "{args:?}: {}", finished.stderr);
        assert!(finished.stderr.starts_with("error: "), "{args:?}: {}", finished.stderr);
        assert!(finished.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn an_unreachable_server_exits_with_3() {
    for command in [
        &["health"][..],
        &["consume", "events"],
        &["produce", "events"],
        &["topic", "list"],
        &["bench"],
        &["cluster", "info"],
        &["cluster", "members"],
        &["cluster", "health"],
        &["cluster", "health", "--wait=300ms"],
        &["cluster", "transfer-leadership", "events", "0"],
        &["cluster", "recover"],
        &["cluster", "decommission", "1"],
        &["cluster", "init"],
    ] {
        let finished = run(varve(command).args(["--server", UNUSED_ADDRESS])).fails(3, UNUSED_ADDRESS);
        assert!(finished.stderr.contains("hint: start a cluster with"), "{}", finished.stderr);
    }
}

#[test]
fn the_port_of_another_program_exits_with_3() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // A web server without HTTP/2. The thread ends with the process.
    thread::spawn(move || {
        for stream in listener.incoming() {
            // Fails if the client has closed the connection.
            let _ = stream.unwrap().write_all(b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n");
        }
    });
    // The commands must not wait until the timeout.
    for command in [["health", "--timeout", "1h"], ["consume", "events", "--timeout=1h"]] {
        let finished = run(varve(&command).args(["--server", &address])).fails(3, &address);
        assert!(finished.stderr.contains("check the address"), "{}", finished.stderr);
    }
}

#[test]
fn a_server_that_cannot_start_exits_with_6() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let empty = dir.path().join("empty").to_str().unwrap().to_owned();
    let start = run(&mut varve(&["server", "--data-dir", &empty, "--rpc-port", "0"]));
    assert!(start.fails(6, &empty).stderr.contains("--bootstrap"));

    let server = Server::start(&data);
    let in_use = ["server", "--bootstrap", "--data-dir", &empty, "--rpc-port", server.port()];
    assert!(run(&mut varve(&in_use)).fails(6, "the port is in use").stderr.contains("--rpc-port"));
    let ops_addr = format!("127.0.0.1:{}", server.port());
    let ops_in_use =
        ["server", "--bootstrap", "--data-dir", &empty, "--rpc-port", "0", "--ops-addr", &ops_addr];
    assert!(run(&mut varve(&ops_in_use)).fails(6, "the port is in use").stderr.contains("--ops-addr"));
}

#[test]
fn an_idle_timeout_exits_with_8() {
    let server = Server::temporary();
    server.produce(&["events"], b"a\n");
    // The timeout also applies while the command waits for the first record.
    let idle = server.run(&["consume", "events", "--follow", "--idle-timeout", "5s"]);
    assert_eq!(idle.fails(8, "had no new record").text(), "a\n");
}

#[test]
fn other_errors_exit_with_1() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let data = dir.path().to_str().unwrap();
    server.run(&["produce", "events", data]).fails(1, "it is a directory");
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let file = file.to_str().unwrap();
    let on_file = run(&mut varve(&["server", "--data-dir", file, "--bootstrap", "--rpc-port", "0"]));
    on_file.fails(1, &format!("data directory {file} is a file"));
    let below = format!("{file}/data");
    let below_file = run(&mut varve(&["server", "--data-dir", &below, "--bootstrap", "--rpc-port", "0"]));
    let below_file = below_file.fails(1, "not a directory");
    assert!(below_file.stderr.contains("hint: check the path in --data-dir"), "{}", below_file.stderr);

    let input = [&b"fine\n"[..], &vec![b'x'; 2 * 1024 * 1024], b"\n"].concat();
    let large = run_with_input(&mut server.varve(&["produce", "events"]), &input);
    large.fails(1, "line 2 of standard input is too large: 2.0 MiB; the limit is 1.0 MiB");
    let by_one = run_with_input(&mut server.varve(&["produce", "events"]), &vec![b'x'; 1024 * 1024 + 1]);
    by_one.fails(1, "line 1 of standard input is too large: 1048577 bytes; the limit is 1048576 bytes");
    let input = vec![b'x'; 9 * 1024 * 1024];
    let huge = run_with_input(&mut server.varve(&["produce", "events"]), &input);
    huge.fails(1, "line 1 of standard input is too large");
    let json = b"{\"value\": \"a\"}\n{\"vlaue\": \"b\"}\n";
    let misspelled = run_with_input(&mut server.varve(&["produce", "events", "--format", "json"]), json);
    misspelled.fails(1, "line 2 of standard input is not a valid record: unknown field `vlaue`");
}
