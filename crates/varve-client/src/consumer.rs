//! Consuming: one stream for each partition, reopened after a failure.

mod batch;
mod builder;
mod reader;
mod topic_reader;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::Stream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub use self::batch::{ConsumedBatch, ConsumedRecord};
pub use self::builder::{
    ConsumerBuilder, HEARTBEAT_INTERVAL, Isolation, PREFETCH_RESPONSES, ReadConsistency, ReadFrom,
};

pub(crate) use self::builder::RETRY_TIMEOUT;
pub(crate) use self::reader::{Fetched, PartitionReader, Position};

use self::topic_reader::TopicReader;
use crate::{Client, ClientError};

/// Consumes the records of a topic. Created by [`Client::consumer`].
///
/// The records of a partition are delivered in order, each once. Their offsets increase, but not always by one:
/// compaction and transactions leave gaps. There is no order between partitions. The consumer reads ahead within the limits of
/// [`ConsumerBuilder::prefetch_responses`], and then applies back-pressure to the servers. A broken stream is reopened
/// at the next offset, if necessary on another server.
///
/// Partitions that are added to the topic are read from their start. If the topic is deleted and created
/// again, the consumer returns [`ClientError::TopicRecreated`] once, and then reads the new topic from its
/// start. If it is not created again within 5 seconds, the consumer ends with `TOPIC_NOT_FOUND`.
///
/// A consumer is also a [`Stream`] of the records and errors that [`Consumer::next`] returns.
#[derive(Debug)]
pub struct Consumer {
    fetched: mpsc::Receiver<Fetched>,
    /// The task that reads the topic. It ends with the consumer.
    reader: JoinSet<()>,
    batches: VecDeque<ConsumedBatch>,
    records: std::vec::IntoIter<ConsumedRecord>,
    /// Number of records that may still be returned; `None` without a limit.
    records_left: Option<u64>,
}

impl Client {
    /// Returns a builder for a consumer of a topic.
    #[must_use]
    pub fn consumer(&self, topic: &str) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone(), topic)
    }
}

impl Consumer {
    pub(crate) fn start(options: &ConsumerBuilder, topic: TopicReader) -> Self {
        let (sender, fetched) = mpsc::channel(options.prefetch_responses);
        let mut reader = JoinSet::new();
        reader.spawn(topic.run(sender));
        Self {
            fetched,
            reader,
            batches: VecDeque::new(),
            records: Vec::new().into_iter(),
            records_left: options.max_records,
        }
    }

    /// Returns the next record, or `None` after the last one requested. Without a bound, waits for new
    /// records. Cancel safe.
    ///
    /// # Errors
    /// If a partition cannot be read further. The next calls return records of the other partitions. After
    /// [`ClientError::TopicRecreated`] all partitions continue. A batch that cannot be decompressed within the
    /// limits, or has a malformed record, is skipped after its error.
    pub async fn next(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        poll_fn(|cx| self.poll_record(cx)).await
    }

    /// Like [`Consumer::next`], but returns a whole batch as stored, which is faster. This skips records that
    /// [`Consumer::next`] has not returned yet from its current batch.
    ///
    /// # Errors
    /// As for [`Consumer::next`].
    pub async fn next_batch(&mut self) -> Result<Option<ConsumedBatch>, ClientError> {
        poll_fn(|cx| self.poll_batch(cx)).await
    }

    fn poll_record(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<ConsumedRecord>, ClientError>> {
        loop {
            if let Some(record) = self.records.next() {
                return Poll::Ready(Ok(Some(record)));
            }
            match ready!(self.poll_batch(cx))? {
                None => return Poll::Ready(Ok(None)),
                Some(batch) => self.records = batch.records()?.into_iter(),
            }
        }
    }

    fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<ConsumedBatch>, ClientError>> {
        loop {
            if self.records_left == Some(0) {
                self.reader.abort_all();
                return Poll::Ready(Ok(None));
            }
            if let Some(batch) = self.batches.pop_front() {
                return Poll::Ready(Ok(Some(self.cut(batch))));
            }
            match ready!(self.fetched.poll_recv(cx)) {
                Some(fetched) => self.batches.extend(fetched?),
                None => match ready!(self.reader.poll_join_next(cx)) {
                    // The runtime of the reader has ended before it has read everything.
                    Some(Err(_)) => return Poll::Ready(Err(ClientError::Closed)),
                    Some(Ok(())) | None => return Poll::Ready(Ok(None)),
                },
            }
        }
    }

    /// Reduces a batch to the number of records still to return.
    fn cut(&mut self, mut batch: ConsumedBatch) -> ConsumedBatch {
        if let Some(left) = &mut self.records_left {
            *left -= batch.truncate(*left);
        }
        batch
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumedRecord, ClientError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_record(cx).map(Result::transpose)
    }
}
