//! `varve debug`: diagnostics of running servers.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use flate2::Compression;
use flate2::write::GzEncoder;
use varve_api::v1::{Server, ServerState};
use varve_types::Reason;

use super::cluster::ServerRef;
use super::completion;
use super::connection::Connection;
use crate::cli::{ConnectArgs, Verbosity};
use crate::failure::{Exit, Failure};
use crate::output::{Output, print_error};
use crate::text::number_in;

const BUNDLE_EXAMPLES: &str = "\
Examples:
  varve debug bundle                     writes varve-bundle-TIME.tar.gz
  varve debug bundle --file b.tar.gz --node node-2";
const BUNDLE_NOTES: &str = "\
Requires the right to administer the cluster. For each server, the archive contains settings, health checks, metrics, \
recent logs, the state of replicas, and the names and sizes of data files. It contains no keys and no records. Errors are \
listed in errors.txt.";

const LOG_LEVEL_EXAMPLES: &str = "\
Examples:
  varve debug log-level                                  show the log level of each server
  varve debug log-level debug --node node-2
  varve debug log-level info,varve::requests=debug       log each request
  varve debug log-level info,varve_server=debug,varve_replica=debug";
const LOG_LEVEL_NOTES: &str = "\
Requires the right to administer the cluster. A restart of the server restores its configured log level.";

const PROFILE_EXAMPLES: &str = "\
Examples:
  varve debug profile --node node-1 > node-1.folded
  varve debug profile --node 2 --seconds 30 --frequency 199 > node-2.folded";
const PROFILE_NOTES: &str = "\
Requires the right to administer the cluster. The server must be a released program, or built with \
`--features cpu-profile`. The output is in the folded format that flame graph tools read.";

/// Commands for diagnostics.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Collect settings, state, metrics and logs of all servers in an archive
    Bundle(BundleArgs),
    /// Show or change the log level of running servers
    LogLevel(LogLevelArgs),
    /// Take a CPU profile of a server
    Profile(ProfileArgs),
}

#[derive(Debug, Args)]
struct NodeArg {
    /// Id or name of one server [default: all servers]
    #[arg(long, value_name = "SERVER", add = completion::servers())]
    node: Option<ServerRef>,
}

/// Arguments of `debug bundle`.
#[derive(Debug, Args)]
#[command(before_help = BUNDLE_EXAMPLES, after_help = BUNDLE_NOTES)]
pub(crate) struct BundleArgs {
    /// Archive to create. It must not exist [default: varve-bundle-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArg,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `debug log-level`.
#[derive(Debug, Args)]
#[command(before_help = LOG_LEVEL_EXAMPLES, after_help = LOG_LEVEL_NOTES)]
pub(crate) struct LogLevelArgs {
    /// New log level (error, warn, info, debug, trace) or filter by module [default: only show the current one]
    #[arg(value_name = "FILTER")]
    filter: Option<String>,
    #[command(flatten)]
    node: NodeArg,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `debug profile`.
#[derive(Debug, Args)]
#[command(before_help = PROFILE_EXAMPLES, after_help = PROFILE_NOTES)]
pub(crate) struct ProfileArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Duration of the profile in seconds
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = number_in(1..=60_u32))]
    seconds: u32,
    /// Samples per second of CPU time
    #[arg(long, default_value_t = 99, value_name = "N", value_parser = number_in(1..=1000_u32))]
    frequency: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: DebugCommand, verbosity: Verbosity) -> Result<(), Failure> {
    match command {
        DebugCommand::Bundle(args) => bundle(args, verbosity).await,
        DebugCommand::LogLevel(args) => log_level(args).await,
        DebugCommand::Profile(args) => profile(args, verbosity).await,
    }
}

impl NodeArg {
    /// The named server, or all servers except lost ones.
    async fn servers(&self, connection: &Connection) -> Result<Vec<Server>, Failure> {
        match &self.node {
            Some(node) => Ok(vec![node.find(connection).await?]),
            None => {
                let mut servers = connection.servers().await?;
                // Another server can have the address of a lost one.
                servers.retain(|server| server.state() != ServerState::Lost);
                Ok(servers)
            }
        }
    }
}

async fn bundle(args: BundleArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let servers = args.node.servers(&connection).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let path = args.file.clone().unwrap_or_else(|| format!("varve-bundle-{now}.tar.gz").into());
    let mut archive = Archive::create(&path, now)?;
    let mut failed = Vec::new();
    for server in &servers {
        verbosity.status(&format!("collecting from {} at {}", server.name, server.rpc_addr));
        match connection.client.unstable().collect(&server.rpc_addr).await {
            Ok(files) => {
                let dir = format!("{}-{}", server.id, safe_file_name(&server.name));
                for file in files {
                    archive.add(&format!("{dir}/{}", safe_file_name(&file.name)), &file.data)?;
                }
            }
            Err(error) => failed.push((server, error)),
        }
    }
    if failed.len() == servers.len()
        && let Some((_, error)) = failed.first()
    {
        drop(std::fs::remove_file(&path));
        return Err(connection.failure("collect data from any server", error));
    }
    let mut errors = String::new();
    for (server, error) in failed {
        errors.push_str(&format!("{} at {}: {error}\n", server.name, server.rpc_addr));
    }
    match connection.client.unstable().cluster_health().await {
        Ok(health) => archive.add("cluster-health.txt", format!("{health:#?}\n").as_bytes())?,
        Err(error) => errors.push_str(&format!("cluster health: {error}\n")),
    }
    archive.add("errors.txt", errors.as_bytes())?;
    archive.finish()?;
    if !errors.is_empty() {
        verbosity.status(errors.trim_end());
    }
    let mut out = Output::new();
    out.line(&path.display().to_string())?;
    out.flush()
}

/// A compressed archive that only the user can read.
struct Archive<'a> {
    path: &'a Path,
    builder: tar::Builder<GzEncoder<File>>,
    /// Modification time of the files in it, in seconds since 1970.
    mtime: u64,
}

impl<'a> Archive<'a> {
    /// Creates the file, which must not exist.
    fn create(path: &'a Path, mtime: u64) -> Result<Self, Failure> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(|error| Failure::file("write", path.display(), &error))?;
        let builder = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        Ok(Self { path, builder, mtime })
    }

    fn add(&mut self, name: &str, data: &[u8]) -> Result<(), Failure> {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.mtime);
        let added = self.builder.append_data(&mut header, name, data);
        added.map_err(|error| Failure::file("write", self.path.display(), &error))
    }

    fn finish(self) -> Result<(), Failure> {
        let finished = self.builder.into_inner().and_then(GzEncoder::finish);
        let flushed = finished.and_then(|mut file| file.flush());
        flushed.map_err(|error| Failure::file("write", self.path.display(), &error))
    }
}

/// Replaces characters that could lead out of the directory.
fn safe_file_name(name: &str) -> String {
    let safe = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '_' };
    let name: String = name.chars().take(80).map(safe).collect();
    name.trim_start_matches('.').to_owned()
}

async fn log_level(args: LogLevelArgs) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let mut out = Output::new();
    let mut unavailable: Option<Failure> = None;
    // An empty filter changes nothing.
    let (verb, filter) = match &args.filter {
        Some(filter) => ("change", filter.as_str()),
        None => ("read", ""),
    };
    for server in args.node.servers(&connection).await? {
        let response = match connection.client.unstable().set_log_filter(&server.rpc_addr, filter).await {
            Ok(response) => response,
            Err(error) => {
                let failure = connection.failure(format!("{verb} the log level of {}", server.name), &error);
                if !matches!(failure.exit, Exit::Unavailable | Exit::Timeout) {
                    return Err(failure);
                }
                // Continues with the other servers. The last failure is the result of the command.
                if let Some(earlier) = unavailable.replace(failure) {
                    print_error(&earlier.message, earlier.hint.as_deref());
                }
                continue;
            }
        };
        let previous = if response.previous == response.filter {
            String::new()
        } else {
            format!(" (before: {})", response.previous)
        };
        out.line(&format!("{}: {}{previous}", server.name, response.filter))?;
    }
    out.flush()?;
    unavailable.map_or(Ok(()), Err)
}

async fn profile(args: ProfileArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    let servers = args.node.servers(&connection).await?;
    let [server] = servers.as_slice() else {
        let failure = Failure::usage("cannot profile several servers at the same time");
        return Err(
            failure.hint("choose a server with --node SERVER; `varve cluster members` lists the servers")
        );
    };
    verbosity.status(&format!("profiling {} for {} s", server.name, args.seconds));
    let folded = connection.client.unstable().profile(&server.rpc_addr, args.seconds, args.frequency).await;
    let folded = folded.map_err(|error| {
        let failure = connection.failure(format!("profile {}", server.name), &error);
        match error.reason() {
            // The server was built without CPU profiles. Its message says what to do.
            Some(Reason::Unimplemented) => Failure { hint: None, ..failure },
            _ => failure,
        }
    })?;
    let mut out = Output::new();
    out.write(|out| out.write_all(folded.as_bytes()))?;
    out.flush()
}
