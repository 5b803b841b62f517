//! Models: how rules are compared with requests.

mod conf;
mod custom;
mod matcher;

use std::sync::Arc;

pub(crate) use self::custom::CustomMatcher;
use self::matcher::RuleFeatures;
pub(crate) use self::matcher::{Matcher, Request, StandardMatcher};
use crate::error::{PolicyError, Problem};

/// The default model: exact topics, prefixes and `*`, roles, and rules that deny, which take precedence.
pub(crate) const DEFAULT_MODEL: &str = r#"
[request_definition]
r = sub, obj, act

[policy_definition]
p = sub, obj, act, eft

[role_definition]
g = _, _

[policy_effect]
e = some(where (p.eft == allow)) && !some(where (p.eft == deny))

[matchers]
m = (p.sub == "*" || g(r.sub, p.sub)) && keyMatch(r.obj, p.obj) && (p.act == "*" || r.act == p.act)
"#;

/// Its name in errors.
const DEFAULT_MODEL_NAME: &str = "the default model";

/// A valid model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Model {
    pub(crate) fields: Vec<Field>,
    pub(crate) effect: ModelEffect,
    pub(crate) matcher: Matcher,
    pub(crate) features: RuleFeatures,
}

/// A field of a rule, in the order of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Subject,
    Object,
    Action,
    Effect,
}

/// How matching rules are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModelEffect {
    /// Allowed if one rule allows.
    Allow,
    /// Allowed if one rule allows and none denies.
    AllowUnlessDenied,
    /// The first matching rule decides.
    First,
}

impl Model {
    /// Parses a model. `file` is its name in errors.
    ///
    /// # Errors
    ///
    /// If it is invalid or not supported, with the line of the error.
    pub fn parse(file: &str, text: &str) -> Result<Self, PolicyError> {
        let file: Arc<str> = file.into();
        let conf = conf::Conf::parse(&file, text)?;
        let problem = |line, problem| PolicyError::new(&file, line, problem);
        let request = conf.required(&file, conf::REQUEST)?;
        if compact(&request.value) != "sub,obj,act" {
            return Err(problem(request.line, Problem::RequestShape));
        }
        let policy = conf.required(&file, conf::POLICY)?;
        let fields = fields(&policy.value).ok_or_else(|| problem(policy.line, Problem::RuleShape))?;
        let effect_setting = conf.required(&file, conf::EFFECT)?;
        let effect =
            model_effect(&effect_setting.value).map_err(|error| problem(effect_setting.line, error))?;
        let matcher = conf.required(&file, conf::MATCHERS)?;
        let (condition, features) =
            matcher::read(&matcher.value).map_err(|error| problem(matcher.line, error))?;
        if condition.standard.is_none() {
            CustomMatcher::check(&condition).map_err(|error| problem(matcher.line, error))?;
        }
        if let Some(roles) = conf.optional(conf::ROLES) {
            if compact(&roles.value) != "_,_" {
                return Err(problem(roles.line, Problem::RoleShape));
            }
            if !features.roles {
                return Err(problem(matcher.line, Problem::RolesUnused));
            }
        } else if features.roles {
            return Err(problem(matcher.line, Problem::NoRoles));
        }
        Ok(Self { fields, effect, matcher: condition, features })
    }

    /// Whether a rule may omit its last field, the effect, which is then `allow`.
    pub(crate) fn is_effect_optional(&self) -> bool {
        self.fields.last() == Some(&Field::Effect)
    }

    /// Whether a rule can deny a request. Otherwise the model ignores `deny`.
    pub(crate) fn supports_deny(&self) -> bool {
        self.effect != ModelEffect::Allow && self.fields.contains(&Field::Effect)
    }
}

impl Default for Model {
    fn default() -> Self {
        Self::parse(DEFAULT_MODEL_NAME, DEFAULT_MODEL).expect("a test reads the default model")
    }
}

impl Field {
    /// Its name in models.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Subject => "sub",
            Self::Object => "obj",
            Self::Action => "act",
            Self::Effect => "eft",
        }
    }
}

fn fields(value: &str) -> Option<Vec<Field>> {
    let known = [Field::Subject, Field::Object, Field::Action, Field::Effect];
    let mut fields = Vec::new();
    for name in value.split(',') {
        let field = known.into_iter().find(|field| field.name() == name.trim())?;
        if fields.contains(&field) {
            return None;
        }
        fields.push(field);
    }
    let required = [Field::Subject, Field::Object, Field::Action];
    required.iter().all(|field| fields.contains(field)).then_some(fields)
}

fn model_effect(value: &str) -> Result<ModelEffect, Problem> {
    match compact(value).as_str() {
        "some(where(p.eft==allow))" => Ok(ModelEffect::Allow),
        "some(where(p.eft==allow))&&!some(where(p.eft==deny))" => Ok(ModelEffect::AllowUnlessDenied),
        "priority(p.eft)||deny" => Ok(ModelEffect::First),
        "!some(where(p.eft==deny))" => Err(Problem::ModelAllows),
        _ => Err(Problem::ModelEffect),
    }
}

/// Removes all spaces.
fn compact(text: &str) -> String {
    text.chars().filter(|c| !c.is_whitespace()).collect()
}

#[cfg(test)]
mod tests;
