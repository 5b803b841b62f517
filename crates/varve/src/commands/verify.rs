//! `varve verify`.

use std::io::{self, Write, stderr};
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use varve_env::Env;
use varve_storage::{Finding, OpenError, Severity, Summary, verify};

use crate::cli::Verbosity;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Output, one_line, table_json_or_jsonl};
use crate::text::{human_bytes, human_count, plural};

const EXAMPLES: &str = "\
Examples:
  varve verify /var/lib/varve
  varve verify ~/varve-dev            the directory of `varve dev`, with all its servers";
const NOTES: &str = "\
Reads and checks all files, and changes nothing. The server must be stopped. Exits with 0 if the data is intact, and with 9 if \
committed data is damaged.

Each finding begins with its severity: damage (committed data cannot be read), rebuilt (the server rebuilds the file when it starts), \
or note (no problem).";

/// Arguments of `verify`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct VerifyArgs {
    /// Data directory of a server, or a directory that contains those of several servers
    dir: PathBuf,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
}

#[derive(Debug, Serialize)]
struct FindingJson {
    severity: &'static str,
    file: String,
    position: u64,
    what: String,
}

#[derive(Debug, Default, Serialize)]
struct SummaryJson {
    partitions: u64,
    segments: u64,
    archive_files: u64,
    entries: u64,
    records: u64,
    bytes: u64,
    damaged: u64,
}

#[derive(Debug, Serialize)]
struct ReportJson {
    findings: Vec<FindingJson>,
    summary: SummaryJson,
}

/// Checks a data directory and prints the findings.
pub(crate) fn run(args: &VerifyArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let spinner = verbosity.progress_bar(None, "{spinner} checking {msg} ({elapsed})");
    spinner.set_message(args.dir.display().to_string());
    let mut checked = Vec::new();
    let mut findings = Vec::new();
    let outcome = check(&args.dir, &mut checked, &mut |finding| findings.push(finding_json(finding)));
    spinner.finish_and_clear();
    if checked.is_empty() {
        return outcome;
    }
    if !verbosity.quiet {
        checked.iter().for_each(|(dir, summary)| print_summary(dir, summary));
    }
    let summary = SummaryJson::total(checked.iter().map(|(_, summary)| summary));
    let partitions = summary.partitions;
    let damaged = summary.damaged;
    write(args.output, ReportJson { findings, summary })?;
    outcome?;
    let dir = args.dir.display();
    match (damaged, partitions) {
        (0, 0) => {
            let message = format!("{dir} has no partitions: no server has stored data there");
            Err(Failure::new(Exit::NotFound, message)
                .hint("check the path, which is the --data-dir of a server"))
        }
        (0, _) => Ok(()),
        _ => {
            let message = format!(
                "{dir} is damaged at {}",
                plural(usize::try_from(damaged).unwrap_or(usize::MAX), "place")
            );
            let hint = "keep a copy of the directory; a server still serves the intact data";
            Err(Failure::new(Exit::Unhealthy, message).hint(hint))
        }
    }
}

/// Checks a data directory, or else all data directories in `dir`: `varve dev` has one for each server. Adds those that
/// were checked to `checked`, and returns the failure of the first one that cannot be checked.
fn check(
    dir: &Path,
    checked: &mut Vec<(PathBuf, Summary)>,
    report: &mut dyn FnMut(Finding),
) -> Result<(), Failure> {
    let disk = Env::real().disk;
    match verify(&disk, dir, report) {
        Ok(summary) => {
            checked.push((dir.to_owned(), summary));
            return Ok(());
        }
        Err(error) if is_no_data_directory(&error) => {}
        Err(error) => return Err(open_failure(dir, &error)),
    }
    let entries = disk.list(dir).map_err(|error| Failure::file("read", dir.display(), &error))?;
    let mut outcome = Ok(());
    for entry in entries.into_iter().filter(|entry| entry.is_dir) {
        let dir = dir.join(entry.name);
        match verify(&disk, &dir, report) {
            Ok(summary) => checked.push((dir, summary)),
            Err(error) if is_no_data_directory(&error) => {}
            Err(error) => outcome = outcome.and(Err(open_failure(&dir, &error))),
        }
    }
    if checked.is_empty() && outcome.is_ok() {
        let failure = Failure::new(Exit::NotFound, format!("{} is not a data directory", dir.display()));
        return Err(failure.hint("use the --data-dir of a server, or that of `varve dev`"));
    }
    outcome
}

/// Whether a directory was opened that is not the data directory of a server.
pub(crate) fn is_no_data_directory(error: &OpenError) -> bool {
    matches!(error, OpenError::File(file) if file.kind() == io::ErrorKind::NotFound)
}

fn finding_json(finding: Finding) -> FindingJson {
    let severity = match finding.severity {
        Severity::Damage => "damage",
        Severity::Rebuilt => "rebuilt",
        Severity::Note => "note",
    };
    FindingJson {
        severity,
        file: finding.file.display().to_string(),
        position: finding.position,
        what: finding.what,
    }
}

impl SummaryJson {
    fn total<'a>(summaries: impl Iterator<Item = &'a Summary>) -> Self {
        summaries.fold(Self::default(), |total, summary| Self {
            partitions: total.partitions + summary.partitions,
            segments: total.segments + summary.segments,
            archive_files: total.archive_files + summary.archive_files,
            entries: total.entries + summary.entries,
            records: total.records + summary.records,
            bytes: total.bytes + summary.bytes,
            damaged: total.damaged + summary.damaged,
        })
    }
}

fn print_summary(dir: &Path, summary: &Summary) {
    let archive_files = match summary.archive_files {
        0 => String::new(),
        count => format!("{} archive files, ", human_count(count)),
    };
    let _ = writeln!(
        stderr(),
        "checked {}: {} partitions, {} segments, {archive_files}{} records ({})",
        dir.display(),
        human_count(summary.partitions),
        human_count(summary.segments),
        human_count(summary.records),
        human_bytes(summary.bytes),
    );
}

fn write(format: Format, report: ReportJson) -> Result<(), Failure> {
    let mut out = Output::new();
    match format {
        Format::Json => out.json(&report)?,
        Format::Jsonl => report.findings.iter().try_for_each(|finding| out.json_line(finding))?,
        Format::Table | Format::Raw => {
            for FindingJson { severity, file, position, what } in &report.findings {
                out.line(&one_line(&format!("{severity}: {file} at {position}: {what}")))?;
            }
        }
    }
    out.flush()
}

/// An error of opening the data directory `dir`.
pub(crate) fn open_failure(dir: &Path, error: &OpenError) -> Failure {
    match error {
        OpenError::Locked { .. } => {
            let failure = Failure::new(Exit::Precondition, format!("a server is using {}", dir.display()));
            failure.hint("stop the server first")
        }
        OpenError::File(file) if file.kind() == io::ErrorKind::PermissionDenied => {
            Failure::file(file.action, file.path.display(), &file.source).hint(
                "run the command as the user of the server, which must own all files in the data directory",
            )
        }
        _ => Failure::new(Exit::General, error.to_string()),
    }
}
