//! TLS and access control, and their error messages.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::pki::{EXPIRED, NEW, Pki};
use crate::support::{Server, run, run_with_input, varve, wait_until};

/// A command of a client with this certificate.
fn varve_as(pki: &Pki, name: &str, server: &Server, args: &[&str]) -> Command {
    let mut command = varve(args);
    command.args(["--server", &server.address]).args(pki.flags(name));
    command
}

#[test]
fn a_server_with_tls_enforces_its_policy() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    pki.issue_client("nobody", NEW);
    let server = Server::start_secured(dir.path(), &pki);
    server.run(&["health"]).ok();
    server.produce(&["events"], b"a\n");
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "a\n");
    run(&mut varve_as(&pki, "root", &server, &["cluster", "health", "--wait"])).ok();

    let denied = run(&mut varve_as(&pki, "nobody", &server, &["consume", "events"]));
    let denied = denied.fails(4, "\"nobody\" may not");
    assert!(denied.stderr.contains("PERMISSION_DENIED"), "{}", denied.stderr);
    assert!(denied.stderr.contains("nor consume it"), "{}", denied.stderr);
    run_with_input(&mut varve_as(&pki, "nobody", &server, &["produce", "events"]), b"b\n").fails(4, "nobody");

    pki.allow("p, root, *, *\np, nobody, events, consume\n");
    server.process.signal("HUP");
    wait_until("the new policy is in use", || {
        run(&mut varve_as(&pki, "nobody", &server, &["consume", "events"])).code == Some(0)
    });
}

#[test]
fn tls_errors_are_explained_and_exit_with_4() {
    let pki = Pki::new();
    let other = Pki::named("another CA");
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    let topics =
        |pki: &Pki, name| run(varve_as(pki, name, &server, &["topic", "list"]).args(["--timeout", "1m"]));
    topics(&pki, "root").ok();

    // The client checks the server certificate first.
    let untrusted = topics(&other, "root").fails(4, "issued by an unknown CA");
    assert!(untrusted.stderr.contains("in --tls-ca-file"), "{}", untrusted.stderr);
    let mut flags = other.flags("root");
    pki.path("ca.pem").to_str().unwrap().clone_into(&mut flags[1]);
    let refused = run(varve(&["topic", "list", "--server", &server.address]).args(flags));
    let refused = refused.fails(4, "it does not trust the CA of the local");
    assert!(refused.stderr.contains("with --tls-cert-file and --tls-key-file"), "{}", refused.stderr);

    pki.issue_client("late", EXPIRED);
    topics(&pki, "late").fails(4, "the local certificate has expired");
    let clear = run(varve(&["topic", "list"]).args(["--server", &server.address]));
    let clear = clear.fails(4, "requires TLS, but the client connected without it");
    assert!(clear.stderr.contains("--tls-ca-file, --tls-cert-file and --tls-key-file"), "{}", clear.stderr);

    let open = tempfile::tempdir().unwrap();
    let open = Server::start(open.path());
    let none = run(&mut varve_as(&pki, "root", &open, &["health"])).fails(4, "does not use TLS");
    assert!(none.stderr.contains("remove the --tls flags"), "{}", none.stderr);
}

#[test]
fn a_server_certificate_must_have_the_requested_name() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    pki.issue_server(&["varve.example"], NEW);
    let server = Server::start_secured(dir.path(), &pki);
    let mismatch = server.run(&["topic", "list"]).fails(4, "varve.example");
    assert!(mismatch.stderr.contains("--tls-server-name"), "{}", mismatch.stderr);
    server.run(&["topic", "list", "--tls-server-name", "varve.example"]).ok();
    run(server.varve(&["topic", "list"]).env("VARVE_TLS_SERVER_NAME", "varve.example")).ok();
}

#[test]
fn an_expired_server_certificate_is_refused_until_it_is_renewed() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    pki.issue_server(&["127.0.0.1"], EXPIRED);
    let server = Server::start_secured(dir.path(), &pki);
    server.run(&["topic", "list"]).fails(4, "it has expired");
    pki.issue_server(&["127.0.0.1"], NEW);
    server.process.signal("HUP");
    wait_until("the new certificate is in use", || server.run(&["topic", "list"]).code == Some(0));
}

#[test]
fn a_context_saves_certificates_from_variables() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let home = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    let mut create = varve(&["context", "create", "mine", "--use", "--server", &server.address]);
    run(create.envs(pki.variables("root")).env("XDG_CONFIG_HOME", home.path())).ok();
    run(varve(&["topic", "list"]).env("XDG_CONFIG_HOME", home.path())).ok();
}

#[test]
fn a_context_with_certificates_works_from_any_directory() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let home = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    let at = |directory: &std::path::Path, args: &[&str]| {
        let mut command = varve(args);
        command.env("XDG_CONFIG_HOME", home.path()).current_dir(directory);
        command
    };
    let files = ["--tls-ca-file", "ca.pem", "--tls-cert-file", "root.pem", "--tls-key-file", "root-key.pem"];
    let create = |directory, name| {
        let mut command = at(directory, &["context", "create", name, "--use", "--server", &server.address]);
        run(command.args(files))
    };
    create(home.path(), "nowhere").fails(5, "cannot read");
    create(pki.dir(), "here").ok();
    run(&mut at(dir.path(), &["topic", "list"])).ok();
    let shown = run(&mut at(dir.path(), &["context", "show"])).ok();
    for (what, file) in [("ca     ", "ca.pem"), ("cert   ", "root.pem"), ("key    ", "root-key.pem")] {
        let line = format!("{what} {}", pki.path(file).display());
        assert!(shown.text().contains(&line), "{line:?} is not in {}", shown.text());
    }
    let listed = run(&mut at(dir.path(), &["context", "list"])).ok();
    assert!(listed.text().contains(pki.path("root.pem").to_str().unwrap()), "{}", listed.text());

    // Another address does not change the certificates, whether the context is selected or named.
    let mut away = at(pki.dir(), &["context", "create", "away", "--server", "varve://127.0.0.1:1", "--use"]);
    run(away.args(files)).ok();
    run(&mut at(dir.path(), &["topic", "list"])).fails(3, "varve://127.0.0.1:1 (context away)");
    run(&mut at(dir.path(), &["topic", "list", "--server", &server.address])).ok();
    run(at(dir.path(), &["topic", "list"]).env("VARVE_SERVER", &server.address)).ok();
    run(&mut at(dir.path(), &["context", "use", "--none"])).ok();
    run(&mut at(dir.path(), &["topic", "list", "--context", "away", "--server", &server.address])).ok();
    run(&mut at(dir.path(), &["context", "use", "here"])).ok();
    let open = tempfile::tempdir().unwrap();
    let open = Server::start(open.path());
    let refused = run(&mut at(dir.path(), &["topic", "list", "--server", &open.address]));
    let refused = refused.fails(4, "does not use TLS");
    assert!(refused.stderr.contains("--no-context"), "{}", refused.stderr);
    run(&mut at(dir.path(), &["topic", "list", "--server", &open.address, "--no-context"])).ok();

    // An error names the context only if its certificates are used.
    let elsewhere = ["topic", "list", "--server", "varve://127.0.0.1:1"];
    run(&mut at(pki.dir(), &elsewhere)).fails(3, "127.0.0.1:1 (TLS settings of context here)");
    let own = run(at(pki.dir(), &elsewhere).args(files)).fails(3, "127.0.0.1:1");
    assert!(!own.stderr.contains("context here"), "{}", own.stderr);

    // With the certificate of another client, and the other settings from the context.
    pki.issue_client("nobody", NEW);
    let mut other = at(pki.dir(), &["topic", "create", "events"]);
    other.args(["--tls-cert-file", "nobody.pem", "--tls-key-file", "nobody-key.pem"]);
    run(&mut other).fails(4, "nobody");
    let mut half = at(pki.dir(), &["topic", "list"]);
    run(half.args(["--tls-cert-file", "nobody.pem"])).fails(2, "add --tls-key-file (VARVE_TLS_KEY_FILE)");
    let mut mixed = at(pki.dir(), &["topic", "list"]);
    run(mixed.args(["--tls-cert-file", "nobody.pem", "--tls-key-file", "root-key.pem"]))
        .fails(2, "the key in root-key.pem does not match the certificate in nobody.pem");
}

#[test]
fn a_server_with_invalid_tls_files_does_not_start() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let start = |flag: &str, value: &str| {
        let mut flags = pki.server_flags();
        let at = flags.iter().position(|other| other == flag).unwrap();
        value.clone_into(&mut flags[at + 1]);
        let mut command = varve(&["server", "--bootstrap", "--rpc-port", "0", "--data-dir"]);
        run(command.arg(dir.path().join("data")).args(flags))
    };
    let missing = start("--server-tls-ca-file", "/nowhere.pem").fails(2, "/nowhere.pem");
    assert!(missing.stderr.contains("hint: "), "{}", missing.stderr);
    start("--node-name", "node-2").fails(2, "it belongs to node node-1, and this node is node-2");
    pki.allow("p, root, *, prodcue\n");
    start("--node-name", "node-1").fails(2, "policy.csv, line 1: \"prodcue\" is not an action");
}

/// Number of silent connections.
const CONNECTIONS: usize = 5_000;
/// The server keeps up to this many connections that have not completed a TLS handshake, and some file handles of its
/// own.
const HANDLES_LEFT: usize = 4_096 + 50;
/// Number of file handles that the test needs.
const HANDLES: u64 = CONNECTIONS as u64 + 500;

#[test]
fn silent_connections_do_not_block_other_clients() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if maximum.is_some_and(|maximum| maximum < HANDLES) {
        let _ = writeln!(
            std::io::stderr(),
            "NOT RUN: {CONNECTIONS} connections: the limit of open files is {maximum:?}"
        );
        return;
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    server.produce(&["events"], b"before\n");
    let handles = || std::fs::read_dir(format!("/proc/{}/fd", server.process.id())).unwrap().count();
    let before = handles();
    let address = server.address.trim_start_matches("varve://");
    let mut connections = Vec::new();
    for number in 0..CONNECTIONS {
        let mut one = TcpStream::connect(address).unwrap();
        if number % 2 == 0 {
            // The server can have closed the connection already.
            let _ = one.write_all(b"\x16\x03\x01\x02");
        }
        connections.push(one);
        if number % 1_000 == 999 {
            server.produce(&["events"], b"meanwhile\n");
        }
    }
    assert_eq!(
        server.run(&["consume", "events"]).ok().text(),
        format!("before\n{}", "meanwhile\n".repeat(5))
    );
    wait_until("silent connections beyond the limit are closed", || handles() <= before + HANDLES_LEFT);
    assert_eq!(connections.len(), CONNECTIONS, "the server closed the connections, not the test");
}
