//! Traces and metrics of a cluster, as an OpenTelemetry collector and Prometheus receive them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::metrics::v1 as metrics;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1 as trace;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::cluster::Dev;
use crate::support::{DEADLINE, run, run_with_input, wait_until};

/// A received span.
#[derive(Clone, Debug)]
struct Span {
    instance: String,
    service: String,
    name: String,
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
    linked: Vec<Vec<u8>>,
    is_of_follower: bool,
}

/// An OpenTelemetry collector in this process.
#[derive(Clone, Default)]
struct Collector {
    spans: Arc<Mutex<Vec<Span>>>,
    metrics: Arc<Mutex<BTreeSet<String>>>,
}

impl Collector {
    /// Starts the collector, and returns its URL.
    fn start(&self, runtime: &tokio::runtime::Runtime) -> String {
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(self.clone()))
            .add_service(MetricsServiceServer::new(self.clone()));
        runtime.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        endpoint
    }

    fn spans(&self) -> Vec<Span> {
        self.spans.lock().unwrap().clone()
    }
}

fn text(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        _ => String::new(),
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<trace::ExportTraceServiceRequest>,
    ) -> Result<Response<trace::ExportTraceServiceResponse>, Status> {
        for of_resource in request.into_inner().resource_spans {
            let resource = of_resource.resource.unwrap_or_default().attributes;
            for span in of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                self.spans.lock().unwrap().push(Span {
                    instance: text(&resource, "service.instance.id"),
                    service: text(&resource, "service.name"),
                    name: span.name,
                    trace: span.trace_id,
                    id: span.span_id,
                    parent: span.parent_span_id,
                    linked: span.links.into_iter().map(|link| link.trace_id).collect(),
                    is_of_follower: text(&span.attributes, "varve.role") == "follower",
                });
            }
        }
        Ok(Response::new(trace::ExportTraceServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl MetricsService for Collector {
    async fn export(
        &self,
        request: Request<metrics::ExportMetricsServiceRequest>,
    ) -> Result<Response<metrics::ExportMetricsServiceResponse>, Status> {
        let of_resources = request.into_inner().resource_metrics.into_iter();
        let scopes = of_resources.flat_map(|of_resource| of_resource.scope_metrics);
        let names = scopes.flat_map(|scope| scope.metrics).map(|metric| metric.name);
        self.metrics.lock().unwrap().extend(names);
        Ok(Response::new(metrics::ExportMetricsServiceResponse::default()))
    }
}

/// Starts a cluster that exports its telemetry to this endpoint.
fn start_dev(home: &Path, endpoint: &str) -> Dev {
    let data = home.join("dev");
    let settings = ["--otlp-endpoint", endpoint, "--otlp-interval", "1s"];
    Dev::start(home, &[&["--data-dir", data.to_str().unwrap(), "--"], &settings[..]].concat())
}

/// Requests a path from the operations address of a node. Returns status and body.
fn get(ops_addr: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(ops_addr).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: varve\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split_whitespace().nth(1).unwrap().to_owned(), body.to_owned())
}

#[test]
fn one_produce_is_one_trace_from_the_client_to_the_followers_disk() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let collector = Collector::default();
    let endpoint = collector.start(&runtime);
    let home = tempfile::tempdir().unwrap();
    let dev = start_dev(home.path(), &endpoint);
    dev.run(&["topic", "create", "events", "--replication-factor", "3"]).ok();
    // Waits for all followers: one that joins later receives committed entries, which are part of no trace.
    dev.run(&["cluster", "health", "--wait"]).ok();
    let produce = || {
        let known = collector.spans().len();
        let mut command = dev.varve(&["produce", "events"]);
        run_with_input(command.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint), b"traced\n").ok();
        collector.spans().into_iter().skip(known).find(|span| span.name == "produce")
    };
    let of_trace = |produced: &Span| {
        let spans = collector.spans().into_iter();
        spans.filter(|span| span.trace == produced.trace && span.id != produced.id).collect::<Vec<_>>()
    };
    let stages = |produced: &Span, is_of_follower: bool| {
        let spans = of_trace(produced).into_iter().filter(|span| span.is_of_follower == is_of_follower);
        let mut by_node: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for span in spans {
            by_node.entry(span.instance).or_default().insert(span.name);
        }
        by_node
    };
    let all = ["append", "apply", "fsync", "queue", "replicate"];
    // One leader with all stages, and the disks of two other nodes.
    let is_complete = |produced: &Span| {
        let leaders = stages(produced, false);
        let followers = stages(produced, true);
        leaders.len() == 1
            && leaders.values().all(|names| all.iter().all(|stage| names.contains(*stage)))
            && leaders.keys().all(|leader| !followers.contains_key(leader))
            && followers.values().filter(|names| names.contains("fsync")).count() == 2
    };
    // If many tests run at the same time, a trace can stay incomplete: a command drops its spans after 3 s, the leader
    // can change, and a follower can fall behind.
    let produce_with_trace = |offset: u64| {
        let produced = produce()?;
        for _ in 0..300 {
            if is_complete(&produced) {
                return Some((offset, produced));
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        eprintln!("incomplete trace: {:?}", of_trace(&produced));
        None
    };
    let (offset, produced) = (0..5).find_map(produce_with_trace).expect("one of five traces is complete");
    assert_eq!(produced.service, "varve-cli");
    for span in of_trace(&produced) {
        assert_eq!((&span.parent, span.service.as_str()), (&produced.id, "varve"), "{span:?}");
    }

    // For other requests, the span of the server is a child of the client's span.
    let is_answered = |request: &Span| {
        request.service == "varve-cli"
            && request.name.starts_with("varve.v1.ClusterService/")
            && collector.spans().iter().any(|span| {
                (span.service.as_str(), &span.name, &span.parent, &span.trace)
                    == ("varve", &request.name, &request.id, &request.trace)
            })
    };
    wait_until("spans of client and server are in one trace", || collector.spans().iter().any(is_answered));

    let offset = offset.to_string();
    let mut consume = dev.varve(&["consume", "events", "--from", offset.as_str(), "-n", "1"]);
    consume.env("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint);
    let is_linked = |span: &Span| span.name == "consume" && span.linked.contains(&produced.trace);
    // This command can drop its spans too.
    let sends_span = |_| {
        assert_eq!(run(&mut consume).ok().text(), "traced\n");
        collector.spans().iter().any(is_linked)
    };
    assert!((0..5).any(sends_span), "one of five commands sends a span that links to the produce");
    wait_until("metrics arrive", || {
        collector.metrics.lock().unwrap().contains("varve.commit.stage.duration")
    });
    dev.stop();
}

/// Metrics that exist only while there is a problem, a backlog or a pass of compaction.
const OPTIONAL_METRICS: [&str; 10] = [
    "varve.backup.last_start",
    "varve.compaction.progress",
    "varve.disk.time_to_full",
    "varve.replica.lag",
    "varve.replica.lag.duration",
    "varve.store.requests",
    "varve.store.transferred",
    "varve.store.up",
    "varve.stream.lag",
    "varve.stream.lag.duration",
];

#[test]
fn a_scrape_has_exactly_the_documented_metrics() {
    let home = tempfile::tempdir().unwrap();
    let dev = start_dev(home.path(), "http://127.0.0.1:1");
    let ports = std::fs::read_to_string(home.path().join("dev/dev.json")).unwrap();
    let ports: serde_json::Value = serde_json::from_str(&ports).unwrap();
    let nodes = ports["nodes"].as_array().unwrap().iter();
    let ops_addrs: Vec<String> = nodes.map(|node| format!("127.0.0.1:{}", node["ops"])).collect();
    run_with_input(&mut dev.varve(&["produce", "events"]), b"a\nb\n").ok();
    dev.run(&["consume", "events", "--from", "start", "-n", "1"]).ok();
    // Leaves a record that the group has not read.
    dev.run(&["consume", "events", "--group", "readers", "--from", "start", "-n", "1"]).ok();
    dev.run(&["topic", "create", "users", "--cleanup-policy", "compact"]).ok();
    // Causes an error, an access decision and a denial.
    dev.run(&["topic", "describe", "nothing"]).fails(5, "nothing");
    let reference: BTreeSet<String> =
        varve_env::telemetry::catalogue::ALL.iter().flat_map(|metric| metric.prometheus_series()).collect();
    let optional: BTreeSet<String> = varve_env::telemetry::catalogue::ALL
        .iter()
        .filter(|metric| OPTIONAL_METRICS.contains(&metric.name))
        .flat_map(|metric| metric.prometheus_series())
        .collect();
    // Of all nodes together, because leaders have other metrics than followers.
    let series = || {
        let mut series = BTreeSet::new();
        for addr in &ops_addrs {
            let (status, body) = get(addr, "/metrics");
            assert_eq!(status, "200");
            let names = body.lines().filter(|line| !line.starts_with('#'));
            series.extend(names.map(|line| line.split(['{', ' ']).next().unwrap().to_owned()));
        }
        series
    };
    let missing = || {
        let there = series();
        let missing = reference.difference(&optional).filter(|name| !there.contains(*name));
        let missing: Vec<String> = missing.cloned().collect();
        eprintln!("missing: {missing:?}");
        missing
    };
    wait_until("every metric exists", || missing().is_empty());
    let unknown: Vec<String> =
        series().into_iter().filter(|name| !reference.contains(name) && name != "target_info").collect();
    assert!(unknown.is_empty(), "not in the catalogue: {unknown:?}");
    for probe in ["/livez", "/readyz", "/startupz"] {
        let (status, body) = get(&ops_addrs[0], probe);
        assert_eq!((status.as_str(), body.ends_with("\nok\n")), ("200", true), "{probe}: {body}");
    }
    assert_eq!(get(&ops_addrs[0], "/nothing").0, "404");
    dev.stop();
}
