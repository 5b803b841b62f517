//! ProduceStream.

use std::collections::HashSet;

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Endpoint;
use varve_api::v1;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_api::v1::produce_stream_response::Result as Outcome;
use varve_broker::limits::{STREAM_BATCH_BYTES_MIN, STREAM_BYTES_IN_FLIGHT_MAX};
use varve_env::disk::{FaultyDisk, OpKind};
use varve_server::NodeConfig;
use varve_types::{ApiError, Compression, Reason};

use crate::support::{
    TestNode, batch, config, encoded, produced_by, record, refused, stream_from, values, within,
};
use crate::test_cluster::{until, until_stable};

struct Stream {
    requests: mpsc::Sender<v1::ProduceStreamRequest>,
    answers: Streaming<v1::ProduceStreamResponse>,
}

impl Stream {
    async fn open(node: &mut TestNode) -> Self {
        let (requests, queue) = mpsc::channel(4);
        let answers = node.log.produce_stream(ReceiverStream::new(queue)).await.unwrap().into_inner();
        Self { requests, answers }
    }

    async fn send(&self, request_id: u64, batch: v1::ProduceRequest) {
        let request = v1::ProduceStreamRequest { request_id, batch: Some(batch) };
        within(self.requests.send(request)).await.unwrap();
    }

    async fn answer(&mut self) -> (u64, Result<v1::ProduceResponse, ApiError>) {
        let answer = within(self.answers.message()).await.unwrap().expect("an answer");
        let result = match answer.result.expect("a result") {
            Outcome::Ack(ack) => Ok(ack),
            Outcome::Error(error) => Err(error.into()),
        };
        (answer.request_id, result)
    }
}

#[tokio::test]
async fn batches_are_answered_in_order() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&mut node).await;
    let requests = stream.requests.clone();
    let sending = tokio::spawn(async move {
        for request_id in 0..500 {
            let batch = values(&[&format!("v{request_id}")]);
            requests.send(v1::ProduceStreamRequest { request_id, batch: Some(batch) }).await.unwrap();
        }
    });
    for expected in 0..500 {
        let (request_id, result) = stream.answer().await;
        assert_eq!((request_id, result.unwrap().first_offset), (expected, Some(expected)));
    }
    sending.await.unwrap();
    let Stream { requests, mut answers } = stream;
    drop(requests);
    assert!(within(answers.message()).await.unwrap().is_none(), "the stream ends without an error");
    assert_eq!(node.all_values().await.len(), 500);
}

#[tokio::test]
async fn failed_batch_is_answered_in_order() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&mut node).await;
    stream.send(1, values(&["a"])).await;
    stream.send(2, v1::ProduceRequest { expected_offset: Some(99), ..values(&["b"]) }).await;
    stream.send(3, v1::ProduceRequest { topic: "a/b".to_owned(), ..values(&["c"]) }).await;
    stream.send(4, v1::ProduceRequest { records: vec![record(vec![0; 2 << 20])], ..values(&[]) }).await;
    stream.send(7, values(&["d"])).await;
    assert_eq!(stream.answer().await.1.unwrap().first_offset, Some(0));
    for (id, reason) in
        [(2, Reason::ExpectedOffsetMismatch), (3, Reason::InvalidTopicName), (4, Reason::RecordTooLarge)]
    {
        let (request_id, result) = stream.answer().await;
        assert_eq!((request_id, result.unwrap_err().reason), (id, reason));
    }
    let (request_id, result) = stream.answer().await;
    assert_eq!((request_id, result.unwrap().first_offset), (7, Some(1)));
}

#[tokio::test]
async fn old_instance_of_a_named_producer_is_rejected() {
    let mut node = TestNode::start().await;
    let name = || v1::InitProducerRequest { name: "billing".to_owned(), ..Default::default() };
    let old = node.log.init_producer(name()).await.unwrap().into_inner();
    let mut stream = Stream::open(&mut node).await;
    stream.send(1, produced_by(&old, 0)).await;
    stream.answer().await.1.unwrap();
    node.log.init_producer(name()).await.unwrap();
    stream.send(2, produced_by(&old, 1)).await;
    assert_eq!(stream.answer().await.1.unwrap_err().reason, Reason::Fenced);
}

#[tokio::test]
async fn non_increasing_request_id_ends_the_stream() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&mut node).await;
    stream.send(5, values(&["a"])).await;
    stream.send(5, values(&["b"])).await;
    assert_eq!(stream.answer().await.0, 5);
    refused(within(stream.answers.message()).await, Reason::InvalidRequest);
    assert_eq!(node.all_values().await, ["a"]);
}

/// The server stops reading requests, so that its memory stays bounded. The client can still use other calls, because
/// requests that the server has not read use none of its memory.
#[tokio::test]
async fn client_that_reads_no_answers_gets_back_pressure() {
    const MEMORY_BYTES: usize = 64 * 1024;
    let settings = NodeConfig { produce_bytes_in_flight_max: MEMORY_BYTES, ..config() };
    let mut node = TestNode::start_with(FaultyDisk::new(1), settings).await;
    let slow = Endpoint::from_shared(format!("http://{}", node.node.rpc_addr()))
        .unwrap()
        .initial_stream_window_size(64 * 1024)
        .initial_connection_window_size(64 * 1024);
    let mut slow = LogServiceClient::new(slow.connect().await.unwrap());
    let one = encoded(&batch(&[&[b'x'; 1024]], Compression::None));
    let requests = futures::stream::iter(1..u64::MAX)
        .map(move |request_id| v1::ProduceStreamRequest { request_id, batch: Some(one.clone()) });
    let answers = slow.produce_stream(requests).await.unwrap().into_inner();

    // The end of the log shows how many requests the server has read. It must stop rising once the limit of unanswered
    // bytes is reached and the transport's buffers are full of answers.
    let most = (STREAM_BYTES_IN_FLIGHT_MAX / STREAM_BATCH_BYTES_MIN) as u64 + 64 * 1024;
    until_stable(async || {
        let tail = node.try_tail().await.unwrap_or(0);
        assert!(tail < most, "the server read {tail} batches from a client that reads no answers");
        tail
    })
    .await;
    // A request of this size needs all of the memory, and is refused while the stream uses any.
    let large = values(&[&"x".repeat(MEMORY_BYTES)]);
    until(async || {
        let produced = node.log.produce(large.clone()).await;
        (produced.is_ok(), produced.err())
    })
    .await;
    drop(answers);
}

#[tokio::test]
async fn stopping_node_answers_accepted_batches_and_advises_to_reconnect() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&mut node).await;
    stream.send(1, values(&["a"])).await;
    stream.answer().await.1.unwrap();
    // One batch stays unanswered until a consumer shows that the stop has begun. Otherwise a pause of the client could
    // end the stream before any answer has the advice.
    let blocked = node.disk.block(OpKind::Sync);
    stream.send(2, values(&["b"])).await;
    let mut consumer = within(node.log.consume_stream(stream_from(1))).await.unwrap().into_inner();
    let TestNode { node: running, disk, .. } = node;
    let stopping = tokio::spawn(running.shutdown());
    while let Ok(Some(message)) = within(consumer.message()).await {
        if message.reconnect_advised {
            break;
        }
    }
    drop(consumer);
    drop(blocked);
    // The stream continues for a moment. Every batch that it accepts is answered.
    let mut acknowledged = HashSet::new();
    let mut advised = false;
    let mut request_id = 2;
    let end = loop {
        request_id += 1;
        let request = v1::ProduceStreamRequest { request_id, batch: Some(values(&["b"])) };
        drop(stream.requests.try_send(request));
        match within(stream.answers.message()).await {
            Ok(Some(answer)) => {
                assert!(matches!(answer.result, Some(Outcome::Ack(_))), "{answer:?}");
                assert!(acknowledged.insert(answer.request_id), "answered twice");
                assert!(answer.reconnect_advised || !advised, "the advice is not withdrawn");
                advised = answer.reconnect_advised;
            }
            end => break end,
        }
    };
    refused(end, Reason::ShuttingDown);
    within(stopping).await.unwrap().unwrap();
    assert!(advised);
    let mut node = TestNode::start_with(disk, config()).await;
    let taken = node.all_values().await.into_iter().filter(|value| value == "b").count();
    assert_eq!(taken, acknowledged.len(), "exactly the appended batches were acknowledged");
}

#[tokio::test]
async fn idle_stream_does_not_delay_a_stop() {
    let mut node = TestNode::start().await;
    let mut stream = Stream::open(&mut node).await;
    stream.send(1, values(&["a"])).await;
    stream.answer().await.1.unwrap();
    let stopping = tokio::spawn(node.node.shutdown());
    refused(within(stream.answers.next()).await.expect("an end with a reason"), Reason::ShuttingDown);
    within(stopping).await.unwrap().unwrap();
}
