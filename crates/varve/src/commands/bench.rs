//! `varve bench`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use futures::future::try_join_all;
use serde::Serialize;
use tokio::sync::mpsc;
use varve_api::v1::CreateTopicRequest;
use varve_client::{ClientError, Delivery, Producer, ProducerRecord, ReadFrom};
use varve_env::{Entropy, SystemEntropy};
use varve_types::{Compression, Offset, TopicName};

use crate::cli::{ConnectArgs, Verbosity, topic_name};
use crate::commands::completion;
use crate::commands::connection::Connection;
use crate::commands::produce::AcksArg;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::Column::{Number, Text};
use crate::output::{Format, Output, table_json_or_jsonl};
use crate::text::{human_bytes, human_count, number_from, number_in, parse_bytes};

/// Maximum number of records of a producer in flight. The client also limits their size.
const IN_FLIGHT_MAX: usize = 64 * 1024;
/// Number of different values. A single value would compress much better than real records.
const VALUES_MAX: usize = 256;
/// Maximum size of all values together. If values are large, there are fewer of them.
const VALUES_BYTES_MAX: usize = 16 * 1024 * 1024;

const EXAMPLES: &str = "\
Examples:
  varve bench
  varve bench --records 1000000 --size 100 --producers 4 -o json";
const NOTES: &str = "\
Creates a temporary topic, and measures three things: records that are sent one at a time, records that are sent without waiting for \
acknowledgements (pipelined), and reading all records. On one machine, the client and the servers share the CPUs.";

/// Arguments of `bench`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct BenchArgs {
    /// Number of records for the pipelined measurement
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = number_from(1_u64))]
    records: u64,
    /// Number of records that are sent one at a time
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = number_from(0_u64))]
    singles: u64,
    /// Size of a record's value
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = parse_bytes)]
    size: u64,
    /// Maximum size of a batch
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = parse_bytes)]
    batch: u64,
    /// Number of producers for the pipelined measurement
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = number_in(1..=1024_u32))]
    producers: u32,
    /// When a record is acknowledged: quorum, leader or none (see `varve produce --help`)
    #[arg(long, value_enum, default_value_t = AcksArg::Quorum, hide_possible_values = true)]
    acks: AcksArg,
    /// Compression of batches: none, lz4, zstd, snappy or gzip
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none")]
    compression: Compression,
    /// Number of partitions of the temporary topic
    #[arg(short, long, value_name = "N", default_value_t = 1, value_parser = number_from(1_u32))]
    partitions: u32,
    /// Existing topic to use, which is not deleted [default: a temporary topic]
    #[arg(long, value_name = "TOPIC", value_parser = topic_name, add = completion::topics())]
    topic: Option<TopicName>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_json_or_jsonl())]
    output: Format,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the measurements and prints the results.
pub(crate) async fn run(args: BenchArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let connection = Connection::open(&args.connect).await?;
    // From here on, a signal must not leave the temporary topic behind.
    let interrupt = Interrupt::install(1)?;
    let topic = match &args.topic {
        Some(topic) => topic.clone(),
        None => create_topic(&args, &connection).await?,
    };
    let benchmark = Benchmark::new(&args, topic.clone(), connection.clone());
    let measurements = tokio::select! {
        biased;
        () = interrupt.wait() => Err(Failure::silent(Exit::Interrupted)),
        measurements = benchmark.run(verbosity) => measurements,
    };
    if args.topic.is_none()
        && let Err(error) = connection.client.admin().delete_topic(topic.as_str()).await
    {
        verbosity.status(&format!("cannot delete topic {topic}: {error}"));
    }
    print(args.output, &measurements?)
}

async fn create_topic(args: &BenchArgs, connection: &Connection) -> Result<TopicName, Failure> {
    // Random, because in containers all processes can have the same id.
    let name = format!("varve-bench-{:016x}", SystemEntropy.next_u64());
    let request =
        CreateTopicRequest { name: name.clone(), partitions: args.partitions, ..Default::default() };
    let created = connection.client.unstable().create_topic(request).await;
    created.map_err(|error| connection.failure(format!("create topic {name}"), &error))?;
    topic_name(&name).map_err(|problem| Failure::new(Exit::General, problem))
}

fn print(format: Format, measurements: &[Measurement]) -> Result<(), Failure> {
    let columns = [
        Text("WHAT"),
        Number("RECORDS"),
        Number("SECONDS"),
        Number("RECORDS/S"),
        Number("BYTES/S"),
        Number("MEDIAN"),
        Number("P99"),
        Number("MAX"),
    ];
    Output::new().print_table(format, measurements, &columns, Measurement::cells)
}

struct Benchmark {
    connection: Connection,
    topic: TopicName,
    records: u64,
    singles: u64,
    producers: u32,
    batch_bytes: usize,
    acks: AcksArg,
    compression: Compression,
    values: Vec<Bytes>,
    value_bytes: u64,
}

impl Benchmark {
    fn new(args: &BenchArgs, topic: TopicName, connection: Connection) -> Self {
        let size =
            usize::try_from(args.size).unwrap_or(usize::MAX).min(varve_types::RECORD_BYTES_SETTING_MAX);
        Self {
            connection,
            topic,
            records: args.records,
            singles: args.singles,
            producers: args.producers,
            batch_bytes: usize::try_from(args.batch).unwrap_or(usize::MAX),
            acks: args.acks,
            compression: args.compression,
            values: random_values(size),
            value_bytes: size as u64,
        }
    }

    async fn run(&self, verbosity: Verbosity) -> Result<Vec<Measurement>, Failure> {
        let failure =
            |error: ClientError| self.connection.failure(format!("measure topic {}", self.topic), &error);
        // An existing topic can have earlier records, which are not read.
        let starts = self.end_offsets().await.map_err(failure)?;
        let mut measurements = Vec::new();
        if self.singles > 0 {
            verbosity.status("one at a time ...");
            measurements.push(self.one_at_a_time().await.map_err(failure)?);
        }
        verbosity.status("pipelined ...");
        measurements.push(self.pipelined().await.map_err(failure)?);
        verbosity.status("reading ...");
        measurements.push(self.read(&starts).await.map_err(failure)?);
        Ok(measurements)
    }

    async fn one_at_a_time(&self) -> Result<Measurement, ClientError> {
        let producer = self.producer().await?;
        // The first record opens the stream, which is not measured.
        producer.send(self.record(0)).await?.await?;
        let mut latencies = Vec::new();
        let started = Instant::now();
        for number in 0..self.singles {
            let sent = Instant::now();
            producer.send(self.record(number)).await?.await?;
            latencies.push(sent.elapsed());
        }
        let elapsed = started.elapsed();
        producer.close().await?;
        Ok(self.measurement("one at a time", self.singles, elapsed, latencies))
    }

    async fn pipelined(&self) -> Result<Measurement, ClientError> {
        let producers = try_join_all((0..self.producers).map(|_| self.producer())).await?;
        let started = Instant::now();
        let count = u64::from(self.producers);
        let sending = producers.iter().zip(0..).map(|(producer, index)| {
            // The first producers send the remainder, one record each.
            let records = self.records / count + u64::from(index < self.records % count);
            self.send(producer, records)
        });
        let latencies = try_join_all(sending).await?;
        let elapsed = started.elapsed();
        for producer in producers {
            producer.close().await?;
        }
        Ok(self.measurement("pipelined", self.records, elapsed, latencies.concat()))
    }

    /// Sends records without waiting between them, and returns the latency of each.
    async fn send(&self, producer: &Producer, records: u64) -> Result<Vec<Duration>, ClientError> {
        let (sender, mut receiver) = mpsc::channel::<(Instant, Delivery)>(IN_FLIGHT_MAX);
        let sending = async move {
            for number in 0..records {
                let sent = Instant::now();
                let delivery = producer.send(self.record(number)).await?;
                if sender.send((sent, delivery)).await.is_err() {
                    break;
                }
            }
            producer.flush().await
        };
        let receiving = async move {
            let mut latencies = Vec::new();
            while let Some((sent, delivery)) = receiver.recv().await {
                delivery.await?;
                latencies.push(sent.elapsed());
            }
            Ok(latencies)
        };
        let ((), latencies) = tokio::try_join!(sending, receiving)?;
        Ok(latencies)
    }

    /// Reads each partition from its start offset to its end, and iterates over all records.
    async fn read(&self, starts: &[(u32, u64)]) -> Result<Measurement, ClientError> {
        let started = Instant::now();
        let mut records = 0;
        let mut bytes = 0;
        for (partition, start) in starts {
            let consumer = self.connection.client.consumer(self.topic.as_str()).partitions([*partition]);
            let from = ReadFrom::Offset(Offset::new(*start));
            let mut consumer = consumer.from(from).until_end().build().await?;
            while let Some(batch) = consumer.next_batch().await? {
                batch.for_each(|record| {
                    records += 1;
                    bytes += record.value.map_or(0, <[u8]>::len) as u64;
                })?;
            }
        }
        Ok(Measurement::new("read", records, bytes, started.elapsed(), None))
    }

    /// The partitions of the topic with their end offsets.
    async fn end_offsets(&self) -> Result<Vec<(u32, u64)>, ClientError> {
        let topic = self.connection.client.unstable().describe_topic(self.topic.as_str()).await?;
        let ends = topic.partitions.iter().map(|part| (part.partition, part.high_watermark.unwrap_or(0)));
        Ok(ends.collect())
    }

    async fn producer(&self) -> Result<Producer, ClientError> {
        let producer = self.connection.client.producer(self.topic.as_str());
        let producer = producer.acks(self.acks.into()).compression(self.compression);
        producer.batch_bytes(self.batch_bytes).build().await
    }

    fn record(&self, number: u64) -> ProducerRecord {
        ProducerRecord::new(self.values[number as usize % self.values.len()].clone())
    }

    /// The measurement of records that a producer has sent.
    fn measurement(
        &self,
        what: &'static str,
        records: u64,
        elapsed: Duration,
        latencies: Vec<Duration>,
    ) -> Measurement {
        Measurement::new(what, records, records * self.value_bytes, elapsed, Latency::new(latencies))
    }
}

/// Pseudorandom hexadecimal digits, which compress to half their size. The same for every run.
fn random_values(size: usize) -> Vec<Bytes> {
    let mut state: u64 = 0x9E37_79B9_7F4A_7C15;
    let mut digit = || {
        // xorshift64 (Marsaglia 2003).
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        b"0123456789abcdef"[(state >> 60) as usize]
    };
    let count = (VALUES_BYTES_MAX / size.max(1)).clamp(1, VALUES_MAX);
    (0..count).map(|_| (0..size).map(|_| digit()).collect::<Vec<u8>>().into()).collect()
}

#[derive(Debug, Serialize)]
struct Measurement {
    what: &'static str,
    records: u64,
    bytes: u64,
    seconds: f64,
    records_per_second: f64,
    bytes_per_second: f64,
    /// From sending a record to its acknowledgement. `None` for reads.
    latency: Option<Latency>,
}

/// Latency of records in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct Latency {
    median_us: u64,
    p99_us: u64,
    max_us: u64,
}

impl Measurement {
    fn new(
        what: &'static str,
        records: u64,
        bytes: u64,
        elapsed: Duration,
        latency: Option<Latency>,
    ) -> Self {
        let seconds = elapsed.as_secs_f64();
        let per_second = |count: u64| count as f64 / seconds.max(1e-9);
        let records_per_second = per_second(records);
        let bytes_per_second = per_second(bytes);
        Self { what, records, bytes, seconds, records_per_second, bytes_per_second, latency }
    }

    fn cells(&self) -> [String; 8] {
        let [median, p99, max] = match self.latency {
            Some(latency) => [latency.median_us, latency.p99_us, latency.max_us].map(human_us),
            None => ["-", "-", "-"].map(str::to_owned),
        };
        [
            self.what.into(),
            human_count(self.records),
            format!("{:.2}", self.seconds),
            human_count(self.records_per_second as u64),
            human_bytes(self.bytes_per_second as u64),
            median,
            p99,
            max,
        ]
    }
}

impl Latency {
    /// `None` if there are no samples.
    fn new(mut samples: Vec<Duration>) -> Option<Self> {
        samples.sort_unstable();
        let percentile = |percent: usize| {
            // Nearest-rank method.
            let rank = (samples.len() * percent).div_ceil(100).max(1);
            samples.get(rank - 1).map(|sample| u64::try_from(sample.as_micros()).unwrap_or(u64::MAX))
        };
        Some(Self { median_us: percentile(50)?, p99_us: percentile(99)?, max_us: percentile(100)? })
    }
}

fn human_us(us: u64) -> String {
    match us {
        0..10_000 => format!("{us} us"),
        10_000..10_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_take_little_memory() {
        let bytes = |size: usize| random_values(size).iter().map(Bytes::len).sum::<usize>();
        assert_eq!(bytes(100), 100 * VALUES_MAX);
        assert!(bytes(varve_types::RECORD_BYTES_SETTING_MAX) <= VALUES_BYTES_MAX);
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let latency = |count: u64| Latency::new((1..=count).rev().map(Duration::from_micros).collect());
        assert_eq!(latency(0), None);
        assert_eq!(latency(1), Some(Latency { median_us: 1, p99_us: 1, max_us: 1 }));
        assert_eq!(latency(1000), Some(Latency { median_us: 500, p99_us: 990, max_us: 1000 }));
    }
}
