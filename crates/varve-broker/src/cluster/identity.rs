//! A node's identity, and the addresses of its peers, as the data directory keeps them.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use varve_env::Entropy;
use varve_types::{NodeId, PartitionId, ProducerId, TopicId};

/// The first line of the file, with the version of what follows.
const FIRST_LINE: &str = "varve-node 1";

/// The id of the node that created the cluster. Only this node creates the controller's Raft group.
pub const FOUNDER: NodeId = NodeId::new(1);

/// Peers that are kept in the file.
const PEERS_MAX: usize = 1024;

/// The identity of a node: its cluster, and its id and name there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster's id: 32 hexadecimal digits, chosen when the cluster is created.
    pub cluster_id: String,
    /// The node's id, which is never reused in its cluster.
    pub node_id: NodeId,
    /// The name under which the node has joined. The cluster's metadata keep it.
    pub name: String,
}

impl NodeIdentity {
    /// The first node of a new cluster.
    pub fn new_cluster(entropy: &dyn Entropy, name: &str) -> Self {
        let cluster_id = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        Self { cluster_id, node_id: FOUNDER, name: name.to_owned() }
    }

    /// The id of a topic, computed from the id of its first partition. Partition ids are never reused, so that a topic
    /// which is deleted and created again gets another id. Every node computes the same one.
    pub(crate) fn topic_id(&self, first_partition: PartitionId) -> TopicId {
        let mut context = Context::new(&SHA256);
        context.update(self.cluster_id.as_bytes());
        context.update(&first_partition.get().to_be_bytes());
        let digest = context.finish();
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&digest.as_ref()[..16]);
        // Version 8 (RFC 9562) keeps it apart from the two ids that Kafka reserves: all zeros, and zeros that end in 1.
        uuid::Builder::from_custom_bytes(bytes).into_uuid()
    }

    /// The first producer id that the cluster assigns. It differs between clusters, because a producer can outlive its
    /// cluster and continue on a new one with the same address. If two producers then had the same id, batches of one
    /// would count as retries of the other.
    pub(crate) fn first_producer_id(&self) -> ProducerId {
        // At least half of the ids remain.
        let limit = ProducerId::FIRST_NAMED.get() as u128 / 2;
        let cluster = self.cluster_bytes().map_or(0, u128::from_be_bytes);
        ProducerId::new((cluster % limit) as i64)
    }

    /// The cluster's id in the peer protocol; `None` if it is malformed.
    #[must_use]
    pub fn cluster_bytes(&self) -> Option<[u8; 16]> {
        let well_formed = self.cluster_id.len() == 32 && self.cluster_id.is_ascii();
        let id = u128::from_str_radix(&self.cluster_id, 16).ok().filter(|_| well_formed)?;
        Some(id.to_be_bytes())
    }
}

impl fmt::Display for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {}", self.node_id, self.cluster_id)
    }
}

/// The last known addresses of another node. With them a node finds its cluster again after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    /// The node.
    pub id: NodeId,
    /// Its address for gRPC and peers.
    pub rpc_addr: String,
    /// Its address for gossip; empty if unknown.
    pub gossip_addr: String,
}

/// The contents of the file `node` in the data directory. They are text; storage adds a checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFile {
    /// This node.
    pub identity: NodeIdentity,
    /// The other nodes.
    pub peers: Vec<KnownPeer>,
}

impl NodeFile {
    /// A node that knows no peers yet.
    #[must_use]
    pub fn new(identity: NodeIdentity) -> Self {
        Self { identity, peers: Vec::new() }
    }

    /// The file's contents.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let NodeIdentity { cluster_id, node_id, name } = &self.identity;
        let mut text = format!("{FIRST_LINE}\ncluster_id {cluster_id}\nnode_id {node_id}\nname {name}\n");
        for peer in self.peers.iter().take(PEERS_MAX) {
            let KnownPeer { id, rpc_addr, gossip_addr } = peer;
            text += &format!("peer {id} {rpc_addr} {gossip_addr}\n");
        }
        text.into()
    }

    /// Reads the file; `None` if this version cannot have written it. Malformed lines of peers are skipped.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(bytes).ok()?.lines();
        if lines.next() != Some(FIRST_LINE) {
            return None;
        }
        let cluster_id = lines.next()?.strip_prefix("cluster_id ")?.to_owned();
        let node_id = lines.next()?.strip_prefix("node_id ")?.parse().ok()?;
        let name = lines.next()?.strip_prefix("name ")?.to_owned();
        let identity = NodeIdentity { cluster_id, node_id: NodeId::new(node_id), name };
        Some(Self { identity, peers: lines.filter_map(peer).take(PEERS_MAX).collect() })
    }
}

fn peer(line: &str) -> Option<KnownPeer> {
    let mut words = line.strip_prefix("peer ")?.split(' ');
    let id = NodeId::new(words.next()?.parse().ok()?);
    let rpc_addr = words.next()?.to_owned();
    Some(KnownPeer { id, rpc_addr, gossip_addr: words.next().unwrap_or_default().to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_env::SeededEntropy;

    #[test]
    fn node_file_survives_a_round_trip() {
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        assert_eq!(identity.cluster_id.len(), 32);
        assert!(identity.cluster_bytes().is_some());
        let known = |id, gossip: &str| KnownPeer {
            id: NodeId::new(id),
            rpc_addr: "host:8400".to_owned(),
            gossip_addr: gossip.to_owned(),
        };
        let peers = vec![known(2, "host:8401"), known(3, "")];
        let file = NodeFile { identity, peers };
        assert_eq!(NodeFile::decode(&file.encode()), Some(file));
    }

    #[test]
    fn node_file_format_does_not_change() {
        let bytes = b"varve-node 1\ncluster_id 00ff\nnode_id 7\nname node-3\n";
        let file = NodeFile::decode(bytes).unwrap();
        let identity = NodeIdentity {
            cluster_id: "00ff".to_owned(),
            node_id: NodeId::new(7),
            name: "node-3".to_owned(),
        };
        assert_eq!(file.identity, identity);
        assert_eq!(&file.encode()[..], bytes);
        assert_eq!(file.identity.cluster_bytes(), None);
    }

    #[test]
    fn malformed_node_files_are_refused() {
        for bytes in
            [&b""[..], b"varve-node 2\ncluster_id a\nnode_id 1\n", b"\xff", b"varve-node 1\nnode_id 1\n"]
        {
            assert_eq!(NodeFile::decode(bytes), None, "{bytes:?}");
        }
    }
}
