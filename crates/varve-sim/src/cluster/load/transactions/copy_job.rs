//! Members of a consumer group that copy records exactly once. They are interrupted at any point of a transaction, and
//! leave the group and join it again, so that partitions change their owner during transactions.

use super::producer::ending_of;
use super::{CHECK_INTERVAL, TIMEOUT, new_record, note_failure, value_of};
use crate::check::Ending;
use crate::cluster::load::Load;
use crate::cluster::plan::{COPY_GROUP, INVOICES, ORDERS};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use varve_client::{Client, GroupConsumer, TransactionError, TransactionalProducer};
use varve_env::{Entropy, SeededEntropy};

/// Maximum number of records in a transaction.
const RECORDS_MAX: u64 = 12;
/// A transaction is interrupted after a random time up to this limit, in milliseconds.
const INTERRUPTION_MS_MAX: u64 = 3_000;
/// A member leaves after one of this many transactions.
const LEAVES_ONE_IN: u64 = 15;

pub(super) async fn run(load: &Load, client: &Client, name: String, entropy: SeededEntropy) {
    while !load.is_over() {
        if let Err(error) = run_member(load, client, &name, &entropy).await {
            note_failure(load, &name, error);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn run_member(
    load: &Load,
    client: &Client,
    name: &str,
    entropy: &SeededEntropy,
) -> Result<(), TransactionError> {
    let mut consumer = client.group(COPY_GROUP).topics([ORDERS]).auto_commit(None).join().await?;
    let mut producer = client.transactional_producer(name).timeout(TIMEOUT).build().await?;
    let instance = load.journal.session();
    let mut result = Ok(());
    while result.is_ok() && !load.is_over() && entropy.below(LEAVES_ONE_IN) > 0 {
        let limit = Duration::from_millis(1 + entropy.below(INTERRUPTION_MS_MAX));
        let copy = copy(load, &mut producer, &mut consumer, instance, entropy);
        result = timeout(limit, copy).await.unwrap_or(Ok(()));
    }
    drop(consumer.leave().await);
    result
}

/// Copies some records. Each attempt of the client is a transaction in the journal.
async fn copy(
    load: &Load,
    producer: &mut TransactionalProducer,
    consumer: &mut GroupConsumer,
    instance: u64,
    entropy: &SeededEntropy,
) -> Result<(), TransactionError> {
    let mut attempt = None;
    let copied = producer.run_with(consumer, async |transaction, consumer| {
        let number = load.journal.begin_transaction(instance);
        load.journal.end_transaction(number, Ending::Unknown);
        if let Some(failed) = attempt.replace(number) {
            load.journal.end_transaction(failed, Ending::Aborted);
        }
        for _ in 0..=entropy.below(RECORDS_MAX) {
            let Ok(record) = timeout(CHECK_INTERVAL, consumer.next()).await else { break };
            load.journal.note_copied(number, value_of(record?.value.as_deref()));
            transaction.send(INVOICES, new_record(load, number)).await?;
        }
        Ok(())
    });
    let result = copied.await;
    if let Some(last) = attempt {
        load.journal.end_transaction(last, ending_of(&result));
    }
    result
}
