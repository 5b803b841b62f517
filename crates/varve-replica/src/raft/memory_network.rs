//! A network in memory with faults, for tests and simulation.

use super::messages::{PeerError, PeerRequest, PeerResponse};
use super::network::PeerNetwork;
use super::peers::Peers;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use varve_env::Entropy;
use varve_types::{NodeId, PartitionId};

/// Time until a request over a cut link fails.
const FAILURE_DELAY: Duration = Duration::from_millis(5);
/// Loss rates are given in parts of this number.
const LOSS_PARTS: u64 = 1000;

/// A network between nodes of one process. Links can be cut in each direction, slowed down, and made to lose requests
/// and answers. Cheap to clone.
#[derive(Clone)]
pub struct MemoryNetwork(Arc<Mutex<NetworkState>>);

struct NetworkState {
    nodes: BTreeMap<NodeId, Peers>,
    cut: BTreeSet<(NodeId, NodeId)>,
    answers_lost: BTreeSet<(NodeId, NodeId)>,
    delay: Duration,
    lost_per_mille: u64,
    entropy: Arc<dyn Entropy>,
}

impl MemoryNetwork {
    /// Creates a network without nodes and without faults. `entropy` chooses the lost requests.
    #[must_use]
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        let nodes = BTreeMap::new();
        let cut = BTreeSet::new();
        let answers_lost = BTreeSet::new();
        let state =
            NetworkState { nodes, cut, answers_lost, delay: Duration::ZERO, lost_per_mille: 0, entropy };
        Self(Arc::new(Mutex::new(state)))
    }

    /// The network as `node` uses it.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Arc<dyn PeerNetwork> {
        Arc::new(NodeNetwork { from: node, network: self.clone() })
    }

    /// Connects a node, replacing any earlier one with the same id.
    pub fn connect(&self, peers: &Peers) {
        drop(self.lock().nodes.insert(peers.node(), peers.clone()));
    }

    /// Disconnects a node, as if it were down.
    pub fn disconnect(&self, node: NodeId) {
        drop(self.lock().nodes.remove(&node));
    }

    /// Cuts the link from one node to another. The opposite direction remains.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.lock().cut.insert((from, to));
    }

    /// Cuts all links of a node, in both directions.
    pub fn isolate(&self, node: NodeId) {
        let mut state = self.lock();
        let others: Vec<_> = state.nodes.keys().copied().filter(|other| *other != node).collect();
        state.cut.extend(others.iter().flat_map(|other| [(node, *other), (*other, node)]));
    }

    /// Loses the answers of one node to another. Requests in that direction still arrive.
    pub fn lose_answers(&self, of: NodeId, to: NodeId) {
        self.lock().answers_lost.insert((of, to));
    }

    /// Repairs all links.
    pub fn heal(&self) {
        let mut state = self.lock();
        state.cut.clear();
        state.answers_lost.clear();
    }

    /// Sets the transmission time of each request and each answer.
    pub fn set_delay(&self, delay: Duration) {
        self.lock().delay = delay;
    }

    /// Sets how many of a thousand messages are lost, requests and answers alike.
    pub fn set_lost(&self, per_mille: u64) {
        self.lock().lost_per_mille = per_mille.min(LOSS_PARTS);
    }

    /// The receiver of a request, if it arrives.
    fn reach(&self, from: NodeId, to: NodeId) -> Option<Peers> {
        let state = self.lock();
        let lost = state.lost_per_mille > 0 && state.entropy.below(LOSS_PARTS) < state.lost_per_mille;
        if lost || state.cut.contains(&(from, to)) || !state.nodes.contains_key(&from) {
            return None;
        }
        state.nodes.get(&to).cloned()
    }

    fn delay(&self) -> Duration {
        self.lock().delay
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork").finish_non_exhaustive()
    }
}

/// The network as one node uses it.
#[derive(Debug)]
struct NodeNetwork {
    from: NodeId,
    network: MemoryNetwork,
}

impl PeerNetwork for NodeNetwork {
    fn call(
        &self,
        to: NodeId,
        group: PartitionId,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let from = self.from;
        let network = self.network.clone();
        async move {
            wait(network.delay()).await;
            if !network.lock().nodes.contains_key(&to) {
                tokio::time::sleep(FAILURE_DELAY).await;
                return Err(PeerError::NotSent { node: to, reason: "the node is down".to_owned() });
            }
            let lost = || PeerError::Unreachable { node: to, reason: "the link is cut".to_owned() };
            let Some(peers) = network.reach(from, to) else {
                tokio::time::sleep(FAILURE_DELAY).await;
                return Err(lost());
            };
            let answer = peers.answer(from, group, request).await;
            wait(network.delay()).await;
            // The node may have gone down, or the link may have been cut, while the request was handled.
            let is_lost = network.lock().answers_lost.contains(&(to, from));
            if is_lost || network.reach(to, from).is_none() {
                tokio::time::sleep(FAILURE_DELAY).await;
                return Err(lost());
            }
            answer
        }
        .boxed()
    }
}

async fn wait(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}
