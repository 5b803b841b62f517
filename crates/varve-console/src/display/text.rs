//! Sizes, durations, counts and bytes as text, on the command line and in output, and suggestions for misspelled names.

use std::fmt::Display;
use std::num::{IntErrorKind, ParseIntError};
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// Units of sizes, in lower case. Units of 1000 and of 1024 are both accepted.
const SIZE_UNITS: &[(&str, u64)] = &[
    ("", 1),
    ("b", 1),
    ("k", 1 << 10),
    ("m", 1 << 20),
    ("g", 1 << 30),
    ("t", 1 << 40),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
];

/// Units of durations, in milliseconds. Case-sensitive: `6M` could mean months, so it is refused, not read as 6 minutes.
const TIME_UNITS: &[(&str, u64)] =
    &[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("w", 604_800_000)];

/// Parses a size in bytes: `4096`, `64KiB`, `10MB`.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let (number, unit) = split_number(text);
    multiply(number, &unit.trim().to_ascii_lowercase(), SIZE_UNITS)
        .ok_or_else(|| "use a number of bytes, or a number with a unit, for example 64KiB or 10GiB".into())
}

/// Parses a duration: `0`, `500ms`, `30s`, `7d`, `1h30m`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let error = || "use a number with a unit (ms, s, m, h, d or w), for example 30s or 7d".to_owned();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut rest = text;
    let mut total_ms: u64 = 0;
    loop {
        let (number, tail) = split_number(rest);
        let unit_len = tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len());
        let part = multiply(number, &tail[..unit_len], TIME_UNITS).ok_or_else(error)?;
        total_ms = total_ms.checked_add(part).ok_or_else(error)?;
        rest = &tail[unit_len..];
        if rest.is_empty() {
            return Ok(Duration::from_millis(total_ms));
        }
    }
}

/// Like [`parse_duration`], and returns milliseconds.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    parse_duration(text).map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Parses a number from 0 to 1.
pub fn parse_ratio(text: &str) -> Result<f64, String> {
    let ratio = text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or_else(|| "use a number from 0 to 1".into())
}

/// Returns a parser for a number of at least `min`. Its errors say what is expected, unlike those of [`str::parse`].
pub fn number_from<T>(min: T) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr<Err = ParseIntError> + PartialOrd + Display + Clone,
{
    move |text: &str| match text.parse::<T>() {
        Ok(number) if number >= min => Ok(number),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Err("the number is too large".into()),
        _ => Err(format!("use a number of at least {min}")),
    }
}

/// Like [`number_from`], for a number in a range.
pub fn number_in<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr<Err = ParseIntError> + PartialOrd + Display + Clone,
{
    move |text: &str| match text.parse::<T>() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(format!("use a number from {} to {}", range.start(), range.end())),
    }
}

/// Formats a size, rounded: `1.2 GiB`.
pub fn human_bytes(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut size = bytes as f64 / 1024.0;
    let mut unit = 0;
    // From 1023.95 on the size would be rounded to 1024.0.
    while size >= 1023.95 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{size:.1} {}", units[unit])
}

/// Formats a duration exactly: `7d`, `1h30m`, `250ms`.
pub fn human_duration(duration: Duration) -> String {
    let mut ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    if ms == 0 {
        return "0s".into();
    }
    let mut text = String::new();
    for (unit, unit_ms) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if ms >= unit_ms {
            text.push_str(&format!("{}{unit}", ms / unit_ms));
            ms %= unit_ms;
        }
    }
    text
}

/// Formats a count: `1,234,567`.
pub fn human_count(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count with its noun: `1 server`, `3 servers`.
pub fn plural(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Formats a count that can be large with its noun: `1 record`, `1,234 records`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", human_count(number), if number == 1 { "" } else { "s" })
}

/// Quotes a word of a command line for a shell, if that is necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_./:,=@%+".contains(&b);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Splits a text after its leading digits.
fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    text.split_at(end)
}

/// Multiplies a number by the value of its unit. `None` if one of them is invalid, or the result is too large.
fn multiply(number: &str, unit: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

/// Bytes written as text with the escapes `\n`, `\r`, `\t`, `\0`, `\\` and `\xHH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EscapedBytes(Vec<u8>);

impl EscapedBytes {
    /// The bytes. They may be empty.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for EscapedBytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bytes = Vec::with_capacity(text.len());
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            if c == '\\' {
                bytes.push(parse_escape(&mut chars)?);
            } else {
                bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        Ok(Self(bytes))
    }
}

/// Parses the characters after a backslash.
fn parse_escape(chars: &mut std::str::Chars<'_>) -> Result<u8, String> {
    match chars.next() {
        Some('n') => Ok(b'\n'),
        Some('r') => Ok(b'\r'),
        Some('t') => Ok(b'\t'),
        Some('0') => Ok(0),
        Some('\\') => Ok(b'\\'),
        Some('x') => {
            let hex: String = chars.by_ref().take(2).filter(char::is_ascii_hexdigit).collect();
            let byte = if hex.len() == 2 { u8::from_str_radix(&hex, 16).ok() } else { None };
            byte.ok_or_else(|| "use two hexadecimal digits after \\x".into())
        }
        _ => Err("use n, r, t, 0, \\ or xHH after \\".into()),
    }
}

/// The known name that is most similar to an unknown one, for "did you mean" hints. `None` if none is similar enough.
pub fn similar_name<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let distance_max = (unknown.chars().count() / 3).clamp(1, 4);
    let unknown = unknown.to_ascii_lowercase();
    let distance_of = |name: &str| {
        let name = name.to_ascii_lowercase();
        let distance = strsim::damerau_levenshtein(&unknown, &name);
        // A common beginning counts as similar: `event` for `events-2026`.
        let has_common_beginning = unknown.len() >= 3
            && name.len() >= 3
            && (name.starts_with(&unknown) || unknown.starts_with(&name));
        if has_common_beginning { distance.min(distance_max) } else { distance }
    };
    let with_distances = known.into_iter().map(|name| (distance_of(name), name));
    let (distance, nearest) = with_distances.min_by_key(|(distance, _)| *distance)?;
    (distance <= distance_max).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for (text, bytes) in
            [("0", 0), ("17", 17), ("64KiB", 65536), ("64kib", 65536), ("2m", 2 << 20), ("10MB", 10_000_000)]
        {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "x", "-1", "1.5GiB", "1 furlong", "99999999999TiB", "KiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_parsed_and_formatted() {
        for (text, ms) in
            [("0", 0), ("250ms", 250), ("30s", 30_000), ("1h30m", 5_400_000), ("7d", 604_800_000)]
        {
            let duration = Duration::from_millis(ms);
            assert_eq!(parse_duration(text), Ok(duration), "{text}");
            if ms > 0 {
                assert_eq!(human_duration(duration), text);
            }
        }
        for text in ["", "5", "-1s", "s", "1y", "6M", "1h 30m", "99999999999999999999s"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn numbers_are_parsed() {
        let positive = number_from(1_u32);
        assert_eq!(positive("4294967295"), Ok(u32::MAX));
        for invalid in ["0", "-1", "x", ""] {
            assert_eq!(positive(invalid), Err("use a number of at least 1".into()), "{invalid}");
        }
        assert_eq!(positive("4294967296"), Err("the number is too large".into()));
        let percent = number_in(1..=100_u8);
        assert_eq!((percent("1"), percent("100")), (Ok(1), Ok(100)));
        for invalid in ["0", "101", "256", "x"] {
            assert_eq!(percent(invalid), Err("use a number from 1 to 100".into()), "{invalid}");
        }
    }

    #[test]
    fn sizes_and_counts_are_formatted() {
        assert_eq!(human_bytes(1023), "1023 B");
        assert_eq!(human_bytes(1024 * 1024 - 1), "1.0 MiB");
        assert_eq!(human_bytes(u64::MAX), "16.0 EiB");
        assert_eq!(human_count(0), "0");
        assert_eq!(human_count(999), "999");
        assert_eq!(human_count(1_234_567), "1,234,567");
        assert_eq!((count(1, "record"), count(1234, "record")), ("1 record".into(), "1,234 records".into()));
    }

    #[test]
    fn escapes_are_parsed() {
        let bytes = |text: &str| text.parse::<EscapedBytes>().map(|escaped| escaped.0);
        assert_eq!(bytes(r"\r\n"), Ok(b"\r\n".to_vec()));
        assert_eq!(bytes(r"\0"), Ok(vec![0]));
        assert_eq!(bytes(r"\x1fü\\"), Ok("\u{1f}ü\\".as_bytes().to_vec()));
        assert_eq!(bytes(""), Ok(vec![]));
        for invalid in ["\\", "\\q", "\\x1", "\\xzz", "\\x+1"] {
            assert!(bytes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(shell_quote("/a/b=c"), "/a/b=c");
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
        assert_eq!(shell_quote(""), "''");
    }

    #[test]
    fn similar_names_are_found() {
        let known = ["data-dir", "rpc-port", "log-level", "node-name"];
        assert_eq!(similar_name("datadir", known), Some("data-dir"));
        assert_eq!(similar_name("data_dir", known), Some("data-dir"));
        assert_eq!(similar_name("prc-port", known), Some("rpc-port"));
        assert_eq!(similar_name("LOG-LEVL", known), Some("log-level"));
        assert_eq!(similar_name("log", known), Some("log-level"));
        assert_eq!(similar_name("quux", known), None);
        assert_eq!(similar_name("", known), None);
    }
}
