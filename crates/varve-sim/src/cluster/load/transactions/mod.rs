//! The load with transactions: producers write to `orders`, a job copies that to `invoices`, and readers follow both.
//!
//! The value of a record is also its key, so compaction only removes aborted records.

mod copy_job;
mod plain_producer;
mod producer;
mod replayer;

use super::Load;
use super::producer::is_unexpected;
use crate::check::{CommittedRead, Ending, ReplicaEnds};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use crate::cluster::plan::{COPY_GROUP, TRANSACTION_PARTITIONS};
use crate::cluster::text::INVALID;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join, join_all};
use producer::Pace;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use varve_client::types::Offset;
use varve_client::unstable::api::v1::{GetTailResponse, ReadConsistency};
use varve_client::{Client, ClientError, ConsumerBuilder, ProducerRecord, TransactionError};
use varve_env::SeededEntropy;

/// The timeout of transactions. Shorter than many faults.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than all faults, so that a reader that gives up is a violation.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Interval at which a client that waits checks whether to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the clients of one host. The first host has the replayer, and the second one the readers and the plain producer.
pub(super) async fn run(load: Load, client: Client, host: usize) {
    let entropy = |stream: u64| SeededEntropy::new(load.seed ^ ((host as u64) << 48) ^ 0x7478_6E00 ^ stream);
    let mut writers: Vec<LocalBoxFuture<'_, ()>> = vec![
        producer::run(&load, &client, format!("slow-{host}"), Pace::Slow, entropy(1)).boxed_local(),
        producer::run(&load, &client, format!("fast-{host}"), Pace::Fast, entropy(4)).boxed_local(),
        copy_job::run(&load, &client, format!("copier-{host}"), entropy(2)).boxed_local(),
    ];
    writers.push(match host {
        0 => replayer::run(&load, &client, entropy(3)).boxed_local(),
        _ => plain_producer::run(&load, &client, entropy(3)).boxed_local(),
    });
    let followed = TRANSACTION_PARTITIONS.into_iter().filter(|_| host == 1);
    let readers = followed.map(|partition| follow(&load, &client, partition));
    let writers = writers.into_iter().map(|writer| load.clone().append_after(Duration::ZERO, writer));
    join(join_all(writers), join_all(readers)).await;
}

/// After the faults: commits a transaction in all partitions. A limit that was reached must not refuse it for ever.
pub(in crate::cluster) async fn probe_transaction(load: &Load, client: &Client) {
    let instance = load.journal.session();
    loop {
        let number = load.journal.begin_transaction(instance);
        let commit = async {
            let mut producer = client.transactional_producer("probe").timeout(TIMEOUT).build().await?;
            let mut transaction = producer.begin().await?;
            for partition in TRANSACTION_PARTITIONS {
                transaction
                    .send(partition.topic, new_record(load, number).partition(partition.number))
                    .await?;
            }
            load.journal.end_transaction(number, Ending::Unknown);
            transaction.commit().await
        };
        match commit.await {
            Ok(()) => return load.journal.end_transaction(number, Ending::Committed),
            Err(error) => note_failure(load, "the probe", error),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reads the committed records of a partition on any replica, up to the last one of the run.
async fn follow(load: &Load, client: &Client, partition: TopicPartition) {
    let read = async {
        let mut consumer = reader(client, partition.topic, partition.number).build().await?;
        let mut next = 0;
        while load.end_of(partition).is_none_or(|end| next < end) {
            let Ok(batch) = timeout(CHECK_INTERVAL, consumer.next_batch()).await else { continue };
            let Some(batch) = batch? else { break };
            let mut read = CommittedRead { offsets: next..batch.wanted.end.get(), records: Vec::new() };
            batch.for_each(|record| read.records.push((record.offset.get(), value_of(record.value))))?;
            next = read.offsets.end;
            load.journal.with_partition(partition, |history| history.reads.push(read));
        }
        Ok::<(), ClientError>(())
    };
    if let Err(error) = read.await {
        load.journal.report_violation(format!("a reader of {partition:?} failed: {}", chain(&error)));
    }
}

/// After all producers have stopped: waits until no transaction is open, and records the final state of the partitions.
pub(in crate::cluster) async fn read_after_transactions(
    load: &Load,
    client: &Client,
) -> Result<(), ClientError> {
    while !client.admin().list_transactions().await?.is_empty() {
        sleep(CHECK_INTERVAL).await;
    }
    let positions = client.admin().describe_group(COPY_GROUP).await?.positions;
    for partition in TRANSACTION_PARTITIONS {
        let TopicPartition { topic, number } = partition;
        let (tail, log) = read_committed(client, topic, number).await?;
        load.journal.check_log_start(partition, topic, tail.log_start_offset);
        load.stop_reading(partition, log.last().map_or(0, |(offset, _)| offset + 1));
        let position = positions.iter().find(|position| {
            position.partition.topic.as_str() == topic && position.partition.partition == number
        });
        load.journal.with_partition(partition, |history| {
            // The reader had passed the trimmed records.
            let read = history.reads.iter().flat_map(|read| read.records.iter().copied());
            history.log = read.filter(|(offset, _)| *offset < tail.log_start_offset).chain(log).collect();
            history.final_state = ReplicaEnds {
                high_watermark: tail.high_watermark,
                last_stable_offset: tail.last_stable_offset,
            };
            history.copied_until = position.and_then(|found| found.committed_offset).map_or(0, Offset::get);
        });
    }
    Ok(())
}

/// Reads the offsets and values of all committed records of a partition.
pub(super) async fn read_committed(
    client: &Client,
    topic: &str,
    number: u32,
) -> Result<(GetTailResponse, Vec<(u64, u64)>), ClientError> {
    let tail = client.unstable().get_tail(topic, number, ReadConsistency::Linearizable).await?;
    let until = Offset::new(tail.last_stable_offset);
    let mut consumer = reader(client, topic, number).until_offset(until).build().await?;
    let mut records = Vec::new();
    while let Some(batch) = consumer.next_batch().await? {
        batch.for_each(|record| records.push((record.offset.get(), value_of(record.value))))?;
    }
    Ok((tail, records))
}

fn reader(client: &Client, topic: &str, number: u32) -> ConsumerBuilder {
    let consumer = client.consumer(topic).partitions([number]);
    consumer.retry_timeout(RETRY_TIMEOUT).heartbeat_interval(HEARTBEAT)
}

/// Adds a new value to a transaction of the journal, and returns its record.
fn new_record(load: &Load, transaction: usize) -> ProducerRecord {
    let text = load.journal.value_in(transaction).to_string();
    ProducerRecord::new(text.clone()).key(text)
}

fn value_of(text: Option<&[u8]>) -> u64 {
    text.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(INVALID)
}

/// Records a failure, and reports it if faults cannot explain it.
fn note_failure(load: &Load, name: &str, error: impl Into<TransactionError>) {
    let error = error.into();
    let text = format!("{name}: {}", chain(&error));
    match error {
        TransactionError::Stop(error) if is_unexpected(&error) => load.journal.report_violation(text),
        _ => load.journal.note(&text),
    }
}
