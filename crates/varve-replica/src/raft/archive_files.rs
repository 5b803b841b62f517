//! Replication of archive files. The log only carries their names; the members fetch the bytes from each other.
//!
//! Three rules keep the records of local files on a majority of the voters:
//!
//! 1. The leader commits a change of the manifest only after a majority has synced its file. The change names the
//!    membership in which they were counted, and has no effect in another one.
//! 2. The voters only change after a majority of the new ones has all files.
//! 3. A replica deletes segments and files only when it has the files that replace them, and no lease keeps them.
//!
//! A file in an object store counts as present on all members. The leader has read it back before it proposed it.

use super::archive_budget::Priority;
use super::commands::wait_durable;
use super::group::{RaftGroup, running};
use super::leases::Leases;
use super::membership;
use super::messages::{Request, Response};
use super::state_machine::MaintenanceRequests;
use crate::ArchiveWorkError;
use crate::compaction::PendingErasure;
use bytes::Bytes;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep, timeout};
use varve_archive::{ArchivedLog, FileEntry, FileHasher, Manifest, ManifestChange};
use varve_storage::{ArchiveError, Entry, LogId};
use varve_types::{Index, NodeId, Offset, Term, Timestamp};

/// Bytes of a file in one response.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Longest time for the answer to one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for a member to answer whether it has files. It needs no disk for that.
const HAS_FILES_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before the members are asked again whether they have files.
const HAS_FILES_INTERVAL: Duration = Duration::from_millis(50);
/// How long a majority may take to fetch a new file, besides the time that the rate limit requires.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a majority may take to link the files of an import.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the leader waits for the other voters once a majority has a new file. They cannot serve reads of its range
/// before they have it.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed attempt to fetch files. It doubles with each one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a replica's work on archive files.
#[derive(Debug, Default)]
pub(crate) struct ArchiveWork {
    /// The files that the leader has last asked for, and that were missing here.
    offered: Mutex<Vec<FileEntry>>,
    /// See [`RaftGroup::files_missing_on`].
    missing_on: Mutex<BTreeMap<NodeId, u32>>,
    /// Changes of the manifest hold this exclusively, and changes of the voters share it. So no file is added between
    /// the check of rule 2 and the change of the voters.
    pub(super) changes: Arc<RwLock<()>>,
    /// The progress of the running pass of compaction, from 0 to 1.
    pub(crate) pass_progress: Mutex<Option<f64>>,
    /// The deleted records that are still on the disks, as far as this replica has seen them as the leader.
    pub(crate) pending_erasure: Mutex<Option<PendingErasure>>,
    /// When this replica has last moved a file to the cluster's store.
    pub(crate) last_upload: Mutex<Option<Instant>>,
    /// The end of the last file that could not be read for a move. The files after it have their turn first.
    pub(crate) failed_move_end: Mutex<Option<Offset>>,
    /// Held by the one operation that may propose changes of the manifest.
    builder: tokio::sync::Mutex<()>,
    pub(crate) leases: Leases,
}

impl ArchiveWork {
    /// Waits until no change of the manifest is being built or proposed here. None begins until the result is dropped.
    pub(crate) async fn wait_for_changes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let builder = self.builder.lock().await;
        drop(self.changes.read().await);
        builder
    }
}

/// The term and the voters under which a leader changes the manifest.
#[derive(Debug)]
pub(crate) struct ManifestTurn {
    pub(crate) term: Term,
    voters: StableVoters,
}

/// The voters of a group whose members are not changing.
#[derive(Debug, PartialEq, Eq)]
struct StableVoters {
    nodes: BTreeSet<NodeId>,
    /// The entry that names them.
    membership: Index,
}

/// Why a file was not fetched from a member.
enum FetchError {
    /// The member has not sent the file.
    NotSent,
    Local(ArchiveError),
}

impl RaftGroup {
    /// The applied manifest, and the log start that belongs to it.
    pub(crate) fn applied_archive(&self) -> (Arc<Manifest>, Offset) {
        let applied = self.applied.borrow();
        (Arc::clone(&applied.manifest), applied.log_start_offset)
    }

    /// The offset from which records are read from the tail.
    pub(crate) fn archive_end(&self) -> Offset {
        self.applied.borrow().manifest.end()
    }

    /// The local files of the applied manifest that this replica lacks, or that are damaged here.
    pub(crate) fn missing_files(&self) -> Vec<FileEntry> {
        let (manifest, log_start) = self.applied_archive();
        let archive = self.log().archive();
        local_files(&manifest, log_start).filter(|file| !archive.has(file)).collect()
    }

    /// Lets the replica fetch the files that it lacks, and delete what they replace.
    pub(crate) fn request_archive_sync(&self) {
        self.maintenance.archive.notify_one();
    }

    /// The voters, unless the members are changing. The manifest does not change meanwhile, so that a new member does
    /// not fetch files that are replaced at once.
    fn stable_voters(&self) -> Option<StableVoters> {
        let stored = self.log().end_state().membership?;
        let members = membership::decode(&stored.body)?;
        let is_stable =
            members.get_joint_config().len() == 1 && members.non_write_voter_ids().next().is_none();
        let nodes = members.voter_ids().map(NodeId::new).collect();
        is_stable.then_some(StableVoters { nodes, membership: stored.log_id.index })
    }

    /// The version of the manifest, if this replica leads, and no change of a former leader or of a cancelled pass can
    /// still be applied.
    fn stable_manifest_version(&self) -> Option<u64> {
        let _no_proposal = self.archive_work.changes.try_read().ok()?;
        let version = self.log().end_state().manifest.version();
        let is_applied =
            self.has_applied_entry_as_leader() && self.applied.borrow().manifest.version() == version;
        is_applied.then_some(version)
    }

    /// Returns the term in which this replica leads, once it has applied everything that was committed before.
    pub(crate) async fn confirm_leadership(&self) -> Result<Term, ArchiveWorkError> {
        let not_leader = || ArchiveWorkError::NotLeader { leader: self.leader() };
        let term = self.leading().ok_or_else(not_leader)?;
        let confirmed = self.barrier().await;
        if confirmed.is_ok() && self.leading() == Some(term) { Ok(term) } else { Err(not_leader()) }
    }

    /// Runs work that changes the manifest, as long as this replica leads. Returns `None` if it has no
    /// [turn](Self::begin_manifest_changes), and [`ArchiveWorkError::Busy`] while other such work runs.
    pub(crate) async fn in_background<T, Work: Future<Output = Result<Option<T>, ArchiveWorkError>>>(
        self: &Arc<Self>,
        work: impl FnOnce(ManifestTurn) -> Work,
    ) -> Result<Option<T>, ArchiveWorkError> {
        let Ok(_builder) = self.archive_work.builder.try_lock() else { return Err(ArchiveWorkError::Busy) };
        let Some(turn) = self.begin_manifest_changes().await? else { return Ok(None) };
        let term = turn.term;
        tokio::select! {
            biased;
            () = self.leadership_lost(term) => Err(ArchiveWorkError::Interrupted),
            result = work(turn) => result,
        }
    }

    /// Returns `None` unless this replica leads, and neither the members nor the manifest are changing.
    pub(crate) async fn begin_manifest_changes(
        self: &Arc<Self>,
    ) -> Result<Option<ManifestTurn>, ArchiveWorkError> {
        let (Some(term), Some(voters)) = (self.leading(), self.stable_voters()) else { return Ok(None) };
        let Some(version) = self.stable_manifest_version() else { return Ok(None) };
        let turn = ManifestTurn { term, voters };
        if self.log().archive().has_unlisted(version) {
            // A change was abandoned. All replicas delete its file once the manifest has another version.
            self.change_manifest(&turn, ManifestChange::empty(version)).await?;
        }
        Ok(Some(turn))
    }

    /// Commits a change of the manifest, once a majority of the voters has its file. This replica has synced the file,
    /// or read it back from its store.
    pub(crate) async fn change_manifest(
        self: &Arc<Self>,
        turn: &ManifestTurn,
        change: ManifestChange,
    ) -> Result<(), ArchiveWorkError> {
        let change = ManifestChange { membership: turn.voters.membership, ..change };
        let entry = Entry::archive(LogId::default(), Timestamp::default(), &change);
        let size_bytes = change.file.map_or(0, |file| file.size_bytes);
        // A follower shares its rate with its own passes, and with the files of other leaders.
        let time_max = MAJORITY_TIMEOUT + 4 * self.peers().archive_budget().time_for(size_bytes);
        self.commit_with_files(turn, entry, change.file.as_slice(), time_max).await?;
        // Only this replica has proposed changes since it began its turn.
        let has_effect = self.applied.borrow().manifest.version() == change.version + 1;
        if has_effect { Ok(()) } else { Err(ArchiveWorkError::Interrupted) }
    }

    /// Commits the import of a log, once a majority of the voters has its local files. This replica leads in `term`.
    pub(crate) async fn commit_import(
        self: &Arc<Self>,
        term: Term,
        log: &ArchivedLog,
    ) -> Result<(), ArchiveWorkError> {
        let turn = ManifestTurn { term, voters: self.stable_voters().ok_or(ArchiveWorkError::Interrupted)? };
        self.commit_with_files(&turn, Entry::import(LogId::default(), log), log.files(), IMPORT_TIMEOUT).await
    }

    /// Commits an entry that names files, by rule 1.
    async fn commit_with_files(
        self: &Arc<Self>,
        turn: &ManifestTurn,
        entry: Entry,
        files: &[FileEntry],
        time_max: Duration,
    ) -> Result<(), ArchiveWorkError> {
        let term = turn.term;
        let committed = async {
            let files: Vec<_> = files.iter().copied().filter(FileEntry::is_local).collect();
            if !files.is_empty() {
                self.offer_files(&turn.voters, &files).await?;
            }
            let exclusive = Arc::clone(&self.archive_work.changes).write_owned().await;
            self.check_voters(&turn.voters)?;
            let group = Arc::clone(self);
            let (sender, outcome) = oneshot::channel();
            // In a task, so that the lock is held as long as the proposal, even if the caller is cancelled.
            drop(varve_env::spawn_task(async move {
                drop(sender.send(group.commit_entry(term, entry).await));
                drop(exclusive);
            }));
            outcome.await.ok().and_then(Result::ok).map(drop).ok_or(ArchiveWorkError::Interrupted)
        };
        tokio::select! {
            biased;
            () = self.leadership_lost(term) => Err(ArchiveWorkError::Interrupted),
            committed = timeout(time_max, committed) => committed.map_err(|_| ArchiveWorkError::NoMajority)?,
        }
    }

    fn check_voters(&self, voters: &StableVoters) -> Result<(), ArchiveWorkError> {
        if self.stable_voters().as_ref() == Some(voters) {
            Ok(())
        } else {
            Err(ArchiveWorkError::Interrupted)
        }
    }

    /// Lets the voters fetch new files. Returns when a majority has them, and the others have had some time.
    async fn offer_files(&self, voters: &StableVoters, files: &[FileEntry]) -> Result<(), ArchiveWorkError> {
        let mut majority_since = None;
        loop {
            let answers = self.ask_for_files(&voters.nodes, files).await;
            if is_majority(&answers) {
                let since = *majority_since.get_or_insert_with(Instant::now);
                let is_fetching = answers.iter().any(|missing| *missing > Some(0));
                if !is_fetching || since.elapsed() >= MINORITY_TIMEOUT {
                    return Ok(());
                }
            }
            self.check_voters(voters)?;
            sleep(HAS_FILES_INTERVAL).await;
        }
    }

    /// Returns once a majority of `nodes` has all local files of the manifest at the end of the log.
    pub(super) async fn wait_for_files(&self, nodes: &BTreeSet<NodeId>) {
        let mut pause = HAS_FILES_INTERVAL;
        loop {
            let files: Vec<_> = {
                let end = self.log().end_state();
                local_files(&end.manifest, end.log_start_offset).collect()
            };
            if files.is_empty() {
                return;
            }
            let answers = self.ask_for_files(nodes, &files).await;
            if is_majority(&answers) {
                self.files_missing_on().retain(|node, _| !nodes.contains(node));
                return;
            }
            let missing = nodes.iter().zip(answers).filter_map(|(node, missing)| Some((*node, missing?)));
            self.files_missing_on().extend(missing);
            sleep(pause).await;
            pause = HAS_FILES_TIMEOUT.min(2 * pause);
        }
    }

    /// For each member that a change of the voters waits for, the number of files that it lacks.
    pub(crate) fn files_missing_on(&self) -> MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.archive_work.missing_on.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For each node, how many of these files it has not synced; `None` if it does not answer.
    async fn ask_for_files(&self, nodes: &BTreeSet<NodeId>, files: &[FileEntry]) -> Vec<Option<u32>> {
        let ask = |node: NodeId| async move {
            if node == self.node() {
                return Some(self.count_missing(files));
            }
            match timeout(HAS_FILES_TIMEOUT, self.call(node, Request::HasFiles(files.to_vec()))).await {
                Ok(Ok(Response::MissingFiles(count))) => Some(count),
                _ => None,
            }
        };
        join_all(nodes.iter().copied().map(ask)).await
    }

    /// How many of these files this replica has not synced. It begins to fetch them.
    pub(super) fn count_missing(&self, files: &[FileEntry]) -> u32 {
        let archive = self.log().archive();
        let missing: Vec<_> = files.iter().copied().filter(|file| !archive.has(file)).collect();
        let count = u32::try_from(missing.len()).unwrap_or(u32::MAX);
        let mut offered = self.archive_work.offered.lock().unwrap_or_else(PoisonError::into_inner);
        if count > 0 && *offered != missing {
            *offered = missing;
            self.request_archive_sync();
        }
        count
    }

    /// A part of a file for another member; empty if this replica has no intact copy.
    pub(super) async fn file_chunk(&self, file: FileEntry, position: u64) -> Bytes {
        let archive = self.log().archive();
        if !archive.has(&file) {
            return Bytes::new();
        }
        let read = self.blocking.run(move || archive.read_bytes(&file, position, CHUNK_BYTES)).await;
        read.inspect_err(|_| self.request_archive_sync()).unwrap_or_default()
    }

    /// Fetches the files that this replica lacks, and deletes what they replace. Returns whether all of that is done.
    async fn sync_archive(&self) -> bool {
        let mut failed = BTreeSet::new();
        loop {
            let is_deleted = match self.delete_replaced().await {
                Ok(is_deleted) => is_deleted,
                Err(error) => {
                    tracing::warn!(partition = %self.id(), %error, "cannot delete replaced archive files");
                    return false;
                }
            };
            // The leader waits for the offered files.
            let mut wanted = self.offered_files().into_iter().chain(self.missing_files());
            let Some(file) = wanted.find(|file| !failed.contains(&file.name)) else {
                return failed.is_empty() && is_deleted;
            };
            if !self.fetch_file(file).await {
                failed.insert(file.name);
            }
        }
    }

    /// The offered files that this replica lacks, and that can still enter the manifest.
    fn offered_files(&self) -> Vec<FileEntry> {
        let version = self.applied.borrow().manifest.version();
        let mut offered = self.archive_work.offered.lock().unwrap_or_else(PoisonError::into_inner).clone();
        offered.retain(|file| file.version >= version && !self.log().archive().has(file));
        offered
    }

    /// Deletes the segments and files whose records this replica has in the files of the applied manifest. Returns
    /// false if a lease may have kept some. The next attempt then also notices if the lease has expired.
    async fn delete_replaced(&self) -> Result<bool, ArchiveError> {
        let applied = self.applied.borrow().clone();
        let log = self.log();
        let archive = log.archive();
        let log_start = applied.log_start_offset;
        let manifest = applied.manifest;
        let first_missing = local_files(&manifest, log.tail_start()).find(|file| !archive.has(file));
        let tail_start = first_missing.map_or(manifest.end(), |file| file.start);
        let lacks_directory = manifest.version() > 0 && !archive.exists();
        let leased = self.archive_work.leases.oldest_kept();
        let is_complete = leased.is_none();
        // The files of later manifests stay too.
        let older =
            leased.filter(|(kept, start)| kept.version() <= manifest.version() && *start <= log_start);
        let (kept, kept_start) = older.unwrap_or((manifest, log_start));
        let has_work =
            lacks_directory || tail_start > log.tail_start() || archive.has_replaced(&kept, kept_start);
        let Some(last) = applied.last.filter(|_| has_work) else { return Ok(is_complete) };
        // After a crash, the log must still contain the change that names the new files.
        wait_durable(log, last).await.map_err(|_| ArchiveError::Closed)?;
        let delete = move || {
            archive.create()?;
            archive.remove_replaced(&kept, kept_start)
        };
        self.blocking.run(delete).await?;
        // The active segment may take long to be complete, and keeps its archived records on the disk until then.
        let active_start = log.segments().last().map(|segment| segment.base_offset);
        if active_start.is_some_and(|start| start < tail_start) {
            log.roll();
        }
        log.set_tail_start(tail_start);
        self.maintenance.snapshot.notify_one();
        Ok(is_complete)
    }

    /// Links a file from another partition on this node, or fetches it from any other member. Returns whether this
    /// replica has it now.
    async fn fetch_file(&self, file: FileEntry) -> bool {
        let archive = self.log().archive();
        if self.blocking.run(move || archive.link(&file)).await.unwrap_or(false) {
            return true;
        }
        // A file that is only offered replaces records which this replica still has.
        let is_listed = self.applied.borrow().manifest.files_from(file.start).first() == Some(&file);
        let priority = if is_listed { Priority::Repair } else { Priority::Background };
        let _turn = self.peers().archive_budget().fetches(priority).acquire().await;
        let members = self.members();
        let leader = self.leader();
        let others = members.voters.into_iter().chain(members.learners).filter(|node| Some(*node) != leader);
        for node in leader.into_iter().chain(others).filter(|node| *node != self.node()) {
            let partition = self.id();
            match self.fetch_from(node, file, priority).await {
                Ok(()) => return true,
                Err(FetchError::NotSent) => {}
                Err(FetchError::Local(ArchiveError::Damaged(_))) => {
                    tracing::warn!(%partition, %node, file = %file.name, "another node has sent a damaged archive file");
                }
                Err(FetchError::Local(error)) => {
                    tracing::warn!(%partition, file = %file.name, %error, "cannot store an archive file");
                    return false;
                }
            }
        }
        false
    }

    async fn fetch_from(&self, node: NodeId, file: FileEntry, priority: Priority) -> Result<(), FetchError> {
        // The file is only created when the first bytes have arrived.
        let mut new_file = None;
        let mut position = 0;
        while position < file.size_bytes {
            let began = Instant::now();
            let answer =
                timeout(REQUEST_TIMEOUT, self.call(node, Request::FileChunk { file, position })).await;
            let chunk = match answer {
                Ok(Ok(Response::FileChunk(chunk))) if !chunk.is_empty() => chunk,
                _ => return Err(FetchError::NotSent),
            };
            let chunk_bytes = chunk.len() as u64;
            let archive = self.log().archive();
            let write = move || {
                let mut new_file = new_file.map_or_else(|| archive.new_file(), Ok)?;
                new_file.write(&chunk).map(|()| Some(new_file))
            };
            new_file = self.blocking.run(write).await.map_err(FetchError::Local)?;
            position += chunk_bytes;
            self.peers().archive_budget().spend_with(priority, chunk_bytes, began).await;
        }
        let new_file = new_file.ok_or(FetchError::NotSent)?;
        self.blocking.run(move || new_file.finish(&file)).await.map_err(FetchError::Local)
    }

    /// Reads the files of the manifest, and compares each with its name. Damaged ones are fetched again.
    pub(crate) async fn verify_archive(&self) -> Result<(), ArchiveError> {
        let (manifest, log_start) = self.applied_archive();
        let archive = self.log().archive();
        let mut result = Ok(());
        for file in manifest.files_from(log_start).iter().filter(|file| archive.has(file)) {
            match self.matches_its_name(*file).await {
                Ok(false) => archive.mark_damaged(file, "the file does not match its checksum"),
                Err(error @ ArchiveError::File(_)) => result = Err(error),
                // A failed read has marked the file, if it is damaged. It may also have been replaced meanwhile.
                Ok(true) | Err(_) => {}
            }
            if !archive.has(file) {
                self.request_archive_sync();
            }
        }
        result
    }

    async fn matches_its_name(&self, file: FileEntry) -> Result<bool, ArchiveError> {
        let mut hasher = FileHasher::default();
        for position in (0..file.size_bytes).step_by(CHUNK_BYTES) {
            let began = Instant::now();
            let archive = self.log().archive();
            let read = move || {
                let chunk = archive.read_bytes(&file, position, CHUNK_BYTES)?;
                hasher.update(&chunk);
                Ok::<_, ArchiveError>((hasher, chunk.len() as u64))
            };
            let chunk_bytes;
            (hasher, chunk_bytes) = self.blocking.run(read).await?;
            self.peers().archive_budget().spend(chunk_bytes, began).await;
        }
        Ok(hasher.finish() == file.name)
    }

    /// Returns once the replica has stopped.
    async fn stopped(&self) {
        // Cannot fail, because this struct owns the sender.
        drop(self.leadership().wait_for(|_| self.has_stopped()).await);
    }
}

/// The files from `offset` on that the replicas keep on their disks.
fn local_files(manifest: &Manifest, offset: Offset) -> impl Iterator<Item = FileEntry> {
    manifest.files_from(offset).iter().copied().filter(FileEntry::is_local)
}

fn is_majority(answers: &[Option<u32>]) -> bool {
    answers.iter().filter(|answer| **answer == Some(0)).count() * 2 > answers.len()
}

/// Keeps the files of a replica in line with its manifest, until it stops. Only replicas with an archive have this task.
pub(super) async fn run_archive_sync(group: Weak<RaftGroup>, requests: Arc<MaintenanceRequests>) {
    let Some(mut leadership) = group.upgrade().map(|group| group.leadership()) else { return };
    let mut pause = RETRY_PAUSE_MIN;
    while let Some(group) = running(&group) {
        let is_done = tokio::select! {
            biased;
            () = group.stopped() => return,
            is_done = group.sync_archive() => is_done,
        };
        let mut next_pause = if is_done { RETRY_PAUSE_MIN } else { RETRY_PAUSE_MAX.min(2 * pause) };
        if next_pause == RETRY_PAUSE_MAX
            && pause < RETRY_PAUSE_MAX
            && let Some(FileEntry { start, end, .. }) = group.missing_files().first()
        {
            let partition = group.id();
            tracing::error!(%partition, %start, %end, "cannot fetch an archive file: start the other replicas; if none has it, see docs/compaction.md");
        }
        // The pause must not keep the group alive.
        drop(group);
        tokio::select! {
            biased;
            () = requests.archive.notified() => next_pause = RETRY_PAUSE_MIN,
            // Fails when the group is dropped, which owns the sender.
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(pause), if !is_done => {}
        }
        pause = next_pause;
    }
}
