//! The user and password with which a client logs in.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderValue;
use varve_types::{ApiError, Reason};

/// See [`ClientBuilder::password`](crate::ClientBuilder::password).
#[derive(Debug, Clone)]
pub(crate) struct Password {
    user: String,
    /// The value of the header `authorization` (RFC 7617). It is marked as sensitive, so that `Debug` hides it.
    header: HeaderValue,
}

impl Password {
    pub(crate) fn new(user: &str, password: &str) -> Self {
        let header = format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
        let mut header = HeaderValue::try_from(header).expect("base64 is valid in a header");
        header.set_sensitive(true);
        Self { user: user.to_owned(), header }
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.header.clone()
    }

    /// Checks that the password can be sent.
    ///
    /// # Errors
    /// `INVALID_REQUEST` with the reason.
    pub(crate) fn check(&self, has_tls: bool) -> Result<(), ApiError> {
        let problem = if !has_tls {
            "a password is only sent over TLS; configure the CA of the cluster"
        } else if self.user.contains(':') {
            "only Kafka's protocol supports a colon in the name of a user"
        } else {
            return Ok(());
        };
        Err(ApiError::new(Reason::InvalidRequest, format!("cannot log in as {:?}: {problem}", self.user)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[test]
    fn passwords_are_not_printed() {
        let printed = format!("{:?}", Client::builder().password("alice", "hidden"));
        assert!(printed.contains("alice"), "{printed}");
        assert!(
            !printed.contains("hidden") && !printed.contains(&BASE64.encode("alice:hidden")),
            "{printed}"
        );
    }

    #[tokio::test]
    async fn passwords_are_not_sent_without_tls() {
        let connected = Client::builder().password("alice", "secret").connect("127.0.0.1:1").await;
        let error = connected.expect_err("there is no TLS");
        assert!(error.to_string().contains("only sent over TLS"), "{error}");
    }

    /// The server would take the rest of the name for a part of the password.
    #[test]
    fn names_with_a_colon_are_refused() {
        Password::new("a", "b:c").check(true).expect("a password can have one");
        Password::new("a:b", "c").check(true).expect_err("a name cannot");
    }
}
