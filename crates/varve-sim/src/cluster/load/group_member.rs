//! Members of a consumer group that share all partitions. They leave, crash and join again while faults occur.

use super::Load;
use crate::cluster::host::chain;
use crate::cluster::journal::TopicPartition;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use varve_client::{Client, ClientError, GroupConsumer, Rebalance};
use varve_env::{Entropy, SeededEntropy};

/// The name of the group.
const GROUP: &str = "workers";
/// Interval at which a member checks whether to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A member commits after one of this many batches.
const COMMITS_ONE_IN: u64 = 3;
/// A member stops after one of this many batches.
const STOPS_ONE_IN: u64 = 60;

/// Changes of a member's partitions that it has not applied yet.
type Changes = Arc<Mutex<Vec<Rebalance>>>;

/// Joins the group repeatedly, until all records are processed.
pub(super) async fn run(load: Load, client: Client, entropy: SeededEntropy) {
    let topics: Vec<&str> = load.plan.topics.iter().map(|topic| topic.name).collect();
    while !load.is_processed() {
        let changes = Changes::default();
        let queue = Arc::clone(&changes);
        let group = client.group(GROUP).topics(&topics).auto_commit(None).on_rebalance(move |change| {
            queue.lock().unwrap_or_else(PoisonError::into_inner).push(change.clone());
        });
        match group.join().await {
            Ok(consumer) => {
                let mut member = Member { load: load.clone(), consumer, changes, owned: BTreeMap::new() };
                if let Err(error) = member.process(&entropy).await {
                    load.journal.note(&format!("a member of the group has failed: {}", chain(&error)));
                }
                // Half of the members leave. The others disappear, as after a crash, and their sessions expire.
                if entropy.below(2) == 0 {
                    drop(member.consumer.leave().await);
                }
            }
            Err(error) => load.journal.report_violation(format!("cannot join the group: {}", chain(&error))),
        }
    }
    load.journal.note("a member of the group is done");
    load.members_done.update(|done| done + 1);
}

struct Member {
    load: Load,
    consumer: GroupConsumer,
    changes: Changes,
    /// The partitions that the member reads.
    owned: BTreeMap<TopicPartition, Owned>,
}

#[derive(Clone, Copy)]
struct Owned {
    /// The number of the ownership in the journal.
    owner: usize,
    /// The offset after the last record.
    next: u64,
    committed: u64,
}

impl Member {
    /// Reads and commits until all records are processed, or for a random number of batches.
    async fn process(&mut self, entropy: &SeededEntropy) -> Result<(), ClientError> {
        while !self.load.is_processed() && entropy.below(STOPS_ONE_IN) > 0 {
            let batch = tokio::time::timeout(CHECK_INTERVAL, self.consumer.next_batch()).await;
            // The call may have changed the partitions even if it returned no batch.
            self.apply_changes();
            let Ok(batch) = batch else { continue };
            let batch = batch?;
            let Some(partition) = self.find_partition(batch.topic.as_str(), batch.partition) else {
                continue;
            };
            if let Some(owned) = self.owned.get_mut(&partition) {
                owned.next = batch.wanted.end.get();
                let first = batch.wanted.start.get();
                self.load.journal.note_processed(partition, owned.owner, first, owned.next);
            }
            if entropy.below(COMMITS_ONE_IN) == 0 {
                self.commit().await?;
            }
        }
        self.commit().await
    }

    async fn commit(&mut self) -> Result<(), ClientError> {
        let invoked = self.load.journal.next_time();
        self.consumer.commit().await?;
        // Partitions without new records are not committed.
        for (partition, owned) in self.owned.iter_mut().filter(|(_, owned)| owned.next > owned.committed) {
            owned.committed = owned.next;
            self.load.journal.note_commit(*partition, owned.owner, owned.next, invoked);
        }
        Ok(())
    }

    /// Records which partitions the member received and lost.
    fn apply_changes(&mut self) {
        let changes = std::mem::take(&mut *self.changes.lock().unwrap_or_else(PoisonError::into_inner));
        for change in changes {
            let (partitions, is_new) = match &change {
                Rebalance::Assigned(partitions) => (partitions, true),
                Rebalance::Revoked(partitions) | Rebalance::Lost(partitions) => (partitions, false),
            };
            for partition in partitions {
                let Some(partition) = self.find_partition(partition.topic.as_str(), partition.partition)
                else {
                    continue;
                };
                self.owned.remove(&partition);
                if is_new {
                    let owner = self.load.journal.new_owner(partition);
                    self.owned.insert(partition, Owned { owner, next: 0, committed: 0 });
                }
            }
        }
    }

    fn find_partition(&self, topic: &str, number: u32) -> Option<TopicPartition> {
        self.load.plan.partitions().find(|partition| partition.topic == topic && partition.number == number)
    }
}
