//! The consensus groups of a node, and their access to other nodes.

use super::archive_budget::ArchiveBudget;
use super::clocks::Clocks;
use super::failure_detector::FailureDetector;
use super::group::RaftGroup;
use super::messages::{PeerError, PeerRequest, PeerResponse, Request, Response};
use super::network::PeerNetwork;
use super::unanswered::UnansweredBytes;
use super::workarounds::elections::ELECTIONS_MAX;
use super::workarounds::heartbeat_frames::HeartbeatSender;
use super::workarounds::heartbeat_timer::HeartbeatTimer;
use crate::erased_arc::ErasedArc;
use crate::remote_cache::RemoteCache;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use varve_env::WallClock;
use varve_net::PeerLane;
use varve_types::{NodeId, PartitionId, Timestamp};

/// How long a group may take to answer a request. A group whose disk is full does not answer, and its requests must not
/// fill a connection that other groups share.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(6);
/// How long a group may take to install a snapshot.
const SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(60);

/// The state that all groups of a node share: the node's id, its network, and the routing of incoming requests. Cheap
/// to clone.
#[derive(Clone)]
pub struct Peers(ErasedArc<Inner>);

struct Inner {
    node: NodeId,
    network: Arc<dyn PeerNetwork>,
    groups: RwLock<BTreeMap<PartitionId, Weak<RaftGroup>>>,
    heartbeat_timer: Arc<HeartbeatTimer>,
    heartbeats: HeartbeatSender,
    election_turns: Semaphore,
    /// Incremented by each change of a leader in any group.
    leaderships: watch::Sender<u64>,
    clocks: Clocks,
    archive_budget: ArchiveBudget,
    remote_cache: Arc<RemoteCache>,
    /// The entries that all groups have sent to each other node.
    unanswered: Mutex<BTreeMap<NodeId, UnansweredBytes>>,
}

impl Peers {
    /// Creates a node without groups. `clock` is its wall clock, which is sent with each message.
    #[must_use]
    pub fn new(node: NodeId, network: Arc<dyn PeerNetwork>, clock: Arc<dyn WallClock>) -> Self {
        Self(ErasedArc::new(Inner {
            node,
            network,
            groups: RwLock::default(),
            heartbeat_timer: Arc::default(),
            heartbeats: HeartbeatSender::default(),
            election_turns: Semaphore::new(ELECTIONS_MAX),
            leaderships: watch::Sender::new(0),
            clocks: Clocks::new(clock),
            archive_budget: ArchiveBudget::default(),
            remote_cache: Arc::default(),
            unanswered: Mutex::default(),
        }))
    }

    /// The id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Limits the bytes per second that this node reads and writes to compact, fetch and verify archive files. The
    /// default is [`ARCHIVE_RATE_DEFAULT`](crate::ARCHIVE_RATE_DEFAULT).
    pub fn set_archive_rate(&self, bytes_per_second: u64) {
        self.0.archive_budget.set_rate(bytes_per_second);
    }

    pub(crate) fn archive_budget(&self) -> &ArchiveBudget {
        &self.0.archive_budget
    }

    /// Limits the memory in which this node caches files that are in stores, in bytes. It must exceed the largest batch.
    /// The default is [`REMOTE_CACHE_BYTES_DEFAULT`](crate::REMOTE_CACHE_BYTES_DEFAULT).
    pub fn set_remote_cache_bytes(&self, bytes: usize) {
        self.0.remote_cache.set_capacity(bytes);
    }

    /// The memory that this cache uses now, including its downloads, in bytes.
    #[must_use]
    pub fn remote_cache_bytes(&self) -> usize {
        self.0.remote_cache.used_bytes()
    }

    pub(crate) fn remote_cache(&self) -> &Arc<RemoteCache> {
        &self.0.remote_cache
    }

    /// Notifies of every change of a leader in any group of this node.
    #[must_use]
    pub fn follow_leaderships(&self) -> watch::Receiver<u64> {
        self.0.leaderships.subscribe()
    }

    pub(super) fn notify_leadership_change(&self) {
        self.0.leaderships.send_modify(|count| *count += 1);
    }

    /// The time to pass to [`Partition::apply_retention`](crate::Partition::apply_retention), for data that is kept for
    /// `age`: a majority of the reachable nodes' clocks has reached it.
    #[must_use]
    pub fn retention_time(&self, age: Duration) -> Timestamp {
        self.0.clocks.retention_time(age)
    }

    /// Continues at a [`Peers::retention_time`] that was saved before this node stopped, if the clock is far ahead of it.
    pub fn resume_retention(&self, saved: Timestamp) {
        self.0.clocks.resume_retention(saved);
    }

    /// The append time of an entry that is proposed now. Data that is later deleted by its age must be stored with this
    /// time, not with [`Peers::retention_time`], which ignores a jump of the clocks for a day: after that day, the data
    /// would seem older than it is, and be deleted too early.
    #[must_use]
    pub fn append_time(&self) -> Timestamp {
        self.agreed_time(self.0.clocks.wall())
    }

    /// The append time of an entry if this node's wall clock shows `wall`.
    pub(super) fn agreed_time(&self, wall: Timestamp) -> Timestamp {
        self.0.clocks.agreed(wall)
    }

    /// Handles a request from the node `from`. The caller has authenticated and authorized that node.
    ///
    /// # Errors
    /// If this node has no such group, or its replica rejects the request.
    pub async fn answer(
        &self,
        from: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        let lane = request.lane();
        self.record_message(from, lane, request.sent);
        let response = match request.request {
            Request::Heartbeats(heartbeats) => Response::Heartbeats(self.answer_heartbeats(heartbeats).await),
            request => self.answer_for(group, request, lane).await?,
        };
        Ok(PeerResponse { response, sent: self.0.clocks.own() })
    }

    async fn answer_for(
        &self,
        group: PartitionId,
        request: Request,
        lane: PeerLane,
    ) -> Result<Response, PeerError> {
        let found = self.group(group).ok_or(PeerError::NoSuchGroup { partition: group })?;
        let limit = if lane == PeerLane::Snapshot { SNAPSHOT_TIME_MAX } else { ANSWER_TIME_MAX };
        let late = |_| {
            let reason = format!("no answer within {} ms", limit.as_millis());
            Err(PeerError::Rejected { partition: group, reason })
        };
        // Appends must reach openraft in the order in which they arrived. Without `unconstrained`, a task that has used
        // up its cooperative budget would wait although the queue has space, and later requests could overtake it.
        let response = tokio::task::unconstrained(found.handle_request(request));
        tokio::time::timeout(limit, response).await.unwrap_or_else(late)
    }

    /// This node's replica of a group.
    pub(super) fn group(&self, id: PartitionId) -> Option<Arc<RaftGroup>> {
        self.0.groups.read().unwrap_or_else(PoisonError::into_inner).get(&id)?.upgrade()
    }

    pub(super) fn heartbeats(&self) -> &HeartbeatSender {
        &self.0.heartbeats
    }

    pub(super) fn failure_detector(&self) -> &FailureDetector {
        &self.0.heartbeat_timer.failure_detector
    }

    /// Has a permit for each election that this node may run.
    pub(super) fn election_turns(&self) -> &Semaphore {
        &self.0.election_turns
    }

    /// Sends a request to another node's replica of a group. The caller sets a timeout.
    pub(super) fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: Request,
    ) -> impl Future<Output = Result<Response, PeerError>> + Send + use<> {
        let request = PeerRequest { request, sent: self.0.clocks.own() };
        let lane = request.lane();
        let called = self.0.network.call(to, group, request);
        let this = self.clone();
        async move {
            let PeerResponse { response, sent } = called.await?;
            this.record_message(to, lane, sent);
            Ok(response)
        }
    }

    /// The entries that all groups have sent to a node, and that it has not answered yet.
    pub(super) fn unanswered(&self, node: NodeId) -> UnansweredBytes {
        let mut unanswered = self.0.unanswered.lock().unwrap_or_else(PoisonError::into_inner);
        unanswered.entry(node).or_default().clone()
    }

    /// Records that another node runs, and its clock. Only control messages are fresh enough; others may have waited
    /// behind entries.
    fn record_message(&self, node: NodeId, lane: PeerLane, sent: Timestamp) {
        if lane == PeerLane::Control && node != self.0.node {
            self.failure_detector().record_message(node);
            self.0.clocks.record(node, sent);
        }
    }

    /// Registers a group for incoming requests and heartbeats.
    pub(super) fn add(&self, group: &Arc<RaftGroup>) {
        {
            let mut groups = self.0.groups.write().unwrap_or_else(PoisonError::into_inner);
            groups.insert(group.id(), Arc::downgrade(group));
        }
        self.0.heartbeat_timer.add(group);
    }

    /// Removes a dropped group, unless a new replica has replaced it.
    pub(super) fn forget(&self, id: PartitionId) {
        let mut groups = self.0.groups.write().unwrap_or_else(PoisonError::into_inner);
        if groups.get(&id).is_some_and(|group| group.strong_count() == 0) {
            groups.remove(&id);
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("node", &self.0.node).finish_non_exhaustive()
    }
}
