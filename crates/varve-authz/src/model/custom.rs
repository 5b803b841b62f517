//! Evaluates matchers that are not standard, with Casbin.

use casbin::function_map::{OperatorFunction, dynamic_to_str};
use casbin::rhai::Dynamic;
use casbin::{CoreApi, DefaultModel, Enforcer, Model as _, NullAdapter};
use futures::FutureExt;

use super::matcher::{Matcher, Request, key_match};
use crate::error::Problem;
use crate::rule::{Effect, RoleLink, Rule};

/// Compares one rule with a request. Casbin has no rules: it gets the fields of the rule as further fields of the
/// request. That way it only sees the rules that the index selects, and the caller knows which of them match.
pub(crate) struct CustomMatcher(Enforcer);

impl CustomMatcher {
    pub(crate) fn new(matcher: &Matcher, links: &[RoleLink]) -> Result<Self, Problem> {
        Self::of_tokens(matcher.tokens.iter().map(String::as_str), links)
    }

    /// Rejects a matcher that Casbin cannot evaluate. Casbin only finds wrong types in the operands that it evaluates,
    /// so this uses `&` and `|`, which have the same precedence as `&&` and `||` but skip no operand.
    pub(super) fn check(matcher: &Matcher) -> Result<(), Problem> {
        let tokens = matcher.tokens.iter().map(|token| match token.as_str() {
            "&&" => "&",
            "||" => "|",
            other => other,
        });
        Self::of_tokens(tokens, &[])?.enforce([""; 6]).map(drop)
    }

    /// Whether the rule applies to the request.
    pub(crate) fn matches(&self, request: &Request<'_>, rule: &Rule) -> bool {
        let Request { subject, object, action, .. } = *request;
        let fields = [subject, object, action, &rule.subject, &rule.object, rule.action_word()];
        self.enforce(fields).unwrap_or_else(|error| {
            // `check` should prevent this. A failure must not grant access.
            tracing::error!(%error, %rule, "cannot compare a rule with a request");
            rule.effect == Effect::Deny
        })
    }

    fn of_tokens<'a>(tokens: impl Iterator<Item = &'a str>, links: &[RoleLink]) -> Result<Self, Problem> {
        let rename = |token: &str| {
            token.strip_prefix("p.").map_or_else(|| token.to_owned(), |field| format!("r.rule_{field}"))
        };
        let mut model = DefaultModel::default();
        model.add_def("r", "r", "sub, obj, act, rule_sub, rule_obj, rule_act");
        model.add_def("p", "p", "unused");
        model.add_def("g", "g", "_, _");
        model.add_def("e", "e", "some(where (p.eft == allow))");
        model.add_def("m", "m", &tokens.map(rename).collect::<Vec<_>>().join(" "));
        for link in links {
            model.add_policy("g", "g", vec![link.member.clone(), link.role.clone()]);
        }
        let created = Enforcer::new_raw(model, NullAdapter).now_or_never();
        let mut enforcer = created.expect("Casbin has nothing to load").map_err(invalid)?;
        // Casbin's own function panics if it splits a character.
        let function = |key: Dynamic, pattern: Dynamic| -> Dynamic {
            key_match(&dynamic_to_str(&key), &dynamic_to_str(&pattern)).into()
        };
        enforcer.add_function("keyMatch", OperatorFunction::Arg2(function));
        enforcer.build_role_links().map_err(invalid)?;
        Ok(Self(enforcer))
    }

    fn enforce(&self, fields: [&str; 6]) -> Result<bool, Problem> {
        self.0.enforce(Vec::from(fields.map(str::to_owned))).map_err(invalid)
    }
}

fn invalid(error: casbin::Error) -> Problem {
    let message = match error {
        // The position refers to the rewritten matcher.
        casbin::Error::RhaiError(mut error) => error.clear_position().to_string(),
        other => other.to_string(),
    };
    Problem::MatcherSyntax { expected: "a valid condition", found: format!("an error: {message}") }
}
