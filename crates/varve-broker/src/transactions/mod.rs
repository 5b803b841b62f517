//! The coordinator of transactions: it decides how each transaction ends, and has its markers written.
//!
//! Transactions use the sharded coordinator (`crate::shards`), with transactional ids as keys, and the internal topic
//! [`varve_controller::Topic::TRANSACTIONS`]. `state` is the state machine of a shard, and `shard` serves it on its leader.
//! `coordinator` has the requests of producers, and `admin` those of operators. The module `markers` of this crate has the
//! side of partitions and consumer groups. `holds` delays commits while a backup or a branch takes its cut.

mod admin;
mod coordinator;
mod holds;
mod request;
mod shard;
mod state;
mod types;

pub use types::{
    Initialized, Scope, TransactionDescription, TransactionFilter, TransactionMetrics, TransactionalProducer,
};
pub use varve_transactions::{NAME_BYTES_MAX, Protocol, TIMEOUT_MAX, TransactionState};

pub(crate) use holds::HOLD_TIME_MAX;
pub(crate) use request::TransactionRequest;
pub(crate) use shard::{EndedCounters, MarkerWriter, TransactionContext, TransactionShard, time_between};
