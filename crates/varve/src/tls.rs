//! TLS settings of client commands: flags, environment variables and contexts.

use std::path::PathBuf;

use clap::Args;
use serde::{Deserialize, Serialize};
use varve_client::{Client, ClientBuilder, ClientTls, ClientTlsSettings, TlsError, TlsFiles};

use crate::failure::Failure;

/// Environment variables. Flags replace them.
pub(crate) const CA_VARIABLE: &str = "VARVE_TLS_CA_FILE";
pub(crate) const CERT_VARIABLE: &str = "VARVE_TLS_CERT_FILE";
pub(crate) const KEY_VARIABLE: &str = "VARVE_TLS_KEY_FILE";
pub(crate) const NAME_VARIABLE: &str = "VARVE_TLS_SERVER_NAME";
pub(crate) const USER_VARIABLE: &str = "VARVE_USER";
/// The password has no flag, which other users of the machine could see, and no place in a context.
pub(crate) const PASSWORD_VARIABLE: &str = "VARVE_PASSWORD";

/// TLS settings from one source, possibly incomplete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct TlsArgs {
    // Not doc comments: rustdoc would take the brackets for links.
    #[arg(help = "CA that signs the certificates of servers (PEM) [env: VARVE_TLS_CA_FILE]")]
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    tls_ca_file: Option<PathBuf>,
    #[arg(help = "Client certificate (PEM) [env: VARVE_TLS_CERT_FILE]")]
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    tls_cert_file: Option<PathBuf>,
    #[arg(help = "Private key of the client certificate (PEM) [env: VARVE_TLS_KEY_FILE]")]
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    tls_key_file: Option<PathBuf>,
    #[arg(help = "Server name to expect in certificates, if it differs from the address \
                  [env: VARVE_TLS_SERVER_NAME]")]
    #[arg(long, value_name = "NAME", help_heading = "Connection")]
    tls_server_name: Option<String>,
    #[arg(help = "Log in as this user instead of with a certificate; the password is in VARVE_PASSWORD \
                  [env: VARVE_USER]")]
    #[arg(long = "user", value_name = "NAME", help_heading = "Connection")]
    login_user: Option<String>,
}

/// Complete TLS settings for the connection to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TlsSettings {
    /// CA that signs the certificates of servers.
    pub(crate) ca_file: PathBuf,
    #[serde(flatten)]
    pub(crate) identity: Identity,
    /// Server name to expect in certificates, if it differs from the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) server_name: Option<String>,
}

/// How the client identifies itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Identity {
    /// By a certificate and its private key.
    Certificate { cert_file: PathBuf, key_file: PathBuf },
    /// By the password of a user, which is in [`PASSWORD_VARIABLE`].
    User { user: String },
}

impl TlsArgs {
    /// The settings from environment variables. Empty variables are ignored.
    pub(crate) fn from_environment() -> Self {
        let get = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        Self {
            tls_ca_file: get(CA_VARIABLE).map(PathBuf::from),
            tls_cert_file: get(CERT_VARIABLE).map(PathBuf::from),
            tls_key_file: get(KEY_VARIABLE).map(PathBuf::from),
            tls_server_name: get(NAME_VARIABLE).map(|name| name.to_string_lossy().into_owned()),
            login_user: get(USER_VARIABLE).map(|name| name.to_string_lossy().into_owned()),
        }
    }

    /// These settings as flags.
    pub(crate) fn to_flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        for (flag, file) in [
            ("--tls-ca-file", &self.tls_ca_file),
            ("--tls-cert-file", &self.tls_cert_file),
            ("--tls-key-file", &self.tls_key_file),
        ] {
            if let Some(file) = file {
                flags.extend([flag.to_owned(), file.display().to_string()]);
            }
        }
        if let Some(name) = &self.tls_server_name {
            flags.extend(["--tls-server-name".to_owned(), name.clone()]);
        }
        if let Some(user) = &self.login_user {
            flags.extend(["--user".to_owned(), user.clone()]);
        }
        flags
    }

    /// Fills in missing settings from another source. The certificate, its key and the user always come from the same
    /// source.
    pub(crate) fn or(self, other: Self) -> Self {
        let tls_ca_file = self.tls_ca_file.clone().or(other.tls_ca_file.clone());
        let tls_server_name = self.tls_server_name.clone().or(other.tls_server_name.clone());
        let has_identity = self.has_certificate() || self.login_user.is_some();
        Self { tls_ca_file, tls_server_name, ..if has_identity { self } else { other } }
    }

    fn has_certificate(&self) -> bool {
        self.tls_cert_file.is_some() || self.tls_key_file.is_some()
    }

    /// The complete settings, or `None` if there are none.
    ///
    /// # Errors
    /// If some settings are missing, or there is both a certificate and a user.
    pub(crate) fn complete(self) -> Result<Option<TlsSettings>, Failure> {
        if self == Self::default() {
            return Ok(None);
        }
        if self.has_certificate() && self.login_user.is_some() {
            return Err(Failure::usage("use either a client certificate or a user, but not both"));
        }
        let missing = self.missing();
        let identity = match (self.tls_cert_file, self.tls_key_file, self.login_user) {
            (Some(cert_file), Some(key_file), _) => Identity::Certificate { cert_file, key_file },
            (_, _, Some(user)) => Identity::User { user },
            _ => return Err(missing),
        };
        let ca_file = self.tls_ca_file.ok_or(missing)?;
        Ok(Some(TlsSettings { ca_file, identity, server_name: self.tls_server_name }))
    }

    fn missing(&self) -> Failure {
        let needs_certificate = self.login_user.is_none();
        let parts = [
            (self.tls_ca_file.is_none(), "--tls-ca-file", CA_VARIABLE),
            (needs_certificate && self.tls_cert_file.is_none(), "--tls-cert-file", CERT_VARIABLE),
            (needs_certificate && self.tls_key_file.is_none(), "--tls-key-file", KEY_VARIABLE),
        ];
        let missing: Vec<String> = parts
            .iter()
            .filter(|(is_missing, ..)| *is_missing)
            .map(|(_, flag, variable)| format!("{flag} ({variable})"))
            .collect();
        let missing = missing.join(" and ");
        Failure::usage(format!(
            "TLS requires a CA, and either --user or a certificate and its key: add {missing}"
        ))
    }
}

impl From<TlsSettings> for TlsArgs {
    fn from(settings: TlsSettings) -> Self {
        let server = Self {
            tls_ca_file: Some(settings.ca_file),
            tls_server_name: settings.server_name,
            ..Self::default()
        };
        match settings.identity {
            Identity::Certificate { cert_file, key_file } => {
                Self { tls_cert_file: Some(cert_file), tls_key_file: Some(key_file), ..server }
            }
            Identity::User { user } => Self { login_user: Some(user), ..server },
        }
    }
}

impl From<TlsFiles> for TlsSettings {
    fn from(files: TlsFiles) -> Self {
        let identity = Identity::Certificate { cert_file: files.cert, key_file: files.key };
        Self { ca_file: files.ca, identity, server_name: None }
    }
}

impl TlsSettings {
    /// The same settings with absolute paths.
    ///
    /// # Errors
    /// If there is no current directory.
    pub(crate) fn absolute(self) -> Result<Self, Failure> {
        let absolute = |path: PathBuf| {
            std::path::absolute(&path).map_err(|error| Failure::file("find", path.display(), &error))
        };
        let identity = match self.identity {
            Identity::Certificate { cert_file, key_file } => {
                Identity::Certificate { cert_file: absolute(cert_file)?, key_file: absolute(key_file)? }
            }
            user @ Identity::User { .. } => user,
        };
        Ok(Self { ca_file: absolute(self.ca_file)?, identity, server_name: self.server_name })
    }

    /// Reads the files.
    ///
    /// # Errors
    /// If a file cannot be read, or is invalid.
    pub(crate) fn open(&self) -> Result<ClientTls, Failure> {
        let ca = self.ca_file.clone();
        let server_name = self.server_name.clone();
        let opened = match &self.identity {
            Identity::Certificate { cert_file, key_file } => {
                let files = TlsFiles { cert: cert_file.clone(), key: key_file.clone(), ca };
                ClientTls::open(ClientTlsSettings { files, server_name })
            }
            Identity::User { .. } => ClientTls::anonymous(ca, server_name),
        };
        opened.map_err(|error| tls_failure(&error))
    }

    /// A client that connects with these settings.
    ///
    /// # Errors
    /// As [`TlsSettings::open`], or if a user has no password.
    pub(crate) fn client_builder(&self) -> Result<ClientBuilder, Failure> {
        let builder = Client::builder().tls(self.open()?);
        let Identity::User { user } = &self.identity else { return Ok(builder) };
        match std::env::var(PASSWORD_VARIABLE) {
            Ok(password) if !password.is_empty() => Ok(builder.password(user, &password)),
            _ => Err(Failure::usage(format!("user {user:?} needs a password: set {PASSWORD_VARIABLE}"))),
        }
    }
}

/// A client that connects with these files, or without TLS.
pub(crate) fn client_builder(tls: Option<ClientTls>) -> ClientBuilder {
    match tls {
        Some(tls) => Client::builder().tls(tls),
        None => Client::builder(),
    }
}

fn tls_failure(error: &TlsError) -> Failure {
    match error {
        TlsError::Read { file, source } => Failure::file("read", file.display(), source).hint_if_not_found(
            "check the --tls flags, the VARVE_TLS_ variables, and the files in `varve context show`",
        ),
        TlsError::KeyMismatch { .. } => Failure::usage(error.to_string())
            .hint("use a certificate and its own key for --tls-cert-file and --tls-key-file"),
        _ => Failure::usage(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(ca: &str, cert: &str, key: &str) -> TlsArgs {
        let path = |text: &str| (!text.is_empty()).then(|| PathBuf::from(text));
        TlsArgs {
            tls_ca_file: path(ca),
            tls_cert_file: path(cert),
            tls_key_file: path(key),
            ..TlsArgs::default()
        }
    }

    #[test]
    fn a_certificate_and_its_key_come_from_one_source() {
        let flags = args("", "nobody", "nobody-key");
        let both = flags.or(args("ca", "root", "root-key")).complete().expect("enough").expect("some");
        assert_eq!(TlsArgs::from(both), args("ca", "nobody", "nobody-key"));
        let half = args("", "nobody", "").or(args("ca", "root", "root-key")).complete().expect_err("no key");
        assert!(half.message.ends_with(": add --tls-key-file (VARVE_TLS_KEY_FILE)"), "{}", half.message);
    }

    #[test]
    fn a_user_replaces_the_certificate_of_another_source() {
        let with_user = |args| TlsArgs { login_user: Some("alice".into()), ..args };
        let root = args("ca", "root", "root-key");
        let alice = with_user(TlsArgs::default()).or(root.clone()).complete().expect("enough").expect("some");
        assert_eq!(serde_json::to_string(&alice).expect("valid"), r#"{"ca_file":"ca","user":"alice"}"#);
        with_user(root).complete().expect_err("servers would ignore the user");
        let no_ca = with_user(TlsArgs::default()).complete().expect_err("no CA");
        assert!(no_ca.message.ends_with(": add --tls-ca-file (VARVE_TLS_CA_FILE)"), "{}", no_ca.message);
    }

    #[test]
    fn settings_must_be_complete() {
        assert_eq!(args("", "", "").complete().expect("nothing"), None);
        let named = TlsArgs { tls_server_name: Some("a".into()), ..TlsArgs::default() };
        let missing = named.complete().expect_err("no files");
        for flag in ["--tls-ca-file", "--tls-cert-file", "--tls-key-file"] {
            assert!(missing.message.contains(flag), "{}", missing.message);
        }
    }
}
