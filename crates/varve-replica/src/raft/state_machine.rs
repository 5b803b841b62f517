//! openraft's state machine: applies committed entries.
//!
//! The state of a data partition is its log, so applying an entry only raises the high watermark, or changes the log
//! start or the manifest of the archive. The applied position
//! need not be durable: a start continues at the position that was saved last, or at the first entry. The snapshot of a
//! data partition is the state before its first entry; a replica that installs it then receives all existing entries.
//! The snapshot of a command log is the state of its state machine.

use super::commands::{CommandSnapshot, SnapshotFile, reset_log, wait_durable};
use super::log_store::{DiskWait, READ_BYTES_MAX, read_entries};
use super::membership;
use super::types::{LogEntry, RaftLogId, RaftStoredMembership, Types, to_raft};
use crate::Produced;
use crate::metrics::ReplicaMetrics;
use crate::settings::COMMAND_STATE_BYTES_MAX;
use crate::status::CommitState;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, watch};
use varve_env::Blocking;
use varve_storage::{EndState, Entry, EntryKind, LogId, OpenError, PartitionLog, ProducerTable};
use varve_types::Index;

/// Bytes of applied entries after which the applied position is saved. A start applies the entries after the saved
/// position again.
const SAVE_INTERVAL_BYTES: u64 = 64 * 1024 * 1024;
/// Entries that are applied before the new high watermark is published.
const APPLY_ENTRIES_MAX: usize = 1024;

/// The [`StateMachine`](crate::StateMachine) of a command log, with its types erased.
pub(crate) trait ErasedStateMachine: Send + Sync + 'static {
    /// Returns the function that checks whether a command can be decoded.
    fn check(&self) -> CommandCheck;
    /// Number of entries that the log keeps before a snapshot, for members that lag a little.
    fn entries_kept(&self) -> u64;
    /// Size of the log, in bytes, from which a slow member gets the snapshot instead of the commands that it lacks.
    fn log_bytes_max(&self) -> u64;
    /// Applies a committed entry.
    ///
    /// # Errors
    /// If this version cannot decode the entry. The replica then stops.
    fn apply(&mut self, entry: &Entry) -> io::Result<()>;
    /// Publishes the state after a group of entries was applied.
    fn publish(&mut self);
    /// Whether so many commands were applied since the last snapshot that a new one is needed. Then counts from 0
    /// again, so that only one is requested.
    fn needs_snapshot(&mut self) -> bool;
    /// Captures the current state, to be encoded on another thread.
    fn snapshot(&mut self) -> StateEncoder;
    /// Replaces the state by that of a snapshot.
    ///
    /// # Errors
    /// If this version cannot decode the state.
    fn restore(&mut self, state: &[u8]) -> io::Result<()>;
}

/// Checks whether a command can be decoded. Returns the reason if not.
pub(crate) type CommandCheck = fn(&[u8]) -> Result<(), String>;
/// Encodes a captured state.
pub(crate) type StateEncoder = Arc<dyn Fn() -> Bytes + Send + Sync>;

/// Background work that the state machine requests.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceRequests {
    /// Notified when a snapshot should be built.
    pub(super) snapshot: Notify,
    /// Number of snapshots that openraft has begun to build.
    pub(super) snapshots_begun: AtomicU64,
    /// Notified when the applied position should be saved.
    pub(super) save_position: Notify,
    /// Notified when archive files may have to be fetched or deleted.
    pub(super) archive: Notify,
}

/// Entries that were applied, but whose state is not published yet.
#[derive(Default)]
struct UnpublishedEntries {
    len: usize,
    /// The answers to the proposers on this node.
    answers: Vec<(ApplyResponder<Types>, Option<Produced>)>,
}

/// The state machine of a group.
pub(crate) struct ReplicaStateMachine {
    log: PartitionLog,
    blocking: Blocking,
    state: watch::Sender<CommitState>,
    /// The state after the last applied entry, without the producers.
    applied: EndState,
    /// `None` for a log of records.
    commands: Option<Box<dyn ErasedStateMachine>>,
    /// Publishes `applied`.
    pub(super) applied_watch: watch::Sender<EndState>,
    requests: Arc<MaintenanceRequests>,
    /// Bytes that were applied since the applied position was last saved.
    unsaved_bytes: u64,
    file: SnapshotFile,
    /// The same as that of the log store.
    pub(super) disk_wait: DiskWait,
    metrics: Arc<ReplicaMetrics>,
}

impl ReplicaStateMachine {
    /// Opens the state machine at the saved position, at the newest snapshot, or at the first entry. Blocks.
    ///
    /// # Errors
    /// If the log cannot be read, or ends before the applied position: then durable entries are lost.
    pub(crate) fn open(
        log: PartitionLog,
        blocking: Blocking,
        state: watch::Sender<CommitState>,
        mut commands: Option<Box<dyn ErasedStateMachine>>,
        requests: Arc<MaintenanceRequests>,
        metrics: Arc<ReplicaMetrics>,
    ) -> io::Result<Self> {
        let file = SnapshotFile::new(log.clone(), blocking);
        let applied = match commands.as_deref_mut() {
            Some(commands) => commands_start_state(&log, &file, commands)?,
            None => start_state(&log)?,
        };
        let applied_watch = watch::Sender::new(applied.clone());
        let mut machine = Self {
            log,
            blocking,
            state,
            applied,
            commands,
            applied_watch,
            requests,
            unsaved_bytes: 0,
            file,
            disk_wait: DiskWait::default(),
            metrics,
        };
        if let Some(commands) = &mut machine.commands {
            commands.publish();
        }
        machine.publish_progress();
        if machine.commands.is_none() && machine.log.has_trimmed_segments() {
            // The last run has ended before it deleted them.
            machine.requests.snapshot.notify_one();
        }
        if machine.applied.manifest.version() > 0 {
            machine.requests.archive.notify_one();
        }
        Ok(machine)
    }

    /// Applies the entries before `index` that were not applied yet. openraft does not pass on all entries: see
    /// `entries_stream` of [`LogReader`](super::log_store::LogReader).
    async fn apply_before(&mut self, index: Index, unpublished: &mut UnpublishedEntries) -> io::Result<()> {
        loop {
            let next = self.applied.next_index();
            if next >= index {
                return Ok(());
            }
            let entries = read_entries(&self.log, self.blocking, next, index, READ_BYTES_MAX).await?;
            if entries.is_empty() {
                return Err(io::Error::other(format!("the log lacks the committed entry {next}")));
            }
            for entry in entries {
                self.apply_next(&entry, None, unpublished)?;
            }
        }
    }

    /// Applies a committed entry, and publishes the state after each [`APPLY_ENTRIES_MAX`] entries.
    fn apply_next(
        &mut self,
        entry: &Entry,
        responder: Option<ApplyResponder<Types>>,
        unpublished: &mut UnpublishedEntries,
    ) -> io::Result<()> {
        self.metrics.committed();
        let outcome = self.apply_entry(entry)?;
        unpublished.answers.extend(responder.map(|responder| (responder, outcome)));
        unpublished.len += 1;
        if unpublished.len == APPLY_ENTRIES_MAX {
            self.publish_and_answer(std::mem::take(unpublished));
        }
        Ok(())
    }

    /// Applies a committed entry. Returns the acknowledgement if it is a batch.
    fn apply_entry(&mut self, entry: &Entry) -> io::Result<Option<Produced>> {
        // Without the producers: the log itself tracks them.
        self.applied.apply(entry, None, 0);
        if let Some(commands) = &mut self.commands {
            commands.apply(entry)?;
        }
        self.unsaved_bytes += entry.body.len() as u64;
        let is_batch = entry.kind == EntryKind::Batch;
        Ok(is_batch.then(|| Produced::appended(entry.base_offset, entry.next_offset(), entry.append_time)))
    }

    /// Publishes the state after the applied entries, and requests the maintenance that is due.
    fn publish(&mut self) {
        if let Some(commands) = &mut self.commands {
            commands.publish();
            if commands.needs_snapshot() {
                self.requests.snapshot.notify_one();
            }
        }
        let log_start_before = self.state.borrow().progress.log_start_offset;
        let version_before = self.applied_watch.borrow().manifest.version();
        self.publish_progress();
        let was_trimmed = self.applied.log_start_offset > log_start_before;
        if was_trimmed {
            self.requests.snapshot.notify_one();
        }
        let version = self.applied.manifest.version();
        if version != version_before || (was_trimmed && version > 0) {
            self.requests.archive.notify_one();
        }
        // With an old manifest, the next start could not read the archive before it has heard from a leader.
        if self.unsaved_bytes >= SAVE_INTERVAL_BYTES || version != version_before {
            self.unsaved_bytes = 0;
            self.requests.save_position.notify_one();
        }
    }

    fn publish_progress(&self) {
        let Some(last) = self.applied.last else { return };
        let next_offset = self.applied.next_offset;
        let last_stable = self.applied.last_stable_offset();
        let log_start = self.applied.log_start_offset;
        self.log.set_committed(last.index);
        self.log.set_tail_start(log_start);
        self.state.send_modify(|state| {
            state.next_index = state.next_index.max(last.index.next());
            state.progress.high_watermark = state.progress.high_watermark.max(next_offset);
            state.progress.last_stable_offset = state.progress.last_stable_offset.max(last_stable);
            state.progress.log_start_offset = state.progress.log_start_offset.max(log_start);
            // Under the same lock, so that a reader who has seen either of them finds the other one as new. A record that
            // has replaced one in the archive must be readable, and so must all below the last stable offset.
            drop(self.applied_watch.send_replace(self.applied.clone()));
        });
    }

    /// Publishes the state after these entries, and answers their proposers.
    fn publish_and_answer(&mut self, entries: UnpublishedEntries) {
        // First, so that acknowledged records can be read.
        self.publish();
        for (responder, outcome) in entries.answers {
            responder.send(outcome);
        }
        self.metrics.applied(entries.len as u64);
    }

    /// Installs another replica's snapshot.
    async fn install(&mut self, snapshot: Bytes) -> io::Result<()> {
        let malformed = || io::Error::other("the snapshot is malformed");
        match &mut self.commands {
            None => self.install_records(EndState::decode(snapshot).ok_or_else(malformed)?).await,
            Some(commands) => {
                let snapshot = CommandSnapshot::decode(snapshot).ok_or_else(malformed)?;
                commands.restore(&snapshot.state)?;
                self.file.install(snapshot.clone()).await?;
                self.applied = snapshot.checkpoint;
                Ok(())
            }
        }
    }

    /// Installs the snapshot of a data partition. If the log contains its last entry, the log needs no change.
    async fn install_records(&mut self, state: EndState) -> io::Result<()> {
        let last = state.last.ok_or_else(|| io::Error::other("the snapshot is of an empty log"))?;
        let log = self.log.clone();
        let found = self.blocking.run(move || log.log_id_at(last.index)).await.map_err(io::Error::other)?;
        record_archive(&self.log, self.blocking, &state).await?;
        if found != Some(last) {
            reset_log(&self.log, state.clone()).await?;
        }
        self.log.set_tail_start(state.next_offset);
        self.applied = without_producers(state);
        Ok(())
    }
}

/// Records on the disk that records before a snapshot may be archived, so that a start does not take them as trimmed.
/// Must precede the deletion of the segments that the snapshot replaces.
pub(super) async fn record_archive(
    log: &PartitionLog,
    blocking: Blocking,
    snapshot: &EndState,
) -> io::Result<()> {
    if snapshot.log_start_offset >= snapshot.next_offset {
        return Ok(());
    }
    let archive = log.archive();
    blocking.run(move || archive.create()).await.map_err(io::Error::other)
}

/// The applied state needs no producers: the log itself tracks them.
fn without_producers(state: EndState) -> EndState {
    EndState { producers: Arc::new(ProducerTable::default()), ..state }
}

/// The state of a replica whose first entry follows `checkpoint`. The entries that have trimmed or archived the records
/// before it come later in the log. Without an archive, they were trimmed, so the log start offset is raised at once.
/// With one, reads of these records fail until those entries are applied.
fn starting_from(log: &PartitionLog, checkpoint: EndState) -> EndState {
    // After an import of files in a store, the directory of the archive may not exist yet.
    if log.archive().exists() || checkpoint.manifest.version() > 0 {
        return checkpoint;
    }
    EndState { log_start_offset: checkpoint.log_start_offset.max(checkpoint.next_offset), ..checkpoint }
}

/// The applied position at a start: the saved one, or the one before the first entry. Never after the end of the log:
/// openraft would try to close such a gap by purging.
fn start_state(log: &PartitionLog) -> io::Result<EndState> {
    if log.end_state().manifest.version() > 0 {
        // If the directory was lost, its files are fetched again.
        log.archive().create().map_err(io::Error::other)?;
    }
    let first = log.checkpoint_at_first_segment().map_err(io::Error::other)?;
    let first = without_producers(starting_from(log, first));
    // The file `snapshot` of a data partition contains the applied position.
    let saved = match log.read_snapshot() {
        Ok(saved) => saved.and_then(EndState::decode),
        // The saved position only saves time: without it, all entries are applied again.
        Err(OpenError::DamagedFile { path, reason }) => {
            tracing::warn!(path = %path.display(), reason, "ignoring the damaged file with the applied position");
            None
        }
        Err(error) => return Err(io::Error::other(error)),
    };
    let Some(saved) = saved else { return Ok(first) };
    let Some(last) = saved.last.filter(|last| Some(*last) > first.last) else { return Ok(first) };
    if log.log_id_at(last.index).map_err(io::Error::other)? != Some(last) {
        // Only durable entries are saved as applied, so this is damage that opening the log could not detect.
        return Err(lost_entries(format!("the log lacks entry {last}, which was applied before")));
    }
    Ok(EndState { log_start_offset: saved.log_start_offset.max(first.log_start_offset), ..saved })
}

/// Like [`start_state`], for a command log: restores its state machine.
fn commands_start_state(
    log: &PartitionLog,
    file: &SnapshotFile,
    commands: &mut dyn ErasedStateMachine,
) -> io::Result<EndState> {
    let Some(snapshot) = file.read()? else {
        let first = log.checkpoint_at_first_segment().map_err(io::Error::other)?;
        return match first.last {
            None => Ok(first),
            Some(last) => Err(lost_entries(format!(
                "the commands up to entry {last} were purged, and the snapshot is missing"
            ))),
        };
    };
    let last = snapshot.last();
    if log.log_id_at(last.index).map_err(io::Error::other)? != Some(last) {
        return Err(lost_entries(format!("the log lacks entry {last}, at which the snapshot ends")));
    }
    commands.restore(&snapshot.state)?;
    Ok(snapshot.checkpoint)
}

/// The error for a log or a snapshot that lacks durable entries.
fn lost_entries(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl RaftStateMachine<Types> for ReplicaStateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftStoredMembership)> {
        Ok((self.applied.last.map(to_raft), stored_membership(&self.applied)?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut unpublished = UnpublishedEntries::default();
        while let Some(item) = entries.next().await {
            let (LogEntry { entry, .. }, responder) = item?;
            self.apply_before(entry.log_id.index, &mut unpublished).await?;
            self.apply_next(&entry, responder, &mut unpublished)?;
        }
        self.publish_and_answer(unpublished);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.requests.snapshots_begun.fetch_add(1, Ordering::Relaxed);
        let log = self.log.clone();
        let blocking = self.blocking;
        match &mut self.commands {
            None => SnapshotBuilder::Records { log, blocking, applied: self.applied.last },
            Some(commands) => SnapshotBuilder::Commands {
                log,
                blocking,
                file: self.file.clone(),
                applied: self.applied.clone(),
                encode_state: commands.snapshot(),
            },
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMetaOf<Types>, snapshot: Bytes) -> io::Result<()> {
        let disk_wait = self.disk_wait.clone();
        disk_wait.run(self.install(snapshot)).await??;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        let Some(commands) = &mut self.commands else {
            let has_built = self.requests.snapshots_begun.load(Ordering::Relaxed) > 0;
            let log = self.log.clone();
            let read = move || {
                if has_built {
                    // The snapshot that was built last. The trimmed entries before it may still exist: openraft keeps
                    // them while a member reads them, and sends this snapshot to the others.
                    log.checkpoint_after_purge()
                } else {
                    // The state before the first entry. At its start, openraft remembers which snapshot exists, and it
                    // purges the log only after it has built a newer one.
                    log.checkpoint_at_first_segment()
                }
            };
            let state = starting_from(&self.log, self.blocking.run(read).await.map_err(io::Error::other)?);
            return if state.last.is_none() { Ok(None) } else { to_snapshot(&state).map(Some) };
        };
        if self.applied.last.is_none() {
            return Ok(None);
        }
        let file = self.file.clone();
        match self.blocking.run(move || file.read()).await {
            Ok(Some(stored)) => return commands_snapshot(&stored).map(Some),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the snapshot: creating a new one"),
        }
        // The file is damaged, but the state in memory is complete. A new member gets that state at once, and the
        // requested snapshot replaces the file.
        self.requests.snapshot.notify_one();
        let checkpoint = self.applied.clone();
        let encode_state = commands.snapshot();
        let create = move || CommandSnapshot { checkpoint, state: encode_state(), replaces_log: false };
        commands_snapshot(&self.blocking.run(create).await).map(Some)
    }
}

/// Builds the snapshot up to which openraft may purge the log.
pub(crate) enum SnapshotBuilder {
    /// For a data partition: the state before the first entry that remains after all trimmed segments are deleted.
    Records { log: PartitionLog, blocking: Blocking, applied: Option<LogId> },
    /// For a command log: the state after the last applied entry.
    Commands {
        log: PartitionLog,
        blocking: Blocking,
        file: SnapshotFile,
        applied: EndState,
        encode_state: StateEncoder,
    },
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        match self {
            Self::Records { log, blocking, applied } => {
                // Once the applied trim is durable, the segment that contains it can be deleted too.
                if let Some(last) = applied {
                    wait_durable(log, *last).await?;
                }
                let log = log.clone();
                let state = blocking.run(move || {
                    log.roll_trimmed();
                    log.checkpoint_after_purge().map(|checkpoint| starting_from(&log, checkpoint))
                });
                to_snapshot(&state.await.map_err(io::Error::other)?)
            }
            Self::Commands { log, blocking, file, applied, encode_state } => {
                // Without an applied entry, there is nothing to save.
                let Some(last) = applied.last else { return to_snapshot(applied) };
                // Other members may have committed entries that are not durable here yet, and a snapshot must not be
                // ahead of its log.
                wait_durable(log, last).await?;
                let file = file.clone();
                let applied = applied.clone();
                let encode_state = Arc::clone(encode_state);
                blocking.run(move || save_commands(&file, applied, encode_state())).await
            }
        }
    }
}

/// Saves a snapshot of a command log, and returns it. If that fails, the previous one remains, and the log keeps the
/// commands since then. openraft ignores the empty snapshot that is returned in that case.
fn save_commands(
    file: &SnapshotFile,
    checkpoint: EndState,
    state: Bytes,
) -> io::Result<SnapshotOf<Types, Bytes>> {
    let size_bytes = state.len();
    if size_bytes <= COMMAND_STATE_BYTES_MAX {
        let snapshot = CommandSnapshot { checkpoint, state, replaces_log: false };
        match file.replace(&snapshot) {
            Ok(()) => return commands_snapshot(&snapshot),
            Err(error) => tracing::warn!(%error, "cannot save a snapshot of the commands"),
        }
    } else {
        let max_bytes = COMMAND_STATE_BYTES_MAX;
        tracing::warn!(
            size_bytes,
            max_bytes,
            "the state is too large for a snapshot: the log keeps all commands"
        );
    }
    to_snapshot(&EndState::default())
}

fn commands_snapshot(snapshot: &CommandSnapshot) -> io::Result<SnapshotOf<Types, Bytes>> {
    Ok(SnapshotOf::<Types, Bytes> { snapshot: snapshot.encode(), ..to_snapshot(&snapshot.checkpoint)? })
}

fn to_snapshot(state: &EndState) -> io::Result<SnapshotOf<Types, Bytes>> {
    let meta = SnapshotMetaOf::<Types> {
        last_log_id: state.last.map(to_raft),
        last_membership: stored_membership(state)?,
    };
    Ok(SnapshotOf::<Types, Bytes> { meta, snapshot: state.encode() })
}

/// The newest membership of the log, as openraft's type.
fn stored_membership(state: &EndState) -> io::Result<RaftStoredMembership> {
    let Some(stored) = &state.membership else { return Ok(RaftStoredMembership::default()) };
    let members = membership::decode(&stored.body)
        .ok_or_else(|| io::Error::other("the membership was written by a newer version"))?;
    Ok(RaftStoredMembership::new(Some(to_raft(stored.log_id)), members))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::create_log;
    use futures::stream;
    use std::time::Duration;
    use varve_env::Env;
    use varve_env::disk::FaultyDisk;
    use varve_types::{BatchBuilder, Compression, Offset, Term, Timestamp};

    const TIME: Timestamp = Timestamp::new(5);

    fn at(index: u64) -> LogId {
        LogId::new(Term::new(1), Index::new(index))
    }

    /// A batch with one record, at the offset `index`.
    fn batch(index: u64) -> Entry {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(TIME, None, Some(b"value"), &[]).unwrap();
        Entry::batch(at(index), TIME, batch.build().unwrap().with_base_offset(Offset::new(index)))
    }

    /// Opens the state machine of a data partition.
    fn open(env: &Env, log: &PartitionLog) -> ReplicaStateMachine {
        let metrics = Arc::new(ReplicaMetrics::new(&env.telemetry, false));
        let state = watch::Sender::new(CommitState::unknown());
        let requests = Arc::default();
        ReplicaStateMachine::open(log.clone(), env.blocking, state, None, requests, metrics).unwrap()
    }

    #[tokio::test]
    async fn entries_that_openraft_does_not_pass_on_are_applied() {
        let (env, _storage, log) = create_log(&FaultyDisk::new(1));
        log.append((0..4).map(batch).collect(), Box::new(|_| {})).unwrap();
        let mut machine = open(&env, &log);
        for (index, is_complete) in [(1, true), (3, true), (5, false)] {
            let last = Ok((LogEntry::stored(batch(index)), None));
            let applied = machine.apply(stream::iter([last])).await;
            assert_eq!(applied.is_ok(), is_complete, "{index}: {applied:?}");
        }
        assert_eq!(machine.state.borrow().progress.high_watermark, Offset::new(4));
    }

    /// openraft keeps trimmed entries while a member reads them, and sends the snapshot to the others.
    #[tokio::test]
    async fn the_last_snapshot_can_be_sent_before_the_log_is_purged() {
        let (env, _storage, log) = create_log(&FaultyDisk::new(1));
        log.append(vec![batch(0)], Box::new(|_| {})).unwrap();
        log.roll();
        let trim = Entry::trim(at(1), TIME, Offset::new(1));
        log.append(vec![trim], Box::new(|_| {})).unwrap();
        let durable = tokio::time::timeout(Duration::from_secs(30), wait_durable(&log, at(1)));
        durable.await.expect("the entries are written").unwrap();
        let mut machine = open(&env, &log);
        let entries = log.entries(Index::new(0), Index::new(2), usize::MAX).unwrap();
        let entries = entries.into_iter().map(|entry| Ok((LogEntry::stored(entry), None)));
        machine.apply(stream::iter(entries)).await.unwrap();
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        assert_eq!(built.meta.last_log_id, Some(to_raft(at(0))));
        let sent = machine.get_current_snapshot().await.unwrap();
        assert_eq!(sent.map(|snapshot| snapshot.meta), Some(built.meta));
    }
}
