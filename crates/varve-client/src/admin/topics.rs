//! Administration of topics and their partitions.

use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_types::{NodeId, Offset, Reason, Timestamp, TopicId, TopicName};

use super::{Admin, TopicOptions, TopicSettings};
use crate::ClientError;
use crate::client::{Replica, Target};

/// A topic in the list of topics.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSummary {
    /// Its name.
    pub name: TopicName,
    /// As [`Topic::id`].
    pub id: Option<TopicId>,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of replicas of each partition.
    pub replication_factor: u32,
}

/// The description of a topic.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Topic {
    /// Its name.
    pub name: TopicName,
    /// Differs from that of an earlier topic with the same name. `None` if the server does not report it.
    pub id: Option<TopicId>,
    /// When it was created.
    pub create_time: Option<Timestamp>,
    /// The number of replicas of each partition.
    pub replication_factor: u32,
    /// The settings as they were given.
    pub settings: TopicSettings,
    /// The settings with the defaults of the server that answered.
    pub effective_settings: TopicSettings,
    /// All partitions, sorted by number.
    pub partitions: Vec<Partition>,
    /// Where its first records came from, if it is a branch or was restored.
    pub origin: Option<TopicOrigin>,
    /// Whether the restore or branch that creates it has not finished. It can be neither read nor written until then.
    pub is_incomplete: bool,
    /// The names of its branches.
    pub branches: Vec<String>,
    /// The size of the files that it shares with its source and its branches. `None` if it has neither, or a partition
    /// did not answer.
    pub shared_bytes: Option<u64>,
}

/// The source of a branch or of a restored [`Topic`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicOrigin {
    /// Another topic of the cluster.
    Branch {
        /// The name of that topic.
        source: String,
        /// The append time up to which records were taken; `None` for all.
        at: Option<Timestamp>,
    },
    /// A backup.
    Backup {
        /// The address of its store.
        store: String,
        /// Its id.
        backup: String,
        /// The name of the topic in it.
        topic: String,
        /// The append time up to which records were taken; `None` for all.
        at: Option<Timestamp>,
    },
}

impl TopicOrigin {
    fn from_proto(origin: v1::TopicOrigin) -> Self {
        let v1::TopicOrigin { topic, store, backup, until_time } = origin;
        let at = until_time.as_ref().and_then(ms_from_timestamp).map(Timestamp::new);
        match backup.is_empty() {
            true => Self::Branch { source: topic, at },
            false => Self::Backup { store, backup, topic, at },
        }
    }
}

/// A partition of a [`Topic`]. Its offsets and size are `None` if no server with a replica answered.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// Its number, from 0.
    pub partition: u32,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The servers with a replica, including the leader.
    pub replicas: Vec<NodeId>,
    /// The offset of the first record.
    pub log_start_offset: Option<Offset>,
    /// The offset after the last committed record.
    pub high_watermark: Option<Offset>,
    /// The first offset of an open transaction, or else the high watermark. Consumers end there by default.
    pub last_stable_offset: Option<Offset>,
    /// The size of one replica on disk.
    pub size_bytes: Option<u64>,
    /// The archive of that replica. `None` unless the topic is compacted or has remote storage, or the partition has
    /// archive files.
    pub archive: Option<PartitionArchive>,
}

/// The immutable files with the older records of a [`Partition`], and the state of its compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionArchive {
    /// The size of the files on the disk.
    pub size_bytes: u64,
    /// The size of the files in the cluster's store.
    pub remote_bytes: u64,
    /// The size of the files that are still read from a backup, because they are not copied yet.
    pub restoring_bytes: u64,
    /// The number of files that the replica lacks, or that are damaged.
    pub missing_files: u32,
    /// The size of the records that are not compacted yet.
    pub dirty_bytes: u64,
    /// The progress of the running pass of compaction, from 0 to 100.
    pub pass_percent: Option<u32>,
}

impl TopicSummary {
    fn from_proto(topic: v1::TopicSummary) -> Result<Self, ClientError> {
        Ok(Self {
            name: TopicName::new(&topic.name)?,
            id: topic.id.parse().ok(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
        })
    }
}

impl Topic {
    pub(super) fn from_proto(topic: v1::Topic) -> Result<Self, ClientError> {
        Ok(Self {
            name: TopicName::new(&topic.name)?,
            id: topic.id.parse().ok(),
            create_time: topic.create_time.as_ref().and_then(ms_from_timestamp).map(Timestamp::new),
            replication_factor: topic.replication_factor,
            settings: TopicSettings::from_proto(topic.settings.unwrap_or_default()),
            effective_settings: TopicSettings::from_proto(topic.effective_settings.unwrap_or_default()),
            partitions: topic.partitions.into_iter().map(Partition::from_proto).collect(),
            origin: topic.origin.map(TopicOrigin::from_proto),
            is_incomplete: topic.incomplete,
            branches: topic.branches,
            shared_bytes: topic.shared_bytes,
        })
    }
}

impl Partition {
    fn from_proto(partition: v1::Partition) -> Self {
        Self {
            partition: partition.partition,
            leader: partition.leader.map(NodeId::new),
            replicas: partition.replicas.into_iter().map(NodeId::new).collect(),
            log_start_offset: partition.log_start_offset.map(Offset::new),
            high_watermark: partition.high_watermark.map(Offset::new),
            last_stable_offset: partition.last_stable_offset.map(Offset::new),
            size_bytes: partition.size_bytes,
            archive: partition.archive.map(|archive| PartitionArchive {
                size_bytes: archive.size_bytes,
                remote_bytes: archive.remote_bytes,
                restoring_bytes: archive.restoring_bytes,
                missing_files: archive.missing_files,
                dirty_bytes: archive.dirty_bytes,
                pass_percent: archive.pass_percent,
            }),
        }
    }
}

impl Admin<'_> {
    /// Creates a topic.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_REQUEST`, or as for any call. If the answer was lost,
    /// the topic may exist: see [`ClientError::may_have_happened`].
    pub async fn create_topic(self, topic: &str, options: TopicOptions) -> Result<Topic, ClientError> {
        Topic::from_proto(self.client.unstable().create_topic(options.into_create_request(topic)).await?)
    }

    /// Lists the topics, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_topics(self) -> Result<Vec<TopicSummary>, ClientError> {
        self.client.unstable().list_topics().await?.into_iter().map(TopicSummary::from_proto).collect()
    }

    /// Describes a topic. Offsets and sizes come from the leaders of the partitions, if they answer.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or as for any call.
    pub async fn describe_topic(self, topic: &str) -> Result<Topic, ClientError> {
        Topic::from_proto(self.client.unstable().describe_topic(topic).await?)
    }

    /// Changes the settings or the number of replicas of a topic, or adds partitions. Does not wait until replicas are
    /// added or removed.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `INVALID_REQUEST`, or as for any call.
    pub async fn alter_topic(self, topic: &str, options: TopicOptions) -> Result<Topic, ClientError> {
        Topic::from_proto(self.client.unstable().alter_topic(options.into_alter_request(topic)).await?)
    }

    /// Whether a topic exists. If it does, a producer or consumer that is built next need not ask for it again.
    ///
    /// # Errors
    /// `INVALID_TOPIC_NAME`, or as for any call.
    pub async fn topic_exists(self, topic: &str) -> Result<bool, ClientError> {
        match self.client.topic_metadata(&TopicName::new(topic)?, false).await {
            Ok(_) => Ok(true),
            Err(error) if error.reason() == Some(Reason::TopicNotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes a topic with all its records. This cannot be undone.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or as for any call. If the answer was lost, the topic may be deleted: see
    /// [`ClientError::may_have_happened`].
    pub async fn delete_topic(self, topic: &str) -> Result<(), ClientError> {
        let topic = TopicName::new(topic)?;
        self.client.mark_topic_stale(&topic);
        let request = v1::DeleteTopicRequest { name: topic.to_string() };
        self.client.call(request).await?;
        Ok(())
    }

    /// Deletes the records of a partition before an offset, and returns the new log start offset. This cannot
    /// be undone.
    ///
    /// # Errors
    /// `OFFSET_BEYOND_TAIL`, `PARTITION_NOT_FOUND`, `TOPIC_NOT_FOUND`, or as for any call.
    pub async fn trim_topic(
        self,
        topic: &str,
        partition: u32,
        before_offset: u64,
    ) -> Result<u64, ClientError> {
        let topic = TopicName::new(topic)?;
        let request = v1::TrimTopicRequest { topic: topic.to_string(), partition, before_offset };
        let target = Target { topic: &topic, partition, replica: Replica::Leader };
        let attempts = self.client.attempts(self.client.deadline());
        let call = self.client.call_partition(target, true, attempts, request);
        Ok(call.await?.log_start_offset)
    }
}
