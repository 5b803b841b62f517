//! Tests that the files for operators (`deploy/`, `docs/alerts.md`) use existing metrics.

mod dashboard;
mod files;
mod known;
mod promql;
mod rules;
mod yaml;
