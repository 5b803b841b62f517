//! Requests to other nodes, over the peer connections: the messages, and the sending side. `peer_service` answers them.
//!
//! The node that a client is connected to authorizes a request and sends it to the node that has the partition, which
//! never sends it further. A message consists of the length of its head (four bytes, little endian), the head as JSON,
//! and the encoded batches. `docs/peer-protocol.md` describes them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::{BoxFuture, Shared, WeakShared, try_join};
use futures::{FutureExt, StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use varve_env::telemetry::TraceContext;
use varve_net::{Payload, PeerAnswer, PeerClient, PeerLane, PeerUnreachable};
use varve_replica::{
    Acks, ArchiveStatus, BatchId, Consistency, Isolation, LeaseOwner, Mark, Newest, Partition, Produce,
    Produced, Progress, Searched, Start,
};
use varve_storage::{BoundedRead, StoredBatch};
use varve_types::{
    ApiError, Batch, Index, Marker, NodeId, Offset, PartitionId, ProducerId, Reason, Term, Timestamp,
    TransactionNumber,
};

use crate::error::timed_out;
use crate::limits::{
    CHANGE_TIMEOUT, FRESHNESS_TIMEOUT, PEER_POLL_MAX, REPORT_TIMEOUT, REPORTS_AT_ONCE,
    STREAM_PIECE_BYTES_SMALL,
};
use crate::local_topics::{Replica, TopicPartition};
use crate::stores::IdentifiedUrl;

/// Longest wait for an answer to a read that does not wait for new records.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for batches. The largest ones take half a minute over a link with 2 Mbit/s.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A request to another node. Partition 0 is the controller's group. `G` and `T` are the requests for consumer groups and
/// transactions, which only their senders and `peer_service` have to know.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BrokerRequest<G = (), T = ()> {
    /// Append the batch in the body. The answer is [`Produced`].
    Produce {
        partition: PartitionId,
        expected_offset: Option<Offset>,
        acks: Acks,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        transaction: Option<TransactionNumber>,
        /// The batch's place in a trace, as a `traceparent` header has it.
        trace: Option<String>,
    },
    /// Find the offset at which a read begins. The answer is [`BeginReadAnswer`].
    BeginRead { partition: PartitionId, start: ReadStart },
    /// Read batches of at most `bytes_max` from an offset, after a wait for new ones of at most `wait_ms`. The answer is
    /// [`FetchAnswer`].
    Fetch {
        partition: PartitionId,
        isolation: Isolation,
        from: Offset,
        until: Option<Offset>,
        bytes_max: usize,
        wait_ms: u64,
    },
    /// Do one step of a search for the records of a key. The answer is a [`FetchAnswer`] and a [`KeyPosition`].
    ReadKey { partition: PartitionId, query: KeyQuery },
    /// Do one step of a search for the newest record of a key. The answer is [`Newest`].
    FindNewest { partition: PartitionId, query: NewestQuery },
    /// Describe the end of the log on its leader. The answer is a [`LogEnd`], or `None` if the receiver does not lead.
    LogEnd { partition: PartitionId },
    /// Describe the end of the log. The answer is [`Tail`].
    Tail { partition: PartitionId, consistency: Consistency },
    /// Move the start of the log. The answer is the new log start offset.
    Trim { partition: PartitionId, before: Offset },
    /// Let another replica lead. The answer is the new leader.
    TransferLeadership { partition: PartitionId, to: Option<NodeId> },
    /// Continue a partition with the receiver's replica alone. The answer is the new leader.
    RecoverPartition { partition: PartitionId },
    /// Describe replicas. The answer is a [`ReplicaReport`] for each partition.
    DescribeReplicas { partitions: Vec<PartitionId> },
    /// Check whether the receiver can send heartbeats and entries to a node. The answer is a `bool`.
    CanReach { node: NodeId },
    /// Serve a request for a consumer group, on the leader of its shard. The answer is a `GroupAnswer`.
    Group { shard: PartitionId, group: Arc<str>, request: G },
    /// Serve a request about transactions, on the leader of a shard. The answer is a `TransactionAnswer`.
    Transaction { shard: PartitionId, request: T },
    /// End a transaction in partitions that the receiver leads. The answer lists those that may still lack the marker.
    WriteMarkers { marker: Marker, partitions: Vec<PartitionId> },
    /// Compare these committed offsets with the logs of their partitions, which the receiver leads. The answer is an
    /// `Option` of a position for each.
    Positions { partitions: Vec<(PartitionId, Option<Offset>)> },
    /// Work on the archive of a partition that the receiver leads. The answer is an [`ArchiveAnswer`].
    Archive { partition: PartitionId, request: ArchiveRequest },
    /// Try an object store: read the object `read`, and write and delete the object `write`. The answer is `()`.
    TryStore { url: String, read: String, write: Option<String> },
    /// Report the node's health. The answer is a [`NodeReport`](crate::cluster_health::NodeReport).
    Health,
}

/// A call of the method of [`Partition`] that has the same name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ArchiveRequest {
    /// The answer is [`ArchiveAnswer::Mark`].
    Mark { owner: LeaseOwner },
    /// The answer is [`ArchiveAnswer::Done`].
    RenewLease { mark: Mark },
    /// The answer is [`ArchiveAnswer::Done`].
    ReleaseLease { owner: LeaseOwner },
    /// The answer is [`ArchiveAnswer::MarkedLog`].
    MarkedLog { mark: Mark },
    /// The answer is [`ArchiveAnswer::BatchId`].
    BatchIdBefore { mark: Mark, end: Offset },
    /// The body has the file's entry. The answer is [`ArchiveAnswer::File`].
    BackUpFile { mark: Mark, store: IdentifiedUrl },
    /// The answer is [`ArchiveAnswer::File`].
    BackUpRecords { mark: Mark, offsets: Range<Offset>, store: IdentifiedUrl },
    /// The answer is [`ArchiveAnswer::MarkedLog`], or [`ArchiveAnswer::Done`] if further steps are needed.
    ArchiveStep { mark: Mark, until: Option<Timestamp> },
    /// The answer is [`ArchiveAnswer::File`].
    BuildForBranch { mark: Mark, offsets: Range<Offset> },
    /// The body has the log. The answer is [`ArchiveAnswer::Imported`].
    Import { until: Option<Timestamp> },
    /// The answer is [`ArchiveAnswer::Log`].
    ArchivedLog,
}

/// The head of the answer to an [`ArchiveRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ArchiveAnswer {
    Mark(Mark),
    Done,
    /// The body has the log.
    MarkedLog {
        mark: Mark,
        end: Offset,
        rest_bytes: u64,
    },
    BatchId(Option<BatchId>),
    /// The body has the entry of the file that was uploaded or built.
    File,
    Imported {
        end: Offset,
    },
    /// The body has the log.
    Log,
}

/// Where a read begins, and how current the replica must be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadStart {
    /// The start.
    pub at: Start,
    /// How to treat an offset that was trimmed, or lies beyond the tail.
    pub out_of_range: OutOfRange,
    /// Whether the replica must know everything that was acknowledged before the read.
    pub consistency: Consistency,
    /// Which records of transactions are read, and therefore where the partition ends.
    pub isolation: Isolation,
    /// Wait until the replica ends at this offset or later.
    pub min_offset: Option<Offset>,
}

/// How to treat a read that starts at an offset that was trimmed, or lies beyond the tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutOfRange {
    /// Refuse it. A start at the tail itself is valid: the next record gets that offset.
    Refuse,
    /// Refuse it, and a start at the tail too: a record must exist at the offset or after it.
    RefuseTail,
    /// Start at the nearest valid offset.
    Clamp,
    /// Refuse an offset that was trimmed, and wait until one beyond the tail exists.
    Wait,
}

/// The bounds of a partition's records.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LogRange {
    pub(crate) log_start_offset: Offset,
    pub(crate) last_stable_offset: Offset,
    pub(crate) high_watermark: Offset,
}

impl LogRange {
    pub(crate) fn of(replica: &Partition) -> Self {
        let Progress { log_start_offset, last_stable_offset, high_watermark, .. } = replica.progress();
        Self { log_start_offset, last_stable_offset, high_watermark }
    }

    /// As [`Progress::end`].
    pub(crate) fn end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadCommitted => self.last_stable_offset,
            Isolation::ReadUncommitted => self.high_watermark,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BeginReadAnswer {
    pub(crate) next: Offset,
    pub(crate) range: LogRange,
}

/// The head of the answer to [`BrokerRequest::Fetch`]. The body contains the batches.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FetchAnswer {
    pub(crate) range: LogRange,
    pub(crate) batches: Vec<BatchHead>,
    /// The size and append time of the first batch, if it alone exceeds `bytes_max`.
    pub(crate) too_large: Option<(usize, Timestamp)>,
}

/// A batch in the body of an answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchHead {
    term: Term,
    append_time: Timestamp,
    bytes: usize,
}

impl BatchHead {
    pub(crate) fn of(stored: &StoredBatch) -> Self {
        Self { term: stored.term, append_time: stored.append_time, bytes: stored.batch.size_bytes() }
    }
}

/// One step of a search for the records of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyQuery {
    pub(crate) key: Vec<u8>,
    pub(crate) from: Offset,
    pub(crate) until: Option<Offset>,
    pub(crate) until_time: Option<Timestamp>,
    pub(crate) bytes_max: usize,
}

/// How far the step of a [`KeyQuery`] has come.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct KeyPosition {
    /// The offset at which the search continues.
    pub(crate) next: Offset,
    /// The offset of the first record that was appended at `until_time` or later, if there is one yet.
    pub(crate) time_end: Option<Offset>,
}

/// One step of a search for the newest record of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NewestQuery {
    pub(crate) key: Vec<u8>,
    pub(crate) consistency: Consistency,
    /// `None` in the first step.
    pub(crate) searched: Option<Searched>,
}

/// The end of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Tail {
    /// The first offset that is kept.
    pub log_start_offset: Offset,
    /// The first offset of an open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// See [`Partition::stable_records_end`](varve_replica::Partition::stable_records_end).
    pub stable_records_end: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// The leader's term.
    pub term: Term,
    /// When the first record was appended.
    pub log_start_time: Option<Timestamp>,
    /// When the last record was appended.
    pub last_append_time: Option<Timestamp>,
}

/// The end of a log on its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    /// The offset after the last record, committed or not.
    pub(crate) next_offset: Offset,
    /// Later records get this append time, or a later one.
    pub(crate) time: Timestamp,
    pub(crate) oldest_open: Option<OldestTransaction>,
}

/// The oldest open transaction of a partition, at which committed reads end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestTransaction {
    /// Its producer.
    pub producer: ProducerId,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The append time of that record.
    pub since: Timestamp,
}

impl OldestTransaction {
    pub(crate) fn of(replica: &varve_replica::Partition) -> Option<Self> {
        let open = replica.oldest_open_transaction()?;
        Some(Self { producer: open.producer, first_offset: open.first_offset, since: open.since })
    }
}

/// A node's report about its replica of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    /// Its size, if it is open.
    pub(crate) size: Option<ReplicaSize>,
    /// Whether it could not be opened, or is damaged.
    pub(crate) has_failed: bool,
    /// Whether it is closed because it is damaged, or its files are lost.
    pub(crate) is_damaged: bool,
    /// Whether it votes in its group; `None` if it does not participate.
    pub(crate) votes: Option<bool>,
    /// The term in which it leads its group; `None` if it does not lead.
    pub(crate) leads: Option<Term>,
    /// Term and index of its last entry. Of several replicas, the one with the greatest has all committed records that
    /// the others have.
    pub(crate) last: Option<(Term, Index)>,
}

impl ReplicaReport {
    /// The report about the replica of the node `this`.
    pub(crate) fn of(this: NodeId, replica: &Replica) -> Self {
        let replica = match replica {
            Replica::Open(replica) => replica,
            Replica::Failed(error) => {
                return Self { has_failed: true, is_damaged: error.is_damage(), ..Self::default() };
            }
            Replica::Elsewhere => return Self::default(),
        };
        let status = replica.status();
        let progress = status.progress;
        let size_bytes = status.size_bytes;
        let size = ReplicaSize {
            log_start_offset: progress.log_start_offset,
            last_stable_offset: progress.last_stable_offset,
            oldest_open: OldestTransaction::of(replica),
            high_watermark: progress.high_watermark,
            size_bytes,
            archive: ArchiveSummary::of(&status.archive),
        };
        let votes = (!replica.has_stopped()).then(|| replica.is_voter());
        let leads = (progress.leader == Some(this)).then_some(progress.term);
        let has_failed = status.damage.is_some();
        let last = status.last.map(|last| (last.term, last.index));
        Self { size: Some(size), has_failed, is_damaged: false, votes, leads, last }
    }
}

/// A replica's records and size on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSize {
    /// The first offset that is kept.
    pub log_start_offset: Offset,
    /// The first offset of an open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// That transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_open: Option<OldestTransaction>,
    /// The first offset that is not committed.
    pub high_watermark: Offset,
    /// Bytes on disk, of the archive and the tail.
    pub size_bytes: u64,
    /// Its archive.
    pub archive: ArchiveSummary,
}

/// The size of a replica's archive, and what is left to compact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSummary {
    /// Bytes of the archive on the disk; 0 if there is none.
    pub size_bytes: u64,
    /// Bytes of the files in the cluster's store. They are not part of the size.
    pub remote_bytes: u64,
    /// Bytes of the files that are still in a backup. They are not part of the size.
    pub restoring_bytes: u64,
    /// The offset before which compaction may have removed records.
    pub clean_end: Offset,
    /// Files that the replica lacks, or that are damaged.
    pub missing_files: usize,
    /// Bytes of the records that are not compacted yet.
    pub dirty_bytes: u64,
    /// The progress of the running pass of compaction, from 0 to 100.
    pub pass_percent: Option<u32>,
}

impl ArchiveSummary {
    fn of(status: &ArchiveStatus) -> Self {
        Self {
            size_bytes: status.size_bytes,
            remote_bytes: status.remote_bytes,
            restoring_bytes: status.restoring_bytes,
            clean_end: status.clean_end,
            missing_files: status.missing_files,
            dirty_bytes: status.dirty_bytes,
            pass_percent: status.pass_progress.map(|progress| (progress * 100.0) as u32),
        }
    }
}

pub(crate) fn encode_head(head: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, head)
        .expect("the keys of all maps in the messages are strings or numbers");
    let len = u32::try_from(bytes.len() - 4).expect("a head is far smaller than 4 GiB");
    bytes[..4].copy_from_slice(&len.to_le_bytes());
    bytes
}

/// Splits a message into its head and its body; `None` if it is malformed.
pub(crate) fn decode<T: DeserializeOwned>(mut message: Bytes) -> Option<(T, Bytes)> {
    let len = message.try_get_u32_le().ok()? as usize;
    if len > message.len() {
        return None;
    }
    let head = message.split_to(len);
    Some((serde_json::from_slice(&head).ok()?, message))
}

/// Sends requests to other nodes. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder {
    client: PeerClient,
    polls: Polls,
}

/// The requests in progress that wait for new records. Consumers that wait for the same record share one request.
type Polls = Arc<Mutex<BTreeMap<PollKey, WeakShared<BoxFuture<'static, Polled>>>>>;

/// The records that a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PollKey {
    node: NodeId,
    partition: PartitionId,
    isolation: Isolation,
    from: Offset,
    until: Option<Offset>,
}

type Polled = Result<(LogRange, BoundedRead), ApiError>;

/// Removes a request from `polls` once it has ended.
struct PollGuard {
    polls: Polls,
    key: PollKey,
}

impl Drop for PollGuard {
    fn drop(&mut self) {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.key);
    }
}

impl Forwarder {
    pub(crate) fn new(client: PeerClient) -> Self {
        Self { client, polls: Polls::default() }
    }

    /// Sends a batch to the node that leads its partition. Batches that one task sends arrive in their order.
    pub(crate) async fn produce(
        &self,
        node: NodeId,
        target: &TopicPartition,
        produce: &Produce,
    ) -> Result<ProduceAnswer, ApiError> {
        let request: BrokerRequest = BrokerRequest::Produce {
            partition: target.id(),
            expected_offset: produce.expected_offset,
            acks: produce.acks,
            transaction: produce.transaction,
            trace: produce.trace.map(TraceContext::to_traceparent),
        };
        let payload = Payload::new(vec![encode_head(&request).into(), produce.batch.as_bytes().clone()]);
        let sent = self.client.send(node.get(), PeerLane::Produce, payload).await;
        sent.map(|answer| ProduceAnswer { node, answer }).map_err(|error| unreachable(&error))
    }

    /// Sends a request that changes something to another node.
    pub(crate) async fn change<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &BrokerRequest,
    ) -> Result<T, ApiError> {
        self.change_within(CHANGE_TIMEOUT, node, request).await
    }

    /// As [`Forwarder::change`], with another time limit.
    pub(crate) async fn change_within<T: DeserializeOwned>(
        &self,
        time_max: Duration,
        node: NodeId,
        request: &BrokerRequest<impl Serialize, impl Serialize>,
    ) -> Result<T, ApiError> {
        let call = self.client.call(node.get(), PeerLane::Other, Bytes::from(encode_head(request)).into());
        match timeout(time_max, call).await {
            Ok(Ok(answer)) => Ok(decode_answer(node, answer)?.0),
            Ok(Err(error)) => Err(unknown_if_arrived(&error)),
            Err(_) => Err(timed_out(format!("node {node}"), time_max)),
        }
    }

    /// Sends a request that can be repeated, and may take long. The caller limits the time. Returns the head and the body
    /// of the answer.
    pub(crate) async fn call_with_body<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &BrokerRequest,
        body: Bytes,
    ) -> Result<(T, Bytes), ApiError> {
        let payload = Payload::new(vec![encode_head(request).into(), body]);
        let answer = self.client.call(node.get(), PeerLane::Other, payload).await;
        decode_answer(node, answer.map_err(|error| unreachable(&error))?)
    }

    /// Reads from another node.
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &BrokerRequest,
        time_max: Duration,
    ) -> Result<(T, Bytes), ApiError> {
        self.read_on(PeerLane::Fetch, node, request, time_max).await
    }

    async fn read_on<T: DeserializeOwned>(
        &self,
        lane: PeerLane,
        node: NodeId,
        request: &BrokerRequest,
        time_max: Duration,
    ) -> Result<(T, Bytes), ApiError> {
        let call = self.client.call(node.get(), lane, Bytes::from(encode_head(request)).into());
        match timeout(time_max, call).await {
            Ok(Ok(answer)) => decode_answer(node, answer),
            Ok(Err(error)) => Err(unreachable(&error)),
            Err(_) => Err(ApiError::new(Reason::NoLeader, format!("node {node} has not answered in time"))),
        }
    }

    /// Requests a report from another node, which has to answer within [`REPORT_TIMEOUT`]. Reads of records do not delay
    /// it.
    pub(crate) async fn read_report<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &BrokerRequest,
    ) -> Result<T, ApiError> {
        Ok(self.read_on(PeerLane::Other, node, request, REPORT_TIMEOUT).await?.0)
    }

    /// Like [`Forwarder::read_report`]; `None` if it fails.
    pub(crate) async fn try_read<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &BrokerRequest,
    ) -> Option<T> {
        self.read_report(node, request).await.ok()
    }

    /// Requests another node's report about its replica of a partition.
    pub(crate) async fn describe_replica(
        &self,
        node: NodeId,
        partition: PartitionId,
    ) -> Option<ReplicaReport> {
        let request = BrokerRequest::DescribeReplicas { partitions: vec![partition] };
        self.try_read::<Vec<ReplicaReport>>(node, &request).await?.pop()
    }

    /// Requests the reports about these replicas, with one request for each node. Returns the answers as they arrive. A
    /// node that does not answer has no reports.
    pub(crate) fn describe_replicas(
        &self,
        replicas: Vec<(NodeId, PartitionId)>,
    ) -> stream::BoxStream<'_, (NodeId, Vec<(PartitionId, ReplicaReport)>)> {
        let mut by_node: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for (node, partition) in replicas {
            by_node.entry(node).or_default().push(partition);
        }
        let requests = stream::iter(by_node).map(move |(node, partitions)| async move {
            let request = BrokerRequest::DescribeReplicas { partitions: partitions.clone() };
            let reports: Vec<ReplicaReport> = self.try_read(node, &request).await.unwrap_or_default();
            (node, partitions.into_iter().zip(reports).collect())
        });
        requests.buffer_unordered(REPORTS_AT_ONCE).boxed()
    }

    /// Whether this node can send heartbeats and entries to another one. They have separate connections.
    pub(crate) async fn can_reach(&self, node: NodeId) -> bool {
        // An empty request is answered at once.
        let call = |lane| self.client.call(node.get(), lane, Payload::default());
        let calls = try_join(call(PeerLane::Control), call(PeerLane::Data));
        matches!(timeout(REPORT_TIMEOUT, calls).await, Ok(Ok(_)))
    }

    /// Waits for records of another node's replica. Returns none if that takes longer than [`PEER_POLL_MAX`].
    fn poll(&self, key: PollKey) -> Shared<BoxFuture<'static, Polled>> {
        let mut polls = self.polls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(poll) = polls.get(&key).and_then(WeakShared::upgrade) {
            return poll;
        }
        let client = self.client.clone();
        let guard = PollGuard { polls: Arc::clone(&self.polls), key };
        let poll = async move {
            let _guard = guard;
            let PollKey { node, partition, isolation, from, until } = key;
            let request =
                fetch_request(partition, isolation, from, until, STREAM_PIECE_BYTES_SMALL, PEER_POLL_MAX);
            let payload = Bytes::from(encode_head(&request)).into();
            let answer = client.call(node.get(), PeerLane::Other, payload).await;
            let (head, body) = decode_answer(node, answer.map_err(|error| unreachable(&error))?)?;
            decode_batches(node, head, body)
        };
        let poll = poll.boxed().shared();
        if let Some(weak) = poll.downgrade() {
            polls.insert(key, weak);
        }
        poll
    }

    /// Does one step of a search for the newest record of a key, on another node's replica.
    pub(crate) async fn find_newest(
        &self,
        node: NodeId,
        partition: PartitionId,
        query: &NewestQuery,
    ) -> Result<Newest, ApiError> {
        let request = BrokerRequest::FindNewest { partition, query: query.clone() };
        // It may wait for a store, and must not delay reads of recent records meanwhile.
        Ok(self.read_on(PeerLane::Other, node, &request, FRESHNESS_TIMEOUT + READ_TIMEOUT).await?.0)
    }

    /// Begins a read of another node's replica. Returns the replica and the offset at which the read begins.
    pub(crate) async fn begin_read(
        &self,
        node: NodeId,
        target: &TopicPartition,
        start: &ReadStart,
    ) -> Result<(RemoteReplica, Offset), ApiError> {
        let partition = target.id();
        let request = BrokerRequest::BeginRead { partition, start: start.clone() };
        // A search by time may wait for a store.
        let lane = if matches!(start.at, Start::Time(_)) { PeerLane::Other } else { PeerLane::Fetch };
        let (BeginReadAnswer { next, range }, _) =
            self.read_on(lane, node, &request, FRESHNESS_TIMEOUT + READ_TIMEOUT).await?;
        let forwarder = self.clone();
        let range = watch::Sender::new(range);
        let isolation = start.isolation;
        Ok((RemoteReplica { forwarder, node, partition, isolation, range, poll: None, received: None }, next))
    }
}

/// The outcome of a batch that was sent to another node.
#[derive(Debug)]
pub(crate) struct ProduceAnswer {
    node: NodeId,
    answer: PeerAnswer,
}

impl ProduceAnswer {
    pub(crate) async fn wait(self) -> Result<Produced, ApiError> {
        match self.answer.await {
            Ok(answer) => Ok(decode_answer(self.node, answer)?.0),
            Err(error) => Err(unknown_if_arrived(&error)),
        }
    }
}

/// A replica on another node, for one read.
#[derive(Debug)]
pub(crate) struct RemoteReplica {
    forwarder: Forwarder,
    node: NodeId,
    partition: PartitionId,
    isolation: Isolation,
    /// The range that the last answer reported.
    range: watch::Sender<LogRange>,
    /// A request that waits for records from an offset on. It is kept when its caller stops waiting, so that there is
    /// never more than one.
    poll: Option<(Offset, Shared<BoxFuture<'static, Polled>>)>,
    /// What such a request has returned, and the offset that it has waited for.
    received: Option<(Offset, BoundedRead)>,
}

impl RemoteReplica {
    /// The node that has the replica.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// The range that the last answer reported.
    pub(crate) fn range(&self) -> LogRange {
        *self.range.borrow()
    }

    /// Follows [`RemoteReplica::range`].
    pub(crate) fn follow_range(&self) -> watch::Receiver<LogRange> {
        self.range.subscribe()
    }

    /// As [`read_batches`](crate::fetch::read_batches).
    pub(crate) async fn read(
        &mut self,
        from: Offset,
        until: Option<Offset>,
        bytes_max: usize,
    ) -> Result<BoundedRead, ApiError> {
        if let Some((received_from, BoundedRead::Batches(batches))) = self.received.take()
            && received_from == from
        {
            return Ok(BoundedRead::Batches(batches));
        }
        let request = fetch_request(self.partition, self.isolation, from, until, bytes_max, Duration::ZERO);
        let (head, body) = self.forwarder.read(self.node, &request, FETCH_TIMEOUT).await?;
        let (range, read) = decode_batches(self.node, head, body)?;
        self.range.send_replace(range);
        Ok(read)
    }

    /// Does one step of a search for the records of a key.
    pub(crate) async fn read_key(&self, query: &KeyQuery) -> Result<(BoundedRead, KeyPosition), ApiError> {
        let request = BrokerRequest::ReadKey { partition: self.partition, query: query.clone() };
        let ((head, position), body) = self.forwarder.read(self.node, &request, FETCH_TIMEOUT).await?;
        let (range, read) = decode_batches(self.node, head, body)?;
        self.range.send_replace(range);
        Ok((read, position))
    }

    /// Returns once the replica ends after `next`. May be cancelled and called again.
    pub(crate) async fn wait_for(&mut self, next: Offset, until: Option<Offset>) -> Result<(), ApiError> {
        loop {
            if self.received.as_ref().is_some_and(|(from, _)| *from == next) {
                return Ok(());
            }
            let poll = match &self.poll {
                Some((from, poll)) if *from == next => poll.clone(),
                _ => {
                    let Self { node, partition, isolation, .. } = *self;
                    self.forwarder.poll(PollKey { node, partition, isolation, from: next, until })
                }
            };
            self.poll = Some((next, poll.clone()));
            let polled = poll.await;
            self.poll = None;
            let (range, read) = polled?;
            self.range.send_replace(range);
            if read != BoundedRead::EMPTY {
                self.received = Some((next, read));
            }
        }
    }
}

fn fetch_request(
    partition: PartitionId,
    isolation: Isolation,
    from: Offset,
    until: Option<Offset>,
    bytes_max: usize,
    wait: Duration,
) -> BrokerRequest {
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    BrokerRequest::Fetch { partition, isolation, from, until, bytes_max, wait_ms }
}

/// Decodes the batches of an answer to [`BrokerRequest::Fetch`].
fn decode_batches(node: NodeId, head: FetchAnswer, mut body: Bytes) -> Polled {
    if let Some((bytes, append_time)) = head.too_large {
        return Ok((head.range, BoundedRead::TooLarge { bytes, append_time }));
    }
    let batch = |head: BatchHead| {
        let bytes = (head.bytes <= body.len()).then(|| body.split_to(head.bytes))?;
        let append_time = head.append_time;
        Some(StoredBatch { term: head.term, append_time, batch: Batch::from_trusted(bytes).ok()? })
    };
    let batches: Option<Vec<StoredBatch>> = head.batches.into_iter().map(batch).collect();
    Ok((head.range, BoundedRead::Batches(batches.ok_or_else(|| malformed(node))?)))
}

fn decode_answer<T: DeserializeOwned>(node: NodeId, answer: Bytes) -> Result<(T, Bytes), ApiError> {
    match decode::<Result<T, ApiError>>(answer) {
        Some((Ok(head), body)) => Ok((head, body)),
        // Only the other node is stopping, not the one that the client is connected to.
        Some((Err(error), _)) if error.reason == Reason::ShuttingDown => {
            Err(ApiError::new(Reason::NoLeader, format!("node {node} is stopping")))
        }
        Some((Err(error), _)) => Err(error),
        None => Err(malformed(node)),
    }
}

fn malformed(node: NodeId) -> ApiError {
    ApiError::new(Reason::Internal, format!("node {node} gave a malformed answer: check its version"))
}

/// The error for a request that changes nothing, or that never arrived.
fn unreachable(error: &PeerUnreachable) -> ApiError {
    ApiError::new(Reason::NoLeader, error.to_string())
}

/// The error for a request that changes something: it may have arrived.
fn unknown_if_arrived(error: &PeerUnreachable) -> ApiError {
    match error.may_have_arrived {
        true => ApiError::new(Reason::CommitUnknown, error.to_string()),
        false => unreachable(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{connect_in_memory, forwarder_over};
    use futures::future::{join_all, pending, ready};
    use std::io;
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::sync::{Notify, Semaphore};
    use varve_env::net::BoxStream;
    use varve_net::{PeerHandler, PeerNetwork};
    use varve_types::{BatchBuilder, Compression};

    fn range_until(end: u64) -> LogRange {
        let end = Offset::new(end);
        LogRange { log_start_offset: Offset::new(0), last_stable_offset: end, high_watermark: end }
    }

    /// Another node with an empty partition, which gets its first record after `produced`.
    #[derive(Clone, Default)]
    struct OtherNode {
        requests: Arc<AtomicU64>,
        produced: Arc<Notify>,
    }

    impl PeerNetwork for OtherNode {
        fn connect_to(&self, node: u64, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            connect_in_memory(node, self.clone())
        }
    }

    impl PeerHandler for OtherNode {
        fn answer(&self, _: u64, _: PeerLane, _: Bytes) -> BoxFuture<'static, Payload> {
            let node = self.clone();
            async move {
                node.requests.fetch_add(1, Ordering::Relaxed);
                node.produced.notified().await;
                let mut batch = BatchBuilder::new(Compression::None);
                batch.push(Timestamp::new(0), None, Some(b"v"), &[]).unwrap();
                let append_time = Timestamp::new(0);
                let stored = StoredBatch { term: Term::new(0), append_time, batch: batch.build().unwrap() };
                let range = range_until(1);
                let head = FetchAnswer { range, batches: vec![BatchHead::of(&stored)], too_large: None };
                Payload::new(vec![encode_head(&Ok::<_, ()>(head)).into(), stored.batch.into_bytes()])
            }
            .boxed()
        }
    }

    /// Another node that answers no batches and no reads of records.
    struct SlowNode;

    impl PeerNetwork for SlowNode {
        fn connect_to(&self, node: u64, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            connect_in_memory(node, Self)
        }
    }

    impl PeerHandler for SlowNode {
        fn answer(&self, _: u64, lane: PeerLane, _: Bytes) -> BoxFuture<'static, Payload> {
            match lane {
                PeerLane::Produce | PeerLane::Fetch => pending().boxed(),
                _ => ready(Payload::from(Bytes::from(encode_head(&Ok::<_, ()>(true))))).boxed(),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changes_and_reports_do_not_wait_for_slow_partitions() {
        let forwarder = forwarder_over(NodeId::new(1), SlowNode);
        let node = NodeId::new(2);
        for lane in [PeerLane::Produce, PeerLane::Fetch] {
            let send = || forwarder.client.send(node.get(), lane, Bytes::from_static(b"slow").into());
            // Until the queue is full.
            while let Some(sent) = send().now_or_never() {
                drop(sent.unwrap());
            }
        }
        let change = BrokerRequest::Trim { partition: PartitionId::new(1), before: Offset::new(1) };
        assert!(forwarder.change::<bool>(node, &change).await.unwrap());
        assert_eq!(forwarder.try_read::<bool>(node, &BrokerRequest::Health).await, Some(true));
    }

    /// A node that can open this many connections.
    struct Limited(Semaphore);

    impl PeerNetwork for Limited {
        fn connect_to(&self, node: u64, _: String) -> BoxFuture<'_, io::Result<BoxStream>> {
            match self.0.try_acquire() {
                Ok(permit) => {
                    permit.forget();
                    connect_in_memory(node, SlowNode)
                }
                Err(_) => ready(Err(io::ErrorKind::PermissionDenied.into())).boxed(),
            }
        }
    }

    /// An old connection for entries can remain after new ones for heartbeats and votes fail.
    #[tokio::test(start_paused = true)]
    async fn a_node_can_reach_another_if_it_can_send_heartbeats_and_entries() {
        for (connections, can_reach) in [(0, false), (1, false), (2, true)] {
            let forwarder = forwarder_over(NodeId::new(1), Limited(Semaphore::new(connections)));
            assert_eq!(forwarder.can_reach(NodeId::new(2)).await, can_reach, "{connections} connections");
        }
    }

    #[tokio::test]
    async fn consumers_that_wait_for_the_same_record_share_a_request() {
        let node = OtherNode::default();
        let forwarder = forwarder_over(NodeId::new(1), node.clone());
        let wait = |_| {
            let mut replica = RemoteReplica {
                forwarder: forwarder.clone(),
                node: NodeId::new(2),
                partition: PartitionId::new(1),
                isolation: Isolation::default(),
                range: watch::Sender::new(range_until(0)),
                poll: None,
                received: None,
            };
            async move {
                replica.wait_for(Offset::new(0), None).await.unwrap();
                let read = replica.read(Offset::new(0), None, STREAM_PIECE_BYTES_SMALL).await.unwrap();
                assert!(matches!(read, BoundedRead::Batches(batches) if batches.len() == 1));
                assert_eq!(replica.range().high_watermark, Offset::new(1));
            }
        };
        let mut waiting = Box::pin(join_all((0..10_000).map(wait)));
        assert!(waiting.as_mut().now_or_never().is_none());
        node.produced.notify_one();
        waiting.await;
        assert_eq!(node.requests.load(Ordering::Relaxed), 1);
        assert!(forwarder.polls.lock().unwrap().is_empty());
    }

    #[test]
    fn messages_survive_a_round_trip() {
        let request: BrokerRequest =
            BrokerRequest::Trim { partition: PartitionId::new(7), before: Offset::new(9) };
        let message = [encode_head(&request), b"body".to_vec()].concat();
        let (decoded, body) = decode::<BrokerRequest>(message.clone().into()).unwrap();
        assert!(matches!(decoded, BrokerRequest::Trim { partition, before }
            if partition == PartitionId::new(7) && before == Offset::new(9)));
        assert_eq!(body.as_ref(), b"body");
        for len in 0..message.len() - 4 {
            assert!(
                decode::<BrokerRequest>(Bytes::copy_from_slice(&message[..len])).is_none(),
                "cut at {len}"
            );
        }
    }

    #[test]
    fn errors_survive_a_round_trip() {
        let error =
            ApiError::new(Reason::Overloaded, "busy").with("limit", 1).retry_after(Duration::from_millis(5));
        let answer = encode_head(&Err::<u64, _>(&error));
        let decoded = decode_answer::<u64>(NodeId::new(1), answer.into()).unwrap_err();
        assert_eq!(decoded, error);
    }
}
