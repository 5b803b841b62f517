// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub struct OffsetCommitRequest {
    pub group_id: String,
    pub generation_id_or_member_epoch: i32,
    pub member_id: String,
    /// Since version 7.
    pub group_instance_id: Option<String>,
    /// In versions 2 to 4.
    pub retention_time_ms: i64,
    pub topics: Vec<OffsetCommitRequestTopic>,
}

impl Default for OffsetCommitRequest {
    fn default() -> Self {
        Self {
            group_id: String::new(),
            generation_id_or_member_epoch: -1,
            member_id: String::new(),
            group_instance_id: None,
            retention_time_ms: -1,
            topics: Vec::new(),
        }
    }
}

impl Wire for OffsetCommitRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            group_id: from.read()?,
            generation_id_or_member_epoch: from.read()?,
            member_id: from.read()?,
            group_instance_id: from.read_if(from.version >= 7)?,
            retention_time_ms: from.read_or(from.version <= 4, -1)?,
            topics: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.group_id);
        to.write(&self.generation_id_or_member_epoch);
        to.write(&self.member_id);
        to.write_if(to.version >= 7, &self.group_instance_id);
        to.write_if(to.version <= 4, &self.retention_time_ms);
        to.write(&self.topics);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetCommitRequestTopic {
    /// In versions 2 to 9.
    pub name: String,
    /// Since version 10.
    pub topic_id: [u8; 16],
    pub partitions: Vec<OffsetCommitRequestPartition>,
}

impl Wire for OffsetCommitRequestTopic {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            name: from.read_if(from.version <= 9)?,
            topic_id: from.read_if(from.version >= 10)?,
            partitions: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version <= 9, &self.name);
        to.write_if(to.version >= 10, &self.topic_id);
        to.write(&self.partitions);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct OffsetCommitRequestPartition {
    pub partition_index: i32,
    pub committed_offset: i64,
    /// Since version 6.
    pub committed_leader_epoch: i32,
    pub committed_metadata: Option<String>,
}

impl Default for OffsetCommitRequestPartition {
    fn default() -> Self {
        Self { partition_index: 0, committed_offset: 0, committed_leader_epoch: -1, committed_metadata: None }
    }
}

impl Wire for OffsetCommitRequestPartition {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            partition_index: from.read()?,
            committed_offset: from.read()?,
            committed_leader_epoch: from.read_or(from.version >= 6, -1)?,
            committed_metadata: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.partition_index);
        to.write(&self.committed_offset);
        to.write_if(to.version >= 6, &self.committed_leader_epoch);
        to.write(&self.committed_metadata);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetCommitResponse {
    /// Since version 3.
    pub throttle_time_ms: i32,
    pub topics: Vec<OffsetCommitResponseTopic>,
}

impl Wire for OffsetCommitResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { throttle_time_ms: from.read_if(from.version >= 3)?, topics: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version >= 3, &self.throttle_time_ms);
        to.write(&self.topics);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetCommitResponseTopic {
    /// In versions 2 to 9.
    pub name: String,
    /// Since version 10.
    pub topic_id: [u8; 16],
    pub partitions: Vec<OffsetCommitResponsePartition>,
}

impl Wire for OffsetCommitResponseTopic {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            name: from.read_if(from.version <= 9)?,
            topic_id: from.read_if(from.version >= 10)?,
            partitions: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version <= 9, &self.name);
        to.write_if(to.version >= 10, &self.topic_id);
        to.write(&self.partitions);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetCommitResponsePartition {
    pub partition_index: i32,
    pub error_code: ErrorCode,
}

impl Wire for OffsetCommitResponsePartition {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { partition_index: from.read()?, error_code: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.partition_index);
        to.write(&self.error_code);
        to.write_no_tags();
    }
}

impl Message for OffsetCommitRequest {
    const API: ApiKey = ApiKey::OffsetCommit;
}

impl Message for OffsetCommitResponse {
    const API: ApiKey = ApiKey::OffsetCommit;
}

impl Request for OffsetCommitRequest {
    type Response = OffsetCommitResponse;
}
