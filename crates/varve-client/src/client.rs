//! Calls to a cluster: each goes to the right server, and is tried again until its time limit.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::status::{code, from_status};
use varve_api::v1::log_service_client::LogServiceClient;
use varve_api::{Rpc, v1};
use varve_env::Env;
use varve_types::{ApiError, Reason, TopicName, meta};

use crate::call_channel::{CallChannel, OutstandingCall};
use crate::error::is_server_specific;
use crate::metadata::{MetadataCache, Placement, TopicMetadata};
use crate::options::RetryObserver;
use crate::picker::Picker;
use crate::read_ahead::ReadAhead;
use crate::resolver::{Resolver, Watcher};
use crate::retry::Attempts;
use crate::{ClientBuilder, ClientError, ClusterAddress};

/// Time limit for asking another server for the leader, while the presumed leader does not answer.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for the first server that a new client asks. A server without power does not refuse connections, and
/// another one that the user has named may answer at once.
const FIRST_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// A client of a cluster. Clones share connections and cached metadata, so create one per process.
///
/// Several Tokio runtimes can share a client. Use each producer and consumer in one runtime only: it ends with that
/// runtime.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    resolver: Arc<Resolver>,
    /// Watches the list of servers until the last clone of the client is dropped.
    _watcher: Watcher,
    metadata: MetadataCache,
    options: ClientBuilder,
}

/// The partition that a call is for, and which of its replicas may serve it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) topic: &'a TopicName,
    pub(crate) partition: u32,
    pub(crate) replica: Replica<'a>,
}

/// Which replicas of a partition may serve a call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Replica<'a> {
    Leader,
    Any(&'a dyn Picker),
}

impl Client {
    /// Connects with default options; see [`Client::builder`] for others.
    ///
    /// `address` is `varve://host:port[,host:port...]` with any members of the cluster.
    ///
    /// # Errors
    /// If the address is invalid, or no member answers within 30 seconds.
    pub async fn connect(address: &str) -> Result<Self, ClientError> {
        Self::builder().connect(address).await
    }

    /// Returns a builder for a client.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    pub(crate) fn open(
        address: ClusterAddress,
        options: ClientBuilder,
    ) -> BoxFuture<'static, Result<Self, ClientError>> {
        async move {
            let resolver = Arc::new(Resolver::new(&address, options.clone()));
            let attempts = Attempts::new(Instant::now() + options.call_timeout, &options);
            find_server(&resolver, attempts.with_first_attempt_timeout(FIRST_SERVER_TIMEOUT)).await?;
            let inner = Inner {
                _watcher: Watcher::start(resolver.clone()),
                resolver,
                metadata: MetadataCache::default(),
                options,
            };
            Ok(Self { inner: Arc::new(inner) })
        }
        .boxed()
    }

    pub(crate) async fn fetch_servers(&self, deadline: Instant) -> Result<v1::GetServersResponse, ApiError> {
        let resolver = &self.inner.resolver;
        let (servers, answered_by) = call_any_server(
            resolver,
            self.attempts(deadline),
            true,
            v1::GetServersRequest {},
            CallChannel::send,
        )
        .await?;
        resolver.update(&servers, &answered_by);
        Ok(servers)
    }

    pub(crate) fn env(&self) -> &Env {
        &self.inner.options.env
    }

    pub(crate) fn resolver(&self) -> &Resolver {
        &self.inner.resolver
    }

    pub(crate) fn attempt_timeout(&self) -> Duration {
        self.inner.options.attempt_timeout
    }

    pub(crate) fn on_retry(&self) -> &RetryObserver {
        &self.inner.options.on_retry
    }

    pub(crate) fn attempts(&self, deadline: Instant) -> Attempts {
        Attempts::new(deadline, &self.inner.options)
    }

    /// The deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.inner.options.call_timeout
    }

    /// The default picker for reads.
    pub(crate) fn read_picker(&self) -> &Arc<dyn Picker> {
        &self.inner.options.read_picker
    }

    /// The replicas that may serve a read with this consistency.
    pub(crate) fn replica_for(&self, consistency: i32) -> Replica<'_> {
        match consistency == v1::ReadConsistency::Linearizable as i32 {
            true => Replica::Leader,
            false => Replica::Any(&**self.read_picker()),
        }
    }

    /// Sends a request to any server, and retries on others as `docs/errors.md` allows.
    pub(crate) async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, ClientError> {
        self.call_with(self.attempts(self.deadline()), R::IS_IDEMPOTENT, request).await
    }

    /// Like [`Client::call`], with other time limits, or for an RPC of which only some requests are idempotent.
    pub(crate) async fn call_with<R: Rpc>(
        &self,
        attempts: Attempts,
        idempotent: bool,
        request: R,
    ) -> Result<R::Response, ClientError> {
        Ok(call_any_server(&self.inner.resolver, attempts, idempotent, request, CallChannel::send).await?.0)
    }

    /// Sends a request to a replica of a partition. Retries as `docs/errors.md` allows, and follows leader
    /// changes.
    pub(crate) async fn call_partition<R: Rpc>(
        &self,
        target: Target<'_>,
        idempotent: bool,
        mut attempts: Attempts,
        request: R,
    ) -> Result<R::Response, ClientError> {
        loop {
            let error = match self.locate(target, attempts.avoided(), attempts.deadline()).await {
                Err(error) => error,
                Ok(addr) => {
                    let timeout = attempts.next_timeout(idempotent)?;
                    let call = |channel: CallChannel| channel.send(request.clone());
                    match self.attempt(&addr, timeout, call).await {
                        Ok((answer, _)) => return Ok(answer),
                        Err(error) => {
                            attempts.avoid(&addr);
                            self.handle_error(target, error)
                        }
                    }
                }
            };
            if self.can_avoid_tls_failure(target, &error, attempts.avoided()) {
                attempts.retry_temporary(error).await?;
            } else {
                attempts.retry(error, idempotent).await?;
            }
        }
    }

    /// Makes one attempt of a call on a given server, which may not forward it. The call counts as outstanding
    /// until the returned guard is dropped.
    pub(crate) async fn attempt<T, F, Fut>(
        &self,
        addr: &Arc<str>,
        timeout: Duration,
        call: F,
    ) -> Result<(T, OutstandingCall), ApiError>
    where
        F: FnOnce(CallChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let call = |channel: CallChannel| call(channel.without_forwarding());
        attempt_on_server(&self.inner.resolver, addr, timeout, call).await
    }

    /// Like [`Client::attempt`], for a stream of records to a consumer, which `read_ahead` identifies. Each consumer
    /// has connections of its own, because its unread records would delay other calls.
    pub(crate) async fn attempt_read<T, F, Fut>(
        &self,
        addr: &Arc<str>,
        read_ahead: &Arc<ReadAhead>,
        timeout: Duration,
        call: F,
    ) -> Result<(T, OutstandingCall), ApiError>
    where
        F: FnOnce(CallChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let resolver = &self.inner.resolver;
        let (channel, outstanding) = resolver.begin_read(addr, read_ahead)?;
        let call = |channel: CallChannel| call(channel.without_forwarding());
        let answer = attempt_on_channel(channel, resolver, addr, timeout, call).await?;
        Ok((answer, outstanding))
    }

    /// Returns the server to call for a partition, preferably none of `avoided`.
    pub(crate) async fn locate(
        &self,
        target: Target<'_>,
        avoided: &[Arc<str>],
        deadline: Instant,
    ) -> Result<Arc<str>, ApiError> {
        let Target { topic, partition, replica } = target;
        let metadata = self.topic_metadata_for_partition(topic, partition, deadline).await?;
        let Some(placement) = metadata.partitions.get(partition as usize) else {
            return Err(partition_not_found(topic, partition, metadata.partition_count()));
        };
        let resolver = &self.inner.resolver;
        let found = match replica {
            // Without a known leader, ask a replica: it knows the reason, such as a full disk.
            Replica::Leader => resolver.leader_of(placement).or_else(|| {
                self.inner.metadata.mark_stale(topic);
                let servers = resolver.servers_of(placement, avoided);
                servers.followers.into_iter().next().map(|server| server.addr)
            }),
            Replica::Any(picker) => {
                let picked = |servers| picker.pick(&servers).map(|server| server.addr.clone());
                // If the picker rejects all available servers, let it choose among all.
                picked(resolver.servers_of(placement, avoided))
                    .or_else(|| picked(resolver.all_servers_of(placement)))
            }
        };
        found.ok_or_else(|| {
            self.inner.metadata.mark_stale(topic);
            ApiError::new(
                Reason::NoLeader,
                format!("topic {topic} partition {partition} has no available replica; try again later"),
            )
        })
    }

    /// Whether the partition has a replica on a server other than these, as far as is known.
    pub(crate) fn has_other_replica(&self, target: Target<'_>, addrs: &[Arc<str>]) -> bool {
        self.cached_placement(target).is_some_and(|placement| {
            let servers = self.inner.resolver.servers_of(&placement, addrs);
            servers.leader.iter().chain(&servers.followers).any(|server| !addrs.contains(&server.addr))
        })
    }

    /// Whether the error is a failed TLS handshake with one server, and another replica can serve the call.
    pub(crate) fn can_avoid_tls_failure(
        &self,
        target: Target<'_>,
        error: &ApiError,
        avoided: &[Arc<str>],
    ) -> bool {
        error.reason == Reason::TlsFailed
            && matches!(target.replica, Replica::Any(_))
            && self.has_other_replica(target, avoided)
    }

    /// Returns the last known placement of a partition.
    pub(crate) fn cached_placement(&self, target: Target<'_>) -> Option<Placement> {
        let metadata = self.inner.metadata.get_stale(target.topic)?;
        metadata.partitions.get(target.partition as usize).cloned()
    }

    /// Updates the cached metadata from a server's error, and returns the error to report.
    pub(crate) fn handle_error(&self, target: Target<'_>, error: ApiError) -> ApiError {
        let Target { topic, partition, replica } = target;
        match error.reason {
            Reason::NotLeader => {
                self.inner.metadata.update_leader(topic, partition, &error);
                if matches!(replica, Replica::Any(_)) {
                    // The server has no replica of the partition, so the cached placement is out of date.
                    self.inner.metadata.mark_stale(topic);
                }
            }
            Reason::TopicNotFound | Reason::PartitionNotFound => {
                // Another server knew the topic, so this one may lag. If the topic was deleted, the next
                // metadata request reports it.
                self.inner.metadata.mark_stale(topic);
                return ApiError { reason: Reason::NoLeader, ..error };
            }
            Reason::NoLeader => {
                self.inner.metadata.mark_stale(topic);
                // The partition has no leader, or the server that provided the metadata is partitioned from
                // the cluster.
                self.inner.resolver.mark_metadata_source_outdated();
            }
            reason => {
                if matches!(reason, Reason::Deadline | Reason::TlsFailed | Reason::TopicRecreated)
                    || code(reason) == Code::Unavailable
                {
                    self.inner.metadata.mark_stale(topic);
                }
            }
        }
        error
    }

    /// Returns the metadata of a topic, from the cache if possible. `create` creates a missing topic if the
    /// server permits it.
    pub(crate) async fn topic_metadata(
        &self,
        topic: &TopicName,
        create: bool,
    ) -> Result<Arc<TopicMetadata>, ClientError> {
        Ok(self.topic_metadata_until(topic, create, self.deadline()).await?)
    }

    /// Returns the metadata of a topic, and requests them again if the cached ones lack this partition: it may have
    /// been added since then.
    pub(crate) async fn topic_metadata_for_partition(
        &self,
        topic: &TopicName,
        partition: u32,
        deadline: Instant,
    ) -> Result<Arc<TopicMetadata>, ApiError> {
        let metadata = self.topic_metadata_until(topic, false, deadline).await?;
        if partition < metadata.partition_count() {
            return Ok(metadata);
        }
        self.inner.metadata.mark_stale(topic);
        self.topic_metadata_until(topic, false, deadline).await
    }

    /// Like [`Client::topic_metadata`] with a deadline. Concurrent callers share one request, because the tasks of a
    /// thousand partitions may need the metadata at the same time.
    async fn topic_metadata_until(
        &self,
        topic: &TopicName,
        create: bool,
        deadline: Instant,
    ) -> Result<Arc<TopicMetadata>, ApiError> {
        if let Some(metadata) = self.inner.metadata.get(topic) {
            return Ok(metadata);
        }
        let lock = self.inner.metadata.request_lock(topic);
        let Ok(_guard) = timeout_at(deadline, lock.lock()).await else {
            let message = format!("no server has described topic {topic} in time");
            return Err(ApiError::new(Reason::Deadline, message));
        };
        match self.inner.metadata.get(topic) {
            Some(metadata) => Ok(metadata),
            None => self.fetch_topic(topic, create, deadline).await,
        }
    }

    fn fetch_topic<'a>(
        &'a self,
        topic: &'a TopicName,
        create: bool,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Arc<TopicMetadata>, ApiError>> {
        async move {
            let resolver = &self.inner.resolver;
            let request = v1::DescribeTopicRequest { name: topic.to_string(), create_missing: create };
            // Only the placement is needed, not the offsets that other nodes would have to report.
            let call = |channel: CallChannel, request: v1::DescribeTopicRequest| {
                channel.without_forwarding().send(request)
            };
            let (answer, answered_by) =
                call_any_server(resolver, self.attempts(deadline), true, request, call).await?;
            let metadata = self.inner.metadata.insert(topic, &answer.topic.unwrap_or_default());
            if metadata.lacks_leader() {
                resolver.mark_outdated(&answered_by);
            }
            if !resolver.is_watched() || !resolver.are_known(metadata.servers()) {
                self.fetch_servers(deadline).await?;
            }
            Ok(metadata)
        }
        .boxed()
    }

    /// Asks another server for the leaders of a topic, and updates the cache if it knows newer ones. For callers that
    /// wait for an overdue answer of the server at `silent`: a paused server neither answers nor closes its
    /// connections. Does nothing if another caller has just asked, because the answer has the leaders of all
    /// partitions.
    pub(crate) async fn check_leaders(&self, topic: &TopicName, silent: &Arc<str>) {
        let resolver = &self.inner.resolver;
        let Some(other) = resolver.another_member(silent) else { return };
        if !self.inner.metadata.begin_leader_check(topic) {
            return;
        }
        let request = v1::DescribeTopicRequest { name: topic.to_string(), create_missing: false };
        // With forwarding, the answer would wait for reports of all servers, and thus for the one that is paused.
        let call = |channel: CallChannel| channel.without_forwarding().send(request);
        let answer = attempt_on_server(resolver, &other, LEADER_CHECK_TIMEOUT, call).await;
        if let Ok((v1::DescribeTopicResponse { topic: Some(described), .. }, _)) = answer
            && self.inner.metadata.update_newer(topic, &described)
        {
            resolver.mark_outdated(silent);
        }
    }

    /// Whether another server than the one at `addr` has become the leader of a partition since its placement was
    /// `before`, as far as is known.
    pub(crate) fn has_new_leader(&self, target: Target<'_>, before: &Placement, addr: &Arc<str>) -> bool {
        let placement = self.cached_placement(target).filter(|placement| placement.is_newer_than(before));
        let leader = placement.and_then(|placement| self.inner.resolver.leader_of(&placement));
        leader.is_some_and(|leader| leader != *addr)
    }

    /// Returns the last known metadata of a topic, and whether it needs a refresh.
    pub(crate) fn last_topic_metadata(&self, topic: &TopicName) -> Option<(Arc<TopicMetadata>, bool)> {
        match self.inner.metadata.get(topic) {
            Some(metadata) => Some((metadata, false)),
            None => Some((self.inner.metadata.get_stale(topic)?, true)),
        }
    }

    pub(crate) fn mark_topic_stale(&self, topic: &TopicName) {
        self.inner.metadata.mark_stale(topic);
    }
}

/// Finds a server that answers. A server without a cluster counts, since it may be about to be initialized.
async fn find_server(resolver: &Resolver, attempts: Attempts) -> Result<(), ApiError> {
    let call = |channel: CallChannel, request: v1::GetServersRequest| async move {
        match channel.send(request).await {
            Err(status) if from_status(&status).reason == Reason::NotInitialized => {
                Ok(Response::new(v1::GetServersResponse::default()))
            }
            answer => answer,
        }
    };
    let (servers, answered_by) =
        call_any_server(resolver, attempts.read_only(), true, v1::GetServersRequest {}, call).await?;
    resolver.update(&servers, &answered_by);
    Ok(())
}

/// Sends a request to any server, and retries on others as `docs/errors.md` allows. Also returns the address of
/// the server that answered.
pub(crate) async fn call_any_server<R, T, F, Fut>(
    resolver: &Resolver,
    mut attempts: Attempts,
    idempotent: bool,
    request: R,
    call: F,
) -> Result<(T, Arc<str>), ApiError>
where
    R: Clone,
    F: Fn(CallChannel, R) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    // The leader that the last error has named.
    let mut leader: Option<Arc<str>> = None;
    loop {
        let addr = match leader.take() {
            Some(leader) => leader,
            None => resolver.any_server().await,
        };
        let timeout = attempts.next_timeout(idempotent)?;
        // The client follows a seed to its new cluster.
        let is_seed = resolver.is_seed(&addr);
        let call = |channel: CallChannel| {
            let channel = if is_seed { channel.for_any_cluster() } else { channel };
            call(channel, request.clone())
        };
        let error = match attempt_on_server(resolver, &addr, timeout, call).await {
            Ok((answer, _)) => {
                resolver.continue_with(&addr);
                return Ok((answer, addr));
            }
            Err(error) => error,
        };
        leader = leader_in(&error);
        // Other servers would return the same error, unless it is specific to this one.
        let mut has_untried_server = false;
        if leader.is_none() && is_server_specific(&error) {
            has_untried_server = resolver.switch_from(&addr);
        }
        // The server has not executed the call, and will not soon.
        let needs_other_server =
            matches!(error.reason, Reason::Unreachable | Reason::TlsFailed | Reason::WrongCluster);
        if needs_other_server && has_untried_server {
            attempts.retry_now(error)?;
        } else {
            attempts.retry(error, idempotent).await?;
        }
    }
}

/// Makes one attempt of a call on a given server, which may forward it. The call counts as outstanding until the
/// returned guard is dropped.
async fn attempt_on_server<T, F, Fut>(
    resolver: &Resolver,
    addr: &Arc<str>,
    timeout: Duration,
    call: F,
) -> Result<(T, OutstandingCall), ApiError>
where
    F: FnOnce(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let (channel, outstanding) = resolver.begin_call(addr)?;
    let answer = attempt_on_channel(channel, resolver, addr, timeout, call).await?;
    Ok((answer, outstanding))
}

/// Makes an attempt on a channel to the server at `addr`, and records the result.
async fn attempt_on_channel<T, F, Fut>(
    channel: Channel,
    resolver: &Resolver,
    addr: &Arc<str>,
    timeout: Duration,
    call: F,
) -> Result<T, ApiError>
where
    F: FnOnce(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let channel = CallChannel::new(channel, resolver.cluster_id(), resolver.spans(), resolver.options());
    let answer = match tokio::time::timeout(timeout, call(channel)).await {
        Ok(answer) => answer.map_err(|status| resolver.call_error(addr, &status)),
        Err(_) => Err(ApiError::new(
            Reason::Deadline,
            format!("{addr} did not answer within {:?}", rounded(timeout)),
        )),
    };
    resolver.record_result(addr, answer.as_ref().err());
    Ok(answer?.into_inner())
}

/// Rounds a duration for messages: the rest of a timeout has meaningless nanoseconds.
fn rounded(duration: Duration) -> Duration {
    let unit_ms = if duration < Duration::from_secs(1) { 1 } else { 100 };
    let ms = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).saturating_add(unit_ms * 500) / 1000;
    Duration::from_millis(ms / unit_ms * unit_ms)
}

/// A client for the streams of `varve.v1.LogService`, with this client's message limits.
pub(crate) fn log_service(channel: CallChannel) -> LogServiceClient<CallChannel> {
    LogServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn partition_not_found(topic: &TopicName, partition: u32, partitions: u32) -> ApiError {
    let message = match partitions.checked_sub(1) {
        Some(last) => format!("topic {topic} has no partition {partition}, only 0 to {last}"),
        None => format!("topic {topic} has no partitions"),
    };
    ApiError::new(Reason::PartitionNotFound, message)
        .with(meta::TOPIC, topic)
        .with(meta::PARTITION, partition)
        .with(meta::PARTITIONS, partitions)
}

/// The address of the leader that a `NOT_LEADER` error names.
fn leader_in(error: &ApiError) -> Option<Arc<str>> {
    error.get(meta::LEADER_ADDR).filter(|_| error.reason == Reason::NotLeader).map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_has_not_failed_if_no_time_was_left_to_call_it() {
        let options = Client::builder();
        let address = "127.0.0.1:1,127.0.0.1:2".parse().expect("a valid address");
        let resolver = Resolver::new(&address, options.clone());
        let server = resolver.any_server().await;
        let attempts = Attempts::new(Instant::now(), &options);
        let call = |_: CallChannel, (): ()| std::future::pending::<Result<Response<()>, Status>>();
        let result = call_any_server(&resolver, attempts, true, (), call).await;
        assert_eq!(result.expect_err("no time is left").reason, Reason::Deadline);
        assert_eq!(resolver.any_server().await, server, "the client continues to use it");
    }

    /// The call may be a change that has happened.
    #[tokio::test(start_paused = true)]
    async fn timeouts_do_not_suggest_to_try_again() {
        let options = Client::builder();
        let address = "127.0.0.1:1".parse().expect("a valid address");
        let resolver = Resolver::new(&address, options.clone());
        let attempts = Attempts::new(Instant::now() + Duration::from_secs(1), &options);
        let call = |_: CallChannel, (): ()| std::future::pending::<Result<Response<()>, Status>>();
        let error = call_any_server(&resolver, attempts, false, (), call).await.expect_err("no answer");
        assert!(error.may_have_happened(), "{error}");
        assert!(error.message.contains("did not answer") && !error.message.contains("try again"), "{error}");
    }

    #[test]
    fn durations_in_messages_are_short() {
        for (micros, text) in [(4_999_995, "5s"), (1_234_567, "1.2s"), (299_999, "300ms"), (1_700, "2ms")] {
            assert_eq!(format!("{:?}", rounded(Duration::from_micros(micros))), text);
        }
    }
}
