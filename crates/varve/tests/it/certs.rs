//! Certificates: `varve cert`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::{mode, run, varve};

const CFSSL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../varve-tls/tests/cfssl");

/// Creates a CA in a directory.
fn authority(dir: &Path) -> String {
    let certs = dir.join("certs").to_str().unwrap().to_owned();
    run(&mut varve(&["cert", "init", "--dir", &certs])).ok();
    certs
}

#[test]
fn certificates_are_issued_shown_and_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let file = |name: &str| format!("{certs}/{name}");
    run(&mut varve(&[
        "cert",
        "issue",
        "--dir",
        &certs,
        "--server",
        "node-1",
        "--san",
        "127.0.0.1,a.example",
    ]))
    .ok();
    let issued = run(&mut varve(&["cert", "issue", "--dir", &certs, "--client", "alice"])).ok();
    assert!(
        issued.stdout.is_empty() && issued.stderr.contains("alice-key.pem: client, valid until "),
        "{}",
        issued.stderr
    );
    assert_eq!(mode(Path::new(&certs)), 0o700);
    for name in ["ca-key.pem", "gossip.key", "node-1-key.pem", "alice-key.pem"] {
        assert_eq!(mode(Path::new(&file(name))), 0o600, "{name}");
    }

    let shown = run(&mut varve(&[
        "cert",
        "show",
        &file("node-1.pem"),
        &file("alice.pem"),
        &file("ca-key.pem"),
        &file("ca.pem"),
        "-o",
        "json",
    ]))
    .ok()
    .json();
    assert_eq!(
        (&shown[0]["kind"], &shown[0]["subject"]),
        (&"node".into(), &"varve://varve/node/node-1".into())
    );
    assert_eq!((&shown[0]["cluster"], &shown[0]["node"]), (&"varve".into(), &"node-1".into()));
    assert_eq!(
        shown[0]["addresses"],
        serde_json::json!(["varve://varve/node/node-1", "node-1", "127.0.0.1", "a.example"])
    );
    assert_eq!((&shown[1]["kind"], &shown[1]["subject"]), (&"client".into(), &"alice".into()));
    assert_eq!(shown[2]["kind"], "authority");
    let issuer = shown[2]["issuer"].as_str().unwrap();
    assert!(issuer.starts_with("CN=Varve CA, OU="), "{issuer}");
    let text = run(&mut varve(&["cert", "show", &file("node-1.pem")])).ok();
    assert!(text.text().contains("node-1.pem: node node-1 of cluster varve\n"), "{}", text.text());

    run(&mut varve(&["cert", "revoke", "--dir", &certs, &file("alice.pem")])).ok();
    let again =
        run(&mut varve(&["cert", "revoke", "--dir", &certs, &file("alice.pem"), "--valid", "90d"])).ok();
    assert!(again.stderr.contains("is already revoked"), "{}", again.stderr);
    let list = run(&mut varve(&["cert", "show", &file("crl.pem"), "-o", "json"])).ok().json();
    assert_eq!((&list[0]["kind"], &list[0]["revoked"]), (&"revocations".into(), &1.into()));
}

#[test]
fn revocations_at_the_same_time_are_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let names: Vec<String> = (0..8).map(|number| format!("client-{number}")).collect();
    for name in &names {
        run(&mut varve(&["cert", "issue", "--dir", &certs, "--client", name])).ok();
    }
    std::thread::scope(|scope| {
        for name in &names {
            let file = format!("{certs}/{name}.pem");
            let certs = &certs;
            scope.spawn(move || run(&mut varve(&["cert", "revoke", "--dir", certs, &file])).ok());
        }
    });
    let list = run(&mut varve(&["cert", "show", &format!("{certs}/crl.pem"), "-o", "json"])).ok().json();
    assert_eq!(list[0]["revoked"], names.len());
}

#[test]
fn existing_files_are_only_replaced_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let read = |name: &str| std::fs::read_to_string(format!("{certs}/{name}")).unwrap();
    let ca = read("ca.pem");
    let gossip = read("gossip.key");
    let again = run(&mut varve(&["cert", "init", "--dir", &certs])).fails(6, "ca.pem already exists");
    assert!(again.stderr.contains("hint: add --replace"), "{}", again.stderr);
    assert_eq!(read("ca.pem"), ca);
    let issue = ["cert", "issue", "--dir", &certs, "--client", "alice"];
    run(&mut varve(&issue)).ok();
    let alice = read("alice.pem");
    run(&mut varve(&issue)).fails(6, "already exists");
    assert_eq!(read("alice.pem"), alice);
    run(&mut varve(&[&issue[..], &["--replace"]].concat())).ok();
    assert_ne!(read("alice.pem"), alice);
    run(&mut varve(&["cert", "init", "--dir", &certs, "--replace"])).ok();
    assert!(read("ca.pem") != ca && read("gossip.key") == gossip, "the gossip key is kept");
}

#[test]
fn a_replacement_that_lacks_addresses_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let issue = ["cert", "issue", "--dir", &certs, "--server", "node-1", "--replace"];
    let with_address = [&issue[..], &["--san", "10.0.0.1"]].concat();
    for _ in 0..2 {
        let issued = run(&mut varve(&with_address)).ok();
        assert!(!issued.stderr.contains("warning"), "{}", issued.stderr);
    }
    let replaced = run(&mut varve(&issue)).ok();
    assert!(replaced.stderr.contains("warning: it is not valid for 10.0.0.1,"), "{}", replaced.stderr);
}

#[test]
fn out_writes_all_files_of_a_server_or_client() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let out = dir.path().join("node-1");
    let out = out.to_str().unwrap();
    let read = |name: &str| std::fs::read_to_string(format!("{out}/{name}")).unwrap();
    let issue = ["cert", "issue", "--dir", &certs, "--out", out, "--if-missing"];
    let server = [&issue[..], &["--server", "node-1"]].concat();
    let client = [&issue[..], &["--client", "alice"]].concat();
    run(&mut varve(&client)).ok();
    assert!(!Path::new(&format!("{out}/gossip.key")).exists(), "clients do not need the gossip key");
    run(&mut varve(&server)).ok();
    let mut names: Vec<_> = std::fs::read_dir(out)
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["alice-key.pem", "alice.pem", "ca.pem", "gossip.key", "node-1-key.pem", "node-1.pem"]);
    for name in ["ca.pem", "gossip.key"] {
        assert_eq!(read(name), std::fs::read_to_string(format!("{certs}/{name}")).unwrap());
    }
    assert_eq!((mode(Path::new(out)), mode(Path::new(&format!("{out}/gossip.key")))), (0o700, 0o600));
    let node = read("node-1.pem");
    let alice = read("alice.pem");
    let again = run(&mut varve(&server)).ok();
    assert!(
        again.stderr.contains("kept existing certificate node-1: node node-1 of cluster varve, valid until "),
        "{}",
        again.stderr
    );
    assert_eq!(read("node-1.pem"), node);
    // An interrupted command is completed.
    std::fs::remove_file(format!("{out}/node-1.pem")).unwrap();
    run(&mut varve(&server)).ok();
    assert_ne!(read("node-1.pem"), node);
    let missing = format!("{out}/alice-key.pem");
    std::fs::remove_file(&missing).unwrap();
    run(&mut varve(&client)).fails(6, "alice-key.pem is missing");

    let kept = run(&mut varve(&["cert", "init", "--dir", &certs, "--if-missing"])).ok();
    assert!(kept.stderr.contains("kept existing CA"), "{}", kept.stderr);
    run(&mut varve(&client)).fails(6, "alice-key.pem is missing");
    run(&mut varve(&["cert", "init", "--dir", &certs, "--replace"])).ok();
    run(&mut varve(&client)).fails(6, "ca.pem already exists");
    std::fs::remove_file(format!("{out}/ca.pem")).unwrap();
    run(&mut varve(&client)).fails(6, "it was issued by another CA");
    assert_eq!(read("alice.pem"), alice);
    run(&mut varve(&["cert", "issue", "--dir", &certs, "--out", out, "--client", "alice", "--replace"])).ok();
    run(&mut varve(&client)).ok();
}

#[test]
fn invalid_arguments_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let nowhere = dir.path().join("nowhere");
    let missing = run(&mut varve(&["cert", "issue", "--dir", nowhere.to_str().unwrap(), "--client", "a"]))
        .fails(5, "cannot read");
    assert!(missing.stderr.contains("hint: `varve cert init --dir DIR`"), "{}", missing.stderr);
    for (args, message) in [
        (&["--client", "a", "--server", "b"][..], "cannot be used with"),
        (&[], "required arguments"),
        (&["--client", "a", "--san", "b"], "cannot be used with"),
        (&["--client", "varve://varve/node/a"], "it looks like a URI"),
        (&["--server", "a b"], "is not a valid node name"),
        (&["--server", "3"], "use a name such as node-1"),
        (&["--server", "a", "--cluster", "A"], "is not a valid cluster name"),
        (&["--server", "a", "--san", "b:8400"], "omit the port"),
        (&["--client", "a", "--valid", "10000d"], "must be between 1h and 1826d"),
        (&["--client", "ca"], "is not allowed as the name of a certificate"),
        (&["--client", "../a"], "is not allowed as the name of a certificate"),
    ] {
        run(&mut varve(&[&["cert", "issue", "--dir", &certs], args].concat())).fails(2, message);
    }
    let key = format!("{certs}/ca-key.pem");
    run(&mut varve(&["cert", "show", &key])).fails(2, "a private key");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let shared = run(&mut varve(&["cert", "issue", "--dir", &certs, "--client", "a"]))
        .fails(2, "other users can read");
    assert!(shared.stderr.contains("hint: run `chmod 600"), "{}", shared.stderr);
}

#[test]
fn certificates_of_another_ca_cannot_be_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let certs = authority(dir.path());
    let root = format!("{CFSSL}/root.pem");
    // The exit code is 9 after these certificates have expired.
    let shown = run(&mut varve(&["cert", "show", &root, "-o", "jsonl"]));
    let line: serde_json::Value = serde_json::from_str(shown.text().lines().next().unwrap()).unwrap();
    assert_eq!((&line["kind"], &line["subject"]), (&"client".into(), &"root".into()));
    run(&mut varve(&["cert", "revoke", "--dir", &certs, &root])).fails(2, "was not signed by this CA");
    assert!(!Path::new(&format!("{certs}/crl.pem")).exists());
}
