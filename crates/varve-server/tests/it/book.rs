//! `log.v1.Log`, the service of the book "Distributed Services with Go".

use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::http;
use tower::ServiceExt;
use varve_api::log_v1;
use varve_api::log_v1::log_client::LogClient;
use varve_api::status::from_status;
use varve_env::Env;
use varve_env::disk::FaultyDisk;
use varve_server::export::testing::readable_metrics;
use varve_types::Reason;

use crate::support::{TestNode, config, connect, env_on, refused, values, within};

fn record(value: &str) -> log_v1::ProduceRequest {
    let record = log_v1::Record { value: value.as_bytes().to_vec().into(), ..Default::default() };
    log_v1::ProduceRequest { record: Some(record) }
}

fn at(offset: u64) -> log_v1::ConsumeRequest {
    log_v1::ConsumeRequest { offset }
}

#[tokio::test]
async fn log_v1_returns_the_produced_record() {
    let mut node = TestNode::start().await;
    assert_eq!(node.book.produce(record("hello")).await.unwrap().into_inner().offset, 0);
    assert_eq!(node.book.produce(record("world")).await.unwrap().into_inner().offset, 1);
    let read = node.book.consume(at(1)).await.unwrap().into_inner().record.unwrap();
    // The book's tests compare whole records, so the server must leave `term` and `type` empty.
    let sent = log_v1::Record { value: "world".into(), offset: 1, ..Default::default() };
    assert_eq!(read, sent);
}

/// Clients of the book compare the code with that of their own `ErrOffsetOutOfRange`.
#[tokio::test]
async fn log_v1_returns_code_404_for_an_offset_without_a_record() {
    let mut node = TestNode::start().await;
    node.book.produce(record("hello")).await.unwrap();
    // A tonic client reads the code as `Unknown`.
    let (sent, codes) = std::sync::mpsc::channel();
    let channel = connect(&node.node).await.map_response(move |response: http::Response<Body>| {
        sent.send(response.headers().get("grpc-status").cloned()).unwrap();
        response
    });
    let mut book = LogClient::new(channel);
    book.consume(at(0)).await.unwrap();
    assert_eq!(codes.recv().unwrap(), None);
    for offset in [1, 2, u64::MAX] {
        let error = from_status(&book.consume(at(offset)).await.unwrap_err());
        assert_eq!(error.reason, Reason::OffsetBeyondTail);
        assert_eq!(codes.recv().unwrap().unwrap(), "404");
    }
}

#[tokio::test]
async fn log_v1_stream_waits_for_new_records() {
    let mut node = TestNode::start().await;
    let mut stream = node.book.consume_stream(at(0)).await.unwrap().into_inner();
    let mut ahead = node.book.consume_stream(at(2)).await.unwrap().into_inner();

    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let mut answers = node.book.produce_stream(ReceiverStream::new(queue)).await.unwrap().into_inner();
    for (offset, value) in ["first", "second", "third"].into_iter().enumerate() {
        requests.send(record(value)).await.unwrap();
        assert_eq!(within(answers.message()).await.unwrap().unwrap().offset, offset as u64);
        let read = within(stream.message()).await.unwrap().unwrap().record.unwrap();
        assert_eq!((&read.value[..], read.offset), (value.as_bytes(), offset as u64));
    }
    let read = within(ahead.message()).await.unwrap().unwrap().record.unwrap();
    assert_eq!((&read.value[..], read.offset), (&b"third"[..], 2));
    drop(requests);
    assert!(within(answers.message()).await.unwrap().is_none());
}

#[tokio::test]
async fn an_error_ends_a_produce_stream_and_is_counted_once() {
    let (_exporter, telemetry) = readable_metrics();
    let disk = FaultyDisk::new(1);
    let env = Env { telemetry: telemetry.clone(), ..env_on(&disk) };
    let mut node = TestNode::start_in(env, disk, config()).await;
    let requests = [record("good"), record(&"x".repeat(2 << 20)), record("late")];
    let stream = node.book.produce_stream(futures::stream::iter(requests)).await.unwrap();
    let mut answers = stream.into_inner();
    assert_eq!(within(answers.message()).await.unwrap().unwrap().offset, 0);
    refused(within(answers.message()).await, Reason::RecordTooLarge);

    let metrics = telemetry.exposition().unwrap().text().unwrap();
    let errors = metrics.lines().filter(|line| line.starts_with("varve_errors_total{"));
    let errors: Vec<_> = errors.filter(|line| line.contains("\"RECORD_TOO_LARGE\"")).collect();
    assert_eq!(errors.len(), 1, "{errors:?}");
    assert!(errors[0].contains("\"log.v1.Log/ProduceStream\"") && errors[0].ends_with(" 1"), "{errors:?}");
}

#[tokio::test]
async fn log_v1_uses_the_topic_default() {
    let mut node = TestNode::start().await;
    node.book.produce(record("hello")).await.unwrap();
    let request = varve_api::v1::ProduceRequest { topic: "default".to_owned(), ..values(&["more"]) };
    assert_eq!(node.log.produce(request).await.unwrap().into_inner().first_offset, Some(1));
    let read = node.book.consume(at(1)).await.unwrap().into_inner().record.unwrap();
    assert_eq!(&read.value[..], b"more");
}

#[tokio::test]
async fn log_v1_lists_the_servers() {
    let mut node = TestNode::start().await;
    let servers = node.book.get_servers(log_v1::GetServersRequest {}).await.unwrap().into_inner().servers;
    assert_eq!((servers.len(), servers[0].is_leader), (1, true));
    assert_eq!(servers[0].rpc_addr, node.node.rpc_addr().to_string());
}
