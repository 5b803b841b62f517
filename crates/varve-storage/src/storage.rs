//! [`Storage`]: an open data directory.

use crate::atomic_file::{
    AtomicFileKind, TEMPORARY_SUFFIX, read_atomic, sync_parent, with_suffix, write_atomic,
};
use crate::checkpoint::PRODUCERS_MAX;
use crate::log::{LogInner, Op, create_first_segment, recover};
use crate::open_logs::Reservation;
use crate::pool::Pool;
use crate::segment::SegmentName;
use crate::shared::Shared;
use crate::space::Headroom;
use crate::transactions::{ABORTED_MAX, OPEN_MAX};
use crate::writer_queue::WriterQueue;
use crate::{
    FileError, OpenError, PartitionConfig, PartitionLog, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, StopReason,
    StorageConfig, TransactionLimits, VoteStore, WRITERS_MAX, removal,
};
use bytes::{Buf, Bytes};
use futures::FutureExt;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use varve_env::disk::{Disk, DiskLock, DiskSpace};
use varve_env::{Env, WorkerHandle};
use varve_types::{PartitionId, Timestamp};

const LOCK_FILE: &str = "LOCK";
pub(crate) const NODE_FILE: &str = "node";
pub(crate) const CLOCK_FILE: &str = "clock";
/// Name suffix of a node file that was set aside.
const REFUSED_SUFFIX: &str = ".refused";
pub(crate) const VOTES_FILE: &str = "votes";
const POOL_DIR: &str = "pool";
/// Estimate of the disk space for the directory and the first segment of a partition.
const NEW_PARTITION_BYTES: u64 = 16 * 1024;
pub(crate) const PARTITIONS_DIR: &str = "partitions";
/// Name suffixes of a partition's directory while it is created or removed.
const NEW_SUFFIX: &str = ".new";
const REMOVED_SUFFIX: &str = ".removed";
/// Number of quarantined directories that are kept for each partition. They are only needed to investigate the damage,
/// since the partition has other replicas.
pub const QUARANTINED_MAX: usize = 3;

/// An open data directory, locked as long as any clone exists. Cheap to clone. Dropping the last clone still writes all
/// queued entries, but only [`Storage::close`] makes the next start fast.
#[derive(Clone, Debug)]
pub struct Storage(Arc<StorageInner>);

struct StorageInner {
    shared: Arc<Shared>,
    node: Mutex<NodeFile>,
    votes: VoteStore,
    queues: Vec<Arc<WriterQueue>>,
    workers: Mutex<Vec<WorkerHandle>>,
}

/// The node file, as it is on the disk.
struct NodeFile {
    content: Option<Bytes>,
    /// Whether [`Storage::set_node_file_aside`] has renamed it.
    is_set_aside: bool,
}

impl Storage {
    /// Opens a data directory, or creates it. Blocks.
    ///
    /// # Errors
    /// If another process uses it, a necessary file is damaged, or a file operation fails.
    pub fn open(env: &Env, dir: &Path, config: StorageConfig) -> Result<Self, OpenError> {
        check_setting("writers", config.writers as u64, 1, WRITERS_MAX as u64, "1 to 64")?;
        check_transaction_limits(config.transactions)?;
        env.disk.create_dir_all(dir).map_err(|e| FileError::new("create", dir, e))?;
        let lock_path = dir.join(LOCK_FILE);
        let lock = env.disk.try_lock(&lock_path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::Locked { dir: dir.to_path_buf() },
            _ => FileError::new("lock", &lock_path, error).into(),
        })?;
        let lock: Arc<dyn DiskLock> = lock.into();
        let is_new = !exists(&*env.disk, &dir.join(PARTITIONS_DIR))?;
        if is_new {
            sync_path_to(env, dir)?;
        }
        remove_temporaries(env, dir)?;
        let pool_dir = dir.join(POOL_DIR);
        env.disk.create_dir_all(&pool_dir).map_err(|e| FileError::new("create", &pool_dir, e))?;
        let pool = Pool::open(Arc::clone(&env.disk), pool_dir.clone(), config.pool_bytes_max);
        let pool = pool.map_err(|e| FileError::new("open", &pool_dir, e))?;
        let writers = config.writers;
        let shared = Shared::new(
            Arc::clone(&env.disk),
            Arc::clone(&env.entropy),
            dir.to_path_buf(),
            config,
            pool,
            &env.telemetry,
        );
        let shared = Arc::new(shared);
        shared.check_free_space();
        let votes = open_votes(env, dir, &shared, is_new)?;
        let node = read_node(env, dir)?;
        clean_up_partitions(env, dir, &votes)?;
        let queues: Vec<_> = (0..writers).map(|_| Arc::new(WriterQueue::new(Arc::clone(&shared)))).collect();
        let storage = Self(Arc::new(StorageInner {
            shared,
            node: Mutex::new(NodeFile { content: node, is_set_aside: false }),
            votes,
            queues,
            workers: Mutex::default(),
        }));
        // After a failure, dropping the storage ends the workers that were started.
        storage.start_workers(env, &lock)?;
        Ok(storage)
    }

    fn start_workers(&self, env: &Env, directory_lock: &Arc<dyn DiskLock>) -> Result<(), OpenError> {
        let StorageInner { shared, queues, votes, workers, .. } = &*self.0;
        let loops = queues.iter().map(|queue| Arc::clone(queue).run().boxed());
        for (number, run) in loops.chain([votes.clone().run().boxed()]).enumerate() {
            // The directory remains locked until the last writer has ended.
            let held = Arc::clone(directory_lock);
            let worker = async move {
                run.await;
                drop(held);
            };
            let started = env.spawn.spawn_worker(&format!("varve-disk-{number}"), worker.boxed());
            let started = started.map_err(|e| FileError::new("start a writer for", &shared.dir, e))?;
            lock(workers).push(started);
        }
        Ok(())
    }

    /// Returns a function that counts the queued writes. It does not keep the storage open, and returns 0 after that
    /// was closed.
    pub fn queued_writes(&self) -> impl Fn() -> usize + Send + Sync + use<> {
        let queues: Vec<_> = self.0.queues.iter().map(Arc::downgrade).collect();
        move || queues.iter().filter_map(Weak::upgrade).map(|queue| queue.len()).sum()
    }

    /// Size and free space of the disk that contains the directory. Blocks.
    ///
    /// # Errors
    /// If the operating system does not report it.
    pub fn space(&self) -> io::Result<DiskSpace> {
        self.0.shared.disk.space(&self.0.shared.dir)
    }

    /// The content of the node file, which the owner defines; `None` before the first [`Storage::set_node_file`].
    #[must_use]
    pub fn node_file(&self) -> Option<Bytes> {
        lock(&self.0.node).content.clone()
    }

    /// Durably replaces the content of the node file. Blocks.
    ///
    /// # Errors
    /// If a file operation fails: the old content then remains. After [`Storage::set_node_file_aside`], always.
    pub fn set_node_file(&self, content: Bytes) -> Result<(), OpenError> {
        self.check_open()?;
        let path = self.0.shared.dir.join(NODE_FILE);
        // Locked while the file is written: two writes would use the same temporary file.
        let mut node = lock(&self.0.node);
        if node.is_set_aside {
            return Err(FileError::new("write", &path, io::Error::other("it was set aside")).into());
        }
        write_atomic(&*self.0.shared.disk, &path, AtomicFileKind::Node, &content)?;
        node.content = Some(content);
        Ok(())
    }

    /// The time of the last [`Storage::set_retention_time`], also of an earlier process. Blocks.
    ///
    /// # Errors
    /// If its file is damaged or cannot be read.
    pub fn retention_time(&self) -> Result<Option<Timestamp>, OpenError> {
        let path = self.0.shared.dir.join(CLOCK_FILE);
        let content = read_atomic(&*self.0.shared.disk, &path, AtomicFileKind::Clock);
        let content = content.map_err(|error| error.into_open_error(path))?;
        Ok(content.and_then(|mut content| content.try_get_i64_le().ok()).map(Timestamp::new))
    }

    /// Durably saves the time that retention has reached. Calls must not overlap. Blocks.
    ///
    /// # Errors
    /// If a file operation fails: the old time then remains.
    pub fn set_retention_time(&self, time: Timestamp) -> Result<(), OpenError> {
        self.check_open()?;
        let path = self.0.shared.dir.join(CLOCK_FILE);
        Ok(write_atomic(&*self.0.shared.disk, &path, AtomicFileKind::Clock, &time.get().to_le_bytes())?)
    }

    /// Durably renames the node file to `node.refused`. The directory then has none, until an operator renames it back:
    /// [`Storage::set_node_file`] fails from now on. Blocks.
    ///
    /// # Errors
    /// If there is no node file, or a file operation fails.
    pub fn set_node_file_aside(&self) -> Result<(), OpenError> {
        self.check_open()?;
        let disk = &*self.0.shared.disk;
        let path = self.0.shared.dir.join(NODE_FILE);
        let mut node = lock(&self.0.node);
        let aside = with_suffix(&path, REFUSED_SUFFIX);
        disk.rename(&path, &aside).map_err(|e| FileError::new("rename", &path, e))?;
        *node = NodeFile { content: None, is_set_aside: true };
        Ok(sync_parent(disk, &path)?)
    }

    /// The partitions in the directory, open or not. Blocks.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn partition_ids(&self) -> Result<Vec<PartitionId>, OpenError> {
        Ok(list_partitions(&*self.0.shared.disk, &self.0.shared.dir)?)
    }

    /// Durably creates an empty partition and opens it. Blocks.
    ///
    /// # Errors
    /// If it already exists, a setting is invalid, the disk is too full, or a file operation fails.
    pub fn create_partition(
        &self,
        id: PartitionId,
        config: PartitionConfig,
    ) -> Result<PartitionLog, OpenError> {
        self.check_open()?;
        check_partition_config(&config)?;
        let reserved = self.0.shared.logs.reserve(id);
        if self.partition_exists(id)? {
            return Err(OpenError::PartitionExists { id });
        }
        // Otherwise a large new topic could use up the reserve, and each start would stop before it can be deleted.
        let space = &self.0.shared.space;
        if id != PartitionId::CONTROLLER && !space.fits(NEW_PARTITION_BYTES, Headroom::Quarter) {
            return Err(OpenError::DiskFull);
        }
        space.add_accepted(NEW_PARTITION_BYTES);
        space.add_written(NEW_PARTITION_BYTES);
        self.create_directory(id, &config).map_err(|error| self.stop_if_full(error))?;
        self.recover_partition(reserved, config)
    }

    /// Opens a partition and recovers its log. Blocks.
    ///
    /// # Errors
    /// If it does not exist, is already open, is damaged, was written by a newer version, or a file operation fails.
    pub fn open_partition(
        &self,
        id: PartitionId,
        config: PartitionConfig,
    ) -> Result<PartitionLog, OpenError> {
        self.check_open()?;
        check_partition_config(&config)?;
        self.recover_partition(self.0.shared.logs.reserve(id), config)
    }

    /// Closes a partition, so that it can be opened again while others still have handles of it: writes and syncs all
    /// queued entries, and stops the handles. Does nothing if it is not open. Blocks.
    ///
    /// # Errors
    /// If a file could not be written. The next opening then recovers as after a crash.
    pub fn close_partition(&self, id: PartitionId) -> Result<(), OpenError> {
        let reserved = self.0.shared.logs.reserve(id);
        let Some(log) = close_log(&reserved, Op::Close) else { return Ok(()) };
        let close_error = log.writer().take_close_error();
        match close_error {
            Some(error) => Err(OpenError::File(error)),
            None => Ok(()),
        }
    }

    /// Durably removes a partition and stops its handles. Its files are moved to the pool. Its vote is kept, so that a
    /// replica can be created here again: see [`Storage::was_removed`]. Blocks.
    ///
    /// # Errors
    /// If it does not exist, or a file operation fails.
    pub fn remove_partition(&self, id: PartitionId) -> Result<(), OpenError> {
        self.check_open()?;
        let reserved = self.0.shared.logs.reserve(id);
        self.finish_earlier_removal(id)?;
        if !self.partition_exists(id)? {
            return Err(OpenError::NoSuchPartition { id });
        }
        removal::create_marker(&*self.0.shared.disk, &self.partition_dir(id))?;
        self.remove_directory(&reserved)
    }

    /// Durably removes a partition that will never exist again, including its vote, and stops its handles. If only the
    /// vote is left of it, deletes that. Blocks.
    ///
    /// # Errors
    /// If a file operation fails. The call can be repeated.
    pub fn delete_partition(&self, id: PartitionId) -> Result<(), OpenError> {
        self.check_open()?;
        let reserved = self.0.shared.logs.reserve(id);
        self.finish_earlier_removal(id)?;
        if self.partition_exists(id)? {
            self.remove_directory(&reserved)?;
        }
        self.delete_vote(id)?;
        removal::remove_marker(&*self.0.shared.disk, &self.partition_dir(id))?;
        Ok(())
    }

    /// Durably moves a partition's directory aside, without deleting anything in it, and stops its handles. Its vote is
    /// kept, so that a replica can be created here again: see [`Storage::was_removed`]. Returns the new path, which an
    /// operator may delete. Keeps the newest [`QUARANTINED_MAX`] directories of the partition. If the directory is
    /// lost, the partition counts as removed too, and there is no path. Blocks.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn quarantine_partition(&self, id: PartitionId) -> Result<Option<PathBuf>, OpenError> {
        self.check_open()?;
        let disk = &*self.0.shared.disk;
        let dir = self.partition_dir(id);
        let reserved = self.0.shared.logs.reserve(id);
        if !self.partition_exists(id)? {
            if self.0.votes.get(id).is_some() {
                removal::create_marker(disk, &dir)?;
            }
            return Ok(None);
        }
        close_log(&reserved, Op::CloseWithoutCheckpoint);
        removal::create_marker(disk, &dir)?;
        let earlier = removal::quarantines(disk, &dir)?;
        let number = earlier.last().map_or(1, |last| last.saturating_add(1));
        let aside = removal::quarantine_path(&dir, number);
        disk.rename(&dir, &aside).map_err(|e| FileError::new("rename", &dir, e))?;
        sync_parent(disk, &dir)?;
        tracing::warn!(partition = %id, dir = %aside.display(), "partition was quarantined");
        self.0.shared.evict(id);
        let surplus = (earlier.len() + 1).saturating_sub(QUARANTINED_MAX);
        for number in &earlier[..surplus] {
            let oldest = removal::quarantine_path(&dir, *number);
            match disk.remove_dir_all(&oldest) {
                Ok(()) => {
                    tracing::warn!(partition = %id, dir = %oldest.display(), "removed the oldest quarantined directory of this partition")
                }
                // The directory only uses disk space, so this is no failure of the quarantine.
                Err(error) => {
                    tracing::warn!(partition = %id, dir = %oldest.display(), %error, "cannot remove the oldest quarantined directory of this partition")
                }
            }
        }
        Ok(Some(aside))
    }

    /// Whether a partition does not exist because it was removed or quarantined. If it has a vote, but neither a
    /// directory nor a removal marker, its files were lost. Blocks.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn was_removed(&self, id: PartitionId) -> Result<bool, OpenError> {
        Ok(!self.partition_exists(id)? && self.has_removal_marker(id)?)
    }

    /// Whether a partition exists that was removed or quarantined before, and has not rejoined its group yet: see
    /// [`Storage::mark_rejoined`]. Blocks.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn is_rejoining(&self, id: PartitionId) -> Result<bool, OpenError> {
        Ok(self.partition_exists(id)? && self.has_removal_marker(id)?)
    }

    /// Records durably that a partition which was created again has rejoined its group. From then on, a missing
    /// directory means that the partition was lost, not removed. Does nothing if `log` was closed meanwhile: the
    /// partition may have been removed, and created once more. Blocks.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn mark_rejoined(&self, log: &PartitionLog) -> Result<(), OpenError> {
        let id = log.id();
        // A removal closes the log while it has the reservation.
        let _reserved = self.0.shared.logs.reserve(id);
        if log.stopped().is_none() {
            removal::remove_marker(&*self.0.shared.disk, &self.partition_dir(id))?;
        }
        Ok(())
    }

    /// The durable votes of all groups.
    #[must_use]
    pub fn votes(&self) -> &VoteStore {
        &self.0.votes
    }

    /// Periodic maintenance, to be called about every 250 ms: closes the files of idle logs, shrinks caches, erases the
    /// content of deleted segments, and checks the free space. Does not block: the writers do the disk operations.
    pub fn tick(&self) {
        self.0.shared.pool.tick();
        if let Some(waker) = self.0.queues.first().and_then(|queue| queue.request_space_check()) {
            waker.wake();
        }
        for log in self.0.shared.logs.all() {
            log.tick();
        }
    }

    /// Why no partition can be opened, created or removed any more; `None` while this is possible. After a failed
    /// write, the other open logs continue.
    #[must_use]
    pub fn stopped(&self) -> Option<StopReason> {
        self.0.shared.stopped()
    }

    /// Calls `hook` once, when a write or a sync has failed and a log has stopped, or at once if that has already
    /// happened. The owner should end the process, because only a restart can determine the content of the disk. The
    /// hook is called on a writer's thread and must not wait for this storage.
    pub fn on_stopped(&self, hook: Box<dyn FnOnce(StopReason) + Send>) {
        self.0.shared.on_stopped(hook);
    }

    /// Calls `hook` whenever damage is found in an open log; [`PartitionLog::damage`] returns it. Only the first hook
    /// that is set is used. It must not block.
    pub fn on_damage(&self, hook: Box<dyn Fn() + Send + Sync>) {
        drop(self.0.shared.on_damage.set(hook));
    }

    /// Closes the storage: writes and syncs all queued entries, and saves the checkpoints that make the next start
    /// fast. All handles stop, and a partition that is being opened meanwhile is rejected. Blocks. Must not be called
    /// from a callback of this storage.
    ///
    /// # Errors
    /// If a file could not be written. The next start then recovers as after a crash.
    pub fn close(&self) -> Result<(), OpenError> {
        let logs = self.0.shared.logs.close();
        for log in &logs {
            log.stop(StopReason::Closed);
            log.enqueue([Op::Close]);
        }
        self.0.queues.iter().for_each(|queue| queue.run_queued());
        self.0.votes.close();
        self.0.votes.write_all();
        self.0.shared.set_closed();
        if let Some(error) = logs.iter().find_map(|log| log.writer().take_close_error()) {
            return Err(OpenError::File(error));
        }
        match self.stopped() {
            Some(reason) if reason.is_failure() => Err(OpenError::Stopped(reason)),
            _ => Ok(()),
        }
    }

    /// Durably creates the directory of a partition, with its first segment.
    fn create_directory(&self, id: PartitionId, config: &PartitionConfig) -> Result<(), OpenError> {
        let shared = &self.0.shared;
        let dir = self.partition_dir(id);
        let unfinished = with_suffix(&dir, NEW_SUFFIX);
        let failed = |action, error| FileError::new(action, &unfinished, error);
        if exists(&*shared.disk, &unfinished)? {
            shared.disk.remove_dir_all(&unfinished).map_err(|e| failed("remove", e))?;
        }
        shared.disk.create_dir_all(&unfinished).map_err(|e| failed("create", e))?;
        create_first_segment(shared, &unfinished, id, config)?;
        shared.disk.rename(&unfinished, &dir).map_err(|e| failed("rename", e))?;
        Ok(sync_parent(&*shared.disk, &dir)?)
    }

    /// Stops the storage if the disk had no space to create or open a partition. Otherwise the owner could mistake the
    /// partition for a damaged one, and quarantine it.
    fn stop_if_full(&self, error: OpenError) -> OpenError {
        match error {
            OpenError::File(error) if error.is_no_space() => OpenError::Stopped(self.0.shared.fail(&error)),
            error => error,
        }
    }

    /// Removes what an earlier removal has left, if it failed after it had renamed the directory.
    fn finish_earlier_removal(&self, id: PartitionId) -> Result<(), FileError> {
        let disk = &*self.0.shared.disk;
        let removed = with_suffix(&self.partition_dir(id), REMOVED_SUFFIX);
        if exists(disk, &removed)? {
            disk.remove_dir_all(&removed).map_err(|e| FileError::new("remove", &removed, e))?;
        }
        Ok(())
    }

    /// Closes the log of an existing partition, and durably removes its directory.
    fn remove_directory(&self, reserved: &Reservation<'_>) -> Result<(), OpenError> {
        let shared = &self.0.shared;
        let id = reserved.id();
        let dir = self.partition_dir(id);
        let removed = with_suffix(&dir, REMOVED_SUFFIX);
        let log = close_log(reserved, Op::CloseWithoutCheckpoint);
        shared.disk.rename(&dir, &removed).map_err(|e| FileError::new("rename", &dir, e))?;
        sync_parent(&*shared.disk, &dir)?;
        shared.evict(id);
        // Other handles may still be reading. The files must not be reused then.
        let is_in_use = log.is_some_and(|log| Arc::strong_count(&log) > 1);
        if !is_in_use {
            recycle_segments(shared, &removed)?;
        }
        shared.disk.remove_dir_all(&removed).map_err(|e| FileError::new("remove", &removed, e))?;
        Ok(())
    }

    fn delete_vote(&self, id: PartitionId) -> Result<(), OpenError> {
        if self.0.votes.get(id).is_none() {
            return Ok(());
        }
        let outcome = Arc::new(Mutex::new(None));
        let result_slot = Arc::clone(&outcome);
        self.0.votes.delete(id, Box::new(move |result| *lock(&result_slot) = Some(result)));
        // Either this call writes the change, or it waits until the store's own thread has.
        self.0.votes.write_all();
        let path = self.0.shared.dir.join(VOTES_FILE);
        match lock(&outcome).take() {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(FileError::new("write", &path, io::Error::other(error)).into()),
            None => Err(OpenError::Stopped(StopReason::Closed)),
        }
    }

    fn recover_partition(
        &self,
        reserved: Reservation<'_>,
        config: PartitionConfig,
    ) -> Result<PartitionLog, OpenError> {
        let shared = &self.0.shared;
        let id = reserved.id();
        let dir = self.partition_dir(id);
        if reserved.is_open() {
            return Err(OpenError::PartitionOpen { id });
        }
        if !self.partition_exists(id)? {
            return Err(OpenError::NoSuchPartition { id });
        }
        let queue = Arc::clone(&self.0.queues[(id.get() % self.0.queues.len() as u64) as usize]);
        let recovered = recover(shared, &dir, id, &config).map_err(|error| self.stop_if_full(error))?;
        let log = LogInner::new(id, dir, &config, Arc::clone(shared), queue, recovered);
        if !reserved.publish(&log) {
            return Err(OpenError::Stopped(StopReason::Closed));
        }
        Ok(PartitionLog(log))
    }

    fn check_open(&self) -> Result<(), OpenError> {
        match self.stopped() {
            Some(reason) => Err(OpenError::Stopped(reason)),
            None => Ok(()),
        }
    }

    fn partition_exists(&self, id: PartitionId) -> Result<bool, FileError> {
        exists(&*self.0.shared.disk, &self.partition_dir(id))
    }

    fn has_removal_marker(&self, id: PartitionId) -> Result<bool, FileError> {
        removal::marker_exists(&*self.0.shared.disk, &self.partition_dir(id))
    }

    fn partition_dir(&self, id: PartitionId) -> PathBuf {
        self.0.shared.dir.join(PARTITIONS_DIR).join(partition_name(id))
    }
}

impl Drop for StorageInner {
    fn drop(&mut self) {
        for log in self.shared.logs.all() {
            log.stop(StopReason::Closed);
        }
        self.votes.close();
        self.queues.iter().for_each(|queue| queue.close());
        // The last clone may have been dropped by a callback on a writer's thread, which must not wait for itself.
        if self.queues.iter().any(|queue| queue.is_own_thread()) || self.votes.is_own_thread() {
            return;
        }
        std::mem::take(&mut *lock(&self.workers)).into_iter().for_each(WorkerHandle::join);
    }
}

impl fmt::Debug for StorageInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}

/// Closes a log if it is open: stops its handles, and executes its queued operations and then `close`.
fn close_log(reserved: &Reservation<'_>, close: Op) -> Option<Arc<LogInner>> {
    let log = reserved.unregister()?;
    log.stop(StopReason::Closed);
    log.enqueue([close]);
    log.queue.run_queued();
    log.mark_segments_dropped();
    Some(log)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, FileError> {
    disk.exists(path).map_err(|e| FileError::new("look for", path, e))
}

/// Makes the names of a new data directory and of all directories above it durable. An earlier start may have created
/// some of them and crashed.
fn sync_path_to(env: &Env, dir: &Path) -> Result<(), FileError> {
    for parent in dir.ancestors().skip(1) {
        match env.disk.sync_dir(parent) {
            Ok(()) => {}
            // Not created by this process, or directories cannot be synced here.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied
                        | io::ErrorKind::InvalidInput
                        | io::ErrorKind::Unsupported
                        | io::ErrorKind::ReadOnlyFilesystem
                ) => {}
            Err(error) => return Err(FileError::new("sync", parent, error)),
        }
    }
    Ok(())
}

fn remove_temporaries(env: &Env, dir: &Path) -> Result<(), FileError> {
    for entry in env.disk.list(dir).map_err(|e| FileError::new("list", dir, e))? {
        if entry.name.ends_with(TEMPORARY_SUFFIX) && !entry.is_dir {
            let path = dir.join(&entry.name);
            env.disk.remove_file(&path).map_err(|e| FileError::new("remove", &path, e))?;
        }
    }
    Ok(())
}

/// Opens the votes. They are created before the directory of partitions. If that directory exists without votes, they
/// were lost, and this node could vote twice.
fn open_votes(env: &Env, dir: &Path, shared: &Arc<Shared>, is_new: bool) -> Result<VoteStore, OpenError> {
    let path = dir.join(VOTES_FILE);
    if !exists(&*env.disk, &path)? {
        if !is_new {
            return Err(OpenError::DamagedFile { path, reason: "the file is missing" });
        }
        VoteStore::create(shared, &path)?;
    }
    let votes = VoteStore::open(Arc::clone(shared), path)?;
    if is_new {
        let partitions = dir.join(PARTITIONS_DIR);
        env.disk.create_dir_all(&partitions).map_err(|e| FileError::new("create", &partitions, e))?;
    }
    env.disk.sync_dir(dir).map_err(|e| FileError::new("sync", dir, e))?;
    Ok(votes)
}

fn read_node(env: &Env, dir: &Path) -> Result<Option<Bytes>, OpenError> {
    let path = dir.join(NODE_FILE);
    read_atomic(&*env.disk, &path, AtomicFileKind::Node).map_err(|error| error.into_open_error(path))
}

/// Removes the remains of partitions that were being created, removed or deleted during a crash, and makes the names of
/// the others durable: the last process may have been killed before it did so.
fn clean_up_partitions(env: &Env, dir: &Path, votes: &VoteStore) -> Result<(), FileError> {
    let dir = dir.join(PARTITIONS_DIR);
    for entry in env.disk.list(&dir).map_err(|e| FileError::new("list", &dir, e))? {
        let path = dir.join(&entry.name);
        let bare = entry.name.strip_suffix(NEW_SUFFIX).or_else(|| entry.name.strip_suffix(REMOVED_SUFFIX));
        if entry.is_dir && bare.is_some_and(|name| parse_partition(name).is_some()) {
            env.disk.remove_dir_all(&path).map_err(|e| FileError::new("remove", &path, e))?;
        } else if let Some(id) = removal::parse_marker(&entry.name).filter(|_| !entry.is_dir) {
            if votes.get(id).is_none() && !exists(&*env.disk, &dir.join(partition_name(id)))? {
                env.disk.remove_file(&path).map_err(|e| FileError::new("remove", &path, e))?;
            }
        } else if parse_partition(&entry.name).is_none() && !removal::is_quarantined(&entry.name) {
            tracing::warn!(path = %path.display(), "ignoring an unknown file");
        }
    }
    env.disk.sync_dir(&dir).map_err(|e| FileError::new("sync", &dir, e))
}

/// Removes the segments in the directory of a removed partition, or moves their files to the pool.
fn recycle_segments(shared: &Shared, dir: &Path) -> Result<(), FileError> {
    for entry in shared.disk.list(dir).map_err(|e| FileError::new("list", dir, e))? {
        if SegmentName::parse_log(&entry.name).is_some() {
            shared.recycle_file(&dir.join(&entry.name), entry.len_bytes)?;
        }
    }
    Ok(())
}

/// Locks a data directory, so that no server can open it. `None` if it has no lock file, because no server has ever
/// opened it.
pub(crate) fn lock_shared(disk: &dyn Disk, dir: &Path) -> Result<Option<Box<dyn DiskLock>>, OpenError> {
    let path = dir.join(LOCK_FILE);
    match disk.try_lock_shared(&path) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { dir: dir.to_path_buf() })
        }
        Err(error) => Err(FileError::new("lock", &path, error).into()),
    }
}

/// The partitions in the data directory `dir`.
pub(crate) fn list_partitions(disk: &dyn Disk, dir: &Path) -> Result<Vec<PartitionId>, FileError> {
    let dir = dir.join(PARTITIONS_DIR);
    let entries = disk.list(&dir).map_err(|e| FileError::new("list", &dir, e))?;
    let ids = entries.iter().filter(|entry| entry.is_dir).filter_map(|entry| parse_partition(&entry.name));
    Ok(ids.collect())
}

pub(crate) fn partition_name(id: PartitionId) -> String {
    format!("{:010}", id.get())
}

/// The partition that a directory belongs to, by its name; `None` for any other name.
pub(crate) fn parse_partition(name: &str) -> Option<PartitionId> {
    let id = PartitionId::new(name.parse().ok()?);
    (partition_name(id) == name).then_some(id)
}

fn check_transaction_limits(limits: TransactionLimits) -> Result<(), OpenError> {
    let aborted_max = limits.aborted_max as u64;
    check_setting("open_max", limits.open_max as u64, 1, OPEN_MAX as u64, "1 to 8192")?;
    check_setting("aborted_max", aborted_max, 1, ABORTED_MAX as u64, "1 to 32768")?;
    check_setting("archive_threshold", limits.archive_threshold as u64, 1, aborted_max, "1 to aborted_max")
}

fn check_partition_config(config: &PartitionConfig) -> Result<(), OpenError> {
    check_setting(
        "segment_bytes",
        config.segment_bytes,
        SEGMENT_BYTES_MIN,
        SEGMENT_BYTES_MAX,
        "64 KiB to 1 GiB",
    )?;
    check_setting("producers_max", config.producers_max as u64, 1, PRODUCERS_MAX as u64, "1 to 65536")
}

fn check_setting(
    name: &'static str,
    found: u64,
    min: u64,
    max: u64,
    expected: &'static str,
) -> Result<(), OpenError> {
    if (min..=max).contains(&found) { Ok(()) } else { Err(OpenError::Setting { name, found, expected }) }
}

/// The data directories of nodes directly below `dir`; none if `dir` is a data directory itself. Blocks.
#[must_use]
pub fn nested_data_dirs(disk: &dyn Disk, dir: &Path) -> Vec<PathBuf> {
    // Directories that cannot be read, such as `lost+found`, belong to no node.
    let is_data_dir = |dir: &Path| disk.exists(&dir.join(NODE_FILE)).unwrap_or(false);
    if is_data_dir(dir) {
        return Vec::new();
    }
    let entries = disk.list(dir).unwrap_or_default().into_iter();
    let below = entries.filter(|entry| entry.is_dir).map(|entry| dir.join(entry.name));
    below.filter(|dir| is_data_dir(dir)).collect()
}

/// Lists the files below a directory with their sizes in bytes, sorted by relative path, but at most `files_max` files.
/// Blocks.
///
/// # Errors
/// If a directory cannot be read.
pub fn list_files(disk: &dyn Disk, root: &Path, files_max: usize) -> Result<Vec<(String, u64)>, FileError> {
    let mut files = Vec::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        let path = root.join(&dir);
        let entries = match disk.list(&path) {
            Ok(entries) => entries,
            // The directory was removed after its parent was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.is_empty() => continue,
            Err(error) => return Err(FileError::new("list", &path, error)),
        };
        for entry in entries {
            let below = if dir.is_empty() { entry.name } else { format!("{dir}/{}", entry.name) };
            if entry.is_dir {
                dirs.push(below);
            } else if files.len() < files_max {
                files.push((below, entry.len_bytes));
            }
        }
    }
    files.sort();
    Ok(files)
}
