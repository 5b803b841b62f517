//! The commands, one module each, and the modules that they share: `connection` and `watch`.

pub(crate) mod acl;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod connection;
pub(crate) mod console;
pub(crate) mod consume;
pub(crate) mod context;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod gossip;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod produce;
pub(crate) mod server;
pub(crate) mod topic;
pub(crate) mod transaction;
pub(crate) mod user;
pub(crate) mod verify;
pub(crate) mod version;
pub(crate) mod watch;

use std::future::Future;

use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;

use crate::cli::{Cli, Command};
use crate::failure::{Exit, Failure};
use crate::{logging, telemetry};

pub(crate) fn run(cli: Cli) -> Result<(), Failure> {
    let verbosity = cli.verbosity;
    if !matches!(cli.command, Command::Server(_)) {
        logging::start_client(verbosity);
    }
    match cli.command {
        Command::Dev(args) => block_on(dev::run(args, verbosity)),
        Command::Server(args) => server::run(&args, verbosity),
        Command::Produce(args) => block_on(produce::run(args, verbosity)),
        Command::Consume(args) => block_on(consume::run(args, verbosity)),
        Command::Get(args) => block_on(get::run(args, verbosity)),
        Command::Topic(command) => block_on(topic::run(command, verbosity)),
        Command::Group(command) => block_on(group::run(command, verbosity)),
        Command::Transaction(command) => block_on(transaction::run(command, verbosity)),
        Command::Console(args) => block_on(console::run(args, verbosity)),
        Command::Cluster(command) => block_on(cluster::run(command, verbosity)),
        Command::Backup(args) => block_on(backup::run(args, verbosity)),
        Command::Restore(args) => block_on(backup::restore(args, verbosity)),
        Command::Gossip(command) => gossip::run(command, verbosity),
        Command::Cert(command) => cert::run(command, verbosity),
        Command::Acl(command) => block_on(acl::run(command)),
        Command::User(command) => block_on(user::run(command, verbosity)),
        Command::Context(command) => context::run(command, verbosity),
        Command::Health(args) => block_on(health::run(args)),
        Command::Debug(command) => block_on(debug::run(command, verbosity)),
        Command::Verify(args) => verify::run(&args, verbosity),
        Command::Export(args) => export::run(&args, verbosity),
        Command::Bench(args) => {
            block_on_workers(default_worker_threads(), on_worker(bench::run(args, verbosity)))
        }
        Command::Completion(args) => completion::run(&args),
        Command::Version(args) => version::run(&args),
    }
}

/// Runs a future on a new Tokio runtime with one worker thread per CPU.
fn block_on(future: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    block_on_workers(cpus(), future)
}

/// Runs a future on a new Tokio runtime with this number of worker threads.
pub(crate) fn block_on_workers(
    worker_threads: usize,
    future: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    block_on_runtime(Builder::new_multi_thread().worker_threads(worker_threads), future)
}

/// Runs a future on a new Tokio runtime with these settings.
pub(crate) fn block_on_runtime(
    settings: &mut Builder,
    future: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let runtime = settings.enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::new(Exit::General, format!("cannot start threads: {error}")))?;
    // Boxed, so that `block_on` of Tokio is compiled once and not once per command.
    let result = runtime.block_on(Box::pin(future) as LocalBoxFuture<'_, _>);
    telemetry::shutdown();
    // Does not wait for threads that are blocked on standard input.
    runtime.shutdown_background();
    result
}

/// The number of CPUs minus one, at least 1. Servers and benchmarks share the CPUs with other threads (disk writes, or
/// the benchmarked server), and waking another worker then costs more than it gains.
pub(crate) fn default_worker_threads() -> usize {
    (cpus() - 1).max(1)
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs a future on a worker thread. `block_on` would run it on the main thread, which a worker would have to wake for
/// each response.
async fn on_worker(
    future: impl Future<Output = Result<(), Failure>> + Send + 'static,
) -> Result<(), Failure> {
    match tokio::spawn(future).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(error) => Err(Failure::new(Exit::General, error.to_string())),
        },
    }
}
