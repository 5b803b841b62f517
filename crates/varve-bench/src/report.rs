//! The table of results.

use crate::statistics::quantile;
use std::fmt;
use std::time::Duration;

/// A result, optionally with the limit of the machine.
#[derive(Debug, Default)]
struct Row {
    name: String,
    figure: String,
    p99: String,
    limit: String,
    ratio: Option<Ratio>,
}

/// The ratio of a result to its limit.
#[derive(Clone, Copy, Debug)]
enum Ratio {
    Valid(f64),
    /// Other programs have disturbed the measurement of the limit.
    Invalid,
}

/// All results.
#[derive(Debug, Default)]
pub(crate) struct Report(Vec<Row>);

/// The minimum duration of an operation, measured without Varve.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limit {
    median: Duration,
    disturbed: bool,
}

/// If the median is more than this many times the 10th percentile, other programs have disturbed the measurement.
const DISTURBED_RATIO: u32 = 3;

impl Limit {
    /// Returns the median of the samples.
    pub(crate) fn of(samples: &mut [Duration]) -> Self {
        let undisturbed = quantile(samples, 10);
        let median = quantile(samples, 50);
        Self { median, disturbed: median > undisturbed * DISTURBED_RATIO }
    }

    /// Returns the limit of two operations, one after the other.
    pub(crate) fn and(self, other: Self) -> Self {
        Self { median: self.median + other.median, disturbed: self.disturbed || other.disturbed }
    }

    /// A result cannot be faster than its limit. If it is, the limit is wrong.
    fn ratio(self, median: Duration) -> Ratio {
        if self.disturbed || median < self.median {
            return Ratio::Invalid;
        }
        Ratio::Valid(median.as_secs_f64() / self.median.as_secs_f64())
    }
}

impl Report {
    /// Adds the latencies of single operations.
    pub(crate) fn latencies(&mut self, name: &str, samples: &mut [Duration], limit: Option<Limit>) {
        let median = quantile(samples, 50);
        self.0.push(Row {
            name: name.to_owned(),
            figure: micros(median),
            p99: micros(quantile(samples, 99)),
            limit: limit.map_or_else(String::new, |limit| micros(limit.median)),
            ratio: limit.map(|limit| limit.ratio(median)),
        });
    }

    /// Adds a rate.
    pub(crate) fn rate(&mut self, name: &str, rate: f64, unit: &str, limit: Option<f64>) {
        self.0.push(Row {
            name: name.to_owned(),
            figure: format!("{} {unit}", thousands(rate)),
            limit: limit.map_or_else(String::new, |limit| format!("{} {unit}", thousands(limit))),
            ratio: limit.map(|limit| Ratio::Valid(rate / limit)),
            ..Row::default()
        });
    }

    /// Adds a result without a limit.
    pub(crate) fn value(&mut self, name: &str, figure: String) {
        self.0.push(Row { name: name.to_owned(), figure, ..Row::default() });
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| measurement | median | p99 | limit | ratio |\n|---|---:|---:|---:|---:|")?;
        for Row { name, figure, p99, limit, ratio } in &self.0 {
            let ratio = match ratio {
                None => String::new(),
                Some(Ratio::Valid(ratio)) => format!("{ratio:.2}"),
                Some(Ratio::Invalid) => "invalid".to_owned(),
            };
            writeln!(f, "| {name} | {figure} | {p99} | {limit} | {ratio} |")?;
        }
        if self.0.iter().any(|row| matches!(row.ratio, Some(Ratio::Invalid))) {
            writeln!(
                f,
                "\ninvalid: other programs have disturbed the measurement of the limit; see the README"
            )?;
        }
        Ok(())
    }
}

fn micros(time: Duration) -> String {
    format!("{} µs", time.as_micros())
}

/// Formats a size.
pub(crate) fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

/// Formats a time in seconds.
pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// Returns the load averages of the machine over 1, 5 and 15 minutes.
pub(crate) fn load_average() -> std::io::Result<String> {
    let load = std::fs::read_to_string("/proc/loadavg")?;
    Ok(load.split(' ').take(3).collect::<Vec<_>>().join(" "))
}

/// Formats a number with thousands separators.
pub(crate) fn thousands(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!([thousands(7.0), thousands(1_000.4), thousands(1_234_567.0)], ["7", "1,000", "1,234,567"]);
    }

    #[test]
    fn a_row_has_median_p99_and_ratio() {
        let mut report = Report::default();
        let mut samples: Vec<_> = (1..=100).map(Duration::from_micros).collect();
        report.latencies("calls", &mut samples, Some(limit(&[25; 9])));
        let text = report.to_string();
        assert!(text.ends_with("| calls | 50 µs | 99 µs | 25 µs | 2.00 |\n"), "{text}");
    }

    #[test]
    fn a_disturbed_limit_gives_no_ratio() {
        let latency = Duration::from_micros(50);
        assert!(matches!(limit(&[25; 9]).ratio(latency), Ratio::Valid(ratio) if ratio == 2.0));
        // Faster than the limit, and limits that other programs have disturbed.
        assert!(matches!(limit(&[51; 9]).ratio(latency), Ratio::Invalid));
        assert!(matches!(limit(&[5, 5, 20, 20, 20, 20, 20, 20, 20]).ratio(latency), Ratio::Invalid));
        assert!(matches!(limit(&[5, 20, 20]).and(limit(&[1])).ratio(latency), Ratio::Invalid));
    }

    fn limit(micros: &[u64]) -> Limit {
        let mut samples: Vec<_> = micros.iter().copied().map(Duration::from_micros).collect();
        Limit::of(&mut samples)
    }
}
