//! Checks the guarantees of a log from the outside: from the requests and responses of clients, and the final
//! log.
//!
//! A history contains the operations of all clients of one partition, as [`Event`]s. [`check`] compares it with the log
//! that is read at the end, and returns every [`Violation`].
//!
//! The check of linearizability is exact. It sorts the operations by their position in the log: append 0, reads
//! that saw one record, append 1, reads that saw two, and so on. An operation must not end before one at an earlier
//! position has started.
//!
//! [`check_compacted`] checks a partition from which compaction removes records.
//!
//! [`check_copy`] and [`check_compacted_copy`] compare a restored backup or a branch with its source.
//!
//! [`check_group`] does the same for a consumer group: from what its members read and committed.
//!
//! [`check_transactions`] checks transactions across partitions, with their readers and a job that copies records.
//! [`check_cut`] checks them in a restored backup or a branch.
//!
//! This module must not depend on the system under test. Start reading at [`check`].

mod compaction;
mod copy;
mod cut;
mod group;
mod history;
mod log;
mod transactions;
mod violation;

pub use compaction::{Deletions, Update, check_compacted, check_compacted_copy};
pub use copy::check_copy;
pub use cut::{CutViolation, PartitionCopy, check_cut};
pub use group::{Commit, GroupViolation, Ownership, check_group};
pub use history::{Event, Outcome, Request};
pub use log::check;
pub use transactions::{
    CommittedRead, Ending, PartitionHistory, ReplicaEnds, Transaction, TransactionViolation,
    check_transactions,
};
pub use violation::Violation;
