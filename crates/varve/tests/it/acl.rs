//! Access control policies: `varve acl`.

use crate::pki::{NEW, Pki};
use crate::support::{Server, run, varve, write_file};

const BOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../varve-authz/testdata/book");

const POLICY: &str = "\
p, writers, logs-*, produce
p, alice, logs-secret, produce, deny
p, admin, *, *
g, alice, writers
";

#[test]
fn files_of_distributed_services_with_go_work_unchanged() {
    let model = format!("{BOOK}/model.conf");
    let policy = format!("{BOOK}/policy.csv");
    let files = ["--policy-file", &policy, "--model-file", &model];
    let check = |args: &[&str]| run(&mut varve(&[&["acl", "check"], args, &files].concat()));
    let allowed = check(&["root", "default", "produce"]).ok();
    assert_eq!(allowed.text(), format!("allowed: rule {policy}:1: p, root, *, produce\n"));
    let denied =
        check(&["nobody", "default", "produce"]).fails(4, "\"nobody\" may not produce on topic \"default\"");
    assert!(denied.stderr.contains("hint: no rule applies to this subject"), "{}", denied.stderr);
    assert_eq!(denied.text(), format!("denied: no rule of {policy} allows it\n"));
    let denied = check(&["root", "default", "delete"]).fails(4, "may not delete");
    assert!(denied.stderr.contains("hint: `varve acl list \"root\"` lists"), "{}", denied.stderr);
}

#[test]
fn decisions_name_the_deciding_rule() {
    let dir = tempfile::tempdir().unwrap();
    let policy = write_file(dir.path(), "policy.csv", POLICY);
    let check =
        |args: &[&str]| run(&mut varve(&[&["acl", "check", "--policy-file", &policy], args].concat()));
    check(&["alice", "logs-web", "produce"]).ok();
    check(&["admin", "*", "admin"]).ok();
    let denied = check(&["alice", "logs-secret", "produce", "-o", "json"]).fails(4, "may not produce").json();
    assert_eq!((&denied["allowed"], &denied["rule"]["line"]), (&false.into(), &2.into()));
    assert_eq!(denied["rule"]["text"], "p, alice, logs-secret, produce, deny");
    check(&["alice", "logs-web", "prduce"]).fails(2, "prduce");
    check(&["alice", "a/b", "produce"]).fails(2, "use only letters, digits");
}

#[test]
fn the_cluster_is_asked_about_its_policy() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    pki.issue_client("alice", NEW);
    pki.allow("p, root, *, *\np, alice, logs-*, produce\n");
    let server = Server::start_secured(dir.path(), &pki);
    let check = |args: &[&str]| server.run(&[&["acl", "check"], args].concat());
    let allowed = check(&["alice", "logs-web", "produce"]).ok();
    assert!(allowed.text().ends_with("policy.csv:2: p, alice, logs-*, produce\n"), "{}", allowed.text());
    let denied = check(&["alice", "logs-web", "consume", "-o", "json"]).fails(4, "\"alice\" may not consume");
    assert_eq!(denied.json()["allowed"], false);
    let unknown = check(&["alcie", "logs-web", "produce"]).fails(4, "\"alcie\" may not produce");
    assert!(unknown.stderr.contains("hint: did you mean alice?"), "{}", unknown.stderr);

    // A client may only ask about itself.
    let as_alice = |subject: &str| {
        let mut command = varve(&["acl", "check", subject, "logs-web", "produce"]);
        run(command.args(["--server", &server.address]).args(pki.flags("alice")))
    };
    as_alice("alice").ok();
    as_alice("root").fails(4, "PERMISSION_DENIED");
}

#[test]
fn subjects_are_listed_with_their_rules() {
    let dir = tempfile::tempdir().unwrap();
    let policy = write_file(dir.path(), "policy.csv", POLICY);
    let list = |args: &[&str]| run(&mut varve(&[&["acl", "list", "--policy-file", &policy], args].concat()));
    let table = list(&[]).ok();
    let expected = "\
SUBJECT  EFFECT  ACTION   OBJECT       VIA      LINE
admin    allow   *        *            -           3
alice    allow   produce  logs-*       writers     1
alice    deny    produce  logs-secret  -           2
";
    assert_eq!(table.text(), expected);
    let rules = list(&["alice", "-o", "json"]).ok().json();
    assert_eq!((&rules[0]["via"], &rules[1]["effect"]), (&"writers".into(), &"deny".into()));
    let unknown = list(&["alcie"]).fails(5, "applies to \"alcie\"");
    assert!(unknown.stderr.contains("hint: did you mean alice?"), "{}", unknown.stderr);
}

#[test]
fn decisions_are_compared_with_expected_ones() {
    let dir = tempfile::tempdir().unwrap();
    let policy = write_file(dir.path(), "policy.csv", POLICY);
    let test = |text: &str| {
        let expected = write_file(dir.path(), "expected.csv", text);
        run(&mut varve(&["acl", "test", &expected, "--policy-file", &policy]))
    };
    let good = "# as it is\nalice, logs-web, produce, allow\nalice, logs-secret, produce, deny\nadmin, *, admin, allow\n";
    assert_eq!(test(good).ok().text(), "");
    let differing =
        test(&format!("{good}bob, logs-web, produce, allow\n")).fails(1, "1 of 4 decisions differ");
    assert!(
        differing.text().ends_with(&format!(
            "expected.csv, line 5: bob, logs-web, produce is denied: no rule of {policy} allows it\n"
        )),
        "{}",
        differing.text()
    );
    test("alice, logs-web, produce\n").fails(2, "expected.csv, line 1: use `SUBJECT, TOPIC");
    test("# nothing\n").fails(2, "has no expected decisions");
}

#[test]
fn an_invalid_policy_is_reported_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let policy = write_file(dir.path(), "policy.csv", "p, root, *, produce\np, root, *, prodduce\n");
    let check = ["acl", "check", "root", "t", "produce", "--policy-file"];
    run(&mut varve(&[&check[..], &[&policy]].concat()))
        .fails(2, "policy.csv, line 2: \"prodduce\" is not an action");
    run(&mut varve(&[&check[..], &["/nowhere.csv"]].concat())).fails(5, "cannot read /nowhere.csv");
    run(&mut varve(&["acl", "list"])).fails(2, "required arguments");
    // The policy can also come from the environment, as for servers.
    let rules = write_file(dir.path(), "good.csv", "p, root, *, produce\n");
    run(varve(&check[..5]).env("VARVE_ACL_POLICY_FILE", rules)).ok();
}
