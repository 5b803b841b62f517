//! `varve acl`: checks access control policies in files, and that of a cluster.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use serde::Serialize;
use varve_authz::{
    Action, ApplicableRule, Basis, Effect, Object, POLICY_FILE_BYTES_MAX, Policy, PolicyError, PolicySource,
    Problem,
};

use crate::cli::{ConnectArgs, topic_name};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, Text};
use crate::output::{Format, Output, one_line, or_dash, table_json_or_jsonl, table_or_json};

const CHECK_EXAMPLES: &str = "\
Examples:
  varve acl check alice logs-web produce
  varve acl check alice logs-web produce --policy-file policy.csv
  varve acl check root '*' admin --policy-file policy.csv --model-file model.conf";
const CHECK_NOTES: &str = "\
Without --policy-file, the policy of the cluster is checked, and only administrators can ask about other subjects. The subject is the \
URI in a certificate, or else its common name; `varve cert show` prints it. Exits with 0 if the action is allowed, and with 4 if it \
is denied.";

const LIST_EXAMPLES: &str = "\
Examples:
  varve acl list --policy-file policy.csv
  varve acl list alice --policy-file policy.csv -o json";
const LIST_NOTES: &str = "\
VIA is the role through which a rule applies to the subject, or '*' if the rule applies to everyone. A deny rule has precedence \
over allow rules.";

const TEST_EXAMPLES: &str = "\
Examples:
  varve acl test expected.csv --policy-file policy.csv";
const TEST_NOTES: &str = "\
Each line of the file has the form SUBJECT, TOPIC, ACTION, allow or deny:
  # comment
  alice, logs-web, produce, allow
  alice, payments, produce, deny

Prints each decision that differs from the expected one, and then exits with 1.";

const EXPECTATION_FORM: &str = "use `SUBJECT, TOPIC, ACTION, allow` (or deny)";

/// Commands for access control.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Check whether a policy allows an action, and show the rule that decides
    Check(Box<CheckArgs>),
    /// List subjects and the rules that apply to them
    List(ListArgs),
    /// Compare the decisions of a policy with expected ones
    Test(TestArgs),
}

#[derive(Debug, Args)]
struct PolicyArgs {
    /// Policy (CSV)
    #[arg(long, value_name = "FILE", env = "VARVE_ACL_POLICY_FILE")]
    policy_file: PathBuf,
    /// Casbin model for the policy [default: a model with roles, prefixes and deny rules]
    #[arg(long, value_name = "FILE", env = "VARVE_ACL_MODEL_FILE")]
    model_file: Option<PathBuf>,
}

/// Arguments of `acl check`.
#[derive(Debug, Args)]
#[command(before_help = CHECK_EXAMPLES, after_help = CHECK_NOTES)]
pub(crate) struct CheckArgs {
    /// Subject of the client certificate
    subject: String,
    /// Topic, group:NAME for a consumer group, transaction:NAME for a transactional id, or '*' for the cluster
    #[arg(value_parser = object_name, add = completion::topics())]
    topic: String,
    /// Action
    #[arg(value_parser = action_parser())]
    action: Action,
    /// Check this policy (CSV) instead of that of the cluster
    #[arg(long, value_name = "FILE", env = "VARVE_ACL_POLICY_FILE")]
    policy_file: Option<PathBuf>,
    /// Casbin model for the policy file [default: a model with roles, prefixes and deny rules]
    #[arg(long, value_name = "FILE", env = "VARVE_ACL_MODEL_FILE", requires = "policy_file")]
    model_file: Option<PathBuf>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `acl list`.
#[derive(Debug, Args)]
#[command(before_help = LIST_EXAMPLES, after_help = LIST_NOTES)]
pub(crate) struct ListArgs {
    /// Subject [default: all subjects]
    subject: Option<String>,
    #[command(flatten)]
    policy: PolicyArgs,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
}

/// Arguments of `acl test`.
#[derive(Debug, Args)]
#[command(before_help = TEST_EXAMPLES, after_help = TEST_NOTES)]
pub(crate) struct TestArgs {
    /// File with the expected decisions
    file: PathBuf,
    #[command(flatten)]
    policy: PolicyArgs,
}

pub(crate) async fn run(command: AclCommand) -> Result<(), Failure> {
    match command {
        AclCommand::Check(args) => match &args.policy_file {
            Some(file) => check_file(&args, file),
            None => check_cluster(&args).await,
        },
        AclCommand::List(args) => list(&args),
        AclCommand::Test(args) => test(&args),
    }
}

impl PolicyArgs {
    fn load(&self) -> Result<Policy, Failure> {
        let source =
            PolicySource { policy_file: self.policy_file.clone(), model_file: self.model_file.clone() };
        source.load().map_err(|error| policy_failure(&error))
    }
}

fn policy_failure(error: &PolicyError) -> Failure {
    match &error.problem {
        Problem::Read(source) => Failure::file("read", &error.file, source),
        _ => Failure::usage(error.to_string()),
    }
}

/// Checks that a text is the name of a topic, `group:NAME`, `transaction:NAME`, or `*` for the cluster.
fn object_name(text: &str) -> Result<String, String> {
    // `group:` without a name is an invalid topic.
    if matches!(Object::parse(text), Object::Topic(_) | Object::Group("") | Object::Transaction("")) {
        topic_name(text)?;
    }
    Ok(text.to_owned())
}

fn action_parser() -> impl TypedValueParser<Value = Action> {
    PossibleValuesParser::new(Action::ALL.map(Action::as_str)).try_map(|word| word.parse::<Action>())
}

#[derive(Debug, Serialize)]
struct DecisionJson<'a> {
    subject: &'a str,
    object: &'a str,
    action: &'static str,
    allowed: bool,
    reason: &'a str,
    /// Only for a policy file. The cluster names the rule in `reason`.
    rule: Option<DecidingRuleJson<'a>>,
}

#[derive(Debug, Serialize)]
struct DecidingRuleJson<'a> {
    file: &'a str,
    line: usize,
    text: &'a str,
}

fn check_file(args: &CheckArgs, policy_file: &Path) -> Result<(), Failure> {
    let policy = PolicyArgs { policy_file: policy_file.to_owned(), model_file: args.model_file.clone() };
    let policy = policy.load()?;
    let decision = policy.decide(&args.subject, Object::parse(&args.topic), args.action);
    let rule = decision.rule();
    let rule = rule.map(|rule| DecidingRuleJson { file: &rule.file, line: rule.line, text: &rule.text });
    print_decision(args, decision.allowed, &decision.basis.to_string(), rule)?;
    if decision.allowed {
        return Ok(());
    }
    let subject = &args.subject;
    let failure = denied(args);
    Err(match decision.basis {
        Basis::NoRule { .. } if policy.rules_about(subject).is_empty() => {
            failure.hint("no rule applies to this subject; `varve acl list` lists the subjects")
        }
        Basis::NoRule { .. } => {
            failure.hint(format!("`varve acl list {subject:?}` lists the rules for this subject"))
        }
        _ => failure,
    })
}

/// Asks the server that the command is connected to. All servers should have the same policy.
async fn check_cluster(args: &CheckArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let access = connection.client.unstable().check_access(&args.subject, &args.topic).await;
    let access = access.map_err(|error| connection.failure("check the policy of the cluster", &error))?;
    let action = args.action.as_str();
    let Some(decision) = access.decisions.iter().find(|decision| decision.action == action) else {
        return Err(Failure::new(Exit::General, format!("the server does not know the action {action}")));
    };
    print_decision(args, decision.allowed, &decision.reason, None)?;
    if decision.allowed {
        return Ok(());
    }
    let failure = denied(args);
    if !access.rules.is_empty() {
        return Err(failure);
    }
    let subjects = access.subjects.iter().map(String::as_str);
    Err(failure.hint("no rule applies to this subject").did_you_mean(&args.subject, subjects))
}

fn print_decision(
    args: &CheckArgs,
    allowed: bool,
    reason: &str,
    rule: Option<DecidingRuleJson<'_>>,
) -> Result<(), Failure> {
    let decision = DecisionJson {
        subject: &args.subject,
        object: &args.topic,
        action: args.action.as_str(),
        allowed,
        reason,
        rule,
    };
    let verdict = if allowed { "allowed" } else { "denied" };
    Output::new().print(args.output, &decision, |out| out.line(&one_line(&format!("{verdict}: {reason}"))))
}

fn denied(args: &CheckArgs) -> Failure {
    let CheckArgs { subject, topic, action, .. } = args;
    Failure::new(Exit::Auth, format!("{subject:?} may not {action} on {}", Object::parse(topic)))
}

#[derive(Debug, Serialize)]
struct RuleJson {
    subject: String,
    effect: &'static str,
    action: &'static str,
    object: String,
    /// The role through which the rule applies, or `*`.
    via: Option<String>,
    line: usize,
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let policy = args.policy.load()?;
    let subjects = match &args.subject {
        Some(subject) if policy.rules_about(subject).is_empty() => {
            let message = format!("no rule in {} applies to {subject:?}", policy.file());
            return Err(Failure::new(Exit::NotFound, message).did_you_mean(subject, policy.subjects()));
        }
        Some(subject) => vec![subject.as_str()],
        None => policy.subjects(),
    };
    let rules_of = |subject: &str| {
        let rules = policy.rules_about(subject).into_iter();
        rules.map(|rule| RuleJson::new(subject, rule)).collect::<Vec<_>>()
    };
    let rules: Vec<RuleJson> = subjects.into_iter().flat_map(rules_of).collect();
    let columns =
        [Text("SUBJECT"), Text("EFFECT"), Text("ACTION"), Text("OBJECT"), Text("VIA"), Number("LINE")];
    Output::new().print_table(args.output, &rules, &columns, RuleJson::cells)
}

impl RuleJson {
    fn new(subject: &str, ApplicableRule { rule, via }: ApplicableRule) -> Self {
        Self {
            subject: subject.to_owned(),
            effect: rule.effect.as_str(),
            action: rule.action_word(),
            object: rule.object.clone(),
            via,
            line: rule.line,
        }
    }

    fn cells(&self) -> [String; 6] {
        [
            self.subject.clone(),
            self.effect.to_owned(),
            self.action.to_owned(),
            self.object.clone(),
            or_dash(self.via.as_ref()),
            self.line.to_string(),
        ]
    }
}

/// A line of the file with expected decisions.
#[derive(Debug)]
struct Expectation<'a> {
    line: usize,
    subject: &'a str,
    object: &'a str,
    action: Action,
    effect: Effect,
}

fn test(args: &TestArgs) -> Result<(), Failure> {
    let policy = args.policy.load()?;
    let text = read_expectations(&args.file)?;
    let expectations = parse_expectations(&text).map_err(|(line, problem)| {
        Failure::usage(format!("{}, line {line}: {problem}", args.file.display()))
    })?;
    if expectations.is_empty() {
        let message = format!("{} has no expected decisions", args.file.display());
        return Err(Failure::usage(message).hint(EXPECTATION_FORM));
    }
    let mut out = Output::new();
    let mut differing = 0;
    for Expectation { line, subject, object, action, effect } in &expectations {
        let decision = policy.decide(subject, Object::parse(object), *action);
        if decision.allowed == (*effect == Effect::Allow) {
            continue;
        }
        differing += 1;
        let verdict = if decision.allowed { "allowed" } else { "denied" };
        let difference = format!("{subject}, {object}, {action} is {verdict}: {}", decision.basis);
        out.line(&one_line(&format!("{}, line {line}: {difference}", args.file.display())))?;
    }
    out.flush()?;
    if differing == 0 {
        return Ok(());
    }
    let message = format!("{differing} of {} decisions differ", expectations.len());
    Err(Failure::new(Exit::General, message))
}

/// Parses all lines. An error has the number of its line.
fn parse_expectations(text: &str) -> Result<Vec<Expectation<'_>>, (usize, String)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line.trim()));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines.map(|(number, line)| parse_expectation(number, line).map_err(|problem| (number, problem))).collect()
}

fn parse_expectation(number: usize, line: &str) -> Result<Expectation<'_>, String> {
    // Split from the end, because a subject can contain commas.
    let mut fields = line.rsplitn(4, ',').map(str::trim);
    let (Some(effect), Some(action), Some(object), Some(subject)) =
        (fields.next(), fields.next(), fields.next(), fields.next())
    else {
        return Err(EXPECTATION_FORM.to_owned());
    };
    let effect = match effect {
        "allow" => Effect::Allow,
        "deny" => Effect::Deny,
        _ => return Err(format!("invalid effect {effect:?}: use allow or deny")),
    };
    object_name(object).map_err(|problem| format!("invalid topic {object:?}: {problem}"))?;
    let action = action.parse::<Action>().map_err(|error| error.to_string())?;
    Ok(Expectation { line: number, subject: subject.trim_matches('"'), object, action, effect })
}

fn read_expectations(path: &Path) -> Result<String, Failure> {
    let failure = |error| Failure::file("read", path.display(), &error);
    let mut text = String::new();
    let file = File::open(path).map_err(failure)?;
    file.take(POLICY_FILE_BYTES_MAX + 1).read_to_string(&mut text).map_err(failure)?;
    if text.len() as u64 > POLICY_FILE_BYTES_MAX {
        return Err(Failure::usage(format!(
            "{} is larger than {POLICY_FILE_BYTES_MAX} bytes",
            path.display()
        )));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_can_contain_commas() {
        let text = "# expected\nalice, t, produce, allow\n\n\"Doe, Jane\", *, admin,deny\n";
        let parsed = parse_expectations(text).unwrap();
        assert_eq!((parsed[0].line, parsed[0].subject, parsed[0].effect), (2, "alice", Effect::Allow));
        assert_eq!((parsed[1].line, parsed[1].subject, parsed[1].object), (4, "Doe, Jane", "*"));
        for (line, expected) in [
            ("alice, t, produce", EXPECTATION_FORM),
            ("alice, t, read, allow", "\"read\" is"),
            ("alice, t, produce, yes", "invalid effect \"yes\""),
            ("alice, a b, produce, allow", "invalid topic \"a b\""),
        ] {
            let (number, problem) = parse_expectations(line).unwrap_err();
            assert!(number == 1 && problem.starts_with(expected), "{problem}");
        }
    }
}
