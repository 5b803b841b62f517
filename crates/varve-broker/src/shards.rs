//! A sharded coordinator: state that is too large or changes too often for the controller.
//!
//! A hash assigns each key to a shard, which is a partition of an internal topic. Each shard is a replicated state
//! machine ([`ShardMachine`]). The node that leads it serves the requests for its keys, and can keep more state in memory
//! for one term ([`ShardService`]). The [`Coordinator`] runs the shards of a node, and finds their leaders.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use varve_replica::{
    COMMAND_BYTES_MAX, COMMAND_STATE_BYTES_MAX, CommandLog, CommandLogSettings, Partition, Peers,
    ProduceError, StateMachine,
};
use varve_types::{ApiError, NodeId, PartitionId, Reason, Term, Timestamp, meta};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::cluster::next_change;
use crate::error::produce_error;
use crate::limits::CHANGE_TIMEOUT;
use crate::local_topics::{LocalTopics, Topic, TopicPartition};
use crate::replicas::ShardOpener;
use crate::route::{Route, Router};

/// How long a request waits until a newly elected leader serves the shard.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a new leader tries again to learn what was committed before its term, and before a change is
/// proposed again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The replicated state of a shard.
pub(crate) trait ShardMachine: StateMachine + Default {
    /// What a key names, for error messages.
    const KEY_NOUN: &str;
    /// The quota of a shard: `apply` refuses commands that make the state grow once it has about this many bytes.
    const BYTES_MAX: usize;

    /// A command that changes nothing.
    fn no_op() -> Self::Command;
}

/// Serves one shard, on a node that has a replica of it.
pub(crate) trait ShardService: Send + Sync + 'static {
    /// The state in the shard's log.
    type State: ShardMachine;

    /// The shard's log.
    fn log(&self) -> &ShardLog<Self::State>;

    /// Builds the state that only the leader has. The log's state is current, and no request is served yet.
    fn begin_term(&self, term: Term);

    /// Does the leader's background work. Must return once [`ShardLog::leads_in`] is false.
    fn serve_term(self: &Arc<Self>, term: Term) -> impl Future<Output = ()> + Send;

    /// Clears the state that only the leader has. Also called if the shard's task is aborted.
    fn end_term(&self);
}

/// Runs this node's replicas of the shards of one topic. A clone is another handle.
#[derive(Debug)]
pub(crate) struct Coordinator<T>(Arc<Mutex<BTreeMap<PartitionId, RunningShard<T>>>>);

#[derive(Debug)]
struct RunningShard<T> {
    shard: Arc<T>,
    task: AbortHandle,
}

impl<T> Clone for Coordinator<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: ShardService> Coordinator<T> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    /// Opens the shards for the reconciler. Their commands are small and frequent, and a snapshot may have megabytes, so
    /// that snapshots are rarer than for the metadata.
    pub(crate) fn opener(&self) -> ShardOpener {
        // The largest state must fit into a snapshot; otherwise the log could never be truncated. There is a margin,
        // because one command may bring the state above its quota, and because sizes are approximate.
        const { assert!(T::State::BYTES_MAX + 2 * COMMAND_BYTES_MAX <= COMMAND_STATE_BYTES_MAX) };
        ShardOpener::new::<T::State>(CommandLogSettings {
            snapshot_entries: 100_000,
            snapshot_bytes: 16 * 1024 * 1024,
            ..CommandLogSettings::default()
        })
    }

    /// Serves the shards that the node `this` has a replica of. Never returns.
    pub(crate) async fn run(
        self,
        this: NodeId,
        topics: LocalTopics,
        peers: Peers,
        new_service: impl Fn(ShardLog<T::State>) -> T,
    ) {
        let mut published = topics.follow();
        let mut tasks = JoinSet::new();
        loop {
            let all = Arc::clone(&published.borrow_and_update().shard_logs);
            {
                let logs: BTreeMap<PartitionId, &CommandLog<T::State>> =
                    all.iter().filter_map(|(id, log)| Some((*id, log.downcast_ref()?))).collect();
                let mut shards = self.shards();
                shards.retain(|id, running| {
                    let replica = running.shard.log().partition();
                    let is_open = logs.get(id).is_some_and(|log| replica.is_same_replica(log.partition()));
                    if !is_open {
                        running.task.abort();
                    }
                    is_open
                });
                for (id, log) in logs {
                    shards.entry(id).or_insert_with(|| {
                        let log = ShardLog { commands: log.clone(), this, serving: watch::Sender::new(None) };
                        let shard = Arc::new(new_service(log));
                        let task = tasks.spawn(serve_terms(Arc::clone(&shard), peers.clone()).boxed());
                        RunningShard { shard, task }
                    });
                }
            }
            while tasks.try_join_next().is_some() {}
            next_change(&mut published).await;
        }
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<PartitionId, RunningShard<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The shards that this node leads.
    pub(crate) fn led_shards(&self) -> Vec<(PartitionId, Arc<T>)> {
        let shards = self.shards();
        let led = shards.iter().filter(|(_, running)| running.shard.log().is_serving());
        led.map(|(id, running)| (*id, Arc::clone(&running.shard))).collect()
    }

    /// This node's replica of a shard.
    ///
    /// # Errors
    /// `NO_LEADER` if this node has none.
    pub(crate) fn local(&self, shard: &TopicPartition) -> Result<Arc<T>, ApiError> {
        let id = shard.id();
        self.shards().get(&id).map(|running| Arc::clone(&running.shard)).ok_or_else(|| {
            let message = format!("this server has no replica of the {}'s shard", T::State::KEY_NOUN);
            ApiError::new(Reason::NoLeader, message)
        })
    }

    /// The node that leads a shard. Waits until there is one.
    ///
    /// # Errors
    /// `NO_LEADER`; `DATA_LOSS`.
    pub(crate) async fn leader(
        &self,
        broker: &Broker,
        ctx: &RequestContext,
        shard: &TopicPartition,
    ) -> Result<NodeId, ApiError> {
        // `may_forward` makes the router return the leader instead of an error. Nothing is forwarded.
        let ctx = RequestContext { may_forward: true, ..ctx.clone() };
        let this = broker.view.this();
        self.ask(broker, &ctx, shard, |_| async move { Ok(this) }, |node| async move { Ok(node) }).await
    }

    /// Has the leader of a shard serve a request: calls `serve` if this node leads, and else `forward`. Repeats that while
    /// the request has no effect because the leader has changed, or its replica is still being opened.
    ///
    /// # Errors
    /// As [`Router::leader`] and [`Coordinator::local`]; those of the request.
    pub(crate) async fn ask<R, Served, Forwarded>(
        &self,
        broker: &Broker,
        ctx: &RequestContext,
        shard: &TopicPartition,
        serve: impl Fn(Arc<T>) -> Served,
        forward: impl Fn(NodeId) -> Forwarded,
    ) -> Result<R, ApiError>
    where
        Served: Future<Output = Result<R, ApiError>>,
        Forwarded: Future<Output = Result<R, ApiError>>,
    {
        let mut router = Router::new(broker, ctx, shard);
        loop {
            let answer = match router.leader().await? {
                Route::Local(_) => match self.local(router.target()) {
                    Ok(shard) => serve(shard).await,
                    Err(error) => Err(error),
                },
                Route::Remote(node) => forward(node).await,
            };
            match answer {
                // Fails with the error, unless another node has to serve the request.
                Err(error) => router.retry(error).await?,
                answer => return answer,
            }
        }
    }
}

/// The shard that a key belongs to. The number of partitions of an internal topic never changes.
pub(crate) fn shard_of(topic: &Arc<Topic>, key: &str) -> TopicPartition {
    let partition = topic.choose_partition(Some(key.as_bytes()));
    topic.partition(partition).expect("a key belongs to a partition of its topic")
}

/// Serves a shard whenever this node leads it. Returns when the replica stops.
async fn serve_terms<T: ShardService>(shard: Arc<T>, peers: Peers) {
    let log = shard.log();
    let mut leaders = peers.follow_leaderships();
    let mut last_served = None;
    loop {
        // Before the checks, so that a change after them is noticed.
        leaders.borrow_and_update();
        if log.commands.has_stopped() {
            return;
        }
        match log.led_term() {
            Some(term) => match log.prepare(term, last_served).await {
                Ok(()) => {
                    last_served = Some(term);
                    let _served = ServedTerm::begin(&*shard, term);
                    shard.serve_term(term).await;
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            },
            None => next_change(&mut leaders).await,
        }
    }
}

/// A term in which this node serves a shard. Dropping it ends the term, even if the shard's task is aborted.
struct ServedTerm<'a, T: ShardService>(&'a T);

impl<'a, T: ShardService> ServedTerm<'a, T> {
    fn begin(shard: &'a T, term: Term) -> Self {
        shard.begin_term(term);
        shard.log().serving.send_replace(Some(term));
        Self(shard)
    }
}

impl<T: ShardService> Drop for ServedTerm<'_, T> {
    fn drop(&mut self) {
        self.0.log().serving.send_replace(None);
        self.0.end_term();
    }
}

/// This node's replica of a shard's log, and the term in which it serves the shard.
#[derive(Debug)]
pub(crate) struct ShardLog<S: ShardMachine> {
    commands: CommandLog<S>,
    this: NodeId,
    /// The term in which this node serves the shard; `None` while it does not.
    serving: watch::Sender<Option<Term>>,
}

impl<S: ShardMachine> ShardLog<S> {
    /// The state that this replica has applied. It is only sure to be current after [`ShardLog::barrier`].
    pub(crate) fn state(&self) -> Arc<S> {
        self.commands.state()
    }

    /// Watches [`ShardLog::state`].
    pub(crate) fn follow(&self) -> watch::Receiver<Arc<S>> {
        self.commands.follow()
    }

    /// The append time of a command that is proposed now.
    pub(crate) fn append_time(&self) -> Timestamp {
        self.commands.append_time()
    }

    pub(crate) fn partition(&self) -> &Partition {
        self.commands.partition()
    }

    /// Whether this node serves the shard.
    pub(crate) fn is_serving(&self) -> bool {
        self.serving.borrow().is_some()
    }

    /// Whether this node still leads the shard in a term.
    pub(crate) fn leads_in(&self, term: Term) -> bool {
        self.led_term() == Some(term) && !self.commands.has_stopped()
    }

    /// The term in which this node leads the shard.
    fn led_term(&self) -> Option<Term> {
        let progress = self.commands.progress();
        (progress.leader == Some(self.this)).then_some(progress.term)
    }

    /// Makes sure that the state has all commits that a former leader has acknowledged, and that no command from before
    /// can still change it.
    async fn prepare(&self, term: Term, last_served: Option<Term>) -> Result<(), ApiError> {
        self.barrier().await?;
        if last_served == Some(term) {
            // The node served the shard in this term before, and commands from then may still be in flight. They are
            // committed before this one.
            drop(self.propose(term, S::no_op()).await?);
        }
        Ok(())
    }

    /// The term in which this node serves the shard. Waits while it prepares to.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node does not lead the shard.
    pub(crate) async fn serving_term(&self) -> Result<Term, ApiError> {
        let mut serving = self.serving.subscribe();
        if let Some(term) = *serving.borrow_and_update() {
            return Ok(term);
        }
        let leader = self.commands.progress().leader;
        if leader == Some(self.this)
            && let Ok(Ok(term)) = timeout(TAKEOVER_TIMEOUT, serving.wait_for(Option::is_some)).await
            && let Some(term) = *term
        {
            return Ok(term);
        }
        let message = format!("this server does not lead the shard of the {}", S::KEY_NOUN);
        Err(match leader.filter(|leader| *leader != self.this) {
            Some(leader) => ApiError::new(Reason::NotLeader, message).with(meta::LEADER_ID, leader),
            None => ApiError::new(Reason::NoLeader, message),
        })
    }

    /// Returns once this node no longer serves the shard in a term.
    pub(crate) async fn term_ended(&self, term: Term) {
        drop(self.serving.subscribe().wait_for(|serving| *serving != Some(term)).await);
    }

    /// Commits and applies a command, if this node still leads in `term`.
    ///
    /// # Errors
    /// If the log did not commit it, or its outcome is unknown.
    pub(crate) async fn propose(&self, term: Term, command: S::Command) -> Result<S::Response, ApiError> {
        let proposed = timeout(CHANGE_TIMEOUT, self.commands.propose_in(term, command).boxed()).await;
        let outcome = proposed.unwrap_or(Err(ProduceError::CommitUnknown));
        outcome.map_err(|error| produce_error(error, format_args!("the shard of the {}", S::KEY_NOUN)))
    }

    /// Waits until the state has everything that was committed before. Must succeed before the state is read for a
    /// client: a former leader would answer with an old one.
    ///
    /// # Errors
    /// `NO_LEADER`.
    pub(crate) async fn barrier(&self) -> Result<(), ApiError> {
        self.commands.barrier().boxed().await.map_err(|_| no_shard_leader::<S>())
    }
}

/// The error for a request that no node can serve at present.
pub(crate) fn no_shard_leader<S: ShardMachine>() -> ApiError {
    let message = format!("the shard of the {} has no leader at present: try again", S::KEY_NOUN);
    ApiError::new(Reason::NoLeader, message)
}
