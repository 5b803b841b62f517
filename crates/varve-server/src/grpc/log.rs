//! `varve.v1.LogService`: records.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Streaming};
use varve_api::limits::{CONSUME_HEARTBEAT_MS_MAX, CONSUME_HEARTBEAT_MS_MIN, CONSUME_WAIT_MS_MAX};
use varve_api::prost_types;
use varve_api::time::duration_from_proto;
use varve_api::v1;
use varve_api::v1::log_service_server::LogService;
use varve_authz::Action;
use varve_broker::error::invalid;
use varve_broker::fetch::{NewestRecord, NewestRequest, StreamEvent};
use varve_broker::{Broker, ClientBudget, MemoryPermit, RequestContext};
use varve_replica::Consistency;
use varve_types::ApiError;

use super::admission::{MessagePermits, ResponseMemory, budget_of, response_budget_of};
use super::convert::{
    Answer, consistency_from_proto, consume_response, context, fetch_request, handle, status, to_proto_time,
};
use super::produce::{BatchAnswer, produce_request, produce_response, serve_stream};
use crate::security::ConnectInfo;
use crate::telemetry::RpcMetrics;

/// The name of produce streams in metrics.
const PRODUCE_STREAM: &str = "varve.v1.LogService/ProduceStream";

#[derive(Clone, Debug)]
pub(crate) struct LogApi {
    pub(super) broker: Arc<Broker>,
    pub(super) metrics: RpcMetrics,
}

impl LogApi {
    async fn consume(
        &self,
        ctx: &RequestContext,
        request: v1::ConsumeRequest,
        budget: &ClientBudget,
    ) -> Result<Response<v1::ConsumeResponse>, ApiError> {
        ctx.authorize(Action::Consume, &request.topic).await?;
        let max_wait = max_wait(request.max_wait.as_ref())?;
        let topic = self.broker.topics.get_by_id(&request.topic, &request.topic_id).await?;
        let target = topic.partition(request.partition)?;
        let fetch = fetch_request(&request)?;
        let mut piece = self.broker.fetch(ctx, &target, &fetch, max_wait, budget).await?;
        let reserved = piece.memory.take();
        Ok(response_with_memory(consume_response(piece), reserved))
    }

    async fn get(
        &self,
        ctx: &RequestContext,
        request: v1::GetRequest,
        budget: &ClientBudget,
    ) -> Result<Response<v1::GetResponse>, ApiError> {
        ctx.authorize(Action::Consume, &request.topic).await?;
        let consistency = match request.consistency == v1::ReadConsistency::Unspecified as i32 {
            true => Consistency::Linearizable,
            false => consistency_from_proto(request.consistency)?,
        };
        let v1::GetRequest { topic, key, partition, continuation, .. } = request;
        let topic = self.broker.topics.get(&topic).await?;
        let request = NewestRequest { key, partition, consistency, continuation };
        let empty = v1::GetResponse::default();
        Ok(match self.broker.newest_record(ctx, &topic, &request, budget).await? {
            NewestRecord::Found { partition, mut piece } => {
                let reserved = piece.memory.take();
                let record = consume_response(piece).records.pop();
                response_with_memory(v1::GetResponse { record, partition, ..empty }, reserved)
            }
            NewestRecord::NotFound => Response::new(empty),
            NewestRecord::Incomplete(continuation) => {
                Response::new(v1::GetResponse { continuation, ..empty })
            }
        })
    }

    async fn consume_stream(
        &self,
        ctx: &RequestContext,
        request: v1::ConsumeStreamRequest,
        budget: ClientBudget,
        memory: ResponseMemory,
    ) -> Result<stream::BoxStream<'static, Result<v1::ConsumeStreamResponse, ApiError>>, ApiError> {
        ctx.authorize(Action::Consume, request.read.as_ref().map_or("", |read| &read.topic)).await?;
        let read = request.read.ok_or_else(|| invalid("read", "it is missing"))?;
        let heartbeat = heartbeat(request.heartbeat_interval.as_ref())?;
        let topic = self.broker.topics.get_by_id(&read.topic, &read.topic_id).await?;
        let reader =
            self.broker.open_reader(ctx, &topic.partition(read.partition)?, &fetch_request(&read)?).await?;
        let partition_count = topic.follow_partition_count();
        let responses = reader.stream(heartbeat, budget).map(move |event| {
            let (mut piece, reconnect_advised) = match event? {
                StreamEvent::Piece(piece) | StreamEvent::Heartbeat(piece) => (piece, false),
                StreamEvent::ShuttingDown(piece) => (piece, true),
            };
            memory.add(piece.memory.take());
            let batch = Some(consume_response(piece));
            let partitions = *partition_count.borrow();
            Ok(v1::ConsumeStreamResponse { batch, reconnect_advised, partitions })
        });
        Ok(responses.boxed())
    }
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl LogService for LogApi {
    async fn produce(&self, request: Request<v1::ProduceRequest>) -> Answer<v1::ProduceResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let (target, produce) = produce_request(&self.broker, &ctx, request).await?;
            let produced = self.broker.produce(&ctx, &target, produce).await?;
            Ok(produce_response(target.partition, produced))
        })
        .await
    }

    async fn produce_stream(
        &self,
        request: Request<Streaming<v1::ProduceStreamRequest>>,
    ) -> Answer<BoxStream<v1::ProduceStreamResponse>> {
        let ctx = context(&request)?;
        let permits = request.extensions().get::<MessagePermits>().cloned().unwrap_or_default();
        let expiry = request.extensions().get::<ConnectInfo>().map(|info| info.expiry).unwrap_or_default();
        let answers =
            serve_stream(&self.broker, &self.metrics, PRODUCE_STREAM, ctx, permits, request.into_inner());
        let broker = Arc::clone(&self.broker);
        let metrics = self.metrics.clone();
        let responses = answers.map(move |answer| match answer {
            Ok(mut answer) => {
                // `Measured` only counts errors that end the stream.
                if let Err(error) = &answer.result {
                    metrics.count_error(PRODUCE_STREAM, error.reason);
                }
                answer.reconnect_advised |= expiry.has_passed();
                Ok(produce_stream_response(&broker, answer))
            }
            Err(error) => Err(status(&broker, error)),
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn consume(&self, request: Request<v1::ConsumeRequest>) -> Answer<v1::ConsumeResponse> {
        let ctx = context(&request)?;
        let budget = response_budget_of(&self.broker.consume_budget, request.extensions());
        let consumed = LogApi::consume(self, &ctx, request.into_inner(), &budget).await;
        consumed.map_err(|error| status(&self.broker, error))
    }

    async fn consume_stream(
        &self,
        request: Request<v1::ConsumeStreamRequest>,
    ) -> Answer<BoxStream<v1::ConsumeStreamResponse>> {
        let ctx = context(&request)?;
        let budget = budget_of(&self.broker.consume_budget, request.extensions());
        let memory = ResponseMemory::default();
        let responses =
            LogApi::consume_stream(self, &ctx, request.into_inner(), budget, memory.clone()).await;
        let responses = responses.map_err(|error| status(&self.broker, error))?;
        let broker = Arc::clone(&self.broker);
        let responses = responses.map(move |response| response.map_err(|error| status(&broker, error)));
        let mut response = Response::new(responses.boxed());
        response.extensions_mut().insert(memory);
        Ok(response)
    }

    async fn get(&self, request: Request<v1::GetRequest>) -> Answer<v1::GetResponse> {
        let ctx = context(&request)?;
        let budget = response_budget_of(&self.broker.consume_budget, request.extensions());
        let found = LogApi::get(self, &ctx, request.into_inner(), &budget).await;
        found.map_err(|error| status(&self.broker, error))
    }

    async fn get_tail(&self, request: Request<v1::GetTailRequest>) -> Answer<v1::GetTailResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Describe, &request.topic).await?;
            let topic = self.broker.topics.get(&request.topic).await?;
            let target = topic.partition(request.partition)?;
            let tail = self.broker.tail(&ctx, &target, consistency_from_proto(request.consistency)?).await?;
            Ok(v1::GetTailResponse {
                log_start_offset: tail.log_start_offset.get(),
                high_watermark: tail.high_watermark.get(),
                last_stable_offset: tail.last_stable_offset.get(),
                stable_records_end: tail.stable_records_end.get(),
                term: tail.term.get(),
                log_start_time: tail.log_start_time.map(to_proto_time),
                last_append_time: tail.last_append_time.map(to_proto_time),
            })
        })
        .await
    }

    async fn init_producer(
        &self,
        request: Request<v1::InitProducerRequest>,
    ) -> Answer<v1::InitProducerResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let identity = self.broker.producer_ids.init(&ctx, &request.name, &request.owner).await?;
            let producer_id = identity.id.get();
            let producer_epoch = identity.epoch.get().into();
            Ok(v1::InitProducerResponse { producer_id, producer_epoch })
        })
        .await
    }
}

/// A response that keeps the memory of its records until the client has received it.
fn response_with_memory<T>(message: T, reserved: Option<MemoryPermit>) -> Response<T> {
    let mut response = Response::new(message);
    if reserved.is_some() {
        let memory = ResponseMemory::default();
        memory.add(reserved);
        response.extensions_mut().insert(memory);
    }
    response
}

fn produce_stream_response(broker: &Broker, answer: BatchAnswer) -> v1::ProduceStreamResponse {
    use v1::produce_stream_response::Result as Outcome;
    let result = match answer.result {
        Ok(ack) => Outcome::Ack(ack),
        Err(error) => Outcome::Error(broker.view.with_leader_addr(error).into()),
    };
    v1::ProduceStreamResponse {
        request_id: answer.request_id,
        result: Some(result),
        reconnect_advised: answer.reconnect_advised,
    }
}

fn max_wait(wait: Option<&prost_types::Duration>) -> Result<Duration, ApiError> {
    let Some(wait) = wait else { return Ok(Duration::ZERO) };
    let wait = duration_from_proto(wait).ok_or_else(|| invalid("max_wait", "it must not be negative"))?;
    Ok(wait.min(Duration::from_millis(CONSUME_WAIT_MS_MAX)))
}

fn heartbeat(interval: Option<&prost_types::Duration>) -> Result<Option<Duration>, ApiError> {
    let Some(interval) = interval else { return Ok(None) };
    let min_ms = CONSUME_HEARTBEAT_MS_MIN;
    let max_ms = CONSUME_HEARTBEAT_MS_MAX;
    let allowed = Duration::from_millis(min_ms)..=Duration::from_millis(max_ms);
    match duration_from_proto(interval) {
        Some(interval) if allowed.contains(&interval) => Ok(Some(interval)),
        _ => Err(invalid("heartbeat_interval", format!("it must be {min_ms} to {max_ms} ms"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_types::Reason;

    fn millis(ms: i64) -> prost_types::Duration {
        prost_types::Duration { seconds: ms / 1000, nanos: ((ms % 1000) * 1_000_000) as i32 }
    }

    #[test]
    fn max_wait_is_capped_and_never_negative() {
        assert_eq!(max_wait(None).unwrap(), Duration::ZERO);
        assert_eq!(max_wait(Some(&millis(5))).unwrap(), Duration::from_millis(5));
        assert_eq!(max_wait(Some(&millis(3_600_000))).unwrap(), Duration::from_millis(CONSUME_WAIT_MS_MAX));
        assert_eq!(max_wait(Some(&millis(-5))).unwrap_err().reason, Reason::InvalidRequest);
    }

    #[test]
    fn heartbeat_interval_is_bounded() {
        assert_eq!(heartbeat(None).unwrap(), None);
        assert_eq!(heartbeat(Some(&millis(100))).unwrap(), Some(Duration::from_millis(100)));
        for wrong in [0, 99, 60_001, -1] {
            assert!(heartbeat(Some(&millis(wrong))).is_err(), "{wrong}");
        }
    }
}
