//! Policies: models with rules, and their decisions.

mod lines;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::action::{ANY, Action, Object};
use crate::engine::Engine;
use crate::error::PolicyError;
use crate::model::Model;
use crate::roles::Roles;
use crate::rule::{Decision, Rule};

/// A compiled policy.
pub struct Policy {
    file: Arc<str>,
    text: Box<str>,
    /// `None` for the default model.
    pub(crate) model_text: Option<String>,
    rules: Vec<Arc<Rule>>,
    engine: Engine,
}

/// A rule that applies to a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicableRule {
    /// The rule.
    pub rule: Arc<Rule>,
    /// The role through which it applies, or `*`; `None` if it names the subject.
    pub via: Option<String>,
}

impl Policy {
    /// Parses the rules of a policy. `file` is its name in errors and decisions.
    ///
    /// # Errors
    ///
    /// If the rules are invalid. The error contains the line.
    pub fn parse(model: Model, file: &str, text: &str) -> Result<Self, PolicyError> {
        let file: Arc<str> = file.into();
        let lines::Lines { rules, links } = lines::read(&file, text, &model)?;
        let engine = Engine::new(model, &rules, &links, Roles::of(&file, &links)?)
            .map_err(|problem| PolicyError::new(&file, None, problem))?;
        Ok(Self { file, text: text.into(), model_text: None, rules, engine })
    }

    /// The name of the policy file.
    #[must_use]
    pub fn file(&self) -> &str {
        &self.file
    }

    /// The text of the policy file.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The text of the model file, if the policy was loaded with one.
    #[must_use]
    pub fn model_text(&self) -> Option<&str> {
        self.model_text.as_deref()
    }

    /// The rules, in the order of the file.
    #[must_use]
    pub fn rules(&self) -> &[Arc<Rule>] {
        &self.rules
    }

    /// Decides whether a subject may do this, and returns the reason.
    #[must_use]
    pub fn decide(&self, subject: &str, object: Object<'_>, action: Action) -> Decision {
        self.engine.evaluator(&self.file, subject).decide(object, action)
    }

    /// All subjects in the policy except roles, sorted. `*` means any subject.
    #[must_use]
    pub fn subjects(&self) -> Vec<&str> {
        let named = self.rules.iter().map(|rule| rule.subject.as_str()).chain(self.engine.roles.members());
        let subjects: BTreeSet<&str> = named.filter(|name| !self.engine.roles.is_role(name)).collect();
        subjects.into_iter().collect()
    }

    /// The rules that apply to a subject, in the order of the file.
    #[must_use]
    pub fn rules_about(&self, subject: &str) -> Vec<ApplicableRule> {
        let roles = self.engine.roles.all_of(subject);
        let applicable = |rule: &Arc<Rule>| {
            let via = match rule.subject.as_str() {
                name if name == subject => None,
                name if name == ANY || roles.contains(name) => Some(name.to_owned()),
                _ => return None,
            };
            Some(ApplicableRule { rule: Arc::clone(rule), via })
        };
        self.rules.iter().filter_map(applicable).collect()
    }

    /// Whether the matcher is standard, so that all decisions are cheap.
    pub(crate) fn is_compiled(&self) -> bool {
        self.engine.is_compiled()
    }

    /// About the number of rules that a decision compares.
    pub(crate) fn rule_count(&self, subject: &str, object: Object<'_>) -> usize {
        self.engine.evaluator(&self.file, subject).rule_count(object)
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, rules, .. } = self;
        f.debug_struct("Policy").field("file", file).field("rules", &rules.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
