//! Calls for topics, users and servers, and single produce and consume requests. Each method makes one call, with
//! retries as `docs/errors.md` allows.

use std::time::Duration;

use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::ServiceExt;
use varve_api::limits::CONSUME_WAIT_MS_MAX;
use varve_api::status::{from_status, to_status};
use varve_api::time::timestamp_from_ms;
use varve_api::v1;
use varve_api::v1::debug_service_client::DebugServiceClient;
use varve_api::v1::read_from::Start;
use varve_types::{ApiError, NodeId, Offset, Reason, TopicName, partition_of_key};

use crate::call_channel::CallChannel;
use crate::client::{Replica, Target, call_any_server, cluster_service, debug_service, log_service};
use crate::resolver::Resolver;
use crate::retry::Attempts;
use crate::{Client, ClientBuilder, ClientError, ClusterAddress, ReadFrom};

/// Limit of pages that [`Client::list_topics`] requests.
const TOPIC_PAGES_MAX: usize = 1000;

/// Longest time that a server needs before the controller continues with it alone.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

impl Client {
    /// Creates a topic.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_REQUEST`, or as for any call. If the answer was lost,
    /// the topic may exist: see [`ClientError::may_have_happened`].
    pub async fn create_topic(&self, request: v1::CreateTopicRequest) -> Result<v1::Topic, ClientError> {
        let topic = TopicName::new(&request.name)?;
        self.mark_topic_stale(&topic);
        let call = self.call_any(false, request, |channel, request| async move {
            cluster_service(channel).create_topic(request).await
        });
        Ok(call.await?.topic.unwrap_or_default())
    }

    /// Lists the topics, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_topics(&self) -> Result<Vec<v1::TopicSummary>, ClientError> {
        let mut topics = Vec::new();
        let mut request = v1::ListTopicsRequest::default();
        for _ in 0..TOPIC_PAGES_MAX {
            let call = self.call_any(true, request.clone(), |channel, request| async move {
                cluster_service(channel).list_topics(request).await
            });
            let page = call.await?;
            topics.extend(page.topics);
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        Ok(topics)
    }

    /// Describes a topic. Offsets and sizes come from the leaders of the partitions, if they answer.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or as for any call.
    pub async fn describe_topic(&self, topic: &str) -> Result<v1::Topic, ClientError> {
        let name = TopicName::new(topic)?.to_string();
        let request = v1::DescribeTopicRequest { name, create_missing: false };
        let call = self.call_any(true, request, |channel, request| async move {
            cluster_service(channel).describe_topic(request).await
        });
        Ok(call.await?.topic.unwrap_or_default())
    }

    /// Whether a topic exists. If it does, a producer or consumer that is built next need not ask for it again.
    ///
    /// # Errors
    /// `INVALID_TOPIC_NAME`, or as for any call.
    pub async fn topic_exists(&self, topic: &str) -> Result<bool, ClientError> {
        match self.topic_metadata(&TopicName::new(topic)?, false).await {
            Ok(_) => Ok(true),
            Err(error) if error.reason() == Some(Reason::TopicNotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Changes the settings or the number of replicas of a topic, or adds partitions. Does not wait until replicas are
    /// added or removed.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `INVALID_REQUEST`, or as for any call.
    pub async fn alter_topic(&self, request: v1::AlterTopicRequest) -> Result<v1::Topic, ClientError> {
        let topic = TopicName::new(&request.name)?;
        let call = self.call_any(true, request, |channel, request| async move {
            cluster_service(channel).alter_topic(request).await
        });
        let altered = call.await?;
        self.mark_topic_stale(&topic);
        Ok(altered.topic.unwrap_or_default())
    }

    /// Deletes a topic with all its records. This cannot be undone.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or as for any call. If the answer was lost, the topic may be deleted: see
    /// [`ClientError::may_have_happened`].
    pub async fn delete_topic(&self, topic: &str) -> Result<(), ClientError> {
        let topic = TopicName::new(topic)?;
        self.mark_topic_stale(&topic);
        let request = v1::DeleteTopicRequest { name: topic.to_string() };
        let call = self.call_any(false, request, |channel, request| async move {
            cluster_service(channel).delete_topic(request).await
        });
        call.await?;
        Ok(())
    }

    /// Deletes the records of a partition before an offset, and returns the new log start offset. This cannot
    /// be undone.
    ///
    /// # Errors
    /// `OFFSET_BEYOND_TAIL`, `PARTITION_NOT_FOUND`, `TOPIC_NOT_FOUND`, or as for any call.
    pub async fn trim_topic(
        &self,
        topic: &str,
        partition: u32,
        before_offset: u64,
    ) -> Result<u64, ClientError> {
        let topic = TopicName::new(topic)?;
        let request = v1::TrimTopicRequest { topic: topic.to_string(), partition, before_offset };
        let target = Target { topic: &topic, partition, replica: Replica::Leader };
        let attempts = self.attempts(self.deadline());
        let call = self.call_partition(target, true, attempts, request, |channel, request| async move {
            cluster_service(channel).trim_topic(request).await
        });
        Ok(call.await?.log_start_offset)
    }

    /// Creates a user with a password, for Kafka clients that have no certificate. `replace` changes the password
    /// of an existing user. The password is sent to the server, which requires TLS.
    ///
    /// # Errors
    /// `USER_EXISTS`, `INVALID_REQUEST`, `CHANGE_REFUSED` if the server does not use TLS, or as for any call. If the
    /// answer was lost, the user may exist: see [`ClientError::may_have_happened`].
    pub async fn create_user(&self, name: &str, password: &str, replace: bool) -> Result<(), ClientError> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = v1::CreateUserRequest { name, password, replace };
        let call = self.call_any(replace, request, |channel, request| async move {
            cluster_service(channel).create_user(request).await
        });
        call.await.map(drop)
    }

    /// The users with passwords, sorted by name.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if the server does not use TLS, or as for any call.
    pub async fn list_users(&self) -> Result<Vec<v1::User>, ClientError> {
        let call = self.call_any(true, v1::ListUsersRequest {}, |channel, request| async move {
            cluster_service(channel).list_users(request).await
        });
        Ok(call.await?.users)
    }

    /// Deletes a user. Its open connections continue until they have to authenticate again.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, or as for any call. If the answer was lost, the user may be deleted: see
    /// [`ClientError::may_have_happened`].
    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        let request = v1::DeleteUserRequest { name: name.to_owned() };
        let call = self.call_any(false, request, |channel, request| async move {
            cluster_service(channel).delete_user(request).await
        });
        call.await.map(drop)
    }

    /// Returns what the policy allows a subject to do with an object: a topic, `group:NAME`, or `*` for the cluster.
    /// An empty subject is this client.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for another subject without permission to administer the cluster, or as for any call.
    pub async fn check_access(
        &self,
        subject: &str,
        object: &str,
    ) -> Result<v1::CheckAccessResponse, ClientError> {
        let request = v1::CheckAccessRequest { subject: subject.to_owned(), object: object.to_owned() };
        self.call_any(true, request, |channel, request| async move {
            cluster_service(channel).check_access(request).await
        })
        .await
    }

    /// Returns the log start offset and the high watermark of a partition.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn get_tail(
        &self,
        topic: &str,
        partition: u32,
        consistency: v1::ReadConsistency,
    ) -> Result<v1::GetTailResponse, ClientError> {
        self.get_tail_until(topic, partition, consistency, self.deadline()).await
    }

    /// Like [`Client::get_tail`], with a deadline.
    pub(crate) async fn get_tail_until(
        &self,
        topic: &str,
        partition: u32,
        consistency: v1::ReadConsistency,
        deadline: Instant,
    ) -> Result<v1::GetTailResponse, ClientError> {
        let topic = TopicName::new(topic)?;
        let consistency = consistency as i32;
        let request = v1::GetTailRequest { topic: topic.to_string(), partition, consistency };
        let target = Target { topic: &topic, partition, replica: self.replica_for(consistency) };
        let attempts = self.attempts(deadline).read_only();
        self.call_partition(target, true, attempts, request, |channel, request| async move {
            log_service(channel).get_tail(request).await
        })
        .await
    }

    /// Allocates an id for an idempotent producer. [`Client::producer`] does this itself.
    ///
    /// # Errors
    /// As for any call.
    pub async fn init_producer(&self, name: &str) -> Result<v1::InitProducerResponse, ClientError> {
        self.init_producer_until(name, self.deadline()).await
    }

    /// Like [`Client::init_producer`], with a deadline.
    pub(crate) async fn init_producer_until(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<v1::InitProducerResponse, ClientError> {
        let request = v1::InitProducerRequest { name: name.into(), ..Default::default() };
        self.call_any_with(self.attempts(deadline), true, request, |channel, request| async move {
            log_service(channel).init_producer(request).await
        })
        .await
    }

    /// Appends one batch, as given in the request: for conditional appends and tools. [`Client::producer`]
    /// adds batching, pipelining and idempotence.
    ///
    /// If it is unknown whether the batch was appended, only a request of an idempotent producer is retried.
    ///
    /// # Errors
    /// Those of `LogService.Produce`.
    pub async fn produce(&self, request: v1::ProduceRequest) -> Result<v1::ProduceResponse, ClientError> {
        let topic = TopicName::new(&request.topic)?;
        let idempotent = request.producer.is_some();
        let metadata = self.topic_metadata(&topic, true).await?;
        let partition = self.partition_for(&request, metadata.partition_count());
        let request = v1::ProduceRequest { partition, ..request };
        let target = Target { topic: &topic, partition: partition.unwrap_or(0), replica: Replica::Leader };
        let attempts = self.attempts(self.deadline());
        self.call_partition(target, idempotent, attempts, request, |channel, request| async move {
            log_service(channel).produce(request).await
        })
        .await
    }

    /// Returns the partition of a request. If it names none, chooses one as the server would, so that the
    /// call can go to the leader.
    fn partition_for(&self, request: &v1::ProduceRequest, partitions: u32) -> Option<u32> {
        if request.partition.is_some() || partitions == 0 {
            return request.partition;
        }
        match &request.records.first()?.key {
            Some(key) => Some(partition_of_key(key, partitions)),
            None => u32::try_from(self.env().entropy.below(u64::from(partitions))).ok(),
        }
    }

    /// Makes one read of a partition, as given in the request: for tools. [`Client::consumer`] reads
    /// continuously.
    ///
    /// # Errors
    /// Those of `LogService.Consume`.
    pub async fn consume(&self, request: v1::ConsumeRequest) -> Result<v1::ConsumeResponse, ClientError> {
        let topic = TopicName::new(&request.topic)?;
        let wait = request.max_wait.as_ref().and_then(varve_api::time::duration_from_proto);
        // The server limits the wait as well.
        let wait = wait.unwrap_or(Duration::ZERO).min(Duration::from_millis(CONSUME_WAIT_MS_MAX));
        let attempts = self.attempts(self.deadline()).with_server_wait(wait).read_only();
        let replica = self.replica_for(request.consistency);
        let target = Target { topic: &topic, partition: request.partition, replica };
        self.call_partition(target, true, attempts, request, |channel, request| async move {
            log_service(channel).consume(request).await
        })
        .await
    }

    /// Returns the offset at which a read from this position starts. An offset outside of the log is moved to the
    /// nearest valid one.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn find_offset(
        &self,
        topic: &str,
        partition: u32,
        from: ReadFrom,
    ) -> Result<Offset, ClientError> {
        let start = match from {
            ReadFrom::Start => None,
            ReadFrom::End => Some(Start::TailOffset(0)),
            ReadFrom::Last(records) => Some(Start::TailOffset(records)),
            ReadFrom::Offset(offset) => Some(Start::Offset(offset.get())),
            ReadFrom::Time(time) => Some(Start::Time(timestamp_from_ms(time.get()))),
        };
        let request = v1::ConsumeRequest {
            topic: topic.to_owned(),
            partition,
            from: Some(v1::ReadFrom { start, clamp: true }),
            // Only the position is needed.
            bounds: Some(v1::ReadBounds { max_records: Some(0), ..v1::ReadBounds::default() }),
            consistency: v1::ReadConsistency::Linearizable as i32,
            ..v1::ConsumeRequest::default()
        };
        Ok(Offset::new(self.consume(request).await?.next_offset))
    }
}

impl ClientBuilder {
    /// Checks the health of a service on a server in `address`: "" for liveness, "varve.v1.LogService" for readiness. A
    /// server also answers this call while it starts, when [`ClientBuilder::connect`] waits for it.
    ///
    /// # Errors
    /// If the address is invalid, or no server answers within the call timeout.
    pub async fn check_health(self, address: &str, service: &str) -> Result<bool, ClientError> {
        let address: ClusterAddress = address.parse()?;
        let attempts = Attempts::new(Instant::now() + self.call_timeout, &self).read_only();
        let resolver = Resolver::new(&address, self);
        let request = HealthCheckRequest { service: service.into() };
        let (response, _) = call_any_server(&resolver, attempts, true, request, check_service).await?;
        Ok(response.status() == ServingStatus::Serving)
    }

    /// Lets the controller continue with a single server, the one that answers this call. Most voters of the controller
    /// must be lost for good, and `lost` names the lost servers. Changes that only these have are lost.
    ///
    /// This takes half a minute. Then the server exits, and has to start again. Without `accept_data_loss`, this only
    /// checks whether the controller can continue now. A server also answers this call while it starts, unlike
    /// [`ClientBuilder::connect`], which waits until it has started.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` with the reasons, or as for any call.
    pub async fn recover_controller(
        self,
        address: &str,
        lost: &[NodeId],
        accept_data_loss: bool,
    ) -> Result<(), ClientError> {
        let address: ClusterAddress = address.parse()?;
        let attempts = Attempts::new(Instant::now() + self.call_timeout, &self);
        let attempts = match accept_data_loss {
            true => attempts.with_server_wait(RECOVERY_TIME_MAX),
            false => attempts.read_only(),
        };
        let resolver = Resolver::new(&address, self);
        let lost = lost.iter().map(|server| server.get()).collect();
        let request = v1::RecoverControllerRequest { lost, accept_data_loss };
        let call = |channel, request: v1::RecoverControllerRequest| async move {
            cluster_service(channel).recover_controller(request).await
        };
        call_any_server(&resolver, attempts, !accept_data_loss, request, call).await?;
        Ok(())
    }
}

/// Sends a health check. While a server completes its last requests before it stops, it no longer reports the health of
/// its services, and refuses all requests on new connections. Both mean that it is not serving.
async fn check_service(
    channel: CallChannel,
    request: HealthCheckRequest,
) -> Result<Response<HealthCheckResponse>, Status> {
    match HealthClient::new(channel).check(request).await {
        Err(status)
            if status.code() == Code::NotFound || from_status(&status).reason == Reason::ShuttingDown =>
        {
            Ok(Response::new(HealthCheckResponse { status: ServingStatus::NotServing as i32 }))
        }
        answer => answer,
    }
}

impl Client {
    /// Returns the cluster's health as seen by the server that answers.
    ///
    /// # Errors
    /// `NOT_INITIALIZED` if the server does not belong to a cluster yet; otherwise as for any call.
    pub async fn cluster_health(&self) -> Result<v1::GetClusterHealthResponse, ClientError> {
        self.call_any(true, v1::GetClusterHealthRequest {}, |channel, request| async move {
            cluster_service(channel).get_cluster_health(request).await
        })
        .await
    }

    /// Initializes a new cluster on a server that belongs to none, and returns the cluster's id. Servers that
    /// it finds by gossip join it. Connect with the address of one server only, since that server is
    /// initialized.
    ///
    /// # Errors
    /// `CLUSTER_EXISTS`, or as for any call. If the answer was lost, the cluster may exist: see
    /// [`ClientError::may_have_happened`].
    pub async fn init_cluster(&self) -> Result<String, ClientError> {
        let call = self.call_any(false, v1::InitClusterRequest {}, |channel, request| async move {
            cluster_service(channel).init_cluster(request).await
        });
        Ok(call.await?.cluster_id)
    }

    /// Transfers the leadership of a partition to the replica on `to`, which also becomes the preferred leader, or to any
    /// replica that is up to date. Waits for the new leader and returns it.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server has no such
    /// replica or it lags too far behind, or as for any call.
    pub async fn transfer_leadership(
        &self,
        topic: &str,
        partition: u32,
        to: Option<NodeId>,
    ) -> Result<NodeId, ClientError> {
        let topic = TopicName::new(topic)?;
        let request = v1::TransferLeadershipRequest {
            topic: topic.to_string(),
            partition,
            to: to.map(NodeId::get),
            ..Default::default()
        };
        // Idempotent only if the new leader is given.
        let transferred = self.transfer(to.is_some(), request).await;
        self.mark_topic_stale(&topic);
        transferred
    }

    /// Lets a partition that has lost the majority of its replicas for good continue with one of them alone: that on
    /// `to`, or the newest intact one. Records that only other replicas have are lost. If no replica is intact and
    /// `recreate` is set, the partition starts again without records. Waits for the new leader and returns it.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the partition has a leader,
    /// the other replicas may still have a majority, or no replica is suitable, or as for any call.
    pub async fn recover_partition(
        &self,
        topic: &str,
        partition: u32,
        to: Option<NodeId>,
        recreate: bool,
    ) -> Result<NodeId, ClientError> {
        let topic = TopicName::new(topic)?;
        let request = v1::TransferLeadershipRequest {
            topic: topic.to_string(),
            partition,
            to: to.map(NodeId::get),
            accept_data_loss: true,
            recreate,
        };
        let recovered = self.transfer(true, request).await;
        self.mark_topic_stale(&topic);
        recovered
    }

    /// Transfers the leadership of the controller to `to`, or to any voter that is up to date. Waits for the
    /// new leader and returns it.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server is not a voter of the controller, or as for any call.
    pub async fn transfer_controller(&self, to: Option<NodeId>) -> Result<NodeId, ClientError> {
        let request = v1::TransferLeadershipRequest { to: to.map(NodeId::get), ..Default::default() };
        self.transfer(to.is_some(), request).await
    }

    async fn transfer(
        &self,
        is_idempotent: bool,
        request: v1::TransferLeadershipRequest,
    ) -> Result<NodeId, ClientError> {
        let call = self.call_any(is_idempotent, request, |channel, request| async move {
            cluster_service(channel).transfer_leadership(request).await
        });
        Ok(NodeId::new(call.await?.leader))
    }

    /// Starts moving all replicas off a server, so that it can be removed; `cancel` stops this. The cluster
    /// continues in the background, and [`Client::servers`] reports the progress. Idempotent.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the remaining servers cannot hold the replicas, or as for any
    /// call.
    pub async fn decommission(&self, server: NodeId, cancel: bool) -> Result<v1::Server, ClientError> {
        let request = v1::DecommissionServerRequest { id: server.get(), cancel };
        let call = self.call_any(true, request, |channel, request| async move {
            cluster_service(channel).decommission_server(request).await
        });
        Ok(call.await?.server.unwrap_or_default())
    }

    /// Lets a server join again that was decommissioned or declared lost. A cluster with certificates rejects its name
    /// until then.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND` if the server was not removed or is already readmitted, or as for any call.
    pub async fn readmit(&self, name: &str) -> Result<(), ClientError> {
        let request = v1::ReadmitServerRequest { name: name.to_owned() };
        let call = self.call_any(false, request, |channel, request| async move {
            cluster_service(channel).readmit_server(request).await
        });
        call.await?;
        Ok(())
    }

    /// Starts the maintenance of a server, which ends by itself after this time; 0 ends it now. Until then, other
    /// servers lead, and the replicas of the server are not replaced while it is down. Idempotent.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server is lost, or as for any call.
    pub async fn maintain(&self, server: NodeId, time: Duration) -> Result<(), ClientError> {
        let duration_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let request = v1::MaintainServerRequest { id: server.get(), duration_ms };
        let call = self.call_any(true, request, |channel, request| async move {
            cluster_service(channel).maintain_server(request).await
        });
        call.await?;
        Ok(())
    }
}

type DebugClient = DebugServiceClient<CallChannel>;

/// Time limit of a call to the debug service. A CPU profile takes its duration in addition.
const DEBUG_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit of collected bytes from one server. The rest is dropped.
const COLLECTED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit of the metrics of one server, in bytes.
const METRICS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A file collected from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectedFile {
    /// Its name.
    pub name: String,
    /// Its content.
    pub data: Vec<u8>,
}

impl Client {
    /// Reads the metrics of the server at `addr` (HOST:PORT), in Prometheus' text format. `docs/metrics.md` lists them.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, `UNIMPLEMENTED` if the server collects no metrics, or as for any call. The call is not
    /// retried.
    pub async fn metrics(&self, addr: &str) -> Result<String, ClientError> {
        let addr = self.resolver().connected_addr(addr);
        Ok(self.attempt(&addr, self.attempt_timeout(), read_metrics).await?.0)
    }

    /// Returns the activity of the server at `addr` (HOST:PORT) in the last hour, with the lag of a consumer group
    /// unless `group` is empty.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn history(&self, addr: &str, group: &str) -> Result<v1::GetHistoryResponse, ClientError> {
        let request = v1::GetHistoryRequest { group: group.to_owned() };
        let call = |mut debug: DebugClient| async move { debug.get_history(request).await };
        self.debug_call(addr, self.attempt_timeout(), call).await
    }

    /// Changes the log filter of the server at `addr` (HOST:PORT) until it restarts. An empty filter changes
    /// nothing.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the filter is invalid, `PERMISSION_DENIED`, or as for any call. The call is not
    /// retried.
    pub async fn set_log_filter(
        &self,
        addr: &str,
        filter: &str,
    ) -> Result<v1::SetLogFilterResponse, ClientError> {
        let request = v1::SetLogFilterRequest { filter: filter.to_owned() };
        let call = |mut debug: DebugClient| async move { debug.set_log_filter(request).await };
        self.debug_call(addr, DEBUG_TIMEOUT, call).await
    }

    /// Collects diagnostic files from the server at `addr` (HOST:PORT).
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn collect(&self, addr: &str) -> Result<Vec<CollectedFile>, ClientError> {
        let collect = |mut debug: DebugClient| async move {
            let mut parts = debug.collect(v1::CollectRequest {}).await?.into_inner();
            let mut files = Vec::<CollectedFile>::new();
            let mut bytes = 0;
            while let Some(part) = parts.message().await? {
                bytes += part.data.len();
                if bytes > COLLECTED_BYTES_MAX {
                    break;
                }
                match files.last_mut().filter(|file| file.name == part.name) {
                    Some(file) => file.data.extend_from_slice(&part.data),
                    None => files.push(CollectedFile { name: part.name, data: part.data.to_vec() }),
                }
            }
            Ok(Response::new(files))
        };
        self.debug_call(addr, DEBUG_TIMEOUT, collect).await
    }

    /// Takes a CPU profile of the server at `addr` (HOST:PORT), as folded stacks.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, `OVERLOADED` if another profile is being taken, `UNIMPLEMENTED` if the server was built
    /// without CPU profiles, `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn profile(&self, addr: &str, seconds: u32, frequency: u32) -> Result<String, ClientError> {
        let timeout = DEBUG_TIMEOUT + Duration::from_secs(seconds.into());
        let request = v1::ProfileRequest { seconds, frequency };
        let call = |mut debug: DebugClient| async move { debug.profile(request).await };
        Ok(self.debug_call(addr, timeout, call).await?.folded)
    }

    /// Returns the stages of a trace on the server at `addr` (HOST:PORT), with their durations. `trace_id` has 32
    /// hexadecimal digits, and comes from the `traceparent` of the produced batches.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn trace(&self, addr: &str, trace_id: &str) -> Result<Vec<v1::TraceStage>, ClientError> {
        let request = v1::GetTraceRequest { trace_id: trace_id.to_owned() };
        let call = |mut debug: DebugClient| async move { debug.get_trace(request).await };
        Ok(self.debug_call(addr, self.attempt_timeout(), call).await?.stages)
    }

    async fn debug_call<T, F, Fut>(&self, addr: &str, timeout: Duration, call: F) -> Result<T, ClientError>
    where
        F: FnOnce(DebugClient) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let addr = self.resolver().connected_addr(addr);
        let call = |channel| call(debug_service(channel));
        Ok(self.attempt(&addr, timeout, call).await?.0)
    }
}

/// Requests `/metrics`, which a server answers on its connections for gRPC too.
async fn read_metrics(channel: CallChannel) -> Result<Response<String>, Status> {
    let mut request = http::Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/metrics");
    let answer = channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), METRICS_BYTES_MAX).collect().await;
    let text = String::from_utf8_lossy(&body.map_err(Status::from_error)?.to_bytes()).into_owned();
    let reason = match status {
        StatusCode::OK => return Ok(Response::new(text)),
        StatusCode::FORBIDDEN => Reason::PermissionDenied,
        StatusCode::UNAUTHORIZED => Reason::Unauthenticated,
        StatusCode::NOT_FOUND => Reason::Unimplemented,
        StatusCode::MISDIRECTED_REQUEST => Reason::WrongCluster,
        StatusCode::SERVICE_UNAVAILABLE => Reason::Overloaded,
        _ => Reason::Internal,
    };
    Err(to_status(ApiError::new(reason, text.trim_end())))
}
