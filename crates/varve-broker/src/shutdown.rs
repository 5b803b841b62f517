//! The signal that the node is about to stop.

use tokio_util::sync::CancellationToken;
use varve_types::{ApiError, Reason};

/// Notifies requests in progress that the node is about to stop. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct Shutdown(CancellationToken);

impl Shutdown {
    /// Signals that the node is about to stop.
    pub fn begin(&self) {
        self.0.cancel();
    }

    /// Whether the node is about to stop.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Returns once the node is about to stop.
    pub async fn begun(&self) {
        self.0.cancelled().await;
    }

    /// The error for requests that end because the node stops.
    #[must_use]
    pub fn error() -> ApiError {
        let message = "this server is stopping: use another one, or try again when it is back";
        ApiError::new(Reason::ShuttingDown, message)
    }
}
