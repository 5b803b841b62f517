//! Tests of simulated clusters, with one process per seed.

use std::fs;
use std::process::{Command, Output};
use varve_sim::cluster::{Counter, Report, Totals};

/// Seeds to run, the last one with TLS. CI runs more (`.ci/run`).
const SEEDS: u64 = 3;
/// One of this many seeds without syncs must violate a guarantee.
const SEEDS_WITHOUT_SYNC: u64 = 3;

fn simulate(seed: u64, more: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_varve-sim"));
    command.args(["--seed", &seed.to_string()]).args(more);
    let temporary = tempfile::tempdir().unwrap();
    // openraft logs times of the system clock.
    command.env("RUST_LOG", "debug,openraft=warn").env("TMPDIR", temporary.path());
    let output = command.output().unwrap();
    assert_eq!(
        fs::read_dir(&temporary).unwrap().count(),
        0,
        "seed {seed} leaves files in the temporary directory"
    );
    output
}

fn report(seed: u64, more: &[&str]) -> Report {
    let output = simulate(seed, &[&["--json"], more].concat());
    let printed = String::from_utf8(output.stdout).unwrap();
    let last = printed.lines().last().map(serde_json::from_str::<Report>);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report =
        last.unwrap_or_else(|| panic!("seed {seed} exited with {}: {stderr}", output.status)).unwrap();
    assert_eq!(output.status.success(), report.is_ok(), "the exit code matches the report");
    report
}

#[test]
fn a_seed_determines_the_trace() {
    let one = run_twice(7);
    let another = simulate(8, &["--trace", "--faults-ms", "2500"]);
    assert_ne!(one.stdout, another.stdout, "different seeds give different runs");
}

/// Keys and ciphertexts differ between runs, which must have no effect.
#[test]
fn a_seed_determines_the_trace_with_tls() {
    let stdout = run_twice(9).stdout;
    assert!(String::from_utf8_lossy(&stdout).starts_with("seed 9: TLS, "), "{stdout:?}");
}

/// Runs a seed twice, and checks that the output is equal.
fn run_twice(seed: u64) -> Output {
    let run = || simulate(seed, &["--trace", "--faults-ms", "2500"]);
    let one = run();
    let other = run();
    let lines = |output: &Output| String::from_utf8(output.stderr.clone()).unwrap();
    let one_stderr = lines(&one);
    let other_stderr = lines(&other);
    for (number, (one, other)) in one_stderr.lines().zip(other_stderr.lines()).enumerate() {
        assert_eq!(one, other, "line {number} of the trace differs");
    }
    assert!(one_stderr == other_stderr && one.stdout == other.stdout, "one trace ends before the other");
    assert!(one_stderr.lines().count() > 1_000, "the trace is complete");
    assert!(one_stderr.contains("first write to an idle group"), "the groups are idle when the load begins");
    one
}

#[test]
fn all_guarantees_hold() {
    let mut totals = Totals::default();
    for seed in 1..=SEEDS {
        let report = report(seed, &[]);
        assert!(report.is_ok(), "{report:#?}");
        assert_eq!(report.is_secured, seed == SEEDS, "{report:#?}");
        totals.add(&report.totals);
    }
    assert!(totals.get(Counter::Acks) > 500 * SEEDS, "{totals}");
    assert!(totals.get(Counter::Reads) > 200 * SEEDS, "{totals}");
    // A run with more seeds checks that it reaches everything.
    for counter in [
        Counter::Kills,
        Counter::PowerCuts,
        Counter::CompactedRecords,
        Counter::RemoteFiles,
        Counter::Restores,
        Counter::Branches,
        Counter::Commits,
        Counter::CheckedCuts,
        Counter::DeniedIntrusions,
    ] {
        assert!(totals.get(counter) > 0, "no {counter}: {totals}");
    }
}

#[test]
fn ignored_syncs_violate_guarantees() {
    let failed = (1..=SEEDS_WITHOUT_SYNC).find(|seed| !report(*seed, &["--no-sync"]).is_ok());
    assert!(failed.is_some(), "none of {SEEDS_WITHOUT_SYNC} seeds detected the ignored syncs");
}

/// A task in a busy loop stops simulated time, so that the run would never end.
#[test]
fn a_busy_loop_is_reported() {
    let report = report(1, &["--spin", "--stalled-after", "3"]);
    assert_eq!(report.seed, 1);
    assert!(report.violations.iter().any(|violation| violation.starts_with("no progress")), "{report:#?}");
}
