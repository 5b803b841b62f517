//! Transactions over gRPC, mostly with the Rust client.

use std::time::Duration;

use varve_api::v1;
use varve_api::v1::transaction_service_client::TransactionServiceClient;
use varve_client::admin::{BranchOptions, TopicOptions, TransactionState};
use varve_client::{
    Client, GroupConsumer, ProducerRecord, Transaction, TransactionError, TransactionalProducer,
};
use varve_types::{BatchBuilder, Compression, Reason, Timestamp, TransactionOutcome};

use crate::groups::client;
use crate::restore::retry;
use crate::support::{TOPIC, TestNode, connect, encoded, refused, text, values, within};
use crate::test_cluster::{TestCluster, until};

const NAME: &str = "payments";
const INPUT: &str = "input";
const OUTPUT: &str = "output";

/// Starts one node with the topics [`INPUT`] and [`OUTPUT`].
async fn start() -> (TestCluster, Client) {
    let cluster = TestCluster::start(1).await;
    let client = client(&cluster).await;
    for topic in [INPUT, OUTPUT] {
        within(client.admin().create_topic(topic, TopicOptions::new().partitions(2))).await.unwrap();
    }
    (cluster, client)
}

async fn producer(client: &Client) -> TransactionalProducer {
    within(client.transactional_producer(NAME).timeout(Duration::from_secs(600)).build()).await.unwrap()
}

/// Begins a transaction with a record in both topics, and waits until the coordinator knows of both.
async fn open<'a>(client: &Client, producer: &'a mut TransactionalProducer, value: &str) -> Transaction<'a> {
    let mut transaction = within(producer.begin()).await.unwrap();
    for topic in [INPUT, OUTPUT] {
        within(transaction.send(topic, ProducerRecord::new(value.to_owned()).partition(0))).await.unwrap();
    }
    until(async || {
        let found = client.admin().describe_transaction(NAME).await.unwrap();
        (found.state == TransactionState::Open && found.partitions.len() == 2, found)
    })
    .await;
    transaction
}

/// Waits until no transaction is open, and returns the sorted values of a topic.
async fn read(client: &Client, topic: &str) -> Vec<String> {
    until(async || {
        let open = client.admin().list_transactions().await.unwrap();
        (open.is_empty(), open)
    })
    .await;
    let mut consumer = within(client.consumer(topic).until_end().build()).await.unwrap();
    let mut values = Vec::new();
    while let Some(record) = within(consumer.next()).await.unwrap() {
        values.push(text(&record.value.unwrap()));
    }
    values.sort();
    values
}

#[tokio::test]
async fn only_committed_transactions_are_visible() {
    let (_cluster, client) = start().await;
    let mut former = producer(&client).await;
    assert_eq!(former.last_outcome(), None);
    within(open(&client, &mut former, "1 committed").await.commit()).await.unwrap();
    within(open(&client, &mut former, "aborted").await.abort()).await.unwrap();
    drop(open(&client, &mut former, "dropped").await);

    // The producer continues as after a timeout.
    let transaction = open(&client, &mut former, "aborted by an operator").await;
    assert_eq!(within(client.admin().list_transactions()).await.unwrap()[0].name, NAME);
    if let Err(error) = within(client.admin().abort_transaction(NAME)).await {
        // The call was repeated after it had taken effect.
        assert_eq!(error.reason(), Some(Reason::TransactionState), "{error}");
    }
    assert!(matches!(within(transaction.commit()).await, Err(TransactionError::Repeat(_))));
    within(open(&client, &mut former, "2 committed").await.commit()).await.unwrap();

    let transaction = open(&client, &mut former, "fenced").await;
    let mut newer = producer(&client).await;
    assert_eq!(newer.last_outcome(), Some(TransactionOutcome::Abort));
    let error = within(transaction.commit()).await.unwrap_err();
    assert!(matches!(error, TransactionError::Stop(_)) && error.reason() == Some(Reason::Fenced), "{error}");
    assert!(matches!(within(former.begin()).await, Err(TransactionError::Stop(_))));
    within(open(&client, &mut newer, "3 committed").await.commit()).await.unwrap();

    for topic in [INPUT, OUTPUT] {
        assert_eq!(read(&client, topic).await, ["1 committed", "2 committed", "3 committed"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_has_the_records_behind_an_open_transaction_on_any_leader() {
    let cluster = TestCluster::start(3).await;
    let client = client(&cluster).await;
    let options = TopicOptions::new().partitions(3).replication_factor(3);
    within(client.admin().create_topic(INPUT, options)).await.unwrap();
    let mut slow = producer(&client).await;
    let mut transaction = within(slow.begin()).await.unwrap();
    for partition in 0..3 {
        within(transaction.send(INPUT, ProducerRecord::new("open").partition(partition))).await.unwrap();
    }
    until(async || {
        let topic = retry(async || client.admin().describe_topic(INPUT).await).await;
        (topic.partitions.iter().all(|partition| partition.high_watermark == Some(1.into())), topic)
    })
    .await;
    let mut fast = within(client.transactional_producer("fast").build()).await.unwrap();
    let behind = fast.run(async |transaction| {
        for partition in 0..3 {
            transaction.send(INPUT, ProducerRecord::new("behind").partition(partition)).await?;
        }
        Ok(())
    });
    within(behind).await.unwrap();

    retry(async || match client.admin().branch_topic(INPUT, OUTPUT, BranchOptions::new()).await {
        Err(error) if error.reason() != Some(Reason::TopicExists) => Err(error),
        _ => Ok(()),
    })
    .await;
    within(transaction.commit()).await.unwrap();
    assert_eq!(read(&client, OUTPUT).await, ["behind"; 3]);
}

async fn join(client: &Client) -> GroupConsumer {
    let group = client.group("copy").topics([INPUT]).session_timeout(Duration::from_secs(600));
    within(group.auto_commit(None).join()).await.unwrap()
}

async fn copy_one(
    transaction: &mut Transaction<'_>,
    consumer: &mut GroupConsumer,
) -> Result<(), TransactionError> {
    transaction.send(OUTPUT, consumer.next().await?.into()).await
}

#[tokio::test]
async fn a_copy_survives_failures_and_rebalances() {
    let (_cluster, client) = start().await;
    let mut producer = producer(&client).await;
    let fill = producer.run(async |transaction| {
        for number in 0..6 {
            transaction.send(INPUT, ProducerRecord::new(number.to_string()).partition(number % 2)).await?;
        }
        Ok(())
    });
    within(fill).await.unwrap();
    let mut consumer = join(&client).await;
    within(producer.run_with(&mut consumer, copy_one)).await.unwrap();
    let failing = producer.run_with(&mut consumer, async |transaction, consumer| {
        copy_one(transaction, consumer).await?;
        Err::<(), _>(TransactionError::application("the application has failed"))
    });
    assert!(matches!(within(failing).await, Err(TransactionError::Application(_))));

    // The consumer gives up a partition whose records are in an open transaction.
    let mut transaction = within(producer.begin()).await.unwrap();
    for _ in 1..6 {
        within(copy_one(&mut transaction, &mut consumer)).await.unwrap();
    }
    let other = join(&client).await;
    within(async {
        while consumer.partitions().len() == 2 {
            drop(tokio::time::timeout(Duration::from_millis(10), consumer.next()).await);
        }
    })
    .await;
    assert!(matches!(transaction.commit_offsets(&mut consumer), Err(TransactionError::Repeat(_))));
    drop(transaction);
    consumer.rewind();
    within(other.leave()).await.unwrap();

    for _ in 1..6 {
        within(producer.run_with(&mut consumer, copy_one)).await.unwrap();
    }
    assert_eq!(read(&client, OUTPUT).await, ["0", "1", "2", "3", "4", "5"]);
}

#[tokio::test]
async fn requests_can_be_repeated_but_not_used_after_the_end() {
    let mut node = TestNode::start().await;
    let mut transactions = TransactionServiceClient::new(connect(&node.node).await);
    let init =
        v1::InitTransactionalProducerRequest { transactional_id: NAME.to_owned(), ..Default::default() };
    let producer = until(async || {
        let answer = transactions.init_transactional_producer(init.clone()).await;
        (answer.is_ok(), answer)
    })
    .await;
    let producer = producer.unwrap().into_inner().producer.unwrap();
    let v1::TransactionalProducer { producer_id, producer_epoch, .. } = producer;
    let write = |first_sequence, value| v1::ProduceRequest {
        producer: Some(v1::ProducerState { producer_id, producer_epoch, first_sequence }),
        transactional_id: NAME.to_owned(),
        ..values(&[value])
    };

    let without_producer = v1::ProduceRequest { producer: None, ..write(0, "refused") };
    refused(within(node.log.produce(without_producer)).await, Reason::InvalidRequest);
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(producer_id.into(), 0_i16.into(), 0.into()).transactional(true);
    builder.push(Timestamp::new(0), None, Some(b"refused"), &[]).unwrap();
    let without_id = v1::ProduceRequest { topic: TOPIC.to_owned(), ..encoded(&builder.build().unwrap()) };
    refused(within(node.log.produce(without_id)).await, Reason::InvalidRequest);

    retry(async || node.log.clone().produce(write(0, "committed")).await).await;
    let outcome = v1::TransactionOutcome::Commit.into();
    let commit = v1::EndTransactionRequest { producer: Some(producer), outcome };
    let next = retry(async || transactions.clone().end_transaction(commit.clone()).await).await.into_inner();
    assert_eq!(
        retry(async || transactions.clone().end_transaction(commit.clone()).await).await.into_inner(),
        next
    );
    until(async || {
        let values = node.all_values().await;
        (values == ["committed"], values)
    })
    .await;
    refused(within(node.log.produce(write(1, "late"))).await, Reason::Fenced);
}
