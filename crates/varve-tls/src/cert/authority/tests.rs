use std::time::Duration;

use x509_parser::extensions::GeneralName;

use super::*;
use crate::cert::{AuthorityError, NodeUri, node_of, subject_of};

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}

fn authority() -> Authority {
    Authority::generate(&CommonName::new("Varve CA").unwrap(), Validity::AUTHORITY, now()).unwrap()
}

fn node_request(addresses: &[&str]) -> NodeRequest {
    let mut request = NodeRequest::new("prod".parse().unwrap(), "node-1".parse().unwrap());
    request.addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
    request
}

fn client_request(name: &str) -> ClientRequest {
    ClientRequest::new(CommonName::new(name).unwrap())
}

#[test]
fn a_ca_can_sign_certificates_and_lists_but_no_other_ca() {
    let authority = authority();
    let certificate = parse(authority.certificate_der()).unwrap();
    let subject = certificate.subject().to_string();
    assert!(subject.starts_with("CN=Varve CA, OU="), "{subject}");
    let constraints = certificate.basic_constraints().unwrap().unwrap();
    assert!(constraints.critical && constraints.value.ca);
    assert_eq!(constraints.value.path_len_constraint, Some(0));
    let usage = certificate.key_usage().unwrap().unwrap();
    assert!(usage.critical && usage.value.key_cert_sign() && usage.value.crl_sign());
    assert!(!usage.value.digital_signature());
    assert!(certificate.name_constraints().unwrap().is_none());
    certificate.verify_signature(None).expect("it is self-signed");
    let days = (certificate.validity().not_after.timestamp() - 1_800_000_000) / 86_400;
    assert_eq!(days, 3652, "ten years");
}

#[test]
fn a_node_certificate_is_valid_for_servers_and_clients() {
    let authority = authority();
    let request = node_request(&["127.0.0.1", "node-1", "Node-1.example", "::1", "127.0.0.1"]);
    let issued = authority.issue_node(&request, now()).unwrap();
    let certificate = parse(&issued.certificate_der).unwrap();
    let authority_certificate = parse(authority.certificate_der()).unwrap();
    certificate.verify_signature(Some(authority_certificate.public_key())).expect("the CA has signed it");
    assert_eq!(certificate.issuer(), authority_certificate.subject());
    assert!(!certificate.is_ca());
    let purposes = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(purposes.server_auth && purposes.client_auth && !purposes.any);

    let node = NodeUri { cluster: "prod".parse().unwrap(), node: "node-1".parse().unwrap() };
    assert_eq!(node_of(&issued.certificate_der).unwrap(), Some(node.clone()));
    assert_eq!(subject_of(&issued.certificate_der).unwrap().as_str(), node.to_string());
    let names = &certificate.subject_alternative_name().unwrap().unwrap().value.general_names;
    let uri = node.to_string();
    let expected = [
        GeneralName::URI(&uri),
        GeneralName::DNSName("node-1"),
        GeneralName::IPAddress(&[127, 0, 0, 1]),
        GeneralName::DNSName("node-1.example"),
        GeneralName::IPAddress(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
    ];
    assert_eq!(names[..], expected, "without duplicates, including the node's name");
}

#[test]
fn a_long_node_name_is_only_in_the_uri() {
    let mut request = node_request(&[]);
    request.node = "n".repeat(128).parse().unwrap();
    let issued = authority().issue_node(&request, now()).unwrap();
    let certificate = parse(&issued.certificate_der).unwrap();
    assert_eq!(certificate.subject().iter().count(), 0);
    assert!(certificate.subject_alternative_name().unwrap().unwrap().critical, "RFC 5280, section 4.2.1.6");
    assert_eq!(node_of(&issued.certificate_der).unwrap().unwrap().node, request.node);
}

#[test]
fn a_client_certificate_is_not_valid_for_a_node() {
    let issued = authority().issue_client(&client_request("alice"), now()).unwrap();
    let certificate = parse(&issued.certificate_der).unwrap();
    let purposes = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(purposes.client_auth && !purposes.server_auth && !purposes.any);
    assert_eq!(subject_of(&issued.certificate_der).unwrap().as_str(), "alice");
    assert_eq!(node_of(&issued.certificate_der), Ok(None));
    assert!(certificate.subject_alternative_name().unwrap().is_none());
}

#[test]
fn certificates_have_different_keys_and_serial_numbers() {
    let authority = authority();
    let issued: Vec<_> =
        (0..3).map(|_| authority.issue_client(&client_request("a"), now()).unwrap()).collect();
    let parsed: Vec<_> = issued.iter().map(|issued| parse(&issued.certificate_der).unwrap()).collect();
    for (at, certificate) in parsed.iter().enumerate() {
        assert_eq!(certificate.raw_serial().len(), 16);
        for other in &parsed[at + 1..] {
            assert_ne!(certificate.raw_serial(), other.raw_serial());
            assert_ne!(certificate.public_key().raw, other.public_key().raw);
        }
    }
    assert!(!format!("{issued:?} {authority:?}").contains("PRIVATE"), "`Debug` hides keys");
}

#[test]
fn a_certificate_ends_before_its_ca() {
    let late = now() + Duration::from_secs(3_600 * 24 * 3_600);
    let refused = authority().issue_client(&client_request("a"), late);
    assert!(matches!(refused, Err(AuthorityError::ExpiresAfterCa { .. })), "{refused:?}");
}

/// While a CA is replaced, its file contains the old CA and the new one.
#[test]
fn a_ca_can_be_loaded_from_a_file_with_several() {
    let old = authority();
    let new = authority();
    let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
    for created in [&old, &new] {
        let read = Authority::from_pem(&both, &created.key()).unwrap();
        assert_eq!(read.certificate_der(), created.certificate_der());
        let issued = read.issue_client(&client_request("alice"), now()).unwrap();
        assert!(created.has_signed(&issued.certificate_der));
    }
}

#[test]
fn of_two_ca_certificates_with_the_same_key_the_last_to_expire_is_used() {
    let old = authority();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let renewed_at = now() + Duration::from_secs(86_400);
    (params.not_before, params.not_after) = Validity::AUTHORITY.period_from(renewed_at).unwrap();
    let renewed = params.self_signed(&key_pair(old.key().as_str()).unwrap()).unwrap();
    let old_pem = old.certificate_pem();
    let renewed_pem = renewed.pem();
    for both in [format!("{old_pem}{renewed_pem}"), format!("{renewed_pem}{old_pem}")] {
        let read = Authority::from_pem(&both, &old.key()).unwrap();
        assert_eq!(read.certificate_der(), renewed.der().to_vec());
    }
}

#[test]
fn invalid_cas_are_rejected_with_the_reason() {
    let created = authority();
    let refused = |certificate: &str, key: &PrivateKeyPem| {
        Authority::from_pem(certificate, key).expect_err("the CA is invalid")
    };
    let client = created.issue_client(&client_request("alice"), now()).unwrap();
    assert!(matches!(refused(&client.certificate_pem, &client.key), AuthorityError::NotACa));
    assert!(matches!(refused(created.certificate_pem(), &client.key), AuthorityError::KeyMismatch));
    let garbage = PrivateKeyPem::new("garbage".into());
    assert!(matches!(refused(created.certificate_pem(), &garbage), AuthorityError::UnreadableKey));
    for text in ["", "garbage", created.key().as_str()] {
        assert!(matches!(refused(text, &created.key()), AuthorityError::UnreadableCertificate), "{text}");
    }
}
