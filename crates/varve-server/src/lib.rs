//! The server: a node with its port, its gRPC services, certificates and metrics.
//!
//! [`Node::start`] is an ordered list of steps, from the data directory to the open port. Requests arrive in
//! `listener`, pass the access guard in `security`, and are decoded in `grpc` or `kafka`, which call the
//! [`varve_broker::Broker`]. `http` serves probes and metrics. [`export`] exports metrics and traces.
//!
//! This crate must not depend on the command line or on the source of settings: it receives a [`NodeConfig`]. Start
//! reading at [`Node`], then `grpc`.

mod arrival;
mod config;
mod discovery;
mod error;
pub mod export;
mod grpc;
mod http;
mod inspection;
mod kafka;
mod limits;
mod listener;
mod node;
mod security;
mod telemetry;
mod verified_producers;

pub use config::{AclFiles, BuildInfo, ConfigError, NodeConfig, SecurityConfig};
pub use discovery::{Discovery, GossipSettings};
pub use error::{FatalError, StartError, StopError};
pub use http::OpsPages;
pub use inspection::{Inspection, ProfileError};
pub use limits::*;
pub use node::Node;
pub use varve_broker::cluster::NodeIdentity;
pub use varve_broker::{ClusterError, StoreTiming};

/// Faster than the allocator of glibc, and returns freed memory to the system by itself. That of musl has one global
/// lock. It is defined here, so that every program that runs a node uses it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Reads the data directory of a stopped node, or a store with backups, without a cluster.
pub mod offline {
    pub use varve_broker::backup::{BackupProgress, BackupReader, BackupSummary};
    pub use varve_broker::cluster::read_metadata;
    pub use varve_controller::{Metadata, TopicSettings};
    pub use varve_replica::StoredOffsets;
    pub use varve_store::CloudStores;
}
