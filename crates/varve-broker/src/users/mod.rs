//! Users with passwords, for clients without a certificate.
//!
//! The cluster's metadata has a SCRAM verifier of each password, never the password. [`Users`] creates and deletes
//! users, and [`Login`] is the server's side of a login by SASL. `scram` is SCRAM itself, without I/O, and
//! `throttle` delays logins after wrong passwords.

mod login;
mod scram;
mod throttle;

pub use login::{Login, LoginError, LoginStep, Mechanism};
pub use scram::SaltedPassword;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::timeout;
use varve_controller::{Command, Metadata, ScramMechanism, Secret, User};
use varve_env::Env;
use varve_types::{ApiError, Reason, Timestamp};

use self::scram::{ScramHash, Verifier};
use self::throttle::Throttle;
use crate::access::{Principal, RequestContext};
use crate::cluster::{ClusterView, next_change};
use crate::error::{command_error, invalid, metadata_error, timed_out};
use crate::limits::{CHANGE_TIMEOUT, PASSWORD_BYTES_MAX, PASSWORD_HASHES_AT_ONCE};

/// Bytes of salts, nonces and secrets.
const RANDOM_BYTES: usize = 24;

/// The users with passwords. The name of a user is a subject of the policy, like the name in a certificate. A clone is
/// another handle.
#[derive(Clone, Debug)]
pub struct Users {
    env: Env,
    view: ClusterView,
    hashing: Arc<Semaphore>,
    throttle: Arc<Throttle>,
}

/// A user with the password that it had when a client logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The name of the user.
    pub name: Arc<str>,
    /// `None` if there was no such user.
    stored: Option<User>,
}

impl Account {
    /// Why the password is no longer valid in these metadata; `None` if it is.
    fn change_in(&self, metadata: &Metadata) -> Option<&'static str> {
        match metadata.user(&self.name) {
            None => Some("the user was deleted"),
            Some(user) if Some(user) != self.stored.as_ref() => Some("the password was changed"),
            Some(_) => None,
        }
    }
}

impl Users {
    pub(crate) fn new(env: Env, view: ClusterView) -> Self {
        Self {
            env,
            view,
            hashing: Arc::new(Semaphore::new(PASSWORD_HASHES_AT_ONCE)),
            throttle: Arc::default(),
        }
    }

    /// Creates a user, or gives an existing one another password if `replace` is set. The caller must have authorized
    /// the request and checked the name.
    ///
    /// The server hashes the password, not the client. Clients in any language then need no cryptography, the server
    /// alone decides about the parameters, and logins with PLAIN send it the password anyway. Only the verifiers leave
    /// this node.
    ///
    /// # Errors
    /// `USER_EXISTS`; `INVALID_REQUEST` if the password is not allowed; `CHANGE_REFUSED` if this node does not identify
    /// clients; `QUOTA`.
    pub async fn create(
        &self,
        ctx: &RequestContext,
        name: &str,
        password: String,
        replace: bool,
    ) -> Result<(), ApiError> {
        require_tls(ctx)?;
        check_password(&password)?;
        let salt = self.random();
        let verifiers = self.run_hashing(move || {
            [ScramHash::Sha256, ScramHash::Sha512]
                .map(|hash| Some(Secret::new(&Verifier::of_password(hash, &password, &salt).to_text())))
        });
        let [scram_sha_256, scram_sha_512] = verifiers.await;
        let user = User { scram_sha_256, scram_sha_512, ..User::default() };
        let decoy_secret = Secret::new(&hex(&self.random()));
        self.change(Command::SetUser { name: name.to_owned(), user, replace, decoy_secret }).await?;
        tracing::info!(user = name, "the password of a user was set");
        Ok(())
    }

    /// Sets passwords of a user that the client has hashed, as Kafka's tools do. `None` removes the password for a
    /// mechanism. The user is created with its first password, and deleted with its last one. The caller must have
    /// authorized the request and checked the name.
    ///
    /// # Errors
    /// `USER_NOT_FOUND` if a password to remove does not exist; otherwise as [`Users::create`].
    pub async fn set_salted_passwords(
        &self,
        ctx: &RequestContext,
        name: &str,
        passwords: BTreeMap<ScramMechanism, Option<SaltedPassword>>,
    ) -> Result<(), ApiError> {
        require_tls(ctx)?;
        let mut verifiers = BTreeMap::new();
        for (mechanism, password) in passwords {
            let verifier = password.map(|password| Verifier::of_salted_password(mechanism.into(), &password));
            verifiers
                .insert(mechanism, verifier.transpose()?.map(|verifier| Secret::new(&verifier.to_text())));
        }
        let command = Command::SetVerifiers {
            name: name.to_owned(),
            verifiers,
            password_set_ms: Timestamp::default(),
            decoy_secret: Secret::new(&hex(&self.random())),
        };
        self.change(command).await?;
        tracing::info!(user = name, "a password of a user was set or removed");
        Ok(())
    }

    /// Creates a user from a backup, unless one with this name exists. Returns whether it was created. The caller must
    /// have authorized the request.
    ///
    /// # Errors
    /// `QUOTA`; `INVALID_REQUEST` if the name is invalid.
    pub(crate) async fn restore(&self, name: &str, user: User) -> Result<bool, ApiError> {
        let decoy_secret = Secret::new(&hex(&self.random()));
        match self
            .change(Command::SetUser { name: name.to_owned(), user, replace: false, decoy_secret })
            .await
        {
            Err(error) if error.reason == Reason::UserExists => Ok(false),
            created => created.map(|()| true),
        }
    }

    /// The iterations of a user's password for a mechanism; `None` if it has none. The caller must have authorized the
    /// request.
    #[must_use]
    pub fn iterations(&self, name: &str, mechanism: ScramMechanism) -> Option<u32> {
        Some(Verifier::parse(self.view.state().user(name)?.verifier(mechanism)?.reveal())?.iterations())
    }

    /// All users with the time at which their password was set, sorted by name. The caller must have authorized the
    /// request.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if this node does not identify clients.
    pub fn list(&self, ctx: &RequestContext) -> Result<Vec<(String, Timestamp)>, ApiError> {
        require_tls(ctx)?;
        let state = self.view.state();
        Ok(state.users().map(|(name, user)| (name.to_owned(), user.password_set_ms)).collect())
    }

    /// Deletes a user. The caller must have authorized the request.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`; `CHANGE_REFUSED` if this node does not identify clients.
    pub async fn delete(&self, ctx: &RequestContext, name: &str) -> Result<(), ApiError> {
        require_tls(ctx)?;
        self.change(Command::DeleteUser { name: name.to_owned() }).await?;
        tracing::info!(user = name, "a user was deleted");
        Ok(())
    }

    /// Returns the reason once the user was deleted, or has another password.
    pub async fn until_changed(&self, account: &Account) -> &'static str {
        let mut states = self.view.metadata.follow();
        loop {
            if let Some(reason) = account.change_in(&states.borrow_and_update()) {
                return reason;
            }
            next_change(&mut states).await;
        }
    }

    async fn change(&self, command: Command) -> Result<(), ApiError> {
        let changed = timeout(CHANGE_TIMEOUT, self.view.metadata.propose(command)).await;
        let changed = changed.map_err(|_| timed_out("the metadata", CHANGE_TIMEOUT))?;
        changed.map_err(command_error)?.map(drop).map_err(metadata_error)
    }

    /// The account of a user with its verifier. An unknown user has a decoy that looks the same to the client.
    fn account(&self, mechanism: ScramMechanism, name: &str) -> (Account, Verifier) {
        let state = self.view.state();
        // The secret is created with the first user. Before that, there is no name that a client could find out.
        let secret = state.decoy_secret().map_or("", Secret::reveal);
        // Computed in both cases, so that the time does not tell whether the user exists.
        let decoy = Verifier::decoy(mechanism.into(), secret, name);
        let account = Account { name: name.into(), stored: state.user(name).cloned() };
        let stored = account.stored.as_ref().and_then(|user| user.verifier(mechanism));
        let verifier = stored.and_then(|stored| Verifier::parse(stored.reveal())).unwrap_or(decoy);
        (account, verifier)
    }

    /// Runs work that hashes a password outside the threads that serve requests. Few run at the same time, so that
    /// logins cannot take all processors.
    async fn run_hashing<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.hashing).acquire_owned().await;
        let hashing = self.env.blocking.run(move || {
            let done = work();
            drop(permit);
            done
        });
        hashing.await
    }

    /// Random bytes of the operating system, except in a simulation.
    fn random(&self) -> [u8; RANDOM_BYTES] {
        let mut bytes = [0; RANDOM_BYTES];
        for word in bytes.chunks_exact_mut(size_of::<u64>()) {
            word.copy_from_slice(&self.env.entropy.next_u64().to_be_bytes());
        }
        bytes
    }
}

/// Refuses requests about users on a node without certificates, which accepts no logins, and would receive passwords
/// unencrypted.
fn require_tls(ctx: &RequestContext) -> Result<(), ApiError> {
    match ctx.principal {
        Principal::Anonymous => {
            let message = "this server does not identify clients, because it has no certificates: users need a server with TLS";
            Err(ApiError::new(Reason::ChangeRefused, message))
        }
        Principal::Node { .. } | Principal::Subject(_) => Ok(()),
    }
}

/// Accepts only printable ASCII characters. Clients encode others in different ways: some normalize them (SASLprep,
/// RFC 4013).
fn check_password(password: &str) -> Result<(), ApiError> {
    let is_printable = password.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) && is_printable {
        return Ok(());
    }
    Err(invalid(
        "password",
        format!("use 1 to {PASSWORD_BYTES_MAX} letters, digits, spaces and punctuation (ASCII)"),
    ))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_that_clients_encode_differently_are_refused() {
        for password in ["x", "correct horse", r##"!"#$%&'()*+,-./:;<=>?@[\]^_`{|}~"##, &"x".repeat(256)] {
            check_password(password).unwrap();
        }
        for password in ["", "\u{e4}", "a\tb", "a\n", "a\0b", &"x".repeat(257)] {
            let error = check_password(password).unwrap_err();
            assert_eq!(error.reason, Reason::InvalidRequest);
            assert!(!error.message.contains('\u{e4}'), "{error}");
        }
    }
}
