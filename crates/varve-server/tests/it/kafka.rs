//! Kafka's protocol, with a client that only encodes and decodes messages.

mod committed_reads;
mod consumers;
mod groups;
mod producers;
mod remote_reads;
mod topics;
mod transaction_dialogue;

use std::net::SocketAddr;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use varve_broker::limits::PRODUCE_BYTES_IN_FLIGHT_MAX;
use varve_env::Env;
use varve_env::disk::FaultyDisk;
use varve_kafka::{
    ApiKey, ApiVersionsRequest, ConsumerGroupHeartbeatRequest, CreatableTopic, CreatableTopicConfig,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteGroupsRequest,
    DeleteTopicState, DeleteTopicsRequest, ErrorCode, FetchPartition, FetchRequest, FetchTopic,
    FetchablePartitionResponse, FindCoordinatorRequest, Frame, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, Message,
    MetadataRequest, MetadataRequestTopic, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetFetchRequest, OffsetFetchRequestTopic, PartitionProduceData,
    ProduceRequest, Request, RequestHeader, ResponseHeader, TopicProduceData,
};
use varve_server::KAFKA_PRODUCE_BYTES_MAX;
use varve_server::export::testing::readable_metrics;
use varve_types::{Batch, BatchBuilder, Compression, Limits, Timestamp};

use crate::support::{TOPIC, TestNode, config, env_on, within};
use crate::test_cluster::until;

pub(crate) struct KafkaClient {
    stream: TcpStream,
    correlation_id: i32,
}

impl KafkaClient {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(addr).await.unwrap(), correlation_id: 0 }
    }

    /// Connects from another address, which is another client for the server. Only Linux has several local addresses
    /// without configuration.
    async fn connect_as_other(addr: SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        Self { stream: socket.connect(addr).await.unwrap(), correlation_id: 0 }
    }

    async fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.correlation_id += 1;
        let header = RequestHeader {
            api_key: R::API as i16,
            api_version: version,
            correlation_id: self.correlation_id,
            client_id: Some("test".to_owned()),
        };
        self.stream.write_all_buf(&mut Frame::request(&header, request)).await.unwrap();
    }

    async fn receive<R: Request>(&mut self, version: i16) -> R::Response {
        let length = within(self.stream.read_u32()).await.unwrap() as usize;
        let mut answer = vec![0; length];
        within(self.stream.read_exact(&mut answer)).await.unwrap();
        let mut answer = Bytes::from(answer);
        ResponseHeader::decode(&mut answer, R::API, version).unwrap();
        let response = R::Response::decode(&mut answer, version).unwrap();
        assert!(!answer.has_remaining(), "bytes after the response");
        response
    }

    /// Sends a request in the newest version, and returns the response.
    async fn ask<R: Request>(&mut self, request: R) -> R::Response {
        self.ask_in(*R::API.versions().end(), request).await
    }

    async fn ask_in<R: Request>(&mut self, version: i16, request: R) -> R::Response {
        self.send(version, &request).await;
        self.receive::<R>(version).await
    }

    async fn is_closed(&mut self) -> bool {
        matches!(within(self.stream.read(&mut [0])).await, Ok(0) | Err(_))
    }
}

async fn start() -> (TestNode, KafkaClient) {
    let node = TestNode::start().await;
    let client = KafkaClient::connect(node.node.rpc_addr()).await;
    (node, client)
}

/// The same with metrics. The returned function reads them.
async fn start_with_metrics() -> (TestNode, KafkaClient, impl Fn() -> String) {
    let (exporter, telemetry) = readable_metrics();
    let disk = FaultyDisk::new(1);
    let env = Env { telemetry: telemetry.clone(), ..env_on(&disk) };
    let node = TestNode::start_in(env, disk, config()).await;
    let client = KafkaClient::connect(node.node.rpc_addr()).await;
    let read_metrics = move || {
        // There are no metrics without it.
        let _exporter = &exporter;
        telemetry.exposition().unwrap().text().unwrap()
    };
    (node, client, read_metrics)
}

/// The memory that requests have reserved, in bytes.
fn reserved_bytes(metrics: &str) -> f64 {
    let mut values = metrics.lines().filter_map(|line| line.strip_prefix("varve_produce_in_flight_bytes "));
    values.next().unwrap().parse().unwrap()
}

fn batch(values: &[&str]) -> BatchBuilder {
    let mut batch = BatchBuilder::new(Compression::None);
    for (time, value) in (1_000..).zip(values) {
        batch.push(Timestamp::new(time), None, Some(value.as_bytes()), &[]).unwrap();
    }
    batch
}

/// Version 12 names topics, which keeps the tests short.
const BY_NAME: i16 = 12;

/// The last version of OffsetCommit and OffsetFetch that has the names of topics.
const OFFSETS_BY_NAME: i16 = 9;

const GROUP: &str = "billing";

fn produce(acks: i16, records: Bytes) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(records) }];
    let topic = TopicProduceData { name: TOPIC.to_owned(), partition_data, ..Default::default() };
    ProduceRequest { acks, topic_data: vec![topic], ..Default::default() }
}

/// Produces values, and returns the offset of the first one or the error.
async fn append(client: &mut KafkaClient, values: &[&str]) -> Result<i64, ErrorCode> {
    append_bytes(client, batch(values).build().unwrap().into_bytes()).await
}

async fn append_bytes(client: &mut KafkaClient, records: Bytes) -> Result<i64, ErrorCode> {
    client.send(BY_NAME, &produce(-1, records)).await;
    let response = client.receive::<ProduceRequest>(BY_NAME).await;
    let partition = &response.responses[0].partition_responses[0];
    match partition.error_code {
        ErrorCode::NONE => Ok(partition.base_offset),
        code => Err(code),
    }
}

fn fetch(offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partition =
        FetchPartition { fetch_offset: offset, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic { topic: TOPIC.to_owned(), partitions: vec![partition], ..Default::default() };
    FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: 1 << 20, topics: vec![topic], ..Default::default() }
}

pub(crate) async fn read(client: &mut KafkaClient, offset: i64) -> FetchablePartitionResponse {
    client.send(BY_NAME, &fetch(offset, 0)).await;
    client.receive::<FetchRequest>(BY_NAME).await.responses.remove(0).partitions.remove(0)
}

fn values(partition: &FetchablePartitionResponse) -> Vec<String> {
    let mut values = Vec::new();
    for batches in &partition.records {
        let mut batches = batches.clone();
        while let Some(batch) = Batch::split_first(&mut batches).unwrap() {
            for record in &batch.records(&Limits::default()).unwrap() {
                values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
            }
        }
    }
    values
}

async fn create_topic(client: &mut KafkaClient, partitions: i32, configs: &[(&str, &str)]) {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: partitions,
        replication_factor: -1,
        configs: configs.iter().map(config).collect(),
        ..Default::default()
    };
    let created = client.ask(CreateTopicsRequest { topics: vec![topic], ..Default::default() }).await;
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE, "{:?}", created.topics[0].error_message);
}

/// Looks for the coordinator of [`GROUP`], as every consumer does first. The server then creates the topic for the
/// offsets of consumer groups.
async fn find_coordinator(client: &mut KafkaClient) {
    let request = FindCoordinatorRequest { coordinator_keys: vec![GROUP.to_owned()], ..Default::default() };
    let coordinator = client.ask(request).await.coordinators.remove(0);
    assert_eq!((coordinator.node_id, coordinator.error_message), (1, None));
}

#[tokio::test]
async fn clients_of_any_version_get_the_supported_versions() {
    let (_node, mut client) = start().await;
    let known = client.ask(ApiVersionsRequest::default()).await;
    assert_eq!(known.error_code, ErrorCode::NONE);
    let produce = known.api_keys.iter().find(|api| api.api_key == ApiKey::Produce as i16).unwrap();
    assert_eq!(produce.min_version, 0, "older versions of librdkafka do not compress otherwise");
    let is_accepted = known.supported_features.iter().all(|feature| feature.min_version >= 1);
    assert!(is_accepted, "Java clients before 4.0 refuse the response otherwise");
    let transactions = known.finalized_features.iter().find(|feature| feature.name == "transaction.version");
    assert_eq!(transactions.unwrap().max_version_level, 2);
    assert!(known.finalized_features_epoch > -1, "clients ignore the features otherwise");

    // Version 90, which does not exist yet.
    client.stream.write_all(b"\0\0\0\x0c\0\x12\0\x5a\0\0\0\x07\xff\xff\0\x02").await.unwrap();
    let answer = client.receive::<ApiVersionsRequest>(0).await;
    assert_eq!(answer.error_code, ErrorCode::UNSUPPORTED_VERSION);
    assert_eq!(answer.api_keys, known.api_keys);
}

#[tokio::test]
async fn records_are_the_same_for_all_protocols() {
    let (mut node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    assert_eq!(append(&mut client, &["one", "two"]).await, Ok(0));
    node.produce("three").await;
    assert_eq!(append(&mut client, &["four"]).await, Ok(3));

    let partition = read(&mut client, 1).await;
    assert_eq!((partition.high_watermark, partition.log_start_offset), (4, 0));
    // Whole batches are returned: the client skips what is before its offset.
    assert_eq!(values(&partition), ["one", "two", "three", "four"]);
    assert_eq!(read(&mut client, 5).await.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    assert_eq!(read(&mut client, 4).await.error_code, ErrorCode::NONE);
}

/// Otherwise a small request could have a response of gigabytes.
#[tokio::test]
async fn repeated_items_of_a_request_are_answered_once() {
    let (_node, mut client) = start().await;
    let twice = || vec!["missing".to_owned(); 2];
    let request = FindCoordinatorRequest { coordinator_keys: twice(), ..Default::default() };
    assert_eq!(client.ask(request).await.coordinators.len(), 1);
    assert_eq!(client.ask(DeleteGroupsRequest { groups_names: twice() }).await.results.len(), 1);
    let topic = DeleteTopicState { name: Some("missing".to_owned()), topic_id: [0; 16] };
    let request = DeleteTopicsRequest { topics: vec![topic; 2], ..Default::default() };
    assert_eq!(client.ask(request).await.responses.len(), 1);
    let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }; 2];
    let topic = ListOffsetsTopic { name: "missing".to_owned(), partitions };
    let request = ListOffsetsRequest { topics: vec![topic; 2], ..Default::default() };
    let answered = client.ask(request).await.topics;
    assert_eq!(answered.iter().map(|topic| topic.partitions.len()).collect::<Vec<_>>(), [1, 0]);
    let topics = vec![fetch(0, 0).topics.remove(0); 2];
    client.send(BY_NAME, &FetchRequest { topics, ..fetch(0, 0) }).await;
    assert_eq!(client.receive::<FetchRequest>(BY_NAME).await.responses.len(), 1);
}

/// The response takes many times the memory of the request.
#[tokio::test(flavor = "multi_thread")]
async fn requests_with_too_many_names_are_answered_in_part() {
    const ANSWERED: usize = 10_000;
    let (_node, mut client) = start().await;
    let names = || (0..=ANSWERED).map(|number| format!("{number:x}/"));
    let topic = |name| MetadataRequestTopic { name: Some(name), ..Default::default() };
    let request = MetadataRequest { topics: Some(names().map(topic).collect()), ..Default::default() };
    assert_eq!(client.ask(request).await.topics.len(), ANSWERED);
    let topic = |name| CreatableTopic { name, ..Default::default() };
    let request = CreateTopicsRequest { topics: names().map(topic).collect(), ..Default::default() };
    assert_eq!(client.ask(request).await.topics.len(), ANSWERED);
    let topic = |name| DeleteTopicState { name: Some(name), ..Default::default() };
    let request = DeleteTopicsRequest { topics: names().map(topic).collect(), ..Default::default() };
    assert_eq!(client.ask(request).await.responses.len(), ANSWERED);
    let topic = |topic| FetchTopic { topic, ..fetch(0, 0).topics.remove(0) };
    let request = FetchRequest { topics: names().map(topic).collect(), ..fetch(0, 0) };
    client.send(BY_NAME, &request).await;
    assert_eq!(client.receive::<FetchRequest>(BY_NAME).await.responses.len(), ANSWERED);
    let partition = |partition| FetchPartition { partition, ..Default::default() };
    let mut request = fetch(0, 0);
    request.topics[0].partitions = (0..=ANSWERED as i32).map(partition).collect();
    client.send(BY_NAME, &request).await;
    assert_eq!(client.receive::<FetchRequest>(BY_NAME).await.responses[0].partitions.len(), ANSWERED);
    let partition_indexes = (0..=ANSWERED as i32).collect();
    let topics = Some(vec![OffsetFetchRequestTopic {
        name: TOPIC.to_owned(),
        partition_indexes,
        ..Default::default()
    }]);
    client.send(7, &OffsetFetchRequest { group_id: GROUP.to_owned(), topics, ..Default::default() }).await;
    assert_eq!(client.receive::<OffsetFetchRequest>(7).await.topics[0].partitions.len(), ANSWERED);
}

#[tokio::test]
async fn refused_changes_are_counted_as_errors() {
    let (_node, mut client, read_metrics) = start_with_metrics().await;
    create_topic(&mut client, 1, &[]).await;

    let name = TOPIC.to_owned();
    let again = CreatableTopic { name, num_partitions: 1, replication_factor: -1, ..Default::default() };
    for validate_only in [true, false] {
        let request =
            CreateTopicsRequest { topics: vec![again.clone()], validate_only, ..Default::default() };
        assert_eq!(client.ask(request).await.topics[0].error_code, ErrorCode::TOPIC_ALREADY_EXISTS);
    }
    let same = CreatePartitionsTopic { name: TOPIC.to_owned(), count: 1, assignments: None };
    let request = CreatePartitionsRequest { topics: vec![same], ..Default::default() };
    assert_eq!(client.ask(request).await.results[0].error_code, ErrorCode::INVALID_PARTITIONS);
    let resource_type = 2;
    let resource_name = "missing".to_owned();
    let missing = IncrementalAlterConfigsResource { resource_type, resource_name, ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![missing], ..Default::default() };
    assert_eq!(client.ask(request).await.responses[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    // Only members may commit offsets of a group that has any.
    find_coordinator(&mut client).await;
    let group_id = GROUP.to_owned();
    let member = ConsumerGroupHeartbeatRequest {
        group_id: group_id.clone(),
        member_id: "member".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    assert_eq!(client.ask(member).await.error_code, ErrorCode::NONE);
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions, ..Default::default() }];
    let committed =
        client.ask_in(OFFSETS_BY_NAME, OffsetCommitRequest { group_id, topics, ..Default::default() }).await;
    assert_eq!(committed.topics[0].partitions[0].error_code, ErrorCode::UNKNOWN_MEMBER_ID);

    let metrics = read_metrics();
    for (request, reason, count) in [
        ("CreateTopics", "TOPIC_EXISTS", " 2"),
        ("CreatePartitions", "INVALID_REQUEST", " 1"),
        ("IncrementalAlterConfigs", "TOPIC_NOT_FOUND", " 1"),
        ("OffsetCommit", "GROUP_NOT_EMPTY", " 1"),
    ] {
        let labels = [format!("\"kafka/{request}\""), format!("\"{reason}\"")];
        let counted = metrics.lines().filter(|line| line.starts_with("varve_errors_total{"));
        let mut counted = counted.filter(|line| labels.iter().all(|label| line.contains(label)));
        assert!(counted.next().is_some_and(|line| line.ends_with(count)), "{request}: {metrics}");
    }
}

#[tokio::test]
async fn invalid_requests_close_only_their_connection() {
    let (node, mut healthy) = start().await;
    let addr = node.node.rpc_addr();
    let hostile: [&[u8]; 5] = [
        // A version of Metadata that does not exist.
        b"\0\0\0\x0e\0\x03\0\x1e\0\0\0\x01\xff\xff\0\0\0\0",
        // An API that does not exist.
        b"\0\0\0\x0e\0\x60\0\0\0\0\0\x01\xff\xff\0\0\0\0",
        // A request of 16 MiB that is not a produce request.
        b"\0\xff\xff\xff\0\x03\0\x01\0\0\0\x01\xff\xff\0\0\0\0",
        // An array of 2 billion topics.
        b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x01\xff\xff\x7f\xff\xff\xff",
        // A client id that is longer than the request.
        b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x01\x7f\xff\0\0\0\0",
    ];
    for request in hostile {
        let mut client = KafkaClient::connect(addr).await;
        client.stream.write_all(request).await.unwrap();
        assert!(client.is_closed().await, "{request:?}");
    }
    assert_eq!(healthy.ask(ApiVersionsRequest::default()).await.error_code, ErrorCode::NONE);
}

#[tokio::test]
async fn first_request_of_a_connection_may_be_large() {
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
    let appended = append_bytes(&mut client, vec![0; 16 * 1024 * 1024].into()).await;
    assert!(appended.is_err(), "the request is answered, and has no valid batch");
    assert_eq!(append(&mut client, &["x"]).await, Ok(0));
}

/// A client announces large requests, and then sends nothing.
#[tokio::test]
async fn client_that_uses_up_its_memory_does_not_stop_others() {
    // The other client needs another address. Only Linux has several without configuration.
    if !cfg!(target_os = "linux") {
        return;
    }
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let addr = node.node.rpc_addr();
    let length = u32::try_from(KAFKA_PRODUCE_BYTES_MAX).unwrap().to_be_bytes();
    let key = (ApiKey::Produce as i16).to_be_bytes();
    let version = BY_NAME.to_be_bytes();
    let mut announced = Vec::new();
    for _ in 0..=PRODUCE_BYTES_IN_FLIGHT_MAX / KAFKA_PRODUCE_BYTES_MAX {
        let mut client = KafkaClient::connect(addr).await;
        client.ask(ApiVersionsRequest::default()).await;
        client.stream.write_all(&[&length[..], &key, &version].concat()).await.unwrap();
        announced.push(client);
    }
    // Requests over gRPC use the same memory, and do not wait for it.
    until(async || {
        let produced = node.log.clone().produce(crate::support::values(&["x"])).await;
        (produced.is_err(), "the client has memory left")
    })
    .await;

    let mut other = KafkaClient::connect_as_other(addr).await;
    tokio::select! {
        biased;
        appended = append(&mut other, &["y"]) => assert!(appended.is_ok(), "{appended:?}"),
        _ = announced[0].is_closed() => panic!("the other client had to wait"),
    }
}

#[tokio::test]
async fn stopping_node_answers_what_has_arrived() {
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    client.send(BY_NAME, &fetch(0, 60_000)).await;
    // The server has read the request when it answers another connection's later one.
    let mut other = KafkaClient::connect(node.node.rpc_addr()).await;
    other.ask(ApiVersionsRequest::default()).await;
    let (stopped, answer) =
        tokio::join!(within(node.node.shutdown()), client.receive::<FetchRequest>(BY_NAME));
    stopped.unwrap();
    assert!(answer.responses[0].partitions[0].records.is_empty());
    assert!(client.is_closed().await);
}
