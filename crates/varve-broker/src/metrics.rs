//! Counters of the records that pass through a node and of its compaction, and the lag of its open consume streams.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, interval};
use varve_types::Offset;

/// Records and bytes in one direction.
#[derive(Debug, Default)]
pub struct RecordCounters {
    records: AtomicU64,
    bytes: AtomicU64,
}

impl RecordCounters {
    fn add(&self, records: u64, bytes: usize) {
        self.records.fetch_add(records, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records so far.
    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }

    /// Bytes so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The counters of a node or a topic.
#[derive(Debug, Default)]
pub struct TrafficCounters {
    /// Records that were appended on this node as the leader.
    pub produced: RecordCounters,
    /// Records that this node gave to consumers.
    pub consumed: RecordCounters,
    produced_batches: AtomicU64,
    duplicates: AtomicU64,
}

impl TrafficCounters {
    /// Batches that were appended on this node as the leader.
    pub fn produced_batches(&self) -> u64 {
        self.produced_batches.load(Ordering::Relaxed)
    }

    /// Batches that an idempotent producer sent again after they had been appended.
    pub fn duplicates(&self) -> u64 {
        self.duplicates.load(Ordering::Relaxed)
    }
}

/// The counters of a node. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct Traffic(Arc<TrafficCounters>);

impl Traffic {
    /// The sum of all topics, deleted ones included.
    #[must_use]
    pub fn total(&self) -> &TrafficCounters {
        &self.0
    }

    /// Counters for a new topic.
    pub(crate) fn of_topic(&self) -> Arc<TopicTraffic> {
        Arc::new(TopicTraffic { total: Arc::clone(&self.0), own: TrafficCounters::default() })
    }
}

/// The counters of one topic, which also count for the node.
#[derive(Debug)]
pub struct TopicTraffic {
    total: Arc<TrafficCounters>,
    own: TrafficCounters,
}

impl TopicTraffic {
    /// The topic's own counters.
    pub fn own(&self) -> &TrafficCounters {
        &self.own
    }

    /// Counts a batch that was appended.
    pub(crate) fn count_produced(&self, records: u32, bytes: usize) {
        for counters in [&*self.total, &self.own] {
            counters.produced.add(records.into(), bytes);
            counters.produced_batches.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a batch that had been appended before.
    pub(crate) fn count_duplicate(&self) {
        for counters in [&*self.total, &self.own] {
            counters.duplicates.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts records that a consumer received.
    pub(crate) fn count_consumed(&self, records: u64, bytes: usize) {
        for counters in [&*self.total, &self.own] {
            counters.consumed.add(records, bytes);
        }
    }
}

/// The outcome of a pass of compaction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PassResult {
    Completed {
        bytes_processed: u64,
    },
    /// The leader or the members of the partition have changed, or the settings of its topic.
    Interrupted,
    Failed,
}

/// Counts the passes of compaction on a node. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct CompactionCounters(Arc<Passes>);

#[derive(Debug, Default)]
struct Passes {
    completed: AtomicU64,
    interrupted: AtomicU64,
    failed: AtomicU64,
    bytes_processed: AtomicU64,
}

impl CompactionCounters {
    pub(crate) fn count(&self, result: PassResult) {
        let passes = match result {
            PassResult::Completed { bytes_processed } => {
                self.0.bytes_processed.fetch_add(bytes_processed, Ordering::Relaxed);
                &self.0.completed
            }
            PassResult::Interrupted => &self.0.interrupted,
            PassResult::Failed => &self.0.failed,
        };
        passes.fetch_add(1, Ordering::Relaxed);
    }

    /// Passes that ran to their end.
    #[must_use]
    pub fn completed(&self) -> u64 {
        self.0.completed.load(Ordering::Relaxed)
    }

    /// Passes that ended because the leader, the members or the settings of their partition changed.
    #[must_use]
    pub fn interrupted(&self) -> u64 {
        self.0.interrupted.load(Ordering::Relaxed)
    }

    /// Passes that ended with an error.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.0.failed.load(Ordering::Relaxed)
    }

    /// Bytes that the completed passes have read and written.
    #[must_use]
    pub fn bytes_processed(&self) -> u64 {
        self.0.bytes_processed.load(Ordering::Relaxed)
    }
}

/// Streams whose lag is reported: those with the longest lag.
const REPORTED_MAX: usize = 100;

/// How often the high watermarks of the streams' partitions are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The reported lag of a stream in seconds is too low by at most 1/16 of its value, plus [`SAMPLE_INTERVAL`].
const LAG_PRECISION: u32 = 16;

/// The open streams of a node. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct OpenStreams(Arc<Streams>);

#[derive(Debug, Default)]
struct Streams {
    consuming: Mutex<BTreeMap<usize, Arc<ConsumeStream>>>,
    producing: AtomicUsize,
}

struct ConsumeStream {
    topic: String,
    partition: u32,
    high_watermark: Box<dyn Fn() -> Offset + Send + Sync>,
    next: AtomicU64,
    /// When records beyond the stream's position were first seen, and the high watermark at that time; oldest first.
    samples: Mutex<VecDeque<(Instant, u64)>>,
}

/// An open consume stream; it is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct ConsumeStreamGuard {
    streams: OpenStreams,
    number: usize,
    stream: Arc<ConsumeStream>,
}

/// An open produce stream; it is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct ProduceStreamGuard(OpenStreams);

/// How far a consume stream is behind its partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamLag {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The stream's number on this node, reused after its end.
    pub number: usize,
    /// Records that it has not received yet.
    pub records: u64,
    /// How long the first of them has been there.
    pub time: Duration,
}

impl OpenStreams {
    /// Samples the high watermarks of all streams' partitions. Never returns.
    pub(crate) async fn run(self) {
        let mut ticks = interval(SAMPLE_INTERVAL);
        loop {
            ticks.tick().await;
            let open: Vec<_> = self.lock().values().cloned().collect();
            open.iter().for_each(|stream| stream.sample());
        }
    }

    /// Counts a consume stream that starts at `next`. `high_watermark` returns that of its partition.
    pub(crate) fn open_consume(
        &self,
        topic: String,
        partition: u32,
        next: Offset,
        high_watermark: impl Fn() -> Offset + Send + Sync + 'static,
    ) -> ConsumeStreamGuard {
        let high_watermark = Box::new(high_watermark);
        let next = AtomicU64::new(next.get());
        let stream =
            Arc::new(ConsumeStream { topic, partition, high_watermark, next, samples: Mutex::default() });
        let mut open = self.lock();
        // The lowest free number, so that the label of a metric has few values.
        let number =
            open.keys().zip(0..).find_map(|(used, at)| (*used != at).then_some(at)).unwrap_or(open.len());
        open.insert(number, Arc::clone(&stream));
        drop(open);
        ConsumeStreamGuard { streams: self.clone(), number, stream }
    }

    /// Counts a produce stream.
    pub(crate) fn open_produce(&self) -> ProduceStreamGuard {
        self.0.producing.fetch_add(1, Ordering::Relaxed);
        ProduceStreamGuard(self.clone())
    }

    /// The number of consume streams.
    #[must_use]
    pub fn consuming(&self) -> usize {
        self.lock().len()
    }

    /// The number of produce streams.
    #[must_use]
    pub fn producing(&self) -> usize {
        self.0.producing.load(Ordering::Relaxed)
    }

    /// The consume streams with the longest lag.
    #[must_use]
    pub fn lags(&self) -> Vec<StreamLag> {
        let open: Vec<_> = self.lock().iter().map(|(number, stream)| (*number, Arc::clone(stream))).collect();
        let mut lags: Vec<StreamLag> = open.iter().map(|(number, stream)| stream.lag(*number)).collect();
        lags.sort_by_key(|lag| Reverse((lag.time, lag.records)));
        lags.truncate(REPORTED_MAX);
        lags
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Arc<ConsumeStream>>> {
        self.0.consuming.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConsumeStream {
    fn lag(&self, number: usize) -> StreamLag {
        let next = self.next.load(Ordering::Relaxed);
        let records = (self.high_watermark)().get().saturating_sub(next);
        let time = self.samples_beyond(next).front().map(|(since, _)| since.elapsed()).unwrap_or_default();
        StreamLag { topic: self.topic.clone(), partition: self.partition, number, records, time }
    }

    fn sample(&self) {
        let next = self.next.load(Ordering::Relaxed);
        let end = (self.high_watermark)().get();
        let mut samples = self.samples_beyond(next);
        if end > next {
            keep_sample(&mut samples, Instant::now(), end);
        }
    }

    /// The samples with a high watermark above `next`. The others are removed.
    fn samples_beyond(&self, next: u64) -> MutexGuard<'_, VecDeque<(Instant, u64)>> {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        while samples.front().is_some_and(|(_, end)| *end <= next) {
            samples.pop_front();
        }
        samples
    }
}

impl fmt::Debug for ConsumeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumeStream").field("topic", &self.topic).finish_non_exhaustive()
    }
}

/// Adds a sample, and removes older ones that [`LAG_PRECISION`] does not need: each removal leaves a gap of at most
/// 1/16 of its age. The number of samples therefore grows only with the logarithm of the lag.
fn keep_sample(samples: &mut VecDeque<(Instant, u64)>, now: Instant, end: u64) {
    if samples.back().is_some_and(|(_, seen)| *seen >= end) {
        return;
    }
    samples.push_back((now, end));
    let mut at = 1;
    while at + 1 < samples.len() {
        let before = samples[at - 1].0;
        let after = samples[at + 1].0;
        let gap = after.duration_since(before);
        let age = now.duration_since(after);
        if gap * LAG_PRECISION <= age {
            samples.remove(at);
        } else {
            at += 1;
        }
    }
}

impl ConsumeStreamGuard {
    /// Records that the stream has received everything before `next`.
    pub(crate) fn set_position(&self, next: Offset) {
        self.stream.next.store(next.get(), Ordering::Relaxed);
    }
}

impl Drop for ConsumeStreamGuard {
    fn drop(&mut self) {
        self.streams.lock().remove(&self.number);
    }
}

impl Drop for ProduceStreamGuard {
    fn drop(&mut self) {
        self.0.0.producing.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_of_half_a_day_is_known_within_a_sixteenth() {
        let began = Instant::now();
        let mut samples = VecDeque::new();
        let seconds = 12 * 3600;
        let at = |second: u64| began + Duration::from_secs(second);
        // One record per second.
        (0..seconds).for_each(|second| keep_sample(&mut samples, at(second), second + 1));
        assert!(samples.len() <= 300, "{} samples", samples.len());
        for next in [0, 1, 100, seconds / 2, seconds - 100, seconds - 1] {
            let (since, _) = samples.iter().find(|(_, end)| *end > next).unwrap();
            let late = since.duration_since(at(next)).as_secs();
            assert!(late <= (seconds - next) / u64::from(LAG_PRECISION) + 1, "offset {next}: {late} s");
        }
    }
}
