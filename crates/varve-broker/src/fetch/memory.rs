//! The memory for the records of one response, for all protocols. It is reserved before they are read, because hundreds
//! of reads can wait for the disk or the `CpuPool` at the same time.

use tokio::sync::OwnedSemaphorePermit;

use crate::limits::{STREAM_PIECE_BYTES_MAX, STREAM_PIECE_BYTES_SMALL};
use crate::memory_budget::{ClientBudget, MemoryPermit};

/// The room for records in a response, and the memory that is reserved for them. Up to
/// [`STREAM_PIECE_BYTES_SMALL`] need none.
///
/// A read takes what fits into the room. The first batch or record may exceed it, so that a client always makes
/// progress, but only with memory of its own. Without that, the read returns nothing ([`ReadMemory::is_lacking`]), and
/// its caller decides whether to wait.
#[derive(Debug)]
pub struct ReadMemory {
    budget: ClientBudget,
    permit: Option<MemoryPermit>,
    /// The bytes that `permit` stands for.
    reserved: usize,
    /// The bytes that the response may have.
    room: usize,
    /// The bytes that it has.
    used: usize,
    /// The bytes that it keeps in memory, if that is more: records keep their whole batch.
    kept: usize,
    /// The bytes that the last read has needed in vain.
    refused: Option<usize>,
    /// Whether more is only reserved while half of the budget is free.
    needs_spare: bool,
}

impl ReadMemory {
    /// For a response of up to `bytes`. See [`ReadMemory::reserve`].
    #[must_use]
    pub fn new(budget: ClientBudget, bytes: usize) -> Self {
        let mut memory = Self {
            budget,
            permit: None,
            reserved: 0,
            room: 0,
            used: 0,
            kept: 0,
            refused: None,
            needs_spare: false,
        };
        memory.reserve(bytes);
        memory
    }

    /// For the next piece of a gRPC client. Large pieces are faster, but leave half of the memory to batches that
    /// cannot do with less.
    pub(super) fn for_piece(budget: &ClientBudget) -> Self {
        let bytes = if budget.has_spare() { STREAM_PIECE_BYTES_MAX } else { STREAM_PIECE_BYTES_SMALL };
        Self::new(budget.clone(), bytes)
    }

    /// For the next piece of a stream. Its client may pause for any time, so that even a large batch leaves the other
    /// half of the memory to single reads.
    pub(super) fn for_stream(budget: &ClientBudget) -> Self {
        Self { needs_spare: true, ..Self::for_piece(budget) }
    }

    /// For a small piece of a stream, or one batch of any size. `turn` takes the place of its memory.
    pub(super) fn for_turn(budget: &ClientBudget, turn: Option<OwnedSemaphorePermit>) -> Self {
        let small = Self::new(budget.clone(), STREAM_PIECE_BYTES_SMALL);
        Self { permit: turn.map(MemoryPermit::of_stream), reserved: usize::MAX, ..small }
    }

    /// Makes room for a response of `bytes`. If there is not enough memory, the response is small instead of delayed,
    /// because a client that never reads its responses never releases their memory.
    pub fn reserve(&mut self, bytes: usize) {
        self.room = if self.try_cover(bytes) { bytes } else { STREAM_PIECE_BYTES_SMALL };
    }

    /// The bytes that the response has.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used
    }

    /// The bytes for which there is still room.
    #[must_use]
    pub fn bytes_left(&self) -> usize {
        self.room.saturating_sub(self.used)
    }

    /// Whether the last read has stopped at a batch or record that does not fit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.refused.is_some()
    }

    /// Whether there was no memory for the first batch or record.
    #[must_use]
    pub fn is_lacking(&self) -> bool {
        self.is_full() && self.used == 0
    }

    /// Waits for the memory that is lacking, without keeping any meanwhile. May be cancelled.
    pub async fn wait(&mut self) {
        let Some(bytes) = self.refused.take() else { return };
        self.kept = 0;
        self.release_unused();
        self.permit = Some(self.budget.reserve(bytes).await);
        self.reserved = bytes;
    }

    /// Leaves the memory that the response does not need to others. Call [`ReadMemory::reserve`] before another read.
    pub fn release_unused(&mut self) {
        let bytes = self.used.max(self.kept);
        match &mut self.permit {
            Some(permit) if bytes > STREAM_PIECE_BYTES_SMALL => {
                permit.shrink(bytes);
                self.reserved = self.reserved.min(bytes);
            }
            _ => {
                self.permit = None;
                self.reserved = 0;
            }
        }
    }

    /// The memory to keep until the client has received the response; `None` for a small one.
    #[must_use]
    pub fn into_permit(mut self) -> Option<MemoryPermit> {
        self.release_unused();
        self.permit
    }

    /// Begins a read.
    pub(super) fn begin(&mut self) {
        self.refused = None;
    }

    /// Adds bytes to the response.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.used += bytes;
    }

    /// Whether a read may take a batch or record that is larger than it has asked for.
    pub(crate) fn admit(&mut self, bytes: usize) -> bool {
        if self.used > 0 && bytes > self.bytes_left() {
            self.refused = Some(bytes);
            return false;
        }
        self.keep(bytes)
    }

    /// Whether a read may keep this many bytes in memory, besides the response so far. Reserves them.
    pub(super) fn keep(&mut self, bytes: usize) -> bool {
        let total = self.used + bytes;
        let is_covered = self.try_cover(total);
        match is_covered {
            true => self.kept = self.kept.max(total),
            false => self.refused = Some(total),
        }
        is_covered
    }

    /// Reserves what is missing for this many bytes, if there is enough.
    fn try_cover(&mut self, bytes: usize) -> bool {
        if bytes <= self.reserved.max(STREAM_PIECE_BYTES_SMALL) {
            return true;
        }
        if self.needs_spare && !self.budget.has_spare() {
            return false;
        }
        let Some(more) = self.budget.try_reserve(bytes - self.reserved) else { return false };
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
        self.reserved = bytes;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use varve_types::BATCH_BYTES_MAX;

    use super::*;
    use crate::access::Principal;
    use crate::limits::CONSUME_BUDGET_BYTES;
    use crate::memory_budget::MemoryBudget;

    #[test]
    fn paused_streams_leave_memory_for_single_reads() {
        let budget = MemoryBudget::new(CONSUME_BUDGET_BYTES);
        let client = budget.client(&Principal::Anonymous, Ipv4Addr::LOCALHOST.into());
        // All of them begin to read before the first one finds a large batch.
        let mut streams: Vec<_> = (0..32).map(|_| ReadMemory::for_stream(&client)).collect();
        for stream in &mut streams {
            stream.admit(BATCH_BYTES_MAX);
        }
        assert!(ReadMemory::for_piece(&client).admit(BATCH_BYTES_MAX));
    }
}
