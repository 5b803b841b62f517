//! Traces and metrics of client commands, exported if `OTEL_EXPORTER_OTLP_ENDPOINT` is set.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use varve_env::telemetry::Telemetry;
use varve_server::export::{ExportSettings, Exporter, OtlpSettings};

use crate::commands::version::VERSION;

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
/// CA of an `https` endpoint.
const CA_FILE: &str = "OTEL_EXPORTER_OTLP_CERTIFICATE";
/// Share of requests that start a trace. Default: all.
const TRACE_RATIO: &str = "OTEL_TRACES_SAMPLER_ARG";

/// Long enough that most commands export metrics once, at the end.
const METRICS_INTERVAL: Duration = Duration::from_secs(60);

/// The running exporter and its handle, until [`shutdown`].
static RUNNING: Mutex<Option<(Exporter, Telemetry)>> = Mutex::new(None);

/// Starts the export if an endpoint is set. All connections of a command share one exporter. Call it within a Tokio
/// runtime.
pub(crate) fn start() -> Telemetry {
    start_once(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

fn start_once(variable: impl Fn(&str) -> Option<String>) -> Telemetry {
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, telemetry)) = &*running {
        return telemetry.clone();
    }
    let Some(endpoint) = variable(ENDPOINT) else { return Telemetry::off() };
    match start_exporter(endpoint, variable) {
        Ok((exporter, telemetry)) => {
            *running = Some((exporter, telemetry.clone()));
            telemetry
        }
        // The variables can be meant for other programs, so they must not make a command fail.
        Err(problem) => {
            tracing::warn!(%problem, "metrics and traces are not exported, because an OTEL_ variable is invalid");
            Telemetry::off()
        }
    }
}

fn start_exporter(
    endpoint: String,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(Exporter, Telemetry), String> {
    let trace_ratio = match variable(TRACE_RATIO) {
        None => 1.0,
        Some(text) => text
            .parse()
            .ok()
            .filter(|ratio| (0.0..=1.0).contains(ratio))
            .ok_or_else(|| format!("{TRACE_RATIO}: {text:?} is not a number from 0 to 1"))?,
    };
    let ca_file = variable(CA_FILE).map(Into::into);
    let settings = ExportSettings {
        service: "varve-cli",
        instance: std::process::id().to_string(),
        version: VERSION,
        otlp: Some(OtlpSettings { endpoint, ca_file, interval: METRICS_INTERVAL }),
        trace_ratio,
        trace_file: None,
    };
    Exporter::start(&settings).map_err(|error| error.to_string())
}

/// Exports the remaining data, and stops the exporter. Blocks. Call it before the runtime ends.
pub(crate) fn shutdown() {
    let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some((exporter, _)) = running {
        exporter.shutdown();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_share_one_exporter_if_the_variables_are_valid() {
        let endpoint = |name: &str| (name == ENDPOINT).then(|| "http://127.0.0.1:1".to_owned());
        assert!(start_once(endpoint).spans.is_on());
        // Without a variable, a new exporter would be off.
        assert!(start_once(|_| None).spans.is_on());
        tokio::task::spawn_blocking(shutdown).await.expect("it does not panic");
        assert!(!start_once(|_| None).spans.is_on());
        let without_ca = |name: &str| (name == ENDPOINT).then(|| "https://127.0.0.1:1".to_owned());
        assert!(!start_once(without_ca).spans.is_on());
    }
}
