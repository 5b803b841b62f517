//! Why a node cannot start, continue, or stop cleanly.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use thiserror::Error;
use tokio::sync::watch;
use varve_broker::ClusterError;
use varve_broker::cluster::NodeIdentity;
use varve_storage::{OpenError, StopReason};

use crate::ConfigError;

/// Why a node did not start. It has changed nothing that would prevent another attempt.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory could not be opened.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The data directory is empty, and the settings name no cluster to join.
    #[error(
        "data directory {} is empty: start with bootstrap to create a new cluster, set a gossip key and start-join-addrs to join one, \
         or give the directory that holds the data",
        dir.display()
    )]
    NotBootstrapped {
        /// The data directory.
        dir: PathBuf,
    },
    /// A new node was to be started in a directory that contains the data directories of nodes.
    #[error(
        "{} is not the data directory of a node, but contains one, {}: use that one to start its node, or an empty \
         directory to start a new one",
        dir.display(), nested.display()
    )]
    ParentOfDataDir {
        /// The directory in the settings.
        dir: PathBuf,
        /// A data directory in it.
        nested: PathBuf,
    },
    /// A new cluster was to be created although there is one.
    #[error(
        "gossip shows node {name} of cluster {cluster_id}: start without bootstrap to join it, or give the new cluster its own gossip key"
    )]
    ClusterExists {
        /// The cluster.
        cluster_id: String,
        /// One of its nodes.
        name: String,
    },
    /// A certificate, a key or a list of authorities is invalid.
    #[error("TLS: {0}")]
    Tls(varve_tls::TlsError),
    /// The certificate for peer connections does not belong to this node.
    #[error("the certificate in {} cannot be this node's: {reason}", file.display())]
    Certificate {
        /// The file.
        file: PathBuf,
        /// Why not.
        reason: String,
    },
    /// The node has joined its cluster under another name, and a certificate is only valid for one name.
    #[error(
        "data directory {} belongs to node {registered}, and this node is {name}: set node-name to {registered} and use a certificate of \
         this name, or start with an empty directory",
        dir.display()
    )]
    NameChanged {
        /// The data directory.
        dir: PathBuf,
        /// The name in the cluster.
        registered: String,
        /// The name in the settings.
        name: String,
    },
    /// The policy is invalid.
    #[error("policy: {0}")]
    Policy(String),
    /// Gossip could not start.
    #[error("cannot take part in gossip: {0}")]
    Gossip(varve_gossip::StartError),
    /// The node could not join its cluster, or return to it.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The data directory holds partitions but no identity, for example because it is a copy that was refused.
    #[error(
        "data directory {} holds partitions but not the node's identity: start with an empty directory, or restore its file \"node\" if \
         no other server has used a copy of the directory",
        dir.display()
    )]
    IdentityMissing {
        /// The data directory.
        dir: PathBuf,
    },
    /// The identity was not written by this version.
    #[error(
        "the node's identity in {} has an unknown format: use the version that wrote it, or a newer one", dir.display()
    )]
    IdentityUnknown {
        /// The data directory.
        dir: PathBuf,
    },
    /// The node failed during its start.
    #[error(transparent)]
    Fatal(FatalError),
    /// The port could not be opened.
    #[error("cannot listen on {addr}: {source}")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// An internal error.
    #[error("cannot set up {what}: {reason}")]
    Setup {
        /// What could not be set up.
        what: &'static str,
        /// Why.
        reason: String,
    },
}

/// Why a running node cannot continue. The process should end and be started again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FatalError {
    /// A write or a sync has failed. Only a restart shows what the disk holds.
    #[error("storage has stopped: {0}")]
    Storage(StopReason),
    /// This node's replica of the metadata has failed.
    #[error("the replica of the metadata has failed: start the node again")]
    Metadata,
    /// A newer version has written the metadata.
    #[error("this version cannot read the cluster's metadata: {0}")]
    MetadataUnsupported(String),
    /// This node's copy of the metadata was damaged, and was set aside.
    #[error(
        "this node's copy of the metadata is damaged, and was set aside: start the node again to get a new one from \
         another node"
    )]
    MetadataDamaged,
    /// The controller continues with this node alone, because an operator has requested that. This is no fault.
    #[error("the controller continues with this node alone: start the node again")]
    ControllerRecovered,
    /// The node was decommissioned. This is no fault.
    #[error("{identity} was decommissioned and has left its cluster: it is no longer needed")]
    Decommissioned {
        /// The node.
        identity: NodeIdentity,
    },
    /// The cluster has removed the node, or declared it lost.
    #[error("{identity} was removed from its cluster: a new node has its name, or it was declared lost")]
    Removed {
        /// The node.
        identity: NodeIdentity,
    },
    /// Another server runs with the identity of this node, and the cluster uses that one.
    #[error(
        "{identity} also runs at {addr}, and the cluster uses that server: one of the two uses a copy of the other one's data directory"
    )]
    IdentityInUse {
        /// The node.
        identity: NodeIdentity,
        /// The address of the other server.
        addr: String,
    },
}

/// Passes the first fatal error of a node to the tasks that wait for it. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailureSignal(watch::Sender<Option<FatalError>>);

impl FailureSignal {
    /// Reports an error. Later ones are consequences of the first, and are ignored.
    pub(crate) fn report(&self, error: FatalError) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                match &error {
                    FatalError::Decommissioned { identity } => {
                        tracing::info!(%identity, "node was decommissioned: it leaves its cluster and ends");
                    }
                    _ => tracing::error!(%error, "node cannot continue"),
                }
                *first = Some(error);
            }
            is_first
        });
    }

    /// Returns the first error once there is one; never if the node stops without one.
    pub(crate) fn wait(&self) -> impl Future<Output = FatalError> + Send + use<> {
        let mut first = self.0.subscribe();
        async move {
            let error = first.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
            match error {
                Some(error) => error,
                None => std::future::pending().await,
            }
        }
    }
}

/// Why a node did not stop cleanly. It has stopped, and the next start recovers as after a crash.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StopError {
    /// The data directory was not closed.
    #[error("the data directory was not closed cleanly: {0}")]
    Storage(#[from] OpenError),
}
