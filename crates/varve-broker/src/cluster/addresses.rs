//! The addresses of the cluster's nodes.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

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

/// Pause after a write to the data directory, in which further changes are collected.
const WRITE_PAUSE: Duration = Duration::from_millis(200);

/// Pause before a failed write is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The addresses of the cluster's nodes: from gossip, or else the metadata, or else the data directory. Until the
/// metadata are current, the data directory has priority over them. A clone is another handle.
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
    ///
    /// `metadata_barrier` returns once the metadata are current. After a start, they are first those of the last
    /// snapshot.
    pub(crate) async fn run(
        self,
        env: Env,
        storage: Storage,
        identity: NodeIdentity,
        members: GossipMembers,
        mut metadata: watch::Receiver<Arc<MetadataState>>,
        metadata_barrier: impl Future<Output = ()>,
    ) {
        let mut metadata_barrier = pin!(metadata_barrier);
        let mut is_current = false;
        let mut member_changes = members.changes();
        // The remembered addresses are those in the data directory.
        let mut written = self.peers(identity.node_id);
        loop {
            let state = Arc::clone(&metadata.borrow_and_update());
            member_changes.borrow_and_update();
            self.refresh(&state, is_current, &members, &identity.cluster_id);
            let peers = self.peers(identity.node_id);
            if peers != written {
                let file = NodeFile { identity: identity.clone(), peers: peers.clone() };
                let storage = storage.clone();
                let outcome = env.blocking.run(move || storage.set_node_file(file.encode())).await;
                match outcome {
                    Ok(()) => written = peers,
                    Err(error) => tracing::warn!(%error, "cannot write the addresses of the other nodes"),
                }
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            tokio::select! {
                () = &mut metadata_barrier, if !is_current => is_current = true,
                changed = metadata.changed() => if changed.is_err() { return },
                () = next_change(&mut member_changes) => {}
                () = tokio::time::sleep(RETRY_PAUSE), if self.peers(identity.node_id) != written => {}
            }
        }
    }

    fn refresh(&self, metadata: &Metadata, is_current: bool, members: &GossipMembers, cluster_id: &str) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if is_current && metadata.nodes().next().is_some() {
            known.clear();
        }
        for node in metadata.nodes() {
            let rpc_addr = node.rpc_addr.clone();
            let gossip_addr = node.gossip_addr.clone();
            known.entry(node.id).or_insert(KnownPeer { id: node.id, rpc_addr, gossip_addr });
        }
        for (id, node) in members.alive_nodes(cluster_id) {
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
    use std::io;
    use std::net::SocketAddr;
    use std::path::Path;

    use tokio::sync::oneshot;
    use varve_controller::Command;
    use varve_env::SeededEntropy;
    use varve_env::disk::{FaultyDisk, OpKind};
    use varve_gossip::MemoryNetwork;
    use varve_replica::StateMachine;
    use varve_storage::StorageConfig;
    use varve_types::Timestamp;

    use super::*;
    use crate::test_cluster::{register, until};

    /// Starts a node whose only peer was removed during the restart, and waits until the data directory shows this.
    async fn forget_removed_node(does_first_write_fail: bool) {
        let disk = FaultyDisk::new(1);
        let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let id = NodeId::new(2);
        let gossip_addr = String::new();
        let peers = vec![KnownPeer { id, rpc_addr: "host:2".to_owned(), gossip_addr }];
        let file = NodeFile { identity: identity.clone(), peers: peers.clone() };
        storage.set_node_file(file.encode()).unwrap();
        if does_first_write_fail {
            disk.fail_nth(OpKind::Rename, 0, io::ErrorKind::StorageFull);
        }
        let mut metadata = MetadataState::default();
        metadata.apply(register("node-1"), Timestamp::default()).unwrap();
        let (_sender, metadata) = watch::channel(Arc::new(metadata));
        let members = GossipMembers::new(None, "host:1".to_owned());
        let book = AddressBook::new(peers);
        let metadata_barrier = std::future::ready(());
        tokio::spawn(book.run(env, storage.clone(), identity, members, metadata, metadata_barrier));
        let forgotten = async || NodeFile::decode(&storage.node_file()?)?.peers.is_empty().then_some(());
        until("the data directory has no address of the removed node", forgotten).await;
    }

    #[tokio::test]
    async fn node_that_was_removed_during_a_restart_is_forgotten() {
        forget_removed_node(false).await;
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_written_again_after_an_error() {
        forget_removed_node(true).await;
    }

    /// Otherwise, a node that restarts twice while the others are down could not find them again.
    #[tokio::test]
    async fn outdated_metadata_do_not_replace_newer_addresses() {
        let env = Env { disk: Arc::new(FaultyDisk::new(1)), ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let mut metadata = MetadataState::default();
        for name in ["node-1", "node-2", "node-3"] {
            metadata.apply(register(name), Timestamp::default()).unwrap();
        }
        let (_sender, metadata) = watch::channel(Arc::new(metadata));
        let members = GossipMembers::new(None, "host:1".to_owned());
        // Since the snapshot, node 2 has moved, and node 4 has joined.
        let addr = |id: u64| format!("host:{id}");
        let peer = |id| KnownPeer { id: NodeId::new(id), rpc_addr: addr(id), gossip_addr: String::new() };
        let book = AddressBook::new(vec![peer(2), peer(4)]);
        let (pass_barrier, passed) = oneshot::channel::<()>();
        let metadata_barrier = async { drop(passed.await) };
        tokio::spawn(book.clone().run(env, storage, identity, members, metadata, metadata_barrier));
        until("the metadata are read", async || book.rpc_addr(NodeId::new(3))).await;
        assert_eq!([2, 4].map(|id| book.rpc_addr(NodeId::new(id))), [2, 4].map(|id| Some(addr(id))));
        pass_barrier.send(()).unwrap();
        let is_gone = async || book.rpc_addr(NodeId::new(4)).is_none().then_some(());
        until("node 4 is removed, because current metadata do not have it", is_gone).await;
        assert_ne!(book.rpc_addr(NodeId::new(2)), Some(addr(2)));
    }

    /// Leaders would look for it there, and find its successor.
    #[test]
    fn lost_node_has_no_address() {
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let mut metadata = MetadataState::default();
        let lost = identity.node_id;
        for command in
            [register("node-1"), register("node-2"), Command::RecoverController { lost: vec![lost] }]
        {
            metadata.apply(command, Timestamp::default()).unwrap();
        }
        // The data directory and gossip still have its address.
        let rpc_addr = "host:1".to_owned();
        let gossip_addr = String::new();
        let book = AddressBook::new(vec![KnownPeer { id: lost, rpc_addr, gossip_addr }]);
        let tags = GossipMembers::tags(Some(&identity), "host:1").unwrap();
        let gossip = MemoryNetwork::new().join("node-1", SocketAddr::from(([127, 0, 0, 1], 1)), tags);
        let members = GossipMembers::new(Some(Arc::new(gossip)), "host:1".to_owned());
        book.refresh(&metadata, false, &members, &identity.cluster_id);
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
