//! Produce, InitProducer and GetTail.

use bytes::Bytes;
use varve_api::status::from_status;
use varve_api::time::timestamp_from_ms;
use varve_api::v1;
use varve_client::{Client, ProducerRecord};
use varve_types::{Compression, Offset, Reason, meta};

use crate::support::{
    TOPIC, TestNode, batch, consume_from, encoded, produced_by, record, refused, values, within,
};
use crate::test_cluster::{TestCluster, until};

#[tokio::test]
async fn produced_records_are_returned_unchanged() {
    let mut node = TestNode::start().await;
    let header = |name: &str, value: Option<&'static [u8]>| v1::Header {
        name: name.to_owned(),
        value: value.map(Bytes::from_static),
    };
    let sent = vec![
        v1::ProduceRecord {
            key: Some(Bytes::from_static(b"k")),
            value: Some(Bytes::from_static(b"v")),
            headers: vec![header("a", Some(b"1")), header("a", None), header("", Some(b""))],
            create_time: Some(timestamp_from_ms(1_600_000_000_123)),
        },
        v1::ProduceRecord { key: Some(Bytes::new()), value: None, ..Default::default() },
        v1::ProduceRecord { key: None, value: Some(Bytes::new()), ..Default::default() },
    ];
    let request = v1::ProduceRequest { records: sent.clone(), ..values(&[]) };
    let ack = node.log.produce(request).await.unwrap().into_inner();
    assert_eq!((ack.partition, ack.first_offset, ack.next_offset), (0, Some(0), Some(3)));
    assert!(ack.append_time.is_some() && !ack.duplicate);

    let piece = node.log.consume(consume_from(0)).await.unwrap().into_inner();
    assert_eq!((piece.next_offset, piece.log_start_offset, piece.high_watermark), (3, 0, 3));
    assert_eq!(piece.records.len(), sent.len());
    for (place, (record, sent)) in piece.records.iter().zip(&sent).enumerate() {
        assert_eq!(record.offset, place as u64);
        assert_eq!((&record.key, &record.value, &record.headers), (&sent.key, &sent.value, &sent.headers));
        assert_eq!(record.append_time, ack.append_time);
    }
    assert_eq!(piece.records[0].create_time, sent[0].create_time);
    assert!(piece.records[1].create_time.is_some(), "the server sets a missing create time");
}

#[tokio::test]
async fn encoded_batch_is_stored_unchanged() {
    let mut node = TestNode::start().await;
    for compression in
        [Compression::None, Compression::Lz4, Compression::Zstd, Compression::Snappy, Compression::Gzip]
    {
        let value = vec![b'x'; 100_000];
        let sent = batch(&[b"one", &value], compression);
        let ack = node.log.produce(encoded(&sent)).await.unwrap().into_inner();
        let first = ack.first_offset.unwrap();

        let mut request = consume_from(first);
        request.format = v1::ReadFormat::Batches.into();
        let piece = node.log.consume(request).await.unwrap().into_inner();
        let stored = sent.with_base_offset(first.into());
        assert_eq!(piece.batches[0].data, stored.as_bytes(), "{compression}");

        let piece = node.log.consume(consume_from(first)).await.unwrap().into_inner();
        let values: Vec<_> = piece.records.iter().map(|record| record.value.clone().unwrap()).collect();
        assert_eq!(values, [Bytes::from_static(b"one"), Bytes::from(value)], "{compression}");
    }
}

#[tokio::test]
async fn records_are_partitioned_by_key_or_spread_evenly() {
    let mut node = TestNode::start().await;
    node.create_topic(TOPIC, 4).await;
    let mut send = async |key: Option<&'static [u8]>| {
        let one = v1::ProduceRecord { key: key.map(Bytes::from_static), ..record("v") };
        let request = v1::ProduceRequest { partition: None, records: vec![one], ..values(&[]) };
        node.log.produce(request).await.unwrap().into_inner().partition
    };
    // Kafka's murmur2 of "foobar" is -790332482, and of "21" -973932308.
    let positive = |hash: i32| (hash as u32 & 0x7fff_ffff) % 4;
    assert_eq!(send(Some(b"foobar")).await, positive(-790_332_482));
    assert_eq!(send(Some(b"21")).await, positive(-973_932_308));
    assert_eq!(send(Some(b"21")).await, positive(-973_932_308));
    let mut spread = [send(None).await, send(None).await, send(None).await, send(None).await];
    spread.sort_unstable();
    assert_eq!(spread, [0, 1, 2, 3]);
}

#[tokio::test]
async fn append_with_a_wrong_expected_offset_fails() {
    let mut node = TestNode::start().await;
    let at = |offset| v1::ProduceRequest { expected_offset: Some(offset), ..values(&["v"]) };
    node.log.produce(at(0)).await.unwrap();
    let error = refused(node.log.produce(at(0)).await, Reason::ExpectedOffsetMismatch);
    assert_eq!((error.number(meta::EXPECTED_OFFSET), error.number(meta::ACTUAL_OFFSET)), (Some(0), Some(1)));
    node.log.produce(at(1)).await.unwrap();
}

#[tokio::test]
async fn acks_none_and_leader_are_supported() {
    let mut node = TestNode::start().await;
    let with = |acks: v1::Acks| v1::ProduceRequest { acks: acks.into(), ..values(&["v"]) };
    let ack = node.log.produce(with(v1::Acks::None)).await.unwrap().into_inner();
    assert_eq!((ack.first_offset, ack.next_offset, ack.append_time), (None, None, None));
    let ack = node.log.produce(with(v1::Acks::Leader)).await.unwrap().into_inner();
    assert_eq!(ack.first_offset, Some(1));
}

#[tokio::test]
async fn retried_batch_returns_the_offsets_of_the_first_attempt() {
    let mut node = TestNode::start().await;
    let identity = node.log.init_producer(v1::InitProducerRequest::default()).await.unwrap().into_inner();
    let send = |first_sequence| v1::ProduceRequest {
        producer: Some(v1::ProducerState {
            producer_id: identity.producer_id,
            producer_epoch: identity.producer_epoch,
            first_sequence,
        }),
        ..values(&["a", "b"])
    };
    let first = node.log.produce(send(0)).await.unwrap().into_inner();
    let again = node.log.produce(send(0)).await.unwrap().into_inner();
    assert_eq!((first.duplicate, again.duplicate), (false, true));
    assert_eq!(again.first_offset, first.first_offset);
    assert_eq!(again.append_time, first.append_time);
    let error = refused(node.log.produce(send(5)).await, Reason::OutOfOrderSequence);
    assert_eq!(error.number(meta::EXPECTED_SEQUENCE), Some(2));
    node.log.produce(send(2)).await.unwrap();
    assert_eq!(node.all_values().await, ["a", "b", "a", "b"]);
}

#[tokio::test]
async fn new_instance_of_a_named_producer_fences_the_old_one() {
    let mut node = TestNode::start().await;
    let name = || v1::InitProducerRequest { name: "billing".to_owned(), ..Default::default() };
    let old = node.log.init_producer(name()).await.unwrap().into_inner();
    node.log.produce(produced_by(&old, 0)).await.unwrap();
    let new = node.log.init_producer(name()).await.unwrap().into_inner();
    assert_eq!(new.producer_id, old.producer_id);
    assert_eq!(new.producer_epoch, old.producer_epoch + 1);

    // The new instance has not written yet.
    let error = refused(node.log.produce(produced_by(&old, 1)).await, Reason::Fenced);
    assert_eq!(error.number(meta::CURRENT_EPOCH), Some(new.producer_epoch as u64));
    node.log.produce(produced_by(&new, 0)).await.unwrap();
}

/// They learn of it from the metadata.
#[tokio::test(flavor = "multi_thread")]
async fn every_server_rejects_the_old_instance_of_a_named_producer() {
    let cluster = TestCluster::three_with_topic().await;
    let mut log = cluster.any().log.clone();
    let name = || v1::InitProducerRequest { name: "billing".to_owned(), ..Default::default() };
    let old = within(log.init_producer(name())).await.unwrap().into_inner();
    within(log.init_producer(name())).await.unwrap();
    for number in 1..=3 {
        let mut log = cluster.member(number).log.clone();
        let _refused = until(async || {
            let produced = log.produce(produced_by(&old, 0)).await;
            let reason = produced.as_ref().err().map(|status| from_status(status).reason);
            (reason == Some(Reason::Fenced), produced)
        })
        .await;
    }
}

#[tokio::test]
async fn producer_ids_are_unique() {
    let mut node = TestNode::start().await;
    let mut ids = Vec::new();
    for _ in 0..20 {
        let identity = node.log.init_producer(v1::InitProducerRequest::default()).await.unwrap().into_inner();
        ids.push(identity.producer_id);
    }
    let mut node = node.restart(crate::support::config()).await;
    let identity = node.log.init_producer(v1::InitProducerRequest::default()).await.unwrap().into_inner();
    ids.push(identity.producer_id);
    let count = ids.len();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), count);
}

/// A producer can outlive its cluster, and continue on a new one with the same address.
#[tokio::test]
async fn batch_of_a_producer_from_another_cluster_is_no_duplicate() {
    let mut former = TestNode::start().await;
    let mut node = TestNode::start().await;
    let init = v1::InitProducerRequest::default;
    let outlived = former.log.init_producer(init()).await.unwrap().into_inner();
    let new = node.log.init_producer(init()).await.unwrap().into_inner();
    for producer in [new, outlived] {
        let ack = node.log.produce(produced_by(&producer, 0)).await.unwrap().into_inner();
        assert!(!ack.duplicate);
    }
}

#[tokio::test]
async fn get_tail_returns_offsets_and_times() {
    let mut node = TestNode::start().await;
    node.create_topic(TOPIC, 1).await;
    let request = || v1::GetTailRequest {
        topic: TOPIC.to_owned(),
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..Default::default()
    };
    let tail = node.log.get_tail(request()).await.unwrap().into_inner();
    assert_eq!((tail.log_start_offset, tail.high_watermark, tail.last_append_time), (0, 0, None));
    assert_eq!(tail.log_start_time, None);
    let ack = node.log.produce(values(&["a", "b"])).await.unwrap().into_inner();
    let tail = node.log.get_tail(request()).await.unwrap().into_inner();
    assert_eq!((tail.log_start_offset, tail.high_watermark), (0, 2));
    assert_eq!(tail.log_start_time, ack.append_time);
    assert_eq!(tail.last_append_time, ack.append_time);
    assert!(tail.term > 0);
}

#[tokio::test]
async fn concurrent_produces_create_a_missing_topic_once() {
    let node = TestNode::start().await;
    let sends = (0..32).map(|_| {
        let mut log = node.log.clone();
        async move { log.produce(values(&["v"])).await.unwrap().into_inner().first_offset.unwrap() }
    });
    let mut offsets = within(futures::future::join_all(sends)).await;
    offsets.sort_unstable();
    assert_eq!(offsets, (0..32).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_client_appends_only_at_the_expected_offset() {
    let mut node = TestNode::start().await;
    let client = within(Client::connect(&node.node.rpc_addr().to_string())).await.unwrap();
    let records = || [ProducerRecord::new("one").key("k").header("h", "v"), ProducerRecord::new("two")];
    let end = within(client.append_at(TOPIC, 0, Offset::new(0), records())).await.unwrap();
    assert_eq!(end, Offset::new(2));
    let repeated = within(client.append_at(TOPIC, 0, Offset::new(0), records())).await.unwrap_err();
    assert_eq!(repeated.reason(), Some(Reason::ExpectedOffsetMismatch));
    let elsewhere = within(client.append_at(TOPIC, 0, end, [ProducerRecord::new("x").partition(1)])).await;
    assert_eq!(elsewhere.unwrap_err().reason(), Some(Reason::InvalidRequest));

    assert_eq!(node.all_values().await, ["one", "two"]);
    let mut consumer = within(client.consumer(TOPIC).build()).await.unwrap();
    let first = within(consumer.next()).await.unwrap().unwrap();
    assert_eq!((first.key, first.headers), (Some("k".into()), records()[0].headers.clone()));
}
