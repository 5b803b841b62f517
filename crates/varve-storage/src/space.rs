//! Free disk space, and which writes may use it.
//!
//! The disk counts as full when only the reserve is free. Each kind of write must leave a part of the reserve
//! ([`Headroom`]), so that clients cannot use it up. If a write finds no space anyway, the storage stops.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use varve_env::disk::DiskSpace;

/// The reserve is at most this fraction of the disk (1/n).
const RESERVE_DISK_PARTS: u64 = 20;

/// Background copies leave this many bytes free beyond the reserve, or a tenth of the disk if that is less.
const COPY_MARGIN_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// How much of the reserve a write must leave free.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Headroom {
    /// For new records, and for optimizations: zeros that are written ahead, and pooled files.
    Whole,
    /// For records that a leader has accepted, so that leaders reject records before their followers do, and for
    /// archive files.
    Half,
    /// For commands, so that consumers can commit their offsets while records are rejected, and for new partitions.
    Quarter,
}

/// The free space of a data directory: the last measurement, less what was accepted since.
pub(crate) struct FreeSpace {
    /// [`StorageConfig::reserve_bytes`](crate::StorageConfig::reserve_bytes).
    reserve_bytes_max: u64,
    reserve_bytes: AtomicU64,
    copy_margin_bytes: AtomicU64,
    /// Bytes of the entries that were accepted since the start, and of the zeros that were written ahead. An entry
    /// counts with its memory, which is more than its frame.
    accepted_bytes: AtomicU64,
    /// The accepted bytes that are written, or never will be. The file system does not count the others as used.
    written_bytes: AtomicU64,
    /// The value of `accepted_bytes` at which nothing is free. `u64::MAX` if the free space is unknown.
    accepted_bytes_max: AtomicU64,
    /// Whether the disk was full at the last call of [`FreeSpace::log_change`].
    was_full: AtomicBool,
}

impl FreeSpace {
    pub(crate) fn new(reserve_bytes_max: u64) -> Self {
        Self {
            reserve_bytes_max,
            reserve_bytes: AtomicU64::new(0),
            copy_margin_bytes: AtomicU64::new(0),
            accepted_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            accepted_bytes_max: AtomicU64::new(u64::MAX),
            was_full: AtomicBool::new(false),
        }
    }

    /// Takes a new measurement. `measure` returns `None` if the operating system does not report the free space.
    pub(crate) fn update(&self, measure: impl FnOnce() -> Option<DiskSpace>) {
        // Read first: bytes that are written meanwhile count as used twice, and not as free.
        let written_bytes = self.written_bytes.load(Ordering::Relaxed);
        let Some(space) = measure() else {
            return self.accepted_bytes_max.store(u64::MAX, Ordering::Relaxed);
        };
        let reserve_bytes = self.reserve_bytes_max.min(space.total_bytes / RESERVE_DISK_PARTS);
        self.reserve_bytes.store(reserve_bytes, Ordering::Relaxed);
        self.copy_margin_bytes.store(COPY_MARGIN_BYTES_MAX.min(space.total_bytes / 10), Ordering::Relaxed);
        self.accepted_bytes_max.store(written_bytes.saturating_add(space.available_bytes), Ordering::Relaxed);
    }

    /// Logs when the disk has become full, or has space again.
    pub(crate) fn log_change(&self) {
        let is_full = self.is_full();
        match (self.was_full.swap(is_full, Ordering::Relaxed), is_full) {
            (false, true) => {
                tracing::warn!("the disk is almost full: records are rejected until space is freed")
            }
            (true, false) => tracing::info!("the disk has enough free space again: records are accepted"),
            _ => {}
        }
    }

    /// Whether no more than the reserve is free.
    fn is_full(&self) -> bool {
        !self.fits(1, Headroom::Whole)
    }

    /// Whether `headroom` remains free after a write of `bytes`.
    pub(crate) fn fits(&self, bytes: u64, headroom: Headroom) -> bool {
        let reserve_bytes = self.reserve_bytes.load(Ordering::Relaxed);
        let kept_bytes = match headroom {
            Headroom::Whole => reserve_bytes,
            Headroom::Half => reserve_bytes / 2,
            Headroom::Quarter => reserve_bytes / 4,
        };
        let accepted_bytes = self.accepted_bytes.load(Ordering::Relaxed);
        let needed_bytes = accepted_bytes.saturating_add(bytes).saturating_add(kept_bytes);
        needed_bytes <= self.accepted_bytes_max.load(Ordering::Relaxed)
    }

    /// Whether a background copy of `bytes` leaves ample space for new records.
    pub(crate) fn fits_copy(&self, bytes: u64) -> bool {
        self.fits(bytes.saturating_add(self.copy_margin_bytes.load(Ordering::Relaxed)), Headroom::Whole)
    }

    /// Counts accepted bytes, so that a burst between two measurements does not use up the reserve.
    pub(crate) fn add_accepted(&self, bytes: u64) {
        self.accepted_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts accepted bytes that are written, or never will be.
    pub(crate) fn add_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
