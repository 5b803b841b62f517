//! Contexts, and the cluster that a command connects to.

use std::path::Path;
use std::process::Command;

use crate::support::{Server, run, varve};

/// A command of a user with this home directory.
fn at_home(home: &Path, args: &[&str]) -> Command {
    let mut command = varve(args);
    command.env_remove("XDG_CONFIG_HOME").env("HOME", home);
    command
}

#[test]
fn contexts_are_created_selected_and_deleted() {
    let home = tempfile::tempdir().unwrap();
    let varve = |args: &[&str]| run(&mut at_home(home.path(), args));
    assert_eq!(varve(&["context", "list"]).ok().text(), "NAME  SELECTED  SERVER  CERTIFICATE\n");
    varve(&["context", "show"]).fails(5, "no context is selected");
    let created = varve(&["context", "create", "prod", "--server", "a,b:1"]).ok();
    assert_eq!(created.stderr, "created context prod; `varve context use prod` selects it\n");
    varve(&["context", "create", "test", "--server", "varve://c:1", "--use"]).ok();
    varve(&["context", "create", "prod", "--server", "c:1"]).fails(6, "context prod already exists");
    let list = varve(&["context", "list"]).ok();
    let expected = [
        "NAME  SELECTED  SERVER              CERTIFICATE",
        "prod            varve://a:8400,b:1",
        "test  *         varve://c:1",
    ];
    assert_eq!(list.text().lines().collect::<Vec<_>>(), expected);
    assert_eq!(varve(&["context", "list", "-o", "raw"]).ok().text(), "prod\ntest\n");
    assert_eq!(varve(&["context", "show", "-o", "json"]).ok().json()["name"], "test");

    varve(&["context", "use", "prod"]).ok();
    assert_eq!(
        varve(&["context", "show"]).ok().text(),
        "context prod (selected)\nserver  varve://a:8400,b:1\n"
    );
    let misspelled = varve(&["context", "use", "pord"]).fails(5, "context pord does not exist");
    assert!(misspelled.stderr.contains("did you mean prod?"), "{}", misspelled.stderr);
    varve(&["context", "delete", "prod"]).ok();
    varve(&["context", "show"]).fails(5, "no context is selected");
    varve(&["context", "delete", "prod"]).fails(5, "context prod does not exist");
}

#[test]
fn flags_replace_variables_and_both_replace_the_context() {
    let home = tempfile::tempdir().unwrap();
    let server = Server::temporary();
    let unused = |port: u16| format!("varve://127.0.0.1:{port}");
    let health = |args: &[&str]| at_home(home.path(), &[&["health"], args].concat());
    run(&mut at_home(home.path(), &["context", "create", "good", "--server", &server.address])).ok();
    run(&mut at_home(home.path(), &["context", "create", "bad", "--server", &unused(1), "--use"])).ok();

    let of_context = run(&mut health(&[])).fails(3, "varve://127.0.0.1:1 (context bad)");
    assert!(of_context.stderr.contains("--context"), "{}", of_context.stderr);
    run(&mut health(&["--context", "good"])).ok();
    run(health(&["--context", "good"]).env("VARVE_SERVER", unused(2))).ok();
    run(health(&[]).env("VARVE_SERVER", &server.address)).ok();
    run(health(&[]).env("VARVE_SERVER", "")).fails(3, "(context bad)");
    run(health(&["--server", &unused(3)]).env("VARVE_SERVER", &server.address)).fails(3, "127.0.0.1:3");
    run(&mut health(&["--context", "worse"])).fails(5, "context worse does not exist");
    let noted = run(at_home(home.path(), &["context", "use", "good"]).env("VARVE_SERVER", unused(2))).ok();
    assert!(noted.stderr.contains("VARVE_SERVER is set"), "{}", noted.stderr);
    run(&mut health(&[])).ok();
}

#[test]
fn commands_work_without_a_home_directory() {
    let server = Server::temporary();
    let without_home = |args: &[&str]| {
        let mut command = varve(args);
        command.env_remove("XDG_CONFIG_HOME").env_remove("HOME");
        command
    };
    run(&mut without_home(&["health", "--server", &server.address])).ok();
    run(&mut without_home(&["context", "list"])).fails(1, "there is no directory for contexts");
}
