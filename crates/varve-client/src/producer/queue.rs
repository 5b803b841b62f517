//! Collects the records of one partition in batches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use varve_env::telemetry::{Span, SpanKind, Spans, TraceContext};
use varve_types::{
    BatchBuilder, HeaderRef, Limits, PRODUCER_BATCHES_MAX, PushError, RECORD_HEADERS_MAX, Timestamp,
};

use super::builder::ProducerOptions;
use super::delivery::{BatchCompletion, Delivery, OutcomeReceiver};
use super::record::ProducerRecord;
use crate::ClientError;

/// Size of the trace header, in bytes.
const TRACE_HEADER_BYTES: usize = 80;

/// Limit of empty builders kept for reuse of their buffers.
const SPARE_BUILDERS_MAX: usize = 8;

/// The unsent records of one partition, in batches. [`Producer::send`] fills the queue, and the partition's
/// worker drains it.
///
/// [`Producer::send`]: super::Producer::send
#[derive(Debug)]
pub(crate) struct Queue {
    options: ProducerOptions,
    spans: Spans,
    spare_builders: Arc<SpareBuilders>,
    state: Mutex<State>,
    /// Wakes the worker.
    wake: Notify,
}

/// Empty builders that all partitions of a producer reuse. Each has buffers for a whole batch: if every partition kept
/// its own, a topic with many partitions would take gigabytes.
#[derive(Debug, Default)]
pub(crate) struct SpareBuilders(Mutex<Vec<BatchBuilder>>);

/// The queues of a producer that may have a lingering batch, by partition. With thousands of partitions, a look at each
/// queue would take long.
#[derive(Debug, Default)]
pub(crate) struct LingeringQueues(Mutex<BTreeMap<u32, Arc<Queue>>>);

#[derive(Debug, Default)]
struct State {
    open: Option<PendingBatch>,
    sealed: VecDeque<PendingBatch>,
    /// The results of the last [`PRODUCER_BATCHES_MAX`] batches, which a flush waits for. Older batches have completed
    /// before the last one is sent, because no more than this number is in flight.
    newest: VecDeque<OutcomeReceiver>,
    /// Why the queue rejects records.
    closed: Option<ClientError>,
    /// The first failure since the last [`Queue::take_failure`].
    failure: Option<ClientError>,
}

/// A batch that is not encoded yet.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    pub(crate) builder: BatchBuilder,
    pub(crate) completion: BatchCompletion,
    receiver: OutcomeReceiver,
    /// The acquired share of the producer's bytes in flight.
    pub(crate) held_bytes: usize,
    /// When the linger time ends. Earlier if the batch is complete before that.
    due: Instant,
    /// Covers the batch from its first record until it is answered.
    pub(crate) span: Span,
}

impl PendingBatch {
    /// When the batch fails. The linger time does not count, since it may exceed the timeout.
    pub(crate) fn deadline(&self, delivery_timeout: Duration) -> Instant {
        self.due + delivery_timeout
    }
}

impl SpareBuilders {
    fn take(&self) -> Option<BatchBuilder> {
        self.lock().pop()
    }

    fn put(&self, mut builder: BatchBuilder) {
        let mut spare = self.lock();
        if spare.len() < SPARE_BUILDERS_MAX {
            builder.clear();
            spare.push(builder);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<BatchBuilder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LingeringQueues {
    /// Adds a queue whose open batch has received its first record.
    pub(crate) fn insert(&self, partition: u32, queue: Arc<Queue>) {
        self.lock().insert(partition, queue);
    }

    /// Ends the linger time of all batches.
    pub(crate) fn stop_lingering(&self) {
        let queues = std::mem::take(&mut *self.lock());
        queues.values().for_each(|queue| queue.stop_lingering());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<Queue>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    pub(crate) fn new(options: ProducerOptions, spans: Spans, spare_builders: Arc<SpareBuilders>) -> Self {
        Self { options, spans, spare_builders, state: Mutex::default(), wake: Notify::new() }
    }

    /// Adds a record with this create time. `held_bytes` is its share of the producer's bytes in flight.
    ///
    /// # Errors
    /// If the record is too large, or the queue is closed.
    pub(crate) fn push(
        &self,
        record: &ProducerRecord,
        create_time: Timestamp,
        held_bytes: usize,
    ) -> Result<Delivery, ClientError> {
        let mut state = self.state();
        if let Some(closed) = &state.closed {
            return Err(closed.clone());
        }
        let sealed_before = state.sealed.len();
        let pushed = state.push(self, record, create_time, held_bytes);
        let is_first = pushed.as_ref().is_ok_and(Delivery::is_first_of_batch);
        // Even a record that is rejected can complete the batch before it.
        if state.sealed.len() > sealed_before || is_first {
            self.wake.notify_one();
        }
        pushed
    }

    /// Makes all records due, since no more will follow soon.
    pub(crate) fn seal(&self) {
        self.state().seal();
        self.wake.notify_one();
    }

    /// Ends the linger time of the open batch. Records can still be added to the batch until the worker takes it.
    pub(crate) fn stop_lingering(&self) {
        let now = Instant::now();
        if let Some(open) = self.state().open.as_mut().filter(|open| open.due > now) {
            open.due = now;
            self.wake.notify_one();
        }
    }

    /// Waits until a batch may be due.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Removes the next batch that is due.
    pub(crate) fn take(&self, now: Instant) -> Option<PendingBatch> {
        let mut state = self.state();
        if state.sealed.is_empty() && state.due().is_some_and(|due| due <= now) {
            state.seal();
        }
        state.sealed.pop_front()
    }

    /// When the next batch is due; `None` if there are no records.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.state().due()
    }

    /// When the next batch fails; `None` if there are no records.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(self.due()? + self.options.delivery_timeout)
    }

    /// Keeps a builder to reuse its buffers.
    pub(crate) fn recycle(&self, builder: BatchBuilder) {
        self.spare_builders.put(builder);
    }

    /// Makes all records due, and returns the results to wait for.
    pub(crate) fn flush(&self) -> VecDeque<OutcomeReceiver> {
        let mut state = self.state();
        state.seal();
        self.wake.notify_one();
        state.newest.clone()
    }

    /// Rejects further records, and makes the remaining ones due.
    pub(crate) fn close(&self, why: ClientError) {
        let mut state = self.state();
        state.seal();
        state.closed.get_or_insert(why);
        self.wake.notify_one();
    }

    /// Whether the queue is closed and empty.
    pub(crate) fn is_finished(&self) -> bool {
        let state = self.state();
        state.closed.is_some() && state.open.is_none() && state.sealed.is_empty()
    }

    /// Records a failure for [`Queue::take_failure`].
    pub(crate) fn record_failure(&self, error: &ClientError) {
        self.state().failure.get_or_insert_with(|| error.clone());
    }

    /// Returns the first failure since the last call.
    pub(crate) fn take_failure(&self) -> Option<ClientError> {
        self.state().failure.take()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn push(
        &mut self,
        queue: &Queue,
        record: &ProducerRecord,
        create_time: Timestamp,
        held_bytes: usize,
    ) -> Result<Delivery, ClientError> {
        let options = &queue.options;
        if let Some(open) = &self.open
            && open.builder.size_bytes() + record.size_bytes() > options.batch_bytes
        {
            self.seal();
        }
        let mut open = self.open.take().unwrap_or_else(|| open_batch(queue, record));
        let mut pushed = push_record(&mut open, record, create_time, &options.limits);
        if matches!(pushed, Err(PushError::Full)) && !open.builder.is_empty() {
            // The record may fit into the next batch.
            self.open = Some(open);
            self.seal();
            open = open_batch(queue, record);
            pushed = push_record(&mut open, record, create_time, &options.limits);
        }
        if let Err(error) = pushed {
            if open.builder.is_empty() {
                queue.recycle(open.builder);
            } else {
                self.open = Some(open);
            }
            return Err(error.into());
        }
        open.held_bytes += held_bytes;
        let original_index = (open.builder.len() - 1) as u32;
        let delivery = Delivery { outcome: open.receiver.clone(), original_index };
        if delivery.is_first_of_batch() {
            self.newest.push_back(open.receiver.clone());
            if self.newest.len() > PRODUCER_BATCHES_MAX {
                self.newest.pop_front();
            }
        }
        let is_full = open.builder.size_bytes() >= options.batch_bytes;
        self.open = Some(open);
        if is_full {
            self.seal();
        }
        Ok(delivery)
    }

    /// Completes the open batch.
    fn seal(&mut self) {
        if let Some(mut open) = self.open.take() {
            open.due = open.due.min(Instant::now());
            self.sealed.push_back(open);
        }
    }

    fn due(&self) -> Option<Instant> {
        self.sealed.front().or(self.open.as_ref()).map(|next| next.due)
    }
}

fn open_batch(queue: &Queue, first: &ProducerRecord) -> PendingBatch {
    let Queue { options, spans, spare_builders, .. } = queue;
    let new_builder = || BatchBuilder::with_limits(options.compression, options.limits);
    let (sender, receiver) = oneshot::channel();
    PendingBatch {
        builder: spare_builders.take().unwrap_or_else(new_builder),
        completion: BatchCompletion::new(sender),
        receiver: receiver.shared(),
        held_bytes: 0,
        due: Instant::now() + options.linger,
        span: spans.begin("produce", SpanKind::Producer, first.trace()),
    }
}

/// Adds a record, with the trace context of its batch if that is sampled and the record has none.
fn push_record(
    open: &mut PendingBatch,
    record: &ProducerRecord,
    create_time: Timestamp,
    limits: &Limits,
) -> Result<(), PushError> {
    let builder = &mut open.builder;
    // Tracing must not make a record exceed the limits.
    let has_room = record.size_bytes() + TRACE_HEADER_BYTES <= limits.record_bytes_max
        && record.headers.len() < RECORD_HEADERS_MAX;
    let trace = open.span.context().filter(|_| has_room && !record.is_traced());
    let trace = trace.map(TraceContext::to_traceparent);
    let key = record.key.as_deref();
    let value = record.value.as_deref();
    if record.headers.is_empty() && trace.is_none() {
        return builder.push(create_time, key, value, &[]);
    }
    let own = record.headers.iter();
    let own = own.map(|header| HeaderRef { name: &header.name, value: header.value.as_deref() });
    let of_batch =
        trace.as_ref().map(|trace| HeaderRef { name: TraceContext::NAME, value: Some(trace.as_bytes()) });
    let headers: Vec<HeaderRef<'_>> = own.chain(of_batch).collect();
    builder.push(create_time, key, value, &headers)
}

#[cfg(test)]
mod tests {
    use varve_types::RECORD_BYTES_MAX;

    use super::*;

    const LINGER: Duration = Duration::from_secs(60);
    const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

    fn queue(spare_builders: &Arc<SpareBuilders>) -> Queue {
        let options = ProducerOptions { linger: LINGER, ..ProducerOptions::default() };
        Queue::new(options, Spans::off(), Arc::clone(spare_builders))
    }

    fn push(queue: &Queue) {
        drop(queue.push(&ProducerRecord::new("x"), Timestamp::new(0), 1).expect("the record is valid"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_delivery_timeout_starts_after_the_linger_time() {
        let queue = queue(&Arc::default());
        let deadline = |batch: PendingBatch| batch.deadline(DELIVERY_TIMEOUT);
        push(&queue);
        assert!(queue.take(Instant::now()).is_none());
        tokio::time::advance(LINGER).await;
        let lingered = queue.take(Instant::now()).expect("the batch is due");
        assert_eq!(deadline(lingered), Instant::now() + DELIVERY_TIMEOUT);

        push(&queue);
        tokio::time::advance(Duration::from_secs(1)).await;
        drop(queue.flush());
        let flushed = queue.take(Instant::now()).expect("the batch is due");
        assert_eq!(deadline(flushed), Instant::now() + DELIVERY_TIMEOUT);
    }

    #[tokio::test]
    async fn a_record_that_is_too_large_delays_no_others() {
        let queue = queue(&Arc::default());
        push(&queue);
        queue.woken().await;
        let too_large = ProducerRecord::new(vec![0_u8; RECORD_BYTES_MAX + 1]);
        queue.push(&too_large, Timestamp::new(0), 1).expect_err("no batch has room for the record");
        queue.woken().now_or_never().expect("the worker is woken");
        assert!(queue.take(Instant::now()).is_some(), "the batch does not linger");
    }

    /// Each `send` that waits for room ends the linger time.
    #[tokio::test]
    async fn the_linger_time_ends_only_in_queues_with_a_new_batch() {
        let queues: Vec<_> = (0..3).map(|_| Arc::new(queue(&Arc::default()))).collect();
        let lingering = LingeringQueues::default();
        for (partition, queue) in (0..).zip(&queues) {
            push(queue);
            lingering.insert(partition, Arc::clone(queue));
        }
        lingering.stop_lingering();
        assert!(queues.iter().all(|queue| queue.take(Instant::now()).is_some()), "all batches are due");
        push(&queues[1]);
        lingering.insert(1, Arc::clone(&queues[1]));
        assert!(lingering.lock().keys().eq([&1_u32]), "the others are not locked again");
        lingering.stop_lingering();
        assert!(queues[1].take(Instant::now()).is_some(), "the new batch is due");
    }

    #[tokio::test]
    async fn partitions_share_their_buffers() {
        let spare_builders = Arc::default();
        for _ in 0..100 {
            let queue = queue(&spare_builders);
            push(&queue);
            queue.seal();
            queue.recycle(queue.take(Instant::now()).expect("the batch is due").builder);
        }
        assert_eq!(spare_builders.lock().len(), 1);
    }
}
