//! The commands of a command log: proposing, applying, and snapshots of their state.
//!
//! Any member accepts a command. A follower forwards it to the leader, which commits it and returns the entry's id. A
//! command that was certainly not appended is retried for some seconds; one whose outcome is unknown is never proposed
//! again. `docs/raft.md` describes the format of the snapshots.

use super::group::RaftGroup;
use super::messages::{PeerError, Request, Response};
use super::state_machine::{CommandCheck, ErasedStateMachine, StateEncoder};
use super::types::{LogEntry, OutcomeCallback, Types, from_raft};
use crate::settings::COMMAND_BYTES_MAX;
use crate::{CommandLogSettings, ProduceError, StateMachine};
use bytes::{Buf, BufMut, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use varve_env::Blocking;
use varve_storage::{EndState, Entry, EntryKind, LogId, OpenError, PartitionLog};
use varve_types::{Index, NodeId, Term};

/// Commands of one group that this node has forwarded and that are not answered yet. Far below the number of requests
/// that a connection carries, since other groups share it.
pub(super) const FORWARDED_COMMANDS_MAX: usize = 32;
/// How long a proposal waits for a leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(4);
/// The first and the longest pause between attempts.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(80);
/// How long the leader may take to commit a forwarded command, and how long the follower waits for its answer.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long this member may take to apply a committed command.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a former leader waits for the outcome of its proposal.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(1);

impl RaftGroup {
    /// Commits a command; if `term` is set, only while this node leads in it. Returns its entry's id once the command is
    /// applied on this node.
    ///
    /// # Errors
    /// If there is no leader, or this node does not lead in `term`, or the command is rejected, or its outcome is
    /// unknown.
    pub(crate) fn propose_command(
        &self,
        term: Option<Term>,
        body: Bytes,
    ) -> BoxFuture<'_, Result<LogId, ProduceError>> {
        async move {
            if body.len() > COMMAND_BYTES_MAX {
                return Err(ProduceError::TooLarge { size_bytes: body.len(), max_bytes: COMMAND_BYTES_MAX });
            }
            let log_id = match term {
                None => self.commit_on_leader(body).await?,
                Some(term) if self.leading() == Some(term) => self.commit_command(term, body).await?,
                Some(_) => return Err(ProduceError::NotLeader { leader: self.leader() }),
            };
            let mut applied = self.state().subscribe();
            let applied = applied.wait_for(|state| state.stopped || state.next_index > log_id.index);
            match tokio::time::timeout(APPLY_TIMEOUT, applied).await {
                Ok(Ok(state)) if state.next_index > log_id.index => Ok(log_id),
                _ => Err(ProduceError::CommitUnknown),
            }
        }
        .boxed()
    }

    /// Commits a command through the leader, and waits some seconds for one if there is none.
    async fn commit_on_leader(&self, body: Bytes) -> Result<LogId, ProduceError> {
        let since = Instant::now();
        let mut pause = PAUSE_MIN;
        loop {
            match self.try_command(body.clone()).await {
                Err(ProduceError::NotLeader { .. }) if since.elapsed() < LEADER_WAIT_MAX => {
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                outcome => return outcome,
            }
        }
    }

    /// Commits a command that another member has forwarded.
    pub(super) async fn commit_forwarded_command(&self, body: Bytes) -> Result<LogId, ProduceError> {
        let Some(term) = self.leading() else {
            return Err(ProduceError::NotLeader { leader: self.leader() });
        };
        let committed = self.commit_command(term, body);
        tokio::time::timeout(COMMIT_TIMEOUT, committed).await.unwrap_or(Err(ProduceError::CommitUnknown))
    }

    /// One attempt. Returns `NotLeader` if the command was certainly not appended, so that it can be retried.
    async fn try_command(&self, body: Bytes) -> Result<LogId, ProduceError> {
        if self.has_stopped() {
            return Err(ProduceError::ShuttingDown);
        }
        if let Some(term) = self.leading() {
            return self.commit_command(term, body).await;
        }
        match self.leader() {
            Some(leader) if leader != self.node() => self.forward_command(leader, body).await,
            leader => Err(ProduceError::NotLeader { leader }),
        }
    }

    /// Commits a command while this node leads in `term`.
    async fn commit_command(&self, term: Term, body: Bytes) -> Result<LogId, ProduceError> {
        self.check_command(&body)?;
        // openraft blocks this replica until an accepted entry is written. Other voters would then elect another
        // leader, but a sole voter would remain blocked.
        if !self.log().has_room_for_command(body.len()) && self.members().voters.len() == 1 {
            return Err(ProduceError::DiskFull);
        }
        self.commit_entry(term, Entry::command(LogId::default(), self.agreed_time(), body)).await
    }

    /// Commits a command or a trim while this node leads in `term`. Returns its id once it is applied on this node.
    pub(crate) fn commit_entry(
        &self,
        term: Term,
        entry: Entry,
    ) -> BoxFuture<'_, Result<LogId, ProduceError>> {
        async move {
            self.wake().await;
            let (sender, mut outcome) = oneshot::channel::<ClientWriteResult<Types>>();
            let answer = OutcomeCallback::new(move |result| drop(sender.send(result)));
            let proposal = LogEntry::proposed(entry);
            if self.raft().write(proposal).responder(answer).with_leader(term.get()).await.is_err() {
                // openraft has stopped and did not receive the entry.
                let refused = ProduceError::NotLeader { leader: None };
                return Err(self.log().stopped().map_or(refused, ProduceError::Stopped));
            }
            let outcome = tokio::select! {
                biased;
                outcome = &mut outcome => outcome,
                () = self.leadership_lost(term) => match tokio::time::timeout(OUTCOME_TIMEOUT, outcome).await {
                    Ok(outcome) => outcome,
                    Err(_) => return Err(ProduceError::CommitUnknown),
                },
            };
            match outcome {
                Ok(Ok(response)) => Ok(from_raft(&response.log_id)),
                // Rejected before it was appended.
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProduceError::NotLeader { leader: forward.leader_id.map(NodeId::new) })
                }
                Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(ProduceError::CommitUnknown),
                Ok(Err(error)) => Err(ProduceError::Internal(error.to_string())),
                // openraft has stopped without an answer.
                Err(_) => Err(self.log().stopped().map_or(ProduceError::CommitUnknown, ProduceError::Stopped)),
            }
        }
        .boxed()
    }

    /// Rejects a command that cannot be decoded: such an entry would stop every member.
    fn check_command(&self, body: &Bytes) -> Result<(), ProduceError> {
        let check = self.command_check.ok_or_else(|| {
            ProduceError::Internal("the partition stores records and accepts no commands".to_owned())
        })?;
        check(body).map_err(|reason| {
            ProduceError::Internal(format!("the leader cannot decode the command: {reason}"))
        })
    }

    async fn forward_command(&self, leader: NodeId, body: Bytes) -> Result<LogId, ProduceError> {
        let _permit = self.forward_permits.acquire().await.map_err(|_| ProduceError::ShuttingDown)?;
        let answer = self.call(leader, Request::Propose(body));
        match tokio::time::timeout(FORWARD_TIMEOUT, answer).await {
            Ok(Ok(Response::Proposed(outcome))) => outcome,
            Ok(Err(PeerError::NotSent { .. } | PeerError::NoSuchGroup { .. })) => {
                Err(ProduceError::NotLeader { leader: Some(leader) })
            }
            // The leader could not decode the request.
            Ok(Err(PeerError::Rejected { reason, .. })) => Err(ProduceError::Internal(reason)),
            Ok(Ok(_) | Err(PeerError::Unreachable { .. })) | Err(_) => Err(ProduceError::CommitUnknown),
        }
    }
}

/// Maximum number of responses that are kept for the proposals in progress.
const RESPONSES_MAX: usize = 4096;

/// The responses of applied commands. They can be large, so they are only kept while a proposal on this node may need
/// them.
#[derive(Debug)]
pub(crate) struct Responses<R>(Mutex<ResponseTable<R>>);

#[derive(Debug)]
struct ResponseTable<R> {
    by_entry: BTreeMap<LogId, R>,
    /// The proposals in progress on this node, each with the first index that its command can get and a unique number.
    proposals: BTreeSet<(Index, u64)>,
    next_number: u64,
}

impl<R> Responses<R> {
    pub(crate) fn new() -> Arc<Self> {
        let table = ResponseTable { by_entry: BTreeMap::new(), proposals: BTreeSet::new(), next_number: 0 };
        Arc::new(Self(Mutex::new(table)))
    }

    /// Called before a command is proposed, which gets the index `first` or a later one. Keeps its response until the
    /// returned value is dropped.
    pub(crate) fn keep_from(self: &Arc<Self>, first: Index) -> ExpectedResponse<R> {
        let mut table = self.lock();
        let proposal = (first, table.next_number);
        table.next_number += 1;
        table.proposals.insert(proposal);
        ExpectedResponse { responses: Arc::clone(self), proposal }
    }

    fn insert(&self, log_id: LogId, response: R) {
        let mut table = self.lock();
        drop(table.by_entry.insert(log_id, response));
        table.remove_unexpected();
    }

    fn lock(&self) -> MutexGuard<'_, ResponseTable<R>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R> ResponseTable<R> {
    /// Removes the responses that belong to no proposal in progress, and the oldest ones above the limit.
    fn remove_unexpected(&mut self) {
        let first = self.proposals.first().map_or(Index::new(u64::MAX), |(first, _)| *first);
        while self.by_entry.len() > RESPONSES_MAX
            || self.by_entry.first_key_value().is_some_and(|(oldest, _)| oldest.index < first)
        {
            drop(self.by_entry.pop_first());
        }
    }
}

/// The response of a command that is being proposed.
pub(crate) struct ExpectedResponse<R> {
    responses: Arc<Responses<R>>,
    proposal: (Index, u64),
}

impl<R> ExpectedResponse<R> {
    /// Returns the response, after the command was applied as this entry.
    pub(crate) fn take(self, log_id: LogId) -> Option<R> {
        self.responses.lock().by_entry.remove(&log_id)
    }
}

impl<R> Drop for ExpectedResponse<R> {
    fn drop(&mut self) {
        let mut table = self.responses.lock();
        table.proposals.remove(&self.proposal);
        table.remove_unexpected();
    }
}

/// Applies committed commands.
pub(crate) struct CommandApplier<S: StateMachine> {
    state: Arc<S>,
    published: watch::Sender<Arc<S>>,
    responses: Arc<Responses<S::Response>>,
    /// Set to the reason when the replica stops at an entry or a snapshot that this version cannot decode.
    unsupported: Arc<OnceLock<String>>,
    settings: CommandLogSettings,
    since_snapshot: SinceSnapshot,
}

/// Commands that were applied since the last snapshot was made or requested.
#[derive(Debug, Default)]
struct SinceSnapshot {
    entries: u64,
    bytes: u64,
}

impl<S: StateMachine> CommandApplier<S> {
    pub(crate) fn new(
        initial: S,
        published: watch::Sender<Arc<S>>,
        responses: Arc<Responses<S::Response>>,
        unsupported: Arc<OnceLock<String>>,
        settings: CommandLogSettings,
    ) -> Self {
        let since_snapshot = SinceSnapshot::default();
        Self { state: Arc::new(initial), published, responses, unsupported, settings, since_snapshot }
    }

    /// The error that stops the replica.
    fn unsupported(&self, reason: String) -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, self.unsupported.get_or_init(|| reason).clone())
    }
}

impl<S: StateMachine> ErasedStateMachine for CommandApplier<S> {
    fn check(&self) -> CommandCheck {
        |bytes| S::decode(bytes).map(drop).map_err(|error| error.to_string())
    }

    fn entries_kept(&self) -> u64 {
        self.settings.snapshot_entries / 2
    }

    fn log_bytes_max(&self) -> u64 {
        self.settings.snapshot_bytes.saturating_mul(4)
    }

    fn apply(&mut self, entry: &Entry) -> io::Result<()> {
        if entry.kind != EntryKind::Command {
            return Ok(());
        }
        let index = entry.log_id.index;
        let command = S::decode(&entry.body).map_err(|error| {
            self.unsupported(format!("this version cannot decode entry {index}: {error}"))
        })?;
        let response = Arc::make_mut(&mut self.state).apply(command, entry.append_time);
        self.responses.insert(entry.log_id, response);
        self.since_snapshot.entries += 1;
        self.since_snapshot.bytes += entry.body.len() as u64;
        Ok(())
    }

    fn publish(&mut self) {
        let is_published = Arc::ptr_eq(&self.state, &self.published.borrow());
        if !is_published {
            drop(self.published.send_replace(Arc::clone(&self.state)));
        }
    }

    fn needs_snapshot(&mut self) -> bool {
        let since = &mut self.since_snapshot;
        let is_due =
            since.entries >= self.settings.snapshot_entries || since.bytes >= self.settings.snapshot_bytes;
        if is_due {
            *since = SinceSnapshot::default();
        }
        is_due
    }

    fn snapshot(&mut self) -> StateEncoder {
        self.since_snapshot = SinceSnapshot::default();
        let state = Arc::clone(&self.state);
        Arc::new(move || state.snapshot())
    }

    fn restore(&mut self, state: &[u8]) -> io::Result<()> {
        let restored = S::restore(state)
            .map_err(|error| self.unsupported(format!("this version cannot decode the snapshot: {error}")))?;
        self.state = Arc::new(restored);
        self.since_snapshot = SinceSnapshot::default();
        Ok(())
    }
}

const VERSION: u32 = 1;
const REPLACES_LOG: u32 = 1;
const HEAD_BYTES: usize = 4 + 4 + 4 + 4;

/// A snapshot of a command log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandSnapshot {
    /// The state of the log after the snapshot's last entry.
    pub(crate) checkpoint: EndState,
    /// The encoded state of the state machine after that entry.
    pub(crate) state: Bytes,
    /// Whether another member sent the snapshot and the log must start after it. A restart completes the installation
    /// if necessary.
    pub(crate) replaces_log: bool,
}

impl CommandSnapshot {
    pub(crate) fn encode(&self) -> Bytes {
        let checkpoint = self.checkpoint.encode();
        let mut bytes = Vec::with_capacity(HEAD_BYTES + checkpoint.len() + self.state.len());
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(if self.replaces_log { REPLACES_LOG } else { 0 });
        bytes.put_u32_le(u32::try_from(checkpoint.len()).expect("a log of commands has no producers"));
        bytes.put_u32_le(0);
        bytes.put_slice(&checkpoint);
        bytes.put_slice(&self.state);
        bytes.into()
    }

    /// Decodes a snapshot. Returns `None` if the format is unknown or the snapshot is of an empty log.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.len() < HEAD_BYTES || bytes.get_u32_le() != VERSION {
            return None;
        }
        let flags = bytes.get_u32_le();
        let len = bytes.get_u32_le() as usize;
        let zero = bytes.get_u32_le();
        if flags > REPLACES_LOG || zero != 0 || bytes.len() < len {
            return None;
        }
        let checkpoint = EndState::decode(bytes.split_to(len)).filter(|state| state.last.is_some())?;
        Some(Self { checkpoint, state: bytes, replaces_log: flags == REPLACES_LOG })
    }

    /// The last entry that the snapshot includes.
    pub(crate) fn last(&self) -> LogId {
        self.checkpoint.last.expect("snapshots of empty logs are neither built nor decoded")
    }
}

/// The file `snapshot` of a command log. An older snapshot never replaces a newer one, since the log may no longer have
/// the entries between them.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    log: PartitionLog,
    blocking: Blocking,
    /// The last entry of the newest snapshot that was saved since the start. The first one needs no check: a snapshot
    /// from before the start is never newer. Locked while one is saved.
    newest: Arc<Mutex<Option<LogId>>>,
}

impl SnapshotFile {
    pub(crate) fn new(log: PartitionLog, blocking: Blocking) -> Self {
        Self { log, blocking, newest: Arc::default() }
    }

    /// Reads the snapshot. A damaged one is ignored if the log still has all commands. Blocks.
    pub(crate) fn read(&self) -> io::Result<Option<CommandSnapshot>> {
        let bytes = match self.log.read_snapshot() {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(None),
            Err(OpenError::DamagedFile { path, reason }) if self.log.first_index() == Index::new(0) => {
                let path = path.display();
                tracing::warn!(%path, reason, "ignoring the damaged snapshot: the log still has all commands");
                return Ok(None);
            }
            Err(error @ OpenError::DamagedFile { .. }) => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        CommandSnapshot::decode(bytes).map(Some).ok_or_else(|| {
            io::Error::new(io::ErrorKind::Unsupported, "the file `snapshot` has an unknown format")
        })
    }

    /// Durably replaces the stored snapshot, which may be damaged. Fails if the stored one is newer. Blocks.
    pub(crate) fn replace(&self, snapshot: &CommandSnapshot) -> io::Result<()> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let last = Some(snapshot.last());
        if *newest > last {
            return Err(io::Error::other("this node already has a newer snapshot"));
        }
        self.log.save_snapshot(snapshot.encode()).map_err(io::Error::other)?;
        *newest = last;
        Ok(())
    }

    /// Installs another member's snapshot: afterwards the log contains the snapshot's last entry, or starts after it.
    /// [`SnapshotFile::finish_install`] completes an installation that a crash has interrupted.
    pub(crate) async fn install(&self, mut snapshot: CommandSnapshot) -> io::Result<()> {
        let last = snapshot.last();
        snapshot.replaces_log = !self.contains(last).await?;
        if !snapshot.replaces_log {
            wait_durable(&self.log, last).await?;
        }
        let file = self.clone();
        let saved = snapshot.clone();
        self.blocking.run(move || file.replace(&saved)).await?;
        if snapshot.replaces_log { reset_log(&self.log, snapshot.checkpoint).await } else { Ok(()) }
    }

    /// Completes an installation that a crash has interrupted between its two steps: saving the snapshot, and replacing
    /// the log.
    pub(crate) async fn finish_install(&self) -> io::Result<()> {
        let file = self.clone();
        let snapshot = match self.blocking.run(move || file.read()).await? {
            Some(snapshot) if snapshot.replaces_log => snapshot,
            _ => return Ok(()),
        };
        let last = snapshot.last();
        // The log was already replaced if it contains the snapshot's last entry, or has purged later ones.
        if self.log.first_index() > last.index.next() || self.contains(last).await? {
            return Ok(());
        }
        reset_log(&self.log, snapshot.checkpoint).await
    }

    /// Whether the log contains this entry, or starts directly after it.
    async fn contains(&self, entry: LogId) -> io::Result<bool> {
        let log = self.log.clone();
        let found = self.blocking.run(move || log.log_id_at(entry.index)).await;
        Ok(found.map_err(io::Error::other)? == Some(entry))
    }
}

/// Replaces a log by an empty one that starts after `state`.
pub(crate) async fn reset_log(log: &PartitionLog, state: EndState) -> io::Result<()> {
    let (sender, done) = oneshot::channel();
    log.reset(state, Box::new(move |result| drop(sender.send(result))));
    match done.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the log was not reset")),
    }
}

/// Interval at which [`wait_durable`] checks the log.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Returns once an appended entry is durable on this node.
pub(crate) async fn wait_durable(log: &PartitionLog, entry: LogId) -> io::Result<()> {
    while log.durable_index().is_none_or(|durable| durable < entry.index) {
        if let Some(reason) = log.stopped() {
            return Err(io::Error::other(reason));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawCommands;
    use crate::metrics::ReplicaMetrics;
    use crate::raft::state_machine::ReplicaStateMachine;
    use crate::raft::tests::{create_log, start_replica};
    use crate::raft::types::to_raft;
    use crate::status::CommitState;
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;
    use varve_env::Env;
    use varve_env::disk::FaultyDisk;
    use varve_storage::Storage;
    use varve_types::Timestamp;

    fn state_machine() -> Box<dyn ErasedStateMachine> {
        let initial = RawCommands::default();
        let published = watch::Sender::new(Arc::new(initial.clone()));
        let settings = CommandLogSettings::default();
        Box::new(CommandApplier::new(initial, published, Responses::new(), Arc::default(), settings))
    }

    #[tokio::test]
    async fn a_command_for_a_leader_that_is_shutting_down_can_be_retried() {
        let (_storage, group) = start_replica(Some(state_machine())).await;
        group.raft().shutdown().await.unwrap();
        let refused = group.commit_command(Term::new(1), Bytes::from_static(b"command")).await;
        assert!(matches!(refused, Err(ProduceError::NotLeader { .. })), "{refused:?}");
    }

    #[test]
    fn responses_are_only_kept_for_proposals_in_progress() {
        let responses = Responses::new();
        let entry = |index| LogId::new(Term::new(1), Index::new(index));
        let kept = || responses.lock().by_entry.len();
        responses.insert(entry(1), "of another node");
        assert_eq!(kept(), 0);
        let first = responses.keep_from(Index::new(2));
        let second = responses.keep_from(Index::new(4));
        for index in 2..6 {
            responses.insert(entry(index), "applied");
        }
        assert_eq!(first.take(entry(3)), Some("applied"));
        assert_eq!(kept(), 2, "the second proposal may have the entries 4 and 5");
        assert_eq!(second.take(entry(6)), None);
        assert_eq!(kept(), 0);
    }

    fn sample() -> CommandSnapshot {
        let last = Some(LogId::new(Term::new(2), Index::new(9)));
        let checkpoint = EndState { last, last_append_time: Timestamp::new(5), ..EndState::default() };
        CommandSnapshot { checkpoint, state: Bytes::from_static(b"state"), replaces_log: true }
    }

    /// Creates a log that has the snapshot [`sample`], and not the commands before it.
    async fn purged_log(disk: &FaultyDisk) -> (Env, Storage, PartitionLog) {
        let (env, storage, log) = create_log(disk);
        reset_log(&log, sample().checkpoint).await.unwrap();
        SnapshotFile::new(log.clone(), env.blocking).replace(&sample()).unwrap();
        (env, storage, log)
    }

    fn damage_snapshot(disk: &FaultyDisk) {
        let path = disk.files().into_iter().find(|path| path.ends_with("snapshot")).unwrap();
        disk.flip(&path, 40, 1).unwrap();
    }

    #[tokio::test]
    async fn a_new_snapshot_replaces_a_damaged_one_but_no_newer_one() {
        let disk = FaultyDisk::new(1);
        let (env, _storage, log) = purged_log(&disk).await;
        let file = SnapshotFile::new(log, env.blocking);
        let old = sample();
        let last = Some(LogId::new(Term::new(2), Index::new(10)));
        let new = CommandSnapshot { checkpoint: EndState { last, ..old.checkpoint.clone() }, ..old.clone() };
        // The second time, no command was applied since the damaged snapshot.
        for _ in 0..2 {
            damage_snapshot(&disk);
            assert!(file.read().is_err(), "the snapshot is damaged");
            file.replace(&new).unwrap();
            assert_eq!(file.read().unwrap().as_ref(), Some(&new));
        }
        assert!(file.replace(&old).is_err());
        assert_eq!(file.read().unwrap(), Some(new));
    }

    #[tokio::test]
    async fn the_current_state_is_sent_instead_of_a_damaged_snapshot() {
        let disk = FaultyDisk::new(1);
        let (env, _storage, log) = purged_log(&disk).await;
        let metrics = Arc::new(ReplicaMetrics::new(&env.telemetry, false));
        let state = watch::Sender::new(CommitState::unknown());
        let commands = Some(state_machine());
        let requests = Arc::default();
        let machine =
            ReplicaStateMachine::open(log.clone(), env.blocking, state, commands, requests, metrics);
        let mut machine = machine.unwrap();
        damage_snapshot(&disk);
        let sent = machine.get_current_snapshot().await.unwrap().expect("commands were applied");
        assert_eq!(sent.meta.last_log_id, sample().checkpoint.last.map(to_raft));
        let expected = CommandSnapshot { replaces_log: false, ..sample() };
        assert_eq!(CommandSnapshot::decode(sent.snapshot), Some(expected));
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let saved = SnapshotFile::new(log, env.blocking).read().unwrap();
        assert!(saved.is_some(), "a new snapshot replaces the damaged one");
    }

    #[test]
    fn snapshots_decode_as_encoded_and_malformed_ones_are_rejected() {
        for snapshot in [sample(), CommandSnapshot { replaces_log: false, ..sample() }] {
            let bytes = snapshot.encode();
            assert_eq!(CommandSnapshot::decode(bytes.clone()), Some(snapshot));
            // The state extends to the end, so it can have any length.
            for len in 0..bytes.len() - "state".len() {
                assert_eq!(CommandSnapshot::decode(bytes.slice(..len)), None, "cut at {len}");
            }
        }
        let mut newer = sample().encode().to_vec();
        newer[0] = 2;
        assert_eq!(CommandSnapshot::decode(newer.into()), None);
        let empty = CommandSnapshot { checkpoint: EndState::default(), ..sample() };
        assert_eq!(CommandSnapshot::decode(empty.encode()), None);
    }

    #[test]
    fn the_format_is_as_documented() {
        let mut expected = vec![1, 0, 0, 0, 1, 0, 0, 0, 124, 0, 0, 0, 0, 0, 0, 0];
        expected.extend([0; 16]); // next offset, log start offset
        expected.extend([1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([5, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([0; 24 + 4 + 4]); // no membership, no producers
        expected.extend([0; 16 + 28]); // no transactions, an empty manifest
        expected.extend(b"state");
        assert_eq!(sample().encode(), Bytes::from(expected));
    }
}
