//! Serves the requests of other nodes: those of Raft, and those that clients sent to a node without the partition.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::timeout;
use varve_env::telemetry::TraceContext;
use varve_net::{PEER_PAYLOAD_BYTES_MAX, Payload, PeerHandler, PeerLane};
use varve_replica::{Isolation, Partition, Peers, Produce};
use varve_storage::{BoundedRead, StoredBatch};
use varve_types::{ApiError, Batch, NodeId, Offset, PartitionId, Reason};

use crate::access::{Principal, RequestContext};
use crate::broker::Broker;
use crate::fetch::{ReadMemory, begin_read, find_newest, log_end, read_batches, read_key, tail};
use crate::forward::{
    BatchHead, BeginReadAnswer, BrokerRequest, FetchAnswer, KeyQuery, LogRange, ReplicaReport, decode,
    encode_head,
};
use crate::groups::GroupRequest;
use crate::limits::{PEER_FETCH_BUDGET_BYTES, PEER_POLL_MAX, STREAM_PIECE_BYTES_MAX};
use crate::local_topics::{Replica, TopicPartition};
use crate::memory_budget::{Client, ClientBudget, MemoryBudget, with_memory};
use crate::produce::{BatchSize, local_outcome};
use crate::route::INITIAL_SYNC_TIMEOUT;
use crate::shutdown::Shutdown;
use crate::transactions::TransactionRequest;

/// The context of work for another node, which has authorized its client.
const PEER_CONTEXT: RequestContext =
    RequestContext { principal: Principal::Anonymous, may_forward: false, trace: None };

/// Answers the requests that arrive on peer connections. A clone is another handle.
#[derive(Clone, Debug)]
pub struct PeerService {
    peers: Peers,
    broker: Arc<OnceLock<Arc<Broker>>>,
    /// The memory for batches that are read for other nodes and not yet sent.
    fetch_budget: MemoryBudget,
}

impl PeerService {
    /// Serves only Raft, until [`PeerService::set_broker`] is called.
    #[must_use]
    pub fn new(peers: Peers) -> Self {
        Self { peers, broker: Arc::default(), fetch_budget: MemoryBudget::new(PEER_FETCH_BUDGET_BYTES) }
    }

    /// Also serves the requests of clients from now on.
    pub fn set_broker(&self, broker: Arc<Broker>) {
        // A node has one broker, and starts it once.
        drop(self.broker.set(broker));
    }
}

impl PeerHandler for PeerService {
    fn answer(&self, from: u64, lane: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
        match lane {
            PeerLane::Control | PeerLane::Data | PeerLane::Snapshot => {
                PeerHandler::answer(&self.peers, from, lane, request)
            }
            PeerLane::Produce | PeerLane::Fetch | PeerLane::Other => {
                let Some(broker) = self.broker.get().cloned() else {
                    let error = ApiError::new(Reason::NoLeader, "the node is starting");
                    return std::future::ready(encode_error(error)).boxed();
                };
                let Some((request, body)) =
                    decode::<BrokerRequest<GroupRequest, TransactionRequest>>(request)
                else {
                    tracing::warn!(from, ?lane, "a peer's request is malformed: check its version");
                    let error = ApiError::new(Reason::Internal, "the request is malformed");
                    return std::future::ready(encode_error(error)).boxed();
                };
                let budget = self.fetch_budget.share_of(Client::Peer(from));
                async move {
                    limit_size(serve(&broker, request, body, &budget).await.unwrap_or_else(encode_error))
                }
                .boxed()
            }
        }
    }
}

fn encode_error(error: ApiError) -> Payload {
    Bytes::from(encode_head(&Err::<(), _>(error))).into()
}

fn encode_answer(head: impl Serialize) -> Payload {
    Bytes::from(encode_head(&Ok::<_, ()>(head))).into()
}

/// Replaces an answer that is too large by an error. Otherwise the connection would close, and all other requests on it
/// would fail. Clients can cause this with the texts that they store with offsets: JSON needs six bytes for a control
/// character.
fn limit_size(answer: Payload) -> Payload {
    let bytes = answer.len_bytes();
    if bytes <= PEER_PAYLOAD_BYTES_MAX {
        return answer;
    }
    let message = format!("the answer has {bytes} bytes, too many to forward it: request fewer items");
    encode_error(ApiError::new(Reason::Internal, message))
}

/// Serves a request. Batches for one partition must reach its queue in the order of their arrival: requests are first
/// polled in that order, and [`Partition::enqueue_in_order`] is the first future that a batch awaits.
async fn serve(
    broker: &Broker,
    request: BrokerRequest<GroupRequest, TransactionRequest>,
    body: Bytes,
    budget: &ClientBudget,
) -> Result<Payload, ApiError> {
    Ok(match request {
        BrokerRequest::Produce { partition, expected_offset, acks, transaction, trace } => {
            let (target, replica) = local_replica(broker, partition)?;
            // The frame's checksum covers the batch, and the sender has validated it. The header is checked here,
            // because an entry that the log refuses would stop the replica.
            let batch = Batch::from_trusted(body)
                .and_then(|batch| batch.check_dense().map(|()| batch))
                .map_err(|error| ApiError::new(Reason::InvalidBatch, error.to_string()))?;
            let trace = trace.and_then(|trace| TraceContext::parse(trace.as_bytes()));
            // Only the batches of Kafka's clients may set `accept_unknown_producer`. They are not forwarded.
            let produce =
                Produce { batch, expected_offset, acks, accept_unknown_producer: false, transaction, trace };
            append(broker, &target, &replica, produce).await?
        }
        BrokerRequest::BeginRead { partition, start } => {
            let (target, replica) = readable_replica(broker, partition).await?;
            let next = begin_read(&target, &replica, &start).await?;
            encode_answer(BeginReadAnswer { next, range: LogRange::of(&replica) })
        }
        BrokerRequest::Fetch { partition, isolation, from, until, bytes_max, wait_ms } => {
            // This node may have been restarted since the read began.
            let (target, replica) = readable_replica(broker, partition).await?;
            // A greater offset has no successor.
            let from = from.min(Offset::new(Offset::MAX.get() - 1));
            if wait_ms > 0 {
                let time_max = Duration::from_millis(wait_ms);
                wait_for_records(broker, &target, &replica, isolation, from, time_max).await?;
            }
            fetch(&target, &replica, isolation, from, until, bytes_max, budget).await?
        }
        BrokerRequest::ReadKey { partition, query } => {
            let (target, replica) = readable_replica(broker, partition).await?;
            fetch_key(broker, &target, &replica, query, budget).await?
        }
        BrokerRequest::FindNewest { partition, query } => {
            let (target, replica) = readable_replica(broker, partition).await?;
            encode_answer(find_newest(&broker.cpu_pool, &PEER_CONTEXT, &target, &replica, &query).await?)
        }
        BrokerRequest::LogEnd { partition } => {
            let (_, replica) = local_replica(broker, partition)?;
            encode_answer(log_end(&broker.peers, &replica).await)
        }
        BrokerRequest::Tail { partition, consistency } => {
            let (target, replica) = readable_replica(broker, partition).await?;
            encode_answer(tail(&target, &replica, consistency).await?)
        }
        BrokerRequest::Trim { partition, before } => {
            let (target, replica) = local_replica(broker, partition)?;
            encode_answer(broker.trim_local(&target, &replica, before).await?)
        }
        BrokerRequest::TransferLeadership { partition, to } => {
            encode_answer(broker.transfer_local(partition, to).await?)
        }
        BrokerRequest::RecoverPartition { partition } => {
            encode_answer(broker.recover_local(partition).await?)
        }
        BrokerRequest::DescribeReplicas { partitions } => {
            let report = |target: TopicPartition| ReplicaReport::of(broker.view.this(), target.replica());
            let reports = partitions.into_iter().map(|id| broker.topics.local.partition(id).map(report));
            encode_answer(reports.map(Option::unwrap_or_default).collect::<Vec<_>>())
        }
        BrokerRequest::CanReach { node } => encode_answer(broker.forwarder.can_reach(node).await),
        BrokerRequest::Group { shard, group, request } => {
            let (target, _) = local_replica(broker, shard)?;
            encode_answer(broker.serve_group(&target, &group, request).await?)
        }
        BrokerRequest::Transaction { shard, request } => {
            let (target, _) = local_replica(broker, shard)?;
            encode_answer(broker.serve_transaction(&target, request).boxed().await?)
        }
        BrokerRequest::WriteMarkers { marker, partitions } => {
            encode_answer(broker.write_markers_here(marker, partitions).await)
        }
        BrokerRequest::Positions { partitions } => encode_answer(broker.positions(partitions).await),
        BrokerRequest::Archive { partition, request } => {
            let (target, replica) = local_replica(broker, partition)?;
            // Boxed, so that the futures of all other requests stay small.
            let (head, body) = broker.serve_archive(&target, &replica, request, body).boxed().await?;
            Payload::new(vec![encode_head(&Ok::<_, ()>(head)).into(), body])
        }
        BrokerRequest::TryStore { url, read, write } => {
            broker.try_store_here(&url, &read, write.as_deref()).boxed().await.map(encode_answer)?
        }
        BrokerRequest::Health => encode_answer(broker.node_report().await),
    })
}

/// This node's replica of a partition.
fn local_replica(broker: &Broker, id: PartitionId) -> Result<(TopicPartition, Partition), ApiError> {
    let missing = || {
        let this: NodeId = broker.view.this();
        ApiError::new(Reason::NoLeader, format!("node {this} has no open replica of partition {id}"))
    };
    let target = broker.topics.local.partition(id).ok_or_else(missing)?;
    match target.replica() {
        Replica::Open(replica) => {
            let replica = replica.clone();
            Ok((target, replica))
        }
        Replica::Failed(_) | Replica::Elsewhere => Err(missing()),
    }
}

/// This node's replica of a partition, once it can serve reads. After a start, a replica may not know yet what was
/// committed before: its high watermark is then lower than consumers have already seen.
async fn readable_replica(broker: &Broker, id: PartitionId) -> Result<(TopicPartition, Partition), ApiError> {
    let (target, replica) = local_replica(broker, id)?;
    match timeout(INITIAL_SYNC_TIMEOUT, replica.wait_initial_sync()).await {
        Ok(Ok(())) => Ok((target, replica)),
        Ok(Err(error)) => Err(target.read_error(error)),
        Err(_) => {
            let this = broker.view.this();
            let message = format!("{target}: node {this} does not know yet what is committed");
            Err(ApiError::new(Reason::NoLeader, message))
        }
    }
}

/// Appends a batch for another node.
async fn append(
    broker: &Broker,
    target: &TopicPartition,
    replica: &Partition,
    produce: Produce,
) -> Result<Payload, ApiError> {
    let size = BatchSize::of(&produce.batch);
    let outcome = async {
        broker.check_epoch(&produce.batch)?;
        replica.enqueue_in_order(produce).await?.wait_or_return().await
    };
    Ok(encode_answer(local_outcome(target, size, outcome).await.map_err(|failed| failed.error)?))
}

/// Reads batches for another node. If they have to be loaded from a store, that node gets an error at once, and asks again.
async fn fetch(
    target: &TopicPartition,
    replica: &Partition,
    isolation: Isolation,
    from: Offset,
    until: Option<Offset>,
    bytes_max: usize,
    budget: &ClientBudget,
) -> Result<Payload, ApiError> {
    let range = LogRange::of(replica);
    if from >= range.end(isolation) {
        return Ok(encode_answer(FetchAnswer { range, batches: Vec::new(), too_large: None }));
    }
    let mut memory = ReadMemory::new(budget.clone(), bytes_max.min(STREAM_PIECE_BYTES_MAX));
    let mut limit = memory.bytes_left();
    let (batches, too_large) = loop {
        let read = read_batches(replica, isolation, from, until, limit).await;
        match read.map_err(|error| target.read_error(error))? {
            BoundedRead::Batches(batches) => break (batches, None),
            // The other node has to reserve memory for it first.
            BoundedRead::TooLarge { bytes, append_time } if bytes > bytes_max => {
                break (Vec::new(), Some((bytes, append_time)));
            }
            BoundedRead::TooLarge { bytes, .. } => {
                if !memory.admit(bytes) {
                    // Nodes read their answers at once, or their connections are closed.
                    memory.wait().await;
                }
                limit = bytes;
            }
        }
    };
    memory.count(batches.iter().map(|stored| stored.batch.size_bytes()).sum());
    let head = FetchAnswer {
        range: LogRange::of(replica),
        batches: batches.iter().map(BatchHead::of).collect(),
        too_large,
    };
    Ok(encode_batches(head, batches, memory))
}

/// Searches for the records of a key for another node.
async fn fetch_key(
    broker: &Broker,
    target: &TopicPartition,
    replica: &Partition,
    mut query: KeyQuery,
    budget: &ClientBudget,
) -> Result<Payload, ApiError> {
    query.bytes_max = query.bytes_max.min(PEER_PAYLOAD_BYTES_MAX);
    let mut memory = ReadMemory::new(budget.clone(), 0);
    if !memory.admit(query.bytes_max) {
        memory.wait().await;
        memory.count(query.bytes_max);
    }
    let step = read_key(&broker.cpu_pool, &PEER_CONTEXT, replica, &query).await;
    let (read, position) = step.map_err(|error| target.read_error(error))?;
    let (batches, too_large) = match read {
        BoundedRead::Batches(batches) => (batches, None),
        BoundedRead::TooLarge { bytes, append_time } => (Vec::new(), Some((bytes, append_time))),
    };
    let heads = batches.iter().map(BatchHead::of).collect();
    let head = (FetchAnswer { range: LogRange::of(replica), batches: heads, too_large }, position);
    Ok(encode_batches(head, batches, memory))
}

/// An answer with batches. It keeps `memory` until it is sent.
fn encode_batches(head: impl Serialize, batches: Vec<StoredBatch>, memory: ReadMemory) -> Payload {
    // The head is dropped when the whole answer is sent.
    let head = with_memory(encode_head(&Ok::<_, ()>(head)).into(), memory.into_permit());
    let batches = batches.into_iter().map(|stored| stored.batch.into_bytes());
    Payload::new([head].into_iter().chain(batches).collect())
}

async fn wait_for_records(
    broker: &Broker,
    target: &TopicPartition,
    replica: &Partition,
    isolation: Isolation,
    from: Offset,
    time_max: Duration,
) -> Result<(), ApiError> {
    let mut follower = replica.follow();
    tokio::select! {
        biased;
        () = broker.shutdown.begun() => Err(Shutdown::error()),
        () = target.topic.deleted() => Err(target.topic.deleted_error()),
        more = timeout(time_max.min(PEER_POLL_MAX), follower.wait_for_end(from.next(), isolation)) => match more {
            Ok(Err(error)) => Err(target.read_error(error)),
            Ok(Ok(_)) | Err(_) => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use varve_replica::{Acks, Consistency};
    use varve_types::{BatchBuilder, Compression, Timestamp};

    use super::*;
    use crate::test_cluster::{TestCluster, anyone, produce, within};

    fn budget() -> ClientBudget {
        MemoryBudget::new(PEER_FETCH_BUDGET_BYTES).share_of(Client::Peer(2))
    }

    /// It may lack records that other replicas have committed, even if its whole log is committed.
    #[tokio::test]
    async fn replica_that_has_had_no_leader_serves_no_reads() {
        let cluster = TestCluster::start(1).await;
        let partition = cluster.create_leaderless_topic("events").await.id();
        let fetch = BrokerRequest::Fetch {
            partition,
            isolation: Isolation::default(),
            from: Offset::default(),
            until: None,
            bytes_max: 1,
            wait_ms: 0,
        };
        for request in [BrokerRequest::Tail { partition, consistency: Consistency::Committed }, fetch] {
            let served = within(serve(cluster.any(), request, Bytes::new(), &budget())).await;
            assert_eq!(served.err().map(|error| error.reason), Some(Reason::NoLeader));
        }
    }

    #[tokio::test]
    async fn large_batch_needs_memory_on_both_nodes() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let target = broker.topics.known("events").unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(Timestamp::new(0), None, Some(&vec![0; 500_000]), &[]).unwrap();
        let batch = batch.build().unwrap();
        let bytes = batch.size_bytes();
        within(broker.produce(&anyone(), &target, Produce { batch, ..produce(b"", Acks::Quorum) }))
            .await
            .unwrap();
        let (target, replica) = broker.topics.local.open_replicas().remove(0);
        let budget = budget();
        let read = |bytes_max| {
            fetch(&target, &replica, Isolation::default(), Offset::default(), None, bytes_max, &budget)
        };
        assert!(within(read(bytes - 1)).await.unwrap().len_bytes() < 1_000, "the answer only has its size");
        let unsent = budget.try_reserve(PEER_FETCH_BUDGET_BYTES).unwrap();
        let mut waiting = Box::pin(read(bytes));
        assert!(timeout(Duration::from_millis(50), &mut waiting).await.is_err());
        drop(unsent);
        assert!(within(waiting).await.unwrap().len_bytes() > bytes);
    }

    #[test]
    fn too_large_answer_becomes_an_error() {
        let limited = |bytes: usize| limit_size(encode_answer("x".repeat(bytes))).len_bytes();
        assert!(limited(10_000) > 10_000);
        assert!(limited(PEER_PAYLOAD_BYTES_MAX) < 1_000);
    }
}
