//! Tests that the checker finds every injected anomaly, and reports no others.

mod anomalies;
mod compaction;
mod generated;
mod transactions;
