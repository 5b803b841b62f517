//! The connections to one server.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;
use tonic::transport::Channel;
use tower::Service;
use varve_types::ApiError;

use crate::call_channel::{CallCounter, OutstandingCall};
use crate::read_ahead::ReadAhead;
use crate::tls_detection::{LastTlsRejection, TlsRejection};
use crate::{ClientBuilder, channel};

/// Outstanding calls on one connection, beyond which another one is opened. Servers accept 1,024. Further calls would
/// wait until others end, and a stream of records never ends.
pub(super) const CALLS_PER_CONNECTION_MAX: usize = 512;

/// How long reads avoid a server after a failure, if another is available.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(2);

/// The channels to one server, and its state.
#[derive(Debug)]
pub(super) struct ServerChannels {
    addr: Arc<str>,
    /// The host and port as the user wrote them.
    authority: Arc<str>,
    /// For all calls except the streams of consumers.
    calls: ChannelPool,
    /// The channels of each consumer, which is identified by its [`ReadAhead`]. Records that a consumer has not read
    /// yet fill the flow control window of the connection, and no other call on it would be answered until the consumer
    /// continues. An application that waits for such a call before it reads the next record would wait forever.
    reads: Vec<(Weak<ReadAhead>, ChannelPool)>,
    failed_at: Option<Instant>,
    tls_rejection: LastTlsRejection,
}

/// Channels to the same server, each with one connection. A new one is opened when the others have no room for a call.
#[derive(Debug, Default)]
struct ChannelPool(Vec<(Channel, CallCounter)>);

impl ServerChannels {
    pub(super) fn new(addr: Arc<str>, authority: Arc<str>) -> Self {
        Self {
            addr,
            authority,
            calls: ChannelPool::default(),
            reads: Vec::new(),
            failed_at: None,
            tls_rejection: LastTlsRejection::default(),
        }
    }

    /// Returns a channel, and a guard that counts the call as outstanding.
    ///
    /// # Errors
    /// If the server's address is invalid.
    pub(super) fn begin_call(
        &mut self,
        options: &ClientBuilder,
    ) -> Result<(Channel, OutstandingCall), ApiError> {
        let Self { addr, authority, calls, tls_rejection, .. } = self;
        calls.begin(|| channel::open(addr, authority, options, tls_rejection.clone()))
    }

    /// Like [`ServerChannels::begin_call`], for a stream of records to a consumer, which `read_ahead` identifies. A new
    /// consumer takes over the channels of a dropped one if possible.
    ///
    /// # Errors
    /// If the server's address is invalid.
    pub(super) fn begin_read(
        &mut self,
        read_ahead: &Arc<ReadAhead>,
        options: &ClientBuilder,
    ) -> Result<(Channel, OutstandingCall), ApiError> {
        let Self { addr, authority, reads, tls_rejection, .. } = self;
        let consumer = Arc::downgrade(read_ahead);
        let own = reads.iter().position(|(known, _)| known.ptr_eq(&consumer));
        let found = own.or_else(|| reads.iter().position(|(known, _)| known.strong_count() == 0));
        let mut channels = found.map(|found| reads.swap_remove(found).1).unwrap_or_default();
        let begun = channels.begin(|| channel::open(addr, authority, options, tls_rejection.clone()));
        // Closes the connections of other dropped consumers.
        reads.retain(|(known, _)| known.strong_count() > 0);
        reads.push((consumer, channels));
        begun
    }

    /// The last rejection of a connection on these channels.
    pub(super) fn tls_rejection(&self) -> Option<TlsRejection> {
        self.tls_rejection.last()
    }

    /// The number of outstanding calls, including streams.
    pub(super) fn outstanding(&self) -> usize {
        let reads = self.reads.iter().map(|(_, channels)| channels.outstanding());
        self.calls.outstanding() + reads.sum::<usize>()
    }

    pub(super) fn record_success(&mut self) {
        self.failed_at = None;
    }

    pub(super) fn record_failure(&mut self) {
        self.failed_at = Some(Instant::now());
    }

    pub(super) fn is_available(&self) -> bool {
        self.failed_at.is_none_or(|failed_at| failed_at.elapsed() >= FAILURE_COOLDOWN)
    }

    /// The number of channels for calls, and for streams of consumers.
    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.calls.0.len(), self.reads.iter().map(|(_, channels)| channels.0.len()).sum())
    }
}

impl ChannelPool {
    /// Begins a call on a channel that has room for it, and opens another one if there is none.
    fn begin(
        &mut self,
        open: impl FnOnce() -> Result<Channel, ApiError>,
    ) -> Result<(Channel, OutstandingCall), ApiError> {
        let has_room = |(_, calls): &(Channel, CallCounter)| calls.get() < CALLS_PER_CONNECTION_MAX;
        while let Some(found) = self.0.iter().position(has_room) {
            let (channel, calls) = &self.0[found];
            let mut channel = channel.clone();
            if !has_ended(&mut channel) {
                return Ok((channel, calls.begin()));
            }
            self.0.swap_remove(found);
        }
        let channel = open()?;
        let calls = CallCounter::default();
        let call = calls.begin();
        self.0.push((channel.clone(), calls));
        Ok((channel, call))
    }

    fn outstanding(&self) -> usize {
        self.0.iter().map(|(_, calls)| calls.get()).sum()
    }
}

/// Whether a channel has failed for good, because the runtime in which it was opened has ended.
fn has_ended(channel: &mut Channel) -> bool {
    matches!(channel.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
}
