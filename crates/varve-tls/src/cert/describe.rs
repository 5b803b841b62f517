//! Describes certificates with their problems, and revocation lists.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::cert::identity::{IdentityError, Subject, node_in, parse, subject_in};
use crate::cert::names::NodeUri;

/// A certificate that expires within this time should be renewed.
pub const EXPIRES_SOON: Duration = Duration::from_secs(30 * 24 * 60 * 60);

const RSA_BITS_MIN: usize = 2048;

/// The description of a certificate.
#[derive(Clone, Debug)]
pub struct Description {
    /// Its purpose.
    pub role: Role,
    /// The subject for policies. `None` if there is none, or for a CA certificate.
    pub subject: Option<Subject>,
    /// Its distinguished name.
    pub name: String,
    /// The distinguished name of the issuer.
    pub issuer: String,
    /// Its subject alternative names: host names, IP addresses, URIs and e-mail addresses.
    pub addresses: Vec<String>,
    /// Start of its validity.
    pub not_before: OffsetDateTime,
    /// End of its validity.
    pub not_after: OffsetDateTime,
    /// Its serial number in hexadecimal.
    pub serial: String,
    /// Its SHA-256 fingerprint in hexadecimal.
    pub fingerprint: String,
    /// The type of its key.
    pub key: String,
    /// Its problems.
    pub findings: Vec<Finding>,
}

/// The purpose of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// A CA certificate.
    Authority,
    /// A node certificate.
    Node(NodeUri),
    /// A server certificate without the name of a node: clients accept it, but other nodes do not.
    Server,
    /// A client certificate.
    Client,
    /// Another purpose.
    Other,
}

/// A problem of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// It has expired.
    #[error("it expired on {0}")]
    Expired(time::Date),
    /// It is not valid yet.
    #[error("it is not valid before {0}; check the clock")]
    NotYetValid(time::Date),
    /// It expires soon.
    #[error("it expires on {0}")]
    ExpiresSoon(time::Date),
    /// It has no valid subject.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// Its key is too weak.
    #[error("its key is weak: {0}")]
    WeakKey(String),
    /// Its signature algorithm is too weak.
    #[error("its signature is weak: {0}")]
    WeakSignature(&'static str),
    /// A node certificate lacks an extended key usage.
    #[error("it belongs to a node, but its extended key usage lacks {0}")]
    MissingKeyUsage(&'static str),
    /// A node certificate has no address.
    #[error("it has no host name or IP address for clients to verify")]
    NoAddress,
}

impl Description {
    /// Describes a certificate (DER).
    ///
    /// # Errors
    ///
    /// If it is not a certificate.
    pub fn of(certificate: &[u8], now: SystemTime) -> Result<Self, IdentityError> {
        let parsed = parse(certificate)?;
        // `subject_in` reports an invalid node URI.
        let role = role(&parsed, node_in(&parsed).ok().flatten());
        let subject = match role {
            Role::Authority => None,
            _ => Some(subject_in(&parsed)),
        };
        let mut findings = Vec::new();
        findings.extend(time_finding(&parsed, now));
        if let Some(Err(error)) = &subject {
            findings.push(Finding::Identity(error.clone()));
        }
        let (key, weak_key) = key(&parsed);
        findings.extend(weak_key);
        findings.extend(weak_signature(&parsed));
        let addresses = addresses(&parsed);
        if let Role::Node(_) = role {
            findings.extend(node_findings(&parsed));
        }
        Ok(Self {
            role,
            subject: subject.and_then(Result::ok),
            name: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            addresses,
            not_before: parsed.validity().not_before.to_datetime(),
            not_after: parsed.validity().not_after.to_datetime(),
            serial: hex(parsed.raw_serial()),
            fingerprint: hex(digest(&SHA256, certificate).as_ref()),
            key,
            findings,
        })
    }
}

/// The description of a revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrlDescription {
    /// The distinguished name of the CA.
    pub issuer: String,
    /// When it was issued.
    pub issued_at: OffsetDateTime,
    /// When it expires; `None` if it has no expiry.
    pub expires_at: Option<OffsetDateTime>,
    /// The number of revoked certificates.
    pub revoked: usize,
    /// Whether it has expired, so that servers reject it.
    pub is_expired: bool,
}

impl CrlDescription {
    /// Describes a revocation list (DER). Returns `None` if it is not one.
    #[must_use]
    pub fn of(list: &[u8], now: SystemTime) -> Option<Self> {
        let Ok(([], list)) = CertificateRevocationList::from_der(list) else { return None };
        let expires_at = list.next_update().map(|time| time.to_datetime());
        Some(Self {
            issuer: list.issuer().to_string(),
            issued_at: list.last_update().to_datetime(),
            expires_at,
            revoked: list.iter_revoked_certificates().count(),
            is_expired: expires_at.is_some_and(|time| time < OffsetDateTime::from(now)),
        })
    }
}

impl Finding {
    /// Whether the certificate still works.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        matches!(self, Self::ExpiresSoon(_) | Self::NoAddress)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority => f.write_str("authority"),
            Self::Node(NodeUri { cluster, node }) => write!(f, "node {node} of cluster {cluster}"),
            Self::Server => f.write_str("server"),
            Self::Client => f.write_str("client"),
            Self::Other => f.write_str("neither server nor client"),
        }
    }
}

fn role(certificate: &X509Certificate<'_>, node: Option<NodeUri>) -> Role {
    let (is_for_servers, is_for_clients) = purposes(certificate);
    match node {
        _ if certificate.is_ca() => Role::Authority,
        Some(node) => Role::Node(node),
        None if is_for_servers => Role::Server,
        None if is_for_clients => Role::Client,
        None => Role::Other,
    }
}

/// Whether a server can use the certificate, and whether a client can. Without an extended key usage, both can.
fn purposes(certificate: &X509Certificate<'_>) -> (bool, bool) {
    match certificate.extended_key_usage() {
        Ok(None) => (true, true),
        Ok(Some(usage)) => {
            (usage.value.any || usage.value.server_auth, usage.value.any || usage.value.client_auth)
        }
        Err(_) => (false, false),
    }
}

fn node_findings(certificate: &X509Certificate<'_>) -> Vec<Finding> {
    let (is_for_servers, is_for_clients) = purposes(certificate);
    let mut findings = Vec::new();
    if !is_for_servers {
        findings.push(Finding::MissingKeyUsage("server authentication"));
    }
    if !is_for_clients {
        findings.push(Finding::MissingKeyUsage("client authentication"));
    }
    if !general_names(certificate)
        .iter()
        .any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
    {
        findings.push(Finding::NoAddress);
    }
    findings
}

fn time_finding(certificate: &X509Certificate<'_>, now: SystemTime) -> Option<Finding> {
    let now = OffsetDateTime::from(now);
    let validity = certificate.validity();
    let from = validity.not_before.to_datetime();
    let until = validity.not_after.to_datetime();
    let left = until - now;
    if now < from {
        Some(Finding::NotYetValid(from.date()))
    } else if now > until {
        Some(Finding::Expired(until.date()))
    } else if left < EXPIRES_SOON && left * 3 < until - from {
        // A certificate with a short validity is not reported as expiring soon from the start.
        Some(Finding::ExpiresSoon(until.date()))
    } else {
        None
    }
}

fn key(certificate: &X509Certificate<'_>) -> (String, Option<Finding>) {
    let (name, is_weak) = match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => (format!("RSA {}", key.key_size()), key.key_size() < RSA_BITS_MIN),
        Ok(PublicKey::EC(point)) => {
            let bits = match point.key_size() {
                // The size of a coordinate in whole bytes.
                528 => 521,
                bits => bits,
            };
            (format!("ECDSA P-{bits}"), bits < 256)
        }
        Ok(PublicKey::DSA(_)) => ("DSA".to_owned(), true),
        _ if certificate.public_key().algorithm.algorithm.to_id_string() == ED25519_OID => {
            ("Ed25519".to_owned(), false)
        }
        _ => ("unknown".to_owned(), false),
    };
    let finding = is_weak.then(|| Finding::WeakKey(name.clone()));
    (name, finding)
}

const ED25519_OID: &str = "1.3.101.112";

/// Signature algorithms with broken hash functions.
const WEAK_SIGNATURES: [(&str, &str); 4] = [
    ("1.2.840.113549.1.1.4", "RSA with MD5"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10040.4.3", "DSA with SHA-1"),
];

fn weak_signature(certificate: &X509Certificate<'_>) -> Option<Finding> {
    // The signature of a self-signed CA certificate is not relevant.
    if certificate.is_ca() && certificate.issuer() == certificate.subject() {
        return None;
    }
    let used = certificate.signature_algorithm.algorithm.to_id_string();
    let weak = WEAK_SIGNATURES.iter().find(|(oid, _)| *oid == used)?;
    Some(Finding::WeakSignature(weak.1))
}

fn general_names<'a>(certificate: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        Ok(None) | Err(_) => &[],
    }
}

fn addresses(certificate: &X509Certificate<'_>) -> Vec<String> {
    let shown = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) | GeneralName::URI(name) | GeneralName::RFC822Name(name) => {
            // CFSSL writes an empty host name if none is given.
            (!name.is_empty()).then(|| (*name).to_owned())
        }
        GeneralName::IPAddress(bytes) => Some(ip(bytes).map_or_else(|| hex(bytes), |ip| ip.to_string())),
        _ => None,
    };
    general_names(certificate).iter().filter_map(shown).collect()
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests;
