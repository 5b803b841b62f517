//! The configuration of a server.

use crate::pki::Pki;
use crate::support::{Server, run, varve};

#[test]
fn flags_replace_variables_and_both_replace_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("v.yaml");
    let data = dir.path().join("data");
    let text = format!("data-dir: {}\nbootstrap: true\nrpc-port: 1\nnode-name: file\n", data.display());
    std::fs::write(&file, text).unwrap();
    let mut command = varve(&["server", "--rpc-port", "0"]);
    command.env("VARVE_CONFIG_FILE", &file).env("VARVE_NODE_NAME", "environment").env("VARVE_RPC_PORT", "2");
    let server = Server::start_command(&mut command);
    assert_eq!(server.ready["data_dir"], data.to_str().unwrap());
    let health = server.run(&["health", "-o", "json"]).ok().json();
    assert_eq!(health["servers"][0]["name"], "environment");
    assert_eq!(health["ready"], true);
}

#[test]
fn invalid_settings_are_reported() {
    let start = |args: &[&str]| run(varve(&["server", "--data-dir", "/tmp/v"]).args(args));
    run(&mut varve(&["server"])).fails(2, "data-dir is not set");
    start(&["--rpc-port", "x"]).fails(2, "invalid value 'x' for '--rpc-port <PORT>'");
    start(&["--config-file", "/nowhere.yaml"]).fails(2, "/nowhere.yaml");
    start(&["--bind-addr", "0.0.0.0", "--rpc-port", "0"]).fails(2, "nothing would be encrypted");
    let misspelled = start(&["--rpc-prot", "1"]).fails(2, "--rpc-prot");
    assert!(misspelled.stderr.contains("--rpc-port"), "{}", misspelled.stderr);
    let mut with_variable = varve(&["server", "--data-dir", "/tmp/v"]);
    let expected = "VARVE_RPC_PROT: unknown setting \"rpc-prot\": did you mean \"rpc-port\"?";
    run(with_variable.env("VARVE_RPC_PROT", "1")).fails(2, expected);
    let no_key = start(&["--start-join-addrs", "127.0.0.1:8401"]);
    let no_key = no_key.fails(2, "--start-join-addrs: it requires gossip-key-file");
    assert!(
        no_key.stderr.contains("hint: create a key with `varve gossip keygen FILE`"),
        "{}",
        no_key.stderr
    );
}

#[test]
fn a_configuration_is_checked_without_a_start() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let check = |args: &[&str]| {
        let mut command = varve(&["server", "--check", "--bootstrap", "--data-dir"]);
        run(command.arg(&data).args(pki.server_flags()).args(args))
    };
    let valid = check(&[]).ok();
    assert!(valid.stderr.contains("the configuration is valid\n"), "{}", valid.stderr);
    check(&["--log-level", "loud"]).fails(2, "log-level: \"loud\" is not a level");
    check(&["--gossip-key-file", "/nowhere"]).fails(5, "cannot read the gossip key /nowhere");
    check(&["--otlp-endpoint", "https://127.0.0.1:1"]).fails(2, "otlp-ca-file is not set");
    assert!(!data.exists(), "the data directory was created");

    // The server may run.
    let server = Server::start_secured(&data, &pki);
    check(&["--rpc-port", server.port()]).ok();
    pki.allow("p, root, *, prodcue\n");
    check(&["--rpc-port", server.port()]).fails(2, "policy.csv, line 1: \"prodcue\" is not an action");
}

#[test]
fn an_address_of_another_machine_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    // The address is reserved for documentation (RFC 5737).
    let args = ["server", "--bootstrap", "--rpc-port", "0", "--ops-addr", "192.0.2.1:8402", "--data-dir"];
    let start = run(varve(&args).arg(dir.path()));
    let start = start.fails(1, "this machine does not have the address 192.0.2.1");
    assert!(start.stderr.contains("hint: correct ops-addr"), "{}", start.stderr);
}
