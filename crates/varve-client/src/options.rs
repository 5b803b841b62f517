//! The options of a client.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use varve_env::Env;
use varve_tls::{ClientTls, ClientTlsSettings, TlsError, TlsFiles};
use varve_types::ApiError;

use crate::password::Password;
use crate::picker::{PickFollower, PickNearest, Picker};
use crate::resolver::{Lookup, SystemLookup};
use crate::{Client, ClientError, ClusterAddress};

/// Default limit for a new connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Default limit for one attempt of a call.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Default limit for a call with all its attempts.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest time of any option. Longer ones, such as [`Duration::MAX`], could not be added to the current time.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Options of a client, with their defaults in parentheses. Created by [`Client::builder`].
#[derive(Debug, Clone)]
pub struct ClientBuilder {
    pub(crate) connect_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) call_timeout: Duration,
    pub(crate) read_picker: Arc<dyn Picker>,
    rack: Option<String>,
    /// If absent, the network of `env` resolves names.
    pub(crate) lookup: Option<Arc<dyn Lookup>>,
    /// If absent, connections are plaintext.
    pub(crate) tls: Option<ClientTls>,
    pub(crate) password: Option<Password>,
    pub(crate) describe_only: bool,
    pub(crate) env: Env,
    pub(crate) on_retry: RetryObserver,
}

/// The function of [`ClientBuilder::on_retry`], if there is one.
#[derive(Clone, Default)]
pub(crate) struct RetryObserver(Option<Arc<RetryFn>>);

type RetryFn = dyn Fn(&ApiError, Duration) + Send + Sync;

impl RetryObserver {
    pub(crate) fn notify(&self, error: &ApiError, waited: Duration) {
        if let Some(observe) = &self.0 {
            observe(error, waited);
        }
    }
}

impl fmt::Debug for RetryObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetryObserver").finish_non_exhaustive()
    }
}

impl ClientBuilder {
    pub(crate) fn new() -> Self {
        Self {
            connect_timeout: CONNECT_TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            call_timeout: CALL_TIMEOUT,
            read_picker: Arc::new(PickFollower::default()),
            rack: None,
            lookup: Some(Arc::new(SystemLookup)),
            tls: None,
            password: None,
            describe_only: false,
            env: Env::real(),
            on_retry: RetryObserver::default(),
        }
    }

    /// Limit for a new connection ([`CONNECT_TIMEOUT`]).
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Limit for one attempt of a call, before another server is tried ([`ATTEMPT_TIMEOUT`]). It does not apply to
    /// calls that cannot be repeated safely, such as the creation of a topic.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout.min(DURATION_MAX);
        self
    }

    /// Limit for a call with all its attempts ([`CALL_TIMEOUT`]).
    #[must_use]
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout.min(DURATION_MAX);
        self
    }

    /// Calls a function before a call or a batch is tried again, for example to tell a user why a program waits. It gets
    /// the error, and the time since the call or batch began. It must not block.
    #[must_use]
    pub fn on_retry(mut self, observe: impl Fn(&ApiError, Duration) + Send + Sync + 'static) -> Self {
        self.on_retry = RetryObserver(Some(Arc::new(observe)));
        self
    }

    /// Chooses the replica for reads: [`PickFollower`] (in turn, the default), [`PickFewestOutstanding`], or
    /// your own. Linearizable reads always go to the leader.
    ///
    /// [`PickFewestOutstanding`]: crate::PickFewestOutstanding
    #[must_use]
    pub fn read_picker(mut self, picker: Arc<dyn Picker>) -> Self {
        self.read_picker = picker;
        self
    }

    /// The rack or zone of this client. Reads go to replicas in this rack if the partition has any
    /// ([`PickNearest`]). The configured picker chooses among them.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> Self {
        self.rack = Some(rack.into());
        self
    }

    /// Resolves the names in the address ([`SystemLookup`]). The client tries each address of a name, and
    /// resolves the name again after all have failed.
    #[must_use]
    pub fn lookup(mut self, lookup: Arc<dyn Lookup>) -> Self {
        self.lookup = Some(lookup);
        self
    }

    /// Enables TLS. The client presents its certificate and verifies that of the server, which must match the
    /// address used. Without this option connections are plaintext.
    ///
    /// The certificates come from files, which are reloaded for each new connection ([`ClientTls::open`]), from memory
    /// ([`ClientTls::from_pem`]), or from a configuration of rustls ([`ClientTls::from_config`]). A client with a
    /// [password](ClientBuilder::password) only needs the CA ([`ClientTls::anonymous`], [`ClientTls::anonymous_from_pem`]).
    #[must_use]
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Uses the certificates in `VARVE_TLS_CA_FILE`, `VARVE_TLS_CERT_FILE` and `VARVE_TLS_KEY_FILE`, and the server
    /// name in `VARVE_TLS_SERVER_NAME` if it differs from the address, like the command line. A client with a
    /// [password](ClientBuilder::password) only needs the CA. Without these variables connections are plaintext.
    ///
    /// # Errors
    /// If a file is missing, unreadable or invalid.
    pub fn tls_from_env(self) -> Result<Self, TlsError> {
        match tls_from_variables(std::env::var_os)? {
            Some(tls) => Ok(self.tls(tls)),
            None => Ok(self),
        }
    }

    /// Logs in as a user with a password. This requires [TLS](ClientBuilder::tls) without a client certificate: the
    /// password is never sent in plaintext, and servers ignore it if there is a certificate.
    ///
    /// If the password is wrong, or no longer valid, calls fail with `UNAUTHENTICATED`, and are not retried.
    ///
    /// ```no_run
    /// # async fn log_in(ca: &[u8], password: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// use varve_client::{Client, ClientTls};
    ///
    /// let builder = Client::builder().tls(ClientTls::anonymous_from_pem(ca)?).password("billing", password);
    /// let client = builder.connect("varve://127.0.0.1:8400").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn password(mut self, user: &str, password: &str) -> Self {
        self.password = Some(Password::new(user, password));
        self
    }

    /// Makes servers refuse all calls that need another permission than `describe`. This is for a client that may
    /// otherwise do everything, because it has the certificate of a server, or the servers have no certificates. It has
    /// no effect with the certificate of a client: limit that in the policy.
    #[must_use]
    pub fn describe_only(mut self) -> Self {
        self.describe_only = true;
        self
    }

    /// Connects and fetches the list of servers.
    ///
    /// # Errors
    /// If the address is invalid, or no member answers within the call timeout.
    pub async fn connect(mut self, address: &str) -> Result<Client, ClientError> {
        let address: ClusterAddress = address.parse()?;
        if let Some(rack) = self.rack.take() {
            self.read_picker = Arc::new(PickNearest::new(rack, self.read_picker));
        }
        Client::open(address, self).await
    }
}

/// Loads the files that environment variables name, which `get` reads; `None` if there are none. Empty variables are
/// ignored.
fn tls_from_variables(get: impl Fn(&'static str) -> Option<OsString>) -> Result<Option<ClientTls>, TlsError> {
    const CA: &str = "VARVE_TLS_CA_FILE";
    const CERT: &str = "VARVE_TLS_CERT_FILE";
    const KEY: &str = "VARVE_TLS_KEY_FILE";
    const NAME: &str = "VARVE_TLS_SERVER_NAME";
    let get = |variable: &'static str| get(variable).filter(|value| !value.is_empty());
    if [CA, CERT, KEY, NAME].into_iter().all(|variable| get(variable).is_none()) {
        return Ok(None);
    }
    // If one is missing, a plaintext connection would be a surprise.
    let file = |variable: &'static str| {
        get(variable).map(PathBuf::from).ok_or(TlsError::Incomplete { missing: variable })
    };
    let ca = file(CA)?;
    let server_name = get(NAME).map(|name| name.to_string_lossy().into_owned());
    if get(CERT).is_none() && get(KEY).is_none() {
        return ClientTls::anonymous(ca, server_name).map(Some);
    }
    let files = TlsFiles { ca, cert: file(CERT)?, key: file(KEY)? };
    ClientTls::open(ClientTlsSettings { files, server_name }).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_tls_variables_are_an_error() {
        let settings = |variables: &[&str]| {
            let get = |name: &'static str| {
                variables.contains(&name).then(|| OsString::from(format!("value of {name}")))
            };
            tls_from_variables(get)
        };
        let ca = "VARVE_TLS_CA_FILE";
        let cert = "VARVE_TLS_CERT_FILE";
        let key = "VARVE_TLS_KEY_FILE";
        assert!(settings(&[]).expect("TLS is off").is_none());
        let complete: [(&[&str], &str); 2] = [(&[ca, cert, key], cert), (&[ca], ca)];
        for (variables, first_read) in complete {
            let error = settings(variables).expect_err("the files do not exist");
            assert!(error.to_string().starts_with(&format!("cannot read value of {first_read}")), "{error}");
        }
        let incomplete: [(&[&str], &str); 4] =
            [(&[cert, key], ca), (&[ca, key], cert), (&[ca, cert], key), (&["VARVE_TLS_SERVER_NAME"], ca)];
        for (variables, expected) in incomplete {
            let error = settings(variables).expect_err("a file is missing");
            assert!(matches!(error, TlsError::Incomplete { missing } if missing == expected), "{error}");
        }
    }
}
