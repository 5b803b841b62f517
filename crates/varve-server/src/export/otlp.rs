//! Export to an OTLP collector over gRPC.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use opentelemetry_otlp::{MetricExporter, SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::metrics::data::ResourceMetrics;
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use opentelemetry_sdk::metrics::{PeriodicReader, Temporality};
use opentelemetry_sdk::trace::{self, SpanData};
use tonic::transport::{Certificate, ClientTlsConfig, Uri};
use varve_env::LogLimiter;

use crate::export::{ExportError, OtlpSettings};

impl OtlpSettings {
    /// Checks the address and the CA, without connecting to the collector. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// As [`Exporter::start`](crate::export::Exporter::start).
    pub fn check(&self) -> Result<(), ExportError> {
        Collector::new(self)?.span_exporter().map(drop)
    }
}

/// Creates the exporters for a collector.
pub(crate) struct Collector<'a> {
    settings: &'a OtlpSettings,
    tls: Option<ClientTlsConfig>,
    failures: Arc<FailureLog>,
}

impl<'a> Collector<'a> {
    pub(crate) fn new(settings: &'a OtlpSettings) -> Result<Self, ExportError> {
        let endpoint = || settings.endpoint.clone();
        let uri: Uri =
            settings.endpoint.parse().map_err(|_| ExportError::Endpoint { endpoint: endpoint() })?;
        let tls = match (uri.scheme_str(), uri.authority(), &settings.ca_file) {
            (Some("http"), Some(_), _) => None,
            (Some("https"), Some(_), None) => return Err(ExportError::NoCaFile { endpoint: endpoint() }),
            (Some("https"), Some(_), Some(path)) => {
                let pem = std::fs::read(path);
                let pem = pem.map_err(|source| ExportError::File { path: path.clone(), source })?;
                Some(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)))
            }
            _ => return Err(ExportError::Endpoint { endpoint: endpoint() }),
        };
        Ok(Self { settings, tls, failures: FailureLog::new(endpoint()) })
    }

    /// Returns a reader that sends the metrics periodically.
    pub(crate) fn metric_reader(
        &self,
    ) -> Result<PeriodicReader<LoggedExporter<MetricExporter>>, ExportError> {
        let mut exporter = MetricExporter::builder().with_tonic().with_endpoint(&self.settings.endpoint);
        if let Some(tls) = &self.tls {
            exporter = exporter.with_tls_config(tls.clone());
        }
        let exporter = exporter.build().map_err(|error| ExportError::Setup(error.to_string()))?;
        let exporter = LoggedExporter::new(exporter, &self.failures);
        Ok(PeriodicReader::builder(exporter).with_interval(self.settings.interval).build())
    }

    /// Returns an exporter that sends spans.
    pub(crate) fn span_exporter(&self) -> Result<LoggedExporter<SpanExporter>, ExportError> {
        let mut exporter = SpanExporter::builder().with_tonic().with_endpoint(&self.settings.endpoint);
        if let Some(tls) = &self.tls {
            exporter = exporter.with_tls_config(tls.clone());
        }
        let exporter = exporter.build().map_err(|error| ExportError::Setup(error.to_string()))?;
        Ok(LoggedExporter::new(exporter, &self.failures))
    }
}

/// Interval of warnings about the same destination. A collector may be unavailable for days.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Failed exports to one destination, with a rate limit for the log.
#[derive(Debug)]
pub(crate) struct FailureLog {
    destination: String,
    limiter: Mutex<LogLimiter>,
}

impl FailureLog {
    pub(crate) fn new(destination: String) -> Arc<Self> {
        let limiter = Mutex::new(LogLimiter::with_interval(WARNING_INTERVAL));
        Arc::new(Self { destination, limiter })
    }

    fn log(&self, result: OTelSdkResult) -> OTelSdkResult {
        if let Err(error @ (OTelSdkError::InternalFailure(_) | OTelSdkError::Timeout(_))) = &result {
            let unreported = self.limiter.lock().unwrap_or_else(PoisonError::into_inner).record();
            if let Some(unreported) = unreported {
                let destination = &self.destination;
                tracing::warn!(destination, %error, unreported,
                    "cannot export metrics or traces, dropping them until the destination is available");
            }
        }
        result
    }
}

/// An exporter that logs its failures.
#[derive(Debug)]
pub(crate) struct LoggedExporter<E> {
    exporter: E,
    failures: Arc<FailureLog>,
}

impl<E> LoggedExporter<E> {
    /// `failures` may be shared by all exporters with the same destination.
    pub(crate) fn new(exporter: E, failures: &Arc<FailureLog>) -> Self {
        Self { exporter, failures: Arc::clone(failures) }
    }
}

impl<E: PushMetricExporter> PushMetricExporter for LoggedExporter<E> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        self.failures.log(self.exporter.export(metrics).await)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.exporter.temporality()
    }
}

impl<E: trace::SpanExporter> trace::SpanExporter for LoggedExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.failures.log(self.exporter.export(batch).await)
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
