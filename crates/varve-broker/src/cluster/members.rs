//! The nodes that are alive, as gossip reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use varve_gossip::{Member, MemberStatus, Membership, Tags, TagsError};
use varve_types::NodeId;

use super::changes::next_change;
use super::identity::NodeIdentity;

/// Names of the tags that nodes publish by gossip.
const CLUSTER: &str = "cluster";
const NODE: &str = "id";
const RPC: &str = "rpc";
/// A node whose disk is full has this tag with the value [`FULL`].
const DISK: &str = "disk";
const FULL: &str = "full";

/// How long a node waits for gossip to show an existing cluster before it creates one.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// The members that gossip knows, as nodes of a cluster. They are a hint: decisions are made by the controller. Without
/// gossip all nodes count as alive. A clone is another handle.
#[derive(Clone, Debug)]
pub struct GossipMembers {
    membership: Option<Arc<dyn Membership>>,
    rpc_addr: String,
}

/// A member of gossip that belongs to a cluster.
#[derive(Clone, Debug)]
pub struct MemberNode {
    /// Its id in its cluster.
    pub id: NodeId,
    /// Its cluster.
    pub cluster_id: String,
    /// Its name.
    pub name: String,
    /// Its address for gRPC and peers.
    pub rpc_addr: String,
    /// Its address for gossip.
    pub gossip_addr: String,
    /// Whether it is alive.
    pub alive: bool,
    /// Whether its disk is full.
    pub disk_full: bool,
}

impl GossipMembers {
    /// The members of `membership`; `None` without gossip. Other nodes reach this one at `rpc_addr`.
    #[must_use]
    pub fn new(membership: Option<Arc<dyn Membership>>, rpc_addr: String) -> Self {
        Self { membership, rpc_addr }
    }

    /// Checks at once whether the file with the gossip keys has changed.
    pub fn reload_keys(&self) {
        if let Some(membership) = &self.membership {
            membership.reload_keys();
        }
    }

    /// The number of members with this status. Nodes for which `was_removed` returns true count as
    /// [`MemberStatus::Left`], unless they are alive.
    pub(crate) fn count(&self, status: MemberStatus, was_removed: impl Fn(&MemberNode) -> bool) -> usize {
        let status_of = |member: Member| {
            let status = member.status;
            let has_left = member_node(member).is_some_and(|node| !node.alive && was_removed(&node));
            if has_left { MemberStatus::Left } else { status }
        };
        self.all().into_iter().map(status_of).filter(|found| *found == status).count()
    }

    /// The members that belong to any cluster.
    #[must_use]
    pub fn nodes(&self) -> Vec<MemberNode> {
        self.all().into_iter().filter_map(member_node).collect()
    }

    /// Waits for a short time until gossip shows a live node of any cluster. Call it before you create a cluster.
    pub async fn wait_for_a_node(&self) -> Option<MemberNode> {
        self.membership.as_ref()?;
        let mut changes = self.changes();
        let seen = async {
            loop {
                changes.borrow_and_update();
                if let Some(node) = self.nodes().into_iter().find(|node| node.alive) {
                    return node;
                }
                next_change(&mut changes).await;
            }
        };
        timeout(SEARCH_TIME, seen).await.ok()
    }

    /// The live nodes of a cluster; `None` without gossip.
    pub(crate) fn alive(&self, cluster_id: &str) -> Option<BTreeSet<NodeId>> {
        self.membership.as_ref()?;
        Some(self.alive_nodes(cluster_id).into_keys().collect())
    }

    /// The live nodes of a cluster with their addresses.
    pub(crate) fn alive_nodes(&self, cluster_id: &str) -> BTreeMap<NodeId, MemberNode> {
        let nodes = self.nodes().into_iter().filter(|node| node.alive && node.cluster_id == cluster_id);
        nodes.map(|node| (node.id, node)).collect()
    }

    /// Describes each cluster except `own_id` that has live nodes, and what to do about it.
    ///
    /// There are two clusters by mistake if a node was started with bootstrap after its disk was lost, or if two nodes
    /// have created one at the same time. Both may have acknowledged records, so only an operator can choose.
    pub(crate) fn other_clusters(&self, own_id: &str) -> Vec<String> {
        let mut clusters: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for node in self.nodes().into_iter().filter(|node| node.alive && node.cluster_id != own_id) {
            clusters
                .entry(node.cluster_id)
                .or_default()
                .insert(format!("{} at {}", node.name, node.rpc_addr));
        }
        let describe = |(cluster_id, servers): (String, BTreeSet<String>)| {
            let servers = Vec::from_iter(servers).join(", ");
            format!(
                "gossip shows another cluster, {cluster_id}, with {servers}: stop the cluster that was created by \
                 mistake, save its records with `varve export`, and start its servers with empty data directories and \
                 without bootstrap; if both are wanted, give each its own gossip key"
            )
        };
        clusters.into_iter().map(describe).collect()
    }

    /// The nodes of a cluster that are not alive, and how long this node has seen that.
    pub(crate) fn down_for(&self, cluster_id: &str) -> BTreeMap<NodeId, Duration> {
        let down = self.all().into_iter().filter(|member| !member.is_alive());
        let nodes = down.filter_map(|member| {
            let down_for = member.status_since.elapsed();
            member_node(member).filter(|node| node.cluster_id == cluster_id).map(|node| (node.id, down_for))
        });
        nodes.collect()
    }

    /// Notifies of every change of the members. Without gossip there is none.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        match &self.membership {
            Some(membership) => membership.changes(),
            None => watch::channel(0).1,
        }
    }

    /// The tags of a node with this address, and with this identity if it has one.
    ///
    /// # Errors
    /// If they are too long.
    pub fn tags(identity: Option<&NodeIdentity>, rpc_addr: &str) -> Result<Tags, TagsError> {
        let mut tags = Tags::try_from([(RPC, rpc_addr)])?;
        if let Some(identity) = identity {
            tags.insert(CLUSTER, identity.cluster_id.as_str())?;
            tags.insert(NODE, identity.node_id.to_string())?;
        }
        Ok(tags)
    }

    /// Publishes this node's identity by gossip, and whether its disk is full. It may take two seconds.
    pub async fn announce(&self, identity: &NodeIdentity, is_disk_full: bool) {
        let Some(membership) = &self.membership else { return };
        let tags = Self::tags(Some(identity), &self.rpc_addr).and_then(|mut tags| {
            if is_disk_full {
                tags.insert(DISK, FULL)?;
            }
            Ok(tags)
        });
        match tags {
            Ok(tags) => {
                if let Err(error) = membership.set_tags(tags).await {
                    tracing::warn!(%error, "cannot publish this node's identity by gossip");
                }
            }
            Err(error) => tracing::error!(%error, "cannot publish this node's identity by gossip"),
        }
    }

    /// The address at which other nodes reach this one.
    #[must_use]
    pub fn rpc_addr(&self) -> &str {
        &self.rpc_addr
    }

    /// This node's address for gossip; empty without gossip.
    #[must_use]
    pub fn gossip_addr(&self) -> String {
        self.membership
            .as_ref()
            .map_or_else(String::new, |membership| membership.local().gossip_addr.to_string())
    }

    /// Announces that this node leaves for good.
    pub async fn leave(&self) {
        if let Some(membership) = &self.membership {
            membership.leave().await;
        }
    }

    /// Announces that this node stops, so that the other nodes do not rely on it until it is back.
    pub async fn announce_stop(&self) {
        if let Some(membership) = &self.membership {
            membership.announce_stop().await;
        }
    }

    /// Stops gossip.
    pub async fn shutdown(&self) {
        if let Some(membership) = &self.membership {
            membership.shutdown().await;
        }
    }

    fn all(&self) -> Vec<Member> {
        self.membership.as_ref().map(|membership| membership.members()).unwrap_or_default()
    }
}

/// `None` for a member that belongs to no cluster yet.
fn member_node(member: Member) -> Option<MemberNode> {
    let tag = |name| member.tags.get(name).map(str::to_owned);
    Some(MemberNode {
        id: NodeId::new(tag(NODE)?.parse().ok()?),
        cluster_id: tag(CLUSTER)?,
        rpc_addr: tag(RPC)?,
        gossip_addr: member.gossip_addr.to_string(),
        alive: member.is_alive(),
        disk_full: tag(DISK).is_some_and(|state| state == FULL),
        name: member.name,
    })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use varve_env::SeededEntropy;
    use varve_gossip::MemoryNetwork;

    use super::*;

    /// Otherwise, the alert about failed members would last for a day after the node was replaced.
    #[test]
    fn failed_node_counts_as_left_once_the_cluster_has_removed_it() {
        let gossip = MemoryNetwork::new();
        let identity = NodeIdentity::new_cluster(&SeededEntropy::new(1), "node-1");
        let tags = GossipMembers::tags(Some(&identity), "host:1").unwrap();
        let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let _failed = gossip.join("node-1", addr(1), tags);
        let observer = gossip.join("node-2", addr(2), Tags::new());
        gossip.fail("node-1");
        let members = GossipMembers::new(Some(Arc::new(observer)), "host:2".to_owned());
        let counts = |is_removed: bool| {
            let statuses = [MemberStatus::Alive, MemberStatus::Failed, MemberStatus::Left];
            statuses.map(|status| members.count(status, |node| is_removed && node.id == identity.node_id))
        };
        assert_eq!(counts(false), [1, 1, 0]);
        assert_eq!(counts(true), [1, 0, 1]);
    }
}
