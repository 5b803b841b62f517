//! Resets of consumer groups: processing records again, or skipping them.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use varve_types::{Offset, Reason, TopicName};

use super::Admin;
use crate::{ClientError, ReadConsistency, ReadFrom, TopicPartition};

/// Partitions whose offsets are looked up at the same time.
const LOOKUPS_AT_ONCE: usize = 16;

/// The offset of a consumer group in a partition before and after a reset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetChange {
    /// The partition.
    pub partition: u32,
    /// The committed offset, if there is one.
    pub current: Option<Offset>,
    /// The new offset.
    pub new: Offset,
}

/// Why a reset cannot be planned.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ResetError {
    /// The topic has no such partition.
    #[error("topic {topic} has no partition {partition}")]
    NoPartition {
        /// The topic.
        topic: TopicName,
        /// The partition.
        partition: u32,
    },
    /// A partition does not contain the offset.
    #[error("topic {topic} partition {partition} has no offset {offset}")]
    NoOffset {
        /// The topic.
        topic: TopicName,
        /// The partition.
        partition: u32,
        /// The offset.
        offset: Offset,
        /// The first offset of the partition.
        start: Offset,
        /// The offset that the next record gets.
        end: Offset,
    },
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl Admin<'_> {
    /// Finds the offsets at which a consumer group continues if it is reset to a position: in one partition of a topic,
    /// or in all of them. Changes nothing. The group need not exist.
    ///
    /// # Errors
    /// If the topic, the partition or the offset does not exist, or a request fails.
    pub async fn plan_group_reset(
        self,
        group: &str,
        topic: &TopicName,
        partition: Option<u32>,
        to: ReadFrom,
    ) -> Result<Vec<OffsetChange>, ResetError> {
        let description = self.describe_topic(topic.as_str()).await?;
        let mut partitions: Vec<u32> = description.partitions.iter().map(|found| found.partition).collect();
        if let Some(partition) = partition {
            partitions.retain(|found| *found == partition);
            if partitions.is_empty() {
                return Err(ResetError::NoPartition { topic: topic.clone(), partition });
            }
        }
        let mut positions = match self.describe_group(group).await {
            Ok(group) => group.positions,
            Err(error) if error.reason() == Some(Reason::GroupNotFound) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        positions.retain(|position| position.partition.topic == *topic);
        let changes = stream::iter(partitions).map(|partition| {
            let position = positions.iter().find(|position| position.partition.partition == partition);
            let current = position.and_then(|position| position.committed_offset);
            async move {
                let new = self.offset_after_reset(topic, partition, to).await?;
                Ok::<_, ResetError>(OffsetChange { partition, current, new })
            }
        });
        changes.buffered(LOOKUPS_AT_ONCE).try_collect().await
    }

    /// Sets the offsets of a plan.
    ///
    /// # Errors
    /// As [`Admin::set_group_offsets`].
    pub async fn apply_group_reset(
        self,
        group: &str,
        topic: &TopicName,
        changes: &[OffsetChange],
    ) -> Result<(), ClientError> {
        let offsets = changes
            .iter()
            .map(|change| (TopicPartition { topic: topic.clone(), partition: change.partition }, change.new));
        self.set_group_offsets(group, offsets.collect::<Vec<_>>()).await
    }

    async fn offset_after_reset(
        self,
        topic: &TopicName,
        partition: u32,
        to: ReadFrom,
    ) -> Result<Offset, ResetError> {
        let offsets = self.client.offset_range(topic.as_str(), partition, ReadConsistency::Linearizable);
        let Range { start, end } = offsets.await?;
        Ok(match to {
            ReadFrom::Start => start,
            ReadFrom::Offset(offset) if (start..=end).contains(&offset) => offset,
            ReadFrom::Offset(offset) => {
                return Err(ResetError::NoOffset { topic: topic.clone(), partition, offset, start, end });
            }
            // Not the high watermark: the group would skip the records of open transactions.
            ReadFrom::End | ReadFrom::Last(_) | ReadFrom::Time(_) => {
                self.client.find_offset(topic.as_str(), partition, to).await?
            }
        })
    }
}
