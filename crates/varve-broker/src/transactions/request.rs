//! The requests that the leader of a shard serves, in the form in which nodes forward them to each other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_transactions::{Caller, Producer, Protocol};
use varve_types::{PartitionId, ProducerId, TransactionNumber, TransactionOutcome};

use super::types::{TransactionDescription, TransactionFilter};

/// A request to a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TransactionRequest {
    /// A request for one transactional id.
    ForId { name: Arc<str>, caller: Caller, request: IdRequest },
    /// List the next ids in the order of their names. The pattern of the filter is ignored. The answer is
    /// [`TransactionAnswer::Described`], which is empty at the end.
    List { filter: TransactionFilter, after: Option<Arc<str>> },
    /// Find the open or ending transactions of producers that contain these partitions. The answer is
    /// [`TransactionAnswer::Found`].
    Find { open: Vec<(ProducerId, PartitionId)> },
    /// Delay the commits of transactions that contain any of these partitions, for at most `time`, and wait until the earlier
    /// ones have their markers there. The id is random. The answer is [`TransactionAnswer::Held`].
    Hold { id: u64, partitions: BTreeSet<PartitionId>, time: Duration },
    /// End a hold. The answer is [`TransactionAnswer::Released`].
    Release { id: u64 },
}

/// A request for one transactional id.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum IdRequest {
    /// Start a producer. The answer is [`TransactionAnswer::Producer`].
    Init { timeout: Duration, current: Option<Producer> },
    /// Add partitions to the transaction. The answer is [`TransactionAnswer::Number`].
    Add { producer: Producer, partitions: Vec<PartitionId>, protocol: Protocol },
    /// Check that the transaction contains partitions. The answer is [`TransactionAnswer::Number`].
    Verify { producer: Producer, partitions: Vec<PartitionId> },
    /// Commit or abort the transaction. The answer is [`TransactionAnswer::Producer`].
    End { producer: Producer, outcome: TransactionOutcome, protocol: Protocol },
    /// Wait for the markers of the ending transaction. The answer is [`TransactionAnswer::Done`].
    WaitUntilWritten,
    /// Abort the open transaction for an operator. The answer is [`TransactionAnswer::Done`].
    Abort,
    /// Describe the id. The answer is [`TransactionAnswer::Described`].
    Describe,
}

/// The answer to a [`TransactionRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TransactionAnswer {
    /// The id and epoch for the producer's next request.
    Producer {
        producer: Producer,
        last_outcome: Option<TransactionOutcome>,
    },
    /// The open transaction, and the partitions that are not in it.
    Number {
        number: TransactionNumber,
        missing: Vec<PartitionId>,
    },
    Done,
    Described(Vec<TransactionDescription<PartitionId>>),
    /// The producers and partitions that were found, with their transactional ids.
    Found(Vec<((ProducerId, PartitionId), Arc<str>)>),
    /// A transactional id whose markers were not written in time, if there is one.
    Held {
        unwritten: Option<Arc<str>>,
    },
    /// Whether no commit in the partitions of the hold was decided since it began.
    Released {
        has_lasted: bool,
    },
}
