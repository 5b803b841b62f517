//! How the controller continues after most of its voters were lost for good.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use varve_controller::Command;
use varve_types::{ApiError, NodeId, Reason};

use super::view::ClusterView;
use crate::limits::CHECK_INTERVAL;

/// Lets the controller continue with this node alone when an operator requests it. A clone is another handle.
#[derive(Clone, Debug)]
pub struct ControllerRecovery {
    view: ClusterView,
    /// How long no node may object before the controller continues.
    confirmation_time: Duration,
    /// Whether the controller continues with this node. Locked during a request.
    has_continued: Arc<Mutex<bool>>,
}

impl ControllerRecovery {
    /// Requests are refused if any node objects within `confirmation_time`. It must be longer than the restart of a
    /// node, which could otherwise be taken for a lost one, or for one without metadata.
    #[must_use]
    pub fn new(view: ClusterView, confirmation_time: Duration) -> Self {
        Self { view, confirmation_time, has_continued: Arc::default() }
    }

    /// Lets the controller continue with this node alone, because it has lost its majority with the nodes `lost`, which
    /// will never return. Changes that only they have are lost. Without `accept_data_loss`, only checks whether that is
    /// possible now. The caller must have authorized the request.
    ///
    /// After a success, the node has to start again. It then leads the controller, and adds the other nodes.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` with the reasons. Nothing has changed then, and a later request starts from the beginning.
    pub async fn run(&self, lost: &BTreeSet<NodeId>, accept_data_loss: bool) -> Result<(), ApiError> {
        let mut has_continued = self.has_continued.lock().await;
        let since = Instant::now();
        loop {
            // All remaining nodes have to answer. One of them could have newer metadata, and replicas that it would
            // have to delete because older metadata do not contain them.
            self.check(lost).await?;
            if !accept_data_loss {
                return Ok(());
            }
            if since.elapsed() >= self.confirmation_time {
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        let command = Command::RecoverController { lost: lost.iter().copied().collect() };
        let continued = self.view.metadata.continue_alone(&command).await;
        continued.map_err(|error| ApiError::new(Reason::Internal, error.to_string()))?;
        *has_continued = true;
        tracing::warn!(?lost, "the controller continues with this node alone");
        Ok(())
    }

    /// Whether the controller continues with this node, which has to start again for that. If a request is in progress,
    /// waits for its result.
    pub async fn has_continued(&self) -> bool {
        *self.has_continued.lock().await
    }

    async fn check(&self, lost: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let ClusterView { identity, metadata, gossip, addresses } = &self.view;
        let this = self.view.this();
        let known = addresses.peers(this).into_iter().map(|peer| peer.id).collect();
        let mut objections = metadata.check_loss(lost, &known).await;
        // A running node does not answer if its certificate has expired, or a firewall blocks its port.
        for node in gossip.alive_nodes(&identity.cluster_id).into_keys().filter(|node| lost.contains(node)) {
            objections.entry(node).or_insert_with(|| "is not lost: gossip still reaches it".to_owned());
        }
        if objections.is_empty() {
            return Ok(());
        }
        let describe = |(node, objection): (NodeId, String)| match addresses.rpc_addr(node) {
            Some(addr) => format!("server {node} ({addr}) {objection}"),
            None => format!("server {node} {objection}"),
        };
        let objections: Vec<String> = objections.into_iter().map(describe).collect();
        let message =
            format!("the controller cannot continue with server {this} alone: {}", objections.join("; "));
        Err(ApiError::new(Reason::ChangeRefused, message))
    }
}
