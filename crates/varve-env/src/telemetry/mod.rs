//! Metrics and traces.
//!
//! - [`catalogue`]: the table of all metrics, from which `docs/metrics.md` is generated.
//! - [`Telemetry`]: the handle that creates instruments for the metrics in the table.
//! - [`TraceContext`], [`Spans`]: distributed tracing.
//! - [`Stages`]: the duration of each stage of a commit, as a metric and as spans.
//!
//! This module uses only the OpenTelemetry API, and must not depend on an exporter; `varve-server` provides
//! one. Without an exporter ([`Telemetry::off`]), calls have almost no overhead.
//!
//! A value with labels costs a lookup of its series. Code that runs for each request or record binds the labels
//! once, with [`Counter::bind`] and the like. It does so at the first value, in a [`OnceLock`](std::sync::OnceLock),
//! because a bound series is exported even if it has no value yet.

pub mod catalogue;
mod context;
#[cfg(test)]
mod docs;
mod handle;
mod metric;
mod span;
mod stages;

pub use context::TraceContext;
pub use handle::{BoundUpDownGauge, Exposition, Observer, Telemetry, UpDownGauge};
pub use metric::{Kind, Label, Metric};
pub use opentelemetry::KeyValue;
pub use opentelemetry::metrics::{BoundCounter, BoundHistogram, Counter, Histogram};
pub use span::{Span, SpanKind, SpanRecord, SpanSink, Spans};
pub use stages::{CommitTimes, Stage, StageTotal, Stages, TracedStage};
