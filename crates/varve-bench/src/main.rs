//! Benchmarks of Varve servers, compared with the limits of the machine.
//!
//! The speed of a machine changes, so each run also measures what the disk and the network can do without Varve. Each
//! server is a separate process of the real binary, which must be in the same directory as this one:
//! `cargo build --profile dist -p varve -p varve-bench` creates both. `README.md` has the results.

mod backup;
mod compaction;
mod groups;
mod idle;
mod limits;
mod loads;
mod peers;
mod report;
mod scale;
mod servers;
mod statistics;
mod telemetry;

use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;

/// Starts Varve servers, measures them, and compares the results with the limits of the machine.
#[derive(Debug, Parser)]
#[command(name = "varve-bench", version)]
struct Args {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    /// Directory for temporary data. [default: the temporary directory of the system]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Path of the server's binary. [default: `varve` in the directory of this program]
    #[arg(long, global = true)]
    varve: Option<PathBuf>,
    /// Do only a tenth of the work, as a quick test.
    #[arg(long, global = true)]
    quick: bool,
}

/// A group of measurements.
#[derive(Clone, Debug, Subcommand)]
enum Benchmark {
    /// One server (default).
    Node,
    /// Three servers with three replicas.
    Cluster,
    /// Processor time and memory of idle clusters with one and three servers.
    Idle,
    /// 10, 100 and 1,000 partitions on three servers: creation, idle cost and failover.
    Scale,
    /// Consumer groups on three servers.
    Groups,
    /// Compaction and reads by key on three servers.
    Compaction,
    /// Backups, a restore, and reads from object storage on three servers.
    Backup(backup::Options),
    /// Processor time for metrics.
    Telemetry,
    /// Other systems under the same loads: NATS JetStream, Redis streams, Apache Kafka.
    Peers(peers::Options),
}

/// An error that ends the benchmark.
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args) {
        Ok(report) => {
            print!("{report}");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<String, Failure> {
    let dir = match &args.dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::tempdir()?,
    };
    let binary = match &args.varve {
        Some(path) => path.clone(),
        None => std::env::current_exe()?.with_file_name("varve"),
    };
    // Divides the work of each benchmark.
    let divisor: u32 = if args.quick { 10 } else { 1 };
    // The same number of threads as a server: one less than processors.
    let threads = std::thread::available_parallelism()?.get().saturating_sub(1).max(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let benchmark = args.benchmark.clone().unwrap_or(Benchmark::Node);
    let path = dir.path().to_owned();
    // A task of the runtime, as in a real application. `block_on` would wake this thread for each response.
    let measurement = runtime.spawn(async move {
        let report = match benchmark {
            Benchmark::Node => loads::measure(&binary, &path, divisor, 1).await,
            Benchmark::Cluster => loads::measure(&binary, &path, divisor, 3).await,
            Benchmark::Idle => idle::measure(&binary, &path, divisor).await,
            Benchmark::Scale => scale::measure(&binary, &path, divisor).await,
            Benchmark::Groups => groups::measure(&binary, &path, divisor).await,
            Benchmark::Compaction => compaction::measure(&binary, &path, divisor).await,
            Benchmark::Backup(options) => backup::measure(&options, &binary, &path, divisor).await,
            Benchmark::Telemetry => telemetry::measure(&binary, &path, divisor).await,
            Benchmark::Peers(options) => {
                return peers::measure(&options, &binary, &path, divisor).await;
            }
        };
        report.map(|report| report.to_string())
    });
    runtime.block_on(measurement)?
}
