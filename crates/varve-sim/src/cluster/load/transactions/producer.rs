//! Transactional producers. They commit, abort, drop transactions and exceed their timeout. A new instance starts every
//! few seconds, while the former one continues until it learns that it is fenced.

use super::{TIMEOUT, new_record, note_failure};
use crate::check::Ending;
use crate::cluster::Counter;
use crate::cluster::load::{Load, pause};
use crate::cluster::plan::ORDERS;
use tokio::task::JoinSet;
use varve_client::{Client, TransactionError, TransactionalProducer};
use varve_env::{Entropy, SeededEntropy};

/// Maximum time between the starts of two instances, in milliseconds.
const INSTANCE_MS_MAX: u64 = 5_000;
/// Maximum number of records in a transaction.
const RECORDS_MAX: u64 = 6;
/// Maximum pause after a record, and after a failure, in milliseconds.
const PAUSE_MS_MAX: u64 = 80;

/// How a producer uses its transactions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// They are open for a while, some for too long.
    Slow,
    /// It commits or aborts each one at once, so that a run has many.
    Fast,
}

pub(super) async fn run(load: &Load, client: &Client, name: String, pace: Pace, entropy: SeededEntropy) {
    let mut instances = JoinSet::new();
    while !load.is_over() {
        match client.transactional_producer(&name).timeout(TIMEOUT).build().await {
            Ok(producer) => {
                let entropy = SeededEntropy::new(entropy.below(u64::MAX));
                instances.spawn_local(run_instance(load.clone(), producer, name.clone(), pace, entropy));
            }
            Err(error) => note_failure(load, &name, error),
        }
        pause(&entropy, INSTANCE_MS_MAX).await;
    }
    instances.join_all().await;
}

async fn run_instance(
    load: Load,
    mut producer: TransactionalProducer,
    name: String,
    pace: Pace,
    entropy: SeededEntropy,
) {
    let instance = load.journal.session();
    while !load.is_over() {
        if let Err(error) = transact(&load, &mut producer, instance, pace, &entropy).await {
            let can_repeat = matches!(error, TransactionError::Repeat(_));
            note_failure(&load, &name, error);
            if !can_repeat {
                return;
            }
            pause(&entropy, PAUSE_MS_MAX).await;
        }
    }
}

async fn transact(
    load: &Load,
    producer: &mut TransactionalProducer,
    instance: u64,
    pace: Pace,
    entropy: &SeededEntropy,
) -> Result<(), TransactionError> {
    let mut transaction = producer.begin().await?;
    let number = load.journal.begin_transaction(instance);
    for _ in 0..=entropy.below(RECORDS_MAX) {
        transaction.send(ORDERS, new_record(load, number)).await?;
        if pace == Pace::Slow {
            pause(entropy, PAUSE_MS_MAX).await;
        }
    }
    match entropy.below(24) {
        0..=5 => {
            // Otherwise the partitions may never get the records.
            pause(entropy, PAUSE_MS_MAX).await;
            return transaction.abort().await.inspect(|()| load.journal.count(Counter::Aborts));
        }
        // Drops the transaction.
        6..=8 => return Ok(()),
        // The commit arrives before or after the timeout.
        9 if pace == Pace::Slow => {
            tokio::time::sleep(TIMEOUT * (2 + u32::try_from(entropy.below(5)).unwrap_or(0)) / 4).await
        }
        _ => {}
    }
    load.journal.end_transaction(number, Ending::Unknown);
    let result = transaction.commit().await;
    load.journal.end_transaction(number, ending_of(&result));
    result
}

/// What the result of a commit promises.
pub(super) fn ending_of(result: &Result<(), TransactionError>) -> Ending {
    match result {
        Ok(()) => Ending::Committed,
        Err(TransactionError::Repeat(_)) => Ending::Aborted,
        Err(_) => Ending::Unknown,
    }
}
