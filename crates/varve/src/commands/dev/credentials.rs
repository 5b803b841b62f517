//! The CA, the certificates and the access control policy of the cluster.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use varve_tls::TlsFiles;
use varve_tls::cert::{
    Authority, AuthorityError, CertificateDir, ClientRequest, ClusterName, CommonName, Description,
    DirectoryError, EXPIRES_SOON, Existing, Issued, NodeName, NodeRequest, ServerAddress, Validity,
};

use crate::commands::cert::read_certificate;
use crate::failure::{Exit, Failure};

/// The user with all rights.
const ROOT: &str = "root";
/// The user without rights.
const NOBODY: &str = "nobody";

/// A CA with less remaining validity is replaced. It must not expire before new certificates, which are valid for 365
/// days.
const AUTHORITY_VALIDITY_MIN: Duration = Duration::from_secs(366 * 24 * 60 * 60);

const CERTIFICATES_DIR: &str = "certs";
const POLICY_FILE: &str = "policy.csv";
const POLICY: &str = "\
# Rules: p, SUBJECT, TOPIC, ACTION. Servers read changes within seconds.
p, root, *, *
";

/// The certificates and the policy of the cluster, which exist as files.
#[derive(Debug, Clone)]
pub(super) struct Credentials {
    dir: CertificateDir,
    policy: PathBuf,
}

impl Credentials {
    /// Creates missing files in the directory of the cluster, and replaces certificates that expire soon. An existing
    /// policy is kept.
    ///
    /// # Errors
    /// If files cannot be read or written.
    pub(super) fn prepare(directory: &Path, nodes: &[String]) -> Result<Self, Failure> {
        let dir = CertificateDir::create(&directory.join(CERTIFICATES_DIR))
            .map_err(|error| directory_failure(&error))?;
        let credentials = Self { dir, policy: directory.join(POLICY_FILE) };
        let now = SystemTime::now();
        let authority = credentials.authority(now)?;
        for node in nodes {
            if !credentials.has_certificate(node, &authority, now) {
                credentials.write(node, &issue_node(&authority, node, now)?)?;
            }
        }
        for name in [ROOT, NOBODY] {
            if !credentials.has_certificate(name, &authority, now) {
                credentials.write(name, &issue_client(&authority, name, now)?)?;
            }
        }
        credentials.ensure_policy()?;
        Ok(credentials)
    }

    /// The flags of a server for TLS and access control.
    pub(super) fn server_flags(&self, node: &str) -> Vec<(&'static str, String)> {
        let TlsFiles { ca, cert, key } = self.tls_files(node);
        vec![
            ("--server-tls-ca-file", ca.display().to_string()),
            ("--server-tls-cert-file", cert.display().to_string()),
            ("--server-tls-key-file", key.display().to_string()),
            ("--acl-policy-file", self.policy.display().to_string()),
        ]
    }

    /// TLS files of the user with all rights.
    pub(super) fn root(&self) -> TlsFiles {
        self.tls_files(ROOT)
    }

    /// TLS files of the user without rights.
    pub(super) fn nobody(&self) -> TlsFiles {
        self.tls_files(NOBODY)
    }

    /// The file of the access control policy.
    pub(super) fn policy(&self) -> &Path {
        &self.policy
    }

    fn tls_files(&self, name: &str) -> TlsFiles {
        TlsFiles {
            ca: self.dir.file(varve_tls::cert::AUTHORITY_FILE),
            cert: self.certificate(name),
            key: self.dir.file(&format!("{name}-key.pem")),
        }
    }

    fn certificate(&self, name: &str) -> PathBuf {
        self.dir.file(&format!("{name}.pem"))
    }

    /// Loads the CA, or creates one if it is missing or expires soon.
    fn authority(&self, now: SystemTime) -> Result<Authority, Failure> {
        if self.has_authority(now) {
            let authority = self.dir.authority();
            return authority.map_err(|error| directory_failure(&error).hint(self.recreate_hint()));
        }
        let name = CommonName::new("varve dev").map_err(unexpected)?;
        let authority = Authority::generate(&name, Validity::AUTHORITY, now)
            .map_err(|error| certificate_failure(&error))?;
        self.dir.write_authority(&authority, Existing::Replace).map_err(|error| directory_failure(&error))?;
        Ok(authority)
    }

    /// Whether there is a CA that does not expire soon.
    fn has_authority(&self, now: SystemTime) -> bool {
        let authority = read_certificate(&self.dir.file(varve_tls::cert::AUTHORITY_FILE), now);
        authority.is_some_and(|authority| is_valid_for(&authority, AUTHORITY_VALIDITY_MIN, now))
    }

    /// Whether there is a certificate of this CA with its key, and it does not expire soon.
    fn has_certificate(&self, name: &str, authority: &Authority, now: SystemTime) -> bool {
        match self.dir.issued(name, authority, now) {
            Ok(Some(certificate)) => is_valid_for(&certificate, EXPIRES_SOON, now),
            Ok(None) | Err(_) => false,
        }
    }

    /// Creates or replaces a certificate and its key.
    fn write(&self, name: &str, issued: &Issued) -> Result<(), Failure> {
        let written = self.dir.write_issued(name, issued, Existing::Replace);
        written.map(drop).map_err(|error| directory_failure(&error))
    }

    fn ensure_policy(&self) -> Result<(), Failure> {
        let created = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&self.policy);
        match created.and_then(|mut file| file.write_all(POLICY.as_bytes())) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(Failure::file("write", self.policy.display(), &error))
            }
            _ => Ok(()),
        }
    }

    fn recreate_hint(&self) -> String {
        format!("delete {} to create new certificates", self.dir.file("").display())
    }
}

fn issue_node(authority: &Authority, node: &str, now: SystemTime) -> Result<Issued, Failure> {
    let mut request = NodeRequest::new(ClusterName::default(), NodeName::new(node).map_err(unexpected)?);
    for address in ["127.0.0.1", "::1", "localhost"] {
        request.addresses.push(address.parse::<ServerAddress>().map_err(unexpected)?);
    }
    authority.issue_node(&request, now).map_err(|error| certificate_failure(&error))
}

fn issue_client(authority: &Authority, name: &str, now: SystemTime) -> Result<Issued, Failure> {
    let request = ClientRequest::new(CommonName::new(name).map_err(unexpected)?);
    authority.issue_client(&request, now).map_err(|error| certificate_failure(&error))
}

/// Whether a certificate stays valid for this time.
fn is_valid_for(certificate: &Description, remaining: Duration, now: SystemTime) -> bool {
    SystemTime::from(certificate.not_after) > now + remaining
}

fn directory_failure(error: &DirectoryError) -> Failure {
    match error {
        DirectoryError::Read { path, source } => Failure::file("read", path.display(), source),
        DirectoryError::Write { path, source } => Failure::file("write", path.display(), source),
        _ => Failure::new(Exit::General, error.to_string()),
    }
}

fn certificate_failure(error: &AuthorityError) -> Failure {
    Failure::new(Exit::General, format!("cannot create a certificate: {error}"))
}

/// For fixed names and addresses, which are valid.
fn unexpected(error: impl Display) -> Failure {
    Failure::new(Exit::General, format!("{error}; this is a bug in varve dev"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::tls::TlsSettings;

    fn nodes() -> Vec<String> {
        vec!["node-1".into(), "node-2".into()]
    }

    fn contents(directory: &Path) -> Vec<(String, Vec<u8>)> {
        let files = std::fs::read_dir(directory.join(CERTIFICATES_DIR)).expect("created");
        let mut files: Vec<_> = files
            .map(|file| {
                let path = file.expect("a file").path();
                let name = path.file_name().expect("it has a name").to_string_lossy().into_owned();
                (name, std::fs::read(&path).expect("readable"))
            })
            .collect();
        files.sort();
        files
    }

    #[test]
    fn existing_files_are_kept_and_private() {
        let directory = tempfile::tempdir().expect("a directory");
        let created = Credentials::prepare(directory.path(), &nodes()).expect("created");
        let before = contents(directory.path());
        assert_eq!(before.len(), 2 * 5);
        for (name, _) in before.iter().filter(|(name, _)| name.ends_with("-key.pem")) {
            let metadata =
                std::fs::metadata(directory.path().join(CERTIFICATES_DIR).join(name)).expect("it exists");
            assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{name}");
        }
        let dir = std::fs::metadata(directory.path().join(CERTIFICATES_DIR)).expect("it exists");
        assert_eq!(dir.permissions().mode() & 0o777, 0o700);
        std::fs::write(created.policy(), "p, mine, *, *\n").expect("written");
        Credentials::prepare(directory.path(), &nodes()).expect("it exists");
        assert_eq!(contents(directory.path()), before);
        assert_eq!(std::fs::read_to_string(created.policy()).expect("it exists"), "p, mine, *, *\n");
        TlsSettings::from(created.root()).open().expect("valid");
        TlsSettings::from(created.nobody()).open().expect("valid");
    }

    #[test]
    fn missing_and_expiring_certificates_are_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let created = Credentials::prepare(directory.path(), &nodes()).expect("created");
        let before = contents(directory.path());
        std::fs::remove_file(created.root().key).expect("it exists");
        let authority = created.dir.authority().expect("it exists");
        let mut request = ClientRequest::new(CommonName::new(NOBODY).expect("a valid name"));
        request.validity = Validity::of_certificate(Duration::from_secs(3600)).expect("long enough");
        let short = authority.issue_client(&request, SystemTime::now()).expect("issued");
        created.dir.write_issued(NOBODY, &short, Existing::Replace).expect("written");
        Credentials::prepare(directory.path(), &nodes()).expect("created");
        let changed = |before: &[(String, Vec<u8>)]| -> Vec<String> {
            let now = contents(directory.path());
            now.into_iter().filter(|file| !before.contains(file)).map(|(name, _)| name).collect()
        };
        assert_eq!(changed(&before), ["nobody-key.pem", "nobody.pem", "root-key.pem", "root.pem"]);
        assert!(created.has_certificate(NOBODY, &authority, SystemTime::now()));

        std::fs::remove_file(created.root().ca).expect("it exists");
        Credentials::prepare(directory.path(), &nodes()).expect("created");
        assert_eq!(changed(&before).len(), 10, "certificates of the old CA are replaced");
        TlsSettings::from(created.root()).open().expect("valid");
    }

    #[test]
    fn certificates_are_replaced_after_an_interrupted_change_of_the_ca() {
        let directory = tempfile::tempdir().expect("a directory");
        let created = Credentials::prepare(directory.path(), &nodes()).expect("created");
        let name = CommonName::new("varve dev").expect("a valid name");
        let authority =
            Authority::generate(&name, Validity::AUTHORITY, SystemTime::now()).expect("generated");
        created.dir.write_authority(&authority, Existing::Replace).expect("written");
        Credentials::prepare(directory.path(), &nodes()).expect("it exists");
        for name in ["node-1", "node-2", ROOT, NOBODY] {
            let issued = created.dir.issued(name, &authority, SystemTime::now());
            assert!(matches!(issued, Ok(Some(_))), "{name}: {issued:?}");
        }
    }
}
