//! Prometheus' text format.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use varve_env::telemetry::{KeyValue, Kind, Stage, Telemetry, catalogue};
use varve_server::export::{ExportSettings, Exporter};

pub(crate) fn settings() -> ExportSettings {
    ExportSettings {
        service: "varve",
        instance: "node-1".to_owned(),
        version: "1.2.3",
        otlp: None,
        trace_ratio: 1.0,
        trace_file: None,
    }
}

fn text(telemetry: &Telemetry) -> String {
    telemetry.exposition().unwrap().text().unwrap()
}

#[tokio::test]
async fn series_have_the_documented_names() {
    let (_exporter, telemetry) = Exporter::start(&settings()).unwrap();
    for metric in catalogue::ALL {
        let labels: Vec<KeyValue> =
            metric.labels.iter().map(|label| KeyValue::new(label.name, "x")).collect();
        match metric.kind {
            Kind::Histogram(_) => telemetry.histogram(metric).record(0.001, &labels),
            _ => telemetry.observe(metric, move |report| report(1.0, &labels)),
        }
    }
    let text = text(&telemetry);
    for metric in catalogue::ALL {
        for series in metric.prometheus_series() {
            let begins = |line: &str| {
                line.strip_prefix(series.as_str()).is_some_and(|rest| rest.starts_with(['{', ' ']))
            };
            assert!(text.lines().any(begins), "{series} is missing:\n{text}");
        }
    }
    assert!(
        text.contains(
            "target_info{service_instance_id=\"node-1\",service_name=\"varve\",service_version=\"1.2.3\""
        ),
        "{text}"
    );
}

#[tokio::test]
async fn dynamic_gauges_drop_series_that_are_no_longer_reported() {
    let (_exporter, telemetry) = Exporter::start(&settings()).unwrap();
    let is_reported = Arc::new(AtomicBool::new(true));
    let shared = Arc::clone(&is_reported);
    telemetry.observe(&catalogue::STREAM_LAG, move |report| {
        if shared.load(Ordering::Relaxed) {
            report(7.0, &[KeyValue::new("topic", "t")]);
        }
    });
    assert!(text(&telemetry).contains("varve_stream_lag{topic=\"t\"} 7"));
    is_reported.store(false, Ordering::Relaxed);
    assert!(!text(&telemetry).contains("varve_stream_lag{"));
}

#[tokio::test]
async fn observed_counters_report_the_current_value() {
    let (_exporter, telemetry) = Exporter::start(&settings()).unwrap();
    let count = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&count);
    telemetry.observe(&catalogue::PRODUCED_RECORDS, move |report| {
        report(shared.load(Ordering::Relaxed) as f64, &[])
    });
    for value in [3, 3, 1_000_000_007] {
        count.store(value, Ordering::Relaxed);
        let text = text(&telemetry);
        assert!(text.contains(&format!("varve_produce_records_total {value}\n")), "{text}");
    }
}

#[tokio::test]
async fn stages_are_exported_from_their_first_value() {
    let (_exporter, telemetry) = Exporter::start(&settings()).unwrap();
    for _ in 0..2 {
        telemetry.stages.record(Stage::Fsync, Duration::from_millis(1), None);
    }
    let text = text(&telemetry);
    let name = "varve_commit_stage_duration_seconds_count";
    let series: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(name)).collect();
    assert_eq!(series, ["{stage=\"fsync\"} 2"], "{text}");
}

/// The largest value of `metrics-topics-max` that has an effect: a cluster has no more topics.
#[tokio::test]
async fn each_of_10000_topics_has_its_own_series() {
    const TOPICS: usize = 10_000;
    let (_exporter, telemetry) = Exporter::start(&settings()).unwrap();
    for metric in [&catalogue::TOPIC_PRODUCED_RECORDS, &catalogue::TOPIC_SIZE] {
        telemetry.observe(metric, |report| {
            (0..TOPICS).for_each(|topic| report(1.0, &[KeyValue::new("topic", format!("t{topic}"))]));
        });
    }
    // The first reading could differ from later ones: the SDK forgets the series in between.
    for _ in 0..2 {
        let text = text(&telemetry);
        for name in ["varve_topic_produce_records_total{topic=", "varve_topic_size_bytes{topic="] {
            assert_eq!(text.lines().filter(|line| line.starts_with(name)).count(), TOPICS, "{name}");
        }
    }
}
