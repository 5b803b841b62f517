//! Administration of the cluster: its servers and leaders.

use std::time::Duration;

use varve_api::v1;
use varve_types::{NodeId, TopicName};

use super::Admin;
use crate::ClientError;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Server {
    /// Its id, which is never reused.
    pub id: NodeId,
    /// Its configured name.
    pub name: String,
    /// Its address for clients, as host:port.
    pub addr: String,
    /// Its rack or zone, if one is configured.
    pub rack: Option<String>,
    /// Its state in the cluster.
    pub state: ServerState,
    /// Whether the server that answered considers it alive.
    pub is_alive: bool,
    /// Whether it leads the controller.
    pub is_controller_leader: bool,
    /// The number of its replicas, including those that are being moved to other servers.
    pub replicas: u32,
    /// The number of partitions that it leads.
    pub leaders: u32,
}

/// The state of a [`Server`] in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerState {
    /// It accepts replicas.
    Active,
    /// Its replicas are being moved to other servers.
    Draining,
    /// It has lost its disk, and will not return under this id.
    Lost,
    /// A state that this version of the client does not know.
    Unknown,
}

/// The health of a cluster, as one of its servers sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// Whether there are no problems.
    pub is_healthy: bool,
    /// Human-readable descriptions of the problems, the most severe first.
    pub problems: Vec<String>,
    /// Human-readable descriptions of other conditions that need attention.
    pub warnings: Vec<String>,
    /// The servers that are not alive.
    pub dead_servers: Vec<NodeId>,
    /// The number of partitions without a leader, which accept no records.
    pub leaderless_partitions: u32,
    /// The number of partitions with too few live replicas.
    pub under_replicated_partitions: u32,
}

impl Server {
    fn from_proto(server: v1::Server) -> Self {
        Self {
            id: NodeId::new(server.id),
            state: match server.state() {
                v1::ServerState::Active => ServerState::Active,
                v1::ServerState::Draining => ServerState::Draining,
                v1::ServerState::Lost => ServerState::Lost,
                v1::ServerState::Unspecified => ServerState::Unknown,
            },
            name: server.name,
            addr: server.rpc_addr,
            rack: Some(server.rack).filter(|rack| !rack.is_empty()),
            is_alive: server.alive,
            is_controller_leader: server.is_leader,
            replicas: server.replicas,
            leaders: server.leaders,
        }
    }
}

impl Admin<'_> {
    /// Returns the current members of the cluster.
    ///
    /// # Errors
    /// `NOT_INITIALIZED` if the server does not belong to a cluster yet; otherwise as for any call.
    pub async fn servers(self) -> Result<Vec<Server>, ClientError> {
        Ok(self.client.unstable().servers().await?.servers.into_iter().map(Server::from_proto).collect())
    }

    /// Returns the health of the cluster.
    ///
    /// # Errors
    /// `NOT_INITIALIZED` if the server does not belong to a cluster yet; otherwise as for any call.
    pub async fn cluster_health(self) -> Result<ClusterHealth, ClientError> {
        let health = self.client.unstable().cluster_health().await?;
        Ok(ClusterHealth {
            is_healthy: health.healthy,
            problems: health.problems,
            warnings: health.warnings,
            dead_servers: health.dead_servers.into_iter().map(NodeId::new).collect(),
            leaderless_partitions: health.leaderless_partitions,
            under_replicated_partitions: health.under_replicated_partitions,
        })
    }

    /// Starts moving all replicas off a server, so that it can be removed; `cancel` stops this. The cluster
    /// continues in the background, and [`Admin::servers`] reports the progress. Idempotent.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the remaining servers cannot hold the replicas, or as for any
    /// call.
    pub async fn decommission(self, server: NodeId, cancel: bool) -> Result<Server, ClientError> {
        let request = v1::DecommissionServerRequest { id: server.get(), cancel };
        Ok(Server::from_proto(self.client.call(request).await?.server.unwrap_or_default()))
    }

    /// Lets a server join again that was decommissioned or declared lost. A cluster with certificates rejects its name
    /// until then.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND` if the server was not removed or is already readmitted, or as for any call.
    pub async fn readmit(self, name: &str) -> Result<(), ClientError> {
        let request = v1::ReadmitServerRequest { name: name.to_owned() };
        self.client.call(request).await?;
        Ok(())
    }

    /// Starts the maintenance of a server, which ends by itself after this time; 0 ends it now. Until then, other
    /// servers lead, and the replicas of the server are not replaced while it is down. Idempotent.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server is lost, or as for any call.
    pub async fn maintain(self, server: NodeId, time: Duration) -> Result<(), ClientError> {
        let duration_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let request = v1::MaintainServerRequest { id: server.get(), duration_ms };
        self.client.call(request).await?;
        Ok(())
    }

    /// Initializes a new cluster on a server that belongs to none, and returns the cluster's id. Servers that
    /// it finds by gossip join it. Connect with the address of one server only, since that server is
    /// initialized.
    ///
    /// # Errors
    /// `CLUSTER_EXISTS`, or as for any call. If the answer was lost, the cluster may exist: see
    /// [`ClientError::may_have_happened`].
    pub async fn init_cluster(self) -> Result<String, ClientError> {
        Ok(self.client.call(v1::InitClusterRequest {}).await?.cluster_id)
    }

    /// Transfers the leadership of a partition to the replica on `to`, which also becomes the preferred leader, or to any
    /// replica that is up to date. Waits for the new leader and returns it.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server has no such
    /// replica or it lags too far behind, or as for any call.
    pub async fn transfer_leadership(
        self,
        topic: &str,
        partition: u32,
        to: Option<NodeId>,
    ) -> Result<NodeId, ClientError> {
        let topic = TopicName::new(topic)?;
        let request =
            v1::TransferLeadershipRequest { topic: topic.to_string(), partition, to: to.map(NodeId::get) };
        let transferred = self.transfer(request).await;
        self.client.mark_topic_stale(&topic);
        transferred
    }

    /// Lets a partition that has lost the majority of its replicas for good continue with one of them alone: that on
    /// `to`, or the newest intact one. Records that only other replicas have are lost. If no replica is intact and
    /// `recreate` is set, the partition starts again without records. Waits for the new leader and returns it.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the partition has a leader,
    /// the other replicas may still have a majority, or no replica is suitable, or as for any call.
    pub async fn recover_partition(
        self,
        topic: &str,
        partition: u32,
        to: Option<NodeId>,
        recreate: bool,
    ) -> Result<NodeId, ClientError> {
        let topic = TopicName::new(topic)?;
        let request = v1::RecoverPartitionRequest {
            topic: topic.to_string(),
            partition,
            to: to.map(NodeId::get),
            recreate,
        };
        let recovered = self.client.call(request).await;
        self.client.mark_topic_stale(&topic);
        Ok(NodeId::new(recovered?.leader))
    }

    /// Transfers the leadership of the controller to `to`, or to any voter that is up to date. Waits for the
    /// new leader and returns it.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `CHANGE_REFUSED` if the server is not a voter of the controller, or as for any call.
    pub async fn transfer_controller(self, to: Option<NodeId>) -> Result<NodeId, ClientError> {
        let request = v1::TransferLeadershipRequest { to: to.map(NodeId::get), ..Default::default() };
        self.transfer(request).await
    }

    async fn transfer(self, request: v1::TransferLeadershipRequest) -> Result<NodeId, ClientError> {
        // Without a given leader, a second request would move the leadership again.
        let is_idempotent = request.to.is_some();
        let attempts = self.client.attempts(self.client.deadline());
        Ok(NodeId::new(self.client.call_with(attempts, is_idempotent, request).await?.leader))
    }
}
