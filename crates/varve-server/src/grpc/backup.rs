//! `varve.v1.BackupService`: backups, restores, branches, and the store of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tonic::codegen::BoxStream;
use tonic::{Request, Response};
use varve_api::status::to_status;
use varve_api::time::duration_from_proto;
use varve_api::v1;
use varve_api::v1::backup_service_server::BackupService;
use varve_authz::Action;
use varve_broker::backup::{
    BackupProgress, BackupSummary, PruneRequest, RestoreRequest, TopicFailures, TopicSelection,
};
use varve_broker::error::invalid;
use varve_broker::{BranchRequest, Broker, RequestContext, Shutdown};
use varve_controller::PARTITIONS_MAX;
use varve_env::store::StoreUrl;
use varve_types::{ApiError, TopicName};

use super::cluster::{describe, origin_to_proto};
use super::convert::{Answer, context, from_proto_time, handle, status, to_proto_time};
use crate::security::ConnectInfo;

/// Interval between two messages of a long call. They also show the client that the server is alive.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Bytes of topic names in a list of backups.
const LISTED_NAMES_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone, Debug)]
pub(crate) struct BackupApi {
    pub(super) broker: Arc<Broker>,
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl BackupService for BackupApi {
    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Answer<BoxStream<v1::CreateBackupResponse>> {
        let message = |progress, result| v1::CreateBackupResponse { progress, result };
        self.handle_long(request, message, |broker, ctx, request, progress| async move {
            let topics = selection(request.topics, request.excluded_topics)?;
            let created = broker.create_backup(&ctx, &store_url(&request.store)?, &topics, &progress).await?;
            Ok(v1::CreatedBackup {
                backup: Some(backup_to_proto(created.backup)),
                uploaded_files: created.uploaded_files,
                uploaded_bytes: created.uploaded_bytes,
                failures: failures_to_proto(created.failures),
            })
        })
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Answer<v1::ListBackupsResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let backups = self.broker.read_backups(&ctx, &store_url(&request.store)?).await?.list().await?;
            let mut backups: Vec<v1::Backup> = backups.into_iter().map(backup_to_proto).collect();
            let mut names_bytes = 0;
            for backup in backups.iter_mut().rev() {
                names_bytes += backup.topics.iter().map(String::len).sum::<usize>();
                if names_bytes > LISTED_NAMES_BYTES_MAX {
                    backup.topics.clear();
                }
            }
            Ok(v1::ListBackupsResponse { backups })
        })
        .await
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Answer<BoxStream<v1::VerifyBackupResponse>> {
        let message = |progress, result| v1::VerifyBackupResponse { progress, result };
        self.handle_long(request, message, |broker, ctx, request, progress| async move {
            let backups = broker.read_backups(&ctx, &store_url(&request.store)?).await?;
            let verified = backups.verify(request.backup.as_deref(), &progress).await?;
            Ok(v1::VerifiedBackup {
                backup: Some(backup_to_proto(verified.backup)),
                files: verified.files,
                size_bytes: verified.bytes,
                problems: verified.problems,
            })
        })
    }

    async fn prune_backups(
        &self,
        request: Request<v1::PruneBackupsRequest>,
    ) -> Answer<BoxStream<v1::PruneBackupsResponse>> {
        let message = |progress, result| v1::PruneBackupsResponse { progress, result };
        self.handle_long(request, message, |broker, ctx, request, _| async move {
            let keep = request.keep.as_ref().and_then(duration_from_proto);
            let keep = keep.ok_or_else(|| invalid("keep", "it is required, and must not be negative"))?;
            let store = store_url(&request.store)?;
            let request = PruneRequest { store, cluster: request.cluster, keep, dry_run: request.dry_run };
            let pruned = broker.prune_backups(&ctx, request).await?;
            Ok(v1::PrunedBackups {
                removed: pruned.removed,
                kept: pruned.kept as u64,
                retained: pruned.retained,
                files: pruned.files,
                size_bytes: pruned.bytes,
            })
        })
    }

    async fn get_backup_policy(
        &self,
        request: Request<v1::GetBackupPolicyRequest>,
    ) -> Answer<v1::GetBackupPolicyResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            let backups = self.broker.read_backups(&ctx, &store_url(&request.store)?).await?;
            let policy = backups.policy(request.backup.as_deref()).await?;
            Ok(v1::GetBackupPolicyResponse { policy })
        })
        .await
    }

    async fn restore_backup(
        &self,
        request: Request<v1::RestoreBackupRequest>,
    ) -> Answer<BoxStream<v1::RestoreBackupResponse>> {
        let message = |progress, result| v1::RestoreBackupResponse { progress, result };
        self.handle_long(request, message, |broker, ctx, request, progress| async move {
            let request = RestoreRequest {
                store: store_url(&request.store)?,
                backup: request.backup,
                topics: selection(request.topics, request.excluded_topics)?,
                rename: request.rename.as_deref().map(TopicName::new).transpose()?,
                at: request.until_time.map(|time| from_proto_time("until_time", &time)).transpose()?,
                replication_factor: request.replication_factor,
                retention_ms: request.retention_ms,
                users: request.users,
                dry_run: request.dry_run,
            };
            let restored = broker.restore(&ctx, request, &progress).await?;
            let topics = restored.topics.into_iter().map(|topic| v1::RestoredTopic {
                name: topic.name,
                backup: topic.backup,
                partitions: topic.partitions,
                size_bytes: topic.size_bytes,
                existed: topic.existed,
                records: topic.records,
                first_time: topic.times.map(|(first, _)| to_proto_time(first)),
                last_time: topic.times.map(|(_, last)| to_proto_time(last)),
            });
            Ok(v1::RestoredBackup {
                topics: topics.collect(),
                groups: restored.groups,
                users: restored.users,
                warnings: restored.warnings,
                failures: failures_to_proto(restored.failures),
                skipped_users: restored.skipped_users,
            })
        })
    }

    async fn branch_topic(
        &self,
        request: Request<v1::BranchTopicRequest>,
    ) -> Answer<BoxStream<v1::BranchTopicResponse>> {
        let authorized = context(&request)?.authorize(Action::Create, &request.get_ref().name).await;
        authorized.map_err(|error| status(&self.broker, error))?;
        let message = |progress, result| v1::BranchTopicResponse { progress, result };
        self.handle_long(request, message, |broker, ctx, request, progress| async move {
            let request = BranchRequest {
                source: TopicName::new(&request.source)?,
                name: TopicName::new(&request.name)?,
                at: request.until_time.map(|time| from_proto_time("until_time", &time)).transpose()?,
                retention_ms: request.retention_ms,
            };
            let branched = broker.branch_topic(&ctx, request, &progress).await?;
            let mut topic = describe(&branched.topic, broker.describe(&branched.topic));
            topic.origin = branched.topic.definition.origin.clone().map(origin_to_proto);
            Ok(v1::BranchedTopic {
                topic: Some(topic),
                shared_bytes: branched.size_bytes,
                warnings: branched.warnings,
            })
        })
    }

    async fn set_store(&self, request: Request<v1::SetStoreRequest>) -> Answer<v1::SetStoreResponse> {
        handle(&self.broker, request, |ctx, request| async move {
            self.broker.set_store(&ctx, request.store.as_deref().map(store_url).transpose()?).await?;
            Ok(v1::SetStoreResponse {})
        })
        .await
    }

    async fn describe_store(
        &self,
        request: Request<v1::DescribeStoreRequest>,
    ) -> Answer<v1::DescribeStoreResponse> {
        handle(&self.broker, request, |ctx, _| async move {
            let status = self.broker.describe_store(&ctx).await?;
            Ok(v1::DescribeStoreResponse {
                store: status.url,
                problems: status.problems,
                remote_bytes: status.remote_bytes,
                restoring_bytes: status.restoring_bytes,
                last_backup: status.last_backup.map(|last| v1::LastBackup {
                    store: last.store,
                    start_time: Some(to_proto_time(last.started_ms)),
                }),
            })
        })
        .await
    }
}

impl BackupApi {
    /// Handles an RPC that sends its progress and then its result, in messages that `message` builds.
    ///
    /// The work is a task of its own, because it may hold resources that other requests wait for, and a client may stop
    /// reading. It ends when the call is cancelled or the node stops. Until then, it keeps its connection open.
    fn handle_long<R, T, M, Fut>(
        &self,
        request: Request<R>,
        message: fn(Option<v1::BackupProgress>, Option<T>) -> M,
        handler: impl FnOnce(Arc<Broker>, RequestContext, R, watch::Sender<BackupProgress>) -> Fut,
    ) -> Answer<BoxStream<M>>
    where
        T: Send + 'static,
        M: Send + 'static,
        Fut: Future<Output = Result<T, ApiError>> + Send + 'static,
    {
        let (report, progress) = watch::channel(BackupProgress::default());
        let (mut finish, finished) = oneshot::channel();
        let broker = Arc::clone(&self.broker);
        let connection = request.extensions().get::<ConnectInfo>().map(|info| info.long_calls.token());
        let work = handler(Arc::clone(&broker), context(&request)?, request.into_inner(), report);
        varve_env::spawn_task(async move {
            let result = tokio::select! {
                biased;
                () = finish.closed() => return,
                () = broker.shutdown.begun() => Err(Shutdown::error()),
                result = work => result,
            };
            drop(connection);
            drop(finish.send(result.map_err(|error| status(&broker, error))));
        });
        let messages = stream::unfold(Some((finished, progress)), move |running| async move {
            let (mut finished, progress) = running?;
            let Ok(result) = timeout(PROGRESS_INTERVAL, &mut finished).await else {
                let current = progress_to_proto(&progress.borrow());
                return Some((Ok(message(Some(current), None)), Some((finished, progress))));
            };
            let result = result.unwrap_or_else(|_| Err(to_status(Shutdown::error())));
            Some((result.map(|result| message(None, Some(result))), None))
        });
        Ok(Response::new(messages.boxed()))
    }
}

fn store_url(text: &str) -> Result<StoreUrl, ApiError> {
    text.parse().map_err(|error| invalid("store", error))
}

fn selection(named: Vec<String>, excluded: Vec<String>) -> Result<TopicSelection, ApiError> {
    // The result has an error for each name that is unknown.
    if named.len() > PARTITIONS_MAX {
        return Err(invalid("topics", format!("a cluster has at most {PARTITIONS_MAX}")));
    }
    for name in named.iter().chain(&excluded) {
        TopicName::new(name)?;
    }
    Ok(TopicSelection { named: named.into_iter().collect(), excluded: excluded.into_iter().collect() })
}

fn failures_to_proto(failures: TopicFailures) -> Vec<v1::TopicFailure> {
    let convert = |(topic, error): (String, ApiError)| v1::TopicFailure {
        topic,
        reason: error.reason.name().to_owned(),
        message: error.message,
    };
    failures.into_iter().map(convert).collect()
}

fn progress_to_proto(progress: &BackupProgress) -> v1::BackupProgress {
    v1::BackupProgress {
        partitions_done: progress.partitions_done,
        partitions_total: progress.partitions_total,
        bytes_done: progress.bytes_done,
        bytes_total: progress.bytes_total,
    }
}

fn backup_to_proto(backup: BackupSummary) -> v1::Backup {
    v1::Backup {
        id: backup.id,
        cluster_id: backup.cluster,
        start_time: Some(to_proto_time(backup.started)),
        topic_count: backup.topics.len() as u64,
        topics: backup.topics,
        partitions: backup.partitions,
        groups: backup.groups,
        users: backup.users,
        size_bytes: backup.size_bytes,
        failed_topics: backup.failed_topics,
        excluded_topics: backup.excluded_topics,
    }
}
