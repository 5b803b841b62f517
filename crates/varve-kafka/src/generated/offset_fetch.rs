// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetFetchRequest {
    /// In versions 1 to 7.
    pub group_id: String,
    /// In versions 1 to 7.
    pub topics: Option<Vec<OffsetFetchRequestTopic>>,
    /// Since version 8.
    pub groups: Vec<OffsetFetchRequestGroup>,
    /// Since version 7.
    pub require_stable: bool,
}

impl Wire for OffsetFetchRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            group_id: from.read_if(from.version <= 7)?,
            topics: from.read_if(from.version <= 7)?,
            groups: from.read_if(from.version >= 8)?,
            require_stable: from.read_if(from.version >= 7)?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version <= 7, &self.group_id);
        if to.version <= 7 {
            to.write_or_empty((2..=7).contains(&to.version), &self.topics);
        }
        to.write_if(to.version >= 8, &self.groups);
        to.write_if(to.version >= 7, &self.require_stable);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetFetchRequestTopic {
    /// In versions 1 to 9.
    pub name: String,
    /// Since version 10.
    pub topic_id: [u8; 16],
    pub partition_indexes: Vec<i32>,
}

impl Wire for OffsetFetchRequestTopic {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            name: from.read_if(from.version <= 9)?,
            topic_id: from.read_if(from.version >= 10)?,
            partition_indexes: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version <= 9, &self.name);
        to.write_if(to.version >= 10, &self.topic_id);
        to.write(&self.partition_indexes);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct OffsetFetchRequestGroup {
    pub group_id: String,
    /// Since version 9.
    pub member_id: Option<String>,
    /// Since version 9.
    pub member_epoch: i32,
    pub topics: Option<Vec<OffsetFetchRequestTopic>>,
}

impl Default for OffsetFetchRequestGroup {
    fn default() -> Self {
        Self { group_id: String::new(), member_id: None, member_epoch: -1, topics: None }
    }
}

impl Wire for OffsetFetchRequestGroup {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            group_id: from.read()?,
            member_id: from.read_if(from.version >= 9)?,
            member_epoch: from.read_or(from.version >= 9, -1)?,
            topics: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.group_id);
        to.write_if(to.version >= 9, &self.member_id);
        to.write_if(to.version >= 9, &self.member_epoch);
        to.write(&self.topics);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetFetchResponse {
    /// Since version 3.
    pub throttle_time_ms: i32,
    /// In versions 1 to 7.
    pub topics: Vec<OffsetFetchResponseTopic>,
    /// In versions 2 to 7.
    pub error_code: ErrorCode,
    /// Since version 8.
    pub groups: Vec<OffsetFetchResponseGroup>,
}

impl Wire for OffsetFetchResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            throttle_time_ms: from.read_if(from.version >= 3)?,
            topics: from.read_if(from.version <= 7)?,
            error_code: from.read_if((2..=7).contains(&from.version))?,
            groups: from.read_if(from.version >= 8)?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version >= 3, &self.throttle_time_ms);
        to.write_if(to.version <= 7, &self.topics);
        to.write_if((2..=7).contains(&to.version), &self.error_code);
        to.write_if(to.version >= 8, &self.groups);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetFetchResponseTopic {
    /// In versions 1 to 9.
    pub name: String,
    /// Since version 10.
    pub topic_id: [u8; 16],
    pub partitions: Vec<OffsetFetchResponsePartition>,
}

impl Wire for OffsetFetchResponseTopic {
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
pub struct OffsetFetchResponsePartition {
    pub partition_index: i32,
    pub committed_offset: i64,
    /// Since version 5.
    pub committed_leader_epoch: i32,
    pub metadata: Option<String>,
    pub error_code: ErrorCode,
}

impl Default for OffsetFetchResponsePartition {
    fn default() -> Self {
        Self {
            partition_index: 0,
            committed_offset: 0,
            committed_leader_epoch: -1,
            metadata: None,
            error_code: ErrorCode::NONE,
        }
    }
}

impl Wire for OffsetFetchResponsePartition {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            partition_index: from.read()?,
            committed_offset: from.read()?,
            committed_leader_epoch: from.read_or(from.version >= 5, -1)?,
            metadata: from.read()?,
            error_code: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.partition_index);
        to.write(&self.committed_offset);
        to.write_if(to.version >= 5, &self.committed_leader_epoch);
        to.write(&self.metadata);
        to.write(&self.error_code);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OffsetFetchResponseGroup {
    pub group_id: String,
    pub topics: Vec<OffsetFetchResponseTopic>,
    pub error_code: ErrorCode,
}

impl Wire for OffsetFetchResponseGroup {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { group_id: from.read()?, topics: from.read()?, error_code: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.group_id);
        to.write(&self.topics);
        to.write(&self.error_code);
        to.write_no_tags();
    }
}

impl Message for OffsetFetchRequest {
    const API: ApiKey = ApiKey::OffsetFetch;
}

impl Message for OffsetFetchResponse {
    const API: ApiKey = ApiKey::OffsetFetch;
}

impl Request for OffsetFetchRequest {
    type Response = OffsetFetchResponse;
}
