//! After the faults: restores the backups, and compares all restored topics and branches with their sources.

use super::Load;
use super::consumer::read_all;
use super::operator::Operator;
use super::transactions::read_committed;
use crate::check::PartitionCopy;
use crate::cluster::Counter;
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use crate::cluster::plan::{BACKUP_STORE, INVOICES, ORDERS, TRANSACTION_PARTITIONS};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use varve_client::types::Offset;
use varve_client::{Client, ClientError};

/// Pause after a refused prune.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The final logs of the partitions without transactions.
type FinalLogs = BTreeMap<TopicPartition, Vec<Option<u64>>>;

/// What a backup or a branch must contain: everything that was acknowledged before it began.
#[derive(Clone, Debug)]
pub(super) struct Promise {
    /// For each partition without transactions, the offset after these records.
    pub(super) ends: BTreeMap<TopicPartition, Offset>,
    pub(super) transactions: BTreeSet<usize>,
    /// The offsets of the copy job that a backup has saved, by partition.
    pub(super) copier_offsets: Option<BTreeMap<u64, u64>>,
}

impl Promise {
    pub(super) fn now(load: &Load) -> Self {
        let ends =
            load.plan.partitions().map(|partition| (partition, load.journal.acknowledged_end(partition)));
        Self {
            ends: ends.collect(),
            transactions: load.journal.committed_transactions(),
            copier_offsets: None,
        }
    }
}

/// A branch, or topics that were restored from one backup.
#[derive(Debug)]
pub(super) struct Copied {
    /// Counts the topics.
    counter: Counter,
    promise: Promise,
    /// The names of the new topics, by source.
    pub(super) names: BTreeMap<&'static str, String>,
}

impl Copied {
    pub(super) fn new(counter: Counter, promise: Promise) -> Self {
        Self { counter, promise, names: BTreeMap::new() }
    }
}

/// Checks that a backup succeeds without faults, and that all backups, restored topics and branches keep their promises.
pub(in crate::cluster) async fn check_copies(load: &Load, client: &Client, logs: &FinalLogs) {
    if let Err(error) = restore_and_compare(load, client, logs).await {
        load.journal.report_violation(format!("after the faults: {}", chain(&error)));
    }
}

async fn restore_and_compare(load: &Load, client: &Client, logs: &FinalLogs) -> Result<(), ClientError> {
    let operator = Operator::new(load, client);
    let mut backups = load.operations.borrow().backups.clone();
    if load.plan.prunes {
        // The lease of a request on a node that has crashed must expire first.
        while !operator.prune().await {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let kept = client.admin().list_backups(BACKUP_STORE).await?;
        if kept.is_empty() {
            load.journal.report_violation("a prune has removed all backups");
        }
        backups.retain(|id, _| kept.iter().any(|backup| backup.id == *id));
    }
    // The earlier backups are left out, because each restored topic slows down the run.
    let older = backups.pop_last();
    operator.back_up().await?;
    let mut done = load.operations.take();
    let mut copies = done.copies;
    for (number, (id, promise)) in older.into_iter().chain(done.backups.pop_last()).enumerate() {
        let mut copy = Copied::new(Counter::Restores, promise);
        for topic in load.plan.all_topics() {
            copy.names.insert(topic.name, format!("{}-restored-{number}", topic.name));
        }
        let restores = copy.names.iter().map(|(source, name)| operator.restore(&id, source, name));
        join_all(restores).await.into_iter().collect::<Result<(), _>>()?;
        copies.push(copy);
    }
    join_all(copies.iter().map(|copy| compare(load, client, copy, logs))).await.into_iter().collect()
}

/// Reports the first violation of each partition, and of the transactions.
async fn compare(load: &Load, client: &Client, copy: &Copied, logs: &FinalLogs) -> Result<(), ClientError> {
    let journal = &load.journal;
    for (&partition, log) in logs {
        let Some(name) = copy.names.get(partition.topic) else { continue };
        let (log_start, mut values) = read_all(client, name, partition.number).await?;
        journal.check_log_start(partition, name, log_start);
        values.iter_mut().zip(log).take(log_start as usize).for_each(|(value, trimmed)| *value = *trimmed);
        let end_min = copy.promise.ends[&partition];
        let violations =
            journal.check_copy(partition, log, &values, end_min, load.plan.compaction(partition));
        if let Some(violation) = violations.first() {
            journal.report_violation(format!("{name}/{}: {violation}", partition.number));
        }
    }
    let mut partitions = Vec::new();
    for partition in TRANSACTION_PARTITIONS {
        let Some(name) = copy.names.get(partition.topic) else { continue };
        let (tail, records) = read_committed(client, name, partition.number).await?;
        journal.check_log_start(partition, name, tail.log_start_offset);
        let has_input_and_output = partition.topic == ORDERS && copy.names.contains_key(INVOICES);
        let offsets = copy.promise.copier_offsets.as_ref().filter(|_| has_input_and_output);
        partitions.push(PartitionCopy {
            source: journal.with_partition(partition, |history| history.log.clone()),
            log_start: tail.log_start_offset,
            records,
            copied_until: offsets.map(|offsets| offsets.get(&partition.number.into()).copied().unwrap_or(0)),
        });
    }
    if !partitions.is_empty() {
        journal.count(Counter::CheckedCuts);
        if let Some(violation) = journal.check_cut(&copy.promise.transactions, &partitions).first() {
            journal.report_violation(format!("{:?}: {violation}", copy.names.values()));
        }
    }
    copy.names.iter().for_each(|_| journal.count(copy.counter));
    Ok(())
}
