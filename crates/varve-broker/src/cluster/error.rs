//! The errors of a node's start.

use std::path::PathBuf;

use thiserror::Error;
use varve_replica::OpenReplicaError;
use varve_storage::OpenError;

use super::identity::NodeIdentity;

/// Why a node cannot join its cluster, or return to it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The node was decommissioned or replaced.
    #[error(
        "{identity} was decommissioned or replaced: its data directory {} cannot be used again; start with an empty directory to join as a \
         new node",
        dir.display()
    )]
    Removed {
        /// The node.
        identity: NodeIdentity,
        /// The data directory.
        dir: PathBuf,
    },
    /// The cluster does not accept a node of this version.
    #[error("cannot join the cluster: {0}")]
    VersionTooOld(String),
    /// A running node has the name of this one.
    #[error("cannot join the cluster: {0}")]
    NameTaken(String),
    /// Another server runs with the identity of this node.
    #[error(
        "{identity} already runs at {addr}: one of the two uses a copy of the other one's data directory"
    )]
    IdentityInUse {
        /// The node.
        identity: NodeIdentity,
        /// The address of the other server.
        addr: String,
    },
    /// The cluster refused the node's registration.
    #[error("the cluster refused to register this node: {0}")]
    Refused(String),
    /// The data directory could not be read or written.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The data directory has lost the metadata, and no other node can provide a copy.
    #[error(
        "the data directory has {partitions} partitions, but the cluster's metadata are missing, and no other node can provide a copy: \
         restore the directory partitions/0000000000; nothing was changed"
    )]
    MetadataMissing {
        /// How many partitions the data directory holds.
        partitions: usize,
    },
    /// The metadata are damaged, and no other node has a copy.
    #[error(
        "the cluster's metadata in the data directory are damaged, and no other node can provide a copy: {0}; restore the directory \
         partitions/0000000000; nothing was changed"
    )]
    MetadataDamaged(OpenReplicaError),
    /// The metadata could not be opened.
    #[error("cannot open the metadata: {0}")]
    Metadata(OpenReplicaError),
}
