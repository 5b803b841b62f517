//! An operator who makes backups and a branch while faults occur, and the check of these copies afterwards.

use super::consumer::read_all;
use super::producer::is_unexpected;
use super::{Load, pause};
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use futures::future::{join, join_all};
use std::collections::BTreeMap;
use std::time::Duration;
use varve_client::admin::{BranchOptions, RestoreOptions};
use varve_client::types::{Offset, Reason};
use varve_client::{Client, ClientError};
use varve_env::{Entropy, SeededEntropy};

const BACKUP_STORE: &str = "s3://backups/cluster";
/// The name of the branch.
const BRANCH: &str = "branch";
/// Limit of successful backups in a run, because each one is restored.
const BACKUPS_MAX: usize = 3;
/// One of this many operators prunes after the second backup, and again after the faults.
const PRUNES_ONE_IN: u64 = 2;
/// Longer than the lease of a request, which a crash can have left.
const OLD: Duration = Duration::from_secs(2 * 24 * 3600);
/// Maximum pause after a failed request, in milliseconds.
const RETRY_MS_MAX: u64 = 500;

/// The ends that a copy of the partitions must reach: those of the records that were acknowledged before it began.
type Ends = BTreeMap<TopicPartition, Offset>;

/// The final logs of the partitions.
type FinalLogs = BTreeMap<TopicPartition, Vec<Option<u64>>>;

/// The copies that have reported success.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// By id.
    backups: BTreeMap<String, Ends>,
    /// Whether a prune was sent, which may have removed all backups but one.
    is_pruned: bool,
    /// With the name of its source.
    branch: Option<(&'static str, Ends)>,
}

pub(super) async fn run(load: Load, client: Client, entropy: SeededEntropy) {
    join(back_up(&load, &client, &entropy), branch(&load, &client, &entropy)).await;
}

/// Makes backups until the faults end, and at least one.
async fn back_up(load: &Load, client: &Client, entropy: &SeededEntropy) {
    let mut backups = 0;
    pause(entropy, load.plan.faults_ms / 4).await;
    while backups == 0 || (backups < BACKUPS_MAX && !load.is_over()) {
        let ends = acknowledged_ends(load);
        let created = client.admin().create_backup(BACKUP_STORE).await;
        let Some(created) = note(load, "create a backup", created) else {
            pause(entropy, RETRY_MS_MAX).await;
            continue;
        };
        backups += 1;
        load.journal.count(|totals| &mut totals.backups);
        load.copies.borrow_mut().backups.insert(created.backup.id, ends);
        if backups == 2 && entropy.below(PRUNES_ONE_IN) == 0 {
            load.copies.borrow_mut().is_pruned = true;
            prune(load, client).await;
        }
        if !load.is_over() {
            pause(entropy, load.plan.faults_ms / 8).await;
        }
    }
}

/// Removes as many backups as possible.
async fn prune(load: &Load, client: &Client) {
    let pruned = client.admin().prune_backups(BACKUP_STORE, Duration::from_millis(1), false).await;
    note(load, "prune the backups", pruned);
}

/// Branches one of the topics. Not early, because that pauses its compaction and the moves of its files.
async fn branch(load: &Load, client: &Client, entropy: &SeededEntropy) {
    let topics = &load.plan.topics;
    let source = topics[usize::try_from(entropy.below(topics.len() as u64)).unwrap_or(0)].name;
    tokio::time::sleep(Duration::from_millis(load.plan.faults_ms / 2)).await;
    pause(entropy, load.plan.faults_ms / 3).await;
    let ends = acknowledged_ends(load);
    loop {
        let branched = client.admin().branch_topic(source, BRANCH, BranchOptions::new()).await;
        // A failed request may have had its effect.
        if note(load, "create a branch", branched).is_some()
            || client.admin().describe_topic(BRANCH).await.is_ok_and(|topic| !topic.is_incomplete)
        {
            break;
        }
        pause(entropy, RETRY_MS_MAX).await;
    }
    load.copies.borrow_mut().branch = Some((source, ends));
}

fn acknowledged_ends(load: &Load) -> Ends {
    load.plan.partitions().map(|partition| (partition, load.journal.acknowledged_end(partition))).collect()
}

/// Records the outcome of a request that faults may affect.
fn note<T>(load: &Load, action: &str, result: Result<T, ClientError>) -> Option<T> {
    match &result {
        Ok(_) => load.journal.note(&format!("{action}: done")),
        // A store that corrupts what it returns looks like a damaged backup.
        Err(error) if is_unexpected(error) && error.reason() != Some(Reason::DataLoss) => {
            load.journal.report_violation(format!("cannot {action}: {}", chain(error)));
        }
        Err(error) => load.journal.note(&format!("{action}: {}", chain(error))),
    }
    result.ok()
}

/// After the faults: restores all backups under other names, and compares them and the branch with the final logs.
pub(in crate::cluster) async fn check_copies(load: &Load, client: &Client, logs: &FinalLogs) {
    let Copies { mut backups, is_pruned, branch } = load.copies.take();
    if is_pruned {
        load.stores.age(OLD);
        prune(load, client).await;
        match client.admin().list_backups(BACKUP_STORE).await {
            Ok(kept) if kept.is_empty() => load.journal.report_violation("a prune has removed all backups"),
            Ok(kept) => backups.retain(|id, _| kept.iter().any(|backup| backup.id == *id)),
            Err(error) => {
                load.journal.report_violation(format!("cannot list the backups: {}", chain(&error)))
            }
        }
    }
    let mut restores = Vec::new();
    for (number, (id, ends)) in backups.iter().enumerate() {
        for topic in &load.plan.topics {
            restores.push(async move {
                let name = format!("{}-restored-{number}", topic.name);
                let options = RestoreOptions::new().backup(id).topic(topic.name).rename(&name);
                if let Err(error) = client.admin().restore_backup(BACKUP_STORE, options).await {
                    let error = chain(&error);
                    return load
                        .journal
                        .report_violation(format!("cannot restore {name} from {id}: {error}"));
                }
                compare(load, client, &name, topic.name, ends, logs).await;
                load.journal.count(|totals| &mut totals.restores);
            });
        }
    }
    join_all(restores).await;
    if let Some((source, ends)) = branch {
        compare(load, client, BRANCH, source, &ends, logs).await;
        load.journal.count(|totals| &mut totals.branches);
    }
}

/// Reads the topic `name`, and reports the first violation of each partition.
async fn compare(load: &Load, client: &Client, name: &str, source: &str, ends: &Ends, logs: &FinalLogs) {
    for (partition, log) in logs.iter().filter(|(partition, _)| partition.topic == source) {
        let violation = match read_all(client, name, partition.number).await {
            Ok(copy) => {
                let compaction = load.plan.compaction(*partition);
                let violations = load.journal.check_copy(*partition, log, &copy, ends[partition], compaction);
                violations.first().map(ToString::to_string)
            }
            Err(error) => Some(format!("cannot read: {}", chain(&error))),
        };
        if let Some(violation) = violation {
            load.journal.report_violation(format!("{name}/{}: {violation}", partition.number));
        }
    }
}
