//! `grpc.health.v1`: whether the node is alive and ready.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::Mutex;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use varve_authz::RPCS;
use varve_broker::NodeHealth;

use crate::limits::UNAUTHENTICATED_REQUEST_BYTES_MAX;

/// The empty name: whether the process answers.
const ALIVE: &str = "";
/// Whether the node accepts records. With a full disk it only serves reads.
const PRODUCE: &str = "varve.produce";
/// Whether all replicas of the node are open and undamaged.
const REPLICAS: &str = "varve.replicas";

/// The services that a node serves once it is ready. Health and reflection are always available.
fn services() -> BTreeSet<&'static str> {
    let services = RPCS.iter().filter_map(|rpc| Some(rpc.method.split_once('/')?.0));
    services.filter(|service| !service.starts_with("grpc.")).collect()
}

/// Reports the node's health to clients that ask or watch. A clone is another handle.
#[derive(Clone, Debug)]
pub(crate) struct HealthApi {
    reporter: HealthReporter,
    /// Whether each service was last reported as serving. A report without a change is skipped, because watching
    /// clients would get a message for it.
    reported: Arc<Mutex<BTreeMap<&'static str, bool>>>,
}

impl HealthApi {
    /// For a node that is starting.
    pub(crate) async fn new() -> Self {
        let health = Self { reporter: HealthReporter::new(), reported: Arc::default() };
        health.report(&NodeHealth::default()).await;
        health
    }

    pub(crate) fn service(&self) -> HealthServer<HealthService> {
        HealthServer::new(HealthService::from_health_reporter(self.reporter.clone()))
            .max_decoding_message_size(UNAUTHENTICATED_REQUEST_BYTES_MAX)
    }

    /// Reports every change of the node's health. Never returns while the node runs.
    pub(crate) async fn run(self, health: NodeHealth) {
        let mut changes = health.follow();
        loop {
            changes.borrow_and_update();
            self.report(&health).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Reports the node's present health.
    pub(crate) async fn report(&self, health: &NodeHealth) {
        // Locked before the health is read, so that a report never replaces a newer one.
        let mut reported = self.reported.lock().await;
        let checks = health.now();
        let mut is_serving: BTreeMap<&str, bool> =
            services().into_iter().map(|service| (service, checks.is_ready())).collect();
        is_serving.insert(PRODUCE, checks.accepts_records());
        is_serving.insert(REPLICAS, checks.has_all_replicas());
        for (service, is_serving) in is_serving {
            if reported.insert(service, is_serving) != Some(is_serving) {
                let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
                self.reporter.set_service_status(service, status).await;
            }
        }
    }

    /// Ends the streams of watching clients, which would keep their connections open.
    pub(crate) async fn close(&mut self) {
        for service in services().into_iter().chain([ALIVE, PRODUCE, REPLICAS]) {
            self.reporter.clear_service_status(service).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn delayed_report_has_the_newest_health() {
        let api = HealthApi::new().await;
        let health = NodeHealth::default();
        let other_report = api.reported.lock().await;
        let mut reporting = pin!(api.report(&health));
        assert!(reporting.as_mut().now_or_never().is_none(), "it waits for the other report");
        health.set_started();
        drop(other_report);
        reporting.await;
        assert_eq!(api.reported.lock().await.get(PRODUCE), Some(&true));
    }
}
