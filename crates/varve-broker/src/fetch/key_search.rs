//! Searches by key: a [`Reader`](super::Reader) that returns the records of one key, and the newest record of a key in
//! a topic.
//!
//! A search consists of steps of a few MiB. Each runs in the [`CpuPool`] of a node with a replica, so that only the
//! records that it finds cross the network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use varve_replica::{
    Consistency, Isolation, KeyRead, Newest, Partition, Progress, ReadError, Searched, Start,
};
use varve_storage::{BoundedRead, StoredBatch};
use varve_types::{ApiError, Offset, Reason, Timestamp};

use super::local_replica::begin_read;
use super::{FetchRequest, OutOfRange, Piece, ReadMemory, ReadStart, Reader, Source};
use crate::access::RequestContext;
use crate::broker::Broker;
use crate::cpu_pool::CpuPool;
use crate::error::invalid;
use crate::forward::{KeyPosition, KeyQuery, NewestQuery};
use crate::local_topics::{Topic, TopicPartition};
use crate::memory_budget::ClientBudget;
use crate::route::{Route, Router};

/// Time after which a piece has the records that were found so far, even none.
const PIECE_SEARCH_TIME: Duration = Duration::from_millis(250);

/// Time after which a search for the newest record returns a continuation.
const NEWEST_SEARCH_TIME: Duration = Duration::from_secs(2);

/// Partitions that are searched for the newest record at the same time.
const PARTITIONS_AT_ONCE: usize = 16;

/// Bytes of a continuation and its key together. Both have to fit into the next request.
const CONTINUATION_BYTES_MAX: usize = 60 * 1024;

/// A request for the newest record with a key.
#[derive(Clone, Debug)]
pub struct NewestRequest {
    /// The key.
    pub key: Bytes,
    /// The partition to search; `None` for all.
    pub partition: Option<u32>,
    /// Whether the search must include everything that was acknowledged before it.
    pub consistency: Consistency,
    /// From [`NewestRecord::Incomplete`]; empty for a new search.
    pub continuation: Bytes,
}

/// The result of [`Broker::newest_record`].
#[derive(Debug)]
pub enum NewestRecord {
    /// The record was found. It may be a deletion.
    Found {
        /// Its partition.
        partition: u32,
        /// A piece with this one record.
        piece: Piece,
    },
    /// No record has the key.
    NotFound,
    /// The search needs another request, with this continuation. Any node can serve it.
    Incomplete(Bytes),
}

/// The state of an incomplete search. It comes back from the client, which can only spoil its own result by changing it.
#[derive(Debug, Serialize, Deserialize)]
struct Continuation {
    topic_id: String,
    /// A partition whose search has ended keeps the state before its last step. The next request repeats that step.
    searched: BTreeMap<u32, Searched>,
}

impl Continuation {
    fn decode(encoded: &[u8], topic: &Topic) -> Result<Self, ApiError> {
        let new = Self { topic_id: topic.id.to_string(), searched: BTreeMap::new() };
        if encoded.is_empty() {
            return Ok(new);
        }
        let decoded: Self = serde_json::from_slice(encoded)
            .map_err(|_| invalid("continuation", "it is not that of a response"))?;
        // The topic may have been deleted and created again.
        Ok(if decoded.topic_id == new.topic_id { decoded } else { new })
    }

    fn encode(&self, key: &[u8]) -> Result<Bytes, ApiError> {
        let encoded = serde_json::to_vec(self).expect("the keys of the map are numbers");
        if encoded.len() + key.len() > CONTINUATION_BYTES_MAX {
            return Err(invalid("partition", "too many partitions have to be scanned: choose one"));
        }
        Ok(encoded.into())
    }
}

/// The key whose records a [`Reader`] returns.
#[derive(Debug)]
pub(super) struct KeyFilter {
    pub(super) key: Bytes,
    /// When the search for the current piece has begun.
    pub(super) began: Instant,
}

impl Broker {
    /// Finds the newest record with a key. If several partitions have one, returns that with the latest append time.
    /// The caller must have authorized the request.
    ///
    /// # Errors
    /// If the partition does not exist, the continuation is invalid, or one of the partitions cannot be read.
    pub async fn newest_record(
        self: &Arc<Self>,
        ctx: &RequestContext,
        topic: &Arc<Topic>,
        request: &NewestRequest,
        budget: &ClientBudget,
    ) -> Result<NewestRecord, ApiError> {
        let began = Instant::now();
        let mut state = Continuation::decode(&request.continuation, topic)?;
        let mut open: Vec<u32> = match request.partition {
            Some(partition) => vec![partition],
            None => (0..topic.partition_count()).collect(),
        };
        let mut newest: Option<(Timestamp, u32, Offset)> = None;
        // Each round does one step in each partition. So a recent record also ends the search in the other partitions.
        loop {
            let steps = stream::iter(std::mem::take(&mut open)).map(|partition| {
                let searched = state.searched.get(&partition).cloned();
                let query =
                    NewestQuery { key: request.key.to_vec(), consistency: request.consistency, searched };
                async move {
                    let target = topic.partition(partition)?;
                    Ok::<_, ApiError>((partition, self.search_newest(ctx, &target, &query).await?))
                }
            });
            let steps: Vec<_> = steps.buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await?;
            for (partition, step) in steps {
                match step {
                    Newest::Found { offset, append_time } => {
                        newest = newest.max(Some((append_time, partition, offset)));
                    }
                    Newest::NotFound => {}
                    Newest::Incomplete(searched) => {
                        state.searched.insert(partition, searched);
                        open.push(partition);
                    }
                }
            }
            if let Some((found_time, ..)) = newest {
                open.retain(|partition| state.searched[partition].time.is_none_or(|time| time >= found_time));
            }
            if open.is_empty() {
                break;
            }
            if began.elapsed() >= NEWEST_SEARCH_TIME {
                return state.encode(&request.key).map(NewestRecord::Incomplete);
            }
        }
        let Some((_, partition, offset)) = newest else { return Ok(NewestRecord::NotFound) };
        let mut read = FetchRequest::from_offset(offset, OutOfRange::Refuse);
        read.until = Some(offset.next());
        read.start.min_offset = read.until;
        // The record is committed, but can be behind an open transaction.
        read.start.isolation = Isolation::ReadUncommitted;
        match self.fetch(ctx, &topic.partition(partition)?, &read, Duration::ZERO, budget).await {
            Ok(piece) if !piece.records.is_empty() => Ok(NewestRecord::Found { partition, piece }),
            Err(error) if error.reason != Reason::OffsetTrimmed => Err(error),
            // A compaction or a trim has removed the record in the meantime.
            _ => state.encode(&request.key).map(NewestRecord::Incomplete),
        }
    }

    /// Does one step of a search for the newest record, on any replica.
    async fn search_newest(
        &self,
        ctx: &RequestContext,
        target: &TopicPartition,
        query: &NewestQuery,
    ) -> Result<Newest, ApiError> {
        let forward = |node| self.forwarder.find_newest(node, target.id(), query);
        let mut router = Router::new(self, ctx, target);
        loop {
            let step = match router.replica_to_read().await? {
                Route::Local(replica) => {
                    find_newest(&self.cpu_pool, ctx, router.target(), &replica, query).await
                }
                Route::Remote(node) => forward(node).await,
            };
            let error = match step {
                Ok(newest) => return Ok(newest),
                Err(error) => error,
            };
            match Box::pin(self.retry_on_other_replicas(ctx, router.target(), error, forward)).await {
                Ok(newest) => return Ok(newest),
                Err(error) => router.retry(error).await?,
            }
        }
    }
}

impl Reader {
    /// Reads batches with the records of the key, of at most `bytes_max`, or a larger one if `memory` admits it. Moves
    /// the position over the records of other keys. Returns no batches once the time for a piece has passed.
    pub(super) async fn search_source(
        &mut self,
        mut bytes_max: usize,
        memory: &mut ReadMemory,
    ) -> Result<Vec<StoredBatch>, ApiError> {
        let Some(KeyFilter { key, began }) = &self.key_filter else { return Ok(Vec::new()) };
        let key = key.to_vec();
        let deadline = *began + PIECE_SEARCH_TIME;
        if memory.used_bytes() > 0 && Instant::now() >= deadline {
            return Ok(Vec::new());
        }
        loop {
            let Self { next: from, until, until_time, .. } = *self;
            let query = KeyQuery { key: key.clone(), from, until, until_time, bytes_max };
            let (read, position) = self.search_step(&query).await?;
            self.until = [self.until, position.time_end].into_iter().flatten().min();
            match read {
                BoundedRead::Batches(batches) if !batches.is_empty() => return Ok(batches),
                BoundedRead::Batches(_) => {
                    self.advance_to(position.next);
                    if self.is_at_tail() || self.has_ended() || Instant::now() >= deadline {
                        return Ok(Vec::new());
                    }
                }
                BoundedRead::TooLarge { bytes, .. } => {
                    self.advance_to(position.next);
                    if bytes <= bytes_max || !memory.admit(bytes) {
                        return Ok(Vec::new());
                    }
                    bytes_max = bytes;
                }
            }
        }
    }

    /// Does one step of the search. Continues with another replica if this one cannot be read.
    async fn search_step(&mut self, query: &KeyQuery) -> Result<(BoundedRead, KeyPosition), ApiError> {
        let Self { ref broker, ref ctx, ref target, .. } = *self;
        let step = match &self.source {
            Source::Local { replica, .. } => {
                let step = read_key(&broker.cpu_pool, ctx, replica, query).await;
                step.map_err(|error| self.store_wait.read_error(target, replica, error))
            }
            Source::Remote(remote) => remote.read_key(query).await,
        };
        let Err(error) = step else { return step };
        let start = &FetchRequest::from_offset(query.from, OutOfRange::Wait).start;
        let read = |node| async move {
            let (remote, _) = broker.forwarder.begin_read(node, target, start).await?;
            let step = remote.read_key(query).await?;
            Ok((remote, step))
        };
        let (remote, step) = broker.retry_on_other_replicas(ctx, target, error, read).await?;
        self.source = Source::Remote(remote);
        Ok(step)
    }
}

/// Does one step of a search for the records of a key, on this node's replica. Does not wait for a store, because the
/// caller has reserved memory for the records.
pub(crate) async fn read_key(
    cpu_pool: &CpuPool,
    ctx: &RequestContext,
    replica: &Partition,
    query: &KeyQuery,
) -> Result<(BoundedRead, KeyPosition), ReadError> {
    let KeyQuery { key, from, until, until_time, bytes_max } = query.clone();
    let replica = replica.clone();
    let step = move || {
        let Progress { log_start_offset, high_watermark, .. } = replica.progress();
        // The search returns no records of other keys, from whose append times a reader could see that it has ended.
        let mut time_end = None;
        if let Some(time) = until_time {
            let end = replica.offset_at_time(time)?.map(|end| end.max(log_start_offset));
            time_end = end.filter(|end| *end < high_watermark);
        }
        let until = [until, time_end].into_iter().flatten().fold(high_watermark, Offset::min);
        let KeyRead { read, next } = replica.read_key(&key, from..until, bytes_max)?;
        Ok((read, KeyPosition { next, time_end }))
    };
    cpu_pool.search(ctx, step).await
}

/// Does one step of a search for the newest record of a key, on this node's replica.
pub(crate) async fn find_newest(
    cpu_pool: &CpuPool,
    ctx: &RequestContext,
    target: &TopicPartition,
    replica: &Partition,
    query: &NewestQuery,
) -> Result<Newest, ApiError> {
    let NewestQuery { key, consistency, searched } = query.clone();
    // The first step may have run on another replica. This one has to be at least as current as that was.
    let min_offset = searched.as_ref().map(|searched| searched.offsets.end);
    let consistency = if min_offset.is_some() { Consistency::Committed } else { consistency };
    let isolation = Isolation::ReadUncommitted;
    let start =
        ReadStart { at: Start::Tail, out_of_range: OutOfRange::Clamp, consistency, isolation, min_offset };
    begin_read(target, replica, &start).await?;
    let step = || {
        let replica = replica.clone();
        let key = key.clone();
        let searched = searched.clone();
        cpu_pool.search(ctx, move || replica.find_newest(&key, searched))
    };
    replica.load_and_repeat(step).await.map_err(|error| target.read_error(error))
}
