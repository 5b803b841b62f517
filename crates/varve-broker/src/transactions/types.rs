//! The types of requests and answers about transactions.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_transactions::{Producer, TransactionState};
use varve_types::{ProducerEpoch, ProducerId, Timestamp, TransactionOutcome};

use crate::local_topics::TopicPartition;

/// An instance of a producer with a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalProducer {
    /// The transactional id.
    pub name: Arc<str>,
    /// The producer id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

impl TransactionalProducer {
    pub(super) fn instance(&self) -> Producer {
        Producer { id: self.id, epoch: self.epoch }
    }
}

/// A producer that has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Initialized {
    /// Its producer id.
    pub id: ProducerId,
    /// Its epoch. It is 0 only if the transactional id was unknown.
    pub epoch: ProducerEpoch,
    /// How the last transaction of the transactional id has ended; `None` if it had none.
    pub last_outcome: Option<TransactionOutcome>,
}

/// The shards whose transactional ids are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Those that this node leads. Kafka's clients ask every node.
    LedHere,
    /// All.
    Cluster,
}

/// Selects transactional ids. The default selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TransactionFilter {
    /// One of these states, unless it is empty.
    pub states: Vec<TransactionState>,
    /// One of these producer ids, unless it is empty.
    pub producers: Vec<ProducerId>,
    /// A transaction that is open or ending, and began at least this long ago.
    pub min_age: Option<Duration>,
    /// A regular expression that matches the whole transactional id.
    pub pattern: Option<String>,
}

/// A transactional id, with its current or last transaction. `P` names a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransactionDescription<P = TopicPartition> {
    /// The transactional id.
    pub name: Arc<str>,
    /// The subject that it belongs to; `None` without authentication.
    pub owner: Option<Arc<str>>,
    /// The current producer id.
    pub id: ProducerId,
    /// The current epoch.
    pub epoch: ProducerEpoch,
    /// The state.
    pub state: TransactionState,
    /// The longest time for which a transaction may be open.
    pub timeout: Duration,
    /// When the open or ending transaction began.
    pub started_at: Option<Timestamp>,
    /// How long ago that was.
    pub age: Option<Duration>,
    /// The partitions of an open transaction, or those of an ending one that lack their marker, as far as the caller may
    /// see them. Offsets of consumer groups appear as partitions of the topic `__groups`.
    pub partitions: Vec<P>,
}

/// The transactions of a node, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionMetrics {
    /// The open transactions that it coordinates.
    pub open: usize,
    /// The markers that it still has to write.
    pub waiting_markers: usize,
    /// The transactions that it coordinates, and that its health report names.
    pub overdue: usize,
    /// The transactions that it has committed so far.
    pub committed: u64,
    /// The transactions that it has aborted so far, except after their timeout.
    pub aborted: u64,
    /// The transactions that it has aborted after their timeout so far.
    pub timed_out: u64,
    /// The age of the oldest open transaction in the partitions that it leads.
    pub oldest_age: Duration,
    /// The sum of the distances from the last stable offset to the high watermark in these partitions.
    pub unstable_offsets: u64,
}
