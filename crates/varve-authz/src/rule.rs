//! The lines of a policy.

use std::fmt;
use std::sync::Arc;

use crate::action::Action;

/// The effect of a matching rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Allows the request.
    Allow,
    /// Denies the request. In the default model, this takes precedence over rules that allow it.
    Deny,
}

/// A `p` line of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The file.
    pub file: Arc<str>,
    /// The line, from 1.
    pub line: usize,
    /// The text of the line.
    pub text: String,
    /// The subject or role, or `*` for any subject.
    pub subject: String,
    /// A topic, a consumer group (`group:NAME`), a transactional id (`transaction:NAME`), a prefix such as `logs-*`, or `*`.
    pub object: String,
    /// The action; `None` for `*`.
    pub action: Option<Action>,
    /// The effect.
    pub effect: Effect,
}

/// A `g` line of a policy: assigns a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoleLink {
    /// The line, from 1.
    pub(crate) line: usize,
    /// A subject or role.
    pub(crate) member: String,
    /// The role.
    pub(crate) role: String,
}

impl Effect {
    /// Its name in a policy.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
        }
    }
}

impl Rule {
    /// The action as written in a policy.
    #[must_use]
    pub fn action_word(&self) -> &'static str {
        self.action.map_or(crate::action::ANY, Action::as_str)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.text)
    }
}

/// Whether something is allowed, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether it is allowed.
    pub allowed: bool,
    /// The reason.
    pub basis: Basis,
}

/// The reason of a decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Basis {
    /// A rule that allows or denies.
    Rule(Arc<Rule>),
    /// No rule in this file allows it.
    NoRule {
        /// The file.
        file: Arc<str>,
    },
}

impl Decision {
    pub(crate) fn by_rule(allowed: bool, rule: Arc<Rule>) -> Self {
        Self { allowed, basis: Basis::Rule(rule) }
    }

    pub(crate) fn denied(basis: Basis) -> Self {
        Self { allowed: false, basis }
    }

    /// The rule that decided, if any.
    #[must_use]
    pub fn rule(&self) -> Option<&Arc<Rule>> {
        match &self.basis {
            Basis::Rule(rule) => Some(rule),
            Basis::NoRule { .. } => None,
        }
    }

    /// Whether a rule denies it.
    pub(crate) fn is_explicit_deny(&self) -> bool {
        !self.allowed && self.rule().is_some()
    }
}

/// Formats the reason: `rule policy.csv:3: p, root, *, produce`, or that there is no rule.
impl fmt::Display for Basis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(rule) => write!(f, "rule {rule}"),
            Self::NoRule { file } => write!(f, "no rule of {file} allows it"),
        }
    }
}
