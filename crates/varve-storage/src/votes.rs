//! [`VoteStore`]: the durable votes of all groups.
//!
//! The vote file is a small log: the header block of a segment, one frame with the votes of all groups, and one frame
//! for each set of changes that were saved together. Deleted votes are changes too. Torn writes and damage are
//! distinguished as in segments. The file is rewritten when it has grown, and at a start that finds votes which are not
//! confirmed as durable.

use crate::atomic_file::{create_or_replace, sync_parent, temporary_path, write_temporary};
use crate::frame::{FrameHeader, FrameKind, Salt, padding};
use crate::scan::{Expected, read_frame, scan};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderFault};
use crate::shared::Shared;
use crate::window::Window;
use crate::{AppendError, FileError, OpenError, StopReason};
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread::{self, ThreadId};
use varve_env::disk::{Disk, DiskFile, OpenMode};
use varve_types::{Index, NodeId, Offset, PartitionId, Term, Timestamp};

/// The file is rewritten when it exceeds this size and has doubled since it was last written.
const COMPACT_BYTES: u64 = 1024 * 1024;
/// Zeros at the end of a new file, so that votes overwrite allocated blocks.
const SPARE_BYTES: usize = 64 * 1024;
/// Maximum number of queued votes: more than one for each group that a node can have.
const WAITING_MAX: usize = 64 * 1024;
const VOTE_BYTES: usize = 8 + 8 + 8 + 8;
const HAS_CANDIDATE: u64 = 1;
const COMMITTED: u64 = 2;
const DELETED: u64 = 4;

/// A node's vote in a Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The highest known term.
    pub term: Term,
    /// The candidate that this node has voted for in that term.
    pub voted_for: Option<NodeId>,
    /// Whether the candidate has won the election.
    pub committed: bool,
}

/// Called when a vote is durable, or its durability is unknown after a failure.
pub type VoteDone = Box<dyn FnOnce(Result<(), AppendError>) + Send>;

/// The votes of all groups in a data directory, stored in one file. Cheap to clone.
#[derive(Clone)]
pub struct VoteStore(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    path: PathBuf,
    queue: Mutex<Queue>,
    durable: Mutex<BTreeMap<PartitionId, Vote>>,
    writer: Mutex<VoteFile>,
}

/// A queued vote. `None` deletes the group's vote.
type QueuedVote = (PartitionId, Option<Vote>, VoteDone);
/// The newest queued change of each group.
type Changes = BTreeMap<PartitionId, Option<Vote>>;

#[derive(Default)]
struct Queue {
    waiting: Vec<QueuedVote>,
    waker: Option<Waker>,
    stopped: Option<StopReason>,
    thread: Option<ThreadId>,
}

struct VoteFile {
    file: Arc<dyn DiskFile>,
    salt: Salt,
    position: u64,
    next_index: Index,
    compact_at: u64,
}

impl VoteStore {
    /// The durable vote of a group; `None` if it has none.
    #[must_use]
    pub fn get(&self, group: PartitionId) -> Option<Vote> {
        lock(&self.0.durable).get(&group).copied()
    }

    /// The groups that have a durable vote.
    #[must_use]
    pub fn groups(&self) -> Vec<PartitionId> {
        lock(&self.0.durable).keys().copied().collect()
    }

    /// Makes a vote durable, then calls `done`. Concurrent calls share a sync. Does not block.
    pub fn save(&self, group: PartitionId, vote: Vote, done: VoteDone) {
        self.push(group, Some(vote), done);
    }

    /// Durably deletes a group's vote, then calls `done`. Only for a group that this node will never join again.
    pub fn delete(&self, group: PartitionId, done: VoteDone) {
        self.push(group, None, done);
    }

    /// Creates the file of a new data directory.
    pub(crate) fn create(shared: &Shared, path: &Path) -> Result<(), OpenError> {
        write_file(shared, path, &BTreeMap::new())?;
        Ok(())
    }

    /// Opens the file. Rewrites it if necessary.
    pub(crate) fn open(shared: Arc<Shared>, path: PathBuf) -> Result<Self, OpenError> {
        let found = VoteFileContent::read(&*shared.disk, &path)?;
        let (votes, file) = found.into_file(&shared, &path)?;
        let inner = Inner {
            shared,
            path,
            queue: Mutex::default(),
            durable: Mutex::new(votes),
            writer: Mutex::new(file),
        };
        Ok(Self(Arc::new(inner)))
    }

    /// Writes queued votes until the store is closed.
    pub(crate) async fn run(self) {
        lock(&self.0.queue).thread = Some(thread::current().id());
        while self.wait().await {
            self.write_all();
        }
    }

    /// Writes all queued votes on the current thread.
    pub(crate) fn write_all(&self) {
        let mut writer = lock(&self.0.writer);
        let waiting = std::mem::take(&mut lock(&self.0.queue).waiting);
        if waiting.is_empty() {
            return;
        }
        let changes: Changes = waiting.iter().map(|(group, vote, _)| (*group, *vote)).collect();
        let stopped = lock(&self.0.queue).stopped.clone();
        let result = match stopped.filter(StopReason::is_failure) {
            Some(reason) => Err(AppendError::Stopped(reason)),
            None => {
                self.write(&mut writer, &changes).map_err(|error| AppendError::Stopped(self.fail(&error)))
            }
        };
        if result.is_ok() {
            apply(&mut lock(&self.0.durable), &changes);
        }
        for (_, _, done) in waiting {
            done(result.clone());
        }
        if result.is_ok() {
            self.write_marker(&mut writer);
        }
    }

    /// Rejects further votes.
    pub(crate) fn close(&self) {
        let waker = {
            let mut queue = lock(&self.0.queue);
            queue.stopped.get_or_insert(StopReason::Closed);
            queue.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(crate) fn is_own_thread(&self) -> bool {
        lock(&self.0.queue).thread == Some(thread::current().id())
    }

    fn push(&self, group: PartitionId, vote: Option<Vote>, done: VoteDone) {
        let mut queue = lock(&self.0.queue);
        if let Some(reason) = queue.stopped.clone() {
            drop(queue);
            return done(Err(AppendError::Stopped(reason)));
        }
        if queue.waiting.len() >= WAITING_MAX {
            drop(queue);
            return done(Err(AppendError::QueueFull));
        }
        queue.waiting.push((group, vote, done));
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn wait(&self) -> bool {
        poll_fn(|context| {
            let mut queue = lock(&self.0.queue);
            if !queue.waiting.is_empty() {
                return Poll::Ready(true);
            }
            if queue.stopped.is_some() {
                return Poll::Ready(false);
            }
            queue.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    fn write(&self, writer: &mut VoteFile, changes: &Changes) -> Result<(), FileError> {
        if writer.position >= writer.compact_at {
            let mut votes = lock(&self.0.durable).clone();
            apply(&mut votes, changes);
            *writer = write_file(&self.0.shared, &self.0.path, &votes)?;
            return Ok(());
        }
        let next = writer.next_index;
        let changes = changes.iter().map(|(group, vote)| (*group, *vote));
        let frame = encode_frame(writer.salt, FrameKind::Votes, next, next, changes);
        let failed = |action, error| FileError::new(action, &self.0.path, error);
        let slices = &mut [IoSlice::new(&frame)];
        writer.file.write_all_at(slices, writer.position).map_err(|e| failed("write", e))?;
        writer.file.sync_data().map_err(|e| failed("sync", e))?;
        writer.position += frame.len() as u64;
        writer.next_index = writer.next_index.next();
        Ok(())
    }

    /// Writes a marker which confirms that the last vote is durable, so that later damage to it is not taken for a torn
    /// write. Not synced; the next vote overwrites it.
    fn write_marker(&self, writer: &mut VoteFile) {
        let next = writer.next_index;
        let frame = encode_frame(writer.salt, FrameKind::Marker, next, next, []);
        if let Err(error) = writer.file.write_all_at(&mut [IoSlice::new(&frame)], writer.position) {
            tracing::warn!(%error, "cannot mark the last vote as durable");
        }
    }

    fn fail(&self, error: &FileError) -> StopReason {
        let reason = self.0.shared.fail(error);
        lock(&self.0.queue).stopped = Some(reason.clone());
        reason
    }
}

impl fmt::Debug for VoteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VoteStore").field("path", &self.0.path).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn apply(votes: &mut BTreeMap<PartitionId, Vote>, changes: &Changes) {
    for (group, vote) in changes {
        match vote {
            Some(vote) => drop(votes.insert(*group, *vote)),
            None => drop(votes.remove(group)),
        }
    }
}

/// Durably replaces the file by a new one with all votes.
fn write_file(
    shared: &Shared,
    path: &Path,
    votes: &BTreeMap<PartitionId, Vote>,
) -> Result<VoteFile, FileError> {
    let temporary = temporary_path(path);
    let header = header(shared.entropy.next_u64());
    let salt = Salt::new(header.incarnation);
    let next = Index::new(1);
    let mut content = header.encode().to_vec();
    let all = votes.iter().map(|(group, vote)| (*group, Some(*vote)));
    content.extend(encode_frame(salt, FrameKind::Votes, Index::new(0), Index::new(0), all));
    let position = content.len() as u64;
    // All votes are durable when the file gets its name, so the marker is correct.
    content.extend(encode_frame(salt, FrameKind::Marker, next, next, []));
    content.resize(content.len() + SPARE_BYTES, 0);
    let file = create_or_replace(&*shared.disk, &temporary);
    let file = file.map_err(|e| FileError::new("create", &temporary, e))?;
    write_temporary(&*shared.disk, &temporary, &*file, &mut [IoSlice::new(&content)])?;
    shared.disk.rename(&temporary, path).map_err(|e| FileError::new("rename into place", path, e))?;
    sync_parent(&*shared.disk, path)?;
    Ok(VoteFile { file, salt, position, next_index: next, compact_at: COMPACT_BYTES.max(position * 2) })
}

/// Reads the votes in a file. Changes nothing.
pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Result<BTreeMap<PartitionId, Vote>, OpenError> {
    VoteFileContent::read(disk, path).map(|found| found.votes)
}

/// The content of a vote file.
struct VoteFileContent {
    votes: BTreeMap<PartitionId, Vote>,
    salt: Salt,
    /// Position after the last vote.
    end: u64,
    next_index: Index,
    len_bytes: u64,
    /// Whether a marker at the end confirms that all votes are durable.
    has_marker: bool,
}

impl VoteFileContent {
    /// Reads the file. Changes nothing.
    fn read(disk: &dyn Disk, path: &Path) -> Result<Self, OpenError> {
        let damaged = |reason| OpenError::DamagedFile { path: path.to_path_buf(), reason };
        let failed = |e| FileError::new("read", path, e);
        let file = disk.open(path, OpenMode::Read).map_err(failed)?;
        let len_bytes = file.len_bytes().map_err(failed)?;
        let mut window = Window::new(&*file, len_bytes);
        let block =
            window.get(0, SEGMENT_HEADER_BYTES).map_err(failed)?.ok_or(damaged("the file is cut short"))?;
        let block = block[..].try_into().expect("the window returns the requested length");
        let header = match SegmentHeader::decode(block) {
            Ok(header) => header,
            Err(SegmentHeaderFault::Damaged(_)) => {
                return Err(damaged("the header of the file is invalid"));
            }
            Err(SegmentHeaderFault::Newer(found)) => {
                return Err(OpenError::Newer { path: path.to_path_buf(), found });
            }
        };
        let salt = Salt::new(header.incarnation);
        let mut votes = BTreeMap::new();
        let mut is_valid = true;
        let mut next_index = Index::new(0);
        let mut visit = |frame: &FrameHeader, _: u64, body: &Bytes| {
            is_valid &= decode(body.clone(), &mut votes);
            next_index = frame.index.next();
        };
        let expected = Expected { index: Index::new(0), term: Term::new(0), base_offset: Offset::new(0) };
        let scanned = scan(&mut window, salt, header.first_position, expected, &mut visit)
            .map_err(|error| error.into_open_error(path))?;
        // The first frame was written before the file got its name.
        if !scanned.gaps.is_empty() || !is_valid || scanned.end == header.first_position {
            return Err(damaged("a durable vote cannot be read"));
        }
        let after_end = read_frame(&mut window, salt, scanned.end).map_err(failed)?;
        let is_marker =
            |frame: &FrameHeader| frame.kind == FrameKind::Marker && frame.durable_below >= next_index;
        let has_marker = !scanned.leftovers && after_end.is_ok_and(|(frame, _)| is_marker(&frame));
        Ok(Self { votes, salt, end: scanned.end, next_index, len_bytes, has_marker })
    }

    /// Returns the file to write to: this one if a marker confirms all its votes and it has space for more, otherwise a
    /// new one.
    fn into_file(
        self,
        shared: &Shared,
        path: &Path,
    ) -> Result<(BTreeMap<PartitionId, Vote>, VoteFile), OpenError> {
        let has_grown = self.end + SPARE_BYTES as u64 / 2 > self.len_bytes || self.end >= COMPACT_BYTES;
        if !self.has_marker || has_grown {
            let file = write_file(shared, path, &self.votes)?;
            return Ok((self.votes, file));
        }
        let file = shared.disk.open(path, OpenMode::Write).map_err(|e| FileError::new("open", path, e))?;
        let salt = self.salt;
        let position = self.end;
        let next_index = self.next_index;
        let file = VoteFile { file, salt, position, next_index, compact_at: COMPACT_BYTES.max(position * 2) };
        Ok((self.votes, file))
    }
}

fn header(incarnation: u64) -> SegmentHeader {
    SegmentHeader {
        incarnation,
        sequence: 1,
        first_position: SEGMENT_HEADER_BYTES as u64,
        ..SegmentHeader::default()
    }
}

fn encode_frame(
    salt: Salt,
    kind: FrameKind,
    index: Index,
    durable_below: Index,
    changes: impl IntoIterator<Item = (PartitionId, Option<Vote>)>,
) -> Vec<u8> {
    let changes = changes.into_iter();
    let mut body = Vec::with_capacity(changes.size_hint().0 * VOTE_BYTES);
    for (group, vote) in changes {
        let deleted = if vote.is_none() { DELETED } else { 0 };
        let vote = vote.unwrap_or_default();
        let flags = deleted
            | if vote.voted_for.is_some() { HAS_CANDIDATE } else { 0 }
            | if vote.committed { COMMITTED } else { 0 };
        body.put_u64_le(group.get());
        body.put_u64_le(vote.term.get());
        body.put_u64_le(vote.voted_for.map_or(0, NodeId::get));
        body.put_u64_le(flags);
    }
    let header = FrameHeader {
        kind,
        body_len: u32::try_from(body.len()).expect("there are fewer than 2^27 groups"),
        body_crc: salt.body_crc(&body),
        record_count: 0,
        term: Term::new(0),
        index,
        append_time: Timestamp::new(0),
        base_offset: Offset::new(0),
        durable_below,
    };
    let mut frame = header.encode(salt).to_vec();
    frame.extend_from_slice(&body);
    frame.extend_from_slice(padding(body.len()));
    frame
}

fn decode(mut body: Bytes, votes: &mut BTreeMap<PartitionId, Vote>) -> bool {
    while body.len() >= VOTE_BYTES {
        let group = PartitionId::new(body.get_u64_le());
        let term = Term::new(body.get_u64_le());
        let candidate = NodeId::new(body.get_u64_le());
        let flags = body.get_u64_le();
        if flags & DELETED != 0 {
            votes.remove(&group);
            continue;
        }
        let voted_for = (flags & HAS_CANDIDATE != 0).then_some(candidate);
        votes.insert(group, Vote { term, voted_for, committed: flags & COMMITTED != 0 });
    }
    body.is_empty()
}
