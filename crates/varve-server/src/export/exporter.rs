//! The exporter of metrics and spans.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::metrics::MeterProvider;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::metrics::{Instrument, SdkMeterProvider, Stream};
use prometheus::{Encoder, Registry, TextEncoder};
use varve_env::telemetry::{Exposition, Metric, SpanSink, Spans, Telemetry, catalogue};

use crate::export::otlp::{Collector, FailureLog, LoggedExporter};
use crate::export::spans::{BatchSink, TraceFile};
use crate::export::{ExportError, ExportSettings};

/// Limit for sending the remaining telemetry at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Limit of the series of a metric by topic. A cluster has no more partitions, and so no more topics: only
/// `metrics-topics-max` limits these series.
const TOPIC_SERIES_MAX: usize = 10_000;

/// Exports telemetry. If it is dropped without [`Exporter::shutdown`], the last metrics and spans are lost.
#[derive(Debug)]
pub struct Exporter {
    provider: SdkMeterProvider,
    sinks: Vec<Arc<BatchSink>>,
}

impl Exporter {
    /// Starts exporting, and returns the handle for instruments and spans. Must be called within a Tokio
    /// runtime. An unreachable collector is no error: data that cannot be sent is dropped, and a warning is
    /// logged every ten minutes.
    ///
    /// # Errors
    /// If a setting is invalid, or a file cannot be created.
    pub fn start(settings: &ExportSettings) -> Result<(Self, Telemetry), ExportError> {
        let resource = Resource::builder()
            .with_service_name(settings.service)
            .with_attribute(KeyValue::new("service.instance.id", settings.instance.clone()))
            .with_attribute(KeyValue::new("service.version", settings.version))
            .build();
        let registry = Registry::new();
        let prometheus =
            opentelemetry_prometheus::exporter().scope_info_enabled(false).with_registry(registry.clone());
        let prometheus = prometheus.build().map_err(|error| ExportError::Setup(error.to_string()))?;
        let mut provider = SdkMeterProvider::builder()
            .with_resource(resource.clone())
            .with_view(keep_all_topics)
            .with_reader(prometheus);
        let mut sinks = Vec::new();
        if let Some(otlp) = &settings.otlp {
            let collector = Collector::new(otlp)?;
            provider = provider.with_reader(collector.metric_reader()?);
            sinks.push(Arc::new(BatchSink::new(collector.span_exporter()?, &resource)));
        }
        if let Some(path) = &settings.trace_file {
            let file =
                LoggedExporter::new(TraceFile::open(path)?, &FailureLog::new(path.display().to_string()));
            sinks.push(Arc::new(BatchSink::new(file, &resource)));
        }
        let provider = provider.build();
        let meter = provider.meter("varve");
        let spans = match sinks.as_slice() {
            [] => Spans::off(),
            [one] => Spans::new(Arc::clone(one) as Arc<dyn SpanSink>, settings.trace_ratio),
            more => Spans::new(Arc::new(FanOut(more.to_vec())), settings.trace_ratio),
        };
        let telemetry = Telemetry::new(meter, spans, Arc::new(PrometheusText(registry)));
        Ok((Self { provider, sinks }, telemetry))
    }

    /// Sends the remaining telemetry, for a few seconds at most. Blocks.
    pub fn shutdown(self) {
        for sink in &self.sinks {
            sink.shutdown(FLUSH_TIMEOUT);
        }
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::debug!(%error, "cannot send the last metrics");
        }
    }
}

/// Raises the limit of series for the metrics by topic. By default, the SDK exports 2000 series of a metric, and
/// replaces all others by a meaningless one.
fn keep_all_topics(instrument: &Instrument) -> Option<Stream> {
    let is_by_topic = |metric: &Metric| {
        metric.name == instrument.name() && matches!(metric.labels, [label] if label.name == "topic")
    };
    if !catalogue::ALL.iter().any(is_by_topic) {
        return None;
    }
    Stream::builder().with_cardinality_limit(TOPIC_SERIES_MAX).build().ok()
}

/// Sends each span to several sinks.
#[derive(Debug)]
struct FanOut(Vec<Arc<BatchSink>>);

impl SpanSink for FanOut {
    fn take(&self, span: varve_env::telemetry::SpanRecord) {
        self.0.iter().for_each(|sink| sink.take(span.clone()));
    }
}

/// Renders metrics in Prometheus' text format 0.0.4.
#[derive(Debug)]
struct PrometheusText(Registry);

impl Exposition for PrometheusText {
    fn text(&self) -> Result<String, String> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.0.gather(), &mut text).map_err(|error| error.to_string())?;
        String::from_utf8(text).map_err(|error| error.to_string())
    }
}
