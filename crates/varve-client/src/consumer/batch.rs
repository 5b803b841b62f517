//! Consumed batches and their records.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use varve_env::telemetry::TraceContext;
use varve_types::{Batch, BatchError, Header, Limits, Offset, RecordRef, Timestamp, TopicName};

use crate::ClientError;

/// Limit of trace contexts collected from one batch.
const TRACES_MAX: usize = 32;

/// A consumed batch as it is stored, for callers that decode records themselves or not at all.
#[derive(Debug, Clone)]
pub struct ConsumedBatch {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: u32,
    /// When the leader appended the batch.
    pub append_time: Timestamp,
    /// The batch. It may contain records outside `wanted`, since batches are never split.
    pub batch: Batch,
    /// The offsets that were requested, and not returned before. The batch has at least one record in this range. In a
    /// compacted topic, it may lack any of the offsets, even the first one. Continue a later read at the end of the range.
    pub wanted: Range<Offset>,
}

/// A consumed record. Its key, value and header values share the buffer of the received message, and keep it
/// alive.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumedRecord {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: Offset,
    /// When the leader appended it.
    pub append_time: Timestamp,
    /// The create time set by the producer.
    pub create_time: Timestamp,
    /// The key, if it has one.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in the producer's order.
    pub headers: Vec<Header>,
}

impl ConsumedBatch {
    /// The number of wanted records. Decodes a compacted batch if only a part of it is wanted.
    #[must_use]
    pub fn record_count(&self) -> u64 {
        self.count(u64::MAX).0
    }

    /// Reduces `wanted` to its first `records_max` records. Returns the number of records that it has then.
    pub fn truncate(&mut self, records_max: u64) -> u64 {
        let (count, end) = self.count(records_max);
        self.wanted.end = end;
        count
    }

    fn count(&self, records_max: u64) -> (u64, Offset) {
        // The batch remains wanted after an error, which is returned when the records are read.
        let undecodable = (u64::from(self.batch.record_count()).min(records_max), self.wanted.end);
        self.batch.count_records(self.wanted.clone(), records_max).unwrap_or(undecodable)
    }

    /// The distinct sampled trace contexts of the wanted records, up to a limit.
    pub(crate) fn traces(&self) -> Vec<TraceContext> {
        let mut traces = Vec::new();
        let collect_trace = |record: RecordRef<'_>| {
            let header = record.headers.iter().find(|header| header.name == TraceContext::NAME);
            let trace = header.and_then(|header| TraceContext::parse(header.value?));
            if let Some(trace) = trace.filter(|trace| traces.len() < TRACES_MAX && !traces.contains(trace)) {
                traces.push(trace);
            }
        };
        // An error is returned when the records are read.
        drop(self.for_each(collect_trace));
        traces
    }

    /// Calls `each` with each wanted record, without copying it.
    ///
    /// # Errors
    /// If the batch cannot be decompressed within the default [`Limits`], or a record is malformed.
    pub fn for_each(&self, mut each: impl FnMut(RecordRef<'_>)) -> Result<(), ClientError> {
        let records = self.batch.records(&Limits::default()).map_err(|error| self.damaged(error))?;
        for record in &records {
            let record = record.map_err(|error| self.damaged(error))?;
            if self.wanted.contains(&record.offset) {
                each(record);
            }
        }
        Ok(())
    }

    /// Decodes the wanted records.
    ///
    /// # Errors
    /// As for [`ConsumedBatch::for_each`].
    pub fn records(&self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let records = self.batch.records(&Limits::default()).map_err(|error| self.damaged(error))?;
        let mut wanted = Vec::new();
        for record in records.into_owned() {
            let record = record.map_err(|error| self.damaged(error))?;
            if self.wanted.contains(&record.offset) {
                wanted.push(ConsumedRecord {
                    topic: self.topic.clone(),
                    partition: self.partition,
                    offset: record.offset,
                    append_time: self.append_time,
                    create_time: record.timestamp,
                    key: record.key,
                    value: record.value,
                    headers: record.headers,
                });
            }
        }
        Ok(wanted)
    }

    fn damaged(&self, error: BatchError) -> ClientError {
        ClientError::Damaged { partition: self.partition, source: Arc::new(error) }
    }
}
