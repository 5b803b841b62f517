//! `varve cert show`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Args;
use serde::Serialize;
use varve_tls::cert::{
    CrlDescription, Description, Finding, InspectError, Inspected, NodeUri, Role, inspect,
};

use super::read_failure;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Output, one_line, table_json_or_jsonl};
use crate::text::plural;
use crate::time::format_time;

const EXAMPLES: &str = "\
Examples:
  varve cert show certs/node-1.pem
  varve cert show certs/*.pem -o jsonl";
const NOTES: &str = "\
Ignores private keys if there are several files. Exits with 9 if a certificate or revocation list cannot be used, for example \
because it has expired.";

/// Arguments of `cert show`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ShowArgs {
    /// Certificates or revocation lists (PEM)
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
}

/// A certificate or a revocation list. A file can contain several certificates.
#[derive(Debug, Default, Serialize)]
struct ShownItem {
    file: String,
    /// `authority`, `node`, `server`, `client`, `other` or `revocations`.
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    issuer: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<String>,
    not_before: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_after: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    serial: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint_sha256: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked: Option<usize>,
    problems: Vec<String>,
    warnings: Vec<String>,
    /// Description for text output.
    #[serde(skip)]
    title: String,
}

/// Prints the contents of the files.
pub(super) fn run(args: &ShowArgs) -> Result<(), Failure> {
    let now = SystemTime::now();
    let mut shown = Vec::new();
    for file in &args.files {
        let text = varve_tls::cert::read(file).map_err(|error| read_failure(file, &error))?;
        match inspect(&text, now) {
            Ok(found) => shown.extend(found.into_iter().map(|found| ShownItem::new(file, found))),
            // `certs/*.pem` includes the keys.
            Err(InspectError::PrivateKey) if args.files.len() > 1 => {}
            Err(error) => return Err(Failure::usage(format!("{}: {error}", file.display()))),
        }
    }
    let unusable = shown.iter().filter(|shown| !shown.problems.is_empty()).count();
    write(&shown, args.output)?;
    match unusable {
        0 => Ok(()),
        1 => Err(Failure::new(Exit::Unhealthy, "one certificate or list cannot be used")),
        _ => Err(Failure::new(Exit::Unhealthy, format!("{unusable} certificates or lists cannot be used"))),
    }
}

impl ShownItem {
    fn new(file: &Path, found: Inspected) -> Self {
        let file = file.display().to_string();
        match found {
            Inspected::Certificate(description) => Self::certificate(file, *description),
            Inspected::Revocations(list) => Self::revocations(file, &list),
        }
    }

    fn certificate(file: String, description: Description) -> Self {
        let (warnings, problems): (Vec<_>, Vec<_>) =
            description.findings.iter().partition(|finding| finding.is_warning());
        let texts = |findings: Vec<&Finding>| findings.into_iter().map(ToString::to_string).collect();
        let (kind, node) = kind(&description.role);
        Self {
            file,
            kind,
            title: description.role.to_string(),
            subject: description.subject.map(|subject| subject.to_string()),
            cluster: node.map(|node| node.cluster.to_string()),
            node: node.map(|node| node.node.to_string()),
            name: Some(description.name),
            issuer: description.issuer,
            addresses: description.addresses,
            not_before: format_time(description.not_before.unix_timestamp() * 1000),
            not_after: Some(format_time(description.not_after.unix_timestamp() * 1000)),
            serial: Some(description.serial),
            fingerprint_sha256: Some(description.fingerprint),
            key: Some(description.key),
            revoked: None,
            problems: texts(problems),
            warnings: texts(warnings),
        }
    }

    fn revocations(file: String, list: &CrlDescription) -> Self {
        let expired =
            "it has expired, so servers reject all certificates of its CA: renew it with `varve cert revoke`";
        let no_expiry = "it has no expiry date";
        Self {
            file,
            kind: "revocations",
            title: format!("revocation list with {}", plural(list.revoked, "certificate")),
            issuer: list.issuer.clone(),
            not_before: format_time(list.issued_at.unix_timestamp() * 1000),
            not_after: list.expires_at.map(|until| format_time(until.unix_timestamp() * 1000)),
            revoked: Some(list.revoked),
            problems: if list.is_expired { vec![expired.to_owned()] } else { Vec::new() },
            warnings: if list.expires_at.is_none() { vec![no_expiry.to_owned()] } else { Vec::new() },
            ..Self::default()
        }
    }

    /// The lines of the text output.
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {}", self.file, self.title)];
        let mut line = |name: &str, value: Option<&str>| {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                lines.push(format!("  {name:<12} {value}"));
            }
        };
        let validity = self.not_after.as_deref().map(|until| format!("{} to {until}", self.not_before));
        line("subject", self.subject.as_deref());
        line("name", self.name.as_deref());
        line("issuer", Some(&self.issuer));
        line("addresses", Some(&self.addresses.join(", ")));
        line("valid", validity.as_deref());
        line("key", self.key.as_deref());
        line("serial", self.serial.as_deref());
        line("sha-256", self.fingerprint_sha256.as_deref());
        lines.extend(self.problems.iter().map(|problem| format!("  problem: {problem}")));
        lines.extend(self.warnings.iter().map(|warning| format!("  warning: {warning}")));
        lines
    }
}

fn kind(role: &Role) -> (&'static str, Option<&NodeUri>) {
    match role {
        Role::Authority => ("authority", None),
        Role::Node(node) => ("node", Some(node)),
        Role::Server => ("server", None),
        Role::Client => ("client", None),
        Role::Other => ("other", None),
    }
}

fn write(shown: &[ShownItem], format: Format) -> Result<(), Failure> {
    Output::new().print_list(format, shown, |out| {
        shown.iter().flat_map(ShownItem::lines).try_for_each(|line| out.line(&one_line(&line)))
    })
}
