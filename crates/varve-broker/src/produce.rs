//! The produce path: from a checked batch to the log of the partition's leader.
//!
//! A front end resolves the topic, makes a [`Produce`], and calls [`Broker::produce`], or [`ProduceSession::send`] for
//! pipelined requests. The batch goes to this node's replica ([`varve_replica::Partition::enqueue`]) or, over a peer
//! connection, to the node that leads the partition.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use tokio::sync::{Mutex, OwnedRwLockReadGuard, RwLock};
use tokio::time::timeout;
use varve_authz::Action;
use varve_replica::{Pending, Produce, ProduceError, Produced, RejectedProduce};
use varve_types::{ApiError, Batch, BatchError, NodeId, PartitionId, Reason};

use crate::access::{Principal, RequestContext};
use crate::broker::Broker;
use crate::cpu_pool::Effort;
use crate::error::{batch_error, timed_out};
use crate::forward::ProduceAnswer;
use crate::limits::CHANGE_TIMEOUT;
use crate::local_topics::{Topic, TopicPartition};
use crate::metrics::ProduceStreamGuard;
use crate::route::{Route, Router, is_misrouted};

/// When a session has this many pipelines, it removes those whose batches are all answered.
const PIPELINES_MAX: usize = 1024;

impl Broker {
    /// The topic of a produce request. If it does not exist, it is created if this is enabled and the caller has the
    /// permission.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; if there is no such topic.
    pub async fn topic_to_produce(&self, ctx: &RequestContext, topic: &str) -> Result<Arc<Topic>, ApiError> {
        ctx.authorize(Action::Produce, topic).await?;
        self.topics.get_or_create(ctx, topic).await
    }

    /// Checks a batch that a client encoded.
    ///
    /// # Errors
    /// `INVALID_BATCH`, or that a limit of the topic is exceeded.
    pub async fn decode_batch(
        &self,
        ctx: &RequestContext,
        topic: &Topic,
        encoded: Bytes,
    ) -> Result<Batch, ApiError> {
        let effort = Effort::to_validate(&encoded);
        let limits = topic.limits();
        let decode = move || {
            let batch = Batch::decode(encoded)?;
            batch.validate(&limits)?;
            Ok::<_, BatchError>(batch)
        };
        self.cpu_pool.run(ctx, effort, decode).await.map_err(|error| batch_error(&error))
    }

    /// Checks a batch of a Kafka client, and corrects known mistakes of such clients ([`Batch::decode_and_repair`]).
    ///
    /// # Errors
    /// As [`Broker::decode_batch`].
    pub async fn decode_kafka_batch(
        &self,
        ctx: &RequestContext,
        topic: &Topic,
        encoded: Bytes,
    ) -> Result<Batch, BatchError> {
        let effort = Effort::to_validate(&encoded);
        let limits = topic.limits();
        self.cpu_pool.run(ctx, effort, move || Batch::decode_and_repair(encoded, &limits)).await
    }

    /// Appends a batch to a partition, on whichever node leads it, and waits as `produce.acks` says. While the partition
    /// has no leader it waits for some seconds. The caller must have authorized the request
    /// ([`Broker::topic_to_produce`]).
    ///
    /// # Errors
    /// Why the batch was not appended, or that the outcome is unknown ([`ApiError::may_have_happened`]).
    pub async fn produce(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        mut produce: Produce,
    ) -> Result<Produced, ApiError> {
        self.authorize_producer(ctx, target, &produce.batch).await?;
        let mut router = Router::new(self, ctx, target);
        loop {
            let route = router.leader().await?;
            let target = router.target();
            let outcome = async {
                let sent = self.send_batch(target, route, produce).await;
                self.wait_for_outcome(target, sent).await
            };
            // The time limit includes the wait for room in the partition's queue.
            match timeout(CHANGE_TIMEOUT, outcome).await.map_err(|_| timed_out(target, CHANGE_TIMEOUT))? {
                Ok(produced) => return Ok(produced),
                Err(FailedProduce { error, produce: Some(returned) }) => {
                    router.retry(error).await?;
                    produce = returned;
                }
                Err(FailedProduce { error, produce: None }) => return Err(error),
            }
        }
    }

    /// Checks that the producer id of a batch belongs to the caller. For a transactional batch, the coordinator has done that.
    async fn authorize_producer(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        batch: &Batch,
    ) -> Result<(), ApiError> {
        let Principal::Subject(subject) = &ctx.principal else { return Ok(()) };
        let Some((id, ..)) = batch.producer() else { return Ok(()) };
        if batch.is_transactional() || self.producer_ids.belongs_to(id, &subject.name) {
            return Ok(());
        }
        // Another node may just have assigned the id. Boxed, so that other batches do not pay for the size of this future.
        Box::pin(self.topics.barrier()).await?;
        if self.producer_ids.belongs_to(id, &subject.name) {
            return Ok(());
        }
        // The former owner of a name learns that it was replaced.
        self.check_epoch(batch).map_err(|error| target.produce_error(error))?;
        Err(subject.foreign_producer(id))
    }

    /// Checks that no newer instance of a named producer was started. The log itself rejects the former instance only
    /// after the first batch of the newer one. This node can learn of new instances with a delay.
    pub(crate) fn check_epoch(&self, batch: &Batch) -> Result<(), ProduceError> {
        let Some((id, found, _)) = batch.producer() else { return Ok(()) };
        let newest = if id.is_named() { self.view.state().producer_epoch(id) } else { None };
        match newest {
            Some(current) if current > found => Err(ProduceError::Fenced { id, found, current }),
            _ => Ok(()),
        }
    }

    /// Sends a batch to the leader of its partition. Waits while too many bytes of the partition are unanswered.
    async fn send_batch(&self, target: &TopicPartition, route: Route, produce: Produce) -> SentBatch {
        match route {
            Route::Local(replica) => {
                let size = BatchSize::of(&produce.batch);
                // Moved, not cloned: the log writes the offset into the batch, and would have to copy a shared one.
                let enqueued = async {
                    self.check_epoch(&produce.batch)?;
                    replica.enqueue(produce).await
                };
                match enqueued.await {
                    Ok(pending) => SentBatch::Local(pending, size),
                    Err(rejected) => SentBatch::Answered(Err(FailedProduce::rejected(target, rejected))),
                }
            }
            Route::Remote(node) => match self.forwarder.produce(node, target, &produce).await {
                Ok(answer) => SentBatch::Remote(node, answer, produce),
                Err(error) => SentBatch::Answered(Err(FailedProduce::new(error, Some(produce)))),
            },
        }
    }

    async fn wait_for_outcome(&self, target: &TopicPartition, batch: SentBatch) -> Outcome {
        match batch {
            SentBatch::Local(pending, size) => local_outcome(target, size, pending.wait_or_return()).await,
            SentBatch::Remote(node, answer, produce) => {
                let outcome = self.remote_outcome(target, node, answer).await;
                outcome.map_err(|error| FailedProduce::new(error, Some(produce)))
            }
            SentBatch::Answered(outcome) => outcome,
        }
    }

    /// Waits for the answer of the node that a batch was sent to.
    async fn remote_outcome(
        &self,
        target: &TopicPartition,
        node: NodeId,
        answer: ProduceAnswer,
    ) -> Result<Produced, ApiError> {
        tokio::select! {
            biased;
            answer = timeout(CHANGE_TIMEOUT, answer.wait()) => {
                answer.unwrap_or_else(|_| Err(timed_out(format!("node {node}"), CHANGE_TIMEOUT)))
            }
            () = self.wait_for_other_leader(target, node) => {
                let message = format!("{target}: node {node} has not answered, and no longer leads it");
                Err(ApiError::new(Reason::CommitUnknown, message))
            }
        }
    }
}

/// A batch that was not acknowledged.
#[derive(Debug)]
pub(crate) struct FailedProduce {
    pub(crate) error: ApiError,
    /// The batch, if it was certainly not appended: it can be sent again.
    produce: Option<Produce>,
}

impl FailedProduce {
    fn new(error: ApiError, produce: Option<Produce>) -> Self {
        let produce = if error.may_have_happened() { None } else { produce };
        Self { error, produce }
    }

    fn rejected(target: &TopicPartition, rejected: RejectedProduce) -> Self {
        Self::new(target.produce_error(rejected.error), rejected.produce)
    }
}

type Outcome = Result<Produced, FailedProduce>;

/// Waits for the outcome of a batch on this node's replica, and counts the batch in the metrics.
pub(crate) async fn local_outcome(
    target: &TopicPartition,
    size: BatchSize,
    outcome: impl Future<Output = Result<Produced, RejectedProduce>>,
) -> Outcome {
    match timeout(CHANGE_TIMEOUT, outcome).await {
        Ok(Ok(produced)) => {
            size.count(target, &produced);
            Ok(produced)
        }
        Ok(Err(rejected)) => Err(FailedProduce::rejected(target, rejected)),
        Err(_) => Err(FailedProduce::new(timed_out(target, CHANGE_TIMEOUT), None)),
    }
}

/// The size of a batch, for the metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchSize {
    records: u32,
    bytes: usize,
}

impl BatchSize {
    pub(crate) fn of(batch: &Batch) -> Self {
        Self { records: batch.record_count(), bytes: batch.size_bytes() }
    }

    fn count(self, target: &TopicPartition, produced: &Produced) {
        match produced.duplicate {
            true => target.topic.traffic.count_duplicate(),
            false => target.topic.traffic.count_produced(self.records, self.bytes),
        }
    }
}

/// Pipelined produce requests of one client: batches for the same partition are appended in the order in which they are
/// sent. The caller limits the batches that are not yet answered.
#[derive(Debug)]
pub struct ProduceSession {
    broker: Arc<Broker>,
    ctx: RequestContext,
    pipelines: BTreeMap<PartitionId, Arc<Pipeline>>,
    _open: ProduceStreamGuard,
}

/// The unanswered batches of a session for one partition.
///
/// A batch that was refused because its node does not lead is sent again, unless a later batch was appended meanwhile.
#[derive(Debug)]
struct Pipeline {
    broker: Arc<Broker>,
    ctx: RequestContext,
    /// The node that the batches were sent to. Each batch holds a read lock until it is answered. The node changes only
    /// after that, because a batch that is sent to another node could overtake the earlier ones.
    node: Arc<RwLock<Option<NodeId>>>,
    /// Locked while batches are sent, so that they keep their order.
    send_lock: Mutex<()>,
    /// The batches whose answer is not yet awaited, oldest first.
    sent: std::sync::Mutex<VecDeque<SentBatch>>,
    /// Whether the last wait for a leader was without success. Later batches then fail at once, because each wait would
    /// delay the batches for other partitions.
    is_leaderless: AtomicBool,
    /// Whether a task waits for a leader in the background.
    is_searching: AtomicBool,
}

#[derive(Debug)]
enum SentBatch {
    Local(Pending, BatchSize),
    Remote(NodeId, ProduceAnswer, Produce),
    Answered(Outcome),
}

/// A batch of a [`ProduceSession`] that was sent to its partition.
#[derive(Debug)]
pub struct PendingProduce {
    pipeline: Arc<Pipeline>,
    target: TopicPartition,
    _node: OwnedRwLockReadGuard<Option<NodeId>>,
}

impl ProduceSession {
    /// A session without requests.
    #[must_use]
    pub fn new(broker: Arc<Broker>, ctx: RequestContext) -> Self {
        let open = broker.streams.open_produce();
        Self { broker, ctx, pipelines: BTreeMap::new(), _open: open }
    }

    /// Sends a batch to its partition, and returns without waiting for its outcome. Waits while too many bytes of the
    /// partition are unanswered, or it has no leader.
    ///
    /// # Errors
    /// Why the batch was not sent.
    pub async fn send(
        &mut self,
        target: TopicPartition,
        produce: Produce,
    ) -> Result<PendingProduce, ApiError> {
        self.broker.authorize_producer(&self.ctx, &target, &produce.batch).await?;
        let pipeline = self.pipeline(target.id());
        let (target, route) = pipeline.leader(&target).await?;
        let node = pipeline.lock_node(&route).await;
        pipeline.send(&target, route, produce).await;
        Ok(PendingProduce { pipeline, target, _node: node })
    }

    fn pipeline(&mut self, id: PartitionId) -> Arc<Pipeline> {
        if self.pipelines.len() >= PIPELINES_MAX {
            self.pipelines.retain(|_, pipeline| Arc::strong_count(pipeline) > 1);
        }
        let new = || Arc::new(Pipeline::new(Arc::clone(&self.broker), self.ctx.clone()));
        Arc::clone(self.pipelines.entry(id).or_insert_with(new))
    }
}

impl PendingProduce {
    /// Waits for the outcome. The batches of a session are waited for in the order in which they were sent.
    ///
    /// # Errors
    /// As [`Broker::produce`].
    pub async fn wait(self) -> Result<Produced, ApiError> {
        let Self { pipeline, target, _node } = self;
        let batch = pipeline.sent().pop_front().expect("each batch is waited for once, in its turn");
        match pipeline.broker.wait_for_outcome(&target, batch).await {
            Ok(produced) => {
                pipeline.is_leaderless.store(false, Ordering::Relaxed);
                Ok(produced)
            }
            Err(FailedProduce { error, produce: Some(produce) }) if pipeline.may_send_again(&error) => {
                pipeline.send_again(&target, error, produce).await
            }
            Err(failed) => Err(failed.error),
        }
    }
}

impl Pipeline {
    fn new(broker: Arc<Broker>, ctx: RequestContext) -> Self {
        let node = Arc::default();
        let send_lock = Mutex::default();
        let sent = std::sync::Mutex::default();
        let is_leaderless = AtomicBool::new(false);
        let is_searching = AtomicBool::new(false);
        Self { broker, ctx, node, send_lock, sent, is_leaderless, is_searching }
    }

    /// The partition's leader, and the partition with its topic as of now.
    async fn leader(self: &Arc<Self>, target: &TopicPartition) -> Result<(TopicPartition, Route), ApiError> {
        let router = Router::new(&self.broker, &self.ctx, target);
        let is_leaderless = self.is_leaderless.load(Ordering::Relaxed);
        let mut router = if is_leaderless { router.without_waiting() } else { router };
        let route = router.leader().await;
        if matches!(&route, Err(error) if error.reason == Reason::NoLeader) {
            self.is_leaderless.store(true, Ordering::Relaxed);
            self.search_leader(router.target().clone());
        }
        Ok((router.target().clone(), route?))
    }

    /// Waits for a leader in the background. Batches that fail at once do not ask the other replicas, and it can take
    /// long until the metadata name the new leader ([`Broker::ask_for_leaders`]).
    fn search_leader(self: &Arc<Self>, target: TopicPartition) {
        // A batch that may not be forwarded never waits.
        if !self.ctx.may_forward || self.is_searching.swap(true, Ordering::Relaxed) {
            return;
        }
        let pipeline = Arc::clone(self);
        drop(varve_env::spawn_task(async move {
            if Router::new(&pipeline.broker, &pipeline.ctx, &target).leader().await.is_ok() {
                pipeline.is_leaderless.store(false, Ordering::Relaxed);
            }
            pipeline.is_searching.store(false, Ordering::Relaxed);
        }));
    }

    /// Locks `node` for a batch with this route. If the earlier batches went to another node, first waits until they
    /// are answered.
    async fn lock_node(&self, route: &Route) -> OwnedRwLockReadGuard<Option<NodeId>> {
        let node = match route {
            Route::Local(_) => self.broker.view.this(),
            Route::Remote(node) => *node,
        };
        let locked = Arc::clone(&self.node).read_owned().await;
        if *locked == Some(node) {
            return locked;
        }
        drop(locked);
        let mut locked = Arc::clone(&self.node).write_owned().await;
        *locked = Some(node);
        locked.downgrade()
    }

    async fn send(&self, target: &TopicPartition, route: Route, produce: Produce) {
        let _lock = self.send_lock.lock().await;
        let batch = self.broker.send_batch(target, route, produce).await;
        self.sent().push_back(batch);
    }

    fn may_send_again(&self, error: &ApiError) -> bool {
        self.ctx.may_forward && !self.is_leaderless.load(Ordering::Relaxed) && is_misrouted(error)
    }

    /// Sends a batch again that failed with `error`, and then all later batches for the partition, so that they keep
    /// their order. Returns `error` if one of those was appended, because this batch would come after it.
    async fn send_again(
        self: &Arc<Self>,
        target: &TopicPartition,
        error: ApiError,
        produce: Produce,
    ) -> Result<Produced, ApiError> {
        let _lock = self.send_lock.lock().await;
        let later_batches = std::mem::take(&mut *self.sent());
        let mut later_outcomes = Vec::with_capacity(later_batches.len());
        for batch in later_batches {
            later_outcomes.push(self.broker.wait_for_outcome(target, batch).await);
        }
        let can_send_again = |outcome: &Outcome| matches!(outcome, Err(failed) if failed.produce.is_some());
        if !later_outcomes.iter().all(can_send_again) {
            self.sent().extend(later_outcomes.into_iter().map(SentBatch::Answered));
            return Err(error);
        }
        let outcome = self.broker.produce(&self.ctx, target, produce).await;
        let has_leader = !matches!(&outcome, Err(error) if is_misrouted(error));
        self.is_leaderless.store(!has_leader, Ordering::Relaxed);
        if matches!(&outcome, Err(error) if error.reason == Reason::NoLeader) {
            self.search_leader(target.clone());
        }
        for later in later_outcomes {
            let batch = match later {
                // Sent again after any error, because the missing batch before it may be the cause.
                Err(FailedProduce { produce: Some(produce), .. }) if has_leader => {
                    match self.leader(target).await {
                        Ok((target, route)) => self.broker.send_batch(&target, route, produce).await,
                        Err(error) => SentBatch::Answered(Err(FailedProduce::new(error, Some(produce)))),
                    }
                }
                outcome => SentBatch::Answered(outcome),
            };
            self.sent().push_back(batch);
        }
        outcome
    }

    fn sent(&self) -> std::sync::MutexGuard<'_, VecDeque<SentBatch>> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::AtomicU64;

    use futures::FutureExt;
    use futures::future::{BoxFuture, ready};
    use tokio::time::pause;
    use varve_env::net::BoxStream;
    use varve_net::{Payload, PeerHandler, PeerLane, PeerNetwork};
    use varve_replica::Acks;
    use varve_types::Term;

    use super::*;
    use crate::forward::{ReplicaReport, encode_head};
    use crate::test_cluster::{
        TestCluster, anyone, connect_in_memory, create_topic, forwarder_over, produce, register, until,
        within,
    };

    /// A node with the only replica of a partition, which has no leader at first.
    #[derive(Clone, Default)]
    struct OtherNode {
        /// It is elected once it was asked this many times whether it leads.
        elected_after: Arc<AtomicU64>,
        asked: Arc<AtomicU64>,
        /// Whether it refuses the next batch, because it has lost its leadership.
        resigns: Arc<AtomicBool>,
    }

    impl PeerNetwork for OtherNode {
        fn connect_to(&self, node: u64, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            connect_in_memory(node, self.clone())
        }
    }

    impl PeerHandler for OtherNode {
        fn answer(&self, _: u64, lane: PeerLane, _: Bytes) -> BoxFuture<'static, Payload> {
            let head = if lane == PeerLane::Produce && self.resigns.swap(false, Ordering::Relaxed) {
                self.elected_after.store(u64::MAX, Ordering::Relaxed);
                encode_head(&Err::<(), _>(ApiError::new(Reason::NotLeader, "it has resigned")))
            } else if lane == PeerLane::Produce {
                let first_offset = None;
                let next_offset = None;
                let append_time = None;
                let produced = Produced { first_offset, next_offset, append_time, duplicate: false };
                encode_head(&Ok::<_, ()>(produced))
            } else {
                let asked = self.asked.fetch_add(1, Ordering::Relaxed);
                let leads = asked >= self.elected_after.load(Ordering::Relaxed);
                let report =
                    ReplicaReport { leads: leads.then_some(Term::new(1)), ..ReplicaReport::default() };
                encode_head(&Ok::<_, ()>(vec![report]))
            };
            ready(Payload::from(Bytes::from(head))).boxed()
        }
    }

    /// A cluster with this second node. The metadata name no leader of the partition.
    async fn cluster_with(other: &OtherNode) -> (TestCluster, TopicPartition) {
        let connect =
            |broker: &mut Broker| broker.forwarder = forwarder_over(broker.view.this(), other.clone());
        let cluster = TestCluster::start_with(1, connect).await;
        let topics = &cluster.any().topics;
        for command in [register("node-2"), create_topic("events", 1, 1, vec![NodeId::new(2)])] {
            within(topics.change_metadata(command)).await.unwrap();
        }
        let target = topics.known("events").unwrap().partition(0).unwrap();
        (cluster, target)
    }

    #[tokio::test]
    async fn batch_finds_a_leader_that_is_elected_while_it_waits() {
        let other = OtherNode::default();
        other.elected_after.store(1, Ordering::Relaxed);
        let (cluster, target) = cluster_with(&other).await;
        pause();
        let batch = produce(b"value", Acks::Quorum);
        within(cluster.any().produce(&anyone(), &target, batch)).await.unwrap();
    }

    #[tokio::test]
    async fn stream_finds_a_leader_after_a_batch_has_waited_in_vain() {
        let other = OtherNode::default();
        other.elected_after.store(u64::MAX, Ordering::Relaxed);
        let (cluster, target) = cluster_with(&other).await;
        pause();
        let mut session = ProduceSession::new(Arc::clone(cluster.any()), anyone());
        let mut produce_one = async || {
            let batch = produce(b"value", Acks::Quorum);
            session.send(target.clone(), batch).await?.wait().await
        };
        assert_eq!(within(produce_one()).await.unwrap_err().reason, Reason::NoLeader);
        other.elected_after.store(0, Ordering::Relaxed);
        until("a batch is acknowledged", async || produce_one().await.ok()).await;
    }

    #[tokio::test]
    async fn stream_finds_a_leader_after_a_refused_batch_has_waited_in_vain() {
        let other = OtherNode::default();
        other.resigns.store(true, Ordering::Relaxed);
        let (cluster, target) = cluster_with(&other).await;
        pause();
        let mut session = ProduceSession::new(Arc::clone(cluster.any()), anyone());
        let refused = within(session.send(target.clone(), produce(b"value", Acks::Quorum))).await.unwrap();
        assert_eq!(within(refused.wait()).await.unwrap_err().reason, Reason::NoLeader);
        other.elected_after.store(0, Ordering::Relaxed);
        let pipeline = session.pipeline(target.id());
        let has_leader = async || (!pipeline.is_leaderless.load(Ordering::Relaxed)).then_some(());
        until("the stream has found the leader", has_leader).await;
    }
}
