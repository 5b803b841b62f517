//! `varve user`.

use std::process::{Command, Stdio};

use crate::pki::{NEW, Pki};
use crate::support::{Process, Server, run, run_with_input, varve, wait_until};

#[test]
fn users_are_created_listed_and_deleted() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    let file = dir.path().join("password");
    std::fs::write(&file, "correct horse\n").unwrap();
    let file = file.to_str().unwrap();

    let created = server.run(&["user", "create", "billing", "--password-file", file]).ok();
    assert_eq!((created.text(), created.stderr.as_str()), ("", "created user billing\n"));
    let generated = server.run(&["user", "create", "audit", "--generate"]).ok();
    assert_eq!(generated.text().trim_end().len(), 32, "{}", generated.text());
    let exists = server.run(&["user", "create", "audit", "--generate"]).fails(6, "USER_EXISTS");
    assert!(exists.stdout.is_empty(), "a password that was not set must not be printed");
    assert!(exists.stderr.contains("hint: add --replace"), "{}", exists.stderr);
    let from_stdin = ["user", "create", "audit", "--replace", "--password-file", "-"];
    run_with_input(&mut server.varve(&from_stdin), b"secret").ok();

    assert_eq!(server.run(&["user", "list", "-o", "raw"]).ok().text(), "audit\nbilling\n");
    let users = server.run(&["user", "list", "-o", "json"]).ok().json();
    assert_eq!(users[1]["user"], "billing");
    assert!(users[1]["password_set_at"].as_str().unwrap().ends_with('Z'), "{users}");
    assert!(server.run(&["user", "list"]).ok().text().starts_with("USER     PASSWORD SET\naudit    20"));

    let unknown = server.run(&["user", "delete", "biling"]).fails(5, "USER_NOT_FOUND");
    assert!(unknown.stderr.contains("did you mean billing? `varve user list`"), "{}", unknown.stderr);
    server.run(&["user", "delete", "billing"]).ok();
    assert_eq!(server.run(&["user", "list", "-o", "raw"]).ok().text(), "audit\n");
}

#[test]
fn commands_log_in_as_the_user_of_a_context() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    let generated = server.run(&["user", "create", "root", "--generate"]).ok();
    let config = tempfile::tempdir().unwrap();
    let with_password = |password: &str, args: &[&str]| {
        run(varve(args).env("XDG_CONFIG_HOME", config.path()).env("VARVE_PASSWORD", password))
    };
    let ca = pki.path("ca.pem");
    let create = ["context", "create", "a", "--use", "--server", &server.address, "--user", "root"];
    with_password("", &[&create[..], &["--tls-ca-file", ca.to_str().unwrap()]].concat()).ok();

    let list = ["user", "list", "-o", "raw"];
    assert_eq!(with_password(generated.text().trim_end(), &list).ok().text(), "root\n");
    with_password("wrong", &list).fails(4, "the user does not exist, or the password is wrong");
    with_password("", &list).fails(2, "set VARVE_PASSWORD");
}

#[test]
fn invalid_users_are_refused() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    server.run(&["user", "create", "varve://x", "--generate"]).fails(2, "it looks like a URI");
    let umlaut =
        run_with_input(&mut server.varve(&["user", "create", "a", "--password-file", "-"]), "ä".as_bytes());
    umlaut.fails(2, "use 1 to 256 letters");
    server.run(&["user", "create", "a", "--password-file", "/nowhere"]).fails(5, "cannot read /nowhere");
    server
        .run(&["user", "create", "a", "--password-file", "-", "--generate"])
        .fails(2, "cannot be used with");
    let silent = server.run(&["user", "create", "a"]).fails(2, "requires a password");
    assert!(silent.stderr.contains("hint: use --password-file FILE, or --generate"), "{}", silent.stderr);
    assert_eq!(server.run(&["user", "list", "-o", "raw"]).ok().text(), "");

    pki.issue_client("nobody", NEW);
    let mut denied = varve(&["user", "create", "a", "--generate", "--server", &server.address]);
    run(denied.args(pki.flags("nobody"))).fails(4, "\"nobody\" may not admin");
}

#[test]
fn an_interrupted_password_prompt_restores_the_terminal() {
    if Command::new("script").arg("--version").output().is_err() {
        eprintln!("skipped: `script` is not installed");
        return;
    }
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_secured(dir.path(), &pki);
    // `script` runs the commands on a terminal, and writes what the terminal shows to a file.
    let screen = dir.path().join("screen");
    let shown = || String::from_utf8_lossy(&std::fs::read(&screen).unwrap_or_default()).into_owned();
    let commands =
        format!("trap : INT; {} user create billing; echo code $?; stty -a", env!("CARGO_BIN_EXE_varve"));
    let mut script = Command::new("script");
    script.args(["-q", "-f", "-c", &commands]).arg(&screen);
    script.env("SHELL", "/bin/sh").env("VARVE_SERVER", &server.address).envs(pki.variables("root"));
    let mut script = Process::spawn(script.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the command asks for a password", || shown().contains("password for billing: "));
    // Ctrl-C.
    script.write_stdin(b"\x03");
    assert!(script.wait().success());
    let shown = shown();
    assert!(shown.contains("\ncode 130"), "{shown}");
    assert!(shown.contains("icanon") && !shown.contains("-echo "), "{shown}");
}

#[test]
fn a_cluster_without_tls_has_no_users() {
    let server = Server::temporary();
    server.run(&["user", "create", "a", "--generate"]).fails(6, "users need a cluster with TLS");
    server.run(&["user", "list"]).fails(6, "users need a server with TLS");
    server.run(&["user", "delete", "a"]).fails(6, "users need a server with TLS");
}
