use crate::fixture::{Fixture, append, numbered, produce, values, within};
use varve_replica::{Produce, ProduceError};
use varve_types::{Offset, ProducerEpoch, Sequence};

#[tokio::test]
async fn a_retry_gets_the_original_offset() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let original = append(&partition, numbered(7, 0, 0, &["a", "b"])).await.unwrap();
    append(&partition, numbered(7, 0, 2, &["c"])).await.unwrap();
    let retry = append(&partition, numbered(7, 0, 0, &["a", "b"])).await.unwrap();
    assert!(retry.duplicate);
    assert_eq!((retry.first_offset, retry.next_offset), (original.first_offset, original.next_offset));
    assert_eq!(retry.append_time, original.append_time);
    assert_eq!(values(&partition, 0).await, ["a", "b", "c"]);
}

#[tokio::test]
async fn a_retry_waits_for_the_original_in_flight() {
    // The writer is a task on this thread, so that it syncs nothing before all batches were checked.
    let fixture = Fixture::single_threaded();
    let partition = fixture.partition().await;
    let send = || within(partition.produce(produce(numbered(7, 0, 0, &["a"]))));
    let (first, second, third) = tokio::join!(send(), send(), send());
    let outcomes = [first, second, third].map(Result::unwrap);
    assert!(outcomes.iter().all(|produced| produced.first_offset == Some(Offset::new(0))));
    assert_eq!(outcomes.map(|produced| produced.duplicate), [false, true, true]);
    assert_eq!(values(&partition, 0).await, ["a"]);
}

#[tokio::test]
async fn a_retry_of_a_lost_batch_is_not_acknowledged() {
    let fixture = Fixture::single_threaded();
    let partition = fixture.partition().await;
    fixture.fail_next_sync().await;
    let send = || within(partition.produce(produce(numbered(7, 0, 0, &["a"]))));
    let (original, retry) = tokio::join!(send(), send());
    assert!(matches!(original, Err(ProduceError::Stopped(_))), "{original:?}");
    assert!(matches!(retry, Err(ProduceError::CommitUnknown)), "{retry:?}");
}

#[tokio::test]
async fn a_retry_is_detected_after_a_power_cut() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, numbered(7, 0, 0, &["a"])).await.unwrap();
    let fixture = fixture.crash();
    let partition = fixture.partition().await;
    assert!(append(&partition, numbered(7, 0, 0, &["a"])).await.unwrap().duplicate);
    let next = append(&partition, numbered(7, 0, 1, &["b"])).await.unwrap();
    assert!(!next.duplicate);
    assert_eq!(next.first_offset, Some(Offset::new(1)), "the blank entry of a new term uses no offset");
    assert_eq!(values(&partition, 0).await, ["a", "b"]);
}

#[tokio::test]
async fn a_retry_of_a_conditional_append_is_a_duplicate_and_no_mismatch() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let conditional =
        || Produce { expected_offset: Some(Offset::new(0)), ..produce(numbered(7, 0, 0, &["a"])) };
    within(partition.produce(conditional())).await.unwrap();
    assert!(within(partition.produce(conditional())).await.unwrap().duplicate);
}

#[tokio::test]
async fn a_gap_in_the_sequence_is_rejected() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, numbered(7, 0, 0, &["a"])).await.unwrap();
    let refused = append(&partition, numbered(7, 0, 2, &["c"])).await.unwrap_err();
    let ProduceError::OutOfOrderSequence { expected, found, .. } = refused else { panic!("{refused}") };
    assert_eq!((expected, found), (Sequence::new(1), Sequence::new(2)));
    assert_eq!(values(&partition, 0).await, ["a"]);
}

#[tokio::test]
async fn a_newer_epoch_fences_the_older() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, numbered(7, 0, 0, &["old"])).await.unwrap();
    append(&partition, numbered(7, 1, 0, &["new"])).await.unwrap();
    let refused = append(&partition, numbered(7, 0, 1, &["zombie"])).await.unwrap_err();
    let ProduceError::Fenced { found, current, .. } = refused else { panic!("{refused}") };
    assert_eq!((found, current), (ProducerEpoch::new(0), ProducerEpoch::new(1)));
    assert_eq!(values(&partition, 0).await, ["old", "new"]);
}

#[tokio::test]
async fn an_unknown_producer_must_start_at_sequence_zero_unless_any_is_accepted() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    let refused = append(&partition, numbered(7, 0, 5, &["x"])).await.unwrap_err();
    assert!(matches!(refused, ProduceError::UnknownProducer { .. }), "{refused}");
    let accepted = Produce { accept_unknown_producer: true, ..produce(numbered(7, 0, 5, &["x"])) };
    within(partition.produce(accepted)).await.unwrap();
    append(&partition, numbered(7, 0, 6, &["y"])).await.unwrap();
}
