//! Tests of `deploy/grafana`.

use crate::telemetry::files::read;
use crate::telemetry::known::{KnownSeries, displayed_labels};
use serde_json::Value;
use std::collections::BTreeSet;

const DASHBOARD: &str = "deploy/grafana/varve.json";
const DATASOURCE: &str = "${datasource}";

fn dashboard() -> Value {
    serde_json::from_str(&read(DASHBOARD)).unwrap()
}

fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    object[key].as_array().map_or(&[], Vec::as_slice)
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or("")
}

/// Panels with data. Rows are only headings.
fn panels(dashboard: &Value) -> impl Iterator<Item = &Value> {
    list(dashboard, "panels").iter().filter(|panel| text(panel, "type") != "row")
}

/// Recording rules are not included, since the dashboard must work without them.
#[test]
fn panels_use_existing_metrics() {
    let dashboard = dashboard();
    let known = KnownSeries::exported();
    let targets: Vec<_> = panels(&dashboard).flat_map(|panel| list(panel, "targets")).collect();
    assert!(targets.len() > 50, "only {} expressions were found", targets.len());
    for target in targets {
        let expr = text(target, "expr");
        let mut problems = known.unknown_in(expr);
        problems.extend(known.missing_labels(expr, &displayed_labels(text(target, "legendFormat"))));
        assert!(problems.is_empty(), "{problems:#?}");
    }
}

#[test]
fn variables_use_existing_labels() {
    let dashboard = dashboard();
    let known = KnownSeries::exported();
    let queries =
        list(&dashboard["templating"], "list").iter().filter(|variable| variable["type"] == "query");
    let mut names = BTreeSet::new();
    for variable in queries {
        let query =
            text(variable, "definition").strip_prefix("label_values(").unwrap().strip_suffix(')').unwrap();
        let (selector, label) = query.rsplit_once(", ").unwrap();
        let mut problems = known.unknown_in(selector);
        problems.extend(known.missing_labels(selector, &[label.to_owned()]));
        assert!(problems.is_empty(), "{problems:#?}");
        names.insert(text(variable, "name"));
    }
    assert_eq!(names, BTreeSet::from(["cluster", "instance", "job", "topic"]));
}

#[test]
fn panels_have_a_reference_value_and_a_unit() {
    let dashboard = dashboard();
    for panel in panels(&dashboard) {
        let title = text(panel, "title");
        assert!(
            text(panel, "description").contains("Good: "),
            "{title}: the description lacks the normal value"
        );
        assert!(!text(&panel["fieldConfig"]["defaults"], "unit").is_empty(), "{title}: missing unit");
        assert!(!list(panel, "targets").is_empty(), "{title}: missing query");
        for object in list(panel, "targets").iter().chain([panel]) {
            assert_eq!(text(&object["datasource"], "uid"), DATASOURCE, "{title}");
        }
    }
}

#[test]
fn panels_have_unique_ids_and_do_not_overlap() {
    let dashboard = dashboard();
    let mut ids = BTreeSet::new();
    let mut taken = BTreeSet::new();
    for panel in list(&dashboard, "panels") {
        let title = text(panel, "title");
        assert!(ids.insert(panel["id"].as_u64().unwrap()), "{title}: duplicate id");
        let grid_pos = |key: &str| panel["gridPos"][key].as_u64().unwrap();
        assert!(grid_pos("x") + grid_pos("w") <= 24, "{title}: exceeds the width");
        for (x, y) in (0..grid_pos("w")).flat_map(|x| (0..grid_pos("h")).map(move |y| (x, y))) {
            assert!(taken.insert((grid_pos("x") + x, grid_pos("y") + y)), "{title}: overlaps another panel");
        }
    }
}
