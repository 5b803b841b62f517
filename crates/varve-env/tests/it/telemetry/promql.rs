//! A partial PromQL parser that finds the metrics and labels of an expression.

/// The names in an expression.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    /// Metrics with the labels of their selectors.
    pub(crate) metrics: Vec<(String, Vec<String>)>,
    /// Labels of a `by` clause, which are the only ones in the result.
    pub(crate) by: Vec<String>,
    /// Labels of matching and `without` clauses.
    pub(crate) matched: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// A name, a keyword or a number.
    Word(String),
    /// A quoted string.
    Text,
    Symbol(char),
}

const OPERATORS: [&str; 6] = ["and", "or", "unless", "bool", "offset", "atan2"];
const MATCHINGS: [&str; 5] = ["without", "on", "ignoring", "group_left", "group_right"];

/// Parses an expression.
///
/// # Errors
/// If the expression is not supported.
pub(crate) fn names(expr: &str) -> Result<Names, String> {
    let tokens = tokens(expr)?;
    let mut names = Names::default();
    let mut rest = tokens.as_slice();
    while let [token, tail @ ..] = rest {
        rest = tail;
        let word = match token {
            Token::Word(word) => word.as_str(),
            Token::Symbol('{') => return Err("a selector without a metric".to_owned()),
            Token::Text | Token::Symbol(_) => continue,
        };
        if word == "by" || MATCHINGS.contains(&word) {
            let labels = if word == "by" { &mut names.by } else { &mut names.matched };
            labels.extend(take_words(&mut rest, '(', ')'));
        } else if is_metric(word, rest) {
            names.metrics.push((word.to_owned(), take_words(&mut rest, '{', '}')));
        }
    }
    Ok(names)
}

/// Whether a word is a metric, not a number, operator, function or aggregation.
fn is_metric(word: &str, following: &[Token]) -> bool {
    let calls = match following.first() {
        Some(Token::Symbol('(')) => true,
        Some(Token::Word(next)) => next == "by" || next == "without",
        _ => false,
    };
    !calls && !OPERATORS.contains(&word) && !word.starts_with(|c: char| c.is_ascii_digit())
}

/// The words between two brackets, if the first bracket is next.
fn take_words(rest: &mut &[Token], open: char, close: char) -> Vec<String> {
    let [Token::Symbol(symbol), inside @ ..] = *rest else { return Vec::new() };
    if *symbol != open {
        return Vec::new();
    }
    let end = inside.iter().position(|token| *token == Token::Symbol(close)).unwrap_or(inside.len());
    *rest = &inside[end..];
    inside[..end]
        .iter()
        .filter_map(|token| match token {
            Token::Word(word) => Some(word.clone()),
            Token::Text | Token::Symbol(_) => None,
        })
        .collect()
}

fn tokens(expr: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut rest = expr.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' | '\'' => {
                tokens.push(Token::Text);
                quoted(rest, first).ok_or("unterminated string")?
            }
            // The length of a range contains no names.
            '[' => rest.find(']').ok_or("unterminated range")? + 1,
            _ if is_in_word(first) => {
                let length = rest.find(|c| !is_in_word(c)).unwrap_or(rest.len());
                tokens.push(Token::Word(rest[..length].to_owned()));
                length
            }
            _ => {
                tokens.push(Token::Symbol(first));
                first.len_utf8()
            }
        };
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | ':' | '.')
}

/// Length of a quoted string, including the quotes.
fn quoted(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            _ if c == quote => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[test]
fn finds_metrics_and_labels() {
    let found = names(
        r#"histogram_quantile(0.99, sum by (rpc_method, le) (rate(a_bucket{job=~"x{\"}y", c != 'd'}[5m] offset 1h)))
           / on (instance) group_left (version) (max without (pod) (b:c:rate5m) > bool 1e3) and absent(d) or time()"#,
    )
    .unwrap();
    let metric = |name: &str, labels: &[&str]| {
        (name.to_owned(), labels.iter().map(|label| (*label).to_owned()).collect::<Vec<_>>())
    };
    assert_eq!(
        found.metrics,
        [metric("a_bucket", &["job", "c"]), metric("b:c:rate5m", &[]), metric("d", &[])]
    );
    assert_eq!(found.by, ["rpc_method", "le"]);
    assert_eq!(found.matched, ["instance", "version", "pod"]);
    assert!(names(r#"rate({job="x"}[5m])"#).is_err());
    assert!(names("a[5m").is_err());
    assert!(names(r#"a{b="c}"#).is_err());
}
