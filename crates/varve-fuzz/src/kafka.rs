//! The fuzz target for Kafka's protocol.

use bytes::{Buf, Bytes};
use varve_kafka::*;

/// Decodes a Kafka request without its length prefix. Then it decodes the same bytes as a response of this API.
///
/// # Panics
/// If a decoded message changes when it is encoded and decoded again.
pub fn kafka_messages(data: &[u8]) {
    let mut bytes = Bytes::copy_from_slice(data);
    let Ok(header) = RequestHeader::decode(&mut bytes) else { return };
    let Some(api) = header.api() else { return };
    let decode = match api {
        ApiKey::Produce => decode::<ProduceRequest>,
        ApiKey::Fetch => decode::<FetchRequest>,
        ApiKey::ListOffsets => decode::<ListOffsetsRequest>,
        ApiKey::Metadata => decode::<MetadataRequest>,
        ApiKey::OffsetCommit => decode::<OffsetCommitRequest>,
        ApiKey::OffsetFetch => decode::<OffsetFetchRequest>,
        ApiKey::FindCoordinator => decode::<FindCoordinatorRequest>,
        ApiKey::JoinGroup => decode::<JoinGroupRequest>,
        ApiKey::Heartbeat => decode::<HeartbeatRequest>,
        ApiKey::LeaveGroup => decode::<LeaveGroupRequest>,
        ApiKey::SyncGroup => decode::<SyncGroupRequest>,
        ApiKey::DescribeGroups => decode::<DescribeGroupsRequest>,
        ApiKey::ListGroups => decode::<ListGroupsRequest>,
        ApiKey::SaslHandshake => decode::<SaslHandshakeRequest>,
        ApiKey::ApiVersions => decode::<ApiVersionsRequest>,
        ApiKey::CreateTopics => decode::<CreateTopicsRequest>,
        ApiKey::DeleteTopics => decode::<DeleteTopicsRequest>,
        ApiKey::DeleteRecords => decode::<DeleteRecordsRequest>,
        ApiKey::InitProducerId => decode::<InitProducerIdRequest>,
        ApiKey::OffsetForLeaderEpoch => decode::<OffsetForLeaderEpochRequest>,
        ApiKey::AddPartitionsToTxn => decode::<AddPartitionsToTxnRequest>,
        ApiKey::AddOffsetsToTxn => decode::<AddOffsetsToTxnRequest>,
        ApiKey::EndTxn => decode::<EndTxnRequest>,
        ApiKey::WriteTxnMarkers => decode::<WriteTxnMarkersRequest>,
        ApiKey::TxnOffsetCommit => decode::<TxnOffsetCommitRequest>,
        ApiKey::DescribeProducers => decode::<DescribeProducersRequest>,
        ApiKey::DescribeTransactions => decode::<DescribeTransactionsRequest>,
        ApiKey::ListTransactions => decode::<ListTransactionsRequest>,
        ApiKey::DescribeAcls => decode::<DescribeAclsRequest>,
        ApiKey::DescribeConfigs => decode::<DescribeConfigsRequest>,
        ApiKey::AlterConfigs => decode::<AlterConfigsRequest>,
        ApiKey::DescribeLogDirs => decode::<DescribeLogDirsRequest>,
        ApiKey::SaslAuthenticate => decode::<SaslAuthenticateRequest>,
        ApiKey::CreatePartitions => decode::<CreatePartitionsRequest>,
        ApiKey::DeleteGroups => decode::<DeleteGroupsRequest>,
        ApiKey::ElectLeaders => decode::<ElectLeadersRequest>,
        ApiKey::IncrementalAlterConfigs => decode::<IncrementalAlterConfigsRequest>,
        ApiKey::OffsetDelete => decode::<OffsetDeleteRequest>,
        ApiKey::DescribeClientQuotas => decode::<DescribeClientQuotasRequest>,
        ApiKey::DescribeUserScramCredentials => decode::<DescribeUserScramCredentialsRequest>,
        ApiKey::AlterUserScramCredentials => decode::<AlterUserScramCredentialsRequest>,
        ApiKey::DescribeCluster => decode::<DescribeClusterRequest>,
        ApiKey::ConsumerGroupHeartbeat => decode::<ConsumerGroupHeartbeatRequest>,
        ApiKey::ConsumerGroupDescribe => decode::<ConsumerGroupDescribeRequest>,
        ApiKey::ListConfigResources => decode::<ListConfigResourcesRequest>,
        ApiKey::DescribeTopicPartitions => decode::<DescribeTopicPartitionsRequest>,
    };
    decode(bytes, header.api_version);
}

fn decode<R: Request>(bytes: Bytes, version: i16) {
    decode_message::<R>(bytes.clone(), version);
    decode_message::<R::Response>(bytes, version);
}

fn decode_message<M: Message>(mut bytes: Bytes, version: i16) {
    let Ok(message) = M::decode(&mut bytes, version) else { return };
    let encoded = encode(&message, version);
    let again = M::decode(&mut encoded.clone(), version).expect("an encoded message is valid");
    assert_eq!(encode(&again, version), encoded);
}

fn encode(message: &impl Message, version: i16) -> Bytes {
    let mut frame = Frame::default();
    message.encode(&mut frame, version);
    frame.copy_to_bytes(frame.remaining())
}
