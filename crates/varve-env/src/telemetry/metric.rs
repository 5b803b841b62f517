//! The definition of a metric.

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A distribution, with the upper bounds of its buckets.
    Histogram(&'static [f64]),
    /// A value that can increase and decrease.
    Gauge,
    /// A gauge with dynamic series: a series exists only while it is reported.
    DynamicGauge,
}

/// A label and its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    /// Its name in OpenTelemetry.
    pub name: &'static str,
    /// Description of its values.
    pub values: &'static str,
}

/// A metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Metric {
    /// Its name in OpenTelemetry.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its unit in UCUM notation.
    pub unit: &'static str,
    /// Its labels.
    pub labels: &'static [Label],
    /// Its description, one sentence.
    pub description: &'static str,
}

impl Metric {
    /// Its name in Prometheus: dots become `_`, and the unit and `_total` for counters are appended.
    #[must_use]
    pub fn prometheus_name(&self) -> String {
        let mut name = self.name.replace('.', "_");
        let unit = match self.unit {
            "s" => "_seconds",
            "By" => "_bytes",
            "1" => "_ratio",
            _ => "",
        };
        name.push_str(unit);
        if self.kind == Kind::Counter {
            name.push_str("_total");
        }
        name
    }

    /// The names of its series in Prometheus.
    #[must_use]
    pub fn prometheus_series(&self) -> Vec<String> {
        let name = self.prometheus_name();
        match self.kind {
            Kind::Histogram(_) => ["_bucket", "_sum", "_count"].map(|part| format!("{name}{part}")).into(),
            _ => vec![name],
        }
    }
}
