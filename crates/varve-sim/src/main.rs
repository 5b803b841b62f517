//! Runs seeds of the simulation, and reports violated guarantees.

mod deterministic_libc;
mod seeds;

use clap::Parser;
use std::process::ExitCode;
use varve_sim::SyncMode;

/// Simulates clusters by seed, and checks the guarantees of Varve.
///
/// Each seed runs in its own process. Use --seed to repeat one.
#[derive(Debug, Parser)]
#[command(name = "varve-sim", version)]
pub(crate) struct Args {
    /// Number of seeds to run. From 16 on, they must together reach each feature, limit and fault; the rare ones from 100 on.
    #[arg(long, default_value_t = 50)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Number of seeds to run in parallel. [default: number of processors]
    #[arg(long)]
    jobs: Option<usize>,
    /// Run only this seed, in this process.
    #[arg(long, conflicts_with_all = ["seeds", "start", "jobs"])]
    seed: Option<u64>,
    /// With --seed: print all events to stderr. RUST_LOG selects other logs.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// With --seed: print the report as JSON.
    #[arg(long, requires = "seed")]
    json: bool,
    /// With --seed: duration of the faults in simulated milliseconds, instead of that of the seed.
    #[arg(long, requires = "seed")]
    faults_ms: Option<u64>,
    /// Ignore syncs. Guarantees must then be violated.
    #[arg(long)]
    no_sync: bool,
    /// With --seed: run a busy loop in a task. The seed must then fail.
    #[arg(long, requires = "seed")]
    spin: bool,
    /// Fail a seed whose simulated time stops for this many real seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    stalled_after: u64,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let sync = if args.no_sync { SyncMode::Ignored } else { SyncMode::Executed };
    let all_hold = match args.seed {
        Some(seed) => seeds::run(seed, sync, &args),
        None => seeds::run_all(&args),
    };
    if all_hold { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
