//! Measures the latency, throughput and memory of one server or a cluster.

use crate::Failure;
use crate::limits;
use crate::report::{Limit, Report};
use crate::servers::{Servers, create_topic};
use crate::statistics::{median, rate};
use futures::future::try_join_all;
use std::path::Path;
use std::time::{Duration, Instant};
use varve_client::types::{Batch, BatchBuilder, Compression, Timestamp};
use varve_client::{Client, ClientError, Producer, ProducerRecord, unstable::api::v1};

pub(crate) const RECORD_BYTES: usize = 1024;
pub(crate) const CALLERS: usize = 64;
/// Records per batch, for loads that send encoded batches.
pub(crate) const BATCH_RECORDS: usize = 1_000;
/// Batches that are sent at the same time.
pub(crate) const BATCHES: usize = 8;
/// Number of rounds. Each one measures Varve and the limits of the machine, because the speed of the machine changes.
const ROUNDS: usize = 5;

/// The servers to measure, and the results so far.
struct Measurement<'a> {
    servers: &'a Servers,
    client: &'a Client,
    dir: &'a Path,
    /// Divides the work.
    divisor: usize,
    report: Report,
}

/// Starts `nodes` servers, and runs all measurements. `divisor` divides the work.
pub(crate) async fn measure(
    binary: &Path,
    dir: &Path,
    divisor: u32,
    nodes: usize,
) -> Result<Report, Failure> {
    let (servers, client, start) = Servers::start(binary, dir, nodes, &[]).await?;
    let mut measurement = Measurement {
        servers: &servers,
        client: &client,
        dir,
        divisor: divisor as usize,
        report: Report::default(),
    };
    measurement.report.latencies("start to first acknowledged record", &mut [start], None);
    measurement.memory("memory after the start")?;
    measurement.single_producer().await?;
    measurement.concurrent_producers().await?;
    measurement.pipelined_producer().await?;
    measurement.batches().await?;
    measurement.consume_batches().await?;
    measurement.single_reads().await?;
    measurement.memory("memory at the end")?;
    Ok(measurement.report)
}

impl Measurement<'_> {
    /// Produces one record at a time with the unary RPC.
    async fn single_producer(&mut self) -> Result<(), Failure> {
        self.create("single").await?;
        let mut growing = Vec::new();
        let mut overwriting = Vec::new();
        let mut quorum = Vec::new();
        let mut bare = Vec::new();
        let mut trips = Vec::new();
        let mut samples = Vec::new();
        let mut used = Duration::ZERO;
        for _ in 0..ROUNDS {
            let count = 600 / self.divisor;
            growing.extend(limits::append_and_sync(self.dir, RECORD_BYTES, count / 2)?);
            overwriting.extend(limits::overwrite_and_sync(self.dir, RECORD_BYTES, count)?);
            if self.servers.count() > 1 {
                quorum.extend(limits::sync_two_of_three(self.dir, RECORD_BYTES, count)?);
                bare.extend(limits::bare_replication(self.dir, RECORD_BYTES, count)?);
            }
            trips.extend(limits::round_trip(count).await?);
            // The first request opens the connection.
            self.client.unstable().produce(produce_request("single", &batch(1)?)).await?;
            let before = self.servers.usage()?.cpu;
            for _ in 0..count {
                let request = produce_request("single", &batch(1)?);
                let started = Instant::now();
                self.client.unstable().produce(request).await?;
                samples.push(started.elapsed());
            }
            used += self.servers.usage()?.cpu.saturating_sub(before);
        }
        let limit = Limit::of(&mut overwriting).and(Limit::of(&mut trips));
        self.report.latencies("limit: append 1 KiB to a file, with fdatasync", &mut growing, None);
        self.report.latencies("limit: overwrite 1 KiB, with fdatasync", &mut overwriting, None);
        if !quorum.is_empty() {
            self.report.latencies(
                "limit: the same for three files at once, until two are synced",
                &mut quorum,
                None,
            );
        }
        self.report.latencies("limit: round trip over loopback", &mut trips, None);
        self.report.latencies(
            "one 1 KiB record at a time, compared with one fdatasync and one round trip",
            &mut samples,
            Some(limit),
        );
        if !bare.is_empty() {
            let limit = Limit::of(&mut bare);
            self.report.latencies("limit: bare replication between threads", &mut bare, None);
            self.report.latencies(
                "one 1 KiB record at a time, compared with bare replication",
                &mut samples,
                Some(limit),
            );
        }
        let each = used / u32::try_from(samples.len())?;
        self.report
            .value("processor time of all servers for each record", format!("{} µs", each.as_micros()));
        Ok(())
    }

    /// Produces with many concurrent callers, each one record at a time.
    async fn concurrent_producers(&mut self) -> Result<(), Failure> {
        self.create("many").await?;
        let mut alone = Vec::new();
        let mut together = Vec::new();
        let mut samples = Vec::new();
        for _ in 0..ROUNDS {
            let (rate, _) = run_callers(self.client, 1, 1_000 / self.divisor).await?;
            alone.push(rate);
            let (rate, times) = run_callers(self.client, CALLERS, 1_000 / self.divisor).await?;
            together.push(rate);
            samples.extend(times);
        }
        let alone = median(&mut alone);
        self.report.rate(
            "64 callers, one record each at a time, compared with one caller",
            median(&mut together),
            "records/s",
            Some(alone),
        );
        self.report.latencies("latency of each of them", &mut samples, None);
        Ok(())
    }

    /// Produces 1 KiB records as fast as possible, with the default settings of the client.
    async fn pipelined_producer(&mut self) -> Result<(), Failure> {
        self.create("pipelined").await?;
        let mut rates = Vec::new();
        for _ in 0..ROUNDS {
            let producer = self.client.producer("pipelined").build().await?;
            rates.push(measure_producer(&producer, 200_000 / self.divisor).await?);
            producer.close().await?;
        }
        let figure = median(&mut rates);
        self.report.rate("one pipelined producer of 1 KiB records", figure, "records/s", None);
        Ok(())
    }

    /// Produces encoded batches, several at the same time.
    async fn batches(&mut self) -> Result<(), Failure> {
        self.create("batches").await?;
        let batch = batch(BATCH_RECORDS)?;
        let bytes = batch.as_bytes().len();
        let mut rates = Vec::new();
        let mut limit = Vec::new();
        for _ in 0..ROUNDS {
            limit.push(limits::stream_and_sync(self.dir, 256 / self.divisor)?);
            let started = Instant::now();
            let calls = self.batch_calls();
            let workers = (0..BATCHES).map(|_| {
                let client = self.client.clone();
                let batch = batch.clone();
                tokio::spawn(async move {
                    for _ in 0..calls / BATCHES {
                        client.unstable().produce(produce_request("batches", &batch)).await?;
                    }
                    Ok::<(), ClientError>(())
                })
            });
            for worker in try_join_all(workers).await? {
                worker?;
            }
            rates.push(rate((calls * bytes) as u64, started.elapsed()));
        }
        let figure = median(&mut rates);
        self.report.rate(
            "batches of 1,000 records of 1 KiB, compared with writing a file and syncing it every 8 MiB",
            figure / 1e6,
            "MB/s",
            Some(median(&mut limit) / 1e6),
        );
        let records = figure / bytes as f64 * BATCH_RECORDS as f64;
        self.report.rate("the same in records", records, "records/s", None);
        Ok(())
    }

    /// Consumes everything that [`Self::batches`] has written, as encoded batches from the page cache.
    async fn consume_batches(&mut self) -> Result<(), Failure> {
        let written = (ROUNDS * self.batch_calls() * batch(BATCH_RECORDS)?.as_bytes().len()) as u64;
        let mut rates = Vec::new();
        for _ in 0..ROUNDS {
            let mut consumer = self.client.consumer("batches").build().await?;
            let started = Instant::now();
            let mut bytes = 0;
            while bytes < written {
                let batch = consumer.next_batch().await?.ok_or("the log ends too early")?;
                bytes += batch.batch.size_bytes() as u64;
            }
            rates.push(rate(bytes, started.elapsed()));
        }
        let name = format!("consuming these batches{}", self.source_of_reads());
        self.report.rate(&name, median(&mut rates) / 1e6, "MB/s", None);
        Ok(())
    }

    /// Reads one record at a time with the unary RPC.
    async fn single_reads(&mut self) -> Result<(), Failure> {
        let mut trips = Vec::new();
        let mut samples = Vec::new();
        for _ in 0..ROUNDS {
            let count = 600 / self.divisor;
            trips.extend(limits::round_trip(count).await?);
            self.client.unstable().consume(consume_request("single", 0)).await?;
            for offset in 0..count as u64 {
                let request = consume_request("single", offset);
                let started = Instant::now();
                let read = self.client.unstable().consume(request).await?;
                samples.push(started.elapsed());
                if read.next_offset != offset + 1 {
                    return Err(format!("record {offset} was not read").into());
                }
            }
        }
        let name =
            format!("reading one record at a time{}, compared with one round trip", self.source_of_reads());
        let limit = Limit::of(&mut trips);
        self.report.latencies(&name, &mut samples, Some(limit));
        Ok(())
    }

    fn memory(&mut self, name: &str) -> Result<(), Failure> {
        let usage = self.servers.usage()?;
        let name = if self.servers.count() > 1 { format!("{name}, largest server") } else { name.to_owned() };
        self.report.value(&name, format!("{:.1} MB", usage.memory_bytes_max as f64 / 1e6));
        let name = format!("{name}, without the pages of the program's file");
        self.report.value(&name, format!("{:.1} MB", usage.own_memory_bytes_max as f64 / 1e6));
        Ok(())
    }

    /// The client reads from followers if there are any.
    fn source_of_reads(&self) -> &'static str {
        if self.servers.count() > 1 { " from followers" } else { "" }
    }

    /// Number of requests per round, a multiple of [`BATCHES`].
    fn batch_calls(&self) -> usize {
        400 / self.divisor / BATCHES * BATCHES
    }

    async fn create(&self, topic: &str) -> Result<(), Failure> {
        create_topic(self.servers, self.client, topic, 1).await
    }
}

/// Runs concurrent callers that each produce `records` records, one at a time. Returns the records per second, and all
/// latencies.
async fn run_callers(
    client: &Client,
    callers: usize,
    records: usize,
) -> Result<(f64, Vec<Duration>), Failure> {
    let batch = batch(1)?;
    let started = Instant::now();
    let calls = (0..callers).map(|_| {
        let client = client.clone();
        let batch = batch.clone();
        tokio::spawn(async move {
            let mut samples = Vec::with_capacity(records);
            for _ in 0..records {
                let started = Instant::now();
                client.unstable().produce(produce_request("many", &batch)).await?;
                samples.push(started.elapsed());
            }
            Ok::<_, ClientError>(samples)
        })
    });
    let samples: Vec<_> = try_join_all(calls).await?.into_iter().collect::<Result<_, _>>()?;
    let elapsed = started.elapsed();
    Ok((rate((callers * records) as u64, elapsed), samples.concat()))
}

/// Sends `count` records as fast as possible. Returns the records per second.
async fn measure_producer(producer: &Producer, count: usize) -> Result<f64, Failure> {
    let value = vec![b'x'; RECORD_BYTES];
    let record = ProducerRecord::new(value);
    let started = Instant::now();
    let mut last = None;
    for _ in 0..count {
        last = Some(producer.send(record.clone()).await?);
    }
    producer.flush().await?;
    if let Some(last) = last {
        last.await?;
    }
    Ok(rate(count as u64, started.elapsed()))
}

pub(crate) fn produce_request(topic: &str, batch: &Batch) -> v1::ProduceRequest {
    v1::ProduceRequest {
        topic: topic.to_owned(),
        partition: Some(0),
        encoded_batch: batch.as_bytes().clone(),
        ..Default::default()
    }
}

/// A request that reads one record.
fn consume_request(topic: &str, offset: u64) -> v1::ConsumeRequest {
    v1::ConsumeRequest {
        topic: topic.to_owned(),
        from: Some(v1::ReadFrom { start: Some(v1::read_from::Start::Offset(offset)), clamp: false }),
        bounds: Some(v1::ReadBounds { max_records: Some(1), ..Default::default() }),
        ..Default::default()
    }
}

/// Encodes records of 1 KiB.
pub(crate) fn batch(records: usize) -> Result<Batch, Failure> {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        builder.push(Timestamp::new(0), None, Some(&[b'x'; RECORD_BYTES]), &[])?;
    }
    Ok(builder.build()?)
}
