//! The gRPC front end: decodes requests, calls the broker, and encodes the results.
//!
//! - `log`, `cluster`, `group`, `transaction`, `backup`, `debug`, `health`, `reflection`: the services. `book`: the service
//!   of the book *Distributed Services with Go*. `produce`: the produce requests of `log` and `book`.
//! - `convert`: messages from and to the types of the broker.
//! - `services`: finds the service of a request. `gate`: answers while the node starts, and if a request is for another
//!   cluster.
//! - `admission`: bounds the memory of arriving requests and unread responses. `record_counter`: counts the records of
//!   requests for it.
//! - `server`: serves connections.
//! - `client`: requests to nodes without a peer connection.
//!
//! The generated traits of the services have default methods. The lint `missing_trait_methods` on each service reports
//! an RPC without a handler.

mod admission;
mod backup;
mod book;
mod client;
mod cluster;
mod convert;
mod debug;
mod gate;
mod group;
mod health;
mod log;
mod produce;
mod record_counter;
mod reflection;
mod server;
mod services;
mod transaction;

pub(crate) use client::GrpcClusterClient;
pub(crate) use debug::DebugApi;
pub(crate) use gate::StartupGate;
pub(crate) use health::HealthApi;
pub(crate) use server::GrpcServer;

use std::sync::Arc;

use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::log_v1::log_server::LogServer;
use varve_api::v1::backup_service_server::BackupServiceServer;
use varve_api::v1::cluster_service_server::ClusterServiceServer;
use varve_api::v1::debug_service_server::DebugServiceServer;
use varve_api::v1::group_service_server::GroupServiceServer;
use varve_api::v1::log_service_server::LogServiceServer;
use varve_api::v1::transaction_service_server::TransactionServiceServer;
use varve_broker::cluster::ControllerRecovery;
use varve_broker::{Broker, MemoryBudget, Shutdown};

use self::admission::Admission;
use self::reflection::ReflectionApi;
use self::services::Services;
use crate::limits::{GROUP_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, UNAUTHENTICATED_REQUEST_BYTES_MAX};
use crate::telemetry::RpcMetrics;

/// The services that are available while the node starts: health and reflection. `responses` is the memory for
/// responses that clients have not received.
pub(crate) fn startup_services(
    health: &HealthApi,
    responses: &MemoryBudget,
    shutdown: &Shutdown,
) -> Result<Services, tonic_reflection::server::Error> {
    let inner = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(varve_api::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?
        .max_decoding_message_size(UNAUTHENTICATED_REQUEST_BYTES_MAX);
    let reflection = ReflectionApi { inner, responses: responses.clone(), shutdown: shutdown.clone() };
    Ok(Services::default().with(health.service()).with(reflection))
}

/// The services of a node that has started. `responses` is the same as for [`startup_services`].
pub(crate) fn services(
    broker: &Arc<Broker>,
    metrics: &RpcMetrics,
    responses: &MemoryBudget,
    debug: DebugApi,
    recovery: ControllerRecovery,
) -> Services {
    let log = LogServiceServer::new(log::LogApi { broker: Arc::clone(broker), metrics: metrics.clone() });
    let cluster = ClusterServiceServer::new(cluster::ClusterApi { broker: Arc::clone(broker), recovery });
    let backup = BackupServiceServer::new(backup::BackupApi { broker: Arc::clone(broker) });
    let book = LogServer::new(book::BookApi { broker: Arc::clone(broker), metrics: metrics.clone() });
    let group = GroupServiceServer::new(group::GroupApi { broker: Arc::clone(broker) });
    let transaction =
        TransactionServiceServer::new(transaction::TransactionApi { broker: Arc::clone(broker) });
    let book = book::BookService(book.max_decoding_message_size(MESSAGE_BYTES_MAX));
    let budget = &broker.produce_budget;
    Services::default()
        .with(Admission::new(
            log.max_decoding_message_size(MESSAGE_BYTES_MAX),
            budget,
            responses,
            REQUEST_BYTES_MAX,
        ))
        .with(Admission::new(cluster, budget, responses, REQUEST_BYTES_MAX))
        .with(Admission::new(
            group.max_decoding_message_size(GROUP_REQUEST_BYTES_MAX),
            budget,
            responses,
            GROUP_REQUEST_BYTES_MAX,
        ))
        .with(Admission::new(transaction, budget, responses, REQUEST_BYTES_MAX))
        .with(Admission::new(backup, budget, responses, REQUEST_BYTES_MAX))
        .with(DebugServiceServer::new(debug).max_decoding_message_size(REQUEST_BYTES_MAX))
        .with(Admission::new(book, budget, responses, REQUEST_BYTES_MAX))
}
