//! A replica: a member of a consensus group, or a damaged log that can only be read.

use crate::raft::RaftGroup;
use crate::status::CommitState;
use crate::{OpenReplicaError, Progress, RaftGroupError};
use std::sync::Arc;
use tokio::sync::watch;
use varve_env::Env;
use varve_storage::{OpenError, PartitionConfig, PartitionLog, Storage};
use varve_types::PartitionId;

/// The replica behind a [`Partition`](crate::Partition).
#[derive(Debug)]
pub(crate) enum Replica {
    /// The log is damaged: it serves reads and does not participate in its group.
    ReadOnly {
        /// The damaged log.
        log: PartitionLog,
        /// What was known to be committed when the damage was found.
        state: watch::Sender<CommitState>,
    },
    /// A member of its consensus group.
    Member(Arc<RaftGroup>),
}

impl Replica {
    pub(crate) fn log(&self) -> &PartitionLog {
        match self {
            Self::ReadOnly { log, .. } => log,
            Self::Member(group) => group.log(),
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<CommitState> {
        match self {
            Self::ReadOnly { state, .. } => state.subscribe(),
            Self::Member(group) => group.state().subscribe(),
        }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        match self {
            Self::ReadOnly { state, .. } => state.borrow().stopped,
            Self::Member(group) => group.has_stopped(),
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        match self {
            Self::ReadOnly { state, .. } => state.borrow().progress,
            Self::Member(group) => group.progress(),
        }
    }

    pub(crate) fn group(&self) -> Result<&Arc<RaftGroup>, RaftGroupError> {
        match self {
            Self::ReadOnly { .. } => Err(RaftGroupError::Damaged),
            Self::Member(group) => Ok(group),
        }
    }
}

/// Opens the log, or creates it if the replica is new.
pub(crate) async fn open_log(
    env: &Env,
    storage: &Storage,
    id: PartitionId,
    config: PartitionConfig,
) -> Result<PartitionLog, OpenReplicaError> {
    let storage = storage.clone();
    let open = move || {
        match storage.open_partition(id, config.clone()) {
            Err(OpenError::NoSuchPartition { .. }) => {}
            opened => return Ok(opened?),
        }
        // A vote means that this node had the log. Only a log that was removed deliberately may be created again.
        if storage.votes().get(id).is_some() && !storage.was_removed(id)? {
            return Err(OpenReplicaError::FilesMissing { id });
        }
        Ok(storage.create_partition(id, config)?)
    };
    env.blocking.run(open).await
}
