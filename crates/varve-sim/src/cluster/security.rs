//! Certificates and policy of a secured cluster.
//!
//! Keys are random even for the same seed, since aws-lc uses the kernel's generator directly. All data
//! derived from them has a constant length, and nothing else affects the run, so that runs of a seed are
//! still equal.

use super::load::CLIENT_HOSTS;
use super::plan::{Plan, name_of};
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use varve_server::{AclFiles, SecurityConfig};
use varve_tls::cert::testing::authority_with_fixed_signature_length;
use varve_tls::cert::{
    AUTHORITY_FILE, Authority, CertificateDir, ClientRequest, ClusterName, CommonName, Existing, NodeName,
    NodeRequest, Validity,
};
use varve_tls::{ClientTls, ClientTlsSettings, ServerTlsSettings, TlsError, TlsFiles, TlsVersion};

/// The subject that creates the topics.
pub(super) const TOPIC_CREATOR: &str = "topic-creator";
/// The subject that checks the recovery.
pub(super) const HEALTH_CHECKER: &str = "health-checker";
/// The subject that makes backups and branches.
pub(super) const BACKUP_OPERATOR: &str = "backup-operator";
/// A subject without permissions.
pub(super) const INTRUDER: &str = "intruder";

/// The policy. It permits exactly what each client needs.
const POLICY: &str = "\
p, topic-creator, *, *
p, health-checker, *, *
p, backup-operator, *, *
p, apps, events, produce
p, apps, events, consume
p, apps, audit, produce
p, apps, audit, consume
p, apps, group:workers, consume
p, apps, orders, produce
p, apps, orders, consume
p, apps, invoices, produce
p, apps, invoices, consume
p, apps, group:copiers, consume
g, client-1, apps
g, client-2, apps
p, client-2, *, admin
";
const POLICY_FILE: &str = "policy.csv";

/// The age of certificates: more than the error of any wall clock.
const AGE: Duration = Duration::from_secs(24 * 3600);
/// Maximum age of a connection, so that some are closed for their age in most runs.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
/// Interval of checks for changed files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A real directory with certificates and a policy. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Certificates(Rc<Issuer>);

#[derive(Debug)]
struct Issuer {
    dir: CertificateDir,
    authority: Authority,
    issued_at: SystemTime,
}

impl Certificates {
    /// Issues certificates for all nodes and clients.
    pub(super) fn issue(dir: &Path, plan: &Plan) -> Result<Self, Box<dyn Error>> {
        let dir = CertificateDir::create(dir)?;
        let issued_at = SystemTime::now() - AGE;
        let name = CommonName::new("authority")?;
        let authority = authority_with_fixed_signature_length(&name, Validity::AUTHORITY, issued_at)?;
        fs::write(dir.file(AUTHORITY_FILE), authority.certificate_pem())?;
        fs::write(dir.file(POLICY_FILE), POLICY)?;
        let certificates = Self(Rc::new(Issuer { dir, authority, issued_at }));
        for name in (1..=plan.final_nodes()).map(name_of) {
            certificates.issue_to_node(&name)?;
        }
        let Issuer { dir, authority, issued_at } = &*certificates.0;
        for name in CLIENT_HOSTS.into_iter().chain([TOPIC_CREATOR, HEALTH_CHECKER, BACKUP_OPERATOR, INTRUDER])
        {
            let request = ClientRequest::new(CommonName::new(name)?);
            dir.write_issued(name, &authority.issue_client(&request, *issued_at)?, Existing::Refuse)?;
        }
        Ok(certificates)
    }

    /// Issues a certificate for a node, replacing an existing one.
    pub(super) fn issue_to_node(&self, name: &str) -> Result<(), Box<dyn Error>> {
        let Issuer { dir, authority, issued_at } = &*self.0;
        let request = NodeRequest::new(ClusterName::default(), NodeName::new(name)?);
        dir.write_issued(name, &authority.issue_node(&request, *issued_at)?, Existing::Replace)?;
        Ok(())
    }

    /// The security settings of a node.
    pub(super) fn of_node(&self, name: &str) -> SecurityConfig {
        let files = self.files(name);
        SecurityConfig {
            tls: ServerTlsSettings {
                server: files.clone(),
                peer: files,
                crl: None,
                min_version: TlsVersion::default(),
            },
            acl: AclFiles { model: None, policy: self.0.dir.file(POLICY_FILE) },
            connection_age_max: CONNECTION_AGE_MAX,
            reload_interval: RELOAD_INTERVAL,
        }
    }

    /// The TLS settings of a client.
    pub(super) fn of_client(&self, name: &str) -> Result<ClientTls, TlsError> {
        ClientTls::open(ClientTlsSettings { files: self.files(name), server_name: None })
    }

    /// The CA certificate for servers.
    pub(super) fn authority(&self) -> PathBuf {
        self.0.dir.file(AUTHORITY_FILE)
    }

    fn files(&self, name: &str) -> TlsFiles {
        let file = |name: String| self.0.dir.file(&name);
        TlsFiles {
            cert: file(format!("{name}.pem")),
            key: file(format!("{name}-key.pem")),
            ca: self.authority(),
        }
    }
}
