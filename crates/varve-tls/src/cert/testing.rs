//! A certificate authority for TLS tests, with a directory for issued certificates. All certificates are
//! valid for one hour from their creation, which tests can set in the past.
//!
//! For tests only: errors panic.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint, KeyIdMethod,
    SerialNumber,
};

use crate::cert::{
    AUTHORITY_FILE, Authority, AuthorityError, CertificateDir, CertificateFiles, ClientRequest, ClusterName,
    CommonName, Existing, Issued, NodeName, NodeRequest, Revocations, Validity, certificates, read,
};

/// Created now.
pub const NEW: Duration = Duration::ZERO;
/// Created so long ago that a validity of one hour has expired.
pub const EXPIRED: Duration = Duration::from_secs(2 * 3600);

/// A CA with a directory for issued certificates.
#[derive(Debug)]
pub struct TestPki {
    authority: Authority,
    dir: CertificateDir,
    /// Contains `dir`, and is deleted when this is dropped.
    _home: tempfile::TempDir,
}

impl TestPki {
    /// Creates a CA with this name in a temporary directory.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be created");
        let dir = CertificateDir::create(&home.path().join("certs")).expect("the directory can be created");
        let name = CommonName::new(name).expect("a valid name");
        let authority = Authority::generate(&name, Validity::AUTHORITY, SystemTime::now())
            .expect("the CA can be generated");
        dir.write_authority(&authority, Existing::Refuse).expect("the files can be written");
        Self { authority, dir, _home: home }
    }

    /// The CA.
    #[must_use]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The path of a file in the directory.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.file(file)
    }

    /// The path of the CA certificate.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.path(AUTHORITY_FILE)
    }

    /// The directory of the certificates.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Issues a node certificate, replacing an existing one. The file name contains cluster and node, or only
    /// the node for the default cluster.
    pub fn issue_node(
        &self,
        cluster: &str,
        node: &str,
        addresses: &[&str],
        age: Duration,
    ) -> CertificateFiles {
        let cluster = ClusterName::new(cluster).expect("a valid name");
        let file =
            if cluster == ClusterName::default() { node.to_owned() } else { format!("{cluster}-{node}") };
        let mut request = NodeRequest::new(cluster, NodeName::new(node).expect("a valid name"));
        request.addresses = addresses.iter().map(|addr| addr.parse().expect("a valid address")).collect();
        request.validity = hour();
        self.write_issued(&file, self.authority.issue_node(&request, SystemTime::now() - age))
    }

    /// Issues a client certificate, replacing an existing one.
    pub fn issue_client(&self, name: &str, age: Duration) -> CertificateFiles {
        let request = ClientRequest { name: CommonName::new(name).expect("a valid name"), validity: hour() };
        self.write_issued(name, self.authority.issue_client(&request, SystemTime::now() - age))
    }

    /// Replaces the revocation list by one with exactly these certificates, issued `age` ago.
    pub fn revoke(&self, files: &[&Path], age: Duration) -> PathBuf {
        let mut revocations = Revocations::default();
        let now = SystemTime::now();
        for file in files {
            for der in certificates(&read(file).expect("the file exists")).expect("it holds certificates") {
                revocations.revoke(&der, &self.authority, now).expect("the certificate belongs to this CA");
            }
        }
        let validity = Validity::of_revocations(Duration::from_secs(3600)).expect("a valid period");
        let list = revocations.sign(&self.authority, validity, now - age).expect("the list can be signed");
        self.dir.write_revocations(&list).expect("the list can be written")
    }

    /// A revocation list in PEM format, without certificates. It is only for the part of the CA's certificates that
    /// names this distribution point.
    #[must_use]
    pub fn partial_revocations(&self, distribution_point: &str) -> String {
        let (this_update, next_update) = hour().period_from(SystemTime::now()).expect("a valid time");
        let distribution_point = CrlDistributionPoint { uris: vec![distribution_point.to_owned()] };
        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: Some(CrlIssuingDistributionPoint { distribution_point, scope: None }),
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        self.authority.sign_list(&params).expect("the list can be signed")
    }

    /// Replaces a file atomically.
    pub fn write(&self, file: &str, text: &str) {
        let new = self.path("new");
        std::fs::write(&new, text).expect("the file can be written");
        std::fs::rename(new, self.path(file)).expect("the file can be renamed");
    }

    fn write_issued(&self, name: &str, issued: Result<Issued, AuthorityError>) -> CertificateFiles {
        let issued = issued.expect("the certificate can be issued");
        self.dir.write_issued(name, &issued, Existing::Replace).expect("the files can be written")
    }
}

/// Generates a CA that uses Ed25519 for all keys. Its signatures have a constant length, unlike those of
/// ECDSA, so that handshakes do too. The simulation needs this to be deterministic, although keys are random.
///
/// # Errors
/// As [`Authority::generate`].
pub fn authority_with_fixed_signature_length(
    name: &CommonName,
    validity: Validity,
    now: SystemTime,
) -> Result<Authority, AuthorityError> {
    Authority::generate_with(&rcgen::PKCS_ED25519, name, validity, now)
}

fn hour() -> Validity {
    Validity::of_certificate(Duration::from_secs(3600)).expect("a valid period")
}
