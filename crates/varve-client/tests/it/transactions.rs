//! Transactions: how the producer ends them, and what it does after errors.

use std::time::Duration;

use futures::FutureExt;
use varve_api::v1::TransactionOutcome::{self, Abort, Commit};
use varve_client::types::{ApiError, RECORD_BYTES_MAX, Reason};
use varve_client::{Client, ProducerRecord, TransactionError, TransactionalProducer};

use crate::fake::{FakeCluster, TOPIC};
use crate::faults::ProduceFault;
use crate::{append, connect, until, within};

async fn start() -> (FakeCluster, Client, TransactionalProducer) {
    let cluster = FakeCluster::start(1, 1).await;
    let client = connect(&cluster).await;
    let producer = client.transactional_producer("payments").build().await.expect("the producer starts");
    (cluster, client, producer)
}

fn fault(reason: Reason) -> ApiError {
    ApiError::new(reason, "injected fault")
}

fn outcomes(cluster: &FakeCluster) -> Vec<TransactionOutcome> {
    cluster.state().outcomes.values().copied().collect()
}

/// Runs a transaction with one record.
async fn run(producer: &mut TransactionalProducer) -> Result<(), TransactionError> {
    producer.run(async |transaction| transaction.send(TOPIC, ProducerRecord::new("x")).await).await
}

#[tokio::test]
async fn each_transaction_has_its_own_epoch_and_sequence_numbers() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        cluster.state().produce_faults = [ProduceFault::BreakAfter].into();
        run(&mut producer).await.expect("the batch is retried");
        producer.run(async |_| Ok(())).await.expect("an empty transaction needs no request");
        run(&mut producer).await.expect("it is committed");
        assert_eq!(outcomes(&cluster), [Commit, Commit]);
        let batches = cluster.state().partitions[0].batches.clone();
        assert!(batches.iter().all(|batch| batch.is_transactional()));
        let producers = batches.iter().filter_map(|batch| batch.producer());
        let numbers: Vec<_> = producers.map(|(_, epoch, sequence)| (epoch.get(), sequence.get())).collect();
        assert_eq!(numbers, [(0, 0), (1, 0)]);
    })
    .await;
}

#[tokio::test]
async fn a_dropped_transaction_is_aborted_without_another_call() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        let mut transaction = producer.begin().await.expect("it begins");
        transaction.send(TOPIC, ProducerRecord::new("x")).await.expect("the record is valid");
        drop(transaction);
        until(|| outcomes(&cluster) == [Abort]).await;
        run(&mut producer).await.expect("it has the next epoch");
        assert_eq!(outcomes(&cluster), [Abort, Commit]);
    })
    .await;
}

#[tokio::test]
async fn an_ignored_error_prevents_the_commit() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        let mut transaction = producer.begin().await.expect("it begins");
        transaction.send(TOPIC, ProducerRecord::new("x")).await.expect("the record is valid");
        drop(transaction.send(TOPIC, ProducerRecord::new(vec![0; RECORD_BYTES_MAX + 1])).await);
        assert!(matches!(transaction.commit().await, Err(TransactionError::Stop(_))));
        assert_eq!(outcomes(&cluster), [Abort]);
    })
    .await;
}

#[tokio::test]
async fn a_cancelled_send_prevents_the_commit() {
    within(async {
        let (_cluster, _client, mut producer) = start().await;
        let mut transaction = producer.begin().await.expect("it begins");
        let sent = transaction.send(TOPIC, ProducerRecord::new("x")).now_or_never();
        assert!(sent.is_none(), "it waits for the metadata of the topic");
        transaction.send(TOPIC, ProducerRecord::new("y")).await.expect("the record is valid");
        assert!(matches!(transaction.commit().await, Err(TransactionError::Repeat(_))));
    })
    .await;
}

#[tokio::test]
async fn a_commit_that_may_have_happened_is_not_aborted() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        cluster.state().end_faults = [fault(Reason::Internal)].into();
        assert!(matches!(run(&mut producer).await, Err(TransactionError::Stop(_))));
        run(&mut producer).await.expect("it has the next epoch");
        assert_eq!(outcomes(&cluster), [Commit, Commit]);
    })
    .await;
}

#[tokio::test]
async fn a_consumer_gets_records_although_idle_transactions_are_cancelled() {
    within(async {
        let (_cluster, client, mut producer) = start().await;
        append(&client).await;
        let group = client.group("copy").topics([TOPIC]).auto_commit(None);
        let mut consumer = group.join().await.expect("the member joins");
        let mut offsets = Vec::new();
        while offsets.is_empty() {
            let next = producer.run_with(&mut consumer, async |_, consumer| {
                offsets.push(consumer.next().await?.offset.get());
                Ok(())
            });
            drop(next.now_or_never());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(offsets, [0]);
    })
    .await;
}

#[tokio::test]
async fn a_commit_is_retried_beyond_the_time_limit_of_a_call() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        // A pause of this length ends the call.
        cluster.state().end_faults = [fault(Reason::CommitUnknown).retry_after(Duration::MAX)].into();
        run(&mut producer).await.expect("the second call is answered");
        assert_eq!(outcomes(&cluster), [Commit]);
    })
    .await;
}

#[tokio::test]
async fn a_transaction_is_repeated_after_its_timeout() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        // The first attempt fails at its write, and the second one at its commit.
        cluster.state().produce_faults = [ProduceFault::Refuse(fault(Reason::Fenced))].into();
        let mut attempts = 0;
        let ran = producer.run(async |transaction| {
            attempts += 1;
            if attempts == 2 {
                cluster.state().end_faults = [fault(Reason::Fenced)].into();
            }
            transaction.send(TOPIC, ProducerRecord::new("x")).await
        });
        ran.await.expect("the third attempt succeeds");
        assert_eq!(outcomes(&cluster), [Abort, Abort, Commit]);
    })
    .await;
}

#[tokio::test]
async fn a_producer_stops_if_its_abort_is_fenced_too() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        cluster.state().end_faults = vec![fault(Reason::Fenced); 100].into();
        for _ in 0..2 {
            let error = run(&mut producer).await.expect_err("a newer instance runs");
            assert!(matches!(error, TransactionError::Stop(_)) && error.reason() == Some(Reason::Fenced));
        }
        assert_eq!(cluster.values(0).len(), 1, "no second transaction has begun");
    })
    .await;
}

#[tokio::test]
async fn a_forgotten_producer_continues_with_a_new_id() {
    within(async {
        let (cluster, _client, mut producer) = start().await;
        let forgotten = fault(Reason::TransactionalIdUnknown);
        cluster.state().produce_faults = [ProduceFault::Refuse(forgotten.clone())].into();
        cluster.state().end_faults = [forgotten].into();
        run(&mut producer).await.expect("the second attempt succeeds");
        assert_eq!(cluster.state().outcomes, [((2, 0), Commit)].into());
    })
    .await;
}

#[tokio::test]
async fn a_consumer_returns_the_records_of_a_failed_transaction_again() {
    within(async {
        let (cluster, client, mut producer) = start().await;
        append(&client).await;
        append(&client).await;
        cluster.state().commit_faults = [fault(Reason::StaleMemberEpoch)].into();
        let group = client.group("copy").topics([TOPIC]).auto_commit(None);
        let mut consumer = group.join().await.expect("the member joins");
        // In a task, because the future must be `Send`.
        let reading = tokio::spawn(async move {
            let mut offsets = Vec::new();
            for _ in 0..2 {
                let next = producer.run_with(&mut consumer, async |_, consumer| Ok(consumer.next().await?));
                offsets.push(next.await.expect("it is committed").offset.get());
            }
            offsets
        });
        assert_eq!(reading.await.expect("no panic"), [0, 1]);
        assert_eq!(outcomes(&cluster), [Abort, Commit, Commit]);
    })
    .await;
}

#[tokio::test]
async fn a_consumer_with_automatic_commits_is_refused() {
    within(async {
        let (_cluster, client, mut producer) = start().await;
        let mut consumer = client.group("copy").topics([TOPIC]).join().await.expect("the member joins");
        let error = producer.run_with(&mut consumer, async |_, _| Ok(())).await.expect_err("it is refused");
        assert_eq!(error.reason(), Some(Reason::InvalidRequest));
    })
    .await;
}
