//! Consumers that follow a partition from its start, on any replica.

use super::Load;
use crate::check::{Outcome, Request};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use crate::cluster::text::{INVALID, by_offset, value_of_record};
use std::sync::Arc;
use std::time::Duration;
use varve_client::types::Offset;
use varve_client::unstable::api::v1::ReadConsistency;
use varve_client::{
    Client, ClientError, ConsumedBatch, Consumer, PartitionServer, PartitionServers, Picker, ReadFrom,
};

/// Longer than all faults, so that a consumer that gives up is a violation.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Interval at which a consumer checks whether to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(load: Load, client: Client, partition: TopicPartition) {
    let session = load.journal.session();
    let mut next = 0;
    while !is_done(&load, partition, next) {
        match open(&client, partition, ReadFrom::Offset(Offset::new(next))).await {
            Ok(consumer) => follow(&load, consumer, partition, session, &mut next).await,
            Err(error) => load
                .journal
                .report_violation(format!("cannot create a consumer of {partition:?}: {}", chain(&error))),
        }
    }
    load.journal.note(&format!("a consumer of {partition:?} has read to offset {next}"));
}

fn is_done(load: &Load, partition: TopicPartition, next: u64) -> bool {
    load.end_of(partition).is_some_and(|end| next >= end)
}

async fn open(client: &Client, partition: TopicPartition, from: ReadFrom) -> Result<Consumer, ClientError> {
    let consumer = client.consumer(partition.topic).partitions([partition.number]).from(from);
    consumer.retry_timeout(RETRY_TIMEOUT).heartbeat_interval(HEARTBEAT).build().await
}

/// Reads until it is stopped, or the consumer fails.
async fn follow(
    load: &Load,
    mut consumer: Consumer,
    partition: TopicPartition,
    session: u64,
    next: &mut u64,
) {
    loop {
        let op = load.journal.begin(partition, Request::Read { session, linearizable: false });
        let batch = loop {
            match tokio::time::timeout(CHECK_INTERVAL, consumer.next_batch()).await {
                Ok(batch) => break batch,
                Err(_) if is_done(load, partition, *next) => return load.journal.end(op, Outcome::Failed),
                Err(_) => {}
            }
        };
        match batch {
            Ok(Some(batch)) => {
                let first_offset = *next;
                let values = values_of(&batch, first_offset);
                *next += values.len() as u64;
                load.journal.end(op, Outcome::Read { first_offset, values, high_watermark: *next });
            }
            Ok(None) => {
                load.journal.end(op, Outcome::Failed);
                return load.journal.report_violation(format!("a consumer of {partition:?} ended early"));
            }
            Err(error) => {
                load.journal.end(op, Outcome::Failed);
                return load
                    .journal
                    .report_violation(format!("a consumer of {partition:?} failed: {}", chain(&error)));
            }
        }
    }
}

/// The values of a batch by offset, for a consumer that has read everything before `from`.
fn values_of(batch: &ConsumedBatch, from: u64) -> Vec<Option<u64>> {
    let mut records = Vec::new();
    if batch.for_each(|record| records.push((record.offset.get(), value_of_record(&record)))).is_err() {
        records.push((from, INVALID));
    }
    by_offset(from, batch.wanted.end.get(), records)
}

/// The content of one replica: its values, and its batches as bytes with their append times.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct ReplicaContent {
    pub(in crate::cluster) values: Vec<Option<u64>>,
    batches: Vec<(i64, Vec<u8>)>,
}

/// Reads the replica at an address up to an offset, as soon as it has that.
pub(in crate::cluster) async fn read_replica(
    client: &Client,
    partition: TopicPartition,
    addr: String,
    end: u64,
) -> Result<ReplicaContent, ClientError> {
    let mut content = ReplicaContent::default();
    if end == 0 {
        return Ok(content);
    }
    let consumer =
        client.consumer(partition.topic).partitions([partition.number]).until_offset(Offset::new(end));
    let consumer = consumer.read_picker(Arc::new(PickOnly(addr))).retry_timeout(RETRY_TIMEOUT);
    let mut consumer = consumer.heartbeat_interval(HEARTBEAT).build().await?;
    while let Some(batch) = consumer.next_batch().await? {
        content.values.extend(values_of(&batch, content.values.len() as u64));
        content.batches.push((batch.append_time.get(), batch.batch.as_bytes().to_vec()));
    }
    Ok(content)
}

/// Reads the log start and all values of a partition that gets no more records.
pub(super) async fn read_all(
    client: &Client,
    topic: &str,
    number: u32,
) -> Result<(u64, Vec<Option<u64>>), ClientError> {
    let tail = client.unstable().get_tail(topic, number, ReadConsistency::Linearizable).await?;
    let end = tail.high_watermark;
    let mut values = vec![None; tail.log_start_offset as usize];
    if end == tail.log_start_offset {
        return Ok((end, values));
    }
    let consumer = client.consumer(topic).partitions([number]).until_offset(Offset::new(end));
    let mut consumer = consumer.retry_timeout(RETRY_TIMEOUT).heartbeat_interval(HEARTBEAT).build().await?;
    while let Some(batch) = consumer.next_batch().await? {
        values.extend(values_of(&batch, values.len() as u64));
    }
    Ok((tail.log_start_offset, values))
}

/// Picks only this server.
#[derive(Debug)]
struct PickOnly(String);

impl Picker for PickOnly {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        servers.leader.iter().chain(&servers.followers).find(|server| *server.addr == *self.0)
    }
}
