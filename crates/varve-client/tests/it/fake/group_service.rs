use tonic::{Request, Response, Status};
use varve_api::status::to_status;
use varve_api::time::duration_from_proto;
use varve_api::v1;
use varve_api::v1::group_service_server::GroupService;
use varve_types::{ApiError, Reason};

use super::TOPIC;
use super::node::Node;

/// Groups with one member, which owns all partitions. Their offsets are not stored.
#[tonic::async_trait]
impl GroupService for Node {
    async fn heartbeat(
        &self,
        request: Request<v1::HeartbeatRequest>,
    ) -> Result<Response<v1::HeartbeatResponse>, Status> {
        let v1::HeartbeatRequest { member_epoch, max_wait, .. } = request.into_inner();
        if member_epoch != 0 {
            let fault = self.shared.state().heartbeat_fault.clone();
            if let Some(error) = fault {
                return Err(to_status(error));
            }
            let max_wait = max_wait.as_ref().and_then(duration_from_proto);
            tokio::time::sleep(max_wait.expect("the client limits the wait")).await;
        }
        let state = self.shared.state();
        let mut assigned = vec![v1::TopicPartitions {
            topic: TOPIC.to_owned(),
            partitions: (0..state.partitions.len() as u32).collect(),
            topic_id: state.topic_id().to_string(),
        }];
        assigned.extend(state.denied_topic.map(|topic| v1::TopicPartitions {
            topic: topic.to_owned(),
            partitions: vec![0],
            ..Default::default()
        }));
        Ok(Response::new(v1::HeartbeatResponse { member_epoch: 1, assigned }))
    }

    async fn leave_group(
        &self,
        _: Request<v1::LeaveGroupRequest>,
    ) -> Result<Response<v1::LeaveGroupResponse>, Status> {
        Ok(Response::new(v1::LeaveGroupResponse {}))
    }

    async fn commit_offsets(
        &self,
        _: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        self.shared.count("commit_offsets");
        let fault = self.shared.state().commit_faults.pop_front();
        match fault {
            Some(error) => Err(to_status(error)),
            None => Ok(Response::new(v1::CommitOffsetsResponse::default())),
        }
    }

    async fn fetch_offsets(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsResponse>, Status> {
        self.shared.count("fetch_offsets");
        let denied = self.shared.state().denied_topic;
        if request.get_ref().partitions.iter().any(|wanted| Some(wanted.topic.as_str()) == denied) {
            return Err(to_status(ApiError::new(Reason::PermissionDenied, "injected fault")));
        }
        Ok(Response::new(v1::FetchOffsetsResponse::default()))
    }
}
