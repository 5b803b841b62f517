//! The command line: all commands, and the flags that they share.

use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Command as ClapCommand, CommandFactory, FromArgMatches, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use varve_types::TopicName;

use crate::commands::{
    acl, backup, bench, cert, cluster, completion, console, consume, context, debug, dev, export, get,
    gossip, group, health, produce, server, topic, transaction, user, verify, version,
};
use crate::context::{ContextChoice, ContextName, Target};
use crate::failure::Failure;
use crate::output::{can_draw_progress, printable};
use crate::text::parse_duration;
use crate::tls::TlsArgs;

/// How often a progress bar is drawn while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Shows the examples of a command before its options.
const HELP_TEMPLATE: &str = "\
{about-with-newline}
{before-help}{usage-heading} {usage}

{all-args}{after-help}";

const EXAMPLES: &str = "\
Examples:
  varve dev                                        run three servers on this machine, until Ctrl-C
  varve server --data-dir /tmp/v --bootstrap       run one server, on 127.0.0.1:8400
  seq 1000 | varve produce events                  append each line as a record
  varve consume events --from start -n 5
  varve consume events --follow";

const NOTES: &str = "\
A server with TLS requires --tls-ca-file, --tls-cert-file and --tls-key-file. A context saves them:
  varve context create prod --server varve://HOST:8400 --tls-ca-file ... --use

Exit codes: 0 success, 1 general error, 2 usage, 3 unavailable, 4 access denied, 5 not found, 6 precondition failed, \
7 offset out of range, 8 timeout, 9 unhealthy, 10 the server no longer belongs to a cluster, 130 interrupted.";

/// Tips for flags of Kafka's tools and similar programs: the unknown flag, the id of an argument, and the tip for
/// commands that have this argument.
const FLAG_TIPS: [(&str, &str, &str); 13] = [
    ("--topic", "topic", "write the topic without a flag, as in 'varve consume events'"),
    ("--bootstrap-server", "server", "use '--server HOST:PORT'"),
    ("--broker-list", "server", "use '--server HOST:PORT'"),
    ("--from-beginning", "from", "use '--from start'"),
    ("--offset", "from", "use '--from OFFSET'"),
    ("--to-earliest", "to", "use '--to start'"),
    ("--to-latest", "to", "use '--to end'"),
    ("--message", "files", "write records to standard input, as in 'echo hello | varve produce events'"),
    ("--key", "key_delimiter", "write lines such as 'KEY:VALUE', and use '--key-delimiter :'"),
    ("--delete-config", "retention_age", "use the value 'default', as in '--retention-age default'"),
    ("--force", "yes", "use '--yes'"),
    ("--port", "rpc_port", "use '--rpc-port PORT'"),
    ("--port", "listen", "use '--listen IP:PORT'"),
];

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "varve",
    version,
    about = "Varve: a durable, replicated commit log for Kafka and gRPC clients"
)]
#[command(before_help = EXAMPLES, after_help = NOTES, max_term_width = 100)]
#[command(arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) verbosity: Verbosity,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// How much a command writes to standard error.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Verbosity {
    /// Print no progress or status messages
    #[arg(short, long, global = true, conflicts_with = "verbose", display_order = 1000)]
    pub(crate) quiet: bool,
    /// Print debug logs to standard error (-vv for more)
    #[arg(short, long, global = true, action = clap::ArgAction::Count, display_order = 1001)]
    pub(crate) verbose: u8,
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster on this machine for development and tests
    Dev(dev::DevArgs),
    /// Run a server (a node of a cluster)
    Server(server::ServerArgs),
    /// Append records from files or standard input to a topic
    Produce(produce::ProduceArgs),
    /// Read records from a topic
    Consume(consume::ConsumeArgs),
    /// Print the newest value of a key
    Get(get::GetArgs),
    /// Create, show, change and delete topics
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Show, reset and delete consumer groups
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Show and abort transactions
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    /// Show and change topics, records and consumer groups in a browser
    Console(console::ConsoleArgs),
    /// Show and manage the cluster and its servers
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Back up the cluster to a bucket or directory; list, verify and prune backups
    Backup(backup::BackupArgs),
    /// Restore topics, consumer groups and users from a backup
    Restore(backup::RestoreArgs),
    /// Create the key that encrypts gossip between servers
    #[command(subcommand)]
    Gossip(gossip::GossipCommand),
    /// Create, show and revoke certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Check access control policies
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Create, list and delete users with passwords, for clients without a certificate
    #[command(subcommand)]
    User(user::UserCommand),
    /// Save the addresses and certificates of clusters, and select the cluster that commands use
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Check whether a server is ready
    Health(health::HealthArgs),
    /// Collect diagnostics, change log levels and profile servers
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Check the data directory of a stopped server for damage
    Verify(verify::VerifyArgs),
    /// Export the records of a stopped server, after its cluster was lost
    Export(export::ExportArgs),
    /// Measure the throughput and latency of a cluster
    Bench(bench::BenchArgs),
    /// Print a completion script for a shell
    Completion(completion::CompletionArgs),
    /// Show the version
    Version(version::VersionArgs),
}

/// Flags for the connection to a cluster.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectArgs {
    // Not a doc comment: rustdoc would take the brackets for a link.
    #[arg(help = "Address of the cluster: one or more servers, as varve://HOST:PORT[,HOST:PORT] \
                  [env: VARVE_SERVER] [default: from the context, else varve://127.0.0.1:8400]")]
    #[arg(short, long, value_name = "ADDRESS", help_heading = "Connection")]
    server: Option<String>,
    /// Context with the address and certificates; other flags replace its values [default: the selected context]
    #[arg(long, value_name = "NAME", help_heading = "Connection", add = completion::contexts())]
    context: Option<ContextName>,
    /// Ignore the selected context, for example to connect to a cluster without TLS
    #[arg(long, conflicts_with = "context", help_heading = "Connection")]
    no_context: bool,
    /// Time limit for each request, including retries
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = parse_timeout)]
    #[arg(help_heading = "Connection")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
}

impl ConnectArgs {
    /// Converts the flags back to arguments, for another command that connects to the same cluster. Omits the time
    /// limit.
    pub(crate) fn to_flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        if let Some(server) = &self.server {
            flags.extend(["--server".to_owned(), server.clone()]);
        }
        if let Some(context) = &self.context {
            flags.extend(["--context".to_owned(), context.to_string()]);
        }
        if self.no_context {
            flags.push("--no-context".to_owned());
        }
        flags.extend(self.tls.to_flags());
        flags
    }

    /// The cluster to connect to.
    ///
    /// # Errors
    /// If the context does not exist, contexts cannot be read, the address is invalid, or the TLS settings are
    /// incomplete.
    pub(crate) fn target(&self) -> Result<Target, Failure> {
        let context = match &self.context {
            Some(name) => ContextChoice::Named(name),
            None if self.no_context => ContextChoice::None,
            None => ContextChoice::Selected,
        };
        Target::find(self.server.as_deref(), context, self.tls.clone())
    }
}

impl Verbosity {
    /// Prints a status message to standard error, unless `--quiet` is given.
    pub(crate) fn status(self, message: &str) {
        if !self.quiet {
            // `eprintln` would panic if the terminal is closed.
            let _ = writeln!(io::stderr(), "{}", printable(message.as_bytes()));
        }
    }

    /// A progress bar on standard error, hidden with `--quiet` or if it cannot be drawn there. `template` has the
    /// format of `indicatif`.
    pub(crate) fn progress_bar(self, len: Option<u64>, template: &str) -> ProgressBar {
        if self.quiet || !can_draw_progress() {
            return ProgressBar::hidden();
        }
        let bar = ProgressBar::with_draw_target(len, ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.enable_steady_tick(PROGRESS_INTERVAL);
        bar
    }
}

/// Parses the command line of this process. Prints help or errors and exits if there is no command to run.
pub(crate) fn parse() -> Cli {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let matches = command().try_get_matches_from(&arguments);
    let matches = matches.unwrap_or_else(|error| add_tip(error, &arguments).exit());
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Replaces the tip in an error about an unknown flag or command. The tip of clap is a similar word, which can mean
/// something else.
fn add_tip(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let Some(tip) = find_tip(&error, arguments) else { return error };
    error.remove(ContextKind::SuggestedSubcommand);
    if error.remove(ContextKind::SuggestedArg).is_some() {
        // The usage line shows the suggested flag.
        error.remove(ContextKind::Usage);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

fn find_tip(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let word = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word),
        _ => None,
    };
    let root = command();
    match error.kind() {
        ErrorKind::UnknownArgument => {
            let flag = word(ContextKind::InvalidArg)?;
            flag_tip(command_before(flag, &root, arguments), flag)
        }
        ErrorKind::InvalidSubcommand => {
            let unknown = word(ContextKind::InvalidSubcommand)?;
            let has_suggestion = error.get(ContextKind::SuggestedSubcommand).is_some();
            command_tip(&root, command_before(unknown, &root, arguments), unknown, has_suggestion)
        }
        _ => None,
    }
}

/// The command to which an unknown word was given, for example `varve topic` in `varve topic add`.
fn command_before<'a>(unknown: &str, root: &'a ClapCommand, arguments: &[OsString]) -> &'a ClapCommand {
    let mut command = root;
    for word in arguments.iter().skip(1).filter_map(|word| word.to_str()) {
        if word == unknown {
            break;
        }
        // Other words are flags and values.
        command = command.find_subcommand(word).unwrap_or(command);
    }
    command
}

fn flag_tip(command: &ClapCommand, unknown: &str) -> Option<String> {
    let has_argument = |id: &str| command.get_arguments().any(|argument| argument.get_id().as_str() == id);
    for (flag, argument, tip) in FLAG_TIPS {
        if flag == unknown && has_argument(argument) {
            return Some(tip.to_owned());
        }
    }
    None
}

fn command_tip(
    root: &ClapCommand,
    command: &ClapCommand,
    unknown: &str,
    has_suggestion: bool,
) -> Option<String> {
    if command.get_name() == root.get_name() {
        // For example, 'varve topic delete' instead of 'varve delete'.
        let parents = root.get_subcommands().filter(|parent| parent.find_subcommand(unknown).is_some());
        let commands: Vec<String> =
            parents.map(|parent| format!("'varve {} {unknown}'", parent.get_name())).collect();
        if !commands.is_empty() {
            return Some(format!("use {}", commands.join(" or ")));
        }
    }
    if has_suggestion {
        return None;
    }
    let commands: Vec<&str> = command.get_subcommands().map(ClapCommand::get_name).collect();
    Some(format!("the commands are {}", commands.join(", ")))
}

/// The definition of the command line.
pub(crate) fn command() -> ClapCommand {
    fn prepare(command: ClapCommand) -> ClapCommand {
        // Otherwise, `--partitions -1` is reported as an unknown flag `-1`.
        let command = command.mut_args(|argument| {
            let has_value = !argument.is_positional() && argument.get_action().takes_values();
            if has_value { argument.allow_negative_numbers(true) } else { argument }
        });
        command.help_template(HELP_TEMPLATE).mut_subcommands(prepare)
    }
    prepare(Cli::command())
}

/// Parses the name of a topic.
pub(crate) fn topic_name(text: &str) -> Result<TopicName, String> {
    TopicName::new(text).map_err(|error| error.problem.to_owned())
}

/// Parses a duration above 0.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if timeout.is_zero() { Err("use a time above 0".into()) } else { Ok(timeout) }
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn help_is_also_a_command() {
        let help =
            |arguments: &str| command().try_get_matches_from(arguments.split(' ')).unwrap_err().to_string();
        assert_eq!(help("varve help produce"), help("varve produce --help"));
        assert_eq!(help("varve help topic create"), help("varve topic create --help"));
    }

    #[test]
    fn unknown_words_are_explained() {
        for (arguments, expected) in [
            ("consume --topic events", "tip: write the topic without a flag"),
            ("consume events --from-beginning", "tip: use '--from start'"),
            ("produce events --key a", "and use '--key-delimiter :'"),
            ("topic delete events --force", "tip: use '--yes'"),
            ("topic alter events --delete-config retention.ms", "tip: use the value 'default'"),
            ("server --port 8400", "tip: use '--rpc-port PORT'"),
            ("console --port 8400", "tip: use '--listen IP:PORT'"),
            ("topics", "similar subcommand exists: 'topic'"),
            ("delete events", "tip: use 'varve topic delete' or 'varve group delete'"),
            ("user add joe", "tip: the commands are create, list, delete"),
            ("topic create events --partitions -1", "use a number of at least 1"),
            ("consume events -n x", "use a number of at least 0"),
        ] {
            let arguments: Vec<OsString> =
                ["varve"].into_iter().chain(arguments.split(' ')).map(OsString::from).collect();
            let error = command().try_get_matches_from(&arguments).expect_err("it is invalid");
            let text = add_tip(error, &arguments).to_string();
            assert!(text.contains(expected), "{expected:?} is not in {text}");
            // Clap suggests to write a flag after `--`, and a similar flag such as --tls-key-file for --key.
            assert!(!text.contains("as a value") && !text.contains("--tls-key-file"), "{text}");
        }
    }

    /// Errors of the standard library, such as "invalid digit found in string", do not say what is expected.
    #[test]
    fn errors_about_values_say_what_is_expected() {
        const STANDARD_ERRORS: [&str; 6] = [
            "invalid digit",
            "number too ",
            "cannot parse integer",
            "invalid float",
            "address syntax",
            "provided string",
        ];
        fn check(command: &ClapCommand) {
            for argument in command.get_arguments().filter(|argument| argument.get_action().takes_values()) {
                let value = Arg::new("value").value_parser(argument.get_value_parser().clone());
                let command_line = ClapCommand::new("test").no_binary_name(true).arg(value);
                for text in ["", "?", "-1", "99999999999999999999999"] {
                    let Err(error) = command_line.clone().try_get_matches_from(["--", text]) else {
                        continue;
                    };
                    let error = error.to_string();
                    let is_standard = STANDARD_ERRORS.iter().any(|standard| error.contains(standard));
                    assert!(!is_standard, "{} {}: {error}", command.get_name(), argument.get_id());
                }
            }
            command.get_subcommands().for_each(check);
        }
        check(&command());
    }

    #[test]
    fn connection_flags_can_be_repeated() {
        let flags = ["--server", "varve://a:1", "--no-context", "--tls-ca-file", "/a b"];
        let arguments = ["varve", "health"].into_iter().chain(flags);
        let parsed = ConnectArgs::from_arg_matches(
            command().try_get_matches_from(arguments).expect("valid").subcommand().expect("given").1,
        );
        assert_eq!(parsed.expect("valid").to_flags(), flags);
    }
}
