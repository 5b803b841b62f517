//! Actions.

use std::fmt;
use std::str::FromStr;

/// An operation on a topic, a consumer group, a transactional id or the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Action {
    /// Produce records.
    Produce,
    /// Consume records.
    Consume,
    /// Create a topic.
    Create,
    /// Change a topic's settings and number of replicas, and add partitions.
    Alter,
    /// Delete a topic with its records.
    Delete,
    /// Delete a topic's oldest records.
    Trim,
    /// See settings, offsets and sizes. Permission to produce, consume, alter, delete or trim includes this one.
    Describe,
    /// Administer the cluster: initialize it, transfer leaders, decommission and debug servers, and manage users.
    Admin,
}

/// An unknown action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an action; use {names}", names = Action::list())]
pub struct UnknownAction(pub String);

impl Action {
    /// All actions.
    pub const ALL: [Self; 8] = [
        Self::Produce,
        Self::Consume,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Trim,
        Self::Describe,
        Self::Admin,
    ];

    /// Actions that include the permission to describe.
    pub(crate) const IMPLY_DESCRIBE: [Self; 5] =
        [Self::Produce, Self::Consume, Self::Alter, Self::Delete, Self::Trim];

    /// Its name in a policy.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::Create => "create",
            Self::Alter => "alter",
            Self::Delete => "delete",
            Self::Trim => "trim",
            Self::Describe => "describe",
            Self::Admin => "admin",
        }
    }

    /// The names of all actions, for messages: `produce, consume, ...`.
    pub(crate) fn list() -> String {
        Self::ALL.map(Self::as_str).join(", ")
    }
}

impl FromStr for Action {
    type Err = UnknownAction;

    fn from_str(word: &str) -> Result<Self, UnknownAction> {
        let found = Self::ALL.into_iter().find(|action| action.as_str() == word);
        found.ok_or_else(|| UnknownAction(word.to_owned()))
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Any subject, object or action in a rule. As the object of a request, the cluster.
pub(crate) const ANY: &str = "*";

/// Prefix of consumer groups in policies.
pub(crate) const GROUP_PREFIX: &str = "group:";

/// Prefix of transactional ids in policies.
pub(crate) const TRANSACTION_PREFIX: &str = "transaction:";

/// The prefix of an object in a policy. Empty for topics and for `*`.
pub(crate) fn kind_prefix(object: &str) -> &'static str {
    [GROUP_PREFIX, TRANSACTION_PREFIX].into_iter().find(|prefix| object.starts_with(prefix)).unwrap_or("")
}

/// The object of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Object<'a> {
    /// A topic with this name, which may be invalid.
    Topic(&'a str),
    /// A consumer group, `group:NAME` in a policy. Topic names cannot contain a colon.
    Group(&'a str),
    /// A transactional id, `transaction:NAME` in a policy.
    Transaction(&'a str),
    /// The cluster, `*` in a policy.
    Cluster,
    /// At least one topic, no matter which: a producer requests its id before it names a topic.
    SomeTopic,
}

impl<'a> Object<'a> {
    /// Parses the name of an object: a topic, `group:NAME`, `transaction:NAME`, or `*` for the cluster. Patterns such
    /// as `logs-*` are not supported.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        match text.split_at(kind_prefix(text).len()) {
            (GROUP_PREFIX, group) => Self::Group(group),
            (TRANSACTION_PREFIX, name) => Self::Transaction(name),
            (_, ANY) => Self::Cluster,
            _ => Self::Topic(text),
        }
    }
}

/// An owned [`Object`].
#[derive(Clone, Debug)]
pub(crate) enum OwnedObject {
    Topic(String),
    Group(String),
    Transaction(String),
    Cluster,
    SomeTopic,
}

impl OwnedObject {
    pub(crate) fn borrowed(&self) -> Object<'_> {
        match self {
            Self::Topic(topic) => Object::Topic(topic),
            Self::Group(group) => Object::Group(group),
            Self::Transaction(name) => Object::Transaction(name),
            Self::Cluster => Object::Cluster,
            Self::SomeTopic => Object::SomeTopic,
        }
    }
}

impl From<Object<'_>> for OwnedObject {
    fn from(object: Object<'_>) -> Self {
        match object {
            Object::Topic(topic) => Self::Topic(topic.to_owned()),
            Object::Group(group) => Self::Group(group.to_owned()),
            Object::Transaction(name) => Self::Transaction(name.to_owned()),
            Object::Cluster => Self::Cluster,
            Object::SomeTopic => Self::SomeTopic,
        }
    }
}

impl fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name:?}"),
            Self::Group(name) => write!(f, "consumer group {name:?}"),
            Self::Transaction(name) => write!(f, "transactional id {name:?}"),
            Self::Cluster => f.write_str("the cluster (`*`)"),
            Self::SomeTopic => f.write_str("any topic"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_parsed() {
        assert_eq!(Object::parse("*"), Object::Cluster);
        assert_eq!(Object::parse("group:billing"), Object::Group("billing"));
        assert_eq!(Object::parse("transaction:a:b"), Object::Transaction("a:b"));
        assert_eq!(Object::parse("events"), Object::Topic("events"));
    }

    #[test]
    fn names_and_indices_round_trip() {
        for (at, action) in Action::ALL.into_iter().enumerate() {
            assert_eq!(action.as_str().parse(), Ok(action));
            assert_eq!(action as usize, at);
        }
        let error = "Produce".parse::<Action>().unwrap_err().to_string();
        assert!(error.starts_with("\"Produce\" is not an action; use produce, consume,"), "{error}");
    }
}
