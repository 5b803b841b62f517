//! Replication of archive files. The log only carries their names; the members fetch the bytes from each other.
//!
//! Three rules keep each archived record on a majority of the voters:
//!
//! 1. The leader commits a change of the manifest only after a majority has synced its file. The change names the
//!    membership in which they were counted, and has no effect in another one.
//! 2. The voters only change after a majority of the new ones has all files.
//! 3. A replica deletes segments and files only when it has the files that replace them.

use super::commands::wait_durable;
use super::group::{RaftGroup, running};
use super::membership;
use super::messages::{Request, Response};
use super::state_machine::MaintenanceRequests;
use crate::CompactionError;
use bytes::Bytes;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep, timeout};
use varve_archive::{FileEntry, FileHasher, Manifest, ManifestChange};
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
/// How long the leader waits for the other voters once a majority has a new file. They cannot serve reads of its range
/// before they have it.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed attempt to fetch files. It doubles with each one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a replica's work on archive files.
#[derive(Debug, Default)]
pub(crate) struct ArchiveWork {
    /// The file that the leader wants to add to the manifest next.
    offered: Mutex<Option<FileEntry>>,
    /// See [`RaftGroup::files_missing_on`].
    missing_on: Mutex<BTreeMap<NodeId, u32>>,
    /// Changes of the manifest hold this exclusively, and changes of the voters share it. So no file is added between
    /// the check of rule 2 and the change of the voters.
    pub(super) changes: Arc<RwLock<()>>,
    /// The progress of the running pass of compaction, from 0 to 1.
    pub(crate) pass_progress: Mutex<Option<f64>>,
}

/// The voters of a group whose members are not changing.
#[derive(Debug)]
pub(crate) struct StableVoters {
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

    /// The files of the applied manifest that this replica lacks, or that are damaged here.
    pub(crate) fn missing_files(&self) -> Vec<FileEntry> {
        let (manifest, log_start) = self.applied_archive();
        let archive = self.log().archive();
        manifest.files_from(log_start).iter().copied().filter(|file| !archive.has(file)).collect()
    }

    /// Lets the replica fetch the files that it lacks, and delete what they replace.
    pub(crate) fn request_archive_sync(&self) {
        self.maintenance.archive.notify_one();
    }

    /// The voters, unless the members are changing. The manifest does not change meanwhile, so that a new member does
    /// not fetch files that are replaced at once.
    pub(crate) fn stable_voters(&self) -> Option<StableVoters> {
        let stored = self.log().end_state().membership?;
        let members = membership::decode(&stored.body)?;
        let is_stable =
            members.get_joint_config().len() == 1 && members.non_write_voter_ids().next().is_none();
        let nodes = members.voter_ids().map(NodeId::new).collect();
        is_stable.then_some(StableVoters { nodes, membership: stored.log_id.index })
    }

    /// The version of the manifest, if this replica leads, and no change of a former leader or of a cancelled pass can
    /// still be applied.
    pub(crate) fn stable_manifest_version(&self) -> Option<u64> {
        let _no_proposal = self.archive_work.changes.try_read().ok()?;
        let version = self.log().end_state().manifest.version();
        let is_applied =
            self.has_applied_entry_as_leader() && self.applied.borrow().manifest.version() == version;
        is_applied.then_some(version)
    }

    /// Commits a change of the manifest, once a majority of `voters` has its file. This replica leads in `term`, and
    /// has synced the file.
    pub(crate) async fn change_manifest(
        self: &Arc<Self>,
        term: Term,
        voters: &StableVoters,
        change: ManifestChange,
    ) -> Result<(), CompactionError> {
        let change = ManifestChange { membership: voters.membership, ..change };
        let committed = async {
            if let Some(file) = change.file {
                self.offer_file(&voters.nodes, file).await?;
            }
            let turn = Arc::clone(&self.archive_work.changes).write_owned().await;
            let entry = Entry::archive(LogId::default(), Timestamp::default(), &change);
            let group = Arc::clone(self);
            let (sender, outcome) = oneshot::channel();
            // In a task, so that the turn lasts as long as the proposal, even if the caller is cancelled.
            drop(varve_env::spawn_task(async move {
                drop(sender.send(group.commit_entry(term, entry).await));
                drop(turn);
            }));
            outcome.await.ok().and_then(Result::ok).ok_or(CompactionError::Interrupted)
        };
        let size_bytes = change.file.map_or(0, |file| file.size_bytes);
        // A follower shares its rate with its own passes, and with the files of other leaders.
        let time_max = MAJORITY_TIMEOUT + 4 * self.peers().archive_budget().time_for(size_bytes);
        tokio::select! {
            biased;
            () = self.leadership_lost(term) => return Err(CompactionError::Interrupted),
            committed = timeout(time_max, committed) => committed.map_err(|_| CompactionError::NoMajority)??,
        };
        // Only this replica has proposed changes since it planned the pass.
        let has_effect = self.applied.borrow().manifest.version() == change.version + 1;
        if has_effect { Ok(()) } else { Err(CompactionError::Interrupted) }
    }

    /// Lets the voters fetch a new file. Returns when a majority has it, and the others have had some time.
    async fn offer_file(&self, voters: &BTreeSet<NodeId>, file: FileEntry) -> Result<(), CompactionError> {
        let mut majority_since = None;
        loop {
            let answers = self.ask_for_files(voters, &[file]).await;
            if is_majority(&answers) {
                let since = *majority_since.get_or_insert_with(Instant::now);
                if !answers.contains(&Some(1)) || since.elapsed() >= MINORITY_TIMEOUT {
                    return Ok(());
                }
            }
            if self.stable_voters().is_none_or(|stable| stable.nodes != *voters) {
                return Err(CompactionError::Interrupted);
            }
            sleep(HAS_FILES_INTERVAL).await;
        }
    }

    /// Returns once a majority of `nodes` has all files of the manifest at the end of the log.
    pub(super) async fn wait_for_files(&self, nodes: &BTreeSet<NodeId>) {
        let mut pause = HAS_FILES_INTERVAL;
        loop {
            let files = {
                let end = self.log().end_state();
                end.manifest.files_from(end.log_start_offset).to_vec()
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
        let missing = files.iter().filter(|file| !archive.has(file));
        let Some(newest) = missing.clone().max_by_key(|file| file.version) else { return 0 };
        let mut offered = self.archive_work.offered.lock().unwrap_or_else(PoisonError::into_inner);
        if offered.replace(*newest) != Some(*newest) {
            self.request_archive_sync();
        }
        u32::try_from(missing.count()).unwrap_or(u32::MAX)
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
            if let Err(error) = self.delete_replaced().await {
                tracing::warn!(partition = %self.id(), %error, "cannot delete replaced archive files");
                return false;
            }
            // The leader waits for the offered file.
            let mut wanted = self.offered_file().into_iter().chain(self.missing_files());
            let Some(file) = wanted.find(|file| !failed.contains(&file.name)) else {
                return failed.is_empty();
            };
            if !self.fetch_file(file).await {
                failed.insert(file.name);
            }
        }
    }

    /// The offered file, if this replica lacks it and it can still enter the manifest.
    fn offered_file(&self) -> Option<FileEntry> {
        let offered = *self.archive_work.offered.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.applied.borrow().manifest.version();
        offered.filter(|file| file.version >= version && !self.log().archive().has(file))
    }

    /// Deletes the segments and files whose records this replica has in the files of the applied manifest.
    async fn delete_replaced(&self) -> Result<(), ArchiveError> {
        let applied = self.applied.borrow().clone();
        let log = self.log();
        let archive = log.archive();
        let log_start = applied.log_start_offset;
        let manifest = applied.manifest;
        let first_missing = manifest.files_from(log.tail_start()).iter().find(|file| !archive.has(file));
        let tail_start = first_missing.map_or(manifest.end(), |file| file.start);
        let has_work = tail_start > log.tail_start() || archive.has_replaced(&manifest, log_start);
        let Some(last) = applied.last.filter(|_| has_work) else { return Ok(()) };
        // After a crash, the log must still contain the change that names the new files.
        wait_durable(log, last).await.map_err(|_| ArchiveError::Closed)?;
        let delete = move || {
            archive.create()?;
            archive.remove_replaced(&manifest, log_start)
        };
        self.blocking.run(delete).await?;
        // The active segment may take long to be complete, and keeps its archived records on the disk until then.
        let active_start = log.segments().last().map(|segment| segment.base_offset);
        if active_start.is_some_and(|start| start < tail_start) {
            log.roll();
        }
        log.set_tail_start(tail_start);
        self.maintenance.snapshot.notify_one();
        Ok(())
    }

    /// Fetches a file from any other member. Returns whether this replica has it now.
    async fn fetch_file(&self, file: FileEntry) -> bool {
        let _turn = self.peers().archive_budget().fetches.acquire().await;
        let members = self.members();
        let leader = self.leader();
        let others = members.voters.into_iter().chain(members.learners).filter(|node| Some(*node) != leader);
        for node in leader.into_iter().chain(others).filter(|node| *node != self.node()) {
            let partition = self.id();
            match self.fetch_from(node, file).await {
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

    async fn fetch_from(&self, node: NodeId, file: FileEntry) -> Result<(), FetchError> {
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
            self.peers().archive_budget().spend(chunk_bytes, began).await;
        }
        let new_file = new_file.ok_or(FetchError::NotSent)?;
        self.blocking.run(move || new_file.finish(&file)).await.map_err(FetchError::Local)
    }

    /// Reads the files of the manifest, and compares each with its name. Damaged ones are fetched again.
    pub(crate) async fn verify_archive(&self) {
        let (manifest, log_start) = self.applied_archive();
        let archive = self.log().archive();
        for file in manifest.files_from(log_start).iter().filter(|file| archive.has(file)) {
            // A failed read has marked the file, if it is damaged. It may also have been replaced meanwhile.
            if self.matches_its_name(*file).await.is_ok_and(|matches| !matches) {
                archive.mark_damaged(file, "the file does not match its checksum");
            }
            if !archive.has(file) {
                self.request_archive_sync();
            }
        }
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
