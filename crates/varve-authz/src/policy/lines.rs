//! Parses the lines of a policy file.

use std::collections::HashMap;
use std::sync::Arc;

use crate::action::{ANY, Action, kind_prefix};
use crate::error::{PolicyError, Problem};
use crate::limits::{LINE_BYTES_MAX, RULES_MAX, SUBJECT_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::model::{Field, Model};
use crate::rule::{Effect, RoleLink, Rule};

const ROLE_LINK_FORM: &str = "write `g, subject, role`";

/// The parsed lines, in order.
#[derive(Debug, Default)]
pub(super) struct Lines {
    pub(super) rules: Vec<Arc<Rule>>,
    pub(super) links: Vec<RoleLink>,
}

/// Parses all lines, up to the first error.
pub(super) fn read(file: &Arc<str>, text: &str, model: &Model) -> Result<Lines, PolicyError> {
    let mut lines = Lines::default();
    let mut seen: HashMap<Vec<&str>, usize> = HashMap::new();
    for (at, line) in text.strip_prefix('\u{feff}').unwrap_or(text).lines().enumerate() {
        let number = at + 1;
        let problem = |problem| PolicyError::new(file, number, problem);
        let text = line.trim();
        check_bytes(line).map_err(problem)?;
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        if lines.rules.len() + lines.links.len() == RULES_MAX {
            return Err(problem(Problem::TooManyRules));
        }
        let fields = split(text).map_err(problem)?;
        let line = Line { file, number, text };
        match fields[..] {
            ["p", ref fields @ ..] => {
                lines.rules.push(Arc::new(rule(&line, fields, model).map_err(problem)?))
            }
            ["g", ref fields @ ..] => lines.links.push(role_link(&line, fields, model).map_err(problem)?),
            [word, ..] => return Err(problem(Problem::UnknownLineType { word: word.to_owned() })),
            [] => {}
        }
        if let Some(first) = seen.insert(normalized(fields, model), number) {
            return Err(problem(Problem::Duplicate { first }));
        }
    }
    if lines.rules.is_empty() { Err(PolicyError::new(file, None, Problem::NoRules)) } else { Ok(lines) }
}

struct Line<'a> {
    file: &'a Arc<str>,
    number: usize,
    text: &'a str,
}

fn check_bytes(line: &str) -> Result<(), Problem> {
    if line.len() > LINE_BYTES_MAX {
        return Err(Problem::LineTooLong);
    }
    if line.chars().any(|c| c.is_control() && c != '\t') {
        return Err(Problem::ControlCharacters);
    }
    Ok(())
}

/// Splits a line at its commas, and trims spaces. A quoted field may contain commas.
fn split(line: &str) -> Result<Vec<&str>, Problem> {
    let mut fields = Vec::new();
    let mut rest = line;
    loop {
        rest = rest.trim_start();
        if let Some(quoted) = rest.strip_prefix('"') {
            let (field, tail) = quoted.split_once('"').ok_or(Problem::Quotes)?;
            fields.push(field);
            match tail.trim_start() {
                "" => return Ok(fields),
                tail => rest = tail.strip_prefix(',').ok_or(Problem::Quotes)?,
            }
        } else {
            let (field, tail) = match rest.split_once(',') {
                Some((field, tail)) => (field, Some(tail)),
                None => (rest, None),
            };
            if field.contains('"') {
                return Err(Problem::Quotes);
            }
            fields.push(field.trim_end());
            match tail {
                Some(tail) => rest = tail,
                None => return Ok(fields),
            }
        }
    }
}

/// Adds a missing `allow`, so that duplicates are found. The first field is the type of the line.
fn normalized<'a>(mut fields: Vec<&'a str>, model: &Model) -> Vec<&'a str> {
    let values = fields.len() - 1;
    if fields[0] == "p" && model.is_effect_optional() && values == model.fields.len() - 1 {
        fields.push(Effect::Allow.as_str());
    }
    fields
}

fn rule(line: &Line<'_>, fields: &[&str], model: &Model) -> Result<Rule, Problem> {
    let full = model.fields.len();
    let counts = if model.is_effect_optional() { full - 1..=full } else { full..=full };
    if !counts.contains(&fields.len()) {
        return Err(Problem::FieldCount { expected: rule_form(model) });
    }
    check_not_empty(fields)?;
    let mut rule = Rule {
        file: Arc::clone(line.file),
        line: line.number,
        text: line.text.to_owned(),
        subject: String::new(),
        object: String::new(),
        action: None,
        effect: Effect::Allow,
    };
    for (field, value) in model.fields.iter().zip(fields) {
        match field {
            Field::Subject => rule.subject = subject(value, model)?,
            Field::Object => rule.object = object(value, model)?,
            Field::Action => rule.action = action(value, model)?,
            Field::Effect => rule.effect = effect(value, model)?,
        }
    }
    Ok(rule)
}

fn role_link(line: &Line<'_>, fields: &[&str], model: &Model) -> Result<RoleLink, Problem> {
    if !model.features.roles {
        return Err(Problem::NoRoles);
    }
    let &[member, role] = fields else {
        return Err(Problem::FieldCount { expected: ROLE_LINK_FORM.to_owned() });
    };
    check_not_empty(fields)?;
    if member == ANY || role == ANY {
        return Err(Problem::AnyInRoleLink);
    }
    Ok(RoleLink { line: line.number, member: name(member)?, role: name(role)? })
}

fn check_not_empty(fields: &[&str]) -> Result<(), Problem> {
    match fields.iter().position(|field| field.is_empty()) {
        // The type of the line counts as the first field.
        Some(at) => Err(Problem::EmptyField { position: at + 2 }),
        None => Ok(()),
    }
}

fn subject(value: &str, model: &Model) -> Result<String, Problem> {
    if value == ANY && !model.features.any_subject {
        return Err(Problem::AnySubject);
    }
    name(value)
}

fn name(value: &str) -> Result<String, Problem> {
    if value.len() > SUBJECT_BYTES_MAX { Err(Problem::SubjectTooLong) } else { Ok(value.to_owned()) }
}

fn object(value: &str, model: &Model) -> Result<String, Problem> {
    if value == ANY {
        return Ok(value.to_owned());
    }
    let (name, is_prefix) = match value.strip_suffix('*') {
        Some(name) => (name, true),
        None => (value, false),
    };
    let is_name_byte = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    let (kind, name) = name.split_at(kind_prefix(name).len());
    let is_valid = match kind {
        "" => name.bytes().all(is_name_byte) && (is_prefix || !matches!(name, "." | "..")),
        // Groups and transactional ids may have any name. A `*` is only a wildcard at the end, so one elsewhere is a mistake.
        _ => !name.contains('*') && (is_prefix || !name.is_empty()),
    };
    if !is_valid || name.len() > TOPIC_BYTES_MAX {
        return Err(Problem::Object { object: value.to_owned() });
    }
    if is_prefix && !model.features.prefixes {
        return Err(Problem::Prefix { object: value.to_owned() });
    }
    Ok(value.to_owned())
}

fn action(word: &str, model: &Model) -> Result<Option<Action>, Problem> {
    if word == ANY {
        return if model.features.any_action { Ok(None) } else { Err(Problem::AnyAction) };
    }
    let hint = match word {
        _ if word.contains('#') => "; comments need their own line",
        "read" => "; use consume for reading",
        "write" => "; use produce for writing",
        _ => "",
    };
    word.parse().map(Some).map_err(|_| Problem::UnknownAction { word: word.to_owned(), hint })
}

fn effect(word: &str, model: &Model) -> Result<Effect, Problem> {
    match word {
        "allow" => Ok(Effect::Allow),
        "deny" if model.supports_deny() => Ok(Effect::Deny),
        "deny" => Err(Problem::DenyIgnored),
        _ => Err(Problem::UnknownEffect { word: word.to_owned() }),
    }
}

fn rule_form(model: &Model) -> String {
    let names: Vec<_> = model.fields.iter().map(|field| field.name()).collect();
    format!("write `p, {}`", names.join(", "))
}
