//! Export to a collector.

use crate::export::text::settings;
use opentelemetry_proto::tonic::collector::metrics::v1 as metrics;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1 as trace;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};
use varve_env::telemetry::{SpanKind, catalogue};
use varve_server::export::{ExportError, ExportSettings, Exporter, OtlpSettings};

/// Limit for expected exports.
const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Spans(mpsc::UnboundedSender<trace::ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Spans {
    async fn export(
        &self,
        request: Request<trace::ExportTraceServiceRequest>,
    ) -> Result<Response<trace::ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(Default::default()))
    }
}

#[derive(Debug)]
struct Metrics(mpsc::UnboundedSender<metrics::ExportMetricsServiceRequest>);

#[tonic::async_trait]
impl MetricsService for Metrics {
    async fn export(
        &self,
        request: Request<metrics::ExportMetricsServiceRequest>,
    ) -> Result<Response<metrics::ExportMetricsServiceResponse>, Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(Default::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_metrics_and_spans_to_a_collector() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (spans, mut received_spans) = mpsc::unbounded_channel();
    let (metrics, mut received_metrics) = mpsc::unbounded_channel();
    let server = tonic::transport::Server::builder()
        .add_service(TraceServiceServer::new(Spans(spans)))
        .add_service(MetricsServiceServer::new(Metrics(metrics)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let otlp = OtlpSettings { endpoint, ca_file: None, interval: Duration::from_millis(50) };
    let settings = ExportSettings { otlp: Some(otlp), ..settings() };
    let (exporter, telemetry) = Exporter::start(&settings).unwrap();
    telemetry.histogram(&catalogue::FSYNC_DURATION).record(0.002, &[]);
    drop(telemetry.spans.begin("work", SpanKind::Server, None));
    let seen = tokio::time::timeout(DEADLINE, received_spans.recv()).await.unwrap().unwrap();
    let resource = &seen.resource_spans[0];
    let span = &resource.scope_spans[0].spans[0];
    assert_eq!((span.name.as_str(), span.trace_id.len()), ("work", 16));
    assert!(resource.resource.as_ref().unwrap().attributes.iter().any(|kv| kv.key == "service.instance.id"));
    let fsync = async {
        loop {
            let seen = received_metrics.recv().await.unwrap();
            let all = seen.resource_metrics.into_iter().flat_map(|r| r.scope_metrics).flat_map(|s| s.metrics);
            if let Some(metric) = all.into_iter().find(|metric| metric.name == "varve.storage.fsync.duration")
            {
                return metric;
            }
        }
    };
    assert_eq!(tokio::time::timeout(DEADLINE, fsync).await.unwrap().unit, "s");
    tokio::task::spawn_blocking(|| exporter.shutdown()).await.unwrap();
}

#[tokio::test]
async fn rejects_invalid_collector_addresses() {
    let start_error = |endpoint: &str| {
        let otlp =
            OtlpSettings { endpoint: endpoint.to_owned(), ca_file: None, interval: Duration::from_secs(1) };
        Exporter::start(&ExportSettings { otlp: Some(otlp), ..settings() }).unwrap_err()
    };
    for endpoint in ["", "collector:4317", "ftp://collector:4317", "http://", "http://a b"] {
        assert!(matches!(start_error(endpoint), ExportError::Endpoint { .. }), "{endpoint}");
    }
    assert!(matches!(start_error("https://collector:4317"), ExportError::NoCaFile { .. }));
}

/// Captured log lines. Exporters log from their own threads.
#[derive(Clone, Debug, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn lines_about(&self, word: &str) -> Vec<String> {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        text.lines().filter(|line| line.contains(word)).map(str::to_owned).collect()
    }
}

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_collector_is_logged_once_and_blocks_nothing() {
    let log = Log::default();
    let writer = log.clone();
    tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).init();
    // The port is bound but not listening, so no other test uses it and connections are refused.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let endpoint = format!("http://{}", socket.local_addr().unwrap());
    let interval = Duration::from_millis(10);
    let otlp = OtlpSettings { endpoint: endpoint.clone(), ca_file: None, interval };
    let (exporter, telemetry) = Exporter::start(&ExportSettings { otlp: Some(otlp), ..settings() }).unwrap();
    telemetry.histogram(&catalogue::FSYNC_DURATION).record(0.002, &[]);
    // More than can be queued.
    for _ in 0..20_000 {
        drop(telemetry.spans.begin("work", SpanKind::Server, None));
    }
    let logged = async {
        while log.lines_about(&endpoint).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, logged).await.unwrap();
    // Spans and metrics are exported again, and fail again.
    let stopped = tokio::task::spawn_blocking(|| exporter.shutdown());
    tokio::time::timeout(DEADLINE, stopped).await.unwrap().unwrap();
    let lines = log.lines_about(&endpoint);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("WARN") && lines[0].contains("refused"), "{lines:?}");
}
