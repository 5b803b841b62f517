//! `Fetch`: records of any number of partitions, as the batches are stored.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::select_all;
use tokio::time::{Instant, timeout_at};
use varve_authz::Action;
use varve_broker::MemoryPermit;
use varve_broker::fetch::{FetchRequest as ReadRequest, OutOfRange, Piece, ReadMemory, Reader};
use varve_broker::topics::{Replica, Topic, TopicPartition};
use varve_env::Entropy;
use varve_kafka::{
    ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchablePartitionResponse,
    FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
};
use varve_replica::{FollowerState, Isolation};
use varve_storage::StoredBatch;
use varve_types::{ApiError, NodeId, Offset, Reason, Term, meta};

use super::connection::{EncodedAnswer, PendingAnswer, decode, wait};
use super::error::fetch_code;
use super::offsets::isolation_of;
use super::produce::current_leader;
use super::{Call, SeenPartitions, int32, int64, partition_number, serve_items, unsigned};
use crate::limits::KAFKA_FETCH_ANSWER_BYTES_MAX;

/// Longest time that a fetch may wait for records.
const WAIT_MAX: Duration = Duration::from_secs(5 * 60);

/// Answers a request. It keeps its `memory` until the earlier requests of the connection are answered, because a client
/// can send many requests behind one that waits for records.
pub(super) fn answer(
    call: Call,
    correlation_id: i32,
    body: Bytes,
    memory: Option<MemoryPermit>,
) -> PendingAnswer {
    async move {
        let version = call.version;
        let request: FetchRequest = decode(body, version)?;
        drop(memory);
        let mut measurement = call.measure(true);
        let (response, memory) = fetch(&call, request).await;
        measurement.succeed();
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let record_bytes = partitions.flat_map(|partition| &partition.records).map(Bytes::len).sum();
        let answer = EncodedAnswer::new(correlation_id, version, &response).with_records(memory);
        answer.reserve_memory(&call, record_bytes).map(Some)
    }
    .boxed()
}

/// A topic of a request, in the order of the response.
struct RequestedTopic {
    name: String,
    topic_id: [u8; 16],
    partition_count: usize,
}

/// Returns the response, and the memory that is reserved for its records.
async fn fetch(call: &Call, mut request: FetchRequest) -> (FetchResponse, Option<MemoryPermit>) {
    // Without sessions (KIP-227), clients name all partitions in each request. They learn it from the session id 0 in
    // the answers. The epochs 0 and -1 are for requests outside of a session, whatever its id is: kafka-go sends -1.
    if request.session_id != 0 && !matches!(request.session_epoch, 0 | -1) {
        let error_code = ErrorCode::FETCH_SESSION_ID_NOT_FOUND;
        return (FetchResponse { error_code, ..Default::default() }, None);
    }
    // Only sessions have them. They would take up to 32 MiB while the request waits.
    request.forgotten_topics_data = Vec::new();
    let deadline = Instant::now() + wait(request.max_wait_ms, WAIT_MAX);
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or_default();
    let isolation = isolation_of(request.isolation_level);
    let (topics, mut reads) = begin_reads(call, request.topics, &request.rack_id, isolation).await;
    let first = first_to_read(&*call.broker().env.entropy, reads.len());
    reads.rotate_left(first);
    let memory = read_records(call, &mut reads, bytes_min, request.max_bytes, deadline).await;
    reads.rotate_right(first);
    let mut response = FetchResponse::default();
    let mut reads = reads.into_iter();
    for RequestedTopic { name, topic_id, partition_count } in topics {
        let reads = reads.by_ref().take(partition_count);
        let partitions =
            reads.map(|read| read.finish(call, isolation, &mut response.node_endpoints)).collect();
        response.responses.push(FetchableTopicResponse { topic: name, topic_id, partitions });
    }
    response.node_endpoints.sort_by_key(|node| node.node_id);
    response.node_endpoints.dedup();
    (response, memory)
}

/// Selects the partition with which an answer begins, by its position in the request. The answer may have no room for
/// the partitions after it. Most clients therefore put those first that had no records in the previous answer (KIP-74).
/// Half of the answers keep this order. The others begin at random, because ruby-kafka, which Fluentd uses, always sends
/// the same order: its last partitions would starve while the first ones fill each answer.
fn first_to_read(entropy: &dyn Entropy, partitions: usize) -> usize {
    if partitions < 2 {
        return 0;
    }
    let random = usize::try_from(entropy.below(2 * partitions as u64)).unwrap_or_default();
    if random < partitions { random } else { 0 }
}

/// Begins to read the partitions of a request. Returns their topics too, in the same order.
async fn begin_reads(
    call: &Call,
    mut topics: Vec<FetchTopic>,
    rack: &str,
    isolation: Isolation,
) -> (Vec<RequestedTopic>, Vec<PartitionRead>) {
    let mut seen = SeenPartitions::default();
    topics.retain_mut(|FetchTopic { topic, topic_id, partitions }| {
        seen.retain_new((topic.clone(), *topic_id), partitions, |partition| partition.partition);
        // The name of a topic without partitions would take memory while the request waits for records.
        !partitions.is_empty()
    });
    // The topics are looked up concurrently, because the controller is asked for each one that this node does not know.
    let find = |topic: FetchTopic| async move {
        let found = find_topic(call, &topic.topic, topic.topic_id).await;
        (topic, found)
    };
    let mut requested = Vec::new();
    let mut wanted = Vec::new();
    for (FetchTopic { topic: name, topic_id, partitions }, found) in serve_items(topics, find).await {
        requested.push(RequestedTopic { name, topic_id, partition_count: partitions.len() });
        wanted.extend(partitions.into_iter().map(|partition| (found.clone(), partition)));
    }
    let begin = |(topic, partition)| PartitionRead::begin(call, topic, partition, rack, isolation);
    (requested, serve_items(wanted, begin).await)
}

/// Reads records until the answer is complete, or its deadline. Returns the memory that is reserved for them.
async fn read_records(
    call: &Call,
    reads: &mut [PartitionRead],
    bytes_min: usize,
    bytes_wanted: i32,
    deadline: Instant,
) -> Option<MemoryPermit> {
    let budget = call.server.0.fetch_budget.client(&call.ctx.principal, call.client_addr.ip());
    // At least 1: with a limit of 0, an answer without records would be complete, and the client would ask again at
    // once.
    let bytes_max = usize::try_from(bytes_wanted).unwrap_or_default().clamp(1, KAFKA_FETCH_ANSWER_BYTES_MAX);
    let mut memory = ReadMemory::new(budget, bytes_max);
    loop {
        for read in reads.iter_mut() {
            read.read(&mut memory).await;
            // There is probably no room for batches of further partitions either. They would be searched in vain.
            if memory.is_full() {
                break;
            }
        }
        if memory.is_lacking() {
            tokio::select! {
                biased;
                () = call.broker().shutdown.begun() => return None,
                reserved = timeout_at(deadline, memory.wait()) => reserved.ok()?,
            }
            continue;
        }
        // While the consumer waits for more records, it leaves the rest of the memory to others.
        memory.release_unused();
        let is_complete = memory.used_bytes() >= bytes_min
            || memory.bytes_left() == 0
            || memory.is_full()
            || reads.iter().any(PartitionRead::is_urgent)
            // Aborted records add almost nothing to the answer, and there may always be more of them to read.
            || Instant::now() >= deadline;
        if is_complete || reads.is_empty() || !wait_for_records(call, reads, deadline).await {
            return memory.into_permit();
        }
        memory.reserve(bytes_max);
    }
}

async fn find_topic(call: &Call, name: &str, topic_id: [u8; 16]) -> Result<Arc<Topic>, ApiError> {
    if call.version > 12 {
        return call.topic_by_id(Action::Consume, topic_id).await;
    }
    call.ctx.authorize(Action::Consume, name).await?;
    call.broker().topics.get(name).await
}

/// Waits until a partition has more records. Returns false at the deadline, after an error, and when the node stops.
async fn wait_for_records(call: &Call, reads: &mut [PartitionRead], deadline: Instant) -> bool {
    let waits = reads.iter_mut().enumerate().filter_map(|(position, read)| match &mut read.state {
        State::Open(reader) => {
            Some(async move { reader.wait().await.map_err(|error| (position, error)) }.boxed())
        }
        State::Failed(_) | State::PreferredReplica { .. } | State::OffsetNotAvailable => None,
    });
    let waits: Vec<_> = waits.collect();
    if waits.is_empty() {
        return false;
    }
    let first = select_all(waits).map(|(first, ..)| first);
    let (position, error) = tokio::select! {
        biased;
        () = call.broker().shutdown.begun() => return false,
        first = timeout_at(deadline, first) => match first {
            Ok(Ok(())) => return true,
            Ok(Err(failed)) => failed,
            // The deadline has passed.
            Err(_) => return false,
        },
    };
    // The batches before it are returned, and the next request gets the error.
    if reads[position].batches.is_empty() {
        reads[position].state = State::Failed(error);
    }
    false
}

/// The read of one partition.
struct PartitionRead {
    index: i32,
    /// `None` if it does not exist.
    target: Option<TopicPartition>,
    /// The epoch of the leader that the client knows, or -1.
    known_epoch: i32,
    /// Bytes that may still be returned.
    bytes_max: usize,
    state: State,
    batches: Vec<StoredBatch>,
}

enum State {
    Open(Box<Reader>),
    Failed(ApiError),
    /// The client should read from this node instead: it has a replica in the client's rack, or is the leader.
    PreferredReplica {
        node: NodeId,
        /// `None` if this node does not know it.
        high_watermark: Option<Offset>,
    },
    /// The offset is beyond the end of this replica, but the leader may have it.
    OffsetNotAvailable,
}

impl PartitionRead {
    async fn begin(
        call: &Call,
        topic: Result<Arc<Topic>, ApiError>,
        request: FetchPartition,
        rack: &str,
        isolation: Isolation,
    ) -> Self {
        let target = topic.and_then(|topic| topic.partition(partition_number(request.partition)));
        let (target, state) = match target {
            Ok(target) => {
                let state =
                    open(call, &target, &request, rack, isolation).await.unwrap_or_else(State::Failed);
                (Some(target), state)
            }
            Err(error) => (None, State::Failed(error)),
        };
        Self {
            index: request.partition,
            target,
            known_epoch: request.current_leader_epoch,
            bytes_max: usize::try_from(request.partition_max_bytes).unwrap_or_default(),
            state,
            batches: Vec::new(),
        }
    }

    /// Whether the client has to be answered at once.
    fn is_urgent(&self) -> bool {
        self.bytes_max == 0 || !matches!(self.state, State::Open(_))
    }

    /// Reads what fits into the answer. Its first batch may exceed the limits, so that the client always makes progress
    /// (KIP-74).
    async fn read(&mut self, memory: &mut ReadMemory) {
        let State::Open(reader) = &mut self.state else { return };
        if self.bytes_max.min(memory.bytes_left()) == 0 && memory.used_bytes() > 0 {
            return;
        }
        match reader.read(self.bytes_max, memory).await {
            Ok(piece) => {
                let bytes = piece.batches.iter().map(|stored| stored.batch.size_bytes()).sum();
                self.bytes_max = self.bytes_max.saturating_sub(bytes);
                self.batches.extend(piece.batches);
            }
            Err(error) if self.batches.is_empty() => self.state = State::Failed(error),
            // The batches before it are returned at once, and the next request gets the error.
            Err(_) => self.bytes_max = 0,
        }
    }

    fn finish(
        self,
        call: &Call,
        isolation: Isolation,
        endpoints: &mut Vec<NodeEndpoint>,
    ) -> FetchablePartitionResponse {
        let partition_index = self.index;
        let failed = |error_code, current_leader: LeaderIdAndEpoch| FetchablePartitionResponse {
            partition_index,
            error_code,
            current_leader,
            high_watermark: -1,
            ..Default::default()
        };
        match self.state {
            State::Open(reader) => {
                let piece = Piece { batches: self.batches, ..reader.empty_piece() };
                FetchablePartitionResponse {
                    partition_index,
                    high_watermark: int64(piece.high_watermark.get()),
                    last_stable_offset: int64(piece.last_stable_offset.get()),
                    // The replica has left out their records.
                    aborted_transactions: (isolation == Isolation::ReadCommitted).then(Vec::new),
                    log_start_offset: int64(piece.log_start_offset.get()),
                    records: piece.batches.into_iter().map(|stored| stored.batch.into_bytes()).collect(),
                    ..Default::default()
                }
            }
            State::PreferredReplica { node, high_watermark } => FetchablePartitionResponse {
                preferred_read_replica: int32(node.get()),
                // Consumers compute their lag from it.
                high_watermark: high_watermark.map_or(-1, |offset| int64(offset.get())),
                ..failed(ErrorCode::NONE, LeaderIdAndEpoch::default())
            },
            State::OffsetNotAvailable => failed(ErrorCode::OFFSET_NOT_AVAILABLE, LeaderIdAndEpoch::default()),
            State::Failed(error) => {
                let (current_leader, leader) = current_leader(call, &error);
                endpoints.extend(leader);
                call.count_error(&error);
                // Clients report the code for a corrupt message. After the one for damaged storage, they would look for
                // another replica forever.
                let is_lost = error.reason == Reason::DataLoss
                    && self.target.as_ref().is_some_and(|target| !call.broker().has_other_replicas(target));
                let error_code = match (unsigned::<u64>(self.known_epoch), error.number(meta::TERM)) {
                    // As in Kafka. @platformatic/kafka looks for the new leader only after this code.
                    (Some(known), Some(current)) if known < current => ErrorCode::FENCED_LEADER_EPOCH,
                    _ if is_lost => ErrorCode::CORRUPT_MESSAGE,
                    _ => fetch_code(&error),
                };
                failed(error_code, current_leader)
            }
        }
    }
}

async fn open(
    call: &Call,
    target: &TopicPartition,
    request: &FetchPartition,
    rack: &str,
    isolation: Isolation,
) -> Result<State, ApiError> {
    let broker = call.broker();
    let ctx = call.without_forwarding();
    let this = broker.view.this();
    let out_of_range = || ApiError::new(Reason::OffsetBeyondTail, "the offset is negative");
    let offset = unsigned(request.fetch_offset).map(Offset::new).ok_or_else(out_of_range)?;
    let is_leader = match broker.leader_and_term(target) {
        Some((leader, term)) if leader == this => {
            check_epoch(request.current_leader_epoch, term)?;
            if let Some(preferred) = replica_in_rack(call, target, rack, offset) {
                return Ok(preferred);
            }
            true
        }
        // The replica of this node serves clients of its rack. Without a leader, it returns the records that it has.
        _ if !rack.is_empty() && is_in_rack(call, this, rack) => false,
        // Once kafkajs was sent to the leader, it asks this node for 5 minutes, even if another one leads by now. After
        // each error, it joins its group again. It sends no epoch.
        Some((node, _)) if !rack.is_empty() && request.current_leader_epoch < 0 => {
            return Ok(State::PreferredReplica { node, high_watermark: None });
        }
        // The router knows the error for a partition that is led elsewhere, or not at all.
        _ => broker.leader_of(&ctx, target).await? == this,
    };
    let mut read = ReadRequest { as_batches: true, ..ReadRequest::from_offset(offset, OutOfRange::Refuse) };
    read.start.isolation = isolation;
    let reader = match broker.open_reader(&ctx, target, &read).await {
        Err(error) if !is_leader => {
            // The replica lags behind, was moved to another node, or has already deleted the records. The client is
            // sent to the leader, unless it knows another one: after an error, franz-go would ask this node for 30
            // minutes, and kafkajs, which names no leader, for 5 minutes.
            let knows_no_other_leader = |term| check_epoch(request.current_leader_epoch, term).is_ok();
            return match broker.leader_and_term(target) {
                Some((node, term)) if node != this && knows_no_other_leader(term) => {
                    Ok(State::PreferredReplica { node, high_watermark: None })
                }
                _ if error.reason == Reason::OffsetBeyondTail => Ok(State::OffsetNotAvailable),
                _ => Err(error),
            };
        }
        opened => opened?,
    };
    if !is_leader && broker.leader_and_term(target).is_none() && reader.is_at_tail() {
        // This replica may be cut off, while the leader has more records. After this error, clients return to the
        // leader. Otherwise they would stay here until they ask it again, for Java's consumer after 5 minutes.
        let message = format!("{target}: this replica has lost its leader");
        return Err(ApiError::new(Reason::NoLeader, message));
    }
    Ok(State::Open(Box::new(reader)))
}

/// Refuses a client that knows another leader than the current one. It then asks for the leader again. No leader has the
/// epoch 0, but some stored batches do, and kafka-python 2 sends the epoch of the last record.
fn check_epoch(known: i32, term: Term) -> Result<(), ApiError> {
    let current = int32(term.get());
    if known <= 0 || known == current {
        return Ok(());
    }
    let message = format!("the leader's epoch is {current}, not {known}");
    Err(ApiError::new(Reason::NotLeader, message).with(meta::TERM, current))
}

/// Sends the client to a replica in its rack, if this leader is in another one (KIP-392).
fn replica_in_rack(call: &Call, target: &TopicPartition, rack: &str, offset: Offset) -> Option<State> {
    let broker = call.broker();
    if rack.is_empty() || is_in_rack(call, broker.view.this(), rack) {
        return None;
    }
    let Replica::Open(replica) = target.replica() else { return None };
    let progress = replica.progress();
    // The leader itself refuses an offset that is out of range. After the refusal of a follower, clients ask the leader
    // again.
    if !(progress.log_start_offset..=progress.high_watermark).contains(&offset) {
        return None;
    }
    let state = broker.view.state();
    let alive = broker.view.alive();
    let placement = state.placement(target.id())?;
    // A new replica takes long to copy the records. It would refuse the client, which then asks the leader again, and
    // the leader would send it back.
    let followers = replica.followers();
    let is_in_sync = |node: &NodeId| followers.get(node).is_some_and(FollowerState::is_in_sync);
    let is_sound =
        |node: &NodeId| alive.contains(node) && !placement.damaged.contains(node) && is_in_sync(node);
    let mut in_rack = placement.replicas.iter().copied().filter(|node| is_in_rack(call, *node, rack));
    let node = in_rack.find(is_sound)?;
    Some(State::PreferredReplica { node, high_watermark: Some(progress.high_watermark) })
}

fn is_in_rack(call: &Call, node: NodeId, rack: &str) -> bool {
    call.broker().view.state().node(node).is_some_and(|node| node.rack == rack)
}
