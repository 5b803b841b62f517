//! Errors in policies.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::action::Action;
use crate::limits::{LINE_BYTES_MAX, NESTED_BRACKETS_MAX, ROLE_DEPTH_MAX, RULES_MAX, SUBJECT_BYTES_MAX};

/// An invalid model or policy, with the line of the error.
#[derive(Debug)]
pub struct PolicyError {
    /// The file.
    pub file: Arc<str>,
    /// The line, from 1; `None` if the error concerns the whole file.
    pub line: Option<usize>,
    /// The error.
    pub problem: Problem,
}

/// An error in a model or policy.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The file is unreadable.
    #[error("cannot read it: {0}")]
    Read(io::Error),
    /// The file is too large.
    #[error("it exceeds the limit of {bytes_max} bytes")]
    FileTooLarge {
        /// The limit.
        bytes_max: u64,
    },
    /// The file is not text.
    #[error("it is not valid UTF-8")]
    NotText,
    /// A line is too long.
    #[error("the line has more than {LINE_BYTES_MAX} bytes")]
    LineTooLong,
    /// A line contains control characters.
    #[error("the line contains control characters")]
    ControlCharacters,

    /// There are too many rules.
    #[error("there are more than {RULES_MAX} rules and role links: use roles and prefixes")]
    TooManyRules,
    /// There are no rules.
    #[error("it contains no rules, which would deny everything; add one, such as `p, root, *, admin`")]
    NoRules,
    /// A line has an unknown type.
    #[error("{word:?} is not a line type; use `p` for rules, `g` for roles and `#` for comments")]
    UnknownLineType {
        /// Its first field.
        word: String,
    },
    /// A line has too few or too many fields.
    #[error("the line has too few or too many fields: {expected}")]
    FieldCount {
        /// The expected form.
        expected: String,
    },
    /// A field is empty.
    #[error("field {position} of the line is empty")]
    EmptyField {
        /// Its position, from 1.
        position: usize,
    },
    /// Quotes are misplaced.
    #[error("misplaced quote; only whole fields can be quoted, as in \"Doe, Jane\"")]
    Quotes,
    /// The name of a subject or role is too long.
    #[error("a subject or role has at most {SUBJECT_BYTES_MAX} bytes")]
    SubjectTooLong,
    /// `*` is used as a subject, but the model does not support it.
    #[error("this model does not support `*` as subject; its matcher needs `p.sub == \"*\"`")]
    AnySubject,
    /// An invalid topic name or pattern.
    #[error(
        "{object:?} is neither a topic, nor a prefix such as `logs-*`, nor a consumer group such as `group:billing`, nor a \
         transactional id such as `transaction:payments`, nor `*`: topics have 1 to 249 letters, digits, '.', '_' and '-'"
    )]
    Object {
        /// The value.
        object: String,
    },
    /// A prefix is used, but the model only compares whole names.
    #[error(
        "{object:?} cannot match any topic with this model; its matcher needs `keyMatch(r.obj, p.obj)` for prefixes"
    )]
    Prefix {
        /// The value.
        object: String,
    },
    /// An unknown action.
    #[error("{word:?} is not an action; use {list}{hint}", list = Action::list())]
    UnknownAction {
        /// The value.
        word: String,
        /// An additional hint.
        hint: &'static str,
    },
    /// `*` is used as an action, but the model does not support it.
    #[error("this model does not support `*` as action; its matcher needs `p.act == \"*\"`")]
    AnyAction,
    /// An unknown effect.
    #[error("{word:?} is not an effect; use allow or deny")]
    UnknownEffect {
        /// The value.
        word: String,
    },
    /// A rule denies, but the model ignores that.
    #[error(
        "the model ignores `deny`; its effect needs \
         `some(where (p.eft == allow)) && !some(where (p.eft == deny))`"
    )]
    DenyIgnored,
    /// A duplicate line.
    #[error("duplicate of line {first}")]
    Duplicate {
        /// The first occurrence.
        first: usize,
    },
    /// A role link, but the model has no roles.
    #[error(
        "the model has no roles; it needs `g = _, _` under [role_definition], and g(r.sub, p.sub) in its matcher"
    )]
    NoRoles,
    /// `*` has a role, or is one.
    #[error("`*` cannot have a role, or be one; write the rules for everyone with `*` as subject")]
    AnyInRoleLink,
    /// A cycle of roles.
    #[error("the roles form a cycle: {cycle}")]
    RoleCycle {
        /// The roles of the cycle.
        cycle: String,
    },
    /// Roles are nested too deeply.
    #[error("roles are nested more than {ROLE_DEPTH_MAX} levels deep")]
    RolesTooDeep,

    /// A line of a model is neither a section nor a setting.
    #[error("the line is neither a [section] nor `key = value`")]
    ModelLine,
    /// An unknown section.
    #[error(
        "{section:?} is not a section; use request_definition, policy_definition, role_definition, policy_effect and matchers"
    )]
    ModelSection {
        /// The section.
        section: String,
    },
    /// An unknown key.
    #[error("{key:?} is not supported; [{section}] only has the key `{expected}`")]
    ModelKey {
        /// The key.
        key: String,
        /// The section.
        section: &'static str,
        /// The supported key.
        expected: &'static str,
    },
    /// A duplicate key.
    #[error("`{key}` is duplicated")]
    ModelKeyTwice {
        /// The key.
        key: &'static str,
    },
    /// A missing key.
    #[error("[{section}] with `{key}` is missing")]
    ModelKeyMissing {
        /// The section.
        section: &'static str,
        /// The key.
        key: &'static str,
    },
    /// An unsupported request definition.
    #[error("the request definition must be `r = sub, obj, act`")]
    RequestShape,
    /// An unsupported rule definition.
    #[error(
        "the policy definition must have the fields sub, obj and act, and optionally eft: `p = sub, obj, act, eft`"
    )]
    RuleShape,
    /// An unsupported role definition.
    #[error("the role definition must be `g = _, _`")]
    RoleShape,
    /// An unsupported effect.
    #[error(
        "the effect must be `some(where (p.eft == allow))`, `some(where (p.eft == allow)) && !some(where (p.eft == deny))` or \
         `priority(p.eft) || deny`"
    )]
    ModelEffect,
    /// An effect that allows requests without a matching rule.
    #[error("this effect allows requests without a rule, which must be denied")]
    ModelAllows,
    /// A matcher contains unsupported expressions.
    #[error(
        "{word:?} is not supported in a matcher; use r.sub, r.obj, r.act, p.sub, p.obj, p.act, \"text\", ==, !=, &&, ||, !, \
         brackets, g(r.sub, p.sub) and keyMatch(r.obj, p.obj)"
    )]
    Matcher {
        /// The expression.
        word: String,
    },
    /// A matcher is too long or nested too deeply.
    #[error(
        "a matcher is limited to {LINE_BYTES_MAX} bytes and {NESTED_BRACKETS_MAX} nested brackets, and cannot contain `!!`"
    )]
    MatcherTooDeep,
    /// Roles are defined, but the matcher does not use them.
    #[error("roles are defined, but the matcher does not use them; it needs g(r.sub, p.sub)")]
    RolesUnused,
    /// A matcher is not a valid condition.
    #[error("cannot use the model: the matcher needs {expected}, but has {found}")]
    MatcherSyntax {
        /// What would be valid at this place.
        expected: &'static str,
        /// What is there.
        found: String,
    },
}

impl PolicyError {
    pub(crate) fn new(file: &Arc<str>, line: impl Into<Option<usize>>, problem: Problem) -> Self {
        Self { file: Arc::clone(file), line: line.into(), problem }
    }
}

impl fmt::Display for PolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}, line {line}: {}", self.file, self.problem),
            None => write!(f, "{}: {}", self.file, self.problem),
        }
    }
}

impl std::error::Error for PolicyError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.problem {
            Problem::Read(error) => Some(error),
            _ => None,
        }
    }
}
