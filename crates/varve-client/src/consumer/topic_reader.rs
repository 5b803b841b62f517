//! Reads all partitions of a topic, including those that are added later.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use varve_api::v1::{GetTailResponse, ReadConsistency};
use varve_types::{ApiError, Offset, Reason, TopicId, TopicName};

use super::builder::{ConsumerBuilder, ReadFrom};
use super::reader::{Fetched, PartitionReader, Position};
use crate::ClientError;
use crate::client::partition_not_found;
use crate::metadata::TopicMetadata;
use crate::read_ahead::ReadAhead;

/// How long a consumer waits until a deleted topic is created again. Programs that recreate topics need a
/// moment between the two steps.
const RECREATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads all partitions of a topic, each with a [`PartitionReader`], and follows changes of the topic: added
/// partitions and a recreated topic are read from their start.
#[derive(Debug)]
pub(crate) struct TopicReader {
    options: ConsumerBuilder,
    read_ahead: Arc<ReadAhead>,
    topic: TopicName,
    /// Absent if the server does not report it.
    id: Option<TopicId>,
    /// The number of known partitions.
    partitions: u32,
    /// The highest number of partitions that a server has reported to a reader.
    reported_partitions: watch::Sender<u32>,
    initial_readers: Vec<PartitionReader>,
}

impl TopicReader {
    /// Requests the partitions, and their ends if the options depend on them.
    pub(crate) async fn open(options: ConsumerBuilder) -> Result<Self, ClientError> {
        let topic = TopicName::new(&options.topic)?;
        if options.partitions.is_none() || options.topic_id.is_none() {
            // The cached metadata may lack partitions, or belong to a deleted topic.
            options.client.mark_topic_stale(&topic);
        }
        let highest_chosen = options.partitions.iter().flatten().max().copied().unwrap_or(0);
        let deadline = options.client.deadline();
        let metadata = options.client.topic_metadata_for_partition(&topic, highest_chosen, deadline).await?;
        let partitions = metadata.partition_count();
        let reader = Self {
            read_ahead: Arc::default(),
            id: options.topic_id.or(metadata.id),
            topic,
            partitions,
            reported_partitions: watch::Sender::new(partitions),
            initial_readers: Vec::new(),
            options,
        };
        // Concurrently, because each partition without a leader takes until the time limit of a call.
        let chosen = reader.chosen_partitions()?;
        let initial_readers = chosen.into_iter().map(|partition| reader.initial_reader(partition));
        let initial_readers = try_join_all(initial_readers).await?;
        Ok(Self { initial_readers, ..reader })
    }

    /// Reads until every partition has reached its bounds or failed.
    pub(crate) async fn run(mut self, consumer: mpsc::Sender<Fetched>) {
        let mut reported_partitions = self.reported_partitions.subscribe();
        let mut readers = JoinSet::new();
        for partition_reader in std::mem::take(&mut self.initial_readers) {
            readers.spawn(partition_reader.run(consumer.clone()));
        }
        loop {
            tokio::select! {
                biased;
                Ok(()) = reported_partitions.changed() => {
                    let partitions = *reported_partitions.borrow_and_update();
                    for partition_reader in self.readers_for_added_partitions(partitions) {
                        readers.spawn(partition_reader.run(consumer.clone()));
                    }
                }
                ended = readers.join_next() => match ended {
                    None => return,
                    Some(Ok(Err(error))) => {
                        // The error affects all partitions.
                        readers.shutdown().await;
                        match self.follow_recreation(error, &consumer).await {
                            Ok(new) => new.into_iter().for_each(|partition_reader| {
                                readers.spawn(partition_reader.run(consumer.clone()));
                            }),
                            // The receiver may be gone.
                            Err(error) => return drop(consumer.send(Err(error)).await),
                        }
                    }
                    // The runtime has reported the panic.
                    Some(Ok(Ok(())) | Err(_)) => {}
                },
            }
        }
    }

    /// Returns readers for the partitions that were added, if all are to be read.
    fn readers_for_added_partitions(&mut self, partitions: u32) -> Vec<PartitionReader> {
        let known = self.partitions;
        self.partitions = partitions.max(known);
        if self.options.partitions.is_some() || self.options.until_end || partitions <= known {
            return Vec::new();
        }
        tracing::debug!(topic = %self.topic, known, partitions, "partitions were added to the topic");
        self.options.client.mark_topic_stale(&self.topic);
        (known..partitions).map(|partition| self.added_reader(partition)).collect()
    }

    /// After an error that says that the topic was deleted or recreated, waits until it exists again, informs the
    /// consumer, and returns readers for the new topic.
    ///
    /// # Errors
    /// If no topic replaces the old one, or the read was to stop at the old topic's end.
    async fn follow_recreation(
        &mut self,
        error: ApiError,
        consumer: &mpsc::Sender<Fetched>,
    ) -> Result<Vec<PartitionReader>, ClientError> {
        if self.options.until_end {
            return Err(error.into());
        }
        let (metadata, id) = self.wait_for_recreation(error).await?;
        (self.id, self.partitions) = (Some(id), metadata.partition_count());
        self.reported_partitions.send_replace(self.partitions);
        let recreated = ClientError::TopicRecreated { topic: self.topic.clone(), id };
        // If the receiver is gone, the new readers end too.
        drop(consumer.send(Err(recreated)).await);
        Ok(self.chosen_partitions()?.into_iter().map(|partition| self.added_reader(partition)).collect())
    }

    /// Waits until the topic exists again with another id.
    async fn wait_for_recreation(
        &self,
        error: ApiError,
    ) -> Result<(Arc<TopicMetadata>, TopicId), ClientError> {
        let client = &self.options.client;
        let mut attempts = client.attempts(Instant::now() + RECREATION_TIMEOUT);
        loop {
            client.mark_topic_stale(&self.topic);
            match client.topic_metadata(&self.topic, false).await {
                Ok(metadata) => {
                    // Otherwise the server does not know of the change yet.
                    if let Some(id) = metadata.id.filter(|id| Some(*id) != self.id) {
                        return Ok((metadata, id));
                    }
                }
                Err(error) if error.reason() == Some(Reason::TopicNotFound) => {}
                Err(error) => return Err(error),
            }
            attempts.retry_temporary(error.clone()).await?;
        }
    }

    /// The partitions to read.
    fn chosen_partitions(&self) -> Result<Vec<u32>, ClientError> {
        let Some(chosen) = &self.options.partitions else { return Ok((0..self.partitions).collect()) };
        match chosen.iter().find(|partition| **partition >= self.partitions) {
            Some(missing) => Err(partition_not_found(&self.topic, *missing, self.partitions).into()),
            None => Ok(chosen.iter().copied().collect()),
        }
    }

    /// The reader of a partition that exists when the consumer is built. Converts a position relative to the
    /// end into an offset, so that a reopened stream continues at the right place.
    async fn initial_reader(&self, partition: u32) -> Result<PartitionReader, ClientError> {
        let options = &self.options;
        let needs_tail = match options.from {
            ReadFrom::End | ReadFrom::Last(_) => true,
            ReadFrom::Offset(_) => options.clamp || options.until_end,
            ReadFrom::Start | ReadFrom::Time(_) => options.until_end,
        };
        let tail = match needs_tail {
            true => self.tail(partition).await?,
            false => Default::default(),
        };
        let end = options.isolation.end(&tail);
        let position = match options.from {
            ReadFrom::Start => Position::Start,
            // An offset after the end means the end. Otherwise, the records before that offset would be skipped once
            // they are appended.
            ReadFrom::Offset(offset) if options.clamp => {
                Position::At(offset.min(Offset::new(tail.high_watermark)))
            }
            ReadFrom::Offset(offset) => Position::At(offset),
            ReadFrom::Time(time) => Position::Since(time),
            ReadFrom::End | ReadFrom::Last(0) => Position::At(end),
            ReadFrom::Last(records) => {
                let start =
                    options.isolation.records_end(&tail).saturating_sub(records).max(tail.log_start_offset);
                Position::At(Offset::new(start))
            }
        };
        Ok(self.partition_reader(partition, position, end))
    }

    /// The reader of a partition that was created later: it starts at the first record, or at the requested
    /// time.
    fn added_reader(&self, partition: u32) -> PartitionReader {
        let position = match self.options.from {
            ReadFrom::Time(time) => Position::Since(time),
            _ => Position::Start,
        };
        self.partition_reader(partition, position, Offset::default())
    }

    /// The reader of a partition that ends at this offset now.
    fn partition_reader(&self, partition: u32, position: Position, end: Offset) -> PartitionReader {
        let options = &self.options;
        let until_end = options.until_end.then_some(end);
        let Self { read_ahead, topic, id, .. } = self;
        PartitionReader {
            reported_partitions: self.reported_partitions.clone(),
            until: [until_end, options.until_offset].into_iter().flatten().min(),
            until_time: options.until_time,
            key: options.key.clone(),
            max_records: options.max_records,
            consistency: options.consistency,
            isolation: options.isolation,
            clamp: options.clamp,
            retry_timeout: options.retry_timeout,
            picker: options.read_picker.as_ref().unwrap_or(options.client.read_picker()).clone(),
            heartbeat_interval: options.heartbeat_interval,
            high_watermark: end,
            ..PartitionReader::new(&options.client, read_ahead, topic, *id, partition, position)
        }
    }

    /// Returns the start and the end of a partition. The leader is asked, since a follower may
    /// lag behind acknowledged records. Without a leader, the values of a follower have to suffice.
    async fn tail(&self, partition: u32) -> Result<GetTailResponse, ClientError> {
        let client = &self.options.client;
        let topic = self.topic.as_str();
        let leader_timeout = self.options.leader_timeout;
        let deadline = leader_timeout.map_or(client.deadline(), |timeout| Instant::now() + timeout);
        let lacks_leader = || {
            let known = client.last_topic_metadata(&self.topic);
            known.is_some_and(|(metadata, _)| !metadata.has_leader(partition))
        };
        match client.get_tail_until(topic, partition, ReadConsistency::Linearizable, deadline).await {
            // Without a leader, the client asks one replica after another, and the last error may be that a server does
            // not run.
            Err(error)
                if error.reason() == Some(Reason::NoLeader) || leader_timeout.is_some() || lacks_leader() =>
            {
                client.get_tail_until(topic, partition, self.options.consistency, client.deadline()).await
            }
            tail => tail,
        }
    }
}
