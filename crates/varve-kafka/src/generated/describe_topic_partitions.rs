// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub struct DescribeTopicPartitionsRequest {
    pub topics: Vec<DescribeTopicPartitionsRequestTopic>,
    pub response_partition_limit: i32,
    pub cursor: Option<DescribeTopicPartitionsCursor>,
}

impl Default for DescribeTopicPartitionsRequest {
    fn default() -> Self {
        Self { topics: Vec::new(), response_partition_limit: 2000, cursor: None }
    }
}

impl Wire for DescribeTopicPartitionsRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value =
            Self { topics: from.read()?, response_partition_limit: from.read()?, cursor: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.topics);
        to.write(&self.response_partition_limit);
        to.write(&self.cursor);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeTopicPartitionsRequestTopic {
    pub name: String,
}

impl Wire for DescribeTopicPartitionsRequestTopic {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { name: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.name);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeTopicPartitionsCursor {
    pub topic_name: String,
    pub partition_index: i32,
}

impl Wire for DescribeTopicPartitionsCursor {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { topic_name: from.read()?, partition_index: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.topic_name);
        to.write(&self.partition_index);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeTopicPartitionsResponse {
    pub throttle_time_ms: i32,
    pub topics: Vec<DescribeTopicPartitionsResponseTopic>,
    pub next_cursor: Option<DescribeTopicPartitionsCursor>,
}

impl Wire for DescribeTopicPartitionsResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { throttle_time_ms: from.read()?, topics: from.read()?, next_cursor: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.throttle_time_ms);
        to.write(&self.topics);
        to.write(&self.next_cursor);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct DescribeTopicPartitionsResponseTopic {
    pub error_code: ErrorCode,
    pub name: Option<String>,
    pub topic_id: [u8; 16],
    pub is_internal: bool,
    pub partitions: Vec<DescribeTopicPartitionsResponsePartition>,
    pub topic_authorized_operations: i32,
}

impl Default for DescribeTopicPartitionsResponseTopic {
    fn default() -> Self {
        Self {
            error_code: ErrorCode::NONE,
            name: None,
            topic_id: [0; 16],
            is_internal: false,
            partitions: Vec::new(),
            topic_authorized_operations: i32::MIN,
        }
    }
}

impl Wire for DescribeTopicPartitionsResponseTopic {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            error_code: from.read()?,
            name: from.read()?,
            topic_id: from.read()?,
            is_internal: from.read()?,
            partitions: from.read()?,
            topic_authorized_operations: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.error_code);
        to.write(&self.name);
        to.write(&self.topic_id);
        to.write(&self.is_internal);
        to.write(&self.partitions);
        to.write(&self.topic_authorized_operations);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct DescribeTopicPartitionsResponsePartition {
    pub error_code: ErrorCode,
    pub partition_index: i32,
    pub leader_id: i32,
    pub leader_epoch: i32,
    pub replica_nodes: Vec<i32>,
    pub isr_nodes: Vec<i32>,
    pub eligible_leader_replicas: Option<Vec<i32>>,
    pub last_known_elr: Option<Vec<i32>>,
    pub offline_replicas: Vec<i32>,
}

impl Default for DescribeTopicPartitionsResponsePartition {
    fn default() -> Self {
        Self {
            error_code: ErrorCode::NONE,
            partition_index: 0,
            leader_id: 0,
            leader_epoch: -1,
            replica_nodes: Vec::new(),
            isr_nodes: Vec::new(),
            eligible_leader_replicas: None,
            last_known_elr: None,
            offline_replicas: Vec::new(),
        }
    }
}

impl Wire for DescribeTopicPartitionsResponsePartition {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            error_code: from.read()?,
            partition_index: from.read()?,
            leader_id: from.read()?,
            leader_epoch: from.read()?,
            replica_nodes: from.read()?,
            isr_nodes: from.read()?,
            eligible_leader_replicas: from.read()?,
            last_known_elr: from.read()?,
            offline_replicas: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.error_code);
        to.write(&self.partition_index);
        to.write(&self.leader_id);
        to.write(&self.leader_epoch);
        to.write(&self.replica_nodes);
        to.write(&self.isr_nodes);
        to.write(&self.eligible_leader_replicas);
        to.write(&self.last_known_elr);
        to.write(&self.offline_replicas);
        to.write_no_tags();
    }
}

impl Message for DescribeTopicPartitionsRequest {
    const API: ApiKey = ApiKey::DescribeTopicPartitions;
}

impl Message for DescribeTopicPartitionsResponse {
    const API: ApiKey = ApiKey::DescribeTopicPartitions;
}

impl Request for DescribeTopicPartitionsRequest {
    type Response = DescribeTopicPartitionsResponse;
}
