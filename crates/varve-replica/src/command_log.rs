//! [`CommandLog`]: a replicated log of commands and the state machine that applies them.

use crate::erased_arc::ErasedArc;
use crate::partition::open_log;
use crate::raft::{CommandApplier, RaftGroup, Responses};
use crate::{
    CommandLogSettings, FollowerState, OpenReplicaError, Partition, Peers, ProduceError, Progress,
    RaftGroupError, RaftMembers, RaftSettings,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug, Display};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use varve_env::Env;
use varve_storage::Storage;
use varve_types::{NodeId, PartitionId, Term, Timestamp};

/// A replicated state machine. `apply` must be deterministic and depend on nothing but the state and its arguments: all
/// members apply the same commands in the same order and must reach the same state.
pub trait StateMachine: Clone + Debug + Send + Sync + 'static {
    /// A command.
    type Command: Send + 'static;
    /// The result of a command, which includes its rejection by the state machine.
    type Response: Send + 'static;
    /// A command or snapshot could not be decoded.
    type DecodeError: Display;

    /// Encodes a command for the log.
    fn encode(command: &Self::Command) -> Bytes;
    /// Decodes a command from the log.
    ///
    /// # Errors
    /// If this version does not know the format.
    fn decode(bytes: &[u8]) -> Result<Self::Command, Self::DecodeError>;
    /// Checks a command before it is proposed. An entry that another member cannot decode stops that member, so this
    /// must reject commands that older versions in the cluster do not support.
    ///
    /// # Errors
    /// The response to return instead of proposing the command.
    fn admit(&self, command: &Self::Command) -> Result<(), Self::Response> {
        let _ = command;
        Ok(())
    }
    /// Applies a committed command. `append_time` is that of its entry, which follows the median of the nodes' clocks.
    fn apply(&mut self, command: Self::Command, append_time: Timestamp) -> Self::Response;
    /// Encodes the whole state, so that the log can be purged. Members with equal states may produce different bytes.
    /// No snapshot is made if it exceeds [`COMMAND_STATE_BYTES_MAX`](crate::COMMAND_STATE_BYTES_MAX).
    fn snapshot(&self) -> Bytes;
    /// Decodes the state from a snapshot, possibly of an older version.
    ///
    /// # Errors
    /// If this version does not know the format.
    fn restore(snapshot: &[u8]) -> Result<Self, Self::DecodeError>;
}

/// A replicated log of commands and its state machine. Clones share the replica.
pub struct CommandLog<S: StateMachine> {
    group: ErasedArc<RaftGroup>,
    partition: Partition,
    /// The responses of applied commands, for the proposals on this node.
    responses: Arc<Responses<S::Response>>,
    /// Set if the replica has stopped at an entry or a snapshot that this version cannot decode.
    unsupported: Arc<OnceLock<String>>,
    state: watch::Receiver<Arc<S>>,
}

impl<S: StateMachine> Clone for CommandLog<S> {
    fn clone(&self) -> Self {
        Self {
            group: self.group.clone(),
            partition: self.partition.clone(),
            responses: Arc::clone(&self.responses),
            unsupported: Arc::clone(&self.unsupported),
            state: self.state.clone(),
        }
    }
}

impl<S: StateMachine> Debug for CommandLog<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommandLog").field("group", &self.group).finish_non_exhaustive()
    }
}

impl<S: StateMachine> CommandLog<S> {
    /// Opens the log, or creates it, and joins its group like [`Partition::join`](crate::Partition::join). Until
    /// [`CommandLog::barrier_with_retries`] returns, the state is that of the newest snapshot, or `initial`.
    ///
    /// # Errors
    /// If its files cannot be read or written, or are damaged.
    pub async fn join(
        env: &Env,
        storage: &Storage,
        id: PartitionId,
        peers: &Peers,
        group: &RaftSettings,
        initial: S,
        settings: CommandLogSettings,
    ) -> Result<Self, OpenReplicaError> {
        let log = open_log(env, storage, id, settings.log.clone()).await?;
        let (publish, state) = watch::channel(Arc::new(initial.clone()));
        let responses = Responses::new();
        let unsupported = Arc::new(OnceLock::new());
        let commands =
            CommandApplier::new(initial, publish, Arc::clone(&responses), Arc::clone(&unsupported), settings);
        let group = RaftGroup::start(env, storage, id, peers, group, log, Some(Box::new(commands))).await?;
        let partition = Partition::of_commands(env, Arc::clone(&group));
        Ok(Self { group: group.into(), partition, responses, unsupported, state })
    }

    /// Proposes a command, on any member, and waits until it is committed and applied to the state of this handle. If
    /// there is no leader, it waits some seconds for one. An encoded command has at most
    /// [`COMMAND_BYTES_MAX`](crate::COMMAND_BYTES_MAX).
    ///
    /// # Errors
    /// If the log rejected the command, or its outcome is unknown. The command is not proposed again in either case.
    pub async fn propose(&self, command: S::Command) -> Result<S::Response, ProduceError> {
        self.propose_with_term(None, command).await
    }

    /// Proposes a command while this node leads in `term`, and waits until it is committed and applied. For decisions
    /// that a former leader must no longer make.
    ///
    /// # Errors
    /// If this node does not lead in that term, the log rejected the command, or its outcome is unknown.
    pub async fn propose_in(&self, term: Term, command: S::Command) -> Result<S::Response, ProduceError> {
        self.propose_with_term(Some(term), command).await
    }

    /// Proposes a command; if `term` is set, only while this node leads in it.
    async fn propose_with_term(
        &self,
        term: Option<Term>,
        command: S::Command,
    ) -> Result<S::Response, ProduceError> {
        if let Err(refusal) = self.state().admit(&command) {
            return Ok(refusal);
        }
        // Before the proposal, so that its response is kept.
        let next_index = self.group.state().borrow().next_index;
        let response = self.responses.keep_from(next_index);
        let log_id = self.group.propose_command(term, S::encode(&command)).await?;
        response.take(log_id).ok_or(ProduceError::CommitUnknown)
    }

    /// The log as a partition, to change its group and to watch its leader. It accepts no records.
    #[must_use]
    pub fn partition(&self) -> &Partition {
        &self.partition
    }

    /// Like [`CommandLog::barrier`], but retries until a leader responds, so the caller sets a timeout.
    ///
    /// # Errors
    /// If the replica has stopped.
    pub async fn barrier_with_retries(&self) -> Result<(), RaftGroupError> {
        loop {
            match self.barrier().await {
                // Each attempt has already waited for a leader.
                Err(RaftGroupError::NotLeader { .. }) => tokio::task::yield_now().await,
                outcome => return outcome,
            }
        }
    }

    /// Returns once the state includes all commands that were committed before this call. Works on every member. Waits
    /// some seconds for a leader during an election.
    ///
    /// # Errors
    /// If no leader responds.
    pub async fn barrier(&self) -> Result<(), RaftGroupError> {
        self.group.barrier().await
    }

    /// Whether this node leads, and the state includes all commands that were committed before its election. After a
    /// start, a new leader first has the state of the newest snapshot.
    #[must_use]
    pub fn leads_with_current_state(&self) -> bool {
        self.group.has_applied_entry_as_leader()
    }

    /// The members of the log's group.
    #[must_use]
    pub fn members(&self) -> RaftMembers {
        self.group.members()
    }

    /// The replication state of the other members. Empty unless this replica leads.
    #[must_use]
    pub fn followers(&self) -> BTreeMap<NodeId, FollowerState> {
        self.group.followers()
    }

    /// Checks whether this replica may continue alone, because the members `lost` will never return, and the others
    /// cannot elect a leader without them. `known` are nodes that may have joined the group without the knowledge of
    /// this one.
    ///
    /// Returns the objections by the node that they are about. Each completes the sentence "node N ...". Without
    /// objections, the replica may continue. At most one of the remaining replicas has none: it has all commands that
    /// any of them has applied. Replicas whose log is damaged or incomplete do not count, because they have to copy it.
    pub async fn check_loss(
        &self,
        lost: &BTreeSet<NodeId>,
        known: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, String> {
        self.group.check_loss(lost, known).await
    }

    /// Stops this node's replica, and makes it the only voter of its group. Call this only after
    /// [`CommandLog::check_loss`] has returned no objections, and then close and open the log. `command` will be
    /// applied before all others. Returns when the change is durable.
    ///
    /// # Errors
    /// If the change cannot be written.
    pub async fn continue_alone(&self, command: &S::Command) -> Result<(), OpenReplicaError> {
        let changed = self.group.continue_alone(S::encode(command)).await;
        changed.map_err(|error| OpenReplicaError::Consensus(error.to_string()))
    }

    /// Stops this node's replica. The other members continue.
    pub async fn stop(&self) {
        self.group.stop().await;
    }

    /// Whether the replica has stopped, by request or after a failure. Only a restart can resume it.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.group.has_stopped()
    }

    /// Why the replica has stopped, if a newer version wrote an entry or a snapshot that this version cannot decode.
    #[must_use]
    pub fn unsupported(&self) -> Option<&str> {
        self.unsupported.get().map(String::as_str)
    }

    /// The current state.
    #[must_use]
    pub fn state(&self) -> Arc<S> {
        Arc::clone(&self.state.borrow())
    }

    /// Watches the state.
    #[must_use]
    pub fn follow(&self) -> watch::Receiver<Arc<S>> {
        self.state.clone()
    }

    /// The append time of a command that is proposed now. It follows the median of the nodes' clocks.
    #[must_use]
    pub fn append_time(&self) -> Timestamp {
        self.group.agreed_time()
    }

    /// Whether the log's disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.group.log().is_full()
    }

    /// High watermark, log start, leader and term.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.group.progress()
    }
}
