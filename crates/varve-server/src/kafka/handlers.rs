//! The handler of each request.

use bytes::Bytes;
use futures::FutureExt;
use varve_broker::MemoryPermit;
use varve_kafka::{ApiKey, Request};

use super::connection::{EncodedAnswer, PendingAnswer, decode};
use super::{
    Call, configs, consumer_groups, fetch, group_admin, groups, metadata, offsets, topics, transaction_admin,
    transactions, users,
};

/// Declares the function that handles each request.
macro_rules! handlers {
    ($($api:ident => $handler:path;)*) => {
        /// Answers a request, and then frees its `memory`. A request that waits for events frees it before it waits.
        pub(super) fn answer(
            call: Call,
            api: ApiKey,
            correlation_id: i32,
            body: Bytes,
            memory: Option<MemoryPermit>,
        ) -> PendingAnswer {
            match api {
                ApiKey::Fetch => fetch::answer(call, correlation_id, body, memory),
                $(ApiKey::$api => run(call, correlation_id, body, memory, $handler),)*
                // The connection serves these itself.
                ApiKey::Produce | ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
                    async { Ok(None) }.boxed()
                }
            }
        }

        /// The name of a request in metrics.
        pub(super) fn method(api: ApiKey) -> &'static str {
            match api {
                $(ApiKey::$api => concat!("kafka/", stringify!($api)),)*
                ApiKey::Produce => "kafka/Produce",
                ApiKey::Fetch => "kafka/Fetch",
                ApiKey::ApiVersions => "kafka/ApiVersions",
                ApiKey::SaslHandshake => "kafka/SaslHandshake",
                ApiKey::SaslAuthenticate => "kafka/SaslAuthenticate",
            }
        }
    };
}

handlers! {
    Metadata => metadata::describe_topics;
    DescribeTopicPartitions => metadata::describe_topic_partitions;
    DescribeCluster => metadata::describe_cluster;
    FindCoordinator => metadata::find_coordinators;
    ListOffsets => offsets::list_offsets;
    OffsetForLeaderEpoch => offsets::find_epoch_ends;
    DeleteRecords => offsets::delete_records;
    InitProducerId => transactions::init_producer_id;
    AddPartitionsToTxn => transactions::add_partitions;
    AddOffsetsToTxn => transactions::add_group;
    EndTxn => transactions::end_transaction;
    ListTransactions => transaction_admin::list_transactions;
    DescribeTransactions => transaction_admin::describe_transactions;
    DescribeProducers => transaction_admin::describe_producers;
    WriteTxnMarkers => transaction_admin::abort_hanging_transactions;
    CreateTopics => topics::create_topics;
    DeleteTopics => topics::delete_topics;
    CreatePartitions => topics::create_partitions;
    ElectLeaders => topics::elect_leaders;
    DescribeLogDirs => topics::describe_log_dirs;
    DescribeAcls => configs::describe_acls;
    DescribeConfigs => configs::describe_configs;
    AlterConfigs => configs::alter_configs;
    IncrementalAlterConfigs => configs::incremental_alter_configs;
    ListConfigResources => configs::list_config_resources;
    DescribeClientQuotas => configs::describe_client_quotas;
    DescribeUserScramCredentials => users::describe_credentials;
    AlterUserScramCredentials => users::alter_credentials;
    JoinGroup => groups::join_group;
    SyncGroup => groups::sync_group;
    Heartbeat => groups::heartbeat;
    LeaveGroup => groups::leave_group;
    OffsetCommit => groups::commit_offsets;
    TxnOffsetCommit => groups::commit_offsets_in_transaction;
    OffsetFetch => groups::fetch_offsets;
    ListGroups => group_admin::list_groups;
    DescribeGroups => group_admin::describe_groups;
    DeleteGroups => group_admin::delete_groups;
    OffsetDelete => group_admin::delete_offsets;
    ConsumerGroupHeartbeat => consumer_groups::heartbeat;
    ConsumerGroupDescribe => consumer_groups::describe;
}

fn run<R, F>(
    call: Call,
    correlation_id: i32,
    body: Bytes,
    memory: Option<MemoryPermit>,
    handler: impl FnOnce(Call, R) -> F + Send + 'static,
) -> PendingAnswer
where
    R: Request + Send + 'static,
    R::Response: Send,
    F: Future<Output = R::Response> + Send + 'static,
{
    async move {
        let version = call.version;
        let request = decode(body, version)?;
        // These requests wait for other members of the consumer group, as long as their client wants. Their handlers
        // drop the request before they wait, so that its memory is free.
        let waits = matches!(R::API, ApiKey::JoinGroup | ApiKey::SyncGroup);
        let memory = memory.filter(|_| !waits);
        let mut measurement = call.measure(waits);
        // A member that has closed its connection is gone. Its group must not count it in a rebalance, and its last
        // requests must not extend its session.
        let is_from_member = waits || R::API == ApiKey::Heartbeat;
        // A producer that has closed its connection sends EndTxn again on another one. In the old protocol, the first
        // request could then end its next transaction.
        let needs_connection = is_from_member || R::API == ApiKey::EndTxn;
        let response = tokio::select! {
            biased;
            () = call.disconnected.cancelled(), if needs_connection => return Ok(None),
            response = handler(call.clone(), request) => response,
        };
        measurement.succeed();
        drop(memory);
        EncodedAnswer::new(correlation_id, version, &response).reserve_memory(&call, 0).map(Some)
    }
    .boxed()
}
