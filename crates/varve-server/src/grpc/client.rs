//! gRPC requests to other nodes while this node, or the other one, is not a member of the cluster yet. Peer connections
//! need a member on both sides.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::Request;
use tonic::codegen::http::Uri;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use varve_api::headers;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::cluster_service_client::ClusterServiceClient;
use varve_broker::cluster::{ClusterClient, ClusterInfo, JoinedCluster, NodeRegistration};
use varve_env::net::{BoxStream, Network};
use varve_types::{ApiError, NodeId, Reason};

use super::convert::{cluster_from_proto, server_from_proto};
use crate::limits::KEEPALIVE_BETWEEN_NODES;

/// Longest time to connect to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Nodes to which connections are kept.
const CHANNELS_MAX: usize = 1024;

/// A client of other nodes' `ClusterService`, with one connection to each.
#[derive(Debug)]
pub(crate) struct GrpcClusterClient {
    network: Arc<dyn Network>,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl GrpcClusterClient {
    pub(crate) fn new(network: Arc<dyn Network>) -> Self {
        Self { network, channels: Mutex::default() }
    }

    fn client(&self, addr: &str) -> Result<ClusterServiceClient<Channel>, ApiError> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let channel = match channels.get(addr) {
            Some(channel) => channel.clone(),
            None => {
                if channels.len() >= CHANNELS_MAX {
                    channels.clear();
                }
                let channel = self.open(addr)?;
                channels.insert(addr.to_owned(), channel.clone());
                channel
            }
        };
        Ok(ClusterServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn open(&self, addr: &str) -> Result<Channel, ApiError> {
        let invalid = |_| ApiError::new(Reason::Internal, format!("{addr:?} is not an address of a node"));
        let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(invalid)?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEPALIVE_BETWEEN_NODES)
            .keep_alive_timeout(KEEPALIVE_BETWEEN_NODES);
        let network = Arc::clone(&self.network);
        let addr = addr.to_owned();
        let connector = tower::service_fn(move |_: Uri| connect(Arc::clone(&network), addr.clone()));
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

impl ClusterClient for GrpcClusterClient {
    fn cluster_info(&self, addr: &str) -> BoxFuture<'_, Result<ClusterInfo, ApiError>> {
        let client = self.client(addr);
        async move {
            let answer = client?.get_servers(without_forwarding(v1::GetServersRequest {})).await;
            Ok(cluster_from_proto(answer.map_err(|status| from_status(&status))?.into_inner()))
        }
        .boxed()
    }

    fn join(&self, addr: &str, node: &NodeRegistration) -> BoxFuture<'_, Result<JoinedCluster, ApiError>> {
        let client = self.client(addr);
        let request = v1::JoinClusterRequest {
            name: node.name.clone(),
            rpc_addr: node.rpc_addr.clone(),
            gossip_addr: node.gossip_addr.clone(),
            rack: node.rack.clone(),
            feature_level: node.feature_level.get(),
        };
        async move {
            let answer = client?.join_cluster(without_forwarding(request)).await;
            let v1::JoinClusterResponse { cluster_id, node_id, servers } =
                answer.map_err(|status| from_status(&status))?.into_inner();
            let servers = servers.into_iter().map(server_from_proto).collect();
            Ok(JoinedCluster { cluster_id, node_id: NodeId::new(node_id), servers })
        }
        .boxed()
    }
}

fn without_forwarding<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(headers::FORWARD, MetadataValue::from_static(headers::FORWARD_NEVER));
    request
}

fn connect(network: Arc<dyn Network>, addr: String) -> BoxFuture<'static, io::Result<TokioIo<BoxStream>>> {
    async move {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, network.connect(addr)).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map(TokioIo::new)
    }
    .boxed()
}
