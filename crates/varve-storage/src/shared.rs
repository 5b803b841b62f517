//! Resources and conditions that all partitions of a data directory share.

use crate::atomic_file::remove_file;
use crate::lru::Lru;
use crate::open_logs::OpenLogs;
use crate::pool::Pool;
use crate::segment::SegmentKey;
use crate::space::{FreeSpace, Headroom};
use crate::sparse_index::SparseIndex;
use crate::tail_cache::CacheBudget;
use crate::{BODY_BYTES_MAX, FileError, StopReason, StorageConfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use varve_archive::{FILE_BYTES_MAX, FileReader};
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
    pub(crate) logs: OpenLogs,
    pub(crate) files: Lru<SegmentKey, Arc<dyn DiskFile>>,
    pub(crate) indexes: Lru<SegmentKey, Arc<SparseIndex>>,
    /// Open archive files, by partition and serial number.
    pub(crate) archive_readers: Lru<(PartitionId, u64), Arc<FileReader>>,
    /// Whether a log with an archive has been open.
    pub(crate) has_archives: AtomicBool,
    next_serial: AtomicU64,
    pub(crate) pool: Pool,
    pub(crate) budget: Arc<CacheBudget>,
    pub(crate) space: FreeSpace,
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
            logs: OpenLogs::default(),
            files: Lru::new(config.read_files_max),
            indexes: Lru::new(CACHED_INDEXES_MAX),
            archive_readers: Lru::new(config.read_files_max / 2),
            has_archives: AtomicBool::new(false),
            next_serial: AtomicU64::new(0),
            budget: Arc::new(CacheBudget::new(TAIL_CACHE_BYTES_TOTAL)),
            space: FreeSpace::new(config.reserve_bytes),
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

    /// A number that no other archive file has had since the storage was opened.
    pub(crate) fn next_serial(&self) -> u64 {
        self.next_serial.fetch_add(1, Ordering::Relaxed)
    }

    /// Closes the cached files and drops the cached indexes of a partition.
    pub(crate) fn evict(&self, partition: PartitionId) {
        self.files.retain(|key| key.0 != partition);
        self.indexes.retain(|key| key.0 != partition);
        self.archive_readers.retain(|key| key.0 != partition);
    }

    /// Records that a log or the votes have stopped after a failed write or sync, and calls the hooks. No partition can
    /// be opened or created then, but the other open logs continue.
    pub(crate) fn fail(&self, error: &FileError) -> StopReason {
        let message = error.to_string().into();
        let reason =
            if error.is_no_space() { StopReason::DiskFull(message) } else { StopReason::Failed(message) };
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
                Some(reason) if reason.is_failure() => reason.clone(),
                _ => return stop.hooks.push(hook),
            }
        };
        hook(failed);
    }

    /// Measures the free disk space, and removes pooled files when they expire, or before their space is needed.
    pub(crate) fn check_free_space(&self) {
        let measure = || self.disk.space(&self.dir).ok();
        self.pool.remove_expired();
        self.space.update(measure);
        if !self.has_space_for_pool() && self.pool.clear() {
            self.space.update(measure);
        }
        self.space.log_change();
    }

    /// Durably removes the file of a deleted segment, or moves it to the pool for reuse.
    pub(crate) fn recycle_file(&self, path: &Path, len_bytes: u64) -> Result<(), FileError> {
        if self.has_space_for_pool() {
            self.pool.put(path, len_bytes)
        } else {
            remove_file(&*self.disk, path)
        }
    }

    /// Files are only kept for reuse while the largest entry fits beside them, and an archive file if one may be needed.
    fn has_space_for_pool(&self) -> bool {
        let archive_bytes = if self.has_archives.load(Ordering::Relaxed) { FILE_BYTES_MAX } else { 0 };
        self.space.fits(BODY_BYTES_MAX as u64 + archive_bytes, Headroom::Whole)
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("dir", &self.dir).finish_non_exhaustive()
    }
}
