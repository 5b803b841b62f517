//! An in-memory test cluster with real sockets. Its servers share one log, so that every append is committed.
//! Tests can make servers lag, change leaders, and return wrong metadata.

mod backup_service;
mod cluster_service;
mod group_service;
mod log_service;
mod node;
mod transaction_service;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http::StatusCode;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::service::InterceptorLayer;
use tonic::{Request, Status};
use tower::util::MapResponseLayer;
use varve_api::headers::CLUSTER;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::status::to_status;
use varve_api::time::timestamp_from_ms;
use varve_api::v1;
use varve_api::v1::backup_service_server::BackupServiceServer;
use varve_api::v1::cluster_service_server::ClusterServiceServer;
use varve_api::v1::group_service_server::GroupServiceServer;
use varve_api::v1::log_service_server::LogServiceServer;
use varve_api::v1::read_from::Start;
use varve_api::v1::transaction_service_server::TransactionServiceServer;
use varve_types::{
    ApiError, Batch, BatchError, Limits, Offset, PRODUCER_BATCHES_MAX, RECORD_BYTES_MAX, Reason, TopicId,
    meta,
};

use self::node::Node;
use crate::faults::{ConsumeFault, ProduceFault};
use crate::{another_runtime, end};

pub(crate) const TOPIC: &str = "events";

/// A cluster with one topic.
pub(crate) struct FakeCluster {
    pub(crate) shared: Arc<Shared>,
    /// One runtime for each server. Dropping it closes all connections of the server.
    servers: Vec<Option<Runtime>>,
    pub(crate) addrs: Vec<SocketAddr>,
}

/// What the servers share.
pub(crate) struct Shared {
    state: Mutex<ClusterState>,
    /// Changes with every append, and when a lagging server learns of records.
    appended: watch::Sender<u64>,
    /// Changes with the list of servers.
    servers: watch::Sender<u64>,
    /// Limits the number of answered batches, for tests that delay answers.
    answers: tokio::sync::Semaphore,
}

#[derive(Default)]
pub(crate) struct ClusterState {
    pub(crate) cluster_id: &'static str,
    /// The HTTP status of all answers.
    pub(crate) http_status: StatusCode,
    pub(crate) partitions: Vec<Partition>,
    /// How often the topic was recreated.
    pub(crate) recreated: u128,
    /// Whether the topic is deleted.
    pub(crate) is_deleted: bool,
    /// Faults for the next produced batches. Those that fail a call also apply to `Produce` and `CreateTopic`.
    pub(crate) produce_faults: VecDeque<ProduceFault>,
    pub(crate) consume_faults: VecDeque<ConsumeFault>,
    /// Error of the heartbeats that members send after they have joined.
    pub(crate) heartbeat_fault: Option<ApiError>,
    /// Errors of the next commits of offsets.
    pub(crate) commit_faults: VecDeque<ApiError>,
    /// Errors of the next requests to end a transaction.
    pub(crate) end_faults: VecDeque<ApiError>,
    /// How transactions have ended, by producer id and epoch.
    pub(crate) outcomes: BTreeMap<(i64, i32), v1::TransactionOutcome>,
    /// The reported list of servers.
    pub(crate) members: Vec<v1::Server>,
    /// The servers belong to no cluster yet.
    pub(crate) is_uninitialized: bool,
    /// A partitioned server: it learns nothing new, and accepts nothing.
    pub(crate) cut_off: Option<usize>,
    /// Watched servers send one heartbeat, and then nothing more.
    pub(crate) falls_silent: bool,
    /// Calls for a partition that permitted forwarding. The client must not make any.
    pub(crate) forwardable: Vec<&'static str>,
    /// The servers that accepted consume streams, in order.
    pub(crate) readers: Vec<usize>,
    /// The servers that got calls of `BackupService`, in order.
    pub(crate) backup_servers: Vec<usize>,
    /// The highest offset known to a lagging server.
    pub(crate) known_until: HashMap<usize, u64>,
    pub(crate) next_producer_id: i64,
    /// Requests for a producer id that will fail.
    pub(crate) producer_id_failures: usize,
    pub(crate) named_producers: HashMap<String, (i64, i32)>,
    /// Records in each received batch, including retries.
    pub(crate) batch_sizes: Vec<u32>,
    /// Number of calls by name.
    pub(crate) calls: HashMap<&'static str, usize>,
    /// Batches sent to consumers.
    pub(crate) batches_sent: usize,
    /// Larger records are rejected.
    pub(crate) record_bytes_max: Option<usize>,
    /// Streams start without a heartbeat.
    pub(crate) quiet: bool,
    /// The server forgets all producers before the next batch.
    pub(crate) forgotten: bool,
    /// How long the server searches for a leader before a linearizable read, or before it creates a topic.
    pub(crate) leader_search: Duration,
    /// Another topic, which is assigned to the members of groups although they have no permission for it.
    pub(crate) denied_topic: Option<&'static str>,
}

#[derive(Default)]
pub(crate) struct Partition {
    pub(crate) batches: Vec<Batch>,
    producers: HashMap<i64, Producer>,
    pub(crate) log_start: u64,
    leader: Option<usize>,
    term: u64,
}

#[derive(Default)]
struct Producer {
    epoch: i16,
    /// Sequence, record count and first offset of the newest batches.
    batches: VecDeque<(i32, u32, u64)>,
}

impl FakeCluster {
    /// Starts a cluster. The first server leads all partitions.
    pub(crate) async fn start(servers: usize, partitions: usize) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            appended: watch::Sender::new(0),
            servers: watch::Sender::new(0),
            answers: tokio::sync::Semaphore::new(tokio::sync::Semaphore::MAX_PERMITS),
        });
        shared.state().cluster_id = "fake";
        shared.state().partitions = (0..partitions).map(|_| Partition::led_by_first()).collect();
        let mut cluster = Self { shared, servers: Vec::new(), addrs: Vec::new() };
        for _ in 0..servers {
            cluster.add();
        }
        cluster
    }

    pub(crate) fn address(&self) -> String {
        format!("varve://{}", self.addrs[0])
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.shared.state()
    }

    /// Closes all connections and the port of a server.
    pub(crate) async fn kill(&mut self, server: usize) {
        end(self.servers[server].take().expect("the server is running")).await;
    }

    /// Restarts a server on its port.
    pub(crate) fn restart(&mut self, server: usize) {
        let listener = TcpListener::bind(self.addrs[server]).expect("the port is free again");
        self.servers[server] = Some(self.serve(listener, server));
    }

    /// Restarts a server on another port, like a rescheduled pod.
    pub(crate) fn restart_elsewhere(&mut self, server: usize) {
        let listener = fresh_listener();
        self.addrs[server] = listener.local_addr().expect("the listener is bound");
        self.servers[server] = Some(self.serve(listener, server));
        let addr = self.addrs[server].to_string();
        self.change_server(server, |member| member.rpc_addr = addr);
    }

    /// Changes the leader of a partition, or removes it.
    pub(crate) fn lead(&self, partition: usize, server: Option<usize>) {
        let mut state = self.state();
        let partition = &mut state.partitions[partition];
        partition.leader = server;
        partition.term += 1;
    }

    /// Removes the last batch of a partition with one producer, like a new leader that has not received it. A producer
    /// without batches is unknown.
    pub(crate) fn lose_last_batch(&self, partition: usize) {
        let mut state = self.state();
        let partition = &mut state.partitions[partition];
        partition.batches.pop();
        partition.producers.retain(|_, producer| {
            producer.batches.pop_back();
            !producer.batches.is_empty()
        });
    }

    /// Removes the records of a partition that do not have one of these offsets, as compaction does.
    pub(crate) fn compact(&self, partition: usize, kept: &[u64]) {
        let batches = &mut self.state().partitions[partition].batches;
        let compact = |batch: &Batch| {
            let compacted = batch.retain(&Limits::default(), |record| kept.contains(&record.offset.get()));
            compacted.expect("the batch was validated")
        };
        *batches = batches.iter().filter_map(compact).collect();
    }

    /// Adds an empty partition.
    pub(crate) fn add_partition(&self) {
        self.state().partitions.push(Partition::led_by_first());
        self.shared.appended.send_modify(|appended| *appended += 1);
    }

    /// Deletes the topic.
    pub(crate) fn delete_topic(&self) {
        self.state().is_deleted = true;
        self.shared.appended.send_modify(|appended| *appended += 1);
    }

    /// Creates another topic with the name of the deleted one.
    pub(crate) fn create_topic_again(&self, partitions: usize) {
        let mut state = self.state();
        state.partitions = (0..partitions).map(|_| Partition::led_by_first()).collect();
        state.recreated += 1;
        state.is_deleted = false;
    }

    /// Changes the reported description of a server.
    pub(crate) fn change_server(&self, server: usize, change: impl FnOnce(&mut v1::Server)) {
        change(&mut self.state().members[server]);
        self.shared.servers.send_modify(|version| *version += 1);
    }

    /// Removes the last server from the cluster. It keeps running.
    pub(crate) fn forget_last(&self) {
        self.state().members.pop();
        self.shared.servers.send_modify(|version| *version += 1);
    }

    /// Limits how much of the log a server knows, or removes the limit.
    pub(crate) fn know_until(&self, server: usize, offset: Option<u64>) {
        match offset {
            Some(offset) => self.state().known_until.insert(server, offset),
            None => self.state().known_until.remove(&server),
        };
        self.shared.appended.send_modify(|appended| *appended += 1);
    }

    /// Number of clients that watch the list of servers.
    pub(crate) fn watchers(&self) -> usize {
        self.shared.servers.receiver_count()
    }

    /// Delays the answers to batches until [`FakeCluster::let_answer`] is called.
    pub(crate) fn hold_answers(&self) {
        self.shared.answers.forget_permits(tokio::sync::Semaphore::MAX_PERMITS);
    }

    pub(crate) fn let_answer(&self, batches: usize) {
        self.shared.answers.add_permits(batches);
    }

    /// The values in a partition, in order.
    pub(crate) fn values(&self, partition: usize) -> Vec<String> {
        let state = self.state();
        let batches = state.partitions[partition].batches.iter();
        let records = batches.flat_map(|batch| {
            let records = batch.records(&Limits::default()).expect("the batch was validated");
            records.into_owned().collect::<Result<Vec<_>, _>>().expect("the batch was validated")
        });
        records
            .map(|record| String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned())
            .collect()
    }

    /// Waits until a partition has this many records.
    pub(crate) async fn appended(&self, partition: usize, records: u64) {
        let mut appended = self.shared.appended.subscribe();
        while self.state().partitions[partition].next_offset() < records {
            appended.changed().await.expect("the sender exists");
        }
    }

    fn add(&mut self) {
        let listener = fresh_listener();
        let addr = listener.local_addr().expect("the listener is bound");
        self.addrs.push(addr);
        let server = self.addrs.len() - 1;
        let member = v1::Server {
            id: server as u64,
            rpc_addr: addr.to_string(),
            alive: true,
            state: v1::ServerState::Active as i32,
            ..Default::default()
        };
        self.shared.state().members.push(member);
        let server = self.serve(listener, server);
        self.servers.push(Some(server));
    }

    fn serve(&self, listener: TcpListener, server: usize) -> Runtime {
        let node = Node { id: server, shared: self.shared.clone() };
        let log = LogServiceServer::new(node.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let log = log.max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (health, health_service) = tonic_health::server::health_reporter();
        let shared = self.shared.clone();
        let answering = self.shared.clone();
        let router = tonic::transport::Server::builder()
            .initial_stream_window_size(8 * 1024 * 1024)
            .initial_connection_window_size(32 * 1024 * 1024)
            .layer(InterceptorLayer::new(move |request| shared.check_cluster(request)))
            .layer(MapResponseLayer::new(move |mut answer: http::Response<Body>| {
                *answer.status_mut() = answering.state().http_status;
                answer
            }))
            .add_service(log)
            .add_service(health_service)
            .add_service(BackupServiceServer::new(node.clone()))
            .add_service(ClusterServiceServer::new(node.clone()))
            .add_service(TransactionServiceServer::new(node.clone()))
            .add_service(GroupServiceServer::new(node));
        listener.set_nonblocking(true).expect("the listener becomes non-blocking");
        let runtime = another_runtime();
        runtime.spawn(async move {
            health.set_not_serving::<LogServiceServer<Node>>().await;
            let listener = tokio::net::TcpListener::from_std(listener).expect("a valid listener");
            router.serve_with_incoming(TcpListenerStream::new(listener)).await.expect("the server runs");
        });
        runtime
    }
}

/// A listener on a port that no server had before. A killed server may restart on its own port, and must not
/// be confused with another.
fn fresh_listener() -> TcpListener {
    static USED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut refused = Vec::new();
    loop {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("the listener is bound").port();
        if USED.lock().expect("no test panics while it holds the lock").insert(port) {
            return listener;
        }
        // Kept open until there is another, so that the port is not assigned again.
        refused.push(listener);
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let forwardable = std::mem::take(&mut self.state().forwardable);
            assert_eq!(forwardable, [""; 0], "the client must disable forwarding for these calls");
        }
        self.servers.drain(..).flatten().for_each(Runtime::shutdown_background);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock().expect("no test panics while it holds the lock")
    }

    /// Whether the answers to batches are delayed.
    fn holds_answers(&self) -> bool {
        self.answers.available_permits() == 0
    }

    fn count(&self, call: &'static str) {
        *self.state().calls.entry(call).or_default() += 1;
    }

    /// Refuses a request for another cluster.
    fn check_cluster(&self, request: Request<()>) -> Result<Request<()>, Status> {
        if request.metadata().get(CLUSTER).is_none_or(|id| id == self.state().cluster_id) {
            return Ok(request);
        }
        self.count("wrong_cluster");
        Err(to_status(ApiError::new(Reason::WrongCluster, "another cluster")))
    }

    fn append(&self, node: usize, request: &v1::ProduceRequest) -> Result<v1::ProduceResponse, ApiError> {
        let mut state = self.state();
        let index = request.partition.unwrap_or(0);
        state.check_leader(node, index)?;
        let batch = Batch::decode(request.encoded_batch.clone()).expect("the client sends valid batches");
        assert_eq!(batch.is_transactional(), !request.transactional_id.is_empty());
        let record_bytes_max = state.record_bytes_max.unwrap_or(RECORD_BYTES_MAX);
        batch.validate(&Limits { record_bytes_max, ..Limits::default() }).map_err(too_large)?;
        state.batch_sizes.push(batch.record_count());
        let forgotten = std::mem::take(&mut state.forgotten);
        let partition = &mut state.partitions[index as usize];
        if forgotten {
            partition.producers.clear();
        }
        let (first, duplicate) = partition.append(batch.clone())?;
        drop(state);
        self.appended.send_modify(|appended| *appended += 1);
        let acks = request.acks != v1::Acks::None as i32;
        Ok(v1::ProduceResponse {
            partition: index,
            first_offset: acks.then_some(first),
            next_offset: acks.then_some(first + u64::from(batch.record_count())),
            append_time: acks.then(|| timestamp_from_ms(first as i64)),
            duplicate,
        })
    }
}

impl ClusterState {
    fn check_leader(&self, node: usize, partition: u32) -> Result<(), ApiError> {
        let partition = &self.partitions[partition as usize];
        if self.cut_off == Some(node) {
            return Err(ApiError::new(Reason::NoLeader, "no known leader"));
        }
        match partition.leader {
            Some(leader) if leader == node => Ok(()),
            Some(leader) => Err(ApiError::new(Reason::NotLeader, "not me")
                .with(meta::LEADER_ID, leader)
                .with(meta::LEADER_ADDR, &self.members[leader].rpc_addr)
                .with(meta::TERM, partition.term)),
            None => Err(ApiError::new(Reason::NoLeader, "no leader").with(meta::TERM, partition.term)),
        }
    }

    /// Checks that a server can reach the leader of a partition.
    fn check_has_leader(&self, node: usize, partition: u32) -> Result<(), ApiError> {
        let has_leader = self.cut_off != Some(node) && self.partitions[partition as usize].leader.is_some();
        if has_leader { Ok(()) } else { Err(ApiError::new(Reason::NoLeader, "no known leader")) }
    }

    pub(crate) fn topic_id(&self) -> TopicId {
        TopicId::from_u128(0xa000 + self.recreated)
    }

    /// Checks that a new read is for the current topic.
    fn check_topic(&self, read: &v1::ConsumeRequest) -> Result<(), ApiError> {
        let id = self.topic_id();
        if self.is_deleted {
            return Err(ApiError::new(Reason::TopicNotFound, "deleted"));
        }
        if !read.topic_id.is_empty() && read.topic_id != id.to_string() {
            return Err(ApiError::new(Reason::TopicRecreated, "created again").with(meta::TOPIC_ID, id));
        }
        if read.partition as usize >= self.partitions.len() {
            return Err(ApiError::new(Reason::PartitionNotFound, "no such partition"));
        }
        Ok(())
    }

    fn high_watermark(&self, node: usize, partition: u32) -> u64 {
        let tail = self.partitions[partition as usize].next_offset();
        self.known_until.get(&node).map_or(tail, |known| tail.min(*known))
    }

    /// The list of servers as reported by one of them.
    fn get_servers(&self, node: usize) -> v1::GetServersResponse {
        v1::GetServersResponse {
            servers: self.members.clone(),
            cluster_id: self.cluster_id.into(),
            server_id: node as u64,
            ..Default::default()
        }
    }
}

impl Partition {
    fn led_by_first() -> Self {
        Self { leader: Some(0), term: 1, ..Self::default() }
    }

    pub(crate) fn next_offset(&self) -> u64 {
        self.batches.last().map_or(0, |batch| batch.last_offset().get() + 1)
    }

    /// The start offset of a read. The append time of a record is its offset, in milliseconds.
    fn start(&self, from: Option<v1::ReadFrom>, high_watermark: u64) -> Result<u64, ApiError> {
        let from = from.unwrap_or_default();
        let valid = self.log_start..=high_watermark;
        match from.start {
            Some(Start::Offset(offset)) if valid.contains(&offset) || from.clamp => {
                Ok(offset.clamp(*valid.start(), *valid.end()))
            }
            Some(Start::Offset(offset)) if offset < self.log_start => {
                Err(ApiError::new(Reason::OffsetTrimmed, "trimmed"))
            }
            Some(Start::Offset(_)) => Err(ApiError::new(Reason::OffsetBeyondTail, "beyond the tail")),
            Some(Start::Time(time)) => {
                let offset = time.seconds as u64 * 1000 + time.nanos as u64 / 1_000_000;
                Ok(offset.clamp(*valid.start(), *valid.end()))
            }
            Some(Start::TailOffset(records)) => {
                Ok(high_watermark.saturating_sub(records).max(self.log_start))
            }
            None => Ok(self.log_start),
        }
    }

    fn append(&mut self, batch: Batch) -> Result<(u64, bool), ApiError> {
        let next = self.next_offset();
        if let Some((id, epoch, sequence)) = batch.producer() {
            let is_known = self.producers.contains_key(&id.get());
            let producer = self.producers.entry(id.get()).or_default();
            if epoch.get() < producer.epoch {
                return Err(ApiError::new(Reason::Fenced, "fenced"));
            }
            if epoch.get() > producer.epoch {
                *producer = Producer { epoch: epoch.get(), ..Producer::default() };
            }
            let same =
                |known: &&(i32, u32, u64)| (known.0, known.1) == (sequence.get(), batch.record_count());
            if let Some(known) = producer.batches.iter().find(same) {
                return Ok((known.2, true));
            }
            let due = producer.batches.back().map_or(0, |(sequence, records, _)| sequence + *records as i32);
            if !is_known && sequence.get() != 0 {
                self.producers.remove(&id.get());
                return Err(ApiError::new(Reason::UnknownProducer, "unknown producer"));
            }
            if sequence.get() != due {
                let message = format!("{due} is due, not {sequence}");
                return Err(ApiError::new(Reason::OutOfOrderSequence, message)
                    .with(meta::EXPECTED_SEQUENCE, due)
                    .with(meta::ACTUAL_SEQUENCE, sequence));
            }
            producer.batches.push_back((sequence.get(), batch.record_count(), next));
            if producer.batches.len() > PRODUCER_BATCHES_MAX {
                producer.batches.pop_front();
            }
        }
        self.batches.push(batch.with_base_offset(Offset::new(next)));
        Ok((next, false))
    }
}

/// The only batch error that the client cannot detect itself.
fn too_large(error: BatchError) -> ApiError {
    let BatchError::OverLimit { field: "record size in bytes", found, limit } = error else {
        panic!("the client sent an invalid batch: {error}");
    };
    ApiError::new(Reason::RecordTooLarge, error.to_string())
        .with(meta::SIZE_BYTES, found)
        .with(meta::SIZE_BYTES_MAX, limit)
}
