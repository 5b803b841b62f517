//! A test node, and common requests.

use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use varve_api::status::{code, from_status};

use bytes::Bytes;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::log_v1::log_client::LogClient;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_env::Env;
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_server::{Node, NodeConfig};
use varve_types::{
    ApiError, Batch, BatchBuilder, Compression, ProducerEpoch, ProducerId, Reason, Sequence, Timestamp,
};

/// Deadline for expected events. A passing test never waits this long.
pub(crate) const SOON: Duration = Duration::from_secs(60);

pub(crate) const TOPIC: &str = "events";

/// A node on an in-memory disk, and its clients.
pub(crate) struct TestNode {
    pub(crate) node: Node,
    pub(crate) disk: FaultyDisk,
    pub(crate) log: LogServiceClient<Channel>,
    pub(crate) cluster: ClusterServiceClient<Channel>,
    pub(crate) book: LogClient<Channel>,
}

/// The node's data directory on an in-memory disk.
pub(crate) fn data_dir() -> PathBuf {
    PathBuf::from("/data")
}

/// Settings with a free port and small segments.
pub(crate) fn config() -> NodeConfig {
    let mut config = NodeConfig::new(data_dir());
    config.rpc_addr = "127.0.0.1:0".parse().unwrap();
    config.bootstrap = true;
    config.segment_bytes = 1024 * 1024;
    config
}

/// An address for a node that a test must reach before it has started. The port is not an ephemeral one, which another
/// socket could take before the node binds it.
pub(crate) fn free_addr() -> SocketAddr {
    loop {
        let port = 10_000 + RandomState::new().hash_one(0) % 20_000;
        if let Ok(listener) = TcpListener::bind(format!("127.0.0.1:{port}")) {
            return listener.local_addr().unwrap();
        }
    }
}

/// The segments of partition 0 of [`TOPIC`], oldest first, if this was the first topic.
pub(crate) fn segments(disk: &FaultyDisk) -> Vec<PathBuf> {
    let dir = data_dir().join("partitions/0000000001");
    let is_segment =
        |path: &PathBuf| path.starts_with(&dir) && path.extension().is_some_and(|end| end == "log");
    disk.files().into_iter().filter(is_segment).collect()
}

pub(crate) fn env_on(disk: &FaultyDisk) -> Env {
    let telemetry = varve_server::export::testing::telemetry("varve-server");
    Env { disk: Arc::new(disk.clone()), telemetry, ..Env::real() }
}

/// Starts a node on a new in-memory disk, without clients.
pub(crate) async fn start_node(config: NodeConfig) -> Node {
    within(Node::start(env_on(&FaultyDisk::new(1)), config)).await.expect("the node starts")
}

impl TestNode {
    pub(crate) async fn start() -> Self {
        Self::start_with(FaultyDisk::new(1), config()).await
    }

    pub(crate) async fn start_with(disk: FaultyDisk, config: NodeConfig) -> Self {
        Self::start_in(env_on(&disk), disk, config).await
    }

    /// The same in another environment on this disk.
    pub(crate) async fn start_in(env: Env, disk: FaultyDisk, config: NodeConfig) -> Self {
        let node = Node::start(env, config).await.expect("the node starts");
        let channel = connect(&node).await;
        let log = LogServiceClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(2 * MESSAGE_BYTES_MAX);
        let cluster = ClusterServiceClient::new(channel.clone());
        let book = LogClient::new(channel);
        Self { node, disk, log, cluster, book }
    }

    /// Stops the node, and starts it again on the same disk.
    pub(crate) async fn restart(self, config: NodeConfig) -> Self {
        let Self { node, disk, .. } = self;
        within(node.shutdown()).await.expect("a clean stop");
        Self::start_with(disk, config).await
    }

    /// Crashes the node, and starts it again with the data that the crash left.
    pub(crate) async fn crash(self, mode: CrashMode, config: NodeConfig) -> Self {
        let Self { node, disk, .. } = self;
        let after = disk.crash(mode);
        drop(node);
        Self::start_with(after, config).await
    }

    pub(crate) async fn create_topic(&mut self, name: &str, partitions: u32) {
        let request = v1::CreateTopicRequest { name: name.to_owned(), partitions, ..Default::default() };
        self.cluster.create_topic(request).await.expect("the topic is created");
    }

    /// Produces one record to partition 0 of [`TOPIC`].
    pub(crate) async fn produce(&mut self, value: &str) -> u64 {
        let response = within(self.log.produce(values(&[value]))).await.expect("the record is appended");
        response.into_inner().first_offset.unwrap()
    }

    /// The high watermark of partition 0 of [`TOPIC`], if the partition exists.
    pub(crate) async fn try_tail(&mut self) -> Option<u64> {
        let request = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
        Some(within(self.log.get_tail(request)).await.ok()?.into_inner().high_watermark)
    }

    /// The value of the first record of partition 0 of [`TOPIC`].
    pub(crate) async fn first_value(&mut self) -> String {
        let piece = within(self.log.consume(consume_from(0))).await.expect("a successful read").into_inner();
        text(piece.records[0].value.as_ref().unwrap())
    }

    /// The values of all records of partition 0 of [`TOPIC`].
    pub(crate) async fn all_values(&mut self) -> Vec<String> {
        let mut found = Vec::new();
        let mut next = None;
        loop {
            let mut request = consume_from(next.unwrap_or(0));
            if next.is_none() {
                request.from = None;
            }
            let piece = within(self.log.consume(request)).await.expect("a successful read").into_inner();
            if piece.records.is_empty() {
                return found;
            }
            found.extend(piece.records.iter().map(|r| text(r.value.as_ref().unwrap())));
            next = Some(piece.next_offset);
        }
    }
}

pub(crate) async fn connect(node: &Node) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.rpc_addr())).unwrap();
    endpoint.connect().await.expect("the node accepts connections")
}

/// Waits for a future, with a deadline.
pub(crate) async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(SOON, future).await.expect("an event before the deadline")
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

pub(crate) fn record(value: impl Into<Vec<u8>>) -> v1::ProduceRecord {
    v1::ProduceRecord { value: Some(Bytes::from(value.into())), ..Default::default() }
}

/// A request for records with these values, to partition 0 of [`TOPIC`].
pub(crate) fn values(values: &[&str]) -> v1::ProduceRequest {
    let records = values.iter().map(|value| record(*value)).collect();
    v1::ProduceRequest { topic: TOPIC.to_owned(), partition: Some(0), records, ..Default::default() }
}

/// A request for a record of an idempotent producer, to partition 0 of [`TOPIC`].
pub(crate) fn produced_by(identity: &v1::InitProducerResponse, first_sequence: i32) -> v1::ProduceRequest {
    let producer_id = identity.producer_id;
    let producer_epoch = identity.producer_epoch;
    let producer = Some(v1::ProducerState { producer_id, producer_epoch, first_sequence });
    v1::ProduceRequest { producer, ..values(&["v"]) }
}

/// A request for an encoded batch, to partition 0 of [`TOPIC`].
pub(crate) fn encoded(batch: &Batch) -> v1::ProduceRequest {
    v1::ProduceRequest { encoded_batch: batch.as_bytes().clone(), ..values(&[]) }
}

/// A batch of records with these values.
pub(crate) fn batch(values: &[&[u8]], compression: Compression) -> Batch {
    fill(BatchBuilder::new(compression), values)
}

/// The first batch of an idempotent producer.
pub(crate) fn idempotent_batch(producer_id: i64, values: &[&[u8]]) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(ProducerId::new(producer_id), ProducerEpoch::new(0), Sequence::new(0));
    fill(builder, values)
}

/// An id that no other producer has. It is not requested from a node, because the controller may have no majority.
pub(crate) fn new_producer_id() -> i64 {
    static NEXT: AtomicI64 = AtomicI64::new(1 << 40);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn fill(mut builder: BatchBuilder, values: &[&[u8]]) -> Batch {
    for value in values {
        builder.push(Timestamp::new(1_700_000_000_000), Some(b"key"), Some(value), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// A read of partition 0 of [`TOPIC`] from an offset.
pub(crate) fn consume_from(offset: u64) -> v1::ConsumeRequest {
    let start = Some(v1::read_from::Start::Offset(offset));
    let from = Some(v1::ReadFrom { start, clamp: false });
    v1::ConsumeRequest { topic: TOPIC.to_owned(), from, ..Default::default() }
}

pub(crate) fn stream_from(offset: u64) -> v1::ConsumeStreamRequest {
    v1::ConsumeStreamRequest { read: Some(consume_from(offset)), heartbeat_interval: None }
}

/// The error of a call that must fail, with the reason that it must have.
pub(crate) fn refused<T: std::fmt::Debug>(result: Result<T, Status>, reason: Reason) -> ApiError {
    let status = result.expect_err("the call fails");
    let error = from_status(&status);
    assert_eq!(error.reason, reason, "{error}");
    assert_eq!(status.code(), code(reason));
    error
}
