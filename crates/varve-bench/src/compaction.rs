//! Measures compaction on three servers: its time and memory, its effect on a producer, and reads by key.

use crate::Failure;
use crate::loads::produce_request;
use crate::report::{Report, load_average, megabytes, seconds, thousands};
use crate::servers::{Servers, create_topic};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use varve_client::types::{BatchBuilder, Compression, Timestamp};
use varve_client::{Client, unstable::api::v1};

const NODES: usize = 3;
/// Records of the topic whose compaction is measured, and its keys.
const RECORDS: u64 = 20_000_000;
const KEYS: u64 = 100_000;
/// Keys of the topic that is read by key. Each has one record.
const GET_KEYS: u64 = 10_000_000;
const GETS: u64 = 5_000;
/// Size of the key and the value of a record together.
const RECORD_BYTES: usize = 100;
const BATCH_RECORDS: u64 = 1_000;
/// Batches that are sent at the same time.
const BATCHES: usize = 8;
/// Records whose latency is measured without compaction.
const PROBES: u64 = 10_000;
/// A prime that divides no number of keys. So its multiples visit all keys, in a scattered order.
const STRIDE: u64 = 2_654_435_761;
/// Interval at which the state of the compaction and the memory of the servers are read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit of a compaction.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(1_800);

/// A topic with one partition.
#[derive(Clone, Copy)]
struct Topic<'a> {
    servers: &'a Servers,
    client: &'a Client,
    name: &'static str,
    keys: u64,
}

/// The measurements during a compaction.
#[derive(Default)]
struct Compaction {
    time: Duration,
    /// Of a producer that sends one record at a time.
    latencies: Vec<Duration>,
    /// Of the largest server, without the pages of files.
    memory_bytes_max: u64,
    archive_bytes: u64,
}

/// Runs all measurements. `divisor` divides the numbers of records and keys.
pub(crate) async fn measure(binary: &Path, dir: &Path, divisor: u32) -> Result<Report, Failure> {
    let divisor = u64::from(divisor);
    let (servers, client, _) = Servers::start(binary, dir, NODES, &[]).await?;
    let mut report = Report::default();
    let updates = Topic { servers: &servers, client: &client, name: "updates", keys: KEYS / divisor };
    measure_compaction(updates, divisor, &mut report).await?;
    eprintln!("compaction measured");
    measure_get(Topic { name: "keys", keys: GET_KEYS / divisor, ..updates }, divisor, &mut report).await?;
    report.value("load of the machine (1, 5 and 15 minutes)", load_average()?);
    Ok(report)
}

async fn measure_compaction(topic: Topic<'_>, divisor: u64, report: &mut Report) -> Result<(), Failure> {
    let records = RECORDS / divisor;
    topic.fill(records).await?;
    let size_bytes = topic.size_bytes().await?;
    let mut latencies = Vec::new();
    for _ in 0..PROBES / divisor {
        latencies.push(topic.probe().await?);
    }
    let memory_bytes = topic.servers.usage()?.own_memory_bytes_max;
    let mut compaction = topic.compact().await?;

    let name = format!(
        "compacting {} records of {RECORD_BYTES} bytes with {} keys",
        thousands(records as f64),
        thousands(topic.keys as f64)
    );
    report.value(&name, seconds(compaction.time));
    report.latencies("one record at a time, without compaction", &mut latencies, None);
    report.latencies("one record at a time, during the compaction", &mut compaction.latencies, None);
    report.value("memory of the largest server before, without the pages of files", megabytes(memory_bytes));
    report.value("the same, highest during the compaction", megabytes(compaction.memory_bytes_max));
    report.value("size of a replica before", megabytes(size_bytes));
    report.value("size of its archive afterwards", megabytes(compaction.archive_bytes));
    report.value("size of a replica afterwards, with its tail", megabytes(topic.size_bytes().await?));
    Ok(())
}

async fn measure_get(topic: Topic<'_>, divisor: u64, report: &mut Report) -> Result<(), Failure> {
    topic.fill(topic.keys).await?;
    let compaction = topic.compact().await?;
    let gets = GETS / divisor;
    let mut latencies = Vec::new();
    // The keys are spread evenly over the log.
    for number in (0..gets).map(|get| get * (topic.keys / gets)) {
        let key = topic.key(number);
        let started = Instant::now();
        let found = topic.client.get(topic.name, &key).await?;
        latencies.push(started.elapsed());
        found.ok_or_else(|| format!("{key} was not found"))?;
    }
    let keys = thousands(topic.keys as f64);
    report.value(&format!("compacting {keys} records with different keys"), seconds(compaction.time));
    report.value("highest memory of the largest server meanwhile", megabytes(compaction.memory_bytes_max));
    report.latencies(&format!("get of one of {keys} keys"), &mut latencies, None);
    Ok(())
}

impl Topic<'_> {
    /// Creates the topic without compaction, and appends this many records.
    async fn fill(self, records: u64) -> Result<(), Failure> {
        create_topic(self.servers, self.client, self.name, 1).await?;
        let batches = stream::iter(0..records / BATCH_RECORDS);
        let produce = |batch| self.produce(batch * BATCH_RECORDS..(batch + 1) * BATCH_RECORDS);
        batches.map(produce).buffer_unordered(BATCHES).try_collect().await
    }

    /// The key of the record with this number.
    fn key(self, number: u64) -> String {
        format!("key-{:08}", number * STRIDE % self.keys)
    }

    /// Appends a batch of the records with these numbers.
    async fn produce(self, numbers: Range<u64>) -> Result<(), Failure> {
        let mut builder = BatchBuilder::new(Compression::None);
        for key in numbers.map(|number| self.key(number)) {
            let value = &[b'x'; RECORD_BYTES][key.len()..];
            builder.push(Timestamp::new(0), Some(key.as_bytes()), Some(value), &[])?;
        }
        let request = produce_request(self.name, &builder.build()?);
        self.client.unstable().produce(request).await?;
        Ok(())
    }

    /// Appends one record, and returns its latency.
    async fn probe(self) -> Result<Duration, Failure> {
        let started = Instant::now();
        self.produce(0..1).await?;
        Ok(started.elapsed())
    }

    /// Switches compaction on, and waits until it has covered the existing records. Only measures while a pass runs:
    /// the servers look for work at an interval.
    async fn compact(self) -> Result<Compaction, Failure> {
        let size_bytes = self.size_bytes().await?;
        let settings = v1::TopicSettings {
            cleanup_policy: Some(v1::CleanupPolicy::Compact.into()),
            segment_ms: Some(1),
            // With many keys, one pass does not cover all records.
            min_cleanable_dirty_ratio: Some(0.05),
            ..Default::default()
        };
        let name = self.name.to_owned();
        let request = v1::AlterTopicRequest { name, settings: Some(settings), ..Default::default() };
        self.client.unstable().alter_topic(request).await?;
        let mut compaction = Compaction::default();
        let altered = Instant::now();
        while altered.elapsed() < COMPACTION_TIMEOUT {
            let polled = Instant::now();
            let archive = self.describe().await?.archive;
            if archive.is_some_and(|archive| archive.pass_percent.is_some()) {
                while polled.elapsed() < POLL_INTERVAL {
                    compaction.latencies.push(self.probe().await?);
                }
                let memory_bytes = self.servers.usage()?.own_memory_bytes_max;
                compaction.memory_bytes_max = compaction.memory_bytes_max.max(memory_bytes);
                compaction.time += polled.elapsed();
                continue;
            }
            // The records of the probes remain.
            if let Some(archive) = archive.filter(|archive| archive.dirty_bytes < size_bytes / 10) {
                compaction.archive_bytes = archive.size_bytes;
                return Ok(compaction);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("the topic {} was not compacted in time", self.name).into())
    }

    async fn size_bytes(self) -> Result<u64, Failure> {
        Ok(self.describe().await?.size_bytes.ok_or("no server reports the size of the partition")?)
    }

    /// The partition on its leader.
    async fn describe(self) -> Result<v1::Partition, Failure> {
        let mut topic = self.client.unstable().describe_topic(self.name).await?;
        Ok(topic.partitions.pop().ok_or("the topic has no partition")?)
    }
}
