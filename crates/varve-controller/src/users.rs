//! Users with passwords.

use crate::MetadataError;
use crate::limits::{SECRET_BYTES_MAX, USER_NAME_BYTES_MAX, USERS_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use varve_types::Timestamp;

/// A user with a password, for clients without a certificate. The password is not stored, only what verifies it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Verifier for SCRAM-SHA-256. A user has at least one of the verifiers.
    pub scram_sha_256: Option<Secret>,
    /// Verifier for SCRAM-SHA-512.
    pub scram_sha_512: Option<Secret>,
    /// Whether the verifiers were set one by one, as Kafka's tools do. Otherwise they belong to the same password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub per_mechanism: bool,
    /// When the password was set. The broker replaces it by the append time of the command's entry.
    pub password_set_ms: Timestamp,
}

/// A variant of SCRAM (RFC 5802), for which a user can have a verifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl User {
    /// Its verifier for a mechanism.
    #[must_use]
    pub fn verifier(&self, mechanism: ScramMechanism) -> Option<&Secret> {
        match mechanism {
            ScramMechanism::Sha256 => self.scram_sha_256.as_ref(),
            ScramMechanism::Sha512 => self.scram_sha_512.as_ref(),
        }
    }
}

/// Text that must not appear in logs. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Wraps a text.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// The text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// All users by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Users {
    by_name: BTreeMap<Arc<str>, Arc<User>>,
    decoy_secret: Option<Secret>,
}

impl Users {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &User)> {
        self.by_name.iter().map(|(name, user)| (name.as_ref(), user.as_ref()))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    pub(crate) fn decoy_secret(&self) -> Option<&Secret> {
        self.decoy_secret.as_ref()
    }

    /// Creates a user, or replaces one if `replace` is set. The first command determines the decoy secret.
    pub(crate) fn set(
        &mut self,
        name: &str,
        user: &User,
        replace: bool,
        decoy_secret: &Secret,
    ) -> Result<(), MetadataError> {
        if !(1..=USER_NAME_BYTES_MAX).contains(&name.len()) || name.chars().any(char::is_control) {
            return Err(MetadataError::UserName);
        }
        let secrets = [user.scram_sha_256.as_ref(), user.scram_sha_512.as_ref(), Some(decoy_secret)];
        if secrets.iter().flatten().any(|secret| secret.0.len() > SECRET_BYTES_MAX) {
            return Err(MetadataError::SecretTooLong);
        }
        let exists = self.by_name.contains_key(name);
        if exists && !replace {
            return Err(MetadataError::UserExists(name.to_owned()));
        }
        if !exists && self.by_name.len() >= USERS_MAX {
            return Err(MetadataError::TooManyUsers);
        }
        self.decoy_secret.get_or_insert_with(|| decoy_secret.clone());
        self.by_name.insert(name.into(), Arc::new(user.clone()));
        Ok(())
    }

    /// Sets or removes verifiers of a user. Creates the user with its first verifier, and deletes it with its last one.
    pub(crate) fn set_verifiers(
        &mut self,
        name: &str,
        verifiers: &BTreeMap<ScramMechanism, Option<Secret>>,
        time: Timestamp,
        decoy_secret: &Secret,
    ) -> Result<(), MetadataError> {
        let before = self.get(name).cloned().unwrap_or_default();
        if verifiers.iter().any(|(mechanism, new)| new.is_none() && before.verifier(*mechanism).is_none()) {
            return Err(MetadataError::VerifierNotFound(name.to_owned()));
        }
        let verifier = |mechanism| match verifiers.get(&mechanism) {
            Some(new) => new.clone(),
            None if before.per_mechanism => before.verifier(mechanism).cloned(),
            // A password that was changed or removed must not remain valid with the other mechanism.
            None => None,
        };
        let user = User {
            scram_sha_256: verifier(ScramMechanism::Sha256),
            scram_sha_512: verifier(ScramMechanism::Sha512),
            per_mechanism: true,
            password_set_ms: time,
        };
        if user.scram_sha_256.is_none() && user.scram_sha_512.is_none() {
            return self.delete(name);
        }
        self.set(name, &user, true, decoy_secret)
    }

    pub(crate) fn delete(&mut self, name: &str) -> Result<(), MetadataError> {
        match self.by_name.remove(name) {
            Some(_) => Ok(()),
            None => Err(MetadataError::UserNotFound(name.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(verifier: &str) -> User {
        let verifier = Some(Secret::new(verifier));
        User { scram_sha_256: verifier.clone(), scram_sha_512: verifier, ..User::default() }
    }

    #[test]
    fn verifiers_are_independent_unless_they_belong_to_one_password() {
        use ScramMechanism::{Sha256, Sha512};
        let secret = Secret::new("s");
        let mut users = Users::default();
        users.set("alice", &user("old"), false, &secret).unwrap();
        let mut set = |mechanism, verifier: Option<&str>| {
            let verifiers = BTreeMap::from([(mechanism, verifier.map(Secret::new))]);
            users.set_verifiers("alice", &verifiers, Timestamp::new(7), &secret)?;
            let texts = |user: &User| {
                [Sha256, Sha512].map(|of| user.verifier(of).map_or("-", Secret::reveal)).join(" ")
            };
            Ok(users.get("alice").map(texts).unwrap_or_default())
        };
        assert_eq!(set(Sha512, Some("a")).as_deref(), Ok("- a"), "the old password is gone");
        assert_eq!(set(Sha256, None), Err(MetadataError::VerifierNotFound("alice".to_owned())));
        assert_eq!(set(Sha256, Some("b")).as_deref(), Ok("b a"));
        assert_eq!(set(Sha512, None).as_deref(), Ok("b -"));
        assert_eq!(set(Sha256, None).as_deref(), Ok(""), "the user is deleted");
    }

    #[test]
    fn verifiers_are_not_printed() {
        let mut users = Users::default();
        users.set("alice", &user("hidden"), false, &Secret::new("hidden")).unwrap();
        let printed = format!("{users:?}");
        assert!(printed.contains("alice") && !printed.contains("hidden"), "{printed}");
    }

    #[test]
    fn a_user_is_only_replaced_on_request() {
        let mut users = Users::default();
        let secret = Secret::new("s");
        users.set("alice", &user("a"), false, &secret).unwrap();
        let refused = users.set("alice", &user("b"), false, &secret);
        assert_eq!(refused, Err(MetadataError::UserExists("alice".to_owned())));
        assert_eq!(users.get("alice"), Some(&user("a")));
        users.set("alice", &user("b"), true, &secret).unwrap();
        assert_eq!(users.get("alice"), Some(&user("b")));
        users.delete("alice").unwrap();
        assert_eq!(users.delete("alice"), Err(MetadataError::UserNotFound("alice".to_owned())));
    }

    #[test]
    fn the_first_user_determines_the_decoy_secret() {
        let mut users = Users::default();
        assert_eq!(users.decoy_secret(), None);
        users.set("alice", &user("a"), false, &Secret::new("first")).unwrap();
        users.set("bob", &user("b"), false, &Secret::new("second")).unwrap();
        users.delete("alice").unwrap();
        assert_eq!(users.decoy_secret(), Some(&Secret::new("first")));
    }

    #[test]
    fn names_secrets_and_users_are_bounded() {
        let mut users = Users::default();
        let secret = Secret::new("s");
        let long = "x".repeat(USER_NAME_BYTES_MAX + 1);
        for name in ["", "a\0b", &long] {
            let refused = users.set(name, &user("a"), false, &secret);
            assert_eq!(refused, Err(MetadataError::UserName));
        }
        let huge = "x".repeat(SECRET_BYTES_MAX + 1);
        assert!(users.set("alice", &user(&huge), false, &secret).is_err());
        assert!(users.set("alice", &user("a"), false, &Secret::new(&huge)).is_err());
        assert_eq!(users, Users::default());
        for number in 0..USERS_MAX {
            users.set(&number.to_string(), &user("a"), false, &secret).unwrap();
        }
        let refused = users.set("one more", &user("a"), true, &secret);
        assert_eq!(refused, Err(MetadataError::TooManyUsers));
        users.set("7", &user("b"), true, &secret).unwrap();
        users.delete("7").unwrap();
        users.set("one more", &user("a"), false, &secret).unwrap();
    }
}
