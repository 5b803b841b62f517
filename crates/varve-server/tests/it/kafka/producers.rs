//! Producers with Kafka's protocol.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use varve_kafka::{ErrorCode, InitProducerIdRequest, PartitionProduceData, ProduceRequest};
use varve_server::KAFKA_PRODUCE_BYTES_MAX;
use varve_types::{Batch, Compression, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::{BY_NAME, KafkaClient, append, append_bytes, batch, create_topic, produce, read, start, values};
use crate::test_cluster::TestCluster;

async fn new_producer(client: &mut KafkaClient) -> (ProducerId, ProducerEpoch) {
    let identity =
        client.ask(InitProducerIdRequest { producer_id: -1, producer_epoch: -1, ..Default::default() }).await;
    assert_eq!(identity.error_code, ErrorCode::NONE);
    (ProducerId::new(identity.producer_id), ProducerEpoch::new(identity.producer_epoch))
}

/// A batch of one record.
fn numbered((id, epoch): (ProducerId, ProducerEpoch), sequence: i32) -> Bytes {
    batch(&["x"]).producer(id, epoch, Sequence::new(sequence)).build().unwrap().into_bytes()
}

#[tokio::test]
async fn batches_without_acknowledgement_get_no_answer_and_keep_their_order() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    for value in ["a", "b", "c"] {
        client.send(BY_NAME, &produce(0, batch(&[value]).build().unwrap().into_bytes())).await;
    }
    assert_eq!(append(&mut client, &["d"]).await, Ok(3), "the next answer belongs to the next request");
    assert_eq!(values(&read(&mut client, 0).await), ["a", "b", "c", "d"]);
}

/// Some clients send one request with a large batch for each partition.
#[tokio::test(flavor = "multi_thread")]
async fn produce_request_has_up_to_100_mib() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 5, &[]).await;
    let value = "x".repeat(1_000_000);
    let records = batch(&[value.as_str(); 7]).build().unwrap().into_bytes();
    let mut request = produce(-1, records.clone());
    let partitions = (0..5).map(|index| PartitionProduceData { index, records: Some(records.clone()) });
    request.topic_data[0].partition_data = partitions.collect();
    client.send(BY_NAME, &request).await;
    let response = client.receive::<ProduceRequest>(BY_NAME).await;
    let codes: Vec<_> =
        response.responses[0].partition_responses.iter().map(|partition| partition.error_code).collect();
    assert_eq!(codes, [ErrorCode::NONE; 5]);

    let length = u32::try_from(KAFKA_PRODUCE_BYTES_MAX + 1).unwrap().to_be_bytes();
    client.stream.write_all(&[&length[..], &[0, 0, 0, 12]].concat()).await.unwrap();
    assert!(client.is_closed().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_batches_get_their_own_offsets() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    // Each of them is so small that the server reads several at once.
    let batches: Vec<i64> = (0..50).collect();
    for number in &batches {
        let records = batch(&[&number.to_string()]).build().unwrap().into_bytes();
        client.send(BY_NAME, &produce(-1, records)).await;
    }
    let mut offsets = Vec::new();
    for _ in &batches {
        let response = client.receive::<ProduceRequest>(BY_NAME).await;
        offsets.push(response.responses[0].partition_responses[0].base_offset);
    }
    assert_eq!(offsets, batches);
}

#[tokio::test]
async fn idempotent_producer_may_start_with_any_sequence_number_on_a_new_connection() {
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let producer = new_producer(&mut client).await;
    let numbered = |sequence| numbered(producer, sequence);
    assert_eq!(
        append_bytes(&mut client, numbered(7)).await,
        Ok(0),
        "the partition has forgotten the producer"
    );
    assert_eq!(append_bytes(&mut client, numbered(7)).await, Ok(0), "a duplicate");
    assert_eq!(append_bytes(&mut client, numbered(9)).await, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    let mut other = KafkaClient::connect(node.node.rpc_addr()).await;
    assert_eq!(append_bytes(&mut other, numbered(9)).await, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(append_bytes(&mut other, numbered(8)).await, Ok(1));
}

/// The first batch of a producer goes to a follower, which then becomes the leader. It does not know the producer.
#[tokio::test(flavor = "multi_thread")]
async fn later_batch_does_not_take_the_place_of_a_refused_first_one() {
    let mut cluster = TestCluster::three_with_stable_leader().await;
    cluster.until_healthy().await;
    let leader = cluster.leader().await;
    let mut followers = BTreeMap::new();
    for (number, member) in cluster.members.iter().filter(|(number, _)| **number != leader) {
        followers.insert(*number, KafkaClient::connect(member.node.rpc_addr()).await);
    }
    let mut client = KafkaClient::connect(cluster.member(leader).node.rpc_addr()).await;
    let producer = new_producer(&mut client).await;
    let numbered = |sequence| numbered(producer, sequence);
    for client in followers.values_mut() {
        assert_eq!(append_bytes(client, numbered(0)).await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    }
    cluster.kill_and_wait_for_leader(leader).await;
    let client = followers.get_mut(&cluster.leader().await).unwrap();
    assert_eq!(append_bytes(client, numbered(1)).await, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(append_bytes(client, numbered(0)).await, Ok(0));
    assert_eq!(append_bytes(client, numbered(1)).await, Ok(1));
}

/// Java clients split it, and send its parts again. If the next batch was appended before them, they would be refused
/// until the client gives up.
#[tokio::test]
async fn later_batch_does_not_take_the_place_of_one_that_is_too_large() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[("max.message.bytes", "10")]).await;
    let producer @ (id, epoch) = new_producer(&mut client).await;
    let mut too_large = batch(&["x", "more than ten bytes"]);
    let too_large = too_large.producer(id, epoch, Sequence::new(0)).build().unwrap().into_bytes();
    assert_eq!(append_bytes(&mut client, too_large).await, Err(ErrorCode::MESSAGE_TOO_LARGE));
    let next = append_bytes(&mut client, numbered(producer, 2)).await;
    assert_eq!(next, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(append_bytes(&mut client, numbered(producer, 0)).await, Ok(0));
}

#[tokio::test]
async fn wrong_max_timestamp_is_corrected_and_damage_is_not() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let correct = batch(&["x", "y"]).build().unwrap().into_bytes();
    // Clients send the checksum of what they send.
    let mut sent = correct.to_vec();
    sent[35..43].copy_from_slice(&(-1i64).to_be_bytes());
    let checksum = crc32c::crc32c(&sent[21..]);
    sent[17..21].copy_from_slice(&checksum.to_be_bytes());
    assert_eq!(append_bytes(&mut client, sent.clone().into()).await, Ok(0));
    let stored = read(&mut client, 0).await.records[0].clone();
    assert_eq!(Batch::decode(stored).unwrap().max_timestamp(), Timestamp::new(1_001));
    sent[70] ^= 1;
    assert_eq!(append_bytes(&mut client, sent.into()).await, Err(ErrorCode::CORRUPT_MESSAGE));
    assert_eq!(append_bytes(&mut client, Bytes::new()).await, Err(ErrorCode::CORRUPT_MESSAGE));
}

/// A batch of empty records that all have the offset delta 0, as some old clients send them in compressed batches.
fn unnumbered(records: u32) -> Bytes {
    const RECORD: [u8; 7] = [12, 0, 0, 0, 1, 1, 0];
    let mut sent = batch(&["x"]).build().unwrap().into_bytes()[..61].to_vec();
    // A block of Snappy: its decompressed length, one record, and copies of the 7 bytes before, 64 bytes at a time.
    let length = RECORD.len() * records as usize;
    sent.extend([length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8]);
    sent.push((RECORD.len() as u8 - 1) << 2);
    sent.extend(RECORD);
    let mut left = length - RECORD.len();
    while left > 0 {
        let copied = left.min(64);
        sent.extend([(copied as u8 - 1) << 2 | 2, RECORD.len() as u8, 0]);
        left -= copied;
    }
    let batch_length = sent.len() as u32 - 12;
    sent[8..12].copy_from_slice(&batch_length.to_be_bytes());
    sent[22] = Compression::Snappy as u8;
    sent[23..27].copy_from_slice(&(records - 1).to_be_bytes());
    sent[57..61].copy_from_slice(&records.to_be_bytes());
    let checksum = crc32c::crc32c(&sent[21..]);
    sent[17..21].copy_from_slice(&checksum.to_be_bytes());
    sent.into()
}

/// The memory that is reserved for a request would not cover them.
#[tokio::test]
async fn batches_that_grow_too_much_by_their_correction_are_refused() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    assert_eq!(append_bytes(&mut client, unnumbered(100_000)).await, Err(ErrorCode::MESSAGE_TOO_LARGE));
    assert_eq!(append_bytes(&mut client, unnumbered(1_000)).await, Ok(0));
    assert_eq!(append(&mut client, &["next"]).await, Ok(1_000));
}
