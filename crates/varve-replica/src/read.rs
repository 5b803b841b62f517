//! Parameters of reads.

use serde::{Deserialize, Serialize};
use varve_types::{Offset, Timestamp};

/// How fresh a read is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Reads what this replica knows to be committed, which may lag behind the leader.
    #[default]
    Committed,
    /// Reads all records that were acknowledged before the read began.
    Linearizable,
}

/// Which records of transactions a read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Isolation {
    /// Only those of committed transactions. The read ends at the last stable offset.
    #[default]
    ReadCommitted,
    /// Also those of open transactions, and those of aborted ones until they are archived.
    ReadUncommitted,
}

/// Start position of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The first record that is kept.
    Earliest,
    /// An offset.
    Offset(Offset),
    /// The first record with this append time or a later one.
    Time(Timestamp),
    /// This many offsets before the end of the log, or the first record that is kept.
    TailMinus(u64),
    /// After the last committed record.
    Tail,
}
