//! Matchers: the condition under which a rule applies to a request.
//!
//! Casbin accepts any expression of a scripting language, and some of its functions panic on an invalid pattern.
//! Matchers are therefore limited to comparisons and two functions. This module checks their tokens, and recognises
//! the standard conditions, which need no Casbin.

use std::collections::BTreeSet;

use crate::action::{ANY, kind_prefix};
use crate::error::Problem;
use crate::limits::{LINE_BYTES_MAX, NESTED_BRACKETS_MAX};
use crate::rule::Rule;

const OPERATORS: [&str; 8] = ["==", "!=", "&&", "||", "!", "(", ")", ","];

const NAMES: [&str; 8] = ["r.sub", "r.obj", "r.act", "p.sub", "p.obj", "p.act", "g", "keyMatch"];

/// What a matcher supports in rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RuleFeatures {
    pub(crate) roles: bool,
    /// Whether the object may be a prefix.
    pub(crate) prefixes: bool,
    /// Whether the subject may be `*`.
    pub(crate) any_subject: bool,
    /// Whether the action may be `*`.
    pub(crate) any_action: bool,
}

/// A matcher with supported tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Matcher {
    pub(super) tokens: Vec<String>,
    /// Whether it only holds for rules that name the subject, one of its roles, or `*`.
    pub(crate) requires_subject: bool,
    /// Whether it only holds for rules that name the object, a prefix of it, or `*`.
    pub(crate) requires_object: bool,
    /// The compiled form, if it is standard.
    pub(crate) standard: Option<StandardMatcher>,
}

/// A conjunction of one standard condition for each field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StandardMatcher {
    subject: FieldCondition,
    object: FieldCondition,
    action: FieldCondition,
}

/// A standard condition: compares a field of the request with the same field of the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldCondition {
    comparison: Comparison,
    /// Whether it also holds if the rule has `*`.
    or_any: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    HasRole,
    KeyMatch,
}

/// A request, as a matcher sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) subject: &'a str,
    /// All roles of the subject.
    pub(crate) roles: &'a BTreeSet<&'a str>,
    pub(crate) object: &'a str,
    pub(crate) action: &'a str,
}

impl StandardMatcher {
    /// Whether the rule applies to the request.
    pub(crate) fn matches(self, request: &Request<'_>, rule: &Rule) -> bool {
        let holds = |condition: FieldCondition, requested: &str, of_rule: &str| {
            (condition.or_any && of_rule == ANY)
                || match condition.comparison {
                    Comparison::Equal => requested == of_rule,
                    Comparison::HasRole => requested == of_rule || request.roles.contains(of_rule),
                    Comparison::KeyMatch => key_match(requested, of_rule),
                }
        };
        holds(self.action, request.action, rule.action_word())
            && holds(self.object, request.object, &rule.object)
            && holds(self.subject, request.subject, &rule.subject)
    }
}

impl FieldCondition {
    /// Recognises a standard condition on a field. Other notations only cost time.
    fn of(tokens: &[&str], field: &str) -> Option<Self> {
        let mut alternatives: Vec<String> = split(tokens, "||").iter().map(|part| part.join(" ")).collect();
        let count = alternatives.len();
        let any = [format!("p.{field} == \"*\""), format!("\"*\" == p.{field}")];
        alternatives.retain(|alternative| !any.contains(alternative));
        let [text] = alternatives.as_slice() else { return None };
        let comparison = match text.replace(&format!(".{field}"), "").as_str() {
            "r == p" | "p == r" => Comparison::Equal,
            "g ( r , p )" if field == "sub" => Comparison::HasRole,
            // The index has no prefixes of subjects.
            "keyMatch ( r , p )" if field != "sub" => Comparison::KeyMatch,
            _ => return None,
        };
        Some(Self { comparison, or_any: count > 1 })
    }
}

/// Whether a key matches a pattern, which may end with `*`. Unlike in Casbin, a prefix of topics such as `g*` matches no
/// consumer groups, although their keys begin with `group:`. The same holds for transactional ids.
pub(super) fn key_match(key: &str, pattern: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix(ANY) else { return key == pattern };
    let is_same_kind = prefix.is_empty() || kind_prefix(prefix) == kind_prefix(key);
    is_same_kind && key.starts_with(prefix)
}

/// Checks the tokens of a matcher, and recognises its standard conditions.
pub(super) fn read(matcher: &str) -> Result<(Matcher, RuleFeatures), Problem> {
    let tokens = tokens(matcher)?;
    check_depth(matcher, &tokens)?;
    check_operands(&tokens)?;
    // `&&` binds more tightly than `||`.
    let is_conjunction = split(&tokens, "||").len() == 1;
    let conditions = if is_conjunction { split(&tokens, "&&") } else { Vec::new() };
    let fields = ["sub", "obj", "act"]
        .map(|field| conditions.iter().find_map(|condition| FieldCondition::of(condition, field)));
    let standard = match fields {
        [Some(subject), Some(object), Some(action)] if conditions.len() == fields.len() => {
            Some(StandardMatcher { subject, object, action })
        }
        _ => None,
    };
    let [requires_subject, requires_object, _] = fields.map(|condition| condition.is_some());
    let features = RuleFeatures::of(&tokens);
    let tokens = tokens.into_iter().map(str::to_owned).collect();
    Ok((Matcher { tokens, requires_subject, requires_object, standard }, features))
}

/// Splits an expression at an operator outside of brackets. Brackets around all of it are ignored.
fn split<'a>(tokens: &'a [&'a str], operator: &str) -> Vec<&'a [&'a str]> {
    let nest = |depth: usize, token: &&str| match *token {
        "(" => Some(depth + 1),
        ")" => depth.checked_sub(1),
        _ => Some(depth),
    };
    if let ["(", inner @ .., ")"] = tokens
        && inner.iter().try_fold(0, nest) == Some(0)
    {
        return split(inner, operator);
    }
    let mut depth = 0;
    let is_separator = |token: &&str| {
        depth = nest(depth, token).unwrap_or(0);
        depth == 0 && *token == operator
    };
    tokens.split(is_separator).collect()
}

/// Rejects mistakes that Casbin reports badly or not at all: a function without arguments, and the comparison of a
/// condition with a text.
fn check_operands(tokens: &[&str]) -> Result<(), Problem> {
    for (at, token) in tokens.iter().enumerate() {
        if matches!(*token, "g" | "keyMatch") && tokens.get(at + 1) != Some(&"(") {
            return Err(Problem::Matcher { word: (*token).to_owned() });
        }
    }
    let compares = |token: &str| matches!(token, "==" | "!=");
    let is_text = |token: &str| token.contains(['"', '.']);
    let is_mixed = |three: &&[&str]| {
        let is_chain = compares(three[0]) && compares(three[2]);
        is_chain || (compares(three[1]) && is_text(three[0]) != is_text(three[2]))
    };
    tokens.windows(3).find(is_mixed).map_or(Ok(()), |three| {
        let found = format!("`{}`", three.join(" "));
        Err(Problem::MatcherSyntax { expected: "two texts or two conditions in a comparison", found })
    })
}

impl RuleFeatures {
    fn of(tokens: &[&str]) -> Self {
        let has = |wanted: &str| {
            let wanted: Vec<&str> = wanted.split(' ').collect();
            tokens.windows(wanted.len()).any(|window| window == wanted)
        };
        let equals_any = |name: &str| has(&format!("{name} == \"*\"")) || has(&format!("\"*\" == {name}"));
        Self {
            roles: tokens.contains(&"g"),
            prefixes: has("keyMatch ( r.obj , p.obj )"),
            any_subject: equals_any("p.sub") || has("keyMatch ( r.sub , p.sub )"),
            any_action: equals_any("p.act") || has("keyMatch ( r.act , p.act )"),
        }
    }
}

fn check_depth(matcher: &str, tokens: &[&str]) -> Result<(), Problem> {
    let mut depth = 0_usize;
    let mut deepest = 0;
    for token in tokens {
        match *token {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    // Casbin also parses these recursively.
    let twice_not = tokens.windows(2).any(|two| two == ["!", "!"]);
    if matcher.len() > LINE_BYTES_MAX || deepest > NESTED_BRACKETS_MAX || twice_not {
        return Err(Problem::MatcherTooDeep);
    }
    Ok(())
}

fn tokens(matcher: &str) -> Result<Vec<&str>, Problem> {
    let mut tokens = Vec::new();
    let mut rest = matcher.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = token_len(rest).ok_or_else(|| Problem::Matcher { word: first_word(rest, first) })?;
        let (token, tail) = rest.split_at(len);
        tokens.push(token);
        rest = tail.trim_start();
    }
    if tokens.is_empty() { Err(Problem::Matcher { word: String::new() }) } else { Ok(tokens) }
}

fn token_len(rest: &str) -> Option<usize> {
    if let Some(text) = rest.strip_prefix('"') {
        let end = text.find('"')?;
        return (!is_changed_by_casbin(&text[..end])).then_some(end + 2);
    }
    if let Some(operator) = OPERATORS.into_iter().find(|operator| rest.starts_with(operator)) {
        return Some(operator.len());
    }
    let len =
        rest.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_')).unwrap_or(rest.len());
    NAMES.contains(&&rest[..len]).then_some(len)
}

/// Whether Casbin would change this string literal: it evaluates escapes, and replaces `r.`, `r2.`, `p.` and so on
/// even inside of literals.
fn is_changed_by_casbin(text: &str) -> bool {
    let is_variable = |before_dot: &str| {
        let word = before_dot.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        word.strip_prefix(['r', 'p']).is_some_and(|number| number.chars().all(char::is_numeric))
    };
    text.contains('\\') || text.match_indices('.').any(|(at, _)| is_variable(&text[..at]))
}

/// The unsupported text, word or character at the start, for the error message.
fn first_word(rest: &str, first: char) -> String {
    if let Some(text) = rest.strip_prefix('"')
        && let Some(end) = text.find('"')
    {
        return rest[..end + 2].to_owned();
    }
    let word: String = rest.chars().take_while(|c| c.is_alphanumeric() || matches!(c, '.' | '_')).collect();
    if word.is_empty() { first.to_string() } else { word }
}
