//! Closes a connection as soon as its credentials are no longer valid.
//!
//! Each kind of credential has a future that checks it again whenever its source changes:
//!
//! | credential | source | future |
//! |---|---|---|
//! | certificate | CAs and revocation lists | `ServerTls::until_rejected` |
//! | name of a node | metadata | `PeerRegistry::until_removed` |
//! | password | metadata | `Users::until_changed` |
//!
//! The expiry of a certificate is known in advance, and limits the age of its connection instead (`listener.rs`).

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use varve_broker::access::log_denial;

/// Closes the connection of `subject` once `revoked` returns a reason, and writes that to the audit log. Requests in
/// progress get no answer. `close` is the connection's token.
pub(crate) fn close_when_revoked(
    close: CancellationToken,
    subject: Arc<str>,
    addr: SocketAddr,
    revoked: impl Future<Output: Display> + Send + 'static,
) {
    // A task of its own, because the task of the connection would poll `revoked` for each request.
    drop(varve_env::spawn_task(async move {
        if let Some(reason) = close.run_until_cancelled(revoked).await {
            log_denial(&subject, addr, "cluster", "stay connected", &reason.to_string());
            close.cancel();
        }
    }));
}
