//! [`Requests::call`], which sends any request, and methods for frequent calls and for those with additional logic.

use std::time::Duration;

use varve_api::limits::CONSUME_WAIT_MS_MAX;
use varve_api::{Rpc, v1};
use varve_types::{TopicName, partition_of_key};

use super::Requests;
use crate::ClientError;
use crate::client::{Replica, Target};

/// Limit of pages that [`Requests::list_topics`] requests.
const TOPIC_PAGES_MAX: usize = 1000;

impl Requests<'_> {
    /// Sends a request to any server, and retries as `docs/errors.md` allows. If the answer is lost, the request is
    /// only sent again if its RPC is idempotent ([`Rpc::IS_IDEMPOTENT`]).
    ///
    /// # Errors
    /// Those that the proto lists for the RPC, or as for any call.
    pub async fn call<R: Rpc>(self, request: R) -> Result<R::Response, ClientError> {
        self.client.call(request).await
    }

    /// Creates a topic.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_REQUEST`, or as for any call. If the answer was lost,
    /// the topic may exist: see [`ClientError::may_have_happened`].
    pub async fn create_topic(self, request: v1::CreateTopicRequest) -> Result<v1::Topic, ClientError> {
        let topic = TopicName::new(&request.name)?;
        self.client.mark_topic_stale(&topic);
        Ok(self.client.call(request).await?.topic.unwrap_or_default())
    }

    /// Lists the topics, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_topics(self) -> Result<Vec<v1::TopicSummary>, ClientError> {
        let mut topics = Vec::new();
        let mut request = v1::ListTopicsRequest::default();
        for _ in 0..TOPIC_PAGES_MAX {
            let page = self.client.call(request.clone()).await?;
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
    pub async fn describe_topic(self, topic: &str) -> Result<v1::Topic, ClientError> {
        let name = TopicName::new(topic)?.to_string();
        let request = v1::DescribeTopicRequest { name, create_missing: false };
        Ok(self.client.call(request).await?.topic.unwrap_or_default())
    }

    /// Changes the settings or the number of replicas of a topic, or adds partitions. Does not wait until replicas are
    /// added or removed.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `INVALID_REQUEST`, or as for any call.
    pub async fn alter_topic(self, request: v1::AlterTopicRequest) -> Result<v1::Topic, ClientError> {
        let topic = TopicName::new(&request.name)?;
        let altered = self.client.call(request).await?;
        self.client.mark_topic_stale(&topic);
        Ok(altered.topic.unwrap_or_default())
    }

    /// Returns what the policy allows a subject to do with an object: a topic, `group:NAME`, or `*` for the cluster.
    /// An empty subject is this client.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for another subject without permission to administer the cluster, or as for any call.
    pub async fn check_access(
        self,
        subject: &str,
        object: &str,
    ) -> Result<v1::CheckAccessResponse, ClientError> {
        let request = v1::CheckAccessRequest { subject: subject.to_owned(), object: object.to_owned() };
        self.client.call(request).await
    }

    /// Returns the log start offset and the high watermark of a partition.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn get_tail(
        self,
        topic: &str,
        partition: u32,
        consistency: v1::ReadConsistency,
    ) -> Result<v1::GetTailResponse, ClientError> {
        self.client.get_tail_until(topic, partition, consistency, self.client.deadline()).await
    }

    /// Appends one batch, as given in the request: for tools. [`crate::Client::producer`]
    /// adds batching, pipelining and idempotence.
    ///
    /// If it is unknown whether the batch was appended, only a request of an idempotent producer is retried.
    ///
    /// # Errors
    /// Those of `LogService.Produce`.
    pub async fn produce(self, request: v1::ProduceRequest) -> Result<v1::ProduceResponse, ClientError> {
        let topic = TopicName::new(&request.topic)?;
        let idempotent = request.producer.is_some();
        let metadata = self.client.topic_metadata(&topic, true).await?;
        let partition = self.partition_for(&request, metadata.partition_count());
        let request = v1::ProduceRequest { partition, ..request };
        let target = Target { topic: &topic, partition: partition.unwrap_or(0), replica: Replica::Leader };
        let attempts = self.client.attempts(self.client.deadline());
        self.client.call_partition(target, idempotent, attempts, request).await
    }

    /// Returns the partition of a request. If it names none, chooses one as the server would, so that the
    /// call can go to the leader.
    fn partition_for(self, request: &v1::ProduceRequest, partitions: u32) -> Option<u32> {
        if request.partition.is_some() || partitions == 0 {
            return request.partition;
        }
        match &request.records.first()?.key {
            Some(key) => Some(partition_of_key(key, partitions)),
            None => u32::try_from(self.client.env().entropy.below(u64::from(partitions))).ok(),
        }
    }

    /// Makes one read of a partition, as given in the request: for tools. [`crate::Client::consumer`] reads
    /// continuously.
    ///
    /// # Errors
    /// Those of `LogService.Consume`.
    pub async fn consume(self, request: v1::ConsumeRequest) -> Result<v1::ConsumeResponse, ClientError> {
        let topic = TopicName::new(&request.topic)?;
        let wait = request.max_wait.as_ref().and_then(varve_api::time::duration_from_proto);
        // The server limits the wait as well.
        let wait = wait.unwrap_or(Duration::ZERO).min(Duration::from_millis(CONSUME_WAIT_MS_MAX));
        let attempts = self.client.attempts(self.client.deadline()).with_server_wait(wait).read_only();
        let replica = self.client.replica_for(request.consistency);
        let target = Target { topic: &topic, partition: request.partition, replica };
        self.client.call_partition(target, true, attempts, request).await
    }

    /// Returns the current members of the cluster.
    ///
    /// # Errors
    /// `NOT_INITIALIZED` if the server does not belong to a cluster yet; otherwise as for any call.
    pub async fn servers(self) -> Result<v1::GetServersResponse, ClientError> {
        Ok(self.client.fetch_servers(self.client.deadline()).await?)
    }

    /// Returns the cluster's health as seen by the server that answers.
    ///
    /// # Errors
    /// `NOT_INITIALIZED` if the server does not belong to a cluster yet; otherwise as for any call.
    pub async fn cluster_health(self) -> Result<v1::GetClusterHealthResponse, ClientError> {
        self.client.call(v1::GetClusterHealthRequest {}).await
    }
}
