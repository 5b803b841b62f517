//! Reads a page of records from one or more partitions: the newest first, or from a position on.
//!
//! A cursor holds an offset for each partition. The next page continues at the cursor of this one. Reads are bounded in
//! records, bytes and time, so that a search in a large topic returns what it has found, and can be continued.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_api::v1::read_from::Start;
use varve_client::{Client, ClientError};
use varve_types::TopicName;

/// Records on a page.
pub(crate) const RECORDS_MAX: usize = 100;
/// Partitions that are read together.
pub(crate) const PARTITIONS_MAX: usize = 32;
/// Bytes of the records on a page, about.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// After this time, a search returns what it has found.
pub(crate) const SEARCH_TIME: Duration = Duration::from_secs(2);
/// Records that a search reads at once. The servers limit the bytes.
const WINDOW_MAX: u64 = 10_000;

/// An offset for each partition.
pub(crate) type Cursor = BTreeMap<u32, u64>;

/// A topic to read, and a filter for its records.
#[derive(Debug, Clone)]
pub(crate) struct Search {
    pub(crate) topic: TopicName,
    /// Only records with this key. The servers find them, by their index if the topic has one.
    pub(crate) key: Option<Vec<u8>>,
    /// Only records whose value contains this.
    pub(crate) text: Option<Vec<u8>>,
}

/// A record with its partition.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Found {
    pub(crate) partition: u32,
    pub(crate) record: v1::Record,
}

/// A page of records.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) records: Vec<Found>,
    /// Where the next page continues.
    pub(crate) next: Cursor,
    /// Whether there are no further records.
    pub(crate) is_end: bool,
    /// Number of records that were read, or of offsets that the servers have searched for a key.
    pub(crate) searched: u64,
}

impl Listing {
    /// Whether the page has no room for the records of further partitions.
    pub(crate) fn is_full(&self) -> bool {
        let values = self.records.iter().filter_map(|found| found.record.value.as_ref());
        self.records.len() >= RECORDS_MAX || values.map(|value| value.len()).sum::<usize>() >= BYTES_MAX
    }
}

/// The part of a page that comes from one partition.
#[derive(Debug, Default)]
struct PartitionRecords {
    partition: u32,
    /// In the order of the page.
    found: Vec<v1::Record>,
    next: u64,
    is_end: bool,
    searched: u64,
    bytes: usize,
}

impl Search {
    /// Whether only some records are wanted.
    pub(crate) fn has_filter(&self) -> bool {
        self.key.is_some() || self.text.is_some()
    }

    /// Reads the records before `before`, the newest first. A refresh only reads new records: `since` has the end of
    /// each partition at the last refresh. An empty `since` reads all records.
    pub(crate) async fn newest_first(
        &self,
        client: &Client,
        before: &Cursor,
        since: &Cursor,
    ) -> Result<Listing, ClientError> {
        let partitions = before.len();
        let reads = before.iter().map(|(partition, before)| (*partition, *before));
        let reads = reads.map(|(partition, before)| {
            let since = match since.get(&partition) {
                Some(end) => *end,
                None if since.is_empty() => 0,
                // The end was unknown at the last refresh, so new records cannot be told from old ones: reads none.
                None => before,
            };
            self.read_backward(client, partition, since, before, partitions)
        });
        let reads: Vec<_> = reads.collect();
        Ok(merge(try_join_all(reads).await?, true))
    }

    /// Reads the records from a position in each partition on, the oldest first.
    pub(crate) async fn oldest_first(
        &self,
        client: &Client,
        from: &BTreeMap<u32, Start>,
    ) -> Result<Listing, ClientError> {
        let partitions = from.len();
        let reads = from.iter().map(|(partition, from)| (*partition, *from));
        let reads: Vec<_> =
            reads.map(|(partition, from)| self.read_forward(client, partition, from, partitions)).collect();
        Ok(merge(try_join_all(reads).await?, false))
    }

    async fn read_backward(
        &self,
        client: &Client,
        partition: u32,
        since: u64,
        before: u64,
        partitions: usize,
    ) -> Result<PartitionRecords, ClientError> {
        let start = Instant::now();
        let mut part = PartitionRecords {
            partition,
            next: before,
            is_end: before <= since,
            ..PartitionRecords::default()
        };
        // In offsets. It grows beyond `WINDOW_MAX` where most offsets are missing.
        let mut window = RECORDS_MAX as u64;
        while !part.is_end && !part.is_full(start, partitions) {
            let from = part.next.saturating_sub(window).max(since);
            let mut request = self.request(partition, Start::Offset(from), WINDOW_MAX);
            request.bounds =
                request.bounds.map(|bounds| v1::ReadBounds { until_offset: Some(part.next), ..bounds });
            // A follower may lack the newest records for a moment.
            request.min_applied_offset = Some(part.next);
            let read = client.unstable().consume(request).await?;
            if read.next_offset < part.next {
                // Large or many records: the answer has only the first ones of the window.
                // With a key, or among aborted records, their number says nothing about the offsets that they span.
                let is_sparse = self.key.is_some() || read.records.is_empty();
                let returned = if is_sparse { window } else { read.records.len() as u64 };
                window = (window / 2).min(returned).max(1);
                continue;
            }
            let first = from.max(read.log_start_offset);
            part.searched += self.searched(&read, first);
            (part.next, part.is_end) = (part.next.min(first), first <= since.max(read.log_start_offset));
            if read.records.len() as u64 <= WINDOW_MAX / 2 {
                window = window.saturating_mul(2);
            }
            part.add(self, read.records.into_iter().rev());
        }
        Ok(part)
    }

    async fn read_forward(
        &self,
        client: &Client,
        partition: u32,
        from: Start,
        partitions: usize,
    ) -> Result<PartitionRecords, ClientError> {
        let start = Instant::now();
        let mut from = from;
        let window = if self.has_filter() { WINDOW_MAX } else { RECORDS_MAX as u64 };
        let mut part = PartitionRecords { partition, ..PartitionRecords::default() };
        while !part.is_end && !part.is_full(start, partitions) {
            let read = client.unstable().consume(self.request(partition, from, window)).await?;
            let first = match from {
                Start::Offset(offset) => offset.max(read.log_start_offset),
                _ => read.records.first().map_or(read.next_offset, |record| record.offset),
            };
            part.searched += self.searched(&read, first);
            (part.next, part.is_end) = (read.next_offset, read.next_offset >= read.last_stable_offset);
            part.add(self, read.records.into_iter());
            from = Start::Offset(part.next);
        }
        Ok(part)
    }

    fn request(&self, partition: u32, start: Start, records_max: u64) -> v1::ConsumeRequest {
        let key = self.key.as_deref().map(Bytes::copy_from_slice);
        v1::ConsumeRequest { key, ..request(&self.topic, partition, start, records_max) }
    }

    /// What a read from the offset `first` adds to [`Listing::searched`].
    fn searched(&self, read: &v1::ConsumeResponse, first: u64) -> u64 {
        match self.key {
            Some(_) => read.next_offset.saturating_sub(first),
            None => read.records.len() as u64,
        }
    }

    fn matches(&self, record: &v1::Record) -> bool {
        let has_key = self.key.as_ref().is_none_or(|key| record.key.as_deref() == Some(&key[..]));
        let value = record.value.as_deref().unwrap_or_default();
        has_key
            && self.text.as_ref().is_none_or(|text| value.windows(text.len().max(1)).any(|part| part == text))
    }
}

impl PartitionRecords {
    /// Adds the matching records of a read.
    fn add(&mut self, search: &Search, records: impl Iterator<Item = v1::Record>) {
        for mut record in records {
            if search.matches(&record) {
                // The fields are slices of the response. Without a copy, each match would keep all of it in memory.
                let headers = record.headers.iter_mut().map(|header| &mut header.value);
                for field in headers.chain([&mut record.key, &mut record.value]).flatten() {
                    *field = Bytes::copy_from_slice(&field[..]);
                    self.bytes += field.len();
                }
                self.found.push(record);
            }
        }
    }

    fn is_full(&self, start: Instant, partitions: usize) -> bool {
        let bytes_max = BYTES_MAX / partitions.max(1);
        self.found.len() >= RECORDS_MAX || self.bytes >= bytes_max || start.elapsed() >= SEARCH_TIME
    }
}

/// Reads the record at an offset, or the next one if the offset is in a gap; `None` if the offset is outside of the
/// log.
pub(crate) async fn read_record(
    client: &Client,
    topic: &TopicName,
    partition: u32,
    offset: u64,
) -> Result<Option<v1::Record>, ClientError> {
    let request = v1::ConsumeRequest {
        // A follower may lack a record that was just appended.
        consistency: v1::ReadConsistency::Linearizable as i32,
        ..request(topic, partition, Start::Offset(offset), 1)
    };
    let read = client.unstable().consume(request).await?;
    let record = read.records.into_iter().next();
    Ok(record.filter(|record| (read.log_start_offset..=record.offset).contains(&offset)))
}

fn request(topic: &TopicName, partition: u32, start: Start, records_max: u64) -> v1::ConsumeRequest {
    let bounds = v1::ReadBounds { max_records: Some(records_max), ..v1::ReadBounds::default() };
    v1::ConsumeRequest {
        topic: topic.to_string(),
        partition,
        from: Some(v1::ReadFrom { start: Some(start), clamp: true }),
        bounds: Some(bounds),
        ..v1::ConsumeRequest::default()
    }
}

/// Combines the parts of a page in the order of their append times, and cuts them to its length.
fn merge(parts: Vec<PartitionRecords>, is_newest_first: bool) -> Listing {
    let mut listing = Listing { is_end: true, ..Listing::default() };
    for part in parts {
        listing.searched += part.searched;
        listing.is_end &= part.is_end;
        listing.next.insert(part.partition, part.next);
        let partition = part.partition;
        listing.records.extend(part.found.into_iter().map(|record| Found { partition, record }));
    }
    let time = |found: &Found| found.record.append_time.as_ref().and_then(ms_from_timestamp);
    if is_newest_first {
        listing
            .records
            .sort_by_key(|found| (Reverse(time(found)), found.partition, Reverse(found.record.offset)));
    } else {
        listing.records.sort_by_key(|found| (time(found), found.partition, found.record.offset));
    }
    let rest = listing.records.split_off(listing.records.len().min(RECORDS_MAX));
    listing.is_end &= rest.is_empty();
    // In each partition, the next page continues with the first record of `rest`. The reverse order inserts it last, so
    // that it replaces the others.
    for Found { partition, record } in rest.into_iter().rev() {
        let next = if is_newest_first { record.offset + 1 } else { record.offset };
        listing.next.insert(partition, next);
    }
    listing
}

/// Writes a cursor for an address: `0:17,1:20`.
pub(crate) fn format_cursor(cursor: &Cursor) -> String {
    let parts: Vec<String> =
        cursor.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect();
    parts.join(",")
}

/// Reads a cursor. `None` if it is malformed or empty.
pub(crate) fn parse_cursor(text: &str) -> Option<Cursor> {
    let parts = text.split(',').map(|part| {
        let (partition, offset) = part.split_once(':')?;
        Some((partition.parse::<u32>().ok()?, offset.parse::<u64>().ok()?))
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use varve_api::time::timestamp_from_ms;

    use super::*;

    fn part(partition: u32, offsets: impl Iterator<Item = u64>, next: u64) -> PartitionRecords {
        // One record in each millisecond.
        let record = |offset| v1::Record {
            offset,
            append_time: Some(timestamp_from_ms(i64::try_from(offset).expect("a small number"))),
            ..v1::Record::default()
        };
        PartitionRecords {
            partition,
            found: offsets.map(record).collect(),
            next,
            is_end: true,
            searched: 1,
            bytes: 0,
        }
    }

    fn offsets(listing: &Listing) -> Vec<(u32, u64)> {
        listing.records.iter().map(|found| (found.partition, found.record.offset)).collect()
    }

    #[test]
    fn pages_continue_where_the_last_one_ended() {
        let newest = merge(vec![part(0, (100..180).rev(), 100), part(1, (130..190).rev(), 130)], true);
        assert_eq!(newest.records.len(), RECORDS_MAX);
        assert_eq!(offsets(&newest)[..2], [(1, 189), (1, 188)]);
        // 10 records of partition 1, and then two for each offset down to 135.
        assert_eq!(offsets(&newest)[98..], [(0, 135), (1, 135)]);
        assert_eq!(
            (newest.next, newest.is_end, newest.searched),
            (Cursor::from([(0, 135), (1, 135)]), false, 2)
        );

        let oldest = merge(vec![part(0, 0..3, 3), part(1, 1..2, 2)], false);
        assert_eq!(offsets(&oldest), [(0, 0), (0, 1), (1, 1), (0, 2)]);
        assert_eq!((oldest.next, oldest.is_end), (Cursor::from([(0, 3), (1, 2)]), true));
    }

    #[test]
    fn cursors_are_part_of_addresses() {
        let cursor = Cursor::from([(0, 17), (3, u64::MAX)]);
        assert_eq!(parse_cursor(&format_cursor(&cursor)), Some(cursor));
        for malformed in ["", "0", "0:", "0:1,", "0:-1", "x:1", "0:99999999999999999999"] {
            assert_eq!(parse_cursor(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn a_match_does_not_keep_its_response_in_memory() {
        let response = Bytes::from(vec![0_u8; 1000]);
        let slice = || Some(response.slice(..10));
        let headers = vec![v1::Header { name: String::new(), value: slice() }];
        let record = v1::Record { key: slice(), value: slice(), headers, ..v1::Record::default() };
        let search = Search { topic: TopicName::new("t").expect("a valid name"), key: None, text: None };
        let mut part = PartitionRecords::default();
        part.add(&search, std::iter::once(record));
        assert_eq!((part.found.len(), part.bytes), (1, 30));
        assert!(response.is_unique());
    }

    #[test]
    fn records_match_by_key_and_text() {
        let search = |key: Option<&str>, text: Option<&str>| {
            let bytes = |text: &str| text.as_bytes().to_vec();
            let topic = TopicName::new("t").expect("a valid name");
            Search { topic, key: key.map(bytes), text: text.map(bytes) }
        };
        let record = v1::Record { key: Some("k".into()), value: Some("abc".into()), ..v1::Record::default() };
        assert!(search(None, None).matches(&record) && search(Some("k"), Some("bc")).matches(&record));
        assert!(!search(Some("x"), None).matches(&record) && !search(None, Some("abcd")).matches(&record));
        assert!(!search(Some(""), None).matches(&v1::Record::default()));
    }
}
