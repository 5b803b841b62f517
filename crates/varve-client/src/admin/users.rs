//! Administration of users with passwords.

use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_types::Timestamp;

use super::Admin;
use crate::ClientError;

/// A user with a password.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// Its name.
    pub name: String,
    /// When the password was set.
    pub password_set_time: Option<Timestamp>,
}

impl User {
    fn from_proto(user: v1::User) -> Self {
        let password_set_time = user.password_set_time.as_ref().and_then(ms_from_timestamp);
        Self { name: user.name, password_set_time: password_set_time.map(Timestamp::new) }
    }
}

impl Admin<'_> {
    /// Creates a user with a password, for clients that have no certificate. `replace` changes the password
    /// of an existing user. The password is sent to the server, which requires TLS.
    ///
    /// # Errors
    /// `USER_EXISTS`, `INVALID_REQUEST`, `CHANGE_REFUSED` if the server does not use TLS, or as for any call. If the
    /// answer was lost, the user may exist: see [`ClientError::may_have_happened`].
    pub async fn create_user(self, name: &str, password: &str, replace: bool) -> Result<(), ClientError> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = v1::CreateUserRequest { name, password, replace };
        let attempts = self.client.attempts(self.client.deadline());
        self.client.call_with(attempts, replace, request).await.map(drop)
    }

    /// The users with passwords, sorted by name.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if the server does not use TLS, or as for any call.
    pub async fn list_users(self) -> Result<Vec<User>, ClientError> {
        let users = self.client.call(v1::ListUsersRequest {}).await?.users;
        Ok(users.into_iter().map(User::from_proto).collect())
    }

    /// Deletes a user, and closes its connections.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, or as for any call. If the answer was lost, the user may be deleted: see
    /// [`ClientError::may_have_happened`].
    pub async fn delete_user(self, name: &str) -> Result<(), ClientError> {
        let request = v1::DeleteUserRequest { name: name.to_owned() };
        self.client.call(request).await.map(drop)
    }
}
