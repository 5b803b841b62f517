//! The server's side of a login by SASL (RFC 4422).

use std::net::{IpAddr, SocketAddr};

use varve_controller::ScramMechanism;
use varve_net::host_of;

use super::scram::{ClientFirst, ScramError, ScramExchange, ScramHash};
use super::throttle::Refusal;
use super::{Account, Users};
use crate::access::log_denial;
use crate::limits::LOGIN_MESSAGE_BYTES_MAX;

/// How a client proves that it knows the password of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// SCRAM with SHA-256 (RFC 7677).
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
    /// The client sends the password (RFC 4616). For encrypted connections only.
    Plain,
}

impl Mechanism {
    /// All mechanisms, the preferred ones first.
    pub const ALL: [Self; 3] = [Self::ScramSha512, Self::ScramSha256, Self::Plain];

    /// Its registered name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ScramSha256 => ScramHash::Sha256.mechanism(),
            Self::ScramSha512 => ScramHash::Sha512.mechanism(),
            Self::Plain => "PLAIN",
        }
    }

    /// The mechanism with this name; `None` if it is not supported.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

/// One login: the client's messages in order, and the answers to them.
#[derive(Debug)]
pub struct Login {
    users: Users,
    host: IpAddr,
    state: State,
}

#[derive(Debug)]
enum State {
    Start(Mechanism),
    /// The client has the salt, and must prove that it knows the password.
    Proof {
        account: Account,
        exchange: Box<ScramExchange>,
    },
    /// The login has succeeded or failed.
    Ended,
}

/// The answer to a message of the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginStep {
    /// The client has to continue.
    Continue(String),
    /// The client is this user. The client needs the answer to verify the server; it may be empty.
    Done {
        /// The user.
        account: Account,
        /// The last answer.
        answer: String,
    },
}

/// A failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The client does not follow the protocol, or uses an unsupported extension. The reason can be sent to the client.
    Protocol(&'static str),
    /// The user does not exist, or the password is wrong.
    Credentials {
        /// The name that the client gave.
        user: String,
        /// Whether the user exists. For the audit log: the client must not learn it.
        exists: bool,
        /// The failed logins in a row with this name from this host. For the audit log too.
        failures: u32,
    },
    /// Too many logins with this name from this host are waiting. The password was not checked.
    Throttled,
}

impl LoginError {
    /// Writes a wrong login of the client at `addr` to the audit log. Returns the message for the client, which does not
    /// tell whether the user exists.
    #[must_use]
    pub fn report(&self, addr: SocketAddr, action: &str) -> &'static str {
        // A failed login has no subject, so the log limits its messages by address.
        match self {
            Self::Protocol(reason) => {
                log_denial("", addr, "", action, reason);
                reason
            }
            Self::Credentials { user, exists, failures } => {
                let reason = if *exists { "the password is wrong" } else { "the user does not exist" };
                let reason = format!("{reason} (failure {failures} in a row from this host)");
                log_denial("", addr, user, action, &reason);
                "the user does not exist, or the password is wrong"
            }
            Self::Throttled => "too many logins of this user from this host are waiting: try again",
        }
    }
}

impl Login {
    /// A login of the client at `addr` that has not begun.
    #[must_use]
    pub fn new(users: Users, mechanism: Mechanism, addr: SocketAddr) -> Self {
        Self { users, host: host_of(addr), state: State::Start(mechanism) }
    }

    /// Handles the next message of the client. After an error the login has ended. After wrong passwords for
    /// the same user from the same host, this waits before it checks another one.
    ///
    /// # Errors
    /// If the client does not know the password, or does not follow the protocol.
    pub async fn step(&mut self, message: &[u8]) -> Result<LoginStep, LoginError> {
        let state = std::mem::replace(&mut self.state, State::Ended);
        if message.len() > LOGIN_MESSAGE_BYTES_MAX {
            return Err(LoginError::Protocol("a message is too long"));
        }
        match state {
            State::Start(Mechanism::ScramSha256) => self.start_scram(ScramMechanism::Sha256, message),
            State::Start(Mechanism::ScramSha512) => self.start_scram(ScramMechanism::Sha512, message),
            State::Start(Mechanism::Plain) => self.check_plain(message).await,
            State::Proof { account, exchange } => {
                let proof = match exchange.finish(message) {
                    Ok(answer) => Some(answer),
                    Err(ScramError::WrongPassword) => None,
                    Err(ScramError::Message(reason)) => return Err(LoginError::Protocol(reason)),
                };
                self.finish(account, async { proof }).await
            }
            State::Ended => Err(LoginError::Protocol("the login has ended")),
        }
    }

    fn start_scram(&mut self, mechanism: ScramMechanism, message: &[u8]) -> Result<LoginStep, LoginError> {
        let first = ClientFirst::parse(message).map_err(LoginError::Protocol)?;
        let (account, verifier) = self.users.account(mechanism, &first.name);
        let (exchange, answer) = ScramExchange::start(first, verifier, &self.users.random());
        self.state = State::Proof { account, exchange: Box::new(exchange) };
        Ok(LoginStep::Continue(answer))
    }

    async fn check_plain(&self, message: &[u8]) -> Result<LoginStep, LoginError> {
        let (user, password) = parse_plain(message).map_err(LoginError::Protocol)?;
        let password = password.to_owned();
        // A user may have a verifier for only one mechanism. An unknown one gets the decoy for the usual one.
        let mechanisms = [ScramMechanism::Sha512, ScramMechanism::Sha256];
        let stored =
            mechanisms.into_iter().find(|mechanism| self.users.iterations(user, *mechanism).is_some());
        let (account, verifier) = self.users.account(stored.unwrap_or(ScramMechanism::Sha512), user);
        let is_right = self.users.run_hashing(move || verifier.is_password(&password));
        self.finish(account, async { is_right.await.then(String::new) }).await
    }

    /// Ends the login. `check` returns the last answer, or `None` if the password is wrong.
    async fn finish(
        &self,
        account: Account,
        check: impl Future<Output = Option<String>>,
    ) -> Result<LoginStep, LoginError> {
        let Users { view, throttle, .. } = &self.users;
        // A client can wait for minutes before it sends its proof. The password may have changed meanwhile.
        let check = async { check.await.filter(|_| account.change_in(&view.state()).is_none()) };
        match throttle.check(self.host, &account.name, check).await {
            Ok(answer) => Ok(LoginStep::Done { account, answer }),
            Err(Refusal::Throttled) => Err(LoginError::Throttled),
            Err(Refusal::WrongPassword(failures)) => {
                let exists = view.state().user(&account.name).is_some();
                Err(LoginError::Credentials { user: account.name.to_string(), exists, failures })
            }
        }
    }
}

/// The user and the password in a message of PLAIN: the authorization identity, the user, and the password, separated
/// by NUL.
fn parse_plain(message: &[u8]) -> Result<(&str, &str), &'static str> {
    let fields = std::str::from_utf8(message).map(|text| text.split('\0').collect::<Vec<_>>());
    match fields.as_deref() {
        Ok([authzid, user, _]) if !authzid.is_empty() && authzid != user => {
            Err("a user cannot act as another one")
        }
        Ok([_, user, password]) if !user.is_empty() => Ok((user, password)),
        _ => Err("the message is malformed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mechanisms_have_their_registered_names() {
        assert_eq!(Mechanism::ALL.map(Mechanism::name), ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"]);
        assert_eq!(Mechanism::by_name("PLAIN"), Some(Mechanism::Plain));
        assert_eq!(Mechanism::by_name("GSSAPI"), None);
    }

    #[test]
    fn plain_messages_have_three_fields() {
        assert_eq!(parse_plain(b"\0alice\0pass word"), Ok(("alice", "pass word")));
        assert_eq!(parse_plain(b"alice\0alice\0x"), Ok(("alice", "x")));
        for malformed in
            [&b""[..], b"alice", b"\0alice", b"\0\0x", b"\0a\0b\0c", b"bob\0alice\0x", b"\0\xff\0x"]
        {
            assert!(parse_plain(malformed).is_err(), "{malformed:?}");
        }
    }
}
