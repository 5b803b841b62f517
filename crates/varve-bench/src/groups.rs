//! Measures consumer groups on three servers: commits, rebalances, failed members and memory.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use varve_client::{Client, ProducerRecord, unstable::api::v1};

use crate::Failure;
use crate::report::{Report, load_average, seconds};
use crate::servers::{Servers, create_topic_within};
use crate::statistics::rate;

const NODES: usize = 3;
const TOPIC: &str = "orders";
/// Number of partitions of the topic, and of consumers in the steady load.
const PARTITIONS: u32 = 1_000;
/// Number of members in the rebalance.
const MEMBERS: u32 = 100;
/// Number of concurrent commits.
const CALLERS: usize = 64;
/// Number of groups for the measurement of memory, and offsets of each.
const GROUPS: u32 = 1_000;
const OFFSETS_PER_GROUP: u32 = 10;
const COMMIT_TIME: Duration = Duration::from_secs(10);
const STEADY_TIME: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs all measurements. `divisor` divides the numbers of partitions, members and groups, and the durations.
pub(crate) async fn measure(binary: &Path, dir: &Path, divisor: u32) -> Result<Report, Failure> {
    let mut report = Report::default();
    let (servers, _, _) = Servers::start(binary, dir, NODES, &[]).await?;
    let client = servers.client(TIMEOUT).await?;
    let partitions = PARTITIONS / divisor;
    create_topic_within(&servers, &client, TOPIC, partitions, TIMEOUT).await?;

    measure_commits(&client, divisor, &mut report).await?;
    measure_memory(&servers, &client, divisor, &mut report).await?;
    measure_rebalance(&client, divisor, &mut report).await?;
    measure_steady_load(&servers, &client, divisor, &mut report).await?;
    measure_failed_member(binary, &servers, &client, &mut report).await?;
    report.value("load of the machine (1, 5 and 15 minutes)", load_average()?);
    Ok(report)
}

fn offsets(partitions: std::ops::Range<u32>, offset: u64) -> Vec<v1::GroupOffset> {
    let offset = |partition| v1::GroupOffset {
        topic: TOPIC.to_owned(),
        partition,
        offset,
        ..v1::GroupOffset::default()
    };
    partitions.map(offset).collect()
}

/// Commits offsets of one group with concurrent callers. Each waits for the answer before its next commit.
async fn measure_commits(client: &Client, divisor: u32, report: &mut Report) -> Result<(), Failure> {
    client.unstable().set_group_offsets("commits", offsets(0..1, 0)).await?;
    let started = Instant::now();
    let until = Instant::now() + COMMIT_TIME / divisor;
    let callers = (0..CALLERS).map(|_| async move {
        let mut count = 0;
        while Instant::now() < until {
            count += 1;
            client.unstable().set_group_offsets("commits", offsets(0..1, count)).await?;
        }
        Ok::<_, Failure>(count)
    });
    let count: u64 = try_join_all(callers).await?.into_iter().sum();
    report.rate(
        &format!("commits of one group, {CALLERS} callers"),
        rate(count, started.elapsed()),
        "commits/s",
        None,
    );
    Ok(())
}

async fn measure_memory(
    servers: &Servers,
    client: &Client,
    divisor: u32,
    report: &mut Report,
) -> Result<(), Failure> {
    let before = servers.usage()?.memory_bytes;
    let groups = GROUPS / divisor;
    let created = stream::iter(0..groups).map(|group| async move {
        client.unstable().set_group_offsets(&format!("group-{group}"), offsets(0..OFFSETS_PER_GROUP, 1)).await
    });
    created.buffer_unordered(CALLERS).try_collect::<Vec<()>>().await?;
    let more = servers.usage()?.memory_bytes.saturating_sub(before);
    let name = format!("memory for {groups} groups with {OFFSETS_PER_GROUP} offsets each, all servers");
    report.value(&name, format!("{:.1} MB", more as f64 / 1e6));
    Ok(())
}

/// The members of a group. They end when this is dropped.
struct Members {
    group_name: &'static str,
    tasks: JoinSet<()>,
    /// Number of records that they have read.
    read: Arc<AtomicU64>,
}

impl Members {
    fn new(group_name: &'static str) -> Self {
        Self { group_name, tasks: JoinSet::new(), read: Arc::default() }
    }

    fn add(&mut self, client: &Client, count: u32) {
        for _ in 0..count {
            let group = client.group(self.group_name).topics([TOPIC]);
            let read = Arc::clone(&self.read);
            self.tasks.spawn(async move {
                let Ok(mut consumer) = group.join().await else { return };
                while consumer.next().await.is_ok() {
                    read.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    }
}

/// Waits until a group has this number of members, and each owns its partitions.
async fn wait_until_stable(client: &Client, group_name: &str, members: u32) -> Result<(), Failure> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let groups = client.unstable().list_groups().await?;
        let group = groups.iter().find(|group| group.name == group_name);
        if group.is_some_and(|group| group.members == members && group.state() == v1::GroupState::Stable) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!("the group {group_name} does not become stable").into())
}

async fn measure_rebalance(client: &Client, divisor: u32, report: &mut Report) -> Result<(), Failure> {
    let members = MEMBERS / divisor;
    let partitions = PARTITIONS / divisor;
    let mut group = Members::new("rebalance");
    let started = Instant::now();
    group.add(client, members);
    wait_until_stable(client, group.group_name, members).await?;
    report.value(
        &format!("{members} members join and share {partitions} partitions"),
        seconds(started.elapsed()),
    );
    let started = Instant::now();
    group.add(client, 1);
    wait_until_stable(client, group.group_name, members + 1).await?;
    report.value("one more member joins, and owns its partitions", seconds(started.elapsed()));
    Ok(())
}

/// Measures one consumer for each partition. Each reads a record per second, and commits once per second.
async fn measure_steady_load(
    servers: &Servers,
    client: &Client,
    divisor: u32,
    report: &mut Report,
) -> Result<(), Failure> {
    let partitions = PARTITIONS / divisor;
    let mut group = Members::new("steady");
    group.add(client, partitions);
    wait_until_stable(client, group.group_name, partitions).await?;
    let producer = client.producer(TOPIC).build().await?;
    let before = servers.usage()?;
    let read_before = group.read.load(Ordering::Relaxed);
    let started = Instant::now();
    while started.elapsed() < STEADY_TIME / divisor {
        let second = Instant::now();
        for partition in 0..partitions {
            drop(producer.send(ProducerRecord::new("x").partition(partition)).await?);
        }
        tokio::time::sleep(Duration::from_secs(1).saturating_sub(second.elapsed())).await;
    }
    let used = servers.usage()?;
    let elapsed = started.elapsed();
    let read = group.read.load(Ordering::Relaxed) - read_before;
    let described = client.unstable().describe_group("steady").await?;
    let lag = described.positions.iter().filter_map(|position| position.lag_time.as_ref());
    let lag_ms =
        lag.map(|lag| lag.seconds * 1_000 + i64::from(lag.nanos) / 1_000_000).max().unwrap_or_default();
    let name = format!("{partitions} consumers that commit every second");
    report.rate(&format!("{name}: records"), rate(read, elapsed), "records/s", None);
    let share = used.cpu.saturating_sub(before.cpu).as_secs_f64() / elapsed.as_secs_f64();
    report.value(
        &format!("{name}: processor time of all servers, as a share of one core"),
        format!("{:.0} %", share * 100.0),
    );
    report.value(&format!("{name}: age of the oldest uncommitted record"), format!("{lag_ms} ms"));
    Ok(())
}

/// Kills a member, and waits until another one reads a record of its partition.
async fn measure_failed_member(
    binary: &Path,
    servers: &Servers,
    client: &Client,
    report: &mut Report,
) -> Result<(), Failure> {
    const GROUP: &str = "failed-member";
    create_topic_within(servers, client, GROUP, 2, TIMEOUT).await?;
    let mut command = Command::new(binary);
    command.args([
        "--quiet",
        "consume",
        GROUP,
        "--group",
        GROUP,
        "--no-context",
        "--server",
        servers.address(),
    ]);
    let mut member = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    wait_until_stable(client, GROUP, 1).await?;
    let mut tasks = JoinSet::new();
    let (sender, mut read) = mpsc::unbounded_channel();
    let mut successor = client.group(GROUP).topics([GROUP]).join().await?;
    tasks.spawn(async move {
        while let Ok(record) = successor.next().await {
            if sender.send(record.partition).is_err() {
                return;
            }
        }
    });
    wait_until_stable(client, GROUP, 2).await?;
    let producer = client.producer(GROUP).build().await?;
    tasks.spawn(async move {
        for partition in [0, 1].into_iter().cycle() {
            if producer.send(ProducerRecord::new("x").partition(partition)).await.is_err() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    let successor_partition = read.recv().await.ok_or("the successor has failed")?;
    let killed = Instant::now();
    member.kill()?;
    member.wait()?;
    while read.recv().await.ok_or("the successor has failed")? == successor_partition {}
    report.value(
        "from the failure of a member to the first record of its successor",
        seconds(killed.elapsed()),
    );
    Ok(())
}
