//! Tests that the files for operators (`deploy/`, `docs/alerts.md`) use existing metrics.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod dashboard;
mod files;
mod known;
mod promql;
mod rules;
mod yaml;
