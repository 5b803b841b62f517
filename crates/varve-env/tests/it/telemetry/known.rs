//! The exported series with their labels, and a check of PromQL expressions against them.

use crate::telemetry::promql::{Names, names};
use std::collections::{BTreeMap, BTreeSet};
use varve_env::telemetry::catalogue::ALL;

/// Labels that Prometheus adds to each target.
const TARGET_LABELS: [&str; 5] = ["job", "instance", "cluster", "namespace", "pod"];

/// Series by name, with their labels.
#[derive(Debug)]
pub(crate) struct KnownSeries(BTreeMap<String, BTreeSet<String>>);

impl KnownSeries {
    /// The series of the catalogue, and the one that Prometheus adds for each target.
    pub(crate) fn exported() -> Self {
        let mut known = BTreeMap::from([("up".to_owned(), target_labels())]);
        for metric in ALL {
            for series in metric.prometheus_series() {
                let mut labels = target_labels();
                labels.extend(metric.labels.iter().map(|label| label.name.replace('.', "_")));
                if series.ends_with("_bucket") {
                    labels.insert("le".to_owned());
                }
                known.insert(series, labels);
            }
        }
        Self(known)
    }

    /// Adds the series of a recording rule.
    pub(crate) fn record(&mut self, series: &str, expr: &str) {
        let labels = self.result_labels(&names(expr).unwrap());
        self.0.insert(series.to_owned(), labels);
    }

    /// Returns the unknown metrics and labels of an expression.
    pub(crate) fn unknown_in(&self, expr: &str) -> Vec<String> {
        let names = match names(expr) {
            Ok(names) => names,
            Err(problem) => return vec![format!("{problem}: {expr}")],
        };
        let mut problems = Vec::new();
        for (metric, labels) in &names.metrics {
            match self.0.get(metric) {
                None => problems.push(format!("unknown metric {metric}")),
                Some(available) => problems.extend(missing(labels, available, metric)),
            }
        }
        let all = self.labels_of(&names);
        problems.extend(missing(&names.by, &all, expr));
        problems.extend(missing(&names.matched, &all, expr));
        problems
    }

    /// Returns the labels that are displayed but not present in the result of an expression.
    pub(crate) fn missing_labels(&self, expr: &str, labels: &[String]) -> Vec<String> {
        match names(expr) {
            Ok(names) => missing(labels, &self.result_labels(&names), expr).collect(),
            Err(problem) => vec![problem],
        }
    }

    /// The labels of the resulting series.
    fn result_labels(&self, names: &Names) -> BTreeSet<String> {
        if names.by.is_empty() { self.labels_of(names) } else { names.by.iter().cloned().collect() }
    }

    fn labels_of(&self, names: &Names) -> BTreeSet<String> {
        names.metrics.iter().filter_map(|(metric, _)| self.0.get(metric)).flatten().cloned().collect()
    }
}

fn missing(
    labels: &[String],
    available: &BTreeSet<String>,
    owner: &str,
) -> impl Iterator<Item = String> + use<> {
    let missing: Vec<_> = labels.iter().filter(|label| !available.contains(*label)).cloned().collect();
    let owner = owner.to_owned();
    missing.into_iter().map(move |label| format!("unknown label {label} of {owner}"))
}

fn target_labels() -> BTreeSet<String> {
    TARGET_LABELS.map(str::to_owned).into()
}

/// The labels in a text between `{{` and `}}`; alerts use `$labels.NAME`.
pub(crate) fn displayed_labels(text: &str) -> Vec<String> {
    text.split("{{")
        .skip(1)
        .filter_map(|part| part.split_once("}}"))
        .filter_map(|(inside, _)| {
            let first = inside.split('|').next()?.trim();
            let label = first.strip_prefix("$labels.").unwrap_or(first);
            (!label.starts_with('$')).then(|| label.to_owned())
        })
        .collect()
}

#[test]
fn finds_unknown_metrics_and_labels() {
    let mut known = KnownSeries::exported();
    let fine = r#"sum by (instance, le) (rate(varve_commit_duration_seconds_bucket{job="varve"}[5m])) > 0"#;
    assert_eq!(known.unknown_in(fine), Vec::<String>::new());
    // A histogram only has series with a suffix, such as `_bucket`.
    assert_eq!(known.unknown_in("varve_commit_duration_seconds").len(), 1);
    assert_eq!(known.unknown_in("rate(varve_produce_recrods_total[5m])").len(), 1);
    assert_eq!(known.unknown_in(r#"varve_health{state="x"}"#).len(), 1);
    assert_eq!(known.unknown_in("sum by (topic) (varve_health)").len(), 1);
    assert_eq!(known.unknown_in("sum by (le) (varve_commit_duration_seconds_count)").len(), 1);
    assert_eq!(known.unknown_in("varve_health / on (peer) varve_disk_full").len(), 1);
    assert_eq!(known.unknown_in("cluster:varve_health:min").len(), 1);
    known.record("cluster:varve_health:min", "min by (cluster, check) (varve_health)");
    assert_eq!(known.unknown_in(r#"cluster:varve_health:min{check="disk"}"#), Vec::<String>::new());
    assert_eq!(known.unknown_in(r#"cluster:varve_health:min{instance="a"}"#).len(), 1);
}

#[test]
fn finds_displayed_labels_that_were_aggregated_away() {
    let known = KnownSeries::exported();
    let labels = displayed_labels("{{instance}} and {{ $labels.check }}: {{ $value | humanize }}");
    assert_eq!(labels, ["instance", "check"]);
    assert_eq!(known.missing_labels("varve_health", &labels), Vec::<String>::new());
    assert_eq!(known.missing_labels("min by (instance) (varve_health)", &labels).len(), 1);
}
