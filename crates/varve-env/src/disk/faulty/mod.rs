//! An in-memory disk that loses unsynced data in a crash, and fails or blocks on demand.
//!
//! The model: a write is cached until its file is synced. A created, renamed or removed directory entry is
//! cached until its directory is synced, which also commits all earlier changes of the directory tree, as in
//! journaling file systems. A crash drops the caches ([`CrashMode::SyncedOnly`]) or commits a random part of
//! them ([`CrashMode::Torn`]): any subset of the unsynced 512-byte sectors of each file, and any prefix of the
//! unsynced changes of the tree. A failed sync loses its data permanently, although it can still be read, and
//! the next sync succeeds, as on Linux.

mod file;
mod tree;

use super::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};
use crate::SeededEntropy;
use file::{Handle, Inode};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use tree::{DirectoryTree, Node, TreeChange};

/// The size of a disk without a configured capacity.
const LARGE_BYTES: u64 = 1 << 50;

/// The data that survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Only synced data.
    SyncedOnly,
    /// Synced data, a random subset of the unsynced sectors, and a random prefix of the unsynced changes of
    /// the directory tree.
    Torn,
    /// Everything: only the process was killed. A later power cut can still lose what was not synced.
    ProcessOnly,
}

/// An operation that can be made to fail or block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    /// [`Disk::open`].
    Open,
    /// [`DiskFile::read_at`].
    Read,
    /// [`DiskFile::write_at`].
    Write,
    /// [`DiskFile::sync_data`].
    Sync,
    /// [`DiskFile::set_len`].
    SetLen,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::hard_link`].
    Link,
    /// [`Disk::remove_file`] and [`Disk::remove_dir_all`].
    Remove,
    /// [`Disk::create_dir_all`].
    CreateDir,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::list`].
    List,
}

impl OpKind {
    /// Whether the operation can change the disk, so that a crash before and after it differ. [`Disk::open`] can create
    /// a file.
    #[must_use]
    pub fn changes_disk(self) -> bool {
        !matches!(self, Self::Read | Self::List)
    }
}

/// A recorded operation, for tests that check what was done and in what order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// Its kind.
    pub kind: OpKind,
    /// The path. For an open file, the path used to open it.
    pub path: PathBuf,
}

/// The in-memory disk. Clones are handles to the same disk.
#[derive(Clone, Debug)]
pub struct FaultyDisk {
    shared: Arc<Shared>,
    /// Number of crashes before this handle was created. Older handles only fail.
    generation: u64,
}

#[derive(Debug)]
struct Shared {
    entropy: SeededEntropy,
    state: Mutex<State>,
    /// Notified when [`State::blocked`] is reset.
    unblocked: Condvar,
}

#[derive(Debug)]
struct Fault {
    kind: OpKind,
    /// Operations of this kind that succeed first.
    skip: u64,
    /// Whether all later operations fail too.
    sticky: bool,
    /// `None` for the error of an unreadable sector.
    error: Option<io::ErrorKind>,
}

#[derive(Debug, Default)]
struct State {
    generation: u64,
    tree: DirectoryTree,
    locks: BTreeSet<PathBuf>,
    capacity_bytes: Option<u64>,
    /// Whether the disk reports a larger size than `capacity_bytes`, as if other files used the rest.
    reports_large_size: bool,
    short_io: bool,
    read_only: bool,
    faults: Vec<Fault>,
    /// Operations of this kind wait.
    blocked: Option<OpKind>,
    /// Changes that still succeed before the power is cut.
    halt_after: Option<u64>,
    changes: u64,
    read_bytes: u64,
    /// The operations since the last [`FaultyDisk::take_ops`]; `None` before the first call.
    recorded_ops: Option<Vec<Op>>,
}

impl FaultyDisk {
    /// Creates an empty disk. The seed determines torn writes and the length of short ones.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with_state(seed, State::default())
    }

    fn with_state(seed: u64, state: State) -> Self {
        let entropy = SeededEntropy::new(seed);
        let shared = Shared { entropy, state: Mutex::new(state), unblocked: Condvar::new() };
        Self { shared: Arc::new(shared), generation: 0 }
    }

    /// Simulates a crash: all older handles fail from now on, locks are released, and caches are lost
    /// according to `mode`. Returns the disk after the restart, without injected faults.
    #[must_use]
    pub fn crash(&self, mode: CrashMode) -> Self {
        let mut state = self.shared.lock();
        state.generation += 1;
        state.locks.clear();
        state.faults.clear();
        state.halt_after = None;
        state.tree.crash(mode, &self.shared.entropy);
        Self { shared: Arc::clone(&self.shared), generation: state.generation }
    }

    /// Fails one operation of a kind, after `n` others have succeeded.
    pub fn fail_nth(&self, kind: OpKind, n: u64, error: io::ErrorKind) {
        self.shared.lock().faults.push(Fault { kind, skip: n, sticky: false, error: Some(error) });
    }

    /// Fails one read like an unreadable sector, after `n` others have succeeded. The next read of the same place
    /// succeeds, as after a short outage of the disk.
    pub fn fail_read(&self, n: u64) {
        let fault = Fault { kind: OpKind::Read, skip: n, sticky: false, error: None };
        self.shared.lock().faults.push(fault);
    }

    /// Fails all operations of a kind after `n` have succeeded, until [`FaultyDisk::heal`].
    pub fn fail_from(&self, kind: OpKind, n: u64, error: io::ErrorKind) {
        self.shared.lock().faults.push(Fault { kind, skip: n, sticky: true, error: Some(error) });
    }

    /// Removes all injected faults.
    pub fn heal(&self) {
        let mut state = self.shared.lock();
        state.faults.clear();
        state.halt_after = None;
    }

    /// Blocks the operations of a kind until the result is dropped, as on a disk that does not respond. Drop it before
    /// the storage on this disk, which waits for its writers.
    #[must_use]
    pub fn block(&self, kind: OpKind) -> BlockGuard {
        self.shared.lock().blocked = Some(kind);
        BlockGuard(Arc::clone(&self.shared))
    }

    /// Cuts the power after `n` more changes: all later changes fail until [`FaultyDisk::crash`]. Reads still succeed.
    pub fn halt_after(&self, n: u64) {
        self.shared.lock().halt_after = Some(n);
    }

    /// Makes reads and writes transfer fewer bytes than requested, at random.
    pub fn set_short_io(&self, on: bool) {
        self.shared.lock().short_io = on;
    }

    /// Makes all writes fail with `ReadOnlyFilesystem`.
    pub fn set_read_only(&self, on: bool) {
        self.shared.lock().read_only = on;
    }

    /// Limits the total size of all files. Beyond it, writes fail with `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        let mut state = self.shared.lock();
        state.capacity_bytes = bytes;
        state.reports_large_size = false;
    }

    /// Limits the free space without changing the reported size of the disk; `None` removes the limit.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        let mut state = self.shared.lock();
        state.capacity_bytes = bytes.map(|room| state.tree.used_bytes().saturating_add(room));
        state.reports_large_size = bytes.is_some();
    }

    /// Flips the bits of `mask` in one byte, both cached and durable, to simulate corruption.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist, `UnexpectedEof` if it is shorter.
    pub fn flip(&self, path: &Path, position: u64, mask: u8) -> io::Result<()> {
        self.shared.lock().tree.file(path)?.flip(position, mask)
    }

    /// Makes all reads of a file fail, as on unreadable sectors.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn make_unreadable(&self, path: &Path) -> io::Result<()> {
        self.make_unreadable_at(path, 0..u64::MAX)
    }

    /// Like [`FaultyDisk::make_unreadable`], for a part of a file.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn make_unreadable_at(&self, path: &Path, positions: Range<u64>) -> io::Result<()> {
        self.shared.lock().tree.file(path)?.make_unreadable(positions);
        Ok(())
    }

    /// The content of a file as readers see it.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(self.shared.lock().tree.file(path)?.contents())
    }

    /// The paths of all files, sorted.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.shared.lock().tree.files()
    }

    /// The size of all files, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.shared.lock().tree.used_bytes()
    }

    /// The number of operations that could change the disk: see [`OpKind::changes_disk`].
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.shared.lock().changes
    }

    /// The number of bytes that were read from files.
    #[must_use]
    pub fn read_bytes(&self) -> u64 {
        self.shared.lock().read_bytes
    }

    /// Starts recording operations, and returns those recorded since the last call.
    #[must_use]
    pub fn take_ops(&self) -> Vec<Op> {
        self.shared.lock().recorded_ops.replace(Vec::new()).unwrap_or_default()
    }

    /// Copies the disk with its caches, without injected faults and locks.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let state = self.shared.lock();
        let copy = State {
            tree: state.tree.fork(),
            capacity_bytes: state.capacity_bytes,
            reports_large_size: state.reports_large_size,
            ..State::default()
        };
        Self::with_state(seed, copy)
    }

    fn begin(&self, kind: OpKind, path: &Path) -> io::Result<MutexGuard<'_, State>> {
        self.shared.begin(self.generation, kind, path)
    }

    fn lock_file(&self, mut state: MutexGuard<'_, State>, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let shared = Arc::clone(&self.shared);
        Ok(Box::new(FaultyLock { shared, generation: self.generation, path: path.to_owned() }))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts an operation: waits while it is blocked, records it, and checks whether it must fail.
    fn begin(&self, generation: u64, kind: OpKind, path: &Path) -> io::Result<MutexGuard<'_, State>> {
        let unblocked = self.unblocked.wait_while(self.lock(), |state| state.blocked == Some(kind));
        let mut state = unblocked.unwrap_or_else(PoisonError::into_inner);
        if state.generation != generation {
            return Err(io::Error::other("the disk crashed since this handle was opened"));
        }
        if let Some(ops) = &mut state.recorded_ops {
            ops.push(Op { kind, path: path.to_owned() });
        }
        if kind.changes_disk() {
            state.check_power()?;
            state.changes += 1;
        }
        state.check_faults(kind)?;
        // `open` checks this itself, because it depends on the mode.
        if kind.changes_disk() && kind != OpKind::Open {
            state.check_writable()?;
        }
        Ok(state)
    }
}

impl State {
    /// Counts a change, and fails if the power is cut.
    fn check_power(&mut self) -> io::Result<()> {
        match &mut self.halt_after {
            Some(0) => Err(io::Error::other("the power is cut")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Counts an operation for the injected faults, and fails if one of them is due.
    fn check_faults(&mut self, kind: OpKind) -> io::Result<()> {
        let due = self.faults.iter().position(|fault| fault.kind == kind && fault.skip == 0);
        for fault in self.faults.iter_mut().filter(|fault| fault.kind == kind) {
            fault.skip = fault.skip.saturating_sub(1);
        }
        let Some(due) = due else { return Ok(()) };
        let error = self.faults[due].error;
        if !self.faults[due].sticky {
            self.faults.remove(due);
        }
        Err(match error {
            Some(kind) => kind.into(),
            None => rustix::io::Errno::IO.into(),
        })
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }

    fn power_is_cut(&self) -> bool {
        self.halt_after == Some(0)
    }

    fn check_capacity(&self, more_bytes: u64) -> io::Result<()> {
        match self.capacity_bytes {
            Some(capacity) if self.tree.used_bytes().saturating_add(more_bytes) > capacity => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }
}

/// Blocks operations of a [`FaultyDisk`] until it is dropped.
#[derive(Debug)]
pub struct BlockGuard(Arc<Shared>);

impl Drop for BlockGuard {
    fn drop(&mut self) {
        self.0.lock().blocked = None;
        self.0.unblocked.notify_all();
    }
}

#[derive(Debug)]
struct FaultyLock {
    shared: Arc<Shared>,
    generation: u64,
    path: PathBuf,
}

impl DiskLock for FaultyLock {}

impl Drop for FaultyLock {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.begin(OpKind::Open, path)?;
        if mode != OpenMode::Read {
            state.check_writable()?;
        }
        let inode = match mode {
            OpenMode::Read | OpenMode::Write => state.tree.file(path)?,
            OpenMode::CreateNew => {
                let inode = Arc::new(Inode::default());
                state.tree.create(path, Node::File(Arc::clone(&inode)))?;
                inode
            }
        };
        let shared = Arc::clone(&self.shared);
        let generation = self.generation;
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(Handle { shared, generation, path: path.to_owned(), inode, writable }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.begin(OpKind::CreateDir, path)?.tree.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.begin(OpKind::List, path)?.tree.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.begin(OpKind::Rename, from)?.tree.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin(OpKind::Link, to)?;
        let inode = state.tree.file(from)?;
        state.tree.create(to, Node::File(inode))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(OpKind::Remove, path)?;
        state.tree.file(path)?;
        state.tree.change(TreeChange::Remove(path.to_owned()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(OpKind::Remove, path)?;
        state.tree.check_dir(path)?;
        state.tree.change(TreeChange::Remove(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.begin(OpKind::SyncDir, path)?.tree.sync_dir(path)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let mut state = self.begin(OpKind::Open, path)?;
        state.check_writable()?;
        if state.tree.file(path).is_err() {
            state.tree.create(path, Node::File(Arc::default()))?;
        }
        self.lock_file(state, path)
    }

    /// Unlike on a real disk, two shared locks exclude each other.
    fn try_lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let state = self.begin(OpKind::Open, path)?;
        state.tree.file(path)?;
        self.lock_file(state, path)
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let state = self.shared.lock();
        let capacity_bytes = state.capacity_bytes.unwrap_or(LARGE_BYTES);
        let total_bytes = if state.reports_large_size { LARGE_BYTES } else { capacity_bytes };
        let available_bytes = capacity_bytes.saturating_sub(state.tree.used_bytes());
        Ok(DiskSpace { available_bytes, total_bytes })
    }
}
