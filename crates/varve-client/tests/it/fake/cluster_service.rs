use std::time::Duration;

use futures::StreamExt;
use tokio::time::timeout;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use varve_api::headers::{FORWARD, FORWARD_NEVER};
use varve_api::limits::WATCH_HEARTBEAT_MS;
use varve_api::status::to_status;
use varve_api::v1;
use varve_api::v1::cluster_service_server::ClusterService;
use varve_types::{ApiError, Reason};

use super::TOPIC;
use super::node::Node;
use crate::faults::ProduceFault;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(WATCH_HEARTBEAT_MS);

/// How long a server waits for the reports of others.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[tonic::async_trait]
impl ClusterService for Node {
    async fn get_servers(
        &self,
        _: Request<v1::GetServersRequest>,
    ) -> Result<Response<v1::GetServersResponse>, Status> {
        if self.shared.state().is_uninitialized {
            return Err(to_status(ApiError::new(Reason::NotInitialized, "injected fault")));
        }
        Ok(Response::new(self.shared.state().get_servers(self.id)))
    }

    async fn watch_servers(
        &self,
        _: Request<v1::WatchServersRequest>,
    ) -> Result<Response<BoxStream<v1::WatchServersResponse>>, Status> {
        self.shared.count("watch_servers");
        let shared = self.shared.clone();
        let id = self.id;
        let mut changes = self.shared.servers.subscribe();
        changes.mark_changed();
        let answers = futures::stream::unfold((shared, changes), move |(shared, mut changes)| async move {
            let servers = match timeout(HEARTBEAT_INTERVAL, changes.changed()).await {
                Ok(changed) => {
                    changed.ok()?;
                    Some(shared.state().get_servers(id))
                }
                Err(_) => None,
            };
            Some((Ok(v1::WatchServersResponse { servers }), (shared, changes)))
        });
        if self.shared.state().falls_silent {
            let heartbeat = futures::stream::iter([Ok(v1::WatchServersResponse { servers: None })]);
            return Ok(Response::new(Box::pin(heartbeat.chain(futures::stream::pending()))));
        }
        Ok(Response::new(Box::pin(answers)))
    }

    async fn get_cluster_health(
        &self,
        _: Request<v1::GetClusterHealthRequest>,
    ) -> Result<Response<v1::GetClusterHealthResponse>, Status> {
        let state = self.shared.state();
        let dead_servers = state.members.iter().filter(|member| !member.alive);
        let dead_servers: Vec<_> = dead_servers.map(|member| member.id).collect();
        let healthy = dead_servers.is_empty();
        Ok(Response::new(v1::GetClusterHealthResponse { healthy, dead_servers, ..Default::default() }))
    }

    async fn init_cluster(
        &self,
        _: Request<v1::InitClusterRequest>,
    ) -> Result<Response<v1::InitClusterResponse>, Status> {
        let mut state = self.shared.state();
        if !std::mem::take(&mut state.is_uninitialized) {
            return Err(to_status(ApiError::new(Reason::ClusterExists, "the cluster exists")));
        }
        Ok(Response::new(v1::InitClusterResponse { cluster_id: state.cluster_id.into() }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        let request = request.into_inner();
        let leader = request.to.unwrap_or(0);
        let mut state = self.shared.state();
        if leader as usize >= state.members.len() {
            return Err(to_status(ApiError::new(Reason::NodeNotFound, "no such server")));
        }
        if request.topic == TOPIC {
            let partition = &mut state.partitions[request.partition as usize];
            partition.leader = Some(leader as usize);
            partition.term += 1;
        }
        Ok(Response::new(v1::TransferLeadershipResponse { leader }))
    }

    async fn decommission_server(
        &self,
        request: Request<v1::DecommissionServerRequest>,
    ) -> Result<Response<v1::DecommissionServerResponse>, Status> {
        let request = request.into_inner();
        let mut state = self.shared.state();
        let Some(server) = state.members.get_mut(request.id as usize) else {
            return Err(to_status(ApiError::new(Reason::NodeNotFound, "no such server")));
        };
        server.set_state(match request.cancel {
            true => v1::ServerState::Active,
            false => v1::ServerState::Draining,
        });
        Ok(Response::new(v1::DecommissionServerResponse { server: Some(server.clone()) }))
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        self.shared.count("create_topic");
        let search = self.shared.state().leader_search;
        tokio::time::sleep(search).await;
        let fault = self.shared.state().produce_faults.pop_front();
        if let Some(ProduceFault::Fail(error)) = fault {
            return Err(to_status(error));
        }
        let topic = v1::Topic { name: request.into_inner().name, ..Default::default() };
        Ok(Response::new(v1::CreateTopicResponse { topic: Some(topic) }))
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        // Three pages with one topic each.
        let page: u32 = request.into_inner().page_token.parse().unwrap_or(0);
        let topic = v1::TopicSummary { name: format!("topic-{page}"), ..Default::default() };
        let next_page_token = if page < 2 { (page + 1).to_string() } else { String::new() };
        Ok(Response::new(v1::ListTopicsResponse { topics: vec![topic], next_page_token }))
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::DescribeTopicResponse>, Status> {
        self.shared.count("describe_topic");
        let may_forward = request.metadata().get(FORWARD).is_none_or(|value| value != FORWARD_NEVER);
        if may_forward && self.shared.holds_answers() {
            // The leaders are asked for their offsets, and one of them does not answer.
            tokio::time::sleep(REPORT_TIMEOUT).await;
        }
        let name = request.into_inner().name;
        if name != TOPIC || self.shared.state().is_deleted {
            return Err(to_status(ApiError::new(Reason::TopicNotFound, "no such topic")));
        }
        let state = self.shared.state();
        let led_by = |partition: usize| match state.cut_off {
            // The partitioned server still names the old leader.
            Some(cut_off) if cut_off == self.id => Some(cut_off),
            _ => state.partitions[partition].leader,
        };
        let partition = |partition: usize| v1::Partition {
            partition: partition as u32,
            leader: led_by(partition).map(|leader| leader as u64),
            term: Some(state.partitions[partition].term),
            replicas: (0..state.members.len() as u64).collect(),
            ..Default::default()
        };
        let partitions = (0..state.partitions.len()).map(partition).collect();
        let topic = v1::Topic { name, partitions, id: state.topic_id().to_string(), ..Default::default() };
        Ok(Response::new(v1::DescribeTopicResponse { topic: Some(topic) }))
    }

    async fn trim_topic(
        &self,
        request: Request<v1::TrimTopicRequest>,
    ) -> Result<Response<v1::TrimTopicResponse>, Status> {
        self.check_forward("trim_topic", &request);
        self.shared.state().check_leader(self.id, request.get_ref().partition).map_err(to_status)?;
        Ok(Response::new(v1::TrimTopicResponse { log_start_offset: request.into_inner().before_offset }))
    }
}
