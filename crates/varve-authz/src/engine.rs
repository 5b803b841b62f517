//! Decides requests. Rules are indexed by subject and object, so that a decision takes about the same time with any
//! number of rules: a client can name thousands of objects in one request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::action::{ANY, Action, GROUP_PREFIX, Object, TRANSACTION_PREFIX, kind_prefix};
use crate::error::Problem;
use crate::model::{CustomMatcher, Matcher, Model, ModelEffect, Request, StandardMatcher};
use crate::roles::Roles;
use crate::rule::{Basis, Decision, Effect, RoleLink, Rule};

/// A model with its rules and roles. The indexes only select the rules that can match, and the matcher decides.
pub(crate) struct Engine {
    matcher: RuleMatcher,
    effect: ModelEffect,
    pub(crate) roles: Roles,
    /// The rules by their subject or role. If the matcher can also match rules for other subjects, `*` has all rules.
    by_subject: BTreeMap<String, ObjectIndex>,
}

enum RuleMatcher {
    Standard(StandardMatcher),
    Custom(Box<CustomMatcher>),
}

/// Rules by their object.
#[derive(Default)]
struct ObjectIndex {
    by_name: BTreeMap<String, Vec<Arc<Rule>>>,
    /// The keys have no `*`. If the matcher can also match rules for other objects, the empty prefix has all rules.
    by_prefix: BTreeMap<String, Vec<Arc<Rule>>>,
    /// The lengths of these prefixes, in bytes.
    prefix_lengths: BTreeSet<usize>,
}

impl ObjectIndex {
    fn insert(&mut self, object: &str, rule: Arc<Rule>) {
        let rules = match object.strip_suffix(ANY) {
            Some(prefix) => {
                self.prefix_lengths.insert(prefix.len());
                self.by_prefix.entry(prefix.to_owned())
            }
            None => self.by_name.entry(object.to_owned()),
        };
        rules.or_default().push(rule);
    }

    /// The rules for an object and for its prefixes.
    fn find(&self, object: &str) -> impl Iterator<Item = &Arc<Rule>> {
        let prefixes = self.prefix_lengths.range(..=object.len()).filter_map(|len| object.get(..*len));
        let by_prefix = prefixes.filter_map(|prefix| self.by_prefix.get(prefix));
        self.by_name.get(object).into_iter().chain(by_prefix).flatten()
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.by_name.values().chain(self.by_prefix.values()).flatten()
    }
}

impl Engine {
    pub(crate) fn new(
        model: Model,
        rules: &[Arc<Rule>],
        links: &[RoleLink],
        roles: Roles,
    ) -> Result<Self, Problem> {
        let Model { matcher, effect, .. } = model;
        let Matcher { requires_subject, requires_object, standard, .. } = matcher;
        let matcher = match standard {
            Some(standard) => RuleMatcher::Standard(standard),
            None => RuleMatcher::Custom(Box::new(CustomMatcher::new(&matcher, links)?)),
        };
        let mut by_subject: BTreeMap<String, ObjectIndex> = BTreeMap::new();
        for rule in rules {
            let subject = if requires_subject { &rule.subject } else { ANY };
            let object = if requires_object { &rule.object } else { ANY };
            by_subject.entry(subject.to_owned()).or_default().insert(object, Arc::clone(rule));
        }
        Ok(Self { matcher, effect, roles, by_subject })
    }

    /// Whether decisions need no Casbin.
    pub(crate) fn is_compiled(&self) -> bool {
        matches!(self.matcher, RuleMatcher::Standard(_))
    }

    /// Prepares decisions about a subject. `file` is the name of the policy in their reasons.
    pub(crate) fn evaluator<'a>(&'a self, file: &'a Arc<str>, subject: &'a str) -> SubjectEvaluator<'a> {
        let roles = self.roles.all_of(subject);
        let names = [subject, ANY].into_iter().chain(roles.iter().copied());
        let indexes = names.filter_map(|name| self.by_subject.get(name)).collect();
        SubjectEvaluator { file, subject, roles, indexes, engine: self }
    }
}

/// Evaluates the rules for one subject.
pub(crate) struct SubjectEvaluator<'a> {
    file: &'a Arc<str>,
    subject: &'a str,
    roles: BTreeSet<&'a str>,
    /// The rules of the subject, of its roles and of `*`: only these can match.
    indexes: Vec<&'a ObjectIndex>,
    engine: &'a Engine,
}

impl SubjectEvaluator<'_> {
    pub(crate) fn decide(&self, object: Object<'_>, action: Action) -> Decision {
        match object {
            Object::Cluster => self.decide_on_name(ANY, action),
            Object::Topic(topic) => self.decide_on_name(topic, action),
            Object::Group(group) => self.decide_on_name(&format!("{GROUP_PREFIX}{group}"), action),
            Object::Transaction(name) => self.decide_on_name(&format!("{TRANSACTION_PREFIX}{name}"), action),
            Object::SomeTopic => self.decide_on_some_topic(action),
        }
    }

    /// About the number of rules that a decision compares for each action.
    pub(crate) fn rule_count(&self, object: Object<'_>) -> usize {
        let count = |name: &str| self.candidates(name).count() + self.candidates(ANY).count();
        match object {
            Object::Cluster => self.candidates(ANY).count(),
            Object::Topic(topic) => count(topic),
            Object::Group(group) => count(&format!("{GROUP_PREFIX}{group}")),
            Object::Transaction(name) => count(&format!("{TRANSACTION_PREFIX}{name}")),
            Object::SomeTopic => self.indexes.iter().flat_map(|index| index.all()).count().pow(2),
        }
    }

    /// Permission for most other actions includes describing the object, unless a rule denies that.
    fn decide_on_name(&self, name: &str, action: Action) -> Decision {
        let decision = self.evaluate(name, action);
        if action != Action::Describe || decision.allowed {
            return decision;
        }
        for other_action in Action::IMPLY_DESCRIBE {
            let permission = self.evaluate(name, other_action);
            if permission.allowed && !self.takes_precedence(&decision, &permission) {
                return permission;
            }
        }
        decision
    }

    /// Allows the action if it is allowed on the topics of at least one rule.
    fn decide_on_some_topic(&self, action: Action) -> Decision {
        let applies = |rule: &&Arc<Rule>| {
            let is_about_topics = kind_prefix(&rule.object).is_empty();
            is_about_topics && rule.action.is_none_or(|named| named == action)
        };
        let rules = self.indexes.iter().flat_map(|index| index.all()).filter(applies);
        let mut denial = None;
        for decision in rules.map(|rule| self.evaluate(&rule.object, action)) {
            if decision.allowed {
                return decision;
            }
            // A rule that denies is a better reason than a missing rule.
            if denial.is_none() && decision.is_explicit_deny() {
                denial = Some(decision);
            }
        }
        denial.unwrap_or_else(|| no_rule(self.file))
    }

    /// Evaluates the rules for the object, and then those for `*`. A model without `keyMatch` compares names literally,
    /// so that its rules for `*` do not match the object.
    fn evaluate(&self, object: &str, action: Action) -> Decision {
        let named = self.evaluate_name(object, action);
        if object == ANY {
            return named;
        }
        let any = self.evaluate_name(ANY, action);
        match (named.allowed, any.allowed) {
            (true, true) => named,
            (true, false) => self.prevailing(any, named),
            (false, true) => self.prevailing(named, any),
            // A rule that denies is a better reason than a missing rule.
            (false, false) if named.is_explicit_deny() => named,
            (false, false) => any,
        }
    }

    fn prevailing(&self, denied: Decision, allowed: Decision) -> Decision {
        if self.takes_precedence(&denied, &allowed) { denied } else { allowed }
    }

    /// Whether a denial takes precedence over a permission. In a model where the first matching rule decides, its rule
    /// must come first in the file.
    fn takes_precedence(&self, denied: &Decision, allowed: &Decision) -> bool {
        match (self.engine.effect, denied.rule(), allowed.rule()) {
            (ModelEffect::First, Some(denying), Some(allowing)) => denying.line < allowing.line,
            _ => denied.is_explicit_deny(),
        }
    }

    /// Decides as Casbin does. The reason is the first rule that denies, if that is decisive, or else the first that
    /// matches.
    fn evaluate_name(&self, object: &str, action: Action) -> Decision {
        let Engine { matcher, effect, .. } = self.engine;
        let request = Request { subject: self.subject, roles: &self.roles, object, action: action.as_str() };
        let matching = self.candidates(object).filter(|rule| match matcher {
            RuleMatcher::Standard(matcher) => matcher.matches(&request, rule),
            RuleMatcher::Custom(matcher) => matcher.matches(&request, rule),
        });
        let allows = |rule: &Rule| rule.effect == Effect::Allow;
        let decisive = match effect {
            // With `Allow`, a policy has no rules that deny.
            ModelEffect::Allow | ModelEffect::First => matching.min_by_key(|rule| rule.line),
            ModelEffect::AllowUnlessDenied => matching.min_by_key(|rule| (allows(rule), rule.line)),
        };
        decisive.map_or_else(|| no_rule(self.file), |rule| Decision::by_rule(allows(rule), Arc::clone(rule)))
    }

    /// The rules that can match an object.
    fn candidates(&self, object: &str) -> impl Iterator<Item = &Arc<Rule>> {
        self.indexes.iter().flat_map(move |index| index.find(object))
    }
}

fn no_rule(file: &Arc<str>) -> Decision {
    Decision::denied(Basis::NoRule { file: Arc::clone(file) })
}

#[cfg(test)]
mod tests;
