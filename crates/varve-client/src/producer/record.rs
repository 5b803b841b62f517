//! The records that a producer sends.

use bytes::Bytes;
use varve_api::time::timestamp_from_ms;
use varve_api::v1;
use varve_env::telemetry::TraceContext;
use varve_types::{Header, Timestamp};

use crate::ConsumedRecord;

/// Overhead of a queued record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// A record to append. [`Bytes`] are not copied until the batch is encoded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerRecord {
    /// The partition; `None` chooses it by the key, or evenly without a key.
    pub partition: Option<u32>,
    /// The key. Records with the same key go to the same partition, which keeps their order.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<Header>,
    /// When the event of the record happened; `None` means now.
    pub create_time: Option<Timestamp>,
}

/// Keeps the key, the value, the headers and the create time, but not the partition.
impl From<ConsumedRecord> for ProducerRecord {
    fn from(record: ConsumedRecord) -> Self {
        let ConsumedRecord { key, value, headers, create_time, .. } = record;
        Self { partition: None, key, value, headers, create_time: Some(create_time) }
    }
}

impl ProducerRecord {
    /// A record with a value.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// A record with a key and no value.
    pub fn tombstone(key: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..Self::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push(Header { name: name.into(), value: Some(value.into()) });
        self
    }

    /// Sets the partition.
    #[must_use]
    pub fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the create time.
    #[must_use]
    pub fn create_time(mut self, time: Timestamp) -> Self {
        self.create_time = Some(time);
        self
    }

    pub(crate) fn into_proto(self) -> v1::ProduceRecord {
        let header = |Header { name, value }| v1::Header { name, value };
        v1::ProduceRecord {
            key: self.key,
            value: self.value,
            headers: self.headers.into_iter().map(header).collect(),
            create_time: self.create_time.map(|time| timestamp_from_ms(time.get())),
        }
    }

    /// Whether the record has its own trace context.
    pub(crate) fn is_traced(&self) -> bool {
        self.headers.iter().any(|header| header.name == TraceContext::NAME)
    }

    /// The record's own trace context, if it is sampled.
    pub(crate) fn trace(&self) -> Option<TraceContext> {
        let header = self.headers.iter().find(|header| header.name == TraceContext::NAME)?;
        TraceContext::parse(header.value.as_deref()?)
    }

    /// Approximate size in a batch.
    pub(crate) fn size_bytes(&self) -> usize {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|header| header.name.len() + len(&header.value) + 4);
        len(&self.key) + len(&self.value) + headers.sum::<usize>() + RECORD_OVERHEAD_BYTES
    }
}
