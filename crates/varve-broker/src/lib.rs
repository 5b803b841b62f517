//! The broker: produce, fetch, topics, consumer groups, transactions and the cluster, for any client protocol.
//!
//! A front end decodes a request, calls the [`Broker`] with the types of this crate, and encodes the result. Requests
//! for partitions that another node leads go there over peer connections, which front ends do not notice.
//!
//! This crate must never depend on gRPC, protobuf, HTTP or the command line. Start reading at [`Broker`], then
//! `produce`, `fetch` and `replicas`.

pub mod access;
mod admin;
mod archive_requests;
pub mod backup;
mod branch;
mod broker;
pub mod cluster;
mod cluster_health;
mod cpu_pool;
mod cut;
pub mod error;
mod failing_work;
pub mod fetch;
mod forward;
pub mod groups;
mod health;
mod import;
#[cfg(test)]
mod layers;
pub mod limits;
mod local_topics;
mod markers;
mod memory_budget;
pub mod metrics;
mod peer_service;
pub mod produce;
mod remote;
pub mod replicas;
mod route;
mod shards;
mod shutdown;
mod stores;
#[cfg(test)]
mod test_cluster;
pub mod topics;
pub mod transactions;
pub mod users;

pub use access::{Principal, RequestContext};
pub use admin::PartitionDescription;
pub use branch::{BranchRequest, Branched, Lineage};
pub use broker::{Broker, BrokerConfig};
pub use cluster::ClusterError;
pub use cluster_health::{ClusterHealth, NodeReport, StoreStatus, UnopenedReplica};
pub use cpu_pool::{CpuPool, Effort};
pub use forward::{ArchiveSummary, OldestTransaction, ReplicaSize};
pub use health::{Check, Checks, NodeHealth};
pub use memory_budget::{ClientBudget, MemoryBudget, MemoryPermit, ReceiveLimit, with_memory};
pub use peer_service::PeerService;
pub use remote::StoreAccess;
pub use shutdown::Shutdown;
pub use stores::{NodeStores, StoreTiming};
