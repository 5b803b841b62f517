use rcgen::string::{BmpString, Ia5String};
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, SanType};

use super::*;

fn certificate_with(names: &[(DnType, DnValue)], sans: Vec<SanType>) -> Vec<u8> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for (kind, value) in names {
        params.distinguished_name.push(kind.clone(), value.clone());
    }
    params.subject_alt_names = sans;
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
}

fn named(common_name: &str) -> (DnType, DnValue) {
    (DnType::CommonName, DnValue::Utf8String(common_name.into()))
}

fn uri(text: &str) -> SanType {
    SanType::URI(Ia5String::try_from(text).unwrap())
}

fn dns(text: &str) -> SanType {
    SanType::DnsName(Ia5String::try_from(text).unwrap())
}

fn subject(certificate: &[u8]) -> String {
    subject_of(certificate).unwrap().to_string()
}

#[test]
fn the_uri_takes_precedence_over_the_common_name() {
    let node = certificate_with(&[named("admin")], vec![dns("a"), uri("varve://prod/node/node-1")]);
    assert_eq!(subject(&node), "varve://prod/node/node-1");
    assert_eq!(node_of(&node).unwrap().unwrap().to_string(), "varve://prod/node/node-1");
    let workload = certificate_with(&[named("admin")], vec![uri("spiffe://prod/ns/a/sa/b")]);
    assert_eq!(subject(&workload), "spiffe://prod/ns/a/sa/b");
    assert_eq!(node_of(&workload), Ok(None), "another scheme is not a node URI");
    let client =
        certificate_with(&[(DnType::OrganizationName, "Example".into()), named("alice")], vec![dns("admin")]);
    assert_eq!(subject(&client), "alice");
    assert_eq!(node_of(&client), Ok(None));
}

#[test]
fn a_common_name_never_identifies_a_node() {
    let pretender = certificate_with(&[named("varve://prod/node/node-1")], vec![]);
    assert_eq!(subject_of(&pretender), Err(InvalidCommonName::Uri.into()));
    assert_eq!(node_of(&pretender), Ok(None));
}

#[test]
fn a_node_uri_in_a_dns_name_is_rejected() {
    let certificate =
        certificate_with(&[named("node-1")], vec![dns("varve://prod/node/node-1"), dns("localhost")]);
    for refused in [subject_of(&certificate).unwrap_err(), node_of(&certificate).unwrap_err()] {
        assert_eq!(refused, IdentityError::NodeUriInDnsName { uri: "varve://prod/node/node-1".to_owned() });
        assert!(refused.to_string().contains("CFSSL 1.3.3 or newer"), "{refused}");
    }
}

#[test]
fn ambiguous_subjects_are_rejected() {
    let two = certificate_with(&[named("a")], vec![uri("spiffe://a/b"), uri("varve://prod/node/node-1")]);
    assert_eq!(subject_of(&two), Err(IdentityError::SeveralUris { count: 2 }));
    assert_eq!(node_of(&two), Err(IdentityError::SeveralUris { count: 2 }));
    let common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
    let two = certificate_with(&[named("alice"), (common_name, "root".into())], vec![]);
    assert_eq!(subject_of(&two), Err(IdentityError::SeveralCommonNames { count: 2 }));
    let none = certificate_with(&[(DnType::OrganizationName, "Example".into())], vec![dns("a")]);
    assert_eq!(subject_of(&none), Err(IdentityError::Nameless));
}

#[test]
fn invalid_node_uris_are_rejected() {
    for text in
        ["varve://Prod/node/a", "VARVE://prod/node/a", "varve:root", "varve://prod/client/a", "varve:"]
    {
        let certificate = certificate_with(&[named("alice")], vec![uri(text)]);
        let subject = subject_of(&certificate);
        let node = node_of(&certificate);
        assert!(matches!(subject, Err(IdentityError::NodeUri { .. })), "{text}: {subject:?}");
        assert!(matches!(node, Err(IdentityError::NodeUri { .. })), "{text}: {node:?}");
    }
    let too_long = format!("spiffe://{}", "a".repeat(SUBJECT_URI_BYTES_MAX));
    for text in ["", "root", "://a", "1a://b", "a b://c", "spiffe://a b", "spiffe://a\0", &too_long] {
        let certificate = certificate_with(&[named("alice")], vec![uri(text)]);
        assert_eq!(subject_of(&certificate), Err(IdentityError::Uri), "{text:?}");
        assert_eq!(node_of(&certificate), Err(IdentityError::Uri), "{text:?}");
    }
}

#[test]
fn common_names_are_validated() {
    use InvalidCommonName::{Empty, Encoding, Invisible, Padded, TooLong};
    let too_long = "a".repeat(65);
    for (name, problem) in
        [("", Empty), (" alice", Padded), ("root\0.example.com", Invisible), (too_long.as_str(), TooLong)]
    {
        assert_eq!(subject_of(&certificate_with(&[named(name)], vec![])), Err(problem.into()), "{name:?}");
    }
    let two_bytes_a_character = DnValue::BmpString(BmpString::try_from("root").unwrap());
    let certificate = certificate_with(&[(DnType::CommonName, two_bytes_a_character)], vec![]);
    assert_eq!(subject_of(&certificate), Err(Encoding.into()));
    let printable = DnValue::PrintableString("root".try_into().unwrap());
    assert_eq!(subject(&certificate_with(&[(DnType::CommonName, printable)], vec![])), "root");
}

#[test]
fn invalid_certificates_are_rejected() {
    let good = certificate_with(&[named("alice")], vec![uri("varve://prod/node/node-1")]);
    let longer = [good.as_slice(), &[0]].concat();
    for bytes in [&b""[..], b"-----BEGIN CERTIFICATE-----", &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff], &longer] {
        assert_eq!(subject_of(bytes), Err(IdentityError::Unreadable));
        assert_eq!(node_of(bytes), Err(IdentityError::Unreadable));
    }
    for len in 0..good.len() {
        assert!(subject_of(&good[..len]).is_err(), "cut at {len}");
    }
    // Any modified byte gives a result without a panic.
    for at in 0..good.len() {
        for flip in [0x01, 0x80, 0xff] {
            let mut changed = good.clone();
            changed[at] ^= flip;
            let _ = (subject_of(&changed), node_of(&changed));
        }
    }
}
