//! The pages, one module each, and the table of their addresses.

mod access;
mod groups;
mod latency;
mod overview;
mod produce;
mod records;
mod topic;
mod topics;

use std::time::Duration;

use crate::display::position::{StartPosition, parse_start};
use crate::display::text::human_count;
use hyper::StatusCode;
use maud::{Markup, html};
use varve_api::v1::Topic;
use varve_types::TopicName;

use crate::http::{Answer, Console, Fields, Request};
use crate::transactions::{HeldPartition, describe_transactions};
use crate::view::{Problem, Visible, choice};

/// Rows of a table on one page.
const ROWS_MAX: usize = 100;
/// Entries of a list that are described at the same time.
const CALLS_AT_ONCE: usize = 16;
/// Longest time to describe one entry of a list. It is then listed without details.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Partitions that a form lists.
const PARTITION_CHOICES_MAX: usize = 1000;

/// What a field for a position accepts.
const POSITIONS: &str = "start, end, an offset, a time such as 2026-11-23 14:30, or 1h for the last hour";

/// Finds the page of a request.
pub(crate) async fn answer(console: &Console, request: &Request) -> Result<Answer, Problem> {
    let path: Vec<&str> = request.path.trim_start_matches('/').split('/').collect();
    let query = &request.query;
    if !console.is_private() && !is_public(&path) {
        let message = "This page is not shown here, because everyone who reaches this address can read it";
        return Err(
            Problem::new(StatusCode::FORBIDDEN, message).advice("Start `varve console` on your machine.")
        );
    }
    match (&request.form, path.as_slice()) {
        (None, [""]) => overview::page(console).await,
        (None, ["topics"]) => topics::list(console, query).await,
        (form, ["create-topic"]) => topics::create(console, form.as_ref()).await,
        (None, ["topics", name]) if !console.is_private() => {
            topic::partitions(console, &topic_name(name)?, query).await
        }
        (None, ["topics", name]) => records::list(console, &topic_name(name)?, query).await,
        (None, ["topics", name, "partitions"]) => topic::partitions(console, &topic_name(name)?, query).await,
        (form, ["topics", name, "settings"]) => {
            topic::settings(console, &topic_name(name)?, form.as_ref()).await
        }
        (Some(form), ["topics", name, "delete"]) => topic::delete(console, &topic_name(name)?, form).await,
        (form, ["topics", name, "produce"]) => {
            produce::page(console, &topic_name(name)?, form.as_ref()).await
        }
        (None, ["topics", name, partition, offset]) => {
            let at = (number(partition)?, number(offset)?);
            records::record(console, &topic_name(name)?, at, query).await
        }
        (None, ["topics", name, partition, offset, "value"]) => {
            records::file(console, &topic_name(name)?, (number(partition)?, number(offset)?)).await
        }
        (None, ["groups"]) => groups::list(console, query).await,
        (None, ["group"]) => groups::group(console, query.raw("name")).await,
        (form, ["group", "reset"]) => groups::reset(console, query, form.as_ref()).await,
        (Some(form), ["group", "delete"]) => groups::delete(console, form).await,
        (form, ["latency"]) => latency::page(console, form.as_ref(), query).await,
        (None, ["access"]) => access::page(console, query).await,
        _ => Err(Problem::new(StatusCode::NOT_FOUND, "There is no such page")),
    }
}

/// Whether a page shows neither records nor rights.
fn is_public(path: &[&str]) -> bool {
    let is_topic = matches!(path, ["topics"] | ["topics", _] | ["topics", _, "partitions" | "settings"]);
    is_topic || matches!(path, ["" | "groups" | "group" | "latency"])
}

fn topic_name(name: &str) -> Result<TopicName, Problem> {
    TopicName::new(name).map_err(|error| Problem::invalid(error.to_string()))
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, Problem> {
    text.parse().map_err(|_| Problem::new(StatusCode::NOT_FOUND, "There is no such page"))
}

/// The position in a field of a form, as the command line expects it. In a form, a time needs neither the `@` nor seconds
/// nor a time zone. Its zone is then that in which the pages show times: see [`zone_field`].
fn position_argument(form: &Fields, name: &str) -> String {
    let text = form.get(name);
    if parse_start(text).is_ok() && !text.starts_with('@') {
        return text.to_owned();
    }
    let time = text.trim_start_matches('@').replacen(' ', "T", 1);
    let (local, zone) = match (time.strip_suffix('Z'), form.get("zone")) {
        (Some(local), _) => (local, "Z"),
        (None, "") => (time.as_str(), "Z"),
        (None, zone) => (time.as_str(), zone),
    };
    let completed = ["", "T00:00:00"].map(|missing| format!("@{local}{missing}{zone}"));
    completed.into_iter().find(|time| parse_start(time).is_ok()).unwrap_or_else(|| format!("@{time}"))
}

/// Parses the position in a field of a form.
fn parse_position(form: &Fields, name: &str) -> Result<StartPosition, Problem> {
    parse_start(&position_argument(form, name)).map_err(|_| {
        Problem::invalid(format!("{:?} is not a position", form.get(name)))
            .advice(format!("Use {POSITIONS}."))
    })
}

/// The hidden field `zone` of a form. The script sets it to the browser's offset from UTC at the time in the field
/// `of`. Without the script, all times are in UTC.
fn zone_field(of: &str) -> Markup {
    html! { input type="hidden" name="zone" data-zone-of=(of); }
}

/// A list of a topic's partitions to choose from. Its first option is `none`, which selects no partition.
fn partition_choice(topic: &Topic, selected: &str, none: &str) -> Markup {
    let partitions = topic.partitions.iter().take(PARTITION_CHOICES_MAX);
    let numbers: Vec<String> = partitions.map(|partition| partition.partition.to_string()).collect();
    let numbers = numbers.iter().map(|number| (number.as_str(), number.as_str()));
    let options: Vec<(&str, &str)> = std::iter::once(("", none)).chain(numbers).collect();
    choice("partition", "Partition", selected, &options)
}

/// A number that need not be exact, such as a rate or a lag: with one decimal if it is small.
fn rounded(value: f64) -> String {
    if value > 0.0 && value < 10.0 { format!("{value:.1}") } else { human_count(value.round() as u64) }
}

/// A duration of microseconds to minutes.
fn time(seconds: f64) -> String {
    match seconds {
        s if s <= 0.0 => "0 s".to_owned(),
        s if s < 0.000_995 => format!("{:.0} µs", s * 1e6),
        s if s < 0.0995 => format!("{:.1} ms", s * 1e3),
        s if s < 0.9995 => format!("{:.0} ms", s * 1e3),
        s if s < 99.5 => format!("{s:.1} s"),
        s => format!("{} s", human_count(s.round() as u64)),
    }
}

/// A note about the transactions for which consumers wait; nothing if there are none.
async fn open_transactions(console: &Console, held: Vec<HeldPartition<'_>>) -> Markup {
    let lines = describe_transactions(console.client(), held).await;
    html! {
        @if !lines.is_empty() {
            div .note {
                p { "Consumers get the records behind an open transaction only after it has ended:" }
                ul { @for line in &lines { li { (Visible(line)) } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_not_public() {
        for path in
            [&["topics", "t", "0", "1"][..], &["topics", "t", "produce"], &["access"], &["group", "reset"]]
        {
            assert!(!is_public(path), "{path:?}");
        }
        assert!(is_public(&[""]) && is_public(&["topics", "t", "partitions"]));
    }

    #[test]
    fn times_are_in_the_zone_of_the_page() {
        for (text, zone, argument) in [
            ("2026-12-23 08:10", "", "@2026-12-23T08:10Z"),
            ("2026-12-23 08:10", "+05:45", "@2026-12-23T08:10+05:45"),
            ("2026-12-23T08:10:05.250", "-08:00", "@2026-12-23T08:10:05.250-08:00"),
            ("2026-12-23", "+01:00", "@2026-12-23T00:00:00+01:00"),
            ("2026-12-23 08:10Z", "+01:00", "@2026-12-23T08:10Z"),
            ("2026-12-23 08:10:00+02:00", "+01:00", "@2026-12-23T08:10:00+02:00"),
            ("@1795401793", "+01:00", "@1795401793"),
            ("1h", "+01:00", "1h"),
            ("7", "+01:00", "7"),
        ] {
            let form = Fields::of(&[("from", text), ("zone", zone)]);
            assert_eq!(position_argument(&form, "from"), argument);
            assert!(parse_position(&form, "from").is_ok(), "{text}");
        }
        assert!(parse_position(&Fields::of(&[("from", "2026-12-23 25:00")]), "from").is_err());
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([0.0, 0.25, 9.0, 1234.5].map(rounded), ["0", "0.2", "9.0", "1,235"]);
        let times = [0.0, 0.000_25, 0.000_999, 0.0123, 0.25, 1.25, 1234.0].map(time);
        assert_eq!(times, ["0 s", "250 µs", "1.0 ms", "12.3 ms", "250 ms", "1.2 s", "1,234 s"]);
    }
}
