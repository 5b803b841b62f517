//! Producing: batches by size and time, pipelined, in order, and each record appended once.

mod builder;
mod delivery;
mod queue;
mod record;
mod stream;
mod window;
mod worker;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use varve_types::{Timestamp, TopicName};

pub use self::builder::{
    ACK_TIMEOUT, Acks, DELIVERY_TIMEOUT, PRODUCER_BATCH_BYTES, PRODUCER_IN_FLIGHT_BYTES, ProducerBuilder,
};
pub use self::delivery::{Delivered, Delivery};
pub use self::record::ProducerRecord;

pub(crate) use self::builder::ProducerOptions;
pub(crate) use self::worker::ProducerIdentity;

use self::queue::{LingeringQueues, Queue, SpareBuilders};
use self::stream::RequestTemplate;
use self::worker::Worker;
use crate::client::partition_not_found;
use crate::metadata::TopicMetadata;
use crate::partitioner::Partitioner;
use crate::{Client, ClientError};

/// Appends records to a topic. Created by [`Client::producer`].
///
/// [`Producer::send`] adds a record to the batch of its partition and returns a [`Delivery`] to await. Each
/// partition in use has a worker task. It sends full batches, and batches that have lingered, to the leader
/// over one stream, with up to five batches in flight. It retries what `docs/errors.md` allows, in order and
/// with the same sequence numbers, so that no record is appended twice.
///
/// The records of a partition are appended in the order in which they were sent. If a record fails, later
/// records continue. After the producer is dropped, it finishes in the background. Call [`Producer::close`] before
/// the program ends: it waits for that, and returns an error if a record has failed.
///
/// ```no_run
/// # async fn import(client: varve_client::Client, lines: Vec<String>) -> Result<(), varve_client::ClientError> {
/// use varve_client::ProducerRecord;
///
/// let producer = client.producer("lines").build().await?;
/// for line in lines {
///     // Awaiting each delivery here would be slow, because each batch would have one record.
///     drop(producer.send(ProducerRecord::new(line)).await?);
/// }
/// producer.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Producer {
    client: Client,
    topic: TopicName,
    options: ProducerOptions,
    identity: Option<ProducerIdentity>,
    partitioner: Partitioner,
    /// Limits the unacknowledged bytes: a record holds permits for its size until it is acknowledged or has failed.
    in_flight: Arc<Semaphore>,
    spare_builders: Arc<SpareBuilders>,
    partitions: Mutex<HashMap<u32, Partition>>,
    lingering: LingeringQueues,
    /// Whether a metadata refresh is running.
    is_refreshing: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Partition {
    queue: Arc<Queue>,
    worker: JoinHandle<()>,
}

impl Client {
    /// Returns a builder for a producer to a topic.
    #[must_use]
    pub fn producer(&self, topic: &str) -> ProducerBuilder {
        ProducerBuilder::new(self.clone(), topic)
    }
}

impl Producer {
    pub(crate) async fn open(
        client: Client,
        topic: TopicName,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        let identity = match options.idempotent {
            true => Some(client.init_producer_until(&options.name, client.deadline()).await?.try_into()?),
            false => None,
        };
        Ok(Self::new(client, topic, options, identity))
    }

    pub(crate) fn new(
        client: Client,
        topic: TopicName,
        options: ProducerOptions,
        identity: Option<ProducerIdentity>,
    ) -> Self {
        let start = (client.env().entropy.next_u64() >> 32) as u32;
        let partitioner = Partitioner::new(start, options.batch_bytes, options.linger);
        let in_flight = Arc::new(Semaphore::new(options.in_flight_bytes));
        Self {
            client,
            topic,
            options,
            identity,
            partitioner,
            in_flight,
            spare_builders: Arc::default(),
            partitions: Mutex::default(),
            lingering: LingeringQueues::default(),
            is_refreshing: Arc::default(),
        }
    }

    /// Adds a record to the batch of its partition. Waits while the producer holds too many unacknowledged
    /// bytes, and sometimes for metadata.
    ///
    /// Cancel safe: if the future is dropped, the record is not sent.
    ///
    /// # Errors
    /// If the record is too large, names a partition that does not exist, or the producer is closed. Errors
    /// after that are reported by the [`Delivery`].
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let held = self.acquire(&record).await?;
        let mut metadata = self.topic_metadata().await?;
        if let Some(partition) = record.partition
            && partition >= metadata.partition_count()
        {
            let deadline = self.client.deadline();
            metadata = self.client.topic_metadata_for_partition(&self.topic, partition, deadline).await?;
        }
        self.push(&record, &metadata, held)
    }

    /// Sends a record, and waits until it is acknowledged. A task that sends many records is much faster with
    /// [`Producer::send`], because they then share batches.
    ///
    /// If the future is dropped, the record may still be appended.
    ///
    /// # Errors
    /// Those of [`Producer::send`] and of its [`Delivery`].
    pub async fn send_and_wait(&self, record: ProducerRecord) -> Result<Delivered, ClientError> {
        self.send(record).await?.await
    }

    /// Adds a record to the batch of its partition. `held` is its share of the bytes in flight.
    fn push(
        &self,
        record: &ProducerRecord,
        metadata: &TopicMetadata,
        held: SemaphorePermit<'_>,
    ) -> Result<Delivery, ClientError> {
        let partition = self.partition_of(record, metadata)?;
        let queue = self.queue(partition);
        let create_time = match record.create_time {
            Some(time) => time,
            None => Timestamp::new(self.client.env().clock.now_unix_ms()),
        };
        let delivery = queue.push(record, create_time, held.num_permits())?;
        // The worker releases the permits.
        held.forget();
        if !self.options.linger.is_zero() {
            if delivery.is_first_of_batch() {
                self.lingering.insert(partition, Arc::clone(&queue));
            }
            // Another `send` may wait for room, and may have ended the linger times before this record was added.
            if self.in_flight.available_permits() == 0 {
                queue.stop_lingering();
            }
        }
        let is_sticky = record.key.is_none() && record.partition.is_none();
        if is_sticky && self.partitioner.count_record(record.size_bytes(), metadata.partition_count()) {
            queue.seal();
        }
        Ok(delivery)
    }

    /// Sends all records, and waits until each is acknowledged or has failed.
    ///
    /// # Errors
    /// A delivery failure since the last flush.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let queues: Vec<_> = self.partitions().values().map(|partition| partition.queue.clone()).collect();
        let outcomes: Vec<_> = queues.iter().flat_map(|queue| queue.flush()).collect();
        for outcome in outcomes {
            // The queue records the failures.
            drop(outcome.await);
        }
        // Takes the failures of all partitions, so that the next flush does not return an old one.
        let failures: Vec<_> = queues.iter().filter_map(|queue| queue.take_failure()).collect();
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Flushes, rejects further records, and waits for the workers to end.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    pub async fn close(self) -> Result<(), ClientError> {
        let flushed = self.flush().await;
        let partitions = std::mem::take(&mut *self.partitions());
        // Close all queues before the first wait, so that each worker ends even if this future is dropped.
        partitions.values().for_each(|partition| partition.queue.close(ClientError::Closed));
        for partition in partitions.into_values() {
            // The worker ends because its queue is closed. The runtime reports a panic.
            drop(partition.worker.await);
        }
        flushed
    }

    /// Stops the workers at once. Unacknowledged records may or may not be appended.
    pub(crate) fn cancel(self) {
        self.partitions().values().for_each(|partition| partition.worker.abort());
    }

    /// Bytes of records that are not acknowledged yet.
    #[must_use]
    pub fn in_flight_bytes(&self) -> usize {
        self.options.in_flight_bytes.saturating_sub(self.in_flight.available_permits())
    }

    /// Acquires the record's share of the bytes in flight. A record larger than the limit acquires all.
    async fn acquire(&self, record: &ProducerRecord) -> Result<SemaphorePermit<'_>, ClientError> {
        let bytes = record.size_bytes().min(self.options.in_flight_bytes);
        // The builder limits the bytes in flight to this range.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let mut acquiring = pin!(self.in_flight.acquire_many(bytes));
        if let Poll::Ready(held) = futures::poll!(&mut acquiring) {
            return held.map_err(|_| ClientError::Closed);
        }
        // A record that waits for room takes all permits that become free, so none are left. If some are left, the task
        // only yields, because it has used up Tokio's cooperative budget.
        if self.in_flight.available_permits() == 0 {
            // Lingering batches would keep the bytes that this record waits for.
            self.lingering.stop_lingering();
        }
        acquiring.await.map_err(|_| ClientError::Closed)
    }

    /// Returns the last known metadata, so that an unreachable server does not block sends. Refreshes stale
    /// metadata in the background.
    async fn topic_metadata(&self) -> Result<Arc<TopicMetadata>, ClientError> {
        let Some((metadata, is_stale)) = self.client.last_topic_metadata(&self.topic) else {
            return self.client.topic_metadata(&self.topic, true).await;
        };
        if is_stale && !self.is_refreshing.swap(true, Ordering::AcqRel) {
            let client = self.client.clone();
            let topic = self.topic.clone();
            let is_refreshing = self.is_refreshing.clone();
            varve_env::spawn_task(async move {
                if let Err(error) = client.topic_metadata(&topic, true).await {
                    tracing::debug!(%error, %topic, "cannot refresh the partitions");
                }
                is_refreshing.store(false, Ordering::Release);
            });
        }
        Ok(metadata)
    }

    fn partition_of(&self, record: &ProducerRecord, metadata: &TopicMetadata) -> Result<u32, ClientError> {
        let count = metadata.partition_count();
        match record.partition {
            Some(partition) if partition < count => Ok(partition),
            None if count > 0 => {
                let has_leader = |partition| metadata.has_leader(partition);
                Ok(self.partitioner.pick(record.key.as_deref(), count, has_leader))
            }
            missing => Err(partition_not_found(&self.topic, missing.unwrap_or(0), count).into()),
        }
    }

    fn queue(&self, partition: u32) -> Arc<Queue> {
        let mut partitions = self.partitions();
        let partition = partitions.entry(partition).or_insert_with(|| self.start(partition));
        partition.queue.clone()
    }

    fn start(&self, partition: u32) -> Partition {
        let spans = self.client.env().telemetry.spans.clone();
        let queue = Arc::new(Queue::new(self.options.clone(), spans, self.spare_builders.clone()));
        let template = RequestTemplate {
            topic: self.topic.clone(),
            partition,
            acks: self.options.acks,
            idempotent: self.options.idempotent,
            transactional_id: self.options.is_transactional.then(|| self.options.name.clone()),
        };
        let worker = Worker::new(
            self.client.clone(),
            template,
            self.options.clone(),
            queue.clone(),
            self.in_flight.clone(),
            self.identity,
        );
        Partition { queue, worker: varve_env::spawn_task(worker.run()) }
    }

    fn partitions(&self) -> std::sync::MutexGuard<'_, HashMap<u32, Partition>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        for partition in self.partitions().values() {
            partition.queue.close(ClientError::Closed);
        }
    }
}
