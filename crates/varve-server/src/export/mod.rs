//! Exports metrics and traces. Only this module depends on the OpenTelemetry SDK.
//!
//! [`Exporter::start`] creates one meter provider with two readers, for Prometheus' text format and OTLP, and
//! exports spans by OTLP or to a file. All other code uses the [`varve_env::telemetry::Telemetry`] that it
//! returns.

mod exporter;
mod otlp;
mod settings;
mod spans;
#[cfg(feature = "testing")]
pub mod testing;

pub use exporter::Exporter;
pub use settings::{ExportError, ExportSettings, OtlpSettings};
