//! Which certificates belong to nodes of this cluster.

use varve_tls::VerifiedCertificate;
use varve_tls::cert::{NodeName, NodeUri, node_of};

/// Distinguishes nodes of this cluster from clients. A node's certificate has the URI `varve://CLUSTER/node/NAME`.
#[derive(Clone, Debug)]
pub(crate) struct PeerRule {
    /// This node, as its own certificate names it.
    this: NodeUri,
}

impl PeerRule {
    /// The rule of a node with this certificate.
    ///
    /// # Errors
    /// Why the certificate is not valid for this node.
    pub(crate) fn of(certificate: &[u8], node_name: &str) -> Result<Self, String> {
        match node_of(certificate).map_err(|error| error.to_string())? {
            Some(this) if this.node.as_str() == node_name => Ok(Self { this }),
            Some(other) => Err(format!(
                "it belongs to node {}, and this node is {node_name}: set node-name, or issue another certificate",
                other.node
            )),
            None => Err(format!(
                "it names no node: issue one with the URI varve://CLUSTER/node/{node_name}, for example with \
                 `varve cert issue --server {node_name}`"
            )),
        }
    }

    /// Checks a certificate that replaces this node's own one while the node runs.
    ///
    /// # Errors
    /// Why other nodes would reject it.
    pub(crate) fn check_renewed(&self, certificate: &[u8]) -> Result<(), String> {
        let renewed = Self::of(certificate, self.this.node.as_str())?;
        if renewed.this.cluster != self.this.cluster {
            return Err("it does not name the same cluster as the former one".to_owned());
        }
        Ok(())
    }

    /// The name of the node that a certificate belongs to.
    ///
    /// # Errors
    /// Why it does not belong to a node of this cluster.
    pub(crate) fn check(&self, certificate: &VerifiedCertificate) -> Result<NodeName, String> {
        if !certificate.is_issued_by_peer_ca() {
            return Err("it was not issued by a CA for nodes".to_owned());
        }
        let cluster = &self.this.cluster;
        match node_of(certificate.der()).map_err(|error| error.to_string())? {
            Some(uri) if uri.cluster == *cluster => Ok(uri.node),
            Some(uri) => {
                Err(format!("it belongs to a node of cluster {}, and this node to {cluster}", uri.cluster))
            }
            None => Err("it belongs to a client, not to a node".to_owned()),
        }
    }
}
