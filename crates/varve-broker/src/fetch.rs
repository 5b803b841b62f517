//! The fetch path: reads records of a partition from this node's replica, or from that of another node.
//!
//! [`Broker::fetch`] returns one piece. [`Reader::stream`] follows the partition.
//!
//! Offsets can be missing, within batches and between them. A [`Reader`] therefore counts the records that it returns,
//! and moves its position over the gaps. Clients continue at [`Piece::next_offset`].
//!
//! The replica leaves out aborted records, and returns a marker to show how far it has come. Markers are not records, and
//! no limit counts them. They are only returned among whole batches, because Kafka's clients need them to move on.

mod key_search;
mod local_replica;
mod memory;
mod store_wait;
mod stream;

pub use key_search::{NewestRecord, NewestRequest};
pub use local_replica::find_by_create_time;
pub use memory::ReadMemory;
pub use stream::StreamEvent;

pub(crate) use key_search::{find_newest, read_key};
pub(crate) use local_replica::{
    append_time, barrier_before_refusal, begin_read, log_end, read_batches, tail,
};

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use varve_authz::Action;
use varve_replica::{Consistency, Isolation, Partition, Progress, ProgressWatcher, ReadError, Start};
use varve_storage::{BoundedRead, StoredBatch};
use varve_types::{
    ApiError, Batch, BatchError, Compression, Limits, NodeId, Offset, OwnedRecords, Reason, Record, Records,
    Timestamp,
};

use self::key_search::KeyFilter;
use self::local_replica::barrier;
use self::store_wait::StoreWait;
use crate::access::{Permission, RequestContext};
use crate::broker::Broker;
use crate::cpu_pool::Effort;
use crate::error::{invalid, is_loading, overloaded};
use crate::forward::{BrokerRequest, LogEnd, LogRange, RemoteReplica};
pub use crate::forward::{OutOfRange, ReadStart, Tail};
use crate::limits::{FRESHNESS_TIMEOUT, READ_MEMORY_TIMEOUT, RECORD_OVERHEAD_BYTES, UNPACKED_BYTES_MAX};
use crate::local_topics::TopicPartition;
use crate::memory_budget::{ClientBudget, MemoryPermit};
use crate::route::{Route, Router};
use crate::shutdown::Shutdown;

/// Pause before the leader is asked whether a read with `until_time` has ended. Meanwhile the read gets records that
/// were being committed.
const END_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// The same pause while the read waits for an open transaction.
const OPEN_TRANSACTION_PAUSE: Duration = Duration::from_secs(1);

/// Time after which a single response has no records, if the read finds only aborted ones.
const SKIP_TIME: Duration = Duration::from_millis(250);

/// How often a read with `until_time` checks whether the clock of the leader was changed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A request to read from a partition.
#[derive(Clone, Debug)]
pub struct FetchRequest {
    /// Where to begin.
    pub start: ReadStart,
    /// Return whole batches as they are stored, instead of records.
    pub as_batches: bool,
    /// End before this offset.
    pub until: Option<Offset>,
    /// End before the first record that was appended at this time or later.
    pub until_time: Option<Timestamp>,
    /// Largest number of records.
    pub records_max: Option<u64>,
    /// Largest number of bytes of keys, values and headers, or of batches. The first record or batch is returned even
    /// if it is larger.
    pub bytes_max: Option<u64>,
    /// Return only the records with this key. Requires [`Isolation::ReadCommitted`].
    pub key: Option<Bytes>,
}

impl FetchRequest {
    /// A request for all committed records from an offset on.
    #[must_use]
    pub fn from_offset(offset: Offset, out_of_range: OutOfRange) -> Self {
        let at = Start::Offset(offset);
        let consistency = Consistency::Committed;
        let isolation = Isolation::ReadCommitted;
        Self {
            start: ReadStart { at, out_of_range, consistency, isolation, min_offset: None },
            as_batches: false,
            until: None,
            until_time: None,
            records_max: None,
            bytes_max: None,
            key: None,
        }
    }
}

/// A record with its append time.
#[derive(Clone, Debug)]
pub struct FetchedRecord {
    /// The record.
    pub record: Record,
    /// When its batch was appended.
    pub append_time: Timestamp,
}

/// Records of a partition, in order: the result of one read. There may be none before the end of the partition, if the
/// read has passed aborted records, or those of other keys.
#[derive(Debug)]
pub struct Piece {
    /// The records, if records were requested.
    pub records: Vec<FetchedRecord>,
    /// The batches, if batches were requested. Any of them can be a marker.
    pub batches: Vec<StoredBatch>,
    /// Where the read continues: after the last record, and after the missing offsets that it has passed since.
    pub next_offset: Offset,
    /// The first offset that the partition keeps.
    pub log_start_offset: Offset,
    /// The first offset of an open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// The offset after the last committed record.
    pub high_watermark: Offset,
    /// The memory of a large piece. Keep it until the client has received the piece.
    pub memory: Option<MemoryPermit>,
}

impl Piece {
    /// Whether it has no records.
    fn is_empty(&self) -> bool {
        self.records.is_empty() && self.batches.iter().all(|stored| stored.batch.is_marker())
    }
}

/// A read of one partition.
#[derive(Debug)]
pub struct Reader {
    broker: Arc<Broker>,
    ctx: RequestContext,
    /// Records are only returned while the policy allows it.
    permission: Permission,
    target: TopicPartition,
    source: Source,
    isolation: Isolation,
    as_batches: bool,
    /// The lowest offset that the next record can have.
    next: Offset,
    /// The number of offsets that markers have moved the position by.
    skipped: u64,
    until: Option<Offset>,
    until_time: Option<Timestamp>,
    /// The records that may still be returned; `None` without a limit.
    records_left: Option<u64>,
    limit: ByteLimit,
    key_filter: Option<KeyFilter>,
    /// A bound was reached.
    ended: bool,
    /// Batches that were read, and whose records are not all returned yet.
    fetched: VecDeque<StoredBatch>,
    /// Records that are being returned: those of the first of these batches, or a part of them.
    unpacked: Option<UnpackedBatch>,
    store_wait: StoreWait,
}

#[derive(Debug)]
struct UnpackedBatch {
    records: Peekable<OwnedRecords>,
    append_time: Timestamp,
    /// The offset after the batch, unless it has further records after these.
    end: Option<Offset>,
}

/// The bytes that a read may still return.
#[derive(Clone, Copy, Debug)]
struct ByteLimit {
    /// `None` without a limit.
    left: Option<u64>,
    has_returned_any: bool,
}

impl ByteLimit {
    /// Counts the bytes of a record or batch. Returns false if they exceed the limit, but never for the first one, so
    /// that a client always makes progress.
    fn spend(&mut self, bytes: usize) -> bool {
        let is_first = !self.has_returned_any;
        self.has_returned_any = true;
        let Some(left) = &mut self.left else { return true };
        let is_within_limit = bytes as u64 <= *left;
        *left = left.saturating_sub(bytes as u64);
        is_within_limit || is_first
    }
}

/// The replica that is read: the same operations on this node's and on another's.
#[derive(Debug)]
enum Source {
    Local { replica: Partition, follower: ProgressWatcher },
    Remote(RemoteReplica),
}

impl Source {
    /// The node of the replica; `None` for this one.
    fn node(&self) -> Option<NodeId> {
        match self {
            Self::Local { .. } => None,
            Self::Remote(remote) => Some(remote.node()),
        }
    }

    fn range(&self) -> LogRange {
        match self {
            Self::Local { replica, .. } => LogRange::of(replica),
            Self::Remote(remote) => remote.range(),
        }
    }

    /// Reads whole batches from the first one that ends after `from`; none at the tail. After a gap, that one can begin
    /// at `until` or later.
    async fn read(
        &mut self,
        target: &TopicPartition,
        isolation: Isolation,
        from: Offset,
        until: Option<Offset>,
        bytes_max: usize,
        store_wait: &mut StoreWait,
    ) -> Result<BoundedRead, ApiError> {
        match self {
            Self::Local { replica, .. } if from > replica.progress().high_watermark => Ok(BoundedRead::EMPTY),
            Self::Local { replica, .. } => {
                let read = read_batches(replica, isolation, from, until, bytes_max).await;
                read.map_err(|error| store_wait.read_error(target, replica, error))
            }
            // The other node compares `from` with its high watermark, which may be newer than the one that is known
            // here.
            Self::Remote(remote) => remote.read(from, until, bytes_max).await,
        }
    }

    /// Returns once the replica ends after `next`. May be cancelled.
    async fn wait_for(
        &mut self,
        target: &TopicPartition,
        isolation: Isolation,
        next: Offset,
        until: Option<Offset>,
    ) -> Result<(), ApiError> {
        match self {
            Self::Local { follower, .. } => follower
                .wait_for_end(next.next(), isolation)
                .await
                .map(drop)
                .map_err(|error| target.read_error(error)),
            Self::Remote(remote) => remote.wait_for(next, until).await,
        }
    }
}

impl Broker {
    /// Begins a read. The caller must have authorized the request. If a later policy forbids it, reading and waiting
    /// fail with `PERMISSION_DENIED`.
    ///
    /// # Errors
    /// If the request is not valid, or no replica can be read.
    pub async fn open_reader(
        self: &Arc<Self>,
        ctx: &RequestContext,
        target: &TopicPartition,
        request: &FetchRequest,
    ) -> Result<Reader, ApiError> {
        let isolation = request.start.isolation;
        if request.key.is_some() && isolation != Isolation::ReadCommitted {
            return Err(invalid("isolation", "a search by key only finds committed records"));
        }
        let mut router = Router::new(self, ctx, target);
        let (source, next) = match self.open_source(&mut router, &request.start).await {
            Ok(opened) => opened,
            Err(error) => {
                let target = router.target();
                let begin = |node| self.forwarder.begin_read(node, target, &request.start);
                let (remote, next) =
                    Box::pin(self.retry_on_other_replicas(ctx, target, error, begin)).await?;
                (Source::Remote(remote), next)
            }
        };
        Ok(Reader {
            broker: Arc::clone(self),
            ctx: ctx.clone(),
            permission: ctx.permission(Action::Consume, &router.target().topic.name).await,
            target: router.target().clone(),
            source,
            isolation,
            as_batches: request.as_batches,
            next,
            skipped: 0,
            until: request.until.map(|until| until.min(Offset::MAX)),
            until_time: request.until_time,
            records_left: request.records_max,
            limit: ByteLimit { left: request.bytes_max, has_returned_any: false },
            key_filter: request.key.clone().map(|key| KeyFilter { key, began: Instant::now() }),
            ended: false,
            fetched: VecDeque::new(),
            unpacked: None,
            store_wait: StoreWait::default(),
        })
    }

    /// Selects a replica, and finds the first offset of a read there.
    async fn open_source(
        &self,
        router: &mut Router<'_>,
        start: &ReadStart,
    ) -> Result<(Source, Offset), ApiError> {
        loop {
            match router.replica_to_read().await? {
                Route::Local(replica) => {
                    let next = begin_read(router.target(), &replica, start).await?;
                    return Ok((Source::Local { follower: replica.follow(), replica }, next));
                }
                Route::Remote(node) => match self.forwarder.begin_read(node, router.target(), start).await {
                    Ok((remote, next)) => return Ok((Source::Remote(remote), next)),
                    Err(error) => router.retry(error).await?,
                },
            }
        }
    }

    /// Repeats a read on the other nodes, one after another, if it has failed with `error` because a replica is damaged
    /// or unreadable. A client that forbids forwarding tries the other replicas itself.
    ///
    /// # Errors
    /// `error`, unless a node has failed for another reason: that one may still have the records.
    async fn retry_on_other_replicas<T, Read: Future<Output = Result<T, ApiError>>>(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        mut error: ApiError,
        read: impl Fn(NodeId) -> Read,
    ) -> Result<T, ApiError> {
        let is_unreadable =
            |error: &ApiError| matches!(error.reason, Reason::DataLoss | Reason::StorageStopped);
        if !ctx.may_forward || !is_unreadable(&error) {
            return Err(error);
        }
        for node in self.reachable_replicas(target) {
            match read(node).await {
                Err(other) if is_unreadable(&other) => {}
                Err(other) => error = other,
                Ok(read) => return Ok(read),
            }
        }
        Err(error)
    }

    /// Reads one piece of about 1 MiB, or of 64 KiB while slow clients use up much of the memory. At the tail it waits
    /// at most `max_wait` for new records.
    ///
    /// # Errors
    /// As [`Broker::open_reader`]; if the records cannot be read; `OVERLOADED` if `budget` has no memory for a large
    /// batch.
    pub async fn fetch(
        self: &Arc<Self>,
        ctx: &RequestContext,
        target: &TopicPartition,
        request: &FetchRequest,
        max_wait: Duration,
        budget: &ClientBudget,
    ) -> Result<Piece, ApiError> {
        let mut reader = self.open_reader(ctx, target, request).await?;
        let piece = reader.read_single(budget).await?;
        if !piece.is_empty() || reader.has_ended() || max_wait.is_zero() {
            return Ok(piece);
        }
        tokio::select! {
            biased;
            // On shutdown, waiting consumers get an empty answer instead of an error.
            () = self.shutdown.begun() => {}
            more = timeout(max_wait, reader.wait()) => match more {
                Ok(more) => more?,
                Err(_) => return Ok(reader.empty_piece()),
            },
        }
        reader.read_single(budget).await
    }

    /// The bounds of a partition's records and the leader's term, from this node's replica. Unlike [`Broker::tail`],
    /// this reads no records. The caller must have authorized the request.
    ///
    /// # Errors
    /// `NOT_LEADER` or `NO_LEADER` if this node has no replica, or the leader does not answer.
    pub async fn local_progress(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        consistency: Consistency,
    ) -> Result<Progress, ApiError> {
        match Router::new(self, ctx, target).replica_to_read().await? {
            Route::Local(replica) => {
                barrier(target, &replica, consistency).await?;
                Ok(replica.progress())
            }
            Route::Remote(node) => Err(target.read_error(ReadError::NotLeader { leader: Some(node) })),
        }
    }

    /// Describes the end of a partition. The caller must have authorized the request.
    ///
    /// # Errors
    /// If no replica can be read.
    pub async fn tail(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        consistency: Consistency,
    ) -> Result<Tail, ApiError> {
        let mut router = Router::new(self, ctx, target);
        loop {
            match router.replica_to_read().await? {
                Route::Local(replica) => return tail(router.target(), &replica, consistency).await,
                Route::Remote(node) => {
                    let partition = target.id();
                    let request = BrokerRequest::Tail { partition, consistency };
                    match self.forwarder.read(node, &request, FRESHNESS_TIMEOUT).await {
                        Ok((tail, _)) => return Ok(tail),
                        Err(error) => router.retry(error).await?,
                    }
                }
            }
        }
    }

    /// Returns once a read from `offset` has all records that were appended before `time`; never without a time. Only
    /// the leader knows that: it sets append times by its own clock, and may have records that are not committed yet.
    async fn wait_for_end(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        offset: Offset,
        time: Option<Timestamp>,
    ) {
        let Some(time) = time else { return std::future::pending().await };
        // The clock of this node may be wrong, so it only decides whether the leader is asked at once or after a pause.
        // On a busy partition, the caller gets the next record during the pause, and the leader is never asked.
        let mut pause = if self.peers.append_time() < time { END_CHECK_PAUSE } else { Duration::ZERO };
        loop {
            sleep(pause).await;
            // Boxed, because most reads that wait here have no time, and should not reserve memory for this.
            pause = match Box::pin(self.leader_log_end(ctx, target)).await {
                Some(end) if end.time < time => {
                    Duration::from_millis(time.get().abs_diff(end.time.get())).min(CLOCK_CHECK_INTERVAL)
                }
                Some(end) if end.next_offset <= offset => return,
                Some(LogEnd { oldest_open: Some(open), .. }) if open.first_offset <= offset => {
                    // Append times never decrease, so the read need not wait for a transaction that began too late.
                    if open.since >= time {
                        return;
                    }
                    OPEN_TRANSACTION_PAUSE
                }
                _ => END_CHECK_PAUSE,
            };
        }
    }

    /// The end of a partition's log on its leader; `None` if no leader answers.
    async fn leader_log_end(&self, ctx: &RequestContext, target: &TopicPartition) -> Option<LogEnd> {
        let partition = target.id();
        // The partition may have moved since the read began.
        let target = self.topics.local.partition(partition)?;
        // Even if the read itself may not be forwarded.
        let ctx = RequestContext { may_forward: true, ..ctx.clone() };
        let leader = Router::new(self, &ctx, &target).leader().await.ok()?;
        match leader {
            Route::Local(replica) => log_end(&self.peers, &replica).await,
            Route::Remote(leader) => {
                let request = BrokerRequest::LogEnd { partition };
                self.forwarder.read(leader, &request, FRESHNESS_TIMEOUT).await.ok()?.0
            }
        }
    }
}

impl Reader {
    /// Whether the read has reached a bound.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended || self.records_left == Some(0) || self.until.is_some_and(|until| self.next >= until)
    }

    /// Whether the read has reached the end of its replica, as far as that is known.
    #[must_use]
    pub fn is_at_tail(&self) -> bool {
        self.next >= self.source.range().end(self.isolation)
    }

    /// Reads the next piece of at most `bytes_max`, as far as `memory` has room, or one larger record or batch if
    /// `memory` admits it. The piece is empty if it does not, if the log has no more records, if the read has reached a
    /// bound, or if the records are being loaded from a store. Only [`Reader::wait`] waits for that.
    ///
    /// # Errors
    /// If the records cannot be read.
    pub async fn read(&mut self, bytes_max: usize, memory: &mut ReadMemory) -> Result<Piece, ApiError> {
        let mut records = Vec::new();
        let mut batches = Vec::new();
        let bytes_max = bytes_max.min(memory.bytes_left());
        memory.begin();
        if let Some(filter) = &mut self.key_filter {
            filter.began = Instant::now();
        }
        let from = self.next;
        let taken = match self.as_batches {
            _ if self.has_ended() => Ok(()),
            true => self.take_batches(bytes_max, memory).await.map(|taken| batches = taken),
            false => self.take_records(bytes_max, memory).await.map(|taken| records = taken),
        };
        match taken {
            Ok(()) => self.store_wait = StoreWait::default(),
            Err(error) if is_loading(&error) => self.store_wait.record_miss(self.next > from),
            Err(error) => return Err(error),
        }
        if memory.is_lacking() {
            // Many reads can wait for memory, and must not keep their batches meanwhile.
            self.fetched.clear();
            self.unpacked = None;
        }
        // The policy may have changed during the read.
        self.permission.check().await?;
        let piece = Piece { records, batches, ..self.empty_piece() };
        self.count_consumed(&piece);
        Ok(piece)
    }

    /// Reads a piece for a single response. Waits for records that are in a store, and continues after aborted ones.
    async fn read_single(&mut self, budget: &ClientBudget) -> Result<Piece, ApiError> {
        let mut memory = ReadMemory::for_piece(budget);
        let mut skipping_since = None;
        loop {
            let from = self.next;
            let skipped = self.skipped;
            let piece = self.read(usize::MAX, &mut memory).await?;
            // A search could pass any number of files, so it returns its progress.
            let has_searched = self.key_filter.is_some() && self.next > from;
            if self.store_wait.is_loading() && !has_searched {
                drop(memory);
                tokio::select! {
                    biased;
                    () = self.broker.shutdown.begun() => return Err(Shutdown::error()),
                    loaded = Box::pin(self.store_wait.wait(&self.target)) => loaded?,
                }
                memory = ReadMemory::for_piece(budget);
                continue;
            }
            if self.skipped > skipped
                && piece.is_empty()
                && !self.has_ended()
                && !self.is_at_tail()
                && skipping_since.get_or_insert_with(Instant::now).elapsed() < SKIP_TIME
            {
                drop(memory);
                memory = ReadMemory::for_piece(budget);
                continue;
            }
            if !memory.is_lacking() {
                return Ok(Piece { memory: memory.into_permit(), ..piece });
            }
            let no_memory =
                |_| overloaded("unread-responses", "too many records are unread: read them first");
            timeout(READ_MEMORY_TIMEOUT, memory.wait()).await.map_err(no_memory)?;
        }
    }

    /// Returns once there is more to read, or the read has ended because no later record can be within its bounds. May
    /// be cancelled.
    ///
    /// # Errors
    /// If the topic is deleted, the policy forbids the read, the replica stops, or a store does not send the records.
    pub async fn wait(&mut self) -> Result<(), ApiError> {
        let topic = Arc::clone(&self.target.topic);
        let until = self.source_until();
        let more = async {
            match self.store_wait.is_loading() {
                // Boxed, because most reads never need memory for this.
                true => Box::pin(self.store_wait.wait(&self.target)).await,
                false => self.source.wait_for(&self.target, self.isolation, self.next, until).await,
            }
        };
        tokio::select! {
            biased;
            () = topic.deleted() => Err(topic.deleted_error()),
            denied = self.permission.until_denied() => Err(denied),
            more = more => more,
            () = self.broker.wait_for_end(&self.ctx, &self.target, self.next, self.until_time) => {
                self.ended = true;
                Ok(())
            }
        }
    }

    /// A piece without records, with the current bounds of the partition.
    #[must_use]
    pub fn empty_piece(&self) -> Piece {
        let LogRange { log_start_offset, last_stable_offset, high_watermark } = self.source.range();
        let records = Vec::new();
        let batches = Vec::new();
        let next_offset = self.next;
        Piece {
            records,
            batches,
            next_offset,
            log_start_offset,
            last_stable_offset,
            high_watermark,
            memory: None,
        }
    }

    /// Counts the records of a piece as consumed.
    fn count_consumed(&self, piece: &Piece) {
        let mut count = piece.records.len() as u64;
        let mut bytes = 0;
        for FetchedRecord { record, .. } in &piece.records {
            bytes += payload_bytes(record);
        }
        for stored in piece.batches.iter().filter(|stored| !stored.batch.is_marker()) {
            count += u64::from(stored.batch.record_count());
            bytes += stored.batch.size_bytes();
        }
        if count > 0 {
            self.target.topic.traffic.count_consumed(count, bytes);
        }
    }

    async fn take_batches(
        &mut self,
        bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<StoredBatch>, ApiError> {
        let mut batches = self.read_source(bytes_max, memory).await?;
        let mut taken = 0;
        for stored in &batches {
            if stored.batch.is_marker() && !self.is_too_late(stored.append_time) {
                taken += 1;
                memory.count(stored.batch.size_bytes());
                self.skip(&stored.batch);
                continue;
            }
            self.advance_to(stored.batch.base_offset());
            if self.has_ended() {
                break;
            }
            if self.is_too_late(stored.append_time) || !self.limit.spend(stored.batch.size_bytes()) {
                self.ended = true;
                break;
            }
            taken += 1;
            memory.count(stored.batch.size_bytes());
            self.advance_over(&stored.batch).await?;
            if self.has_ended() {
                // The rest of this batch is not a gap.
                break;
            }
        }
        batches.truncate(taken);
        Ok(batches)
    }

    /// Moves the position over a batch that is returned whole, or to the first bound within it.
    async fn advance_over(&mut self, batch: &Batch) -> Result<(), ApiError> {
        let Some(left) = self.records_left else {
            self.advance_to(batch.last_offset().next());
            return Ok(());
        };
        let offsets = self.next..self.until.unwrap_or(Offset::MAX);
        let effort = Effort::to_count(batch);
        let batch = batch.clone();
        let counted = self.broker.cpu_pool.run(&self.ctx, effort, move || batch.count_records(offsets, left));
        let (count, end) = counted.await.map_err(|error| self.unreadable(&error))?;
        self.records_left = Some(left - count);
        self.advance_to(end);
        Ok(())
    }

    /// Moves the position over a marker, and over the aborted records that it stands for.
    fn skip(&mut self, marker: &Batch) {
        let from = self.next;
        self.advance_to(marker.last_offset().next());
        self.skipped += self.next.get() - from.get();
    }

    /// Moves the position forward to `offset`, but not beyond `until`.
    fn advance_to(&mut self, offset: Offset) {
        let offset = self.until.map_or(offset, |until| until.min(offset));
        self.next = self.next.max(offset);
    }

    /// How far the replica is read at a time: no further than the remaining records reach if no offsets are missing.
    /// Within aborted records, the distance doubles with each read.
    fn source_until(&self) -> Option<Offset> {
        let offsets = self.records_left.map(|left| left.saturating_add(self.skipped));
        let by_count = offsets.map(|offsets| self.next.checked_add(offsets).unwrap_or(Offset::MAX));
        [self.until, by_count].into_iter().flatten().min()
    }

    async fn take_records(
        &mut self,
        bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<FetchedRecord>, ApiError> {
        let mut taken = Vec::new();
        match self.take_records_into(&mut taken, bytes_max, memory).await {
            Err(error) if taken.is_empty() => Err(error),
            // The records before the damage are returned, and the next read returns the error.
            _ => Ok(taken),
        }
    }

    /// Takes records until they have about `bytes_max` bytes, the read has ended, or the log has no more.
    async fn take_records_into(
        &mut self,
        taken: &mut Vec<FetchedRecord>,
        bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<(), ApiError> {
        let mut piece_bytes = 0;
        while piece_bytes < bytes_max && !self.has_ended() {
            let Some(unpacked) = &mut self.unpacked else {
                if self.unpack_next_batch(bytes_max, memory).await? {
                    continue;
                }
                return Ok(());
            };
            let (offset, payload, headers) = match unpacked.records.peek() {
                Some(Ok(record)) => (record.offset, payload_bytes(record), record.headers.len()),
                Some(Err(error)) => {
                    let error = *error;
                    return Err(self.unreadable(&error));
                }
                None => {
                    // The last offsets of the batch may be missing.
                    if let Some(end) = self.unpacked.take().and_then(|unpacked| unpacked.end) {
                        self.advance_to(end);
                    }
                    continue;
                }
            };
            if self.until.is_some_and(|until| offset >= until) {
                self.advance_to(offset);
                return Ok(());
            }
            let cost = payload + (1 + headers) * RECORD_OVERHEAD_BYTES;
            if piece_bytes + cost > bytes_max && !(taken.is_empty() && memory.admit(cost)) {
                return Ok(());
            }
            if !self.limit.spend(payload) {
                self.ended = true;
                return Ok(());
            }
            let record = unpacked.records.next().and_then(Result::ok).expect("the record was peeked");
            taken.push(FetchedRecord { record, append_time: unpacked.append_time });
            piece_bytes += cost;
            memory.count(cost);
            self.next = offset.next();
            self.records_left = self.records_left.map(|left| left - 1);
        }
        Ok(())
    }

    /// Unpacks the next batch, or the next part of a large one, or skips a marker. Returns false if there is none, if it
    /// is too late for this read, or if there is no memory for it.
    async fn unpack_next_batch(
        &mut self,
        bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<bool, ApiError> {
        // Each batch is kept until its last record is returned: a read after an error must not skip the rest.
        while self.fetched.front().is_some_and(|stored| stored.batch.last_offset() < self.next) {
            self.fetched.pop_front();
        }
        if self.fetched.is_empty() {
            self.fetched = self.read_source(bytes_max, memory).await?.into();
        }
        let Some(StoredBatch { batch, append_time, .. }) = self.fetched.front().cloned() else {
            return Ok(false);
        };
        if self.is_too_late(append_time) {
            self.ended = true;
            return Ok(false);
        }
        if batch.is_marker() {
            self.skip(&batch);
            self.fetched.pop_front();
            // The piece ends here if the replica would be read again, because any number of aborted records can follow.
            return Ok(!self.fetched.is_empty());
        }
        let effort = Effort::to_unpack(&batch, self.next);
        let next = self.next;
        let unpacked = self.broker.cpu_pool.run(&self.ctx, effort, move || unpack(&batch, append_time, next));
        let (unpacked, bytes) = unpacked.await.map_err(|error| self.unreadable(&error))?;
        // The size is only known now. Until here, the limit of the pool has applied.
        if !memory.keep(bytes) {
            return Ok(false);
        }
        self.unpacked = Some(unpacked);
        Ok(true)
    }

    /// Reads batches of at most `bytes_max`, or a larger one if `memory` admits it.
    async fn read_source(
        &mut self,
        bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<StoredBatch>, ApiError> {
        let left = self.limit.left.map_or(usize::MAX, |left| usize::try_from(left).unwrap_or(usize::MAX));
        let mut bytes_max = bytes_max.min(left);
        if self.key_filter.is_some() {
            // Boxed, because most reads never need memory for this.
            return Box::pin(self.search_source(bytes_max, memory)).await;
        }
        let until = self.source_until();
        loop {
            let Self { ref target, isolation, next, .. } = *self;
            let read =
                match self.source.read(target, isolation, next, until, bytes_max, &mut self.store_wait).await
                {
                    Ok(read) => read,
                    // Boxed, because most reads never need memory for this.
                    Err(error) => Box::pin(self.change_source(error, bytes_max)).await?,
                };
            match read {
                BoundedRead::Batches(batches) => return Ok(batches),
                BoundedRead::TooLarge { bytes, .. } if bytes > bytes_max && memory.admit(bytes) => {
                    bytes_max = bytes
                }
                BoundedRead::TooLarge { .. } => return Ok(Vec::new()),
            }
        }
    }

    /// Continues with another replica that has the next records, if this one has failed because it is damaged.
    async fn change_source(&mut self, error: ApiError, bytes_max: usize) -> Result<BoundedRead, ApiError> {
        let Self { broker, ctx, target, next, .. } = &*self;
        let until = self.source_until();
        let start = FetchRequest::from_offset(*next, OutOfRange::Wait).start;
        let start = &ReadStart { isolation: self.isolation, ..start };
        let read = |node| async move {
            let (mut remote, _) = broker.forwarder.begin_read(node, target, start).await?;
            let batches = remote.read(*next, until, bytes_max).await?;
            Ok((remote, batches))
        };
        let (remote, batches) = broker.retry_on_other_replicas(ctx, target, error, read).await?;
        self.source = Source::Remote(remote);
        Ok(batches)
    }

    fn is_too_late(&self, append_time: Timestamp) -> bool {
        self.until_time.is_some_and(|until| append_time >= until)
    }

    /// The error for a batch that cannot be decoded. It is internal, because the batch was validated when it was
    /// appended.
    fn unreadable(&self, error: &BatchError) -> ApiError {
        let message = format!("{} at offset {}: {error}", self.target, self.next);
        ApiError::new(Reason::Internal, message)
    }
}

/// Unpacks the records of a batch from the offset `next` on, or only a part of them if they need more memory than
/// [`UNPACKED_BYTES_MAX`]. Also returns the memory of a compressed batch with its records, in bytes. Those of an
/// uncompressed batch need no more than the read has reserved.
fn unpack(batch: &Batch, append_time: Timestamp, next: Offset) -> Result<(UnpackedBatch, usize), BatchError> {
    let records = batch.records(&Limits::default())?;
    let end = Some(batch.last_offset().next());
    let whole = |records: Records| UnpackedBatch {
        records: records.into_owned_from(next).peekable(),
        append_time,
        end,
    };
    Ok(match records.size_bytes() {
        _ if batch.compression() == Compression::None => (whole(records), 0),
        bytes @ ..=UNPACKED_BYTES_MAX => (whole(records), batch.size_bytes() + bytes),
        _ => {
            let mut records = records.copy_part(next, UNPACKED_BYTES_MAX).peekable();
            // Only an empty part is known to be the last one.
            let end = if records.peek().is_none() { end } else { None };
            (UnpackedBatch { records, append_time, end }, batch.size_bytes() + UNPACKED_BYTES_MAX)
        }
    })
}

/// The size of a record's key, value and headers.
fn payload_bytes(record: &Record) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|header| header.name.len() + len(&header.value));
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;
    use tokio::time::pause;
    use varve_authz::{Model, Policy};
    use varve_replica::{Acks, Produce};
    use varve_types::{BatchBuilder, HeaderRef, NodeId, RATIO_EXEMPT_BYTES};

    use super::*;
    use crate::access::Principal;
    use crate::limits::{CONSUME_BUDGET_BYTES, INLINE_BYTES_MAX, STREAM_PIECE_BYTES_MAX};
    use crate::memory_budget::MemoryBudget;
    use crate::test_cluster::{TestCluster, anyone, produce, subject, until, within};

    fn read_from(offset: u64) -> FetchRequest {
        FetchRequest::from_offset(Offset::new(offset), OutOfRange::Refuse)
    }

    fn client_of(budget: &MemoryBudget) -> ClientBudget {
        budget.client(&Principal::Anonymous, Ipv4Addr::LOCALHOST.into())
    }

    async fn read_piece(reader: &mut Reader) -> Result<Piece, ApiError> {
        within(reader.read_single(&client_of(&MemoryBudget::new(CONSUME_BUDGET_BYTES)))).await
    }

    #[tokio::test]
    async fn large_batch_is_not_read_before_it_has_memory() {
        const VALUE_BYTES: usize = 1_000_000;
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(Timestamp::new(0), None, Some(&vec![0; VALUE_BYTES]), &[]).unwrap();
        let batch = batch.build().unwrap();
        within(broker.produce(&ctx, &target, Produce { batch, ..produce(b"", Acks::Quorum) })).await.unwrap();
        let (target, replica) = broker.topics.local.open_replicas().remove(0);
        let disk = &cluster.disks[&broker.view.this()];
        until("the batch is no longer cached", async || {
            cluster.storages[&broker.view.this()].tick();
            let before = disk.read_bytes();
            append_time(&replica, Offset::default()).await.unwrap();
            (disk.read_bytes() > before).then_some(())
        })
        .await;
        for as_batches in [true, false] {
            let budget = MemoryBudget::new(4 * VALUE_BYTES);
            let unread = client_of(&budget).try_reserve(budget.limit_bytes()).unwrap();
            let before = disk.read_bytes();
            let mut request = FetchRequest { as_batches, ..read_from(0) };
            request.start.at = Start::Time(Timestamp::new(0));
            within(broker.tail(&ctx, &target, Consistency::Committed)).await.unwrap();
            let mut reader = within(broker.open_reader(&ctx, &target, &request)).await.unwrap();
            let mut memory = ReadMemory::new(client_of(&budget), STREAM_PIECE_BYTES_MAX);
            assert!(within(reader.read(usize::MAX, &mut memory)).await.unwrap().is_empty());
            assert!(memory.is_lacking());
            assert!(disk.read_bytes() - before < VALUE_BYTES as u64 / 2, "only headers were read");
            drop(unread);
            within(memory.wait()).await;
            assert!(!within(reader.read(usize::MAX, &mut memory)).await.unwrap().is_empty());
            let _unsent = memory.into_permit();
            assert!(budget.used_bytes() > VALUE_BYTES);
        }
    }

    #[tokio::test]
    async fn decompressed_records_need_memory() {
        const VALUE_BYTES: usize = RATIO_EXEMPT_BYTES / 2;
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::Zstd);
        for value in [b"small".as_slice(), &vec![0; VALUE_BYTES]] {
            batch.push(Timestamp::new(0), None, Some(value), &[]).unwrap();
        }
        let batch = batch.build().unwrap();
        assert!(batch.size_bytes() < 1_000);
        within(broker.produce(&ctx, &target, Produce { batch, ..produce(b"", Acks::Quorum) })).await.unwrap();
        let budget = MemoryBudget::new(CONSUME_BUDGET_BYTES);
        let client = client_of(&budget);
        let first = FetchRequest { records_max: Some(1), ..read_from(0) };
        let piece = within(broker.fetch(&ctx, &target, &first, Duration::ZERO, &client)).await.unwrap();
        assert!(budget.used_bytes() > VALUE_BYTES, "the small record keeps its batch in memory");
        drop(piece);
        let _unread = client.try_reserve(CONSUME_BUDGET_BYTES).unwrap();
        let mut reader = within(broker.open_reader(&ctx, &target, &first)).await.unwrap();
        pause();
        assert_eq!(reader.read_single(&client).await.unwrap_err().reason, Reason::Overloaded);
        assert!(reader.fetched.is_empty() && reader.unpacked.is_none());
    }

    #[tokio::test]
    async fn no_read_skips_a_batch_that_cannot_be_decompressed() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        // The second batch has a higher compression ratio than readers accept.
        let zeros = vec![0; 2 * RATIO_EXEMPT_BYTES];
        for value in [b"first".as_slice(), zeros.as_slice(), b"last".as_slice()] {
            within(broker.produce(&ctx, &target, produce(value, Acks::Quorum))).await.unwrap();
        }
        let mut reader = within(broker.open_reader(&ctx, &target, &read_from(0))).await.unwrap();
        let piece = read_piece(&mut reader).await.unwrap();
        assert_eq!((piece.records.len(), piece.next_offset), (1, Offset::new(1)));
        for _ in 0..2 {
            let error = read_piece(&mut reader).await.unwrap_err();
            assert!(error.message.contains("at offset 1"), "{error}");
        }
    }

    #[tokio::test]
    async fn large_compressed_batch_is_unpacked_in_parts() {
        const RECORDS: u32 = 15;
        const VALUE_BYTES: usize = 512 * 1024;
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::Zstd);
        for record in 0..RECORDS {
            // Batches with a very high compression ratio would be stored uncompressed.
            let numbers =
                (record * 1_000..(record + 1) * 1_000).map(|number| number.wrapping_mul(0x9e37_79b1));
            let mut value: Vec<u8> = numbers.flat_map(u32::to_be_bytes).collect();
            value.resize(VALUE_BYTES, 0);
            batch.push(Timestamp::new(0), None, Some(&value), &[]).unwrap();
        }
        let batch = batch.build().unwrap();
        assert_eq!(batch.compression(), Compression::Zstd);
        within(broker.produce(&ctx, &target, Produce { batch, ..produce(b"", Acks::Quorum) })).await.unwrap();
        let mut reader = within(broker.open_reader(&ctx, &target, &read_from(0))).await.unwrap();
        let mut offsets = Vec::new();
        while offsets.len() < RECORDS as usize {
            let piece = read_piece(&mut reader).await.unwrap();
            assert!(!piece.records.is_empty());
            offsets.extend(piece.records.iter().map(|fetched| fetched.record.offset.get()));
            let left = reader.unpacked.iter().flat_map(|unpacked| unpacked.records.clone()).count();
            assert!(left * VALUE_BYTES <= UNPACKED_BYTES_MAX, "{left} records are in memory");
        }
        assert!(offsets.into_iter().eq(0..u64::from(RECORDS)));
        assert!(read_piece(&mut reader).await.unwrap().records.is_empty());
    }

    #[test]
    fn read_from_the_middle_of_a_large_batch_is_long_work() {
        let mut batch = BatchBuilder::new(Compression::None);
        let value = vec![0; INLINE_BYTES_MAX];
        for _ in 0..2 {
            batch.push(Timestamp::new(0), None, Some(&value), &[]).unwrap();
        }
        let batch = batch.build().unwrap();
        let effort = |first| Effort::to_unpack(&batch, Offset::new(first));
        assert_eq!((effort(0), effort(1)), (Effort::Plain(0), Effort::Plain(batch.size_bytes())));
        let (mut unpacked, _) = unpack(&batch, Timestamp::new(0), Offset::new(1)).unwrap();
        assert_eq!(unpacked.records.next().unwrap().unwrap().offset, Offset::new(1));
    }

    #[test]
    fn large_batch_whose_last_records_are_missing_has_an_end() {
        let limits = Limits { record_bytes_max: UNPACKED_BYTES_MAX, ..Limits::default() };
        let mut batch = BatchBuilder::with_limits(Compression::Zstd, limits);
        // Batches with a very high compression ratio would be stored uncompressed.
        let numbers = (0..16_000_u32).map(|number| number.wrapping_mul(0x9e37_79b1));
        let mut value: Vec<u8> = numbers.flat_map(u32::to_be_bytes).collect();
        value.resize(UNPACKED_BYTES_MAX, 0);
        for value in [value.as_slice(), b"kept", b"removed"] {
            batch.push(Timestamp::new(0), None, Some(value), &[]).unwrap();
        }
        let batch = batch.build().unwrap().retain(&Limits::default(), |record| record.offset.get() < 2);
        let batch = batch.unwrap().unwrap();
        let part = |next| {
            let (unpacked, _) = unpack(&batch, Timestamp::new(0), Offset::new(next)).unwrap();
            (unpacked.records.count(), unpacked.end)
        };
        assert_eq!([0, 1, 2].map(part), [(1, None), (1, None), (0, Some(Offset::new(3)))]);
    }

    #[tokio::test]
    async fn consumed_bytes_include_headers() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::None);
        let headers = [HeaderRef { name: "type", value: Some(b"order") }];
        batch.push(Timestamp::new(0), Some(b"key"), Some(b"value"), &headers).unwrap();
        let batch = batch.build().unwrap();
        within(broker.produce(&ctx, &target, Produce { batch, ..produce(b"", Acks::Quorum) })).await.unwrap();
        let budget = broker.consume_budget.client(&ctx.principal, Ipv4Addr::LOCALHOST.into());
        let start = read_from(0);
        let fetched = broker.fetch(&ctx, &target, &start, Duration::ZERO, &budget);
        let piece = within(fetched).await.unwrap();
        assert_eq!(piece.records.len(), 1);
        let consumed = &target.topic.traffic.own().consumed;
        assert_eq!((consumed.records(), consumed.bytes()), (1, "keyvaluetypeorder".len() as u64));
    }

    /// Decoded, empty headers need about 30 times as much memory.
    #[tokio::test]
    async fn piece_with_many_headers_has_few_records() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::None);
        let headers =
            vec![HeaderRef { name: "", value: None }; STREAM_PIECE_BYTES_MAX / RECORD_OVERHEAD_BYTES];
        for _ in 0..3 {
            batch.push(Timestamp::new(0), None, None, &headers).unwrap();
        }
        let batch = batch.build().unwrap();
        within(broker.produce(&ctx, &target, Produce { batch, ..produce(b"", Acks::Quorum) })).await.unwrap();
        let mut reader = within(broker.open_reader(&ctx, &target, &read_from(0))).await.unwrap();
        for next in 1..=3 {
            let piece = read_piece(&mut reader).await.unwrap();
            assert_eq!((piece.records.len(), piece.next_offset), (1, Offset::new(next)));
        }
    }

    #[tokio::test]
    async fn read_ends_when_a_new_policy_forbids_it() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = subject("reader", "p, reader, events, consume\n");
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut reader = within(broker.open_reader(&ctx, &target, &read_from(0))).await.unwrap();
        assert!(read_piece(&mut reader).await.unwrap().records.is_empty());
        let mut waiting = Box::pin(reader.wait());
        assert!(waiting.as_mut().now_or_never().is_none(), "it waits for records");

        let Principal::Subject(caller) = &ctx.principal else { panic!("the caller has a subject") };
        let policy = Policy::parse(Model::default(), "policy.csv", "p, root, *, *\n").unwrap();
        caller.access.authorizer.replace(policy);
        assert_eq!(within(&mut waiting).await.unwrap_err().reason, Reason::PermissionDenied);
        drop(waiting);
        // A stream with records to read does not wait.
        within(broker.produce(&anyone(), &target, produce(b"value", Acks::Quorum))).await.unwrap();
        let denied = read_piece(&mut reader).await.unwrap_err();
        assert_eq!(denied.reason, Reason::PermissionDenied);
    }

    #[tokio::test]
    async fn new_leader_does_not_refuse_offsets_of_records_that_it_has() {
        let (cluster, leader, target) = TestCluster::start_with_new_leader().await;
        let broker = &cluster.brokers[&leader];
        let open = async || match within(broker.open_reader(&anyone(), &target, &read_from(2))).await {
            Err(error) if error.reason == Reason::NoLeader => None,
            opened => Some(opened.map(drop)),
        };
        until("the leader answers", open).await.unwrap();
    }

    /// Consumers may have read records at the former leader that these replicas do not know to be committed.
    #[tokio::test]
    async fn replica_without_a_leader_does_not_refuse_later_offsets() {
        let (cluster, leader, _) = TestCluster::start_with_new_leader().await;
        let others: Vec<NodeId> = cluster.brokers.keys().copied().filter(|node| *node != leader).collect();
        others.iter().for_each(|node| cluster.network.isolate(*node));
        // They wait for a leader.
        pause();
        for node in others {
            let broker = &cluster.brokers[&node];
            let target = broker.topics.known("events").unwrap().partition(0).unwrap();
            // One of them may have learned in time that the records are committed.
            if let Err(error) = within(broker.open_reader(&anyone(), &target, &read_from(2))).await {
                assert_eq!(error.reason, Reason::NoLeader, "{error}");
            }
        }
    }
}
