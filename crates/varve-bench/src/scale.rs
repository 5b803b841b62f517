//! Measures many partitions on three servers: creation, idle cost and failover.

use crate::Failure;
use crate::idle::measure_idle;
use crate::report::{Report, load_average, seconds};
use crate::servers::{Servers, create_topic_within};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::path::Path;
use std::time::{Duration, Instant};
use varve_client::{Client, ClientError, unstable::api::v1};

/// Numbers of partitions. Each one is measured in a new cluster.
const PARTITIONS: [u32; 3] = [10, 100, 1_000];
const NODES: usize = 3;
/// Time limit for the creation of a topic, until all partitions have leaders and settled replicas.
const CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// Pause after the creation, until it has no further effect, without `--quick`.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Number of partitions that are written concurrently after the failover.
const WRITERS: usize = 64;
/// Time limit until a partition accepts a record.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit of one attempt.
const WRITE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before the next attempt.
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Measures 10, 100 and 1,000 partitions. `divisor` divides the durations. Above 1, it also skips 1,000 partitions.
pub(crate) async fn measure(binary: &Path, dir: &Path, divisor: u32) -> Result<Report, Failure> {
    let mut report = Report::default();
    let counts = if divisor > 1 { &PARTITIONS[..2] } else { &PARTITIONS[..] };
    for partitions in counts {
        let dir = dir.join(partitions.to_string());
        measure_partitions(binary, &dir, divisor, *partitions, &mut report).await?;
        eprintln!("{partitions} partitions measured");
    }
    Ok(report)
}

async fn measure_partitions(
    binary: &Path,
    dir: &Path,
    divisor: u32,
    partitions: u32,
    report: &mut Report,
) -> Result<(), Failure> {
    let (mut servers, _, _) = Servers::start(binary, dir, NODES, &[]).await?;
    // The creation of a thousand partitions takes longer than the default timeout.
    let client = servers.client(CREATE_TIMEOUT).await?;
    let before = servers.usage()?;
    let started = Instant::now();
    create_topic_within(&servers, &client, "scale", partitions, CREATE_TIMEOUT).await?;
    let created = started.elapsed();
    let creation_cpu = servers.usage()?.cpu.saturating_sub(before.cpu);
    tokio::time::sleep(SETTLE_TIME / divisor).await;
    let (idle, used) = measure_idle(&servers, divisor).await?;
    let killed = Instant::now();
    servers.kill_first()?;
    // A new client does not know the old leaders.
    let client = servers.client(WRITE_ATTEMPT_TIMEOUT).await?;
    let (half, all) = wait_until_writable(&client, partitions, killed).await?;

    let load = load_average()?;
    let mut row = |name: &str, figure| report.value(&format!("{partitions} partitions: {name}"), figure);
    row("created, with leaders and settled replicas, after", seconds(created));
    row("processor time of all servers for the creation", seconds(creation_cpu));
    row("idle, processor time of all servers as a share of one core", format!("{:.1} %", idle * 100.0));
    row("memory of all servers", format!("{:.0} MB", used.memory_bytes as f64 / 1e6));
    row("memory of all servers before the creation", format!("{:.0} MB", before.memory_bytes as f64 / 1e6));
    row("threads of all servers", used.threads.to_string());
    row("failover: half of the partitions accept records again after", seconds(half));
    row("failover: all partitions accept records again after", seconds(all));
    row("load of the machine (1, 5 and 15 minutes)", load);
    Ok(())
}

/// Waits until all partitions have accepted a record. Returns the time since `since` for half of them, and for all.
async fn wait_until_writable(
    client: &Client,
    partitions: u32,
    since: Instant,
) -> Result<(Duration, Duration), Failure> {
    let times = stream::iter(0..partitions)
        .map(|partition| async move {
            produce_until_accepted(client, partition).await?;
            Ok::<_, Failure>(since.elapsed())
        })
        .buffer_unordered(WRITERS);
    let mut times: Vec<_> = times.try_collect().await?;
    times.sort_unstable();
    let half = times.get(times.len() / 2).copied().unwrap_or_default();
    Ok((half, times.last().copied().unwrap_or_default()))
}

async fn produce_until_accepted(client: &Client, partition: u32) -> Result<(), ClientError> {
    let started = Instant::now();
    loop {
        let record = v1::ProduceRecord { value: Some("x".into()), ..Default::default() };
        let request = v1::ProduceRequest {
            topic: "scale".to_owned(),
            partition: Some(partition),
            records: vec![record],
            ..Default::default()
        };
        match client.unstable().produce(request).await {
            Ok(_) => return Ok(()),
            Err(error) if started.elapsed() > WRITE_TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(WRITE_RETRY_PAUSE).await,
        }
    }
}
