//! Ends transactions in their partitions: the markers that a coordinator sends, and the sweep for transactions that no
//! coordinator knows. A shard of the consumer groups takes part like any other partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use varve_authz::{Action, Object};
use varve_controller::TopicKind;
use varve_replica::Partition;
use varve_storage::OpenTransaction;
use varve_types::{ApiError, Marker, NodeId, PartitionId, ProducerEpoch, ProducerId, Reason};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::timed_out;
use crate::forward::BrokerRequest;
use crate::local_topics::{PublishedTopics, Replica, TopicPartition};
use crate::route::{Route, Router};
use crate::topics::TRANSACTIONS_TOPIC;
use crate::transactions::{MarkerWriter, time_between};

/// Longest wait for the commit of a marker. It is then sent again.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest wait for another node that writes markers.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(6);

/// The first pause before a marker is sent again. It doubles each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The longest such pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often the sweep runs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The sweep ignores younger transactions. This only saves requests: it would be safe at any age.
const SWEEP_AGE_MIN: Duration = Duration::from_secs(60);

/// Transactions that the sweep asks about in one request.
const SWEPT_AT_ONCE: usize = 1_000;

impl MarkerWriter for Broker {
    fn write_markers<'a>(
        &'a self,
        marker: Marker,
        remaining: &'a watch::Sender<BTreeSet<PartitionId>>,
    ) -> BoxFuture<'a, ()> {
        let mut by_leader = BTreeMap::<Option<NodeId>, Vec<PartitionId>>::new();
        for id in remaining.borrow().iter() {
            let route =
                self.topics.local.partition(*id).and_then(|target| self.current_leader(&target).ok()?);
            by_leader.entry(route.map(|route| self.node_of(&route))).or_default().push(*id);
        }
        let remove = move |id: PartitionId| {
            // Requests only wait for the last one.
            remaining.send_if_modified(|remaining| remaining.remove(&id) && remaining.is_empty());
        };
        let nodes = by_leader.into_iter().map(move |(leader, partitions)| async move {
            let failed = match leader {
                Some(node) => self.send_markers(node, marker, partitions.clone()).await,
                None => partitions.iter().copied().collect(),
            };
            partitions.into_iter().filter(|id| !failed.contains(id)).for_each(remove);
            // Each on its own, so that a partition without a leader delays no other.
            join_all(
                failed.into_iter().map(|id| self.repeat_marker(marker, id).boxed().map(move |()| remove(id))),
            )
            .await;
        });
        join_all(nodes).map(drop).boxed()
    }
}

/// A transaction that is open in a partition that this node leads.
enum OpenHere {
    Records(Partition, OpenTransaction),
    Offsets(varve_groups::Transaction),
}

impl OpenHere {
    fn producer(&self) -> ProducerId {
        match self {
            Self::Records(_, open) => open.producer,
            Self::Offsets(open) => open.producer,
        }
    }
}

/// Periodically aborts the transactions that no coordinator knows, in the partitions that this node leads. They remain if a
/// partition or a shard was recovered with loss, and would block committed reads for ever. Never returns.
pub(crate) async fn sweep_transactions(broker: Arc<Broker>) {
    let has_transactions = |published: &PublishedTopics| published.topics.contains_key(TRANSACTIONS_TOPIC);
    // No timer runs in a cluster without transactions.
    if broker.topics.local.follow().wait_for(has_transactions).await.is_err() {
        return std::future::pending().await;
    }
    loop {
        sleep(SWEEP_INTERVAL).await;
        if let Err(error) = broker.abort_unknown_transactions(SWEEP_AGE_MIN).await {
            tracing::debug!(%error, "the sweep for hanging transactions has failed");
        }
    }
}

impl Broker {
    fn node_of(&self, route: &Route) -> NodeId {
        match route {
            Route::Local(_) => self.view.this(),
            Route::Remote(node) => *node,
        }
    }

    /// Has a node write a marker to partitions that it leads. Returns those that may still lack it.
    async fn send_markers(
        &self,
        node: NodeId,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BTreeSet<PartitionId> {
        if node == self.view.this() {
            return self.write_markers_here(marker, partitions).await;
        }
        let all = partitions.iter().copied().collect();
        let request: BrokerRequest = BrokerRequest::WriteMarkers { marker, partitions };
        self.forwarder.change_within(MESSAGE_TIMEOUT, node, &request).await.unwrap_or(all)
    }

    /// Sends a marker to a partition until it is committed there, or the partition is deleted.
    async fn repeat_marker(&self, marker: Marker, id: PartitionId) {
        let mut pause = RETRY_PAUSE_MIN;
        while !self.view.state().no_longer_exists(id) {
            if let Some(target) = self.topics.local.partition(id) {
                let mut router = Router::new(self, &RequestContext::INTERNAL, &target);
                let route = tokio::select! {
                    biased;
                    () = target.topic.deleted() => None,
                    route = router.leader() => route.ok(),
                };
                if let Some(route) = route
                    && self.send_markers(self.node_of(&route), marker, vec![id]).await.is_empty()
                {
                    return;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    /// Writes a marker to partitions that this node leads. Returns those that may still lack it.
    pub(crate) async fn write_markers_here(
        &self,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BTreeSet<PartitionId> {
        let writes = partitions.into_iter().map(|id| async move {
            let is_written = timeout(MARKER_TIMEOUT, self.write_marker_here(marker, id)).await == Ok(true);
            (!is_written).then_some(id)
        });
        join_all(writes).await.into_iter().flatten().collect()
    }

    async fn write_marker_here(&self, marker: Marker, id: PartitionId) -> bool {
        let Some(target) = self.topics.local.partition(id) else { return false };
        let written = match (target.topic.definition.kind, target.replica()) {
            (TopicKind::Records, Replica::Open(replica)) => {
                replica.write_marker(marker).await.map_err(|error| target.produce_error(error))
            }
            (TopicKind::Groups, _) => self.write_group_marker(&target, marker).await,
            _ => return false,
        };
        written.inspect_err(|error| tracing::debug!(%target, %error, "a marker was not written")).is_ok()
    }

    /// Aborts the transactions of at least this age that no coordinator knows.
    async fn abort_unknown_transactions(&self, age_min: Duration) -> Result<(), ApiError> {
        let now = self.view.metadata.append_time();
        let is_old = |since| time_between(since, now) >= age_min;
        let mut old = Vec::new();
        for (target, replica) in self.topics.local.open_replicas() {
            if replica.progress().leader == Some(self.view.this()) {
                let open = replica.open_transactions().into_iter().filter(|open| is_old(open.since));
                old.extend(open.map(|open| (target.clone(), OpenHere::Records(replica.clone(), open))));
            }
        }
        let offsets = self.open_group_transactions().into_iter().filter(|(_, _, since)| is_old(*since));
        old.extend(offsets.map(|(shard, open, _)| (shard, OpenHere::Offsets(open))));
        for old in old.chunks(SWEPT_AT_ONCE) {
            let keys = old.iter().map(|(target, open)| (open.producer(), target.id())).collect();
            let known = self.find_transactions(keys).await?;
            let mut aborts = Vec::new();
            for (target, open) in old {
                if !known.contains_key(&(open.producer(), target.id())) {
                    aborts.push(self.abort_unknown(target, open));
                }
            }
            // The next sweep repeats those that fail.
            drop(join_all(aborts).await);
        }
        Ok(())
    }

    /// Has no effect if the transaction has ended meanwhile.
    async fn abort_unknown(&self, target: &TopicPartition, open: &OpenHere) -> Result<(), ApiError> {
        let abort = async {
            match open {
                OpenHere::Records(replica, open) => {
                    replica.abort_transaction(open).await.map_err(|error| target.produce_error(error))
                }
                OpenHere::Offsets(open) => self.abort_group_transaction(target, *open).await,
            }
        };
        timeout(MARKER_TIMEOUT, abort).await.map_err(|_| timed_out(target, MARKER_TIMEOUT))??;
        let producer_id = open.producer().get();
        tracing::warn!(%target, producer_id, "no coordinator knows a transaction: it is aborted, unless it has just ended");
        Ok(())
    }

    /// Aborts a transaction in one partition that this node leads, without waiting for the sweep. Refuses that if a
    /// coordinator knows the transaction: it could still commit in its other partitions.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` unless the caller administers the cluster; `NOT_LEADER`; `TRANSACTION_NOT_FOUND` if it is not
    /// open there; `TRANSACTION_STATE` if a coordinator knows it; `NO_LEADER` if a shard does not answer.
    pub async fn abort_hanging_transaction(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        let ctx = RequestContext { may_forward: false, ..ctx.clone() };
        let Route::Local(replica) = Router::new(self, &ctx, target).leader().await? else {
            return Err(ApiError::new(Reason::NoLeader, format!("{target}: this server does not lead it")));
        };
        let mut all = replica.open_transactions().into_iter();
        let Some(open) = all.find(|open| open.producer == producer && open.epoch == epoch) else {
            let message = format!("{target}: producer {producer} has no open transaction with epoch {epoch}");
            return Err(ApiError::new(Reason::TransactionNotFound, message));
        };
        if let Some((_, name)) = self.find_transactions(vec![(producer, target.id())]).await?.pop_first() {
            let message = format!(
                "{target}: the transaction does not hang, but belongs to the transactional id {name:?}: abort it in all its \
                 partitions with `varve transaction abort`"
            );
            return Err(ApiError::new(Reason::TransactionState, message));
        }
        self.abort_unknown(target, &OpenHere::Records(replica, open)).await
    }
}

#[cfg(test)]
mod tests {
    use varve_replica::{Acks, Produce};
    use varve_types::{
        BatchBuilder, Compression, Sequence, Timestamp, TopicName, TransactionNumber, TransactionOutcome,
        meta,
    };

    use super::*;
    use crate::test_cluster::{TestCluster, anyone, produce, subject, until, within};
    use crate::transactions::{Protocol, Scope, TransactionFilter, TransactionState, TransactionalProducer};

    const HOUR: Duration = Duration::from_secs(3600);

    /// Repeats a request as a client would.
    async fn answer<T>(mut request: impl AsyncFnMut() -> Result<T, ApiError>) -> Result<T, ApiError> {
        let is_final =
            |result: &Result<T, ApiError>| !result.as_ref().is_err_and(|error| error.retryable(true));
        until("the answer is final", async || Some(request().await).filter(is_final)).await
    }

    async fn init(broker: &Broker, name: &str, timeout: Duration) -> TransactionalProducer {
        let started =
            answer(async || broker.init_transactional_producer(&anyone(), name, timeout, None).await);
        let started = started.await.unwrap();
        TransactionalProducer { name: name.into(), id: started.id, epoch: started.epoch }
    }

    async fn add(
        broker: &Broker,
        producer: &TransactionalProducer,
        ids: &[PartitionId],
    ) -> TransactionNumber {
        answer(async || broker.add_to_transaction(&anyone(), producer, ids, Protocol::New).await)
            .await
            .unwrap()
    }

    async fn commit(broker: &Broker, producer: &TransactionalProducer) -> Result<(), Reason> {
        let outcome = TransactionOutcome::Commit;
        let ended =
            answer(async || broker.end_transaction(&anyone(), producer, outcome, Protocol::New).await);
        ended.await.map(drop).map_err(|error| error.reason)
    }

    async fn write(
        broker: &Broker,
        target: &TopicPartition,
        producer: &TransactionalProducer,
        number: TransactionNumber,
    ) {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.producer(producer.id, producer.epoch, Sequence::new(0)).transactional(true);
        batch.push(Timestamp::new(0), None, Some(b"value"), &[]).unwrap();
        let request = Produce {
            batch: batch.build().unwrap(),
            transaction: Some(number),
            ..produce(b"", Acks::Quorum)
        };
        answer(async || broker.produce(&anyone(), target, request.clone()).await).await.unwrap();
    }

    async fn start() -> (TestCluster, TopicPartition, Partition) {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let open = async || cluster.any().topics.local.open_replicas().pop();
        let (target, replica) = until("the replica is open", open).await;
        (cluster, target, replica)
    }

    async fn until_state(broker: &Broker, name: &str, state: TransactionState) {
        let describe =
            async || broker.describe_transaction(&anyone(), name).await.ok().filter(|id| id.state == state);
        until(state.name(), describe).await;
    }

    #[tokio::test]
    async fn timeout_aborts_and_fences() {
        let (cluster, target, replica) = start().await;
        let broker = cluster.any();
        let too_long = broker.init_transactional_producer(&anyone(), "slow", 2 * HOUR, None).await;
        assert_eq!(too_long.unwrap_err().reason, Reason::TransactionTimeoutInvalid);
        let producer = init(broker, "slow", Duration::from_millis(1)).await;
        add(broker, &producer, &[target.id()]).await;
        until_state(broker, "slow", TransactionState::CompleteAbort).await;
        assert_eq!(replica.progress().last_stable_offset.get(), 1, "the marker is written");
        assert_eq!(commit(broker, &producer).await, Err(Reason::Fenced));
    }

    #[tokio::test]
    async fn transactions_end_without_the_controller() {
        let (cluster, target, _replica) = start().await;
        let broker = cluster.any();
        let committed = init(broker, "committed", HOUR).await;
        let aborted = init(broker, "aborted", HOUR).await;
        for producer in [&committed, &aborted] {
            add(broker, producer, &[target.id()]).await;
        }
        broker.view.metadata.stop().await;
        // As on a server that has just started, no producer ids are left.
        while let Some(Ok(_)) = broker.producer_ids.fresh_id().now_or_never() {}
        commit(broker, &committed).await.unwrap();
        within(broker.abort_transaction(&anyone(), "aborted")).await.unwrap();
        until_state(broker, "committed", TransactionState::CompleteCommit).await;
        until_state(broker, "aborted", TransactionState::CompleteAbort).await;
    }

    #[tokio::test]
    async fn partition_without_a_leader_delays_only_its_own_marker_until_it_is_deleted() {
        let (cluster, target, replica) = start().await;
        let broker = cluster.any();
        // First, so that the shards have no replica on the node that does not run.
        let producer = init(broker, "payments", HOUR).await;
        let leaderless = cluster.create_leaderless_topic("leaderless").await;
        let number = add(broker, &producer, &[leaderless.id(), target.id()]).await;
        write(broker, &target, &producer, number).await;
        commit(broker, &producer).await.unwrap();
        let waits_for_one = async || {
            let described = broker.describe_transaction(&anyone(), "payments").await.ok()?;
            (described.partitions.len() == 1).then_some(described)
        };
        let described = until("one marker is missing", waits_for_one).await;
        assert_eq!(
            (described.state, described.partitions[0].id()),
            (TransactionState::PrepareCommit, leaderless.id())
        );
        assert_eq!(replica.progress().last_stable_offset.get(), 2);

        within(broker.topics.delete(TopicName::new("leaderless").unwrap())).await.unwrap();
        until_state(broker, "payments", TransactionState::CompleteCommit).await;
    }

    #[tokio::test]
    async fn sweep_aborts_only_transactions_that_no_coordinator_knows() {
        let (cluster, target, replica) = start().await;
        let broker = cluster.any();
        let live = init(broker, "live", HOUR).await;
        write(broker, &target, &live, add(broker, &live, &[target.id()]).await).await;
        // Its coordinator has lost the transaction.
        let hanging = init(broker, "hanging", HOUR).await;
        write(broker, &target, &hanging, TransactionNumber::new(1)).await;

        let refused =
            answer(async || broker.abort_hanging_transaction(&anyone(), &target, live.id, live.epoch).await);
        assert_eq!(refused.await.unwrap_err().reason, Reason::TransactionState);
        let open = || replica.open_transactions().iter().map(|open| open.producer).collect::<Vec<_>>();
        let swept = async || {
            (broker.abort_unknown_transactions(Duration::ZERO).await.is_ok() && open().len() < 2)
                .then_some(())
        };
        until("the sweep has aborted one", swept).await;
        assert_eq!(open(), [live.id]);
    }

    #[tokio::test]
    async fn transactional_id_belongs_to_its_first_subject_unless_a_rule_decides() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let policy = "p, alice, events, produce\np, bob, events, produce\np, carol, transaction:pay*, produce\n\
                      p, dave, events, consume\np, alice, transaction:audit, produce, deny\n";
        let start = async |who, name| {
            let ctx = subject(who, policy);
            answer(async || broker.init_transactional_producer(&ctx, name, HOUR, None).await).await
        };
        start("alice", "payments").await.unwrap();
        start("carol", "payments").await.unwrap();
        for (who, name) in [("bob", "payments"), ("dave", "free"), ("alice", "audit")] {
            let denied = start(who, name).await.unwrap_err();
            assert_eq!(denied.get(meta::OBJECT), Some(format!("transaction:{name}").as_str()), "{denied}");
        }
        for (who, count) in [("alice", 1), ("bob", 0), ("carol", 1)] {
            let ctx = subject(who, policy);
            let list =
                async || broker.list_transactions(&ctx, Scope::Cluster, TransactionFilter::default()).await;
            assert_eq!(answer(list).await.unwrap().len(), count, "{who}");
        }
    }
}
