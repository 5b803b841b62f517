//! Messages of the API from and to the types of the broker.

use tonic::{Request, Response, Status};
use varve_api::status::to_status;
use varve_api::time::{ms_from_timestamp, timestamp_from_ms};
use varve_api::v1::{self, read_from};
use varve_api::{headers, prost_types};
use varve_broker::cluster::{ClusterInfo, ServerInfo};
use varve_broker::error::invalid;
use varve_broker::fetch::{FetchRequest, FetchedRecord, OutOfRange, Piece, ReadStart};
use varve_broker::{Broker, OldestTransaction, Principal, RequestContext};
use varve_controller::{FeatureLevel, NodeState};
use varve_env::telemetry::TraceContext;
use varve_replica::{Consistency, Isolation, Start};
use varve_types::{ApiError, NodeId, Offset, ProducerEpoch, ProducerId, Reason, Timestamp};

/// The result of an RPC.
pub(super) type Answer<T> = Result<Response<T>, Status>;

/// The context of a request: its caller, as the access guard has identified it, and its headers.
pub(super) fn context<T>(request: &Request<T>) -> Result<RequestContext, Status> {
    let principal = request.extensions().get::<Principal>().cloned().ok_or_else(|| {
        to_status(ApiError::new(Reason::Internal, "the request has not passed the access guard"))
    })?;
    let never = |value| value == headers::FORWARD_NEVER;
    let may_forward = !request.metadata().get(headers::FORWARD).is_some_and(never);
    let trace = request.extensions().get::<TraceContext>().copied();
    Ok(RequestContext { principal, may_forward, trace })
}

/// The status of an error. If another node leads the partition, it names the address.
pub(super) fn status(broker: &Broker, error: ApiError) -> Status {
    to_status(broker.view.with_leader_addr(error))
}

/// Handles an RPC with one request and one response. `handler` gets the context and the message.
pub(super) async fn handle<R, T, Fut>(
    broker: &Broker,
    request: Request<R>,
    handler: impl FnOnce(RequestContext, R) -> Fut,
) -> Answer<T>
where
    Fut: Future<Output = Result<T, ApiError>>,
{
    let ctx = context(&request)?;
    handler(ctx, request.into_inner()).await.map(Response::new).map_err(|error| status(broker, error))
}

pub(super) fn to_proto_time(time: Timestamp) -> prost_types::Timestamp {
    timestamp_from_ms(time.get())
}

pub(super) fn from_proto_time(field: &str, time: &prost_types::Timestamp) -> Result<Timestamp, ApiError> {
    let ms = ms_from_timestamp(time).ok_or_else(|| invalid(field, "it is out of range"))?;
    Ok(Timestamp::new(ms))
}

/// Converts the id and epoch in this field of a request. Refuses negative numbers: in a batch, -1 stands for a missing
/// producer.
pub(super) fn producer_from_proto(
    field: &str,
    id: i64,
    epoch: i32,
) -> Result<(ProducerId, ProducerEpoch), ApiError> {
    let epoch = i16::try_from(epoch).ok().filter(|epoch| *epoch >= 0);
    let epoch = epoch.ok_or_else(|| invalid(&format!("{field}.producer_epoch"), "it must be 0 to 32767"))?;
    if id < 0 {
        return Err(invalid(&format!("{field}.producer_id"), "it must not be negative"));
    }
    Ok((ProducerId::new(id), ProducerEpoch::new(epoch)))
}

pub(super) fn fetch_request(request: &v1::ConsumeRequest) -> Result<FetchRequest, ApiError> {
    let from = request.from.unwrap_or_default();
    let at = match from.start {
        None => Start::Earliest,
        Some(read_from::Start::Offset(offset)) => Start::Offset(Offset::new(offset)),
        Some(read_from::Start::TailOffset(records)) => Start::TailMinus(records),
        Some(read_from::Start::Time(time)) => Start::Time(from_proto_time("from.time", &time)?),
    };
    let as_batches = match v1::ReadFormat::try_from(request.format) {
        Ok(v1::ReadFormat::Unspecified | v1::ReadFormat::Records) => false,
        Ok(v1::ReadFormat::Batches) => true,
        Err(_) => return Err(invalid("format", format!("{} is not a known value", request.format))),
    };
    let isolation = match v1::ReadIsolation::try_from(request.isolation) {
        Ok(v1::ReadIsolation::Unspecified | v1::ReadIsolation::Committed) => Isolation::ReadCommitted,
        Ok(v1::ReadIsolation::Uncommitted) => Isolation::ReadUncommitted,
        Err(_) => return Err(invalid("isolation", format!("{} is not a known value", request.isolation))),
    };
    let start = ReadStart {
        at,
        out_of_range: if from.clamp { OutOfRange::Clamp } else { OutOfRange::Refuse },
        consistency: consistency_from_proto(request.consistency)?,
        isolation,
        min_offset: request.min_applied_offset.map(Offset::new),
    };
    let bounds = request.bounds.unwrap_or_default();
    let until_time = bounds.until_time.as_ref();
    Ok(FetchRequest {
        start,
        as_batches,
        until: bounds.until_offset.map(Offset::new),
        until_time: until_time.map(|time| from_proto_time("bounds.until_time", time)).transpose()?,
        records_max: bounds.max_records,
        bytes_max: bounds.max_bytes,
        key: request.key.clone(),
    })
}

pub(super) fn consistency_from_proto(consistency: i32) -> Result<Consistency, ApiError> {
    match v1::ReadConsistency::try_from(consistency) {
        Ok(v1::ReadConsistency::Unspecified | v1::ReadConsistency::Committed) => Ok(Consistency::Committed),
        Ok(v1::ReadConsistency::Linearizable) => Ok(Consistency::Linearizable),
        Err(_) => Err(invalid("consistency", format!("{consistency} is not a known value"))),
    }
}

pub(super) fn consume_response(piece: Piece) -> v1::ConsumeResponse {
    let header = |header: varve_types::Header| v1::Header { name: header.name, value: header.value };
    let record = |FetchedRecord { record, append_time }: FetchedRecord| v1::Record {
        offset: record.offset.get(),
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(header).collect(),
        create_time: Some(to_proto_time(record.timestamp)),
        append_time: Some(to_proto_time(append_time)),
    };
    // `next_offset` passes the markers.
    let batches =
        piece.batches.into_iter().filter(|stored| !stored.batch.is_marker()).map(|stored| v1::EncodedBatch {
            append_time: Some(to_proto_time(stored.append_time)),
            data: stored.batch.into_bytes(),
        });
    v1::ConsumeResponse {
        records: piece.records.into_iter().map(record).collect(),
        batches: batches.collect(),
        next_offset: piece.next_offset.get(),
        log_start_offset: piece.log_start_offset.get(),
        high_watermark: piece.high_watermark.get(),
        last_stable_offset: piece.last_stable_offset.get(),
    }
}

pub(super) fn servers_response(info: &ClusterInfo) -> v1::GetServersResponse {
    v1::GetServersResponse {
        servers: info.servers.iter().map(server_to_proto).collect(),
        cluster_id: info.cluster_id.clone(),
        last_server_id: info.last_server_id.get(),
        server_id: info.server_id.get(),
        feature_level: info.feature_level.get(),
    }
}

pub(super) fn server_to_proto(server: &ServerInfo) -> v1::Server {
    let state = match server.state {
        NodeState::Active => v1::ServerState::Active,
        NodeState::Draining => v1::ServerState::Draining,
        NodeState::Lost => v1::ServerState::Lost,
    };
    v1::Server {
        id: server.id.get(),
        name: server.name.clone(),
        rpc_addr: server.rpc_addr.clone(),
        is_leader: server.leads_controller,
        rack: server.rack.clone(),
        state: state.into(),
        alive: server.alive,
        controller_voter: server.controller_voter,
        replicas: server.replicas,
        leaders: server.leaders,
        gossip_addr: server.gossip_addr.clone(),
        feature_level: server.feature_level.get(),
        maintenance_end_time: server.maintenance_end.map(to_proto_time),
    }
}

pub(super) fn cluster_from_proto(response: v1::GetServersResponse) -> ClusterInfo {
    ClusterInfo {
        cluster_id: response.cluster_id,
        server_id: NodeId::new(response.server_id),
        servers: response.servers.into_iter().map(server_from_proto).collect(),
        last_server_id: NodeId::new(response.last_server_id),
        feature_level: FeatureLevel::new(response.feature_level),
    }
}

pub(super) fn server_from_proto(server: v1::Server) -> ServerInfo {
    let state = match server.state() {
        v1::ServerState::Lost => NodeState::Lost,
        v1::ServerState::Draining => NodeState::Draining,
        v1::ServerState::Active | v1::ServerState::Unspecified => NodeState::Active,
    };
    let maintenance_end = server.maintenance_end_time.as_ref().and_then(ms_from_timestamp);
    ServerInfo {
        id: NodeId::new(server.id),
        name: server.name,
        rpc_addr: server.rpc_addr,
        gossip_addr: server.gossip_addr,
        rack: server.rack,
        state,
        alive: server.alive,
        leads_controller: server.is_leader,
        controller_voter: server.controller_voter,
        replicas: server.replicas,
        leaders: server.leaders,
        feature_level: FeatureLevel::new(server.feature_level),
        maintenance_end: maintenance_end.map(Timestamp::new),
    }
}

pub(super) fn open_transaction_to_proto(open: OldestTransaction) -> v1::OpenTransaction {
    v1::OpenTransaction {
        producer_id: open.producer.get(),
        first_offset: open.first_offset.get(),
        start_time: Some(to_proto_time(open.since)),
    }
}
