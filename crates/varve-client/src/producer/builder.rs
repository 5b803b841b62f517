//! The options of a producer.

use std::time::Duration;

use varve_api::v1;
use varve_types::{BATCH_BYTES_MAX, Compression, Limits, TopicName};

use super::Producer;
use crate::options::DURATION_MAX;
use crate::{Client, ClientError};

/// Default size of a batch, in bytes of records.
pub const PRODUCER_BATCH_BYTES: usize = 1024 * 1024;
/// Default limit of unacknowledged bytes, beyond which [`Producer::send`] waits.
pub const PRODUCER_IN_FLIGHT_BYTES: usize = 32 * 1024 * 1024;
/// Default limit for the delivery of a record, including all retries.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Default limit for the time without an answer to any batch, after which the producer opens another stream.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(30);

/// When a batch counts as appended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acks {
    /// After it is committed and synced to disk on a majority of the replicas. Only this guarantees
    /// durability.
    #[default]
    Quorum,
    /// After it is synced to disk on the leader, before it is committed. It is lost if the leader fails.
    Leader,
    /// As soon as a server has received it. It may be lost without an error.
    None,
}

impl Acks {
    pub(crate) fn to_proto(self) -> v1::Acks {
        match self {
            Self::Quorum => v1::Acks::Quorum,
            Self::Leader => v1::Acks::Leader,
            Self::None => v1::Acks::None,
        }
    }
}

/// Options of a producer, with their defaults in parentheses. Created by [`Client::producer`].
#[derive(Debug, Clone)]
pub struct ProducerBuilder {
    client: Client,
    topic: String,
    record_bytes_max: Option<usize>,
    pub(crate) options: ProducerOptions,
}

#[derive(Debug, Clone)]
pub(crate) struct ProducerOptions {
    pub(crate) acks: Acks,
    pub(crate) compression: Compression,
    pub(crate) linger: Duration,
    pub(crate) batch_bytes: usize,
    pub(crate) in_flight_bytes: usize,
    pub(crate) delivery_timeout: Duration,
    pub(crate) ack_timeout: Duration,
    pub(crate) idempotent: bool,
    pub(crate) stop_at_first_failure: bool,
    pub(crate) name: String,
    /// Whether the batches belong to a transaction. `name` is then the transactional id.
    pub(crate) is_transactional: bool,
    pub(crate) limits: Limits,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            acks: Acks::Quorum,
            compression: Compression::None,
            linger: Duration::ZERO,
            batch_bytes: PRODUCER_BATCH_BYTES,
            in_flight_bytes: PRODUCER_IN_FLIGHT_BYTES,
            delivery_timeout: DELIVERY_TIMEOUT,
            ack_timeout: ACK_TIMEOUT,
            idempotent: true,
            stop_at_first_failure: false,
            name: String::new(),
            is_transactional: false,
            limits: Limits::default(),
        }
    }
}

impl ProducerBuilder {
    pub(crate) fn new(client: Client, topic: &str) -> Self {
        let options = ProducerOptions::default();
        Self { client, topic: topic.into(), record_bytes_max: None, options }
    }

    /// When a batch counts as appended ([`Acks::Quorum`]). With [`Acks::None`] the producer is not
    /// idempotent.
    #[must_use]
    pub fn acks(mut self, acks: Acks) -> Self {
        self.options.acks = acks;
        self
    }

    /// Compression of batches (none).
    #[must_use]
    pub fn compression(mut self, compression: Compression) -> Self {
        self.options.compression = compression;
        self
    }

    /// How long a partial batch waits for more records (zero).
    ///
    /// Under load, batches fill up without lingering: records accumulate while the maximum number of batches
    /// is in flight.
    #[must_use]
    pub fn linger(mut self, linger: Duration) -> Self {
        self.options.linger = linger.min(DURATION_MAX);
        self
    }

    /// Size of a full batch, in bytes of records ([`PRODUCER_BATCH_BYTES`]); at most 8 MiB. A larger record
    /// is sent in its own batch.
    ///
    /// With an uplink of less than 1 Mbit/s for each partition, use 64 KiB: larger batches can exceed the time limits.
    #[must_use]
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.options.batch_bytes = bytes.min(BATCH_BYTES_MAX);
        self
    }

    /// Largest record that [`Producer::send`] accepts, in bytes of key, value and headers; at most 8 MiB less
    /// the overhead of a batch. The default is the topic's limit when the producer is built. If the topic's
    /// limit is reduced later, the server rejects the record, and its [`Delivery`] fails with
    /// `RECORD_TOO_LARGE` and the limit. Other records of the batch continue, unless the producer has a name or
    /// stops at the first failure.
    ///
    /// [`Delivery`]: crate::Delivery
    #[must_use]
    pub fn record_bytes_max(mut self, bytes: usize) -> Self {
        self.record_bytes_max = Some(bytes);
        self
    }

    /// Limit of unacknowledged bytes, beyond which [`Producer::send`] waits ([`PRODUCER_IN_FLIGHT_BYTES`]).
    #[must_use]
    pub fn in_flight_bytes(mut self, bytes: usize) -> Self {
        // Tokio limits the size of a semaphore and of one acquisition.
        self.options.in_flight_bytes = bytes.clamp(1, u32::MAX as usize >> 1);
        self
    }

    /// Limit for the delivery of a record, including all retries ([`DELIVERY_TIMEOUT`]). The time starts when the batch
    /// is full or has lingered.
    #[must_use]
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.options.delivery_timeout = timeout.min(DURATION_MAX);
        self
    }

    /// How long a server may answer none of the batches in flight ([`ACK_TIMEOUT`]). After that, they are sent again on
    /// another stream. Over a slow connection, a large batch needs a part of this time to arrive.
    #[must_use]
    pub fn ack_timeout(mut self, timeout: Duration) -> Self {
        self.options.ack_timeout = timeout.min(DURATION_MAX);
        self
    }

    /// Whether batches carry sequence numbers, so that retries never append a record twice (true). Without
    /// them, a batch with a lost answer is not retried, and retried batches may be reordered.
    #[must_use]
    pub fn idempotent(mut self, idempotent: bool) -> Self {
        self.options.idempotent = idempotent;
        self
    }

    /// Whether the producer rejects all further records for a partition after one of its batches has failed (false).
    /// If so, each partition holds a prefix of the records that were sent to it, unless a failover loses acknowledged
    /// ones ([`Acks::Leader`]). Requires an idempotent producer.
    #[must_use]
    pub fn stop_at_first_failure(mut self, stop: bool) -> Self {
        self.options.stop_at_first_failure = stop;
        self
    }

    /// A stable name for the producer (none), at most 249 bytes. A new producer with the same name fences this one
    /// (`FENCED`), even if it writes to another topic: use a different name for each topic. The leader of a partition
    /// can learn of the new producer with a delay, at the latest from its first batch there. If clients have
    /// certificates, the name belongs to the subject that used it first, and others are rejected
    /// (`PERMISSION_DENIED`).
    ///
    /// The cluster keeps names forever, at most 5,000 for each subject. So do not create names for topics or jobs that
    /// exist only for a short time.
    ///
    /// After a batch has failed, a named producer rejects all further records for its partition, since later batches
    /// could not keep their order.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = name.into();
        self
    }

    /// Builds the producer. Requests the topic's partitions, which creates the topic if the server permits
    /// that, and a producer id if the producer is idempotent.
    ///
    /// # Errors
    /// `INVALID_TOPIC_NAME`, `TOPIC_NOT_FOUND`, or as for any call.
    pub async fn build(mut self) -> Result<Producer, ClientError> {
        let topic = TopicName::new(&self.topic)?;
        if self.options.acks == Acks::None {
            self.options.idempotent = false;
        }
        let topic_limit = self.client.topic_metadata(&topic, true).await?.record_bytes_max;
        self.options.limits.record_bytes_max = self.record_bytes_max.unwrap_or(topic_limit);
        Producer::open(self.client, topic, self.options).await
    }
}
