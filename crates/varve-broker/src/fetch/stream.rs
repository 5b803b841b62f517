//! Reads that follow a partition: a task reads ahead of the client, within the memory that clients share.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use varve_env::sleep_until;
use varve_types::ApiError;

use super::{Piece, ReadMemory, Reader, Source};
use crate::limits::STREAM_PIECES_AHEAD_MAX;
use crate::memory_budget::ClientBudget;
use crate::metrics::ConsumeStreamGuard;
use crate::shutdown::Shutdown;

/// An item of a streamed read.
#[derive(Debug)]
pub enum StreamEvent {
    /// New records. The piece has none if the read has only passed missing offsets or markers.
    Piece(Piece),
    /// The topic has new partitions, or there were no new records within the heartbeat interval. The piece is empty.
    Heartbeat(Piece),
    /// The node is stopping. The piece is empty, and an error follows.
    ShuttingDown(Piece),
}

impl Reader {
    /// Reads until a bound is reached, and without a bound follows the partition. Reads ahead of a slow client by at
    /// most `STREAM_PIECES_AHEAD_MAX` pieces.
    ///
    /// Large pieces reserve memory from `budget` until the client has received them. While much of it is in use, pieces
    /// are small, and need none.
    pub fn stream(
        self,
        heartbeat: Option<Duration>,
        budget: ClientBudget,
    ) -> impl Stream<Item = Result<StreamEvent, ApiError>> + Send + use<> {
        let (events, mut receiver) = mpsc::channel(STREAM_PIECES_AHEAD_MAX);
        let metrics = self.open_metrics();
        let partition_count = self.target.topic.follow_partition_count();
        let turn = Arc::new(Semaphore::new(1));
        let task = StreamTask { reader: self, heartbeat, budget, turn, events, metrics, partition_count };
        drop(varve_env::spawn_task(task.run()));
        futures::stream::poll_fn(move |cx| receiver.poll_recv(cx))
    }

    /// Adds the stream to the metrics, which compare its position with the end of the replica that it reads.
    fn open_metrics(&self) -> ConsumeStreamGuard {
        let topic = self.target.topic.name.to_string();
        let partition = self.target.partition;
        let streams = &self.broker.streams;
        let isolation = self.isolation;
        match &self.source {
            Source::Local { replica, .. } => {
                let replica = replica.clone();
                streams.open_consume(topic, partition, self.next, move || replica.progress().end(isolation))
            }
            Source::Remote(remote) => {
                let range = remote.follow_range();
                streams.open_consume(topic, partition, self.next, move || range.borrow().end(isolation))
            }
        }
    }
}

struct StreamTask {
    reader: Reader,
    heartbeat: Option<Duration>,
    budget: ClientBudget,
    /// Has one permit, for a large piece without memory.
    turn: Arc<Semaphore>,
    events: mpsc::Sender<Result<StreamEvent, ApiError>>,
    metrics: ConsumeStreamGuard,
    /// The number of partitions of the topic.
    partition_count: watch::Receiver<u32>,
}

/// The stream has ended: the client has dropped it, or has received an error.
struct StreamEnded;

impl StreamTask {
    async fn run(mut self) {
        drop(self.read().await);
    }

    async fn read(&mut self) -> Result<(), StreamEnded> {
        while !self.reader.has_ended() {
            // Nothing is read before the channel has room for it.
            let slot = self.events.clone().reserve_owned().await.map_err(|_| StreamEnded)?;
            if self.reader.broker.shutdown.has_begun() {
                slot.send(Ok(StreamEvent::ShuttingDown(self.reader.empty_piece())));
                return self.send(Err(Shutdown::error())).await;
            }
            let node = self.reader.source.node();
            let from = self.reader.next;
            let piece = self.read_piece().await;
            if self.reader.source.node() != node {
                self.metrics = self.reader.open_metrics();
            }
            match piece {
                // Even without records: if the read ends in a gap, the client has to learn that it is complete.
                Ok(piece) if piece.next_offset > from => {
                    self.metrics.set_position(self.reader.next);
                    slot.send(Ok(StreamEvent::Piece(piece)));
                }
                Ok(_) => {
                    drop(slot);
                    self.wait().await?;
                }
                Err(error) => {
                    slot.send(Err(error));
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the next piece, and reserves memory for it if it is large. Paused clients can keep all memory, so a stream
    /// never waits for others: it may have one large piece without memory, and while little is free, it reads on once
    /// its own client has received that.
    async fn read_piece(&mut self) -> Result<Piece, ApiError> {
        if self.budget.has_spare() {
            let mut memory = ReadMemory::for_stream(&self.budget);
            let piece = self.reader.read(usize::MAX, &mut memory).await?;
            if !memory.is_lacking() {
                return Ok(Piece { memory: memory.into_permit(), ..piece });
            }
        }
        // The semaphore is never closed. Heartbeats would wait behind the same piece.
        let turn = Arc::clone(&self.turn).acquire_owned().await.ok();
        let mut memory = ReadMemory::for_turn(&self.budget, turn);
        let piece = self.reader.read(usize::MAX, &mut memory).await?;
        Ok(Piece { memory: memory.into_permit(), ..piece })
    }

    /// Returns once there is more to read, or the node is stopping. Sends heartbeats in the meantime.
    async fn wait(&mut self) -> Result<(), StreamEnded> {
        let shutdown = self.reader.broker.shutdown.clone();
        while !self.reader.has_ended() {
            tokio::select! {
                biased;
                () = self.events.closed() => return Err(StreamEnded),
                () = shutdown.begun() => return Ok(()),
                more = self.reader.wait() => {
                    if let Err(error) = more {
                        self.send(Err(error)).await?;
                        return Err(StreamEnded);
                    }
                    return Ok(());
                }
                () = sleep_until(self.heartbeat.and_then(|interval| Instant::now().checked_add(interval))) => {}
                // Clients that request no heartbeats receive only records.
                Ok(()) = self.partition_count.changed(), if self.heartbeat.is_some() => {}
            }
            self.send(Ok(StreamEvent::Heartbeat(self.reader.empty_piece()))).await?;
        }
        Ok(())
    }

    async fn send(&self, event: Result<StreamEvent, ApiError>) -> Result<(), StreamEnded> {
        self.events.send(event).await.map_err(|_| StreamEnded)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::StreamExt;
    use tokio::time::timeout;
    use varve_replica::{Acks, Produce};
    use varve_types::{BatchBuilder, Compression, Offset, Timestamp};

    use super::*;
    use crate::fetch::{FetchRequest, OutOfRange};
    use crate::limits::STREAM_PIECE_BYTES_SMALL;
    use crate::memory_budget::MemoryBudget;
    use crate::test_cluster::{TestCluster, anyone, produce, within};

    #[tokio::test]
    async fn stream_with_large_batches_only_waits_for_its_own_client() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(Timestamp::new(0), None, Some(&vec![0; 4 * STREAM_PIECE_BYTES_SMALL]), &[]).unwrap();
        let batch = batch.build().unwrap();
        for _ in 0..2 {
            let request = Produce { batch: batch.clone(), ..produce(b"", Acks::Quorum) };
            within(broker.produce(&ctx, &target, request)).await.unwrap();
        }
        let client = MemoryBudget::new(100).client(&ctx.principal, Ipv4Addr::LOCALHOST.into());
        let _paused = client.try_reserve(100).unwrap();
        for as_batches in [true, false] {
            let from_start = FetchRequest::from_offset(Offset::default(), OutOfRange::Refuse);
            let request = FetchRequest { as_batches, ..from_start };
            let reader = within(broker.open_reader(&ctx, &target, &request)).await.unwrap();
            let mut events = reader.stream(None, client.clone()).boxed();
            let first = within(events.next()).await.unwrap().unwrap();
            assert!(matches!(&first, StreamEvent::Piece(piece) if piece.next_offset == Offset::new(1)));
            let early = timeout(Duration::from_millis(50), events.next()).await;
            assert!(early.is_err(), "the client has not received the first batch");
            drop(first);
            let second = within(events.next()).await.unwrap().unwrap();
            assert!(matches!(&second, StreamEvent::Piece(piece) if piece.next_offset == Offset::new(2)));
        }
    }

    #[tokio::test]
    async fn small_pieces_need_no_memory() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        let ctx = anyone();
        let target = broker.topics.get("events").await.unwrap().partition(0).unwrap();
        within(broker.produce(&ctx, &target, produce(b"value", Acks::Quorum))).await.unwrap();
        let budget = MemoryBudget::new(100);
        let client = budget.client(&ctx.principal, Ipv4Addr::LOCALHOST.into());
        let _in_use = client.try_reserve(100).unwrap();
        let request = FetchRequest::from_offset(Offset::default(), OutOfRange::Refuse);
        let reader = within(broker.open_reader(&ctx, &target, &request)).await.unwrap();
        let event = within(reader.stream(None, client).boxed().next()).await.unwrap().unwrap();
        assert!(matches!(event, StreamEvent::Piece(piece) if piece.records.len() == 1));
    }
}
