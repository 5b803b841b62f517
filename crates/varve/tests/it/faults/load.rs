//! Clients that produce and consume while servers fail.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use varve_client::types::Offset;
use varve_client::unstable::api::v1::ReadConsistency;
use varve_client::{
    Client, ConsumedBatch, Delivery, PartitionServer, PartitionServers, Picker, ProducerRecord,
};
use varve_sim::check::{Outcome, Request};

use super::fleet::Fleet;
use super::recorder::Recorder;
use crate::support::DEADLINE;

/// Number of idempotent producers.
const PRODUCERS: u64 = 3;
/// Records in flight per producer.
const WINDOW: usize = 16;
/// Maximum number of records in flight.
pub(super) const IN_FLIGHT_MAX: u64 = PRODUCERS * WINDOW as u64;
/// Sessions of the consumers in the recorded history.
const RECORDS_SESSION: u64 = 0;
const END_OFFSETS_SESSION: u64 = 1;
/// The first session that a test can use itself.
pub(super) const FREE_SESSION: u64 = 2;

/// Clients that run while servers fail: producers, a consumer that follows the log, and one that repeats linearizable
/// reads of the end offset. All requests are recorded.
pub(super) struct Load {
    topic: String,
    client: Client,
    recorder: Arc<Recorder>,
    stop: watch::Sender<bool>,
    producers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
    /// Offset up to which the consumer has read.
    followed: watch::Receiver<u64>,
    /// Last field: dropping it stops all clients.
    runtime: Runtime,
}

/// Environment variable with a factor for the length of each phase, for longer runs.
const PHASE_FACTOR: &str = "VARVE_FAULTS_TIMES";

fn phase_factor() -> u32 {
    std::env::var(PHASE_FACTOR).map_or(1, |times| times.parse().expect("VARVE_FAULTS_TIMES is a number"))
}

/// The result of a load.
pub(super) struct Total {
    pub(super) acknowledged: u64,
    /// Records that the consumer has read.
    pub(super) followed: u64,
}

impl Load {
    /// Starts a load on partition 0 of a topic.
    pub(super) fn start(fleet: &Fleet, topic: &str) -> Self {
        let runtime = Runtime::new().unwrap();
        let builder = Client::builder().call_timeout(DEADLINE);
        let client = runtime.block_on(builder.connect(&fleet.address())).unwrap();
        let recorder = Arc::new(Recorder::new());
        let stop = watch::Sender::new(false);
        let producers = (0..PRODUCERS).map(|number| {
            runtime.spawn(produce(client.clone(), topic.into(), number, recorder.clone(), stop.subscribe()))
        });
        let producers = producers.collect();
        let (seen, followed) = watch::channel(0);
        let readers = vec![
            runtime.spawn(follow(client.clone(), topic.into(), recorder.clone(), seen)),
            runtime.spawn(read_end_offsets(client.clone(), topic.into(), recorder.clone())),
        ];
        Self { topic: topic.into(), client, recorder, stop, producers, readers, followed, runtime }
    }

    pub(super) fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Number of acknowledged appends.
    pub(super) fn acknowledged(&self) -> u64 {
        *self.recorder.acknowledged().borrow()
    }

    /// Waits for this number of further acknowledged appends, multiplied by [`PHASE_FACTOR`].
    pub(super) fn wait_for_appends(&self, appends: u64) {
        let times = phase_factor();
        let appends = appends * u64::from(times);
        let mut acknowledged = self.recorder.acknowledged();
        let wanted = *acknowledged.borrow() + appends;
        let in_time = self.runtime.block_on(async {
            timeout(DEADLINE * times, acknowledged.wait_for(|now| *now >= wanted)).await.is_ok()
        });
        let errors = self.recorder.errors();
        assert!(
            in_time,
            "only {} of {wanted} appends are acknowledged; errors: {errors:#?}",
            *acknowledged.borrow()
        );
    }

    /// Stops the load, and checks the recorded history against the log, which must be the same on all these nodes.
    pub(super) fn finish(mut self, fleet: &Fleet, replicas: &[String]) -> Total {
        self.stop.send_replace(true);
        let producers = std::mem::take(&mut self.producers);
        self.wait("the producers stop", async {
            for producer in producers {
                producer.await.unwrap();
            }
        });
        let tail = self.client.unstable().get_tail(&self.topic, 0, ReadConsistency::Linearizable);
        let tail = self.wait("the end offset is known", tail).unwrap().high_watermark;
        let mut followed = self.followed.clone();
        let is_at_tail =
            self.wait("the consumer has read all records", followed.wait_for(|seen| *seen >= tail)).is_ok();
        assert!(is_at_tail, "the consumer has stopped: {:#?}", self.recorder.errors());
        self.readers.iter().for_each(JoinHandle::abort);
        let copies: Vec<Vec<u64>> = replicas
            .iter()
            .map(|name| self.wait(name, read_replica(&self.client, &self.topic, fleet.rpc_addr(name), tail)))
            .collect();
        assert!(copies.windows(2).all(|pair| pair[0] == pair[1]), "the replicas differ");
        self.recorder.check_history(&copies[0]);
        let errors = self.recorder.errors();
        assert!(errors.is_empty(), "clients saw errors: {errors:#?}");
        Total { acknowledged: self.acknowledged(), followed: tail }
    }

    fn wait<T>(&self, what: &str, future: impl Future<Output = T>) -> T {
        let result = self.runtime.block_on(async { timeout(DEADLINE, future).await });
        result.unwrap_or_else(|_| {
            panic!("timeout while waiting: {what}; errors: {:#?}", self.recorder.errors())
        })
    }
}

/// Appends until it is stopped, and then waits for the records in flight.
async fn produce(
    client: Client,
    topic: String,
    number: u64,
    recorder: Arc<Recorder>,
    stop: watch::Receiver<bool>,
) {
    let producer = client.producer(&topic).build().await.unwrap();
    let mut in_flight = VecDeque::new();
    let mut values = (number << 32)..;
    while !*stop.borrow() {
        let value = values.next().unwrap();
        let op = recorder.begin(Request::Append { value });
        match producer.send(ProducerRecord::new(text_of(value)).partition(0)).await {
            Ok(delivery) => in_flight.push_back((op, delivery)),
            Err(error) => return recorder.error(op, error),
        }
        if in_flight.len() == WINDOW {
            settle(in_flight.pop_front(), &recorder).await;
        }
    }
    while !in_flight.is_empty() {
        settle(in_flight.pop_front(), &recorder).await;
    }
}

async fn settle(oldest: Option<(u64, Delivery)>, recorder: &Recorder) {
    let (op, delivery) = oldest.unwrap();
    match delivery.await {
        Ok(delivered) => recorder.end(op, Outcome::Appended { offset: delivered.offset.unwrap().get() }),
        Err(error) => recorder.error(op, error),
    }
}

/// Reads all records from the start, and follows the log.
async fn follow(client: Client, topic: String, recorder: Arc<Recorder>, seen: watch::Sender<u64>) {
    let mut consumer = client.consumer(&topic).retry_timeout(DEADLINE).build().await.unwrap();
    loop {
        let op = recorder.begin(Request::Read { session: RECORDS_SESSION, linearizable: false });
        let batch = match consumer.next_batch().await {
            Ok(batch) => batch.unwrap(),
            Err(error) => return recorder.error(op, error),
        };
        let (first, values) = values_of(&batch);
        assert!(*seen.borrow() > 0 || first == 0, "the consumer started at offset {first}");
        let end = first + values.len() as u64;
        let values = values.into_iter().map(Some).collect();
        recorder.end(op, Outcome::Read { first_offset: first, values, high_watermark: end });
        seen.send_replace(end);
    }
}

/// Repeats linearizable reads of the end offset, whenever the log has grown.
async fn read_end_offsets(client: Client, topic: String, recorder: Arc<Recorder>) {
    let mut acknowledged = recorder.acknowledged();
    while acknowledged.changed().await.is_ok() {
        let op = recorder.begin(Request::Read { session: END_OFFSETS_SESSION, linearizable: true });
        match client.unstable().get_tail(&topic, 0, ReadConsistency::Linearizable).await {
            Ok(tail) => recorder.end(op, tail_read(tail.high_watermark)),
            Err(error) => recorder.error(op, error),
        }
    }
}

/// A read of the end offset, without records.
pub(super) fn tail_read(high_watermark: u64) -> Outcome {
    Outcome::Read { first_offset: 0, values: Vec::new(), high_watermark }
}

/// Reads the log of one node up to an offset.
async fn read_replica(client: &Client, topic: &str, addr: String, end: u64) -> Vec<u64> {
    let mut values = Vec::new();
    let consumer =
        client.consumer(topic).until_offset(Offset::new(end)).read_picker(Arc::new(PickOnly(addr)));
    let mut consumer = consumer.retry_timeout(DEADLINE).build().await.unwrap();
    while let Some(batch) = consumer.next_batch().await.unwrap() {
        let (first, more) = values_of(&batch);
        assert_eq!(first, values.len() as u64);
        values.extend(more);
    }
    assert_eq!(values.len() as u64, end);
    values
}

fn values_of(batch: &ConsumedBatch) -> (u64, Vec<u64>) {
    let mut values = Vec::new();
    batch.for_each(|record| values.push(value_of(record.value.unwrap()))).unwrap();
    (batch.wanted.start.get(), values)
}

/// Text of varying length, so that batches have different sizes.
pub(super) fn text_of(value: u64) -> String {
    format!("{value} {}", "x".repeat((value % 211) as usize))
}

fn value_of(text: &[u8]) -> u64 {
    let text = std::str::from_utf8(text).unwrap();
    let value = text.split_whitespace().next().unwrap().parse().unwrap();
    assert_eq!(text, text_of(value), "the record was changed");
    value
}

/// Selects only this server.
#[derive(Debug)]
struct PickOnly(String);

impl Picker for PickOnly {
    fn pick<'a>(&self, servers: &'a PartitionServers) -> Option<&'a PartitionServer> {
        servers.leader.iter().chain(&servers.followers).find(|server| *server.addr == *self.0)
    }
}
