//! The addresses of the cluster's nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::watch;
use varve_controller::Metadata;
use varve_env::Env;
use varve_net::PeerAddresses;
use varve_storage::Storage;
use varve_types::NodeId;

use super::changes::next_change;
use super::identity::{KnownPeer, NodeFile, NodeIdentity};
use super::members::GossipMembers;
use super::state::MetadataState;

/// The address at which gossip has last shown each node, also before a restart. The metadata only add the nodes that
/// gossip has never shown: after a start, they are first those of an old snapshot. A clone is another handle.
#[derive(Clone, Debug)]
pub struct AddressBook {
    known: Arc<RwLock<BTreeMap<NodeId, KnownPeer>>>,
}

impl AddressBook {
    /// The addresses from before the last restart.
    #[must_use]
    pub fn new(remembered: Vec<KnownPeer>) -> Self {
        let known = remembered.into_iter().map(|peer| (peer.id, peer)).collect();
        Self { known: Arc::new(RwLock::new(known)) }
    }

    /// A node's address for gRPC and peers.
    #[must_use]
    pub fn rpc_addr(&self, node: NodeId) -> Option<String> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&node).map(|peer| peer.rpc_addr.clone())
    }

    /// The addresses of all nodes but `this`.
    pub(crate) fn others(&self, this: NodeId) -> Vec<String> {
        self.peers(this).into_iter().map(|peer| peer.rpc_addr).collect()
    }

    /// The addresses as a lookup function for peer connections.
    #[must_use]
    pub fn for_peers(&self) -> PeerAddresses {
        let book = self.clone();
        Arc::new(move |node| book.rpc_addr(NodeId::new(node)))
    }

    /// Follows metadata and gossip, and keeps the addresses in the data directory. Never returns while the node runs.
    pub(crate) async fn run(
        self,
        env: Env,
        storage: Storage,
        identity: NodeIdentity,
        members: GossipMembers,
        mut metadata: watch::Receiver<Arc<MetadataState>>,
    ) {
        let mut member_changes = members.changes();
        // The remembered addresses are those in the data directory.
        let mut written = self.peers(identity.node_id);
        loop {
            let state = Arc::clone(&metadata.borrow_and_update());
            member_changes.borrow_and_update();
            self.refresh(&state, &members, &identity);
            let peers = self.peers(identity.node_id);
            if peers != written {
                let file = NodeFile { identity: identity.clone(), peers: peers.clone() };
                let storage = storage.clone();
                // The addresses in the file are only hints, so a failed write is not repeated before they change again.
                if let Err(error) = env.blocking.run(move || storage.set_node_file(file.encode())).await {
                    tracing::warn!(%error, "cannot write the addresses of the other nodes");
                }
                written = peers;
            }
            tokio::select! {
                changed = metadata.changed() => if changed.is_err() { return },
                () = next_change(&mut member_changes) => {}
            }
        }
    }

    fn refresh(&self, metadata: &Metadata, members: &GossipMembers, identity: &NodeIdentity) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        known.retain(|id, _| !metadata.was_removed(*id));
        // Without gossip, nothing else has the current address of this node.
        let id = identity.node_id;
        let rpc_addr = members.rpc_addr().to_owned();
        known.insert(id, KnownPeer { id, rpc_addr, gossip_addr: String::new() });
        for node in metadata.nodes() {
            let rpc_addr = node.rpc_addr.clone();
            let gossip_addr = node.gossip_addr.clone();
            known.entry(node.id).or_insert(KnownPeer { id: node.id, rpc_addr, gossip_addr });
        }
        for (id, node) in members.alive_nodes(&identity.cluster_id) {
            known.insert(id, KnownPeer { id, rpc_addr: node.rpc_addr, gossip_addr: node.gossip_addr });
        }
        // A lost node never returns, and its successor usually has its address. Gossip may still show the lost one.
        known.retain(|id, _| metadata.node(*id).is_none_or(|node| !node.is_lost()));
    }

    /// All nodes but `this`, with their addresses.
    pub(super) fn peers(&self, this: NodeId) -> Vec<KnownPeer> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.values().filter(|peer| peer.id != this).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::path::Path;
    use std::time::Duration;

    use varve_controller::Command;
    use varve_env::SeededEntropy;
    use varve_env::disk::FaultyDisk;
    use varve_gossip::MemoryNetwork;
    use varve_replica::StateMachine;
    use varve_storage::StorageConfig;
    use varve_types::Timestamp;

    use super::*;
    use crate::test_cluster::{NO_ADDR, register, until};

    fn peer(id: u64) -> KnownPeer {
        KnownPeer { id: NodeId::new(id), rpc_addr: format!("host:{id}"), gossip_addr: String::new() }
    }

    fn metadata_after(commands: impl IntoIterator<Item = Command>) -> MetadataState {
        let mut metadata = MetadataState::default();
        for command in commands {
            metadata.apply(command, Timestamp::default()).unwrap();
        }
        metadata
    }

    #[tokio::test]
    async fn node_that_was_removed_during_a_restart_is_forgotten() {
        let env = Env { disk: Arc::new(FaultyDisk::new(1)), ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let file = NodeFile { identity: identity.clone(), peers: vec![peer(2)] };
        storage.set_node_file(file.encode()).unwrap();
        let node = NodeId::new(2);
        let drain = Command::DrainNode { node, drain: true };
        let metadata =
            metadata_after([register("node-1"), register("node-2"), drain, Command::RemoveNode { node }]);
        let (_sender, metadata) = watch::channel(Arc::new(metadata));
        let members = GossipMembers::new(None, "host:1".to_owned());
        tokio::spawn(AddressBook::new(file.peers).run(env, storage.clone(), identity, members, metadata));
        let forgotten = async || NodeFile::decode(&storage.node_file()?)?.peers.is_empty().then_some(());
        until("the data directory has no address of the removed node", forgotten).await;
    }

    /// Otherwise, a node that restarts twice while the others are down could not find them again.
    #[test]
    fn outdated_metadata_do_not_replace_newer_addresses() {
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let metadata = metadata_after(["node-1", "node-2", "node-3"].map(register));
        // Since the snapshot, nodes 1 and 2 have moved, and node 4 has joined.
        let members = GossipMembers::new(None, "host:1".to_owned());
        let book = AddressBook::new(vec![peer(2), peer(4)]);
        book.refresh(&metadata, &members, &identity);
        let addrs = [1, 2, 3, 4].map(|id| book.rpc_addr(NodeId::new(id)).unwrap());
        assert_eq!(addrs, ["host:1", "host:2", NO_ADDR, "host:4"]);
    }

    /// Leaders would look for it there, and find its successor.
    #[test]
    fn lost_node_has_no_address() {
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let lost = identity.node_id;
        let recover = Command::RecoverController { lost: vec![lost] };
        let metadata = metadata_after([register("node-1"), register("node-2"), recover]);
        // The data directory and gossip still have its address.
        let book = AddressBook::new(vec![peer(1)]);
        let tags = GossipMembers::tags(Some(&identity), "host:1").unwrap();
        let gossip = MemoryNetwork::new().join("node-1", SocketAddr::from(([127, 0, 0, 1], 1)), tags);
        let members = GossipMembers::new(Some(Arc::new(gossip)), "host:1".to_owned());
        book.refresh(&metadata, &members, &identity);
        assert!(book.rpc_addr(NodeId::new(2)).is_some());
        assert_eq!(book.rpc_addr(lost), None);
    }

    #[tokio::test(start_paused = true)]
    async fn watch_without_a_sender_never_changes() {
        let (sender, mut watch) = watch::channel(0);
        sender.send_replace(1);
        next_change(&mut watch).await;
        drop(sender);
        let change = tokio::time::timeout(Duration::from_secs(60), next_change(&mut watch)).await;
        assert!(change.is_err());
    }
}
