//! Watches the list of servers.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::limits::WATCH_HEARTBEAT_MS;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_env::telemetry::Spans;
use varve_types::{ApiError, Reason};

use super::{ListSource, Resolver};
use crate::call_channel::CallChannel;
use crate::error::is_server_specific;
use crate::retry::Backoff;

/// Longest silence of a watched server before another is watched. The connection's keep-alive detects a
/// paused server much later, and until then the client would wait for the old leader.
const SILENCE_MAX: Duration = Duration::from_millis(3 * WATCH_HEARTBEAT_MS);

/// Notes the end of a watch when it is dropped, which also happens if the runtime of the task ends.
struct WatchEnd<'a>(&'a Resolver);

impl Drop for WatchEnd<'_> {
    fn drop(&mut self) {
        self.0.state().is_watched = false;
    }
}

/// The task that watches the list of servers. Dropping this stops it.
#[derive(Debug)]
pub(crate) struct Watcher(AbortHandle);

impl Watcher {
    pub(crate) fn start(resolver: Arc<Resolver>) -> Self {
        Self(varve_env::spawn_task(async move { resolver.watch_members().await }).abort_handle())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Resolver {
    /// Watches the list of servers on one server after the other.
    async fn watch_members(&self) {
        let mut backoff = Backoff::default();
        loop {
            let addr = self.any_server().await;
            let error = self.watch(&addr, &mut backoff).await;
            tracing::debug!(%error, server = &*addr, "stopped watching the list of servers");
            if is_server_specific(&error) {
                self.switch_from(&addr);
            }
            if error.reason == Reason::Unauthenticated {
                // Each wrong password delays the logins of this user from this host, also those with the new password.
                self.succeeded.notified().await;
            }
            sleep(backoff.next(&*self.options.env.entropy)).await;
        }
    }

    /// Applies updates from one server until the stream ends.
    async fn watch(&self, addr: &Arc<str>, backoff: &mut Backoff) -> ApiError {
        let _end = WatchEnd(self);
        let mut outdated = std::pin::pin!(self.until_outdated(addr));
        let mut stream = match self.open_watch(addr).await {
            Ok(stream) => stream,
            Err(error) => return error,
        };
        loop {
            let received = tokio::select! {
                biased;
                received = timeout(SILENCE_MAX, stream.message()) => received,
                () = &mut outdated => {
                    return ApiError::new(Reason::NoLeader, "server has outdated metadata");
                }
            };
            let message = match received {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return ApiError::new(Reason::ConnectionLost, "server closed the stream"),
                Ok(Err(status)) => return self.call_error(addr, &status),
                Err(_) => return ApiError::new(Reason::Deadline, "server sends no heartbeats"),
            };
            self.continue_with(addr);
            // A heartbeat has no list.
            if let Some(servers) = message.servers
                && let Err(error) = self.apply(&servers, addr, ListSource::Watch)
            {
                return error;
            }
            backoff.reset();
        }
    }

    async fn open_watch(&self, addr: &Arc<str>) -> Result<Streaming<v1::WatchServersResponse>, ApiError> {
        // Not counted as outstanding, since it says nothing about the server's load.
        let (channel, _) = self.begin_call(addr)?;
        // The client follows a seed to its new cluster.
        let cluster_id = self.cluster_id().filter(|_| !self.is_seed(addr));
        let channel = CallChannel::new(channel, cluster_id, Spans::off(), &self.options);
        let mut service = ClusterServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let opened = timeout(self.options.attempt_timeout, service.watch_servers(v1::WatchServersRequest {}));
        match opened.await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.call_error(addr, &status)),
            Err(_) => Err(ApiError::new(Reason::Deadline, "server does not answer")),
        }
    }
}
