// Generated from messages.txt by tests/it/generated.rs.

mod alter_configs;
mod alter_user_scram_credentials;
mod api_versions;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_topic_partitions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod fetch;
mod find_coordinator;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod produce;
mod sasl_authenticate;
mod sasl_handshake;
mod sync_group;

use bytes::Bytes;

pub use alter_configs::*;
pub use alter_user_scram_credentials::*;
pub use api_versions::*;
pub use consumer_group_describe::*;
pub use consumer_group_heartbeat::*;
pub use create_partitions::*;
pub use create_topics::*;
pub use delete_groups::*;
pub use delete_records::*;
pub use delete_topics::*;
pub use describe_acls::*;
pub use describe_client_quotas::*;
pub use describe_cluster::*;
pub use describe_configs::*;
pub use describe_groups::*;
pub use describe_log_dirs::*;
pub use describe_topic_partitions::*;
pub use describe_user_scram_credentials::*;
pub use elect_leaders::*;
pub use fetch::*;
pub use find_coordinator::*;
pub use heartbeat::*;
pub use incremental_alter_configs::*;
pub use init_producer_id::*;
pub use join_group::*;
pub use leave_group::*;
pub use list_config_resources::*;
pub use list_groups::*;
pub use list_offsets::*;
pub use metadata::*;
pub use offset_commit::*;
pub use offset_delete::*;
pub use offset_fetch::*;
pub use offset_for_leader_epoch::*;
pub use produce::*;
pub use sasl_authenticate::*;
pub use sasl_handshake::*;
pub use sync_group::*;

use crate::{
    DecodeError, ErrorCode, Message, Request,
    message::Versions,
    primitives::{Decoder, Encoder, Wire},
};

/// The APIs that this crate knows, with their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ApiKey {
    Produce = 0,
    Fetch = 1,
    ListOffsets = 2,
    Metadata = 3,
    OffsetCommit = 8,
    OffsetFetch = 9,
    FindCoordinator = 10,
    JoinGroup = 11,
    Heartbeat = 12,
    LeaveGroup = 13,
    SyncGroup = 14,
    DescribeGroups = 15,
    ListGroups = 16,
    SaslHandshake = 17,
    ApiVersions = 18,
    CreateTopics = 19,
    DeleteTopics = 20,
    DeleteRecords = 21,
    InitProducerId = 22,
    OffsetForLeaderEpoch = 23,
    DescribeAcls = 29,
    DescribeConfigs = 32,
    AlterConfigs = 33,
    DescribeLogDirs = 35,
    SaslAuthenticate = 36,
    CreatePartitions = 37,
    DeleteGroups = 42,
    ElectLeaders = 43,
    IncrementalAlterConfigs = 44,
    OffsetDelete = 47,
    DescribeClientQuotas = 48,
    DescribeUserScramCredentials = 50,
    AlterUserScramCredentials = 51,
    DescribeCluster = 60,
    ConsumerGroupHeartbeat = 68,
    ConsumerGroupDescribe = 69,
    ListConfigResources = 74,
    DescribeTopicPartitions = 75,
}

impl ApiKey {
    /// All of them.
    pub const ALL: [Self; 38] = [
        Self::Produce,
        Self::Fetch,
        Self::ListOffsets,
        Self::Metadata,
        Self::OffsetCommit,
        Self::OffsetFetch,
        Self::FindCoordinator,
        Self::JoinGroup,
        Self::Heartbeat,
        Self::LeaveGroup,
        Self::SyncGroup,
        Self::DescribeGroups,
        Self::ListGroups,
        Self::SaslHandshake,
        Self::ApiVersions,
        Self::CreateTopics,
        Self::DeleteTopics,
        Self::DeleteRecords,
        Self::InitProducerId,
        Self::OffsetForLeaderEpoch,
        Self::DescribeAcls,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::DescribeLogDirs,
        Self::SaslAuthenticate,
        Self::CreatePartitions,
        Self::DeleteGroups,
        Self::ElectLeaders,
        Self::IncrementalAlterConfigs,
        Self::OffsetDelete,
        Self::DescribeClientQuotas,
        Self::DescribeUserScramCredentials,
        Self::AlterUserScramCredentials,
        Self::DescribeCluster,
        Self::ConsumerGroupHeartbeat,
        Self::ConsumerGroupDescribe,
        Self::ListConfigResources,
        Self::DescribeTopicPartitions,
    ];

    pub(crate) fn version_ranges(self) -> Versions {
        let (served, advertised_min, flexible_min) = match self {
            Self::Produce => (3..=13, 0, 9),
            Self::Fetch => (4..=17, 4, 12),
            Self::ListOffsets => (1..=9, 1, 6),
            Self::Metadata => (0..=13, 0, 9),
            Self::OffsetCommit => (2..=10, 2, 8),
            Self::OffsetFetch => (1..=10, 1, 6),
            Self::FindCoordinator => (0..=5, 0, 3),
            Self::JoinGroup => (0..=9, 0, 6),
            Self::Heartbeat => (0..=4, 0, 4),
            Self::LeaveGroup => (0..=5, 0, 4),
            Self::SyncGroup => (0..=5, 0, 4),
            Self::DescribeGroups => (0..=6, 0, 5),
            Self::ListGroups => (0..=5, 0, 3),
            Self::SaslHandshake => (0..=1, 0, i16::MAX),
            Self::ApiVersions => (0..=4, 0, 3),
            Self::CreateTopics => (2..=7, 2, 5),
            Self::DeleteTopics => (1..=6, 1, 4),
            Self::DeleteRecords => (0..=2, 0, 2),
            Self::InitProducerId => (0..=4, 0, 2),
            Self::OffsetForLeaderEpoch => (2..=4, 2, 4),
            Self::DescribeAcls => (1..=3, 1, 2),
            Self::DescribeConfigs => (1..=4, 1, 4),
            Self::AlterConfigs => (0..=2, 0, 2),
            Self::DescribeLogDirs => (1..=4, 1, 2),
            Self::SaslAuthenticate => (0..=2, 0, 2),
            Self::CreatePartitions => (0..=3, 0, 2),
            Self::DeleteGroups => (0..=2, 0, 2),
            Self::ElectLeaders => (0..=2, 0, 2),
            Self::IncrementalAlterConfigs => (0..=1, 0, 1),
            Self::OffsetDelete => (0..=0, 0, i16::MAX),
            Self::DescribeClientQuotas => (0..=1, 0, 1),
            Self::DescribeUserScramCredentials => (0..=0, 0, 0),
            Self::AlterUserScramCredentials => (0..=0, 0, 0),
            Self::DescribeCluster => (0..=1, 0, 0),
            Self::ConsumerGroupHeartbeat => (0..=1, 0, 0),
            Self::ConsumerGroupDescribe => (0..=1, 0, 0),
            Self::ListConfigResources => (0..=1, 0, 0),
            Self::DescribeTopicPartitions => (0..=0, 0, 0),
        };
        Versions { served, advertised_min, flexible_min }
    }
}
