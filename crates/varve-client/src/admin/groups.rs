//! Administration of consumer groups.

use std::time::Duration;

use varve_api::time::duration_from_proto;
use varve_api::v1;
use varve_types::{Offset, TopicName};

use super::Admin;
use crate::{ClientError, TopicPartition};

/// The state of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupState {
    /// It has no members.
    Empty,
    /// Partitions are being moved between members.
    Rebalancing,
    /// All members own the partitions that are assigned to them.
    Stable,
    /// A state that this version of the client does not know.
    Unknown,
}

/// A consumer group in the list of groups.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSummary {
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: GroupState,
    /// The number of members.
    pub members: u32,
}

/// The description of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// Its state.
    pub state: GroupState,
    /// How partitions are assigned.
    pub assignor: String,
    /// Its members.
    pub members: Vec<GroupMember>,
    /// Partitions with an owner, and all partitions of the topics with an offset, sorted.
    pub positions: Vec<GroupPosition>,
}

/// A member of a [`Group`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// Its id.
    pub id: String,
    /// Its name, if it is a static member.
    pub instance_id: Option<String>,
    /// The name of its client.
    pub client_id: String,
    /// The address from which it connects.
    pub client_host: String,
    /// The topics that it subscribes to.
    pub topics: Vec<String>,
}

/// The progress of a [`Group`] in a partition. The end and the lag are `None` if the leader did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupPosition {
    /// The partition.
    pub partition: TopicPartition,
    /// The member that owns the partition, if there is one.
    pub member_id: Option<String>,
    /// The offset of the next record to process, if one is committed.
    pub committed_offset: Option<Offset>,
    /// The high watermark.
    pub end_offset: Option<Offset>,
    /// The number of records that the group has yet to process. It counts offsets, so it includes records that
    /// compaction has removed.
    pub lag_records: Option<u64>,
    /// The time since the first of these records was appended.
    pub lag_time: Option<Duration>,
}

impl GroupState {
    fn from_proto(state: v1::GroupState) -> Self {
        match state {
            v1::GroupState::Empty => Self::Empty,
            v1::GroupState::Rebalancing => Self::Rebalancing,
            v1::GroupState::Stable => Self::Stable,
            v1::GroupState::Unspecified => Self::Unknown,
        }
    }
}

impl GroupSummary {
    fn from_proto(group: v1::GroupSummary) -> Self {
        Self { state: GroupState::from_proto(group.state()), name: group.name, members: group.members }
    }
}

impl Group {
    fn from_proto(group: v1::DescribeGroupResponse) -> Result<Self, ClientError> {
        Ok(Self {
            state: GroupState::from_proto(group.state()),
            assignor: group.assignor,
            members: group.members.into_iter().map(GroupMember::from_proto).collect(),
            positions: group
                .positions
                .into_iter()
                .map(GroupPosition::from_proto)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl GroupMember {
    fn from_proto(member: v1::GroupMember) -> Self {
        Self {
            id: member.id,
            instance_id: Some(member.instance_id).filter(|id| !id.is_empty()),
            client_id: member.client_id,
            client_host: member.client_host,
            topics: member.topics,
        }
    }
}

impl GroupPosition {
    fn from_proto(position: v1::GroupPosition) -> Result<Self, ClientError> {
        Ok(Self {
            partition: TopicPartition {
                topic: TopicName::new(&position.topic)?,
                partition: position.partition,
            },
            member_id: Some(position.member_id).filter(|id| !id.is_empty()),
            committed_offset: position.committed_offset.map(Offset::new),
            end_offset: position.end_offset.map(Offset::new),
            lag_records: position.lag_records,
            lag_time: position.lag_time.as_ref().and_then(duration_from_proto),
        })
    }
}

impl Admin<'_> {
    /// Lists the consumer groups, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_groups(self) -> Result<Vec<GroupSummary>, ClientError> {
        Ok(self.client.unstable().list_groups().await?.into_iter().map(GroupSummary::from_proto).collect())
    }

    /// The members of a consumer group, its committed offsets, and how far it is behind.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, or as for any call.
    pub async fn describe_group(self, group: &str) -> Result<Group, ClientError> {
        Group::from_proto(self.client.unstable().describe_group(group).await?)
    }

    /// Sets the offsets of a consumer group that has no members. A missing group is created.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call. Thousands of offsets take
    /// several requests, and some of them may then be set.
    pub async fn set_group_offsets(
        self,
        group: &str,
        offsets: impl IntoIterator<Item = (TopicPartition, Offset)>,
    ) -> Result<(), ClientError> {
        let offsets = offsets.into_iter().map(|(partition, offset)| v1::GroupOffset {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            offset: offset.get(),
            ..v1::GroupOffset::default()
        });
        self.client.unstable().set_group_offsets(group, offsets.collect()).await
    }

    /// Deletes the offsets of a consumer group in partitions of a topic that none of its members reads.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `GROUP_NOT_EMPTY`, or as for any call.
    pub async fn delete_group_offsets(
        self,
        group: &str,
        topic: &str,
        partitions: &[u32],
    ) -> Result<(), ClientError> {
        let partitions = v1::TopicPartitions {
            topic: topic.to_owned(),
            partitions: partitions.to_vec(),
            ..v1::TopicPartitions::default()
        };
        let request = v1::DeleteOffsetsRequest { group: group.to_owned(), partitions: vec![partitions] };
        self.client.call(request).await.map(drop)
    }

    /// Deletes a consumer group that has no members, with its offsets.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `GROUP_NOT_EMPTY`, or as for any call. If the answer was lost, the group may be deleted:
    /// see [`ClientError::may_have_happened`].
    pub async fn delete_group(self, group: &str) -> Result<(), ClientError> {
        let request = v1::DeleteGroupRequest { group: group.to_owned() };
        self.client.call(request).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_and_unknown_values_of_the_protocol_are_explicit() {
        let position = v1::GroupPosition {
            topic: "orders".into(),
            partition: 2,
            committed_offset: Some(7),
            ..Default::default()
        };
        let answer = v1::DescribeGroupResponse { state: 99, positions: vec![position], ..Default::default() };
        let group = Group::from_proto(answer).expect("the name of the topic is valid");
        assert_eq!(group.state, GroupState::Unknown);
        let position = &group.positions[0];
        assert_eq!(position.partition.to_string(), "orders/2");
        assert_eq!(position.committed_offset, Some(Offset::new(7)));
        assert_eq!(position.member_id, None);
    }
}
