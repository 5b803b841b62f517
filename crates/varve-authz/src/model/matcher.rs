//! Matchers: the condition under which a rule applies to a request.
//!
//! Casbin accepts any expression of a scripting language. Varve supports comparisons and two functions, and checks
//! their types when it loads the model, so that a decision cannot fail.

use std::collections::BTreeSet;

use crate::action::{ANY, GROUP_PREFIX};
use crate::error::Problem;
use crate::limits::{LINE_BYTES_MAX, NESTED_BRACKETS_MAX};
use crate::roles::Roles;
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

/// A matcher, or a part of it that is true or false.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// `a || b`
    Or(Box<Self>, Box<Self>),
    /// `a && b`
    And(Box<Self>, Box<Self>),
    /// `!a`
    Not(Box<Self>),
    /// `a == b`, of conditions.
    Same(Box<Self>, Box<Self>),
    /// `a == b`, of texts.
    Equal(Text, Text),
    /// `g(member, role)`
    HasRole(Text, Text),
    /// `keyMatch(key, pattern)`
    KeyMatch(Text, Text),
}

/// A field of the request or of the rule, or a string literal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Text {
    RequestSubject,
    RequestObject,
    RequestAction,
    RuleSubject,
    RuleObject,
    RuleAction,
    Literal(String),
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

impl Condition {
    /// Whether the rule applies to the request.
    pub(crate) fn holds(&self, request: &Request<'_>, rule: &Rule, roles: &Roles) -> bool {
        let holds = |condition: &Self| condition.holds(request, rule, roles);
        match self {
            Self::Or(left, right) => holds(left) || holds(right),
            Self::And(left, right) => holds(left) && holds(right),
            Self::Not(condition) => !holds(condition),
            Self::Same(left, right) => holds(left) == holds(right),
            Self::Equal(left, right) => left.value(request, rule) == right.value(request, rule),
            Self::HasRole(member, role) => {
                let role = role.value(request, rule);
                match member.value(request, rule) {
                    member if member == role => true,
                    member if member == request.subject => request.roles.contains(role),
                    member => roles.all_of(member).contains(role),
                }
            }
            Self::KeyMatch(key, pattern) => key_match(key.value(request, rule), pattern.value(request, rule)),
        }
    }

    /// Whether it only holds for rules that name the subject, one of its roles, or `*`.
    pub(crate) fn requires_subject(&self) -> bool {
        self.requires(&|condition| {
            *condition == Self::HasRole(Text::RequestSubject, Text::RuleSubject)
                || condition.compares(&Text::RuleSubject, &Text::RequestSubject)
        })
    }

    /// Whether it only holds for rules that name the object, a prefix of it, or `*`.
    pub(crate) fn requires_object(&self) -> bool {
        self.requires(&|condition| {
            *condition == Self::KeyMatch(Text::RequestObject, Text::RuleObject)
                || condition.compares(&Text::RuleObject, &Text::RequestObject)
        })
    }

    /// Whether it can only hold if one of the `wanted` conditions does. Negations are not examined, which only costs
    /// time.
    fn requires(&self, wanted: &dyn Fn(&Self) -> bool) -> bool {
        match self {
            Self::Or(left, right) => left.requires(wanted) && right.requires(wanted),
            Self::And(left, right) => left.requires(wanted) || right.requires(wanted),
            other => wanted(other),
        }
    }

    /// Whether it compares a field of the rule with a field of the request, or with `*`.
    fn compares(&self, of_rule: &Text, of_request: &Text) -> bool {
        let Self::Equal(left, right) = self else { return false };
        let is_wanted =
            |text: &Text| text == of_request || matches!(text, Text::Literal(text) if text == ANY);
        (left == of_rule && is_wanted(right)) || (right == of_rule && is_wanted(left))
    }
}

impl Text {
    fn value<'a>(&'a self, request: &Request<'a>, rule: &'a Rule) -> &'a str {
        match self {
            Self::RequestSubject => request.subject,
            Self::RequestObject => request.object,
            Self::RequestAction => request.action,
            Self::RuleSubject => &rule.subject,
            Self::RuleObject => &rule.object,
            Self::RuleAction => rule.action_word(),
            Self::Literal(text) => text,
        }
    }
}

/// Whether a key matches a pattern, which may end with `*`. Unlike in Casbin, a prefix of topics such as `g*` matches no
/// consumer groups, although their keys begin with `group:`.
pub(super) fn key_match(key: &str, pattern: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix(ANY) else { return key == pattern };
    let is_same_kind =
        prefix.is_empty() || prefix.starts_with(GROUP_PREFIX) || !key.starts_with(GROUP_PREFIX);
    is_same_kind && key.starts_with(prefix)
}

/// Parses a matcher.
pub(super) fn parse(matcher: &str) -> Result<(Condition, RuleFeatures), Problem> {
    let tokens = tokens(matcher)?;
    check_depth(matcher, &tokens)?;
    let mut parser = Parser { rest: &tokens };
    let condition = parser.disjunction()?.into_condition()?;
    if !parser.rest.is_empty() {
        return Err(parser.unexpected("an operator"));
    }
    Ok((condition, RuleFeatures::of(&tokens)))
}

/// Parses tokens by recursive descent. As in Casbin, `!` binds most tightly, then `==` and `!=`, then `&&`, then `||`.
struct Parser<'a> {
    rest: &'a [&'a str],
}

enum Operand {
    Condition(Condition),
    Text(Text),
}

impl Operand {
    fn into_condition(self) -> Result<Condition, Problem> {
        match self {
            Self::Condition(condition) => Ok(condition),
            Self::Text(_) => {
                Err(Problem::MatcherSyntax { expected: "a condition", found: "a text".to_owned() })
            }
        }
    }

    fn into_text(self) -> Result<Text, Problem> {
        match self {
            Self::Text(text) => Ok(text),
            Self::Condition(_) => {
                Err(Problem::MatcherSyntax { expected: "a text", found: "a condition".to_owned() })
            }
        }
    }
}

impl Parser<'_> {
    fn disjunction(&mut self) -> Result<Operand, Problem> {
        let mut left = self.conjunction()?;
        while self.take("||") {
            let right = self.conjunction()?.into_condition()?;
            left = Operand::Condition(Condition::Or(left.into_condition()?.into(), right.into()));
        }
        Ok(left)
    }

    fn conjunction(&mut self) -> Result<Operand, Problem> {
        let mut left = self.comparison()?;
        while self.take("&&") {
            let right = self.comparison()?.into_condition()?;
            left = Operand::Condition(Condition::And(left.into_condition()?.into(), right.into()));
        }
        Ok(left)
    }

    fn comparison(&mut self) -> Result<Operand, Problem> {
        let mut left = self.operand()?;
        while let Some(operator) = ["==", "!="].into_iter().find(|operator| self.take(operator)) {
            let right = self.operand()?;
            let equal = match left {
                Operand::Text(left) => Condition::Equal(left, right.into_text()?),
                Operand::Condition(left) => Condition::Same(left.into(), right.into_condition()?.into()),
            };
            left = Operand::Condition(if operator == "==" { equal } else { Condition::Not(equal.into()) });
        }
        Ok(left)
    }

    fn operand(&mut self) -> Result<Operand, Problem> {
        if self.take("!") {
            return Ok(Operand::Condition(Condition::Not(self.operand()?.into_condition()?.into())));
        }
        if self.take("(") {
            let inner = self.disjunction()?;
            return if self.take(")") { Ok(inner) } else { Err(self.unexpected("a closing bracket")) };
        }
        if self.take("g") {
            let (member, role) = self.arguments("g")?;
            return Ok(Operand::Condition(Condition::HasRole(member, role)));
        }
        if self.take("keyMatch") {
            let (key, pattern) = self.arguments("keyMatch")?;
            return Ok(Operand::Condition(Condition::KeyMatch(key, pattern)));
        }
        self.text().map(Operand::Text)
    }

    /// The two arguments of a function, in brackets.
    fn arguments(&mut self, function: &str) -> Result<(Text, Text), Problem> {
        if !self.take("(") {
            return Err(Problem::Matcher { word: function.to_owned() });
        }
        let first = self.text()?;
        if !self.take(",") {
            return Err(self.unexpected("a comma"));
        }
        let second = self.text()?;
        if self.take(")") { Ok((first, second)) } else { Err(self.unexpected("a closing bracket")) }
    }

    fn text(&mut self) -> Result<Text, Problem> {
        let text = match self.rest.first().copied() {
            Some("r.sub") => Text::RequestSubject,
            Some("r.obj") => Text::RequestObject,
            Some("r.act") => Text::RequestAction,
            Some("p.sub") => Text::RuleSubject,
            Some("p.obj") => Text::RuleObject,
            Some("p.act") => Text::RuleAction,
            Some(literal) if literal.starts_with('"') => Text::Literal(literal.trim_matches('"').to_owned()),
            _ => return Err(self.unexpected("a field or a string literal")),
        };
        self.rest = &self.rest[1..];
        Ok(text)
    }

    /// Consumes the next token if it is this one.
    fn take(&mut self, token: &str) -> bool {
        let is_next = self.rest.first().is_some_and(|next| *next == token);
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    fn unexpected(&self, expected: &'static str) -> Problem {
        let found = self.rest.first().map_or_else(|| "ended".to_owned(), |token| format!("`{token}`"));
        Problem::MatcherSyntax { expected, found }
    }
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
    // These are parsed recursively too.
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
