//! Data that is not on disk yet is bounded, and never acknowledged.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use varve_api::status::from_status;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use http_body::{Body as HttpBody, Frame};
use http_body_util::Full;
use prost::Message;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint};
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::log_v1;
use varve_api::v1;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_broker::limits::STREAM_BYTES_IN_FLIGHT_MAX;
use varve_env::disk::{FaultyDisk, OpKind};
use varve_server::{HTTP_WRITE_TIMEOUT, Node, STREAM_WINDOW_BYTES, UNREAD_RESPONSE_BYTES_MAX};
use varve_types::{Compression, Reason, meta};

use crate::support::{
    SOON, TOPIC, TestNode, batch, config, connect, consume_from, encoded, env_on, refused, values, within,
};
use crate::test_cluster::{TestCluster, until, until_stable};

const MIB: usize = 1024 * 1024;

/// Starts a node with one record. The returned request has 6 MiB, and the node has memory for two such requests.
async fn start_with_little_memory(
    disk: &FaultyDisk,
) -> (Node, LogServiceClient<Channel>, v1::ProduceRequest) {
    let settings = varve_server::NodeConfig { produce_bytes_in_flight_max: 16 * MIB, ..config() };
    let node = Node::start(env_on(disk), settings).await.unwrap();
    let mut log = LogServiceClient::new(connect(&node).await);
    log.produce(values(&["before"])).await.unwrap();
    (node, log, encoded(&batch(&[&vec![0; MIB - 9][..]; 6], Compression::None)))
}

#[tokio::test]
async fn produce_fails_with_overloaded_at_the_in_flight_limit() {
    let disk = FaultyDisk::new(1);
    let (node, log, six_mib) = start_with_little_memory(&disk).await;
    let blocked = disk.block(OpKind::Sync);
    let mut in_flight = JoinSet::new();
    for _ in 0..3 {
        let mut log = log.clone();
        let request = six_mib.clone();
        in_flight.spawn(async move { log.produce(request).await });
    }
    // Two fit within the limit and wait for the disk. The third fails at once.
    let error = refused(within(in_flight.join_next()).await.unwrap().unwrap(), Reason::Overloaded);
    assert!(error.retry_after.is_some() && error.get(meta::LIMIT).is_some());
    assert_eq!(in_flight.len(), 2);
    drop(blocked);
    while let Some(finished) = within(in_flight.join_next()).await {
        finished.unwrap().unwrap();
    }
    within(node.shutdown()).await.unwrap();
}

#[tokio::test]
async fn records_are_neither_acknowledged_nor_visible_before_the_sync() {
    let mut node = TestNode::start().await;
    node.produce("a").await;

    let blocked = node.disk.block(OpKind::Sync);
    let mut request = tonic::Request::new(values(&["b"]));
    // The record must reach the log before the timeout, even if the machine stalls.
    request.set_timeout(Duration::from_secs(5));
    let status = within(node.log.produce(request)).await.unwrap_err();
    assert_eq!(from_status(&status).reason, Reason::Deadline);
    let none = v1::ProduceRequest { acks: v1::Acks::None.into(), ..values(&["c"]) };
    within(node.log.produce(none)).await.expect("a request with acks=none is answered at once");
    assert_eq!(node.try_tail().await, Some(1));

    drop(blocked);
    until(async || {
        let tail = node.try_tail().await;
        (tail == Some(3), tail)
    })
    .await;
}

/// While the disk blocks, a stream can only send the batches that may be in flight and what fits into the flow-control
/// windows. The batches go to several partitions, because the limit of a single one is lower.
#[tokio::test]
async fn slow_disk_applies_back_pressure_to_a_produce_stream() {
    let mut node = TestNode::start().await;
    node.create_topic(TOPIC, 8).await;

    let blocked = node.disk.block(OpKind::Sync);
    let one = encoded(&batch(&[&vec![0; MIB - 9]], Compression::None));
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    let total = 100;
    let requests = futures::stream::iter(1..=total).map(move |request_id| {
        counted.fetch_add(1, Ordering::Relaxed);
        let batch = v1::ProduceRequest { partition: Some(request_id as u32 % 8), ..one.clone() };
        v1::ProduceStreamRequest { request_id, batch: Some(batch) }
    });
    let mut answers = node.log.produce_stream(requests).await.unwrap().into_inner();
    let last = until_stable(async || sent.load(Ordering::Relaxed)).await;
    // Plus a few batches in buffers between them.
    let most = (STREAM_BYTES_IN_FLIGHT_MAX + STREAM_WINDOW_BYTES as usize) / MIB + 8;
    assert!(last <= most, "{last} MiB were sent, at most {most} should be");

    drop(blocked);
    let mut answered = 0;
    while let Some(answer) = within(answers.message()).await.unwrap() {
        answered += 1;
        assert_eq!(answer.request_id, answered);
        assert!(matches!(answer.result, Some(v1::produce_stream_response::Result::Ack(_))), "{answer:?}");
    }
    assert_eq!(answered, total);
}

/// Streams that wait for memory use up the flow control window of their connection. After some time they are refused,
/// so that the other calls of the connection continue.
#[tokio::test]
async fn streams_without_memory_do_not_block_their_connection() {
    let disk = FaultyDisk::new(1);
    let (node, mut log, six_mib) = start_with_little_memory(&disk).await;
    let blocked = disk.block(OpKind::Sync);
    let sent = Arc::new(AtomicUsize::new(0));
    let mut streams = JoinSet::new();
    for _ in 0..8 {
        let mut log = log.clone();
        let batch = six_mib.clone();
        let sent = Arc::clone(&sent);
        let requests = futures::stream::iter(1..=100).map(move |request_id| {
            sent.fetch_add(1, Ordering::Relaxed);
            v1::ProduceStreamRequest { request_id, batch: Some(batch.clone()) }
        });
        streams.spawn(async move {
            let mut answers = log.produce_stream(requests).await?.into_inner();
            while answers.message().await?.is_some() {}
            Ok::<_, Status>(())
        });
    }
    until_stable(async || sent.load(Ordering::Relaxed)).await;
    let tail = v1::GetTailRequest { topic: TOPIC.to_owned(), ..Default::default() };
    assert_eq!(within(log.get_tail(tail)).await.unwrap().into_inner().high_watermark, 1);
    refused(within(streams.join_next()).await.unwrap().unwrap(), Reason::Overloaded);
    drop(blocked);
    streams.shutdown().await;
    within(node.shutdown()).await.unwrap();
}

/// Answers that a client has not read, and its connection.
type UnreadAnswers = (Channel, Vec<http::Response<Body>>);

/// Sends a request many times, and does not read the answers. They stay unread until the result is dropped.
async fn leave_unread(node: &Node, method: &str, request: &impl Message, count: usize) -> UnreadAnswers {
    let to = format!("http://{}/{method}", node.rpc_addr());
    let slow = Endpoint::from_shared(format!("http://{}", node.rpc_addr())).unwrap();
    let slow = slow.initial_stream_window_size(64 * 1024).initial_connection_window_size(64 * 1024);
    let mut slow = slow.connect().await.unwrap();
    let message = request.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let message = Bytes::from([&[0][..], &length, &message].concat());
    let mut unread = Vec::new();
    for _ in 0..count {
        let request = http::Request::post(&to).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").body(Body::new(Full::new(message.clone()))).unwrap();
        std::future::poll_fn(|cx| slow.poll_ready(cx)).await.unwrap();
        unread.push(within(slow.call(request)).await.unwrap());
    }
    (slow, unread)
}

/// Large answers reserve memory until their clients have received them. While there is none left, answers are small.
#[tokio::test]
async fn unread_answers_to_single_reads_use_limited_memory() {
    let node = Node::start(env_on(&FaultyDisk::new(1)), config()).await.unwrap();
    let mut log = LogServiceClient::new(connect(&node).await);
    let count = 20;
    let one = encoded(&batch(&[&vec![0; 50_000][..]], Compression::None));
    for _ in 0..count {
        log.produce(one.clone()).await.unwrap();
    }
    let unread = leave_unread(&node, "varve.v1.LogService/Consume", &consume_from(0), 80).await;
    let mut read = async || log.consume(consume_from(0)).await.unwrap().into_inner().records.len();
    assert!(read().await < count);
    drop(unread);
    until(async || {
        let records = read().await;
        (records == count, records)
    })
    .await;
    within(node.shutdown()).await.unwrap();
}

/// Streams keep the memory of their large batches until the client has received them, even at the end of the partition.
#[tokio::test]
async fn unread_streams_use_limited_memory() {
    let node = Node::start(env_on(&FaultyDisk::new(1)), config()).await.unwrap();
    let mut log = LogServiceClient::new(connect(&node).await);
    let small = encoded(&batch(&[&vec![0; 50_000][..]], Compression::None));
    let large = encoded(&batch(&[&vec![0; MIB - 9][..]; 4], Compression::None));
    for batch in [small.clone(), small, large] {
        log.produce(batch).await.unwrap();
    }
    let read = v1::ConsumeRequest { format: v1::ReadFormat::Batches.into(), ..consume_from(2) };
    let stream = v1::ConsumeStreamRequest { read: Some(read), heartbeat_interval: None };
    let unread = leave_unread(&node, "varve.v1.LogService/ConsumeStream", &stream, 20).await;
    // While much of the memory is in use, single reads return less than both small batches.
    let mut read = async || log.consume(consume_from(0)).await.unwrap().into_inner().records.len();
    until(async || {
        let records = read().await;
        (records == 1, records)
    })
    .await;
    drop(unread);
    until(async || {
        let records = read().await;
        (records == 2, records)
    })
    .await;
    within(node.shutdown()).await.unwrap();
}

/// Starts a node and uses up the memory for answers. The returned request is refused until the answers are dropped.
async fn start_with_unread_answers() -> (TestNode, log_v1::ConsumeRequest, UnreadAnswers) {
    const VALUE_BYTES: usize = 1_000_000;
    let mut node = TestNode::start().await;
    let record = log_v1::Record { value: vec![0; VALUE_BYTES].into(), ..Default::default() };
    node.book.produce(log_v1::ProduceRequest { record: Some(record) }).await.unwrap();
    // This service returns one record, of any size.
    let first = log_v1::ConsumeRequest { offset: 0 };
    let count = UNREAD_RESPONSE_BYTES_MAX / VALUE_BYTES;
    let unread = leave_unread(&node.node, "log.v1.Log/Consume", &first, count).await;
    let error = refused(within(node.book.consume(first)).await, Reason::Overloaded);
    assert!(error.retry_after.is_some() && error.get(meta::LIMIT).is_some());
    (node, first, unread)
}

async fn until_answered(node: &mut TestNode, request: log_v1::ConsumeRequest) {
    until(async || {
        let read = within(node.book.consume(request)).await;
        (read.is_ok(), read.err())
    })
    .await;
}

/// The other calls, which cannot return smaller answers, are refused.
#[tokio::test]
async fn unread_answers_to_other_calls_use_limited_memory() {
    let (mut node, request, unread) = start_with_unread_answers().await;
    within(node.cluster.get_servers(v1::GetServersRequest {})).await.expect("small answers need no memory");
    drop(unread);
    until_answered(&mut node, request).await;
}

/// HTTP/2 flow control holds back the answers, but the client still answers pings.
#[tokio::test]
async fn client_that_leaves_answers_unread_is_disconnected() {
    let (mut node, request, _unread) = start_with_unread_answers().await;
    // From now on, time only passes while all tasks wait.
    tokio::time::pause();
    tokio::time::sleep(2 * HTTP_WRITE_TIMEOUT).await;
    tokio::time::resume();
    until_answered(&mut node, request).await;
}

/// A message body that sends its first bytes, and then nothing until it is cancelled.
struct IncompleteBody {
    first: Option<Bytes>,
    cancelled: oneshot::Receiver<()>,
}

impl HttpBody for IncompleteBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        self.cancelled.poll_unpin(cx).map(|_| Some(Err(Status::cancelled("the test cancels the message"))))
    }
}

/// Sends the first bytes of a batch of the maximum size in a produce stream. Dropping the result cancels it.
async fn begin_batch(node: &Node) -> oneshot::Sender<()> {
    let length = u32::try_from(MESSAGE_BYTES_MAX).unwrap().to_be_bytes();
    let first = Some(Bytes::from([&[0][..], &length, &[0; 100]].concat()));
    let (cancel, cancelled) = oneshot::channel();
    let to = format!("http://{}/varve.v1.LogService/ProduceStream", node.rpc_addr());
    let request = http::Request::post(to).header("content-type", "application/grpc").header("te", "trailers");
    let request = request.body(Body::new(IncompleteBody { first, cancelled })).unwrap();
    let mut channel = connect(node).await;
    tokio::spawn(async move {
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
        if let Ok(answers) = channel.call(request).await {
            let mut answers = answers.into_body();
            let mut next = async || std::future::poll_fn(|cx| Pin::new(&mut answers).poll_frame(cx)).await;
            while let Some(Ok(_)) = next().await {}
        }
    });
    cancel
}

/// Produces one batch in a new stream.
async fn stream_one(node: &Node) -> v1::ProduceStreamResponse {
    let mut log = LogServiceClient::new(connect(node).await);
    let request = v1::ProduceStreamRequest { request_id: 1, batch: Some(values(&["x"])) };
    let answers = log.produce_stream(futures::stream::iter([request])).await.unwrap();
    answers.into_inner().message().await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_wait_while_incomplete_batches_use_the_memory_of_their_client() {
    let settings =
        varve_server::NodeConfig { produce_bytes_in_flight_max: 4 * MESSAGE_BYTES_MAX, ..config() };
    let node = Node::start(env_on(&FaultyDisk::new(1)), settings).await.unwrap();
    within(stream_one(&node)).await;
    let mut begun = Vec::new();
    for _ in 0..4 {
        begun.push(begin_batch(&node).await);
    }
    // Single requests do not wait. Unlike a late answer, their refusal shows that the batches have begun to arrive.
    let mut log = LogServiceClient::new(connect(&node).await);
    let single = until(async || {
        let produced = log.produce(values(&["y"])).await;
        (produced.is_err(), produced)
    })
    .await;
    refused(single, Reason::Overloaded);

    let mut waiting = Box::pin(stream_one(&node));
    let deadline = tokio::time::Instant::now() + SOON / 2;
    while tokio::time::timeout(Duration::from_millis(500), &mut waiting).await.is_ok() {
        assert!(tokio::time::Instant::now() < deadline, "the limit is never reached");
        waiting = Box::pin(stream_one(&node));
    }

    drop(begun);
    let answer = within(waiting).await;
    assert!(matches!(answer.result, Some(v1::produce_stream_response::Result::Ack(_))), "{answer:?}");
    within(node.shutdown()).await.unwrap();
}

/// Batches for an unreachable node use up the memory limit for clients. Batches from other nodes have a separate limit,
/// so that two nodes never wait for each other.
#[tokio::test(flavor = "multi_thread")]
async fn node_at_the_client_limit_serves_other_nodes() {
    let cluster = TestCluster::start_with(3, |config| config.produce_bytes_in_flight_max = 16 * MIB).await;
    let topic = v1::CreateTopicRequest {
        name: TOPIC.to_owned(),
        partitions: 3,
        replication_factor: 1,
        ..Default::default()
    };
    cluster.create_topic(topic).await;
    cluster.until_healthy().await;
    let led_by = |topic: &v1::Topic, number: usize| {
        let mut partitions = topic.partitions.iter();
        partitions.find(|one| one.leader == Some(cluster.member(number).id())).unwrap().partition
    };
    let topic = cluster.describe(TOPIC).await;
    let here = led_by(&topic, 2);
    let there = led_by(&topic, 3);
    let one = encoded(&batch(&[&vec![0; MIB - 9]], Compression::None));

    // Nodes 1 and 3 reach each other, but node 2 cannot reach node 3.
    cluster.switchboard.isolate(3, [2]);
    let sent = Arc::new(AtomicUsize::new(0));
    let answered = Arc::new(AtomicUsize::new(0));
    let mut streams = JoinSet::new();
    for _ in 0..4 {
        let mut log = LogServiceClient::new(connect(&cluster.member(2).node).await);
        let sent = Arc::clone(&sent);
        let answered = Arc::clone(&answered);
        let batch = v1::ProduceRequest { partition: Some(there), ..one.clone() };
        let requests = futures::stream::iter(1..=100).map(move |request_id| {
            sent.fetch_add(1, Ordering::Relaxed);
            v1::ProduceStreamRequest { request_id, batch: Some(batch.clone()) }
        });
        streams.spawn(async move {
            let mut answers = log.produce_stream(requests).await.unwrap().into_inner();
            while answers.message().await.is_ok_and(|answer| answer.is_some()) {
                answered.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let mut log = cluster.member(2).log.clone();
    let own = v1::ProduceRequest { partition: Some(here), ..values(&["x"]) };
    until(async || {
        let result = log.produce(own.clone()).await;
        (
            result.is_err_and(|status| from_status(&status).reason == Reason::Overloaded),
            "the limit is not reached",
        )
    })
    .await;
    within(cluster.member(1).log.clone().produce(own)).await.unwrap();
    cluster.switchboard.heal();
}
