//! The nodes of the cluster.

use crate::limits::{ADDRESS_BYTES_MAX, NODE_NAME_BYTES_MAX, NODES_MAX, RACK_BYTES_MAX, REMOVED_NAMES_MAX};
use crate::{FeatureLevel, MetadataError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use varve_types::{NodeId, Timestamp};

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id, at least 1 and never reused.
    pub id: NodeId,
    /// Its name, unique among the nodes that are not lost.
    pub name: String,
    /// Address for clients and peers, as `host:port`.
    pub rpc_addr: String,
    /// Address for gossip, as `host:port`.
    pub gossip_addr: String,
    /// Its rack, a failure domain; empty if none is configured. All nodes without a rack count as one rack.
    pub rack: String,
    /// Its state in the cluster.
    pub state: NodeState,
    /// The highest feature level that it supports, as reported at its last start.
    pub feature_level: FeatureLevel,
    /// When its last maintenance ends. It may have ended already: see [`Node::maintenance_end`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance_end_ms: Option<Timestamp>,
}

/// The intended state of a node. [`crate::Liveness`] tells whether it is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It accepts replicas.
    #[default]
    Active,
    /// Its replicas are being moved away, and then it is removed.
    Draining,
    /// Its disk is gone and it will never return: a node with an empty disk registered under its name, or an
    /// operator declared it lost.
    Lost,
}

impl Node {
    /// Whether it accepts new replicas.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == NodeState::Active
    }

    /// When its maintenance ends, if it is in maintenance at the time `now`. A draining or lost node never is. See
    /// [`Command::MaintainNode`](crate::Command::MaintainNode).
    #[must_use]
    pub fn maintenance_end(&self, now: Timestamp) -> Option<Timestamp> {
        self.maintenance_end_ms.filter(|end| self.is_active() && now < *end)
    }

    /// Whether it will never return.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.state == NodeState::Lost
    }
}

/// The nodes by id. After the first node has registered, at least one is always active.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Nodes {
    by_id: BTreeMap<NodeId, Arc<Node>>,
    /// Ids are never reused.
    next_id: u64,
    /// The names of nodes that an operator has removed or declared lost, the oldest first. They cannot be registered, so
    /// that the certificates of these nodes give no access.
    removed_names: VecDeque<String>,
}

/// The description that a node reports of itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeDescription<'a> {
    pub(crate) rpc_addr: &'a str,
    pub(crate) gossip_addr: &'a str,
    pub(crate) rack: &'a str,
    pub(crate) feature_level: FeatureLevel,
}

impl Default for Nodes {
    fn default() -> Self {
        Self { by_id: BTreeMap::new(), next_id: 1, removed_names: VecDeque::new() }
    }
}

impl Nodes {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Node> {
        self.by_id.values().map(Arc::as_ref)
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &Node> {
        self.iter().filter(|node| node.is_active())
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Node> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    /// The highest id ever assigned.
    pub(crate) fn last_id(&self) -> Option<NodeId> {
        (self.next_id > 1).then(|| NodeId::new(self.next_id - 1))
    }

    pub(crate) fn was_removed(&self, id: NodeId) -> bool {
        id.get() != 0 && id.get() < self.next_id && !self.by_id.contains_key(&id)
    }

    /// Returns the node with this name that is not lost.
    pub(crate) fn by_name(&self, name: &str) -> Option<&Node> {
        self.iter().find(|node| node.name == name && !node.is_lost())
    }

    pub(crate) fn is_name_removed(&self, name: &str) -> bool {
        self.removed_names.iter().any(|removed| removed == name)
    }

    /// Adds the name of a node that is about to be removed or declared lost to the removed names. The name of a lost
    /// node is skipped: it belongs to its replacement, or was added when the node was declared lost.
    fn remove_name(&mut self, id: NodeId) {
        let Ok(node) = self.not_lost(id) else { return };
        let name = node.name.clone();
        if self.removed_names.len() >= REMOVED_NAMES_MAX {
            self.removed_names.pop_front();
        }
        self.removed_names.push_back(name);
    }

    /// Lets a removed name be registered again.
    pub(crate) fn readmit(&mut self, name: &str) -> Result<(), MetadataError> {
        check_text("name", name, 1, NODE_NAME_BYTES_MAX)?;
        if !self.is_name_removed(name) {
            return Err(MetadataError::NodeNameNotRemoved(name.to_owned()));
        }
        self.removed_names.retain(|removed| removed != name);
        Ok(())
    }

    /// Adds a node. The one that it replaces becomes lost.
    pub(crate) fn register(
        &mut self,
        name: &str,
        description: NodeDescription<'_>,
        replaces: Option<NodeId>,
    ) -> Result<Node, MetadataError> {
        check_text("name", name, 1, NODE_NAME_BYTES_MAX)?;
        description.check()?;
        if self.is_name_removed(name) {
            return Err(MetadataError::NodeNameRemoved(name.to_owned()));
        }
        if self.by_id.len() >= NODES_MAX {
            return Err(MetadataError::TooManyNodes);
        }
        if let Some(holder) = self.by_name(name).map(|node| node.id) {
            if replaces != Some(holder) {
                return Err(MetadataError::NodeNameTaken { name: name.to_owned(), node: holder });
            }
            if let Some(node) = self.by_id.get_mut(&holder) {
                Arc::make_mut(node).state = NodeState::Lost;
            }
        }
        let id = NodeId::new(self.next_id);
        let node = Node {
            id,
            name: name.to_owned(),
            rpc_addr: description.rpc_addr.to_owned(),
            gossip_addr: description.gossip_addr.to_owned(),
            rack: description.rack.to_owned(),
            state: NodeState::Active,
            feature_level: description.feature_level,
            maintenance_end_ms: None,
        };
        self.next_id += 1;
        self.by_id.insert(id, Arc::new(node.clone()));
        Ok(node)
    }

    /// Returns a node with a new description, without storing it.
    pub(crate) fn with_description(
        &self,
        id: NodeId,
        description: NodeDescription<'_>,
    ) -> Result<Node, MetadataError> {
        let node = self.not_lost(id)?;
        description.check()?;
        Ok(Node {
            rpc_addr: description.rpc_addr.to_owned(),
            gossip_addr: description.gossip_addr.to_owned(),
            rack: description.rack.to_owned(),
            feature_level: description.feature_level,
            ..node.clone()
        })
    }

    /// Returns a node with another state, without storing it.
    pub(crate) fn with_state(&self, id: NodeId, state: NodeState) -> Result<Node, MetadataError> {
        let node = self.not_lost(id)?;
        if state != NodeState::Active && self.active().all(|active| active.id == id) {
            return Err(MetadataError::LastActiveNode(id));
        }
        Ok(Node { state, ..node.clone() })
    }

    pub(crate) fn put(&mut self, node: Node) {
        if node.is_lost() {
            self.remove_name(node.id);
        }
        self.by_id.insert(node.id, Arc::new(node));
    }

    /// Declares nodes lost. At least one other must remain. If all others are draining, they become active again. Skips
    /// the ids that lost commands may have assigned.
    pub(crate) fn recover(&mut self, lost: &[NodeId]) {
        let has_active = self.active().any(|node| !lost.contains(&node.id));
        for node in self.by_id.clone().into_values() {
            let state = match node.state {
                _ if lost.contains(&node.id) => NodeState::Lost,
                NodeState::Draining if !has_active => NodeState::Active,
                state => state,
            };
            self.put(Node { state, ..Arc::unwrap_or_clone(node) });
        }
        self.next_id += NODES_MAX as u64;
    }

    /// Checks that a node is draining or lost. Its replicas are not checked.
    pub(crate) fn check_removable(&self, id: NodeId) -> Result<(), MetadataError> {
        if self.existing(id)?.is_active() {
            return Err(MetadataError::NodeActive(id));
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.remove_name(id);
        self.by_id.remove(&id);
    }

    /// Returns a node, even if it is lost.
    pub(crate) fn existing(&self, id: NodeId) -> Result<&Node, MetadataError> {
        match self.get(id) {
            Some(node) => Ok(node),
            None if self.was_removed(id) => Err(MetadataError::NodeRemoved(id)),
            None => Err(MetadataError::NodeNotFound(id)),
        }
    }

    /// Returns a node that is not lost.
    pub(crate) fn not_lost(&self, id: NodeId) -> Result<&Node, MetadataError> {
        let node = self.existing(id)?;
        if node.is_lost() { Err(MetadataError::NodeLost(id)) } else { Ok(node) }
    }
}

impl NodeDescription<'_> {
    fn check(&self) -> Result<(), MetadataError> {
        check_text("rpc_addr", self.rpc_addr, 1, ADDRESS_BYTES_MAX)?;
        check_text("gossip_addr", self.gossip_addr, 0, ADDRESS_BYTES_MAX)?;
        check_text("rack", self.rack, 0, RACK_BYTES_MAX)
    }
}

fn check_text(field: &'static str, text: &str, min: usize, max: usize) -> Result<(), MetadataError> {
    if (min..=max).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    let text = text.chars().take(max).collect();
    Err(MetadataError::NodeText { field, text, min, max })
}
