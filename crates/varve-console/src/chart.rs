//! Line charts as SVG, which scale with the page. A table below each chart has its values. The script shows those under
//! the pointer.

use std::time::Duration;

use crate::display::text::human_duration;
use maud::{Markup, html};

use crate::view::or_dash;

/// The lengths of the time axis, in seconds. The shortest one that has room for all points is used.
const SPANS: [(f64, &str); 5] = [
    (60.0, "1 minute ago"),
    (300.0, "5 minutes ago"),
    (900.0, "15 minutes ago"),
    (1800.0, "30 minutes ago"),
    (3600.0, "1 hour ago"),
];
/// Points that are further apart are not connected, because nothing was measured in between.
const GAP_S: f64 = 30.0;
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 100.0;

/// Values over time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Series {
    /// The name of the values, for example `produced`.
    pub(crate) name: &'static str,
    /// Seconds before now, and the value if there is one. The oldest comes first.
    pub(crate) points: Vec<(f64, Option<f64>)>,
}

/// A chart with one or two series, whose points have the same times. `format` writes a value with its unit.
pub(crate) fn chart(title: &str, series: &[Series], format: fn(f64) -> String) -> Markup {
    let points = || series.iter().flat_map(|series| &series.points);
    let oldest = points().map(|(age, _)| *age).fold(0.0, f64::max);
    let (span_s, begin) = SPANS.into_iter().find(|(span_s, _)| *span_s >= oldest).unwrap_or(SPANS[4]);
    let top = round_up(points().filter_map(|(_, value)| *value).fold(0.0, f64::max));
    let format_value = |value: Option<f64>| or_dash(value, format);
    html! {
        figure .card {
            figcaption {
                h2 { (title) }
                @for (at, line) in series.iter().enumerate() {
                    span .key.second[at > 0] { (line.name) " " b { (format_value(latest(&line.points))) } }
                }
            }
            @if points().any(|(_, value)| value.is_some()) {
                div .plot data-span=(span_s) aria-hidden="true" {
                    svg viewBox="0 0 300 100" preserveAspectRatio="none" {
                        path .grid d="M0 0H300M0 50H300" {}
                        path .cursor d="" {}
                        @for (at, line) in series.iter().enumerate() {
                            @let (path, dots) = paths(&line.points, span_s, top);
                            path .series.second[at > 0] d=(path) {}
                            path .dots.second[at > 0] d=(dots) {}
                        }
                    }
                    // The scale ends at a round number: `20 ms` instead of `20.0 ms`.
                    div .scale { span { (format(top).replacen(".0", "", 1)) } span { "0" } }
                    div .times { span { (begin) } span .at {} span { "now" } }
                }
                (table(title, series, format_value))
            } @else if points().next().is_some() {
                p .muted { "There were no values in the last hour." }
            } @else {
                p .muted { "The servers have just started. The chart begins in a few seconds." }
            }
        }
    }
}

/// The values of a chart, the newest first.
fn table(title: &str, series: &[Series], format_value: impl Fn(Option<f64>) -> String) -> Markup {
    let times = series.first().map_or(&[][..], |first| first.points.as_slice());
    html! {
        details .values {
            summary { "Values" span .hidden { " of the chart " (title) } }
            div tabindex="0" role="group" aria-label=(title) {
                table {
                    thead {
                        tr {
                            th scope="col" { "Time" }
                            @for line in series { th scope="col" .number { (line.name) } }
                        }
                    }
                    tbody {
                        @for (at, (age, _)) in times.iter().enumerate().rev() {
                            tr data-age=(format!("{age:.1}")) {
                                th scope="row" { @if *age < 0.5 { "now" } @else { (human_duration(Duration::from_secs(*age as u64))) " ago" } }
                                @for line in series {
                                    td .number { (format_value(line.points.get(at).and_then(|(_, value)| *value))) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The newest value, unless it is old.
fn latest(points: &[(f64, Option<f64>)]) -> Option<f64> {
    points.iter().rev().take_while(|(age, _)| *age <= GAP_S).find_map(|(_, value)| *value)
}

/// The lines of a series, and the dots: points without a near neighbour.
fn paths(points: &[(f64, Option<f64>)], span_s: f64, top: f64) -> (String, String) {
    let known: Vec<(f64, f64)> = points.iter().filter_map(|(age, value)| Some((*age, (*value)?))).collect();
    let place = |(age, value): &(f64, f64)| {
        format!("{:.1} {:.1}", WIDTH * (1.0 - age / span_s), HEIGHT * (1.0 - value / top))
    };
    let mut lines = String::new();
    let mut dots = String::new();
    for run in known.chunk_by(|(earlier, _), (later, _)| earlier - later <= GAP_S) {
        let places: Vec<String> = run.iter().map(place).collect();
        match places.as_slice() {
            // A line of length 0 is drawn as a dot, because its ends are round.
            [dot] => dots.push_str(&format!("M{dot}h0")),
            several => lines.push_str(&format!("M{}", several.join("L"))),
        }
    }
    (lines, dots)
}

/// The next number with a first digit of 1, 2 or 5.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 || !value.is_finite() {
        return 1.0;
    }
    let power = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= value).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_end_at_a_round_number() {
        for (value, top) in
            [(0.0, 1.0), (1.0, 1.0), (1.1, 2.0), (430.0, 500.0), (501.0, 1000.0), (0.003, 0.005)]
        {
            assert!((round_up(value) - top).abs() < 1e-9, "{value}");
        }
    }

    #[test]
    fn lines_bridge_short_gaps_only() {
        let points =
            [(300.0, Some(0.0)), (285.0, None), (270.0, Some(1.0)), (150.0, Some(1.0)), (0.0, Some(2.0))];
        let (lines, dots) = paths(&points, 300.0, 2.0);
        assert_eq!(lines, "M0.0 100.0L30.0 50.0");
        assert_eq!(dots, "M150.0 50.0h0M300.0 0.0h0");
    }

    #[test]
    fn charts_show_their_values() {
        let series = |points: &[(f64, Option<f64>)]| Series { name: "median", points: points.to_vec() };
        let shown = |points: &[(f64, Option<f64>)]| {
            chart("Latency", &[series(points)], |value| format!("{value:.1} s")).into_string()
        };
        let recent = shown(&[(50.0, Some(0.5)), (10.0, Some(2.0)), (0.0, None)]);
        for part in ["median <b>2.0 s</b>", "1 minute ago", "<span>2 s</span>", "50s ago", "0.5 s"] {
            assert!(recent.contains(part), "{part}: {recent}");
        }
        let old = shown(&[(200.0, Some(0.5)), (0.0, None)]);
        assert!(old.contains("median <b>–</b>") && old.contains("5 minutes ago"), "{old}");
        assert!(shown(&[(0.0, None)]).contains("no values"));
        assert!(shown(&[]).contains("just started"));
    }
}
