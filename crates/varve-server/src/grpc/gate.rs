//! Answers requests while the node starts. It already serves health and reflection. Without a cluster, it also serves
//! the request to create one, and while it waits for the controller's leader, the request to continue without lost
//! servers. Once the node has started, refuses requests for another cluster, and those on connections that were opened
//! while it stops.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::{Grpc, UnaryService};
use varve_api::status::to_status;
use varve_api::v1;
use varve_broker::Shutdown;
use varve_broker::cluster::{ControllerRecovery, InitRequest};
use varve_types::{ApiError, NodeId, Reason, meta};

use super::services::{ResponseFuture, Services};
use crate::http::is_for_another_cluster;
use crate::security::ConnectInfo;

/// The request that a node without a cluster serves.
const INIT_CLUSTER: &str = "/varve.v1.ClusterService/InitCluster";

/// The request that a node also serves while it waits for the leader of the controller.
const RECOVER_CONTROLLER: &str = "/varve.v1.ClusterService/RecoverController";

/// Requests to create a cluster that wait for an answer.
const INIT_REQUESTS_MAX: usize = 4;

/// Passes requests to the node's services once it has started. Some services are always available. A clone is another
/// handle.
#[derive(Clone, Debug)]
pub(crate) struct StartupGate(Arc<GateState>);

#[derive(Debug)]
struct GateState {
    always_available: Services,
    /// The id of the cluster, and the services of a node that has started.
    started: OnceLock<(String, Services)>,
    has_cluster: AtomicBool,
    init: mpsc::Sender<InitRequest>,
    /// Set once the node has opened the metadata.
    recovery: OnceLock<ControllerRecovery>,
    /// The address that the node advertises.
    advertise_addr: String,
}

impl StartupGate {
    /// A closed gate, and the requests to create a cluster that arrive at it.
    pub(crate) fn new(
        always_available: Services,
        advertise_addr: String,
    ) -> (Self, mpsc::Receiver<InitRequest>) {
        let (init, requests) = mpsc::channel(INIT_REQUESTS_MAX);
        let started = OnceLock::new();
        let has_cluster = AtomicBool::new(false);
        let recovery = OnceLock::new();
        let state = GateState { always_available, started, has_cluster, init, recovery, advertise_addr };
        (Self(Arc::new(state)), requests)
    }

    /// The node belongs to a cluster, or is creating one. From now on, it refuses requests to create a cluster.
    pub(crate) fn set_has_cluster(&self) {
        self.0.has_cluster.store(true, Ordering::Relaxed);
    }

    /// Serves requests to continue without lost servers from now on.
    pub(crate) fn set_recovery(&self, recovery: ControllerRecovery) {
        // A node starts once.
        drop(self.0.recovery.set(recovery));
    }

    /// Passes requests for this cluster to these services from now on. Clients need not name the cluster.
    pub(crate) fn open(&self, cluster_id: String, services: Services) {
        // A node starts once.
        drop(self.0.started.set((cluster_id, services)));
    }
}

impl Service<Request<Body>> for StartupGate {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        let GateState { always_available, started, has_cluster, init, recovery, advertise_addr } = &*self.0;
        let connection = request.extensions().get::<ConnectInfo>();
        let is_stopping = connection.is_some_and(|info| info.opened_while_stopping);
        if !is_stopping && let Some(handler) = always_available.find(&request) {
            return handler(request);
        }
        let error = match started.get() {
            _ if is_stopping => Shutdown::error(),
            Some((cluster_id, _)) if is_for_another_cluster(&request, cluster_id) => {
                wrong_cluster(advertise_addr)
            }
            Some((_, services)) => match services.find(&request) {
                Some(handler) => return handler(request),
                None => ApiError::new(Reason::Unimplemented, "this server has no such RPC"),
            },
            None if has_cluster.load(Ordering::Relaxed) => {
                if request.uri().path() == RECOVER_CONTROLLER
                    && let Some(recovery) = recovery.get()
                {
                    let handler = RecoverController(recovery.clone());
                    return async move {
                        Ok(Grpc::new(tonic_prost::ProstCodec::default()).unary(handler, request).await)
                    }
                    .boxed();
                }
                starting()
            }
            None if request.uri().path() == INIT_CLUSTER => {
                let handler = InitCluster(init.clone());
                return async move {
                    Ok(Grpc::new(tonic_prost::ProstCodec::default()).unary(handler, request).await)
                }
                .boxed();
            }
            None => not_initialized(advertise_addr),
        };
        std::future::ready(Ok(to_status(error).into_http())).boxed()
    }
}

/// Passes on a request to create a cluster, and waits for the answer.
struct InitCluster(mpsc::Sender<InitRequest>);

impl UnaryService<v1::InitClusterRequest> for InitCluster {
    type Response = v1::InitClusterResponse;
    type Future = BoxFuture<'static, Result<tonic::Response<v1::InitClusterResponse>, Status>>;

    fn call(&mut self, _request: tonic::Request<v1::InitClusterRequest>) -> Self::Future {
        let init = self.0.clone();
        async move {
            let (answer, answered) = oneshot::channel();
            // Once the node has a cluster, or stops, the request is dropped.
            drop(init.send(InitRequest { answer }).await);
            let joining =
                |_| ApiError::new(Reason::NotInitialized, "this server is joining a cluster: try again");
            let cluster_id = answered.await.map_err(joining).and_then(|answer| answer).map_err(to_status)?;
            Ok(tonic::Response::new(v1::InitClusterResponse { cluster_id }))
        }
        .boxed()
    }
}

/// Serves a request to continue without lost servers.
struct RecoverController(ControllerRecovery);

impl UnaryService<v1::RecoverControllerRequest> for RecoverController {
    type Response = v1::RecoverControllerResponse;
    type Future = BoxFuture<'static, Result<tonic::Response<v1::RecoverControllerResponse>, Status>>;

    fn call(&mut self, request: tonic::Request<v1::RecoverControllerRequest>) -> Self::Future {
        let recovery = self.0.clone();
        async move { recover_controller(&recovery, request.into_inner()).await }.boxed()
    }
}

/// The same for a node that has started. The access guard has authorized the request.
pub(super) async fn recover_controller(
    recovery: &ControllerRecovery,
    request: v1::RecoverControllerRequest,
) -> Result<tonic::Response<v1::RecoverControllerResponse>, Status> {
    let v1::RecoverControllerRequest { lost, accept_data_loss } = request;
    let lost = lost.into_iter().map(NodeId::new).collect();
    recovery.run(&lost, accept_data_loss).await.map_err(to_status)?;
    Ok(tonic::Response::new(v1::RecoverControllerResponse {}))
}

fn wrong_cluster(advertise_addr: &str) -> ApiError {
    let message = format!(
        "the request is for another cluster than that of this server, {advertise_addr}: check forwarded ports, and addresses that another \
         server had before"
    );
    ApiError::new(Reason::WrongCluster, message)
}

fn starting() -> ApiError {
    let message = "this server is starting: it serves once the controller has a leader, which takes a majority of the controller's voters";
    ApiError::new(Reason::NoLeader, message)
}

/// The error contains the address of this node, so that `Broker::add_node` recognises it while it joins.
fn not_initialized(advertise_addr: &str) -> ApiError {
    let message = "this server belongs to no cluster yet: it joins one that it finds, or creates one on request (varve cluster init)";
    ApiError::new(Reason::NotInitialized, message).with(meta::NODE_ADDR, advertise_addr)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::Full;
    use varve_api::status::from_status;

    use super::*;

    /// The start may take long, for example while the controller has no leader.
    #[test]
    fn starting_node_with_a_cluster_refuses_to_create_one_without_waiting() {
        let (mut gate, _requests) = StartupGate::new(Services::default(), String::new());
        gate.set_has_cluster();
        let request = Request::post(INIT_CLUSTER).header("content-type", "application/grpc");
        let request = request.body(Body::new(Full::new(Bytes::from_static(&[0; 5])))).unwrap();
        let response = gate.call(request).now_or_never().expect("the gate does not wait").unwrap();
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(from_status(&status).reason, Reason::NoLeader);
    }
}
