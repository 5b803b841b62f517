//! Exports spans to a collector or to a file.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use opentelemetry::InstrumentationScope;
use opentelemetry::trace::{
    Link, SpanContext, SpanId, SpanKind as OtelKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanEvents, SpanExporter, SpanLinks, SpanProcessor,
};
use serde_json::{Map, Value, json};
use varve_env::telemetry::{SpanKind, SpanRecord, SpanSink, TraceContext};

use crate::export::ExportError;

/// Limit of queued spans; further ones are dropped.
const QUEUED_SPANS_MAX: usize = 8192;
/// Limit of spans in one export.
const EXPORTED_SPANS_MAX: usize = 1024;
/// Longest time that a span is queued.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Batches spans, and exports them on its own thread.
#[derive(Debug)]
pub(crate) struct BatchSink {
    processor: BatchSpanProcessor,
    scope: InstrumentationScope,
}

impl BatchSink {
    pub(crate) fn new(exporter: impl SpanExporter + 'static, resource: &Resource) -> Self {
        let config = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUED_SPANS_MAX)
            .with_max_export_batch_size(EXPORTED_SPANS_MAX)
            .with_scheduled_delay(EXPORT_INTERVAL)
            .build();
        let mut processor = BatchSpanProcessor::new(exporter, config);
        processor.set_resource(resource);
        Self { processor, scope: InstrumentationScope::builder("varve").build() }
    }

    pub(crate) fn shutdown(&self, timeout: Duration) {
        if let Err(error) = self.processor.shutdown_with_timeout(timeout) {
            tracing::debug!(%error, "cannot send the last spans");
        }
    }
}

impl SpanSink for BatchSink {
    fn take(&self, span: SpanRecord) {
        let mut links = SpanLinks::default();
        links.links = span.links.iter().map(|link| Link::with_context(context(*link, true))).collect();
        self.processor.on_end(SpanData {
            span_context: context(span.context, false),
            parent_span_id: span.parent.map_or(SpanId::INVALID, |parent| SpanId::from(parent.span_id())),
            parent_span_is_remote: span.kind == SpanKind::Server && span.parent.is_some(),
            span_kind: match span.kind {
                SpanKind::Client => OtelKind::Client,
                SpanKind::Server => OtelKind::Server,
                SpanKind::Producer => OtelKind::Producer,
                SpanKind::Consumer => OtelKind::Consumer,
                SpanKind::Internal => OtelKind::Internal,
            },
            name: span.name,
            start_time: span.start,
            end_time: span.end,
            attributes: span.attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links,
            status: span.error.map_or(Status::Unset, Status::error),
            instrumentation_scope: self.scope.clone(),
        });
    }
}

fn context(context: TraceContext, is_remote: bool) -> SpanContext {
    SpanContext::new(
        TraceId::from(context.trace_id()),
        SpanId::from(context.span_id()),
        TraceFlags::SAMPLED,
        is_remote,
        TraceState::default(),
    )
}

/// Appends spans to a file, for debugging without a collector.
#[derive(Debug)]
pub(crate) struct TraceFile(Mutex<File>);

impl TraceFile {
    pub(crate) fn open(path: &Path) -> Result<Self, ExportError> {
        let file = OpenOptions::new().append(true).create(true).open(path);
        let file = file.map_err(|source| ExportError::File { path: path.to_path_buf(), source })?;
        Ok(Self(Mutex::new(file)))
    }

    fn write(&self, spans: &[SpanData]) -> std::io::Result<()> {
        let text: String = spans.iter().map(|span| format!("{}\n", line(span))).collect();
        // Two processes may share the file. One write for each batch keeps their lines intact.
        let mut file = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        file.write_all(text.as_bytes())
    }
}

impl SpanExporter for TraceFile {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.write(&batch).map_err(|error| OTelSdkError::InternalFailure(error.to_string()))
    }
}

fn line(span: &SpanData) -> Value {
    let attributes: Map<String, Value> =
        span.attributes.iter().map(|kv| (kv.key.to_string(), Value::from(kv.value.to_string()))).collect();
    let micros = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    };
    json!({
        "trace": span.span_context.trace_id().to_string(),
        "span": span.span_context.span_id().to_string(),
        "parent": span.parent_span_id.to_string(),
        "name": span.name,
        "start_us": micros(span.start_time),
        "end_us": micros(span.end_time),
        "links": span.links.iter().map(|link| link.span_context.trace_id().to_string()).collect::<Vec<_>>(),
        "error": match &span.status {
            Status::Error { description } => Some(description.to_string()),
            _ => None,
        },
        "attributes": attributes,
    })
}
