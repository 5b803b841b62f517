//! An operator who makes, prunes and restores backups, branches topics and trims them, all at once while faults occur.
//! `copies` checks the results afterwards.

use super::copies::{Copied, Promise};
use super::producer::is_unexpected;
use super::{Load, pause, pick};
use crate::cluster::Counter;
use crate::cluster::host::chain;
use crate::cluster::plan::{BACKUP_STORE, COPY_GROUP, INVOICES, ORDERS};
use futures::future::join5;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use varve_client::admin::{BranchOptions, RestoreOptions};
use varve_client::types::Reason;
use varve_client::{Client, ClientError};
use varve_env::{Entropy, SeededEntropy};

/// Limit of successful backups while faults occur, because each one is restored.
const BACKUPS_MAX: usize = 3;
/// Maximum pause after a failed request, in milliseconds.
const RETRY_MS_MAX: u64 = 500;
/// Maximum pause between two trims, and between two prunes, in milliseconds.
const PAUSE_MS_MAX: u64 = 2_500;

/// What the operator has done, and not yet checked.
#[derive(Debug, Default)]
pub(super) struct Operations {
    /// The backups that have reported success, by id. Some may be pruned.
    pub(super) backups: BTreeMap<String, Promise>,
    /// The restored topics and the branches.
    pub(super) copies: Vec<Copied>,
}

pub(super) struct Operator<'a> {
    load: &'a Load,
    client: &'a Client,
    entropy: SeededEntropy,
    done: &'a RefCell<Operations>,
}

impl<'a> Operator<'a> {
    pub(super) fn new(load: &'a Load, client: &'a Client) -> Self {
        Self { load, client, entropy: SeededEntropy::new(load.seed ^ 0x626B), done: &load.operations }
    }

    pub(super) async fn run(&self) {
        join5(
            self.back_up_often(),
            self.prune_often(),
            self.restore_once(),
            self.branch(),
            self.trim_often(),
        )
        .await;
    }

    /// Makes backups until the faults end, and at least one.
    async fn back_up_often(&self) {
        let faults_ms = self.load.plan.faults_ms;
        pause(&self.entropy, faults_ms / 4).await;
        let mut backups = 0;
        while backups == 0 || (backups < BACKUPS_MAX && !self.load.is_over()) {
            let is_done = self.note("create a backup", self.back_up().await).is_some();
            backups += usize::from(is_done);
            pause(&self.entropy, if is_done { faults_ms / 8 } else { RETRY_MS_MAX }).await;
        }
    }

    pub(super) async fn back_up(&self) -> Result<(), ClientError> {
        let promise = Promise::now(self.load);
        let id = self.client.admin().create_backup(BACKUP_STORE).await?.backup.id;
        self.load.journal.count(Counter::Backups);
        let copier_offsets = self.saved_offsets(&id);
        self.done.borrow_mut().backups.insert(id, Promise { copier_offsets, ..promise });
        Ok(())
    }

    /// The offsets of the copy job in a backup, by partition. A restore under another name does not show them, so this reads
    /// the description (`docs/backup-format.md`). `None` if a prune has removed it already.
    fn saved_offsets(&self, id: &str) -> Option<BTreeMap<u64, u64>> {
        let description =
            self.load.stores.contents(&BACKUP_STORE.parse().ok()?, &format!("backups/{id}.json"))?;
        let description: serde_json::Value = serde_json::from_slice(&description).ok()?;
        let groups = description["content"]["groups"].as_array()?;
        let group = groups.iter().find(|group| group["name"] == COPY_GROUP);
        let offsets = group.and_then(|group| group["offsets"][ORDERS].as_array()).into_iter().flatten();
        offsets.map(|saved| Some((saved["partition"].as_u64()?, saved["offset"].as_u64()?))).collect()
    }

    async fn prune_often(&self) {
        while self.load.plan.prunes && !self.load.is_over() {
            pause(&self.entropy, PAUSE_MS_MAX).await;
            self.prune().await;
        }
    }

    /// Removes as many backups as possible. Returns whether that has succeeded.
    pub(super) async fn prune(&self) -> bool {
        let pruned = self.client.admin().prune_backups(BACKUP_STORE, Duration::from_millis(1), false).await;
        let Some(pruned) = self.note("prune the backups", pruned) else { return false };
        pruned.removed.iter().for_each(|_| self.load.journal.count(Counter::PrunedBackups));
        true
    }

    /// Restores one topic of the first backup, or both topics with transactions.
    async fn restore_once(&self) {
        let (id, promise) = loop {
            if let Some((id, promise)) = self.done.borrow().backups.first_key_value() {
                break (id.clone(), promise.clone());
            }
            pause(&self.entropy, RETRY_MS_MAX).await;
        };
        if self.load.is_over() {
            return;
        }
        let sources = match pick(&self.entropy, &self.load.plan.all_topics()).name {
            ORDERS | INVOICES => vec![ORDERS, INVOICES],
            source => vec![source],
        };
        let mut copy = Copied::new(Counter::Restores, promise);
        for source in sources {
            let name = format!("{source}-restored-early");
            if self.restore_unless_pruned(&id, source, &name).await {
                self.load.journal.count(Counter::RestoresDuringFaults);
                copy.names.insert(source, name);
            }
        }
        self.done.borrow_mut().copies.push(copy);
    }

    async fn restore_unless_pruned(&self, id: &str, source: &str, name: &str) -> bool {
        loop {
            let restored = self.restore(id, source, name).await;
            let is_pruned =
                restored.as_ref().is_err_and(|error| error.reason() == Some(Reason::BackupNotFound));
            if self.note("restore a topic", restored).is_some() {
                return true;
            }
            if is_pruned {
                // An earlier attempt may have left the topic.
                drop(self.client.admin().delete_topic(name).await);
                return false;
            }
            pause(&self.entropy, RETRY_MS_MAX).await;
        }
    }

    pub(super) async fn restore(&self, id: &str, source: &str, name: &str) -> Result<(), ClientError> {
        let options = RestoreOptions::new().backup(id).topic(source).rename(name);
        self.client.admin().restore_backup(BACKUP_STORE, options).await.map(drop)
    }

    /// Branches one of the topics.
    async fn branch(&self) {
        let source = pick(&self.entropy, &self.load.plan.all_topics()).name;
        let name = format!("{source}-branch");
        pause(&self.entropy, self.load.plan.faults_ms * 3 / 4).await;
        let mut copy = Copied::new(Counter::Branches, Promise::now(self.load));
        loop {
            let branched = self.client.admin().branch_topic(source, &name, BranchOptions::new()).await;
            // A failed request may have had its effect.
            if self.note("create a branch", branched).is_some()
                || self.client.admin().describe_topic(&name).await.is_ok_and(|topic| !topic.is_incomplete)
            {
                break;
            }
            pause(&self.entropy, RETRY_MS_MAX).await;
        }
        copy.names.insert(source, name);
        self.done.borrow_mut().copies.push(copy);
    }

    /// Deletes records that all readers have passed.
    async fn trim_often(&self) {
        let partitions = self.load.plan.trimmed_partitions();
        while !partitions.is_empty() && !self.load.is_over() {
            pause(&self.entropy, PAUSE_MS_MAX).await;
            let partition = *pick(&self.entropy, &partitions);
            let before = self.entropy.below(1 + self.load.journal.passed_by_all_readers(partition));
            if before == 0 {
                continue;
            }
            self.load.journal.with_trims(partition, |trims| trims.requested = trims.requested.max(before));
            let trimmed = self.client.admin().trim_topic(partition.topic, partition.number, before).await;
            if self.note(&format!("trim {partition:?} before {before}"), trimmed).is_some() {
                self.load.journal.count(Counter::Trims);
                self.load
                    .journal
                    .with_trims(partition, |trims| trims.acknowledged = trims.acknowledged.max(before));
            }
        }
    }

    /// Records the outcome of a request that faults may affect.
    fn note<T>(&self, action: &str, result: Result<T, ClientError>) -> Option<T> {
        let journal = &self.load.journal;
        match &result {
            Ok(_) => journal.note(&format!("{action}: done")),
            // A store that corrupts what it returns looks like a damaged backup.
            Err(error) if is_unexpected(error) && error.reason() != Some(Reason::DataLoss) => {
                journal.report_violation(format!("cannot {action}: {}", chain(error)));
            }
            Err(error) => journal.note(&format!("{action}: {}", chain(error))),
        }
        result.ok()
    }
}
