//! Malicious clients: decompression bombs, too many tiny records, frames that claim a huge size, and answers that are
//! never read.

use std::time::Duration;

use crc32c::crc32c;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::produce_stream_response::Result as Outcome;
use varve_server::PRODUCE_ITEMS_MAX;
use varve_types::{ApiError, Reason};

use crate::support::{TestNode, values, within};

/// A zstd frame that decompresses to `blocks` times 128 KiB. It consists of RLE blocks.
fn zstd_bomb(blocks: usize) -> Vec<u8> {
    // A window of 8 MiB, without a content size.
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0x00, 13 << 3];
    for number in 1..=blocks {
        let is_last = u32::from(number == blocks);
        let header = is_last | 1 << 1 | (128 * 1024) << 3;
        frame.extend_from_slice(&header.to_le_bytes()[..3]);
        frame.push(0);
    }
    frame
}

/// A batch with a record count of 1 and these compressed records.
fn batch_of_zstd(records: &[u8]) -> Vec<u8> {
    const ZSTD: u16 = 4;
    let mut checked = Vec::new();
    checked.extend_from_slice(&ZSTD.to_be_bytes());
    checked.extend_from_slice(&0_u32.to_be_bytes());
    checked.extend_from_slice(&[1_700_000_000_000_u64.to_be_bytes(); 2].concat());
    // No producer.
    checked.extend_from_slice(&[0xff; 8 + 2 + 4]);
    checked.extend_from_slice(&1_u32.to_be_bytes());
    checked.extend_from_slice(records);
    let mut batch = vec![0; 8];
    let length = u32::try_from(4 + 1 + 4 + checked.len()).unwrap();
    batch.extend_from_slice(&length.to_be_bytes());
    batch.extend_from_slice(&0_u32.to_be_bytes());
    batch.push(2);
    batch.extend_from_slice(&crc32c(&checked).to_be_bytes());
    batch.extend_from_slice(&checked);
    batch
}

#[tokio::test(flavor = "multi_thread")]
async fn decompression_bomb_is_rejected() {
    let mut node = TestNode::start().await;
    assert_eq!(node.produce("before").await, 0);
    // 32 KiB that become 1 GiB.
    let bomb = batch_of_zstd(&zstd_bomb(8 * 1024));
    assert!(bomb.len() < 40 * 1024);
    let request = || v1::ProduceRequest { encoded_batch: bomb.clone().into(), ..values(&[]) };
    let is_refused = |error: &ApiError| {
        assert_eq!(error.reason, Reason::BatchTooLarge, "{error}");
    };
    is_refused(&from_status(&within(node.log.produce(request())).await.unwrap_err()));
    // Many at a time, and in a stream, which continues.
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..32 {
        let mut log = node.log.clone();
        let request = request();
        calls.spawn(async move { log.produce(request).await });
    }
    while let Some(refused) = within(calls.join_next()).await {
        let error = from_status(&refused.unwrap().unwrap_err());
        assert!(matches!(error.reason, Reason::BatchTooLarge | Reason::Overloaded), "{error}");
    }
    let numbered = |request_id, batch| v1::ProduceStreamRequest { request_id, batch: Some(batch) };
    let requests = [numbered(1, request()), numbered(2, values(&["after"]))];
    let mut answers = node.log.produce_stream(futures::stream::iter(requests)).await.unwrap().into_inner();
    match within(answers.message()).await.unwrap().unwrap().result.unwrap() {
        Outcome::Error(error) => is_refused(&error.into()),
        Outcome::Ack(ack) => panic!("{ack:?}"),
    }
    let after = within(answers.message()).await.unwrap().unwrap();
    assert!(matches!(after.result, Some(Outcome::Ack(_))), "{after:?}");
    assert_eq!(node.all_values().await, ["before", "after"]);
}

/// An empty record has two bytes in a request, but about a hundred in memory.
#[tokio::test(flavor = "multi_thread")]
async fn request_with_too_many_records_is_refused() {
    let mut node = TestNode::start().await;
    let records = vec![v1::ProduceRecord::default(); PRODUCE_ITEMS_MAX + 1];
    let batch = v1::ProduceRequest { records, ..values(&[]) };
    let single = within(node.log.produce(batch.clone())).await.unwrap_err();
    let requests = [v1::ProduceStreamRequest { request_id: 1, batch: Some(batch) }];
    let mut answers = node.log.produce_stream(futures::stream::iter(requests)).await.unwrap().into_inner();
    let streamed = within(answers.message()).await.unwrap_err();
    for status in [single, streamed] {
        let error = from_status(&status);
        assert_eq!(error.reason, Reason::BatchTooLarge, "{error}");
        assert!(error.message.contains("records and headers"), "{error}");
    }
}

/// The handshake of a peer connection without TLS, from node 2 to node 1.
fn greeting(cluster_id: &str) -> Vec<u8> {
    let id = cluster_id.replace('-', "");
    let mut hello = b"VRVP".to_vec();
    hello.extend_from_slice(&1_u16.to_le_bytes());
    hello.extend_from_slice(&[2, 0]);
    hello.extend((0..16).map(|at| u8::from_str_radix(&id[2 * at..2 * at + 2], 16).unwrap()));
    hello.extend_from_slice(&2_u64.to_le_bytes());
    hello.extend_from_slice(&1_u64.to_le_bytes());
    hello.extend_from_slice(&crc32c(&hello).to_le_bytes());
    [&[varve_net::PEER_BYTE][..], &hello].concat()
}

/// The header of a request frame with this payload size and payload checksum.
fn frame_header(payload_bytes: u32, checksum: u32) -> Vec<u8> {
    let mut head = payload_bytes.to_le_bytes().to_vec();
    head.extend_from_slice(&[1, 0, 0, 0]);
    head.extend_from_slice(&1_u64.to_le_bytes());
    head.extend_from_slice(&checksum.to_le_bytes());
    head.extend_from_slice(&crc32c(&head).to_le_bytes());
    head
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_peer_frame_closes_only_its_connection() {
    let mut node = TestNode::start().await;
    assert_eq!(node.produce("before").await, 0);
    let greeting = greeting(&node.node.identity().cluster_id);
    let connect = async || {
        let mut stream = within(TcpStream::connect(node.node.rpc_addr())).await.unwrap();
        stream.write_all(&greeting).await.unwrap();
        let mut answer = [0; 44];
        within(stream.read_exact(&mut answer)).await.unwrap();
        assert_eq!(&answer[..4], b"VRVP");
        stream
    };
    for payload_bytes in [u32::MAX, 1 << 31, 24 * 1024 * 1024 + 1] {
        let mut stream = connect().await;
        stream.write_all(&frame_header(payload_bytes, 0)).await.unwrap();
        // The connection is closed before any payload arrives.
        let mut rest = Vec::new();
        let closed = within(stream.read_to_end(&mut rest)).await;
        assert!(rest.is_empty(), "{closed:?}: {rest:?}");
    }
    // A frame within the limit is answered, even if its content is invalid.
    let mut stream = connect().await;
    let payload = b"anything";
    let frame = [&frame_header(8, crc32c(payload))[..], payload].concat();
    stream.write_all(&frame).await.unwrap();
    within(stream.read_exact(&mut [0; 24])).await.unwrap();
    assert_eq!(node.produce("after").await, 1);
}

/// For example a client whose process is suspended. Pings do not detect it, because they wait behind the unsent data.
#[tokio::test]
async fn http_client_that_reads_nothing_is_disconnected() {
    const HOUR: Duration = Duration::from_secs(60 * 60);
    let node = TestNode::start().await;
    let http_1 = b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n".to_vec();
    // The connection preface with empty settings, and a ping.
    let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
    let ping = [&[0_u8, 0, 8, 6, 0][..], &[0; 12]].concat();
    for (first, repeated) in [(http_1.clone(), http_1), (preface, ping)] {
        let mut client = within(TcpStream::connect(node.node.rpc_addr())).await.unwrap();
        client.write_all(&first).await.unwrap();
        within(client.read_u8()).await.unwrap();
        // From now on, time only passes while all tasks wait.
        tokio::time::pause();
        let repeated = repeated.repeat(1000);
        let sending = async { while client.write_all(&repeated).await.is_ok() {} };
        tokio::time::timeout(HOUR, sending).await.expect("the connection is closed");
        tokio::time::resume();
    }
}
