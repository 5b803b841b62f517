//! Measures object storage on three servers: backups, a restore, and reads of old records from the store.
//!
//! Each part has a cluster of its own, whose directories are deleted before the next one starts. So the disk holds at
//! most three replicas and one backup.

use crate::Failure;
use crate::loads::{BATCHES, RECORD_BYTES, produce_request};
use crate::report::{Report, load_average, megabytes, seconds};
use crate::servers::{Servers, create_topic};
use crate::statistics::rate;
use futures::future::{Either, select};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use varve_client::admin::RestoreOptions;
use varve_client::types::{Batch, BatchBuilder, Compression, Timestamp};
use varve_client::{Client, unstable::api::v1};

const NODES: usize = 3;
const TOPIC: &str = "records";
const PARTITIONS: u32 = 6;
/// The topic of the records whose latency is measured.
const PROBE_TOPIC: &str = "probes";
const BATCH_RECORDS: usize = 1_000;
const BATCH_BYTES: u64 = (BATCH_RECORDS * RECORD_BYTES) as u64;
/// Size of the records that are appended between the two backups.
const INCREMENT_BYTES: u64 = 100_000_000;
/// The reads are measured with one part in this many of the records.
const READ_SHARE: u64 = 10;
/// Duration of the measurement of latencies without a backup.
const PROBE_TIME: Duration = Duration::from_secs(10);
/// Interval at which the places of the records and the memory of the servers are read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for moving all records to or from the store.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Options of the benchmark.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// Address of an empty store. Its objects are not deleted afterwards. [default: a temporary directory]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Size of the records in the first backup. The disk needs four times as much.
    #[arg(long, default_value_t = 10_000_000_000)]
    bytes: u64,
    /// The setting `archive-rate` of the servers, which limits uploads and the copy after a restore.
    #[arg(long, value_name = "SIZE")]
    rate: Option<String>,
    /// Also wait until the restored records are on the disks.
    #[arg(long)]
    wait_for_copy: bool,
}

/// Three servers.
struct Cluster {
    client: Client,
    servers: Servers,
    /// Deleted after the servers have stopped.
    _dir: TempDir,
}

/// Runs all measurements. `divisor` divides the sizes.
pub(crate) async fn measure(
    options: &Options,
    binary: &Path,
    dir: &Path,
    divisor: u32,
) -> Result<Report, Failure> {
    let bytes = options.bytes / u64::from(divisor);
    let start = || Cluster::start(options, binary, dir);
    let mut report = Report::default();

    let (store, temporary) = options.store_for("remote", dir)?;
    measure_reads(&start().await?, &store, bytes / READ_SHARE, &mut report).await?;
    drop(temporary);
    eprintln!("reads measured");

    let (store, _temporary) = options.store_for("backup", dir)?;
    measure_backups(&start().await?, &store, bytes, divisor, &mut report).await?;
    eprintln!("backups measured");
    measure_restore(&start().await?, &store, options, &mut report).await?;
    report.value("load of the machine (1, 5 and 15 minutes)", load_average()?);
    Ok(report)
}

async fn measure_reads(
    cluster: &Cluster,
    store: &str,
    bytes: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    create_topic(&cluster.servers, &cluster.client, TOPIC, PARTITIONS).await?;
    let bytes = cluster.fill(bytes).await?;
    cluster.measure_read("the disks or their page cache", bytes, report).await?;

    cluster.client.admin().set_store(Some(store)).await?;
    let settings = v1::TopicSettings {
        remote_storage: Some(true),
        local_retention_ms: Some(1),
        segment_ms: Some(1),
        ..Default::default()
    };
    let request =
        v1::AlterTopicRequest { name: TOPIC.to_owned(), settings: Some(settings), ..Default::default() };
    cluster.client.unstable().alter_topic(request).await?;
    cluster.wait_until(|partition| partition.size_bytes.is_some_and(|size| size < BATCH_BYTES)).await?;
    cluster.measure_read("the store", bytes, report).await
}

async fn measure_backups(
    cluster: &Cluster,
    store: &str,
    bytes: u64,
    divisor: u32,
    report: &mut Report,
) -> Result<(), Failure> {
    create_topic(&cluster.servers, &cluster.client, TOPIC, PARTITIONS).await?;
    create_topic(&cluster.servers, &cluster.client, PROBE_TOPIC, 1).await?;
    let bytes = cluster.fill(bytes).await?;
    let pause = async {
        tokio::time::sleep(PROBE_TIME / divisor).await;
        Ok(())
    };
    let (((), mut latencies), memory_bytes) = cluster.with_memory(cluster.with_probes(pause)).await?;
    report.latencies("one record at a time, before the backup", &mut latencies, None);
    report.value("memory of the largest server before, without the pages of files", megabytes(memory_bytes));

    let ((first, mut latencies), memory_bytes) =
        cluster.with_memory(cluster.with_probes(cluster.back_up(store))).await?;
    report.latencies("one record at a time, during the backup", &mut latencies, None);
    report.value("highest memory of the largest server during the backup", megabytes(memory_bytes));
    report.value(&format!("first backup of {}", megabytes(bytes)), first);

    // Saves the records of the probes, so that the next backup has only the new ones.
    cluster.back_up(store).await?;
    let bytes = cluster.fill(INCREMENT_BYTES / u64::from(divisor)).await?;
    report.value(&format!("backup of the next {}", megabytes(bytes)), cluster.back_up(store).await?);
    Ok(())
}

async fn measure_restore(
    cluster: &Cluster,
    store: &str,
    options: &Options,
    report: &mut Report,
) -> Result<(), Failure> {
    let started = Instant::now();
    cluster.client.admin().restore_backup(store, RestoreOptions::new().topic(TOPIC)).await?;
    let mut consumer = cluster.client.consumer(TOPIC).build().await?;
    consumer.next_batch().await?.ok_or("the restored topic is empty")?;
    report.value("restore into a new cluster, until the first record is read", seconds(started.elapsed()));
    drop(consumer);
    if options.wait_for_copy {
        let is_copied =
            |partition: &v1::Partition| partition.archive.is_some_and(|archive| archive.restoring_bytes == 0);
        let ((), memory_bytes) = cluster.with_memory(cluster.wait_until(is_copied)).await?;
        report.value("the same, until all records are on the disks", seconds(started.elapsed()));
        report.value("highest memory of the largest server during the copy", megabytes(memory_bytes));
    }
    Ok(())
}

impl Options {
    /// The address of a store with this name, and its directory if that is a temporary one.
    fn store_for(&self, name: &str, dir: &Path) -> Result<(String, Option<TempDir>), Failure> {
        let Some(store) = &self.store else {
            let temporary = tempfile::tempdir_in(dir)?;
            return Ok((std::path::absolute(&temporary)?.display().to_string(), Some(temporary)));
        };
        let (path, query) = store.split_at(store.find('?').unwrap_or(store.len()));
        Ok((format!("{}/{name}{query}", path.trim_end_matches('/')), None))
    }
}

impl Cluster {
    async fn start(options: &Options, binary: &Path, dir: &Path) -> Result<Self, Failure> {
        let dir = tempfile::tempdir_in(dir)?;
        let flags: Vec<&str> = options.rate.iter().flat_map(|rate| ["--archive-rate", rate]).collect();
        let (servers, client, _) = Servers::start(binary, dir.path(), NODES, &flags).await?;
        Ok(Self { client, servers, _dir: dir })
    }

    /// Appends the same number of batches to each partition. Returns the size of their values, at least `bytes`.
    async fn fill(&self, bytes: u64) -> Result<u64, Failure> {
        let batches = bytes.div_ceil(BATCH_BYTES).max(1).next_multiple_of(u64::from(PARTITIONS));
        let produce = |(number, partition): (u64, u32)| async move {
            let request = produce_request(TOPIC, &random_batch(number, BATCH_RECORDS)?);
            self.client
                .unstable()
                .produce(v1::ProduceRequest { partition: Some(partition), ..request })
                .await?;
            Ok::<(), Failure>(())
        };
        let requests = stream::iter((0..batches).zip((0..PARTITIONS).cycle()));
        requests.map(produce).buffer_unordered(BATCHES).try_collect::<()>().await?;
        Ok(batches * BATCH_BYTES)
    }

    /// Makes a backup, and describes its time and size.
    async fn back_up(&self, store: &str) -> Result<String, Failure> {
        let started = Instant::now();
        let created = self.client.admin().create_backup(store).await?;
        Ok(format!("{}, {} uploaded", seconds(started.elapsed()), megabytes(created.uploaded_bytes)))
    }

    /// Reads all partitions, whose values have this size, with one consumer.
    async fn measure_read(&self, source: &str, bytes: u64, report: &mut Report) -> Result<(), Failure> {
        let started = Instant::now();
        let mut first = Vec::new();
        let read = async {
            let mut consumer = self.client.consumer(TOPIC).build().await?;
            for _ in 0..bytes / BATCH_BYTES {
                consumer.next_batch().await?.ok_or("the log ends too early")?;
                if first.is_empty() {
                    first.push(started.elapsed());
                }
            }
            Ok(started.elapsed())
        };
        let (time, memory_bytes) = self.with_memory(read).await?;
        report.rate(
            &format!("reading {} from {source}", megabytes(bytes)),
            rate(bytes, time) / 1e6,
            "MB/s",
            None,
        );
        report.latencies("time until the first batch", &mut first, None);
        report.value("highest memory of the largest server meanwhile", megabytes(memory_bytes));
        Ok(())
    }

    /// Waits until all partitions, as their leaders describe them, meet a condition.
    async fn wait_until(&self, condition: fn(&v1::Partition) -> bool) -> Result<(), Failure> {
        let started = Instant::now();
        while !self.client.unstable().describe_topic(TOPIC).await?.partitions.iter().all(condition) {
            if started.elapsed() > MOVE_TIMEOUT {
                return Err("the records were not moved in time".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Does some work. Also returns the latencies of a producer that sends one record at a time meanwhile.
    async fn with_probes<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<(T, Vec<Duration>), Failure> {
        let request = produce_request(PROBE_TOPIC, &random_batch(0, 1)?);
        let mut latencies = Vec::new();
        let probes = async {
            loop {
                let started = Instant::now();
                self.client.unstable().produce(request.clone()).await?;
                latencies.push(started.elapsed());
            }
        };
        let result = first_of(work, probes).await?;
        Ok((result, latencies))
    }

    /// Does some work. Also returns the highest memory of a server meanwhile, without the pages of files.
    async fn with_memory<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<(T, u64), Failure> {
        let mut memory_bytes = 0;
        let samples = async {
            loop {
                memory_bytes = memory_bytes.max(self.servers.usage()?.own_memory_bytes_max);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = first_of(work, samples).await?;
        Ok((result, memory_bytes))
    }
}

/// Runs both futures until one of them ends.
async fn first_of<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let one = pin!(one);
    let other = pin!(other);
    let (Either::Left((result, _)) | Either::Right((result, _))) = select(one, other).await;
    result
}

/// Encodes records that cannot be compressed, from the generator xorshift64.
fn random_batch(seed: u64, records: usize) -> Result<Batch, Failure> {
    let mut state = (seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mut builder = BatchBuilder::new(Compression::None);
    let mut value = [0; RECORD_BYTES];
    for _ in 0..records {
        for word in value.chunks_exact_mut(8) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            word.copy_from_slice(&state.to_le_bytes());
        }
        builder.push(Timestamp::new(0), None, Some(&value), &[])?;
    }
    Ok(builder.build()?)
}
