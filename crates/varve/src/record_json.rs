//! Records as JSON, written by `consume -o jsonl` and read by `produce --format json`.
//!
//! Keys, values and header values are text if they are UTF-8 (`"value": "..."`), else base64 (`"value_base64": "..."`).
//! A missing value is `null`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::ser::{SerializeMap, SerializeSeq};
use serde::{Deserialize, Serialize, Serializer};
use varve_client::ProducerRecord;
use varve_types::{Header, HeaderRef, HeadersRef, RecordRef, Timestamp};

use crate::time::{format_time, parse_time};

/// A consumed record.
pub(crate) struct ConsumedRecord<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: u32,
    /// Append time in milliseconds since 1970.
    pub(crate) append_time_ms: i64,
    pub(crate) record: RecordRef<'a>,
}

impl Serialize for ConsumedRecord<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("topic", self.topic)?;
        map.serialize_entry("partition", &self.partition)?;
        map.serialize_entry("offset", &self.record.offset.get())?;
        map.serialize_entry("create_time", &format_time(self.record.timestamp.get()))?;
        map.serialize_entry("append_time", &format_time(self.append_time_ms))?;
        serialize_bytes(&mut map, ["key", "key_base64"], self.record.key)?;
        serialize_bytes(&mut map, ["value", "value_base64"], self.record.value)?;
        map.serialize_entry("headers", &JsonHeaders(self.record.headers))?;
        map.end()
    }
}

struct JsonHeaders<'a>(HeadersRef<'a>);

impl Serialize for JsonHeaders<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut seq = serializer.serialize_seq(Some(self.0.len()))?;
        for header in self.0.iter() {
            seq.serialize_element(&JsonHeader(header))?;
        }
        seq.end()
    }
}

struct JsonHeader<'a>(HeaderRef<'a>);

impl Serialize for JsonHeader<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(2))?;
        map.serialize_entry("name", self.0.name)?;
        serialize_bytes(&mut map, ["value", "value_base64"], self.0.value)?;
        map.end()
    }
}

/// Adds a field with one of two names: the first one for text and missing values, the second one for base64.
fn serialize_bytes<M: SerializeMap>(
    map: &mut M,
    [text_name, base64_name]: [&str; 2],
    bytes: Option<&[u8]>,
) -> Result<(), M::Error> {
    let Some(bytes) = bytes else { return map.serialize_entry(text_name, &()) };
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(text_name, text),
        Err(_) => map.serialize_entry(base64_name, &STANDARD.encode(bytes)),
    }
}

/// Parses a record. The fields `topic`, `partition`, `offset` and `append_time` are ignored, so that consumed records
/// can be produced to another topic.
///
/// # Errors
/// If the text is not a JSON object, has an unknown field, or has no value.
pub(crate) fn parse_record(json: &[u8]) -> Result<ProducerRecord, String> {
    // Serde would also accept an array with the values of the fields.
    if json.trim_ascii_start().first().is_some_and(|first| *first != b'{') {
        return Err(
            "it is not a JSON object; use {\"value\": \"...\"}, or --format line for plain text".into()
        );
    }
    let parsed: InputRecord = serde_json::from_slice(json).map_err(|error| message(&error))?;
    if parsed.value.is_none() && parsed.value_base64.is_none() {
        return Err(
            "it has neither \"value\" nor \"value_base64\"; use \"value\": null for a record without a value"
                .into(),
        );
    }
    let value = bytes_of("value", parsed.value, parsed.value_base64)?;
    let key = bytes_of("key", parsed.key, parsed.key_base64)?;
    let headers = parsed.headers.into_iter().map(header).collect::<Result<_, _>>()?;
    let time = parsed.create_time.map(|time| parse_create_time(&time)).transpose()?;
    let mut record = ProducerRecord::default();
    record.key = key;
    record.value = value;
    record.headers = headers;
    record.create_time = time.map(Timestamp::new);
    Ok(record)
}

/// Parses a time as [`format_time`] writes it. Before the year 0 and after 9999, that is a number of milliseconds. Such
/// times exist, because some clients send microseconds.
fn parse_create_time(text: &str) -> Result<i64, String> {
    match text.parse::<i64>() {
        Ok(ms) if format_time(ms) == text => Ok(ms),
        _ => parse_time(text),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a record as a JSON object")]
struct InputRecord {
    #[serde(default, deserialize_with = "present")]
    key: Option<Option<String>>,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    value_base64: Option<String>,
    #[serde(default, deserialize_with = "header_list")]
    headers: Vec<InputHeader>,
    create_time: Option<String>,
    #[serde(rename = "append_time")]
    _append_time: Option<IgnoredAny>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "partition")]
    _partition: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header as a JSON object")]
struct InputHeader {
    name: String,
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    value_base64: Option<String>,
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// Reads headers in the shape in which [`JsonHeaders`] writes them: a list, because they have an order, and names can
/// repeat. Each error shows this shape.
fn header_list<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<InputHeader>, D::Error> {
    const SHAPE: &str = r#""headers": [{"name": "...", "value": "..."}]"#;
    Vec::deserialize(deserializer).map_err(|error| serde::de::Error::custom(format!("use {SHAPE}: {error}")))
}

fn header(header: InputHeader) -> Result<Header, String> {
    let value = bytes_of("value", header.value, header.value_base64)?;
    Ok(Header { name: header.name, value })
}

fn bytes_of(
    name: &str,
    text: Option<Option<String>>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text.flatten(), base64) {
        (Some(_), Some(_)) => Err(format!("it has both \"{name}\" and \"{name}_base64\"")),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => {
            let bytes = STANDARD.decode(base64).map_err(|error| format!("\"{name}_base64\": {error}"))?;
            Ok(Some(bytes.into()))
        }
        (None, None) => Ok(None),
    }
}

/// The message of serde without its line number, which is always 1.
fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let place = format!(" at line {} column {}", error.line(), error.column());
    format!("{} (column {})", text.strip_suffix(&place).unwrap_or(&text), error.column())
}

#[cfg(test)]
mod tests {
    use varve_types::{BatchBuilder, Compression, Limits};

    use super::*;

    fn through_json(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[HeaderRef<'_>],
    ) -> (String, ProducerRecord) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(Timestamp::new(1500), key, value, headers).expect("it fits");
        let records = builder.build().expect("one record").records(&Limits::default()).expect("good");
        let record = records.iter().next().expect("one").expect("good");
        let consumed = ConsumedRecord { topic: "t", partition: 3, append_time_ms: 2000, record };
        let json = serde_json::to_string(&consumed).expect("plain");
        let parsed = parse_record(json.as_bytes()).expect(&json);
        (json, parsed)
    }

    #[test]
    fn consumed_records_can_be_produced() {
        let headers = [
            HeaderRef { name: "a", value: Some(b"1") },
            HeaderRef { name: "a", value: Some(b"\xff") },
            HeaderRef { name: "b", value: None },
        ];
        let (json, record) = through_json(Some(b"k"), Some(b"v\n\"\xc3\xbc"), &headers);
        assert_eq!(
            json,
            "{\"topic\":\"t\",\"partition\":3,\"offset\":0,\"create_time\":\"1970-01-01T00:00:01.500Z\",\
             \"append_time\":\"1970-01-01T00:00:02.000Z\",\"key\":\"k\",\"value\":\"v\\n\\\"ü\",\"headers\":[\
             {\"name\":\"a\",\"value\":\"1\"},{\"name\":\"a\",\"value_base64\":\"/w==\"},{\"name\":\"b\",\"value\":null}]}"
        );
        assert_eq!(record.key.as_deref(), Some(&b"k"[..]));
        assert_eq!(record.value.as_deref(), Some(&b"v\n\"\xc3\xbc"[..]));
        assert_eq!(record.create_time, Some(Timestamp::new(1500)));
        let read: Vec<_> = record.headers.iter().map(|h| (h.name.as_str(), h.value.as_deref())).collect();
        assert_eq!(read, headers.map(|h| (h.name, h.value)));

        let (_, record) = through_json(None, Some(b"\xff\x00"), &[]);
        assert_eq!((record.key, record.value.as_deref()), (None, Some(&b"\xff\x00"[..])));
        let (_, record) = through_json(Some(b""), None, &[]);
        assert_eq!((record.key.as_deref(), record.value), (Some(&b""[..]), None));
    }

    #[test]
    fn create_times_beyond_the_calendar_are_preserved() {
        for ms in [
            1_795_401_793_500,
            1_795_401_793_500_000,
            -100_000_000_000_000,
            -1_000_000_000_000_000,
            i64::MIN,
            i64::MAX,
        ] {
            let json = format!("{{\"value\": null, \"create_time\": \"{}\"}}", format_time(ms));
            assert_eq!(parse_record(json.as_bytes()).expect(&json).create_time, Some(Timestamp::new(ms)));
        }
    }

    #[test]
    fn errors_about_headers_show_their_shape() {
        for headers in [r#"{"a": "1"}"#, r#"[{"a": "1"}]"#, r#"[{"key": "a", "value": "1"}]"#, r#"["a=1"]"#] {
            let error =
                parse_record(format!(r#"{{"value": "x", "headers": {headers}}}"#).as_bytes()).unwrap_err();
            assert!(error.starts_with(r#"use "headers": [{"name": "...", "value": "..."}]: "#), "{error}");
            assert!(!error.contains("line"), "{error}");
        }
    }

    #[test]
    fn invalid_records_are_refused() {
        for (json, expected) in [
            ("{}", "neither \"value\" nor"),
            ("{\"vlaue\": \"x\"}", "unknown field `vlaue`"),
            ("{\"value\": 5}", "expected a string"),
            ("{\"value\": \"x\", \"value_base64\": \"\"}", "both"),
            ("{\"value_base64\": \"?\"}", "value_base64"),
            ("{\"value\": \"x\", \"create_time\": \"soon\"}", "use a time"),
            ("{\"value\": \"x\"} y", "trailing"),
            ("[1]", "not a JSON object"),
            (" \"text\"", "not a JSON object"),
            ("5", "not a JSON object"),
            ("{\"value\": \"x\", \"headers\": [5]}", "expected a header as a JSON object"),
            ("", "EOF"),
        ] {
            let error = parse_record(json.as_bytes()).expect_err(json);
            assert!(error.contains(expected), "{json}: {error}");
        }
    }
}
