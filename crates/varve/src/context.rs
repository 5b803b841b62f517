//! Contexts: saved addresses and certificates of clusters. One of them can be selected.
//!
//! [`ContextFile`] stores the [`Contexts`] of the user. [`Target`] is the cluster that a command connects to.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use varve_client::{Client, ClientBuilder, ClusterAddress};

use crate::failure::{Exit, Failure};
use crate::tls::{self, TlsArgs, TlsSettings};

/// Environment variable with the address of a cluster.
pub(crate) const SERVER_VARIABLE: &str = "VARVE_SERVER";
/// All environment variables that replace values of a context.
pub(crate) const CLIENT_VARIABLES: [&str; 7] = [
    SERVER_VARIABLE,
    tls::CA_VARIABLE,
    tls::CERT_VARIABLE,
    tls::KEY_VARIABLE,
    tls::NAME_VARIABLE,
    tls::USER_VARIABLE,
    tls::PASSWORD_VARIABLE,
];
const DEFAULT_SERVER: &str = "varve://127.0.0.1:8400";

const NAME_BYTES_MAX: usize = 64;
const FILE_BYTES_MAX: u64 = 1024 * 1024;
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The name of a context: 1 to 64 letters, digits, `.`, `_` and `-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ContextName(String);

/// The address and certificates of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    /// `varve://host:port[,host:port]`.
    pub(crate) server: String,
    /// Whether `varve dev` created the context, and deletes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) made_by_dev: bool,
    /// TLS settings with absolute paths. `None` connects without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<TlsSettings>,
    /// Fields of other versions, which are preserved.
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// All contexts of a user.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The context that commands use by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    selected: Option<ContextName>,
    #[serde(default)]
    contexts: BTreeMap<ContextName, Context>,
    /// Fields of other versions, which are preserved.
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl ContextName {
    /// The name that `varve dev` uses.
    pub(crate) fn dev() -> Self {
        Self("dev".into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Context {
    /// A context created by the user.
    pub(crate) fn new(server: String, tls: Option<TlsSettings>) -> Self {
        Self { server, made_by_dev: false, tls, other: Map::new() }
    }

    /// A context created by `varve dev`.
    pub(crate) fn by_dev(server: String, tls: Option<TlsSettings>) -> Self {
        Self { made_by_dev: true, ..Self::new(server, tls) }
    }
}

impl Contexts {
    /// The context with this name.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn get(&self, name: &ContextName) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| self.not_found(name))
    }

    /// The context with this name, if it exists.
    pub(crate) fn find(&self, name: &ContextName) -> Option<&Context> {
        self.contexts.get(name)
    }

    /// The selected context, if it exists.
    pub(crate) fn selected(&self) -> Option<(&ContextName, &Context)> {
        self.contexts.get_key_value(self.selected.as_ref()?)
    }

    /// Whether this context is selected.
    pub(crate) fn is_selected(&self, name: &ContextName) -> bool {
        self.selected.as_ref() == Some(name)
    }

    /// All contexts, ordered by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ContextName, &Context)> {
        self.contexts.iter()
    }

    /// Adds or replaces a context.
    pub(crate) fn insert(&mut self, name: ContextName, context: Context) {
        self.contexts.insert(name, context);
    }

    /// Selects a context, or none.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn select(&mut self, name: Option<ContextName>) -> Result<(), Failure> {
        if let Some(name) = &name {
            self.get(name)?;
        }
        self.selected = name;
        Ok(())
    }

    /// Removes a context. Returns whether it was selected.
    ///
    /// # Errors
    /// If it does not exist.
    pub(crate) fn remove(&mut self, name: &ContextName) -> Result<bool, Failure> {
        self.contexts.remove(name).ok_or_else(|| self.not_found(name))?;
        let was_selected = self.is_selected(name);
        if was_selected {
            self.selected = None;
        }
        Ok(was_selected)
    }

    fn not_found(&self, name: &ContextName) -> Failure {
        Failure::new(Exit::NotFound, format!("context {name} does not exist"))
            .hint("`varve context list` lists the contexts, `varve context create` creates one")
            .did_you_mean(name.as_str(), self.contexts.keys().map(ContextName::as_str))
    }
}

impl FromStr for ContextName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed) && !text.starts_with('-') {
            Ok(Self(text.into()))
        } else {
            Err("use 1 to 64 letters, digits, '.', '_' and '-'".into())
        }
    }
}

impl TryFrom<String> for ContextName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for ContextName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `varve/contexts.json` in the configuration directory of the user. Only the user can read it.
#[derive(Debug, Clone)]
pub(crate) struct ContextFile(PathBuf);

impl ContextFile {
    /// The file of this user, in `XDG_CONFIG_HOME` (XDG Base Directory Specification) or `HOME/.config`. `None` if
    /// neither is set, as in some containers.
    pub(crate) fn find() -> Option<Self> {
        // The specification says to ignore relative paths.
        let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let dir = path("XDG_CONFIG_HOME").or_else(|| path("HOME").map(|home| home.join(".config")))?;
        Some(Self(dir.join("varve").join("contexts.json")))
    }

    /// Like [`ContextFile::find`], for commands that need the file.
    ///
    /// # Errors
    /// If neither variable is set.
    pub(crate) fn require() -> Result<Self, Failure> {
        Self::find().ok_or_else(|| {
            let failure = Failure::new(Exit::General, "there is no directory for contexts");
            failure.hint("set HOME or XDG_CONFIG_HOME, or set the address with --server or VARVE_SERVER")
        })
    }

    /// Reads the contexts. A missing file has none.
    ///
    /// # Errors
    /// If the file cannot be read, or is damaged.
    pub(crate) fn read(&self) -> Result<Contexts, Failure> {
        let file = match File::open(&self.0) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(error) => return Err(self.failure("read", &error)),
        };
        let mut text = String::new();
        file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(|error| self.failure("read", &error))?;
        serde_json::from_str(&text).map_err(|error| {
            let failure = Failure::new(Exit::General, format!("{} is damaged: {error}", self.0.display()));
            failure.hint("repair or delete the file; commands with --server or VARVE_SERVER do not need it")
        })
    }

    /// Changes the contexts atomically, under a lock.
    ///
    /// # Errors
    /// Errors of `change`, or if the file cannot be read or written.
    pub(crate) fn update<T>(
        &self,
        change: impl FnOnce(&mut Contexts) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if let Some(dir) = self.0.parent() {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created.map_err(|error| Failure::file("create", dir.display(), &error))?;
        }
        let _lock = self.lock()?;
        let mut contexts = self.read()?;
        let before = contexts.clone();
        let result = change(&mut contexts)?;
        if contexts != before {
            self.write(&contexts).map_err(|error| self.failure("write", &error))?;
        }
        Ok(result)
    }

    fn lock(&self) -> Result<File, Failure> {
        let path = self.0.with_extension("lock");
        let lock = private_file().create(true).truncate(false).write(true).open(&path);
        let lock = lock.map_err(|error| Failure::file("open", path.display(), &error))?;
        for _ in 0..LOCK_ATTEMPTS {
            match lock.try_lock() {
                Ok(()) => return Ok(lock),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_RETRY_INTERVAL),
                Err(TryLockError::Error(error)) => {
                    return Err(Failure::file("lock", path.display(), &error));
                }
            }
        }
        Err(Failure::new(Exit::Precondition, format!("{} is locked by another process", path.display())))
    }

    fn write(&self, contexts: &Contexts) -> io::Result<()> {
        let temporary = self.0.with_extension("json.tmp");
        let mut file = private_file().create(true).truncate(true).write(true).open(&temporary)?;
        serde_json::to_writer_pretty(&mut file, contexts)?;
        file.write_all(b"\n")?;
        file.sync_all()?;
        std::fs::rename(&temporary, &self.0)
    }

    fn failure(&self, verb: &str, error: &io::Error) -> Failure {
        Failure::file(verb, self.0.display(), error)
    }
}

/// Options for files that only the user can read.
fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// The cluster that a command connects to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) address: ClusterAddress,
    /// `None` connects without TLS.
    pub(crate) tls: Option<TlsSettings>,
    /// The context that the address comes from.
    address_context: Option<ContextName>,
    /// The context that TLS settings come from, unless flags and variables replace all of them.
    tls_context: Option<ContextName>,
}

/// The context that a command uses.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ContextChoice<'a> {
    /// The selected context, if there is one.
    Selected,
    /// This context.
    Named(&'a ContextName),
    /// No context.
    None,
}

impl Target {
    /// Takes each setting from the first source that has it: flags, environment variables, the context, the default. So
    /// the certificates of the context are also used for an address from a flag. With [`ContextChoice::Named`],
    /// environment variables are ignored.
    ///
    /// # Errors
    /// If the context does not exist, contexts are needed and cannot be read, the address is invalid, or the TLS
    /// settings are incomplete.
    pub(crate) fn find(
        server: Option<&str>,
        choice: ContextChoice<'_>,
        mut tls: TlsArgs,
    ) -> Result<Self, Failure> {
        let mut server = server.map(str::to_owned);
        if !matches!(choice, ContextChoice::Named(_)) {
            server = server.or_else(server_variable);
            tls = tls.or(TlsArgs::from_environment());
        }
        let context = match choice {
            ContextChoice::Named(name) => {
                Some((name.clone(), ContextFile::require()?.read()?.get(name)?.clone()))
            }
            ContextChoice::Selected => selected_context(server.is_some())?,
            ContextChoice::None => None,
        };
        let mut address_context = None;
        let mut tls_context = None;
        if let Some((name, context)) = context {
            if server.is_none() {
                server = Some(context.server);
                address_context = Some(name.clone());
            }
            let with_context = tls.clone().or(context.tls.map(TlsArgs::from).unwrap_or_default());
            if with_context != tls {
                tls = with_context;
                tls_context = Some(name);
            }
        }
        let tls = tls.complete()?;
        let address = server.as_deref().unwrap_or(DEFAULT_SERVER).parse::<ClusterAddress>();
        let address = address.map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Self { address, tls, address_context, tls_context })
    }

    /// A client with the certificates or the password for this cluster.
    ///
    /// # Errors
    /// As [`TlsSettings::client_builder`].
    pub(crate) fn client_builder(&self) -> Result<ClientBuilder, Failure> {
        self.tls.as_ref().map_or_else(|| Ok(Client::builder()), TlsSettings::client_builder)
    }

    /// A short name: the context, or else the address.
    pub(crate) fn name(&self) -> String {
        match &self.address_context {
            Some(context) => format!("context {context}"),
            None => self.address.to_string(),
        }
    }

    /// Whether the address comes from a context, while a cluster of `varve dev` exists at another address. The user may
    /// have forgotten to run `varve context use dev`.
    pub(crate) fn ignores_dev_cluster(&self) -> bool {
        if self.address_context.is_none() {
            return false;
        }
        let contexts = ContextFile::find().and_then(|file| file.read().ok()).unwrap_or_default();
        match contexts.find(&ContextName::dev()) {
            Some(dev) => dev.made_by_dev && dev.server != self.address.to_string(),
            None => false,
        }
    }
}

/// The value of `VARVE_SERVER`, unless it is empty.
pub(crate) fn server_variable() -> Option<String> {
    std::env::var(SERVER_VARIABLE).ok().filter(|server| !server.is_empty())
}

/// The selected context. If the address is known from another source, an unreadable file is only a warning.
fn selected_context(has_address: bool) -> Result<Option<(ContextName, Context)>, Failure> {
    let contexts = match ContextFile::find().map(|file| file.read()).transpose() {
        Ok(contexts) => contexts.unwrap_or_default(),
        Err(failure) if has_address => {
            tracing::warn!(error = failure.message, "contexts are ignored");
            return Ok(None);
        }
        Err(failure) => return Err(failure),
    };
    Ok(contexts.selected().map(|(name, context)| (name.clone(), context.clone())))
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.address_context, &self.tls_context) {
            (Some(context), _) => write!(f, "{} (context {context})", self.address),
            (None, Some(context)) => write!(f, "{} (TLS settings of context {context})", self.address),
            (None, None) => write!(f, "{}", self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    #[test]
    fn fields_of_other_versions_are_preserved() {
        let text = r#"{"selected":"a","contexts":{"a":{"server":"varve://a:1","cert":"c"}},"later":[1]}"#;
        let contexts: Contexts = serde_json::from_str(text).expect("valid");
        assert_eq!(serde_json::to_string(&contexts).expect("valid"), text);
        assert_eq!(contexts.selected().map(|(name, _)| name.as_str()), Some("a"));
    }

    #[test]
    fn messages_show_the_default_port() {
        let target = Target::find(Some("a,b:1"), ContextChoice::None, TlsArgs::default()).expect("valid");
        assert_eq!(target.to_string(), "varve://a:8400,b:1");
    }

    #[test]
    fn a_missing_selected_context_is_ignored() {
        let contexts: Contexts = serde_json::from_str(r#"{"selected":"gone"}"#).expect("valid");
        assert!(contexts.selected().is_none());
    }

    #[test]
    fn removing_the_selected_context_selects_none() {
        let mut contexts = Contexts::default();
        let name = ContextName::dev();
        contexts.insert(name.clone(), Context::new("varve://a:1".into(), None));
        contexts.select(Some(name.clone())).expect("it exists");
        assert!(contexts.remove(&name).expect("it exists"));
        assert_eq!(contexts, Contexts::default());
        assert!(contexts.remove(&name).is_err());
        assert!(contexts.select(Some(name)).is_err());
    }

    #[test]
    fn names_are_checked() {
        for valid in ["dev", "a", "eu-west.1_x"] {
            assert!(valid.parse::<ContextName>().is_ok(), "{valid}");
        }
        for invalid in ["", "-a", "a b", "a/b", "é", &"x".repeat(65)] {
            assert!(invalid.parse::<ContextName>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_the_user_can_read_contexts() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = ContextFile(dir.path().join("varve").join("contexts.json"));
        assert_eq!(file.read().expect("no file"), Contexts::default());
        let insert = |contexts: &mut Contexts| {
            contexts.insert(ContextName::dev(), Context::new("varve://a:1".into(), None));
            Ok(())
        };
        file.update(insert).expect("written");
        assert!(file.read().expect("read").get(&ContextName::dev()).is_ok());
        let mode = |path: &Path| std::fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
        assert_eq!(mode(&file.0), 0o600);
        assert_eq!(mode(&dir.path().join("varve")), 0o700);
    }

    #[test]
    fn a_damaged_file_is_reported_and_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = ContextFile(dir.path().join("contexts.json"));
        std::fs::write(&file.0, "{").expect("written");
        let failure = file.update(|_| Ok(())).expect_err("damaged");
        assert!(failure.message.contains("contexts.json is damaged"), "{}", failure.message);
        assert_eq!(std::fs::read_to_string(&file.0).expect("it exists"), "{");
    }
}
