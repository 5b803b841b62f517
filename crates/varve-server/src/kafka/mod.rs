//! Kafka's protocol, for Kafka's clients and tools.
//!
//! - `connection`: reads the requests of a connection, and sends the answers in their order.
//! - `handlers`: finds the handler of a request. The handlers are in the other modules, by subject: `produce`, `fetch`,
//!   `metadata`, `offsets`, `topics`, `configs`, `users`, `groups` (Kafka's classic protocol), `consumer_groups`
//!   (KIP-848), `group_admin`, `transactions` and `transaction_admin`.
//! - `sasl`: identifies clients without a certificate.
//! - `authorized_operations`: what the policy allows a client, in Kafka's terms.
//! - `error`: Kafka's error codes for the reasons of Varve's errors.
//!
//! Clients send each request to the node that leads the partition or coordinates the group. Most of these requests are
//! not forwarded, because only an error makes clients look for the new leader.

mod authorized_operations;
mod configs;
mod connection;
mod consumer_groups;
mod error;
mod fetch;
mod group_admin;
mod groups;
mod handlers;
mod metadata;
mod offsets;
mod produce;
mod sasl;
mod topic_ids;
mod topics;
mod transaction_admin;
mod transactions;
mod users;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use varve_broker::access::AccessControl;
use varve_broker::{Broker, MemoryBudget, Principal, RequestContext};
use varve_controller::PARTITIONS_MAX;
use varve_env::LogLimiter;
use varve_kafka::{ApiKey, ErrorCode};
use varve_net::Connection;
use varve_types::ApiError;

use crate::limits::KAFKA_FETCH_BYTES_MAX;
use crate::security::Caller;
use crate::telemetry::{Measurement, REQUEST_LOG, RpcMetrics};
use error::KafkaError;
use topic_ids::TopicIds;

/// The directory that Kafka's tools show. The path of the data directory stays private.
const LOG_DIR: &str = "varve";

/// The names of all requests in metrics.
pub(crate) fn methods() -> impl Iterator<Item = &'static str> {
    ApiKey::ALL.into_iter().map(handlers::method)
}

/// Serves Kafka's clients, once this node has started. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct KafkaEndpoint {
    server: Arc<OnceLock<KafkaServer>>,
    connections: TaskTracker,
}

impl KafkaEndpoint {
    /// Serves clients from now on.
    pub(crate) fn open(&self, server: KafkaServer) {
        // A node starts once.
        drop(self.server.set(server));
    }

    /// Serves a connection in a task of its own, until its certificate expires at the age `age_max`. A node that is still starting closes
    /// it, and the client tries again.
    pub(crate) fn serve(&self, connection: Connection, caller: Caller, age_max: Option<Duration>) {
        if let Some(server) = self.server.get().filter(|_| !self.connections.is_closed()) {
            let serving = connection::serve(server.clone(), connection, caller, age_max);
            drop(varve_env::spawn_task(self.connections.track_future(serving)));
        }
    }

    /// Accepts no more connections, and returns once all have ended. They end after the requests in progress, because
    /// the node drains.
    pub(crate) async fn stop(&self) {
        self.connections.close();
        self.connections.wait().await;
    }
}

/// The state that all connections share. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct KafkaServer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    broker: Arc<Broker>,
    metrics: RpcMetrics,
    access: Option<Arc<AccessControl>>,
    topic_ids: TopicIds,
    /// The memory for the records in answers.
    fetch_budget: MemoryBudget,
    /// The memory for everything else in answers, and for gRPC responses.
    responses: MemoryBudget,
    /// Limits the log messages about clients whose connections were closed: anyone can cause them.
    disconnect_log: Mutex<LogLimiter>,
}

impl KafkaServer {
    /// `responses` is the memory for responses that clients have not received. Without access control, every client may
    /// do everything.
    pub(crate) fn new(
        broker: Arc<Broker>,
        metrics: RpcMetrics,
        responses: MemoryBudget,
        access: Option<Arc<AccessControl>>,
    ) -> Self {
        Self(Arc::new(Shared {
            broker,
            metrics,
            access,
            topic_ids: TopicIds::default(),
            fetch_budget: MemoryBudget::new(KAFKA_FETCH_BYTES_MAX),
            responses,
            disconnect_log: Mutex::default(),
        }))
    }

    /// The principal of a connection; `None` if its client has to identify itself first.
    fn principal(&self, caller: &Caller) -> Option<Principal> {
        match (caller, &self.0.access) {
            (_, None) => Some(Principal::Anonymous),
            (Caller::Client { subject, addr }, Some(access)) => Some(access.principal(subject, *addr)),
            (Caller::Node { name, .. }, Some(_)) => Some(Principal::Node { name: Arc::clone(name) }),
            (Caller::Unidentified { .. } | Caller::OverLimit { .. } | Caller::Anonymous { .. }, Some(_)) => {
                None
            }
        }
    }
}

/// A request, as its handler sees it. A clone is cheap.
#[derive(Clone, Debug)]
struct Call {
    server: KafkaServer,
    ctx: RequestContext,
    /// The name of the request in metrics.
    method: &'static str,
    version: i16,
    /// The name that the client gave itself.
    client_id: Arc<str>,
    client_addr: SocketAddr,
    /// Cancelled when the client has closed the connection.
    disconnected: Arc<CancellationToken>,
}

impl Call {
    fn broker(&self) -> &Arc<Broker> {
        &self.server.0.broker
    }

    /// The context of a request that must not be forwarded to another node.
    fn without_forwarding(&self) -> RequestContext {
        RequestContext { may_forward: false, ..self.ctx.clone() }
    }

    /// Begins to measure the request. A long-lived one may wait for events.
    fn measure(&self, is_long_lived: bool) -> Measurement {
        let addr = self.client_addr;
        let caller = match &self.ctx.principal {
            Principal::Anonymous => Caller::Anonymous { addr },
            Principal::Node { name } => Caller::Node { name: Arc::clone(name), addr },
            Principal::Subject(subject) => Caller::Client { subject: Arc::clone(&subject.name), addr },
        };
        self.server.0.metrics.begin_kafka(self.method, is_long_lived, caller)
    }

    /// Logs an error of one topic, partition or group. The request as a whole has no status.
    fn log_error(&self, error: &str) {
        tracing::debug!(target: REQUEST_LOG, method = self.method, addr = %self.client_addr, error, "error in an answer");
    }

    fn count_error(&self, error: &ApiError) {
        self.log_error(&error.message);
        self.server.0.metrics.count_error(self.method, error.reason);
    }

    /// Counts an error, and returns its code.
    fn code(&self, error: &ApiError) -> ErrorCode {
        self.count_error(error);
        error::code(error)
    }

    /// Counts an error of a request of a transactional producer, and returns its code.
    fn transaction_code(&self, error: &ApiError, api: ApiKey) -> ErrorCode {
        self.count_error(error);
        error::transaction_code(error, api, self.version)
    }

    /// The code and message of a result, which most responses contain. Counts the error.
    fn code_and_message(&self, result: Result<(), KafkaError>) -> (ErrorCode, Option<String>) {
        let Err(KafkaError { code, message, reason }) = result else { return (ErrorCode::NONE, None) };
        self.log_error(&message);
        if let Some(reason) = reason {
            self.server.0.metrics.count_error(self.method, reason);
        }
        (code, Some(message))
    }
}

/// Topics, partitions or groups of one request that are served at the same time. Each can ask a majority of the
/// replicas, and waits for some seconds if there is none.
const ITEMS_AT_ONCE: usize = 100;

/// Serves the items of a request, [`ITEMS_AT_ONCE`] at the same time. Returns the answers in the order of the items.
fn serve_items<'a, I, F, T>(items: Vec<I>, serve: impl FnMut(I) -> F + Send + 'a) -> BoxFuture<'a, Vec<T>>
where
    I: Send + 'a,
    F: Future<Output = T> + Send + 'a,
    T: Send + 'a,
{
    stream::iter(items.into_iter().map(serve)).buffered(ITEMS_AT_ONCE).collect::<Vec<T>>().boxed()
}

/// Serves the partitions of a request as [`serve_items`] does, without the repeated ones ([`SeenPartitions`]). Returns
/// the answers by topic, in the order of the request. `number` returns the number of a partition.
fn serve_partitions<'a, P, F, T>(
    topics: impl Iterator<Item = (String, Vec<P>)>,
    number: impl Fn(&P) -> i32,
    serve: impl Fn(Arc<str>, P) -> F + Send + 'a,
) -> BoxFuture<'a, Vec<(String, Vec<T>)>>
where
    P: Send + 'a,
    F: Future<Output = T> + Send + 'a,
    T: Send + 'a,
{
    let mut answers = Vec::new();
    let mut wanted = Vec::new();
    let mut seen = SeenPartitions::default();
    for (position, (name, mut partitions)) in topics.enumerate() {
        let topic: Arc<str> = name.as_str().into();
        seen.retain_new(Arc::clone(&topic), &mut partitions, &number);
        wanted.extend(partitions.into_iter().map(|partition| (position, Arc::clone(&topic), partition)));
        answers.push((name, Vec::new()));
    }
    let served = serve_items(wanted, move |(position, topic, partition)| {
        serve(topic, partition).map(move |answer| (position, answer))
    });
    async move {
        for (position, answer) in served.await {
            answers[position].1.push(answer);
        }
        answers
    }
    .boxed()
}

/// Topics, groups, resources or partitions of one request that are answered. A cluster has no more topics or partitions
/// than this.
const ITEMS_MAX: usize = PARTITIONS_MAX;

/// Removes repeated items from a request, which clients never send, and those beyond [`ITEMS_MAX`]. Clients report an
/// item that is missing in the response, or ask for it again. Without this, a small request with a million short names
/// would have a response of gigabytes.
fn distinct<T, K: Ord>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.len() < ITEMS_MAX && seen.insert(key(item)));
    items.shrink_to_fit();
    items
}

/// As [`distinct`], for items that change something. Each is returned with an error if the request repeats it, as in
/// Kafka: the repetitions may contradict each other. `what` names the kind of item for the error.
fn unique<T, K: Ord>(items: Vec<T>, what: &str, key: impl Fn(&T) -> K) -> Vec<(T, Result<(), KafkaError>)> {
    let mut positions = BTreeMap::<K, usize>::new();
    let mut unique: Vec<(T, Result<(), KafkaError>)> = Vec::new();
    for item in items {
        match positions.entry(key(&item)) {
            Entry::Occupied(position) => {
                let message = format!("the request names the same {what} more than once");
                unique[*position.get()].1 = Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message));
            }
            Entry::Vacant(position) if unique.len() < ITEMS_MAX => {
                position.insert(unique.len());
                unique.push((item, Ok(())));
            }
            Entry::Vacant(_) => {}
        }
    }
    unique
}

/// The partitions that a request has named so far. Removes repeated ones, as [`distinct`] does for other items. Without
/// this, a small request could read or change one partition a million times.
#[derive(Debug, Default)]
struct SeenPartitions<K> {
    by_topic: BTreeMap<K, BTreeSet<i32>>,
    count: usize,
}

impl<K: Ord> SeenPartitions<K> {
    /// Removes the partitions of a topic that are repeated, and those beyond [`ITEMS_MAX`]. A request can contain the
    /// same topic several times, with different partitions.
    fn retain_new<T>(&mut self, topic: K, partitions: &mut Vec<T>, number: impl Fn(&T) -> i32) {
        if partitions.is_empty() || self.count == ITEMS_MAX {
            partitions.clear();
            return;
        }
        let seen = self.by_topic.entry(topic).or_default();
        partitions.retain(|partition| {
            let is_new = self.count < ITEMS_MAX && seen.insert(number(partition));
            if is_new {
                self.count += 1;
            }
            is_new
        });
    }
}

/// Converts an unsigned number to a signed one of the protocol. Larger numbers do not occur in practice, and become the
/// maximum.
fn int32(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

fn int64(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Converts the number of a partition. A negative one becomes a number that no partition has.
fn partition_number(index: i32) -> u32 {
    unsigned(index).unwrap_or(u32::MAX)
}

/// Converts a partition number, an offset or a size. Returns `None` if it is negative.
fn unsigned<T: TryFrom<i64>>(number: impl Into<i64>) -> Option<T> {
    T::try_from(number.into()).ok()
}
