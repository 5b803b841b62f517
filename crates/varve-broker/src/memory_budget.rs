//! Memory that the clients of a node share: for requests, and for responses that they have not received.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::access::Principal;
use crate::limits::STREAM_BYTES_IN_FLIGHT_MAX;

/// Memory that clients share, for requests that are arriving or not yet answered. A clone is another handle.
///
/// Memory is reserved for a whole request when its first bytes arrive, so that requests never wait for each other with
/// half of what they need. Only a gRPC request with many records that are not encoded as a batch reserves more while it
/// arrives, because their number is not known before.
///
/// One client may reserve at most half of the memory, so that it cannot stop all others. It may announce large requests
/// without sending them, or its batches may wait for a partition without a leader.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes: usize,
    /// The bytes that one client may reserve.
    share_bytes: usize,
    free: Arc<Semaphore>,
    clients: Mutex<Clients>,
}

/// A semaphore for each client with requests. Those of other clients are removed when there are many.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    free: HashMap<Client, Arc<Semaphore>>,
    /// The number of clients at which those without requests are removed.
    clean_at: usize,
}

/// All connections with the same certificate or user count as one client. Without these, all connections from the same
/// address do.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum Client {
    Subject(Arc<str>),
    Address(IpAddr),
    /// Another node, which reads for its clients.
    Peer(u64),
}

/// The part of a [`MemoryBudget`] that one client may use. A clone is another handle.
#[derive(Clone, Debug)]
pub struct ClientBudget {
    node: Arc<Shared>,
    /// The free memory of the client.
    free: Arc<Semaphore>,
    /// For responses: how long the client may take to receive one.
    receive_limit: Option<ReceiveLimit>,
}

/// How long a client may take to receive a response. Otherwise, a client that never reads its responses would keep
/// their memory as long as its connection is open.
#[derive(Clone, Debug)]
pub struct ReceiveLimit {
    /// Ends the client's connection when it is cancelled.
    pub close: Arc<CancellationToken>,
    /// The longest time from the reservation of the memory until its release. A slow client may take longer while at
    /// least half of the memory is free.
    pub time_max: Duration,
}

/// Reserved memory. It is free again when this is dropped.
#[derive(Debug)]
pub struct MemoryPermit {
    of_client: Option<OwnedSemaphorePermit>,
    of_node: Option<OwnedSemaphorePermit>,
    _receive_timer: Option<ReceiveTimer>,
}

/// Applies a [`ReceiveLimit`] until it is dropped.
#[derive(Debug)]
struct ReceiveTimer(AbortHandle);

impl ReceiveLimit {
    /// Begins the time for one response, which uses memory of `budget`.
    fn start(&self, budget: &ClientBudget) -> ReceiveTimer {
        let Self { close, time_max } = self.clone();
        let budget = budget.clone();
        let timer = varve_env::spawn_task(async move {
            sleep(time_max).await;
            while budget.has_spare() {
                sleep(time_max).await;
            }
            close.cancel();
        });
        ReceiveTimer(timer.abort_handle())
    }
}

impl Drop for ReceiveTimer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl MemoryPermit {
    /// The permit of a large piece for which no memory is reserved. A stream has one such piece at a time.
    pub(crate) fn of_stream(permit: OwnedSemaphorePermit) -> Self {
        Self { of_client: Some(permit), of_node: None, _receive_timer: None }
    }

    /// Adds memory that was reserved later for the same request.
    pub fn merge(&mut self, other: Self) {
        for (permit, other) in [(&mut self.of_client, other.of_client), (&mut self.of_node, other.of_node)] {
            match (permit, other) {
                (Some(permit), Some(other)) => permit.merge(other),
                (permit, other) => *permit = permit.take().or(other),
            }
        }
    }

    /// Releases what exceeds this many bytes.
    pub fn shrink(&mut self, bytes: usize) {
        for permit in [&mut self.of_client, &mut self.of_node].into_iter().flatten() {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

/// Data that releases its memory when it is dropped. A connection keeps data until it can be sent, which can be long
/// after the response is complete.
pub fn with_memory<M: Send + 'static>(data: Bytes, memory: M) -> Bytes {
    struct Reserved<M> {
        data: Bytes,
        _memory: M,
    }

    impl<M> AsRef<[u8]> for Reserved<M> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }

    Bytes::from_owner(Reserved { data, _memory: memory })
}

impl MemoryBudget {
    /// A budget of this many bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let bytes = bytes.min(u32::MAX as usize);
        // A small budget is shared without limits, because a single request may need all of it.
        let share_bytes = (bytes / 2).max(STREAM_BYTES_IN_FLIGHT_MAX).min(bytes);
        Self(Arc::new(Shared {
            bytes,
            share_bytes,
            free: Arc::new(Semaphore::new(bytes)),
            clients: Mutex::default(),
        }))
    }

    /// All bytes.
    #[must_use]
    pub fn limit_bytes(&self) -> usize {
        self.0.bytes
    }

    /// The reserved bytes.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.0.bytes.saturating_sub(self.0.free.available_permits())
    }

    /// The budget of a client.
    #[must_use]
    pub fn client(&self, principal: &Principal, addr: IpAddr) -> ClientBudget {
        self.share_of(match principal {
            Principal::Subject(subject) => Client::Subject(Arc::clone(&subject.name)),
            Principal::Anonymous | Principal::Node { .. } => Client::Address(addr),
        })
    }

    pub(crate) fn share_of(&self, client: Client) -> ClientBudget {
        let mut clients = self.0.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let free = clients.free_of(client, self.0.share_bytes);
        ClientBudget { node: Arc::clone(&self.0), free, receive_limit: None }
    }
}

impl Clients {
    /// The semaphore of a client. A new one has this many permits.
    pub(crate) fn free_of(&mut self, client: Client, permits: usize) -> Arc<Semaphore> {
        const CLEAN_AT_MIN: usize = 64;
        if self.free.len() >= self.clean_at.max(CLEAN_AT_MIN) {
            // Each user and each permit of a semaphore has a reference to it.
            self.free.retain(|_, free| Arc::strong_count(free) > 1);
            self.clean_at = 2 * self.free.len();
        }
        Arc::clone(self.free.entry(client).or_insert_with(|| Arc::new(Semaphore::new(permits))))
    }
}

impl ClientBudget {
    /// The same budget for responses, if there is a limit: it applies to all memory that is reserved from now on.
    #[must_use]
    pub fn with_receive_limit(self, receive_limit: Option<ReceiveLimit>) -> Self {
        Self { receive_limit, ..self }
    }

    /// Reserves memory for a request. Waits while there is not enough.
    pub async fn reserve(&self, bytes: usize) -> MemoryPermit {
        let bytes = self.permits(bytes);
        // In this order, a request that waits for others of its client does not keep memory from other clients. The
        // semaphores are never closed.
        let of_client = Arc::clone(&self.free).acquire_many_owned(bytes).await.ok();
        let of_node = Arc::clone(&self.node.free).acquire_many_owned(bytes).await.ok();
        let receive_timer = self.receive_limit.as_ref().map(|limit| limit.start(self));
        MemoryPermit { of_client, of_node, _receive_timer: receive_timer }
    }

    /// Reserves memory for a request or response, if there is enough.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize) -> Option<MemoryPermit> {
        let bytes = self.permits(bytes);
        let take = |free: &Arc<Semaphore>| Arc::clone(free).try_acquire_many_owned(bytes).ok();
        let of_client = Some(take(&self.free)?);
        let of_node = Some(take(&self.node.free)?);
        let receive_timer = self.receive_limit.as_ref().map(|limit| limit.start(self));
        Some(MemoryPermit { of_client, of_node, _receive_timer: receive_timer })
    }

    /// Whether at least half of the memory is free. Requests that can do with less should leave the rest to others.
    #[must_use]
    pub fn has_spare(&self) -> bool {
        self.free.available_permits() >= self.node.share_bytes / 2
            && self.node.free.available_permits() >= self.node.bytes / 2
    }

    /// The permits for a request. One that is larger than the budget takes all of it.
    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.node.share_bytes)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn client(budget: &MemoryBudget, number: u8) -> ClientBudget {
        budget.client(&Principal::Anonymous, IpAddr::from(Ipv4Addr::new(10, 0, 0, number)))
    }

    #[test]
    fn one_client_uses_at_most_half_of_the_memory() {
        let budget = MemoryBudget::new(256 * MIB);
        let first = client(&budget, 1);
        let second = client(&budget, 2);
        let held: Vec<_> = (0..4).map(|_| first.try_reserve(32 * MIB).unwrap()).collect();
        assert!(client(&budget, 1).try_reserve(1).is_none());
        assert!(first.reserve(1).now_or_never().is_none());
        let others: Vec<_> = (0..4).map(|_| second.reserve(32 * MIB).now_or_never().unwrap()).collect();
        assert_eq!(budget.used_bytes(), 256 * MIB);
        drop(held);
        assert!(client(&budget, 3).try_reserve(128 * MIB).is_some());
        drop(others);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn request_that_waits_for_its_client_holds_no_memory_of_others() {
        let budget = MemoryBudget::new(256 * MIB);
        let first = client(&budget, 1);
        let second = client(&budget, 2);
        let held = first.reserve(128 * MIB).await;
        let mut waiting = Box::pin(first.reserve(100 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        let others: Vec<_> = (0..4).map(|_| second.try_reserve(32 * MIB).unwrap()).collect();
        drop(others);
        drop(held);
        drop(waiting.await);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn large_requests_of_one_client_do_not_delay_those_of_others() {
        let budget = MemoryBudget::new(256 * MIB);
        let _announced = [0, 1].map(|_| client(&budget, 1).try_reserve(64 * MIB).unwrap());
        assert!(client(&budget, 2).reserve(100 * MIB).now_or_never().is_some());
    }

    #[test]
    fn request_that_is_larger_than_the_budget_takes_all_of_it() {
        let budget = MemoryBudget::new(16 * MIB);
        let permit = client(&budget, 1).try_reserve(20 * MIB).unwrap();
        assert_eq!(budget.used_bytes(), 16 * MIB);
        assert!(client(&budget, 2).try_reserve(1).is_none());
        drop(permit);
        assert!(client(&budget, 2).try_reserve(1).is_some());
    }

    #[test]
    fn merged_permits_release_all_of_their_memory() {
        let budget = MemoryBudget::new(256 * MIB);
        let client = client(&budget, 1);
        let mut permit = client.try_reserve(MIB).unwrap();
        permit.merge(client.try_reserve(40 * MIB).unwrap());
        permit.merge(client.try_reserve(2 * MIB).unwrap());
        assert_eq!(budget.used_bytes(), 43 * MIB);
        drop(permit);
        assert_eq!(budget.used_bytes(), 0);
        assert!(client.try_reserve(128 * MIB).is_some());
    }

    #[test]
    fn unused_part_of_a_permit_is_released() {
        let budget = MemoryBudget::new(256 * MIB);
        let client = client(&budget, 1);
        let mut permit = client.try_reserve(100 * MIB).unwrap();
        permit.shrink(200 * MIB);
        assert_eq!(budget.used_bytes(), 100 * MIB);
        permit.shrink(40 * MIB);
        assert_eq!(budget.used_bytes(), 40 * MIB);
        assert!(client.try_reserve(88 * MIB).is_some(), "the rest of what one client may use");
    }

    #[test]
    fn clients_without_requests_are_forgotten() {
        let budget = MemoryBudget::new(256 * MIB);
        let held = client(&budget, 0).try_reserve(128 * MIB).unwrap();
        for number in 0..10_000u32 {
            drop(budget.client(&Principal::Anonymous, IpAddr::from(Ipv4Addr::from(number))));
        }
        assert!(budget.0.clients.lock().unwrap().free.len() < 200);
        assert!(client(&budget, 0).try_reserve(1).is_none(), "a client with requests is remembered");
        drop(held);
    }

    const TIME_MAX: Duration = Duration::from_secs(60);

    /// A client with a budget of 100 bytes, and the token that disconnects it.
    fn client_with_receive_limit() -> (ClientBudget, Arc<CancellationToken>) {
        let close = Arc::<CancellationToken>::default();
        let limit = ReceiveLimit { close: Arc::clone(&close), time_max: TIME_MAX };
        (client(&MemoryBudget::new(100), 1).with_receive_limit(Some(limit)), close)
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_does_not_receive_its_responses_is_disconnected() {
        let (client, close) = client_with_receive_limit();
        let received = client.try_reserve(60).unwrap();
        sleep(TIME_MAX / 2).await;
        drop(received);
        let unread = client.reserve(60).await;
        sleep(TIME_MAX * 3 / 4).await;
        assert!(!close.is_cancelled(), "the client has received the first response in time");
        sleep(TIME_MAX / 2).await;
        assert!(close.is_cancelled());
        drop(unread);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_client_is_only_disconnected_if_others_need_the_memory() {
        let (client, close) = client_with_receive_limit();
        let unread = client.reserve(40).await;
        sleep(10 * TIME_MAX).await;
        assert!(!close.is_cancelled());
        let other = client.reserve(20).await;
        sleep(2 * TIME_MAX).await;
        assert!(close.is_cancelled());
        drop((unread, other));
    }
}
