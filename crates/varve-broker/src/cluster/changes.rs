//! Waits for changes of the metadata, of gossip, or of any other watch.

use tokio::sync::watch;

/// Waits for the next change of a watch. Never returns once the sender is gone, so that a loop around it does not spin.
pub async fn next_change<T>(watch: &mut watch::Receiver<T>) {
    if watch.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
