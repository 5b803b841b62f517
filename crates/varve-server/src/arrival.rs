//! The deadline of a request that is arriving, for all protocols.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{ARRIVAL_PAUSE_MAX, ARRIVAL_TIMEOUT};

/// If data is noticed so long after its deadline, the server was not reading, which is not the fault of the client.
const STALL_MIN: Duration = Duration::from_secs(1);

/// When more of a request must have arrived.
///
/// A request has the memory for all of its bytes while it arrives. So it must keep the pace at which it is complete
/// within [`ARRIVAL_TIMEOUT`], and may fall behind that pace by [`ARRIVAL_PAUSE_MAX`]. A fast start saves no time for
/// later: a client cannot keep much memory by sending little.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArrivalDeadline {
    at: Instant,
    request_bytes: usize,
}

impl ArrivalDeadline {
    /// For this many bytes, from now on.
    pub(crate) fn new(request_bytes: usize) -> Self {
        Self { at: Instant::now() + ARRIVAL_PAUSE_MAX, request_bytes: request_bytes.max(1) }
    }

    pub(crate) fn at(&self) -> Instant {
        self.at
    }

    /// This many more bytes have arrived.
    pub(crate) fn extend(&mut self, bytes: usize) {
        let now = Instant::now();
        let latest = now + ARRIVAL_PAUSE_MAX;
        let part = bytes.min(self.request_bytes) as f64 / self.request_bytes as f64;
        self.at = match now > self.at + STALL_MIN {
            true => latest,
            false => latest.min(self.at + ARRIVAL_TIMEOUT.mul_f64(part)),
        };
    }
}

/// The error message for a request that has missed its deadline.
pub(crate) fn too_slow() -> String {
    format!(
        "the request arrives too slowly: it must not pause for {} s, and must be complete within {} s",
        ARRIVAL_PAUSE_MAX.as_secs(),
        ARRIVAL_TIMEOUT.as_secs()
    )
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MIB: usize = 1024 * 1024;

    /// Sends parts of 100 MiB, one each second. Returns the number of the first one that is late.
    async fn first_late(parts: impl IntoIterator<Item = usize>) -> Option<u64> {
        let mut deadline = ArrivalDeadline::new(100 * MIB);
        for (second, bytes) in (1..).zip(parts) {
            advance(Duration::from_secs(1)).await;
            if Instant::now() > deadline.at() {
                return Some(second);
            }
            deadline.extend(bytes);
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn request_must_keep_its_pace() {
        let pause = ARRIVAL_PAUSE_MAX.as_secs();
        assert_eq!(first_late([100 * MIB / 60; 60]).await, None);
        assert_eq!(first_late([1; 60]).await, Some(pause + 1));
        assert_eq!(first_late([99 * MIB].into_iter().chain([1; 60])).await, Some(pause + 2));
    }

    #[tokio::test(start_paused = true)]
    async fn stall_of_the_server_does_not_count() {
        let mut deadline = ArrivalDeadline::new(100 * MIB);
        advance(2 * ARRIVAL_PAUSE_MAX).await;
        deadline.extend(1);
        assert_eq!(deadline.at(), Instant::now() + ARRIVAL_PAUSE_MAX);
    }
}
