//! The errors of `docs/errors.md` that commands can cause on a single server. Each says what happened, and what to do
//! next.
//!
//! Other tests cause those of TLS (`tls`), users (`users`), damaged data (`verify`), full disks (`faults`), unreachable
//! servers and large records (`exit_codes`), and servers without a cluster (`cluster`).

use std::process::Stdio;

use crate::pki::{NEW, Pki};
use crate::support::{Process, Server, run_with_input, varve, wait_until};

/// A command, its exit code, what its error contains, and what the user can do next.
type Case<'a> = (&'a [&'a str], i32, &'a str, &'a str);

#[track_caller]
fn check(server: &Server, cases: &[Case<'_>]) {
    for (args, code, error, next_step) in cases {
        let failed = run_with_input(&mut server.varve(args), b"a\n").fails(*code, error);
        assert!(failed.stderr.contains(next_step), "{args:?}: {next_step:?} is not in {}", failed.stderr);
    }
}

#[test]
fn errors_about_topics_and_records_say_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--rpc-port", "0", "--auto-create-topics=false"]);
    server.run(&["topic", "create", "events"]).ok();
    for line in [b"a\n", b"b\n", b"c\n"] {
        server.produce(&["events"], line);
    }
    server.run(&["topic", "trim", "events", "--before", "2", "--yes"]).ok();
    check(
        &server,
        &[
            (&["topic", "create", "events"], 6, "TOPIC_EXISTS", "`varve topic alter` changes"),
            (&["topic", "create", "a", "--segment-bytes", "1"], 2, "INVALID_REQUEST", "segment_bytes: use "),
            (&["topic", "create", "a", "-p", "1000000"], 6, "QUOTA", "use fewer partitions"),
            (&["topic", "create", "__groups"], 2, "INVALID_TOPIC_NAME", "it cannot be created"),
            (&["topic", "describe", "event"], 5, "topic event does not exist", "did you mean events?"),
            (&["topic", "delete", "evnets", "-y"], 5, "topic evnets does not exist", "did you mean events?"),
            (&["produce", "nothing"], 5, "topic nothing does not exist", "`varve topic create` creates one"),
            (
                &["topic", "trim", "events", "-P", "7", "--before", "0", "-y"],
                5,
                "PARTITION_NOT_FOUND",
                "adds part",
            ),
            (
                &["topic", "trim", "events", "--before", "9", "-y"],
                7,
                "OFFSET_BEYOND_TAIL",
                "--before 3 deletes all",
            ),
            (&["produce", "events", "-P", "7"], 5, "partition 7", "adds partitions"),
            (&["produce", "events", "/nowhere"], 5, "cannot read /nowhere: no such file", "standard input"),
            (&["consume", "events", "-P", "7"], 5, "no partition 7", "it has 1 partition, numbered from 0"),
            (&["consume", "events", "--from", "0"], 7, "the log starts at 2", "hint: use --from start"),
            (&["consume", "events", "--from", "9"], 7, "OFFSET_BEYOND_TAIL", "hint: use --from end"),
        ],
    );
}

#[test]
fn errors_about_the_cluster_say_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--rpc-port", "0", "--node-name", "node-1"]);
    server.run(&["topic", "create", "events"]).ok();
    let transfer = ["cluster", "transfer-leadership"];
    check(
        &server,
        &[
            (&["cluster", "init"], 6, "CLUSTER_EXISTS", "`varve cluster info` shows the cluster"),
            (&["cluster", "decommission", "1"], 6, "CHANGE_REFUSED", "add another node first"),
            (
                &["cluster", "decommission", "9"],
                5,
                "no server 9",
                "`varve cluster members` lists the servers",
            ),
            (&["cluster", "decommission", "node-2"], 5, "no server node-2", "did you mean node-1?"),
            (&[&transfer[..], &["events", "0"]].concat(), 6, "CHANGE_REFUSED", "start a server"),
            (&[&transfer[..], &["events", "0", "--to", "9"]].concat(), 5, "no server 9", "lists the servers"),
            (&[&transfer[..], &["events", "9"]].concat(), 5, "partition 9", "adds partitions"),
            (&[&transfer[..], &["evnets", "0"]].concat(), 5, "topic evnets does not", "did you mean events?"),
        ],
    );
}

#[test]
fn errors_about_consumer_groups_say_what_to_do() {
    let server = Server::temporary();
    server.produce(&["events"], b"a\n");
    let mut member = server.varve(&["consume", "events", "--group", "readers"]);
    let mut member = Process::spawn(member.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the member has joined", || {
        let group = server.run(&["group", "describe", "readers", "-o", "json"]);
        group.code == Some(0) && group.json()["members"].as_array().is_some_and(|members| members.len() == 1)
    });
    let stop = "stop its members first; `varve group describe readers` shows them";
    check(
        &server,
        &[
            (&["group", "delete", "readers"], 6, "GROUP_NOT_EMPTY", stop),
            (
                &["group", "reset", "readers", "--topic", "events", "--to", "start"],
                6,
                "GROUP_NOT_EMPTY",
                stop,
            ),
            (&["group", "describe", "reader"], 5, "GROUP_NOT_FOUND", "did you mean readers?"),
            (&["group", "delete", "nothing"], 5, "GROUP_NOT_FOUND", "`varve group list` lists"),
        ],
    );
    member.signal("INT");
    assert_eq!(member.wait().code(), Some(130));
}

#[test]
fn errors_about_permissions_say_what_to_do() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    server.run(&["topic", "create", "events"]).ok();
    pki.issue_client("nobody", NEW);
    let denied = |args: &[&str], rule: &str| {
        let mut command = varve(args);
        command.args(["--server", &server.address]).args(pki.flags("nobody"));
        let denied = run_with_input(&mut command, b"a\n").fails(4, "PERMISSION_DENIED");
        assert!(denied.stderr.contains(rule), "{args:?}: {rule:?} is not in {}", denied.stderr);
    };
    denied(&["topic", "create", "a"], "such as `p, nobody, a, create`");
    denied(&["consume", "events"], "such as `p, nobody, events, describe`, or one with produce or consume");
    denied(&["user", "list"], "such as `p, nobody, *, admin`");
}
