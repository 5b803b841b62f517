//! Tests of `deploy/prometheus`, and of the alerts in `docs/alerts.md`.

use crate::telemetry::files::read;
use crate::telemetry::known::{KnownSeries, displayed_labels};
use crate::telemetry::yaml::Yaml;
use std::collections::BTreeSet;

const RULES: &str = "deploy/prometheus/varve.rules.yaml";
const CASES: &str = "deploy/prometheus/varve.rules.test.yaml";
const RUNBOOK: &str = "docs/alerts.md";

/// All series, including those of the recording rules.
pub(crate) fn recorded() -> KnownSeries {
    let file = Yaml::parse(&read(RULES));
    let mut known = KnownSeries::exported();
    for rule in all_rules(&file).filter(|rule| !rule.text("record").is_empty()) {
        known.record(rule.text("record"), rule.text("expr"));
    }
    known
}

fn all_rules(file: &Yaml) -> impl Iterator<Item = &Yaml> {
    file.items("groups").iter().flat_map(|group| group.items("rules"))
}

fn alerts(file: &Yaml) -> impl Iterator<Item = &Yaml> {
    all_rules(file).filter(|rule| !rule.text("alert").is_empty())
}

#[test]
fn rules_use_existing_metrics() {
    let file = Yaml::parse(&read(RULES));
    let known = recorded();
    let expressions: Vec<_> = all_rules(&file).map(|rule| rule.text("expr")).collect();
    assert!(expressions.len() > 40, "only {} rules were found", expressions.len());
    let problems: Vec<_> = expressions.iter().flat_map(|expr| known.unknown_in(expr)).collect();
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn alerts_have_a_severity_and_a_description() {
    let file = Yaml::parse(&read(RULES));
    let known = recorded();
    for alert in alerts(&file) {
        let name = alert.text("alert");
        let severity = alert.get("labels").map_or("", |labels| labels.text("severity"));
        assert!(["critical", "warning", "info"].contains(&severity), "{name}: severity {severity:?}");
        let annotations = alert.get("annotations").unwrap();
        for annotation in ["summary", "description"] {
            let text = annotations.text(annotation);
            assert!(text.ends_with('.'), "{name}: the {annotation} is not a sentence: {text:?}");
            let problems = known.missing_labels(alert.text("expr"), &displayed_labels(text));
            assert!(problems.is_empty(), "{name}: {problems:#?}");
        }
        assert_eq!(annotations.text("runbook_url"), format!("{RUNBOOK}#{}", name.to_lowercase()));
    }
}

#[test]
fn alerts_match_the_headings_of_the_runbook() {
    let file = Yaml::parse(&read(RULES));
    let runbook = read(RUNBOOK);
    let alerts: BTreeSet<_> = alerts(&file).map(|alert| alert.text("alert")).collect();
    let headings: BTreeSet<_> = runbook
        .lines()
        .filter_map(|line| line.strip_prefix("## "))
        .filter(|name| name.starts_with("Varve"))
        .collect();
    assert_eq!(alerts, headings);
}

#[test]
fn alerts_have_firing_and_quiet_test_cases() {
    let rules = Yaml::parse(&read(RULES));
    let cases = Yaml::parse(&read(CASES));
    let tests = cases.items("tests");
    for alert in alerts(&rules) {
        let name = alert.text("alert");
        let severity = alert.get("labels").unwrap().text("severity");
        let quiet = tests.iter().flat_map(|test| test.items("alert_rule_test")).any(|case| {
            let expected = case.get("exp_alerts");
            case.text("alertname") == name && matches!(expected, Some(Yaml::List(none)) if none.is_empty())
        });
        assert!(quiet, "{name}: no test case in which it does not fire");
        let [name, severity] = [format!("alertname=\"{name}\""), format!("severity=\"{severity}\"")];
        let samples = tests
            .iter()
            .flat_map(|test| test.items("promql_expr_test"))
            .flat_map(|case| case.items("exp_samples"));
        let fires = samples.map(|sample| sample.text("labels")).any(|labels| {
            [name.as_str(), severity.as_str(), "alertstate=\"firing\""]
                .iter()
                .all(|part| labels.contains(part))
        });
        assert!(fires, "{name}: no test case in which it fires");
    }
}

/// A test case with an unknown metric proves nothing.
#[test]
fn test_cases_use_existing_metrics() {
    let cases = Yaml::parse(&read(CASES));
    let known = KnownSeries::exported();
    let series = cases.items("tests").iter().flat_map(|test| test.items("input_series"));
    let problems: Vec<_> = series.flat_map(|series| known.unknown_in(series.text("series"))).collect();
    assert!(problems.is_empty(), "{problems:#?}");
}
