use crate::fixture::{Fixture, ReadAnySize, append, batch, produce, values, within};
use futures::future::join_all;
use varve_replica::{Acks, Produce, ProduceError, ReadError};
use varve_types::Offset;

#[tokio::test]
async fn offsets_are_dense_from_zero() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let first = append(&partition, batch(&["a", "b"])).await.unwrap();
    let second = append(&partition, batch(&["c"])).await.unwrap();
    assert_eq!((first.first_offset, first.next_offset), (Some(Offset::new(0)), Some(Offset::new(2))));
    assert_eq!((second.first_offset, second.next_offset), (Some(Offset::new(2)), Some(Offset::new(3))));
    assert!(!first.duplicate);
    assert_eq!(values(&partition, 0).await, ["a", "b", "c"]);
}

#[tokio::test]
async fn batches_enqueued_together_stay_in_order() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let batches = (0..500).map(|n: u64| produce(batch(&[&n.to_string()])));
    let pending = within(join_all(batches.map(|batch| partition.enqueue_in_order(batch)))).await;
    for (n, pending) in pending.into_iter().enumerate() {
        let produced = within(pending.unwrap().wait()).await.unwrap();
        assert_eq!(produced.first_offset, Some(Offset::new(n as u64)));
    }
}

#[tokio::test]
async fn a_failed_condition_appends_nothing() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let at = |offset| Produce { expected_offset: Some(Offset::new(offset)), ..produce(batch(&["x"])) };
    within(partition.produce(at(0))).await.unwrap();
    let refused = within(partition.produce(at(0))).await.unwrap_err();
    let ProduceError::ExpectedOffsetMismatch { expected, actual } = refused else { panic!("{refused}") };
    assert_eq!((expected, actual), (Offset::new(0), Offset::new(1)));
    within(partition.produce(at(1))).await.unwrap();
    assert_eq!(values(&partition, 0).await.len(), 2);
}

#[tokio::test]
async fn acks_none_does_not_wait() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let produced =
        within(partition.produce(Produce { acks: Acks::None, ..produce(batch(&["x"])) })).await.unwrap();
    assert_eq!(produced.first_offset, None);
    within(partition.follow().wait_for_high_watermark(Offset::new(1))).await.unwrap();
    assert_eq!(values(&partition, 0).await, ["x"]);
}

#[tokio::test]
async fn a_failed_sync_is_not_acknowledged_and_stops_the_partition() {
    // No other thread may be about to sync something else.
    let fixture = Fixture::single_threaded();
    let partition = fixture.partition().await;
    append(&partition, batch(&["kept"])).await.unwrap();
    fixture.fail_next_sync().await;
    let lost = append(&partition, batch(&["lost"])).await.unwrap_err();
    assert!(matches!(lost, ProduceError::Stopped(_)), "{lost}");
    let later = append(&partition, batch(&["later"])).await.unwrap_err();
    assert!(matches!(later, ProduceError::Stopped(_)), "{later}");
    assert_eq!(partition.progress().high_watermark, Offset::new(1));
    let fixture = fixture.crash();
    let partition = fixture.partition().await;
    assert_eq!(values(&partition, 0).await, ["kept"]);
}

#[tokio::test]
async fn a_closed_partition_rejects_batches() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["x"])).await.unwrap();
    partition.close();
    let refused = append(&partition, batch(&["y"])).await.unwrap_err();
    assert!(matches!(refused, ProduceError::ShuttingDown), "{refused}");
    assert_eq!(values(&partition, 0).await, ["x"]);
    let beyond = within(partition.read(Offset::new(9), None, 1024)).await.unwrap_err();
    assert!(matches!(beyond, ReadError::BeyondTail { .. }), "{beyond}");
}
