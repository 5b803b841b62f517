//! Which nodes belong to the cluster, according to the metadata: by their ids on peer connections, and by their names on
//! all others.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::SetOnce;
use tokio::time::timeout;
use varve_broker::access::check_node_name;
use varve_broker::cluster::{MetadataLog, next_change};
use varve_controller::Metadata;
use varve_net::{PeerCheck, PeerGate};
use varve_types::NodeId;

use super::{Caller, PeerRule};

/// Longest wait for the controller's leader to confirm the id of an unknown node. Without an answer the node is
/// admitted, because it may be the leader itself.
const ADMISSION_TIMEOUT: Duration = Duration::from_millis(500);

/// Longest wait for the leader's answer about a node that was admitted.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two checks of a node that was admitted.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

const NOT_A_MEMBER: &str = "the certificate belongs to a server that is not a member of the cluster";

/// The nodes of the cluster, as the metadata list them. Until the metadata are open, all nodes are unknown. A clone is
/// another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerRegistry(Arc<SetOnce<MetadataLog>>);

impl PeerRegistry {
    /// Uses the metadata from now on.
    pub(crate) fn open(&self, metadata: MetadataLog) {
        // A node opens its metadata once.
        drop(self.0.set(metadata));
    }

    /// Checks that a node with this name in its certificate is a member of the cluster. The certificate of a node that was
    /// removed, or has not joined yet, gives no rights. Until the metadata are open, this node serves none of its data,
    /// and accepts all names.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub(crate) fn check_member(&self, name: &str) -> Result<(), &'static str> {
        match self.0.get() {
            Some(metadata) if metadata.state().node_by_name(name).is_none() => Err(NOT_A_MEMBER),
            _ => Ok(()),
        }
    }

    /// Returns the reason once a node with this name is removed from the cluster. If there is none at the time of this
    /// call, it has to join first.
    pub(crate) fn until_removed(&self, name: Arc<str>) -> impl Future<Output = &'static str> + use<> {
        let registry = self.clone();
        let mut was_member =
            self.0.get().is_some_and(|metadata| metadata.state().node_by_name(&name).is_some());
        async move {
            let mut states = registry.0.wait().await.follow();
            loop {
                let is_member = states.borrow_and_update().node_by_name(&name).is_some();
                if was_member && !is_member {
                    return NOT_A_MEMBER;
                }
                was_member = is_member;
                next_change(&mut states).await;
            }
        }
    }

    /// Checks the certificate of a node that this node connects to.
    pub(crate) fn check_server(&self, rule: PeerRule) -> PeerCheck {
        let registry = self.clone();
        Arc::new(move |node, certificate| {
            let name = rule.check(certificate)?;
            // An unknown node may be joining, or this node's metadata may be behind.
            registry.check_id(node, Some(name.as_str())).map(drop)
        })
    }

    /// Checks the nodes that connect to this one as `caller`.
    pub(crate) fn gate(&self, caller: Caller) -> Gate {
        Gate { registry: self.clone(), caller }
    }

    fn check_id(&self, node: u64, certified_name: Option<&str>) -> Result<IdCheck, String> {
        match self.0.get() {
            Some(metadata) => check_id(&metadata.state(), NodeId::new(node), certified_name),
            None => Ok(IdCheck::Unconfirmed),
        }
    }
}

/// The result for a node id that was not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdCheck {
    /// The id belongs to the node.
    Confirmed,
    /// No node has the id, or this node's metadata are out of date or not open yet.
    Unconfirmed,
}

/// Checks that a node id belongs to the node whose name is in the certificate of the connection. Without TLS, there is
/// no such name.
///
/// # Errors
/// Why the other side of the connection must not use the id.
fn check_id(metadata: &Metadata, node: NodeId, certified_name: Option<&str>) -> Result<IdCheck, String> {
    match metadata.node(node) {
        Some(known) if known.is_lost() => {
            Err(format!("node {node} ({}) was declared lost: it can only join as a new node", known.name))
        }
        Some(known) => {
            if let Some(certified_name) = certified_name {
                check_node_name(certified_name, &known.name)?;
            }
            Ok(IdCheck::Confirmed)
        }
        None if metadata.was_removed(node) => Err(format!("node {node} was removed from the cluster")),
        None => Ok(IdCheck::Unconfirmed),
    }
}

/// Admits peer connections of one caller.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    registry: PeerRegistry,
    caller: Caller,
}

impl Gate {
    /// Checks that the caller may use a node id.
    fn check_id(&self, node: u64) -> Result<IdCheck, String> {
        match &self.caller {
            Caller::Anonymous { .. } => self.registry.check_id(node, None),
            Caller::Node { name, .. } => self.registry.check_id(node, Some(name)),
            Caller::Client { subject, .. } => Err(format!("its certificate belongs to client {subject:?}")),
            Caller::Unidentified { reason, .. } | Caller::OverLimit { reason, .. } => Err(reason.to_string()),
        }
    }

    /// Like [`Gate::check_id`], but checks an unconfirmed id again with the latest metadata, if the controller's leader
    /// answers in time.
    async fn check_id_at_leader(
        &self,
        node: u64,
        metadata: &MetadataLog,
        time_max: Duration,
    ) -> Result<IdCheck, String> {
        // An anonymous caller needs no confirmation. Without certificates, it would protect nothing, because any caller
        // could use the id of a known node.
        if self.check_id(node)? == IdCheck::Confirmed || matches!(self.caller, Caller::Anonymous { .. }) {
            return Ok(IdCheck::Confirmed);
        }
        match timeout(time_max, metadata.barrier()).await {
            Ok(Ok(())) => match self.check_id(node)? {
                IdCheck::Confirmed => Ok(IdCheck::Confirmed),
                IdCheck::Unconfirmed => Err(format!("the cluster has no node {node}")),
            },
            _ => Ok(IdCheck::Unconfirmed),
        }
    }
}

impl PeerGate for Gate {
    fn admit(&self, node: u64) -> BoxFuture<'_, Result<(), String>> {
        async move {
            match self.registry.0.get() {
                // Without a leader no node can confirm the id, and the election of a leader may need this connection.
                Some(metadata) if metadata.progress().leader.is_some() => {
                    self.check_id_at_leader(node, metadata, ADMISSION_TIMEOUT).await.map(drop)
                }
                _ => self.check_id(node).map(drop),
            }
        }
        .boxed()
    }

    fn revoked(&self, node: u64) -> BoxFuture<'_, String> {
        async move {
            let metadata = self.registry.0.wait().await;
            let mut changes = metadata.follow();
            loop {
                changes.borrow_and_update();
                let check = match self.check_id_at_leader(node, metadata, CHECK_TIMEOUT).await {
                    Err(reason) => return reason,
                    Ok(check) => check,
                };
                let changed = next_change(&mut changes);
                match check {
                    IdCheck::Confirmed => changed.await,
                    IdCheck::Unconfirmed => drop(timeout(CHECK_PAUSE, changed).await),
                }
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_controller::{Command, FeatureLevel};

    fn register(metadata: &mut Metadata, name: &str) {
        let name = name.to_owned();
        let rpc_addr = "host:1".to_owned();
        let gossip_addr = "host:2".to_owned();
        let rack = String::new();
        let feature_level = FeatureLevel::SUPPORTED;
        let replaces = metadata.node_by_name(&name).map(|node| node.id);
        let register = Command::RegisterNode { name, rpc_addr, gossip_addr, rack, feature_level, replaces };
        metadata.apply(&register).unwrap();
    }

    #[test]
    fn node_id_belongs_to_one_node_until_it_is_removed() {
        let mut metadata = Metadata::default();
        for name in ["node-1", "node-2", "node-3"] {
            register(&mut metadata, name);
        }
        let check = |metadata: &Metadata, node, name| check_id(metadata, NodeId::new(node), Some(name));
        assert_eq!(check(&metadata, 2, "node-2"), Ok(IdCheck::Confirmed));
        assert!(check(&metadata, 2, "node-3").unwrap_err().contains("node-3"));
        assert_eq!(check(&metadata, 4, "node-4"), Ok(IdCheck::Unconfirmed));
        assert_eq!(
            check_id(&metadata, NodeId::new(2), None),
            Ok(IdCheck::Confirmed),
            "without TLS there is no name to compare"
        );
        // Its disk was lost, so that it joins as a new node.
        register(&mut metadata, "node-2");
        assert!(check(&metadata, 2, "node-2").unwrap_err().contains("declared lost"));
        assert_eq!(check(&metadata, 4, "node-2"), Ok(IdCheck::Confirmed));
        metadata.apply(&Command::DrainNode { node: NodeId::new(3), drain: true }).unwrap();
        assert_eq!(
            check(&metadata, 3, "node-3"),
            Ok(IdCheck::Confirmed),
            "it is still moving its replicas away"
        );
        metadata.apply(&Command::RemoveNode { node: NodeId::new(3) }).unwrap();
        assert!(check(&metadata, 3, "node-3").unwrap_err().contains("removed"));
    }
}
