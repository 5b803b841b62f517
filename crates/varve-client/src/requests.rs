//! Single calls for a partition, and calls that need no connected client.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use varve_api::status::from_status;
use varve_api::time::timestamp_from_ms;
use varve_api::v1;
use varve_api::v1::read_from::Start;
use varve_types::{ApiError, NodeId, Offset, Reason, TopicName};

use crate::call_channel::CallChannel;
use crate::client::{Target, call_any_server};
use crate::resolver::Resolver;
use crate::retry::Attempts;
use crate::{
    Client, ClientBuilder, ClientError, ClusterAddress, Isolation, ProducerRecord, ReadConsistency, ReadFrom,
};

/// Longest time that a server needs before the controller continues with it alone.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

impl Client {
    /// Appends records to a partition, but only if the first one gets the offset `expected`. Either all of them are
    /// appended or none. Returns the offset after the last one, once a majority of the replicas has synced them.
    ///
    /// This is compare-and-swap for a log: of several writers that have read a partition up to the same offset, only one
    /// succeeds.
    ///
    /// # Errors
    /// `EXPECTED_OFFSET_MISMATCH` if the partition ends at another offset, which the error has as
    /// [`ACTUAL_OFFSET`](varve_types::meta::ACTUAL_OFFSET). `INVALID_REQUEST` without records, or if one names another
    /// partition. Otherwise as for any call.
    ///
    /// If the answer was lost ([`ClientError::may_have_happened`]), the same call can be repeated without appending the
    /// records twice. After a mismatch, read from `expected` to find out whose records are there.
    pub async fn append_at(
        &self,
        topic: &str,
        partition: u32,
        expected: Offset,
        records: impl IntoIterator<Item = ProducerRecord>,
    ) -> Result<Offset, ClientError> {
        let records: Vec<ProducerRecord> = records.into_iter().collect();
        if let Some(other) =
            records.iter().filter_map(|record| record.partition).find(|named| *named != partition)
        {
            let message =
                format!("a record for partition {other} cannot be appended to partition {partition}");
            return Err(ApiError::new(Reason::InvalidRequest, message).into());
        }
        let request = v1::ProduceRequest {
            topic: topic.to_owned(),
            partition: Some(partition),
            records: records.into_iter().map(ProducerRecord::into_proto).collect(),
            expected_offset: Some(expected.get()),
            ..v1::ProduceRequest::default()
        };
        Ok(Offset::new(self.unstable().produce(request).await?.next_offset()))
    }

    /// Returns the offsets that a partition contains: from its log start offset to its high watermark. While a
    /// transaction is open, consumers end earlier: [`Client::find_offset`] returns where.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn offset_range(
        &self,
        topic: &str,
        partition: u32,
        consistency: ReadConsistency,
    ) -> Result<Range<Offset>, ClientError> {
        let tail = self.get_tail_until(topic, partition, consistency.to_proto(), self.deadline()).await?;
        Ok(Offset::new(tail.log_start_offset)..Offset::new(tail.high_watermark))
    }

    /// Returns the offset at which a read of committed transactions from this position starts. An offset outside of the
    /// log is moved to the nearest valid one.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call.
    pub async fn find_offset(
        &self,
        topic: &str,
        partition: u32,
        from: ReadFrom,
    ) -> Result<Offset, ClientError> {
        self.find_offset_with(topic, partition, from, Isolation::default()).await
    }

    /// Like [`Client::find_offset`], for a read with any isolation.
    pub(crate) async fn find_offset_with(
        &self,
        topic: &str,
        partition: u32,
        from: ReadFrom,
        isolation: Isolation,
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
            isolation: isolation.to_proto() as i32,
            ..v1::ConsumeRequest::default()
        };
        Ok(Offset::new(self.unstable().consume(request).await?.next_offset))
    }

    /// Requests the log start offset and the high watermark of a partition.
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
        self.call_partition(target, true, attempts, request).await
    }

    /// Allocates an id for an idempotent producer.
    pub(crate) async fn init_producer_until(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<v1::InitProducerResponse, ClientError> {
        let request = v1::InitProducerRequest { name: name.into(), ..Default::default() };
        self.call_with(self.attempts(deadline), true, request).await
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
        call_any_server(&resolver, attempts, !accept_data_loss, request, CallChannel::send).await?;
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
