//! Runs each seed in its own process, so that seeds do not affect each other, and a panic ends only one.

use crate::{Args, deterministic_libc};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};
use tracing_subscriber::EnvFilter;
use varve_sim::SyncMode;
use varve_sim::cluster::{self, Options, Progress, Report, Totals};

/// Interval at which the watchdog checks the progress of simulated time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Exit code of a process after a panic.
const PANICKED: i32 = 101;
/// Limit of output lines shown for a failed process.
const LINES_SHOWN: usize = 12;

/// Runs a seed in this process. Returns whether all guarantees hold.
pub(crate) fn run(seed: u64, sync: SyncMode, args: &Args) -> bool {
    // Paths appear in traces and responses. They are relative, because the name of this directory differs between runs.
    let home = match tempfile::tempdir().and_then(|home| std::env::set_current_dir(&home).map(|()| home)) {
        Ok(home) => home,
        Err(error) => {
            eprintln!("cannot create a temporary directory: {error}");
            return false;
        }
    };
    let progress = Progress::default();
    start_watchdog(seed, progress.clone(), args, home.path().to_owned());
    exit_on_panic(home.path().to_owned());
    if args.trace {
        let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("varve_sim=debug"));
        let printed = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
        // Timestamps would make two runs of a seed differ.
        printed.without_time().with_ansi(false).init();
    }
    let certificates_dir = PathBuf::from("certificates");
    let faults_ms = args.faults_ms;
    let options = Options { sync, faults_ms, certificates_dir, spin: args.spin, progress };
    // A new thread, so that the keys of its hash maps depend on the seed. Those of this thread were created earlier.
    let simulation = thread::spawn(move || {
        deterministic_libc::seed(seed);
        cluster::run(seed, options)
    });
    let report = simulation.join().expect("a panic ends the process");
    print_report(&report, args.json);
    drop(home);
    report.is_ok()
}

/// A panicking task is a violation, although the runtime continues without it.
fn exit_on_panic(home: PathBuf) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        exit(PANICKED, &home);
    }));
}

/// Ends the process while the simulation still runs. Removes its directory.
fn exit(code: i32, home: &Path) -> ! {
    drop(std::fs::remove_dir_all(home));
    std::process::exit(code);
}

/// Reports a violation and ends the process if simulated time stops. A task in a busy loop prevents time from
/// advancing, so a limit in simulated time would never end the run.
fn start_watchdog(seed: u64, progress: Progress, args: &Args, home: PathBuf) {
    let stalled_after = args.stalled_after;
    let as_json = args.json;
    thread::spawn(move || {
        // The clocks of this process are stopped as well, so the watchdog counts its checks.
        let mut seen = progress.simulated_ms();
        let mut checks = 0;
        while checks < stalled_after {
            thread::sleep(CHECK_INTERVAL);
            let now = progress.simulated_ms();
            checks = if now == seen { checks + 1 } else { 0 };
            seen = now;
        }
        let violation = format!(
            "no progress: simulated time has stopped at {seen} ms for {stalled_after} s; a task is in a busy loop"
        );
        print_report(&Report { simulated_ms: seen, ..failed_report(seed, violation) }, as_json);
        exit(1, &home);
    });
}

/// The results of all seeds.
#[derive(Default)]
struct Summary {
    totals: Totals,
    simulated_ms: u64,
    failed: Vec<u64>,
}

/// Runs seeds in parallel, each in its own process. Returns whether all guarantees hold, and nothing was left out.
pub(crate) fn run_all(args: &Args) -> bool {
    let began = Instant::now();
    let next = AtomicU64::new(args.start);
    let end = args.start.saturating_add(args.seeds);
    let sum = Mutex::new(Summary::default());
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::SeqCst);
            if seed >= end {
                return;
            }
            let report = run_in_child_process(seed, args);
            sum.lock().unwrap_or_else(PoisonError::into_inner).add(&report);
        }
    };
    thread::scope(|scope| {
        for _ in 0..args.jobs.unwrap_or(processors).max(1) {
            scope.spawn(work);
        }
    });
    let mut sum = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    sum.failed.sort_unstable();
    print_summary(args, &sum, began.elapsed());
    let unreached: Vec<_> = sum.totals.unreached(args.seeds).map(|counter| counter.to_string()).collect();
    if !unreached.is_empty() {
        println!("never reached: {}", unreached.join(", "));
    }
    sum.failed.is_empty() && unreached.is_empty()
}

impl Summary {
    fn add(&mut self, report: &Report) {
        print_report(report, false);
        self.totals.add(&report.totals);
        self.simulated_ms += report.simulated_ms;
        self.failed.extend((!report.is_ok()).then_some(report.seed));
    }
}

fn print_summary(args: &Args, summary: &Summary, took: Duration) {
    let Summary { totals, simulated_ms, failed } = summary;
    let no_sync = if args.no_sync { " --no-sync" } else { "" };
    for seed in failed {
        println!("repeat with: cargo run -p varve-sim --release --{no_sync} --seed {seed} --trace");
    }
    let seeds = args.seeds;
    let simulated_s = simulated_ms / 1000;
    let took_s = took.as_secs();
    println!("{seeds} seeds, {simulated_s} simulated s in {took_s} s: {totals}; {} failed", failed.len());
}

/// Runs a seed in a process of its own.
fn run_in_child_process(seed: u64, args: &Args) -> Report {
    let output = std::env::current_exe().and_then(|binary| {
        let mut command = Command::new(binary);
        command.args(["--json", "--seed", &seed.to_string()]);
        command.args(["--stalled-after", &args.stalled_after.to_string()]);
        if args.no_sync {
            command.arg("--no-sync");
        }
        command.stdin(Stdio::null()).output()
    });
    match output {
        Ok(output) => report_of(seed, &output),
        Err(error) => failed_report(seed, format!("cannot start the process of the seed: {error}")),
    }
}

fn report_of(seed: u64, output: &Output) -> Report {
    let stdout = String::from_utf8_lossy(&output.stdout);
    stdout.lines().last().and_then(|line| serde_json::from_str(line).ok()).unwrap_or_else(|| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<_> = stderr.lines().take(LINES_SHOWN).collect();
        failed_report(seed, format!("the process exited with {}: {}", output.status, lines.join(" | ")))
    })
}

fn failed_report(seed: u64, violation: String) -> Report {
    Report { seed, violations: vec![violation], ..Report::default() }
}

/// Prints the result of a seed, as text or as one line of JSON.
fn print_report(report: &Report, as_json: bool) {
    if as_json {
        return println!("{}", serde_json::to_string(report).expect("a report is plain data"));
    }
    let Report { seed, is_secured, digest, simulated_ms, totals, violations } = report;
    let secured = if *is_secured { "TLS, " } else { "" };
    println!("seed {seed}: {secured}{} simulated s, {totals}, digest {digest:016x}", simulated_ms / 1000);
    for violation in violations {
        println!("seed {seed}: VIOLATION: {violation}");
    }
}
