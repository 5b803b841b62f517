//! Resources and conditions that all partitions of a data directory share.

use crate::atomic_file::remove_file;
use crate::lru::Lru;
use crate::pool::Pool;
use crate::segment::SegmentKey;
use crate::sparse_index::SparseIndex;
use crate::tail_cache::CacheBudget;
use crate::{FileError, StopReason, StorageConfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use varve_env::Entropy;
use varve_env::disk::{Disk, DiskFile, SalvageDisk};
use varve_env::telemetry::{Histogram, Telemetry, catalogue};
use varve_types::PartitionId;

/// Maximum number of sparse indexes of completed segments in memory.
const CACHED_INDEXES_MAX: usize = 64;
/// Maximum bytes of all tail caches together.
const TAIL_CACHE_BYTES_TOTAL: usize = 256 * 1024 * 1024;
/// Maximum number of unreadable blocks that [`Shared::salvage_disk`] skips. On a failing hard disk, the read of each one
/// can take many seconds.
const UNREADABLE_BLOCKS_MAX: usize = 16;
/// The reserve is at most this fraction of the disk (1/n).
const RESERVE_DISK_PARTS: u64 = 20;

/// Called when a write has failed permanently.
pub(crate) type StopHook = Box<dyn FnOnce(StopReason) + Send>;

/// Called whenever damage is found.
pub(crate) type DamageHook = Box<dyn Fn() + Send + Sync>;

/// Resources and conditions that all partitions of a data directory share.
pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) dir: PathBuf,
    pub(crate) config: StorageConfig,
    pub(crate) files: Lru<SegmentKey, Arc<dyn DiskFile>>,
    pub(crate) indexes: Lru<SegmentKey, Arc<SparseIndex>>,
    pub(crate) pool: Pool,
    pub(crate) budget: Arc<CacheBudget>,
    low_space: AtomicBool,
    /// Bytes of the entries that were accepted since the start, and of the zeros that were written ahead. An entry
    /// counts with its memory, which is more than its frame.
    accepted_bytes: AtomicU64,
    /// Those of them that are written, or never will be. The file system does not count the others as used.
    written_bytes: AtomicU64,
    /// The value of `accepted_bytes` at which the disk is full, according to the last check. `u64::MAX` if the free
    /// space is unknown.
    accepted_bytes_max: AtomicU64,
    /// New batches are only accepted while more than this is free.
    reserve_bytes: AtomicU64,
    /// Whether the free space was insufficient for an append since the last check.
    needs_space: AtomicBool,
    stop: Mutex<StopState>,
    pub(crate) on_damage: OnceLock<DamageHook>,
    /// Duration of syncs, and number of entries per sync.
    pub(crate) sync_duration: Histogram<f64>,
    pub(crate) sync_entries: Histogram<f64>,
}

#[derive(Default)]
struct StopState {
    reason: Option<StopReason>,
    hooks: Vec<StopHook>,
}

impl Shared {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        entropy: Arc<dyn Entropy>,
        dir: PathBuf,
        config: StorageConfig,
        pool: Pool,
        telemetry: &Telemetry,
    ) -> Self {
        Self {
            files: Lru::new(config.read_files_max),
            indexes: Lru::new(CACHED_INDEXES_MAX),
            budget: Arc::new(CacheBudget::new(TAIL_CACHE_BYTES_TOTAL)),
            low_space: AtomicBool::new(false),
            accepted_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            accepted_bytes_max: AtomicU64::new(u64::MAX),
            reserve_bytes: AtomicU64::new(0),
            needs_space: AtomicBool::new(false),
            stop: Mutex::default(),
            on_damage: OnceLock::new(),
            sync_duration: telemetry.histogram(&catalogue::FSYNC_DURATION),
            sync_entries: telemetry.histogram(&catalogue::FSYNC_ENTRIES),
            disk,
            entropy,
            dir,
            config,
            pool,
        }
    }

    /// Reads files that have a few unreadable blocks.
    pub(crate) fn salvage_disk(&self) -> SalvageDisk {
        SalvageDisk::with_limit(Arc::clone(&self.disk), UNREADABLE_BLOCKS_MAX)
    }

    /// Closes the cached files and drops the cached indexes of a partition.
    pub(crate) fn evict(&self, partition: PartitionId) {
        self.files.retain(|key| key.0 != partition);
        self.indexes.retain(|key| key.0 != partition);
    }

    /// Records that a log or the votes have stopped after a failed write or sync, and calls the hooks. No partition can
    /// be opened or created then, but the other open logs continue.
    pub(crate) fn fail(&self, error: &FileError) -> StopReason {
        let reason = StopReason::Failed(error.to_string().into());
        tracing::error!(%error, "a write failed: its log has stopped until the next start");
        let hooks = {
            let mut stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner);
            stop.reason.get_or_insert_with(|| reason.clone());
            std::mem::take(&mut stop.hooks)
        };
        hooks.into_iter().for_each(|hook| hook(reason.clone()));
        reason
    }

    /// Marks the storage as closed, unless it has failed before.
    pub(crate) fn set_closed(&self) {
        let mut stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner);
        stop.reason.get_or_insert(StopReason::Closed);
    }

    pub(crate) fn stopped(&self) -> Option<StopReason> {
        self.stop.lock().unwrap_or_else(PoisonError::into_inner).reason.clone()
    }

    pub(crate) fn on_stopped(&self, hook: StopHook) {
        let failed = {
            let mut stop = self.stop.lock().unwrap_or_else(PoisonError::into_inner);
            match &stop.reason {
                Some(reason @ StopReason::Failed(_)) => reason.clone(),
                _ => return stop.hooks.push(hook),
            }
        };
        hook(failed);
    }

    /// Checks the free disk space. Removes pooled files if space is low or was insufficient for an append.
    pub(crate) fn check_free_space(&self) {
        let needs_space = self.needs_space.swap(false, Ordering::Relaxed);
        let mut space = self.measure_free_space();
        if (needs_space || space.is_some_and(FreeSpace::is_low)) && self.pool.shrink(0) {
            space = self.measure_free_space();
        }
        let Some(space) = space else {
            self.accepted_bytes_max.store(u64::MAX, Ordering::Relaxed);
            return;
        };
        let accepted_bytes_max = space.written_bytes.saturating_add(space.free_bytes);
        self.accepted_bytes_max.store(accepted_bytes_max, Ordering::Relaxed);
        self.reserve_bytes.store(space.reserve_bytes, Ordering::Relaxed);
        let was_low = self.low_space.swap(space.is_low(), Ordering::Relaxed);
        match (was_low, space.is_low()) {
            (false, true) => {
                tracing::warn!("the disk is almost full: records are rejected until space is freed")
            }
            (true, false) => tracing::info!("the disk has enough free space again: records are accepted"),
            _ => {}
        }
    }

    /// Records that a write found the disk full. Until the next check, only entries that may use the whole reserve are
    /// accepted.
    pub(crate) fn set_full(&self) {
        self.accepted_bytes_max.store(0, Ordering::Relaxed);
        self.low_space.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.low_space.load(Ordering::Relaxed)
    }

    /// Whether this many bytes can be written without using the reserve. True for 0 bytes.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.fits(bytes, self.reserve_bytes.load(Ordering::Relaxed))
    }

    /// Whether new entries of this size are accepted. More than the reserve must be free before the append, and at
    /// least half of the reserve after it. True for 0 bytes.
    ///
    /// An append may use a part of the reserve, because a leader only hands over to a node with more space when its
    /// disk is full ([`PartitionLog::is_full`](crate::PartitionLog::is_full)). Otherwise, a leader whose disk is almost
    /// full would reject large batches, and remain the leader.
    pub(crate) fn has_room_for_new(&self, bytes: u64) -> bool {
        bytes == 0 || self.has_room_after(0, bytes)
    }

    /// Like [`Shared::has_room_for_new`], if `earlier_bytes` are appended first.
    pub(crate) fn has_room_after(&self, earlier_bytes: u64, bytes: u64) -> bool {
        self.has_room(earlier_bytes + 1) && self.has_room_for_accepted(earlier_bytes + bytes)
    }

    /// Like [`Shared::has_room`], for entries that a leader has already accepted. They may use half of the reserve, so
    /// that leaders reject batches before their followers run out of space.
    pub(crate) fn has_room_for_accepted(&self, bytes: u64) -> bool {
        self.fits(bytes, self.reserve_bytes.load(Ordering::Relaxed) / 2)
    }

    /// Whether `bytes` can be written while `kept_bytes` remain free. If not, the next check removes pooled files.
    pub(crate) fn fits(&self, bytes: u64, kept_bytes: u64) -> bool {
        let needed =
            self.accepted_bytes.load(Ordering::Relaxed).saturating_add(bytes).saturating_add(kept_bytes);
        let fits = bytes == 0 || needed <= self.accepted_bytes_max.load(Ordering::Relaxed);
        if !fits {
            self.needs_space.store(true, Ordering::Relaxed);
        }
        fits
    }

    /// Counts accepted bytes, so that a burst between two checks does not use up the reserve.
    pub(crate) fn add_accepted(&self, bytes: u64) {
        self.accepted_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts accepted bytes that are written, or never will be.
    pub(crate) fn add_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Measures the free space; `None` if the operating system does not report it.
    fn measure_free_space(&self) -> Option<FreeSpace> {
        // Read first: bytes that are written meanwhile count as used twice, and not as free.
        let written_bytes = self.written_bytes.load(Ordering::Relaxed);
        let space = self.disk.space(&self.dir).ok()?;
        let reserve_bytes = self.config.reserve_bytes.min(space.total_bytes / RESERVE_DISK_PARTS);
        Some(FreeSpace { free_bytes: space.available_bytes, written_bytes, reserve_bytes })
    }

    /// Durably removes the file of a deleted segment, or moves it to the pool for reuse. On a disk with little space,
    /// no files are kept.
    pub(crate) fn recycle_file(&self, path: &Path, len_bytes: u64) -> Result<(), FileError> {
        if self.is_low_on_space() { remove_file(&*self.disk, path) } else { self.pool.put(path, len_bytes) }
    }
}

/// The free disk space.
#[derive(Clone, Copy)]
struct FreeSpace {
    free_bytes: u64,
    /// [`Shared::written_bytes`] before the measurement.
    written_bytes: u64,
    /// New batches are only accepted while more than this is free.
    reserve_bytes: u64,
}

impl FreeSpace {
    fn is_low(self) -> bool {
        self.free_bytes <= self.reserve_bytes
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("dir", &self.dir).finish_non_exhaustive()
    }
}
