//! The network between nodes: the interface, and its implementation over framed connections.

use super::messages::{PeerError, PeerRequest, PeerResponse};
use super::peers::Peers;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::time::Instant;
use varve_env::telemetry::{Histogram, KeyValue, Telemetry, catalogue};
use varve_net::{Payload, PeerClient, PeerHandler, PeerLane};
use varve_types::{NodeId, PartitionId};

/// Sends requests to other nodes. Requests to the same node, group and lane should arrive in the order in which the
/// futures are first polled: a follower rejects entries that arrive too early, and the leader must send them again. The
/// caller sets a timeout. Dropping the future cancels the request on this node only: the peer may still execute it.
pub trait PeerNetwork: Send + Sync + Debug + 'static {
    /// Sends a request to another node's replica of a group.
    fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>>;
}

/// Sends requests to other nodes through a [`PeerClient`].
#[derive(Clone, Debug)]
pub struct WireNetwork {
    client: PeerClient,
    round_trip: Histogram<f64>,
}

impl WireNetwork {
    /// Creates a network over the client's connections. `telemetry` gets the round trip times of control messages.
    #[must_use]
    pub fn new(client: PeerClient, telemetry: &Telemetry) -> Self {
        Self { client, round_trip: telemetry.histogram(&catalogue::PEER_ROUND_TRIP) }
    }
}

impl PeerNetwork for WireNetwork {
    fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let Self { client, round_trip } = self.clone();
        async move {
            let payload = Payload::new(request.encode(group));
            let lane = request.lane();
            let since = Instant::now();
            match client.call(to.get(), lane, payload).await {
                Ok(answer) => {
                    // Other requests include the peer's disk writes.
                    if lane == PeerLane::Control {
                        let peer = i64::try_from(to.get()).unwrap_or(i64::MAX);
                        round_trip.record(since.elapsed().as_secs_f64(), &[KeyValue::new("peer", peer)]);
                    }
                    PeerResponse::decode(to, answer)
                }
                Err(error) => {
                    let reason = error.reason.as_ref().to_owned();
                    Err(if error.may_have_arrived {
                        PeerError::Unreachable { node: to, reason }
                    } else {
                        PeerError::NotSent { node: to, reason }
                    })
                }
            }
        }
        .boxed()
    }
}

impl PeerHandler for Peers {
    fn answer(&self, from: u64, lane: PeerLane, request: Bytes) -> BoxFuture<'static, Payload> {
        let peers = self.clone();
        async move {
            let partition = group_of(&request);
            let answer = match PeerRequest::decode(request) {
                Some((group, request)) => Self::answer(&peers, NodeId::new(from), group, request).await,
                None => {
                    tracing::warn!(
                        from,
                        ?lane,
                        "received a malformed request from a peer: check its version"
                    );
                    let reason = "the request is malformed".to_owned();
                    Err(PeerError::Rejected { partition, reason })
                }
            };
            PeerResponse::encode(&answer).into()
        }
        .boxed()
    }
}

/// The group of an encoded request, even if the rest of it is malformed; 0 if it is too short.
fn group_of(request: &[u8]) -> PartitionId {
    PartitionId::new(request.first_chunk().map_or(0, |id| u64::from_le_bytes(*id)))
}
