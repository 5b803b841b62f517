//! `varve.v1.ClusterService`: servers, topics and users.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tonic::codegen::BoxStream;
use tonic::{Request, Response};
use varve_api::limits::{TOPICS_PAGE_MAX, WATCH_HEARTBEAT_MS};
use varve_api::status::to_status;
use varve_api::v1;
use varve_api::v1::cluster_service_server::ClusterService;
use varve_authz::{Action, ApplicableRule, Effect, Object};
use varve_broker::cluster::{ControllerRecovery, NodeRegistration};
use varve_broker::error::invalid;
use varve_broker::replicas::FollowerLag;
use varve_broker::topics::{NewTopic, Topic, TopicChange};
use varve_broker::{
    Broker, ClusterHealth, NodeReport, PartitionDescription, Principal, ReplicaSize, Shutdown,
    UnopenedReplica,
};
use varve_controller::{CleanupPolicy, DirtyRatio, FeatureLevel, Origin, SettingsChange, TopicSettings};
use varve_storage::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use varve_tls::cert::CommonName;
use varve_types::{ApiError, NodeId, Offset, RECORD_BYTES_SETTING_MAX, Reason, TopicName};

use super::convert::{
    Answer, context, handle, open_transaction_to_proto, server_to_proto, servers_response, to_proto_time,
};
use super::gate::recover_controller;

/// Rules and subjects of the policy in one response.
const RULES_LISTED_MAX: usize = 1000;

#[derive(Clone, Debug)]
pub(crate) struct ClusterApi {
    pub(super) broker: Arc<Broker>,
    pub(super) recovery: ControllerRecovery,
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl ClusterService for ClusterApi {
    async fn get_servers(&self, _request: Request<v1::GetServersRequest>) -> Answer<v1::GetServersResponse> {
        Ok(Response::new(servers_response(&self.broker.view.info())))
    }

    async fn watch_servers(
        &self,
        _request: Request<v1::WatchServersRequest>,
    ) -> Answer<BoxStream<v1::WatchServersResponse>> {
        let heartbeat = Duration::from_millis(WATCH_HEARTBEAT_MS);
        let changes = self.broker.servers.watch(self.broker.shutdown.clone(), heartbeat);
        let responses = changes.map(|change| {
            let servers = change.map_err(to_status)?.map(|info| servers_response(&info));
            Ok(v1::WatchServersResponse { servers })
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn get_cluster_health(
        &self,
        request: Request<v1::GetClusterHealthRequest>,
    ) -> Answer<v1::GetClusterHealthResponse> {
        let ctx = context(&request)?;
        // A node that was decommissioned gets no answers from the others, and would report that they have failed.
        if self.broker.shutdown.has_begun() {
            return Err(to_status(Shutdown::error()));
        }
        Ok(Response::new(health_response(self.broker.cluster_health(&ctx).await)))
    }

    async fn init_cluster(
        &self,
        _request: Request<v1::InitClusterRequest>,
    ) -> Answer<v1::InitClusterResponse> {
        let message = format!("the server belongs to a cluster already: it is {}", self.broker.view.identity);
        Err(to_status(ApiError::new(Reason::ClusterExists, message)))
    }

    async fn join_cluster(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Answer<v1::JoinClusterResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let v1::JoinClusterRequest { name, rpc_addr, gossip_addr, rack, feature_level } = request;
            let feature_level = FeatureLevel::new(feature_level);
            let node = NodeRegistration { name, rpc_addr, gossip_addr, rack, feature_level };
            let joined = self.broker.add_node(&ctx, node).await?;
            Ok(v1::JoinClusterResponse {
                cluster_id: joined.cluster_id,
                node_id: joined.node_id.get(),
                servers: joined.servers.iter().map(server_to_proto).collect(),
            })
        })
        .await
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Answer<v1::TransferLeadershipResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let target = match request.topic.as_str() {
                "" => None,
                topic => Some(self.broker.topics.get_any(topic).await?.partition(request.partition)?),
            };
            let to = request.to.map(NodeId::new);
            let leader = self.broker.transfer_leadership(&ctx, target.as_ref(), to).await?;
            Ok(v1::TransferLeadershipResponse { leader: leader.get() })
        })
        .await
    }

    async fn recover_partition(
        &self,
        request: Request<v1::RecoverPartitionRequest>,
    ) -> Answer<v1::RecoverPartitionResponse> {
        handle(&self.broker, request, |_, request| async move {
            let target = self.broker.topics.get_any(&request.topic).await?.partition(request.partition)?;
            let to = request.to.map(NodeId::new);
            let leader = self.broker.recover_partition(&target, to, request.recreate).await?;
            Ok(v1::RecoverPartitionResponse { leader: leader.get() })
        })
        .await
    }

    async fn recover_controller(
        &self,
        request: Request<v1::RecoverControllerRequest>,
    ) -> Answer<v1::RecoverControllerResponse> {
        recover_controller(&self.recovery, request.into_inner()).await
    }

    async fn decommission_server(
        &self,
        request: Request<v1::DecommissionServerRequest>,
    ) -> Answer<v1::DecommissionServerResponse> {
        handle(&self.broker, request, |_, request| async move {
            let node = NodeId::new(request.id);
            self.broker.decommission(node, request.cancel).await?;
            let servers = self.broker.view.info().servers;
            let found = servers.iter().find(|server| server.id == node).map(server_to_proto);
            Ok(v1::DecommissionServerResponse { server: found })
        })
        .await
    }

    async fn readmit_server(
        &self,
        request: Request<v1::ReadmitServerRequest>,
    ) -> Answer<v1::ReadmitServerResponse> {
        handle(&self.broker, request, |_, request| async move {
            self.broker.readmit(&request.name).await?;
            Ok(v1::ReadmitServerResponse {})
        })
        .await
    }

    async fn maintain_server(
        &self,
        request: Request<v1::MaintainServerRequest>,
    ) -> Answer<v1::MaintainServerResponse> {
        handle(&self.broker, request, |_, request| async move {
            self.broker.maintain(NodeId::new(request.id), request.duration_ms).await?;
            Ok(v1::MaintainServerResponse {})
        })
        .await
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Answer<v1::CreateTopicResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Create, &request.name).await?;
            let new = NewTopic {
                name: TopicName::new(&request.name)?,
                partitions: Some(request.partitions).filter(|partitions| *partitions > 0),
                replication_factor: Some(request.replication_factor).filter(|factor| *factor > 0),
                settings: topic_settings(request.settings)?,
            };
            let topic = self.broker.topics.create(new).await?;
            Ok(v1::CreateTopicResponse { topic: Some(describe(&topic, self.broker.describe(&topic))) })
        })
        .await
    }

    async fn list_topics(&self, request: Request<v1::ListTopicsRequest>) -> Answer<v1::ListTopicsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let size = match request.page_size as usize {
                0 => TOPICS_PAGE_MAX,
                size => size.min(TOPICS_PAGE_MAX),
            };
            // The token is the last name of the page before, so that topics may be created and deleted in between.
            let (page, has_more) = self.broker.list_topics(&ctx, &request.page_token, size).await;
            let last = page.last().filter(|_| has_more).map(|topic| topic.name.to_string());
            let mut topics = Vec::new();
            for topic in &page {
                topics.push(v1::TopicSummary {
                    name: topic.name.to_string(),
                    partitions: topic.partition_count(),
                    replication_factor: topic.definition.replication_factor,
                    id: topic.id.to_string(),
                    origin: self.broker.visible_origin(&ctx, topic).await.map(origin_to_proto),
                    incomplete: topic.definition.is_incomplete,
                });
            }
            Ok(v1::ListTopicsResponse { topics, next_page_token: last.unwrap_or_default() })
        })
        .await
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Answer<v1::DescribeTopicResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Describe, &request.name).await?;
            let topics = &self.broker.topics;
            let topic = match request.create_missing {
                true => topics.get_or_create(&ctx, &request.name).await?,
                false => topics.get_any(&request.name).await?,
            };
            if !ctx.may_forward {
                let topic = describe(&topic, self.broker.describe(&topic));
                return Ok(v1::DescribeTopicResponse { topic: Some(topic) });
            }
            let (partitions, lineage) = tokio::join!(
                self.broker.describe_with_reports(&topic),
                self.broker.describe_lineage(&ctx, &topic)
            );
            let topic = v1::Topic {
                origin: lineage.origin.map(origin_to_proto),
                branches: lineage.branches.iter().map(ToString::to_string).collect(),
                shared_bytes: lineage.shared_bytes,
                ..describe(&topic, partitions)
            };
            Ok(v1::DescribeTopicResponse { topic: Some(topic) })
        })
        .await
    }

    async fn alter_topic(&self, request: Request<v1::AlterTopicRequest>) -> Answer<v1::AlterTopicResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Alter, &request.name).await?;
            let name = TopicName::new(&request.name)?;
            let settings = topic_settings(request.settings)?;
            // Settings that the request leaves out stay as they are.
            let mut settings = SettingsChange {
                retention_bytes: settings.retention_bytes.map(Some),
                retention_ms: settings.retention_ms.map(Some),
                segment_bytes: settings.segment_bytes.map(Some),
                record_bytes_max: settings.record_bytes_max.map(Some),
                cleanup_policy: settings.cleanup_policy.map(Some),
                min_compaction_lag_ms: settings.min_compaction_lag_ms.map(Some),
                max_compaction_lag_ms: settings.max_compaction_lag_ms.map(Some),
                delete_retention_ms: settings.delete_retention_ms.map(Some),
                segment_ms: settings.segment_ms.map(Some),
                min_cleanable_dirty_ratio: settings.min_cleanable_dirty_ratio.map(Some),
                remote_storage: settings.remote_storage.map(Some),
                local_retention_ms: settings.local_retention_ms.map(Some),
                local_retention_bytes: settings.local_retention_bytes.map(Some),
                without_effect: BTreeMap::new(),
            };
            for setting in &request.reset_settings {
                match setting.as_str() {
                    "retention_bytes" => settings.retention_bytes = Some(None),
                    "retention_ms" => settings.retention_ms = Some(None),
                    "segment_bytes" => settings.segment_bytes = Some(None),
                    "record_bytes_max" => settings.record_bytes_max = Some(None),
                    "cleanup_policy" => settings.cleanup_policy = Some(None),
                    "min_compaction_lag_ms" => settings.min_compaction_lag_ms = Some(None),
                    "max_compaction_lag_ms" => settings.max_compaction_lag_ms = Some(None),
                    "delete_retention_ms" => settings.delete_retention_ms = Some(None),
                    "segment_ms" => settings.segment_ms = Some(None),
                    "min_cleanable_dirty_ratio" => settings.min_cleanable_dirty_ratio = Some(None),
                    "remote_storage" => settings.remote_storage = Some(None),
                    "local_retention_ms" => settings.local_retention_ms = Some(None),
                    "local_retention_bytes" => settings.local_retention_bytes = Some(None),
                    _ => return Err(invalid("reset_settings", format!("there is no setting {setting:?}"))),
                }
            }
            let change = TopicChange {
                partitions: request.partitions,
                replication_factor: request.replication_factor,
                settings,
            };
            let topic = self.broker.topics.alter(name, change).await?;
            Ok(v1::AlterTopicResponse { topic: Some(describe(&topic, self.broker.describe(&topic))) })
        })
        .await
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Answer<v1::DeleteTopicResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Delete, &request.name).await?;
            self.broker.topics.delete(TopicName::new(&request.name)?).await?;
            Ok(v1::DeleteTopicResponse {})
        })
        .await
    }

    async fn trim_topic(&self, request: Request<v1::TrimTopicRequest>) -> Answer<v1::TrimTopicResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            ctx.authorize(Action::Trim, &request.topic).await?;
            let target = self.broker.topics.get(&request.topic).await?.partition(request.partition)?;
            let log_start_offset =
                self.broker.trim(&ctx, &target, Offset::new(request.before_offset)).await?;
            Ok(v1::TrimTopicResponse { log_start_offset: log_start_offset.get() })
        })
        .await
    }

    async fn create_user(&self, request: Request<v1::CreateUserRequest>) -> Answer<v1::CreateUserResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let v1::CreateUserRequest { name, password, replace } = request;
            // The policy treats users like the subjects of certificates, so both need a valid common name.
            let name = CommonName::new(&name).map_err(|error| invalid("name", error))?;
            self.broker.users.create(&ctx, name.as_str(), password, replace).await?;
            Ok(v1::CreateUserResponse {})
        })
        .await
    }

    async fn list_users(&self, request: Request<v1::ListUsersRequest>) -> Answer<v1::ListUsersResponse> {
        handle(&self.broker, request, |ctx, _| async move {
            let users = self.broker.users.list(&ctx)?.into_iter().map(|(name, password_set_time)| v1::User {
                name,
                password_set_time: Some(to_proto_time(password_set_time)),
            });
            Ok(v1::ListUsersResponse { users: users.collect() })
        })
        .await
    }

    async fn delete_user(&self, request: Request<v1::DeleteUserRequest>) -> Answer<v1::DeleteUserResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            self.broker.users.delete(&ctx, &request.name).await?;
            Ok(v1::DeleteUserResponse {})
        })
        .await
    }

    async fn check_access(
        &self,
        request: Request<v1::CheckAccessRequest>,
    ) -> Answer<v1::CheckAccessResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            if request.object.is_empty() {
                return Err(invalid(
                    "object",
                    "use a topic, group:NAME, transaction:NAME, or * for the cluster",
                ));
            }
            let Principal::Subject(caller) = &ctx.principal else {
                return Ok(v1::CheckAccessResponse { decisions: everything_allowed(), ..Default::default() });
            };
            let subject = if request.subject.is_empty() { &*caller.name } else { request.subject.as_str() };
            if subject != &*caller.name {
                ctx.authorize_object(Action::Admin, Object::Cluster).await?;
            }
            let authorizer = &caller.access.authorizer;
            let mut decisions = Vec::new();
            for action in Action::ALL {
                let decision = authorizer.decide(subject, Object::parse(&request.object), action).await;
                let reason = decision.basis.to_string();
                decisions.push(v1::AccessDecision {
                    action: action.to_string(),
                    allowed: decision.allowed,
                    reason,
                });
            }
            let is_admin = ctx.is_allowed(Action::Admin, Object::Cluster).await;
            let (rules, subjects) = authorizer.with_policy(|policy| {
                let rules = policy.rules_about(subject).into_iter().take(RULES_LISTED_MAX).map(access_rule);
                let subjects =
                    policy.subjects().into_iter().take(if is_admin { RULES_LISTED_MAX } else { 0 });
                (rules.collect(), subjects.map(str::to_owned).collect())
            });
            Ok(v1::CheckAccessResponse { subject: subject.to_owned(), decisions, rules, subjects })
        })
        .await
    }
}

/// The decisions for a caller to whom no policy applies.
fn everything_allowed() -> Vec<v1::AccessDecision> {
    let allowed = |action: Action| v1::AccessDecision {
        action: action.to_string(),
        allowed: true,
        reason: "no policy applies to this client".to_owned(),
    };
    Action::ALL.map(allowed).into()
}

fn access_rule(ApplicableRule { rule, .. }: ApplicableRule) -> v1::AccessRule {
    v1::AccessRule {
        subject: rule.subject.clone(),
        object: rule.object.clone(),
        action: rule.action_word().to_owned(),
        allow: rule.effect == Effect::Allow,
        line: u32::try_from(rule.line).unwrap_or(u32::MAX),
    }
}

fn topic_settings(settings: Option<v1::TopicSettings>) -> Result<TopicSettings, ApiError> {
    let settings = settings.unwrap_or_default();
    let check = |field, value: Option<u64>, min: u64, max: u64| match value {
        Some(value) if !(min..=max).contains(&value) => {
            Err(invalid(field, format!("use {min} to {max}, not {value}")))
        }
        _ => Ok(()),
    };
    check("settings.segment_bytes", settings.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
    check("settings.record_bytes_max", settings.record_bytes_max, 1, RECORD_BYTES_SETTING_MAX as u64)?;
    // Kafka's protocol has to be able to report them.
    let ms_max = i64::MAX.unsigned_abs();
    check("settings.min_compaction_lag_ms", settings.min_compaction_lag_ms, 0, ms_max)?;
    check("settings.max_compaction_lag_ms", settings.max_compaction_lag_ms, 1, ms_max)?;
    check("settings.delete_retention_ms", settings.delete_retention_ms, 0, ms_max)?;
    check("settings.segment_ms", settings.segment_ms, 1, ms_max)?;
    let dirty_ratio = |ratio| {
        DirtyRatio::new(ratio)
            .ok_or_else(|| invalid("settings.min_cleanable_dirty_ratio", format!("use 0 to 1, not {ratio}")))
    };
    let cleanup_policy = match settings.cleanup_policy.map(v1::CleanupPolicy::try_from) {
        None | Some(Ok(v1::CleanupPolicy::Unspecified)) => None,
        Some(Ok(v1::CleanupPolicy::Delete)) => Some(CleanupPolicy::Delete),
        Some(Ok(v1::CleanupPolicy::Compact)) => Some(CleanupPolicy::Compact),
        Some(Ok(v1::CleanupPolicy::CompactDelete)) => Some(CleanupPolicy::CompactDelete),
        Some(Err(error)) => return Err(invalid("settings.cleanup_policy", error)),
    };
    Ok(TopicSettings {
        retention_bytes: settings.retention_bytes,
        retention_ms: settings.retention_ms,
        segment_bytes: settings.segment_bytes,
        record_bytes_max: settings.record_bytes_max,
        cleanup_policy,
        min_compaction_lag_ms: settings.min_compaction_lag_ms,
        max_compaction_lag_ms: settings.max_compaction_lag_ms,
        delete_retention_ms: settings.delete_retention_ms,
        segment_ms: settings.segment_ms,
        min_cleanable_dirty_ratio: settings.min_cleanable_dirty_ratio.map(dirty_ratio).transpose()?,
        remote_storage: settings.remote_storage,
        local_retention_ms: settings.local_retention_ms,
        local_retention_bytes: settings.local_retention_bytes,
        without_effect: BTreeMap::new(),
    })
}

fn cleanup_policy_to_proto(policy: CleanupPolicy) -> i32 {
    let policy = match policy {
        CleanupPolicy::Delete => v1::CleanupPolicy::Delete,
        CleanupPolicy::Compact => v1::CleanupPolicy::Compact,
        CleanupPolicy::CompactDelete => v1::CleanupPolicy::CompactDelete,
    };
    policy.into()
}

pub(super) fn describe(topic: &Topic, partitions: Vec<PartitionDescription>) -> v1::Topic {
    let own = &topic.definition.settings;
    let settings = v1::TopicSettings {
        retention_bytes: own.retention_bytes,
        retention_ms: own.retention_ms,
        segment_bytes: own.segment_bytes,
        record_bytes_max: own.record_bytes_max,
        cleanup_policy: own.cleanup_policy.map(cleanup_policy_to_proto),
        min_compaction_lag_ms: own.min_compaction_lag_ms,
        max_compaction_lag_ms: own.max_compaction_lag_ms,
        delete_retention_ms: own.delete_retention_ms,
        segment_ms: own.segment_ms,
        min_cleanable_dirty_ratio: own.min_cleanable_dirty_ratio.map(DirtyRatio::get),
        remote_storage: own.remote_storage,
        local_retention_ms: own.local_retention_ms,
        local_retention_bytes: own.local_retention_bytes,
    };
    let effective = topic.settings;
    let effective_settings = v1::TopicSettings {
        retention_bytes: Some(effective.retention_bytes),
        retention_ms: Some(effective.retention_ms),
        segment_bytes: Some(effective.segment_bytes),
        record_bytes_max: Some(effective.record_bytes_max as u64),
        cleanup_policy: Some(cleanup_policy_to_proto(effective.cleanup_policy)),
        min_compaction_lag_ms: Some(effective.compaction.min_lag_ms),
        max_compaction_lag_ms: Some(effective.compaction.max_lag_ms).filter(|ms| *ms != u64::MAX),
        delete_retention_ms: Some(effective.compaction.delete_retention_ms),
        segment_ms: Some(effective.compaction.segment_ms),
        min_cleanable_dirty_ratio: Some(effective.compaction.dirty_ratio),
        remote_storage: Some(effective.remote_storage),
        local_retention_ms: Some(effective.local_retention_ms),
        local_retention_bytes: Some(effective.local_retention_bytes),
    };
    let archive = |ReplicaSize { archive, log_start_offset, .. }| {
        let has_files = archive.size_bytes > 0 || archive.remote_bytes > 0 || archive.restoring_bytes > 0;
        (effective.compacts() || effective.remote_storage || has_files).then(|| v1::PartitionArchive {
            size_bytes: archive.size_bytes,
            missing_files: u32::try_from(archive.missing_files).unwrap_or(u32::MAX),
            dirty_bytes: archive.dirty_bytes,
            pass_percent: archive.pass_percent,
            remote_bytes: archive.remote_bytes,
            restoring_bytes: archive.restoring_bytes,
            compacted: archive.clean_end > log_start_offset,
        })
    };
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(NodeId::get).collect();
    let partition = |partition: PartitionDescription| v1::Partition {
        partition: partition.partition,
        leader: partition.leader.map(|(leader, _)| leader.get()),
        term: partition.leader.map(|(_, term)| term.get()),
        replicas: ids(partition.replicas),
        leaving: ids(partition.leaving),
        failed: partition.failed.into_iter().map(NodeId::get).collect(),
        log_start_offset: partition.size.map(|(_, size)| size.log_start_offset.get()),
        high_watermark: partition.size.map(|(_, size)| size.high_watermark.get()),
        last_stable_offset: partition.size.map(|(_, size)| size.last_stable_offset.get()),
        open_transaction: partition
            .size
            .and_then(|(_, size)| size.oldest_open)
            .map(open_transaction_to_proto),
        size_bytes: partition.size.map(|(_, size)| size.size_bytes),
        seen_by: partition.size.map(|(node, _)| node.get()),
        archive: partition.size.and_then(|(_, size)| archive(size)),
    };
    v1::Topic {
        name: topic.name.to_string(),
        replication_factor: topic.definition.replication_factor,
        settings: Some(settings),
        partitions: partitions.into_iter().map(partition).collect(),
        create_time: Some(to_proto_time(topic.definition.created_ms)),
        effective_settings: Some(effective_settings),
        id: topic.id.to_string(),
        origin: None,
        incomplete: topic.definition.is_incomplete,
        branches: Vec::new(),
        shared_bytes: None,
    }
}

pub(super) fn origin_to_proto(origin: Origin) -> v1::TopicOrigin {
    match origin {
        Origin::Branch { source, at, .. } => {
            v1::TopicOrigin { topic: source, until_time: at.map(to_proto_time), ..Default::default() }
        }
        Origin::Backup { store, backup, topic, at } => {
            v1::TopicOrigin { topic, store, backup, until_time: at.map(to_proto_time) }
        }
    }
}

fn health_response(health: ClusterHealth) -> v1::GetClusterHealthResponse {
    let ClusterHealth { summary, controller_leader, reports, problems, warnings } = health;
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    v1::GetClusterHealthResponse {
        healthy: problems.is_empty(),
        controller_leader: controller_leader.map(u64::from),
        partitions: count(summary.partitions),
        leaderless_partitions: count(summary.leaderless.count),
        under_replicated_partitions: count(summary.under_replicated.count),
        moving_partitions: count(summary.moving.count),
        damaged_replicas: count(summary.damaged_replicas),
        dead_servers: summary.failed.iter().chain(&summary.lost).map(|node| node.get()).collect(),
        problems,
        warnings,
        short_partitions: count(summary.below_replication_factor),
        lagging_replicas: reports.iter().map(|report| report.lagging_replicas).sum(),
        full_servers: reports
            .iter()
            .filter(|report| report.disk_full)
            .map(|report| report.node.get())
            .collect(),
        unopened_replicas: reports.iter().map(|report| report.unopened_replicas).sum(),
        servers: reports.into_iter().map(server_health).collect(),
    }
}

fn server_health(report: NodeReport) -> v1::ServerHealth {
    let lagging = |lag: FollowerLag| v1::LaggingReplica {
        topic: lag.topic,
        partition: lag.partition,
        server: lag.follower.get(),
        offsets: lag.records,
        lag_ms: lag.lag_ms,
    };
    let unopened =
        |UnopenedReplica { topic, partition, error }| v1::UnopenedReplica { topic, partition, error };
    v1::ServerHealth {
        id: report.node.get(),
        disk_full: report.disk_full,
        lagging_replicas: report.lagging_replicas,
        lagging: report.lagging.into_iter().map(lagging).collect(),
        unopened_replicas: report.unopened_replicas,
        unopened: report.unopened.into_iter().map(unopened).collect(),
    }
}
