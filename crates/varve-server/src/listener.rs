//! The public port: one TCP port for gRPC, Kafka's protocol, probes and peers.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use tokio::task::JoinSet;
use tokio::time::timeout;
use varve_broker::PeerService;
use varve_broker::access::log_denial;
use varve_net::{Connection, HelloError, Incoming, Mux, PeerIdentity, Protocol, serve_peer};

use crate::grpc::GrpcServer;
use crate::http::Pages;
use crate::kafka::KafkaEndpoint;
use crate::limits::{HTTP_WRITE_TIMEOUT, OVER_LIMIT_AGE, REFUSED_PEERS_MAX};
use crate::security::{Caller, PeerRegistry, Security, close_when_revoked};

/// Accepts connections, and passes each on by its protocol.
pub(crate) struct Listener {
    /// The port.
    pub(crate) mux: Mux,
    pub(crate) grpc: GrpcServer,
    pub(crate) peers: PeerEndpoint,
    pub(crate) kafka: KafkaEndpoint,
    pub(crate) pages: Pages,
    pub(crate) security: Option<Security>,
    /// The maximum age of HTTP and peer connections with TLS. The former may end earlier ([`client_age`]).
    pub(crate) age_max: Option<Duration>,
}

/// The maximum age of the client connection with this number: from `age_max` down to four fifths of it. Clients that
/// connect at the same time, such as after a restart, would otherwise all connect again at the same time.
fn client_age(age_max: Duration, number: u32) -> Duration {
    const AGES: u32 = 1000;
    age_max - age_max / (5 * AGES) * (number % AGES)
}

/// Serves the connections of other nodes, once this node has its identity. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerEndpoint(Arc<OnceLock<PeerServer>>);

/// Serves the connections of other nodes.
#[derive(Clone, Debug)]
pub(crate) struct PeerServer {
    pub(crate) identity: PeerIdentity,
    pub(crate) service: PeerService,
    pub(crate) registry: PeerRegistry,
}

impl PeerEndpoint {
    /// Serves other nodes from now on.
    pub(crate) fn open(&self, server: PeerServer) {
        // A node gets its identity once.
        drop(self.0.set(server));
    }
}

/// The tasks that serve connections with the protocol between nodes.
#[derive(Debug, Default)]
struct PeerTasks {
    for_nodes: JoinSet<()>,
    /// The connections of clients, which are refused.
    for_clients: JoinSet<()>,
}

impl PeerTasks {
    /// The tasks that serve connections of nodes, or those for clients if `caller` is one. Returns `None` if there are
    /// too many clients. The connections of nodes only have the limit of the port.
    fn tasks_for(&mut self, caller: &Caller) -> Option<&mut JoinSet<()>> {
        let (tasks, max) = match caller {
            Caller::Anonymous { .. } | Caller::Node { .. } => (&mut self.for_nodes, usize::MAX),
            Caller::Client { .. } | Caller::Unidentified { .. } | Caller::OverLimit { .. } => {
                (&mut self.for_clients, REFUSED_PEERS_MAX)
            }
        };
        while tasks.try_join_next().is_some() {}
        (tasks.len() < max).then_some(tasks)
    }
}

impl Listener {
    /// Accepts connections until the port is closed. While the node stops, new clients only get probes and metrics, but
    /// other nodes are still served: requests in progress may need them.
    pub(crate) async fn run(mut self) {
        let mut peers = PeerTasks::default();
        let mut accepted = 0_u32;
        while let Some(Incoming { mut connection, protocol, .. }) = self.mux.next().await {
            let mut caller = match &self.security {
                Some(security) => Caller::of(&connection, &security.peer_rule),
                None => Caller::Anonymous { addr: connection.peer_addr() },
            };
            let certificate_left = self.watch_certificate(&connection, &caller, protocol);
            let age_max = match protocol {
                // Kafka's protocol cannot ask a client to move its requests to another connection.
                Protocol::Kafka => None,
                Protocol::Peer => self.age_max,
                Protocol::Http1 | Protocol::Http2 => {
                    self.age_max.map(|age_max| client_age(age_max, accepted))
                }
            };
            let mut age_max = age_max.into_iter().chain(certificate_left).min();
            accepted = accepted.wrapping_add(1);
            if let Caller::Client { subject, addr } = &caller
                && let Err(limit) = connection.slot().admit(subject)
            {
                let reason = limit.to_string();
                log_denial(subject, *addr, "cluster", "connect", &reason);
                caller = Caller::OverLimit { reason: reason.into(), addr: *addr };
                age_max = Some(OVER_LIMIT_AGE);
            }
            if matches!(protocol, Protocol::Http1 | Protocol::Http2) {
                connection.set_write_timeout(HTTP_WRITE_TIMEOUT);
            }
            match protocol {
                Protocol::Http2 => self.grpc.serve(connection, caller, age_max),
                Protocol::Http1 => {
                    let serving = self.pages.clone().serve_caller(connection, caller, age_max);
                    drop(varve_env::spawn_task(serving));
                }
                // Kafka's protocol cannot report the reason, so the connection is closed.
                Protocol::Kafka if self.refuses_all_requests(&caller) => {}
                Protocol::Kafka => self.kafka.serve(connection, caller, age_max),
                Protocol::Peer => {
                    if let Some(server) = self.peers.0.get()
                        && let Some(tasks) = peers.tasks_for(&caller)
                    {
                        tasks.spawn(server.clone().serve(connection, caller, age_max).boxed());
                    }
                }
            }
        }
    }

    /// Closes a connection as soon as its certificate is rejected, or its node is removed. Returns the time until the
    /// certificate expires, if there is one.
    fn watch_certificate(
        &self,
        connection: &Connection,
        caller: &Caller,
        protocol: Protocol,
    ) -> Option<Duration> {
        let varve_net::Security::Tls { certificate: Some(certificate) } = connection.security() else {
            return None;
        };
        let (Caller::Client { subject: name, addr } | Caller::Node { name, addr }) = caller else {
            return None;
        };
        let tls = self.security.as_ref()?.tls.clone();
        let watched = certificate.clone();
        let rejected =
            async move { format!("the certificate is rejected: {}", tls.until_rejected(&watched).await) };
        close_when_revoked(connection.close_token(), Arc::clone(name), *addr, rejected);
        // On a peer connection, the gate checks the id of the node, and sends it the reason.
        if matches!(caller, Caller::Node { .. }) && protocol != Protocol::Peer {
            let removed = self.pages.nodes.until_removed(Arc::clone(name));
            close_when_revoked(connection.close_token(), Arc::clone(name), *addr, removed);
        }
        certificate.time_left()
    }

    /// Whether a Kafka client has identified itself, but may send no request.
    fn refuses_all_requests(&self, caller: &Caller) -> bool {
        let Caller::Node { name, addr } = caller else { return matches!(caller, Caller::OverLimit { .. }) };
        let checked = self.pages.nodes.check_member(name);
        checked.inspect_err(|reason| log_denial(name, *addr, "cluster", "connect", reason)).is_err()
    }
}

impl PeerServer {
    /// Serves a connection until it ends, at most for `age_max`. The other node then connects again, with its current
    /// certificate.
    async fn serve(self, connection: Connection, caller: Caller, age_max: Option<Duration>) {
        let addr = connection.peer_addr();
        let gate = self.registry.gate(caller);
        let serving = serve_peer(connection, self.identity, &self.service, &gate);
        let served = match age_max {
            Some(age_max) => timeout(age_max, serving).await.unwrap_or(Ok(())),
            None => serving.await,
        };
        match served {
            Ok(()) => {}
            Err(error @ HelloError::Refused { .. }) => {
                log_denial("", addr, "cluster", "connect as a node", &error.to_string());
            }
            Err(error) => tracing::debug!(%error, "connection of another node ended"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::pending;
    use std::net::SocketAddr;

    use varve_controller::NODES_MAX;

    use super::*;

    #[test]
    fn connections_of_the_same_time_reach_their_maximum_age_at_different_times() {
        let hour = Duration::from_secs(3600);
        let ages: BTreeSet<Duration> = (0..1000).map(|number| client_age(hour, number)).collect();
        assert_eq!((ages.len(), ages.last()), (1000, Some(&hour)));
        assert!(ages.first().is_some_and(|first| *first > hour * 4 / 5), "{ages:?}");
    }

    #[tokio::test]
    async fn all_nodes_of_the_largest_cluster_can_connect_but_few_clients() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Caller::Client { subject: "alice".into(), addr };
        let node = Caller::Node { name: "node-2".into(), addr };
        let mut tasks = PeerTasks::default();
        for _ in 0..2 * REFUSED_PEERS_MAX {
            if let Some(tasks) = tasks.tasks_for(&client) {
                tasks.spawn(pending());
            }
        }
        assert_eq!(tasks.for_clients.len(), REFUSED_PEERS_MAX);
        // A node has one connection for each `PeerLane`.
        for _ in 0..6 * NODES_MAX {
            tasks.tasks_for(&node).expect("there is no limit").spawn(pending());
        }
    }
}
