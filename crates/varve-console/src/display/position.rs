//! The positions of `--from` and `--until`.

use std::time::Duration;

use varve_client::ReadFrom;
use varve_types::{Offset, Timestamp};

use crate::display::text::parse_duration;
use crate::display::time::parse_time;

/// Where to start reading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartPosition {
    /// At the first record.
    Start,
    /// After the last record.
    End,
    /// At this offset.
    Offset(u64),
    /// This many offsets before the end.
    Last(u64),
    /// At the first record appended at or after this time.
    Time(TimePosition),
}

impl StartPosition {
    /// Converts the position for the client. `now_ms` is the time to which durations refer.
    #[must_use]
    pub fn read_from(self, now_ms: i64) -> ReadFrom {
        match self {
            Self::Start => ReadFrom::Start,
            Self::End => ReadFrom::End,
            Self::Offset(offset) => ReadFrom::Offset(to_offset(offset)),
            Self::Last(records) => ReadFrom::Last(records),
            Self::Time(time) => ReadFrom::Time(Timestamp::new(time.unix_ms(now_ms))),
        }
    }
}

/// Converts an offset that a user has typed. Too large ones become the maximum.
#[must_use]
pub fn to_offset(offset: u64) -> Offset {
    Offset::new(offset.min(Offset::MAX.get()))
}

/// Where to stop reading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndPosition {
    /// At the end that the partition has when reading starts.
    End,
    /// Before this offset.
    Offset(u64),
    /// Before the first record appended at or after this time.
    Time(TimePosition),
}

/// A point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimePosition {
    /// Milliseconds since 1970.
    At(i64),
    /// This long ago.
    Ago(Duration),
}

impl TimePosition {
    /// Converts to milliseconds since 1970. `now_ms` is the current time.
    pub fn unix_ms(self, now_ms: i64) -> i64 {
        match self {
            Self::At(ms) => ms,
            Self::Ago(ago) => now_ms.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)),
        }
    }
}

/// Parses `start`, `end`, `7`, `-5`, `@2026-11-23T02:43:13Z`, `@1795401793` or `1h`. `-1h` is the same as `1h`.
pub fn parse_start(text: &str) -> Result<StartPosition, String> {
    match text {
        "start" => return Ok(StartPosition::Start),
        "end" => return Ok(StartPosition::End),
        _ => {}
    }
    if let Some(rest) = text.strip_prefix('-') {
        if is_digits(rest)
            && let Ok(records) = rest.parse()
        {
            return Ok(StartPosition::Last(records));
        }
        return match parse_duration(rest) {
            Ok(ago) => Ok(StartPosition::Time(TimePosition::Ago(ago))),
            Err(_) => Err("use a number of records after -, or a duration such as 1h".into()),
        };
    }
    match parse_point(text, "use start, end, an offset, -N, @TIME, or a duration such as 1h")? {
        Point::Offset(offset) => Ok(StartPosition::Offset(offset)),
        Point::Time(time) => Ok(StartPosition::Time(time)),
    }
}

/// Parses `end`, `7`, `@2026-11-23T02:43:13Z`, `@1795401793` or `1h`.
pub fn parse_end(text: &str) -> Result<EndPosition, String> {
    if text == "end" {
        return Ok(EndPosition::End);
    }
    match parse_point(text, "use end, an offset, @TIME, or a duration such as 1h")? {
        Point::Offset(offset) => Ok(EndPosition::Offset(offset)),
        Point::Time(time) => Ok(EndPosition::Time(time)),
    }
}

/// Parses `2026-11-23T02:43Z`, `1795401793`, either of them after `@`, or `-1h`. `1h` is the same as `-1h`.
pub fn parse_time_position(text: &str) -> Result<TimePosition, String> {
    let has_unit = text.ends_with(|last: char| last.is_ascii_lowercase());
    let parsed = match text.strip_prefix('-') {
        Some(ago) => parse_duration(ago).map(TimePosition::Ago),
        None if has_unit => parse_duration(text).map(TimePosition::Ago),
        None => parse_time(text.strip_prefix('@').unwrap_or(text)).map(TimePosition::At),
    };
    parsed
        .map_err(|_| "use a time with its zone, such as 2026-12-01T12:00Z, or a duration such as -1d".into())
}

/// A position that both `--from` and `--until` accept.
enum Point {
    Offset(u64),
    Time(TimePosition),
}

fn parse_point(text: &str, expected: &str) -> Result<Point, String> {
    if let Some(time) = text.strip_prefix('@') {
        return parse_time(time).map(|ms| Point::Time(TimePosition::At(ms)));
    }
    if is_digits(text) {
        return text.parse().map(Point::Offset).map_err(|_| "the offset is too large".into());
    }
    parse_duration(text).map(|ago| Point::Time(TimePosition::Ago(ago))).map_err(|_| expected.to_owned())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        for text in ["1970-01-01T00:01Z", "@1970-01-01T01:01+01:00", "60"] {
            assert_eq!(parse_time_position(text), Ok(TimePosition::At(60_000)), "{text}");
        }
        for text in ["-1m", "1m"] {
            assert_eq!(parse_time_position(text), Ok(TimePosition::Ago(Duration::from_secs(60))), "{text}");
        }
        for text in ["", "yesterday", "--yes", "2026-12-01T12:00"] {
            assert!(parse_time_position(text).is_err(), "{text}");
        }
    }

    #[test]
    fn positions_are_parsed() {
        for (text, position) in [
            ("start", StartPosition::Start),
            ("end", StartPosition::End),
            ("0", StartPosition::Offset(0)),
            ("17", StartPosition::Offset(17)),
            ("-5", StartPosition::Last(5)),
            ("-0", StartPosition::Last(0)),
            ("@1970-01-01", StartPosition::Time(TimePosition::At(0))),
            ("@-1.5", StartPosition::Time(TimePosition::At(-1500))),
            ("1h", StartPosition::Time(TimePosition::Ago(Duration::from_secs(3600)))),
            ("-1h", StartPosition::Time(TimePosition::Ago(Duration::from_secs(3600)))),
        ] {
            assert_eq!(parse_start(text), Ok(position), "{text}");
        }
        assert_eq!(parse_end("17"), Ok(EndPosition::Offset(17)));
        assert_eq!(parse_end("end"), Ok(EndPosition::End));
        assert_eq!(TimePosition::Ago(Duration::from_secs(1)).unix_ms(1500), 500);
    }

    #[test]
    fn invalid_positions_are_refused() {
        for text in ["", "-", "--5", "-1x", "-+5", "+5", "first", "@", "@soon", "1x", "99999999999999999999"]
        {
            assert!(parse_start(text).is_err(), "{text}");
        }
        for text in ["start", "-5"] {
            assert!(parse_end(text).is_err(), "{text}");
        }
    }
}
