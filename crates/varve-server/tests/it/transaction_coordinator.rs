//! The coordinator of transactions, when servers fail.

use std::time::Duration;

use tonic::transport::Channel;
use varve_api::v1;
use varve_api::v1::transaction_service_client::TransactionServiceClient;

use crate::support::{connect, values};
use crate::test_cluster::{TestCluster, until};

const NAME: &str = "payments";

async fn until_state(mut client: TransactionServiceClient<Channel>, state: v1::TransactionState) {
    let request = v1::DescribeTransactionRequest { transactional_id: NAME.to_owned() };
    let _described = until(async || {
        let described = client.describe_transaction(request.clone()).await;
        let described = described.map(|answer| answer.into_inner().transaction.unwrap());
        (described.as_ref().is_ok_and(|transaction| transaction.state() == state), described)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_survives_a_crash_of_the_coordinator_before_its_markers() {
    let mut cluster = TestCluster::start(3).await;
    cluster.create(1).await;
    let leader = cluster.leader().await;
    // The batch is forwarded, with the number of its transaction.
    let other = leader % 3 + 1;
    let mut client = TransactionServiceClient::new(connect(&cluster.member(other).node).await);
    let timeout = Some(Duration::from_secs(3600).try_into().unwrap());
    let init =
        v1::InitTransactionalProducerRequest { transactional_id: NAME.to_owned(), timeout, current: None };
    let started = until(async || {
        let started = client.init_transactional_producer(init.clone()).await;
        (started.is_ok(), started)
    });
    let producer = started.await.unwrap().into_inner().producer.unwrap();
    let v1::TransactionalProducer { producer_id, producer_epoch, .. } = producer;
    let request = v1::ProduceRequest {
        transactional_id: NAME.to_owned(),
        producer: Some(v1::ProducerState { producer_id, producer_epoch, first_sequence: 0 }),
        ..values(&["paid"])
    };
    let mut log = cluster.member(other).log.clone();
    let _produced = until(async || {
        let produced = log.produce(request.clone()).await;
        (produced.is_ok(), produced)
    })
    .await;

    // Without its only replica, the partition cannot get the marker.
    cluster.kill(leader);
    let decided = until_state(client.clone(), v1::TransactionState::Committing);
    let end = v1::EndTransactionRequest {
        producer: Some(producer),
        outcome: v1::TransactionOutcome::Commit.into(),
    };
    let committing = async {
        until(async || (client.end_transaction(end.clone()).await.is_ok(), ())).await;
        std::future::pending::<()>().await;
    };
    // The answer would wait some seconds for the marker.
    tokio::select! {
        () = decided => {}
        () = committing => {}
    }
    cluster.kill_all_but(leader);
    cluster.join_together(&[1, 2, 3]).await;

    let client = TransactionServiceClient::new(connect(&cluster.member(other).node).await);
    until_state(client, v1::TransactionState::Committed).await;
    assert_eq!(cluster.values(leader, 1).await, ["paid"]);
}
