//! Work on the archive of a partition that only its leader can do: for backups, restores, branches and remote storage.
//!
//! [`LeaderArchive`] sends the requests from any node, and [`Broker::serve_archive`] serves them. Each can be repeated.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use varve_replica::{
    ArchiveWorkError, ArchivedLog, BatchId, FILES_MAX, FileEntry, LeaseOwner, Mark, MarkedLog, Partition,
};
use varve_types::{ApiError, Offset, Reason, Timestamp};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::{archive_work_error, quota, timed_out};
use crate::forward::{ArchiveAnswer, ArchiveRequest, BrokerRequest};
use crate::local_topics::TopicPartition;
use crate::route::{Route, Router, is_misrouted};
use crate::shutdown::Shutdown;
use crate::stores::IdentifiedUrl;

/// Longest time for a request that moves no file.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time for a request that moves a file. It waits for its turn, and is limited by the node's archive rate.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The detail that marks an error for [`is_interrupted`].
const INTERRUPTED: &str = "interrupted";

/// The detail that marks an error for [`is_mark_lost`].
const MARK_LOST: &str = "mark_lost";

/// Whether the partition has changed during a request, or too few replicas had its files. The caller has to find the records
/// of its mark again.
pub(crate) fn is_interrupted(error: &ApiError) -> bool {
    error.get(INTERRUPTED).is_some()
}

/// Whether another attempt with the same mark can succeed.
pub(crate) fn is_transient(error: &ApiError) -> bool {
    is_interrupted(error) || error.retryable(true)
}

/// Whether records of the request's mark may be gone. The caller needs a new cut.
pub(crate) fn is_mark_lost(error: &ApiError) -> bool {
    error.get(MARK_LOST).is_some()
}

/// Calls the methods of [`Partition`] that have the same names on the partition's leader, on whichever node that is.
///
/// Each method fails with `NO_LEADER` if there is none for some seconds, with `TOPIC_NOT_FOUND` if the topic is deleted,
/// with the errors of a store, or with one that [`is_interrupted`] or [`is_mark_lost`] recognizes.
pub(crate) struct LeaderArchive<'a> {
    broker: &'a Broker,
    target: TopicPartition,
}

impl<'a> LeaderArchive<'a> {
    pub(crate) fn new(broker: &'a Broker, target: &TopicPartition) -> Self {
        Self { broker, target: target.clone() }
    }

    pub(crate) async fn mark(&self, owner: LeaseOwner) -> Result<Mark, ApiError> {
        match self.call(ArchiveRequest::Mark { owner }, Bytes::new()).await? {
            (ArchiveAnswer::Mark(mark), _) => Ok(mark),
            _ => Err(malformed()),
        }
    }

    pub(crate) async fn renew_lease(&self, mark: &Mark) -> Result<(), ApiError> {
        self.call(ArchiveRequest::RenewLease { mark: mark.clone() }, Bytes::new()).await.map(drop)
    }

    pub(crate) async fn release_lease(&self, owner: LeaseOwner) -> Result<(), ApiError> {
        self.call(ArchiveRequest::ReleaseLease { owner }, Bytes::new()).await.map(drop)
    }

    pub(crate) async fn marked_log(&self, mark: &Mark) -> Result<MarkedLog, ApiError> {
        decode_marked_log(self.call(ArchiveRequest::MarkedLog { mark: mark.clone() }, Bytes::new()).await?)
    }

    pub(crate) async fn batch_id_before(
        &self,
        mark: &Mark,
        end: Offset,
    ) -> Result<Option<BatchId>, ApiError> {
        match self.call(ArchiveRequest::BatchIdBefore { mark: mark.clone(), end }, Bytes::new()).await? {
            (ArchiveAnswer::BatchId(id), _) => Ok(id),
            _ => Err(malformed()),
        }
    }

    pub(crate) async fn back_up_file(
        &self,
        mark: &Mark,
        file: &FileEntry,
        store: &IdentifiedUrl,
    ) -> Result<FileEntry, ApiError> {
        let request = ArchiveRequest::BackUpFile { mark: mark.clone(), store: store.clone() };
        decode_file(self.call(request, encode_file(file)).await?.1)
    }

    pub(crate) async fn back_up_records(
        &self,
        mark: &Mark,
        offsets: Range<Offset>,
        store: &IdentifiedUrl,
    ) -> Result<FileEntry, ApiError> {
        let request = ArchiveRequest::BackUpRecords { mark: mark.clone(), offsets, store: store.clone() };
        decode_file(self.call(request, Bytes::new()).await?.1)
    }

    pub(crate) async fn archive_step(
        &self,
        mark: &Mark,
        until: Option<Timestamp>,
    ) -> Result<Option<MarkedLog>, ApiError> {
        match self.call(ArchiveRequest::ArchiveStep { mark: mark.clone(), until }, Bytes::new()).await? {
            (ArchiveAnswer::Done, _) => Ok(None),
            answer => decode_marked_log(answer).map(Some),
        }
    }

    pub(crate) async fn build_for_branch(
        &self,
        mark: &Mark,
        offsets: Range<Offset>,
    ) -> Result<FileEntry, ApiError> {
        let request = ArchiveRequest::BuildForBranch { mark: mark.clone(), offsets };
        decode_file(self.call(request, Bytes::new()).await?.1)
    }

    pub(crate) async fn import(
        &self,
        log: &ArchivedLog,
        until: Option<Timestamp>,
    ) -> Result<Offset, ApiError> {
        match self.call(ArchiveRequest::Import { until }, log.encode()).await? {
            (ArchiveAnswer::Imported { end }, _) => Ok(end),
            _ => Err(malformed()),
        }
    }

    pub(crate) async fn archived_log(&self) -> Result<ArchivedLog, ApiError> {
        decode_log(self.call(ArchiveRequest::ArchivedLog, Bytes::new()).await?.1)
    }

    async fn call(&self, request: ArchiveRequest, body: Bytes) -> Result<(ArchiveAnswer, Bytes), ApiError> {
        let time_max = match request {
            ArchiveRequest::Mark { .. }
            | ArchiveRequest::MarkedLog { .. }
            | ArchiveRequest::BatchIdBefore { .. }
            | ArchiveRequest::ArchivedLog => QUERY_TIMEOUT,
            _ => TRANSFER_TIMEOUT,
        };
        tokio::select! {
            biased;
            () = self.target.topic.deleted() => Err(self.target.topic.deleted_error()),
            () = self.broker.shutdown.begun() => Err(Shutdown::error()),
            answer = timeout(time_max, Box::pin(self.call_leader(request, body))) => {
                answer.unwrap_or_else(|_| Err(timed_out(format!("{}: its leader", self.target), time_max)))
            }
        }
    }

    async fn call_leader(
        &self,
        request: ArchiveRequest,
        body: Bytes,
    ) -> Result<(ArchiveAnswer, Bytes), ApiError> {
        match self.call_once(&mut self.router(), &request, &body).await {
            Err(error) if is_misrouted(&error) => {}
            answer => return answer,
        }
        // The first attempt may have taken minutes, so the time for finding the next leader begins now.
        let mut router = self.router();
        loop {
            match self.call_once(&mut router, &request, &body).await {
                Err(error) => router.retry(error).await?,
                answer => return answer,
            }
        }
    }

    fn router(&self) -> Router<'a> {
        // A handle can live for hours, in which replicas move.
        let current = self.broker.topics.local.partition(self.target.id());
        // The callers have authorized their client.
        Router::new(self.broker, &RequestContext::INTERNAL, current.as_ref().unwrap_or(&self.target))
    }

    async fn call_once(
        &self,
        router: &mut Router<'a>,
        request: &ArchiveRequest,
        body: &Bytes,
    ) -> Result<(ArchiveAnswer, Bytes), ApiError> {
        let route = router.leader().await?;
        let target = router.target();
        let node = match route {
            Route::Local(replica) => {
                return self.broker.serve_archive(target, &replica, request.clone(), body.clone()).await;
            }
            Route::Remote(node) => node,
        };
        let request = BrokerRequest::Archive { partition: target.id(), request: request.clone() };
        tokio::select! {
            biased;
            answer = self.broker.forwarder.call_with_body(node, &request, body.clone()) => answer,
            () = self.broker.wait_for_other_leader(target, node) => {
                Err(ApiError::new(Reason::NoLeader, format!("{target}: node {node} no longer leads it")))
            }
        }
    }
}

impl Broker {
    /// Serves a request with this node's replica. Returns the head and the body of the answer.
    pub(crate) async fn serve_archive(
        &self,
        target: &TopicPartition,
        replica: &Partition,
        request: ArchiveRequest,
        body: Bytes,
    ) -> Result<(ArchiveAnswer, Bytes), ApiError> {
        let failed = |error| work_error(error, target);
        Ok(match request {
            ArchiveRequest::Mark { owner } => {
                (ArchiveAnswer::Mark(replica.mark(owner).await.map_err(failed)?), Bytes::new())
            }
            ArchiveRequest::RenewLease { mark } => {
                replica.renew_lease(&mark).await.map_err(failed)?;
                (ArchiveAnswer::Done, Bytes::new())
            }
            ArchiveRequest::ReleaseLease { owner } => {
                replica.release_lease(owner);
                (ArchiveAnswer::Done, Bytes::new())
            }
            ArchiveRequest::MarkedLog { mark } => {
                encode_marked_log(replica.marked_log(&mark).await.map_err(failed)?)
            }
            ArchiveRequest::BatchIdBefore { mark, end } => {
                let id = replica.batch_id_before(&mark, end).await.map_err(failed)?;
                (ArchiveAnswer::BatchId(id), Bytes::new())
            }
            ArchiveRequest::BackUpFile { mark, store } => {
                let store = self.stores.open_identified(store);
                let file = replica.back_up_file(&mark, &decode_file(body)?, &*store).await.map_err(failed)?;
                (ArchiveAnswer::File, encode_file(&file))
            }
            ArchiveRequest::BackUpRecords { mark, offsets, store } => {
                let store = self.stores.open_identified(store);
                let file = replica.back_up_records(&mark, offsets, &*store).await.map_err(failed)?;
                (ArchiveAnswer::File, encode_file(&file))
            }
            ArchiveRequest::ArchiveStep { mark, until } => {
                let marked = replica.archive_step(&mark, until).await.map_err(failed)?;
                marked.map_or((ArchiveAnswer::Done, Bytes::new()), encode_marked_log)
            }
            ArchiveRequest::BuildForBranch { mark, offsets } => {
                let file = replica.build_for_branch(&mark, offsets).await.map_err(failed)?;
                (ArchiveAnswer::File, encode_file(&file))
            }
            ArchiveRequest::Import { until } => {
                let end = replica.import(&decode_log(body)?, until).await.map_err(failed)?;
                (ArchiveAnswer::Imported { end }, Bytes::new())
            }
            ArchiveRequest::ArchivedLog => {
                (ArchiveAnswer::Log, replica.archived_log().await.map_err(failed)?.encode())
            }
        })
    }
}

fn work_error(error: ArchiveWorkError, target: &TopicPartition) -> ApiError {
    if error.is_interruption() || matches!(error, ArchiveWorkError::NoMajority) {
        // Not the error of a request that is sent again to the leader: it would fail in the same way.
        return ApiError::new(Reason::ChangeRefused, format!("{target}: {error}")).with(INTERRUPTED, true);
    }
    if matches!(error, ArchiveWorkError::MarkLost) {
        return ApiError::new(Reason::ChangeRefused, format!("{target}: {error}")).with(MARK_LOST, true);
    }
    archive_work_error(error, target)
}

fn encode_marked_log(marked: MarkedLog) -> (ArchiveAnswer, Bytes) {
    let MarkedLog { mark, log, end, rest_bytes } = marked;
    (ArchiveAnswer::MarkedLog { mark, end, rest_bytes }, log.encode())
}

fn decode_marked_log((head, body): (ArchiveAnswer, Bytes)) -> Result<MarkedLog, ApiError> {
    let ArchiveAnswer::MarkedLog { mark, end, rest_bytes } = head else { return Err(malformed()) };
    Ok(MarkedLog { mark, log: decode_log(body)?, end, rest_bytes })
}

fn encode_file(file: &FileEntry) -> Bytes {
    let mut bytes = Vec::new();
    file.encode(&mut bytes);
    bytes.into()
}

fn decode_file(mut body: Bytes) -> Result<FileEntry, ApiError> {
    FileEntry::decode(&mut body).ok_or_else(malformed)
}

fn decode_log(body: Bytes) -> Result<ArchivedLog, ApiError> {
    ArchivedLog::decode(body).ok_or_else(malformed)
}

/// The first records of a mark, up to `end`, as a log with these files.
///
/// # Errors
/// `QUOTA` if there are too many files.
pub(crate) fn log_of(
    marked: &MarkedLog,
    end: Offset,
    files: Vec<FileEntry>,
) -> Result<ArchivedLog, ApiError> {
    let count = files.len();
    ArchivedLog::new(marked.log.log_start(), end, marked.log.clean_end(), files).ok_or_else(|| match count {
        ..=FILES_MAX => ApiError::new(Reason::Internal, "the ranges of its files overlap"),
        _ => quota("partition-files", format!("it needs more than {FILES_MAX} files: shorten its retention")),
    })
}

fn malformed() -> ApiError {
    ApiError::new(Reason::Internal, "a message about an archive is malformed: check the servers' versions")
}
