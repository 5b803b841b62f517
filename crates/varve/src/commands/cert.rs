//! `varve cert`: a certificate authority (CA) in a directory, and its certificates.

mod show;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{ArgGroup, Args, Subcommand};
use varve_gossip::{GossipKey, GossipKeyRing};
use varve_tls::cert::{
    AUTHORITY_FILE, Authority, AuthorityError, CertificateDir, ClientRequest, ClusterName, CommonName,
    Description, DirectoryError, Existing, Issued, NodeName, NodeRequest, Revocations, ServerAddress,
    Validity,
};

use crate::cli::Verbosity;
use crate::commands::gossip::key_failure;
use crate::failure::{Exit, Failure};
use crate::text::parse_duration;
use crate::time::format_time;

/// Name of the gossip key in the directory.
const GOSSIP_KEY_FILE: &str = "gossip.key";

const INIT_EXAMPLES: &str = "\
Examples:
  varve cert init --dir certs
  varve cert init --dir certs --if-missing        for scripts that can run again
  varve cert issue --dir certs --server node-1 --san 127.0.0.1
  varve cert issue --dir certs --client alice";
const INIT_NOTES: &str = "\
Creates these files:
  ca.pem          certificate of the CA, for all servers and clients
  ca-key.pem      private key of the CA. Do not copy it to servers
  gossip.key      key that encrypts gossip, for all servers

Only you can read the keys (mode 0600).";

const ISSUE_EXAMPLES: &str = "\
Examples:
  varve cert issue --dir certs --server node-1 --san node-1.example.com,10.0.0.1
  varve cert issue --dir certs --server node-1 --san 127.0.0.1 --cluster prod --valid 90d
  varve cert issue --dir certs --client alice
  varve cert issue --dir ca --out node-1 --server node-1 --if-missing";
const ISSUE_NOTES: &str = "\
Creates NAME.pem and NAME-key.pem. The certificate of a server contains the node and its cluster (varve://CLUSTER/node/NAME) and \
the addresses of the server; the server uses it for clients and for other nodes. The name of a client is its subject in access \
control policies. --out also copies ca.pem, and gossip.key for a server, so that the directory has all files that the server or \
client needs.";

const REVOKE_EXAMPLES: &str = "\
Examples:
  varve cert revoke --dir certs certs/alice.pem
  varve cert revoke --dir certs                   write the list, even if it is empty";
const REVOKE_NOTES: &str = "\
Writes the revocation list crl.pem, for all servers. By default, it outlives the CA. With --valid, renew it \
in time, without a FILE if there is nothing to revoke: servers reject all certificates of the CA after the list expires.";

/// Commands for certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a certificate authority (CA) and a gossip key
    Init(InitArgs),
    /// Create a certificate for a server or a client
    Issue(IssueArgs),
    /// Show certificates and check them for problems
    Show(show::ShowArgs),
    /// Revoke certificates, and write the revocation list for servers
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
struct DirArg {
    /// Directory of the CA
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
}

/// Arguments of `cert init`.
#[derive(Debug, Args)]
#[command(before_help = INIT_EXAMPLES, after_help = INIT_NOTES)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    dir: DirArg,
    /// Name of the CA
    #[arg(long, default_value = "Varve CA", value_name = "NAME", value_parser = common_name)]
    name: CommonName,
    /// Validity of the CA certificate [default: 3652d]
    #[arg(long, value_name = "TIME", value_parser = authority_validity)]
    valid: Option<Validity>,
    /// Replace an existing CA, but keep an existing gossip key
    #[arg(long, alias = "force")]
    replace: bool,
    /// Succeed if the CA already exists, and keep it
    #[arg(long, conflicts_with = "replace")]
    if_missing: bool,
}

/// Arguments of `cert issue`.
#[derive(Debug, Args)]
#[command(before_help = ISSUE_EXAMPLES, after_help = ISSUE_NOTES)]
#[command(group = ArgGroup::new("owner").required(true).args(["server", "client"]))]
pub(crate) struct IssueArgs {
    #[command(flatten)]
    dir: DirArg,
    /// Create a certificate for the server with this node name
    #[arg(long, value_name = "NAME")]
    server: Option<NodeName>,
    /// Create a certificate for a client with this subject
    #[arg(long, value_name = "NAME", value_parser = common_name)]
    client: Option<CommonName>,
    /// Host names and IP addresses of the server. Its node name is always included
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', conflicts_with = "client")]
    san: Vec<ServerAddress>,
    /// Cluster of the server. Nodes accept only nodes of the same cluster
    #[arg(long, value_name = "NAME", conflicts_with = "client", default_value = "varve")]
    cluster: ClusterName,
    /// Validity of the certificate [default: 365d]
    #[arg(long, value_name = "TIME", value_parser = certificate_validity)]
    valid: Option<Validity>,
    /// Directory for the certificate, created if missing [default: the directory of the CA]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Replace an existing certificate
    #[arg(long, alias = "force")]
    replace: bool,
    /// Succeed if the certificate already exists, and keep it while it is valid
    #[arg(long, conflicts_with = "replace")]
    if_missing: bool,
}

/// Arguments of `cert revoke`.
#[derive(Debug, Args)]
#[command(before_help = REVOKE_EXAMPLES, after_help = REVOKE_NOTES)]
pub(crate) struct RevokeArgs {
    /// Certificates to revoke [default: none, only write the list]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    dir: DirArg,
    /// Validity of the revocation list [default: 30 years]
    #[arg(long, value_name = "TIME", value_parser = revocations_validity)]
    valid: Option<Validity>,
}

pub(crate) fn run(command: CertCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        CertCommand::Init(args) => init(&args, verbosity),
        CertCommand::Issue(args) => issue(args, verbosity),
        CertCommand::Show(args) => show::run(&args),
        CertCommand::Revoke(args) => revoke(&args, verbosity),
    }
}

fn common_name(text: &str) -> Result<CommonName, String> {
    CommonName::new(text).map_err(|error| error.to_string())
}

fn certificate_validity(text: &str) -> Result<Validity, String> {
    Validity::of_certificate(parse_duration(text)?).map_err(|error| error.to_string())
}

fn authority_validity(text: &str) -> Result<Validity, String> {
    Validity::of_authority(parse_duration(text)?).map_err(|error| error.to_string())
}

fn revocations_validity(text: &str) -> Result<Validity, String> {
    Validity::of_revocations(parse_duration(text)?).map_err(|error| error.to_string())
}

/// Without `replace`, an existing file is an error.
fn existing(replace: bool) -> Existing {
    if replace { Existing::Replace } else { Existing::Refuse }
}

fn directory_failure(error: &DirectoryError) -> Failure {
    match error {
        DirectoryError::Exists { path } => {
            Failure::new(Exit::Precondition, format!("{} already exists", path.display())).hint(
                "add --replace to replace it, and copy the new file to all servers and clients that use the old one",
            )
        }
        DirectoryError::Read { path, source } => Failure::file("read", path.display(), source)
            .hint_if_not_found("`varve cert init --dir DIR` creates a CA in DIR"),
        DirectoryError::Write { path, source } => Failure::file("write", path.display(), source),
        DirectoryError::ExposedKey { path, mode } => {
            Failure::usage(format!("other users can read or change {} (mode {mode:04o})", path.display()))
                .hint(format!("run `chmod 600 {}`", path.display()))
        }
        DirectoryError::Unusable { .. } => {
            Failure::new(Exit::Precondition, error.to_string()).hint("add --replace to replace it")
        }
        DirectoryError::Reserved { .. } => Failure::usage(error.to_string()),
        DirectoryError::Authority { .. } | DirectoryError::Revocations { .. } => {
            Failure::new(Exit::Precondition, error.to_string())
        }
    }
}

fn init(args: &InitArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let dir = CertificateDir::create(&args.dir.dir).map_err(|error| directory_failure(&error))?;
    let certificate = dir.file(AUTHORITY_FILE);
    // The certificate is written last: without it, the CA is incomplete and is created again.
    if args.if_missing && certificate.symlink_metadata().is_ok() {
        dir.authority().map_err(|error| directory_failure(&error))?;
        verbosity.status(&format!("kept existing CA {}", certificate.display()));
    } else {
        create_authority(args, &dir, verbosity)?;
    }
    let gossip_key = dir.file(GOSSIP_KEY_FILE);
    if gossip_key.symlink_metadata().is_ok() {
        verbosity.status(&format!("kept existing gossip key {}", gossip_key.display()));
        return Ok(());
    }
    let created = GossipKey::generate().and_then(|key| key.write_file(&gossip_key));
    created.map_err(|error| key_failure(&error))?;
    verbosity.status(&format!("created gossip key {}, for all servers", gossip_key.display()));
    Ok(())
}

fn create_authority(args: &InitArgs, dir: &CertificateDir, verbosity: Verbosity) -> Result<(), Failure> {
    let validity = args.valid.unwrap_or(Validity::AUTHORITY);
    let authority = Authority::generate(&args.name, validity, SystemTime::now())
        .map_err(|error| Failure::new(Exit::General, error.to_string()))?;
    let written = dir
        .write_authority(&authority, existing(args.replace || args.if_missing))
        .map_err(|error| directory_failure(&error))?;
    verbosity.status(&format!(
        "created CA certificate {}, for all servers and clients",
        written.certificate.display()
    ));
    verbosity.status(&format!("created CA key {}; do not copy it to servers", written.key.display()));
    Ok(())
}

fn issue(args: IssueArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let dir = CertificateDir::at(&args.dir.dir);
    let authority = dir.authority().map_err(|error| directory_failure(&error))?;
    let now = SystemTime::now();
    let out = match &args.out {
        Some(out) => prepare_out_dir(&args, &dir, out, &authority)?,
        None => dir,
    };
    let name = args.server.as_ref().map(ToString::to_string);
    let name = name.or(args.client.as_ref().map(ToString::to_string)).unwrap_or_default();
    let mut replace = args.replace;
    if args.if_missing {
        let current = out.issued(&name, &authority, now).map_err(|error| directory_failure(&error))?;
        if let Some(current) = current {
            let until = not_after(&current);
            verbosity
                .status(&format!("kept existing certificate {name}: {}, valid until {until}", current.role));
            return Ok(());
        }
        // There is no certificate, but an interrupted command can have left its key.
        replace = true;
    }
    let former = read_certificate(&out.file(&format!("{name}.pem")), now);
    let issued = issue_certificate(args, &authority, now)?;
    let written =
        out.write_issued(&name, &issued, existing(replace)).map_err(|error| directory_failure(&error))?;
    let description = Description::of(&issued.certificate_der, now)
        .map_err(|error| Failure::new(Exit::General, format!("the new certificate is invalid: {error}")))?;
    verbosity.status(&format!(
        "created {} and {}: {}, valid until {}",
        written.certificate.display(),
        written.key.display(),
        description.role,
        not_after(&description)
    ));
    let is_lost = |address: &String| !description.addresses.contains(address);
    let former_addresses = former.map(|former| former.addresses).unwrap_or_default();
    let lost: Vec<String> = former_addresses.into_iter().filter(is_lost).collect();
    if !lost.is_empty() {
        let lost = lost.join(", ");
        verbosity.status(&format!(
            "warning: it is not valid for {lost}, unlike the former one; repeat --san and --cluster to keep them"
        ));
    }
    Ok(())
}

/// Describes the first certificate in a file. `None` if it cannot be read.
pub(crate) fn read_certificate(file: &Path, now: SystemTime) -> Option<Description> {
    let chain = varve_tls::cert::certificates(&varve_tls::cert::read(file).ok()?).ok()?;
    Description::of(chain.first()?, now).ok()
}

fn issue_certificate(args: IssueArgs, authority: &Authority, now: SystemTime) -> Result<Issued, Failure> {
    let validity = args.valid.unwrap_or(Validity::CERTIFICATE);
    let issued = match (args.server, args.client) {
        (Some(node), _) => {
            let request = NodeRequest { cluster: args.cluster, node, addresses: args.san, validity };
            authority.issue_node(&request, now)
        }
        (None, Some(client)) => authority.issue_client(&ClientRequest { name: client, validity }, now),
        // The argument group requires one of them.
        (None, None) => return Err(Failure::usage("use --server NAME or --client NAME")),
    };
    issued.map_err(|error| match error {
        AuthorityError::ExpiresAfterCa { .. } => Failure::usage(error.to_string()),
        _ => Failure::new(Exit::General, error.to_string()),
    })
}

/// Creates the directory of `--out` with the files that a server or client needs besides its own certificate.
fn prepare_out_dir(
    args: &IssueArgs,
    dir: &CertificateDir,
    out: &Path,
    authority: &Authority,
) -> Result<CertificateDir, Failure> {
    let out = CertificateDir::create(out).map_err(|error| directory_failure(&error))?;
    out.write_ca_certificate(authority, existing(args.replace)).map_err(|error| directory_failure(&error))?;
    let from = dir.file(GOSSIP_KEY_FILE);
    let to = out.file(GOSSIP_KEY_FILE);
    // An existing gossip key can be newer, because keys are rotated on the servers.
    if args.server.is_some() && from.exists() && to.symlink_metadata().is_err() {
        let copied = GossipKeyRing::read_file(&from).and_then(|keys| keys.write_file(&to));
        copied.map_err(|error| key_failure(&error))?;
    }
    Ok(out)
}

fn not_after(description: &Description) -> String {
    format_time(description.not_after.unix_timestamp() * 1000)
}

fn revoke(args: &RevokeArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let dir = CertificateDir::at(&args.dir.dir);
    let authority = dir.authority().map_err(|error| directory_failure(&error))?;
    let _lock = dir.lock_revocations().map_err(|error| directory_failure(&error))?;
    let mut list = dir.revocations(&authority).map_err(|error| directory_failure(&error))?;
    for file in &args.files {
        if !revoke_file(file, &mut list, &authority)? {
            verbosity.status(&format!("{} is already revoked", file.display()));
        }
    }
    let signed = list.sign(&authority, args.valid.unwrap_or(Validity::REVOCATIONS), SystemTime::now());
    let signed = signed.map_err(|error| Failure::new(Exit::General, error.to_string()))?;
    let written = dir.write_revocations(&signed).map_err(|error| directory_failure(&error))?;
    verbosity.status(&format!(
        "created revocation list {}, for all servers; revoked certificates: {}",
        written.display(),
        list.len()
    ));
    Ok(())
}

/// Adds a certificate to the list. Returns `false` if the list has it already.
fn revoke_file(file: &Path, list: &mut Revocations, authority: &Authority) -> Result<bool, Failure> {
    let invalid = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", file.display()));
    let text = varve_tls::cert::read(file).map_err(|error| read_failure(file, &error))?;
    let chain = varve_tls::cert::certificates(&text).map_err(|error| invalid(&error))?;
    // Intermediate certificates in the same file stay valid.
    let certificate = chain.first().expect("a file without certificates is an error");
    list.revoke(certificate, authority, SystemTime::now()).map_err(|error| invalid(&error))
}

fn read_failure(file: &Path, error: &DirectoryError) -> Failure {
    match error {
        DirectoryError::Read { source, .. } => Failure::file("read", file.display(), source),
        _ => Failure::usage(error.to_string()),
    }
}
