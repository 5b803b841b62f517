//! Real nodes in this process, called with generated gRPC clients.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod backup;
mod book;
mod bounded;
mod branch;
mod certificates;
mod cluster;
mod cluster_health;
mod compaction;
mod consume;
mod debug;
mod errors;
mod export;
mod gaps;
mod groups;
mod health;
mod hostile;
mod joining;
mod kafka;
mod key_search;
mod lifecycle;
mod lost_majority;
mod many_partitions;
mod membership;
mod peers;
mod produce;
mod produce_stream;
mod remote;
mod repair;
mod replace;
mod restore;
mod rpc_table;
mod security;
mod stale;
mod support;
mod switchboard;
mod test_cluster;
mod topics;
mod transaction_coordinator;
mod transactions;
mod users;
