//! Configuration of the exporter.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

/// Identifies the process, and configures the destinations.
#[derive(Clone, Debug)]
pub struct ExportSettings {
    /// Name of the program.
    pub service: &'static str,
    /// Name of the instance, for example the node.
    pub instance: String,
    /// Version of the program.
    pub version: &'static str,
    /// The collector for pushed telemetry, if any. `OTEL_EXPORTER_OTLP_HEADERS` and
    /// `OTEL_EXPORTER_OTLP_TIMEOUT` are supported.
    pub otlp: Option<OtlpSettings>,
    /// The ratio of new traces that are sampled, from 0 to 1. Sampled traces from other processes are always
    /// continued.
    pub trace_ratio: f64,
    /// A file to which spans are appended, one JSON object per line.
    pub trace_file: Option<PathBuf>,
}

/// An OTLP collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtlpSettings {
    /// Its gRPC address as `http://HOST:PORT` or `https://HOST:PORT`.
    pub endpoint: String,
    /// CA certificates for `https`, in PEM.
    pub ca_file: Option<PathBuf>,
    /// Interval of metric exports.
    pub interval: Duration,
}

/// An exporter cannot start.
#[derive(Debug, Error)]
pub enum ExportError {
    /// A file cannot be read or created.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The address of the collector is invalid.
    #[error(
        "otlp-endpoint: {endpoint:?} is not a collector address; use http://HOST:PORT or https://HOST:PORT"
    )]
    Endpoint {
        /// The configured address.
        endpoint: String,
    },
    /// The endpoint uses `https`, but no CA is configured.
    #[error("otlp-endpoint: {endpoint} uses https, but otlp-ca-file is not set")]
    NoCaFile {
        /// The configured address.
        endpoint: String,
    },
    /// The OpenTelemetry SDK returned an error.
    #[error("cannot set up telemetry: {0}")]
    Setup(String),
}
