//! `log.v1.Log`: the service of the book *Distributed Services with Go*, on partition 0 of one topic.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::MapOk;
use futures::{StreamExt, TryFutureExt, stream};
use tonic::body::Body;
use tonic::codegen::{BoxStream, Service, http};
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};
use varve_api::log_v1;
use varve_api::log_v1::log_server::Log;
use varve_api::status::{from_status, replace_code, to_status};
use varve_api::v1;
use varve_broker::fetch::{FetchRequest, FetchedRecord, OutOfRange, StreamEvent};
use varve_broker::topics::{NewTopic, TopicPartition};
use varve_broker::{Broker, ClientBudget, RequestContext};
use varve_types::{ApiError, NodeId, Offset, Reason, TopicName};

use super::admission::{MessagePermits, ResponseMemory, budget_of};
use super::convert::{Answer, context};
use super::produce::{produce_request, serve_stream};
use crate::security::{ConnectInfo, DEFAULT_TOPIC};
use crate::telemetry::RpcMetrics;

#[derive(Clone, Debug)]
pub(crate) struct BookApi {
    pub(super) broker: Arc<Broker>,
    pub(super) metrics: RpcMetrics,
}

/// The gRPC status code of the book's `ErrOffsetOutOfRange`. Clients compare it, although gRPC does not define it.
const OFFSET_OUT_OF_RANGE: i32 = 404;

/// The service, with the status code [`OFFSET_OUT_OF_RANGE`] for offsets without a record.
#[derive(Clone, Debug)]
pub(crate) struct BookService<S>(pub(super) S);

impl<S: NamedService> NamedService for BookService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for BookService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(http::Response<Body>) -> http::Response<Body>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(with_book_status_code as fn(http::Response<Body>) -> http::Response<Body>)
    }
}

fn with_book_status_code(mut response: http::Response<Body>) -> http::Response<Body> {
    let reason = Status::from_header_map(response.headers()).map(|status| from_status(&status).reason);
    if matches!(reason, Some(Reason::OffsetBeyondTail | Reason::OffsetTrimmed)) {
        replace_code(response.headers_mut(), OFFSET_OUT_OF_RANGE);
    }
    response
}

impl BookApi {
    /// Returns partition 0 of the topic. The first request creates the topic, whatever `auto-create-topics` says. The
    /// caller needs no permission to `create` it: in the book the log always exists, and its policy has no such action.
    /// The access guard has checked that the caller may produce or consume.
    async fn partition(&self) -> Result<TopicPartition, ApiError> {
        let topic = match self.broker.topics.get(DEFAULT_TOPIC).await {
            Err(error) if error.reason == Reason::TopicNotFound => {
                let new = NewTopic { partitions: Some(1), ..NewTopic::named(TopicName::new(DEFAULT_TOPIC)?) };
                self.broker.topics.ensure(new).await?
            }
            found => found?,
        };
        topic.partition(0)
    }

    async fn produce(&self, ctx: &RequestContext, request: log_v1::ProduceRequest) -> Result<u64, ApiError> {
        self.partition().await?;
        let (target, produce) = produce_request(&self.broker, ctx, single_record(request)).await?;
        let produced = self.broker.produce(ctx, &target, produce).await?;
        Ok(produced.first_offset.map(u64::from).unwrap_or_default())
    }

    async fn consume(
        &self,
        ctx: &RequestContext,
        offset: u64,
        budget: &ClientBudget,
    ) -> Result<log_v1::ConsumeResponse, ApiError> {
        let target = self.partition().await?;
        let mut next = Offset::new(offset);
        loop {
            // At the tail, the book's server returns an error, and not an empty response as `varve.v1` does.
            let from = FetchRequest::from_offset(next, OutOfRange::RefuseTail);
            let request = FetchRequest { records_max: Some(1), ..from };
            let piece = self.broker.fetch(ctx, &target, &request, Duration::ZERO, budget).await?;
            match piece.records.into_iter().next() {
                Some(record) => return Ok(consume_response(record)),
                // The read has passed aborted records.
                None if piece.next_offset > next => next = piece.next_offset,
                None => {
                    return Err(ApiError::new(
                        Reason::OffsetBeyondTail,
                        format!("offset out of range: {offset}"),
                    ));
                }
            }
        }
    }

    async fn consume_stream(
        &self,
        ctx: &RequestContext,
        offset: u64,
        budget: ClientBudget,
        memory: ResponseMemory,
    ) -> Result<stream::BoxStream<'static, Result<log_v1::ConsumeResponse, ApiError>>, ApiError> {
        let target = self.partition().await?;
        let request = FetchRequest::from_offset(Offset::new(offset), OutOfRange::Wait);
        let reader = self.broker.open_reader(ctx, &target, &request).await?;
        let responses = reader.stream(None, budget).flat_map(|event| {
            stream::iter(match event {
                Ok(StreamEvent::Piece(piece)) => {
                    let records = piece.records.into_iter();
                    let mut responses: Vec<_> =
                        records.map(|record| (Ok(consume_response(record)), None)).collect();
                    // The last response of a piece has its memory, because it is sent after the others.
                    if let Some((_, reserved)) = responses.last_mut() {
                        *reserved = piece.memory;
                    }
                    responses
                }
                Ok(StreamEvent::Heartbeat(_) | StreamEvent::ShuttingDown(_)) => Vec::new(),
                Err(error) => vec![(Err(error), None)],
            })
        });
        let responses = responses.map(move |(response, reserved)| {
            memory.add(reserved);
            response
        });
        Ok(responses.boxed())
    }

    /// The live servers. The leader of the topic's partition counts as the leader.
    async fn servers(&self, ctx: &RequestContext) -> Result<log_v1::GetServersResponse, ApiError> {
        let view = &self.broker.view;
        let leader: NodeId = match self.broker.topics.get(DEFAULT_TOPIC).await {
            Ok(topic) => self.broker.leader_of(ctx, &topic.partition(0)?).await?,
            // The topic does not exist yet. Clients can use any server, which then creates it.
            Err(error) if error.reason == Reason::TopicNotFound => {
                view.controller_leader().unwrap_or_else(|| view.this())
            }
            Err(error) => return Err(error),
        };
        let servers = view.info().servers.into_iter().filter(|server| server.alive);
        let servers = servers.map(|server| log_v1::Server {
            is_leader: server.id == leader,
            id: server.name,
            rpc_addr: server.rpc_addr,
        });
        Ok(log_v1::GetServersResponse { servers: servers.collect() })
    }
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for BookApi {
    async fn produce(&self, request: Request<log_v1::ProduceRequest>) -> Answer<log_v1::ProduceResponse> {
        let ctx = context(&request)?;
        let offset = BookApi::produce(self, &ctx, request.into_inner()).await.map_err(to_status)?;
        Ok(Response::new(log_v1::ProduceResponse { offset }))
    }

    async fn consume(&self, request: Request<log_v1::ConsumeRequest>) -> Answer<log_v1::ConsumeResponse> {
        let ctx = context(&request)?;
        let budget = budget_of(&self.broker.consume_budget, request.extensions());
        let record = BookApi::consume(self, &ctx, request.get_ref().offset, &budget).await;
        record.map(Response::new).map_err(to_status)
    }

    async fn consume_stream(
        &self,
        request: Request<log_v1::ConsumeRequest>,
    ) -> Answer<BoxStream<log_v1::ConsumeResponse>> {
        let ctx = context(&request)?;
        let budget = budget_of(&self.broker.consume_budget, request.extensions());
        let offset = request.get_ref().offset;
        let memory = ResponseMemory::default();
        let records = BookApi::consume_stream(self, &ctx, offset, budget, memory.clone()).await;
        let records = records.map_err(to_status)?.map(|record| record.map_err(to_status));
        let mut response = Response::new(records.boxed());
        response.extensions_mut().insert(memory);
        Ok(response)
    }

    async fn produce_stream(
        &self,
        request: Request<Streaming<log_v1::ProduceRequest>>,
    ) -> Answer<BoxStream<log_v1::ProduceResponse>> {
        let ctx = context(&request)?;
        let permits = request.extensions().get::<MessagePermits>().cloned().unwrap_or_default();
        let expiry = request.extensions().get::<ConnectInfo>().map(|info| info.expiry).unwrap_or_default();
        self.partition().await.map_err(to_status)?;
        let batches = request.into_inner().enumerate().map(|(number, message)| {
            Ok(v1::ProduceStreamRequest { request_id: number as u64, batch: Some(single_record(message?)) })
        });
        // The answers have no field for the advice to reconnect. So the stream ends before its connection does: between
        // two records, with all answers.
        let batches = batches.take_until(expiry.passed());
        let answers =
            serve_stream(&self.broker, &self.metrics, "log.v1.Log/ProduceStream", ctx, permits, batches);
        let responses = answers.map(|answer| {
            // The responses have no field for the error of a batch. tonic ends the stream with it.
            let acknowledged = answer.and_then(|answer| answer.result).map_err(to_status)?;
            Ok::<_, Status>(log_v1::ProduceResponse { offset: acknowledged.first_offset.unwrap_or_default() })
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn get_servers(
        &self,
        request: Request<log_v1::GetServersRequest>,
    ) -> Answer<log_v1::GetServersResponse> {
        let ctx = context(&request)?;
        self.servers(&ctx).await.map(Response::new).map_err(to_status)
    }
}

fn single_record(request: log_v1::ProduceRequest) -> v1::ProduceRequest {
    let value = request.record.map(|record| record.value).unwrap_or_default();
    let record = v1::ProduceRecord { value: Some(value), ..v1::ProduceRecord::default() };
    v1::ProduceRequest {
        topic: DEFAULT_TOPIC.to_owned(),
        partition: Some(0),
        records: vec![record],
        ..v1::ProduceRequest::default()
    }
}

/// `term` and `type` stay 0, as in the book's server, whose tests compare whole records.
fn consume_response(FetchedRecord { record, .. }: FetchedRecord) -> log_v1::ConsumeResponse {
    let record = log_v1::Record {
        value: record.value.unwrap_or_default(),
        offset: record.offset.get(),
        ..log_v1::Record::default()
    };
    log_v1::ConsumeResponse { record: Some(record) }
}
