//! Telemetry for tests: debug logs and spans in files, and metrics that a test reads.

use std::fs::OpenOptions;
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use tracing_subscriber::EnvFilter;
use varve_env::telemetry::Telemetry;

use crate::export::{ExportSettings, Exporter};

/// Environment variable with the output directory. Each test binary writes `NAME-PID.log`, and
/// `NAME-PID.spans.jsonl` with one span per line. If it is unset, nothing is written.
const TRACE_DIR_VARIABLE: &str = "VARVE_TEST_TRACE";

/// The exporter of this process. It runs until the process ends, and exports spans within a second.
static STARTED: OnceLock<Option<(Exporter, Telemetry)>> = OnceLock::new();

/// Returns the telemetry for the nodes of a test. It is off unless the environment variable is set.
///
/// # Panics
/// If the directory is not writable.
#[must_use]
pub fn telemetry(name: &str) -> Telemetry {
    let started = STARTED.get_or_init(|| {
        let dir = std::env::var_os(TRACE_DIR_VARIABLE).filter(|dir| !dir.is_empty())?;
        Some(start(name, Path::new(&dir)))
    });
    started.as_ref().map_or_else(Telemetry::off, |(_, telemetry)| telemetry.clone())
}

/// Starts telemetry whose metrics a test can read with [`Telemetry::exposition`]. Nothing is sent or written.
///
/// # Panics
/// If the SDK cannot start.
#[must_use]
pub fn readable_metrics() -> (Exporter, Telemetry) {
    let settings = ExportSettings {
        service: "varve",
        instance: "test".to_owned(),
        version: "test",
        otlp: None,
        trace_ratio: 0.0,
        trace_file: None,
    };
    Exporter::start(&settings).expect("the settings are valid")
}

fn start(name: &str, dir: &Path) -> (Exporter, Telemetry) {
    let stem = format!("{name}-{}", std::process::id());
    let log = OpenOptions::new().append(true).create(true).open(dir.join(format!("{stem}.log")));
    let log = log.expect("the directory VARVE_TEST_TRACE exists and is writable");
    let filter = EnvFilter::new("debug,openraft=info,memberlist_core=off");
    // If a subscriber is already installed, it receives the logs instead.
    drop(
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_writer(Mutex::new(log))
            .try_init(),
    );
    let settings = ExportSettings {
        service: "varve",
        instance: stem.clone(),
        version: "test",
        otlp: None,
        trace_ratio: 1.0,
        trace_file: Some(dir.join(format!("{stem}.spans.jsonl"))),
    };
    Exporter::start(&settings).expect("the directory VARVE_TEST_TRACE is writable")
}
