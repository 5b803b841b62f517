//! The options of a consumer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use varve_api::limits::{CONSUME_HEARTBEAT_MS_MAX, CONSUME_HEARTBEAT_MS_MIN};
use varve_api::v1;
use varve_types::{Offset, Timestamp, TopicId};

use super::Consumer;
use super::topic_reader::TopicReader;
use crate::options::DURATION_MAX;
use crate::{Client, ClientError, Picker};

/// Default number of responses to prefetch (each about 1 MiB).
pub const PREFETCH_RESPONSES: usize = 4;
/// Default time to retry reading a partition while no server sends a message.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Default interval of heartbeats while there are no records.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Where to start in each partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// At the log start offset.
    #[default]
    Start,
    /// At the end of the partition, which depends on the [`Isolation`]: only new records.
    End,
    /// At this offset, or at the next record if it is in a gap.
    Offset(Offset),
    /// At the first record appended at or after this time.
    Time(Timestamp),
    /// This many offsets before the end, or at the log start offset. [`Isolation::ReadCommitted`] does not count the gap that
    /// transactions leave at the end. There can be fewer records from there on, because of other gaps.
    Last(u64),
}

/// How current a read is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadConsistency {
    /// Committed records from any replica, which may lag.
    #[default]
    Committed,
    /// Includes every record that was acknowledged before the read started. The leader serves it.
    Linearizable,
}

impl ReadConsistency {
    pub(crate) fn to_proto(self) -> v1::ReadConsistency {
        match self {
            Self::Committed => v1::ReadConsistency::Committed,
            Self::Linearizable => v1::ReadConsistency::Linearizable,
        }
    }
}

/// Which records of transactions a consumer returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// None of aborted transactions. A partition ends at its last stable offset: all records after the first one of an
    /// open transaction wait until that has ended.
    #[default]
    ReadCommitted,
    /// Also those of open transactions, and those of aborted ones until they are archived. A partition ends at its high
    /// watermark.
    ReadUncommitted,
}

impl Isolation {
    pub(crate) fn to_proto(self) -> v1::ReadIsolation {
        match self {
            Self::ReadCommitted => v1::ReadIsolation::Committed,
            Self::ReadUncommitted => v1::ReadIsolation::Uncommitted,
        }
    }

    /// The offset from which [`ReadFrom::Last`] counts.
    pub(crate) fn records_end(self, tail: &v1::GetTailResponse) -> u64 {
        match self {
            Self::ReadCommitted => tail.stable_records_end,
            Self::ReadUncommitted => tail.high_watermark,
        }
    }

    /// The offset at which a partition ends.
    pub(crate) fn end(self, tail: &v1::GetTailResponse) -> Offset {
        Offset::new(match self {
            Self::ReadCommitted => tail.last_stable_offset,
            Self::ReadUncommitted => tail.high_watermark,
        })
    }
}

/// Options of a consumer, with their defaults in parentheses. Created by [`Client::consumer`].
#[derive(Debug, Clone)]
pub struct ConsumerBuilder {
    pub(super) client: Client,
    pub(super) topic: String,
    pub(super) topic_id: Option<TopicId>,
    pub(super) partitions: Option<BTreeSet<u32>>,
    pub(super) key: Option<Bytes>,
    pub(super) from: ReadFrom,
    pub(super) until_end: bool,
    pub(super) until_offset: Option<Offset>,
    pub(super) until_time: Option<Timestamp>,
    pub(crate) max_records: Option<u64>,
    pub(super) consistency: v1::ReadConsistency,
    pub(super) isolation: Isolation,
    pub(super) clamp: bool,
    pub(crate) prefetch_responses: usize,
    pub(super) retry_timeout: Duration,
    pub(super) leader_timeout: Option<Duration>,
    pub(super) heartbeat_interval: Duration,
    pub(super) read_picker: Option<Arc<dyn Picker>>,
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Client, topic: &str) -> Self {
        Self {
            client,
            topic: topic.into(),
            topic_id: None,
            partitions: None,
            key: None,
            from: ReadFrom::Start,
            until_end: false,
            until_offset: None,
            until_time: None,
            max_records: None,
            consistency: v1::ReadConsistency::Committed,
            isolation: Isolation::default(),
            clamp: false,
            prefetch_responses: PREFETCH_RESPONSES,
            retry_timeout: RETRY_TIMEOUT,
            leader_timeout: None,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            read_picker: None,
        }
    }

    /// The id of the topic that the start offset belongs to, as returned by [`Admin::describe_topic`]. Store
    /// it together with offsets that outlive the process. If the topic was deleted and created again, the
    /// consumer returns [`ClientError::TopicRecreated`] and reads the new topic from its start, instead of
    /// skipping the records before the offset.
    ///
    /// [`Admin::describe_topic`]: crate::admin::Admin::describe_topic
    #[must_use]
    pub fn topic_id(mut self, id: TopicId) -> Self {
        self.topic_id = Some(id);
        self
    }

    /// The partitions to read (all, including those added later).
    #[must_use]
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = u32>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Reads only the records with this key (all records). The servers find them by the index of a compacted topic, and
    /// scan the records that have none. [`ConsumerBuilder::max_records`] counts only the records with the key, but
    /// [`ReadFrom::Last`] counts all offsets.
    #[must_use]
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.key = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Where to start in each partition ([`ReadFrom::Start`]). Partitions added later are read from their
    /// start.
    #[must_use]
    pub fn from(mut self, from: ReadFrom) -> Self {
        self.from = from;
        self
    }

    /// Stops at the end that each partition has when the consumer is built, and so does not wait for open transactions.
    /// If records before it are lost meanwhile, the consumer returns `OFFSET_BEYOND_TAIL`.
    #[must_use]
    pub fn until_end(mut self) -> Self {
        self.until_end = true;
        self
    }

    /// Stops in each partition before this offset.
    #[must_use]
    pub fn until_offset(mut self, offset: Offset) -> Self {
        self.until_offset = Some(offset);
        self
    }

    /// Stops in each partition before the first record appended at or after this time.
    #[must_use]
    pub fn until_time(mut self, time: Timestamp) -> Self {
        self.until_time = Some(time);
        self
    }

    /// Stops after this many records of all partitions together.
    #[must_use]
    pub fn max_records(mut self, records: u64) -> Self {
        self.max_records = Some(records);
        self
    }

    /// Consistency of the start position ([`ReadConsistency::Committed`]).
    #[must_use]
    pub fn consistency(mut self, consistency: ReadConsistency) -> Self {
        self.consistency = consistency.to_proto();
        self
    }

    /// Which records of transactions are returned ([`Isolation::ReadCommitted`]). [`ConsumerBuilder::key`] requires the
    /// default.
    #[must_use]
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Moves an offset outside of the log to the nearest valid one instead of failing. This skips records
    /// that were trimmed before they were read.
    #[must_use]
    pub fn clamp(mut self, clamp: bool) -> Self {
        self.clamp = clamp;
        self
    }

    /// Number of responses (each about 1 MiB) to prefetch ([`PREFETCH_RESPONSES`]). Each partition holds one more. All
    /// together are limited to [`READ_AHEAD_BYTES_MAX`](crate::READ_AHEAD_BYTES_MAX). HTTP/2 buffers up to 32 MiB on
    /// each connection in addition.
    #[must_use]
    pub fn prefetch_responses(mut self, responses: usize) -> Self {
        self.prefetch_responses = responses.clamp(1, 1024);
        self
    }

    /// How long to retry reading a partition while no server sends a message (two minutes). Then the consumer returns
    /// the last error. Time in which the partition waits for the application does not count.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> Self {
        self.retry_timeout = timeout.min(DURATION_MAX);
        self
    }

    /// How long to wait for the leader of a partition when the consumer is built (the time limit of a call). Only the
    /// leader knows for certain where a partition ends, which [`ConsumerBuilder::until_end`] and positions relative to
    /// the end depend on. After this time, the end that a follower knows is used.
    #[must_use]
    pub fn leader_timeout(mut self, timeout: Duration) -> Self {
        self.leader_timeout = Some(timeout.min(DURATION_MAX));
        self
    }

    /// Interval of heartbeats while there are no records ([`HEARTBEAT_INTERVAL`]; 100 ms to one minute). The
    /// consumer changes the server after three missed heartbeats, and if the server has no records although
    /// the leader had more at the last heartbeat.
    #[must_use]
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        let min = Duration::from_millis(CONSUME_HEARTBEAT_MS_MIN);
        self.heartbeat_interval = interval.clamp(min, Duration::from_millis(CONSUME_HEARTBEAT_MS_MAX));
        self
    }

    /// Chooses the replica for each stream ([`ClientBuilder::read_picker`](crate::ClientBuilder::read_picker)).
    #[must_use]
    pub fn read_picker(mut self, picker: Arc<dyn Picker>) -> Self {
        self.read_picker = Some(picker);
        self
    }

    /// Builds the consumer and starts reading.
    ///
    /// # Errors
    /// `INVALID_TOPIC_NAME`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn build(self) -> Result<Consumer, ClientError> {
        let reader = TopicReader::open(self.clone()).await?;
        Ok(Consumer::start(&self, reader))
    }
}
