//! Work on the archive of a partition that only its leader can do: for backups, restores, branches and remote storage.
//!
//! [`LeaderArchive`] sends the requests from any node, and [`Broker::serve_archive`] serves them. Each can be repeated.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use varve_replica::{ArchiveWorkError, ArchivedLog, BatchId, FileEntry, Mark, MarkId, Partition};
use varve_types::{ApiError, Offset, Reason, Timestamp};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::error::{archive_work_error, timed_out};
use crate::forward::{ArchiveAnswer, ArchiveRequest, BrokerRequest};
use crate::local_topics::TopicPartition;
use crate::route::{Route, Router, is_misrouted};
use crate::shutdown::Shutdown;
use crate::stores::IdentifiedUrl;

/// Longest time for a request that moves no file.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest time for a request that moves a file. It waits for its turn, and is limited by the node's archive rate.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The first pause between two marks while a transaction is open. Each further one is twice as long.
const TRANSACTION_PAUSE_MIN: Duration = Duration::from_millis(200);

/// The longest of these pauses. Compaction continues in a pause of this length.
const TRANSACTION_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long a backup or a branch waits for an open transaction after the longest timeout has passed.
const MARKER_TIMEOUT: Duration = Duration::from_secs(60);

/// The detail that marks an error for [`is_interrupted`].
const INTERRUPTED: &str = "interrupted";

/// Whether the partition has changed during a request, or too few replicas had its files. The caller has to begin again:
/// with a new mark, or at the source of a branch.
pub(crate) fn is_interrupted(error: &ApiError) -> bool {
    error.get(INTERRUPTED).is_some()
}

/// Calls the methods of [`Partition`] that have the same names on the partition's leader, on whichever node that is.
///
/// Each method fails with `NO_LEADER` if there is none for some seconds, with `TOPIC_NOT_FOUND` if the topic is deleted,
/// with the errors of a store, or with one that [`is_interrupted`] recognizes.
pub(crate) struct LeaderArchive<'a> {
    broker: &'a Broker,
    target: TopicPartition,
}

impl<'a> LeaderArchive<'a> {
    pub(crate) fn new(broker: &'a Broker, target: &TopicPartition) -> Self {
        Self { broker, target: target.clone() }
    }

    pub(crate) async fn mark(&self) -> Result<Mark, ApiError> {
        match self.call(ArchiveRequest::Mark, Bytes::new()).await? {
            (ArchiveAnswer::Mark { id, end, high_watermark, tail_bytes }, body) => {
                Ok(Mark { id, log: decode_log(body)?, end, high_watermark, tail_bytes })
            }
            _ => Err(malformed()),
        }
    }

    /// Takes a mark that includes all records that were acknowledged before the first one. A mark ends before an open
    /// transaction, so this waits until those of that time have ended. `first` keeps the high watermark and the time of
    /// the first mark for later calls.
    pub(crate) async fn stable_mark(&self, first: &mut Option<(Offset, Instant)>) -> Result<Mark, ApiError> {
        let mut pause = TRANSACTION_PAUSE_MIN;
        loop {
            let mark = self.mark().await?;
            let (acknowledged, since) = *first.get_or_insert((mark.high_watermark, Instant::now()));
            // The high watermark is lower after a recovery with loss.
            if mark.end >= acknowledged.min(mark.high_watermark) {
                return Ok(mark);
            }
            if since.elapsed() >= self.broker.transaction_timeout_max.saturating_add(MARKER_TIMEOUT) {
                let message = format!(
                    "{}: the transaction at offset {} does not end: find it with `varve transaction list`",
                    self.target, mark.end
                );
                return Err(ApiError::new(Reason::TransactionBusy, message));
            }
            // The next mark fails if the node stops.
            drop(timeout(pause, self.broker.shutdown.begun()).await);
            pause = TRANSACTION_PAUSE_MAX.min(pause * 2);
        }
    }

    pub(crate) async fn batch_id_before(
        &self,
        mark: MarkId,
        end: Offset,
    ) -> Result<Option<BatchId>, ApiError> {
        match self.call(ArchiveRequest::BatchIdBefore { mark, end }, Bytes::new()).await? {
            (ArchiveAnswer::BatchId(id), _) => Ok(id),
            _ => Err(malformed()),
        }
    }

    pub(crate) async fn back_up_file(
        &self,
        mark: MarkId,
        file: &FileEntry,
        store: &IdentifiedUrl,
    ) -> Result<FileEntry, ApiError> {
        let request = ArchiveRequest::BackUpFile { mark, store: store.clone() };
        decode_file(self.call(request, encode_file(file)).await?.1)
    }

    pub(crate) async fn back_up_tail(
        &self,
        mark: MarkId,
        offsets: Range<Offset>,
        store: &IdentifiedUrl,
    ) -> Result<FileEntry, ApiError> {
        let request = ArchiveRequest::BackUpTail { mark, offsets, store: store.clone() };
        decode_file(self.call(request, Bytes::new()).await?.1)
    }

    pub(crate) async fn archive_step(
        &self,
        until: Option<Timestamp>,
        end: &mut Option<Offset>,
    ) -> Result<Option<ArchivedLog>, ApiError> {
        match self.call(ArchiveRequest::ArchiveStep { until, end: *end }, Bytes::new()).await? {
            (ArchiveAnswer::Step { end: chosen }, body) => {
                *end = chosen;
                (!body.is_empty()).then(|| decode_log(body)).transpose()
            }
            _ => Err(malformed()),
        }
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
            ArchiveRequest::Mark | ArchiveRequest::BatchIdBefore { .. } | ArchiveRequest::ArchivedLog => {
                QUERY_TIMEOUT
            }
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
            ArchiveRequest::Mark => {
                let Mark { id, log, end, high_watermark, tail_bytes } =
                    replica.mark().await.map_err(failed)?;
                (ArchiveAnswer::Mark { id, end, high_watermark, tail_bytes }, log.encode())
            }
            ArchiveRequest::BatchIdBefore { mark, end } => {
                let id = replica.batch_id_before(mark, end).await.map_err(failed)?;
                (ArchiveAnswer::BatchId(id), Bytes::new())
            }
            ArchiveRequest::BackUpFile { mark, store } => {
                let store = self.stores.open_identified(store);
                let file = replica.back_up_file(mark, &decode_file(body)?, &*store).await.map_err(failed)?;
                (ArchiveAnswer::File, encode_file(&file))
            }
            ArchiveRequest::BackUpTail { mark, offsets, store } => {
                let store = self.stores.open_identified(store);
                let file = replica.back_up_tail(mark, offsets, &*store).await.map_err(failed)?;
                (ArchiveAnswer::File, encode_file(&file))
            }
            ArchiveRequest::ArchiveStep { until, mut end } => {
                let log = replica.archive_step(until, &mut end).await.map_err(failed)?;
                (ArchiveAnswer::Step { end }, log.map(|log| log.encode()).unwrap_or_default())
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
    archive_work_error(error, target)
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

fn malformed() -> ApiError {
    ApiError::new(Reason::Internal, "a message about an archive is malformed: check the servers' versions")
}
