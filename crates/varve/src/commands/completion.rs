//! `varve completion` prints a script for a shell. The script calls this program for each completion, which also
//! completes the names of topics, consumer groups, transactions, servers, users and contexts.

use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};
use varve_client::{Client, ClientError};

use super::block_on_workers;
use super::connection::Connection;
use crate::cli::{self, ConnectArgs};
use crate::context::ContextFile;
use crate::failure::{Exit, Failure};
use crate::output::Output;

/// The scripts set this environment variable to the name of the shell.
const VARIABLE: &str = "VARVE_COMPLETE";
/// Time limit for reading names from the cluster.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The argument of bash's `complete` in the script of clap. [`run`] replaces it by [`BASH_OWN_FUNCTION`].
const BASH_CLAP_FUNCTION: &str = "-F _clap_complete_varve";
const BASH_OWN_FUNCTION: &str = "-F _varve";

/// Bash also splits words at `:` and `=`, such as the address in `--server varve://HOST:PORT`. Therefore `_varve`
/// splits the line at blanks, even at quoted ones, and calls the function of clap with these words.
const BASH_OWN_SCRIPT: &str = r#"
_varve() {
    local line=${COMP_LINE:0:COMP_POINT} word COMP_WORDS COMP_CWORD
    read -ra COMP_WORDS <<<"$line"
    [[ $line == *[[:blank:]] ]] && COMP_WORDS+=('')
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    # Without a quote at its start.
    word=${COMP_WORDS[COMP_CWORD]#[\"\']}
    _clap_complete_varve "$1" "$word" "$3"
    # Bash only replaces $2, the text after the last ':' or '='.
    COMPREPLY=("${COMPREPLY[@]#"${word%"$2"}"}")
}
"#;

/// Makes the script for zsh work as a file in `fpath`, which zsh runs at the first completion.
const ZSH_AUTOLOAD: &str = "\
if [[ ${funcstack[1]} == _varve ]]; then
    _clap_dynamic_completer_varve \"$@\"
fi
";

const EXAMPLES: &str = "\
Examples:
  source <(varve completion bash)
  varve completion zsh > ~/.zfunc/_varve
  varve completion fish > ~/.config/fish/completions/varve.fish";
const NOTES: &str = "\
The script also completes the names of topics, consumer groups, transactions, servers and users, which it reads from the cluster of the selected \
context, or from that in --context or --server.";

/// Arguments of `completion`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct CompletionArgs {
    /// Shell that the script is for
    shell: Shell,
}

/// Prints the script.
pub(crate) fn run(args: &CompletionArgs) -> Result<(), Failure> {
    let shells = Shells::builtins();
    let name = args.shell.to_string();
    let unsupported = || Failure::usage(format!("there is no completion for {name}"));
    let shell = shells.completer(&name).ok_or_else(unsupported)?;
    let mut script = Vec::new();
    shell
        .write_registration(VARIABLE, "varve", "varve", "varve", &mut script)
        .map_err(|error| Failure::new(Exit::General, error.to_string()))?;
    let script = String::from_utf8_lossy(&script);
    let script = match args.shell {
        Shell::Bash => format!("{}{BASH_OWN_SCRIPT}", script.replace(BASH_CLAP_FUNCTION, BASH_OWN_FUNCTION)),
        Shell::Zsh => format!("{script}{ZSH_AUTOLOAD}"),
        _ => script.into_owned(),
    };
    let mut out = Output::new();
    out.write(|out| out.write_all(script.as_bytes()))?;
    out.flush()
}

/// Prints completions and exits, if a completion script has started this process.
pub(crate) fn complete_if_requested() {
    CompleteEnv::with_factory(cli::command).var(VARIABLE).complete();
}

/// The names of all topics.
pub(crate) fn topics() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        names(async |client| {
            Ok(client.unstable().list_topics().await?.into_iter().map(|topic| topic.name).collect())
        })
    })
}

/// The names of all consumer groups.
pub(crate) fn groups() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        names(async |client| {
            Ok(client.unstable().list_groups().await?.into_iter().map(|group| group.name).collect())
        })
    })
}

/// The names of the transactions that have not ended.
pub(crate) fn transactions() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        names(async |client| {
            Ok(client.admin().list_transactions().await?.into_iter().map(|open| open.name).collect())
        })
    })
}

/// The names of all servers.
pub(crate) fn servers() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        names(async |client| {
            Ok(client.unstable().servers().await?.servers.into_iter().map(|server| server.name).collect())
        })
    })
}

/// The names of all users.
pub(crate) fn users() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        names(async |client| {
            Ok(client.admin().list_users().await?.into_iter().map(|user| user.name).collect())
        })
    })
}

/// The names of all contexts.
pub(crate) fn contexts() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let contexts = ContextFile::find().and_then(|file| file.read().ok()).unwrap_or_default();
        contexts.iter().map(|(name, _)| CompletionCandidate::new(name.as_str())).collect()
    })
}

/// Reads names from the cluster. Returns none after an error, because a message would disturb the command line.
fn names(read: impl AsyncFnOnce(&Client) -> Result<Vec<String>, ClientError>) -> Vec<CompletionCandidate> {
    // `std::env::args` would panic if a word is not UTF-8.
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let Ok(connect) = connect_args(&words) else { return Vec::new() };
    let mut names = Vec::new();
    let _ = block_on_workers(1, async {
        let connection = Connection::open_with_timeout(&connect, TIMEOUT).await?;
        let read = read(&connection.client).await;
        names = read.map_err(|error| connection.failure("read the names", &error))?;
        Ok(())
    });
    // The shell would write control characters to the terminal.
    names.into_iter().filter(|name| !name.contains(char::is_control)).map(CompletionCandidate::new).collect()
}

/// The flags for the connection among the words of an unfinished command line.
fn connect_args(words: &[String]) -> Result<ConnectArgs, clap::Error> {
    let has_value =
        |flag: &str| ["-s", "--server", "--context"].contains(&flag) || flag.starts_with("--tls-");
    let mut flags = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((flag, _)) if has_value(flag) => flags.push(word),
            None if word == "--no-context" => flags.push(word),
            None if has_value(word) => {
                if let Some(value) = words.next() {
                    flags.extend([word, value]);
                }
            }
            _ => {}
        }
    }
    let command = ConnectArgs::augment_args(Command::new("varve").no_binary_name(true));
    ConnectArgs::from_arg_matches(&command.try_get_matches_from(flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_for_the_connection_are_found_in_unfinished_commands() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for command in [
            "varve topic describe --server varve://a:1 -o json ev",
            "varve topic describe --server=varve://a:1 ev",
            "varve --no-context consume -s varve://a:1 --from",
        ] {
            let found = connect_args(&words(command)).unwrap().to_flags();
            assert_eq!(found[..2], ["--server", "varve://a:1"], "{command}");
            assert_eq!(found.len() > 2, command.contains("--no-context"), "{found:?}");
        }
        assert!(connect_args(&words("varve -- varve topic describe ")).is_ok());
    }
}
