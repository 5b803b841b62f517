//! Waits until the nodes have formed a healthy cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use varve_api::v1::{GetClusterHealthResponse, Server, ServerState};
use varve_client::{ClientError, ClientTls};

use super::node::DevNode;
use crate::failure::{Exit, Failure};
use crate::tls::client_builder;

const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(50);
const HEALTH_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this time the next node starts anyway: only the order of node ids depends on it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until all nodes are alive, vote in the controller, and the cluster is healthy. Returns the servers of the
/// cluster.
///
/// # Errors
/// If the time limit is reached.
pub(super) async fn wait_until_healthy(
    nodes: &[DevNode],
    tls: Option<ClientTls>,
    timeout: Duration,
) -> Result<Vec<Server>, Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        let problem = match request_health(nodes, tls.clone()).await {
            Ok((servers, health)) => match problem(nodes, &servers, &health) {
                None => return Ok(servers),
                Some(problem) => problem,
            },
            Err(error) => error.to_string(),
        };
        if Instant::now() + HEALTH_POLL_INTERVAL >= deadline {
            let message = format!("the cluster is not healthy after {}s: {problem}", timeout.as_secs());
            return Err(Failure::new(Exit::Timeout, message).hint("see the logs of the nodes"));
        }
        sleep(HEALTH_POLL_INTERVAL).await;
    }
}

/// Waits until a node has joined the cluster, but not longer than [`JOIN_TIMEOUT`].
pub(super) async fn wait_until_joined(node: &DevNode) {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    while !node.has_joined() && Instant::now() < deadline {
        sleep(JOIN_POLL_INTERVAL).await;
    }
}

/// The address of a cluster of these nodes.
pub(super) fn cluster_address(nodes: &[DevNode]) -> String {
    let members: Vec<String> = nodes.iter().map(DevNode::rpc_addr).collect();
    format!("varve://{}", members.join(","))
}

/// Requests the servers and the health, and readmits the nodes that replace removed ones.
async fn request_health(
    nodes: &[DevNode],
    tls: Option<ClientTls>,
) -> Result<(Vec<Server>, GetClusterHealthResponse), ClientError> {
    // A client backs off after a failed connection, so each request uses a new one.
    let builder = client_builder(tls).call_timeout(HEALTH_REQUEST_TIMEOUT);
    let client = builder.connect(&cluster_address(nodes)).await?;
    let servers = client.unstable().servers().await?.servers;
    let is_missing = |node: &&DevNode| servers.iter().all(|server| server.name != node.name);
    for node in nodes.iter().filter(is_missing).filter(|node| node.was_replaced()) {
        // This fails if the node is already readmitted. After other failures, the next request tries again.
        drop(client.admin().readmit(&node.name).await);
    }
    Ok((servers, client.unstable().cluster_health().await?))
}

/// Why the cluster is not ready yet.
fn problem(nodes: &[DevNode], servers: &[Server], health: &GetClusterHealthResponse) -> Option<String> {
    let is_member = |server: &&Server| {
        server.state() != ServerState::Lost && nodes.iter().any(|node| node.name == server.name)
    };
    let members: Vec<&Server> = servers.iter().filter(is_member).collect();
    let count = nodes.len();
    let alive = members.iter().filter(|server| server.alive).count();
    let voters = members.iter().filter(|server| server.controller_voter).count();
    if alive < count {
        return Some(format!("{alive} of {count} nodes are alive"));
    }
    if voters < count {
        return Some(format!("{voters} of {count} nodes are voters of the controller"));
    }
    if health.controller_leader.is_none() {
        return Some("the controller has no leader".into());
    }
    if !health.healthy {
        return Some(health.problems.first().cloned().unwrap_or_else(|| "it is not healthy".into()));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::ports::NodePorts;
    use super::*;

    #[test]
    fn a_cluster_is_ready_when_all_nodes_vote_and_it_is_healthy() {
        let node = |number| {
            let ports = NodePorts { rpc: 1, gossip: 2, ops: 3 };
            DevNode::new(Path::new("/d"), number, ports, Path::new("/d/key"))
        };
        let nodes = [node(1), node(2), node(3)];
        let server = |id: u64, alive, controller_voter| Server {
            id,
            name: format!("node-{id}"),
            alive,
            controller_voter,
            state: ServerState::Active as i32,
            ..Server::default()
        };
        let good =
            GetClusterHealthResponse { healthy: true, controller_leader: Some(1), ..Default::default() };
        let two = [server(1, true, true), server(2, true, false)];
        assert_eq!(problem(&nodes, &two, &good), Some("2 of 3 nodes are alive".into()));
        let learner = [server(1, true, true), server(2, true, true), server(3, true, false)];
        let expected = "2 of 3 nodes are voters of the controller";
        assert_eq!(problem(&nodes, &learner, &good), Some(expected.into()));
        let all = [server(1, true, true), server(2, true, true), server(3, true, true)];
        assert_eq!(problem(&nodes, &all, &good), None);
        let bad = GetClusterHealthResponse { healthy: false, problems: vec!["x".into()], ..good.clone() };
        assert_eq!(problem(&nodes, &all, &bad), Some("x".into()));
        let no_leader = GetClusterHealthResponse { controller_leader: None, ..good };
        assert_eq!(problem(&nodes, &all, &no_leader), Some("the controller has no leader".into()));
    }
}
