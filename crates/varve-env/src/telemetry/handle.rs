//! The handle for instruments and spans.

use crate::telemetry::metric::{Kind, Metric};
use crate::telemetry::span::Spans;
use crate::telemetry::stages::Stages;
use opentelemetry::KeyValue;
use opentelemetry::metrics::{
    BoundUpDownCounter, Counter, Histogram, Meter, MeterProvider, NoopMeterProvider, UpDownCounter,
};
use std::fmt;
use std::sync::Arc;

/// Renders the current metrics.
pub trait Exposition: Send + Sync + fmt::Debug {
    /// All series in Prometheus' text format 0.0.4.
    ///
    /// # Errors
    /// The reason of a failure.
    fn text(&self) -> Result<String, String>;
}

/// A gauge that changes by additions and subtractions.
pub type UpDownGauge = UpDownCounter<i64>;

/// A series of an [`UpDownGauge`].
pub type BoundUpDownGauge = BoundUpDownCounter<i64>;

/// Reports the value of the series with these labels.
pub type Observer<'a> = &'a dyn Fn(f64, &[KeyValue]);

/// Creates instruments for the metrics in the [`catalogue`](crate::telemetry::catalogue). Clones share them.
#[derive(Clone)]
pub struct Telemetry {
    meter: Meter,
    /// Creates trace spans.
    pub spans: Spans,
    /// Records the stages of commits.
    pub stages: Stages,
    exposition: Option<Arc<dyn Exposition>>,
}

impl Telemetry {
    /// Exports nothing, with almost no overhead.
    #[must_use]
    pub fn off() -> Self {
        let meter = NoopMeterProvider::new().meter("varve");
        Self { meter, spans: Spans::off(), stages: Stages::off(), exposition: None }
    }

    /// Records metrics with `meter`, which `exposition` renders, and spans with `spans`.
    #[must_use]
    pub fn new(meter: Meter, spans: Spans, exposition: Arc<dyn Exposition>) -> Self {
        let this = Self { meter, spans: spans.clone(), stages: Stages::off(), exposition: Some(exposition) };
        Self { stages: Stages::new(&this, spans), ..this }
    }

    /// Returns the renderer of the metrics; `None` if nothing is exported.
    #[must_use]
    pub fn exposition(&self) -> Option<Arc<dyn Exposition>> {
        self.exposition.clone()
    }

    /// Creates a counter.
    ///
    /// # Panics
    /// If the metric has another type.
    #[must_use]
    pub fn counter(&self, metric: &Metric) -> Counter<u64> {
        assert_eq!(metric.kind, Kind::Counter, "{} is not a counter", metric.name);
        self.meter
            .u64_counter(metric.name)
            .with_unit(metric.unit)
            .with_description(metric.description)
            .build()
    }

    /// Creates a histogram.
    ///
    /// # Panics
    /// If the metric has another type.
    #[must_use]
    pub fn histogram(&self, metric: &Metric) -> Histogram<f64> {
        let Kind::Histogram(bounds) = metric.kind else { panic!("{} is not a histogram", metric.name) };
        let histogram = self.meter.f64_histogram(metric.name).with_unit(metric.unit);
        histogram.with_description(metric.description).with_boundaries(bounds.to_vec()).build()
    }

    /// Creates a gauge that changes by additions and subtractions.
    ///
    /// # Panics
    /// If the metric has another type.
    #[must_use]
    pub fn gauge(&self, metric: &Metric) -> UpDownGauge {
        assert_eq!(metric.kind, Kind::Gauge, "{} is not a gauge", metric.name);
        let level = self.meter.i64_up_down_counter(metric.name).with_unit(metric.unit);
        level.with_description(metric.description).build()
    }

    /// Calls `callback` whenever the metrics are read. It reports each current series of the metric to the
    /// [`Observer`], and must not block.
    ///
    /// # Panics
    /// If the metric is a histogram.
    pub fn observe(&self, metric: &Metric, callback: impl Fn(Observer<'_>) + Send + Sync + 'static) {
        let name = metric.name;
        let unit = metric.unit;
        let description = metric.description;
        match metric.kind {
            Kind::Histogram(_) => panic!("{name} is a histogram, which cannot be observed"),
            Kind::Counter => drop(
                self.meter
                    .f64_observable_counter(name)
                    .with_unit(unit)
                    .with_description(description)
                    .with_callback(move |observer| callback(&|value, labels| observer.observe(value, labels)))
                    .build(),
            ),
            Kind::Gauge => drop(
                self.meter
                    .f64_observable_gauge(name)
                    .with_unit(unit)
                    .with_description(description)
                    .with_callback(move |observer| callback(&|value, labels| observer.observe(value, labels)))
                    .build(),
            ),
            // The SDK keeps reporting the last value of a gauge, but drops a sum that is no longer reported.
            Kind::DynamicGauge => drop(
                self.meter
                    .f64_observable_up_down_counter(name)
                    .with_unit(unit)
                    .with_description(description)
                    .with_callback(move |observer| callback(&|value, labels| observer.observe(value, labels)))
                    .build(),
            ),
        }
    }
}

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telemetry")
            .field("exported", &self.exposition.is_some())
            .field("spans", &self.spans)
            .finish()
    }
}
