//! `varve user`.

use std::fs::File;
use std::io::{self, BufRead, Read, Write, stderr, stdin};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Args, Subcommand};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde::Serialize;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_client::ClientError;
use varve_env::{Blocking, Entropy, SystemEntropy};
use varve_types::Reason;

use crate::cli::{ConnectArgs, Verbosity};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::Column::Text;
use crate::output::{Format, Output, any_format, is_interactive};
use crate::time::format_time;

/// Maximum number of bytes that are read from a password file. The server refuses longer passwords.
const PASSWORD_FILE_BYTES_MAX: u64 = 1024;

/// A generated password encodes this many random numbers of 64 bits.
const PASSWORD_WORDS: usize = 3;

const CREATE_EXAMPLES: &str = "\
Examples:
  varve user create billing
  varve user create billing --generate
  varve user create billing --replace --password-file password.txt";
const CREATE_NOTES: &str = "\
Users are for clients that have no certificate. They log in over TLS: this program with --user and VARVE_PASSWORD, other gRPC clients \
with the header `authorization: Basic`, and Kafka clients with SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN. The policy \
of the cluster decides what a user may do, by the same rules as for a certificate with this name.

Without --password-file and --generate, the command asks for the password.";

/// Commands for users with passwords.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user, or change its password
    Create(CreateArgs),
    /// List all users
    List(ListArgs),
    /// Delete a user, and close its connections
    Delete(DeleteArgs),
}

/// Arguments of `user create`.
#[derive(Debug, Args)]
#[command(before_help = CREATE_EXAMPLES, after_help = CREATE_NOTES)]
pub(crate) struct CreateArgs {
    /// Name: 1 to 64 characters
    user: String,
    /// File with the password; '-' for standard input. A line break at the end is ignored
    #[arg(long, value_name = "FILE", conflicts_with = "generate")]
    password_file: Option<PathBuf>,
    /// Generate a password, and print it to standard output
    #[arg(long)]
    generate: bool,
    /// Change the password if the user exists, and close its connections
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Output format; raw prints only the names
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `user delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// User
    #[arg(add = completion::users())]
    user: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: UserCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        UserCommand::Create(args) => {
            // A signal would otherwise end the process without restoring the terminal.
            let interrupt = Interrupt::install(1)?.or_hangup()?;
            tokio::select! {
                created = create(args, verbosity) => created,
                () = interrupt.wait() => Err(Failure::silent(Exit::Interrupted)),
            }
        }
        UserCommand::List(args) => list(args).await,
        UserCommand::Delete(args) => delete(args, verbosity).await,
    }
}

async fn create(args: CreateArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    if !connection.is_encrypted() {
        let message = format!("cannot create user {}: users need a cluster with TLS", args.user);
        let hint =
            "without TLS, a cluster does not identify clients, and the password would be sent unencrypted";
        return Err(Failure::new(Exit::Precondition, message).hint(hint));
    }
    let password = match args.password_file {
        Some(path) => Blocking::Pool.run(move || read_password(&path)).await?,
        None if args.generate => generate_password(),
        None => ask_for_password(&args.user).await?,
    };
    let created = connection.client.admin().create_user(&args.user, &password, args.replace).await;
    created.map_err(|error| connection.failure(format!("create user {}", args.user), &error))?;
    if args.generate {
        let mut out = Output::new();
        out.line(&password)?;
        out.flush()?;
    }
    verbosity.status(&match args.replace {
        true => format!("set the password of user {}", args.user),
        false => format!("created user {}", args.user),
    });
    Ok(())
}

async fn list(args: ListArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let users = connection.call("list users", v1::ListUsersRequest {}).await?.users;
    let rows: Vec<UserRow> = users.iter().map(UserRow::new).collect();
    let columns = [Text("USER"), Text("PASSWORD SET")];
    Output::new()
        .print_table(args.output, &rows, &columns, |row| [row.user.to_owned(), row.password_set_at.clone()])
}

async fn delete(args: DeleteArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    if let Err(error) = connection.client.admin().delete_user(&args.user).await {
        return Err(delete_failure(&connection, &args.user, &error).await);
    }
    verbosity.status(&format!("deleted user {}", args.user));
    Ok(())
}

/// Converts an error, and suggests a similar user if this one does not exist.
async fn delete_failure(connection: &Connection, user: &str, error: &ClientError) -> Failure {
    let failure = connection.failure(format!("delete user {user}"), error);
    if error.reason() != Some(Reason::UserNotFound) {
        return failure;
    }
    let users = connection.client.admin().list_users().await.unwrap_or_default();
    failure.did_you_mean(user, users.iter().map(|user| user.name.as_str()))
}

#[derive(Debug, Serialize)]
struct UserRow<'a> {
    user: &'a str,
    password_set_at: String,
}

impl<'a> UserRow<'a> {
    fn new(user: &'a v1::User) -> Self {
        let set_ms = user.password_set_time.as_ref().and_then(ms_from_timestamp);
        Self { user: &user.name, password_set_at: set_ms.map(format_time).unwrap_or_default() }
    }
}

/// Generates a random password of 32 letters, digits, `-` and `_`.
fn generate_password() -> String {
    let words: Vec<u8> = (0..PASSWORD_WORDS).flat_map(|_| SystemEntropy.next_u64().to_be_bytes()).collect();
    URL_SAFE_NO_PAD.encode(words)
}

fn read_password(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => stdin().lock().take(PASSWORD_FILE_BYTES_MAX).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(PASSWORD_FILE_BYTES_MAX).read_to_end(&mut bytes)),
    };
    read.map_err(|error| Failure::file("read", path.display(), &error))?;
    let password = String::from_utf8(bytes)
        .map_err(|_| Failure::usage(format!("{} is not a text file", path.display())))?;
    Ok(without_line_break(&password).to_owned())
}

fn without_line_break(line: &str) -> &str {
    let line = line.strip_suffix('\n').unwrap_or(line);
    line.strip_suffix('\r').unwrap_or(line)
}

async fn ask_for_password(user: &str) -> Result<String, Failure> {
    if !is_interactive() {
        let message =
            format!("creating user {user} requires a password, and there is no terminal to ask for it");
        return Err(Failure::usage(message).hint("use --password-file FILE, or --generate"));
    }
    let failure =
        |error: io::Error| Failure::new(Exit::General, format!("cannot read the password: {error}"));
    let password = read_hidden_line(&format!("password for {user}: ")).await.map_err(failure)?;
    if read_hidden_line("repeat the password: ").await.map_err(failure)? != password {
        return Err(Failure::usage("the two passwords differ"));
    }
    Ok(password)
}

async fn read_hidden_line(question: &str) -> io::Result<String> {
    let _hidden = HiddenInput::start()?;
    write!(stderr(), "{question}")?;
    // On another thread, so that a signal can end the command meanwhile.
    let line = Blocking::Pool.run(|| {
        let mut line = String::new();
        stdin().lock().read_line(&mut line).map(|_| line)
    });
    Ok(without_line_break(&line.await?).to_owned())
}

/// Hides what is typed on the terminal until it is dropped. Dropping it also ends the line, because the line break that
/// the user has typed is hidden, too.
struct HiddenInput {
    before: Termios,
}

impl HiddenInput {
    fn start() -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(stdin(), OptionalActions::Flush, &hidden)?;
        Ok(Self { before })
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        // Both fail only if the terminal is gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.before);
        let _ = writeln!(stderr());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_passwords_differ() {
        let one = generate_password();
        let another = generate_password();
        assert_eq!(one.len(), 32);
        assert!(one != another && one.bytes().all(|byte| byte.is_ascii_graphic()));
    }

    #[test]
    fn one_line_break_is_removed() {
        assert_eq!(without_line_break("a b \r\n"), "a b ");
        assert_eq!(without_line_break("a\n\n"), "a\n");
        assert_eq!(without_line_break("a"), "a");
    }
}
