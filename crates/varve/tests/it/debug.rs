//! `varve debug`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::pki::Pki;
use crate::support::{Server, mode, run, varve};

#[test]
fn the_log_level_of_a_running_server_can_change() {
    let server = Server::temporary();
    assert!(server.run(&["debug", "log-level"]).ok().text().ends_with(": info\n"));
    let changed = server.run(&["debug", "log-level", "info,varve_server=debug"]).ok();
    assert!(changed.text().ends_with(": info,varve_server=debug (before: info)\n"), "{}", changed.text());
    server.run(&["debug", "log-level", "varve=loud"]).fails(2, "invalid filter");
    server.run(&["debug", "log-level", "--node", "nobody"]).fails(5, "the cluster has no server nobody");
    assert!(server.run(&["debug", "log-level"]).ok().text().ends_with(": info,varve_server=debug\n"));
}

#[test]
fn requests_are_logged_on_demand() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"));
    server.run(&["topic", "create", "events"]).ok();
    server.run(&["debug", "log-level", "info,varve::requests=debug"]).ok();
    server.run(&["topic", "delete", "events", "--yes"]).ok();
    // Kafka's `Metadata`, version 1, for all topics.
    let mut kafka = TcpStream::connect(format!("127.0.0.1:{}", server.port())).unwrap();
    kafka.write_all(b"\0\0\0\x0e\0\x03\0\x01\0\0\0\0\xff\xff\xff\xff\xff\xff").unwrap();
    kafka.read_exact(&mut [0; 4]).unwrap();

    let bundle = dir.path().join("bundle.tar.gz");
    server.run(&["debug", "bundle", "--file", bundle.to_str().unwrap()]).ok();
    let files = run(Command::new("tar").arg("xzOf").arg(&bundle)).ok();
    let requests: Vec<&str> =
        files.text().lines().filter(|line| line.contains(r#""message":"request""#)).collect();
    let is_logged = |text: &str| requests.iter().any(|line| line.contains(text));
    assert!(is_logged(r#"ClusterService/DeleteTopic","caller":"a client at 127.0.0.1:"#), "{requests:?}");
    assert!(
        is_logged(&format!(r#""kafka/Metadata","caller":"a client at {}""#, kafka.local_addr().unwrap())),
        "{requests:?}"
    );
    assert!(!is_logged("CreateTopic"), "{requests:?}");
}

/// For example through a forwarded port.
#[test]
fn a_single_server_is_reached_at_another_address_than_it_advertises() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["--rpc-port", "0", "--advertise-addr", "127.0.0.1:1"];
    let server = Server::start_with(dir.path(), &args);
    assert_eq!(server.run(&["cluster", "members", "-o", "raw"]).ok().text(), "127.0.0.1:1\n");
    assert!(server.run(&["debug", "log-level"]).ok().text().ends_with(": info\n"));
}

#[test]
fn a_bundle_has_diagnostics_and_no_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"));
    server.produce(&["events"], b"a secret record\n");
    let bundle = dir.path().join("bundle.tar.gz");
    let path = bundle.to_str().unwrap();
    assert_eq!(server.run(&["debug", "bundle", "--file", path]).ok().text().trim(), path);
    assert_eq!(mode(&bundle), 0o600);
    server.run(&["debug", "bundle", "--file", path]).fails(1, "cannot write");
    let out = dir.path().join("out");
    std::fs::create_dir(&out).unwrap();
    let unpacked = Command::new("tar").arg("xzf").arg(&bundle).arg("-C").arg(&out).status();
    assert!(unpacked.unwrap().success());
    let folder = std::fs::read_dir(&out)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.is_dir())
        .unwrap();
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    assert!(read("replicas.json").contains("\"topic\": \"events\""));
    assert!(read("settings.yaml").contains("data-dir: "));
    assert!(read("metrics.txt").contains("varve_produce_records_total 1\n"));
    assert!(read("log.txt").contains("node started"));
    assert!(read("files.tsv").contains("\tpartitions/"));
    assert!(read("server.json").contains("\"check\": \"started\""));
    let all = run(Command::new("grep").arg("-r").arg("a secret record").arg(&out));
    assert_eq!(all.code, Some(1), "the bundle contains records: {}", all.text());
}

#[test]
fn debug_commands_require_the_right_to_administer() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new();
    pki.issue_client("nobody", Duration::ZERO);
    pki.allow("p, root, *, *\np, nobody, *, describe\n");
    let server = Server::start_secured(&dir.path().join("data"), &pki);
    let path = dir.path().join("bundle.tar.gz");
    for command in [&["log-level", "debug"][..], &["bundle", "-f", path.to_str().unwrap()], &["profile"]] {
        let mut denied = varve(&["debug"]);
        denied.args(command).env("VARVE_SERVER", &server.address).envs(pki.variables("nobody"));
        run(&mut denied).fails(4, "PERMISSION_DENIED");
        // Not a profile, which takes 10 s.
        let allowed: &[&str] = if command[0] == "profile" { &["log-level"] } else { command };
        run(server.varve(&["debug"]).args(allowed)).ok();
        drop(std::fs::remove_file(&path));
    }
    assert!(!path.exists());
}

#[cfg(not(feature = "cpu-profile"))]
#[test]
fn a_server_without_cpu_profiles_says_how_to_get_them() {
    let server = Server::temporary();
    let failed = server.run(&["debug", "profile"]).fails(1, "build it with `--features cpu-profile`");
    assert!(!failed.stderr.contains("hint: "), "{}", failed.stderr);
}

#[cfg(feature = "cpu-profile")]
#[test]
fn a_running_server_can_be_profiled() {
    use std::process::Stdio;

    use crate::support::{Process, wait_until};

    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let lines = dir.path().join("lines");
    std::fs::write(&lines, "a line\n".repeat(200_000)).unwrap();
    // Repeated, because a profile of an idle server can be empty.
    let mut produce = server.varve(&["produce", "events"]);
    produce.arg(&lines).stdout(Stdio::null()).stderr(Stdio::null());
    let mut seen = String::new();
    wait_until("the profile has a stack", || {
        let _producing = Process::spawn(&mut produce);
        let profile = server.run(&["debug", "profile", "--seconds", "1", "--frequency", "500"]).ok();
        seen = profile.text().to_owned();
        !seen.is_empty()
    });
    for line in seen.lines() {
        let (stack, count) = line.rsplit_once(' ').unwrap();
        assert!(!stack.is_empty() && count.parse::<u32>().is_ok(), "{line}");
    }
    server.run(&["debug", "profile", "--seconds", "0"]).fails(2, "--seconds");
}
