//! Times on the command line and in output: RFC 3339, or seconds or milliseconds since 1970.
//!
//! In the program, a time is a number of milliseconds since 1970 (UTC).

use std::time::{SystemTime, UNIX_EPOCH};

use time::format_description::StaticFormatDescription;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Date, OffsetDateTime};

/// Numbers from here on are milliseconds, smaller ones seconds. In seconds this is the year 5138, in milliseconds 1973.
const UNIX_MS_MIN: f64 = 1e11;
/// The end of the year 9999, the last one in RFC 3339.
const TIME_MS_MAX: i64 = 253_402_300_799_999;

const DATE: StaticFormatDescription = format_description!("[year]-[month]-[day]");
const TIME: StaticFormatDescription =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// Parses `2026-11-23T02:43:13.5Z` (also without seconds, or with an offset such as `+01:00`), `2026-11-23` (midnight
/// UTC), seconds since 1970 such as `1795401793.5`, or milliseconds since 1970 such as `1795401793500`.
pub fn parse_time(text: &str) -> Result<i64, String> {
    let is_date = text.contains('-') && !text.starts_with('-');
    let parsed = if is_date { rfc3339(text) } else { unix_time(text) };
    parsed.filter(|ms| *ms <= TIME_MS_MAX).ok_or_else(|| {
        "use a time such as 2026-11-23T02:43:13Z or 2026-11-23, or seconds or milliseconds since 1970".into()
    })
}

/// Formats a time as `2026-11-23T02:43:13.500Z`. A time that has no such form stays a number.
pub fn format_time(unix_ms: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok();
    // RFC 3339 has no negative years.
    let time = time.filter(|time| time.year() >= 0);
    time.and_then(|time| time.format(TIME).ok()).unwrap_or_else(|| unix_ms.to_string())
}

/// The current time.
#[must_use]
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

fn rfc3339(text: &str) -> Option<i64> {
    // RFC 3339 requires seconds.
    let text = &match text.split_at_checked("2026-11-23T02:43".len()) {
        Some((minutes, zone)) if zone.starts_with(['Z', '+', '-']) => format!("{minutes}:00{zone}"),
        _ => text.to_owned(),
    };
    let time = match Date::parse(text, DATE) {
        Ok(date) => date.midnight().assume_utc(),
        Err(_) => OffsetDateTime::parse(text, &Rfc3339).ok()?,
    };
    i64::try_from(time.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

fn unix_time(text: &str) -> Option<i64> {
    // `f64` also parses `inf` and `1e9`.
    if !text.bytes().all(|b| b.is_ascii_digit() || matches!(b, b'.' | b'-')) {
        return None;
    }
    let number: f64 = text.parse().ok()?;
    let ms = if number >= UNIX_MS_MIN { number } else { number * 1000.0 };
    Some(ms as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-01", 0),
            ("2000-02-29T12:00:00.25Z", 951_825_600_250),
            ("2026-11-23T02:43:13Z", 1_795_401_793_000),
            ("2026-11-23 03:43:13+01:00", 1_795_401_793_000),
            ("1969-12-31T23:59:59.999Z", -1),
            ("1795401793", 1_795_401_793_000),
            ("1795401793.5", 1_795_401_793_500),
            ("1795401793500", 1_795_401_793_500),
            ("99999999999", 99_999_999_999_000),
            ("-1", -1000),
        ] {
            assert_eq!(parse_time(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "now",
            "inf",
            "1e9",
            "2026-13-01",
            "2026-02-29",
            "2026-1-1",
            "2026-11-23T",
            "2026-11-23T24:00:00Z",
            "2026-11-23T02:43:13",
            "2026-11-23T02:43:13.Z",
            "2026-11-23T02:60:00Z",
            "1.5.5",
            "99999999999999999999",
            // Microseconds.
            "1795401793000000",
            "é-1-1",
            "2026-11-23é",
        ] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_number_can_be_formatted() {
        assert_eq!(format_time(1_795_401_793_500), "2026-11-23T02:43:13.500Z");
        assert_eq!(parse_time(&format_time(-12_345)), Ok(-12_345));
        assert_eq!(format_time(i64::MAX), i64::MAX.to_string());
        assert_eq!(format_time(i64::MIN), i64::MIN.to_string());
    }
}
