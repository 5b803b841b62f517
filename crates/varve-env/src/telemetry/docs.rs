//! Compares `docs/metrics.md` with the catalogue that it is generated from.

use crate::telemetry::catalogue::ALL;
use crate::telemetry::metric::{Kind, Metric};
use std::fmt::Write;

const HEAD: &str = "\
# Metrics

All metrics of a server. Prometheus reads them at `/metrics`, and `otlp-endpoint` sends them to an OpenTelemetry collector.
[Operations](operations.md#metrics) explains how to set up both.

The number of series is limited. Series by topic exist for up to `metrics-topics-max` topics. Series by partition, follower, stream or
consumer group exist for the 100 that are furthest behind.

In OpenTelemetry, each series has the resource attributes `service.name` (`varve`), `service.instance.id` (the name of the node) and
`service.version`. In Prometheus, the series `target_info` has them.

*This page is generated from `crates/varve-env/src/telemetry/catalogue.rs`.*

| metric | in Prometheus | kind | labels | description |
|---|---|---|---|---|
";

/// The content of the page.
fn reference() -> String {
    let mut text = HEAD.to_owned();
    ALL.iter().for_each(|metric| row(&mut text, metric));
    text.push_str("\n## Labels\n\n| label | in Prometheus | values |\n|---|---|---|\n");
    let mut labels: Vec<_> = ALL.iter().flat_map(|metric| metric.labels).collect();
    labels.sort_by_key(|label| (label.name, label.values));
    labels.dedup();
    for label in labels {
        writeln!(text, "| `{}` | `{}` | {} |", label.name, label.name.replace('.', "_"), label.values)
            .expect("a String accepts all text");
    }
    text
}

fn row(text: &mut String, metric: &Metric) {
    let kind = match metric.kind {
        Kind::Counter => "counter",
        Kind::Histogram(_) => "histogram",
        Kind::Gauge | Kind::DynamicGauge => "gauge",
    };
    let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{}`", label.name)).collect();
    let description = metric.description.trim();
    writeln!(
        text,
        "| `{}` | `{}` | {kind} | {} | {description} |",
        metric.name,
        metric.prometheus_name(),
        labels.join(", ")
    )
    .expect("a String accepts all text");
}

#[test]
fn page_matches_the_catalogue() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
    let expected = reference();
    if std::env::var_os("VARVE_UPDATE").is_some() {
        std::fs::write(path, &expected).expect("docs/metrics.md is writable");
    }
    let written = std::fs::read_to_string(path).expect("docs/metrics.md exists");
    assert_eq!(written, expected, "run VARVE_UPDATE=1 cargo test -p varve-env");
}
