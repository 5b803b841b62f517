//! `varve.v1.GroupService`: consumer groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tonic::Request;
use varve_api::prost_types;
use varve_api::time::{duration_from_proto, duration_to_proto};
use varve_api::v1;
use varve_api::v1::group_service_server::GroupService;
use varve_broker::Broker;
use varve_broker::error::invalid;
use varve_broker::groups::{
    CommittedOffset, CommittedPosition, CommittingMember, GroupDescription, GroupMember, LeaveOptions,
    MemberHeartbeat, NamedPartition, PartitionLag, PartitionOffset,
};
use varve_broker::topics::TopicPartition;
use varve_broker::transactions::Protocol;
use varve_controller::PARTITIONS_MAX;
use varve_types::{ApiError, Offset, Reason, TopicId, TopicName, meta};

use super::convert::{Answer, handle, open_transaction_to_proto, to_proto_time};
use super::transaction::transactional_producer;
use crate::security::ConnectInfo;

/// The session timeout of a member that does not request one.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The rebalance timeout of a member that does not request one: the time in which it has to release partitions.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, Debug)]
pub(crate) struct GroupApi {
    pub(super) broker: Arc<Broker>,
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl GroupService for GroupApi {
    async fn heartbeat(&self, request: Request<v1::HeartbeatRequest>) -> Answer<v1::HeartbeatResponse> {
        let connection = request.extensions().get::<ConnectInfo>();
        let client_host = connection.map(|info| info.caller.addr().ip().to_string()).unwrap_or_default();
        handle(&self.broker, request, |ctx, request| async move {
            let subscription = request.subscription.as_ref();
            // A member without topics would wait for partitions forever. Kafka's clients may do so, but do not call this.
            if subscription.is_some_and(|subscription| subscription.topics.is_empty()) {
                return Err(invalid("subscription.topics", "a member needs at least one topic"));
            }
            let assignor = match subscription.map_or("", |subscription| &subscription.assignor) {
                "" => None,
                name => Some(name.parse().map_err(|error| invalid("subscription.assignor", error))?),
            };
            let session_timeout = subscription.and_then(|subscription| subscription.session_timeout.as_ref());
            let rebalance_timeout =
                subscription.and_then(|subscription| subscription.rebalance_timeout.as_ref());
            let heartbeat = MemberHeartbeat {
                group: request.group,
                member: request.member_id,
                instance: Some(request.instance_id).filter(|instance| !instance.is_empty()),
                epoch: request.member_epoch,
                topics: subscription.map(|subscription| topic_names(&subscription.topics)).transpose()?,
                pattern: None,
                assignor,
                session_timeout: duration("subscription.session_timeout", session_timeout, SESSION_TIMEOUT)?,
                rebalance_timeout: duration(
                    "subscription.rebalance_timeout",
                    rebalance_timeout,
                    REBALANCE_TIMEOUT,
                )?,
                client_id: subscription
                    .map(|subscription| subscription.client_id.clone())
                    .unwrap_or_default(),
                client_host,
                owned: Some(partitions_from_proto(&request.owned)?),
                wait: duration("max_wait", request.max_wait.as_ref(), Duration::ZERO)?,
            };
            let assignment = self.broker.group_heartbeat(&ctx, heartbeat).await?;
            Ok(v1::HeartbeatResponse {
                member_epoch: assignment.epoch,
                assigned: partitions_to_proto(&assignment.partitions),
            })
        })
        .await
    }

    async fn leave_group(&self, request: Request<v1::LeaveGroupRequest>) -> Answer<v1::LeaveGroupResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            // A member has a new id each time it joins, even a static one.
            let options = LeaveOptions { keep_assignment: request.keep_assignment, may_return: false };
            self.broker.leave_group(&ctx, &request.group, &request.member_id, options).await?;
            Ok(v1::LeaveGroupResponse {})
        })
        .await
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Answer<v1::CommitOffsetsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let v1::CommitOffsetsRequest {
                group,
                member_id,
                member_epoch: epoch,
                sequence,
                offsets,
                transactional_producer: producer,
            } = request;
            let member = (!member_id.is_empty()).then(|| CommittingMember {
                member: member_id.into(),
                epoch,
                sequence,
            });
            let offset = |offset: v1::GroupOffset| {
                Ok(PartitionOffset {
                    target: NamedPartition {
                        topic: TopicName::new(&offset.topic)?,
                        topic_id: offset.topic_id,
                        partition: offset.partition,
                    },
                    offset: checked_offset(offset.offset)?,
                    leader_epoch: -1,
                    metadata: offset.metadata,
                })
            };
            let offsets = offsets.into_iter().map(offset).collect::<Result<Vec<_>, ApiError>>()?;
            let broker = &self.broker;
            let refused = match producer {
                None => broker.commit_offsets(&ctx, &group, member, offsets).await?,
                Some(producer) => {
                    let producer = transactional_producer("transactional_producer", producer)?;
                    broker
                        .commit_offsets_in_transaction(
                            &ctx,
                            &producer,
                            Protocol::New,
                            &group,
                            member,
                            offsets,
                        )
                        .await?
                }
            };
            let refused = refused.into_iter().map(|(topic, partition, error)| v1::RefusedOffset {
                topic: topic.to_string(),
                partition,
                reason: error.reason.name().to_owned(),
                message: error.message,
            });
            Ok(v1::CommitOffsetsResponse { refused: refused.collect() })
        })
        .await
    }

    async fn fetch_offsets(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Answer<v1::FetchOffsetsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let partitions = partitions_from_proto(&request.partitions)?;
            let offsets = self.broker.fetch_stable_offsets(&ctx, &request.group, &partitions).await?;
            let offsets = offsets.into_iter().map(|(target, committed)| Ok((target, committed?)));
            let offsets = offsets.collect::<Result<Vec<_>, ApiError>>()?;
            let offset = |(target, committed): (TopicPartition, CommittedOffset)| v1::GroupOffset {
                topic: target.topic.name.to_string(),
                partition: target.partition,
                offset: committed.offset.get(),
                metadata: committed.metadata.map(|metadata| metadata.to_string()).unwrap_or_default(),
                topic_id: target.topic.id.to_string(),
            };
            Ok(v1::FetchOffsetsResponse { offsets: offsets.into_iter().map(offset).collect() })
        })
        .await
    }

    async fn list_groups(&self, request: Request<v1::ListGroupsRequest>) -> Answer<v1::ListGroupsResponse> {
        handle(&self.broker, request, |ctx, _| async move {
            let groups = self.broker.list_groups(&ctx).await?.into_iter().map(|group| v1::GroupSummary {
                name: group.name.to_string(),
                state: state(group.members, group.state.is_settled()).into(),
                members: u32::try_from(group.members).unwrap_or(u32::MAX),
            });
            Ok(v1::ListGroupsResponse { groups: groups.collect() })
        })
        .await
    }

    async fn describe_group(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Answer<v1::DescribeGroupResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let Some(group) = self.broker.describe_group(&ctx, &request.group).await? else {
                let message = format!("there is no consumer group {:?}", request.group);
                return Err(ApiError::new(Reason::GroupNotFound, message).with(meta::GROUP, &request.group));
            };
            let GroupDescription { assignor, members, positions, .. } = group;
            let committed = positions.iter().map(|position| (position.target.clone(), position.lag_from));
            let lags = self.broker.partition_lags(committed.collect()).await;
            Ok(v1::DescribeGroupResponse {
                state: state(members.len(), group.state.is_settled()).into(),
                assignor: assignor.to_string(),
                members: members.into_iter().map(member).collect(),
                positions: positions.into_iter().zip(lags).map(position).collect(),
            })
        })
        .await
    }

    async fn delete_offsets(
        &self,
        request: Request<v1::DeleteOffsetsRequest>,
    ) -> Answer<v1::DeleteOffsetsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let partitions = partitions_from_proto(&request.partitions)?;
            self.broker.delete_offsets(&ctx, &request.group, &partitions).await?;
            Ok(v1::DeleteOffsetsResponse {})
        })
        .await
    }

    async fn delete_group(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Answer<v1::DeleteGroupResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            self.broker.delete_group(&ctx, &request.group).await?;
            Ok(v1::DeleteGroupResponse {})
        })
        .await
    }
}

fn duration(
    field: &str,
    duration: Option<&prost_types::Duration>,
    default: Duration,
) -> Result<Duration, ApiError> {
    match duration {
        None => Ok(default),
        Some(duration) => {
            duration_from_proto(duration).ok_or_else(|| invalid(field, "it must not be negative"))
        }
    }
}

fn checked_offset(offset: u64) -> Result<Offset, ApiError> {
    let offset = Offset::new(offset);
    // The greatest one would delete the stored offset.
    if offset >= Offset::MAX {
        return Err(invalid("offsets.offset", format!("it must be less than {}", Offset::MAX)));
    }
    Ok(offset)
}

fn topic_names(topics: &[String]) -> Result<Vec<TopicName>, ApiError> {
    topics.iter().map(|topic| TopicName::new(topic).map_err(ApiError::from)).collect()
}

fn partitions_from_proto(topics: &[v1::TopicPartitions]) -> Result<Vec<NamedPartition>, ApiError> {
    if topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() > PARTITIONS_MAX {
        return Err(invalid("partitions", format!("a cluster has at most {PARTITIONS_MAX} partitions")));
    }
    let mut partitions = Vec::new();
    for topic in topics {
        let name = TopicName::new(&topic.topic)?;
        // Checked before it is copied for each partition.
        if !topic.topic_id.is_empty() {
            topic.topic_id.parse::<TopicId>().map_err(|error| invalid("topic_id", error))?;
        }
        partitions.extend(topic.partitions.iter().map(|partition| NamedPartition {
            topic: name.clone(),
            topic_id: topic.topic_id.clone(),
            partition: *partition,
        }));
    }
    Ok(partitions)
}

fn partitions_to_proto(partitions: &[TopicPartition]) -> Vec<v1::TopicPartitions> {
    let mut topics = BTreeMap::<&TopicName, v1::TopicPartitions>::new();
    for TopicPartition { topic, partition, .. } in partitions {
        let found = topics.entry(&topic.name).or_insert_with(|| v1::TopicPartitions {
            topic: topic.name.to_string(),
            partitions: Vec::new(),
            topic_id: topic.id.to_string(),
        });
        found.partitions.push(*partition);
    }
    topics.into_values().collect()
}

fn state(members: usize, is_settled: bool) -> v1::GroupState {
    match (members, is_settled) {
        (0, _) => v1::GroupState::Empty,
        (_, false) => v1::GroupState::Rebalancing,
        (_, true) => v1::GroupState::Stable,
    }
}

fn member(member: GroupMember) -> v1::GroupMember {
    v1::GroupMember {
        id: member.id.to_string(),
        instance_id: member.instance.map(|instance| instance.to_string()).unwrap_or_default(),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        topics: member.topics.iter().map(ToString::to_string).collect(),
        assigned: partitions_to_proto(&member.partitions),
    }
}

fn position((position, lag): (CommittedPosition, Option<PartitionLag>)) -> v1::GroupPosition {
    let lag_time = lag.and_then(|lag| lag.time_ms).map(|ms| duration_to_proto(Duration::from_millis(ms)));
    v1::GroupPosition {
        topic: position.target.topic.name.to_string(),
        partition: position.target.partition,
        member_id: position.owner.map(|owner| owner.to_string()).unwrap_or_default(),
        committed_offset: position.committed.map(Offset::get),
        committed_at: position.committed_at.map(to_proto_time),
        log_start_offset: lag.map(|lag| lag.log_start_offset.get()),
        end_offset: lag.map(|lag| lag.high_watermark.get()),
        lag_records: lag.and_then(|lag| lag.records),
        lag_time,
        open_transaction: lag.and_then(|lag| lag.oldest_open).map(open_transaction_to_proto),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a request of 512 KiB could take gigabytes of memory.
    #[test]
    fn partitions_take_limited_memory() {
        let convert = |topic_id: String, partitions: usize| {
            let topic = "events".to_owned();
            let partitions = vec![0; partitions];
            partitions_from_proto(&[v1::TopicPartitions { topic, partitions, topic_id }])
        };
        assert_eq!(convert(String::new(), PARTITIONS_MAX).unwrap().len(), PARTITIONS_MAX);
        assert_eq!(convert(TopicId::default().to_string(), 1).unwrap().len(), 1);
        assert_eq!(convert(String::new(), PARTITIONS_MAX + 1).unwrap_err().reason, Reason::InvalidRequest);
        assert_eq!(convert("0".repeat(100_000), 1).unwrap_err().reason, Reason::InvalidRequest);
    }
}
