//! A cluster of nodes in this process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use varve_api::status::{code, from_status};

use bytes::Bytes;
use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{Code, Request};
use varve_api::headers;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_api::v1::log_service_client::LogServiceClient;
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::store::MemoryStores;
use varve_env::telemetry::Telemetry;
use varve_env::{Env, ManualClock};
use varve_gossip::{MemoryNetwork, Tags};
use varve_replica::RaftTiming;
use varve_server::export::Exporter;
use varve_server::export::testing::readable_metrics;
use varve_server::{Discovery, Node, NodeConfig, StartError};
use varve_types::{Batch, Reason};

use crate::support::{
    SOON, TOPIC, config, connect, consume_from, encoded, env_on, new_producer_id, text, values, within,
};
use crate::switchboard::Switchboard;

/// Interval between two checks of a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Timing for tests that rely on a leader, and need no election. With the default one, a leader that stalls for a second
/// refuses records, and is replaced soon after.
pub(crate) const STABLE_LEADERS: RaftTiming = RaftTiming { heartbeat_ms: 200, election_ms: 2_500 };

/// Nodes with in-memory gossip, and real sockets whose links can be cut. Their disks are in memory, except with
/// [`TestCluster::start_on_directories`].
pub(crate) struct TestCluster {
    pub(crate) gossip: MemoryNetwork,
    pub(crate) switchboard: Switchboard,
    /// The object stores of all nodes.
    pub(crate) stores: MemoryStores,
    pub(crate) members: BTreeMap<usize, Member>,
    pub(crate) disks: BTreeMap<usize, FaultyDisk>,
    /// The parent of the data directories, and the number of disks that each node has lost.
    dirs: Option<(TempDir, BTreeMap<usize, usize>)>,
    /// Wall clocks of nodes that do not use the system clock.
    pub(crate) clocks: BTreeMap<usize, Arc<ManualClock>>,
    /// The telemetry of nodes whose metrics the test reads.
    telemetry: BTreeMap<usize, (Exporter, Telemetry)>,
    /// Changes the settings of each node that is started.
    pub(crate) adjust: fn(&mut NodeConfig),
}

pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) log: LogServiceClient<Channel>,
    pub(crate) cluster: ClusterServiceClient<Channel>,
}

impl Member {
    pub(crate) fn id(&self) -> u64 {
        self.node.identity().node_id.get()
    }
}

impl TestCluster {
    /// A healthy cluster of the nodes 1 to `count`.
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_with(count, |_| {}).await
    }

    /// The same, with changed settings.
    pub(crate) async fn start_with(count: usize, adjust: fn(&mut NodeConfig)) -> Self {
        Self::on(None, adjust).begin(count).await
    }

    /// The same, with the object stores of another cluster.
    pub(crate) async fn start_with_stores(
        count: usize,
        stores: MemoryStores,
        adjust: fn(&mut NodeConfig),
    ) -> Self {
        Self { stores, ..Self::on(None, adjust) }.begin(count).await
    }

    /// The same, on real directories.
    pub(crate) async fn start_on_directories(count: usize, adjust: fn(&mut NodeConfig)) -> Self {
        let dir = TempDir::new().unwrap();
        Self::on(Some((dir, BTreeMap::new())), adjust).begin(count).await
    }

    /// The nodes 1 to 3, each with a replica of [`TOPIC`].
    pub(crate) async fn three_with_topic() -> Self {
        let cluster = Self::start(3).await;
        cluster.create(3).await;
        cluster
    }

    /// The same with [`STABLE_LEADERS`].
    pub(crate) async fn three_with_stable_leader() -> Self {
        let cluster = Self::start_with(3, |config| config.timing = STABLE_LEADERS).await;
        cluster.create(3).await;
        cluster
    }

    /// A node for each of these wall clocks, with [`STABLE_LEADERS`].
    pub(crate) async fn start_with_clocks(clocks: &[Arc<ManualClock>]) -> Self {
        let mut cluster = Self::on(None, |config| config.timing = STABLE_LEADERS);
        cluster.clocks = (1..).zip(clocks.iter().cloned()).collect();
        cluster.begin(clocks.len()).await
    }

    /// The nodes 1 to `count`, with metrics for [`TestCluster::metric`].
    pub(crate) async fn start_with_metrics(count: usize) -> Self {
        let mut cluster = Self::on(None, |_| {});
        cluster.telemetry = (1..=count).map(|number| (number, readable_metrics())).collect();
        cluster.begin(count).await
    }

    fn on(dirs: Option<(TempDir, BTreeMap<usize, usize>)>, adjust: fn(&mut NodeConfig)) -> Self {
        let gossip = MemoryNetwork::new();
        let switchboard = Switchboard::default();
        let members = BTreeMap::new();
        let disks = BTreeMap::new();
        let clocks = BTreeMap::new();
        let telemetry = BTreeMap::new();
        let stores = MemoryStores::new(1, Env::real().clock);
        Self { gossip, switchboard, stores, members, disks, dirs, clocks, telemetry, adjust }
    }

    async fn begin(mut self, count: usize) -> Self {
        for number in 1..=count {
            self.join(number).await;
        }
        self.until_healthy().await;
        self
    }

    pub(crate) fn name(number: usize) -> String {
        format!("node-{number}")
    }

    pub(crate) fn settings(&self, number: usize) -> NodeConfig {
        let gossip_addr = SocketAddr::from(([127, 0, 0, 1], 1000 + number as u16));
        let membership = self.gossip.join(Self::name(number), gossip_addr, Tags::new());
        let mut settings = NodeConfig {
            node_name: Self::name(number),
            bootstrap: number == 1 && !self.disks.contains_key(&1),
            discovery: Discovery::Given(Arc::new(membership)),
            replacement_delay: Duration::from_secs(3600),
            drain_timeout: Duration::from_secs(2),
            recovery_confirmation: Duration::from_millis(500),
            stores: Arc::new(self.stores.clone()),
            ..config()
        };
        if let Some(dir) = self.dir(number) {
            settings.data_dir = dir;
        }
        (self.adjust)(&mut settings);
        settings
    }

    /// A node's data directory, if the cluster uses real directories.
    pub(crate) fn dir(&self, number: usize) -> Option<PathBuf> {
        let (root, lost_disks) = self.dirs.as_ref()?;
        let lost = lost_disks.get(&number).copied().unwrap_or_default();
        Some(root.path().join(format!("node-{number}-{lost}")))
    }

    /// Starts a node, with its former disk if there is one.
    pub(crate) async fn join(&mut self, number: usize) {
        self.try_join(number).await.expect("the node starts");
    }

    /// Starts nodes at the same time, because none of them can start alone.
    pub(crate) async fn join_together(&mut self, numbers: &[usize]) {
        let members =
            join_all(numbers.iter().map(|number| self.start_member(*number, self.settings(*number)))).await;
        for (number, member) in numbers.iter().zip(members) {
            self.members.insert(*number, member.expect("the node starts"));
        }
    }

    pub(crate) async fn try_join(&mut self, number: usize) -> Result<(), StartError> {
        // Before the node gets its disk, which shows that it has run before.
        let settings = self.settings(number);
        self.disks.entry(number).or_insert_with(|| FaultyDisk::new(number as u64));
        let member = self.start_member(number, settings).await?;
        self.members.insert(number, member);
        Ok(())
    }

    async fn start_member(&self, number: usize, settings: NodeConfig) -> Result<Member, StartError> {
        let node = within(Node::start(self.env(number), settings)).await?;
        let channel = connect(&node).await;
        let log = LogServiceClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Member { node, log, cluster: ClusterServiceClient::new(channel) })
    }

    /// The environment of a node that has a disk.
    pub(crate) fn env(&self, number: usize) -> Env {
        let env = if self.dirs.is_some() { Env::real() } else { env_on(&self.disks[&number]) };
        let clock = self.clocks.get(&number).map_or(env.clock, |clock| Arc::clone(clock) as _);
        let telemetry = self.telemetry.get(&number).map_or(env.telemetry, |(_, telemetry)| telemetry.clone());
        Env { network: self.switchboard.network_of(number), clock, telemetry, ..env }
    }

    /// Crashes a node. Unsynced data is lost.
    pub(crate) fn kill(&mut self, number: usize) {
        let member = self.members.remove(&number).expect("a running node");
        let disk = self.disks[&number].crash(CrashMode::SyncedOnly);
        self.disks.insert(number, disk);
        self.gossip.fail(&Self::name(number));
        drop(member);
    }

    /// The same, and waits until the others know the leader of [`TOPIC`]. The outcome of a request that is forwarded to
    /// a crashed leader is unknown.
    pub(crate) async fn kill_and_wait_for_leader(&mut self, number: usize) {
        self.kill(number);
        for number in self.members.keys() {
            self.leader_by(*number).await;
        }
    }

    /// Replaces the disk of a stopped node by an empty one.
    pub(crate) fn lose_disk(&mut self, number: usize) {
        self.disks.remove(&number);
        if let Some((_, lost_disks)) = &mut self.dirs {
            *lost_disks.entry(number).or_default() += 1;
        }
    }

    /// Kills all nodes but one.
    pub(crate) fn kill_all_but(&mut self, survivor: usize) {
        let rest: Vec<usize> = self.members.keys().copied().filter(|number| *number != survivor).collect();
        rest.into_iter().for_each(|number| self.kill(number));
    }

    pub(crate) async fn stop(&mut self, number: usize) {
        let member = self.members.remove(&number).expect("a running node");
        within(member.node.shutdown()).await.expect("a clean stop");
    }

    pub(crate) fn any(&self) -> &Member {
        self.members.values().next().expect("a node runs")
    }

    pub(crate) fn member(&self, number: usize) -> &Member {
        &self.members[&number]
    }

    pub(crate) async fn servers(&self) -> Vec<v1::Server> {
        let mut cluster = self.any().cluster.clone();
        within(cluster.get_servers(v1::GetServersRequest {})).await.unwrap().into_inner().servers
    }

    /// The cluster's health as reported by a node.
    pub(crate) async fn health(&self, number: usize) -> v1::GetClusterHealthResponse {
        let mut cluster = self.member(number).cluster.clone();
        within(cluster.get_cluster_health(v1::GetClusterHealthRequest {})).await.unwrap().into_inner()
    }

    /// The value of a metric without labels, on a node of [`TestCluster::start_with_metrics`].
    pub(crate) fn metric(&self, number: usize, name: &str) -> f64 {
        let (_, telemetry) = &self.telemetry[&number];
        let metrics = telemetry.exposition().unwrap().text().unwrap();
        let mut values = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        values.next().unwrap().parse().unwrap()
    }

    /// Waits until every running node reports a healthy cluster without moving partitions, and the controller has
    /// enough voters.
    pub(crate) async fn until_healthy(&self) {
        for member in self.members.values() {
            let mut cluster = member.cluster.clone();
            let _health = until(async || {
                let health = cluster.get_cluster_health(v1::GetClusterHealthRequest {}).await;
                let servers = self.servers().await;
                let voters = servers.iter().filter(|server| server.controller_voter).count();
                let wanted = match servers.len() {
                    1 | 2 => 1,
                    3 | 4 => 3,
                    _ => 5,
                };
                let is_healthy = health.as_ref().is_ok_and(|health| {
                    let health = health.get_ref();
                    health.healthy && health.moving_partitions == 0 && voters == wanted
                });
                (is_healthy, (health, servers))
            })
            .await;
        }
    }

    pub(crate) async fn describe(&self, topic: &str) -> v1::Topic {
        self.describe_by(self.any(), topic).await
    }

    /// The same, as reported by a given node.
    pub(crate) async fn describe_by(&self, member: &Member, topic: &str) -> v1::Topic {
        let mut cluster = member.cluster.clone();
        let request = v1::DescribeTopicRequest { name: topic.to_owned(), create_missing: false };
        within(cluster.describe_topic(request)).await.unwrap().into_inner().topic.unwrap()
    }

    /// The number of the running node with an id.
    pub(crate) fn number_of(&self, id: u64) -> Option<usize> {
        let found = self.members.iter().find(|(_, member)| member.id() == id);
        found.map(|(number, _)| *number)
    }

    /// The running node that leads partition 0 of [`TOPIC`].
    pub(crate) async fn leader(&self) -> usize {
        let any = *self.members.keys().next().expect("a node runs");
        self.leader_by(any).await
    }

    /// The same, as reported by a given node.
    async fn leader_by(&self, number: usize) -> usize {
        let mut cluster = self.member(number).cluster.clone();
        let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false };
        let leader = until(async || {
            let topic = cluster.describe_topic(request.clone()).await.unwrap().into_inner().topic.unwrap();
            let leader = topic.partitions[0].leader.and_then(|id| self.number_of(id));
            (leader.is_some(), leader)
        })
        .await;
        leader.unwrap()
    }

    pub(crate) async fn create(&self, replication_factor: u32) {
        self.create_topic(v1::CreateTopicRequest {
            name: TOPIC.to_owned(),
            partitions: 1,
            replication_factor,
            ..Default::default()
        })
        .await;
    }

    pub(crate) async fn create_topic(&self, request: v1::CreateTopicRequest) {
        let mut cluster = self.any().cluster.clone();
        let mut may_exist = false;
        // The controller may be electing a leader, or its leader may just have crashed.
        until(async || {
            let Err(status) = cluster.create_topic(request.clone()).await else { return (true, None) };
            let error = from_status(&status);
            let exists = may_exist && error.reason == Reason::TopicExists;
            assert!(exists || error.retryable(true), "{error}");
            may_exist |= error.may_have_happened();
            (exists, Some(error))
        })
        .await;
    }

    /// Transfers the leadership of a partition to a node. An empty topic stands for the controller.
    pub(crate) async fn transfer(&self, topic: &str, partition: u32, number: usize) {
        let mut cluster = self.any().cluster.clone();
        let to = Some(self.member(number).id());
        let topic = topic.to_owned();
        let request = v1::TransferLeadershipRequest { topic, partition, to };
        // Fails while the replica lags behind.
        let _led = until(async || {
            let led = cluster.transfer_leadership(request.clone()).await;
            (led.as_ref().is_ok_and(|led| Some(led.get_ref().leader) == to), led)
        })
        .await;
    }

    /// Produces one record through any node, exactly once, and returns its offset.
    pub(crate) async fn produce(&self, number: usize, value: &str) -> u64 {
        self.produce_request(number, values(&[value])).await
    }

    /// The same with any request that has records.
    pub(crate) async fn produce_request(&self, number: usize, request: v1::ProduceRequest) -> u64 {
        let producer =
            v1::ProducerState { producer_id: new_producer_id(), producer_epoch: 0, first_sequence: 0 };
        self.produce_idempotently(number, v1::ProduceRequest { producer: Some(producer), ..request }).await
    }

    /// The same with the batch of an idempotent producer.
    pub(crate) async fn produce_batch(&self, number: usize, batch: &Batch) -> u64 {
        assert!(batch.producer().is_some(), "a retry could append the batch twice");
        self.produce_idempotently(number, encoded(batch)).await
    }

    /// Also retries after an unknown outcome, because a busy machine can cause an election at any time.
    async fn produce_idempotently(&self, number: usize, request: v1::ProduceRequest) -> u64 {
        let mut log = self.member(number).log.clone();
        let produced = until(async || {
            let produced = log.produce(request.clone()).await;
            if let Err(status) = &produced {
                let error = from_status(status);
                let is_refused = !error.reason.may_have_happened() && code(error.reason) == Code::Unavailable;
                assert!(is_refused || error.reason == Reason::CommitUnknown, "{error}");
            }
            (produced.is_ok(), produced)
        })
        .await;
        produced.unwrap().into_inner().first_offset.unwrap()
    }

    /// Reads all batches of a node's own replica of partition 0 of [`TOPIC`], up to the offset `until`. Waits for
    /// missing ones.
    pub(crate) async fn stored(&self, number: usize, until: u64) -> Stored {
        let mut log = self.member(number).log.clone();
        let mut found = Stored { log_start_offset: 0, batches: Vec::new() };
        let mut next = None;
        let mut last = None;
        let read = async {
            while next.is_none_or(|next| next < until) {
                let from = next.map(|next| consume_from(next).from.unwrap());
                let format = v1::ReadFormat::Batches.into();
                let request = v1::ConsumeRequest { from, format, ..consume_from(0) };
                match log.consume(unforwarded(request)).await {
                    Ok(piece) => {
                        let piece = piece.into_inner();
                        if next.is_none() {
                            found.log_start_offset = piece.log_start_offset;
                        }
                        next = Some(piece.next_offset).filter(|_| !piece.batches.is_empty()).or(next);
                        found.batches.extend(piece.batches.into_iter().map(|batch| batch.data));
                    }
                    Err(status) => {
                        let error = from_status(&status);
                        // The replica may not exist yet, or lag behind.
                        let waits = [Code::Unavailable, Code::OutOfRange].contains(&code(error.reason));
                        assert!(waits, "{error}");
                        last = Some(error);
                        sleep(POLL_INTERVAL).await;
                    }
                }
            }
        };
        if tokio::time::timeout(SOON, read).await.is_err() {
            panic!("node {number} has no more than {next:?} of {until}: {last:?}");
        }
        found
    }

    /// Reads the first `count` values through a node. Waits for missing ones.
    pub(crate) async fn values(&self, number: usize, count: usize) -> Vec<String> {
        let mut log = self.member(number).log.clone();
        let mut found = Vec::new();
        within(async {
            while found.len() < count {
                let request = v1::ConsumeRequest { max_wait: None, ..consume_from(found.len() as u64) };
                match log.consume(request).await {
                    Ok(piece) => {
                        let records = piece.into_inner().records;
                        found.extend(records.iter().map(|record| text(record.value.as_ref().unwrap())));
                    }
                    Err(status) => {
                        let error = from_status(&status);
                        assert_eq!(code(error.reason), Code::Unavailable, "{error}");
                    }
                }
            }
        })
        .await;
        found
    }
}

/// The content of a replica.
#[derive(PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) log_start_offset: u64,
    pub(crate) batches: Vec<Bytes>,
}

/// Repeats a check until it returns `true`. Returns its value, or panics with the last one after the deadline.
pub(crate) async fn until<T: std::fmt::Debug>(mut check: impl AsyncFnMut() -> (bool, T)) -> T {
    let mut last = None;
    let wait = async {
        loop {
            match check().await {
                (true, found) => return found,
                (false, found) => last = Some(found),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let found = tokio::time::timeout(SOON, wait).await;
    found.unwrap_or_else(|_| panic!("the condition was not reached: {last:?}"))
}

/// Waits until a count is above zero and has stopped rising, and returns it. No event reports that, so it is assumed
/// after ten equal results in a row.
pub(crate) async fn until_stable<T>(mut count: impl AsyncFnMut() -> T) -> T
where
    T: Copy + Default + PartialEq + std::fmt::Debug,
{
    let mut last = T::default();
    let mut unchanged = 0;
    until(async || {
        let now = count().await;
        unchanged = if now == last && now != T::default() { unchanged + 1 } else { 0 };
        last = now;
        (unchanged == 10, now)
    })
    .await
}

/// A request that the server must not forward.
pub(crate) fn unforwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(headers::FORWARD, headers::FORWARD_NEVER.parse().unwrap());
    request
}
