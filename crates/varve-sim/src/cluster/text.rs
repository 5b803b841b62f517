//! The records of a run. The value of an append determines the whole record, so that any modification is detected.

use crate::check::Update;
use varve_client::ProducerRecord;
use varve_client::types::RecordRef;
use varve_client::unstable::api::v1;

/// The header that contains the value. A deletion has no other place for it.
const HEADER: &str = "value";
/// The number of keys that are in use at a time.
const KEYS: u64 = 32;
/// After this many values, one key is replaced by a new one. The last record of the old key must then survive all
/// further compactions, or expire if it is a deletion.
const VALUES_PER_KEY: u64 = 64;
/// One of this many records is a deletion.
const DELETIONS_ONE_IN: u64 = 6;
/// The approximate size of a record without its key and text, in a batch of its own.
pub(super) const OVERHEAD_BYTES: u64 = 100;
/// A value that is never appended, so that the checker reports it.
pub(super) const INVALID: u64 = u64::MAX;

/// The key of a value, and whether its record is a deletion.
pub(super) fn update_of(value: u64) -> Update {
    let mixed = value.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    let is_deletion = (mixed / KEYS).is_multiple_of(DELETIONS_ONE_IN);
    Update { key: value / VALUES_PER_KEY + mixed % KEYS, is_deletion }
}

/// The key and the text of a value's record. The length varies, so that batches and frames differ.
fn content_of(value: u64) -> (String, Option<String>) {
    let Update { key, is_deletion } = update_of(value);
    let padding = usize::try_from(value.wrapping_mul(0x9E37_79B9) % 701).unwrap_or(0);
    (format!("key-{key}"), (!is_deletion).then(|| format!("{value} {}", "x".repeat(padding))))
}

/// The approximate size of a value's record in a batch.
pub(super) fn size_bytes(value: u64) -> u64 {
    let (key, text) = content_of(value);
    OVERHEAD_BYTES + (key.len() + text.map_or(0, |text| text.len())) as u64
}

/// The record of a value, for a producer.
pub(super) fn record_of(value: u64) -> ProducerRecord {
    let record = match content_of(value) {
        (key, Some(text)) => ProducerRecord::new(text).key(key),
        (key, None) => ProducerRecord::tombstone(key),
    };
    record.header(HEADER, value.to_string())
}

/// The record of a value, for a request.
pub(super) fn message_of(value: u64) -> v1::ProduceRecord {
    let (key, text) = content_of(value);
    let headers = vec![v1::Header { name: HEADER.to_owned(), value: Some(value.to_string().into()) }];
    v1::ProduceRecord { key: Some(key.into()), value: text.map(Into::into), headers, ..Default::default() }
}

/// The value of a consumer's record, or [`INVALID`] if the record was modified.
pub(super) fn value_of_record(record: &RecordRef<'_>) -> u64 {
    value_of(record.key, record.value, record.headers.iter().next().and_then(|header| header.value))
}

/// The same for a record of a response.
pub(super) fn value_of_message(record: &v1::Record) -> u64 {
    let header = record.headers.first().and_then(|header| header.value.as_deref());
    value_of(record.key.as_deref(), record.value.as_deref(), header)
}

fn value_of(key: Option<&[u8]>, text: Option<&[u8]>, header: Option<&[u8]>) -> u64 {
    let value = header.and_then(|header| std::str::from_utf8(header).ok()?.parse().ok());
    let is_intact = |value: &u64| {
        let (expected_key, expected_text) = content_of(*value);
        key == Some(expected_key.as_bytes()) && text == expected_text.as_deref().map(str::as_bytes)
    };
    value.filter(is_intact).unwrap_or(INVALID)
}

/// Lists the values of a read by offset, from `from` to at least `until`, with `None` where it has no record. A record
/// that is repeated or out of order becomes [`INVALID`].
pub(super) fn by_offset(
    from: u64,
    until: u64,
    records: impl IntoIterator<Item = (u64, u64)>,
) -> Vec<Option<u64>> {
    let mut values = Vec::new();
    let mut next = from;
    for (offset, value) in records {
        values.extend((next..offset).map(|_| None));
        values.push(Some(if offset < next { INVALID } else { value }));
        next = next.max(offset) + 1;
    }
    values.extend((next..until).map(|_| None));
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modified_record_has_an_invalid_value() {
        for value in 0..50 {
            let v1::ProduceRecord { key, value: text, headers, .. } = message_of(value);
            let record = v1::Record { key, value: text, headers, ..Default::default() };
            assert_eq!(value_of_message(&record), value);
            for modified in [
                v1::Record { key: None, ..record.clone() },
                v1::Record { value: Some("".into()), ..record.clone() },
                v1::Record { headers: Vec::new(), ..record.clone() },
            ] {
                assert_eq!(value_of_message(&modified), INVALID);
            }
        }
    }

    #[test]
    fn gaps_and_repetitions_of_a_read_are_visible() {
        assert_eq!(by_offset(4, 8, [(5, 50), (6, 60)]), [None, Some(50), Some(60), None]);
        assert_eq!(by_offset(4, 5, [(3, 30), (4, 40)]), [Some(INVALID), Some(INVALID)]);
    }
}
