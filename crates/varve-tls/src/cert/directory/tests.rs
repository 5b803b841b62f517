use std::time::SystemTime;

use super::*;
use crate::cert::{ClientRequest, CommonName, Validity, subject_of};

fn authority() -> Authority {
    Authority::generate(&CommonName::new("Varve CA").unwrap(), Validity::AUTHORITY, SystemTime::now())
        .unwrap()
}

fn client(authority: &Authority, name: &str) -> Issued {
    authority.issue_client(&ClientRequest::new(CommonName::new(name).unwrap()), SystemTime::now()).unwrap()
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn written_files_can_be_read_and_are_private() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("made/certs");
    let dir = CertificateDir::create(&path).unwrap();
    assert_eq!(mode_of(&path), 0o700);
    let written = dir.write_authority(&authority(), Existing::Refuse).unwrap();
    assert_eq!((mode_of(&written.certificate), mode_of(&written.key)), (0o644, 0o600));
    let read = CertificateDir::create(&path).unwrap().authority().unwrap();
    let issued = client(&read, "alice");
    let written = dir.write_issued("alice", &issued, Existing::Refuse).unwrap();
    assert_eq!((mode_of(&written.certificate), mode_of(&written.key)), (0o644, 0o600));
    let names: Vec<_> = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names.len(), 4, "no temporary files remain: {names:?}");
}

#[test]
fn existing_files_are_only_replaced_on_request() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = CertificateDir::create(temporary.path()).unwrap();
    let authority = authority();
    dir.write_authority(&authority, Existing::Refuse).unwrap();
    let refused = dir.write_authority(&authority, Existing::Refuse);
    assert!(matches!(refused, Err(DirectoryError::Exists { .. })));
    // A single existing file also prevents writing, and the other one is not created.
    let orphan = dir.file("alice-key.pem");
    fs::write(&orphan, "mine").unwrap();
    let alice = client(&authority, "alice");
    let refused = dir.write_issued("alice", &alice, Existing::Refuse);
    assert!(matches!(refused, Err(DirectoryError::Exists { path }) if path == orphan));
    assert_eq!(fs::read_to_string(&orphan).unwrap(), "mine");
    assert!(!dir.file("alice.pem").exists());
    let written = dir.write_issued("alice", &alice, Existing::Replace).unwrap();
    assert_eq!(mode_of(&written.key), 0o600, "independent of the old mode");
}

#[test]
fn other_trusted_cas_are_kept() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = CertificateDir::create(temporary.path()).unwrap();
    let old = authority();
    let new = authority();
    let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
    fs::write(dir.file(AUTHORITY_FILE), &both).unwrap();
    for existing in [Existing::Refuse, Existing::Replace] {
        let written = dir.write_ca_certificate(&new, existing).unwrap();
        assert_eq!(fs::read_to_string(written).unwrap(), both);
    }
}

#[test]
fn reserved_names_are_rejected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = CertificateDir::create(temporary.path()).unwrap();
    let issued = client(&authority(), "alice");
    for name in ["ca", "crl", "node-1-key", "", ".", "..", "../alice", "a/b", ".hidden"] {
        let refused = dir.write_issued(name, &issued, Existing::Replace);
        assert!(matches!(refused, Err(DirectoryError::Reserved { .. })), "{name}");
    }
}

#[test]
fn a_key_that_others_can_read_or_change_is_rejected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = CertificateDir::create(temporary.path()).unwrap();
    let written = dir.write_authority(&authority(), Existing::Refuse).unwrap();
    fs::set_permissions(&written.key, fs::Permissions::from_mode(0o440)).unwrap();
    dir.authority().expect("group access is permitted");
    for mode in [0o644, 0o620] {
        fs::set_permissions(&written.key, fs::Permissions::from_mode(mode)).unwrap();
        let refused = dir.authority().unwrap_err().to_string();
        assert!(refused.contains("can be read or changed by other users"), "{refused}");
        assert!(refused.contains(&format!("chmod 600 {}", written.key.display())), "{refused}");
    }
}

#[test]
fn a_revocation_list_can_be_extended() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = CertificateDir::create(temporary.path()).unwrap();
    let authority = authority();
    for (count, name) in ["alice", "bob"].into_iter().enumerate() {
        let mut list = dir.revocations(&authority).unwrap();
        assert_eq!(list.len(), count);
        let certificate = client(&authority, name).certificate_der;
        assert_eq!(subject_of(&certificate).unwrap().as_str(), name);
        list.revoke(&certificate, &authority, SystemTime::now()).unwrap();
        let pem = list.sign(&authority, Validity::REVOCATIONS, SystemTime::now()).unwrap();
        dir.write_revocations(&pem).unwrap();
    }
    assert_eq!(dir.revocations(&authority).unwrap().len(), 2);
    fs::write(dir.file(REVOCATIONS_FILE), "garbage").unwrap();
    assert!(matches!(dir.revocations(&authority), Err(DirectoryError::Revocations { .. })));
}

#[test]
fn errors_name_the_invalid_file() {
    let temporary = tempfile::tempdir().unwrap();
    let missing = CertificateDir::at(temporary.path()).authority().unwrap_err();
    assert!(matches!(missing, DirectoryError::Read { .. }), "{missing}");
    let dir = CertificateDir::create(temporary.path()).unwrap();
    dir.write_authority(&authority(), Existing::Refuse).unwrap();
    fs::write(dir.file(AUTHORITY_FILE), authority().certificate_pem()).unwrap();
    let error = dir.authority().unwrap_err().to_string();
    assert!(error.ends_with("ca.pem: the CA key does not match the CA certificate"), "{error}");
}
